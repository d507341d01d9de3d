"""The logs of WAL streams and block devices move between nodes, and lose nothing that they have acknowledged."""

import contextlib
import json
import random
import signal
from collections.abc import Iterator

import pytest

from lakehouse.block import BlockCluster
from lakehouse.cli import environment
from lakehouse.cluster import wait_until
from lakehouse.nbd import FLUSH, Failed, Refused
from lakehouse.postgres import Site
from lakehouse.private_network import dropped_packets, private_network
from lakehouse.process import suspend
from lakehouse.seaweed import Seaweed
from lakehouse.wal import STREAM, Archive
from lakehouse.write_back import refused_uploads

pytestmark = pytest.mark.usefixtures("needs_node")

NAMES = ("a", "b", "c")
BLOCK_BYTES = 4096


def connect(cluster, node):
    """A takeover is refused until the owner is declared dead, or has seen its last client go."""
    attempts = []

    def is_connected():
        try:
            attempts.append(cluster.connect("disk", node))
        except Refused as refusal:
            attempts.append(refusal)
        return not isinstance(attempts[-1], Refused)

    wait_until(is_connected, lambda: f"{attempts[-1]}\n{cluster.describe()}")
    return attempts[-1]


class Quorum:
    """Three nodes with a WAL stream and a device, both of quorum durability. `flushed` is what the device must hold."""

    def __init__(self, site, primary, archive, cluster):
        self.site, self.primary, self.archive, self.cluster, self.flushed = site, primary, archive, cluster, b""
        cluster.form(*NAMES)
        cluster.block("create", "disk", "--size", "16MiB", "--durability", "quorum")
        self.wait_for_replicas()
        self.backup = primary.base_backup()
        primary.require_standby(STREAM)

    def receiver(self, *but):
        """Waits until a node streams, and returns its name."""
        found = []

        def has_one():
            found.extend(
                name for name in NAMES if name not in but and self.archive.status(self.cluster[name]).get("state") == "streaming"
            )
            return found

        wait_until(has_one, lambda: [self.cluster[name].text()[-3000:] for name in NAMES])
        return found[0]

    def wait_for_replicas(self):
        def are_complete():
            logs = self.cluster.logs().values()
            return [len(log["active"]["replicas"]) for log in logs if log["active"] and not log["claim"]] == [len(NAMES)] * 2

        wait_until(are_complete, self.cluster.describe)

    def append(self, disk):
        data = random.randbytes(BLOCK_BYTES)
        disk.write(len(self.flushed), data)
        disk.flush()
        self.flushed += data

    def assert_device_is_intact(self, disk):
        assert disk.read(0, len(self.flushed)) == self.flushed

    def assert_commits_are_recovered(self, acknowledged):
        self.primary.destroy()
        assert acknowledged.total() > 0
        assert acknowledged <= self.archive.recover(self.site, self.backup, *self.cluster.running()).commits()


@contextlib.contextmanager
def quorum(origin, folder) -> Iterator[Quorum]:
    with Site() as site:
        # A receiver that is paused or cut off holds the slot for this long.
        primary, archive = site.create().start({"wal_sender_timeout": "5s"}), Archive(origin)
        with BlockCluster(origin, folder, {"wal": [archive.entry(primary, durability="quorum")]}) as cluster:
            yield Quorum(site, primary, archive, cluster)


def test_a_paused_owner_is_fenced_and_a_lost_owner_loses_nothing(origin, tmp_path):
    with quorum(origin, tmp_path) as it:
        cluster, paused = it.cluster, it.receiver()
        with it.primary.load() as acknowledged, connect(cluster, paused) as stale:
            it.append(stale)
            it.primary.wait_for_commits(20)
            suspend(cluster[paused].pid)
            owner = it.receiver(paused)
            with connect(cluster, owner) as disk:
                it.assert_device_is_intact(disk)
                it.append(disk)
                it.primary.wait_for_commits(20)

                # The request is waiting when the node resumes, before it can have heard of the takeover.
                stale.submit(FLUSH)
                cluster[paused].signal(signal.SIGCONT)
                with pytest.raises(ConnectionError):
                    stale.reply()
                it.archive.wait_for_state(cluster[paused], "waiting")

                # The logs get their third replica back without interrupting the connection.
                cluster.form()
                it.wait_for_replicas()
                cluster.proxy.play(*refused_uploads(cluster.prefix), *refused_uploads(it.archive.prefix))
                it.append(disk)
                it.primary.wait_for_commits(100)
                cluster.wipe(owner)
        # The primary has ended too, and the bucket lacks the last writes, so only the other replicas have them.
        cluster.proxy.lift()
        cluster.restart(owner)
        cluster.form()
        with connect(cluster, paused) as disk:
            it.assert_device_is_intact(disk)
        it.assert_commits_are_recovered(acknowledged)


