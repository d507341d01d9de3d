"""Measures vector search and graph traversal beside FAISS, DuckDB and NetworkX, each target as a ratio."""

import argparse
import functools
import importlib.metadata
import pathlib

from ..query_speed import command, sides
from ..query_speed.report import Report, facts
from ..query_speed.stack import Options
from ..recorder import REPOSITORY
from . import api, graphs, indexes

# These compare the libraries, and take `indexes.Setup` as a third argument.
INDEX_PARTS = {"index": indexes.real, "generated": indexes.generated}
SERVER_PARTS: dict[str, command.Part] = {"api": api.query_vectors, "graph": graphs.traversals}


def main() -> None:
    parser = argparse.ArgumentParser(prog="cargo perf search", description=__doc__)
    perf = REPOSITORY / "target/release/nilas-perf"
    parser.add_argument("--perf-binary", type=pathlib.Path, default=perf, help="runs the index (default: this program)")
    arguments = command.parse(parser, [*INDEX_PARTS, *SERVER_PARTS], "the share of WordNet, and a factor of `generated`")
    options = Options(arguments.scale, arguments.rounds, peers=[sides.DUCKDB], program=arguments.query_binary.absolute())
    versions = {name: importlib.metadata.version(name) for name in ("faiss-cpu", "networkx")}
    report = Report({name: value for name, value in facts(options).items() if name != "trino"} | versions)
    setup = indexes.Setup(arguments.perf_binary.absolute(), None if arguments.no_record else arguments.record)
    parts = {name: functools.partial(part, setup=setup) for name, part in INDEX_PARTS.items()}
    command.run("search", {**parts, **SERVER_PARTS}, arguments, options, report)


if __name__ == "__main__":
    main()
