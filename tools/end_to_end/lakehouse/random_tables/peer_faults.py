"""What the other engines get wrong or refuse by themselves, on tables that Nilas has never touched.
Nilas is not excused from anything.
"""

from typing import Any

from .model import Column, Condition, Model, PartitionField


def can_read(dialect: str, model: Model, condition: Condition) -> bool:
    """Whether an engine gives the right rows for `condition`."""
    if dialect == "nilas":
        return True
    # Bounds leave out NaN, and each engine skips files that have it.
    if any(_is_float(test.column) and test.operator in ("<>", ">", ">=") for test in condition.tests):
        return False
    if dialect == "duckdb":
        return _duckdb_can_read(model, condition)
    if dialect == "spark":
        # It cannot tell that a struct is null if its first member is an identity partition.
        return not any(field.column in model.members[:1] and field.transform == "identity" for field in model.partition_fields)
    return _pyiceberg_can_read(model, condition)


def can_write(dialect: str, model: Model, action: str, arguments: tuple[Any, ...]) -> bool:
    """Whether an engine performs `action` correctly."""
    conditions = [argument for argument in arguments if isinstance(argument, Condition)]
    if not all(can_read(dialect, model, condition) for condition in conditions):
        return False
    # Spark deletes a whole file whose bounds exclude the value, although rows with null do not match.
    if dialect == "spark" and action == "delete":
        tested = [test.column for test in conditions[0].tests if test.operator == "<>"]
        return not any(row.get(column) is None for column in tested for row in model.rows)
    return dialect != "pyiceberg" or _pyiceberg_can_write(model, action, conditions)


def _is_float(column: Column) -> bool:
    return column.kind.sql in ("FLOAT", "DOUBLE")


def _duckdb_can_read(model: Model, condition: Condition) -> bool:
    # PyIceberg and Spark do not escape letters outside ASCII in a manifest's schema, and DuckDB aborts on them.
    if not all(field.first_name.isascii() for field in model.partition_fields):
        return False
    # It reads the manifest list of an upgraded table as one of the new version.
    if model.first_version == 1 and model.version > 1:
        return False
    # It computes the partitions of times before 1970, of negative decimals and of UUIDs wrongly.
    tested = [field for field in model.partition_fields for test in condition.tests if test.column is field.column]
    return not any(field.transform in ("day", "truncate[50]") or field.column.kind.sql == "UUID" for field in tested)


def _pyiceberg_can_read(model: Model, condition: Condition) -> bool:
    sources = [field.column for field in model.partition_fields]
    for test in condition.tests:
        # It splits names at dots, and PyArrow cannot compare UUIDs.
        if "." in test.column.name or test.column.kind.sql == "UUID":
            return False
        if any(field.column is test.column and _is_bucket_of_time(field) for field in model.partition_fields):
            return False
        # PyArrow refuses a constant that is too wide for the decimals of an older file.
        if test.column.was_widened and test.column.kind.sql.startswith("DECIMAL"):
            return False
        # It reads a double in a manifest as a float.
        if test.column in sources and test.column.kind.sql == "DOUBLE":
            return False
        # It compares a null partition value, and fails.
        if condition.joiner == "OR" and test.column in sources and test.operator in ("<", "<=", ">", ">="):
            return False
    return all(member.kind.sql != "UUID" for member in model.members)


def _is_bucket_of_time(field: PartitionField) -> bool:
    return field.column.kind.sql == "TIME" and field.transform != "identity"


def _pyiceberg_can_write(model: Model, action: str, conditions: list[Condition]) -> bool:
    if action not in ("append", "overwrite", "delete"):
        return True
    if model.version == 3:
        return False
    # It cannot group rows by NaN, nor by a column whose name has a dot.
    fields = model.partition_fields
    if any(_is_float(field.column) or _is_bucket_of_time(field) or "." in field.column.name for field in fields):
        return False
    # PyArrow cannot group rows by a UUID.
    if any(field.column.kind.sql == "UUID" and field.transform == "identity" for field in model.spec):
        return False
    # It also deletes the rows for which the condition is null.
    tests = [test for condition in conditions for test in condition.tests if not test.operator.startswith("IS")]
    return not any(row.get(test.column) is None for test in tests for row in model.rows)
