"""Clones share the objects of a snapshot, which nothing that happens to their source takes from them."""

import concurrent.futures
import random

import pytest

from lakehouse.block import BlockCluster
from lakehouse.cluster import wait_patiently, wait_until
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.version import KIB, MIB

pytestmark = pytest.mark.usefixtures("needs_node")


@pytest.fixture(scope="module")
def cluster(origin, tmp_path_factory):
    with BlockCluster(origin, tmp_path_factory.mktemp("clones"), {"block.delete_delay": "1s"}) as cluster:
        cluster.form("a")
        yield cluster
        cluster.wait_until_uploaded()


def write(cluster, name, content, offset, length):
    """Returns the device's new content."""
    data = random.randbytes(length)
    with cluster.connect(name) as disk:
        disk.write(offset, data)
    return content[:offset] + data + content[offset + length :]


def read(cluster, name):
    with cluster.connect(name) as disk:
        return disk.read(0, disk.size)


def test_a_clone_copies_nothing_and_outlasts_all_changes_of_its_source(cluster, tmp_path):
    cluster.block("create", "base", "--size", "1MiB")
    cluster.block("snapshot", "base@empty")
    golden = write(cluster, "base", bytes(MIB), 0, MIB)
    cluster.block("snapshot", "base@golden")
    cluster.block("clone", "base@golden", "child")
    assert list(cluster.objects("child")) == [f"{cluster.prefix}child/head"]
    assert (cluster.device("child")["source"], cluster.device("child")["allocated_bytes"]) == ("base@golden", MIB)

    # Most of the inherited pack is dead now, and must still not be rewritten.
    child = write(cluster, "child", golden, 5, 700 * KIB)
    cluster.block("snapshot", "child@s")
    cluster.block("clone", "child@s", "grandchild")
    grandchild = write(cluster, "grandchild", child, 800 * KIB, 10)
    cluster.block("snapshot", "grandchild@s")
    assert sum(cluster.objects("grandchild").values()) < 128 * KIB
    write(cluster, "grandchild", grandchild, 0, MIB)
    cluster.block("rollback", "grandchild@s", "--yes")

    before = set(cluster.objects("base"))
    write(cluster, "base", golden, 0, MIB)
    cluster.block("snapshot", "base@later")
    garbage = set(cluster.objects("base")) - before
    cluster.block("rollback", "base@empty", "--yes")
    cluster.block("delete", "base@later", "--yes")
    wait_patiently(lambda: not garbage & set(cluster.objects("base")), cluster.describe)
    for source, clone in [("base@golden", "child"), ("base", "child"), ("child", "grandchild")]:
        assert f"{clone} of " in cluster.block("delete", source, "--yes", status=1).stderr

    cluster["a"].kill()
    cluster.restart("a")
    cluster.form()
    assert [read(cluster, name) for name in ("base", "child", "grandchild@s")] == [bytes(MIB), child, grandchild]
    cluster.export("grandchild", tmp_path / "image")
    assert (tmp_path / "image").read_bytes() == grandchild

    cluster.block("delete", "grandchild", "--yes")
    cluster.block("delete", "child", "--yes")
    assert read(cluster, "base@golden") == golden
    cluster.block("delete", "base@golden", "--yes")
    wait_patiently(lambda: len(cluster.objects("base")) == 1, cluster.describe)


def test_a_clone_that_is_written_late_fails_if_its_source_was_deleted_meanwhile(cluster):
    cluster.block("create", "raced", "--size", "1MiB")
    write(cluster, "raced", bytes(MIB), 0, MIB)
    cluster.block("snapshot", "raced@s")
    s3, source_head = cluster.direct.boto3(), f"{cluster.prefix}raced/head"
    late = {"fault": "delay", "ms": 3000, "method": "GET", "prefix": f"/{OBJECT_BUCKET}/{cluster.prefix}raced/"}
    with cluster.faults(late), concurrent.futures.ThreadPoolExecutor() as pool:
        cloning = pool.submit(cluster.block, "clone", "raced@s", "late", status=None)
        wait_until(lambda: b"late" in s3.get_object(Bucket=OBJECT_BUCKET, Key=source_head)["Body"].read(), cluster.describe)
        deleting = cluster.block("delete", "raced@s", "--yes", status=None)
        assert sorted([cloning.result().returncode, deleting.returncode]) == [0, 1]


def test_a_clone_needs_a_snapshot_and_a_free_name(cluster):
    cluster.block("create", "plain", "--size", "1MiB")
    cluster.block("snapshot", "plain@s")
    for arguments, status, cause in [
        ("plain copy", 2, "DEVICE@SNAPSHOT"),
        ("plain@none copy", 1, "no snapshot"),
        ("none@s copy", 1, "no device"),
        ("plain@s plain", 1, "exists"),
        ("plain@s a/b", 1, "name"),
    ]:
        assert cause in cluster.block("clone", *arguments.split(), status=status).stderr, arguments
    cluster.block("delete", "plain", "--yes")
