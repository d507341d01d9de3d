"""Shared `WITH` queries, cascaded grouping sets and 64-bit decimal arithmetic give DuckDB's results."""

import random
import re
from decimal import Decimal

import duckdb
import pytest

from lakehouse import oracle
from lakehouse.query import QueryFailed
from lakehouse.selection import sizes

TABLES = {
    "t": """SELECT range AS id, nullif(range % 5, 3) AS a, nullif(range % 7, 2) AS b, 'v' || nullif(range % 3, 1) AS s,
        CAST(nullif(range % 11, 4) * 1.25 - 3 AS DECIMAL(9, 2)) AS d, CAST(range AS DOUBLE) / 4 AS f FROM range(600)""",
    "few": "SELECT range AS id FROM range(3)",
    "many": "SELECT range AS id FROM range(4000)",
    "empty": "SELECT * FROM t LIMIT 0",
}
TOTALS = "WITH w AS (SELECT a, b, sum(d) AS total, count(*) AS n, max(s) AS s FROM t GROUP BY a, b)"
AGGREGATES = "count(*), count(d), sum(d), sum(id), sum(f), avg(d), min(s), max(f), bool_or(b = 1), sum(d) FILTER (WHERE b = 1)"


class Lake:
    """The same tables in `nilas-query` and in DuckDB."""

    def __init__(self, query):
        self.query, self.namespace, self.peer = query, query.namespace(), duckdb.connect()
        self.peer.execute("SET integer_division = true")

    def create(self, name, select):
        self.peer.execute(f"CREATE TABLE {name} AS {select}")
        rows = self.peer.table(name).to_arrow_table()
        self.query.catalog.create_table(f"{self.namespace}.{name}", schema=rows.schema).append(rows)

    def rows(self, text, process=None):
        return oracle.in_order(oracle.typed_rows(process or self.query, text, schema=self.namespace))

    def check(self, text, process=None):
        """Compares the rows, and returns the plan that runs in the end, which `EXPLAIN` alone would not show."""
        assert oracle.difference(self.rows(text, process), oracle.in_order(self.peer.execute(text).fetchall())) is None, text
        return self.rows(f"EXPLAIN ANALYZE {text}", process)[0][1]


@pytest.fixture(scope="module")
def lake(query):
    lake = Lake(query)
    for name, select in TABLES.items():
        lake.create(name, select)
    return lake


def stored_results(plan):
    return plan.count("MaterializedCteExec")


@pytest.mark.parametrize(
    ("results", "rest"),
    [
        (1, "SELECT x.a, x.total, y.s FROM w x FULL JOIN w y ON x.a = y.b AND x.b = y.a"),
        (1, "SELECT * FROM w WHERE total = (SELECT max(total) FROM w)"),
        (1, "SELECT * FROM w x WHERE n > (SELECT avg(n) FROM w y WHERE y.a = x.a)"),
        (1, "SELECT b FROM w WHERE b NOT IN (SELECT a FROM w)"),
        (1, "SELECT a, b FROM w WHERE a IS NULL UNION ALL SELECT b, a FROM w WHERE a = 1 AND total > 50"),
        (1, "SELECT count(*) FROM w x, w y"),
        (1, "SELECT count(*) FROM (SELECT a FROM w LIMIT 2) x, (SELECT b FROM w OFFSET 30) y"),
        (1, "SELECT (SELECT count(*) FROM w WHERE a = 98), (SELECT sum(n) FROM w WHERE a = 99)"),
        (1, "SELECT a FROM w EXCEPT ALL SELECT b FROM w"),
        (2, ", v(k, m) AS (SELECT a, sum(n) FROM w GROUP BY a) SELECT x.m, y.m, s FROM v x, v y, w WHERE x.k = a AND y.k = b"),
        (1, ", v AS (SELECT a, rank() OVER (ORDER BY a) r FROM w) SELECT * FROM v x, v y WHERE x.a = 1 AND y.a = 4"),
        (1, ", v AS (SELECT count(*) n, max(s) FROM empty) SELECT * FROM v UNION ALL SELECT * FROM v"),
        (1, ", v AS (SELECT DISTINCT id FROM t ORDER BY id DESC) (SELECT * FROM v LIMIT 1) UNION ALL (SELECT * FROM v LIMIT 2)"),
        # Copies are faster.
        (0, "SELECT n FROM w WHERE a = 1 UNION ALL SELECT n FROM w WHERE b = 1"),
        (0, ", v AS (SELECT id, n FROM t JOIN w USING (a, b)) SELECT sum(x.n) FROM v x JOIN v y USING (id)"),
        (0, ", v AS (SELECT id, count(*) m FROM many GROUP BY id) SELECT x.m, y.m FROM few JOIN v x USING (id) JOIN v y USING (id)"),
        # Sharing would wait for a subquery, or divide by zero in a row that needs no quotient.
        (1, ", v AS (SELECT DISTINCT a FROM t WHERE a < (SELECT max(id) FROM few)) SELECT a, (SELECT max(a) FROM v) FROM v"),
        (0, ", v AS (SELECT a, sum(id / a) q FROM t GROUP BY a) SELECT q FROM v WHERE a > 0 UNION ALL SELECT a FROM v"),
    ],
)
def test_a_repeated_with_query_runs_once_where_that_helps(lake, results, rest):
    assert stored_results(lake.check(f"{TOTALS} {rest}")) == results


