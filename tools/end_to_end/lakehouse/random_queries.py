"""Seeded tables, and whole queries on them that have exactly one right result.

Every relation has the integers `a` and `b` and the text `s`, so any query can stand in for a table. Values are few and often null,
so that joins match and groups repeat. `LIMIT` and the windows that depend on the order of rows sort by all that they show.
"""

import itertools
import random
from collections.abc import Callable

TABLE_ROWS = {"large": 24, "medium": 9, "small": 4, "vacant": 0}
COMPARISONS = ["=", "=", "<>", "<", ">="]
# The aliases that an expression can use.
Scope = list[str]


class Generator:
    def __init__(self, seed: int) -> None:
        self._random = random.Random(seed)
        self._numbers = itertools.count()

    def _pick(self, *options: str | Callable[[], str]) -> str:
        option = self._random.choice(options)
        return option if isinstance(option, str) else option()

    def _alias(self) -> str:
        return f"r{next(self._numbers)}"

    def setup(self) -> list[str]:
        """Statements that create the tables. The largest has two data files and a delete file."""
        numbers, texts = ["NULL", *"01234"], ["NULL", "''", "'x'", "'y'", "'more than twelve bytes'"]
        statements = []
        for name, count in TABLE_ROWS.items():
            statements.append(f"CREATE TABLE {name} (a BIGINT, b INT, s VARCHAR)")
            rows = [f"({self._pick(*numbers)}, {self._pick(*numbers)}, {self._pick(*texts)})" for _ in range(count)]
            statements += [f"INSERT INTO {name} VALUES {', '.join(rows[at : at + 12])}" for at in range(0, count, 12)]
        return [*statements, "DELETE FROM large WHERE a + b = 5"]

    def query(self, depth: int) -> str:
        """`depth` limits the nesting of subqueries."""
        self._numbers = itertools.count()
        if self._random.random() < 0.85:
            return self._select([], depth)
        return (
            f"WITH w AS {self._pick('', 'MATERIALIZED')} ({self._select([], depth - 1)}) SELECT *, y.b FROM w x "
            f"{self._pick('', 'LEFT', 'RIGHT', 'FULL')} JOIN w y USING (b) WHERE {self._condition(['x', 'y'], 0)}"
        )

    def _column(self, scope: Scope) -> str:
        return f"{self._pick(*scope)}.{self._pick('a', 'b')}"

    def _number(self, scope: Scope, depth: int) -> str:
        column = self._column(scope)
        if depth > 0 and self._random.random() < 0.25:
            rows, inner = self._rows(scope, depth - 1)
            return self._pick(f"(SELECT {self._aggregate(inner)} {rows})", f"(SELECT {self._column(inner)} {rows} ORDER BY 1 LIMIT 1)")
        return self._pick(
            *[column] * 4,
            f"({column} {self._pick('+', '-')} {self._column(scope)})",
            f"coalesce({column}, 2)",
            lambda: f"CASE WHEN {self._condition(scope, depth)} THEN {column} ELSE 1 END",
        )

    def _condition(self, scope: Scope, depth: int) -> str:
        column, comparison, negation = self._column(scope), self._pick(*COMPARISONS), self._pick("", "NOT ")
        if depth > 0 and self._random.random() < 0.4:
            test = self._pick(f"{negation}EXISTS", f"{column} {negation}IN", f"{column} {comparison} {self._pick('ANY', 'ALL')}")
            alias = self._alias()
            rows, inner = self._rows(scope, depth - 1)
            query = self._pick(f"{self._column(inner)} {rows}", lambda: f"{alias}.a FROM ({self._select(scope, depth - 1)}) {alias}")
            return f"({test} (SELECT {query}))"
        return self._pick(
            lambda: f"{column} {comparison} {self._number(scope, depth)}",
            lambda: f"{negation}({self._condition(scope, depth)} {self._pick('AND', 'OR', 'OR')} {self._condition(scope, 0)})",
            f"{column} {comparison} {self._random.randrange(4)}",
            f"{column} IS {negation}NULL",
            f"({column} IS {negation}DISTINCT FROM {self._column(scope)})",
            f"{self._pick(*scope)}.s {negation}IN ('x', '')",
        )

    def _aggregate(self, scope: Scope) -> str:
        call = self._pick("count(*)", "count({})", "count(DISTINCT {})", "sum({})", "min({})", "max({})").format(self._column(scope))
        return self._pick(call, call, call, f"{call} FILTER (WHERE {self._condition(scope, 0)})")

    def _table(self, depth: int) -> str:
        if depth > 0 and self._random.random() < 0.35:
            return f"({self._select([], depth - 1)})"
        return self._random.choices(list(TABLE_ROWS), [5, 8, 5, 1])[0]

    def _rows(self, outer: Scope, depth: int) -> tuple[str, Scope]:
        """`FROM` and `WHERE`, and the aliases that they define."""
        scope = [self._alias()]
        text = f"FROM {self._table(depth)} {scope[0]}"
        for _ in range(self._random.choice([0, 0, 1] if outer or depth == 0 else [0, 1, 1, 2])):
            alias = self._alias()
            if depth > 0 and self._random.random() < 0.25:
                text += f" {self._pick('INNER', 'LEFT')} JOIN LATERAL ({self._select(scope, depth - 1)}) {alias} ON true"
            else:
                text += f" {self._pick('INNER', 'LEFT', 'RIGHT', 'FULL')} JOIN {self._table(depth)} {alias}"
                text += f" ON {self._column(scope)} = {self._column([alias])}"
                text += self._pick("", "", f" AND {self._condition([*scope, alias], 0)}")
            scope.append(alias)
        conditions = []
        if outer and self._random.random() < 0.85:
            conditions.append(f"{self._column(scope)} {self._pick(*COMPARISONS)} {self._column(outer)}")
        if self._random.random() < 0.5:
            conditions.append(self._condition(scope + outer, depth))
        return text + (" WHERE " if conditions else "") + self._pick(" AND ", " OR ").join(conditions), scope

    def _select(self, outer: Scope, depth: int) -> str:
        rows, scope = self._rows(outer, depth)
        text, key = f"{self._pick(*scope)}.s", self._column(scope)
        query = self._pick(
            lambda: f"SELECT {self._pick('', 'DISTINCT')} {self._number(scope + outer, depth)} AS a, {key} AS b, {text} AS s {rows}",
            lambda: f"SELECT {self._window(scope, key, text)} AS a, {key} AS b, {text} AS s {rows}",
            lambda: self._grouped(rows, scope, key, text),
        )
        operator = self._pick("UNION", "INTERSECT", "EXCEPT") + self._pick("", " ALL")
        return self._pick(
            *[query] * 5,
            f"{query} ORDER BY 1 DESC, 2 NULLS FIRST, 3 LIMIT {self._random.randint(1, 6)} OFFSET {self._random.randint(0, 1)}",
            lambda: f"({query}) {operator} ({self._select(outer, 0)})",
        )

    def _grouped(self, rows: str, scope: Scope, key: str, text: str) -> str:
        keys = self._pick(
            *["{0}, {1}"] * 3,
            "ROLLUP ({0}, {1})",
            "CUBE ({0}, {1})",
            "{0}, ROLLUP ({1})",
            "{0}, {1}, ROLLUP ({2})",
            "ROLLUP (({0}, {1}), {2})",
            "GROUPING SETS (({0}), ({1}), ({0}), ())",
            "({0}, {1}), GROUPING SETS (({2}), ())",
        ).format(key, text, self._column(scope))
        total = self._aggregate(scope)
        total = self._pick(total, total, f"{total} + grouping({key}, {text})", f"sum({total}) OVER (PARTITION BY {text})")
        having = self._pick("", "", f" HAVING {self._aggregate(scope)} > 1", f" HAVING {key} IS {self._pick('', 'NOT ')}NULL")
        return f"SELECT {total} AS a, {key} AS b, {text} AS s {rows} GROUP BY {keys}{having}"

    def _window(self, scope: Scope, key: str, text: str) -> str:
        partition = self._pick("", f"PARTITION BY {text}", f"PARTITION BY {self._column(scope)}")
        order = f"ORDER BY {key} {self._pick('', 'DESC', 'NULLS FIRST')}"
        frame = f"BETWEEN {self._pick('UNBOUNDED', '1')} PRECEDING AND {self._pick('CURRENT ROW', '1 FOLLOWING', 'UNBOUNDED FOLLOWING')}"
        nulls = self._pick("", " IGNORE NULLS")
        return self._pick(
            f"{self._aggregate(scope)} OVER ({partition} {self._pick('', order, f'{order} RANGE {frame}')})",
            f"{self._pick('rank', 'dense_rank')}() OVER ({partition} {order})",
            f"row_number() OVER ({partition} {order}, {text})",
            f"{self._pick('lag', 'lead')}({key}, {self._random.randrange(3)}{nulls}) OVER ({partition} ORDER BY {text}, {key})",
            f"{self._pick(f'sum({key})', f'last_value({key}{nulls})')} OVER ({partition} {order}, {text} ROWS {frame})",
        )
