"""docs/query/openapi.yaml names every route, and a running `nilas-query` does all that it says."""

import concurrent.futures
import gzip
import re

import pytest

from lakehouse.client import put, target, until
from lakehouse.openapi import Client, Description, error_kinds_in, routes_in
from lakehouse.recorder import REPOSITORY
from lakehouse.workbooks import workbook

pytestmark = pytest.mark.usefixtures("needs_node")

API = Description(REPOSITORY / "docs/query/openapi.yaml")
SOURCES = REPOSITORY / "lakehouse/query/src"


def test_the_document_has_the_routes_and_error_kinds_of_the_source():
    assert API.routes == routes_in([SOURCES / "http.rs", *SOURCES.glob("http/*.rs")])
    assert API.error_kinds == error_kinds_in(SOURCES / "error.rs")


def test_every_operation_parameter_and_format_works_as_described(query):
    client, namespace = Client(API, query), query.namespace()
    table, fresh = {"name": f"{namespace}.t"}, {"Cache-Control": "no-cache"}
    options = {"format": "csv", "create": True, "delimiter": ";", "encoding": "utf-8", "header": "true", "null": "-", "decimal": ","}
    options |= {"quote": "double", "escape": "quote", "comment": "#", "short_rows": True, "text": "note"}
    file = gzip.compress(b"id;price;day;note\n1;1,5;02/01/2026\n2;-;-\n")
    first = client.call("ingest", table | options | {"date_format": "%d/%m/%Y", "Idempotency-Key": "a"}, file)
    put(query.node.endpoint, f"{namespace}.json", b'{"id": 3}\n')
    client.call("ingest", table | {"source": f"s3:/{target(namespace)}.json"})
    client.call("ingest", {"name": f"{namespace}.w", "create": True, "sheet": "1", "range": "A:A"}, workbook([["n"], [1]]))
    client.call("transaction", {"Idempotency-Key": "t"}, b'{"writes": [{"table": "%b"}]}' % table["name"].encode())
    last = client.call("commitRows", table | {"Idempotency-Key": "b"}, {"rows": [{"id": 4}, {"id": 5}]})
    assert client.call("getSnapshot", table | fresh)["snapshot_id"] == last["snapshot_id"]
    select = {"sql": "SELECT * FROM t WHERE id = $1", "params": [1], "catalog": "lake", "schema": namespace}
    assert client.call("query", fresh, select | {"read_only": True})["rows"] == [[1, "1.5000", "2026-01-02", None]]
    client.call("query", {"Idempotency-Key": "c"}, select | {"sql": "DELETE FROM t WHERE id = $1"})
    pages = {"getRows": {"columns": "id", "filter": "id > 1"}, "getDelta": {"since": first["snapshot_id"], "until": last["snapshot_id"]}}
    for operation, parameters in pages.items():
        page = client.call(operation, table | parameters | fresh | {"limit": 1})
        client.call(operation, table | {"cursor": page["next_cursor"]})
    graph = {"table": table["name"], "source": "id", "target": "id", "weight": "id", "direction": "both", "filter": "id > 1", "limit": 1}
    traversals = {"graphNeighbors": {"nodes": [2], "columns": ["id"]}, "graphHops": {"nodes": 2, "hops": 1}, "graphPaths": {"from": 2, "to": 2, "k": 2}}
    requests = [("query", {}, select), ("getRows", table, None), ("getDelta", table, None)]
    requests += [(operation, fresh, graph | own) for operation, own in traversals.items()]
    for media_type in API.components["responses"]["Page"]["content"]:
        for operation, parameters, body in requests:
            client.call(operation, parameters | ({"escape_formulas": True} if "csv" in media_type else {}), body, accept=media_type)
    times = client.call("getDeltaTimes", table, {"since": None, "until": int(last["snapshot_id"]), "column": "day"})
    assert times == {"ranges": [[1767312000, 1767312000]], "has_nulls": True}
    client.call("getMaintenance", table)
    for operation in ("inspectTable", "reclaimTable", "compactTable"):
        client.call(operation, table, {"namespace": [namespace], "may_expire": False, "may_delete": False, "is_idle": False})
    client.call("getHealth", credential=None)
    client.call("getMetrics", credential=None)

    endless = {"sql": "SELECT count(*) FROM range(1000000000000000) WHERE value % 7 = 4"}

    def listed():
        return [it["id"] for it in client.call("listQueries")["queries"] if it["sql"] == endless["sql"]]

    with concurrent.futures.ThreadPoolExecutor() as pool:
        cancelled = pool.submit(client.call, "query", None, endless, status=409)
        until("the query is listed", listed, 30)
        client.call("cancelQuery", {"id": listed()[0]}, status=204)
        assert cancelled.result()["kind"] == "cancelled"
    assert client.call("query", None, {"sql": "SELECT nothing"}, status=400)["position"] == {"line": 1, "column": 8}
    for name, (_, path, operation) in API.operations.items():
        if "security" not in operation:
            client.call(name, dict.fromkeys(re.findall(r"\{(\w+)\}", path), "a.b"), status=401, credential=None)
    assert sorted(client.unseen) == []


def test_the_metrics_reference_has_the_metrics_of_the_process(query):
    described = set(re.findall(r"nilas_(?:query|search)_\w+", (REPOSITORY / "docs/METRICS.md").read_text()))
    assert described == {name.partition("{")[0] for name in query.metrics()}
