"""Several origins behind one node: routing, cache identity, isolation of failures, public and read-only buckets."""

import concurrent.futures
import http.client
import threading

import pytest

from lakehouse import device, origins
from lakehouse.client import until
from lakehouse.http_service import HttpService
from lakehouse.node import NODE_ACCESS_KEY, NODE_SECRET_KEY, Node, run
from lakehouse.origins import Directory, error_code, node_before, object_reads, read

WAIT_SECONDS_MAX = 60


def directory(folder, *buckets):
    """Each bucket holds `key`, whose content is the folder's name."""
    store = Directory(folder)
    for bucket in buckets:
        store.put(bucket, "key", folder.name.encode())
    return store


def unsigned(node, method, target, headers=None):
    connection = http.client.HTTPConnection(node.endpoint.host)
    connection.request(method, target, headers=headers or {})
    response = connection.getresponse()
    return response.status, response.read()


def group_at(service):
    return {"bucket_group": [{"buckets": ["remote"], "kind": "gcs", "endpoint": service.url, "credentials": "anonymous"}]}


def test_each_bucket_is_served_by_the_first_group_that_matches(origin, tmp_path):
    default, s3_store = directory(tmp_path / "default", "plain", "group-gcs", "group-hidden"), origins.S3(origin)
    with origins.running("gcs", tmp_path) as gcs:
        gcs.create_bucket("group-gcs")
        s3_store.create_bucket("group-s3")
        groups = [{"buckets": ["group-gcs"], **gcs.keys}, {"buckets": ["other", "group-*"], **s3_store.keys}]
        with node_before(default.keys, tmp_path, {"bucket_group": groups}) as node:
            s3 = node.endpoint.boto3()
            for bucket, store in {"plain": default, "group-gcs": gcs, "group-s3": s3_store}.items():
                s3.put_object(Bucket=bucket, Key="key", Body=bucket.encode())
                assert read(s3, bucket, "key") == store.get(bucket, "key") == bucket.encode()
            assert [each["Name"] for each in s3.list_buckets()["Buckets"]] == ["group-gcs", "group-s3", "plain"]
            # The default origin has a bucket of that name, too, which is not the one that is meant.
            assert error_code(s3.copy_object, Bucket="plain", Key="copy", CopySource="group-gcs/key") == "NotImplemented"


def test_a_bucket_that_moves_to_another_origin_is_not_served_from_the_old_cache(tmp_path):
    default, first, second = (directory(tmp_path / name, "lake") for name in ("default", "first", "second"))
    (tmp_path / "disk").mkdir()
    keys = {"disk.path": tmp_path / "disk", "cache.immutable_globs": ["**"]}
    keys |= {f"disk.{name}_bytes": "256MiB" for name in ("data", "metadata", "mapping")}

    def restart_and_read(pattern, store):
        with node_before(default.keys, tmp_path, {**keys, "bucket_group": [{"buckets": [pattern], **store.keys}]}) as node:
            until("the cache is recovered", lambda: device.is_recovered(node), WAIT_SECONDS_MAX)
            return read(node.endpoint.boto3(), "lake", "key"), object_reads(node) > 0

    assert restart_and_read("lake", first) == (b"first", True)
    assert restart_and_read("lake", first) == (b"first", False)
    assert restart_and_read("lake", second) == (b"second", True)
    assert restart_and_read("pond", second) == (b"default", True)


def test_a_failing_origin_opens_only_its_own_breaker(tmp_path):
    default = directory(tmp_path / "default", "lake")
    with HttpService(lambda _: (500, {}, b"")) as failing, node_before(default.keys, tmp_path, group_at(failing)) as node:
        s3 = node.endpoint.boto3()
        until("it opens", lambda: error_code(read, s3, "remote", "key") and "breaker opened" in node.text(), WAIT_SECONDS_MAX)
        assert read(s3, "lake", "key") == b"default"
        assert "bucket_group=0" in node.text() and "breaker closed" not in node.text()


def test_a_hanging_origin_takes_only_its_own_places(tmp_path):
    default, arrived, released = directory(tmp_path / "default", "lake"), threading.Event(), threading.Event()

    def hang(_):
        arrived.set()
        released.wait(WAIT_SECONDS_MAX)
        return 204, {}, b""

    with HttpService(hang) as hanging, concurrent.futures.ThreadPoolExecutor() as pool:
        with node_before({**default.keys, "in_flight_requests_max": 1}, tmp_path, group_at(hanging)) as node:
            s3 = node.endpoint.boto3()
            stuck = pool.submit(s3.delete_object, Bucket="remote", Key="key")
            assert arrived.wait(WAIT_SECONDS_MAX)
            assert read(s3, "lake", "key") == b"default"
            assert not stuck.done()
            released.set()
            stuck.result()


