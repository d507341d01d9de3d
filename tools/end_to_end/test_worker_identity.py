"""A position belongs to an output table and a source, and state belongs to the tables, whatever the worker is called."""

import re
import uuid

import pytest

from lakehouse import marks, sdk
from lakehouse.pipeline import on_commit, pipelines
from lakehouse.query import QueryFailed
from lakehouse.workers import Gate

CONSUMER = """
def worker(ctx):
    assert {"id": int(ctx.env.get("POISON", 0))} not in ctx.messages, "poison"
    for output in ctx.outputs.values():
        output.append(ctx.messages)
"""
COPY = """
def worker(ctx):
    output = ctx.outputs["rows"]
    if ctx.data["reset"]:
        output.clear()
        output.append(ctx.client.sql(f"SELECT * FROM {ctx.data['table']} VERSION AS OF {ctx.data['snapshot_id']}"))
    else:
        output.append({name: value for name, value in row.items() if name[0] != "_"} for row in ctx.changes())
"""
# Loads the IDs up to the event's, and remembers how far it has got.
LOADER = """
def worker(ctx):
    for output in ctx.outputs.values():
        output.append({"id": id + 1} for id in range(ctx.client.state.get("cursor", 0), ctx.data))
    ctx.client.state.set("cursor", ctx.data)
"""
NEVER = 'trigger = [{cron = "@daily", start = 2100-01-01}]\n'


@pytest.fixture(scope="module")
def lake(tmp_path_factory):
    with pipelines(tmp_path_factory.mktemp("identity")) as lake:
        yield lake


class Shop:
    """The workers, tables and queues of one test. Their names have a common prefix."""

    def __init__(self, lake):
        self.lake, self.prefix = lake, f"w{uuid.uuid4().hex[:8]}_"

    def name(self, short):
        return self.prefix + short

    def table(self, short="rows"):
        return f"shop.{self.name(short)}"

    def outputs(self, *tables):
        return "".join(f'[output.{it}]\ntable = "{self.table(it)}"\ncolumns = ["id bigint"]\n' for it in tables or ["rows"])

    def queues(self, *queues):
        return "".join(f'[[trigger]]\nqueue = "{self.name(it)}"\n' for it in queues or ["q"])

    def deploy(self, worker, settings=None, code=CONSUMER):
        """Returns the warnings."""
        record = f'name = "{self.name(worker)}"\nmain = "w.py"\nattempts = 1\n{settings or self.queues() + self.outputs()}'
        return "\n".join(self.lake.deploy(record, {"w.py": code}).get("warnings", []))

    def undeploy(self, worker):
        self.lake.change(self.name(worker), "undeploy")

    def send(self, *ids, queue="q"):
        sdk.connect(self.lake).queue(self.name(queue)).send([{"id": id} for id in ids])

    def load(self, worker, last):
        run = self.lake.finished(self.lake.start_run(self.name(worker), last))
        assert run["state"] == "succeeded", run

    def ids(self, table="rows"):
        """Once the workers are idle."""
        own = f"starts_with(deployment, '{self.prefix}')"
        busy = f"""SELECT 1 FROM catch_ups WHERE {own} UNION SELECT 1 FROM due_queue_triggers WHERE {own}
            UNION SELECT 1 FROM jobs WHERE {own} AND finished_at IS NULL"""
        self.lake.until(lambda: not self.lake.postgres(busy))
        return [id for [id] in self.lake.sql(f"SELECT id FROM {self.table(table)} ORDER BY id")]

    def mark(self, worker):
        shown = self.lake.call("GET", f"/v1/deployments/{self.name(worker)}")
        return shown.get("stopped", "") + shown.get("incomplete", "")


@pytest.fixture
def shop(lake):
    shop = Shop(lake)
    yield shop
    for deployment in lake.call("GET", "/v1/deployments")["deployments"]:
        lake.change(deployment["name"], "undeploy")


def replace_column(lake, table):
    lake.sql(f"ALTER TABLE {table} RENAME COLUMN id TO former")
    lake.sql(f"ALTER TABLE {table} ADD COLUMN id bigint")


