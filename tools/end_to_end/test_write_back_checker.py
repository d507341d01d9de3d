"""The linearizability checker rejects planted bad histories, and agrees with an exhaustive search."""

import collections
import itertools
import random

import pytest

from lakehouse.linearizability import INDETERMINATE, Operation, first_violation


def write(value, start, end=INDETERMINATE):
    return Operation(True, value, start, end)


def read(value, start, end):
    return Operation(False, value, start, end)


# The last operation of each is the first that cannot be explained.
BAD = {
    "lost write": [write("a", 0, 1), read(None, 2, 3)],
    "stale read": [write("a", 0, 1), write("b", 2, 3), read("a", 4, 5)],
    "deleted key reappears": [write("a", 0, 1), write(None, 2, 3), read(None, 4, 5), read("a", 6, 7)],
    "value that nobody wrote": [write("a", 0, 1), read("x", 2, 3)],
    "read from the future": [write("a", 2, 3), read("a", 0, 1)],
    "read of a future indeterminate write": [write("a", 2), read("a", 0, 1)],
    "new then old during a write": [write("a", 0, 1), write("b", 2, 9), read("b", 3, 4), read("a", 5, 6)],
    "concurrent writes in both orders": [write("a", 0, 1), write("b", 0, 1), read("a", 2, 3), read("b", 4, 5)],
    "indeterminate write undone": [write("a", 0, 1), write("b", 2), read("b", 3, 4), read("a", 5, 6)],
    "indeterminate write applied twice": [write("a", 0), read("a", 1, 2), write("b", 3, 4), read("a", 5, 6)],
    "indeterminate delete applied twice": [
        write(None, 0),
        write("a", 1, 2),
        read(None, 3, 4),
        write("b", 5, 6),
        read(None, 7, 8),
    ],
    "indeterminate delete before its start": [write("a", 0, 1), write(None, 4), read(None, 2, 3)],
}
GOOD = {
    "old then new during a write": [write("a", 0, 1), write("b", 2, 9), read("a", 3, 4), read("b", 5, 6)],
    "later start takes effect first": [write("a", 0, 5), write("b", 1, 2), read("a", 6, 7)],
    "indeterminate write never applied": [write("a", 0, 1), write("b", 2), read("a", 3, 4)],
    "indeterminate write applied late": [write("a", 0), write("b", 1, 2), read("b", 3, 4), read("a", 5, 6)],
    "indeterminate delete applied late": [write(None, 0), write("a", 1, 2), read("a", 3, 4), read(None, 5, 6)],
}


@pytest.mark.parametrize("name", BAD)
def test_a_planted_bad_history_is_rejected_at_the_planted_operation(name):
    *before, planted = BAD[name]
    assert first_violation(before) is None
    assert first_violation(BAD[name]) is planted


@pytest.mark.parametrize("name", GOOD)
def test_a_surprising_but_legal_history_is_accepted(name):
    assert first_violation(GOOD[name]) is None


def has_legal_order(left, value=None):
    """The definition: some operation that no other one precedes can go first."""
    if all(each.end == INDETERMINATE for each in left):
        return True
    firsts = [each for each in left if not any(other.end < each.start for other in left)]
    return any(has_legal_order(left - {each}, each.value) for each in firsts if each.is_write or each.value == value)


def random_history(chance):
    names = (str(number) for number in itertools.count())
    values = [chance.choice([None, next(names), next(names)]) for _ in range(chance.randint(1, 4))]

    def span():
        start = chance.randrange(12)
        return start, start + chance.randrange(4)

    writes = [write(value, *span()[: chance.choice([1, 2, 2])]) for value in values]
    return writes + [read(chance.choice([None, *values]), *span()) for _ in range(chance.randint(1, 4))]


def test_the_checker_agrees_with_an_exhaustive_search():
    chance, verdicts = random.Random(1), collections.Counter()
    for _ in range(5000):
        history = random_history(chance)
        is_legal = has_legal_order(frozenset(history))
        assert (first_violation(history) is None) == is_legal, history
        verdicts[is_legal] += 1
    assert min(verdicts[True], verdicts[False]) > 1000
