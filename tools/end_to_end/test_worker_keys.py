"""Maintenance keeps the snapshots that unfinished jobs need, and no attempt writes again when its keys cannot be found."""

import json
from collections.abc import Iterator

import pytest

from lakehouse import runs, sdk
from lakehouse.cluster import wait_until
from lakehouse.runs import output, python, shell
from lakehouse.workers import Workers


@pytest.fixture(scope="module")
def workers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Workers]:
    with Workers(tmp_path_factory.mktemp("keys"), {"platform.sandbox": "off"}) as started:
        yield started


def deploy(workers: Workers, name: str, output_name: str = "rows") -> None:
    """Each run writes one row to `keys.NAME`."""
    script = f"""echo '{{"id": 1}}' > "$NILAS_OUTPUT/{output_name}.jsonl" """
    workers.deploy_script(name, script, output(f"keys.{name}", output_name))


def run_and_lose_the_result(workers: Workers, name: str) -> int:
    """Leaves the deployment paused, with a job that has committed and waits for another attempt."""
    run = workers.finished(workers.start_run(name))["id"]
    workers.call("POST", f"/v1/deployments/{name}/pause")
    workers.postgres(f"UPDATE jobs SET state = 'waiting', finished_at = NULL WHERE id = {run}")
    return run


def resume(workers: Workers, name: str, run: int) -> runs.Run:
    workers.call("POST", f"/v1/deployments/{name}/resume")
    return runs.finished(workers, run)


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
    workers.call("POST", f"{route}/tables/{name}/nilas-adopt")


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
    # The last append was current until the compaction, so its five days have only begun.
    assert counts("ours") == [2, 1, 2]
    assert {entry["attempt"] for entry in runs.entries(workers, first)} == {2}
    assert workers.sql(f"SELECT count(DISTINCT attempt) FROM nilas_sys.logs WHERE run = {first}") == [[2]]
    assert "nilas_check" not in str(workers.call("GET", "/catalog/v1/namespaces"))


@pytest.mark.long
def test_maintenance_keeps_the_parent_of_a_commit_whose_job_waits(workers: Workers) -> None:
    deploy(workers, "weekly")
    workers.sql("INSERT INTO keys.weekly (id) VALUES (1)")
    next(sdk.connect(workers).follow("keys.weekly", after=0))
    workers.sql("ALTER TABLE keys.weekly SET TBLPROPERTIES ('history.expire.max-snapshot-age-ms' = 1)")
    settings = """trigger = [{event = "org.apache.iceberg.snapshot.committed", subject = "keys.weekly"}]
        grants.read = ["keys.weekly"]"""
    reader = runs.deploy(workers, python("print([row['id'] for row in ctx.changes()])"), settings)
    workers.call("POST", f"/v1/deployments/{reader}/pause")
    workers.sql("INSERT INTO keys.weekly (id) VALUES (2)")
    wait_until(lambda: workers.runs(reader), workers.platform.child.text)
    maintain(workers)
    assert resume(workers, reader, workers.runs(reader)[0]["id"]).printed() == ["[2]"]
    maintain(workers)
    assert workers.sql('SELECT count(*) FROM keys."weekly$snapshots"') == [[1]]


def test_an_automatic_retry_stops_if_another_vacuum_has_expired_its_keys(workers: Workers) -> None:
    deploy(workers, "expired")
    run = run_and_lose_the_result(workers, "expired")
    workers.sql("INSERT INTO keys.expired (id) VALUES (2)")
    workers.sql("ALTER TABLE keys.expired SET TBLPROPERTIES ('history.expire.max-snapshot-age-ms' = 1)")
    workers.sql("VACUUM keys.expired")
    stopped = resume(workers, "expired", run)
    assert workers.sql("SELECT id FROM keys.expired ORDER BY id") == [[1], [2]]
    assert (stopped.state, stopped.attempt) == ("failed", 2) and f"nilas retry {run} --force" in stopped.error
    workers.call("POST", f"/v1/runs/{run}/retry", {"force": True})
    assert workers.finished(run)["state"] == "succeeded"


@pytest.mark.parametrize(("output_name", "state"), [("rows", "succeeded"), ("renamed", "failed")])
def test_a_retry_relies_on_keys_that_have_outlived_their_snapshots(workers: Workers, output_name: str, state: str) -> None:
    deploy(workers, name := f"counted{output_name}")
    run = run_and_lose_the_result(workers, name)
    workers.sql(f"INSERT INTO keys.{name} (id) VALUES (2)")
    limits = "'nilas.maintenance.max-snapshots' = 1, 'nilas.maintenance.min-snapshot-age-ms' = 0"
    workers.sql(f"ALTER TABLE keys.{name} SET TBLPROPERTIES ({limits})")
    step = {"namespace": ["keys"], "may_expire": True, "may_delete": False}
    assert workers.query.request("POST", f"/v1/tables/keys.{name}/maintenance/reclaim", step).json()["snapshots"] == 1
    deploy(workers, name, output_name)
    assert resume(workers, name, run).state == state
    assert workers.sql(f"SELECT id FROM keys.{name} ORDER BY id") == [[1], [2]]


def test_a_replaced_table_keeps_its_keys(workers: Workers) -> None:
    deploy(workers, "replaced")
    run = run_and_lose_the_result(workers, "replaced")
    workers.sql("CREATE OR REPLACE TABLE keys.replaced AS SELECT * FROM keys.replaced")
    assert resume(workers, "replaced", run).state == "succeeded"
    assert workers.sql("SELECT id FROM keys.replaced") == [[1]]


def test_an_output_that_is_renamed_between_attempts_is_not_committed_again(workers: Workers) -> None:
    deploy(workers, "renamed", "old")
    run = run_and_lose_the_result(workers, "renamed")
    deploy(workers, "renamed", "new")
    stopped = resume(workers, "renamed", run)
    assert workers.sql("SELECT id FROM keys.renamed") == [[1]]
    assert stopped.state == "failed" and "[output.old]" in stopped.error
    deploy(workers, "renamed", "old")
    workers.call("POST", f"/v1/runs/{run}/retry")
    assert workers.finished(run)["state"] == "succeeded"
    assert workers.sql("SELECT id FROM keys.renamed") == [[1]]


def test_a_retry_needs_force_once_the_keys_of_its_messages_have_expired(workers: Workers) -> None:
    run = runs.run_once(workers, shell("exit 65"), 'grants.queues = ["mail"]').id
    for days, status in [(8, 409), (6, 200)]:
        workers.postgres(f"UPDATE jobs SET first_started_at = now() - interval '{days} days' WHERE id = {run}")
        assert workers.platform.request("POST", f"/v1/runs/{run}/retry").status == status


def test_a_schedule_that_was_undeployed_when_postgres_was_lost_does_not_start_over(workers: Workers) -> None:
    workers.deploy_script("yearly", settings='trigger = [{cron = "0 0 1 1 *", start = 2024-01-01, catchup = "sequential"}]')
    first = sdk.finished_runs(workers, "yearly", 1)[0]["interval_start"]
    workers.call("DELETE", "/v1/deployments/yearly")
    # Unlike DROP, this cannot deadlock with the running platform.
    workers.postgres("ALTER SCHEMA nilas RENAME TO lost")
    workers.restart()
    workers.call("POST", "/v1/deployments/yearly/rollback")
    [schedule] = workers.call("GET", "/v1/schedules?deployment=yearly")["schedules"]
    assert first not in [it["interval_start"] for it in (schedule, *workers.runs("yearly"))]
