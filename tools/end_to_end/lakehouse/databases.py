"""A database of `nilas-platform`, and its clients."""

import contextlib
import pathlib
import subprocess
from typing import Any, Self

import psycopg

from . import postgres
from .cli import SECONDS_MAX
from .cluster import wait_until
from .platform import Service
from .query import Settings


class Database:
    """An existing database. `url` is the administrator's."""

    def __init__(self, platform: Service, name: str) -> None:
        self.platform, self.name = platform, name
        self.id: str = self.status()["id"]
        self.url: str = self.call("GET", "/url")["url"]

    @classmethod
    def create(cls, platform: Service, name: str, **options: object) -> Self:
        wait_for_leader(platform)
        platform.request("POST", "/v1/databases", {"name": name, **options}).checked()
        return cls(platform, name)

    def call(self, method: str, suffix: str = "", body: Any = None) -> Any:
        return self.platform.request(method, f"/v1/databases/{self.name}{suffix}", body).checked().json()

    def status(self) -> dict[str, Any]:
        return self.call("GET")

    def wait_for(self, state: str) -> None:
        wait_until(lambda: self.status()["state"] == state, lambda: (self.status(), self.platform.child.text()))

    def connect(self, **parameters: Any) -> psycopg.Connection:
        """A session with autocommit that stays open while it is idle. `parameters` override those of the URL."""
        return psycopg.connect(self.url, autocommit=True, **{"options": "-c idle_session_timeout=0", **parameters})

    def sql(self, *statements: str, **parameters: Any) -> list[tuple[Any, ...]]:
        """Runs each in its own transaction, in a new session, and returns the rows of the last."""
        with self.connect(**parameters) as session:
            last = [session.execute(each.encode()) for each in statements][-1]
            return last.fetchall() if last.description else []

    def run(self, program: str, *arguments: object) -> str:
        """The output of a program of Postgres, which gets the URL as its last argument."""
        command = [str(each) for each in (postgres.binaries() / program, *arguments, self.url)]
        environment = {"PGOPTIONS": "-c idle_session_timeout=0"}
        done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=SECONDS_MAX, check=False)
        if done.returncode:
            raise postgres.PostgresError(done.stderr)
        return done.stdout.strip()

    def processes(self) -> list[int]:
        """The local processes that have mounted or opened its directory, or work in it."""
        found, home = [], f"/platform/databases/{self.id}"
        # Unrelated processes see a mount that the test itself has made.
        is_mounted_by_test = home in pathlib.Path("/proc/self/mountinfo").read_text()
        for process in pathlib.Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                links = [process / "cwd", *(process / "fd").iterdir()]
                has_mounted = not is_mounted_by_test and home in (process / "mountinfo").read_text()
                if has_mounted or any(home in str(link.readlink()) for link in links):
                    found.append(int(process.name))
        return sorted(found)

    def postmaster(self) -> int:
        for pid in self.processes():
            with contextlib.suppress(OSError):
                if _name(pid) == "postgres" and _name(parent_of(pid)) != "postgres":
                    return pid
        raise AssertionError(f"{self.name} has no server")


def parent_of(pid: int) -> int:
    return int(pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1])


def _name(pid: int) -> str:
    return pathlib.Path(f"/proc/{pid}/comm").read_text().strip()


def wait_for_leader(platform: Service) -> None:
    """Waits until this process, or another one, serves the databases."""
    wait_until(lambda: platform.request("GET", "/v1/databases").status == 200, platform.child.text)


def streaming(folder: pathlib.Path) -> Settings:
    """The settings with which the node of a lake in `folder` is the standby of its databases."""
    return {"write_back.path": str(folder / "store"), "write_back.bytes": "256MiB", "write_back.layout": "lake/layout.json"}
