"""Writes that meet other writers, a rollback, or a catalog that refuses, throttles or issues tokens."""

import concurrent.futures
import json
import threading
import time

import pyarrow
import pytest

from lakehouse.client import until
from lakehouse.query import CatalogRelay, QueryFailed, is_commit
from lakehouse.query_changes import check_manifests
from lakehouse.query_files import EXPIRE_AT_ONCE, WrittenTable

QUICK_RETRIES = "'commit.retry.min-wait-ms' = 1, 'commit.retry.max-wait-ms' = 50"


def failure(status, **headers):
    error = {"error": {"message": "injected", "type": "InjectedException", "code": status}}
    return status, {"content-type": "application/json", **headers}, json.dumps(error).encode()


def wait_for(status, seconds):
    return failure(status, **{"retry-after": seconds})


@pytest.fixture(scope="module")
def shared_relay(seaweed):
    with CatalogRelay(seaweed) as relay:
        yield relay


@pytest.fixture
def relay(shared_relay):
    shared_relay.seen.clear()
    yield shared_relay
    shared_relay.intercept = lambda _, forward: forward()


@pytest.fixture(scope="module")
def writer(query, shared_relay):
    """A second process, whose catalog requests pass through the relay. It caches tables for long, which must not affect writes."""
    with query.start({"query.table_ttl": "1h"}, catalog_url=shared_relay.url) as process:
        yield process


@pytest.fixture
def table(query):
    return WrittenTable(query, f"(id BIGINT) WITH ({QUICK_RETRIES}, {EXPIRE_AT_ONCE})")


def on_next_commit(relay, handler):
    """Gives `handler` the function that forwards the next commit."""
    handlers = [handler]
    relay.intercept = lambda request, forward: handlers.pop()(forward) if handlers and is_commit(request) else forward()


def commits(relay):
    return [request for request, _ in relay.seen if is_commit(request)]


def roll_back(table, snapshot_id):
    table.load().manage_snapshots().set_current_snapshot(snapshot_id=int(snapshot_id)).commit()


@pytest.mark.parametrize("status", [400, 403, 404, 429])
def test_a_commit_that_was_applied_but_refused_succeeds(writer, relay, status):
    table = WrittenTable(writer, None)
    relay.intercept = lambda request, forward: (forward(), failure(status))[1] if is_commit(request) else forward()
    writer.sql(f"CREATE TABLE {table} WITH ({EXPIRE_AT_ONCE}) AS SELECT n AS id FROM range(2) AS numbers(n)")
    assert writer.sql(f"UPDATE {table} SET id = 2 WHERE id = 0")[0][0] == 1
    writer.sql(f"ALTER TABLE {table} ADD COLUMN note TEXT")
    assert writer.sql(f"VACUUM {table}")[0][0] > 0
    assert table.ids() == [1, 2] and table.stored() == table.used()


@pytest.mark.parametrize("status", [403, 409])
def test_files_stay_if_the_history_cannot_show_that_a_refused_commit_failed(query, writer, relay, table, status):
    def lock_out(forward):
        forward()
        relay.intercept = lambda *_: failure(403)
        return failure(status)

    def bury(forward):
        forward()
        for statement in [f"INSERT INTO {table} VALUES (3)", f"INSERT INTO {table} VALUES (4)", f"VACUUM {table}"]:
            query.sql(statement)
        return failure(status)

    for value, fault, message in [(1, lock_out, "403"), (2, bury, "503.*unknown whether")]:
        on_next_commit(relay, fault)
        with pytest.raises(QueryFailed, match=message):
            writer.sql(f"INSERT INTO {table} VALUES ({value})")
    assert table.ids() == [1, 2, 3, 4]


@pytest.mark.parametrize(("method", "status"), [("POST", 429), ("POST", 503), ("GET", 429)])
def test_a_request_is_repeated_no_sooner_than_the_catalog_asks(writer, relay, table, method, status):
    times = []

    def throttle(request, forward):
        if request.method == method and "/tables/" in request.path:
            times.append(time.monotonic())
            if len(times) == 1:
                return wait_for(status, 1)
        return forward()

    relay.intercept = throttle
    writer.sql(f"INSERT INTO {table} VALUES (1)")
    assert times[1] - times[0] >= 1 and table.ids() == [1]


