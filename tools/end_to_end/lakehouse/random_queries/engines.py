"""The engines that run a case: DuckDB, PostgreSQL, and Nilas in its usual form and in variants that plan differently."""

import collections
import contextlib
import dataclasses
import decimal
import http.client
import json
import multiprocessing
import multiprocessing.connection
import pathlib
import re
import signal
import time
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import duckdb
import psycopg
import psycopg.types.composite
import pyarrow
import pyarrow.ipc

from .. import oracle, postgres
from ..cluster import wait_patiently
from ..process import Child
from ..query import ANNOUNCEMENT, QueryFailed, Response
from ..sqllogictest.client import Client
from ..up import NO_MAINTENANCE, Up
from .tables import Table

NAMESPACE = "generated"
STATEMENT_SECONDS_MAX = 60
# Nilas closes a connection that has been idle for much longer, which would look like a crash.
IDLE_SECONDS_MAX = 5
# Doubles are compared by so many decimals. The tables' numbers are small.
DECIMALS = 8
# The rules that only save time. The others lower what the physical planner cannot run.
OPTIONAL_RULES = """
    unions_to_filter eliminate_join eliminate_duplicated_expr eliminate_filter eliminate_cross_join eliminate_limit
    propagate_empty_relation filter_null_join_keys eliminate_outer_join push_down_limit push_down_filter
    eliminate_aggregate_distinct single_distinct_aggregation_to_group_by eliminate_group_by_constant
    common_sub_expression_eliminate extract_leaf_expressions push_down_leaf_projections aggregate_statistics
    LimitedDistinctAggregation FilterPushdown FilterPushdown(Post) PushdownSort LimitPushPastWindows WindowTopN
    TopKRepartition EliminateConstantJoin mark_distinct
"""
USUAL = "as usual"
# The variables of each query process. lakehouse/query/src/service/variants.rs reads those that begin with TEST.
PROCESSES = {
    USUAL: {},
    "without optional rules": {"TEST_SKIPPED_RULES": ",".join(OPTIONAL_RULES.split())},
    "without dynamic filters": {"TEST_DATAFUSION_OPTIONS": "optimizer.enable_dynamic_filter_pushdown=false"},
    "without the column cache": {"NILAS_QUERY_COLUMN_CACHE_BYTES": "0"},
    "with one partition": {"TEST_DATAFUSION_OPTIONS": "execution.target_partitions=1"},
    "with five partitions": {"TEST_DATAFUSION_OPTIONS": "execution.target_partitions=5,execution.batch_size=3"},
}
# Patterns of Nilas's SQL, and what the oracles need instead.
FOR_ORACLES = {
    r"^CREATE OR REPLACE": "CREATE",
    r" PARTITIONED BY \((\w+\([^)]*\)|\w+)\)| WITH \('format-version' = 3\)": "",
    r"^INSERT OVERWRITE target": "DELETE FROM target; INSERT INTO target",
}
FOR_POSTGRES = FOR_ORACLES | {
    r"\bDESC\b(?! NULLS)": "DESC NULLS LAST",
    r"STRUCT\(x INT, y INT\)": "pair",
    r"\{'x': (\w+), 'y': (\w+)\}": r"ROW(\1, \2)",
}


@dataclasses.dataclass(frozen=True)
class Refusal:
    message: str


Result = list[tuple[Any, ...]] | Refusal


def is_same(left: Result, right: Result, is_sorted: bool) -> bool:
    """False if either is a refusal."""
    if isinstance(left, Refusal) or isinstance(right, Refusal):
        return False
    return left == right if is_sorted else collections.Counter(left) == collections.Counter(right)


def _comparable(value: Any) -> Any:
    """The engines choose different types for numbers, and their clients for structs."""
    if isinstance(value, float | decimal.Decimal):
        return round(float(value), DECIMALS)
    if isinstance(value, dict | list | tuple):
        return tuple(map(_comparable, value.values() if isinstance(value, dict) else value))
    return value


def _translated(text: str, replacements: Mapping[str, str]) -> str:
    for pattern, replacement in replacements.items():
        text = re.sub(pattern, replacement, text)
    return text


