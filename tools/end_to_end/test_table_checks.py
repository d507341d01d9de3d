"""Checks by table (docs/SEMANTICS.md#checks-by-table): what a new key costs, and that it reads only what the origin allows."""

import collections
import concurrent.futures
import contextlib
import dataclasses
import posixpath
import random
import secrets
import time

import pyiceberg.catalog
import pytest
import requests

from lakehouse import watch
from lakehouse.catalog_proxy import TABLES, ProxyNode
from lakehouse.cli import admin, nilas
from lakehouse.client import until
from lakehouse.cluster import Cluster
from lakehouse.handmade import place
from lakehouse.policy_bucket import BUCKET, Key
from lakehouse.process import free_ports
from lakehouse.vending_lake import DELEGATION, Lake, attach_duckdb, read

FILES = 60
QUIET = {"cache.prefetch": False, "origin.hedge": False, "server.pin": False}


@pytest.fixture()
def lake():
    with Lake() as lake:
        yield lake


@pytest.fixture()
def start(lake, tmp_path):
    """Starts a node or a cluster, and returns the URL of a catalog proxy and the nodes."""

    def start(keys=None, members=1, **options):
        keys, origin = QUIET | {"cache.table_checks": "vended"} | (keys or {}), lake.bucket.endpoint
        if members == 1:
            node = stack.enter_context(ProxyNode(origin, tmp_path, lake.settings(proxy_ttl="0s"), keys=keys, **options))
            url, nodes = node.url, [node]
        else:
            *ports, port = free_ports(3)
            proxy = lake.settings(proxy_listen=f"127.0.0.1:{port}", proxy_s3_endpoint=f"http://127.0.0.1:{ports[0]}", proxy_ttl="0s")
            keys |= {"auth.session_secret": "5d0c" * 8}
            cluster = stack.enter_context(Cluster(origin, tmp_path, keys, catalogs=[lake.settings()], **options))
            cluster.start("a", catalogs=[proxy], ports=ports)
            cluster.form(*"bcd"[: members - 1])
            url, nodes = f"http://127.0.0.1:{port}", list(cluster)
        for node in nodes:
            lake.wait_until_warm(node)
        return url, nodes

    with contextlib.ExitStack() as stack:
        yield start


def session(lake, url, table, key, prefix=None):
    """The session that the proxy makes of `key`, if the catalog vends it for `prefix` or else in the table's `config`."""
    config = key.properties()
    lake.access = lambda *_: {"storage-credentials": [{"prefix": prefix, "config": config}]} if prefix else {"config": config}
    # A new caller, because a known one would get its earlier key.
    headers = {DELEGATION: "vended-credentials", "Authorization": f"Bearer {secrets.token_hex(8)}"}
    loaded = requests.get(f"{url}{TABLES}/{table}", headers=headers).json()
    return loaded["storage-credentials"][0]["config"] if prefix else loaded["config"]


def with_duckdb(url, node):
    with attach_duckdb(url, node.endpoint, token=secrets.token_hex(8)) as connection:
        connection.execute("DROP SECRET data; SET threads = 8")
        return connection.execute("SELECT sum(n) FROM lake.db.t").fetchone()[0]


def with_pyiceberg(url, _):
    catalog = pyiceberg.catalog.load_catalog("proxied", uri=url, token=secrets.token_hex(8))
    return sum(catalog.load_table("db.t").scan().to_arrow()["n"].to_pylist())


@pytest.mark.sample("with_duckdb-1")
@pytest.mark.parametrize(("query", "members"), [(with_duckdb, 1), (with_pyiceberg, 1), (with_duckdb, 3)])
def test_a_warm_query_with_a_new_vended_key_costs_two_origin_requests_on_each_node(lake, start, query, members):
    lake.add_table("t", files=FILES)
    url, nodes = start(members=members)
    assert query(url, nodes[0]) == FILES
    for _ in range(2):
        mark, keys = len(lake.bucket.seen), set(lake.bucket.keys)
        assert query(url, nodes[0]) == FILES
        seen = lake.bucket.seen[mark:]
        print(f"{len(seen)} origin requests")
        assert 2 <= len(seen) <= 2 * members and not keys & {each.access for each in seen}, seen