def test_each_step_of_a_statement_is_repeated_if_the_catalog_asks_for_that(writer, relay):
    table, throttled = WrittenTable(writer, None), set()

    def throttle_once(request, forward):
        is_first = "/tables" in request.path and (request.method, request.path) not in throttled
        throttled.add((request.method, request.path))
        return wait_for(429, 0) if is_first else forward()

    relay.intercept = throttle_once
    writer.sql(f"CREATE TABLE {table} AS SELECT 1 AS id")
    assert table.ids() == [1]
    writer.sql(f"DROP TABLE {table}")


def test_a_write_fails_at_once_if_the_catalog_asks_for_a_long_wait(writer, relay, table):
    on_next_commit(relay, lambda _: wait_for(429, 3600))
    with pytest.raises(QueryFailed, match="503.*asks to wait"):
        writer.sql(f"INSERT INTO {table} VALUES (1)")
    assert len(commits(relay)) == 1
    until("abandoned files are deleted", lambda: not table.stored(), 30)


def test_a_commit_uses_the_token_that_came_with_the_table(writer, relay, table):
    issued = []

    def issue_tokens(request, forward):
        if is_commit(request):
            token, own = issued[-1]
            if request.headers["authorization"] != f"Bearer {token}":
                return failure(403)
            request.headers["authorization"] = own
        status, headers, body = forward()
        if request.method == "GET" and "/tables/" in request.path and status == 200:
            issued.append((f"table-token-{len(issued)}", request.headers["authorization"]))
            body = json.dumps({**json.loads(body), "config": {"token": issued[-1][0]}}).encode()
        return status, headers, body

    relay.intercept = issue_tokens
    writer.sql(f"INSERT INTO {table} VALUES (1)")
    writer.sql(f"ALTER TABLE {table} ADD COLUMN note TEXT")
    assert table.ids() == [1]


def test_a_statement_that_writes_reads_current_snapshots(query, writer, table):
    source, copy = WrittenTable(query, "(id BIGINT)"), WrittenTable(query, None)
    last = f"(SELECT max(id) FROM {source})"
    for value, statement, expected in [
        (1, f"INSERT INTO {table} SELECT * FROM {source}", [1]),
        (2, f"MERGE INTO {table} t USING {source} s ON t.id = s.id WHEN NOT MATCHED THEN INSERT *", [1, 2]),
        (3, f"UPDATE {table} SET id = {last} WHERE id = 1", [2, 3]),
        (4, f"DELETE FROM {table} WHERE id = {last} - 1", [2]),
        (5, f"INSERT OVERWRITE {table} SELECT {last}", [5]),
        (6, f"CREATE TABLE {copy} AS SELECT {last} AS id", [5]),
    ]:
        writer.sql(f"SELECT * FROM {source}")
        source.load().append(pyarrow.table({"id": [value]}))
        writer.sql(statement)
        assert table.ids() == expected, statement
    assert copy.ids() == [6]


@pytest.mark.parametrize("version", [1, 2])
def test_a_key_counts_only_while_its_commit_is_in_the_history_of_the_table(query, version):
    table = WrittenTable(query, f"(id BIGINT) WITH ('format-version' = {version})")
    [[_, base]] = query.sql(f"INSERT INTO {table} VALUES (0)")

    def repeat():
        [[_, snapshot_id]] = query.sql(f"INSERT INTO {table} VALUES (1)", headers={"Idempotency-Key": "day"})
        assert table.ids() == [0, 1]
        return snapshot_id

    first = repeat()
    roll_back(table, base)
    second = repeat()
    assert repeat() == second != first
    roll_back(table, first)
    assert repeat() == first


def test_a_key_in_a_tagged_snapshot_is_never_applied_twice(query, table):
    statement, key = f"INSERT INTO {table} VALUES (1)", {"Idempotency-Key": "tagged"}
    first = query.sql(statement, headers=key)
    table.load().manage_snapshots().create_tag(int(first[0][1]), "kept").commit()
    for text in [f"INSERT INTO {table} VALUES (2)", f"INSERT INTO {table} VALUES (3)", f"VACUUM {table}"]:
        query.sql(text)
    assert query.sql(statement, headers=key) == first
    query.sql(f"OPTIMIZE TABLE {table}")
    with pytest.raises(QueryFailed, match="409.*was undone"):
        query.sql(statement, headers=key)
    assert table.ids() == [1, 2, 3]


