"""Three stages of workers stay equal to their sources, or are marked with a command that makes them so.

A seed chooses outages, renames, rebuilds, changes of columns, damaged outputs, and writes by three engines, and lets them overlap. Each output is
then compared with a computation in Python from the rows of its sources. All tables have the columns `id`, `placed` and `n`.

    orders -+- mirror (commits, merge) -+- daily (schedule, replace_interval) -+- latest (schedule, merge)
            |                           |                                      +- archive (schedule, append)
    queue --|- events (append) ---------+                                      +- ledger (commits, append)
            +- direct, rolling (schedule, replace_interval; the second also reads the day before)
    queue ---- stock (merge)

These schedules run past days and never tick. Workers that tick every other second exist only around an outage.

The test follows each mark, and then requires equality. The long suite also fills the disk of the tables, and that of Postgres.
"""

import collections
import datetime
import itertools
import random
import time

import pyarrow
import pytest

from lakehouse import engine, marks, sdk
from lakehouse.mount import fill, tmpfs
from lakehouse.pipeline import Pipelines, on_commit, pipelines
from lakehouse.platform import ADMIN

DAYS = [datetime.datetime(2025, 3, day, tzinfo=datetime.UTC) for day in (1, 2, 3)]
BACKFILL = {"from": "2025-03-01", "to": "2025-03-04"}
TICK_SECONDS = 2
PROGRAM = """
import datetime

def changes(ctx):
    if not ctx.data["reset"]:
        return ctx.changes()
    ctx.outputs["rows"].clear()
    snapshot = ctx.data["snapshot_id"]
    return ctx.client.sql(f"SELECT * FROM {ctx.data['table']} VERSION AS OF {snapshot}") if snapshot else []

def interval(ctx, *tables, days=0):
    parts = [f"SELECT id, placed, coalesce(n, 0) AS n FROM shop.{table} WHERE placed >= $1 AND placed < $2" for table in tables]
    return ctx.client.sql(" UNION ALL ".join(parts), [ctx.interval_start - datetime.timedelta(days=days), ctx.interval_end])

def totals(ctx, rows):
    groups = {row["id"] % 2 for row in rows}
    return [{"id": id, "placed": ctx.interval_start, "n": sum(row["n"] for row in rows if row["id"] % 2 == id)} for id in groups]

def total(ctx, id, rows):
    return {"id": id, "placed": ctx.interval_start, "n": sum(row["n"] for row in rows)}

def latest(ctx, rows):
    # Every day writes the key 0, so its row shows which day ran last. The other keys come and go with the day's groups.
    keys = [10 * ctx.interval_start.day + row["id"] for row in rows] + [1 for row in rows if row["id"]]
    return [total(ctx, id, rows) for id in (0, *keys)]

def worker(ctx):
    ctx.outputs["rows"].append(ROWS)
"""
APPEND, MERGE = "", 'mode = "merge"\nkey = ["id"]'
REPLACE_INTERVAL = 'mode = "replace_interval"\ninterval_column = "placed"'
QUEUE = 'trigger = [{queue = "arrivals"}]\n'


def scheduled(*tables):
    return f'follow_redo = true\ntrigger = [{{cron = "@daily", start = 2100-01-01}}]\ngrants.read = {[f"shop.{it}" for it in tables]}\n'


