"""The change feed, its triggers and its followers, on the built-in catalog and on SeaweedFS's."""

import base64
import contextlib
import itertools
import json
import subprocess
import sys
import threading
import urllib.request

import nilas
import pyarrow
import pytest
import websockets.sync.client

from lakehouse import postgres, sdk, tables
from lakehouse.cluster import WAIT_SECONDS_MAX, wait_until
from lakehouse.platform import ADMIN
from lakehouse.query import CatalogRelay, catalog_item
from lakehouse.scoped import READ_ONLY, Scoped
from lakehouse.seaweed import Seaweed
from lakehouse.workers import Workers, wait_for_postgres

COMMITTED = "org.apache.iceberg.snapshot.committed"
CONFINED = ("confined", "confined-secret")
SCHEMA = pyarrow.schema([("id", pyarrow.int64())])


@pytest.fixture(scope="module")
def lake(tmp_path_factory):
    key = {"access_key": CONFINED[0], "secret_key": CONFINED[1], "mode": "read_only", "prefixes": ["open/"]}
    with postgres.Site() as site:
        server = site.create().start()
        # No poll makes up for a lost hint.
        catalog = {"poll_interval": "1h"}
        with Workers(tmp_path_factory.mktemp("feed"), server=server, clients=[key], catalog_keys=catalog) as lake:
            lake.sql("CREATE SCHEMA shop")
            yield lake


def authorization(credential=ADMIN):
    return {"Authorization": "Basic " + base64.b64encode(":".join(credential).encode()).decode()}


@contextlib.contextmanager
def feed(platform, parameters, credential=ADMIN):
    """A function that returns the next entries of a WebSocket."""
    url = f"ws://127.0.0.1:{platform.port}/v1/feed?{parameters}"
    with websockets.sync.client.connect(url, additional_headers=authorization(credential), proxy=None, open_timeout=60) as socket:
        yield lambda count: [json.loads(socket.recv(WAIT_SECONDS_MAX)) for _ in range(count)]


def brief(entries):
    """Each entry's snapshot, marked if it is a reset."""
    return [("reset", entry["snapshot_id"]) if entry["reset"] else entry["snapshot_id"] for entry in entries]


def create(lake, name):
    lake.sql(f"CREATE TABLE {name} (id bigint)")
    return sdk.connect(lake).table(name)


def commit(table, value=0):
    if isinstance(table, nilas.Table):
        return table.append({"id": value})["snapshot_id"]
    table.append(pyarrow.table({"id": [value]}))
    return str(table.current_snapshot().snapshot_id)


def subscribe(lake, name, table):
    """Deploys a paused worker, and returns a function that lists the data of its jobs."""
    lake.deploy_script(name, settings=f'[[trigger]]\nevent = "{COMMITTED}"\nsubject = "{table}"')
    lake.call("POST", f"/v1/deployments/{name}/pause")
    return lambda: [lake.call("GET", f"/v1/runs/{run['id']}")["event"]["data"] for run in lake.runs(name)]


@contextlib.contextmanager
def without_postgres(lake):
    lake.server.kill()
    try:
        wait_for_postgres(lake.platform, "unavailable")
        yield
    finally:
        lake.server.start()
        wait_for_postgres(lake.platform)


def test_commits_trigger_once_except_compactions_and_both_protocols_show_them(lake):
    table = create(lake, "shop.plain")
    jobs = subscribe(lake, "plain", table.name)
    with feed(lake.platform, "table=shop.plain") as take:
        first, second = commit(table), commit(table)
        lake.sql("OPTIMIZE TABLE shop.plain")
        assert sdk.connect(lake).emit(COMMITTED, {"snapshot_id": "1"}, subject=table.name) == []
        lake.pyiceberg().load_table(table.name).append(pyarrow.table({"id": [1]}), branch="audit")
        third = commit(table)
        entries = take(4)
    assert [entry["operation"] for entry in entries] == ["append", "append", "replace", "append"]
    assert [entry["parent_snapshot_id"] for entry in entries] == [None, *brief(entries[:3])]
    assert brief(jobs()) == [first, second, third] and jobs()[0] == entries[0]
    assert list(itertools.islice(sdk.connect(lake).follow("lake.shop.plain", after=0), 4)) == entries
    headers = {**authorization(), "Last-Event-ID": str(entries[2]["seq"])}
    with urllib.request.urlopen(
        urllib.request.Request(f"{lake.platform.url}/v1/feed?table=shop.plain&after=0", None, headers)
    ) as events:
        assert events.headers["Content-Type"] == "text/event-stream"
        assert next(json.loads(line[5:]) for line in events if line.startswith(b"data:")) == entries[3]


