"""`cargo perf query` at tiny sizes. No figure is judged by time."""

import csv
import datetime
import json
import shutil
import subprocess
import sys
from decimal import Decimal

import pytest

from lakehouse.node import SERVER
from lakehouse.query import QUERY
from lakehouse.query_speed import parts, rounds
from lakehouse.query_speed.report import Ratio, Report
from lakehouse.query_speed.rounds import Case, Times
from lakehouse.query_speed.stack import Options, Stack
from lakehouse.recorder import BINARIES
from test_perf import perf, save


def measure(folder, *arguments):
    """The ratios' aims by name, the figures, and the record's rows."""
    binaries = [f"--server-binary={SERVER}", f"--query-binary={QUERY}"]
    done = perf("query", *binaries, "--json", f"--record={folder}", "--scale=0.01", *arguments, NILAS_PYTHON=sys.executable)
    line, [record] = json.loads(done.stdout), folder.glob("*-query.csv")
    rows = list(csv.DictReader(each for each in record.read_text().splitlines() if not each.startswith("#")))
    return {each["name"]: each["aim"] for each in line["ratios"]}, line["figures"], rows


@pytest.mark.long
def test_point_queries_are_timed_beside_duckdb(seaweed, tmp_path):
    report = Report({})
    with Stack(seaweed, tmp_path, Options(scale=0.003, rounds=1, peers=["duckdb"])) as stack:
        parts.point(stack, report)
        table = stack.catalog.load_table(f"{stack.events}.events")
    assert len(table.current_snapshot().manifests(table.io)) == 3
    assert len(list(table.scan("id = 150").plan_files())) == 1
    [ratio] = report.ratios
    assert (ratio.name, ratio.aim) == ("point/time-vs-duckdb", 0.5) and ratio.value > 0


def test_a_ratio_is_the_median_of_the_rounds_ratios_of_totals():
    report = Report({})
    seconds = {"q01": {"a": [1, 10, 3], "b": [1, 2, 1], "c": [4, 4, 4]}, "q02": {"a": [1, 2, 3], "b": [1, 4, 1], "c": [4, 4, 4]}}
    report.add_times("part", Times(seconds), {"b": 1.5})
    assert (report.ratios, report.figures) == ([Ratio("part/time-vs-b", 2, 1.5, False)], {"part/time-vs-c": 0.75})
    assert Times(seconds).worst_ratio("a", "b") == 3


def test_the_warm_up_does_not_count_and_a_wrong_row_in_any_round_fails():
    def case(*values):
        results = iter((seconds, [(value,)]) for seconds, value in enumerate(values))
        return {"q": Case({"a": lambda: (9, [(1,)]), "b": lambda: next(results)})}

    assert rounds.measure("part", case(1, 1, 1), 2).seconds == {"q": {"a": [9, 9], "b": [1, 2]}}
    with pytest.raises(rounds.WrongResult, match="part, q, b: row 1"):
        rounds.measure("part", case(1, 1, 2), 2)


def test_trinos_text_equals_a_value_only_to_its_last_digit():
    expected = [("01", datetime.date(1995, 3, 1), Decimal("1.50"), 25.576), ("02", None, None, None)]
    same = ["01", "1995-03-01", "1.50", "25.58"]
    assert rounds.difference([expected[1], same], expected) is None
    assert rounds.difference([same], expected) == "there are 1 rows, not 2"
    for at, other in enumerate(["1", "1995-03-02", "1.5001", "25.57"]):
        assert rounds.difference([[*same[:at], other, *same[at + 1 :]], expected[1]], expected)


def test_the_launcher_builds_only_the_binaries_that_are_not_named(tmp_path):
    echo = str(save(tmp_path / "echo", '#!/bin/sh\necho "$@"\n'))
    built, started = perf("query", "--server-binary", "/node", "--gate", CARGO=echo, NILAS_PYTHON=echo).stdout.splitlines()
    assert built == "build --profile release-query --package=nilas-query --bin nilas-query"
    query = BINARIES.parent / "release-query" / "nilas-query"
    assert started == f"-m lakehouse.query_speed --server-binary /node --gate --query-binary {query}"


@pytest.mark.parametrize(("own", "built"), [("profiling", "profiling"), ("release", "release"), ("debug", "release")])
def test_the_launcher_builds_the_node_with_its_own_profile_if_that_is_optimised(tmp_path, own, built):
    echo = str(save(tmp_path / "echo", '#!/bin/sh\necho "$@"\n'))
    (tmp_path / own).mkdir()
    command = [shutil.copy(BINARIES / "nilas-perf", tmp_path / own), "wave"]
    lines = subprocess.check_output(command, env={"CARGO": echo, "NILAS_PYTHON": echo}, text=True).splitlines()
    node = tmp_path / built / "nilas-server"
    assert lines == [f"build --profile {built} --workspace --bin nilas-server", f"-m lakehouse.wave --server-binary {node}"]


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_every_part_is_measured_and_recorded(tmp_path):
    aims, figures, rows = measure(tmp_path, "--rounds=2", "--queries", "1", "13", "--peers", "duckdb", "duckdb-uncached", "duckdb-native")
    assert aims == {
        "tpcds-first/time-vs-column-off": 1,
        "tpcds/time-vs-duckdb": 0.7,
        "tpcds/worst-query-vs-duckdb": 1.5,
        "tpcds/memory-vs-duckdb": 2,
        "tpch-first/time-vs-column-off": 1,
        "tpch/time-vs-duckdb": 0.7,
        "tpch/worst-query-vs-duckdb": 1.5,
        "tpch/memory-vs-duckdb": 2,
        "web-first/time-vs-column-off": 1,
        "web/time-vs-duckdb": 0.8,
        "web/worst-query-vs-duckdb": 2,
        "web/memory-vs-duckdb": 2,
        "point/time-vs-duckdb": 0.5,
        "deletes/time-vs-without": 3,
        "ingest/time-vs-duckdb": 3,
        "ingest-create/time-vs-duckdb": 3,
    }
    assert all(value > 0 for value in figures.values())
    assert {"short/time-vs-duckdb-uncached", "caches-short/table-off-vs-default", "caches-point/file-on-ms"} < set(figures)
    assert {"tpch/time-vs-duckdb-native", "tpch-first/time-vs-duckdb"} < set(figures)
    assert {len(row["seconds_by_round"].split()) for row in rows if not row["part"].endswith("-first")} == {2}


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_short_queries_are_timed_beside_trino(tmp_path):
    aims, _, rows = measure(tmp_path, "--rounds=1", "--only=short", "--peers=trino", "--queries", "1", "15")
    assert aims == {"short-trino/time-vs-trino": 0.5}
    assert [f"{row['case']} {row['side']}" for row in rows] == ["q01 nilas", "q01 trino", "q15 nilas", "q15 trino"]
