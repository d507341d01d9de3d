"""Random statements give the rows of DuckDB and PostgreSQL, however Nilas plans them (docs/TESTING.md#generated-statements)."""

import pytest

from lakehouse.cli import NILAS
from lakehouse.random_queries import engines
from lakehouse.random_queries.engines import PROCESSES, USUAL, Refusal, is_same
from lakehouse.random_queries.judge import ADVICE, DOUBTFUL, UNEXPLAINED, WRONG, Judge
from lakehouse.random_queries.statements import generate
from lakehouse.random_queries.tables import seeded_tables
from lakehouse.random_queries.tally import Tally

HITS = 'nilas_query_cache_hits_total{cache="column"} '
JOIN = "SELECT l.s, count(*) FROM large l JOIN small m ON l.a = m.a WHERE l.b + 1 > 1 GROUP BY 1"


@pytest.fixture(scope="module")
def started(tmp_path_factory):
    with engines.start(tmp_path_factory.mktemp("generated"), NILAS) as started:
        yield started


def check(started, seeds):
    tally = Tally()
    reports = "\n\n".join([*tally.run(Judge(started), seeds, tries_max=0), tally.summary()])
    assert tally.is_passed(), f"{reports}\nTo shrink one: python -m lakehouse.random_queries --count 1 --first SEED"
    return tally, reports


def test_random_statements_are_right(started):
    tally, reports = check(started, range(60))
    assert not tally.verdicts[DOUBTFUL], reports


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.parametrize("first", range(0, 3000, 1000))
def test_many_random_statements_are_right(started, first):
    check(started, range(first, first + 1000))


@pytest.mark.parametrize(
    "text",
    [
        "{pairs} ORDER BY 1, 2 DESC",
        "SELECT DISTINCT b FROM ({pairs}) x ORDER BY 1",
        "SELECT b, count(*) FROM ({pairs}) x GROUP BY b ORDER BY 1",
        "SELECT count(*) FROM (SELECT b FROM ({pairs}) x GROUP BY b, id) y",
        "SELECT count(*) FROM (SELECT DISTINCT s.id FROM small s JOIN ({pairs}) x ON s.id = x.b) y",
        "SELECT s.id FROM small s JOIN ({pairs}) x ON s.id = x.b ORDER BY 1",
        "WITH w AS ({pairs}) SELECT b, count(*) FROM w GROUP BY b ORDER BY 1",
        "WITH w AS MATERIALIZED ({pairs}) SELECT DISTINCT b FROM w ORDER BY 1",
        "WITH w AS MATERIALIZED ({pairs}) SELECT b, count(*) FROM w GROUP BY b ORDER BY 1",
        "WITH w AS ({pairs}) SELECT b, id FROM w WHERE n <= (SELECT max(n) FROM w) ORDER BY 1, 2 DESC",
        "WITH w AS ({pairs} LIMIT 99) SELECT b, id FROM w WHERE n <= (SELECT max(n) FROM w) ORDER BY 1, 2 DESC",
        "SELECT (SELECT count(*) FROM (SELECT DISTINCT b FROM ({pairs}) x WHERE x.b >= s.id) y) FROM small s ORDER BY 1",
    ],
)
def test_a_joined_key_is_no_key_of_a_finer_grouping(started, text):
    pairs = "SELECT g.b, u.id, count(*) AS n FROM (SELECT b FROM dense GROUP BY b) g JOIN large u ON g.b = u.b GROUP BY g.b, u.id"
    started.load(seeded_tables(0))
    statements = [text.format(pairs=pairs)]
    assert started.nilas[USUAL].run(statements) == started.oracles["PostgreSQL"].run(statements)


