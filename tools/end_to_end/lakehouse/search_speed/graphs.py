"""Warm three-hop traversals of WordNet beside DuckDB's recursive query, and the graph's memory beside NetworkX's."""

import functools
import random
import time
import tracemalloc
from typing import Any

import networkx

from .. import wordnet
from ..query import QueryProcess
from ..query_speed import sides
from ..query_speed.report import Report
from ..query_speed.rounds import Case, measure
from ..query_speed.sides import DUCKDB, NILAS, Timed
from ..query_speed.stack import Stack

HOPS = 3
STARTS = 20
RECURSIVE = """WITH RECURSIVE reached (node, distance) AS (
        SELECT {start}::BIGINT, 0
        UNION SELECT target, distance + 1 FROM reached JOIN edges ON source = node WHERE distance < {hops}
    ) SELECT node, min(distance) AS distance FROM reached WHERE node <> {start} GROUP BY node ORDER BY distance, node"""
CACHED_BYTES = 'nilas_query_cache_size_bytes{cache="search"}'


def traversals(stack: Stack, report: Report) -> None:
    relations, namespace = wordnet.relations(), stack.namespace("graph")
    edges = relations.slice(0, max(round(len(relations) * stack.options.scale), 1))
    stack.catalog.create_table(f"{namespace}.edges", edges.schema).append(edges)
    pairs = list(zip(edges["source"].to_pylist(), edges["target"].to_pylist(), strict=True))
    graph, networkx_bytes = _networkx(pairs)
    with stack.query_process() as process, sides.duckdb(stack.seaweed, stack.node.endpoint, caches_files=True) as duckdb:
        cases = {}
        for start, _ in random.Random(0).choices(pairs, k=STARTS):
            runs = {
                NILAS: functools.partial(_hops, process, f"{namespace}.edges", start),
                DUCKDB: functools.partial(duckdb.run, RECURSIVE.format(start=start, hops=HOPS), namespace),
            }
            expected = [it for it in networkx.single_source_shortest_path_length(graph, start, HOPS).items() if it[1]]
            cases[f"from-{start}"] = Case(runs, dict.fromkeys(runs, expected))
        times = measure("graph", cases, stack.options.rounds)
        cached_bytes = process.metrics()[CACHED_BYTES]
    report.add_times("graph", times, {DUCKDB: 0.2})
    report.add("graph/nilas-MiB", cached_bytes / (1 << 20))
    report.add("graph/networkx-MiB", networkx_bytes / (1 << 20))
    report.add("graph/memory-vs-networkx", cached_bytes / networkx_bytes, 0.2)


def _hops(process: QueryProcess, table: str, start: int) -> Timed:
    body = {"table": table, "source": "source", "target": "target", "nodes": start, "hops": HOPS}
    began = time.perf_counter()
    rows = process.request("POST", "/v1/graph/hops", body).checked().json()["rows"]
    return time.perf_counter() - began, rows


def _networkx(pairs: list[tuple[int, int]]) -> tuple[Any, int]:
    """NetworkX's smaller kind of directed graph, which merges parallel edges, and its heap size without the IDs."""
    tracemalloc.start()
    try:
        graph = networkx.DiGraph()
        graph.add_edges_from(pairs)
        return graph, tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