def test_a_renamed_worker_continues_its_queue_and_can_get_its_name_back(shop):
    assert not shop.deploy("a")
    shop.send(1)
    for id, (old, new) in enumerate(["ab", "bc", "ca"], start=2):
        assert shop.ids() == list(range(1, id))
        shop.undeploy(old)
        shop.send(id)
        assert f"position of the undeployed worker {shop.name(old)}" in shop.deploy(new)
    assert (shop.ids(), shop.mark("a"), len(shop.lake.runs(shop.name("a")))) == ([1, 2, 3, 4], "", 4)


@pytest.mark.long
def test_a_former_name_can_be_used_for_another_worker(shop):
    shop.deploy("a")
    shop.send(1)
    shop.ids()
    shop.undeploy("a")
    shop.deploy("b")
    with pytest.raises(QueryFailed, match="a second time"):
        shop.deploy("a")
    assert not shop.deploy("a", shop.queues() + shop.outputs("other"))
    shop.send(2)
    assert (shop.ids(), shop.ids("other")) == ([1, 2], [1, 2])


@pytest.mark.parametrize("renames_tables", [False, pytest.param(True, marks=pytest.mark.long)])
def test_a_renamed_subscriber_gets_the_commits_in_between(lake, shop, renames_tables):
    source, output = shop.table("source"), "rows"
    lake.sql(f"CREATE TABLE {source} (id bigint)")
    shop.deploy("a", on_commit(source) + shop.outputs(), COPY)
    lake.sql(f"INSERT INTO {source} VALUES (1)")
    lake.settle(shop.name("a"), source)
    shop.undeploy("a")
    lake.sql(f"INSERT INTO {source} VALUES (2)")
    if renames_tables:
        for table in (source, shop.table()):
            lake.sql(f"ALTER TABLE {table} RENAME TO {table}2")
        source, output = source + "2", "rows2"
    shop.deploy("b", on_commit(source) + shop.outputs(output).replace(f"output.{output}", "output.rows"), COPY)
    lake.settle(shop.name("b"), source)
    assert shop.ids(output) == [1, 2]


def test_a_failed_message_keeps_marking_a_renamed_worker(lake, shop):
    shop.deploy("a", 'env.POISON = "1"\n' + shop.queues() + shop.outputs())
    shop.send(1, 2)
    assert shop.ids() == [2]
    shop.undeploy("a")
    shop.deploy("b")
    assert f"`nilas retry {shop.name('b')}`" in shop.mark("b")
    lake.nilas("retry", shop.name("b"))
    assert (shop.ids(), shop.mark("b")) == ([1, 2], "")


def test_an_interrupted_run_returns_under_the_new_name_with_its_keys(lake, shop):
    def key_prefix(attempt):
        attempt.connection.sendall(b'echo "$NILAS_KEY_PREFIX" >&3; sleep 600\n')
        return attempt.run, attempt.connection.recv(200)

    with Gate(lake) as gate:
        gate.deploy(shop.name("a"), shop.queues() + shop.outputs())
        shop.send(1)
        before = key_prefix(gate.next())
        shop.undeploy("a")
        lake.until(lambda: lake.runs(shop.name("a"))[0]["finished_at"])
        gate.deploy(shop.name("b"), shop.queues() + shop.outputs())
        assert key_prefix(gate.next()) == before


def test_deploy_says_when_two_workers_write_and_marks_a_copy(shop):
    shop.deploy("a")
    warning = shop.deploy("b")
    assert "both will write" in warning and "twice" in warning and f"`nilas undeploy {shop.name('a')}`" in warning
    assert "may have rows twice" in shop.mark("b")
    assert "both will write" in shop.deploy("c", 'env.KIND = "c"\n' + shop.queues() + shop.outputs()) and not shop.mark("c")
    assert not shop.deploy("d", shop.queues("other") + shop.outputs())
    for worker in "cab":
        shop.undeploy(worker)
    warnings = shop.deploy("e")
    assert f"undeployed worker {shop.name('b')}" in warnings and f"{shop.name('a')} wrote from the same source" in warnings


