"""Nodes that serve block devices, the `nilas block` commands, and Debian's NBD clients."""

import json
import pathlib
import secrets
import subprocess
import urllib.request
from typing import Any

from . import programs
from .admin_token import as_owner
from .cli import admin, environment, nilas
from .cluster import Member, wait_until
from .endpoint import Endpoint
from .nbd import Connection
from .node import Node
from .process import free_ports
from .seaweed import OBJECT_BUCKET
from .write_back import WriteBackCluster

PACKAGES = {"nbdsh": "python3-libnbd", "qemu-img": "qemu-utils", "qemu-io": "qemu-utils"}
PACKAGES |= dict.fromkeys(["nbdinfo", "nbdcopy", "nbdfuse"], "libnbd-bin")
PACKAGES |= dict.fromkeys(["mkfs.ext4", "e2fsck"], "e2fsprogs")
RUN_SECONDS_MAX = 200


def program(name: str) -> str:
    """The path of a Debian program, which is installed if needed."""
    return str(programs.debian(name, PACKAGES.get(name, name)))


def run(name: str, *arguments: object, status: int | None = 0, home: object = "/nonexistent", **options: Any) -> subprocess.CompletedProcess:
    """Runs a Debian program, which must exit with `status` unless that is None."""
    # nbdsh needs Debian's Python, not that of the tests.
    variables = {"PATH": "/usr/bin:/usr/sbin:/bin:/sbin", "HOME": str(home)}
    command = [program(name), *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, env=variables, timeout=RUN_SECONDS_MAX, check=False, **options)
    assert status in (None, done.returncode), (command, done.returncode, done.stdout[-3000:], done.stderr[-3000:])
    return done


def fio(port: int, export: str, options: str) -> dict:
    """Runs one job, and returns its part of fio's report."""
    job = f"--name=job --ioengine=nbd --uri=nbd://127.0.0.1:{port}/{export} --output-format=json {options}"
    output = run("fio", *job.split()).stdout
    [result] = json.loads(output[output.index("{") :])["jobs"]
    return dict(result)


def command(node: Node, path: str, **fields: object) -> None:
    """Posts to a path under `/admin/`."""
    url, body = f"http://127.0.0.1:{node.admin_port}/admin/{path}", json.dumps(fields).encode()
    headers = {"Content-Type": "application/json"} | as_owner(url)
    urllib.request.urlopen(urllib.request.Request(url, body, headers), timeout=RUN_SECONDS_MAX).close()


class BlockCluster(WriteBackCluster):
    """One or more nodes with the same `block.location`. Each keeps its NBD port when it restarts.

    with BlockCluster(origin, folder) as cluster:
        cluster.form("a")
        cluster.block("create", "disk", "--size", "1GiB")
        with cluster.connect("disk") as disk:
            disk.write(0, b"data")
            disk.flush()
        run("nbdinfo", cluster.uri("disk"))
    """

    def __init__(self, origin: Endpoint, folder: pathlib.Path, keys: dict | None = None, **options: Any) -> None:
        self.prefix = f"block/{secrets.token_hex(8)}/"
        self.location = f"s3://{OBJECT_BUCKET}/{self.prefix}"
        self.nbd_ports: dict[str, int] = {}
        self._s3 = origin.boto3()
        super().__init__(origin, folder, {"block.location": self.location} | (keys or {}), **options)

    def start(self, name: str, keys: dict | None = None, peer_port: int | None = None, **options: Any) -> Member:
        if name not in self.nbd_ports:
            [self.nbd_ports[name]] = free_ports(1)
        return super().start(name, {"block.listen": f"127.0.0.1:{self.nbd_ports[name]}"} | (keys or {}), peer_port, **options)

    def block(self, *arguments: object, node: str = "a", **options: Any) -> subprocess.CompletedProcess:
        """Runs `nilas block` at a node. The options are those of `cli.nilas`."""
        return nilas("block", *arguments, admin(self[node]), **options)

    def device(self, name: str, node: str = "a") -> dict:
        """A device's entry in `nilas block list`."""
        [device] = [each for each in json.loads(self[node].admin("/admin/block"))["devices"] if each["name"] == name]
        return dict(device)

    def wait_until_uploaded(self) -> None:
        """Waits until no running node has dirty bytes. On a busy machine, uploading them could outlast a stop."""
        wait_until(lambda: not any(node.metric("nilas_block_dirty_bytes") for node in self.running()), self.describe)

    def connect(self, export: str | None, node: str = "a") -> Connection:
        return Connection(self.nbd_ports[node], export)

    def uri(self, export: str, node: str = "a") -> str:
        return f"nbd://127.0.0.1:{self.nbd_ports[node]}/{export}"

    def export(self, export: str, image: pathlib.Path, **options: Any) -> subprocess.CompletedProcess:
        """Runs `nilas block export` against the origin itself."""
        return nilas("block", "export", self.location, export, image, env=environment(self.direct), **options)

    def objects(self, device: str) -> dict[str, int]:
        """The key and size of each object that the origin holds for a device."""
        pages = self._s3.get_paginator("list_objects_v2").paginate(Bucket=OBJECT_BUCKET, Prefix=f"{self.prefix}{device}/")
        return {each["Key"]: each["Size"] for page in pages for each in page.get("Contents", [])}
