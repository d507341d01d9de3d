"""What a random table must contain, and conditions on its rows."""

import dataclasses
import math
import operator
import random
import uuid
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from .values import KINDS, Kind, plain

NAMES = [
    "kind", "Amount", "event-type", "Order Date", "größe", "1st", "select", "price ($)", "a_x2Db", "数", "x.y", "snake_case",
    "CamelCase", "it's", "row_number", "partition", "value", "_lead", "pos", "tab#2",
]  # fmt: skip
STRUCT = "the struct"
COMPARISONS: dict[str, Callable[[Any, Any], bool]] = {
    "=": operator.eq, "<>": operator.ne, "<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge,
}  # fmt: skip


@dataclasses.dataclass(eq=False)
class Column:
    """A column, or a member of the table's one struct. It keeps its identity through changes of name and type."""

    name: str
    kind: Kind
    is_member: bool = False
    was_widened: bool = False

    @property
    def path(self) -> tuple[str, ...]:
        return (STRUCT, self.name) if self.is_member else (self.name,)

    def __repr__(self) -> str:
        return f"{'.'.join(self.path)} {self.kind.sql}"


# A column that a row lacks is null.
Row = dict[Column, Any]


@dataclasses.dataclass(frozen=True)
class PartitionField:
    """`first_name` is the name that the column had when the field was added."""

    column: Column
    transform: str
    first_name: str


@dataclasses.dataclass(frozen=True)
class Test:
    """`operator` is a comparison, `IN`, `IS NULL` or `IS NOT NULL`."""

    column: Column
    operator: str
    values: Sequence[Any]

    def holds(self, row: Row) -> bool:
        value = row.get(self.column)
        if self.operator.startswith("IS"):
            return (value is None) == (self.operator == "IS NULL")
        if value is None:
            return False
        if isinstance(value, float) and math.isnan(value):
            return self.operator in ("<>", ">", ">=")
        return value in self.values if self.operator == "IN" else COMPARISONS[self.operator](value, self.values[0])


@dataclasses.dataclass(frozen=True)
class Condition:
    """Tests that are joined by `AND` or `OR`. It holds for every row if there are none."""

    tests: Sequence[Test] = ()
    joiner: str = "AND"

    def holds(self, row: Row) -> bool:
        return (all if self.joiner == "AND" else any)(test.holds(row) for test in self.tests)


class Model:
    """A table's columns, partitioning and rows. `kinds` are the names of the types that it may have."""

    def __init__(self, name: str, generator: random.Random, kinds: Sequence[str], version: int) -> None:
        self.name, self.random, self.kinds, self.version = name, generator, kinds, version
        self.first_version = version
        self.key = Column("id", KINDS["long"])
        self.columns = [self.key]
        for is_member in [False] * generator.randint(3, 5) + [True] * generator.choice([0, 2]):
            self.columns.append(self.new_column(is_member))
        self.spec: list[PartitionField] = []
        # The fields of all specs so far.
        self.partition_fields: list[PartitionField] = []
        self.rows: list[Row] = []
        self._keys_used = 0

    def free_name(self) -> str:
        return self.random.choice([name for name in NAMES if all(column.name != name for column in self.columns)])

    def new_column(self, is_member: bool) -> Column:
        return Column(self.free_name(), KINDS[self.random.choice(self.kinds)], is_member)

    def value(self, column: Column) -> Any:
        return None if self.random.random() < 0.2 else self.random.choice(column.kind.values)

    def new_rows(self, keys: Iterable[int] = ()) -> list[Row]:
        """A few rows with new keys, and one for each of `keys`."""
        first, self._keys_used = self._keys_used, self._keys_used + self.random.randint(3, 8)
        # Few distinct values, so that a file has several rows and narrow bounds.
        choices = {column: [self.value(column) for _ in range(3)] for column in self.columns}
        return [
            {column: self.random.choice(values) for column, values in choices.items()} | {self.key: key}
            for key in [*keys, *range(first, self._keys_used)]
        ]

    def test(self, column: Column) -> Test:
        known = range(self._keys_used + 1) if column is self.key else column.kind.values
        values = [value for value in known if plain(value) != "NaN"]
        name = self.random.choice([*COMPARISONS, "=", "IN", "IS NULL", "IS NOT NULL"])
        return Test(column, name, [self.random.choice(values) for _ in range(2 if name == "IN" else 1)])

    def condition(self) -> Condition:
        """Mostly on columns that the table is or was partitioned by."""
        columns = [column for column in self.columns if column.kind.is_primitive]
        columns += [field.column for field in self.partition_fields if field.column in columns] * 3
        tests = [self.test(self.random.choice(columns)) for _ in range(self.random.choice([1, 1, 2]))]
        return Condition(tests, self.random.choice(["AND", "OR"]))

    def expected(self, condition: Condition) -> list[list[Any]]:
        rows = [[plain(row.get(column)) for column in self.columns] for row in self.rows if condition.holds(row)]
        return sorted(rows, key=lambda row: row[0])

    def flatten(self, records: Iterable[dict[str, Any]]) -> list[list[Any]]:
        """An engine's rows, in the form of `expected`."""

        def value(record: dict[str, Any], column: Column) -> Any:
            found = (record[STRUCT] or {}).get(column.name) if column.is_member else record[column.name]
            return plain(uuid.UUID(found) if column.kind.sql == "UUID" and isinstance(found, str) else found)

        rows = [[value(record, column) for column in self.columns] for record in records]
        return sorted(rows, key=lambda row: row[0])

    @property
    def members(self) -> list[Column]:
        return [column for column in self.columns if column.is_member]

    @property
    def top_level(self) -> list[Column]:
        return [column for column in self.columns if not column.is_member]

    def has_struct(self, row: Row) -> bool:
        """A struct whose members are all null is written as null."""
        return any(row.get(member) is not None for member in self.members)