def test_a_process_that_commits_without_a_break_lets_another_append(query, writer, relay):
    table, finished = WrittenTable(query, "(id BIGINT)"), threading.Event()

    def slowly(request, forward):
        if is_commit(request):
            time.sleep(0.05)
        return forward()

    def keep_appending():
        while not finished.is_set():
            writer.sql(f"INSERT INTO {table} VALUES (0)")

    relay.intercept = slowly
    with query.start(catalog_url=relay.url) as other, concurrent.futures.ThreadPoolExecutor(3) as pool:
        clients = [pool.submit(keep_appending) for _ in range(3)]
        try:
            until("the first process is busy", lambda: len(commits(relay)) > 2, 60)
            for value in (1, 2):
                other.sql(f"INSERT INTO {table} VALUES ({value})")
        finally:
            finished.set()
    assert [client.result() for client in clients] == [None] * 3
    assert query.sql(f"SELECT id FROM {table} WHERE id > 0 ORDER BY id") == [[1], [2]]


UPDATE = "UPDATE {} SET id = id + 10 WHERE part = 'a' AND id > 1"
UPSERT = (
    "MERGE INTO {} t USING (VALUES (7)) s (id) ON t.id = s.id {filter} "
    "WHEN MATCHED THEN UPDATE SET id = 17 WHEN NOT MATCHED THEN INSERT VALUES (s.id, 'a')"
)
INSERT_MISSING = "MERGE INTO {} t USING (VALUES (4), (7)) s (id) ON t.id = s.id WHEN NOT MATCHED THEN INSERT VALUES (s.id, 'a')"
OVERWRITE = "INSERT OVERWRITE {} PARTITION (part = 'a')"
# The statement, the one that commits just before it, whether the first must run again, and the IDs after both.
RACES = {
    "append-elsewhere": (UPDATE, "INSERT INTO {} VALUES (7, 'b')", False, [1, 3, 4, 7, 12]),
    "append-outside-bounds": (UPDATE, "INSERT INTO {} VALUES (0, 'a')", False, [0, 1, 3, 4, 12]),
    "append-of-a-match": (UPDATE, "INSERT INTO {} VALUES (7, 'a')", True, [1, 3, 4, 12, 17]),
    "delete-elsewhere": (UPDATE, "DELETE FROM {} WHERE id = 3", False, [1, 4, 12]),
    "delete-in-the-same-file": (UPDATE, "DELETE FROM {} WHERE id = 1", True, [3, 4, 12]),
    "truncate-first": (UPDATE + " OR id = 9", "INSERT OVERWRITE {} VALUES (9, 'b')", True, [19]),
    "compaction-elsewhere": (UPDATE, "OPTIMIZE TABLE {}", False, [1, 3, 4, 12]),
    "subquery": ("UPDATE {} SET id = (SELECT max(id) + 1 FROM {}) WHERE id = 1", "INSERT INTO {} VALUES (7, 'b')", True, [2, 3, 4, 7, 8]),
    "metadata": ('UPDATE {} SET id = (SELECT count(*) + 10 FROM "t$files") WHERE id = 1', "INSERT INTO {} VALUES (7, 'b')", True, [2, 3, 4, 7, 14]),
    "not-matched": (UPSERT.replace("{filter}", ""), "INSERT INTO {} VALUES (7, 'b')", True, [1, 2, 3, 4, 17]),
    "not-matched-elsewhere": (UPSERT.replace("{filter}", "AND t.part = 'a'"), "INSERT INTO {} VALUES (7, 'b')", False, [1, 2, 3, 4, 7, 7]),
    "append-within-bounds": ("UPDATE {} SET id = 12 WHERE id = 2", "INSERT INTO {} VALUES (0, 'a'), (7, 'a')", False, [0, 1, 3, 4, 7, 12]),
    "append-of-other-keys": (UPSERT.replace("{filter}", ""), "INSERT INTO {} VALUES (6, 'a'), (8, 'a')", False, [1, 2, 3, 4, 6, 7, 8]),
    "compaction-of-other-keys": (UPSERT.replace("{filter}", ""), "OPTIMIZE TABLE {}", False, [1, 2, 3, 4, 7]),
    "append-that-prevents-an-insert": (INSERT_MISSING, "INSERT INTO {} VALUES (7, 'b')", True, [1, 2, 3, 4, 7]),
    "removal-that-allows-an-insert": (INSERT_MISSING, "DELETE FROM {} WHERE id = 4", True, [1, 2, 3, 4, 7]),
    "not-matched-by-source": (f"{INSERT_MISSING} WHEN NOT MATCHED BY SOURCE THEN DELETE", "INSERT INTO {} VALUES (8, 'b')", True, [4, 7]),
    "overwrite": (f"{OVERWRITE} VALUES (9)", "INSERT INTO {} VALUES (7, 'a'), (8, 'b')", False, [3, 4, 8, 9]),
    "overwrite-from-itself": (f"{OVERWRITE} SELECT id FROM {{}} WHERE part = 'a'", "INSERT INTO {} VALUES (7, 'a')", True, [1, 2, 3, 4, 7]),
    "optimize-and-append": ("OPTIMIZE TABLE {}", "INSERT INTO {} VALUES (7, 'b')", False, [1, 2, 3, 4, 7]),
    "optimize-and-delete-elsewhere": ("OPTIMIZE TABLE {}", "DELETE FROM {} WHERE id = 1", False, [2, 3, 4]),
    "optimize-and-update": ("OPTIMIZE TABLE {}", "UPDATE {} SET id = 5 WHERE id = 4", True, [1, 2, 3, 5]),
}  # fmt: skip


