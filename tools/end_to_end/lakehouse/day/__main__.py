"""Measures a working day of query engines on a full cache, beside direct reads, their own caches and nginx's."""

import argparse
import importlib.metadata
import pathlib
import sys

from .. import node, programs, spark, trino
from ..matrix import install
from ..query_speed.report import add_output_flags, machine_facts
from ..recorder import REPOSITORY
from ..wave.run import build_recorder
from . import engines, output, plan, replay, run, shares, sides, sizes, trace
from .measures import Day

SCALE = 3


def main() -> None:
    parser = argparse.ArgumentParser(prog="cargo perf day", description=__doc__)
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--scale", type=int, default=SCALE, metavar="N", help="the cache has N × 88 MiB (default: %(default)s)")
    mode.add_argument("--replay", type=pathlib.Path, metavar="TRACE", help="repeat a trace on the nodes, without the engines")
    parser.add_argument("--engines", nargs="+", choices=plan.ENGINES, help="default: all")
    parser.add_argument("--sides", nargs="+", choices=sides.CACHES, help="beside direct reads (default: all)")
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
    if arguments.replay and (arguments.engines or arguments.sides):
        parser.error("--replay takes neither --engines nor --sides")
    if arguments.engines and not set(arguments.engines) & set(plan.CACHING_ENGINES):
        parser.error(f"--engines needs one of {', '.join(plan.CACHING_ENGINES)}, which read first after a commit")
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
        chosen_engines = tuple(name for name in plan.ENGINES if name in (arguments.engines or plan.ENGINES))
        chosen_caches = tuple(name for name in sides.CACHES if name in (arguments.sides or sides.CACHES))
        options = plan.Options(arguments.scale, chosen_engines, chosen_caches, arguments.eviction)
        facts |= {"scale": arguments.scale, **install_programs(options)}
        day = run.measure(options)
    if arguments.trace:
        arguments.trace.write_text(day.trace.text())
    if arguments.plot:
        arguments.plot.write_text(output.plot(day))
    output.DayReport(facts, day).finish("day-replay" if arguments.replay else "day", arguments)


def install_programs(options: plan.Options) -> dict[str, str]:
    """Installs what the day needs before it starts. Returns the engines' versions."""
    build_recorder()
    versions = {plan.DUCKDB: importlib.metadata.version("duckdb")}
    try:
        if sides.NGINX in options.caches:
            programs.debian("nginx", "nginx-light")
        if plan.CLICKHOUSE in options.engines:
            folder = install.python_path(engines.CLICKHOUSE_PACKAGES)
            versions[plan.CLICKHOUSE] = next(iter(importlib.metadata.distributions(name="chdb-core", path=[str(folder)]))).version
        if plan.TRINO in options.engines:
            programs.conda(*trino.PACKAGE)
            versions[plan.TRINO] = trino.VERSION
        if plan.SPARK in options.engines:
            spark.install()
            versions[plan.SPARK] = importlib.metadata.version("pyspark")
    except programs.Missing as missing:
        sys.exit(str(missing))
    return versions


if __name__ == "__main__":
    main()
