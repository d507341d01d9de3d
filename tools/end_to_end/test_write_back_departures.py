"""Nodes stop in good order and their stores are erased, as on instance storage. No acknowledged write is lost."""

import json
import random
import signal
import uuid

import pytest

from lakehouse.cli import admin, nilas
from lakehouse.client import target
from lakehouse.cluster import concurrently, wait_until
from lakehouse.node import STORE_STILL_NEEDED
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.write_back import NAMES, WriteBackCluster, refused_uploads

pytestmark = pytest.mark.usefixtures("needs_node")

PREFIX = "departures/"
KEYS = {"log.level": "warn", "server.shards": 1, "cluster.warm_window": "1s", "cache.ambiguous_write_hold": "15m"}
RELEASED = "the write-back store is no longer needed"
WAITING = "the stopping node waits until its store is not needed"
SMALL, LARGE = 1_000, 100_000


@pytest.fixture(scope="module")
def enabled(origin, tmp_path_factory):
    with WriteBackCluster(origin, tmp_path_factory.mktemp("departures"), KEYS) as cluster:
        cluster.form("a", "b")
        cluster.enable(f"{OBJECT_BUCKET}/{PREFIX}")
        yield cluster


@pytest.fixture()
def fleet(enabled):
    """A layout with a policy, and no node."""
    stop_and_erase(enabled, *enabled.members)
    return enabled


@pytest.fixture()
def folder():
    return f"{PREFIX}{uuid.uuid4().hex}/"


def launch(cluster, names, keys=None):
    for name in names:
        cluster.start(name, {"cluster.seeds": [node.address for node in cluster] or None} | (keys or {}))
    cluster.wait_until_healthy()


def erase(cluster, *names):
    for name in names:
        wait_until(lambda name=name: not cluster[name].is_running(), cluster.describe)
        node = cluster.members.pop(name)
        cluster.store(name).unlink()
        assert node.stop_for_status() == 0 and RELEASED in node.text(), node.text()


def stop_and_erase(cluster, *names):
    concurrently(*(cluster[name].stop for name in names))
    erase(cluster, *names)


def write_dirty(cluster, folder, lengths):
    objects = {f"{folder}{number}": random.randbytes(length) for number, length in enumerate(lengths)}
    for key, body in objects.items():
        wait_until(lambda key=key, body=body: cluster["a"].ask("PUT", key, body=body).status == 200, cluster.describe)
    assert not any(map(cluster.at_origin, objects))
    return objects


def missing(objects, read):
    return [key for key, body in objects.items() if read(key) != body]


def replica_nodes(cluster):
    return {replica["node"] for log in cluster.logs().values() for replica in log["active"]["replicas"]}


def test_nodes_that_all_stop_upload_their_backlog_and_empty_ones_take_over(fleet, folder):
    launch(fleet, "ab")
    with fleet.faults(*refused_uploads(folder)):
        objects = write_dirty(fleet, folder, [SMALL, LARGE] * 20)
        for node in fleet:
            node.signal(signal.SIGTERM)
        wait_until(lambda: all(WAITING in node.text() for node in fleet), fleet.describe)
    erase(fleet, "a", "b")
    assert missing(objects, fleet.at_origin) == []
    launch(fleet, "cd")
    assert missing(objects, fleet["c"].read) == []


@pytest.mark.long
def test_half_of_the_nodes_hand_dirty_keys_to_the_others(fleet, folder):
    launch(fleet, NAMES)
    with fleet.faults(*refused_uploads(folder)):
        objects = write_dirty(fleet, folder, [SMALL, LARGE] * 20)
        stop_and_erase(fleet, "c", "d")
        assert replica_nodes(fleet) == {"a", "b"}
        assert missing(objects, fleet["b"].read) == []
    fleet.flush()
    assert missing(objects, fleet.at_origin) == []


@pytest.mark.long
def test_a_drained_node_gets_no_log_back_while_it_spends_its_delay(fleet, folder):
    launch(fleet, "ab")
    launch(fleet, "c", {"server.drain_delay": "4s", "cluster.warm_window": "10m"})
    nilas("cluster", "drain", admin(fleet["c"]))
    wait_until(lambda: replica_nodes(fleet) == {"a", "b"}, fleet.describe)
    fleet["c"].signal(signal.SIGTERM)
    while fleet["c"].is_running():
        fleet["a"].write(f"{folder}{uuid.uuid4()}", b"data")
        assert replica_nodes(fleet) == {"a", "b"}
    erase(fleet, "c")


def test_a_draining_node_takes_the_logs_of_one_that_stops_before_it(fleet, folder):
    launch(fleet, "ab", {"cluster.warm_window": "10m"})
    fleet["a"].write(f"{folder}key", b"data")
    nilas("cluster", "drain", admin(fleet["a"]))
    wait_until(lambda: replica_nodes(fleet) == {"b"}, fleet.describe)
    stop_and_erase(fleet, "b")
    assert fleet["a"].read(f"{folder}key") == b"data"


