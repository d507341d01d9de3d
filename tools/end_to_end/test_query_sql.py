"""The SQL dialect: where DataFusion alone would be wrong or surprising, refusals, names, time travel and definitions."""

import datetime
import functools

import duckdb
import pytest

from lakehouse import oracle
from lakehouse.query import QueryFailed

SETUP = [
    "CREATE TABLE t (id BIGINT, n INT, x DOUBLE, f REAL, d DECIMAL(9, 2), s VARCHAR, at_time TIMESTAMP)",
    """INSERT INTO t VALUES (1, 1, 1e-20, 0.1, 1.50, 'a', TIMESTAMP '9999-12-31 23:59:59'),
        (2, NULL, 1e300, 2.5, 0.10, 'b', TIMESTAMP '1500-01-01 00:00:00.000001'),
        (3, 2147483647, 0.1, NULL, -2.25, NULL, NULL), (4, 1, 'NaN', 1, NULL, 'a', '2024-02-29 12:00:00')""",
]
LARGEST = 2**63 - 1
SERIES = """(VALUES (1, 'NaN'::DOUBLE, 1.1e0, 100000000000000000), (2, 1e17, 5.7e0, 1), (3, 1e0, 0.1e0, 1), (4, 1e0, 0.1e0, 3),
    (5, 2e0, 0.1e0, NULL), (6, NULL, 0.1e0, NULL), (11, NULL, NULL, 2), (12, 3e0, 0.3e0, 2), (13, 4e0, 0.3e0, 7)) v (i, x, y, k)"""

