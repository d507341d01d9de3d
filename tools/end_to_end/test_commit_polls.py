"""A node notices commits that bypass it without a writer's hint: by quick polls, by reads of unlisted files, and by the
loads that its catalog proxy relays. A query and a prefetch that meet fetch each byte once."""

import concurrent.futures
import contextlib
import pathlib
import uuid
from collections.abc import Iterator

import pytest

from lakehouse.catalog_proxy import ProxyNode
from lakehouse.client import Client, target, until
from lakehouse.cluster import Cluster
from lakehouse.endpoint import Endpoint
from lakehouse.handmade import File, Table, place
from lakehouse.node import Node
from lakehouse.recorder import Recorder
from lakehouse.scripted_catalog import ScriptedCatalog
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.watch import HINT_SECRET, catalog_status, heat, hint_at, known, wait_for_jobs, wait_until_warm

pytestmark = pytest.mark.usefixtures("needs_node")

# Several blocks, so that a fetch takes several requests.
FILE_BYTES = 5 << 20
# A regular poll comes at least 27 s after the previous one.
SECONDS_MAX = 20
DAY_MS = 24 * 3600 * 1000
LOAD = "/v1/namespaces/n/tables/t"


class Lake:
    """A table of one file, which is written beside the node."""

    def __init__(self, origin: Endpoint, catalog: ScriptedCatalog) -> None:
        self.catalog, self.table = catalog, Table(origin, f"s3://{OBJECT_BUCKET}/polls/{uuid.uuid4()}")
        self.item = {"name": "lake", "url": catalog.url}
        self.file = self.write()
        self.table.commit([self.file])
        self.publish()

    def write(self, name: str = "", body: bytes = bytes(FILE_BYTES)) -> File:
        return File(self.table.put(f"{self.table.location}/data/{name or uuid.uuid4()}.orc", body), len(body), 0, "ORC")

    def publish(self) -> None:
        self.catalog.put_table("n", "t", self.table.metadata_location, self.table.metadata)

    def compact(self, new: File) -> None:
        self.table.commit([new], removed=[self.file], operation="replace")
        self.file = new
        self.publish()

    def wait_until_warm(self, node: Node) -> None:
        until("the commit is noticed", lambda: known(node).get("t", {}).get("metadata_location") == self.table.metadata_location, SECONDS_MAX)
        wait_until_warm(node, {"t": self.table.metadata_location})

    def heat_up(self, node: Node) -> None:
        self.wait_until_warm(node)
        read(node, self.file.path)
        until("the read is counted", lambda: heat(node)["tables"], SECONDS_MAX)


@pytest.fixture()
def lake(origin: Endpoint) -> Iterator[Lake]:
    with ScriptedCatalog() as catalog:
        yield Lake(origin, catalog)


@contextlib.contextmanager
def running(proxy: Recorder, folder: pathlib.Path, item: dict, keys: dict | None = None) -> Iterator[Node]:
    node = Node(proxy.endpoint, folder, keys, catalogs=[item])
    try:
        yield node
    finally:
        proxy.lift()
        assert node.stop() == 0
        assert "panicked" not in node.text()


def read(node: Node, path: str) -> bytes:
    with contextlib.closing(Client(node.endpoint)) as client:
        response = client.get(target(place(path)[1]))
    assert response.status == 200
    return response.body


def fetched_bytes(proxy: Recorder, mark: int, file: File) -> int:
    request = ("GET", target(place(file.path)[1]))
    return sum(each["bytes_sent"] for each in proxy.since(mark) if (each["method"], each["path"]) == request)


def test_a_table_that_is_read_and_written_is_prefetched_without_a_hint(lake: Lake, proxy: Recorder, tmp_path: pathlib.Path) -> None:
    with running(proxy, tmp_path, lake.item) as node:
        lake.heat_up(node)
        until("it is polled again and again", lambda: len(lake.catalog.asked(LOAD)) >= 3, SECONDS_MAX)
        lake.compact(lake.write())
        lake.wait_until_warm(node)
        assert [job["origin_bytes"] for job in wait_for_jobs(node)] == [FILE_BYTES]


