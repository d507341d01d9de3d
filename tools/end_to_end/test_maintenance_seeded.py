"""Seeded changes to tables while two processes maintain them with periods of a second, and are killed.

In one test, engines write, tag and roll back a table. In the other, tables share a lake with foreign files and another
catalog, are dropped and backed up, and the clock jumps.

In the first, kept snapshots must match a model, no append may fail, no garbage may be left, and a planted deletion must be
found. In the second, no foreign file may be touched, everything can be undone within its grace, and every backup must restore
the model's state of its moment.
"""

import random

import pytest

from lakehouse.maintenance import engines, status, tables, until
from lakehouse.maintenance.backups import Backups
from lakehouse.maintenance.engines import TABLE
from lakehouse.maintenance.history import History
from lakehouse.maintenance.processes import Maintainers
from lakehouse.platform import ADMIN, Lake
from lakehouse.spark_session import SparkSession
from lakehouse.wrong_clock import DAY_SECONDS, WrongClock, probation_seconds

STEPS_PER_KILL = 10
# The lake would accept such a jump after 400 intervals.
JUMP_SECONDS = 400 * DAY_SECONDS


def exercise(lake, seed, kills, more_engines=()):
    chance = random.Random(seed)
    with Maintainers(lake) as maintainers:
        history = History(lake, seed, more_engines)

        def wait_for(what, holds):
            until(what, lambda: history.check_files() and holds())

        def settle():
            wait_for("maintenance settles", lambda: status(maintainers.platform, TABLE)["state"] == "idle")

        def slow_pyiceberg(ids):
            loaded = history.pyiceberg.load()
            settle()
            history.pyiceberg.append(ids, loaded)

        def slow_duckdb(ids):
            history.duckdb.run("BEGIN")
            history.duckdb.append(ids)
            settle()
            history.duckdb.run("COMMIT")

        for _ in range(kills):
            for _ in range(STEPS_PER_KILL):
                history.step()
                maintainers.break_lease()
            maintainers.kill_soon(chance)
        maintainers.restart_killed()

        for _ in range(5):
            history.append(history.nilas.append)
        # This writer is overtaken by all that maintenance has left to do.
        history.append(slow_duckdb if seed % 2 else slow_pyiceberg)
        wait_for("it has enough files for a compaction", lambda: history.was_compacted or history.append(history.nilas.append))

        history.nilas.run(f"ALTER TABLE {TABLE} SET TBLPROPERTIES ('nilas.maintenance.orphan-age-ms' = '1000')")
        wait_for("no garbage is left", lambda: not history.garbage())
        history.check_all_rows()
        assert len(history.metadata()["snapshots"]) < len(history.rows_of)


@pytest.mark.timeout(1800)
@pytest.mark.sample("0")
@pytest.mark.parametrize("seed", range(8))
def test_kept_snapshots_keep_their_rows_appends_succeed_and_no_garbage_is_left(tmp_path, seed):
    with Lake(tmp_path) as lake:
        exercise(lake, seed, kills=12 if seed else 2)


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_the_same_holds_with_spark(tmp_path):
    properties = {"credential": ":".join(ADMIN), "io-impl": "org.apache.iceberg.aws.s3.S3FileIO"}
    with Lake(tmp_path) as lake, SparkSession(lake.catalog_url, properties, tmp_path) as session:
        exercise(lake, 100, kills=8, more_engines=[engines.of_spark(session)])


@pytest.mark.long
def test_a_planted_deletion_of_a_live_file_is_found(tmp_path, monkeypatch):
    monkeypatch.setenv("PLANTED_MUTATION", "delete_live_file")
    with Lake(tmp_path) as lake, pytest.raises(AssertionError, match="a live file is gone"):
        exercise(lake, 0, kills=0)


