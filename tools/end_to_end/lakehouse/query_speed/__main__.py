"""Measures nilas-query beside DuckDB and Trino on the same tables and node, each target as a ratio."""

import argparse

from . import command, ingest, parts, sides, web
from .report import Report, facts
from .stack import Options

PARTS = {
    each.__name__: each for each in (parts.tpch, parts.tpcds, web.web, parts.short, parts.point, parts.deletes, ingest.ingest, parts.caches)
}


def main() -> None:
    parser = argparse.ArgumentParser(prog="cargo perf query", description=__doc__)
    add = parser.add_argument
    add("--peers", nargs="+", choices=sides.PEERS, default=Options.peers, help="default: all")
    add("--queries", nargs="+", type=int, choices=range(1, 100), metavar="N", default=Options.queries, help="of TPC-H, TPC-DS and web")
    add("--serve-web", action="store_true", help="measure nothing, and keep the lake of `web` running for a profiler")
    arguments = command.parse(parser, list(PARTS), "the size of all tables but those of `short`")
    options = Options(arguments.scale, arguments.rounds, arguments.queries, arguments.peers, arguments.query_binary.absolute())
    if arguments.serve_web:
        arguments.only, arguments.no_record = ["web"], True
    command.run("query", {"web": web.serve} if arguments.serve_web else PARTS, arguments, options, Report(facts(options)))


if __name__ == "__main__":
    main()