def test_rollbacks_and_expired_history_are_resets(lake):
    table = create(lake, "shop.undone")
    jobs = subscribe(lake, "undone", table.name)
    expired = create(lake, "shop.expired")
    lake.sql("ALTER TABLE shop.expired SET TBLPROPERTIES ('history.expire.max-snapshot-age-ms' = '1')")
    with feed(lake.platform, "table=shop.undone") as take, feed(lake.platform, "table=shop.expired") as take_expired:
        first, second, old = commit(table), commit(table), commit(expired)
        assert brief(take(2) + take_expired(1)) == [first, second, old]
        for target in (first, second):
            lake.sql(f"ALTER TABLE shop.undone ROLLBACK TO VERSION {target}")
            take(1)
    with without_postgres(lake):
        assert lake.platform.request("GET", "/v1/feed").status == 503
        lake.sql(f"ALTER TABLE shop.undone ROLLBACK TO VERSION {first}")
        third, _, kept = commit(table), commit(expired), commit(expired)
        lake.sql("VACUUM shop.expired")
    with feed(lake.platform, "table=shop.undone&after=0") as take:
        assert brief(take(6)) == brief(jobs()) == [first, second, ("reset", first), second, ("reset", first), third]
    with feed(lake.platform, "table=shop.expired&after=0") as take:
        assert brief(take(2)) == [old, ("reset", kept)]


def test_upkeep_of_a_quiet_table_is_no_reset(lake):
    table = create(lake, "shop.quiet")
    lake.sql("ALTER TABLE shop.quiet SET TBLPROPERTIES ('history.expire.max-snapshot-age-ms' = '1')")
    with feed(lake.platform, "table=shop.quiet") as take:
        commit(table, 1)
        commit(table, 2)
        take(2)
        changes = sdk.connect(lake).follow_rows(table.name)
        assert [next(changes)["id"] for _ in range(2)] == [1, 2]
        # The feed cannot record the compaction before its parent has expired.
        lake.postgres("ALTER TABLE feed_positions RENAME TO hidden")
        try:
            lake.sql("OPTIMIZE TABLE shop.quiet")
            lake.sql("VACUUM shop.quiet")
        finally:
            lake.postgres("ALTER TABLE hidden RENAME TO feed_positions")
        commit(table, 3)
        assert [(entry["operation"], entry["reset"]) for entry in take(2)] == [("replace", False), ("append", False)]
        assert next(changes)["id"] == 3


def test_a_renamed_table_continues_and_a_reused_name_resets(lake):
    table = create(lake, "shop.before")
    jobs = subscribe(lake, "named", table.name)
    with feed(lake.platform, "table=shop.before") as take, feed(lake.platform, "table=shop.after&after=0") as take_after:
        first = commit(table)
        take(1)
        lake.sql("ALTER TABLE shop.before RENAME TO shop.after")
        assert take(1)[0]["operation"] == "drop"
        second = commit(sdk.connect(lake).table("shop.after"))
        assert brief(take_after(1)) == [second]
        other = commit(create(lake, "shop.before"))
        take(1)
        lake.sql("DROP TABLE shop.before")
        take(1)
        lake.sql("ALTER TABLE shop.after RENAME TO shop.before")
        take(1)
    assert brief(jobs()) == [first, ("reset", other), ("reset", second)]


def test_a_backlog_longer_than_a_transaction_and_a_page_arrives_whole(lake):
    table = create(lake, "shop.backlog")
    ids, path = [int(commit(table)), *range(1, 601)], "/catalog/v1/namespaces/shop/tables/backlog"
    [base] = lake.call("GET", path)["metadata"]["snapshots"]
    snapshots = [{**base, "snapshot-id": n, "parent-snapshot-id": ids[n - 1], "sequence-number": n + 1} for n in ids[1:]]
    updates = [{"action": "add-snapshot", "snapshot": snapshot} for snapshot in snapshots]
    updates.append({"action": "set-snapshot-ref", "ref-name": "main", "type": "branch", "snapshot-id": ids[-1]})
    lake.call("POST", path, {"requirements": [], "updates": updates})
    for _ in ("while it is recorded", "afterwards"):
        with feed(lake.platform, "table=shop.backlog&after=0") as take:
            assert brief(take(len(ids))) == list(map(str, ids))


