"""A table whose definition `nilas-query` changes, and which PyIceberg and DuckDB must then read as it does."""

import io
import secrets
from collections.abc import Callable
from typing import Any

import pyarrow
import pyarrow.parquet
import pytest

from . import oracle
from .query import QueryFailed, QueryProcess
from .query_files import WrittenTable


def refusal(call: Callable[..., Any], *arguments: Any, **options: Any) -> QueryFailed:
    """The error with which a call must fail."""
    with pytest.raises(QueryFailed) as raised:
        call(*arguments, **options)
    return raised.value


def rows_everywhere(query: QueryProcess, name: str, where: str | None = None) -> list[oracle.Row]:
    """A table's rows by their first column. All three engines must agree on them, and on the names of the columns."""
    condition = f" WHERE {where}" if where else ""
    own = oracle.arrow_result(query, f"SELECT * FROM {name}{condition}")
    python = query.catalog.load_table(name).scan(**({"row_filter": where} if where else {})).to_arrow()
    with query.duckdb() as connection:
        duck = connection.execute(f"FROM lake.{name}{condition}").to_arrow_table()
    rows = sorted(oracle.rows_of(own), key=lambda row: row[0])
    for engine, other in [("PyIceberg", python), ("DuckDB", duck)]:
        assert (other.column_names, sorted(oracle.rows_of(other), key=lambda row: row[0])) == (own.column_names, rows), engine
    return rows


class ChangedTable(WrittenTable):
    """`definition` follows the name in `CREATE TABLE`, and `values` the word `VALUES` in a first `INSERT`."""

    def __init__(self, query: QueryProcess, definition: str | None, values: str | None = None) -> None:
        super().__init__(query, definition)
        self.namespace = self.name.split(".")[0]
        if values:
            self.insert(values)

    def insert(self, values: str) -> str:
        """Returns the new snapshot's ID."""
        return str(self.query.sql(f"INSERT INTO {self} VALUES {values}")[0][1])

    def alter(self, *actions: str) -> None:
        for action in actions:
            assert self.query.sql(f"ALTER TABLE {self} {action}") == []

    def refuses(self, action: str, status: int, part: str) -> None:
        """The action must fail, and change nothing."""
        before = self.load().metadata_location
        error = refusal(self.alter, action)
        assert error.status == status and part in error.message, f"{action}: {error}"
        assert self.load().metadata_location == before

    def rows(self, where: str | None = None) -> list[oracle.Row]:
        return rows_everywhere(self.query, self.name, where)

    def spec(self) -> list[tuple[int, str, str]]:
        """The ID, name and transform of each current partition field."""
        return [(field.field_id, field.name, str(field.transform)) for field in self.load().spec().fields]

    def import_file(self, columns: dict[str, list[Any]]) -> None:
        """Adds a Parquet file without field IDs."""
        table, content = self.load(), io.BytesIO()
        pyarrow.parquet.write_table(pyarrow.table(columns), content)
        location = f"{table.location()}/data/{secrets.token_hex(8)}.parquet"
        bucket, key = location.removeprefix("s3://").split("/", 1)
        self.s3.put_object(Bucket=bucket, Key=key, Body=content.getvalue())
        table.add_files([location])
