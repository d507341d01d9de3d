"""Intervals, far dates, names that collide, subqueries in aggregates, `UNNEST` in joins, and other engines' functions."""

import functools
import hashlib

import duckdb
import pytest

from lakehouse import oracle
from lakehouse.query import QueryFailed

SETUP = [
    "CREATE TABLE t (id BIGINT, amount DECIMAL(9, 2), seen TIMESTAMP, tags BIGINT[], doc VARCHAR)",
    """INSERT INTO t VALUES (1, 1.20, '2024-01-01 08:00:00', [1, 2], '{"a": {"b": "x"}, "n": [1, 2]}'),
        (2, 9.40, '2024-06-01 00:00:00', [], '{"a": null}'), (3, 1.40, '2024-06-29 18:00:00', NULL, NULL),
        (20, 1.00, '9999-12-31 00:00:00', [3, NULL, 3], '[7]')""",
]
LENGTHS = """(VALUES (1, INTERVAL '1 day'), (2, INTERVAL '24 hours'), (3, INTERVAL '36 hours'), (4, INTERVAL '1 month'),
    (5, INTERVAL '45 days'), (6, INTERVAL '-2 hours'), (7, NULL)) v (id, length)"""
PRICES = "(VALUES (1, 100.00), (1, 200.00), (1, 300.00), (1, 400.00), (2, NULL)) v (g, x)"
ORDERS = "(SELECT [{'sku': doc, 'n': id}] AS items, {'l': tags} AS s FROM t) e"
START = "TIMESTAMP '2024-02-01'"

