"""What the built-in catalog does for maintenance: rebased commits, deletion lists, the metadata limit and dropped tables."""

import json
import shutil

import fastavro
import pyarrow
import pyarrow.parquet
import pytest
from pyiceberg.catalog.rest import RestCatalog
from pyiceberg.exceptions import BadRequestError, CommitFailedException

from lakehouse import cli, engine, maintenance
from lakehouse.cluster import wait_until
from lakehouse.platform import ADMIN, Lake, file_io
from lakehouse.query import QueryFailed
from lakehouse.rest import STATE_KEY, Namespace, refusal, set_properties, succeeded

SECRET = "a secret of sufficient length"
CLIENTS = [
    {"access_key": "writer", "secret_key": SECRET, "mode": "read_write"},
    {"access_key": "colleague", "secret_key": SECRET, "mode": "admin", "prefixes": ["nilas/tables/other/"]},
]
WRITER, COLLEAGUE = ((client["access_key"], SECRET) for client in CLIENTS)
DROPPED = "/catalog/v1/nilas/dropped"


def ids(*values):
    return pyarrow.table({"id": values})


def path(lake, location):
    return lake.data / location.removeprefix("s3://")


def put(lake, location, content):
    lake.endpoint.boto3().put_object(Bucket="lake", Key=location.removeprefix("s3://lake/"), Body=content)


class Table:
    """The table `t` in a new namespace, with a commit for each of `rows`."""

    def __init__(self, lake, rows=(1, 2), properties=None, **members):
        self.lake, self.space = lake, Namespace(lake.platform)
        self.name = f"{self.space.name}.t"
        self.location = succeeded(self.space.create("t", properties=properties, **members))["metadata"]["location"]
        for row in rows:
            self.sql(f"INSERT INTO @ VALUES ({row})")

    def attempt(self, text, credential=ADMIN):
        return self.lake.query.request("POST", "/v1/query", {"sql": text.replace("@", self.name)}, credential=credential)

    def sql(self, text):
        return self.attempt(text).checked().json().get("rows")

    def rows(self):
        return [row[0] for row in self.sql("SELECT id FROM @ ORDER BY id")]

    def pyiceberg(self):
        return self.lake.pyiceberg().load_table(self.name)

    def snapshots(self):
        return self.space.load("t")["metadata"]["snapshots"]

    def files(self):
        return {it for it in path(self.lake, self.location).rglob("*.*") if it.is_file()}

    def register(self, file):
        succeeded(self.space.request("POST", "register", {"name": "t", "metadata-location": file, "overwrite": True}))

    def held_back(self, statement, summary=None):
        """The commit of a statement, whose files are written but which the table does not have."""
        before = self.space.load("t")["metadata-location"]
        self.sql(statement)
        snapshot = self.snapshots()[-1]
        snapshot["summary"] |= summary or {}
        self.register(before)
        head = {"action": "set-snapshot-ref", "ref-name": "main", "type": "branch", "snapshot-id": snapshot["snapshot-id"]}
        parent = {"type": "assert-ref-snapshot-id", "ref": "main", "snapshot-id": snapshot["parent-snapshot-id"]}
        return {"requirements": [parent], "updates": [{"action": "add-snapshot", "snapshot": snapshot}, head]}

    def compaction(self, version):
        """As maintenance would send it. OPTIMIZE refuses format version 1."""
        statement = "INSERT OVERWRITE @ SELECT * FROM @" if version == "1" else "OPTIMIZE @"
        return self.held_back(statement, {"operation": "replace", "nilas.maintenance": "compaction"})

    def send(self, commit):
        return self.space.request("POST", "tables/t", commit)

    def dropped(self):
        return [it for it in succeeded(self.lake.platform.request("GET", DROPPED))["dropped"] if it["namespace"] == [self.space.name]]

    def check(self, duckdb, rows, files):
        """Every engine reads these rows from so many files, and the history is one line."""
        snapshots, table = self.snapshots(), self.pyiceberg()
        assert self.rows() == sorted(table.scan().to_arrow()["id"].to_pylist()) == rows
        assert [row[0] for row in duckdb.execute(f"SELECT id FROM lake.{self.name} ORDER BY id").fetchall()] == rows
        assert len(list(table.scan().plan_files())) == files
        assert [snapshots[-1]["summary"][f"total-{name}"] for name in ("records", "data-files")] == [str(len(rows)), str(files)]
        assert [it["parent-snapshot-id"] for it in snapshots[1:]] == [it["snapshot-id"] for it in snapshots[:-1]]
        numbers = {it["snapshot-id"]: it.get("sequence-number", 0) for it in snapshots}
        with path(self.lake, snapshots[-1]["manifest-list"]).open("rb") as file:
            for manifest in fastavro.reader(file):
                assert manifest.get("sequence_number", 0) == numbers[manifest["added_snapshot_id"]]
                assert manifest["manifest_length"] == path(self.lake, manifest["manifest_path"]).stat().st_size
        if table.format_version == 3:
            assert duckdb.execute(f"SELECT count(DISTINCT _row_id) FROM lake.{self.name}").fetchone() == (len(rows),)


