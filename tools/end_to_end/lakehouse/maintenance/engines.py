"""The engines that take turns on a table with one column, `id`, while it is maintained."""

from collections.abc import Callable, Sequence
from typing import Any

import duckdb
import pyarrow
from pyiceberg.exceptions import CommitFailedException

from .. import engine
from ..platform import ADMIN, Lake
from ..query import QueryFailed
from ..spark_session import SparkFailed, SparkSession

TABLE = "shop.events"


def is_conflict(error: Exception) -> bool:
    """Whether another commit came first, so that nothing was changed."""
    if isinstance(error, QueryFailed):
        return error.status == 409
    if isinstance(error, (duckdb.Error, SparkFailed)):
        signs = ("409", "CommitFailedException", "ValidationException", "outdated", "has been concurrently modified")
        return any(sign in str(error) for sign in signs)
    return isinstance(error, CommitFailedException) or type(error).__name__ == "ValidationException"


class Sql:
    """`as_of` is the clause for time travel. `has_refs` says whether it can tag and roll back."""

    def __init__(self, name: str, run: Callable[[str], Sequence[Sequence[Any]]], as_of: str = "VERSION AS OF {}") -> None:
        self.name, self.run, self._as_of, self.has_refs = name, run, as_of, name != "DuckDB"

    def append(self, ids: list[int]) -> None:
        self.run(f"INSERT INTO {TABLE} VALUES " + ", ".join(f"({it})" for it in ids))

    def delete(self, row: int) -> None:
        self.run(f"DELETE FROM {TABLE} WHERE id = {row}")

    def tag(self, name: str, snapshot: int) -> None:
        self.run(f"ALTER TABLE {TABLE} CREATE OR REPLACE TAG {name} AS OF VERSION {snapshot}")

    def roll_back(self, snapshot: int) -> None:
        self.run(f"CALL system.set_current_snapshot('{TABLE}', {snapshot})")

    def read(self, snapshot: int) -> list[int]:
        return sorted(row[0] for row in self.run(f"SELECT id FROM {TABLE} {self._as_of.format(snapshot)}"))


class PyIceberg:
    name, has_refs = "PyIceberg", True

    def __init__(self, lake: Lake) -> None:
        self._catalog = lake.pyiceberg()

    def load(self) -> Any:
        return self._catalog.load_table(TABLE)

    def append(self, ids: list[int], loaded: Any = None) -> None:
        (loaded or self.load()).append(pyarrow.table({"id": ids}))

    def delete(self, row: int) -> None:
        self.load().delete(f"id = {row}")

    def tag(self, name: str, snapshot: int) -> None:
        self.load().manage_snapshots().create_tag(snapshot, name).commit()

    def roll_back(self, snapshot: int) -> None:
        self.load().manage_snapshots().set_current_snapshot(snapshot).commit()

    def read(self, snapshot: int) -> list[int]:
        return sorted(self.load().scan(snapshot_id=snapshot).to_arrow()["id"].to_pylist())


def of_nilas(lake: Lake) -> Sql:
    return Sql("Nilas", lambda text: lake.query.request("POST", "/v1/query", {"sql": text}).checked().json()["rows"])


def of_duckdb(lake: Lake) -> Sql:
    connection = engine.connect_duckdb(lake.endpoint)
    connection.execute(f"ATTACH '' AS lake (TYPE iceberg, ENDPOINT '{lake.catalog_url}', CLIENT_ID '{ADMIN[0]}', CLIENT_SECRET '{ADMIN[1]}')")
    return Sql("DuckDB", lambda text: connection.execute(text.replace(TABLE, f"lake.{TABLE}")).fetchall(), "AT (VERSION => {})")


def of_spark(session: SparkSession) -> Sql:
    return Sql("Spark", lambda text: [list(row.values()) for row in session.sql(text)])
