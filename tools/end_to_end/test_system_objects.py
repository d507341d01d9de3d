"""Every kind of system object with every kind of credential, against the table in SECURITY.md."""

import contextlib
import socket

import boto3
import botocore
import botocore.config
import botocore.exceptions
import pyarrow.fs
import pytest
import requests

from lakehouse.endpoint import REGION, Endpoint
from lakehouse.origins import error_code
from lakehouse.platform import ADMIN, Lake
from lakehouse.rest import Namespace, refusal, set_properties, succeeded
from lakehouse.scoped import READ_WRITE, Scoped
from lakehouse.wire import Question, Wire

SECRET = "a secret of sufficient length"
LAYOUT = "store/layout.json"
FOLDERS = {
    "catalog": "nilas/_nilas/catalog.history/",
    "code": "nilas/_nilas/code/",
    "database": "nilas/_nilas/databases/1/",
    "system table": "nilas/tables/nilas_sys/logs/",
    "block device": "devices/disk/",
    "WAL archive": "archives/orders/",
    "write-back upload": f"{LAYOUT}.uploads/",
}
SYSTEM_OBJECTS = [f"{folder}secret" for folder in FOLDERS.values()]
# Each begins like a system folder.
ORDINARY_OBJECTS = ["archives/orders2/a", "devices-old/a", "nilas/_nilas.txt", "nilas/tables/nilas_system/a"]
KEYS = {
    "platform": {"mode": "admin", "buckets": ["lake"]},
    "bucket-admin": {"mode": "admin", "buckets": ["lake"]},
    "prefix-admin": {"mode": "admin", "prefixes": ["nilas", "devices*", "archives", "store"]},
    "writer": {"mode": "read_write"},
    "reader": {"mode": "read_only"},
}
# The kinds of system object that each credential may use.
ALLOWED = {
    "admin": set(FOLDERS),
    "platform": set(FOLDERS),
    "bucket-admin": set(),
    "prefix-admin": set(),
    "writer": set(),
    "reader": set(),
    "scoped to the bucket": set(),
    "scoped to a database": {"database"},
    "public": set(),
}
READS_ONLY = {"reader", "public"}


@pytest.fixture(scope="module")
def lake(tmp_path_factory):
    folder = tmp_path_factory.mktemp("lake")
    # The stream only has to be configured, so its server never responds.
    with socket.create_server(("127.0.0.1", 0)) as postgres:
        stream = {"name": "orders", "connection": f"host=127.0.0.1 port={postgres.getsockname()[1]} user=nilas"}
        keys = {
            "platform.access_key": "platform",
            "buckets.public": ["lake"],
            "write_back.path": folder / "store",
            "write_back.bytes": "256MiB",
            "write_back.layout": f"lake/{LAYOUT}",
            "write_back.stop_timeout": "0s",
            "block.location": "s3://lake/devices",
            "wal": [stream | {"location": "s3://lake/archives/orders"}],
        }
        clients = [{"access_key": name, "secret_key": SECRET, **scope} for name, scope in KEYS.items()]
        with Lake(folder, keys, clients=clients) as started:
            for key in SYSTEM_OBJECTS + ORDINARY_OBJECTS:
                started.endpoint.boto3().put_object(Bucket="lake", Key=key, Body=b"x")
            yield started


def client(lake, name):
    if name == "public":
        unsigned = botocore.config.Config(signature_version=botocore.UNSIGNED)
        return boto3.client("s3", endpoint_url=lake.endpoint.url, region_name=REGION, config=unsigned)
    ordinary = [("lake", key.rsplit("/", 1)[0] + "/", READ_WRITE) for key in ORDINARY_OBJECTS]
    others = {
        "admin": Scoped(*ADMIN, None),
        "scoped to the bucket": Scoped.issue(("lake", "", READ_WRITE)),
        "scoped to a database": Scoped.issue(("lake", FOLDERS["database"], READ_WRITE), *ordinary[:2]),
        "session": Scoped.session("lake"),
    }
    return others.get(name, Scoped(name, SECRET, None)).boto3(lake.endpoint.url)


