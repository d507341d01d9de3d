"""The limits of the query process, its queue, and cancellation."""

import contextlib
import http.client
import json
import os
import re
import time

import pytest

from lakehouse.client import until
from lakehouse.query import OWN_KEY, QueryFailed

WAIT_SECONDS_MAX = 60
OTHER = ("other", "secret-of-the-other")
ENDLESS = "SELECT max(value) FROM range(9000000000000000000)"
ENDLESS_ROWS = "SELECT repeat('x', 500) || value FROM range(9000000000000000000)"
LARGE_STATE = "SELECT cardinality(array_agg(repeat('x', 1000) || value)) FROM range({})"
WIDE_GROUPS = """SELECT count(*), min(n), max(n)
    FROM (SELECT count(*) AS n FROM range(40000) GROUP BY repeat('x', 1000) || (value % 20000))"""


def wide_sort(rows):
    """A sort of about 1 KB a row, by two keys. The first has the type of a table's strings."""
    key = "arrow_cast(repeat('x', 1000) || (999999999999 - value), 'Utf8View')"
    return f"SELECT value FROM (SELECT value, {key} AS text FROM range({rows})) ORDER BY text, value % 7"


@pytest.fixture(scope="module")
def small(query, tmp_path_factory):
    keys = {
        "query.query_memory_bytes": "16MiB",
        "query.spill_path": tmp_path_factory.mktemp("spill"),
        "query.running_per_caller": 1,
        "query.queued_per_caller": 1,
    }
    with query.start(keys, clients=[{"access_key": OTHER[0], "secret_key": OTHER[1]}]) as process:
        process.spill_path = keys["query.spill_path"]
        yield process


def connected(process):
    return contextlib.closing(http.client.HTTPConnection("127.0.0.1", process.port, timeout=WAIT_SECONDS_MAX))


@contextlib.contextmanager
def started(process, text):
    """A connection on which a statement was sent. Nothing is read from it."""
    with connected(process) as connection:
        connection.request("POST", "/v1/query", json.dumps({"sql": text}), process.authorization())
        yield connection


def queries(process, credential=OWN_KEY):
    return process.request("GET", "/v1/queries", credential=credential).checked().json()["queries"]


def wait_for_states(process, *states):
    until(f"the queries are {states}", lambda: tuple(it["state"] for it in queries(process)) == states, WAIT_SECONDS_MAX)
    return queries(process)


def cancel(process, listed, credential=OWN_KEY):
    return process.request("DELETE", f"/v1/queries/{listed['id']}", credential=credential).status


def failure(connection):
    response = connection.getresponse()
    return response.status, json.load(response)["kind"]


def exceeded(process, text):
    """The message for a statement that exceeds a limit."""
    with pytest.raises(QueryFailed) as raised:
        process.sql(text)
    assert (raised.value.status, raised.value.kind) == (400, "limit_exceeded"), raised.value
    return raised.value.message


def usage(process):
    metrics = process.metrics()
    return [metrics[f"nilas_query_{name}"] for name in ("running", "memory_bytes", "spill_bytes")]


def spill_files(process):
    return [name for _, _, names in os.walk(process.spill_path) for name in names]


def test_the_queue_is_bounded_ordered_and_private(small):
    admitted = small.metrics()["nilas_query_queries_total"]
    with started(small, ENDLESS) as first:
        wait_for_states(small, "running")
        with started(small, "SELECT 2") as second:
            running, queued = wait_for_states(small, "running", "queued")
            assert (running["sql"], queued["sql"], small.metrics()["nilas_query_queued"]) == (ENDLESS, "SELECT 2", 1)
            full = small.request("POST", "/v1/query", {"sql": "SELECT 3"})
            assert full.status == 429 and b"query.queued_per_caller" in full.body and "retry-after" in full.headers
            assert queries(small, OTHER) == [] and cancel(small, running, OTHER) == 404
            assert small.sql("SELECT 4", credential=OTHER) == [[4]]
            assert cancel(small, queued) == 204 and failure(second) == (409, "cancelled")
        wait_for_states(small, "running")
        with started(small, "SELECT 5") as third:
            wait_for_states(small, "running", "queued")
            assert cancel(small, running) == 204 and failure(first) == (409, "cancelled")
            assert json.load(third.getresponse())["rows"] == [[5]]
    wait_for_states(small)
    assert cancel(small, running) == 404
    assert small.metrics()["nilas_query_queries_total"] == admitted + 4


