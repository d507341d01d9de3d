"""Multipart uploads of table files start without the origin, and continue at the origin whenever they have to.

Large data files go there while they are staged, also if they are single PUTs.
"""

import base64
import contextlib
import hashlib
import random
import uuid
import zlib

import pytest
from botocore.exceptions import ClientError

from lakehouse.client import Client, target
from lakehouse.cluster import wait_until
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.write_back import WriteBackCluster, delayed_uploads, refused_uploads

pytestmark = pytest.mark.usefixtures("needs_node")

POLICY, DRAINED = "table-uploads/", "table-uploads-drained/"
DATA, MANIFEST, METADATA = "data/a.parquet", "metadata/a-m0.avro", "metadata/v1.metadata.json"
LARGE = random.Random(1).randbytes(5 << 20)
by_file = pytest.mark.parametrize("file", [DATA, MANIFEST])


@pytest.fixture(scope="module")
def cluster(origin, tmp_path_factory):
    with WriteBackCluster(origin, tmp_path_factory.mktemp("table-uploads")) as cluster:
        cluster.form("a", "b", "c")
        cluster.enable(f"{OBJECT_BUCKET}/{POLICY}", f"{OBJECT_BUCKET}/{DRAINED}")
        yield cluster


@pytest.fixture(scope="module")
def s3(cluster):
    """Clients of nodes a and b. Node c starts no upload before the test of its permissions."""
    return [cluster[name].endpoint.boto3() for name in "ab"]


@pytest.fixture(scope="module")
def direct(cluster):
    return cluster.direct.boto3()


class Upload:
    """It is created and completed through the first client, and gets its parts through the last."""

    def __init__(self, clients, file, prefix=POLICY, **headers):
        self.clients, self.parts, self.key = clients, [], f"{prefix}{uuid.uuid4().hex}/{file}"
        self.object = {"Bucket": OBJECT_BUCKET, "Key": self.key}
        self.id = clients[0].create_multipart_upload(**self.object, **headers)["UploadId"]
        self.name = self.object | {"UploadId": self.id}

    def add(self, *bodies, **options):
        for body in bodies:
            part = {"PartNumber": len(self.parts) + 1}
            self.parts.append(part | {"ETag": self.clients[-1].upload_part(**self.name, **part, Body=body, **options)["ETag"]})
        return self

    def complete(self, **options):
        return self.clients[0].complete_multipart_upload(**self.name, MultipartUpload={"Parts": self.parts}, **options)["ETag"]


def methods_at_origin(cluster, upload):
    return [each["method"] for each in cluster.proxy.since(0) if each["path"].endswith(upload.key)]


def writes_at_origin(cluster, upload):
    return [method for method in methods_at_origin(cluster, upload) if method not in ("GET", "HEAD")]


def has_leftovers(cluster, direct, upload):
    aliases = direct.list_objects_v2(Bucket=OBJECT_BUCKET, Prefix=f"{cluster.layout_key}.uploads/{upload.id}")
    return "Contents" in aliases or direct.list_multipart_uploads(Bucket=OBJECT_BUCKET, Prefix=upload.key).get("Uploads")


@pytest.mark.parametrize("length", [0, 3_000, 700_000])
@pytest.mark.parametrize("file", [DATA, MANIFEST, METADATA])
def test_a_small_file_reaches_the_origin_as_one_put(file, length, cluster, s3, direct):
    body = LARGE[:length]
    upload = Upload(s3, file, ContentType="text/x-test", Metadata={"owner": "sales"}).add(body)
    etag = upload.complete()
    if file == DATA:
        cluster.flush()
    stored = direct.get_object(**upload.object)
    assert etag == stored["ETag"] == f'"{hashlib.md5(body).hexdigest()}"'
    assert (stored["Body"].read(), stored["ContentType"], list(stored["Metadata"].values())) == (body, "text/x-test", ["sales"])
    assert writes_at_origin(cluster, upload) == ["PUT"]
    assert upload.complete() == etag, "a completion can be repeated"


def test_a_manifest_is_cached_before_its_first_read(cluster, s3):
    upload = Upload(s3, MANIFEST).add(b"manifest")
    upload.complete()
    wait_until(lambda: "GET" in methods_at_origin(cluster, upload), cluster.describe)
    assert s3[0].get_object(**upload.object)["Body"].read() == b"manifest"
    assert methods_at_origin(cluster, upload).count("GET") == 1


