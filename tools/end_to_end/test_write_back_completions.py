"""A multipart completion that the origin fails is repaired at once where that is safe, and reported where it lasts."""

import uuid

import pytest

from lakehouse.cluster import wait_until
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.write_back import WriteBackCluster

pytestmark = pytest.mark.usefixtures("needs_node")

POLICY = "write-back-completions/"


@pytest.fixture(scope="module")
def cluster(origin, tmp_path_factory):
    """No hold ends during a test."""
    with WriteBackCluster(origin, tmp_path_factory.mktemp("completions"), {"cache.ambiguous_write_hold": "15m"}) as cluster:
        cluster.form("a")
        cluster.enable(f"{OBJECT_BUCKET}/{POLICY}", options=("--tolerate", "0"))
        yield cluster


@pytest.fixture()
def key():
    return f"{POLICY}{uuid.uuid4().hex}"


def upload(cluster, key, body):
    s3, name = cluster["a"].endpoint.boto3(), {"Bucket": OBJECT_BUCKET, "Key": key}
    name["UploadId"] = s3.create_multipart_upload(**name)["UploadId"]
    part = {"PartNumber": 1, "ETag": s3.upload_part(**name, PartNumber=1, Body=body)["ETag"]}
    s3.complete_multipart_upload(**name, MultipartUpload={"Parts": [part]})


def failed_completions(key, status, code, **more):
    rule = {"fault": "status", "status": status, "code": code, "method": "POST", "query": "uploadId"}
    return rule | {"prefix": f"/{OBJECT_BUCKET}/{key}"} | more


def wait_for_origin(cluster, key, body):
    wait_until(lambda: cluster.at_origin(key) == body, cluster.describe)


def stuck_reasons(report, key):
    return [each["reason"] for each in report["stuck"] if each["key"] == key]


def test_an_ambiguous_completion_is_resolved_by_its_retry(cluster, key):
    with cluster.faults(failed_completions(key, 500, "InternalError", times=1)):
        upload(cluster, key, b"first")
        wait_for_origin(cluster, key, b"first")
        assert cluster.proxy.met() == [1]
    upload(cluster, key, b"second")
    wait_for_origin(cluster, key, b"second")


def test_an_ambiguous_completion_is_resolved_by_the_abort_of_its_upload(cluster, key):
    with cluster.faults(failed_completions(key, 500, "InternalError")):
        upload(cluster, key, b"first")
        wait_until(lambda: cluster.proxy.met()[0], cluster.describe)
        cluster["a"].write(key, b"second")
        wait_for_origin(cluster, key, b"second")


def test_a_completion_that_seaweedfs_may_still_be_running_stays_unresolved(cluster, key):
    before = cluster.report()["backlog"]["unresolved"]
    with cluster.faults(failed_completions(key, 504, "GatewayTimeout", times=1)):
        upload(cluster, key, b"first")
        cluster.flush(f"{OBJECT_BUCKET}/{key}")
    assert cluster.report()["backlog"]["unresolved"] == before + 1


def test_a_conflict_starts_a_new_upload_and_is_reported_while_it_lasts(cluster, origin, key):
    with cluster.faults(failed_completions(key, 409, "ConditionalRequestConflict")):
        mark = cluster.proxy.mark()
        upload(cluster, key, b"body")
        cluster.wait_for(lambda report: ["409" in each for each in stuck_reasons(report, key)] == [True])
    completions = [
        each["query"] for each in cluster.proxy.since(mark) if each["method"] == "POST" and "uploadId" in each["query"]
    ]
    assert len(set(completions)) == len(completions) > 1
    cluster.flush(f"{OBJECT_BUCKET}/{key}")
    assert cluster.at_origin(key) == b"body"
    assert not origin.boto3().list_multipart_uploads(Bucket=OBJECT_BUCKET, Prefix=key).get("Uploads")


@pytest.mark.long
def test_a_key_that_keeps_getting_server_errors_is_stuck_after_a_minute(cluster, key):
    with cluster.faults(failed_completions(key, 500, "InternalError")):
        upload(cluster, key, b"body")
        cluster.wait_for(lambda report: report["backlog"]["oldest_age_ms"] > 30_000)
        assert not stuck_reasons(cluster.report(), key)
        cluster.wait_for(lambda report: ["server error" in each for each in stuck_reasons(report, key)] == [True])
    cluster.flush(f"{OBJECT_BUCKET}/{key}")
    assert not stuck_reasons(cluster.report(), key)
