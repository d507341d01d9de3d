"""Outputs as deployments use them: their modes in both SDKs, retries after a fix, and intervals that run again."""

import os
import pathlib
import re
import sys

import pyarrow
import pytest

from lakehouse import runs, sdk
from lakehouse.cluster import wait_until
from lakehouse.query import QueryFailed
from lakehouse.recorder import REPOSITORY
from lakehouse.runs import output, python, run_once, shell
from lakehouse.workers import Workers

MERGE = 'mode = "merge"\nkey = ["id"]\n'
# These schedules do not fire during a test.
DAILY = 'trigger = [{cron = "0 0 29,30,31 3 *", timezone = "Europe/Berlin", start = 2100-01-01}]\n'


@pytest.fixture(scope="module")
def workers(tmp_path_factory):
    with Workers(tmp_path_factory.mktemp("outputs"), {"platform.sandbox": "off"}) as started:
        yield started


def backfill(workers, name, *flags):
    """Runs two days, of which the second has 23 hours, and returns what the command printed."""
    done = workers.nilas("backfill", name, "--from=2025-03-29", "--to=2025-03-31", *flags)
    assert {workers.finished(run["id"])["error"] for run in workers.runs(name)} == {None}
    return done.stdout + done.stderr


def test_a_failed_run_commits_no_output_so_its_fix_stores_every_row(workers):
    settings = output("split.clean", "clean") + output("split.rejected", "rejected")
    workers.deploy_script("split", r'cd "$NILAS_OUTPUT"; printf "id\n1" >clean.csv; printf "id\n2x" >rejected.csv', settings)
    run = workers.finished(workers.start_run("split"))
    assert "split.rejected" in run["error"] and workers.sql("SELECT id FROM split.clean") == []
    workers.deploy_script("split", r'printf "id\n1\n2" >"$NILAS_OUTPUT/clean.csv"', settings)
    workers.call("POST", f"/v1/runs/{run['id']}/retry")
    assert workers.finished(run["id"])["state"] == "succeeded"
    assert workers.sql("SELECT id FROM split.clean ORDER BY id") == [[1], [2]]


@pytest.mark.parametrize(
    ("ending", "code"),
    [
        ("py", "def worker(ctx):\n for call, *rows in ctx.data: getattr(ctx.outputs['rows'], call)(*rows)"),
        ("mjs", "export const worker = (ctx) => ctx.data.forEach(([call, ...rows]) => ctx.outputs.rows[call](...rows))"),
    ],
)
def test_both_sdks_merge_delete_and_clear(workers, ending, code):
    def after(*calls):
        runs.finished(workers, workers.start_run(ending, calls)).printed()
        return workers.sql(f"SELECT * FROM merged.{ending} ORDER BY id")

    sdk.deploy(workers, f"{ending}.{ending}", code, output(f"merged.{ending}") + MERGE)
    workers.sql(f"INSERT INTO merged.{ending} VALUES (1, 'a'), (2, 'b'), (2, 'twice'), (3, 'c')")
    deleted = [{"id": 1, "_change_type": "insert"}, {"id": 2}]
    assert after(["delete", deleted], ["append", {"id": 2, "name": "new"}]) == [[2, "new"], [3, "c"]]
    assert after(["append", {"id": 4}], ["clear"], ["append", {"id": 5}]) == [[5, None]]


def test_each_arrow_page_keeps_its_own_fields_and_types(workers):
    body = """
        import pyarrow
        rows = ctx.outputs["rows"]
        for id, price, place in [(1, None, {"city": "a"}), (2, 2, {"zip": "b"}), (3, 2.5, None), (4, None, None)]:
            rows.append(pyarrow.Table.from_pylist([{"id": id, "price": price, "place": place}]))
        rows.append([{"id": 5, "place": {"city": float("nan")}}, {"id": 6}])
        rows.delete(pyarrow.table({"id": [4, 6]}))
    """
    packages = os.pathsep.join(map(str, [sdk.PYTHON, pathlib.Path(pyarrow.__file__).parents[1]]))
    files = shell(f"PYTHONPATH='{packages}' exec '{sys.executable}' -B -m nilas worker.py") | python(body)
    columns = '["id bigint", "price double", "place struct<city varchar, zip varchar>"]'
    run_once(workers, files, f'[output.rows]\ntable = "pages.shops"\ncolumns = {columns}\n{MERGE}').printed()
    expected = [[1, None, "a", None], [2, 2, None, "b"], [3, 2.5, None, None], [5, None, None, None]]
    assert workers.sql("SELECT id, price, place.city, place.zip FROM pages.shops ORDER BY id") == expected


def test_a_deploy_partitions_and_extends_a_table_that_a_run_then_replaces(workers):
    workers.sql("CREATE SCHEMA wide")
    workers.sql("CREATE TABLE wide.t AS SELECT 1 AS id")
    settings = output("wide.t") + 'mode = "replace"\nnew_columns = true\npartition_by = ["bucket(4, id)", "name"]'
    runs.deploy(workers, shell(""), settings)
    run_once(workers, python("ctx.outputs['rows'].append({'id': 2, 'extra': True})"), settings).printed()
    assert workers.sql("SELECT * FROM wide.t") == [[2, None, True]]
    assert "PARTITIONED BY (bucket(4, " in workers.sql("SHOW CREATE TABLE wide.t")[0][-1]


