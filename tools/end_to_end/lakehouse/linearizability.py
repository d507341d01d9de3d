"""A linearizability checker for the history of one key.

The key is a register that starts absent. Each PUT writes a value that no other PUT writes, and a DELETE writes None.
The checker walks through the history in time order, and keeps every state that some legal order of operations can reach.
"""

import dataclasses
import math
from collections.abc import Iterable

# The end of a write without a definite response. It takes effect at any time after its start, or never.
INDETERMINATE = math.inf

# A value, and the operations in progress that have already taken effect.
State = tuple[str | None, frozenset["Operation"]]


@dataclasses.dataclass(frozen=True, eq=False)
class Operation:
    """A write of `value`, or a read that returned it. A read that failed does not belong in a history."""

    is_write: bool
    value: str | None
    start: float
    end: float
    note: str = ""


def first_violation(history: Iterable[Operation]) -> Operation | None:
    """The first operation whose response no legal order explains, or None if the history is linearizable."""
    operations = _with_puts_decided(list(history))
    events = [(each.start, False, each) for each in operations]
    events += [(each.end, True, each) for each in operations if each.end != INDETERMINATE]
    # Indeterminate DELETEs are interchangeable once they have started, so a state only counts how many it has used.
    states: dict[State, int] = {(None, frozenset()): 0}
    in_progress: set[Operation] = set()
    spare_deletes = 0
    for _, is_end, operation in sorted(events, key=lambda event: event[:2]):
        if operation.end == INDETERMINATE:
            spare_deletes += 1
        elif not is_end:
            in_progress.add(operation)
        else:
            states = _after(operation, states, in_progress, spare_deletes)
            in_progress.remove(operation)
            if not states:
                return operation
    return None


def explain(history: Iterable[Operation], violation: Operation, seconds: float = 30) -> str:
    """The violation, and the operations of the preceding `seconds`."""
    near = [each for each in history if each.start <= violation.end and each.end >= violation.start - seconds]
    lines = [
        f"{'>' if each is violation else ' '} {each.start:.3f} to {each.end:.3f} "
        f"{'write' if each.is_write else 'read'} {each.value} {each.note}"
        for each in sorted(near, key=lambda each: each.start)
    ]
    return "\n".join([f"not linearizable: {violation}", *lines])


def _with_puts_decided(history: list[Operation]) -> list[Operation]:
    """An indeterminate PUT took effect before its value was first returned. If it never was, it may as well have failed."""
    first_read: dict[str | None, float] = {}
    for each in history:
        if not each.is_write:
            first_read[each.value] = min(each.end, first_read.get(each.value, math.inf))
    puts = [each.value for each in history if each.is_write and each.value is not None]
    assert len(puts) == len(set(puts)), "two PUTs wrote the same value"
    decided = []
    for each in history:
        if each.end != INDETERMINATE or each.value is None:
            decided.append(each)
        elif each.value in first_read:
            decided.append(dataclasses.replace(each, end=max(each.start, first_read[each.value])))
    return decided


def _after(ending: Operation, states: dict[State, int], in_progress: set[Operation], spare_deletes: int) -> dict[State, int]:
    """The states in which `ending` has taken effect, each with the fewest indeterminate DELETEs that reach it."""
    reached: dict[State, int] = {}
    fewest = dict(states)
    stack = list(states)
    while stack:
        value, done = state = stack.pop()
        used = fewest[state]
        if ending in done:
            reached[value, done - {ending}] = used
            continue
        steps = [((each.value, done | {each}), used) for each in in_progress - done if each.is_write or each.value == value]
        if value is not None and used < spare_deletes:
            steps.append(((None, done), used + 1))
        for following, count in steps:
            if count < fewest.get(following, math.inf):
                fewest[following] = count
                stack.append(following)
    return reached
