"""`nilas wal restore`: a recovery is complete or stops, Postgres never gets less WAL than it has, and a standby stays up."""

import json
import pathlib
import re
import shutil

import pytest

from lakehouse.cli import environment
from lakehouse.cluster import wait_until
from lakehouse.compatibility.history import RUNNING_RELEASES, binaries_of
from lakehouse.postgres import COMMITS_TABLE, Postgres
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.version import MIB
from lakehouse.wal import flipped, lsn
from test_wal import ABORTED, KEEP_WAL, OUTAGE, VERSIONS, scene, switch_segment, version, write_wal  # noqa: F401

# ruff: noqa: F811

QUICK = {"wal_retrieve_retry_interval": "100ms"} | KEEP_WAL


def start_standby(scene, primary: Postgres, backup: pathlib.Path) -> Postgres:
    standby = scene.site.copy(backup, "standby.signal")
    settings = {"primary_conninfo": primary.connection, "restore_command": scene.archive.restore_command(scene.site, scene.node)}
    with (standby.data / "postgresql.auto.conf").open("a") as file:
        file.writelines(f"{name} = '{value}'\n" for name, value in (settings | QUICK).items())
    return standby.start(environment=environment(scene.node.endpoint))


def insert(server: Postgres, client: int) -> None:
    server.sql(COMMITS_TABLE, f"INSERT INTO commits VALUES ({client})")


def wait_for_row(server: Postgres, client: int) -> None:
    wait_until(lambda: server.sql("SELECT to_regclass('commits')") and client in server.commits(), server.text)


def restore_in(scene, server: Postgres, name: str, *options: str, status: int, **more: object) -> str:
    """Runs the command as Postgres does, and returns its messages."""
    target = "pg_wal/RECOVERYXLOG"
    return scene.archive.command(scene.node, "restore", name, target, *options, status=status, cwd=server.data, **more).stderr


def remove_checksums(scene) -> None:
    """Leaves the archive as release 28b3ed13 writes it."""
    marker = json.loads(scene.archive.read("nilas-wal.json"))
    del marker["has_checksums"]
    scene.archive.write("nilas-wal.json", json.dumps(marker, separators=(",", ":")).encode())
    for name in scene.archive.objects():
        if name.endswith(".checksum"):
            scene.archive.delete(name)


@pytest.mark.long
@VERSIONS
def test_a_standby_keeps_its_longer_copy_and_is_promoted_while_the_node_is_down(scene):
    primary = scene.stream()
    standby = start_standby(scene, primary, primary.base_backup())
    insert(primary, 1)
    scene.catch_up(primary)
    primary.wait_for_standby()
    assert scene.node.stop() == 0
    primary.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_replication")
    wait_until(lambda: "The standby goes on" in standby.text(), standby.text)
    insert(primary, 2)
    wait_for_row(standby, 2)
    primary.kill()

    scene.restart()
    wait_until(lambda: "pg_wal has more of" in standby.text(), standby.text)
    assert scene.node.stop() == 0
    standby.promote()
    assert standby.commits() == {1: 1, 2: 1}


def test_a_promotion_takes_what_only_the_node_has(scene):
    primary = scene.stream()
    standby = start_standby(scene, primary, primary.base_backup())
    insert(primary, 1)
    wait_for_row(standby, 1)
    standby.kill()
    insert(primary, 2)
    scene.catch_up(primary)
    primary.kill()
    with scene.cluster.faults(OUTAGE):
        standby.start(environment=environment(scene.node.endpoint))
        wait_until(lambda: "The standby goes on" in standby.text(), standby.text)
        assert 2 not in standby.commits()
    standby.promote()
    assert standby.commits() == {1: 1, 2: 1}


@pytest.mark.long
def test_a_server_uses_its_own_files_for_what_was_pruned(scene):
    primary = scene.stream()
    primary.configure(**KEEP_WAL)
    standby = start_standby(scene, primary, primary.base_backup())
    for client in range(3):
        insert(primary, client)
        write_wal(primary, 1)
    [last] = scene.complete_segments(primary)
    insert(primary, 3)
    wait_for_row(standby, 3)
    scene.catch_up(primary)
    standby.kill()
    scene.archive.command(scene.node, "prune", "--before", last)

    recovered = scene.site.copy(standby.data)
    (recovered.data / "standby.signal").unlink()
    assert recovered.start(environment=environment(scene.node.endpoint)).commits().total() == 4
    wait_for_row(standby.start(environment=environment(scene.node.endpoint)), 3)


