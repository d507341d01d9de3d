"""docs/query/openapi.yaml names every route, and a running `nilas-query` does all that it says."""

import concurrent.futures
import gzip
import re
import urllib.parse

import pytest
import yaml

from lakehouse.client import put, target, until
from lakehouse.recorder import REPOSITORY

pytestmark = pytest.mark.usefixtures("needs_node")

API = yaml.safe_load((REPOSITORY / "docs/query/openapi.yaml").read_text())
OPERATIONS = {it["operationId"]: (method.upper(), path, it) for path, item in API["paths"].items() for method, it in item.items()}
TYPES = {type(None): "null", bool: "boolean", int: "integer", float: "number", str: "string", list: "array", dict: "object"}
SOURCES = REPOSITORY / "query" / "src"


def resolve(node):
    if "$ref" not in node:
        return node
    _, components, kind, name = node["$ref"].split("/")
    return API[components][kind][name]


def validate(value, schema):
    """Stricter than JSON Schema: an object has no field that its `properties` leave out."""
    schema = resolve(schema)
    kind, kinds = TYPES[type(value)], schema.get("type", list(TYPES.values()))
    assert kind in kinds or (kind == "integer" and "number" in kinds), (value, schema)
    assert value in schema.get("enum", [value]), (value, schema)
    if kind == "array" and "items" in schema:
        for item in value:
            validate(item, schema["items"])
    if kind == "object":
        fields = schema.get("properties", dict.fromkeys(value, schema.get("additionalProperties", {})))
        assert set(schema.get("required", [])) <= value.keys() <= fields.keys(), (value, schema)
        for name, item in value.items():
            validate(item, fields[name])


class Client:
    """Checks each exchange against the document, and strikes off the parameters and formats that it has seen."""

    def __init__(self, query):
        self.query, self.unseen = query, set()
        for name, (_, _, operation) in OPERATIONS.items():
            self.unseen |= {(name, resolve(it)["name"]) for it in operation.get("parameters", [])}
            success = resolve(next(iter(operation["responses"].values())))
            self.unseen |= {(name, it) for it in [*success.get("content", []), *success.get("headers", [])]}

    def call(self, operation_id, parameters=None, body=None, *, accept="*/*", status=200, **options):
        method, path, operation = OPERATIONS[operation_id]
        known = {it["name"]: it for it in map(resolve, operation.get("parameters", []))}
        places = {"path": {}, "query": {}, "header": {"Accept": accept}}
        for name, value in (parameters or {}).items():
            validate(value, known[name]["schema"])
            places[known[name]["in"]][name] = str(value).lower() if isinstance(value, bool) else value
        if isinstance(body, dict):
            validate(body, operation["requestBody"]["content"]["application/json"]["schema"])
        url = f"{path.format(**places['path'])}?{urllib.parse.urlencode(places['query'])}".removesuffix("?")
        response = self.query.request(method, url, body, places["header"], **options)
        assert response.status == status, response.body
        described = resolve(operation["responses"].get(str(status)) or operation["responses"]["default"])
        headers = described.get("headers", {})
        assert {name for name, it in headers.items() if it.get("required")} <= response.headers.keys()
        media_type = response.headers.get("content-type", "").partition(";")[0]
        if status < 300:
            self.unseen -= {(operation_id, it) for it in [*(parameters or {}), media_type, *response.headers]}
        if response.body and (schema := described["content"][media_type].get("schema")):
            validate(response.json(), schema)
            return response.json()
        return response.body


def test_the_document_has_the_routes_and_error_kinds_of_the_source():
    source = "".join(path.read_text() for path in [SOURCES / "http.rs", *SOURCES.glob("http/*.rs")])
    routes = {(method.upper(), path) for path, method in re.findall(r'\.route\(\s*"([^"]+)",\s*(\w+)\(', source)}
    assert routes == {(method, path) for method, path, _ in OPERATIONS.values()}
    kinds = re.findall(r"(?m)^    (\w+),$", re.search(r"(?s)enum ErrorKind \{.*?\n\}", (SOURCES / "error.rs").read_text())[0])
    described = API["components"]["schemas"]["Error"]["properties"]["kind"]["enum"]
    assert sorted(map(str.lower, kinds)) == sorted(kind.replace("_", "") for kind in described)


def test_every_operation_parameter_and_format_works_as_described(query):
    client, namespace = Client(query), query.namespace()
    table, fresh = {"name": f"{namespace}.t"}, {"Cache-Control": "no-cache"}
    options = {"format": "csv", "create": True, "delimiter": ";", "encoding": "utf-8", "header": "true", "null": "-", "decimal": ","}
    options |= {"quote": "double", "escape": "quote", "comment": "#", "short_rows": True, "text": "note"}
    file = gzip.compress(b"id;price;day;note\n1;1,5;02/01/2026\n2;-;-\n")
    first = client.call("ingest", table | options | {"date_format": "%d/%m/%Y", "Idempotency-Key": "a"}, file)
    put(query.node.endpoint, f"{namespace}.json", b'{"id": 3}\n')
    client.call("ingest", table | {"source": f"s3:/{target(namespace)}.json"})
    last = client.call("commitRows", table | {"Idempotency-Key": "b"}, {"rows": [{"id": 4}, {"id": 5}]})
    assert client.call("getSnapshot", table | fresh)["snapshot_id"] == last["snapshot_id"]
    select = {"sql": "SELECT * FROM t WHERE id = $1", "params": [1], "catalog": "lake", "schema": namespace}
    assert client.call("query", fresh, select)["rows"] == [[1, "1.5000", "2026-01-02", None]]
    client.call("query", {"Idempotency-Key": "c"}, select | {"sql": "DELETE FROM t WHERE id = $1"})
    pages = {"getRows": {"columns": "id", "filter": "id > 1"}, "getDelta": {"since": first["snapshot_id"], "until": last["snapshot_id"]}}
    for operation, parameters in pages.items():
        page = client.call(operation, table | parameters | fresh | {"limit": 1})
        client.call(operation, table | {"cursor": page["next_cursor"]})
    graph = {"table": table["name"], "source": "id", "target": "id", "weight": "id", "direction": "both", "filter": "id > 1", "limit": 1}
    traversals = {"graphNeighbors": {"nodes": [2], "columns": ["id"]}, "graphHops": {"nodes": 2, "hops": 1}, "graphPaths": {"from": 2, "to": 2, "k": 2}}
    requests = [("query", {}, select), ("getRows", table, None), ("getDelta", table, None)]
    requests += [(operation, fresh, graph | own) for operation, own in traversals.items()]
    for media_type in API["components"]["responses"]["Page"]["content"]:
        for operation, parameters, body in requests:
            client.call(operation, parameters | ({"escape_formulas": True} if "csv" in media_type else {}), body, accept=media_type)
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
    for name, (_, path, operation) in OPERATIONS.items():
        if "security" not in operation:
            client.call(name, dict.fromkeys(re.findall(r"\{(\w+)\}", path), "a.b"), status=401, credential=None)
    assert sorted(client.unseen) == []


def test_the_metrics_reference_has_the_metrics_of_the_process(query):
    described = set(re.findall(r"nilas_(?:query|search)_\w+", (REPOSITORY / "docs/METRICS.md").read_text()))
    assert described == {name.partition("{")[0] for name in query.metrics()}
