"""Shares and pins on real nodes, by the bytes that the origin is asked for and by `/admin/shares`.

A neighbour that reads everything three times must evict no guaranteed or pinned data: in memory, on a device, across a reload
and a restart, and in a cluster.
"""

import concurrent.futures
import contextlib
import json
import os
import signal

import pytest

from lakehouse import device, tables, watch
from lakehouse.client import Client, until
from lakehouse.cluster import Cluster
from lakehouse.handmade import File, Table
from lakehouse.large_node.origin import BUCKET, Origin
from lakehouse.node import Node, configuration_text
from lakehouse.scripted_catalog import ScriptedCatalog

pytestmark = pytest.mark.usefixtures("needs_node")

MIB = 1 << 20
OBJECT_BYTES = 2 * MIB
SECONDS_MAX = 60
MEMORY = {"cache.block_bytes": "1MiB", "cache.data_bytes": "48MiB", "cache.immutable_globs": ["**.orc"], "cache.prefetch": False}
# A hedged request would count as a further fetch.
MEMORY["origin.hedge"] = False
# The dashboard's 16 MiB fit into the guarantee of the device, but not into that of the memory in front of it.
DEVICE = MEMORY | device.LEAST | {"disk.data_bytes": "96MiB", "disk.admission": "always"}
BY_PATH = {"name": "dashboards", "objects": [f"{BUCKET}/dashboard/**"], "guaranteed_percent": 50}
BY_TABLE = {"name": "dashboards", "tables": [f"lake.{tables.NAMESPACE}.dashboard"], "guaranteed_percent": 50}


class Lake:
    """A dashboard's files, and as many of a neighbour's as a test reads."""

    def __init__(self, origin, catalog, stack, folder):
        self.origin, self.catalog, self._stack, self._folder = origin, catalog, stack, folder
        self._files = 0
        self.dashboard = self.files("dashboard", 8)

    def files(self, table, count):
        self._files += count
        paths = [f"/{BUCKET}/{table}/data/{number}.orc" for number in range(self._files - count, self._files)]
        self.origin.add(paths, bytes(OBJECT_BYTES))
        return paths

    def node(self, keys, **options):
        if "disk.data_bytes" in keys:
            keys = keys | {"disk.path": self._folder}
        node = Node(self.origin.endpoint, self._folder, keys, **options)
        self._stack.callback(lambda: node.is_running() and node.stop())
        if "disk.path" in keys:
            until("the device is ready", lambda: device.is_recovered(node), SECONDS_MAX)
        return node

    def watched(self):
        """Makes the dashboard's files a table. Returns the catalog's settings."""
        self.table = Table(self.origin.endpoint, f"s3://{BUCKET}/dashboard")
        self.commit(self.dashboard)
        return {"name": "lake", "url": self.catalog.url, "poll_interval": "100ms"}

    def commit(self, added, removed=()):
        added, removed = ([File(f"s3:/{path}", OBJECT_BYTES, 1, form="ORC") for path in paths] for paths in (added, removed))
        self.table.commit(added, removed=removed, operation="overwrite" if removed else "append")
        self.catalog.put_table(tables.NAMESPACE, "dashboard", self.table.metadata_location, self.table.metadata)

    def read(self, node, paths):
        """Returns the bytes that the origin was asked for."""
        before = self.origin.requested_bytes(paths)
        with contextlib.closing(Client(node.endpoint)) as client:
            for path in paths:
                assert len(client.get(path).body) == OBJECT_BYTES
        return self.origin.requested_bytes(paths) - before

    def scan(self, node, count=96):
        """Reads each file three times, so that every policy takes it for hot."""
        paths = self.files("neighbour", count)
        for first in range(0, count, 8):
            self.read(node, 3 * paths[first : first + 8])

    def reload(self, node, shares=(), warm=()):
        """Replaces the rules. Returns the error, if they are refused."""
        path, counts = self._folder / "nilas.toml", lambda: [node.stats()["reload"][it] for it in ("succeeded", "failed")]
        before, kept = counts(), path.read_text().split("[[share]]")[0].split("[[warm]]")[0]
        draft = path.with_suffix(".new")
        draft.write_text(kept + configuration_text({"share": shares}, [], warm=warm))
        draft.replace(path)
        os.kill(node.pid, signal.SIGHUP)
        until("the node reloads", lambda: counts() != before, SECONDS_MAX)
        return node.stats()["reload"]["error"]


