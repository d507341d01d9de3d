"""Small reads of the cache device: they fetch only their own pages, are promoted when repeated, and are verified."""

import contextlib
import os
import random

import pytest

from conftest import RINGS
from lakehouse.client import Client, target
from lakehouse.device import LEAST, OBJECT_BYTES, Device, bodies, faults, fill, keys, read_all, until_written
from lakehouse.version import MIB, content

pytestmark = pytest.mark.usefixtures("needs_node")

FOLDER = "disk-hits"
OBJECTS = 10
PAGE = 4096
# Memory holds about a fifth of the objects.
ONE_SHARD = {**LEAST, "cache.data_bytes": "12MiB", "disk.data_bytes": "96MiB"}


def damage(file):
    """Changes one byte of every page between the superblock and the journal."""
    with open(file, "r+b", buffering=0) as device:
        for offset in range(MIB, 96 * MIB, MIB):
            pages = bytearray(os.pread(device.fileno(), MIB, offset))
            pages[PAGE - 1 :: PAGE] = bytes(byte ^ 1 for byte in pages[PAGE - 1 :: PAGE])
            os.pwrite(device.fileno(), pages, offset)
        os.fsync(device.fileno())


@pytest.mark.sample("io_uring")
@pytest.mark.parametrize("ring", RINGS)
def test_small_disk_hits_read_only_their_pages_and_never_return_damaged_bytes(ring, proxy, origin, tmp_path):
    fill(origin, FOLDER, objects=OBJECTS)
    objects = [(key, content(number, OBJECT_BYTES)) for number, key in enumerate(keys(FOLDER, OBJECTS))]
    device, rng = Device(proxy, tmp_path, ring, ONE_SHARD), random.Random(1)
    with device.node(shards=1) as node, contextlib.closing(Client(node.endpoint)) as client:
        until_written(node, lambda: read_all(node, FOLDER, objects=OBJECTS), OBJECTS)

        def ranges(count, size):
            return [(*rng.choice(objects), rng.randrange(OBJECT_BYTES - size), size) for _ in range(count)]

        def device_bytes(reads):
            before = node.stats()["disk"]["read_bytes"]
            for key, body, first, size in reads:
                assert client.get(target(key), first, first + size - 1).body == body[first : first + size]
            return node.stats()["disk"]["read_bytes"] - before

        mark = proxy.mark()
        # Whole sectors would be 17 times and twice the bytes sent. Unaligned ranges cannot take less than a page more.
        assert 200 * PAGE < device_bytes(ranges(200, PAGE)) < 200 * 4 * PAGE
        assert 0 < device_bytes(ranges(100, 16 * PAGE)) < 100 * 20 * PAGE
        assert device_bytes(ranges(30, 200_001)) > 0
        device_bytes([(key, body, OBJECT_BYTES - 5, 5) for key, body in objects])
        repeated = ranges(1, PAGE)
        device_bytes(repeated * 3)
        assert device_bytes(repeated) == 0
        assert not bodies(proxy, mark)

        damage(device.file)
        device_bytes(ranges(50, PAGE))
        assert faults(node)["damaged"] > 0
