"""The instruction gate: the hot path is within its budgets, and a small slowdown is caught."""

import subprocess

import pytest

from lakehouse import programs
from lakehouse.recorder import BINARIES


def gate(*arguments):
    try:
        programs.debian("valgrind")
    except programs.Missing as missing:
        pytest.skip(str(missing))
    return subprocess.run([BINARIES / "nilas-perf", "instructions", *arguments], capture_output=True, text=True)


@pytest.mark.timeout(900)  # Valgrind is slow beside the other tests.
def test_the_hot_path_is_within_its_budgets_and_takes_no_lock():
    done = gate()
    assert done.returncode == 0, done.stdout + done.stderr
    if "none yet" in done.stdout:
        build = done.stdout.splitlines()[0]
        pytest.skip(f"perf/budgets.json has no counts for {build}: add them with `{BINARIES}/nilas-perf instructions --update`")


@pytest.mark.long
def test_a_copy_a_lock_and_a_parser_three_percent_slower_are_each_caught(tmp_path):
    budgets = tmp_path / "budgets.json"
    budgets.write_text("{}")
    assert gate("--budgets", budgets, "--update", "--only", "parse,verify,get-4k,get-64k").returncode == 0
    locked = gate("--budgets", budgets, "--plant", "lock,parser", "--only", "parse,verify,get-4k")
    assert locked.returncode == 1
    assert "get-4k: a lock in" in locked.stderr and "  parse: " in locked.stderr and "verify: " not in locked.stderr
    copied = gate("--budgets", budgets, "--plant", "copy", "--only", "parse,get-64k")
    assert copied.returncode == 1
    assert "get-64k: " in copied.stderr and "a lock" not in copied.stderr and "parse: " not in copied.stderr
