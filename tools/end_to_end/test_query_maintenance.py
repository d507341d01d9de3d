"""`OPTIMIZE TABLE` keeps a table's rows, and `VACUUM` deletes only files that nothing retained uses."""

import json

import pytest
from pyiceberg.transforms import BucketTransform
from pyiceberg.types import LongType

from lakehouse import raw_commits
from lakehouse.client import until
from lakehouse.platform import HAS_BUILT_IN_CATALOG
from lakehouse.query import CatalogRelay, QueryFailed, is_commit
from lakehouse.query_files import EXPIRE_AT_ONCE, WrittenTable


def run(table, *statements):
    """Runs statements in which `{}` is the table, and returns the snapshot ID of the last."""
    results = [table.query.sql(statement.format(table)) for statement in statements]
    return int(results[-1][0][1])


def manifests(table):
    loaded = table.load()
    return loaded.current_snapshot().manifests(loaded.io)


def test_optimize_merges_small_files_and_applies_deletes_in_each_partition(query):
    table = WrittenTable(query, "(id INT, part INT) PARTITIONED BY (part)")
    run(table, "INSERT INTO {} VALUES (1, 1), (2, 2), (3, 2), (4, 3), (5, NULL)", "INSERT INTO {} VALUES (6, 1), (7, NULL)")
    [untouched] = [file.file_path for file in table.files() if file.partition[0] == 3]
    run(table, "UPDATE {} SET part = 1 WHERE id = 2", "OPTIMIZE TABLE {}")
    files = table.files()
    assert {file.partition[0]: file.record_count for file in files} == {1: 3, 2: 1, 3: 1, None: 2}
    assert len(files) == 4 and untouched in [file.file_path for file in files]
    summary = table.load().current_snapshot().summary
    totals = [summary[f"total-{name}"] for name in ["records", "data-files", "delete-files", "position-deletes"]]
    assert (summary.operation.value, totals) == ("replace", ["7", "4", "0", "0"])
    assert query.sql(f"OPTIMIZE TABLE {table}") == [[0, None]]
    # Deletes apply both to a file that moved to another manifest and to a rewritten one.
    run(table, "DELETE FROM {} WHERE id IN (4, 6)")
    assert table.ids() == [1, 2, 3, 5, 7]
    assert query.duckdb().sql(f"SELECT list(id ORDER BY id) FROM lake.{table}").fetchall() == [([1, 2, 3, 5, 7],)]


def test_optimize_applies_equality_deletes_only_to_older_rows(query):
    table = WrittenTable(query, "(id INT) WITH ('write.target-file-size-bytes' = 100)")
    run(table, "INSERT INTO {} VALUES (1), (2), (3)")
    loaded = table.load()
    raw_commits.commit(loaded, raw_commits.equality_deletes(loaded, ["id"], [{"id": 1}, {"id": 2}]))
    run(table, "INSERT INTO {} VALUES (2)", "UPDATE {} SET id = 1 WHERE id = 3", "OPTIMIZE TABLE {}")
    assert (table.ids(), {file.content for file in table.files()}) == ([1, 2], {0})
    # The parent had no totals to add to.
    assert "total-records" not in table.load().current_snapshot().summary.additional_properties


def test_optimize_merges_manifests_without_rewriting_full_files(query):
    table = WrittenTable(query, "(id INT) WITH ('write.target-file-size-bytes' = 100)")
    run(table, *[f"INSERT INTO {{}} VALUES ({value})" for value in range(3)])
    before = {file.file_path for file in table.files()}
    run(table, "OPTIMIZE TABLE {}")
    [manifest] = manifests(table)
    entries = manifest.fetch_manifest_entry(table.load().io)
    assert {entry.data_file.file_path for entry in entries} == before
    assert sorted(entry.sequence_number for entry in entries) == [1, 2, 3]


def test_deletes_and_optimize_work_on_files_of_an_earlier_spec_and_type(query):
    table = WrittenTable(query, "(id INT, part INT) PARTITIONED BY (part)")
    run(table, "INSERT INTO {} VALUES (1, 1), (2, 1), (3, 2), (4, 2), (5, 3)")
    with table.load().update_schema() as update:
        update.update_column("part", LongType())
    run(table, "INSERT INTO {} VALUES (6, 1)", "DELETE FROM {} WHERE id = 1")
    with table.load().update_spec() as update:
        update.remove_field("part").add_field("id", BucketTransform(1), "bucket")
    run(table, "UPDATE {} SET id = 7 WHERE id = 3")
    assert table.ids() == [2, 4, 5, 6, 7]
    run(table, "OPTIMIZE TABLE {}")
    assert {(file.spec_id, file.content) for file in table.files()} == {(1, 0)}
    assert query.sql(f"SELECT id, part FROM {table} ORDER BY id") == [[2, 1], [4, 2], [5, 3], [6, 1], [7, 2]]