SAME_AS_DUCKDB = [
    # Floats and decimals.
    "SELECT x > 0.0, x = 0.1, f = 0.1, x BETWEEN 0.0 AND 0.1, x IN (0.1, 0.2), x = d FROM t ORDER BY id",
    "SELECT id FROM t WHERE x > 0.0 AND x < 0.1",
    "SELECT coalesce(x, 0.5), CASE WHEN id < 4 THEN x ELSE 0.5 END, least(x, 0.5), [x, 0.5][2] FROM t ORDER BY id",
    "SELECT min(v) FROM (SELECT 0.5 AS v UNION ALL SELECT 1.5 UNION ALL SELECT x FROM t)",
    "SELECT id FROM t WHERE x IN (SELECT d FROM t) OR d IN (SELECT x FROM t) ORDER BY id",
    "SELECT x FROM t WHERE id < 3 EXCEPT SELECT 0.0 ORDER BY 1",
    "SELECT * FROM (VALUES (1e-20), (-0.5)) ORDER BY 1",
    "SELECT 1.0 / 3, d / 7, power(d, 2), 1_000, 0.1 + 0.2, 7 / 2, -7 % 2 FROM t ORDER BY id",
    "SELECT avg(d), median(d), median(id), percentile_cont(0.5) WITHIN GROUP (ORDER BY x) FROM t WHERE id < 3",
    "SELECT v FROM (SELECT CASE WHEN id > 1 THEN d / 3 ELSE 0.0 END v FROM t) WHERE EXISTS (SELECT 1 FROM t WHERE d < v + 2.5) ORDER BY 1",
    "SELECT CAST(d AS INT), CAST(2.7e0 AS INT), TRY_CAST(x AS INT), round(d, 1) FROM t ORDER BY id",
    # Sums and checked arithmetic in every kind of plan node.
    "SELECT s, sum(id), sum(DISTINCT n), sum(id * 2) + 1 FROM t GROUP BY ROLLUP (s) HAVING sum(id) > 2 ORDER BY 1, 2",
    "SELECT s, sum(n), sum(id) FILTER (WHERE n < 2), sum(CAST(d AS DECIMAL(38, 4))), count(DISTINCT f) FROM t GROUP BY s ORDER BY s",
    "SELECT sum(id), sum(CAST(d AS DECIMAL(30, 2))), count(DISTINCT s) FROM t",
    "SELECT sum(id) FILTER (WHERE n < 2), sum(id) FILTER (WHERE id > 9) FROM t",
    f"SELECT sum(CASE WHEN id < 3 THEN {LARGEST} ELSE -{LARGEST} END) FROM t",
    "SELECT id + 1, count(*) FROM t GROUP BY CUBE (id + 1) ORDER BY id + 1",
    "SELECT sum(id) OVER (ORDER BY -id ROWS 1 PRECEDING), avg(d) OVER (PARTITION BY id + 1) FROM t ORDER BY id",
    "SELECT (SELECT count(*) + coalesce(sum(u.id), 7) FROM t u WHERE u.id = t.id + 2) FROM t ORDER BY id",
    "SELECT (SELECT sum(u.id) FROM t u WHERE u.s = t.s HAVING sum(u.id) > 2) FROM t ORDER BY id",
    "WITH RECURSIVE r (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM r WHERE i < 4) SELECT sum(i) FROM r",
    # A row that has left a window frame has no effect on it.
    *(
        f"SELECT {', '.join(f'{call} OVER w' for call in calls)} FROM {SERIES} WINDOW w AS (ORDER BY i {frame}) ORDER BY i"
        for calls in [
            ["sum(x)", "avg(x)", "avg(k)", "sum(x) FILTER (WHERE k < 3)", "sum(k)", "min(k)", "count(x)"],
            ["stddev(y)", "var_pop(y)", "covar_pop(y, i)", "regr_sxy(y, i)", "regr_count(y, i)"],
            ["bool_or(k > 2)", "bit_and(k)", "string_agg(CAST(k AS VARCHAR), '-')", "sum(DISTINCT k)", "median(y)"],
        ]
        for frame in [
            "ROWS 1 PRECEDING",
            "ROWS BETWEEN 2 PRECEDING AND 1 FOLLOWING",
            "ROWS BETWEEN 1 FOLLOWING AND UNBOUNDED FOLLOWING",
            "RANGE BETWEEN 3 PRECEDING AND 1 PRECEDING",
        ]
    ),
    f"SELECT sum(x) OVER (ORDER BY i ROWS UNBOUNDED PRECEDING), sum(x) OVER (ORDER BY i DESC ROWS UNBOUNDED PRECEDING) FROM {SERIES} ORDER BY i",
    f"SELECT count(*) OVER (ORDER BY DATE '2024-01-01' + CAST(i AS INT) RANGE INTERVAL 2 DAY PRECEDING) FROM {SERIES} ORDER BY i",
    "SELECT lag(id, 1, 0.0) OVER (ORDER BY id), lead(d, 1, 0.5) OVER (ORDER BY id), lag(x, 1, 0.5) OVER (ORDER BY id) FROM t ORDER BY id",
    # Nulls.
    "SELECT id FROM t WHERE id NOT IN (SELECT n FROM t)",
    "SELECT id FROM t WHERE n NOT IN (SELECT id FROM t) OR id = 1 ORDER BY id",
    "SELECT id FROM t WHERE id NOT IN (SELECT n FROM t u WHERE u.s = t.s) ORDER BY id",
    "SELECT id IN (SELECT n FROM t), n NOT IN (1, NULL), id > ALL (SELECT n FROM t WHERE id < 3) FROM t ORDER BY id",
    "SELECT n FROM t ORDER BY n DESC",
    # The merged columns of USING, whichever side sorts first by name.
    *(
        f"SELECT {columns} FROM (SELECT s, id FROM t) z {join} (SELECT id + 2 AS id, d FROM t) b {using} ORDER BY ALL"
        for kind in ["INNER", "LEFT", "RIGHT", "FULL"]
        for columns, join, using in [
            ("*", f"NATURAL {kind} JOIN", ""),
            ("id, d", f"{kind} JOIN", "USING (id) WHERE id > 1"),
            ("z.id, b.id", f"{kind} JOIN", "USING (id)"),
        ]
    ),
    "SELECT id FROM t z LEFT JOIN (SELECT 1 AS id) b USING (id) WHERE b.id IS NULL ORDER BY 1",
    "SELECT * FROM (SELECT 1 AS k) z FULL JOIN (SELECT 2 AS k) y USING (k) FULL JOIN (SELECT 2 AS k, 3 AS v) x USING (k) ORDER BY 1",
    # Set operations that count duplicates.
    *(
        f"SELECT {left} {operation} ALL SELECT {right} ORDER BY ALL"
        for operation in ["EXCEPT", "INTERSECT"]
        for left, right in [("a.s, a.n FROM t a, t b", "s, 1.0 * n FROM t"), ("n FROM t", "1"), ("DISTINCT s FROM t", "s FROM t")]
    ),
    "SELECT count(*) FROM (SELECT a.s FROM t a, t b EXCEPT ALL SELECT s FROM t EXCEPT ALL SELECT 'a') WHERE s = 'a'",
    "SELECT id FROM t WHERE EXISTS (SELECT s FROM t u WHERE u.id > t.id EXCEPT ALL SELECT 'a') ORDER BY id",
    # Other clauses and names.
    "SELECT id FROM t WHERE id IN (SELECT u.id FROM t u WHERE u.s = t.s ORDER BY u.id DESC LIMIT 1) ORDER BY id",
    "SELECT DISTINCT CAST(d AS INT), CAST(id AS VARCHAR) AS v FROM t ORDER BY CAST(d AS INT), CAST(id AS VARCHAR)",
    "SELECT id FROM t WHERE EXISTS (SELECT 1 FROM t a, t b WHERE a.id = t.id AND b.id = a.id + 1) ORDER BY id",
    "SELECT id FROM (SELECT id FROM t ORDER BY id DESC) LIMIT 1",
    "SELECT max(d), max(CAST(d AS INT)), sum(CAST(d AS INT)), count(DISTINCT CAST(d AS INT)) FROM t HAVING max(CAST(d AS INT)) > 1",
    "SELECT sum(d) OVER (), sum(CAST(d AS INT)) OVER (), DATE '2024-01-31' + INTERVAL '36' HOUR FROM t",
    "SELECT at_time, at_time > TIMESTAMP '2262-05-01 00:00:00' FROM t ORDER BY id",
    "SELECT id FROM t ORDER BY id OFFSET 1 ROWS FETCH FIRST 2 ROWS ONLY",
    "SELECT id, id, CAST(id AS VARCHAR), 1, 1, NULL, NULL FROM t ORDER BY 1",
    'SELECT ID AS Total, "S" FROM T AS Other WHERE other.Id > 1 ORDER BY total',
    "WITH t AS (SELECT id + 10 AS id FROM t), u AS (SELECT * FROM t) SELECT max(id) FROM u",
    "SELECT (WITH t AS (SELECT 9 AS id) SELECT id FROM t), id FROM t ORDER BY id",
    "SELECT * EXCLUDE (x, f) FROM t QUALIFY row_number() OVER (PARTITION BY s ORDER BY id) = 1 ORDER BY ALL",
    "SELECT YEAR(at_time), month(at_time), day(at_time), if(n > 1, 0.5, x), sign(d), sign(id - 2), mod(-id, 3) FROM t ORDER BY id",
    "SELECT list_transform([1, 2], v -> v + 1), {'Key': 1}['Key'], 0e0 = -0e0",
]

