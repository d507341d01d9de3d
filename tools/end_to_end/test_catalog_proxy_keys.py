"""The catalog proxy gives a caller its earlier vended key again, so that the node's permits for that key keep applying."""

import contextlib
import itertools
import json
import pathlib
import time
from collections.abc import Callable, Iterator, Mapping
from typing import Any

import pyiceberg.catalog
import pytest
import requests

from lakehouse.catalog_proxy import TABLES, CallerCatalog, ProxyNode
from lakehouse.client import until
from lakehouse.cluster import Cluster
from lakehouse.policy_bucket import BUCKET, Key
from lakehouse.process import free_ports
from lakehouse.vending_lake import DELEGATION, Lake, attach_duckdb, read

SECONDS_MAX = 30
EXPIRY = "s3.session-token-expires-at-ms"
# A hedged request would be counted twice.
UNHEDGED = {"origin.hedge": False}

Start = Callable[..., ProxyNode]


@pytest.fixture()
def lake() -> Iterator[Lake]:
    with Lake() as lake:
        yield lake


@pytest.fixture()
def start(lake: Lake, tmp_path: pathlib.Path) -> Iterator[Start]:
    def start(keys: Mapping[str, object] | None = None, **item: object) -> ProxyNode:
        node: ProxyNode = stack.enter_context(ProxyNode(lake.bucket.endpoint, tmp_path, lake.settings(**item), keys=keys))
        lake.wait_until_warm(node)
        return node

    with contextlib.ExitStack() as stack:
        yield start


def load(url: str, caller: str = "alice", table: str = "t") -> requests.Response:
    headers = {"Authorization": f"Bearer {caller}", DELEGATION: "vended-credentials"}
    return requests.get(f"{url}{TABLES}/{table}", headers=headers, timeout=SECONDS_MAX)


def session(url: str, caller: str = "alice", table: str = "t") -> dict[str, str]:
    config: dict[str, str] = load(url, caller, table).json()["storage-credentials"][0]["config"]
    return config


def new_grant(lake: Lake, prefix: str = "t", seconds: float = 3600, settings: Mapping[str, str] | None = None) -> dict[str, Any]:
    config = lake.bucket.add(Key(("t/",), expires=time.time() + seconds)).properties() | dict(settings or {})
    return {"storage-credentials": [{"prefix": f"s3://{BUCKET}/{prefix}", "config": config}]}


def test_repeated_queries_of_100_callers_make_no_origin_request(lake: Lake, start: Start) -> None:
    files, callers = lake.add_table("t", files=2), [f"caller-{number}" for number in range(100)]
    node = start(UNHEDGED)

    def query_as_each() -> int:
        mark = len(lake.bucket.seen)
        for caller in callers:
            own = session(node.url, caller)
            assert {read(node.endpoint, own, name).status for name in files} == {200}
        return len(lake.bucket.seen) - mark

    query_as_each()
    checks = [(each.access, each.name) for each in lake.bucket.of_clients()]
    assert len(checks) == len(set(checks)) == len(callers) * len(files)
    assert query_as_each() == 0
    assert len([each for each in lake.requests if each.bearer in callers]) == 2 * len(callers)


def test_repeated_queries_of_duckdb_and_pyiceberg_make_no_origin_request(lake: Lake, start: Start) -> None:
    lake.add_table("t", files=3)
    node = start()
    for is_repeated in (False, True):
        mark = len(lake.bucket.seen)
        with attach_duckdb(node.url, node.endpoint) as connection:
            connection.execute("DROP SECRET data")
            assert connection.execute("SELECT sum(n) FROM lake.db.t").fetchall() == [(3,)]
        catalog = pyiceberg.catalog.load_catalog("proxied", uri=node.url, token="python")
        assert catalog.load_table("db.t").scan().to_arrow().num_rows == 3
        assert (not lake.bucket.seen[mark:]) == is_repeated, lake.bucket.seen[mark:]


def test_an_earlier_key_keeps_its_permits_at_every_member_of_a_cluster(lake: Lake, tmp_path: pathlib.Path) -> None:
    files = lake.add_table("t", files=6)
    *ports, port = free_ports(3)
    proxy = lake.settings(proxy_listen=f"127.0.0.1:{port}", proxy_s3_endpoint=f"http://127.0.0.1:{ports[0]}")
    with Cluster(lake.bucket.endpoint, tmp_path, UNHEDGED | {"auth.session_secret": "5d0c" * 8}, catalogs=[lake.settings()]) as cluster:
        cluster.start("a", catalogs=[proxy], ports=ports)
        cluster.form("b", "c")
        for node in cluster:
            lake.wait_until_warm(node)
        for node in cluster:
            own = session(f"http://127.0.0.1:{port}")
            assert {read(node.endpoint, own, name).status for name in files} == {200}
            assert sorted(each.name for each in lake.bucket.of_clients()) == sorted(files)


def test_a_key_that_is_denied_one_partition_reads_only_the_others(lake: Lake, start: Start) -> None:
    lake.add_table("t")
    table = lake.tables["t"]
    regions = {region: [f"region={region}/{number}.parquet" for number in range(3)] for region in ("eu", "us")}
    written = [table.data(name, [(1, region)]) for region, names in regions.items() for name in names]
    lake.put_table("db", "t", table.commit(written), table.metadata)

    def vend(_: str, headers: Mapping[str, str]) -> dict[str, Any]:
        denied = ("t/data/region=us/",) if headers.get("authorization") == "Bearer analyst" else ()
        return {"storage-credentials": [{"prefix": table.location, "config": lake.bucket.add(Key(("t/",), denied)).properties()}]}

    lake.access = vend
    node = start()
    for caller, expected in [("administrator", {"eu": {200}, "us": {200}}), ("analyst", {"eu": {200}, "us": {403}})] * 2:
        own = session(node.url, caller)
        assert {region: {read(node.endpoint, own, f"t/data/{name}").status for name in names} for region, names in regions.items()} == expected


