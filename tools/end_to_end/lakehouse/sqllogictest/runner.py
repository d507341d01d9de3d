"""Runs the records of one file after another, and judges each query.

SQLite runs the statements. Before a query, the tables and views that it names are copied to Nilas if they have changed, each table
in one commit. So Nilas runs only queries, exactly as they are written.

- `right`: The query gives the recorded result. The files truncate numbers to integers or round them to three decimals, and
  some record any word as 0. `7 / 2` is 3 in SQLite too.
- `dialect`: The result differs from SQLite's, but equals that of DuckDB with `integer_division`. For example, casts to
  integers round, and `REAL` has 32 bits.
- `refused`: Any error, including a division by zero, for which SQLite returns null.
- `wrong`: Any other result.
"""

import contextlib
import http.client
import io
import re
import sqlite3
from collections.abc import Iterable, Iterator
from typing import Any

import duckdb
import pyarrow
import pyarrow.parquet

from .. import oracle
from ..query import QueryFailed
from .client import Client
from .records import Record

VERDICTS = ("right", "dialect", "refused", "wrong")
NAMESPACE = "logic"
# By the start of the declared type. All of SQLite's numbers have 64 bits.
TYPES = {"INT": pyarrow.int64(), "FLO": pyarrow.float64(), "REA": pyarrow.float64()}


class Runner:
    def __init__(self, lake: Client) -> None:
        self._lake = lake
        self._peer = duckdb.connect(config={"threads": 1})
        self._peer.execute("SET integer_division = true")
        # The rows of each table and the text of each view in Nilas and DuckDB.
        self._copies: dict[str, Any] = {}
        # The names that no statement can have changed since they were copied.
        self._current: set[str] = set()
        self._sql(f"CREATE SCHEMA {NAMESPACE}")

    def _sql(self, text: str) -> list[oracle.Row]:
        return self._lake.rows(text, NAMESPACE)

    def run(self, records: Iterable[Record]) -> Iterator[tuple[Record, str, str]]:
        """Yields each query with its verdict and the reason."""
        with contextlib.closing(sqlite3.connect(":memory:")) as source:
            for record in records:
                if record.types:
                    yield record, *self._judge(source, record)
                else:
                    source.execute(record.text)
                    self._current.clear()

    def _judge(self, source: sqlite3.Connection, record: Record) -> tuple[str, str]:
        try:
            self._copy_named(source, record.text)
            rows = self._sql(record.text)
        except (QueryFailed, http.client.IncompleteRead) as error:
            return "refused", str(error)
        if record.accepts(rows):
            return "right", ""
        reason = f"{record.values(rows)[:9]} instead of {record.expected[:9]}"
        with contextlib.suppress(duckdb.Error):
            if record.values(self._peer.execute(record.text).fetchall()) == record.values(rows):
                return "dialect", reason
        return "wrong", reason

    def _copy_named(self, source: sqlite3.Connection, text: str, view: str = "") -> None:
        words = set(re.findall(r"\w+", text.lower())) - {view}
        for kind, name, definition in source.execute("SELECT type, lower(name), sql FROM sqlite_master").fetchall():
            if name not in words or name in self._current:
                continue
            if kind == "table":
                self._copy_table(source, name)
            elif kind == "view":
                self._copy_named(source, definition, name)
                if self._copies.get(name) != definition:
                    for run in (self._sql, self._peer.execute):
                        run(definition.replace("CREATE", "CREATE OR REPLACE", 1))
                    self._copies[name] = definition
            self._current.add(name)

    def _copy_table(self, source: sqlite3.Connection, name: str) -> None:
        columns = source.execute("SELECT name, upper(type) FROM pragma_table_info(?)", [name]).fetchall()
        rows = source.execute(f"SELECT * FROM {name}").fetchall()
        if self._copies.get(name) == (columns, rows):
            return
        schema = pyarrow.schema([(column, TYPES.get(declared[:3], pyarrow.string())) for column, declared in columns])
        table = pyarrow.table([[row[at] for row in rows] for at in range(len(columns))], schema=schema)
        pyarrow.parquet.write_table(table, file := io.BytesIO())
        if self._copies.pop(name, None):
            self._sql(f"DROP TABLE {name}")
        self._lake.post(f"/v1/ingest/{NAMESPACE}.{name}?create=true", file.getvalue())
        self._peer.register(name, table)
        self._copies[name] = (columns, rows)
