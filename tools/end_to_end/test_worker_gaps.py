"""What a worker's outputs lack is shown with its cause, and neither a late run nor a restored Postgres makes them wrong."""

import json

import pytest

from lakehouse import marks, runs, sdk
from lakehouse.pipeline import on_commit, pipelines
from lakehouse.query import QueryFailed
from lakehouse.runs import output, python, shell

MERGE = 'mode = "merge"\nkey = ["id"]\n'
DAILY = 'trigger = [{cron = "@daily", start = 2100-01-01}]\n'
ONE_ROW = r'printf "id\n1" >"$NILAS_OUTPUT/rows.csv"'
SECRET = "the webhook's secret"


@pytest.fixture(scope="module")
def lake(tmp_path_factory):
    with pipelines(tmp_path_factory.mktemp("gaps")) as lake:
        lake.secret("HOOK", SECRET)
        yield lake


def incomplete(lake, name):
    return lake.call("GET", f"/v1/deployments/{name}").get("incomplete", "")


def send(lake, kind, name, data):
    if kind == "queue":
        lake.call("POST", f"/v1/queues/{name}/messages", {"messages": [data]})
    elif kind == "event":
        lake.call("POST", "/v1/events", {"specversion": "1.0", "type": name, "source": "/test", "id": str(data), "data": data})
    else:
        lake.call("POST", f"/v1/hooks/{name}", {"data": data}, headers={"x-gitlab-token": SECRET}, credential=None)


def backfill(lake, name, first, last, **flags):
    return lake.call("POST", f"/v1/deployments/{name}/backfill", {"from": f"2025-03-0{first}", "to": f"2025-03-0{last + 1}", **flags})


def expire_keys(lake, table):
    """Also adds the ID 2."""
    lake.sql(f"ALTER TABLE {table} SET TBLPROPERTIES ('history.expire.max-snapshot-age-ms' = '1')")
    lake.sql(f"INSERT INTO {table} (id) VALUES (2)")
    lake.sql(f"VACUUM {table}")


def states(lake, name, count):
    return [run["state"] for run in sdk.finished_runs(lake, name, count)]


@pytest.mark.parametrize("kind", ["webhook", "queue", pytest.param("event", marks=pytest.mark.long)])
def test_a_failed_event_marks_its_worker_and_its_retry_overwrites_no_newer_row(lake, kind):
    script = r"""value=$(grep -o 'value-[a-z]*' "$NILAS_TRIGGER" | head -1); [ "$value$NILAS_ATTEMPT" = value-old1 ] && exit 65
        printf "id,name\n1,$value" >"$NILAS_OUTPUT/rows.csv" """
    trigger = f'trigger = [{{{kind} = "{"HOOK" if kind == "webhook" else kind}"}}]\n'
    lake.deploy_script(kind, script, "concurrency = 2\n" + trigger + output(f"shop.by_{kind}") + MERGE)
    send(lake, kind, kind, "value-old")
    [old] = [run["id"] for run in sdk.finished_runs(lake, kind, 1)]
    assert f"{kind}: run {old} has failed" in lake.nilas("deployments").stdout
    send(lake, kind, kind, "value-new")
    assert states(lake, kind, 2) == ["failed", "succeeded"]
    with pytest.raises(QueryFailed, match="would overwrite"):
        lake.call("POST", f"/v1/deployments/{kind}/retry")
    # As if the retry had been accepted before the later run ended.
    lake.postgres(f"UPDATE jobs SET state = 'waiting', finished_at = NULL, is_retried = true WHERE id = {old}")
    assert "would overwrite" in lake.finished(old)["error"] and lake.sql(f"SELECT name FROM shop.by_{kind}") == [["value-new"]]
    lake.postgres(f"UPDATE jobs SET finished_at = now() - interval '40 days' WHERE deployment = '{kind}'; NOTIFY nilas, 'retention'")
    lake.until(lambda: len(lake.runs(kind)) == 1)
    assert incomplete(lake, kind)
    lake.call("POST", f"/v1/runs/{old}/retry", {"force": True})
    assert lake.finished(old)["state"] == "succeeded" and not incomplete(lake, kind)


