"""Writes through the S3 Vectors API: shared commits, racing and killed processes, and automatic maintenance."""

import concurrent.futures
import io
import itertools
import random
import threading
import time

import botocore.exceptions
import pyarrow.parquet
import pytest

from lakehouse.client import until
from lakehouse.query import CatalogRelay, is_commit
from lakehouse.query_files import WrittenTable
from lakehouse.vectors import VectorIndex, vectors_client

pytestmark = pytest.mark.usefixtures("needs_node")

LONG = [pytest.mark.long, pytest.mark.timeout(7200)]
OTHER_KEY = ("other", "other-secret-key")
OTHER_CLIENT = {"access_key": OTHER_KEY[0], "secret_key": OTHER_KEY[1], "mode": "read_write"}


@pytest.fixture(scope="module")
def query(query):
    """A process of this module's own, because it goes on maintaining the tables that it has written."""
    with query.start() as process:
        yield process


@pytest.fixture(scope="module")
def writer(query):
    """A second process, with a node of its own. It caches tables for long, which must not affect its writes."""
    with query.start({"query.table_ttl": "1h"}, clients=[OTHER_CLIENT]) as process:
        yield process


def table_of(query, index, properties=None):
    table = WrittenTable(query, None)
    table.name = index.table
    if properties:
        table.load().transaction().set_properties(properties).commit_transaction()
    return table


def test_writes_that_arrive_during_a_commit_share_the_next_one_of_their_credential(query, seaweed):
    held, release = threading.Event(), threading.Event()

    def hold(request, forward):
        if is_commit(request):
            held.set()
            assert release.wait(200)
        return forward()

    def counts():
        metrics = process.metrics()
        return [metrics[f"nilas_query_{name}"] for name in ("queries_total", "running", "queued")]

    with (
        CatalogRelay(seaweed) as relay,
        query.start({"query.running_per_caller": 2}, clients=[OTHER_CLIENT], catalog_url=relay.url) as process,
        concurrent.futures.ThreadPoolExecutor(11) as pool,
    ):
        index = VectorIndex.create(vectors_client(process), 1)
        other = index.through(vectors_client(process, OTHER_KEY))
        relay.intercept = hold
        try:
            puts = [pool.submit(index.put, {"same": ([0], {})})]
            assert held.wait(120)
            before = counts()[0]
            puts += [pool.submit((index if n < 9 else other).put, {"same": ([n], {}), str(n): ([n], {})}) for n in range(1, 11)]
            until("only the first commit runs", lambda: counts() == [before + 10, 1, 0], 120)
            assert not any(put.done() for put in puts)
        finally:
            release.set()
        for put in puts:
            put.result()
        contents = index.all()
    assert contents.pop("same")[0][0] in range(1, 11) and contents == {str(n): ([n], {}) for n in range(1, 11)}
    assert sorted(int(it.summary["added-records"]) for it in table_of(query, index).load().snapshots()) == [1, 3, 9]


def test_a_put_is_checked_against_an_index_that_another_process_has_created_again(query, writer):
    index = VectorIndex.create(vectors_client(query), 3)
    other = index.through(vectors_client(writer))
    assert other.all() == {}
    index.client.delete_index(**index.address)
    index.client.create_index(**index.address, dataType="float32", dimension=2, distanceMetric="euclidean")
    other.put({"new": ([3, 4], {})})
    assert other.all() == {"new": ([3, 4], {})}


@pytest.mark.long
@pytest.mark.parametrize("kills", [2, pytest.param(100, marks=LONG)])
def test_no_acknowledged_put_is_lost_and_no_key_appears_twice(query, writer, kills):
    index = VectorIndex.create(vectors_client(query), 2)
    acknowledged, finished, chance = [], threading.Event(), random.Random(kills)
    # The port of a killed process may already belong to another, so its clients are taken away first.
    indexes = {}

    def connect():
        indexes.update({number: index.through(vectors_client(writer, OTHER_KEY if number == 7 else None)) for number in range(3, 8)})

    def write(number):
        for version in itertools.count():
            content = ([number, version], {})
            while not finished.is_set():
                try:
                    indexes.get(number, index).put({f"{number}/{version}": content, f"latest/{number}": content, "shared": content})
                    break
                except (botocore.exceptions.ConnectionError, botocore.exceptions.HTTPClientError):
                    continue
                except index.client.exceptions.ClientError as error:
                    assert error.response["Error"]["Code"] == "ServiceUnavailableException", error
            else:
                return
            acknowledged.append((number, version))

    connect()
    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        writers = [pool.submit(write, number) for number in range(8)]
        try:
            for _ in range(kills):
                enough = len(acknowledged) + 12
                until("more puts succeed", lambda enough=enough: len(acknowledged) >= enough or any(it.done() for it in writers), 200)
                time.sleep(chance.random() / 5)
                indexes.clear()
                writer.restart()
                connect()
        finally:
            finished.set()
        for each in writers:
            each.result()
    rows = query.duckdb().sql(f"SELECT key, vector FROM lake.{index.table}").fetchall()
    stored = dict(rows)
    assert len(stored) == len(rows) and "shared" in stored
    for number, version in acknowledged:
        assert stored[f"{number}/{version}"] == [number, version] and stored[f"latest/{number}"][1] >= version


