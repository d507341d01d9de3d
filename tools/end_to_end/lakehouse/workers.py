"""A lakehouse that runs workers, and a worker whose attempts a test controls."""

import contextlib
import io
import os
import pathlib
import socket
import subprocess
import tarfile
import threading
import time
from collections.abc import Mapping
from typing import Any, Self

import psycopg

from . import cli, machine, managed_postgres, postgres, programs
from .cluster import WAIT_SECONDS_MAX, wait_until
from .platform import Lake, Service
from .query import Settings

RUN_SECONDS_MAX = 180


def archive(record: str, files: Mapping[str, str]) -> bytes:
    """What `nilas deploy` sends. Files that start with `#!` are executable."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for name, text in {"deployment.toml": record, **files}.items():
            entry = tarfile.TarInfo(name)
            entry.size, entry.mode = len(text.encode()), 0o755 if text.startswith("#!") else 0o644
            tar.addfile(entry, io.BytesIO(text.encode()))
    return buffer.getvalue()


def wait_for_postgres(platform: Service, state: str = "ready") -> None:
    wait_until(lambda: platform.request("GET", "/v1/workers").json()["state"] == state, platform.child.text)


class Workers(Lake):
    """A `Lake` with `nilas-query` and Postgres: the given `server`, or else a managed one.

    A new managed server starts from a template, unless the platform `runs_initdb` itself or is from other `binaries`.
    """

    def __init__(
        self,
        folder: pathlib.Path,
        keys: Settings | None = None,
        *,
        server: postgres.Postgres | None = None,
        runs_initdb: bool = False,
        **options: Any,
    ) -> None:
        postgres.binaries()
        self._session: psycopg.Connection | None = None
        self._session_lock = threading.Lock()
        programs.debian("runc", "runc")
        if (keys or {}).get("platform.sandbox") != "off":
            machine.require_namespaces()
        self.server, self.path, self.secrets = server, folder / "platform", folder / "secrets"
        self.secrets.mkdir(parents=True, exist_ok=True)
        settings = {
            "platform.postgres": f"postgresql://postgres@127.0.0.1:{server.port}/postgres" if server else "managed",
            "platform.path": str(self.path),
            "platform.secrets_path": str(self.secrets),
            "platform.sandbox": machine.sandbox_mode(),
        }
        settings |= keys or {}
        is_first_start = settings["platform.postgres"] == "managed" and not self.path.exists()
        if is_first_start and not runs_initdb and "binaries" not in options:
            managed_postgres.prepare(self.path / "postgres")
        super().__init__(folder, settings, **options)
        self._stops.callback(self._close_session)
        try:
            self.endpoints = {"NILAS_SQL_ENDPOINT": self.query.url, "NILAS_PLATFORM_ENDPOINT": self.platform.url}
            self.wait_until_ready()
        except BaseException:
            self.__exit__()
            raise

    def wait_until_ready(self) -> None:
        wait_for_postgres(self.platform)
        wait_until(lambda: self.platform.request("GET", "/catalog/v1/config").status != 503, self.platform.child.text)

    def restart(self) -> None:
        """Stops the platform if it is running, and starts it again."""
        self.platform.stop()
        self.platform.start()
        self.wait_until_ready()

    def call(self, method: str, path: str, body: Any = None, **options: Any) -> Any:
        """The JSON of the platform's response. Raises `QueryFailed` for an error."""
        response = self.platform.request(method, path, body, **options).checked()
        return response.json() if response.body else None

    def nilas(self, *arguments: object, **options: Any) -> "subprocess.CompletedProcess[str]":
        return cli.nilas(*arguments, env=cli.environment(self.node.endpoint, **self.endpoints), **options)

    def deploy(self, record: str, files: Mapping[str, str]) -> Any:
        return self.call("POST", "/v1/deployments", archive(record, files))

    def deploy_script(self, name: str, script: str = "", settings: str = "") -> Any:
        """Deploys a Bash script. `settings` is the rest of its record."""
        return self.deploy(f'name = "{name}"\nkind = "worker"\nmain = "run"\n{settings}', {"run": f"#!/bin/bash\n{script}\n"})

    def start_run(self, name: str, data: Any = None) -> int:
        return self.call("POST", f"/v1/deployments/{name}/runs", {"data": data})["id"]

    def runs(self, name: str) -> list[dict[str, Any]]:
        """The last thousand, oldest first."""
        return self.call("GET", f"/v1/runs?deployment={name}&limit=1000")["runs"][::-1]

    def finished(self, run_id: int) -> dict[str, Any]:
        """Waits for the end of a run, and returns it."""
        deadline = time.monotonic() + RUN_SECONDS_MAX
        while not (run := self.call("GET", f"/v1/runs/{run_id}?wait=10"))["finished_at"]:
            assert time.monotonic() < deadline, (run, self.platform.child.text())
        return run

    def sql(self, text: str) -> list[list[Any]]:
        return self.query.request("POST", "/v1/query", {"sql": text}).checked().json()["rows"]

    def postgres(self, text: str) -> str:
        """Runs statements on the platform's schema, in one transaction. Columns are separated by `|`."""
        with self._session_lock:
            try:
                cursor = self._clean_session().execute(text.encode())
            except psycopg.Error as error:
                raise postgres.PostgresError(str(error)) from error
            lines = _lines(cursor)
            while cursor.nextset():
                lines += _lines(cursor)
        return b"\n".join(lines).decode().strip()

    def _clean_session(self) -> psycopg.Connection:
        """Tests poll, and a new backend costs far more than a statement. So the session lasts as long as its server."""
        if self._session:
            with contextlib.suppress(psycopg.Error):
                self._session.execute("DISCARD ALL")
                return self._session
        self._close_session()
        with contextlib.ExitStack() as stack:
            if self.server:
                target = self.server.connection
            else:
                # The path of the managed server's socket may be too long for an address.
                folder = os.open(self.path / "postgres", os.O_RDONLY)
                stack.callback(os.close, folder)
                target = f"host=/proc/self/fd/{folder} port=5432 user=postgres"
            options = "--search_path=nilas"
            self._session = psycopg.connect(target, autocommit=True, prepare_threshold=None, dbname="postgres", options=options)
        return self._session

    def _close_session(self) -> None:
        if self._session:
            self._session.close()
        self._session = None

    def skip_waits(self, *, leases: bool = True) -> None:
        """Ends the pauses before retries, and the leases, as a jump of the database's clock would."""
        chosen = "finished_at IS NULL" if leases else "state = 'waiting'"
        self.postgres(
            "UPDATE jobs SET lease_until = least(lease_until, now()), run_at = least(run_at, now()) WHERE id IN"
            f" (SELECT id FROM jobs WHERE {chosen} FOR NO KEY UPDATE SKIP LOCKED); NOTIFY nilas, 'jobs'"
        )

    def secret(self, name: str, value: str) -> None:
        (self.secrets / name).write_bytes(value.encode())


