"""Planned work on four nodes under mixed load, while uploads are always in flight: restarts, a join, a drain, an upgrade.

A cluster of a release, with dirty data, a stream and devices, is upgraded one member at a time. No client may get an error
when a member stops or drains.
"""

import collections
import contextlib
import random
import threading
import time
import uuid

import pytest

from lakehouse import nbd
from lakehouse.block import BlockCluster
from lakehouse.cli import admin, nilas
from lakehouse.cluster import under_load, wait_until
from lakehouse.compatibility.history import RUNNING_RELEASES, binaries_of
from lakehouse.linearizability import explain, first_violation
from lakehouse.mixed_load import WEIGHTS, MixedLoad
from lakehouse.node import SERVER
from lakehouse.postgres import Site
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.selection import sizes
from lakehouse.wal import STREAM, Archive
from lakehouse.write_back import NAMES, WriteBackCluster, delayed_uploads, refused_uploads

pytestmark = pytest.mark.usefixtures("needs_node")

CLIENTS, KEYS = 6, 24
UPLOAD_DELAY_MS = 400
# The AWS SDKs' standard mode makes three attempts. Their pauses are random, and can be as short as these.
RETRY_PAUSES_SECONDS = [0, 0.1, 0.2]


class Clients:
    """They retry as an SDK does, behind a load balancer that sends new requests to the nodes in `serving`."""

    def __init__(self, cluster, prefix):
        self.cluster, self.load = cluster, MixedLoad(cluster, prefix, KEYS, 0)
        self.serving, self.phase, self.given_up = list(NAMES), "start", collections.Counter()

    def step(self, _round):
        time.sleep(random.uniform(0, 0.1))
        (kind,), key = random.choices(list(WEIGHTS), list(WEIGHTS.values())), random.choice(list(self.load.histories))
        for pause in RETRY_PAUSES_SECONDS:
            time.sleep(pause)
            if self.load.run(kind, random.choice(self.serving), key):
                return
        self.given_up[self.phase, kind] += 1

    @contextlib.contextmanager
    def without(self, name):
        self.serving = [each for each in self.serving if each != name]
        yield
        if name in self.cluster.members:
            self.serving = [*self.serving, name]

    def check_against_bucket(self):
        """Each history must be linearizable, with the bucket's content as its last read."""
        for key, history in self.load.histories.items():
            start = time.monotonic()
            self.load.observe(key, self.cluster.at_origin(key), start, "at the origin")
            violation = first_violation(history)
            assert not violation, f"{key}: {explain(history, violation)}"


class DeviceClient:
    """Appends to a device. Like QEMU, it reconnects and repeats a request if its connection is closed, but fails at an error."""

    def __init__(self, clients, name):
        self.clients, self.name, self.acknowledged = clients, name, bytearray()
        self._disk, self._lock = None, threading.Lock()

    def step(self, _round):
        time.sleep(random.uniform(0, 0.1))
        data = random.randbytes(random.choice([512, 4096, 5000]))

        def is_written():
            with self._lock:
                try:
                    if not self._disk:
                        self._connect(random.choice(self.clients.serving))
                    self._disk.write(len(self.acknowledged), data)
                except (ConnectionError, nbd.Refused):
                    self.close()
                    return False
                self.acknowledged += data
                return True

        wait_until(is_written, self.clients.cluster.describe)

    def move_to(self, node):
        with self._lock:
            self.close()
            self._connect(node)

    def close(self):
        if self._disk:
            self._disk.close()
        self._disk = None

    def assert_is_intact(self):
        self.move_to(self.clients.serving[0])
        is_intact = self._disk.read(0, len(self.acknowledged)) == self.acknowledged
        self.close()
        assert is_intact, self.name

    def _connect(self, node):
        self._disk = self.clients.cluster.connect(self.name, node)


def wait_for_redundancy(cluster, waits_for_moves):
    """The manual also waits until partitions have moved to a node that has come back, which takes 30 s."""
    cluster.wait_until_healthy()
    if waits_for_moves:
        cluster.wait_for(lambda report: not report["degraded_partitions"] and not report["unavailable_partitions"])


