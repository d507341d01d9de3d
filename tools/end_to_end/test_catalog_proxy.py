"""The catalog proxy before a scripted catalog: caching, isolation of callers, invalidation, failures, bounds."""

import concurrent.futures
import http.client
import json
import threading
import time
import urllib.parse

import pytest
import requests

from lakehouse import pki, watch
from lakehouse.catalog_proxy import TABLES, CallerCatalog, ProxyNode
from lakehouse.process import accepts

TABLE = f"{TABLES}/t"


@pytest.fixture()
def upstream():
    with CallerCatalog() as catalog:
        yield catalog


@pytest.fixture()
def start_with_defaults(upstream, tmp_path):
    keys = {"origin.path": tmp_path}
    return lambda **item: ProxyNode(None, tmp_path / "node", upstream.settings(**item), rewrites=False, keys=keys)


@pytest.fixture()
def start(start_with_defaults):
    """Starts a proxy that serves cached responses without asking the catalog."""
    return lambda **item: start_with_defaults(proxy_ttl="1h", **item)


def version(node, caller="alice"):
    return node.ask(TABLE, caller).json()["metadata"]["version"]


def hold_next_reply(upstream):
    """Holds back the next response to alice. Two events: it is held; it may go."""
    held, released = threading.Event(), threading.Event()

    def hold(_, caller):
        if caller == "alice" and not held.is_set():
            held.set()
            released.wait()

    upstream.before_reply = hold
    return held, released


def test_callers_never_get_each_others_responses(upstream, start):
    upstream.fields = {caller: {"config": {"owner": caller}} for caller in ("alice", "bob")}
    with start() as node:
        for path in [TABLE, TABLES] * 2:
            for caller in ("alice", "bob"):
                assert node.ask(path, caller).json()["config"] == {"owner": caller}
            assert [node.ask(path, caller).status_code for caller in ("mallory", None)] == [401, 401]
        assert upstream.statuses("alice") == upstream.statuses("bob") == [200, 200]
        assert node.metric("requests_total", ',outcome="hit"') == 4
        node.ask(TABLE, headers={"X-Tenant": "other"})
        node.ask(f"{TABLE}?snapshots=refs")
        assert upstream.statuses() == [200] * 4


def test_by_default_each_load_is_revalidated_by_etag_and_as_the_caller(upstream, start_with_defaults):
    with start_with_defaults() as node:
        assert [version(node), version(node)] == [1, 1]
        upstream.commit()
        assert version(node) == 2
        upstream.tokens.remove("alice")
        assert node.ask(TABLE).status_code == 401
        assert upstream.statuses() == [200, 304, 200, 401]


def test_a_load_after_a_commit_does_not_share_a_request_from_before_it(upstream, start_with_defaults):
    held, released = hold_next_reply(upstream)
    with start_with_defaults() as node, concurrent.futures.ThreadPoolExecutor() as pool:
        slow = pool.submit(version, node)
        held.wait()
        upstream.commit()
        try:
            assert pool.submit(version, node).result(timeout=30) == 2
        finally:
            released.set()
        assert (slow.result(), version(node)) == (1, 2)


def test_the_etag_changes_with_any_field_of_the_response(upstream, start_with_defaults):
    table = {"metadata-location": "s3://lake/t/metadata/1.metadata.json", "metadata": {"location": "s3://lake/t"}}
    with start_with_defaults() as node:
        etag = None
        for fields in ({}, {"read-restrictions": {"required-row-filter": False}}, {"config": {"s3.sse.type": "kms"}}):
            upstream.play(TABLE, body=json.dumps(table | fields).encode(), times=2)
            response = node.ask(TABLE, headers={"If-None-Match": etag})
            assert response.status_code == 200 and response.json() == table | fields
            etag = response.headers["ETag"]
            assert node.ask(TABLE, headers={"If-None-Match": etag}).status_code == 304


def test_the_etag_agrees_across_create_commit_and_load(upstream, start):
    with start() as node:
        etag = None
        for path in (TABLES, TABLE):
            old, etag = etag, node.ask(path, method="POST", json={"name": "t"}).headers["ETag"]
            loaded = node.ask(TABLE, headers={"If-None-Match": old})
            assert (loaded.status_code, loaded.headers["ETag"]) == (200, etag)
            assert node.ask(TABLE, headers={"If-None-Match": etag}).status_code == 304
        assert node.ask(f"{TABLE}?snapshots=refs").headers["ETag"] != etag
        assert node.ask(TABLE, "mallory", headers={"If-None-Match": etag}).status_code == 401
        upstream.version -= 1
        upstream.commit(**{"table-uuid": "created again, with the same metadata location"})
        assert node.ask(TABLE, "bob").headers["ETag"] != etag


def test_a_mutation_is_seen_at_once_by_every_caller_and_leaves_other_tables_cached(upstream, start):
    upstream.commit("other")
    name = {"namespace": ["db"], "name": "t"}
    bodies = {
        TABLE: {},
        "/v1/transactions/commit": {"table-changes": [{"identifier": name}]},
        "/v1/tables/rename": {"source": {**name, "name": "old"}, "destination": name},
        "/v1/unknown": {},
    }
    with start() as node:
        version(node, "bob")
        for path, body in bodies.items():
            assert node.ask(f"{TABLES}/other").ok and node.ask(path, method="POST", json=body).ok
            assert version(node, "bob") == upstream.version
        assert len(upstream.asked("*/other")) == 1


def test_a_load_that_a_commit_overtakes_is_not_served_again(upstream, start):
    held, released = hold_next_reply(upstream)
    with start() as node, concurrent.futures.ThreadPoolExecutor() as pool:
        slow = pool.submit(version, node)
        held.wait()
        node.ask(TABLE, "bob", "POST")
        released.set()
        assert (slow.result(), version(node)) == (1, 2)


