"""What an operator does with a write-back cluster, through the `nilas` command. Each test leaves four healthy nodes."""

import collections
import contextlib
import functools
import json
import random
import re
import subprocess
import time
import uuid

import pytest
import requests
from botocore.exceptions import ClientError

from lakehouse.cli import admin, nilas
from lakehouse.client import Client, target
from lakehouse.cluster import body_of, concurrently, under_load, wait_until
from lakehouse.process import accepts
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.write_back import NAMES, WriteBackCluster, delayed_uploads, refused_uploads

pytestmark = pytest.mark.usefixtures("needs_node")

PREFIX, DRAINED_PREFIX = "operation/", "operation-drained/"
RACERS = 32
NO_STORE = dict.fromkeys(["write_back.path", "write_back.bytes", "write_back.layout"])


@pytest.fixture(scope="module")
def cluster(origin, tmp_path_factory):
    with WriteBackCluster(origin, tmp_path_factory.mktemp("operation"), {"cluster.warm_window": "1s"}) as cluster:
        cluster.form(*NAMES)
        cluster.enable(f"{OBJECT_BUCKET}/{PREFIX}", f"{OBJECT_BUCKET}/{DRAINED_PREFIX}")
        yield cluster


@pytest.fixture()
def folder():
    return f"{PREFIX}{uuid.uuid4().hex}/"


def write_objects(cluster, folder, count=16):
    """Small and erasure-coded ones, through all nodes."""
    objects = {f"{folder}{number}": random.randbytes([2_000, 200_000][number % 2]) for number in range(count)}
    for node, (key, body) in zip(cluster.running() * count, objects.items()):
        node.write(key, body)
    return objects


def differing(read, objects):
    return [key for key, body in objects.items() if read(key) != body]


def status(cluster):
    return json.loads(cluster.command("status", "--json").stdout)


