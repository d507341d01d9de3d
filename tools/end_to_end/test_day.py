"""A working day on a full cache, by counts: the recorded trace of `cargo perf day`, repeated on a real node.

The trace has Spark, Trino and DuckDB, with appends, a scan and a compaction. The node must meet its targets for origin bytes.
"""

import random

import pyarrow.parquet
import pytest

from lakehouse.day import footer, optimum, replay, run, shares, sides, sizes, trace
from lakehouse.day.measures import Day
from lakehouse.day.trace import File, Kind, Read, Step, Trace
from lakehouse.recorder import REPOSITORY

RECORDED = REPOSITORY / "perf" / "trace" / "day.csv"
SECTOR = optimum.SECTOR_BYTES
# Two row groups of four chunks.
FILE = File("events", 0, 900, 804, tuple(range(start, start + 100) for start in range(4, 804, 100)))


@pytest.mark.parametrize("side", [sides.MEMORY, pytest.param(sides.DEVICE, marks=pytest.mark.long)])
def test_a_full_cache_meets_the_targets_of_the_recorded_day(side, needs_node):
    recorded = trace.load(RECORDED)
    day = Day(recorded, {side: replay.measure(recorded, side, None)})
    assert {it.name: round(it.value, 3) for it in day.measures(side) if it.target and it.value > it.target} == {}
    assert day.origin_bytes(side) >= sum(day.optimum) >= 3 * recorded.cache_bytes


@pytest.mark.long
@pytest.mark.parametrize("side", sides.NODES)
def test_a_guaranteed_share_keeps_the_dashboards_from_a_hostile_scan(side, needs_node):
    without, guaranteed = (shares.measure(trace.load(RECORDED), side, 3, has_rule) for has_rule in (False, True))
    assert without.after_scan < shares.HIT_RATE_MIN <= min(guaranteed.after_scan, guaranteed.all_day)


@pytest.mark.long
@pytest.mark.parametrize(("side", "factor"), [(sides.MEMORY, 2.0), (sides.DEVICE, 0.5)])
def test_the_size_estimate_predicts_a_real_run_at_another_size(side, factor, needs_node):
    """The other two cases can miss the target on a busy machine: see docs/BENCHMARKS.md."""
    comparisons = sizes.compare(trace.load(RECORDED), side, None, [factor])
    assert [it for it in comparisons if it.error_points > sizes.ERROR_POINTS_MAX] == []


def test_an_open_ended_request_takes_the_needed_chunks_before_the_next_request():
    needed = {0: [FILE.chunks[at] for at in (0, 2, 3, 4, 6, 7)]}
    headers = ["bytes=892-", "bytes=804-", "bytes=4-", "bytes=204-", "bytes=604-", "bytes=-50", "bytes=104-203"]
    assert run.taken([(0, header) for header in headers[:5]], [FILE], needed) == [
        Read(0, 892, None, 8),
        Read(0, 804, None, 88),
        Read(0, 4, None, 100),
        Read(0, 204, None, 300),
        Read(0, 604, None, 200),
    ]
    assert run.taken([(0, header) for header in headers[5:]], [FILE], needed) == [Read(0, 850, 900, 50), Read(0, 104, 204, 100)]


def test_the_optimum_keeps_what_is_read_soonest_and_pays_nothing_for_uploads():
    def reading(*files, kind=Kind.DASHBOARD):
        return Step(kind, reads=[Read(file, 0, SECTOR, SECTOR) for file in files])

    files = [File("events", 0, SECTOR, SECTOR - 8, ())] * 4
    steps = [reading(0, kind=Kind.FILL), reading(0, 1, 2), reading(0, 1, 2), Step(Kind.APPEND, added=[3]), reading(3)]
    assert optimum.origin_bytes(Trace(2 * SECTOR, files, steps)) == [0, 3 * SECTOR, SECTOR, 0, 0]


def test_pyarrow_finds_the_recorded_chunks_in_a_replayed_footer():
    for file in trace.load(RECORDED).files:
        tail = footer.encode(file, replay.FIELD_IDS)
        metadata = pyarrow.parquet.read_metadata(pyarrow.BufferReader(tail))
        groups = map(metadata.row_group, range(metadata.num_row_groups))
        chunks = [group.column(at) for group in groups for at in range(group.num_columns)]
        assert [(it.data_page_offset, it.total_compressed_size) for it in chunks] == [(it.start, len(it)) for it in file.chunks]
        assert file.footer_start + len(tail) == file.length


def test_a_trace_is_written_as_it_was_read():
    assert trace.load(RECORDED).text() == RECORDED.read_text()


def test_a_damaged_trace_is_read_or_refused_with_its_line():
    steps = [Step(Kind.COMPACTION, added=[0], removed=[0]), Step(Kind.REPORT, "spark", 100, [Read(0, 4, None, 100)])]
    text, chance, refused = Trace(SECTOR, [FILE], steps).text(), random.Random(1), 0
    for _ in range(2000):
        at = chance.randrange(len(text))
        try:
            trace.parse(text[:at] + chance.choice(["", ",", "\n", "-", "9", "+", "x"]) + text[at + 1 :])
        except ValueError as error:
            assert str(error).startswith(("line ", "the first line ")), error
            refused += 1
    assert refused > 1000
