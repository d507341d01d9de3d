"""When the catalog contradicts the cache, the cache yields: paths that are written again beside the node, in tables that
are recreated, restored, registered again or discovered late. Also prefetch where the catalog shows only one snapshot."""

import contextlib
import gzip
import json
import uuid

import pyarrow
import pytest

from lakehouse import tables
from lakehouse.catalog_proxy import TABLES, CallerCatalog, ProxyNode
from lakehouse.client import Client, target, until
from lakehouse.device import LEAST, Device, is_recovered, until_nothing_is_written
from lakehouse.endpoint import Endpoint
from lakehouse.handmade import FILE_ID, File, Table, parquet, place
from lakehouse.http_service import HttpService
from lakehouse.node import Node
from lakehouse.recorder import reads_of_objects
from lakehouse.scripted_catalog import ScriptedCatalog
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.watch import (
    HINT_SECRET,
    catalog_settings,
    catalog_status,
    heat,
    hint_at,
    known,
    page,
    range_of,
    wait_for,
    wait_for_jobs,
)

pytestmark = pytest.mark.usefixtures("needs_node")

SECONDS_MAX = 20
# The files of the first two have the same size.
OLD, NEW, LONGER = [(1, "old")], [(2, "new")], [(n, "longer") for n in range(50)]
WRITTEN_AT, TWO_SECONDS_LATER = "Thu, 01 Jan 2026 00:00:00 GMT", "Thu, 01 Jan 2026 00:00:02 GMT"


class Numbered(Table):
    """A table whose documents are called vN.metadata.json."""

    def write_metadata(self):
        super().write_metadata()
        body = json.dumps(self.metadata).encode()
        name = f"v{self.number}{'.gz' if self.is_gzip else ''}.metadata.json"
        self.metadata_location = self.put(f"{self.location}/metadata/{name}", gzip.compress(body) if self.is_gzip else body)
        return self.metadata_location


class Lake:
    """A catalog, and the node that watches it and polls only on a hint."""

    def __init__(self, origin, catalog, settings=None):
        self.origin, self.catalog, self.node = origin, catalog, None
        self.settings = [settings or {"name": "lake", "url": catalog.url, "poll_interval": "1h", "hint_secret": HINT_SECRET}]

    def table(self, rows, like=None, kind=Numbered, **options):
        """A table of one file, in a new location or in that of another table."""
        table = kind(self.origin, like.location if like else f"s3://{OBJECT_BUCKET}/reused/{uuid.uuid4().hex}", **options)
        table.commit([table.data("x.parquet", rows)])
        return table

    def publish(self, table, name=None):
        """Points the catalog at a table, and waits until the node has read and warmed that."""
        name = name or name_of(table)
        before = known(self.node).get(name, {}).get("read_at")
        self.catalog.put_table("n", name, table.metadata_location, table.metadata)
        hint_at(self.node, name, namespace=["n"])
        self.wait_until_read(name, before)

    def wait_until_read(self, name, before=None):
        def is_read(now):
            table = now.get(name)
            return table and table["read_at"] != before and table["state"] == "warm" and table["warmth"]["history_warm"]

        wait_for(self.node, is_read, SECONDS_MAX)

    def get(self, path, endpoint=None):
        with contextlib.closing(Client(endpoint or self.node.endpoint)) as client:
            response = client.get(target(place(path)[1]))
        assert response.status == 200, path
        return response.body

    def stale(self, paths):
        """Reads paths through the node, and returns those that differ from the origin."""
        return [path for path in paths if self.get(path) != self.get(path, self.origin)]


def name_of(table):
    return table.location.rpartition("/")[2]


def wait_until_listed(node):
    until("it has listed the catalog", lambda: catalog_status(node)["listing"]["at"], SECONDS_MAX)


def started(origin, start_behind, ttl):
    with ScriptedCatalog() as catalog:
        lake = Lake(origin, catalog)
        lake.node = start_behind(catalogs=lake.settings, keys={"cache.mutable_ttl": ttl})
        wait_until_listed(lake.node)
        yield lake


@pytest.fixture(scope="module")
def lake(origin, start_behind):
    """Nothing expires here, so only the catalog can make the node revalidate."""
    yield from started(origin, start_behind, "1h")


