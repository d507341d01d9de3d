"""Subscriptions have an order and a position: nothing overtakes a retry, and nothing is skipped or repeated in silence."""

import itertools
import os
import signal
import uuid

import pytest

from lakehouse import cli, marks, runs, sdk
from lakehouse.compatibility.history import binaries_of
from lakehouse.pipeline import Pipelines, on_commit, pipelines
from lakehouse.postgres import Site
from lakehouse.process import suspend
from lakehouse.workers import Gate, wait_for_postgres

# It uses only what the SDK of fbc96630 has.
FOLLOWER = """
def worker(ctx):
    if ctx.data["reset"]:
        ctx.client.sql(f"INSERT OVERWRITE shop.OUT SELECT id FROM {ctx.data['table']} VERSION AS OF {ctx.data['snapshot_id']}")
        return
    rows = [{"id": row["id"]} for row in ctx.changes()]
    assert {"id": int(ctx.env.get("POISON", 0))} not in rows, "poison"
    ctx.outputs["rows"].append(rows)
"""
RUNS_MAX = 2
CONSUMER = 'def worker(ctx): ctx.outputs["rows"].append(ctx.messages)'


@pytest.fixture(scope="module")
def lake(tmp_path_factory):
    with pipelines(tmp_path_factory.mktemp("order"), {"platform.runs_max": RUNS_MAX}) as lake:
        yield lake


class Flow:
    """A new source table, and the name of a worker and of its output."""

    def __init__(self, lake):
        self.lake, self.name = lake, f"w{uuid.uuid4().hex[:8]}"
        self.source = f"shop.{self.name}_in"
        self.output = f'[output.rows]\ntable = "shop.{self.name}"\ncolumns = ["id bigint"]\n'
        lake.sql(f"CREATE TABLE {self.source} (id bigint) WITH ('history.expire.max-snapshot-age-ms' = '1')")

    def deploy(self, settings="", trigger="", code=FOLLOWER):
        settings = f"{settings}\n{on_commit(self.source, trigger)}{self.output}"
        sdk.deploy(self.lake, f"{self.name}.py", code.replace("OUT", self.name), settings)

    def consume(self, trigger="", code=CONSUMER):
        settings = f'[[trigger]]\nqueue = "{self.name}"\n{trigger}\n{self.output}'
        sdk.deploy(self.lake, f"{self.name}.py", code.replace("OUT", self.name), settings)

    def change(self, action):
        return self.lake.change(self.name, action)

    def insert(self, *ids):
        """One commit for each. Returns the last snapshot."""
        return [sdk.connect(self.lake).table(self.source).append({"id": id})["snapshot_id"] for id in ids][-1]

    def send(self, *ids):
        sdk.connect(self.lake).queue(self.name).send([{"id": id} for id in ids])

    def ids(self):
        return [id for [id] in self.lake.sql(f"SELECT id FROM shop.{self.name} ORDER BY id")]

    def settled(self):
        self.lake.settle(self.name, self.source)
        return self.ids()

    def consumed(self):
        select = f"""SELECT position = last_offset AND (SELECT finished_at IS NOT NULL FROM jobs WHERE id = job)
            FROM queue_triggers JOIN queues ON name = queue WHERE queue = '{self.name}'"""
        self.lake.until(lambda: self.lake.postgres(select) == "t")
        return self.ids()

    def resets(self):
        return sum(run["event"]["data"]["reset"] for run in sdk.finished_runs(self.lake, self.name, 1))

    def stopped(self):
        self.lake.until(lambda: self.lake.stopped(self.name))
        return self.lake.stopped(self.name)


@pytest.fixture
def flow(lake):
    flow = Flow(lake)
    yield flow
    lake.platform.request("DELETE", f"/v1/deployments/{flow.name}")


