"""A cached read of 8 MiB, alone and beside many clients that download a cached file slowly."""

import contextlib
import itertools
import multiprocessing
import multiprocessing.synchronize
import socket
import statistics
import time

from ..endpoint import Endpoint
from ..wire import Question, Wire
from .client import Client
from .content import KIB, MIB, new_path

READ_BYTES = 8 * MIB
BYTES_PER_SECOND, INTERVAL_SECONDS = 40_000, 0.5
# The clients start this far apart, so that 1,500 of them are spread over half of the node's memory.
SPACING_BYTES = 350 * KIB
# What the last client has before it.
REST_BYTES = 32 * MIB
READS, PAUSE_SECONDS = 21, 0.1
# No further read begins after this time, and a read that stalls counts with the client's timeout.
SECONDS_MAX = 10


def measure(endpoint: Endpoint, client: Client, count: int, ramp_seconds: float) -> tuple[float, float]:
    """Returns the median seconds alone, and beside `count` clients that have run for `ramp_seconds`."""
    length = count * SPACING_BYTES + REST_BYTES
    shared, own = new_path(length), new_path(READ_BYTES)
    client.get(shared, range(length))
    for _ in range(READS):
        client.get(own, range(READ_BYTES))
    alone = median_seconds(client, own)
    context = multiprocessing.get_context("fork")
    connected = context.Event()
    crowd = context.Process(target=download, args=(endpoint, shared, count, connected), daemon=True)
    crowd.start()
    try:
        assert connected.wait(60), "the slow clients could not connect"
        time.sleep(ramp_seconds)
        beside = median_seconds(client, own)
        assert crowd.is_alive(), "the slow clients have failed"
        return alone, beside
    finally:
        crowd.kill()
        crowd.join()


def median_seconds(client: Client, path: str) -> float:
    seconds: list[float] = []
    while len(seconds) < READS and sum(seconds) < SECONDS_MAX:
        time.sleep(PAUSE_SECONDS)
        before, began = client.seconds, time.monotonic()
        try:
            client.get(path, range(READ_BYTES))
            seconds.append(client.seconds - before)
        except TimeoutError:
            seconds.append(time.monotonic() - began)
    return statistics.median(seconds)


def download(endpoint: Endpoint, path: str, count: int, connected: multiprocessing.synchronize.Event) -> None:
    """The clients take turns, evenly spread over time. One that the node has cut off starts again."""

    def connect(number: int) -> socket.socket:
        connection = socket.socket()
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 32 * KIB)
        connection.connect(("127.0.0.1", endpoint.port))
        connection.sendall(Wire(endpoint).bytes_of(Question("GET", path, headers=(("Range", f"bytes={number * SPACING_BYTES}-"),))))
        connection.setblocking(False)
        return connection

    connections = [connect(number) for number in range(count)]
    connected.set()
    began = time.monotonic()
    for turn in itertools.count():
        if (early_seconds := began + turn * INTERVAL_SECONDS / count - time.monotonic()) > 0:
            time.sleep(max(early_seconds, 0.005))
        number, received = turn % count, b""
        try:
            with contextlib.suppress(ConnectionError):
                received = connections[number].recv(int(BYTES_PER_SECOND * INTERVAL_SECONDS))
        except BlockingIOError:
            continue
        if not received:
            connections[number].close()
            connections[number] = connect(number)
