"""`nilas check` finds workers whose retries change the result."""

import json
import pathlib
import re
import urllib.parse
from collections.abc import Iterator, Mapping
from typing import Any

import pytest

from lakehouse import cli, runs, up
from lakehouse.cluster import wait_until
from lakehouse.process import Child
from lakehouse.runs import output, python, shell
from lakehouse.workers import Workers, archive

SETTINGS = 'grants = {read = ["shop.orders"], write = ["shop.stock"], queues = ["mail"]}\n' + output("shop.totals")


@pytest.fixture(scope="module")
def workers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Workers]:
    with Workers(tmp_path_factory.mktemp("check")) as started:
        started.sql("CREATE SCHEMA shop")
        started.sql("CREATE TABLE shop.orders AS SELECT 7 AS id")
        started.sql("CREATE TABLE shop.stock (id bigint NOT NULL) PARTITIONED BY (id)")
        yield started


def check(workers: Workers, files: Mapping[str, str], settings: str = SETTINGS, **parameters: object) -> dict[str, Any]:
    """The report of a check, which must leave no trace."""

    def table_files() -> set[pathlib.Path]:
        return {it for name in ("stock", "totals") for it in workers.data.glob(f"lake/nilas/tables/*/*{name}-*/*/*")}

    before = table_files()
    query = urllib.parse.urlencode({name: json.dumps(value) for name, value in parameters.items()})
    report = workers.call("POST", f"/v1/check?{query}", archive(runs.record(files, settings), files))
    assert before and table_files() == before
    assert "nilas_check" not in str([report, workers.call("GET", "/catalog/v1/namespaces")])
    return report


def problem(report: Mapping[str, Any]) -> str:
    assert not report["passed"]
    return f"{report['steps'][-1]['name']}: {report['steps'][-1]['problems'][0]}"


def test_a_sound_worker_is_killed_around_each_commit_and_passes(workers: Workers) -> None:
    body = """
        client = ctx.client
        client.sql("INSERT INTO Shop.Stock SELECT id + $1 FROM shop.orders", [ctx.interval_end.minute])
        client.queue("mail").send(["sent"])
        client.emit("done")
        rows = client.sql("SELECT stock.id, 'shop.stock' AS name FROM lake.shop.stock")
        assert rows == [{"id": 12, "name": "shop.stock"}], rows
        ctx.outputs["rows"].append(rows)
    """
    report = check(workers, python(body), SETTINGS + '[[trigger]]\ncron = "5 * * * *"')
    assert (report["passed"], report["runs"]) == (True, 10), report
    kills = [f"killed {when} commit {number}" for number in (1, 2) for when in ("before", "after")]
    assert [step["name"] for step in report["steps"]] == ["first run", "second run", *kills]


@pytest.mark.sample("unstable rows")
@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("ctx.outputs['rows'].append({'id': 1, 'extra': 2})", r"first run: .*shop\.totals.*extra"),
        ("ctx.client.table('shop.stock').append([{'id': None}])", "first run: .*the table requires one"),
        ("ctx.outputs['rows'].append({'name': os.urandom(8).hex()})", "second run: the rows of shop.totals differ"),
        (
            "ctx.outputs['rows'].append({'id': 1} if os.environ['NILAS_ATTEMPT'] == '1' else {'id': 1, 'name': None})",
            "killed before commit 1: the output for shop.totals has the columns",
        ),
        (
            "ctx.client.table('shop.stock').append([{'id': 1}], key=os.urandom(8).hex())",
            r"killed after commit 1: .*shop\.stock.*1 then, 2 now; \[1\] is new",
        ),
        (
            "if not ctx.client.state.get('seen'): ctx.client.state.set('seen', 1); ctx.outputs['rows'].append({'id': 1})",
            r"killed before commit 1: .*\[1,null\] is missing",
        ),
        ("ctx.client.sql('INSERT INTO shop . stock VALUES (1)')", "first run: .*shop.stock"),
    ],
    ids=["unknown column", "null", "unstable rows", "drifting schema", "unstable key", "early watermark", "real table"],
)
def test_a_fault_is_reported(workers: Workers, body: str, expected: str) -> None:
    assert re.match(expected, problem(check(workers, python(body))), re.IGNORECASE)


def test_rows_that_are_replaced_unsafely_are_reported(workers: Workers) -> None:
    files = python("ctx.client.sql('DELETE FROM shop.totals'); ctx.outputs['rows'].append({'id': 1})")
    [step] = check(workers, files, "concurrency = 2\n" + output("shop.totals") + 'mode = "merge"\nkey = ["id"]')["steps"]
    [refill] = step["problems"]
    assert "deletes rows of shop.totals and then adds" in refill


def test_events_that_change_their_positions_are_reported(workers: Workers) -> None:
    body = """
        for name in "ab":
            if not ctx.client.state.get(name):
                ctx.client.emit("found", name)
                ctx.client.state.set(name, 1)
    """
    assert re.match("killed between two sends: .*another event", problem(check(workers, python(body), "")))


@pytest.mark.long
@pytest.mark.parametrize("condition", ["True", pytest.param("row['_change_type'] == 'insert'", marks=pytest.mark.long)])
def test_deleted_rows_must_not_be_appended_like_new_ones(workers: Workers, condition: str) -> None:
    workers.sql("CREATE TABLE IF NOT EXISTS shop.changing AS SELECT 1 AS id")
    workers.sql("UPDATE shop.changing SET id = id + 1")
    settings = """trigger = [{event = "org.apache.iceberg.snapshot.committed", subject = "shop.changing"}]
        grants.read = ["shop.changing"]\n"""
    files = python(f"ctx.outputs['rows'].append(dict(id=row['id']) for row in ctx.changes() if {condition})")
    report = check(workers, files, settings + output("shop.totals"))
    assert (report["steps"][-1]["name"], report["passed"]) == ("with deleted rows", condition != "True"), report


def test_the_sample_fits_the_trigger_or_is_given(workers: Workers) -> None:
    commits = 'trigger = [{event = "org.apache.iceberg.snapshot.committed", subject = "shop.orders"}]\n'
    report = check(workers, python("print(ctx.changes()[0]['id']); exit(1)"), commits + 'grants.read = ["shop.orders"]')
    assert report["log"] == ["7"]
    show = shell('cat "$NILAS_TRIGGER"; exit 1')
    assert json.loads(*check(workers, show, "", data=[2**70])["log"])["data"] == [2**70]
    assert json.loads(*check(workers, show, "", event={"type": "own"})["log"]) == {"type": "own"}


def test_an_abandoned_check_ends_its_run_and_drops_its_tables(workers: Workers, tmp_path: pathlib.Path) -> None:
    files = python("os.system('sleep 600')")
    for name, text in {"deployment.toml": runs.record(files, SETTINGS), **files}.items():
        (tmp_path / name).write_text(text)

    def is_running() -> bool:
        return "sleep" in up.descendants(workers.platform.child.pid).values()

    variables = cli.environment(workers.node.endpoint, **workers.endpoints)
    Child("nilas check", [cli.NILAS, "check", tmp_path], workers.folder / "check.log", variables, is_running).stop()
    wait_until(lambda: not is_running() and not workers.postgres("TABLE scratch_tables"), workers.platform.child.text)
    assert "nilas_check" not in str(workers.call("GET", "/catalog/v1/namespaces"))
