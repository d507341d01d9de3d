"""Runs the day with real engines. The direct side's requests give the trace.

The sides share the tables' files, and take turns so that none competes with another for the cores. If they shared a
catalog too, a later side would have more time to warm. So each side has a catalog of its own, which shows a commit only
when that side's turn begins. From then to the end of the turn, nothing waits for the side's cache.
"""

import bisect
import contextlib
import pathlib
import random
import sys
import tempfile
import time
import urllib.parse
from collections.abc import Mapping, Sequence
from typing import Any

from .. import watch
from ..recorder import Recorder
from ..scripted_catalog import ScriptedCatalog
from ..seaweed import TABLE_BUCKET, Seaweed
from . import engines, plan, sides
from .lake import Lake
from .measures import Cost, Day
from .trace import File, Read, Step, Trace

REHEARSALS = 2
CLOCK_PROBES = 10
ANONYMOUS = {"name": "anonymous", "actions": ["Read"]}

# A request that reached the origin, as `Recorder` reports it.
Request = Mapping[str, Any]


def measure(options: plan.Options) -> Day:
    with tempfile.TemporaryDirectory(prefix="nilas-day-") as folder, contextlib.ExitStack() as stack:
        run = _Run(options, pathlib.Path(folder), stack)
        turns = list(plan.turns(options.engines))
        for number, turn in enumerate(turns, 1):
            run.perform(turn)
            run.tell(f"turn {number} of {len(turns)}: {turn[0].kind} {turn[0].engine}")
        return run.finish()


class _Log:
    """One side's steps, and the requests that began during each: until the side's next step, whoever caused them.

    Reading the proxy's record waits for the requests in flight, which would give a cache time to warm. So requests are
    assigned to steps afterwards, by their times.
    """

    def __init__(self, proxy: Recorder) -> None:
        self.proxy = proxy
        self.starts: list[float] = []
        self.seconds: list[float] = []
        # When the proxy's clock started, on this process's clock. Each probe is late by its own duration.
        s3, ends = proxy.endpoint.boto3(), []
        for _ in range(CLOCK_PROBES):
            s3.head_bucket(Bucket=TABLE_BUCKET)
            ends.append(time.monotonic())
        self._epoch = min(end - probe["start_ms"] / 1000 for end, probe in zip(ends, proxy.since(0), strict=True))

    def begin_step(self) -> None:
        self.starts.append(time.monotonic())
        self.seconds.append(0)

    def end_query(self) -> None:
        self.seconds[-1] = time.monotonic() - self.starts[-1]

    def requests(self) -> list[list[Request]]:
        by_step: list[list[Request]] = [[] for _ in self.starts]
        for request in self.proxy.since(0):
            if number := bisect.bisect(self.starts, self._epoch + request["start_ms"] / 1000):
                by_step[number - 1].append(request)
        return by_step


