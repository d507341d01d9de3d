"""Times DuckDB, Polars and chDB over Iceberg: direct, cold, warm, after a restart and after a compaction."""

import argparse
import json
import pathlib
import sys

from .. import node
from ..recorder import REPOSITORY
from . import lake, own_cache, report, run, scans, worker


def main():
    parser = argparse.ArgumentParser(prog="cargo perf wave", description=__doc__)
    parser.add_argument("--scale", default="1", help="scale factor of both benchmarks (default: 1)")
    parser.add_argument("--engines", nargs="+", choices=[*worker.ENGINES, "trino"], help="default: all")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--scans", action="store_true", help="compare cold passes with and without prefetch, at 30 ms")
    mode.add_argument("--own-caches", action="store_true", help="compare with the file caches of chdb and trino, at 30 ms")
    parser.add_argument("--sources", nargs="+", choices=scans.SOURCES, help="with --scans (default: both)")
    parser.add_argument("--queries", nargs="+", default=[""], metavar="PREFIX", help="with --own-caches: such as tpch/q0")
    parser.add_argument("--latencies-ms", nargs="+", type=int, help="added to each origin request (default: 0 30)")
    parser.add_argument("--rounds", type=int, choices=range(1, 100), metavar="N", help="default: 1")
    parser.add_argument("--shards", type=int, default=1)
    parser.add_argument("--server-binary", type=pathlib.Path, default=REPOSITORY / "target/release/nilas-server")
    parser.add_argument("--record", type=pathlib.Path, default=REPOSITORY / "perf/record", help="the record's folder")
    parser.add_argument("--no-record", action="store_true")
    parser.add_argument("--json", action="store_true", help="print the ratios; defaults become duckdb, 30 ms, 5 rounds")
    options = parser.parse_args()
    engines = list(own_cache.ENGINES if options.own_caches else worker.ENGINES)
    if not set(options.engines or []) <= set(engines):
        parser.error(f"{'with' if options.own_caches else 'without'} --own-caches, choose --engines from {', '.join(engines)}")
    if options.queries != [""] and not (options.own_caches and lake.queries(options.queries)):
        parser.error("--queries needs --own-caches, and a prefix of a name such as tpch/q01 or tpcds/fact_count")
    if options.sources and not options.scans:
        parser.error("--sources needs --scans")
    is_for_bars = options.json and not options.own_caches
    options.engines = options.engines or (["duckdb"] if is_for_bars else engines)
    options.latencies_ms = options.latencies_ms or ([report.AIM_LATENCY_MS] if options.json or options.own_caches else [0, 30])
    options.rounds = options.rounds or (5 if is_for_bars else 1)
    node.SERVER = options.server_binary
    if not node.SERVER.is_file():
        parser.error(f"{node.SERVER} does not exist: cargo build --release --bin nilas-server")

    facts = report.facts(options)
    suite, measure, summary = ("own-caches", own_cache.measure, own_cache) if options.own_caches else ("wave", run.measure, report)
    if options.scans:
        suite, measure, summary = "scans", scans.measure, scans
    passes = measure(options)
    if not options.no_record:
        print(f"recorded in {report.record(passes, facts, options.record, suite)}", file=sys.stderr)
    print(summary.tables(passes), file=sys.stderr if options.json else sys.stdout)
    if options.json:
        print(json.dumps({"ratios": summary.ratios(passes)}))


main()
