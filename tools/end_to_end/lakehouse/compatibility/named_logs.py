"""A WAL archive with a base backup, and a block device with a snapshot and a clone, as a killed member left them.

The newest WAL and the clone's newest write are only in the store. The member also shows the names of the cluster and of
durable storage, which the node of `names` lacks. Like `write_back`, this module runs in a private network namespace.
Only recording needs Postgres. The recording of 28b3ed13 has neither a backup nor a clone, so its newest write is the device's.
"""

import contextlib
import hashlib
import json
import pathlib
import sys
import tarfile
from collections.abc import Iterable, Iterator
from typing import Any

import requests

from ..admin_token import as_owner
from ..cli import admin, environment
from ..client import until
from ..device import kill
from ..nbd import Connection
from ..node import Node
from ..postgres import COMMITS_TABLE, Postgres, Site
from ..recorder import Recorder
from ..seaweed import OBJECT_BUCKET
from ..wal import STREAM
from ..write_back import refused_uploads
from . import names, user_pages, write_back
from .binaries import SECONDS_MAX, Binaries, content, read_json, write_json
from .configuration import SECRET
from .device import in_namespace

ARCHIVE = f"s3://{OBJECT_BUCKET}/wal"
# These are free in the namespace.
PEER_PORT, POSTGRES_PORT = 9002, 5432
SETTINGS = write_back.SETTINGS | {
    "cluster.listen": f"127.0.0.1:{PEER_PORT}",
    "cluster.name": "a",
    "wal": [{"name": STREAM, "connection": f"host=127.0.0.1 port={POSTGRES_PORT} user=postgres sslmode=disable", "location": ARCHIVE}],
}
PAGES = ["cluster", f"cluster/locate?bucket={OBJECT_BUCKET}&key=k", "write-back", "write-back/loss", "wal", "block", "stats"]
COMMANDS = ["cluster status", f"cluster locate {OBJECT_BUCKET}/k", "write-back status", "wal status", "block list"]
CHANGES = [
    "block create other --size=1MiB",
    "block grow other --size=2MiB",
    "block set other --writers=many",
    "block set other --durability=local",
    "block snapshot other@s",
    "block rollback other@s --yes",
    "block clone other@s third",
    "block create spare --size=1MiB",
    "block delete spare --yes",
    f"write-back enable {OBJECT_BUCKET}/{write_back.PREFIX} --tolerate=0",
    "write-back flush",
]
# These take no admin port.
BUCKET_COMMANDS = [f"block export s3://{OBJECT_BUCKET}/block disk@monday image", f"wal verify {ARCHIVE}", f"wal prune {ARCHIVE}"]
POSTS: list[tuple[str, dict]] = [
    ("wal/flush", {"location": ARCHIVE}),
    ("wal/reset", {"location": ARCHIVE}),
    ("wal/prefetch", {"location": ARCHIVE, "after": f"{1:08}{1:016}", "segment_bytes": 1 << 20}),
    ("block/create", {"device": "new", "size_bytes": 1 << 20, "durability": "local"}),
    ("block/create(writers)", {"device": "single", "size_bytes": 1 << 20, "durability": "local", "writers": "one"}),
    ("block/adopt", {"device": "new"}),
    ("block/set", {"device": "new", "writers": "many"}),
    ("block/grow", {"device": "new", "size_bytes": 2 << 20}),
    ("block/snapshot", {"device": "new", "snapshot": "s"}),
    ("block/rollback", {"device": "new", "snapshot": "s"}),
    ("block/clone", {"device": "copy", "source": "other@s"}),
    ("block/delete", {"device": "new", "snapshot": "s"}),
    ("write-back/discard", {"bucket": OBJECT_BUCKET, "key": f"{write_back.PREFIX}absent"}),
    ("write-back/accept-loss", {"partition": 0}),
    ("write-back/enable", {"bucket": OBJECT_BUCKET, "prefix": write_back.PREFIX, "tolerate": 0}),
    ("write-back/flush", {}),
    ("write-back/drain", {}),
    ("cluster/drain", {}),
]


