"""Three stages follow a table through failed attempts, kills, redeployments, maintenance, and a lost or restored Postgres.

The first stage merges by key, the second appends signed amounts, and the third adds them to its own totals. So a commit that
is reordered, repeated or skipped changes the last table, which must always equal one query over the first.
"""

import itertools
import random
import time

import pytest

from lakehouse import sdk
from lakehouse.pipeline import on_commit, pipelines

PRELUDE = """
import os

def changes(ctx):
    if ctx.data["reset"]:
        ctx.outputs["rows"].clear()
        return ctx.client.sql(f"SELECT * FROM {ctx.data['table']} VERSION AS OF {ctx.data['snapshot_id']}")
    return ctx.changes()

def worker(ctx):
    rows, output = changes(ctx), ctx.outputs["rows"]
"""
MIRROR = """
    output.append(rows)
    if os.environ["NILAS_ATTEMPT"] == "1" and any(row["n"] < 0 and row.get("_change_type") == "insert" for row in rows):
        os.kill(os.getpid(), 9)
"""
LEDGER = """
    for row in rows:
        sign = -1 if row.get("_change_type") == "delete" else 1
        output.append({"id": row["id"] % 3, "n": sign * row["n"]})
"""
TOTALS = """
    totals = {} if ctx.data["reset"] else {row["id"]: row["n"] for row in ctx.client.sql("SELECT * FROM shop.totals")}
    for row in rows:
        totals[row["id"]] = totals.get(row["id"], 0) + (-row["n"] if row.get("_change_type") == "delete" else row["n"])
    output.append([{"id": id, "n": n} for id, n in totals.items()])
"""
STAGES = {
    "mirror": ("orders", MIRROR, 'mode = "merge"\nkey = ["id"]'),
    "ledger": ("mirror", LEDGER, ""),
    "totals": ("ledger", TOTALS, 'mode = "replace"'),
}
MAINTENANCE = {"platform.maintenance": True, "platform.maintenance_interval": "1s"}
EXPIRY = "'nilas.maintenance.max-snapshots' = '1', 'nilas.maintenance.min-snapshot-age-ms' = '1'"
FAULTS = ["fail_an_attempt", "kill", "redeploy", "maintain", "restore_postgres", "lose_postgres"]


class Scenario:
    def __init__(self, lake, seed):
        self.lake, self.random, self.new_ids, self.ids = lake, random.Random(seed), itertools.count(), []
        self.kinds = itertools.cycle(self.random.sample(["insert", "update", "delete"], 3))
        lake.sql("CREATE TABLE shop.orders (id bigint, n bigint)")
        self.write("insert")
        for name, (source, body, mode) in STAGES.items():
            settings = f"attempts = 20\nconcurrency = {self.random.choice([1, 3])}\n{on_commit(f'shop.{source}', 'existing = true')}"
            settings += f'[output.rows]\ntable = "shop.{name}"\ncolumns = ["id bigint", "n bigint"]\n{mode}'
            sdk.deploy(lake, f"{name}.py", PRELUDE + body, settings)
        self.check("the start")
        self.backup = lake.back_up_postgres()

    def play(self, rounds):
        for _ in range(rounds):
            for fault in self.random.sample(FAULTS, len(FAULTS)):
                getattr(self, fault)()
                # Otherwise the next fault meets runs that are still recovering from this one.
                if rounds == 1 or self.random.random() < 0.5:
                    self.check(fault)
        self.check("the end")

    def check(self, fault):
        for name, (source, _, _) in STAGES.items():
            self.lake.settle(name, f"shop.{source}")
            assert not self.lake.stopped(name)
        expected = self.lake.sql("SELECT id % 3, sum(n) FROM shop.orders GROUP BY 1 ORDER BY 1")
        assert self.lake.sql("SELECT id, n FROM shop.totals WHERE n <> 0 ORDER BY id") == expected, f"wrong totals after {fault}"

    def write(self, kind=None):
        kind, amount = kind or next(self.kinds), self.random.randrange(1, 10**9)
        if kind == "insert":
            self.ids += itertools.islice(self.new_ids, 3)
            self.lake.sql("INSERT INTO shop.orders VALUES " + ", ".join(f"({id}, {amount + id})" for id in self.ids[-3:]))
        elif kind == "update":
            self.lake.sql(f"UPDATE shop.orders SET n = n + {amount} WHERE id >= {self.random.choice(self.ids)}")
        else:
            self.lake.sql(f"DELETE FROM shop.orders WHERE id = {self.ids.pop(self.random.randrange(len(self.ids)))}")

    def write_and_linger(self):
        self.write()
        # This only chooses the moment of the fault.
        time.sleep(self.random.uniform(0, 0.8))

    def fail_an_attempt(self):
        self.lake.change("mirror", "pause")
        for _ in range(2):
            self.lake.sql(f"UPDATE shop.orders SET n = -2 * n WHERE id = {self.ids[-1]}")
        self.lake.change("mirror", "resume")

    def kill(self):
        self.write_and_linger()
        victims = self.random.sample([self.lake.platform, self.lake.query, self.lake.server], 2)
        for victim in victims:
            victim.kill()
        for victim in victims:
            victim.start()
        # This also takes leases from runs that are alive, so that attempts overlap.
        self.lake.skip_waits()
        self.lake.wait_until_ready()

    def redeploy(self):
        names = {"mirror", self.random.choice(list(STAGES))}
        for name in sorted(names):
            self.lake.change(name, "undeploy")
        self.write("insert")
        self.lake.sql(f"DELETE FROM shop.orders WHERE id = {self.ids.pop(0)}")
        self.lake.settle("mirror", "shop.orders")
        for name in sorted(names):
            self.lake.change(name, "rollback")

    def maintain(self):
        """From now on, only the subscribers keep old snapshots from expiring."""
        self.write()
        for name in ("orders", *STAGES):
            self.lake.sql(f"ALTER TABLE shop.{name} SET TBLPROPERTIES ({EXPIRY})")
        self.lake.sql("OPTIMIZE TABLE shop.orders")

    def restore_postgres(self):
        self.write_and_linger()
        older, self.backup = self.backup, self.lake.back_up_postgres()
        self.replace_postgres(older)

    def lose_postgres(self):
        self.write_and_linger()
        self.replace_postgres(None)

    def replace_postgres(self, backup):
        self.lake.replace_postgres(backup)
        for name in STAGES:
            self.lake.change(name, "resume")


LONG = [pytest.mark.long, pytest.mark.timeout(3600)]
DEFAULT = pytest.param(0, 1, marks=pytest.mark.timeout(900))


@pytest.mark.long
@pytest.mark.parametrize(("seed", "rounds"), [DEFAULT, *(pytest.param(seed, 2, marks=LONG) for seed in range(1, 4))])
def test_the_last_table_equals_one_query_over_the_first(tmp_path, seed, rounds):
    with pipelines(tmp_path, MAINTENANCE) as lake:
        Scenario(lake, seed).play(rounds)


@pytest.mark.long
@pytest.mark.parametrize("mutation", ["retry-overtaken", "commit-skipped"])
def test_a_planted_mistake_is_found(tmp_path, monkeypatch, mutation):
    monkeypatch.setenv("PLANTED_MUTATION", mutation)
    # Without maintenance, no reset repairs the damage.
    with pipelines(tmp_path) as lake, pytest.raises(AssertionError, match="wrong totals"):
        Scenario(lake, 0).play(1)
