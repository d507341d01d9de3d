"""One suite for every kind of origin, through a node: SeaweedFS, Azurite, the GCS stand-in, a directory."""

import concurrent.futures
import datetime
import functools
import gzip
import pathlib
import random
import re
import uuid

import pytest

from lakehouse import origins
from lakehouse.client import Client
from lakehouse.origins import error_code, node_before, object_reads
from lakehouse.recorder import REPOSITORY

BUCKET, OTHER_BUCKET = "conformance", "conformance-other"
PART = random.Random(1).randbytes(5 << 20)
SMALL = PART[:1000]
DESCRIPTION = {
    "ContentType": "text/csv",
    "CacheControl": "max-age=7",
    "ContentDisposition": "inline",
    "ContentLanguage": "de",
    "Metadata": {"owner": "a b"},
}


@pytest.fixture(scope="module", params=origins.KINDS)
def store(request, origin, tmp_path_factory):
    with origins.running(request.param, tmp_path_factory.mktemp("store"), origin) as store:
        store.create_bucket(BUCKET)
        store.create_bucket(OTHER_BUCKET)
        yield store


@pytest.fixture(scope="module")
def node(store, tmp_path_factory):
    """It revalidates on every read, so that the origin is what is tested."""
    with node_before(store.keys, tmp_path_factory.mktemp("node"), {"cache.mutable_ttl": "0s"}) as node:
        yield node


class Bucket:
    """boto3's operations with the bucket filled in."""

    def __init__(self, node):
        self.client = node.endpoint.boto3()

    def __getattr__(self, name):
        return functools.partial(getattr(self.client, name), Bucket=BUCKET)

    def read(self, key, **options):
        return origins.read(self.client, BUCKET, key, **options)

    def description(self, key):
        head = self.head_object(Key=key)
        return {name: head.get(name) for name in DESCRIPTION}

    def begin(self, key, **options):
        return {"Key": key, "UploadId": self.create_multipart_upload(Key=key, **options)["UploadId"]}

    def stage(self, key, bodies, **options):
        """Uploads parts by number; returns the arguments that complete the upload."""
        upload = self.begin(key, **options)
        etags = {number: self.upload_part(**upload, PartNumber=number, Body=body)["ETag"] for number, body in bodies.items()}
        parts = [{"PartNumber": number, "ETag": etags[number]} for number in sorted(etags)]
        return {**upload, "MultipartUpload": {"Parts": parts}}


@pytest.fixture(scope="module")
def s3(node):
    return Bucket(node)


@pytest.fixture()
def key():
    return uuid.uuid4().hex


@pytest.mark.parametrize("size", [0, 1, len(PART)])
def test_an_upload_reaches_the_origin_and_has_one_etag_everywhere(s3, store, key, size):
    etag = s3.put_object(Key=key, Body=PART[:size], **DESCRIPTION)["ETag"]
    assert store.get(BUCKET, key) == s3.read(key) == PART[:size]
    assert s3.description(key) == DESCRIPTION
    head, (listed,) = s3.head_object(Key=key), s3.list_objects_v2(Prefix=key)["Contents"]
    assert (head["ETag"], head["ContentLength"]) == (listed["ETag"], listed["Size"]) == (etag, size)


@pytest.mark.parametrize(
    "asked, start, end",
    [("0-0", 0, 1), ("70000-199999", 70000, 200000), ("299990-", 299990, 300000), ("-8", 299992, 300000)]
    + [("-999999", 0, 300000), ("5-999999", 5, 300000)],
)
def test_ranges_cold_and_revalidated(s3, store, key, asked, start, end):
    store.put(BUCKET, key, PART[:300000])
    for _ in range(2):
        response = s3.get_object(Key=key, Range=f"bytes={asked}")
        assert response["ContentRange"] == f"bytes {start}-{end - 1}/300000"
        assert response["Body"].read() == PART[start:end]


