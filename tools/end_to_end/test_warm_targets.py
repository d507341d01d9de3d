"""The counted targets of the prefetch after commits hold in a full cache: in memory and with a device, on one node and
on three. Each new file is prefetched once, although the members learn of the commit at different times."""

import contextlib
import itertools
import uuid

import pytest

from lakehouse import device, handmade, watch
from lakehouse.client import Client, until
from lakehouse.cluster import NODE_KEYS, Cluster
from lakehouse.day.measures import AFTER_COMMIT_MAX
from lakehouse.day.sides import FULL_SHARE_MIN
from lakehouse.large_node.origin import BUCKET, Origin
from lakehouse.large_node.testbed import MIB, metric
from lakehouse.node import Node
from lakehouse.scripted_catalog import ScriptedCatalog
from lakehouse.stream_reader import ColumnarFile

pytestmark = [pytest.mark.usefixtures("needs_node"), pytest.mark.long]

SECONDS_MAX = 60
CACHE_MIB = 96
MEMORY = {
    "server.pin": False,
    "cluster.peer_timeout": NODE_KEYS["cluster.peer_timeout"],
    "cache.data_bytes": f"{CACHE_MIB}MiB",
    "cache.metadata_bytes": "24MiB",
    # A hedged request is a second fetch.
    "origin.hedge": False,
}
# The memory is smaller than the hot columns of a table.
DEVICE = MEMORY | {
    "cache.data_bytes": "16MiB",
    "disk.data_bytes": f"{CACHE_MIB}MiB",
    "disk.metadata_bytes": "32MiB",
    "disk.mapping_bytes": "16MiB",
}
FILLER = bytes(4 * MIB)
UNREAD_QUERIES_MAX = 3
FOOTER_BYTES_MAX = 72 << 10


