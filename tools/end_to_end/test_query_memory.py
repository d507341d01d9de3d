"""No statement can end the query process by the memory that it asks for."""

import concurrent.futures
import contextlib
import http.client
import json
import resource
import threading

import pytest

from lakehouse import greedy
from lakehouse.client import until
from lakehouse.query import QueryFailed

PROCESS_BYTES = 2 << 30
WAIT_SECONDS_MAX = 120
# Some statements spill for minutes before they are refused.
SMALL = {"query.query_memory_bytes": "64MiB", "query.memory_bytes": "128MiB", "query.timeout": "60s"}
RESTART = "restarting with empty caches"
# One step copies a list of 16 MB into 100 rows, and has no place at which it could fail.
LARGE_STEP = """SELECT max(cardinality(x) + b.value)
    FROM (SELECT range(2000000 - value) AS x FROM range(1)) a CROSS JOIN range(100) b"""


@contextlib.contextmanager
def limited(query, keys=None, limit=resource.RLIMIT_DATA):
    with query.start(keys) as process:
        resource.prlimit(process.pid, resource.RLIMIT_CORE, (0, 0))
        resource.prlimit(process.pid, limit, (PROCESS_BYTES, PROCESS_BYTES))
        yield process


@contextlib.contextmanager
def small_queries(process):
    """Runs small queries all the while, none of which may fail."""
    done = threading.Event()

    def run():
        while not done.wait(0.05):
            assert process.sql("SELECT sum(value) FROM range(1000)") == [[499500]]

    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        running = pool.submit(run)
        try:
            yield
        finally:
            done.set()
        running.result()


def refusal(process, text):
    with pytest.raises(QueryFailed) as raised:
        process.sql(text)
    assert (raised.value.status, raised.value.kind) == (400, "limit_exceeded"), raised.value
    return raised.value.message


@pytest.mark.parametrize(
    ("seeds", "keys"),
    [
        pytest.param(range(8), SMALL, id="few"),
        pytest.param(range(100), SMALL, marks=[pytest.mark.long, pytest.mark.timeout(3600)], id="small_settings"),
        pytest.param(range(100, 200), {}, marks=[pytest.mark.long, pytest.mark.timeout(3600)], id="default_settings"),
    ],
)
def test_greedy_statements_succeed_or_are_refused_and_small_ones_go_on(query, seeds, keys):
    with limited(query, keys) as process, small_queries(process):
        for seed in seeds:
            response = process.request("POST", "/v1/query", {"sql": greedy.statement(seed)})
            assert response.status == 200 or response.json()["kind"] == "limit_exceeded", (seed, response.body[:300])
        assert process.sql("SELECT count(*) FROM (SELECT DISTINCT repeat('x', 1000) || value FROM range(20000))") == [[20000]]


def test_the_refusal_names_the_limit_that_was_reached(query):
    def text(megabytes):
        return f"SELECT length(replace(repeat('x', {megabytes}), 'x', repeat('y', 1000000)))"

    with limited(query) as process:
        assert "query.query_memory_bytes (1GiB" in refusal(process, text(1_000_000))
        # The process reads its limits while a query runs. As the first one, this would build its gigabyte before the refusal.
        assert "RLIMIT_DATA (2GiB)" in refusal(process, text(1000))
        assert process.sql(text(20)) == [[20_000_000]]


def test_a_step_that_finds_no_memory_ends_on_disk(query):
    with limited(query) as process, small_queries(process):
        assert "RLIMIT_DATA" in refusal(process, LARGE_STEP)
        until("it has ended", lambda: LARGE_STEP not in running(process), WAIT_SECONDS_MAX)
        assert RESTART not in process.text()


def running(process):
    return [each["sql"] for each in process.request("GET", "/v1/queries").json()["queries"]]


def test_a_step_that_cannot_end_makes_the_process_restart_after_its_other_queries(query):
    rows = "SELECT repeat('x', 500) || value FROM range(100000)"
    with limited(query, {"query.spill_bytes": "1MiB"}) as process:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", process.port, timeout=WAIT_SECONDS_MAX)) as slow:
            slow.request("POST", "/v1/query", json.dumps({"sql": rows}), process.authorization())
            response = slow.getresponse()
            assert "RLIMIT_DATA" in refusal(process, LARGE_STEP)
            assert len(json.load(response)["rows"]) == 100_000
        with small_queries(process):
            until("it has restarted", lambda: process.text().count("listening on") == 2, WAIT_SECONDS_MAX)
        assert RESTART in process.text() and LARGE_STEP not in running(process)


def test_large_calls_and_moderate_nesting_give_the_same_results(query):
    text = "(SELECT value, CASE WHEN value % 7 > 0 THEN repeat('ab', 100 + value % 3) END AS x FROM range(3000))"
    expected = sum((100 + value % 3) * 101 * value for value in range(3000) if value % 7)
    assert query.sql(f"SELECT sum(length(replace(x, 'a', repeat('c', 100))) * value) FROM {text}") == [[expected]]
    lists = "SELECT sum(array_concat(x, x)[1001 + value % 9]) FROM (SELECT value, range(1000 + value % 1) AS x FROM range(2500))"
    assert query.sql(lists) == [[sum(value % 9 for value in range(2500))]]
    mixed = "SELECT 'a' || x || value || '-' || CAST(x AS VARCHAR) || 1 || x FROM (SELECT value, chr(98 + value) AS x FROM range(2))"
    assert query.sql(mixed) == [["ab0-b1b"], ["ac1-c1c"]]
    nested = "coalesce(" * 6 + "x" + ", 1)" * 6
    chain = " || ".join(["x"] * 200)
    assert query.sql(f"SELECT {nested}, length('' || {chain}) FROM (VALUES (2), (NULL)) v(x)") == [[2, 200], [1, None]]
