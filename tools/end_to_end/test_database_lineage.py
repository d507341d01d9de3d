"""A database does not go back in time when its directory, its bucket or its node's store is copied or put back."""

import contextlib
import pathlib
import shutil
import subprocess
from collections.abc import Iterator

import psycopg
import pytest

from lakehouse import cli, mount
from lakehouse.cluster import wait_until
from lakehouse.database_faults import Installation, Subject
from lakehouse.databases import Database, wait_for_leader
from lakehouse.query import QueryFailed


@pytest.fixture(scope="module")
def archiving(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Installation]:
    with Installation(tmp_path_factory.mktemp("archiving"), "archiving", {"platform.sandbox": "off"}) as started:
        yield started


def refusal(database: Subject) -> str:
    with pytest.raises(psycopg.OperationalError) as raised:
        database.connect()
    return str(raised.value)


def names(database: Subject) -> list[str]:
    return database.installation.keys(f"{database.id}/")


def objects(database: Subject) -> dict[str, bytes]:
    database.wait_for("asleep")
    return {name: database.read(name) for name in names(database)}


def put_back(database: Subject, earlier: dict[str, bytes]) -> None:
    database.wait_for("asleep")
    for name in set(names(database)) - set(earlier):
        database.installation.s3.delete_object(**database.address(name))
    for name, content in earlier.items():
        database.write(name, content)


def rows_in_the_bucket(database: Subject) -> list[int]:
    database.wait_for("asleep")
    database.lose_directory()
    assert database.call("POST", "/recover")["warning"] is None
    return database.numbers()


def test_a_copy_without_the_unarchived_commits_is_neither_started_nor_deleted(archiving: Installation) -> None:
    database = archiving.create(idle="1s")
    database.wait_for("asleep")
    copies = [database.copy_directory()]
    with database.connect():
        copies.append(database.copy_directory())
        database.insert(1)
        database.kill()
    original = database.copy_directory()
    for copy in copies:
        database.replace_directory(copy)
        with pytest.raises(QueryFailed, match=r"nothing was deleted.*(is older than|was copied before).*--force"):
            database.call("DELETE")
        assert "nilas db recover" in refusal(database)
    database.replace_directory(original)
    assert database.call("DELETE")["warning"] is None
    assert database.restore().numbers() == [1]


@pytest.mark.long
def test_a_wake_replaces_an_archive_that_was_put_back(archiving: Installation) -> None:
    database = archiving.create(idle="1s")
    earlier = objects(database)
    database.insert(1)
    put_back(database, earlier)
    database.insert(2)
    assert rows_in_the_bucket(database) == [1, 2]


@pytest.mark.long
def test_a_lost_backup_is_not_listed_and_the_next_wake_replaces_it(archiving: Installation) -> None:
    database = archiving.create(idle="1s")
    database.wait_for("asleep")
    part = next(name for name in names(database) if name.endswith(".tar.zst"))
    archiving.s3.delete_object(**database.address(part))
    wait_until(lambda: (it := database.status())["last_backup_at"] is None and "nilas db backup" in it["warning"], database.status)
    database.insert(1)
    assert database.status()["last_backup_at"]
    assert len(database.ledger()["archives"]) == 2


@pytest.mark.long
def test_the_owner_cannot_revoke_the_logins_for_good(archiving: Installation) -> None:
    database = archiving.create(idle="1s")
    with database.connect() as session:
        session.execute(f"REVOKE ALL ON DATABASE {database.name} FROM PUBLIC".encode())
        database.insert(1)
        session.execute(f"REVOKE ALL ON DATABASE {database.name} FROM SESSION_USER".encode())
    database.wait_for("asleep")
    assert database.numbers() == [1]


@pytest.mark.long
def test_a_directory_is_kept_although_the_bucket_is_from_before_its_recovery(archiving: Installation) -> None:
    database = archiving.create(idle="1s")
    earlier = objects(database)
    database.recover()
    database.insert(1)
    put_back(database, earlier)
    assert "nilas db recover --keep-directory" in refusal(database)
    archiving.nilas("db", "recover", database.name, "--keep-directory")
    database.insert(2)
    assert rows_in_the_bucket(database) == [1, 2]


