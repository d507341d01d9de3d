"""Expiry and deletion, pass by pass. A test that names a report repeats a way in which another system has lost data."""

import concurrent.futures
import json
import os
import time
import uuid

import pyarrow
import pyarrow.parquet
import pytest
from pyiceberg.catalog.sql import SqlCatalog
from pyiceberg.exceptions import BadRequestError

from lakehouse.maintenance import until
from lakehouse.platform import ADMIN, Lake, file_io
from lakehouse.query import QueryFailed
from lakehouse.rest import Namespace, set_properties, succeeded
from lakehouse.vectors import VectorIndex, vectors_client

AT_ONCE = {"history.expire.max-snapshot-age-ms": "0"}
NO_GRACE = {"nilas.maintenance.delete-after-ms": "0"}
BY_COUNT = {"nilas.maintenance.max-snapshots": "1", "nilas.maintenance.min-snapshot-age-ms": "0"}
DAY_SECONDS = 86_400


@pytest.fixture(scope="module")
def lake(tmp_path_factory):
    # Cached columns would hide a data file that was deleted by mistake.
    with Lake(tmp_path_factory.mktemp("expiry"), {"search.index_rows_min": 1, "query.column_cache_bytes": 0}) as started:
        started.s3, started.catalog = started.endpoint.boto3(), started.pyiceberg()
        yield started


class Table:
    def __init__(self, lake, properties, **members):
        self.lake, self.space = lake, Namespace(lake.platform)
        self.name = f"{self.space.name}.t"
        self.location = succeeded(self.space.create("t", properties=properties, **members))["metadata"]["location"].rstrip("/")
        self.folder = lake.data / self.location.split("://")[1]

    def sql(self, text, key=None):
        headers = {"Idempotency-Key": key} if key else {}
        return self.lake.query.request("POST", "/v1/query", {"sql": text.format(self.name)}, headers=headers).checked().json()["rows"]

    def write(self, value, key=None, verb="INTO"):
        return int(self.sql(f"INSERT {verb} {{}} VALUES ({value})", key)[0][1])

    def overwrite(self, *values):
        return [self.write(value, verb="OVERWRITE") for value in values]

    def load(self):
        return self.lake.catalog.load_table(self.name)

    def ids(self, snapshot_id=None):
        return sorted(self.load().scan(snapshot_id=snapshot_id).to_arrow()["id"].to_pylist())

    def metadata(self):
        return self.space.load("t")["metadata"]

    def set(self, properties):
        succeeded(self.space.commit("t", set_properties(properties)))

    def files(self, pattern="*.parquet"):
        return set(self.folder.rglob(pattern))

    def key(self, path):
        return str(path.relative_to(self.lake.data / "lake"))

    def remove(self, path):
        self.lake.s3.delete_object(Bucket="lake", Key=self.key(path))

    def plant(self, name="data/{}.parquet", content=None, days=4):
        """An uncommitted file, by default with the row 7."""
        path = self.folder / name.format(uuid.uuid4())
        path.parent.mkdir(parents=True, exist_ok=True)
        if content is None:
            pyarrow.parquet.write_table(pyarrow.table({"id": [7]}), path)
        else:
            path.write_text(content)
        os.utime(path, (time.time() - days * DAY_SECONDS,) * 2)
        return path

    def plant_own_metadata(self, version, metadata):
        """What a commit leaves if the catalog crashes, or loses its state. The end of the name is the catalog's mark."""
        end = self.space.load("t")["metadata-location"].split("-")[-2:]
        return self.plant(f"metadata/{version:05}-{str(uuid.uuid4())[:18]}-{'-'.join(end)}", json.dumps(metadata))

    def import_from(self, table):
        """Returns the path of the file."""
        [task] = table.scan().plan_files()
        with self.load().transaction() as change, change.update_snapshot().fast_append() as append:
            append.append_data_file(task.file)
        return self.lake.data / task.file.file_path.removeprefix("s3://")

    def check_refusals(self, cause):
        assert cause in self.sweep()["problem"]
        for statement in ("VACUUM {}", "VACUUM {} ORPHANS", "VACUUM {} DRY RUN", "DROP TABLE {} PURGE"):
            with pytest.raises(QueryFailed, match=cause):
                self.sql(statement)

    def reclaim(self, **options):
        body = {"namespace": [self.space.name], "may_expire": True, "may_delete": True, **options}
        return self.lake.query.request("POST", f"/v1/tables/{self.name}/maintenance/reclaim", body).checked().json()

    def sweep(self, **options):
        """Two passes that both sweep: one lists, and the other deletes."""
        for _ in range(2):
            self.remove(self.folder / "metadata/_maintenance/sweep.json")
            report = self.reclaim(**options)
        return report


