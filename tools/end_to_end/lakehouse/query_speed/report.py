"""A run's ratios and figures: as tables, as a line of JSON, and as a record with the time of every round."""

import argparse
import csv
import dataclasses
import importlib.metadata
import json
import os
import pathlib
import platform
import re
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence

from .. import node, trino
from ..recorder import REPOSITORY
from .rounds import Times
from .stack import Options
from .worker import cores


@dataclasses.dataclass
class Ratio:
    """A value and its bound. A part that failed has neither."""

    name: str
    value: float | None
    aim: float | None
    met: bool


def machine_facts() -> dict[str, object]:
    """Of the machine and the node's binary, taken before a run."""
    describe = ["git", "describe", "--always", "--dirty", "--exclude=*"]
    commit = subprocess.run(describe, cwd=REPOSITORY, capture_output=True, text=True, check=False).stdout.strip()
    models = re.findall(r"model name\s*: (.*)", pathlib.Path("/proc/cpuinfo").read_text())
    return {
        "date": time.strftime("%Y-%m-%dT%H%M%SZ", time.gmtime()),
        "commit": os.environ.get("NILAS_PERF_COMMIT") or commit or "unknown",
        "cores": cores(),
        "cpu_model": models[0] if models else "unknown",
        "kernel": platform.release(),
        "load_average": f"{os.getloadavg()[0]:.1f}",
        "server": node.run(["--version"], server=node.SERVER)[1].strip(),
    }


def facts(options: Options) -> dict[str, object]:
    """Of the machine and the run, taken before it."""
    return machine_facts() | {
        "query": node.run(["--version"], server=options.program)[1].strip(),
        "duckdb": importlib.metadata.version("duckdb"),
        "trino": trino.VERSION,
        "scale": f"{options.scale:g}",
        "rounds": options.rounds,
    }


def add_output_flags(parser: argparse.ArgumentParser) -> None:
    """The flags that `Report.finish` obeys."""
    parser.add_argument("--record", type=pathlib.Path, default=REPOSITORY / "perf/record", help="the record's folder")
    parser.add_argument("--no-record", action="store_true")
    parser.add_argument("--json", action="store_true", help="print one line of JSON instead of tables")
    parser.add_argument("--gate", action="store_true", help="fail when a target is missed")


class Report:
    def __init__(self, facts: Mapping[str, object]) -> None:
        self.facts = facts
        self.times: dict[str, Times] = {}
        self.ratios: list[Ratio] = []
        self.figures: dict[str, float] = {}

    def add(self, name: str, value: float, aim: float | None = None) -> None:
        """Adds a ratio if there is an `aim`, and a figure otherwise."""
        if aim is None:
            self.figures[name] = round(value, 3)
        else:
            self.ratios.append(Ratio(name, round(value, 3), aim, value <= aim))

    def add_at_least(self, name: str, value: float, aim: float) -> None:
        """Adds a ratio whose `aim` is a lower bound."""
        self.ratios.append(Ratio(name, round(value, 3), aim, value >= aim))

    def add_failure(self, part: str) -> None:
        self.ratios.append(Ratio(part, None, None, False))

    def add_times(self, part: str, times: Times, aims: Mapping[str, float]) -> None:
        """Adds the first side's time divided by each other side's. `aims` has the bounds, by the other side."""
        self.times[part] = times
        first, *others = times.sides
        for other in others:
            self.add(f"{part}/time-vs-{other}", times.ratio(first, other), aims.get(other))

    def add_variants(self, part: str, times: Times) -> None:
        """Adds each other side's time divided by the first side's."""
        self.times[part] = times
        first, *others = times.sides
        for other in others:
            self.add(f"{part}/{other}-vs-{first}", times.ratio(other, first))

    def finish(self, suite: str, arguments: argparse.Namespace) -> None:
        """Prints and records the report."""
        print(self.json() if arguments.json else self.tables())
        if not arguments.no_record:
            print(f"recorded in {self.record(arguments.record, suite)}", file=sys.stderr)
        if missed := [each.name for each in self.ratios if arguments.gate and not each.met]:
            sys.exit(f"missed: {', '.join(missed)}")

    def json(self) -> str:
        totals = {f"{part}/{side}-ms": round(1000 * it.median(side), 3) for part, it in self.times.items() for side in it.sides}
        return json.dumps({"ratios": [dataclasses.asdict(each) for each in self.ratios], "figures": self.figures | totals})

    def tables(self) -> str:
        """Markdown: each part's median times, then the ratios and figures."""
        rows = [["ratio", "value", "aim", "result"]]
        for each in self.ratios:
            cells = [f"{each.value}", f"{each.aim}", "met" if each.met else "missed"]
            rows.append([each.name, *(["", "", "failed"] if each.value is None else cells)])
        rows += [[name, f"{value}", "", ""] for name, value in self.figures.items()]
        return "\n\n".join([*(_times_table(part, times) for part, times in self.times.items()), markdown(rows)])

    def record(self, folder: pathlib.Path, suite: str) -> pathlib.Path:
        """Writes the facts, ratios and figures as comments, then a row for each case and side. Returns the file's path."""
        folder.mkdir(parents=True, exist_ok=True)
        path = folder / f"{self.facts['date']}-{suite}.csv"
        comments = {**self.facts, **{each.name: each.value for each in self.ratios}, **self.figures}
        with path.open("w") as file:
            file.writelines(f"# {name}: {'failed' if value is None else value}\n" for name, value in comments.items())
            writer = csv.writer(file, lineterminator="\n")
            writer.writerow(["part", "case", "side", "seconds_by_round"])
            for part, times in self.times.items():
                for case, by_side in times.seconds.items():
                    writer.writerows([part, case, side, " ".join(f"{it:.5f}" for it in each)] for side, each in by_side.items())
        return path


def _times_table(part: str, times: Times) -> str:
    first, *others = times.sides
    # More columns than these would not fit a terminal.
    compared = others if len(others) <= 2 else []
    rows = [[f"{part}, ms", *times.sides, *(f"{first} ÷ {other}" for other in compared)]]
    by_row = {case: times.of([case]) for case in times.seconds} | ({"total": times} if len(times.seconds) > 1 else {})
    for name, each in by_row.items():
        ratios = [f"{each.ratio(first, other):.2f}" for other in compared]
        rows.append([name, *(f"{1000 * each.median(side):.1f}" for side in times.sides), *ratios])
    return markdown(rows)


def markdown(rows: Sequence[Sequence[str]]) -> str:
    widths = [max(3, *map(len, column)) for column in zip(*rows, strict=True)]
    rule = ["-" * widths[0], *(":".rjust(width, "-") for width in widths[1:])]
    cells = ([row[0].ljust(widths[0]), *map(str.rjust, row[1:], widths[1:])] for row in [rows[0], rule, *rows[1:]])
    return "\n".join(f"| {' | '.join(row)} |" for row in cells)
