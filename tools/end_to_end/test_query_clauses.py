"""Every clause takes effect or is refused, a WITH query has one result, and a result can name its columns freely."""

import json

import duckdb
import pytest

from lakehouse import oracle
from lakehouse.query import QueryFailed

SETUP = [
    "CREATE TABLE t AS SELECT * FROM (VALUES (1, 1, 'x'), (2, 1, 'y'), (3, 2, NULL), (4, NULL, 'x')) v(id, n, s)",
    "CREATE TABLE u AS SELECT * FROM (VALUES (10, 1), (30, 3), (50, 5)) v(m, id)",
]
TOTALS = "(SELECT n, max(s) AS s, sum(id) AS total FROM t GROUP BY n) g"
DRAWN = "WITH w AS (SELECT i, random() AS r FROM range(200) v(i))"
HALVES = "SELECT count(*), count(DISTINCT i) FROM (SELECT i FROM {0} WHERE r < 0.5 UNION ALL SELECT i FROM {0} WHERE r >= 0.5)"

SAME_AS_DUCKDB = {
    "grouping": [
        *(f"SELECT n, s, sum(total) FROM {TOTALS} GROUP BY {keys}" for keys in ["n, ROLLUP (s)", "CUBE (2), 1", "(n), ROLLUP (n, s)"]),
        "SELECT m, count(*) FROM (SELECT max(n) AS m FROM t) GROUP BY ROLLUP (m)",
        "SELECT n, s, count(*) FROM t GROUP BY (n, s), GROUPING SETS ((n), (s), ())",
        "SELECT n, s, id, grouping(n, s, id) FROM t GROUP BY CUBE ((n, s), id)",
        "SELECT n, s, count(*) FROM t GROUP BY GROUPING SETS (ROLLUP (n, s), (n))",
        "SELECT n + 1 AS k, s, count(*) FROM t GROUP BY k, ROLLUP (s)",
        "SELECT n, s FROM t GROUP BY (n, s)",
        "SELECT count(*) FROM t WHERE id > 9 GROUP BY ()",
        f"SELECT n, sum(total) FROM (SELECT * FROM {TOTALS} UNION ALL SELECT 1, 'z', 9) GROUP BY n",
        "SELECT DISTINCT CASE WHEN n <> coalesce(CAST(id AS INT), 2) THEN n ELSE 1 END FROM t",
        "SELECT DISTINCT ON (1) n FROM t",
        "SELECT DISTINCT ON (2) * FROM t ORDER BY 2, id",
        "SELECT * FROM u GROUP BY 1, ROLLUP (id)",
    ],
    "calls": [
        "SELECT any_value(s ORDER BY n DESC, id DESC), any_value(s ORDER BY id) FROM t",
        "SELECT n, any_value(id ORDER BY s DESC) FROM t GROUP BY n",
        "SELECT id, lag(s, 0 IGNORE NULLS) OVER w, lead(n, 1 - 1, 7 IGNORE NULLS) OVER w FROM t WINDOW w AS (ORDER BY id)",
        "SELECT lag(id, NULL) OVER (ORDER BY id) FROM t",
    ],
    "with": [
        "SELECT (WITH w AS (SELECT id + random() AS r) SELECT max(x.r - y.r) FROM w x, w y) FROM t",
        f"{DRAWN} {HALVES.format('w')}",
        f"{DRAWN}, z AS (SELECT * FROM w) {HALVES.format('z')}",
        f"{DRAWN} SELECT * FROM (WITH z AS MATERIALIZED (SELECT * FROM w) {HALVES.format('z')})",
        f"{DRAWN} SELECT count(*) FROM w WHERE r = (SELECT max(r) FROM w)",
        "WITH w AS (SELECT random() + (SELECT max(i) FROM range(300000) v(i)) AS r) SELECT (SELECT r FROM w) = (SELECT max(r) FROM w)",
        "WITH w AS MATERIALIZED (SELECT 0.5 AS v UNION ALL SELECT 1e-20) SELECT count(*) FROM w WHERE v > 0.0",
        "WITH w (k) AS (SELECT uuid() FROM t) SELECT count(*) FROM w x JOIN w y USING (k)",
        "WITH w AS (SELECT id, random() r FROM t, unnest([id, n])) SELECT count(*) FROM w x JOIN w y USING (r)",
        """WITH w AS MATERIALIZED (SELECT i FROM range(200) v(i) ORDER BY random())
           SELECT count(DISTINCT i), sum(i * k) > 4950 FROM ((SELECT i, 1 k FROM w LIMIT 100) UNION ALL (SELECT i, 0 FROM w OFFSET 100))""",
        "WITH w (k) AS MATERIALIZED (SELECT s FROM t ORDER BY id DESC LIMIT 3) SELECT * FROM w LIMIT 2",
        "WITH w AS NOT MATERIALIZED (SELECT 1) SELECT k FROM w AS materialized (k)",
    ],
    "names": [
        "SELECT t.*, m FROM t JOIN u ON t.id = u.id",
        "SELECT u.*, T.* EXCLUDE (s) REPLACE (-n AS n), * FROM t JOIN u ON t.id = u.id",
        "SELECT id, *, -id AS id FROM t ORDER BY id LIMIT 2",
        "SELECT 1 AS a, 2 AS a, 3 AS A UNION SELECT id, id, t.id FROM t",
        "SELECT id, +id, id + 1, t.id + 1, count(n), count(ALL n) FROM t GROUP BY id",
        "SELECT DISTINCT t.id, u.id FROM t, u ORDER BY u.id DESC, t.id LIMIT 2",
        "SELECT t.id, u.id, count(*) FROM t, u GROUP BY t.id, u.id ORDER BY -u.id, t.id LIMIT 2",
        "SELECT t.id, u.id FROM t, u EXCEPT SELECT 1, 3 EXCEPT SELECT u.id, t.id FROM t, u WHERE n = 2",
        "SELECT a, * FROM (SELECT 1 AS a, 2 AS a) v",
        "SELECT -t.id AS id FROM t ORDER BY t.id LIMIT 2",
        "SELECT -t.id AS n FROM t ORDER BY t.n + 1, n LIMIT 1",
        "SELECT s, sum(id) AS id FROM t GROUP BY s HAVING id > 2 AND min(id) < 3",
        "SELECT count(*) AS n FROM t GROUP BY n HAVING n = 1",
    ],
    "using": [
        *(f"SELECT *, id, t.id, u.* FROM t {kind} JOIN u USING (id)" for kind in ["INNER", "LEFT", "RIGHT", "FULL"]),
        "SELECT * FROM t LEFT JOIN u USING (id) WHERE u.id IS NULL",
        "SELECT v.id FROM (SELECT u.id FROM t NATURAL FULL JOIN u ORDER BY id DESC LIMIT 3) v",
        "SELECT id, count(u.id) FROM t FULL JOIN u USING (id) GROUP BY id",
        "SELECT count(*) FROM t FULL JOIN u USING (id) FULL JOIN u v USING (id)",
        "SELECT * FROM t FULL JOIN u USING (id) JOIN t v ON v.n = u.id",
        "SELECT id, (SELECT max(u.id) FROM u), (SELECT count(*) FROM t v WHERE v.n = u.id) FROM t FULL JOIN u USING (id)",
        "SELECT k, b.k FROM t, unnest([n]) a(k) JOIN (SELECT 1 AS k) b USING (k)",
        "SELECT * FROM (t FULL JOIN u USING (id)) j",
        "SELECT * FROM (SELECT id + 1 AS k, s FROM t) FULL JOIN (SELECT id + 1 AS k, m FROM u) USING (k)",
        "SELECT t.s FROM t JOIN (SELECT id FROM t WHERE n = 1) USING (id)",
    ],
}

