"""JSON that keeps every digit. The standard module rounds long fractions, and cannot write a `Decimal` as a number."""

import json
import math
from collections.abc import Iterator, Mapping
from datetime import date, time
from decimal import Decimal
from json.encoder import encode_basestring
from typing import Any


def loads(text: bytes) -> Any:
    """A fraction becomes a `float`, or a `Decimal` if a `float` would lose digits."""
    return json.loads(text, parse_float=_fraction)


def _fraction(text: str) -> float | Decimal:
    number = float(text)
    shortest = repr(number)
    return number if shortest == text or Decimal(shortest) == Decimal(text) else Decimal(text)


def dumps(value: Any) -> str:
    """Writes times in ISO 8601, bytes in hexadecimal, and NaN and the infinities as strings."""
    if isinstance(value, str):
        return encode_basestring(value)
    if value is None or isinstance(value, bool):
        return {None: "null", True: "true", False: "false"}[value]
    if isinstance(value, int):
        return int.__repr__(value)
    if isinstance(value, float):
        return float.__repr__(value) if math.isfinite(value) else f'"{json.dumps(value)}"'
    if isinstance(value, Decimal):
        return str(value) if value.is_finite() else f'"{value}"'
    if isinstance(value, Mapping):
        return "{" + ",".join([f"{_key(key)}:{dumps(item)}" for key, item in value.items()]) + "}"
    if isinstance(value, list | tuple):
        return "[" + ",".join(map(dumps, value)) + "]"
    if isinstance(value, date | time):
        return f'"{value.isoformat()}"'
    if isinstance(value, bytes | bytearray | memoryview):
        return f'"{value.hex()}"'
    if type(value).__module__ == "uuid":
        return f'"{value}"'
    if type(value).__module__ == "numpy" and value.dtype.kind in "biuf":
        return dumps(value.tolist())
    raise TypeError(f"a {type(value).__name__} cannot be sent; convert it to a string, number, list or dictionary")


def _key(key: object) -> str:
    text = dumps(key)
    return text if text.startswith('"') else encode_basestring(text)


def parameter(value: object) -> str:
    """In a statement's parameters, an exponent makes a number a double."""
    if isinstance(value, bytes | bytearray | memoryview):
        raise TypeError("bytes cannot be a parameter; pass value.hex() to decode($1, 'hex')")
    if isinstance(value, Decimal) and value.is_finite():
        return f"{value:f}"
    text = dumps(value)
    return f"{text}e0" if isinstance(value, float) and math.isfinite(value) and "e" not in text else text


def lines(rows: Any) -> Iterator[bytes]:
    """One row, or an iterable of rows, as JSON Lines."""
    for row in [rows] if isinstance(rows, Mapping) else rows:
        if not isinstance(row, Mapping):
            raise TypeError(f"a row must be a dictionary of column names and values, not a {type(row).__name__}")
        yield f"{dumps(row)}\n".encode()
