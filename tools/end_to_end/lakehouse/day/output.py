"""A day as Markdown tables, as a record, and as a plot."""

import csv
import itertools
import pathlib
from collections.abc import Mapping, Sequence

from ..large_node.testbed import MIB
from ..query_speed.report import Ratio, Report
from .measures import COMMIT_TITLES, ENGINE_TITLES, OWN_TIME_MAX, Day, FirstQuery
from .sides import DEVICE, DIRECT, IDENTITIES, MEMORY, NGINX, NODES, OWN
from .trace import Kind

TITLES = {
    DIRECT: "Direct reads",
    OWN: "Engines' own caches",
    NGINX: "nginx's slice cache",
    MEMORY: "Nilas in memory",
    DEVICE: "Nilas with a device",
    IDENTITIES: "Nilas, own identities",
}
COLOURS = {OWN: "#8250df", NGINX: "#bc4c00", MEMORY: "#0969da", DEVICE: "#1a7f37", IDENTITIES: "#1b7c83"}
# The area within the plot's axes.
WIDTH, HEIGHT = 560, 240


class DayReport(Report):
    def __init__(self, facts: Mapping[str, object], day: Day) -> None:
        super().__init__(facts)
        self.day = day
        self.add("optimum/origin-mib", sum(day.optimum) / MIB)
        for side in day.costs:
            self.add(f"{side}/origin-mib", day.origin_bytes(side) / MIB)
            self.add(f"{side}/dashboard-origin-mib", day.dashboard_bytes(side) / MIB)
        for engine, held_bytes in day.own_held_bytes.items():
            self.add(f"{OWN}/held-mib/{engine}", held_bytes / MIB)
        for side in (side for side in day.costs if side in (*NODES, IDENTITIES)):
            for measure in day.measures(side):
                self.add(f"{side}/{measure.name}", measure.value, measure.target if side in NODES else None)
            for query in day.first_queries():
                self._add_first_query(side, query)

    def tables(self) -> str:
        """As docs/BENCHMARKS.md has them, with missed targets in bold."""
        tables = [self._totals(), self._first_queries(), self._measures()]
        return "\n\n".join(markdown(rows) for rows in tables if len(rows) > 1)

    def _add_first_query(self, side: str, query: FirstQuery) -> None:
        case = f"{query.engine}/{query.commit}"
        self.add(f"{side}/first-vs-again/{case}", query.versus_again(side))
        if OWN in query.seconds:
            name, ratio = f"{side}/first-vs-own/{case}", query.versus_own(side)
            if side in NODES:
                self.ratios.append(Ratio(name, round(ratio, 3), OWN_TIME_MAX, query.meets_target(side)))
            else:
                self.add(name, ratio)

    def _totals(self) -> list[list[str]]:
        day = self.day
        engines = [] if day.is_replay else day.engines
        rows = [["The day", "From the origin, MiB", *(f"Dashboards in {ENGINE_TITLES[engine]}, s" for engine in engines)]]
        for side in day.costs:
            seconds = [f"{day.dashboard_seconds(side, engine):.1f}" for engine in engines]
            rows.append([TITLES[side], f"{day.origin_bytes(side) / MIB:,.0f}", *seconds])
        return [*rows, ["The optimum", f"{sum(day.optimum) / MIB:,.0f}", *[""] * len(engines)]]

    def _first_queries(self) -> list[list[str]]:
        """A cell has the milliseconds of the first query and of its repeat, and for a node the first's ratio to the own cache."""
        rows = [["First query / its repeat, ms (first ÷ own cache's)", *(TITLES[side] for side in self.day.costs)]]
        for query in self.day.first_queries():
            rows.append([f"{ENGINE_TITLES[query.engine]} after {COMMIT_TITLES[query.commit]}"])
            for side in self.day.costs:
                cell = f"{1000 * query.seconds[side]:,.0f} / {1000 * query.again_seconds[side]:,.0f}"
                if OWN in query.seconds and side in (*NODES, IDENTITIES):
                    cell += f" ({_number(query.versus_own(side), side in NODES and not query.meets_target(side))})"
                rows[-1].append(cell)
        return rows

    def _measures(self) -> list[list[str]]:
        caches = [side for side in self.day.costs if side != DIRECT]
        rows = [["Measure", *(TITLES[side] for side in caches), "Target"]]
        for row in zip(*map(self.day.measures, caches), strict=True):
            target, cells = row[0].target, []
            for side, measure in zip(caches, row, strict=True):
                cells.append(_number(measure.value, side in NODES and target is not None and round(measure.value, 3) > target))
            rows.append([row[0].title, *cells, f"≤ {target}" if target else ""])
        return rows

    def record(self, folder: pathlib.Path, suite: str) -> pathlib.Path:
        """Writes the facts, ratios and figures as comments, then a row for each step of the day."""
        folder.mkdir(parents=True, exist_ok=True)
        path, costs = folder / f"{self.facts['date']}-{suite}.csv", self.day.costs
        comments = {**self.facts, **{each.name: each.value for each in self.ratios}, **self.figures}
        with path.open("w") as file:
            file.writelines(f"# {name}: {value}\n" for name, value in comments.items())
            writer = csv.writer(file, lineterminator="\n")
            by_side = [f"{side}_{unit}" for side in costs for unit in ("bytes", "seconds", "requests", "new_bytes")]
            writer.writerow(["step", "engine", "column_bytes", "optimum_bytes", *by_side])
            for step, least, *row in zip(self.day.trace.steps, self.day.optimum, *costs.values(), strict=True):
                if step.kind.is_counted:
                    cells = [cell for it in row for cell in (it.origin_bytes, f"{it.seconds:.3f}", it.origin_requests, it.new_bytes)]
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
        if kind in (Kind.SCAN, *COMMIT_TITLES):
            parts.append(f'<path d="M{x:.1f} 0V{HEIGHT}" stroke="#d0d7de" stroke-dasharray="3"/>')
        if kind == Kind.SCAN:
            parts.append(f'<text x="{x:.1f}" y="-6" text-anchor="middle" font-size="11">{kind}</text>')
    parts.append(f'<path d="M0 0V{HEIGHT}H{WIDTH}" fill="none" stroke="#888"/>')
    parts.append(f'<text y="{HEIGHT + 16}" font-size="11">reports</text>')
    parts.append(f'<text x="{WIDTH}" y="{HEIGHT + 16}" text-anchor="end" font-size="11">dashboards, with a line at each commit</text>')
    parts.append(f'<g text-anchor="end"><text x="-6" y="4">{highest:,.0f}</text><text x="-6" y="{HEIGHT + 4}">0</text></g>')
    label_y = -16.0
    for (title, colour), points in sorted(sums.items(), key=lambda line: -line[1][-1]):
        places = [(WIDTH * at / len(counted), HEIGHT * (1 - value / highest)) for at, value in enumerate(points)]
        path = " ".join(f"{x:.1f},{y:.1f}" for x, y in places)
        # Labels move down where they would overlap.
        label_y = max(places[-1][1], label_y + 16)
        parts.append(f'<polyline points="{path}" fill="none" stroke="{colour}" stroke-width="2"/>')
        parts.append(f'<text x="{WIDTH + 8}" y="{label_y + 4:.1f}" fill="{colour}">{title}: {points[-1]:,.0f}</text>')
    size = f'width="{WIDTH + 260}" height="{HEIGHT + 80}"'
    head = f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="12"><rect {size} fill="white"/>'
    return "\n".join([head, '<g transform="translate(56 50)">', *parts, "</g></svg>\n"])


def _number(value: float, is_missed: bool) -> str:
    return f"**{value:.2f}**" if is_missed else f"{value:.2f}"


def markdown(rows: Sequence[Sequence[str]]) -> str:
    lines = [f"| {' | '.join(row)} |" for row in rows]
    return "\n".join([lines[0], "|---|" + "---:|" * (len(rows[0]) - 1), *lines[1:]])
