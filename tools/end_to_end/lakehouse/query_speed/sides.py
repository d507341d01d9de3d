"""The engines. Each runs a statement and returns its rows, with the seconds until the client had all of them."""

import contextlib
import pathlib
import pickle
import subprocess
import sys
import time
import types
from collections.abc import Iterator, Sequence
from typing import Any, Protocol

import pyarrow
import pyarrow.ipc

from .. import engine, oracle, trino
from ..endpoint import Endpoint
from ..node import quiet_environment
from ..oracle import Row
from ..query import QueryProcess
from ..seaweed import Seaweed
from .worker import memory_bytes

NILAS = "nilas"
# With all its caches. A warm query reads nothing from the node.
DUCKDB = "duckdb"
# Without its cache of file contents, so that it reads from the node every time.
DUCKDB_UNCACHED = "duckdb-uncached"
# On copies of the tables in its own format, which shows what Iceberg and Parquet cost.
DUCKDB_NATIVE = "duckdb-native"
TRINO = "trino"
PEERS = (DUCKDB, DUCKDB_UNCACHED, DUCKDB_NATIVE, TRINO)

Timed = tuple[float, Sequence[Row]]


class Side(Protocol):
    def run(self, text: str, namespace: str) -> Timed: ...

    def peak_bytes(self) -> int:
        """The most resident memory since the start."""


class Nilas:
    """`nilas-query` over HTTP, with results as Arrow."""

    def __init__(self, process: QueryProcess) -> None:
        self.process = process

    def run(self, text: str, namespace: str) -> Timed:
        headers = {"Accept": "application/vnd.apache.arrow.stream"}
        began = time.perf_counter()
        response = self.process.request("POST", "/v1/query", {"sql": text, "schema": namespace}, headers).checked()
        rows = pyarrow.ipc.open_stream(response.body).read_all()
        return time.perf_counter() - began, oracle.rows_of(rows)

    def peak_bytes(self) -> int:
        return memory_bytes(self.process.pid, "VmHWM")


class DuckDB:
    """The process of `worker`, which times its own statements."""

    def __init__(self, process: "subprocess.Popen[bytes]", job: dict[str, Any]) -> None:
        self._process = process
        self._interpreter_bytes: int = self._call(job)

    def run(self, text: str, namespace: str) -> Timed:
        seconds, rows = self._call((text, namespace))
        return seconds, oracle.rows_of(rows)

    def peak_bytes(self) -> int:
        """Python and its libraries are not DuckDB's, so they do not count."""
        return memory_bytes(self._process.pid, "VmHWM") - self._interpreter_bytes

    def _call(self, message: Any) -> Any:
        assert self._process.stdin and self._process.stdout
        pickle.dump(message, self._process.stdin)
        self._process.stdin.flush()
        try:
            return pickle.load(self._process.stdout)
        except EOFError:
            raise RuntimeError(f"DuckDB's process ended with status {self._process.wait()}") from None


@contextlib.contextmanager
def duckdb(seaweed: Seaweed, node: Endpoint, *, caches_files: bool, database: pathlib.Path | None = None) -> Iterator[DuckDB]:
    """With a `database`, it copies each namespace into that file before the first statement."""
    catalog = types.SimpleNamespace(catalog_url=seaweed.catalog_url, endpoint=seaweed.endpoint)
    command, pipe = [sys.executable, "-m", "lakehouse.query_speed.worker"], subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, cwd=engine.FOLDER, env=quiet_environment()) as process:
        yield DuckDB(process, {"catalog": catalog, "node": node, "caches_files": caches_files, "database": database})


class Trino:
    """One server that both plans and executes. Its rows have decimals and dates as text."""

    def __init__(self, servers: trino.Trino) -> None:
        self._servers = servers

    def run(self, text: str, namespace: str) -> Timed:
        began = time.perf_counter()
        rows = self._servers.sql(text, namespace)
        return time.perf_counter() - began, rows

    def peak_bytes(self) -> int:
        return memory_bytes(self._servers.servers[0].pid, "VmHWM")
