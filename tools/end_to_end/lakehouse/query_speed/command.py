"""The options and the course of a run, shared by `cargo perf query` and `cargo perf search`."""

import argparse
import logging
import os
import pathlib
import sys
import tempfile
from collections.abc import Callable, Mapping

from .. import node, query
from ..recorder import REPOSITORY
from ..seaweed import Seaweed
from .report import Report
from .stack import Options, Stack

Part = Callable[[Stack, Report], None]


def parse(parser: argparse.ArgumentParser, parts: list[str], scale_help: str) -> argparse.Namespace:
    """Adds the shared options and parses all. Nodes then start from `--server-binary`."""
    add = parser.add_argument
    add("--only", nargs="+", choices=parts, default=parts, help="default: all parts")
    add("--rounds", type=int, choices=range(1, 100), metavar="N", default=Options.rounds, help="default: %(default)s")
    add("--scale", type=float, default=Options.scale, help=f"{scale_help} (default: 1)")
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
            parser.error(f"{binary} is not a program; without --server-binary and --query-binary, {parser.prog} builds both")
    node.SERVER = arguments.server_binary.absolute()
    return arguments


def run(suite: str, parts: Mapping[str, Part], arguments: argparse.Namespace, options: Options, report: Report) -> None:
    """Measures the selected parts, and prints and records the report. Exits if a part failed."""
    with tempfile.TemporaryDirectory(prefix=f"nilas-{suite}-speed-") as folder:
        seaweed = Seaweed(pathlib.Path(folder) / "seaweed")
        try:
            with Stack(seaweed, pathlib.Path(folder), options) as stack:
                for name in dict.fromkeys(arguments.only):
                    try:
                        parts[name](stack, report)
                    except Exception:
                        logging.getLogger(__name__).exception("%s failed; the other parts still run", name)
                        report.add_failure(name)
        finally:
            seaweed.stop()
    print(report.json() if arguments.json else report.tables())
    if not arguments.no_record:
        print(f"recorded in {report.record(arguments.record, suite)}", file=sys.stderr)
    if failed := [each.name for each in report.ratios if each.value is None or (arguments.gate and not each.met)]:
        sys.exit(f"missed or not measured: {', '.join(failed)}")
