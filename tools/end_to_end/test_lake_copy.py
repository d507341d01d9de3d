"""`nilas lake copy` and `nilas lake adopt` on real lakes, whose originals are deleted before the copies are read."""

import concurrent.futures
import json
import shutil
import threading

import psycopg
import pytest
from pyiceberg.table import StaticTable

from lakehouse import backup_buckets, engine, postgres
from lakehouse.cli import SECONDS_MAX, environment, nilas, nilas_json
from lakehouse.client import until
from lakehouse.compatibility import lake as recorded
from lakehouse.recorder import REPOSITORY
from lakehouse.table_reader import storage
from lakehouse.up import Up

RELEASE = REPOSITORY / "tools/end_to_end/released/fbc96630"
HISTORY = """
CREATE TABLE shop.v{0} (n BIGINT) WITH ('format-version' = '{0}');
INSERT INTO shop.v{0} VALUES (1), (2), (3);
INSERT INTO shop.v{0} VALUES (4), (5), (7);
DELETE FROM shop.v{0} WHERE n IN (2, 4);
UPDATE shop.v{0} SET n = 6 WHERE n = 3;
"""
SNAPSHOTS = [[1, 2, 3], [1, 2, 3, 4, 5, 7], [1, 3, 5, 7], [1, 5, 6, 7], [1, 5, 6]]


def connect(up):
    return psycopg.connect(up.nilas("db", "url", "notes").stdout.strip(), autocommit=True, options="-c idle_session_timeout=0")


def keep_writing(up, written, stop):
    with connect(up) as database:
        database.execute("CREATE TABLE notes (n int)")
        # The pauses grow, so that a slow machine does not also get more snapshots to read.
        while not stop.wait(min(0.1 * len(written) ** 2, 5)):
            up.sql(f"INSERT INTO shop.live VALUES ({len(written)})")
            database.execute(f"INSERT INTO notes VALUES ({len(written)})")
            written.append(len(written))


def snapshots(up, origin, duckdb, name):
    """The rows of each snapshot, on which both engines agree when they read the bucket directly."""
    location = up.catalog().load_table(name).metadata_location
    table, found = StaticTable.from_metadata(location, storage(origin)), []
    for snapshot in table.snapshots():
        rows = sorted(table.scan(snapshot_id=snapshot.snapshot_id).to_arrow()["n"].to_pylist())
        scan = f"SELECT n FROM iceberg_scan('{location}', snapshot_from_id = {snapshot.snapshot_id}) ORDER BY n"
        assert [n for (n,) in duckdb.execute(scan).fetchall()] == rows
        found.append(rows)
    return found


@pytest.mark.long
def test_a_lake_that_is_being_written_moves_from_a_directory_to_a_bucket(origin, tmp_path):
    postgres.binaries()
    aws, location = environment(origin), f"s3://{backup_buckets.create(origin)}/moved/here"
    written, stop = [], threading.Event()
    with Up(tmp_path / "laptop") as up, concurrent.futures.ThreadPoolExecutor() as pool:
        up.nilas("sql", input=recorded.TABLES + HISTORY.format(2) + HISTORY.format(3) + "CREATE TABLE shop.live (n BIGINT);")
        with engine.connect_duckdb(origin) as duckdb:
            duckdb.execute("DROP SECRET data;" + up.nilas("connect", "duckdb").stdout)
            duckdb.execute("DELETE FROM lake.shop.v2 WHERE n = 7; DELETE FROM lake.shop.v3 WHERE n = 7")
        up.nilas("db", "create", "notes")
        nearest, writer = up.sql(recorded.NEAREST), pool.submit(keep_writing, up, written, stop)
        try:
            for _ in range(2):
                acknowledged = len(written) + 1
                until("a row is written", lambda goal=acknowledged: len(written) >= goal or writer.done(), SECONDS_MAX)
                assert nilas_json("lake", "copy", up.directory, location, env=aws)["databases"] == 1
        finally:
            stop.set()
        writer.result()
    shutil.rmtree(up.directory)

    with Up(tmp_path / "cloud", f"--bucket={location}", variables=aws) as cloud, engine.connect_duckdb(origin) as duckdb:
        for name in ("shop.v2", "shop.v3"):
            assert snapshots(cloud, origin, duckdb, name) == SNAPSHOTS
            cloud.sql(f"DELETE FROM {name} WHERE n = 1")
            assert cloud.sql(f"SELECT n FROM {name} ORDER BY n") == [[5], [6]]
        live = snapshots(cloud, origin, duckdb, "shop.live")
        assert len(live) >= acknowledged and live == [written[: count + 1] for count in range(len(live))]
        assert cloud.sql(recorded.NEAREST) == nearest
        assert "scanned_rows=0" in str(cloud.sql(f"EXPLAIN ANALYZE {recorded.NEAREST}"))
        until("the registry is restored", lambda: "notes" in cloud.nilas("db", "list", status=None).stdout, SECONDS_MAX)
        with connect(cloud) as database:
            notes = [n for (n,) in database.execute("SELECT n FROM notes ORDER BY n")]
        assert len(notes) >= acknowledged and notes == written[: len(notes)]


