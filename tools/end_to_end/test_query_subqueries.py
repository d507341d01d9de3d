"""Correlated subqueries and `LATERAL` joins, in every clause and in writes, compared with DuckDB."""

import duckdb
import pytest

from lakehouse import oracle
from lakehouse.query import QueryFailed

SETUP = [
    "CREATE TABLE t (id INT, a INT, b INT)",
    "INSERT INTO t VALUES (1, 1, 10), (2, 1, 5), (3, 2, NULL), (4, NULL, 7), (5, 0, 7), (6, 3, 1)",
    "CREATE TABLE u (id INT, a INT, c INT)",
    "INSERT INTO u VALUES (1, 1, 10), (2, 1, 10), (3, 1, NULL), (4, 2, 7), (5, NULL, 1), (7, 3, 2)",
]
OWN = "FROM u WHERE u.a = t.a"
LATEST = f"(SELECT u.id {OWN} ORDER BY c DESC, u.id DESC LIMIT 1)"
BELOW = "(SELECT count(*) FROM u WHERE u.a < t.a)"
BETWEEN = "(SELECT count(*) FROM u w WHERE w.id > t.id AND w.id < u.id) = 2"


def for_each_row(*values):
    return [f"SELECT id, {value} FROM t" for value in values]


SAME_AS_DUCKDB = {
    "values": for_each_row(
        f"(SELECT c FROM u WHERE u.id = t.id), {LATEST}, {BELOW}, (SELECT b + 1)",
        "(SELECT sum(c + b) FROM u WHERE u.id <= t.id OR t.a IS NULL)",
        f"(SELECT DISTINCT u.a {OWN}), (SELECT u.id {OWN} ORDER BY -u.id LIMIT 1 OFFSET 1)",
        f"ARRAY(SELECT u.id {OWN} ORDER BY u.id DESC)",
        "(SELECT max(x) FROM (VALUES (t.a), (b), (2)) v (x)), (SELECT [t.a, b])",
    ),
    "empty groups": [
        *for_each_row(
            f"(SELECT count(*) {OWN} GROUP BY u.a), (SELECT count(*) {OWN} HAVING count(*) < 2)",
            f"(SELECT CASE WHEN max(c) > 7 THEN 'high' ELSE 'low' END {OWN})",
        ),
        f"SELECT id, (SELECT count(*) {OWN}) FROM t UNION SELECT id, (SELECT count(*) FROM u WHERE c = b) FROM t",
    ],
    "three values": [
        *for_each_row(
            f"b IN (SELECT c {OWN}), b NOT IN (SELECT c FROM u WHERE u.id > t.id)",
            f"b > ALL (SELECT c {OWN}), a < ANY (SELECT a FROM t)",
            "b IN (SELECT w.c FROM u LEFT JOIN u w ON w.id = u.id + 1 WHERE u.a = t.a)",
        ),
        "SELECT id FROM t WHERE a IN (SELECT w.a FROM u LEFT JOIN u w ON w.id = u.id + 1 WHERE u.a = t.id)",
        f"SELECT id FROM t WHERE a = ANY (SELECT u.a {OWN} AND u.a <> b)",
    ],
    "clauses": [
        f"SELECT {BELOW} AS n, sum({LATEST}) FROM t GROUP BY {BELOW}",
        f"SELECT a FROM t GROUP BY a HAVING count(*) < {BELOW}",
        f"SELECT a, (SELECT sum(b)) FROM t GROUP BY a HAVING EXISTS (SELECT 1 {OWN} AND c > min(t.b))",
        f"SELECT id, sum({BELOW}) OVER (ORDER BY id) AS s FROM t QUALIFY s > {LATEST}",
        f"SELECT id AS a FROM t ORDER BY {BELOW} DESC LIMIT 2",
        "SELECT id FROM t ORDER BY id LIMIT (SELECT max(a) FROM u)",
        f"SELECT * FROM t LEFT JOIN u w ON w.id = {LATEST}",
        f"SELECT * FROM t, u w WHERE w.id = {LATEST} AND b > 1",
    ],
    "lateral": [
        f"SELECT * FROM t LEFT JOIN LATERAL (SELECT rank() OVER (ORDER BY c) AS r {OWN}) l ON true WHERE id < 6",
        f"SELECT * FROM t, LATERAL (SELECT DISTINCT ON (c) u.id AS i {OWN} ORDER BY c, u.id DESC) l",
        f"SELECT * FROM t, LATERAL (SELECT c FROM u EXCEPT ALL SELECT b UNION ALL SELECT c {OWN}) l",
        f"SELECT l.a, (SELECT max(b) FROM (SELECT t.b UNION SELECT c {OWN})) FROM t, LATERAL (SELECT a) l",
        "SELECT (WITH w AS (SELECT b UNION SELECT 8) SELECT b FROM w ORDER BY b LIMIT 1) FROM t",
        "SELECT * FROM t, generate_series(1, t.a) g (n)",
        "SELECT (SELECT max(c) FROM u WHERE u.a < e.s.k) FROM (SELECT {'k': a} AS s FROM t) e",
    ],
    "names of outer columns": for_each_row(
        "(WITH w AS (SELECT t.a, u.a FROM u WHERE u.id = 7) SELECT w.a FROM w)",
        "(SELECT max(z.a) FROM (SELECT t.a, u.a FROM u UNION ALL SELECT 1, 9) z)",
        "(SELECT t.b UNION SELECT 6 ORDER BY b LIMIT 1)",
        "(WITH RECURSIVE r AS (SELECT t.a UNION SELECT a + 1 FROM r WHERE a < 4) SELECT sum(a) FROM r)",
        "(SELECT sum(x) FROM u, LATERAL (SELECT a AS x) l)",
    ),
    "forms of lateral": [
        f"SELECT id, n FROM t, (SELECT count(*) AS n {OWN}) l",
        "SELECT id, x FROM t, UNNEST((SELECT [t.a, b])) l (x)",
        "SELECT id, x FROM t FULL JOIN LATERAL (SELECT c AS x FROM u) l ON x = b",
    ],
    "nested": [
        *for_each_row(
            "(SELECT count(*) FROM u WHERE EXISTS (SELECT 1 FROM u w WHERE w.a = u.a AND w.c < t.b))",
            f"(SELECT sum({BELOW}) FROM u t WHERE c < b)",
            "(SELECT sum(x) FROM u, LATERAL (SELECT c + b AS x) l)",
            "(WITH RECURSIVE r (n) AS (SELECT t.a UNION ALL SELECT n + 1 FROM r WHERE n < b) SELECT sum(n) FROM r)",
        ),
        f"SELECT * FROM t, LATERAL (SELECT {BELOW} AS x) l, LATERAL (SELECT x + b AS y) m",
        "WITH RECURSIVE r (n) AS (SELECT 1 UNION ALL SELECT (SELECT min(id) FROM u WHERE id > n) FROM r WHERE n < 7) SELECT * FROM r",
    ],
}

