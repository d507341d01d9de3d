"""`cache.prefetch`: the node fetches ahead of Parquet scans."""

import io
import random
import re
import uuid

import pyarrow
import pyarrow.parquet
import pytest

from lakehouse import engine, tables, watch
from lakehouse.client import Client, put, target, until
from lakehouse.cluster import Cluster
from lakehouse.node import NODE_ACCESS_KEY, NODE_SECRET_KEY
from lakehouse.recorder import reads_of_objects
from lakehouse.seaweed import OBJECT_BUCKET

pytestmark = pytest.mark.usefixtures("needs_node")

FILES = 3
ROW_GROUPS = 8
GROUP_ROWS = 40_000
FILE_ROWS = ROW_GROUPS * GROUP_ROWS
WAIT_SECONDS = 30
# The files are plain Parquet, which is prefetched only if a read of it can be a hit.
KEYS = {"cache.prefetch": True, "cache.mutable_ttl": "1h", "origin.hedge": False, "cache.write_allocate": "off"}


def rows(file, seed=0):
    rng = random.Random(file + seed)

    def noise():
        return pyarrow.Array.from_buffers(pyarrow.int64(), FILE_ROWS, [None, pyarrow.py_buffer(rng.randbytes(8 * FILE_ROWS))])

    return pyarrow.table({"id": range(file * FILE_ROWS, (file + 1) * FILE_ROWS), "a": noise(), "b": noise()})


def parquet(table):
    body = io.BytesIO()
    pyarrow.parquet.write_table(table, body, row_group_size=GROUP_ROWS, use_dictionary=False, compression="none")
    return body.getvalue()


class File:
    """A Parquet file, which is read as an engine would: its footer, and then the chunks of the column `a`."""

    def __init__(self, path, body):
        self.path, self.body = path, body
        footer = pyarrow.parquet.read_metadata(io.BytesIO(body))
        columns = [footer.row_group(group).column(1) for group in range(footer.num_row_groups)]
        starts = [column.dictionary_page_offset or column.data_page_offset for column in columns]
        self.chunks = [(start, start + it.total_compressed_size) for start, it in zip(starts, columns, strict=True)]

    def scan(self, node):
        client = Client(node.endpoint)
        for start, end in [(len(self.body) - 16384, len(self.body)), *self.chunks]:
            assert client.get(self.path, start, end - 1).body == self.body[start:end]
        client.close()

    def fetches_of_first_chunk(self, records):
        return self.fetches_of(self.chunks[0], records)

    def fetches_of(self, chunk, records):
        middle = sum(chunk) // 2
        ranges = [watch.range_of(it["range"], len(self.body)) for it in records if it["path"] == self.path and it["range"]]
        return sum(first <= middle <= last for first, last in ranges)


@pytest.fixture(scope="module")
def bodies():
    return [parquet(rows(file)) for file in range(FILES)]


@pytest.fixture()
def folder():
    return f"scans-{uuid.uuid4().hex}"


@pytest.fixture()
def files(origin, folder, bodies):
    for number, body in enumerate(bodies):
        put(origin, f"{folder}/{number}.parquet", body)
    return [File(target(folder, f"{number}.parquet"), body) for number, body in enumerate(bodies)]


def prefetched_bytes(node, kind=""):
    return float(re.search(rf"^nilas_scan_prefetch{kind}_bytes_total (\S+)", node.admin("/metrics"), re.MULTILINE)[1])


def earn_credit(node):
    """Misses elsewhere, so that the outcome does not depend on what the node spends its credit on first."""
    put(node.endpoint, "scans-credit/0.parquet", bytes(24 << 20))
    for method in ("HEAD", "GET"):
        assert Client(node.endpoint).ask(method, target("scans-credit/0.parquet")).status == 200


def scan_until_the_last_is_prefetched(node, proxy, files):
    earn_credit(node)
    mark = proxy.mark()
    for file in files[:-1]:
        file.scan(node)
    until("the next file is prefetched", lambda: files[-1].fetches_of_first_chunk(proxy.since(mark)), WAIT_SECONDS)
    return mark


def test_the_next_file_of_a_folder_is_fetched_before_it_is_opened(start_behind, proxy, files):
    node = start_behind(keys=KEYS)
    mark = scan_until_the_last_is_prefetched(node, proxy, files)
    files[-1].scan(node)
    assert files[-1].fetches_of_first_chunk(proxy.since(mark)) == 1
    until("the use is counted", lambda: 0 < prefetched_bytes(node, "_used") <= prefetched_bytes(node), WAIT_SECONDS)


def test_the_files_of_a_watched_table_are_fetched_in_the_order_of_its_manifests(start_behind, proxy, seaweed, origin):
    catalog = tables.open_catalog(seaweed, origin)
    catalog.create_namespace_if_not_exists("scans")
    table = catalog.create_table("scans.t", rows(0).schema, properties={"write.parquet.row-group-limit": GROUP_ROWS})
    for file in range(FILES):
        table.append(rows(file))
    paths = [task.file.file_path.removeprefix("s3:/") for task in table.scan().plan_files()]
    node = start_behind(keys=KEYS, catalogs=[watch.catalog_settings(seaweed, include=["scans.*"])])
    watch.wait_until_warm(node, {"t": table.metadata_location})
    mark = scan_until_the_last_is_prefetched(node, proxy, [File(it, Client(origin).get(it).body) for it in paths])
    assert not [it for it in proxy.since(mark) if "list-type" in (it["query"] or "")]
    catalog.drop_table("scans.t")
    catalog.drop_namespace("scans")