def test_nothing_overtakes_a_retry(lake, flow):
    with Gate(lake) as gate:
        gate.deploy(flow.name)
        first, second = lake.start_run(flow.name), lake.start_run(flow.name)
        for run, command in [(first, "exit 1"), (first, "exit 0"), (second, "exit 0")]:
            (attempt := gate.next()).end(command)
            assert attempt.run == run


def test_a_retry_by_hand_is_refused_once_another_run_has_voided_its_delete(lake, flow):
    body = f"""
        ctx.client.sql("DELETE FROM shop.{flow.name}")
        assert ctx.data or os.environ["NILAS_ATTEMPT"] != "1"
        ctx.outputs["rows"].append({{"id": 1}})"""
    name = runs.deploy(lake, runs.python(body), flow.output)
    failed, _ = [lake.finished(lake.start_run(name, data))["id"] for data in (0, 1)]
    lake.call("POST", f"/v1/runs/{failed}/retry")
    assert "start a new run" in lake.finished(failed)["error"] and flow.ids() == [1]


@pytest.mark.long
def test_a_failed_commit_stops_its_subscription_until_it_is_retried_or_skipped(lake, flow):
    flow.deploy('attempts = 1\nconcurrency = 4\nenv.POISON = "1"')
    flow.insert(1, 2, 3)
    cause = flow.stopped()
    lake.until(lambda: len(lake.runs(flow.name)) == 3)
    [status] = [it for it in lake.call("GET", "/v1/subscriptions")["subscriptions"] if it["deployment"] == flow.name]
    assert (status["waiting"], status["stopped"], flow.ids()) == (3, cause, []) and "poison" in cause
    assert f"nilas retry {status['blocked_by']}" in lake.nilas("deployments").stdout
    lake.until(lambda: b"nilas_platform_stopped_subscriptions 1" in lake.platform.request("GET", "/metrics").body)
    assert f"{flow.name} is stopped" in cli.nilas("doctor", "--config", lake.folder / "nilas.toml", status=None).stdout
    flow.deploy('attempts = 1\nenv.POISON = "2"')
    assert lake.change(flow.name, "resume")["warnings"] == [f"it is still stopped: {cause}"]
    lake.call("POST", f"/v1/runs/{status['blocked_by']}/retry")
    assert flow.stopped() != cause
    lake.nilas("skip", flow.name)
    assert flow.settled() == [1, 3] and not lake.stopped(flow.name)


@pytest.mark.long
def test_a_subscriber_gets_a_branch_when_it_is_published_also_past_a_compaction(lake, flow):
    flow.deploy()
    flow.insert(1)
    lake.sql(f"ALTER TABLE {flow.source} CREATE BRANCH audit")
    for published, new, is_compacted in [([1], [2], False), ([1, 2], [3, 4], True)]:
        for id in new:
            lake.sql(f'INSERT INTO shop."{flow.name}_in@audit" VALUES ({id})')
        if is_compacted:
            assert lake.sql(f"OPTIMIZE TABLE {flow.source}")[0][1]
        assert flow.settled() == published
        lake.sql(f"ALTER TABLE {flow.source} FAST FORWARD TO audit")
    assert (flow.settled(), flow.resets()) == ([1, 2, 3, 4], 0)


@pytest.mark.long
def test_a_subscriber_continues_after_an_undeploy_and_a_rename(lake, flow):
    flow.deploy()
    flow.change("pause")
    flow.insert(1)
    flow.change("undeploy")
    flow.insert(2, 3)
    flow.change("rollback")
    assert flow.settled() == [1, 2, 3]
    lake.sql(f"ALTER TABLE {flow.source} RENAME TO {flow.source}2")
    flow.source += "2"
    flow.insert(4)
    assert "renamed" in flow.stopped()
    flow.deploy()
    assert (flow.settled(), flow.resets(), lake.stopped(flow.name)) == ([1, 2, 3, 4], 0, "")
    assert len(lake.metadata(f"shop.{flow.name}")["snapshots"]) == 4


