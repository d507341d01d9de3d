"""The decisions that make a statement, recorded as a tree so that the statement can be shrunk.

Any tree can be replayed, and the first option of each decision is the simplest. A pruned tree therefore gives a smaller
statement that is still well typed and still has one right result, which editing its text would not ensure.
"""

import dataclasses
import random
from collections.abc import Callable, Iterator
from typing import Any


@dataclasses.dataclass
class Choice:
    """Option `index` of `count`. `parts` are the decisions that were made while that option was built."""

    index: int = 0
    count: int = 0
    parts: list["Choice"] = dataclasses.field(default_factory=list)

    def descendants(self) -> Iterator["Choice"]:
        for part in self.parts:
            yield part
            yield from part.descendants()

    def simpler(self) -> Iterator["Choice"]:
        """Replacements for this decision: its first option, and the decisions within it that seem to be of its kind."""
        if self.index or any(part.index for part in self.descendants()):
            yield Choice()
        yield from (part for part in self.descendants() if part.count == self.count > 2)
        if self.index and self.parts:
            yield Choice(0, self.count, self.parts)

    def replaced(self, old: "Choice", new: "Choice") -> "Choice":
        return new if self is old else Choice(self.index, self.count, [part.replaced(old, new) for part in self.parts])


class Choices:
    """Decides by a seed, or as in a tree. An option that is a function is called only if it is chosen."""

    def __init__(self, source: int | Choice) -> None:
        self.tree = Choice()
        self._random = random.Random(source) if isinstance(source, int) else None
        # The unfinished decisions, each with the one that it replays.
        self._open = [(self.tree, source if isinstance(source, Choice) else Choice())]

    def weighted(self, *options: tuple[float, Any]) -> Any:
        """One of the pairs of weight and option. A weight of 0 rules an option out."""
        parent, replayed = self._open[-1]
        position, weights = len(parent.parts), [weight for weight, _ in options]
        model = replayed.parts[position] if position < len(replayed.parts) else Choice()
        index = self._random.choices(range(len(options)), weights)[0] if self._random else model.index % len(options)
        if not weights[index]:
            index = next(at for at, weight in enumerate(weights) if weight)
        parent.parts.append(Choice(index, len(options)))
        self._open.append((parent.parts[-1], model))
        option = options[index][1]
        result = option() if callable(option) else option
        self._open.pop()
        return result

    def pick(self, *options: Any) -> Any:
        return self.weighted(*((1, option) for option in options))

    def maybe(self, share: float, option: Any, otherwise: Any = "") -> Any:
        return self.weighted((1 - share, otherwise), (share, option))

    def some(self, make: Callable[[], Any], *shares: float) -> list[Any]:
        """One result of `make` for each share, with that probability."""
        made = [self.maybe(share, make, None) for share in shares]
        return [each for each in made if each is not None]

    def shuffled(self, items: list[Any]) -> list[Any]:
        rest = list(items)
        return list(self.pick(lambda: [rest.pop(self.pick(*range(len(rest)))) for _ in items]))