def test_a_deploy_refuses_outputs_that_cannot_work(workers):
    for settings, error in [
        ('mode = "merge"', "need each other"),
        ('interval_column = "id"', "need each other"),
        ('mode = "merge"\nkey = ["absent"]', "no column absent"),
        ('mode = "replace_interval"\ninterval_column = "name"', "date or a timestamp"),
        ('partition_by = ["day(id"]', "a list of fields"),
        ('partition_by = ["absent"]', "absent"),
        (MERGE + output("refused.t", "other"), "share a table"),
    ]:
        with pytest.raises(QueryFailed, match=error):
            workers.deploy_script("refused", "", output("refused.t") + settings)
    assert workers.call("GET", "/catalog/v1/namespaces/refused/tables")["identifiers"] == []


@pytest.mark.long
def test_redone_intervals_replace_their_rows_and_the_contracts_worker_follows(workers):
    def deploy(sign):
        body = f"day = ctx.interval_start.day + 1; ctx.outputs['rows'].append(dict(id={sign}day, day=f'2025-03-{{day}}'))"
        settings = '[output.rows]\ntable = "shop.orders"\ncolumns = ["id bigint", "day date"]\nmode = "replace_interval"\ninterval_column = "day"'
        sdk.deploy(workers, "daily.py", python(body)["worker.py"], DAILY + settings)

    def wait_for(ids):
        wait_until(lambda: workers.sql("SELECT id FROM reports.orders ORDER BY id") == ids, lambda: workers.runs("copy"))

    deploy("-")
    backfill(workers, "daily")
    record, code = re.findall(r"(?s)```\w+\n(.*?)```", (REPOSITORY / "docs/workers/contract.md").read_text())
    workers.deploy(record + "new_columns = true", {"worker.py": code})
    workers.deploy_script("report", settings=DAILY + 'grants.read = ["shop.orders"]')
    wait_for([[-30], [-29]])
    backfill(workers, "report")
    deploy("")
    command = "nilas backfill report --from 2025-03-28T23:00:00Z --to 2025-03-30T22:00:00Z --redo"
    assert backfill(workers, "daily", "--redo").strip().endswith(command)
    wait_for([[29], [30]])
    assert "0 queued" in backfill(workers, "daily")
    workers.sql("CREATE OR REPLACE TABLE shop.orders AS SELECT 7 AS id")
    wait_for([[7]])


def test_an_appending_worker_runs_again_only_into_a_new_table_or_by_force(workers):
    def deploy():
        workers.deploy_script("adding", r'printf "id\n1" >"$NILAS_OUTPUT/rows.csv"', DAILY + output("adding.t"))

    deploy()
    backfill(workers, "adding")
    with pytest.raises(QueryFailed, match="a second time"):
        workers.call("POST", "/v1/deployments/adding/backfill", {"from": "2025-03-29", "to": "2025-03-31", "redo": True})
    workers.sql("DROP TABLE adding.t")
    deploy()
    assert "2 queued" in backfill(workers, "adding")
    assert "0 queued" in backfill(workers, "adding", "--force")
    workers.sql("DELETE FROM adding.t")
    backfill(workers, "adding", "--redo", "--force")
    assert workers.sql("SELECT count(*) FROM adding.t") == [[2]]


@pytest.mark.parametrize(
    "files",
    [
        python("ctx.client.emit('found', ctx.env['NILAS_ATTEMPT']); exit(1)"),
        {"w.mjs": "export async function worker(ctx) { await ctx.client.emit('found', ctx.env.NILAS_ATTEMPT); process.exit(1) }"},
    ],
)
def test_a_retry_that_emits_another_event_fails_for_good(workers, files):
    workers.deploy_script("listener", settings='trigger = [{event = "found"}]')
    run = run_once(workers, files)
    workers.call("POST", f"/v1/runs/{run.id}/retry")
    assert re.search("code 65: .*another found event", workers.finished(run.id)["error"])


@pytest.mark.long
@pytest.mark.parametrize(("name", "mode"), [("replacing", 'mode = "replace"'), ("merging", MERGE)])
def test_a_newer_interval_runs_again_after_an_old_one(workers, name, mode):
    workers.deploy_script(name, settings="concurrency = 2\n" + DAILY + output(f"newest.{name}") + mode)
    backfill(workers, name)
    workers.call("POST", f"/v1/deployments/{name}/backfill", {"from": "2025-03-29", "to": "2025-03-30", "redo": True})
    finished = sorted((workers.finished(run["id"]) for run in workers.runs(name)), key=lambda run: run["started_at"])
    assert [run["interval_start"][:10] for run in finished] == ["2025-03-28", "2025-03-29"] * 2


@pytest.mark.long
def test_a_redo_names_the_direct_readers(workers):
    for name, read in [("top", []), ("middle", ["steps.top"]), ("bottom", ["steps.middle"])]:
        workers.deploy_script(name, settings=f"{DAILY}follow_redo = true\ngrants.read = {read}\n" + output(f"steps.{name}") + MERGE)
    assert "follow: middle." in backfill(workers, "top", "--redo")


def test_a_view_needs_a_grant_and_so_do_its_tables(workers):
    for statement in ["SCHEMA viewed", "TABLE viewed.t AS SELECT 7 AS id", "VIEW viewed.v AS SELECT id FROM t"]:
        workers.sql(f"CREATE {statement}")
    code = python("print(ctx.client.sql('SELECT id FROM viewed.v')[0]['id'])")
    assert run_once(workers, code, 'grants.read = ["viewed.v", "viewed.t"]').printed() == ["7"]
    assert "do not cover the table" in str(run_once(workers, code, 'grants.read = ["viewed.v"]'))
    with pytest.raises(QueryFailed, match="is a view"):
        runs.deploy(workers, code, 'grants.write = ["viewed.v"]')
