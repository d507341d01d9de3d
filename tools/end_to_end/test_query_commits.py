"""Commits of the query process: conflicts, lost responses, crashes and idempotency keys. No write is lost or doubled."""

import concurrent.futures
import http.client
import itertools
import json
import random
import threading
import time

import pyarrow
import pytest

from lakehouse.client import until
from lakehouse.platform import HAS_BUILT_IN_CATALOG
from lakehouse.query import CatalogRelay, QueryFailed, is_commit
from lakehouse.query_files import EXPIRE_AT_ONCE, WrittenTable

QUICK_RETRIES = "'commit.retry.min-wait-ms' = 1, 'commit.retry.max-wait-ms' = 50"
CUT_OFF = (OSError, http.client.HTTPException)


def failure(status, message="injected"):
    error = {"error": {"message": message, "type": "InjectedException", "code": status}}
    return status, {"content-type": "application/json"}, json.dumps(error).encode()


def keyed(key):
    return {"Idempotency-Key": key}


@pytest.fixture(scope="module")
def relay(seaweed):
    with CatalogRelay(seaweed) as relay:
        yield relay


@pytest.fixture(scope="module")
def writer(query, relay):
    """A second process, whose catalog requests pass through the relay."""
    with query.start(catalog_url=relay.url) as process:
        yield process


@pytest.fixture
def on_commits(relay):
    """Gives each of the next commits to one handler, which gets the function that forwards it."""

    def install(*handlers):
        remaining = iter(handlers)
        relay.intercept = lambda request, forward: next(remaining, call)(forward) if is_commit(request) else forward()

    def call(forward):
        return forward()

    yield install
    install()


@pytest.fixture
def table(query):
    return WrittenTable(query, f"(id BIGINT) WITH ({QUICK_RETRIES}, 'commit.retry.num-retries' = 2, {EXPIRE_AT_ONCE})")


def after(action):
    return lambda forward: (action(), forward())[1]


def applied_but(status):
    return lambda forward: (forward(), failure(status))[1]


def applied_and_cut_off(forward):
    forward()
    raise ConnectionError


def test_a_repeat_gets_the_first_result_from_any_process(query, writer, table):
    statements = [f"INSERT INTO {table} VALUES (1), (2)", f"UPDATE {table} SET id = id + 1", f"DELETE FROM {table} WHERE id = 9"]
    first = [query.sql(text, headers=keyed(f"key-{index}")) for index, text in enumerate(statements)]
    assert [rows[0][0] for rows in first] == [2, 2, 0]
    query.sql(f"INSERT INTO {table} VALUES (9)")
    assert [writer.sql(text, headers=keyed(f"key-{index}")) for index, text in enumerate(statements)] == first
    with pytest.raises(QueryFailed, match="409.*Idempotency-Key"):
        writer.sql(f"INSERT INTO {table} VALUES (7)", headers=keyed("key-0"))
    assert table.ids() == [2, 3, 9]


def test_a_write_that_changes_nothing_and_has_no_key_commits_nothing(query, table):
    assert query.sql(f"DELETE FROM {table} WHERE false") == [[0, None]]
    assert query.sql(f"INSERT INTO {table} SELECT 1 WHERE false") == [[0, None]]
    assert table.load().snapshots() == []


@pytest.mark.parametrize(
    "fault",
    [applied_but(503), applied_but(409), applied_and_cut_off, lambda _: failure(500)],
    ids=["applied-503", "applied-409", "applied-cut-off", "lost"],
)
def test_a_commit_without_a_clear_response_happens_once(writer, table, on_commits, fault):
    for statement in [f"INSERT INTO {table} VALUES (1)", f"UPDATE {table} SET id = id + 1"]:
        on_commits(fault)
        [[rows, snapshot_id]] = writer.sql(statement)
        assert (rows, int(snapshot_id)) == (1, table.load().current_snapshot().snapshot_id)
    assert table.ids() == [2]