# DuckDB refuses these, loses their empty groups, or evaluates them once for equal values.
ROWS = {
    f"SELECT sum(CASE WHEN a > 1 THEN (SELECT c {OWN}) END) FROM t": [[9]],
    f"SELECT (SELECT regr_count(c, c) {OWN}), EXISTS (SELECT 1 {OWN} GROUP BY ROLLUP (u.a)) FROM t WHERE a = 0": [[0, True]],
    f"SELECT sum(g), sum(n) FROM t, LATERAL (SELECT grouping(c) AS g, count(*) AS n {OWN} GROUP BY ROLLUP (c)) l": [[6, 16]],
    "SELECT sum((SELECT count(*) FROM u FULL JOIN u w ON w.id = u.id AND w.a = t.a)) FROM t": [[64]],
    f"SELECT count(*), count(t.id), count(u.id) FROM t FULL JOIN u ON {BETWEEN}": [[9, 6, 6]],
    f"SELECT (SELECT count(*) FROM (SELECT c {OWN} LIMIT t.id)) FROM t WHERE a = 1 ORDER BY id": [[1], [2]],
    "SELECT (a, b) IN (SELECT a, c FROM u WHERE u.id = t.id) FROM t WHERE id IN (1, 3, 4) ORDER BY id": [[True], [False], [None]],
    "SELECT l.* FROM t, LATERAL (SELECT t.*) l WHERE t.id = 2": [[2, 1, 5]],
    "SELECT l.* FROM t LEFT JOIN u USING (id) JOIN LATERAL (SELECT u.* EXCLUDE (a), t.*) l ON t.id = 6": [[None, None, 6, 3, 1]],
    "SELECT id FROM t WHERE EXISTS (SELECT t.* INTERSECT SELECT t.* FROM u t)": [[1]],
    "SELECT (0, 0) < ANY (SELECT 1, 0), (SELECT 1, 2) > ROW(1, 1), (-1, 2) IN (SELECT -1, 2), (1, 2) = (SELECT (1, 2))": [[True] * 4],
    "SELECT (a, b) = (SELECT a, c FROM u WHERE u.id = t.id) FROM t ORDER BY id": [[True], [False], [False], [None], [False], [None]],
    f"SELECT (b, id) >= ALL (SELECT c, u.id {OWN}) FROM t ORDER BY id": [[False], [False], [None], [True], [True], [False]],
    "SELECT sum(CASE WHEN a <> 0 THEN (SELECT 6 / a) END) FROM t": [[17]],
    "SELECT count(DISTINCT (SELECT random() + a)) FROM t": [[5]],
    "SELECT count(*) FROM (SELECT random() AS r FROM t) WHERE r = (SELECT r)": [[6]],
    """SELECT count(*) FROM (SELECT x::DOUBLE AS x FROM (VALUES ('0'), ('-0'), ('NaN'), (NULL)) v (x))
       WHERE (SELECT concat(x)) = concat(x)""": [[4]],
}
ERRORS = {
    f"SELECT (SELECT c {OWN}) FROM t": "more than one row",
    f"UPDATE t SET b = (SELECT c {OWN})": "more than one row",
    f"SELECT (a, b) < (SELECT a, c {OWN}) FROM t": "more than one row",
    "SELECT (a, b) < ANY (SELECT * FROM u) FROM t": "3 columns",
    "UPDATE t SET (a, b) = (SELECT * FROM u)": "as many columns",
    f"SELECT {BELOW} FROM t GROUP BY b": "GROUP BY",
    "SELECT (SELECT max(b) FROM u) FROM t": "name their table",
    f"SELECT 1 FROM t FULL JOIN LATERAL {LATEST} l ON true": "FULL",
}
WRITES = [
    f"UPDATE t SET b = {LATEST} WHERE id > {BELOW}",
    "INSERT INTO t VALUES ((SELECT max(id) + 1 FROM t), 2, NULL), (9, 9, 9)",
    "DELETE FROM t WHERE id > (SELECT id FROM t o WHERE o.a = t.a ORDER BY id LIMIT 1)",
    f"""MERGE INTO t USING u s ON t.id = s.id WHEN MATCHED AND {BELOW} > 0 THEN UPDATE SET b = (SELECT min(c) + t.id {OWN})
        WHEN NOT MATCHED THEN INSERT VALUES (s.id, (SELECT c FROM u WHERE u.id = s.a), 0)""",
]


