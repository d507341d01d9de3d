"""A lambda reads its own parameter and the right columns, wherever the planner moves its call."""

import duckdb
import pytest

from lakehouse import oracle

# The column `v` has the name and type of the lambdas' parameter, so that confusing the two raises no error.
TABLE = "CREATE TABLE t AS SELECT i AS id, i % 2 AS v, i * 10 AS a, i + 1 AS c, [1, 2, 3, i] AS l, i % 3 AS x FROM range(6) r(i)"
CALLS = {
    "alone": "len(list_filter(l, v -> v > 1))",
    "column": "len(list_filter(l, v -> v > x))",
    "nested": "list_transform(l, v -> len(list_filter(l, w -> w > v + x)))[2]",
    "conditional": "len(list_filter(l, v -> CASE WHEN x > 0 THEN v % x = 0 ELSE v > 2 END))",
    "constant": "len(list_filter([1, 2, 3], v -> v > random() + 1))",
    "subquery": "len(list_filter(coalesce(l, (SELECT max(l) FROM t)), v -> v > x))",
}
PLACES = [
    "SELECT {call} AS n FROM (SELECT [a, c, id, v] AS l, x FROM t) q ORDER BY n",
    "SELECT {call} AS n FROM (SELECT [a, c, id, v] AS l, x FROM t) q WHERE {call} > 0 ORDER BY n",
    "SELECT {call} AS n FROM (SELECT [max(a), min(c), id, v] AS l, x FROM t GROUP BY id, v, x) q ORDER BY n",
    "SELECT {call} AS n FROM (SELECT [id, v, c, max(a) OVER (ORDER BY id)] AS l, x FROM t) q ORDER BY n",
    "SELECT {call} AS n FROM (SELECT [a, c, id, v] AS l, x FROM t UNION ALL SELECT [a, c, x], v FROM t) ORDER BY n",
    "SELECT count(DISTINCT a), count(DISTINCT c), max({call}) FROM t",
    "SELECT count(DISTINCT a), count(DISTINCT {call}), array_agg({call} ORDER BY id DESC) FROM t GROUP BY v ORDER BY v",
    "SELECT {call} AS n, count(*) FROM t GROUP BY ROLLUP (n, v) ORDER BY 1, 2",
    "SELECT max({call}) OVER (PARTITION BY v ORDER BY id), rank() OVER (ORDER BY {call}, id) FROM t ORDER BY id",
    "SELECT id, k FROM t JOIN (SELECT id AS k, a AS j FROM t) u ON {call} = k AND {call} < j + c ORDER BY id, k",
    "SELECT id FROM t ORDER BY {call} DESC, id LIMIT 3",
]


@pytest.fixture(scope="module")
def namespace(query):
    name = query.namespace()
    query.sql(TABLE, schema=name)
    return name


@pytest.mark.sample("alone", "conditional", "subquery")
@pytest.mark.parametrize("name", CALLS)
def test_a_lambda_gives_duckdbs_result_in_every_place(query, namespace, name):
    with duckdb.connect() as peer:
        peer.execute(TABLE)
        for place in PLACES:
            text = place.format(call=CALLS[name])
            ours = oracle.in_order(oracle.typed_rows(query, text, schema=namespace))
            assert oracle.difference(ours, oracle.in_order(peer.execute(text).fetchall())) is None, text
