"""New data gets into a full cache and stays until it is read, under every policy and in both tiers. Only what is resident
is reported as kept, done or warm."""

import itertools
import os
import random

import pytest

from lakehouse import handmade, watch
from lakehouse.client import Client, until
from lakehouse.device import until_nothing_is_written
from lakehouse.large_node.origin import BUCKET, Origin
from lakehouse.large_node.parquet import parquet_file
from lakehouse.large_node.testbed import metric
from lakehouse.node import Node
from lakehouse.scripted_catalog import ScriptedCatalog

pytestmark = pytest.mark.usefixtures("needs_node")

MIB = 1 << 20
SECONDS_MAX = 60
POLICIES = ["fifo", "lru", "sieve", "s3-fifo", "w-tinylfu"]
# The size of the larger tier.
CACHE_MIB = 80
FILLER_MIB = 4
FILLER = bytes(FILLER_MIB * MIB)
SETTINGS = {
    "cache.prefetch": False,
    "cache.block_bytes": "1MiB",
    "cache.data_bytes": f"{CACHE_MIB}MiB",
    "cache.metadata_bytes": "16MiB",
    "cache.immutable_globs": [f"{BUCKET}/**"],
    "origin.hedge": False,
}
DEVICE = {
    "cache.data_bytes": "32MiB",
    "cache.metadata_bytes": "24MiB",
    "disk.data_bytes": f"{CACHE_MIB}MiB",
    "disk.metadata_bytes": "32MiB",
    "disk.mapping_bytes": "16MiB",
}
TIERS = {"memory": {}, "device": DEVICE, "device-admits-all": DEVICE | {"disk.admission": "always"}}


