"""Merging manifests, and compaction by `OPTIMIZE` and by the steps that maintenance schedules."""

import io
import itertools
import json
import random
import urllib.request

import pyarrow.parquet
import pytest
from pyiceberg.table.sorting import NullOrder
from pyiceberg.transforms import IdentityTransform, TruncateTransform

from lakehouse import raw_commits
from lakehouse.client import until
from lakehouse.query import CatalogRelay, QueryFailed, catalog_item, is_commit
from lakehouse.query_changes import check_delta, check_manifests
from lakehouse.query_files import WrittenTable
from lakehouse.recorder import Recorder
from lakehouse.search import VectorTable, distances, random_vectors, recall, rows_of

MERGE_AT_THREE = "'commit.manifest.min-count-to-merge' = 3"


@pytest.fixture(scope="module")
def relay(seaweed):
    with CatalogRelay(seaweed) as relay:
        yield relay


@pytest.fixture(scope="module")
def relayed(query, relay):
    with query.start(catalog_url=relay.url) as process:
        yield process


def before_commits(relay, actions):
    """Runs one of `actions` before each commit, until there is none."""
    actions = iter(actions)

    def intercept(request, forward):
        if is_commit(request):
            next(actions, lambda: None)()
        return forward()

    relay.intercept = intercept


def maintain(table, process=None, is_idle=False):
    """One automatic pass. Returns the number of its commits."""
    body = {"namespace": table.name.split(".")[:1], "is_idle": is_idle}
    outcome = (process or table.query).request("POST", f"/v1/tables/{table}/maintenance/compact", body).checked().json()
    assert outcome["conflict"] is None
    return outcome["commits"]


def add_files(table, *ids, **options):
    """Another engine's commit, with one file for each list of IDs."""
    loaded = table.load()
    files = [raw_commits.data(loaded, [{"id": id} for id in each]) for each in ids]
    raw_commits.commit(loaded, *files, **options)
    return [file.file_path for file in files]


def singles(start, stop):
    return [[id] for id in range(start, stop)]


def manifests(table):
    loaded = table.load()
    return loaded.current_snapshot().manifests(loaded.io)


def read_file(table, file, **options):
    bucket, key = file.file_path.removeprefix("s3://").split("/", 1)
    return pyarrow.parquet.read_table(io.BytesIO(table.s3.get_object(Bucket=bucket, Key=key)["Body"].read()), **options)


def ids(table):
    return [row[0] for row in table.query.sql(f"SELECT id FROM {table} ORDER BY id", headers={"Cache-Control": "no-cache"})]


@pytest.mark.parametrize("version", [1, 3])
def test_commits_merge_manifests_and_keep_lineage_and_changes(query, version):
    table = WrittenTable(query, f"(id INT) WITH ({MERGE_AT_THREE}, 'format-version' = {version})")
    duckdb, lineage = query.duckdb(), f"SELECT id, _row_id, _last_updated_sequence_number FROM lake.{table} WHERE id < 2 ORDER BY id"
    for id in range(6):
        query.sql(f"INSERT INTO {table} VALUES ({id})")
    assert len(manifests(table)) == 2 and table.ids() == list(range(6))
    assert version == 1 or duckdb.sql(lineage).fetchall() == [(0, 0, 1), (1, 1, 2)]
    check_manifests(table.load())
    check_delta(query, table.name)


def test_an_append_succeeds_although_a_manifest_cannot_be_merged(query):
    table = WrittenTable(query, f"(id INT) WITH ({MERGE_AT_THREE})")
    add_files(table, *singles(0, 3), files_per_manifest=1)
    table.load().io.delete(manifests(table)[0].manifest_path)
    query.sql(f"INSERT INTO {table} VALUES (3)")
    assert len(manifests(table)) == 4


def test_manifests_of_other_writers_are_merged_unless_the_table_forbids_it(query):
    table = WrittenTable(query, f"(id INT) WITH ({MERGE_AT_THREE}, 'commit.manifest-merge.enabled' = false)")
    add_files(table, range(10), range(10, 20), range(20, 30), files_per_manifest=1)
    raw_commits.commit(table.load(), raw_commits.equality_deletes(table.load(), ["id"], [{"id": 0}, {"id": 1}]))
    query.sql(f"INSERT INTO {table} VALUES (1)")
    assert (maintain(table), len(manifests(table))) == (0, 5)
    query.sql(f"ALTER TABLE {table} SET TBLPROPERTIES ('commit.manifest-merge.enabled' = true)")
    assert (maintain(table), maintain(table), len(manifests(table)), len(table.files())) == (1, 0, 2, 5)
    assert ids(table) == list(range(1, 30))


