"""The built-in catalog neither loses nor repeats a commit, and refuses to serve a state that it cannot trust."""

import concurrent.futures
import contextlib
import http.client
import itertools
import json
import random
import re
import secrets
import threading
import time

import pyarrow
import pytest
from pyiceberg.table import StaticTable

from lakehouse.client import until
from lakehouse.http_service import HttpService
from lakehouse.platform import SESSION_SECRET, Lake, file_io
from lakehouse.recorder import Recorder
from lakehouse.rest import STATE_KEY, Namespace, refusal, set_properties, succeeded
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.write_back import WriteBackCluster, delayed_uploads

STATE = {"path": f"/lake/{STATE_KEY}"}
CONNECTION_ERRORS = (OSError, http.client.HTTPException)


@contextlib.contextmanager
def recorder_before(endpoint, folder):
    recorder = Recorder(endpoint, folder)
    try:
        yield recorder
    finally:
        recorder.stop()


@pytest.fixture
def lake(tmp_path):
    with Lake(tmp_path) as started:
        yield started


def append(metadata, snapshot_id):
    """A commit of a snapshot on top of the one that `metadata` has."""
    parent = metadata["refs"].get("main", {}).get("snapshot-id")
    snapshot = {
        "snapshot-id": snapshot_id,
        "parent-snapshot-id": parent,
        "sequence-number": metadata["last-sequence-number"] + 1,
        "timestamp-ms": int(time.time() * 1000),
        "manifest-list": f"{metadata['location']}/{snapshot_id}.avro",
        "summary": {"operation": "append"},
    }
    reference = {"action": "set-snapshot-ref", "ref-name": "main", "type": "branch", "snapshot-id": snapshot_id}
    requirement = {"type": "assert-ref-snapshot-id", "ref": "main", "snapshot-id": parent}
    return {"requirements": [requirement], "updates": [{"action": "add-snapshot", "snapshot": snapshot}, reference]}


def history(metadata):
    ids = [snapshot["snapshot-id"] for snapshot in metadata["snapshots"]]
    assert [snapshot["parent-snapshot-id"] for snapshot in metadata["snapshots"]] == [None, *ids][:-1]
    return ids


class Race:
    """Writers that commit through either process. `outcomes` has each snapshot's tables, and its status if one arrived."""

    def __init__(self, spaces):
        self.spaces, self.outcomes, self.ids, self.done = spaces, {}, itertools.count(1), threading.Event()

    def load(self, table):
        response = random.choice(self.spaces).request("GET", f"tables/{table}")
        if response.status == 503:
            raise ConnectionError
        return succeeded(response)["metadata"]

    def write(self, tables):
        while not self.done.wait(0.01):
            with contextlib.suppress(*CONNECTION_ERRORS):
                acknowledged = self.with_status(tables[0], 204)
                loaded = {table: self.load(table) for table in tables}
                first, last = history(loaded[tables[0]]), history(loaded[tables[-1]])
                # A load has all that was acknowledged before it, and all that an earlier load of the pair had.
                assert acknowledged <= set(first) and last[: len(first)] == first
                snapshot_id = next(self.ids)
                self.outcomes[snapshot_id] = (tables, None)
                response = random.choice(self.spaces).transaction({table: append(loaded[table], snapshot_id) for table in tables})
                self.outcomes[snapshot_id] = (tables, response.status)
                assert response.status in (204, 409, 503) or "is unknown" in refusal(response)

    def with_status(self, table, *statuses):
        return {key for key, (tables, status) in self.outcomes.copy().items() if table in tables and status in statuses}