@pytest.fixture(scope="module")
def eager(origin, start_behind):
    """Every read of a mutable object is revalidated here."""
    yield from started(origin, start_behind, "0s")


@pytest.mark.parametrize("is_gzip", [False, True], ids=["plain", "gzip"])
def test_a_table_that_is_recreated_at_the_same_metadata_location_is_followed(is_gzip, lake):
    old = lake.table(OLD, is_gzip=is_gzip)
    lake.publish(old)
    assert lake.stale(old.paths()) == []
    new = lake.table(NEW, like=old, is_gzip=is_gzip)
    assert new.metadata_location == old.metadata_location
    lake.publish(new)
    assert lake.stale(new.paths()) == []


def test_a_table_that_is_recreated_in_a_real_catalog_is_followed_although_its_documents_have_empty_etags(
    seaweed, origin, start_behind
):
    catalog, name = tables.open_catalog(seaweed, origin), "reused.t"
    catalog.create_namespace_if_not_exists("reused")
    lake = Lake(origin, None, catalog_settings(seaweed, include=[name]))
    lake.node = start_behind(catalogs=lake.settings)
    for number in range(4):
        rows, before = pyarrow.table({"n": [number]}), known(lake.node).get("t", {}).get("read_at")
        if number:
            catalog.drop_table(name)
        table = catalog.create_table(name, rows.schema)
        table.append(rows)
        hint_at(lake.node, "t", namespace=["reused"])
        snapshot = table.metadata.current_snapshot_id
        wait_for(lake.node, lambda now, it=snapshot: now.get("t", {}).get("snapshot_id") == it, SECONDS_MAX)
        lake.wait_until_read("t", before)
        served = lake.node.endpoint.boto3().get_object(**dict(zip(("Bucket", "Key"), place(table.metadata_location))))
        assert json.load(served["Body"])["current-snapshot-id"] == snapshot
    catalog.drop_table(name)
    catalog.drop_namespace("reused")


class UntaggedOrigin(HttpService):
    """An origin whose objects all have an empty ETag and were all written in the same second. That second lasts until
    `date` is changed."""

    def __init__(self):
        self.objects, self.reads, self.date = {}, [], WRITTEN_AT
        super().__init__(self._respond)
        self.endpoint = Endpoint(self.server_port, "origin-access", "origin-secret")

    def _respond(self, request):
        if request.method == "PUT":
            self.objects[request.path] = request.body
            return 200, {}, b""
        if request.path not in self.objects:
            return 404, {}, b""
        self.reads.append((request.method, request.path))
        body, headers = self.objects[request.path], {"etag": '""', "last-modified": WRITTEN_AT, "date": self.date}
        if "range" not in request.headers:
            return 200, headers, body
        first, last = range_of(request.headers["range"], len(body))
        part = body[first : last + 1]
        return 206, headers | {"content-range": f"bytes {first}-{first + len(part) - 1}/{len(body)}"}, part


@pytest.fixture()
def untagged():
    with UntaggedOrigin() as origin:
        yield origin


@pytest.mark.parametrize("history", ["replaced", "dropped first", "discovered late"])
def test_a_table_that_is_recreated_within_a_second_is_followed_without_etags(history, untagged, tmp_path):
    with ScriptedCatalog() as catalog:
        lake = Lake(untagged.endpoint, catalog)
        lake.node = Node(untagged.endpoint, tmp_path, catalogs=lake.settings, keys={"cache.mutable_ttl": "1h"})
        try:
            wait_until_listed(lake.node)
            old = lake.table(OLD)
            if history != "discovered late":
                lake.publish(old)
            assert lake.stale(old.paths()) == []
            if history == "dropped first":
                catalog.drop_table("n", name_of(old))
                hint_at(lake.node, name_of(old), namespace=["n"])
                until("its files have left the index", lambda: page(lake.node)["index"]["files"] == 0, SECONDS_MAX)
            document = lake.get(old.metadata_location, untagged.endpoint)
            new = lake.table(NEW, like=old)
            assert len(lake.get(new.metadata_location, untagged.endpoint)) == len(document)
            lake.publish(new)
            assert lake.stale(new.paths()) == []
        finally:
            lake.node.stop()


