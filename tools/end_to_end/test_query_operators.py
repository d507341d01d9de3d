"""Our operators for windows, grouping and distinct aggregates give DuckDB's results, across batches and when they spill."""

import random
import re

import duckdb
import pytest

from lakehouse import oracle
from lakehouse.query_speed import web_workload

# Half the rows are in one partition of `p`, which spans several batches. Sums of `f` are exact in any order.
TABLE = """SELECT range AS id, CASE WHEN hash(range) % 2 = 0 THEN 0 ELSE nullif(range % 97, 5) END AS p,
    CAST(nullif(range * 7 % 23, 3) - 9 AS INTEGER) AS n, repeat('long ', range % 2 * 3) || nullif(range % 13, 1) AS s,
    CAST(nullif(range % 11, 4) * 1.25 - 3 AS DECIMAL(9, 2)) AS d, CAST(nullif(range % 17, 0) AS DOUBLE) / 4 - 2 AS f,
    nullif(range % 3, 2) = 1 AS b, DATE '2026-01-01' + CAST(range % 5 AS INTEGER) AS t FROM range(700)"""
KEYS = ["p", "n", "s", "d", "f", "b", "t"]
RANKS = ["rank()", "dense_rank()", "percent_rank()", "cume_dist()"]
BY_POSITION = ["row_number()", "ntile(4)", "lag(s)", "lead(d, 2)", "lag(n, 200, 7)", "lead(s, -1, 'none')", "lag(f, 0)"]
PICKS = ["first_value(s)", "last_value(n)", "nth_value(d, 2)"]
AGGREGATES = ["count(*)", "count(s)", "sum(n)", "sum(d)", "sum(f)", "avg(n)", "min(s)", "max(f)", "min(t)", "bool_or(b)", "bool_and(b)"]
BOUNDS = ["UNBOUNDED PRECEDING", "150 PRECEDING", "2 PRECEDING", "CURRENT ROW", "1 FOLLOWING", "3 FOLLOWING", "UNBOUNDED FOLLOWING"]
SEEDS = [pytest.param(range(12), id="few"), pytest.param(range(12, 200), marks=pytest.mark.long, id="many")]
# Each text has 400 bytes, and comes twice, far apart.
WIDE = "(SELECT id, id % 3 AS g, repeat('x', 400) || nullif(id % 12000, 7) AS s FROM range(24000) r(id))"


@pytest.fixture(scope="module")
def check(query):
    """Compares a statement's rows with DuckDB's, and its plan with a pattern. With so little memory, a batch has 128 rows."""
    namespace = query.namespace()
    with duckdb.connect(config={"threads": 1}) as peer, query.start({"query.query_memory_bytes": "4MiB"}) as small:
        for name, select in {"mixed": TABLE, "events": web_workload.events(1000)}.items():
            peer.execute(f"CREATE TABLE {name} AS {select}")
            rows = peer.table(name).to_arrow_table()
            query.catalog.create_table(f"{namespace}.{name}", schema=rows.schema).append(rows)

        def check(text, plan=None):
            ours = oracle.in_order(oracle.typed_rows(small, text, schema=namespace))
            assert oracle.difference(ours, oracle.in_order(peer.execute(text).fetchall())) is None, text
            assert plan is None or re.search(plan, small.sql(f"EXPLAIN ANALYZE {text}", schema=namespace)[0][1])

        yield check


def filtered(rng, call):
    return call + rng.choice(["", "", " FILTER (WHERE b)", " FILTER (WHERE n > 11)"])


def window_calls(rng):
    keys = rng.choice([["p"], ["p"], [], rng.sample(KEYS, 1), rng.sample(KEYS, 2)])
    partition = f"PARTITION BY {', '.join(keys)}" if keys else ""
    key = rng.choice(KEYS)
    for _ in range(5):
        # Calls in opposite orders share one sort.
        direction = rng.choice(["ASC NULLS LAST", "DESC NULLS FIRST", "DESC NULLS LAST"])
        tied = f"{partition} ORDER BY {key} {direction}"
        unique = f"{tied}, id {direction}"
        start, end = sorted(rng.sample(range(len(BOUNDS)), 2))
        frame, aggregate = f"BETWEEN {BOUNDS[start]} AND {BOUNDS[end]}", filtered(rng, rng.choice(AGGREGATES))
        forms = [
            f"{rng.choice(RANKS)} OVER ({tied})",
            f"{rng.choice(BY_POSITION)} OVER ({unique})",
            f"{rng.choice(PICKS)} OVER ({unique} ROWS {frame})",
            f"{aggregate} OVER ({unique} ROWS {frame})",
            f"{aggregate} OVER ({rng.choice([partition, tied])})",
            f"{aggregate} OVER ({partition} ORDER BY id % 40 {direction} RANGE {frame})",
            f"{rng.choice(['median(f)', 'count(DISTINCT s)'])} OVER ({partition})",
        ]
        yield rng.choice(forms)