class Lake:
    """A table and its nodes. A query reads a quarter of each file's columns, and spreads its requests over the nodes."""

    def __init__(self, origin, catalog, nodes):
        self.origin, self.catalog, self.nodes = origin, catalog, nodes
        self.table = handmade.Table(origin.endpoint, f"s3://{BUCKET}/t", is_partitioned=True)
        self.columnar = ColumnarFile(columns=8, row_groups=2, chunk_bytes=MIB // 2)
        self.hot = [range(*self.columnar.span(group, 1, 2)) for group in range(2)]
        self.footer = range(len(self.columnar.body) - self.columnar.footer.serialized_size - 8, len(self.columnar.body))
        self.hot_bytes = sum(map(len, self.hot))
        self.live = []
        self._turns = itertools.cycle(nodes)

    def fill(self, resource):
        """With objects that were read twice."""
        label = f'{{resource="{resource}",shard="0"}}'
        for node in self.nodes:
            for _ in range(CACHE_MIB * MIB // len(FILLER) + 4):
                path = f"/{BUCKET}/other/data/{uuid.uuid4()}.orc"
                self.origin.add([path], FILLER)
                for _ in range(2):
                    self._get(node, path, range(len(FILLER)), FILLER)
        for node in self.nodes:
            used, ceiling = (metric(node, f"nilas_{name}_bytes{label}") for name in ("used", "ceiling"))
            assert used >= FULL_SHARE_MIN * ceiling

    def files(self, count, day):
        return [self._file(self.columnar.body, "PARQUET", handmade.DATA, day) for _ in range(count)]

    def deletes(self, day):
        return self._file(FILLER[:100_000], "ORC", handmade.POSITION_DELETES, day)

    def commit(self, operation, added, removed=()):
        """Waits for every node's prefetch."""
        self.table.commit(*([it] for it in added), removed=removed, operation=operation)
        self.live = [it for it in self.live if it not in removed] + added
        self.catalog.put_table("n", "t", self.table.metadata_location, self.table.metadata)
        watch.hint_at(self.nodes[0], "t", namespace=["n"])
        for node in self.nodes:
            watch.wait_until_warm(node, {"t": self.table.metadata_location})
            watch.wait_for_jobs(node)

    def query(self):
        for file in self.live:
            is_data = file.content == handmade.DATA
            for part in [self.footer, *self.hot] if is_data else [range(file.size_bytes)]:
                self._get(next(self._turns), path_of(file), part, self.columnar.body if is_data else FILLER)

    def fetched_bytes(self, files):
        return self.origin.requested_bytes(map(path_of, files))

    def _file(self, body, form, content, day):
        file = handmade.File(f"{self.table.location}/data/{uuid.uuid4()}.{form.lower()}", len(body), 1, form, content, str(day))
        if twin := next((it for it in self.origin.objects.values() if it.size_bytes == len(body)), None):
            self.origin.objects[path_of(file)] = twin
        else:
            self.origin.add([path_of(file)], body)
        return file

    def _get(self, node, path, part, body):
        with contextlib.closing(Client(node.endpoint)) as client:
            assert client.get(path, part.start, part.stop - 1).body == body[part.start : part.stop]


def path_of(file):
    return file.path.removeprefix("s3:/")


@pytest.fixture(params=["memory-1", "device-1", "memory-3", "device-3"])
def lake(request, tmp_path):
    tier, members = request.param.split("-")
    with contextlib.ExitStack() as stack:
        origin, catalog = Origin(), stack.enter_context(ScriptedCatalog())
        stack.callback(origin.stop)
        watched = {"name": "lake", "url": catalog.url, "poll_interval": "1h", "hint_secret": watch.HINT_SECRET}
        # The cluster's usual test settings would make every file immutable for an hour.
        cluster = stack.enter_context(Cluster(origin.endpoint, tmp_path, dict.fromkeys(NODE_KEYS), shards=1, catalogs=[watched]))
        nodes = []
        for name in "abc"[: int(members)]:
            (tmp_path / name).mkdir()
            settings = DEVICE | {"disk.path": tmp_path / name} if tier == "device" else MEMORY
            if members == "1":
                alone = {key: value for key, value in settings.items() if not key.startswith("cluster.")}
                nodes.append(Node(origin.endpoint, tmp_path / name, alone, shards=1, catalogs=[watched]))
                stack.callback(nodes[-1].stop)
            else:
                nodes.append(cluster.start(name, settings))
        if members != "1":
            cluster.form()
        if tier == "device":
            until("the devices are ready", lambda: all(map(device.is_recovered, nodes)), SECONDS_MAX)
        lake = Lake(origin, catalog, nodes)
        lake.fill("disk_data" if tier == "device" else "data")
        # So that the requests of several members overlap.
        origin.latency_seconds = 0.03
        lake.commit("append", lake.files(10, day=1))
        for _ in range(3):
            lake.query()
        yield lake


def test_the_first_query_after_each_kind_of_commit_finds_its_columns_which_were_fetched_once(lake):
    def check(operation, added, removed=()):
        lake.commit(operation, added, removed)
        prefetched_bytes = lake.fetched_bytes(added)
        lake.query()
        hot_bytes = sum(lake.hot_bytes if it.content == handmade.DATA else it.size_bytes for it in added)
        assert lake.fetched_bytes(added) - prefetched_bytes <= AFTER_COMMIT_MAX * hot_bytes, operation
        # Beside the columns, a prefetch takes the end of the file, and whole sectors.
        assert hot_bytes <= prefetched_bytes <= 1.3 * hot_bytes, operation
        for file in added:
            requested = sorted(lake.origin.requested[path_of(file)], key=lambda it: it.start)
            parts = [it for it in requested if it.stop < file.size_bytes]
            assert len(requested) - len(parts) == 1, (operation, requested)
            assert all(one.stop <= other.start for one, other in itertools.pairwise(parts)), (operation, parts)

    check("append", lake.files(1, day=2))
    check("append", lake.files(1, day=2))
    check("overwrite", [*lake.files(1, day=2), lake.deletes(day=2)])
    check("overwrite", lake.files(2, day=1), lake.live[:2])
    check("replace", lake.files(3, day=2), [it for it in lake.live if it.partition == "2"])
    check("overwrite", lake.files(10, day=1), [it for it in lake.live if it.partition == "1"])


def test_a_hundred_commits_between_two_queries_cost_at_most_three_queries(lake):
    query_bytes, unread = len(lake.live) * (lake.hot_bytes + len(lake.footer)), []
    for _ in range(100):
        unread += lake.files(1, day=1)
        lake.commit("overwrite", unread[-1:], lake.live[:1])
    # Every file's footer is warmed, like the table's other metadata.
    prefetched = [it for it in unread if lake.fetched_bytes([it]) >= lake.hot_bytes]
    others = [lake.origin.requested[path_of(it)] for it in unread if it not in prefetched]
    assert [it for it in others if sum(map(len, it)) > FOOTER_BYTES_MAX] == []
    assert 2 * query_bytes < lake.fetched_bytes(prefetched) <= UNREAD_QUERIES_MAX * query_bytes
    lake.query()
    lake.commit("overwrite", new := lake.files(1, day=1), lake.live[:1])
    assert lake.fetched_bytes(new) >= lake.hot_bytes, "a query starts the prefetch again"
