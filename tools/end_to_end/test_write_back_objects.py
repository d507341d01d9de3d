"""Dirty objects behave like S3's, and a bad upload leaves the previous version.

The origin refuses all uploads until a test lifts the faults, so an acknowledged write can only have been written back.
"""

import base64
import contextlib
import dataclasses
import datetime
import hashlib
import io
import itertools
import random
import socket
import uuid
import zlib

import boto3.s3.transfer
import pytest
from botocore.exceptions import ClientError

from lakehouse.client import target
from lakehouse.seaweed import OBJECT_BUCKET, Seaweed
from lakehouse.version import KIB, MIB
from lakehouse.wire import UNSIGNED, Question, Wire, signed_chunks, unsigned_chunks
from lakehouse.write_back import INLINE_BYTES_MAX, NAMES, WriteBackCluster, refused_uploads

pytestmark = pytest.mark.usefixtures("needs_node")

PREFIX = "dirty/"
PART = 5 * MIB
LENGTHS = {"inline": 3_000, "staged": 700_001}
RIGHTS = {"writer": ["Read", "Write", "List"], "reader": ["Read", "List"], "stranger": ["Read:elsewhere"]}
HEADERS = {
    "ContentType": "text/csv; charset=utf-8",
    "CacheControl": "max-age=60",
    "ContentDisposition": 'attachment; filename="a b.csv"',
    "ContentEncoding": "gzip",
    "ContentLanguage": "de",
    "Expires": datetime.datetime(2040, 1, 2, tzinfo=datetime.UTC),
    "Metadata": {"color": "deep blue", "markup": "<a>&'"},
}
by_length = pytest.mark.parametrize("length", LENGTHS.values(), ids=LENGTHS)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """Each name in `RIGHTS` is a client with an origin identity of its own."""
    folder = tmp_path_factory.mktemp("objects")
    known = [
        {"name": it, "credentials": [{"accessKey": it, "secretKey": f"{it}-secret"}], "actions": RIGHTS[it]} for it in RIGHTS
    ]
    keys = [{"access_key": name, "secret_key": f"{name}-secret"} for name in RIGHTS]
    clients = [each | {f"origin_{field}": value for field, value in each.items()} for each in keys]
    with contextlib.ExitStack() as stack:
        seaweed = Seaweed(folder / "seaweed", known)
        stack.callback(seaweed.stop)
        cluster = stack.enter_context(WriteBackCluster(seaweed.endpoint, folder, clients=clients))
        cluster.form(*NAMES)
        cluster.enable(f"{OBJECT_BUCKET}/{PREFIX}")
        yield cluster


@pytest.fixture(scope="module")
def s3(cluster):
    """A client of each node."""
    return [node.endpoint.boto3() for node in cluster]


@pytest.fixture(scope="module")
def direct(cluster):
    return cluster.direct.boto3()


@pytest.fixture()
def name(cluster):
    """The bucket and key of a new object."""
    with cluster.faults(*refused_uploads(PREFIX)):
        yield {"Bucket": OBJECT_BUCKET, "Key": f"{PREFIX}{uuid.uuid4().hex}"}
    cluster.flush()


def upload(cluster):
    cluster.proxy.lift()
    cluster.flush()


def error_of(operation, **arguments):
    with pytest.raises(ClientError) as raised:
        operation(**arguments)
    return raised.value.response["Error"]["Code"]


def body_of(client, **arguments):
    return client.get_object(**arguments)["Body"].read()


def encoded(digest):
    return base64.b64encode(digest).decode()


def crc32(body):
    return encoded(zlib.crc32(body).to_bytes(4))


def multipart_etag(*parts):
    return f'"{hashlib.md5(b"".join(hashlib.md5(part).digest() for part in parts)).hexdigest()}-{len(parts)}"'


def start_upload(s3, name, *bodies, **options):
    """Each part goes through another node. Returns the upload's name and its parts."""
    started = name | {"UploadId": s3[0].create_multipart_upload(**name, **options)["UploadId"]}
    parts = [
        {"PartNumber": number, "ETag": s3[number % len(s3)].upload_part(**started, PartNumber=number, Body=body)["ETag"]}
        for number, body in enumerate(bodies, 1)
    ]
    return started, parts


