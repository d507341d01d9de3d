"""Columns with the types of Nilas, in which text has no length."""

import dataclasses
import re
from typing import ClassVar

from dbt.adapters.base import Column


@dataclasses.dataclass
class NilasColumn(Column):
    # `FLOAT` has 32 bits in Nilas, but 64 in dbt's `type_float`.
    TYPE_LABELS: ClassVar[dict[str, str]] = {"STRING": "varchar", "TEXT": "varchar", "FLOAT": "double"}
    # The name and type as in `CREATE TABLE`. `DESCRIBE` shows a UUID as bytes, and the members of a struct without quotes.
    definition: str | None = dataclasses.field(default=None, compare=False)

    @classmethod
    def described(cls, name: str, type_name: str) -> "NilasColumn":
        """From a row of `DESCRIBE`."""
        if digits := re.fullmatch(r"decimal\((\d+),(\d+)\)", type_name):
            return cls(name, "decimal", numeric_precision=int(digits[1]), numeric_scale=int(digits[2]))
        return cls(name, type_name)

    def may_round(self, type_name: str) -> bool:
        """Whether a value of that type can change when it is written to this column."""
        digits = re.fullmatch(r"decimal\(\d+,(\d+)\)", type_name)
        if self.dtype == "date":
            return type_name.startswith("timestamp")
        if self.dtype == "real":
            return bool(digits) or type_name in ("integer", "bigint", "double")
        if self.dtype in ("integer", "bigint", "decimal"):
            return int(digits[1]) > (self.numeric_scale or 0) if digits else type_name in ("real", "double")
        return False

    @classmethod
    def string_type(cls, size: int) -> str:
        return "varchar"
