"""The node beside the engines' own file caches, with the same disk budget: ClickHouse (chDB) and Trino.

An engine has three readers: `direct`, `node`, and `own`, which reads the origin through the engine's cache. Each keeps its
process from the cold pass to the warm one. A run fails unless both caches really serve the warm pass.
"""

import argparse
import contextlib
import dataclasses
import functools
import itertools
import pathlib
import random
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from .. import device, trino
from ..endpoint import Endpoint
from ..recorder import Recorder
from ..seaweed import Seaweed
from ..tables import NAMESPACE, open_catalog
from . import lake, run, worker
from .run import Pass

# The reader of each way.
WAYS = {"direct": "direct", "cold": "node", "own-cold": "own", "warm": "node", "own-warm": "own"}
# The most that a warm pass may fetch from the origin, as a share of the direct one.
WARM_BYTES_SHARE_MAX = 0.05
AIMS = [("warm", "own-warm", 1.0), ("cold", "direct", 0.2), ("cold", "own-cold", 0.9)]

# From SQL to its seconds and the digest of its rows.
Execute = Callable[[str], tuple[float, str]]


@dataclasses.dataclass
class _Setup:
    seaweed: Seaweed
    tables: Mapping[str, Any]
    folder: pathlib.Path
    endpoints: Mapping[str, Endpoint]
    mebibytes: int


@contextlib.contextmanager
def _chdb(setup: _Setup) -> Iterator[dict[str, Execute]]:
    file_cache = {"folder": str(setup.folder), "mebibytes": setup.mebibytes}
    with contextlib.ExitStack() as stack:
        readers = {}
        for reader, endpoint in setup.endpoints.items():
            options = {"caches_metadata": True, "file_cache": file_cache if reader == "own" else None}
            readers[reader] = stack.enter_context(run.engine_process("chdb", endpoint, setup.tables, options))
        yield readers


@contextlib.contextmanager
def _trino(setup: _Setup) -> Iterator[dict[str, Execute]]:
    catalogs = {reader: trino.seaweed_catalog(setup.seaweed, endpoint) for reader, endpoint in setup.endpoints.items()}
    catalogs["own"] = trino.caching_catalog(setup.seaweed, setup.endpoints["own"], setup.folder, setup.mebibytes)
    with trino.Trino(setup.folder / "trino", catalogs, full_speed=True) as server:

        def execute(catalog: str, sql: str) -> tuple[float, str]:
            began = time.monotonic()
            rows = server.sql(trino.tpch_text(sql), NAMESPACE, catalog)
            return time.monotonic() - began, worker.digest_of_rows(rows)

        yield {reader: functools.partial(execute, reader) for reader in catalogs}


ENGINES = {"chdb": _chdb, "trino": _trino}


def measure(options: argparse.Namespace) -> list[Pass]:
    """Every timed pass, in the order in which it ran."""
    run.build_recorder()
    with contextlib.ExitStack() as stack:
        folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="nilas-wave-")))
        seaweed = Seaweed(folder / "seaweed")
        stack.callback(seaweed.stop)
        catalog = open_catalog(seaweed, seaweed.endpoint)
        lake.load(catalog, options.scale)
        described, passes = lake.describe(catalog), []
        for _, name, latency_ms in itertools.product(range(options.rounds), options.engines, options.latencies_ms):
            with tempfile.TemporaryDirectory(dir=folder) as scratch:
                passes += _Round(options, name, latency_ms).play(seaweed, described, pathlib.Path(scratch))
        return passes


