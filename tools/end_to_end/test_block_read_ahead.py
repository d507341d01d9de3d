"""What block devices load ahead of their readers, as the origin sees it."""

import errno
import random

import pytest

from lakehouse import nbd
from lakehouse.block import BlockCluster, command
from lakehouse.cluster import origin_bytes, wait_until
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.version import KIB, MIB

pytestmark = pytest.mark.usefixtures("needs_node")

SIZE, STEP = 8 * MIB, 128 * KIB
# Packs of 1 MiB, which only reads bring into the cache.
KEYS = {"block.dirty_bytes": "16MiB", "cache.write_allocate": "off"}
# A read of the origin is rounded to sectors of 64 KiB, and includes checksums.
ROUNDING = 128 * KIB


@pytest.fixture(scope="module")
def cluster(origin, tmp_path_factory):
    with BlockCluster(origin, tmp_path_factory.mktemp("read-ahead"), KEYS) as cluster:
        cluster.form("a")
        yield cluster


def cold_device(cluster, name):
    """Returns its content."""
    content = bytearray(random.randbytes(SIZE))
    command(cluster["a"], "block/create", device=name, size_bytes=SIZE)
    with cluster.connect(name) as disk:
        disk.write(0, content)
    command(cluster["a"], "block/snapshot", device=name, snapshot="cold")
    return content


def fetched(cluster, name):
    packs = [key for key in cluster.objects(name) if key.endswith(".pack")]
    return sum(origin_bytes(cluster.proxy, 0, key) for key in packs)


def scan(disk, start, end):
    return b"".join(disk.read(offset, STEP) for offset in range(start, end, STEP))


def test_later_packs_are_loaded_ahead_of_a_scan_and_only_once(cluster):
    content = cold_device(cluster, "scan")
    with cluster.connect("scan@cold") as disk:
        assert scan(disk, 0, 3 * MIB) == content[: 3 * MIB]
        wait_until(lambda: fetched(cluster, "scan") > 4.5 * MIB, cluster.describe)
        assert fetched(cluster, "scan") <= 6 * MIB + ROUNDING
        assert scan(disk, 3 * MIB, SIZE) == content[3 * MIB :]
    assert fetched(cluster, "scan") <= SIZE + ROUNDING


def test_scattered_reads_fetch_only_their_own_sectors(cluster):
    content, offsets = cold_device(cluster, "scattered"), random.sample(range(0, SIZE, STEP), 20)
    with cluster.connect("scattered") as disk:
        assert all(disk.read(offset, KIB) == content[offset : offset + KIB] for offset in offsets)
    assert fetched(cluster, "scattered") <= len(offsets) * 64 * KIB


def test_concurrent_first_reads_of_a_pack_share_one_head(origin, tmp_path):
    with BlockCluster(origin, tmp_path, KEYS | {"cache.mutable_ttl": None}) as cluster:
        cluster.form("a")
        content = cold_device(cluster, "disk")
        with cluster.connect("disk@cold") as disk, cluster.faults({"fault": "delay", "ms": 500, "method": "HEAD"}):
            mark = cluster.proxy.mark()
            offsets = {disk.submit(nbd.READ, offset, KIB): offset for offset in range(0, MIB, STEP)}
            assert dict(disk.reply() for _ in offsets) == {cookie: content[at : at + KIB] for cookie, at in offsets.items()}
        assert [it["method"] for it in cluster.proxy.since(mark) if it["path"].endswith(".pack")].count("HEAD") == 1


def test_a_scan_sees_changes_to_what_was_loaded_ahead(cluster):
    content = cold_device(cluster, "changed")
    with cluster.connect("changed") as disk:
        scan(disk, 0, 4 * MIB)
        wait_until(lambda: fetched(cluster, "changed") > 6 * MIB, cluster.describe)
        disk.trim(5 * MIB, STEP)
        command(cluster["a"], "block/snapshot", device="changed", snapshot="trimmed")
        disk.write(4 * MIB, b"new")
        content[5 * MIB : 5 * MIB + STEP], content[4 * MIB : 4 * MIB + 3] = bytes(STEP), b"new"
        assert scan(disk, 4 * MIB, SIZE) == content[4 * MIB :]


@pytest.mark.parametrize("export", ["lost", "gone@cold"])
def test_a_missing_pack_ahead_of_a_scan_fails_only_its_own_reads_until_it_is_restored(cluster, export):
    name, s3 = export.split("@")[0], cluster.direct.boto3()
    content = cold_device(cluster, name)
    pack = {"Bucket": OBJECT_BUCKET, "Key": sorted(key for key in cluster.objects(name) if key.endswith(".pack"))[4]}
    stored = s3.get_object(**pack)["Body"].read()
    s3.delete_object(**pack)
    with cluster.connect(export) as disk:
        assert scan(disk, 0, 4 * MIB) == content[: 4 * MIB]
        with pytest.raises(nbd.Failed) as failed:
            disk.read(4 * MIB, STEP)
        assert failed.value.errno == errno.EIO
        s3.put_object(**pack, Body=stored)
        assert scan(disk, 4 * MIB, SIZE) == content[4 * MIB :]


@pytest.mark.long
def test_read_ahead_can_be_turned_off(origin, tmp_path):
    with BlockCluster(origin, tmp_path, KEYS | {"cache.prefetch": False}) as cluster:
        cluster.form("a")
        content = cold_device(cluster, "disk")
        with cluster.connect("disk") as disk:
            assert scan(disk, 0, 4 * MIB) == content[: 4 * MIB]
        assert fetched(cluster, "disk") <= 4 * MIB + ROUNDING
