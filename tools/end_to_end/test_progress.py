"""Background work never hangs the node, and a node whose shard does hang says so."""

import collections
import concurrent.futures
import contextlib
import ctypes
import json
import os
import pathlib
import re
import threading
import time
import urllib.error

import pytest

from lakehouse import cli
from lakehouse.client import until
from lakehouse.endpoint import Endpoint
from lakehouse.handmade import FILE_ID
from lakehouse.http_service import HttpService
from lakehouse.node import Node
from lakehouse.wire import Question, Wire

BUDGETS_MIB = {"cache.data_bytes": 64, "cache.metadata_bytes": 16, "cache.mapping_bytes": 16, "limits.buffer_bytes": 96}
# What OPERATIONS.md allows beside the budgets, for two shards.
OVERHEAD_MIB = 64
EMPTY_LISTING = 200, {}, b"<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>"
PTRACE_DETACH, PTRACE_SEIZE, PTRACE_INTERRUPT = 17, 0x4206, 0x4207
WAIT_FOR_THREADS = 0x40000000


@contextlib.contextmanager
def node_before(list_folder, folder, keys=None, ring="auto", read_seconds=0):
    """A node whose origin has every key, with its path as content, and answers listings with `list_folder()`."""

    def respond(request):
        time.sleep(read_seconds)
        return list_folder() if "list-type" in request.query else (200, {"etag": '"1"'}, request.path.encode())

    with HttpService(respond) as origin:
        budgets = {name: f"{mib}MiB" for name, mib in BUDGETS_MIB.items()}
        node = Node(Endpoint(origin.server_port, "origin", "secret"), folder, budgets | (keys or {}), ring=ring)
        try:
            yield node
        finally:
            node.stop()


def read_all(node, paths, connections):
    """Reads each path once and checks its content. A read that gets no response raises TimeoutError."""

    def read(share):
        with contextlib.closing(Wire(node.endpoint)) as wire:
            for path in share:
                response = wire.ask(Question("GET", path))
                assert (response.status, response.body) == (200, path.encode()), response.body.decode()

    with concurrent.futures.ThreadPoolExecutor(connections) as pool:
        list(pool.map(read, [paths[first::connections] for first in range(connections)]))


def data_files(objects, folders):
    """Their names make the node list each folder, to find out whether it is a table's."""
    return [f"/lake/{number % folders}/data/{number // folders}-{FILE_ID}.parquet" for number in range(objects)]


@pytest.mark.parametrize(
    ("objects", "folders", "ring"),
    [
        (4000, 4000, "auto"),
        *(
            pytest.param(200_000, 20_000, ring, marks=[pytest.mark.long, pytest.mark.alone, pytest.mark.timeout(1800)])
            for ring in ("io_uring", "epoll")
        ),
    ],
)
def test_thousands_of_data_folders_are_read_without_a_stall_and_within_the_budget(tmp_path, objects, folders, ring):
    def list_slowly():
        time.sleep(0.03)
        return EMPTY_LISTING

    # The origin shares this interpreter with 64 readers, so on a busy machine it is slow enough to count as down.
    with node_before(list_slowly, tmp_path, {"origin.first_byte_timeout": "60s"}, ring) as node:
        read_all(node, data_files(objects, folders), 64)
        read_all(node, [f"/lake/other/{number}" for number in range(8)], 8)
        status = pathlib.Path(f"/proc/{node.pid}/status").read_text()
        peak_mib = int(re.search(r"VmHWM:\s*(\d+)", status)[1]) >> 10
        print(f"{objects} objects on {node.ring()}: at most {peak_mib} MiB resident")
        assert peak_mib <= sum(BUDGETS_MIB.values()) + OVERHEAD_MIB
        assert node.admin("/healthz") == "ok\n"
        assert "stopped making progress" not in node.text()


@pytest.mark.parametrize("origin_requests_max", [1, 2, 512])
def test_a_listing_that_never_ends_delays_no_read_or_revalidation(tmp_path, origin_requests_max):
    test_is_over = threading.Event()

    def list_never():
        test_is_over.wait()
        return EMPTY_LISTING

    keys = {"cache.mutable_ttl": "0s", "origin.in_flight_requests_max": origin_requests_max}
    try:
        with node_before(list_never, tmp_path, keys) as node:
            read_all(node, data_files(20, 10) * 3, 4)
    finally:
        test_is_over.set()


def test_failing_listings_do_not_open_the_circuit_breaker(tmp_path):
    reads_are_done, listings = threading.Event(), collections.deque()

    def fail_to_list():
        reads_are_done.wait()
        listings.append(1)
        return 500, {}, b"<Error><Code>InternalError</Code></Error>"

    with node_before(fail_to_list, tmp_path) as node:
        read_all(node, data_files(60, 60), 1)
        reads_are_done.set()
        until("every folder is listed", lambda: len(listings) >= 60 or node.stats()["origin_breaker_open"], 60)
        assert not node.stats()["origin_breaker_open"]
        read_all(node, ["/lake/other"], 1)


def test_reads_that_time_out_in_the_nodes_own_queue_do_not_open_the_circuit_breaker(tmp_path):
    def status(number):
        with contextlib.closing(Wire(node.endpoint)) as wire:
            return wire.ask(Question("GET", f"/lake/{number}")).status

    keys = {"origin.in_flight_requests_max": 1, "origin.first_byte_timeout": "2s", "origin.hedge": False}
    with node_before(lambda: EMPTY_LISTING, tmp_path, keys, read_seconds=0.7) as node:
        with concurrent.futures.ThreadPoolExecutor(12) as pool:
            assert set(pool.map(status, range(12))) == {200, 503}
        assert status(12) == 200
        assert not node.stats()["origin_breaker_open"]


@contextlib.contextmanager
def frozen_thread(pid, name):
    """Stops one thread of a child process, as a debugger does."""
    tasks = pathlib.Path(f"/proc/{pid}/task").iterdir()
    [thread] = [int(task.name) for task in tasks if (task / "comm").read_text().strip() == name]
    ptrace = ctypes.CDLL(None, use_errno=True).ptrace
    for request in (PTRACE_SEIZE, PTRACE_INTERRUPT):
        assert ptrace(request, thread, None, None) == 0, os.strerror(ctypes.get_errno())
    os.waitpid(thread, WAIT_FOR_THREADS)
    try:
        yield
    finally:
        assert ptrace(PTRACE_DETACH, thread, None, None) == 0


def probe(node, path):
    try:
        return 200, node.admin(path)
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()


def test_a_stalled_shard_fails_the_probes_and_the_status_until_it_runs_again(tmp_path):
    with node_before(lambda: EMPTY_LISTING, tmp_path) as node:
        with frozen_thread(node.pid, "nilas-shard-1"):
            until("/healthz fails", lambda: probe(node, "/healthz")[0] == 503, 60)
            status, body = probe(node, "/readyz")
            assert (status, json.loads(body)["phase"]) == (503, "stalled")
            assert "\nnilas_ready 0\n" in node.admin("/metrics")
            assert "stalled" in cli.nilas("status", cli.admin(node), status=1).stdout
            [line] = [line for line in node.text().splitlines() if "stopped making progress" in line]
            assert "shard=1" in line
        until("/healthz passes", lambda: probe(node, "/healthz")[0] == 200, 60)
        cli.nilas("status", cli.admin(node))
        assert "making progress again" in node.text()
        read_all(node, data_files(8, 8), 8)