def test_a_put_reads_no_vectors(query, writer):
    index = VectorIndex.create(vectors_client(query), 1)
    index.put({str(n): ([n], {}) for n in range(10)})
    table = table_of(query, index)
    bucket, key = table.files()[0].file_path.removeprefix("s3://").split("/", 1)
    content = bytearray(table.s3.get_object(Bucket=bucket, Key=key)["Body"].read())
    column = pyarrow.parquet.read_metadata(io.BytesIO(content)).row_group(0).column(1)
    start = column.dictionary_page_offset or column.data_page_offset
    content[start : start + column.total_compressed_size] = bytes(column.total_compressed_size)
    table.s3.put_object(Bucket=bucket, Key=key, Body=bytes(content))
    index = index.through(vectors_client(writer))
    index.put({"5": ([50], {})})
    assert index.get(["5"]) == {"5": ([50], {})}
    with pytest.raises(botocore.exceptions.ClientError):
        index.get(["6"])


def test_a_repeated_query_loads_nothing(query):
    def misses():
        return {name: count for name, count in process.metrics().items() if "misses" in name}

    def search():
        assert index.query([7], 1, filter={"n": {"$gt": 7}}, returnMetadata=True) == [{"key": "8", "metadata": {"n": 8}}]

    index = VectorIndex.create(vectors_client(query), 1)
    index.put({str(n): ([n], {"n": n}) for n in range(10)})
    index.delete(["9"])
    with query.start({"query.table_ttl": "1h"}, node_keys={}) as process:
        index = index.through(vectors_client(process))
        search()
        before = misses()
        process.node.stop()
        search()
        assert misses() == before


def test_snapshots_expire_some_time_after_they_were_replaced_and_their_files_are_deleted(query):
    index = VectorIndex.create(vectors_client(query), 1)
    table = table_of(query, index, {"history.expire.max-snapshot-age-ms": "1000"})
    for value in range(3):
        index.put({"a": ([value], {})})
    until("one snapshot is left", lambda: len(table.load().snapshots()) == 1, 120)
    until("its files are the only ones", lambda: table.stored() == table.used(), 120)
    # The remaining snapshot is now older than the retention, but a reader may still have it.
    old = table.load().current_snapshot().snapshot_id
    index.put({"a": ([3], {})})
    replaced_ms = table.load().current_snapshot().timestamp_ms
    until("the old snapshot expires", lambda: table.load().snapshot_by_id(old) is None, 120)
    assert time.time() * 1000 >= replaced_ms + 1000
    assert index.all() == {"a": ([3], {})}


@pytest.mark.long
def test_single_puts_leave_few_files(query):
    check_single_puts(query, 40, files_max=34)


@pytest.mark.long
@pytest.mark.timeout(7200)
def test_ten_thousand_single_puts_leave_few_files(optimized_query):
    check_single_puts(optimized_query, 10_000, files_max=200)


def check_single_puts(query, puts, files_max):
    index, chance, model = VectorIndex.create(vectors_client(query), 8), random.Random(puts), {}
    # Catalogs return all snapshots with every commit, which would make this test slow.
    table = table_of(query, index, {"history.expire.max-snapshot-age-ms": "15000"})
    for number in range(puts):
        content = {str(chance.randrange(number + 1) if number % 4 == 3 else number): ([number] * 8, {"n": number})}
        index.put(content)
        model |= content
    assert len(table.files()) < files_max
    assert index.all() == model
