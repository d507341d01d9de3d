"""The catalog proxy's rewritten configuration: what its session credentials can and cannot do at the S3 port, and
engines that know nothing but the proxy's address. The origin is a SeaweedFS that checks every key."""

import contextlib
import dataclasses
import os
import signal
import socket
import time
import urllib.parse
import uuid

import boto3
import botocore.config
import botocore.exceptions
import polars
import pyarrow
import pyiceberg.catalog
import pytest
import requests

from lakehouse import engine, spark, tables, watch
from lakehouse.catalog_proxy import TABLES, CallerCatalog, ProxyNode, vending_seaweed
from lakehouse.recorder import Recorder, reads_of_objects
from lakehouse.seaweed import OBJECT_BUCKET, TABLE_BUCKET

TABLE = f"{TABLES}/t"
EXPIRY = "s3.session-token-expires-at-ms"
REFRESH = "client.refresh-credentials-endpoint"
RIGHTS = {"writer": ["Read", "Write", "List"], "reader": ["Read", "List"], "stranger": ["Read:elsewhere"]}


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    identities = [
        {"name": name, "credentials": [{"accessKey": name, "secretKey": f"{name}-secret"}], "actions": actions}
        for name, actions in RIGHTS.items()
    ]
    seaweed = vending_seaweed(tmp_path_factory.mktemp("seaweed"), identities)
    yield seaweed
    seaweed.stop()


@pytest.fixture(scope="module")
def traffic(store, tmp_path_factory):
    """Records what nodes, and only nodes, ask of the origin."""
    recorder = Recorder(store.endpoint, tmp_path_factory.mktemp("recorder"))
    yield recorder
    recorder.stop()


@pytest.fixture()
def upstream():
    with CallerCatalog() as catalog:
        yield catalog


@pytest.fixture()
def start(upstream, traffic, tmp_path):
    def start(keys=None, origin=traffic.endpoint):
        keys = {"buckets.allow": [OBJECT_BUCKET, TABLE_BUCKET], "log.level": "debug", **(keys or {})}
        return nodes.enter_context(ProxyNode(origin, tmp_path / uuid.uuid4().hex, upstream.settings(), keys=keys))

    with contextlib.ExitStack() as nodes:
        yield start


@pytest.fixture()
def file(store):
    """An immutable file of the scripted table. The metadata file shows the node that the folder is a table's."""
    store.endpoint.boto3().put_object(Bucket=OBJECT_BUCKET, Key="t/metadata/1.metadata.json", Body=b"{}")
    name = {"Bucket": OBJECT_BUCKET, "Key": f"t/metadata/{uuid.uuid4()}-m0.avro"}
    store.endpoint.boto3().put_object(**name, Body=b"content")
    return name


def vended(key, secret=None, seconds=3600):
    end = str(int((time.time() + seconds) * 1000))
    return {"s3.access-key-id": key, "s3.secret-access-key": secret or f"{key}-secret", EXPIRY: end}


def session(node, upstream, config):
    """What a new caller gets from the proxy when the catalog vends it `config` for the table's prefix."""
    caller = uuid.uuid4().hex
    upstream.tokens.add(caller)
    upstream.fields[caller] = {"storage-credentials": [{"prefix": f"s3://{OBJECT_BUCKET}/t/", "config": config}]}
    return node.ask(TABLE, caller).json()["storage-credentials"][0]["config"]


def s3(config):
    return boto3.client(
        "s3",
        endpoint_url=config["s3.endpoint"],
        region_name=config["client.region"],
        aws_access_key_id=config["s3.access-key-id"],
        aws_secret_access_key=config["s3.secret-access-key"],
        aws_session_token=config["s3.session-token"],
        config=botocore.config.Config(signature_version="s3v4", retries={"total_max_attempts": 1}),
    )


def outcome(operation, **arguments):
    """The body of a read, "ok" of anything else, or the error's code."""
    try:
        result = operation(**arguments)
        return result["Body"].read() if "Body" in result else "ok"
    except botocore.exceptions.ClientError as error:
        return error.response["Error"]["Code"]


