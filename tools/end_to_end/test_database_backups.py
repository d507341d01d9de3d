"""Backups, retention, restores and recoveries of databases, with streaming and with archiving."""

import collections
import datetime
from collections.abc import Iterator

import psycopg
import pytest

from lakehouse.cluster import wait_until
from lakehouse.database_faults import METHODS, Installation, Subject
from lakehouse.query import QueryFailed
from lakehouse.selection import sizes


@pytest.fixture(scope="module")
def streaming(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Installation]:
    with Installation(tmp_path_factory.mktemp("streaming"), "streaming") as started:
        yield started


@pytest.fixture(scope="module")
def archiving(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Installation]:
    with Installation(tmp_path_factory.mktemp("archiving"), "archiving", {"platform.sandbox": "off"}) as started:
        yield started


@pytest.fixture(params=METHODS)
def installation(request: pytest.FixtureRequest) -> Installation:
    return request.getfixturevalue(request.param)


def days_from_now(days: int) -> str:
    return (datetime.datetime.now(datetime.UTC) + datetime.timedelta(days)).isoformat()


def assert_no_restore(source: Subject, to: str | None, reason: str) -> None:
    before = source.installation.traces()
    with pytest.raises(QueryFailed, match=reason):
        source.restore(to, "refused")
    assert source.platform.request("GET", "/v1/databases/refused").status == 404
    assert source.installation.traces() <= before


def backups_after_a_day(database: Subject) -> int:
    database.wait_for("asleep")
    with database.changed_ledger() as ledger:
        ledger["archives"][0]["backups"] = [days_from_now(-1)]
    database.numbers()
    database.wait_for("asleep")
    return len(database.ledger()["archives"][0]["backups"])


@sizes("rounds", 2, 50)
def test_a_recovery_returns_every_acknowledged_commit(streaming: Installation, rounds: int) -> None:
    database = streaming.create()
    acknowledged: collections.Counter[int] = collections.Counter()
    for number in range(rounds):
        acknowledged += database.kill_under_load(10 * number)
        assert "backend>" not in database.status()["error"]
        database.lose_directory()
        with pytest.raises(psycopg.OperationalError, match=r"is missing.*nilas db recover"):
            database.connect()
        assert database.recover() == number + 2
        assert acknowledged <= collections.Counter(database.numbers())
    assert acknowledged.total() > 90 * rounds
    database.verify()


@pytest.mark.long
def test_a_restore_after_pruning_has_exactly_the_earlier_commits(installation: Installation) -> None:
    database = installation.create()
    pruned = database.insert(1)
    database.call("POST", "/backup")
    retained = database.insert(2)
    database.insert(3)
    first_segment = database.segments()[0]
    database.prune()
    assert first_segment not in database.segments()
    assert sum(key.endswith("manifest.json") for key in installation.keys(database.id)) == 1

    copy = database.restore(retained)
    copy.insert(4)
    assert (copy.numbers(), database.numbers()) == ([1, 2, 4], [1, 2, 3])
    with pytest.raises(psycopg.OperationalError, match="has no login"):
        database.connect(dbname=copy.name)
    assert copy.sql("SELECT count(*) FROM pg_roles WHERE rolcanlogin AND rolname LIKE 'admin%'") == [(1,)]
    assert_no_restore(database, pruned, "outside the retained period")


@pytest.mark.long
def test_a_restore_that_could_be_wrong_leaves_no_database(archiving: Installation) -> None:
    database = archiving.create(idle="1s")
    database.wait_for("asleep")
    middle = database.segments()[-1]
    after = database.insert(1)
    database.wait_for("asleep")
    assert_no_restore(database, days_from_now(1), "in the future")
    assert_no_restore(database, days_from_now(-1), "outside the retained period")
    assert_no_restore(database, "2026-03-01 12:00", "offset from UTC")
    with database.without_segment(middle):
        assert_no_restore(database, after, middle)
    with database.without_segment(database.segments()[-1]):
        assert_no_restore(database, None, "has lost its WAL")
        assert_no_restore(database, after, "no further commit")
    with database.connect():
        # Sessions read the file of their own database, and check this one only at the server's start.
        (database.directory() / "PG_VERSION").write_text("39\n")
        database.call("POST", "/backup")
    assert_no_restore(database, None, "needs version 39")


@pytest.mark.long
def test_an_older_copy_of_the_directory_is_not_started(installation: Installation) -> None:
    database = installation.create(idle="1s")
    with database.connect():
        older = database.copy_directory()
        database.insert(1)
        if database.status()["wal"] == "archiving":
            database.call("POST", "/backup")
        database.kill()
    newer = database.copy_directory()
    database.replace_directory(older)
    with pytest.raises(psycopg.OperationalError, match="is older than"):
        database.connect()

    database.replace_directory(newer)
    database.wait_until_usable()
    assert database.numbers() == [1]
    database.wait_for("asleep")
    older = database.copy_directory()
    database.insert(2)
    database.wait_for("asleep")
    database.replace_directory(older)
    with pytest.raises(psycopg.OperationalError, match="is older than"):
        database.connect()
    database.recover()
    assert database.numbers() == [1, 2]


@pytest.mark.long
def test_a_recovery_keeps_commits_that_only_the_old_directory_has(archiving: Installation) -> None:
    database = archiving.create()
    database.insert(1)
    database.kill()
    (database.directory() / "global/pg_control").unlink()
    database.recover()
    assert database.numbers() == [1]
    database.verify()