# By its table: a worker's trigger, its mode, and the expression for its rows.
WORKERS = {
    "mirror": (
        on_commit("shop.orders", "existing = true"),
        MERGE,
        '[{key: row[key] for key in ("id", "placed", "n", "_change_type") if key in row} for row in changes(ctx)]',
    ),
    "events": (QUEUE, APPEND, "ctx.messages"),
    "stock": (QUEUE, MERGE, '[row | {"id": row["id"] % 2} for row in ctx.messages]'),
    "direct": (scheduled("orders"), REPLACE_INTERVAL, 'totals(ctx, interval(ctx, "orders"))'),
    "rolling": ('lookback = "1d"\n' + scheduled("orders"), REPLACE_INTERVAL, 'totals(ctx, interval(ctx, "orders", days=1))'),
    "daily": (scheduled("mirror", "events"), REPLACE_INTERVAL, 'totals(ctx, interval(ctx, "mirror", "events"))'),
    "latest": (scheduled("daily"), MERGE, 'latest(ctx, interval(ctx, "daily"))'),
    "archive": (scheduled("daily"), APPEND, 'interval(ctx, "daily")'),
    "ledger": (
        on_commit("shop.daily", "existing = true"),
        APPEND,
        '[{"id": it["id"], "placed": it["placed"], "n": (it["n"] or 0) * (-1 if it.get("_change_type") == "delete" else 1)} for it in changes(ctx)]',
    ),
}
FAULTS = ["outage", "rename", "rebuild", "replace_column", "write_with_every_engine", "rewrite_source", "damage_outputs", "empty_group"]
LONG_FAULTS = [*FAULTS, "edit_unseen"]
# The outputs of schedules, and those of subscribers.
EDITABLE = (["direct", "daily", "rolling", "latest", "archive"], ["mirror", "events", "stock", "ledger"])


def day_of(placed):
    return placed.replace(hour=0, minute=0, second=0)


def sums(rows):
    """Adds up the rows that have the same `id` and `placed`, and leaves out sums of zero."""
    found = collections.Counter()
    for id, placed, n in rows:
        found[id, placed] += n
    return [(*key, n) for key, n in found.items() if n]


def totals(rows):
    return sums((id % 2, day_of(placed), n) for id, placed, n in rows)


def fresh_outputs(tables, messages):
    latest = {}
    for day in DAYS:
        groups = [(id, n) for id, placed, n in tables["daily"] if placed == day]
        keys = [0, *(10 * day.day + id for id, _ in groups), *(1 for id, _ in groups if id)]
        latest |= {key: (key, day, sum(n for _, n in groups)) for key in keys}
    return {
        "mirror": tables["orders"],
        "events": messages,
        "stock": list({id % 2: (id % 2, placed, n) for id, placed, n in messages}.values()),
        "direct": totals(tables["orders"]),
        "rolling": totals((id, day, n) for id, placed, n in tables["orders"] for day in DAYS if (day - day_of(placed)).days in (0, 1)),
        "daily": totals(tables["mirror"] + tables["events"]),
        "latest": list(latest.values()),
        "archive": tables["daily"],
        "ledger": tables["daily"],
    }


class Sources:
    """Writes to `shop.orders` and to the queue."""

    def __init__(self, lake, random):
        self.lake, self.random, self.new_ids, self.messages = lake, random, itertools.count(1), []
        self.duckdb = engine.connect_duckdb(lake.node.endpoint)
        keys = f"CLIENT_ID '{ADMIN[0]}', CLIENT_SECRET '{ADMIN[1]}'"
        self.duckdb.execute(f"SET TimeZone = 'UTC'; ATTACH '' AS lake (TYPE iceberg, ENDPOINT '{lake.catalog_url}', {keys})")
        self.catalog = lake.pyiceberg()
        self.create()

    def create(self):
        self.lake.sql("CREATE TABLE shop.orders (id bigint, placed timestamptz, n bigint)")
        self.lake.sql(f"INSERT INTO shop.orders VALUES {self.values(4)}")

    def moment(self):
        """Often the first or the last second of a day."""
        return self.random.choice(DAYS) + datetime.timedelta(seconds=self.random.choice([0, 86399, self.random.randrange(86400)]))

    def row(self):
        return next(self.new_ids), self.moment(), self.random.randrange(1, 10**9)

    def values(self, count):
        return ", ".join("({}, TIMESTAMPTZ '{}', {})".format(*self.row()) for _ in range(count))

    def send(self):
        rows = [self.row() for _ in range(2)]
        bodies = [{"id": id, "placed": placed.isoformat(), "n": n} for id, placed, n in rows]
        self.lake.call("POST", "/v1/queues/arrivals/messages", {"messages": bodies})
        self.messages += rows

    def write(self, writer=None, kind=None):
        """An update moves a row to a new time."""
        ids = [id for [id] in self.lake.sql("SELECT id FROM shop.orders ORDER BY id")]
        writer = writer or self.random.choice(["nilas", "duckdb", "pyiceberg"])
        kind = "insert" if len(ids) < 2 else kind or self.random.choice(["insert", "update", "delete"])
        id, (new_id, placed, n) = self.random.choice(ids), self.row()
        if writer == "pyiceberg":
            table = self.catalog.load_table("shop.orders")
            row = {"id": new_id if kind == "insert" else id, "placed": placed, "n": n}
            rows = pyarrow.Table.from_pylist([row], table.schema().as_arrow())
            with table.transaction() as transaction:
                if kind != "insert":
                    transaction.delete(f"id = {id}")
                if kind != "delete":
                    transaction.append(rows)
            return
        run, name = (self.lake.sql, "shop.orders") if writer == "nilas" else (self.duckdb.execute, "lake.shop.orders")
        statements = {
            "insert": f"INSERT INTO {name} (id, placed, n) VALUES ({new_id}, '{placed}', {n})",
            "update": f"UPDATE {name} SET placed = '{placed}', n = {n} WHERE id = {id}",
            "delete": f"DELETE FROM {name} WHERE id = {id}",
        }
        run(statements[kind])