def test_readers_that_arrive_together_share_one_check_and_a_refused_key_reads_nothing(lake, start):
    files = lake.add_table("t", files=24)
    url, [node] = start()
    assert all(read(node.endpoint, session(lake, url, "t", lake.bucket.add(Key(("t/",)))), name).status == 200 for name in files)
    respond = lake.bucket.respond
    lake.bucket.respond = lambda request: time.sleep(0.1) or respond(request)
    for key, status, cost in [(lake.bucket.add(Key(("t/",))), 200, 1), (Key(("t/",)), 403, len(files))]:
        own, mark = session(lake, url, "t", key), len(lake.bucket.seen)
        with concurrent.futures.ThreadPoolExecutor(len(files)) as pool:
            assert {each.status for each in pool.map(lambda name, own=own: read(node.endpoint, own, name), files)} == {status}
        assert len(lake.bucket.of_clients(mark)) == cost


@pytest.mark.parametrize(("checks", "of_vended", "of_configured"), [("none", 403, 403), ("vended", 200, 403), ("all", 200, 200)])
def test_a_rule_for_one_file_lapses_only_for_keys_that_are_checked_by_table(lake, tmp_path, checks, of_vended, of_configured):
    first, denied, *_ = files = lake.add_table("t", files=3)
    vended, configured = (lake.bucket.add(Key(("t/",), (denied,), token=token)) for token in ("token", None))
    client = {"access_key": "c", "secret_key": "c-secret", "origin_access_key": configured.access, "origin_secret_key": configured.secret}
    keys = QUIET | {"cache.table_checks": checks, "auth.anonymous": "relay"}
    with ProxyNode(lake.bucket.endpoint, tmp_path, lake.settings(), keys=keys, clients=[client]) as node:
        lake.wait_until_warm(node)
        for own, status in [(session(lake, node.url, "t", vended), of_vended), ({"s3.access-key-id": "c", "s3.secret-access-key": "c-secret"}, of_configured)]:
            assert [read(node.endpoint, own, name).status for name in (first, denied)] == [200, status]
        lake.bucket.public.add(first)
        assert [requests.get(f"{node.endpoint.url}/{BUCKET}/{name}").status_code for name in files] == [200, 403, 403]


@pytest.mark.parametrize("event", ["policy", "purge", "refusal"])
def test_a_permission_ends_at_once_when_the_node_learns_of_a_change(lake, start, event):
    first, second, third = lake.add_table("t", files=3)
    url, [node] = start()
    key = lake.bucket.add(Key(("t/",)))
    own, s3 = session(lake, url, "t", key), node.endpoint.boto3()
    assert read(node.endpoint, own, first).status == 200
    lake.bucket.revoke(key)
    if event == "policy":
        s3.put_bucket_policy(Bucket=BUCKET, Policy="{}")
    elif event == "purge":
        nilas("purge", f"s3://{BUCKET}/t/", admin(node))
    else:
        s3.put_object(Bucket=BUCKET, Key=third, Body=lake.bucket.objects[third])
        assert read(node.endpoint, own, third, "DELETE").status == 403
        assert read(node.endpoint, own, third).status == 403
    ended = [second] if event == "refusal" else [second, first]
    for name in ended:
        s3.get_object(Bucket=BUCKET, Key=name)["Body"].read()
    assert [read(node.endpoint, own, name).status for name in ended] == [403] * len(ended)


def test_a_key_from_the_tables_own_properties_is_checked_for_each_file(lake, start):
    first, second = lake.add_table("t", files=2)
    url, [node] = start()
    lake.bucket.public.add(first)
    stranger, table = lake.bucket.add(Key(("elsewhere/",))), lake.tables["t"]
    lake.put_table("db", "copy", table.metadata_location, table.metadata | {"properties": stranger.properties()})
    own = session(lake, url, "copy", stranger)
    assert [read(node.endpoint, own, name).status for name in (first, second)] == [200, 403]