def test_the_files_of_a_commit_that_may_still_arrive_are_kept(writer, table, on_commits):
    delayed = []
    on_commits(*[lambda forward: (delayed.append(forward), failure(504))[1]] * 3)
    statement = f"INSERT INTO {table} VALUES (1)"
    with pytest.raises(QueryFailed, match="503.*unknown whether"):
        writer.sql(statement, headers=keyed("late"))
    assert [forward()[0] for forward in delayed] == ([200, 200, 200] if HAS_BUILT_IN_CATALOG else [200, 409, 409])
    assert writer.sql(statement, headers=keyed("late"))[0][0] == 1
    assert table.ids() == [1]


def test_a_lost_append_that_arrives_after_a_compaction_happens_once(query, writer, table, on_commits):
    delayed = []

    def lose(forward):
        delayed.append(forward)
        query.sql(f"OPTIMIZE TABLE {table}")
        return failure(504)

    for value in (1, 2):
        query.sql(f"INSERT INTO {table} VALUES ({value})")
    on_commits(lose, after(lambda: delayed[0]()))
    writer.sql(f"INSERT INTO {table} VALUES (3)")
    assert table.ids() == [1, 2, 3]


def test_a_commit_whose_snapshot_has_already_expired_is_not_repeated(query, writer, table, on_commits):
    def bury(forward):
        forward()
        for statement in [f"INSERT INTO {table} VALUES (2)", f"INSERT INTO {table} VALUES (3)", f"VACUUM {table}"]:
            query.sql(statement)
        return failure(503)

    on_commits(bury)
    with pytest.raises(QueryFailed, match="503.*unknown whether"):
        writer.sql(f"INSERT INTO {table} VALUES (1)")
    assert table.ids() == [1, 2, 3]


def test_after_a_conflict_an_append_is_rebased_and_other_statements_run_again(query, writer, table, on_commits):
    def external(value):
        return after(lambda: table.load().append(pyarrow.table({"id": [value]})))

    on_commits(external(1))
    writer.sql(f"INSERT INTO {table} VALUES (2)")
    on_commits(external(3))
    assert writer.sql(f"UPDATE {table} SET id = id * 10")[0][0] == 3
    writer.sql(f"INSERT INTO {table} VALUES (40)")
    on_commits(after(lambda: query.sql(f"DELETE FROM {table} WHERE id = 20")))
    writer.sql(f"OPTIMIZE TABLE {table}")
    assert table.ids() == [10, 30, 40]
    until("abandoned files are deleted", lambda: table.stored() == table.used(), 30)


def test_a_key_is_looked_up_again_after_a_conflict(query, writer, table, on_commits):
    statement, first = f"INSERT INTO {table} VALUES (1)", []
    on_commits(after(lambda: first.extend(query.sql(statement, headers=keyed("raced")))))
    assert writer.sql(statement, headers=keyed("raced")) == first
    assert table.ids() == [1]
    until("abandoned files are deleted", lambda: table.stored() == table.used(), 30)


@pytest.mark.parametrize(("status", "commits", "message"), [(409, 3, "commit.retry.num-retries"), (403, 1, "injected")])
def test_a_refused_write_leaves_no_file(writer, relay, table, on_commits, status, commits, message):
    on_commits(*[lambda _: failure(status)] * 9)
    relay.seen.clear()
    with pytest.raises(QueryFailed, match=f"{status}.*{message}"):
        writer.sql(f"INSERT INTO {table} VALUES (1)")
    assert sum(is_commit(request) for request, _ in relay.seen) == commits
    until("abandoned files are deleted", lambda: not table.stored(), 30)


def test_a_column_is_added_once_despite_a_conflict_and_a_lost_response(query, writer, table, on_commits):
    on_commits(after(lambda: query.sql(f"ALTER TABLE {table} ADD COLUMN a INT")), applied_but(503))
    writer.sql(f"ALTER TABLE {table} ADD COLUMN b TEXT")
    assert [(field.field_id, field.name) for field in table.load().schema().fields] == [(1, "id"), (2, "a"), (3, "b")]


def is_staging(request):
    return request.method == "POST" and request.path.endswith("/tables") and json.loads(request.body)["stage-create"]


