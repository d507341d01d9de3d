"""Measures `nilas up` and its catalog beside SeaweedFS (`weed mini`) and its catalog. Each target is a ratio."""

import argparse
import concurrent.futures
import contextlib
import functools
import http.client
import json
import os
import pathlib
import re
import secrets
import shutil
import subprocess
import tempfile
import time
import urllib.parse
from collections.abc import Mapping
from typing import Any

import botocore.auth
import botocore.awsrequest
import botocore.credentials

from . import cli, node, programs
from .client import until
from .endpoint import REGION, Endpoint
from .process import Child
from .query_speed.report import Report, add_output_flags, machine_facts
from .query_speed.rounds import Case, measure
from .query_speed.sides import Timed
from .recorder import REPOSITORY
from .rest import SCHEMA, set_properties
from .seaweed import TABLE_BUCKET, Seaweed
from .up import Up, descendants

PEER = "seaweedfs"
# Bounds on the time or memory of Nilas divided by the other side's.
START_MAX, MEMORY_MAX, LOAD_MAX, COMMITS_MAX, SCOPED_MAX = 0.5, 1.0, 1.0, 2.0, round(1 / 0.9, 3)
WRITERS = 16
IDLE_SECONDS = 3
GET_SECONDS = 2
TABLES = "namespaces/bench/tables"
PROGRAMS = {"server": "release/nilas-server", "query": "release-query/nilas-query", "platform": "release/nilas-platform", "cli": "release/nilas"}


class Session:
    """One connection to a catalog, with an OAuth2 token."""

    def __init__(self, url: str, prefix: str, key: Endpoint) -> None:
        parts = urllib.parse.urlsplit(url)
        self._connection, self._root = http.client.HTTPConnection(parts.netloc, timeout=120), f"{parts.path}/v1/"
        self._headers = {"Content-Type": "application/x-www-form-urlencoded"}
        form = {"grant_type": "client_credentials", "client_id": key.access_key, "client_secret": key.secret_key}
        token = self._exchange("oauth/tokens", urllib.parse.urlencode(form).encode())["access_token"]
        self._headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
        self._root += prefix

    def send(self, path: str, body: Any = None) -> Any:
        return self._exchange(path, body and json.dumps(body).encode())

    def _exchange(self, path: str, body: bytes | None) -> Any:
        self._connection.request("POST" if body else "GET", self._root + path, body, self._headers)
        response = self._connection.getresponse()
        content = response.read()
        if response.status != 200:
            raise ConnectionError(f"{path}: {response.status} {content!r}")
        return json.loads(content)


class Nilas:
    def __init__(self, folder: pathlib.Path) -> None:
        self.folder = folder
        self.start()

    def start(self) -> None:
        # No table lists the object that `gets` reads, so it would be revalidated each time.
        self.up = Up(self.folder, variables={"NILAS_CACHE_IMMUTABLE_GLOBS": "**/data/object"}, program=cli.NILAS)
        self.child, variables = self.up.child, self.up.variables
        port = urllib.parse.urlsplit(self.up.info["s3"]).port
        self.endpoint = Endpoint(port or 0, variables["AWS_ACCESS_KEY_ID"], variables["AWS_SECRET_ACCESS_KEY"])

    def session(self) -> Session:
        return Session(self.up.info["catalog"], "", self.endpoint)


class Peer(Seaweed):
    def __init__(self, folder: pathlib.Path) -> None:
        super().__init__(folder)
        self.child = self._child

    def start(self) -> None:
        """On the same ports. It can load a table before it announces that it is ready."""
        self.child = Child("SeaweedFS", self._child.process.args, self.log, ready=self._loads_a_table)

    def session(self) -> Session:
        return Session(self.catalog_url, f"{TABLE_BUCKET}/", self.endpoint)

    def _loads_a_table(self) -> bool:
        try:
            return bool(self.session().send(f"{TABLES}/t0"))
        except OSError:
            return False


Side = Nilas | Peer


def restart(side: Side) -> Timed:
    side.child.stop(60)
    started = time.perf_counter()
    side.start()
    side.session().send(f"{TABLES}/t0")
    return time.perf_counter() - started, []


def memory_mib(side: Side) -> float:
    """The proportional set size of all its processes, which counts Postgres's shared pages once."""
    rollups = (pathlib.Path(f"/proc/{pid}/smaps_rollup").read_text() for pid in [side.child.pid, *descendants(side.child.pid)])
    return sum(int(kib) for text in rollups for kib in re.findall(r"(?m)^Pss: +(\d+)", text)) / 1024


def create_tables(side: Side, numbers: range) -> None:
    session = side.session()
    for number in numbers:
        session.send(TABLES, {"name": f"t{number}", "schema": SCHEMA})


def load(side: Side, tables: int) -> Timed:
    session, started = side.session(), time.perf_counter()
    for number in range(tables):
        session.send(f"{TABLES}/t{number}")
    return (time.perf_counter() - started) / tables, []