@pytest.mark.long
def test_a_daily_backup_needs_a_write_and_a_wake(archiving: Installation) -> None:
    database = archiving.create(idle="1s")
    assert backups_after_a_day(database) == 2
    assert backups_after_a_day(database) == 1


@pytest.mark.long
def test_the_backups_of_a_deleted_database_expire(installation: Installation) -> None:
    database = installation.create(retention="1s")
    database.call("DELETE")
    wait_until(lambda: database.id not in installation.traces(), installation.platform.child.text)
    assert_no_restore(database, None, "its backups have expired")


@pytest.mark.long
def test_a_source_may_be_awake_asleep_deleted_or_replaced(installation: Installation) -> None:
    database = installation.create(idle="1s")
    with database.connect():
        first = database.insert(1)
        assert database.restore(first).numbers() == [1]
        database.insert(2)
        assert database.restore().numbers() == [1, 2]
    database.insert(3)
    database.wait_for("asleep")
    ledger = database.ledger()
    copy = database.restore(days_from_now(0))
    assert database.ledger() == ledger
    assert copy.restore(copy.insert(4)).numbers() == [1, 2, 3, 4]
    database.call("DELETE")
    assert not database.volume.exists()
    assert database.restore().numbers() == [1, 2, 3]
    successor = installation.create(database.name)
    assert successor.restore().numbers() == []
    assert successor.restore(first).numbers() == [1]


@pytest.mark.long
def test_times_before_recoveries_are_restored_until_they_are_pruned(installation: Installation) -> None:
    database, times = installation.create(), []
    for number in range(3):
        times.append(database.insert(number))
        database.recover()
    assert [database.restore(time).numbers() for time in times] == [[0], [0, 1], [0, 1, 2]]
    assert sorted(each.name for each in database.volume.iterdir()) == ["3", "4", "lock"]
    database.verify()
    database.prune()
    wait_until(lambda: database.folders() == {"4"}, database.folders)
    database.kill()
    database.directory().rename(installation.folder / database.name)
    with pytest.raises(psycopg.OperationalError, match=r"generation 4\) is missing"):
        database.connect()
    database.recover()
    assert database.numbers() == [0, 1, 2]


@pytest.mark.long
def test_a_failed_recovery_changes_nothing(installation: Installation) -> None:
    database = installation.create(idle="1s")
    database.insert(1)
    database.wait_for("asleep")
    with database.without_segment(database.segments()[-1]), pytest.raises(QueryFailed, match="has lost its WAL"):
        database.recover()
    database.wait_until_usable()
    database.insert(2)
    assert database.status()["generation"] == 1
    assert database.restore().numbers() == [1, 2]


@pytest.mark.long
def test_an_archive_that_has_lost_its_end_is_replaced(streaming: Installation) -> None:
    database = streaming.create(idle="1s")
    database.insert(1)
    database.wait_for("asleep")
    with database.without_segment(database.segments()[-1]):
        database.wait_until_usable()
        database.insert(2)
        database.wait_for("asleep")
        database.insert(3)
        assert database.restore().numbers() == [1, 2, 3]


@pytest.mark.long
def test_unlogged_tables_and_statistics_survive_sleep(installation: Installation) -> None:
    database = installation.create(idle="1s")
    database.sql("CREATE UNLOGGED TABLE scratch AS SELECT 1")
    database.wait_for("asleep")
    # Kubernetes does this when it mounts a claim, and a restart can leave the ID of a process that exists.
    database.directory().chmod(0o2770)
    (database.directory() / "postmaster.pid").write_text("1\n")
    assert database.sql("TABLE scratch") == database.sql("SELECT n_tup_ins FROM pg_stat_user_tables WHERE relname = 'scratch'") == [(1,)]
    assert database.restore().sql("TABLE scratch") == []


@pytest.mark.long
def test_a_damaged_ledger_starts_nothing(archiving: Installation) -> None:
    database = archiving.create(idle="1s")
    database.insert(1)
    outdated = database.read("state.json")
    database.recover()
    database.wait_for("asleep")
    good = database.read("state.json")
    for content, reason in [
        (good[:-9], "is damaged"),
        (b'{"version": 2}', "upgrade"),
        (good.replace(database.id.encode(), b"0"), "another database"),
        (outdated, "before its last recovery"),
    ]:
        database.write("state.json", content)
        with pytest.raises(QueryFailed, match=reason):
            database.recover()
    archiving.s3.delete_object(**database.address("state.json"))
    with pytest.raises(QueryFailed, match="is missing"):
        database.recover()
    database.write("state.json", good)
    database.wait_until_usable()
    assert database.numbers() == [1]


@pytest.mark.long
def test_a_deletion_after_a_crash_keeps_the_last_commits(installation: Installation) -> None:
    database = installation.create()
    database.insert(1)
    database.kill()
    database.call("DELETE")
    assert database.restore().numbers() == [1]


@pytest.mark.long
def test_a_failed_backup_is_overdue_until_one_succeeds(archiving: Installation) -> None:
    def overdue_seconds() -> float:
        page = archiving.platform.request("GET", "/metrics").body.decode()
        return float(page.partition(f'backup_overdue_seconds{{database="{database.name}"}}')[2].split()[0])

    database = archiving.create(idle="1s")
    unreadable = database.directory() / "unreadable"
    unreadable.touch(0)
    assert backups_after_a_day(database) == 1
    assert overdue_seconds() > 0
    with pytest.raises(QueryFailed, match=r"unreadable.*Permission denied"):
        database.call("POST", "/backup")
    unreadable.unlink()
    database.wait_for("asleep")
    database.call("POST", "/backup")
    assert overdue_seconds() == 0