def admitted(s3, key):
    """Whether each request about an object passes. Only the copies `key.new` are changed."""
    old, new, folder = {"Bucket": "lake", "Key": key}, {"Bucket": "lake", "Key": f"{key}.new"}, key.rsplit("/", 1)[0] + "/"
    outside = {"Bucket": "lake", "Key": "devices-old/copy.new"}
    form = s3.generate_presigned_post(**new) if s3.meta.config.signature_version != botocore.UNSIGNED else {"url": f"{s3.meta.endpoint_url}/lake", "fields": new}
    codes = {
        "get": error_code(s3.get_object, **old),
        "head": error_code(s3.head_object, **old),
        "list": error_code(s3.list_objects_v2, Bucket="lake", Prefix=folder),
        "copy from": error_code(s3.copy_object, **outside, CopySource=old),
        "copy to": error_code(s3.copy_object, **new, CopySource=f"lake/{ORDINARY_OBJECTS[1]}"),
        "put": error_code(s3.put_object, **new),
        "multipart": error_code(s3.create_multipart_upload, **new),
        "form": str(requests.post(form["url"], data=form["fields"], files={"file": b"x"}, timeout=60).status_code).replace("204", ""),
        "delete": error_code(s3.delete_object, **new),
        "bulk delete": error_code(s3.delete_objects, Bucket="lake", Delete={"Objects": [{"Key": outside["Key"]}, {"Key": new["Key"]}]}),
    }
    assert set(codes.values()) <= {None, "", "AccessDenied", "403"}, (key, codes)
    return {request for request, code in codes.items() if not code}


@pytest.mark.parametrize("name", ALLOWED)
def test_a_credential_uses_exactly_the_system_objects_that_the_table_gives_it(lake, name):
    s3 = client(lake, name)
    usual = admitted(s3, ORDINARY_OBJECTS[1])
    assert usual == {"get", "head", "list"} if name in READS_ONLY else len(usual) == 10, usual
    found = {kind: admitted(s3, f"{folder}secret") for kind, folder in FOLDERS.items()}
    assert found == {kind: usual if kind in ALLOWED[name] else set() for kind in FOLDERS}
    assert (error_code(s3.get_object, Bucket="lake", Key=LAYOUT) == "AccessDenied") == (ALLOWED[name] != set(FOLDERS))


@pytest.mark.parametrize("operation", ["list_objects", "list_objects_v2"])
@pytest.mark.parametrize("name", ["writer", "scoped to the bucket", "public"])
def test_a_wider_listing_has_every_other_object_on_pages_of_any_size(lake, name, operation):
    pages = client(lake, name).get_paginator(operation)
    for size in (1, 3, 1000):
        listed = pages.paginate(Bucket="lake", PaginationConfig={"PageSize": size}).search("Contents[].Key")
        assert [key for key in listed if key and not key.endswith(".new")] == ORDINARY_OBJECTS
    folders = pages.paginate(Bucket="lake", Prefix="nilas/", Delimiter="/").search("CommonPrefixes[].Prefix")
    assert list(folders) == ["nilas/tables/"]


@pytest.mark.parametrize("operation", ["list_objects", "list_objects_v2"])
def test_a_page_of_one_key_is_not_empty_if_system_objects_come_first(lake, operation):
    page = getattr(client(lake, "reader"), operation)(Bucket="lake", Prefix="nilas/tables/", MaxKeys=1)
    assert [it["Key"] for it in page["Contents"]] == ["nilas/tables/nilas_system/a"]