@pytest.fixture(scope="module")
def lake(tmp_path_factory):
    with Lake(tmp_path_factory.mktemp("lake"), clients=CLIENTS) as started:
        yield started


@pytest.fixture(scope="module")
def duckdb(lake):
    with engine.connect_duckdb(lake.node.endpoint) as connection:
        connection.execute(f"ATTACH '' AS lake (TYPE iceberg, ENDPOINT '{lake.catalog_url}', CLIENT_ID '{ADMIN[0]}', CLIENT_SECRET '{ADMIN[1]}')")
        yield connection


@pytest.mark.parametrize(("version", "merges"), [("1", "false"), ("2", "false"), ("2", "true")])
def test_appends_of_pyiceberg_pass_a_compaction_that_a_tag_keeps(lake, duckdb, version, merges):
    spec = {"fields": [{"name": "id", "source-id": 1, "transform": "identity"}]}
    table = Table(lake, (1, 1), {"format-version": version, "commit.retry.num-retries": "0"}, **{"partition-spec": spec})
    succeeded(table.space.commit("t", set_properties({"commit.manifest-merge.enabled": merges, "commit.manifest.min-count-to-merge": "2"})))
    with table.pyiceberg().transaction() as transaction:
        transaction.append(ids(3))
        transaction.append(ids(4))
        succeeded(table.send(table.compaction(version)))
        seen = table.snapshots()
        succeeded(table.space.commit("t", {"action": "set-snapshot-ref", "ref-name": "seen", "type": "tag", "snapshot-id": seen[-1]["snapshot-id"]}))
    assert table.snapshots()[:-2] == seen
    table.check(duckdb, [1, 1, 3, 4], files=3)
    assert table.pyiceberg().scan("id = 3").to_arrow() == ids(3)


@pytest.mark.parametrize("version", ["2", "3"])
def test_an_append_of_duckdb_passes_a_compaction(lake, duckdb, version):
    table = Table(lake, properties={"format-version": version})
    duckdb.execute(f"BEGIN; INSERT INTO lake.{table.name} VALUES (3), (4); INSERT INTO lake.{table.name} VALUES (5)")
    table.sql("OPTIMIZE @")
    duckdb.execute("COMMIT")
    assert "nilas.rebased-from" in table.snapshots()[-1]["summary"]
    table.sql("INSERT INTO @ VALUES (6)")
    table.check(duckdb, [1, 2, 3, 4, 5, 6], files=4)


def test_an_append_of_duckdb_passes_a_compaction_that_is_newer_than_its_transaction(lake, duckdb):
    table = Table(lake)
    duckdb.execute(f"BEGIN; FROM lake.{Table(lake, []).name}").fetchall()
    table.sql("OPTIMIZE @")
    duckdb.execute(f"INSERT INTO lake.{table.name} VALUES (3); COMMIT")
    table.check(duckdb, [1, 2, 3], files=2)