def test_the_mark_of_an_overtaken_message_names_commands_that_are_not_refused(lake):
    code = "assert ctx.messages[0]['name'] != 'bad'; ctx.outputs['rows'].append(ctx.messages)"
    settings = 'trigger = [{queue = "passed", batch = 1}]\n' + output("shop.passed") + MERGE
    name = runs.deploy(lake, python(code), settings)
    sdk.connect(lake).queue("passed").send([{"id": 1, "name": "bad"}, {"id": 2, "name": "good"}])
    assert states(lake, name, 2) == ["failed", "succeeded"]
    force, listing, give_up = marks.commands(incomplete(lake, name))
    assert force == ["retry", str(lake.runs(name)[0]["id"]), "--force"] and "AssertionError" in lake.nilas(*listing).stdout
    send(lake, "queue", "passed", {"id": 1, "name": "current"})
    assert states(lake, name, 3)[-1] == "succeeded"
    lake.nilas(*give_up)
    assert lake.sql("SELECT name FROM shop.passed ORDER BY id") == [["current"], ["good"]] and not incomplete(lake, name)


def test_a_retried_message_overwrites_no_row_of_another_trigger(lake):
    script = r"""grep -q value-old "$NILAS_TRIGGER" && exit 65; printf "id\n1" >"$NILAS_OUTPUT/rows.csv" """
    lake.deploy_script("mixed", script, 'trigger = [{queue = "mixed"}, {webhook = "HOOK"}]\n' + output("shop.mixed") + MERGE)
    send(lake, "queue", "mixed", "value-old")
    assert states(lake, "mixed", 1) == ["failed"]
    send(lake, "webhook", "mixed", "value-new")
    assert states(lake, "mixed", 2) == ["failed", "succeeded"]
    with pytest.raises(QueryFailed, match="would overwrite"):
        lake.call("POST", "/v1/deployments/mixed/retry")


def test_a_merge_is_backfilled_in_order_or_by_force(lake):
    name = runs.deploy(lake, shell(""), DAILY + output("shop.history") + MERGE)
    lake.change(name, "pause")
    for day in (3, 2):
        backfill(lake, name, day, day)
    lake.change(name, "resume")
    assert states(lake, name, 2) == ["succeeded"] * 2
    assert backfill(lake, name, 2, 2)["skipped"] == backfill(lake, name, 1, 1, force=True)["created"] == 1
    assert states(lake, name, 3) == ["succeeded"] * 3
    assert backfill(lake, name, 2, 2, redo=True, force=True)["created"] == 2
    assert states(lake, name, 5) == ["succeeded"] * 5


def test_an_import_error_stops_the_queue_and_sets_no_message_aside(lake):
    settings = 'attempts = 1\ntrigger = [{queue = "unloaded"}]'
    sdk.deploy(lake, "unloaded.py", "import absent\ndef worker(ctx): pass", settings)
    sdk.connect(lake).queue("unloaded").send([1, 2])
    assert states(lake, "unloaded", 1) == ["failed"] and "No module named 'absent'" in lake.stopped("unloaded")
    lake.deploy_script("unloaded", "", settings)
    lake.call("POST", "/v1/deployments/unloaded/retry")
    assert states(lake, "unloaded", 1) == ["succeeded"] and not lake.stopped("unloaded")


