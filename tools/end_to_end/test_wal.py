"""Postgres WAL with real servers: no acknowledged commit is lost, the archive is exact, and no failure ends a recovery."""

import dataclasses
import json
import os
import pathlib
import re
import secrets
import shutil
import subprocess
import tomllib

import pytest

from lakehouse import pki
from lakehouse.cli import SECONDS_MAX, admin, environment, nilas
from lakehouse.cluster import Member, wait_until
from lakehouse.docs import page
from lakehouse.postgres import COMMITS_TABLE, USER, Postgres, Site, unprivileged
from lakehouse.process import Child
from lakehouse.selection import sizes
from lakehouse.version import MIB
from lakehouse.wal import STREAM, Archive, lsn
from lakehouse.write_back import WriteBackCluster

VERSIONS = pytest.mark.parametrize("version", [pytest.param(None, id="installed"), pytest.param(18, marks=pytest.mark.long)])
# A promoted server has no slot until the node connects.
KEEP_WAL = {"wal_keep_size": "1GB"}
OUTAGE = {"fault": "status", "status": 503, "code": "SlowDown"}
ABORTED = 255


@dataclasses.dataclass
class Scene:
    """One node, one archive, and the servers of a test."""

    site: Site
    cluster: WriteBackCluster
    archive: Archive
    keys: dict = dataclasses.field(default_factory=dict)

    @property
    def node(self) -> Member:
        return self.cluster["a"]

    def start(self, *entries: dict) -> None:
        self.keys = {"wal": list(entries)}
        self.cluster.start("a", self.keys)
        self.cluster.form()

    def stream(self, segment_mib: int = 1) -> Postgres:
        """A new primary, from which the node streams."""
        primary = self.site.create(segment_mib).start()
        self.start(self.archive.entry(primary))
        self.archive.wait_for_state(self.node, "streaming")
        return primary

    def restart(self) -> None:
        old = self.node
        self.cluster.start("a", self.keys, old.peer_port, ports=(old.endpoint.port, old.admin_port))
        self.cluster.form()

    def complete_segments(self, server: Postgres, count: int = 1) -> list[str]:
        """Ends so many segments, and waits until the bucket has them."""
        names = [switch_segment(server) for _ in range(count)]
        wait_until(lambda: set(names) <= set(self.archive.names()), self.node.text)
        return names

    def catch_up(self, server: Postgres) -> None:
        end = lsn(server.sql("SELECT pg_current_wal_flush_lsn()"))
        self.archive.wait_for(self.node, lambda status: lsn(status["durable"]) >= end)

    def stopped(self, cause: str) -> str:
        status = self.archive.wait_for(self.node, lambda it: it["state"] == "stopped" and cause in it["error"])
        return status["error"]

    def restore(self, name: str, *options: str, status: int = 0, **more: object) -> subprocess.CompletedProcess:
        """Writes the file `restored` in the node's folder."""
        return self.archive.command(self.node, "restore", name, self.cluster.folder / "restored", *options, status=status, **more)

    def report(self, status: int = 0) -> dict:
        return json.loads(self.archive.command(self.node, "status", "--json", status=status).stdout)["archives"][0]

    def assert_recovery_aborts(self, backup: pathlib.Path) -> str:
        settings = {"restore_command": self.archive.restore_command(self.site, self.node)}
        server = self.site.copy(backup).launch(settings, environment(self.node.endpoint))
        wait_until(lambda: not server.is_running() or "selected new timeline" in server.text(), server.text)
        assert f"exit code {ABORTED}" in server.text() and "selected new timeline" not in server.text(), server.text()
        return server.text()


@pytest.fixture
def version():
    return None


@pytest.fixture
def scene(origin, tmp_path, version):
    with Site(version) as site, WriteBackCluster(origin, tmp_path) as cluster:
        yield Scene(site, cluster, Archive(origin))


def switch_segment(server: Postgres) -> str:
    """Writes a little WAL, ends its segment and returns that segment's name."""
    written = "SELECT pg_walfile_name(pg_logical_emit_message(false, 'test', md5(random()::text)) - 1)"
    return server.sql(written, "SELECT pg_switch_wal()").split()[0]


