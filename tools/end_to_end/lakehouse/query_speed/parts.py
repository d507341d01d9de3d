"""The measurements of queries. Each starts its own engines, so that peak memory and caches are its own."""

import contextlib
import functools
import random
from collections.abc import Iterator, Mapping, Sequence

import duckdb
import pyarrow
import pyarrow.parquet
from pyiceberg.manifest import DataFileContent

from .. import oracle, raw_commits, trino
from . import lake, sides
from .report import Report
from .rounds import Case, Run, measure
from .sides import DUCKDB, DUCKDB_UNCACHED, NILAS, TRINO, Side
from .stack import Stack

SHORT_SCALE = 0.01
# The JVM needs several passes to compile Trino's own code.
TRINO_WARM_UP_ROUNDS = 10
POINTS = 4
DELETES = 1_000_000
DELETE_KEY = ["l_orderkey", "l_linenumber"]
# It does not select the key, which therefore is read only for the deletes.
SCAN = """SELECT count(*), sum(l_quantity), sum(l_extendedprice), sum(l_discount), sum(l_tax), max(l_shipdate), max(l_shipmode)
    FROM lineitem"""
NO_MANIFESTS = {"query.manifest_cache_bytes": "0B"}
FILES = {"query.file_cache_bytes": "256MiB"}
DEFAULT = "default"
CACHE_SETTINGS: dict[str, Mapping[str, object]] = {
    DEFAULT: {},
    "table-off": {"query.table_cache_entries": 0},
    "manifest-off": NO_MANIFESTS,
    "footer-off": {"query.footer_cache_bytes": "0B"},
    "file-on": FILES,
    # The manifest cache hides the file cache, which holds the same files unparsed.
    "manifest-off-file-on": NO_MANIFESTS | FILES,
}


def tpch(stack: Stack, report: Report) -> None:
    _benchmark(stack, report, "tpch", stack.tpch(stack.options.scale))


def tpcds(stack: Stack, report: Report) -> None:
    _benchmark(stack, report, "tpcds", stack.tpcds)


def _benchmark(stack: Stack, report: Report, part: str, namespace: str) -> None:
    with engines(stack, [DUCKDB, DUCKDB_UNCACHED]) as running:
        times = measure(part, _cases(stack, running, namespace, part), stack.options.rounds)
        peaks = {name: side.peak_bytes() for name, side in running.items()}
    report.add_times(part, times, {DUCKDB: 0.8})
    if DUCKDB in times.sides:
        report.add(f"{part}/worst-query-vs-{DUCKDB}", times.worst_ratio(NILAS, DUCKDB), 1.5)
    for name, peak in peaks.items():
        report.add(f"{part}/{name}-peak-MiB", peak / (1 << 20))
        if name != NILAS:
            report.add(f"{part}/memory-vs-{name}", peaks[NILAS] / peak, 2 if name == DUCKDB else None)


def short(stack: Stack, report: Report) -> None:
    namespace, rounds = stack.tpch(SHORT_SCALE), stack.options.rounds
    with engines(stack, [DUCKDB, DUCKDB_UNCACHED]) as running:
        if len(running) > 1:
            report.add_times("short", measure("short", _cases(stack, running, namespace), rounds), {})
    # Apart from DuckDB, whose ratio the JVM's background threads would disturb.
    with engines(stack, [TRINO]) as running:
        if len(running) > 1:
            times = measure("short-trino", _cases(stack, running, namespace), rounds, TRINO_WARM_UP_ROUNDS)
            report.add_times("short-trino", times, {TRINO: 0.5})


def point(stack: Stack, report: Report) -> None:
    with engines(stack, [DUCKDB, DUCKDB_UNCACHED]) as running:
        times = measure("point", _point_cases(stack, running), stack.options.rounds)
    report.add_times("point", times, {DUCKDB: 0.5})


