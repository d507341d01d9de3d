"""What the day cost on each side, and the measures that have targets."""

import dataclasses
import itertools
from collections.abc import Iterator, Sequence

from . import optimum, plan
from .sides import NGINX
from .trace import Kind, Step, Trace

REPEAT_MAX, FIRST_EXACT_MAX, FIRST_OPEN_MAX, AFTER_COMMIT_MAX = 0.02, 1.3, 4, 0.02
OPTIMUM_MAX, NGINX_BYTES_MAX, NGINX_TIME_MAX = 1.3, 0.6, 0.8
ENGINE_TITLES = {"duckdb": "DuckDB", "trino": "Trino", "spark": "Spark"}


@dataclasses.dataclass
class Cost:
    """Of one step on one side."""

    origin_bytes: int
    seconds: float = 0


# By side, for each step.
Costs = dict[str, list[Cost]]


@dataclasses.dataclass(frozen=True)
class Measure:
    name: str
    title: str
    value: float
    target: float | None


class Day:
    """A trace, and what it cost."""

    def __init__(self, trace: Trace, costs: Costs) -> None:
        self.trace, self.costs = trace, costs
        self.optimum = optimum.origin_bytes(trace)

    def origin_bytes(self, side: str) -> int:
        return sum(cost.origin_bytes for step, cost in self._steps(side) if step.kind.is_counted)

    def dashboard_seconds(self, side: str, engine: str) -> float:
        return sum(cost.seconds for _, cost in self._queries(side, Kind.DASHBOARD, engine))

    def measures(self, side: str) -> Iterator[Measure]:
        """Where a step occurs several times, its worst occurrence counts."""
        for engine, title in ENGINE_TITLES.items():
            worst = _worst_share(self._queries(side, Kind.REPEAT, engine))
            yield Measure(f"repeated/{engine}", f"A repeated report in {title}", worst, REPEAT_MAX)
        for engine, title in ENGINE_TITLES.items():
            runs = self._queries(side, Kind.REPORT, engine)
            is_open = any(read.end is None for step, _ in runs for read in step.reads)
            first_max = FIRST_OPEN_MAX if is_open else FIRST_EXACT_MAX
            yield Measure(f"first/{engine}", f"A report's first run in {title}", _worst_share(runs), first_max)
        for kind, title, target in [
            (Kind.APPEND, "an append", AFTER_COMMIT_MAX),
            (Kind.COMPACTION, "the compaction", AFTER_COMMIT_MAX),
            (Kind.SCAN, "the scan", None),
        ]:
            firsts = [after for (step, _), after in itertools.pairwise(self._steps(side)) if step.kind == kind]
            yield Measure(f"after/{kind}", f"The first query after {title}", _worst_share(firsts), target)
        fetched = self.origin_bytes(side)
        yield Measure("bytes-vs-optimum", "Origin bytes of the day ÷ the optimum's", fetched / sum(self.optimum), OPTIMUM_MAX)
        if NGINX in self.costs:
            yield Measure("bytes-vs-nginx", "The same ÷ nginx's", fetched / self.origin_bytes(NGINX), NGINX_BYTES_MAX)
            for engine in plan.ENGINES:
                ratio = self.dashboard_seconds(side, engine) / self.dashboard_seconds(NGINX, engine)
                title = f"Time of the dashboards in {ENGINE_TITLES[engine]} ÷ nginx's"
                yield Measure(f"time-vs-nginx/{engine}", title, ratio, NGINX_TIME_MAX)

    def _steps(self, side: str) -> list[tuple[Step, Cost]]:
        return list(zip(self.trace.steps, self.costs[side], strict=True))

    def _queries(self, side: str, kind: Kind, engine: str) -> list[tuple[Step, Cost]]:
        return [(step, cost) for step, cost in self._steps(side) if (step.kind, step.engine) == (kind, engine)]


def _worst_share(queries: Sequence[tuple[Step, Cost]]) -> float:
    """Origin bytes, divided by the bytes of the query's columns."""
    return max(cost.origin_bytes / step.column_bytes for step, cost in queries)
