"""Compares the results of `nilas-query` with DuckDB's, value by value."""

import math
from collections.abc import Iterable, Sequence
from typing import Any

import pyarrow
import pyarrow.ipc

from .query import QueryProcess

Row = Sequence[Any]
# Doubles are summed in another order, and so may differ in their last digits. Every other type must be equal.
DOUBLE_TOLERANCE = 1e-11


def rows_of(table: pyarrow.Table) -> list[Row]:
    """The rows as tuples of Python values."""
    return list(zip(*(column.to_pylist() for column in table.columns), strict=True))


def arrow_result(query: QueryProcess, text: str, **fields: Any) -> pyarrow.Table:
    """The result of a statement. `fields` are further fields of the request."""
    headers = {"Accept": "application/vnd.apache.arrow.stream"}
    response = query.request("POST", "/v1/query", {"sql": text, **fields}, headers).checked()
    return pyarrow.ipc.open_stream(response.body).read_all()


def typed_rows(query: QueryProcess, text: str, **fields: Any) -> list[Row]:
    """The rows of a statement, received as Arrow so that they keep their types."""
    return rows_of(arrow_result(query, text, **fields))


def in_order(rows: Iterable[Row]) -> list[Row]:
    """The rows sorted, with nulls first."""
    return sorted(rows, key=lambda row: [(value is not None, value) for value in row])


def difference(actual: Sequence[Row], expected: Sequence[Row]) -> str | None:
    """Describes the first row that differs, if any."""
    for number, (ours, theirs) in enumerate(zip(actual, expected, strict=False), 1):
        if len(ours) != len(theirs) or not all(map(_is_equal, ours, theirs)):
            return f"row {number} is {ours}, not {theirs}"
    return None if len(actual) == len(expected) else f"there are {len(actual)} rows, not {len(expected)}"


def _is_equal(ours: Any, theirs: Any) -> bool:
    if isinstance(ours, float) and isinstance(theirs, float):
        return math.isclose(ours, theirs, rel_tol=DOUBLE_TOLERANCE) or (math.isnan(ours) and math.isnan(theirs))
    return bool(ours == theirs)
