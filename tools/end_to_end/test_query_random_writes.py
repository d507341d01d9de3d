"""Random statements change an Iceberg table exactly as they change a table in DuckDB."""

import random

import duckdb
import pytest

from lakehouse import oracle
from lakehouse.query import QueryFailed
from lakehouse.query_changes import check_delta, read_by_all

COLUMNS = "(id BIGINT NOT NULL, kind INT, name VARCHAR, price DECIMAL(12, 2), weight DOUBLE, day DATE)"
LAYOUTS = {"plain": "", "partitioned": "PARTITIONED BY (bucket(2, id), year(day))", "by-kind": "PARTITIONED BY (kind)"}


class Statements:
    """Statements on the table `t`, some of which read the table `s`. Its ids are unique.

    A statement that DuckDB lacks comes with those that do the same there, the last of which gives the row count.
    """

    def __init__(self, seed, layout):
        self.random, self.layout = random.Random(seed), layout
        self.kinds = [self.insert, self.insert_select, self.delete, self.delete_using, self.update, self.update_from, self.merge]
        self.kinds += [self.overwrite, self.optimize]

    def row(self, key=None):
        pick, number = self.random.choice, self.random.randrange
        values = [
            number(4),
            pick(["''", "'a'", "'it''s'", "'größer'", "'a name of more than sixteen bytes'"]),
            f"{number(-999, 9999) / 100:.2f}",
            pick(["0.1", "1e-20", "-2.5", "1e300"]),
            pick(["DATE '1969-12-31'", "DATE '2024-02-29'"]),
        ]
        return f"({number(40) if key is None else key}, {', '.join(str(pick([it, it, it, 'NULL'])) for it in values)})"

    def rows(self, keys):
        return ", ".join(map(self.row, keys))

    def condition(self):
        number = self.random.randrange
        return self.random.choice([
            f"t.id % 5 = {number(5)}",
            f"t.kind = {number(4)} OR t.name IS NULL",
            f"t.price > {number(90)}.50 AND t.day < DATE '2000-01-01'",
            "t.weight > 0.0 AND t.weight < 0.1",
            f"t.id IN (SELECT id FROM s WHERE kind = {number(4)})",
            f"t.kind NOT IN (SELECT kind FROM s WHERE id < {number(12)})",
            "EXISTS (SELECT 1 FROM s WHERE s.id = t.id AND s.price < t.price)",
            "t.price = (SELECT max(price) FROM t)",
            "false",
        ])  # fmt: skip

    def assignments(self, *further):
        choices = ["kind = t.kind + 1", "name = t.name || '!'", "price = round(t.price * 1.1, 2)", "day = NULL", *further]
        return ", ".join(self.random.sample(choices, self.random.randint(1, 3)))

    def insert(self):
        return f"INSERT INTO t VALUES {self.rows([None] * self.random.randint(4, 12))}"

    def insert_select(self):
        return f"INSERT INTO t (name, id, price) SELECT name, id + 1, price FROM t WHERE {self.condition()}"

    def delete(self):
        return f"DELETE FROM t WHERE {self.condition()}"

    def delete_using(self):
        return f"DELETE FROM t USING s WHERE t.kind = s.kind AND t.id < {self.random.randrange(20)}"

    def update(self):
        further = ["id = id + 3", "weight = (SELECT min(weight) FROM s WHERE s.kind = t.kind)"]
        return f"UPDATE t SET {self.assignments(*further)} WHERE {self.condition()}"

    def update_from(self):
        return f"UPDATE t SET {self.assignments('weight = s.weight')} FROM s WHERE s.id = t.id"

    def merge(self):
        clauses = [
            f"WHEN MATCHED AND s.kind = {self.random.randrange(4)} THEN DELETE",
            "WHEN MATCHED AND t.price < s.price THEN DO NOTHING",
            f"WHEN MATCHED THEN UPDATE SET {self.assignments('weight = s.weight')}",
            "WHEN NOT MATCHED AND s.kind > 1 THEN INSERT (id, name) VALUES (s.id, 'new')",
            "WHEN NOT MATCHED THEN INSERT VALUES (s.id, s.kind, s.name, s.price, s.weight, s.day)",
            "WHEN NOT MATCHED BY SOURCE AND t.kind = 0 THEN DELETE",
            "WHEN NOT MATCHED BY SOURCE AND t.id > 30 THEN UPDATE SET name = 'old'",
        ]
        chosen = sorted(self.random.sample(range(len(clauses)), self.random.randint(2, 6)))
        return f"MERGE INTO t USING s ON t.id = s.id {' '.join(clauses[it] for it in chosen)}"

    def overwrite(self):
        source = f"SELECT * FROM t WHERE ({self.condition()}) IS NOT TRUE UNION ALL SELECT * FROM s WHERE id < 9"
        clause, replaced = "", "true"
        if self.layout == "by-kind" and self.random.random() < 0.5:
            kind = self.random.randrange(4)
            rows = "SELECT id, name, price, weight, day FROM s"
            insert = f"INSERT INTO t (id, name, price, weight, day, kind) SELECT *, {kind} FROM ({rows})"
            return f"INSERT OVERWRITE t PARTITION (kind = {kind}) {rows}", [f"DELETE FROM t WHERE kind = {kind}", insert]
        if self.layout == "by-kind":
            source = f"SELECT * FROM s WHERE id % 4 = {self.random.randrange(4)}"
            clause, replaced = "PARTITION (kind)", "EXISTS (SELECT 1 FROM fresh WHERE fresh.kind IS NOT DISTINCT FROM t.kind)"
        steps = [f"CREATE OR REPLACE TABLE fresh AS {source}", f"DELETE FROM t WHERE {replaced}", "INSERT INTO t FROM fresh"]
        return f"INSERT OVERWRITE t {clause} {source}", steps

    def optimize(self):
        return "OPTIMIZE TABLE t", []

    def sequence(self, rounds):
        """Each round has every kind of statement once. After the last, the table is emptied and filled again."""
        for _ in range(rounds):
            for kind in self.random.sample(self.kinds, len(self.kinds)):
                yield kind()
        yield from ["TRUNCATE t", self.insert(), self.update()]


