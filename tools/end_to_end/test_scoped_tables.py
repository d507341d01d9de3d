"""Scoped credentials for one table read and change nothing of another through S3, SQL or the catalog."""

import contextlib
import dataclasses
import json
import secrets
import urllib.parse

import botocore.auth
import botocore.awsrequest
import botocore.credentials
import pytest
import requests
from adbc_driver_flightsql import dbapi

from lakehouse.cluster import wait_until
from lakehouse.node import Node
from lakehouse.origins import error_code
from lakehouse.platform import ADMIN, SESSION_SECRET, Lake
from lakehouse.process import free_ports
from lakehouse.scoped import READ_ONLY, READ_WRITE, Scoped
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.vectors import VectorIndex, vectors_client

TABLES = "/catalog/v1/namespaces/shop/tables"
SCHEMA = {"type": "struct", "schema-id": 0, "fields": [{"id": 1, "name": "id", "required": False, "type": "long"}]}
COMMIT = {"requirements": [], "updates": [{"action": "set-properties", "updates": {"changed": "yes"}}]}
VENDING = {"X-Iceberg-Access-Delegation": "vended-credentials"}
READER = ("reader", "reader-secret")
STATE = "nilas/_nilas/catalog.json"
# The last grant must not combine with the others.
GRANTS = [("lake", "shop/orders/", READ_WRITE), ("lake", "shop/prices/", READ_ONLY), ("sea", "shop/orders2/", READ_WRITE)]
LOCATIONS = {"orders": "lake/shop/orders", "orders2": "lake/shop/orders2", "prices": "lake/shop/prices", "abroad": "sea/shop/orders"}


@pytest.fixture(scope="module")
def lake(tmp_path_factory):
    """Each table has the row 1, which the caches hold. No test may change a table other than `orders`."""
    folder = tmp_path_factory.mktemp("scoped")
    (folder / "data" / "sea").mkdir(parents=True)
    with Lake(folder, clients=[{"access_key": READER[0], "secret_key": READER[1], "mode": "read_only"}]) as lake:
        rows(lake, "CREATE SCHEMA shop")
        for name, location in LOCATIONS.items():
            lake.platform.request("POST", TABLES, {"name": name, "schema": SCHEMA, "location": f"s3://{location}"}).checked()
            rows(lake, f"INSERT INTO shop.{name} VALUES (1)")
            assert rows(lake, f"SELECT * FROM shop.{name}") == [[1]]
        before = {name: load(lake, name)["metadata-location"] for name in LOCATIONS if name != "orders"}
        yield lake
        assert {name: load(lake, name)["metadata-location"] for name in before} == before


@pytest.fixture()
def holder():
    return Scoped.issue(*GRANTS)


def run(lake, text, credential=ADMIN):
    return lake.query.request("POST", "/v1/query", {"sql": text}, credential=credential)


def rows(lake, text, credential=ADMIN):
    return run(lake, text, credential).checked().json()["rows"]


def load(lake, path, credential=ADMIN):
    return lake.platform.request("GET", f"{TABLES}/{path}", credential=credential, headers=VENDING).checked().json()


def test_vended_credentials_reach_only_the_files_of_their_table(lake):
    def metadata_file(name):
        bucket, key = load(lake, name)["metadata-location"].removeprefix("s3://").split("/", 1)
        return {"Bucket": bucket, "Key": key}

    writer, reader = (Scoped.vended(load(lake, "orders", key)).boto3(lake.node.endpoint.url) for key in (ADMIN, READER))
    note = {"Bucket": "lake", "Key": "shop/orders/note"}
    writer.put_object(**note, Body=b"note")
    assert reader.get_object(**note)["Body"].read() == b"note"
    assert error_code(reader.put_object, **note) == "AccessDenied"
    assert (lake.data / "lake" / STATE).exists()
    for target in (metadata_file("orders2"), metadata_file("abroad"), {"Bucket": "lake", "Key": STATE}):
        assert {error_code(call, **target) for call in (writer.get_object, writer.put_object, writer.delete_object)} == {"AccessDenied"}


