"""What hosted catalogs demand of a client: headers, OAuth2 without a client ID, no listing, and keys for tables whose
files lie in several folders. The catalog is scripted; the origin checks every key."""

import contextlib
import json
import re
import threading
import uuid

import boto3
import botocore.exceptions
import pytest

from lakehouse import watch
from lakehouse.catalog_proxy import TABLES, CallerCatalog, ProxyNode
from lakehouse.cli import nilas_json
from lakehouse.client import until
from lakehouse.handmade import Table, place
from lakehouse.node import Node, run
from lakehouse.scripted_catalog import ScriptedCatalog
from lakehouse.seaweed import OBJECT_BUCKET, TABLE_BUCKET

pytestmark = pytest.mark.usefixtures("needs_node")

ROWS = [(1, "one")]
SECRET = "gateway-key-41f0"
WAIT_SECONDS_MAX = 30
OTHER_BUCKET = "dialects"


@pytest.fixture()
def lake():
    with ScriptedCatalog() as catalog:
        yield catalog


@pytest.fixture()
def start(origin, lake, tmp_path):
    def start(keys=None, **settings):
        item = {"name": "lake", "url": lake.url, "poll_interval": "100ms", **settings}
        node = Node(origin, tmp_path, keys, shards=1, catalogs=[item])
        stack.callback(node.stop)
        return node

    with contextlib.ExitStack() as stack:
        yield start


@pytest.fixture(scope="module")
def other_bucket(origin):
    origin.boto3().create_bucket(Bucket=OTHER_BUCKET)
    return OTHER_BUCKET


def folder(bucket=OBJECT_BUCKET):
    return f"s3://{bucket}/dialects/{uuid.uuid4().hex}"


def put_table(lake, origin, namespace="db"):
    table = Table(origin, folder())
    table.commit([table.data("0.parquet", ROWS)])
    lake.put_table(namespace, "t", table.metadata_location, table.metadata)
    return table


def status(node):
    return json.loads(node.admin("/admin/catalogs"))["catalogs"][0]


def key_of(origin):
    return {"s3.access-key-id": origin.access_key, "s3.secret-access-key": origin.secret_key}


def test_headers_and_a_secret_without_client_id_reach_the_catalog_and_are_never_shown(origin, lake, start, tmp_path):
    lake.required_headers = {"polaris-realm": "eu", "x-api-key": SECRET}
    lake.client, lake.tokens = ("", "personal-token"), set()
    table = put_table(lake, origin)
    headers = {"headers.Polaris-Realm": "eu", "headers.X-Api-Key": SECRET}
    node = start({"log.level": "debug"}, oauth2_client_secret="personal-token", **headers)
    watch.wait_until_warm(node, {"t": table.metadata_location})
    report = nilas_json("doctor", "-c", tmp_path / "nilas.toml", status=None)
    assert [check["status"] for check in report["checks"] if check["check"] == "catalog"] == ["ok"]
    assert {request.status for request in lake.asked("/v1/*")} <= {200, 304}
    assert "client_id" not in lake.asked("/v1/oauth/tokens")[0].body
    assert SECRET not in node.text() + node.admin("/admin/config") + node.admin("/admin/catalogs") + str(report)


def test_a_headers_file_saved_on_windows_reaches_the_catalog(origin, lake, start, tmp_path):
    lake.required_headers = {"polaris-realm": "eu", "x-scopes": "a, b=c"}
    table = put_table(lake, origin)
    file = tmp_path / "headers"
    file.write_text("# tenant\nPolaris-Realm: eu\nX-Scopes: a, b=c\n", encoding="utf-8-sig", newline="\r\n")
    watch.wait_until_warm(start(headers_file=str(file)), {"t": table.metadata_location})
    assert {request.status for request in lake.asked("/v1/*")} <= {200, 304}


def test_header_flags_add_up_and_cannot_inject_a_header(tmp_path):
    flags = ["--check", "--origin.path", tmp_path, "--catalog.name=lake", "--catalog.url=http://127.0.0.1:1"]
    _, output = run([*flags, "--catalog.headers", f"X-Api-Key: {SECRET}", "--catalog.headers", "Polaris-Realm=eu"])
    assert "x-api-key=(hidden)" in output and "polaris-realm=(hidden)" in output and SECRET not in output
    code, output = run(flags, environment={"NILAS_CATALOG_HEADERS": f"X-Api-Key={SECRET}\r\nHost: elsewhere"})
    assert code != 0 and "line break" in output and SECRET not in output