def _serve_duckdb(pipe: multiprocessing.connection.Connection) -> None:
    """Runs transactions, each given as its statements and its last word, until the pipe closes or DuckDB fails for good."""
    connection = duckdb.connect(config={"threads": 1, "integer_division": True, "enable_external_access": False})
    with contextlib.suppress(EOFError, KeyboardInterrupt, duckdb.Error):
        while True:
            statements, end = pipe.recv()
            # Without a handler, the signal ends the process.
            signal.alarm(STATEMENT_SECONDS_MAX)
            try:
                for text in ["BEGIN", *statements]:
                    connection.execute(_translated(text, FOR_ORACLES))
                result: Result = list(_comparable(connection.fetchall()))
            except duckdb.Error as error:
                result = Refusal(str(error))
            # This fails after an internal error, which closes the database.
            connection.execute(end)
            signal.alarm(0)
            pipe.send(result)


class DuckDb:
    """It has a process of its own, which is replaced if it crashes or hangs."""

    def __init__(self) -> None:
        self._tables: dict[str, Table] = {}
        self._start()

    def _start(self) -> None:
        self._pipe, other_end = multiprocessing.Pipe()
        self.process = multiprocessing.get_context("spawn").Process(target=_serve_duckdb, args=[other_end], daemon=True)
        self.process.start()
        other_end.close()
        for table in self._tables.values():
            self.load(table)

    def stop(self) -> None:
        self._pipe.close()
        self.process.join()

    def load(self, table: Table) -> None:
        self._tables[table.name] = table
        self._pipe.send(([f"DROP TABLE IF EXISTS {table.name}", *table.statements()], "COMMIT"))
        result = self._pipe.recv()
        assert not isinstance(result, Refusal), result

    def run(self, statements: Sequence[str]) -> Result:
        """The rows of the last statement. Changes are undone."""
        try:
            self._pipe.send((statements, "ROLLBACK"))
            return self._pipe.recv()
        except (EOFError, OSError):
            self.stop()
            self._start()
            return Refusal("DuckDB crashed, hung or had an internal error")


class Postgres:
    """A server that restarts by itself after a crash."""

    def __init__(self, server: postgres.Postgres) -> None:
        self._server = server
        server.sql("CREATE TYPE pair AS (x INT, y INT)")
        self._connect()

    def _connect(self) -> bool:
        try:
            self._connection = psycopg.connect(self._server.connection, autocommit=True, client_encoding="utf8")
            pair = psycopg.types.composite.CompositeInfo.fetch(self._connection, "pair")
        except psycopg.OperationalError:
            return False
        assert pair
        psycopg.types.composite.register_composite(pair, self._connection)
        return True

    def stop(self) -> None:
        self._connection.close()

    def load(self, table: Table) -> None:
        for text in [f"DROP TABLE IF EXISTS {table.name}", *table.statements()]:
            self._connection.execute(_translated(text, FOR_POSTGRES).encode())

    def run(self, statements: Sequence[str]) -> Result:
        """The rows of the last statement. Changes are undone."""
        try:
            with self._connection.transaction(force_rollback=True), self._connection.cursor() as cursor:
                for text in statements:
                    cursor.execute(_translated(text, FOR_POSTGRES).encode())
                return list(_comparable(cursor.fetchall()))
        except psycopg.Error as error:
            if self._connection.broken:
                wait_patiently(self._connect, self._server.text)
            return Refusal(str(error))