@pytest.mark.long
def test_expiry_gives_a_reset_only_if_the_changes_cannot_be_read(lake, flow):
    flow.deploy("attempts = 1")
    flow.insert(1)
    flow.settled()
    for ids, resets in [([2], 0), ([3, 4], 1)]:
        flow.change("pause")
        flow.insert(*ids)
        # Otherwise the feed could lose a parent too, and announce a reset of its own.
        lake.until(lambda count=ids[-1]: len(lake.runs(flow.name)) >= count)
        lake.sql(f"VACUUM {flow.source}")
        flow.change("resume")
        assert (flow.settled(), flow.resets()) == (list(range(1, ids[-1] + 1)), resets)


@pytest.mark.long
def test_a_worker_can_begin_with_the_existing_rows_and_again_for_a_new_output(lake, flow):
    flow.insert(1, 2)
    lake.sql(f"DELETE FROM {flow.source} WHERE id = 1")
    # Commits that the feed finds only after the deploy would arrive one by one.
    list(itertools.islice(sdk.connect(lake).follow(flow.source, after=0), 3))
    flow.deploy(trigger="existing = true")
    assert flow.settled() == [2]
    flow.insert(3)
    assert flow.settled() == [2, 3]
    flow.change("undeploy")
    lake.sql(f"DROP TABLE shop.{flow.name}")
    flow.change("rollback")
    assert flow.settled() == [2, 3]


def test_a_batch_waits_until_it_is_full_or_old(lake, flow):
    flow.consume('batch = 2\nwait = "1h"')
    for id in (1, 2, 3):
        flow.send(id)
    sdk.finished_runs(lake, flow.name, 1)
    assert flow.ids() == [1, 2]
    lake.postgres(
        f"""UPDATE queue_messages SET sent_at = now() - interval '3599.8 s' WHERE queue = '{flow.name}' AND "offset" = 3;
        NOTIFY nilas, 'finished:queue'"""
    )
    assert flow.consumed() == [1, 2, 3]


@pytest.mark.long
def test_a_restored_queue_repeats_no_message_and_drops_none_that_reuses_an_offset(lake, flow):
    direct = Flow(lake)
    flow.consume()
    direct.consume(code='def worker(ctx): ctx.client.table("shop.OUT").append(ctx.messages)')
    for each in (flow, direct):
        each.change("pause")
        each.send(1, 2)
    backup = lake.back_up_postgres()
    for each in (flow, direct):
        each.send(3)
        each.change("resume")
        assert each.consumed() == [1, 2, 3]
        each.change("pause")
    # The output's commit alone has the position, as after a crash, and even that snapshot expires.
    [document] = lake.data.glob(f"**/_nilas/positions/{flow.name}.json")
    document.unlink()
    lake.sql(f"ALTER TABLE shop.{flow.name} SET TBLPROPERTIES ('history.expire.max-snapshot-age-ms' = '1')")
    lake.sql(f"UPDATE shop.{flow.name} SET id = id")
    lake.sql(f"VACUUM shop.{flow.name}")
    lake.replace_postgres(backup)
    for each in (flow, direct):
        each.send(4)
        each.change("resume")
        assert each.consumed() == [1, 2, 3, 4]


@pytest.mark.long
def test_a_batch_that_an_undeploy_interrupts_returns_before_the_next(lake, flow):
    with Gate(lake) as gate:
        gate.deploy(flow.name, f'[[trigger]]\nqueue = "{flow.name}"')
        flow.send(1)
        interrupted = gate.next()
        flow.change("undeploy")
        interrupted.wait_for_exit()
        flow.send(2)
        flow.change("rollback")
        assert gate.next().run == interrupted.run


