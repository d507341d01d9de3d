"""Which intervals a change makes stale, in the cases that users of other schedulers have reported.

Each worker stores the sum of `n` for each interval. The sums must equal those computed in Python from the source's rows.
"""

import datetime
import itertools
import secrets
import zoneinfo

import pytest

from lakehouse import marks, sdk
from lakehouse.pipeline import pipelines

UTC = datetime.UTC
PROGRAM = """
import datetime, os, time, zoneinfo

def worker(ctx):
    start = ctx.interval_start.astimezone(zoneinfo.ZoneInfo(ctx.env["ZONE"])) - datetime.timedelta(days=days) if (days := int(ctx.env["DAYS"])) else ctx.interval_start
    bounds = [start.astimezone(datetime.UTC), ctx.interval_end]
    if ctx.env["TYPE"] == "date":
        bounds = [it.astimezone(zoneinfo.ZoneInfo(ctx.env["ZONE"])).date() for it in bounds]
    elif ctx.env["TYPE"] == "timestamp":
        bounds = [it.replace(tzinfo=None) for it in bounds]
    [row] = ctx.client.sql(f"SELECT sum(n) AS n FROM {ctx.env['SOURCE']} WHERE placed >= $1 AND placed < $2", bounds)
    for gate in filter(os.path.exists, [ctx.env["GATE"], ctx.env["GATE"] + "." + os.environ["NILAS_ATTEMPT"]]):
        ctx.log("has read")
        while os.path.exists(gate):
            time.sleep(0.05)
    assert row["n"] != 13
    if row["n"]:
        ctx.outputs["sums"].append({"placed": ctx.interval_start, "n": row["n"]})
"""
REPLACE_INTERVAL = 'mode = "replace_interval"\ninterval_column = "placed"'


@pytest.fixture(scope="module")
def lake(tmp_path_factory):
    with pipelines(tmp_path_factory.mktemp("stale")) as lake:
        yield lake


@pytest.fixture(autouse=True)
def undeploy_all(lake):
    yield
    for deployment in lake.call("GET", "/v1/deployments")["deployments"]:
        lake.change(deployment["name"], "undeploy")


def new_table(lake, rows, type="timestamptz"):
    table = f"shop.t{secrets.token_hex(4)}"
    lake.sql(f"CREATE TABLE {table} (placed {type}, n bigint)")
    lake.sql(f"INSERT INTO {table} VALUES {rows}")
    return table


def moments(*texts, zone="UTC"):
    parsed = map(datetime.datetime.fromisoformat, texts)
    return [(it if it.tzinfo else it.replace(tzinfo=zoneinfo.ZoneInfo(zone))).astimezone(UTC) for it in parsed]


MARCH = moments("2025-03-01", "2025-03-02", "2025-03-03", "2025-03-04")
ORDERS = "('2025-03-01T10:00:00Z', 1), ('2025-03-02T10:00:00Z', 2), ('2025-03-03T10:00:00Z', 4)"


