"""What the day cost on each side, and the measures that have targets."""

import dataclasses
import itertools
import statistics
from collections.abc import Iterator, Mapping, Sequence

from . import optimum, plan
from .sides import DIRECT, NGINX, OWN
from .trace import Kind, Step, Trace

REPEAT_MAX, FIRST_EXACT_MAX, FIRST_OPEN_MAX, AFTER_COMMIT_MAX = 0.02, 1.3, 4, 0.02
OPTIMUM_MAX, OWN_BYTES_MAX, NGINX_BYTES_MAX, NGINX_TIME_MAX = 1.3, 0.5, 0.6, 0.8
# The first query after a commit must meet one of these. The second is for engines whose own work is most of their time.
OWN_TIME_MAX, AGAIN_TIME_MAX = 0.5, 1.15
ENGINE_TITLES = {plan.DUCKDB: "DuckDB", plan.CLICKHOUSE: "ClickHouse", plan.TRINO: "Trino", plan.SPARK: "Spark"}
COMMIT_TITLES = {
    Kind.UPLOAD: "an append through the cache",
    Kind.PARTITION: "a new partition",
    Kind.APPEND: "an append",
    Kind.UPSERT: "an upsert",
    Kind.MERGE: "a copy-on-write merge",
    Kind.COMPACTION: "a compaction",
}


@dataclasses.dataclass
class Cost:
    """Of one step on one side. A replay knows only the first and the last."""

    origin_bytes: int
    seconds: float = 0
    origin_requests: int = 0
    # The part of `origin_bytes` that is from the files of the latest commit.
    new_bytes: int = 0
    # In a replay, the part of `origin_bytes` that the step's reads take. The rest was fetched ahead, or in vain.
    missed_bytes: int = 0


# By side, for each step.
Costs = dict[str, list[Cost]]


@dataclasses.dataclass(frozen=True)
class Measure:
    name: str
    title: str
    value: float
    target: float | None


@dataclasses.dataclass(frozen=True)
class FirstQuery:
    """An engine's first query after a commit, and its immediate repeat. The seconds are by side."""

    engine: str
    commit: Kind
    seconds: Mapping[str, float]
    again_seconds: Mapping[str, float]

    def versus_own(self, side: str) -> float:
        return self.seconds[side] / self.seconds[OWN]

    def versus_again(self, side: str) -> float:
        return self.seconds[side] / self.again_seconds[side]

    def meets_target(self, side: str) -> bool:
        return self.versus_own(side) <= OWN_TIME_MAX or self.versus_again(side) <= AGAIN_TIME_MAX