def write_wal(server: Postgres, mib: int) -> None:
    """Waits for no standby."""
    messages = f"SELECT count(pg_logical_emit_message(true, 'test', repeat(md5(n::text), 2048))) FROM generate_series(1, {16 * mib}) n"
    server.sql("SET synchronous_commit = local", messages)


@VERSIONS
@sizes("rounds", 2, 50)
@pytest.mark.timeout(7200)  # A round takes up to a minute on two busy cores. Each wait has its own deadline.
def test_recovery_has_every_acknowledged_commit(scene, rounds):
    """Each recovered server is the next round's primary, so the stream also follows each new timeline."""
    primary = scene.stream(segment_mib=16)
    primary.sql(COMMITS_TABLE)
    for _ in range(rounds):
        primary.require_standby(STREAM)
        backup, before = primary.base_backup(), primary.commits()
        with primary.load() as acknowledged:
            primary.wait_for_commits(100 + secrets.randbelow(10 * rounds**2))
            scene.node.kill()
        primary.destroy()
        scene.restart()
        recovered = scene.site.copy(backup)
        recovered.port, primary = primary.port, recovered
        primary.start({"restore_command": scene.archive.restore_command(scene.site, scene.node)} | KEEP_WAL, environment(scene.node.endpoint))
        assert acknowledged.total() > 90 and before + acknowledged <= primary.commits()
        shutil.rmtree(backup)
    scene.archive.wait_for(scene.node, lambda status: (status["state"], status["timeline"]) == ("streaming", rounds + 1))
    assert scene.report()["gaps"] == []


@pytest.mark.long
@VERSIONS
def test_segments_equal_those_of_pg_receivewal_across_promotions(scene):
    """The first promotion ends the timeline of a running connection. The second happens while the node is down."""
    site, archive = scene.site, scene.archive
    primary = site.create().start(KEEP_WAL)
    server = site.copy(primary.base_backup(), "standby.signal").start({"primary_conninfo": primary.connection} | KEEP_WAL)
    folder = site.new_path("received")
    folder.mkdir()
    # The slot reserves WAL, so pg_receivewal starts here however late it connects.
    server.sql("SELECT pg_create_physical_replication_slot('peer', true)")
    command = site.command("pg_receivewal", "-d", server.connection, "-D", site.give(folder), "--slot=peer", "--synchronous", "--no-loop")
    scene.start(archive.entry(server))
    archive.wait_for_state(scene.node, "streaming")

    def receive_segment(source: Postgres) -> None:
        write_wal(source, 2)
        [name] = scene.complete_segments(source)
        wait_until((folder / name).exists, peer.text)

    with Child("pg_receivewal", command, f"{folder}.log", {}) as peer:
        receive_segment(primary)
        primary.sql(COMMITS_TABLE)
        primary.kill()
        server.promote()
        receive_segment(server)
    assert scene.node.stop() == 0
    write_wal(server, 2)
    server.kill()
    site.give(pathlib.Path(shutil.copy(server.data / "PG_VERSION", server.data / "standby.signal")))
    server.start(KEEP_WAL).promote()
    scene.restart()
    with Child("pg_receivewal", command, f"{folder}.log", {}) as peer:
        receive_segment(server)

    forks = {int(line.split()[0]): lsn(line.split()[1]) for line in archive.read("00000003.history").decode().splitlines() if line}
    ours, theirs = set(archive.names()), {path.name for path in folder.iterdir()}
    first = max(min(ours), min(theirs))
    last = max(name for name in ours & theirs if "." not in name)
    names = sorted(name for name in theirs if first <= name <= last)
    assert {name[:8] for name in names} == {"00000001", "00000002", "00000003"} and len(names) > 10
    for name in names:
        # What follows the fork in a timeline's last segment is not part of any history.
        length = forks[int(name[:8], 16)] % MIB if name.endswith(".partial") else MIB
        assert not length or archive.read(name)[:length] == (folder / name).read_bytes()[:length], name
    assert scene.report()["gaps"] == []