def test_an_object_without_an_etag_is_fetched_again_until_its_modification_time_is_final(untagged, tmp_path):
    node = Node(untagged.endpoint, tmp_path, keys={"cache.mutable_ttl": "0s"})
    try:
        with contextlib.closing(Client(node.endpoint)) as client:
            for body, date in [(b"old", WRITTEN_AT), (b"new", WRITTEN_AT), (b"now", TWO_SECONDS_LATER)]:
                untagged.objects[target("plain")], untagged.date = body, date
                assert client.get(target("plain")).body == body
            untagged.reads.clear()
            assert client.get(target("plain")).body == b"now"
            assert untagged.reads == [("HEAD", target("plain"))]
    finally:
        node.stop()


def test_an_immutable_object_without_an_etag_stays_cached_when_its_checksums_are_read_and_after_a_restart(untagged, tmp_path):
    device = Device(untagged, tmp_path, "auto", keys=LEAST | {"cache.immutable_globs": ["**.metadata.json"]})
    path = target("t/metadata/v1.metadata.json")
    untagged.objects[path] = b"document"
    for _ in range(2):
        with device.node() as node, contextlib.closing(Client(node.endpoint)) as client:
            until("the device is recovered", lambda: is_recovered(node), SECONDS_MAX)
            for headers in ({"Range": "bytes=0-7"}, {"x-amz-checksum-mode": "ENABLED"}):
                assert client.ask("GET", path, headers).body == b"document"
    assert untagged.reads.count(("GET", path)) == 1


def test_another_snapshot_with_the_same_uuid_and_location_is_followed_even_if_manifest_names_are_reused(lake):
    old = lake.table(OLD)
    lake.publish(old)
    assert lake.stale(old.paths()) == []
    new = Numbered(lake.origin, old.location)
    new.identity = old.identity
    new.commit([new.data("x.parquet", NEW), added := new.data("y.parquet", NEW)])
    assert set(new.paths()) == {*old.paths(), added.path}
    lake.publish(new)
    assert lake.stale(new.paths()) == []
    assert shown(lake, added.path)["bytes"] == added.size_bytes


def shown(lake, path):
    bucket, key = place(path)
    return json.loads(lake.node.admin(f"/admin/tables/file?bucket={bucket}&key={key}"))


def test_a_manifest_to_which_a_new_list_gives_another_length_is_read_again(lake):
    table = lake.table(OLD)
    lake.publish(table)
    twin = Numbered(lake.origin, table.location)
    twin.identity = table.identity
    twin.commit([twin.data("x.parquet", NEW), added := twin.data("y.parquet", NEW)])
    table.manifests = twin.manifests
    table.commit([table.data("z.parquet", NEW)])
    lake.publish(table)
    assert lake.stale(table.paths()) == []
    assert shown(lake, added.path)["bytes"] == added.size_bytes


def test_a_table_that_takes_over_the_files_of_another_under_a_new_name_is_followed(lake):
    old = lake.table(OLD)
    lake.publish(old)
    assert lake.stale(old.paths()) == []
    new = lake.table(NEW, like=old)
    lake.publish(new, name=f"{name_of(new)}_again")
    assert lake.stale(new.paths()) == []


@pytest.mark.parametrize("rows", [NEW, LONGER], ids=["same size", "other size"])
def test_a_file_that_is_registered_again_or_rolled_back_is_revalidated_and_no_other(rows, lake, proxy):
    table = lake.table(OLD)
    table.commit([file := table.data("again.parquet", OLD)])
    before = table.current
    lake.publish(table)
    assert lake.stale(table.paths()) == []
    mark = proxy.mark()
    table.commit([again := table.data("again.parquet", rows)], removed=[file], operation="overwrite")
    lake.publish(table)
    assert lake.stale(table.paths()) == []
    assert shown(lake, file.path)["bytes"] == again.size_bytes
    table.data("again.parquet", OLD)
    table.roll_back(before)
    lake.publish(table)
    assert lake.stale(table.paths()) == []
    assert shown(lake, file.path)["bytes"] == file.size_bytes
    assert not [each for each in proxy.since(mark) if each["path"].endswith("/x.parquet")]