def test_small_files_are_merged_when_there_are_enough_and_without_a_larger_one(query):
    table = WrittenTable(query, "(id INT)")
    [large, *_] = add_files(table, range(100, 5000), *singles(0, 6))
    assert maintain(table) == 0
    add_files(table, *singles(6, 12))
    assert (maintain(table), maintain(table)) == (1, 0)
    [merged] = [file for file in table.files() if file.file_path != large]
    assert sorted(read_file(table, merged)["id"].to_pylist()[:6]) == list(range(6))
    summary = table.load().current_snapshot().summary
    assert (summary.operation.value, summary["nilas.maintenance"], summary["added-records"]) == ("replace", "compaction", "12")


def test_an_idle_table_settles_also_in_format_version_1(query):
    table = WrittenTable(query, "(id INT) WITH ('format-version' = 1, 'write.target-file-size-bytes' = 100)")
    query.sql(f"INSERT INTO {table} SELECT * FROM range(3000)")
    query.sql(f"ALTER TABLE {table} UNSET TBLPROPERTIES ('write.target-file-size-bytes')")
    assert (maintain(table), maintain(table, is_idle=True), len(table.files())) == (0, 1, 1)
    assert table.ids() == list(range(3000))


def test_few_deletes_are_merged_and_many_are_applied(query):
    table = WrittenTable(query, "(id INT)")
    [path] = add_files(table, range(100))
    loaded = table.load()
    raw_commits.commit(loaded, *(raw_commits.position_deletes(loaded, {path: [row]}) for row in range(10)))
    assert (maintain(table), maintain(table)) == (1, 0)
    assert sorted(file.record_count for file in table.files()) == [10, 100]
    query.sql(f"DELETE FROM {table} WHERE id < 25")
    assert maintain(table) == 1
    assert (len(table.files()), table.ids()) == (1, list(range(25, 100)))


def test_files_whose_row_count_is_wrong_are_not_replaced(query):
    table = WrittenTable(query, "(id INT)")
    loaded = table.load()
    file = raw_commits.data(loaded, [{"id": 1}, {"id": 2}])
    claimed = raw_commits.arrow(loaded.schema(), [{"id": 3}, {"id": 4}])
    short = raw_commits.parquet_file(loaded, claimed, entry={"record_count": 3})
    snapshot_id = raw_commits.commit(loaded, file, short, raw_commits.position_deletes(loaded, {short.file_path: [0]}))
    with pytest.raises(QueryFailed, match="has 2 rows, but its manifest says 3"):
        query.sql(f"OPTIMIZE TABLE {table}")
    assert table.load().current_snapshot().snapshot_id == snapshot_id


def test_equality_deletes_that_overtake_a_compaction_apply_to_its_files(query, relay, relayed):
    table = WrittenTable(query, "(id INT)")
    add_files(table, *singles(0, 12))

    def upsert(deleted, inserted):
        loaded = table.load()
        deletes = raw_commits.equality_deletes(loaded, ["id"], [{"id": deleted}, {"id": inserted}])
        raw_commits.commit(loaded, deletes, raw_commits.data(loaded, [{"id": inserted}]))

    upsert(0, 1)
    before_commits(relay, [lambda: upsert(2, 3)])
    assert maintain(table, relayed) == 1
    assert sorted((file.content, file.record_count) for file in table.files()) == [(0, 1), (0, 11), (2, 2)]
    expected = [1, *range(3, 12)]
    assert ids(table) == expected
    assert query.duckdb().sql(f"SELECT list(id ORDER BY id) FROM lake.{table}").fetchall() == [(expected,)]


@pytest.mark.parametrize("is_full", [False, True])
def test_rows_stay_in_the_partition_spec_of_a_writer_that_upserts(query, relay, relayed, is_full):
    """The daily pass `is_full`."""
    table = WrittenTable(query, "(id INT, part INT) PARTITIONED BY (part)")
    query.sql(f"ALTER TABLE {table} ADD PARTITION FIELD bucket(2, id)")

    def upsert(*keys):
        loaded, rows = table.load(), [{"id": key, "part": 7} for key in keys]
        files = [raw_commits.data(loaded, [row], [7]) for row in rows]
        raw_commits.commit(loaded, raw_commits.equality_deletes(loaded, ["id", "part"], rows, [7]), *files, spec_id=0)

    upsert(*range(12))
    before_commits(relay, [lambda: upsert(3)])
    body = {"namespace": table.name.split(".")[:1], "is_idle": False, "is_full": is_full}
    assert relayed.request("POST", f"/v1/tables/{table}/maintenance/compact", body).checked().json()["files"]["data_files"] <= 2
    upsert(4, 5)
    assert ids(table) == list(range(12)) and {file.spec_id for file in table.files()} == {0}
    assert query.duckdb().sql(f"SELECT list(id ORDER BY id) FROM lake.{table}").fetchall() == [(list(range(12)),)]


