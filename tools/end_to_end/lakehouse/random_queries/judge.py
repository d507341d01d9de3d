"""Gives a seed's case its verdict, and shrinks the case and its tables if Nilas fails it.

DuckDB and PostgreSQL are the oracles. Nilas also runs each case in one of six variants: without the optional rules of
DataFusion's optimisers, without dynamic filters, without the column cache, with one partition, with five partitions and
batches of three rows, or as the union of the rows for which a filter is true, false and null. Nilas's own passes, such as
the ordering of joins, stay on.

- `right`: The rows are those of both oracles, or of one if the other differs or fails. The variant has the same rows, or is
  refused.
- `wrong`: The oracles agree on other rows, or the variant has other rows.
- `refused`: Both oracles accept the statement, and Nilas refuses it with advice (`ADVICE`). A fault of the planner gets
  general advice, so read the list of kinds too.
- `unexplained`: Both oracles accept the statement, and Nilas fails without advice or with an internal error. It also counts
  as refused.
- `doubtful`: The oracles do not agree, and neither has Nilas's rows. Read these, since the fault can be on either side.
- `unjudged`: Both oracles fail, or Nilas and one of them. Also, DuckDB alone cannot fail a comparison of rows, whose nulls it
  treats otherwise.

The shrinker simplifies the generator's decisions, and then removes rows from the tables.
"""

import dataclasses
import re
from collections.abc import Callable

from .engines import PROCESSES, USUAL, Engines, Refusal, Result, is_same
from .statements import Case, generate
from .tables import seeded_tables

VERDICTS = ("right", "wrong", "refused", "unexplained", "doubtful", "unjudged")
RIGHT, WRONG, REFUSED, UNEXPLAINED, DOUBTFUL, UNJUDGED = VERDICTS
REFUSALS = (REFUSED, UNEXPLAINED)
# Nilas's own refusals end with an instruction. DataFusion's errors do not, and an internal error is never a refusal.
ADVICE = re.compile(r"(?!internal).*; (add|cast|choose|give|list|move|name|rewrite|swap|use|write) ", re.DOTALL)
SPLIT = "with a split filter"
VARIANTS = [SPLIT, *(name for name in PROCESSES if name != USUAL)]
# So many consecutive seeds share their tables.
SEEDS_PER_TABLES = 250
# How often a failure that depends on timing is tried before it counts as gone.
ATTEMPTS_MAX = 6
SHOWN_ROWS_MAX = 12


@dataclasses.dataclass(frozen=True)
class Outcome:
    """`kind` is equal for failures that are alike. `is_accepted` says that both oracles run the case."""

    verdict: str
    kind: str
    is_accepted: bool
    results: dict[str, Result]

    def describe(self) -> str:
        def shown(result: Result) -> str:
            if isinstance(result, Refusal):
                return " ".join(result.message.split())[:300]
            return f"{len(result)} rows: {', '.join(map(str, result[:SHOWN_ROWS_MAX]))}"

        return "\n".join(f"-- {name}: {shown(result)}" for name, result in self.results.items())