def test_a_public_read_only_bucket_is_read_by_anybody_and_written_by_nobody(tmp_path):
    store = directory(tmp_path / "data", "open", "open-drop", "private")
    with node_before(store.keys, tmp_path, {"buckets.public": ["open*"], "buckets.read_only": ["open"]}) as node:
        s3 = node.endpoint.boto3()
        assert read(s3, "private", "key") == b"data"
        for _ in range(2):
            assert unsigned(node, "GET", "/open/key") == (200, b"data")
        assert b"<Key>key</Key>" in unsigned(node, "GET", "/open?list-type=2")[1]
        for target in ("/", "/private/key", "/open?policy", "/open/key?versionId=1", "/open/%2E%2E/private/key"):
            assert unsigned(node, "GET", target)[0] == 403, target
        assert [unsigned(node, method, "/open-drop/key")[0] for method in ("PUT", "DELETE")] == [403, 403]
        for write in (s3.put_object, s3.delete_object, s3.create_multipart_upload):
            assert error_code(write, Bucket="open", Key="key") == "AccessDenied"
        s3.copy_object(Bucket="open-drop", Key="copy", CopySource="open/key")
    assert store.get("open", "key") == store.get("open-drop", "copy") == b"data"


def test_a_public_reader_cannot_use_the_nodes_signature_for_more_than_reading(origin, tmp_path):
    origin.boto3().put_object(Bucket="objects", Key="public", Body=b"data")
    with node_before(origins.S3(origin).keys, tmp_path, {"buckets.public": ["objects"]}) as node:
        assert b"<ListBucketResult" in unsigned(node, "GET", "/objects?prefix=;acl")[1]
        assert unsigned(node, "GET", "/objects?prefix=%00")[0] == 403
        assert unsigned(node, "GET", "/objects?list-type=2", {"Content-Length": "99999999"})[0] == 403
    store = directory(tmp_path / "data", "open")
    with node_before(store.keys, tmp_path / "local", {"buckets.public": ["open"]}) as node:
        assert unsigned(node, "GET", "/open?list-type=2", {"x-amz-unknown": "501 where it arrives"})[0] == 200


def test_a_public_reader_is_not_served_what_only_another_identity_was_shown(origin, tmp_path):
    origin.boto3().put_object(Bucket="objects", Key="not-public", Body=b"data")
    own = {"access_key": NODE_ACCESS_KEY, "secret_key": NODE_SECRET_KEY}
    client = {**own, "origin_access_key": origin.access_key, "origin_secret_key": origin.secret_key}
    keys = {"buckets.public": ["objects"], "origin.access_key": "unknown-there"}
    node = Node(origin, tmp_path, keys, clients=[client], has_own=False)
    try:
        assert read(node.endpoint.boto3(), "objects", "not-public") == b"data"
        assert unsigned(node, "GET", "/objects/not-public")[0] == 403
    finally:
        node.stop()


def test_a_copy_reads_no_bucket_that_is_not_served(tmp_path):
    with node_before(directory(tmp_path / "data", "lake", "hidden").keys, tmp_path, {"buckets.allow": ["lake"]}) as node:
        copy = node.endpoint.boto3().copy_object
        for source in ("hidden/key", "lake/../hidden/key"):
            assert error_code(copy, Bucket="lake", Key="copy", CopySource=source) == "AccessDenied"
        copy(Bucket="lake", Key="copy", CopySource="lake/key")


def test_requests_left_to_the_origin_do_not_reach_one_that_cannot_judge_them(origin, tmp_path):
    group = {"buckets": ["lake"], **directory(tmp_path / "data", "lake").keys}
    with node_before(origins.S3(origin).keys, tmp_path, {"auth.anonymous": "relay", "bucket_group": [group]}) as node:
        assert read(node.endpoint.boto3(), "lake", "key") == b"data"
        assert [unsigned(node, method, "/lake/key")[0] for method in ("GET", "DELETE")] == [403, 403]


@pytest.mark.parametrize(
    "flags, expected",
    [
        ("kind=gcs", "bucket_group.0 has no buckets"),
        ("buckets=a", "bucket_group.0 has no kind"),
        ("buckets=a kind=local", "bucket_group.0 has no path"),
        ("buckets=a kind=azure", "there is no bucket_group.0.account"),
        ("buckets=a kind=gcs account_key=hunter2", 'set bucket_group.0.kind = "azure"'),
        ("buckets=a kind=azure account=a account_key=hunter2 sas_token=hunter2", "contradicts bucket_group.0.sas_token"),
        ("buckets=a* kind=gcs 1.buckets=ab 1.kind=gcs", "put the narrower group first"),
    ],
)
def test_a_wrong_group_is_refused_with_what_to_change(flags, expected, tmp_path):
    status, text = run([f"--bucket_group.{flag}" for flag in flags.split()], cwd=tmp_path)
    assert status != 0 and expected in text and "hunter2" not in text, text
