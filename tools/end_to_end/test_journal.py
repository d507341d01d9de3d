"""Whatever is retired has a record, a grace that starts then and that no wrong clock shortens, and a way back."""

import contextlib
import json
import os
import re
import time

import pytest

from lakehouse import cli, programs, views
from lakehouse.maintenance import SETTINGS, status, until
from lakehouse.node import Node
from lakehouse.platform import ADMIN, Lake
from lakehouse.query import QueryFailed
from lakehouse.rest import STATE_KEY, Namespace, set_properties, succeeded
from lakehouse.up import Up
from lakehouse.wrong_clock import CLOCK_KEY, DAY_SECONDS, WrongClock, probation_seconds
from test_built_in_catalog_faults import recorder_before

SECRET = "a secret of sufficient length"
CLIENTS = [
    {"access_key": "writer", "secret_key": SECRET, "mode": "read_write"},
    {"access_key": "owner", "secret_key": SECRET, "mode": "admin"},
    {"access_key": "colleague", "secret_key": SECRET, "mode": "admin", "prefixes": ["nilas/tables/other/"]},
]
WRITER, OWNER, COLLEAGUE = ((client["access_key"], SECRET) for client in CLIENTS)
DAY_MS = 1000 * DAY_SECONDS


@pytest.fixture(scope="module")
def lake(tmp_path_factory):
    with Lake(tmp_path_factory.mktemp("journal"), {"platform.maintenance_interval": "1s"}, clients=CLIENTS) as started:
        yield started


def sql(lake, text, credential=ADMIN):
    return lake.query.request("POST", "/v1/query", {"sql": text}, credential=credential).checked().json().get("rows")


def catalog(lake, *arguments, **options):
    return cli.nilas("catalog", *arguments, env=cli.environment(lake.endpoint, NILAS_PLATFORM_ENDPOINT=lake.platform.url), **options)


def journal(lake, *arguments):
    return json.loads(catalog(lake, "journal", "--json", *arguments).stdout)["entries"]


def dropped(lake, space):
    return [it for it in json.loads(catalog(lake, "dropped", "--json").stdout)["dropped"] if it["namespace"] == [space.name]]


def files(lake, location):
    found = (lake.data / location.removeprefix("s3://")).rglob("*")
    return {f"s3://{it.relative_to(lake.data)}" for it in found if it.is_file() and "_maintenance" not in it.parts}


def put(lake, key, content):
    lake.endpoint.boto3().put_object(Bucket="lake", Key=key.removeprefix("s3://lake/"), Body=content)


def snapshots(space, table="t"):
    return [it["snapshot-id"] for it in space.load(table)["metadata"]["snapshots"]]


def test_every_snapshot_and_file_that_goes_is_recorded_with_its_reason_and_key(lake):
    space, began_ms = Namespace(lake.platform), time.time() * 1000
    name, properties = f"{space.name}.t", {"history.expire.max-snapshot-age-ms": "0", "write.metadata.previous-versions-max": "2"}
    location = succeeded(space.create("t", properties=properties))["metadata"]["location"]
    existed = files(lake, location)
    for value in range(3):
        sql(lake, f"INSERT OVERWRITE {name} VALUES ({value})")
        existed |= files(lake, location)
    first, second, _ = snapshots(space)
    put(lake, orphan := f"{location}/data/orphan.parquet", "never committed")
    os.utime(lake.data / orphan.removeprefix("s3://"), (time.time() - 4 * DAY_SECONDS,) * 2)
    succeeded(space.commit("t", {"action": "remove-snapshots", "snapshot-ids": [first]}, credential=OWNER))
    # A refused expiry leaves no entry.
    assert space.commit("t", {"action": "remove-snapshots", "snapshot-ids": snapshots(space)}).status == 409
    sql(lake, f"VACUUM {name} ORPHANS", WRITER)

    entries = {it["object"]: it for it in journal(lake, "--table", name)}
    assert (existed | {orphan}) - files(lake, location) <= set(entries) and not files(lake, location) & set(entries)
    expired = {int(key): (it["key"], it["through"]) for key, it in entries.items() if it["action"] == "expire_snapshot"}
    assert expired == {first: ("owner", None), second: ("writer", ADMIN[0])}
    assert (entries[orphan]["key"], entries[orphan]["bytes"]) == ("writer", len("never committed")) and "orphan" in entries[orphan]["reason"]
    assert any("expired" in it["reason"] for key, it in entries.items() if key.endswith(".parquet"))
    assert all(began_ms <= it["time-ms"] <= time.time() * 1000 for it in entries.values())
    assert re.search(rf"Z +delete_file +{name} +writer +an orphan.* 15 B +{orphan}$", catalog(lake, "journal", "--find", orphan).stdout.strip())

    select = f"SELECT object, action, reason, access_key FROM nilas_sys.journal WHERE table_schema = '{space.name}'"
    assert sorted(sql(lake, select + " AND recorded_at > now() - INTERVAL '1 hour'")) == sorted(
        [key, it["action"], it["reason"], it["key"]] for key, it in entries.items()
    )
    assert sql(lake, select, COLLEAGUE) == []
    with pytest.raises(QueryFailed, match="403.*mode admin"):
        sql(lake, select, WRITER)
    route = "/catalog/v1/nilas/journal"
    assert lake.platform.request("GET", route, credential=WRITER).status == 403
    assert succeeded(lake.platform.request("GET", route, credential=COLLEAGUE))["entries"] == []
    claim = {"identifier": space.identifier("t"), "location": location, "reason": "none", "files": [[orphan, 1]]}
    assert lake.platform.request("POST", route, claim, credential=COLLEAGUE).status == 403