def test_expired_tags_gaps_and_rollbacks_cost_no_live_file(lake):
    """apache/iceberg#13568, apache/amoro#4231"""
    table = Table(lake, AT_ONCE | NO_GRACE)
    first, second, _ = table.write(1), table.write(2), table.overwrite(3)
    table.load().manage_snapshots().create_tag(first, "aged", max_ref_age_ms=1).create_tag(second, "kept").commit()
    fourth, _ = table.overwrite(4, 5)
    table.sql(f"ALTER TABLE {{}} ROLLBACK TO VERSION {fourth}")
    table.write(6)
    assert table.sweep()["snapshots"] == 2
    assert (table.ids(second), table.ids(), len(table.files())) == ([1, 2], [4, 6], 4)


def test_files_wait_on_a_list_that_survives_a_kill(lake):
    """apache/iceberg#7937"""
    table = Table(lake, AT_ONCE)
    table.overwrite(1, 2)
    assert table.reclaim(keep_since_ms=table.metadata()["snapshots"][0]["timestamp-ms"])["held_snapshots"] == 1
    report = table.sweep()
    assert (report["snapshots"], len(table.files())) == (1, 2) and report["reclaimable_bytes"] > 0
    assert report["next_due_ms"] > (time.time() + 3600) * 1000
    lake.query.kill()
    lake.query.start()
    table.sql("ALTER TABLE {} SET TBLPROPERTIES ('nilas.maintenance.delete-after-ms' = 0)")
    assert table.reclaim()["reclaimable_bytes"] == 0
    assert (table.ids(), len(table.files()), table.files("*.deletions")) == ([2], 1, set())


@pytest.mark.parametrize("pattern", ["*.parquet", "snap-*.avro"])
def test_nothing_is_deleted_while_a_live_file_is_missing(lake, pattern):
    """duckdb/ducklake#815"""
    table = Table(lake, AT_ONCE)
    table.write(1)
    old = table.files(pattern)
    table.overwrite(2)
    table.reclaim()
    [live] = table.files(pattern) - old
    table.remove(live)
    table.set(NO_GRACE)
    orphan = table.plant()
    assert live.name in table.sweep()["problem"]
    with pytest.raises(QueryFailed, match=live.name):
        table.sql("VACUUM {} ORPHANS")
    assert all(path.exists() for path in [orphan, *old])
    # A damaged table would stop deletion in the tables of other tests.
    table.sql("DROP TABLE {}")


def test_nothing_is_deleted_while_a_manifest_is_unreadable(lake):
    table = Table(lake, NO_GRACE)
    table.load().append(pyarrow.table({"id": [1]}))
    [manifest], orphan = table.files("*-m0.avro"), table.plant()
    lake.s3.put_object(Bucket="lake", Key=table.key(manifest), Body=b"damaged")
    assert "cannot be read" in table.sweep()["problem"] and orphan.exists()
    table.sql("DROP TABLE {}")


def test_only_old_orphans_of_known_kinds_in_the_tables_own_folder_go(lake):
    table = Table(lake, NO_GRACE, location="s3://lake/chosen/")
    # apache/iceberg#4346, apache/iceberg#4652
    imported = table.plant()
    table.load().add_files([f"s3a://lake/{table.key(imported)}"])
    # apache/amoro#1959, trinodb/trino#19965
    statistics = {kind: table.plant("metadata/{}.stats") for kind in ("statistics", "partition-statistics")}
    for kind, path in statistics.items():
        file = {"snapshot-id": table.metadata()["current-snapshot-id"], "statistics-path": f"s3n://lake/{table.key(path)}"}
        file |= {"file-size-in-bytes": 1, "file-footer-size-in-bytes": 1, "blob-metadata": []}
        succeeded(table.space.commit("t", {"action": f"set-{kind}", kind: file}))
    others = [
        "../chosen_2/data/{}.parquet",  # apache/iceberg#17448
        "data/{}.ducklake",  # duckdb/ducklake#813, duckdb/ducklake#839
        "metadata/version-hint.text",  # ClickHouse/ClickHouse#113548
        "data/nested/metadata/00000-{}.metadata.json",
        "data/nested/data/{}.parquet",
        "raw/{}.parquet",
    ]
    kept = [imported, *statistics.values(), table.plant(days=2), *map(table.plant, others)]
    orphans = [table.plant(name) for name in ("data/a=%2F é/{}.parquet", "data/any-name.parquet", "metadata/{}-m0.avro", "metadata/{}.stats")]
    orphans.append(table.plant_own_metadata(0, table.metadata()))
    assert table.sweep()["problem"] is None
    assert [path for path in kept + orphans if path.exists()] == kept


