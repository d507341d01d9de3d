"""Measures cold reads from an origin that throttles: through a node beside a direct client, and beside throttled tables."""

import argparse
import collections
import contextlib
import itertools
import os
import pathlib
import random
import statistics
import tempfile
import threading
import time
from collections.abc import Callable, Iterator

from . import node
from .endpoint import Endpoint
from .large_node.origin import BUCKET, Connection, Origin
from .query_speed.report import Report, add_output_flags, machine_facts
from .recorder import REPOSITORY
from .wire import Question, Wire

KIB, MIB = 1 << 10, 1 << 20
RATIO_MIN = 0.9
# Long enough that the rates depend on waiting, not on the processor.
LATENCY_SECONDS = 0.4
FILE_BYTES, FILES = 64 * MIB, 1000
TRIES_MAX, PAUSE_SECONDS = 10, 0.2
# For the throttled tables' clients to start, and for the node to notice.
RAMP_SECONDS = 4
SLOW_DOWN = b"<Error><Code>SlowDown</Code></Error>"

Piece = tuple[str, range]


class ThrottlingOrigin(Origin):
    """Refuses a share of each table's reads: all of them after the usual latency, or a part of them at once."""

    def __init__(self) -> None:
        super().__init__()
        self.RequestHandlerClass = ThrottlingConnection
        self.latency_seconds = LATENCY_SECONDS
        self.body = os.urandom(MIB + 1) * (FILE_BYTES // MIB)
        self.refused_shares: dict[str, float] = {}
        self.refusals: list[str] = []

    def add_table(self, name: str, refused_share: float, read_bytes: int) -> Iterator[Piece]:
        """Returns ranges that are far enough apart to be cold and to start no read-ahead."""
        self.refused_shares[name] = refused_share
        paths = [f"/{BUCKET}/{name}/data/{number}.bin" for number in range(FILES)]
        self.add(paths, self.body)
        starts = range(0, FILE_BYTES - read_bytes, 2 * max(read_bytes, 128 * KIB))
        pieces = [(path, range(start, start + read_bytes)) for path in paths for start in starts]
        random.shuffle(pieces)
        return iter(pieces)


class ThrottlingConnection(Connection):
    server: ThrottlingOrigin

    def _read(self, method: str, path: str, range_header: str | None) -> None:
        share = self.server.refused_shares[path.split("/")[2]]
        if random.random() >= share:
            super()._read(method, path, range_header)
            return
        self.server.refusals.append(path)
        if share == 1:
            self._wait()
        self._respond("503 Slow Down", len(SLOW_DOWN))
        self.connection.sendall(SLOW_DOWN if method == "GET" else b"")


class Readers:
    """Clients that read one piece after another. They repeat a refused read after a random pause that doubles, as SDKs do."""

    def __init__(self, endpoint: Endpoint, count: int, pieces: Iterator[Piece], body: bytes) -> None:
        self._endpoint, self._pieces, self._body = endpoint, pieces, body
        self._stopped = threading.Event()
        self._lock = threading.Lock()
        self.counts: collections.Counter[str] = collections.Counter()
        self._rates: list[float] = []
        self._threads = [threading.Thread(target=self._run, daemon=True) for _ in range(count)]
        for thread in self._threads:
            thread.start()

    def stop(self) -> float:
        """Lets the reads in flight end. Returns the successful reads per second."""
        self._stopped.set()
        for thread in self._threads:
            thread.join()
        assert len(self._rates) == len(self._threads), "a client has failed"
        return sum(self._rates)

    def _run(self) -> None:
        time.sleep(random.uniform(0, LATENCY_SECONDS))
        start, served = time.monotonic(), 0
        with contextlib.closing(Wire(self._endpoint)) as wire:
            while not self._stopped.is_set():
                served += self._read(wire, *next(self._pieces))
        self._rates.append(served / (time.monotonic() - start))

    def _read(self, wire: Wire, path: str, part: range) -> bool:
        for failures in range(TRIES_MAX):
            response = wire.ask(Question("GET", path, headers=(("Range", f"bytes={part.start}-{part.stop - 1}"),)))
            is_served = response.status == 206 and not response.is_cut
            with self._lock:
                self.counts.update(requests=1, errors=not is_served, cut=response.is_cut)
            if is_served:
                assert len(response.body) == len(part) and self._body.startswith(response.body, part.start), path
                return True
            if self._stopped.wait(random.uniform(0, PAUSE_SECONDS * 2 ** min(failures, 4))):
                break
        return False


class Run(contextlib.ExitStack):
    """One case's origin and node."""

    def __init__(self, arguments: argparse.Namespace, settings: dict[str, object]) -> None:
        super().__init__()
        self.arguments = arguments
        self.origin = ThrottlingOrigin()
        self.callback(self.origin.stop)
        folder = self.enter_context(tempfile.TemporaryDirectory(prefix="nilas-throttling-"))
        self.node = node.Node(self.origin.endpoint, folder, {"cache.immutable_globs": [f"{BUCKET}/**"]} | settings)
        self.callback(self.node.stop)
        # Of the measured reads through the node.
        self.counts: collections.Counter[str] = collections.Counter()

    def rate(self, endpoint: Endpoint, clients: int, pieces: Iterator[Piece]) -> float:
        readers = Readers(endpoint, clients, pieces, self.origin.body)
        time.sleep(self.arguments.seconds)
        rate = readers.stop()
        if endpoint == self.node.endpoint:
            self.counts += readers.counts
        return rate

    def ratio(self, measured: Callable[[], float], reference: Callable[[], float]) -> float:
        """The median of the rounds' ratios. The sides take turns in random order."""
        rounds = [{side: side() for side in random.sample([measured, reference], 2)} for _ in range(self.arguments.rounds)]
        return statistics.median(rates[measured] / rates[reference] for rates in rounds)


def light(run: Run, clients: int, read_bytes: int, refused_share: float = 0.15) -> float:
    """Reads per second through the node, divided by a direct client's, while a share of the requests is refused."""
    pieces = run.origin.add_table("events", refused_share, read_bytes)
    return run.ratio(lambda: run.rate(run.node.endpoint, clients, pieces), lambda: run.rate(run.origin.endpoint, clients, pieces))


def neighbours(run: Run, report: Report, name: str, tables: int) -> None:
    """Eight clients read a healthy table, alone and while 200 others retry tables whose reads are all refused."""
    pieces = run.origin.add_table("orders", 0, 4 * KIB)
    throttled = [run.origin.add_table(f"clicks-{number}", 1, FILE_BYTES // 2) for number in range(tables)]
    first_bytes = itertools.cycle([(path, part[: 4 * KIB]) for each in zip(*throttled, strict=True) for path, part in each])
    sent = []

    def alone() -> float:
        return run.rate(run.node.endpoint, 8, pieces)

    def beside() -> float:
        crowd = Readers(run.node.endpoint, 200, first_bytes, b"")
        time.sleep(RAMP_SECONDS)
        rate = alone()
        crowd.stop()
        sent.append(crowd.counts["requests"])
        return rate

    report.add_at_least(f"{name}/reads-vs-alone", run.ratio(beside, alone), RATIO_MIN)
    report.add(f"{name}/failed", run.counts["errors"], 0)
    report.add(f"{name}/throttled-requests-vs-sent", len(run.origin.refusals) / sum(sent))


def main() -> None:
    parser = argparse.ArgumentParser(prog="cargo perf throttling", description=__doc__)
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="default: %(default)s")
    parser.add_argument("--seconds", type=float, default=6, help="of each side in each round; default: %(default)s")
    parser.add_argument("--server-binary", type=pathlib.Path, default=REPOSITORY / "target/release/nilas-server")
    add_output_flags(parser)
    arguments = parser.parse_args()
    if arguments.rounds < 1 or arguments.seconds < 1 or arguments.rounds * arguments.seconds > 120:
        parser.error("--rounds and --seconds must be at least 1, and their product at most 120")
    node.SERVER = arguments.server_binary
    report = Report(machine_facts() | {"rounds": arguments.rounds, "seconds": arguments.seconds})
    with Run(arguments, {}) as run:
        report.add_at_least("light/reads-vs-direct", light(run, 64, 4 * KIB), RATIO_MIN)
    with Run(arguments, {}) as run:
        report.add("light-8mib/reads-vs-direct", light(run, 4, 8 * MIB))
        report.add("light-8mib/cut", run.counts["cut"], 0)
    with Run(arguments, {}) as run:
        report.add("unthrottled-8mib/reads-vs-direct", light(run, 4, 8 * MIB, refused_share=0))
    with Run(arguments, {}) as run:
        neighbours(run, report, "two-tables", 2)
    with Run(arguments, {"origin.in_flight_requests_max": 32}) as run:
        neighbours(run, report, "few-places", 8)
    report.finish("throttling", arguments)


if __name__ == "__main__":
    main()