class Scenario:
    def __init__(self, lake, seed):
        self.lake, self.random, self.numbers = lake, random.Random(seed), itertools.count(1)
        self.sources, self.names = Sources(lake, self.random), {table: table for table in WORKERS}
        for table in WORKERS:
            self.deploy(table)
        self.sources.send()
        for table in WORKERS:
            self.backfill(table)
        self.check()

    def play(self, rounds):
        faults = LONG_FAULTS if rounds > 1 else FAULTS
        for _ in range(rounds):
            for fault in self.random.sample(faults, len(faults)):
                self.note(fault)
                getattr(self, fault)()
                # Otherwise the next fault meets workers that are still following this one.
                if self.random.random() < 0.6:
                    self.check()
        self.check()

    def note(self, *words):
        """Pytest shows these lines for a seed that fails."""
        print(time.strftime("%X"), *words)

    def rows(self, table):
        rows = self.lake.sql(f"SELECT id, placed, coalesce(n, -1) FROM shop.{table}")
        return [(id, datetime.datetime.fromisoformat(placed), n) for id, placed, n in rows]

    def differences(self):
        tables = {table: self.rows(table) for table in ("orders", *WORKERS)}
        tables["ledger"] = sums(tables["ledger"])
        pairs = {table: (sorted(tables[table]), sorted(rows)) for table, rows in fresh_outputs(tables, self.sources.messages).items()}
        return {self.names[table]: f"has {found}, not {fresh}" for table, (found, fresh) in pairs.items() if found != fresh}

    def check(self):
        self.note("checked after", marks.require_right(self.lake, self.differences))

    def deploy(self, table, worker=None):
        trigger, mode, rows = worker or WORKERS[table]
        output = f'[output.rows]\ntable = "shop.{table}"\ncolumns = ["id bigint", "placed timestamptz", "n bigint"]\n{mode}'
        settings = f"attempts = 30\nconcurrency = {self.random.choice([1, 3])}\n{trigger}{output}"
        sdk.deploy(self.lake, f"{self.names[table]}.py", PROGRAM.replace("ROWS", rows), settings)

    def backfill(self, table):
        if "cron" in WORKERS[table][0]:
            self.lake.call("POST", f"/v1/deployments/{self.names[table]}/backfill", BACKFILL)

    def write(self):
        self.sources.write()
        if self.random.random() < 0.5:
            self.sources.send()
        # This only chooses the moment of what follows.
        time.sleep(self.random.uniform(0, 0.5))

    def undeploy(self, count):
        """Undeploys some workers while they have work, and gives them more."""
        tables = self.random.sample(list(WORKERS), count)
        self.note("undeploying", tables)
        self.write()
        for table in tables:
            self.lake.change(self.names[table], "undeploy")
        self.sources.write()
        self.sources.send()
        return tables

    def rename(self):
        for table in self.undeploy(4):
            self.names[table] = f"{table}_{next(self.numbers)}"
            self.deploy(table)

    def rebuild(self):
        """A scheduled worker's mark has the command that fills its new table."""
        for table in self.undeploy(2):
            self.lake.sql(f"DROP TABLE shop.{table}")
            self.deploy(table)

    def replace_column(self):
        """The last two statements change every amount without a commit."""
        self.lake.sql(f"ALTER TABLE shop.orders ADD COLUMN note_{next(self.numbers)} varchar")
        self.lake.sql("ALTER TABLE shop.orders ADD COLUMN exact bigint")
        self.lake.sql("UPDATE shop.orders SET exact = n + 1")
        self.check()
        self.lake.sql("ALTER TABLE shop.orders DROP COLUMN n")
        self.lake.sql("ALTER TABLE shop.orders RENAME COLUMN exact TO n")

    def damage_outputs(self):
        """One output loses a column's values, and two have rows deleted or changed. A queue's worker stops if it loses a column."""
        self.check()
        emptied = self.random.choice([table for table, (trigger, _, _) in WORKERS.items() if trigger != QUEUE])
        edited = [self.random.choice(tables) for tables in EDITABLE]
        self.note("damaging", emptied, edited)
        for table in edited:
            first = min((id for id, _, _ in self.rows(table)), default=0)
            self.lake.sql(self.random.choice(["DELETE FROM shop.{} WHERE id = {}", "UPDATE shop.{} SET n = 1 WHERE id = {}"]).format(table, first))
        self.lake.sql(f"ALTER TABLE shop.{emptied} ADD COLUMN fresh bigint")
        self.lake.sql(f"ALTER TABLE shop.{emptied} RENAME COLUMN n TO former_{next(self.numbers)}")
        self.lake.sql(f"ALTER TABLE shop.{emptied} RENAME COLUMN fresh TO n")

    def edit_unseen(self):
        """Two outputs have a row changed while their workers are undeployed, and the snapshot that removed it expires."""
        self.check()
        edited = [self.random.choice(tables) for tables in EDITABLE]
        self.note("editing", edited)
        for table in edited:
            self.lake.change(self.names[table], "undeploy")
            id, placed, _ = min(self.rows(table), default=(0, DAYS[0], 0))
            self.lake.sql(f"DELETE FROM shop.{table} WHERE id = {id}")
            self.lake.sql(f"INSERT INTO shop.{table} (id, placed, n) VALUES ({id}, TIMESTAMPTZ '{placed}', 1)")
            self.lake.expire_history(f"shop.{table}")
            self.deploy(table)

    def empty_group(self):
        """One day loses all its orders of one group, so that the scheduled merge may lose a key."""
        self.check()
        taken = {(id % 2, day_of(placed)) for id, placed, _ in self.sources.messages}
        groups = {(id % 2, day_of(placed)) for id, placed, _ in self.rows("orders")}
        group, day = self.random.choice(sorted(groups - taken or groups))
        self.lake.sql(f"DELETE FROM shop.orders WHERE id % 2 = {group} AND date_trunc('day', placed) = TIMESTAMPTZ '{day}'")
        self.check()
        self.lake.sql(f"INSERT INTO shop.orders (id, placed, n) VALUES {self.sources.values(2)}")

    def write_with_every_engine(self):
        for writer in self.random.sample(["nilas", "duckdb", "pyiceberg"], 3):
            self.sources.write(writer, "update")
            self.sources.write(writer, "delete")
            self.sources.write(kind="insert")

    def rewrite_source(self):
        kind = self.random.choice(["roll back", "create again", "compact"])
        self.note(kind)
        snapshot = self.lake.metadata("shop.orders")["current-snapshot-id"]
        self.write()
        if kind == "roll back":
            self.check()
            self.lake.sql(f"ALTER TABLE shop.orders ROLLBACK TO VERSION {snapshot}")
        elif kind == "create again":
            self.lake.sql("DROP TABLE shop.orders")
            self.sources.create()
        else:
            self.lake.sql("OPTIMIZE TABLE shop.orders")

    def outage(self):
        """The platform is killed in the middle of its work, and misses at least two ticks."""
        ticks = f'trigger = [{{cron = "*/{TICK_SECONDS} * * * * *"}}]\n'
        rows = "[total(ctx, int(ctx.interval_start.timestamp()), [])]"
        tables = {f"ticks_{next(self.numbers)}": mode for mode in (APPEND, self.random.choice([REPLACE_INTERVAL, MERGE]))}
        for table, mode in tables.items():
            self.names[table] = table
            self.deploy(table, (ticks, mode, rows))
        self.lake.until(lambda: all(map(self.rows, tables)))
        self.write()
        self.lake.platform.kill()
        time.sleep(3 * TICK_SECONDS)
        self.lake.platform.start()
        self.lake.wait_until_ready()
        self.lake.skip_waits()
        back = time.time()
        for table in tables:
            self.lake.until(lambda table=table: self.has_every_tick(table, back))
            self.lake.change(table, "undeploy")

    def has_every_tick(self, table, end):
        """Follows the worker's mark. A worker that has gone on for long without filling its hole or being marked never will."""
        starts = sorted(id for id, _, _ in self.rows(table))
        assert len(set(starts)) == len(starts), f"{table} has repeated an interval: {starts}"
        if set(range(starts[0], int(end), TICK_SECONDS)) <= set(starts):
            return True
        if mark := marks.listed(self.lake).get(table):
            self.note(mark)
            marks.repair(self.lake, mark, "placed")
            # A backfill gives way to the ticks, and on a busy machine those leave it no time.
            self.lake.postgres(f"UPDATE jobs SET is_backfill = false WHERE deployment = '{table}' AND is_backfill")
        assert mark or starts[-1] < end + 3 * marks.IDLE_SECONDS_MAX, f"wrong and not marked: {table} has {starts}"
        return False