@pytest.mark.sample("2-delete-elsewhere", "3-not-matched-elsewhere", "3-optimize-and-update")
@pytest.mark.parametrize("race", RACES)
@pytest.mark.parametrize("version", [2, 3])
def test_a_statement_runs_again_only_if_another_commit_changes_what_it_read(query, writer, relay, version, race):
    statement, other, runs_again, expected = RACES[race]
    table = WrittenTable(
        query, f"(id INT, part VARCHAR) PARTITIONED BY (part) WITH ({QUICK_RETRIES}, 'format-version' = {version})"
    )
    query.sql(f"INSERT INTO {table} VALUES (1, 'a'), (2, 'a'), (3, 'b')")
    query.sql(f"INSERT INTO {table} VALUES (4, 'b')")
    first_run = set()

    def overtake(forward):
        first_run.update(path for path in table.stored() - table.used() if path.endswith(".parquet"))
        query.sql(other.replace("{}", table.name))
        return forward()

    on_next_commit(relay, overtake)
    writer.sql(statement.replace("{}", table.name), schema=table.name.split(".")[0])
    assert table.ids() == expected
    assert first_run and first_run.isdisjoint(table.used()) == runs_again
    check_manifests(table.load())


def test_under_snapshot_isolation_only_a_change_of_the_same_file_conflicts(query, writer, relay):
    table = WrittenTable(query, f"(id INT) WITH ({QUICK_RETRIES}, 'write.update.isolation-level' = 'snapshot')")
    query.sql(f"INSERT INTO {table} VALUES (1), (2), (3)")
    for statement, other, expected in [
        ("UPDATE {} SET id = 11 WHERE id = 1", "INSERT INTO {} VALUES (1)", [1, 2, 3, 11]),
        ("UPDATE {} SET id = 12 WHERE id = 2", "DELETE FROM {} WHERE id = 2", [1, 3, 11]),
        ("UPDATE {} SET id = 13 WHERE id = 3", "OPTIMIZE TABLE {}", [1, 11, 13]),
        ("DELETE FROM {} WHERE id = 1", "INSERT INTO {} VALUES (1)", [11, 13]),
    ]:
        on_next_commit(relay, lambda forward, other=other: (query.sql(other.format(table)), forward())[1])
        writer.sql(statement.format(table))
        assert table.ids() == expected, statement


def test_truncate_removes_and_counts_the_rows_of_a_commit_that_came_first(query, writer, relay, table):
    query.sql(f"INSERT INTO {table} VALUES (1)")
    on_next_commit(relay, lambda forward: (query.sql(f"INSERT INTO {table} VALUES (2)"), forward())[1])
    assert writer.sql(f"TRUNCATE {table}")[0][0] == 2
    assert table.ids() == []


def test_a_change_runs_again_after_a_rollback(query, writer, relay, table):
    [[_, base]] = query.sql(f"INSERT INTO {table} VALUES (1)")
    query.sql(f"INSERT INTO {table} VALUES (2)")
    on_next_commit(relay, lambda forward: (roll_back(table, base), forward())[1])
    assert writer.sql(f"UPDATE {table} SET id = id * 10")[0][0] == 1
    assert table.ids() == [10]
