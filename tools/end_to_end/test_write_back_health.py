"""A member that responds but cannot work gives up its logs, and the status knows which losses are survived."""

import contextlib
import random
import uuid

import pytest

from lakehouse import machine, programs
from lakehouse.cluster import wait_patiently, wait_until
from lakehouse.process import Child
from lakehouse.seaweed import OBJECT_BUCKET, READER_ACCESS_KEY
from lakehouse.write_back import WriteBackCluster, refused_uploads

pytestmark = pytest.mark.usefixtures("needs_node")

KEYS = {"server.shards": 1}
HOUR_MICROSECONDS = 3600 * 10**6


@pytest.fixture()
def folder():
    return f"health/{uuid.uuid4().hex}/"


def write_dirty(cluster, node, folder):
    objects = {f"{folder}{number}": random.randbytes([1_000, 100_000][number % 2]) for number in range(32)}
    for key, body in objects.items():
        wait_until(lambda key=key, body=body: node.ask("PUT", key, body=body).status == 200, cluster.describe)
    assert not any(map(cluster.at_origin, objects))
    return objects


def assert_uploaded(cluster, objects):
    cluster.flush()
    assert [key for key, body in objects.items() if cluster.at_origin(key) != body] == []


def store_states(cluster):
    return {store["node"]: store["state"] for store in cluster.report()["stores"]}


def wait_until_replaced(cluster, name):
    def is_replaced():
        replicas = {replica["node"] for log in cluster.logs().values() for replica in log["active"]["replicas"]}
        return name not in replicas and cluster.report()["is_redundancy_complete"]

    wait_patiently(is_replaced, cluster.describe)


@contextlib.contextmanager
def hung_syncs(node):
    """For a node on epoll, whose syncs are system calls of their own."""
    machine.require_tracing()
    inject = f"inject=fdatasync,fsync:delay_enter={HOUR_MICROSECONDS}"
    command = [programs.debian("strace"), "-f", "-e", "trace=fdatasync,fsync", "-e", inject, "-p", node.pid]
    with Child("strace", command, node.folder / "strace.log") as strace:
        wait_until(lambda: "sync(" in strace.text(), strace.text)
        try:
            yield
        finally:
            strace.process.kill()


def test_a_hung_store_is_reported_and_replaced_and_returns_when_it_wakes(origin, tmp_path, folder):
    with WriteBackCluster(origin, tmp_path, KEYS) as cluster:
        cluster.form("a", "b")
        hung = cluster.start("c", ring="epoll")
        cluster.form()
        cluster.enable(f"{OBJECT_BUCKET}/{folder}")
        with cluster.faults(*refused_uploads(folder)):
            objects = write_dirty(cluster, cluster["a"], folder)
            with hung_syncs(hung):
                assert not cluster.report()["is_redundancy_complete"]
                wait_until_replaced(cluster, "c")
                assert store_states(cluster)["c"] == "hung" and not hung.is_ready()
                assert hung.metric("nilas_write_back_store_failed") == 1
                assert "The store of c hangs" in cluster.command("status", status=None).stdout
        cluster.wait_until_healthy()
        assert store_states(cluster)["c"] == "ok"
        assert_uploaded(cluster, objects)


@pytest.mark.long
def test_a_member_without_the_origin_gives_up_its_partitions(origin, tmp_path, folder):
    with WriteBackCluster(origin, tmp_path, KEYS) as cluster:
        cluster.form("a", "b", "c")
        cluster.enable(f"{OBJECT_BUCKET}/{folder}")
        with cluster.faults(*refused_uploads(folder)):
            objects = write_dirty(cluster, cluster["a"], folder)
            cluster["c"].kill()
            cluster.start("c", {"origin.secret_key": "expired"}, cluster["c"].peer_port)
        wait_until_replaced(cluster, "c")
        wait_until(lambda: store_states(cluster).get("c") == "no_origin", cluster.describe)
        assert not cluster["c"].is_ready()
        assert "Member c does not reach the origin" in cluster.command("status", status=None).stdout
        assert_uploaded(cluster, objects)


@pytest.mark.long
def test_a_member_that_may_only_read_gives_up_its_partitions(origin, tmp_path, folder):
    with WriteBackCluster(origin, tmp_path, KEYS) as cluster:
        cluster.form("a", "b", "c")
        cluster.enable(f"{OBJECT_BUCKET}/{folder}")
        with cluster.faults(*refused_uploads(folder)):
            objects = write_dirty(cluster, cluster["a"], folder)
            cluster["c"].kill()
            cluster.start("c", {"origin.access_key": READER_ACCESS_KEY}, cluster["c"].peer_port)
        wait_until_replaced(cluster, "c")
        assert store_states(cluster)["c"] == "no_origin" and not cluster["c"].is_ready()
        assert_uploaded(cluster, objects)


def test_a_key_that_is_refused_to_all_members_moves_nothing(origin, tmp_path, folder):
    with WriteBackCluster(origin, tmp_path, KEYS) as cluster:
        cluster.form("a", "b")
        cluster.enable(f"{OBJECT_BUCKET}/{folder}")
        before, mark = cluster.logs(), cluster.proxy.mark()
        denied = {"fault": "status", "status": 403, "code": "AccessDenied", "method": "PUT", "prefix": f"/{OBJECT_BUCKET}/{folder}denied"}
        with cluster.faults(denied):
            cluster["a"].write(f"{folder}denied", b"data")

            def has_tested():
                return any(it["status"] in (404, 412) and ".nilas-probe-" in it["path"] for it in cluster.proxy.since(mark))

            wait_until(has_tested, cluster.describe)
            assert set(store_states(cluster).values()) == {"ok"} and cluster.logs() == before
        assert_uploaded(cluster, {f"{folder}denied": b"data"})


@pytest.mark.long
def test_dirty_objects_survive_a_zone_once_the_status_says_so(origin, tmp_path, folder):
    with WriteBackCluster(origin, tmp_path, KEYS) as cluster:
        for name in ("a1", "b1", "c1", "c2", "c3"):
            cluster.start(name, {"cluster.zone": name[0]})
        cluster.form()
        cluster.enable(f"{OBJECT_BUCKET}/{folder}")
        with cluster.faults(*refused_uploads(folder)):
            objects = write_dirty(cluster, cluster["c1"], folder)
            cluster.wait_for(lambda report: report["survives_zone_loss"])
            wait_until(lambda: "the loss of any one zone is survived" in cluster.command("status", status=None).stdout, cluster.describe)
            for name in ("c1", "c2", "c3"):
                cluster.wipe(name)
            assert cluster.report()["survives_zone_loss"] is False
        cluster.wait_for(lambda report: not report["unavailable_partitions"])
        assert_uploaded(cluster, objects)
