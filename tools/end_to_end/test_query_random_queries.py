"""Random queries with subqueries, lateral and outer joins, grouping sets and windows give DuckDB's rows, cached or not."""

import duckdb
import pytest

from lakehouse import oracle
from lakehouse.query import QueryFailed
from lakehouse.random_queries import TABLE_ROWS, Generator

HITS = 'nilas_query_cache_hits_total{cache="column"}'


@pytest.fixture(scope="module")
def uncached(query):
    with query.start({"query.column_cache_bytes": 0}) as process:
        yield process


def difference(process, text, namespace, expected):
    try:
        return oracle.difference(oracle.in_order(oracle.typed_rows(process, text, schema=namespace)), expected)
    except QueryFailed as error:
        return str(error)


def compare_queries(query, uncached, seed, count, depth):
    generator, namespace, peer = Generator(seed), query.namespace(), duckdb.connect(config={"threads": 1})
    for text in generator.setup():
        query.sql(text, schema=namespace)
        peer.execute(text)
    # The second read of a column stores it.
    for table in [*TABLE_ROWS] * 2:
        query.sql(f"SELECT * FROM {table}", schema=namespace)
    hits, failures = query.metrics()[HITS], []
    for _ in range(count):
        text = generator.query(depth)
        expected = oracle.in_order(peer.execute(text).fetchall())
        for name, process in {"with the cache": query, "without the cache": uncached}.items():
            if problem := difference(process, text, namespace, expected):
                failures.append(f"{text}\n    {name}: {problem}")
    assert not failures, "\n".join(failures)
    assert query.metrics()[HITS] > hits
    assert not uncached.metrics().get(HITS)


def test_random_queries_match_duckdb(query, uncached):
    compare_queries(query, uncached, seed=1, count=15, depth=1)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(10, 16))
def test_many_random_queries_match_duckdb(query, uncached, seed):
    compare_queries(query, uncached, seed, count=80, depth=1 + seed % 2)
