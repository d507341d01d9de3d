"""A maintained lake on a bucket, its directory, and its backups under another prefix of that bucket.

The lake has views, a branch, a dropped table and view, expired snapshots, a journal, a database, and two paused subscribers that
each lack one event. One of those has been renamed. The first of two backups precedes the workers and the database.
The lake is on a bucket because only such a lake has an owner. A node with a local directory serves as that bucket.
Recording needs root, to give the lake a host name that makes every later start a move to another machine.
"""

import contextlib
import dataclasses
import json
import pathlib
import re
from collections.abc import Iterator
from typing import Any

import pyarrow

from .. import cli
from ..client import until
from ..up import Up
from . import directory, lake, names, services, user_pages
from .binaries import BUCKET, Binaries, read_json, write_json
from .lake import SECONDS_MAX

LOCATION, BACKUP = f"s3://{BUCKET}/nilas", f"s3://{BUCKET}/backup"
HOST = "recorded-host"
STATE, CLOCK = "nilas/_nilas/catalog.json", "nilas/_nilas/journal/clock.json"
CENTURY_MS = 100 * 365 * 86_400_000
# Snapshots expire at once by their count. Their keys and listed files stay for as long as the recording is used.
SHORT_HISTORY = f"""'nilas.maintenance.max-snapshots' = '1', 'nilas.maintenance.min-snapshot-age-ms' = '0',
    'history.expire.max-snapshot-age-ms' = '{CENTURY_MS}', 'nilas.maintenance.delete-after-ms' = '{CENTURY_MS}'"""
NOT_MAINTAINED = "'nilas.maintenance.enabled' = 'false'"
TABLES = f"""
CREATE SCHEMA shop;
CREATE TABLE shop.orders (id BIGINT) WITH ({SHORT_HISTORY});
CREATE TABLE shop.events (id BIGINT) WITH ({SHORT_HISTORY});
CREATE TABLE shop.cities (id BIGINT, name VARCHAR) WITH ({NOT_MAINTAINED});
INSERT INTO shop.cities VALUES (1, 'Oslo'), (2, 'Lima');
CREATE VIEW shop.all_cities AS SELECT * FROM shop.cities;
CREATE VIEW shop.renamed (city) AS SELECT name FROM shop.all_cities WHERE id = 2;
ALTER TABLE shop.cities ADD COLUMN size BIGINT;
ALTER TABLE shop.cities CREATE BRANCH audit;
INSERT INTO "shop"."cities@audit" VALUES (3, 'Pune', 7);
CREATE TABLE shop.dropped WITH ({NOT_MAINTAINED}) AS SELECT 7 AS id;
DROP TABLE shop.dropped;
CREATE VIEW shop.dropped_view AS SELECT 8 AS id;
DROP VIEW shop.dropped_view;
"""
QUERIES = {
    "orders": "SELECT * FROM shop.orders ORDER BY id",
    "events": "SELECT * FROM shop.events ORDER BY id",
    "main": "SELECT * FROM shop.cities ORDER BY id",
    "branch": 'SELECT * FROM shop."cities@audit" ORDER BY id',
    "view": "SELECT * FROM shop.all_cities ORDER BY id",
    "view_with_columns": "SELECT city FROM shop.renamed",
    "followed": "SELECT id FROM shop.followed ORDER BY id",
    "consumed": "SELECT id FROM shop.consumed ORDER BY id",
}
JOURNAL = "SELECT recorded_at, action, table_name, reason, access_key, object FROM nilas_sys.journal ORDER BY ALL"
# The event 2 writes no row, so the position after it is in no output table.
WORKER = """def worker(ctx):
    ids = [row["id"] for row in {rows}]
    ctx.log(f"got {{ids}}")
    if ids != [2]:
        ctx.outputs["ids"].append([{{"id": id}} for id in ids])
"""
# For each worker, its rows and its record.
WORKERS = {
    "follower": (
        "ctx.changes()",
        """trigger = [{event = "org.apache.iceberg.snapshot.committed", subject = "shop.orders"}]
grants.read = ["shop.orders"]
output.ids = {table = "shop.followed", columns = ["id bigint"]}
""",
    ),
    "consumer": (
        "ctx.messages",
        """trigger = [{queue = "orders", batch = 1}]
output.ids = {table = "shop.consumed", columns = ["id bigint"]}
""",
    ),
}
COMMANDS = [
    "catalog export",
    "catalog restore lake",
    "catalog dropped",
    "catalog journal",
    "catalog adopt shop.cities",
    "share alice shop --host=127.0.0.1",
    "skip follower",
    "retry consumer",
    "cancel consumer",
    "undeploy consumer",
    "queue delete orders --force",
]


