"""The objects of the origin. A key states its object's length, and all objects have the same bytes, so nothing is stored."""

import functools
import random
import re
import uuid
from collections.abc import Iterator

KIB, MIB = 1 << 10, 1 << 20
BUCKET = "perf"
TABLE = "db/events/"
# Not a multiple of any block size, so that a misplaced block has other bytes.
PERIOD_BYTES = 4 * MIB + 1


def new_path(length: int | None) -> str:
    """A data file of the table that nobody has read yet. Without a length it does not exist."""
    return f"/{BUCKET}/{TABLE}data/{'missing' if length is None else f'length-{length}'}-{uuid.uuid4()}.parquet"


def length_of(path: str) -> int | None:
    found = re.search(r"/length-(\d+)-", path)
    return int(found[1]) if found else None


@functools.cache
def period() -> bytes:
    return random.Random(0).randbytes(PERIOD_BYTES)


def pieces(part: range, piece_bytes_max: int = PERIOD_BYTES) -> Iterator[memoryview]:
    """The bytes of a part of any object."""
    position = part.start
    while position < part.stop:
        start = position % PERIOD_BYTES
        piece = memoryview(period())[start : start + min(piece_bytes_max, part.stop - position)]
        position += len(piece)
        yield piece