# Queries that DuckDB refuses or reads differently, and their rows.
BEYOND_DUCKDB = {
    "SELECT u.id FROM (SELECT t.id, u.id FROM t, u WHERE n = 2 AND m = 50)": [[5]],
    'SELECT z.id, z."id:1" FROM (SELECT t.id, u.id FROM t, u WHERE n = 2 AND m = 50) z': [[3, 5]],
    'WITH z AS (SELECT t.*, u.* FROM t, u) SELECT "id:1" FROM z WHERE n = 2 AND m = 50': [[5]],
    "SELECT z.id FROM t, LATERAL (SELECT t.id, u.id FROM u WHERE m = 50) z WHERE n = 2": [[3]],
    "SELECT max(v.k) FROM t, LATERAL range(3) v(k VARCHAR)": [["2"]],
    "SELECT j.a, c FROM (u JOIN u v ON u.m = v.m + 40) j(a VARCHAR, b, c BIGINT, d)": [["50", 10]],
    "SELECT trim('aba', 'a', 'c'), trim('abc', 'a', 'c')": [["b", "b"]],
    "SELECT n IS NULL isnull, count(n) notnull FROM t GROUP BY 1 ORDER BY 1": [[False, 3], [True, 0]],
    "SELECT sum(n) isnull, sum(n) / count(n) NOTNULL, max(id) AS isnull FROM t WHERE n + 1 ISNULL AND NOT id ISNULL": [[True, False, 4]],
    "SELECT t.id, u.id FROM t, u WHERE n = 2 AND m = 50 UNION SELECT 8, 9 ORDER BY 1": [[3, 5], [8, 9]],
    "SELECT k FROM (SELECT [[1], []] AS l) v LEFT JOIN LATERAL (SELECT unnest(unnest(v.l)) AS k) z ON true": [[1]],
    "SELECT n + 1 AS n FROM t GROUP BY 1 HAVING n + 1 = 2": [[2]],
    "SELECT count(t.*), count(*) FROM t LEFT JOIN u ON false": [[4, 4]],
    "SELECT array_agg(DISTINCT n ORDER BY 1 DESC) FROM t WHERE id < 4": [[[2, 1]]],
    "SELECT sum(n) IGNORE NULLS OVER (ORDER BY id) FROM t ORDER BY id": [[1], [2], [4], [4]],
    "SELECT * FROM unnest([1]) v(k VARCHAR)": [["1"]],
    "WITH w (k VARCHAR, j) AS (SELECT 1, 2) SELECT * FROM w": [["1", 2]],
    "WITH RECURSIVE w (k INT) AS (SELECT 1 UNION ALL SELECT k + 1 FROM w WHERE k < 3) SELECT sum(k) FROM w": [[6]],
    "WITH RECURSIVE w (k) AS (SELECT 1 UNION ALL SELECT k + 1 FROM w WHERE k < 9 ORDER BY 1 DESC LIMIT 2) SELECT sum(k) FROM w": [[17]],
    "WITH RECURSIVE w AS (SELECT 1 k UNION BY NAME SELECT k + 1 k FROM w WHERE k < 3) SELECT sum(k) FROM w": [[6]],
    "SELECT count(*) FROM t, LATERAL generate_series(start => 1, stop => 2)": [[8]],
    "SELECT u.id, count(*) FROM t JOIN u USING (id) GROUP BY id ORDER BY 1": [[1, 1], [3, 1]],
}