@pytest.mark.long
def test_an_owner_that_stops_after_the_other_replicas_uploads_all_that_it_has_acknowledged(origin, tmp_path):
    with quorum(origin, tmp_path) as it:
        cluster, owner = it.cluster, it.receiver()
        with it.primary.load() as acknowledged, connect(cluster, owner) as disk:
            it.primary.wait_for_commits(20)
            it.append(disk)
            for name in sorted(NAMES, key=lambda name: name == owner):
                assert cluster[name].stop() == 0, cluster.describe()
        cluster.export("disk", tmp_path / "image")
        assert (tmp_path / "image").read_bytes().startswith(it.flushed)
        command = f"{it.site.nilas} wal restore --archive-only {it.archive.location} %f %p"
        recovered = it.site.copy(it.backup).start({"restore_command": command}, environment(origin))
        assert 0 < acknowledged.total() and acknowledged <= recovered.commits()


def test_a_local_log_moves_when_idle_and_continues_from_the_bucket_after_an_accepted_loss(origin, tmp_path):
    with BlockCluster(origin, tmp_path) as cluster:
        cluster.form("a", "b")
        cluster.block("create", "disk", "--size", "1MiB", "--durability", "local")
        with connect(cluster, "a") as disk:
            disk.write(0, b"uploaded", fua=True)
            with pytest.raises(Refused, match="node a"):
                cluster.connect("disk", "b")
        with connect(cluster, "b") as disk:
            cluster.block("snapshot", "disk@uploaded", node="b")
            with cluster.faults(*refused_uploads(cluster.prefix)):
                disk.write(0, b"lost", fua=True)
                cluster.wipe("b")
        cluster.restart("b")
        cluster.form()
        cluster.wait_for(lambda report: [log["state"] for log in report["logs"]] == ["unavailable"])
        assert f"{cluster.prefix}disk is unavailable" in cluster.command("status").stdout
        assert json.loads(cluster.command("accept-loss", "--yes", "--json").stdout) == {"accepted": list(cluster.logs())}

        # The log starts again at position 0, which the bucket has long passed. A new write must still be replayed.
        with connect(cluster, "b") as disk:
            assert disk.read(0, 8) == b"uploaded"
            with cluster.faults(*refused_uploads(cluster.prefix)):
                disk.write(0, b"re", fua=True)
                cluster["b"].kill()
        cluster.restart("b")
        cluster.form()
        with connect(cluster, "a") as disk:
            assert disk.read(0, 8) == b"reloaded"


@pytest.mark.long
@pytest.mark.timeout(600)
def test_a_partitioned_owner_acknowledges_nothing_and_nothing_is_lost(tmp_path):
    with private_network(), contextlib.ExitStack() as stack:
        seaweed = Seaweed(tmp_path / "seaweed")
        stack.callback(seaweed.stop)
        it = stack.enter_context(quorum(seaweed.endpoint, tmp_path))
        cluster = it.cluster
        with it.primary.load() as acknowledged:
            for _ in range(3):
                owner = it.receiver()
                with connect(cluster, owner) as disk:
                    it.append(disk)
                    it.assert_device_is_intact(disk)
                    # All nodes dial from 127.0.0.1, so isolating one takes every peer port.
                    with dropped_packets([node.peer_port for node in cluster]):
                        disk.submit(FLUSH)
                        wait_until(lambda name=owner: list(cluster[name].states().values()).count("dead") == 2, cluster.describe)
                        commits = it.primary.commits()
                        with pytest.raises(Failed):
                            disk.reply()
                        assert it.primary.commits() == commits
                cluster.form()
                it.wait_for_replicas()
                it.primary.wait_for_commits(100)
            cluster.wipe(owner)
        with connect(cluster, next(name for name in NAMES if name != owner)) as disk:
            it.assert_device_is_intact(disk)
        it.assert_commits_are_recovered(acknowledged)