def test_vacuum_keeps_exactly_what_branches_tags_and_recent_snapshots_use(query):
    table = WrittenTable(query, f"(id INT) WITH ({EXPIRE_AT_ONCE}, 'history.expire.min-snapshots-to-keep' = 2)")
    rounds = [run(table, "INSERT INTO {} VALUES (1), (2)")]
    updates = [f"UPDATE {{}} SET id = id + 10 WHERE id % 10 = {digit}" for digit in (1, 2)]
    rounds += [run(table, *updates, "OPTIMIZE TABLE {}") for _ in range(4)]
    table.load().manage_snapshots().create_tag(rounds[0], "kept").commit()
    table.load().manage_snapshots().create_tag(rounds[1], "aged", max_ref_age_ms=1).commit()
    table.load().manage_snapshots().create_branch(rounds[2], "side", min_snapshots_to_keep=1).commit()
    before = table.stored()
    [[deleted, _]] = query.sql(f"VACUUM {table}")
    loaded = table.load()
    assert set(loaded.refs()) == {"main", "kept", "side"}
    retained = {snapshot.snapshot_id: table.ids(snapshot_id=snapshot.snapshot_id) for snapshot in loaded.snapshots()}
    parent = loaded.current_snapshot().parent_snapshot_id
    assert retained == {rounds[0]: [1, 2], rounds[2]: [21, 22], parent: [41, 42], rounds[4]: [41, 42]}
    assert table.stored() == table.used()
    assert deleted == len(before - table.stored()) > 0
    assert query.sql(f"VACUUM {table}") == [[0, None]]


def test_a_commit_keeps_the_retention_of_main_and_vacuum_follows_it(query):
    table = WrittenTable(query, f"(id INT) WITH ({EXPIRE_AT_ONCE})")
    first = run(table, "INSERT INTO {} VALUES (1)")
    table.load().manage_snapshots().create_branch(first, "main", max_snapshot_age_ms=3_600_000).commit()
    run(table, "INSERT INTO {} VALUES (2)")
    assert query.sql(f"VACUUM {table}") == [[0, None]]
    assert table.ids(snapshot_id=first) == [1]


def test_vacuum_keeps_a_tag_in_format_version_1(query):
    table = WrittenTable(query, f"(id INT) WITH ({EXPIRE_AT_ONCE}, 'format-version' = 1)")
    first = run(table, "INSERT INTO {} VALUES (1)")
    table.load().manage_snapshots().create_tag(first, "kept").commit()
    run(table, "INSERT INTO {} VALUES (2)", "INSERT INTO {} VALUES (3)")
    assert query.sql(f"VACUUM {table}") == [[1, None]]
    assert table.ids(snapshot_id=first) == [1]


def test_vacuum_deletes_nothing_outside_the_location_and_nothing_without_gc(query):
    table = WrittenTable(query, f"(id INT) WITH ({EXPIRE_AT_ONCE}, 'gc.enabled' = false)")
    # The neighbour's location starts with the table's.
    if HAS_BUILT_IN_CATALOG:
        query.catalog.create_table(f"{table}2", table.load().schema(), table.load().location() + "2")
    query.sql(f"CREATE OR REPLACE TABLE {table}2 AS SELECT CAST(1 AS INT) AS id")
    neighbour = query.catalog.load_table(f"{table}2")
    assert neighbour.location() == table.load().location() + "2"
    [borrowed] = [task.file for task in neighbour.scan().plan_files()]
    with table.load().transaction() as transaction, transaction.update_snapshot().fast_append() as append:
        append.append_data_file(borrowed)
    # The built-in catalog lets no statement copy the rows of another table's file.
    run(table, "INSERT INTO {} VALUES (2)", "INSERT OVERWRITE {} VALUES (3)" if HAS_BUILT_IN_CATALOG else "OPTIMIZE TABLE {}")
    before = table.stored()
    with pytest.raises(QueryFailed, match="403.*gc.enabled"):
        query.sql(f"VACUUM {table}")
    assert (table.stored(), len(table.load().snapshots())) == (before, 3)
    table.load().transaction().set_properties({"gc.enabled": "true"}).commit_transaction()
    query.sql(f"VACUUM {table}")
    assert table.stored() == table.used() < before
    assert borrowed.file_path in table.stored(neighbour.location())


