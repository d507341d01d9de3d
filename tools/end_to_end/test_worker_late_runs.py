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


@pytest.mark.parametrize(("wait", "is_late"), [("1s", True), ("10m", False)])
def test_a_batch_is_late_from_the_end_of_its_wait(lake, wait, is_late):
    queue = f"waits_{wait}"
    worker = runs.deploy(lake, shell(ONE_ROW), f'trigger = [{{queue = "{queue}", wait = "{wait}"}}]\n' + output(f"shop.{queue}"))
    reader = deploy_ticked_reader(lake, f"shop.{queue}")
    lake.change(worker, "pause")
    send(lake, "queue", queue, 1)
    lake.postgres(f"UPDATE queue_messages SET sent_at = now() - interval '10 minutes' WHERE queue = '{queue}'")
    lake.change(worker, "resume")
    assert states(lake, worker, 1) == ["succeeded"]
    lake.until(lambda: lake.postgres("SELECT count(*) FROM late_runs") == "0")
    assert ("a late run" in incomplete(lake, reader)) == is_late


def deploy_ticked_reader(lake, table):
    reader = deploy_reader(lake, table, 'trigger = [{cron = "* * * * * *"}]\n')
    lake.until(lambda: any(run["state"] == "succeeded" for run in lake.runs(reader)))
    lake.change(reader, "pause")
    return reader


def test_a_reader_with_the_tick_of_its_writer_gets_a_warning(lake):
    writer = runs.deploy(lake, shell(""), DAILY.replace("@daily", "@hourly") + output("shop.hours"))
    racing, later = (deploy_reader(lake, "shop.hours", DAILY.replace("@daily", cron)) for cron in ("@daily", "10 0 * * *"))
    for name, count in [(writer, 1), (racing, 1), (later, 0)]:
        warnings = lake.change(name, "resume").get("warnings", [])
        assert [it.partition(",")[0] for it in warnings] == [f"{racing} starts at the same time as {writer}"] * count
