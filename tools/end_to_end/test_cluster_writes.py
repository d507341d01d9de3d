"""A write or purge through one node is visible through all others as soon as its response has ended."""

import functools
import signal

import pytest

from conftest import RINGS
from lakehouse.cli import admin, nilas
from lakehouse.client import Client, put, target
from lakehouse.cluster import KINDS, Cluster, body_of, concurrently, origin_bytes
from lakehouse.device import LEAST
from lakehouse.process import suspend
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.version import MIB, content
from lakehouse.watch import order

pytestmark = pytest.mark.usefixtures("needs_node")

WRITES = 1000


@pytest.fixture(scope="module", params=RINGS)
def cluster(request, proxy, tmp_path_factory):
    """The nodes differ in shards, block size and purge history, and only one has a cache device."""
    folder = tmp_path_factory.mktemp("cluster")
    with Cluster(proxy.endpoint, folder, ring=request.param) as cluster:
        cluster.start("a", {"cache.block_bytes": "4MiB"}, shards=1)
        cluster.start("b", shards=3)
        cluster.form()
        for scope in ({}, {"prefix": "cluster-writes/"}):
            assert order(cluster["a"], "/admin/purge", {"bucket": OBJECT_BUCKET, **scope})[0] == 200
        cluster.start("c", {"disk.path": folder, **LEAST, "cache.data_bytes": "64MiB"}, shards=2)
        cluster.form()
        yield cluster


@pytest.fixture()
def prefix(tmp_path_factory):
    return f"cluster-writes/{tmp_path_factory.mktemp('keys').name}"


def cache_everywhere(cluster, proxy, key, body):
    cluster.settle()
    assert all(node.read(key) == body for node in cluster)
    mark = proxy.mark()
    assert all(node.read(key) == body for node in cluster)
    assert proxy.since(mark) == []


def test_nodes_that_differ_share_blocks(cluster, origin, proxy, prefix):
    body = content(1, 5 * MIB + 321)
    for owner in cluster.members:
        key = cluster.key_owned_by(owner, prefix)
        put(origin, key, body)
        mark = proxy.mark()
        for node in cluster:
            assert node.ask("GET", key, {"Range": f"bytes={MIB - 7}-{4 * MIB + 7}"}).body == body[MIB - 7 : 4 * MIB + 8]
        assert all(node.read(key) == body for node in cluster)
        assert origin_bytes(proxy, mark) == len(body), proxy.since(mark)


