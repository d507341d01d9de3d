"""Measures a working day of Spark, Trino and DuckDB on a full cache, beside direct reads and nginx's slice cache."""

import argparse
import importlib.metadata
import pathlib
import sys

from .. import node, programs, spark, trino
from ..query_speed.report import add_output_flags, machine_facts
from ..recorder import REPOSITORY
from ..wave.run import build_recorder
from . import output, replay, run, shares, sides, sizes, trace
from .measures import Day

SCALE = 3


def main() -> None:
    parser = argparse.ArgumentParser(prog="cargo perf day", description=__doc__)
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--scale", type=int, default=SCALE, metavar="N", help="the cache has N × 88 MiB (default: %(default)s)")
    mode.add_argument("--replay", type=pathlib.Path, metavar="TRACE", help="repeat a trace on the nodes, without the engines")
    check = parser.add_mutually_exclusive_group()
    check.add_argument("--shares", action="store_true", help="with --replay: the dashboards' hit rate beside a long scan, with and without a share")
    check.add_argument("--sizes", action="store_true", help="with --replay: check the size estimate against runs at other sizes")
    parser.add_argument("--eviction", metavar="POLICY", help="the nodes' cache.eviction (default: their own)")
    parser.add_argument("--server-binary", type=pathlib.Path, default=REPOSITORY / "target/release/nilas-server")
    parser.add_argument("--trace", type=pathlib.Path, metavar="FILE", help="write the day's trace")
    parser.add_argument("--plot", type=pathlib.Path, metavar="FILE", help="draw the origin bytes as SVG")
    add_output_flags(parser)
    arguments = parser.parse_args()
    if arguments.scale < 1:
        parser.error("--scale must be at least 1")
    if (arguments.shares or arguments.sizes) and (not arguments.replay or arguments.trace or arguments.plot):
        parser.error("--shares and --sizes need --replay, and take neither --trace nor --plot")
    node.SERVER = arguments.server_binary
    if not node.SERVER.is_file():
        parser.error(f"{node.SERVER} does not exist: cargo build --release --bin nilas-server")
    for path in (arguments.trace, arguments.plot):
        if path and not path.parent.is_dir():
            parser.error(f"{path} cannot be written: create its folder")

    facts = machine_facts() | {"eviction": arguments.eviction or "default"}
    if arguments.replay:
        try:
            recorded = trace.load(arguments.replay)
        except (OSError, ValueError) as error:
            parser.error(f"{arguments.replay}: {error}")
        facts["trace"] = arguments.replay.name
        if arguments.shares:
            shares.SharesReport(facts, recorded, arguments.eviction).finish("day-shares", arguments)
            return
        if arguments.sizes:
            comparisons = [it for side in sides.NODES for it in sizes.compare(recorded, side, arguments.eviction)]
            sizes.SizesReport(facts, comparisons).finish("day-sizes", arguments)
            return
        day = Day(recorded, {side: replay.measure(recorded, side, arguments.eviction) for side in sides.NODES})
    else:
        facts |= {"scale": arguments.scale, **install_engines()}
        day = Day(*run.measure(arguments.scale, arguments.eviction))
    if arguments.trace:
        arguments.trace.write_text(day.trace.text())
    if arguments.plot:
        arguments.plot.write_text(output.plot(day))
    output.DayReport(facts, day).finish("day-replay" if arguments.replay else "day", arguments)


def install_engines() -> dict[str, str]:
    """Installs what the day needs before it starts. Returns the engines' versions."""
    build_recorder()
    try:
        programs.debian("nginx", "nginx-light")
        programs.conda(*trino.PACKAGE)
        spark.install()
    except programs.Missing as missing:
        sys.exit(str(missing))
    version = importlib.metadata.version
    return {"duckdb": version("duckdb"), "trino": trino.VERSION, "spark": version("pyspark")}


if __name__ == "__main__":
    main()
