"""A schedule's position: its holes are filled or marked, it belongs to its tables, and commits make its intervals stale."""

import datetime
import json
import re

import pytest

from lakehouse import marks, runs, sdk
from lakehouse.pipeline import pipelines
from lakehouse.query import QueryFailed
from lakehouse.runs import output, shell
from test_worker_gaps import DAILY, MERGE, ONE_ROW, backfill, incomplete, states
from test_worker_scheduler import daily, day

# One row with the start of the run's interval.
START_ROW = r"""start=$(grep -o '"interval_start":"[^"]*' "$NILAS_TRIGGER" | cut -d'"' -f4)
printf 'id,since\n1,%s' "$start" >"$NILAS_OUTPUT/rows.csv" """
MODES = {
    "append": "",
    "replace": 'mode = "replace"\n',
    "merge": MERGE,
    "replace_interval": 'mode = "replace_interval"\ninterval_column = "since"\n',
}


@pytest.fixture(scope="module")
def lake(tmp_path_factory):
    with pipelines(tmp_path_factory.mktemp("intervals")) as lake:
        yield lake


def deploy(lake, name, mode="append", settings=DAILY, script=START_ROW):
    section = f'[output.rows]\ntable = "shop.{name}"\ncolumns = ["id bigint", "since timestamptz"]\n{MODES[mode]}'
    return lake.deploy_script(name, script, settings + section)


def settle(lake, *names):
    """Waits until the workers' ticks, checks and runs are done. It ends the checks' wait for further commits."""
    chosen = f"deployment = ANY ('{{{','.join(names)}}}')"
    is_idle = f"""SELECT NOT EXISTS (SELECT FROM schedule_checks WHERE {chosen})
        AND NOT EXISTS (SELECT FROM jobs WHERE {chosen} AND finished_at IS NULL)
        AND NOT EXISTS (SELECT FROM schedules WHERE {chosen} AND due_at <= now() AND state = 'active')"""

    def holds():
        lake.postgres("UPDATE schedule_checks SET deadline = now(); NOTIFY nilas, 'schedule checks'")
        return lake.postgres(is_idle) == "t"

    lake.until(holds)


def grid(lake, name, query=""):
    return [it["state"] for it in lake.call("GET", f"/v1/deployments/{name}/intervals{query}")["intervals"]]


def await_grid(lake, name, expected):
    lake.until(lambda: settle(lake, name) or grid(lake, name) == expected)


def starts(lake, table):
    return [row[0] for row in lake.sql(f"SELECT since FROM shop.{table} ORDER BY 1")]


def march(*days):
    return [f"2025-03-0{it}T00:00:00Z" for it in days]


def repair(lake, name):
    """Runs the first command of the worker's mark, as a shell would."""
    marks.repair(lake, incomplete(lake, name), "since")
    settle(lake, name)


def miss_days(lake, name, count):
    lake.postgres(f"""UPDATE schedules SET interval_start = '{day(-count)}', interval_end = '{day(1 - count)}', due_at = '{day(1 - count)}',
        has_run = true WHERE deployment = '{name}'; NOTIFY nilas, 'schedules'""")


@pytest.mark.sample("append-outage")
@pytest.mark.parametrize(
    ("mode", "cause"),
    [*((it, "outage") for it in MODES), ("append", "pause"), pytest.param("replace_interval", "pause", marks=pytest.mark.long)],
)
def test_missed_intervals_are_run_or_marked_unless_the_worker_only_replaces(lake, mode, cause):
    name = f"{cause}_{mode}"
    deploy(lake, name, mode, daily("none", 0))
    if cause == "pause":
        lake.change(name, "pause")
    miss_days(lake, name, 2)
    lake.change(name, "resume")
    settle(lake, name)
    assert grid(lake, name) == ["missing" if mode in ("append", "replace") else "done"] * 2
    assert bool(incomplete(lake, name)) == (mode == "append")
    if mode == "append":
        repair(lake, name)
    assert starts(lake, name) == {"replace": [], "merge": [day(-1)]}.get(mode, [day(-2), day(-1)]) and not incomplete(lake, name)


def test_the_command_for_a_hole_works_after_the_expression_has_changed(lake):
    deploy(lake, "changed", settings=daily("none", 0))
    miss_days(lake, "changed", 1)
    settle(lake, "changed")
    deploy(lake, "changed", settings=daily("none", -9, hours=1))
    repair(lake, "changed")
    lake.postgres("UPDATE schedules SET interval_end = now(), due_at = now() WHERE deployment = 'changed'; NOTIFY nilas, 'schedules'")
    settle(lake, "changed")
    # The open interval began under the old expression, and leaves out the hour that the backfill has run.
    assert starts(lake, "changed") == [day(-1), day(-1, 1), day(0, 1)] and not incomplete(lake, "changed")


