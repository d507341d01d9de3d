"""Two ordinary events in a row lose no acknowledged write, and planned work leaves no unresolved attempt."""

import json
import random
import secrets
import signal
import time
import uuid

import pytest

from lakehouse.cli import admin, nilas
from lakehouse.client import target
from lakehouse.cluster import wait_until
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.write_back import WriteBackCluster, delayed_uploads, refused_uploads

pytestmark = pytest.mark.usefixtures("needs_node")

PREFIX = "recovery/"
PAGE_BYTES = 4096
# How long a request that waits for a flush takes to fail.
FLUSH_SECONDS_MAX = 30
KEYS = {"cluster.warm_window": "1s", "server.shards": 1}


@pytest.fixture(scope="module")
def pair(origin, tmp_path_factory):
    """Each test leaves both nodes healthy."""
    with WriteBackCluster(origin, tmp_path_factory.mktemp("pair"), KEYS | {"write_back.stop_timeout": "2s"}) as cluster:
        cluster.form("a", "b")
        cluster.enable(f"{OBJECT_BUCKET}/{PREFIX}")
        yield cluster


@pytest.fixture()
def folder():
    return f"{PREFIX}{uuid.uuid4().hex}/"


def write_objects(cluster, folder, count=24):
    """Writes until so many objects are written back. Others are relayed for a while after a recovery."""
    wait_until(lambda: cluster["a"].ask("GET", f"{folder}absent").status == 404, cluster.describe)
    objects = {f"{folder}{number}": random.randbytes([1_000, 100_000][number % 2]) for number in range(count)}
    for key, body in objects.items():
        wait_until(lambda key=key, body=body: cluster["a"].ask("PUT", key, body=body).status == 200, cluster.describe)
    assert not any(map(cluster.at_origin, objects))
    return objects


def assert_uploaded(cluster, objects):
    cluster.wait_for(lambda report: not report["unavailable_partitions"])
    cluster.flush()
    assert [key for key, body in objects.items() if cluster.at_origin(key) != body] == []


def wait_until_alone(cluster, name):
    def replicas(log):
        return [replica["node"] for replica in log["active"]["replicas"]]

    wait_until(lambda: all(replicas(log) == [name] for log in cluster.logs().values()), cluster.describe)


def erase_end_of_log(store, length):
    with store.open("r+b") as file:
        written = len(file.read(64 << 20).rstrip(b"\0"))
        file.seek(written + -written % PAGE_BYTES - length)
        file.write(bytes(length))


@pytest.mark.long
def test_the_last_full_copies_outlast_a_node_that_took_over_alone_and_lost_its_store(pair, folder):
    overwritten = f"{folder}overwritten"
    with pair.faults(*refused_uploads(f"{folder}held/"), *refused_uploads(overwritten)):
        objects = write_objects(pair, f"{folder}held/")
        # Alone in its partition, so that it can be uploaded and replaced while the others stay dirty.
        taken = {pair.partition(key) for key in objects}
        overwritten = next(key for n in range(999) if pair.partition(key := f"{overwritten}{n}") not in taken)
        pair["a"].write(overwritten, b"old")
        assert pair["a"].stop() == 0
        wait_until_alone(pair, "b")
        pair.proxy.play(*refused_uploads(f"{folder}held/"))
        pair["b"].write(overwritten, b"new")
        pair.wipe("b")
    pair.restart("a")
    pair.restart("b")
    pair.wait_until_healthy()
    assert_uploaded(pair, objects | {overwritten: b"new"})


def test_a_store_with_a_damaged_end_does_not_win_even_if_it_starts_first(pair, folder):
    with pair.faults(*refused_uploads(folder)):
        objects = write_objects(pair, folder)
        for node in pair:
            node.signal(signal.SIGSTOP)
        for node in pair:
            node.kill()
        erase_end_of_log(pair.store("b"), 512 << 10)
        pair.restart("b")
        wait_until(lambda: "the write-back store has failed" in pair["b"].text(), pair.describe)
        pair.restart("a")
        pair.form()
    assert_uploaded(pair, objects)
    pair.wipe("b")
    pair.restart("b")
    pair.wait_until_healthy()


