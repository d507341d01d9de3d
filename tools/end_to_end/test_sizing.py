"""The estimate of what other cache sizes would fetch, against the origin's own counts. test_day.py checks it on a working day."""

import random
import re

import pytest

from lakehouse import device
from lakehouse.cli import admin, nilas, nilas_json
from lakehouse.client import Client, until
from lakehouse.cluster import Cluster
from lakehouse.large_node.origin import BUCKET, Origin
from lakehouse.monitoring import SECONDS_MAX
from lakehouse.node import NO_PREFETCH, Node
from lakehouse.version import MIB

pytestmark = pytest.mark.usefixtures("needs_node")

SECTOR = 64 << 10
KEYS = NO_PREFETCH | {"cache.immutable_globs": ["**"], "cache.data_bytes": "32MiB", "cache.eviction": "lru"}


@pytest.fixture
def origin():
    origin = Origin()
    yield origin
    origin.stop()


def store(origin, count, size):
    paths = [f"/{BUCKET}/{size}/{number}" for number in range(count)]
    origin.add(paths, bytes(size))
    return paths


def read(node, paths):
    client = Client(node.endpoint)
    assert {client.get(path).status for path in paths} == {200}
    client.close()


def origin_mib(estimate):
    return [round(point["origin_bytes"] / MIB) for point in estimate["sizes"]]


def test_a_loop_is_fetched_again_only_at_the_sizes_that_it_does_not_fit(origin, tmp_path):
    node, paths = Node(origin.endpoint, tmp_path, KEYS), store(origin, 48, MIB)
    assert "FROM ORIGIN" not in nilas("status", admin(node)).stdout
    read(node, paths * 3)
    estimate = nilas_json("status", admin(node))["total"]["size_estimate"]
    assert (estimate["tier"], estimate["served_bytes"], estimate["first_read_bytes"]) == ("memory", 144 * MIB, 48 * MIB)
    assert [point["size_bytes"] / MIB for point in estimate["sizes"]] == [8, 16, 32, 64, 128]
    assert origin_mib(estimate) == [144, 144, 144, 48, 48]
    text = nilas("status", admin(node)).stdout
    assert re.search(r"^now +32 MiB +144 MiB +0.0 % +\|\.{13}#{27}\nx2 +64 MiB +48 MiB +66.7 % +\|\.{13}$", text, re.MULTILINE), text
    assert node.stop() == 0


def test_hot_small_reads_count_on_every_shard_and_keep_their_block(origin, tmp_path):
    node, (hot, *others) = Node(origin.endpoint, tmp_path, KEYS | {"cache.eviction": "s3-fifo"}), store(origin, 201, MIB)
    # Two connections, so that one of them is served from a replica.
    clients = [Client(node.endpoint) for _ in range(2)]
    for scan in (others[:100], others[100:]):
        assert all(client.get(hot, 0, 4095).status == 206 for _ in range(200) for client in clients)
        read(node, scan)
    estimate = node.stats()["size_estimate"]
    assert estimate["served_bytes"] == 800 * 4096 + 200 * MIB and estimate["dropped_samples"] == 0
    assert {point["origin_bytes"] for point in estimate["sizes"]} == {200 * MIB + SECTOR}
    assert node.stop() == 0


def test_a_first_trial_with_a_large_cache_is_exact(origin, tmp_path):
    node = Node(origin.endpoint, tmp_path, KEYS | {"cache.data_bytes": "2GiB"})
    read(node, store(origin, 7, MIB) * 2)
    assert origin_mib(node.stats()["size_estimate"]) == [7] * 5
    assert node.stop() == 0


@pytest.mark.long
def test_a_sample_of_the_blocks_predicts_a_real_run_at_half_the_size(origin, tmp_path):
    paths, chance, runs = store(origin, 2000, MIB), random.Random(1), []
    reads = [paths[int(len(paths) * chance.random() ** 2)] for _ in range(8000)]
    for size in (1024, 512):
        keys = KEYS | {"cache.block_bytes": "1MiB", "cache.data_bytes": f"{size}MiB", "cache.eviction": "s3-fifo"}
        node, before = Node(origin.endpoint, tmp_path / str(size), keys), origin.requested_bytes(paths)
        read(node, reads)
        runs.append((node.stats()["size_estimate"], origin.requested_bytes(paths) - before))
        assert node.stop() == 0
    (estimate, _), (_, real_bytes) = runs
    assert estimate["sampled_share"] < 0.5
    # The sample depends on the origin's port. Its standard error is about two points here.
    assert estimate["sizes"][1]["origin_bytes"] == pytest.approx(real_bytes, abs=0.07 * len(reads) * MIB)


def test_what_a_device_keeps_over_a_restart_costs_nothing(origin, tmp_path):
    keys = KEYS | device.LEAST | {"disk.path": tmp_path, "cache.mutable_ttl": "5s"}
    node, paths = Node(origin.endpoint, tmp_path, keys, shards=1), store(origin, 32, MIB)
    until("the device is ready", lambda: device.is_recovered(node), SECONDS_MAX)
    read(node, paths)
    assert origin_mib(node.stats()["size_estimate"]) == [32] * 5
    assert node.stop() == 0
    node.start_again()
    until("the device is ready", lambda: device.is_recovered(node), SECONDS_MAX)
    read(node, paths * 2)
    estimate = node.stats()["size_estimate"]
    assert (estimate["tier"], estimate["first_read_bytes"], origin.requested_bytes(paths)) == ("disk", 0, 32 * MIB)
    assert origin_mib(estimate)[0] > 0 and origin_mib(estimate)[2:] == [0, 0, 0]
    assert node.stop() == 0


def test_the_estimates_of_a_cluster_add_up_to_what_the_origin_sent(origin, tmp_path):
    paths = store(origin, 20, MIB)
    with Cluster(origin.endpoint, tmp_path, KEYS | {"cache.data_bytes": "128MiB"}, shards=1) as cluster:
        members = cluster.form("a", "b")
        for member in members * 2:
            read(member, paths)
        estimate = nilas_json("status", admin(*members))["total"]["size_estimate"]
        assert (estimate["served_bytes"], estimate["sizes"][2]["size_bytes"]) == (80 * MIB, 256 * MIB)
        assert origin_mib(estimate) == [origin.requested_bytes(paths) / MIB] * 5 == [20] * 5


def test_the_estimate_can_be_turned_off(origin, tmp_path):
    node = Node(origin.endpoint, tmp_path, KEYS | {"monitoring.size_estimate": False})
    read(node, store(origin, 1, MIB))
    assert nilas_json("status", admin(node))["total"]["size_estimate"] is None
    assert node.stop() == 0