def test_a_million_missed_intervals_take_one_range_and_can_be_given_up(lake):
    deploy(lake, "million", settings='trigger = [{cron = "* * * * *"}]\n')
    lake.change("million", "pause")
    lake.postgres("""UPDATE schedules SET interval_start = interval_start - interval '700 days', interval_end = interval_end - interval '700 days'
        WHERE deployment = 'million'""")
    for action in ("resume", "pause"):
        lake.change("million", action)
    first, last = map(datetime.datetime.fromisoformat, re.search(r"--from (\S+) --to (\S+)`", incomplete(lake, "million")).groups())
    assert last - first == datetime.timedelta(minutes=10_000)
    listed = lake.call("GET", "/v1/deployments/million/intervals")
    assert (len(listed["intervals"]), listed["earlier"]) == (500, True)
    assert lake.postgres("SELECT jsonb_array_length(position -> 'wanted') FROM schedules WHERE deployment = 'million'") == "1"
    assert lake.change("million", "skip")["dismissed"] == 1 and not incomplete(lake, "million")
    lake.change("million", "undeploy")


def test_parallel_runs_add_their_intervals_to_the_table_and_a_new_table_has_none(lake):
    deploy(lake, "rebuilt", settings="concurrency = 3\n" + DAILY)
    backfill(lake, "rebuilt", 1, 3)
    assert [run["attempt"] for run in sdk.finished_runs(lake, "rebuilt", 3)] == [1] * 3
    [(start, end)] = json.loads(lake.metadata("shop.rebuilt")["properties"]["nilas.intervals.rebuilt"])
    assert end - start == 3 * 86_400 * 10**6
    lake.sql("DROP TABLE shop.rebuilt")
    deploy(lake, "rebuilt")
    await_grid(lake, "rebuilt", ["missing"] * 3)
    repair(lake, "rebuilt")
    assert starts(lake, "rebuilt") == march(1, 2, 3) and backfill(lake, "rebuilt", 1, 3)["skipped"] == 3


def test_a_worker_that_only_replaces_is_marked_while_its_new_table_is_empty(lake):
    deploy(lake, "emptied", "replace")
    backfill(lake, "emptied", 1, 2)
    settle(lake, "emptied")
    lake.sql("DROP TABLE shop.emptied")
    deploy(lake, "emptied", "replace")
    settle(lake, "emptied")
    repair(lake, "emptied")
    assert starts(lake, "emptied") == march(2) and not incomplete(lake, "emptied")


def test_a_redo_that_fails_keeps_the_rows_of_its_interval(lake):
    deploy(lake, "kept", "replace_interval")
    backfill(lake, "kept", 1, 1)
    settle(lake, "kept")
    deploy(lake, "kept", "replace_interval", script="exit 65")
    backfill(lake, "kept", 1, 1, redo=True)
    await_grid(lake, "kept", ["failed"])
    assert starts(lake, "kept") == march(1) and "nilas retry kept" in incomplete(lake, "kept")


def test_a_waiting_backfill_survives_a_deploy_with_another_schedule(lake):
    deploy(lake, "moved")
    lake.change("moved", "pause")
    backfill(lake, "moved", 1, 2)
    deploy(lake, "moved", settings=DAILY.replace("@daily", "@hourly"))
    lake.change("moved", "resume")
    settle(lake, "moved")
    assert starts(lake, "moved") == march(1, 2) and not incomplete(lake, "moved")


def test_an_earlier_start_marks_the_new_intervals_and_repeats_no_other(lake):
    for start in (-1, -3):
        deploy(lake, "earlier", settings=daily("parallel", start))
        settle(lake, "earlier")
    assert grid(lake, "earlier") == ["missing", "missing", "done"]
    repair(lake, "earlier")
    assert starts(lake, "earlier") == [day(-3), day(-2), day(-1)] and not incomplete(lake, "earlier")


def test_a_run_whose_table_is_created_again_meanwhile_claims_no_other_interval(lake, tmp_path):
    script = f"grep -q 03-03T \"$NILAS_TRIGGER\" && until [ -e {tmp_path}/gate ]; do touch {tmp_path}/began; sleep 0.05; done\n{START_ROW}"
    deploy(lake, "swapped", script=script)
    backfill(lake, "swapped", 1, 2)
    lake.until((tmp_path / "began").exists)
    lake.sql("DROP TABLE shop.swapped")
    lake.sql("CREATE TABLE shop.swapped (id bigint, since timestamptz)")
    (tmp_path / "gate").touch()
    settle(lake, "swapped")
    assert grid(lake, "swapped")[0] == "missing"
    backfill(lake, "swapped", 1, 2)
    settle(lake, "swapped")
    assert starts(lake, "swapped") == march(1, 2) and not incomplete(lake, "swapped")