@pytest.mark.parametrize("parts", [[b"small"], [LARGE, LARGE[::-1], b"end"]], ids=["small", "large"])
def test_a_data_file_is_cached_without_a_read_from_the_origin(parts, cluster, s3):
    upload = Upload(s3, DATA).add(*parts)
    upload.complete()
    cluster.flush()
    for client in s3:
        assert client.get_object(**upload.object)["Body"].read() == b"".join(parts)
    assert "GET" not in methods_at_origin(cluster, upload)


@by_file
def test_a_checksum_of_the_whole_object_is_kept(file, cluster, s3, direct):
    upload = Upload(s3, file, ChecksumAlgorithm="CRC32", ChecksumType="FULL_OBJECT")
    upload.add(b"123456789", ChecksumAlgorithm="CRC32").complete()
    cluster.flush()
    assert direct.head_object(**upload.object, ChecksumMode="ENABLED")["ChecksumCRC32"] == "y/Q5Jg=="
    assert writes_at_origin(cluster, upload) == ["PUT"]


@by_file
def test_a_large_file_keeps_its_parts_and_each_is_sent_once(file, cluster, s3, direct):
    upload = Upload(s3, file).add(LARGE, LARGE[::-1], b"end")
    etag = upload.complete()
    cluster.flush()
    assert etag.endswith('-3"') and etag == direct.head_object(**upload.object)["ETag"] == upload.complete()
    assert cluster.at_origin(upload.key) == LARGE + LARGE[::-1] + b"end"
    assert writes_at_origin(cluster, upload)[:5] == ["POST", "PUT", "PUT", "PUT", "POST"]
    wait_until(lambda: not has_leftovers(cluster, direct, upload), cluster.describe)


def test_a_large_data_file_is_written_while_the_origin_refuses_everything(cluster, s3):
    with cluster.faults({"fault": "status", "status": 503, "code": "SlowDown", "prefix": f"/{OBJECT_BUCKET}/{POLICY}"}):
        upload = Upload(s3, DATA).add(LARGE, b"end")
        upload.complete()
        assert s3[1].get_object(**upload.object)["Body"].read() == LARGE + b"end"
    cluster.flush()
    assert cluster.at_origin(upload.key) == LARGE + b"end"


def test_a_part_with_a_wrong_digest_does_not_reach_the_origin(s3):
    upload = Upload(s3, DATA)
    with pytest.raises(ClientError, match="BadDigest"):
        upload.add(LARGE, ContentMD5="A" * 22 + "==")
    assert not s3[0].list_parts(**upload.name).get("Parts")


def test_metadata_is_acknowledged_only_by_the_origin_which_also_checks_its_condition(cluster, s3, direct):
    upload = Upload(s3, METADATA).add(b"second")
    with cluster.faults(*refused_uploads(upload.key)), pytest.raises(ClientError, match="SlowDown"):
        upload.complete()
    first = direct.put_object(**upload.object, Body=b"first")["ETag"]
    with pytest.raises(ClientError, match="PreconditionFailed"):
        upload.complete(IfNoneMatch="*")
    upload.complete(IfMatch=first)
    assert cluster.at_origin(upload.key) == b"second"


@by_file
def test_an_upload_continues_at_the_origin_after_its_parts_were_listed(file, cluster, s3, direct):
    upload = Upload(s3, file).add(LARGE)
    listed = s3[1].list_parts(**upload.name)
    # The nodes may send a part twice, and unlike S3, SeaweedFS then lists both.
    parts = {(part["PartNumber"], part["Size"]) for part in listed["Parts"]}
    assert (listed["UploadId"], parts) == (upload.id, {(1, len(LARGE))})
    upload.add(b"end").complete()
    assert cluster.at_origin(upload.key) == LARGE + b"end"
    wait_until(lambda: not has_leftovers(cluster, direct, upload), cluster.describe)


@by_file
def test_an_invalid_completion_gets_the_origins_error(file, cluster, s3):
    upload = Upload(s3, file).add(b"body")
    upload.parts[0]["ETag"] = f'"{"0" * 32}"'
    with pytest.raises(ClientError, match="InvalidPart"):
        upload.complete()
    assert cluster.at_origin(upload.key) is None


@pytest.mark.parametrize("is_listed", [False, True])
def test_an_abort_leaves_nothing_behind(is_listed, cluster, s3, direct):
    upload = Upload(s3, DATA).add(LARGE)
    wait_until(lambda: has_leftovers(cluster, direct, upload), cluster.describe)
    if is_listed:
        s3[0].list_parts(**upload.name)
    s3[1].abort_multipart_upload(**upload.name)
    wait_until(lambda: not has_leftovers(cluster, direct, upload), cluster.describe)
    for request in (upload.complete, lambda: upload.add(b"more")):
        with pytest.raises(ClientError, match="NoSuchUpload"):
            request()


