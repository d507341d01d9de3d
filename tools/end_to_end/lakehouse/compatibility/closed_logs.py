"""A bucket whose only node has stopped in good order and lost its store, while an upload was unresolved.

The layout then has version 3: its closed logs are all that is left of that attempt, and of the logs of a block device and a
WAL stream. Only recording needs Postgres.
"""

import hashlib
import json
import pathlib
import re
from typing import Any

from ..cli import admin
from ..client import until
from ..nbd import Connection
from ..node import Node
from ..postgres import COMMITS_TABLE, Postgres, Site
from ..recorder import Recorder
from ..wal import STREAM
from . import directory, write_back
from .binaries import BUCKET, SECONDS_MAX, Binaries, content, read_json, write_json

KEY, DEVICE = "dirty/unresolved", "disk"
STREAM_ENTRY = {"name": STREAM, "connection": "host=/nonexistent user=postgres", "location": f"s3://{BUCKET}/wal"}
SETTINGS = {
    "write_back.bytes": "256MiB",
    "write_back.layout": f"{BUCKET}/layout.json",
    "block.location": f"s3://{BUCKET}/block/",
    "cache.data_bytes": "64MiB",
    "server.shards": 1,
    "wal": [STREAM_ENTRY],
}


def record(binaries: Binaries, folder: pathlib.Path, release: pathlib.Path) -> None:
    """What the release reads back is the expectation for later ones."""
    with binaries.serve(folder, directory.settings(folder)) as origin, Site(program=binaries.folder / "nilas") as site:
        proxy = Recorder(origin.endpoint, folder)
        try:
            _write(binaries, folder / "node", proxy, site.create().start())
        finally:
            proxy.stop()
    assert read_json(folder / "origin" / BUCKET / "layout.json")["format"] == 3
    directory.pack(folder, release / "closed_logs.tar.xz")
    write_json(release / "closed_logs.json", {"settings": SETTINGS, "data": read(binaries, folder / "again", release, SETTINGS)})


def read(binaries: Binaries, folder: pathlib.Path, release: pathlib.Path, settings: dict) -> dict[str, Any]:
    """Starts a node with an empty store. Returns what it serves, the WAL that it misses, and its holds around a delete."""
    directory.unpack(release / "closed_logs.tar.xz", folder)
    # Now only the layout knows how much WAL was acknowledged.
    for file in folder.glob(f"origin/{BUCKET}/wal/*.partial*"):
        file.unlink()
    with (
        binaries.serve(folder, directory.settings(folder)) as origin,
        write_back.start_node(binaries, folder / "node", origin, settings) as (node, nbd_port),
    ):
        until("the logs are open", lambda: _is_open(node), SECONDS_MAX)
        s3 = node.endpoint.boto3()
        with Connection(nbd_port, DEVICE) as disk:
            bodies = {"device": disk.read(0, disk.size), "object": s3.get_object(Bucket=BUCKET, Key=KEY)["Body"].read()}
        found: dict[str, Any] = {name: hashlib.sha256(body).hexdigest() for name, body in bodies.items()} | {"holds": _holds(node)}
        until("the stream has missed the end of its archive", lambda: _stream(node)["state"] == "stopped", SECONDS_MAX)
        found["missed_wal"] = re.findall(r"\b[0-9A-F]{24}\b", _stream(node)["error"])
        # The lost upload could bring the object back, so the delete must wait.
        s3.delete_object(Bucket=BUCKET, Key=KEY)
        return found | {"holds_after_delete": _holds(node)}


def _write(binaries: Binaries, folder: pathlib.Path, proxy: Recorder, server: Postgres) -> None:
    settings = SETTINGS | {"wal": [STREAM_ENTRY | {"connection": f"{server.connection} sslmode=disable"}]}
    server.sql("SELECT pg_switch_wal()", "CHECKPOINT")
    with write_back.start_node(binaries, folder, proxy, settings) as (node, nbd_port):
        server.require_standby(STREAM)
        server.sql(COMMITS_TABLE)
        binaries.run("nilas", "write-back", "enable", f"{BUCKET}/dirty/", "--tolerate=0", admin(node))
        binaries.run("nilas", "block", "create", DEVICE, "--size=1MiB", admin(node))
        with Connection(nbd_port, DEVICE) as disk:
            disk.write(8192, content(DEVICE, 70_000))
        proxy.play({"fault": "status", "status": 500, "code": "InternalError", "method": "PUT", "path": f"/{BUCKET}/{KEY}"})
        node.endpoint.boto3().put_object(Bucket=BUCKET, Key=KEY, Body=content(KEY, 5_000))
        until("the upload is unresolved", lambda: _status(node)["backlog"]["unresolved"], SECONDS_MAX)
        proxy.lift()
        assert node.stop() == 0 and "is no longer needed" in node.text(), node.text()


def _status(node: Node) -> Any:
    return json.loads(node.admin("/admin/write-back"))


def _is_open(node: Node) -> bool:
    status = _status(node)
    is_whole = status["policies"] and status["is_backlog_complete"] and not status["unavailable_partitions"]
    return bool(is_whole and status["backlog"]["unresolved"])


def _stream(node: Node) -> Any:
    return json.loads(node.admin("/admin/wal"))["streams"][0]


def _holds(node: Node) -> list[list[str]]:
    return [[hold["key"], hold["kind"]] for hold in _status(node)["holds"]]
