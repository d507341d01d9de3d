"""Cron schedules, retries, cancellation, events and webhooks, on a real Postgres."""

import base64
import datetime
import hmac
import itertools
import json
import uuid

import pytest
from cloudevents.core.bindings import http
from cloudevents.core.formats.json import JSONFormat
from cloudevents.core.v1.event import CloudEvent

from lakehouse.cluster import wait_until
from lakehouse.postgres import Site
from lakehouse.workers import Gate, Workers, wait_for_postgres

pytestmark = pytest.mark.usefixtures("needs_node")

BATCH = {"Content-Type": "application/cloudevents-batch+json"}
READER, WRITER = ("reader", "the-secret-of-the-reader"), ("writer", "the-secret-of-the-writer")
# The daily tick is twelve hours away, so none happens during a test.
LAST_TICK = datetime.datetime.now(datetime.UTC).replace(minute=0, second=0, microsecond=0) - datetime.timedelta(hours=12)


@pytest.fixture(scope="module")
def workers(tmp_path_factory):
    modes = {READER: "read_only", WRITER: "read_write"}
    clients = [{"access_key": key, "secret_key": secret, "mode": mode} for (key, secret), mode in modes.items()]
    keys = {"platform.sandbox": "off", "platform.runs_max": 4}
    with Site() as site, Workers(tmp_path_factory.mktemp("lake"), keys, server=site.create().start(), clients=clients) as workers:
        yield workers


@pytest.fixture
def name(workers):
    name = f"w{uuid.uuid4().hex[:8]}"
    yield name
    workers.platform.request("DELETE", f"/v1/deployments/{name}")


@pytest.fixture
def gate(workers):
    with Gate(workers) as gate:
        yield gate


def day(offset, hours=0):
    return (LAST_TICK + datetime.timedelta(days=offset, hours=hours)).strftime("%Y-%m-%dT%H:%M:%SZ")


def days(*offsets):
    return [(day(offset), day(offset + 1)) for offset in offsets]


def daily(catchup, start, hours=0):
    return f'[[trigger]]\ncron = "0 {(LAST_TICK.hour + hours) % 24} * * *"\ncatchup = "{catchup}"\nstart = {day(start)}\n'


def schedule(workers, name):
    return workers.call("GET", f"/v1/schedules?deployment={name}")["schedules"][0]


def succeeded_intervals(workers, name):
    """Waits until the schedule has caught up, and all its runs have succeeded."""
    wait_until(lambda: schedule(workers, name)["interval_start"] == day(0), lambda: workers.runs(name))
    runs = [workers.finished(run["id"]) for run in workers.runs(name)]
    assert all(run["state"] == "succeeded" for run in runs), runs
    return [(run["event"]["data"]["logical_date"], run["event"]["data"]["interval_end"]) for run in runs]


def refusal(workers, path, body=None, **options):
    response = workers.platform.request("POST", path, body, **options)
    return f"{response.status} {response.json().get('message')}"


def deploy_paused(workers, name, settings):
    workers.deploy_script(name, settings=settings)
    workers.call("POST", f"/v1/deployments/{name}/pause")


def event(kind, identifier="1", **more):
    return {"specversion": "1.0", "type": kind, "source": "/shop", "id": identifier, **more}


def stored_event(workers, run):
    return workers.call("GET", f"/v1/runs/{run['id']}")["event"]


@pytest.mark.sample("none-deploy", "sequential-pause", "parallel-outage")
@pytest.mark.parametrize("cause", ["deploy", "pause", "outage"])
@pytest.mark.parametrize("catchup", ["none", "sequential", "parallel"])
def test_each_catchup_policy_runs_exactly_its_intervals(workers, name, catchup, cause):
    workers.deploy_script(name, settings=daily(catchup, -3 if cause == "deploy" else 0))
    three_days_pass = f"""UPDATE schedules SET interval_start = '{day(-3)}', interval_end = '{day(-2)}', due_at = '{day(-2)}'
        WHERE deployment = '{name}'; NOTIFY nilas, 'schedules'"""
    if cause == "pause":
        workers.call("POST", f"/v1/deployments/{name}/pause")
        workers.postgres(three_days_pass)
        assert workers.runs(name) == []
        workers.call("POST", f"/v1/deployments/{name}/resume")
    elif cause == "outage":
        workers.platform.kill()
        workers.postgres(three_days_pass)
        workers.restart()
    assert succeeded_intervals(workers, name) == ([] if catchup == "none" else days(-3, -2, -1))


