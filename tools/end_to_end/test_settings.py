"""Settings and commands as operators type them either work or say what to change."""

import pytest

from lakehouse import pki
from lakehouse.cli import admin, nilas, nilas_json
from lakehouse.client import until
from lakehouse.node import Node, configuration_text, run
from lakehouse.origins import Directory, error_code, node_before, read
from lakehouse.scripted_catalog import ScriptedCatalog

WAIT_SECONDS_MAX = 30
BOM = b"\xef\xbb\xbf"
TOKEN = "catalog-token-5d1e"


@pytest.fixture()
def store(tmp_path):
    store = Directory(tmp_path / "data")
    store.put("lake", "events/a", b"old")
    return store


@pytest.fixture()
def lake():
    with ScriptedCatalog() as catalog:
        catalog.tokens = {TOKEN}
        catalog.put_table("sales", "orders", "s3://lake/orders/metadata/1.metadata.json", {})
        yield catalog


def origin_keys(store):
    return {f"origin.{name}": value for name, value in store.keys.items()}


def configure(store, folder, keys=None, catalogs=(), warm=()):
    own = {"server.listen": "127.0.0.1:0", "server.admin": "127.0.0.1:0", "server.shards": 1, "server.ring": "epoll"}
    path = folder / "checked.toml"
    path.write_text(configuration_text(origin_keys(store) | own | (keys or {}), [], catalogs, warm))
    return path


def test_a_bucket_given_as_a_url_is_read_only(store, tmp_path):
    with node_before(store.keys, tmp_path, {"buckets.read_only": "s3://lake"}) as node:
        assert error_code(node.endpoint.boto3().delete_object, Bucket="lake", Key="events/a") == "AccessDenied"


def test_patterns_that_match_nothing_are_reported_everywhere(store, lake, tmp_path):
    keys = {"cache.immutable_globs": ["lake/raw/*"], "buckets.read_only": ["lake", "Lake"]}
    patterns = {"include": ["lake.sales.*", "sales.*"], "exclude": ["lake.sales.ord*", "*.tmp"]}
    catalogs = [{"name": "lake", "url": lake.url, "token": TOKEN, **patterns}]
    warm = [{"tables": ["lake.sales.*", "lake.sails.*"]}]
    expected = ["does not match nested keys", 'Write "sales.*"', 'Write "sales.ord*"', '"lake.sails.*" matches no watched table']
    expected.append('buckets.read_only names "Lake"')
    path = configure(store, tmp_path, keys, catalogs, warm)
    checks = nilas_json("doctor", "-c", path, status=1)["checks"]
    found = [f"{it['message']} {it['fix']}" for it in checks if it["check"] in ("config", "tables") and it["fix"]]
    assert len(found) == len(expected) and all(part in text for part, text in zip(expected, found)), found
    status, checked = run([path, "--check"])
    assert status == 0 and all(part in checked for part in expected), checked
    assert expected[0] in run([path, "--validate"])[1] and expected[0] in nilas("config", "check", path).stderr
    node = Node(None, tmp_path / "node", origin_keys(store) | keys, catalogs=catalogs, warm=warm)
    try:
        until("the warnings are logged", lambda: all(part in node.text() for part in expected), WAIT_SECONDS_MAX)
    finally:
        node.stop()


def test_check_contacts_the_catalog(store, lake, tmp_path):
    token = tmp_path / "token"
    token.write_bytes(BOM + TOKEN.encode() + b"\r\n")
    for catalog, expected_status, expected in [
        ({"url": lake.url, "token_file": str(token)}, 0, "accepts the credentials"),
        ({"url": lake.url, "token": "wrong-77aa"}, 1, "Set catalog.token"),
        ({"url": f"{lake.url}/v1", "token": TOKEN}, 1, "Remove /v1"),
        ({"url": f"{lake.url}/v1", "oauth2_client_secret": "wrong-77aa"}, 1, "Remove /v1"),
    ]:
        status, output = run([configure(store, tmp_path, catalogs=[{"name": "lake", **catalog}]), "--check"])
        assert status == expected_status and expected in output and "wrong-77aa" not in output, output


def test_purge_takes_urls_and_reports_an_unknown_bucket(store, tmp_path):
    keys = {"cache.immutable_globs": ["**"], "buckets.allow": ["la*"]}
    with node_before(store.keys, tmp_path, keys) as node:
        s3 = node.endpoint.boto3()
        assert read(s3, "lake", "events/a") == b"old"
        for target in ("--bucket=lake --prefix=events/*", "--key=s3://lake/events/a", "s3://lake/events/", "s3://lake"):
            store.put("lake", "events/a", target.encode())
            assert read(s3, "lake", "events/a") != target.encode()
            nilas("purge", *target.split(), admin(node))
            assert read(s3, "lake", "events/a") == target.encode()
        assert "the origin has no bucket" in nilas("purge", "--bucket=laek", admin(node), status=5).stderr
        assert "buckets.allow" in nilas("purge", "s3://other", admin(node), status=5).stderr
        assert "only that one key" in nilas("purge", "s3://lake/events", admin(node)).stderr
        assert "taken literally" in nilas("purge", "--bucket=lake", "--prefix=/events/", admin(node)).stderr
        assert "only at the end" in nilas("purge", "s3://lake/*.parquet", admin(node), status=2).stderr


def test_pem_files_saved_on_windows(store, tmp_path):
    authority = pki.Certificate(is_ca=True)
    keys = pki.Certificate(authority).install(tmp_path)
    for path in (tmp_path / "certificate.pem", tmp_path / "key.pem"):
        path.write_bytes(BOM + path.read_bytes().replace(b"\n", b"\r\n"))
    path = configure(store, tmp_path, keys)
    status, output = run([path, "--check"])
    assert status == 0, output
    key = tmp_path / "key.pem"
    key.write_text(key.read_text("utf-8-sig"), "utf-16")
    status, output = run([path, "--check"])
    assert status == 1 and "key.pem cannot be used: it is encoded as UTF-16" in output, output


def test_the_credential_command_reads_the_same_spellings_as_the_node(tmp_path):
    path = tmp_path / "keys.toml"
    path.write_bytes(BOM + b"[[credentials]]\r\naccess_key = 'a'\r\nsecret_key = 's'\r\nbuckets = 'lake, raw'\r\n")
    assert "cannot match any bucket" in nilas("credential", "create", "--bucket=lake/events", "--file", path).stderr
    assert nilas_json("credential", "list", "--file", path)[0]["buckets"] == ["lake", "raw"]