@pytest.fixture()
def lake(tmp_path):
    with contextlib.ExitStack() as stack:
        origin = Origin()
        stack.callback(origin.stop)
        yield Lake(origin, stack.enter_context(ScriptedCatalog()), stack, tmp_path)


def report(node):
    return json.loads(node.admin("/admin/shares"))


def until_held(node, tier, holds, name="dashboards"):
    def is_so():
        page = report(node)
        row = page["pinned"] if name == "pinned" else next(it for it in page["shares"] if it["name"] == name)
        return row[tier] and holds(row[tier]["used_bytes"])

    try:
        until(f"{name} holds as much as expected in {tier}", is_so, SECONDS_MAX)
    except AssertionError as error:
        error.add_note(f"{report(node)}\n{node.stats()['disk']}")
        raise


def all_of(paths):
    return lambda used_bytes: used_bytes >= len(paths) * OBJECT_BYTES


@pytest.mark.sample("s3-fifo")
@pytest.mark.parametrize("eviction", ["s3-fifo", "lru", "w-tinylfu"])
def test_a_neighbour_evicts_a_dashboard_only_without_a_guarantee(lake, eviction):
    node = lake.node(MEMORY | {"cache.eviction": eviction, "share": [BY_PATH]})
    unruled = lake.files("unruled", 2)
    lake.scan(node, 24)
    lake.read(node, lake.dashboard + unruled)
    lake.scan(node)
    assert lake.read(node, lake.dashboard) == 0
    assert lake.read(node, unruled) == 2 * OBJECT_BYTES


@pytest.mark.long
def test_cached_data_follows_rules_that_are_added_changed_and_removed(lake):
    node = lake.node(MEMORY)
    lake.read(node, lake.dashboard)
    assert lake.reload(node, [BY_PATH]) is None
    until_held(node, "memory", all_of(lake.dashboard))
    assert "add up to 110" in lake.reload(node, [BY_PATH, BY_PATH | {"name": "more", "guaranteed_percent": 60}])
    lake.scan(node)
    assert lake.read(node, lake.dashboard) == 0

    assert lake.reload(node, [BY_PATH | {"guaranteed_percent": 0, "max_percent": 20}]) is None
    max_bytes = report(node)["shares"][0]["memory"]["max_bytes"]
    assert 8 * MIB < max_bytes < 10 * MIB
    until_held(node, "memory", lambda used_bytes: 0 < used_bytes <= max_bytes)
    assert lake.reload(node) is None and report(node)["shares"] == []
    lake.scan(node)
    assert lake.read(node, lake.dashboard) == 8 * OBJECT_BYTES


@pytest.mark.parametrize("limit", [{"guaranteed_percent": 100}, {"max_percent": 0}], ids=["all guaranteed", "none allowed"])
def test_concurrent_readers_without_any_share_fetch_each_byte_about_once(lake, limit):
    table = "neighbour" if "max_percent" in limit else "dashboard"
    node = lake.node(MEMORY | {"share": [{"name": "extreme", "objects": [f"{BUCKET}/{table}/**"]} | limit]})
    lake.read(node, lake.files("dashboard", 24))
    jobs = [lake.files("neighbour", 8) for _ in range(8)]
    # The first GET of an unknown object asks for all of it. Without room, the node hangs up after one block and asks again.
    with contextlib.closing(Client(node.endpoint)) as client:
        assert all(client.ask("HEAD", path).status == 200 for paths in jobs for path in paths)
    with concurrent.futures.ThreadPoolExecutor(len(jobs)) as pool:
        fetched_bytes = sum(pool.map(lambda paths: lake.read(node, paths), jobs))
    assert fetched_bytes <= 1.5 * 64 * OBJECT_BYTES
    until_held(node, "memory", (lambda used_bytes: used_bytes == 0) if "max_percent" in limit else all_of(lake.dashboard), "extreme")


