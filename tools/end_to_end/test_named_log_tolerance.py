"""Streams and devices have the cluster's tolerance, unless the user chooses otherwise. The status names those that lack it."""

import pytest

from lakehouse.block import BlockCluster
from lakehouse.cli import admin, nilas
from lakehouse.cluster import wait_until
from lakehouse.postgres import Site
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.wal import STREAM, Archive
from lakehouse.write_back import refused_uploads
from test_named_logs import connect

pytestmark = pytest.mark.usefixtures("needs_node")


def wait_for_quorums(cluster, *quorums):
    def are_reached():
        logs = cluster.logs().values()
        return [log["active"]["quorum"] for log in logs if log.get("name") and log["active"] and not log["claim"]] == list(quorums)

    wait_until(are_reached, cluster.describe)


def test_default_logs_follow_a_growing_cluster_and_survive_the_loss_of_their_owner(origin, tmp_path):
    with Site() as site:
        primary, archive = site.create().start(), Archive(origin)
        with BlockCluster(origin, tmp_path, {"wal": [archive.entry(primary)]}) as cluster:
            [first] = cluster.form("a")
            archive.wait_for_state(first, "streaming")
            cluster.block("create", "disk", "--size", "1MiB")
            primary.require_standby(STREAM)
            backup = primary.base_backup()
            wait_for_quorums(cluster, 1, 1)
            with primary.load(clients=1) as acknowledged, connect(cluster, "a") as disk:
                disk.write(0, b"alone")
                cluster.form("b", "c")
                wait_for_quorums(cluster, 2, 2)
                cluster.wait_for(lambda report: report["is_redundancy_complete"])
                with cluster.faults(*refused_uploads(cluster.prefix), *refused_uploads(archive.prefix)):
                    disk.write(5, b" and not")
                    primary.wait_for_commits(20)
                    cluster.wipe("a")
                    primary.destroy()
            with connect(cluster, "b") as disk:
                assert disk.read(0, 13) == b"alone and not"
            assert cluster.device("disk", "b")["durability"] == "quorum"
            assert acknowledged.total() > 0 and acknowledged <= archive.recover(site, backup, *cluster.running()).commits()


def test_the_status_names_a_local_device_with_the_command_that_raises_it(origin, tmp_path):
    with BlockCluster(origin, tmp_path) as cluster:
        cluster.form("a", "b")
        cluster.block("create", "disk", "--size", "1MiB", "--durability", "local")
        cluster.wait_for(lambda report: report["is_repair_complete"] and report["shortfalls"] and not report["is_redundancy_complete"])
        status = cluster.command("status").stdout
        assert "reduced: 1 under-replicated log" in status and "`nilas block set disk --durability quorum`" in status
        with connect(cluster, "a") as disk:
            disk.write(0, b"one")
            cluster.block("set", "disk", "--durability", "quorum", node="b")
            wait_for_quorums(cluster, 2)
            disk.write(3, b"two")
            assert disk.read(0, 6) == b"onetwo"
        cluster.wait_for(lambda report: report["is_redundancy_complete"])
        assert "no device" in cluster.block("set", "absent", "--durability", "quorum", status=1).stderr


def test_a_drain_that_leaves_one_member_lowers_a_default_device(origin, tmp_path):
    with BlockCluster(origin, tmp_path, {"cluster.warm_window": "3s"}) as cluster:
        cluster.form("a", "b")
        cluster.block("create", "disk", "--size", "1MiB")
        wait_for_quorums(cluster, 2)
        with connect(cluster, "a") as disk:
            nilas("cluster", "drain", admin(cluster["b"]))
            wait_until(lambda: not cluster["b"].is_running(), cluster.describe)
            disk.write(0, b"goes on")
        wait_for_quorums(cluster, 1)


@pytest.mark.long
def test_a_quorum_device_takes_the_tolerance_of_a_policy(origin, tmp_path):
    with BlockCluster(origin, tmp_path) as cluster:
        cluster.form("a", "b", "c", "d")
        cluster.block("create", "disk", "--size", "1MiB", "--durability", "quorum")
        cluster.enable(f"{OBJECT_BUCKET}/tolerance/", options=("--tolerate", "2"))
        wait_for_quorums(cluster, 3)
        with connect(cluster, "a") as disk, cluster.faults(*refused_uploads(cluster.prefix)):
            disk.write(0, b"kept")
            cluster.wipe("a")
            cluster.wipe("b")
        cluster.restart("a")
        with connect(cluster, "c") as disk:
            assert disk.read(0, 4) == b"kept"