SAME_AS_DUCKDB = {
    "intervals": [
        "SELECT id FROM t WHERE TIMESTAMP '2024-06-30' - seen BETWEEN INTERVAL '1 day' AND INTERVAL '2 months'",
        f"SELECT {START} + min(length), {START} + max(length), count(DISTINCT length) FROM {LENGTHS}",
        f"SELECT {START} + length, count(*) FROM {LENGTHS} GROUP BY length HAVING length > INTERVAL '1 hour'",
        f"SELECT {START} + length, grouping(length), count(*) FROM {LENGTHS} GROUP BY ROLLUP (length, id > 9)",
        f"SELECT id FROM (SELECT DISTINCT ON (length) id FROM {LENGTHS} ORDER BY length, id DESC)",
        f"SELECT id FROM {LENGTHS} WHERE length >= ALL (SELECT length FROM {LENGTHS} WHERE id < 5)",
        f"SELECT id FROM {LENGTHS} WHERE [length] = [INTERVAL '1 day'] OR {{'k': length}} = {{'k': INTERVAL '30 days'}}",
        f"SELECT id FROM t WHERE EXISTS (SELECT 1 FROM {LENGTHS} WHERE length > seen - {START})",
        f"SELECT count(*) FROM (SELECT length FROM {LENGTHS} EXCEPT ALL SELECT INTERVAL '720 hours')",
        f"SELECT {START} + INTERVAL (id) DAY, {START} + 1.5 * INTERVAL '1 day', extract(hour FROM seen - {START}) FROM t",
    ],
    "casts that fail": [
        "SELECT TRY_CAST(id * 100 AS DECIMAL(4, 1)) = 0.0, TRY_CAST(amount * 2 AS DECIMAL(3, 2)) IN (2.40, 2.80) FROM t",
        "SELECT id FROM t WHERE TRY_CAST(id AS DECIMAL(2, 1)) > 2.0",
    ],
    "far dates": [
        "SELECT id FROM (SELECT id, CAST(seen AS DATE) AS day FROM t ORDER BY id LIMIT 9) WHERE day - DATE '2024-06-01' > 5",
        "SELECT id FROM t WHERE seen = '9999-12-31 00:00:00' AND seen > current_date AND seen IN (SELECT DATE '9999-12-31')",
        "SELECT id FROM t WHERE DATE '2024-06-01' BETWEEN DATE '2020-01-01' AND seen",
        "SELECT seen FROM t UNION SELECT DATE '0001-01-01'",
        "SELECT * FROM (VALUES (DATE '9999-12-31'), (NULL), (TIMESTAMP '0001-01-01 12:00:00'))",
        "SELECT id FROM t WHERE date_trunc('month', seen) = '9999-12-01' OR date_trunc('week', seen) = DATE '2024-01-01'",
        "SELECT strptime('31.12.9999 23:59:59.25', '%d.%m.%Y %H:%M:%S.%f'), strptime('0001-03', '%Y-%m')",
    ],
    "operators": ["SELECT 'k' || id % 3, id + 1 || '!', 'a' || 2 * id - 1 || 'b', doc ->> 'a' || '' = 'x' FROM t WHERE id > 1"],
    "null lists": ["SELECT id, list_has_any(tags, CAST([] AS BIGINT[])), list_has_any([2], tags) FROM t"],
    "names": [
        "SELECT id, sum(amount) AS amount FROM t GROUP BY id ORDER BY sum(amount) DESC LIMIT 2",
        "SELECT id, count(*) AS amount FROM t GROUP BY id ORDER BY max(amount) - min(AMOUNT) / 2 LIMIT 1",
        "SELECT id, sum(amount) AS amount FROM (SELECT id, amount * 2 AS amount FROM t) GROUP BY id HAVING sum(amount) > 2.5",
        "SELECT sum(amount * (id - 1)), sum(amount * id - 1), sum(id - (id - 1)), sum(id - id - 1) FROM t",
        "SELECT count(*) OVER (PARTITION BY CAST(amount AS INT)), count(*) OVER (PARTITION BY amount) FROM t",
        "SELECT rank() OVER (ORDER BY CAST(amount AS INT)), rank() OVER (ORDER BY amount) FROM t",
        "SELECT count(*) FILTER (WHERE id IN (SELECT 1)), count(*) FILTER (WHERE id IN (SELECT 9)) FROM t",
        "SELECT first_value(id ORDER BY CAST(amount AS INT), id), first_value(id ORDER BY amount, id) FROM t",
        "SELECT amount * (id - 1), amount * id - 1, NOT (id > 1 AND id < 3), NOT id > 1 AND id < 3 FROM t",
        "SELECT CAST(seen AS DATE), seen::TIME, count(*) FROM t GROUP BY CAST(seen AS DATE), CAST(seen AS TIME)",
        "SELECT amount * (id - 1) AS x, amount * id - 1 AS y FROM t GROUP BY x, 2",
        "SELECT id * amount - 1 FROM t GROUP BY id * amount - 1, id, amount ORDER BY id * (amount - 1) LIMIT 1",
    ],
    "subqueries": [
        "SELECT sum(CASE WHEN EXISTS (SELECT 1 FROM t u WHERE u.id = t.id + 1) THEN 1 ELSE 0 END) FROM t",
        "SELECT id IN (SELECT 1), max((SELECT max(amount) FROM t u WHERE u.id = t.id + 1)) FROM t GROUP BY 1",
        "SELECT id, count(*) OVER (PARTITION BY id NOT IN (SELECT 1)) FROM t",
        "SELECT id FROM t ORDER BY id IN (SELECT 2) DESC LIMIT 1",
    ],
    "NaN": [
        "SELECT count(*) FROM t WHERE (id - id) * 1e0 / 0e0 > 1e300",
        "SELECT count(*) FROM (VALUES ('inf'::DOUBLE), ('-inf'::DOUBLE)) v (x) HAVING sum(x) > 0 AND avg(x) > 0",
    ],
    "unnest": [
        "SELECT id, EXISTS (SELECT 1 FROM UNNEST(tags)) FROM t",
        "SELECT id, tag FROM t CROSS JOIN UNNEST(tags) AS u(tag)",
        "SELECT * FROM t, UNNEST(t.tags) AS u(tags) WHERE id > 1 OR u.tags = 2",
        "SELECT id, tag, n FROM t LEFT JOIN UNNEST(tags) WITH ORDINALITY u(tag, n) ON true",
        "SELECT id, tag FROM t JOIN UNNEST(tags) u(tag) ON tag > id",
        "SELECT id, x, y FROM t, UNNEST(tags) a(x), UNNEST([x, id]) b(y) WHERE y > 1",
        "SELECT id, v FROM t, LATERAL (SELECT unnest(tags) * 2 AS v) s",
        "SELECT id, tag FROM t CROSS JOIN LATERAL UNNEST(tags) u(tag)",
        "SELECT o.id, count(*) FROM t CROSS JOIN UNNEST(t.tags) u(tag) JOIN t o ON o.id = tag GROUP BY o.id",
        "SELECT id, (SELECT count(*) FROM t, UNNEST(tags)) FROM t WHERE id IN (SELECT tag FROM t i, UNNEST(i.tags) u(tag))",
    ],
    "structs and outer names in unnest": [
        f"SELECT i.sku FROM {ORDERS} CROSS JOIN UNNEST(items) u(i) WHERE i.n > 1",
        f"SELECT x, y FROM {ORDERS}, UNNEST(s.l) u(x), UNNEST(e.s.l) WITH ORDINALITY w(y, n)",
        "SELECT id FROM t m WHERE id IN (SELECT tag FROM t o, UNNEST(tags) u(tag))",
    ],
    "percentiles": [
        f"SELECT quantile_cont(x::DOUBLE * 1e4, 0.3) FROM {PRICES}",
        f"SELECT g, percentile_cont(0.05) WITHIN GROUP (ORDER BY x DESC), quantile_cont(g, 0.1234567) FROM {PRICES} GROUP BY g",
        f"SELECT quantile_cont(x::DOUBLE, 0.7) OVER (ORDER BY x), quantile_cont(x, 0.5) OVER (ORDER BY x ROWS 1 PRECEDING) FROM {PRICES}",
        "SELECT median(id), median(amount), median(-amount), quantile_cont(DISTINCT id, 0.95), quantile_cont(amount, 1) FROM t",
        "SELECT quantile_cont(amount, 0.3), quantile_cont(id, 0.3) FROM t WHERE id < 0",
    ],
    "lists and text": [
        "SELECT id, length(tags), len(tags), array_length(tags), len(doc), concat(tags, [7]) FROM t",
        """SELECT CAST('["a", null, "b,c"]' AS VARCHAR[]), TRY_CAST('[1, "x"]' AS INT[]), TRY_CAST('x' AS INT[])""",
        "SELECT id, CAST(doc ->> 'n' AS INT[]) FROM t",
        "SELECT id, n FROM t, UNNEST(CAST(doc -> 'n' AS VARCHAR[])) u(n)",
        "SELECT split(doc, ':'), string_split('', ','), split('aé', ''), split('a', NULL), regexp_matches(doc, 'n.') FROM t",
        "SELECT list(id ORDER BY id), listagg(doc, ';' ORDER BY id), approx_count_distinct(id) FROM t",
    ],
    "calls without an alias": [
        "SELECT DISTINCT upper(doc) FROM t ORDER BY upper(doc) LIMIT 1",
        "SELECT DISTINCT id % 2, ABS(id) FROM t ORDER BY abs(ID) DESC, id % 2 LIMIT 2",
        "SELECT *, date(seen) FROM t",
        "SELECT upper(doc) AS u, id % 2 AS id, sum(amount) + 1 FROM t GROUP BY ALL HAVING upper(doc) <> ''",
        "SELECT date(seen), id FROM t ORDER BY seen DESC LIMIT 1",
        "SELECT date(seen), seen, year(seen), date_part('year', seen), strptime('05/01/69', '%d/%m/%y') FROM t",
        "SELECT date(seen), count(*) FROM t GROUP BY date(seen) ORDER BY date(seen) LIMIT 2",
    ],
    "JSON operators": [
        "SELECT id, doc -> 'a' ->> 'b' || '!', doc::JSON -> 'n' -> -1, t.doc ->> 0 FROM t",
        "SELECT list_transform(['[1]', '[2]'], j -> CAST(j -> 0 AS INT) + 1), list_transform([1], v -> 'a')",
    ],
}