def test_a_caller_sees_only_its_tables_and_bad_requests_are_refused(lake):
    client = sdk.connect(lake)
    with feed(lake.platform, "", CONFINED) as take:
        for name in ("open2", "open"):
            lake.pyiceberg().create_table(f"shop.{name}", SCHEMA, location=f"s3://lake/{name}/t")
            commit(client.table(f"shop.{name}"))
            entry = next(client.follow(f"shop.{name}", after=0))
        assert take(1) == [entry]
    token = Scoped.issue(("lake", "open/t/", READ_ONLY)).bearer
    assert next(sdk.connect(lake, token=token).follow(after=0)) == entry
    lake.postgres("UPDATE feed_entries SET recorded_at = recorded_at - interval '8 days'")
    last = commit(client.table("shop.open"))
    assert next(client.follow("shop.open", after=entry["seq"]))["snapshot_id"] == last
    for parameters, credential, status in [
        ("", None, 401),
        ("table=shop.open2", CONFINED, 403),
        ("table=shop.open2", token, 403),
        ("table=shop.absent", ADMIN, 404),
        ("table=absent.shop.open", ADMIN, 404),
        ("table=open", ADMIN, 400),
        ("table=nilas_sys.logs", ADMIN, 400),
        ("after=soon", ADMIN, 400),
        ("after=1", ADMIN, 410),
        (f"after={2**63 - 1}", ADMIN, 410),
    ]:
        assert lake.platform.request("GET", f"/v1/feed?{parameters}", credential=credential).status == status, parameters


FOLLOWERS = [
    [
        sys.executable,
        "-uc",
        "import nilas\nfor row in nilas.connect().follow_rows('shop.rows'): print(row['_change_type'], row['id'])",
    ],
    [
        *("node", "--input-type=module", "--eval"),
        "import { connect } from 'nilas'; for await (const row of connect().followRows('shop.rows')) console.log(row._change_type, `${row.id}`)",
    ],
]


@pytest.mark.long
def test_follow_rows_yields_each_change_once_across_reconnects(lake):
    table = create(lake, "shop.rows")
    environment = {**sdk.variables(lake), "PYTHONPATH": str(sdk.PYTHON)}
    with contextlib.ExitStack() as stack:
        followers = []
        for command in FOLLOWERS:
            pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
            followers.append(stack.enter_context(subprocess.Popen(command, cwd=sdk.JAVASCRIPT, env=environment, **pipes)))
            stack.callback(followers[-1].kill)

        def expect(change, ids):
            for follower in followers:
                assert [follower.stdout.readline() for _ in ids] == [f"{change} {id}\n" for id in ids]

        # The full pipes stop the followers within the first of two pages.
        ids = range(2**60, 2**60 + 10_002)
        table.append({"id": id} for id in ids)
        expect("insert", ids[:1])
        lake.query.kill()
        expect("insert", ids[1:10_000])
        lake.platform.kill()
        lake.query.start()
        lake.platform.start()
        wait_for_postgres(lake.platform)
        expect("insert", ids[10_000:])
        commits = sdk.connect(lake).follow(table.name, after=0)
        next(commits)
        with without_postgres(lake):
            lake.sql(f"DELETE FROM shop.rows WHERE id = {ids[5]}")
            lake.sql("OPTIMIZE TABLE shop.rows")
            assert lake.platform.stop() == 0
            lake.platform.start()
            first = commit(table, 1)
        second = commit(table, 2)
        expect("delete", [ids[5]])
        expect("insert", [1, 2])
        assert brief(itertools.islice(commits, 2, 4)) == [first, second]
        lake.sql(f"ALTER TABLE shop.rows ROLLBACK TO VERSION {first}")
        for follower in followers:
            output, errors = follower.communicate(timeout=WAIT_SECONDS_MAX)
            assert not output and "read the table again" in errors


def test_commits_through_a_process_without_postgres_are_found_after_a_hint(lake):
    table = create(lake, "shop.elsewhere")
    first, second = commit(table), commit(table)
    with feed(lake.platform, "table=shop.elsewhere&after=0") as take:
        assert brief(take(2)) == [first, second]
        other = lake.start_platform({"platform.postgres": f"postgresql://postgres@127.0.0.1:{lake.server.port}/absent"})
        update = {"action": "set-snapshot-ref", "ref-name": "main", "type": "branch", "snapshot-id": int(first)}
        other.request("POST", "/catalog/v1/namespaces/shop/tables/elsewhere", {"requirements": [], "updates": [update]}).checked()
        other.stop()
        sdk.connect(lake).emit(COMMITTED)
        assert brief(take(1)) == [("reset", first)]


