"""Idempotency keys, which make it safe to repeat a request or a whole run.

Within a run, a write's key holds its position among the writes to the same target. Reads and writes to other targets are
not counted, so an attempt that makes more or fewer of those still arrives at the same keys.
"""

import hashlib
import itertools
import os
import re
from collections.abc import Iterator

_positions: dict[str, Iterator[int]] = {}

_COMMENT_OR_QUOTED = r"""(?s)("[^"]*")|--[^\n]*|/\*.*?\*/|'[^']*'"""
_WRITE = (
    r"(?:^|\) ?)(?:insert|update|delete|merge|truncate|create(?: or replace)? table)\b"
    r'(?: (?:into|overwrite|from|table|if not exists)\b)* ?((?:"[^"]*"|[^\s"(;])+)'
)


def for_write(target: str, name: str | None) -> str:
    """The key of the next write to `target`. `name` replaces the position."""
    prefix = os.environ.get("NILAS_KEY_PREFIX")
    if prefix is None:
        return os.urandom(16).hex() if name is None else name
    if name is not None:
        return f"{prefix}/key/{_digest(f'{target} {name}')}"
    return f"{prefix}/write/{_digest(target)}/{next(_positions.setdefault(target, itertools.count(1)))}"


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:32]


def classify(sql: str) -> tuple[str | None, bool]:
    """The target of a statement, or `None` for a read, and whether it may be sent twice with one key."""
    words = " ".join(re.sub(_COMMENT_OR_QUOTED, lambda found: found[1] or " ", sql).lower().split())
    write = re.search(_WRITE, words)
    if re.match(r"[( ]*(select|values|show|describe|explain)\b", words) or (words.startswith("with") and not write):
        return None, True
    if write is None:
        return "sql", False
    if words.startswith("create"):
        return f"create {write[1]}", False
    return f"sql {write[1]}", True
