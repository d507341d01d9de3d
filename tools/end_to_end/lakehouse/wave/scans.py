"""`--scans`: what prefetch gains on a cold node, and what it costs the origin.

Each engine reads TPC-H as watched Iceberg tables and as Parquet folders that are declared immutable. A cold pass has
a new node. The passes do not take turns at each query, because a node would go on prefetching during the others' turns.
"""

import argparse
import contextlib
import itertools
import pathlib
import random
import statistics
import sys
import tempfile
from collections.abc import Callable, Iterator
from typing import Any

from .. import watch
from ..node import Node
from ..recorder import Recorder
from ..seaweed import OBJECT_BUCKET, Seaweed
from ..tables import TABLES, open_catalog
from . import lake, run
from .report import AIM_LATENCY_MS
from .run import Pass

SOURCES = ["iceberg", "parquet"]
COLD_BY_WARM_MAX = 1.15
BYTES_RATIO_MAX = 1.3


def point_queries(scale: float) -> dict[str, str]:
    """Lookups in every other file, each of which looks like the next step of a scan."""
    keys = [int(6_000_000 * scale * share) // 32 * 32 + 1 for share in (0.9, 0.6, 0.25)]
    return {
        f"point/{key}": f"SELECT l_partkey, l_extendedprice, l_shipdate FROM lineitem WHERE l_orderkey = {key}"
        for key in keys
    }


class Bench:
    """The origin with both copies of the tables."""

    def __init__(self, options: argparse.Namespace, stack: contextlib.ExitStack) -> None:
        self.options = options
        self.digests: dict[tuple[str, str], str] = {}
        folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="nilas-scans-")))
        self.seaweed = Seaweed(folder / "seaweed")
        stack.callback(self.seaweed.stop)
        self.proxy = Recorder(self.seaweed.endpoint, folder, AIM_LATENCY_MS)
        stack.callback(self.proxy.stop)
        catalog = open_catalog(self.seaweed, self.seaweed.endpoint)
        lake.load_tpch(catalog, options.scale)
        self.tables = lake.describe(catalog, TABLES)
        s3 = self.seaweed.endpoint.boto3()
        for name, table in self.tables.items():
            table["glob"] = f"s3://{OBJECT_BUCKET}/{name}/*.parquet"
            for number, file in enumerate(table["files"]):
                key = f"{name}/{number:05}.parquet"
                s3.copy_object(Bucket=OBJECT_BUCKET, Key=key, CopySource=file.removeprefix("s3://"))

    def round(self, engine: str, source: str) -> Iterator[Pass]:
        tpch, points = lake.queries(["tpch"]), point_queries(float(self.options.scale))
        for prefetches in random.sample([True, False], 2):
            suffix = "" if prefetches else "-off"
            with self._node(source, prefetches) as node:
                yield self._read(node, (engine, source), f"cold{suffix}", tpch)
                if prefetches:
                    yield self._read(node, (engine, source), "warm", tpch)
            with self._node(source, prefetches) as node:
                yield self._read(node, (engine, source), f"points{suffix}", points)

    @contextlib.contextmanager
    def _node(self, source: str, prefetches: bool) -> Iterator[Node]:
        catalogs = [watch.catalog_settings(self.seaweed)] if source == "iceberg" else []
        # The node does not prefetch files that it revalidates for every read.
        keys = {"cache.prefetch": prefetches, "cache.immutable_globs": [f"{OBJECT_BUCKET}/**"]}
        with (
            tempfile.TemporaryDirectory(prefix="nilas-scans-") as folder,
            run.running_node(self.proxy.endpoint, folder, self.options, keys, catalogs=catalogs) as node,
        ):
            if catalogs:
                watch.wait_until_warm(node, {name: table["metadata"] for name, table in self.tables.items()})
            yield node

    def _read(self, node: Node, case: tuple[str, str], way: str, queries: dict[str, str]) -> Pass:
        engine, source = case
        mark, total = self.proxy.mark(), 0.0
        with run.engine_process(engine, node.endpoint, self.tables, {"by_glob": source == "parquet"}) as execute:
            for query, sql in queries.items():
                seconds, digest = execute(sql)
                total += seconds
                if self.digests.setdefault((engine, query), digest) != digest:
                    sys.exit(f"{engine} gave other rows for {query} on {source} in the {way} pass")
        print(f"{engine} {source} {way}: {total:.2f} s", file=sys.stderr)
        traffic = run.traffic_of(self.proxy.since(mark))
        return Pass(f"{engine}-{source}", AIM_LATENCY_MS, way, {"seconds": total}, *traffic)


def measure(options: argparse.Namespace) -> list[Pass]:
    """Every pass, in the order in which it ran."""
    run.build_recorder()
    cases = list(itertools.product(options.engines, options.sources or SOURCES))
    with contextlib.ExitStack() as stack:
        bench = Bench(options, stack)
        return [each for case in cases * options.rounds for each in bench.round(*case)]


def ratios(passes: list[Pass]) -> list[dict[str, Any]]:
    """The medians of the rounds' ratios. The target for time is DuckDB's on watched tables."""

    def seconds(one: Pass) -> float:
        return one.seconds["seconds"]

    def origin_bytes(one: Pass) -> float:
        return one.origin_bytes or 0

    found = []
    for case in dict.fromkeys(each.engine for each in passes):
        rows: list[tuple[Callable[[Pass], float], str, str, float | None]] = [
            (seconds, "cold", "warm", COLD_BY_WARM_MAX if case == "duckdb-iceberg" else None),
            (seconds, "cold-off", "warm", None),
            (origin_bytes, "cold", "cold-off", BYTES_RATIO_MAX),
            (origin_bytes, "points", "points-off", BYTES_RATIO_MAX),
        ]
        for figure, way, other, aim in rows:
            sides = [[figure(it) for it in passes if (it.engine, it.way) == (case, side)] for side in (way, other)]
            value = statistics.median(one / two for one, two in zip(*sides, strict=True))
            name = f"scans/{case}/{figure.__name__}/{way}-by-{other}"
            found.append({"name": name, "value": round(value, 3), "aim": aim, "met": aim is None or value <= aim})
    return found


def tables(passes: list[Pass]) -> str:
    """One line for each ratio."""
    lines = []
    for it in ratios(passes):
        verdict = f", aim {it['aim']}, {'met' if it['met'] else 'missed'}" if it["aim"] else ""
        lines.append(f"{it['name']}: {it['value']}{verdict}")
    return "\n".join(lines)
