"""SQL never reads an earlier file of the same path, from its own caches or from the node's."""

import contextlib
import dataclasses
import secrets
from collections.abc import Callable, Iterator
from typing import Any

import pyarrow.parquet
import pytest

from lakehouse import handmade, watch
from lakehouse import raw_commits as raw
from lakehouse.client import Client, target
from lakehouse.handmade import FILE_ID, place
from lakehouse.http_service import HttpService, Request
from lakehouse.query import QueryProcess, Reply, exchange
from lakehouse.query_tables import TableCatalog, values
from lakehouse.search import VectorTable, random_vectors, rows_of
from lakehouse.seaweed import OBJECT_BUCKET

SCAN = "SELECT n FROM db.{} ORDER BY n"
TRAVERSAL = "SELECT n FROM graph_neighbors('db.{}', 'n', 'n', [1, 2, 3, 4], columns => ['n']) ORDER BY n"
statements = pytest.mark.parametrize("statement", [SCAN, TRAVERSAL], ids=["scan", "graph"])


class NodeRelay(HttpService):
    """Forwards to a node, lists the requests in `seen`, and calls `after` before it returns a response."""

    def __init__(self, port: int) -> None:
        self._port = port
        self.seen: list[Request] = []
        self.after: Callable[[Request], object] = lambda _: None
        super().__init__(self._respond)

    def _respond(self, request: Request) -> Reply:
        response = exchange(self._port, request.method, request.path, request.body, request.headers)
        self.seen.append(request)
        self.after(request)
        kept = ("content-range", "etag", "last-modified")
        return response.status, {name: value for name, value in response.headers.items() if name in kept}, response.body


class NumberedManifests(handmade.Table):
    """A table whose manifests have no generated ID."""

    def _manifest(self, number: int, *rest: Any) -> tuple[handmade.Manifest, bytes]:
        manifest, body = super()._manifest(number, *rest)
        return dataclasses.replace(manifest, path=f"{self.location}/metadata/m{number}.avro"), body


@pytest.fixture(scope="module")
def catalog(origin: Any) -> Iterator[TableCatalog]:
    with TableCatalog(origin) as catalog:
        yield catalog


@pytest.fixture(scope="module")
def process(query: QueryProcess, catalog: TableCatalog) -> Iterator[QueryProcess]:
    """Its node watches the tables whose names begin with `watched`, and polls only on a hint."""
    item = catalog.item(include=["db.watched*"], hint_secret=watch.HINT_SECRET)
    with query.start({"query.file_cache_bytes": "16MiB"}, catalogs=[item], node_keys={}) as process:
        yield process


@pytest.fixture(scope="module")
def relay(process: QueryProcess) -> Iterator[NodeRelay]:
    with NodeRelay(int(process.node.endpoint.host.rpartition(":")[2])) as relay:
        yield relay


@pytest.fixture(scope="module")
def relayed(process: QueryProcess, catalog: TableCatalog, relay: NodeRelay) -> Iterator[QueryProcess]:
    with process.start({"query.node": relay.url}, catalogs=[catalog.item()]) as relayed:
        yield relayed


@pytest.fixture
def name() -> str:
    return f"t{secrets.token_hex(6)}"


def new_table(catalog: TableCatalog, name: str, kind: type[handmade.Table] = handmade.Table) -> handmade.Table:
    return kind(catalog.origin, f"s3://{OBJECT_BUCKET}/{catalog.folder}/{name}")


def write(table: handmade.Table, *numbers: int, file: str = "part-0.parquet") -> handmade.File:
    written: handmade.File = table.data(file, [(number, "k") for number in numbers])
    return written


def warm(process: QueryProcess, statement: str) -> list[int]:
    """The third run finds the columns cached."""
    results = [[row[0] for row in process.sql(statement)] for _ in range(3)]
    assert results[0] == results[1] == results[2]
    return results[0]


@pytest.mark.sample("recreated-same size-scan", "overwritten-same size-scan", "overwritten-grown-graph")
@statements
@pytest.mark.parametrize("numbers", [[2], [2, 3, 4]], ids=["same size", "grown"])
@pytest.mark.parametrize("is_recreated", [True, False], ids=["recreated", "overwritten"])
def test_a_query_before_the_nodes_poll_has_the_new_rows(
    process: QueryProcess, catalog: TableCatalog, name: str, statement: str, numbers: list[int], is_recreated: bool
) -> None:
    name = f"watched{name}"
    table, statement = new_table(catalog, name), statement.format(name)
    files = [f"part-{index}.parquet" for index in range(40)]
    old = [write(table, 1, file=file) for file in files]
    catalog.commit(name, table, *old)
    watch.hint_at(process.node, name, namespace=["db"])
    watch.wait_for(process.node, lambda known: known.get(name, {}).get("state") == "warm")
    assert set(warm(process, statement)) == {1}

    table = new_table(catalog, name) if is_recreated else table
    table.commit([write(table, *numbers, file=file) for file in files], removed=old, operation="overwrite")
    catalog.put_table("db", name, table.metadata_location, table.metadata)
    with contextlib.closing(Client(process.node.endpoint)) as client:
        assert client.get(target(place(old[0].path)[1])).body == handmade.parquet([(1, "k")]), "the node has not polled yet"
    assert set(warm(process, statement)) == set(numbers)


