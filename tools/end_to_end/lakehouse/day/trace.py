"""The trace of a day: its Parquet files, and each step's reads and commits. Metadata requests are left out.

The text has one record on each line, and `#` starts a comment. Ranges exclude their end.

    day-trace,1,CACHE_BYTES
    file,TABLE,PARTITION,LENGTH,FOOTER_START,CHUNKS     files are numbered from 0; a chunk is START+LENGTH
    step,KIND,ENGINE,COLUMN_BYTES                       the following records belong to this step
    read,FILE,LENGTH,START,END,TAKEN                    END is empty for `Range: bytes=START-`
    add,FILE                                            in an `upload` step, the file is written through the cache
    remove,FILE

The files of a step are added and removed in one commit. A file without chunks holds position deletes.
perf/src/replay/format.rs takes the reads from this format too.
"""

import dataclasses
import enum
import pathlib

HEADER = "day-trace,1,"


class Kind(enum.StrEnum):
    # These two come before the day, and are not counted.
    LOAD = "load"
    FILL = "fill"
    # The first run of a report, and a further one.
    REPORT = "report"
    REPEAT = "repeat"
    # A refresh of the dashboard, and its immediate repeat.
    DASHBOARD = "dashboard"
    AGAIN = "again"
    SCAN = "scan"
    # Commits whose writers bypass the caches.
    PARTITION = "partition"
    APPEND = "append"
    UPSERT = "upsert"
    MERGE = "merge"
    COMPACTION = "compaction"
    # An append whose file is written through the cache. Only a replay does that.
    UPLOAD = "upload"

    @property
    def is_counted(self) -> bool:
        return self not in (Kind.LOAD, Kind.FILL)


@dataclasses.dataclass(frozen=True)
class File:
    table: str
    partition: int
    length: int
    footer_start: int
    # Row group after row group.
    chunks: tuple[range, ...]

    @property
    def is_deletes(self) -> bool:
        return not self.chunks


@dataclasses.dataclass(frozen=True)
class Read:
    file: int
    start: int
    end: int | None
    # If this is less than the range, the client closed its connection.
    taken_bytes: int


@dataclasses.dataclass
class Step:
    kind: Kind
    engine: str = ""
    # The size of the column chunks that the query needs.
    column_bytes: int = 0
    reads: list[Read] = dataclasses.field(default_factory=list)
    added: list[int] = dataclasses.field(default_factory=list)
    removed: list[int] = dataclasses.field(default_factory=list)


@dataclasses.dataclass
class Trace:
    cache_bytes: int
    files: list[File] = dataclasses.field(default_factory=list)
    steps: list[Step] = dataclasses.field(default_factory=list)

    def text(self) -> str:
        lines = [f"{HEADER}{self.cache_bytes}"]
        for file in self.files:
            chunks = " ".join(f"{chunk.start}+{len(chunk)}" for chunk in file.chunks)
            lines.append(f"file,{file.table},{file.partition},{file.length},{file.footer_start},{chunks}")
        for step in self.steps:
            lines.append(f"step,{step.kind},{step.engine},{step.column_bytes}")
            for it in step.reads:
                lines.append(f"read,{it.file},{self.files[it.file].length},{it.start},{it.end or ''},{it.taken_bytes}")
            lines += [f"add,{number}" for number in step.added] + [f"remove,{number}" for number in step.removed]
        return "\n".join(lines) + "\n"


def parse(text: str) -> Trace:
    """Raises `ValueError` with the number of the first line that is wrong."""
    lines = [(number, line) for number, line in enumerate(text.splitlines(), 1) if not line.startswith("#")]
    if not lines or not lines[0][1].startswith(HEADER) or not lines[0][1].removeprefix(HEADER).isdecimal():
        raise ValueError(f"the first line is not `{HEADER}CACHE_BYTES`; record a trace with `cargo perf day`")
    trace = Trace(int(lines[0][1].removeprefix(HEADER)))
    for number, line in lines[1:]:
        try:
            _add_record(trace, line.split(","))
        except ValueError as error:
            raise ValueError(f"line {number}: {error}") from None
    return trace


def load(path: pathlib.Path) -> Trace:
    return parse(path.read_text())


def _add_record(trace: Trace, fields: list[str]) -> None:
    def file_number(text: str) -> int:
        if int(text) not in range(len(trace.files)):
            raise ValueError(f"there is no file {text}")
        return int(text)

    match fields:
        case ["file", table, partition, length, footer_start, chunks]:
            pairs = [map(int, chunk.split("+")) for chunk in chunks.split()]
            ranges = tuple(range(start, start + size) for start, size in pairs)
            trace.files.append(File(table, int(partition), int(length), int(footer_start), ranges))
        case ["step", kind, engine, column_bytes]:
            trace.steps.append(Step(Kind(kind), engine, int(column_bytes)))
        case ["read", file, length, start, end, taken] if trace.steps:
            read = Read(file_number(file), int(start), int(end) if end else None, int(taken))
            file_bytes = trace.files[read.file].length
            if not 0 <= read.start < read.start + read.taken_bytes <= (read.end or file_bytes) <= file_bytes == int(length):
                raise ValueError("the read is empty, or is not within its range and its file")
            trace.steps[-1].reads.append(read)
        case ["add", file] if trace.steps:
            trace.steps[-1].added.append(file_number(file))
        case ["remove", file] if trace.steps:
            trace.steps[-1].removed.append(file_number(file))
        case _:
            raise ValueError(f"`{','.join(fields)}` is not a record, or comes before the first step")
