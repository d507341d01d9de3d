"""Counts the verdicts of a range of seeds."""

import collections
from collections.abc import Iterable, Iterator

from .judge import DOUBTFUL, REFUSALS, RIGHT, UNEXPLAINED, VERDICTS, WRONG, Judge

REFUSED_SHARE_MAX = 0.02


class Tally:
    def __init__(self) -> None:
        self.verdicts = collections.Counter[str]()
        self._accepted = 0
        # The seeds of each verdict and kind.
        self._seeds: dict[tuple[str, str], list[int]] = collections.defaultdict(list)

    def run(self, judge: Judge, seeds: Iterable[int], tries_max: int) -> Iterator[str]:
        """Yields a report of each wrong or doubtful result, and of the first refusal of each kind."""
        for seed in seeds:
            outcome = judge.judge(seed)
            self.verdicts[outcome.verdict] += 1
            self._accepted += outcome.is_accepted
            alike = self._seeds[outcome.verdict, outcome.kind]
            alike.append(seed)
            if outcome.verdict in (WRONG, DOUBTFUL) or (outcome.verdict in REFUSALS and len(alike) == 1):
                yield judge.report(seed, outcome, tries_max)

    def _refused_share(self) -> float:
        return sum(self.verdicts[verdict] for verdict in REFUSALS) / max(self._accepted, 1)

    def is_passed(self) -> bool:
        has_faults = self.verdicts[WRONG] or self.verdicts[UNEXPLAINED]
        return self.verdicts[RIGHT] > 0 and not has_faults and self._refused_share() <= REFUSED_SHARE_MAX

    def totals(self) -> str:
        counts = ", ".join(f"{self.verdicts[verdict]} {verdict}" for verdict in VERDICTS)
        refused = f"Both oracles accept {self._accepted}, of which {self._refused_share():.2%} are refused."
        return f"{self.verdicts.total()} seeds: {counts}. {refused}"

    def summary(self) -> str:
        kinds = sorted(self._seeds.items(), key=lambda item: (VERDICTS.index(item[0][0]), -len(item[1])))
        lines = [f"{len(seeds):7} {verdict}: {kind} (seeds {str(seeds[:4])[1:-1]})" for (verdict, kind), seeds in kinds if kind]
        return "\n".join([*lines, self.totals()])