@dataclasses.dataclass(frozen=True)
class Unpacked:
    """A recording whose bucket is being served. The lake's directory is `lake` in `folder`."""

    binaries: Binaries
    folder: pathlib.Path
    variables: dict[str, str]

    def start(self, name: str, *flags: str, **variables: str) -> Up:
        """Maintenance is as configured, but its first pass is two minutes away."""
        program = self.binaries.folder / "nilas"
        return Up(self.folder / name, *flags, variables=self.variables | variables, program=program, as_configured=True)

    def path(self, key: str) -> pathlib.Path:
        return self.folder / "origin" / BUCKET / key

    def lake_command(self, *arguments: str) -> Any:
        return self.binaries.json("lake", *arguments, cwd=self.folder, env=self.variables)


def record(binaries: Binaries, folder: pathlib.Path, release: pathlib.Path) -> None:
    """What the release reads back is the expectation for later ones."""
    with _bucket(binaries, folder) as new:
        renamed = ["unshare", "--uts", "sh", "-ec", f'hostname {HOST}; exec "$@"', "sh"]
        variables = new.variables | {"NILAS_PLATFORM_MAINTENANCE_INTERVAL": "1s"}
        options: dict[str, Any] = {"prefix": renamed, "program": binaries.folder / "nilas", "as_configured": True}
        with Up(folder / "lake", f"--bucket={LOCATION}", variables=variables, **options) as up:
            up.nilas("sql", input=TABLES)
            _put_note(up, "first")
            new.lake_command("copy", "lake", BACKUP)
            _put_note(up, "second")
            _fill(up)
            until("maintenance has stored its results", lambda: _is_settled(up), SECONDS_MAX)
            assert up.stop() == 0
        new.lake_command("copy", "lake", BACKUP)
    _check_content(folder / "origin" / BUCKET)
    trusted_ms = read_json(folder / "origin" / BUCKET / CLOCK)["trusted_ms"]
    lake.pack(folder, release / "pipeline.tar.xz")
    # The backup repeats the database's files, which only a large dictionary finds.
    directory.pack(folder, release / "pipeline.bucket.tar.xz", preset=9)
    with unpack(binaries, release, folder / "again") as again:
        found: dict[str, Any] = {"trusted_ms": trusted_ms, "backups": again.lake_command("backups", BACKUP)["backups"]}
        found["backup_names"] = user_pages.shown(lake_names(again))
        with again.start("lake") as up:
            found |= {"journal": up.sql(JOURNAL), "folders": folders(up)}
            found |= {"maintenance": maintenance(up), "listed_files": listed_files(up), "data": describe(up)}
            found["names"] = user_pages.shown(observe_names(binaries, up))
    assert found["listed_files"] and found["maintenance"]["tables"]["orders"]["state"] == "blocked", found
    assert {"drop_table", "expire_snapshot"} <= {entry[1] for entry in found["journal"]}, found["journal"]
    write_json(release / "pipeline.json", found)


def _check_content(bucket: pathlib.Path) -> None:
    """Fails if a format that only this recording has is missing from it."""
    for folder in ("inventories", "pages", "versions"):
        assert any((bucket / "backup/_nilas/backups" / folder).iterdir()), folder
    for folder in ("events", "dropped"):
        assert any((bucket / "nilas/_nilas/journal" / folder).iterdir()), folder
    state = read_json(bucket / STATE)
    assert any("files_until_ms" in str(table.get("prior_content")) for table in state["tables"]), state
    [view] = (it for it in state["views"] if it["name"] == "all_cities")
    [version] = read_json(bucket / view["metadata"].partition(f"{BUCKET}/")[2])["versions"]
    assert json.loads(version["summary"]["nilas.source-fields"])[0]["ids"], version
    assert (bucket / "nilas/_nilas/positions/former_follower.json").exists()