def test_one_command_brings_back_what_an_engine_has_dropped(lake):
    space = Namespace(lake.platform)
    succeeded(space.request("POST", "properties", {"updates": {"team": "sales"}}))
    succeeded(space.create("earlier"))
    succeeded(space.request("DELETE", "tables/earlier"))
    since = time.strftime("%FT%TZ", time.gmtime(int(time.time()) + 1))
    until("the time has come", lambda: time.strftime("%FT%TZ", time.gmtime()) >= since)
    succeeded(space.create("a"))
    sql(lake, f"DROP TABLE {space.name}.a", OWNER)
    for table in "ab":
        sql(lake, f"CREATE TABLE {space.name}.{table} AS SELECT '{table}' AS id")
    succeeded(views.create(space, "v"))
    before = {table: space.load(table) for table in "ab"}
    for table in "ab":
        succeeded(space.request("DELETE", f"tables/{table}", credential=OWNER))
    sql(lake, f"DROP VIEW {space.name}.v", OWNER)
    succeeded(lake.platform.request("DELETE", space.path))
    assert [(it["name"], it["dropped-by"]) for it in dropped(lake, space)] == [("earlier", ADMIN[0]), *((it, "owner") for it in "aabv")]

    assert "a later one had its name" in catalog(lake, "undrop", "--since", since, status=1).stderr
    for table, loaded in before.items():
        now = space.load(table)
        assert now["metadata"] == loaded["metadata"] and "nilas.registered" not in now["config"]
    assert sql(lake, f"SELECT a.id, b.id, v.id FROM {space.name}.a, {space.name}.b, {space.name}.v") == [["a", "b", 1]]
    assert succeeded(lake.platform.request("GET", space.path))["properties"]["team"] == "sales"
    earlier, first = dropped(lake, space)
    assert "rename it first" in catalog(lake, "undrop", earlier["id"], first["id"], status=1).stderr
    assert dropped(lake, space) == [first]
    for table, kind in (("b", "table"), ("v", "view")):
        steps = [(it["action"], it["key"]) for it in journal(lake, "--table", f"{space.name}.{table}")]
        assert steps == [(f"undrop_{kind}", ADMIN[0]), (f"drop_{kind}", "owner")]


def test_a_table_that_another_catalog_has_continued_comes_back_registered(lake):
    space = Namespace(lake.platform)
    metadata = succeeded(space.create("t"))["metadata"]
    succeeded(space.request("DELETE", "tables/t"))
    put(lake, f"{metadata['location']}/metadata/00001-elsewhere.metadata.json", json.dumps(metadata))
    sql(lake, f"UNDROP TABLE {space.name}.t")
    assert space.load("t")["config"]["nilas.registered"] == "true"