class Lake:
    """An origin, a catalog, and a node in front of them."""

    def __init__(self, origin, catalog, folder):
        self.origin, self.catalog, self.folder = origin, catalog, folder
        self.numbers, self.tables, self.node = itertools.count(), {}, None

    def start(self, tier="memory", settings=None, shards=2):
        device = {"disk.path": str(self.folder)} if TIERS[tier] else {}
        catalog = {"name": "lake", "url": self.catalog.url, "poll_interval": "1h", "hint_secret": watch.HINT_SECRET}
        settings = SETTINGS | TIERS[tier] | device | (settings or {})
        self.node = Node(self.origin.endpoint, self.folder / "node", settings, shards=shards, catalogs=[catalog])
        self.client = Client(self.node.endpoint)
        self.wait_until_warm()
        if device:
            until("the device is recovered", lambda: metric(self.node, "nilas_disk_recovered"), SECONDS_MAX)

    def wait_until_warm(self):
        watch.wait_until_warm(self.node, {name: table.metadata_location for name, table in self.tables.items()})

    def add(self, body, count=1, name="other/{}.bin"):
        paths = [f"/{BUCKET}/{name.format(next(self.numbers))}" for _ in range(count)]
        self.origin.add(paths, body)
        return paths

    def commit(self, name, body, count=1, form="ORC", replaced=()):
        """Adds files to a table, and returns their paths."""
        if name not in self.tables:
            self.tables[name] = handmade.Table(self.origin.endpoint, f"s3://{BUCKET}/{name}")
        table, paths = self.tables[name], self.add(body, count, f"{name}/data/{{}}.{form.lower()}")
        added, removed = ([handmade.File(f"s3:/{path}", len(body), 1, form) for path in it] for it in (paths, replaced))
        table.commit(added, removed=removed, operation="replace" if replaced else "append")
        self.catalog.put_table("n", name, table.metadata_location, table.metadata)
        if self.node:
            watch.hint_at(self.node, name, namespace=["n"])
            self.wait_until_warm()
        return paths

    def warm(self, name):
        status, job = watch.order(self.node, "/admin/tables/warm", {"table": f"lake.n.{name}"})
        assert status < 300, job
        return next(it for it in watch.wait_for_jobs(self.node, SECONDS_MAX) if it["job"] == job["job"])

    def upload(self, body):
        """Returns the path, and whether the node counts the upload as kept."""
        path = f"/{BUCKET}/written/data/{next(self.numbers)}.orc"
        outcomes, kept = "nilas_write_allocations_total", 'nilas_write_allocations_total{how="kept"}'
        outcomes_before, kept_before = metric(self.node, outcomes), metric(self.node, kept)
        assert self.client.ask("PUT", path, body=body).status == 200
        until("the upload is counted", lambda: metric(self.node, outcomes) > outcomes_before, SECONDS_MAX)
        return path, metric(self.node, kept) > kept_before

    def read(self, paths, body, parts=None):
        """Returns the bytes that the origin was asked for meanwhile."""
        before = self.origin.requested_bytes(paths)
        for path, part in itertools.product(paths, parts or [range(len(body))]):
            assert self.client.get(path, part.start, part.stop - 1).body == body[part.start : part.stop]
        return self.origin.requested_bytes(paths) - before

    def scan(self, mib, times=1):
        for path in self.add(FILLER, mib // FILLER_MIB):
            self.read([path] * times, FILLER)

    def fill(self):
        self.scan(CACHE_MIB + 16, times=2)


@pytest.fixture()
def lake(tmp_path):
    origin = Origin()
    with ScriptedCatalog() as catalog:
        lake = Lake(origin, catalog, tmp_path)
        yield lake
        lake.client.close()
        assert lake.node.stop() == 0 and "panicked" not in lake.node.text()
    origin.stop()


def test_each_new_partition_is_fetched_once_and_the_last_survives_a_scan(lake):
    lake.start(settings={"cache.data_bytes": "32MiB"})
    lake.scan(40)
    body = os.urandom(2 * MIB)
    for day in range(6):
        partition = lake.add(body, 4)
        assert [lake.read(partition, body) for _ in range(3)] == [8 * MIB, 0, 0], day
    lake.scan(3 * 32)
    assert lake.read(partition, body) == 0


@pytest.mark.sample("lru-device")
@pytest.mark.parametrize("tier", TIERS)
@pytest.mark.parametrize("policy", POLICIES)
def test_what_was_warmed_prefetched_or_written_survives_a_scan(policy, tier, lake):
    file, body = parquet_file(), os.urandom(4 * MIB)
    hot_column = file.chunks
    warmed, old = lake.commit("warmed", body, 3), lake.commit("compacted", file.body, form="PARQUET")
    # Only a quarter of the memory protects uploads, and a device's small memory has less than these two need. The other policies
    # keep the excess until the upload is complete. These evict new blocks first, so they get the memory that the promise needs.
    memory = {"cache.data_bytes": "64MiB"} if policy in ("sieve", "w-tinylfu") and TIERS[tier] else {}
    lake.start(tier, {"cache.eviction": policy} | memory)
    for _ in range(2):
        lake.read(old, file.body, hot_column)
    lake.fill()

    job = lake.warm("warmed")
    assert (job["files_done"], job["left_out"]) == (3, 0)
    compacted = lake.commit("compacted", file.body, form="PARQUET", replaced=old)
    assert [job["files_done"] for job in watch.wait_for_jobs(lake.node, SECONDS_MAX)] == [3, 1]
    # A PUT of up to 8 MiB is buffered, and a larger one is staged.
    small, large = os.urandom(2 * MIB), os.urandom(9 * MIB)
    (small_path, is_small_kept), (large_path, is_large_kept) = lake.upload(small), lake.upload(large)
    assert is_small_kept

    lake.scan(3 * CACHE_MIB)
    fetched = {
        "warmed": lake.read(warmed, body),
        "prefetched": lake.read(compacted, file.body, hot_column),
        "small upload": lake.read([small_path], small),
        "large upload": lake.read([large_path], large),
    }
    assert is_large_kept and not any(fetched.values()), fetched


@pytest.mark.sample("lru")
@pytest.mark.parametrize("policy", POLICIES)
def test_what_was_fetched_for_a_followed_scan_survives_another_scan(policy, lake):
    # Each block holds chunks of two row groups.
    lake.start(settings={"cache.eviction": policy, "cache.prefetch": True, "cache.block_bytes": "2MiB"})
    lake.fill()
    file = parquet_file()
    # Misses in Parquet files pay for the prefetch.
    lake.read(lake.add(FILLER, 4, "credit/{}.parquet"), FILLER, [range(1), range(MIB, 4 * MIB - 1)])
    [path] = lake.add(file.body, 1, "followed/{}.parquet")
    lake.read([path], file.body, [range(len(file.body) - 16384, len(file.body))])
    unread = list(file.chunks)
    while not lake.origin.was_requested(path, unread[1]) or file.chunks.index(unread[0]) % 2 == 0:
        lake.read([path], file.body, [unread.pop(0)])
        assert len(unread) > 2, "the scan is not followed"
    lake.scan(3 * CACHE_MIB)
    lake.read([path], file.body, unread[:2])
    middles = [(chunk.start + chunk.stop) // 2 for chunk in unread[:2]]
    assert [sum(middle in part for part in lake.origin.requested[path]) for middle in middles] == [1, 1]


@pytest.mark.long
def test_a_full_device_takes_new_partitions_at_once_but_little_of_a_scan(lake):
    lake.start("device", {"cache.data_bytes": "24MiB"})
    lake.fill()
    body = os.urandom(4 * MIB)
    for day in range(6):
        # A quarter of the device's usable segments. Memory alone could not keep it from one read to the next.
        partition = lake.add(body, 4)
        rejected = metric(lake.node, "nilas_disk_unadmitted_total")
        fetched = [lake.read(partition, body)]
        # The device gathers its writes, and a fast second read could evict the last ones from memory before that.
        until_nothing_is_written(lake.node)
        fetched += [lake.read(partition, body) for _ in range(2)]
        # The first one earns the trial of the next.
        if day > 0:
            assert metric(lake.node, "nilas_disk_unadmitted_total") == rejected, day
            # Reads never wait for the device, so a busy one may miss writes.
            assert fetched == [16 * MIB, 0, 0] or metric(lake.node, "nilas_disk_refused_total"), day
    before = metric(lake.node, "nilas_disk_admitted_bytes_total")
    lake.scan(3 * CACHE_MIB)
    assert metric(lake.node, "nilas_disk_admitted_bytes_total") - before < CACHE_MIB * MIB * 2 // 3
    assert lake.read(partition, body) == 0 or metric(lake.node, "nilas_disk_refused_total")


# The smallest device for which the manual states its figures. The other budgets would allow segments of 16 MiB.
TRAINING_MIB = 256
TRAINING = {
    "cache.block_bytes": "2MiB",
    "cache.data_bytes": "16MiB",
    "disk.data_bytes": f"{TRAINING_MIB}MiB",
    "disk.metadata_bytes": "256MiB",
    "disk.mapping_bytes": "64MiB",
}


@pytest.mark.long
@pytest.mark.parametrize("is_shuffled", [False, True])
def test_later_epochs_of_one_and_a_half_times_the_device_fetch_less_than_half(is_shuffled, lake):
    lake.start("device", TRAINING, shards=1)
    paths, order = lake.add(FILLER, TRAINING_MIB * 3 // 2 // FILLER_MIB), random.Random(1)
    shares = []
    for _ in range(6):
        if is_shuffled:
            order.shuffle(paths)
        shares.append(lake.read(paths, FILLER) / (len(paths) * len(FILLER)))
    assert max(shares[3:]) <= 0.45, shares


def test_warming_writes_what_is_only_in_memory_to_a_full_device(lake):
    body = os.urandom(4 * MIB)
    first = lake.commit("first", body)
    lake.commit("second", body, 6)
    lake.start("device")
    lake.fill()
    lake.read(first, body)
    assert lake.warm("first")["origin_bytes"] == 0
    # This takes over the protected share of the memory.
    assert lake.warm("second")["files_done"] == 6
    lake.fill()
    assert lake.read(first, body) == 0


@pytest.mark.parametrize("tier", ["memory", "device"])
def test_unread_uploads_of_three_times_the_cache_leave_the_hot_set(tier, lake):
    lake.start(tier)
    lake.fill()
    body = os.urandom(4 * MIB)
    hot = lake.add(body, 5)

    def refused_writes():
        return metric(lake.node, "nilas_disk_refused_total") if TIERS[tier] else 0

    refused = refused_writes()
    for _ in range(4):
        lake.read(hot, body)
    # Reads never wait for the device, so a busy one may not have got all of the hot set.
    is_stored = refused_writes() == refused
    for _ in range(3 * CACHE_MIB // FILLER_MIB):
        lake.upload(FILLER)
    assert lake.read(hot, body) == 0 or not is_stored


def test_the_device_keeps_what_only_memory_has_served_and_the_latest_of_many_uploads(lake):
    # Uploads flush a memory with this policy.
    lake.start("device", {"cache.eviction": "fifo"})
    body = os.urandom(4 * MIB)
    hot = lake.add(body, 2)
    assert lake.read(hot, body) == 8 * MIB
    until("the device has the bytes", lambda: metric(lake.node, "nilas_disk_written_bytes_total") >= 8 * MIB, SECONDS_MAX)
    assert lake.read(hot, body) == 0 and metric(lake.node, "nilas_disk_hits_total") == 0
    latest = [lake.upload(FILLER)[0] for _ in range(2 * CACHE_MIB // FILLER_MIB)][-3:]
    lake.scan(CACHE_MIB)
    assert lake.read(hot, body) == 0
    assert lake.read(latest, FILLER) == 0 or metric(lake.node, "nilas_disk_refused_total")


@pytest.mark.parametrize("tier", ["memory", "device"])
def test_a_job_for_a_table_larger_than_the_cache_reports_only_what_is_resident(tier, lake):
    body = os.urandom(4 * MIB)
    paths = lake.commit("large", body, 30)
    lake.start(tier)
    lake.fill()
    job = lake.warm("large")
    lake.origin.objects.clear()
    starts = range(0, len(body), MIB)
    resident = sum(all(lake.client.get(path, start, start).status == 206 for start in starts) for path in paths)
    assert job["files_done"] + job["left_out"] == 30 and job["failed"] == 0
    # The first miss on each of the two shards evicts a block.
    assert 0 < job["files_done"] <= resident + 2, (job, resident)
    # The order of the reads decides how many files the lost blocks belong to, so only the bytes have a steady minimum.
    assert job["bytes_done"] >= 32 * MIB, job


def test_an_upload_that_is_only_partly_resident_is_not_counted_as_kept(lake):
    lake.start(settings={"cache.data_bytes": "20MiB", "cache.eviction": "w-tinylfu"})
    lake.scan(24, times=4)
    body = os.urandom(9 * MIB)
    path, is_kept = lake.upload(body)
    assert not is_kept and lake.read([path], body) > 0


def test_a_table_whose_metadata_was_evicted_says_so_and_is_warmed_again(lake):
    lake.commit("read", bytes(MIB))
    lake.start(settings={"cache.eviction": "lru"})
    # Reading it ends its protection.
    manifest_list = lake.tables["read"].manifest_list.removeprefix("s3:/")
    assert lake.client.get(manifest_list).status == 200
    lake.read(lake.add(FILLER, 6, "other/metadata/{}-m0.avro"), FILLER)
    watch.wait_for(lake.node, lambda tables: tables["read"]["state"] == "partly warm", SECONDS_MAX)
    lake.wait_until_warm()
    before = lake.origin.requested_bytes([manifest_list])
    assert lake.client.get(manifest_list).status == 200
    assert lake.origin.requested_bytes([manifest_list]) == before
