"""The day's tables, queries and schedule."""

import dataclasses
from collections.abc import Iterator

from .trace import File, Kind

DUCKDB, CLICKHOUSE, TRINO, SPARK = ENGINES = ("duckdb", "clickhouse", "trino", "spark")
# These can cache data files themselves.
CACHING_ENGINES = (DUCKDB, CLICKHOUSE, TRINO)
# A further DuckDB, which never has a cache. It fills the shared caches, and scans on a day without Spark.
BATCH = "batch"
# The table that the day reads, and the one that filled the cache before.
EVENTS, STALE = "events", "stale"
# Each file has the column `day`, and then these. They hold random 64-bit integers, and the first is the key.
COLUMNS = tuple(f"c{number}" for number in range(12))
# A column chunk has 1.2 MiB, a row group 15 MiB and a file 44 MiB.
GROUP_ROWS, FILE_GROUPS = 160_000, 3
# Two partitions are as large as the cache, so these columns of them take a quarter of it. Two are neighbours.
HOT_COLUMNS = ("c1", "c5", "c6")
# The partitions with which the tables start. The dashboard reads `RECENT`, and all that the day adds.
HISTORY, RECENT = range(6), range(6, 8)
STALE_DAYS = range(3)
FILL_RUNS, REPORT_RUNS = 3, 3
# A query sums the remainders of its columns.
MODULUS = 1009
# A round of commits, in its order.
COMMITS = (Kind.PARTITION, Kind.APPEND, Kind.UPSERT, Kind.MERGE, Kind.COMPACTION)
# What Iceberg calls each.
OPERATIONS = dict.fromkeys((Kind.LOAD, Kind.UPLOAD, Kind.PARTITION, Kind.APPEND), "append")
OPERATIONS |= {Kind.UPSERT: "overwrite", Kind.MERGE: "overwrite", Kind.COMPACTION: "replace"}


@dataclasses.dataclass(frozen=True)
class Options:
    # The number of files in a partition.
    scale: int
    # At least one is in `CACHING_ENGINES`.
    engines: tuple[str, ...]
    # The sides beside direct reads.
    caches: tuple[str, ...]
    eviction: str | None = None
    group_rows: int = GROUP_ROWS
    # From a commit to the first query.
    delay_seconds: float = 3
    latency_ms: int = 30

    @property
    def cache_bytes(self) -> int:
        """Two partitions, rounded up to the segments of a cache device."""
        segment_bytes, group_bytes = 4 << 20, 8 * self.group_rows * len(COLUMNS)
        return -(-2 * self.scale * FILE_GROUPS * group_bytes // segment_bytes) * segment_bytes


@dataclasses.dataclass(frozen=True)
class Query:
    table: str
    days: range
    columns: tuple[str, ...]

    def sql(self, table: str) -> str:
        """No engine can take these sums from statistics, and a wrong byte is likely to change them."""
        sums = ", ".join(f"sum({name} % {MODULUS})" for name in self.columns)
        days = f"day BETWEEN {self.days[0]} AND {self.days[-1]}"
        return f"SELECT day, count(*), {sums} FROM {table} WHERE {days} GROUP BY day ORDER BY day"

    def chunks(self, file: File) -> list[range]:
        """Those of the query's columns and of `day`, or all the rows of a delete file."""
        if file.is_deletes:
            return [range(file.footer_start)]
        places = {0, *(1 + COLUMNS.index(name) for name in self.columns)}
        return [chunk for at, chunk in enumerate(file.chunks) if at % (1 + len(COLUMNS)) in places]


@dataclasses.dataclass(frozen=True)
class Action:
    """A query of an engine, or else a commit."""

    kind: Kind
    engine: str = ""
    query: Query | None = None


DASHBOARD = Query(EVENTS, range(RECENT.start, RECENT.stop + len(CACHING_ENGINES)), HOT_COLUMNS)
# No two reports share a column chunk.
REPORTS = {
    DUCKDB: Query(EVENTS, HISTORY[:2], HOT_COLUMNS),
    CLICKHOUSE: Query(EVENTS, HISTORY[:2], ("c3", "c9", "c10")),
    TRINO: Query(EVENTS, HISTORY[2:4], HOT_COLUMNS),
    SPARK: Query(EVENTS, HISTORY[4:], HOT_COLUMNS),
}
# Compiles an engine's code and opens its connections before the day starts.
REHEARSAL = Query(STALE, STALE_DAYS[:1], HOT_COLUMNS)


def turns(engines: tuple[str, ...]) -> Iterator[list[Action]]:
    """A side performs all actions of a turn without a pause, and then the next side does. Only a turn's first can be a commit."""
    for _ in range(FILL_RUNS):
        yield [Action(Kind.FILL, BATCH, Query(STALE, STALE_DAYS, COLUMNS))]
    for engine in engines:
        for kind in [Kind.REPORT, *[Kind.REPEAT] * (REPORT_RUNS - 1)]:
            yield [Action(kind, engine, REPORTS[engine])]
    yield _refreshes(engines)
    leaders = tuple(engine for engine in engines if engine in CACHING_ENGINES)
    others = tuple(engine for engine in engines if engine not in leaders)
    for round_number in range(len(leaders)):
        for place, kind in enumerate(COMMITS):
            # The first engine pays a shared cache's misses, so each is the first once after every kind of commit.
            first = (round_number + place) % len(leaders)
            leader, *followers = _refreshes(leaders[first:] + leaders[:first] + (others if kind == COMMITS[-1] else ()))
            yield [Action(kind), leader, dataclasses.replace(leader, kind=Kind.AGAIN), *followers]
            if (round_number, kind) == (len(leaders) // 2, Kind.APPEND):
                yield [Action(Kind.SCAN, SPARK if SPARK in engines else BATCH, Query(EVENTS, HISTORY, COLUMNS))]
                yield _refreshes(leaders)


def _refreshes(engines: tuple[str, ...]) -> list[Action]:
    return [Action(Kind.DASHBOARD, engine, DASHBOARD) for engine in engines]
