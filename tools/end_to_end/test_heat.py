"""The heat ledger and what is done with it, on handmade tables of a scripted catalog: what is counted, what outlives
the node, what is prefetched and how fast, and what becomes of the files that were replaced."""

import concurrent.futures
import dataclasses
import functools
import io
import json
import random
import subprocess
import time
import uuid

import pyarrow.parquet
import pyiceberg.table.statistics
import pytest

from lakehouse import compaction, engine, tables
from lakehouse.client import Client, put, target, until
from lakehouse.device import kill
from lakehouse.handmade import POSITION_DELETES, File, Table, parquet, place, puffin
from lakehouse.manifest import FIELDS
from lakehouse.node import NO_PREFETCH, Node
from lakehouse.recorder import BINARIES
from lakehouse.scripted_catalog import ScriptedCatalog
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.stream_reader import ColumnarFile, open_stream
from lakehouse.watch import (
    HINT_SECRET,
    catalog_settings,
    heat,
    hint_at,
    jobs,
    order,
    wait_for_jobs,
    wait_until_warm,
)

pytestmark = pytest.mark.usefixtures("needs_node")

MIB = 1 << 20
SECONDS_MAX = 60


class Lake:
    """One table, its catalog, and the node that watches it now."""

    def __init__(self, origin, proxy, catalog, folder):
        self.table = Table(origin, f"s3://{OBJECT_BUCKET}/heat/{uuid.uuid4()}", is_partitioned=True)
        self.proxy, self.catalog, self.folder, self.node = proxy, catalog, folder, None

    def file(self, size_bytes=MIB, partition="hot", form="ORC", body=None):
        """A data file; the node reads nothing into ORC or Avro, so any bytes do."""
        body = body or bytes(size_bytes)
        path = self.table.put(f"{self.table.location}/data/{uuid.uuid4()}.{form.lower()}", body)
        return File(path, len(body), 0, form, partition=partition)

    def start(self, **keys):
        """A new node; `__` in a key's name is a dot."""
        settings = {"name": "lake", "url": self.catalog.url, "poll_interval": "1h", "hint_secret": HINT_SECRET}
        keys = {name.replace("__", "."): value for name, value in keys.items()}
        self.node = Node(self.proxy.endpoint, self.folder / str(uuid.uuid4()), NO_PREFETCH | keys, catalogs=[settings])
        wait_until_warm(self.node, {"t": self.table.metadata_location})
        return self.node

    def commit(self, *added, removed=(), operation=None):
        self.table.commit(added, removed=removed, operation=operation or ("replace" if removed else "append"))
        self.tell()
        return added[0]

    def tell(self):
        self.catalog.put_table("n", "t", self.table.metadata_location, self.table.metadata)
        if self.node:
            hint_at(self.node, "t", namespace=["n"])
            wait_until_warm(self.node, {"t": self.table.metadata_location})

    def read(self, file, *extent, times=1):
        """Reads a file, or from a first to a last byte of it; how many bytes the origin sent for that."""
        client, mark = Client(self.node.endpoint), self.proxy.mark()
        for _ in range(times):
            assert client.get(target(place(file.path)[1]), *extent).status in (200, 206)
        client.close()
        return sum(each["bytes_sent"] for each in self.fetches(file, mark))

    def fetches(self, file, mark):
        path = target(place(file.path)[1])
        return [each for each in self.proxy.since(mark) if (each["method"], each["path"]) == ("GET", path)]

    def heat(self):
        return heat(self.node, "?table=n.t")["tables"][0]

    def metric(self, name):
        lines = self.node.admin("/metrics").splitlines()
        return next(float(line.split()[1]) for line in lines if line.startswith(f"nilas_{name} "))


@pytest.fixture()
def lake(origin, proxy, tmp_path):
    with ScriptedCatalog() as catalog:
        lake = Lake(origin, proxy, catalog, tmp_path)
        yield lake
        proxy.lift()
        assert lake.node.stop() == 0 and "panicked" not in lake.node.text()