@pytest.mark.long
@pytest.mark.timeout(3600)
@pytest.mark.parametrize(("seed", "rounds"), [(0, 1), (1, 2), (2, 2), (3, 2)])
def test_each_output_equals_a_fresh_computation_or_is_marked(tmp_path, seed, rounds):
    with pipelines(tmp_path) as lake:
        Scenario(lake, seed).play(rounds)


@pytest.mark.long
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("folder", ["data", "platform"], ids=["tables", "postgres"])
def test_a_full_disk_leaves_each_output_right_or_marked(tmp_path, folder):
    with tmpfs(tmp_path / "disk", 256 << 20) as disk:
        (disk / folder).mkdir()
        (tmp_path / folder).symlink_to(disk / folder)
        with Pipelines(tmp_path, {"platform.sandbox": "off"}, runs_initdb=True) as lake:
            lake.sql("CREATE SCHEMA shop")
            scenario = Scenario(lake, 0)
            for free_kib in (0, 16, 64):
                for name in WORKERS:
                    lake.change(name, "pause")
                scenario.write_with_every_engine()
                scenario.sources.send()
                for name in WORKERS:
                    lake.change(name, "resume")
                fill(disk / "other", free_kib << 10)
                # This only chooses how many attempts meet the full disk.
                time.sleep(15)
                (disk / "other").unlink()
                lake.wait_until_ready()
                lake.skip_waits()
                scenario.check()


@pytest.mark.long
@pytest.mark.parametrize(("mutation", "fault"), [("stale-ignored", "write_with_every_engine"), ("hole-forgotten", "outage")])
def test_a_planted_mistake_is_found(tmp_path, monkeypatch, mutation, fault):
    monkeypatch.setenv("PLANTED_MUTATION", mutation)
    with pipelines(tmp_path) as lake, pytest.raises(AssertionError, match="wrong and not marked"):
        scenario = Scenario(lake, 0)
        getattr(scenario, fault)()
        scenario.check()
