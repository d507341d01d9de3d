"""Fills the forms with random operands."""

import dataclasses
import random
import re

from . import forms, values

KINDS = list(values.CONSTANTS)
FILES, ROWS_PER_FILE = 3, 8
NULL_SHARE = 0.1
WORD = re.compile(r"\$([A-Za-z_]+)")


@dataclasses.dataclass(frozen=True)
class Expression:
    """One expression or query in both dialects."""

    ours: str
    theirs: str
    operands: tuple["Expression", ...] = ()


def for_each_type(templates: list[str]) -> list[str]:
    """The forms, with `$T` replaced by each type."""
    return list(dict.fromkeys(template.replace("$T", f"${kind}") for template in templates for kind in KINDS))


def forms_of(kind: str) -> list[str]:
    """All forms that give the type."""
    general = [template.replace("$T", f"${kind}") for template in forms.OF_ANY_TYPE]
    return forms.FORMS[kind] + general + (for_each_type(forms.CONDITIONS_ON_ANY_TYPE) if kind == "bool" else [])


FORMS = {kind: forms_of(kind) for kind in KINDS}


class Generator:
    """The table and the expressions of one seed."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)

    def table(self) -> list[str]:
        """The statements that make the table `t`. Each file has a part of a column's values, so that filters prune files."""
        columns = [(f"{kind}_{number}", kind) for kind in values.COLUMNS for number in (1, 2)]
        definitions = ", ".join(f"{name} {values.COLUMNS[kind]}" for name, kind in columns)
        statements = [f"CREATE TABLE t (id BIGINT, {definitions})"]
        for file in range(FILES):
            pools = [self._pool(kind) for _, kind in columns]
            ids = range(file * ROWS_PER_FILE, (file + 1) * ROWS_PER_FILE)
            rows = (", ".join([str(row), *map(self.random.choice, pools)]) for row in ids)
            statements.append("INSERT INTO t VALUES " + ", ".join(f"({row})" for row in rows))
        return statements

    def _pool(self, kind: str) -> list[str]:
        constants = values.CONSTANTS[kind]
        chosen = self.random.sample(constants, self.random.randint(2, min(6, len(constants))))
        return chosen + ["NULL"] * self.random.randint(0, 1)

    def fill(self, template: str, depth: int, column_share: float) -> Expression:
        """The form with operands of at most `depth` further forms. `column_share` of the leaves read columns."""
        ours, _, theirs = template.partition(" <=> ")
        parts = [self._word(word, depth, column_share) for word in WORD.findall(ours)]
        numbers = iter(range(1, len(parts) + 1))
        numbered = WORD.sub(lambda _: f"${next(numbers)}", ours)

        def spell(text: str, dialect: str) -> str:
            return re.sub(r"\$(\d+)", lambda found: getattr(parts[int(found[1]) - 1], dialect), text)

        operands = tuple(part for part in parts if part.operands)
        return Expression(spell(numbered, "ours"), spell(theirs or numbered, "theirs"), operands or (Expression("1", "1"),))

    def bounds(self) -> list[Expression]:
        """Each column, and each interval of a row, compared with a constant. Such conditions prune files."""
        columns = [(f"{kind}_{number}", kind) for kind in values.COLUMNS for number in (1, 2)]
        conditions = [
            f"{column} {self.random.choice(forms.COMPARISONS)} {self.random.choice(values.CONSTANTS[kind])}"
            for column, kind in columns + 3 * [(interval, "interval") for interval in values.INTERVALS_OF_ROWS]
        ]
        return [Expression(condition, condition) for condition in conditions]

    def _word(self, word: str, depth: int, column_share: float) -> Expression:
        if word in forms.CHOICES or word.startswith("bare_"):
            text = self.random.choice(forms.CHOICES.get(word) or values.BARE_TEXTS[word.removeprefix("bare_")])
            return Expression(text, text)
        kind = self.random.choice(forms.FAMILIES.get(word, [word]))
        if depth > 0 and self.random.random() < 0.5:
            inner = self.fill(self.random.choice(FORMS[kind]), depth - 1, column_share)
            # DuckDB has a type for JSON, which Iceberg lacks.
            theirs = f"CAST({inner.theirs} AS VARCHAR)" if kind in ("json", "text") else inner.theirs
            return Expression(f"({inner.ours})", f"({theirs})", inner.operands)
        text = self._leaf(kind, column_share)
        return Expression(text, text)

    def _leaf(self, kind: str, column_share: float) -> str:
        if self.random.random() < column_share:
            return self.random.choice(values.INTERVALS_OF_ROWS if kind == "interval" else [f"{kind}_1", f"{kind}_2"])
        if self.random.random() < NULL_SHARE:
            return f"CAST(NULL AS {values.COLUMNS.get(kind, 'INTERVAL')})"
        return f"({self.random.choice(values.CONSTANTS[kind])})"
