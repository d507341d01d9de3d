"""Workers from day to day: outages, bad messages, loops, backfills, bulk changes, files, webhooks and retention."""

import base64
import hmac
import json
import os
import time

import boto3
import pytest

from lakehouse import runs, sdk
from lakehouse.cluster import wait_until
from lakehouse.query import QueryFailed
from lakehouse.runs import output, python, run_once, shell
from lakehouse.workers import Gate, Workers

SECRET = "whsec_of-this-test"


@pytest.fixture(scope="module")
def lake(tmp_path_factory):
    with Workers(tmp_path_factory.mktemp("operations")) as lake:
        yield lake


def in_state(lake, name, state, count):
    """Waits until that many runs have the state, and returns them."""

    def found():
        return [run for run in lake.runs(name) if run["state"] == state]

    for least in range(1, count + 1):
        wait_until(lambda least=least: len(found()) >= least, lambda: lake.runs(name))
    return found()


def ids(lake, table):
    return [row[0] for row in lake.sql(f"SELECT id FROM {table} ORDER BY id")]


def stopped(lake, name):
    [subscription] = [it for it in lake.call("GET", "/v1/subscriptions")["subscriptions"] if it["deployment"] == name]
    return subscription["stopped"]


def test_an_outage_and_a_lost_lease_use_no_attempt(lake):
    with Gate(lake) as gate:
        gate.deploy("patient", "attempts = 1\n" + output("daily.patient"))
        run, attempt = lake.start_run("patient"), gate.next()
        lake.query.kill()
        try:
            attempt.end("exit 1")
            wait_until(lambda: lake.runs("patient")[0]["error"], lambda: lake.runs("patient"))
            assert "nilas-query does not respond" in lake.runs("patient")[0]["error"]
        finally:
            lake.query.start()
        lost = gate.next()
        expire = f"UPDATE jobs SET lease_until = now() WHERE id = {run} AND generation = {lost.number}; NOTIFY nilas, 'jobs'"
        wait_until(lambda: lake.postgres(expire) or "lease" in lake.runs("patient")[0]["error"], lambda: lake.runs("patient"))
        lost.connection.close()
        gate.next().end("""echo '{"id": 1}' >"$NILAS_OUTPUT/rows.jsonl" """)
    assert lake.finished(run)["state"] == "succeeded" and ids(lake, "daily.patient") == [1]


@pytest.mark.long
def test_a_bad_message_is_set_aside_and_kept_until_it_is_retried(lake):
    def deploy(rows):
        sdk.deploy(lake, "sifter.py", f"def worker(ctx): ctx.outputs['rows'].append({rows})", settings)

    settings = '[[trigger]]\nqueue = "mixed"\nbatch = 3\n' + output("daily.mixed")
    deploy("ctx.messages")
    sdk.connect(lake).queue("mixed").send([{"id": 1}, {"id": "two"}, {"id": 3}, {"id": 4}])
    done = [lake.call("GET", f"/v1/runs/{it['id']}") for it in in_state(lake, "sifter", "succeeded", 3)]
    assert [it["offset"] for run in done for it in run["event"]["data"]["messages"]] == ids(lake, "daily.mixed") == [1, 3, 4]
    [bad] = in_state(lake, "sifter", "failed", 1)
    assert "message 2 of mixed is set aside" in bad["error"]
    assert "later runs have its messages" in lake.nilas("retry", lake.runs("sifter")[0]["id"], status=1).stderr
    assert "0 runs" in lake.nilas("retry", "sifter", "--state", "cancelled").stdout
    lake.postgres("UPDATE jobs SET finished_at = now() - interval '40 days' WHERE deployment = 'sifter'; NOTIFY nilas, 'retention'")
    wait_until(lambda: [it["id"] for it in lake.runs("sifter")] == [bad["id"]], lambda: lake.runs("sifter"))
    deploy("[{'id': 2} for _ in ctx.messages]")
    assert "1 run again" in lake.nilas("retry", "sifter").stdout
    assert lake.finished(bad["id"])["state"] == "succeeded" and ids(lake, "daily.mixed") == [1, 2, 3, 4]


@pytest.mark.long
def test_a_queue_waits_while_its_program_cannot_start(lake):
    settings = 'trigger = [{queue = "held", batch = 2}]\n' + output("daily.held")
    name = runs.deploy(lake, python("ctx.outputs['rows'].append(ctx.messages)"), settings)
    lake.sql("DROP TABLE daily.held")
    sdk.connect(lake).queue("held").send([{"id": it} for it in (1, "two", 3, 4)])
    [run] = in_state(lake, name, "failed", 1)
    assert "UNDROP TABLE" in stopped(lake, name) and f"nilas retry {run['id']}" in stopped(lake, name)
    assert len(lake.runs(name)) == 1
    lake.sql("UNDROP TABLE daily.held")
    lake.nilas("retry", name)
    in_state(lake, name, "succeeded", 2)
    assert ids(lake, "daily.held") == [1, 3, 4] and stopped(lake, name) is None