def test_an_append_to_another_branch_passes_a_compaction_and_a_delete_does_not(lake):
    table = Table(lake, properties={"commit.retry.num-retries": "0"})
    writer = table.pyiceberg()
    writer.manage_snapshots().create_branch(writer.current_snapshot().snapshot_id, "audit").commit()
    deleter = table.pyiceberg()
    table.sql("OPTIMIZE @")
    with pytest.raises(CommitFailedException):
        deleter.delete("id = 1")
    writer.append(ids(3), branch="audit")
    assert (table.rows(), writer.scan().use_ref("audit").count()) == ([1, 2], 3)


def test_an_append_whose_parent_has_expired_is_applied_once(lake):
    table = Table(lake)
    append, rival = (table.held_back(f"INSERT INTO @ VALUES ({row})") for row in (3, 4))
    mislabelled = table.held_back("INSERT OVERWRITE @ VALUES (5)", {"operation": "append"})
    table.sql("OPTIMIZE @")
    assert table.send(mislabelled).status == 409
    succeeded(table.space.commit("t", {"action": "remove-snapshots", "snapshot-ids": [it["snapshot-id"] for it in table.snapshots()[:-1]]}))
    assert [table.send(it).status for it in (append, append, rival)] == [200, 200, 409]
    assert table.rows() == [1, 2, 3]


@pytest.mark.sample("1")
@pytest.mark.parametrize("version", ["1", "2", "3"])
def test_a_compaction_passes_appends_but_no_delete(lake, duckdb, version):
    table = Table(lake, properties={"format-version": version})
    compaction = table.compaction(version)
    table.sql("INSERT INTO @ VALUES (3), (4)")
    lineage = f"SELECT id{', _row_id' * (version == '3')} FROM lake.{table.name} ORDER BY id"
    before = duckdb.execute(lineage).fetchall()
    succeeded(table.send(compaction))
    table.check(duckdb, [1, 2, 3, 4], files=2)
    assert duckdb.execute(lineage).fetchall() == before
    if version != "1":
        compaction = table.compaction(version)
        succeeded(table.send(table.held_back("DELETE FROM @ WHERE id = 3", {"operation": "append"})))
        assert (table.send(compaction).status, table.rows()) == (409, [1, 2, 4])


def test_no_process_accepts_a_file_that_is_listed_or_gone(lake):
    table, s3, other = Table(lake), lake.endpoint.boto3(), lake.start_platform()
    space, before = Namespace(other, table.space.name), table.files()
    slow = table.held_back("INSERT INTO @ VALUES (3)")
    written = [it for it in table.files() - before if it.suffix != ".json"]
    assert len(written) == 3
    for file in written:
        key, content, listing = str(file.relative_to(lake.data / "lake")), file.read_bytes(), f"{table.location}/{file.name}.deletions"
        put(lake, listing, f"s3a://lake/{key}\t1\n")
        succeeded(space.commit("t", set_properties({"nilas.deletion-list.1": listing})))
        assert f"{key}, which maintenance is deleting" in refusal(table.send(slow))
        s3.delete_object(Bucket="lake", Key=key)
        succeeded(space.commit("t", {"action": "remove-properties", "removals": ["nilas.deletion-list.1"]}))
        assert f"{key}, which does not exist" in refusal(table.send(slow))
        put(lake, f"s3://lake/{key}", content)
    other.stop()
    succeeded(table.send(slow))


def test_a_listed_file_stays_usable_only_if_it_was_committed_first(lake):
    table = Table(lake, properties={"commit.manifest-merge.enabled": "true", "commit.manifest.min-count-to-merge": "2"})
    unused, listing = f"{table.location}/data/unused.parquet", f"{table.location}/1.deletions"
    pyarrow.parquet.write_table(ids(9), path(lake, unused))
    put(lake, listing, "\n".join(str(it.relative_to(lake.data)) for it in table.files()))
    succeeded(table.space.commit("t", set_properties({"nilas.deletion-list.1": listing})))
    table.pyiceberg().append(ids(3))
    with pytest.raises(BadRequestError, match="is deleting"):
        table.pyiceberg().add_files([unused])
    statistics = {"snapshot-id": table.snapshots()[-1]["snapshot-id"], "statistics-path": unused, "file-size-in-bytes": 1}
    assert "is deleting" in refusal(table.space.commit("t", {"action": "set-partition-statistics", "partition-statistics": statistics}))
    assert table.rows() == [1, 2, 3]