@pytest.mark.sample("absent", "dirty")
@pytest.mark.parametrize("before", ["absent", "dirty", "deleted"])
def test_of_racing_conditional_creates_one_wins_unless_the_key_is_dirty(before, cluster, folder):
    key, nodes = f"{folder}lock", cluster.running() * (RACERS // len(NAMES))
    with cluster.faults(*delayed_uploads(folder, 300)):
        if before != "absent":
            nodes[0].write(key, b"first")
        if before == "deleted":
            assert nodes[1].ask("DELETE", key).status == 204
        racers = [functools.partial(node.ask, "PUT", key, {"If-None-Match": "*"}, b"%d" % it) for it, node in enumerate(nodes)]
        statuses = [response.status for response in concurrently(*racers)]
    winners = 0 if before == "dirty" else 1
    assert collections.Counter(statuses) == collections.Counter({200: winners, 412: RACERS - winners})
    expected = b"%d" % statuses.index(200) if winners else b"first"
    cluster.flush()
    assert {node.read(key) for node in cluster} == {cluster.at_origin(key)} == {expected}


def test_a_geometry_that_does_not_tolerate_the_loss_is_refused(cluster):
    done = cluster.command("enable", f"{OBJECT_BUCKET}/refused/", "--geometry", "2,2,2", status=None)
    assert done.returncode != 0 and "geometry 2,2,2" in done.stderr, done
    assert "refused/" not in [policy["prefix"] for policy in status(cluster)["policies"]]


def test_status_shows_the_backlog_and_flush_empties_it(cluster, folder):
    with cluster.faults(*refused_uploads(folder)):
        objects = write_objects(cluster, folder)
        backlog, text = status(cluster)["backlog"], cluster.command("status").stdout
        assert (backlog["dirty_keys"], backlog["dirty_bytes"]) == (16, sum(map(len, objects.values())))
        assert re.search(rf"(?s){OBJECT_BUCKET}/{PREFIX} +active.*Backlog +16 keys", text), text
        cluster.while_refused(lambda: cluster.flush(f"{OBJECT_BUCKET}/{folder}"))
    assert differing(cluster.at_origin, objects) == [] and status(cluster)["backlog"]["dirty_keys"] == 0


def test_a_flush_outside_all_policies_is_refused(cluster):
    refused = cluster.command("flush", f"mistyped/{PREFIX}", status=None)
    assert refused.returncode != 0 and "there is no policy for mistyped/" in refused.stderr


def test_after_a_drain_the_bucket_is_complete_and_puts_are_relayed(cluster):
    folder, acknowledged = f"{DRAINED_PREFIX}{uuid.uuid4().hex}/", {}

    def keep_writing(number):
        key, body = f"{folder}during/{number}", random.randbytes(50_000)
        cluster.running()[number % len(NAMES)].write(key, body)
        acknowledged[key] = body
        time.sleep(0.05)

    with cluster.faults(*delayed_uploads(folder, 500)), under_load(keep_writing) as wait_for_progress:
        objects = write_objects(cluster, folder)
        assert cluster["a"].ask("DELETE", f"{folder}0").status == 204
        cluster.command("drain", f"{OBJECT_BUCKET}/{DRAINED_PREFIX}")
        assert differing(cluster.at_origin, objects | {f"{folder}0": None} | dict(acknowledged)) == []
        wait_for_progress()
    assert differing(cluster.at_origin, acknowledged) == []
    assert [policy["prefix"] for policy in status(cluster)["policies"]] == [PREFIX]
    with cluster.faults(*refused_uploads(folder)):
        assert {node.ask("PUT", f"{folder}late", body=b"relayed").status for node in cluster} == {503}


def test_a_key_that_the_origin_rejects_is_stuck_until_it_is_discarded(cluster, folder):
    key, scope = f"{folder}stuck", f"{OBJECT_BUCKET}/{folder}stuck"
    cluster["a"].write(key, b"at the origin")
    cluster.flush()
    with cluster.faults({"fault": "status", "status": 403, "method": "PUT", "path": target(key)}):
        cluster["a"].write(key, b"rejected" * 10_000)
        cluster.wait_for(lambda report: [each["key"] for each in report["stuck"]] == [key])
        assert re.search(rf"{scope} .*AccessDenied", cluster.command("status").stdout)
        wait_until(lambda: cluster.total("stuck_keys") == 1, cluster.describe)
        others = write_objects(cluster, folder)
        wait_until(lambda: not differing(cluster.at_origin, others), cluster.describe)
        assert "--yes" in cluster.command("discard", scope, status=2, stdin=subprocess.DEVNULL).stderr
        assert "stuck" in cluster.command("discard", f"{OBJECT_BUCKET}/{folder}0", "--yes", status=None).stderr
        assert {node.read(key) for node in cluster} == {b"rejected" * 10_000}
        cluster.command("discard", scope, "--yes")
        assert {node.read(key) for node in cluster} == {b"at the origin"}
        cluster.wait_until_clean()
    assert status(cluster)["stuck"] == [] and cluster.at_origin(key) == b"at the origin"


def test_clients_cannot_write_the_layout_object(cluster, folder):
    s3, name = cluster["b"].endpoint.boto3(), {"Bucket": OBJECT_BUCKET, "Key": cluster.layout_key}
    cluster["a"].write(f"{folder}source", b"{}")
    layout = cluster.at_origin(cluster.layout_key)
    for write in (
        functools.partial(s3.put_object, **name, Body=b"{}"),
        functools.partial(s3.delete_object, **name),
        functools.partial(s3.copy_object, **name, CopySource=f"{OBJECT_BUCKET}/{folder}source"),
        functools.partial(s3.create_multipart_upload, **name),
    ):
        with pytest.raises(ClientError, match="AccessDenied"):
            write()
    with contextlib.suppress(ClientError):
        assert "Deleted" not in s3.delete_objects(Bucket=OBJECT_BUCKET, Delete={"Objects": [{"Key": cluster.layout_key}]})
    form = cluster["b"].endpoint.boto3(signature_version="s3v4").generate_presigned_post(**name)
    posted = requests.post(form["url"], data=form["fields"], files={"file": b"{}"}, timeout=30)
    assert (posted.status_code, "write_back.layout" in posted.text) == (403, True), posted.text
    assert layout and cluster.at_origin(cluster.layout_key) == layout


def readable(node, objects):
    """The keys that the node serves at once. The others must wait or fail, and never be missing or stale."""

    def is_served(key):
        with contextlib.closing(Client(node.endpoint, timeout=1)) as client, contextlib.suppress(TimeoutError):
            response = client.get(target(key))
            assert response.status == 503 or body_of(response) == objects[key], (key, response.status)
            return response.status == 200
        return False

    return [key for key, served in zip(objects, concurrently(*(functools.partial(is_served, key) for key in objects))) if served]


def test_a_deleted_layout_halts_write_back_and_loses_nothing(cluster, folder):
    direct, name = cluster.direct.boto3(), {"Bucket": OBJECT_BUCKET, "Key": cluster.layout_key}
    with cluster.faults(*refused_uploads(folder)):
        objects, layout = write_objects(cluster, folder), cluster.at_origin(cluster.layout_key)
        direct.delete_object(**name)
        try:
            wait_until(lambda: cluster.total("halted") == len(NAMES), cluster.describe)
            assert "halted" in cluster.command("status").stdout
            readable(cluster["a"], objects)
            assert cluster.at_origin(cluster.layout_key) is None
        finally:
            direct.put_object(**name, Body=layout)
        cluster.wait_until_healthy()
        assert differing(cluster["b"].read, objects) == []
    cluster.flush()
    assert differing(cluster.at_origin, objects) == []


@pytest.mark.parametrize("settings", [NO_STORE, {"write_back.layout": f"{OBJECT_BUCKET}/layouts/mistyped"}], ids=["none", "other"])
def test_a_member_without_the_layout_is_not_ready_and_hides_no_dirty_key(settings, cluster, folder):
    def read_through_another_node(_):
        assert differing(cluster["a"].read, objects) == []

    def has_joined():
        status = node.status()
        return status["is_caught_up"] and len(status["members"]) > len(NAMES)

    with cluster.faults(*refused_uploads(folder)):
        objects = write_objects(cluster, folder)
        with under_load(read_through_another_node) as wait_for_progress:
            node = cluster.start("plain", {"cluster.seeds": [it.address for it in cluster]} | settings)
            try:
                wait_until(lambda: accepts(node.admin_port) and "starting" not in readiness(node) and has_joined(), cluster.describe)
                assert not node.is_ready() and "write_back.layout" in readiness(node)
                wait_until(lambda: "Member plain has no store" in cluster.command("status").stdout, cluster.describe)
                wait_until(lambda: cluster["a"].states()["plain"] == "active", cluster.describe)
                owned = cluster.key_owned_by("plain", f"{folder}late")
                cluster["b"].write(owned, b"dirty")
                assert cluster["a"].read(owned) == b"dirty"
                readable(node, objects)
                assert node.ask("PUT", f"{PREFIX}refused", body=b"").status == 503
                assert cluster.at_origin(f"{PREFIX}refused") is None
                wait_for_progress()
            finally:
                assert cluster.members.pop("plain").stop() == 0
    cluster.wait_until_healthy()
    cluster.flush()


@pytest.mark.long
def test_a_member_without_the_layout_hides_no_dirty_key_after_losing_its_peers(origin, tmp_path, folder):
    with WriteBackCluster(origin, tmp_path) as cluster:
        cluster.form("a")
        cluster.enable(f"{OBJECT_BUCKET}/{PREFIX}", options=("--tolerate", "0"))
        with cluster.faults(*refused_uploads(folder)):
            objects, node = write_objects(cluster, folder), cluster.start("plain", NO_STORE)
            wait_until(lambda: accepts(node.admin_port) and "write_back.layout" in readiness(node), cluster.describe)
            cluster["a"].kill()
            wait_until(lambda: node.states()["a"] == "dead", node.text)
            assert readable(node, objects) == []
            assert not node.is_ready()


def readiness(node):
    return requests.get(f"http://127.0.0.1:{node.admin_port}/readyz", timeout=30).text


@pytest.mark.long
def test_accept_loss_recovers_the_partitions_of_two_wiped_nodes(cluster, folder):
    with cluster.faults(*refused_uploads(folder)):
        objects = write_objects(cluster, folder, 32)
        old = cluster.logs()
        beyond_repair = [it for it, log in old.items() if {"a", "b"} <= {each["node"] for each in log["active"]["replicas"]}]
        for step in (cluster.wipe, cluster.restart):
            for name in "ab":
                step(name)
        cluster.form()
        # The other partitions have lost one replica, and recover by themselves.
        wait_until(
            lambda: [it for it, log in cluster.logs().items() if log["active"] == old[it]["active"]] == beyond_repair,
            cluster.describe,
        )
        cluster.command("accept-loss", status=2, stdin=subprocess.DEVNULL)
        assert len(readable(cluster["c"], objects)) < len(objects)
        assert json.loads(cluster.command("accept-loss", "--yes", "--json").stdout) == {"accepted": beyond_repair}
        cluster.wait_until_healthy()
        # The remaining replica of a partition may lack its last writes.
        lost = differing(cluster["a"].read, objects)
        assert len(lost) < len(objects) / 4 and all(cluster["b"].read(key) is None for key in lost)
    cluster.flush()
    assert differing(cluster.at_origin, objects) == lost


@pytest.mark.long
def test_a_drained_member_exits_only_when_nothing_depends_on_its_store(cluster, folder):
    with cluster.faults(*refused_uploads(folder)):
        objects, drained = write_objects(cluster, folder), cluster["d"]
        cluster.start("e", {"cluster.seeds": [drained.address]})
        cluster.form()
        nilas("cluster", "drain", admin(drained))
        wait_until(lambda: not drained.is_running(), cluster.describe)
        assert cluster.members.pop("d").stop() == 0
        # The cluster must tolerate another loss at once.
        cluster.wipe("c")
        cluster.restart("c")
        cluster.wait_until_healthy()
    cluster.flush()
    assert differing(cluster.at_origin, objects) == []
