"""Scoped credentials at the S3 port reach their own prefixes and nothing else, on every kind of origin."""

import base64
import contextlib
import dataclasses
import hashlib
import secrets

import botocore.exceptions
import pytest
import requests

from lakehouse import origins
from lakehouse.endpoint import Endpoint
from lakehouse.origins import error_code
from lakehouse.platform import SESSION_SECRET
from lakehouse.scoped import READ_ONLY, READ_WRITE, Scoped
from lakehouse.seaweed import OBJECT_BUCKET as BUCKET
from lakehouse.wire import Question, Wire
from lakehouse.write_back import NAMES, WriteBackCluster, refused_uploads

SETTINGS = {"auth.session_secret": SESSION_SECRET}
ROOT = f"scoped-{secrets.token_hex(4)}"
OWN, READABLE, OTHER = f"{ROOT}/orders/", f"{ROOT}/prices/", f"{ROOT}/orders2/"
# The last grant must not combine with the others.
GRANTS = [(BUCKET, OWN, READ_WRITE), (BUCKET, READABLE, READ_ONLY), ("elsewhere", OTHER, READ_WRITE)]
CONFINED = {"access_key": "confined", "secret_key": "confined-secret", "prefixes": [OWN]}
OUTSIDE = [OTHER + "file", OWN + "../orders2/file", OWN + "/../../orders2/file", OWN + "..\\orders2\\file", OWN.rstrip("/")]


@pytest.fixture(scope="module", params=["local", "s3", *(pytest.param(kind, marks=pytest.mark.long) for kind in ("gcs", "azure"))])
def kind(request):
    return request.param


@pytest.fixture(scope="module")
def server(kind, origin, tmp_path_factory):
    """A node without a catalog. No test may change the objects outside `OWN`."""
    with origins.running(kind, tmp_path_factory.mktemp("origin"), origin) as store:
        if kind != "s3":
            store.create_bucket(BUCKET)
        for prefix in (OWN, READABLE, OTHER):
            store.put(BUCKET, prefix + "file", prefix.encode())
        with origins.node_before(store.keys, tmp_path_factory.mktemp("node"), SETTINGS, clients=[CONFINED]) as node:
            yield node
        assert [store.get(BUCKET, prefix + "file").decode() for prefix in (READABLE, OTHER)] == [READABLE, OTHER]


@pytest.fixture(scope="module")
def s3(server):
    return Scoped.issue(*GRANTS).boto3(server.endpoint.url)


def read(client, key):
    return client.get_object(Bucket=BUCKET, Key=key)["Body"].read().decode()


def listed(client, prefix, **options):
    return [each["Key"] for each in client.list_objects_v2(Bucket=BUCKET, Prefix=prefix, **options).get("Contents", [])]


def post(client, key, **fields):
    form = client.generate_presigned_post(BUCKET, key, fields, [{name: value} for name, value in fields.items()])
    return requests.post(form["url"], form["fields"], files={"file": b"posted"}, timeout=60)


def test_a_holder_reads_lists_writes_and_deletes_in_its_prefix(s3):
    folder = OWN + "a b+é/"
    s3.head_bucket(Bucket=BUCKET)
    s3.get_bucket_location(Bucket=BUCKET)
    s3.put_object(Bucket=BUCKET, Key=folder + "put", Body=b"put")
    s3.copy_object(Bucket=BUCKET, Key=folder + "copy", CopySource={"Bucket": BUCKET, "Key": READABLE + "file"})
    upload = {"Bucket": BUCKET, "Key": folder + "parts"}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    part = s3.upload_part(**upload, PartNumber=1, Body=b"parts")
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]})
    keys = listed(s3, folder)
    assert [read(s3, key) for key in keys] == [READABLE, "parts", "put"]
    s3.delete_object(Bucket=BUCKET, Key=keys[0])
    s3.delete_objects(Bucket=BUCKET, Delete={"Objects": [{"Key": key} for key in keys[1:]]})
    assert listed(s3, folder) == []


def test_no_operation_reaches_another_prefix_or_bucket(kind, server, s3):
    # Enough reads to give the object a replica on the shard that serves them.
    admin = server.endpoint.boto3()
    assert {read(admin, OTHER + "file") for _ in range(12)} == {OTHER}
    own = {"Bucket": BUCKET, "Key": OWN + "file"}
    for bucket, key in [*((BUCKET, key) for key in OUTSIDE), ("elsewhere", OWN + "file")]:
        target = {"Bucket": bucket, "Key": key}
        codes = [error_code(call, **target) for call in (s3.get_object, s3.put_object, s3.delete_object, s3.create_multipart_upload)]
        codes.append(error_code(s3.copy_object, **own, CopySource=target))
        codes.append(error_code(s3.upload_part_copy, **own, CopySource=target, UploadId="u", PartNumber=1))
        codes.append(error_code(s3.delete_objects, Bucket=bucket, Delete={"Objects": [{"Key": own["Key"]}, {"Key": key}]}))
        for call in (s3.list_objects, s3.list_objects_v2, s3.list_object_versions, s3.list_multipart_uploads):
            codes.append(error_code(call, Bucket=bucket, Prefix=key))
        assert set(codes) == {"AccessDenied"}, (target, codes)
    assert read(s3, own["Key"]) == OWN
    for start in (ROOT, OTHER, OTHER + "a"):
        assert all(key.startswith(OWN) for key in listed(s3, OWN, StartAfter=start))
    if kind == "s3":
        assert OTHER not in str(s3.list_object_versions(Bucket=BUCKET, Prefix=OWN))
    for call in (s3.list_objects_v2, s3.create_bucket, s3.get_bucket_policy):
        assert error_code(call, Bucket=BUCKET) == "AccessDenied"
    assert error_code(s3.list_buckets) == error_code(s3.put_object, **own, ACL="public-read") == "AccessDenied"