# Forms that DuckDB lacks or reads otherwise.
VALUES = {
    "INTERVAL '1 day' - INTERVAL '1 hour' = INTERVAL '23 hours'": True,
    "datediff(DATE '2024-03-01', '2024-02-01')": 29,
    "datediff(month, DATE '2024-01-31', DATE '2024-02-01')": 1,
    "timestampdiff(MONTH, DATE '2024-01-31', DATE '2024-03-30')": 1,
    "timestampdiff('hour', '2024-01-01 10:59:00', '2024-01-01 09:00:00')": -1,
    "date_add('month', 1, DATE '2024-01-31')": "2024-02-29",
    "dateadd(hour, -1, DATE '9999-12-31')": "9999-12-30T23:00:00",
    "date_add('2024-02-28', 2)": "2024-03-01",
    "date_sub(DATE '2024-03-01', 1)": "2024-02-29",
    "date_bin('3 months', TIMESTAMP '9999-12-31', '2000-02-15')": "9999-11-15T00:00:00",
    "to_timestamp('9999-12-31 01:00:00')": "9999-12-31T01:00:00Z",
    "to_timestamp('31.12.9999', '%Y-%m-%d', '%d.%m.%Y')": "9999-12-31T00:00:00Z",
    "to_unixtime('9999-12-31')": 253402214400,
    "dateadd(day, 1, DATE '2024-02-28')": "2024-02-29",
    "date_add(DATE '2024-02-28', 1)": "2024-02-29",
    "to_date(CAST(20240131 AS VARCHAR), '%Y%m%d')": "2024-01-31",
    f"(SELECT percentile_cont(0.95) WITHIN GROUP (ORDER BY x) FROM {PRICES})": "385.00",
    "(SELECT quantile_cont(value * 1e6, 0.3) FROM range(1, 6))": 2200000,
    "CAST(-2 AS DATE)": "1969-12-30",
    "TRY_CAST(20240131 AS DATE)": None,
    "reverse([1, 2])": [2, 1],
    "element_at([4, 5], -1)": 5,
    "size(MAP {'a': 1})": 1,
    "(SELECT approx_percentile(id, 0.5) FROM t WHERE id = 2)": 2,
    "year('9999-12-31')": 9999,
    "sha2('é', 512)": hashlib.sha512("é".encode()).hexdigest(),
    "json_extract('{\"a\": [1.10, 12345678901234567890123, 1e999]}', '$.a')": "[1.10,12345678901234567890123,1e999]",
    "json_extract_scalar('{\"a\": [1]}', '$.a')": None,
    "json_extract_scalar('{\"a\": \"\\u00e9\"}', '$[\"a\"]')": "é",
    "get_json_object('{\"a\": {\"b\": \"c d\"}}', '$.a')": '{"b":"c d"}',
    "get_json_object('{', '$.a')": None,
    "to_json({'d': 12345678901234567890.10})": '{"d":12345678901234567890.10}',
    "(SELECT max_by(doc, seen) FILTER (WHERE id < 9) FROM t)": None,
    "(SELECT sum(tag) FROM t, UNNEST(tags) AS tag)": 9,
}