@VERSIONS
def test_the_manual_recovers_to_a_point_in_time_and_streaming_resumes(scene):
    site, archive = scene.site, scene.archive
    primary = site.create().start()
    text = page.read("docs/WAL.md").replace("<!-- not run below:", "<!--").replace("s3://backups/orders", archive.location)
    [configuration, *blocks] = page.examples(text.replace("port=5432", f"port={primary.port}"))
    [entry] = tomllib.loads(configuration.code)["wal"]
    (site.folder / "password").write_text("change-me")
    (primary.data / "pg_hba.conf").write_text(f"host all,replication {USER} 127.0.0.1/32 trust\nhost replication nilas 127.0.0.1/32 scram-sha-256\n")
    scene.start(entry | {"password_file": str(site.folder / "password")})
    script = "".join(f"echo; echo BLOCK\n{block.code}" if block.language == "sh" else "echo BLOCK\n" for block in blocks)
    script = script.replace("127.0.0.1:9001", f"127.0.0.1:{scene.node.admin_port}").replace("sleep 1", "sleep 0.1")
    script = script.replace("--retain 14d", "--retain 0")
    variables = {"PGDATA": str(primary.data), "PGHOST": "127.0.0.1", "PGPORT": str(primary.port), "PGUSER": USER}
    path = os.pathsep.join([str(site.binaries), str(site.nilas.parent), os.environ["PATH"]])
    try:
        command = [*unprivileged(), "bash", "-euo", "pipefail", "-c", script]
        options = {"env": environment(scene.node.endpoint, PATH=path, **variables), "cwd": site.folder, "timeout": SECONDS_MAX}
        done = subprocess.run(command, capture_output=True, text=True, check=False, **options)
        assert done.returncode == 0, (done.stdout, done.stderr, scene.node.text())
        outputs = done.stdout.split("BLOCK\n")
        assert [block.code in outputs[index] for index, block in enumerate(blocks) if "output" in block.markers] == [True] * 3, outputs
        assert primary.sql("SELECT count(*) FROM orders") == "1001"
        assert archive.status(scene.node)["timeline"] == 2
    finally:
        subprocess.run(site.command("pg_ctl", "stop", "--mode=immediate", "-D", primary.data), capture_output=True, check=False)
    [backup] = json.loads(archive.command(scene.node, "status", "--json", "--archive-only").stdout)["archives"][0]["backups"]
    first = f"{lsn(backup['start']) // MIB:016X}"
    assert backup["timeline"] == 2 and "00000002.history" in archive.names()
    assert min(name[8:24] for name in archive.names() if re.match(r"00000002[0-9A-F]{16}", name)) == first


