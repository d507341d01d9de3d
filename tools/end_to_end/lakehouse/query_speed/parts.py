"""The measurements of queries. Each starts its own engines, so that peak memory and caches are its own."""

import contextlib
import functools
import random
import secrets
from collections.abc import Iterator, Mapping, Sequence

import duckdb
import pyarrow
import pyarrow.parquet
from pyiceberg.manifest import DataFileContent

from .. import oracle, raw_commits, trino
from . import lake, sides
from .report import Report
from .rounds import Case, Run, measure
from .sides import DUCKDB, DUCKDB_NATIVE, DUCKDB_UNCACHED, NILAS, TRINO, Side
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
NO_COLUMNS = {"query.column_cache_bytes": "0B"}
COLUMN_OFF = "column-off"
FILES = {"query.file_cache_bytes": "256MiB"}
DEFAULT = "default"
CACHE_SETTINGS: dict[str, Mapping[str, object]] = {
    DEFAULT: {},
    "table-off": {"query.table_cache_entries": 0},
    "manifest-off": NO_MANIFESTS,
    "footer-off": {"query.footer_cache_bytes": "0B"},
    COLUMN_OFF: NO_COLUMNS,
    "file-on": FILES,
    # The manifest cache hides the file cache, which holds the same files unparsed.
    "manifest-off-file-on": NO_MANIFESTS | FILES,
}


def tpch(stack: Stack, report: Report) -> None:
    compare(stack, report, "tpch", stack.tpch(stack.options.scale), _texts(stack, "tpch"))


def tpcds(stack: Stack, report: Report) -> None:
    compare(stack, report, "tpcds", stack.tpcds, _texts(stack, "tpcds"))


def compare(
    stack: Stack, report: Report, part: str, namespace: str, texts: Mapping[str, str], *, aims: tuple[float, float] = (0.7, 1.5)
) -> None:
    """Times the first pass of new processes on a warm node, and then warm passes. `aims` bound the total and the worst query."""

    def cases(running: Mapping[str, Side]) -> dict[str, Case]:
        return {name: Case(_runs(running, text, namespace)) for name, text in texts.items()}

    stack.warm_node(namespace)
    with engines(stack, [DUCKDB, DUCKDB_UNCACHED, DUCKDB_NATIVE]) as running:
        with stack.query_process(NO_COLUMNS) as uncached:
            new = {name: side for name, side in running.items() if name in (NILAS, DUCKDB)}
            first = measure(f"{part}-first", cases({**new, COLUMN_OFF: sides.Nilas(uncached)}), rounds=1, warm_up=0)
        times = measure(part, cases(running), stack.options.rounds)
        # The peak of DuckDB on its own tables is that of copying them.
        peaks = {name: side.peak_bytes() for name, side in running.items() if name != DUCKDB_NATIVE}
    report.add_times(f"{part}-first", first, {COLUMN_OFF: 1})
    report.add_times(part, times, {DUCKDB: aims[0]})
    if DUCKDB in times.sides:
        report.add(f"{part}/worst-query-vs-{DUCKDB}", times.worst_ratio(NILAS, DUCKDB), aims[1])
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
    # The target compares with a scan of Parquet.
    with stack.query_process(NO_COLUMNS) as process:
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
                database = stack.folder / f"{secrets.token_hex(4)}.duckdb" if name == DUCKDB_NATIVE else None
                running[name] = processes.enter_context(sides.duckdb(seaweed, node, caches_files=name == DUCKDB, database=database))
        yield running


def _cases(stack: Stack, running: Mapping[str, Side], namespace: str) -> dict[str, Case]:
    return {name: Case(_runs(running, text, namespace)) for name, text in _texts(stack, "tpch").items()}


def _texts(stack: Stack, benchmark: str) -> dict[str, str]:
    texts = {f"q{number:02}": text for number, text in lake.queries(benchmark).items() if number in stack.options.queries}
    if not texts:
        raise ValueError(f"--queries selects no query of {benchmark}; leave out its parts with --only")
    return texts


def _point_cases(stack: Stack, running: Mapping[str, Side]) -> dict[str, Case]:
    """Look-ups that are spread evenly over the files."""
    rows, cases = lake.manifest_count(stack.options.scale) * lake.EVENTS_PER_FILE, {}
    for number in range(rows // POINTS // 3, rows, rows // POINTS):
        runs = _runs(running, f"SELECT id, payload FROM events WHERE id = {number}", stack.events)
        cases[f"id-{number}"] = Case(runs, {side: [lake.event(number)] for side in running})
    return cases


def _runs(running: Mapping[str, Side], text: str, namespace: str) -> dict[str, Run]:
    return {name: functools.partial(side.run, text, namespace) for name, side in running.items()}