@pytest.mark.long
def test_a_message_is_retried_without_force_after_the_keys_have_expired(lake):
    def deploy(rows):
        sdk.deploy(lake, "late.py", f"def worker(ctx): ctx.outputs['rows'].append({rows})", settings)

    settings = '[[trigger]]\nqueue = "late"\nbatch = 1\n' + output("daily.late")
    deploy("ctx.messages")
    sdk.connect(lake).queue("late").send([{"id": it} for it in ("one", 2, 3)])
    in_state(lake, "late", "succeeded", 2)
    lake.sql("ALTER TABLE daily.late SET TBLPROPERTIES ('history.expire.max-snapshot-age-ms' = 1)")
    lake.sql("VACUUM daily.late")
    deploy("{'id': 1}")
    lake.nilas("retry", "late")
    in_state(lake, "late", "succeeded", 3)
    assert ids(lake, "daily.late") == [1, 2, 3]


@pytest.mark.sample("table('daily.direct').append({'id': 1})")
@pytest.mark.parametrize("write", ["table('daily.direct').append({'id': 1})", "queue('onward').send([1])", "emit('heard')"])
def test_a_batch_that_has_written_is_not_split(lake, write):
    queue = write.split("(")[0]
    lake.deploy_script("listener", settings='trigger = [{event = "heard"}]')
    settings = f'grants.queues = ["onward"]\ntrigger = [{{queue = "{queue}"}}]\n' + output("daily.direct")
    name = runs.deploy(lake, python(f"ctx.client.{write}; 1 / 0"), settings)
    sdk.connect(lake).queue(queue).send([1, 2])
    assert "all its 2 messages are set aside" in in_state(lake, name, "failed", 1)[0]["error"]


def test_a_retried_batch_survives_an_undeploy_and_a_race_with_the_next_batch(lake):
    settings = 'attempts = 1\nconcurrency = 2\ntrigger = [{queue = "raced"}]\n' + output("daily.raced")
    write = """echo '{"id": %d}' >"$NILAS_OUTPUT/rows.jsonl" """
    with Gate(lake) as gate:
        gate.deploy("racer", settings)
        sdk.connect(lake).queue("raced").send([1])
        gate.next().end("exit 65")
        in_state(lake, "racer", "failed", 1)
        sdk.connect(lake).queue("raced").send([2])
        current = gate.next()
        lake.nilas("retry", "racer")
        retried = gate.next()
        lake.nilas("undeploy", "racer")
        for attempt in (current, retried):
            attempt.wait_for_exit()
            assert lake.finished(attempt.run)["state"] == "cancelled"
        gate.deploy("racer", settings)
        winner, loser = gate.next(), gate.next()
        winner.end(write % 1)
        assert lake.finished(winner.run)["state"] == "succeeded"
        loser.end(write % 2)
        gate.next().end(write % 2)
    assert lake.finished(loser.run)["state"] == "succeeded" and ids(lake, "daily.raced") == [1, 2]


@pytest.mark.long
def test_a_worker_that_fails_on_every_message_stops_until_it_is_deployed_again(lake):
    settings = 'trigger = [{queue = "doomed", batch = 3}]'
    lake.deploy_script("doomed", "exit 65", settings)
    sdk.connect(lake).queue("doomed").send(list(range(12)))
    in_state(lake, "doomed", "failed", 10)
    assert "in a row" in stopped(lake, "doomed")
    lake.deploy_script("doomed", "", settings)
    [rest] = in_state(lake, "doomed", "succeeded", 1)
    assert [it["body"] for it in lake.finished(rest["id"])["event"]["data"]["messages"]] == [10, 11]
    assert stopped(lake, "doomed") is None
    assert "10 runs" in lake.nilas("cancel", "doomed", "--state", "failed").stdout


