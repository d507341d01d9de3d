"""A scheduled reader that has run before the rows of a late run arrived follows them, or shows that it has not."""

import pytest

from lakehouse import runs, sdk
from lakehouse.pipeline import on_commit, pipelines
from lakehouse.runs import output, python, shell
from test_worker_gaps import DAILY, MERGE, ONE_ROW, backfill, incomplete, send, states

FAILS_ONCE = f"[ $NILAS_ATTEMPT = 1 ] && exit 65; {ONE_ROW}"


@pytest.fixture(scope="module")
def lake(tmp_path_factory):
    with pipelines(tmp_path_factory.mktemp("late")) as lake:
        yield lake


def deploy_reader(lake, table, settings):
    return runs.deploy(lake, shell(""), f'{settings}grants.read = ["{table}"]\n' + output(f"{table}_read"))


def run_days(lake, name, first, last):
    count = len(lake.runs(name)) + backfill(lake, name, first, last)["created"]
    sdk.finished_runs(lake, name, count)
    lake.until(lambda: lake.postgres("SELECT count(*) FROM late_runs") == "0")


def test_the_retry_of_a_failed_interval_reaches_its_readers(lake):
    source = runs.deploy(lake, shell(FAILS_ONCE), DAILY + output("shop.days"))
    program = python("ctx.outputs['rows'].append(ctx.client.sql('SELECT * FROM shop.days'))")
    report = runs.deploy(lake, program, DAILY + 'follow_redo = true\ngrants.read = ["shop.days"]\n' + output("shop.report") + MERGE)
    appender = deploy_reader(lake, "shop.report", DAILY)
    for name, state in [(source, "failed"), (report, "succeeded"), (appender, "succeeded")]:
        backfill(lake, name, 2, 2)
        assert states(lake, name, 1) == [state]
    lake.change(source, "retry")
    lake.until(lambda: f"a late run of {source}; run `nilas backfill {appender} --from 2025-03-02T" in incomplete(lake, appender))
    assert lake.sql("SELECT id FROM shop.report") == [[1]] and len(lake.runs(report)) == 2 and not incomplete(lake, report)
    backfill(lake, appender, 2, 2, redo=True, force=True)
    assert not incomplete(lake, appender)


def test_backfills_mark_only_intervals_that_have_run_and_leave_one_notice(lake):
    source = runs.deploy(lake, shell(ONE_ROW), DAILY + output("shop.filled"))
    reader = deploy_reader(lake, "shop.filled", DAILY)
    run_days(lake, source, 2, 2)
    run_days(lake, reader, 2, 5)
    for day in (1, 6):
        run_days(lake, source, day, day)
    assert not incomplete(lake, reader)
    for day in (3, 4):
        run_days(lake, source, day, day)
        lake.until(lambda day=day: f"--from 2025-03-03T00:00:00Z --to 2025-03-0{day + 1}T00:00:00Z" in incomplete(lake, reader))
    assert lake.change(reader, "skip")["dismissed"] == 1 and not incomplete(lake, reader)


def test_a_reader_that_ticks_while_a_subscriber_is_stopped_is_marked(lake):
    lake.sql("CREATE TABLE shop.changes (id bigint)")
    subscriber = runs.deploy(lake, shell(FAILS_ONCE), on_commit("shop.changes") + output("shop.changed"))
    lake.sql("INSERT INTO shop.changes VALUES (1)")
    assert states(lake, subscriber, 1) == ["failed"]
    reader = deploy_ticked_reader(lake, "shop.changed")
    lake.change(subscriber, "retry")
    lake.until(lambda: f"a late run of {subscriber}; run" in incomplete(lake, reader))


@pytest.mark.parametrize("mode", ["", pytest.param(MERGE, marks=pytest.mark.long)], ids=["append", "merge"])
def test_a_backfill_that_a_subscriber_holds_back_reaches_the_reader_that_ran_meanwhile(lake, mode):
    source, copy = (f"shop.{it}_{len(mode)}" for it in ("backfilled", "copied"))
    writer = runs.deploy(lake, shell(ONE_ROW), DAILY + output(source) + mode)
    subscriber = runs.deploy(lake, python("ctx.outputs['rows'].append(ctx.changes())"), on_commit(source) + output(copy) + MERGE)
    reader = deploy_reader(lake, copy, DAILY)
    lake.change(subscriber, "pause")
    run_days(lake, writer, 2, 2)
    run_days(lake, reader, 1, 2)
    lake.change(subscriber, "resume")
    lake.until(lambda: f"run `nilas backfill {reader} --from 2025-03-02T00:00:00Z --to 2025-03-03T00:00:00Z" in incomplete(lake, reader))