@statements
def test_an_overwritten_delete_file_is_read_again(
    process: QueryProcess, catalog: TableCatalog, name: str, statement: str
) -> None:
    table = new_table(catalog, name)
    catalog.commit(name, table, write(table, 1, 2, file=f"{FILE_ID}.parquet"))
    catalog.commit(name, table, table.equality_deletes("deletes.parquet", [1]))
    assert warm(process, statement.format(name)) == [2]
    table.equality_deletes("deletes.parquet", [2])
    assert warm(process, statement.format(name)) == [1]


@statements
def test_an_overwritten_manifest_is_read_again(process: QueryProcess, catalog: TableCatalog, name: str, statement: str) -> None:
    table, other = (new_table(catalog, name, NumberedManifests) for _ in range(2))
    old = write(table, 1)
    catalog.commit(name, table, old)
    assert warm(process, statement.format(name)) == [1]
    other.commit([write(other, 2, file="part-1.parquet")])
    table.remove(old.path)
    assert warm(process, statement.format(name)) == [2]


def test_a_comparison_with_an_overwritten_file_is_made_again(process: QueryProcess, catalog: TableCatalog, name: str) -> None:
    table = new_table(catalog, name)
    old = write(table, 1, file="old.parquet")
    table.commit([old])
    path = f"/v1/tables/db.{name}/delta?since={table.current}"
    table.commit([write(table, 1, 2)], removed=[old], operation="overwrite")
    catalog.put_table("db", name, table.metadata_location, table.metadata)
    for numbers in ([1, 2], [2, 1]):
        write(table, *numbers)
        assert [row[0] for row in process.request("GET", path).checked().json()["rows"]] == [2]


def test_the_vectors_of_an_overwritten_file_are_decoded_again(query: QueryProcess) -> None:
    vectors = random_vectors(3, 4)
    table = VectorTable(query, rows_of(vectors[:1]))
    loaded = table.load()
    location = f"{loaded.location()}/data/part-0.parquet"
    for first_id, order in [(10, [1, 2]), (20, [2, 1])]:
        rows = raw.arrow(loaded.schema(), rows_of(vectors[order], first_id).to_pylist())
        with loaded.io.new_output(location).create(overwrite=True) as output:
            pyarrow.parquet.write_table(rows, output, compression="none")
        if first_id == 10:
            raw.commit(loaded, raw.parquet_file(loaded, rows, entry={"file_path": location}, compression="none"))
        search = f"SELECT id FROM vector_search('{table}', 'embedding', {vectors[1].tolist()}, 1)"
        assert warm(query, search) == [first_id + order.index(1)]


@statements
@pytest.mark.parametrize(("file", "requests"), [(f"{FILE_ID}.parquet", 0), ("part-0.parquet", 1)], ids=["generated", "plain"])
def test_a_warm_query_confirms_only_a_file_without_a_generated_id(
    relayed: QueryProcess, relay: NodeRelay, catalog: TableCatalog, name: str, statement: str, file: str, requests: int
) -> None:
    table = new_table(catalog, name)
    catalog.commit(name, table, write(table, 1, file=file))
    assert warm(relayed, statement.format(name)) == [1]
    relay.seen.clear()
    assert relayed.sql(statement.format(name)) == [[1]]
    assert [each.headers["range"] for each in relay.seen] == ["bytes=0-0"] * requests
    assert not any("cache-control" in each.headers for each in relay.seen)


def test_a_file_that_changes_during_a_query_is_not_cached_as_its_earlier_version(
    relayed: QueryProcess, relay: NodeRelay, catalog: TableCatalog, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    table = new_table(catalog, name)
    catalog.commit(name, table, write(table, 1))
    with monkeypatch.context() as patch:
        patch.setattr(relay, "after", lambda request: request.path.endswith("/part-0.parquet") and write(table, 2))
        assert values(relayed, name) == [2]
    write(table, 1)
    # The bounds in the other version's footer would exclude this row.
    assert relayed.sql(f"SELECT n FROM db.{name} WHERE n = 1") == [[1]]


def delta_across(process: QueryProcess, catalog: TableCatalog, name: str, file: str, numbers: list[int]) -> Any:
    """The delta of a commit that removes a file with the number 1, and adds one of the same path."""
    table = new_table(catalog, name)
    old = write(table, 1, file=file)
    catalog.commit(name, table, old)
    since = table.current
    table.commit([write(table, *numbers, file=file)], removed=[old], operation="overwrite")
    catalog.put_table("db", name, table.metadata_location, table.metadata)
    return process.request("GET", f"/v1/tables/db.{name}/delta?since={since}")


@pytest.mark.parametrize("numbers", [[2], [2, 3, 4]], ids=["same size", "grown"])
def test_a_delta_across_a_replaced_file_is_refused(process: QueryProcess, catalog: TableCatalog, name: str, numbers: list[int]) -> None:
    """The deleted rows are gone, and an empty delta would hide the change."""
    response = delta_across(process, catalog, name, "part-0.parquet", numbers)
    assert response.status == 410 and b"part-0.parquet under the same path" in response.body, response.body


def test_a_file_with_a_generated_id_that_is_added_again_is_no_change(process: QueryProcess, catalog: TableCatalog, name: str) -> None:
    assert delta_across(process, catalog, name, f"{FILE_ID}.parquet", [1]).checked().json()["rows"] == []
