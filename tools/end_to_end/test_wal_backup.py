"""Base backups in the archive: `nilas wal backup`, `recover`, `prune` and `verify` with real servers."""

import json
import pathlib
import random
import subprocess

import pytest
import zstandard

from lakehouse.cli import environment
from lakehouse.cluster import wait_until
from lakehouse.postgres import COMMITS_TABLE, Postgres
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.selection import sizes
from lakehouse.wal import STREAM, flipped
from test_wal import ABORTED, KEEP_WAL, OUTAGE, VERSIONS, scene, version, write_wal  # noqa: F401

# ruff: noqa: F811


def commit(server: Postgres, client: int) -> str:
    """Returns a time after the commit."""
    return server.sql(COMMITS_TABLE, f"INSERT INTO commits VALUES ({client})", "SELECT clock_timestamp()")


def take_backup(scene, server: Postgres, *options: object) -> dict:
    return json.loads(scene.archive.backup(scene.node, server, "--json", *options).stdout)


def recover(scene, *options: object, port: int | None = None) -> Postgres:
    """Without a port, the server is a copy that the stream does not follow."""
    server, _ = scene.archive.build(scene.site, scene.node, *options)
    server.port = port or server.port
    return server.start(KEEP_WAL | ({} if port else {"synchronous_standby_names": ""}), environment(scene.node.endpoint))


def clients(scene, *options: object) -> set[int]:
    server = recover(scene, *options)
    found = set(server.commits())
    server.destroy()
    return found


def refusal(scene, *options: object, **more: object) -> str:
    server, done = scene.archive.build(scene.site, scene.node, *options, status=ABORTED, **more)
    assert not server.data.exists() or not any(server.data.iterdir())
    return done.stderr


@VERSIONS
def test_a_time_gives_the_database_as_it_was_and_retention_keeps_what_each_timeline_needs(scene):
    primary, archive = scene.stream(), scene.archive
    primary.require_standby(STREAM)
    times = [commit(primary, 0)]
    assert "has no backup" in refusal(scene)
    first = take_backup(scene, primary)
    times += [commit(primary, 1), commit(primary, 2)]
    second = take_backup(scene, primary)
    times.append(commit(primary, 3))
    assert first["stored_bytes"] < first["bytes"] / 4
    assert "too early" in refusal(scene, "--to", times[0])
    assert "offset from UTC" in refusal(scene, "--to", times[1].removesuffix("+00"))
    # No commit follows this time, which Postgres itself would refuse.
    assert clients(scene, "--to", times[3]) == {0, 1, 2, 3}
    primary.kill()
    archive.wait_for_state(scene.node, "connecting")
    assert "leave out --to" in refusal(scene, "--to", times[3])

    # The new timeline forks before the second backup.
    primary = recover(scene, "--to", times[1], port=primary.port)
    times.append(commit(primary, 4))
    assert set(primary.commits()) == {0, 1, 4} and not (primary.data / "nilas-recovery.conf").read_text()
    assert clients(scene, "--to", times[2]) == {0, 1, 2}
    assert clients(scene, "--timeline=1", "--backup", second["id"]) == {0, 1, 2, 3}
    assert "set --timeline" in refusal(scene, "--backup", second["id"])

    def prune(*options: str) -> list[str]:
        return json.loads(archive.command(scene.node, "prune", "--json", *options).stdout)["deleted_backups"]

    before = archive.objects()
    assert "minutes or months" in archive.command(scene.node, "prune", "--retain=6M", status=ABORTED).stderr
    assert prune("--retain=1h") == [] and set(before) <= set(archive.objects())
    assert prune("--retain=0") == []
    assert clients(scene) == {0, 1, 4}
    newest = max(name for name in archive.names() if name.startswith("0") and "history" not in name)[:24]
    assert "use --retain" in archive.command(scene.node, "prune", "--before", newest, status=ABORTED).stderr
    third = take_backup(scene, primary)
    with archive.damaged(f"backups/{third['id']}/base.0000000.tar.zst", lambda content: flipped(content, 1000)):
        assert "nothing was deleted" in archive.command(scene.node, "prune", "--retain=0", status=ABORTED).stderr
    assert prune("--retain=0") == [first["id"], second["id"]]
    assert [each["id"] for each in scene.report()["backups"]] == [third["id"]]
    assert {name.split("/")[1] for name in archive.objects() if "/" in name} == {third["id"]}
    archive.command(scene.node, "verify")
    assert clients(scene) == {0, 1, 4}