def record(binaries: Binaries, folder: pathlib.Path, release: pathlib.Path) -> None:
    """What the release reads back is the expectation for later ones."""
    written = in_namespace(__name__, "write", binaries, folder, release)
    write_json(release / "named_logs.json", {"settings": SETTINGS, "segment": written["segment"], "data": written, "names": []})
    write_back.pack_store(folder / "store", release / "named_logs.xz")
    with tarfile.open(release / "named_logs.tar.xz", "w:xz") as archive:
        archive.add(folder / "bucket", "bucket")
    (folder / "again").mkdir()
    found = read(binaries, folder / "again", release)
    assert found["data"]["devices"] == written["devices"] and found["data"]["has_last_commit"]
    found["names"] = user_pages.shown(found["names"])
    write_json(release / "named_logs.json", read_json(release / "named_logs.json") | found)


def read(binaries: Binaries, folder: pathlib.Path, release: pathlib.Path) -> Any:
    """Starts a member on the release's store and bucket. Returns digests of its `data`, and its `names` if the recording has some."""
    write_back.unpack_store(release / "named_logs.xz", folder / "store")
    with tarfile.open(release / "named_logs.tar.xz") as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)
        archive.extractall(folder)
    return in_namespace(__name__, "read", binaries, folder, release)


def _member(binaries: Binaries, folder: pathlib.Path, proxy: Recorder, settings: dict) -> contextlib.AbstractContextManager:
    (folder / "secret").touch(0o600)
    (folder / "secret").write_text(SECRET)
    return write_back.start_node(binaries, folder, proxy, settings | {"cluster.secret_file": folder / "secret"})


def _device_digests(nbd_port: int, exports: Iterable[str]) -> dict[str, str]:
    digests = {}
    for export in exports:
        with Connection(nbd_port, export) as disk:
            digests[export] = hashlib.sha256(disk.read(0, disk.size)).hexdigest()
    return digests


def _write_devices(binaries: Binaries, node: Node, nbd_port: int) -> list[str]:
    """Returns the exports, of which the last is writable."""
    binaries.run("nilas", "block", "create", "disk", "--size=1MiB", admin(node))
    for offset, day in [(0, "monday"), (100_000, "tuesday")]:
        with Connection(nbd_port, "disk") as disk:
            disk.write(offset, content(day, 300_000))
        binaries.run("nilas", "block", "snapshot", f"disk@{day}", admin(node))
    binaries.run("nilas", "block", "clone", "disk@monday", "clone", admin(node))
    return ["disk@monday", "disk", "clone"]


def _small_postgres(site: Site) -> Postgres:
    """The templates would be two thirds of the backup."""
    server = site.create()
    server.port = POSTGRES_PORT
    server.start().sql("UPDATE pg_database SET datistemplate = false", "DROP DATABASE template0", "DROP DATABASE template1")
    server.sql(COMMITS_TABLE, "SELECT pg_switch_wal()", "CHECKPOINT")
    return server


def _write(binaries: Binaries, folder: pathlib.Path) -> dict[str, Any]:
    with write_back.start_origin(folder) as (origin, proxy), Site(program=binaries.folder / "nilas") as site:
        server = _small_postgres(site)
        with _member(binaries, folder, proxy, SETTINGS) as (node, nbd_port):
            binaries.run("nilas", "write-back", "enable", f"{OBJECT_BUCKET}/{write_back.PREFIX}", "--tolerate=0", admin(node))
            server.require_standby(STREAM)
            source = ["-d", server.connection, f"--pg-basebackup={site.binaries}/pg_basebackup"]
            binaries.run("nilas", "wal", "backup", ARCHIVE, *source, admin(node), env=environment(node.endpoint))
            exports = _write_devices(binaries, node, nbd_port)
            with Connection(nbd_port, exports[-1]) as disk:
                proxy.play(*refused_uploads("wal/"), *refused_uploads("block/"))
                disk.write(200_000, content("clone", 70_000))
                disk.flush()
            segment = server.sql("INSERT INTO commits VALUES (1, 'the last commit')", "SELECT pg_walfile_name(pg_current_wal_lsn())")
            devices = _device_digests(nbd_port, exports)
            kill(node)
        s3 = origin.boto3()
        for entry in s3.list_objects_v2(Bucket=OBJECT_BUCKET)["Contents"]:
            path = folder / "bucket" / entry["Key"]
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(s3.get_object(Bucket=OBJECT_BUCKET, Key=entry["Key"])["Body"].read())
    return {"segment": segment, "devices": devices}


def _files(folder: pathlib.Path) -> dict[str, bytes]:
    return {str(path.relative_to(folder)): path.read_bytes() for path in sorted(folder.rglob("*")) if path.is_file()}


