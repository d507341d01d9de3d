"""What an expression may use at its place in a statement."""

import dataclasses
from collections.abc import Sequence
from typing import Any


@dataclasses.dataclass(frozen=True)
class Value:
    """An expression and its kind. `qualified` is how a subquery names it, if it is a table's column."""

    text: str
    kind: str
    qualified: str | None = None


@dataclasses.dataclass
class Windows:
    """The state of one query's window functions.

    Rows that are equal in `tie_breaker` are equal in all columns. Unless there are no such rows, only one function may depend on
    their order, because two could number them differently. `definitions` are those of the `WINDOW` clause.
    """

    tie_breaker: list[str]
    is_unique: bool
    definitions: list[str] = dataclasses.field(default_factory=list)

    def take_tie_breaker(self) -> list[str]:
        taken = self.tie_breaker
        if not self.is_unique:
            self.tie_breaker = []
        return taken


@dataclasses.dataclass(frozen=True)
class Scope:
    """`depth` limits the nesting of subqueries. Aggregates are allowed if there is `grouped`, which is what they read."""

    columns: Sequence[Value] = ()
    outer: Sequence[Value] = ()
    depth: int = 0
    grouped: "Scope | None" = None
    has_grouping_sets: bool = False
    windows: Windows | None = None

    def inner(self) -> "Scope":
        """The scope around a subquery."""
        visible = [Value(it.qualified, it.kind, it.qualified) for it in [*self.columns, *self.outer] if it.qualified]
        return Scope(outer=visible, depth=self.depth - 1)

    def changed(self, **changes: Any) -> "Scope":
        return dataclasses.replace(self, **changes)
