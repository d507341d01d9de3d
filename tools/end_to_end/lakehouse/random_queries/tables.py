"""The seeded tables. Their values are few and often null, so that joins match, groups repeat and sorts have ties."""

import dataclasses
import functools
import random

INTEGER, DECIMAL, REAL, TEXT, DATE, BOOLEAN = "integer", "decimal", "real", "text", "date", "boolean"
LIST, STRUCT = "list", "struct"
# Nilas sorts the nulls within these otherwise than the oracles, as its manual says. So they are keys, but never sorted.
NESTED = (LIST, STRUCT)
COLUMNS = {"id": INTEGER, "a": INTEGER, "b": INTEGER, "s": TEXT, "d": DATE, "m": DECIMAL, "l": LIST, "p": STRUCT}
DEFINITION = "id INT, a BIGINT, b INT, s VARCHAR, d DATE, m DECIMAL(12, 2), l INT[], p STRUCT(x INT, y INT)"
LITERALS = {
    INTEGER: ["1", "0", "2", "3", "4"],
    DECIMAL: ["1.50", "0.25", "2.00", "-0.75"],
    REAL: ["CAST(1.5 AS DOUBLE PRECISION)"],
    TEXT: ["'x'", "''", "'y'", "'X'", "'more than twelve bytes'"],
    DATE: [f"DATE '2026-{day}'" for day in ("01-30", "01-31", "02-01", "02-05", "07-01")],
    BOOLEAN: ["true", "false"],
    LIST: ["ARRAY[1, 2]", "ARRAY[1]", "ARRAY[2, 1]", "ARRAY[0, 3, 3]"],
    STRUCT: ["(SELECT p FROM small WHERE id = 1)"],
}
# The rows of each commit. `dense` has no nulls, so that the oracles agree on comparisons of its rows.
COMMITS = {"small": [4], "medium": [9], "dense": [6, 6], "large": [8, 8, 8], "vacant": []}
LAYOUTS = [
    "",
    " PARTITIONED BY (b)",
    " WITH ('format-version' = 3)",
    " PARTITIONED BY (month(d))",
    " PARTITIONED BY (bucket(2, a))",
]
NULL_SHARE = 0.18


@dataclasses.dataclass(frozen=True)
class Table:
    """`id` is unique. Each row is the number of its commit, and its text in `VALUES`."""

    name: str
    layout: str
    rows: tuple[tuple[int, str], ...]

    def statements(self) -> list[str]:
        statements = [f"CREATE TABLE {self.name} ({DEFINITION}){self.layout}"]
        for commit in sorted({commit for commit, _ in self.rows}):
            statements.append(f"INSERT INTO {self.name} VALUES {', '.join(row for at, row in self.rows if at == commit)}")
        # This leaves a delete file.
        return statements + ["DELETE FROM large WHERE a + b = 5"] * (self.name == "large")


@functools.lru_cache(maxsize=1)
def seeded_tables(seed: int) -> list[Table]:
    source, tables = random.Random(seed), []
    for name, sizes in COMMITS.items():
        commits = [commit for commit, size in enumerate(sizes) for _ in range(size)]
        null_share = 0 if name == "dense" else NULL_SHARE
        rows = tuple((commit, _row(source, number, null_share)) for number, commit in enumerate(commits, 1))
        tables.append(Table(name, source.choice(LAYOUTS) if name in ("medium", "dense") else "", rows))
    return tables


def _row(source: random.Random, number: int, null_share: float) -> str:
    def value(*texts: str) -> str:
        return "NULL" if source.random() < null_share else source.choice(texts)

    scalars = [value(*LITERALS[kind]) for kind in (INTEGER, INTEGER, TEXT, DATE, DECIMAL)]
    elements = value(*LITERALS[LIST], f"ARRAY[{value('1', '2')}, 2]", "CAST(ARRAY[] AS INT[])")
    # For PostgreSQL, a struct of nulls is itself null, so `y` is never null.
    members = value(f"{{'x': {value('0', '1', '2')}, 'y': {source.choice('12')}}}")
    return f"({number}, {', '.join(scalars)}, {elements}, {members})"