@pytest.mark.long
def test_each_part_of_a_split_worker_continues(shop):
    shop.deploy("a", shop.queues("q", "r") + shop.outputs("rows", "other"))
    shop.send(1)
    shop.send(2, queue="r")
    shop.ids()
    shop.undeploy("a")
    shop.send(3)
    shop.send(4, queue="r")
    shop.deploy("b", shop.queues("q") + shop.outputs("rows"))
    assert shop.ids() == [1, 2, 3]
    shop.deploy("c", shop.queues("r") + shop.outputs("rows"))
    shop.deploy("d", shop.queues("q", "r") + shop.outputs("other"))
    assert shop.ids() == shop.ids("other") == [1, 2, 3, 4]


@pytest.mark.long
def test_a_schedule_repeats_no_interval_after_a_rename_or_a_split(lake, shop):
    code = 'def worker(ctx):\n    for output in ctx.outputs.values(): output.append({"id": ctx.interval_start.day})'

    def backfill(worker, last):
        days = {"from": "2025-03-01", "to": f"2025-03-0{last + 1}"}
        lake.call("POST", f"/v1/deployments/{shop.name(worker)}/backfill", days)
        return shop.ids()

    shop.deploy("a", NEVER + shop.outputs("rows", "other"), code)
    backfill("a", 1)
    shop.undeploy("a")
    shop.deploy("b", NEVER + shop.outputs("rows"), code)
    assert backfill("b", 2) == [1, 2]
    shop.deploy("c", NEVER + shop.outputs("other"), code)
    backfill("c", 2)
    assert (shop.ids("other"), shop.mark("b"), shop.mark("c")) == ([1, 2], "", "")


@pytest.mark.sample("after the undeploy")
@pytest.mark.parametrize("order", ["after the undeploy", "before the undeploy"])
def test_another_loader_that_takes_over_a_position_is_marked_until_it_has_its_own_rows(lake, shop, order):
    code = 'def worker(ctx): ctx.outputs["rows"].append({"id": int(ctx.env["SHOP"]) + ctx.interval_start.day})'
    days = {"from": "2025-03-01", "to": "2025-03-03"}
    shop.deploy("a", 'env.SHOP = "10"\n' + NEVER + shop.outputs(), code)
    lake.call("POST", f"/v1/deployments/{shop.name('a')}/backfill", days)
    assert shop.ids() == [11, 12]
    if order == "after the undeploy":
        shop.undeploy("a")
        assert "does not run again" in shop.deploy("b", 'env.SHOP = "10"\n' + NEVER + shop.outputs(), code.replace("int(", "10 + int("))
    else:
        shop.deploy("b", 'env.SHOP = "20"\n' + NEVER + shop.outputs(), code)
        shop.undeploy("a")
    assert lake.call("POST", f"/v1/deployments/{shop.name('b')}/backfill", days)["skipped"] == 2
    assert f"position of {shop.name('a')}" in shop.mark("b")
    lake.nilas(*marks.repair_command(shop.mark("b")))
    assert (shop.ids(), shop.mark("b")) == ([11, 12, 21, 22], "")


@pytest.mark.long
def test_a_renamed_worker_without_tables_forwards_no_message_twice(shop):
    forwarder = f'grants.queues = ["{shop.name("q")}"]\n' + shop.queues("first")
    code = f"def worker(ctx): ctx.client.queue('{shop.name('q')}').send(ctx.messages)"
    shop.deploy("store")
    for id, worker in enumerate("ab", start=1):
        shop.deploy(worker, forwarder, code)
        shop.send(id, queue="first")
        assert shop.ids() == list(range(1, id + 1))
        shop.undeploy(worker)


@pytest.mark.long
@pytest.mark.parametrize("fault", ["restore", pytest.param("loss", marks=pytest.mark.long)])
def test_a_rename_survives_postgres(lake, shop, fault):
    source = shop.table("source")
    lake.sql(f"CREATE TABLE {source} (id bigint)")
    settings = on_commit(source) + shop.outputs()
    shop.deploy("a", settings, COPY)
    lake.call("PUT", f"/v1/state/kept?deployment={shop.name('a')}", b"7")
    backup = lake.back_up_postgres() if fault == "restore" else None
    shop.undeploy("a")
    shop.deploy("b", settings, COPY)
    lake.sql(f"INSERT INTO {source} VALUES (1)")
    lake.settle(shop.name("b"), source)
    lake.replace_postgres(backup)
    lake.change(shop.name("b"), "resume")
    lake.sql(f"INSERT INTO {source} VALUES (2)")
    lake.settle(shop.name("b"), source)
    assert shop.ids() == [1, 2] and lake.postgres("SELECT name FROM deployments") == shop.name("b")
    assert "its state" in shop.mark("b")
    assert not backup or lake.call("GET", f"/v1/state/kept?deployment={shop.name('b')}") == 7


