"""Compares a node's estimate for other cache sizes with real runs of the same trace at those sizes.

A hit ratio here is one minus the origin's bytes divided by the bytes that clients take, over the day's counted steps.
The prediction is what a node of the trace's own size reports. The real ratio is counted outside the node.
"""

import csv
import dataclasses
import pathlib
from collections.abc import Mapping, Sequence

from ..node import Node
from ..query_speed.report import Report
from . import replay
from .output import TITLES, markdown
from .trace import Step, Trace

FACTORS = (0.5, 2.0)
ERROR_POINTS_MAX = 3


@dataclasses.dataclass(frozen=True)
class Comparison:
    side: str
    factor: float
    predicted: float
    real: float

    @property
    def error_points(self) -> float:
        return 100 * abs(self.predicted - self.real)


def compare(trace: Trace, side: str, eviction: str | None, factors: Sequence[float] = FACTORS) -> list[Comparison]:
    """For each of `factors`, and for the trace's own size."""
    estimates = {}

    def note_estimate(step: Step, node: Node) -> None:
        estimates["after" if step.kind.is_counted else "before"] = node.stats()["size_estimate"]

    runs = {1.0: replay.measure(trace, side, eviction, after_step=note_estimate)}
    for factor in factors:
        resized = dataclasses.replace(trace, cache_bytes=int(trace.cache_bytes * factor))
        # The reads before the day do not fill a larger cache.
        runs[factor] = replay.measure(resized, side, eviction, starts_full=factor < 1)
    after = estimates["after"]
    before = estimates.get("before", {"served_bytes": 0, "sizes": [{"origin_bytes": 0}] * len(after["sizes"])})
    points = zip(before["sizes"], after["sizes"], strict=True)
    predicted_bytes = {end["factor"]: end["origin_bytes"] - start["origin_bytes"] for start, end in points}
    served_bytes = after["served_bytes"] - before["served_bytes"]
    taken_bytes = sum(read.taken_bytes for step in trace.steps if step.kind.is_counted for read in step.reads)
    comparisons = []
    for factor, costs in sorted(runs.items()):
        real_bytes = sum(cost.origin_bytes for step, cost in zip(trace.steps, costs, strict=True) if step.kind.is_counted)
        comparisons.append(Comparison(side, factor, 1 - predicted_bytes[factor] / served_bytes, 1 - real_bytes / taken_bytes))
    return comparisons


class SizesReport(Report):
    def __init__(self, facts: Mapping[str, object], comparisons: Sequence[Comparison]) -> None:
        super().__init__(facts)
        self.comparisons = comparisons
        for it in comparisons:
            self.add(f"{it.side}/error-points/x{it.factor:g}", it.error_points, ERROR_POINTS_MAX)

    def tables(self) -> str:
        """As docs/BENCHMARKS.md has it, with missed targets in bold."""
        rows = [["Cache", "Size", "Predicted hit ratio, %", "Real, %", "Error, points", "Target"]]
        for it in self.comparisons:
            error = f"**{it.error_points:.1f}**" if it.error_points > ERROR_POINTS_MAX else f"{it.error_points:.1f}"
            ratios = (f"{100 * ratio:.1f}" for ratio in (it.predicted, it.real))
            rows.append([TITLES[it.side], f"× {it.factor:g}", *ratios, error, f"≤ {ERROR_POINTS_MAX}"])
        return markdown(rows)

    def record(self, folder: pathlib.Path, suite: str) -> pathlib.Path:
        """Writes the facts and errors as comments, then a row for each side and size."""
        folder.mkdir(parents=True, exist_ok=True)
        path = folder / f"{self.facts['date']}-{suite}.csv"
        comments = {**self.facts, **{each.name: each.value for each in self.ratios}}
        with path.open("w") as file:
            file.writelines(f"# {name}: {value}\n" for name, value in comments.items())
            writer = csv.writer(file, lineterminator="\n")
            writer.writerow(["side", "factor", "predicted_hit_ratio", "real_hit_ratio"])
            writer.writerows([it.side, it.factor, f"{it.predicted:.4f}", f"{it.real:.4f}"] for it in self.comparisons)
        return path
