"""A Parquet footer for a recorded layout. No Parquet writer lets its caller choose the offsets of the chunks.

The field numbers are those of parquet.thrift, and the encoding is Thrift's compact protocol.
"""

import struct
from collections.abc import Sequence

from . import plan
from .trace import File

I32, I64, BINARY, LIST, STRUCT = 5, 6, 8, 9, 12
# Parquet's physical type of every column.
INT64 = 2

# A type of the compact protocol, and the encoded value.
Value = tuple[int, bytes]


def encode(file: File, field_ids: Sequence[int]) -> bytes:
    """The file's bytes from `footer_start` on. Zeros take the place of the statistics, after the metadata."""
    width = len(field_ids)
    root = _struct({4: _text("table"), 5: _integer(I32, width)})
    leaves = [
        _struct({1: _integer(I32, INT64), 3: _integer(I32, 0), 4: _text(f"f{number}"), 9: _integer(I32, number)})
        for number in field_ids
    ]
    groups = [_row_group(file.chunks[at : at + width]) for at in range(0, len(file.chunks), width)]
    rows = _integer(I64, len(groups) * plan.GROUP_ROWS)
    _, metadata = _struct({1: _integer(I32, 1), 2: _list(STRUCT, [root, *leaves]), 3: rows, 4: _list(STRUCT, groups)})
    length = file.length - file.footer_start - 8
    assert len(metadata) <= length, "the recorded footer is too short for its chunks"
    return metadata.ljust(length, b"\0") + struct.pack("<I4s", length, b"PAR1")


def _row_group(chunks: Sequence[range]) -> Value:
    rows, columns = _integer(I64, plan.GROUP_ROWS), []
    for chunk in chunks:
        start, length = _integer(I64, chunk.start), _integer(I64, len(chunk))
        kinds = {1: _integer(I32, INT64), 2: _list(I32, []), 3: _list(BINARY, []), 4: _integer(I32, 0)}
        columns.append(_struct({2: start, 3: _struct(kinds | {5: rows, 6: length, 7: length, 9: start})}))
    return _struct({1: _list(STRUCT, columns), 2: _integer(I64, sum(map(len, chunks))), 3: rows})


def _struct(fields: dict[int, Value]) -> Value:
    encoded, previous = b"", 0
    for number, (kind, value) in fields.items():
        encoded += bytes([(number - previous) << 4 | kind]) + value
        previous = number
    return STRUCT, encoded + b"\0"


def _list(kind: int, items: Sequence[Value]) -> Value:
    head = bytes([len(items) << 4 | kind]) if len(items) < 15 else bytes([0xF0 | kind]) + _varint(len(items))
    return LIST, head + b"".join(value for _, value in items)


def _text(text: str) -> Value:
    return BINARY, _varint(len(text)) + text.encode()


def _integer(kind: int, value: int) -> Value:
    return kind, _varint(2 * value)


def _varint(value: int) -> bytes:
    return bytes([value]) if value < 0x80 else bytes([value & 0x7F | 0x80]) + _varint(value >> 7)
