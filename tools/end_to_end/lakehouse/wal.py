"""A WAL archive: its `[[wal]]` entry, the `nilas wal` commands on it, and recoveries from it.

with Site() as site, WriteBackCluster(origin, folder) as cluster:
    primary, archive = site.create().start(), Archive(origin)
    node = cluster.start("a", {"wal": [archive.entry(primary)]})
    primary.require_standby(STREAM)
    backup = primary.base_backup()
    with primary.load() as acknowledged:
        primary.wait_for_commits(100)
    assert acknowledged <= archive.recover(site, backup, node).commits()
"""

import contextlib
import json
import pathlib
import secrets
import subprocess
from collections.abc import Callable, Iterator
from typing import Any

from .cli import admin, environment, nilas
from .cluster import wait_until
from .endpoint import Endpoint
from .node import Node
from .postgres import Postgres, Site, unprivileged
from .seaweed import OBJECT_BUCKET

# The name of an entry, and so of its standby and its slot.
STREAM = "nilas"


class Archive:
    """A location of its own at `origin`."""

    def __init__(self, origin: Endpoint) -> None:
        self.prefix = f"wal/{secrets.token_hex(8)}"
        self.location, self.s3 = f"s3://{OBJECT_BUCKET}/{self.prefix}", origin.boto3()

    def entry(self, server: Postgres, **keys: str) -> dict:
        """An item for the node's setting `wal`."""
        return {"name": STREAM, "connection": f"{server.connection} sslmode=disable", "location": self.location} | keys

    def names(self) -> list[str]:
        """The marker and the files of Postgres."""
        return [name for name in self.objects() if "/" not in name and not name.endswith(".checksum")]

    def objects(self) -> list[str]:
        """All objects, with checksums and backups."""
        pages = self.s3.get_paginator("list_objects_v2").paginate(Bucket=OBJECT_BUCKET, Prefix=f"{self.prefix}/")
        return [each["Key"].removeprefix(f"{self.prefix}/") for page in pages for each in page.get("Contents", [])]

    @contextlib.contextmanager
    def damaged(self, name: str, change: Callable[[bytes], bytes | None]) -> Iterator[None]:
        """Replaces an object for a while, or deletes it if `change` gives None."""
        content = self.read(name)
        if (changed := change(content)) is None:
            self.delete(name)
        else:
            self.write(name, changed)
        yield
        self.write(name, content)

    def read(self, name: str) -> bytes:
        return self.s3.get_object(Bucket=OBJECT_BUCKET, Key=f"{self.prefix}/{name}")["Body"].read()

    def write(self, name: str, body: bytes) -> None:
        self.s3.put_object(Bucket=OBJECT_BUCKET, Key=f"{self.prefix}/{name}", Body=body)

    def delete(self, name: str) -> None:
        self.s3.delete_object(Bucket=OBJECT_BUCKET, Key=f"{self.prefix}/{name}")

    def status(self, node: Node) -> dict:
        """The stream as this node sees it; empty while the node starts."""
        try:
            streams = json.loads(node.admin("/admin/wal"))["streams"]
        except OSError:
            return {}
        return next(each for each in streams if each["location"] == self.location)

    def wait_for(self, node: Node, holds: Callable[[dict], object]) -> dict:
        """Waits until `holds` is true of the status, and returns that status."""
        seen: dict = {}

        def has_come() -> object:
            seen.update(self.status(node))
            return seen and holds(seen)

        wait_until(has_come, lambda: f"{seen}\n{node.text()[-4000:]}")
        return seen

    def wait_for_state(self, node: Node, state: str) -> dict:
        return self.wait_for(node, lambda status: status["state"] == state)

    def command(self, node: Node, verb: str, *arguments: object, **options: Any) -> subprocess.CompletedProcess:
        """Runs `nilas wal VERB LOCATION ...` through a node. The options are those of `cli.nilas`."""
        ports = [admin(node)] if verb in ("restore", "reset", "status", "backup", "recover") else []
        return nilas("wal", verb, self.location, *arguments, *ports, **{"env": environment(node.endpoint)} | options)

    def backup(self, node: Node, server: Postgres, *arguments: object, **options: Any) -> subprocess.CompletedProcess:
        program = server.site.binaries / "pg_basebackup"
        return self.command(node, "backup", "-d", server.connection, f"--pg-basebackup={program}", *arguments, **options)

    def build(self, site: Site, node: Node, *arguments: object, **options: Any) -> tuple[Postgres, subprocess.CompletedProcess]:
        """Runs `nilas wal recover` as the servers' user. The server is not yet started."""
        server = site.open(site.new_path("recovered"))
        as_user = {"command": [*unprivileged(), site.nilas], "cwd": site.folder}
        return server, self.command(node, "recover", server.data, *arguments, **as_user | options)

    def restore_command(self, site: Site, *nodes: Node) -> str:
        return f"{site.nilas} wal restore {self.location} %f %p {admin(*nodes)}"

    def recover(self, site: Site, backup: pathlib.Path, *nodes: Node, **settings: object) -> Postgres:
        """A promoted server that has replayed the archive. It reads through the first node; any of them may own the stream."""
        settings = {"restore_command": self.restore_command(site, *nodes), "recovery_target_action": "promote"} | settings
        return site.copy(backup).start(settings, environment(nodes[0].endpoint))


def flipped(content: bytes, at: int, bit: int = 0) -> bytes:
    return content[:at] + bytes([content[at] ^ 1 << bit]) + content[at + 1 :]


def lsn(text: str) -> int:
    """A position such as `0/16B3748` as a number."""
    high, low = text.split("/")
    return int(high, 16) << 32 | int(low, 16)
