"""A scheduled reader gets the rows of the events before its tick, or shows that it has run without them."""

import pytest

from lakehouse import runs
from lakehouse.pipeline import on_commit, pipelines
from lakehouse.runs import output, python, shell
from test_worker_gaps import DAILY, MERGE, ONE_ROW, SECRET, backfill, incomplete, send, states

YEARLY = 'trigger = [{cron = "@yearly", catchup = "parallel"}]\n'
COPY_CHANGES = python("ctx.outputs['rows'].append(ctx.changes())")


@pytest.fixture(scope="module")
def lake(tmp_path_factory):
    with pipelines(tmp_path_factory.mktemp("readers")) as lake:
        lake.secret("HOOK", SECRET)
        yield lake


class Pipeline:
    """A writer that runs until it is released, a subscriber of its table, and a scheduled reader of the subscriber's."""

    def __init__(self, lake, folder, prefix, trigger):
        self.lake, self.gate = lake, folder / "gate"
        first, second, self.report = (f"shop.{prefix}_{it}" for it in ("first", "second", "report"))
        script = f"until [ -e {self.gate} ]; do sleep 0.05; done; {ONE_ROW}"
        self.writer = runs.deploy(lake, shell(script), trigger + "\n" + output(first))
        self.subscriber = runs.deploy(lake, COPY_CHANGES, on_commit(first) + output(second) + MERGE)
        program = python(f"ctx.outputs['rows'].append(ctx.client.sql('SELECT * FROM {second}'))")
        self.reader = runs.deploy(lake, program, f'{YEARLY}grants.read = ["{second}"]\n' + output(self.report))
        self.unrelated = runs.deploy(lake, python("ctx.client.sql('SELECT 1')"), YEARLY)

    def release(self):
        """A worker that ticks later has run by then, so the reader has had its chance to start too early."""
        tick(self.lake, self.unrelated)
        states(self.lake, self.unrelated, 1)
        self.gate.touch()

    def assert_has_row(self):
        assert states(self.lake, self.reader, 1) == ["succeeded"]
        assert self.lake.sql(f"SELECT id FROM {self.report}") == [[1]]
        self.lake.until(lambda: self.lake.postgres("SELECT count(*) FROM late_runs") == "0")
        assert not incomplete(self.lake, self.reader)

    def assert_is_marked(self):
        [run] = self.lake.runs(self.reader)
        assert run["state"] == "succeeded" and self.lake.sql(f"SELECT id FROM {self.report}") == []
        self.lake.until(lambda: "a late run of" in incomplete(self.lake, self.reader))
        # The step starts before the tick, so it covers the interval that lacks the row.
        assert self.lake.postgres(f"SELECT interval_start < '{run['interval_end']}' FROM redo_steps WHERE deployment = '{self.reader}'") == "t"


def tick(lake, *names):
    """Ends the workers' open intervals now."""
    lake.postgres(f"UPDATE schedules SET interval_end = now(), due_at = now() WHERE deployment = ANY ('{{{','.join(names)}}}'); NOTIFY nilas, 'schedules'")


def wait_for_runs(lake, name):
    lake.until(lambda: lake.runs(name))
    return lake.runs(name)


@pytest.mark.parametrize("kind", ["cron", "queue", "commit", pytest.param("webhook", marks=pytest.mark.long)])
def test_a_reader_waits_for_an_earlier_event_to_pass_all_stages(lake, tmp_path, kind):
    lake.sql(f"CREATE TABLE shop.{kind}_input (id bigint)")
    triggers = {
        "cron": YEARLY,
        "queue": 'trigger = [{queue = "unfilled", wait = "10m"}]',
        "webhook": 'trigger = [{webhook = "HOOK"}]',
        "commit": on_commit("shop.commit_input"),
    }
    pipeline = Pipeline(lake, tmp_path, kind, triggers[kind])
    if kind == "commit":
        lake.sql("INSERT INTO shop.commit_input VALUES (1)")
    elif kind != "cron":
        send(lake, kind, "unfilled" if kind == "queue" else pipeline.writer, 1)
    tick(lake, pipeline.writer, pipeline.reader)
    pipeline.release()
    pipeline.assert_has_row()