@pytest.mark.alone
@pytest.mark.parametrize("way", ["delete", "disconnect"])
def test_cancelling_frees_memory_and_spill_files_within_a_second(small, way):
    with started(small, wide_sort(10**11)) as connection:
        until("it spills", lambda: all(usage(small)) and spill_files(small), WAIT_SECONDS_MAX)
        [running] = queries(small)
        start = time.monotonic()
        if way == "delete":
            assert cancel(small, running) == 204
        else:
            connection.close()
        until("all is freed", lambda: not any(usage(small)) and not spill_files(small), WAIT_SECONDS_MAX)
        assert time.monotonic() - start < 1


@pytest.mark.parametrize(
    "join",
    [
        "a, range(200000) b WHERE a.value + b.value < 0",
        "a, range(200000) b",
        "a JOIN range(200000) b ON a.value / 200000 = b.value / 200000 AND a.value + b.value < 0",
    ],
    ids=["nested_loop", "cross", "hash"],
)
def test_a_join_that_is_busy_with_one_batch_lets_others_run_and_can_be_cancelled(query, join):
    with query.start() as process, started(process, f"SELECT max(a.value + b.value) FROM range(200000) {join}") as connection:
        until("it has read one side", lambda: usage(process)[1] > 1_000_000, WAIT_SECONDS_MAX)
        assert process.sql("SELECT sum(value) FROM range(5)") == [[10]]
        [running] = wait_for_states(process, "running")
        assert cancel(process, running) == 204 and failure(connection) == (409, "cancelled")
        until("all is freed", lambda: not any(usage(process)), WAIT_SECONDS_MAX)


def test_a_client_that_does_not_read_stalls_only_its_own_query(small):
    with started(small, ENDLESS_ROWS) as connection:
        response = connection.getresponse()
        assert small.sql("SELECT 1", credential=OTHER) == [[1]]
        [running] = queries(small)
        assert 0 < running["rows"] < 100_000 and running["id"] == response.headers["x-nilas-query-id"]
        assert cancel(small, running) == 204
        wait_for_states(small)
        with pytest.raises(http.client.IncompleteRead):
            response.read()


def test_sorts_and_aggregations_spill_and_other_operators_name_the_limit(small):
    assert small.sql(wide_sort(20_000)) == [[value] for value in reversed(range(20_000))]
    assert small.sql(WIDE_GROUPS) == [[20_000, 2, 2]]
    message = exceeded(small, LARGE_STATE.format(10**8))
    assert "query.query_memory_bytes" in message and "Trino or Spark" in message
    until("all is freed", lambda: not any(usage(small)), WAIT_SECONDS_MAX)


@pytest.mark.long
def test_spilling_succeeds_on_every_schedule(small):
    side = "(SELECT repeat('x', 1000) || value AS key FROM range(20000))"
    for _ in range(10):
        assert len(small.sql(wide_sort(20_000))) == 20_000
        assert small.sql(WIDE_GROUPS) == [[20_000, 2, 2]]
        assert small.sql(f"SELECT count(*) FROM {side} a JOIN {side} b USING (key)") == [[20_000]]


def test_a_start_deletes_the_spill_files_of_killed_processes_only(query, tmp_path):
    keys = {"query.query_memory_bytes": "16MiB", "query.spill_path": tmp_path}
    (tmp_path / "unrelated").mkdir()
    with query.start(keys) as killed:
        killed.spill_path = tmp_path
        [abandoned] = tmp_path.glob("nilas-query-spill-*")
        with query.start(keys):
            [living] = set(tmp_path.glob("nilas-query-spill-*")) - {abandoned}
            with started(killed, wide_sort(10**11)):
                until("it spills", lambda: spill_files(killed), WAIT_SECONDS_MAX)
                killed.restart()
            assert not abandoned.exists() and living.exists() and (tmp_path / "unrelated").exists()
            assert spill_files(killed) == []


