"""Random statements give the rows of DuckDB and PostgreSQL, however Nilas plans them (docs/TESTING.md#generated-statements)."""

import pytest

from lakehouse.cli import NILAS
from lakehouse.random_queries import engines
from lakehouse.random_queries.engines import PROCESSES, USUAL
from lakehouse.random_queries.judge import DOUBTFUL, WRONG, Judge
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
    tally, reports = check(started, range(120))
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


def test_a_planted_fault_is_found_and_shrunk(started, monkeypatch):
    rows = started.nilas[USUAL].rows
    monkeypatch.setattr(started.nilas[USUAL], "rows", lambda text: rows(text.replace("LEFT JOIN", "JOIN")))
    judge = Judge(started)
    seeds = [seed for seed in range(120) if "LEFT JOIN" in generate(seed).text and not generate(seed).steps]
    seed, outcome = next((seed, outcome) for seed in seeds if (outcome := judge.judge(seed)).verdict == WRONG)
    [query] = [line for line in judge.report(seed, outcome, tries_max=30).splitlines() if "LEFT JOIN" in line]
    assert len(query) < len(generate(seed).text) * 0.7, query
