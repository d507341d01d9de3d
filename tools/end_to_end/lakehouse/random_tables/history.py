"""The life of one random table. After each step, every engine must read what the model has."""

import random
from collections.abc import Sequence
from typing import Any

from ..seaweed import OBJECT_BUCKET
from . import peer_faults
from .model import Condition, Model, PartitionField, Row
from .pyiceberg_engine import PyIceberg
from .sql_engines import DuckDb, Nilas, Spark
from .values import KINDS

Engine = Nilas | Spark | DuckDb | PyIceberg
ROW_STEPS = ["append"] * 4 + ["delete", "delete", "update", "merge", "optimize", "overwrite", "truncate", "replace", "roll_back"]
DEFINITION_STEPS = ["add_column", "drop_column", "rename_column", "widen_column", "upgrade", "rename_table", "tag"]
DEFINITION_STEPS += ["add_partition_field", "add_partition_field", "drop_partition_field"]
# Format version 1 has no delete files, and Nilas does not rewrite files for these.
NEED_VERSION_2 = {"delete", "update", "merge", "optimize"}
PARTITION_FIELDS_MAX = 3
# The conditions that Nilas is asked after each step. The other engines, which are slower, get the first.
CONDITIONS_PER_STEP = 3


class History:
    """`writers` take turns at random, and the first of them creates the table."""

    def __init__(self, name: str, seed: int, writers: Sequence[Engine], readers: Sequence[Engine], catalog: Any) -> None:
        self.random, self.writers, self.readers, self.catalog = random.Random(seed), writers, readers, catalog
        has_spark = any(isinstance(engine, Spark) for engine in [*writers, *readers])
        kinds = [key for key, kind in KINDS.items() if kind.spark or not has_spark]
        # PyIceberg does not write version 3.
        version = self.random.choice([1, 2, 2, 2] if isinstance(writers[0], PyIceberg) else [1, 2, 2, 3, 3])
        self.model = Model(name, self.random, kinds, version)
        self.log = [f"seed {seed}, version {version}, columns {self.model.columns}"]
        # The rows at each snapshot that the table can be rolled back to.
        self.ancestors: dict[int, list[Row]] = {}
        # The keys of the rows at each tag.
        self.tags: dict[str, list[int]] = {}

    def run(self, steps: int) -> None:
        try:
            self._create()
            first = ["add_partition_field"] * self.random.randint(1, 2) + ["append", "append"]
            for step in first:
                any(getattr(self, step)(writer) for writer in self.writers)
            self._check()
            while steps:
                step = self.random.choice(ROW_STEPS + DEFINITION_STEPS)
                if getattr(self, step)(self.random.choice(self.writers)):
                    self._check()
                    steps -= 1
            self._check_tags()
        except BaseException as error:
            error.add_note("\n".join(self.log))
            raise

    def _create(self) -> None:
        # SeaweedFS refuses some names of files and partition directories in a table bucket.
        properties = {"format-version": str(self.model.version), "write.data.path": f"s3://{OBJECT_BUCKET}/{self.model.name}"}
        if self.model.version > 1 and self.random.random() < 0.7:
            properties |= {f"write.{kind}.mode": "merge-on-read" for kind in ("delete", "update", "merge")}
        self.writers[0].create(self.model, properties)

    def _check(self) -> None:
        conditions = [self.model.condition() for _ in range(CONDITIONS_PER_STEP)]
        for reader in self.readers:
            for condition in [Condition(), *(conditions if isinstance(reader, Nilas) else conditions[:1])]:
                if peer_faults.can_read(reader.dialect, self.model, condition):
                    self.log.append(f"{reader.dialect} reads {condition}")
                    rows, expected = self.model.flatten(reader.read(self.model, condition)), self.model.expected(condition)
                    missing, extra = [row for row in expected if row not in rows], [row for row in rows if row not in expected]
                    assert rows == expected, f"{reader.dialect} lacks {missing}, and has {extra}"
                    self.log.pop()
        if snapshot := self.catalog.load_table(self.model.name).current_snapshot():
            self.ancestors[snapshot.snapshot_id] = self.model.rows

    def _check_tags(self) -> None:
        for reader in self.readers:
            for tag, keys in self.tags.items():
                if not isinstance(reader, DuckDb):
                    self.log.append(f"{reader.dialect} reads the tag {tag}")
                    assert sorted(record["id"] for record in reader.read_tag(self.model, tag)) == keys

    def _write(self, writer: Engine, action: str, *arguments: Any) -> bool:
        """Has `writer` perform `action`, if it can."""
        if not hasattr(writer, action) or not peer_faults.can_write(writer.dialect, self.model, action, arguments):
            return False
        if isinstance(writer, Nilas) and self.model.version == 1 and action in NEED_VERSION_2:
            return False
        self.log.append(f"{writer.dialect}: {action} {str(arguments)[:300]}")
        getattr(writer, action)(self.model, *arguments)
        return True

    def _change_rows(self, writer: Engine, action: str, arguments: Sequence[Any], result: list[Row]) -> bool:
        if done := self._write(writer, action, *arguments):
            self.model.rows = result
        return done

    # The steps. Each tells whether it was possible.

    def append(self, writer: Engine) -> bool:
        rows = self.model.new_rows()
        return self._change_rows(writer, "append", [rows], self.model.rows + rows)

    def overwrite(self, writer: Engine) -> bool:
        rows = self.model.new_rows()
        return self._change_rows(writer, "overwrite", [rows], rows)

    def truncate(self, writer: Engine) -> bool:
        return self.random.random() < 0.5 and self._change_rows(writer, "truncate", [], [])

    def delete(self, writer: Engine) -> bool:
        condition = self.model.condition()
        return self._change_rows(writer, "delete", [condition], [row for row in self.model.rows if not condition.holds(row)])

    def update(self, writer: Engine) -> bool:
        column, condition = self.random.choice(self.model.top_level[1:]), self.model.condition()
        value = self.model.value(column)
        result = [row | {column: value} if condition.holds(row) else row for row in self.model.rows]
        return self._change_rows(writer, "update", [column, value, condition], result)

    def merge(self, writer: Engine) -> bool:
        key = self.model.key
        matched = [row[key] for row in self.model.rows if self.random.random() < 0.3]
        rows = self.model.new_rows(matched)
        return self._change_rows(writer, "merge", [rows], [row for row in self.model.rows if row[key] not in matched] + rows)

    def optimize(self, writer: Engine) -> bool:
        return self._write(writer, "optimize")

    def replace(self, writer: Engine) -> bool:
        # A query returns UUIDs as plain bytes.
        if any(column.kind.sql == "UUID" for column in self.model.columns):
            return False
        condition = self.model.condition()
        if done := self._change_rows(writer, "replace", [condition], [row for row in self.model.rows if condition.holds(row)]):
            self.model.spec, self.ancestors = [], {}
        return done

    def tag(self, writer: Engine) -> bool:
        name = f"tag{len(self.tags)}"
        if done := bool(self.model.rows) and self._write(writer, "tag", name):
            self.tags[name] = sorted(row[self.model.key] for row in self.model.rows)
        return done

    def rename_table(self, writer: Engine) -> bool:
        name = f"{self.model.name}x"
        if done := self._write(writer, "rename_table", name):
            self.model.name = name
        return done

    def roll_back(self, writer: Engine) -> bool:
        earlier = list(self.ancestors)[:-1]
        if not earlier:
            return False
        target = self.random.choice(earlier)
        if done := self._change_rows(writer, "roll_back", [target], self.ancestors[target]):
            self.ancestors = {snapshot: self.ancestors[snapshot] for snapshot in earlier[: earlier.index(target) + 1]}
        return done

    def add_column(self, writer: Engine) -> bool:
        column = self.model.new_column(is_member=bool(self.model.members) and self.random.random() < 0.3)
        if done := self._is_free(column.name) and self._write(writer, "add_column", column):
            self.model.columns.append(column)
        return done

    def drop_column(self, writer: Engine) -> bool:
        column = self.random.choice(self.model.columns[1:])
        siblings = self.model.members if column.is_member else self.model.top_level[1:]
        if len(siblings) == 1 or any(field.column is column for field in self.model.partition_fields):
            return False
        if done := self._write(writer, "drop_column", column):
            self.model.columns.remove(column)
        return done

    def rename_column(self, writer: Engine) -> bool:
        column, name = self.random.choice(self.model.columns[1:]), self.model.free_name()
        if done := self._is_free(name) and self._write(writer, "rename_column", column, name):
            column.name = name
        return done

    def _is_free(self, name: str) -> bool:
        """A partition field keeps its name when its column is renamed, and no other column may take it."""
        specs = self.catalog.load_table(self.model.name).specs().values()
        return all(field.name.split(".")[-1] != name.split(".")[-1] for spec in specs for field in spec.fields)

    def widen_column(self, writer: Engine) -> bool:
        choices = [(column, KINDS[column.kind.wider]) for column in self.model.columns if column.kind.wider]
        if not choices:
            return False
        column, kind = self.random.choice(choices)
        if done := self._write(writer, "widen_column", column, kind):
            column.kind, column.was_widened = kind, True
        return done

    def add_partition_field(self, writer: Engine) -> bool:
        used = [field.column for field in self.model.spec]
        columns = [column for column in self.model.columns[1:] if column.kind.transforms and column not in used]
        if not columns or len(used) == PARTITION_FIELDS_MAX:
            return False
        column = self.random.choice(columns)
        field = PartitionField(column, self.random.choice(column.kind.transforms), column.name)
        if done := self._write(writer, "add_partition_field", field):
            self.model.spec.append(field)
            self.model.partition_fields.append(field)
        return done

    def drop_partition_field(self, writer: Engine) -> bool:
        if not self.model.spec:
            return False
        field = self.random.choice(self.model.spec)
        if done := self._write(writer, "drop_partition_field", field):
            self.model.spec.remove(field)
        return done

    def upgrade(self, writer: Engine) -> bool:
        if done := self.model.version < 3 and self._write(writer, "upgrade"):
            self.model.version += 1
        return done
