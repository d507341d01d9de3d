"""Large, hot ranges are spliced from the arena, and no later use of that memory reaches a reader. Also placement."""

import http.client
import os
import pathlib
import random
import re
import socket
import time

import pytest

from lakehouse import node as nodes
from lakehouse import machine, programs
from lakehouse.client import until
from lakehouse.process import Child
from lakehouse.wire import Question, Wire

MIB = 1 << 20
# More than it takes for a sector to be hot.
READS = 16
RINGS = ["io_uring", "epoll"]
SPLICED_BYTES_MIN = 128 << 10


@pytest.fixture()
def start(tmp_path):
    started = []
    (tmp_path / "origin/lake").mkdir(parents=True)

    def start(ring="auto", **server):
        keys = {"origin.path": tmp_path / "origin", "cache.data_bytes": "16MiB", "cache.immutable_globs": ["**"]}
        keys |= {"cache.eviction": "lru", **{f"server.{name}": value for name, value in server.items()}}
        started.append(nodes.Node(None, tmp_path, keys, shards=1, ring=ring))
        return started[-1]

    yield start
    assert {each.stop() for each in started} <= {0}


def read_often(node, folder, name, length, reads=READS):
    body, wire = random.Random(name).randbytes(length), Wire(node.endpoint)
    (folder / "origin/lake" / name).write_bytes(body)
    assert all(wire.ask(Question("GET", f"/lake/{name}")).body == body for _ in range(reads))
    wire.close()
    return body


def stalled_reader(node, name, *headers):
    """A connection whose response has begun to arrive, and is not read."""
    reader = socket.create_connection(("127.0.0.1", node.endpoint.port), timeout=60)
    reader.sendall(Wire(node.endpoint).bytes_of(Question("GET", f"/lake/{name}").with_headers(*headers)))
    assert reader.recv(1, socket.MSG_PEEK)
    return reader


def unaligned(length):
    return "Range", f"bytes=1001-{1000 + length}"


def rest(reader):
    with reader:
        response = http.client.HTTPResponse(reader)
        response.begin()
        return response.read()


@pytest.mark.parametrize("ring", RINGS)
def test_a_stalled_reader_gets_the_old_bytes_after_their_memory_was_refilled(start, tmp_path, ring):
    node = start(ring)
    body = read_often(node, tmp_path, "hot", MIB)
    whole, odd = stalled_reader(node, "hot"), stalled_reader(node, "hot", ("Range", "bytes=1001-700000"))
    short = stalled_reader(node, "hot", unaligned(SPLICED_BYTES_MIN))
    # Of the same size: larger ones evict two objects at once, and leave these sectors unused.
    for number in range(40):
        read_often(node, tmp_path, f"other-{number}", MIB, reads=2)
    assert rest(whole) == body and rest(odd) == body[1001:700001]
    assert rest(short) == body[1001:][:SPLICED_BYTES_MIN]


@pytest.mark.sample("*")
@pytest.mark.parametrize("ring", RINGS)
def test_full_and_closed_sockets_hold_up_nobody_and_leave_nothing_for_the_next(start, tmp_path, ring):
    node = start(ring)
    body = read_often(node, tmp_path, "large", 10 * MIB)
    full = stalled_reader(node, "large")
    for _ in range(8):
        stalled_reader(node, "large").close()
    read_often(node, tmp_path, "other", MIB)
    assert rest(full) == body


@pytest.mark.sample("*")
@pytest.mark.parametrize(("ring", "zero_copy"), [("io_uring", True), ("epoll", True), ("io_uring", False)])
def test_only_large_hot_ranges_are_spliced(start, tmp_path, ring, zero_copy):
    node, log = start(ring, zero_copy=zero_copy), tmp_path / "strace.log"
    machine.require_tracing()
    with Child("strace", [programs.debian("strace"), "-f", "-s0", "-e", "vmsplice", "-p", node.pid], log) as strace:
        until("strace has attached", lambda: "attached" in strace.text(), 60)
        read_often(node, tmp_path, "small", 64 << 10)
        body = read_often(node, tmp_path, "cool", MIB, reads=3)
        # The response's head counts too.
        for length in [SPLICED_BYTES_MIN - 1024, SPLICED_BYTES_MIN]:
            assert "vmsplice" not in strace.text()
            for _ in range(READS):
                assert rest(stalled_reader(node, "cool", unaligned(length))) == body[1001:][:length]
        read_often(node, tmp_path, "hot", MIB)
    assert (f"= {SPLICED_BYTES_MIN}" in strace.text()) == zero_copy
    assert ("= 524288" in strace.text()) == zero_copy


def test_shards_are_placed_on_the_named_numa_nodes(start):
    places = pathlib.Path("/sys/devices/system/node")
    if not places.exists():
        pytest.skip("this kernel has no NUMA support")
    place = next(places.glob(f"node*/cpu{max(os.sched_getaffinity(0))}")).parent
    node = start(numa_nodes=place.name.removeprefix("node"))
    threads = pathlib.Path(f"/proc/{node.pid}/task").glob("*/comm")
    (shard,) = [int(each.parent.name) for each in threads if each.read_text() == "nilas-shard-0\n"]
    (core,) = os.sched_getaffinity(shard)
    assert (place / f"cpu{core}").exists()
    with pytest.raises(RuntimeError, match='server.numa_nodes = "999": expected "all"'):
        start(numa_nodes="999")


def test_a_half_closed_reader_is_waited_for_without_spinning(start, tmp_path):
    node = start("io_uring")
    body = read_often(node, tmp_path, "large", 12 * MIB)
    reader = stalled_reader(node, "large")
    reader.shutdown(socket.SHUT_WR)

    def ticks():
        return sum(map(int, pathlib.Path(f"/proc/{node.pid}/stat").read_text().split()[13:15]))

    def rests():
        before = ticks()
        time.sleep(0.5)
        return ticks() - before <= 1

    until("the node rests", rests, 10)
    assert rest(reader) == body


def test_spliced_sectors_leave_their_huge_pages_when_they_are_replaced(start, tmp_path):
    """A stalled reader would otherwise pin one huge page after another."""
    node = start()

    def unmerged_bytes():
        mappings = pathlib.Path(f"/proc/{node.pid}/smaps").read_text()
        if " hg " not in mappings and " nh " not in mappings:
            pytest.skip("this kernel has no transparent huge pages")
        # Stacks may be marked too, but hardly any of their pages are resident.
        ranges = re.findall(r"\nRss: +(\d+).*?VmFlags:([^\n]*)", mappings, re.DOTALL)
        return max((int(kib) << 10 for kib, flags in ranges if " nh " in flags), default=0)

    read_often(node, tmp_path, "large", 12 * MIB)
    assert unmerged_bytes() < 2 * MIB
    for number in range(20):
        read_often(node, tmp_path, f"other-{number}", MIB, reads=1)
    assert unmerged_bytes() >= 8 * MIB
