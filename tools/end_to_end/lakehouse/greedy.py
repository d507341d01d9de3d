"""Seeded SQL statements that ask for gigabytes of memory and return few rows. Each function makes one kind."""

import random
from collections.abc import Callable


def _text(rng: random.Random, size: int) -> str:
    """An expression for about `size` bytes that differs in each row, as plain text or as a table's string view."""
    text = f"(repeat('x', {size} + value % 2) || value)"
    return rng.choice([text, f"CAST({text} AS VARCHAR)"])


def _nested(template: str, innermost: str, depth: int) -> str:
    for _ in range(depth):
        innermost = template.format(innermost)
    return innermost


def _chain(first: str, step: str, depth: int, last: str) -> str:
    """Common table expressions, each of which computes `x` from the previous one."""
    steps = "".join(f", t{at + 1} AS (SELECT {step} AS x FROM t{at})" for at in range(depth))
    return f"WITH t0 AS ({first}){steps} {last.format(f't{depth}')}"


def window_over_all_rows(rng: random.Random) -> str:
    call = rng.choice(["count(*) OVER ()", "max(value) OVER ()", "ntile(7) OVER ()", "percent_rank() OVER ()"])
    rows = f"SELECT value, {_text(rng, rng.choice([500, 4000]))} AS x FROM range(400000000)"
    return f"SELECT max(w), max(x) FROM (SELECT x, {call} AS w FROM ({rows}))"


def growing_window(rng: random.Random) -> str:
    call = rng.choice(["length(string_agg(x, ',') OVER ({}))", "cardinality(array_agg(x) OVER ({}))"])
    frame = rng.choice(["", "ORDER BY value", "ORDER BY value ROWS 5000 PRECEDING"])
    rows = f"SELECT value, {_text(rng, 2000)} AS x FROM range(8000)"
    return f"SELECT max(w) FROM (SELECT {call.format(frame)} AS w FROM ({rows}))"


def copying_window(rng: random.Random) -> str:
    call = rng.choice(["first_value(x)", "nth_value(x, 1)", "max(x)"])
    rows = f"SELECT value, repeat('x', CASE WHEN value = 0 THEN {rng.randint(2, 4) * 100_000} ELSE 1 END) AS x FROM range(8000)"
    return f"SELECT max(length(w)) FROM (SELECT {call} OVER (ORDER BY value) AS w FROM ({rows}))"


def nested_rewrites(rng: random.Random) -> str:
    template = rng.choice([
        "coalesce({}, 1)",
        "nvl({}, 1)",
        "coalesce(nullif({}, 2), 3)",
        "CAST({} BETWEEN 0 AND x AS INT)",
        "CAST({} > ALL([1, x]) AS INT)",
        "(floor({}::DOUBLE) = 1)::INT",
        "({}::VARCHAR ~ 'a|b|c')::INT",
        "CAST({} IN (1, 2, x) AS INT)",
        "CAST(CASE WHEN {} > 0 THEN true ELSE x > 1 END AS INT)",
        "CAST(CASE WHEN {} > 0 THEN false WHEN x > 1 THEN true END AS INT)",
    ])
    return f"SELECT {_nested(template, 'x', rng.randint(19, 22))} FROM (VALUES (2), (NULL)) v(x)"


def inlined_columns(rng: random.Random) -> str:
    step = rng.choice(["x * x", "CASE WHEN x > 1 THEN x ELSE -x END", "greatest(x, x / 2)"])
    return _chain("SELECT CAST(value AS DOUBLE) AS x FROM range(9)", step, rng.randint(30, 60), "SELECT * FROM {} WHERE x > 1")


def nested_replace(rng: random.Random) -> str:
    template = rng.choice(["replace({}, 'x', repeat('x', 900))", "regexp_replace({}, 'x', repeat('x', 900), 'g')"])
    start = rng.choice(["repeat('x', 5000)", _text(rng, 5000)])
    return f"SELECT max(length({_nested(template, start, rng.randint(2, 4))})) FROM range({rng.choice([1, 5000])})"