def write_and_read(cluster, key, writes):
    """Returns how many reads found the object."""
    clients, found = [Client(node.endpoint) for node in cluster], 0
    for number in range(writes):
        writer, *others = clients[number % 3 :] + clients[: number % 3]
        # Consecutive versions have the same length, so only their ETags differ.
        body = None if number % 5 == 4 else content(number, 1000 + number // 4)
        assert writer.ask("PUT" if body else "DELETE", target(key), body=body).status in (200, 204)
        # The later reads fill the caches that the next write has to invalidate.
        readers = [*others, writer, *others] if body else others
        for reader in readers:
            assert body_of(reader.get(target(key))) == body, f"write {number} of {key}"
        found += len(readers) if body else 0
    for client in clients:
        client.close()
    return found


@pytest.mark.long
def test_the_other_nodes_return_the_new_state_after_each_of_1000_writes(cluster, proxy, prefix):
    keys = [cluster.key_owned_by(owner, prefix, kind) for owner in cluster.members for kind in KINDS]
    mark = proxy.mark()
    found = sum(concurrently(*(functools.partial(write_and_read, cluster, key, WRITES // len(keys) + 1) for key in keys)))
    fetched = [each for each in proxy.since(mark) if each["method"] == "GET" and each["status"] != 404]
    assert len(fetched) < found / 2, "most reads were served from a cache"
    assert [node.metric("nilas_cluster_unacknowledged_invalidations_total") for node in cluster] == [0, 0, 0]


def delete_objects(s3, key, _body):
    s3.delete_objects(Bucket=OBJECT_BUCKET, Delete={"Objects": [{"Key": f"{key}.absent"}, {"Key": key}]})


def copy(s3, key, body):
    s3.put_object(Bucket=OBJECT_BUCKET, Key=f"{key}.source", Body=body)
    s3.copy_object(Bucket=OBJECT_BUCKET, Key=key, CopySource=f"{OBJECT_BUCKET}/{key}.source")
    return body


def multipart(s3, key, body):
    upload = {"Bucket": OBJECT_BUCKET, "Key": key}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    etag = s3.upload_part(**upload, PartNumber=1, Body=body)["ETag"]
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]})
    return body


@pytest.mark.parametrize("write", [delete_objects, copy, multipart])
def test_other_kinds_of_write_invalidate_all_nodes(write, cluster, origin, proxy, prefix):
    s3 = cluster["a"].endpoint.boto3()
    for owner in ("a", "b"):
        key = cluster.key_owned_by(owner, prefix, "immutable")
        put(origin, key, b"old")
        cache_everywhere(cluster, proxy, key, b"old")
        expected = write(s3, key, b"new")
        assert [cluster[name].read(key) for name in "cba"] == [expected] * 3


@pytest.mark.parametrize("scope", ["key", "prefix", "bucket"])
def test_a_purge_through_one_node_empties_all(scope, cluster, origin, proxy, prefix):
    key = cluster.key_owned_by("b", prefix, "immutable")
    put(origin, key, b"old")
    cache_everywhere(cluster, proxy, key, b"old")
    put(origin, key, b"new")
    assert [node.read(key) for node in cluster] == [b"old"] * 3
    scopes = {"key": {"key": key}, "prefix": {"prefix": f"{prefix}/"}, "bucket": {}}
    assert order(cluster["a"], "/admin/purge", {"bucket": OBJECT_BUCKET, **scopes[scope]})[0] == 200
    assert [cluster[name].read(key) for name in "cab"] == [b"new"] * 3


def test_without_a_ttl_an_unnoticed_write_shows_its_headers_although_the_etag_is_the_same(origin, tmp_path, prefix):
    """A write through the other side of a split network is as unnoticed as this one."""
    key, s3 = f"{prefix}/same", origin.boto3()
    with Cluster(origin, tmp_path, {"cache.mutable_ttl": "0s"}) as cluster:
        [node] = cluster.form("a")
        for write in "12":
            s3.put_object(Bucket=OBJECT_BUCKET, Key=key, Body=b"same", Metadata={"write": write})
            assert node.endpoint.boto3().get_object(Bucket=OBJECT_BUCKET, Key=key)["Metadata"] == {"write": write}


def test_a_purge_names_a_stopped_member_and_reaches_it_when_it_continues(origin, proxy, tmp_path, prefix):
    with Cluster(proxy.endpoint, tmp_path, {"cluster.peer_timeout": "500ms"}) as cluster:
        running, stopped = cluster.form("running", "stopped")
        key = cluster.key_owned_by("stopped", prefix, "immutable")
        put(origin, key, b"old")
        assert [node.read(key) for node in cluster] == [b"old"] * 2
        put(origin, key, b"new")
        suspend(stopped.pid)
        # Both start before the member is declared dead.
        (status, response), failed = concurrently(
            lambda: order(running, "/admin/purge", {"bucket": OBJECT_BUCKET, "key": key}),
            lambda: nilas("purge", "--bucket", OBJECT_BUCKET, "--key", key, admin(running), status=None),
        )
        assert (status, response["unconfirmed"]) == (502, ["stopped"]) and "stopped" in response["error"]
        assert failed.returncode != 0 and "stopped" in failed.stderr, failed
        assert running.read(key) == b"new"
        stopped.signal(signal.SIGCONT)
        cluster.form()
        cluster.settle()
        assert stopped.read(key) == b"new"
