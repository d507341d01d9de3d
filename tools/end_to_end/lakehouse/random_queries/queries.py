"""Queries that have exactly one right result: joins, groups, select lists, sorts, set operations and `WITH`.

A sort ends with all result columns, so ties never show, and `LIMIT` is only used with such a sort.
"""

import dataclasses
import itertools
from collections.abc import Callable, Sequence

from .choices import Choices
from .scope import Scope, Value, Windows
from .tables import COLUMNS, INTEGER, LIST, NESTED, STRUCT, TEXT
from .values import Values

GROUPING_SETS = [
    "ROLLUP ({0}, {1})",
    "CUBE ({0}, {1})",
    "{0}, ROLLUP ({1})",
    "ROLLUP (({0}, {1}))",
    "GROUPING SETS (({0}), ({1}), ({0}), ())",
    "GROUPING SETS (({0}, {1}), ({1}))",
]
# The kinds that a query's columns must have, if that matters.
Kinds = Sequence[str] | None


@dataclasses.dataclass(frozen=True)
class Query:
    """A name is empty if the column has no alias."""

    text: str
    names: Sequence[str]
    kinds: Sequence[str]
    is_sorted: bool = False


@dataclasses.dataclass(frozen=True)
class Relation:
    """Anything that can stand in `FROM`. If `has_id`, its column `id` is unique."""

    text: str
    columns: dict[str, str]
    has_id: bool = False


@dataclasses.dataclass
class Rows:
    """A `FROM` clause. `star` has the kinds of `*`. For the rest, see `Windows`; `tie_breaker` is None if there is none."""

    text: str
    columns: list[Value]
    star: list[str]
    tie_breaker: list[str] | None
    is_unique: bool