def test_optimize_moves_rows_only_once_the_writer_that_upserts_has_the_current_spec(query):
    table = WrittenTable(query, "(id INT, part INT) PARTITIONED BY (part)")
    query.sql(f"ALTER TABLE {table} ADD PARTITION FIELD bucket(1, id)")

    def upsert(keys, partition, spec_id):
        loaded, rows = table.load(), [{"id": key, "part": 7} for key in keys]
        files = [raw_commits.data(loaded, [row], partition) for row in rows]
        raw_commits.commit(loaded, raw_commits.equality_deletes(loaded, ["id", "part"], rows, partition), *files, spec_id=spec_id)

    upsert(range(4), [7], 0)
    upsert([1], [7], 0)
    query.sql(f"OPTIMIZE TABLE {table}")
    assert [file.spec_id for file in table.files()] == [0]
    # No delete file is left to show the writer.
    raw_commits.commit(table.load(), raw_commits.data(table.load(), [{"id": 4, "part": 7}], [7]), spec_id=0)
    query.sql(f"OPTIMIZE TABLE {table}")
    upsert([2, 4], [7], 0)
    assert ids(table) == list(range(5))
    upsert([5], [7, 0], 1)
    query.sql(f"OPTIMIZE TABLE {table}")
    assert ids(table) == list(range(6)) and {file.spec_id for file in table.files()} == {1}


def test_a_file_that_a_writer_changes_is_left_out_and_the_rest_compacted(query, relay, relayed):
    table = WrittenTable(query, "(id INT)")
    [contested, *_] = add_files(table, [0, 1], *singles(2, 14))
    before_commits(relay, [lambda: query.sql(f"DELETE FROM {table} WHERE id = 0")])
    assert maintain(table, relayed) == 1
    assert len(table.files()) == 3 and contested in [file.file_path for file in table.files()]
    assert table.ids() == list(range(1, 14))


def test_a_compaction_that_loses_every_race_says_so_and_leaves_no_file(query, relay, relayed):
    """apache/iceberg#1286, risingwavelabs/risingwave#26660"""
    table = WrittenTable(query, "(id INT) WITH ('commit.retry.num-retries' = 1)")
    add_files(table, *singles(0, 12))
    refusal = b'{"error": {"message": "main has changed", "type": "CommitFailedException", "code": 409}}'
    relay.intercept = lambda request, forward: (409, {}, refusal) if is_commit(request) else forward()
    body = {"namespace": table.name.split(".")[:1], "is_idle": False}
    outcome = relayed.request("POST", f"/v1/tables/{table}/maintenance/compact", body).checked().json()
    before_commits(relay, [])
    assert outcome["conflict"] and outcome["files"]["is_due"]
    until("its files are removed", lambda: table.stored() == table.used(), 120)


def test_optimize_follows_the_transforms_directions_and_nulls_of_the_sort_order(query):
    table = WrittenTable(query, "(id INT, name VARCHAR, part INT) PARTITIONED BY (part)")
    with table.load().update_sort_order() as update:
        update.desc("id", TruncateTransform(10), NullOrder.NULLS_LAST).asc("name", IdentityTransform(), NullOrder.NULLS_FIRST)
    query.sql(f"INSERT INTO {table} VALUES (-1, 'a', 0), (NULL, 'a', 0), (12, 'b', 0), (3, 'a', 0)")
    query.sql(f"INSERT INTO {table} VALUES (11, NULL, 0), (19, 'c', 0), (-11, 'a', 0)")
    query.sql(f"OPTIMIZE TABLE {table}")
    [file] = table.files()
    assert read_file(table, file)["id"].to_pylist() == [11, 12, 19, 3, -1, -11, None]
    assert file.sort_order_id == table.load().sort_order().order_id


