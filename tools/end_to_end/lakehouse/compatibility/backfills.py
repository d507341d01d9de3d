"""A directory of `nilas up` that was stopped while its workers were in the middle of their work.

While the secret `HOLD` is set, each worker sleeps at one chosen event. The recording has no such secret, so the work continues
as soon as a platform starts on it. These pipelines read `shop.orders`, which has one order on each of four days:

- `load` appends. Its backfill has run the first day, failed on the second, and was interrupted on the third.
  Its subscriber `copy` has yet to handle the first commit, and a row that was inserted by hand.
- `daily` has been redone with a corrected factor. Of its readers, `report` has followed for two days, `latest` waits for
  `report`, `ledger` appends and so cannot follow, and `away` was undeployed.
- `years` is catching up in order, and `consumer` has stored one of three messages.
"""

import dataclasses
import json
import pathlib
from collections.abc import Callable, Iterator
from typing import Any

from ..cluster import wait_patiently
from ..up import Up
from . import lake, names, services, user_pages
from .binaries import Binaries, write_json
from .lake import SECONDS_MAX

DAYS = ["--from", "2025-03-01", "--to", "2025-03-05"]
VARIABLES = {"NILAS_PLATFORM_SANDBOX": "off", "NILAS_PLATFORM_RUNS_MAX": "16", "NILAS_PLATFORM_MAINTENANCE": "false"}
ORDERS = """
CREATE SCHEMA shop;
CREATE TABLE shop.orders (day DATE, n BIGINT);
INSERT INTO shop.orders VALUES ('2025-03-01', 1), ('2025-03-02', 2), ('2025-03-03', 3), ('2025-03-04', 4);
"""
PROGRAM = """import os, time

def worker(ctx):
    if "messages" in ctx.data:
        rows = ctx.messages
    elif "snapshot_id" in ctx.data:
        rows = [{"day": it["day"], "n": it["n"] if it["_change_type"] == "insert" else -it["n"]} for it in ctx.changes()]
    elif source := os.environ.get("SOURCE"):
        rows = ctx.client.sql(f"SELECT day, n * {os.environ['FACTOR']} AS n FROM {source} WHERE day = $1", [ctx.interval_start.date()])
    else:
        rows = [{"day": ctx.interval_start.date(), "n": ctx.interval_start.year}]
    held = os.environ["HOLD"].split()
    for row in rows:
        assert f"fail:{os.environ['NAME']}:{row['n']}" not in held
        if f"{os.environ['NAME']}:{row['n']}" in held:
            ctx.log("held")
            time.sleep(600)
    ctx.outputs["rows"].append(rows)
"""
HOLD = "fail:load:2 load:3 copy:1 report:30 years:2022 consumer:2"
# The schedule never ticks, so the recording does not change as it ages.
DAILY = 'trigger = [{cron = "@daily", start = 2100-01-01}]\n'
FOLLOWS = DAILY + "follow_redo = true\n"
REPLACES = 'mode = "replace_interval"\ninterval_column = "day"\npartition_by = ["month(day)"]\n'


@dataclasses.dataclass(frozen=True)
class Worker:
    """Its output is the table of its own name in `shop`."""

    keys: str
    source: str = ""
    output: str = ""
    factor: int = 1


WORKERS = {
    "load": Worker(DAILY, "shop.orders"),
    "copy": Worker('trigger = [{event = "org.apache.iceberg.snapshot.committed", subject = "shop.load", existing = true}]\n', "shop.load"),
    "daily": Worker(FOLLOWS, "shop.orders", REPLACES),
    "report": Worker(FOLLOWS, "shop.daily", REPLACES),
    "latest": Worker(FOLLOWS, "shop.report", 'mode = "merge"\nkey = ["day"]\n'),
    "ledger": Worker(DAILY, "shop.daily"),
    "away": Worker(FOLLOWS, "shop.daily", REPLACES),
    "years": Worker('trigger = [{cron = "@yearly", start = 2020-01-01, catchup = "sequential"}]\n'),
    "consumer": Worker('trigger = [{queue = "orders", batch = 1, wait = "0s"}]\n', output="new_columns = true\n"),
}
COMMANDS = [
    "deployments",
    "history report",
    "runs report",
    "runs load --state succeeded",
    "backfill daily --from 2025-03-04 --to 2025-03-05",
    "backfill daily --from 2025-03-04 --to 2025-03-05 --force",
    "backfill daily --from 2025-03-04 --to 2025-03-05 --redo",
    "backfill ledger --from 2025-03-04 --to 2025-03-05 --redo",
    "cancel load --backfill",
    "skip ledger",
]
ROUTES = ["/v1/schedules", "/v1/subscriptions", "/v1/workers", "/v1/queues", "/v1/deployments/daily/intervals"]


