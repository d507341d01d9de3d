"""General rules of SQL, each in the forms that have broken it: names, rows, repeated WITH queries, orders and types."""

import re

import duckdb
import psycopg
import pytest

from conftest import REPOSITORY
from lakehouse import oracle
from lakehouse.postgres import Site
from lakehouse.query import QueryFailed

SETUP = [
    "CREATE TABLE t (id INT, n INT, s VARCHAR, k INT, day DATE, at_time TIMESTAMP, zone VARCHAR)",
    """INSERT INTO t VALUES (1, 1, 'x', 5, '2026-01-01', '2026-01-05 10:00:00', 'Europe/Oslo'),
        (2, 1, 'y', 9, '2026-01-05', '2026-03-29 02:30:00', 'Europe/Oslo'), (3, 2, NULL, 1, '2026-01-09', '2026-10-25 02:30:00', 'Europe/Oslo'),
        (4, NULL, 'x', 7, '2026-02-01', '2026-01-06 23:30:00', 'Asia/Tokyo'), (5, 2, 'z', 3, NULL, NULL, NULL)""",
    "CREATE TABLE stock AS SELECT i / 5 AS shop, i % 5 AS item FROM generate_series(0, 99) v(i)",
    "CREATE TABLE sent AS SELECT * FROM (VALUES (1, 1), (2, 3), (NULL, 4)) v(shop, item)",
]
SORTED = "(SELECT * FROM t ORDER BY k DESC) sorted"
MANY_ROWS = ", ".join(f"({number}, {number % 5})" for number in range(1, 50))

