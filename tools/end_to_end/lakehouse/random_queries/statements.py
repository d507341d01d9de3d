"""Whole cases: a query, and the views or writes that come before it."""

import dataclasses

from .choices import Choice, Choices
from .queries import Queries, Query, Relation
from .scope import Scope, Value
from .tables import COLUMNS, DATE, DECIMAL, INTEGER, LAYOUTS, TEXT

WRITTEN = {"a": INTEGER, "b": INTEGER, "s": TEXT, "d": DATE, "m": DECIMAL}
TARGET = [Value(f"t.{name}", kind, f"t.{name}") for name, kind in COLUMNS.items()]
# Queries with the columns `id` and `v` whose rows are up to the engine. `{rows}` has `id`, which is unique, and the keys `k` and `o`.
VARYING = [
    "SELECT id, row_number() OVER (PARTITION BY k ORDER BY o) AS v FROM {rows}",
    "SELECT id, ntile(2) OVER (ORDER BY o) AS v FROM {rows}",
    "SELECT id, lag(id) OVER (PARTITION BY k ORDER BY o) AS v FROM {rows}",
    "SELECT id, 1 AS v FROM {rows} ORDER BY o LIMIT 3",
    "SELECT id, 1 AS v FROM {rows} LIMIT 3",
    "SELECT DISTINCT ON (k) id, 1 AS v FROM {rows} ORDER BY k, o",
    "SELECT min(id) AS id, (array_agg(id))[1] AS v FROM {rows} GROUP BY k",
    "SELECT min(id) AS id, sum(1e0 / id + 1e15 * (id % 3 - 1)) AS v FROM {rows} GROUP BY k",
    "SELECT id, random() * 2 AS v FROM {rows}",
]
# Each has one right result, whatever rows `w` has.
READ_TWICE = [
    "SELECT count(*) FROM (SELECT id, v FROM w EXCEPT SELECT id, v FROM w) x",
    "SELECT count(*) FROM w x FULL JOIN w y ON x.id = y.id WHERE x.v IS DISTINCT FROM y.v OR x.id IS NULL OR y.id IS NULL",
    "SELECT id FROM w UNION ALL SELECT id FROM {rows} WHERE id NOT IN (SELECT id FROM w)",
    "SELECT count(*) FROM w x WHERE v <= 1 AND id IN (SELECT id FROM w WHERE v > 1)",
]


@dataclasses.dataclass(frozen=True)
class Case:
    """`steps` run before `query`. `split` returns the same rows, as the parts for which a filter is true, false and null."""

    steps: list[str]
    query: Query
    split: str
    compares_rows: bool
    choices: Choice

    @property
    def text(self) -> str:
        return "; ".join([*self.steps, self.query.text])


def generate(source: int | Choice) -> Case:
    """The case of a seed, or of another case's edited choices."""
    choices = Choices(source)
    generator = _Generator(choices)
    query = generator.any_case()
    compares_rows = generator.values.has_rows
    return Case(generator.steps, query, generator.split(query), compares_rows, choices.tree)