@pytest.mark.long
def test_direct_writes_for_a_commit_that_is_rolled_back_lead_to_a_reset(lake, flow):
    code = FOLLOWER.replace("    assert", '    ctx.client.table("shop.OUT").append(rows)\n    assert')
    flow.deploy('attempts = 1\nenv.POISON = "2"', code=code.replace('ctx.outputs["rows"].append(rows)', ""))
    good, _ = flow.insert(1), flow.insert(2)
    flow.stopped()
    lake.sql(f"ALTER TABLE {flow.source} ROLLBACK TO VERSION {good}")
    [failed] = [run["id"] for run in lake.runs(flow.name) if run["state"] == "failed"]
    lake.call("POST", f"/v1/runs/{failed}/retry")
    assert flow.settled() == [1]


@pytest.mark.long
def test_a_trigger_without_a_subject_gets_the_tables_that_appeared_while_it_was_away(lake, flow):
    lake.deploy_script(flow.name, settings='[[trigger]]\nevent = "org.apache.iceberg.snapshot.committed"')
    flow.change("undeploy")
    snapshots = [flow.insert(1), flow.insert(2)]
    flow.change("rollback")
    lake.settle(flow.name, flow.source)
    events = [run["event"] for run in sdk.finished_runs(lake, flow.name, 2)]
    assert [it["data"]["snapshot_id"] for it in events if it["subject"] == flow.source] == snapshots


@pytest.mark.long
def test_a_late_attempt_cannot_commit_after_its_successor(lake, flow):
    with Gate(lake) as gate:
        gate.deploy(flow.name, on_commit(flow.source) + flow.output)
        # The first platform serves the catalog, so the one to freeze has to be another.
        with Gate(lake) as others:
            others.deploy("busy", "concurrency = 100")
            for _ in range(RUNS_MAX):
                lake.start_run("busy")
            busy = [others.next() for _ in range(RUNS_MAX)]
            frozen = lake.start_platform({"platform.path": lake.folder / "frozen"})
            wait_for_postgres(frozen)
            flow.insert(1)
            late = gate.next()
            flow.insert(2)
            for attempt in busy:
                attempt.end()
                lake.finished(attempt.run)
        suspend(frozen.child.pid)
        lake.skip_waits()
        # Without rows, this attempt leaves no idempotency key that would stop the late one.
        gate.next().end()
        gate.next().end("""echo '{"id": 2}' > "$NILAS_OUTPUT/rows.jsonl" """)
        assert flow.settled() == [2]
        late.connection.sendall(b"""echo '{"id": 1}' > "$NILAS_OUTPUT/rows.jsonl"; echo $PPID >&3\n""")
        harness = int(late.connection.recv(100))
        lake.until(lambda: not os.path.exists(f"/proc/{harness}/exe"))
        os.kill(frozen.child.pid, signal.SIGCONT)
        frozen.stop()
        assert flow.ids() == [2]


@pytest.mark.long
@pytest.mark.timeout(7200)
def test_an_upgrade_continues_waiting_jobs_and_queues_and_repeats_no_row(tmp_path):
    if not (released := binaries_of("fbc96630", "nilas-query", "nilas-platform")):
        pytest.skip("the git history lacks fbc96630; put its binaries into $NILAS_RELEASED_BINARIES/fbc96630")
    with Site() as site:
        server = site.create().start()
        with Pipelines(tmp_path, server=server, binaries=released.folder) as lake:
            lake.sql("CREATE SCHEMA shop")
            *followers, queue = flows = [Flow(lake) for _ in range(6)]
            leave_unfinished_work(lake, *flows)
        with Pipelines(tmp_path, server=server) as lake:
            for flow in flows:
                flow.lake = lake
            for flow in followers:
                flow.deploy()
                flow.change("resume")
                flow.insert(4)
            for run in lake.call("GET", "/v1/runs?state=failed")["runs"]:
                lake.call("POST", f"/v1/runs/{run['id']}/retry")
            for flow in followers:
                assert (flow.settled(), flow.resets()) == ([1, 2, 3, 4], 0), followers.index(flow)
            queue.change("resume")
            assert queue.consumed() == [1, 2, 3]


