"""Revisions survive failures between Iceberg and Postgres, and the loss of either."""

import concurrent.futures
import contextlib
import http.server
import threading

import pytest

from lakehouse import postgres
from lakehouse.cluster import WAIT_SECONDS_MAX, wait_until
from lakehouse.query import catalog_item
from lakehouse.seaweed import OBJECT_BUCKET, Seaweed
from lakehouse.workers import Workers, archive, wait_for_postgres

ONE_ROW = """echo '{"n": 1}' > "$NILAS_OUTPUT/rows.jsonl" """
REFUSE_COPIES = "ALTER TABLE revisions ADD CONSTRAINT refuse CHECK (false) NOT VALID"
ACCEPT_COPIES = "ALTER TABLE revisions DROP CONSTRAINT refuse"


@pytest.fixture(scope="module")
def workers(tmp_path_factory):
    with postgres.Site() as site, Workers(tmp_path_factory.mktemp("registry"), server=site.create().start()) as started:
        yield started


def deploy(platform, name, settings=""):
    code = archive(f'name = "{name}"\nmain = "run"\n{settings}', {"run": "#!/bin/sh\n"})
    return platform.request("POST", "/v1/deployments", code)


def history(workers, name):
    """Oldest first. It is empty while the name is unknown."""
    revisions = workers.platform.request("GET", f"/v1/deployments/{name}/history").json().get("revisions", [])
    return [f"{it['action']} {it['state']}" for it in reversed(revisions)]


def wait_for_history(workers, name, *expected):
    wait_until(lambda: history(workers, name) == list(expected), lambda: (history(workers, name), workers.platform.child.text()))


def assert_stores_agree(workers):
    rows = workers.sql("SELECT sequence, name, revision, state FROM nilas_sys.deployments ORDER BY sequence")
    assert [row[0] for row in rows] == list(range(1, len(rows) + 1))
    copied = workers.postgres("SELECT sequence, name, revision, document->>'state' FROM revisions ORDER BY sequence")
    assert copied.splitlines() == ["|".join(map(str, row)) for row in rows]
    latest = {name: (revision, state) for _, name, revision, state in rows}
    scheduled = workers.postgres("SELECT name, revision, CASE WHEN paused THEN 'paused' ELSE 'active' END FROM deployments")
    assert set(scheduled.splitlines()) == {f"{name}|{it[0]}|{it[1]}" for name, it in latest.items() if it[1] != "undeployed"}


@contextlib.contextmanager
def killed(workers):
    workers.platform.kill()
    try:
        yield
    finally:
        workers.platform.start()
        wait_for_postgres(workers.platform)


@contextlib.contextmanager
def second_platform(workers, on_append=lambda forward: forward()):
    """Its appends to the registry's table go through `on_append`, which may delay them or return no response."""

    class Relay(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers["content-length"]))

            def forward():
                return workers.query.request("POST", self.path, body, credential=None, headers=dict(self.headers))

            if response := on_append(forward) if "deployments" in self.path else forward():
                self.send_response_only(response.status)
                self.end_headers()
                self.wfile.write(response.body)

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Relay) as relay:
        threading.Thread(target=relay.serve_forever, args=[0.05], daemon=True).start()
        settings = {"platform.query": f"http://127.0.0.1:{relay.server_port}", "platform.path": str(workers.folder / "second")}
        platform = workers.start_platform(settings)
        try:
            wait_for_postgres(platform)
            yield platform
        finally:
            platform.stop()
            relay.shutdown()


def test_a_revision_that_reached_only_iceberg_takes_effect_after_a_crash(workers):
    workers.postgres(REFUSE_COPIES)
    response = deploy(workers.platform, "halfway")
    with killed(workers):
        workers.postgres(ACCEPT_COPIES)
    assert response.status == 503 and b"may still take effect" in response.body
    wait_for_history(workers, "halfway", "deploy active")
    assert deploy(workers.platform, "halfway").json()["changed"] is False
    assert_stores_agree(workers)


@pytest.mark.long
def test_without_sql_runs_start_only_if_postgres_has_all_revisions(workers):
    def without_sql():
        with killed(workers):
            workers.query.kill()
        return workers.start_run("replaced")

    deploy(workers.platform, "replaced").checked()
    try:
        assert workers.finished(without_sql())["revision"] == 1
    finally:
        workers.query.start()
    # As after a restore, only Iceberg has the second revision.
    workers.postgres(REFUSE_COPIES)
    response = deploy(workers.platform, "replaced", "attempts = 2")
    try:
        run = without_sql()
        assert b"may still take effect" in response.body
        assert workers.call("GET", f"/v1/runs/{run}?wait=1")["state"] == "waiting"
    finally:
        workers.query.start()
        with killed(workers):
            workers.postgres(ACCEPT_COPIES)
    assert workers.finished(run)["revision"] == 2


def test_an_append_whose_response_was_lost_takes_effect_by_itself(workers):
    def lose_response(forward):
        forward()

    with second_platform(workers, lose_response) as second:
        assert deploy(second, "unanswered").status == 503
        wait_for_history(workers, "unanswered", "deploy active")
    assert_stores_agree(workers)