def test_one_new_table_of_two_makes_the_intervals_stale(lake):
    settings = DAILY + output("shop.second", "second")
    deploy(lake, "first", settings=settings)
    backfill(lake, "first", 1, 1)
    settle(lake, "first")
    lake.sql("DROP TABLE shop.second")
    deploy(lake, "first", settings=settings)
    await_grid(lake, "first", ["stale"])
    assert backfill(lake, "first", 1, 1)["skipped"] == 1
    assert "have added to shop.first, shop.second" in incomplete(lake, "first")
    lake.sql("DELETE FROM shop.first")
    lake.nilas(*marks.repair_command(incomplete(lake, "first")))
    await_grid(lake, "first", ["done"])
    assert starts(lake, "first") == march(1) and not incomplete(lake, "first")


@pytest.mark.sample("append")
@pytest.mark.parametrize("mode", MODES)
def test_rows_of_an_output_that_are_changed_by_hand_or_lose_a_column_are_stale(lake, mode):
    name, (column, type) = f"edited_{mode}", ("since", "timestamptz") if mode == "merge" else ("id", "bigint")
    deploy(lake, name, mode)
    backfill(lake, name, 1, 2)
    settle(lake, name)
    rows = lake.sql(f"SELECT id, since FROM shop.{name} ORDER BY since")
    for statements, expected in [
        (["UPDATE {} SET since = '2025-03-02T07:00:00Z' WHERE since > '2025-03-01T12:00:00Z'"], ["stale" if mode == "merge" else "done", "stale"]),
        ([f"ALTER TABLE {{}} DROP COLUMN {column}", f"ALTER TABLE {{}} ADD COLUMN {column} {type}"], ["done" if mode == "replace" else "stale", "stale"]),
    ]:
        for statement in statements:
            lake.sql(statement.format(f"shop.{name}"))
        await_grid(lake, name, expected)
        assert "running total" not in incomplete(lake, name)
        repair(lake, name)
        assert lake.sql(f"SELECT id, since FROM shop.{name} ORDER BY since") == rows and not incomplete(lake, name)


@pytest.mark.sample("expired")
@pytest.mark.parametrize("edit", ["expired", "replaced"])
def test_an_edit_that_leaves_no_snapshot_of_a_delete_is_not_missed(lake, edit):
    name, settings = f"unseen_{edit}", DAILY + "follow_redo = true\n"
    table = f"shop.{name}"
    deploy(lake, name, "replace_interval", settings)
    backfill(lake, name, 1, 2)
    settle(lake, name)
    lake.sql(f"OPTIMIZE TABLE {table}")
    lake.expire_history(table)
    await_grid(lake, name, ["done"] * 2)
    lake.change(name, "undeploy")
    if edit == "replaced":
        lake.sql(f"CREATE OR REPLACE TABLE {table} AS SELECT * FROM {table} WHERE day(since) = 2")
    else:
        lake.sql(f"DELETE FROM {table} WHERE day(since) = 1")
        lake.sql(f"INSERT INTO {table} VALUES (7, TIMESTAMPTZ '2025-03-02T07:00:00Z')")
        lake.expire_history(table)
    deploy(lake, name, "replace_interval", settings)
    if edit == "expired":
        await_grid(lake, name, ["stale"] * 2)
        assert "expired before" in incomplete(lake, name) and len(lake.runs(name)) == 2
        repair(lake, name)
    lake.until(lambda: settle(lake, name) or starts(lake, name) == march(1, 2))
    assert not incomplete(lake, name)


@pytest.mark.sample("no_column")
@pytest.mark.parametrize("since", [None, "null", '"1999-01-01T00:00:00Z"'], ids=["no_column", "null", "outside"])
def test_deleting_an_appended_row_whose_interval_is_unknown_makes_all_stale(lake, since, request):
    name = f"unplaced_{request.node.callspec.id}"
    columns, row = (["id bigint", "since timestamptz"], f'{{"id": 1, "since": {since}}}') if since else (["id bigint"], '{"id": 1}')
    lake.deploy_script(name, f"echo '{row}' > $NILAS_OUTPUT/rows.jsonl", f'{DAILY}[output.rows]\ntable = "shop.{name}"\ncolumns = {columns}\n')
    backfill(lake, name, 1, 2)
    await_grid(lake, name, ["done"] * 2)
    lake.sql(f"DELETE FROM shop.{name} WHERE id = 1")
    await_grid(lake, name, ["stale"] * 2)
    lake.sql(f"INSERT INTO shop.{name} (id) VALUES (2)")
    lake.sql(f"DELETE FROM shop.{name} WHERE id = 2")
    lake.change(name, "skip")
    await_grid(lake, name, ["done"] * 2)