@pytest.mark.parametrize(
    "text",
    [
        "SELECT x.s, count(*) FROM {tables} GROUP BY x.s",
        "SELECT DISTINCT x.s FROM {tables}",
        "SELECT x.s, sum(x.n) OVER (ORDER BY x.s) FROM {tables}",
        "SELECT s, sum(n) FROM (SELECT x.* FROM {tables}) y GROUP BY s",
    ],
)
@pytest.mark.parametrize("rest", ["", "HAVING count(*) > 0 ORDER BY 1 LIMIT 2"])
def test_a_key_of_a_lateral_subquery_is_no_key_of_the_join(started, text, rest):
    tables = f"small o CROSS JOIN LATERAL (SELECT s, count(*) AS n FROM large i WHERE i.id > 3 * o.id GROUP BY s {rest}) x"
    started.load(seeded_tables(0))
    ours, theirs = (engine.run([text.format(tables=tables)]) for engine in (started.nilas[USUAL], started.oracles["PostgreSQL"]))
    assert is_same(ours, theirs, is_sorted=False), (ours, theirs)


@pytest.mark.parametrize(
    "text",
    [
        "SELECT id FROM large WHERE id IN ((SELECT count(*) FROM small), 1)",
        "SELECT id FROM large WHERE id NOT IN ((SELECT count(*) FROM small) + 1)",
        "SELECT id FROM large WHERE id IN (((SELECT 1) INTERSECT (SELECT 1)), (2) * 2)",
        "SELECT id FROM large WHERE (id, b) IN ((1, 2), (2, 3), ((SELECT 4), 1))",
        "SELECT id FROM large WHERE id IN ((SELECT id FROM small) ORDER BY 1 LIMIT 2)",
        "SELECT id FROM large WHERE id < ALL ((SELECT 9) UNION (SELECT b + 3 FROM dense) ORDER BY 1)",
        "SELECT x.l[1] FROM large x FULL JOIN dense y USING (l) WHERE y.l[1] IS NULL OR x.l[1] > y.a",
        "WITH w AS (SELECT id FROM small) SELECT ARRAY[(SELECT max(id) FROM w), id] FROM small",
        "SELECT count(*) FILTER (WHERE n > 99) FROM (SELECT count(*) AS n FROM small) x",
        "SELECT count(*), min('y') FILTER (WHERE c IS NULL) FROM (SELECT 1 AS c, min(a) AS a FROM small WHERE b = 0) x WHERE a IS NULL",
        "WITH w AS (SELECT DISTINCT ON (b) id FROM large ORDER BY b DESC, 1 LIMIT 3 OFFSET 2) SELECT x.id, y.id FROM w x, w y",
        "SELECT sum(id * n) FROM (SELECT id, row_number() OVER () AS n FROM (SELECT id FROM large ORDER BY b DESC, id) x) y",
        (
            "SELECT id, x, z FROM (SELECT id, lag(id) OVER () AS x, sum(id) OVER (ROWS 1 PRECEDING) AS z, count(*) OVER () AS n"
            " FROM (SELECT id FROM large ORDER BY b DESC, id) x) y JOIN small USING (id) WHERE n > 0"
        ),
        "SELECT id, rank() OVER (), count(*) OVER () FROM (SELECT id FROM large ORDER BY b DESC, id) x",
        "SELECT sum(id) OVER (RANGE UNBOUNDED PRECEDING) FROM (SELECT id FROM large ORDER BY b DESC, id) x",
        "SELECT b, array_agg(id) FROM (SELECT b, id FROM large ORDER BY id DESC) x GROUP BY ROLLUP (b) HAVING grouping(b) = 0",
        "SELECT b, count(*) OVER () FROM (SELECT b FROM large GROUP BY b) x ORDER BY b LIMIT 1",
        "WITH w AS MATERIALIZED (SELECT b FROM large GROUP BY b) SELECT b FROM w WHERE b > 1 ORDER BY b LIMIT 1",
        (
            "SELECT x.p, (x.p).x, count(y.s) FROM (SELECT p FROM small) x JOIN (SELECT id, s FROM small WHERE id IS NULL) y ON x.p IS NULL"
            " WHERE (x.p).x = y.id GROUP BY x.p, (x.p).x HAVING x.p = (SELECT p FROM small WHERE id = 1)"
        ),
        "SELECT y.b, max(y.id), sum(x.b) + grouping(y.b) FROM medium x, large y GROUP BY GROUPING SETS ((x.b), (y.b)) HAVING x.b = 2",
        "SELECT x.b, y.b * 10 + z.b FROM small w, small x, small y, small z GROUP BY ROLLUP (w.b, x.b, y.b, z.b) HAVING w.b = 3",
        "SELECT 1 FROM large HAVING 1 IN (SELECT id FROM small)",
        "SELECT 1 FROM large HAVING false OR NOT EXISTS (SELECT id FROM small)",
        (
            "WITH w (n, p) AS (SELECT id - id, p FROM dense) SELECT x.n FROM w x LEFT JOIN w y ON x.n = y.n AND y.n IS NULL"
            " JOIN w z ON y.p = z.p WHERE (z.p IS NULL, (z.p).x) = (true, 0) OR z.p = x.p GROUP BY x.n, (z.p).x"
        ),
        "SELECT id, ((SELECT s.id) EXCEPT (SELECT 2)) FROM small s",
        "SELECT (p).x, (a + 1) * 2, count(*) FROM large GROUP BY ROLLUP ((p).x, (a + 1) * 2)",
        "SELECT (p).x, a, count(*) FROM large GROUP BY GROUPING SETS ((p).x, ((p).x, a), (a), (), CUBE ((p).x, a))",
        "SELECT s.a, s.b, s.id FROM small s UNION SELECT x.id, x.b, y.b FROM dense x JOIN small y ON x.a = y.a",
        "(SELECT x.a, y.a FROM small x JOIN large y USING (b)) INTERSECT ALL (SELECT id AS c, b FROM large)",
        "SELECT * FROM (SELECT a FROM small) x, (SELECT a FROM dense) y EXCEPT SELECT id, b FROM large",
        "CREATE OR REPLACE TABLE target AS SELECT * FROM small; INSERT INTO target (p) VALUES (ROW(1, 2)); SELECT * FROM target",
        "CREATE OR REPLACE TABLE target AS SELECT * FROM small; UPDATE target SET p = ROW(b, id) WHERE id = 1; SELECT * FROM target",
        "CREATE OR REPLACE TABLE target AS SELECT lag(-0.75, 2, 2.00) OVER (ORDER BY id) AS v FROM small; SELECT * FROM target",
    ],
)
def test_rare_forms_are_right(started, text):
    started.load(seeded_tables(0))
    ours, theirs = (engine.run(text.split("; ")) for engine in (started.nilas[USUAL], started.oracles["PostgreSQL"]))
    assert is_same(ours, theirs, is_sorted=False), (ours, theirs)