def test_what_does_not_exist_has_s3s_error_code(s3, store, key):
    assert error_code(s3.read, key) == "NoSuchKey"
    assert error_code(s3.head_object, Key=key + "/") == "404"
    assert error_code(s3.get_object, Bucket="missing", Key=key) == "NoSuchBucket"
    assert error_code(s3.list_objects_v2, Bucket="missing") == "NoSuchBucket"
    assert (error_code(s3.head_bucket, Bucket="missing"), error_code(s3.head_bucket)) == ("404", None)
    store.put(BUCKET, key, SMALL)
    assert error_code(s3.read, key, Range="bytes=900000-") == "InvalidRange"


def test_conditional_reads_follow_a_change_at_the_origin(s3, store, key):
    etag = s3.put_object(Key=key, Body=b"old")["ETag"]
    assert s3.read(key, IfMatch=etag) == b"old"
    assert error_code(s3.read, key, IfNoneMatch=etag) == "304"
    assert error_code(s3.read, key, IfUnmodifiedSince=datetime.datetime(2001, 1, 1)) == "PreconditionFailed"
    store.put(BUCKET, key, b"newer")
    assert error_code(s3.read, key, IfMatch=etag) == "PreconditionFailed"
    assert s3.read(key, IfNoneMatch=etag) == b"newer"


def test_gzip_is_served_as_stored(s3, key):
    packed = gzip.compress(SMALL)
    s3.put_object(Key=key, Body=packed, ContentEncoding="gzip")
    assert s3.read(key, Range="bytes=0-9") == packed[:10]
    assert s3.read(key) == packed


@pytest.mark.parametrize("exists", [False, True])
def test_one_of_many_conditional_writers_wins(s3, store, key, exists):
    condition = {"IfMatch": s3.put_object(Key=key, Body=b"first")["ETag"]} if exists else {"IfNoneMatch": "*"}
    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        codes = list(pool.map(lambda number: error_code(s3.put_object, Key=key, Body=bytes([number]), **condition), range(8)))
    assert codes.count("PreconditionFailed") == 7, codes
    assert store.get(BUCKET, key) == s3.read(key) == bytes([codes.index(None)])


@pytest.mark.parametrize("wrong", [{"ChecksumCRC32": "AAAAAA=="}, {"ContentMD5": "A" * 22 + "=="}], ids=["crc32", "md5"])
def test_a_wrong_checksum_leaves_the_old_object(s3, store, key, wrong):
    store.put(BUCKET, key, b"old")
    assert error_code(s3.put_object, Key=key, Body=PART, **wrong) == "BadDigest"
    assert store.get(BUCKET, key) == b"old"


@pytest.mark.parametrize("name", ["a b+c", "100%", "%2F", "q?x#y", "a=b&<c>'", "é/日本", "[*]{~}|^", "trailing ", "folder/"])
def test_odd_keys_are_written_listed_read_and_deleted_unchanged(s3, key, name):
    key, body = f"{key}/{name}", b"" if name.endswith("/") else SMALL
    s3.put_object(Key=key, Body=body)
    assert [each["Key"] for each in s3.list_objects_v2(Prefix=key)["Contents"]] == [key]
    assert s3.read(key) == body
    s3.delete_object(Key=key)
    assert "Contents" not in s3.list_objects_v2(Prefix=key)


@pytest.mark.parametrize("operation", ["list_objects", "list_objects_v2"])
def test_pages_hold_every_entry_once(s3, store, key, operation):
    names = ["a", "b/1", "b/2", "b/c/3", "c", "d/1", "e/1", "f", "g"]
    for name in names:
        store.put(BUCKET, f"{key}/{name}", b"x")

    def listed(size, **options):
        pages = s3.client.get_paginator(operation).paginate(Bucket=BUCKET, Prefix=f"{key}/", MaxKeys=size, **options)
        for page in pages:
            entries = [each["Key"] for each in page.get("Contents", [])]
            entries += [each["Prefix"] for each in page.get("CommonPrefixes", [])]
            assert len(entries) <= size
            yield from sorted(each.removeprefix(f"{key}/") for each in entries)

    after = {"Marker" if operation == "list_objects" else "StartAfter": f"{key}/c"}
    for size in (1, 2, 1000):
        assert list(listed(size)) == names
        assert list(listed(size, Delimiter="/")) == ["a", "b/", "c", "d/", "e/", "f", "g"]
        assert list(listed(size, **after)) == names[5:]