def compare_writes(query, layout, version, seed, rounds):
    namespace, model, statements = query.namespace(), duckdb.connect(), Statements(seed, layout)
    for name, options in [("t", f"{LAYOUTS[layout]} WITH ('format-version' = {version})"), ("s", "")]:
        model.execute(f"CREATE TABLE {name} {COLUMNS}")
        query.sql(f"CREATE TABLE {name} {COLUMNS} {options}", schema=namespace)
    first = [f"INSERT INTO s VALUES {statements.rows(range(0, 40, 3))}", f"INSERT INTO t VALUES {statements.rows(range(30))}"]
    reader = query.duckdb()
    for statement in [*first, *statements.sequence(rounds)]:
        text, steps = (statement, [statement]) if isinstance(statement, str) else statement
        counts = [model.execute(step).fetchall()[0][0] for step in steps]
        [[count, _]] = query.sql(text, schema=namespace)
        assert counts[-1:] in ([count], []), text
        expected = oracle.in_order(model.execute("SELECT * FROM t").fetchall())
        assert read_by_all(query, reader, f"{namespace}.t") == expected, text
    check_delta(query, f"{namespace}.t")


@pytest.mark.sample("partitioned-2-2")
@pytest.mark.parametrize(("layout", "version", "seed"), [("plain", 2, 1), ("partitioned", 2, 2), ("by-kind", 3, 3)])
def test_random_writes_match_duckdb(query, layout, version, seed):
    compare_writes(query, layout, version, seed, rounds=1)


@pytest.mark.long
@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize("version", [2, 3])
@pytest.mark.parametrize("seed", range(10, 15))
def test_many_random_writes_match_duckdb(query, layout, version, seed):
    compare_writes(query, layout, version, seed, rounds=6)


@pytest.fixture
def run(query):
    """Runs a statement in a namespace whose table `t` has the rows (1, 'a') and (2, 'b')."""
    namespace = query.namespace()
    query.sql("CREATE TABLE t AS SELECT * FROM (VALUES (1, 'a'), (2, 'b')) AS v (id, name)", schema=namespace)
    return lambda text, params=None, **options: query.sql(text, params, schema=namespace, **options)


def test_a_delete_removes_only_the_rows_that_its_condition_selects(run):
    for condition in [
        "false",
        "NULL",
        "id IN (SELECT 3)",
        "id NOT IN (SELECT CAST(NULL AS INT))",
        "EXISTS (SELECT 1 WHERE false)",
    ]:
        assert run(f"DELETE FROM t WHERE {condition}") == [[0, None]], condition
    assert run("DELETE FROM t AS x WHERE x.id IN (SELECT max(id) FROM t)")[0][0] == 1
    assert run("SELECT * FROM t") == [[1, "a"]]
    assert run("DELETE FROM t")[0][0] == 1
    assert run("SELECT * FROM t") == []


def test_a_statement_that_changes_a_row_twice_fails_and_commits_nothing(run):
    twice = "(VALUES (1, 'x'), (1, 'y'), (3, 'z')) AS s (id, name)"
    for text in [
        f"MERGE INTO t USING {twice} ON t.id = s.id WHEN MATCHED THEN UPDATE SET * WHEN NOT MATCHED THEN INSERT *",
        f"MERGE INTO t USING {twice} ON t.id = s.id WHEN MATCHED THEN DELETE",
        f"UPDATE t SET name = s.name FROM {twice} WHERE t.id = s.id",
    ]:
        with pytest.raises(QueryFailed, match="400.*more than on"):
            run(text)
    assert run('SELECT count(*) FROM "t$snapshots"') == [[1]]
    clauses = "WHEN MATCHED AND s.name = $1 THEN UPDATE SET * WHEN NOT MATCHED THEN INSERT VALUES (id, upper(name))"
    assert run(f"MERGE INTO t USING {twice} ON t.id = s.id {clauses}", ["y"])[0][0] == 2
    assert run("SELECT * FROM t ORDER BY id") == [[1, "y"], [2, "b"], [3, "Z"]]


def test_an_idempotency_key_covers_the_statement_and_its_parameters(run):
    text, key = "UPDATE t SET (id, t.name) = (id + $1, DEFAULT)", {"Idempotency-Key": "raise"}
    assert run(text, [10], headers=key) == run(text, [10], headers=key)
    with pytest.raises(QueryFailed, match="409"):
        run(text, [11], headers=key)
    assert run("SELECT * FROM t ORDER BY id") == [[11, None], [12, None]]