class Day:
    """A trace, and what it cost. `own_held_bytes` is what each engine's own cache holds at the end."""

    def __init__(self, trace: Trace, costs: Costs, own_held_bytes: Mapping[str, int] | None = None) -> None:
        self.trace, self.costs, self.own_held_bytes = trace, costs, own_held_bytes or {}
        self.optimum = optimum.origin_bytes(trace)
        self.engines = [name for name in plan.ENGINES if any((it.kind, it.engine) == (Kind.REPORT, name) for it in trace.steps)]
        self.is_replay = DIRECT not in costs

    def origin_bytes(self, side: str) -> int:
        return sum(cost.origin_bytes for step, cost in self._steps(side) if step.kind.is_counted)

    def dashboard_seconds(self, side: str, engine: str) -> float:
        return sum(cost.seconds for _, cost in self._queries(side, Kind.DASHBOARD, engine))

    def dashboard_bytes(self, side: str) -> int:
        """With what a cache fetches after commits. An engine without a cache adds nothing to the sum of the engines' own."""
        steps = [it for it in self._steps(side) if side != OWN or it[0].engine != plan.SPARK]
        return sum(cost.origin_bytes for step, cost in steps if step.kind in (Kind.DASHBOARD, Kind.AGAIN, *COMMIT_TITLES))

    def first_queries(self) -> list[FirstQuery]:
        found = []
        for number in (number for number, step in enumerate(self.trace.steps) if step.kind == Kind.AGAIN):
            first, again = ({side: costs[at].seconds for side, costs in self.costs.items()} for at in (number - 1, number))
            found.append(FirstQuery(self.trace.steps[number].engine, self.trace.steps[number - 2].kind, first, again))
        return sorted(found, key=lambda it: (plan.ENGINES.index(it.engine), plan.COMMITS.index(it.commit)))

    def measures(self, side: str) -> Iterator[Measure]:
        """Where a step occurs several times, its worst occurrence counts."""
        for engine in self.engines:
            worst = _worst_share(self._queries(side, Kind.REPEAT, engine))
            yield Measure(f"repeated/{engine}", f"A repeated report in {ENGINE_TITLES[engine]}", worst, REPEAT_MAX)
        for engine in self.engines:
            runs = self._queries(side, Kind.REPORT, engine)
            is_open = any(read.end is None for step, _ in runs for read in step.reads)
            first_max = FIRST_OPEN_MAX if is_open else FIRST_EXACT_MAX
            yield Measure(f"first/{engine}", f"A report's first run in {ENGINE_TITLES[engine]}", _worst_share(runs), first_max)
        for kind, title in (COMMIT_TITLES | {Kind.SCAN: "the scan"}).items():
            if firsts := [after for (step, _), after in itertools.pairwise(self._steps(side)) if step.kind == kind]:
                target = None if kind == Kind.SCAN else AFTER_COMMIT_MAX
                yield Measure(f"after/{kind}", f"The first query after {title}", _worst_share(firsts), target)
        if not self.is_replay:
            yield from self._after_commits(side)
        yield from self._totals(side)

    def _after_commits(self, side: str) -> Iterator[Measure]:
        shares, requests = [], []
        for (commit, _), (_, first) in itertools.pairwise(self._steps(side)):
            if commit.kind in COMMIT_TITLES:
                chunks = [chunk for number in commit.added for chunk in plan.DASHBOARD.chunks(self.trace.files[number])]
                shares.append(first.new_bytes / sum(map(len, chunks)))
                requests.append(first.origin_requests)
        title = "Share of the new files' hot columns that the first query after a commit fetches"
        yield Measure("new-columns/worst", title, max(shares), AFTER_COMMIT_MAX)
        yield Measure("new-columns/median", "The same, median", statistics.median(shares), None)
        yield Measure("first-requests", "Origin requests of that query, median", statistics.median(requests), None)
        repeats = [(step, cost) for step, cost in self._steps(side) if step.kind == Kind.AGAIN]
        yield Measure("again", "Share of all its columns that the immediate repeat fetches", _worst_share(repeats), None)

    def _totals(self, side: str) -> Iterator[Measure]:
        fetched = self.origin_bytes(side)
        yield Measure("bytes-vs-optimum", "Origin bytes of the day ÷ the optimum's", fetched / sum(self.optimum), OPTIMUM_MAX)
        if OWN in self.costs:
            title = "Origin bytes of the dashboards, with prefetch ÷ the sum of the engines' own caches"
            yield Measure("dashboard-bytes-vs-own", title, self.dashboard_bytes(side) / self.dashboard_bytes(OWN), OWN_BYTES_MAX)
            title = "The same ÷ own caches that would fetch each hot column exactly once"
            yield Measure("dashboard-bytes-vs-perfect-own", title, self.dashboard_bytes(side) / self._perfect_own_bytes(), None)
        if NGINX in self.costs:
            yield Measure("bytes-vs-nginx", "Origin bytes of the day ÷ nginx's", fetched / self.origin_bytes(NGINX), NGINX_BYTES_MAX)
            for engine in self.engines:
                ratio = self.dashboard_seconds(side, engine) / self.dashboard_seconds(NGINX, engine)
                title = f"Time of the dashboards in {ENGINE_TITLES[engine]} ÷ nginx's"
                yield Measure(f"time-vs-nginx/{engine}", title, ratio, NGINX_TIME_MAX)

    def _perfect_own_bytes(self) -> int:
        files = {read.file for step in self.trace.steps if step.kind == Kind.DASHBOARD for read in step.reads}
        hot_bytes = sum(len(chunk) for number in files for chunk in plan.DASHBOARD.chunks(self.trace.files[number]))
        return hot_bytes * len(set(self.engines) & set(plan.CACHING_ENGINES))

    def _steps(self, side: str) -> list[tuple[Step, Cost]]:
        return list(zip(self.trace.steps, self.costs[side], strict=True))

    def _queries(self, side: str, kind: Kind, engine: str) -> list[tuple[Step, Cost]]:
        return [(step, cost) for step, cost in self._steps(side) if (step.kind, step.engine) == (kind, engine)]


def _worst_share(queries: Sequence[tuple[Step, Cost]]) -> float:
    """Origin bytes, divided by the bytes of the query's columns."""
    return max(cost.origin_bytes / step.column_bytes for step, cost in queries)
