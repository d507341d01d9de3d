"""docs/workers/openapi.yaml names every route under /v1, and a running `nilas-platform` does all that it says."""

import base64
import json
import re
import urllib.request

from lakehouse.cluster import WAIT_SECONDS_MAX
from lakehouse.openapi import Client, Description, error_kinds_in, routes_in
from lakehouse.platform import ADMIN
from lakehouse.probe import Probe
from lakehouse.recorder import REPOSITORY
from lakehouse.workers import Workers, archive

API = Description(REPOSITORY / "docs/workers/openapi.yaml")
SOURCES = REPOSITORY / "lakehouse/platform/src"
WRITER = {"access_key": "writer", "secret_key": "the-secret-of-the-writer", "mode": "read_write"}
NAME, DEPLOYMENT = {"name": "all"}, {"deployment": "all"}
HEAD = 'name = "all"\nmain = "run"\n'
SETTINGS = """
env.REGION = "eu"
trigger = [{cron = "0 0 1 1 *", start = 2999-01-01}, {webhook = "HOOK"}, {event = "ping"}, {queue = "all"}]
output.rows = {table = "api.rows", columns = ["n int"]}
grants.read_files = ["s3://lake/inbox/"]
grants.hosts = ["example.invalid:443"]
"""
FILES = {"run": "#!/bin/sh\necho hello\n"}
EVENT = {"specversion": "1.0", "id": "1", "source": "/test", "type": "ping"}


def test_the_document_has_the_routes_and_error_kinds_of_the_source():
    assert API.routes == {route for route in routes_in(SOURCES.glob("**/*.rs")) if route[1].startswith("/v1/")}
    assert API.error_kinds == error_kinds_in(SOURCES / "shared/error.rs")


def test_every_operation_and_parameter_works_as_described(tmp_path):
    with Workers(tmp_path, clients=[WRITER]) as workers:
        client = Client(API, workers.platform)
        workers.secret("HOOK", "the-secret-of-the-hook")
        for step in (call_deployments, call_runs, call_triggers, call_queues, call_state, call_databases, call_without_rights):
            step(client.call)
        call_containers(client.call, workers)
        assert client.call("getMaintenance", {"table": "api.rows", "refresh": True})["tables"]
        # This response never ends, so `client` cannot read it.
        login = {"Authorization": "Basic " + base64.b64encode(":".join(ADMIN).encode()).decode()}
        request = urllib.request.Request(f"{workers.platform.url}/v1/feed?table=api.rows&after=0", headers=login)
        with urllib.request.urlopen(request, timeout=WAIT_SECONDS_MAX) as feed:
            workers.sql("INSERT INTO api.rows VALUES (1)")
            commit = next(json.loads(line.removeprefix(b"data:")) for line in feed if line.startswith(b"data:"))
        API.validate(commit, API.components["schemas"]["Commit"])
        assert client.unseen == {("followFeed", it) for it in ("GET", "table", "after", feed.headers["content-type"])}


def call_deployments(call):
    call("getStatus")
    call("getSandbox")
    for sample in ({"data": "1"}, {"event": json.dumps(EVENT)}):
        assert call("check", sample, archive(HEAD, FILES))["passed"]
    call("deploy", {"directory": "/unused"}, archive(HEAD + SETTINGS, FILES))
    call("undeploy", NAME)
    call("rollback", NAME, {"revision": 1})
    assert call("resume", NAME)["changed"] is False
    assert [call("getDeployment", NAME)] == call("listDeployments")["deployments"] == call("getHistory", NAME)["revisions"][:1]


def call_runs(call):
    first = call("startRun", NAME, {"data": [1]}, status=202)["id"]
    assert call("getRun", {"id": first, "wait": 60})["state"] == "succeeded"
    assert len(call("getLogs", DEPLOYMENT | {"run": first, "after": 0, "limit": 3})["entries"]) == 3
    call("flushLogs", status=204)
    call("pause", NAME)
    call("backfill", NAME, {"from": "2020-01-01", "to": "2021-01-01", "force": False}, status=202)
    [waiting] = call("listRuns", DEPLOYMENT | {"state": "waiting", "before": 100, "limit": 5})["runs"]
    assert call("listIntervals", NAME | {"from": "2020-01-01", "to": "2021-01-01", "limit": 1})["intervals"][0]["run"] == waiting["id"]
    call("cancelRun", {"id": waiting["id"]})
    call("retryRun", {"id": waiting["id"]}, {"force": True})
    chosen = {"backfill": True, "from": waiting["id"]}
    assert call("cancelRuns", NAME, chosen | {"state": "waiting"})["runs"]
    assert call("retryRuns", NAME, chosen | {"state": "cancelled", "force": True})["runs"]
    assert call("listSubscriptions")["subscriptions"] and call("skipCommits", NAME) == {"skipped": 0, "dismissed": 0}
    assert call("summariseRuns")["deployments"] and call("listSchedules", DEPLOYMENT)["schedules"]