@pytest.mark.long
@VERSIONS
def test_damage_is_found_by_the_checksum_and_in_older_files_by_the_records(scene):
    primary, archive = scene.stream(), scene.archive
    backup = primary.base_backup()
    primary.sql(COMMITS_TABLE, "INSERT INTO commits SELECT 1, repeat('x', 100) FROM generate_series(1, 8000)")
    write_wal(primary, 2)
    [last] = scene.complete_segments(primary)
    insert(primary, 2)
    scene.catch_up(primary)
    primary.kill()
    assert scene.node.stop() == 0
    direct = {"env": environment(scene.cluster.direct)}
    [partial] = [name for name in archive.names() if name.endswith(".partial")]
    crossed = f"{last[:16]}{int(last[16:], 16) - 1:08X}"

    def assert_refused(name: str, change, cause: str) -> None:
        with archive.damaged(name, change):
            segment = name.removesuffix(".partial")
            assert cause in scene.restore(segment, "--archive-only", status=ABORTED, **direct).stderr
            assert name[:24] in archive.command(scene.node, "verify", status=ABORTED, **direct).stdout

    assert_refused(last, lambda content: flipped(content, MIB - 1), "checksum does not match")
    assert_refused(partial, lambda content: content[:-8], "bytes instead of")
    assert_refused(partial, lambda _: None, "has a gap")

    remove_checksums(scene)
    archive.command(scene.node, "verify", **direct)
    # A page header, a record that continues in the next segment, the zeros after a switch, and a lost page.
    assert_refused(crossed, lambda content: flipped(content, 8192 + 9), "its WAL is invalid after")
    assert_refused(crossed, lambda content: flipped(content, MIB - 1), f"continues in {last}")
    assert_refused(last, lambda content: flipped(content, MIB - 1), "its WAL is invalid after")
    assert_refused(crossed, lambda content: content[: MIB // 2].ljust(MIB, b"\0"), "has a gap")
    assert_refused(partial, lambda content: flipped(content, len(content) - 20), "its WAL is invalid after")

    def recover(*options: str) -> dict:
        command = " ".join([archive.restore_command(scene.site, scene.node), "--archive-only", *options])
        return scene.site.copy(backup).start({"restore_command": command}, direct["env"]).commits()

    assert recover() == {1: 8000, 2: 1}
    with archive.damaged(crossed, lambda content: flipped(content, MIB // 2)):
        assert recover("--allow-incomplete") == {1: 8000}
    archive.command(scene.node, "verify", "--add-checksums", **direct)
    assert_refused(partial, lambda content: content[:-8], "bytes instead of")

    # A stream does not build on a damaged file.
    with archive.damaged(partial, lambda content: flipped(content, 100)):
        scene.cluster.store("a").unlink()
        scene.cluster.direct.boto3().delete_object(Bucket=OBJECT_BUCKET, Key=scene.cluster.layout_key)
        scene.restart()
        assert f"{partial} is damaged" in scene.stopped("checksum")


@pytest.mark.long
def test_a_timeline_number_that_was_never_archived_hides_no_later_one(scene):
    primary, archive = scene.stream(), scene.archive
    primary.configure(**KEEP_WAL)
    backup = primary.base_backup()
    insert(primary, 1)
    scene.catch_up(primary)
    primary.kill()
    # Another server was promoted first, and this one has seen its history.
    scene.site.give(pathlib.Path(shutil.copy(primary.data / "PG_VERSION", primary.data / "standby.signal")))
    (primary.data / "pg_wal" / "00000002.history").write_text("1\t0/100\tlost\n")
    primary.start({"recovery_target_timeline": "1"}).promote()
    insert(primary, 2)
    scene.archive.wait_for(scene.node, lambda status: status["timeline"] == 3)
    scene.catch_up(primary)
    primary.kill()
    assert "00000002.history" not in archive.names()
    assert archive.recover(scene.site, backup, scene.node).commits() == {1: 1, 2: 1}
    earlier = archive.recover(scene.site, backup, scene.node, recovery_target_timeline=1)
    assert earlier.commits() == {1: 1} and "selected new timeline ID: 4" in earlier.text()

    with archive.damaged("00000003.history", lambda content: flipped(content, len(content) - 3)):
        assert "00000003.history is damaged" in scene.assert_recovery_aborts(backup)
    with archive.damaged("00000003.history", lambda _: None):
        assert "00000003.history is missing" in scene.assert_recovery_aborts(backup)

    other = scene.site.copy(backup)
    (other.data / "pg_wal" / "00000003.history").write_text("1\t0/200\tanother\n")
    assert "different timelines" in restore_in(scene, other, "00000003.history", status=ABORTED)
    assert "nothing of timeline 7" in restore_in(scene, other, "000000070000000000000FFF", status=ABORTED)


@pytest.mark.long
def test_a_recovery_does_not_run_past_a_fork_whose_first_segment_is_not_archived(scene):
    primary, archive = scene.stream(), scene.archive
    backup = primary.base_backup()
    insert(primary, 1)
    fork = primary.sql("SELECT pg_current_wal_flush_lsn()")
    insert(primary, 2)
    [name] = scene.complete_segments(primary)
    primary.kill()
    history = scene.cluster.folder / "00000002.history"
    history.write_text(f"1\t{fork}\tbefore the mistake\n")
    archive.command(scene.node, "archive", history)
    assert archive.recover(scene.site, backup, scene.node).commits() == {1: 1}

    # A standby asks for the parent's file if its request for that segment has failed.
    standby = scene.site.copy(backup, "standby.signal")
    shutil.copy(history, standby.data / "pg_wal")
    assert "past the fork" in restore_in(scene, standby, name, status=1)


@pytest.mark.long
def test_a_recovery_stops_at_a_gap_that_only_the_stream_knows(scene):
    primary, archive = scene.stream(), scene.archive
    backup = primary.base_backup()
    insert(primary, 1)
    scene.catch_up(primary)
    assert scene.node.stop() == 0
    primary.configure(max_slot_wal_keep_size="1MB")
    removed = switch_segment(primary)

    def is_removed() -> bool:
        write_wal(primary, 2)
        primary.sql("CHECKPOINT")
        return not (primary.data / "pg_wal" / removed).exists()

    wait_until(is_removed, primary.text)
    scene.restart()
    scene.stopped("has removed WAL")
    assert "has a gap" in scene.assert_recovery_aborts(backup)
    assert "has a gap" in scene.restore(removed, "--archive-only", status=ABORTED, env=environment(scene.cluster.direct)).stderr
    assert scene.report(ABORTED)["gaps"][0]["first"] == removed
    command = f"{archive.restore_command(scene.site, scene.node)} --allow-incomplete"
    assert archive.recover(scene.site, backup, scene.node, restore_command=command).commits() == {1: 1}

    primary.configure(max_slot_wal_keep_size="1GB")
    archive.command(scene.node, "reset")
    archive.wait_for_state(scene.node, "streaming")
    archive.backup(scene.node, primary)
    assert "has a gap" in archive.command(scene.node, "verify", status=ABORTED).stdout
    archive.command(scene.node, "prune", "--retain=0")
    archive.command(scene.node, "verify")
    assert "nilas-wal-gap.json" not in archive.objects()


@pytest.mark.long
def test_another_archive_or_other_wal_is_refused_and_kills_no_standby(scene):
    primary, archive = scene.stream(), scene.archive
    backup = primary.base_backup()
    insert(primary, 1)
    name = switch_segment(primary)
    scene.complete_segments(primary)
    other = scene.site.create()
    (other.data / "recovery.signal").touch()
    for wanted in (name, name[:-3] + "FFF", "00000002.history"):
        assert "the data directory belongs to" in restore_in(scene, other, wanted, status=ABORTED)

    diverged = scene.site.copy(backup, "no.signal").start(KEEP_WAL)
    insert(diverged, 2)
    assert lsn(diverged.sql("SELECT pg_current_wal_flush_lsn()")) // MIB == int(name[8:], 16)
    diverged.kill()
    (diverged.data / "recovery.signal").touch()
    assert "have different WAL" in restore_in(scene, diverged, name, status=ABORTED)

    for server in (other, diverged):
        (server.data / "standby.signal").touch()
        restore_in(scene, server, name, status=1)
        assert not (server.data / "pg_wal" / "RECOVERYXLOG").exists()
    wrong_key = environment(scene.node.endpoint) | {"AWS_SECRET_ACCESS_KEY": "wrong"}
    restore_in(scene, diverged, name[:-3] + "FFF", status=1, env=wrong_key)
    with scene.cluster.faults(OUTAGE):
        assert re.search("503|did not respond", restore_in(scene, diverged, "00000002.history", status=1))

    # A promotion does not open the database at damage, and tries again after a failure.
    standby = scene.site.copy(backup, "standby.signal")
    with archive.damaged(name, lambda content: flipped(content, 200)):
        direct = {"env": environment(scene.cluster.direct)}
        assert "is damaged" in restore_in(scene, standby, name, status=1, **direct)
        (standby.data / "promote").touch()
        assert "is damaged" in restore_in(scene, standby, name, status=ABORTED, **direct)
    with scene.cluster.faults({"fault": "status", "status": 403, "code": "AccessDenied", "method": "GET", "times": 2, "prefix": f"/{OBJECT_BUCKET}/{archive.prefix}"}):
        restore_in(scene, standby, name, status=0, env=environment(scene.cluster.proxy.endpoint))


@pytest.mark.long
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("release", RUNNING_RELEASES)
def test_the_releases_archive_is_continued_and_its_commands_read_ours(release, scene):
    if not (released := binaries_of(release)):
        pytest.skip(f"the git history lacks {release}; put its binaries into $NILAS_RELEASED_BINARIES/{release}")
    site, archive = scene.site, scene.archive
    primary = site.create().start(KEEP_WAL)
    scene.keys = {"wal": [archive.entry(primary)]}
    scene.cluster.start("a", scene.keys, server=released.folder / "nilas-server")
    scene.cluster.form()
    archive.wait_for_state(scene.node, "streaming")
    backup = primary.base_backup()
    for client in (1, 2):
        write_wal(primary, 3)
        scene.restore("00000002.history", status=1)
        insert(primary, client)
        scene.catch_up(primary)
        scene.node.kill()
        scene.restart()
    primary.kill()
    assert archive.recover(site, backup, scene.node).commits() == {1: 1, 2: 1}
    archive.command(scene.node, "verify")
    site.nilas = pathlib.Path(shutil.copy(released.folder / "nilas", site.folder / "released"))
    assert archive.recover(site, backup, scene.node).commits() == {1: 1, 2: 1}
