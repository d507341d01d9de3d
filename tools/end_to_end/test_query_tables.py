"""The table routes of `nilas-query`: `snapshot`, `rows`, `delta` and `commit`."""

import collections
import json
import random
import secrets
import urllib.parse

import pyarrow
import pytest

from lakehouse import handmade
from lakehouse.query import QueryFailed
from lakehouse.scripted_catalog import ScriptedCatalog
from lakehouse.seaweed import OBJECT_BUCKET

FRESH = {"Cache-Control": "no-cache"}
PAGES_MAX = 200


def fetch(process, table, route, headers=FRESH, **parameters):
    given = urllib.parse.urlencode({name: value for name, value in parameters.items() if value is not None})
    return process.request("GET", f"/v1/tables/{table}/{route}?{given}", headers=headers).checked()


def get(process, table, route, **parameters):
    return fetch(process, table, route, **parameters).json()


def pages(process, table, route, **parameters):
    """The rows of each page."""
    found, cursor = [], parameters.pop("cursor", None)
    for _ in range(PAGES_MAX):
        page = get(process, table, route, cursor=cursor, **parameters)
        found.append([tuple(row) for row in page["rows"]])
        if not (cursor := page["next_cursor"]):
            return found
    raise AssertionError("the pages do not end")


def read(process, table, route, **parameters):
    return [row for page in pages(process, table, route, **parameters) for row in page]


def commit(process, table, rows, key=None):
    headers = {"Idempotency-Key": key} if key else {}
    return process.request("POST", f"/v1/tables/{table}/commit", rows, headers).checked().json()


def failure(call, *arguments, **options):
    with pytest.raises(QueryFailed) as caught:
        call(*arguments, **options)
    return caught.value


def replay(changes, rows=()):
    table = collections.Counter(rows)
    for *row, change, _ in changes:
        table[tuple(row)] += {"insert": 1, "delete": -1}[change]
        assert table[tuple(row)] >= 0, f"{row} was deleted without being in the table"
    return +table


@pytest.fixture(scope="module")
def scripted(query):
    """A process on a catalog that serves handmade tables."""
    with ScriptedCatalog() as catalog, query.start(catalogs=[{"name": "lake", "url": catalog.url, "include": ["none.*"]}]) as on:
        yield catalog, on


class History:
    """A handmade table, and the changes that each of its commits must report."""

    def __init__(self, scripted, version=2):
        self.catalog, self.process = scripted
        self.name = f"hand.t{secrets.token_hex(4)}"
        self.table = handmade.Table(self.process.seaweed.endpoint, f"s3://{OBJECT_BUCKET}/{self.name}", version)
        self.expected = []

    def data(self, *numbers):
        return self.table.data(f"{secrets.token_hex(4)}.parquet", [(n, "x") for n in numbers])

    def commit(self, *groups, deleted=(), inserted=(), **options):
        self.table.commit(*groups, **options)
        self.publish()
        snapshot = str(self.table.current)
        self.expected += [(n, "x", "delete", snapshot) for n in deleted] + [(n, "x", "insert", snapshot) for n in inserted]
        return snapshot

    def publish(self):
        self.catalog.put_table(*self.name.split("."), self.table.metadata_location, self.table.metadata)

    def check(self):
        changes = read(self.process, self.name, "delta")
        assert [row[2:] for row in changes] == [row[2:] for row in self.expected]
        assert collections.Counter(changes) == collections.Counter(self.expected)
        assert read(self.process, self.name, "delta", limit=2) == changes
        assert replay(changes) == collections.Counter(read(self.process, self.name, "rows", limit=2))