@pytest.mark.sample("directory-6")
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("kills", [6, pytest.param(100, marks=pytest.mark.long)])
@pytest.mark.parametrize("store", ["directory", "seaweed"])
def test_commits_survive_races_kills_and_lost_responses(request, tmp_path, store, kills):
    with contextlib.ExitStack() as stack:
        recorders, keys = [], {}
        if store == "seaweed":
            recorders.append(stack.enter_context(recorder_before(request.getfixturevalue("origin"), tmp_path)))
            keys["platform.location"] = f"s3://{OBJECT_BUCKET}/{secrets.token_hex(6)}"
        origin = recorders[0].endpoint if recorders else None
        lake = stack.enter_context(Lake(tmp_path, keys, origin=origin, catalog_keys={"include": ["none.*"]}))
        recorders.append(stack.enter_context(recorder_before(lake.node.endpoint, tmp_path)))
        space = Namespace(lake.platform)
        for table in ("left", "right", "single"):
            succeeded(space.create(table, properties={"write.metadata.previous-versions-max": "2"}))
        platforms = [lake.start_platform({"query.node": recorders[-1].endpoint.url}) for _ in range(2)]
        for recorder in recorders:
            lost = {"fault": "cut", "method": "PUT", "chance_percent": 6}
            recorder.play(lost | {"seed": 1}, lost | {"seed": 2, "late_ms": 30}, lost | {"seed": 3, "asks_origin": False})
        race = Race([Namespace(platform, space.name) for platform in platforms])
        with concurrent.futures.ThreadPoolExecutor(4) as pool:
            writers = [pool.submit(race.write, tables) for tables in (["left", "right"], ["right", "left"], ["single"], ["single"])]
            try:
                for _ in range(kills):
                    goal = len(race.with_status("left", 204)) + 3
                    until("more commits", lambda n=goal: len(race.with_status("left", 204)) >= n or any(it.done() for it in writers), 120)
                    victim = random.choice(platforms)
                    victim.kill()
                    victim.start()
            finally:
                race.done.set()
            for writer in writers:
                writer.result()
        for recorder in recorders:
            assert sum(recorder.met()) > 0
            recorder.lift()
        # After this commit, no late write can succeed.
        Namespace(lake.platform)
        final = {table: history(space.load(table)["metadata"]) for table in ("left", "right", "single")}
    assert final["left"] == final["right"]
    for table, ids in final.items():
        assert len(set(ids)) == len(ids)
        assert race.with_status(table, 204) <= set(ids) <= race.with_status(table, 204, 500, None)


def test_a_lost_response_is_resolved_even_if_others_have_committed_since(lake):
    direct = Namespace(lake.platform)
    succeeded(direct.create("t"))
    with recorder_before(lake.node.endpoint, lake.folder) as recorder, concurrent.futures.ThreadPoolExecutor() as pool:
        space = Namespace(lake.start_platform({"query.node": recorder.endpoint.url}), direct.name)
        recorder.play({"fault": "cut", "method": "PUT", "times": 1, **STATE}, {"fault": "delay", "method": "PUT", "ms": 1000, **STATE})
        dropping = pool.submit(space.request, "DELETE", "tables/t")
        until("the drop is applied", lambda: direct.create("t").status == 200, 60)
        assert dropping.result().status == 204 and recorder.met()[0] == 1
        assert space.load("t")["metadata"] == direct.load("t")["metadata"]


@pytest.mark.long
def test_a_busy_process_leaves_another_a_turn(lake):
    def keep_busy():
        while not done.is_set():
            Namespace(lake.platform)

    done = threading.Event()
    with recorder_before(lake.node.endpoint, lake.folder) as recorder, concurrent.futures.ThreadPoolExecutor(4) as pool:
        lake.platform, other = (lake.start_platform({"query.node": recorder.endpoint.url}) for _ in range(2))
        Namespace(other)
        recorder.play({"fault": "delay", "method": "PUT", "ms": 100, **STATE})
        writers = [pool.submit(keep_busy) for _ in range(4)]
        try:
            until("the first process is busy", lambda: recorder.met()[0] > 3, 60)
            assert Namespace(other).request("GET", "tables").status == 200
        finally:
            done.set()
        for writer in writers:
            writer.result()


def test_polls_share_one_read_of_the_state_and_never_return_an_older_table(lake):
    direct, poll = Namespace(lake.platform), {"Cache-Control": "max-age=3600", "X-Iceberg-Access-Delegation": "none"}
    succeeded(direct.create("t"))
    with recorder_before(lake.node.endpoint, lake.folder) as recorder:
        space = Namespace(lake.start_platform({"query.node": recorder.endpoint.url}), direct.name)
        succeeded(space.create("warm"))
        unchanged = poll | {"If-None-Match": space.request("GET", "tables/t", headers=poll).headers["etag"]}
        recorder.play({"fault": "status", "status": 403, "code": "AccessDenied", "method": "GET", **STATE})
        assert space.request("GET", "tables/t", headers=unchanged).status == 304
        renewed = space.request("GET", "tables/t", headers=unchanged | {"X-Iceberg-Access-Delegation": "vended-credentials"})
        assert succeeded(renewed)["storage-credentials"]
        assert space.request("GET", "tables", headers=poll).status == 200
        recorder.lift()
        succeeded(direct.commit("t", set_properties({"by": "another process"})))
        loaded = space.request("GET", "tables/t", headers=poll | {"If-None-Match": '"unknown"'})
        assert succeeded(loaded)["metadata"]["properties"]["by"] == "another process"
        succeeded(space.commit("t", set_properties({"by": "this process"})))
        assert space.request("GET", "tables/t", headers=poll | {"If-None-Match": loaded.headers["etag"]}).status == 200