@pytest.mark.long
def test_a_copied_ledger_wakes_from_the_older_backup_if_the_newest_is_damaged(archiving: Installation) -> None:
    database = archiving.create()
    first = set(names(database))
    database.call("POST", "/backup")
    database.insert(1)
    database.call("POST", "/flush")
    database.kill()
    part = min(name for name in set(names(database)) - first if name.endswith(".tar.zst"))
    database.write(part, database.read(part)[::-1])
    database.lose_directory()
    with database.changed_ledger() as ledger:
        ledger["is_copy"] = True
    assert database.numbers() == [1]
    assert "is_copy" not in database.ledger()


@pytest.mark.long
def test_a_command_that_may_lose_commits_says_so(archiving: Installation) -> None:
    database = archiving.create()
    database.kill()
    database.lose_directory()
    assert "may be missing" in database.call("POST", "/recover")["warning"]
    database.kill()
    (database.directory() / "global/pg_control").unlink()
    assert "may lack commits" in archiving.nilas("db", "delete", database.name, "--force").stderr
    assert "may lack" in database.call("POST", "/restore", {"name": "rest"})["warning"]


@pytest.mark.long
def test_a_recovery_elsewhere_does_not_displace_a_running_server(tmp_path: pathlib.Path) -> None:
    with Installation(tmp_path, "archiving") as installation:
        database = installation.create()
        database.insert(1)
        other = installation.start_platform({"platform.path": str(tmp_path / "elsewhere")})
        wait_for_leader(other)
        with pytest.raises(QueryFailed, match="is running it"):
            Database(other, database.name).call("POST", "/recover")
        assert database.numbers() == [1]


@pytest.mark.long
def test_the_loss_of_a_log_that_a_restored_store_lacks_can_be_accepted(tmp_path: pathlib.Path) -> None:
    with Installation(tmp_path, "streaming") as installation:
        with installation.node_down():
            subprocess.run(["cp", "--sparse=always", installation.store, tmp_path / "backup"], check=True)
        database = installation.create()
        database.insert(1)
        database.call("POST", "/flush")
        with installation.node_down():
            installation.platform.kill()
            wait_until(lambda: not database.processes(), database.processes)
            shutil.move(tmp_path / "backup", installation.store)
        database.lose_directory()
        installation.restart()
        # The node finds the loss when it tries to open the log.
        with pytest.raises(QueryFailed, match="accept-loss"):
            database.recover()
        accept = ("write-back", "accept-loss", "--yes", cli.admin(installation.node))
        wait_until(lambda: "Accepted" in installation.nilas(*accept, status=None).stdout, installation.platform.child.text)
        database.recover()
        assert database.numbers() == [1]


@pytest.mark.long
def test_a_block_level_snapshot_of_a_crashed_server_is_refused_and_its_own_disk_wakes(archiving: Installation, tmp_path: pathlib.Path) -> None:
    database = archiving.create(idle="1s")
    database.wait_for("asleep")
    snapshot = tmp_path / "snapshot.image"
    with mount.filesystem(tmp_path) as disk:
        mount.run("cp", "-a", f"{database.volume}/.", disk.path)
        disk.unmount()
        disk.path = database.volume
        disk.mount()
        with database.connect():
            with disk.frozen():
                mount.run("cp", "--sparse=always", disk.image, snapshot)
            database.insert(1)
            database.kill()
        original = disk.image
        disk.unmount()
        disk.image = snapshot
        disk.mount()
        wait_until(lambda: "was copied before its server had stopped" in refusal(database), database.status)
        disk.unmount()
        disk.image = original
        disk.mount()

        def wakes() -> bool:
            """A refusal is repeated for a moment before the next wake is tried."""
            with contextlib.suppress(psycopg.OperationalError), database.connect():
                return True
            return False

        wait_until(wakes, database.status)
        assert database.numbers() == [1]
        database.wait_for("asleep")
