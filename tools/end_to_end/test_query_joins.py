"""Joins are reordered by the tables' statistics, and give DuckDB's rows in whatever order they are written."""

import random
import re

import duckdb
import pytest

from lakehouse import oracle
from lakehouse.selection import sizes

# Each table has a key `id`, and keys `a` and `b` that repeat and are sometimes null.
ROWS = {"large": 300, "medium": 60, "small": 12, "tiny": 3}


@pytest.fixture(scope="module")
def namespace(query):
    return query.namespace()


@pytest.fixture(scope="module")
def peer(query, namespace):
    connection = duckdb.connect()
    for name, rows in ROWS.items():
        connection.execute(
            f"CREATE TABLE {name} AS SELECT range AS id, nullif(range % 13, 5) AS a, nullif(range * 7 % 60, 14) AS b,"
            f" 'v' || range % 4 AS s FROM range({rows})"
        )
        content = connection.table(name).to_arrow_table()
        query.catalog.create_table(f"{namespace}.{name}", schema=content.schema).append(content)
    return connection


def innermost_first(query, namespace, text):
    """The aliases in the plan, by their depth."""
    plan = dict(query.sql(f"EXPLAIN {text}", schema=namespace))["logical_plan"]
    depths = {name: len(indent) for indent, name in re.findall(r"^( *)SubqueryAlias: (\w+)", plan, re.MULTILINE)}
    return sorted(depths, key=depths.get, reverse=True)


def test_the_join_with_the_smallest_result_runs_first(query, namespace, peer):
    text = "SELECT count(*) FROM large l, medium m, small s WHERE l.b = m.id AND m.a = s.id AND s.a = 2"
    assert innermost_first(query, namespace, text)[-1] == "l"
    assert oracle.typed_rows(query, text, schema=namespace) == peer.execute(text).fetchall()


def test_a_small_subquery_filters_its_table_before_the_join(query, namespace, peer):
    text = "SELECT count(*) FROM large l, medium m WHERE l.b = m.id AND m.a IN (SELECT id FROM tiny)"
    plan = dict(query.sql(f"EXPLAIN {text}", schema=namespace))["logical_plan"]
    assert plan.index("Inner Join") < plan.index("LeftSemi Join"), plan
    assert oracle.typed_rows(query, text, schema=namespace) == peer.execute(text).fetchall()


@pytest.mark.parametrize(
    "joins",
    [
        "JOIN medium y ON y.a IS NOT DISTINCT FROM x.a WHERE x.b = y.b",
        "JOIN medium y ON y.b = x.b JOIN small z ON z.a IS NOT DISTINCT FROM y.a",
        "JOIN medium y ON y.a IS NOT DISTINCT FROM x.a JOIN small z ON z.b = y.b",
    ],
)
def test_null_keys_match_only_where_the_condition_says_so(query, namespace, peer, joins):
    text = f"SELECT count(*) FROM medium x {joins}"
    assert oracle.typed_rows(query, text, schema=namespace) == peer.execute(text).fetchall()
    assert "NestedLoopJoin" not in dict(query.sql(f"EXPLAIN {text}", schema=namespace))["physical_plan"]


@pytest.mark.parametrize("tables", ["large l JOIN medium m", "medium m JOIN large l", "medium m LEFT JOIN large l"])
def test_the_side_that_is_smaller_after_its_filters_is_hashed(query, namespace, peer, tables):
    text = f"SELECT count(l.s), sum(l.id) FROM {tables} ON l.b = m.id AND l.s LIKE '%1' AND l.id % 3 = 0"
    assert "on=[(b@" in dict(query.sql(f"EXPLAIN {text}", schema=namespace))["physical_plan"]
    assert oracle.typed_rows(query, text, schema=namespace) == peer.execute(text).fetchall()


@pytest.mark.parametrize(("kind", "first"), [("INT", -20), ("BIGINT", -(2**63)), ("BIGINT", 2**63 - 40)])
def test_a_scan_keeps_every_row_that_has_a_key_of_the_hashed_side(query, kind, first):
    namespace, peer = query.namespace(), duckdb.connect()
    for name, offsets in {"facts": "SELECT nullif(range % 41, 40) FROM range(1001)", "keys": "VALUES (0), (20), (39), (NULL)"}.items():
        peer.execute(f"CREATE TABLE {name} AS SELECT ({first} + n::HUGEINT)::{kind} AS k, n FROM ({offsets}) t(n)")
        content = peer.table(name).to_arrow_table()
        query.catalog.create_table(f"{namespace}.{name}", schema=content.schema).append(content)
    for condition in ["f.k = s.k", "f.k = s.k AND s.n > 0", "f.k = s.k AND s.n < 39", "f.k IS NOT DISTINCT FROM s.k"]:
        text = f"SELECT count(*), sum(f.n) FROM facts f JOIN keys s ON {condition}"
        assert oracle.typed_rows(query, text, schema=namespace) == peer.execute(text).fetchall(), text


def random_join(chance):
    """Three to five inputs, linked by every kind of join and condition."""

    def column(count):
        return f"t{chance.randrange(count)}.{chance.choice(['id', 'id', 'a', 'b'])}"

    def source(number):
        name = chance.choice(list(ROWS))
        grouped = f"(SELECT id % 20 AS id, max(a) AS a, count(*) AS b, min(s) AS s FROM {name} GROUP BY 1)"
        return f"{chance.choice([name, name, name, grouped])} t{number}"

    count = chance.randint(3, 5)
    text = source(0)
    for number in range(1, count):
        own, other, third = f"t{number}.id", column(number), column(number)
        condition = chance.choice(
            [f"{own} = {other}"] * 4
            + [f"{own} = {other} + {third}", f"{own} = {other} AND t{number}.a <= {third}"]
            + [f"{own} = {other} AND t{number}.s = t0.s", f"t{number}.a IS NOT DISTINCT FROM {other} AND {own} < 9"]
        )
        text += f" {chance.choice(['INNER'] * 6 + ['LEFT', 'RIGHT', 'FULL'])} JOIN {source(number)} ON {condition}"
    filters = [
        f"{column(count)} < 4",
        f"{column(count)} = 2",
        f"({column(count)} > 9 OR {column(count)} = 1)",
        f"{column(count)} {chance.choice(['IN', 'IN', 'NOT IN'])} (SELECT id FROM tiny)",
        f"{column(count)} = {column(count)}",
    ]
    columns = chance.choice(["count(*)", ", ".join(f"{column(count)} AS c{number}" for number in range(3))])
    return f"SELECT {columns} FROM {text} WHERE {' AND '.join(chance.sample(filters, chance.randint(1, 2)))}"


@sizes("count", small=12, full=1500)
@pytest.mark.timeout(1800)
def test_random_joins_equal_duckdb(query, namespace, peer, count):
    wrong = {}
    for text in (random_join(random.Random(seed)) for seed in range(count)):
        rows = oracle.in_order(oracle.typed_rows(query, text, schema=namespace))
        if difference := oracle.difference(rows, oracle.in_order(peer.execute(text).fetchall())):
            wrong[text] = difference
    assert not wrong, "\n".join(map(str, wrong.items()))
