"""A response that reaches the end of its file is fetched only as far as its client takes it."""

import functools
import os
import random
import select

import pytest

from lakehouse.client import until
from lakehouse.node import Node
from lakehouse.stream_reader import ColumnarFile, open_stream
from lakehouse.version import MIB

FILES = 8
BLOCK = 2 * MIB
HEAD_START = 16 * BLOCK


class Lake:
    """Files with the same bytes in a local directory, and a node in front of it."""

    def __init__(self, folder, body, keys, shards):
        table = folder / "origin" / "lake" / "events"
        table.mkdir(parents=True)
        (folder / "body").write_bytes(body)
        for number in range(FILES):
            os.link(folder / "body", table / f"{number}.parquet")
        self.paths = [f"/lake/events/{number}.parquet" for number in range(FILES)]
        usual = {"origin.path": folder / "origin", "origin.hedge": False, "cache.prefetch": True, "cache.mutable_ttl": "1h"}
        self.node = Node(None, folder, usual | {"cache.data_bytes": "256MiB"} | keys, shards)

    def stats(self):
        """The node's counts, once its responses and fills have ended."""

        def is_idle():
            stats = self.node.stats()
            cache, clients = stats["cache"], stats["clients"]
            has_fills = cache["fills_begun"] > sum(cache["fills_ended"].values())
            return clients["connections_opened"] == clients["connections_closed"] and not has_fills

        until("the node is idle", is_idle, 30)
        return self.node.stats()

    def cost(self, job):
        before = self.stats()["origin"]["received_bytes"]
        job()
        return self.stats()["origin"]["received_bytes"] - before


@pytest.fixture()
def start(tmp_path):
    lakes = []

    def start(body, keys=None, shards=2):
        lakes.append(Lake(tmp_path, body, keys or {}, shards))
        return lakes[-1]

    yield start
    for lake in lakes:
        assert lake.node.stop() == 0


@functools.cache
def noise():
    return (random.Random(1).randbytes(MIB + 1) * 64)[: 64 * MIB]


@functools.cache
def columnar():
    return ColumnarFile(columns=8, row_groups=3, chunk_bytes=MIB)


@pytest.mark.parametrize(
    ("offset", "asked", "blocks"),
    # Without a first byte, the first request is for 8 MiB: the object's first, or its last.
    [
        (5 * MIB, f"bytes={5 * MIB}-", 2),
        (5 * MIB, f"bytes={5 * MIB}-{64 * MIB - 1}", 2),
        (5 * MIB, f"bytes=-{59 * MIB}", 2 + 4),
        (0, None, 4),
    ],
    ids=["open", "to-the-last-byte", "suffix", "no-range"],
)
def test_a_reader_that_hangs_up_costs_a_few_blocks_once(start, offset, asked, blocks):
    lake = start(noise())

    def job():
        for path in lake.paths:
            with open_stream(lake.node, path, asked) as response:
                assert response.read(MIB) == noise()[offset : offset + MIB]

    assert lake.cost(job) <= HEAD_START + FILES * blocks * BLOCK
    assert lake.cost(job) == 0
    assert 2 * FILES * MIB * 0.8 <= sum(lake.stats()["clients"]["sent_bytes"].values()) <= 2 * FILES * MIB * 1.4


def test_a_paused_reader_costs_no_more_and_then_gets_the_rest(start):
    lake = start(noise(), {"cache.prefetch": False})
    with open_stream(lake.node, lake.paths[0], "bytes=4-") as response:
        assert response.read(MIB) == noise()[4 : MIB + 4]
        # Another file is downloaded meanwhile, which is time enough to read ahead.
        with open_stream(lake.node, lake.paths[1], None) as other:
            assert other.read() == noise()
        assert lake.node.stats()["origin"]["received_bytes"] <= len(noise()) + 2 * BLOCK
        assert response.read() == noise()[MIB + 4 :]
    assert lake.stats()["origin"]["received_bytes"] <= 2 * len(noise()) + BLOCK


@pytest.mark.parametrize(("first", "last"), [(2, 2), (1, 3)])
def test_a_read_from_a_column_chunk_fetches_the_chunks_that_such_readers_take(start, first, last):
    file = columnar()
    lake = start(file.body)
    wanted = FILES * 3 * (last - first + 1) * MIB

    def job():
        for path in lake.paths:
            file.scan(lake.node, path, first, last)

    assert lake.cost(job) <= 1.75 * wanted
    assert lake.cost(job) <= 0.25 * wanted
    # The follower of scans has learnt the columns.
    assert "\nnilas_scan_prefetch_used_bytes_total 0\n" not in lake.node.admin("/metrics")


def test_a_reader_that_goes_beyond_its_chunk_gets_the_whole_file(start):
    file = columnar()
    lake = start(file.body)
    file.scan(lake.node, lake.paths[0], 0, 0)
    for path in lake.paths[:3]:
        file.read_footer(lake.node, path)
        with open_stream(lake.node, path, "bytes=4-") as response:
            assert response.read() == file.body[4:]


@pytest.mark.parametrize("is_warm", [False, True])
def test_a_connection_that_times_out_in_a_response_is_reset(start, is_warm):
    lake = start(noise(), {"limits.send_idle_timeout": "1s"})
    if is_warm:
        with open_stream(lake.node, lake.paths[0], None, 4 * MIB) as response:
            assert response.read() == noise()
    with open_stream(lake.node, lake.paths[0], "bytes=4-") as response:
        hang_ups = select.poll()
        hang_ups.register(response, select.POLLHUP)
        assert hang_ups.poll(30_000)
        with pytest.raises(ConnectionResetError):
            response.read()


@pytest.mark.long
def test_a_slow_reader_whose_bytes_are_evicted_gets_them_in_smaller_requests(start):
    lake, step = start(noise(), {"cache.data_bytes": "8MiB", "cache.eviction": "fifo", "cache.prefetch": False}, 1), MIB // 4
    steps, flushed_bytes = 80, 8 * MIB

    def job():
        with open_stream(lake.node, lake.paths[0], "bytes=4-") as response:
            for number in range(steps):
                assert response.read(step) == noise()[4 + number * step :][:step]
                offset = number % 7 * flushed_bytes
                with open_stream(lake.node, lake.paths[1], f"bytes={offset}-{offset + flushed_bytes - 1}") as flush:
                    assert len(flush.read()) == flushed_bytes

    assert lake.cost(job) - steps * flushed_bytes <= 2 * steps * step