# A statement, and a part of its error.
REFUSED = {
    f"SELECT {LARGEST} + 1": "overflow",
    "SELECT n * n FROM t": "overflow",
    f"SELECT -(-{LARGEST} - id) FROM t WHERE id = 1": "overflow",
    f"SELECT sum({LARGEST} - id) FROM t": "out of range",
    f"SELECT sum({LARGEST} - id) OVER () FROM t": "out of range",
    f"SELECT sum(CAST('{'9' * 38}' AS DECIMAL(38, 0)) - id) FROM t": "Decimal128(38, 0)",
    f"SELECT sum({LARGEST} - id) FROM t GROUP BY s": "out of range",
    f"SELECT sum(DISTINCT {LARGEST} - id) FROM t": "out of range",
    f"SELECT sum(CAST('6{'0' * 37}' AS DECIMAL(38, 0)) - id) FROM t GROUP BY s": "out of range",
    "SELECT d / (id - 1) FROM t": "zero",
    "SELECT (SELECT id FROM t)": "more than one row",
    "SELECT CAST(1700000000 AS TIMESTAMP)": "to_timestamp",
    "SELECT * FROM t JOIN t u": "CROSS JOIN",
    "DELETE FROM t WHERE EXISTS (SELECT 1 FROM t a, t b WHERE id = 1)": "ambiguous",
    "SELECT t.id FROM t WHERE EXISTS (SELECT 1 FROM t a JOIN t b ON a.n = b.n WHERE id = t.id)": "ambiguous",
    "SELECT date_format(at_time, 'yyyy-MM') FROM t": "%Y-%m",
    "SELECT s.id FROM (SELECT 1 AS id) s WHERE EXISTS (SELECT 1 FROM t WHERE t.n = s.id)": "another alias",
    "SELECT mod(id) FROM t": "mod does not take 1",
    "SELECT sign(id) FILTER (WHERE id > 1) FROM t": "FILTER",
    "SELECT 2 ^ 3": "power",
    "SELECT 1e999": "DOUBLE",
    "SELECT * FROM t TABLESAMPLE BERNOULLI (10)": "TABLESAMPLE",
    "SELECT * FROM t FOR UPDATE": "FOR UPDATE",
    "SELECT * FROM t AT (VERSION => 1)": "VERSION AS OF",
    "SELECT * FROM range(3) WITH ORDINALITY": "ORDINALITY",
    "SELECT id FROM t ORDER BY s FETCH FIRST 1 ROW WITH TIES": "WITH TIES",
    "SELECT s FROM t GROUP BY s WITH ROLLUP": "WITH",
    "SELECT abs(id) FILTER (WHERE id > 1) FROM t": "FILTER",
    "SELECT * INTO u FROM t": "CREATE TABLE AS",
    "WITH u AS (SELECT 1) SELECT * FROM u VERSION AS OF 1": "only to tables",
    "SELECT * FROM read_csv('data.csv')": "read_csv",
    "SELECT 1; SELECT 2": "one statement",
    "COPY t TO 'data.csv'": "COPY",
    "CREATE EXTERNAL TABLE u STORED AS CSV LOCATION 'data.csv'": "EXTERNAL",
    "SET datafusion.execution.batch_size = 1": "SET",
    "BEGIN": "transactions",
    "CREATE MATERIALIZED VIEW v AS SELECT 1": "MATERIALIZED",
    "CREATE OR REPLACE TEMPORARY VIEW v AS SELECT 1": "OR REPLACE TEMPORARY",
    "CREATE TABLE u (a INT PRIMARY KEY)": "PRIMARY KEY",
    "CREATE TABLE u (a INT, UNIQUE (a))": "UNIQUE",
    "CREATE TABLE u (a DATE DEFAULT current_date)": "DEFAULT",
    "CREATE TABLE u (a INT) LOCATION 'elsewhere'": "LOCATION",
    "CREATE TABLE u (a INT, A INT)": "two columns",
    "CREATE TABLE u (a INT) PARTITIONED BY (b)": "no column b",
    "ALTER TABLE t SET LOCATION 'elsewhere'": "not supported",
    "DROP SCHEMA s CASCADE": "CASCADE",
    "EXPLAIN ANALYZE DELETE FROM t": "only for queries",
    "INSERT INTO t (id) VALUES (1) ON CONFLICT DO NOTHING": "ON CONFLICT",
    "INSERT INTO t VALUES (1)": "1 values for 7 columns",
    "INSERT INTO t (id, ID) VALUES (1, 2)": "twice",
    "INSERT INTO t (id) VALUES (1e30)": "does not fit",
    "INSERT INTO t (n) SELECT id + 2147483647 FROM t WHERE id = 1": "2147483648",
    "UPDATE t SET d = d * 10000000 WHERE id = 1": "15000000.00",
    "UPDATE t SET id = max(id)": "aggregate",
    "DELETE FROM t LIMIT 1": "LIMIT",
    "DELETE FROM t RETURNING id": "RETURNING",
    "DELETE FROM t VERSION AS OF 1": "AS OF",
    'VACUUM "t@main"': "branch",
    "WITH u AS (DELETE FROM t) SELECT 1": "write within a query",
}