def test_an_open_upload_moves_to_the_origin_so_that_a_drain_ends(fleet, folder):
    launch(fleet, NAMES)
    s3, body = fleet["a"].endpoint.boto3(), random.randbytes(LARGE)
    upload = {"Bucket": OBJECT_BUCKET, "Key": f"{folder}data/open.parquet"}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    etag = s3.upload_part(**upload, PartNumber=1, Body=body)["ETag"]
    fleet.wait_for(lambda report: report["backlog"]["staged_parts"] == 1)
    nilas("cluster", "drain", admin(fleet["d"]))
    erase(fleet, "d")
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]})
    assert fleet["b"].read(upload["Key"]) == body


def test_a_node_that_runs_out_of_time_says_what_depends_on_its_store(fleet, folder):
    launch(fleet, "ab", {"write_back.stop_timeout": "2s"})
    with fleet.faults(*refused_uploads(folder)):
        objects = write_dirty(fleet, folder, [SMALL, LARGE, SMALL])
        assert fleet["a"].stop_for_status() == STORE_STILL_NEEDED
        [warning] = [line for line in fleet["a"].text().splitlines() if "still depends on this node's store" in line]
        assert "dirty key" in warning or "unavailable partition" in warning
        assert fleet["b"].stop_for_status() == STORE_STILL_NEEDED
        assert not any(RELEASED in node.text() for node in fleet)
    fleet.members.clear()
    launch(fleet, "ab")
    fleet.flush()
    assert missing(objects, fleet.at_origin) == []


def test_nodes_that_start_and_stop_during_an_outage_wait_for_its_end(fleet, folder):
    launch(fleet, "ab")
    with fleet.faults(*refused_uploads(folder)):
        objects = write_dirty(fleet, folder, [SMALL, LARGE])
        for node in fleet:
            node.kill()
        fleet.proxy.play({"fault": "status", "status": 503, "code": "SlowDown", "prefix": "/"})
        for name in "ab":
            fleet.restart(name)
        wait_until(lambda: all("cannot read the write-back layout" in node.text() for node in fleet), fleet.describe)
        for node in fleet:
            node.signal(signal.SIGTERM)
        wait_until(lambda: all(WAITING in node.text() for node in fleet), fleet.describe)
    erase(fleet, "a", "b")
    assert missing(objects, fleet.at_origin) == []


def test_nodes_that_leave_their_logs_with_only_one_member_ask_to_keep_their_stores(fleet, folder):
    """Erasing the stores all the same loses nothing, as long as that member survives."""
    launch(fleet, NAMES, {"write_back.stop_timeout": "5s"})
    # The cluster is healthy before its last member has a log, and a store without one is not needed.
    wait_until(lambda: replica_nodes(fleet) == set(NAMES), fleet.describe)
    with fleet.faults(*refused_uploads(folder)):
        objects = write_dirty(fleet, folder, [SMALL] * 40)
        fleet.proxy.play({"fault": "status", "status": 503, "code": "ServiceUnavailable", "prefix": "/"})
        concurrently(*(fleet[name].stop for name in "bcd"))
        for name in "bcd":
            node = fleet.members.pop(name)
            fleet.store(name).unlink()
            assert node.stop_for_status() == STORE_STILL_NEEDED and RELEASED not in node.text(), node.text()
        fleet["a"].kill()
    fleet.restart("a")
    launch(fleet, "e")
    assert missing(objects, fleet["e"].read) == []
    fleet.flush()
    assert missing(objects, fleet.at_origin) == []


def test_one_of_three_releases_its_store_during_an_outage_once_its_fragments_have_moved(fleet, folder):
    launch(fleet, "abc", {"write_back.stop_timeout": "8s"})
    with fleet.faults(*refused_uploads(folder)):
        objects = write_dirty(fleet, folder, [LARGE] * 6)
        fleet.proxy.play({"fault": "status", "status": 503, "code": "ServiceUnavailable", "prefix": "/"})
        stop_and_erase(fleet, "c")
    fleet.wait_for(lambda report: not report["unavailable_partitions"])
    fleet.flush()
    assert missing(objects, fleet.at_origin) == []


@pytest.mark.long
def test_an_unresolved_attempt_outlives_all_stores(origin, tmp_path, folder):
    with WriteBackCluster(origin, tmp_path, KEYS) as cluster:
        [node], key = cluster.form("a"), f"{folder}held"
        cluster.enable(f"{OBJECT_BUCKET}/{PREFIX}", options=("--tolerate", 0))
        with cluster.faults({"fault": "status", "status": 500, "code": "InternalError", "method": "PUT", "path": target(key)}):
            node.write(key, b"data")
            cluster.wait_for(lambda report: report["backlog"]["unresolved"])
        stop_and_erase(cluster, "a")
        assert json.loads(cluster.at_origin(cluster.layout_key))["format"] == 3
        launch(cluster, "b")
        cluster.wait_for(lambda report: [(hold["key"], hold["kind"]) for hold in report["holds"]] == [(key, "unresolved")])
        assert json.loads(cluster.at_origin(cluster.layout_key))["format"] == 1
        assert cluster["b"].read(key) == b"data"