def test_a_commit_beside_the_proxy_is_seen_after_a_hint_a_conflict_or_no_cache(upstream, start):
    def conflict():
        upstream.play(TABLE, status=409, times=1)
        assert node.ask(TABLE, method="POST").status_code == 409

    with start() as node:
        for event in (
            lambda: watch.hint_at(node, "t", namespace=["db"]),
            conflict,
            lambda: node.ask(TABLE, headers={"Cache-Control": "no-cache"}),
        ):
            cached = version(node)
            upstream.commit()
            assert version(node) == cached
            event()
            assert version(node) == upstream.version


def test_a_commit_beside_the_proxy_is_seen_within_one_poll_even_if_unwatched(upstream, start):
    with start(poll_interval="200ms") as node:
        assert version(node) == 1
        upstream.commit()
        time.sleep(0.2)
        assert version(node) == 2


def test_commits_hint_the_watcher_and_the_watcher_invalidates(upstream, start):
    def has_seen(number):
        return lambda _: f"/{number}.metadata.json" in node.admin("/admin/catalogs")

    with start(include=["db.*"], listing_interval="100ms") as node:
        watch.wait_for(node, has_seen(1))
        node.ask(TABLE, method="POST")
        watch.wait_for(node, has_seen(2))
        assert node.ask(TABLE).ok and len(node.ask(TABLES).json()["identifiers"]) == 1
        upstream.commit("new")
        watch.wait_for(node, has_seen(3))
        assert len(node.ask(TABLES).json()["identifiers"]) == 2
        upstream.drop_table("db", "t")
        watch.wait_for(node, lambda _: node.ask(TABLE).status_code == 404)


def test_a_commit_whose_response_is_lost_is_not_repeated(upstream, start):
    def disconnect(method, _):
        if method == "POST":
            raise ConnectionAbortedError

    upstream.before_reply = disconnect
    with start() as node:
        assert version(node) == 1
        assert node.ask(TABLE, method="POST").json()["error"]["code"] == 502
        assert version(node) == upstream.version == 2


def test_a_stopping_node_finishes_the_commit_in_flight(upstream, start):
    held, released = hold_next_reply(upstream)
    with start() as node, concurrent.futures.ThreadPoolExecutor() as pool:
        commit = pool.submit(node.ask, TABLE, method="POST")
        held.wait()
        stopped = pool.submit(node.stop)
        while accepts(urllib.parse.urlsplit(node.url).port):
            time.sleep(0.05)
        released.set()
        assert (commit.result().status_code, stopped.result()) == (200, 0)


def test_credentials_are_repeated_only_while_they_are_known_to_last(upstream, start):
    def vend(key, seconds):
        end = {"s3.session-token-expires-at-ms": str(int((time.time() + seconds) * 1000))} if seconds else {}
        upstream.fields["alice"] = {"config": {"s3.access-key-id": key, "s3.secret-access-key": "s", **end}}
        return node.ask(TABLE, headers={"If-None-Match": etag}).json()["config"]["s3.access-key-id"]

    with start() as node:
        etag = node.ask(TABLE, "bob").headers["ETag"]
        assert [vend("no expiry", None), vend("expired", -1), vend("short", 1)] == ["no expiry", "expired", "short"]
        time.sleep(0.6)
        assert [vend("long", 3600), vend("unneeded", 3600)] == ["long", "long"]


def test_memory_is_bounded_and_the_least_recently_used_goes_first(upstream, start):
    upstream.commit(padding="x" * 100_000)
    upstream.commit("huge", padding="x" * 2_000_000)
    with start(proxy_memory_bytes="1MiB") as node:
        assert "catalog.proxy_memory_bytes" in node.ask(f"{TABLES}/huge").json()["error"]["message"]
        for number in range(30):
            assert node.ask(f"{TABLE}?n={number}").ok and node.ask(TABLE, "bob").ok
        assert upstream.statuses("bob") == [200]
        assert 400_000 < node.metric("cache_bytes") <= 512 * 1024


def test_only_the_catalog_api_is_reachable_and_clients_stay_on_the_proxy(upstream, start):
    with start() as node:
        connection = http.client.HTTPConnection(node.url.removeprefix("http://"))
        for path in ("/management", "/v1/%2e%2e/management"):
            connection.request("GET", path)
            assert json.load(connection.getresponse())["error"]["code"] == 400
        assert not upstream.asked("*management")
        assert "use OAuth2" in node.ask(TABLE, headers={"Authorization": "AWS4-HMAC-SHA256 x"}).text
        upstream.fields["alice"] = {"overrides": {"uri": upstream.url, "prefix": "p"}}
        assert node.ask("/v1/config").json()["overrides"] == {"prefix": "p"}


def test_the_proxy_serves_tls_unless_plain_http_is_stated(upstream, tmp_path):
    authority = pki.Certificate(is_ca=True)
    bundle = str(pki.write(tmp_path / "ca.pem", authority.pem))
    keys = {"origin.path": tmp_path, **pki.Certificate(authority).install(tmp_path)}
    with ProxyNode(None, tmp_path / "secure", upstream.settings(), rewrites=False, keys=keys) as node:
        assert node.url.startswith("https://") and node.ask(TABLE, verify=bundle).status_code == 200
        node.url = node.url.replace("https", "http")
        with pytest.raises(requests.ConnectionError):
            node.ask(TABLE)
    with ProxyNode(None, tmp_path / "plain", upstream.settings(proxy_plain_http=True), rewrites=False, keys=keys) as node:
        assert node.url.startswith("http://") and node.ask(TABLE).status_code == 200