def test_an_unknown_outcome_is_reported_and_deletes_nothing(lake):
    direct = Namespace(lake.platform)
    metadata = succeeded(direct.create("t"))["metadata"]
    with recorder_before(lake.node.endpoint, lake.folder) as recorder:
        space = Namespace(lake.start_platform({"query.node": recorder.endpoint.url}), direct.name)
        succeeded(space.create("warm"))
        # This status is not retried, which keeps the test short. Two reads come before the write.
        failing = {"fault": "status", "status": 403, "code": "AccessDenied", **STATE}
        recorder.play(failing | {"method": "PUT", "asks_origin": True}, failing | {"method": "GET", "skip": 2})
        commit = append(metadata, 1)
        assert refusal(space.request("POST", "tables/t", commit)).startswith("500 CommitStateUnknownException")
    # A client that sends it again must not be told to delete its files.
    assert history(succeeded(direct.request("POST", "tables/t", commit))["metadata"]) == [1]
    succeeded(direct.commit("t", {"action": "remove-snapshot-ref", "ref-name": "main"}))
    assert refusal(direct.request("POST", "tables/t", commit)).startswith("500 CommitStateUnknownException")


@pytest.mark.parametrize(("status", "code"), [(403, "AccessDenied"), pytest.param(503, "SlowDown", marks=pytest.mark.long)])
def test_a_commit_is_not_unknown_if_every_attempt_was_refused(lake, status, code):
    with recorder_before(lake.node.endpoint, lake.folder) as recorder:
        space = Namespace(lake.start_platform({"query.node": recorder.endpoint.url}))
        succeeded(space.create("t"))
        refused, change = {"fault": "status", "status": status, "code": code, "method": "PUT", **STATE}, set_properties({"a": "b"})
        recorder.play(refused)
        assert re.match(f"(?s)503 .*nothing was changed.*{code}", refusal(space.commit("t", change)))
        recorder.play(refused | {"status": 503, "code": "ServiceUnavailable", "times": 1}, refused)
        assert refusal(space.commit("t", change)).startswith("500 CommitStateUnknownException")
        recorder.play(refused | {"status": 503, "code": "SlowDown", "times": 2})
        succeeded(space.commit("t", change))


def test_a_node_with_an_old_state_decides_no_commit(origin, tmp_path):
    keys = {"platform.location": f"s3://{OBJECT_BUCKET}/{secrets.token_hex(6)}", "cache.mutable_ttl": "1h"}
    with Lake(tmp_path / "a", keys, origin=origin) as first:
        here = Namespace(first.platform)
        metadata = succeeded(here.create("t", properties={"a": "1"}))["metadata"]
        with Lake(tmp_path / "b", keys, origin=origin) as second:
            there = Namespace(second.platform, here.name)
            there.load("t")
            metadata = succeeded(here.request("POST", "tables/t", append(metadata, 1)))["metadata"]
            resent = append(metadata, 2)
            succeeded(here.request("POST", "tables/t", resent))
            assert history(succeeded(there.request("POST", "tables/t", resent))["metadata"]) == [1, 2]
            changed = succeeded(here.commit("t", set_properties({"a": "2"})))
            restored = succeeded(there.commit("t", set_properties({"a": "1"})))["metadata"]
    assert restored["metadata-log"][-1]["metadata-file"] == changed["metadata-location"]


@pytest.mark.long
def test_with_write_back_a_committed_table_is_in_the_bucket(origin, lake):
    prefix, rows = secrets.token_hex(6), pyarrow.table({"id": [1, 2, 3]})
    with WriteBackCluster(origin, lake.folder / "cluster", {"auth.session_secret": SESSION_SECRET}) as cluster:
        cluster.form("a", "b", "c")
        cluster.enable(f"{OBJECT_BUCKET}/{prefix}/")
        platform = lake.start_platform({"query.node": cluster["a"].endpoint.url, "platform.location": f"s3://{OBJECT_BUCKET}/{prefix}"})
        lake.catalog_url = f"{platform.url}/catalog"
        table = lake.pyiceberg().create_table((Namespace(platform).name, "t"), rows.schema)
        with cluster.faults(*delayed_uploads(table.location().split("/", 3)[3] + "/data/", 500)):
            table.append(rows)
            state = json.load(origin.boto3().get_object(Bucket=OBJECT_BUCKET, Key=f"{prefix}/_nilas/catalog.json")["Body"])
            assert StaticTable.from_metadata(state["tables"][0]["metadata"], file_io(origin)).scan().to_arrow() == rows