def with_tables(query):
    namespace, model = query.namespace(), duckdb.connect(config={"threads": 1})
    for text in SETUP:
        query.sql(text, schema=namespace)
        model.execute(text)
    return namespace, model


@pytest.fixture(scope="module")
def shared(query):
    """A namespace and a DuckDB with the tables of `SETUP`, which no test changes."""
    return with_tables(query)


def difference(query, namespace, model, text):
    try:
        rows = oracle.typed_rows(query, text, schema=namespace)
    except QueryFailed as error:
        return str(error)
    return oracle.difference(oracle.in_order(rows), oracle.in_order(model.execute(text).fetchall()))


@pytest.mark.sample("values", "lateral", "nested")
@pytest.mark.parametrize("subject", SAME_AS_DUCKDB)
def test_subqueries_agree_with_duckdb(query, shared, subject):
    wrong = [f"{text}: {problem}" for text in SAME_AS_DUCKDB[subject] if (problem := difference(query, *shared, text))]
    assert not wrong, "\n".join(wrong)


@pytest.mark.parametrize("text", ROWS)
def test_a_subquery_acts_as_if_it_ran_for_each_row(query, shared, text):
    assert query.sql(text, schema=shared[0]) == ROWS[text]


@pytest.mark.parametrize("text", ERRORS)
def test_an_invalid_subquery_fails_with_advice(query, shared, text):
    with pytest.raises(QueryFailed, match=ERRORS[text]):
        query.sql(text, schema=shared[0])


def test_writes_take_subqueries(query):
    namespace, model = with_tables(query)
    for text in WRITES:
        query.sql(text, schema=namespace)
        model.execute(text)
        assert difference(query, namespace, model, "SELECT * FROM t") is None, text


def test_a_subquery_sets_several_columns_from_one_row(query):
    namespace, _ = with_tables(query)
    for text in [
        f"UPDATE t SET (b, a) = (SELECT c, u.id {OWN} ORDER BY u.id LIMIT 1), id = -id WHERE id IN (3, 5)",
        f"""MERGE INTO t USING (VALUES (1), (6)) s (k) ON id = k WHEN MATCHED AND k = 6 THEN UPDATE SET (a, b) = (SELECT c, k {OWN})
            WHEN MATCHED THEN UPDATE SET (a, b) = (SELECT r, r FROM (SELECT random() * 1e9 + k AS r))""",
    ]:
        query.sql(text, schema=namespace)
    empty, found, drawn, *_, merged = query.sql("SELECT * FROM t ORDER BY id", schema=namespace)
    assert [empty, found, merged] == [[-5, None, None], [-3, 4, 7], [6, 2, 6]]
    assert drawn[1] == drawn[2] > 0


def test_the_wildcard_of_a_changed_table_has_only_its_columns(query, shared):
    text = "DELETE FROM t WHERE EXISTS (SELECT t.* FROM u EXCEPT SELECT * FROM t o)"
    assert query.sql(text, schema=shared[0])[0][0] == 0


def test_simple_subqueries_need_no_domain(query, shared):
    def has_domain(condition):
        return "domain_key" in str(query.sql(f"EXPLAIN SELECT id FROM t WHERE {condition}", schema=shared[0]))

    assert has_domain(f"b > {BELOW}")
    assert not has_domain(f"b > (SELECT 0.2 * avg(c) {OWN}) AND NOT EXISTS (SELECT * {OWN} AND c <> b) AND b IN (SELECT c {OWN})")
    assert not has_domain("(SELECT count(*) FROM u WHERE (u.a = t.a AND c = 1) OR (u.a = t.a AND u.id = 2)) > 0")