# An expression on `t`, and a part of its error.
REFUSED = {
    "date_diff('fortnight', seen, seen)": "not a unit",
    "date_add(doc || '', 1, seen)": "in quotes",
    "date_add('day', 1.5, seen)": "whole number",
    "date_bin('0 days', seen)": "positive",
    "date(seen) > 20240101": "DATE '",
    "generate_series(seen, seen, INTERVAL '1 day')": "range",
    "strptime('31.02.2024', '%d.%m.%Y')": "31.02.2024",
    "json_extract('{', '$.a')": "json_valid",
    "json_extract(doc, '$.n[*]')": "wildcards",
    "CAST(20240131 AS DATE)": "%Y%m%d",
    "date(id + 20240100)": "%Y%m%d",
    "to_date(id + 20240100)": "%Y%m%d",
    "length({'a': 1})": "to_json",
    "upper(tags)": "to_json",
    "concat(tags, 'x')": "to_json",
    "concat_ws(',', tags)": "array_to_string",
    "regexp_extract(tags, '1')": "to_json",
    "doc || {'a': 1}": "to_json",
    "CAST(doc AS INT[])": "JSON array",
    "CAST(id AS INT[])": "[x]",
    "(SELECT 1 FROM 's3://bucket/a.csv')": "read_csv",
    "sha256(id)": "VARCHAR",
    "regexp_extract(doc, '(')": "regexp_extract",
    "max_by(id, seen) OVER ()": "first_value",
    "list_sort([INTERVAL '1 day', INTERVAL '36 hours'])": "epoch",
}