def test_delete_files_and_statistics_that_are_registered_again_are_revalidated(lake):
    table = lake.table(LONGER)
    data = f"{table.location}/data/x.parquet"
    table.commit([deletes := table.position_deletes("d.parquet", [(data, 0)])], operation="delete")
    table.add_statistics("s.stats")
    table.write_metadata()
    lake.publish(table)
    assert lake.stale(table.paths()) == []
    table.commit([table.position_deletes("d.parquet", [(data, 1), (data, 2)])], removed=[deletes], operation="delete")
    table.statistics.clear()
    table.add_statistics("s.stats", b"a larger sketch")
    table.write_metadata()
    lake.publish(table)
    assert lake.stale(table.paths()) == []


def test_a_wrong_size_in_a_manifest_costs_no_further_requests(eager, proxy):
    table = eager.table(OLD)
    path = table.put(f"{table.location}/data/wrong.orc", b"twelve bytes")
    table.commit([File(path, 99, 1, "ORC")])
    eager.publish(table)
    eager.get(path)
    mark = proxy.mark()
    assert eager.stale(table.paths()) == []
    assert reads_of_objects(proxy.since(mark)) == []


def read_until_immutable(lake, proxy, path):
    def is_hit():
        mark = proxy.mark()
        lake.get(path)
        return not reads_of_objects(proxy.since(mark))

    until("it is immutable by its name", is_hit, SECONDS_MAX)


def test_files_that_were_read_before_their_table_was_discovered_follow_the_catalog(eager, proxy):
    eager.publish(eager.table(OLD))
    other = eager.table(OLD)
    table = eager.table(OLD, properties={"write.data.path": f"{other.location}/data"})
    unlisted = [table.data(f"job-{FILE_ID}.parquet", OLD).path, other.data(f"job-{FILE_ID}.parquet", OLD).path]
    unlisted.append(table.put(f"{table.location}/metadata/job-{FILE_ID}.avro", b"old"))
    listed = table.put(f"{table.location}/data/listed-{FILE_ID}.orc", b"old")
    for path in (*unlisted, listed):
        read_until_immutable(eager, proxy, path)
    table.commit([File(table.put(listed, b"new"), 3, 1, "ORC")])
    eager.publish(table)
    for body in (parquet(NEW), parquet(LONGER)):
        for path in unlisted:
            table.put(path, body)
        assert eager.stale([*unlisted, listed]) == []


@pytest.mark.parametrize("name", ["v1.metadata.json", "v1.gz.metadata.json", "v12.metadata.json.gz"])
def test_numbered_metadata_of_an_unwatched_table_is_mutable(name, eager):
    table = Table(eager.origin, f"s3://{OBJECT_BUCKET}/reused/{uuid.uuid4().hex}")
    for body in (b"old", b"new"):
        assert eager.get(table.put(f"{table.location}/metadata/{name}", body)) == body


def test_what_changed_while_the_node_was_stopped_is_revalidated_and_nothing_else(origin, proxy, tmp_path):
    device = Device(proxy, tmp_path, "auto", keys=LEAST)
    with ScriptedCatalog() as catalog:
        lake = Lake(origin, catalog)

        @contextlib.contextmanager
        def running(current):
            for table in current:
                catalog.put_table("n", name_of(table), table.metadata_location, table.metadata)
            with device.node(catalogs=lake.settings) as lake.node:
                until("the device is recovered", lambda: is_recovered(lake.node), SECONDS_MAX)
                for table in current:
                    lake.wait_until_read(name_of(table))
                assert [lake.stale(table.paths()) for table in current] == [[]] * len(current)
                yield

        same, numbered, named, rewritten = lake.table(OLD), lake.table(OLD), lake.table(OLD, kind=Table), lake.table(OLD)
        rewritten.commit([file := rewritten.data("again.parquet", OLD)])
        with running([same, numbered, named, rewritten]):
            until_nothing_is_written(lake.node)
        rewritten.commit([rewritten.data("again.parquet", LONGER)], removed=[file], operation="overwrite")
        changed = [lake.table(NEW, like=numbered), lake.table(NEW, like=named, kind=Table), rewritten]
        mark = proxy.mark()
        with running([same, *changed]):
            assert not [each for each in proxy.since(mark) if name_of(same) in each["path"]]