def commit(side: Side, tables: int) -> Timed:
    """One commit to each table."""

    def write(first: int, session: Session) -> None:
        for number in range(first, tables, WRITERS):
            value = secrets.token_hex(8)
            table = session.send(f"{TABLES}/t{number}", {"requirements": [], "updates": [set_properties({"round": value})]})
            assert table["metadata"]["properties"]["round"] == value

    sessions = [side.session() for _ in range(WRITERS)]
    started = time.perf_counter()
    with concurrent.futures.ThreadPoolExecutor(WRITERS) as pool:
        list(pool.map(write, range(WRITERS), sessions))
    return time.perf_counter() - started, []


def get(url: str, credentials: botocore.credentials.Credentials) -> Timed:
    """The time for 100,000 requests, at the rate that wrk reaches."""
    request = botocore.awsrequest.AWSRequest("GET", url)
    botocore.auth.S3SigV4Auth(credentials, "s3", REGION).add_auth(request)
    headers = [f"--header={name}: {value}" for name, value in request.headers.items()]
    command = [programs.debian("wrk", "wrk"), "--threads=1", "--connections=16", f"--duration={GET_SECONDS}s", *headers, url]
    output = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    assert "Non-2xx" not in output and "errors" not in output, output
    return 100_000 / float(re.findall(r"Requests/sec: +([\d.]+)", output)[0]), []


def gets(nilas: Nilas) -> Case:
    table, endpoint = nilas.session().send(f"{TABLES}/t0"), nilas.endpoint
    bucket, key = f"{table['metadata']['location']}/data/object".removeprefix("s3://").split("/", 1)
    endpoint.boto3().put_object(Bucket=bucket, Key=key, Body=os.urandom(4096))
    scoped = [table["config"][f"s3.{name}"] for name in ("access-key-id", "secret-access-key", "session-token")]
    keys = {"scoped": scoped, "access-key": [endpoint.access_key, endpoint.secret_key]}
    url = f"{endpoint.url}/{bucket}/{key}"
    return Case({name: functools.partial(get, url, botocore.credentials.Credentials(*parts)) for name, parts in keys.items()})


def measure_all(nilas: Nilas, peer: Peer, report: Report, tables: int, rounds: int) -> None:
    sides: Mapping[str, Side] = {"nilas": nilas, PEER: peer}

    def compare(part: str, aim: float, run: Any, *arguments: int) -> None:
        case = Case({name: functools.partial(run, side, *arguments) for name, side in sides.items()})
        report.add_times(part, measure(part, {part: case}, rounds), {PEER: aim})

    for side in sides.values():
        side.session().send("namespaces", {"namespace": ["bench"]})
        create_tables(side, range(1))
    until("Postgres has been set up", lambda: nilas.up.nilas("deployments", status=None).returncode == 0, 120)
    compare("start", START_MAX, restart)
    nilas.up.nilas("deployments")
    time.sleep(IDLE_SECONDS)
    memory = {name: memory_mib(side) for name, side in sides.items()}
    for name, mebibytes in memory.items():
        report.add(f"idle/{name}-mib", mebibytes)
    report.add(f"idle/memory-vs-{PEER}", memory["nilas"] / memory[PEER], MEMORY_MAX)
    report.add_times("get", measure("get", {"get": gets(nilas)}, rounds), {"access-key": SCOPED_MAX})
    for side in sides.values():
        create_tables(side, range(1, tables))
    compare("load", LOAD_MAX, load, tables)
    compare("commits", COMMITS_MAX, commit, tables)


def main() -> None:
    parser = argparse.ArgumentParser(prog="cargo perf standalone", description=__doc__)
    parser.add_argument("--tables", type=int, choices=range(WRITERS, 10_001), metavar="N", default=1000, help="default: %(default)s")
    parser.add_argument("--rounds", type=int, choices=range(1, 100), metavar="N", default=5, help="after one to warm up")
    for name, path in PROGRAMS.items():
        parser.add_argument(f"--{name}-binary", type=pathlib.Path, default=REPOSITORY / "target" / path)
    add_output_flags(parser)
    arguments = parser.parse_args()
    programs.debian_file(pathlib.Path("/usr/lib/postgresql"), "postgresql")
    with contextlib.ExitStack() as stack:
        folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="nilas-standalone-")))
        # `nilas up` starts the programs beside it.
        for name, path in PROGRAMS.items():
            shutil.copy(getattr(arguments, f"{name}_binary"), folder / pathlib.Path(path).name)
        cli.NILAS, node.SERVER = folder / "nilas", folder / "nilas-server"
        report = Report(machine_facts() | {"tables": arguments.tables, "rounds": arguments.rounds})
        nilas = Nilas(folder / "lake")
        stack.callback(lambda: nilas.up.stop())
        peer = Peer(folder / "peer")
        stack.callback(lambda: peer.child.stop(0))
        measure_all(nilas, peer, report, arguments.tables, arguments.rounds)
    report.finish("standalone", arguments)


if __name__ == "__main__":
    main()