def test_copies_keep_or_replace_metadata_and_obey_conditions(s3, store, key):
    s3.put_object(Bucket=OTHER_BUCKET, Key=f"{key} +", Body=PART, **DESCRIPTION)
    copy = functools.partial(s3.copy_object, Key=key, CopySource={"Bucket": OTHER_BUCKET, "Key": f"{key} +"})
    assert error_code(copy, CopySourceIfMatch='"other"') == "PreconditionFailed"
    assert copy()["CopyObjectResult"]["ETag"].strip('"') == s3.head_object(Key=key)["ETag"].strip('"')
    assert store.get(BUCKET, key) == PART
    assert s3.description(key) == DESCRIPTION
    copy(MetadataDirective="REPLACE", Metadata={"new": "1"})
    assert s3.head_object(Key=key)["Metadata"] == {"new": "1"}


def test_deletes_of_missing_keys_succeed(s3, store, key):
    keys = [f"{key}-{number:02}" for number in range(20)]
    for each in keys[1:]:
        store.put(BUCKET, each, b"x")
    s3.delete_object(Key=keys[0])
    result = s3.delete_objects(Delete={"Objects": [{"Key": each} for each in keys[:-1]]})
    assert sorted(each["Key"] for each in result["Deleted"]) == keys[:-1]
    assert [each["Key"] for each in s3.list_objects_v2(Prefix=key)["Contents"]] == keys[-1:]


def test_parts_come_in_any_order_and_another_node_may_complete_them(s3, store, key, tmp_path):
    staged = s3.stage(key, {2: SMALL, 1: PART}, **DESCRIPTION)
    assert error_code(s3.read, key) == "NoSuchKey"
    with node_before(store.keys, tmp_path) as other:
        etag = Bucket(other).complete_multipart_upload(**staged)["ETag"]
    assert store.get(BUCKET, key) == s3.read(key) == PART + SMALL
    assert (s3.head_object(Key=key)["ETag"], s3.description(key)) == (etag, DESCRIPTION)


def test_a_wrong_part_and_an_abort_leave_the_old_object(s3, store, key):
    store.put(BUCKET, key, b"old")
    staged = s3.stage(key, {1: SMALL})
    (part,) = staged["MultipartUpload"]["Parts"]
    part["ETag"] = '"00000000' + part["ETag"][9:]
    assert error_code(s3.complete_multipart_upload, **staged) == "InvalidPart"
    s3.abort_multipart_upload(Key=key, UploadId=staged["UploadId"])
    assert store.get(BUCKET, key) == b"old"


def test_a_refusal_that_overtakes_100_continue_reaches_the_client(s3, key):
    for _ in range(50):
        assert error_code(s3.upload_part, Key=key, UploadId="unknown", PartNumber=1, Body=b"x") == "NoSuchUpload"


def test_a_conditional_completion_never_overwrites(s3, store, key):
    store.put(BUCKET, key, b"old")
    code = error_code(s3.complete_multipart_upload, **s3.stage(key, {1: SMALL}), IfNoneMatch="*")
    assert code == ("NotImplemented" if store.keys["kind"] == "gcs" else "PreconditionFailed")
    assert store.get(BUCKET, key) == b"old"


@pytest.mark.parametrize("size", [0, 1000])
def test_pyarrow_writes_and_reads(node, store, key, size):
    files = node.endpoint.arrow()
    with files.open_output_stream(f"{BUCKET}/{key}") as stream:
        stream.write(PART[:size])
    assert files.open_input_file(f"{BUCKET}/{key}").read() == store.get(BUCKET, key) == PART[:size]


def test_a_warm_read_asks_the_origin_nothing(store, key, tmp_path):
    store.put(BUCKET, key, PART)
    with node_before(store.keys, tmp_path, {"cache.mutable_ttl": "1h"}) as node:
        assert Bucket(node).read(key) == PART
        cold = object_reads(node)
        assert Bucket(node).read(key) == PART
        assert object_reads(node) == cold > 0