def test_a_reader_waits_after_a_short_outage_across_its_tick(lake, tmp_path):
    pipeline = Pipeline(lake, tmp_path, "outage", 'trigger = [{queue = "outage"}]')
    pause = f"UPDATE deployments SET paused = NOT paused WHERE name = '{pipeline.writer}'"
    # As if the platform had ended before it could make the message's job.
    lake.postgres(pause)
    send(lake, "queue", "outage", 1)
    lake.platform.kill()
    lake.postgres(pause)
    tick(lake, pipeline.reader)
    lake.restart()
    pipeline.release()
    pipeline.assert_has_row()


def test_a_reader_waits_for_a_run_that_a_long_outage_has_interrupted(lake, tmp_path):
    pipeline = Pipeline(lake, tmp_path, "interrupted", 'trigger = [{queue = "interrupted"}]')
    send(lake, "queue", "interrupted", 1)
    lake.until(lambda: [run["state"] for run in lake.runs(pipeline.writer)] == ["running"])
    lake.platform.stop()
    earlier = "now() - interval '2 minutes'"
    lake.postgres(f"UPDATE jobs SET first_started_at = {earlier}, started_at = {earlier} WHERE deployment = '{pipeline.writer}'")
    tick(lake, pipeline.reader)
    lake.restart()
    pipeline.release()
    pipeline.assert_has_row()


@pytest.mark.parametrize("command", ["retry", "backfill"])
def test_a_cancelled_reader_waits_again_when_it_returns(lake, tmp_path, command):
    pipeline = Pipeline(lake, tmp_path, command, f'trigger = [{{queue = "{command}"}}]')
    send(lake, "queue", command, 1)
    if command == "retry":
        tick(lake, pipeline.reader)
        [run] = wait_for_runs(lake, pipeline.reader)
        for action in ("cancel", "retry"):
            assert lake.call("POST", f"/v1/runs/{run['id']}/{action}")["run_at"] < "9999"
    else:
        lake.call("POST", f"/v1/deployments/{pipeline.reader}/backfill", {"from": "2020-01-01", "to": "2021-01-01"})
    pipeline.release()
    pipeline.assert_has_row()


def test_a_writer_that_is_cancelled_before_its_start_and_retried_is_late(lake, tmp_path):
    pipeline = Pipeline(lake, tmp_path, "cancelled", 'trigger = [{webhook = "HOOK"}]')
    pause = f"UPDATE deployments SET paused = NOT paused WHERE name = '{pipeline.writer}'"
    lake.postgres(pause)
    send(lake, "webhook", pipeline.writer, 1)
    [run] = lake.runs(pipeline.writer)
    lake.call("POST", f"/v1/runs/{run['id']}/cancel")
    lake.postgres(pause)
    tick(lake, pipeline.reader)
    states(lake, pipeline.reader, 1)
    pipeline.release()
    lake.call("POST", f"/v1/runs/{run['id']}/retry")
    pipeline.assert_is_marked()


def test_a_schedule_that_a_cancelled_run_blocks_is_shown(lake, tmp_path):
    script = f"until [ -e {tmp_path}/gate ]; do sleep 0.05; done"
    name = runs.deploy(lake, shell(script), YEARLY.replace("parallel", "sequential"))
    tick(lake, name)
    [run] = wait_for_runs(lake, name)
    lake.call("POST", f"/v1/runs/{run['id']}/cancel")
    assert f"use `nilas retry {run['id']}`" in incomplete(lake, name)
    (tmp_path / "gate").touch()
    lake.call("POST", f"/v1/runs/{run['id']}/retry")
    assert not incomplete(lake, name)


def test_a_reader_is_marked_if_a_later_stage_holds_the_rows_back(lake, tmp_path):
    pipeline = Pipeline(lake, tmp_path, "paused", 'trigger = [{queue = "paused"}]')
    lake.change(pipeline.subscriber, "pause")
    send(lake, "queue", "paused", 1)
    tick(lake, pipeline.reader)
    pipeline.release()
    states(lake, pipeline.reader, 1)
    lake.change(pipeline.subscriber, "resume")
    lake.settle(pipeline.subscriber, "shop.paused_first")
    pipeline.assert_is_marked()


