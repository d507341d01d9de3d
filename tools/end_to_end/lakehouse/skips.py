"""A pytest plugin that skips tests for which the machine lacks something, and lists all skips at the end.

`cargo verify` collects the list, and in CI compares it with the expected one.
"""

import collections
import contextlib
from collections.abc import Generator, Iterator

import pytest

from . import debian_packages, programs


@contextlib.contextmanager
def _skipped_if_missing() -> Iterator[None]:
    try:
        yield
    except programs.Missing as missing:
        pytest.skip(str(missing))
    except FileNotFoundError as error:
        # Tests run common programs, such as `node`, by name.
        if error.filename not in debian_packages.PACKAGES or programs.which(error.filename):
            raise
        pytest.skip(f"{programs.NEEDS_PACKAGES} {debian_packages.PACKAGES[error.filename]}")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_setup() -> Generator[None]:
    with _skipped_if_missing():
        return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call() -> Generator[None]:
    with _skipped_if_missing():
        return (yield)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    files: dict[str, collections.Counter[str]] = collections.defaultdict(collections.Counter)
    packages: set[str] = set()
    for report in terminalreporter.stats.get("skipped", []):
        reason = report.longrepr[2].removeprefix("Skipped: ").replace("\n", " ")
        if reason.startswith(programs.NEEDS_PACKAGES):
            packages.update(reason.removeprefix(programs.NEEDS_PACKAGES).split())
            reason = programs.NEEDS_PACKAGES
        files[reason][report.nodeid.partition("::")[0]] += 1
    for reason, counts in sorted(files.items()):
        if reason == programs.NEEDS_PACKAGES:
            # A test names only the first package that it lacks, but one command should be enough.
            reason = " ".join([reason, *sorted(packages.union(debian_packages.absent()))])
        tests = ", ".join(f"{count} in {file}" for file, count in sorted(counts.items()))
        terminalreporter.write_line(f"skipped: {tests}: {reason}")
