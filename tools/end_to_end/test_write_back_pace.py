"""Writers and their commits at an origin that is much slower than staging, or just as fast."""

import concurrent.futures
import contextlib
import random
import time
import uuid
from xml.etree import ElementTree

import pytest
import requests

from lakehouse.client import Client, target
from lakehouse.cluster import wait_until
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.write_back import INLINE_BYTES_MAX, WriteBackCluster, delayed_uploads, refused_uploads

pytestmark = pytest.mark.usefixtures("needs_node")

LARGE = random.Random(1).randbytes(5 << 20)
STAGED = LARGE[: INLINE_BYTES_MAX + 1]


@pytest.fixture(scope="module")
def cluster(origin, tmp_path_factory):
    """One shard, so that all uploads share a queue."""
    with WriteBackCluster(origin, tmp_path_factory.mktemp("pace"), {"cache.ambiguous_write_hold": "15m"}) as cluster:
        cluster.start("a", shards=1)
        cluster.form()
        cluster.enable(f"{OBJECT_BUCKET}/pace/", options=("--tolerate", "0"))
        yield cluster


@pytest.fixture(scope="module")
def s3(cluster):
    return cluster["a"].endpoint.boto3(signature_version="s3v4", read_timeout=120)


@pytest.fixture()
def table(cluster):
    yield f"pace/{uuid.uuid4().hex}"
    cluster.flush()


def send_part(s3, key, body):
    """Returns the name of a new upload, and the ETag of its only part."""
    name = {"Bucket": OBJECT_BUCKET, "Key": key}
    name["UploadId"] = s3.create_multipart_upload(**name)["UploadId"]
    return name, s3.upload_part(**name, PartNumber=1, Body=body)["ETag"]


def by_parts(s3, key, body):
    name, etag = send_part(s3, key, body)
    s3.complete_multipart_upload(**name, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]})


def by_put(s3, key, body):
    s3.put_object(Bucket=OBJECT_BUCKET, Key=key, Body=body)


def write_backlog(cluster, folder, count):
    """Files that are never slowed, since they are not data files."""
    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda number: cluster["a"].write(f"{folder}/{number}.bin", STAGED), range(count)))


def dirty_keys(cluster):
    return cluster.report()["backlog"]["dirty_keys"]


@pytest.mark.parametrize("is_refused", [False, True])
def test_a_completion_at_the_barrier_is_kept_alive_and_ends_with_its_outcome(is_refused, cluster, s3, table):
    data, commit = f"{table}/data/a.parquet", f"{table}/metadata/snap-1-0-a.avro"
    name, etag = send_part(s3, commit, b"commit")
    url = s3.generate_presigned_url("complete_multipart_upload", name, HttpMethod="POST")
    parts = f"<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part></CompleteMultipartUpload>"
    with cluster.faults(*refused_uploads(data)):
        cluster["a"].write(data, STAGED)
        pieces = requests.post(url, parts, stream=True, timeout=20).iter_content(None)
        start = next(pieces) + next(pieces)
        assert start.endswith(b" ") and cluster.at_origin(commit) is None
        cluster.proxy.play(*(refused_uploads(commit) if is_refused else []))
        document = ElementTree.fromstring(start + b"".join(pieces))
    outcome = (document.findtext("Code"), document.findtext("{*}ETag"), cluster.at_origin(commit))
    assert outcome == (("SlowDown", None, None) if is_refused else (None, etag, b"commit"))
    assert cluster.at_origin(data) == STAGED


def test_the_files_of_a_commit_overtake_a_backlog_that_is_being_flushed(cluster, table):
    with concurrent.futures.ThreadPoolExecutor() as pool, cluster.faults(*delayed_uploads(f"{table}/other/", 3_000)):
        write_backlog(cluster, f"{table}/other", 200)
        flushed = pool.submit(cluster.flush)
        # Only a flush sends more than 16 at a time.
        wait_until(lambda: cluster.proxy.met()[0] - (200 - dirty_keys(cluster)) > 16, cluster.describe)
        cluster["a"].write(f"{table}/own/a.csv", STAGED)
        cluster["a"].write(f"{table}/own/_SUCCESS", b"")
        assert cluster.at_origin(f"{table}/own/a.csv") == STAGED and cluster.proxy.met()[0] < 200
    flushed.result()


@pytest.mark.long
def test_a_commit_waits_beyond_thirty_seconds_while_its_uploads_advance(cluster, s3, table):
    with cluster.faults(*delayed_uploads(f"{table}/data/", 6_000)):
        write_backlog(cluster, f"{table}/data", 220)
        by_put(s3, f"{table}/metadata/snap-1-0-a.avro", b"commit")
        assert dirty_keys(cluster) == 0


@pytest.mark.long
def test_data_files_are_taken_no_faster_than_a_long_backlog_is_uploaded(cluster, table):
    with cluster.faults(*delayed_uploads(f"{table}/", 1_500)):
        write_backlog(cluster, f"{table}/other", 400)
        wait_until(lambda: dirty_keys(cluster) < 280, cluster.describe)
        before = dirty_keys(cluster)
        for number in range(60):
            cluster["a"].write(f"{table}/data/{number}.parquet", STAGED)
        assert dirty_keys(cluster) < before + 10