def test_configuration_leads_to_the_node_and_discloses_no_vended_key(upstream, start, file):
    node, key = start(), {**vended("writer"), "s3.endpoint": "http://store", REFRESH: f"{upstream.url}{TABLE}/credentials"}
    signer = {"s3.remote-signing-enabled": "true", "s3.signer.uri": upstream.url, "s3.signer": "S3V4RestSigner"}
    credentials = [{"prefix": "s3", "config": key}]
    upstream.fields["alice"] = {"config": {**key, **signer, "kept": "yes"}, "storage-credentials": credentials}
    loaded = node.ask(TABLE, headers={"X-Iceberg-Access-Delegation": "remote-signing"})
    assert upstream.asked(TABLE)[-1].headers["x-iceberg-access-delegation"] == "vended-credentials"
    refreshed = node.ask("/" + loaded.json()["config"][REFRESH])
    for response in (loaded, refreshed, node.ask(TABLES, method="POST", json={"name": "t"})):
        assert not [text for text in ("writer", "http://store", upstream.url, "s3.signer.uri", "S3V4RestSigner") if text in response.text]
        assert (response.json()["config"]["kept"], response.json()["config"]["s3.remote-signing-enabled"]) == ("yes", "false")
        for config in (response.json()["config"], response.json()["storage-credentials"][0]["config"]):
            assert (config["s3.endpoint"], config[EXPIRY]) == (node.endpoint.url, key[EXPIRY])
            assert outcome(s3(config).get_object, **file) == b"content"
    secrets = ("alice", "writer-secret", config["s3.secret-access-key"], config["s3.session-token"])
    assert not [secret for secret in secrets if secret in node.text()]

    upstream.commit("far", "s3://not-served/far")
    for path in (f"{TABLES}/far", f"{TABLES}/far/credentials"):
        assert node.ask(path).json()["storage-credentials"] == credentials
    assert "s3.access-key-id" not in node.ask(TABLE, "bob").text, "nothing was vended to bob"


def test_a_session_is_confined_to_its_prefix_and_to_the_rights_of_the_vended_key(upstream, start, file, store):
    node, outside = start(), {**file, "Key": "t2/file"}
    store.endpoint.boto3().put_object(**outside, Body=b"private")
    writer, reader = (s3(session(node, upstream, vended(key))) for key in ("writer", "reader"))
    assert outcome(reader.get_object, **file) == b"content"
    assert requests.get(reader.generate_presigned_url("get_object", file)).content == b"content"
    assert outcome(writer.get_object, Bucket=OBJECT_BUCKET, Key="t/../t2/file") != b"private"
    for operation, arguments in [
        (reader.put_object, file),
        (reader.delete_object, file),
        (writer.get_object, outside),
        (writer.put_object, {**file, "Bucket": TABLE_BUCKET}),
        (writer.copy_object, {**file, "CopySource": outside}),
        (writer.list_objects_v2, {"Bucket": OBJECT_BUCKET}),
        (writer.delete_bucket, {"Bucket": OBJECT_BUCKET}),
    ]:
        assert outcome(operation, **arguments) == "AccessDenied", (operation, arguments)
    assert outcome(writer.put_object, **file) == "ok"


def test_cached_data_is_served_only_to_sessions_that_the_origin_allows(upstream, start, file, traffic):
    node = start()
    allowed = [node.endpoint.boto3(), s3(session(node, upstream, vended("reader")))]
    assert [outcome(each.get_object, **file) for each in allowed] == [b"content"] * 2
    # Callers who pointed a table at someone else's files, or had the catalog echo someone else's access key.
    for config, code in [
        (vended("stranger"), "AccessDenied"),
        (vended("reader", "guess"), "SignatureDoesNotMatch"),
        (vended(traffic.endpoint.access_key, "guess"), "SignatureDoesNotMatch"),
    ]:
        assert outcome(s3(session(node, upstream, config)).get_object, **file) == code
    mark = traffic.mark()
    assert [outcome(each.get_object, **file) for each in allowed] == [b"content"] * 2
    assert not reads_of_objects(traffic.since(mark))


@pytest.mark.parametrize("restarts", [False, True])
def test_what_a_session_cached_is_not_served_to_a_weaker_node_identity(upstream, start, file, store, tmp_path, restarts):
    weak = dataclasses.replace(store.endpoint, access_key="stranger", secret_key="stranger-secret")
    sizes = {"disk.data_bytes": "512MiB", "disk.metadata_bytes": "256MiB", "disk.mapping_bytes": "32MiB"}
    disk = {"disk.path": tmp_path, **sizes} if restarts else {}
    node = start(disk, weak)
    assert outcome(s3(session(node, upstream, vended("reader"))).get_object, **file) == b"content"
    if restarts:
        node.stop()
        node = start(disk, weak)
    assert outcome(node.endpoint.boto3().head_object, **file) == "403"


def test_forged_and_expired_sessions_are_refused(upstream, start, file):
    node = start()
    good, other = (session(node, upstream, vended(key)) for key in ("reader", "writer"))
    short = session(node, upstream, vended("reader", seconds=0.5))
    assert outcome(s3(good).get_object, **file) == b"content"
    time.sleep(0.5)
    for change, code in [
        ({"s3.secret-access-key": "guess"}, "SignatureDoesNotMatch"),
        ({"s3.session-token": None}, "InvalidAccessKeyId"),
        ({"s3.session-token": other["s3.session-token"]}, "InvalidAccessKeyId"),
        ({"s3.session-token": good["s3.session-token"][:-4]}, "InvalidToken"),
        (short, "ExpiredToken"),
    ]:
        assert outcome(s3({**good, **change}).get_object, **file) == code


def test_a_session_is_valid_on_nodes_with_the_same_secret_only(upstream, start, file):
    shared = {"auth.session_secret": uuid.uuid4().hex}
    config = session(start(shared), upstream, vended("reader"))
    for keys, expected in [(shared, b"content"), ({}, "InvalidToken")]:
        assert outcome(s3({**config, "s3.endpoint": start(keys).endpoint.url}).get_object, **file) == expected