def test_commit_appends_once_per_key_and_snapshot_describes_it(query):
    table = f"{query.namespace()}.t"
    query.sql(f"CREATE TABLE {table} (id BIGINT NOT NULL, price DECIMAL(20, 2), note VARCHAR)")
    empty = get(query, table, "snapshot")
    assert (empty["table"], empty["snapshot_id"]) == (f"lake.{table}", None)
    assert [(each["name"], each["nullable"]) for each in empty["columns"]] == [("id", False), ("price", True), ("note", True)]
    assert pages(query, table, "rows") == pages(query, table, "delta") == [[]]

    body = '{"rows": [{"id": 1, "price": 123456789012345678.91}, {"note": "it\'s", "id": 2}]}'
    first = commit(query, table, body, key="k")
    assert (first["rows"], first["replayed"]) == (2, False)
    assert commit(query, table, body, key="k") == {**first, "replayed": True}
    assert failure(commit, query, table, {"rows": [{"id": 3}]}, key="k").status == 409
    bad = failure(commit, query, table, {"rows": [{"id": 3}, {"id": "three"}]})
    assert bad.status == 400 and "three" in bad.message
    for wrong in ["", "[1]", '{"rows": [1]}', '{"rows": [{"other": 1}]}', '{"rows": [{"note": "no id"}]}', '{"rows": [{}]}']:
        assert failure(commit, query, table, wrong).status == 400, wrong
    assert commit(query, table, {"rows": []})["rows"] == 0

    assert read(query, table, "rows") == [(1, "123456789012345678.91", None), (2, None, "it's")]
    described = get(query, table, "snapshot")
    assert (described["snapshot_id"], described["operation"]) == (first["snapshot_id"], "append")
    assert described["summary"]["added-records"] == "2"
    for method, route in [("GET", "snapshot"), ("GET", "rows"), ("GET", "delta"), ("POST", "commit")]:
        assert query.request(method, f"/v1/tables/{table}/{route}", credential=None).status == 401
        assert query.request(method, f"/v1/tables/{table}x/{route}", {"rows": []} if method == "POST" else None).status == 404


def test_a_cursor_keeps_its_snapshot_and_schema_in_another_process(query):
    name = f"{query.namespace()}.t"
    schema = pyarrow.schema([("a", pyarrow.int64()), ("b", pyarrow.int64())])
    table = query.catalog.create_table(name, schema, properties={"write.parquet.row-group-limit": "4"})
    with query.start({"query.table_ttl": "1h"}) as other:
        # This process now has the empty table in its cache.
        assert get(other, name, "rows")["rows"] == []
        for start in (0, 10, 20):
            table.append(pyarrow.table([range(start, start + 10), range(start + 100, start + 110)], schema=schema))
        chosen = {"columns": "b, a", "filter": "a % 3 <> 0 AND a < 25"}
        first = get(query, name, "rows", limit=5, **chosen)
        table.delete("a < 15")
        for old, new in [("a", "c"), ("b", "a")]:
            with table.update_schema() as update:
                update.rename_column(old, new)
        rest = pages(other, name, "rows", limit=4, cursor=first["next_cursor"], headers={})
    assert [len(page) for page in [first["rows"], *rest]] == [5, 4, 4, 3]
    rows = [tuple(row) for page in [first["rows"], *rest] for row in page]
    assert sorted(rows) == [(a + 100, a) for a in range(25) if a % 3]

    # The current snapshot was written when the name `a` meant the other column.
    pruned = get(query, name, "rows", filter="a >= 100 + 28")
    assert (pruned["rows"], pruned["statistics"]["files_read"]) == ([[28, 128], [29, 129]], 1)
    as_csv = fetch(query, name, "rows", headers={"Accept": "text/csv"}, limit=1, cursor=first["next_cursor"])
    assert as_csv.body.decode().split() == ["b,a", "{},{}".format(*rest[0][0])]
    assert as_csv.headers["x-nilas-snapshot-id"] == first["snapshot_id"]
    assert read(query, name, "rows", cursor=as_csv.headers["x-nilas-next-cursor"]) == rows[6:]