TTL_SECONDS = 1
# A response may reach the node this long after the origin has decided it.
DELAY_SECONDS_MAX = 1
# Siblings whose names begin alike, tables within others and around them, and a top folder that is called `data`.
FOLDERS = ["a", "a2", "a/inner", "a/data/nested", "b/t", "b", "data/x", "data/y", "é +%"]


@dataclasses.dataclass
class Holder:
    """A session. `prefixes` are those that the catalog named, and the table's folders."""

    key: Key
    properties: dict
    prefixes: tuple
    location: str
    # The key as it was before any revocation.
    rights: Key


class Comparison:
    """Random sessions, reads, moves and revocations. Each response of a node is compared with the origin's own."""

    def __init__(self, lake, url, nodes, seed, is_by_table):
        self.lake, self.bucket, self.url, self.nodes, self.random = lake, lake.bucket, url, nodes, random.Random(seed)
        self.holders, self.outcomes, self.is_by_table = [], collections.Counter(), is_by_table

    def load(self):
        choose, name = self.random.choice, self.random.choice(sorted(self.lake.tables))
        location = place(self.lake.tables[name].location)[1]
        other = choose(FOLDERS)
        below = tuple(f"{each}/" for each in FOLDERS if each.startswith(f"{location}/"))
        allowed, denied = choose([
            *[((f"{location}/",), ())] * 3,
            ((f"{location}/",), below),
            ((location,), ()),
            ((f"{location}/metadata/",), ()),
            # The catalog's claim is false: the key is another table's, or is good for nothing.
            ((f"{other}/",), ()),
            (("nothing/",), ()),
        ])
        key = Key(allowed, denied, choose([time.time() + 0.5, *[time.time() + 3600] * 3]), may_list=choose([True, False]))
        if self.random.random() < 0.9:
            self.bucket.add(key)
        # The stated expiry may be later than the true one.
        stated = dataclasses.replace(key, expires=choose([key.expires, time.time() + 3600]))
        prefix = choose([None, location, f"{location}/", "", f"{other}/"])
        properties = session(self.lake, self.url, name, stated, None if prefix is None else f"s3://{BUCKET}/{prefix}")
        prefixes = ("",) if prefix is None else (prefix,)
        self.holders = [*self.holders[-11:], Holder(key, properties, prefixes, f"{location}/", dataclasses.replace(key))]

    def move(self):
        """The old files stay in the table, and old sessions stay in use."""
        name = self.random.choice(sorted(self.lake.tables))
        table = self.lake.tables[name]
        table.location = f"s3://{BUCKET}/{self.random.choice(['moved', 'a/moved', 'a/data/moved'])}/{name}"
        file = table.data(f"{self.random.getrandbits(32)}.parquet", [(1, name)])
        self.lake.put_table("db", name, table.commit([file]), table.metadata)
        for node in self.nodes:
            watch.hint_at(node, name, namespace=["db"])

    def revoke(self):
        key = self.random.choice(self.holders).key
        if self.random.random() < 0.5:
            self.bucket.revoke(key)
        else:
            key.allowed = ()

    def read(self):
        holder, node = self.random.choice(self.holders), self.random.choice(self.nodes)
        names = sorted(self.bucket.objects)
        near = [name for name in names if name.startswith(self.random.choice([(holder.location,), holder.key.allowed]))]
        name = self.random.choice(near if near and self.random.random() < 0.7 else names)
        upwards = "../" * (holder.location.count("/") + 1)
        odd = [f"{holder.location}data/{upwards}{name}", f"{holder.location}data/{upwards.replace('.', '%2e')}{name}", f"{name}.missing"]
        if self.random.random() < 0.15:
            name = self.random.choice(odd)
            # Another client has cached it under that name.
            read(node.endpoint, {"s3.access-key-id": node.endpoint.access_key, "s3.secret-access-key": node.endpoint.secret_key}, name)
        began, mark, before = time.time(), len(self.bucket.seen), self.bucket.read(holder.key, name)
        told = read(node.endpoint, holder.properties, name)
        asked = [each for each in self.bucket.seen[mark:] if each.access == holder.key.access]
        # The key may expire meanwhile.
        expected = [(status, body if status == 200 else None) for status, _, body in (before, self.bucket.read(holder.key, name))]
        if (told.status, told.body if told.status == 200 else None) in expected:
            is_first = not self.allowed_since(holder, 0, name.__eq__)
            self.outcomes["by table" if told.status == 200 and is_first and not asked else str(told.status)] += 1
        else:
            self.outcomes[self.explain(holder, name, told, began)] += 1

    def allowed_since(self, holder, since, matches):
        seen = (each for each in self.bucket.seen if each.access == holder.key.access and each.time >= since)
        return any(each.status < 400 and matches(each.name) for each in seen)

    def explain(self, holder, name, told, began):
        """Which of the manual's differences this is."""
        if told.code == "ExpiredToken" and int(holder.properties["s3.session-token-expires-at-ms"]) <= time.time() * 1000:
            return "session expired"
        is_within = all(each.startswith(holder.prefixes) for each in (name, posixpath.normpath(name)))
        if told.code == "AccessDenied" and b"scope" in told.body and not is_within:
            return "outside the prefix"
        folder = innermost_folder(name)

        def is_sibling(other):
            return other == name or (self.is_by_table and ".." not in name and folder and innermost_folder(other) == folder)

        is_recent = self.allowed_since(holder, began - TTL_SECONDS - DELAY_SECONDS_MAX, is_sibling)
        context = (holder, name, told.status, told.body[:300], self.bucket.read(holder.key, name)[0])
        path = posixpath.normpath(name)
        assert told.status == 200 and is_recent and (holder.rights.covers(path) or path in self.bucket.public), context
        assert told.body == self.bucket.objects[path], context
        return "revoked recently"