class Judge:
    def __init__(self, engines: Engines) -> None:
        self._engines = engines

    def judge(self, seed: int) -> Outcome:
        self._engines.load(seeded_tables(seed // SEEDS_PER_TABLES))
        return self._outcome(generate(seed), VARIANTS[seed % len(VARIANTS)])

    def _oracles(self, case: Case) -> dict[str, Result]:
        return {name: oracle.run([*case.steps, case.query.text]) for name, oracle in self._engines.oracles.items()}

    def _outcome(self, case: Case, variant: str | None) -> Outcome:
        results, is_sorted = self._oracles(case), case.query.is_sorted
        theirs = [result for result in results.values() if not isinstance(result, Refusal)]
        is_accepted = len(theirs) == len(results)
        if not theirs:
            # Nothing shows that the case has one right result.
            return Outcome(UNJUDGED, "no oracle runs it", False, results)
        ours = results["Nilas"] = self._engines.nilas[USUAL].run([*case.steps, case.query.text])
        if isinstance(ours, Refusal):
            verdict = REFUSED if ADVICE.match(ours.message) else UNEXPLAINED
            return Outcome(verdict if is_accepted else UNJUDGED, _kind_of(ours), is_accepted, results)
        is_agreed = is_accepted and is_same(theirs[0], theirs[1], is_sorted)
        if not any(is_same(ours, result, is_sorted) for result in theirs):
            if case.compares_rows and isinstance(results["PostgreSQL"], Refusal):
                return Outcome(UNJUDGED, "only DuckDB runs it, which takes the nulls in rows for values", False, results)
            return Outcome(WRONG if is_agreed else DOUBTFUL, USUAL, is_accepted, results)
        if variant:
            process, text = (USUAL, case.split) if variant == SPLIT else (variant, case.query.text)
            other = results[f"Nilas {variant}"] = self._engines.nilas[process].run([*case.steps, text])
            if isinstance(other, Refusal):
                return Outcome(RIGHT, f"refused {variant}: {_kind_of(other)}", is_accepted, results)
            if not is_same(ours, other, is_sorted and variant != SPLIT):
                return Outcome(WRONG, variant, is_accepted, results)
        return Outcome(RIGHT, "", is_accepted, results)

    def report(self, seed: int, outcome: Outcome, tries_max: int) -> str:
        """A script that shows the failure of the seed that was just judged. Shrinking runs up to `tries_max` smaller cases."""
        shrinker = _Shrinker(self._engines, generate(seed), outcome, self._outcome)
        shrinker.shrink(tries_max)
        case, lines = shrinker.case, [f"-- {outcome.verdict}, seed {seed}: {outcome.kind}"]
        if outcome.verdict not in REFUSALS:
            lines += [f"{text};" for name in shrinker.table_names() for text in self._engines.tables[name].statements()]
        lines += [f"{text};" for text in [*case.steps, case.query.text, *[case.split] * (outcome.kind == SPLIT)]]
        return "\n".join([*lines, shrinker.outcome.describe()])


def _kind_of(refusal: Refusal) -> str:
    """The start of the message, without what it quotes from the statement."""
    return re.sub(r"""\b[a-z]+\d+\b[.\w]*|\d+|"[^"]*"|'[^']*'|`[^`]*`|\(.*""", "_", " ".join(refusal.message.split()))[:90]


class _Shrinker:
    """Keeps the smallest case that fails as the first one did."""

    def __init__(self, engines: Engines, case: Case, outcome: Outcome, judge: Callable[[Case, str | None], Outcome]) -> None:
        self._engines, self._judge = engines, judge
        self.case, self.outcome = case, outcome
        self._attempts, self._tries_left = 1, 0

    def shrink(self, tries_max: int) -> None:
        if not tries_max:
            return
        if self.outcome.verdict not in REFUSALS and not (self._fails(self.case) and self._fails(self.case)):
            self._attempts = ATTEMPTS_MAX
        self._tries_left = tries_max
        tried = {self._text(self.case)}
        while self._shrink_statements(tried):
            pass
        if self.outcome.verdict not in REFUSALS:
            # Loading a table takes several commits.
            self._tries_left = tries_max // 8
            for name in self.table_names():
                self._shrink_table(name)

    def table_names(self) -> list[str]:
        return [name for name in self._engines.tables if re.search(rf"\b{name}\b", self._text(self.case))]

    def _text(self, case: Case) -> str:
        return case.text + case.split * (self.outcome.kind == SPLIT)

    def _fails(self, case: Case) -> bool:
        for _ in range(self._attempts):
            self._tries_left -= 1
            outcome = self._judge(case, self.outcome.kind if self.outcome.kind in VARIANTS else None)
            if (outcome.verdict, outcome.kind) == (self.outcome.verdict, self.outcome.kind):
                self.case, self.outcome = case, outcome
                return True
        return False

    def _shrink_statements(self, tried: set[str]) -> bool:
        """One pass over the decisions, from the outermost. Returns whether it has found a smaller case."""
        first, position = self.case, 0
        while self._tries_left > 0 and position < len(decisions := list(self.case.choices.descendants())):
            for simpler in decisions[position].simpler():
                case = generate(self.case.choices.replaced(decisions[position], simpler))
                if (text := self._text(case)) not in tried and len(text) < len(self._text(self.case)):
                    tried.add(text)
                    if self._fails(case):
                        break
            else:
                position += 1
        return self.case is not first

    def _shrink_table(self, name: str) -> None:
        """Removes ever shorter runs of rows."""
        table = self._engines.tables[name]
        length = len(table.rows) // 2
        while length and self._tries_left > 0:
            start = 0
            while start < len(table.rows) > length and self._tries_left > 0:
                smaller = dataclasses.replace(table, rows=table.rows[:start] + table.rows[start + length :])
                self._engines.load([smaller])
                if self._fails(self.case):
                    table = smaller
                else:
                    start += length
            length //= 2
        self._engines.load([table])
