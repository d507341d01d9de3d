"""Four nodes take mixed operations while one at a time is stopped, killed or wiped.

The history of each key must be linearizable, with the bucket's final content as its last read. The long case runs for
NILAS_WRITE_BACK_SECONDS (default: an hour). The nodes have the default `cluster.peer_timeout`.
"""

import collections
import contextlib
import dataclasses
import functools
import itertools
import os
import random
import signal
import time

import pytest

from lakehouse.cluster import body_of, concurrently, under_load, wait_until
from lakehouse.linearizability import INDETERMINATE, Operation, explain, first_violation
from lakehouse.mixed_load import WEIGHTS, MixedLoad
from lakehouse.process import suspend
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.selection import sizes
from lakehouse.write_back import NAMES, WriteBackCluster, delayed_uploads, refused_uploads

pytestmark = pytest.mark.usefixtures("needs_node")

LONG_SECONDS = float(os.environ.get("NILAS_WRITE_BACK_SECONDS", "3600"))
# A takeover takes about 6 s, also on a busy machine, so the test can run beside others.
READABLE_SECONDS_MAX = 15
PUT_TRIES_MAX = 3
KEYS = {
    "cluster.peer_timeout": None,
    # A stopped node completes its requests when it continues, and a request must take effect within the hold.
    "cache.ambiguous_write_hold": f"{READABLE_SECONDS_MAX}s",
}
# The keys under "held/" stay dirty for a whole round. Those of the mixed load are dirty most of the time.
FAULTS = [*refused_uploads("failures/held/"), *delayed_uploads("failures/mixed/", 200)]


@dataclasses.dataclass
class Pace:
    """A round has one failure of each kind. `calm_rounds` are the operations of each client between two failures."""

    seconds: float
    pause_seconds: float
    calm_rounds: int


@contextlib.contextmanager
def stopped(cluster, name):
    suspend(cluster[name].pid)
    try:
        yield
    finally:
        cluster[name].signal(signal.SIGCONT)


@contextlib.contextmanager
def killed(cluster, name):
    cluster[name].kill()
    yield
    cluster.restart(name)


@contextlib.contextmanager
def wiped(cluster, name):
    """The node returns at once, so its peers never see it dead."""
    cluster.wipe(name)
    cluster.restart(name)
    yield


def write_with_retries(node, key, body):
    """A PUT may get 503 when its partition moves back to a node that has returned."""
    for _ in range(PUT_TRIES_MAX):
        if (response := node.ask("PUT", key, body=body)).status != 503:
            break
    assert response.status == 200, response


def write_held_keys(cluster, victim, prefix):
    """Dirty keys of both kinds, of which the victim owns several."""
    node, held = cluster[victim], {}
    owned = node.metric("nilas_write_back_dirty_keys")
    while len(held) < 16 or node.metric("nilas_write_back_dirty_keys") < owned + 4:
        assert len(held) < 400, cluster.describe()
        for length in [1_000, 100_000] * 4:
            key = f"{prefix}/{len(held)}.mutable"
            held[key] = random.randbytes(length)
            write_with_retries(node, key, held[key])
    return held


def read_in_time(node, key, body, deadline):
    while (response := node.ask("GET", key)).status == 503 and time.monotonic() < deadline:
        time.sleep(0.1)
    assert time.monotonic() < deadline, f"{key} was not readable within {READABLE_SECONDS_MAX} s: {response}"
    assert body_of(response) == body, key


def fail_one_node(cluster, fail, victim, held):
    """Returns the seconds until all held keys had been read through the other nodes."""
    survivors = itertools.cycle(node for name, node in cluster.members.items() if name != victim)
    failed_at = time.monotonic()
    with fail(cluster, victim):
        deadline = failed_at + READABLE_SECONDS_MAX
        concurrently(*(functools.partial(read_in_time, next(survivors), *each, deadline) for each in held.items()))
        seconds = time.monotonic() - failed_at
    cluster.wait_until_healthy()
    return seconds


def run_round(cluster, number, pace):
    """Returns the load with its histories, and the keys that stayed dirty throughout."""
    # Each node must own partitions again.
    cluster.wait_for(lambda report: not report["degraded_partitions"])
    load, held = MixedLoad(cluster, f"failures/mixed/{number}", 8, pace.pause_seconds), {}
    clients = [functools.partial(load.step, name) for name in NAMES * 3]
    with cluster.faults(*FAULTS), under_load(*clients) as wait_for_progress:
        for fail, victim in zip((stopped, killed, wiped), random.sample(NAMES, 3)):
            done = load.acknowledged.total()
            wait_until(lambda done=done: load.acknowledged.total() > done + pace.calm_rounds * len(clients), cluster.describe)
            held |= write_held_keys(cluster, victim, f"failures/held/{number}/{fail.__name__}")
            seconds = fail_one_node(cluster, fail, victim, held)
            print(f"round {number}: {victim} {fail.__name__}, {len(held)} dirty keys readable after {seconds:.1f} s", flush=True)
        assert not any(cluster.at_origin(key) for key in held)
        wait_for_progress()
    cluster.flush()
    cluster.wait_until_clean()
    assert all(load.run("get", name, key) for name in NAMES for key in load.histories), cluster.describe()
    return load, held


def check_against_bucket(cluster, load):
    for key, history in load.histories.items():
        start = time.monotonic()
        load.observe(key, cluster.at_origin(key), start, "at the origin")
        violation = first_violation(history)
        assert not violation, f"{key}: {explain(history, violation)}"


def assert_a_stale_read_would_be_noticed(load):
    """Even among the indeterminate operations of a real history."""
    history = max(load.histories.values(), key=len)
    writes = [each for each in history if each.is_write and each.end != INDETERMINATE]
    oldest = min((each for each in writes if each.value), key=lambda each: each.end)
    stale = Operation(False, oldest.value, time.monotonic(), time.monotonic())
    assert first_violation([*history, stale]) is stale


@pytest.mark.timeout(LONG_SECONDS + 600)
@sizes("pace", Pace(0, 0.05, 10), Pace(LONG_SECONDS, 0.5, 10))
def test_histories_are_linearizable_and_dirty_keys_readable_while_nodes_fail(pace, origin, tmp_path):
    loads, ends_at = [], time.monotonic() + pace.seconds
    with WriteBackCluster(origin, tmp_path, KEYS) as cluster:
        cluster.form(*NAMES)
        cluster.enable(f"{OBJECT_BUCKET}/failures/")
        while not loads or time.monotonic() < ends_at:
            load, held = run_round(cluster, f"{cluster.layout_key[-8:]}-{len(loads)}", pace)
            loads.append(load)
            assert [key for key, body in held.items() if cluster.at_origin(key) != body] == []
            check_against_bucket(cluster, load)
            assert_a_stale_read_would_be_noticed(load)
        assert cluster.total("takeovers_total") and cluster.total("repairs_total") and cluster.total("completions_total")
    # No late upload has changed the keys of an earlier round.
    for load in loads:
        check_against_bucket(cluster, load)
    acknowledged = sum((load.acknowledged for load in loads), collections.Counter())
    failed = sum(load.failed.total() for load in loads)
    print(f"{3 * len(loads)} failures; {acknowledged.total()} operations acknowledged, {failed} not: {dict(acknowledged)}")
    assert set(acknowledged) == set(WEIGHTS) and failed < acknowledged.total() / 4