def test_a_snapshot_that_the_node_would_skip_is_refused(lake):
    table = Table(lake, rows=[1])
    assert "can have at most" in refusal(table.send(table.held_back("INSERT INTO @ VALUES (2)", {"note": "x" * (4 << 20)})))


@pytest.mark.long
def test_a_table_at_the_metadata_limit_is_read_and_repaired(lake):
    table = Table(lake)
    metadata, file = table.space.load("t")["metadata"], f"{table.location}/metadata/00009-full.metadata.json"
    metadata["properties"]["padding"] = "x" * ((64 << 20) - len(json.dumps(metadata, separators=(",", ":"))) - 20)
    put(lake, file, json.dumps(metadata, separators=(",", ":")))
    table.register(file)
    assert b"expire snapshots" in table.attempt("INSERT INTO @ VALUES (3)").body
    table.sql("ALTER TABLE @ UNSET TBLPROPERTIES ('padding')")
    table.sql("INSERT INTO @ VALUES (3)")
    assert table.rows() == [1, 2, 3]


def test_undrop_brings_back_the_last_table_of_a_name_for_a_key_that_could_drop_it(lake):
    table = Table(lake)
    for statement in ("DROP TABLE @", "CREATE TABLE @ AS SELECT 7 AS id", "DROP TABLE @"):
        table.sql(statement)
    assert [table.attempt("UNDROP TABLE @", key).status for key in (WRITER, COLLEAGUE)] == [403, 403]
    for action in ("restore", "purge"):
        choice = {"id": table.dropped()[0]["id"]}
        assert [lake.platform.request("POST", f"{DROPPED}/{action}", choice, credential=key).status for key in (WRITER, COLLEAGUE)] == [403, 404]
    table.sql("undrop table @")
    assert table.rows() == [7]
    assert b"rename it first" in table.attempt("UNDROP TABLE @").body
    table.sql("DROP TABLE @ PURGE")
    table.sql("UNDROP TABLE @")
    assert (table.rows(), table.dropped(), table.attempt("UNDROP TABLE @").status) == ([1, 2], [], 404)


@pytest.mark.parametrize("is_damaged", [False, True])
def test_the_owner_sees_and_frees_the_folder_of_a_rest_drop(lake, is_damaged):
    table, variables = Table(lake), cli.environment(lake.node.endpoint, NILAS_PLATFORM_ENDPOINT=lake.platform.url)
    file = table.space.load("t")["metadata-location"]
    succeeded(table.space.request("DELETE", "tables/t"))
    if is_damaged:
        put(lake, file, "{}")
        assert table.attempt("UNDROP TABLE @").status == 400
    [record] = table.dropped()
    assert (record["status"], record["bytes"]) == ("kept", sum(it.stat().st_size for it in table.files()))
    assert table.location in cli.nilas("catalog", "dropped", env=variables).stdout
    cli.nilas("catalog", "purge", record["id"], env=variables)
    assert (table.files(), table.dropped()) == (set(), [])


def test_a_table_among_the_files_of_a_rest_drop_counts_as_registered(lake):
    table = Table(lake, rows=[], location="s3://lake/chosen")
    assert "nilas.registered" not in table.space.load("t")["config"]
    succeeded(table.space.request("DELETE", "tables/t"))
    assert succeeded(table.space.create("t", location=table.location))["config"]["nilas.registered"] == "true"
    assert table.dropped() == []


