"""A directory of `nilas up` with what `lake` lacks: a stateful container, every trigger, state, logs and a scoped token.

The running lake also shows the names of the commands and routes that need `nilas-query` or `nilas-platform`.
"""

import dataclasses
import pathlib
import re
import tomllib
import urllib.parse
from collections.abc import Iterator
from typing import Any

import requests

from ..admin_token import as_owner
from ..client import until
from ..scoped import READ_ONLY, Scoped
from ..up import Up
from . import lake, names, user_pages
from .binaries import BUCKET, Binaries, write_json
from .lake import SECONDS_MAX

TOKEN_SECONDS = 100 * 365 * 86_400
STATE = "/v1/state/cursor?deployment=plain"
SERVER = """import http.server, os
class Handler(http.server.SimpleHTTPRequestHandler):
    def do_PUT(self):
        with open("note", "wb") as file:
            file.write(self.rfile.read(int(self.headers["Content-Length"])))
        self.do_GET()
os.chdir(os.environ["NILAS_VOLUME"])
http.server.ThreadingHTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Handler).serve_forever()
"""
WORKER = """def worker(ctx):
    ctx.log("a line of the log")
    ctx.outputs["ids"].append({"id": 1})
"""
# The records have every key except `image` and `grants.databases`.
RECORDS = {
    "board": """kind = "container"
shape = "stateful"
volume = "/data"
on_idle = "stop"
public = true
health = "/"
""",
    "web": """kind = "container"
command = ["--quiet"]
port = 8000
replicas_max = 2
requests_per_replica = 4
idle = "1m"
writable = ["/cache"]
websockets = "hibernate"
""",
    "plain": 'output.ids = {table = "shop.ids", columns = ["id bigint"]}\n',
    "triggered": """kind = "worker"
placement = "local"
network = "isolated"
secrets = ["HOOK"]
env = {REGION = "north"}
timeout = "5m"
memory = "256MiB"
cpu = 0.5
attempts = 2
concurrency = 2
lookback = "6d"
time_columns = {"shop.ids" = false}
output.ids = {table = "shop.copies", columns = ["id bigint"]}
grants = {read = ["shop.ids"], write = ["shop.copies"], queues = ["out"], hosts = ["api.example.com:443"]}
trigger = [
    {cron = "0 0 1 1 *", timezone = "Europe/Oslo", start = "2020-01-01", catchup = "none"},
    {webhook = "HOOK"},
    {event = "order.placed", source = "/shop", subject = "books"},
    {event = "org.apache.iceberg.snapshot.committed", subject = "shop.ids"},
    {queue = "in", batch = 7},
]
""",
}
# A stored idempotency key has a digest of its request, which covers the types that parameters get.
KEYED_WRITES: dict[str, Any] = {
    "/v1/tables/shop.ids/commit": {"rows": [{"id": 2}]},
    "/v1/query": {
        "sql": "INSERT INTO shop.ids SELECT $1 WHERE $2 < $3 AND $4 <> '' AND $5 AND $6 IS NULL AND cardinality($7) = 2",
        "params": [3, 1.5, 1e30, "2026-01-01", True, None, [1, 2]],
    },
}
COMMANDS = [
    "deployments",
    "history triggered",
    "catalog export",
    "env lake",
    "ingest shop.loaded rows.csv --create",
    "init example --language=python --trigger=queue",
    "check plain",
    "run plain --wait",
    "runs plain",
    "logs plain",
    "pause plain",
    "run plain",
    "resume plain",
    "backfill triggered --from 2021-01-01 --to 2023-01-01",
    "queue send in 1",
    "queue seek in --group audit --to earliest",
    "queue receive in --group audit",
    "queue list",
    "undeploy web",
    "rollback web",
    *(f"deploy {name}" for name in RECORDS),
    "db create app",
    "db url app",
    "db alter app --retention=3d",
    "db extension app pg_trgm",
    "db backup app",
    "db restore app --as copy",
    "db list",
    "db delete copy",
]


def record(binaries: Binaries, folder: pathlib.Path, release: pathlib.Path) -> None:
    """What the release reads back is the expectation for later ones."""
    with Up(folder / "lake", program=binaries.folder / "nilas") as up:
        _fill(up)
        secret = tomllib.loads((up.directory / "nilas.toml").read_text())["auth"]["session_secret"]
        token = Scoped.issue((BUCKET, "shared/", READ_ONLY), seconds=TOKEN_SECONDS, secret=secret)
        assert up.stop() == 0
    lake.pack(folder, release / "services.tar.xz")
    (folder / "again").mkdir()
    with Up(lake.unpack(release, folder / "again", "services"), program=binaries.folder / "nilas") as up:
        found: dict[str, Any] = {"data": describe(up, token), "names": user_pages.shown(observe_names(binaries, up))}
    assert {"lookback_ms", "time_columns"} <= found["data"]["records"]["triggered"].keys(), found["data"]
    write_json(release / "services.json", found | {"token": dataclasses.asdict(token)})