def leave_unfinished_work(lake, *flows):
    idle, unconfirmed, overtaken, failed, undeployed, queue = flows
    for flow in flows[:-1]:
        flow.deploy('attempts = 1\nenv.POISON = "1"' if flow in (overtaken, failed) else "")
        flow.insert(1, 2)
        sdk.finished_runs(lake, flow.name, 2)
    queue.consume()
    queue.send(1, 2)
    queue.consumed()
    for flow, index in [(unconfirmed, 1), (overtaken, 0), (queue, 0)]:
        flow.change("pause")
        lake.postgres(f"UPDATE jobs SET state = 'waiting', finished_at = NULL WHERE id = {lake.runs(flow.name)[index]['id']}")
    undeployed.change("undeploy")
    queue.send(3)
    for flow in (unconfirmed, overtaken, failed, undeployed):
        flow.insert(3)
    sdk.finished_runs(lake, failed.name, 3)
    # The feed finds this commit only after the upgrade.
    lake.server.kill()
    idle.insert(3)
    lake.platform.kill()
    lake.server.start()


@pytest.mark.long
@pytest.mark.parametrize("stays_empty", [False, True])
def test_a_source_that_returns_without_a_snapshot_stops_its_subscriber(lake, flow, stays_empty):
    flow.deploy()
    flow.insert(1)
    flow.settled()
    lake.sql(f"DROP TABLE {flow.source}")
    lake.sql(f"CREATE TABLE {flow.source} (id bigint)")
    if stays_empty:
        lake.until(lambda: "nilas ingest" in (flow.stopped() or ""))
        marks.repair(lake, flow.stopped(), "")
        assert flow.settled() == [] and not lake.stopped(flow.name)
    else:
        flow.deploy("attempts = 2")
        lake.until(lambda: lake.postgres("SELECT count(*) FROM catch_ups") == "0")
        assert "created again" in flow.stopped()
    flow.insert(2)
    assert flow.settled() == [2] and not lake.stopped(flow.name)


@pytest.mark.long
@pytest.mark.parametrize("statement", ["ALTER TABLE {} ROLLBACK TO VERSION {}", "DROP TABLE {}"])
def test_an_output_that_loses_its_rows_leads_to_a_reset(lake, flow, statement):
    flow.deploy()
    flow.insert(1)
    flow.settled()
    first = lake.metadata(f"shop.{flow.name}")["current-snapshot-id"]
    flow.insert(2)
    flow.settled()
    lake.sql(statement.format(f"shop.{flow.name}", first))
    flow.deploy("attempts = 2")
    flow.insert(3)
    assert flow.settled() == [1, 2, 3]


@pytest.mark.long
def test_a_chain_of_events_is_counted_through_a_job_that_catches_up(lake, flow):
    first = runs.deploy(lake, runs.python("ctx.outputs['rows'].append({'id': 1})"), f'[output.rows]\ntable = "{flow.source}"')
    flow.deploy()
    flow.change("undeploy")
    run = lake.finished(lake.start_run(first))["id"]
    lake.postgres(f"UPDATE jobs SET hops = 15 WHERE id = {run}")
    lake.settle(flow.name, flow.source)
    last = runs.deploy(lake, runs.shell(""), 'trigger = [{event = "lap"}]')
    runs.deploy(lake, runs.python("ctx.client.emit('lap')"), on_commit(f"shop.{flow.name}"))
    flow.change("rollback")
    lake.until(lambda: lake.runs(last))
    assert "loop" in lake.runs(last)[0]["error"]


@pytest.mark.long
def test_a_queue_stops_when_its_output_has_lost_rows(lake, flow):
    flow.consume()
    flow.send(1)
    flow.consumed()
    lake.sql(f"DROP TABLE shop.{flow.name}")
    lake.sql(f"CREATE TABLE shop.{flow.name} (id bigint)")
    flow.send(2, 3)
    assert "has lost the rows" in flow.stopped()
    lake.call("POST", f"/v1/runs/{lake.runs(flow.name)[-1]['id']}/retry")
    assert flow.consumed() == [1, 2, 3]
