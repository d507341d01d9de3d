"""The day's tables, queries and schedule. All sizes follow from `scale`, the number of files in a partition."""

import dataclasses
from collections.abc import Iterator

from .trace import Kind

ENGINES = ("duckdb", "trino", "spark")
# The table that the day reads, and the one that filled the cache before.
EVENTS, STALE = "events", "stale"
# Each file has the column `day`, and then these. They hold random 64-bit integers.
COLUMNS = tuple(f"c{number}" for number in range(12))
# A column chunk has 1.2 MiB, a row group 15 MiB and a file 44 MiB.
GROUP_ROWS, FILE_GROUPS = 160_000, 3
GROUP_BYTES = 8 * GROUP_ROWS * len(COLUMNS)
# Two partitions are as large as the cache, so these columns of them take a quarter of it. Two are neighbours.
HOT_COLUMNS = ("c1", "c5", "c6")
# Partitions of `EVENTS`. Today's starts empty.
HISTORY, RECENT, TODAY = range(6), range(6, 9), range(8, 9)
STALE_DAYS = range(3)
FILL_RUNS, REPORT_RUNS = 3, 3


@dataclasses.dataclass(frozen=True)
class Query:
    table: str
    days: range
    columns: tuple[str, ...]

    @property
    def sql(self) -> str:
        """No engine can take these sums from statistics, and a wrong byte is likely to change them."""
        sums = ", ".join(f"sum({name} % 1009)" for name in self.columns)
        days = f"day BETWEEN {self.days[0]} AND {self.days[-1]}"
        return f"SELECT day, count(*), {sums} FROM {{schema}}.{self.table} WHERE {days} GROUP BY day ORDER BY day"


@dataclasses.dataclass(frozen=True)
class Action:
    """A query of an engine, or else a commit."""

    kind: Kind
    engine: str = ""
    query: Query | None = None


DASHBOARD = (Query(EVENTS, RECENT, HOT_COLUMNS), Query(EVENTS, TODAY, HOT_COLUMNS[:2]))
# Compiles an engine's code and opens its connections before the day starts.
REHEARSAL = Query(STALE, STALE_DAYS[:1], HOT_COLUMNS)


def cache_bytes(scale: int) -> int:
    """Two partitions, rounded up to the segments of a cache device."""
    segment_bytes = 4 << 20
    return -(-2 * scale * FILE_GROUPS * GROUP_BYTES // segment_bytes) * segment_bytes


def actions(scale: int) -> Iterator[Action]:
    for _ in range(FILL_RUNS):
        yield Action(Kind.FILL, "duckdb", Query(STALE, STALE_DAYS, COLUMNS))
    for number, engine in enumerate(ENGINES):
        report = Query(EVENTS, HISTORY[2 * number : 2 * number + 2], HOT_COLUMNS)
        yield Action(Kind.REPORT, engine, report)
        for _ in range(REPORT_RUNS - 1):
            yield Action(Kind.REPEAT, engine, report)
    # The dashboards open before the first commit, and are refreshed after everything that happens.
    append = Action(Kind.APPEND)
    scan = Action(Kind.SCAN, "spark", Query(EVENTS, HISTORY, COLUMNS))
    yield from (Action(Kind.DASHBOARD, engine, DASHBOARD[0]) for engine in ENGINES)
    for number, event in enumerate([*[append] * (scale + 1), scan, *[append] * scale, Action(Kind.COMPACTION), append]):
        yield event
        # Each engine is the first in turn, since that one pays for the misses.
        first = number % len(ENGINES)
        for engine in ENGINES[first:] + ENGINES[:first]:
            yield from (Action(Kind.DASHBOARD, engine, query) for query in DASHBOARD)