def test_a_new_database_takes_no_commit_before_its_deployments_have_returned(lake):
    table = create(lake, "shop.restored")
    jobs = subscribe(lake, "restored", table.name)
    commit(table)
    lake.platform.kill()
    lake.query.kill()
    # Unlike DROP, this cannot deadlock with a statement that the killed platform has sent.
    lake.postgres("ALTER SCHEMA nilas RENAME TO lost")
    lake.platform.start()
    with feed(lake.platform, "table=shop.restored") as take:
        snapshot = commit(lake.pyiceberg().load_table(table.name))
        sent = lake.platform.request("POST", "/v1/queues/any/messages", {"messages": [1]})
        lake.query.start()
        assert sent.status == 503
        # The earlier commit, which the paused worker has not handled, may have a job again too.
        assert brief(take(1)) == [snapshot] and brief(jobs()).count(snapshot) == 1


class TestOutsideCatalog:
    @pytest.fixture(scope="class")
    @classmethod
    def outside(cls, tmp_path_factory):
        """SeaweedFS is this test's own, because a catalog has one registry of deployments."""
        folder = tmp_path_factory.mktemp("outside")
        with contextlib.ExitStack() as stack:
            seaweed = Seaweed(folder / "seaweed")
            stack.callback(seaweed.stop)
            catalog = tables.open_catalog(seaweed, seaweed.endpoint)
            catalog.create_namespace("shop")
            commit(catalog.create_table("shop.orders", SCHEMA))
            seaweed.endpoint.boto3().create_bucket(Bucket="platform")
            relay = stack.enter_context(CatalogRelay(seaweed))
            server = stack.enter_context(postgres.Site()).create().start({"log_statement": "all"})
            item = catalog_item(seaweed, url=relay.url, include=["shop.listed*"], poll_interval="100ms", listing_interval="500ms")
            keys = {"platform.catalog": False, "platform.location": "s3://platform/nilas"}
            yield (
                stack.enter_context(Workers(folder, keys, server=server, origin=seaweed.endpoint, catalog_keys=item)),
                catalog,
                relay,
            )

    @pytest.mark.long
    def test_each_commit_triggers_once_with_two_platforms_and_with_none(self, outside):
        lake, catalog, _ = outside
        table, jobs, other = catalog.load_table("shop.orders"), subscribe(lake, "orders", "shop.orders"), lake.start_platform()
        with feed(other, "table=shop.orders") as take:
            snapshots = [commit(table) for _ in range(3)]
            assert brief(take(3)) == snapshots
        snapshots.append(commit(table))
        for platform in (lake.platform, other):
            platform.kill()
        snapshots += [commit(table) for _ in range(2)]
        listed = commit(catalog.create_table("shop.listed", SCHEMA))
        for platform in (lake.platform, other):
            platform.start()
        snapshots.append(commit(table))
        with feed(lake.platform, "table=shop.orders&after=0") as take:
            assert brief(take(7)) == brief(jobs()) == snapshots
        other.stop()
        found = next(entry for entry in sdk.connect(lake).follow(after=0) if entry["table"] == "lake.shop.listed")
        assert found["snapshot_id"] == listed

    @pytest.mark.parametrize("late_load", [1, 2])
    def test_a_late_response_is_no_rollback(self, outside, monkeypatch, late_load):
        lake, catalog, relay = outside
        name, loads = f"late{late_load}", itertools.count(1)
        table, is_held, is_released = catalog.create_table(f"shop.{name}", SCHEMA), threading.Event(), threading.Event()

        def intercept(request, forward):
            status, headers, body = forward()
            if f"/tables/{name}" in request.path and b"manifest-list" in body and next(loads) == late_load:
                is_held.set()
                is_released.wait(WAIT_SECONDS_MAX)
            return status, headers, body

        with feed(lake.platform, f"table=shop.{name}") as take:
            monkeypatch.setattr(relay, "intercept", intercept)
            first = commit(table)
            assert is_held.wait(WAIT_SECONDS_MAX)
            second = commit(table)
            sdk.connect(lake).emit(COMMITTED, subject=f"shop.{name}")
            assert brief(take(2)) == [first, second]
            is_released.set()
            third = commit(table)
            assert brief(take(1)) == [third]

    def test_polls_that_find_no_change_send_postgres_nothing(self, outside):
        lake, catalog, relay = outside
        table = catalog.create_table("shop.quiet", SCHEMA)

        def polls():
            return sum("/tables/quiet" in request.path for request, _ in relay.seen)

        def is_quiet_for_five_polls():
            before, until = lake.server.text(), polls() + 5
            wait_until(lambda: polls() >= until, polls)
            return lake.server.text() == before

        with feed(lake.platform, "table=shop.quiet") as take:
            commit(table)
            take(1)
            assert "feed_positions" in lake.server.text()
            wait_until(is_quiet_for_five_polls, lambda: lake.server.text()[-2000:])