def test_sql_has_the_mode_of_each_table(lake, holder):
    rows(lake, "INSERT INTO shop.orders SELECT id + 1 FROM shop.prices", holder.bearer)
    assert rows(lake, "SELECT * FROM shop.orders WHERE id = 2", holder.bearer) == [[2]]
    assert rows(lake, "SELECT * FROM read_parquet('s3://lake/shop/prices/data/')", holder.bearer) == [[1]]
    listing = "SELECT table_name FROM information_schema.tables WHERE table_schema = 'shop' ORDER BY 1"
    assert rows(lake, listing, holder.bearer) == [["orders"], ["prices"]]
    assert rows(lake, listing, Scoped.issue().bearer) == []
    for text in [
        "SELECT * FROM shop.orders2",
        "SELECT * FROM shop.abroad",
        'SELECT * FROM shop."orders2$snapshots"',
        "SELECT * FROM read_parquet('s3://lake/shop/orders*/data/*')",
        f"SELECT * FROM read_json('s3://lake/{STATE}')",
        "INSERT INTO shop.orders2 VALUES (3)",
        "INSERT INTO shop.prices VALUES (3)",
        "TRUNCATE TABLE shop.prices",
        # This one writes no file, so the node cannot refuse it.
        "ALTER TABLE shop.prices ADD COLUMN note VARCHAR",
        "ALTER TABLE shop.orders SET TBLPROPERTIES ('write.data.path' = 's3://lake/shop/prices/data')",
        "ALTER TABLE shop.orders RENAME TO renamed",
        "DROP TABLE shop.orders",
        "CREATE TABLE shop.created (id BIGINT)",
    ]:
        response = run(lake, text, holder.bearer)
        assert response.status == 403, (text, response.body)


def test_the_table_routes_have_the_mode_of_each_table(lake, holder):
    for method, route, body, statuses in [
        ("GET", "tables/shop.{}/snapshot", None, [200, 200, 403]),
        ("GET", "tables/shop.{}/rows", None, [200, 200, 403]),
        ("POST", "tables/shop.{}/commit", {"rows": [{"id": 4}]}, [200, 403, 403]),
        ("POST", "ingest/shop.{}?format=csv", b"id\n4\n", [200, 403, 403]),
    ]:
        paths = [f"/v1/{route.format(name)}" for name in ("orders", "prices", "orders2")]
        assert [lake.query.request(method, path, body, credential=holder.bearer).status for path in paths] == statuses, route


def test_flight_sql_and_signed_requests_have_the_same_scope(lake, holder):
    options = {"adbc.flight.sql.authorization_header": f"Bearer {holder.bearer}"}
    with dbapi.connect(f"grpc://127.0.0.1:{lake.query.port}", db_kwargs=options, autocommit=True) as connection, connection.cursor() as cursor:
        cursor.execute("SELECT * FROM shop.prices")
        assert cursor.fetchall() == [(1,)]
        with pytest.raises(dbapi.Error, match="do not cover"):
            cursor.execute("SELECT * FROM shop.orders2")
    for name, secret_key, status in [("prices", holder.secret_key, 200), ("orders2", holder.secret_key, 403), ("prices", "wrong", 401)]:
        path = f"/v1/tables/shop.{name}/rows"
        request = botocore.awsrequest.AWSRequest("GET", lake.query.url + path)
        botocore.auth.S3SigV4Auth(botocore.credentials.Credentials(holder.access_key, secret_key, holder.token), "s3", "us-east-1").add_auth(request)
        assert lake.query.request("GET", path, credential=None, headers=dict(request.headers)).status == status


def test_the_vectors_api_has_the_same_scope(lake):
    index = VectorIndex.create(vectors_client(lake.query, ADMIN), 2)
    path = "/catalog/v1/namespaces/{}/tables/{}".format(*index.table.split("."))
    prefix = lake.platform.request("GET", path).json()["metadata"]["location"].removeprefix("s3://lake/") + "/"
    scopes = ([("lake", prefix, READ_WRITE)], [*GRANTS, ("lake", prefix, READ_ONLY)], GRANTS)
    writer, reader, stranger = (index.through(Scoped.issue(*grants).boto3(lake.query.url, "s3vectors")) for grants in scopes)
    writer.put({"a": ([1.0, 2.0], {})})
    assert [found["key"] for found in reader.query([1.0, 2.0], 1)] == ["a"]
    assert error_code(reader.delete, ["a"]) == error_code(stranger.query, [1.0, 2.0], 1) == "AccessDeniedException"


def test_a_retry_with_a_new_token_finds_its_idempotency_key(lake):
    def commit(value, seconds):
        options = {"credential": Scoped.issue(*GRANTS, seconds=seconds).bearer, "headers": {"Idempotency-Key": "run-1"}}
        return lake.query.request("POST", "/v1/tables/shop.orders/commit", {"rows": [{"id": value}]}, **options)

    first = commit(5, 1000).checked().json()
    assert commit(5, 2000).json() == first | {"replayed": True}
    different = commit(6, 3000)
    assert (different.status, different.json()["snapshot_id"]) == (409, first["snapshot_id"])
    other_conflict = run(lake, "CREATE SCHEMA shop")
    assert other_conflict.status == 409 and "snapshot_id" not in other_conflict.json()


def test_sql_uses_what_the_catalog_vends_for_its_own_token(lake):
    def token(key):
        form = urllib.parse.urlencode({"grant_type": "client_credentials", "client_id": key[0], "client_secret": key[1]}).encode()
        headers = {"Content-Type": "application/x-www-form-urlencoded"}
        return lake.platform.request("POST", "/catalog/v1/oauth/tokens", form, credential=None, headers=headers).json()["access_token"]

    rows(lake, "INSERT INTO shop.orders VALUES (7)", token(ADMIN))
    assert run(lake, "INSERT INTO shop.orders VALUES (7)", token(READER)).status == 403
    assert rows(lake, "SELECT * FROM shop.orders WHERE id = 7", token(READER)) == [[7]]


