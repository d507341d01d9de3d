"""A client that works with a catalog also works with its proxy, whether the catalog vends keys, signs remotely or does neither."""

import json

import botocore.auth
import botocore.awsrequest
import botocore.credentials
import pyiceberg.catalog
import pytest
import requests

from lakehouse import spark, trino
from lakehouse.catalog_proxy import TABLES, ProxyNode
from lakehouse.endpoint import REGION
from lakehouse.policy_bucket import BUCKET, Key
from lakehouse.vending_lake import DELEGATION, Lake, attach_duckdb, read

SIGNER = "v1/aws/s3/sign"


class SigningLake(Lake):
    """Also signs requests for its bucket, and creates the table `new`. A staged create is not counted."""

    creations = 0

    def address(self):
        return {"s3.endpoint": self.bucket.url, "s3.path-style-access": "true", "client.region": REGION}

    def _answer(self, method, path, query, headers, body):
        if path == f"/{SIGNER}":
            asked = json.loads(body)
            if not asked["uri"].startswith(self.bucket.url):
                return 400, b"{}", {}
            request = botocore.awsrequest.AWSRequest(asked["method"], asked["uri"])
            key = botocore.credentials.Credentials(self.bucket.endpoint.access_key, self.bucket.endpoint.secret_key)
            botocore.auth.S3SigV4Auth(key, "s3", REGION).add_auth(request)
            signed = asked["headers"] | {name: [value] for name, value in request.headers.items()}
            return 200, json.dumps({"uri": asked["uri"], "headers": signed}).encode(), {}
        if (method, path) == ("POST", TABLES):
            self.creations += not json.loads(body).get("stage-create")
            self.add_table("new")
            return self._table(("db",), "new", headers)
        return super()._answer(method, path, query, headers, body)

    # The habits of catalogs, as values for `access`.

    def vends_nothing(self, name, headers):
        return {}

    def vends_no_key(self, name, headers):
        """Earlier releases of Lakekeeper, on a store without STS."""
        return {"config": self.address(), "storage-credentials": [{"prefix": f"s3://{BUCKET}/{name}", "config": self.address()}]}

    def refuses_to_vend(self, name, headers):
        """Polaris on a store without STS."""
        return 400 if DELEGATION in headers else {"config": self.address()}

    def only_signs(self, name, headers):
        """Nessie without STS, which offers nothing to a client that asks for keys alone."""
        signer = {"s3.remote-signing-enabled": "true", "s3.signer.endpoint": SIGNER}
        return {"config": self.address() | (signer if "remote-signing" in headers.get(DELEGATION, "remote-signing") else {})}

    def vends_or_signs(self, name, headers):
        return self.vend(name, headers) or self.only_signs(name, headers)


@pytest.fixture()
def lake():
    with SigningLake() as lake:
        lake.add_table("t")
        yield lake


@pytest.fixture()
def node(lake, tmp_path):
    with ProxyNode(lake.bucket.endpoint, tmp_path, lake.settings(include=["none.*"])) as node:
        yield node


def own_key(lake):
    origin = lake.bucket.endpoint
    return lake.address() | {"s3.access-key-id": origin.access_key, "s3.secret-access-key": origin.secret_key}


def like_java(url, own, method="GET", path=f"{TABLES}/t", body=None):
    """A table's properties as Iceberg's Java library has them: it follows `/v1/config`, also its `header.*`."""
    config = requests.get(f"{url}/v1/config").json()
    properties = config["defaults"] | own | config["overrides"]
    headers = {name.removeprefix("header."): value for name, value in properties.items() if name.startswith("header.")}
    response = requests.request(method, url + path, headers=headers, json=body)
    assert response.ok, response.text
    return properties | response.json()["config"], response.json()


@pytest.mark.parametrize("habit", ["vends_nothing", "vends_no_key", "refuses_to_vend", "only_signs"])
def test_without_a_vended_key_a_client_gets_the_catalogs_own_response(lake, node, habit):
    lake.access = getattr(lake, habit)
    asks_for_signing = [] if habit == "refuses_to_vend" else [{f"header.{DELEGATION}": "remote-signing"}]
    for own in [{}, *asks_for_signing]:
        assert like_java(node.url, own)[1] == like_java(lake.url, own)[1]
        for body in ({"name": "new"}, {"name": "new", "stage-create": True}):
            before = lake.creations
            configs = [like_java(url, own, "POST", TABLES, body)[1]["config"] for url in (node.url, lake.url)]
            assert configs[0] == configs[1] and lake.creations - before == (0 if "stage-create" in body else 2)