def _write_files(folder: pathlib.Path) -> None:
    (folder / "rows.csv").write_text("id\n1\n")
    for name, keys in RECORDS.items():
        (folder / name).mkdir()
        (folder / name / "deployment.toml").write_text(f'name = "{name}"\nmain = "main.py"\n{keys}')
        (folder / name / "main.py").write_text(SERVER if '"container"' in keys else WORKER)


def _fill(up: Up) -> None:
    folder = up.directory.parent
    _write_files(folder)
    (up.directory / "secrets/HOOK").write_text("a-secret-of-the-webhook")
    up.nilas("deploy", folder / "plain")
    up.nilas("run", "plain", "--wait")
    _write_with_keys(up)
    for name in RECORDS:
        up.nilas("deploy", folder / name)
    up.nilas("pause", "triggered")
    up.nilas("put", folder / "rows.csv", f"s3://{BUCKET}/shared/rows.csv")
    ask_platform(up, "PUT", STATE, {"page": 7}).raise_for_status()
    _note(up, "PUT", "in the volume")
    ask_platform(up, "POST", "/v1/logs/flush", {}).raise_for_status()


def describe(up: Up, token: Scoped) -> dict[str, Any]:
    until("the platform has its deployments", lambda: "board" in up.nilas("deployments", status=None).stdout, SECONDS_MAX)
    shared = token.boto3(up.variables["AWS_ENDPOINT_URL"]).get_object(Bucket=BUCKET, Key="shared/rows.csv")
    _write_with_keys(up)
    return {
        "ids": up.sql("SELECT id FROM shop.ids ORDER BY id"),
        "records": {name: _revision(up, name)["record"] for name in RECORDS},
        "volume": _note(up, "GET"),
        "state": ask_platform(up, "GET", STATE).json(),
        "log": up.sql("SELECT run, attempt, kind, message FROM nilas_sys.logs WHERE deployment = 'plain' ORDER BY seq"),
        "shared": shared["Body"].read().decode(),
    }


def observe_names(binaries: Binaries, up: Up) -> Iterator[str]:
    """Changes the lake."""
    options = {"cwd": up.directory.parent, "env": up.variables}
    _write_files(up.directory.parent)
    for program in ("nilas-query", "nilas-platform"):
        yield from (f"flag {program} {it}" for it in re.findall(r"(?m)^ +(--[\w.-]+)", binaries.run(program, "--help").stdout))
    yield from names.fields("field nilas up:", up.info)
    yield from (f"catalog {route}" for route in ask_platform(up, "GET", "/catalog/v1/config").json()["endpoints"])
    url = f"{up.variables['NILAS_ADMIN_ENDPOINT']}/admin/query"
    yield from names.route_names("GET /admin/query", requests.get(url, headers=as_owner(url), timeout=SECONDS_MAX))
    yield from names.command_names(binaries, "sql", "SELECT 1 AS n", **options)
    for line in COMMANDS:
        yield from names.command_names(binaries, line, **options)
    run = str(binaries.json("run", "triggered", **options)["id"])
    for line in ("cancel", "retry"):
        yield from names.command_names(binaries, line, run, **options)


def _keys(up: Up) -> tuple[str, str]:
    return up.variables["AWS_ACCESS_KEY_ID"], up.variables["AWS_SECRET_ACCESS_KEY"]


def _write_with_keys(up: Up) -> None:
    for path, body in KEYED_WRITES.items():
        url = up.variables["NILAS_SQL_ENDPOINT"] + path
        response = requests.post(url, json=body, headers={"Idempotency-Key": path}, auth=_keys(up), timeout=SECONDS_MAX)
        assert response.ok, response.text


def ask_platform(up: Up, method: str, path: str, body: Any = None) -> requests.Response:
    url = up.variables["NILAS_PLATFORM_ENDPOINT"] + path
    return requests.request(method, url, json=body, auth=_keys(up), timeout=SECONDS_MAX)


def _revision(up: Up, name: str) -> Any:
    return ask_platform(up, "GET", f"/v1/deployments/{name}").json()


def _note(up: Up, method: str, text: str | None = None) -> str:
    """The file in the container's volume, once the gateway knows the container."""
    port = urllib.parse.urlsplit(up.info["gateway"]).port
    responses: list[requests.Response] = []

    def is_served() -> bool:
        target = f"http://127.0.0.1:{port}/note"
        responses.append(requests.request(method, target, data=text, headers={"Host": "board.localhost"}, timeout=SECONDS_MAX))
        return responses[-1].ok

    until("the container serves its file", is_served, SECONDS_MAX)
    return responses[-1].text