@pytest.mark.parametrize("cause", ["another table", "a later version"])
def test_a_location_with_metadata_that_the_catalog_does_not_know_keeps_its_files(lake, cause):
    """Glue's warning about shared locations, and ClickHouse/ClickHouse#114194."""
    table = Table(lake, NO_GRACE)
    metadata = table.metadata() | ({"table-uuid": str(uuid.uuid4())} if cause == "another table" else {})
    theirs = [table.plant(), table.plant("metadata/00009-{}.metadata.json", json.dumps(metadata), days=0)]
    assert cause in table.sweep()["problem"]
    assert all(path.exists() for path in theirs)


@pytest.mark.parametrize("is_continued", [False, True])
def test_lost_commits_keep_their_files_when_the_catalog_has_caught_up_and_failed_ones_do_not(lake, is_continued):
    table = Table(lake, NO_GRACE)
    metadata, data = table.metadata(), table.plant()
    first = table.plant_own_metadata(1, metadata)
    log = [{"metadata-file": f"s3://lake/{table.key(first)}", "timestamp-ms": 0}] if is_continued else []
    table.plant_own_metadata(2, metadata | {"metadata-log": log})
    for number in "123":
        table.set({"number": number})
    assert [bool(table.sweep()["problem"]), first.exists(), data.exists()] == [is_continued] * 3


def other_catalog(lake):
    catalog = SqlCatalog("other", uri="sqlite:///:memory:", **file_io(lake.endpoint))
    catalog.create_namespace("other")
    return catalog


@pytest.mark.parametrize("properties", [{}, {"write.metadata.previous-versions-max": "1", "write.metadata.path": "s3://lake/apart"}])
def test_one_commit_of_another_catalog_stops_all_deletion_even_after_the_log_has_passed_it(lake, properties):
    table = Table(lake, AT_ONCE | NO_GRACE | properties)
    table.write(1)
    theirs = other_catalog(lake).register_table("other.t", table.load().metadata_location)
    theirs.append(pyarrow.table({"id": [2]}))
    shared = table.files()
    table.overwrite(3, 4, 5)
    table.check_refusals(theirs.metadata_location)
    assert sorted(theirs.scan().to_arrow()["id"].to_pylist()) == [1, 2]
    theirs.io.delete(theirs.metadata_location)
    assert table.sweep()["problem"] is None and shared - table.files()


def test_the_history_from_before_a_move_is_not_taken_for_another_catalog(lake):
    table, rows = Table(lake, {}), pyarrow.table({"id": [1]})
    properties = AT_ONCE | {"write.metadata.previous-versions-max": "1"}
    theirs = other_catalog(lake).create_table("other.t", rows.schema, "s3://lake/moved", properties=properties)
    for _ in range(3):
        theirs.append(rows)
    table.name += "_moved"
    lake.catalog.register_table(table.name, theirs.metadata_location)
    for value in (2, 3):
        assert table.sql("VACUUM {}")[0][0] > 0
        table.write(value)
    theirs.transaction().set_properties(owner="them").commit_transaction()
    with pytest.raises(QueryFailed, match="another catalog"):
        table.sql("VACUUM {}")


@pytest.mark.parametrize("pattern", ["*-m0.avro", pytest.param("snap-*.avro", marks=pytest.mark.long)])
def test_a_damaged_table_counts_as_a_user_of_older_tables_until_it_is_dropped(lake, pattern):
    user, owner = Table(lake, {}), Table(lake, AT_ONCE | NO_GRACE)
    owner.write(1)
    imported = user.import_from(owner.load())
    [damaged] = user.files(pattern)
    lake.s3.put_object(Bucket="lake", Key=user.key(damaged), Body=b"damaged")
    owner.overwrite(2)
    owner.check_refusals(user.name)
    assert imported.exists()
    Table(lake, {}).sql("DROP TABLE {} PURGE")
    user.sql("DROP TABLE {}")
    assert owner.sweep()["problem"] is None and not imported.exists()


def test_a_vector_table_expires_but_keeps_files_that_another_table_uses(lake):
    index = VectorIndex.create(vectors_client(lake.query, ADMIN), 1)
    table = lake.catalog.load_table(index.table)
    table.transaction().set_properties(AT_ONCE).commit_transaction()
    index.put({"a": ([0], {})})
    first = table.refresh().current_snapshot().manifest_list
    Table(lake, {}).import_from(table)
    # The second expiry begins only after the deletions of the first.
    for value in (1, 2):
        index.put({"a": ([value], {})})
        until("one snapshot is left", lambda: len(table.refresh().snapshots()) == 1)
    assert (lake.data / first.removeprefix("s3://")).exists()
    assert sum("deletion-list" in name for name in table.properties) <= 1
    lake.catalog.drop_table(index.table)