def test_state_moves_with_the_position_and_ends_with_the_table(lake, shop):
    shop.deploy("a", NEVER + shop.outputs(), LOADER)
    shop.load("a", 1)
    shop.undeploy("a")
    shop.deploy("b", NEVER + shop.outputs(), LOADER)
    shop.load("b", 2)
    assert shop.ids() == [1, 2]
    with pytest.raises(QueryFailed, match="has no value"):
        lake.call("GET", f"/v1/state/cursor?deployment={shop.name('a')}")
    lake.sql(f"DROP TABLE {shop.table()}")
    lake.sql(f"CREATE TABLE {shop.table()} (id bigint)")
    shop.load("b", 3)
    assert (shop.ids(), shop.mark("b")) == ([1, 2, 3], "")


@pytest.mark.sample("rollback")
@pytest.mark.parametrize("fault", ["rollback", "one of two", "column", pytest.param("copy", marks=pytest.mark.long)])
def test_state_stays_and_marks_its_worker_if_the_tables_are_not_all_empty(lake, shop, fault):
    outputs = shop.outputs("rows", "other") if fault == "one of two" else shop.outputs()
    shop.deploy("a", outputs, LOADER)
    shop.load("a", 1)
    first = lake.metadata(shop.table())["current-snapshot-id"]
    shop.load("a", 2)
    if fault == "rollback":
        lake.sql(f"ALTER TABLE {shop.table()} ROLLBACK TO VERSION {first}")
    elif fault == "column":
        replace_column(lake, shop.table())
    else:
        lake.sql(f"DROP TABLE {shop.table()}")
        lake.sql(f"CREATE TABLE {shop.table()} " + ("AS SELECT 1::bigint AS id" if fault == "copy" else "(id bigint)"))
    shop.load("a", 3)
    assert 2 not in shop.ids() and f"{shop.table()} has lost rows or values" in shop.mark("a")
    [confirm] = marks.commands(shop.mark("a"))
    for table in re.search("to start over, drop (.*) and deploy it again", shop.mark("a"))[1].split(", "):
        lake.sql(f"DROP TABLE {table}")
    shop.deploy("a", outputs, LOADER)
    lake.nilas(*confirm)
    shop.load("a", 4)
    assert (shop.ids(), shop.mark("a")) == ([1, 2, 3, 4], "")


@pytest.mark.sample("False")
@pytest.mark.parametrize("has_expired", [False, True])
def test_a_rebuilt_table_gets_the_messages_that_the_queue_still_has(lake, shop, has_expired):
    shop.deploy("a")
    shop.send(1, 2)
    shop.ids()
    shop.undeploy("a")
    lake.sql(f"DROP TABLE {shop.table()}")
    if has_expired:
        shop.send(3)
        lake.postgres(f"""DELETE FROM queue_messages WHERE queue = '{shop.name("q")}' AND "offset" < 3""")
    shop.deploy("a")
    assert (shop.ids(), "have expired" in shop.mark("a")) == ([3] if has_expired else [1, 2], has_expired)
    if has_expired:
        send, confirm = marks.commands(shop.mark("a"))
        lake.nilas(*send, input='{"id": 1}\n{"id": 2}\n')
        lake.nilas(*confirm)
        assert (shop.ids(), shop.mark("a")) == ([1, 2, 3], "")


