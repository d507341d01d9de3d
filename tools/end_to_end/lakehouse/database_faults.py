"""A platform whose databases, directories, archives and node a test can damage."""

import collections
import contextlib
import json
import os
import pathlib
import secrets
import shutil
import signal
import subprocess
from collections.abc import Iterator
from typing import Any

import psycopg

from . import postgres
from .cli import SECONDS_MAX
from .cluster import wait_until
from .databases import Database, streaming, wait_for_leader
from .endpoint import Endpoint
from .process import Child
from .query import Settings
from .seaweed import OBJECT_BUCKET
from .workers import Workers

METHODS = ("streaming", "archiving")


class Installation(Workers):
    """Its databases use `method`."""

    def __init__(self, folder: pathlib.Path, method: str, keys: Settings | None = None, origin: Endpoint | None = None) -> None:
        self.bucket, root = OBJECT_BUCKET if origin else "lake", f"databases-{secrets.token_hex(4)}"
        self.prefix, self.store = f"{root}/_nilas/databases", folder / "store"
        settings = {"platform.location": f"s3://{self.bucket}/{root}", **(keys or {})}
        if method == "streaming":
            settings |= {**streaming(folder), "write_back.layout": f"{self.bucket}/{root}.layout"}
        super().__init__(folder, settings, origin=origin)
        self._stops.callback(self.store.unlink, missing_ok=True)
        self.s3 = self.endpoint.boto3()

    def create(self, name: str = "", **options: object) -> "Subject":
        """A database with an empty table `numbers`."""
        subject = Subject(self, Database.create(self.platform, name or new_name(), **options).name)
        subject.sql("CREATE TABLE numbers (number int)")
        return subject

    def wait_until_ready(self) -> None:
        super().wait_until_ready()
        wait_for_leader(self.platform)

    def keys(self, folder: str = "") -> list[str]:
        """The objects below a folder of `_nilas/databases/`, relative to it."""
        prefix = f"{self.prefix}/{folder}"
        pages = self.s3.get_paginator("list_objects_v2").paginate(Bucket=self.bucket, Prefix=prefix)
        return [each["Key"].removeprefix(prefix) for page in pages for each in page.get("Contents", [])]

    def traces(self) -> set[str]:
        """The IDs of the databases that have an object or a directory."""
        return {key.split("/")[0] for key in self.keys()} | {home.name for home in self.path.glob("databases/*")}

    @contextlib.contextmanager
    def node_down(self) -> Iterator[None]:
        os.kill(self.node.pid, signal.SIGKILL)
        self.node.stop()
        try:
            yield
        finally:
            self.node.start_again()