def test_a_read_of_an_unlisted_file_makes_all_members_notice_the_first_commit_in_a_day(lake: Lake, proxy: Recorder, tmp_path: pathlib.Path) -> None:
    lake.table.metadata["last-updated-ms"] -= DAY_MS
    with Cluster(proxy.endpoint, tmp_path, catalogs=[lake.item], shards=1) as cluster:
        reader, other = cluster.form("a", "b")
        lake.heat_up(reader)
        lake.wait_until_warm(other)
        lake.compact(lake.write())
        read(reader, lake.table.snapshots[-1]["manifest-list"])
        lake.wait_until_warm(reader)
        lake.wait_until_warm(other)


@pytest.mark.parametrize("first", ["query", "prefetch"])
@pytest.mark.parametrize("fault", [{"fault": "delay"}, {"fault": "stall", "after_bytes": 1000}], ids=["late head", "late body"])
def test_a_query_and_a_prefetch_that_meet_fetch_each_byte_once(first: str, fault: dict, lake: Lake, proxy: Recorder, tmp_path: pathlib.Path) -> None:
    item = lake.item | {"poll_interval": "1h", "hint_secret": HINT_SECRET}
    with running(proxy, tmp_path, item, {"origin.hedge": False}) as node, concurrent.futures.ThreadPoolExecutor() as pool:
        lake.heat_up(node)
        lake.compact(new := lake.write())
        mark = proxy.mark()
        proxy.play(fault | {"ms": 1000, "method": "GET", "prefix": target(place(new.path)[1])})
        steps = [lambda: read(node, new.path), lambda: hint_at(node, "t", namespace=["n"])]
        earlier, later = steps if first == "query" else steps[::-1]
        running_step = pool.submit(earlier)
        until("the file is being fetched", lambda: proxy.met()[0], SECONDS_MAX)
        later()
        running_step.result()
        lake.wait_until_warm(node)
        assert [job["failed"] for job in wait_for_jobs(node)] == [0]
        assert read(node, new.path) == bytes(FILE_BYTES)
        assert fetched_bytes(proxy, mark, new) == FILE_BYTES


def test_the_proxy_shows_a_recreated_table_only_when_its_old_files_are_no_longer_served(lake: Lake, origin: Endpoint, tmp_path: pathlib.Path) -> None:
    lake.compact(lake.write("same", b"old"))
    with ProxyNode(origin, tmp_path, lake.item | {"poll_interval": "1h"}, rewrites=False) as node:
        lake.wait_until_warm(node)
        assert read(node, lake.file.path) == b"old"
        lake.table = Table(origin, lake.table.location)
        lake.table.commit([lake.write("same", b"new")])
        lake.publish()
        lake.catalog.delay = 0.2
        assert node.ask(LOAD).json()["metadata"]["table-uuid"] == lake.table.identity
        assert read(node, lake.file.path) == b"new"


def test_a_load_through_the_proxy_is_a_hint_once_for_each_other_version(lake: Lake, origin: Endpoint, tmp_path: pathlib.Path) -> None:
    with ProxyNode(origin, tmp_path, lake.item | {"poll_interval": "1h"}, rewrites=False) as node:

        def hints_after(*statuses: int) -> int:
            assert tuple(node.ask(LOAD).status_code for _ in statuses) == statuses
            return catalog_status(node)["counts"]["hints_taken"]

        lake.wait_until_warm(node)
        assert hints_after(200) == 0
        lake.compact(lake.write())
        assert hints_after(200, 200) == 1
        lake.wait_until_warm(node)
        # The catalog hides the table from a caller that names another warehouse.
        assert [node.ask(LOAD.replace("/v1", "/v1/other")).status_code for _ in range(3)] == [404] * 3
        assert hints_after(200) == 2
        lake.compact(lake.write())
        assert hints_after(200) == 3
        lake.wait_until_warm(node)
        lake.catalog.drop_table("n", "t")
        assert hints_after(404) == 4
        until("the table is dropped", lambda: not known(node), SECONDS_MAX)