def restart(clients, name, waits_for_moves, **options):
    clients.phase = f"restart of {name}"
    with clients.without(name):
        assert clients.cluster[name].stop() == 0, clients.cluster.describe()
        clients.cluster.restart(name, **options)
        clients.cluster.form()
    wait_for_redundancy(clients.cluster, waits_for_moves)


def join(clients, name, waits_for_moves):
    clients.phase = f"join of {name}"
    with clients.without(name):
        clients.cluster.start(name, {"cluster.seeds": [node.address for node in clients.cluster]})
        clients.cluster.form()
    wait_for_redundancy(clients.cluster, waits_for_moves)


def drain(clients, name, waits_for_moves):
    clients.phase, cluster = f"drain of {name}", clients.cluster
    with clients.without(name):
        nilas("cluster", "drain", admin(cluster[name]))
        wait_until(lambda: not cluster[name].is_running(), cluster.describe)
        assert cluster.members.pop(name).stop() == 0
    wait_for_redundancy(cluster, waits_for_moves)


@pytest.mark.long
@pytest.mark.timeout(900)
@sizes("is_full", False, True)
def test_restarts_a_join_and_a_drain_fail_no_retried_request_and_leave_no_unresolved_attempt(is_full, origin, tmp_path):
    prefix = f"maintenance/{uuid.uuid4().hex}"
    steps = [*((restart, name) for name in (NAMES if is_full else "a")), (join, "e"), (drain, "b")]
    # With the default hold, an unresolved attempt outlasts the test.
    with WriteBackCluster(origin, tmp_path, {"cache.ambiguous_write_hold": None, "cluster.warm_window": "1s"}) as cluster:
        cluster.form(*NAMES)
        cluster.enable(f"{OBJECT_BUCKET}/{prefix}/")
        clients = Clients(cluster, prefix)
        with cluster.faults(*delayed_uploads(prefix, UPLOAD_DELAY_MS)), under_load(*[clients.step] * CLIENTS) as wait_for_progress:
            for step, name in steps:
                wait_until(lambda: cluster.report()["backlog"]["dirty_keys"], cluster.describe)
                step(clients, name, is_full)
                report = cluster.report()
                assert not report["backlog"]["unresolved"], (clients.phase, report.get("holds"))
                wait_for_progress()
        print(f"acknowledged: {dict(clients.load.acknowledged)}; retried: {dict(clients.load.failed)}")
        assert not clients.given_up, cluster.describe()
        cluster.flush()
        report = cluster.report()
        assert report["is_backlog_complete"] and not report["backlog"]["unresolved"], report
        assert [hold for hold in report["holds"] if hold["kind"] != "relayed"] == []
        clients.check_against_bucket()


@pytest.mark.long
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("release", RUNNING_RELEASES)
def test_a_cluster_with_dirty_data_is_upgraded_node_by_node_and_loses_no_write(release, origin, tmp_path):
    if not (released := binaries_of(release)):
        pytest.skip(f"the git history lacks {release}; put its binaries into $NILAS_RELEASED_BINARIES/{release}")
    prefix, held = f"upgrade/{uuid.uuid4().hex}", {}

    def write_and_read_held_keys():
        """Inline, staged and with reserved room, through old and new nodes. They stay dirty to the end."""
        for node in cluster:
            for length in (1_000, 200_000, 1_500_000):
                key = f"{prefix}/held/{len(held)}"
                held[key] = random.randbytes(length)
                wait_until(lambda key=key, node=node: node.ask("PUT", key, body=held[key]).status == 200, cluster.describe)
        for node in cluster:
            assert [key for key, body in held.items() if node.read(key) != body] == []

    with WriteBackCluster(origin, tmp_path, server=released.folder / "nilas-server") as cluster:
        cluster.form(*NAMES)
        cluster.enable(f"{OBJECT_BUCKET}/{prefix}/")
        clients = Clients(cluster, f"{prefix}/mixed")
        faults = [*refused_uploads(f"{prefix}/held/"), *delayed_uploads(f"{prefix}/mixed/", UPLOAD_DELAY_MS)]
        with cluster.faults(*faults), under_load(*[clients.step] * CLIENTS) as wait_for_progress:
            write_and_read_held_keys()
            for name in NAMES:
                restart(clients, name, True, server=SERVER)
                # The recorded stores cannot show that the digest of a store's place is still computed as before.
                assert "may be an outdated copy" not in cluster[name].text()
                write_and_read_held_keys()
                wait_for_progress()
            wait_until(lambda: cluster.issues_upload_id(cluster["a"], f"{prefix}/"), cluster.describe)
            assert not any(cluster.at_origin(key) for key in held)
        cluster.flush()
        cluster.wait_until_clean()
        assert [key for key, body in held.items() if cluster.at_origin(key) != body] == []
        clients.check_against_bucket()
        assert set(clients.load.acknowledged) == set(WEIGHTS)