class _Round:
    def __init__(self, options: argparse.Namespace, name: str, latency_ms: int) -> None:
        self.options, self.name, self.latency_ms = options, name, latency_ms
        self.queries: dict[str, str] = lake.queries(options.queries)
        self.digests: dict[str, str] = {}
        self.proxies: dict[str, Recorder] = {}
        self.readers: dict[str, Execute] = {}

    def play(self, seaweed: Seaweed, described: Mapping[str, Any], folder: pathlib.Path) -> list[Pass]:
        with contextlib.ExitStack() as stack:
            for reader in dict.fromkeys(WAYS.values()):
                self.proxies[reader] = Recorder(seaweed.endpoint, folder / reader)
                stack.callback(self.proxies[reader].stop)
            endpoints = {reader: proxy.endpoint for reader, proxy in self.proxies.items()}
            origin = endpoints["node"]
            with run.running_node(origin, folder / "first-node", self.options) as first:
                budget = run.budget_mebibytes(self.options.scale)
                setup = _Setup(seaweed, described, folder / "own", {**endpoints, "node": first.endpoint}, budget)
                self.readers = stack.enter_context(ENGINES[self.name](setup))
                if self.name == "trino":
                    # For the JVM's compiler. Each catalog has its own copy of the connector's classes.
                    self.read("direct", "cold")
            ports = (first.endpoint.port, first.admin_port)
            cache = stack.enter_context(run.running_node(origin, folder / "node", self.options, ports=ports))
            for proxy in self.proxies.values():
                proxy.set_latency(self.latency_ms)
            passes = [*self.read("direct"), *self.read("cold"), *self.read("own-cold")]
            # The engine's cache finishes its downloads, and its code has run as often as the node's reader.
            self.read("own-warm")
            device.until_nothing_is_written(cache)
            warm = self.read("warm", "own-warm")
        check_caches(passes[0], warm)
        return passes + warm

    def read(self, *ways: str) -> list[Pass]:
        """A pass for each way. They take turns at every query, so a drifting machine slows all alike."""
        print(f"{self.name}, {self.latency_ms} ms: {', '.join(ways)}", file=sys.stderr)
        proxies = {way: self.proxies[WAYS[way]] for way in ways}
        marks = {way: proxy.mark() for way, proxy in proxies.items()}
        seconds: dict[str, dict[str, float]] = {way: {} for way in ways}
        for query, sql in self.queries.items():
            for way in random.sample(ways, len(ways)):
                seconds[way][query], digest = self.readers[WAYS[way]](sql)
                if self.digests.setdefault(query, digest) != digest:
                    sys.exit(f"{self.name} gave other rows for {query} {way} than before")
        traffic = {way: run.traffic_of(proxy.since(marks[way])) for way, proxy in proxies.items()}
        return [Pass(self.name, self.latency_ms, way, seconds[way], *traffic[way]) for way in ways]


def check_caches(direct: Pass, warm: Sequence[Pass]) -> None:
    """Ends the run if a warm pass was not served by its cache."""
    for each in warm:
        if (each.origin_bytes or 0) > (direct.origin_bytes or 0) * WARM_BYTES_SHARE_MAX:
            fetched = f"{each.origin_bytes} bytes from the origin, and direct {direct.origin_bytes}"
            sys.exit(f"the cache was not used: {each.engine}'s pass {each.way} fetched {fetched}")


def ratios(passes: Sequence[Pass]) -> list[dict[str, Any]]:
    """Total times, each the median over passes of the same round."""
    found = []
    for (engine, latency_ms), (way, other, aim) in itertools.product(_cells(passes), AIMS):
        pairs = zip(_of(passes, engine, latency_ms, way), _of(passes, engine, latency_ms, other), strict=True)
        value = statistics.median(_total(one) / _total(two) for one, two in pairs)
        name = f"own-caches/{engine}-{latency_ms}ms/{way}-by-{other}"
        found.append({"name": name, "value": round(value, 3), "aim": aim, "met": value <= aim})
    return found


def tables(passes: Sequence[Pass]) -> str:
    """Markdown: the medians of each way, then the ratios."""
    lines = ["| engine | origin | way | seconds | origin requests | origin MB |", "|---|---|---|---:|---:|---:|"]
    for (engine, latency_ms), way in itertools.product(_cells(passes), WAYS):
        rounds = [(_total(it), it.origin_requests or 0, it.origin_bytes or 0) for it in _of(passes, engine, latency_ms, way)]
        seconds, requests, fetched = map(statistics.median, zip(*rounds, strict=True))
        lines.append(f"| {engine} | {latency_ms} ms | {way} | {seconds:.2f} | {requests:.0f} | {fetched / 1e6:.2f} |")
    aims = [f"{it['name']}: {it['value']}, aim {it['aim']}, {'met' if it['met'] else 'missed'}" for it in ratios(passes)]
    return "\n".join([*lines, "", *aims])


def _cells(passes: Sequence[Pass]) -> list[tuple[str, int]]:
    return list(dict.fromkeys((each.engine, each.latency_ms) for each in passes))


def _of(passes: Sequence[Pass], *cell: object) -> list[Pass]:
    return [each for each in passes if (each.engine, each.latency_ms, each.way) == cell]


def _total(one_pass: Pass) -> float:
    return float(sum(one_pass.seconds.values()))
