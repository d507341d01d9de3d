"""Expressions, conditions, aggregates and windows. `lakehouse.expressions` tries all functions; these only connect the clauses."""

import re
from collections.abc import Callable, Sequence

from .choices import Choices
from .scope import Scope, Value
from .tables import BOOLEAN, DATE, DECIMAL, INTEGER, LIST, LITERALS, NESTED, REAL, STRUCT, TEXT

KINDS = {INTEGER: 12, TEXT: 4, DATE: 2, DECIMAL: 2, BOOLEAN: 1, REAL: 0.7, LIST: 0.8, STRUCT: 0.4}
COMPARISONS = ["=", "=", "<>", "<", ">=", ">", "<="]
# `$kind` stands for any expression of that kind.
FORMULAS = {
    INTEGER: [
        "($integer + $integer)",
        "($integer - $integer)",
        "($integer - $integer)",
        "($integer * 2)",
        "($integer % 2)",
        "($integer / nullif($integer, 0))",
        "(- $integer)",
        "abs($integer)",
        "greatest($integer, $integer)",
        "nullif($integer, $integer)",
        "length($text)",
        "($date - $date)",
        "CAST(extract(month FROM $date) AS INT)",
        "CASE $integer WHEN 1 THEN $integer WHEN 2 THEN 0 END",
        "CASE WHEN $boolean THEN $integer ELSE '0' END",
    ],
    DECIMAL: ["($decimal + $decimal)", "($decimal - $integer)", "($decimal * $integer)", "round($decimal, 1)"],
    TEXT: ["upper($text)", "($text || $text)", "substring($text, 1, 1)", "CAST($integer AS VARCHAR)", "nullif($text, '')"],
    DATE: ["($date + 1)", "least($date, $date)", "CAST($date - INTERVAL '1 month' AS DATE)"],
    REAL: ["CAST($integer AS DOUBLE PRECISION)"],
    LIST: ["ARRAY[CAST($integer AS INT), CAST($integer AS INT)]"],
}
# The same for one column `{}`, with the kind of the result. These are never constant, so they can be keys.
KEY_FORMULAS = {
    INTEGER: [("({} % 2)", INTEGER), ("({} + 1)", INTEGER), ("coalesce({}, 0)", INTEGER), ("({} > 1)", BOOLEAN)],
    DECIMAL: [("round({})", DECIMAL)],
    TEXT: [("upper({})", TEXT), ("length({})", INTEGER)],
    DATE: [("CAST(date_trunc('month', {}) AS DATE)", DATE)],
    LIST: [("{}[1]", INTEGER)],
    STRUCT: [("({}).x", INTEGER)],
}
AGGREGATES = {
    INTEGER: ["count(*)", "sum($integer)", "count($integer)", "count($text)", "min($integer)", "max($integer)"],
    DECIMAL: ["sum($decimal)", "max($decimal)"],
    REAL: ["avg($integer)"],
    TEXT: ["min($text)", "max($text)"],
    DATE: ["min($date)", "max($date)"],
    BOOLEAN: ["bool_or($boolean)", "bool_and($boolean)"],
}
DISTINCT_AGGREGATES = ["count(DISTINCT $integer)", "count(DISTINCT $text)", "sum(DISTINCT $integer)", "count(DISTINCT $list)"]
# A frame's bounds in their order. `{}` is an offset.
BOUNDS = ["UNBOUNDED PRECEDING", "{} PRECEDING", "CURRENT ROW", "{} FOLLOWING", "UNBOUNDED FOLLOWING"]
OFFSETS = {INTEGER: ["1", "2", "0"], DECIMAL: ["1", "0.5"], DATE: ["INTERVAL '1 day'", "INTERVAL '6 days'", "1"]}

# Makes a query with columns of these kinds in a scope. If the flag is set, it has at most one row.
Subquery = Callable[[Scope, Sequence[str], bool], str]


