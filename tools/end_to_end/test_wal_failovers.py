"""A seeded run of a primary, a standby that uses `restore`, and the node, through failovers, restarts, prunes and recoveries.

After each step the primary has every acknowledged commit. Set NILAS_SEED to repeat the steps of another run.
"""

import collections
import os
import random
import signal

import pytest

from lakehouse.cli import environment
from lakehouse.cluster import wait_until
from lakehouse.postgres import COMMITS_TABLE, USER, Postgres
from lakehouse.selection import sizes
from lakehouse.wal import STREAM, flipped, lsn
from test_wal import ABORTED, KEEP_WAL, VERSIONS, scene, version, write_wal  # noqa: F401

# ruff: noqa: F811


class Run:
    """The two servers trade their roles, and keep their two ports."""

    def __init__(self, scene, rng: random.Random) -> None:
        self.scene, self.site, self.archive, self.rng = scene, scene.site, scene.archive, rng
        self.primary = self.site.create().start(KEEP_WAL)
        self.standby = self.site.open(self.site.new_path("unused"))
        ports = f"{self.primary.port},{self.standby.port}"
        connection = f"host=127.0.0.1,127.0.0.1 port={ports} user={USER} target_session_attrs=primary"
        scene.start(self.archive.entry(self.primary, connection=connection))
        self.archive.wait_for_state(scene.node, "streaming")
        self.primary.sql(COMMITS_TABLE)
        self.acknowledged = collections.Counter()
        # Times after the oldest backup, each with the rows of that time.
        self.moments: list[tuple[str, collections.Counter]] = []
        self.archive.backup(scene.node, self.primary)
        self.replace_standby(self.standby.port)

    @property
    def environment(self) -> dict:
        return environment(self.scene.node.endpoint)

    def start_standby(self) -> None:
        settings = {
            "primary_conninfo": f"{self.primary.connection} application_name=second",
            "restore_command": self.archive.restore_command(self.site, self.scene.node),
            "wal_retrieve_retry_interval": "200ms",
        }
        self.standby.start(settings | KEEP_WAL, self.environment)

    def replace_standby(self, port: int) -> None:
        self.primary.sql("CHECKPOINT")
        self.standby = self.site.copy(self.primary.base_backup(), "standby.signal")
        self.standby.port = port
        self.start_standby()

    def settle(self) -> None:
        """Checks the primary, and waits until the node and the standby follow it."""
        primary = self.primary
        found = primary.commits()
        assert self.acknowledged <= found, primary.text()
        primary.sql("SET synchronous_commit = local", "INSERT INTO commits VALUES (-1)")
        timeline = int(primary.sql("SELECT pg_walfile_name(pg_current_wal_flush_lsn())")[:8], 16)
        self.archive.wait_for(self.scene.node, lambda it: (it["state"], it["timeline"]) == ("streaming", timeline))
        self.scene.catch_up(primary)
        self.acknowledged = primary.commits()
        self.moments.append((primary.sql("SELECT clock_timestamp()"), self.acknowledged.copy()))
        wait_until(lambda: self.standby.commits() == self.acknowledged, self.standby.text)

    def crash_under_load(self, standbys: str, disturb) -> None:
        """Ends with the primary killed."""
        self.primary.configure(synchronous_standby_names=standbys)
        waited_for = "SELECT count(*) FROM pg_stat_replication WHERE sync_state <> 'async'"
        wait_until(lambda: int(self.primary.sql(waited_for)) == standbys.count(",") + 1, self.primary.text)
        self.primary.sql("CHECKPOINT", "CHECKPOINT")
        with self.primary.load() as acknowledged:
            self.primary.wait_for_commits(self.rng.randrange(1, 600))
            disturb()
        self.acknowledged += acknowledged

    def failover(self) -> None:
        """Either the node or the standby acknowledges, and one of them falls behind."""
        behind = self.rng.choice(["node killed", "node paused", "standby killed", "none"])
        print(behind)

        def disturb() -> None:
            if behind == "node killed":
                self.scene.node.kill()
            elif behind == "node paused":
                self.scene.node.signal(signal.SIGSTOP)
            elif behind == "standby killed":
                self.standby.kill()
            self.primary.wait_for_commits(self.rng.randrange(1, 1200))

        self.crash_under_load(f"ANY 1 ({STREAM}, second)", disturb)
        if behind == "node killed":
            self.scene.restart()
        elif behind == "node paused":
            self.scene.node.signal(signal.SIGCONT)
        elif behind == "standby killed":
            self.start_standby()
        self.standby.promote()
        old, self.primary = self.primary, self.standby
        old.destroy()
        self.replace_standby(old.port)

    def switchover(self) -> None:
        write_wal(self.primary, 1)
        self.site.run("pg_ctl", "stop", "--mode=fast", "-D", self.primary.data)
        self.standby.promote()
        self.primary, self.standby = self.standby, self.primary
        (self.standby.data / "standby.signal").touch()
        self.start_standby()

    def restart_node(self) -> None:
        """The standby turns to the archive meanwhile."""
        self.primary.wait_for_standby("second")
        self.rng.choice([self.scene.node.kill, self.scene.node.stop])()
        seen = len(self.standby.text())
        self.primary.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_replication")
        write_wal(self.primary, 2)
        wait_until(lambda: "nilas:" in self.standby.text()[seen:], self.standby.text)
        self.scene.restart()

    def back_up_and_prune(self) -> None:
        write_wal(self.primary, 2)
        source = self.rng.choice([self.primary, self.standby])
        self.archive.backup(self.scene.node, source)
        if self.rng.randrange(2):
            self.archive.command(self.scene.node, "prune", "--retain=0")
            self.moments.clear()
        self.standby.kill()
        self.start_standby()

    def disaster(self) -> None:
        """Both servers are lost."""
        is_node_killed = self.rng.randrange(2)
        self.crash_under_load(STREAM, self.scene.node.kill if is_node_killed else lambda: None)
        for server in (self.primary, self.standby):
            server.destroy()
        if is_node_killed:
            self.scene.restart()
        recovered, _ = self.archive.build(self.site, self.scene.node)
        recovered.port = self.primary.port
        self.primary = recovered.start(KEEP_WAL, self.environment)
        self.replace_standby(self.standby.port)

    def recover_a_moment(self) -> None:
        time, rows = self.rng.choice(self.moments)
        copy, _ = self.archive.build(self.site, self.scene.node, "--to", time)
        assert copy.start(environment=self.environment).commits() == rows
        copy.destroy()

    def recover_with_damage(self) -> None:
        """The damage comes before the data directory is built, or after it."""
        copy, _ = self.archive.build(self.site, self.scene.node)
        # The stream may replace the newest files at any time.
        end = lsn(self.archive.status(self.scene.node)["archived"]) >> 20
        names = [name for name in self.archive.objects() if name[:1] != "0" or "history" in name or int(name[8:24], 16) < end]
        name = self.rng.choice(names)
        changes = [lambda it: flipped(it, self.rng.randrange(len(it))), lambda it: it[: len(it) // 2], lambda _: None]
        print(name)
        with self.archive.damaged(name, self.rng.choice(changes)):
            self.assert_whole_or_stopped(copy)
            copy, done = self.archive.build(self.site, self.scene.node, status=None)
            assert done.returncode in (0, ABORTED)
            if not done.returncode:
                self.assert_whole_or_stopped(copy)

    def assert_whole_or_stopped(self, copy: Postgres) -> None:
        copy.launch(environment=self.environment)
        wait_until(lambda: not copy.is_running() or "ready to accept connections" in copy.text(), copy.text)
        assert copy.commits() == self.acknowledged if copy.is_running() else f"exit code {ABORTED}" in copy.text(), copy.text()
        copy.destroy()


STEPS = [Run.failover, Run.switchover, Run.restart_node, Run.back_up_and_prune, Run.disaster, Run.recover_a_moment, Run.recover_with_damage]


@pytest.mark.long
@VERSIONS
@sizes("rounds", len(STEPS), 50)
@pytest.mark.timeout(7200)  # Each wait has its own deadline.
def test_every_recovery_has_each_acknowledged_commit_or_stops(scene, rounds, version):
    rng = random.Random(int(os.environ.get("NILAS_SEED", version or 15)))
    steps = STEPS + rng.choices(STEPS + [Run.failover], k=rounds - len(STEPS))
    rng.shuffle(steps)
    run = Run(scene, rng)
    run.settle()
    for step in steps:
        print(step.__name__)
        step(run)
        run.settle()
    scene.archive.command(scene.node, "verify")