def test_maintenance_purges_only_what_sql_dropped_a_week_ago_and_nobody_uses(tmp_path):
    with Lake(tmp_path) as lake:
        shared = Table(lake, [], {"gc.enabled": "false"})
        recent, moved, continued, registered, copied, outer = (Table(lake, []) for _ in range(6))
        interrupted, due = Table(lake, [1]), Table(lake, [1], location="s3://lake/chosen")
        file = registered.space.load("t")["metadata-location"]
        succeeded(moved.space.request("DELETE", "tables/t"))
        for table in (shared, recent, continued, registered, copied, outer, interrupted, due):
            table.sql("DROP TABLE @")
        registered.register(file)
        shutil.copy(*continued.files(), path(lake, f"{continued.location}/metadata/00001-elsewhere.metadata.json"))
        put(lake, f"{outer.location}/data/inner/metadata/00000-inner.metadata.json", "{}")
        put(lake, foreign := f"{due.location}/data/foreign.parquet", "the only copy")
        lake.platform.stop()
        state = json.loads((lake.data / "lake" / STATE_KEY).read_text())
        records = {it["location"]: it for it in state["dropped"]}
        for location, record in records.items():
            record["dropped_at_ms"] -= (6 if location in (recent.location, interrupted.location) else 8) * 86_400_000
        records[copied.location]["lake"], records[interrupted.location]["status"] = "s3://lake/original", "purging"
        put(lake, f"s3://lake/{STATE_KEY}", json.dumps(state))
        lake.platform.start()
        lake.start_platform({"platform.maintenance": "true", "platform.maintenance_interval": "1s"})
        wait_until(lambda: not due.dropped() and not interrupted.dropped(), due.dropped)
        assert (due.files(), interrupted.files()) == ({path(lake, foreign)}, set())
        assert all(table.files() for table in (shared, recent, moved, continued, registered, copied, outer))
        assert [table.dropped()[0]["status"] for table in (shared, moved, continued, recent)] == ["kept"] * 3 + ["recoverable"]


def test_a_purge_leaves_a_table_in_a_subfolder(lake):
    outer = Table(lake, [1])
    inner = [f"{outer.location}/data/inner/{name}" for name in ("metadata/00000-inner.metadata.json", "data/a.parquet")]
    for file in inner:
        put(lake, file, "{}")
    outer.sql("DROP TABLE @ PURGE")
    assert outer.files() == {path(lake, file) for file in inner}


@pytest.mark.long
def test_maintenance_keeps_files_for_as_long_as_another_table_uses_them(tmp_path):
    with Lake(tmp_path) as lake:
        properties = maintenance.PROPERTIES | {"history.expire.max-snapshot-age-ms": "1"}
        owner, late, dropped = (Table(lake, [row], properties) for row in (1, 2, 3))
        user = Table(lake, [], {"nilas.maintenance.enabled": "false"})
        files = {it: next(iter(it.pyiceberg().scan().plan_files())).file for it in (owner, late, dropped)}
        settings = lake.pyiceberg().properties | file_io(lake.endpoint) | {"header.X-Iceberg-Access-Delegation": ""}
        imports = RestCatalog("lake", **settings).load_table(user.name)

        def import_from(table):
            with imports.transaction() as change, change.update_snapshot().fast_append() as append:
                append.append_data_file(files[table])

        def overwrite_and_wait_for_cause(table):
            table.sql("INSERT OVERWRITE @ VALUES (0)")
            maintenance.until("the status says why", lambda: user.name in str(maintenance.status(platform, table.name)["held_up_by"]))

        import_from(owner)
        import_from(dropped)
        for statement in ("VACUUM @", "DROP TABLE @ PURGE"):
            with pytest.raises(QueryFailed, match=f"{user.name} uses files in its folders"):
                owner.sql(statement)
        dropped.sql("DROP TABLE @")
        lake.platform.stop()
        state = json.loads((lake.data / "lake" / STATE_KEY).read_text())
        state["dropped"][0]["dropped_at_ms"] -= 8 * 86_400_000
        put(lake, f"s3://lake/{STATE_KEY}", json.dumps(state))
        lake.platform.start()
        platform = lake.start_platform({"platform.maintenance": "true", "platform.maintenance_interval": "1s"})
        overwrite_and_wait_for_cause(owner)
        maintenance.until("the dropped table is kept", lambda: dropped.dropped()[0]["status"] == "kept")
        import_from(late)
        overwrite_and_wait_for_cause(late)
        assert sorted(imports.scan().to_arrow()["id"].to_pylist()) == [1, 2, 3]

        user.sql("DROP TABLE @ PURGE")
        late.sql("INSERT INTO @ VALUES (4)")
        maintenance.until("deletion resumes", lambda: not path(lake, files[late].file_path).exists())