@pytest.mark.long
def test_a_replaced_column_of_an_output_resets_an_idle_subscriber_and_stops_a_queue(lake, shop):
    source = shop.table("source")
    lake.sql(f"CREATE TABLE {source} AS SELECT 1::bigint AS id")
    shop.deploy("a", on_commit(source, "existing = true") + shop.outputs("copy").replace("output.copy", "output.rows"), COPY)
    shop.deploy("b")
    shop.send(1)
    lake.until(lambda: shop.ids("copy") == shop.ids() == [1])
    for table in ("copy", "rows"):
        replace_column(lake, shop.table(table))
    lake.until(lambda: shop.ids("copy") == [1] and shop.mark("b"))
    assert f"drop {shop.table()}, deploy it again" in shop.mark("b")
    retry = marks.repair_command(shop.mark("b"))
    lake.sql(f"DROP TABLE {shop.table()}")
    shop.deploy("b")
    lake.nilas(*retry)
    assert (shop.ids(), shop.mark("a"), shop.mark("b")) == ([1], "", "")


@pytest.mark.sample("queue")
@pytest.mark.parametrize("source", ["queue", "commits"])
def test_an_output_that_is_edited_by_hand_marks_its_subscriber(lake, shop, source):
    table, ids = shop.table(), []
    if source == "commits":
        lake.sql(f"CREATE TABLE {shop.table('source')} (id bigint)")
    settings = (shop.queues() + shop.outputs(), CONSUMER) if source == "queue" else (on_commit(shop.table("source")) + shop.outputs(), COPY)

    def add():
        ids.append(len(ids) + 1)
        shop.send(ids[-1]) if source == "queue" else lake.sql(f"INSERT INTO {shop.table('source')} VALUES ({ids[-1]})")
        lake.until(lambda: ids[-1] in shop.ids())

    def checked_mark(worker):
        lake.postgres(f"INSERT INTO schedule_checks (deployment) VALUES ('{shop.name(worker)}')")
        lake.until(lambda: lake.postgres(marks.END_COLLECTION + "; SELECT count(*) FROM schedule_checks").endswith("0"))
        return shop.mark(worker)

    shop.deploy("a", *settings)
    add()
    add()
    lake.sql(f"OPTIMIZE TABLE {table}")
    assert not checked_mark("a")
    snapshot = lake.metadata(table)["current-snapshot-id"]
    lake.sql(f"UPDATE {table} SET id = 7 WHERE id = 1")
    lake.until(lambda: lake.postgres(marks.END_COLLECTION) is None or "changed by hand" in shop.mark("a"))
    lake.sql(f"ALTER TABLE {table} ROLLBACK TO VERSION {snapshot}")
    assert not checked_mark("a")

    lake.sql(f"DELETE FROM {table} WHERE id = 1")
    assert lake.change(shop.name("a"), "skip")["dismissed"] == 1
    add()
    assert not checked_mark("a") and shop.ids() == [2, 3]

    shop.undeploy("a")
    lake.sql(f"CREATE OR REPLACE TABLE {table} AS SELECT * FROM {table} WHERE id = 2")
    shop.deploy("b", *settings)
    lake.until(lambda: shop.mark("b"))
    marks.repair(lake, shop.mark("b"), "")
    lake.until(lambda: shop.ids() == ids and not shop.mark("b"))

    add()
    add()
    lake.until(lambda: lake.postgres(marks.END_COLLECTION) is None or lake.postgres(marks.IS_IDLE) == "t")
    lake.sql(f"OPTIMIZE TABLE {table}")
    lake.expire_history(table)
    assert not checked_mark("b")
    backup = lake.back_up_postgres()
    shop.undeploy("b")
    lake.sql(f"DELETE FROM {table} WHERE id = 1")
    lake.sql(f"INSERT INTO {table} (id) VALUES (77)")
    lake.expire_history(table)
    shop.deploy("c", *settings)
    add()
    assert "snapshots that expired" in checked_mark("c")
    if source == "commits":
        lake.replace_postgres(backup)
        lake.until(lambda: "snapshots that expired" in marks.listed(lake).get(shop.name("c"), ""))
    marks.repair(lake, shop.mark("c"), "")
    lake.until(lambda: shop.ids() == ids and not shop.mark("c"))

    shop.deploy("c", f'time_columns = {{"{table}" = false}}\n{settings[0]}', settings[1])
    lake.sql(f"DELETE FROM {table} WHERE id = 1")
    assert not checked_mark("c")


