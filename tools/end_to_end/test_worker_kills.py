"""Table writes take effect once, with two platforms, repeated events, and kills of every process that takes part.

Two scenarios put faults at the worst moments, and each must find a planted mistake. The third combines faults at random.
"""

import contextlib
import itertools
import os
import random
import signal
import time
import uuid

import pytest

from lakehouse.cluster import wait_until
from lakehouse.postgres import Site
from lakehouse.process import suspend
from lakehouse.workers import Gate, Workers, wait_for_postgres

pytestmark = pytest.mark.usefixtures("needs_node")

WRITE = """echo '{"n": 1}' > "$NILAS_OUTPUT/first.jsonl" """
WORKER = """
import os

def worker(ctx):
    n = ctx.data["n"]
    ctx.client.table(ctx.data["table"]).append([{"n": -n}])
    ctx.outputs["first"].append([{"n": n}, {"n": n}])
    if ctx.data["dies"] and os.environ["NILAS_ATTEMPT"] == "1":
        os.kill(os.getpid(), 9)
    ctx.outputs["second"].append([{"n": n}])
"""


@pytest.fixture(scope="module")
def workers(tmp_path_factory):
    keys = {"platform.runs_max": 1}
    with Site() as site, Workers(tmp_path_factory.mktemp("lake"), keys, server=site.create().start()) as workers:
        yield workers


@pytest.fixture
def name(workers):
    name = f"w{uuid.uuid4().hex[:8]}"
    yield name
    workers.call("DELETE", f"/v1/deployments/{name}")


@contextlib.contextmanager
def second_platform(workers):
    platform = workers.start_platform({"platform.path": workers.folder / "second"})
    try:
        wait_for_postgres(platform)
        yield platform
    finally:
        platform.stop()


def output(name, table):
    return f'[output.{table}]\ntable = "{name}.{table}"\ncolumns = ["n bigint"]\n'


def rows(workers, name, table="first"):
    return [n for (n,) in workers.sql(f'SELECT n FROM {name}."{table}" ORDER BY n')]


def lose_the_result_of_a_commit(workers, name, gate):
    """Postgres is down when the run commits, and the platform dies before it can store the result."""
    run, attempt = workers.start_run(name), gate.next()
    workers.server.kill()
    attempt.end(WRITE)
    wait_until(lambda: rows(workers, name), workers.platform.child.text)
    for service in (workers.platform, workers.query):
        service.kill()
    workers.server.start()
    workers.query.start()
    workers.skip_waits()
    workers.restart()
    gate.next().end(WRITE)
    assert workers.finished(run)["state"] == "succeeded"
    assert rows(workers, name) == [1], "the rows were written twice"


def report_a_late_result(workers, name, gate):
    """A platform is frozen beyond its lease, and then reports a failure while the job runs elsewhere."""
    # This keeps the first platform busy, so that the second one takes the job.
    busy_run, busy = workers.start_run(name), gate.next()
    with second_platform(workers) as frozen:
        run, old = workers.start_run(name), gate.next()
        busy.end()
        workers.finished(busy_run)
        suspend(frozen.child.pid)
        workers.skip_waits()
        new = gate.next()
        old.end("exit 65")
        os.kill(frozen.child.pid, signal.SIGCONT)

        def is_undisturbed():
            found = workers.call("GET", f"/v1/runs/{run}")
            return (found["state"], found["attempt"]) == ("running", new.number)

        wait_until(lambda: f"run {run} is ignored" in frozen.child.text() or not is_undisturbed(), frozen.child.text)
        assert is_undisturbed(), "the late result counted"
    new.end(WRITE)
    assert workers.finished(run)["state"] == "succeeded"
    assert rows(workers, name) == [1]


def play(scenario, workers, name):
    with Gate(workers) as gate:
        gate.deploy(name, "concurrency = 2\n" + output(name, "first"))
        scenario(workers, name, gate)


@pytest.mark.parametrize("scenario", [lose_the_result_of_a_commit, report_a_late_result])
def test_faults_at_the_worst_moment_change_no_table(workers, name, scenario):
    play(scenario, workers, name)


@pytest.mark.parametrize(
    ("mutation", "scenario", "finding"),
    [
        ("commit-without-key", lose_the_result_of_a_commit, "written twice"),
        ("old-generation-accepted", report_a_late_result, "late result counted"),
    ],
)
def test_a_planted_mistake_is_found(workers, name, monkeypatch, mutation, scenario, finding):
    monkeypatch.setenv("PLANTED_MUTATION", mutation)
    workers.restart()
    try:
        with pytest.raises(AssertionError, match=finding):
            play(scenario, workers, name)
    finally:
        monkeypatch.undo()
        workers.restart()


@pytest.mark.long
@pytest.mark.parametrize(
    ("count", "per_round"), [(12, 2), pytest.param(1000, 5, marks=[pytest.mark.long, pytest.mark.timeout(14400)])]
)
def test_random_pairs_of_kills_leave_the_tables_of_an_undisturbed_run(workers, name, count, per_round):
    record = f'name = "{name}"\nkind = "worker"\nmain = "worker.py"\nattempts = 100\nconcurrency = 2\n'
    record += f'[[trigger]]\nevent = "{name}"\n{output(name, "first")}{output(name, "second")}'
    workers.deploy(record, {"worker.py": WORKER})
    numbers, jobs = range(1, count + 1), {}

    def send(platform, n):
        data = {"n": n, "dies": n % 5 == 0, "table": f"{name}.second"}
        event = {"specversion": "1.0", "type": name, "source": "test", "id": str(n), "data": data}
        response = platform.request("POST", "/v1/events", event)
        if response.status == 503:
            return False
        [run] = response.checked().json()["runs"]
        assert jobs.setdefault(n, run["id"]) == run["id"]
        return True

    def unfinished():
        return workers.postgres(f"SELECT id, state, error FROM jobs WHERE deployment = '{name}' AND finished_at IS NULL")

    with second_platform(workers) as second:
        platforms = [workers.platform, second]
        pairs = list(itertools.combinations([*platforms, workers.query, workers.server], 2))
        rounds = zip(range(0, count, per_round), itertools.cycle(random.sample(pairs, len(pairs))))
        for first, pair in rounds:
            # Both platforms get each new event, and those of the previous round again.
            for platform, n in itertools.product(platforms, numbers[max(0, first - per_round) : first + per_round]):
                wait_until(lambda platform=platform, n=n: send(platform, n), platform.child.text)
            for victim in random.sample(pair, 2):
                # This only chooses the moment of the fault.
                time.sleep(random.uniform(0, 0.5))
                victim.kill()
            for victim in random.sample(pair, 2):
                victim.start()
            # This also takes leases from runs that are alive, so that attempts overlap.
            workers.skip_waits()
            while len(unfinished().splitlines()) > (per_round if len(jobs) < count else 0):
                workers.skip_waits(leases=False)
                time.sleep(0.3)
    workers.wait_until_ready()
    runs = workers.runs(name)
    assert len(runs) == count and [run for run in runs if run["state"] != "succeeded"] == []
    assert sum(run["attempt"] for run in runs) > count
    assert rows(workers, name, "first") == sorted([*numbers, *numbers])
    assert rows(workers, name, "second") == sorted([*numbers, *(-n for n in numbers)])