@functools.cache
def two_columns(has_ids=True, is_reversed=False):
    """A Parquet file, and the first and last byte of its column `n`."""
    chance = random.Random(1)
    step = -1 if is_reversed else 1
    rows = [(chance.getrandbits(62), chance.randbytes(16).hex())[::step] for _ in range(40_000)]
    body = parquet(rows, FIELDS[::step], use_dictionary=False)
    if not has_ids:
        rows, sink = pyarrow.parquet.read_table(io.BytesIO(body)).to_pydict(), io.BytesIO()
        pyarrow.parquet.write_table(pyarrow.table(rows), sink, use_dictionary=False)
        body = sink.getvalue()
    chunk = pyarrow.parquet.read_metadata(io.BytesIO(body)).row_group(0).column(int(is_reversed))
    return body, (chunk.data_page_offset, chunk.data_page_offset + chunk.total_compressed_size - 1)


def nilas(node, *arguments):
    command = [BINARIES / "nilas", *arguments, "--admin", f"http://127.0.0.1:{node.admin_port}"]
    return subprocess.run(command, capture_output=True, text=True, timeout=SECONDS_MAX)


@pytest.mark.parametrize("has_ids", [True, False], ids=["field ids", "name mapping"])
def test_reads_are_counted_by_partition_and_column_and_shown_with_what_is_resident(has_ids, lake):
    lake.table.properties["schema.name-mapping.default"] = json.dumps([{"field-id": 1, "names": ["n"]}])
    body, (first, last) = two_columns(has_ids)
    hot, cold = (lake.file(partition=each, form="PARQUET", body=body) for each in ("hot", "cold"))
    lake.commit(hot, cold)
    node, size = lake.start(heat__half_life="1000h"), last + 1 - first
    assert heat(node)["tables"] == [], "the node's own reads are no heat"
    lake.read(hot, first, last, times=3)
    lake.read(cold, len(body) - 50_000, len(body) - 1)
    until("it is counted", lambda: lake.heat()["requests"] == 3, SECONDS_MAX)
    told = lake.heat()
    assert [each["name"] for each in told["partitions"]] == ["kind=hot"], "a look for a footer is no heat"
    counted = {"bytes": pytest.approx(3 * size, rel=1e-3), "requests": 3}
    assert told["columns"] == [{"name": "n", "field_id": 1, **counted, "size_bytes": 2 * size, "resident_bytes": size}]
    shown = nilas(node, "heat").stdout
    assert "partition kind=hot" in shown and shown.splitlines()[3].endswith("50 %"), shown
    assert "no watched catalog has a table" in nilas(node, "heat", "n.other &").stderr
    assert "limit (1 to" in nilas(node, "heat", "--limit", "0").stderr

    def top_shows_the_table():
        lake.read(hot, first, last)
        return f"  {told['name']}\n" in nilas(node, "top", "-n1", "-d100ms").stdout

    until("nilas top shows the table", top_shows_the_table, SECONDS_MAX)


@pytest.mark.parametrize("is_last", [False, True])
def test_a_read_from_a_column_to_the_end_of_the_file_is_no_look_for_its_footer(is_last, lake):
    body, (first, _) = two_columns(is_reversed=is_last)
    file = lake.commit(lake.file(form="PARQUET", body=body))
    lake.start()
    until("its footer is in the index", lambda: lake.heat()["size_bytes"] < len(body), SECONDS_MAX)
    lake.read(file, first, "")
    assert {each["name"] for each in lake.heat()["columns"]} == ({"n"} if is_last else {"n", "kind"})