def test_a_reset_is_late_from_the_position_of_its_subscriber(lake):
    lake.sql("CREATE TABLE shop.expired (id bigint)")
    lake.sql("ALTER TABLE shop.expired SET TBLPROPERTIES ('history.expire.max-snapshot-age-ms' = '1')")
    subscriber = runs.deploy(lake, shell(ONE_ROW), on_commit("shop.expired") + output("shop.rebuilt"))
    lake.sql("INSERT INTO shop.expired VALUES (1)")
    lake.settle(subscriber, "shop.expired")
    lake.change(subscriber, "undeploy")
    for statement in ["INSERT INTO shop.expired VALUES (2)"] * 2 + ["VACUUM shop.expired"]:
        lake.sql(statement)
    reader = deploy_ticked_reader(lake, "shop.rebuilt")
    lake.until(lambda: all(run["state"] != "running" for run in lake.runs(reader)))
    lake.call("POST", f"/v1/deployments/{subscriber}/rollback", {"revision": 1})
    lake.until(lambda: f"a late run of {subscriber}; run" in incomplete(lake, reader))


def test_a_batch_is_late_from_its_first_message(lake):
    worker = runs.deploy(lake, shell(ONE_ROW), 'trigger = [{queue = "waits", wait = "10m"}]\n' + output("shop.waits"))
    lake.change(worker, "pause")
    send(lake, "queue", "waits", 1)
    reader = deploy_ticked_reader(lake, "shop.waits")
    lake.change(worker, "resume")
    lake.until(lambda: f"a late run of {worker}; run" in incomplete(lake, reader))


def test_a_short_pause_across_a_tick_makes_a_run_late(lake):
    worker = runs.deploy(lake, shell(ONE_ROW), 'trigger = [{queue = "held"}]\n' + output("shop.held"))
    lake.change(worker, "pause")
    send(lake, "queue", "held", 1)
    reader = deploy_ticked_reader(lake, "shop.held")
    lake.change(worker, "resume")
    lake.until(lambda: f"a late run of {worker}; run" in incomplete(lake, reader))


@pytest.mark.parametrize(
    ("absent", "change"),
    [
        ("subscriber", "redo"),
        ("subscriber", "redo in progress"),
        ("reader", "backfill"),
        *(pytest.param(*it, marks=pytest.mark.long) for it in [("reader", "redo"), ("reader", "redo in progress"), ("subscriber", "backfill")]),
    ],
)
def test_a_change_reaches_a_worker_that_was_undeployed_and_those_after_it(lake, absent, change):
    prefix = f"{absent}_{change.replace(' ', '_')}"
    source, copy, report = (f"shop.{prefix}_{it}" for it in ("source", "copy", "report"))
    stages = {
        "subscriber": (python("ctx.outputs['rows'].append(ctx.changes())"), on_commit(source) + output(copy) + MERGE),
        "reader": (
            python(f"ctx.outputs['rows'].append(ctx.client.sql('SELECT * FROM {copy}'))"),
            DAILY + f'follow_redo = true\ngrants.read = ["{copy}"]\n' + output(report) + MERGE,
        ),
    }

    def deploy_source(value):
        mode = "" if change == "backfill" else MERGE
        lake.deploy_script(prefix, rf'printf "id,name\n1,{value}" >"$NILAS_OUTPUT/rows.csv"', DAILY + output(source) + mode)

    deploy_source("old")
    names = {stage: runs.deploy(lake, *settings) for stage, settings in stages.items()}
    run_days(lake, prefix, 2, 2)
    lake.settle(names["subscriber"], source)
    run_days(lake, names["reader"], 2, 3)
    last = deploy_reader(lake, report, DAILY)
    run_days(lake, last, 2, 3)
    deploy_source("new")
    lake.change(names[absent], "pause" if change == "redo in progress" else "undeploy")
    backfill(lake, prefix, *[3 if change == "backfill" else 2] * 2, redo=change != "backfill")
    assert states(lake, prefix, 2) == ["succeeded"] * 2
    if change == "redo in progress":
        lake.change(names[absent], "undeploy")
    lake.until(lambda: lake.postgres("SELECT count(*) FROM late_runs") == "0")
    if change == "redo in progress":
        # The later stages have gone on without the absent worker.
        lake.until(lambda: "; run `" in incomplete(lake, last))
        lake.change(last, "skip")
    assert not incomplete(lake, last) and lake.sql(f"SELECT name FROM {report}") == [["old"]]
    lake.call("POST", f"/v1/deployments/{names[absent]}/rollback", {"revision": 1})
    lake.until(lambda: f"of {prefix}; run `nilas backfill {last}" in incomplete(lake, last))
    assert lake.sql(f"SELECT name FROM {report}") == [["new"]] and not incomplete(lake, names["reader"])


def test_the_command_for_a_reader_begins_with_its_first_interval(lake):
    source = runs.deploy(lake, shell(ONE_ROW), DAILY + output("shop.early") + MERGE)
    reader = deploy_reader(lake, "shop.early", DAILY)
    run_days(lake, source, 2, 3)
    run_days(lake, reader, 3, 3)
    [command] = backfill(lake, source, 2, 3, redo=True)["next_commands"]
    assert f"nilas backfill {reader} --from 2025-03-03T00:00:00Z --to 2025-03-04T00:00:00Z" in command


def deploy_ticked_reader(lake, table):
    reader = deploy_reader(lake, table, 'trigger = [{cron = "* * * * * *"}]\n')
    lake.until(lambda: any(run["state"] == "succeeded" for run in lake.runs(reader)))
    lake.change(reader, "pause")
    return reader
