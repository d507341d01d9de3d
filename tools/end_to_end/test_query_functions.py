"""PostgreSQL's patterns, ordered-set aggregates, `age`, `format`, `width_bucket` and JSON building, compared with PostgreSQL."""

import json

import psycopg
import pytest

from lakehouse import oracle
from lakehouse.postgres import Site


def values(name, kind, *items):
    """A table with one column, which has the items and a null."""
    rows = ", ".join("('{}')".format(str(item).replace("'", "''")) for item in items)
    return f"(SELECT CAST(c AS {kind}) AS {name} FROM (VALUES {rows}, (NULL)) v (c)) {name}_values"


def patterns(text):
    return values("p", "VARCHAR", *text.split("|"))


TIMES = ["2024-02-29 13:05:09.012345", "2021-01-03", "0099-12-31 12:00:00", "9999-05-22 23:59:59.999999", "2000-03-11 01:00:00"]
TIME_PATTERNS = patterns(
    'YYYY-MM-DD"T"HH24:MI:SS.US|yyyymmdd|FMDay, FMDDth FMMonth YY|DAY Dy dy MONTH Mon mon|HH12:MI am P.M. FMHH|IYYY-IW-ID IDDD IY|'
    'CC "Q"Q WW W D DDD J DDTH|SSSS MS FF1 FF5 FMMS|Y YYY FMYYYY BC a.d.|TZ OF TZH:TZM|YYYY年 \\"|'
)
NUMBERS = [0, 1, -1, 0.1, -0.5, 12.345, 99.996, -1234.5, 1234567.891]
NUMBER_PATTERNS = patterns("999|000|9,999.99|FM9,999,990.00|FM9999.99|FM90.09|S9999D9|9G999S|9999MI|FM9999MI|$9099.00|FM$9,999|990.0%")
PARSED = """(VALUES ('31.01.2024', 'DD.MM.YYYY'), ('20240229', 'YYYYMMDD'), (' 2024/1/5', 'YYYY-MM-DD'), ('5 mar 69', 'DD Mon YY'),
    ('700101', 'YYMMDD'), ('Monday, June 3rd 2024', 'Day, Month DDth YYYY'), ('2024-05', 'YYYY-MM'), ('2024 366', 'YYYY DDD'),
    ('2020-53-7', 'IYYY-IW-ID'), ('2460341', 'J'), ('2024-01-31 10:00', 'YYYY-MM-DD'), ('2024-01-31', 'YYYY-MM-DD HH24:MI'),
    ('1/2/2024 12:30 AM', 'MM/DD/YYYY HH:MI PM'), ('9999-12-31T01:02:03.4', 'YYYY-MM-DD"T"HH24:MI:SS.MS'),
    ('2024-01-31 23:00 -03:30', 'YYYY-MM-DD HH24:MI TZH:TZM'), (NULL, 'YYYY'), ('1', NULL)) v (s, p)"""
ROWS = """(VALUES (1, 1, 2.50, 'b'), (2, 1, 1.25, 'a"'), (3, 1, 2.50, NULL), (4, 1, NULL, 'c'), (5, 2, 7.00, 'z'), (6, 2, 3.00, 'y'),
    (7, 3, NULL, NULL)) t (id, g, x, s)"""