@pytest.mark.parametrize("is_cached", [False, True])
def test_a_reader_that_hangs_up_heats_only_its_columns(is_cached, lake):
    columnar = ColumnarFile(columns=8, row_groups=1, chunk_bytes=2 * MIB)
    body, (start, end) = columnar.body, columnar.span(0, 1, 2)
    file = lake.commit(lake.file(form="PARQUET", body=body, partition="hot"))
    node, path = lake.start(cache__prefetch=True), target(place(file.path)[1])
    until("its footer is in the index", lambda: lake.heat()["size_bytes"] < len(body), SECONDS_MAX)
    if is_cached:
        order(node, "/admin/tables/warm", {"table": "n.t"})
        wait_for_jobs(node)
    with open_stream(node, path, f"bytes={start}-") as response:
        assert response.read(end - start) == body[start:end]
    until("it is counted", lambda: lake.heat()["requests"] > 0, SECONDS_MAX)
    assert {each["field_id"] for each in lake.heat()["columns"]} == {2, 3}


def test_a_prefetch_outlasts_an_outage_and_brings_what_it_has_room_for(lake, proxy):
    old, new = lake.commit(lake.file(8 * MIB)), lake.file(20 * MIB)
    node = lake.start(cache__data_bytes="32MiB")
    lake.read(old)
    proxy.play({"fault": "reset", "prefix": target(place(new.path)[1])})
    lake.commit(new, removed=[old])
    until("the prefetch meets the outage", lambda: proxy.met()[0], SECONDS_MAX)
    time.sleep(2)
    proxy.lift()
    (job,) = wait_for_jobs(node)
    assert (job["failed"], job["left_out"]) == (0, 1) and lake.read(new, 0, 12 * MIB) == 0


def test_neither_delete_files_of_cold_partitions_nor_absurd_sizes_are_fetched(lake):
    old = lake.commit(lake.file())
    node = lake.start()
    lake.read(old, 0, 0)
    absurd = [dataclasses.replace(lake.file(1, "other"), size_bytes=2**63 - 1) for _ in range(3)]
    deletes = dataclasses.replace(lake.file(), content=POSITION_DELETES)
    lake.table.commit([lake.file(), *absurd], [deletes], removed=[old], operation="replace")
    lake.tell()
    assert sum(job["origin_bytes"] for job in wait_for_jobs(node)) == 0 and lake.heat()["files_left_out"] == 3


def test_heat_decays_and_what_has_cooled_is_not_prefetched(lake):
    old = lake.commit(lake.file())
    lake.start(heat__half_life="1s", heat__hot_percent=50)
    lake.read(old)
    until("it cools", lambda: 0 < lake.heat()["bytes"] < MIB / 2, SECONDS_MAX)
    new = lake.commit(lake.file(), removed=[old])
    wait_for_jobs(lake.node)
    assert lake.read(new) >= MIB


def test_samples_that_find_no_room_are_counted_and_cost_no_read(lake):
    file = lake.commit(lake.file())
    lake.start(heat__samples_max=1)
    lake.read(file, 0, 9, times=300)
    told = heat(lake.node)
    assert told["samples"] + told["samples_dropped"] == 300
    assert lake.metric("heat_samples_dropped_total") == told["samples_dropped"] > 0


def test_the_ledger_keeps_to_its_memory_and_counts_what_it_forgets(lake):
    files = [lake.file(10, f"{number:0500}") for number in range(120)]
    lake.commit(*files)
    client = Client(lake.start(heat__memory_bytes="64KiB").endpoint)
    assert {client.get(target(place(file.path)[1])).status for file in files} == {200}
    client.close()
    assert heat(lake.node)["samples"] == lake.metric("heat_samples_total") == 120
    assert 0 < lake.metric("heat_keys_evicted_total") == 120 - lake.metric("heat_keys")
    assert 0 < lake.metric("heat_memory_bytes") <= 64 << 10


def test_a_missing_file_is_named_and_counted_and_the_rest_is_prefetched(lake):
    old, missing = lake.commit(lake.file()), lake.file()
    lake.table.remove(missing.path)
    lake.start()
    lake.read(old)
    lake.commit(missing, lake.file(), removed=[old])
    assert missing.path in wait_for_jobs(lake.node)[0]["failures"][0]
    counts = ["prefetches_total", "prefetch_failed_files_total", "prefetch_origin_bytes_total"]
    assert [lake.metric(name) for name in counts] == [1, 1, MIB]