def test_the_proxy_adds_the_realm_but_no_header_that_may_be_a_credential(origin, tmp_path):
    with CallerCatalog() as upstream:
        settings = upstream.settings(headers=f"Polaris-Realm=eu,X-Api-Key={SECRET}")
        with ProxyNode(origin, tmp_path, settings, rewrites=False) as node:
            node.ask(f"{TABLES}/t", "alice")
            node.ask(f"{TABLES}/t", "bob", headers={"Polaris-Realm": "us"})
        sent = {each.bearer: (each.headers.get("polaris-realm"), each.headers.get("x-api-key")) for each in upstream.requests}
    assert (sent["alice"], sent["bob"]) == (("eu", None), ("us", None))


def test_omitted_empty_lists_are_no_failure(origin, lake, start):
    lake.omits_empty_lists = True
    lake.put_namespace("empty")
    table = put_table(lake, origin)
    node = start()
    watch.wait_until_warm(node, {"t": table.metadata_location})
    assert (status(node)["listing"]["troubles"], status(node)["counts"]["failures"]) == ([], 0)


def test_a_named_table_is_warmed_once_it_exists_although_listing_is_forbidden(origin, lake, start):
    for path in ("/v1/namespaces", "*/tables"):
        lake.play(path, status=403)
    node = start(include=["sales.eu.t"])
    until("the table is requested", lambda: lake.asked("*/tables/t"), WAIT_SECONDS_MAX)
    table = put_table(lake, origin, "sales.eu")
    watch.wait_until_warm(node, {"t": table.metadata_location})
    assert status(node)["counts"]["failures"] == 0
    assert node.text().count("names a table that does not exist") == 1


def test_a_vended_key_warms_a_table_whose_files_are_outside_its_location(origin, lake, start, other_bucket):
    root, data, metadata = folder(), folder(other_bucket), folder()
    table = Table(origin, data, properties={"write.data.path": data, "write.metadata.path": metadata})
    file = table.data("0.parquet", ROWS)
    table.location = metadata
    table.commit([file])
    table.location = root
    lake.lend = lambda *_: [{"prefix": root, "config": key_of(origin)}]
    lake.put_table("db", "t", table.write_metadata(), table.metadata)
    node = start({"origin.secret_key": "useless"}, vended_credentials=True)
    until("the table is read", lambda: watch.known(node).get("t", {}).get("state") == "warm", WAIT_SECONDS_MAX)
    bucket, key = place(file.path)
    assert len(node.endpoint.boto3().get_object(Bucket=bucket, Key=key)["Body"].read()) == file.size_bytes
    with pytest.raises(botocore.exceptions.ClientError, match="SignatureDoesNotMatch"):
        node.endpoint.boto3().get_object(Bucket=bucket, Key="dialects/another-table")


def test_a_session_reaches_all_folders_of_its_table_and_no_other(origin, tmp_path, other_bucket):
    root, keys = folder(), {"buckets.allow": [OBJECT_BUCKET, TABLE_BUCKET, other_bucket]}
    names = ("data", "metadata", "object-storage", "folder-storage")
    paths = {f"write.{name}.path": folder(other_bucket if name == "data" else OBJECT_BUCKET) for name in names}
    with CallerCatalog() as upstream, ProxyNode(origin, tmp_path, upstream.settings(), keys=keys) as node:
        upstream.lend = lambda *_: [{"prefix": root, "config": key_of(origin)}]
        upstream.commit("t", root, properties=paths)
        for endpoint in (f"{TABLES}/t", f"{TABLES}/t/credentials"):
            config = node.ask(endpoint).json()["storage-credentials"][0]["config"]
            session = [config[f"s3.{name}"] for name in ("access-key-id", "secret-access-key", "session-token")]
            s3 = boto3.Session(*session, "us-east-1").client("s3", endpoint_url=config["s3.endpoint"])
            for bucket, key in (place(f"{path}/file") for path in (root, *paths.values())):
                s3.put_object(Bucket=bucket, Key=key, Body=b"content")
                assert s3.get_object(Bucket=bucket, Key=key)["Body"].read() == b"content"
            with pytest.raises(botocore.exceptions.ClientError, match="AccessDenied"):
                s3.get_object(Bucket=other_bucket, Key=place(paths["write.data.path"])[1] + "2/file")

        # The engine has one endpoint for the table, and this node could not serve its data.
        upstream.commit("far", root, properties={"write.data.path": "s3://not-served/far"})
        assert node.ask(f"{TABLES}/far").json()["storage-credentials"][0]["config"] == key_of(origin)


