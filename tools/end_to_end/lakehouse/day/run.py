"""Runs the day with real engines. The sides take turns at every query, and the direct side's requests give the trace."""

import contextlib
import itertools
import pathlib
import random
import sys
import tempfile
import time
import urllib.parse
from collections.abc import Mapping, Sequence

from .. import watch
from ..recorder import Recorder
from ..seaweed import Seaweed
from . import plan, sides
from .engines import Engines
from .lake import Lake
from .measures import Cost, Costs
from .trace import File, Kind, Read, Step, Trace

LATENCY_MS = 30
REHEARSALS = 2
ANONYMOUS = {"name": "anonymous", "actions": ["Read"]}


def measure(scale: int, eviction: str | None) -> tuple[Trace, Costs]:
    with tempfile.TemporaryDirectory(prefix="nilas-day-") as folder, contextlib.ExitStack() as stack:
        day = _Day(pathlib.Path(folder), stack, scale, eviction)
        actions = list(plan.actions(scale))
        for number, action in enumerate(actions, 1):
            day.perform(action)
            day.tell(f"step {number} of {len(actions)}: {action.kind} {action.engine}")
        return day.finish()


class _Day:
    def __init__(self, folder: pathlib.Path, stack: contextlib.ExitStack, scale: int, eviction: str | None) -> None:
        self._started, self._chance = time.monotonic(), random.Random(1)
        self._seaweed = Seaweed(folder / "seaweed", identities=[ANONYMOUS])
        stack.callback(self._seaweed.stop)
        self._lake = Lake(self._seaweed)
        self._trace = Trace(plan.cache_bytes(scale), self._lake.files)
        self._trace.steps.append(self._lake.load(plan.STALE, plan.STALE_DAYS, scale))
        self._trace.steps.append(self._lake.load(plan.EVENTS, range(plan.TODAY[0]), scale))
        self.tell("the tables are written")
        # Each side has a proxy of its own in front of the origin, which adds the latency and records the requests.
        self._proxies: dict[str, Recorder] = {}
        self._sides: dict[str, sides.Side] = {}
        for name in (sides.DIRECT, sides.NGINX, *sides.NODES):
            self._proxies[name] = Recorder(self._seaweed.endpoint, folder / name)
            stack.callback(self._proxies[name].stop)
            self._sides[name] = self._start_side(name, folder / name, stack, eviction)
        self._engines = Engines(self._seaweed, {name: side.endpoint for name, side in self._sides.items()}, folder, stack)
        self.tell("the engines have started")
        for engine in plan.ENGINES * REHEARSALS:
            for name in self._sides:
                self._engines.rows(engine, name, plan.REHEARSAL)
        # By side, the place in its proxy's record at which each step began, and the seconds of its query.
        self._marks = {name: [0] * len(self._trace.steps) for name in self._sides}
        self._seconds = {name: [0.0] * len(self._trace.steps) for name in self._sides}
        # By query, the rows that it has returned since the last append.
        self._expected: dict[plan.Query, list[list[int]]] = {}

    def tell(self, progress: str) -> None:
        print(f"{time.monotonic() - self._started:4.0f} s  {progress}", file=sys.stderr, flush=True)

    def perform(self, action: plan.Action) -> None:
        for side in self._sides.values():
            side.settle()
        if action.kind.is_counted and not self._trace.steps[-1].kind.is_counted:
            for name, side in self._sides.items():
                side.check_full()
                self._proxies[name].set_latency(LATENCY_MS)
        for name, proxy in self._proxies.items():
            self._marks[name].append(proxy.mark())
            self._seconds[name].append(0.0)
        self._trace.steps.append(self._query(action, action.query) if action.query else self._commit(action.kind))

    def finish(self) -> tuple[Trace, Costs]:
        """Whatever a cache has fetched until the next step begins counts for a step."""
        costs: Costs = {}
        for name, proxy in self._proxies.items():
            records, marks = proxy.since(0), self._marks[name]
            fetched = [sum(it["bytes_sent"] for it in records[start:end]) for start, end in itertools.pairwise([*marks, None])]
            costs[name] = list(map(Cost, fetched, self._seconds[name]))
        return self._trace, costs

    def _start_side(self, name: str, folder: pathlib.Path, stack: contextlib.ExitStack, eviction: str | None) -> sides.Side:
        origin, cache_bytes = self._proxies[name].endpoint, self._trace.cache_bytes
        if name == sides.DIRECT:
            return sides.Side(origin)
        if name == sides.NGINX:
            return sides.SliceCache(origin, folder, cache_bytes, stack)
        settings = sides.node_settings(name, folder, cache_bytes, eviction)
        side = sides.Nilas(origin, folder, settings, watch.catalog_settings(self._seaweed))
        stack.callback(side.node.stop)
        side.follow_commit(self._lake.metadata_locations)
        return side

    def _query(self, action: plan.Action, query: plan.Query) -> Step:
        for name in self._chance.sample(list(self._sides), len(self._sides)):
            started = time.monotonic()
            rows = self._engines.rows(action.engine, name, query)
            self._seconds[name][-1] = time.monotonic() - started
            if not rows or rows != self._expected.setdefault(query, rows):
                sys.exit(f"{action.engine} returned {rows} on the side {name}, and not {self._expected.get(query)}: {query.sql}")
            # This waits for the cache's requests in flight, which would take CPU time from the next side.
            self._proxies[name].mark()
        needed = self._lake.needed_chunks(query)
        records = self._proxies[sides.DIRECT].since(self._marks[sides.DIRECT][-1])
        gets = [(urllib.parse.unquote(it["path"]), it["range"]) for it in records if it["method"] == "GET"]
        numbers = self._lake.numbers
        reads = taken([(numbers[path], header) for path, header in gets if path in numbers], self._lake.files, needed)
        return Step(action.kind, action.engine, sum(len(chunk) for chunks in needed.values() for chunk in chunks), reads)

    def _commit(self, kind: Kind) -> Step:
        if kind == Kind.APPEND:
            step = self._lake.append(side.upload_endpoint for side in self._sides.values())
            self._expected.clear()
        else:
            self._engines.compact_today()
            step = self._lake.last_commit(plan.EVENTS, kind)
        assert step.added, f"the {kind} has committed nothing"
        for side in self._sides.values():
            side.follow_commit({plan.EVENTS: self._lake.metadata_locations[plan.EVENTS]})
        return step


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
