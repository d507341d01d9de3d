"""A pytest plugin that records the wall and CPU time of each test file, and starts the longest files first.

A file's CPU time is that of its worker and of all processes below it, including the servers that files share.
"""

import collections
import contextlib
import csv
import os
import pathlib
from collections.abc import Generator

import pytest

# A copy of what `--file-times` wrote in a whole run.
RECORDED = pathlib.Path(__file__).parents[1] / "file_times.csv"
FILES_SHOWN = 10


def tree_cpu_seconds(pid: int) -> float:
    """The CPU time of a process and its descendants, whether they still run or have been waited for."""
    seconds = 0.0
    # A process may end at any time.
    with contextlib.suppress(OSError):
        times = pathlib.Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[11:15]
        seconds = sum(map(int, times)) / os.sysconf("SC_CLK_TCK")
        for children in pathlib.Path(f"/proc/{pid}/task").glob("*/children"):
            with contextlib.suppress(OSError):
                seconds += sum(tree_cpu_seconds(int(child)) for child in children.read_text().split())
    return seconds


class FileTimes:
    """Workers measure, and send the CPU time with a test's last report. The main process adds up."""

    def __init__(self, output: pathlib.Path) -> None:
        self._output = output
        self._cpu_so_far = 0.0
        self._wall: dict[str, float] = collections.defaultdict(float)
        self._cpu: dict[str, float] = collections.defaultdict(float)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, call: pytest.CallInfo) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        if call.when == "teardown":
            before, self._cpu_so_far = self._cpu_so_far, tree_cpu_seconds(os.getpid())
            vars(report)["cpu_seconds"] = self._cpu_so_far - before
        return report

    def pytest_collection_finish(self) -> None:
        self._cpu_so_far = tree_cpu_seconds(os.getpid())

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        file = report.nodeid.partition("::")[0]
        self._wall[file] += report.duration
        self._cpu[file] += getattr(report, "cpu_seconds", 0)

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if hasattr(terminalreporter.config, "workerinput") or not self._wall:
            return
        self._output.parent.mkdir(parents=True, exist_ok=True)
        rows = [f"{file},{self._wall[file]:.0f},{self._cpu[file]:.0f}\n" for file in sorted(self._wall)]
        self._output.write_text("".join(["file,wall_seconds,cpu_seconds\n", *rows]))
        terminalreporter.section(f"the costliest files, of those listed in {self._output}")
        for file in sorted(self._cpu, key=lambda file: -self._cpu[file])[:FILES_SHOWN]:
            terminalreporter.write_line(f"{file:<40} {self._wall[file]:>6.1f} s {self._cpu[file]:>6.1f} s CPU")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--file-times", type=pathlib.Path, metavar="CSV", help="write each file's wall and CPU time there")


def pytest_configure(config: pytest.Config) -> None:
    if output := config.getoption("--file-times"):
        config.pluginmanager.register(FileTimes(output))


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """No worker is left alone with a long file at the end. A new file may be long, so it comes first."""
    if hasattr(config, "workerinput"):
        seconds = {row["file"]: float(row["wall_seconds"]) for row in csv.DictReader(RECORDED.read_text().splitlines())}
        items.sort(key=lambda item: -seconds.get(item.path.name, float("inf")))