def test_heat_outlives_a_stop_and_a_crash_and_a_damaged_checkpoint_stops_nothing(lake, tmp_path):
    old, path = lake.commit(lake.file()), tmp_path / "heat"
    keys = {"heat__checkpoint_file": path, "heat__half_life": "1000h"}
    lake.start(**keys, heat__checkpoint_interval="1h")
    lake.read(old, times=2)
    assert lake.node.stop() == 0
    lake.start(**keys, heat__checkpoint_interval="100ms")
    assert lake.heat()["requests"] == 2
    lake.read(old)
    until("an interval has passed", lambda: lake.metric("heat_checkpoints_total") > 0, SECONDS_MAX)
    kill(lake.node)
    path.with_suffix(".new").write_text("what a crash in mid-write leaves")
    lake.start(**keys)
    assert lake.heat()["requests"] == 3
    new = lake.commit(lake.file(), removed=[old])
    wait_for_jobs(lake.node)
    assert lake.read(new) == 0
    assert lake.node.stop() == 0
    path.write_bytes(path.read_bytes().replace(b"kind=hot", b"kind=hut"))
    lake.start(**keys)
    assert lake.heat()["requests"] == 0 and lake.metric("heat_checkpoint_failures_total") == 1


@pytest.mark.parametrize(
    "prefetch, operation, form, is_fetched",
    [
        ("on", "replace", "ORC", True),
        ("on", "append", "AVRO", True),
        ("off", "replace", "ORC", False),
        ("compactions", "append", "ORC", True),
        ("compactions-and-appends", "overwrite", "ORC", True),
    ],
)
def test_whole_files_of_hot_partitions_are_fetched_after_any_commit(
    prefetch, operation, form, is_fetched, lake
):
    old, new = ([lake.file(partition=each, form=form) for each in ("hot", "cold")] for _ in range(2))
    lake.commit(*old)
    lake.start(heat__prefetch=prefetch)
    lake.read(old[0])
    lake.commit(*new, removed=[] if operation == "append" else old, operation=operation)
    wait_for_jobs(lake.node)
    assert [lake.read(each) == 0 for each in new] == [is_fetched, False]


def test_heat_follows_rows_into_another_partition_spec_and_columns_to_another_place(lake):
    body, extent = two_columns()
    lake.table.is_partitioned = False
    old = lake.commit(lake.file(form="PARQUET", body=body))
    lake.start()
    lake.read(old, *extent, times=2)
    until("it is counted", lambda: lake.heat()["columns"], SECONDS_MAX)
    lake.table.is_partitioned = True
    body, extent = two_columns(is_reversed=True)
    new = [lake.file(partition=each, form="PARQUET", body=body) for each in "ab"]
    lake.commit(*new, removed=[old])
    (job,) = wait_for_jobs(lake.node)
    assert {it["name"]: round(it["requests"]) for it in lake.heat()["partitions"]} == {"kind=a": 1, "kind=b": 1, "": 0}
    assert [lake.read(each, *extent) for each in new] == [0, 0] and job["origin_bytes"] < len(body)


def test_prefetch_and_warming_together_never_run_ahead_of_the_budget(lake, proxy):
    rate = 4 * MIB
    old, new, cold = lake.file(3 * MIB), lake.file(6 * MIB), lake.file(4 * MIB, "cold")
    lake.commit(old, cold)
    node = lake.start(tables__bytes_per_second="4MiB")
    mark = proxy.mark()
    lake.read(old)
    lake.commit(new, removed=[old])
    assert order(node, "/admin/tables/warm", {"table": "n.t", "partitions": ["kind=cold"]})[0] == 202
    assert [(job["cause"], job["origin_bytes"]) for job in wait_for_jobs(node)] == [("prefetch", 6 * MIB), ("order", 4 * MIB)]
    # From the last manifest on; a busy machine only makes requests later.
    began_ms = max(each["start_ms"] for each in proxy.since(mark) if "/metadata/" in each["path"])
    asked = 0
    for each in sorted(lake.fetches(new, mark) + lake.fetches(cold, mark), key=lambda it: it["start_ms"]):
        asked += each["bytes_sent"]
        assert asked <= rate * (each["start_ms"] + 1 - began_ms) / 1000
    assert asked == 10 * MIB