class Reader:
    """A worker that has run the intervals between its `ticks`."""

    def __init__(self, lake, source, ticks=MARCH, **options):
        self.lake, self.source, self.ticks, self.name = lake, source, ticks, f"w{secrets.token_hex(4)}"
        self.table, self.gate = f"shop.{self.name}", lake.folder / self.name
        self.options = {"cron": "@daily", "zone": "UTC", "type": "timestamptz", "mode": REPLACE_INTERVAL, "read": [source], "days": 0, "more": ""}
        self.deploy(**options)
        self.backfill(ticks[0], ticks[-1])
        check(self)

    def deploy(self, **options):
        self.options |= options
        settings = """follow_redo = true
            trigger = [{{cron = "{cron}", timezone = "{zone}", start = 2100-01-01}}]
            env = {{SOURCE = "{0.source}", GATE = "{0.gate}", ZONE = "{zone}", TYPE = "{type}", DAYS = "{days}"}}
            {more}
            grants.read = {read}
            [output.sums]
            table = "{0.table}"
            columns = ["placed timestamptz", "n bigint"]
            {mode}"""
        sdk.deploy(self.lake, f"{self.name}.py", PROGRAM, settings.format(self, **self.options))

    def backfill(self, start, end, **flags):
        return self.lake.call("POST", f"/v1/deployments/{self.name}/backfill", {"from": start.isoformat(), "to": end.isoformat(), **flags})

    def rows(self, table, zone="UTC"):
        return sorted((*moments(placed, zone=zone), n) for placed, n in self.lake.sql(f"SELECT placed, n FROM {table}") if placed)

    def difference(self):
        rows = self.rows(self.source, self.options["zone"] if self.options["type"] == "date" else "UTC")
        zone, days = zoneinfo.ZoneInfo(self.options["zone"]), datetime.timedelta(days=self.options["days"])
        reads = [(start, start.astimezone(zone) - days if days else start, end) for start, end in itertools.pairwise(self.ticks)]
        sums = [(start, sum(n for placed, n in rows if first <= placed < end)) for start, first, end in reads]
        found, fresh = self.rows(self.table), [it for it in sums if it[1]]
        return found != fresh and f"has {found}, not {fresh}"

    def wait_for_reads(self, count):
        """Counts the attempts that have reached a gate."""
        self.lake.until(lambda: str(self.lake.call("GET", f"/v1/logs?deployment={self.name}")).count("has read") >= count)

    def repeated(self):
        """The starts of the intervals that have run again."""
        return moments(*(run["interval_start"] for run in self.lake.runs(self.name)[len(self.ticks) - 1 :]))


def check(*readers):
    return marks.require_right(readers[0].lake, lambda: {it.name: text for it in readers if (text := it.difference())})


@pytest.mark.sample("date-America/Los_Angeles-insert")
@pytest.mark.parametrize("change", ["insert", "update"])
@pytest.mark.parametrize("zone", ["America/Los_Angeles", "Asia/Tokyo"])
@pytest.mark.parametrize("type", ["date", "timestamp", "timestamptz"])
def test_a_late_row_repeats_its_local_day_and_no_other(lake, type, zone, change):
    """In Los Angeles the day has 25 hours. The row is in the last of them."""
    ticks = moments("2025-11-01", "2025-11-02", "2025-11-03", "2025-11-04", zone=zone)
    late = "2025-11-02" if type == "date" else f"{ticks[2] - datetime.timedelta(microseconds=1):%FT%T.%f}"
    source = new_table(lake, f"('2025-11-01', 1), ('{late}', 2), ('2025-11-04', 4)", type)
    reader = Reader(lake, source, ticks, zone=zone, type=type)
    lake.sql(f"INSERT INTO {source} VALUES ('{late}', 8)" if change == "insert" else f"UPDATE {source} SET n = 8 WHERE n = 2")
    assert check(reader) == [] and reader.repeated() == [ticks[1]]


@pytest.mark.sample("2d-2-2025-11-01T23:30-07:00-repeated0")
@pytest.mark.parametrize(
    ("lookback", "days", "late", "repeated"),
    [("2d", 2, "2025-11-01T23:30-07:00", [0, 1, 2]), ("2d", 2, "2025-10-30T00:00-07:00", [0]), ("all", 40000, "1960-01-01T00:00Z", [0, 1, 2, 3])],
)
def test_a_late_row_repeats_the_later_days_that_look_back_to_it(lake, lookback, days, late, repeated):
    """The second day has 25 hours."""
    zone = "America/Los_Angeles"
    ticks = moments(*(f"2025-11-0{day}" for day in range(1, 6)), zone=zone)
    source = new_table(lake, "('2025-11-01T12:00:00Z', 1), ('2025-11-04T12:00:00Z', 2)")
    reader = Reader(lake, source, ticks, zone=zone, days=days, more=f'lookback = "{lookback}"')
    lake.sql(f"INSERT INTO {source} VALUES ('{moments(late)[0].isoformat()}', 8), (NULL, 16)")
    assert check(reader) == [] and reader.repeated() == [ticks[it] for it in repeated]


