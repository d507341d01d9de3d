"""Keys that move to another node, and nodes that move to another address, do not go back to the origin."""

import random

import pytest

from conftest import RINGS
from lakehouse.cli import admin, nilas
from lakehouse.client import put
from lakehouse.cluster import KINDS, Cluster, origin_bytes, wait_until
from lakehouse.device import LEAST, until_nothing_is_written
from lakehouse.version import KIB, MIB, content

pytestmark = pytest.mark.usefixtures("needs_node")

REFETCHED_SHARE_MAX = 0.05


def fill(origin, prefix, lengths):
    objects = {f"{prefix}/{number}.{KINDS[number % 2]}": content(number, length) for number, length in enumerate(lengths)}
    for key, body in objects.items():
        put(origin, key, body)
    return objects


@pytest.fixture(scope="module")
def objects(origin):
    return fill(origin, "cluster-warmth", [2 * MIB + 99 if number % 5 == 0 else 100 * KIB for number in range(36)])


def read_at_owners(cluster, objects):
    """Leaves no replicas, which would hide a move. Returns the owner of each key."""
    asked = next(iter(cluster))
    owners = {key: asked.owner(key) for key in objects}
    for key, body in objects.items():
        assert cluster[owners[key]].read(key) == body, key
    return owners


def assert_moved_warm(cluster, objects, proxy, before):
    mark = proxy.mark()
    after = read_at_owners(cluster, objects)
    moved = [key for key in objects if before[key] != after[key]]
    assert len(moved) > len(objects) / 8
    assert origin_bytes(proxy, mark) <= REFETCHED_SHARE_MAX * sum(len(objects[key]) for key in moved), proxy.since(mark)
    return after, moved


@pytest.mark.parametrize("ring", RINGS)
def test_keys_stay_warm_after_a_join_and_after_a_drain(ring, objects, proxy, tmp_path):
    with Cluster(proxy.endpoint, tmp_path, ring=ring) as cluster:
        _, drained = cluster.form("a", "b")
        first = read_at_owners(cluster, objects)

        cluster.form("c")
        second, moved = assert_moved_warm(cluster, objects, proxy, first)
        assert {second[key] for key in moved} == {"c"}

        nilas("cluster", "drain", admin(drained))
        assert drained.is_running() and not drained.is_ready()
        wait_until(lambda: all(node.states()["b"] == "draining" for node in cluster), cluster.describe)
        _, moved = assert_moved_warm(cluster, objects, proxy, second)
        assert moved == [key for key in objects if second[key] == "b"]

        # Another node shows the end of a drain, since the reads above could outlast a short window.
        assert cluster.members.pop("b").stop() == 0
        drained = cluster.start("d", {"cluster.warm_window": "1s"})
        cluster.form()
        nilas("cluster", "drain", admin(drained))
        wait_until(lambda: not drained.is_running(), cluster.describe)
        assert drained.stop() == 0
        wait_until(lambda: cluster["a"].states() == {"a": "active", "c": "active"}, cluster.describe)


@pytest.mark.parametrize("ring", RINGS)
def test_a_node_that_restarts_on_a_new_address_keeps_its_keys_and_its_bytes(ring, objects, proxy, tmp_path):
    device = {"disk.path": tmp_path, **LEAST}
    with Cluster(proxy.endpoint, tmp_path, {"cluster.weight": 1}, ring=ring) as cluster:
        other, old = cluster.start("a"), cluster.start("b", device)
        cluster.form()
        owners = read_at_owners(cluster, objects)
        held = sum(len(body) for key, body in objects.items() if owners[key] == "b")
        wait_until(lambda: old.stats()["disk"]["written_bytes"] >= held > 0, cluster.describe)
        assert old.stop() == 0

        mark = proxy.mark()
        new = cluster.start("b", device)
        cluster.form()
        assert {it["name"]: it["address"] for it in other.status()["members"]}["b"] == new.address != old.address
        assert {key: other.owner(key) for key in objects} == owners
        assert all(other.read(key) == body for key, body in objects.items())
        assert origin_bytes(proxy, mark, "/cluster-warmth/") == 0, proxy.since(mark)


@pytest.mark.long
@pytest.mark.parametrize("tier", ["memory", "disk"])
def test_three_nodes_hold_twice_the_capacity_of_one(tier, origin, proxy, tmp_path):
    capacity_mib, passes = 256, 3
    # Partly filled and spare segments take a fifth of such a device; see `nilas inspect --segments`.
    disk = {**LEAST, "cache.data_bytes": "48MiB", "disk.data_bytes": f"{capacity_mib * 5 // 4}MiB"}
    objects = fill(origin, f"cluster-capacity/{tier}", [MIB] * 2 * capacity_mib)
    choices = random.Random(1)

    def read_all():
        """In random order, each through a random node."""
        for key in choices.sample(list(objects), len(objects)):
            assert choices.choice(list(cluster)).read(key) == objects[key], key

    with Cluster(proxy.endpoint, tmp_path) as cluster:
        for name in "abc":
            (tmp_path / name).mkdir()
            tiers = {"memory": {"cache.data_bytes": f"{capacity_mib}MiB"}, "disk": {"disk.path": tmp_path / name, **disk}}
            cluster.start(name, tiers[tier])
        cluster.form()
        for _ in range(passes):
            read_all()
        if tier == "disk":
            for node in cluster:
                until_nothing_is_written(node)
        mark = proxy.mark()
        for _ in range(passes):
            read_all()
        from_cluster = 1 - origin_bytes(proxy, mark) / (passes * len(objects) * MIB)
        print(f"{tier}: {from_cluster:.1%} of the bytes came from the cluster")
        assert from_cluster >= 0.95