# The order of the rows counts if a query ends with ORDER BY.
SAME_AS_BOTH = {
    "names": [
        "SELECT n, round(avg(k), 1) FROM t GROUP BY 1 ORDER BY 2 DESC, 1",
        "SELECT n, sum(k) - sum(id) FROM t GROUP BY 1 ORDER BY 2 DESC",
        "SELECT n, k AS gross, id - k AS k FROM (SELECT n, sum(k) AS k, sum(id) AS id FROM t GROUP BY 1) v ORDER BY 3 DESC",
        "SELECT id, k FROM t ORDER BY (2)",
        "SELECT DISTINCT (k % 3) AS rest, id FROM t ORDER BY (k % 3), 2",
        "SELECT id, -k AS k FROM t ORDER BY (k)",
        "SELECT 2026 AS year_of, n, count(*) FROM t GROUP BY year_of, n",
        "SELECT 2 AS two, -1 AS minus, count(*) FROM t GROUP BY two, minus",
        "SELECT n % 2 AS n, count(*) FROM t GROUP BY n",
        "SELECT sum(k * id - 1) FROM t GROUP BY n ORDER BY sum(k * (id - 9))",
        "SELECT id AS k, count(DISTINCT (k, n)) FROM t GROUP BY id HAVING count(DISTINCT (k, n)) > 0 ORDER BY max(k)",
        "SELECT -id AS id FROM t ORDER BY (SELECT max(item) FROM sent WHERE item < id), 1",
    ],
    "nesting": [
        "WITH w AS (SELECT 1 AS a), v AS (WITH w AS (SELECT a + 1 AS a FROM w) SELECT w.a FROM w) SELECT * FROM w, v",
        "WITH w AS (SELECT 1 AS a) SELECT (WITH RECURSIVE W (a) AS (SELECT 5 UNION SELECT 6 FROM w) SELECT max(x.a) FROM w x) FROM w",
        "SELECT count(*) FROM t HAVING (SELECT count(*) FROM sent) < 2",
        "SELECT * FROM (SELECT n, count(*) FROM t GROUP BY ROLLUP (n)) v WHERE (SELECT count(*) FROM sent) < 2",
        "(SELECT id FROM t WHERE 0 <> 0) UNION ((SELECT 0 FROM t WHERE n IS NULL) UNION (SELECT k FROM t))",
        "SELECT id FROM t WHERE (n, k) IN (VALUES (1, 9), (2, 3)) OR id IN (VALUES (1), (4))",
    ],
    "distinct on": [
        "SELECT DISTINCT ON (k) k, EXISTS (SELECT 1 FROM sent WHERE item = id), 1 FROM t ORDER BY k, 2, 3",
        "SELECT DISTINCT ON (n) n, k * 2 FROM t ORDER BY 1, 2 DESC",
        "SELECT DISTINCT ON (1) n AS k, k AS n FROM t ORDER BY 1, 2",
        "SELECT DISTINCT ON (n + 1) n + 1 AS n, id FROM t ORDER BY n + 1, k DESC",
        "SELECT DISTINCT ON (s) s, id FROM (SELECT DISTINCT ON (n) * FROM t ORDER BY n, k DESC) v ORDER BY s, k",
        "(SELECT DISTINCT ON (n) id FROM t ORDER BY n, k) UNION ALL (SELECT DISTINCT ON (n) id FROM t ORDER BY n, k DESC)",
    ],
    "rows": [
        *(f"SELECT * FROM stock a {kind} JOIN sent b ON (a.shop, a.item) = (b.shop, b.item)" for kind in ["INNER", "RIGHT"]),
        "SELECT count(*) FROM stock a JOIN sent b ON ARRAY[a.shop, a.item] = ARRAY[b.shop, b.item]",
        "SELECT id FROM t WHERE (n, k) < (2, 2)",
        "SELECT id FROM t WHERE (at_time, id) <= (TIMESTAMP '2026-03-29 02:30:00', 1 + 1)",
        "SELECT id FROM t WHERE (n, k) IN ((1, 9), (2, 3))",
        "SELECT id FROM t WHERE (n, s) IS DISTINCT FROM (2, NULL)",
        f"SELECT * FROM stock WHERE (shop, item) IN ({MANY_ROWS})",
    ],
    "types": [
        "SELECT (row_number() OVER (ORDER BY id) - 1) / 2, ntile(4) OVER (ORDER BY id) / 2 FROM t",
        "SELECT rank() OVER (ORDER BY k) - dense_rank() OVER (ORDER BY id), -row_number() OVER (ORDER BY id) FROM t",
        "SELECT max(CASE WHEN id > 1 THEN k * 2 ELSE '0' END), max(coalesce(n * 5, '7')) FROM t",
        "SELECT CASE WHEN id > 3 THEN k * 1.5 ELSE '2.5' END FROM t ORDER BY 1",
    ],
    "time zones": [
        "SELECT id, CAST(extract(hour FROM at_time AT TIME ZONE 'Europe/Oslo') AS INT) FROM t",
        "SELECT id, (at_time AT TIME ZONE 'UTC') AT TIME ZONE zone, (at_time AT TIME ZONE zone) AT TIME ZONE 'UTC' FROM t",
        "SELECT id, CAST(at_time AT TIME ZONE 'Pacific/Auckland' AS DATE) FROM t",
    ],
    "calls": [
        f"SELECT string_agg(s, '>'), array_agg(id) FROM {SORTED}",
        f"SELECT n, array_agg(id) FROM {SORTED} GROUP BY n",
        "SELECT n, string_agg(s, ',' ORDER BY k), string_agg(s, '' ORDER BY id) FILTER (WHERE id <> 5) FROM t GROUP BY n",
        "SELECT id, k - lag(k, 1, k) OVER w, lead(n, 2, -id) OVER w FROM t WINDOW w AS (ORDER BY id)",
        "SELECT count(*) OVER (PARTITION BY n ORDER BY id ROWS 1 PRECEDING) FROM t ORDER BY 1",
        "SELECT percentile_cont(ARRAY[0.25, 0.75]) WITHIN GROUP (ORDER BY n) FROM t GROUP BY s",
    ],
}
SAME_AS_DUCKDB = [
    "SELECT id, sum(k) OVER (ORDER BY day RANGE BETWEEN 6 PRECEDING AND 4 FOLLOWING) FROM t",
    "SELECT n, k AS gross, id - k AS k FROM (SELECT n, sum(k) AS k, sum(id) AS id FROM t GROUP BY 1) ORDER BY 3 DESC",
    f"SELECT DISTINCT ON (n) n, id FROM {SORTED}",
    "SELECT id, lag(n, 1, -id IGNORE NULLS) OVER (ORDER BY id) FROM t",
    "SELECT count(*) FROM stock a JOIN sent b ON {'x': a.shop, 'y': a.item} = {'x': b.shop, 'y': b.item}",
    """SELECT "sum(k)" + 1 FROM (SELECT sum(k) FROM t)""",
]
SAME_AS_POSTGRES = [
    "SELECT id, (n, s) = (2, NULL), (n, k) > (1, 7), (n, s) NOT IN ((1, 'x'), (2, 'y')), ROW(n, k) BETWEEN (1, 6) AND (2, 1) FROM t",
    f"SELECT shop, (shop, item) NOT IN ({MANY_ROWS}) FROM sent",
    "SELECT lag(id, 1, 0.5) OVER (ORDER BY id), lead(k * 1.0, 1, 0.125) OVER (ORDER BY id) FROM t",
    "SELECT regr_count(n, k) - regr_count(id, k) FROM t",
]
WRITES = [
    "WITH old AS (SELECT id FROM t WHERE k > 6) UPDATE w SET k = 0 WHERE id IN (SELECT id FROM old)",
    """WITH a AS (SELECT id, k FROM w ORDER BY k DESC, id LIMIT 2), b (id, k) AS (SELECT id, k + 1 FROM a)
        UPDATE w SET k = (SELECT k FROM b WHERE b.id = w.id) FROM a WHERE a.id = w.id""",
    "WITH RECURSIVE r (i) AS (SELECT 4 UNION ALL SELECT i + 1 FROM r WHERE i < 6) DELETE FROM w USING r WHERE id = i",
    "WITH s AS (SELECT id + 10 AS id FROM t) INSERT INTO w WITH u AS (SELECT 7 AS k) SELECT id, k FROM s, u",
    """WITH s AS (SELECT id, k FROM t UNION ALL SELECT NULL, 1) MERGE INTO w USING s ON (w.id, w.id) = (s.id, s.id)
        WHEN MATCHED THEN UPDATE SET k = -s.k WHEN NOT MATCHED THEN INSERT VALUES (s.id, s.k)""",
]
REFUSED = {
    "SELECT sum(k) OVER (ORDER BY at_time RANGE 6 PRECEDING) FROM t": "needs a unit",
    "SELECT sum(k) OVER (ORDER BY id ROWS 1 PRECEDING EXCLUDE CURRENT ROW) FROM t": "frames before and after",
    "SELECT at_time AT TIME ZONE s FROM t": "not a time zone",
    "WITH t AS (SELECT 1 AS id) DELETE FROM t": "rename the query",
    "WITH w AS (DELETE FROM t) SELECT 1": "write within a query",
    "SELECT id AS a FROM t ORDER BY nothing": "nothing",
    "SELECT " + "(" * 20 + "true" + ", 1) < (true, 2)" * 20: "too large",
}


