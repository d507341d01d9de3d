"""A day as Markdown tables, as a record, and as a plot."""

import csv
import itertools
import pathlib
from collections.abc import Mapping, Sequence

from ..large_node.testbed import MIB
from ..query_speed.report import Report
from .measures import ENGINE_TITLES, Day
from .sides import DEVICE, DIRECT, MEMORY, NGINX, NODES
from .trace import Kind

TITLES = {DIRECT: "Direct reads", NGINX: "nginx's slice cache", MEMORY: "Nilas in memory", DEVICE: "Nilas with a device"}
COLOURS = {DIRECT: "#8250df", NGINX: "#bc4c00", MEMORY: "#0969da", DEVICE: "#1a7f37"}
# The area within the plot's axes.
WIDTH, HEIGHT = 560, 240


class DayReport(Report):
    def __init__(self, facts: Mapping[str, object], day: Day) -> None:
        super().__init__(facts)
        self.day = day
        self.add("optimum/origin-mib", sum(day.optimum) / MIB)
        for side in day.costs:
            self.add(f"{side}/origin-mib", day.origin_bytes(side) / MIB)
        for side in NODES:
            for measure in day.measures(side):
                self.add(f"{side}/{measure.name}", measure.value, measure.target)

    def tables(self) -> str:
        """As docs/BENCHMARKS.md has them: the totals, and the measures with missed targets in bold."""
        day = self.day
        # A replay has neither times nor nginx.
        engines = ENGINE_TITLES if NGINX in day.costs else {}
        totals = [["The day", "From the origin, MiB", *(f"Dashboards in {title}, s" for title in engines.values())]]
        for side in day.costs:
            seconds = [f"{day.dashboard_seconds(side, engine):.1f}" for engine in engines]
            totals.append([TITLES[side], f"{day.origin_bytes(side) / MIB:,.0f}", *seconds])
        totals.append(["The optimum", f"{sum(day.optimum) / MIB:,.0f}", *[""] * len(engines)])
        caches = [side for side in day.costs if side != DIRECT]
        measures = [["Measure", *(TITLES[side] for side in caches), "Target"]]
        for row in zip(*map(day.measures, caches), strict=True):
            target, cells = row[0].target, []
            for side, measure in zip(caches, row, strict=True):
                is_missed = side in NODES and target is not None and round(measure.value, 3) > target
                cells.append(f"**{measure.value:.2f}**" if is_missed else f"{measure.value:.2f}")
            measures.append([row[0].title, *cells, f"≤ {target}" if target else ""])
        return f"{markdown(totals)}\n\n{markdown(measures)}"

    def record(self, folder: pathlib.Path, suite: str) -> pathlib.Path:
        """Writes the facts, ratios and figures as comments, then a row for each step of the day."""
        folder.mkdir(parents=True, exist_ok=True)
        path, costs = folder / f"{self.facts['date']}-{suite}.csv", self.day.costs
        comments = {**self.facts, **{each.name: each.value for each in self.ratios}, **self.figures}
        with path.open("w") as file:
            file.writelines(f"# {name}: {value}\n" for name, value in comments.items())
            writer = csv.writer(file, lineterminator="\n")
            by_side = [f"{side}_{unit}" for side in costs for unit in ("bytes", "seconds")]
            writer.writerow(["step", "engine", "column_bytes", "optimum_bytes", *by_side])
            for step, least, *row in zip(self.day.trace.steps, self.day.optimum, *costs.values(), strict=True):
                if step.kind.is_counted:
                    cells = [cell for cost in row for cell in (cost.origin_bytes, f"{cost.seconds:.3f}")]
                    writer.writerow([step.kind, step.engine, step.column_bytes, least, *cells])
        return path


def plot(day: Day) -> str:
    """An SVG image of the bytes that each cache has fetched, step by step. Direct reads would dwarf them."""
    counted = [number for number, step in enumerate(day.trace.steps) if step.kind.is_counted]
    lines = {(TITLES[side], COLOURS[side]): [it.origin_bytes for it in day.costs[side]] for side in day.costs if side != DIRECT}
    lines["The optimum", "#6e7781"] = day.optimum
    sums = {line: [0, *itertools.accumulate(steps[number] / MIB for number in counted)] for line, steps in lines.items()}
    highest = max(points[-1] for points in sums.values())
    parts = ['<text y="-30" font-weight="bold">MiB fetched from the origin during a working day</text>']
    for place, number in enumerate(counted):
        kind, x = day.trace.steps[number].kind, WIDTH * (place + 0.5) / len(counted)
        if kind in (Kind.APPEND, Kind.SCAN, Kind.COMPACTION):
            parts.append(f'<path d="M{x:.1f} 0V{HEIGHT}" stroke="#d0d7de" stroke-dasharray="3"/>')
            y = HEIGHT + 16 if kind == Kind.APPEND else -6
            parts.append(f'<text x="{x:.1f}" y="{y}" text-anchor="middle" font-size="11">{kind}</text>')
    parts.append(f'<path d="M0 0V{HEIGHT}H{WIDTH}" fill="none" stroke="#888"/>')
    parts.append(f'<text y="{HEIGHT + 16}" font-size="11">reports</text>')
    parts.append(f'<g text-anchor="end"><text x="-6" y="4">{highest:,.0f}</text><text x="-6" y="{HEIGHT + 4}">0</text></g>')
    label_y = -16.0
    for (title, colour), points in sorted(sums.items(), key=lambda line: -line[1][-1]):
        places = [(WIDTH * at / len(counted), HEIGHT * (1 - value / highest)) for at, value in enumerate(points)]
        path = " ".join(f"{x:.1f},{y:.1f}" for x, y in places)
        # Labels move down where they would overlap.
        label_y = max(places[-1][1], label_y + 16)
        parts.append(f'<polyline points="{path}" fill="none" stroke="{colour}" stroke-width="2"/>')
        parts.append(f'<text x="{WIDTH + 8}" y="{label_y + 4:.1f}" fill="{colour}">{title}: {points[-1]:,.0f}</text>')
    size = f'width="{WIDTH + 240}" height="{HEIGHT + 80}"'
    head = f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="12"><rect {size} fill="white"/>'
    return "\n".join([head, '<g transform="translate(56 50)">', *parts, "</g></svg>\n"])


def markdown(rows: Sequence[Sequence[str]]) -> str:
    lines = [f"| {' | '.join(row)} |" for row in rows]
    return "\n".join([lines[0], "|---|" + "---:|" * (len(rows[0]) - 1), *lines[1:]])