@pytest.mark.long
def test_no_dropped_table_is_forgotten_while_its_files_exist_and_one_command_frees_them(tmp_path):
    with Lake(tmp_path) as lake:
        space = Namespace(lake.platform)
        locations = {name: succeeded(space.create(name))["metadata"]["location"] for name in ("old", "taken", "moved", "recent")}
        locations["view"] = succeeded(views.create(space, "view"))["metadata"]["location"]
        succeeded(space.commit("moved", set_properties({"nilas.maintenance.enabled": "false"})))
        for path in ("tables/old", "tables/taken", "tables/moved", "views/view"):
            succeeded(space.request("DELETE", path))
        lake.platform.stop()
        state = json.loads((lake.data / "lake" / STATE_KEY).read_text())
        state["dropped"] += [state["dropped"][0] | {"id": f"{it:012x}", "location": f"s3://lake/gone/{it}"} for it in range(99)]
        for record in state["dropped"]:
            record["dropped_at_ms"] -= 31 * DAY_MS
        put(lake, STATE_KEY, json.dumps(state))
        lake.platform.start()
        succeeded(space.request("DELETE", "tables/recent"))
        archived = {it["name"]: it for it in dropped(lake, space) if it["archived"]}
        assert set(archived) == {"old", "taken", "view"} and archived["old"]["bytes"] > 0
        assert len(json.loads((lake.data / "lake" / STATE_KEY).read_text())["dropped"]) == 101
        assert "register" in catalog(lake, "undrop", archived["old"]["id"], status=1).stderr
        succeeded(space.request("POST", "register", {"name": "again", "metadata-location": archived["taken"]["metadata-location"]}))

        assert f"{space.name}.moved stays dropped" in catalog(lake, "purge", "--older-than", "7d", status=1).stderr
        assert [it["name"] for it in dropped(lake, space)] == ["moved", "view", "recent"]
        assert [name for name, location in locations.items() if not files(lake, location)] == ["old"]
        catalog(lake, "purge", "--older-than", "0", status=1)
        assert [name for name, location in locations.items() if files(lake, location)] == ["taken", "moved"]
        assert [it["action"] for it in journal(lake, "--find", locations["view"])] == ["purge_view", "drop_view"]