def test_a_file_that_is_replaced_after_its_prefetch_is_read_in_its_new_version(start_behind, proxy, folder, files):
    node = start_behind(keys=KEYS)
    scan_until_the_last_is_prefetched(node, proxy, files)
    body = parquet(rows(2, seed=7))
    put(node.endpoint, f"{folder}/2.parquet", body)
    File(files[2].path, body).scan(node)


def test_files_that_are_not_parquet_are_passed_over(start_behind, proxy, origin, folder, files):
    for name, body in {"empty": b"", "text": b"no footer here", "long": b"PAR1....\xff\xff\xff\x7fPAR1"}.items():
        put(origin, f"{folder}/1{name}.parquet", body)
    scan_until_the_last_is_prefetched(start_behind(keys=KEYS), proxy, files)


def test_a_scan_whose_reads_alternate_between_members_is_followed_by_the_owner(proxy, origin, folder, bodies, tmp_path):
    with Cluster(proxy.endpoint, tmp_path, KEYS) as cluster:
        owner, *others = cluster.form("a", "b", "c")
        key, mark = cluster.key_owned_by("a", folder, "parquet"), proxy.mark()
        put(origin, key, bodies[0])
        file = File(target(key), bodies[0])
        for number, (start, end) in enumerate([(len(file.body) - 16384, len(file.body)), *file.chunks[:-1]]):
            assert others[number % 2].ask("GET", key, {"Range": f"bytes={start}-{end - 1}"}).body == file.body[start:end]
        until("the owner has prefetched", lambda: prefetched_bytes(owner), WAIT_SECONDS)
        assert [prefetched_bytes(node) for node in others] == [0, 0]
        assert all(file.fetches_of(chunk, proxy.since(mark)) == 1 for chunk in file.chunks[:-1])


def test_a_clients_origin_key_is_used_only_within_its_prefixes(start_behind, proxy, origin, folder, bodies):
    """The origin would allow everything."""
    credential, prefixes = {"access_key": NODE_ACCESS_KEY, "secret_key": NODE_SECRET_KEY}, [f"{folder}/t=a/", "scans-credit/"]
    own = {"origin_access_key": origin.access_key, "origin_secret_key": origin.secret_key, "prefixes": prefixes}
    keys = [f"{folder}/t%3Da/0.parquet", f"{folder}/t%3Db/0.parquet", f"{folder}/t%3Da/1.parquet"]
    for key, body in zip(keys, bodies, strict=True):
        put(origin, key, body)
    first, foreign, second = (File(target(key), body) for key, body in zip(keys, bodies, strict=True))
    node = start_behind(keys=KEYS | {"origin.access_key": "unused"}, clients=[credential | own], has_own=False)
    earn_credit(node)
    mark = proxy.mark()
    first.scan(node)
    until("its next file is prefetched", lambda: second.fetches_of_first_chunk(proxy.since(mark)), WAIT_SECONDS)
    second.scan(node)
    node.stop()
    assert not foreign.fetches_of_first_chunk(proxy.since(mark))
    assert all("t%3Da%2F&" in it["query"] for it in proxy.since(mark) if "list-type" in (it["query"] or ""))


@pytest.mark.parametrize(
    "keys",
    [{"cache.prefetch": False}, {"origin.in_flight_requests_max": 1}, {"cache.mutable_ttl": "0s"}],
    ids=["off", "no-slot", "revalidated"],
)
def test_nothing_is_prefetched_if_that_is_off_or_would_hold_up_clients_or_add_requests(start_behind, proxy, files, keys):
    node, mark = start_behind(keys=KEYS | keys), proxy.mark()
    for file in files[:-1]:
        file.scan(node)
    assert prefetched_bytes(node) == 0
    assert {it["path"] for it in reads_of_objects(proxy.since(mark))} == {file.path for file in files[:-1]}


@pytest.mark.sample("all")
@pytest.mark.parametrize(
    "conditions",
    [["true"], [f"id = {key}" for key in range(5, FILES * FILE_ROWS, 3 * GROUP_ROWS)], [f"id < {9 * GROUP_ROWS}"]],
    ids=["all", "points", "range"],
)
@pytest.mark.usefixtures("files")
def test_duckdb_gets_the_same_rows_for_at_most_three_tenths_more_bytes(start_behind, proxy, folder, conditions):
    def run(prefetches):
        node, mark = start_behind(keys=KEYS | {"cache.prefetch": prefetches}), proxy.mark()
        with engine.connect_duckdb(node.endpoint) as connection:
            # The order of its requests decides how much is read ahead even without prefetch, so both runs need the same.
            connection.execute("SET threads = 1")
            query = f"SELECT count(*), sum(b) FROM 's3://{OBJECT_BUCKET}/{folder}/*.parquet' WHERE "
            results = [connection.execute(query + condition).fetchall() for condition in conditions]
        node.stop()
        return results, sum(it["bytes_sent"] for it in proxy.since(mark))

    (expected, needed_bytes), (results, sent_bytes) = run(False), run(True)
    assert results == expected
    assert sent_bytes <= 1.3 * needed_bytes