def test_a_table_that_is_created_again_by_hand_stops_its_idle_queue_until_a_retry_fills_it(lake, shop):
    shop.deploy("a")
    shop.send(1, 2)
    shop.ids()
    lake.sql(f"DROP TABLE {shop.table()}")
    lake.until(lambda: lake.postgres(f"SELECT 1 FROM feed_marks WHERE table_name = 'lake.{shop.table()}'") == "")
    lake.sql(f"CREATE TABLE {shop.table()} (id bigint)")
    lake.until(lambda: shop.mark("a"))
    lake.nilas(*shop.mark("a").split("`")[1].split()[1:])
    assert (shop.ids(), shop.mark("a")) == ([1, 2], "")


@pytest.mark.sample("False")
@pytest.mark.parametrize("compacts", [False, True])
def test_a_replaced_column_leads_to_a_reset(lake, shop, compacts):
    source = shop.table("source")
    lake.sql(f"CREATE TABLE {source} (id bigint, amount bigint)")
    shop.deploy("a", on_commit(source) + shop.outputs() + "new_columns = true\n", COPY)
    for id in (1, 2):
        lake.sql(f"INSERT INTO {source} VALUES ({id}, 10)")
    lake.settle(shop.name("a"), source)
    lake.sql(f"ALTER TABLE {source} DROP COLUMN amount")
    lake.sql(f"ALTER TABLE {source} ADD COLUMN amount bigint")
    if compacts:
        lake.sql(f"OPTIMIZE {source}")
        assert len(lake.metadata(source)["snapshots"]) == 3
    lake.until(lambda: "amount of" in shop.mark("a"))
    lake.sql(f"INSERT INTO {source} VALUES (3, 30)")
    lake.settle(shop.name("a"), source)
    assert lake.sql(f"SELECT * FROM {shop.table()} ORDER BY id") == [[1, None], [2, None], [3, 30]]
    assert [(run["state"], run["attempt"]) for run in lake.runs(shop.name("a"))] == [("succeeded", 1)] * 3 and not shop.mark("a")


def test_a_replaced_column_of_a_quiet_source_marks_its_subscriber_with_a_command_that_commits(lake, shop):
    source = shop.table("source")
    lake.sql(f"CREATE TABLE {source} AS SELECT 1::bigint AS id")
    shop.deploy("a", on_commit(source, "existing = true") + shop.outputs() + "new_columns = true\n", COPY)
    lake.settle(shop.name("a"), source)
    replace_column(lake, source)
    lake.until(lambda: shop.mark("a"))
    lake.nilas(*marks.repair_command(shop.mark("a")))
    lake.settle(shop.name("a"), source)
    assert (shop.ids(), shop.mark("a")) == ([None], "")


@pytest.mark.sample("first")
@pytest.mark.parametrize("attempts", ["first", "later"])
def test_a_delete_whose_parent_has_expired_leads_to_a_reset(lake, shop, attempts):
    source = shop.table("source")
    lake.sql(f"CREATE TABLE {source} (id bigint) WITH ('history.expire.max-snapshot-age-ms' = '1')")
    lake.sql(f"INSERT INTO {source} VALUES (1), (2)")
    code = COPY
    if attempts == "later":
        # The parent expires after the attempt has begun.
        wait = f"""
    import time
    while ctx.data["parent_snapshot_id"] and len(ctx.client.sql('SELECT 1 FROM shop."{shop.name("source")}$snapshots"')) > 1:
        print("waiting", flush=True)
        time.sleep(0.2)"""
        code = COPY.replace("def worker(ctx):", f"def worker(ctx):{wait}")
    shop.deploy("a", on_commit(source, "existing = true") + shop.outputs(), code)
    lake.settle(shop.name("a"), source)
    if attempts == "first":
        lake.change(shop.name("a"), "pause")
    lake.sql(f"DELETE FROM {source} WHERE id = 1")
    lake.until(lambda: len(lake.runs(shop.name("a"))) == 2)
    if attempts == "later":
        lake.until(lambda: "waiting" in str(lake.call("GET", f"/v1/logs?deployment={shop.name('a')}")))
    lake.sql(f"VACUUM {source}")
    lake.change(shop.name("a"), "resume")
    assert (shop.ids(), shop.mark("a")) == ([2], "")
    assert lake.runs(shop.name("a"))[1]["attempt"] == (1 if attempts == "first" else 2)
