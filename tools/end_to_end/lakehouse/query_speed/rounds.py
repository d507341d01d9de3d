"""Times the sides in turn, and checks every result."""

import dataclasses
import datetime
import decimal
import random
import statistics
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from .. import oracle
from ..oracle import Row
from .sides import Timed

Run = Callable[[], Timed]


class WrongResult(Exception):
    """A side returned other rows than the expected ones."""


@dataclasses.dataclass
class Case:
    """One piece of work, as each side does it. Without `expected`, every result must equal the first one."""

    runs: Mapping[str, Run]
    expected: Mapping[str, Sequence[Row]] | None = None


@dataclasses.dataclass
class Times:
    """The seconds of each round, by case and side."""

    seconds: dict[str, dict[str, list[float]]]

    @property
    def sides(self) -> list[str]:
        return list(next(iter(self.seconds.values())))

    def of(self, cases: Iterable[str]) -> "Times":
        return Times({case: self.seconds[case] for case in cases})

    def totals(self, side: str) -> list[float]:
        """Each round's sum over the cases."""
        return [sum(each) for each in zip(*(by_side[side] for by_side in self.seconds.values()), strict=True)]

    def median(self, side: str) -> float:
        return statistics.median(self.totals(side))

    def ratio(self, side: str, other: str) -> float:
        """The median of the rounds' ratios."""
        return statistics.median(one / two for one, two in zip(self.totals(side), self.totals(other), strict=True))

    def worst_ratio(self, side: str, other: str) -> float:
        """The highest `ratio` of a single case."""
        return max(self.of([case]).ratio(side, other) for case in self.seconds)


def measure(part: str, cases: Mapping[str, Case], rounds: int, warm_up: int = 1) -> Times:
    """Runs `warm_up` rounds that do not count, then `rounds`. The sides take turns at each case, in random order, so that
    a machine whose speed drifts slows all alike."""
    times = Times({name: {side: [] for side in case.runs} for name, case in cases.items()})
    first: dict[str, Sequence[Row]] = {}
    for number in range(-warm_up, rounds):
        print(f"{part}: {'warming up' if number < 0 else f'round {number + 1} of {rounds}'}", file=sys.stderr)
        for name, case in cases.items():
            # The first side goes first once, since its rows have the types in which the others' are compared.
            order = random.sample(list(case.runs), len(case.runs)) if name in first else list(case.runs)
            for side in order:
                seconds, rows = case.runs[side]()
                first.setdefault(name, rows)
                if found := difference(rows, case.expected[side] if case.expected else first[name]):
                    raise WrongResult(f"{part}, {name}, {side}: {found}")
                if number >= 0:
                    times.seconds[name][side].append(seconds)
    return times


def difference(actual: Sequence[Row], expected: Sequence[Row]) -> str | None:
    """Compares rows in any order, since ties leave the order open. Trino's text is read as the expected type."""
    if len(actual) != len(expected):
        return f"there are {len(actual)} rows, not {len(expected)}"
    models = [next((value for value in column if value is not None), None) for column in zip(*expected, strict=True)]
    ours = oracle.in_order([_parsed(*pair) for pair in zip(row, models, strict=True)] for row in actual)
    theirs = oracle.in_order(expected)
    unrounded = [[_unrounded(*pair) for pair in zip(*rows, strict=True)] for rows in zip(ours, theirs, strict=True)]
    return oracle.difference(unrounded, theirs)


class _Rounded(decimal.Decimal):
    """A decimal of Trino's where the other engines have a double: a quotient or an average."""


def _parsed(value: Any, model: Any) -> Any:
    if not isinstance(value, str):
        return value
    if isinstance(model, datetime.date):
        return datetime.date.fromisoformat(value)
    if isinstance(model, float):
        return _Rounded(value)
    return decimal.Decimal(value) if isinstance(model, decimal.Decimal) else value


def _unrounded(value: Any, expected: Any) -> Any:
    """`expected`, if `value` is that number rounded to its own last digit."""
    if isinstance(value, _Rounded) and isinstance(expected, float):
        rounded = decimal.Decimal(repr(expected)).quantize(value, decimal.ROUND_HALF_UP)
        return expected if rounded == value else value
    return value
