"""The last of three nodes keeps serving, and the lost ones serve nothing stale after they return.

The nodes have the default `cluster.peer_timeout`. The time limits are those that docs/CLUSTER.md promises.
"""

import contextlib
import functools
import signal
import time

import pytest

from conftest import RINGS
from lakehouse.client import put
from lakehouse.cluster import KINDS, Cluster, body_of, concurrently, under_load, wait_until
from lakehouse.device import LEAST
from lakehouse.private_network import dropped_packets, private_network
from lakehouse.process import suspend
from lakehouse.seaweed import Seaweed

pytestmark = pytest.mark.usefixtures("needs_node")

REQUEST_SECONDS_MAX = 3
DEAD_SECONDS_MAX = 10
PAUSE_SECONDS = 0.05
LOST = ["b", "c"]


def start(cluster, name):
    """With a cache device, a killed node returns with its old mappings."""
    device = cluster.folder / f"device-{name}"
    device.mkdir(parents=True, exist_ok=True)
    cluster.start(name, {"disk.path": device, **LEAST})


@contextlib.contextmanager
def killed(cluster):
    for name in LOST:
        cluster[name].kill()
    yield
    for name in LOST:
        start(cluster, name)


@contextlib.contextmanager
def stopped(cluster):
    for name in LOST:
        suspend(cluster[name].pid)
    yield
    for name in LOST:
        cluster[name].signal(signal.SIGCONT)


def partitioned(cluster):
    # All nodes dial from 127.0.0.1, so the survivor's peer port has to be cut off too.
    return dropped_packets([node.peer_port for node in cluster])


def ask_in_time(node, method, key, body=None):
    response = node.ask(method, key, body=body)
    assert response.seconds < REQUEST_SECONDS_MAX, (method, key, response.seconds)
    return response


def lose_two_nodes(lose, origin, folder, ring):
    prefix = f"cluster-lost/{lose.__name__}"
    with Cluster(origin, folder / lose.__name__, {"cluster.peer_timeout": None}, ring=ring) as cluster:
        for name in ("a", *LOST):
            start(cluster, name)
        cluster.form()
        survivor = cluster["a"]
        keys = {use: [cluster.key_owned_by(name, f"{prefix}/{use}", kind) for name in "abc" for kind in KINDS] for use in "rwl"}
        cold, written, late = keys.values()
        for key in cold + written + late:
            put(origin, key, b"old")
        assert {node.read(key) for node in cluster for key in written + late} == {b"old"}
        expected = dict.fromkeys(written + late, b"old")

        def read(number):
            assert body_of(ask_in_time(survivor, "GET", cold[-1 - number % len(cold)])) == b"old"
            time.sleep(PAUSE_SECONDS)

        def write(number, keys=written):
            key = keys[number % len(keys)]
            expected[key] = None if number % 5 == 3 else b"new %d" % number
            assert ask_in_time(survivor, "PUT" if expected[key] else "DELETE", key, expected[key]).status in (200, 204)
            assert body_of(ask_in_time(survivor, "GET", key)) == expected[key]
            time.sleep(PAUSE_SECONDS)

        lost_at = time.monotonic()
        with lose(cluster), under_load(read, write) as wait_for_progress:
            wait_until(lambda: survivor.states() == {"a": "active", "b": "dead", "c": "dead"}, cluster.describe)
            assert time.monotonic() - lost_at < DEAD_SECONDS_MAX, lose.__name__
            # These writes are sent to no peer at all.
            for number in range(len(late)):
                write(number, late)
            wait_for_progress()
        cluster.form()
        assert b"old" not in expected.values()
        for name in LOST:
            assert {key: cluster[name].read(key) for key in expected} == expected, (lose.__name__, name)


@pytest.mark.alone
@pytest.mark.parametrize("ring", RINGS)
def test_the_third_node_serves_while_two_are_killed_stopped_or_partitioned(ring, tmp_path):
    """Three clusters run at once, because each mostly waits for its failure detector."""
    with private_network(), contextlib.ExitStack() as stack:
        seaweed = Seaweed(tmp_path / "seaweed")
        stack.callback(seaweed.stop)
        losses = (killed, stopped, partitioned)
        concurrently(*(functools.partial(lose_two_nodes, lose, seaweed.endpoint, tmp_path, ring) for lose in losses))