def call_triggers(call):
    for body, headers in [
        (EVENT, {"Content-Type": "application/cloudevents+json"}),
        ([EVENT], {"Content-Type": "application/cloudevents-batch+json"}),
        (b"data", {f"ce-{name}": value for name, value in EVENT.items()}),
    ]:
        assert call("postEvents", None, body, headers=headers, status=202)["runs"]
    for header in ("Idempotency-Key", "X-GitHub-Delivery"):
        twice = [call("postWebhook", NAME | {header: header}, b"", credential="the-secret-of-the-hook", status=202) for _ in "12"]
        assert [it["is_new"] for it in twice] == [True, False]


def call_databases(call):
    name = {"name": "app"}
    options = {"idle": "1h", "retention": "1d", "durability": "local", "placement": "local", "memory": "256MiB", "cpu": 1.5}
    assert call("createDatabase", None, name | options)["idle_ms"] == 3600_000
    assert [call("getDatabase", name)] == call("listDatabases")["databases"]
    assert call("getDatabaseUrl", name)["url"].startswith("postgresql://")
    assert call("alterDatabase", name, {"retention": "1h"})["retention_ms"] == 3600_000
    call("enableExtension", name, {"name": "pg_buffercache", "schema": "public"})
    call("backUpDatabase", name)
    call("flushDatabase", name)
    assert call("recoverDatabase", name | {"keep_directory": True})["generation"] == 2
    assert call("restoreDatabase", name, {"name": "copy", "to": None})["name"] == "copy"
    assert call("deleteDatabase", name | {"force": True})["warning"] is None


def call_containers(call, workers):
    with Probe(workers, "chat", 'websockets = "hibernate"\ngrants.databases = ["copy"]') as probe, probe.open_socket() as socket:
        token = probe.variables()["NILAS_TOKEN"]
        call("renewCredentials", credential=token)
        call("sendToSocket", {"id": json.loads(socket.recv(WAIT_SECONDS_MAX))}, b"hello", credential=token, status=202)
        assert call("listContainers")["containers"][0]["replicas"] and call("resume", {"name": "chat"})["url"]
        probe.wait_until(lambda: call("getLogs", {"deployment": "chat"})["entries"])


def call_queues(call):
    group = {"group": "readers"}
    call("sendMessages", NAME | {"Idempotency-Key": "a"}, {"messages": [{"n": 1}]}, status=202)
    batch = call("receiveMessages", NAME, group | {"limit": 1, "wait_seconds": 0.5, "lease_seconds": 60.5})
    call("acknowledge", NAME, group | {"receipt": batch["receipt"]})
    assert call("receiveMessages", NAME, group)["receipt"] is None
    call("seek", NAME, group | {"to": "earliest"})
    assert len(call("listQueues")["queues"][0]["groups"]) == 2
    call("deleteGroup", NAME | group, status=204)
    call("deploy", None, archive('name = "brief"\nmain = "run"\ngrants.queues = ["brief"]', FILES))
    call("undeploy", {"name": "brief"})
    assert call("deleteQueue", {"name": "brief", "force": True}) == {"messages": 0}


def call_state(call):
    key = DEPLOYMENT | {"key": "mark"}
    for condition, status in [("If-None-Match", 204), ("If-None-Match", 412), ("If-Match", 204)]:
        call("putState", key | {condition: "*"}, {"n": 1}, status=status)
    assert call("getState", key) == {"n": 1}
    call("deleteState", key | {"If-Match": "*"}, status=204)


def call_without_rights(call):
    for name, (_, path, operation) in API.operations.items():
        parameters = {it: 1 if path.startswith("/v1/runs/") else "all" for it in re.findall(r"\{(\w+)\}", path)}
        call(name, parameters, credential=None, status=401)
        if "security" not in operation:
            call(name, parameters, credential=(WRITER["access_key"], WRITER["secret_key"]), status=403)