def aliased(items):
    return ", ".join(f"{item} AS c{number}" for number, item in enumerate(items))


@pytest.mark.parametrize("seeds", SEEDS)
def test_generated_windows(check, seeds):
    for rng in map(random.Random, seeds):
        check(f"SELECT id, {aliased(window_calls(rng))} FROM mixed")


@pytest.mark.parametrize("seeds", SEEDS)
def test_generated_groups_and_distinct_aggregates(check, seeds):
    distinct = [*(f"count(DISTINCT {key})" for key in KEYS), "sum(DISTINCT n)", "avg(DISTINCT f)", "sum(DISTINCT d)"]
    for rng in map(random.Random, seeds):
        keys = rng.sample(KEYS, rng.randrange(4))
        calls = rng.sample(distinct, rng.randrange(4)) + rng.sample([*AGGREGATES, "median(f)"], 2)
        groups = rng.choice(["GROUP BY {}", "GROUP BY {}", "GROUP BY ROLLUP ({})"]).format(", ".join(keys)) if keys else ""
        check(f"SELECT {aliased(keys + [filtered(rng, call) for call in calls])} FROM mixed {groups}")


def test_calls_share_a_computed_key(check):
    window = "OVER (PARTITION BY p % 3 ORDER BY id % 40)"
    check(f"SELECT id, max(n) {window}, avg(n) {window}, rank() {window} FROM mixed")


def test_distinct_aggregates_in_special_places(check):
    counts = "count(DISTINCT s), count(DISTINCT n), count(*)"
    for groups in ["", "GROUP BY p", "GROUP BY ROLLUP (p, b)"]:
        check(f"SELECT {counts} FROM mixed WHERE id % 2 = 3 {groups}")
    check(f"SELECT b, {counts}, string_agg(s, '' ORDER BY id), count(DISTINCT [n, p]) FROM mixed GROUP BY b", "MarkDistinctExec")
    check(f"SELECT {counts}, count(DISTINCT f * 0), count(DISTINCT NULL), sum(DISTINCT 50 % n) FILTER (WHERE n <> 0) FROM mixed")
    check("""WITH RECURSIVE r(x) AS (SELECT CAST(1 AS BIGINT) UNION ALL
        SELECT x + c FROM r, (SELECT count(DISTINCT s) + count(DISTINCT n) AS c FROM mixed) WHERE x < 100) SELECT * FROM r""")


def test_distinct_counts_spill(check):
    text = f"SELECT g, count(DISTINCT s), count(DISTINCT id), count(*), avg(id) FROM {WIDE} GROUP BY g"
    check(text, "MarkDistinctExec.*spill_count=[1-9]")


def test_groups_spill(check):
    groups = f"SELECT s, count(*) AS n, avg(id) AS mean FROM {WIDE} GROUP BY s"
    check(f"SELECT n, count(*), sum(mean), max(s) FROM ({groups}) GROUP BY n", "GroupingExec.*spill_count=[1-9]")


def test_a_window_spills_its_sort_and_streams_a_partition_that_is_too_large(check):
    window = "OVER (PARTITION BY CASE WHEN id BETWEEN 9000 AND 13000 THEN 900 ELSE id - id % 10 END ORDER BY id DESC)"
    rows = f"SELECT id, s, row_number() {window} AS place, lag(id) {window} AS later FROM {WIDE} WHERE id < 14000"
    check(f"SELECT sum(id * place), sum(later - id), max(s) FROM ({rows})", r"BatchWindowExec.*\s+PackedSortExec.*spill_count=[1-9]")


def test_the_web_analytics_queries(check):
    for text in web_workload.QUERIES.values():
        check(text)
