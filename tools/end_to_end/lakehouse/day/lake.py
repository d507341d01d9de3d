"""The day's Iceberg tables in SeaweedFS, and the layout of each of their files."""

import concurrent.futures
import random
import uuid
from collections.abc import Iterable

import pyarrow
import pyarrow.parquet

from .. import handmade, tables
from ..endpoint import Endpoint
from ..seaweed import Seaweed
from . import plan
from .trace import File, Kind, Step

SCHEMA = pyarrow.schema([(name, pyarrow.int64()) for name in ("day", *plan.COLUMNS)])
# A compaction writes row groups of the same size.
PROPERTIES = {"write.parquet.row-group-size-bytes": str(plan.GROUP_BYTES)}
TRAILER_BYTES = 8


class Lake:
    """`files` has every data file that a table has had, and `numbers` their places in it by `/bucket/key`."""

    def __init__(self, seaweed: Seaweed) -> None:
        self._origin = seaweed.endpoint
        self._catalog = tables.open_catalog(seaweed, seaweed.endpoint)
        self._catalog.create_namespace(tables.NAMESPACE)
        self._live: dict[str, set[int]] = {}
        self.files: list[File] = []
        self.numbers: dict[str, int] = {}
        self.metadata_locations: dict[str, str] = {}

    def load(self, name: str, days: Iterable[int], files_per_day: int) -> Step:
        table = self._catalog.create_table(f"{tables.NAMESPACE}.{name}", schema=SCHEMA, properties=PROPERTIES)
        with table.update_spec() as spec:
            spec.add_identity("day")
        s3 = self._origin.boto3()

        def write(day: int, number: int) -> str:
            location = f"{table.location()}/data/day={day}/{number:05}-{uuid.uuid4()}.parquet"
            bucket, key = handmade.place(location)
            s3.put_object(Bucket=bucket, Key=key, Body=_parquet(f"{name} {day} {number}", day, plan.FILE_GROUPS))
            return location

        with concurrent.futures.ThreadPoolExecutor(2) as pool:
            writes = [pool.submit(write, day, number) for day in days for number in range(files_per_day)]
        table.add_files([each.result() for each in writes])
        return self.last_commit(name, Kind.LOAD)

    def append(self, endpoints: Iterable[Endpoint]) -> Step:
        """Adds one row group to today's partition. The sides share the table, so each of them uploads the same file."""
        table, [day] = self._catalog.load_table(f"{tables.NAMESPACE}.{plan.EVENTS}"), plan.TODAY
        location = f"{table.location()}/data/day={day}/{len(self.files):05}-{uuid.uuid4()}.parquet"
        (bucket, key), body = handmade.place(location), _parquet(f"append {len(self.files)}", day, 1)
        for endpoint in endpoints:
            endpoint.boto3().put_object(Bucket=bucket, Key=key, Body=body)
        table.add_files([location])
        return self.last_commit(plan.EVENTS, Kind.APPEND)

    def last_commit(self, name: str, kind: Kind) -> Step:
        """What has changed in a table since the last call."""
        table = self._catalog.load_table(f"{tables.NAMESPACE}.{name}")
        self.metadata_locations[name] = table.metadata_location
        live = set()
        for file in sorted((task.file for task in table.scan().plan_files()), key=lambda file: file.file_path):
            path = file.file_path.removeprefix("s3:/")
            if path not in self.numbers:
                self.numbers[path] = len(self.files)
                self.files.append(self._layout(name, file.partition[0], path))
            live.add(self.numbers[path])
        before, self._live[name] = self._live.get(name, set()), live
        return Step(kind, added=sorted(live - before), removed=sorted(before - live))

    def needed_chunks(self, query: plan.Query) -> dict[int, list[range]]:
        """The chunks of the query's columns, by file. Every query filters by `day`."""
        places = {SCHEMA.get_field_index(name) for name in ("day", *query.columns)}
        return {
            number: [chunk for at, chunk in enumerate(self.files[number].chunks) if at % len(SCHEMA) in places]
            for number in self._live[query.table]
            if self.files[number].partition in query.days
        }

    def _layout(self, table: str, partition: int, path: str) -> File:
        with self._origin.arrow().open_input_file(path.removeprefix("/")) as file:
            footer, length = pyarrow.parquet.read_metadata(file), file.size()
        chunks = []
        for group in map(footer.row_group, range(footer.num_row_groups)):
            for column in map(group.column, range(group.num_columns)):
                start = column.dictionary_page_offset if column.has_dictionary_page else column.data_page_offset
                chunks.append(range(start, start + column.total_compressed_size))
        return File(table, partition, length, length - TRAILER_BYTES - footer.serialized_size, tuple(chunks))


def _parquet(seed: str, day: int, groups: int) -> bytes:
    """Random numbers take the same space whichever engine writes them."""
    rows, chance, sink = groups * plan.GROUP_ROWS, random.Random(seed), pyarrow.BufferOutputStream()
    buffers = [pyarrow.py_buffer(chance.randbytes(8 * rows)) for _ in plan.COLUMNS]
    columns = [pyarrow.Array.from_buffers(pyarrow.int64(), rows, [None, each]) for each in buffers]
    fields = [field.with_metadata({"PARQUET:field_id": str(number)}) for number, field in enumerate(SCHEMA, 1)]
    table = pyarrow.table([pyarrow.repeat(day, rows), *columns], schema=pyarrow.schema(fields))
    pyarrow.parquet.write_table(table, sink, plan.GROUP_ROWS, use_dictionary=["day"], compression="zstd", store_schema=False)
    return sink.getvalue().to_pybytes()