@pytest.mark.long
def test_a_loop_ends_even_if_it_passes_through_a_queue_and_a_table(lake):
    first = runs.deploy(lake, python("ctx.client.queue('ring').send([1, 2])"), 'trigger = [{event = "lap"}]\ngrants.queues = ["ring"]')
    runs.deploy(lake, python("ctx.outputs['rows'].append({'id': 1})"), 'trigger = [{queue = "ring"}]\n' + output("daily.ring"))
    on_commit = 'trigger = [{event = "org.apache.iceberg.snapshot.committed", subject = "daily.ring"}]'
    runs.deploy(lake, python("ctx.client.emit('lap')"), on_commit)
    lake.call("POST", f"/v1/deployments/{first}/pause")
    lake.postgres(f"UPDATE jobs SET hops = 14 WHERE id = {lake.start_run(first)}")
    lake.call("POST", f"/v1/deployments/{first}/resume")
    in_state(lake, first, "succeeded", 2)
    [last] = in_state(lake, first, "failed", 1)
    assert "loop" in last["error"] and last["attempt"] == 0 and len(lake.runs(first)) == 3


def test_a_run_cannot_emit_the_source_of_another(lake):
    program = python("""
        own = "/deployments/" + os.environ["NILAS_DEPLOYMENT"]
        for source in (own, own + "/part", "/shop", own + "2", "/hooks/a", "/catalogs/lake"):
            try:
                print(ctx.client.emit("unheard", source=source))
            except Exception as error:
                print(error.status)
    """)
    assert run_once(lake, program).printed() == ["[]"] * 3 + ["403"] * 3


def test_a_backfill_yields_and_is_cancelled_and_retried_in_bulk(lake):
    with Gate(lake) as gate:
        gate.deploy("history", 'trigger = [{cron = "@daily", start = 2999-01-01}]')
        lake.nilas("backfill", "history", "--from", "2020-01-01", "--to", "2020-01-06")
        past, current = gate.next(), lake.start_run("history")
        past.end()
        attempt = gate.next()
        assert attempt.run == current
        assert "Cancelled 4 runs" in lake.nilas("cancel", "history", "--backfill").stdout
        second = in_state(lake, "history", "cancelled", 4)[1]["id"]
        assert "3 runs" in lake.nilas("retry", "history", "--state", "cancelled", "--from", second).stdout
        assert lake.platform.request("POST", "/v1/deployments/history/retry", {"state": "succeeded"}).status == 400
        assert "3 waiting, 1 running" in lake.nilas("undeploy", "history").stdout
        attempt.wait_for_exit()
    assert lake.platform.request("POST", "/v1/deployments/history/retry").status == 404


def test_a_grant_of_files_covers_only_its_folder(lake):
    for folder in ("inbox", "inbox2"):
        lake.endpoint.boto3().put_object(Bucket="lake", Key=f"{folder}/a.csv", Body=b"id\n7\n")
    with Gate(lake) as gate:
        gate.deploy("loader", 'grants = {read_files = ["s3://lake/inbox/"], write_files = ["s3://lake/outbox/"]}')
        lake.start_run("loader")
        attempt = gate.next()
        attempt.connection.sendall(b'echo "$AWS_ACCESS_KEY_ID $AWS_SECRET_ACCESS_KEY $AWS_SESSION_TOKEN $NILAS_TOKEN" >&3\n')
        with attempt.connection, attempt.connection.makefile() as lines:
            *key, token = lines.readline().split()
    s3 = boto3.Session(*key, region_name="us-east-1").client("s3", endpoint_url=lake.endpoint.url)
    assert sdk.connect(lake, token=token).sql("SELECT id FROM read_csv('s3://lake/inbox/*.csv')") == [{"id": 7}]
    s3.put_object(Bucket="lake", Key="outbox/a.csv")
    for call, path in [(s3.put_object, "inbox/a.csv"), (s3.get_object, "inbox2/a.csv")]:
        with pytest.raises(s3.exceptions.ClientError, match="AccessDenied"):
            call(Bucket="lake", Key=path)
    for grant, phrase in [
        ('read_files = ["s3://lake/"]', "the platform manages"),
        ('write_files = ["s3://lake/inbox/a.csv"]', "final slash"),
        ('read = ["s3://lake/inbox/"]', "read_files"),
    ]:
        with pytest.raises(QueryFailed, match=phrase):
            runs.deploy(lake, shell(""), f"grants.{grant}")