@pytest.mark.long
def test_the_repeated_hour_of_a_clock_change_reaches_a_monthly_reader(lake):
    zone = "America/Los_Angeles"
    hours = moments("2025-11-02T01:00-07:00", "2025-11-02T01:00-08:00", "2025-11-02T02:00-08:00")
    source = new_table(lake, "('2025-11-02T01:30:00-07:00', 1)")
    hourly = Reader(lake, source, hours, cron="@hourly", zone=zone)
    monthly = Reader(lake, hourly.table, moments("2025-10-01", "2025-11-01", "2025-12-01", zone=zone), cron="@monthly", zone=zone)
    lake.sql(f"INSERT INTO {source} VALUES ('2025-11-02T01:00:00-08:00', 2)")
    assert check(hourly, monthly) == []
    assert (hourly.repeated(), monthly.repeated()) == ([hours[1]], [monthly.ticks[1]])


@pytest.mark.long
def test_rows_without_a_time_or_far_outside_the_intervals_start_no_other_run(lake):
    source = new_table(lake, ORDERS)
    reader = Reader(lake, source)
    lake.sql(f"INSERT INTO {source} VALUES (NULL, 8)")
    lake.sql(f"INSERT INTO {source} VALUES ('0001-01-01T00:00:00Z', 16), ('9999-12-31T23:59:59Z', 32), ('2025-03-01T00:00:00Z', 64)")
    lake.sql(f"UPDATE {source} SET placed = NULL WHERE n = 2")
    assert check(reader) == [] and set(reader.repeated()) <= set(MARCH[:-1])


@pytest.mark.long
def test_a_commit_during_a_run_repeats_that_run(lake):
    source = new_table(lake, ORDERS)
    reader = Reader(lake, source, MARCH[:2])
    reader.gate.touch()
    reader.ticks = MARCH[:3]
    reader.backfill(*MARCH[1:3])
    reader.wait_for_reads(1)
    lake.sql(f"UPDATE {source} SET n = 8 WHERE n = 2")
    lake.until(lambda: lake.postgres("SELECT count(*) FROM schedule_checks") != "0" or reader.repeated())
    lake.postgres(marks.END_COLLECTION)
    reader.gate.unlink()
    assert check(reader) == []


@pytest.mark.long
def test_old_rows_that_a_lost_attempt_commits_during_its_retry_are_replaced(lake):
    source = new_table(lake, ORDERS)
    reader = Reader(lake, source, MARCH[:2])
    first, second = (reader.gate.with_suffix(f".{attempt}") for attempt in (1, 2))
    first.touch()
    second.touch()
    reader.ticks = MARCH[:3]
    reader.backfill(*MARCH[1:3])
    reader.wait_for_reads(1)
    lake.sql(f"UPDATE {source} SET n = 8 WHERE n = 2")
    run = lake.runs(reader.name)[-1]["id"]
    lake.skip_waits()
    reader.wait_for_reads(2)
    first.unlink()
    lake.until(lambda: f"the result of run {run} is ignored" in lake.platform.child.text())
    second.unlink()
    assert check(reader) == []


@pytest.mark.long
def test_a_run_that_fails_until_its_source_is_corrected_is_not_repeated(lake):
    source = new_table(lake, "('2025-03-01T10:00:00Z', 1), ('2025-03-02T10:00:00Z', 13)")
    reader = Reader(lake, source, MARCH[:2])
    reader.gate.touch()
    reader.ticks = MARCH[:3]
    reader.backfill(*MARCH[1:3])
    reader.wait_for_reads(1)
    lake.sql(f"UPDATE {source} SET n = 2 WHERE n = 13")
    reader.gate.unlink()
    assert check(reader) == [] and reader.repeated() == []