@contextlib.contextmanager
def unpack(binaries: Binaries, release: pathlib.Path, folder: pathlib.Path) -> Iterator[Unpacked]:
    directory.unpack(release / "pipeline.bucket.tar.xz", folder)
    file = lake.unpack(release, folder, "pipeline") / "nilas.toml"
    with _bucket(binaries, folder) as unpacked:
        file.write_text(re.sub(r"(?m)^endpoint = .*", f'endpoint = "{unpacked.variables["AWS_ENDPOINT_URL"]}"', file.read_text()))
        yield unpacked


@contextlib.contextmanager
def _bucket(binaries: Binaries, folder: pathlib.Path) -> Iterator[Unpacked]:
    with binaries.serve(folder, directory.settings(folder) | {"server.shards": 1}) as origin:
        yield Unpacked(binaries, folder, cli.environment(origin.endpoint))


def _put_note(up: Up, text: str) -> None:
    """An object that changes between the backups, so that the first one needs its former version."""
    (file := up.directory.with_name("note")).write_text(text)
    up.nilas("put", file, f"{LOCATION}/notes/note")


def _fill(up: Up) -> None:
    # Its folder already has a file, which the catalog must never delete.
    schema, properties = pyarrow.schema([("id", pyarrow.int64())]), {"nilas.maintenance.enabled": "false"}
    up.catalog().create_table("shop.notes", schema, f"{LOCATION}/notes", properties=properties)
    write_with_key(up, "first", 1)
    write_with_key(up, "second", 2)
    up.sql("INSERT OVERWRITE shop.events VALUES (3)")
    _deploy(up, "former_follower", *WORKERS["follower"])
    _deploy(up, "consumer", *WORKERS["consumer"])
    send(up, 1)
    _wait_for_runs(up, "former_follower", set(), 1)
    up.nilas("undeploy", "former_follower")
    _deploy(up, "follower", *WORKERS["follower"])
    assert services.ask_platform(up, "GET", "/v1/deployments/follower").json()["record"]["position_name"] == "former_follower"
    send(up, 2)
    for name in WORKERS:
        _wait_for_runs(up, name, set(), 2)
        up.nilas("pause", name)
    send(up, 3)
    up.nilas("db", "create", "notes")
    lake.psql(up, "CREATE TABLE notes AS SELECT generate_series(1, 100) AS n")


def _deploy(up: Up, name: str, rows: str, keys: str) -> None:
    (folder := up.directory.with_name(name)).mkdir()
    (folder / "deployment.toml").write_text(f'name = "{name}"\nmain = "main.py"\n{keys}')
    (folder / "main.py").write_text(WORKER.format(rows=rows))
    up.nilas("deploy", folder)


def _is_settled(up: Up) -> bool:
    records = read_json(up.directory.with_name("origin") / BUCKET / "nilas/_nilas/maintenance.json")["tables"]
    is_stored = not any(it["is_unsettled"] for location, it in records.items() if "/shop/" in location)
    states = {it["name"]: it["state"] for it in _maintenance_page(up)["tables"] if it["namespace"] == ["shop"]}
    return is_stored and "pending" not in states.values() and states["orders"] == "blocked"


def _maintenance_page(up: Up) -> Any:
    return services.ask_platform(up, "GET", "/v1/maintenance").json()


def maintenance(up: Up) -> dict[str, Any]:
    """The results of the last passes. An idle table becomes `pending` as the recording ages."""
    page = _maintenance_page(up)
    tables = {it["name"]: it for it in page["tables"] if it["namespace"] == ["shop"]}
    for table in tables.values():
        del table["overdue_seconds"]
        table["state"] = table["state"].replace("pending", "idle")
    return {"is_on": page["is_on"], "tables": tables}


