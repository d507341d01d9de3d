"""`nilas check` finds workers whose retries change the result, and daily maintenance keeps the keys that retries need."""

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
@pytest.mark.sample("unstable*", "drifting*", "early*", "real*")
def test_a_fault_is_reported(workers: Workers, body: str, expected: str) -> None:
    assert re.match(expected, problem(check(workers, python(body))), re.IGNORECASE)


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


def make_older(workers: Workers, table: str, days: int) -> None:
    """Registers the table again with all its times moved back."""
    namespace, name = table.split(".")
    route = f"/catalog/v1/namespaces/{namespace}"
    metadata = workers.call("GET", f"{route}/tables/{name}")["metadata"]
    for entry in metadata["snapshots"] + metadata["snapshot-log"]:
        entry["timestamp-ms"] -= days * 86_400_000
    location = f"{metadata['location']}/metadata/older.metadata.json"
    (workers.data / location.removeprefix("s3://")).write_text(json.dumps(metadata))
    workers.call("DELETE", f"{route}/tables/{name}")
    workers.call("POST", f"{route}/register", {"name": name, "metadata-location": location})


def maintain(workers: Workers) -> None:
    workers.postgres("UPDATE upkeep SET due_at = now(); NOTIFY nilas, 'upkeep'")
    wait_until(lambda: workers.postgres("SELECT due_at > now() + '2h' FROM upkeep") == "t", workers.platform.child.text)


def test_maintenance_keeps_the_keys_of_a_job_that_waits_for_days(workers: Workers) -> None:
    def counts(table: str) -> list[int]:
        return [workers.sql(f'SELECT count(*) FROM daily."{table}{part}"')[0][0] for part in ("", "$files", "$snapshots")]

    workers.sql("CREATE SCHEMA daily")
    workers.sql("CREATE TABLE daily.theirs (id bigint, name varchar)")
    script = """cd "$NILAS_OUTPUT"; echo '{"id": 1}' | tee a.jsonl b.jsonl"""
    name = runs.deploy(workers, shell(script), output("daily.ours", "a") + output("daily.theirs", "b"))
    first, _ = [workers.finished(workers.start_run(name))["id"] for _ in range(2)]
    # As if its result had been lost just before a pause of a week.
    workers.call("POST", f"/v1/deployments/{name}/pause")
    week_ago = "now() - interval '7 days'"
    workers.postgres(f"UPDATE jobs SET state = 'waiting', finished_at = NULL, first_started_at = {week_ago} WHERE id = {first}")
    make_older(workers, "daily.ours", 7)
    maintain(workers)
    assert (counts("ours"), counts("theirs")) == ([2, 1, 3], [2, 2, 2])

    workers.call("POST", f"/v1/deployments/{name}/resume")
    assert "by an earlier attempt" in runs.finished(workers, first).messages("commit")[-2]
    workers.postgres(f"UPDATE run_logs SET time = time - interval '31 days' WHERE run = {first} AND attempt = 1")
    workers.sql("CREATE SCHEMA nilas_check_0")
    workers.sql("CREATE TABLE nilas_check_0.abandoned (id bigint)")
    workers.postgres(f"INSERT INTO scratch_tables VALUES ('nilas_check_0.abandoned', {week_ago})")
    maintain(workers)
    assert counts("ours") == [2, 1, 1]
    assert {entry["attempt"] for entry in runs.entries(workers, first)} == {2}
    assert workers.sql(f"SELECT count(DISTINCT attempt) FROM nilas_sys.logs WHERE run = {first}") == [[2]]
    assert "nilas_check" not in str(workers.call("GET", "/catalog/v1/namespaces"))