def test_functions_refuse_to_build_huge_values(query):
    for value in [
        "repeat('xy', 1000000000)",
        "lpad('x', 2000000000)",
        "rpad('x', 1000000 + value, 'y')",
        "repeat('x', (SELECT max(value) * 1000000 FROM range(3)))",
        "range(1000000000000)",
        "generate_series(0, -1000000000000, -3)",
        "range(DATE '0001-01-01', DATE '9999-01-01', INTERVAL '1' DAY)",
        "range(TIMESTAMP '2000-01-01', TIMESTAMP '2020-01-01', INTERVAL '1' SECOND)",
        "list_repeat(range(10000), 10000)",
        "array_resize([1], 1000000000000)",
    ]:
        assert "16MiB" in exceeded(query, f"SELECT {value} FROM range(10000)"), value
    assert query.sql("SELECT repeat(NULL, 2), lpad('1', 3, '0'), range(3, 0), array_repeat('a', 2), array_resize([1], 2, 0)") == [
        [None, "001", [], ["a", "a"], [1, 0]]
    ]


def test_a_large_constant_makes_batches_short(query):
    plan = query.sql("EXPLAIN ANALYZE SELECT value FROM range(10) WHERE CAST(value AS VARCHAR) = $1", ["x" * 100_000])
    assert int(re.search(r"batch_size=(\d+)", str(plan))[1]) * 100_000 <= 32 << 20


def test_the_shared_limits_name_their_settings(query):
    keys = {"query.memory_bytes": "16MiB", "query.spill_bytes": "1MiB", "query.upload_bytes": "1KiB"}
    with query.start(keys) as process:
        assert "query.memory_bytes" in exceeded(process, LARGE_STATE.format(10**8))
        for spilling in [wide_sort(20_000), WIDE_GROUPS]:
            assert "query.spill_bytes" in exceeded(process, spilling)
        upload = process.request("POST", f"/v1/ingest/{query.namespace()}.t?create=true&format=csv", "id\n" + "1\n" * 1000)
        assert upload.status == 400 and b"query.upload_bytes" in upload.body
        assert process.sql(LARGE_STATE.format(100)) == [[100]]


def test_the_time_limit_ends_a_query_whether_or_not_its_client_reads(query):
    with query.start({"query.timeout": "1s"}) as process, started(process, ENDLESS_ROWS):
        assert "query.timeout" in exceeded(process, ENDLESS)
        until("both have run", lambda: process.metrics()["nilas_query_queries_total"] == 2, WAIT_SECONDS_MAX)
        wait_for_states(process)


def test_a_stalled_body_is_refused(query):
    with query.start({"limits.body_idle_timeout": "200ms"}) as process, connected(process) as stalled:
        stalled.request("POST", "/v1/query", None, {"Content-Length": "10", **process.authorization()})
        assert b"limits.body_idle_timeout" in stalled.getresponse().read()


def test_an_idle_connection_is_closed(query):
    with query.start({"limits.keep_alive_idle": "200ms"}) as process, connected(process) as idle:
        idle.connect()
        assert idle.sock.recv(1) == b""


def test_slow_planning_delays_neither_other_queries_nor_cancellation(query):
    # The optimiser evaluates a constant expression in one step, which here takes minutes.
    slow = "SELECT levenshtein(repeat('a', 500000), repeat('b', 500000))"
    count = min(os.cpu_count() + 1, 16)
    with query.start({"query.running_per_caller": count + 1}) as process, contextlib.ExitStack() as stack:
        stack.callback(process.kill)
        connections = [stack.enter_context(started(process, slow)) for _ in range(count)]
        running = wait_for_states(process, *["running"] * count)
        assert process.sql("SELECT sum(value) FROM range(5)") == [[10]]
        assert [cancel(process, it) for it in running] == [204] * count
        assert [failure(it) for it in connections] == [(409, "cancelled")] * count


def test_deep_statements_are_run_or_refused_and_never_overflow_the_stack(query):
    assert query.sql("SELECT 0" + " + 1" * 50) == [[50]]
    for text in [
        "SELECT 0" + "+1" * 30_000,
        "SELECT 1" + " UNION ALL SELECT 1" * 5_000,
        "SELECT " + "(" * 30_000 + "1" + ")" * 30_000,
        "SELECT " + "- " * 30_000 + "1",
        "SELECT 1" + "::INT" * 30_000,
        "SELECT [1]" + "[1]" * 30_000,
        "SELECT CAST(NULL AS INT" + "[]" * 30_000 + ")",
        "SELECT 1 FROM range(1)" + ", range(1)" * 5_000,
        "WITH t0 AS (SELECT 1)"
        + "".join(f", t{it + 1} AS (SELECT * FROM t{it})" for it in range(3_000))
        + " SELECT * FROM t3000",
    ]:
        assert query.request("POST", "/v1/query", {"sql": text}).status == 400, text[:50]