def test_pages_have_each_entry_once_while_segments_are_merged_and_damaged(lake):
    space, folder = Namespace(lake.platform), "nilas/_nilas/journal/events"
    event = {"action": "delete_file", "reason": "a test", "key": "k", "namespace": [space.name], "name": "t", "location": "s3://lake/t"}
    lines = [json.dumps(event | {"id": f"{it:02}", "time_ms": it // 3, "items": [[f"./{it:02}", it]]}) + "\n" for it in range(30)]
    for number, line in enumerate(lines):
        # With a copy of another event, and the start of a third.
        put(lake, f"{folder}/{0:013}-{number // 3:013}-{number}.jsonl", line + lines[0] + line[:20])

    def paged():
        entries, token = [], ""
        while token is not None:
            query = f"table={space.name}.t&page-size=4" + (token and f"&page-token={token}")
            page = succeeded(lake.platform.request("GET", f"/catalog/v1/nilas/journal?{query}"))
            entries, token = entries + page["entries"], page["next-page-token"]
        return [it["object"] for it in entries if it["action"] == "delete_file"]

    def is_merged():
        succeeded(space.create("u"))
        succeeded(space.request("DELETE", "tables/u?purgeRequested=true"))
        return len(list((lake.data / "lake" / folder).glob("00000*"))) == 1

    expected = [f"s3://lake/t/{it:02}" for it in reversed(range(30))]
    assert paged() == expected
    until("the segments are merged", is_merged)
    assert paged() == expected
    assert "raise --limit" in catalog(lake, "journal", "--limit=29", "--table", f"{space.name}.t").stderr


def test_grace_starts_when_a_tag_is_set_or_dropped_and_ignores_the_writers_clock(lake):
    space = Namespace(lake.platform)
    name = f"{space.name}.t"
    sql(lake, f"CREATE TABLE {name} AS SELECT 1 AS id")
    [model] = space.load("t")["metadata"]["snapshots"]
    month_ago_ms = model["timestamp-ms"] - 30 * DAY_MS

    def old(number):
        return model | {"snapshot-id": number, "parent-snapshot-id": None, "timestamp-ms": month_ago_ms + number}

    def reference(name, number, kind="tag"):
        return {"action": "set-snapshot-ref", "ref-name": name, "type": kind, "snapshot-id": number}

    # A month ago, the snapshots 1 to 4 were current in turn, and 2 got a tag.
    history = {"snapshots": [old(it) for it in range(1, 5)], "current-snapshot-id": 4, "refs": {"old": {"type": "tag", "snapshot-id": 2}}}
    history["snapshot-log"] = [{"snapshot-id": it, "timestamp-ms": month_ago_ms + it} for it in range(1, 5)]
    put(lake, file := f"{space.load('t')['metadata']['location']}/metadata/00007-old.metadata.json", json.dumps(space.load("t")["metadata"] | history))
    succeeded(space.request("POST", "register", {"name": "t", "metadata-location": file, "overwrite": True}))

    sql(lake, f"ALTER TABLE {name} CREATE TAG fresh AS OF VERSION 1 RETAIN 7 DAYS")
    sql(lake, f"ALTER TABLE {name} DROP TAG old")
    succeeded(space.commit("t", {"action": "add-snapshot", "snapshot": old(5)}, reference("main", 5, "branch")))
    assert sql(lake, f"VACUUM {name} DRY RUN") == []
    succeeded(space.commit("t", set_properties({"history.expire.max-snapshot-age-ms": "0"})))
    sql(lake, f"VACUUM {name}")
    assert snapshots(space) == [1, 5]
    assert [it for it in space.load("t")["metadata"]["properties"] if it.startswith("nilas.re")] == ["nilas.referenced-ms.fresh"]


def use_clock(folder, monkeypatch):
    try:
        clock = WrongClock(folder)
    except programs.Missing as missing:
        pytest.skip(str(missing))
    for name, value in clock.variables.items():
        monkeypatch.setenv(name, value)
    return clock


@contextlib.contextmanager
def lake_with_clock(folder, monkeypatch):
    """With a dropped table and an emptied one. Yields a function that tells which of them can still be undone."""
    clock = use_clock(folder, monkeypatch)
    with Lake(folder, SETTINGS) as lake:
        space = Namespace(lake.platform)
        for table in ("dropped", "t"):
            sql(lake, f"CREATE TABLE {space.name}.{table} AS SELECT 1 AS id")
        location, [first] = space.load("dropped")["metadata"]["location"], snapshots(space)
        sql(lake, f"DROP TABLE {space.name}.dropped")
        sql(lake, f"DELETE FROM {space.name}.t")
        yield lake, space, clock, lambda: [bool(files(lake, location)), first in snapshots(space)]


@pytest.mark.parametrize("days", [365, pytest.param(-365, marks=pytest.mark.long)])
def test_a_wrong_clock_destroys_nothing_and_stops_no_writer(tmp_path, monkeypatch, days):
    with lake_with_clock(tmp_path, monkeypatch) as (lake, space, clock, can_undo):
        name, true_ms = f"{space.name}.t", time.time() * 1000
        lake.platform.kill()
        clock.set(days * DAY_SECONDS)
        lake.platform.start()
        for value in (1, 2):
            sql(lake, f"INSERT OVERWRITE {name} VALUES ({value})")
        succeeded(space.create("meanwhile"))
        sql(lake, f"DROP TABLE {space.name}.meanwhile")
        year = time.gmtime(time.time() + days * DAY_SECONDS).tm_year
        until("a pass has ended", lambda: str(status(lake.platform, name)["maintained_at"]).startswith(str(year)))
        until("the jump is noticed", lambda: probation_seconds(lake.data) > 3)
        assert can_undo() == [True, True]
        clock.set(0)
        metadata = space.load("t")["metadata"]
        times = [metadata["last-updated-ms"], *(it["timestamp-ms"] for log in ("snapshot-log", "metadata-log") for it in metadata[log])]
        written = [it["timestamp-ms"] for it in metadata["snapshots"]]
        assert all(true_ms - DAY_MS < it < (time.time() + 1) * 1000 for it in times + written)
        # apache/iceberg#17360
        assert written == sorted(set(written))
        until("the drop's grace starts now", lambda: true_ms - DAY_MS < dropped(lake, space)[-1]["dropped-at-ms"] <= time.time() * 1000)
        sql(lake, f"INSERT INTO {name} VALUES (3)")
        assert sql(lake, f"SELECT id FROM {name} ORDER BY id") == [[2], [3]] and can_undo() == [True, True]


@pytest.mark.long
def test_a_lake_that_was_stopped_for_a_week_gets_its_space_back(tmp_path, monkeypatch):
    with lake_with_clock(tmp_path, monkeypatch) as (lake, _, clock, can_undo):
        clock.set(8 * DAY_SECONDS)
        until("half of the probation is over", lambda: probation_seconds(lake.data) > 15)
        lake.platform.kill()
        assert probation_seconds(lake.data) > 15
        lake.platform.start()
        until("both are gone", lambda: can_undo() == [False, False])
        steps = sql(lake, "SELECT DISTINCT action FROM nilas_sys.journal WHERE access_key = 'maintenance' ORDER BY 1")
        assert ["expire_snapshot"] in steps and ["purge_table"] in steps


@pytest.mark.parametrize("is_wrong", [False, True])
def test_a_jump_that_has_lasted_counts_only_if_the_origins_clock_agrees(tmp_path, monkeypatch, is_wrong):
    stored, offset_ms = tmp_path / "origin/lake" / CLOCK_KEY, 2 * DAY_MS if is_wrong else 0
    stored.parent.mkdir(parents=True)
    jump = {"offset_ms": 2 * DAY_MS, "seen_ms": DAY_MS}
    stored.write_text(json.dumps({"trusted_ms": int(time.time() * 1000) + offset_ms - 2 * DAY_MS, "jump": jump}))
    use_clock(tmp_path, monkeypatch).set(offset_ms // 1000)
    # This origin accepts the signatures of the wrong clock, but its objects have true times.
    origin = Node(None, tmp_path, {"origin.kind": "local", "origin.path": str(tmp_path / "origin")}, shards=1)
    with contextlib.ExitStack() as stack:
        stack.callback(origin.stop)
        lake = stack.enter_context(Lake(tmp_path / "lake", SETTINGS, origin=origin.endpoint))
        if is_wrong:
            until("the log says why", lambda: "differs from the origin's" in lake.platform.child.text())
        else:
            until("the jump is followed", lambda: not json.loads(stored.read_text())["jump"])
    assert abs(json.loads(stored.read_text())["trusted_ms"] - time.time() * 1000) < DAY_MS


def test_a_step_goes_ahead_while_the_journal_cannot_be_written_and_its_entry_follows(lake):
    with recorder_before(lake.endpoint, lake.folder) as recorder:
        other = lake.start_platform({"query.node": recorder.endpoint.url})
        space = Namespace(other)
        succeeded(space.create("t"))
        recorder.play({"fault": "status", "status": 403, "code": "AccessDenied", "method": "PUT", "prefix": "/lake/nilas/_nilas/journal/"})
        succeeded(space.request("DELETE", "tables/t?purgeRequested=true"))
        assert len(succeeded(other.request("GET", f"/catalog/v1/nilas/journal?table={space.name}.t"))["entries"]) == 2
        assert journal(lake, "--table", f"{space.name}.t") == []
        recorder.lift()
        other.stop()
    assert {it["action"] for it in journal(lake, "--table", f"{space.name}.t")} == {"drop_table", "purge_table"}


def test_connect_offers_a_key_that_cannot_drop_and_doctor_reports_the_space_of_drops(tmp_path):
    with Up(tmp_path, variables={"NILAS_PLATFORM_POSTGRES": "postgres:///nilas?host=/nonexistent&user=nilas"}) as up:
        up.nilas("sql", "CREATE SCHEMA shop; CREATE TABLE shop.t AS SELECT 1 AS id")
        text = up.nilas("connect", "pyiceberg", "--read-only").stdout
        assert text == up.nilas("connect", "pyiceberg", "--read-only").stdout and up.variables["AWS_SECRET_ACCESS_KEY"] not in text
        access_key, secret_key = re.search(r'"credential": "([^:"]+):([^"]+)"', text).groups()
        reader = up.variables | {"AWS_ACCESS_KEY_ID": access_key, "AWS_SECRET_ACCESS_KEY": secret_key}
        until("it reads", lambda: cli.nilas("sql", "SELECT * FROM shop.t", env=reader, status=None).returncode == 0)
        assert "admin" in cli.nilas("sql", "DROP TABLE shop.t", env=reader, status=4).stderr
        assert "nilas env" in up.nilas("connect", "--read-only", "--endpoint=https://other.example", status=2).stderr

        up.catalog().drop_table("shop.t")
        assert re.search(r"KiB in 1 dropped table.*purge --older-than 7d", up.nilas("doctor", status=None).stdout)
        assert "Purged 1 table" in up.nilas("catalog", "purge", "--older-than=0").stdout
        assert "dropped table" not in up.nilas("doctor", status=None).stdout