@pytest.mark.parametrize("is_old", [True, pytest.param(False, marks=pytest.mark.long)])
def test_a_reader_gives_up_on_a_slow_run_and_is_marked(lake, tmp_path, is_old):
    queue = f"slow_{is_old}".lower()
    pipeline = Pipeline(lake, tmp_path, queue, f'trigger = [{{queue = "{queue}"}}]')
    send(lake, "queue", queue, 1)
    lake.until(lambda: [run["state"] for run in lake.runs(pipeline.writer)] == ["running"])
    if is_old:
        lake.postgres(f"UPDATE jobs SET started_at = now() - interval '2 minutes' WHERE deployment = '{pipeline.writer}'")
    tick(lake, pipeline.reader)
    states(lake, pipeline.reader, 1)
    pipeline.release()
    pipeline.assert_is_marked()


def deploy_linked(lake, link, name, schedule, gate):
    """A sender that runs until the gate exists, its receiver, and a reader that counts the receiver's rows in `shop.NAME`."""
    action = f"queue('{name}').send([1])" if link == "queue" else f"emit('{name}', 1)"
    program = python(f"import time\nwhile not os.path.exists('{gate}'): time.sleep(0.05)\nctx.client.{action}")
    sender = runs.deploy(lake, program, schedule + (f'grants.queues = ["{name}"]' if link == "queue" else ""))
    trigger = {"queue": f'queue = "{name}"', "event": f'event = "{name}", source = "/deployments/{sender}"', "any": f'event = "{name}"'}[link]
    receiver = runs.deploy(lake, shell(ONE_ROW), f"trigger = [{{{trigger}}}]\n" + output(f"shop.{name}_rows"))
    count = python(f"ctx.outputs['rows'].append(ctx.client.sql('SELECT 1 AS id, count(*)::varchar AS name FROM shop.{name}_rows'))")
    reader = runs.deploy(lake, count, f'{schedule}follow_redo = true\ngrants.read = ["shop.{name}_rows"]\n' + output(f"shop.{name}") + MERGE)
    return sender, receiver, reader


@pytest.mark.parametrize("link", ["queue", pytest.param("event", marks=pytest.mark.long)])
def test_a_reader_waits_for_a_worker_that_sends_to_its_writer(lake, tmp_path, link):
    sender, _, reader = deploy_linked(lake, link, f"sent_{link}", YEARLY, tmp_path / "gate")
    unrelated = runs.deploy(lake, python("ctx.client.sql('SELECT 1')"), YEARLY)
    tick(lake, sender, reader, unrelated)
    states(lake, unrelated, 1)
    (tmp_path / "gate").touch()
    assert states(lake, reader, 1) == ["succeeded"] and lake.sql(f"SELECT name FROM shop.sent_{link}") == [["1"]]


@pytest.mark.parametrize("link", ["queue", pytest.param("event", marks=pytest.mark.long), "any"])
def test_a_reader_follows_the_backfill_of_such_a_sender(lake, tmp_path, link):
    sender, receiver, reader = deploy_linked(lake, link, f"filled_{link}", DAILY, tmp_path)
    lake.change(receiver, "pause")
    for name in (reader, sender):
        backfill(lake, name, 2, 2)
        states(lake, name, 1)
    lake.until(lambda: lake.postgres(f"SELECT count(ready_at) FROM redo_steps WHERE deployment = '{receiver}'") == "1")
    assert "it waits for the workers before it" in incomplete(lake, reader)
    lake.change(receiver, "resume")
    lake.until(lambda: lake.sql(f"SELECT name FROM shop.filled_{link}") == [["1"]] and not incomplete(lake, reader))


def test_readers_in_a_cycle_do_not_wait_for_each_other(lake):
    lake.sql("CREATE TABLE shop.right (id bigint, name varchar)")
    pairs = [("shop.right", "shop.left"), ("shop.left", "shop.right")]
    names = [runs.deploy(lake, shell(ONE_ROW), f'{YEARLY}grants.read = ["{read}"]\n' + output(written)) for read, written in pairs]
    before = lake.postgres("SELECT now()")
    tick(lake, *names)
    assert [states(lake, name, 1) for name in names] == [["succeeded"]] * 2
    assert lake.postgres(f"SELECT count(*) FROM deployments WHERE late_before > '{before}'") == "0"