def test_a_manual_run_gets_its_data_or_else_the_last_interval(workers, name):
    deploy_paused(workers, name, daily("none", 0))
    given, default = (stored_event(workers, {"id": workers.start_run(name, data)})["data"] for data in ([10**30], None))
    assert given == [10**30] and [(default["interval_start"], default["interval_end"])] == days(-1)


def test_live_intervals_join_across_deploys_and_start_after_their_end(workers, name):
    for seconds in ("*", "*/2"):
        workers.deploy_script(name, settings=f'[[trigger]]\ncron = "{seconds} * * * * *"\ncatchup = "parallel"')
        count = len(workers.runs(name))
        wait_until(lambda count=count: len(workers.runs(name)) > count, workers.platform.child.text)
        workers.call("DELETE", f"/v1/deployments/{name}")
    assert all(one["interval_end"] == two["interval_start"] for one, two in itertools.pairwise(workers.runs(name)))
    assert workers.postgres(f"SELECT bool_and(created_at >= interval_end) FROM jobs WHERE deployment = '{name}'") == "t"


def test_a_failed_interval_blocks_a_sequential_schedule_until_it_succeeds_or_is_given_up(workers, name, gate):
    def fail_next():
        (attempt := gate.next()).end("exit 65")
        assert workers.finished(attempt.run)["state"] == "failed"
        assert schedule(workers, name)["blocked_by"] == workers.runs(name)[-1]["id"] == attempt.run
        return attempt.run

    gate.deploy(name, "concurrency = 4\n" + daily("sequential", -3))
    workers.call("POST", f"/v1/runs/{fail_next()}/retry")
    gate.next().end()
    fail_next()
    gate.deploy(name, daily("sequential", -1))
    gate.next().end()
    states = [(run["interval_start"], workers.finished(run["id"])["state"]) for run in workers.runs(name)]
    assert states == [(day(-3), "succeeded"), (day(-2), "failed"), (day(-1), "succeeded")]


def test_a_backfill_runs_the_intervals_that_have_not_succeeded(workers, name, gate):
    path, everything = f"/v1/deployments/{name}/backfill", {"from": day(-3), "to": day(5)}
    gate.deploy(name, daily("parallel", -2))
    for command in ("exit 65", "exit 0"):
        (attempt := gate.next()).end(command)
        workers.finished(attempt.run)
    assert workers.call("POST", path, everything) == {"created": 1, "retried": 1, "skipped": 1}
    gate.next().end()
    gate.next().end()
    assert succeeded_intervals(workers, name) == days(-2, -1, -3)
    assert workers.call("POST", path, everything) == {"created": 0, "retried": 0, "skipped": 3}
    assert "400 the range has more than 10000" in refusal(workers, path, {"from": "1971-01-01", "to": day(0)})
    assert "400 no interval" in refusal(workers, path, {"from": day(0), "to": day(-3)})
    assert "is not a time" in refusal(workers, path, {"from": "yesterday", "to": day(0)})
    gate.deploy(name, daily("parallel", -2, hours=1))
    assert (schedule(workers, name)["interval_start"], schedule(workers, name)["next_tick"]) == (day(0), day(1, hours=1))
    assert workers.call("POST", path, everything)["created"] == 1
    assert [(run["interval_start"], run["interval_end"]) for run in workers.runs(name)[3:]] == [(day(0), day(0, hours=1))]


def test_old_jobs_are_deleted_and_repeating_work_without_its_keys_needs_force(workers, name, gate):
    gate.deploy(name, daily("parallel", -2) + f'[output.out]\ntable = "shop.{name}"\ncolumns = ["n bigint"]')
    for command in ("""echo '{"n": 1}' > "$NILAS_OUTPUT/out.jsonl" """, "exit 65"):
        gate.next().end(command)
    old, failed = (workers.finished(run["id"])["id"] for run in workers.runs(name))
    workers.postgres(f"UPDATE jobs SET finished_at = now() - interval '31 days' WHERE id = {old}; NOTIFY nilas, 'retention'")
    wait_until(lambda: [run["id"] for run in workers.runs(name)] == [failed], workers.platform.child.text)
    for _ in range(2):
        workers.sql(f"INSERT INTO shop.{name} VALUES (2)")
    table = workers.pyiceberg().load_table(f"shop.{name}")
    table.maintenance.expire_snapshots().older_than(datetime.datetime.now(datetime.UTC)).commit()
    backfill = f"/v1/deployments/{name}/backfill"
    assert workers.call("POST", backfill, {"from": day(-2), "to": day(-1)})["skipped"] == 1
    assert "--force" in refusal(workers, backfill, {"from": day(-1), "to": day(0)})
    # Nothing says whether the day before the first has run.
    for path, body in {f"/v1/runs/{failed}/retry": {}, backfill: {"from": day(-3), "to": day(-2)}}.items():
        assert "--force" in refusal(workers, path, body)
        workers.call("POST", path, body | {"force": True})
        gate.next().end()


