"""The day's Iceberg tables in SeaweedFS: their writer, the layout of each file, and the right result of each query.

The writer goes straight to the origin. It keeps the sums of the rows that it writes, so no engine is the reference.
"""

import collections
import concurrent.futures
import uuid
from collections.abc import Iterable, Sequence
from typing import Any

import numpy
import pyarrow
import pyarrow.parquet
from pyiceberg.io.pyarrow import parquet_file_to_data_file
from pyiceberg.manifest import DataFileContent
from pyiceberg.table.snapshots import Operation

from .. import handmade, raw_commits, tables
from ..scripted_catalog import ScriptedCatalog
from ..seaweed import Seaweed
from . import plan
from .trace import File, Kind, Step

NAMES = ("day", *plan.COLUMNS)
SCHEMA = pyarrow.schema([(name, pyarrow.int64()) for name in NAMES])
TRAILER_BYTES = 8
# An upsert and a merge change every so many rows of a file.
CHANGED_STRIDE = 10

# An array with a line for each of `plan.COLUMNS`. Random numbers take the same space in every file.
Rows = Any


class Lake:
    """`files` has every file that a table has had, and `numbers` their places in it by `/bucket/key`."""

    def __init__(self, seaweed: Seaweed, group_rows: int) -> None:
        self._origin, self._s3, self._group_rows = seaweed.endpoint, seaweed.endpoint.boto3(), group_rows
        self._catalog = tables.open_catalog(seaweed, seaweed.endpoint)
        self._catalog.create_namespace(tables.NAMESPACE)
        self._chance = numpy.random.default_rng(1)
        self._tables: dict[str, Any] = {}
        # The locations of the files that the tables have now, by number.
        self._live: dict[int, str] = {}
        # By table and partition: the number of rows, and then each column's sum as the queries take it.
        self._sums: dict[tuple[str, int], Any] = collections.defaultdict(int)
        self._today = plan.RECENT[-1]
        # The rows of today's partition, after its deletes.
        self._todays_rows: list[Rows] = []
        self.files: list[File] = []
        self.numbers: dict[str, int] = {}

    @property
    def metadata_locations(self) -> dict[str, str]:
        return {name: table.metadata_location for name, table in self._tables.items()}

    def load(self, name: str, days: Iterable[int], files_per_day: int) -> Step:
        self._tables[name] = self._catalog.create_table(f"{tables.NAMESPACE}.{name}", schema=SCHEMA)
        with self._tables[name].update_spec() as spec:
            spec.add_identity("day")
        added: list[Any] = []
        with concurrent.futures.ThreadPoolExecutor(2) as pool:
            for day in days:
                contents = [self._random_rows(plan.FILE_GROUPS * self._group_rows) for _ in range(files_per_day)]
                self._sums[name, day] = sum(map(_sums, contents))
                added += pool.map(self._write, [name] * files_per_day, [day] * files_per_day, contents)
        return self._commit(name, Kind.LOAD, added)

    def change(self, kind: Kind) -> Step:
        """Commits to `plan.EVENTS`. No side sees that before `publish`."""
        if kind == Kind.PARTITION:
            self._today, self._todays_rows = self._today + 1, []
        match kind:
            case Kind.PARTITION | Kind.APPEND:
                return self._commit(plan.EVENTS, kind, [self._insert(self._random_rows(self._group_rows))])
            case Kind.UPSERT:
                return self._upsert()
            case Kind.MERGE:
                return self._merge()
            case Kind.COMPACTION:
                compacted = self._write(plan.EVENTS, self._today, numpy.hstack(self._todays_rows))
                return self._commit(plan.EVENTS, kind, [compacted], self._live_files(plan.EVENTS, [self._today]))
        raise AssertionError(f"{kind} is no commit of the day")

    def publish(self, catalog: ScriptedCatalog) -> None:
        """Points a side's catalog at the tables' current metadata. For that side, this is the commit."""
        for name, table in self._tables.items():
            metadata = table.metadata.model_dump(mode="json", by_alias=True, exclude_none=True)
            catalog.put_table(tables.NAMESPACE, name, table.metadata_location, metadata)

    def expected_rows(self, query: plan.Query) -> list[list[int]]:
        places = [0, *map(NAMES.index, query.columns)]
        return [[day, *self._sums[query.table, day][places].tolist()] for day in query.days if (query.table, day) in self._sums]

    def needed_chunks(self, query: plan.Query) -> dict[int, list[range]]:
        """By file."""
        return {number: query.chunks(self.files[number]) for number in self._live_files(query.table, query.days)}

    def _insert(self, rows: Rows) -> Any:
        self._todays_rows.append(rows)
        self._sums[plan.EVENTS, self._today] += _sums(rows)
        return self._write(plan.EVENTS, self._today, rows)

    def _upsert(self) -> Step:
        """Merge-on-read: position deletes for today's first file, and one row group with those rows' new values and new rows."""
        location, old = self._live[self._live_files(plan.EVENTS, [self._today])[0]], self._todays_rows[0]
        positions, new = range(0, old.shape[1], CHANGED_STRIDE), self._random_rows(self._group_rows)
        new[0, : len(positions)] = old[0, positions]
        self._sums[plan.EVENTS, self._today] -= _sums(old[:, positions])
        self._todays_rows[0] = numpy.delete(old, positions, axis=1)
        deletes = raw_commits.position_deletes(self._tables[plan.EVENTS], {location: positions}, [self._today])
        return self._commit(plan.EVENTS, Kind.UPSERT, [self._insert(new), deletes])

    def _merge(self) -> Step:
        """Copy-on-write: changes rows of the oldest file in a recent partition, and so writes all of that file again."""
        day = plan.RECENT[-1]
        number = self._live_files(plan.EVENTS, [day])[0]
        table = pyarrow.parquet.read_table(self._live[number].removeprefix("s3://"), filesystem=self._origin.arrow(), partitioning=None)
        rows = numpy.stack([table[name].to_numpy() for name in plan.COLUMNS])
        changed = rows[:, ::CHANGED_STRIDE]
        self._sums[plan.EVENTS, day] -= _sums(changed)
        changed[1:] = self._random_rows(changed.shape[1])[1:]
        self._sums[plan.EVENTS, day] += _sums(changed)
        return self._commit(plan.EVENTS, Kind.MERGE, [self._write(plan.EVENTS, day, rows)], [number])

    def _random_rows(self, count: int) -> Rows:
        return self._chance.integers(-(2**63), 2**63, (len(plan.COLUMNS), count))

    def _live_files(self, name: str, days: Sequence[int]) -> list[int]:
        return [number for number in self._live if self.files[number].table == name and self.files[number].partition in days]

    def _write(self, name: str, day: int, rows: Rows) -> Any:
        """Uploads a data file, and returns its entry for a manifest."""
        table, sink = self._tables[name], pyarrow.BufferOutputStream()
        fields = [field.with_metadata({"PARQUET:field_id": str(number)}) for number, field in enumerate(SCHEMA, 1)]
        content = pyarrow.table([pyarrow.repeat(day, rows.shape[1]), *rows], schema=pyarrow.schema(fields))
        pyarrow.parquet.write_table(content, sink, self._group_rows, use_dictionary=["day"], compression="zstd", store_schema=False)
        location = f"{table.location()}/data/day={day}/{uuid.uuid4()}.parquet"
        bucket, key = handmade.place(location)
        self._s3.put_object(Bucket=bucket, Key=key, Body=sink.getvalue().to_pybytes())
        return parquet_file_to_data_file(table.io, table.metadata, location)

    def _commit(self, name: str, kind: Kind, added: Sequence[Any], removed: Sequence[int] = ()) -> Step:
        locations = [self._live.pop(number) for number in removed]
        raw_commits.commit(self._tables[name], *added, removed=locations, operation=Operation(plan.OPERATIONS[kind]))
        step = Step(kind, added=list(range(len(self.files), len(self.files) + len(added))), removed=list(removed))
        for number, entry in zip(step.added, added, strict=True):
            self.numbers[entry.file_path.removeprefix("s3:/")], self._live[number] = number, entry.file_path
            self.files.append(self._layout(name, entry))
        return step

    def _layout(self, table: str, entry: Any) -> File:
        with self._origin.arrow().open_input_file(entry.file_path.removeprefix("s3://")) as file:
            footer, length = pyarrow.parquet.read_metadata(file), file.size()
        chunks = []
        for group in map(footer.row_group, range(footer.num_row_groups if entry.content == DataFileContent.DATA else 0)):
            for column in map(group.column, range(group.num_columns)):
                start = column.dictionary_page_offset if column.has_dictionary_page else column.data_page_offset
                chunks.append(range(start, start + column.total_compressed_size))
        return File(table, entry.partition[0], length, length - TRAILER_BYTES - footer.serialized_size, tuple(chunks))


def _sums(rows: Rows) -> Any:
    # As in SQL, the remainder has the sign of the dividend.
    return numpy.array([rows.shape[1], *numpy.fmod(rows, plan.MODULUS).sum(axis=1)])