@pytest.mark.long
def test_scheduled_readers_follow_a_redo_through_a_subscriber_or_show_that_they_cannot(lake):
    def dated(table):
        return output(table).replace('"name varchar"', '"name varchar", "day date"') + MERGE

    def deploy_source(value):
        lake.deploy_script("source", rf'printf "id,name,day\n1,{value},2025-03-02" >"$NILAS_OUTPUT/rows.csv"', DAILY + dated("shop.source"))

    deploy_source("wrong")
    copy = runs.deploy(lake, python("ctx.outputs['rows'].append(ctx.changes())"), on_commit("shop.source") + dated("shop.copy"))
    reading = DAILY + 'grants.read = ["shop.copy"]\n'
    program = python("ctx.outputs['rows'].append(ctx.client.sql('SELECT id, name FROM shop.copy'))")
    report = runs.deploy(lake, program, reading + "follow_redo = true\n" + output("shop.report") + MERGE)
    total = runs.deploy(lake, shell(""), reading + output("shop.total") + MERGE)
    appender = runs.deploy(lake, shell(""), reading + output("shop.appended"))
    for name in ("source", report, total, appender):
        backfill(lake, name, 2, 2)
        assert states(lake, name, 1) == ["succeeded"]
        lake.settle(copy, "shop.source")
    deploy_source("right")
    backfill(lake, "source", 2, 2, redo=True)
    assert states(lake, report, 2) == ["succeeded"] * 2 and not incomplete(lake, report)
    assert lake.sql("SELECT name FROM shop.report") == [["right"]]
    lake.until(lambda: f"nilas backfill {appender} --from 2025-03-02T00:00:00Z --to 2025-03-03T00:00:00Z" in incomplete(lake, appender))
    backfill(lake, appender, 2, 2, redo=True, force=True)
    assert not incomplete(lake, appender)
    lake.until(lambda: "--redo`" in incomplete(lake, total))
    assert "running total" not in incomplete(lake, total)
    lake.call("PUT", f"/v1/state/sum?deployment={total}", b"7")
    lake.postgres(f"INSERT INTO schedule_checks (deployment) VALUES ('{total}')")
    lake.until(lambda: "if it keeps a running total" in incomplete(lake, total))
    assert len(lake.runs(total)) == 1
    lake.deploy_script(total, "", DAILY + 'grants.read = ["shop.total"]\n' + output("shop.total") + MERGE)
    with pytest.raises(QueryFailed, match="could count twice"):
        backfill(lake, total, 2, 2, redo=True)


def test_a_message_whose_retry_cannot_start_still_marks_its_worker(lake):
    script = 'grep -q good "$NILAS_TRIGGER" && exit 0; [ $NILAS_ATTEMPT = 1 ] && exit 65; exit 78'
    name = runs.deploy(lake, shell(script), 'trigger = [{queue = "aside", batch = 1}]')
    sdk.connect(lake).queue("aside").send(["bad", "good"])
    assert states(lake, name, 2) == ["failed", "succeeded"]
    lake.change(name, "retry")
    assert states(lake, name, 2) == ["failed", "succeeded"] and "could not start" in incomplete(lake, name)


@pytest.mark.long
def test_a_restore_is_shown_and_repeats_no_write(lake):
    program = python("ctx.client.table('shop.direct').append(ctx.messages); assert 2 not in [it['id'] for it in ctx.messages]")
    direct = runs.deploy(lake, program, 'trigger = [{queue = "direct"}]\n' + output("shop.direct"))
    keyless = runs.deploy(lake, shell(ONE_ROW), output("shop.keyless"))
    for name in (direct, keyless):
        lake.change(name, "pause")
    send(lake, "queue", "direct", {"id": 1})
    run = lake.start_run(keyless)
    backup = lake.back_up_postgres()
    send(lake, "queue", "direct", {"id": 2})
    for name, state in [(direct, "failed"), (keyless, "succeeded")]:
        lake.change(name, "resume")
        assert states(lake, name, 1) == [state]
    expire_keys(lake, "shop.keyless")
    assert "restored" not in incomplete(lake, direct)
    lake.replace_postgres(backup)
    assert states(lake, direct, 1) == ["failed"] and "an unfinished run may have written" in lake.stopped(direct)
    assert "keys may have expired" in lake.finished(run)["error"]
    for table in ("direct", "keyless"):
        assert lake.sql(f"SELECT id FROM shop.{table} ORDER BY id") == [[1], [2]]
    assert "Postgres was restored or has failed over, so the messages" in incomplete(lake, direct) and not incomplete(lake, keyless)
    lake.sql("DELETE FROM shop.direct")
    lake.call("POST", f"/v1/deployments/{direct}/retry")
    assert states(lake, direct, 1) == ["succeeded"] and lake.sql("SELECT id FROM shop.direct") == [[1]]
    # One mark is for the restore, and one for the deletion.
    assert lake.change(direct, "skip")["dismissed"] == 2 and not incomplete(lake, direct)