def test_bad_parameters_and_lost_snapshots_are_refused(scripted):
    history, unrelated = History(scripted), History(scripted)
    process, name = history.process, history.name
    snapshots = [history.commit([history.data(n, n + 1)]) for n in (0, 2, 4)]
    unrelated.commit([unrelated.data(1)])
    row_cursor = get(process, name, "rows", limit=1)["next_cursor"]
    delta_cursor = get(process, name, "delta", limit=1, until=snapshots[1])["next_cursor"]
    for route, parameters, word in [
        ("rows", {"columns": "n,nope"}, "nope"),
        ("rows", {"columns": "n,n"}, "twice"),
        ("rows", {"filter": "nope = 1"}, "nope"),
        ("rows", {"filter": "n = 1; DROP TABLE t"}, ""),
        ("rows", {"filter": "n + 1"}, "condition"),
        ("rows", {"limit": 0}, "limit"),
        ("rows", {"limit": "many"}, "limit"),
        ("rows", {"colums": "n"}, "colums"),
        ("rows", {"cursor": row_cursor[:-3]}, "cursor"),
        ("rows", {"cursor": delta_cursor}, "cursor"),
        ("rows", {"cursor": row_cursor, "filter": "n > 1"}, "filter"),
        ("rows", {"since": snapshots[0]}, "since"),
        ("delta", {"filter": "n > 1"}, "filter"),
        ("delta", {"cursor": row_cursor}, "cursor"),
        ("delta", {"cursor": delta_cursor, "until": snapshots[2]}, "until"),
        ("delta", {"since": "yesterday"}, "since"),
    ]:
        error = failure(get, process, name, route, **parameters)
        assert error.status == 400 and word in error.message, parameters
    assert failure(get, process, name, "delta", until=5).status == 404
    assert failure(get, process, name, "delta", since=5).status == 410
    assert failure(get, process, name, "delta", since=snapshots[2], until=snapshots[1]).status == 410
    assert failure(get, process, unrelated.name, "rows", cursor=row_cursor).status == 410

    history.table.roll_back(int(snapshots[1]))
    history.table.expire(int(snapshots[0]))
    history.publish()
    for lost in [{"since": snapshots[0]}, {"since": snapshots[2]}, {"cursor": delta_cursor}]:
        assert failure(get, process, name, "delta", **lost).status == 410
    assert sorted(read(process, name, "delta")) == [(n, "x", "insert", snapshots[1]) for n in range(4)]
    history.table.expire(int(snapshots[2]))
    history.publish()
    assert failure(get, process, name, "rows", cursor=row_cursor).status == 410


def test_delta_reports_position_deletes_equality_deletes_and_rewrites(scripted):
    history = History(scripted)
    table, first, second = history.table, history.data(1, 2, 3, 4, 4), history.data(4, 5, 6, None)
    history.commit([first, second], inserted=[1, 2, 3, 4, 4, 4, 5, 6, None])
    positions = table.position_deletes("p1.parquet", [(first.path, 0), (second.path, 1)])
    history.commit([positions], operation="delete", deleted=[1, 5])
    # An upsert: the equality deletes spare the commit's own rows, and its position deletes do not.
    third = history.data(2, 7, 7)
    deletes = [table.equality_deletes("e1.parquet", [1, 2, None, 99]), table.position_deletes("p2.parquet", [(third.path, 1)])]
    upsert = history.commit([third], deletes, operation="overwrite", deleted=[2, None], inserted=[2, 7])
    history.commit([table.position_deletes("p3.parquet", [(first.path, 0), (first.path, 1)])], operation="delete")
    history.commit(removed=[positions], operation="overwrite", inserted=[5])
    # Copy on write: `first` has 3, 4 and 4 left.
    fourth = history.data(8, 4, 3, 3)
    rewrite = history.commit([fourth], removed=[first], operation="overwrite", deleted=[4], inserted=[3, 8])
    compacted = history.data(4, 5, 6, 2, 7)
    history.commit([compacted], removed=[second, third], operation="replace")
    history.commit(removed=[fourth], operation="delete", deleted=[8, 4, 3, 3])
    history.commit([compacted], inserted=[4, 5, 6, 2, 7])
    history.check()

    between = get(history.process, history.name, "delta", since=upsert, until=rewrite)
    assert (sorted(row[0] for row in between["rows"]), between["snapshot_id"]) == ([3, 4, 5, 8], rewrite)
    assert pages(history.process, history.name, "delta", since=table.current) == [[]]


def test_delta_reports_only_the_new_positions_of_a_deletion_vector(scripted):
    history = History(scripted, version=3)
    table, first, second = history.table, history.data(0, 1, 2, 3, 4), history.data(5, 6)
    history.commit([first, second], inserted=range(7))
    positions = table.position_deletes("p.parquet", [(first.path, 0)])
    history.commit([positions], operation="delete", deleted=[0])
    vectors = table.deletion_vectors("a.puffin", {first.path: [0, 3], second.path: [1]})
    history.commit(vectors, operation="delete", deleted=[3, 6])
    merged = table.deletion_vectors("b.puffin", {first.path: [0, 1, 3, 4]})
    history.commit(merged, removed=vectors[:1], operation="delete", deleted=[1, 4])
    history.commit([history.data(2, 9)], removed=[first, *merged], operation="overwrite", inserted=[9])
    history.check()


def test_the_files_of_a_rewrite_are_compared_once_for_all_pages(scripted):
    history = History(scripted)
    old = [history.data(n) for n in range(4)]
    since = history.commit(old)
    history.commit([history.data(0, 1, 2, 3, 4, 5)], removed=old, operation="overwrite")
    first = get(history.process, history.name, "delta", since=since, limit=1)
    second = get(history.process, history.name, "delta", cursor=first["next_cursor"])
    assert [(page["rows"][0][0], page["statistics"]["files_read"]) for page in (first, second)] == [(4, 6), (5, 1)]


