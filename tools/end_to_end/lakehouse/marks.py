"""Checks the workers' promise: once they are idle, each output equals a fresh computation, or is marked with a command that makes it so."""

import itertools
import re
import shlex
import time
from collections.abc import Callable, Mapping

from .cluster import wait_patiently
from .workers import RUN_SECONDS_MAX, Workers

# The platform hears of a commit a moment after it is made, so it can look idle while an output is behind.
IDLE_SECONDS_MAX = 20
COMMANDS_MAX = 12
IS_IDLE = """SELECT NOT EXISTS (SELECT FROM catch_ups) AND NOT EXISTS (SELECT FROM schedule_checks)
    AND NOT EXISTS (SELECT FROM jobs WHERE finished_at IS NULL)"""
END_COLLECTION = "UPDATE schedule_checks SET deadline = now(); NOTIFY nilas, 'schedule checks'"
DELETE_FIRST = r"first delete the rows that its intervals from (?P<start>\S+) to (?P<end>\S+) have added to (?P<tables>[^(]+) \("

# For each worker whose output is wrong, a description of the difference.
Differences = Callable[[], Mapping[str, object]]


def listed(lake: Workers) -> dict[str, str]:
    listed = lake.call("GET", "/v1/deployments")["deployments"]
    return {it["name"]: mark for it in listed if (mark := it.get("stopped") or it.get("incomplete"))}


def commands(mark: str) -> list[list[str]]:
    """The arguments of each command in a mark, as a shell would pass them."""
    return [shlex.split(it) for it in re.findall(r"`nilas ([^`]*)`", mark)]


def repair_command(mark: str) -> list[str]:
    found = commands(mark)
    assert found and found[0][0] not in ("skip", "cancel"), f"the mark has no command that repairs it: {mark}"
    return found[0]


def repair(lake: Workers, mark: str, time_column: str) -> None:
    """Does what the mark says. Only a worker's author knows by which column an interval's appended rows are found."""
    if found := re.search(DELETE_FIRST, mark.partition("`")[0]):
        for table in found["tables"].split(", "):
            lake.sql(f"DELETE FROM {table} WHERE {time_column} >= '{found['start']}' AND {time_column} < '{found['end']}'")
    if piped := re.search(r"`echo (.*?) \| nilas ([^`]*)`", mark):
        lake.nilas(*shlex.split(piped[2]), input=shlex.split(piped[1])[0] + "\n")
    elif repair_command(mark)[0] == "undeploy":
        # The steps of a rebuild. The next mark has its backfill.
        for command in itertools.takewhile(lambda it: it[0] != "skip", commands(mark)):
            lake.nilas(*command)
    else:
        lake.nilas(*repair_command(mark))


def wait_until_right_or_marked(lake: Workers, differences: Differences) -> dict[str, str]:
    """Returns the marks."""
    busy_at = time.monotonic()
    wrong: dict[str, object] = {}
    marked: dict[str, str] = {}

    def holds() -> bool:
        nonlocal busy_at, wrong, marked
        lake.skip_waits(leases=False)
        lake.postgres(END_COLLECTION)
        if lake.postgres(IS_IDLE) != "t":
            busy_at = time.monotonic()
            return False
        wrong, marked = dict(differences()), listed(lake)
        unmarked = {name: it for name, it in wrong.items() if name not in marked}
        assert not unmarked or time.monotonic() - busy_at < IDLE_SECONDS_MAX, f"wrong and not marked: {unmarked}; marks: {marked}"
        return not unmarked and lake.postgres(IS_IDLE) == "t"

    jobs = "SELECT id, deployment, state, generation, interval_start, error FROM jobs ORDER BY id DESC LIMIT 20"
    wait_patiently(holds, lambda: f"never idle: {wrong} {marked}\n{lake.postgres(jobs)}", RUN_SECONDS_MAX)
    return marked


def require_right(lake: Workers, differences: Differences, time_column: str = "placed") -> list[str]:
    """Runs the marks' commands until every output is right and no mark is left. Returns the marks that it has followed."""
    followed: list[str] = []
    while marked := wait_until_right_or_marked(lake, differences):
        # The reader of a table that was created again first waits for the command that fills it.
        ready = {name: mark for name, mark in marked.items() if "its first commit sends a reset" not in mark}
        for name, mark in (ready or marked).items():
            repair(lake, mark, time_column)
            followed.append(f"{name}: {mark}")
        assert len(followed) <= COMMANDS_MAX, f"the commands do not end the marks: {followed}"
    return followed
