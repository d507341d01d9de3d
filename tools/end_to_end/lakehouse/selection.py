"""Which tests `cargo verify` runs.

The files in `detailed_files.txt` get the `detailed` marker. Of a parametrized test, some cases get the `long` marker:

- A test with `@pytest.mark.sample(PATTERN, ...)` runs the cases whose IDs match one of the globs.
- Any other test runs all its cases except those on epoll.
- `@sizes(...)` gives a test a small case, and leaves its full size to the long run.
"""

import pathlib
from fnmatch import fnmatchcase
from typing import Literal

import pytest

DETAILED_FILES = frozenset((pathlib.Path(__file__).parents[1] / "detailed_files.txt").read_text().split())


def sizes(name: str, small: object, full: object, scope: Literal["function", "module"] = "function") -> pytest.MarkDecorator:
    """Parametrizes `name`. The small case has `small` in its ID; the full size adds nothing to the ID."""
    cases = [pytest.param(small, id="small"), pytest.param(full, id=pytest.HIDDEN_PARAM, marks=pytest.mark.long)]
    return pytest.mark.parametrize(name, cases, scope=scope)


def mark_long_cases(cases: list[pytest.Function]) -> None:
    """Applies the rules to all cases of one test function."""
    sample = cases[0].get_closest_marker("sample")
    for case in cases:
        if sample:
            is_kept = any(fnmatchcase(_case_id(case), pattern) for pattern in sample.args)
        else:
            is_kept = "epoll" not in _case_id(case).split("-")
        if not is_kept:
            case.add_marker(pytest.mark.long)


def unused_patterns(cases: list[pytest.Function]) -> list[str]:
    """The patterns of the test's sample that select no case, as after a parameter was renamed."""
    sample = cases[0].get_closest_marker("sample")
    kept = [_case_id(case) for case in cases if not case.get_closest_marker("long")]
    return [pattern for pattern in sample.args if not any(fnmatchcase(each, pattern) for each in kept)] if sample else []


def _case_id(case: pytest.Function) -> str:
    return case.callspec.id if hasattr(case, "callspec") else ""
