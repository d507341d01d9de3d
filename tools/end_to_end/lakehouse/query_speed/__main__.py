"""Measures nilas-query beside DuckDB and Trino on the same tables and node, each target as a ratio."""

import argparse
import logging
import os
import pathlib
import sys
import tempfile

from .. import node, query
from ..recorder import REPOSITORY
from ..seaweed import Seaweed
from . import ingest, parts, sides
from .report import Report, facts
from .stack import Options, Stack

PARTS = {each.__name__: each for each in (parts.tpch, parts.short, parts.point, parts.deletes, ingest.ingest, parts.caches)}


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="cargo perf query", description=__doc__)
    add = parser.add_argument
    add("--only", nargs="+", choices=PARTS, default=list(PARTS), help="default: all parts")
    add("--peers", nargs="+", choices=sides.PEERS, default=Options.peers, help="default: all")
    add("--queries", nargs="+", type=int, choices=range(1, 23), metavar="N", default=Options.queries, help="of TPC-H")
    add("--rounds", type=int, choices=range(1, 100), metavar="N", default=Options.rounds, help="default: %(default)s")
    add("--scale", type=float, default=Options.scale, help="the size of all tables but those of `short` (default: 1)")
    add("--server-binary", type=pathlib.Path, default=REPOSITORY / "target/release/nilas-server")
    add("--query-binary", type=pathlib.Path, default=query.OPTIMIZED_QUERY)
    add("--record", type=pathlib.Path, default=REPOSITORY / "perf/record", help="the record's folder")
    add("--no-record", action="store_true")
    add("--json", action="store_true", help="print one line of JSON instead of tables")
    add("--gate", action="store_true", help="fail when a target is missed")
    arguments = parser.parse_args()
    if not 0.001 <= arguments.scale <= 100:
        parser.error("--scale must be from 0.001 to 100")
    for binary in (arguments.server_binary, arguments.query_binary):
        if not os.access(binary, os.X_OK):
            parser.error(f"{binary} is not a program; without --server-binary and --query-binary, cargo perf query builds both")
    return arguments


def main() -> None:
    arguments = parse()
    node.SERVER, program = arguments.server_binary.absolute(), arguments.query_binary.absolute()
    options = Options(arguments.scale, arguments.rounds, arguments.queries, arguments.peers, program)
    report = Report(facts(options))
    with tempfile.TemporaryDirectory(prefix="nilas-query-speed-") as folder:
        seaweed = Seaweed(pathlib.Path(folder) / "seaweed")
        try:
            with Stack(seaweed, pathlib.Path(folder), options) as stack:
                for name in dict.fromkeys(arguments.only):
                    try:
                        PARTS[name](stack, report)
                    except Exception:
                        logging.getLogger(__name__).exception("%s failed; the other parts still run", name)
                        report.add_failure(name)
        finally:
            seaweed.stop()
    print(report.json() if arguments.json else report.tables())
    if not arguments.no_record:
        print(f"recorded in {report.record(arguments.record, 'query')}", file=sys.stderr)
    if failed := [each.name for each in report.ratios if each.value is None or (arguments.gate and not each.met)]:
        sys.exit(f"missed or not measured: {', '.join(failed)}")


if __name__ == "__main__":
    main()
