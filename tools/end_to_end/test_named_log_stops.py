"""Nodes stop in order and lose their disks. WAL streams and block devices keep all that they have acknowledged."""

import contextlib
import os
import signal

import pytest

from lakehouse import nbd
from lakehouse.block import BlockCluster
from lakehouse.cli import admin, nilas
from lakehouse.cluster import wait_until
from lakehouse.node import STORE_STILL_NEEDED, Node
from lakehouse.postgres import Site
from lakehouse.wal import STREAM, Archive
from lakehouse.write_back import refused_uploads
from test_named_logs import NAMES, connect, quorum
from test_wal_attach import attach, commits_in_bucket, local_origin, store
from test_write_back_departures import RELEASED, WAITING
from test_write_back_health import hung_syncs

pytestmark = pytest.mark.usefixtures("needs_node")

STILL_NEEDED = "still depends on this node's store"


def erase(cluster, *names):
    """Stops these nodes together, and deletes each store."""
    for name in names:
        cluster[name].signal(signal.SIGTERM)
    wait_until(lambda: not any(cluster[name].is_running() for name in names), cluster.describe)
    for name in names:
        assert STILL_NEEDED not in cluster[name].text(), cluster.describe()
        cluster.store(name).unlink()


def restart(cluster, *names):
    for name in names:
        cluster.restart(name)
    cluster.form()


@pytest.mark.long
def test_quorum_logs_outlast_the_stores_of_their_replicas_and_then_of_all_nodes(origin, tmp_path):
    with quorum(origin, tmp_path) as it:
        cluster, owner = it.cluster, it.receiver()
        others = [name for name in NAMES if name != owner]
        with it.primary.load(clients=1) as acknowledged, connect(cluster, owner) as disk:
            it.primary.wait_for_commits(20)
            it.append(disk)
            erase(cluster, *others)
            assert [log["active"] for log in cluster.logs().values()] == [None, None]

            # The owner's client only waits, and keeps its connection.
            disk.submit(nbd.WRITE, len(it.flushed), 6, b"waited")
            restart(cluster, *others)
            disk.reply()
            it.flushed += b"waited"
            it.primary.wait_for_commits(20)
            it.append(disk)
            erase(cluster, *NAMES)

        # One node cannot open the log, and need not for a recovery.
        wait_until(cluster.restart(owner).is_ready, cluster.describe)
        it.assert_commits_are_recovered(acknowledged)
        restart(cluster, *others)
        with connect(cluster, owner) as disk:
            it.assert_device_is_intact(disk)
            it.append(disk)


@pytest.mark.long
@pytest.mark.parametrize("durability", ["local", "quorum"])
def test_owners_stop_one_after_another_until_no_node_is_left(origin, tmp_path, durability):
    with Site() as site:
        primary, archive = site.create().start(), Archive(origin)
        with BlockCluster(origin, tmp_path, {"wal": [archive.entry(primary, durability=durability)]}) as cluster:
            cluster.form(*NAMES)
            cluster.block("create", "disk", "--size", "1MiB", "--durability", durability)
            primary.require_standby(STREAM)
            backup = primary.base_backup()
            with primary.load(clients=1) as acknowledged:
                for offset, name in enumerate("ab"):
                    with connect(cluster, name) as disk:
                        primary.wait_for_commits(20)
                        disk.write(offset, name.encode())
                        erase(cluster, name)
                erase(cluster, "c")
                restart(cluster, *NAMES)
                primary.wait_for_commits(20)
            with connect(cluster, "c") as disk:
                assert disk.read(0, 2) == b"ab"
            assert acknowledged <= archive.recover(site, backup, *cluster).commits()


@pytest.mark.long
def test_the_last_replica_uploads_the_logs_of_a_dead_owner_before_it_stops(origin, tmp_path):
    with quorum(origin, tmp_path) as it:
        cluster, owner = it.cluster, it.receiver()
        first, last = (name for name in NAMES if name != owner)
        with it.primary.load(clients=1) as acknowledged, connect(cluster, owner) as disk:
            erase(cluster, first)
            with cluster.faults(*refused_uploads(cluster.prefix), *refused_uploads(it.archive.prefix)):
                it.primary.wait_for_commits(20)
                it.append(disk)
                cluster.wipe(owner)
        erase(cluster, last)
        restart(cluster, *NAMES)
        with connect(cluster, first) as disk:
            it.assert_device_is_intact(disk)
        it.assert_commits_are_recovered(acknowledged)


@pytest.mark.parametrize("is_forgotten", [False, True])
def test_a_single_node_closes_the_log_of_an_attached_stream(tmp_path, is_forgotten):
    with Site() as site, contextlib.ExitStack() as stack:
        primary, node = site.create().start(), Node(None, tmp_path, local_origin(tmp_path) | store(tmp_path))
        stack.callback(node.stop)
        archive = Archive(node.endpoint)
        attach(node, archive, primary)
        primary.require_standby(STREAM)
        backup = primary.base_backup()
        with primary.load(clients=1) as acknowledged:
            primary.wait_for_commits(20)
            if is_forgotten:
                os.kill(node.pid, signal.SIGKILL)
                node.stop()
                node.start_again()
            assert node.stop_for_status() == 0 and STILL_NEEDED not in node.text(), node.text()
        (tmp_path / "store").unlink()
        node.start_again()
        assert acknowledged.total() > 0 and acknowledged <= commits_in_bucket(site, backup, archive, node.endpoint)
        attach(node, archive, primary.start())
        archive.wait_for_state(node, "streaming")