@pytest.mark.long
@VERSIONS
@sizes("samples", 1, 8)
@pytest.mark.timeout(3600)
def test_any_damage_fails_verify_and_the_recovery_that_needs_the_file(scene, samples):
    primary, archive, rng = scene.stream(), scene.archive, random.Random(1)
    commit(primary, 1)
    take_backup(scene, primary)
    primary.kill()
    primary = recover(scene, port=primary.port)
    commit(primary, 2)
    archive.wait_for(scene.node, lambda status: status["timeline"] == 2)
    scene.complete_segments(primary)
    commit(primary, 3)
    scene.catch_up(primary)
    primary.kill()
    archive.command(scene.node, "prune", "--retain=0")
    assert scene.node.stop() == 0
    direct = {"env": environment(scene.cluster.direct)}
    archive.command(scene.node, "verify", **direct)

    def flip(content: bytes) -> bytes:
        return flipped(content, rng.randrange(len(content)), rng.randrange(8))

    changes = [flip, lambda content: content[: rng.randrange(len(content))], lambda _: None]
    names = archive.objects()
    assert len(names) >= 12
    # The second timeline's first segment replaces the first one's last.
    replaced = max(name[:24] for name in names if name.startswith("00000001"))
    for index, name in enumerate(names):
        for change in [changes[index % 3]] if samples == 1 else [flip] * samples + changes[1:]:
            with archive.damaged(name, change):
                archive.command(scene.node, "verify", status=ABORTED, **direct)
                if not name.endswith(".checksum") and not name.startswith(replaced) and name != "nilas-wal.json":
                    refusal(scene, "--archive-only", **direct)
    server, _ = archive.build(scene.site, scene.node, "--archive-only", **direct)
    assert set(server.start(environment=direct["env"]).commits()) == {1, 2, 3}


@pytest.mark.long
@VERSIONS
def test_verify_waits_for_a_checksum_that_the_origin_is_slow_to_store(scene):
    primary, archive = scene.stream(), scene.archive
    commit(primary, 1)
    name = primary.sql("SELECT pg_walfile_name(pg_current_wal_insert_lsn())")
    slow = {"fault": "delay", "ms": 2000, "method": "PUT", "prefix": f"/{OBJECT_BUCKET}/{archive.prefix}/{name}.checksum"}
    with scene.cluster.faults(slow):
        scene.complete_segments(primary)
        archive.command(scene.node, "verify")
    assert f"{name}.checksum" in archive.objects()


@pytest.mark.long
@VERSIONS
def test_a_standbys_backup_with_tablespaces_recovers_elsewhere(scene):
    site, archive = scene.site, scene.archive
    primary = scene.stream()
    standby = site.copy(primary.base_backup(), "standby.signal")
    with (standby.data / "postgresql.auto.conf").open("a") as file:
        file.write("recovery_target_name = 'never'\nrecovery_min_apply_delay = '1ms'\n")
    commit(primary, 1)
    standby.start({"primary_conninfo": primary.connection})
    wait_until(lambda: standby.sql("SELECT to_regclass('commits')"), standby.text)
    backup = take_backup(scene, standby)
    standby.kill()

    # Any S3 client and tar can unpack it, and Postgres finds it whole.
    parts = [archive.read(name) for name in archive.objects() if name.endswith(".tar.zst")]
    unpacked = site.new_path("unpacked")
    unpacked.mkdir()
    tar = b"".join(zstandard.decompress(part) for part in parts)
    subprocess.run(["tar", "-xC", unpacked], input=tar, check=True)
    subprocess.run([site.binaries / "pg_verifybackup", "--no-parse-wal", unpacked], check=True, capture_output=True)
    assert len(parts) > 1 and len(tar) == backup["bytes"]
    between = commit(primary, 2)
    commit(primary, 3)
    scene.catch_up(primary)
    assert clients(scene, "--to", between) == {1, 2}

    old, new = site.folder / "old = 100% \\ é", site.folder / "new\\ space"
    old.mkdir()
    primary.sql(f"CREATE TABLESPACE far LOCATION $${site.give(old)}$$", "ALTER TABLE commits SET TABLESPACE far")
    before = archive.objects()
    assert "--spool" in archive.backup(scene.node, primary, status=ABORTED).stderr
    assert [name for name in archive.objects() if "/" in name] == [name for name in before if "/" in name]
    take_backup(scene, primary, "--spool", scene.cluster.folder)
    commit(primary, 4)
    scene.catch_up(primary)
    assert "--tablespace OLD=NEW" in refusal(scene)
    assert "must be OLD=NEW" in refusal(scene, f"--tablespace=/nowhere={new}")
    recovered = recover(scene, f"--tablespace={old}={new}")
    assert set(recovered.commits()) == {1, 2, 3, 4}
    assert recovered.sql("SELECT pg_tablespace_location(oid) FROM pg_tablespace WHERE spcname = 'far'") == str(new)
    assert "is not empty" in archive.command(scene.node, "recover", primary.data, status=ABORTED).stderr


