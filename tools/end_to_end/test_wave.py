"""The engine wave at a small scale: every way gives the direct rows, and the ratios are what their names say."""

import csv
import subprocess
import sys

import pytest

from lakehouse import engine, node, programs
from lakehouse.wave import own_cache, report, worker
from lakehouse.wave.run import Pass


@pytest.mark.long
@pytest.mark.timeout(900)
def test_every_engine_reads_the_same_rows_with_and_without_prefetch():
    options = ["--scans", "--scale", "0.01", "--no-record", "--server-binary", node.SERVER]
    lines = subprocess.check_output([sys.executable, "-m", "lakehouse.wave", *options], cwd=engine.FOLDER, text=True).splitlines()
    assert [line.endswith(", met") for line in lines if "origin_bytes" in line] == [True] * 12


def test_nodes_run_the_binary_that_a_benchmark_has_chosen(monkeypatch, tmp_path):
    chosen = tmp_path / "server"
    chosen.write_text(f'#!/bin/sh\necho chosen\nexec "{node.SERVER}" "$@"\n')
    chosen.chmod(0o755)
    monkeypatch.setattr(node, "SERVER", chosen)
    (tmp_path / "origin").mkdir()
    started = node.Node(None, tmp_path, {"origin.path": tmp_path / "origin"})
    started.stop()
    assert started.text().startswith("chosen") and node.run(["--version"])[1].startswith("chosen")


@pytest.mark.long
@pytest.mark.timeout(900)
def test_every_engine_reads_the_same_rows_in_every_way(tmp_path):
    programs.iceberg_compaction()
    try:
        programs.debian("nginx", "nginx-light")
    except programs.Missing as missing:
        pytest.skip(str(missing))
    options = ["--scale", "0.01", "--latencies-ms", "1", "--record", tmp_path, "--server-binary", node.SERVER]
    options += ["--engines", *worker.ENGINES]
    subprocess.run([sys.executable, "-m", "lakehouse.wave", *options], cwd=engine.FOLDER, check=True)
    (record,) = tmp_path.glob("*-wave.csv")
    rows = list(csv.DictReader(line for line in record.read_text().splitlines() if not line.startswith("#")))
    assert sum(name.startswith("tpc") for name in rows[0]) == 25
    assert {row["way"] for row in rows if row["engine"] == "duckdb"} == set(report.COLUMNS)
    for name in worker.ENGINES:
        fetched = {row["way"]: int(row["origin_bytes"]) for row in rows if row["engine"] == name and row["origin_bytes"]}
        assert fetched["direct"] > fetched["cold"] > fetched["compacted"]
        assert fetched["direct"] > fetched["cold-watched"] > 0
        assert fetched["warm"] == fetched["restarted"] == 0, name


def test_ratios_are_medians_of_passes_of_the_same_round():
    seconds = {"direct": (40, 10), "cold": (6, 11), "warm": (4, 1), "nginx-parquet": (3.2, 1), "nginx-iceberg": (4, 1)}
    passes = [
        Pass("duckdb", 30, way, {"tpch/q01": tpch * pace, "tpcds/count": tpcds * pace}, 1, 110, 100)
        for pace in (1, 2, 9)
        for way, (tpch, tpcds) in seconds.items()
    ]
    found = [(each["value"], each["met"]) for each in report.ratios(passes)]
    assert found == [(1.25, False), (1, True), (10, True), (0.15, True), (10, False), (1.1, False), (1.1, True)]


@pytest.mark.long
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("name", own_cache.ENGINES)
def test_the_node_and_the_engines_own_cache_both_serve_the_warm_pass(name, tmp_path):
    options = ["--own-caches", "--engines", name, "--scale", "0.01", "--queries", "tpch/q15", "tpcds/item"]
    options += ["--record", tmp_path, "--server-binary", node.SERVER]
    subprocess.run([sys.executable, "-m", "lakehouse.wave", *options], cwd=engine.FOLDER, check=True)
    (record,) = tmp_path.glob("*-own-caches.csv")
    rows = csv.DictReader(line for line in record.read_text().splitlines() if not line.startswith("#"))
    fetched = {row["way"]: int(row["origin_bytes"]) for row in rows}
    assert min(fetched["direct"], fetched["cold"], fetched["own-cold"]) > 20 * max(fetched["warm"], fetched["own-warm"])


def test_own_caches_are_compared_only_if_they_served_the_warm_pass():
    ways = {"direct": (10, 1000), "cold": (3, 500), "own-cold": (5, 500), "warm": (1, 0), "own-warm": (2, 0)}
    passes = [Pass("chdb", 30, way, {"tpch/q01": seconds}, 1, fetched) for way, (seconds, fetched) in ways.items()]
    assert [(each["value"], each["met"]) for each in own_cache.ratios(passes)] == [(0.5, True), (0.3, False), (0.6, True)]
    own_cache.check_caches(passes[0], passes[3:])
    passes[4].origin_bytes = 100
    with pytest.raises(SystemExit, match="own-warm fetched 100 bytes"):
        own_cache.check_caches(passes[0], passes[3:])