@pytest.mark.parametrize(("value", "status"), [("n", 409), ("1 / (n - 2)", 400)])
def test_create_table_as_spares_a_table_that_another_writer_creates_meanwhile(query, writer, relay, on_commits, value, status):
    table = WrittenTable(query, None)

    def overtake(request, forward):
        reply = forward()
        if request.method == "POST" and request.path.endswith("/tables"):
            query.sql(f"CREATE TABLE {table} AS SELECT 7 AS id")
        return reply

    relay.intercept = overtake
    with pytest.raises(QueryFailed, match=f"^{status}"):
        writer.sql(f"CREATE TABLE {table} AS SELECT {value} AS id FROM range(3) AS numbers(n)")
    assert table.ids() == [7]
    until("abandoned files are deleted", lambda: table.stored() == table.used(), 30)


def test_create_table_as_keeps_its_partitions_when_another_table_was_staged_under_its_name(query, writer, on_commits):
    table = WrittenTable(query, None)
    other = f"CREATE TABLE {table} PARTITIONED BY (bucket(2, x)) AS SELECT 1 / n AS x FROM range(3) AS numbers(n)"
    on_commits(after(lambda: query.request("POST", "/v1/query", {"sql": other})))
    writer.sql(f"CREATE TABLE {table} PARTITIONED BY (id) AS SELECT n AS id FROM range(5, 8) AS numbers(n)")
    assert (table.ids(), table.ids(row_filter="id = 6")) == ([5, 6, 7], [6])
    assert query.sql(f"SELECT id FROM {table} WHERE id = 6") == [[6]]
    until("abandoned files are deleted", lambda: table.stored() == table.used(), 30)


def test_create_table_as_happens_once_despite_a_lost_response_or_a_racing_repeat(query, writer, on_commits):
    lost, raced = WrittenTable(query, None), WrittenTable(query, None)
    on_commits(applied_but(503))
    writer.sql(f"CREATE TABLE {lost} AS SELECT 1 AS id")
    statement, first = f"CREATE TABLE {raced} AS SELECT 1 AS id", []
    on_commits(after(lambda: first.extend(query.sql(statement, headers=keyed("k")))))
    assert writer.sql(statement, headers=keyed("k")) == first
    assert lost.ids() == raced.ids() == [1]


def test_if_not_exists_does_not_hide_rows_that_could_not_be_committed(query, writer, on_commits):
    table = WrittenTable(query, None)
    on_commits(lambda forward: forward(), lambda _: failure(409))
    with pytest.raises(QueryFailed, match="503.*was created, but"):
        writer.sql(f"CREATE TABLE IF NOT EXISTS {table} WITH ('commit.retry.num-retries' = 0) AS SELECT 1 AS id")


def test_a_catalog_that_cannot_stage_gets_the_table_first_and_keeps_it(query, writer, relay, on_commits):
    filled, empty = WrittenTable(query, None), WrittenTable(query, None)
    relay.intercept = lambda request, forward: failure(400) if is_staging(request) else forward()
    writer.sql(f"CREATE TABLE {filled} AS SELECT 1 AS id")
    with pytest.raises(QueryFailed, match="400.*was created, but"):
        writer.sql(f"CREATE TABLE {empty} AS SELECT 1 / n AS id FROM range(3) AS numbers(n)")
    assert (filled.ids(), empty.ids()) == ([1], [])


@pytest.mark.parametrize("is_applied", [False, True])
def test_a_write_that_is_repeated_after_a_kill_appears_once(query, writer, on_commits, is_applied):
    def kill(forward):
        if is_applied:
            forward()
        writer.kill()
        raise ConnectionError

    table = WrittenTable(query, None)
    for key, statement in [("create", f"CREATE TABLE {table} AS SELECT 1 AS id"), ("update", f"UPDATE {table} SET id = id + 1")]:
        # The first commit of CREATE TABLE AS makes the empty table.
        on_commits(*[lambda forward: forward()] * (key == "create"), kill)
        with pytest.raises(CUT_OFF):
            writer.sql(statement, headers=keyed(key))
        writer.restart()
        assert writer.sql(statement, headers=keyed(key))[0][0] == 1
    assert table.ids() == [2]


def test_appends_in_one_process_spend_no_retries_on_each_other(query):
    table = WrittenTable(query, "(id BIGINT) WITH ('commit.retry.num-retries' = 0)")
    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda value: query.sql(f"INSERT INTO {table} VALUES ({value})"), range(8)))
    assert table.ids() == list(range(8))