def login(store):
    """All that an engine is told, beside the proxy's address."""
    origin = store.endpoint
    return {"warehouse": f"s3://{TABLE_BUCKET}", "credential": f"{origin.access_key}:{origin.secret_key}"}


# Each engine appends 2 to the table and returns its column.


def with_pyiceberg(url, store, name):
    catalog = pyiceberg.catalog.load_catalog("proxied", uri=url, **login(store))
    catalog.load_table(name).append(pyarrow.table({"n": [2]}))
    return catalog.load_table(name).scan().to_arrow()["n"].to_pylist()


def with_polars(url, store, name):
    catalog = pyiceberg.catalog.load_catalog("proxied", uri=url, **login(store))
    polars.DataFrame({"n": [2]}).write_iceberg(catalog.load_table(name), mode="append")
    table = catalog.load_table(name)
    # Polars' own reader ignores a table's configuration unless it is handed over.
    rows = polars.scan_iceberg(table, reader_override="native", storage_options=table.config)
    return rows.collect()["n"].to_list()


def with_duckdb(url, store, name):
    connection = engine.connect_duckdb(store.endpoint)
    connection.execute("DROP SECRET data")
    connection.execute(
        f"""ATTACH 's3://{TABLE_BUCKET}' AS lake (TYPE iceberg, READ_ONLY false, ENDPOINT '{url}',
            CLIENT_ID '{store.endpoint.access_key}', CLIENT_SECRET '{store.endpoint.secret_key}')"""
    )
    connection.execute(f"INSERT INTO lake.{name} VALUES (2)")
    return [n for (n,) in connection.execute(f"FROM lake.{name}").fetchall()]


def with_spark(url, store, name):
    statements = [
        f"CREATE TABLE {name}_source (n BIGINT) USING iceberg",
        f"INSERT INTO {name}_source VALUES (2)",
        f"INSERT INTO {name} SELECT n FROM {name}_source",
        f"SELECT n FROM {name}",
    ]
    return [row["n"] for row in spark.run(url, login(store), statements)[-1]]


@pytest.mark.filterwarnings("ignore:.*missing the OAuth2 server URI", "ignore:.*polars_iceberg plugin")
@pytest.mark.parametrize("run", [with_pyiceberg, with_polars, with_duckdb, pytest.param(with_spark, marks=spark.opt_in)])
def test_an_engine_reads_and_commits_through_the_node_with_no_storage_setting(run, store, traffic, tmp_path):
    name, rows = f"{run.__name__}.numbers", pyarrow.table({"n": [1]})
    # The node's own key is useless, so whatever succeeds was done with vended credentials.
    origin = dataclasses.replace(traffic.endpoint, secret_key="useless")
    with ProxyNode(origin, tmp_path, watch.catalog_settings(store), keys={"cache.write_allocate": "metadata"}) as node:
        catalog = pyiceberg.catalog.load_catalog("proxied", uri=node.url, **login(store))
        catalog.create_namespace(run.__name__)
        catalog.create_table(name, rows.schema).append(rows)
        mark = traffic.mark()
        assert sorted(run(node.url, store, name)) == [1, 2]
        data = {each["method"] for each in traffic.since(mark) if each["path"].endswith(".parquet")}
        assert {"PUT", "GET"} <= data

        table = catalog.load_table(name)
        table.scan().to_arrow()
        mark = traffic.mark()
        assert table.scan().to_arrow().num_rows == 2
        assert not [each for each in traffic.since(mark) if each["method"] == "GET" and each["status"] in (200, 206)]
        os.kill(node.pid, signal.SIGKILL)

    direct = tables.open_catalog(store, store.endpoint).load_table(name)
    direct.append(pyarrow.table({"n": [3]}))
    assert sorted(direct.scan().to_arrow()["n"].to_pylist()) == [1, 2, 3]


def test_a_session_reads_through_a_node_that_has_bucket_groups(upstream, start, file, tmp_path):
    node = start({"bucket_group": [{"buckets": ["near"], "kind": "local", "path": str(tmp_path)}]})
    assert outcome(s3(session(node, upstream, vended("reader"))).get_object, **file) == b"content"
    assert outcome(s3(session(node, upstream, vended("stranger"))).get_object, **file) == "AccessDenied"


def test_a_table_in_another_origins_bucket_is_not_redirected(upstream, start, tmp_path):
    node = start({"bucket_group": [{"buckets": [OBJECT_BUCKET], "kind": "local", "path": str(tmp_path)}]})
    key = vended("reader")
    assert session(node, upstream, key) == key


def test_idle_connections_make_room_at_the_proxy(start):
    url = start().ask(TABLE).url
    with contextlib.ExitStack() as idle:
        for _ in range(270):
            idle.enter_context(socket.create_connection(("127.0.0.1", urllib.parse.urlsplit(url).port)))
        # By themselves they would end after 30 s.
        assert requests.get(url, timeout=20).status_code == 401
