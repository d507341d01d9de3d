"""A working day on a full cache, by counts: the recorded trace of `cargo perf day`, repeated on a real node.

The trace has Spark, Trino and DuckDB, with appends, a scan and a compaction. The node must meet its targets for origin bytes.
A tiny day with real engines checks the harness itself.
"""

import itertools
import random

import pyarrow.parquet
import pytest

from lakehouse.day import footer, optimum, output, plan, replay, run, shares, sides, sizes, trace
from lakehouse.day.measures import Cost, Day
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
    scan = [step.kind for step in recorded.steps].index(Kind.SCAN)
    assert day.costs[side][scan].missed_bytes > recorded.cache_bytes
    if side == sides.MEMORY:
        # Not all origin bytes: the node may still be following the scan, into the files that the dashboard opens.
        # The fills that the scan has in flight can cost the dashboard a block or two, depending on the machine's load.
        assert day.costs[side][scan + 1].missed_bytes <= 0.15 * recorded.steps[scan + 1].column_bytes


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


@pytest.mark.long
def test_a_tiny_day_of_real_engines_is_checked_counted_and_replayed(needs_node):
    """The run itself fails on a wrong result. Times mean nothing here, so it does not pause after commits."""
    engines, caches = (plan.DUCKDB, plan.CLICKHOUSE), (sides.OWN, sides.IDENTITIES)
    day = run.measure(plan.Options(1, engines, caches, group_rows=21_800, delay_seconds=0, latency_ms=0))
    assert [(it.engine, it.commit) for it in day.first_queries()] == list(itertools.product(engines, plan.COMMITS))
    for step, direct, own in zip(day.trace.steps, day.costs[sides.DIRECT], day.costs[sides.OWN], strict=True):
        # The sides without a node have requests only during their own queries.
        assert direct.origin_bytes >= step.column_bytes and (step.reads or not step.kind.is_counted or direct.origin_bytes == 0)
        if step.kind in (Kind.REPEAT, Kind.AGAIN):
            assert own.origin_bytes <= 0.02 * step.column_bytes, step.engine
    measures = {it.name: it.value for it in day.measures(sides.OWN)}
    assert measures["new-columns/median"] >= 1, "an engine's own cache has no file before its first read"
    assert "ClickHouse after an upsert" in output.DayReport({}, day).tables()
    recorded = trace.parse(day.trace.text())
    assert recorded == day.trace and sum(file.is_deletes for file in recorded.files) == len(engines)
    replayed = Day(recorded, {sides.MEMORY: replay.measure(recorded, sides.MEMORY, None)})
    assert 0 < replayed.origin_bytes(sides.MEMORY) < day.origin_bytes(sides.DIRECT)


def test_each_engine_with_a_cache_reads_first_after_each_kind_of_commit():
    turns = [turn for turn in plan.turns(plan.ENGINES) if not turn[0].query]
    pairs = sorted((first.engine, commit.kind) for commit, first, *_ in turns)
    assert pairs == sorted(itertools.product(plan.CACHING_ENGINES, plan.COMMITS))
    for _, first, again, *others in turns:
        assert (again.kind, again.engine, again.query) == (Kind.AGAIN, first.engine, first.query)
        # Otherwise an engine's own cache would lack the files of several commits.
        assert {it.engine for it in (first, *others)} >= set(plan.CACHING_ENGINES)


@pytest.mark.parametrize(("first", "again", "is_met"), [(0.5, 0.1, True), (0.9, 0.8, True), (0.6, 0.5, False)])
def test_a_first_query_must_halve_the_own_caches_time_or_be_close_to_its_repeat(first, again, is_met):
    steps = [Step(Kind.APPEND), Step(Kind.DASHBOARD, plan.TRINO), Step(Kind.AGAIN, plan.TRINO)]
    seconds = {sides.OWN: (0, 1, 1), sides.MEMORY: (0, first, again)}
    [query] = Day(Trace(SECTOR, [], steps), {side: [Cost(0, it) for it in each] for side, each in seconds.items()}).first_queries()
    assert query.meets_target(sides.MEMORY) == is_met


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
    steps = [reading(0, kind=Kind.FILL), reading(0, 1, 2), reading(0, 1, 2), Step(Kind.UPLOAD, added=[3]), reading(3)]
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