def _oldest_segment(folder: pathlib.Path) -> pathlib.Path:
    return min(folder.glob("bucket/wal/0*"))


def _read_archive(binaries: Binaries, folder: pathlib.Path, node: Node, segment: str) -> dict[str, Any]:
    def wal(verb: str, *arguments: object) -> None:
        binaries.run("nilas", "wal", verb, ARCHIVE, *arguments, env=environment(node.endpoint))

    wal("restore", segment, folder / "segment", admin(node))
    restored = (folder / "segment").read_bytes()
    found = {"has_last_commit": b"the last commit" in restored, "segment": hashlib.sha256(restored).hexdigest()}
    archived = _oldest_segment(folder)
    wal("restore", archived.name, folder / "archived", admin(node))
    assert (folder / "archived").read_bytes() == archived.read_bytes()
    if (folder / "bucket/wal/backups").exists():
        wal("verify")
        wal("recover", folder / "recovered", admin(node))
        found["backup"] = hashlib.sha256(b"".join(_files(folder / "recovered" / "base").values())).hexdigest()
    return found


def _route_names(node: Node, method: str, path: str, body: Any = None) -> Iterator[str]:
    """A remark in brackets is only part of the name."""
    url = f"http://127.0.0.1:{node.admin_port}/admin/{path.partition('(')[0]}"
    responses: list[requests.Response] = []

    def is_final() -> bool:
        responses.append(requests.request(method, url, json=body, headers=as_owner(url), timeout=SECONDS_MAX))
        return responses[-1].status_code != 503

    until(f"{path} need not be repeated", is_final, SECONDS_MAX)
    yield from names.route_names(f"{method} /admin/{path.partition('?')[0]}", responses[-1])


def _names(binaries: Binaries, folder: pathlib.Path, node: Node) -> Iterator[str]:
    yield from names.metric_names(node.admin("/metrics"))
    for page in PAGES:
        yield from _route_names(node, "GET", page)
    # Without credentials, it reports an error for the archive.
    yield from names.command_names(binaries, "wal status", admin(node))
    for line in COMMANDS + CHANGES + BUCKET_COMMANDS:
        unnamed = [] if line in BUCKET_COMMANDS else [admin(node)]
        unnamed += [f"--before={_oldest_segment(folder).name}"] if "prune" in line else []
        yield from names.command_names(binaries, line, *unnamed, cwd=folder, env=environment(node.endpoint))
    stream = {"location": f"{ARCHIVE}-attached", "connection": f"host=127.0.0.1 port={POSTGRES_PORT} user=postgres", "slot": "attached"}
    # The fields depend on how far the stream has got, and are those of `GET /admin/wal`.
    yield from (it for it in _route_names(node, "PUT", "wal/streams/attached", stream) if it.startswith("route "))
    yield from _route_names(node, "DELETE", "wal/streams/attached")
    for path, body in POSTS:
        yield from _route_names(node, "POST", path, body)


def _read(binaries: Binaries, folder: pathlib.Path, release: pathlib.Path) -> dict[str, Any]:
    recorded = read_json(release / "named_logs.json")
    with write_back.start_origin(folder) as (origin, proxy):
        s3 = origin.boto3()
        for key, body in _files(folder / "bucket").items():
            s3.put_object(Bucket=OBJECT_BUCKET, Key=key, Body=body)
        with _member(binaries, folder, proxy, recorded["settings"]) as (node, nbd_port):

            def has_recovered() -> bool:
                status = json.loads(node.admin("/admin/write-back"))
                is_whole = status["is_backlog_complete"] and not status["degraded_partitions"]
                return is_whole and all(log["state"] == "ok" for log in status["logs"])

            until("the logs are recovered", has_recovered, SECONDS_MAX)
            devices = _device_digests(nbd_port, recorded["data"]["devices"])
            data = {"devices": devices} | _read_archive(binaries, folder, node, recorded["segment"])
            return {"data": data, "names": sorted(set(_names(binaries, folder, node))) if "names" in recorded else []}


def main(action: str, *paths: str) -> None:
    binaries, folder, release = map(pathlib.Path, paths)
    result = _write(Binaries(binaries), folder) if action == "write" else _read(Binaries(binaries), folder, release)
    print(json.dumps(result))


if __name__ == "__main__":
    main(*sys.argv[1:])