def test_a_selected_row_fills_a_struct_by_position(started):
    statements = ["CREATE OR REPLACE TABLE target (p STRUCT(y INT, x INT))", "INSERT INTO target SELECT ROW(1, 2)"]
    assert started.nilas[USUAL].run([*statements, "SELECT p.x, p.y FROM target"]) == [(2, 1)]


@pytest.mark.parametrize(
    ("refused", "advised"),
    [
        ("SELECT DISTINCT ON (a, b) a, b FROM large ORDER BY b, a", "SELECT DISTINCT ON (a, b) a, b FROM large ORDER BY a, b"),
        (
            "SELECT sum(b) OVER (ORDER BY id ROWS BETWEEN 1 PRECEDING AND 2 PRECEDING) FROM small",
            "SELECT sum(b) OVER (ORDER BY id ROWS BETWEEN 2 PRECEDING AND 1 PRECEDING) FROM small",
        ),
        (
            "SELECT string_agg(DISTINCT s, ',' ORDER BY s), string_agg(DISTINCT s, ',' ORDER BY s DESC) FROM small",
            "SELECT string_agg(DISTINCT s, ',' ORDER BY s), (SELECT string_agg(DISTINCT s, ',' ORDER BY s DESC) FROM small) FROM small",
        ),
        (
            "SELECT id FROM small WHERE (id, a) IN (SELECT DISTINCT 1, min(d) - min(d) FROM small WHERE b = 4 ORDER BY 1, 2)",
            "SELECT id FROM small WHERE (id, a) IN (SELECT 1, min(d) - min(d) FROM small WHERE b = 4)",
        ),
        (
            "SELECT id, count(*) OVER (ORDER BY round(m) RANGE 0.5 PRECEDING) FROM large",
            "SELECT id, count(*) OVER (ORDER BY CAST(round(m) AS DECIMAL(38, 1)) RANGE 0.5 PRECEDING) FROM large",
        ),
        ("SELECT s.a AS l FROM small s ORDER BY s.l[1], l", "SELECT s.a AS n FROM small s ORDER BY s.l[1], n"),
        *(
            (
                f"SELECT id, count(*) OVER (ORDER BY {key} RANGE {length} PRECEDING) FROM large",
                f"SELECT id, count(*) OVER (ORDER BY CAST({key} AS DECIMAL(38, 2)) RANGE {length} PRECEDING) FROM large",
            )
            for key, length in [("m", "10000000000"), ("b", "3000000000"), ("b", "0.5")]
        ),
        (
            "SELECT id FROM large x WHERE id IN (SELECT x.a FROM small GROUP BY b ORDER BY 1)",
            "SELECT id FROM large x WHERE id IN (SELECT x.a AS a FROM small GROUP BY b ORDER BY 1)",
        ),
    ],
)
def test_a_refusal_has_advice_that_works(started, refused, advised):
    started.load(seeded_tables(0))
    assert ADVICE.match(started.nilas[USUAL].run([refused]).message)
    assert is_same(started.nilas[USUAL].run([advised]), started.oracles["PostgreSQL"].run([advised]), is_sorted=False)