def test_webhooks_of_stripe_shopify_and_gitlab_are_verified_and_count_once(lake):
    body = b'{"id": "evt_1",\n "name": "Zo\xc3\xab"}'

    def stripe(secret, age=0):
        sent = int(time.time()) - age
        signature = hmac.digest(secret.encode(), b"%d.%s" % (sent, body), "sha256").hex()
        return {"stripe-signature": f"t={sent},v1=00,v1={signature},v0=00"}

    def shopify(secret):
        signature = base64.b64encode(hmac.digest(secret.encode(), body, "sha256")).decode()
        return {"x-shopify-hmac-sha256": signature, "x-shopify-webhook-id": "a"}

    def shopify_events(secret):
        return {"shopify-hmac-sha256": shopify(secret)["x-shopify-hmac-sha256"], "shopify-webhook-id": "c"}

    def gitlab(secret):
        return {"x-gitlab-token": secret, "idempotency-key": "b"}

    def post(headers):
        return lake.platform.request("POST", "/v1/hooks/hook", body, headers=headers, credential=None)

    lake.secret("HOOK", SECRET)
    lake.deploy_script("hook", settings='trigger = [{webhook = "HOOK"}]')
    for sender in (stripe, shopify, shopify_events, gitlab):
        assert post(sender("wrong")).status == 401
        first, again = (post(sender(SECRET)).json() for _ in range(2))
        data = lake.finished(first["id"])["event"]["data"]
        assert first["is_new"] and not again["is_new"] and data["body"] == json.loads(body)
        assert next(iter(sender(SECRET))) not in data["headers"]
    assert "five minutes" in post(stripe(SECRET, age=400)).json()["message"]


def test_a_queue_is_deleted_once_nothing_names_it_and_can_start_again(lake):
    queue = sdk.connect(lake).queue("brief")
    for count in (1, 2):
        lake.deploy_script("brief", 'grep -o "round [0-9]" "$NILAS_TRIGGER"', 'trigger = [{queue = "brief"}]')
        assert queue.send([f"round {count}"], key="same")["first_offset"] == 1
        queue.receive("group").ack()
        assert runs.finished(lake, in_state(lake, "brief", "succeeded", count)[-1]["id"]).printed() == [f"round {count}"]
        assert "used by brief" in lake.nilas("queue", "delete", "brief", "--force", status=1).stderr
        lake.call("DELETE", "/v1/deployments/brief")
        assert "--force" in lake.nilas("queue", "delete", "brief", status=1).stderr
        assert "with 1 message" in lake.nilas("queue", "delete", "brief", "--force").stdout
        assert lake.platform.request("POST", "/v1/queues/brief/messages", {"messages": [1]}).status == 404


@pytest.mark.long
def test_old_code_and_logs_are_deleted_only_with_maintenance(tmp_path):
    def housekeeping():
        """Returns the revisions whose code is gone, and the log entries that are left."""
        lake.postgres("UPDATE upkeep SET due_at = now(); NOTIFY nilas, 'upkeep'")
        wait_until(lambda: lake.postgres("SELECT due_at > now() + '2h' FROM upkeep") == "t", lake.platform.child.text)
        gone = [number for number, code in enumerate(codes, 1) if not (folder / f"{code}.tar").exists()]
        return gone, lake.sql("SELECT message FROM nilas_sys.logs ORDER BY seq")

    with Workers(tmp_path) as lake:
        codes = [lake.deploy_script("edited", f"# {number}")["code"] for number in range(1, 13)]
        lake.call("DELETE", "/v1/deployments/edited")
        [folder] = lake.data.glob("**/_nilas/code")
        foreign, uploading, bundle = folder / "notes.tar", folder / f"{'a' * 64}.tar", folder.parent / "bundles/v1-a/0.tar"
        bundle.parent.mkdir(parents=True)
        for path in (foreign, bundle, *folder.iterdir()):
            path.touch()
            os.utime(path, (1e9, 1e9))
        uploading.touch()
        # Revision 2 is old too, but was replaced only now.
        lake.postgres(
            """UPDATE revisions SET document = document || '{"created_at": "2020-01-01T00:00:00Z"}' WHERE revision <> 3;
            INSERT INTO run_logs (time, deployment, run, attempt, line, kind, message)
            SELECT now() - make_interval(days => n), 'edited', 1, 1, n, 'log', n FROM unnest(ARRAY[91, 89, 1]) AS n"""
        )
        assert housekeeping() == ([], [["91"], ["89"], ["1"]])
        lake.platform.stop()
        lake.platform.start("--platform.maintenance=true")
        lake.wait_until_ready()
        assert housekeeping() == ([1], [["89"], ["1"]])
        assert foreign.exists() and uploading.exists() and not bundle.exists()
        assert "no longer stored" in lake.nilas("rollback", "edited", "--to", 1, status=1).stderr
        lake.nilas("rollback", "edited", "--to", 2)
        lake.sql("ALTER TABLE nilas_sys.logs SET TBLPROPERTIES ('nilas.logs.retention-days' = '7')")
        # The rollback has made revision 3 the eleventh version.
        assert housekeeping() == ([1, 3], [["1"]])
