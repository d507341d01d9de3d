"""Times DuckDB, Polars and chDB over Iceberg: direct, cold, warm, after a restart and after a compaction."""

import argparse
import json
import pathlib
import sys

from .. import node
from ..recorder import REPOSITORY
from . import report, run, worker


def main():
    parser = argparse.ArgumentParser(prog="cargo perf wave", description=__doc__)
    parser.add_argument("--scale", default="1", help="scale factor of both benchmarks (default: 1)")
    parser.add_argument("--engines", nargs="+", choices=worker.ENGINES, help="default: all")
    parser.add_argument("--latencies-ms", nargs="+", type=int, help="added to each origin request (default: 0 30)")
    parser.add_argument("--rounds", type=int, choices=range(1, 100), metavar="N", help="default: 1")
    parser.add_argument("--shards", type=int, default=1)
    parser.add_argument("--server-binary", type=pathlib.Path, default=REPOSITORY / "target/release/nilas-server")
    parser.add_argument("--record", type=pathlib.Path, default=REPOSITORY / "perf/record", help="the record's folder")
    parser.add_argument("--no-record", action="store_true")
    parser.add_argument("--json", action="store_true", help="print the ratios; defaults become duckdb, 30 ms, 5 rounds")
    options = parser.parse_args()
    options.engines = options.engines or (["duckdb"] if options.json else list(worker.ENGINES))
    options.latencies_ms = options.latencies_ms or ([report.AIM_LATENCY_MS] if options.json else [0, 30])
    options.rounds = options.rounds or (5 if options.json else 1)
    node.SERVER = options.server_binary
    if not node.SERVER.is_file():
        parser.error(f"{node.SERVER} does not exist: cargo build --release --bin nilas-server")

    facts = report.facts(options)
    passes = run.measure(options)
    if not options.no_record:
        print(f"recorded in {report.record(passes, facts, options.record)}", file=sys.stderr)
    print(report.tables(passes), file=sys.stderr if options.json else sys.stdout)
    if options.json:
        print(json.dumps({"ratios": report.ratios(passes)}))


main()
