"""A pytest plugin that frees disk space during a run, and says when tests failed on a nearly full disk."""

import shutil
import tempfile
from collections.abc import Iterator

import pytest

# SeaweedFS answers writes with 500 below 1%. It looks only once a minute, so more may be free by the time a test fails.
LOW_SHARE = 0.02

_free_bytes_at_failures: list[int] = []


@pytest.fixture(scope="module", autouse=True)
def empty_folders_of_module(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Empties a module's temporary folders unless a test failed. Pytest would keep them to the end of the run."""
    base = tmp_path_factory.getbasetemp()
    earlier, failures = set(base.iterdir()), request.session.testsfailed
    yield
    if request.session.testsfailed > failures:
        return
    for folder in set(base.iterdir()) - earlier:
        if folder.is_dir() and not folder.is_symlink():
            shutil.rmtree(folder, ignore_errors=True)
            # Its name stays taken, so no two fixtures get the same path.
            folder.mkdir(exist_ok=True)


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    if report.failed:
        disk = shutil.disk_usage(tempfile.gettempdir())
        if disk.free < disk.total * LOW_SHARE:
            _free_bytes_at_failures.append(disk.free)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    if _free_bytes_at_failures:
        terminalreporter.write_line(
            f"ERROR: {tempfile.gettempdir()} had only {min(_free_bytes_at_failures) / 1e9:.1f} GB free when a test "
            "failed, and SeaweedFS refuses writes below 1% of its disk. Free some space, or set TMPDIR to another disk."
        )
