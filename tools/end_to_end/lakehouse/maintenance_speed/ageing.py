"""Small commits to one table, with samples of their cost, and DuckDB's queries on the result."""

import contextlib
import functools
import os
import pathlib
import statistics
import sys
import time
from typing import Any

from ..query_speed.report import Report
from ..query_speed.rounds import Case, measure
from ..query_speed.sides import Timed
from .lake import MIB, NAMESPACE, Lake, rows

GROWTH_MAX, READ_MAX, REWRITTEN_MAX = 1.25, 1.5, 5.0
ROWS_PER_COMMIT = 100
SAMPLES_MAX = 200
# The samples before each of the two moments that are compared. Deletion comes in rounds, which one sample would not even out.
WINDOW_SAMPLES = 6
SETTLE_SECONDS_MAX = 45
PERIODS_MS = {"min-snapshot-age-ms": 2000, "delete-after-ms": 2000, "orphan-age-ms": 30_000}

# Each measure by the number of commits.
Series = dict[str, dict[int, float]]


class History:
    """Collects the summaries of the table's snapshots before they expire."""

    def __init__(self, lake: Lake) -> None:
        self._lake = lake
        self._summaries: dict[int, dict[str, str]] = {}

    def update(self) -> Any:
        metadata = self._lake.metadata("aged")
        self._summaries |= {each["sequence-number"]: each["summary"] for each in metadata["snapshots"]}
        assert len(self._summaries) == metadata["last-sequence-number"], "a snapshot expired before it was counted"
        return metadata

    def data_files(self) -> int:
        return int(self._summaries[max(self._summaries)]["total-data-files"])

    def rewritten_per_written(self) -> float:
        """Counts the files that compaction has read, which are larger than those that it wrote."""
        rewritten = sum(int(each.get("removed-files-size", 0)) for each in self._summaries.values())
        return rewritten / sum(int(each["added-files-size"]) for each in self._summaries.values() if each["operation"] == "append")

    def settle(self, snapshots_max: int) -> None:
        """Waits for at most two files and so many snapshots. A table that does not get there is measured as it is."""
        deadline = time.monotonic() + SETTLE_SECONDS_MAX
        while (len(self.update()["snapshots"]) > snapshots_max or self.data_files() > 2) and time.monotonic() < deadline:
            time.sleep(0.5)


def stored_bytes(folder: pathlib.Path) -> int:
    total = 0
    for parent, _, names in os.walk(folder):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                total += pathlib.Path(parent, name).stat().st_size
    return total


def commit_all(lake: Lake, history: History, commits: int) -> Series:
    series: Series = {}
    step, sent = max(commits // SAMPLES_MAX, 1), lake.metric("admin", "nilas_origin_sent_bytes_total")
    for first in range(0, commits, step):
        numbers, started = range(first, min(first + step, commits)), time.perf_counter()
        for number in numbers:
            lake.sql(f"INSERT INTO aged {rows(number * ROWS_PER_COMMIT, (number + 1) * ROWS_PER_COMMIT)}")
        seconds = time.perf_counter() - started
        before, sent = sent, lake.metric("admin", "nilas_origin_sent_bytes_total")
        metadata = history.update()
        folder = lake.up.directory / "data" / metadata["location"].removeprefix("s3://") / "metadata"
        sample = {
            "commit-ms": 1000 * seconds / len(numbers),
            "commit-kib": (sent - before) / 1024 / len(numbers),
            "metadata-mib": stored_bytes(folder) / MIB,
            **{f"{program}-mib": mib for program, mib in lake.memory_mib().items()},
            "snapshots": len(metadata["snapshots"]),
            "data-files": history.data_files(),
            "rewritten-vs-written": history.rewritten_per_written(),
        }
        for name, value in sample.items():
            series.setdefault(name, {})[numbers.stop] = value
        if numbers.stop % (10 * step) == 0:
            print(f"{numbers.stop} commits:", *(f"{name}={value:.1f}" for name, value in sample.items()), file=sys.stderr)
    return series


def compare_reads(lake: Lake, report: Report, commits: int, rounds: int, is_target: bool) -> None:
    duckdb = lake.duckdb()

    def run(text: str) -> Timed:
        started = time.perf_counter()
        found = duckdb.execute(text).fetchall()
        return time.perf_counter() - started, found

    queries = {
        "scan": "SELECT count(*), sum(amount), max(visitor) FROM {}",
        "lookup": f"SELECT * FROM {{}} WHERE id = {commits * ROWS_PER_COMMIT // 3}",
    }
    for name, text in queries.items():
        part = name if is_target else f"{name}-with-history"
        case = Case({table: functools.partial(run, text.format(f"lake.{NAMESPACE}.{table}")) for table in ("aged", "fresh")})
        report.add_times(part, measure(part, {part: case}, rounds), {"fresh": READ_MAX} if is_target else {})


def measure_ageing(lake: Lake, report: Report, commits: int, snapshots: int, rounds: int) -> Series:
    properties = ", ".join(f"'nilas.maintenance.{key}' = {value}" for key, value in {**PERIODS_MS, "max-snapshots": snapshots}.items())
    lake.sql(f"CREATE TABLE aged (id BIGINT, amount BIGINT, visitor VARCHAR) WITH ({properties})")
    history = History(lake)
    series = commit_all(lake, history, commits)
    for name, points in series.items():
        if name.endswith(("-ms", "-kib", "-mib")):
            early, late = (statistics.mean([it for at, it in points.items() if at <= end][-WINDOW_SAMPLES:]) for end in (commits // 10, commits))
            report.add(f"ageing/{name}-early", early)
            report.add(f"ageing/{name}-late", late)
            report.add(f"ageing/{name}-late-vs-early", late / early, GROWTH_MAX)
    lake.sql(f"CREATE TABLE fresh AS {rows(0, commits * ROWS_PER_COMMIT)} ORDER BY id")
    history.settle(commits)
    compare_reads(lake, report, commits, rounds, is_target=False)
    lake.sql(f"ALTER TABLE aged SET TBLPROPERTIES ('history.expire.max-snapshot-age-ms' = {PERIODS_MS['min-snapshot-age-ms']})")
    history.settle(2)
    # Lets the expired files be deleted first.
    time.sleep(3 * PERIODS_MS["delete-after-ms"] / 1000)
    compare_reads(lake, report, commits, rounds, is_target=True)
    report.add("ageing/settled-data-files", history.data_files())
    report.add("ageing/rewritten-vs-written", history.rewritten_per_written(), REWRITTEN_MAX)
    return series