def _lines(cursor: psycopg.Cursor) -> list[bytes]:
    """The rows of the current result, in the server's text format."""
    result = cursor.pgresult
    assert result is not None
    return [b"|".join(result.get_value(row, column) or b"" for column in range(result.nfields)) for row in range(result.ntuples)]


class Attempt:
    """A running program of a `Gate`, which waits for one line of Bash."""

    def __init__(self, connection: socket.socket) -> None:
        self.connection = connection
        connection.settimeout(WAIT_SECONDS_MAX)
        with connection.makefile() as lines:
            self.run, self.number = map(int, lines.readline().split())

    def end(self, command: str = "exit 0") -> None:
        self.connection.sendall(f"{command}\n".encode())
        self.wait_for_exit()

    def wait_for_exit(self) -> None:
        with self.connection:
            assert self.connection.recv(1) == b""


class Gate:
    """Deploys workers that report to the test when they start."""

    def __init__(self, workers: Workers) -> None:
        self._workers, self._listener = workers, socket.create_server(("127.0.0.1", 0))
        self._listener.settimeout(WAIT_SECONDS_MAX)

    def deploy(self, name: str, settings: str = "") -> None:
        script = f"""exec 3<>/dev/tcp/127.0.0.1/{self._listener.getsockname()[1]} || exit 65
            echo "$NILAS_RUN_ID $NILAS_ATTEMPT" >&3
            read -r command <&3 && eval "$command" """
        self._workers.deploy_script(name, script, f'network = "host"\n{settings}')

    def next(self) -> Attempt:
        return Attempt(self._listener.accept()[0])

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._listener.close()