class Town:
    """All the tables of one lake, and what happens to them together."""

    def __init__(self, lake, maintainers, clock, seed):
        self.lake, self.maintainers, self.clock, self.chance = lake, maintainers, clock, random.Random(seed)
        self.site = tables.Site(lake, self.chance)
        self.source, self.guest = tables.Table(self.site, "source"), tables.Guest(self.site, "guest")
        self.importer, self.upserted = tables.Importer(self.site, "importer", self.source), tables.Upserted(self.site, "upserted")
        self.expiring = tables.Expiring(self.site, "expiring")
        others = [tables.Undoable(self.site, "undoable"), tables.Registered(self.site, "registered")]
        self.tables = [self.source, self.guest, self.importer, self.upserted, self.expiring, *others]
        self.backups = Backups(lake, self.tables)

    def live(self):
        return [it for it in self.tables if not it.is_dropped]

    def apply(self, table, change):
        print(table.name, change.__name__)
        change()
        table.check()
        self.site.check_foreign_files()
        self.maintainers.break_lease()

    def change_each_table(self):
        for table in self.chance.sample(self.tables, len(self.tables)):
            if not table.is_dropped:
                for _ in range(3 if table in (self.guest, self.upserted) else 1):
                    self.apply(table, self.chance.choice(table.changes()))
            elif self.chance.random() < 0.6:
                self.apply(table, table.undrop)

    def drop(self):
        table, with_sql = self.chance.choice(self.live()), self.chance.random() < 0.5
        print(table.name, "drop", with_sql)
        table.drop(with_sql)

    def jump(self, seconds):
        """Tables are written while the clock is wrong, and passes run, since those commits make them due."""
        print("jump", seconds)
        self.maintainers.restart_killed()
        self.clock.set(seconds)
        for table in self.live():
            if type(table) in (tables.Undoable, tables.Expiring):
                table.insert()
                table.check()
        until("the lake has run with that clock", lambda: probation_seconds(self.lake.data) >= 3)
        self.clock.set(0)
        until("the lake has seen the clock come back", lambda: probation_seconds(self.lake.data) == 0)

    def exercise(self, rounds):
        for number in range(rounds):
            self.change_each_table()
            self.drop()
            if number % 3 == 1:
                self.jump(JUMP_SECONDS * (1 if number % 2 else -1))
            self.maintainers.kill_soon(self.chance)
            if number:
                self.backups.kill(self.chance)
            if number % 2 == 0:
                self.backups.take()
        self.maintainers.restart_killed()

    def settle(self):
        """Brings everything back, and shows that maintenance was at work wherever it may be."""
        if len(self.live()) < len(self.tables):
            self.site.command("undrop", "--since=1d")
        for table in self.tables:
            table.is_dropped = False
            self.apply(table, table.check)
        self.drop_the_importer_until_a_sweep_is_due()
        self.apply(self.importer, self.importer.release)
        self.apply(self.guest, self.guest.adopt)
        for table, change in [(self.source, self.source.overwrite), (self.guest, self.guest.overwrite), (self.upserted, self.upserted.upsert)]:
            self.apply(table, change)
            before = {it for it in table.files if self.site.path(it).exists()}

            def has_lost_a_file(table=table, change=change, before=before):
                self.apply(table, change)
                return not all(self.site.path(it).exists() for it in before)

            until(f"{table.name} loses a file", has_lost_a_file)
        for table in self.tables:
            self.apply(table, table.check)

    def drop_the_importer_until_a_sweep_is_due(self):
        self.apply(self.source, self.source.overwrite)
        self.apply(self.importer, self.importer.import_source)
        self.importer.drop(with_sql=False)

        def is_held_up():
            self.apply(self.source, self.source.overwrite)
            assert all(self.site.path(it).exists() for it in self.importer.files), "an imported file is gone"
            return f"dropped table {self.importer.full_name}" in str(status(self.maintainers.platform, self.source.full_name)["held_up_by"])

        until("the source keeps its files", is_held_up)
        self.apply(self.importer, self.importer.undrop)

    def check_journal(self):
        gone = {it for table in self.tables for it in table.files if not self.site.path(it).exists()}
        assert gone <= {row[0] for row in self.site.sql("SELECT object FROM nilas_sys.journal")}


@pytest.mark.long
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("seed", range(6))
def test_no_foreign_file_is_touched_everything_can_be_undone_and_every_backup_restores_its_moment(tmp_path, monkeypatch, seed):
    clock = WrongClock(tmp_path)
    for name, value in clock.variables.items():
        monkeypatch.setenv(name, value)
    # Cached columns would hide a data file that was deleted by mistake.
    with Lake(tmp_path, {"platform.maintenance_interval": "1s", "query.column_cache_bytes": 0}) as lake, Maintainers(lake) as maintainers:
        town = Town(lake, maintainers, clock, seed)
        town.exercise(rounds=9 if seed else 3)
        town.settle()
        town.check_journal()
    monkeypatch.undo()
    town.backups.check_all()