def innermost_folder(name):
    parts = name.split("/")[:-1]
    return next((parts[:end] for end in range(len(parts), 0, -1) if parts[end - 1] in ("data", "metadata")), None)


CASES = [("vended", 1, 1), ("all", 1, 2), ("none", 1, 3), ("vended", 3, 4)]
LONG_CASES = [pytest.param(checks, members, seed + 10 * turn, marks=pytest.mark.long) for checks, members, seed in CASES for turn in range(1, 6)]


@pytest.mark.sample("vended-1-1")
@pytest.mark.parametrize(("checks", "members", "seed"), CASES + LONG_CASES)
def test_every_response_is_the_origins_own_or_differs_as_the_manual_says(lake, start, checks, members, seed):
    for number, folder in enumerate(FOLDERS):
        lake.add_table(f"t{number}", folder, files=4)
    # Files of no table, some of them public.
    for name in ("data/loose.parquet", "a/README", "a/data/README", "b/t/metadata/version-hint.text"):
        lake.bucket.objects[name] = name.encode()
    lake.bucket.public = {"a/README", "a/data/README", "b/t/metadata/version-hint.text"}
    ttl = f"{TTL_SECONDS}s"
    keys = {"cache.table_checks": checks, "cache.authorisation_ttl": ttl, "cache.mutable_ttl": ttl}
    run = Comparison(lake, *start(keys, members), seed, checks != "none")
    run.load()
    for step in run.random.choices([run.read, run.load, run.revoke, run.move], [200, 12, 3, 1], k=1500):
        step()
    print(dict(run.outcomes))
    assert all(run.outcomes[each] for each in ("200", "403", "404", "outside the prefix")), run.outcomes
    assert bool(run.outcomes["by table"]) == (checks != "none"), run.outcomes

    # Reading on does not prolong a permission.
    key, table = lake.bucket.add(Key(("",))), lake.tables["t0"]
    own, name = session(lake, run.url, "t0", key), place(table.manifest_list)[1]
    assert {read(node.endpoint, own, name).status for node in run.nodes} == {200}
    lake.bucket.revoke(key)
    until("the key is refused", lambda: {read(node.endpoint, own, name).status for node in run.nodes} == {403}, 30)