def test_rows_can_be_deleted_from_an_output_for_good_by_a_worker_or_with_time_columns(lake):
    deploy(lake, "pruned", "replace_interval")
    backfill(lake, "pruned", 1, 3)
    settle(lake, "pruned")
    pruner = runs.deploy(lake, runs.python("ctx.client.sql('DELETE FROM shop.pruned WHERE day(since) = 1')"), 'grants.write = ["shop.pruned"]')
    assert lake.finished(lake.start_run(pruner))["state"] == "succeeded"
    assert backfill(lake, "pruned", 1, 3)["skipped"] == 3
    deploy(lake, "pruned", "replace_interval", DAILY + 'time_columns = {"shop.pruned" = false}\n')
    lake.sql("DELETE FROM shop.pruned WHERE day(since) = 2")
    # A backfill looks at the outputs first.
    assert backfill(lake, "pruned", 1, 3)["skipped"] == 3
    assert starts(lake, "pruned") == march(3) and grid(lake, "pruned") == ["done"] * 3


def test_a_cancelled_run_marks_its_worker_but_an_undeployed_one_returns_under_a_new_name(lake):
    deploy(lake, "before")
    lake.change("before", "pause")
    backfill(lake, "before", 1, 2)
    lake.call("POST", f"/v1/runs/{lake.runs('before')[0]['id']}/cancel")
    lake.change("before", "undeploy")
    lake.deploy_script("after", START_ROW, DAILY + '[output.rows]\ntable = "shop.before"')
    await_grid(lake, "after", ["missing", "done"])
    repair(lake, "after")
    assert starts(lake, "before") == march(1, 2) and backfill(lake, "after", 1, 2)["skipped"] == 2 and not incomplete(lake, "after")


def test_the_retry_of_an_old_merge_runs_the_later_intervals_again(lake):
    deploy(lake, "retried", "merge", script=f'grep -q 03-01T "$NILAS_TRIGGER" && [ $NILAS_ATTEMPT = 1 ] && exit 65\n{START_ROW}')
    backfill(lake, "retried", 1, 2)
    await_grid(lake, "retried", ["failed", "done"])
    listed = lake.call("GET", "/v1/deployments/retried/intervals?from=2025-03-01&to=2025-03-02")
    assert listed == {"earlier": False, "intervals": [{"start": march(1)[0], "end": march(2)[0], "state": "failed", "run": lake.runs("retried")[0]["id"]}]}
    repair(lake, "retried")
    assert grid(lake, "retried") == ["done"] * 2 and starts(lake, "retried") == march(2) and len(lake.runs("retried")) == 3


def test_a_table_without_a_time_column_is_followed_by_the_intervals_of_its_writer(lake):
    writer = runs.deploy(lake, shell(ONE_ROW), DAILY + output("shop.timeless"))
    [warning] = deploy(lake, "untimed", settings=DAILY + 'grants.read = ["shop.timeless"]\n')["warnings"]
    assert "shop.timeless has no single time column" in warning
    backfill(lake, "untimed", 1, 2)
    settle(lake, "untimed")
    lake.sql("INSERT INTO shop.timeless (id) VALUES (7)")
    backfill(lake, writer, 2, 2)
    await_grid(lake, "untimed", ["done", "stale"])
    assert lake.change("untimed", "skip")["dismissed"] == 1 and grid(lake, "untimed") == ["done"] * 2