def test_an_append_that_arrives_after_its_lock_was_lost_replaces_no_revision(workers):
    statuses = []

    def overtake(forward):
        if not statuses:
            workers.postgres(
                "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE backend_xid = (SELECT xmax FROM registry)"
            )
            statuses.append(deploy(workers.platform, "early").status)
        response = forward()
        statuses.append(response.status)
        return response

    with second_platform(workers, overtake) as second:
        late = deploy(second, "late").checked().json()
    assert statuses == [200, 409, 200]
    assert late["sequence"] == workers.call("GET", "/v1/deployments/early")["sequence"] + 1
    assert_stores_agree(workers)


def test_of_two_racing_halves_of_a_cycle_one_is_refused(workers):
    settings = [f'[[trigger]]\nqueue = "{source}"\n[grants]\nqueues = ["{target}"]' for source, target in ("ab", "ba")]
    with second_platform(workers) as second, concurrent.futures.ThreadPoolExecutor() as pool:
        responses = list(pool.map(deploy, [workers.platform, second], ["ping", "pong"], settings, timeout=WAIT_SECONDS_MAX))
    assert sorted(it.status for it in responses) == [200, 400]
    assert_stores_agree(workers)


@pytest.mark.long
def test_deployments_return_paused_when_postgres_is_lost_even_if_recovery_is_interrupted(workers):
    settings = """trigger = [{cron = "0 0 1 1 *", start = 2999-01-01}, {queue = "kept"}]
        output.rows = {table = "recovery.rows", columns = ["n int"]}"""
    before = workers.deploy_script("kept", ONE_ROW, settings)
    for name, method, action in [("idle", "POST", "/pause"), ("gone", "DELETE", "")]:
        deploy(workers.platform, name).checked()
        workers.call(method, f"/v1/deployments/{name}{action}")
    with killed(workers):
        # Unlike DROP, this cannot deadlock with a statement that the killed platform has sent.
        workers.postgres("ALTER SCHEMA nilas RENAME TO lost")
        workers.query.kill()
    assert b"nilas-query does not respond" in deploy(workers.platform, "too-soon").body
    event = {"ce-specversion": "1.0", "ce-id": "1", "ce-source": "/test", "ce-type": "ping"}
    for method, path in [("POST", "/v1/events"), ("POST", "/v1/hooks/kept"), ("GET", "/v1/deployments")]:
        assert workers.platform.request(method, path, headers=event).status == 503
    with killed(workers):
        workers.postgres(REFUSE_COPIES.replace("false", "document->>'action' <> 'recover'"))
        workers.query.start()
    appended = "SELECT 1 FROM nilas_sys.deployments WHERE name = 'kept' AND action = 'recover'"
    wait_until(lambda: workers.sql(appended), workers.platform.child.text)
    with killed(workers):
        workers.postgres(ACCEPT_COPIES)

    wait_for_history(workers, "kept", "deploy active", "recover paused")
    assert history(workers, "idle") == ["deploy active", "pause paused"]
    assert history(workers, "gone") == ["deploy active", "undeploy undeployed"]
    assert workers.call("GET", "/v1/deployments/kept/history")["revisions"][-1] | {"changed": True} == before
    assert [it["paused"] for it in workers.call("GET", "/v1/schedules?deployment=kept")["schedules"]] == [True]
    assert_stores_agree(workers)
    workers.call("POST", "/v1/queues/kept/messages", {"messages": [1]})
    workers.call("POST", "/v1/deployments/kept/resume")
    wait_until(lambda: workers.runs("kept"), workers.platform.child.text)
    assert workers.finished(workers.runs("kept")[0]["id"])["state"] == "succeeded"
    assert workers.sql("SELECT n FROM recovery.rows") == [[1]]


@pytest.mark.parametrize("statement", ["DROP TABLE", "DELETE FROM"])
def test_the_iceberg_table_is_filled_again_from_postgres(workers, statement):
    name = statement.split()[0].lower()
    deploy(workers.platform, name).checked()
    workers.sql(f"{statement} nilas_sys.deployments")
    workers.call("POST", f"/v1/deployments/{name}/pause")
    assert history(workers, name) == ["deploy active", "pause paused"]
    assert_stores_agree(workers)


@pytest.mark.long
def test_an_outside_catalog_holds_the_outputs_and_restores_a_running_platform(tmp_path):
    with contextlib.ExitStack() as stack:
        seaweed = Seaweed(tmp_path / "seaweed")
        stack.callback(seaweed.stop)
        server = stack.enter_context(postgres.Site()).create().start()
        keys = {"platform.catalog": False, "platform.location": f"s3://{OBJECT_BUCKET}/nilas"}
        outside = Workers(tmp_path, keys, server=server, origin=seaweed.endpoint, catalog_keys=catalog_item(seaweed))
        stack.enter_context(outside)
        outside.deploy_script("far", ONE_ROW, 'output.rows = {table = "shop.rows", columns = ["n int"]}')
        empty = server.site.create()
        empty.port = server.port
        server.destroy()
        empty.start()
        wait_for_history(outside, "far", "deploy active", "recover paused")
        outside.nilas("resume", "far")
        outside.nilas("run", "far", "--wait")
        assert outside.sql("SELECT n FROM shop.rows") == [[1]]