@pytest.mark.parametrize("message", ["invalid_sql: No field named a", "internal: a bug; use another statement"])
def test_a_refusal_without_advice_fails_the_run(started, monkeypatch, message):
    tally = Tally()
    assert not list(tally.run(Judge(started), range(1), tries_max=0))
    tally.verdicts["right"] = tally._accepted = 1000
    monkeypatch.setattr(started.nilas[USUAL], "run", lambda _: Refusal(message))
    [report] = tally.run(Judge(started), range(1), tries_max=0)
    assert report.startswith(f"-- {UNEXPLAINED}")
    assert not tally.is_passed()


def test_a_crashed_oracle_fails_only_one_statement(started):
    started.load(seeded_tables(0))
    duck, postgres = started.oracles.values()
    duck.process.kill()
    assert isinstance(duck.run(["SELECT 1"]), Refusal)
    assert isinstance(postgres.run(["SELECT pg_terminate_backend(pg_backend_pid())"]), Refusal)
    assert duck.run(["SELECT count(*) FROM small"]) == postgres.run(["SELECT count(*) FROM small"]) == [(4,)]


def test_each_variant_takes_effect(started):
    started.load(seeded_tables(0))
    plans, hits = {}, {}
    for name, process in started.nilas.items():
        plans[name] = str(process.rows(f"EXPLAIN {JOIN}"))
        # The second read of a column stores it.
        for _ in range(3):
            process.rows("SELECT a FROM small")
        lines = process.request("GET", "/metrics").decode().splitlines()
        hits[name] = sum(float(line.removeprefix(HITS)) for line in lines if line.startswith(HITS))
    assert [name for name in PROCESSES if not hits[name]] == ["without the column cache"]
    assert [name for name in PROCESSES if plans[name] == plans[USUAL]] == [USUAL, "without the column cache"]


@pytest.mark.long
def test_a_planted_fault_is_found_and_shrunk(started, monkeypatch):
    rows = started.nilas[USUAL].rows
    monkeypatch.setattr(started.nilas[USUAL], "rows", lambda text: rows(text.replace("LEFT JOIN", "JOIN")))
    judge = Judge(started)
    seeds = [seed for seed in range(120) if "LEFT JOIN" in generate(seed).text and not generate(seed).steps]
    seed, outcome = next((seed, outcome) for seed in seeds if (outcome := judge.judge(seed)).verdict == WRONG)
    [query] = [line for line in judge.report(seed, outcome, tries_max=30).splitlines() if "LEFT JOIN" in line]
    assert len(query) < len(generate(seed).text) * 0.7, query