@pytest.mark.long
def test_a_table_of_ten_times_the_memory_is_compacted_in_sorted_pieces(query):
    memory_bytes, files, rows, width = 8 << 20, 160, 512, 1024
    table = WrittenTable(query, "(id BIGINT, padding BYTEA) WITH ('write.parquet.compression-codec' = 'uncompressed')")
    table.load().update_sort_order().asc("id", IdentityTransform()).commit()
    loaded, chance = table.load(), random.Random(0)
    parts = ([{"id": row * files + file, "padding": chance.randbytes(width)} for row in range(rows)] for file in range(files))
    raw_commits.commit(loaded, *(raw_commits.data(loaded, part) for part in parts))
    assert sum(file.file_size_in_bytes for file in table.files()) >= 10 * memory_bytes
    with query.start({"query.query_memory_bytes": memory_bytes}) as small:
        first, repeat = (small.sql(f"OPTIMIZE TABLE {table}", headers={"Idempotency-Key": "once"}) for _ in range(2))
        assert first == repeat and first[0][0] >= files * rows
        assert maintain(table, small) == 0
    pieces = sorted(table.load().snapshots(), key=lambda it: it.sequence_number)[1:]
    assert [piece.summary["nilas.idempotency-key"] for piece in pieces] == [None, "once"]
    columns = [read_file(table, file, columns=["id"])["id"].to_pylist() for file in table.files()]
    assert len(columns) <= files / 2 and all(column == sorted(column) for column in columns)
    assert sorted(itertools.chain(*columns)) == list(range(files * rows))


def test_a_vector_index_is_still_used_after_an_automatic_compaction(query):
    vectors = random_vectors(312, 8)
    table = VectorTable(query, rows_of(vectors[:300]))
    loaded = table.load()
    raw_commits.commit(loaded, *(raw_commits.data(loaded, [row]) for row in rows_of(vectors[300:], 300).to_pylist()))
    table.create_index()
    assert maintain(table) == 1
    assert table.explain(vectors[305])["method"] == "index"
    found = table.search(vectors[305])
    assert found[0][0] == 305 and recall(found, range(312), distances(vectors, vectors[305])) >= 0.8


def test_the_hot_partition_comes_first_and_its_hot_column_is_read_before_the_commit(query, relay, tmp_path):
    table = WrittenTable(query, "(id BIGINT, padding BYTEA, part VARCHAR) PARTITIONED BY (part)")
    loaded, chance, token = table.load(), random.Random(0), "an-admin-token-for-heat"
    parts = ["a", "b/é", "c"] * 2
    rows = ([{"id": chance.getrandbits(60), "padding": chance.randbytes(200), "part": part} for _ in range(1000)] for part in parts)
    raw_commits.commit(loaded, *(raw_commits.data(loaded, each, [each[0]["part"]]) for each in rows))
    catalogs = [catalog_item(query.seaweed, url=relay.url, include=[table.name])]

    def is_hot():
        watched.sql(f"SELECT max(id % 7) FROM {table} WHERE part = 'b/é'")
        url = f"http://127.0.0.1:{watched.node.admin_port}/admin/heat"
        with urllib.request.urlopen(urllib.request.Request(url, headers={"Authorization": f"Bearer {token}"})) as response:
            return any(column["name"] == "id" for each in json.load(response)["tables"] for column in each["columns"])

    # The node counts reads only once it knows the table, by when the column would be cached.
    with query.start({"query.column_cache_bytes": 0}, catalogs=catalogs, node_keys={"server.admin_token": token}) as watched:
        until("the node has counted the reads", is_hot, 120)
        traffic, seen = Recorder(watched.node.endpoint, tmp_path), []
        try:
            with watched.start({"query.node": traffic.endpoint.url, "server.admin_token": token}, catalogs=catalogs) as process:
                mark = traffic.mark()
                before_commits(relay, [lambda: seen.extend(traffic.since(mark))])
                process.sql(f"OPTIMIZE TABLE {table}")
        finally:
            traffic.stop()
    new = {file.file_path.removeprefix("s3:/"): file for file in table.files()}
    requests = [(each["method"], new[each["path"]].partition[0], each["range"]) for each in seen if each["path"] in new]
    [hot] = [file for file in new.values() if file.partition[0] == "b/é"]
    assert requests[0][:2] == ("PUT", "b/é")
    assert ("GET", "b/é", f"bytes=4-{3 + hot.column_sizes[1]}") in requests
    assert {part for method, part, _ in requests if method == "GET"} == {"b/é"}
