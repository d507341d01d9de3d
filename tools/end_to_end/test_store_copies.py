"""Stores that were copied with a machine image or a volume, and stores that have only moved."""

import shutil
import subprocess

import pytest

from lakehouse import nbd
from lakehouse.block import BlockCluster
from lakehouse.cluster import wait_until
from lakehouse.write_back import refused_uploads

pytestmark = pytest.mark.usefixtures("needs_node")

REFUSAL = "is treated as a copy"
MOVED = "may be an outdated copy"


def first_page(store):
    with store.open("rb") as file:
        return file.read(4096)


def working_stores(report):
    return {store["node"]: store["store"] for store in report["stores"] if store["state"] == "ok"}


def write_and_kill(cluster, name, content):
    """Leaves a write that only this node's store has."""
    with cluster.connect("disk", name) as disk, cluster.faults(*refused_uploads(cluster.prefix)):
        disk.write(0, content)
        cluster[name].kill()


def test_copies_of_an_unused_store_get_ids_of_their_own(origin, tmp_path):
    with BlockCluster(origin, tmp_path) as cluster:
        cluster.form("a", "b")
        assert cluster["b"].stop() == 0
        shutil.copy(cluster.store("b"), cluster.store("c"))
        cluster.restart("b")
        cluster.form("c")
        assert len({working_stores(cluster.report(cluster[name]))[name] for name in "abc"}) == 3


# The first name sorts before the original's, and the second is the original's own.
@pytest.mark.long
@pytest.mark.parametrize("name", ["copy", pytest.param("original", marks=pytest.mark.long)])
def test_a_copy_of_a_used_store_is_refused_and_its_original_may_move(origin, tmp_path, name):
    with BlockCluster(origin, tmp_path) as cluster:
        cluster.form("a", "original")
        cluster.block("create", "disk", "--size", "1MiB", "--durability", "local", node="original")
        with cluster.connect("disk", "original") as disk:
            disk.write(0, b"old")
            shutil.copy(cluster.store("original"), cluster.store("copy"))
            logs, copy = cluster.logs(), cluster.start("copy", {"cluster.name": name})
            wait_until(lambda: REFUSAL in copy.text(), cluster.describe)
            with pytest.raises(nbd.Refused, match="delete the store"):
                cluster.connect("disk", "copy")
            disk.write(0, b"new")
        assert cluster.logs() == logs and cluster["original"].is_ready() and not copy.is_ready()
        wait_until(lambda: set(working_stores(cluster.report())) == {"a", "original"}, cluster.describe)

        write_and_kill(cluster, "original", b"newest")
        cluster.store("original").rename(cluster.store("renamed"))
        wait_until(cluster.start("renamed").is_ready, cluster.describe)
        with cluster.connect("disk", "renamed") as disk:
            assert disk.read(0, 6) == b"newest"
        assert not copy.is_ready()


@pytest.mark.long
def test_the_original_wins_if_it_starts_together_with_its_copies(origin, tmp_path):
    with BlockCluster(origin, tmp_path) as cluster:
        cluster.form("a", "original")
        cluster.block("create", "disk", "--size", "1MiB", "--durability", "local", node="original")
        for name in "bc":
            shutil.copy(cluster.store("original"), cluster.store(name))
        write_and_kill(cluster, "original", b"newest")
        copies = [cluster.start(name) for name in "bc"]
        wait_until(cluster.restart("original").is_ready, cluster.describe)
        wait_until(lambda: all(REFUSAL in copy.text() for copy in copies), cluster.describe)
        with cluster.connect("disk", "original") as disk:
            assert disk.read(0, 6) == b"newest"


@pytest.mark.long
@pytest.mark.parametrize("name", ["copy", "original"])
def test_a_copy_without_its_original_waits_for_another_replica(origin, tmp_path, name):
    with BlockCluster(origin, tmp_path) as cluster:
        cluster.form("a", "original")
        cluster.block("create", "disk", "--size", "1MiB", "--durability", "quorum")
        with cluster.connect("disk") as disk, cluster.faults(*refused_uploads(cluster.prefix)):
            disk.write(0, b"old")
            disk.flush()
            shutil.copy(cluster.store("original"), cluster.store("copy"))
            disk.write(0, b"new")
            disk.flush()
            for node in cluster:
                node.kill()
        copy = cluster.start("copy", {"cluster.name": name})
        wait_until(cluster.start("spare", {"cluster.seeds": [f"127.0.0.1:{copy.peer_port}"]}).is_ready, cluster.describe)
        with pytest.raises(nbd.Refused, match="needs the write-back store of a"):
            cluster.connect("disk", "copy")
        del cluster.members["original"]
        cluster.restart("a")
        cluster.form()
        with cluster.connect("disk") as disk:
            assert disk.read(0, 3) == b"new"


@pytest.mark.parametrize("has_original", [pytest.param(True, marks=pytest.mark.long), False])
def test_a_restored_copy_of_the_only_replica_waits_for_the_original_or_an_accepted_loss(origin, tmp_path, has_original):
    with BlockCluster(origin, tmp_path) as cluster:
        cluster.form("a")
        cluster.block("create", "disk", "--size", "1MiB")
        store, backup, original = (cluster.store(name) for name in ("a", "backup", "original"))
        with cluster.connect("disk") as disk, cluster.faults(*refused_uploads(cluster.prefix)):
            disk.write(0, b"old")
            subprocess.run(["cp", "--sparse=always", store, backup], check=True)
            disk.write(0, b"new")
            cluster["a"].kill()
        store.rename(original)
        backup.rename(store)
        cluster.restart("a")
        cluster.form()
        cluster.wait_for(lambda report: [log["state"] for log in report["logs"]] == ["unavailable"])
        assert MOVED in cluster["a"].text()

        if has_original:
            with pytest.raises(nbd.Refused, match="accept-loss"):
                cluster.connect("disk")
            cluster["a"].kill()
            original.rename(store)
        else:
            recorded = first_page(store)
            # It is refused for a log that can be recovered, and in a node's first moments.
            wait_until(lambda: cluster.command("accept-loss", "--yes", status=None).returncode == 0, cluster.describe)
            cluster.connect("disk").close()
            wait_until(lambda: first_page(store) != recorded, cluster.describe)
            cluster["a"].kill()
        cluster.restart("a")
        cluster.form()
        with cluster.connect("disk") as disk:
            assert disk.read(0, 3) == (b"new" if has_original else b"old")
        assert MOVED not in cluster["a"].text()