@pytest.mark.parametrize("location", [None, "s3://lake/elsewhere"])
def test_a_damaged_or_missing_state_is_never_replaced(lake, location):
    space, s3, state = Namespace(lake.platform), lake.node.endpoint.boto3(), {"Bucket": "lake", "Key": STATE_KEY}
    older = s3.get_object(**state)["Body"].read()
    succeeded(space.create("t", location=location))
    good = s3.get_object(**state)["Body"].read()
    if location is None:
        s3.delete_object(Bucket="lake", Key="nilas/_nilas/catalog.created")
    s3.put_object(**state, Body=older)
    assert re.match("503 .*lacks commits", refusal(space.create("u")))
    for content, cause in [(good[:-9], "damaged"), (b"", "damaged"), (b'{"version": 3}', "upgrade"), (None, "is missing")]:
        if content is None:
            s3.delete_object(**state)
        else:
            s3.put_object(**state, Body=content)
        for _ in ("running", "restarted"):
            for response in (space.create("u"), space.request("GET", "tables"), lake.platform.request("GET", "/catalog/v1/config")):
                assert re.match(f"503 .*catalog.json.*{cause}", refusal(response))
            lake.platform.kill()
            lake.platform.start()
    s3.put_object(**state, Body=good)
    succeeded(space.commit("t", set_properties({"a": "b"})))


def test_a_lost_state_can_be_rebuilt_from_the_metadata_files(lake):
    table = succeeded(Namespace(lake.platform).create("t"))
    lake.platform.kill()
    empty = '{"version": 1, "counter": 0, "namespaces": [], "tables": []}'
    lake.node.endpoint.boto3().put_object(Bucket="lake", Key=STATE_KEY, Body=empty)
    lake.platform.start()
    space = Namespace(lake.platform)
    succeeded(space.request("POST", "register", {"name": "t", "metadata-location": table["metadata-location"]}))
    assert space.load("t")["metadata"] == table["metadata"]


def test_an_overwritten_metadata_file_is_not_served(lake):
    space = Namespace(lake.platform)
    table = succeeded(space.create("t"))
    moved = json.dumps(table["metadata"] | {"location": "s3://lake/private"})
    lake.node.endpoint.boto3().put_object(Bucket="lake", Key=table["metadata-location"].removeprefix("s3://lake/"), Body=moved)
    other = Namespace(lake.start_platform(), space.name)
    assert re.match("500 .*was altered", refusal(other.request("GET", "tables/t")))
    succeeded(other.request("DELETE", "tables/t"))


def test_the_limit_on_tables_is_enforced(lake):
    space, s3 = Namespace(lake.platform), lake.node.endpoint.boto3()
    succeeded(space.create("t"))
    state = json.load(s3.get_object(Bucket="lake", Key=STATE_KEY)["Body"])
    state["tables"] += [state["tables"][0] | {"name": f"t{n}", "location": f"s3://lake/t{n}"} for n in range(9998)]
    s3.put_object(Bucket="lake", Key=STATE_KEY, Body=json.dumps(state))
    succeeded(space.create("last"))
    assert re.match("400 .*10000 tables.*nilas catalog export", refusal(space.create("too_many")))
    succeeded(space.commit("last", set_properties({"a": "b"})))


def test_an_origin_that_ignores_conditions_is_refused(lake):
    written = []

    def respond(request):
        if request.method == "PUT":
            written.append(request.path)
            return 200, {"etag": f'"{len(written)}"'}, b""
        return (200, {}, b"<ListBucketResult/>") if "list-type" in request.query else (404, {}, b"")

    with HttpService(respond) as store:
        platform = lake.start_platform({"query.node": store.url})
        assert re.match("503 .*does not enforce If-Match", refusal(platform.request("GET", "/catalog/v1/config")))
    assert STATE["path"] not in written


def test_a_missing_bucket_is_explained_and_can_be_created_later(tmp_path):
    with Lake(tmp_path, {"platform.location": "s3://later/nilas"}) as lake:
        response = lake.platform.request("GET", "/catalog/v1/namespaces")
        assert response.status == 503 and b"the bucket does not exist; create it" in response.body, response.body
        lake.endpoint.boto3().create_bucket(Bucket="later")
        assert lake.platform.request("GET", "/catalog/v1/namespaces").status == 200
