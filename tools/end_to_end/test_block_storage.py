"""Block devices and their bucket: limits during an origin outage, merging into damaged packs, and the space they take."""

import concurrent.futures
import errno
import random
import signal

import pytest

from lakehouse import nbd
from lakehouse.block import BlockCluster
from lakehouse.cluster import wait_patiently, wait_until
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.soak import resident_bytes
from lakehouse.version import KIB, MIB

pytestmark = pytest.mark.usefixtures("needs_node")

DIRTY_BYTES = 8 * MIB
CHUNK = 64 * KIB


@pytest.fixture(scope="module")
def shared(origin, tmp_path_factory):
    keys = {"block.dirty_bytes": DIRTY_BYTES, "block.delete_delay": "1s"}
    with BlockCluster(origin, tmp_path_factory.mktemp("storage"), keys) as cluster:
        cluster.form("a")
        yield cluster


@pytest.fixture
def cluster(shared):
    """A restart takes five seconds, so a test may leave the node stopped."""
    if not shared["a"].is_running():
        start_again(shared)
    return shared


def metric(cluster, name):
    return cluster["a"].metric(f"nilas_block_{name}")


def shut_down(cluster):
    cluster["a"].signal(signal.SIGTERM)
    wait_until(lambda: not cluster["a"].is_running(), cluster.describe)
    assert cluster["a"].stop() == 0


def start_again(cluster):
    cluster.restart("a")
    cluster.form()


def packs(cluster, device):
    return {key for key in cluster.objects(device) if key.endswith(".pack")}


@pytest.mark.long
def test_a_write_into_a_lost_chunk_is_kept_and_the_rest_of_the_chunk_stays_unreadable(cluster):
    cluster.block("create", "lost", "--size", "1MiB")
    with cluster.connect("lost") as disk:
        disk.write(0, random.randbytes(CHUNK))
    shut_down(cluster)
    [key] = packs(cluster, "lost")
    cluster.direct.boto3().delete_object(Bucket=OBJECT_BUCKET, Key=key)
    start_again(cluster)
    page, content = random.randbytes(4 * KIB), random.randbytes(CHUNK)
    with cluster.connect("lost") as disk:
        disk.write(4 * KIB, page + b"part of a page")
        cluster.block("snapshot", "lost@merged")
        assert disk.read(4 * KIB, 4 * KIB) == page
        for offset in (0, 9 * KIB, CHUNK - 1):
            with pytest.raises(nbd.Failed) as failed:
                disk.read(offset, 1)
            assert failed.value.errno == errno.EIO
        disk.write(0, content)
        assert disk.read(0, CHUNK) == content


def test_orphans_and_the_packs_of_a_deleted_snapshot_are_collected_and_nothing_else(cluster):
    old, new, s3 = random.randbytes(2 * CHUNK), random.randbytes(2 * CHUNK), cluster.direct.boto3()
    cluster.block("create", "swept", "--size", "1MiB")
    with cluster.connect("swept") as disk:
        disk.write(0, old)
        cluster.block("snapshot", "swept@old")
        [pinned] = packs(cluster, "swept")
        disk.write(0, new)
        cluster.block("snapshot", "swept@new")
    [current] = packs(cluster, "swept") - {pinned}
    # What an interrupted checkpoint leaves, and what is not the device's.
    orphan, foreign = f"{pinned[:-9]}ffff.pack", f"{cluster.prefix}swept/notes.txt"
    for key in (orphan, foreign):
        s3.put_object(Bucket=OBJECT_BUCKET, Key=key, Body=b"left over")
    # Deleting a snapshot makes the node find the packs of the others anew.
    cluster.block("delete", "swept@new", "--yes")
    wait_patiently(lambda: orphan not in packs(cluster, "swept"), cluster.describe)
    with cluster.connect("swept@old") as snapshot:
        assert snapshot.read(0, len(old)) == old
    cluster.block("delete", "swept@old", "--yes")
    wait_patiently(lambda: packs(cluster, "swept") == {current}, cluster.describe)
    cluster.block("delete", "swept", "--yes")
    assert set(cluster.objects("swept")) == {f"{cluster.prefix}swept/head", foreign}
    cluster.block("create", "swept", "--size", "1MiB")
    with cluster.connect("swept") as disk:
        assert disk.read(0, CHUNK) == bytes(CHUNK)


def test_writes_wait_within_the_limits_during_an_outage_and_all_reach_the_bucket(cluster, tmp_path):
    node, content, piece = cluster["a"], random.randbytes(48 * MIB), 256 * KIB
    cluster.block("create", "outage", "--size", "48MiB")

    def write_the_rest():
        for offset in range(MIB, len(content), piece):
            writer.write(offset, content[offset : offset + piece])

    with (
        cluster.connect("outage") as writer,
        cluster.connect("outage") as other,
        concurrent.futures.ThreadPoolExecutor(1) as pool,
    ):
        writer.write(0, content[:MIB])
        cluster.block("snapshot", "outage@before")
        assert other.read(0, MIB) == content[:MIB]
        # Another dirty device would take half of the limit.
        wait_until(lambda: metric(cluster, "dirty_bytes") == 0, cluster.describe)
        memory, waits, failures = (
            resident_bytes(node.pid),
            metric(cluster, "write_waits_total"),
            metric(cluster, "origin_failures_total"),
        )
        with cluster.faults({"fault": "refuse"}):
            writing = pool.submit(write_the_rest)
            wait_until(
                lambda: metric(cluster, "write_waits_total") > waits and metric(cluster, "origin_failures_total") > failures + 5,
                cluster.describe,
            )
            # Reads of cached and of dirty data go on, and so do flushes.
            other.flush()
            assert other.read(0, 2 * MIB) == content[: 2 * MIB]
            assert not writing.done()
            assert DIRTY_BYTES / 2 < metric(cluster, "dirty_bytes") <= DIRTY_BYTES
            assert node.metric("nilas_write_back_store_used_bytes") <= DIRTY_BYTES
            # The allowance is for the buffers of the connections and of the store.
            assert resident_bytes(node.pid) - memory < DIRTY_BYTES + 16 * MIB
        writing.result()
    shut_down(cluster)
    cluster.export("outage", tmp_path / "image")
    assert (tmp_path / "image").read_bytes() == content


@pytest.mark.long
@pytest.mark.parametrize("write_bytes", [16 * KIB, CHUNK])
def test_ten_random_overwrites_leave_at_most_two_and_a_half_times_the_size(cluster, write_bytes):
    name, content = f"churn{write_bytes}", bytearray(random.randbytes(32 * MIB))
    cluster.block("create", name, "--size", "32MiB")
    rewritten = metric(cluster, "rewritten_packs_total")
    with cluster.connect(name) as disk:
        for offset in range(0, len(content), MIB):
            disk.write(offset, content[offset : offset + MIB])
        # With repetition, so that old packs keep a few live chunks and only rewriting frees them.
        for offset in random.choices(range(0, len(content), write_bytes), k=10 * len(content) // write_bytes):
            content[offset : offset + write_bytes] = data = random.randbytes(write_bytes)
            disk.write(offset, data)

        def stored_bytes():
            return sum(cluster.objects(name).values())

        wait_until(lambda: metric(cluster, "dirty_bytes") == 0 and stored_bytes() <= 2.5 * len(content), stored_bytes)
    assert metric(cluster, "rewritten_packs_total") > rewritten
    cluster["a"].kill()
    start_again(cluster)
    with cluster.connect(name) as disk:
        assert disk.read(0, len(content)) == content
    cluster.block("delete", name, "--yes")