def test_prefetch_gives_way_while_clients_wait_and_still_goes_on(lake, proxy):
    old, new = lake.commit(lake.file(5 * MIB)), lake.file(12 * MIB)
    node = lake.start(origin__first_byte_timeout="5m", origin__hedge=False)
    lake.read(old)
    proxy.play({"fault": "delay", "ms": 200_000, "prefix": target("heat-slow")})
    with concurrent.futures.ThreadPoolExecutor(40) as pool:
        for number in range(40):
            pool.submit(Client(node.endpoint).get, target(f"heat-slow/{number}"))
        yields = functools.partial(lake.metric, "background_yields_total")
        until("a hint gives way", lambda: hint_at(node, "t", namespace=["n"]) or yields(), SECONDS_MAX)
        before = yields()
        lake.commit(new, removed=[old])
        (job,) = wait_for_jobs(node)
        waits = yields() - before
        kill(node)
    assert job["origin_bytes"] == 12 * MIB and waits > 2, "more than the hint and the commit have waited"
    lake.start()


@pytest.mark.long
def test_a_prefetch_is_cancelled_when_its_files_are_replaced_and_not_by_an_append(lake, proxy):
    old, passing, last = lake.commit(lake.file(12 * MIB)), lake.file(32 * MIB), lake.file(MIB // 4)
    lake.commit(lake.file(partition="cold"))
    node = lake.start(tables__bytes_per_second="512KiB")
    lake.read(old)
    lake.commit(passing, removed=[old])
    lake.commit(lake.file(partition="cold"))
    assert [job["ended_at"] for job in jobs(node)] == [None]
    lake.commit(last, removed=[passing])
    assert [job["cancelled"] for job in wait_for_jobs(node)] == [True, False]
    mark = proxy.mark()
    assert lake.read(last) == 0
    lake.commit(lake.file(partition="cold"))
    assert lake.fetches(passing, mark) == [] and lake.metric("prefetches_cancelled_total") == 1


def scan(lake, origin, mebibytes):
    """Reads so much of other objects, once."""
    client = Client(lake.node.endpoint)
    for _ in range(mebibytes // 4):
        key = f"heat-scan/{uuid.uuid4()}"
        put(origin, key, bytes(4 * MIB))
        assert client.get(target(key)).status == 200
    client.close()


@pytest.mark.long
@pytest.mark.parametrize("tier", ["memory", "device"])
def test_a_full_cache_takes_what_is_prefetched_for_hot_and_not_for_a_scan(tier, lake, origin, tmp_path):
    device = {"disk__path": tmp_path, "disk__data_bytes": "128MiB", "disk__metadata_bytes": "64MiB"}
    old, new = lake.commit(lake.file(8 * MIB)), lake.file(8 * MIB)
    node = lake.start(cache__data_bytes="48MiB", **(device if tier == "device" else {}))
    scan(lake, origin, 160 if tier == "device" else 64)
    lake.read(old, times=3)
    if tier == "device":
        assert heat(node)["checkpoint_file"] == str(tmp_path / "nilas.heat")
        while not lake.metric("disk_unadmitted_total"):
            scan(lake, origin, 16)
        before = lake.metric("disk_admitted_bytes_total")
    lake.commit(new, removed=[old])
    wait_for_jobs(node)
    if tier == "device":
        until("it is admitted", lambda: lake.metric("disk_admitted_bytes_total") >= before + 8 * MIB, SECONDS_MAX)
    scan(lake, origin, 16)
    assert lake.read(new) == 0


@pytest.mark.sample("kept", "expired")
@pytest.mark.parametrize("fate", ["kept", "rolled back", "aged", "expired"])
def test_a_replaced_file_stays_warm_until_its_snapshot_is_old_or_expired_and_is_always_served(fate, lake, origin):
    if fate == "aged":
        lake.table.properties["history.expire.max-snapshot-age-ms"] = "1"
    old = lake.commit(lake.file(4 * MIB))
    snapshot = lake.table.current
    lake.start(cache__data_bytes="32MiB")
    scan(lake, origin, 32)
    lake.read(old, times=5)
    if fate == "rolled back":
        lake.table.properties["history.expire.max-snapshot-age-ms"] = "2000"
    lake.commit(lake.file(), removed=[old])
    if fate == "rolled back":
        lake.table.roll_back(snapshot)
        lake.tell()
        lake.read(old)
        time.sleep(2)
    if fate == "expired":
        lake.table.expire(snapshot)
        lake.tell()
    # A replaced file starts again as unread, so it outlasts only what was read before the commit.
    scan(lake, origin, 40 if fate == "rolled back" else 12)
    assert (lake.read(old) == 0) == (fate in ("kept", "rolled back"))


@pytest.mark.parametrize("has_others", [True, False])
def test_published_heat_breaks_no_engine_and_is_taken_up_by_a_new_node(has_others, seaweed, origin, start_behind, request):
    catalog, s3 = tables.open_catalog(seaweed, origin), origin.boto3()
    table = compaction.make(catalog, "published", files_a_day=1, rows_a_file=20_000)
    name, snapshot = f"{tables.NAMESPACE}.published", table.current_snapshot()
    request.addfinalizer(lambda: catalog.drop_table(name))
    about = {"type": "apache-datasketches-theta-v1", "snapshot-id": snapshot.snapshot_id, "sequence-number": 1, "fields": [1]}
    body, _ = puffin([(about["type"], b"sketch", {"ndv": "4"}, snapshot.snapshot_id, 1)])
    path = f"{table.location()}/metadata/{uuid.uuid4()}.stats"
    s3.put_object(Bucket=place(path)[0], Key=place(path)[1], Body=body)
    sizes = {"file-size-in-bytes": len(body), "file-footer-size-in-bytes": len(body) - 10}
    listed = {"snapshot-id": snapshot.snapshot_id, "statistics-path": path, **sizes, "blob-metadata": [about]}
    if has_others:
        table.update_statistics().set_statistics(pyiceberg.table.statistics.StatisticsFile(**listed)).commit()

    def start(**keys):
        node = start_behind(catalogs=[catalog_settings(seaweed, include=[name])], keys=keys)
        wait_until_warm(node, {"published": table.refresh().metadata_location})
        return node

    node = start(**{"heat.publish": True})
    assert "no heat yet" in nilas(node, "heat", name, "--publish").stderr
    connection = engine.attach_duckdb(seaweed, node.endpoint)
    expected = compaction.wave(connection, "published")
    for _ in range(2):
        published = nilas(node, "heat", name, "--publish")
        assert published.returncode == 0, published.stderr
    (file,) = table.refresh().metadata.statistics
    bucket, key = place(file.statistics_path)
    body = s3.get_object(Bucket=bucket, Key=key)["Body"].read()
    *others, ours = json.loads(body[4 - file.file_footer_size_in_bytes : -12])["blobs"]
    kept = [(body[each["offset"] :][: each["length"]], each["properties"]) for each in others]
    assert kept == has_others * [(b"sketch", {"ndv": "4"})] and len(file.blob_metadata) == len(kept)
    assert ours["type"] == "nilas-heat-v1" and table.current_snapshot() == snapshot
    assert compaction.wave(connection, "published") == expected

    other = start(**{"heat.publish": True})
    assert {each["name"] for each in heat(other)["tables"][0]["columns"][:2]} == {"b", "d"}
    other = start()
    assert heat(other)["tables"] == []
    assert "heat.publish" in nilas(other, "heat", name, "--publish").stderr
