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
    "sha256(id)": "VARCHAR",
    "regexp_extract(doc, '(')": "regexp_extract",
    "max_by(id, seen) OVER ()": "first_value",
    "list_sort([INTERVAL '1 day', INTERVAL '36 hours'])": "epoch",
    "EXISTS (SELECT 1 FROM UNNEST(tags))": "CROSS JOIN UNNEST",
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