@pytest.mark.long
@pytest.mark.parametrize("call", ["queue('sent').send([1])", pytest.param("emit('emitted', 1)", marks=pytest.mark.long)])
def test_a_run_that_a_restore_repeats_sends_only_by_force_and_a_lost_redo_is_shown(lake, call):
    trigger = 'queue = "sent"' if "queue" in call else 'event = "emitted"'
    receiver = runs.deploy(lake, shell(""), f"trigger = [{{{trigger}}}]")
    sender = runs.deploy(lake, python(f"ctx.client.{call}"), 'grants.queues = ["sent"]')
    daily = runs.deploy(lake, shell(""), DAILY)
    lake.change(sender, "pause")
    run = lake.start_run(sender)
    backup = lake.back_up_postgres()
    lake.change(sender, "resume")
    backfill(lake, daily, 1, 1, redo=True)
    assert states(lake, receiver, 1) == ["succeeded"]
    lake.replace_postgres(backup)
    assert f"nilas retry {run} --force" in str(runs.finished(lake, run)) and not lake.runs(receiver)
    assert "backfills and redos since" in incomplete(lake, daily)
    lake.call("POST", f"/v1/runs/{run}/retry", {"force": True})
    lake.start_run(sender)
    assert states(lake, sender, 2) == ["succeeded"] * 2


@pytest.mark.long
@pytest.mark.parametrize("fault", ["retry", *(pytest.param(it, marks=pytest.mark.long) for it in ("restore", "loss"))])
def test_a_subscriber_repeats_no_direct_write_whose_key_has_expired(lake, fault):
    source, table = f"shop.before_{fault}", f"shop.after_{fault}"
    lake.sql(f"CREATE TABLE {source} (id bigint)")
    program = python(f"ctx.client.table('{table}').append(dict(id=1)); raise ValueError")
    name = runs.deploy(lake, program, on_commit(source) + output(table))
    backup = lake.back_up_postgres() if fault == "restore" else None
    lake.sql(f"INSERT INTO {source} VALUES (1)")
    assert states(lake, name, 1) == ["failed"]
    expire_keys(lake, table)
    if fault != "retry":
        lake.replace_postgres(backup)
    lake.change(name, "retry" if fault == "retry" else "resume")
    lake.until(lambda: lake.stopped(name))
    assert lake.sql(f"SELECT id FROM {table} ORDER BY id") == [[1], [2]] and "keys may have expired" in lake.stopped(name)
    lake.deploy_script(name, ONE_ROW, on_commit(source) + output(table))
    lake.change(name, "retry")
    lake.settle(name, source)
    assert lake.sql(f"SELECT count(*) FROM {table}") == [[3]]


@pytest.mark.long
def test_a_batch_with_other_bounds_sends_nothing_again_after_a_restore(lake):
    program = python("ctx.client.queue('relayed').send(ctx.messages); assert 3 not in ctx.messages")
    name = runs.deploy(lake, program, 'trigger = [{queue = "relay"}]\ngrants.queues = ["relayed"]')
    lake.change(name, "pause")
    sdk.connect(lake).queue("relay").send([1, 2])
    backup = lake.back_up_postgres()
    send(lake, "queue", "relay", 3)
    lake.change(name, "resume")
    assert states(lake, name, 1) == ["failed"]
    lake.replace_postgres(backup)
    assert states(lake, name, 1) == ["failed"] and "may have sent its messages" in incomplete(lake, name)
    send(lake, "queue", "relay", 4)
    assert states(lake, name, 2) == ["failed", "succeeded"]
    assert lake.postgres("SELECT body FROM queue_messages WHERE queue = 'relayed'") == "4"