# A query, and a part of its error.
REFUSED = {
    "SELECT n, s FROM t GROUP BY n, s GROUPING SETS ((n), (s))": "GROUPING SETS",
    "SELECT n FROM t GROUP BY ROLLUP (n, 2)": "position",
    "SELECT array_agg(s ORDER BY 2) FROM t": "position",
    "SELECT nth_value(DISTINCT n, 2 ORDER BY n) FROM t": "DISTINCT",
    "SELECT approx_percentile_cont(DISTINCT n, 0.5) FROM t": "DISTINCT",
    "SELECT lag(DISTINCT n) OVER (ORDER BY id) FROM t": "DISTINCT",
    "SELECT first_value(n) FILTER (WHERE id > 2) OVER (ORDER BY id) FROM t": "FILTER",
    "SELECT any_value(n) RESPECT NULLS OVER () FROM t": "RESPECT NULLS",
    "SELECT unnest(DISTINCT [1, 1])": "DISTINCT",
    "SELECT list_transform([1], v -> v) FILTER (WHERE false)": "FILTER",
    "SELECT count(v.*) FROM t LEFT JOIN u v ON false": "name a column",
    "SELECT * REPLACE (1 AS nothing) FROM t": "REPLACE",
    "SELECT u.* FROM t": "no table",
    "SELECT id AS a, n AS a FROM t ORDER BY a": "ambiguous",
    "SELECT * FROM t, LATERAL range(stop => 3, start => 1)": "named argument",
    "SELECT (SELECT count(t.*) FROM t RIGHT JOIN u ON false) FROM t": "name a column",
    "WITH RECURSIVE w AS (SELECT 1 a, 2 b UNION BY NAME SELECT b, a FROM w) SELECT * FROM w": "BY NAME",
    "CREATE TABLE twice AS SELECT id, * FROM t": "two columns",
}