@pytest.mark.long
def test_a_stopping_owner_serves_its_device_until_it_closes_the_connection(origin, tmp_path):
    with BlockCluster(origin, tmp_path, {"server.drain_delay": "3s"}) as cluster:
        cluster.form("a", "b")
        cluster.block("create", "disk", "--size", "1MiB", "--durability", "local")
        count = 0
        with connect(cluster, "a") as disk, pytest.raises(ConnectionError):
            cluster["a"].signal(signal.SIGTERM)
            while True:
                disk.write(count, b"x")
                count += 1
        wait_until(lambda: not cluster["a"].is_running(), cluster.describe)
        with connect(cluster, "b") as disk:
            assert count > 0 and disk.read(0, count) == b"x" * count


@pytest.mark.long
def test_local_logs_leave_a_hung_store_through_the_bucket(origin, tmp_path):
    with Site() as site:
        primary, archive = site.create().start(), Archive(origin)
        with BlockCluster(origin, tmp_path, {"wal": [archive.entry(primary, durability="local")]}) as cluster:
            hung = cluster.start("a", ring="epoll")
            archive.wait_for_state(hung, "streaming")
            [healthy] = cluster.form("b")
            cluster.block("create", "disk", "--size", "1MiB", "--durability", "local")
            primary.require_standby(STREAM)
            backup = primary.base_backup()
            with primary.load(clients=1) as acknowledged, connect(cluster, "a") as stale:
                primary.wait_for_commits(20)
                stale.write(0, b"kept")
                with hung_syncs(hung), connect(cluster, "b") as disk:
                    assert disk.read(0, 4) == b"kept"
                    archive.wait_for_state(healthy, "streaming")
                    primary.wait_for_commits(20)
            assert acknowledged <= archive.recover(site, backup, healthy).commits()


@pytest.mark.long
def test_a_drained_owner_serves_its_device_until_it_closes_the_connection(origin, tmp_path):
    with BlockCluster(origin, tmp_path, {"cluster.warm_window": "3s"}) as cluster:
        cluster.form(*NAMES)
        cluster.block("create", "disk", "--size", "1MiB")
        count = 0
        with connect(cluster, "a") as disk, pytest.raises(ConnectionError):
            nilas("cluster", "drain", admin(cluster["a"]))
            while True:
                disk.write(count, b"x")
                count += 1
        wait_until(lambda: not cluster["a"].is_running(), cluster.describe)
        with connect(cluster, "b") as disk:
            assert count > 0 and disk.read(0, count) == b"x" * count


@pytest.mark.long
def test_a_drain_of_all_members_outlasts_the_stop_timeout_and_closes_the_log_of_a_stream(origin, tmp_path):
    with Site() as site:
        primary, archive = site.create().start(), Archive(origin)
        keys = {"wal": [archive.entry(primary)], "cluster.warm_window": "1s", "write_back.stop_timeout": "1s"}
        with BlockCluster(origin, tmp_path, keys) as cluster:
            nodes = cluster.form("a", "b")
            primary.require_standby(STREAM)
            backup = primary.base_backup()
            with cluster.faults(*refused_uploads(archive.prefix)), primary.load(clients=1) as acknowledged:
                primary.wait_for_commits(20)
                for node in nodes:
                    nilas("cluster", "drain", admin(node))
                # Either node may end up with the stream, and then the other is free to go.
                wait_until(lambda: {WAITING in node.text() for node in nodes if node.is_running()} == {True}, cluster.describe)
                primary.destroy()
            wait_until(lambda: not cluster.running(), cluster.describe)
            assert all(node.stop_for_status() == 0 and RELEASED in node.text() for node in nodes), cluster.describe()
            assert acknowledged.total() > 0 and acknowledged <= commits_in_bucket(site, backup, archive, origin)


@pytest.mark.long
def test_a_signal_ends_the_wait_of_a_drained_node(origin, tmp_path):
    with BlockCluster(origin, tmp_path, {"cluster.warm_window": "1s", "write_back.stop_timeout": "1s", "server.drain_timeout": "1s"}) as cluster:
        [node] = cluster.form("a")
        cluster.block("create", "disk", "--size", "1MiB")
        with connect(cluster, "a") as disk, cluster.faults(*refused_uploads(cluster.prefix)):
            disk.write(0, b"dirty")
            nilas("cluster", "drain", admin(node))
            wait_until(lambda: WAITING in node.text(), cluster.describe)
            assert node.stop_for_status() == STORE_STILL_NEEDED and STILL_NEEDED in node.text(), node.text()
