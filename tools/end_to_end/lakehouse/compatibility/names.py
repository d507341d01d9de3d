"""The names that programs rely on, one fact per line, so that compatibility is inclusion of sets.

Fields, routes and metrics are observed on a running node with a cache device, a watched table and traffic.
"""

import hashlib
import hmac
import json
import pathlib
import re
import time
from collections.abc import Iterator

import requests

from .. import cli
from ..client import Client, until
from ..monitoring import repeating
from ..scripted_catalog import ScriptedCatalog
from ..watch import HINT_SECRET
from . import device, directory, heat
from .binaries import BUCKET, SECONDS_MAX, Binaries, Server

KEY = "db/orders/data/a.parquet"
PAGES = [
    "/",
    "/healthz",
    "/readyz",
    "/metrics",
    "/admin/stats",
    "/admin/savings",
    "/admin/shares",
    "/admin/top",
    "/admin/slow",
    "/admin/live?since=0",
    "/admin/overview?search=orders&offset=0&faulty=false",
    "/admin/config",
    "/admin/catalogs",
    "/admin/tables",
    f"/admin/tables/file?bucket={BUCKET}&key={KEY}&first=0&last=99",
    "/admin/tables/warm",
    "/admin/tables/warm/1",
    f"/admin/heat?table={heat.TABLE}&limit=5&matrix=true",
    f"/admin/residency?table={heat.TABLE}&limit=5",
    "/admin/trace?recorder=1",
]
PURGES = [{"bucket": BUCKET, "key": "k"}, {"bucket": BUCKET, "prefix": "p/"}, {"bucket": BUCKET}, {"table": heat.TABLE}]
# Labels whose values depend on the deployment or the build.
OPEN_LABELS = {"shard", "catalog", "version", "commit", "device", "table"}
JSON_TYPES = {dict: "object", list: "array", str: "string", bool: "boolean", int: "number", float: "number"}


def collect(binaries: Binaries, folder: pathlib.Path) -> set[str]:
    names = {*_server_flags(binaries), *_commands(binaries, [])}
    table = heat.make_table(binaries, folder)
    settings = {key: value for key, value in device.SETTINGS.items() if key.startswith("disk.")}
    settings |= {**directory.settings(folder), "disk.path": folder, "log.audit_file": folder / "audit"}
    settings |= {"heat.publish": True, "monitoring.slow_request_threshold": "1us"}
    settings["share"] = [{"name": "all", "objects": [f"{BUCKET}/**"]}]
    with heat.watching(binaries, folder, vars(table), settings) as (server, catalog):
        heat.read_table(server)
        names.update(_node(binaries, server, table.current))
        names.update(_catalog(server, catalog))
    names.update(_offline(binaries, folder))
    # A node records one trace at a time, and /admin/trace has started one on the node above.
    with binaries.serve(folder, directory.settings(folder)) as server:
        names.update(command_names(binaries, "trace record trace.csv --seconds 1", f"--admin={server.admin_url}", cwd=folder))
    return names


def fields(subject: str, value: object, path: str = "") -> Iterator[str]:
    """Each field of a JSON value, and its type unless it is null."""
    yield f"{subject} {path or '.'}" + ("" if value is None else f" {JSON_TYPES[type(value)]}")
    if isinstance(value, dict):
        for name, it in value.items():
            yield from fields(subject, it, f"{path}.{name}")
    elif isinstance(value, list):
        for it in value:
            yield from fields(subject, it, f"{path}[]")


def missing(released: set[str], current: set[str]) -> list[str]:
    """A field that was null may have a value now."""
    return sorted(released - current - {name.rpartition(" ")[0] for name in current if name.startswith("field ")})


def _server_flags(binaries: Binaries) -> Iterator[str]:
    text = binaries.run("nilas-server", "--help").stdout
    for line in re.findall(r"^ +(--[\w.-]+[, ].*  .*)", text, re.MULTILINE):
        yield from (f"flag nilas-server {it}" for it in re.findall(r"--[\w.-]+", line.partition("  ")[0]))
        yield from (f"variable nilas-server {it}" for it in re.findall(r"\[(NILAS_\w+)\]", line))
    for flag in ("-h", "-V"):
        if binaries.run("nilas-server", flag, status=None).returncode == 0:
            yield f"flag nilas-server {flag}"
    for setting in binaries.json("config", "explain"):
        yield f"setting {setting['key']} {setting['variable']}"
        if setting["default"] is not None:
            yield f"default {setting['key']} {json.dumps(setting['default'])}"
        if setting["type"].startswith("one of "):
            yield from (f"choice {setting['key']} {it}" for it in setting["type"].removeprefix("one of ").split(", "))


def _commands(binaries: Binaries, words: list[str]) -> Iterator[str]:
    command, text = " ".join(["nilas", *words]), binaries.run("nilas", *words, "-h").stdout
    yield f"command {command}"
    if words:
        text = re.sub(r"Global options:\n(.+\n)+", "", text)
    yield from (f"variable {command} {it}" for it in re.findall(r"\[env: (\w+)", text))
    # An entry's description is on its own line or on the next.
    for entry in re.findall(r"^(?: {2}[-<\[]| {6}-).*(?:\n {10}.*)*", text, re.MULTILINE):
        flags = re.findall(r"(?<!\S)--?\w[\w-]*", re.split(r"\s{2}", entry.strip())[0])
        yield from (f"flag {command} {it}" for it in flags)
        for values in re.findall(r"\[possible values: (.*?)\]", entry):
            yield from (f"choice {' '.join([command, *flags[-1:]])} {it}" for it in values.split(", "))
    for listed in re.findall(r"Commands:\n((?:.+\n)+)", text):
        for word in set(re.findall(r"^  (\w\S*)", listed, re.MULTILINE)) - {"help"}:
            yield from _commands(binaries, [*words, word])