SAME = [
    *(f"SELECT p, to_char(t, p) FROM {values('t', kind, *TIMES)}, {TIME_PATTERNS}" for kind in ("TIMESTAMP", "TIMESTAMPTZ", "DATE")),
    f"SELECT p, n, to_char(n, p) FROM {values('n', 'DECIMAL(12, 3)', *NUMBERS)}, {NUMBER_PATTERNS}",
    """SELECT to_char(CAST(2.26 AS DOUBLE PRECISION), '0.0'), to_char(7, 'fm000'), to_char(TIME '13:05:00', 'HH:MI AM'),
        to_char(INTERVAL '14 months 3 days 36 hours', 'YY MM DD HH24'),
        to_char(TIMESTAMP '2024-01-03 01:02:03' - TIMESTAMP '2024-01-01', 'DD HH24:MI:SS'), to_date('1.2.2024', 'DD.MM.YYYY')""",
    f"SELECT s, to_date(s, p), to_timestamp(s, p) FROM {PARSED}",
    f"""SELECT a, b, to_char(age(a, b), 'FMYYYY FMMM FMDD SSSS'), CAST(extract(year FROM age(a, b)) AS INT)
        FROM {values("a", "TIMESTAMP", *TIMES)}, {values("b", "TIMESTAMP", *TIMES)}""",
    *(
        f"SELECT n, width_bucket(n, 0, 1, 100), width_bucket(n, 100, -1, 7) FROM {values('n', kind, 0.29, *NUMBERS)}"
        for kind in ("DECIMAL(12, 3)", "DOUBLE PRECISION")
    ),
    f"""SELECT format(p, s, 1.50) FROM {values("s", "VARCHAR", "it's", "b")}, {patterns("%s %s%%|%2$s %1$L %s|%6s.%-6s.|{%s}|none")}""",
    "SELECT format('%I %I %I', 'a_1', 'A\"b', 'order')",
    f"""SELECT g, mode() WITHIN GROUP (ORDER BY x), mode() WITHIN GROUP (ORDER BY s DESC), CAST(variance(id) AS DOUBLE PRECISION),
        percentile_disc(0.5) WITHIN GROUP (ORDER BY x), percentile_disc(0.5) WITHIN GROUP (ORDER BY x DESC),
        percentile_disc(ARRAY[0, 0.34, 1]) WITHIN GROUP (ORDER BY s) FILTER (WHERE id > 1) FROM {ROWS} GROUP BY ROLLUP (g)""",
    f"SELECT mode() WITHIN GROUP (ORDER BY x), percentile_disc(1) WITHIN GROUP (ORDER BY s) FROM {ROWS} WHERE id < 0",
]
DOCUMENTS = [
    f"SELECT json_build_object('s', s, id, x, 'in', json_build_array(g, NULL, ARRAY[id], '[1]', json_build_object())) FROM {ROWS}",
    """SELECT json_build_array(CAST('{"a": [1]}' AS JSON) -> 'a', CAST('{"a": "1"}' AS JSON) ->> 'a', to_json(DATE '2024-01-31'), true)""",
    f"SELECT json_agg(s ORDER BY id DESC) FROM {ROWS} GROUP BY g",
    f"SELECT array_to_json(array_agg(json_build_array(s) ORDER BY id)) FROM {ROWS}",
    f"SELECT json_object_agg(s, json_build_array(x)) FILTER (WHERE s IS NOT NULL) FROM {ROWS} GROUP BY g",
    f"SELECT json_agg(json_build_array(id)) OVER (PARTITION BY g ORDER BY id) FROM {ROWS}",
    f"SELECT json_build_array((SELECT json_agg(id ORDER BY id) FROM {ROWS}), CAST(json_build_array(1) AS VARCHAR))",
    f"""WITH a AS (SELECT g, coalesce(json_agg(json_build_object('id', id) ORDER BY id) FILTER (WHERE x > 0), '[]') AS items
        FROM {ROWS} GROUP BY g) SELECT json_agg(json_build_object('g', g, 'items', items) ORDER BY g) FROM a""",
    f"SELECT json_agg(j ORDER BY id) FROM (SELECT id, CASE WHEN x > 2 THEN json_build_array(id) END AS j FROM {ROWS}) u",
    f"SELECT json_agg(j ORDER BY id) FROM (SELECT id, json_build_array(s) AS j FROM {ROWS} UNION ALL SELECT 0, json_build_array()) u",
]
OWN = {
    "to_char(DATE '2024-01-31', '%d.%m.%Y')": "31.01.2024",
    "to_char(to_date(s, p), p)": "2024|31|01",
    "to_char(to_timestamp(s, p), 'MM')": "01",
    "date_format(DATE '2024-01-31', '%Y')": "2024",
    "to_char(TIMESTAMPTZ '2024-01-31 23:00:00Z' AT TIME ZONE 'Asia/Kolkata', 'DD HH24:MI')": "01 04:30",
    "format('{} is {}% {{}}', 'a', 5)": "a is 5% {}",
    "to_char(age(current_date), 'DD')": "00",
    "(SELECT [mode(n % 4), quantile_disc(n, 0.5)] FROM range(5) r(n))": [0, 2],
    "(SELECT json_group_array(json_object('n', n)) FROM range(1) r(n))": '[{"n":0}]',
}
REFUSED = {
    "to_char(now(), 'yyyy-MM-dd HH:mm')": "HH24:MI",
    "to_char(now(), 'dd MMMM')": "at 'MMMM'",
    "to_char(now(), 'RM')": "not supported",
    "to_char(TIME '10:00:00', 'Mon')": "needs a date",
    "to_char(1, '9.9EEEE')": "not supported",
    "to_date('2023-02-29', 'YYYY-MM-DD')": "is not a date",
    "to_date('2023', 'YYYY-MM-DD')": "is not a date",
    "to_date('2023 2', 'YYYY Q')": "only by to_char",
    "to_date('2023 2', 'YYYY IW')": "both IW and YYYY",
    "to_timestamp('2023 13', 'YYYY HH')": "is not a date",
    "format('%d', 1)": "does not support",
    "format('{:.2f}', 1)": "does not support",
    "format('%s %s', 1)": "too few",
    "width_bucket(1, 2, 2, 3)": "different",
    "width_bucket(1, 0, 2, 0)": "0 buckets",
    "percentile_disc(2) WITHIN GROUP (ORDER BY 1)": "from 0 to 1",
    "mode(1) OVER ()": "not a window function",
    "json_object('a')": "keys and values",
    "json_object(NULL, 1)": "must not be null",
}


@pytest.fixture(scope="module")
def postgres():
    with Site() as site, psycopg.connect(site.create().start().connection, autocommit=True, client_encoding="utf8") as connection:
        connection.execute("SET TIME ZONE 'UTC'")
        yield connection


def test_functions_agree_with_postgres(query, postgres):
    for text in SAME:
        ours, theirs = oracle.typed_rows(query, text), postgres.execute(text).fetchall()
        assert oracle.difference(oracle.in_order(ours), oracle.in_order(theirs)) is None, text


def test_built_json_agrees_with_postgres(query, postgres):
    for text in DOCUMENTS:
        ours = [json.dumps(json.loads(built or "null"), sort_keys=True) for [built] in query.sql(text)]
        assert sorted(ours) == sorted(json.dumps(built, sort_keys=True) for [built] in postgres.execute(text)), text


def test_strftime_patterns_and_the_forms_of_duckdb_work_too(query):
    [row] = query.sql(f"SELECT {', '.join(OWN)} FROM (VALUES ('2024|31|01', '%Y|%d|%m')) v (s, p)")
    assert dict(zip(OWN, row, strict=True)) == OWN


def test_unsupported_patterns_and_bad_arguments_are_refused(query):
    for text, part in REFUSED.items():
        response = query.request("POST", "/v1/query", {"sql": f"SELECT {text}"})
        assert response.status == 400 and part in response.json()["message"], (text, response.body)