@pytest.mark.parametrize("kills", [2, pytest.param(100, marks=[pytest.mark.long, pytest.mark.timeout(3600)])])
def test_racing_writers_that_are_killed_and_misinformed_apply_each_key_once(query, writer, relay, on_commits, kills):
    table = WrittenTable(query, f"(id BIGINT, count BIGINT) WITH ({QUICK_RETRIES})")
    query.sql(f"INSERT INTO {table} VALUES (0, 0)")
    chance, numbers, done, finished = random.Random(kills), itertools.count(1), [], threading.Event()
    faults = [applied_but(503), lambda _: failure(503), lambda forward: forward(), lambda forward: forward()]
    relay.intercept = lambda request, forward: chance.choice(faults)(forward) if is_commit(request) else forward()

    # The port of a killed process may already belong to another.
    restarting = threading.Event()

    def send(process, statement, key):
        process = query if restarting.is_set() else process
        try:
            return process.sql(statement, headers=keyed(key))
        except CUT_OFF:
            return None
        except QueryFailed as error:
            assert error.status in (409, 503) and "different request" not in error.message, error
            return None

    def write(process):
        while not finished.is_set():
            number = next(numbers)
            update = f"UPDATE {table} SET count = count + 1 WHERE id = 0"
            statement = f"INSERT INTO {table} VALUES ({number}, 0)" if number % 3 else update
            # A repeat may go to either process.
            processes = itertools.chain([process], itertools.cycle([query, writer]))
            result = next(filter(None, (send(each, statement, str(number)) for each in itertools.islice(processes, 500))))
            assert result[0][0] == 1
            done.append(number)

    with concurrent.futures.ThreadPoolExecutor(3) as pool:
        writers = [pool.submit(write, process) for process in (query, writer, writer)]
        try:
            for _ in range(kills):
                before, deadline = len(done), time.monotonic() + 120
                while len(done) < before + 2 and not any(each.done() for each in writers):
                    assert time.monotonic() < deadline
                    time.sleep(chance.random() / 10)
                restarting.set()
                writer.restart()
                restarting.clear()
        finally:
            finished.set()
        for each in writers:
            each.result()
    rows = table.load().scan().to_arrow().sort_by("id").to_pydict()
    assert rows["id"] == [0, *sorted(number for number in done if number % 3)]
    assert rows["count"][0] == sum(number % 3 == 0 for number in done)
    assert len(table.load().snapshots()) == len(done) + 1


def test_drop_table_tells_the_catalog_not_to_purge(writer, relay, table):
    writer.sql(f"DROP TABLE {table}")
    later = {"purgeLater": "true", "nilas-caller": "node-access"} if HAS_BUILT_IN_CATALOG else {}
    assert [request.query for request, _ in relay.seen if request.method == "DELETE"][-1] == {"purgeRequested": "false"} | later


def test_a_catalog_that_needs_a_location_gets_a_new_one_in_the_namespace(query, writer, relay, on_commits):
    table, properties, locations = WrittenTable(query, None), {}, []

    def like_glue(request, forward):
        if request.method == "GET" and request.path.split("/")[-2] == "namespaces":
            return 200, {"content-type": "application/json"}, json.dumps({"properties": properties}).encode()
        if request.method == "POST" and request.path.endswith("/tables"):
            body = json.loads(request.body)
            if body["stage-create"] or "location" not in body:
                return failure(400, "Location information cannot be null while creating an iceberg table")
            locations.append(body.pop("location"))
            request.body = json.dumps(body).encode()
            del request.headers["content-length"]
        return forward()

    relay.intercept = like_glue
    with pytest.raises(QueryFailed, match="set the namespace's property `location`"):
        writer.sql(f"CREATE TABLE {table} (id BIGINT)")
    properties["location"] = "s3://glue/shop.db/"
    writer.sql(f"CREATE TABLE {table} AS SELECT 7 AS id")
    assert table.ids() == [7]
    writer.sql(f"CREATE TABLE {query.namespace()}.t (id BIGINT)")
    assert len(set(locations)) == 2 and all(it.startswith("s3://glue/shop.db/t-") for it in locations)