@pytest.fixture(scope="module")
def shared(query):
    """A namespace with the table of `SETUP`, which no test changes."""
    namespace = query.namespace()
    for text in SETUP:
        query.sql(text, schema=namespace)
    return namespace


@pytest.fixture
def run(query):
    """Runs a statement in a new namespace."""
    return functools.partial(query.sql, schema=query.namespace())


def failure(run, *arguments, **options):
    with pytest.raises(QueryFailed) as raised:
        run(*arguments, **options)
    return raised.value


def test_expressions_and_clauses_agree_with_duckdb(query, shared):
    model, wrong = duckdb.connect(), {}
    for text in ["SET integer_division = true", *SETUP]:
        model.execute(text)
    for text in SAME_AS_DUCKDB:
        try:
            wrong[text] = oracle.difference(oracle.typed_rows(query, text, schema=shared), model.execute(text).fetchall())
        except QueryFailed as error:
            wrong[text] = str(error)
    assert not any(wrong.values()), "\n".join(f"{text}: {problem}" for text, problem in wrong.items() if problem)


def test_what_would_be_wrong_or_ignored_is_refused_by_name(query, shared):
    wrong = []
    for text, part in REFUSED.items():
        response = query.request("POST", "/v1/query", {"sql": text, "schema": shared})
        if response.status != 400 or part not in response.json()["message"]:
            wrong.append(f"{text}: {response.status} {response.body}")
    assert not wrong, "\n".join(wrong)
    assert query.sql('SELECT count(*) FROM "t$snapshots"', schema=shared) == [[1]]
    assert query.sql("SHOW TABLES", schema=shared) == [["lake", shared, "t"]]


