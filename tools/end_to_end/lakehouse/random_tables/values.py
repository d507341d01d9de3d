"""The types of random tables, a few telling values of each, and how SQL writes them."""

import dataclasses
import datetime
import decimal
import math
import struct
import uuid
from collections.abc import Sequence
from typing import Any

import pyarrow
from pyiceberg import types

D, T = datetime.date, datetime.datetime
TIME_TRANSFORMS = ("identity", "bucket[3]", "year", "month", "day")


@dataclasses.dataclass(frozen=True)
class Kind:
    """A column type. `sql` is its name in Nilas and DuckDB. Spark has no such type if `spark` is None."""

    sql: str
    spark: str | None
    iceberg: types.IcebergType
    arrow: pyarrow.DataType
    values: Sequence[Any]
    transforms: Sequence[str] = ()
    wider: str | None = None

    @property
    def is_primitive(self) -> bool:
        return self.iceberg.is_primitive


def _decimal(precision: int, scale: int, values: str, wider: str | None = None) -> Kind:
    name, numbers = f"DECIMAL({precision}, {scale})", [decimal.Decimal(value) for value in values.split()]
    transforms = ("identity", "bucket[3]", "truncate[50]")
    iceberg, arrow = types.DecimalType(precision, scale), pyarrow.decimal128(precision, scale)
    return Kind(name, name, iceberg, arrow, numbers, transforms, wider)


def _single(value: float) -> float:
    return float(struct.unpack("f", struct.pack("f", value))[0])


INTEGER_TRANSFORMS = ("identity", "bucket[3]", "truncate[10]")
TIMES = [
    T(1901, 2, 3, 4, 5, 6),
    T(1969, 12, 31, 23, 59, 59, 999999),
    T(1970, 1, 1),
    T(2024, 2, 29, 12, 0, 0, 1),
    T(2024, 2, 29, 13),
    T(2400, 12, 31, 23, 59, 59),
]
KINDS = {
    "boolean": Kind("BOOLEAN", "BOOLEAN", types.BooleanType(), pyarrow.bool_(), [False, True], ["identity"]),
    "int": Kind("INT", "INT", types.IntegerType(), pyarrow.int32(), [-11, -1, 0, 9, 10, 2**31 - 1], INTEGER_TRANSFORMS, "long"),
    "long": Kind("BIGINT", "BIGINT", types.LongType(), pyarrow.int64(), [-(2**62), -1, 0, 9, 10, 2**63 - 1], INTEGER_TRANSFORMS),
    "float": Kind("FLOAT", "FLOAT", types.FloatType(), pyarrow.float32(), [-2.5, _single(0.1), 7.0, math.nan], ["identity"], "double"),
    "double": Kind("DOUBLE", "DOUBLE", types.DoubleType(), pyarrow.float64(), [-2.5, 0.1, 7.0, math.inf, math.nan], ["identity"]),
    "price": _decimal(9, 2, "-1.29 -0.01 0.00 1.28 9999999.99", "amount"),
    "amount": _decimal(20, 2, "-1.29 0.00 1.28 327.68 123456789012345678.90"),
    "date": Kind(
        "DATE", "DATE", types.DateType(), pyarrow.date32(), [*(time.date() for time in TIMES), D(9999, 12, 31)], TIME_TRANSFORMS
    ),
    "time": Kind(
        "TIME", None, types.TimeType(), pyarrow.time64("us"), sorted({time.time() for time in TIMES}), ["identity", "bucket[3]"]
    ),
    "timestamp": Kind(
        "TIMESTAMP", "TIMESTAMP_NTZ", types.TimestampType(), pyarrow.timestamp("us"), TIMES, [*TIME_TRANSFORMS, "hour"]
    ),
    "timestamptz": Kind(
        "TIMESTAMPTZ", "TIMESTAMP", types.TimestamptzType(), pyarrow.timestamp("us", "UTC"), TIMES, [*TIME_TRANSFORMS, "hour"]
    ),
    "string": Kind(
        "VARCHAR",
        "STRING",
        types.StringType(),
        pyarrow.string(),
        ["", "a", "a b/c=d", "it's", "null", "größer als sechzehn Zeichen", "größer als sechzehn Zahlen", "🧊🧊🧊"],
        ["identity", "bucket[3]", "truncate[2]"],
    ),
    "binary": Kind(
        "BYTEA", "BINARY", types.BinaryType(), pyarrow.binary(), [b"\0", b"ab", b"abc", b"\xff" * 20], ["identity", "bucket[3]"]
    ),
    "uuid": Kind(
        "UUID", None, types.UUIDType(), pyarrow.uuid(), [bytes([byte] * 16) for byte in (1, 0x7F, 0x80)], ["identity", "bucket[3]"]
    ),
    "list": Kind(
        "BIGINT[]",
        "ARRAY<BIGINT>",
        types.ListType(0, types.LongType(), element_required=False),
        pyarrow.list_(pyarrow.int64()),
        [[1], [2, None], [3, 4, 5]],
    ),
}


def plain(value: Any) -> Any:
    """One form for what different engines return for the same value."""
    match value:
        case float() if math.isnan(value):
            return "NaN"
        case datetime.datetime() if value.tzinfo:
            return value.astimezone(datetime.UTC).replace(tzinfo=None)
        case bytearray():
            return bytes(value)
        case uuid.UUID():
            return value.bytes
    return value


def literal(value: Any, kind: Kind, dialect: str) -> str:
    """A constant of `kind` in the SQL of `nilas`, `duckdb` or `spark`."""
    name = kind.spark if dialect == "spark" else kind.sql
    match value:
        case None:
            return "NULL" if dialect == "nilas" else f"CAST(NULL AS {name})"
        case bytes() if dialect == "duckdb":
            return f"'{uuid.UUID(bytes=value)}'::UUID" if name == "UUID" else f"unhex('{value.hex()}')"
        case bytes():
            return f"X'{value.hex()}'"
        case list():
            items = ", ".join("NULL" if item is None else str(item) for item in value)
            return f"CAST(array({items}) AS {name})" if dialect == "spark" else f"[{items}]"
        case str():
            return "'" + value.replace("'", "\\'" if dialect == "spark" else "''") + "'"
    return f"CAST('{str(value).replace('nan', 'NaN')}' AS {name})"