def with_table(query):
    namespace = query.namespace()
    for text in SETUP:
        query.sql(text, schema=namespace)
    return namespace


@pytest.fixture(scope="module")
def shared(query):
    """A namespace with the table of `SETUP`, which no test changes."""
    return with_table(query)


@pytest.mark.parametrize("subject", SAME_AS_DUCKDB)
def test_statements_agree_with_duckdb(query, shared, subject):
    model, wrong = duckdb.connect(), {}
    for text in SETUP:
        model.execute(text)
    for text in SAME_AS_DUCKDB[subject]:
        expected = sorted(model.execute(text.replace("first_value(id ORDER", "first(id ORDER")).fetchall(), key=repr)
        try:
            wrong[text] = oracle.difference(sorted(oracle.typed_rows(query, text, schema=shared), key=repr), expected)
        except QueryFailed as error:
            wrong[text] = str(error)
    assert not any(wrong.values()), "\n".join(f"{text}: {problem}" for text, problem in wrong.items() if problem)


def test_writes_and_filters_compare_an_age_by_its_length(query):
    namespace = with_table(query)
    run, age = functools.partial(query.sql, schema=namespace), "TIMESTAMP '2024-06-30' - seen"
    condition = "INTERVAL%20'36%20hours'%20%3E%20INTERVAL%20'1%20day'"
    assert len(query.request("GET", f"/v1/tables/lake.{namespace}.t/rows?filter={condition}").checked().json()["rows"]) == 4
    assert run(f"UPDATE t SET amount = 0 WHERE {age} > INTERVAL '1 month'")[0][0] == 1
    assert run(f"DELETE FROM t WHERE {age} < INTERVAL '30 days'")[0][0] == 3
    assert run("SELECT id, amount FROM t") == [[1, "0.00"]]


def test_unnest_in_a_delete_reads_the_nearest_table(query):
    run = functools.partial(query.sql, schema=with_table(query))
    run("CREATE TABLE e AS SELECT id, tags, [{'sku': doc, 'n': id}] AS items FROM t")
    assert run("SELECT i.n FROM e CROSS JOIN UNNEST(items) u(i) WHERE i.sku = '[7]'") == [[20]]
    assert run("DELETE FROM t WHERE id IN (SELECT id FROM e, UNNEST(tags) u(tag) WHERE tag = 2)")[0][0] == 1


def test_group_by_all_finds_its_keys_in_other_clauses(query, shared):
    text = "SELECT year(seen), 7, count(*) FROM t GROUP BY ALL HAVING year(seen) > 0 ORDER BY year(seen)"
    assert query.sql(text, schema=shared) == [[2024, 7, 3], [9999, 7, 1]]


def test_functions_take_the_forms_of_trino_and_spark(query, shared):
    [row] = query.sql("SELECT " + ", ".join(VALUES), schema=shared)
    assert dict(zip(VALUES, row, strict=True)) == VALUES


def test_bad_arguments_are_refused_with_advice(query, shared):
    wrong = []
    for text, part in REFUSED.items():
        response = query.request("POST", "/v1/query", {"sql": f"SELECT {text} FROM t", "schema": shared})
        if response.status != 400 or part not in response.json()["message"]:
            wrong.append(f"{text}: {response.status} {response.body}")
    assert not wrong, "\n".join(wrong)