@pytest.mark.long
def test_a_backup_counts_only_with_its_wal_and_outlasts_a_short_outage(scene):
    site, archive = scene.site, scene.archive
    scene.start()
    settings = {"archive_mode": "on", "archive_command": f"{site.nilas} wal archive {archive.location} %p"}
    primary = site.create().start(settings, environment(scene.node.endpoint))
    assert "pg_switch_wal" in archive.backup(scene.node, primary, status=ABORTED).stderr
    commit(primary, 1)
    scene.complete_segments(primary)

    other = site.create().start()
    assert "system identifier" in archive.backup(scene.node, other, status=ABORTED).stderr
    other.kill()
    assert "Connection refused" in archive.backup(scene.node, other, status=ABORTED).stderr
    missing = archive.command(scene.node, "backup", "--pg-basebackup=/nonexistent", status=ABORTED)
    assert "cannot run /nonexistent" in missing.stderr
    unarchived = site.copy(primary.base_backup(), "no.signal").start()
    write_wal(unarchived, 8)
    assert "has not reached" in archive.backup(scene.node, unarchived, "--wal-timeout=200ms", status=ABORTED).stderr
    unarchived.kill()
    assert not [name for name in archive.objects() if "/" in name]

    uploads = {"method": "PUT", "prefix": f"/{archive.location.removeprefix('s3://')}/backups/", "times": 2}
    with scene.cluster.faults(OUTAGE | uploads):
        take_backup(scene, primary)
        assert scene.cluster.proxy.met() == [2]
    # What a killed command leaves is no backup, and no damage.
    archive.write("backups/killed/unfinished", b"")
    archive.write("backups/killed/base.0000000.tar.zst", b"part")
    archive.command(scene.node, "verify")
    commit(primary, 2)
    scene.complete_segments(primary)
    assert clients(scene) == {1, 2}


@pytest.mark.long
@VERSIONS
def test_a_recovery_stops_before_a_dropped_database_and_knows_when_its_timeline_began(scene):
    primary, archive = scene.stream(), scene.archive
    commit(primary, 1)
    take_backup(scene, primary)
    # A hot standby would pause at this change.
    primary.kill()
    primary.start({"max_connections": 50}).sql("CREATE DATABASE shop")
    before = commit(primary, 2)
    primary.sql("DROP DATABASE shop")
    commit(primary, 3)
    scene.catch_up(primary)
    primary.kill()

    # The node learns of the new timeline only after a time that belongs to it.
    recovered = recover(scene, "--to", before)
    assert scene.site.run("psql", f"{recovered.connection} dbname=shop", "-XAtc", "SELECT 1") == "1"
    after = recovered.sql("SELECT pg_sleep(1)", "SELECT clock_timestamp()").strip()
    recovered.kill()
    recovered.port = primary.port
    commit(recovered.start(KEEP_WAL), 4)
    archive.wait_for(scene.node, lambda status: status["timeline"] == 2)
    scene.catch_up(recovered)
    assert clients(scene, "--to", after) == {1, 2}
    assert "in the future" in refusal(scene, "--to", "2999-01-01T00:00Z")

    # Only the node knows that there was such a file.
    recovered.kill()
    archive.wait_for_state(scene.node, "connecting")
    scene.restore("00000003.history", status=1)
    newest = max(name for name in archive.names() if name.startswith("000000020"))
    for name in (newest, f"{newest}.checksum"):
        archive.delete(name)
    assert "has a gap" in refusal(scene)
    assert "has a gap" in scene.restore(newest[:24], status=ABORTED, env=environment(scene.cluster.direct)).stderr
    assert newest[:24] in archive.command(scene.node, "status", status=ABORTED).stdout.split("Archived")[1]
    for name in archive.objects():
        if name.startswith("00000002"):
            archive.delete(name)
    assert "00000002.history is missing" in refusal(scene)
    assert "has a gap" in scene.restore("00000002.history", status=ABORTED).stderr