@pytest.mark.long
@pytest.mark.parametrize("write", [by_put, by_parts])
def test_an_upload_that_starts_early_waits_for_a_slow_response(write, cluster, s3, table):
    key = f"{table}/data/a.parquet"
    with cluster.faults({"fault": "delay", "before": "answer", "ms": 13_000, "method": "PUT", "prefix": f"/{OBJECT_BUCKET}/{key}"}):
        write(s3, key, LARGE)
        cluster.flush()
        assert (cluster.proxy.met(), cluster.report()["backlog"]["unresolved"]) == ([1], 0)
    assert cluster.at_origin(key) == LARGE


def commit_slow_files(cluster, table):
    """The origin keeps up with these files, so staging saves their writer nothing."""

    def body():
        yield LARGE[:-1]
        time.sleep(1)
        yield LARGE[-1:]

    def write(key):
        with contextlib.closing(Client(cluster["a"].endpoint)) as client:
            assert client.ask("PUT", target(key), {"Content-Length": str(len(LARGE))}, body()).status == 200

    with concurrent.futures.ThreadPoolExecutor(3) as pool:
        list(pool.map(write, [f"{table}/data/{uuid.uuid4().hex}.parquet" for _ in range(3)]))
    cluster["a"].write(f"{table}/metadata/snap-{uuid.uuid4().hex}.avro", b"commit")


@pytest.mark.sample("by_put-503-SlowDown-PUT")
@pytest.mark.parametrize(
    "write, status, code, method",
    [(by_put, 503, "SlowDown", "PUT"), (by_put, 500, "InternalError", "PUT"), (by_parts, 503, "SlowDown", "PUT"), (by_parts, 503, "SlowDown", "POST")],
)
def test_large_files_are_relayed_where_staging_saves_nothing_until_the_origin_fails(write, status, code, method, cluster, s3, table):
    def is_next_file_relayed():
        commit_slow_files(cluster, table)
        before, key = cluster.written_back(), f"{table}/data/{uuid.uuid4().hex}.parquet"
        write(s3, key, LARGE)
        return cluster.written_back() == before and cluster.at_origin(key) == LARGE

    wait_until(is_next_file_relayed, cluster.describe)
    before, key = cluster.written_back(), f"{table}/data/a.parquet"
    by_put(s3, f"{table}/data/small.parquet", STAGED)
    with cluster.faults({"fault": "status", "status": status, "code": code, "method": method, "prefix": f"/{OBJECT_BUCKET}/{key}"}):
        write(s3, key, LARGE)
        assert (cluster["a"].read(key), cluster.at_origin(key), cluster.written_back()) == (LARGE, None, before + 2)
    cluster.flush()
    assert cluster.at_origin(key) == LARGE


@pytest.mark.long
@pytest.mark.parametrize("write", [by_put, by_parts])
def test_a_write_is_written_back_right_after_a_relayed_delete_of_its_key(cluster, s3, table, write):
    key, node = f"{table}/data/file.parquet", cluster["a"]
    slow_delete = {"fault": "delay", "ms": 300, "method": "DELETE", "prefix": f"/{OBJECT_BUCKET}/{key}"}
    with cluster.faults(slow_delete, *refused_uploads(table)[:2]), concurrent.futures.ThreadPoolExecutor(1) as pool:
        deleted = pool.submit(node.ask, "DELETE", key)
        wait_until(lambda: cluster.proxy.met()[0], cluster.describe)
        write(s3, key, STAGED)
        assert deleted.result().status == 204
        assert node.read(key) == STAGED


def test_a_flush_promotes_an_upload_that_waits_for_the_background_share(origin, tmp_path):
    keys = {"cache.ambiguous_write_hold": "15m", "origin.in_flight_requests_max": 4}
    with WriteBackCluster(origin, tmp_path, keys) as cluster:
        node, folder = cluster.start("a", shards=1), f"share/{uuid.uuid4().hex}"
        cluster.form()
        cluster.enable(f"{OBJECT_BUCKET}/share/", options=("--tolerate", "0"))
        with cluster.faults(*delayed_uploads(f"{folder}/slow/", 200_000)):
            write_backlog(cluster, f"{folder}/slow", 4)
            wait_until(lambda: cluster.proxy.met()[0] >= 2, cluster.describe)
            node.write(f"{folder}/needed/key", b"needed")
            cluster.flush(f"{OBJECT_BUCKET}/{folder}/needed/")
            assert cluster.at_origin(f"{folder}/needed/key") == b"needed"
            assert cluster.proxy.met() == [2], "background uploads get half of the limit"
            node.kill()


@pytest.mark.long
def test_the_drain_of_the_last_policy_waits_for_a_body_that_is_being_staged(origin, tmp_path):
    with WriteBackCluster(origin, tmp_path) as cluster, concurrent.futures.ThreadPoolExecutor() as pool:
        [node], key, drains = cluster.form("a"), f"last/{uuid.uuid4().hex}", []
        cluster.enable(f"{OBJECT_BUCKET}/last/", options=("--tolerate", "0"))

        def used_bytes():
            return cluster.report()["stores"][0]["used_bytes"]

        def body(before):
            yield LARGE[:-1]
            wait_until(lambda: used_bytes() > before + len(LARGE) // 2, cluster.describe)
            drains.append(pool.submit(cluster.command, "drain"))
            cluster.wait_for(lambda report: report["backlog"]["staged_parts"] or not report["policies"])
            assert cluster.report()["policies"]
            yield LARGE[-1:]

        with contextlib.closing(Client(node.endpoint)) as client:
            assert client.ask("PUT", target(key), {"Content-Length": str(len(LARGE))}, body(used_bytes())).status == 200
        drains[0].result()
        assert cluster.at_origin(key) == LARGE