def test_an_upload_id_is_valid_only_for_its_key(cluster, s3):
    upload = Upload(s3, MANIFEST).add(b"body")
    s3[0].list_parts(**upload.name)
    with pytest.raises(ClientError, match="NoSuchUpload"):
        s3[0].abort_multipart_upload(**upload.name | {"Key": upload.key + ".avro"})
    upload.complete()
    assert cluster.at_origin(upload.key) == b"body"


def new_data_key():
    return f"{POLICY}{uuid.uuid4().hex}/{DATA}"


@pytest.mark.parametrize("is_intact", [True, False])
def test_a_large_put_starts_at_the_origin_before_its_end_and_is_stored_only_if_intact(is_intact, cluster, direct):
    key, crc32 = new_data_key(), base64.b64encode(zlib.crc32(LARGE).to_bytes(4)).decode()
    headers = {"Content-Length": str(len(LARGE)), "Content-Type": "text/x-test", "x-amz-checksum-crc32": crc32}

    def body():
        yield LARGE[:-1000]
        wait_until(lambda: cluster.proxy.met() == [1], cluster.describe)
        assert cluster.at_origin(key) is None
        yield LARGE[-1000:] if is_intact else bytes(1000)

    with cluster.faults(*delayed_uploads(key, 1)), contextlib.closing(Client(cluster["a"].endpoint)) as client:
        response = client.ask("PUT", target(key), headers, body())
        cluster.flush()
        assert cluster.proxy.met() == [1]
    assert (response.status, cluster.at_origin(key)) == ((200, LARGE) if is_intact else (400, None))
    if is_intact:
        stored = direct.head_object(Bucket=OBJECT_BUCKET, Key=key, ChecksumMode="ENABLED")
        assert (stored["ETag"], stored["ContentType"], stored["ChecksumCRC32"]) == (response.headers["etag"], "text/x-test", crc32)


def test_a_large_put_is_acknowledged_while_the_origin_refuses_it_and_can_be_overwritten(cluster):
    key = new_data_key()
    with cluster.faults(*refused_uploads(key)):
        cluster["a"].write(key, LARGE)
        assert (cluster["b"].read(key), cluster.at_origin(key)) == (LARGE, None)
    cluster.flush()
    assert cluster.at_origin(key) == LARGE
    cluster["b"].write(key, LARGE[::-1])
    cluster.flush()
    assert cluster.at_origin(key) == LARGE[::-1]


def test_no_upload_id_is_issued_while_a_member_has_no_store(cluster):
    """That member would pass the ID to the origin, which does not know it."""
    no_store = dict.fromkeys(["write_back.path", "write_back.bytes", "write_back.layout"])
    assert cluster.issues_upload_id(cluster["a"], POLICY)
    cluster.start("plain", {"cluster.seeds": [node.address for node in cluster]} | no_store)
    try:
        wait_until(lambda: "Member plain has no store" in cluster.command("status").stdout, cluster.describe)
        assert not cluster.issues_upload_id(cluster["a"], POLICY)
    finally:
        cluster.members.pop("plain").stop()
    wait_until(lambda: all(cluster.issues_upload_id(cluster[name], POLICY) for name in "ab"), cluster.describe)


def test_open_uploads_outlive_their_policy(cluster, s3):
    empty, begun = Upload(s3, DATA, DRAINED), Upload(s3, MANIFEST, DRAINED).add(b"body")
    assert not writes_at_origin(cluster, empty) + writes_at_origin(cluster, begun)
    cluster.command("drain", f"{OBJECT_BUCKET}/{DRAINED}")
    for upload in (empty.add(b"body"), begun):
        upload.complete()
        assert cluster.at_origin(upload.key) == b"body"


def test_the_origin_starts_the_uploads_of_other_files_and_of_a_node_that_may_not_write_aliases(cluster, s3):
    denied = {"fault": "status", "status": 403, "code": "AccessDenied", "prefix": f"/{OBJECT_BUCKET}/{cluster.layout_key}."}
    with cluster.faults(denied):
        uploads = [Upload([cluster["c"].endpoint.boto3()], DATA)]
    uploads += [Upload(s3, "data/a.csv"), Upload(s3, "a.parquet"), Upload(s3, DATA, ChecksumAlgorithm="SHA256")]
    assert [writes_at_origin(cluster, upload) for upload in uploads] == [["POST"]] * 4
    wait_until(lambda: "commits are slower" in cluster["c"].text(), cluster.describe)