def test_time_columns_chooses_a_column_or_ignores_a_table(lake):
    lake.sql("CREATE TABLE shop.parcels (sent date, arrived date)")
    lake.sql("CREATE TABLE shop.customers (joined date)")
    reading = DAILY + 'grants.read = ["shop.parcels", "shop.customers"]\n'
    for columns, error in [('"shop.parcels" = "weight"', "no date or timestamp"), ('"shop.other" = false', "not in grants.read"), ('"shop.parcels" = true', "or false")]:
        with pytest.raises(QueryFailed, match=error):
            deploy(lake, "chosen", settings=f"{reading}time_columns = {{{columns}}}\n")
    assert not deploy(lake, "chosen", settings=reading + 'time_columns = {"lake.shop.parcels" = "arrived", "shop.customers" = false}\n').get("warnings")
    backfill(lake, "chosen", 1, 2)
    settle(lake, "chosen")
    lake.sql("INSERT INTO shop.customers VALUES ('2025-03-01')")
    lake.sql("INSERT INTO shop.parcels VALUES ('2025-03-01', '2025-03-02')")
    await_grid(lake, "chosen", ["done", "stale"])
    lake.sql("ALTER TABLE shop.parcels RENAME COLUMN arrived TO delivered")
    lake.until(lambda: "correct time_columns" in incomplete(lake, "chosen"))
    lake.change("chosen", "undeploy")


def test_a_commit_that_is_rolled_back_before_a_check_and_a_replaced_column_make_intervals_stale(lake):
    lake.sql("CREATE TABLE shop.brief AS SELECT DATE '2025-03-01' AS day, 1 AS cups")
    first = lake.metadata("shop.brief")["current-snapshot-id"]
    deploy(lake, "briefly", settings=DAILY + 'grants.read = ["shop.brief"]\n')
    backfill(lake, "briefly", 1, 2)
    settle(lake, "briefly")
    lake.change("briefly", "undeploy")
    lake.sql("INSERT INTO shop.brief VALUES ('2025-03-02', 1)")
    lake.sql(f"ALTER TABLE shop.brief ROLLBACK TO VERSION {first}")
    lake.call("POST", "/v1/deployments/briefly/rollback", {"revision": 1})
    await_grid(lake, "briefly", ["done", "stale"])
    lake.sql("ALTER TABLE shop.brief DROP COLUMN cups")
    lake.sql("ALTER TABLE shop.brief ADD COLUMN cups bigint")
    await_grid(lake, "briefly", ["stale"] * 2)


def test_workers_that_read_each_other_are_marked_instead_of_running_without_end(lake):
    lake.sql("CREATE TABLE shop.pong (id bigint, since timestamptz)")
    for name, other in [("ping", "pong"), ("pong", "ping")]:
        deploy(lake, name, "replace_interval", f'{DAILY}follow_redo = true\ngrants.read = ["shop.{other}"]\n')
        backfill(lake, name, 1, 1)
        settle(lake, name)
    await_grid(lake, "ping", ["stale"])
    assert "--redo" in incomplete(lake, "ping") and len(lake.runs("ping")) == len(lake.runs("pong")) == 1


def test_only_a_reader_that_cannot_follow_starts_after_its_tick(lake):
    lake.sql("CREATE TABLE shop.ticked (day date)")
    for name, follows in [("delayed", "false"), ("prompt", "true")]:
        deploy(lake, name, "merge", f'trigger = [{{cron = "@yearly", catchup = "parallel"}}]\nfollow_redo = {follows}\ngrants.read = ["shop.ticked"]\n')
        lake.postgres(f"UPDATE schedules SET interval_end = now(), due_at = now() WHERE deployment = '{name}'; NOTIFY nilas, 'schedules'")
    assert states(lake, "prompt", 1) == ["succeeded"]
    assert lake.postgres("SELECT run_at - interval_end FROM jobs WHERE deployment = 'delayed'") == "00:01:00"
    lake.change("delayed", "undeploy")


def test_a_schedule_that_a_cancelled_run_blocks_is_shown(lake, tmp_path):
    name = runs.deploy(lake, shell(f"until [ -e {tmp_path}/gate ]; do sleep 0.05; done"), daily("sequential", -1))
    lake.until(lambda: lake.runs(name))
    [run] = lake.runs(name)
    lake.call("POST", f"/v1/runs/{run['id']}/cancel")
    assert f"use `nilas retry {run['id']}`" in incomplete(lake, name)
    (tmp_path / "gate").touch()
    lake.call("POST", f"/v1/runs/{run['id']}/retry")
    assert not incomplete(lake, name)


@pytest.mark.sample("restore")
@pytest.mark.parametrize("fault", ["restore", "loss"])
def test_the_table_says_which_intervals_it_has_when_postgres_has_forgotten(lake, fault):
    deploy(lake, fault)
    backup = lake.back_up_postgres() if fault == "restore" else None
    backfill(lake, fault, 1, 2)
    settle(lake, fault)
    lake.replace_postgres(backup)
    lake.change(fault, "resume")
    assert backfill(lake, fault, 1, 3) == {"created": 1, "retried": 0, "skipped": 2}
    settle(lake, fault)
    assert starts(lake, fault) == march(1, 2, 3)
