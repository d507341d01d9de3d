"""Measures nilas-query beside DuckDB and Trino on the same tables and node, each target as a ratio."""

import argparse

from . import command, ingest, parts, sides
from .report import Report, facts
from .stack import Options

PARTS = {each.__name__: each for each in (parts.tpch, parts.tpcds, parts.short, parts.point, parts.deletes, ingest.ingest, parts.caches)}


def main() -> None:
    parser = argparse.ArgumentParser(prog="cargo perf query", description=__doc__)
    add = parser.add_argument
    add("--peers", nargs="+", choices=sides.PEERS, default=Options.peers, help="default: all")
    add("--queries", nargs="+", type=int, choices=range(1, 100), metavar="N", default=Options.queries, help="of TPC-H and TPC-DS")
    arguments = command.parse(parser, list(PARTS), "the size of all tables but those of `short`")
    options = Options(arguments.scale, arguments.rounds, arguments.queries, arguments.peers, arguments.query_binary.absolute())
    command.run("query", PARTS, arguments, options, Report(facts(options)))


if __name__ == "__main__":
    main()