def test_a_key_stays_with_its_caller_and_table_across_a_commit(lake: Lake, start: Start) -> None:
    lake.add_table("t")
    table = lake.tables["t"]
    # Nothing but the name tells it from the first.
    lake.put_table("db", "twin", table.metadata_location, table.metadata)
    lake.access = lambda *_: new_grant(lake)
    node, loads = start(), list(itertools.product(["alice", "bob"], ["t", "twin"]))
    first = [session(node.url, *each) for each in loads]
    assert len({each["s3.session-token"] for each in first}) == len(loads)
    before = load(node.url)
    assert load(node.url).headers["ETag"] == before.headers["ETag"]
    lake.put_table("db", "t", table.commit([table.data("new.parquet", [(1, "t")])]), table.metadata)
    assert load(node.url).json() == before.json() | {"metadata-location": table.metadata_location, "metadata": table.metadata}
    assert [session(node.url, *each) for each in loads] == first


def test_a_key_is_not_given_again_after_a_refusal_or_for_another_grant(lake: Lake, start: Start) -> None:
    lake.add_table("t")
    node, table = start(), lake.tables["t"]
    usual = lake.access = lambda *_: new_grant(lake)
    changes: dict[str, Callable[..., dict[str, Any] | int]] = {
        "refused": lambda *_: 403,
        "no key": lambda *_: {},
        "prefix": lambda *_: new_grant(lake, prefix="t/data/"),
        "lifetime": lambda *_: new_grant(lake, seconds=600),
        "unknown lifetime": lambda *_: new_grant(lake, settings={EXPIRY: ""}),
        "endpoint": lambda *_: new_grant(lake, settings={"s3.endpoint": lake.bucket.url}),
        "configuration": lambda *_: new_grant(lake) | {"config": {"s3.sse.type": "kms"}},
        "restrictions": lambda *_: new_grant(lake) | {"read-restrictions": {"required-row-filter": False}},
    }
    for caller, change in changes.items():
        token = session(node.url, caller)["s3.session-token"]
        assert token in load(node.url, caller).text
        for access in (change, usual):
            lake.access = access
            response = load(node.url, caller)
            assert token not in response.text, caller
            assert response.status_code == (403 if access is changes["refused"] else 200)
    for fields in ({"table-uuid": "created again"}, {"properties": {"write.data.path": f"s3://{BUCKET}/elsewhere"}}):
        lake.put_table("db", "t", table.metadata_location, table.metadata)
        earlier = session(node.url)
        lake.put_table("db", "t", table.metadata_location, table.metadata | fields)
        assert session(node.url) != earlier, fields


@pytest.mark.sample("authorisation_ttl-no ETag")
@pytest.mark.parametrize("has_etag", [False, True], ids=["no ETag", "ETag"])
@pytest.mark.parametrize(("ttl", "key_seconds"), [("2s", 3600), ("1h", 4)], ids=["authorisation_ttl", "half of its life"])
def test_a_key_is_given_again_for_a_limited_time(lake: Lake, tmp_path: pathlib.Path, has_etag: bool, ttl: str, key_seconds: int) -> None:
    limit_seconds = 2
    with CallerCatalog() as upstream:
        upstream.lend = lambda *_: new_grant(lake, seconds=key_seconds)["storage-credentials"]
        keys = {"cache.authorisation_ttl": ttl}
        with ProxyNode(lake.bucket.endpoint, tmp_path, upstream.settings(), keys=keys) as node:

            def is_replaced() -> bool:
                if not has_etag:
                    # The ETag of the cached response no longer matches.
                    upstream.commit(location=f"s3://{BUCKET}/t")
                began = time.time()
                is_same = session(node.url) == first
                assert not is_same or began < received + limit_seconds
                return not is_same

            upstream.commit(location=f"s3://{BUCKET}/t")
            sent, first, received = time.time(), session(node.url), time.time()
            until("the key is replaced", is_replaced, SECONDS_MAX)
            assert time.time() > sent + limit_seconds - 0.01
            assert (304 in upstream.statuses()) == has_etag


def test_no_key_is_given_again_without_an_authorisation_ttl(lake: Lake, start: Start) -> None:
    lake.add_table("t")
    node = start({"cache.authorisation_ttl": "0s"})
    assert session(node.url) != session(node.url)


def test_a_key_is_not_given_again_if_the_catalog_forbids_storing_it(lake: Lake, start: Start) -> None:
    lake.add_table("t")
    node, table = start(), lake.tables["t"]
    for _ in range(2):
        body = {"metadata-location": table.metadata_location, "metadata": table.metadata} | new_grant(lake)
        lake.play(f"{TABLES}/t", body=json.dumps(body).encode(), headers={"Cache-Control": "no-store"}, times=1)
    assert session(node.url) != session(node.url)


def test_the_keys_of_the_least_recent_callers_are_forgotten_when_memory_is_full(lake: Lake, start: Start) -> None:
    lake.add_table("t")
    lake.access = lambda *_: new_grant(lake, settings={"padding": "x" * 20_000})
    node = start(proxy_memory_bytes="1MiB")
    idle, busy = session(node.url, "idle"), session(node.url, "busy")
    for number in range(10):
        assert load(node.url, f"caller-{number}").ok and session(node.url, "busy") == busy
    assert session(node.url, "idle") != idle