@pytest.mark.long
def test_a_restored_lake_can_bring_back_what_the_original_had_dropped(tmp_path):
    with Up(tmp_path / "lake") as up:
        up.nilas("sql", input="CREATE SCHEMA shop; CREATE TABLE shop.t AS SELECT 7 AS n; CREATE VIEW shop.v AS SELECT n FROM shop.t;")
        up.nilas("sql", input="DROP VIEW shop.v; DROP TABLE shop.t;")
        nilas("lake", "copy", "lake", "backup", cwd=tmp_path)
    shutil.rmtree(tmp_path / "lake")
    nilas("lake", "copy", "backup", "restored", cwd=tmp_path)
    with Up(tmp_path / "restored") as up:
        assert "shop.v" in up.nilas("catalog", "journal").stdout
        up.nilas("catalog", "undrop", "--since=1h")
        assert up.sql("SELECT n FROM shop.v") == [[7]]


@pytest.mark.long
def test_a_sleeping_database_whose_backup_has_lost_a_part_is_whole_in_the_copy(tmp_path):
    postgres.binaries()
    with Up(tmp_path / "lake") as up:
        up.nilas("db", "create", "notes", "--idle=1s")
        with connect(up) as database:
            database.execute("CREATE TABLE notes AS SELECT 1")
        until("it sleeps", lambda: "asleep" in up.nilas("db", "list").stdout, SECONDS_MAX)
        min(up.directory.glob("data/lake/nilas/_nilas/databases/**/*.tar.zst")).unlink()
        until("the loss is seen", lambda: "no backup" in up.nilas("db", "list").stdout, SECONDS_MAX)
        nilas("lake", "copy", up.directory, tmp_path / "copy")
    with Up(tmp_path / "copy") as copy:
        assert not copy.configures_maintenance()
        until("the registry is restored", lambda: "notes" in copy.nilas("db", "list", status=None).stdout, SECONDS_MAX)
        with connect(copy) as database:
            assert database.execute("TABLE notes").fetchall() == [(1,)]


@pytest.mark.parametrize("lost", ["backups/*/*.tar.zst", "0*[0-9A-Fl]"], ids=["backup", "wal"])
@pytest.mark.sample("wal")
def test_a_stopped_database_whose_archive_has_lost_an_object_is_named(tmp_path, lost):
    original = recorded.unpack(RELEASE, tmp_path)
    max(original.glob(f"data/lake/nilas/_nilas/databases/*/1/{lost}")).unlink()
    result = nilas("lake", "copy", "lake", "backup", cwd=tmp_path, status=1)
    assert "notes cannot be rebuilt" in result.stdout + result.stderr


def check_recorded_lake(up):
    until("the registry is restored", lambda: "notes" in up.nilas("db", "list", status=None).stdout, SECONDS_MAX)
    found, expected = recorded.describe(up), json.loads((RELEASE / "lake.json").read_text())
    assert found == expected
    up.nilas("resume", "signups")
    up.nilas("queue", "send", "signups", '{"email": "new@example.com"}')
    until("the copied code has run", lambda: "new@example.com" in recorded.signups(up), SECONDS_MAX)


@pytest.mark.long
def test_a_released_lake_is_backed_up_and_restored(tmp_path, recorded_postgres):
    original = recorded.unpack(RELEASE, tmp_path)
    (original / "secrets/token").write_text("secret")
    nilas("lake", "copy", "lake", "backup", cwd=tmp_path)
    assert nilas_json("lake", "copy", "lake", "backup", cwd=tmp_path)["files_written"] == 0
    shutil.rmtree(original)
    nilas("lake", "copy", "backup", "restored", cwd=tmp_path)
    assert (tmp_path / "restored/secrets/token").read_text() == "secret"
    with Up(tmp_path / "restored") as up:
        check_recorded_lake(up)
        assert "already running" in nilas("lake", "copy", "backup", "restored", cwd=tmp_path, status=1).stderr
    assert "has been started" in nilas("lake", "copy", "backup", "restored", cwd=tmp_path, status=2).stderr


@pytest.mark.long
def test_a_released_lake_that_was_uploaded_by_hand_starts_after_its_adoption(origin, tmp_path, recorded_postgres):
    data, bucket, s3, aws = recorded.unpack(RELEASE, tmp_path) / "data/lake", backup_buckets.create(origin), origin.boto3(), environment(origin)
    for file in (data / "nilas").rglob("*"):
        if file.is_file():
            s3.put_object(Bucket=bucket, Key=str(file.relative_to(data)), Body=file.read_bytes())
    assert "nilas lake adopt" in nilas("up", tmp_path / "cloud", f"--bucket=s3://{bucket}/nilas", "--port=0", env=aws, status=2).stderr
    nilas("lake", "adopt", tmp_path / "cloud", env=aws)
    with Up(tmp_path / "cloud", variables=aws) as up:
        check_recorded_lake(up)