@pytest.mark.parametrize("name", ["writer", "bucket-admin", "prefix-admin"])
def test_no_other_part_of_a_request_leads_to_a_system_object(lake, name):
    """Each of these has led to other objects at some origin. A directory refuses none of them with 403."""
    own, source = "/lake/devices-old/a.new", "lake/devices/disk/secret"
    climbing = "%2F..%2F..%2F..%2Fdevices%2Fdisk%2Fsecret"
    questions = [
        Question("PUT", own, "partNumber=1&uploadId=1", (("x-amz-copy-source", source),)),
        Question("PUT", own, "X-Amz-Copy-Source=" + source.replace("/", "%2F")),
        Question("PUT", own, headers=(("x-amz-copy-source", f"lake/devices-old/a?versionId={climbing}"),)),
        Question("PUT", own, headers=(("x-amz-meta-snowball-auto-extract", "true"),)),
        Question("PUT", own, headers=(("seaweed-x-amz-version-id", "/../../../devices/disk/secret"),)),
        Question("GET", own, f"versionId={climbing}"),
        Question("DELETE", own, f"uploadId={climbing}"),
        Question("GET", "/lake/devices-old/.."),
        Question("GET", "/lake", "prefix=devices%2F&versions="),
        Question("GET", "/lake", "prefix=devices%2F&uploads="),
        Question("GET", "/lake", "unknown="),
    ]
    for question in questions:
        with contextlib.closing(Wire(Endpoint(lake.endpoint.port, name, SECRET))) as wire:
            assert wire.ask(question).code == "AccessDenied", question
    entry = {"Key": "devices-old/a.new", "VersionId": "/../../../devices/disk/secret"}
    assert error_code(client(lake, name).delete_objects, Bucket="lake", Delete={"Objects": [entry]}) == "AccessDenied"


def test_arrow_finds_the_folders_that_a_key_may_read(lake):
    def type_of(name, path):
        files = pyarrow.fs.S3FileSystem(access_key=name, secret_key=SECRET, region=REGION, endpoint_override=lake.endpoint.url)
        return files.get_file_info(path).type

    assert type_of("reader", "lake/nilas/tables") == type_of("prefix-admin", "lake/nilas") == pyarrow.fs.FileType.Directory
    s3 = client(lake, "prefix-admin")
    assert error_code(s3.head_object, Bucket="lake", Key="archives") == "404"
    assert error_code(s3.head_object, Bucket="lake", Key="archives2") == "403"
    assert error_code(s3.list_objects_v2, Bucket="lake", Prefix="archives") == "AccessDenied"


def test_a_session_for_the_bucket_reaches_no_system_object(lake):
    """A directory refuses every vended key, so only the message shows that the node has refused first."""
    s3 = client(lake, "session")
    for key in SYSTEM_OBJECTS + ORDINARY_OBJECTS:
        for operation in (s3.get_object, s3.put_object, s3.delete_object):
            with pytest.raises(botocore.exceptions.ClientError) as refused:
                operation(Bucket="lake", Key=key)
            assert ("system objects" in str(refused.value)) == (key in SYSTEM_OBJECTS), refused.value


def test_a_restricted_admin_creates_the_bucket_but_does_not_change_it(lake):
    s3 = client(lake, "bucket-admin")
    assert error_code(s3.create_bucket, Bucket="lake") != "AccessDenied"
    assert error_code(s3.delete_bucket, Bucket="lake") == error_code(s3.put_bucket_policy, Bucket="lake", Policy="{}") == "AccessDenied"


def test_the_catalog_and_sql_keep_the_same_rule(lake):
    def sql(text, credential):
        return lake.query.request("POST", "/v1/query", {"sql": text}, credential=credential)

    sql("CREATE SCHEMA nilas_sys", ADMIN).checked()
    sql("CREATE TABLE nilas_sys.deployments AS SELECT 'hush' AS env", ADMIN).checked()
    system = Namespace(lake.platform, "nilas_sys")
    for name, key in {"admin": ADMIN, **{name: (name, SECRET) for name in KEYS}}.items():
        is_allowed = "system table" in ALLOWED[name]
        responses = [
            system.request("GET", "tables/deployments", credential=key),
            system.commit("deployments", set_properties({"by": name}), credential=key),
            sql("SELECT * FROM nilas_sys.deployments", key),
            sql("INSERT INTO nilas_sys.deployments VALUES ('more')", key),
            sql("SELECT count(*) FROM read_json('s3://lake/nilas/_nilas/catalog.json')", key),
        ]
        assert {response.status for response in responses} == {200 if is_allowed else 403}, (name, [it.body for it in responses])
        assert bool(succeeded(system.request("GET", "tables", credential=key))["identifiers"]) == is_allowed, name
        assert (b"deployments" in sql("SELECT * FROM information_schema.tables", key).checked().body) == is_allowed, name
        assert is_allowed or "mode admin and without buckets or prefixes" in refusal(responses[0])