def record(binaries: Binaries, folder: pathlib.Path, release: pathlib.Path) -> None:
    """The names are those that the release shows once it has finished the work itself."""
    with Up(folder / "lake", variables=VARIABLES, program=binaries.folder / "nilas") as up:
        _start_redo(up)
        _start_others(up)
        interrupted = {name: rows(up, name) for name in WORKERS}
        stored_positions = positions(up)
        assert all(stored_positions.values()), stored_positions
        assert up.stop() == 0
    (up.directory / "secrets/HOLD").write_text("nothing")
    lake.pack(folder, release / "backfills.tar.xz")
    (folder / "again").mkdir()
    with Up(lake.unpack(release, folder / "again", "backfills"), variables=VARIABLES, program=binaries.folder / "nilas") as up:
        wait(up, lambda: rows(up, "latest") == [10, 20, 30, 40])
        up.nilas("retry", "load")
        wait(up, lambda: rows(up, "copy") == [1, 2, 3, 4, 9])
        found: dict[str, Any] = {"interrupted": interrupted, "positions": stored_positions, "records": records(up)}
        found["names"] = user_pages.shown(observe_names(binaries, up))
    write_json(release / "backfills.json", found)


def deploy(up: Up, name: str, worker: Worker, table: str = "") -> None:
    (folder := up.directory.with_name(name)).mkdir(exist_ok=True)
    (folder / "main.py").write_text(PROGRAM)
    (folder / "deployment.toml").write_text(
        f'name = "{name}"\nmain = "main.py"\nattempts = 1\nsecrets = ["HOLD"]\n{worker.keys}'
        f'env = {{NAME = "{name}", SOURCE = "{worker.source}", FACTOR = "{worker.factor}"}}\n'
        f"grants.read = {json.dumps(worker.source.split())}\n"
        f'[output.rows]\ntable = "shop.{table or name}"\ncolumns = ["day date", "n bigint"]\n{worker.output}'
    )
    up.nilas("deploy", folder)


def wait(up: Up, holds: Callable[[], object]) -> None:
    wait_patiently(holds, lambda: up.nilas("deployments").stdout + up.nilas("runs").stdout, SECONDS_MAX)


def rows(up: Up, name: str) -> list[int]:
    return [n for [n] in up.sql(f"SELECT n FROM shop.{name} ORDER BY n")]


def mark(up: Up, name: str) -> str:
    deployment = services.ask_platform(up, "GET", f"/v1/deployments/{name}").json()
    return deployment.get("stopped") or deployment.get("incomplete", "")


def records(up: Up) -> dict[str, Any]:
    return {name: services.ask_platform(up, "GET", f"/v1/deployments/{name}").json()["record"] for name in WORKERS if name != "away"}


def positions(up: Up) -> dict[str, list[list[int]]]:
    """The ranges of time that the table of each scheduled worker has."""
    catalog, scheduled = up.catalog(), [name for name, worker in WORKERS.items() if "cron" in worker.keys]
    properties = {name: catalog.load_table(f"shop.{name}").properties for name in scheduled}
    return {name: json.loads(properties[name].get(f"nilas.intervals.{name}", "[]")) for name in scheduled}


def _await_four_runs(up: Up, name: str) -> None:
    wait(up, lambda: up.nilas("runs", name).stdout.count("succeeded") == 4)


def _start_redo(up: Up) -> None:
    up.nilas("sql", input=ORDERS)
    (up.directory / "secrets/HOLD").write_text(HOLD)
    for name in ("daily", "report", "latest", "ledger", "away"):
        deploy(up, name, WORKERS[name])
        up.nilas("backfill", name, *DAYS)
        _await_four_runs(up, name)
    up.nilas("undeploy", "away")
    deploy(up, "daily", dataclasses.replace(WORKERS["daily"], factor=10))
    up.nilas("backfill", "daily", *DAYS, "--redo")
    _wait_until_held(up, "report")


def _start_others(up: Up) -> None:
    for name in ("load", "copy", "years", "consumer"):
        deploy(up, name, WORKERS[name])
    up.nilas("backfill", "load", *DAYS)
    for n in (1, 2, 3):
        up.nilas("queue", "send", "orders", json.dumps({"n": n}))
    for name in ("load", "copy", "years", "consumer"):
        _wait_until_held(up, name)
    up.sql("INSERT INTO shop.load VALUES ('2025-02-01', 9)")


def _wait_until_held(up: Up, name: str) -> None:
    wait(up, lambda: "held" in up.nilas("logs", name).stdout)


def observe_names(binaries: Binaries, up: Up) -> Iterator[str]:
    """Changes the lake."""
    for route in ROUTES:
        yield from names.route_names(f"GET {route}", services.ask_platform(up, "GET", route))
    for line in COMMANDS:
        yield from names.command_names(binaries, line, cwd=up.directory.parent, env=up.variables)