@pytest.fixture(scope="module")
def namespace(query):
    name = query.namespace()
    for text in SETUP:
        query.sql(text, schema=name)
    return name


@pytest.fixture(scope="module")
def duck():
    peer = duckdb.connect(config={"threads": 1})
    for text in ["SET TimeZone = 'UTC'", "SET integer_division = true", *SETUP]:
        peer.execute(text)
    return peer


@pytest.fixture(scope="module")
def postgres():
    with Site() as site, psycopg.connect(site.create().start().connection, autocommit=True, client_encoding="utf8") as peer:
        peer.execute(";".join(["SET TIME ZONE 'UTC'", *SETUP]))
        yield peer


def compare(query, namespace, peer, texts):
    wrong = {}
    for text in texts:
        arrange = list if re.search(r"ORDER BY ([^()]|\(\w+\))*$", text) else oracle.in_order
        try:
            wrong[text] = oracle.difference(arrange(oracle.typed_rows(query, text, schema=namespace)), arrange(peer.execute(text).fetchall()))
        except QueryFailed as error:
            wrong[text] = str(error)
    assert not any(wrong.values()), "\n".join(f"{text}: {problem}" for text, problem in wrong.items() if problem)


@pytest.mark.parametrize("subject", SAME_AS_BOTH)
def test_rows_agree_with_both_engines(query, namespace, duck, postgres, subject):
    for peer in (duck, postgres):
        compare(query, namespace, peer, SAME_AS_BOTH[subject])


def test_rows_agree_with_the_engine_that_has_the_form(query, namespace, duck, postgres):
    compare(query, namespace, duck, SAME_AS_DUCKDB)
    compare(query, namespace, postgres, SAME_AS_POSTGRES)


def test_an_outer_order_does_not_choose_the_rows_of_distinct_on(query, namespace):
    text = "(SELECT DISTINCT ON (n) n, k FROM t ORDER BY n, k) ORDER BY n, k DESC"
    assert query.sql(text, schema=namespace) == [[1, 5], [2, 1], [None, 7]]


def test_with_can_precede_a_write(query, namespace, postgres):
    for text in ["CREATE TABLE w AS SELECT id, k FROM t", *WRITES]:
        query.sql(text, schema=namespace)
        postgres.execute(text)
        compare(query, namespace, postgres, ["SELECT * FROM w"])
    drawn = "WITH r AS (SELECT random() AS x FROM t) UPDATE w SET k = 77 WHERE (SELECT max(x) FROM r) = (SELECT -min(-x) FROM r)"
    query.sql(drawn, schema=namespace)
    assert query.sql("SELECT DISTINCT k FROM w", schema=namespace) == [[77]]


def test_what_has_no_meaning_is_refused_with_advice(query, namespace):
    for text, part in REFUSED.items():
        with pytest.raises(QueryFailed, match=part) as raised:
            query.sql(text, schema=namespace)
        assert raised.value.status == 400 and "$alias" not in raised.value.message


def test_no_count_is_unsigned(query):
    calls = "array_ndims(l), array_dims(l), array_positions(l, 1), cardinality(l), approx_distinct(1), rank() OVER (), ntile(2) OVER ()"
    columns = query.result(f"SELECT {calls} FROM (SELECT [1] AS l) GROUP BY l")["columns"]
    assert {column["type"] for column in columns} == {"bigint", "array<bigint>"}


