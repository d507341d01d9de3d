"""A database's stops and pruning keep what a restore needs, and its ledger is never read from a cache."""

import concurrent.futures
import contextlib
import datetime
import json
import os
import pathlib
import signal
import time
from collections.abc import Iterator

import psycopg
import pytest

from lakehouse import cli
from lakehouse.cluster import wait_until
from lakehouse.database_faults import Installation, Subject
from lakehouse.query import QueryFailed


@pytest.fixture(scope="module")
def archiving(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Installation]:
    keys = {"cache.mutable_ttl": "1h", "platform.sandbox": "off"}
    with Installation(tmp_path_factory.mktemp("archiving"), "archiving", keys) as started:
        yield started


def test_a_claim_through_another_node_ends_the_server(archiving: Installation) -> None:
    database = archiving.create()
    file = archiving.data / database.location("state.json").removeprefix("s3://")
    file.write_text(json.dumps(database.ledger() | {"server": "another"}))
    database.wait_for("failed")
    assert "another process" in database.status()["error"]


@pytest.mark.long
def test_a_stop_is_clean_although_credentials_cannot_be_written(archiving: Installation) -> None:
    others = set(archiving.path.glob("sandboxes/*/scratch/private"))
    database = archiving.create(idle="1s")
    with database.connect() as session:
        session.execute("CREATE UNLOGGED TABLE scratch AS SELECT 1")
        for private in set(archiving.path.glob("sandboxes/*/scratch/private")) - others:
            (private / "credentials.new").symlink_to("/dev/full")
        assert "No space left" in str(archiving.platform.request("POST", f"/v1/databases/{database.name}/backup").json())
    database.wait_for("asleep")
    assert database.sql("TABLE scratch") == [(1,)]


@pytest.mark.long
def test_pruning_waits_for_a_restore(archiving: Installation) -> None:
    database = archiving.create()
    earliest = database.insert(1)
    database.insert(2)
    database.call("POST", "/backup")
    # A restore first waits for its source's archiver.
    [archiver] = [pid for pid in database.processes() if b"archiver" in command_line(pid)]
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        os.kill(archiver, signal.SIGSTOP)
        try:
            database.insert(3)
            restoring = pool.submit(database.restore, earliest)
            waiting = "SELECT 1 FROM pg_stat_activity WHERE usename = 'postgres' AND query LIKE '%statusdir%'"
            wait_until(lambda: database.sql(waiting), archiving.platform.child.text)
            with database.changed_ledger() as ledger:
                ledger["record"]["database"]["retention_ms"] = 1
            # The platform reads the ledger every two seconds, and nothing shows that it has decided to wait.
            time.sleep(6)
        finally:
            os.kill(archiver, signal.SIGCONT)
        assert restoring.result().numbers() == [1]
    wait_until(lambda: len(database.ledger()["archives"][0]["backups"]) == 1, archiving.platform.child.text)


def command_line(pid: int) -> bytes:
    with contextlib.suppress(OSError):
        return pathlib.Path(f"/proc/{pid}/cmdline").read_bytes()
    return b""


@pytest.fixture
def without_store(tmp_path: pathlib.Path) -> Iterator[Subject]:
    """A sleeping database with streaming, whose last commit is only in its directory."""
    with Installation(tmp_path, "streaming") as installation:
        database = installation.create(idle="1s")
        with database.connect():
            database.insert(1)
            with installation.node_down():
                installation.platform.kill()
                installation.store.unlink()
        installation.nilas("write-back", "accept-loss", "--yes", cli.admin(installation.node))
        installation.restart()
        yield database


@pytest.mark.long
def test_a_restore_has_the_commits_of_a_lost_store(without_store: Subject) -> None:
    assert without_store.restore().numbers() == [1]


@pytest.mark.long
def test_the_commits_of_a_lost_store_are_uploaded_without_a_client(without_store: Subject) -> None:
    # The platform wakes it after a minute, which is as long as one wait.
    time.sleep(55)
    wait_until(lambda: without_store.ledger()["archives"][-1]["is_complete"], without_store.platform.child.text)
    without_store.lose_directory()
    without_store.recover()
    assert without_store.numbers() == [1]


@pytest.mark.long
def test_a_recovery_from_the_old_directory_does_not_declare_its_archive_complete(without_store: Subject) -> None:
    before_recovery = datetime.datetime.now(datetime.UTC).isoformat()
    without_store.recover()
    assert without_store.numbers() == [1]
    with pytest.raises(QueryFailed, match="no further commit"):
        without_store.restore(before_recovery)


@pytest.mark.long
def test_a_stream_that_is_attached_too_late_cannot_reach_a_replaced_server(tmp_path: pathlib.Path) -> None:
    with Installation(tmp_path, "streaming") as installation:
        database = installation.create()
        login = {"user": f"wal_{database.id}_1", "password": database.ledger()["archives"][0]["password"], "replication": "true"}
        database.connect(**login).close()
        with database.changed_ledger() as ledger:
            ledger["server"] = "a recovery on another machine"
        with pytest.raises(psycopg.OperationalError):
            database.connect(**login)