@pytest.fixture(scope="module")
def namespace(query):
    name = query.namespace()
    for text in SETUP:
        query.sql(text, schema=name)
    return name


@pytest.mark.sample("grouping")
@pytest.mark.parametrize("subject", SAME_AS_DUCKDB)
def test_rows_agree_with_duckdb(query, namespace, subject):
    peer, wrong = duckdb.connect(config={"threads": 1}), {}
    peer.execute(";".join(SETUP))
    for text in SAME_AS_DUCKDB[subject]:
        try:
            rows = oracle.in_order(oracle.typed_rows(query, text, schema=namespace))
            wrong[text] = oracle.difference(rows, oracle.in_order(peer.execute(text).fetchall()))
        except QueryFailed as error:
            wrong[text] = str(error)
    assert not any(wrong.values()), "\n".join(f"{text}: {problem}" for text, problem in wrong.items() if problem)


def test_a_clause_that_would_have_no_effect_is_refused(query, namespace):
    wrong = []
    for text, part in REFUSED.items():
        response = query.request("POST", "/v1/query", {"sql": text, "schema": namespace})
        if response.status != 400 or part not in response.json()["message"]:
            wrong.append(f"{text}: {response.status} {response.body[:150]}")
    assert not wrong, "\n".join(wrong)


@pytest.mark.parametrize("text", BEYOND_DUCKDB)
def test_clauses_of_other_engines_take_effect(query, namespace, text):
    assert query.sql(text, schema=namespace) == BEYOND_DUCKDB[text]


def test_a_write_reads_the_own_keys_of_its_joins(query, namespace):
    joined = "t LEFT JOIN u USING (id)"
    for text, rows in [
        ("CREATE TABLE changed AS SELECT id AS k, n AS v FROM t WHERE id < 4", [[1, 1], [2, 1], [3, 2]]),
        (f"UPDATE changed SET v = u.id FROM {joined} WHERE k = id", [[1, 1], [2, None], [3, 3]]),
        (f"MERGE INTO changed USING ({joined}) ON k = u.id WHEN MATCHED AND u.id > 1 THEN UPDATE SET v = -u.id", [[1, 1], [2, None], [3, -3]]),
        (f"DELETE FROM changed USING {joined} WHERE k = t.id AND u.id IS NULL", [[1, 1], [3, -3]]),
    ]:
        query.sql(text, schema=namespace)
        assert query.sql("SELECT * FROM changed ORDER BY k", schema=namespace) == rows, text


def test_a_union_keeps_its_limit_beside_recursive_queries(query):
    assert query.sql("WITH RECURSIVE w AS (SELECT 1 UNION SELECT 9 ORDER BY 1 DESC LIMIT 1) SELECT * FROM w") == [[9]]


def test_a_plus_sign_leaves_text_as_it_is(query, namespace):
    assert query.sql("SELECT + + s, + NULL FROM t WHERE + id = + 1", schema=namespace) == [["x", None]]


def test_every_format_keeps_all_columns_of_a_repeated_name(query, namespace):
    text = f"SELECT 7 AS id, {namespace}.u.*, 8 AS id_2, 9 AS id FROM u WHERE m = 10"
    names, row = ["id", "m", "id", "id_2", "id"], [7, 10, 1, 8, 9]

    def body(accept):
        return query.request("POST", "/v1/query", {"sql": text, "schema": namespace}, {"Accept": accept}).checked().body

    result, table = json.loads(body("application/json")), oracle.arrow_result(query, text, schema=namespace)
    assert ([column["name"] for column in result["columns"]], result["rows"]) == (names, [row])
    assert (table.column_names, oracle.rows_of(table)) == (names, [tuple(row)])
    assert body("text/csv").split() == [b"id,m,id,id_2,id", b"7,10,1,8,9"]
    assert json.loads(body("application/x-ndjson")) == {"id": 7, "m": 10, "id_3": 1, "id_2": 8, "id_4": 9}