def test_errors_have_their_position(query, shared):
    for text, status, line, column in [
        ("SELECT 1,\n  'é' 2", 400, 2, 7),
        ("SELECT 1 +\n", 400, 1, 11),
        ("SELECT 'open", 400, 1, 8),
        ("SELECT id,\n  nothing FROM t", 400, 2, 3),
        ("SELECT id FROM t WHERE nothing = 1", 400, 1, 24),
        ("SELECT id FROM t ORDER BY nothing", 400, 1, 27),
        ("SELECT id FROM t, t u", 400, 1, 8),
        ("SELECT nothing(id) FROM t", 400, 1, 8),
        ("SELECT *\nFROM nothing", 404, 2, 6),
        ("SELECT * FROM t VERSION AS OF 1", 404, 1, 15),
        ("UPDATE t SET nothing = 1", 400, 1, 14),
        ("INSERT INTO t (n) VALUES (1),\n ('x')", 400, 2, 3),
    ]:
        error = failure(query.sql, text, schema=shared)
        assert (error.status, error.position) == (status, {"line": line, "column": column}), f"{text}: {error}"


def test_parameters_are_values(query, shared):
    run = functools.partial(query.sql, schema=shared)
    text = "'; DROP TABLE t; --"
    assert run("SELECT $2, $1, $1, [$3][1], $4 IS NULL, '$1 ?'", [text, 7, True, None]) == [[7, text, text, True, True, "$1 ?"]]
    assert run("SELECT id FROM t WHERE x < ? AND at_time > ? LIMIT ?", [0.1, "2024-01-01", 5]) == [[1]]
    for text, values in [("SELECT $1", []), ("SELECT 1", [1]), ("SELECT $1, ?", [1, 2]), ("SELECT $0", []), ("SELECT :a", [])]:
        assert "parameter" in failure(run, text, values).message


def test_columns_are_named_as_written(query, shared):
    text = f"SELECT COUNT(*), sum(id) + 1, max(lake.{shared}.t.id) AS Top, {shared}.t.S FROM t GROUP BY s"
    columns = query.result(text, schema=shared)["columns"]
    assert [(it["name"], it["type"]) for it in columns] == [
        ("COUNT(*)", "bigint"), ("sum(id) + 1", "bigint"), ("Top", "bigint"), ("s", "varchar"),
    ]  # fmt: skip
    for explain in ["EXPLAIN", "EXPLAIN ANALYZE"]:
        assert "AggregateExec" in str(query.sql(f"{explain} {text}", schema=shared))


def test_column_names_ignore_letter_case(run):
    run("CREATE TABLE Upper (ID INT, Address STRUCT<City VARCHAR>)")
    run("CREATE TABLE lower AS SELECT value AS id FROM range(3)")
    run("INSERT INTO UPPER (id, address) VALUES (1, {city: 'Oslo'})")
    assert run("DESCRIBE upper") == [["ID", "integer", True], ["Address", "struct<City varchar>", True]]
    assert run("SELECT address.city FROM upper JOIN lower USING (id)") == [["Oslo"]]
    # If the inner name meant the outer column, this would delete every row.
    assert run("DELETE FROM lower WHERE id IN (SELECT id FROM upper)")[0][0] == 1
    assert run("UPDATE upper SET id = lower.id + 5 FROM lower WHERE lower.id > upper.id")[0][0] == 1
    assert run("SELECT * FROM upper") == [[7, {"City": "Oslo"}]]