class SlowListing(ScriptedCatalog):
    """Holds back the second listing of namespaces, which it has already computed, until it is released."""

    def __init__(self):
        self.is_held, self.is_released = threading.Event(), threading.Event()
        super().__init__()

    def _answer(self, method, path, *request):
        response = super()._answer(method, path, *request)
        if path == "/v1/namespaces" and self.asked(path):
            self.is_held.set()
            # Later listings would find the table again.
            self.play(path, status=403)
            self.is_released.wait(WAIT_SECONDS_MAX)
        return response


def test_a_listing_that_began_before_a_table_was_created_does_not_drop_it_after_a_hint(origin, tmp_path):
    with SlowListing() as lake, contextlib.ExitStack() as stack:
        item = {"name": "lake", "url": lake.url, "poll_interval": "1h", "listing_interval": "1s", "hint_secret": watch.HINT_SECRET}
        node = Node(origin, tmp_path, shards=1, catalogs=[item])
        stack.callback(node.stop)
        assert lake.is_held.wait(WAIT_SECONDS_MAX)
        before = watch.catalog_status(node)["listing"]["at"]
        put_table(lake, origin)
        watch.hint_at(node, "t", namespace=["db"])
        watch.wait_for(node, lambda tables: "t" in tables)
        lake.is_released.set()
        until("the listing has ended", lambda: watch.catalog_status(node)["listing"]["at"] != before, WAIT_SECONDS_MAX)
        assert watch.catalog_status(node)["tables_watched"] == 1


def watched(node):
    return status(node)["tables_watched"]


def test_a_uri_on_the_same_server_is_followed_by_the_watcher_and_the_proxy_as_nessie_needs(origin, lake, tmp_path):
    put_table(lake, origin)
    lake.play("/main/v1/config", body=json.dumps({"overrides": {"uri": f"{lake.url}/"}}).encode())
    with ProxyNode(origin, tmp_path, {"name": "lake", "url": f"{lake.url}/main"}, rewrites=False) as node:
        until("the table is watched", lambda: watched(node) == 1, WAIT_SECONDS_MAX)
        # As an engine that has read the configuration before this node started.
        assert node.ask(f"{TABLES}/t").status_code == 200
        assert node.ask("/v1/config").json()["overrides"] == {}


def test_a_uri_of_another_server_is_not_followed(origin, lake, start):
    put_table(lake, origin)
    with ScriptedCatalog() as other:
        lake.play("/v1/config", body=json.dumps({"overrides": {"uri": other.url}}).encode())
        node = start()
        until("the table is watched", lambda: watched(node) == 1, WAIT_SECONDS_MAX)
        assert not other.requests


@pytest.mark.parametrize(
    ("status_code", "kind", "words"),
    [(400, "ThrottlingException:http://internal/", "is throttling requests"), (403, "AccessDeniedException", "was rejected")],
)
def test_an_error_that_aws_names_in_a_header_is_understood(origin, lake, start, status_code, kind, words):
    put_table(lake, origin)
    lake.play("*/tables/t", status_code, b'{"message": "as Glue says"}', {"x-amzn-ErrorType": kind})
    node = start()
    until("the error is shown", lambda: "Exception: as Glue says" in json.dumps(status(node)), WAIT_SECONDS_MAX)
    assert words in json.dumps(status(node))


def test_the_page_token_of_s3_tables_is_followed(origin, lake, start):
    put_table(lake, origin)
    lake.play("*/db/tables", body=b'{"identifiers": [], "nextPageToken": "0"}', times=1)
    node = start(listing_interval="1h")
    until("the table is watched", lambda: watched(node) == 1, WAIT_SECONDS_MAX)
    assert "pageToken=0" in lake.asked("*/db/tables")[1].query


def test_only_namespaces_that_include_can_match_are_listed(origin, lake, start):
    for namespace in ("sales.eu.daily", "sales.us", "salesforce", "other"):
        put_table(lake, origin, namespace)
    node = start(include=["sales.eu.*"])
    until("the table is watched", lambda: watched(node) == 1, WAIT_SECONDS_MAX)
    assert not [each.path for each in lake.requests if re.search("us\\b|salesforce|other", each.path + each.query)]