def test_superseded_deletion_vectors_are_deleted(lake):
    table = Table(lake, AT_ONCE | NO_GRACE | {"format-version": "3"})
    for statement in ("INSERT INTO {} VALUES (1), (2), (3)", "DELETE FROM {} WHERE id = 1", "DELETE FROM {} WHERE id = 2"):
        table.sql(statement)
    table.sweep()
    assert (table.sql("SELECT id FROM {}"), len(table.files("*-deletes"))) == ([[3]], 1)


def test_a_commit_that_is_slower_than_the_sweep_is_refused(lake):
    """Glue's warning about slow commits."""
    table = Table(lake, NO_GRACE)
    orphan, transactions = table.plant(), [table.load().transaction() for _ in range(2)]
    for transaction in transactions:
        transaction.add_files([f"s3://lake/{table.key(orphan)}"])
    for transaction, exists in zip(transactions, [True, False], strict=True):
        table.reclaim()
        assert orphan.exists() == exists
        with pytest.raises(BadRequestError, match=orphan.name):
            transaction.commit_transaction()


def test_a_list_deletes_neither_live_files_nor_those_of_another_table(lake):
    original, table = Table(lake, AT_ONCE), Table(lake, NO_GRACE)
    original.overwrite(1, 2)
    original.reclaim()
    table.write(3)
    files = original.files() | original.files("*.deletions") | table.files()
    wrong = table.plant("metadata/_maintenance/{}.deletions", "".join(f"lake/{table.key(path)}\t1\n" for path in files))
    table.set(original.metadata()["properties"] | {"nilas.deletion-list.0-0-a": f"s3://lake/{table.key(wrong)}"})
    table.sweep()
    assert all(path.exists() for path in files) and not wrong.exists()


def test_shared_and_imported_files_are_not_deleted_unasked(lake):
    table = Table(lake, AT_ONCE | NO_GRACE | {"gc.enabled": "false"})
    table.overwrite(1, 2)
    assert table.sweep()["snapshots"] == 2
    table.set({"gc.enabled": "true"})
    assert (table.sweep(may_delete=False)["snapshots"], len(table.files())) == (1, 2)
    imported = table.plant("raw/orders.parquet")
    table.load().add_files([f"s3://lake/{table.key(imported)}"])
    table.overwrite(3)
    assert table.sweep()["snapshots"] == 1 and imported.exists()


@pytest.mark.parametrize("marker", ["flink.job-id", "kafka.connect.offsets.control.orders", "spark.sql.streaming.queryId"])
def test_a_streaming_writer_finds_its_last_marker_and_its_pending_files(lake, marker):
    """apache/amoro#930, apache/iceberg#5846"""
    table = Table(lake, AT_ONCE | NO_GRACE | {"nilas.maintenance.orphan-age-ms": "0"})
    table.write(1)
    last = table.metadata()["snapshots"][0]
    for number in (2, 3):
        last = last | {"snapshot-id": number, "parent-snapshot-id": last["snapshot-id"], "sequence-number": number}
        last |= {"timestamp-ms": int(time.time() - 5 * DAY_SECONDS) * 1000, "summary": {"operation": "append", marker: "orders"}}
        head = {"action": "set-snapshot-ref", "ref-name": "main", "type": "branch", "snapshot-id": number}
        succeeded(table.space.commit("t", {"action": "add-snapshot", "snapshot": last}, head))
    later, pending = table.overwrite(2, 3), table.plant()
    assert "orders" in table.sweep()["held_by"][0]
    table.sql("VACUUM {} ORPHANS")
    assert [it["snapshot-id"] for it in table.metadata()["snapshots"]] == [3, *later] and pending.exists()
    table.set({"nilas.maintenance.max-writer-idle-ms": "0"})
    assert table.sweep()["snapshots"] == 1 and not pending.exists()


def test_a_vector_index_outlives_its_snapshot(lake):
    table = Table(lake, AT_ONCE | NO_GRACE)
    table.sql("CREATE OR REPLACE TABLE {} AS SELECT n AS id, CAST([n, 1] AS FLOAT[]) AS v FROM range(50) AS numbers(n)")
    table.sql("CREATE INDEX ON {} USING vamana (v)")
    for _ in range(2):
        table.load().append(table.load().scan(limit=1).to_arrow())
        assert table.sweep()["snapshots"] == 1
    assert "extended" in table.sql("CREATE INDEX ON {} USING vamana (v)")[0]