@pytest.mark.parametrize("length", [0, 1, INLINE_BYTES_MAX, INLINE_BYTES_MAX + 1, 256 * KIB, 256 * KIB + 1, 3 * MIB - 1])
def test_a_put_is_read_through_every_node_before_the_origin_has_it(length, name, cluster, s3, direct):
    body, path = random.randbytes(length), "inline" if length <= INLINE_BYTES_MAX else "staged"
    before = cluster.total("puts_total", path)
    etag = s3[0].put_object(**name, Body=body)["ETag"]
    assert etag == f'"{hashlib.md5(body).hexdigest()}"' and cluster.total("puts_total", path) == before + 1
    assert [body_of(client, **name) == body for client in s3] == [True] * 4
    assert cluster.at_origin(name["Key"]) is None
    upload(cluster)
    assert body_of(direct, **name, IfMatch=etag) == body


@pytest.mark.parametrize("suffix", [" a+b%20c", "/größe-日本-🧊", "/a=b&c?d#e", "/it's <a>"])
def test_special_characters_in_a_key_reach_the_origin(suffix, name, cluster, s3, direct):
    name["Key"] += suffix
    s3[0].put_object(**name, Body=b"body")
    assert body_of(s3[1], **name) == b"body"
    upload(cluster)
    assert body_of(direct, **name) == b"body"


@pytest.mark.parametrize("kind", [*LENGTHS, "multipart"])
def test_metadata_and_content_headers_are_the_same_before_and_after_the_upload(kind, name, cluster, s3, direct):
    body = random.randbytes(LENGTHS.get(kind, 50_000))
    if kind == "multipart":
        started, parts = start_upload(s3, name, body, **HEADERS)
        s3[2].complete_multipart_upload(**started, MultipartUpload={"Parts": parts})
    else:
        s3[0].put_object(**name, Body=body, **HEADERS)
    responses = [s3[1].head_object(**name), s3[2].get_object(**name), s3[3].get_object(**name, Range="bytes=1-2")]
    assert abs(responses[0]["LastModified"] - datetime.datetime.now(datetime.UTC)) < datetime.timedelta(minutes=5)
    upload(cluster)
    for response in [*responses, direct.head_object(**name), s3[0].head_object(**name)]:
        assert {field: response.get(field) for field in HEADERS} == HEADERS


@by_length
def test_a_key_that_is_the_directory_of_another_reaches_the_origin(length, name, cluster, s3, direct):
    """SeaweedFS has no such object, but fails `If-None-Match: *` for it."""
    body = random.randbytes(length)
    cluster["a"].write(f"{name['Key']}/child", b"child")
    upload(cluster)
    s3[0].put_object(**name, Body=body)
    cluster.flush()
    assert body_of(direct, **name) == body and cluster.at_origin(f"{name['Key']}/child") == b"child"


def test_a_multipart_upload_to_a_directory_is_stuck_until_a_put_replaces_it(name, cluster, s3, direct):
    """SeaweedFS cannot complete it, with or without a condition."""
    cluster["a"].write(f"{name['Key']}/child", b"child")
    upload(cluster)
    started, parts = start_upload(s3, name, b"in parts")
    s3[2].complete_multipart_upload(**started, MultipartUpload={"Parts": parts})
    cluster.wait_for(lambda report: ["directory" in each["reason"] for each in report["stuck"]] == [True])
    s3[0].put_object(**name, Body=body_of(s3[1], **name))
    cluster.flush()
    assert body_of(direct, **name) == b"in parts"


def test_an_overwrite_with_the_same_bytes_replaces_the_metadata(name, cluster, s3, direct):
    for color in ("red", "green"):
        with cluster.faults(*refused_uploads(PREFIX)):
            s3[0].put_object(**name, Body=b"same", Metadata={"color": color})
            assert [client.head_object(**name)["Metadata"] for client in s3] == [{"color": color}] * 4
        cluster.flush()
        assert direct.head_object(**name)["Metadata"] == {"color": color}