class _Run:
    def __init__(self, options: plan.Options, folder: pathlib.Path, stack: contextlib.ExitStack) -> None:
        self._options, self._started, self._chance = options, time.monotonic(), random.Random(1)
        seaweed = Seaweed(folder / "seaweed", identities=[ANONYMOUS, *map(sides.origin_identity, options.engines)])
        stack.callback(seaweed.stop)
        self._lake = Lake(seaweed, options.group_rows)
        self._trace = Trace(options.cache_bytes, self._lake.files)
        self._trace.steps.append(self._lake.load(plan.STALE, plan.STALE_DAYS, options.scale))
        self._trace.steps.append(self._lake.load(plan.EVENTS, range(plan.RECENT.stop), options.scale))
        # By the number of a query's step.
        self._needed: dict[int, dict[int, list[range]]] = {}
        self.tell("the tables are written")
        self._catalogs: dict[str, ScriptedCatalog] = {}
        self._logs: dict[str, _Log] = {}
        self._sides: dict[str, sides.Side] = {}
        for name in (sides.DIRECT, *options.caches):
            self._catalogs[name] = stack.enter_context(ScriptedCatalog())
            self._lake.publish(self._catalogs[name])
            proxy = Recorder(seaweed.endpoint, folder / name)
            stack.callback(proxy.stop)
            self._logs[name] = _Log(proxy)
            for _ in self._trace.steps:
                self._logs[name].begin_step()
            self._sides[name] = self._start_side(name, folder / name, stack)
        self._engines = {name: self._start_engine(name, folder / name, stack) for name in (plan.BATCH, *options.engines)}
        self.tell("the engines have started")
        for engine in options.engines * REHEARSALS:
            for name in self._sides:
                self._check(engine, name, plan.REHEARSAL, self._engines[engine].rows(name, plan.REHEARSAL))

    def tell(self, progress: str) -> None:
        print(f"{time.monotonic() - self._started:4.0f} s  {progress}", file=sys.stderr, flush=True)

    def perform(self, turn: Sequence[plan.Action]) -> None:
        if turn[0].kind.is_counted and not self._trace.steps[-1].kind.is_counted:
            for name, side in self._sides.items():
                side.settle()
                side.check_full()
                self._logs[name].proxy.set_latency(self._options.latency_ms)
        for action in turn:
            self._trace.steps.append(self._query_step(action, action.query) if action.query else self._lake.change(action.kind))
        for name in self._chance.sample(list(self._sides), len(self._sides)):
            self._sides[name].settle()
            for action in turn:
                self._act(name, action)
            # This waits for the cache's requests in flight, which would take CPU time from the next side.
            self._logs[name].proxy.mark()

    def finish(self) -> Day:
        costs = {name: self._costs(log) for name, log in self._logs.items()}
        direct = self._logs[sides.DIRECT].requests()
        for number, needed in self._needed.items():
            gets = [(self._file_of(it), it["range"]) for it in direct[number] if it["method"] == "GET"]
            self._trace.steps[number].reads = taken([(file, header) for file, header in gets if file is not None], self._lake.files, needed)
        caching = [name for name in self._options.engines if name in plan.CACHING_ENGINES and sides.OWN in self._sides]
        return Day(self._trace, costs, {name: self._engines[name].own_cache_held_bytes() for name in caching})

    def _start_side(self, name: str, folder: pathlib.Path, stack: contextlib.ExitStack) -> sides.Side:
        origin, options = self._logs[name].proxy.endpoint, self._options
        if name in (sides.DIRECT, sides.OWN):
            return sides.Side(origin)
        if name == sides.NGINX:
            return sides.SliceCache(origin, folder, options.cache_bytes, stack)
        settings = sides.node_settings(name, folder, options.cache_bytes, options.eviction)
        catalog = {"name": "lake", "url": self._catalogs[name].url}
        side = sides.Nilas(origin, folder, settings, catalog, options.engines if name == sides.IDENTITIES else ())
        stack.callback(side.node.stop)
        watch.wait_until_warm(side.node, self._lake.metadata_locations)
        return side

    def _start_engine(self, name: str, folder: pathlib.Path, stack: contextlib.ExitStack) -> engines.Engine:
        folder.mkdir()
        places = {side: engines.Place(self._catalogs[side].url, it.endpoint_of(name)) for side, it in self._sides.items()}
        return engines.BY_NAME[name](engines.Setup(places, folder, self._options.cache_bytes + sides.METADATA_BYTES, stack))

    def _query_step(self, action: plan.Action, query: plan.Query) -> Step:
        needed = self._needed[len(self._trace.steps)] = self._lake.needed_chunks(query)
        return Step(action.kind, action.engine, sum(len(chunk) for chunks in needed.values() for chunk in chunks))

    def _act(self, side: str, action: plan.Action) -> None:
        self._logs[side].begin_step()
        if action.query:
            rows = self._engines[action.engine].rows(side, action.query)
            self._logs[side].end_query()
            self._check(action.engine, side, action.query, rows)
        else:
            self._lake.publish(self._catalogs[side])
            time.sleep(self._options.delay_seconds)

    def _check(self, engine: str, side: str, query: plan.Query, rows: list[list[int]]) -> None:
        if rows != (expected := self._lake.expected_rows(query)):
            sys.exit(f"{engine} returned {rows} on the side {side}, and not {expected}: {query.sql(query.table)}")

    def _costs(self, log: _Log) -> list[Cost]:
        costs = []
        added: list[int] = []
        for step, requests, seconds in zip(self._trace.steps, log.requests(), log.seconds, strict=True):
            added = step.added or added
            new_bytes = sum(it["bytes_sent"] for it in requests if self._file_of(it) in added)
            costs.append(Cost(sum(it["bytes_sent"] for it in requests), seconds, len(requests), new_bytes))
        return costs

    def _file_of(self, request: Request) -> int | None:
        return self._lake.numbers.get(urllib.parse.unquote(request["path"]))


def taken(requests: Sequence[tuple[int, str | None]], files: Sequence[File], needed: Mapping[int, Sequence[range]]) -> list[Read]:
    """The reads of one query, from each request's file and Range header.

    No proxy can see how much of an open-ended response was read, since sockets take megabytes more. So such a request
    is taken to end with the last chunk that the query needs before the next place at which it starts a request.
    """
    ranges = [(file, watch.range_of(header, files[file].length), not header or header.endswith("-")) for file, header in requests]
    reads = []
    for file, (start, last), is_open in ranges:
        start, end = max(start, 0), min(last + 1, files[file].length)
        if not is_open:
            reads.append(Read(file, start, end, end - start))
            continue
        following = min((first for other, (first, _), _ in ranges if other == file and first > start), default=end)
        ends = [chunk.stop for chunk in needed.get(file, ()) if start <= chunk.start < following]
        reads.append(Read(file, start, None, max(ends, default=following) - start))
    return reads
