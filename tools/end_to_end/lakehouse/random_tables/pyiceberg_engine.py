"""PyIceberg as a reader and writer of a random table."""

import datetime
import functools
import uuid
from collections.abc import Sequence
from typing import Any

import pyarrow
from pyiceberg import expressions, transforms, types
from pyiceberg.schema import Schema

from .model import STRUCT, Column, Condition, Model, PartitionField, Row, Test
from .sql_engines import Records
from .values import Kind

PREDICATES: dict[str, Any] = {
    "=": expressions.EqualTo,
    "<>": expressions.NotEqualTo,
    "<": expressions.LessThan,
    "<=": expressions.LessThanOrEqual,
    ">": expressions.GreaterThan,
    ">=": expressions.GreaterThanOrEqual,
    "IN": expressions.In,
    "IS NULL": expressions.IsNull,
    "IS NOT NULL": expressions.NotNull,
}


class PyIceberg:
    """Has those methods of `SqlEngine` that the library supports."""

    dialect = "pyiceberg"

    def __init__(self, catalog: Any) -> None:
        self.catalog = catalog

    def table(self, model: Model) -> Any:
        return self.catalog.load_table(model.name)

    def read(self, model: Model, condition: Condition) -> Records:
        records: Records = self.table(model).scan(_expression(condition)).to_arrow().to_pylist()
        return records

    def read_tag(self, model: Model, tag: str) -> Records:
        records: Records = self.table(model).scan(selected_fields=("id",)).use_ref(tag).to_arrow().to_pylist()
        return records

    def create(self, model: Model, properties: dict[str, str]) -> None:
        def field(column: Column) -> types.NestedField:
            return types.NestedField(model.columns.index(column) + 1, column.name, column.kind.iceberg)

        fields = [field(column) for column in model.top_level]
        if model.members:
            fields.append(types.NestedField(100, STRUCT, types.StructType(*map(field, model.members))))
        self.catalog.create_table(model.name, Schema(*fields), properties=properties)

    def append(self, model: Model, rows: Sequence[Row]) -> None:
        self.table(model).append(_arrow(model, rows))

    def overwrite(self, model: Model, rows: Sequence[Row]) -> None:
        self.table(model).overwrite(_arrow(model, rows))

    def delete(self, model: Model, condition: Condition) -> None:
        self.table(model).delete(_expression(condition))

    def add_column(self, model: Model, column: Column) -> None:
        self.table(model).update_schema().add_column(column.path, column.kind.iceberg).commit()

    def drop_column(self, model: Model, column: Column) -> None:
        self.table(model).update_schema().delete_column(column.path).commit()

    def rename_column(self, model: Model, column: Column, name: str) -> None:
        self.table(model).update_schema().rename_column(column.path, name).commit()

    def widen_column(self, model: Model, column: Column, kind: Kind) -> None:
        self.table(model).update_schema().update_column(column.path, kind.iceberg).commit()

    def add_partition_field(self, model: Model, field: PartitionField) -> None:
        transform = transforms.parse_transform(field.transform)
        self.table(model).update_spec().add_field(".".join(field.column.path), transform).commit()

    def drop_partition_field(self, model: Model, field: PartitionField) -> None:
        table = self.table(model)
        source = table.schema().find_field(".".join(field.column.path))
        [name] = [each.name for each in table.spec().fields_by_source_id(source.field_id) if str(each.transform) == field.transform]
        table.update_spec().remove_field(name).commit()

    def roll_back(self, model: Model, snapshot_id: int) -> None:
        self.table(model).manage_snapshots().rollback_to_snapshot(snapshot_id).commit()


def _arrow(model: Model, rows: Sequence[Row]) -> pyarrow.Table:
    def array(column: Column) -> pyarrow.Array:
        return pyarrow.array([row[column] for row in rows], column.kind.arrow)

    columns = {column.name: array(column) for column in model.top_level}
    if model.members:
        names, is_null = [member.name for member in model.members], pyarrow.array([not model.has_struct(row) for row in rows])
        columns[STRUCT] = pyarrow.StructArray.from_arrays([array(member) for member in model.members], names, mask=is_null)
    return pyarrow.table(columns)


def _expression(condition: Condition) -> Any:
    joiner = expressions.And if condition.joiner == "AND" else expressions.Or
    return functools.reduce(joiner, map(_predicate, condition.tests)) if condition.tests else expressions.AlwaysTrue()


def _predicate(test: Test) -> Any:
    def constant(value: Any) -> Any:
        match test.column.kind.sql:
            case "UUID":
                return uuid.UUID(bytes=value)
            case "TIMESTAMPTZ":
                return value.replace(tzinfo=datetime.UTC)
        return value

    name, values = ".".join(test.column.path), [constant(value) for value in test.values]
    operands = [] if test.operator.startswith("IS") else [values if test.operator == "IN" else values[0]]
    return PREDICATES[test.operator](name, *operands)