def test_a_shared_query_reads_only_what_its_uses_need(lake):
    plan = lake.check(f"{TOTALS} SELECT x.n, y.n FROM w x JOIN w y USING (b) WHERE x.a = 1 AND y.a = 2")
    [scan] = re.findall(r"DataSourceExec.*", plan)
    assert "projection=[a, b]" in scan and re.search(r"predicate=a@1 IN \(SET\) \(\[(1, 2|2, 1)\]\)", scan), scan


def test_queries_of_one_name_stay_apart(lake):
    twice = "(WITH w AS (SELECT max({}) AS m FROM {}) SELECT x.m + y.m FROM w x, w y)".format
    text = f"SELECT {twice('id', 't')}, {twice('id', 'few')}, {twice('n', 'range(5) r(n)')} AS r"
    assert stored_results(lake.check(text)) == 2


def test_a_volatile_query_runs_once(lake):
    assert lake.rows("WITH w AS (SELECT sum(random() + id) AS r FROM few) SELECT x.r = y.r FROM w x, w y") == [(True,)]


def test_a_volatile_filter_stays_with_its_use(lake):
    plan = lake.check(f"{TOTALS} SELECT n FROM w WHERE a < random() + 9 UNION ALL SELECT n FROM w WHERE a > random() + 9")
    assert stored_results(plan) == 1 and not re.search("DataSourceExec.*random", plan)


def test_a_recursive_query_stores_no_result(lake):
    step = "SELECT n + 1 FROM r, w x, w y WHERE n < x.m + y.m"
    text = f"WITH RECURSIVE w AS (SELECT max(id) AS m FROM few), r(n) AS (SELECT 1 UNION ALL {step}) SELECT * FROM r"
    assert stored_results(lake.check(text)) == 0


def test_a_write_can_share_a_query(lake):
    select = f"{TOTALS} SELECT x.a, sum(y.total) AS total FROM w x JOIN w y ON x.a = y.b GROUP BY ROLLUP (x.a)"
    for text in (f"CREATE TABLE written AS {select}", f"INSERT INTO written {select}"):
        lake.query.sql(text, schema=lake.namespace)
        lake.peer.execute(text)
    lake.check("SELECT * FROM written")


@pytest.mark.parametrize(
    ("results", "text"),
    [
        (4, f"SELECT a, b, s, grouping(s, a), grouping(a, b, s), {AGGREGATES} FROM t GROUP BY ROLLUP (a, b, s)"),
        (8, "SELECT a, b, s, grouping(a, b, s), avg(d) FROM t GROUP BY CUBE (a, b, s) HAVING count(*) > 5"),
        (3, "SELECT a, b, grouping(a, b), sum(d) FROM t GROUP BY GROUPING SETS ((b), (a, b), (a))"),
        (2, "SELECT s, a + 1, avg(d) FILTER (WHERE a = 1) FROM t GROUP BY s, ROLLUP (a + 1)"),
        (3, f"SELECT a, s, {AGGREGATES} FROM t WHERE id % 2 = 7 GROUP BY ROLLUP (a, s)"),
        (3, f"SELECT a, s, {AGGREGATES} FROM empty GROUP BY ROLLUP (a, s)"),
        (3, "SELECT a, b, sum(id) FROM t GROUP BY ROLLUP (a, b) ORDER BY a NULLS FIRST, b DESC, 3 LIMIT 12"),
        (3, "SELECT a, b, rank() OVER (PARTITION BY grouping(a, b), a ORDER BY sum(id)) FROM t GROUP BY ROLLUP (a, b)"),
        (3, "SELECT * FROM few JOIN (SELECT a, b, sum(d) FROM t GROUP BY ROLLUP (a, b)) ON id = a WHERE b IS NULL"),
        (2, "SELECT (SELECT max(n) FROM (SELECT count(*) n FROM t WHERE a < (SELECT max(id) FROM few) GROUP BY ROLLUP (a)))"),
        (0, "SELECT a, b, count(*) FROM t GROUP BY GROUPING SETS ((a), (b))"),
        (0, "SELECT a, count(*) FROM t GROUP BY GROUPING SETS ((a), (a), (), ())"),
        (0, "SELECT a, count(DISTINCT b), sum(d) FROM t GROUP BY ROLLUP (a)"),
        (0, "SELECT a, count(*) FILTER (WHERE random() < 2) FROM t GROUP BY ROLLUP (a)"),
    ],
)
def test_a_grouping_set_is_computed_from_a_finer_one(lake, results, text):
    assert stored_results(lake.check(text)) == results