@by_length
@pytest.mark.parametrize("form", ["CRC32", "SHA1", "SHA256", "trailer"])
def test_a_checksum_is_returned_on_request_and_stored_at_the_origin(form, length, name, cluster, s3, direct):
    body = random.randbytes(length)
    field = "ChecksumCRC32" if form == "trailer" else f"Checksum{form}"
    expected = crc32(body) if field == "ChecksumCRC32" else encoded(hashlib.new(form, body).digest())
    if form == "trailer":
        with contextlib.closing(Wire(cluster["a"].endpoint)) as wire:
            assert wire.ask(with_trailer(name["Key"], body, expected)).header("x-amz-checksum-crc32") == expected
    else:
        assert s3[0].put_object(**name, Body=body, ChecksumAlgorithm=form)[field] == expected
    response = s3[1].get_object(**name, ChecksumMode="ENABLED")
    assert (response[field], response.get("ContentEncoding")) == (expected, None) and response["Body"].read() == body
    # boto3 would check a part of the object against the checksum of the whole.
    assert body_of(s3[2], **name, ChecksumMode="ENABLED", Range="bytes=5-9") == body[5:10]
    upload(cluster)
    assert direct.head_object(**name, ChecksumMode="ENABLED")[field] == expected


def test_a_data_file_that_is_uploaded_while_it_is_staged_keeps_its_trailing_checksum(name, cluster, direct):
    key, body = f"{name['Key']}.parquet", random.randbytes(PART)
    upload(cluster)
    with contextlib.closing(Wire(cluster["a"].endpoint)) as wire:
        assert wire.ask(with_trailer(key, body, crc32(body))).status == 200
    cluster.flush()
    stored = direct.get_object(Bucket=OBJECT_BUCKET, Key=key, ChecksumMode="ENABLED")
    assert (stored["ChecksumCRC32"], stored.get("ContentEncoding")) == (crc32(body), None) and stored["Body"].read() == body
    assert [each["method"] for each in cluster.proxy.since(0) if each["path"].endswith(key)] == ["PUT"]


@pytest.mark.parametrize("length", [3_000, 3 * MIB + 5])
def test_ranges(length, name, s3):
    body = random.randbytes(length)
    s3[0].put_object(**name, Body=body)
    edges = [edge for edge in (1, 64 * KIB, 128 * KIB, 256 * KIB, MIB, 2 * MIB, 3 * MIB) if edge < length]
    ranges = {f"{edge - 1}-{edge}": slice(edge - 1, edge + 1) for edge in edges}
    ranges |= {"-7": slice(-7, None), f"{length - 1}-": slice(-1, None), f"9-{2 * length}": slice(9, None)}
    for client, (text, part) in zip(itertools.cycle(s3), ranges.items()):
        response = client.get_object(**name, Range=f"bytes={text}")
        start, end, _ = part.indices(length)
        assert response["ContentRange"] == f"bytes {start}-{end - 1}/{length}" and response["Body"].read() == body[part], text
    assert error_of(s3[1].get_object, **name, Range=f"bytes={length}-") == "InvalidRange"


@by_length
def test_conditional_reads_compare_with_the_dirty_version(length, name, cluster, s3):
    old = s3[0].put_object(**name, Body=b"old")["ETag"]
    upload(cluster)
    assert [body_of(client, **name) for client in s3] == [b"old"] * 4
    cluster.proxy.play(*refused_uploads(PREFIX))
    body, hour = random.randbytes(length), datetime.timedelta(hours=1)
    new = s3[0].put_object(**name, Body=body)["ETag"]
    modified = s3[0].head_object(**name)["LastModified"]
    for client in s3:
        for condition in ({"IfMatch": new}, {"IfNoneMatch": old}, {"IfModifiedSince": modified - hour}):
            assert body_of(client, **name, **condition) == body
        for condition in ({"IfNoneMatch": new}, {"IfModifiedSince": modified}):
            assert error_of(client.get_object, **name, **condition) == "304"
        for condition in ({"IfMatch": old}, {"IfUnmodifiedSince": modified - hour}):
            assert error_of(client.get_object, **name, **condition) == "PreconditionFailed"
    assert cluster.at_origin(name["Key"]) == b"old"


@by_length
def test_a_copy_has_the_dirty_source_and_replaces_a_dirty_destination(length, name, cluster, s3, direct):
    body, copy = random.randbytes(length), name | {"Key": name["Key"] + "-copy"}
    s3[0].put_object(**name, Body=body, Metadata={"from": "source"})
    s3[1].put_object(**copy, Body=b"replaced")
    cluster.while_refused(lambda: s3[2].copy_object(**copy, CopySource=name))
    cluster.flush()
    for client in [*s3, direct]:
        response = client.get_object(**copy)
        assert response["Metadata"] == {"from": "source"} and response["Body"].read() == body


