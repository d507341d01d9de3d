"""Databases keep their commits when the platform or the node fails at a bad moment."""

import concurrent.futures
import contextlib
import os
import pathlib
import re
import signal
import subprocess
from collections.abc import Callable, Iterator

import psycopg
import pytest

from lakehouse import cli, postgres
from lakehouse.cluster import wait_until
from lakehouse.database_faults import METHODS, Installation
from lakehouse.databases import Database, wait_for_leader
from lakehouse.endpoint import Endpoint
from lakehouse.process import suspend

pytestmark = pytest.mark.long
only_streaming = pytest.mark.parametrize("installation", ["streaming"], indirect=True)
only_archiving = pytest.mark.parametrize("installation", ["archiving"], indirect=True)


@pytest.fixture(params=METHODS)
def installation(request: pytest.FixtureRequest, tmp_path: pathlib.Path) -> Iterator[Installation]:
    with Installation(tmp_path, request.param) as started:
        yield started


def interrupt(installation: Installation, operation: Callable[[], object], is_due: Callable[[], object]) -> None:
    """Kills the platform during an operation, or right after one that is too quick, and starts it again."""
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        running = pool.submit(operation)
        wait_until(lambda: is_due() or (running.done() and running.result()), installation.platform.child.text)
        installation.platform.kill()
    installation.restart()


def new_backup(installation: Installation) -> Callable[[], bool]:
    """Whether a backup has begun since this call."""
    before = set(installation.keys())
    return lambda: any("/backups/" in key for key in set(installation.keys()) - before)


def new_directory(installation: Installation) -> Callable[[], bool]:
    before = set(installation.path.glob("databases/*/volume/*/base"))
    return lambda: bool(set(installation.path.glob("databases/*/volume/*/base")) - before)


@pytest.mark.parametrize("moment", [new_directory, new_backup])
def test_a_killed_command_can_be_repeated(installation: Installation, moment: Callable[[Installation], Callable[[], bool]]) -> None:
    interrupt(installation, lambda: installation.create("app"), moment(installation))
    database = installation.create("app")
    database.insert(1)
    interrupt(installation, lambda: database.restore(name="copy"), moment(installation))
    copy = database.restore(name="copy")
    assert copy.numbers() == [1]
    wait_until(lambda: installation.traces() == {database.id, copy.id}, installation.platform.child.text)

    interrupt(installation, lambda: database.call("POST", "/backup"), new_backup(installation))
    database.insert(2)
    interrupt(installation, database.recover, moment(installation))
    database.insert(3)
    installation.restart()
    database.lose_directory()
    interrupt(installation, database.recover, moment(installation))
    database.recover()
    assert database.numbers() == [1, 2, 3]
    assert database.folders() == {str(each["number"]) for each in database.ledger()["archives"]}
    database.verify()


def test_a_stop_without_the_node_loses_nothing(installation: Installation) -> None:
    database = installation.create(idle="1s")
    with database.connect() as session:
        database.insert(1)
        with installation.node_down():
            session.close()
            database.wait_for("failed")
    if database.status()["wal"] == "archiving":
        # The platform wakes it after a minute, which is as long as one wait.
        with contextlib.suppress(AssertionError):
            database.wait_for("asleep")
        database.wait_for("asleep")
    database.lose_directory()
    database.recover()
    assert database.numbers() == [1]


@only_streaming
def test_everything_but_the_bucket_and_the_store_may_be_lost_at_once(installation: Installation) -> None:
    database = installation.create()
    database.insert(1)
    with installation.node_down():
        installation.platform.kill()
        wait_until(lambda: not database.processes(), database.processes)
        installation.path.rename(installation.folder / "lost")
    installation.restart()
    database.recover()
    assert database.numbers() == [1]


@only_streaming
def test_an_intact_directory_outlives_the_store(installation: Installation) -> None:
    database = installation.create()
    database.insert(1)
    with installation.node_down():
        installation.store.unlink()
    installation.nilas("write-back", "accept-loss", "--yes", cli.admin(installation.node))
    database.wait_until_usable()
    database.insert(2)
    database.kill()
    database.lose_directory()
    database.recover()
    assert database.numbers() == [1, 2]


@only_streaming
def test_the_method_may_change_after_a_crash(installation: Installation) -> None:
    database, configuration = installation.create(), installation.folder / "nilas.toml"
    with_store = configuration.read_text()
    for number, text in enumerate([re.sub(r"(?m)^write_back.*\n", "", with_store), with_store]):
        database.insert(number)
        installation.platform.kill()
        with installation.node_down():
            configuration.write_text(text)
        installation.restart()
        assert database.sql("SELECT 1 FROM pg_replication_slots WHERE slot_name LIKE '%1'") == []
        assert database.restore(database.insert(10 + number)).numbers() == database.numbers()
    assert database.numbers() == [0, 1, 10, 11]
    assert [each["method"] for each in database.ledger()["archives"]] == ["streaming", "archiving", "streaming"]
    database.verify()


def test_a_server_that_returns_after_a_recovery_elsewhere_ends(installation: Installation) -> None:
    database = installation.create()
    database.insert(1)
    is_streaming = database.call("POST", "/backup")["wal"] == "streaming"
    # With a Postgres of its own, it leads although the first platform still does.
    other = installation.start_platform({"platform.path": str(installation.folder / "elsewhere")})
    wait_for_leader(other)
    moved = Database(other, database.name)
    with database.connect() as session:
        suspend(installation.platform.child.pid)
        try:
            # The catalog is suspended too, so the registry misses this recovery.
            assert moved.call("POST", "/recover")["generation"] == 2
            moved.sql("INSERT INTO numbers VALUES (2)")
        finally:
            os.kill(installation.platform.child.pid, signal.SIGCONT)
        with pytest.raises(psycopg.OperationalError):
            session.execute("INSERT INTO numbers VALUES (3)" if is_streaming else "SELECT pg_sleep(60)")
    database.wait_for("failed")
    with pytest.raises(psycopg.OperationalError, match=r"generation 2\) is missing"):
        database.connect()
    assert moved.sql("INSERT INTO numbers VALUES (4)", "TABLE numbers") == [(1,), (2,), (4,)]


@only_archiving
def test_credentials_are_renewed_and_cover_only_the_current_archive(installation: Installation) -> None:
    database = installation.create()
    database.recover()
    [file] = installation.path.glob("sandboxes/*/scratch/private/credentials")
    variables = {"AWS_ENDPOINT_URL": installation.endpoint.url, "AWS_SHARED_CREDENTIALS_FILE": str(file), "AWS_PROFILE": "default"}

    def is_readable(name: str) -> bool:
        return subprocess.run([cli.NILAS, "head", database.location(name)], env=variables, capture_output=True, check=False).returncode == 0

    file.write_text("[default]\naws_access_key_id = expired\naws_secret_access_key = expired\n")
    wait_until(lambda: "expired" not in file.read_text(), installation.platform.child.text)
    assert [is_readable(name) for name in ("2/nilas-wal.json", "1/nilas-wal.json", "state.json")] == [True, False, False]


def test_a_later_postgres_works_with_an_s3_origin(tmp_path: pathlib.Path, origin: Endpoint, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(postgres.binaries(18)), prepend=":")
    with Installation(tmp_path, "streaming", origin=origin) as installation:
        database = installation.create()
        assert database.sql("SHOW server_version")[0][0].startswith("18")
        before = database.insert(1)
        database.insert(2)
        database.kill()
        database.insert(3)
        database.kill()
        database.lose_directory()
        database.recover()
        assert (database.numbers(), database.restore(before).numbers()) == ([1, 2, 3], [1])