def test_a_grand_total_fails_if_it_overflows(lake):
    with pytest.raises(QueryFailed, match="a sum is out of range"):
        lake.rows("SELECT id, sum(id + 4000000000000000000) FROM few GROUP BY ROLLUP (id)")


def test_stored_results_spill_or_are_given_up(lake):
    text = """WITH w AS (SELECT t.id, repeat('x', 2000) || count(*) AS wide FROM t, few x, few y GROUP BY t.id, x.id, y.id)
        SELECT sum(length(wide)) FROM w UNION ALL SELECT sum(length(wide) + id) FROM w"""
    keys = {"query.query_memory_bytes": "16MiB"}
    with lake.query.start(keys) as small:
        assert re.search(r"MaterializedCteExec.*spill_count=[1-9]", lake.check(text, small))
    with lake.query.start(keys | {"query.spill_bytes": "0B"}) as without_disk:
        assert stored_results(lake.check(text, without_disk)) == 0


def random_statement(chance):
    """Two uses of a query with grouping sets, each with its own filters."""
    groups = chance.choice(["a, b", "a, b", "ROLLUP (a, b)", "CUBE (b, a)", "a, ROLLUP (b)"])
    total = chance.choice(["count(d)", "sum(d * b)", "min(id)", "sum(count(*)) OVER (PARTITION BY a)"])
    conditions = ["true", "true", "a = 1", "a IS NULL", "a <> 2", "a IN (0, 9)", "b > 3", "n > 16", "(a = 0 OR b = 1)"]
    x, y = (f"(SELECT * FROM w WHERE {' AND '.join(chance.sample(conditions, 2))}) {name}" for name in "xy")
    on = f"x.{chance.choice('ab')} {chance.choice(['=', '=', '<', 'IS NOT DISTINCT FROM'])} y.{chance.choice('ab')}"
    order = ", ".join(f"{number} {chance.choice(['ASC', 'DESC', 'NULLS FIRST'])}" for number in chance.sample("123", 3))
    uses = [
        f"SELECT x.a, y.b, x.n FROM {x} {chance.choice(['INNER', 'LEFT', 'RIGHT', 'FULL'])} JOIN {y} ON {on}",
        f"SELECT * FROM {x} WHERE {chance.choice(['', 'NOT'])} EXISTS (SELECT 1 FROM {y} WHERE {on})",
        f"SELECT * FROM {x} {chance.choice(['UNION', 'UNION ALL', 'INTERSECT', 'EXCEPT'])} SELECT * FROM {y}",
        f"SELECT a, b, sum(n) OVER (PARTITION BY {chance.choice('ab')}) FROM {x}",
        f"SELECT {chance.choice('ab')}, count(*), max(n) FROM {x} GROUP BY 1",
    ]
    end = chance.choice(["", f"ORDER BY {order} LIMIT 7"])
    return f"WITH w AS (SELECT a, b, {total} AS n FROM t GROUP BY {groups}) {chance.choice(uses)} {end}"


@sizes("count", small=10, full=500)
@pytest.mark.timeout(1800)
def test_random_statements_equal_duckdb(lake, count):
    assert sum(stored_results(lake.check(random_statement(random.Random(seed)))) for seed in range(count)) > count / 2


def test_decimal_arithmetic_is_exact_on_both_sides_of_64_bits(lake):
    edges = [sign * (2**bits + step) for bits in (0, 52, 53, 63) for step in (-1, 0, 1) for sign in (1, -1)]
    values = [Decimal(edge).scaleb(-2) for edge in edges]
    rows = ", ".join(f"({number}, {value})" for number, value in enumerate([*values, "NULL"]))
    lake.create("edges", f"SELECT id, CAST(x AS DECIMAL(20, 2)) AS x, nullif(id, 1) * 0.125 AS y FROM (VALUES {rows}) v(id, x)")
    for last in (5, 7, 17, 19, 21, 23):
        source = f"FROM edges WHERE id <= {last} OR x IS NULL"
        assert "decimal_multiply" in lake.check(f"SELECT id, x * x, x * y, x + y, y - x, 1 - x, x - 0.001, x * -3 {source}")
        # DuckDB rounds twice.
        assert lake.rows(f"SELECT id, CAST(x AS DOUBLE) {source}") == [*enumerate(map(float, values[: last + 1])), (24, None)]
    lake.check("SELECT x + (SELECT max(d) FROM empty), x * (SELECT max(d) FROM t) FROM edges WHERE id < 5")
    with pytest.raises(QueryFailed, match="(?i)overflow"):
        lake.rows("SELECT x * x * x FROM edges")