def plan_of(query, namespace, text):
    return query.sql(f"EXPLAIN {text}", schema=namespace)[1][1]


@pytest.mark.parametrize(
    ("is_stored", "definition"),
    [
        (True, "SELECT id, row_number() OVER (ORDER BY n) AS x FROM t"),
        (True, "SELECT id, sum(k) OVER (ORDER BY n ROWS 1 PRECEDING) AS x FROM t"),
        (True, "SELECT id, k AS x FROM t ORDER BY n LIMIT 2"),
        (True, "SELECT DISTINCT ON (n) id, k AS x FROM t"),
        (True, "SELECT n AS id, sum(k / 3e0) AS x FROM t GROUP BY n"),
        (True, "SELECT id, any_value(k) OVER () AS x FROM t"),
        (True, "SELECT id, sum(x) OVER () AS x FROM (SELECT id, 0.5 AS x FROM t UNION ALL SELECT id, 1e-1 FROM t)"),
        (True, "SELECT id, (SELECT k FROM t LIMIT 1) AS x FROM t"),
        (False, "SELECT id, rank() OVER (ORDER BY n) + sum(k) OVER (ORDER BY n) AS x FROM t"),
        (False, "SELECT id, item AS x FROM t JOIN sent ON shop = n"),
    ],
)
def test_a_repeated_with_query_is_stored_unless_it_cannot_vary(query, namespace, is_stored, definition):
    for uses, is_repeated in [
        ("SELECT x FROM w WHERE id = 1 UNION ALL SELECT id FROM w WHERE x = 1", True),
        (", v AS (SELECT * FROM w) SELECT a.x FROM v a, v b WHERE a.id = b.x", True),
        (", unused AS (SELECT * FROM w) SELECT x FROM w", False),
    ]:
        assert ("MaterializedCteExec" in plan_of(query, namespace, f"WITH w AS ({definition}) {uses}")) == (is_stored and is_repeated), uses


def test_a_stored_query_reads_only_what_its_uses_need(query, namespace):
    text = """WITH w AS (SELECT *, row_number() OVER (PARTITION BY n ORDER BY k) AS place FROM t)
        SELECT id FROM w WHERE n = 1 AND place = 1 UNION ALL SELECT id FROM w WHERE n = 2"""
    [scan] = re.findall(r"DataSourceExec.*", plan_of(query, namespace, text))
    assert "projection=[id, n, k]" in scan and "predicate=n@1" in scan, scan
    assert sorted(query.sql(text, schema=namespace)) == [[1], [3], [5]]


def test_all_uses_of_a_with_query_break_its_ties_alike(query, namespace):
    query.sql("CREATE TABLE tied (id BIGINT, score BIGINT)", schema=namespace)
    for first in range(0, 40000, 10000):
        query.sql(f"INSERT INTO tied SELECT i, i % 3 FROM range({first}, {first + 10000}) v(i)", schema=namespace)
    for text in [
        """WITH w AS (SELECT id, row_number() OVER (PARTITION BY id % 1000 ORDER BY score) AS place FROM tied)
            SELECT id FROM w WHERE place = 1 UNION ALL SELECT id FROM w WHERE place > 1""",
        "WITH w AS (SELECT id FROM tied ORDER BY score) (SELECT id FROM w LIMIT 100) UNION ALL (SELECT id FROM w OFFSET 100)",
    ]:
        assert query.sql(f"SELECT count(*), count(DISTINCT id) FROM ({text})", schema=namespace) == [[40000, 40000]]


def test_rows_that_are_computed_from_sorted_ones_keep_their_order(query):
    rows = "(SELECT i FROM range(60000) v(i) ORDER BY i % 7, i DESC)"
    expected = [[-i] for i in sorted(range(60000), key=lambda i: (i % 7, -i))]
    for text in [f"SELECT -i FROM {rows}", f"WITH w AS {rows} SELECT -i FROM w WHERE i <= (SELECT max(i) FROM w)"]:
        assert query.sql(text) == expected, text


def test_each_correction_of_datafusion_takes_effect(query):
    """The test `corrections` of the crate shows that plain DataFusion gets these wrong."""
    for line in (REPOSITORY / "lakehouse/query/tests/corrections.txt").read_text().splitlines():
        text = line.partition(": ")[2]
        if line.startswith("#") or text[:1] in ("", "-"):
            continue
        if text.startswith("fails: "):
            with pytest.raises(QueryFailed, match="ambiguous|not supported|[Oo]verflow|out of range"):
                query.sql(text.removeprefix("fails: "))
        else:
            assert query.sql(text) == [[True]], line
