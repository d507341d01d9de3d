"""Reads the files of sqllogictest, samples their queries, and compares rows with a recorded result."""

import dataclasses
import hashlib
import math
import pathlib
import re
from collections.abc import Iterator, Sequence
from typing import Any

# Each file has tables of its own. A sample takes about this many queries from a file, so that loading takes less time than querying.
QUERIES_PER_FILE = 100
HASH = re.compile(r"\d+ values hashing to \w+")


@dataclasses.dataclass(frozen=True)
class Record:
    """A query, or a statement if it has no `types`. These are one letter for each column: I, R or T."""

    line: int
    text: str
    types: str = ""
    order: str = "nosort"
    expected: Sequence[str] = ()

    def values(self, rows: Sequence[Sequence[Any]]) -> list[str]:
        """The rows as the files list them."""
        shown = [[_show(value, kind) for value, kind in zip(row, self.types.ljust(len(row)), strict=False)] for row in rows]
        values = [value for row in (sorted(shown) if self.order == "rowsort" else shown) for value in row]
        return sorted(values) if self.order == "valuesort" else values

    def accepts(self, rows: Sequence[Sequence[Any]]) -> bool:
        values = self.values(rows)
        if self.expected and HASH.fullmatch(self.expected[0]):
            digest = hashlib.md5("".join(f"{value}\n" for value in values).encode()).hexdigest()
            values = [f"{len(values)} values hashing to {digest}"]
        return values == list(self.expected)


def _show(value: Any, kind: str) -> str:
    if value is None:
        return "NULL"
    # Some files declare a column of words as numbers, for which SQLite gives 0.
    if kind in "IR" and isinstance(value, str) and value.isalpha():
        value = 0
    if kind not in "IR" or isinstance(value, str | bytes) or not math.isfinite(value):
        return str(value) or "(empty)"
    return str(int(value)) if kind == "I" else f"{value + 0:.3f}"


def _excludes(condition: str) -> bool:
    """Leaves out what is for one engine only, and what PostgreSQL skips for another reason than an alias without AS."""
    return condition.startswith(("onlyif", "skipif postgresql")) and "requires AS" not in condition


def parse(text: str) -> Iterator[Record]:
    """The queries, and the statements that succeed."""
    next_line = 1
    for block in text.split("\n\n"):
        line, next_line = next_line, next_line + block.count("\n") + 2
        lines = [it for it in block.split("\n") if it and it[0] != "#"]
        is_excluded = False
        while lines and lines[0].startswith(("onlyif", "skipif")):
            is_excluded |= _excludes(lines.pop(0))
        match lines[0].split() if lines and not is_excluded else []:
            case ["halt", *_]:
                return
            case ["statement", "ok", *_]:
                yield Record(line, "\n".join(lines[1:]))
            case ["query", types, *options]:
                end = lines.index("----") if "----" in lines else len(lines)
                yield Record(line, "\n".join(lines[1:end]), types, options[0] if options else "nosort", lines[end + 1 :])


def _evenly(length: int, count: int) -> list[int]:
    count = min(count, length)
    return [(2 * step + 1) * length // (2 * count) for step in range(count)]


def sample(folder: pathlib.Path, count: int) -> Iterator[tuple[str, pathlib.Path, list[Record]]]:
    """Yields a suite's name, one of its files, and that file's statements and sampled queries.

    A suite is a file in `folder`, or a directory up to two levels below it. Each gets an equal share of `count`, and the larger
    ones make up for those that have too few queries. Files and queries are taken at equal distances.
    """
    suites: dict[str, list[pathlib.Path]] = {}
    for path in sorted(folder.rglob("*.test")):
        if path.stat().st_size:
            suites.setdefault("/".join(path.relative_to(folder).parent.parts[:2]) or path.stem, []).append(path)
    by_size = sorted(suites.items(), key=lambda suite: sum(path.stat().st_size for path in suite[1]))
    for suites_done, (suite, paths) in enumerate(by_size):
        share = count // (len(suites) - suites_done)
        chosen = sorted((paths[at] for at in _evenly(len(paths), math.ceil(share / QUERIES_PER_FILE))), key=lambda it: it.stat().st_size)
        for files_done, path in enumerate(chosen):
            records = list(parse(path.read_text()))
            queries = [record.line for record in records if record.types]
            lines = {queries[at] for at in _evenly(len(queries), share // (len(chosen) - files_done))}
            share, count = share - len(lines), count - len(lines)
            if lines:
                yield suite, path, [record for record in records if record.line in lines or not record.types]