def test_vacuum_deletes_nothing_for_snapshots_that_the_catalog_kept(query, seaweed):
    table = WrittenTable(query, f"(id INT) WITH ({EXPIRE_AT_ONCE})")
    first = run(table, "INSERT INTO {} VALUES (1), (2)")
    run(table, "DELETE FROM {} WHERE id = 1", "OPTIMIZE TABLE {}")

    def spare_first(request, forward):
        if is_commit(request) and b"remove-snapshots" in request.body:
            body = json.loads(request.body)
            body["updates"][-1]["snapshot-ids"].remove(first)
            request.body = json.dumps(body).encode()
            request.headers["content-length"] = len(request.body)
        return forward()

    with CatalogRelay(seaweed) as relay, query.start(catalog_url=relay.url) as process:
        relay.intercept = spare_first
        process.sql(f"VACUUM {table}")
    assert table.ids(snapshot_id=first) == [1, 2]
    assert table.stored() == table.used()


def test_vacuum_counts_replaced_versions_towards_the_snapshots_to_keep(query):
    table = WrittenTable(query, f"(id INT) WITH ({EXPIRE_AT_ONCE}, 'history.expire.min-snapshots-to-keep' = 2)")
    versions = [run(table, f"CREATE OR REPLACE TABLE {{}} AS SELECT {value} AS id") for value in range(3)]
    query.sql(f"VACUUM {table}")
    assert {it.snapshot_id for it in table.load().snapshots()} == set(versions[1:])
    assert table.ids(snapshot_id=versions[1]) == [1]


def test_the_daily_pass_and_vacuum_orphans_work_on_any_catalog(query):
    periods = "'nilas.maintenance.orphan-age-ms' = 0, 'nilas.maintenance.delete-after-ms' = 0"
    table = WrittenTable(query, f"(id INT) WITH ({EXPIRE_AT_ONCE}, {periods})")
    run(table, "INSERT INTO {} VALUES (1)", "INSERT OVERWRITE {} VALUES (2)")
    orphan = raw_commits.data(table.load(), [{"id": 3}]).file_path
    step = {"namespace": table.name.split(".")[:1], "may_expire": True, "may_delete": True, "is_by_age_only": True}
    for _ in range(2):
        assert query.request("POST", f"/v1/tables/{table}/maintenance/reclaim", step).checked().json()["snapshots"] == 1
    assert table.stored() == table.used() | {orphan}
    until("the orphan is deleted", lambda: query.sql(f"VACUUM {table} ORPHANS") and table.stored() == table.used(), 120)
    assert table.ids() == [2]


@pytest.mark.skipif(HAS_BUILT_IN_CATALOG, reason="that catalog purges by itself")
def test_purge_deletes_the_files_that_the_catalog_leaves(query, seaweed):
    table = WrittenTable(query, "(id INT) WITH ('gc.enabled' = false)")
    run(table, "INSERT INTO {} VALUES (1)", "INSERT OVERWRITE {} VALUES (2)")
    location = table.load().location()
    foreign = f"{location}/data/orders.parquet"
    bucket, key = foreign.removeprefix("s3://").split("/", 1)
    table.s3.put_object(Bucket=bucket, Key=key, Body=b"not the table's")
    with pytest.raises(QueryFailed, match="403.*without PURGE"):
        query.sql(f"DROP TABLE {table} PURGE")
    query.sql(f"ALTER TABLE {table} UNSET TBLPROPERTIES ('gc.enabled')")
    with CatalogRelay(seaweed) as relay, query.start(catalog_url=relay.url) as process:
        # SeaweedFS would delete the whole location with any drop.
        relay.intercept = lambda request, forward: (204, {}, b"") if request.method == "DELETE" else forward()
        process.sql(f"DROP TABLE {table} PURGE")
    assert table.stored(location) == {foreign}
    query.sql(f"DROP TABLE IF EXISTS {table} PURGE")
    query.sql(f"DROP TABLE IF EXISTS {table} PURGE")