@pytest.mark.long
@pytest.mark.parametrize("fault", ["loss", pytest.param("restore", marks=pytest.mark.long)])
def test_lost_state_is_shown_although_postgres_has_no_trace_of_it(lake, fault):
    stateful, stateless = (runs.deploy(lake, python(code), "") for code in ("ctx.client.state.set('total', 7)", "pass"))
    backup = lake.back_up_postgres() if fault == "restore" else None
    assert lake.finished(lake.start_run(stateful))["state"] == "succeeded" and not incomplete(lake, stateful)
    lake.replace_postgres(backup)
    lake.change(stateful, "resume")
    lake.until(lambda: "its state" in incomplete(lake, stateful))
    lake.change(stateful, "skip")
    assert lake.finished(lake.start_run(stateful))["state"] == "succeeded"
    assert not incomplete(lake, stateful) and not incomplete(lake, stateless)


def test_a_failover_is_shown_although_the_counter_has_not_gone_back(lake):
    name = runs.deploy(lake, shell(""), 'trigger = [{webhook = "HOOK"}]')
    lake.server.kill()
    (lake.server.data / "standby.signal").touch()
    lake.server.start().promote()
    lake.until(lambda: "failed over" in lake.postgres(f"SELECT cause FROM incomplete_deployments WHERE deployment = '{name}'"))


def test_a_disk_snapshot_is_shown_although_the_bucket_has_missed_the_lost_messages(lake):
    def counter():
        return int(lake.postgres("SELECT counter FROM continuity"))

    name = runs.deploy(lake, shell(""), 'trigger = [{queue = "unsaved"}]')
    lake.finished(lake.start_run(name))
    lake.change(name, "pause")
    lake.node.stop()
    snapshot, before = lake.server.base_backup(), counter()
    # The platform has noted the first count by the time of the third.
    lake.until(lambda: send(lake, "queue", "unsaved", 1) or counter() > before + 2)
    lake.server.destroy()
    snapshot.rename(lake.server.data)
    lake.server.start()
    lake.node.start_again()
    lake.until(lambda: "was restored" in lake.postgres(f"SELECT cause FROM incomplete_deployments WHERE deployment = '{name}'"))


@pytest.mark.sample("platform")
@pytest.mark.parametrize("stops_first", ["platform", "postgres"])
def test_a_disk_snapshot_from_just_before_a_stop_is_shown(lake, stops_first):
    def counter():
        return int(lake.postgres("SELECT counter FROM continuity"))

    name = runs.deploy(lake, shell(""), f'trigger = [{{queue = "{stops_first}"}}]')
    # The next copy of the counter is not due for several seconds after this run.
    lake.finished(lake.start_run(name))
    lake.change(name, "pause")
    snapshot, before = lake.server.base_backup(), counter()
    send(lake, "queue", stops_first, 1)
    if stops_first == "postgres":
        lake.until(lambda: send(lake, "queue", stops_first, 1) or counter() > before + 2)
        lake.server.kill()
    lake.platform.stop()
    lake.server.destroy()
    snapshot.rename(lake.server.data)
    lake.server.start()
    lake.restart()
    lake.until(lambda: "Postgres was restored" in incomplete(lake, name))


@pytest.mark.long
def test_a_copy_of_the_files_and_a_new_database_are_noticed_but_a_restart_is_not(lake):
    def restart_and_count():
        lake.platform.stop()
        before = int(lake.postgres("SELECT counter FROM continuity"))
        lake.restart()
        path = f"**/_nilas/continuity/{lake.postgres('TABLE registry')}.json"
        lake.until(lambda: any(json.loads(it.read_text())["counter"] > before for it in lake.data.glob(path)))
        return before

    name = runs.deploy(lake, shell(""), 'trigger = [{webhook = "HOOK"}]')
    before = restart_and_count()
    assert not incomplete(lake, name)
    lake.postgres(f"UPDATE continuity SET counter = {before - 1}")
    lake.restart()
    lake.until(lambda: "Postgres was restored" in incomplete(lake, name))
    lake.replace_postgres(None)
    lake.change(name, "resume")
    assert "Postgres was lost" in incomplete(lake, name)
