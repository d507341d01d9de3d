"""The ways of reading, in turn, round after round. A pass whose rows differ from the direct one ends the run."""

import collections
import contextlib
import dataclasses
import itertools
import json
import pathlib
import random
import shutil
import subprocess
import sys
import tempfile

import rich.console
import rich.progress

from .. import compaction, device, engine, node, tables, watch
from ..client import until
from ..matrix import install
from ..recorder import BINARIES, REPOSITORY, Recorder
from ..seaweed import Seaweed
from . import lake

# DuckDB alone reads from nginx too: the bare Parquet files, and the whole tables.
FLOORS = ["nginx-parquet", "nginx-iceberg"]
WAYS = ["direct", "cold", "cold-watched", "warm", "restarted"]
RECOVERY_SECONDS_MAX = 120
MISSES_SHOWN_MAX = 10


@dataclasses.dataclass
class Pass:
    """All queries, once."""

    engine: str
    latency_ms: int
    way: str
    seconds: dict
    # Counted by the proxy that adds the latency; at 0 ms there is none.
    origin_requests: int | None = None
    origin_bytes: int | None = None
    distinct_bytes: int | None = None


def measure(options):
    """Every pass, in the order in which it ran."""
    build_recorder()
    cells = list(itertools.product(options.engines, options.latencies_ms))
    passes = sum(options.rounds * len(WAYS + FLOORS * (name == "duckdb")) + 1 for name, _ in cells)
    with contextlib.ExitStack() as stack:
        wave, nodes = _Wave(options, stack, passes), {}
        for cell in cells * options.rounds:
            if cell in nodes:
                nodes[cell].stop()
            nodes[cell] = wave.round(*cell)
        wave.compact(nodes.values())
        for cell, cache in nodes.items():
            wave.read(*cell, {"compacted": cache.endpoint})
        return wave.passes


class _Wave:
    def __init__(self, options, stack, passes):
        self.options, self.stack, self.queries = options, stack, lake.queries()
        self.passes, self.digests = [], {}
        self.progress = stack.enter_context(rich.progress.Progress(console=rich.console.Console(stderr=True)))
        self.task = self.progress.add_task("writing the tables", total=passes * len(self.queries))
        self.folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="nilas-wave-")))
        self.seaweed = self._kept(Seaweed(self.folder / "seaweed"))
        origin = self.seaweed.endpoint
        self.catalog = tables.open_catalog(self.seaweed, origin)
        lake.load(self.catalog, options.scale)
        self.tables = lake.describe(self.catalog)
        nginx, self.static = lake.serve_copy(origin, self.folder / "nginx")
        self._kept(nginx)
        self.proxies = {ms: self._kept(Recorder(origin, self.folder / str(ms), ms)) for ms in options.latencies_ms if ms}

    def round(self, name, latency_ms):
        """Each way once. Gives the restarted node, which watches the catalog; the cold one knows nothing."""
        origin, folder = self.proxies.get(latency_ms, self.seaweed).endpoint, self.folder / f"{name}-{latency_ms}"
        shutil.rmtree(folder, ignore_errors=True)
        self.read(name, latency_ms, {"direct": origin})
        cache = self._start(origin, folder, is_watching=True)
        self.read(name, latency_ms, {"cold-watched": cache.endpoint})
        cache.stop()
        shutil.rmtree(folder)
        cache = self._start(origin, folder, is_watching=False)
        self.read(name, latency_ms, {"cold": cache.endpoint})
        floors = dict.fromkeys(FLOORS, self.static) if name == "duckdb" else {}
        self.read(name, latency_ms, {"warm": cache.endpoint, **floors})
        device.until_nothing_is_written(cache)
        cache.stop()
        cache = self._start(origin, folder, is_watching=True)
        self.read(name, latency_ms, {"restarted": cache.endpoint})
        return cache

    def compact(self, nodes):
        """Rewrites every table of several files, and lets the nodes prefetch."""
        self.progress.update(self.task, description="compacting")
        for name in [name for name, table in self.tables.items() if len(table["files"]) > 1]:
            compaction.rewrite(self.seaweed, name)
            for cache in nodes:
                watch.hint_at(cache, name)
        self.tables = lake.describe(self.catalog)
        for cache in nodes:
            self._wait_for(cache)

    def read(self, name, latency_ms, endpoints):
        """A pass for each way in `endpoints`. They take turns at every query, so a drifting machine slows all alike."""
        self.progress.update(self.task, description=f"{name}, {latency_ms} ms, {next(iter(endpoints))}".ljust(30))
        proxy, seconds = self.proxies.get(latency_ms), {way: {} for way in endpoints}
        mark = proxy and proxy.mark()
        with contextlib.ExitStack() as stack:
            workers = [(way, stack.enter_context(self._worker(name, way, it))) for way, it in endpoints.items()]
            for query, sql in self.queries.items():
                random.shuffle(workers)
                for way, execute in workers:
                    seconds[way][query], digest = execute(sql)
                    if self.digests.setdefault((name, query), digest) != digest:
                        sys.exit(f"{name} gave other rows for {query} {way} than direct")
                    self.progress.advance(self.task)
        for way in endpoints:
            traffic = traffic_of(proxy.since(mark)) if proxy and way not in FLOORS else ()
            if traffic and way in ("warm", "restarted"):
                for record in [each for each in proxy.since(mark) if each["bytes_sent"]][:MISSES_SHOWN_MAX]:
                    print(f"{name} missed in the {way} pass: {record}", file=sys.stderr)
            self.passes.append(Pass(name, latency_ms, way, seconds[way], *traffic))

    def _worker(self, name, way, endpoint):
        return engine_process(name, endpoint, self.tables, {"as_parquet": True} if way == "nginx-parquet" else {})

    def _start(self, origin, folder, is_watching):
        """A node on the device in `folder`, once it has done all that it does unasked."""
        catalogs = [watch.catalog_settings(self.seaweed)] if is_watching else []
        cache = self.stack.enter_context(running_node(origin, folder, self.options, catalogs=catalogs))
        if is_watching:
            self._wait_for(cache)
        return cache

    def _wait_for(self, cache):
        watch.wait_until_warm(cache, {name: table["metadata"] for name, table in self.tables.items()})
        watch.wait_for_jobs(cache, watch.WARM_SECONDS_MAX * max(float(self.options.scale), 1))

    def _kept(self, server):
        self.stack.callback(server.stop)
        return server