def replace_by_drain(clients, name, busy, idle):
    """The member owns a device without a client. `busy` is there too, and stays until the member has no other log."""
    clients.phase, cluster = f"drain of {name}", clients.cluster

    def has_other_logs():
        # A log that was closed has no active term.
        logs = [log for log in cluster.logs().values() if log["active"] and log["active"]["owner"]["node"] == name]
        return any(not (log.get("name") or {}).get("name", "").endswith(f"/{busy.name}") for log in logs)

    idle.move_to(name)
    idle.step(0)
    idle.close()
    with clients.without(name):
        nilas("cluster", "drain", admin(cluster[name]))
        wait_until(lambda: not has_other_logs(), cluster.describe)
        busy.move_to(clients.serving[0])
        wait_until(lambda: not cluster[name].is_running(), cluster.describe)
        assert cluster[name].stop_for_status() == 0
        cluster.store(name).unlink()
        cluster.restart(name, server=SERVER)
        cluster.form()


@pytest.mark.long
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("release", RUNNING_RELEASES)
def test_a_cluster_with_objects_a_stream_and_devices_is_upgraded_by_stops_and_drains_without_a_client_error(release, origin, tmp_path):
    if not (released := binaries_of(release)):
        pytest.skip(f"the git history lacks {release}; put its binaries into $NILAS_RELEASED_BINARIES/{release}")
    prefix, archive = f"upgrade/{uuid.uuid4().hex}", Archive(origin)
    with Site() as site, contextlib.ExitStack() as stack:
        primary = site.create().start()
        keys = {"wal": [archive.entry(primary, durability="quorum")], "cluster.warm_window": "3s"}
        cluster = stack.enter_context(BlockCluster(origin, tmp_path, keys, server=released.folder / "nilas-server"))
        cluster.form(*NAMES)
        cluster.enable(f"{OBJECT_BUCKET}/{prefix}/")
        clients = Clients(cluster, prefix)
        busy, idle = DeviceClient(clients, "busy"), DeviceClient(clients, "idle")
        for device in (busy, idle):
            cluster.block("create", device.name, "--size=1GiB", "--durability=quorum")
        primary.require_standby(STREAM)
        backup = primary.base_backup()
        with (
            cluster.faults(*delayed_uploads(prefix, UPLOAD_DELAY_MS)),
            primary.load(clients=1, commits_per_second=20) as commits,
            under_load(*[clients.step] * 3, busy.step) as wait_for_progress,
        ):
            for name, is_drained in [("a", False), ("b", True), ("c", False), ("d", True)]:
                busy.move_to(name)
                wait_for_progress()
                if is_drained:
                    replace_by_drain(clients, name, busy, idle)
                else:
                    restart(clients, name, False, server=SERVER)
                cluster.wait_for(lambda report: report["is_redundancy_complete"])
                primary.wait_for_commits(20)
                wait_for_progress()
        print(f"acknowledged: {dict(clients.load.acknowledged)}, {len(busy.acknowledged)} device bytes, {commits.total()} commits")
        assert not clients.given_up, cluster.describe()
        for device in (busy, idle):
            device.assert_is_intact()
        primary.destroy()
        assert commits <= archive.recover(site, backup, *cluster).commits()
        cluster.flush()
        clients.check_against_bucket()