def test_tags_can_be_set_on_a_dirty_object(name, cluster, s3, direct):
    tags = [{"Key": "team", "Value": "data"}]
    s3[0].put_object(**name, Body=b"tagged")
    cluster.while_refused(lambda: s3[1].put_object_tagging(**name, Tagging={"TagSet": tags}))
    cluster.flush()
    assert direct.get_object_tagging(**name)["TagSet"] == tags and body_of(direct, **name) == b"tagged"


def test_delete_objects_removes_dirty_clean_and_missing_keys(name, cluster, s3, direct):
    dirty, clean, missing = keys = [f"{name['Key']}/{kind}" for kind in ("dirty", "clean", "missing")]
    cluster["a"].write(clean, b"clean")
    upload(cluster)
    cluster.proxy.play(*refused_uploads(dirty))
    cluster["b"].write(dirty, b"dirty")
    response = s3[2].delete_objects(Bucket=OBJECT_BUCKET, Delete={"Objects": [{"Key": key} for key in keys]})
    assert {each["Key"] for each in response["Deleted"]} == {dirty, clean, missing} and "Errors" not in response
    assert {node.read(key) for node in cluster for key in keys} == {None}
    upload(cluster)
    assert direct.list_objects_v2(Bucket=OBJECT_BUCKET, Prefix=name["Key"] + "/")["KeyCount"] == 0


def test_upload_file_with_default_checksums_is_written_back(name, cluster, s3, direct, tmp_path):
    body, file = random.randbytes(9 * MIB), tmp_path / "body"
    file.write_bytes(body)
    before = cluster.total("completions_total"), cluster.total("parts_total", "staged")
    s3[0].upload_file(str(file), **name)
    assert (cluster.total("completions_total"), cluster.total("parts_total", "staged")) == (before[0] + 1, before[1] + 2)
    downloaded = io.BytesIO()
    s3[1].download_fileobj(**name, Fileobj=downloaded, Config=boto3.s3.transfer.TransferConfig(multipart_chunksize=3 * MIB))
    dirty = s3[2].head_object(**name, ChecksumMode="ENABLED")
    assert downloaded.getvalue() == body and dirty["ETag"] == multipart_etag(body[: 8 * MIB], body[8 * MIB :])
    assert cluster.at_origin(name["Key"]) is None
    upload(cluster)
    stored = direct.get_object(**name, ChecksumMode="ENABLED")
    assert (stored["ETag"], stored["ChecksumCRC32"]) == (dirty["ETag"], dirty["ChecksumCRC32"]) and stored["Body"].read() == body


def test_a_completion_takes_the_last_upload_of_each_listed_part(name, cluster, s3, direct):
    first, last = random.randbytes(PART), random.randbytes(40_000)
    started, parts = start_upload(s3, name, first, b"not listed", b"replaced")
    parts[2]["ETag"] = s3[0].upload_part(**started, PartNumber=3, Body=last)["ETag"]
    assert cluster["a"].read(name["Key"]) is None
    etag = s3[1].complete_multipart_upload(**started, MultipartUpload={"Parts": parts[::2]})["ETag"]
    assert etag == multipart_etag(first, last)
    assert body_of(s3[2], **name, Range=f"bytes={PART - 2}-{PART + 1}") == first[-2:] + last[:2]
    upload(cluster)
    assert body_of(direct, **name, IfMatch=etag) == first + last


# The bodies of the parts, what the client does to their list, and S3's error.
BAD_COMPLETIONS = {
    "wrong order": ([PART, PART], lambda parts: parts[::-1], "InvalidPartOrder"),
    "small part": ([100_000, 100], lambda parts: parts, "EntityTooSmall"),
    "wrong etag": ([100], lambda parts: [parts[0] | {"ETag": f'"{"0" * 32}"'}], "InvalidPart"),
    "missing part": ([100], lambda parts: [parts[0] | {"PartNumber": 2}], "InvalidPart"),
}


@pytest.mark.parametrize("case", BAD_COMPLETIONS)
def test_a_bad_completion_leaves_the_previous_version_and_the_upload(case, name, cluster, s3):
    lengths, spoil, code = BAD_COMPLETIONS[case]
    bodies = [random.randbytes(length) for length in lengths]
    s3[0].put_object(**name, Body=b"previous")
    started, parts = start_upload(s3, name, *bodies)
    complete = s3[1].complete_multipart_upload
    assert cluster.while_refused(lambda: error_of(complete, **started, MultipartUpload={"Parts": spoil(parts)})) == code
    assert [body_of(client, **name) for client in s3] == [b"previous"] * 4
    complete(**started, MultipartUpload={"Parts": parts[:1]})
    assert body_of(s3[2], **name) == bodies[0]
    cluster.flush()
    assert cluster.at_origin(name["Key"]) == bodies[0]