@pytest.mark.long
def test_accept_loss_says_what_it_loses_and_uses_the_records_of_a_damaged_store(origin, tmp_path, folder):
    with WriteBackCluster(origin, tmp_path, KEYS) as cluster:
        cluster.form("a")
        cluster.enable(f"{OBJECT_BUCKET}/{PREFIX}", options=("--tolerate", 0))
        with cluster.faults(*refused_uploads(folder)):
            early = write_objects(cluster, f"{folder}early/", 8)
            cluster["a"].write(f"{folder}late", bytes([1]) * (2 << 20))
            cluster["a"].kill()
        erase_end_of_log(cluster.store("a"), 1 << 20)
        cluster.restart("a")
        cluster.form("b")
        cluster.wait_for(lambda report: sorted(store["state"] for store in report["stores"]) == ["failed", "ok"])
        assert "continue from the copy on a" in cluster.command("accept-loss", "--yes").stderr
        assert_uploaded(cluster, early)


@pytest.mark.long
def test_accept_loss_is_refused_on_a_node_that_is_cut_off_from_running_members(origin, tmp_path, folder):
    with WriteBackCluster(origin, tmp_path, KEYS) as cluster:
        cluster.form("a", "b")
        cluster.enable(f"{OBJECT_BUCKET}/{PREFIX}")
        with cluster.faults(*refused_uploads(folder)):
            objects = write_objects(cluster, folder, 8)
            cluster.secret = secrets.token_hex(32)
            outsider = cluster.start("c")
            del cluster.members["c"]

            def knows_the_layout():
                done = nilas("write-back", "status", "--json", admin(outsider), status=None)
                return done.returncode == 0 and json.loads(done.stdout)["unavailable_partitions"]

            wait_until(knows_the_layout, outsider.text)
            refused = nilas("write-back", "accept-loss", "--yes", admin(outsider), status=1)
            assert "a and b are intact and running" in refused.stderr
        assert_uploaded(cluster, objects)


@pytest.mark.long
def test_a_relayed_write_to_a_key_on_hold_fails_at_once(origin, tmp_path, folder):
    with WriteBackCluster(origin, tmp_path, KEYS | {"cache.ambiguous_write_hold": "15m"}) as cluster:
        [node], key = cluster.form("a"), f"{folder}held"
        cluster.enable(f"{OBJECT_BUCKET}/{PREFIX}", options=("--tolerate", 0))
        with cluster.faults({"fault": "status", "status": 500, "code": "InternalError", "method": "PUT", "path": target(key)}):
            node.write(key, b"first")
            cluster.wait_for(lambda report: report["backlog"]["unresolved"])
        started = time.monotonic()
        assert node.ask("PUT", key, {"If-None-Match": "*"}, b"relayed").status == 503
        assert time.monotonic() - started < FLUSH_SECONDS_MAX


@pytest.mark.long
def test_a_stop_lets_uploads_end_and_a_drain_of_all_nodes_empties_and_stops_them(origin, tmp_path, folder):
    with WriteBackCluster(origin, tmp_path, KEYS | {"cache.ambiguous_write_hold": "15m"}) as cluster:
        cluster.form("a", "b", "c")
        cluster.enable(f"{OBJECT_BUCKET}/{PREFIX}")
        with cluster.faults(*delayed_uploads(folder, 2000)):
            objects = {f"{folder}{number}": b"first" for number in range(16)}
            for key, body in objects.items():
                cluster["b"].write(key, body)
            assert cluster["a"].stop() == 0
            cluster.restart("a")
            cluster.wait_until_healthy()
            assert cluster.report()["backlog"]["unresolved"] == 0
            objects = dict.fromkeys(objects, b"second")
            for key, body in objects.items():
                cluster["b"].write(key, body)
            with cluster.faults(*refused_uploads(f"{folder}late")):
                cluster["b"].write(f"{folder}late", b"late")
                for node in cluster:
                    nilas("cluster", "drain", admin(node))
                wait_until(lambda: all("the stopping node waits" in node.text() for node in cluster), cluster.describe)
                cluster.wait_for(lambda report: report["backlog"]["dirty_keys"] == 1)
                assert any(log["active"] for log in cluster.logs().values())
            wait_until(lambda: not cluster.running(), cluster.describe)
        assert {cluster.at_origin(key) for key in objects} == {b"second"}
        # Nothing depends on the old stores.
        for name in "abc":
            cluster.store(name).unlink()
            cluster.restart(name)
        cluster.wait_until_healthy()
        assert cluster["c"].read(f"{folder}0") == b"second"