class Values:
    """`size` limits the nesting of an expression."""

    def __init__(self, choices: Choices, subquery: Subquery) -> None:
        self._choose, self._subquery = choices, subquery
        self.has_rows = False

    def row(self, *members: str) -> str:
        """The left side of a comparison of rows."""
        self.has_rows = True
        return f"({', '.join(members)})"

    def any_value(self, scope: Scope, size: int = 2) -> Value:
        def of_any_kind() -> Value:
            kind = self._choose.weighted(*((weight, kind) for kind, weight in KINDS.items()))
            return Value(self.value(kind, scope, size), kind)

        return self._choose.weighted((bool(scope.columns), lambda: self.column(scope.columns)), (2, of_any_kind))

    def column(self, columns: Sequence[Value]) -> Value:
        return self._choose.weighted(*((3 if it.kind == INTEGER else 1, it) for it in columns))

    def key(self, columns: Sequence[Value]) -> Value:
        """A column, or a formula of one."""
        column = self.column(columns)
        formulas = [Value(text.format(column.text), kind) for text, kind in KEY_FORMULAS.get(column.kind, [])]
        return self._choose.maybe(0.25 * bool(formulas), lambda: self._choose.pick(*formulas), column)

    def sort_key(self, columns: Sequence[Value]) -> Value:
        """The same, but never nested."""
        key = self.key(columns) if columns else Value("(1 + 1)", INTEGER)
        return Value(f"({key.text} IS NULL)", BOOLEAN) if key.kind in NESTED else key

    def direction(self) -> str:
        return self._choose.weighted((5, ""), (3, " DESC"), (1, " NULLS FIRST"), (1, " DESC NULLS FIRST"))

    def value(self, kind: str, scope: Scope, size: int = 1) -> str:
        choose, is_compound = self._choose, size > 0
        own, outer = ([it.text for it in columns if it.kind == kind] for columns in (scope.columns, scope.outer))

        def operand() -> str:
            return self.value(kind, scope, size - 1)

        return choose.weighted(
            (10 * bool(own), lambda: choose.pick(*own)),
            (1, lambda: choose.pick(*LITERALS[kind])),
            (2 * bool(outer), lambda: choose.pick(*outer)),
            (12 * bool(scope.grouped and kind != STRUCT), lambda: self._group_value(kind, scope)),
            (12 * bool(scope.windows and (kind in AGGREGATES or scope.windows.tie_breaker)), lambda: self.window(kind, scope)),
            (5 * (is_compound and kind in FORMULAS), lambda: self._fill(choose.pick(*FORMULAS[kind]), scope, size - 1)),
            (8 * (kind == BOOLEAN), lambda: self.condition(scope, size - 1)),
            (1 * is_compound, lambda: f"coalesce({operand()}, {operand()})"),
            (1 * is_compound, lambda: f"CASE WHEN {self.condition(scope, 0)} THEN {operand()} ELSE {operand()} END"),
            (1 * (scope.depth > 0), lambda: f"({self._subquery(scope.inner(), [kind], True)})"),
        )

    def _fill(self, template: str, scope: Scope, size: int) -> str:
        return re.sub(r"\$(\w+)", lambda match: self.value(match[1], scope, size), template)

    def condition(self, scope: Scope, size: int = 1) -> str:
        choose = self._choose

        def combined() -> str:
            return f"({self.condition(scope, size - 1)} {choose.pick('AND', 'OR')} {self.condition(scope, size - 1)})"

        return choose.weighted(
            (8, lambda: self._test(scope, size)),
            (3 * (size > 0), combined),
            (1 * (size > 0), lambda: f"(NOT {self.condition(scope, size - 1)})"),
            (0.5 * (size > 0), lambda: f"({self.condition(scope, size - 1)} IS {choose.pick('NOT TRUE', 'FALSE', 'NULL')})"),
            (0.7, lambda: self._row_test(scope)),
            (4 * (scope.depth > 0), lambda: self._subquery_test(scope)),
        )

    def _operand(self, scope: Scope, size: int) -> Value:
        return self._choose.weighted(
            (3 * bool(scope.columns), lambda: self.key(scope.columns)),
            (6 if scope.grouped or scope.windows else 1, lambda: Value(self.value(INTEGER, scope, size), INTEGER)),
        )

    def _comparison(self, kind: str) -> str:
        return self._choose.pick(*(("=", "<>") if kind in NESTED else COMPARISONS))

    def _test(self, scope: Scope, size: int) -> str:
        choose, left = self._choose, self._operand(scope, size)
        negation = choose.maybe(0.3, "NOT ")

        def literal() -> str:
            return choose.pick(*LITERALS[left.kind])

        def other() -> str:
            return self.value(left.kind, scope, size)

        is_scalar = left.kind not in NESTED
        test = choose.weighted(
            (2, f"IS {negation}NULL"),
            (5, lambda: f"{self._comparison(left.kind)} {literal()}"),
            (5, lambda: f"{self._comparison(left.kind)} {other()}"),
            (1, lambda: f"IS {negation}DISTINCT FROM {other()}"),
            (1 * is_scalar, lambda: f"{negation}BETWEEN {literal()} AND {other()}"),
            (2 * is_scalar, lambda: f"{negation}IN ({', '.join([literal(), *choose.some(literal, 0.8, 0.4, 0.4)])})"),
            (0.5 * is_scalar, lambda: f"{negation}IN ({other()}, {choose.pick(literal, 'NULL')})"),
            (3 * (left.kind == TEXT), lambda: f"{negation}LIKE '{choose.pick('x%', '%e%', '_')}'"),
        )
        return f"({left.text} {test})"

    def _any_row(self, scope: Scope) -> tuple[str, list[str]]:
        members = [self.sort_key(scope.columns), self.sort_key(scope.columns)]
        return self.row(members[0].text, members[1].text), [member.kind for member in members]

    def _row_test(self, scope: Scope) -> str:
        row, kinds = self._any_row(scope)

        def other() -> str:
            return f"({', '.join(self.value(kind, scope, 0) for kind in kinds)})"

        test = self._choose.pick(
            lambda: f"{self._choose.pick(*COMPARISONS)} {other()}",
            lambda: f"{self._choose.pick('IN', 'NOT IN')} ({other()}, {other()})",
            lambda: f"IS {self._choose.pick('', 'NOT ')}DISTINCT FROM {other()}",
        )
        return f"({row} {test})"

    def _subquery_test(self, scope: Scope) -> str:
        choose = self._choose

        def of_value() -> tuple[str, list[str]]:
            left = self._operand(scope, 0)
            test = choose.pick("IN", "NOT IN", lambda: f"{self._comparison(left.kind)} {choose.pick('ANY', 'ALL')}")
            return f"{left.text} {test}", [left.kind]

        def of_row() -> tuple[str, list[str]]:
            row, kinds = self._any_row(scope)
            return f"{row} {choose.pick('IN', 'NOT IN')}", kinds

        test, kinds = choose.weighted((2, ("EXISTS", [INTEGER])), (2, ("NOT EXISTS", [INTEGER])), (5, of_value), (1, of_row))
        return f"({test} ({self._subquery(scope.inner(), kinds, False)}))"

    def _group_value(self, kind: str, scope: Scope) -> str:
        assert scope.grouped
        return self._choose.maybe(
            0.2 * (scope.has_grouping_sets and kind == INTEGER),
            lambda: f"grouping({', '.join(self.column(scope.columns).text for _ in range(self._choose.pick(1, 2)))})",
            lambda: self.aggregate(kind, scope.grouped),
        )

    def aggregate(self, kind: str, rows: Scope) -> str:
        """`rows` has no outer columns, because an aggregate of those alone belongs to the outer query."""
        choose = self._choose

        def in_order(template: str, element_kind: str) -> str:
            element = self.value(element_kind, rows, 0)
            keys = choose.some(lambda: self.sort_key(rows.columns).text + self.direction(), 0.6)
            # The cast keeps a constant from being taken for a position.
            element = (
                f"CAST({element} AS {'INT' if element_kind == INTEGER else 'VARCHAR'})"
                if element in LITERALS[element_kind]
                else element
            )
            return template.format(
                "" if keys else choose.maybe(0.3, "DISTINCT "), element, ", ".join([*keys, element + self.direction()])
            )

        call = choose.weighted(
            (6 * (kind in AGGREGATES), lambda: self._fill(choose.pick(*AGGREGATES[kind]), rows, choose.pick(0, 0, 1))),
            (1.5 * (kind == INTEGER), lambda: self._fill(choose.pick(*DISTINCT_AGGREGATES), rows, 0)),
            (4 * (kind == TEXT), lambda: in_order("string_agg({}{}, ',' ORDER BY {})", TEXT)),
            (1 * (kind == LIST), lambda: in_order("array_agg({}{} ORDER BY {})", INTEGER)),
            (0.2 * (kind == INTEGER), lambda: f"percentile_disc(0.5) WITHIN GROUP (ORDER BY {self.value(kind, rows, 0)} + 0)"),
        )
        return call + choose.maybe(0.15, lambda: f" FILTER (WHERE {self.condition(rows, 0)})")

    def window(self, kind: str, scope: Scope) -> str:
        choose, windows, rows = self._choose, scope.windows, scope.changed(windows=None, outer=(), depth=0)
        assert windows
        can_be_ordered = bool(windows.tie_breaker)

        def keys() -> list[str]:
            return [self.sort_key(rows.columns).text + self.direction() for _ in range(choose.pick(1, 1, 2))]

        def total_order() -> str:
            return f"ORDER BY {', '.join([*choose.maybe(0.7, keys, []), *windows.take_tie_breaker()])}"

        def partial_order() -> str:
            return f"ORDER BY {', '.join(keys())}"

        def aggregate() -> str:
            call = self._fill(choose.pick(*AGGREGATES[kind]), rows, 0)
            return call + choose.maybe(0.1, lambda: f" FILTER (WHERE {self.condition(rows.changed(grouped=None), 0)})")

        def rows_frame() -> str:
            return f"{total_order()} {self._frame('ROWS', OFFSETS[INTEGER])}"

        def peer_frame() -> str:
            key = self.sort_key(rows.columns)
            unit, offsets = choose.pick(("RANGE", OFFSETS.get(key.kind, [])), ("GROUPS", OFFSETS[INTEGER]))
            return f"ORDER BY {key.text}{self.direction()} {self._frame(unit, offsets)}"

        has_aggregate, is_integer = kind in AGGREGATES, kind == INTEGER
        call, order = choose.weighted(
            (4 * has_aggregate, lambda: (aggregate(), choose.pick("", partial_order, peer_frame, peer_frame))),
            (2 * has_aggregate * can_be_ordered, lambda: (aggregate(), rows_frame())),
            (2 * is_integer, lambda: (choose.pick("rank()", "dense_rank()"), partial_order())),
            (2 * is_integer * can_be_ordered, lambda: (choose.pick("row_number()", "row_number()", "ntile(3)"), total_order())),
            (2 * (kind == REAL), lambda: (choose.pick("percent_rank()", "cume_dist()"), partial_order())),
            (2 * can_be_ordered, lambda: (self._neighbour(kind, rows), total_order())),
            (1 * can_be_ordered, lambda: (self._frame_value(kind, rows), choose.pick(total_order, rows_frame))),
        )
        partition = choose.some(lambda: self.key(rows.columns).text, *([0.6, 0.15] if rows.columns else []))
        clauses = [f"PARTITION BY {', '.join(partition)}" if partition else "", order]
        definition = f"({' '.join(clauses).strip()})"
        if not choose.maybe(0.1, True):
            return f"{call} OVER {definition}"
        name = f"v{len(windows.definitions)}"
        windows.definitions.append(f"{name} AS {definition}")
        return f"{call} OVER {name}"

    def _neighbour(self, kind: str, rows: Scope) -> str:
        choose = self._choose
        default = choose.weighted(
            (6, ""), (3, lambda: f", {choose.pick(*LITERALS[kind])}"), (1, lambda: f", {self.value(kind, rows, 0)}")
        )
        rest = choose.maybe(0.5, f", {choose.pick(1, 2, 0)}{default}")
        return f"{choose.pick('lag', 'lead')}({self.value(kind, rows, 0)}{rest}{choose.maybe(0.08, ' IGNORE NULLS')})"

    def _frame_value(self, kind: str, rows: Scope) -> str:
        call = self._choose.pick("first_value({}{})", "last_value({}{})", "nth_value({}, 2{})")
        return call.format(self.value(kind, rows, 0), self._choose.maybe(0.15, " IGNORE NULLS"))

    def _frame(self, unit: str, offsets: Sequence[str]) -> str:
        choose = self._choose
        bounds = [bound for bound in BOUNDS if offsets or "{}" not in bound]
        first = choose.pick(*range(len(bounds) - 1))
        start, end = bounds[first], choose.pick(*bounds[max(first, 1) :])
        near, far = sorted(choose.pick(*offsets or [""]) for _ in range(2))
        # A frame that ends before it starts is legal, but rare.
        is_descending = (start == end == BOUNDS[1]) != choose.maybe(0.03 if start == end else 0.5, True, False)
        start, end = (start.format(far), end.format(near)) if is_descending else (start.format(near), end.format(far))
        frame = choose.maybe(0.3 * (end == "CURRENT ROW"), start, f"BETWEEN {start} AND {end}")
        return f"{unit} {frame}{choose.maybe(0.02, ' EXCLUDE CURRENT ROW')}"
