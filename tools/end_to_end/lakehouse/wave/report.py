"""The wave's figures: medians over rounds, ratios between passes of the same round, and the record."""

import csv
import importlib.metadata
import operator
import os
import platform
import statistics
import time

from .. import node, trino
from ..matrix import install
from .run import FLOORS, WAYS

AIM_LATENCY_MS = 30
COLUMNS = [*WAYS, "compacted", *FLOORS]
# The engines that are installed on first use.
PINNED_VERSIONS = {"chdb": install.CHDB_VERSION, "trino": trino.VERSION}


def facts(options):
    """Of the machine and the run, taken before it."""
    return {
        "date": time.strftime("%Y-%m-%dT%H%M%SZ", time.gmtime()),
        "cores": os.cpu_count(),
        "kernel": platform.release(),
        "load_average": f"{os.getloadavg()[0]:.1f}",
        "server": node.run(["--version"], server=node.SERVER)[1].strip(),
        **{name: PINNED_VERSIONS.get(name) or importlib.metadata.version(name) for name in options.engines},
        **{name: getattr(options, name) for name in ("scale", "shards", "rounds")},
    }


def record(passes, facts, folder, suite):
    """Writes a row for each pass, with each query's seconds; the file's path."""
    folder.mkdir(parents=True, exist_ok=True)
    path = folder / f"{facts['date']}-{suite}.csv"
    fields = [name for name in vars(passes[0]) if name != "seconds"]
    with path.open("w") as file:
        file.writelines(f"# {name}: {value}\n" for name, value in facts.items())
        writer = csv.writer(file, lineterminator="\n")
        writer.writerow([*fields, *passes[0].seconds])
        for each in passes:
            writer.writerow([*(getattr(each, name) for name in fields), *(f"{it:.4f}" for it in each.seconds.values())])
    return path


def tables(passes):
    """Markdown: seconds by way of reading, then the ratios."""
    rows = [["seconds", "engine", "origin", *COLUMNS], ["---"] * 3 + ["---:"] * len(COLUMNS)]
    for suite in ("tpch", "tpcds"):
        for engine, latency_ms in dict.fromkeys((each.engine, each.latency_ms) for each in passes):
            totals = [[_total(each, suite) for each in _of(passes, engine, latency_ms, way)] for way in COLUMNS]
            rows.append([suite, engine, f"{latency_ms} ms", *(f"{statistics.median(it):.2f}" if it else "" for it in totals)])
    lines = [f"| {' | '.join(row)} |" for row in rows]
    aims = [f"{it['name']}: {it['value']}, aim {it['aim']}, {'met' if it['met'] else 'missed'}" for it in ratios(passes)]
    return "\n".join([*lines, "", *aims])


def ratios(passes):
    """The aims, which are for DuckDB at 30 ms; none if that was not run."""
    by_way = {way: _of(passes, "duckdb", AIM_LATENCY_MS, way) for way in COLUMNS}
    if not by_way["direct"]:
        return []

    def ratio(queries, way, other):
        pairs = zip(by_way[way], by_way[other])
        return statistics.median(_total(one, queries) / _total(two, queries) for one, two in pairs)

    amplified = [cold.origin_bytes / direct.distinct_bytes for cold, direct in zip(by_way["cold"], by_way["direct"])]
    worst = max(ratio(query, "cold", "direct") for query in passes[0].seconds)
    aims = [
        ("wave/tpch-warm-by-floor", ratio("tpch", "warm", "nginx-parquet"), operator.le, 1.05),
        ("wave/tpch-warm-by-iceberg-floor", ratio("tpch", "warm", "nginx-iceberg"), operator.le, 1.05),
        ("wave/tpch-direct-by-warm", ratio("tpch", "direct", "warm"), operator.ge, 9),
        ("wave/tpch-cold-by-direct", ratio("tpch", "cold", "direct"), operator.le, 0.2),
        ("wave/tpcds-direct-by-warm", ratio("tpcds", "direct", "warm"), operator.ge, 14.67),
        ("wave/worst-query-cold-by-direct", worst, operator.le, 1),
        ("wave/read-amplification", statistics.median(amplified), operator.le, 1.15),
    ]
    return [{"name": name, "value": round(value, 3), "aim": aim, "met": holds(value, aim)} for name, value, holds, aim in aims]


def _of(passes, *cell):
    return [each for each in passes if (each.engine, each.latency_ms, each.way) == cell]


def _total(one_pass, prefix):
    return sum(seconds for query, seconds in one_pass.seconds.items() if query.startswith(prefix))