class Subject(Database):
    """A database, with its files and objects."""

    def __init__(self, installation: Installation, name: str) -> None:
        super().__init__(installation.platform, name)
        self.installation, self.volume = installation, installation.path / "databases" / self.id / "volume"

    def insert(self, number: int) -> str:
        """Returns a time between this commit and the next."""
        return self.sql(f"INSERT INTO numbers VALUES ({number})", "SELECT clock_timestamp()::text")[0][0]

    def numbers(self) -> list[int]:
        return [number for (number,) in self.sql("SELECT number FROM numbers ORDER BY 1")]

    def wait_until_usable(self) -> None:
        """Waits until a commit succeeds."""

        def commits() -> bool:
            with contextlib.suppress(psycopg.OperationalError):
                self.sql("COMMENT ON TABLE numbers IS 'usable'")
                return True
            return False

        wait_until(commits, self.platform.child.text)

    def restore(self, to: str | None = None, name: str = "") -> "Subject":
        return Subject(self.installation, self.call("POST", "/restore", {"name": name or new_name(), "to": to})["name"])

    def recover(self) -> int:
        """Returns the new generation."""
        return self.call("POST", "/recover")["generation"]

    def address(self, name: str) -> dict[str, str]:
        """The arguments for boto3 that name one of its objects."""
        return {"Bucket": self.installation.bucket, "Key": f"{self.installation.prefix}/{self.id}/{name}"}

    def location(self, name: str) -> str:
        return "s3://{Bucket}/{Key}".format(**self.address(name))

    def folders(self) -> set[str]:
        """The numbers of the archives that have objects."""
        return {key.split("/")[0] for key in self.installation.keys(f"{self.id}/") if "/" in key}

    def read(self, name: str) -> bytes:
        return self.installation.s3.get_object(**self.address(name))["Body"].read()

    def write(self, name: str, content: bytes) -> None:
        self.installation.s3.put_object(**self.address(name), Body=content)

    @contextlib.contextmanager
    def without_segment(self, segment: str) -> Iterator[None]:
        """The first archive lacks all objects of a segment inside the block."""
        removed = {name: self.read(name) for name in self.installation.keys(f"{self.id}/") if name.startswith(f"1/{segment}")}
        assert removed
        for name in removed:
            self.installation.s3.delete_object(**self.address(name))
        yield
        for name, content in removed.items():
            self.write(name, content)

    def segments(self) -> list[str]:
        """Those of the first archive."""
        return sorted({name[:24] for name in self.installation.keys(f"{self.id}/1/") if name.startswith("0")})

    def ledger(self) -> dict[str, Any]:
        return json.loads(self.read("state.json"))

    @contextlib.contextmanager
    def changed_ledger(self) -> Iterator[dict[str, Any]]:
        """Stands in for the passing of days. The platform must not be changing the ledger."""
        ledger = self.ledger()
        yield ledger
        self.write("state.json", json.dumps(ledger | {"counter": ledger["counter"] + 1}).encode())

    def prune(self) -> None:
        """Has the platform prune as if all backups were older than the period. The database must be awake."""
        with self.changed_ledger() as ledger:
            retention_ms = ledger["record"]["database"]["retention_ms"]
            ledger["record"]["database"]["retention_ms"] = 1
        wait_until(lambda: [len(each["backups"]) for each in self.ledger()["archives"]] == [1], self.platform.child.text)
        with self.changed_ledger() as ledger:
            ledger["record"]["database"]["retention_ms"] = retention_ms

    def verify(self) -> None:
        """Reads all its archives."""
        for archive in self.ledger()["archives"]:
            self.installation.nilas("wal", "verify", self.location(archive["number"]))

    def directory(self) -> pathlib.Path:
        return self.volume / str(self.ledger()["generation"])

    def kill(self) -> None:
        os.kill(self.postmaster(), signal.SIGKILL)
        self.wait_for("failed")
        wait_until(lambda: not self.processes(), self.processes)

    def lose_directory(self) -> None:
        shutil.rmtree(self.volume.parent)

    def copy_directory(self) -> pathlib.Path:
        copy = self.installation.folder / new_name()
        subprocess.run(["cp", "-a", self.directory(), copy], check=False)
        return copy

    def replace_directory(self, copy: pathlib.Path) -> None:
        shutil.rmtree(self.directory())
        copy.rename(self.directory())

    def kill_under_load(self, first_number: int) -> collections.Counter[int]:
        """Has each client of pgbench insert a number of its own, and returns the commits that were acknowledged."""
        script = self.installation.folder / new_name()
        # With the padding, the commits span segments.
        padding = "pg_logical_emit_message(true, 'padding', repeat('x', 50000))"
        script.write_text(f"INSERT INTO numbers SELECT {first_number} + :client_id FROM {padding};\n")
        options = ["--no-vacuum", "--client=4", "--time=3600", f"--file={script}", "--log", f"--log-prefix={script}"]
        with Child("pgbench", [postgres.binaries() / "pgbench", *options, self.url], f"{script}.log", {}) as pgbench:
            wait_until(lambda: self.sql(f"SELECT 1 FROM numbers WHERE number >= {first_number} HAVING count(*) > 100"), pgbench.text)
            self.kill()
            pgbench.process.wait(SECONDS_MAX)
        lines = pathlib.Path(f"{script}.{pgbench.pid}").read_text().splitlines()
        return collections.Counter(first_number + int(line.split()[0]) for line in lines)


def new_name() -> str:
    return f"db_{secrets.token_hex(4)}"