def test_time_travel_reads_each_reference_at_its_own_snapshot(query):
    namespace = query.namespace()
    run = functools.partial(query.sql, schema=namespace)
    [[_, first]] = run("CREATE TABLE t AS SELECT 1 AS id")
    table = query.catalog.load_table(f"{namespace}.t")
    table.manage_snapshots().create_tag(int(first), "Early").commit()
    [[_, second]] = run("INSERT INTO t VALUES (2)")
    time = datetime.datetime.fromtimestamp(table.current_snapshot().timestamp_ms / 1000, datetime.UTC).isoformat()
    for old, values in [
        (f"t VERSION AS OF {first}", []),
        ("t FOR VERSION AS OF 'Early'", []),
        ("t VERSION AS OF $1", [first]),
        ('"t@Early"', []),
        (f"t TIMESTAMP AS OF '{time}' AS old", []),
        ("t FOR TIMESTAMP AS OF ?", [time]),
    ]:
        result = query.result(f"SELECT (SELECT max(id) FROM {old}), (SELECT max(id) FROM t)", values, schema=namespace)
        assert (result["rows"], [it["snapshot_id"] for it in result["snapshots"]]) == ([[1, 2]], [first, second]), old
    assert run("SELECT count(*) FROM t TIMESTAMP AS OF now() + INTERVAL '1 hour'") == [[2]]
    assert run(f"DELETE FROM t WHERE id NOT IN (SELECT id FROM t VERSION AS OF {first})")[0][0] == 1
    for time, status in [("'2000-01-01'", 404), ("'yesterday'", 400), ("1700000000", 400), ("NULL", 400)]:
        assert failure(run, f"SELECT * FROM t TIMESTAMP AS OF {time}").status == status


def test_schemas_and_tables_are_created_changed_listed_and_dropped(query):
    name, run = query.namespace() + "_more", query.sql
    definition = f"""{name}.t (id BIGINT NOT NULL, made TIMESTAMPTZ, key UUID, tags VARCHAR[], sizes MAP<VARCHAR, INT>)
        USING iceberg PARTITIONED BY (truncate(id, 10), day(MADE)) TBLPROPERTIES ('commit.retry.num-retries' = 7)"""
    for kind, rest in [("SCHEMA", f"lake.{name}"), ("TABLE", definition)]:
        assert run(f"CREATE {kind} {rest}") == []
        assert failure(run, f"CREATE {kind} {rest}").status == 409
        assert run(f"CREATE {kind} IF NOT EXISTS {rest}") == []
    assert run(f"CREATE TABLE IF NOT EXISTS {name}.t AS SELECT 1 AS id") == [[0, None]]
    for _ in range(2):
        run(f"ALTER TABLE {name}.t ADD COLUMN IF NOT EXISTS note TEXT")
    assert failure(run, f"ALTER TABLE {name}.t ADD NOTE INT").status == 409
    key = "f79c3e09-677c-4bbd-a479-3f349cb785e7"
    run(f"INSERT INTO {name}.t VALUES (1, now(), $1, ['a'], MAP {{'s': 1}}, DEFAULT)", [key])
    assert "id" in failure(run, f"INSERT INTO {name}.t (note) VALUES ('x')").message
    assert run(f"SELECT id, tags, sizes['s'], note FROM {name}.t WHERE made <= now() AND key IN (UUID '{key}', $1)", [key]) == [
        [1, ["a"], 1, None]
    ]

    table = query.catalog.load_table(f"{name}.t")
    kinds = ["long", "timestamptz", "uuid", "list<string>", "map<string, int>", "string"]
    assert [str(field.field_type) for field in table.schema().fields] == kinds
    assert [str(field.transform) for field in table.spec().fields] == ["truncate[10]", "day"]
    assert (table.format_version, table.properties["commit.retry.num-retries"]) == (2, "7")
    assert run("SHOW CATALOGS") == [["lake"]]
    assert ["lake", name] in run("SHOW SCHEMAS")
    assert run(f"SHOW TABLES FROM {name}") == [["lake", name, "t"]]
    assert run(f"SHOW COLUMNS FROM {name}.t")[0] == ["id", "bigint", False]

    for kind, dropped in [("TABLE", f"{name}.t"), ("SCHEMA", name)]:
        assert run(f"DROP {kind} {dropped}") == []
        assert failure(run, f"DROP {kind} {dropped}").status == 404
        assert run(f"DROP {kind} IF EXISTS {dropped}") == []


def test_a_hash_join_that_exceeds_memory_is_run_again_as_a_sort_merge_join(query):
    side = "(SELECT repeat('x', 600) || value AS key FROM range(15000))"
    text = f"SELECT count(*) FROM {side} a JOIN {side} b USING (key)"
    with query.start({"query.query_memory_bytes": "8MiB"}) as small:
        assert "HashJoinExec" in str(small.sql(f"EXPLAIN {text}"))
        assert "SortMergeJoin" in str(small.sql(f"EXPLAIN ANALYZE {text}"))
        assert small.sql(text) == [[15000]]
