"""The day's dashboards beside another team's scan of ten times the cache, with and without a guaranteed share.

In the recorded day, the reports and the scan read old partitions of the dashboards' table. Here those files are a table
of their own, and the scan goes on through copies of them.
"""

import dataclasses
import itertools
from collections.abc import Iterator, Mapping, Sequence

from .. import tables
from ..query_speed.report import Report
from . import plan, replay
from .output import TITLES, markdown
from .sides import NODES
from .trace import Kind, Read, Step, Trace

NEIGHBOUR = "history"
SCANNED_CACHES = 10
# At the time of the scan, the dashboards' columns and the day's uploads take about half of the cache.
RULE = {"name": "dashboards", "tables": [f"lake.{tables.NAMESPACE}.{plan.EVENTS}"], "guaranteed_percent": 60}
HIT_RATE_MIN = 0.99
# A hostile neighbour reads so many files, half of the cache, before it reads them again.
REREAD_FILES = 3
NEIGHBOURS = {1: "A scan", 3: "A scan that reads everything three times"}


@dataclasses.dataclass(frozen=True)
class HitRates:
    """Of the dashboards, by bytes."""

    after_scan: float
    # Without the first query, which finds nothing cached.
    all_day: float


def beside_scan(day: Trace, passes: int) -> Trace:
    files = [dataclasses.replace(it, table=NEIGHBOUR) if it.table == plan.EVENTS and it.partition in plan.HISTORY else it for it in day.files]
    scan = next(step for step in day.steps if step.kind == Kind.SCAN)
    reads_by_file = {number: [it for it in scan.reads if it.file == number] for number in sorted({it.file for it in scan.reads})}
    loaded = [number for step in day.steps if step.kind == Kind.LOAD for number in step.added]
    scanned: list[list[Read]] = []
    for number, reads in itertools.cycle(reads_by_file.items()):
        if sum(read.taken_bytes for of_file in scanned for read in of_file) >= SCANNED_CACHES * day.cache_bytes:
            break
        loaded.append(len(files))
        scanned.append([dataclasses.replace(read, file=len(files)) for read in reads])
        files.append(files[number])
    groups = [scanned[first : first + REREAD_FILES] for first in range(0, len(scanned), REREAD_FILES)]
    long_scan = Step(Kind.SCAN, scan.engine, reads=[read for group in groups for of_file in group * passes for read in of_file])
    names = sorted({file.table for file in files})
    loads = [Step(Kind.LOAD, added=[number for number in loaded if files[number].table == name]) for name in names]
    return Trace(day.cache_bytes, files, loads + [long_scan if step is scan else step for step in day.steps if step.kind != Kind.LOAD])


def measure(day: Trace, side: str, passes: int, has_rule: bool, eviction: str | None = None) -> HitRates:
    trace = beside_scan(day, passes)
    costs = replay.measure(trace, side, eviction, {"share": [RULE] if has_rule else []})

    def hit_rate(numbers: Sequence[int]) -> float:
        taken_bytes = sum(read.taken_bytes for number in numbers for read in trace.steps[number].reads)
        return max(0, 1 - sum(costs[number].origin_bytes for number in numbers) / taken_bytes)

    kinds = [step.kind for step in trace.steps]
    dashboards = [number for number, kind in enumerate(kinds) if kind == Kind.DASHBOARD]
    return HitRates(hit_rate([kinds.index(Kind.SCAN) + 1]), hit_rate(dashboards[1:]))


class SharesReport(Report):
    """Measures when it is made."""

    def __init__(self, facts: Mapping[str, object], day: Trace, eviction: str | None) -> None:
        super().__init__(facts)
        self._rows: list[list[str]] = []
        for side, passes in itertools.product(NODES, NEIGHBOURS):
            without, guaranteed = (measure(day, side, passes, has_rule, eviction) for has_rule in (False, True))
            for name, rate in _named(without):
                self.add(f"{side}/passes-{passes}/no-rule/{name}", rate)
            for name, rate in _named(guaranteed):
                self.add_at_least(f"{side}/passes-{passes}/guaranteed/{name}", rate, HIT_RATE_MIN)
            rates = (without.after_scan, guaranteed.after_scan, guaranteed.all_day)
            self._rows.append([TITLES[side], NEIGHBOURS[passes], *(f"{100 * rate:.1f} %" for rate in rates)])

    def tables(self) -> str:
        return markdown([["Cache", "Neighbour", "After the scan, without a rule", "With a guarantee", "All day, with it"], *self._rows])


def _named(rates: HitRates) -> Iterator[tuple[str, float]]:
    yield "after-scan", rates.after_scan
    yield "all-day", rates.all_day