def test_the_catalog_shows_and_changes_only_the_granted_tables(lake, holder):
    def send(method, path, body=None):
        return lake.platform.request(method, path, body, credential=holder.bearer)

    def identifier(name):
        return {"namespace": ["shop"], "name": name}

    assert send("GET", TABLES).json()["identifiers"] == [identifier("orders"), identifier("prices")]
    assert send("POST", f"{TABLES}/orders", COMMIT).status == 200
    before = load(lake, "orders")["metadata-location"]
    for request in [
        *(("GET", f"{TABLES}/{path}") for path in ("orders2", "abroad", "orders2/credentials")),
        *(("POST", f"{TABLES}/{name}", COMMIT) for name in ("orders2", "abroad", "prices")),
        ("POST", "/catalog/v1/transactions/commit", {"table-changes": [COMMIT | {"identifier": identifier(name)} for name in ("orders", "prices")]}),
        ("POST", f"{TABLES}/orders", COMMIT | {"updates": [{"action": "set-location", "location": "s3://lake/moved"}]}),
        ("POST", TABLES, {"name": "created", "schema": SCHEMA, "location": "s3://sea/shop/orders2"}),
        ("POST", "/catalog/v1/tables/rename", {"source": identifier("orders"), "destination": identifier("renamed")}),
        ("DELETE", f"{TABLES}/orders"),
    ]:
        assert send(*request).status == 403, request
    assert load(lake, "orders")["metadata-location"] == before


def test_a_holder_cannot_trade_its_credentials_for_better_ones(lake):
    bearer = Scoped.issue(*GRANTS, seconds=600).bearer
    renewed, usual = load(lake, "prices/credentials", bearer), load(lake, "prices/credentials")
    client = Scoped.vended(renewed).boto3(lake.node.endpoint.url)
    assert error_code(client.put_object, Bucket="lake", Key="shop/prices/note") == "AccessDenied"
    ends = [int(each["storage-credentials"][0]["config"]["s3.session-token-expires-at-ms"]) for each in (renewed, usual)]
    assert ends[1] - ends[0] > 2_000_000


def test_an_expired_altered_or_incomplete_bearer_string_is_refused(lake, holder):
    for bearer, cause in [
        (Scoped.issue(*GRANTS, seconds=-1).bearer, "expired"),
        (holder.altered().bearer, "damaged"),
        (holder.token, "alone"),
        (dataclasses.replace(Scoped.issue(), token=holder.token).bearer, "does not belong"),
    ]:
        for response in (run(lake, "SELECT 1", bearer), lake.platform.request("GET", f"{TABLES}/orders", credential=bearer)):
            assert response.status == 401 and cause in json.dumps(response.json())


def test_a_node_neither_wraps_scoped_credentials_nor_sends_them_to_the_origin(proxy, tmp_path):
    """The catalog proxy and `vended_credentials` expect keys of the origin from other catalogs."""
    location = {"platform.location": f"s3://{OBJECT_BUCKET}/scoped-{secrets.token_hex(4)}"}
    with Lake(tmp_path, location, origin=proxy.endpoint) as lake, contextlib.ExitStack() as stops:
        lake.platform.request("POST", "/catalog/v1/namespaces", {"namespace": ["shop"]}).checked()
        lake.platform.request("POST", TABLES, {"name": "orders", "schema": SCHEMA}).checked()
        proxy_port, *ports = free_ports(3)
        catalog = {"name": "lake", "url": lake.catalog_url, "oauth2_client_id": ADMIN[0], "oauth2_client_secret": ADMIN[1]}
        catalog |= {"vended_credentials": True, "proxy_listen": f"127.0.0.1:{proxy_port}", "proxy_s3_endpoint": f"http://127.0.0.1:{ports[0]}"}
        mark = proxy.mark()
        node = Node(proxy.endpoint, tmp_path / "second", {"auth.session_secret": SESSION_SECRET}, catalogs=[catalog], ports=ports)
        stops.callback(node.stop)
        wait_until(lambda: '"warm"' in node.admin("/admin/tables"), node.text)
        loaded = requests.get(f"http://127.0.0.1:{proxy_port}/v1/namespaces/shop/tables/orders", auth=ADMIN, headers=VENDING, timeout=60).json()
        key = loaded["metadata-location"].removeprefix(f"s3://{OBJECT_BUCKET}/")
        stored = json.load(Scoped.vended(loaded).boto3(node.endpoint.url).get_object(Bucket=OBJECT_BUCKET, Key=key)["Body"])
        assert stored["table-uuid"] == loaded["metadata"]["table-uuid"]
        assert not [record for record in proxy.since(mark) if record["status"] in (400, 403)]