class Nilas:
    """A further query process of a lakehouse. It starts on its first use, and again after it has died."""

    def __init__(self, up: Up, variables: Mapping[str, str], log: pathlib.Path) -> None:
        self._up, self._variables, self._log = up, variables, log
        self._headers = Client(up.variables).headers
        self._child: Child | None = None
        self._last_used = 0.0

    def _start(self) -> None:
        # The ports of the other servers are in the flags that `nilas up` gave its own query process.
        words = pathlib.Path(f"/proc/{self._up.pid_of('nilas-query')}/cmdline").read_text().split("\0")[:-1]
        command = [word for word in words if not word.startswith("--query.listen")]
        command += ["--query.listen=127.0.0.1:0", f"--query.timeout={STATEMENT_SECONDS_MAX}s", "--query.table_ttl=1h"]
        self._log.write_text("")
        command = ["env", f"--chdir={self._up.directory}", *command]
        self._child = Child(
            "nilas-query", command, self._log, dict(self._variables), lambda: ANNOUNCEMENT.search(self._log.read_text())
        )
        [(_, port)] = ANNOUNCEMENT.findall(self._child.text())
        self._connection = http.client.HTTPConnection("127.0.0.1", int(port), timeout=2 * STATEMENT_SECONDS_MAX)

    def stop(self) -> None:
        if self._child:
            self._connection.close()
            self._child.stop()
        self._child = None

    def request(self, method: str, path: str, body: str | None = None, is_fresh: bool = False) -> bytes:
        if not self._child:
            self._start()
        if time.monotonic() - self._last_used > IDLE_SECONDS_MAX:
            self._connection.close()
        self._last_used = time.monotonic()
        headers = {**self._headers, "Content-Type": "application/json", "Accept": "application/vnd.apache.arrow.stream"}
        self._connection.request(method, path, body, headers | ({"Cache-Control": "no-cache"} if is_fresh else {}))
        response = self._connection.getresponse()
        return Response(response.status, {}, response.read()).checked().body

    def rows(self, text: str) -> list[oracle.Row]:
        body = self.request("POST", "/v1/query", json.dumps({"sql": text, "schema": NAMESPACE}))
        return oracle.rows_of(pyarrow.ipc.open_stream(body).read_all())

    def load(self, table: Table) -> None:
        for text in [f"DROP TABLE IF EXISTS {table.name} PURGE", *table.statements()]:
            self.rows(text)

    def refresh(self, table: Table) -> None:
        """Makes the process see a table that another one has loaded. That is cheaper than asking the catalog for each statement."""
        if self._child:
            text = f"SELECT 1 FROM {NAMESPACE}.{table.name} LIMIT 0"
            self.request("POST", "/v1/query", json.dumps({"sql": text}), is_fresh=True)

    def run(self, statements: Sequence[str]) -> Result:
        """The rows of the last statement. A case replaces all that it changes, so nothing has to be undone."""
        try:
            return list(_comparable([self.rows(text) for text in statements][-1]))
        except QueryFailed as error:
            return Refusal(f"{error.kind}: {error.message}")
        except (OSError, http.client.HTTPException, pyarrow.ArrowException) as error:
            self.stop()
            return Refusal(f"internal: {type(error).__name__}: {self._log.read_text()[-300:]}")


@dataclasses.dataclass
class Engines:
    """`nilas` has a process for each of `PROCESSES`, all on the same tables."""

    oracles: dict[str, DuckDb | Postgres]
    nilas: dict[str, Nilas]
    tables: dict[str, Table] = dataclasses.field(default_factory=dict)

    def load(self, tables: Sequence[Table]) -> None:
        for table in tables:
            if self.tables.get(table.name) != table:
                for engine in [*self.oracles.values(), self.nilas[USUAL]]:
                    engine.load(table)
                for process in self.nilas.values():
                    process.refresh(table)
                self.tables[table.name] = table


@contextlib.contextmanager
def start(folder: pathlib.Path, program: pathlib.Path) -> Iterator[Engines]:
    """`program` is `nilas`, with its servers beside it."""
    with contextlib.ExitStack() as stack:
        up = stack.enter_context(Up(folder / "lake", variables=NO_MAINTENANCE, program=program))
        settings = {"jit": "off", "statement_timeout": f"{STATEMENT_SECONDS_MAX}s", "autovacuum": "on"}
        server = stack.enter_context(postgres.Site(program=program)).create().start(settings)
        oracles: dict[str, DuckDb | Postgres] = {"DuckDB": DuckDb(), "PostgreSQL": Postgres(server)}
        nilas = {name: Nilas(up, variables, folder / f"{name}.log") for name, variables in PROCESSES.items()}
        for engine in [*oracles.values(), *nilas.values()]:
            stack.callback(engine.stop)
        nilas[USUAL].rows(f"CREATE SCHEMA {NAMESPACE}")
        yield Engines(oracles, nilas)