def test_list_parts_shows_the_staged_parts(name, cluster, s3):
    started, parts = start_upload(s3, name, bytes(50_000), bytes(7))
    listed = cluster.while_refused(lambda: s3[3].list_parts(**started))["Parts"]
    assert [(it["PartNumber"], it["ETag"], it["Size"]) for it in listed] == [
        (1, parts[0]["ETag"], 50_000),
        (2, parts[1]["ETag"], 7),
    ]
    s3[0].abort_multipart_upload(**started)


def test_an_abort_frees_the_staged_parts_and_ends_the_upload(name, cluster, s3, direct):
    cluster.wait_for(lambda report: not report["backlog"]["staged_parts"])
    started, parts = start_upload(s3, name, bytes(500_000))
    assert cluster.report()["backlog"]["staged_parts"] == 1
    cluster.proxy.play(*(rule for rule in refused_uploads(PREFIX) if rule["method"] != "DELETE"))
    s3[2].abort_multipart_upload(**started)
    cluster.wait_for(lambda report: not report["backlog"]["staged_parts"])
    cluster.proxy.lift()
    assert error_of(s3[3].upload_part, **started, PartNumber=2, Body=b"late") == "NoSuchUpload"
    assert error_of(s3[3].complete_multipart_upload, **started, MultipartUpload={"Parts": parts}) == "NoSuchUpload"
    assert "Uploads" not in direct.list_multipart_uploads(Bucket=OBJECT_BUCKET, Prefix=name["Key"])
    assert cluster["b"].read(name["Key"]) is None


def test_an_upload_that_the_origin_has_lost_is_sent_again(name, cluster, s3, direct):
    body = random.randbytes(100_000)
    started, parts = start_upload(s3, name, body, Metadata={"kept": "yes"})
    etag = s3[2].complete_multipart_upload(**started, MultipartUpload={"Parts": parts})["ETag"]
    direct.abort_multipart_upload(**started)
    upload(cluster)
    stored = direct.get_object(**name, IfMatch=etag)
    assert stored["Metadata"] == {"kept": "yes"} and stored["Body"].read() == body


def client_as(cluster, identity):
    return dataclasses.replace(cluster["b"].endpoint, access_key=identity, secret_key=f"{identity}-secret").boto3()


@by_length
@pytest.mark.parametrize("identity", ["reader", "stranger"])
def test_the_origin_decides_whether_another_identity_may_read_a_dirty_object(identity, length, name, cluster, s3):
    body, other = random.randbytes(length), client_as(cluster, identity)
    s3[0].put_object(**name, Body=body)
    assert body_of(s3[1], **name) == body
    if identity == "reader":
        assert cluster.while_refused(lambda: body_of(other, **name)) == body
    else:
        assert cluster.while_refused(lambda: error_of(other.get_object, **name)) == "AccessDenied"
        assert error_of(other.list_objects_v2, Bucket=OBJECT_BUCKET, Prefix=name["Key"]) == "AccessDenied"


@pytest.mark.parametrize("operation", ["put_object", "delete_object"])
def test_an_identity_that_may_not_write_cannot_change_a_dirty_object(operation, name, cluster, s3):
    s3[0].put_object(**name, Body=b"previous")
    assert cluster.while_refused(lambda: error_of(getattr(client_as(cluster, "reader"), operation), **name)) == "AccessDenied"
    cluster.flush()
    assert {node.read(name["Key"]) for node in cluster} == {cluster.at_origin(name["Key"])} == {b"previous"}


def test_a_put_of_another_identity_is_relayed_after_the_dirty_version(name, cluster, s3):
    s3[0].put_object(**name, Body=b"previous")
    cluster.while_refused(lambda: client_as(cluster, "writer").put_object(**name, Body=b"relayed"))
    assert cluster.at_origin(name["Key"]) == b"relayed"
    cluster.flush()
    assert {node.read(name["Key"]) for node in cluster} == {cluster.at_origin(name["Key"])} == {b"relayed"}