def budget_mebibytes(scale):
    """The size of a cache, which holds all tables."""
    return max(int(768 * float(scale)), 256)


@contextlib.contextmanager
def running_node(origin, folder, options, more_keys=None, **more):
    """A node that has recovered the device in `folder`."""
    budget = f"{budget_mebibytes(options.scale)}MiB"
    keys = {"cache.data_bytes": budget, "disk.path": folder, "disk.data_bytes": budget}
    keys |= {"disk.metadata_bytes": "128MiB", "disk.mapping_bytes": "64MiB", **(more_keys or {})}
    cache = node.Node(origin, folder, keys, options.shards, **more)
    try:
        until("the device is recovered", lambda: device.is_recovered(cache), RECOVERY_SECONDS_MAX)
        yield cache
    finally:
        cache.stop()


@contextlib.contextmanager
def engine_process(name, endpoint, described_tables, options):
    """A function from SQL to its seconds and digest, in a new process of the engine."""
    job = {"engine": name, "endpoint": dataclasses.asdict(endpoint), "options": options, "tables": described_tables}
    command = [sys.executable, "-m", "lakehouse.wave.worker"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
    environment = node.quiet_environment()
    if name == "chdb":
        environment["PYTHONPATH"] = str(install.python_path("chDB-wave"))
    with subprocess.Popen(command, **pipes, cwd=engine.FOLDER, env=environment) as worker:

        def ask(message):
            with contextlib.suppress(BrokenPipeError):
                worker.stdin.write(f"{json.dumps(message)}\n".encode())
            return json.loads(worker.stdout.readline() or sys.exit(f"{name} ended with status {worker.wait()}"))

        # Its start must not compete with another worker's query.
        ask(job)
        yield ask
    if worker.returncode:
        sys.exit(f"{name} ended with status {worker.returncode}")


def build_recorder():
    if not (BINARIES / "nilas-recorder").exists():
        subprocess.run(["cargo", "build", "--bin", "nilas-recorder"], cwd=REPOSITORY, check=True)


def traffic_of(records):
    """Requests that the origin answered, the bytes it sent, and how many of them were distinct."""
    pieces = collections.defaultdict(list)
    for record in records:
        if record["method"] == "GET" and record["status"] in (200, 206):
            first = (record["range"] or "bytes=0-").removeprefix("bytes=").split("-")[0]
            # Where a suffix begins is not known: beyond every other byte.
            start = int(first) if first else 1 << 60
            pieces[record["path"], record["query"]].append((start, start + record["bytes_sent"]))
    return len(records), sum(record["bytes_sent"] for record in records), sum(map(_union_length, pieces.values()))


def _union_length(pieces):
    length, reached = 0, 0
    for start, end in sorted(pieces):
        length += max(end - max(start, reached), 0)
        reached = max(reached, end)
    return length
