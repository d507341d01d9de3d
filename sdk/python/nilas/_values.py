"""Python values for the SQL types of a JSON result, and access to pyarrow."""

import functools
import math
import re
from collections.abc import Callable, Iterable, Mapping
from datetime import date, datetime, time
from decimal import Decimal
from typing import Any, Protocol


class ArrowStream(Protocol):
    def __arrow_c_stream__(self, requested_schema: Any = None) -> object: ...


Row = dict[str, Any]
RowsToWrite = Mapping[str, Any] | Iterable[Mapping[str, Any]] | ArrowStream
Convert = Callable[[Any], Any]

_SCALAR = (
    r"(?:(?:tinyint|smallint|integer|bigint)(?: unsigned)?|real|double|decimal\(\d+,-?\d+\)|varchar|varbinary|boolean"
    r"|date|time|timestamp(?: with time zone)?|interval|null)(?=, |>|$)"
)
# Field names are not quoted, so a name ends where a type begins.
_FIELD = rf"(?s)(.*?) (?=array<|map<|struct<|{_SCALAR})"


def decode(result: dict[str, Any]) -> list[Row]:
    """The rows of a result, as dictionaries. A second column `id` becomes `id_2`, or the next such name that is free."""
    written = {column["name"] for column in result["columns"]}
    columns: dict[str, Convert] = {}
    for column in result["columns"]:
        name, number = column["name"], 1
        while name in columns or (number > 1 and name in written):
            number += 1
            name = f"{column['name']}_{number}"
        columns[name] = _parse(column["type"])[0]
    return [{name: _apply(convert, value) for (name, convert), value in zip(columns.items(), row)} for row in result["rows"]]


def _apply(convert: Convert, value: Any) -> Any:
    return None if value is None else convert(value)


def _same(value: Any) -> Any:
    return value


def _temporal(parse: Convert) -> Convert:
    def convert(text: str) -> Any:
        # Python has neither nanoseconds nor years outside 1 to 9999. Such values stay text.
        return text if re.search(r"\.\d{7}|^[+-]|^0000", text) else parse(text)

    return convert


_CONVERSIONS: dict[str, Convert] = {
    # A map's keys arrive as strings.
    **dict.fromkeys(["tinyint", "smallint", "integer", "bigint"], int),
    "boolean": lambda value: value in (True, "true"),
    "real": float,
    "double": float,
    "decimal": Decimal,
    "varbinary": bytes.fromhex,
    "date": _temporal(lambda text: date.fromisoformat(text[:10])),
    "time": _temporal(time.fromisoformat),
    "timestamp": _temporal(datetime.fromisoformat),
}


def _parse(text: str) -> tuple[Convert, str]:
    """The conversion for the type at the start of `text`, and the text after it. Unknown types stay as they are."""
    if text.startswith("array<"):
        element, rest = _parse(text.removeprefix("array<"))
        return lambda values: [_apply(element, value) for value in values], rest[1:]
    if text.startswith("map<"):
        text = text.removeprefix("map<")
        key, rest = _parse(text)
        if not re.match(_SCALAR, text):
            key = _same
        item, rest = _parse(rest.removeprefix(", "))
        return lambda values: {key(name): _apply(item, value) for name, value in values.items()}, rest[1:]
    if text.startswith("struct<"):
        fields: dict[str, Convert] = {}
        rest = text.removeprefix("struct<")
        while not rest.startswith(">") and (field := re.match(_FIELD, rest)):
            fields[field[1]], rest = _parse(rest[field.end() :])
            rest = rest.removeprefix(", ")
        return lambda values: {name: _apply(fields.get(name, _same), value) for name, value in values.items()}, rest[1:]
    if scalar := re.match(_SCALAR, text):
        return _CONVERSIONS.get(re.split("[ (]", scalar[0])[0], _same), text[scalar.end() :]
    return _same, ""


def missing_to_null(columns: Callable[[], Any]) -> Convert:
    """Replaces a row's NaNs, with which pandas marks missing values, unless their column is floating-point.

    `columns` gives the table's columns, and is called at most once.
    """
    shape = functools.cache(lambda: {column["name"].lower(): _shape(column["type"])[0] for column in columns()})
    return lambda row: _with_nulls(row, shape())


def _shape(text: str) -> tuple[Any, str]:
    """Like `_parse`. A scalar gives its name, and a nested type its members' shapes, in which `None` stands for any key."""
    kind, _, rest = text.partition("<")
    if kind in ("array", "map"):
        item, rest = _shape(rest if kind == "array" else _shape(rest)[1].removeprefix(", "))
        return {None: item}, rest[1:]
    if kind == "struct":
        fields = {}
        while not rest.startswith(">") and (field := re.match(_FIELD, rest)):
            fields[field[1].lower()], rest = _shape(rest[field.end() :])
            rest = rest.removeprefix(", ")
        return fields, rest[1:]
    scalar = re.match(_SCALAR, text)
    return (scalar[0], text[scalar.end() :]) if scalar else (None, "")


def _with_nulls(value: Any, shape: Any) -> Any:
    members = shape if isinstance(shape, dict) else {}
    if type(value).__module__ == "numpy":
        value = value.tolist()
    if isinstance(value, Mapping):
        return {key: _with_nulls(item, members.get(str(key).lower(), members.get(None))) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [_with_nulls(item, members.get(None)) for item in value]
    return None if isinstance(value, float | Decimal) and math.isnan(value) and shape not in ("real", "double") else value


def arrow() -> Any:
    try:
        import pyarrow.parquet
    except ModuleNotFoundError as error:
        raise ImportError("Arrow tables and data frames need pyarrow; install it, or add it to requirements.txt") from error
    return pyarrow


def as_arrow(rows: RowsToWrite) -> Any:
    """A `pyarrow.Table`, or `None` if the rows are dictionaries."""
    if type(rows).__module__.partition(".")[0] == "pandas":
        # Filtering a frame leaves row numbers in its index. They are not a column.
        frame: Any = rows
        return arrow().Table.from_pandas(frame, preserve_index=any(frame.index.names))
    return arrow().table(rows) if hasattr(rows, "__arrow_c_stream__") else None