class Queries:
    """`named` has the views and `WITH` queries that can be read at present."""

    def __init__(self, choices: Choices) -> None:
        self._choose, self._numbers = choices, itertools.count()
        self.values = Values(choices, self._subquery)
        self.named: list[Relation] = []

    def fresh(self, prefix: str) -> str:
        return f"{prefix}{next(self._numbers)}"

    def query(self, around: Scope, kinds: Kinds = None) -> Query:
        return self._choose.weighted(
            (20, lambda: self._select(around, kinds)),
            (2 if around.depth > 0 else 0.5, lambda: self._set_operation(around, kinds)),
            (3 * (around.depth > 0), lambda: self.with_queries(around, lambda inner: self._select(inner, kinds))),
        )

    def _subquery(self, around: Scope, kinds: Sequence[str], is_scalar: bool) -> str:
        def total() -> str:
            rows = self.rows(around)
            value = self.values.aggregate(kinds[0], Scope(rows.columns))
            return f"SELECT {value} FROM {rows.text}{self.where(around.changed(columns=rows.columns))}"

        def first() -> str:
            rows = self.rows(around)
            scope = around.changed(columns=rows.columns)
            value = self.values.value(kinds[0], scope, 0)
            return f"SELECT {value} FROM {rows.text}{self.where(scope)} ORDER BY 1{self.values.direction()} LIMIT 1"

        def by_id() -> str:
            alias = self.fresh("r")
            scope = Scope(self._aliased(self.table(), alias).columns)
            wanted = self.values.value(INTEGER, around.changed(columns=around.outer, depth=0), 0)
            return f"SELECT {self.values.value(kinds[0], scope, 0)} FROM dense {alias} WHERE {alias}.id = {wanted}"

        if not is_scalar:
            return self.query(around, kinds).text
        return self._choose.weighted((3 * (kinds[0] != STRUCT), total), (2 * (kinds[0] not in NESTED), first), (1, by_id))

    def collected(self, around: Scope) -> Query:
        """An aggregate that takes its order from a subquery. The standard does not promise that, but both oracles do it."""
        kind, call = self._choose.pick((TEXT, "string_agg(v, ',')"), (INTEGER, "array_agg(v)"))
        rows = self.rows(around)
        scope = around.changed(columns=rows.columns)
        value, key = self.values.value(kind, scope), self.values.sort_key(rows.columns).text
        order = f"ORDER BY {key}{self.values.direction()}, 1{self._limit()}"
        text = f"SELECT {call} FROM (SELECT {value} AS v FROM {rows.text}{self.where(scope)} {order}) {self.fresh('r')}"
        return Query(text, [""], [TEXT if kind == TEXT else LIST])

    def with_queries(self, around: Scope, make_body: Callable[[Scope], Query]) -> Query:
        choose, known, inner = self._choose, len(self.named), around.changed(depth=around.depth - 1)

        def define() -> str:
            name, query = self.fresh("w"), self.query(inner)
            relation, column_list = self.as_relation(name, query)
            self.named.append(relation)
            return f"{name}{column_list} AS {choose.weighted((8, ''), (1, 'MATERIALIZED '), (0.3, 'NOT MATERIALIZED '))}({query.text})"

        def define_recursive() -> str:
            name, table = self.fresh("w"), self.table().text
            self.named.append(Relation(name, {"id": INTEGER, "a": INTEGER}))
            step = f"SELECT t.id, w.a + 1 FROM {name} w JOIN {table} t ON t.b = w.id WHERE w.a < 2"
            return f"RECURSIVE {name}(id, a) AS (SELECT id, 0 FROM small UNION {choose.pick('ALL ', '')}{step})"

        definitions = [choose.maybe(0.1, define_recursive, define), *choose.some(define, 0.3)]
        body = make_body(inner)
        del self.named[known:]
        return dataclasses.replace(body, text=f"WITH {', '.join(definitions)} {body.text}")

    def as_relation(self, text: str, query: Query) -> tuple[Relation, str]:
        """The relation with the query's columns, and the list of column names that it needs, if any."""
        if all(query.names) and len(set(query.names)) == len(query.names):
            return Relation(text, dict(zip(query.names, query.kinds, strict=True))), ""
        columns = {self.fresh("c"): kind for kind in query.kinds}
        return Relation(text, columns), f"({', '.join(columns)})"

    def _set_operation(self, around: Scope, kinds: Kinds) -> Query:
        choose, inner = self._choose, around.changed(depth=around.depth - 1)
        left = self.query(inner, kinds)

        def further() -> str:
            operator = choose.pick("UNION", "UNION", "INTERSECT", "EXCEPT") + choose.pick(" ALL", "")
            return f" {operator} ({self.query(inner, left.kinds).text})"

        text = "".join([f"({left.text})", further(), *choose.some(further, 0.2)])
        can_be_sorted = not set(left.kinds) & set(NESTED)
        order = choose.maybe(0.3 * can_be_sorted, lambda: self._order([], left.names, []) + self._limit())
        return Query(text + order, left.names, left.kinds, bool(order))

    def table(self) -> Relation:
        name = self._choose.weighted((4, "small"), (6, "medium"), (4, "dense"), (5, "large"), (0.4, "vacant"))
        return Relation(name, COLUMNS, has_id=True)

    def _aliased(self, relation: Relation, alias: str, column_list: str = "") -> Rows:
        columns = [Value(f"{alias}.{name}", kind, f"{alias}.{name}") for name, kind in relation.columns.items()]
        is_sortable = not any(column.kind in NESTED for column in columns)
        tie_breaker = [f"{alias}.id"] if relation.has_id else [it.text for it in columns] if is_sortable else None
        return Rows(
            f"{relation.text} {alias}{column_list}", columns, list(relation.columns.values()), tie_breaker, relation.has_id
        )

    def _derived(self, around: Scope, prefix: str = "") -> Rows:
        query = self.query(around)
        relation, column_list = self.as_relation(f"{prefix}({query.text})", query)
        return self._aliased(relation, self.fresh("r"), column_list)

    def source(self, depth: int) -> Rows:
        listed = Relation("(VALUES (1, 'x'), (2, NULL), (NULL, 'y'), (2, 'x'))", {"a": INTEGER, "s": TEXT})
        return self._choose.weighted(
            (10, lambda: self._aliased(self.table(), self.fresh("r"))),
            (30 * bool(self.named), lambda: self._aliased(self._choose.pick(*reversed(self.named)), self.fresh("r"))),
            (4 * (depth > 0), lambda: self._derived(Scope(depth=depth - 1))),
            (0.3, lambda: self._aliased(listed, self.fresh("r"), "(a, s)")),
        )

    def rows(self, around: Scope) -> Rows:
        rows = self.source(around.depth)
        shares = (0.6, 0.15) if self.named else (0.4, 0.12) if around.depth > 0 else (0.2,)
        self._choose.some(lambda: self._join(rows, around), *shares)
        return rows

    def _join(self, rows: Rows, around: Scope) -> None:
        """Extends `rows`."""
        choose = self._choose
        kind = choose.weighted((5, "JOIN"), (4, "LEFT JOIN"), (1, "RIGHT JOIN"), (1.5, "FULL JOIN"))
        lists = [column.text for column in rows.columns if column.kind == LIST]

        def on() -> tuple[str, Rows]:
            right = self.source(around.depth)
            rest = choose.maybe(0.25, lambda: f" AND {self.values.condition(Scope([*rows.columns, *right.columns]), 0)}")
            return f"{kind} {right.text} ON {self.match(rows.columns, right.columns)}{rest}", right

        def using() -> tuple[str, Rows]:
            right, name = self._aliased(self.table(), self.fresh("r")), choose.pick("b", "a", "s", "id", "l")
            del right.star[list(COLUMNS).index(name)]
            right.columns.append(Value(name, COLUMNS[name]))
            return f"{kind} {right.text} USING ({name})", right

        def lateral() -> tuple[str, Rows]:
            right = self._derived(around.changed(columns=rows.columns).inner(), "LATERAL ")
            return choose.pick(f"CROSS JOIN {right.text}", f"LEFT JOIN {right.text} ON true"), right

        def cross(right: Rows) -> tuple[str, Rows]:
            return f"CROSS JOIN {right.text}", right

        def unnest() -> tuple[str, Rows]:
            return cross(self._aliased(Relation(f"UNNEST({choose.pick(*lists)}) AS", {"e": INTEGER}), self.fresh("r"), "(e)"))

        is_one_table = rows.is_unique and len(rows.columns) == len(COLUMNS)
        # A later table could make the key of `USING` ambiguous.
        if any(column.qualified is None for column in rows.columns):
            rows.columns[:] = [column for column in rows.columns if column.qualified]
        text, right = choose.weighted(
            (12, on),
            (2 * is_one_table, using),
            (2 * (around.depth > 0), lateral),
            (0.5, lambda: cross(self.source(0))),
            (0.7 * bool(lists), unnest),
        )
        rows.text += f" {text}"
        rows.columns += right.columns
        rows.star += right.star
        rows.tie_breaker = rows.tie_breaker and right.tie_breaker and rows.tie_breaker + right.tie_breaker
        rows.is_unique &= right.is_unique

    def match(self, left: Sequence[Value], right: Sequence[Value]) -> str:
        """A condition that relates two sides, mostly by equal keys."""
        choose = self._choose
        shared = [column for column in left if any(column.kind == other.kind for other in right)]
        integers = [column for column in shared if column.kind == INTEGER]

        def pair(columns: Sequence[Value]) -> tuple[str, str]:
            column = self.values.column(columns)
            return column.text, choose.pick(*(other.text for other in right if other.kind == column.kind))

        def two(template: str, columns: Sequence[Value]) -> str:
            return template.format(*pair(columns), *pair(columns))

        if not shared:
            return self.values.condition(Scope([*left, *right]), 0)
        return choose.weighted(
            (10, lambda: "{} = {}".format(*pair(shared))),
            (2, lambda: two("{} = {} AND {} = {}", shared)),
            (1, lambda: "({} IS NOT DISTINCT FROM {})".format(*pair(shared))),
            (0.7, lambda: two("({} = {} OR {} = {})", shared)),
            (2.5 * bool(integers), lambda: two(self.values.row("{0}", "{2}") + " = ({1}, {3})", integers)),
            (0.5 * bool(integers), lambda: two("ARRAY[{0}::INT, {2}::INT] = ARRAY[{1}::INT, {3}::INT]", integers)),
            (1.5 * bool(integers), lambda: choose.pick("{} < {}", "{} >= {}", "{} <> {}", "{} + 1 = {}").format(*pair(integers))),
        )

    def where(self, scope: Scope, share: float = 0.45) -> str:
        choose = self._choose
        conditions = choose.some(lambda: self.match(scope.columns, scope.outer), 0.75 * bool(scope.outer))
        conditions += choose.some(lambda: self.values.condition(scope), share)
        return f" WHERE {choose.maybe(0.15, ' OR ', ' AND ').join(conditions)}" if conditions else ""

    def _select(self, around: Scope, kinds: Kinds) -> Query:
        rows = self.rows(around)
        is_one_source = len({column.text.partition(".")[0] for column in rows.columns}) == 1
        if self._choose.maybe(0.35 * (is_one_source and not around.outer), True):
            rows.columns = [dataclasses.replace(it, text=it.text.partition(".")[2]) for it in rows.columns]
        scope = around.changed(columns=rows.columns)
        source = f"FROM {rows.text}{self.where(scope)}"
        return self._choose.weighted(
            (5, lambda: self._finish(source, scope, kinds)),
            (3, lambda: self._finish(source, scope.changed(windows=Windows(rows.tie_breaker or [], rows.is_unique)), kinds)),
            (4, lambda: self._grouped(source, scope, kinds)),
            (0.5 * (kinds is None), Query(f"SELECT * {source}", [""] * len(rows.star), rows.star)),
        )

    def _grouped(self, source: str, rows: Scope, kinds: Kinds) -> Query:
        choose = self._choose
        keys = list(dict.fromkeys(choose.some(lambda: self.values.key(rows.columns), 0.8, 0.45)))
        sets = choose.maybe(0.35 * (len(keys) == 2), lambda: choose.pick(*GROUPING_SETS))
        has_order = not sets and not any(key.kind in NESTED for key in keys)
        windows = choose.maybe(0.2, Windows([key.text for key in keys] if has_order else [], True), None)
        scope = rows.changed(columns=keys, grouped=Scope(rows.columns), has_grouping_sets=bool(sets), windows=windows)

        def group_by(items: Sequence[Value], names: Sequence[str]) -> str:
            def spell(key: Value) -> str:
                at = next((at for at, item in enumerate(items) if item.text == key.text), None)
                if at is None:
                    return key.text
                is_own_name = names[at] and not any(
                    it.text.rpartition(".")[2] == names[at] for it in [*rows.columns, *rows.outer]
                )
                return choose.weighted(
                    (2, key.text), (2, str(at + 1)), (1 * bool(is_own_name and names.count(names[at]) == 1), names[at])
                )

            listed = sets.format(*(key.text for key in keys)) if sets else ", ".join(map(spell, keys))
            return f" GROUP BY {listed}" if keys else ""

        return self._finish(source, scope, kinds, group_by)

    def _items(self, scope: Scope, kinds: Kinds) -> list[Value]:
        if kinds is not None:
            return [Value(self.values.value(kind, scope), kind) for kind in kinds]
        keys = [key for key in scope.columns if scope.grouped and self._choose.maybe(0.8, True)]
        return [*keys, self.values.any_value(scope), *self._choose.some(lambda: self.values.any_value(scope), 0.7, 0.3)]

    def _finish(self, source: str, scope: Scope, kinds: Kinds, group_by: Callable[..., str] | None = None) -> Query:
        """Adds the select list, and the clauses that can refer to it."""
        choose, items = self._choose, self._items(scope, kinds)
        # The manual lists where an alias hides a column, unlike in the oracles. So only qualified columns meet aliases of their names.
        may_hide = all(column.text == column.qualified for column in (scope.grouped or scope).columns)
        names = [
            choose.weighted((3, ""), (5, lambda: self.fresh("c")), (3 * may_hide, lambda: choose.pick(*COLUMNS))) for _ in items
        ]
        clauses = group_by(items, names) if group_by else ""
        clauses += choose.maybe(0.3 * bool(group_by), lambda: f" HAVING {self.values.condition(scope.changed(windows=None))}")
        qualify = choose.maybe(0.06 * bool(scope.windows), lambda: f" QUALIFY {self.values.window(INTEGER, scope)} <= 2")

        def by_expressions() -> tuple[str, str]:
            hidden = choose.some(lambda: self.values.value(INTEGER, scope.changed(outer=())) + " + 0", 0.3)
            return "", self._order(hidden, names, items) + self._limit()

        def distinct_on() -> tuple[str, str]:
            key = self.values.sort_key(scope.columns).text
            return f"DISTINCT ON ({key}) ", self._order([key], names, items) + self._limit()

        can_be_sorted = not any(item.kind in NESTED for item in items)
        distinct, order = choose.weighted(
            (10, ("", "")),
            (1.5, ("DISTINCT ", "")),
            (5 * can_be_sorted, by_expressions),
            (0.7 * can_be_sorted, lambda: ("DISTINCT ", self._order([], names, items) + self._limit())),
            (0.7 * can_be_sorted, distinct_on),
        )
        if scope.windows and scope.windows.definitions:
            clauses += f" WINDOW {', '.join(scope.windows.definitions)}"
        listed = ", ".join(f"{item.text} AS {name}" if name else item.text for item, name in zip(items, names, strict=True))
        return Query(
            f"SELECT {distinct}{listed} {source}{clauses}{qualify}{order}", names, [it.kind for it in items], bool(order)
        )

    def _order(self, first_keys: Sequence[str], names: Sequence[str], items: Sequence[Value]) -> str:
        def spell(at: int) -> str:
            # A column without an alias can have a table column's name too.
            is_unique = names[at] and names.count(names[at]) == 1 and (all(names) or names[at] not in COLUMNS)
            is_short = bool(items) and 2 < len(items[at].text) < 60 and not items[at].text.startswith(("'", "-"))
            return self._choose.weighted(
                (5, str(at + 1)), (5 * bool(is_unique), names[at]), (2 * is_short, lambda: items[at].text), (0.1, f"({at + 1})")
            )

        keys = [*first_keys, *map(spell, self._choose.shuffled(list(range(len(names)))))]
        return f" ORDER BY {', '.join(key + self.values.direction() for key in keys)}"

    def _limit(self) -> str:
        choose = self._choose
        return choose.maybe(
            0.5, lambda: f" LIMIT {choose.pick(3, 1, 2, 5, 8)}{choose.maybe(0.3, f' OFFSET {choose.pick(1, 2)}')}"
        )