def test_a_dry_run_names_what_vacuum_then_deletes(lake):
    table = Table(lake, AT_ONCE)
    table.overwrite(1, 2)
    table.reclaim()
    table.overwrite(3)
    orphan, before = table.plant(), table.files("*")
    plain, rows = table.sql("VACUUM {} DRY RUN"), table.sql("VACUUM {} ORPHANS DRY RUN")
    assert [row for row in rows if row not in plain] == [["file", f"s3://lake/{table.key(orphan)}", orphan.stat().st_size]]
    assert table.files("*") == before and rows[0] == ["snapshot", str(table.metadata()["snapshots"][0]["snapshot-id"]), None]
    assert table.sql("VACUUM {} ORPHANS") == [[len(rows) - 1, None]]
    deleted = {f"s3://lake/{table.key(path)}" for path in before - table.files("*") if path.suffix != ".deletions"}
    assert deleted == {name for _, name, _ in rows[1:]} and table.ids() == [3]
    table.sql("DROP TABLE {} PURGE")
    assert not table.files()


@pytest.mark.long
def test_keys_outlive_snapshots_that_racing_passes_expire_by_count(lake):
    table, first = Table(lake, BY_COUNT | NO_GRACE), []
    with concurrent.futures.ThreadPoolExecutor(2) as pool:
        for value in range(8):
            first.append(table.write(value, f"k{value}"))
            list(pool.map(lambda _: table.reclaim(), range(2)))
    assert table.sweep()["snapshots"] == 1 and len(table.files("*.keys")) < 6
    assert [table.write(value, f"k{value}") for value in range(8)] == first
    with pytest.raises(QueryFailed, match="409.*different request"):
        table.write(99, "k0")
    table.set(AT_ONCE)
    table.sweep()
    assert "expired-keys" not in str(table.metadata()["properties"]) and table.write(0, "k0") not in first


def test_many_expired_keys_are_found_and_their_loss_is_reported(lake):
    table = Table(lake, BY_COUNT)
    table.write(1, "first")
    [model], updates = table.metadata()["snapshots"], []
    for number in range(2, 2200):
        snapshot = model | {"snapshot-id": number, "parent-snapshot-id": number - 1, "sequence-number": number}
        snapshot["summary"] = model["summary"] | {"nilas.idempotency-key": f"k{number}"}
        updates.append({"action": "add-snapshot", "snapshot": snapshot})
    succeeded(table.space.commit("t", *updates, {"action": "set-snapshot-ref", "ref-name": "main", "type": "branch", "snapshot-id": number}))
    table.reclaim()
    [file], [name] = table.files("*.keys"), [it for it in table.metadata()["properties"] if "expired-keys" in it]
    content = file.read_bytes()
    table.remove(file)
    with pytest.raises(QueryFailed, match=name):
        table.write(1, "k2")
    lake.s3.put_object(Bucket="lake", Key=table.key(file), Body=content)
    # The records at the ends of the blocks that a lookup reads.
    for index in (0, 1023, 1024, 2047, 2048, len(content) // 64 - 1):
        number = int.from_bytes(content[64 * index + 48 : 64 * index + 56])
        assert table.write(1, f"k{number}") == number
    table.sql(f"ALTER TABLE {{}} UNSET TBLPROPERTIES ('{name}')")
    assert table.write(1, "k2") != 2


def test_a_rollback_to_a_tag_frees_later_expired_keys_and_repeats_no_earlier_write(lake):
    table = Table(lake, BY_COUNT)
    table.write(1, "before")
    table.write(2)
    table.sql("ALTER TABLE {} CREATE TAG old")
    table.write(3, "after")
    table.write(4)
    assert table.reclaim()["snapshots"] == 2
    table.sql("ALTER TABLE {} ROLLBACK TO TAG old")
    table.write(3, "after")
    with pytest.raises(QueryFailed, match="409.*was undone"):
        table.write(1, "before")
    assert table.ids() == [1, 2, 3]


def test_a_malformed_period_is_refused_and_deletes_nothing(lake):
    table = Table(lake, {"nilas.maintenance.orphan-age-ms": "30d"})
    with pytest.raises(QueryFailed, match="orphan-age-ms"):
        table.reclaim()
    for setting in ("'nilas.maintenance.delete-after-ms' = -1", "'nilas.maintenance.enable' = false"):
        with pytest.raises(QueryFailed, match="400"):
            table.sql(f"ALTER TABLE {{}} SET TBLPROPERTIES ({setting})")