def test_duckdb_and_pyiceberg_keep_their_own_key(lake, node):
    lake.access = lake.vends_nothing
    with attach_duckdb(node.url, lake.bucket.endpoint) as connection:
        assert connection.execute("SELECT sum(n) FROM lake.db.t").fetchall() == [(1,)]
    catalog = pyiceberg.catalog.load_catalog("proxied", uri=node.url, **own_key(lake))
    assert catalog.load_table("db.t").scan().to_arrow().num_rows == 1


def test_a_client_that_declines_delegation_is_given_no_key(lake, node):
    with attach_duckdb(node.url, lake.bucket.endpoint, ", ACCESS_DELEGATION_MODE 'none'") as connection:
        assert connection.execute("SELECT sum(n) FROM lake.db.t").fetchall() == [(1,)]
    assert like_java(node.url, {f"header.{DELEGATION}": "none"})[1]["config"] == {}
    assert len(lake.bucket.keys) == 1


def test_remote_signing_works_through_the_proxy_also_if_the_configuration_sets_it(lake, node):
    lake.access = lambda *_: {"config": lake.address()}
    signer = {"s3.remote-signing-enabled": "true", "s3.signer.endpoint": SIGNER}
    lake.play("/v1/config", body=json.dumps({"defaults": signer, "overrides": {}}).encode())
    properties, _ = like_java(node.url, {})
    assert properties.items() >= signer.items()
    asked = {"method": "GET", "region": REGION, "uri": f"{properties['s3.endpoint']}/{BUCKET}/t/data/0.parquet", "headers": {}}
    signed = requests.post(f"{node.url}/{SIGNER}", json=asked).json()
    assert requests.get(signed["uri"], headers={name: value for name, [value] in signed["headers"].items()}).ok


@pytest.mark.parametrize("own", [{}, {f"header.{DELEGATION}": "remote-signing", "s3.remote-signing-enabled": "true"}])
def test_a_client_that_does_not_ask_for_keys_gets_a_session_if_the_catalog_vends(lake, node, own):
    lake.access = lambda name, headers: lake.vends_or_signs(name, headers) | {"remote-signing-config": {}}
    for request in [("GET", f"{TABLES}/t", None), ("POST", TABLES, {"name": "new"}), ("POST", TABLES, {"name": "new", "stage-create": True})]:
        properties, response = like_java(node.url, own, *request)
        assert (properties["s3.endpoint"], properties["s3.remote-signing-enabled"]) == (node.endpoint.url, "false")
        assert "remote-signing-config" not in response
        assert read(node.endpoint, properties, f"{'new' if request[2] else 't'}/data/0.parquet").status == 200
    assert lake.creations == 1


def test_the_keys_of_a_staged_table_can_be_renewed(lake, node):
    credentials = [{"prefix": f"s3://{BUCKET}/t/", "config": lake.bucket.add(Key(("t/",))).properties()}]
    lake.play("*/staged/credentials", body=json.dumps({"storage-credentials": credentials}).encode())
    [renewed] = node.ask(f"{TABLES}/staged/credentials").json()["storage-credentials"]
    assert read(node.endpoint, renewed["config"], "t/data/0.parquet").status == 200


@pytest.mark.long
def test_spark_reads_through_the_proxy_with_a_remote_signer_or_a_vended_key(lake, node):
    lake.add_table("signed")
    lake.access = lambda name, headers: (lake.only_signs if name == "signed" else lake.vends_or_signs)(name, headers)
    rows = spark.run(node.url, {"client.region": REGION}, ["SELECT kind FROM db.signed", "SELECT kind FROM db.t"])
    assert rows == [[{"kind": "signed"}], [{"kind": "t"}]]
    assert lake.asked(f"/{SIGNER}") and {each.name.split("/")[0] for each in lake.bucket.of_clients()} == {"t"}


@pytest.mark.long
def test_trino_reads_through_the_proxy_with_its_own_key(lake, node, tmp_path):
    lake.add_table("refused")
    lake.access = lambda name, headers: (lake.refuses_to_vend if name == "refused" else lake.vend)(name, headers)
    with trino.Trino(tmp_path / "trino", trino.open_catalog(node.url, lake.bucket.endpoint)) as server:
        assert [server.sql(f"SELECT kind FROM db.{name}") for name in ("t", "refused")] == [[["t"]], [["refused"]]]