@pytest.mark.long
def test_a_failure_aborts_the_recovery_instead_of_ending_it(scene):
    primary, archive = scene.stream(), scene.archive
    backup = primary.base_backup()
    first, *following = scene.complete_segments(primary, 6)
    primary.sql(COMMITS_TABLE)
    scene.catch_up(primary)
    last = primary.sql("SELECT pg_walfile_name(pg_current_wal_flush_lsn())")
    beyond = last[:-3] + "FFF"
    primary.kill()

    # Reading one segment loads the next four, which are then hits.
    mark = scene.cluster.proxy.mark()
    scene.restore(first)

    def fetched() -> set[str]:
        return {each["path"].rpartition("/")[2] for each in scene.cluster.proxy.since(mark) if each["method"] == "GET"}

    def has_prefetched() -> bool:
        scene.restore(first)
        return set(following[:4]) <= fetched()

    wait_until(has_prefetched, fetched)
    assert following[4] not in fetched()

    # Only a file that is known not to exist gives 1.
    scene.restore(last)
    restored = scene.cluster.folder / "restored"
    assert restored.read_bytes() == archive.read(f"{last}.partial").ljust(MIB, b"\0")
    for name in (beyond, "00000002.history"):
        scene.restore(name, status=1)
    variables, ports = environment(scene.node.endpoint), admin(scene.node)
    for arguments in [
        ("wal", "restore", archive.location, ports),
        ("wal", "restore", archive.location, restored, beyond, ports),
        ("wal", "restore", archive.location, beyond, restored, ports, "--no-such-flag"),
        ("wal", "restor", archive.location, beyond, restored, ports),
        ("wall", "restore", archive.location, beyond, restored, ports),
        ("wal", "restore", f"{archive.location}-typo", beyond, restored, ports),
        ("wal", "restore", "s3://no-such-bucket/wal", beyond, restored, ports),
        ("wal", "restore", archive.location, first, restored / "not-a-directory", ports),
    ]:
        nilas(*arguments, status=ABORTED, env=variables)
    scene.restore(beyond, status=ABORTED, env=variables | {"AWS_SECRET_ACCESS_KEY": "wrong"})

    key, content = f"{archive.prefix}/{following[1]}", archive.read(following[1])
    scene.node.write(key, content[: MIB // 2])
    assert "is damaged" in scene.restore(following[1], status=ABORTED).stderr
    scene.node.ask("DELETE", key)
    assert "has a gap" in scene.assert_recovery_aborts(backup)
    assert scene.report(ABORTED)["gaps"] == [{"first": following[1], "last": following[1]}]
    scene.node.write(key, content)

    with scene.cluster.faults(OUTAGE):
        scene.assert_recovery_aborts(backup)
    assert scene.node.stop() == 0
    scene.assert_recovery_aborts(backup)
    direct = environment(scene.cluster.direct)
    assert "--archive-only" in scene.restore(beyond, status=ABORTED, env=direct).stderr
    scene.restore(beyond, "--archive-only", status=1, env=direct)


@pytest.mark.long
def test_a_stream_refuses_wal_that_does_not_continue_its_archive(scene):
    site, archive = scene.site, scene.archive
    primary = scene.stream()
    backup = primary.base_backup()
    primary.sql(COMMITS_TABLE)
    scene.catch_up(primary)
    primary.kill()
    archive.wait_for_state(scene.node, "connecting")
    scene.restore("00000002.history", status=1)
    before = {name: archive.read(name) for name in archive.names()}

    other = site.create()
    other.port = primary.port
    other.start()
    assert "a location of its own" in scene.stopped("system identifier")
    assert other.sql("SELECT count(*) FROM pg_replication_slots") == "0"
    assert "nothing to accept" in archive.command(scene.node, "reset", status=ABORTED).stderr
    other.kill()

    # Without recovery.signal, a backup writes other WAL on the same timeline. It is past the stream when that connects.
    diverged = site.copy(backup, "no.signal").start(KEEP_WAL)
    write_wal(diverged, 1)
    diverged.kill()
    diverged.port = primary.port
    diverged.start(KEEP_WAL)
    assert "recover it from the archive" in scene.stopped("does not have the WAL")
    diverged.kill()
    assert {name: archive.read(name) for name in archive.names()} == before

    primary.start()
    archive.wait_for_state(scene.node, "streaming")
    name = primary.sql("SELECT pg_walfile_name(pg_current_wal_insert_lsn())")
    archive.write(name, b"foreign")
    assert switch_segment(primary) == name
    archive.wait_for(scene.node, lambda status: status["upload_error"])
    write_wal(primary, 1)
    assert name in scene.stopped("different content")
    assert archive.read(name) == b"foreign"
    assert "WAL not received" in nilas("status", admin(scene.node), status=1).stdout
    archive.delete(name)
    scene.restore("00000002.history", status=1)
    scene.catch_up(primary)
    assert archive.read(name)[:40] == before[f"{name}.partial"][:40]


@pytest.mark.long
def test_a_rewritten_timeline_is_refused_at_the_end_of_a_segment(scene):
    site, archive = scene.site, scene.archive
    primary = scene.stream()
    primary.configure(autovacuum="off", **KEEP_WAL)
    backup = primary.base_backup()

    def ends_with_a_segment(status: dict) -> bool:
        return lsn(status["durable"]) % MIB == 0

    # The server's background writer may add a record at any time.
    while True:
        scene.complete_segments(primary)
        primary.kill()
        if ends_with_a_segment(archive.wait_for_state(scene.node, "connecting")):
            break
        primary.start(KEEP_WAL)
    end, before = archive.status(scene.node)["durable"], archive.names()

    diverged = site.copy(backup, "no.signal").start(KEEP_WAL)
    while lsn(diverged.sql("SELECT pg_current_wal_flush_lsn()")) <= lsn(end):
        write_wal(diverged, 1)
    diverged.kill()
    diverged.port = primary.port
    diverged.start(KEEP_WAL)
    status = archive.wait_for(scene.node, lambda it: it["state"] in ("stopped", "streaming"))
    assert "does not have the WAL" in (status["error"] or "") and (status["durable"], archive.names()) == (end, before)
    diverged.kill()

    primary.start(KEEP_WAL)
    scene.complete_segments(primary)
    assert scene.report()["gaps"] == []


@pytest.mark.long
@VERSIONS
def test_removed_wal_stops_the_stream_until_a_reset(scene):
    primary, archive = scene.stream(), scene.archive
    scene.complete_segments(primary)
    assert scene.node.stop() == 0
    primary.configure(max_slot_wal_keep_size="1MB")
    removed = switch_segment(primary)

    def is_removed() -> bool:
        write_wal(primary, 2)
        primary.sql("CHECKPOINT")
        return not (primary.data / "pg_wal" / removed).exists()

    wait_until(is_removed, primary.text)
    primary.configure(max_slot_wal_keep_size="1GB")
    scene.restart()
    assert f"nilas wal reset {archive.location}" in scene.stopped("has removed WAL")
    archive.command(scene.node, "reset")
    archive.wait_for_state(scene.node, "streaming")
    scene.complete_segments(primary)
    [gap] = scene.report(ABORTED)["gaps"]
    assert gap["first"] <= removed <= gap["last"]
    scene.restore(removed, status=ABORTED)

    # Each restore uploads the open segment, so the log releases its first records.
    for _ in range(3):
        primary.sql(COMMITS_TABLE, "INSERT INTO commits VALUES (1)")
        scene.catch_up(primary)
        scene.restore("00000002.history", status=1)
    assert scene.node.stop() == 0
    partial = max(name for name in archive.names() if name.endswith(".partial"))
    archive.delete(partial)
    scene.restart()
    assert partial in scene.stopped("has been deleted")
    archive.command(scene.node, "reset")
    scene.complete_segments(primary)
    assert scene.report(ABORTED)["gaps"] == [gap]


@sizes("mib", 64, 512)
def test_an_origin_outage_fills_only_the_log_and_a_shutdown_uploads_everything(scene, mib):
    primary, archive = scene.stream(segment_mib=16), scene.archive
    primary.require_standby(STREAM)
    backup = primary.base_backup()
    primary.sql(COMMITS_TABLE)
    archive.wait_for(scene.node, lambda status: status["unarchived_bytes"] < MIB)

    def resident_bytes() -> int:
        return int(re.findall(r"RssAnon:\s+(\d+) kB", pathlib.Path(f"/proc/{scene.node.pid}/status").read_text())[0]) << 10

    with scene.cluster.faults(OUTAGE):
        idle = resident_bytes()
        primary.sql("INSERT INTO commits VALUES (1)")
        write_wal(primary, mib)
        status = archive.wait_for(scene.node, lambda it: it["state"] == "full" and it["error"])
        assert status["log_bytes_max"] <= status["log_bytes"] <= status["log_bytes_max"] + MIB < mib * MIB / 2
        # The log, the archived part of the open segment, and one upload.
        assert resident_bytes() - idle < status["log_bytes_max"] + 40 * MIB
        assert lsn(primary.sql("SELECT restart_lsn FROM pg_replication_slots")) <= lsn(status["durable"])
        assert scene.node.metric("nilas_wal_lag_bytes", STREAM) == status["lag_bytes"]
        assert scene.node.metric("nilas_wal_unarchived_bytes", STREAM) == status["unarchived_bytes"] > 0
    primary.sql("INSERT INTO commits VALUES (2)")
    assert scene.node.stop() == 0
    primary.destroy()
    command = f"{archive.restore_command(scene.site, scene.node)} --archive-only"
    recovered = scene.site.copy(backup).start({"restore_command": command}, environment(scene.cluster.direct))
    assert recovered.commits() == {1: 1, 2: 1}


@pytest.mark.long
def test_a_lost_response_is_checked_and_a_failed_upload_at_shutdown_is_repeated(scene):
    primary, archive = scene.stream(), scene.archive
    uploads = {"method": "PUT", "prefix": "/" + archive.location.removeprefix("s3://")}
    # An origin that refuses a large PUT before its end may break the connection every time.
    with scene.cluster.faults(uploads | {"fault": "cut"}):
        [name] = scene.complete_segments(primary)
        archive.wait_for(scene.node, lambda status: lsn(status["archived"]) >= (int(name[16:], 16) + 1) * MIB)
    primary.sql(COMMITS_TABLE)
    end = lsn(primary.sql("SELECT pg_current_wal_flush_lsn()"))
    scene.catch_up(primary)
    with scene.cluster.faults(uploads | OUTAGE | {"times": 2}):
        assert scene.node.stop() == 0
        assert scene.cluster.proxy.met() == [2]
    [partial] = [name for name in archive.names() if name.endswith(".partial")]
    assert int(partial[16:24], 16) * MIB + len(archive.read(partial)) >= end


@pytest.mark.long
def test_after_an_accepted_loss_the_stream_continues_from_the_bucket(scene):
    primary, archive = scene.stream(), scene.archive
    backup = primary.base_backup()
    primary.sql(COMMITS_TABLE, "INSERT INTO commits VALUES (1)")
    scene.catch_up(primary)
    scene.restore("00000002.history", status=1)
    primary.sql("INSERT INTO commits VALUES (2)")
    scene.catch_up(primary)
    scene.cluster.wipe("a")
    scene.restart()
    assert "accept-loss" in scene.restore("00000002.history", status=ABORTED).stderr
    assert "accept-loss" in scene.report(ABORTED)["stream"]["error"]
    scene.cluster.command("accept-loss", "--yes")
    scene.catch_up(primary)
    primary.destroy()
    assert archive.recover(scene.site, backup, scene.node).commits() == {1: 1, 2: 1}


@pytest.mark.long
@VERSIONS
def test_scram_over_tls_and_the_doctors_warnings(scene, origin):
    site, authority = scene.site, pki.Certificate(is_ca=True)
    primary, certificate = site.create(), pki.Certificate(authority)
    for name, pem in [("server.crt", certificate.chain), ("server.key", certificate.key_pem)]:
        site.give(pathlib.Path(pki.write(primary.data / name, pem))).chmod(0o600)
    rules = f"host all {USER} 127.0.0.1/32 trust\nhostssl replication receiver 127.0.0.1/32 scram-sha-256\n"
    (primary.data / "pg_hba.conf").write_text(rules)
    primary.start({"ssl": "on"}).sql("CREATE ROLE receiver LOGIN REPLICATION PASSWORD 'right one'")
    right, wrong = (pki.write(site.folder / name, it.pem) for name, it in [("ca", authority), ("other", pki.Certificate(is_ca=True))])
    server = f"host=127.0.0.1 port={primary.port} user=receiver"
    cases = {
        "password": ({"connection": f"{server} sslrootcert={right}", "password": "wrong one"}, "wal.password_file"),
        "authority": ({"connection": f"{server} sslrootcert={wrong}", "password": "right one"}, "sslrootcert"),
        "plain": ({"connection": server, "password": "right one"}, "pg_hba.conf"),
    }
    archives = {name: Archive(origin) for name in cases}
    good = scene.archive.entry(primary, connection=f"{server} sslrootcert={right}", password="right one")
    scene.start(good, *(archives[name].entry(primary, name=name, **keys) for name, (keys, _) in cases.items()))
    primary.require_standby(STREAM)
    write_wal(primary, 2)
    [name] = scene.complete_segments(primary)
    assert scene.archive.read(name)[:8192] == (primary.data / "pg_wal" / name).read_bytes()[:8192]
    assert primary.sql("SELECT ssl FROM pg_stat_ssl JOIN pg_stat_replication USING (pid)") == "t"
    for name, (_, advice) in cases.items():
        archives[name].wait_for(scene.node, lambda status, advice=advice: advice in (status["error"] or ""))
    assert f"{STREAM}: streaming, lag" in nilas("status", admin(scene.node), status=1).stdout
    assert "right one" not in scene.node.text() + scene.node.admin("/admin/config")

    def findings() -> list[tuple[str, str]]:
        checks = json.loads(nilas("--json", "doctor", "--config", scene.node.folder / "nilas.toml", status=1).stdout)["checks"]
        assert {each["message"].split(":")[0] for each in checks if each["check"] == "wal" and each["status"] == "error"} == set(cases)
        return [(each["status"], each["fix"]) for each in checks if each["check"] == "wal" and each["message"].startswith(STREAM)]

    primary.configure(synchronous_commit="remote_apply")
    wait_until(lambda: primary.sql("SHOW synchronous_commit") == "remote_apply", primary.text)
    assert [(status, fix.split()[1]) for status, fix in findings()] == [("warning", "synchronous_commit"), ("warning", "max_slot_wal_keep_size")]
    primary.configure(synchronous_commit="on", max_slot_wal_keep_size="1GB")
    wait_until(lambda: primary.sql("SHOW max_slot_wal_keep_size") == "1GB", primary.text)
    assert findings() == [("ok", None)]
    primary.configure(synchronous_standby_names=f"ANY 1 ({STREAM}x, other)")
    wait_until(lambda: "other" in primary.sql("SHOW synchronous_standby_names"), primary.text)
    assert findings() == [("warning", "Add the stream's name if commits should wait for it.")]


@pytest.mark.long
def test_an_archive_command_fills_an_archive_that_a_stream_continues(scene):
    site, archive = scene.site, scene.archive
    scene.start()
    settings = {"archive_mode": "on", "archive_command": f"{site.nilas} wal archive {archive.location} %p"}
    primary = site.create().start(settings | KEEP_WAL, environment(scene.node.endpoint))
    backup = primary.base_backup()
    primary.sql(COMMITS_TABLE, "INSERT INTO commits VALUES (1)")
    [name] = scene.complete_segments(primary)
    primary.kill()
    assert archive.recover(site, backup, scene.node).commits() == {1: 1}

    content, copy = archive.read(name), scene.cluster.folder / name
    for changed, refusal in [
        (content, ""),
        (content[:-1] + b"x", "different content"),
        (content[:24] + b"another!" + content[32:], "system identifier"),
        (content[:-1], "not the size"),
    ]:
        copy.write_bytes(changed)
        assert refusal in archive.command(scene.node, "archive", copy, status=ABORTED if refusal else 0).stderr
    assert archive.read(name) == content
    assert "nothing was deleted" in archive.command(scene.node, "prune", "--before", name[:-3] + "FFF", status=ABORTED).stderr

    assert scene.node.stop() == 0
    primary.start(KEEP_WAL).sql("INSERT INTO commits VALUES (2)")
    scene.keys = {"wal": [archive.entry(primary)]}
    scene.restart()
    scene.catch_up(primary)
    assert archive.recover(site, backup, scene.node).commits() == {1: 1, 2: 1}


@pytest.mark.long
def test_a_new_stream_starts_although_a_checkpoint_precedes_its_slot(scene):
    """A base backup that is taken while the node first connects has this effect."""
    primary = scene.site.create(1).start()
    marker = f"/{scene.archive.location.removeprefix('s3://')}/nilas-wal.json"
    scene.cluster.proxy.play({"fault": "delay", "ms": 2000, "method": "PUT", "prefix": marker})
    scene.start(scene.archive.entry(primary))
    wait_until(lambda: scene.cluster.proxy.met()[0], scene.node.text)
    switch_segment(primary)
    primary.sql("CHECKPOINT")
    scene.archive.wait_for_state(scene.node, "streaming")
    scene.complete_segments(primary)