@pytest.mark.long
def test_pages_end_after_1024_files_and_after_256_commits(scripted):
    wide, deep = History(scripted), History(scripted)
    wide.commit([wide.data(n) for n in range(1030)])
    found = pages(wide.process, wide.name, "rows", limit=5000)
    assert [len(page) for page in found] == [1024, 6]
    assert sorted(n for page in found for n, _ in page) == list(range(1030))
    for n in range(260):
        deep.commit([deep.data(n)], inserted=[n])
    assert pages(deep.process, deep.name, "delta") == [deep.expected[:256], deep.expected[256:]]


def test_delta_of_a_rewrite_that_exceeds_memory_is_exact(query):
    name = f"{query.namespace()}.t"
    rows = pyarrow.table({"n": range(50_000)})
    table = query.catalog.create_table(name, rows.schema)
    table.append(rows)
    since = table.current_snapshot().snapshot_id
    table.delete("n IN (7, 20000, 49999)")
    # The digests of both files take 3.2 MB.
    with query.start({"query.query_memory_bytes": 3 << 20}) as small:
        assert [row[:2] for row in read(small, name, "delta", since=since)] == [(n, "delete") for n in (7, 20000, 49999)]


def test_delta_compares_nested_values_in_the_latest_schema(query):
    name = f"{query.namespace()}.t"
    kinds = {"tags": pyarrow.list_(pyarrow.string()), "counts": pyarrow.map_(pyarrow.string(), pyarrow.int64())}
    schema = pyarrow.schema({"id": pyarrow.int64(), "ratio": pyarrow.float64(), **kinds})
    table = query.catalog.create_table(name, schema)
    table.append(pyarrow.table([[1, 2], [float("nan"), 0.5], [["a", None], []], [[("k", 1)], None]], schema=schema))
    since = table.current_snapshot().snapshot_id
    with table.update_schema() as update:
        update.rename_column("id", "key")
    table.delete("key = 2")
    page = get(query, name, "delta", since=since)
    assert [each["name"] for each in page["columns"]] == ["key", "ratio", *kinds, "_change_type", "_commit_snapshot_id"]
    assert page["rows"] == [[2, 0.5, [], None, "delete", str(table.current_snapshot().snapshot_id)]]


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 10))])
def test_delta_replays_the_writes_of_nilas_duckdb_and_pyiceberg(query, seed):
    name, chance, duckdb = f"{query.namespace()}.t", random.Random(seed), query.duckdb()
    query.sql(f"CREATE TABLE {name} (id BIGINT, note VARCHAR) {'PARTITIONED BY (note)' if seed % 2 else ''}")
    query.sql(f"INSERT INTO {name} SELECT value % 9, chr(CAST(97 + value % 2 AS INT)) FROM range(12)")
    steps = [
        lambda n: query.sql(f"INSERT INTO {name} VALUES ({n}, 'b'), ({n}, NULL)"),
        lambda n: query.sql(f"DELETE FROM {name} WHERE id = {n}"),
        lambda n: query.sql(f"UPDATE {name} SET note = note || 'c' WHERE id % 3 = {n % 3}"),
        lambda n: duckdb.execute(f"DELETE FROM lake.{name} WHERE id = {n}"),
        lambda n: duckdb.execute(f"UPDATE lake.{name} SET id = id + 1 WHERE id >= {n}"),
        lambda n: query.catalog.load_table(name).delete(f"id = {n}"),
        lambda n: query.sql(f"OPTIMIZE TABLE {name}"),
    ]
    chance.shuffle(steps)
    copy, since = collections.Counter(), None
    for step in [lambda _: None, *steps]:
        step(chance.randrange(9))
        page = get(query, name, "delta", since=since)
        copy, since = replay(page["rows"], copy), page["snapshot_id"]
        assert copy == collections.Counter(duckdb.execute(f"SELECT * FROM lake.{name}").fetchall()), json.dumps(page)
    changes = read(query, name, "delta", limit=7)
    assert replay(changes) == copy
    snapshots = query.catalog.load_table(name).snapshots()
    compactions = {str(each.snapshot_id) for each in snapshots if each.summary.operation.value == "replace"}
    assert not compactions & {row[-1] for row in changes}