def deletes(stack: Stack, report: Report) -> None:
    namespace, deleted = load_deletes(stack)
    namespaces, expected = {"with": namespace, "without": stack.tpch(stack.options.scale)}, {}
    with duckdb.connect() as connection:
        connection.register("deleted", deleted)
        connection.read_parquet([str(path) for path in lake.data_files("lineitem", stack.options.scale)]).create_view("written")
        for side, join in {"with": f"ANTI JOIN deleted USING ({', '.join(DELETE_KEY)})", "without": ""}.items():
            connection.execute(f"CREATE OR REPLACE VIEW lineitem AS FROM written {join}")
            expected[side] = oracle.rows_of(connection.execute(SCAN).to_arrow_table())
    with stack.query_process() as process:
        runs = {side: functools.partial(sides.Nilas(process).run, SCAN, each) for side, each in namespaces.items()}
        times = measure("deletes", {"scan": Case(runs, expected)}, stack.options.rounds)
    report.add_times("deletes", times, {"without": 3})


def load_deletes(stack: Stack) -> tuple[str, pyarrow.Table]:
    """A namespace whose `lineitem` has a file of equality deletes for random rows, and the deleted keys."""
    scale, namespace = stack.options.scale, stack.namespace("deletes")
    table, paths = stack.load(f"{namespace}.lineitem", "lineitem", scale), lake.data_files("lineitem", scale)
    keys = pyarrow.concat_tables(pyarrow.parquet.read_table(path, columns=DELETE_KEY) for path in paths)
    deleted = keys.take(random.Random(0).sample(range(len(keys)), round(DELETES * scale)))
    ids = [table.schema().find_field(name).field_id for name in DELETE_KEY]
    entry = {"content": DataFileContent.EQUALITY_DELETES, "equality_ids": ids}
    raw_commits.commit(table, raw_commits.parquet_file(table, deleted, (), entry, **lake.PARQUET))
    return namespace, deleted


def caches(stack: Stack, report: Report) -> None:
    namespace = stack.tpch(SHORT_SCALE)
    with contextlib.ExitStack() as processes:
        running = {name: sides.Nilas(processes.enter_context(stack.query_process(keys))) for name, keys in CACHE_SETTINGS.items()}
        workloads = {"short": _cases(stack, running, namespace), "point": _point_cases(stack, running)}
        for workload, cases in workloads.items():
            part = f"caches-{workload}"
            report.add_variants(part, measure(part, cases, stack.options.rounds))


@contextlib.contextmanager
def engines(stack: Stack, peers: Sequence[str]) -> Iterator[dict[str, Side]]:
    """`nilas-query`, and those of `peers` that the options select."""
    seaweed, node = stack.seaweed, stack.node.endpoint
    with contextlib.ExitStack() as processes:
        running: dict[str, Side] = {NILAS: sides.Nilas(processes.enter_context(stack.query_process()))}
        for name in (each for each in peers if each in stack.options.peers):
            if name == TRINO:
                servers = trino.Trino(stack.folder / "trino", trino.seaweed_catalog(seaweed, node), full_speed=True)
                running[name] = sides.Trino(processes.enter_context(servers))
            else:
                running[name] = processes.enter_context(sides.duckdb(seaweed, node, caches_files=name == DUCKDB))
        yield running


def _cases(stack: Stack, running: Mapping[str, Side], namespace: str, benchmark: str = "tpch") -> dict[str, Case]:
    texts = {number: text for number, text in lake.queries(benchmark).items() if number in stack.options.queries}
    if not texts:
        raise ValueError(f"--queries selects no query of {benchmark}; leave out its parts with --only")
    return {f"q{number:02}": Case(_runs(running, text, namespace)) for number, text in texts.items()}


def _point_cases(stack: Stack, running: Mapping[str, Side]) -> dict[str, Case]:
    """Look-ups that are spread evenly over the files."""
    rows, cases = lake.manifest_count(stack.options.scale) * lake.EVENTS_PER_FILE, {}
    for number in range(rows // POINTS // 3, rows, rows // POINTS):
        runs = _runs(running, f"SELECT id, payload FROM events WHERE id = {number}", stack.events)
        cases[f"id-{number}"] = Case(runs, {side: [lake.event(number)] for side in running})
    return cases


def _runs(running: Mapping[str, Side], text: str, namespace: str) -> dict[str, Run]:
    return {name: functools.partial(side.run, text, namespace) for name, side in running.items()}