def _node(binaries: Binaries, server: Server, snapshot_id: int) -> Iterator[str]:
    job = {"table": heat.TABLE, "columns": ["n"], "partitions": ["kind=a"], "snapshot_id": snapshot_id}
    yield from route_names("POST /admin/tables/warm", server.request("POST", "/admin/tables/warm", job))
    until("the job has ended", lambda: server.page("/admin/tables/warm/1")["ended_at"], SECONDS_MAX)
    client = Client(server.endpoint)
    # Rates and hottest keys are reported only while there is traffic.
    with repeating(lambda: client.get(f"/{BUCKET}/{KEY}"), 0.01):
        until("traffic is reported", lambda: _reports_traffic(server), SECONDS_MAX)
        yield from _clients(binaries, server)
        for page in PAGES:
            yield from route_names(f"GET {page.partition('?')[0]}", server.request("GET", page))
    client.close()
    yield from metric_names(server.request("GET", "/metrics").text)
    yield from route_names("POST /admin/heat/publish", server.request("POST", "/admin/heat/publish", {"table": heat.TABLE}))
    for purge in PURGES:
        yield from route_names(f"POST /admin/purge({','.join(purge)})", server.request("POST", "/admin/purge", purge))
    yield from command_names(binaries, f"purge --bucket {BUCKET}", f"--admin={server.admin_url}")


def _reports_traffic(server: Server) -> bool:
    live = server.page("/admin/live")
    return all([any(it["requests"] for it in live["history"]), live["slow"], live["top"]["keys"], live["top"]["tables"]])


def _catalog(server: Server, catalog: ScriptedCatalog) -> Iterator[str]:
    """A hint, and the fields that describe a failed poll."""
    catalog.fail_with = 500
    yield from route_names("POST /admin/catalog/events", _hint(server))
    until("the poll has failed", lambda: server.page("/admin/catalogs")["catalogs"][0]["last_error"], SECONDS_MAX)
    yield from route_names("GET /admin/catalogs", server.request("GET", "/admin/catalogs"))


def _hint(server: Server) -> requests.Response:
    body, now = json.dumps({"catalog": "lake", "namespace": ["db"], "table": "orders"}), int(time.time())
    mac = hmac.new(HINT_SECRET.encode(), f"{now}.{body}".encode(), hashlib.sha256).hexdigest()
    headers = {"Content-Type": "application/json", "X-Nilas-Signature": f"t={now},v1={mac}"}
    return requests.post(f"{server.admin_url}/admin/catalog/events", body, headers=headers, timeout=SECONDS_MAX)


def route_names(route: str, response: requests.Response) -> Iterator[str]:
    media_type = response.headers.get("content-type", "").partition(";")[0]
    yield f"route {route} {response.status_code} {media_type}"
    if media_type == "application/json":
        yield from fields(f"field {route}", response.json())


def metric_names(text: str) -> Iterator[str]:
    for name, kind, samples in re.findall(r"# TYPE (\w+) (\w+)\n([^#]*)", text):
        yield f"metric {name} {kind}"
        for label, value in re.findall(r'(\w+)="(.*?)"', samples):
            # A histogram's series appear on first use.
            yield f"label {name} {label}" + ("" if kind == "histogram" or label in OPEN_LABELS else f"={value}")


def command_names(binaries: Binaries, line: str, *unnamed: str, **options: object) -> Iterator[str]:
    """The exit code and the JSON fields of `nilas LINE`. The `unnamed` arguments differ from run to run."""
    done = binaries.run("nilas", "--json", *line.split(), *unnamed, status=None, **options)
    yield f"exit nilas {line}: {done.returncode}"
    text = (done.stdout or done.stderr).strip()
    while text.startswith(("{", "[")):
        value, end = json.JSONDecoder().raw_decode(text)
        yield from fields(f"field nilas {line}:", value)
        text = text[end:].lstrip()


def _clients(binaries: Binaries, server: Server) -> Iterator[str]:
    folder = server.configuration.parent
    admin = f"--admin={server.admin_url}"
    for line in ["status", "tables", f"tables {heat.TABLE}", "heat", f"heat {heat.TABLE} --publish", f"warm {heat.TABLE}"]:
        yield from command_names(binaries, line, admin)
    top: set[str] = set()

    def top_saw_a_request() -> bool:
        top.update(command_names(binaries, "top", "--count=1", "--interval=200ms", admin))
        return "field nilas top: .latencies[] object" in top

    until("`nilas top` lists latencies", top_saw_a_request, SECONDS_MAX)
    yield from top
    (folder / "file").write_text("content")
    lines = [f"put file s3://{BUCKET}/k", f"head s3://{BUCKET}/k", f"get s3://{BUCKET}/k copy", f"head s3://{BUCKET}/absent"]
    for line in [*lines, "ls", f"ls s3://{BUCKET}"]:
        yield from command_names(binaries, line, cwd=folder, env=cli.environment(server.endpoint))
    # The findings depend on the machine, and with them the exit code and which fields are null.
    doctor = command_names(binaries, "doctor --config nilas.toml", cwd=folder)
    yield from (" ".join(name.split()[:6]) for name in doctor if name.startswith("field "))


def _offline(binaries: Binaries, folder: pathlib.Path) -> Iterator[str]:
    for line in [
        "config check nilas.toml --show",
        "config check -- --server.shards=none",
        "config explain server.listen",
        "credential create --access-key k --mode read_only --file keys.toml",
        "credential list --file keys.toml",
        "credential rotate k --file keys.toml",
        "credential revoke k --file keys.toml",
        "connect duckdb",
        "completions bash",
        "man pages",
    ]:
        yield from command_names(binaries, line, cwd=folder)