def folders(up: Up) -> Any:
    """What the catalog knows of the files that `shop.notes` found in its folder."""
    return json.loads(up.catalog().load_table("shop.notes").config["nilas.folders"])


def listed_files(up: Up) -> list[str]:
    """The files of `shop.events` that wait for their deletion."""
    return [name for kind, name, _ in up.sql("VACUUM shop.events DRY RUN") if kind == "file"]


def write_with_key(up: Up, key: str, row: int, status: int | None = 0) -> Any:
    arguments = ["ingest", "shop.events", "-", "--format=csv", f"--idempotency-key={key}", "--json"]
    return up.nilas(*arguments, input=f"id\n{row}\n", status=status)


def describe(up: Up) -> dict[str, Any]:
    """What the lake holds, after writes that the keys of expired snapshots must recognise."""
    until("the platform has its deployments", lambda: "notes" in up.nilas("db", "list", status=None).stdout, SECONDS_MAX)
    return {
        "repeated_write": json.loads(write_with_key(up, "first", 1).stdout),
        "exit_of_changed_write": write_with_key(up, "second", 9, status=None).returncode,
        "rows": {name: up.sql(query) for name, query in QUERIES.items()},
        "notes": lake.psql(up, "SELECT sum(n) FROM notes"),
    }


def send(up: Up, number: int) -> None:
    """An event for each worker."""
    up.sql(f"INSERT INTO shop.orders VALUES ({number})")
    up.nilas("queue", "send", "orders", json.dumps({"id": number}))


def resume(up: Up) -> dict[str, list[str]]:
    """Resumes the workers and sends them the event 4. Returns what the program of each has got by the end of that run."""
    earlier = {name: set(_deliveries(up, name)) for name in WORKERS}
    for name in WORKERS:
        up.nilas("resume", name)
    send(up, 4)
    return {name: _wait_for_runs(up, name, earlier[name], 4) for name in WORKERS}


def _deliveries(up: Up, name: str) -> dict[int, Any]:
    entries = map(json.loads, up.nilas("logs", name, "--json").stdout.splitlines())
    return {it["seq"]: it for it in entries if it["message"].startswith("got ")}


def _wait_for_runs(up: Up, name: str, earlier: set[int], last: int) -> list[str]:
    """The workers' lines that are not `earlier`, once the run of the event `last` has succeeded."""
    entries: list[Any] = []

    def has_succeeded() -> bool:
        entries[:] = [it for seq, it in _deliveries(up, name).items() if seq not in earlier]
        runs = [it["run"] for it in entries if it["message"] == f"got [{last}]"]
        return bool(runs) and services.ask_platform(up, "GET", f"/v1/runs/{runs[0]}").json()["state"] == "succeeded"

    until(f"{name} has handled the event {last}", has_succeeded, SECONDS_MAX)
    return [it["message"] for it in entries]


def lake_names(unpacked: Unpacked) -> Iterator[str]:
    """Updates the backup."""
    for line in (f"lake copy lake {BACKUP}", f"lake backups {BACKUP}", "lake adopt lake"):
        yield from names.command_names(unpacked.binaries, line, cwd=unpacked.folder, env=unpacked.variables)


def observe_names(binaries: Binaries, up: Up) -> Iterator[str]:
    """Changes the lake."""
    options = {"cwd": up.directory.parent, "env": up.variables}
    # The other fields depend on how far the node has warmed the tables, and are in `names`.
    yield from (it for it in names.command_names(binaries, "tables", **options) if "maintenance" in it)
    up.nilas("sql", input="CREATE TABLE shop.spare AS SELECT 1 AS n; DROP TABLE shop.spare;")
    for line in COMMANDS:
        yield from names.command_names(binaries, line, **options)
    yield from names.command_names(binaries, "catalog undrop", dropped_id(up, "spare"), **options)
    up.sql("DROP TABLE shop.spare")
    yield from names.command_names(binaries, "catalog purge", dropped_id(up, "spare"), **options)


def dropped_id(up: Up, name: str) -> str:
    [found] = (it["id"] for it in json.loads(up.nilas("catalog", "dropped", "--json").stdout)["dropped"] if it["name"] == name)
    return str(found)