@pytest.mark.long
def test_the_restore_command_survives_odd_paths(scene):
    primary, site = scene.stream(), scene.site
    commit(primary, 1)
    take_backup(scene, primary)
    folder = site.folder / "it's 100%f \\ $HOME"
    folder.mkdir()
    subprocess.run(["cp", site.nilas, folder], check=True)
    site.nilas = pathlib.Path(folder / "nilas")
    assert clients(scene) == {1}


def archiving(scene) -> Postgres:
    """A primary with `archive_command`, which its copies inherit."""
    scene.start()
    primary = scene.site.create()
    with (primary.data / "postgresql.auto.conf").open("a") as file:
        file.write(f"archive_mode = on\narchive_command = '{scene.site.nilas} wal archive {scene.archive.location} %p'\n")
    commit(primary.start(environment=environment(scene.node.endpoint)), 1)
    scene.complete_segments(primary)
    return primary


@pytest.mark.long
def test_a_drills_timeline_is_not_followed_until_it_has_a_backup(scene):
    primary = archiving(scene)
    take_backup(scene, primary)
    drill = recover(scene)
    # The start of a timeline is known only to the second.
    begun = commit(drill, 9)
    scene.complete_segments(drill)
    assert "recover again with --timeline 1" in scene.archive.build(scene.site, scene.node)[1].stderr
    wait_until(lambda: primary.sql(f"SELECT now() - '{begun}' > '1s'") == "t", primary.text)
    later = commit(primary, 2)
    scene.complete_segments(primary)
    commit(drill, 10)
    scene.complete_segments(drill)
    assert "--timeline 1" in refusal(scene) and "--timeline 1" in refusal(scene, "--to", later)
    server, _ = scene.archive.build(scene.site, scene.node, "--timeline=1")
    assert set(server.start({"archive_mode": "off"}, environment(scene.node.endpoint)).commits()) == {1, 2}
    take_backup(scene, drill)
    assert "follows timeline 2" in scene.archive.build(scene.site, scene.node)[1].stdout


@pytest.mark.parametrize("spools", [False, pytest.param(True, marks=pytest.mark.long)])
def test_a_backup_gives_up_on_a_failing_archive_command(scene, spools):
    primary = archiving(scene)
    primary.kill()
    primary.start({"archive_command": "false"})
    options = ["--wal-timeout=100ms", *["--spool", scene.cluster.folder] * spools]
    assert "archive_command is failing" in scene.archive.backup(scene.node, primary, *options, status=ABORTED).stderr
    assert not [name for name in scene.archive.objects() if "/" in name]


@pytest.mark.long
def test_a_tablespace_from_after_the_backup_is_never_overwritten(scene):
    primary, folder = scene.stream(), scene.site.new_path("fast")
    take_backup(scene, primary)
    before = commit(primary, 1)
    prepared, _ = scene.archive.build(scene.site, scene.node)
    folder.mkdir()
    primary.sql(f"CREATE TABLESPACE fast LOCATION '{scene.site.give(folder)}'", "ALTER TABLE commits SET TABLESPACE fast")
    commit(primary, 2)
    scene.catch_up(primary)
    assert f"{folder}, which is not empty" in refusal(scene)
    assert "cannot move" in refusal(scene, f"--tablespace={folder}={folder}2")
    prepared.launch(environment=environment(scene.node.endpoint))
    wait_until(lambda: not prepared.is_running(), prepared.text)
    assert "another server's files" in prepared.text()
    assert clients(scene, "--to", before) == {1}
    primary.kill()
    folder.rename(f"{folder}.lost")
    assert clients(scene) == {1, 2}


@pytest.mark.long
def test_a_damaged_backup_is_replaced_by_an_older_one(scene):
    primary, archive = scene.stream(), scene.archive
    older = take_backup(scene, primary)["id"]
    commit(primary, 1)
    newer = take_backup(scene, primary)["id"]
    commit(primary, 2)
    scene.catch_up(primary)
    with archive.damaged(f"backups/{newer}/manifest.json", lambda _: None):
        done = archive.build(scene.site, scene.node)[1]
        assert older in done.stdout and newer in done.stderr
    with archive.damaged(f"backups/{newer}/base.0000001.tar.zst", lambda content: flipped(content, 100)):
        assert clients(scene) == {1, 2}
        assert "leave out --backup" in refusal(scene, "--backup", newer)
        archive.delete(f"backups/{older}/base.0000000.tar.zst")
        assert "is missing" in refusal(scene)