@pytest.mark.parametrize("last_news", ["listing", "missing named table", "empty listing"])
def test_a_file_that_left_its_table_while_the_node_was_stopped_is_dropped_whatever_is_learned_last(last_news, origin, proxy, tmp_path):
    device = Device(proxy, tmp_path, "auto", keys={**LEAST, "cache.mutable_ttl": "0s"})
    with ScriptedCatalog() as catalog:
        lake = Lake(origin, catalog)
        table = lake.table(OLD)
        # Outside the table's folders, only the whole catalog can show that no table lists the file.
        outside = table.put(f"{table.location}-outside/x.parquet", body := parquet(OLD))
        table.commit([File(outside, len(body), len(OLD))])
        if last_news != "empty listing":
            lake.settings[0]["include"] = [f"n.{name_of(table)}"]
        with device.node(catalogs=lake.settings) as lake.node:
            lake.publish(table)
            assert lake.stale([outside]) == []
            until_nothing_is_written(lake.node)
        bucket, key = place(outside)
        origin.boto3().delete_object(Bucket=bucket, Key=key)
        if last_news == "listing":
            table = lake.table(NEW, like=table)
            catalog.put_table("n", name_of(table), table.metadata_location, table.metadata)
        else:
            catalog.drop_table("n", name_of(table))
        catalog.play("*/tables/*" if last_news == "missing named table" else "/v1/namespaces", delay=1)
        with device.node(catalogs=lake.settings) as node, contextlib.closing(Client(node.endpoint)) as client:
            until("the device is recovered", lambda: is_recovered(node), SECONDS_MAX)
            until("the deleted file is not served", lambda: client.ask("GET", target(key)).status == 404, SECONDS_MAX)


def test_the_catalog_proxy_shows_a_table_that_changed_at_the_same_metadata_location(tmp_path):
    with CallerCatalog() as upstream:
        settings = upstream.settings()
        with ProxyNode(None, tmp_path / "node", settings, rewrites=False, keys={"origin.path": tmp_path}) as node:
            etag = None
            for identity, snapshot in [("a", 1), ("b", 1), ("b", 2)]:
                metadata = {"location": "s3://lake/t", "table-uuid": identity, "current-snapshot-id": snapshot}
                upstream.put_table("db", "t", "s3://lake/t/metadata/v2.metadata.json", metadata)
                response = node.ask(f"{TABLES}/t", headers={"If-None-Match": etag})
                assert (response.status_code, response.json()["metadata"]) == (200, metadata)
                etag = response.headers["ETag"]


@pytest.mark.parametrize("is_last", [True, False], ids=["compaction", "compaction, then append"])
def test_a_compaction_is_prefetched_when_the_catalog_shows_one_snapshot_without_its_parent(is_last, lake, proxy):
    table = Table(lake.origin, f"s3://{OBJECT_BUCKET}/reused/{uuid.uuid4().hex}")

    def file(name):
        return File(table.put(f"{table.location}/data/{name}.orc", bytes(100_000)), 100_000, 10, "ORC")

    def publish_as_nessie():
        snapshot = {name: value for name, value in table.snapshots[-1].items() if name != "parent-snapshot-id"}
        table.snapshots = [snapshot]
        table.write_metadata()
        lake.publish(table)

    def is_cached(file):
        mark = proxy.mark()
        lake.get(file.path)
        return not reads_of_objects(proxy.since(mark))

    table.commit([old := file("old")])
    publish_as_nessie()
    for _ in range(3):
        lake.get(old.path)
    query = f"?table=n.{name_of(table)}"
    until("it is hot", lambda: any(each["partitions"] for each in heat(lake.node, query)["tables"]), SECONDS_MAX)
    table.commit([new := file("new")], removed=[old], operation="replace")
    if not is_last:
        table.commit([appended := file("appended")])
    publish_as_nessie()
    wait_for_jobs(lake.node)
    assert is_cached(new)
    assert is_last or is_cached(appended)