def with_trailer(key, body, checksum, length=None):
    headers = {
        "Content-Encoding": "aws-chunked",
        "x-amz-trailer": "x-amz-checksum-crc32",
        "x-amz-decoded-content-length": str(length or len(body)),
    }
    chunks = unsigned_chunks([body], [("x-amz-checksum-crc32", checksum)])
    return Question("PUT", target(key), "", tuple(headers.items()), chunks, payload="STREAMING-UNSIGNED-PAYLOAD-TRAILER")


def with_header(key, body, header, value):
    return Question("PUT", target(key), "", ((header, value),), body, payload=UNSIGNED)


def with_wrong_chunk_signature(key, body):
    def write(signature):
        chunks = signed_chunks([body[:-9], body[-9:]])(signature)
        return chunks.replace(body[-9:], bytes(9))

    headers = (("Content-Encoding", "aws-chunked"), ("x-amz-decoded-content-length", str(len(body))))
    return Question("PUT", target(key), "", headers, payload="STREAMING-AWS4-HMAC-SHA256-PAYLOAD", chunked=write)


# A request for a key and a body, and its error.
BAD_PUTS = {
    "md5": (lambda *it: with_header(*it, "Content-MD5", encoded(hashlib.md5().digest())), "BadDigest"),
    "crc32": (lambda *it: with_header(*it, "x-amz-checksum-crc32", crc32(b"")), "BadDigest"),
    "trailer": (lambda *it: with_trailer(*it, crc32(b"")), "BadDigest"),
    "sha256": (lambda key, body: Question("PUT", target(key), body=body, payload="0" * 64), "XAmzContentSHA256Mismatch"),
    "chunk signature": (with_wrong_chunk_signature, "SignatureDoesNotMatch"),
    "short": (lambda key, body: with_trailer(key, body, crc32(body), len(body) + 1), "IncompleteBody"),
    "long": (lambda key, body: with_trailer(key, body, crc32(body), len(body) - 1), "IncompleteBody"),
    "metadata size": (lambda *it: with_header(*it, "x-amz-meta-large", "x" * 3_000), "MetadataTooLarge"),
}


def assert_previous_version_stays(cluster, key):
    assert [node.read(key) for node in cluster] == [b"previous"] * 4
    upload(cluster)
    assert cluster.at_origin(key) == b"previous"


@by_length
@pytest.mark.parametrize("case", BAD_PUTS)
def test_a_bad_put_is_refused_and_leaves_the_previous_version(case, length, name, cluster):
    key, (request, code) = name["Key"], BAD_PUTS[case]
    cluster["a"].write(key, b"previous")
    with contextlib.closing(Wire(cluster["b"].endpoint)) as wire:
        response = wire.ask(request(key, random.randbytes(length)))
    assert response.status in (400, 403) and response.code == code, response
    assert_previous_version_stays(cluster, key)


@by_length
def test_a_put_with_a_wrong_secret_leaves_the_previous_version(length, name, cluster):
    cluster["a"].write(name["Key"], b"previous")
    client = dataclasses.replace(cluster["b"].endpoint, secret_key="wrong").boto3()
    assert error_of(client.put_object, **name, Body=bytes(length)) == "SignatureDoesNotMatch"
    assert_previous_version_stays(cluster, name["Key"])


@by_length
def test_a_cut_upload_leaves_the_previous_version(length, name, cluster):
    cluster["a"].write(name["Key"], b"previous")
    endpoint = cluster["b"].endpoint
    request = Wire(endpoint).bytes_of(Question("PUT", target(name["Key"]), body=bytes(length), payload=UNSIGNED))
    with socket.create_connection(("127.0.0.1", endpoint.port)) as connection:
        connection.sendall(request[:-1])
        connection.shutdown(socket.SHUT_WR)
        assert not connection.makefile("rb").read().startswith(b"HTTP/1.1 2")
    assert_previous_version_stays(cluster, name["Key"])


def test_a_part_with_a_wrong_checksum_leaves_the_previous_part(name, s3):
    started, parts = start_upload(s3, name, b"previous")
    assert error_of(s3[2].upload_part, **started, PartNumber=1, Body=bytes(70_000), ChecksumCRC32=crc32(b"")) == "BadDigest"
    s3[3].complete_multipart_upload(**started, MultipartUpload={"Parts": parts})
    assert body_of(s3[0], **name) == b"previous"
