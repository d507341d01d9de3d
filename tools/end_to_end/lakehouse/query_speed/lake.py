"""The tables and queries. Files that take long to write are kept under target/lakehouse, and only uploaded in later runs."""

import contextlib
import fcntl
import functools
import pathlib
import struct
import tempfile
import uuid
from collections.abc import Iterator, Sequence
from typing import Any

import duckdb
import duckdb_extensions
import pyarrow
import pyarrow.parquet
from pyiceberg.io.pyarrow import parquet_file_to_data_file, schema_to_pyarrow

from .. import handmade, raw_commits, tables, trino
from ..endpoint import Endpoint
from ..wave.lake import GENERATED, ROWS_A_FILE

# PyIceberg's default settings, with which a file is one row group.
PARQUET = {
    "compression": "zstd",
    "data_page_size": 1 << 20,
    "dictionary_pagesize_limit": 2 << 20,
    "write_batch_size": 20_000,
    "store_decimal_as_integer": True,
}
MANIFESTS = 1000
EVENTS_PER_FILE = 100


def _connect(benchmark: str, database: str = ":memory:") -> duckdb.DuckDBPyConnection:
    connection = duckdb.connect(database)
    duckdb_extensions.import_extension(benchmark, con=connection)
    connection.load_extension(benchmark)
    return connection


@functools.cache
def queries(benchmark: str) -> dict[int, str]:
    """The SQL of `tpch` or `tpcds`, by query number. Every engine gets the same text."""
    with _connect(benchmark) as connection:
        rows = connection.execute(f"SELECT query_nr, query FROM {benchmark}_queries()").fetchall()
    return {number: trino.tpch_text(text) if benchmark == "tpch" else text for number, text in rows}


@contextlib.contextmanager
def kept(name: str) -> Iterator[tuple[pathlib.Path, bool]]:
    """A locked folder that outlives the run, and whether it is still to be filled."""
    folder = GENERATED / "query-speed" / name
    folder.mkdir(parents=True, exist_ok=True)
    with (folder / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield folder, not (folder / "done").exists()
        (folder / "done").touch()


def data_files(name: str, scale: float) -> list[pathlib.Path]:
    """A TPC-H table as Iceberg data files of up to a million rows, with the field IDs that a new table assigns."""
    with kept(f"{name}-{scale:g}") as (folder, is_new):
        if is_new:
            write_data_files(tables.generate(f"{scale:g}", GENERATED) / f"{name}.parquet", folder)
        return sorted(folder.glob("*.parquet"))


def tpcds_files(scale: float) -> dict[str, list[pathlib.Path]]:
    """The data files of each TPC-DS table, in the same form."""
    with kept(f"tpcds-{scale:g}") as (folder, is_new):
        if is_new:
            with tempfile.TemporaryDirectory(dir=GENERATED) as scratch, _connect("tpcds", f"{scratch}/all.db") as connection:
                connection.execute("SET enable_progress_bar = false")
                connection.execute(f"CALL dsdgen(sf = {scale})")
                for (name,) in connection.execute("SHOW TABLES").fetchall():
                    exported = pathlib.Path(scratch) / "table.parquet"
                    connection.table(name).write_parquet(str(exported))
                    (folder / name).mkdir(exist_ok=True)
                    write_data_files(exported, folder / name)
        return {table.name: sorted(table.glob("*.parquet")) for table in folder.iterdir() if table.is_dir()}


def write_data_files(path: pathlib.Path, folder: pathlib.Path) -> None:
    source = pyarrow.parquet.ParquetFile(path)
    schema = pyarrow.schema(_field(each, number) for number, each in enumerate(source.schema_arrow, 1))
    for number, rows in enumerate(source.iter_batches(ROWS_A_FILE)):
        pyarrow.parquet.write_table(pyarrow.table(rows).cast(schema), folder / f"{number:05}.parquet", **PARQUET)


def _field(field: Any, number: int) -> Any:
    kind = pyarrow.string() if pyarrow.types.is_string_view(field.type) else field.type
    return pyarrow.field(field.name, kind, metadata={"PARQUET:field_id": str(number)})


def load(catalog: Any, origin: Endpoint, identifier: str, paths: Sequence[pathlib.Path]) -> Any:
    """Creates a table of these data files, with their column bounds in its manifest."""
    table, s3 = catalog.create_table(identifier, columns(paths[0])), origin.boto3()
    with table.transaction() as transaction, transaction.update_snapshot().fast_append() as append:
        for number, path in enumerate(paths):
            location = f"{table.location()}/data/00000-{number}-{uuid.uuid4()}.parquet"
            bucket, key = handmade.place(location)
            s3.put_object(Bucket=bucket, Key=key, Body=path.read_bytes())
            append.append_data_file(parquet_file_to_data_file(table.io, table.metadata, location))
    return table


def columns(path: pathlib.Path) -> Any:
    """The schema of a data file, without field IDs."""
    return pyarrow.schema(field.remove_metadata() for field in pyarrow.parquet.read_schema(path))


def manifest_count(scale: float) -> int:
    return max(round(MANIFESTS * scale), 2)


def event(number: int) -> tuple[int, str]:
    """A row of `events`."""
    return number, f"event {number}"


def load_events(catalog: Any, identifier: str, manifests: int) -> None:
    """Creates a table as many small appends leave it: each manifest lists one file, with consecutive values of `id`.

    It has no partitions, so the manifest list rules out no manifest, and column bounds rule out all files but one.
    """
    table = catalog.create_table(identifier, pyarrow.schema({"id": pyarrow.int64(), "payload": pyarrow.string()}))
    schema, files = schema_to_pyarrow(table.schema()), []
    for first in range(0, manifests * EVENTS_PER_FILE, EVENTS_PER_FILE):
        ids, payloads = zip(*map(event, range(first, first + EVENTS_PER_FILE)), strict=True)
        metrics = {
            "value_counts": dict.fromkeys((1, 2), EVENTS_PER_FILE),
            "null_value_counts": dict.fromkeys((1, 2), 0),
            "lower_bounds": {1: struct.pack("<q", ids[0]), 2: min(payloads).encode()},
            "upper_bounds": {1: struct.pack("<q", ids[-1]), 2: max(payloads).encode()},
        }
        files.append(raw_commits.parquet_file(table, pyarrow.table([ids, payloads], schema=schema), (), metrics, **PARQUET))
    raw_commits.commit(table, *files, files_per_manifest=1)