@pytest.mark.long
def test_an_upload_is_not_held_in_memory(store, key, tmp_path):
    body = PART * 20
    with node_before(store.keys, tmp_path) as node:
        status = pathlib.Path(f"/proc/{node.pid}/status")
        peaks = []
        for each in (PART, body):
            assert Client(node.endpoint).ask("PUT", f"/{BUCKET}/{key}", body=each).status == 200
            peaks.append(int(re.search(r"VmHWM:\s*(\d+)", status.read_text())[1]) << 10)
        assert Bucket(node).head_object(Key=key)["ContentLength"] == len(body)
        Bucket(node).delete_object(Key=key)
    assert peaks[1] - peaks[0] < len(body) / 4


def _put(suffix="", **options):
    return lambda s3, key: s3.put_object(Key=key + suffix, Body=b"new", **options)


def _etag(s3, key):
    return s3.head_object(Key=key)["ETag"]


# The rows of the table in docs/SEMANTICS.md. Each runs with an object at `key`.
OPTIONAL = {
    "ListBuckets": lambda s3, key: s3.client.list_buckets(),
    "CreateBucket, DeleteBucket": lambda s3, key: (s3.create_bucket(Bucket=key), s3.delete_bucket(Bucket=key)),
    "ListMultipartUploads": lambda s3, key: s3.list_multipart_uploads(),
    "ListParts": lambda s3, key: s3.list_parts(**s3.begin(key)),
    "UploadPartCopy": lambda s3, key: s3.upload_part_copy(**s3.begin(key), PartNumber=1, CopySource=f"{BUCKET}/{key}"),
    "gaps between part numbers": lambda s3, key: s3.complete_multipart_upload(**s3.stage(key, {3: SMALL})),
    "conditional CompleteMultipartUpload": lambda s3, key: s3.complete_multipart_upload(
        **s3.stage(key, {1: SMALL}), IfMatch=_etag(s3, key)
    ),
    "conditional DeleteObject": lambda s3, key: s3.delete_object(Key=key, IfMatch=_etag(s3, key)),
    "reads by `partNumber`": lambda s3, key: s3.read(key, PartNumber=1),
    "versions": lambda s3, key: s3.list_object_versions(Prefix=key),
    "tags": _put(Tagging="a=b"),
    "ACLs and other sub-resources": lambda s3, key: s3.get_object_acl(Key=key),
    "storage classes": _put(StorageClass="STANDARD_IA"),
    "the `Expires` header": _put(Expires=datetime.datetime(2099, 1, 1)),
    "metadata names that are not identifiers (`a-b`)": _put(Metadata={"a-b": "c"}),
    "keys with a backslash": _put("-a\\b"),
}


@functools.cache
def documented():
    """By row, then by kind: `yes`, `relayed` or `501`."""
    text = (REPOSITORY / "docs" / "SEMANTICS.md").read_text()
    table = text.split("| feature | s3 | azure | gcs | local |\n")[1].split("\n\n")[0]
    rows = [line.strip("| ").split(" | ") for line in table.splitlines()[1:]]
    return {name: dict(zip(origins.KINDS, cells, strict=True)) for name, *cells in rows}


@pytest.mark.parametrize("feature", OPTIONAL)
def test_an_optional_feature_works_or_is_501_as_documented(s3, store, key, feature):
    assert documented().keys() == OPTIONAL.keys()
    store.put(BUCKET, key, b"old")
    code = error_code(OPTIONAL[feature], s3, key)
    if documented()[feature][store.keys["kind"]] == "501":
        assert (code, store.get(BUCKET, key)) == ("NotImplemented", b"old")
    else:
        assert code is None


def test_a_wrong_etag_in_a_list_of_parts_or_deletes_leaves_the_object(s3):
    s3.put_object(Key="guarded", Body=SMALL)
    upload = s3.stage("guarded", {1: b"new"})
    upload["MultipartUpload"]["Parts"][0]["ETag"] = "bogus-0"
    assert error_code(s3.complete_multipart_upload, **upload) == "InvalidPart"
    assert "Errors" in s3.delete_objects(Delete={"Objects": [{"Key": "guarded", "ETag": '"wrong"'}]})
    assert s3.read("guarded") == SMALL