class _Generator:
    def __init__(self, choices: Choices) -> None:
        self._choose, self._queries = choices, Queries(choices)
        self.values = self._queries.values
        self.steps: list[str] = []

    def any_case(self) -> Query:
        return self._choose.weighted(
            (60, lambda: self._queries.query(Scope(depth=1))),
            (17, lambda: self._queries.query(Scope(depth=2))),
            (1, lambda: self._queries.collected(Scope(depth=1))),
            (5, self._read_twice),
            (6, self._through_views),
            (11, self._writes),
        )

    def split(self, query: Query) -> str:
        columns = [Value(f"q.q{at}", kind) for at, kind in enumerate(query.kinds)]
        condition = self.values.condition(Scope(columns))
        rows = f"SELECT * FROM ({query.text}) q({', '.join(f'q{at}' for at in range(len(columns)))})"
        return " UNION ALL ".join(f"{rows} WHERE {test}" for test in (condition, f"NOT {condition}", f"{condition} IS NULL"))

    def _read_twice(self) -> Query:
        choose = self._choose
        keys = [choose.pick("t.b", "t.a % 2", "t.s", "t.d", "t.id % 2") for _ in "ko"]
        source = choose.pick(
            "large t",
            "dense t",
            "large t LEFT JOIN dense u ON t.b = u.id",
            "(SELECT DISTINCT id, a, b, s, d FROM large) t",
            "(SELECT * FROM large WHERE id % 2 = 0 UNION ALL SELECT * FROM large WHERE id % 2 = 1) t",
        )
        rows = f"(SELECT t.id, {keys[0]} AS k, {keys[1]} AS o FROM {source}) r"
        return Query(f"WITH w AS ({choose.pick(*VARYING)}) {choose.pick(*READ_TWICE)}".format(rows=rows), [""], [INTEGER])

    def _through_views(self) -> Query:
        def define() -> None:
            name, query = f"view{len(self.steps)}", self._queries.query(Scope(depth=self._choose.pick(0, 1)))
            relation, column_list = self._queries.as_relation(name, query)
            self.steps.append(f"CREATE OR REPLACE VIEW {name}{column_list} AS {query.text}")
            self._queries.named.append(relation)

        define()
        self._choose.some(define, 0.3)
        return self._queries.query(Scope(depth=self._choose.pick(0, 1)))

    def _writes(self) -> Query:
        return self._choose.maybe(0.15, self._create_as, self._changes)

    def _create_as(self) -> Query:
        query = self._queries.query(Scope(depth=1))
        relation, column_list = self._queries.as_relation("target", query)
        text = f"SELECT * FROM ({query.text}) q{column_list}" if column_list else query.text
        self.steps.append(f"CREATE OR REPLACE TABLE target AS {text}")
        return Query("SELECT * FROM target", list(relation.columns), query.kinds)

    def _changes(self) -> Query:
        choose = self._choose
        layout = choose.maybe(0.4, lambda: choose.pick(*LAYOUTS[1:]))
        self.steps.append(f"CREATE OR REPLACE TABLE target{layout} AS SELECT * FROM {choose.pick('medium', 'dense', 'large')}")

        def change(around: Scope) -> Query:
            return Query(choose.pick(self._delete, self._update, self._insert, self._merge, self._merge), [], [])

        def write() -> str:
            # A write that reads its own table must see the rows from before it.
            self._queries.named = choose.maybe(0.15, [Relation("target", COLUMNS)], [])
            return choose.weighted(
                (20, lambda: change(Scope()).text),
                (1.5, lambda: self._queries.with_queries(Scope(depth=1), change).text),
                (1 * (not self._queries.named), lambda: self._insert("OVERWRITE")),
                (0.3, "TRUNCATE target"),
            )

        self.steps += [write(), *choose.some(write, 0.25)]
        return Query("SELECT * FROM target", list(COLUMNS), list(COLUMNS.values()))

    def _written(self) -> list[str]:
        return self._choose.shuffled(list(WRITTEN))[: self._choose.pick(1, 2, 3)]

    def _new_values(self, names: list[str], scope: Scope) -> list[str]:
        return [self._choose.maybe(0.1, "NULL", lambda name=name: self.values.value(WRITTEN[name], scope)) for name in names]

    def _insert(self, mode: str = "INTO") -> str:
        names = self._written()

        def row() -> str:
            return f"({', '.join(self._new_values(names, Scope()))})"

        rows = self._choose.maybe(
            0.75,
            lambda: self._queries.query(Scope(depth=1), [WRITTEN[name] for name in names]).text,
            lambda: f"VALUES {', '.join([row(), *self._choose.some(row, 0.6, 0.3)])}",
        )
        return f"INSERT {mode} target ({', '.join(names)}) {rows}"

    def _assignments(self, scope: Scope) -> str:
        names = self._written()
        values = self._new_values(names, scope)
        as_row = f"({', '.join(names)}) = ({', '.join(values)})"
        return self._choose.maybe(0.15 * (len(names) > 1), as_row, ", ".join(map("{} = {}".format, names, values)))

    def _keyed_source(self) -> tuple[str, str, list[Value]]:
        """A relation `n`, a condition by which a row of the target matches at most one of its rows, and its columns."""
        choose, table = self._choose, self._choose.pick(*self._queries.named, self._queries.table)
        table = table if table.columns == COLUMNS else self._queries.table()
        keys = choose.pick(["id"], ["a"], ["a", "b"], ["a", "b"], ["b", "s"], ["l"], ["p"])
        rest = [name for name in WRITTEN if name not in keys]
        columns = [Value(f"n.{name}", COLUMNS[name], f"n.{name}") for name in keys + rest]
        listed = ", ".join([*keys, *(f"max({name}) AS {name}" for name in rest)])
        ours, theirs = ([f"{alias}.{key}" for key in keys] for alias in "tn")
        condition = choose.weighted(
            (3, " AND ".join(map("{} = {}".format, ours, theirs))),
            (2 * (len(keys) > 1), lambda: f"{self.values.row(*ours)} = ({', '.join(theirs)})"),
            (1, " AND ".join(map("({} IS NOT DISTINCT FROM {})".format, ours, theirs))),
        )
        return f"(SELECT {listed} FROM {table.text} GROUP BY {', '.join(keys)}) n", condition, columns

    def _delete(self) -> str:
        def using() -> str:
            source = self._queries.source(1)
            return f" USING {source.text} WHERE {self._queries.match(TARGET, source.columns)}"

        return "DELETE FROM target AS t" + self._choose.maybe(
            0.3, using, lambda: self._queries.where(Scope(TARGET, depth=1), 0.95)
        )

    def _update(self) -> str:
        def alone() -> str:
            scope = Scope(TARGET, depth=1)
            return self._assignments(scope) + self._queries.where(scope, 0.8)

        def joined() -> str:
            source, condition, columns = self._keyed_source()
            return f"{self._assignments(Scope(TARGET + columns))} FROM {source} WHERE {condition}"

        return f"UPDATE target AS t SET {self._choose.maybe(0.35, joined, alone)}"

    def _merge(self) -> str:
        choose = self._choose
        source, condition, columns = self._keyed_source()
        both = Scope(TARGET + columns, depth=choose.pick(0, 0, 1))

        def change(scope: Scope) -> str:
            return choose.weighted((2, "DELETE"), (5, lambda: f"UPDATE SET {self._assignments(scope)}"), (0.5, "DO NOTHING"))

        def insert() -> str:
            names = self._written()
            return f"INSERT ({', '.join(names)}) VALUES ({', '.join(self._new_values(names, Scope(columns)))})"

        def guard(scope: Scope, share: float) -> str:
            return choose.maybe(share, lambda: f" AND {self.values.condition(scope)}")

        clauses = [
            choose.maybe(0.35, lambda: f" WHEN MATCHED AND {self.values.condition(both)} THEN {change(both)}"),
            f" WHEN MATCHED{guard(both, 0.2)} THEN {change(both)}",
            choose.maybe(0.7, lambda: f" WHEN NOT MATCHED{guard(Scope(columns), 0.25)} THEN {insert()}"),
            choose.maybe(0.1, lambda: f" WHEN NOT MATCHED BY SOURCE{guard(Scope(TARGET), 0.5)} THEN {change(Scope(TARGET))}"),
        ]
        return f"MERGE INTO target AS t USING {source} ON {condition}{''.join(clauses)}"
