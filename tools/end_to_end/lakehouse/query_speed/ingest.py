"""Loads the same CSV file into new Iceberg tables with `nilas-query` and with DuckDB, through the same catalog and node."""

import functools
import pathlib
import secrets
import time

import duckdb

from .. import engine, oracle
from . import lake, parts, sides
from .report import Report
from .rounds import Case, measure
from .sides import DUCKDB, Side, Timed
from .stack import Stack

# Of `lineitem`: about 100 MB at scale 1.
ROWS = 800_000
# Both sides compress alike, whatever their defaults.
CODEC = ("write.parquet.compression-codec", "zstd")


def ingest(stack: Stack, report: Report) -> None:
    loads = _Loads(stack)
    with parts.engines(stack, [DUCKDB]) as running:
        for name, infers_types in {"ingest": False, "ingest-create": True}.items():
            runs = {side: functools.partial(loads.run, each, infers_types) for side, each in running.items()}
            case = Case(runs, dict.fromkeys(running, loads.expected))
            report.add_times(name, measure(name, {"csv": case}, stack.options.rounds), {DUCKDB: 3})
    report.add("ingest/file-MB", loads.path.stat().st_size / 1e6)


class _Loads:
    def __init__(self, stack: Stack) -> None:
        self.stack, self.namespace = stack, stack.namespace("ingest")
        self.reader = engine.attach_duckdb(stack.seaweed, stack.seaweed.endpoint)
        self.reader.execute("SET enable_progress_bar = false")
        paths = lake.data_files("lineitem", stack.options.scale)
        self.schema = lake.columns(paths[0])
        rows = self.reader.read_parquet([str(path) for path in paths]).limit(round(ROWS * stack.options.scale))
        self.path = _csv_file(rows, stack.options.scale)
        # The sides infer different types, so values are cast to the original ones.
        values = ", ".join(f"{name}::{kind}" for name, kind in zip(rows.columns, rows.types, strict=True))
        self.checksum = f"count(*), sum(hash({values}))"
        self.expected = oracle.rows_of(rows.aggregate(self.checksum).to_arrow_table())

    def run(self, side: Side, infers_types: bool) -> Timed:
        """The seconds until the commit, and a checksum of the table as the origin has it."""
        name = f"{self.namespace}.t{secrets.token_hex(4)}"
        if not infers_types:
            self.stack.catalog.create_table(name, self.schema, properties=dict([CODEC]))
        if isinstance(side, sides.Nilas):
            began = time.perf_counter()
            target = f"/v1/ingest/{name}?format=csv&create={str(infers_types).lower()}"
            side.process.request("POST", target, self.path.read_bytes()).checked()
            seconds = time.perf_counter() - began
        else:
            file = "'{}'".format(str(self.path).replace("'", "''"))
            create = "CREATE TABLE lake.{} WITH ('{}' = '{}') AS FROM read_csv({})".format(name, *CODEC, file)
            seconds, _ = side.run(create if infers_types else f"COPY lake.{name} FROM {file} (HEADER)", self.namespace)
        written = oracle.rows_of(self.reader.execute(f"SELECT {self.checksum} FROM lake.{name}").to_arrow_table())
        return seconds, written


def _csv_file(rows: duckdb.DuckDBPyRelation, scale: float) -> pathlib.Path:
    with lake.kept(f"csv-{scale:g}") as (folder, is_new):
        if is_new:
            rows.write_csv(str(folder / "lineitem.csv"), header=True)
        return folder / "lineitem.csv"