@pytest.mark.long
def test_a_maximum_confines_a_neighbour_in_both_tiers(lake):
    rule = {"name": "neighbour", "objects": [f"{BUCKET}/neighbour/**"], "max_percent": 25}
    node = lake.node(DEVICE | {"share": [rule]})
    device.until_written(node, lambda: lake.read(node, lake.dashboard), 3)
    lake.scan(node)
    assert lake.read(node, lake.dashboard) == 0
    for percent in (25, 5):
        assert lake.reload(node, [rule | {"max_percent": percent}]) is None
        (share,) = report(node)["shares"]
        until_held(node, "memory", lambda used_bytes, limit=share["memory"]["max_bytes"]: used_bytes <= limit, "neighbour")
        until_held(node, "disk", lambda used_bytes, limit=share["disk"]["max_bytes"]: limit / 2 < used_bytes <= limit, "neighbour")


@pytest.mark.sample("True")
@pytest.mark.parametrize("has_rule", [True, False])
def test_a_rule_that_is_new_at_a_restart_guards_a_table_on_the_device(lake, has_rule):
    catalogs = [lake.watched()]
    node = lake.node(DEVICE, catalogs=catalogs)
    # The node forgets a file that it has read before a table listed it.
    watch.wait_until_warm(node, {"dashboard": lake.table.metadata_location})
    device.until_written(node, lambda: lake.read(node, lake.dashboard), 3)
    node.stop()
    # The neighbour is there before the node has found out where the table lies.
    lake.origin.latency_seconds = 0.002
    node = lake.node(DEVICE | {"share": [BY_TABLE] if has_rule else []}, catalogs=catalogs)
    lake.scan(node)
    if has_rule:
        until_held(node, "disk", all_of(lake.dashboard))
        assert report(node)["shares"][0]["tables"] == 1
    written_bytes = node.stats()["disk"]["written_bytes"]
    until("the device is overwritten", lambda: lake.scan(node, 32) or node.stats()["disk"]["written_bytes"] > written_bytes + 192 * MIB, SECONDS_MAX)
    assert (lake.read(node, lake.dashboard) == 0) == has_rule


@pytest.mark.sample("memory")
@pytest.mark.parametrize("keys", [MEMORY, DEVICE], ids=["memory", "device"])
def test_a_pin_outlasts_reads_and_a_neighbour_and_ends_with_its_file_or_its_rule(lake, keys):
    tier = "disk" if keys is DEVICE else "memory"
    node = lake.node(keys, catalogs=[lake.watched()])
    watch.wait_until_warm(node, {"dashboard": lake.table.metadata_location})
    assert lake.reload(node, warm=[{"tables": ["*.dashboard"], "pin": True}]) is None
    until_held(node, tier, all_of(lake.dashboard), "pinned")
    watch.wait_for_jobs(node)
    lake.read(node, lake.dashboard)
    lake.scan(node)
    assert lake.origin.requested_bytes(lake.dashboard) == 8 * OBJECT_BYTES
    assert lake.read(node, lake.dashboard) == 0
    lake.commit(lake.files("dashboard", 1), removed=lake.dashboard)
    until_held(node, tier, lambda used_bytes: used_bytes == OBJECT_BYTES, "pinned")
    assert lake.reload(node) is None
    until_held(node, tier, lambda used_bytes: used_bytes == 0, "pinned")


@pytest.mark.sample("share")
@pytest.mark.parametrize("how", ["share", "pin"])
def test_every_member_of_a_cluster_keeps_its_part(lake, tmp_path, how):
    keys = MEMORY | {"share": [BY_TABLE] if how == "share" else []}
    warm = [{"tables": ["*.dashboard"], "pin": True}] if how == "pin" else []
    with Cluster(lake.origin.endpoint, tmp_path / "cluster", keys, catalogs=[lake.watched()], warm=warm) as cluster:
        members = cluster.form("a", "b")
        for member in members:
            watch.wait_until_warm(member, {"dashboard": lake.table.metadata_location})
            watch.wait_for_jobs(member)
        lake.read(members[0], lake.dashboard)
        for member in members:
            owned = [path for path in lake.dashboard if member.owner(path.split("/", 2)[2], BUCKET) == member.status()["name"]]
            until_held(member, "memory", all_of(owned), "dashboards" if how == "share" else "pinned")
            lake.scan(member, 64)
        assert [lake.read(member, lake.dashboard) for member in members] == [0, 0]