def test_failures_are_retried_after_a_pause_until_the_attempts_are_used(workers, name):
    workers.deploy_script(name, r"printf 'no\0 luck\n' >&2; exit 1", "attempts = 2")
    run = workers.finished(workers.start_run(name))
    assert (run["state"], run["attempt"]) == ("failed", 2) and "luck" in run["error"]
    assert workers.postgres(f"SELECT started_at - first_started_at > '0.75 s' FROM jobs WHERE id = {run['id']}") == "t"
    assert 'nilas_platform_runs_total{outcome="failed"} 0' not in workers.platform.request("GET", "/metrics").body.decode()
    revision = workers.deploy_script(name)["revision"]
    workers.call("POST", f"/v1/runs/{run['id']}/retry")
    run = workers.finished(run["id"])
    assert (run["state"], run["attempt"], run["revision"], run["error"]) == ("succeeded", 3, revision, None)
    assert [refusal(workers, f"/v1/runs/{run['id']}/{action}")[:3] for action in ("retry", "cancel")] == ["409", "409"]


def test_concurrency_and_cancellation_hold_across_platforms(workers, name, gate):
    gate.deploy(name, "concurrency = 2")
    other = workers.start_platform({"platform.path": workers.folder / "other"})
    with other.child:
        wait_for_postgres(other)
        ids = [workers.start_run(name) for _ in range(5)]
        first, second = gate.next(), gate.next()
        assert {first.run, second.run} == set(ids[:2])
        [counts] = [each for each in workers.call("GET", "/v1/runs/summary")["deployments"] if each["deployment"] == name]
        assert (counts["running"], counts["waiting"]) == (2, 3)
        assert b'nilas_platform_jobs{state="waiting"} 3' in other.request("GET", "/metrics").body
        for run in (ids[2], first.run):
            other.request("POST", f"/v1/runs/{run}/cancel").checked()
        first.wait_for_exit()
        third = gate.next()
        assert third.run == ids[3]
        workers.call("DELETE", f"/v1/deployments/{name}")
        second.wait_for_exit()
        third.wait_for_exit()
        assert [workers.finished(run)["state"] for run in ids] == ["cancelled"] * 5


def test_a_clean_restart_costs_a_job_no_attempt(workers, name, gate):
    gate.deploy(name, "attempts = 1")
    run, attempt = workers.start_run(name), gate.next()
    assert workers.platform.stop() == 0
    attempt.wait_for_exit()
    workers.restart()
    gate.next().end()
    assert workers.finished(run)["state"] == "succeeded"


@pytest.mark.long
def test_a_lease_is_renewed_and_a_run_is_killed_when_it_cannot_be(workers, name, gate):
    gate.deploy(name)
    run, attempt = workers.start_run(name), gate.next()
    waited = workers.call("GET", f"/v1/runs/{run}?wait=35")
    assert (waited["state"], waited["attempt"]) == ("running", 1)
    workers.server.kill()
    attempt.wait_for_exit()
    workers.server.start()
    attempt = gate.next()
    # Only the passing of time ends this lease.
    workers.platform.kill()
    workers.restart()
    gate.next().end()
    assert workers.finished(run)["attempt"] == 3


def test_events_of_the_cloudevents_sdk_arrive_unchanged_and_once_in_every_mode(workers, name):
    deploy_paused(workers, name, f'[[trigger]]\nevent = "{name}"\nsource = "/shop"\nsubject = "Zürich 100%"')
    contents = [("application/json", {"id": 2**63 - 1, "note": "\0"}), ("text/plain", "grüß"), ("image/png", b"\x89\0")]
    for (content_type, data), encode in itertools.product(contents, [http.to_binary_event, http.to_structured_event]):
        attributes = event(name, str(uuid.uuid4()), subject="Zürich 100%", datacontenttype=content_type, tenant="a")
        sent = CloudEvent(attributes | {"time": LAST_TICK}, data)
        message = encode(sent)
        [run] = workers.call("POST", "/v1/events", message.body, headers=message.headers, credential=WRITER)["runs"]
        received = JSONFormat().read(CloudEvent, json.dumps(stored_event(workers, run)))
        assert run["is_new"] and (received.get_attributes(), received.get_data()) == (sent.get_attributes(), data)
        unmatched = [attributes | {"id": "new", key: "other"} for key in ("type", "source", "subject")]
        batch = [json.loads(http.to_structured_event(sent).body), *unmatched]
        assert workers.call("POST", "/v1/events", batch, headers=BATCH)["runs"] == [run | {"is_new": False}]
    assert [run["state"] for run in workers.runs(name)] == ["waiting"] * 6


