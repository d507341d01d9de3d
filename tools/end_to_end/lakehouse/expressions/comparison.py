"""Runs expressions on `nilas-query` and DuckDB, many in one statement, and reports the smallest parts that differ."""

import dataclasses
import decimal
import http.client
import math
import re
from collections.abc import Callable, Sequence
from typing import Any

import duckdb
import pyarrow

from .. import oracle
from ..query import QueryFailed, QueryProcess
from .generator import Expression

BATCH = 24
DAY_MICROSECONDS = 86_400_000_000
# Where DuckDB gives a value and we may answer 400. docs/query/sql.md lists each.
LISTED_REFUSALS = re.compile(
    r"[Oo]verflow|out of range|[Dd]ivide by zero|zero raised to a negative power|field position must not be zero"
    r"|RANGE window frames are not supported for ORDER BY type"
    r"|Function 'substr' requires Int64, but received Int(8|16)|Error parsing timestamp from '[+-]"
)
# DuckDB's rewrites of comparisons turn some nulls into true or false, so it evaluates expressions as they are written.
# It writes years outside 1 to 9999 in another way than ISO 8601, so it gives no value for text with them.
DUCKDB_SETUP = """
    SET TimeZone = 'UTC'; SET threads = 1; SET disabled_optimizers = 'expression_rewriter';
    CREATE MACRO of_four_digits(moment) AS
        CASE WHEN year(CAST(moment AS TIMESTAMP)) NOT BETWEEN 1 AND 9999 THEN error('year') ELSE moment END
"""

Values = list[Any]


@dataclasses.dataclass(frozen=True)
class Place:
    """Where expressions are evaluated: how several make one statement, and how its result is divided among them."""

    statement: Callable[[Sequence[str]], str]
    split: Callable[[pyarrow.Table, int], list[Values]]


def _select(rest: str) -> Place:
    return Place(
        lambda texts: "SELECT " + ", ".join(f"{text} AS c{number}" for number, text in enumerate(texts)) + rest,
        lambda table, _: [plain_values(column.combine_chunks()) for column in table.columns],
    )


def _split_union(table: pyarrow.Table, count: int) -> list[Values]:
    rows = sorted(map(tuple, oracle.rows_of(table)))
    return [[row[1:] for row in rows if row[0] == number] for number in range(count)]


ROWS = _select(" FROM t ORDER BY id")
CONSTANTS = _select("")
GROUPS = _select(" FROM t GROUP BY id % 3 ORDER BY id % 3")
QUERIES = Place(
    lambda texts: " UNION ALL ".join(f"SELECT {number}, a, b FROM ({text}) q (a, b)" for number, text in enumerate(texts)),
    _split_union,
)


