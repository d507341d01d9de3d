"""Nilas, Spark and DuckDB as readers and writers of a random table."""

import abc
from collections.abc import Sequence
from typing import Any

from .. import oracle
from ..query import QueryProcess
from ..spark_session import SparkSession
from .model import STRUCT, Column, Condition, Model, PartitionField, Row, Test
from .values import Kind, literal

Records = list[dict[str, Any]]


class SqlEngine(abc.ABC):
    """Each method that writes runs one statement. The model does not have its change yet."""

    dialect: str
    quote = '"'

    @abc.abstractmethod
    def run(self, text: str) -> Records: ...

    def read(self, model: Model, condition: Condition) -> Records:
        return self.run(f"SELECT * FROM {model.name} WHERE {self.condition(condition)}")

    def read_tag(self, model: Model, tag: str) -> Records:
        return self.run(f"SELECT id FROM {model.name} VERSION AS OF '{tag}'")

    def name(self, *path: str) -> str:
        return ".".join(self.quote + part + self.quote for part in path)

    def type(self, kind: Kind) -> str:
        return str(kind.spark if self.dialect == "spark" else kind.sql)

    def test(self, test: Test) -> str:
        values = ", ".join(literal(value, test.column.kind, self.dialect) for value in test.values)
        operand = "" if test.operator.startswith("IS") else f"({values})"
        return f"{self.name(*test.column.path)} {test.operator} {operand}"

    def condition(self, condition: Condition) -> str:
        return f" {condition.joiner} ".join(map(self.test, condition.tests)) or "true"

    def values(self, model: Model, rows: Sequence[Row], order: Sequence[str]) -> str:
        """`order` has the names of the top-level columns."""

        def constant(row: Row, column: Column) -> str:
            return literal(row[column], column.kind, self.dialect)

        def row_text(row: Row) -> str:
            members = ", ".join(f"{self.text(member.name)}, {constant(row, member)}" for member in model.members)
            values = {column.name: constant(row, column) for column in model.top_level}
            values[STRUCT] = f"named_struct({members})" if model.has_struct(row) else "NULL"
            return f"({', '.join(values[name] for name in order)})"

        return "VALUES " + ", ".join(map(row_text, rows))

    def text(self, value: str) -> str:
        return "'" + value.replace("'", "\\'" if self.dialect == "spark" else "''") + "'"

    def _source(self, model: Model, rows: Sequence[Row]) -> tuple[str, str]:
        """The list of columns, and the rows."""
        order = [column.name for column in model.top_level] + [STRUCT] * bool(model.members)
        return f"({', '.join(map(self.name, order))})", self.values(model, rows, order)

    def append(self, model: Model, rows: Sequence[Row]) -> None:
        self.run("INSERT INTO {} {} {}".format(model.name, *self._source(model, rows)))

    def overwrite(self, model: Model, rows: Sequence[Row]) -> None:
        self.run("INSERT OVERWRITE {} {} {}".format(model.name, *self._source(model, rows)))

    def merge(self, model: Model, rows: Sequence[Row]) -> None:
        columns, values = self._source(model, rows)
        actions = "WHEN MATCHED THEN UPDATE SET * WHEN NOT MATCHED THEN INSERT *"
        self.run(f"MERGE INTO {model.name} t USING (SELECT * FROM ({values}) AS v {columns}) s ON t.id = s.id {actions}")

    def delete(self, model: Model, condition: Condition) -> None:
        self.run(f"DELETE FROM {model.name} WHERE {self.condition(condition)}")

    def update(self, model: Model, column: Column, value: Any, condition: Condition) -> None:
        assignment = f"{self.name(column.name)} = {literal(value, column.kind, self.dialect)}"
        self.run(f"UPDATE {model.name} SET {assignment} WHERE {self.condition(condition)}")

    def truncate(self, model: Model) -> None:
        self.run(f"TRUNCATE TABLE {model.name}")

    def alter(self, model: Model, action: str) -> None:
        self.run(f"ALTER TABLE {model.name} {action}")

    def add_column(self, model: Model, column: Column) -> None:
        self.alter(model, f"ADD COLUMN {self.name(*column.path)} {self.type(column.kind)}")

    def drop_column(self, model: Model, column: Column) -> None:
        self.alter(model, f"DROP COLUMN {self.name(*column.path)}")

    def rename_column(self, model: Model, column: Column, name: str) -> None:
        self.alter(model, f"RENAME COLUMN {self.name(*column.path)} TO {self.name(name)}")

    def widen_column(self, model: Model, column: Column, kind: Kind) -> None:
        self.alter(model, f"ALTER COLUMN {self.name(*column.path)} TYPE {self.type(kind)}")

    def partition_field(self, field: PartitionField) -> str:
        transform, _, width = field.transform.rstrip("]").partition("[")
        column = self.name(*field.column.path)
        return column if transform == "identity" else f"{transform}({width + ', ' if width else ''}{column})"

    def add_partition_field(self, model: Model, field: PartitionField) -> None:
        self.alter(model, f"ADD PARTITION FIELD {self.partition_field(field)}")

    def drop_partition_field(self, model: Model, field: PartitionField) -> None:
        self.alter(model, f"DROP PARTITION FIELD {self.partition_field(field)}")

    def replace(self, model: Model, condition: Condition) -> None:
        self.run(f"CREATE OR REPLACE TABLE {model.name} AS SELECT * FROM {model.name} WHERE {self.condition(condition)}")

    def tag(self, model: Model, name: str) -> None:
        self.alter(model, f"CREATE TAG {name}")

    def rename_table(self, model: Model, name: str) -> None:
        self.alter(model, f"RENAME TO {name}")

    def upgrade(self, model: Model) -> None:
        self.alter(model, f"SET TBLPROPERTIES ('format-version' = '{model.version + 1}')")

    def roll_back(self, model: Model, snapshot_id: int) -> None:
        self.run(f"CALL system.rollback_to_snapshot('{model.name}', {snapshot_id})")

    def create(self, model: Model, properties: dict[str, str]) -> None:
        columns = [f"{self.name(column.name)} {self.type(column.kind)}" for column in model.top_level]
        if model.members:
            members = ", ".join(f"{self.name(member.name)} {self.type(member.kind)}" for member in model.members)
            columns.append(f"{self.name(STRUCT)} STRUCT<{members}>")
        settings = ", ".join(f"'{key}' = '{value}'" for key, value in properties.items())
        self.run(f"CREATE TABLE {model.name} ({', '.join(columns)}) TBLPROPERTIES ({settings})")


class Nilas(SqlEngine):
    dialect = "nilas"

    def __init__(self, query: QueryProcess) -> None:
        self.query = query

    def run(self, text: str) -> Records:
        records: Records = oracle.arrow_result(self.query, text).to_pylist()
        return records

    def optimize(self, model: Model) -> None:
        self.run(f"OPTIMIZE TABLE {model.name}")


class Spark(SqlEngine):
    dialect = "spark"
    quote = "`"

    def __init__(self, session: SparkSession) -> None:
        self.session = session

    def run(self, text: str) -> Records:
        return self.session.sql(text)

    def optimize(self, model: Model) -> None:
        self.run(f"CALL system.rewrite_manifests('{model.name}')")


class DuckDb(SqlEngine):
    """Only reads."""

    dialect = "duckdb"

    def __init__(self, connection: Any) -> None:
        self.connection = connection

    def run(self, text: str) -> Records:
        records: Records = self.connection.execute(text).to_arrow_table().to_pylist()
        return records