def test_bad_events_are_refused_and_make_no_job(workers, name):
    deploy_paused(workers, name, f'[[trigger]]\nevent = "{name}"')
    good, large = event(name), event(name, data="x" * (1 << 20))
    for expected, body, options in [
        ("401", good, {"credential": None}),
        ("403", good, {"credential": READER}),
        ("400 the JSON is invalid", b"{", {}),
        ("400 event 2 of the batch", [good, event(name, "")], {"headers": BATCH}),
        ("413", large, {}),
        ("413", [good, large], {"headers": BATCH}),
        ("413", [good] * 1001, {"headers": BATCH}),
    ]:
        assert refusal(workers, "/v1/events", body, **options).startswith(expected)
    assert refusal(workers, f"/v1/deployments/{name}/runs", credential=WRITER).startswith("403")
    for path in ("/v1/deployments/missing/runs", "/v1/runs/x/retry", f"/v1/hooks/{name}"):
        assert refusal(workers, path).startswith("404")
    assert workers.runs(name) == []


def test_a_full_queue_refuses_new_events_and_holds_up_no_other_deployment(workers, name):
    deploy_paused(workers, name, f'[[trigger]]\nevent = "{name}"')
    without_triggers = "SET session_replication_role = replica"
    workers.postgres(f"""{without_triggers}; INSERT INTO jobs (deployment, identity, trigger, event)
        SELECT '{name}', n, 'event', '' FROM generate_series(1, 99999) AS n""")
    assert refusal(workers, "/v1/events", [event(name, "1"), event(name, "2")], headers=BATCH).startswith("429")
    assert [workers.call("POST", "/v1/events", event(name))["runs"][0]["is_new"] for _ in range(2)] == [True, False]
    assert "100000 waiting jobs" in refusal(workers, "/v1/events", event(name, "2"))
    workers.deploy_script(f"{name}-other")
    assert workers.finished(workers.start_run(f"{name}-other"))["state"] == "succeeded"
    workers.postgres(f"{without_triggers}; DELETE FROM jobs WHERE deployment = '{name}'")


def test_a_webhook_needs_its_secret_and_its_event_omits_it(workers, name):
    secret, path, body = "a-long-webhook-secret", f"/v1/hooks/{name}?ref=main", b'{"amount": 3}'
    workers.secret("HOOK", f"\ufeff{secret}\r\n")
    deploy_paused(workers, name, '[[trigger]]\nwebhook = "HOOK"')
    signature = hmac.new(secret.encode(), body, "sha256").hexdigest()
    signed = {"credential": None, "headers": {"X-Hub-Signature-256": f"sha256={signature}", "X-GitHub-Delivery": "7"}}
    bearer = {"credential": secret, "headers": {"Idempotency-Key": "8", "X-Token": secret, "Cookie": "session=1"}}
    for options in (signed, bearer):
        run = workers.call("POST", path, body, **options)
        assert workers.call("POST", path, body, **options) == {"id": run["id"], "is_new": False}
        data = stored_event(workers, run)["data"]
        assert (data["method"], data["query"], data["body"]) == ("POST", "ref=main", {"amount": 3})
        assert not any(hidden in json.dumps(data) for hidden in (secret, signature, "session"))
    for _ in range(2):
        data = stored_event(workers, workers.call("POST", path, b"\xff", credential=secret))["data"]
        assert base64.b64decode(data["body_base64"]) == b"\xff"
    for options in (signed, {}, {"credential": None}, {"credential": secret[:-1]}):
        assert refusal(workers, path, b"another body", **options).startswith("401")
    assert refusal(workers, path, b"x" * ((1 << 20) + 1), credential=secret).startswith("413")
    workers.secret("HOOK", "\n")
    assert refusal(workers, path, body, credential=" ").startswith("503")
    assert len(workers.runs(name)) == 4