def plain_values(array: pyarrow.Array) -> Values:
    """Python values that do not depend on an engine's choice of type. Python's own dates end with the year 9999."""
    kind = array.type
    if pyarrow.types.is_date32(kind):
        return [None if days is None else days * DAY_MICROSECONDS for days in array.cast(pyarrow.int32()).to_pylist()]
    if pyarrow.types.is_timestamp(kind) or pyarrow.types.is_duration(kind):
        factor = {"s": 10**9, "ms": 10**6, "us": 1000, "ns": 1}[kind.unit]
        return [None if count is None else count * factor // 1000 for count in array.cast(pyarrow.int64()).to_pylist()]
    if pyarrow.types.is_interval(kind):
        return [it and (it.months * 30 + it.days) * DAY_MICROSECONDS + it.nanoseconds // 1000 for it in array.to_pylist()]
    return list(array.to_pylist())


def for_duckdb(statement: str) -> str:
    """DuckDB has no binary literals, and writes the type of a struct in round brackets."""
    statement = re.sub(r"STRUCT<(.*?)>", r"STRUCT(\1)", statement)
    return re.sub(r"\bX('[0-9a-f]*')", r"from_hex(\1)", statement)


def is_same(ours: Any, theirs: Any) -> bool:
    if isinstance(ours, list) and isinstance(theirs, list):
        return len(ours) == len(theirs) and all(map(is_same, ours, theirs))
    numbers = (int, float, decimal.Decimal)
    if float in (type(ours), type(theirs)) and isinstance(ours, numbers) and isinstance(theirs, numbers):
        return math.isclose(ours, theirs, rel_tol=oracle.DOUBLE_TOLERANCE) or (math.isnan(ours) and math.isnan(theirs))
    return bool(ours == theirs)


class Comparison:
    """The same table in both engines, and what has been found on it."""

    def __init__(self, query: QueryProcess, setup: Sequence[str]) -> None:
        self.query, self.namespace, self.model = query, query.namespace(), duckdb.connect()
        self.model.execute(DUCKDB_SETUP)
        for statement in setup:
            self.model.execute(for_duckdb(statement))
            query.sql(statement, schema=self.namespace)
        self.compared = 0
        self.refused: list[str] = []
        self.failures: list[str] = []

    def expected(self, place: Place, expression: Expression) -> Values | None:
        """DuckDB's values, or None if it has none. A form that it cannot parse is a fault of the test."""
        statement = for_duckdb(place.statement([expression.theirs]))
        try:
            return place.split(self.model.execute(statement).to_arrow_table(), 1)[0]
        except (duckdb.ParserException, duckdb.CatalogException):
            raise
        except duckdb.Error:
            return None

    def check(self, place: Place, expressions: Sequence[Expression]) -> None:
        """Compares the expressions. One that DuckDB refuses may give any value, but no internal error."""
        cases = [(expression, self.expected(place, expression)) for expression in expressions]
        valued = [(expression, wanted) for expression, wanted in cases if wanted is not None]
        self.compared += len(valued)
        for start in range(0, len(valued), BATCH):
            self._check_batch(place, valued[start : start + BATCH])
        for expression in (expression for expression, wanted in cases if wanted is None):
            outcome = self._run(place, [expression])
            if isinstance(outcome, QueryFailed) and outcome.status != 400:
                self.failures.append(f"{expression.ours}\n    {outcome}")

    def _run(self, place: Place, expressions: Sequence[Expression]) -> list[Values] | Exception:
        statement = place.statement([expression.ours for expression in expressions])
        try:
            return place.split(oracle.arrow_result(self.query, statement, schema=self.namespace), len(expressions))
        except (QueryFailed, http.client.IncompleteRead) as error:
            return error

    def _check_batch(self, place: Place, cases: Sequence[tuple[Expression, Values]]) -> None:
        outcome = self._run(place, [expression for expression, _ in cases])
        if isinstance(outcome, Exception) and len(cases) > 1:
            before = len(self.refused) + len(self.failures)
            self._check_batch(place, cases[: len(cases) // 2])
            self._check_batch(place, cases[len(cases) // 2 :])
            if len(self.refused) + len(self.failures) == before:
                self.failures.append(f"only together: {place.statement([it.ours for it, _ in cases])}\n    {outcome}")
            return
        for number, (expression, wanted) in enumerate(cases):
            found = outcome if isinstance(outcome, Exception) else outcome[number]
            if is_listed_refusal(found):
                self.refused.append(f"{expression.ours}\n    {found}")
            elif not is_same(found, wanted):
                self.failures.append(self._smallest(expression) or describe(expression, found, wanted))

    def _smallest(self, expression: Expression) -> str | None:
        """Describes the innermost operand that differs by itself."""
        for operand in (operand for operand in expression.operands if operand.operands):
            wanted, outcome = self.expected(ROWS, operand), self._run(ROWS, [operand])
            found = outcome if isinstance(outcome, Exception) else outcome[0]
            if wanted is not None and not is_listed_refusal(found) and not is_same(found, wanted):
                return self._smallest(operand) or describe(operand, found, wanted)
        return None


def is_listed_refusal(found: Values | Exception) -> bool:
    return isinstance(found, QueryFailed) and found.status == 400 and bool(LISTED_REFUSALS.search(found.message))


def describe(expression: Expression, found: Values | Exception, wanted: Values) -> str:
    if isinstance(found, Exception):
        return f"{expression.ours}\n    {str(found).splitlines()[0][:300]}"
    for row, (ours, theirs) in enumerate(zip(found, wanted, strict=False)):
        if not is_same(ours, theirs):
            return f"{expression.ours}\n    row {row} is {ours!r}, not {theirs!r}"
    return f"{expression.ours}\n    {len(found)} rows, not {len(wanted)}"