@pytest.mark.long
@pytest.mark.parametrize(
    "statement",
    [
        "TRUNCATE TABLE {}",
        "INSERT OVERWRITE {} VALUES ('2025-03-02T11:00:00Z', 8)",
        "CREATE OR REPLACE TABLE {} AS SELECT TIMESTAMPTZ '2025-03-02T11:00:00Z' AS placed, CAST(8 AS bigint) AS n",
    ],
)
def test_a_full_refresh_of_the_source_empties_the_intervals_that_it_lacks(lake, statement):
    source = new_table(lake, ORDERS)
    reader = Reader(lake, source)
    lake.sql(statement.format(source))
    assert check(reader) == []


@pytest.mark.long
def test_a_reader_of_a_view_follows_the_table_behind_it(lake):
    source = new_table(lake, ORDERS)
    lake.sql(f"CREATE VIEW {source}_view AS SELECT * FROM {source}")
    reader = Reader(lake, f"{source}_view", read=[f"{source}_view", source])
    lake.sql(f"UPDATE {source} SET n = 8 WHERE n = 2")
    check(reader)


@pytest.mark.long
def test_a_table_that_is_swapped_in_by_renames_is_followed(lake):
    source, staged = new_table(lake, ORDERS), new_table(lake, "('2025-03-02T11:00:00Z', 8)")
    reader = Reader(lake, source)
    lake.sql(f"ALTER TABLE {source} RENAME TO {source}_old")
    lake.sql(f"ALTER TABLE {staged} RENAME TO {source}")
    check(reader)


@pytest.mark.long
def test_a_change_while_the_reader_is_undeployed_is_found_after_its_snapshots_have_expired(lake):
    source = new_table(lake, ORDERS)
    reader = Reader(lake, source)
    lake.change(reader.name, "undeploy")
    lake.sql(f"ALTER TABLE {source} SET TBLPROPERTIES ('history.expire.max-snapshot-age-ms' = '1')")
    for statement in ("DELETE FROM {} WHERE n = 1", "INSERT INTO {} VALUES ('2025-03-03T11:00:00Z', 8)", "VACUUM {}"):
        lake.sql(statement.format(source))
    lake.change(reader.name, "rollback")
    check(reader)


@pytest.mark.long
@pytest.mark.parametrize("mode", [REPLACE_INTERVAL, pytest.param("", marks=pytest.mark.long)], ids=["replace_interval", "append"])
def test_a_change_reaches_the_intervals_of_an_earlier_schedule(lake, mode):
    source = new_table(lake, "('2025-03-01T00:30:00Z', 1), ('2025-03-01T01:30:00Z', 2)")
    reader = Reader(lake, source, moments("2025-03-01T00:00", "2025-03-01T01:00", "2025-03-01T02:00"), cron="@hourly", mode=mode)
    reader.deploy(cron="@daily")
    lake.sql(f"UPDATE {source} SET n = 8 WHERE n = 2")
    # Either the hour or the whole day may run again.
    marks.require_right(lake, lambda: {} if (n := lake.sql(f"SELECT sum(n) FROM {reader.table}")) == [[9]] else {reader.name: n})


@pytest.mark.long
def test_a_compaction_of_the_source_makes_nothing_stale(lake):
    source = new_table(lake, ORDERS)
    lake.sql(f"INSERT INTO {source} VALUES ('2025-03-01T11:00:00Z', 8)")
    reader = Reader(lake, source)
    lake.sql(f"OPTIMIZE TABLE {source}")
    lake.sql(f"INSERT INTO {source} VALUES ('2025-03-03T11:00:00Z', 16)")
    assert check(reader) == [] and reader.repeated() == [MARCH[2]]


@pytest.mark.long
def test_a_rollback_of_the_output_is_repaired(lake):
    source = new_table(lake, ORDERS)
    reader = Reader(lake, source, MARCH[:2])
    snapshot = lake.metadata(reader.table)["current-snapshot-id"]
    reader.ticks = MARCH
    reader.backfill(MARCH[1], MARCH[-1])
    check(reader)
    lake.sql(f"ALTER TABLE {reader.table} ROLLBACK TO VERSION {snapshot}")
    check(reader)