def doubled_text(rng: random.Random) -> str:
    step = rng.choice(["x || x", "concat(x, x, x)", "concat_ws(x, x, x)", "x || '-' || x"])
    first = f"SELECT {rng.choice([_text(rng, 1000), 'repeat(chr(120), 1000)'])} AS x FROM range({rng.choice([1, 3000])})"
    return _chain(first, step, rng.randint(25, 40), "SELECT max(length(x)) FROM {}")


def doubled_list(rng: random.Random) -> str:
    step = rng.choice(["array_concat(x, x)", "x || x", "flatten([x, x, x])"])
    return _chain("SELECT range(value + 999) AS x FROM range(500)", step, rng.randint(20, 30), "SELECT max(cardinality(x)) FROM {}")


def many_copies(rng: random.Random) -> str:
    count = rng.randint(200, 400)
    copies = rng.choice([" || ".join(["x"] * count), f"concat({', '.join(['x'] * count)})"])
    return f"SELECT max(length({copies})) FROM (SELECT {_text(rng, 5000)} AS x FROM range(8000))"


def joined_list(rng: random.Random) -> str:
    return f"SELECT length(array_to_string(range({rng.randint(1, 9) * 100_000} + value), repeat('x', 50000))) FROM range(2)"


def wide_join(rng: random.Random) -> str:
    wide = f"(SELECT value AS id, {_text(rng, rng.choice([200_000, 5_000_000]))} AS x FROM range(2))"
    join = rng.choice(["CROSS JOIN range(8000) b", "JOIN range(16000) b ON id = b.value % 2", "JOIN range(8000) b ON id < b.value"])
    return f"SELECT max(length(x || b.value)) FROM {wide} a {join}"


def wide_unnest(rng: random.Random) -> str:
    wide = f"SELECT {_text(rng, rng.choice([200_000, 5_000_000]))} AS x FROM range(1)"
    return f"SELECT max(length(x || n)) FROM (SELECT x, unnest(range(8000)) AS n FROM ({wide}))"


def copied_subquery(rng: random.Random) -> str:
    value = f"(SELECT max({_text(rng, rng.choice([200_000, 5_000_000]))}) FROM range(2))"
    return f"SELECT count(DISTINCT x) FROM (SELECT CASE WHEN value > 0 THEN {value} END || value AS x FROM range(8000))"


def large_aggregate(rng: random.Random) -> str:
    call = rng.choice(["cardinality(array_agg(x))", "length(string_agg(x, ','))", "cardinality(array_agg(DISTINCT x))"])
    return f"SELECT {call} FROM (SELECT {_text(rng, 4000)} AS x FROM range(100000000))"


def recursion(rng: random.Random) -> str:
    step = rng.choice(["x || x FROM r", "replace(x, 'x', 'xxxxxxxx') FROM r", "x || value FROM r, range(50)"])
    return f"WITH RECURSIVE r(x) AS (SELECT repeat('x', 9000) UNION ALL SELECT {step}) SELECT max(length(x)) FROM r"


def grouping_sets(rng: random.Random) -> str:
    return f"SELECT count(*) FROM range(9) GROUP BY CUBE ({', '.join(f'value + {at}' for at in range(rng.randint(26, 40)))})"


KINDS: list[Callable[[random.Random], str]] = [
    window_over_all_rows,
    nested_rewrites,
    nested_replace,
    doubled_text,
    growing_window,
    inlined_columns,
    recursion,
    grouping_sets,
    wide_join,
    wide_unnest,
    copied_subquery,
    copying_window,
    doubled_list,
    many_copies,
    joined_list,
    large_aggregate,
]


def statement(seed: int) -> str:
    """Consecutive seeds go through all kinds."""
    return KINDS[seed % len(KINDS)](random.Random(seed))