def test_a_read_only_prefix_cannot_be_changed(s3):
    target = {"Bucket": BUCKET, "Key": READABLE + "file"}
    assert listed(s3, READABLE) == [target["Key"]]
    for call in (s3.put_object, s3.delete_object, s3.create_multipart_upload):
        assert error_code(call, **target) == "AccessDenied"
    assert error_code(s3.delete_objects, Bucket=BUCKET, Delete={"Objects": [{"Key": target["Key"]}]}) == "AccessDenied"


def test_the_upload_of_another_key_is_neither_listed_nor_changed(server, s3):
    admin, upload = server.endpoint.boto3(), {"Bucket": BUCKET, "Key": OTHER + "parts"}
    upload["UploadId"] = admin.create_multipart_upload(**upload)["UploadId"]
    parts = {"Parts": [{"PartNumber": 1, "ETag": admin.upload_part(**upload, PartNumber=1, Body=b"theirs")["ETag"]}]}
    borrowed = upload | {"Key": OWN + "parts"}
    # Origins differ in which of these they refuse.
    with contextlib.suppress(botocore.exceptions.ClientError):
        assert OTHER not in str(s3.list_multipart_uploads(Bucket=BUCKET, Prefix=OWN))
    assert error_code(s3.complete_multipart_upload, **borrowed, MultipartUpload=parts)
    with contextlib.suppress(botocore.exceptions.ClientError):
        s3.abort_multipart_upload(**borrowed)
    admin.complete_multipart_upload(**upload, MultipartUpload=parts)
    assert read(admin, upload["Key"]) == "theirs"


def test_a_list_of_deletes_that_parsers_read_differently_is_refused(server):
    holder = Scoped.issue(*GRANTS)
    body = f"<Delete><Object><Key>{OTHER}file<a>{OWN}none</a></Key></Object></Delete>".encode()
    headers = (("x-amz-security-token", holder.token), ("Content-MD5", base64.b64encode(hashlib.md5(body).digest()).decode()))
    with contextlib.closing(Wire(Endpoint(server.endpoint.port, holder.access_key, holder.secret_key))) as wire:
        assert wire.ask(Question("POST", f"/{BUCKET}", "delete", headers, body)).code == "AccessDenied"


def test_an_access_key_cannot_leave_its_prefix_by_dots_either(server):
    client = Endpoint(server.endpoint.port, CONFINED["access_key"], CONFINED["secret_key"]).boto3()
    assert read(client, OWN + "file") == OWN
    assert {error_code(read, client, key) for key in OUTSIDE} == {"AccessDenied"}


def test_presigned_urls_and_forms_have_the_same_scope(kind, s3):
    def get(key):
        return requests.get(s3.generate_presigned_url("get_object", {"Bucket": BUCKET, "Key": key}), timeout=60)

    assert (get(OWN + "file").text, get(OTHER + "file").status_code) == (OWN, 403)
    # The other origins take no forms.
    if kind in ("local", "s3"):
        assert post(s3, OWN + "form").status_code == 204
        assert read(s3, OWN + "form") == "posted"
    assert {post(s3, key).status_code for key in [*OUTSIDE, READABLE + "file"]} == {403}
    assert post(s3, OWN + "form", acl="public-read").status_code == 403


def test_invalid_credentials_are_refused(server):
    valid = Scoped.issue(*GRANTS)
    for holder, code in [
        (Scoped.issue(*GRANTS, seconds=-1), "ExpiredToken"),
        (Scoped.issue(*GRANTS, secret="another secret"), "InvalidToken"),
        (valid.altered(), "InvalidToken"),
        (dataclasses.replace(valid, secret_key="0" * 64), "SignatureDoesNotMatch"),
        (dataclasses.replace(Scoped.issue(), token=valid.token), "InvalidAccessKeyId"),
        (Scoped.issue(), "AccessDenied"),
    ]:
        client = holder.boto3(server.endpoint.url)
        assert error_code(read, client, OWN + "file") == code
        assert f"<Code>{code}</Code>" in post(client, OWN + "file").text


def test_the_longest_token_fits_into_a_request(server):
    holder = Scoped.issue(*GRANTS, (BUCKET, "x" * 4370 + "/", READ_ONLY))
    assert 6100 < len(holder.token) <= 6144
    client = holder.boto3(server.endpoint.url)
    client.put_object(Bucket=BUCKET, Key=OWN + "long", Body=b"long")
    assert read(client, OWN + "long") == "long"


@pytest.mark.long
def test_writes_are_written_back_and_read_through_every_member(origin, tmp_path):
    with WriteBackCluster(origin, tmp_path, SETTINGS) as cluster:
        clients = [Scoped.issue(*GRANTS).boto3(member.endpoint.url) for member in cluster.form(*NAMES)]
        cluster.enable(f"{BUCKET}/{ROOT}/")
        with cluster.faults(*refused_uploads(ROOT)):
            clients[0].put_object(Bucket=BUCKET, Key=OWN + "dirty", Body=b"dirty")
            cluster["a"].write(OTHER + "dirty", b"theirs")
            for client in clients:
                assert read(client, OWN + "dirty") == "dirty"
                assert listed(client, OWN + "d") == [OWN + "dirty"]
                assert error_code(read, client, OTHER + "dirty") == "AccessDenied"
        cluster.flush()
        assert cluster.at_origin(OWN + "dirty") == b"dirty"
