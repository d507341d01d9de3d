"""A cache device with objects in both stores, mappings and purges, and the same device once it is pooled.

A device is valid only for the origin address that it was written with. So this module runs itself in a private network
namespace, where that address is always free and nothing else can be reached.
"""

import hashlib
import json
import lzma
import os
import pathlib
import subprocess
import sys
from typing import Any

from .. import machine, programs
from ..client import Client, until
from ..endpoint import Endpoint
from ..handmade import File, Table, parquet
from ..http_service import HttpService, Request
from ..watch import range_of
from . import heat
from .binaries import BUCKET, SECONDS_MAX, Binaries, content, read_json, write_json

ORIGIN_ADDRESS = ("127.0.0.1", 8333)
SETTINGS: dict[str, object] = {
    "origin.kind": "s3",
    "origin.endpoint": "http://{}:{}".format(*ORIGIN_ADDRESS),
    "origin.credentials": "anonymous",
    "cache.immutable_globs": [f"{BUCKET}/**"],
    "disk.data_bytes": "64MiB",
    "disk.metadata_bytes": "32MiB",
    "disk.mapping_bytes": "16MiB",
}
LENGTHS = {
    # Three blocks, which lie on both shards.
    "t/data/large.bin": 2_200_000,
    "t/data/small.bin": 17,
    "t/data/purged.bin": 70_000,
    "t/data/read-again.bin": 70_000,
    "t/metadata/00001-5f0c.metadata.json": 5_000,
    "t/metadata/snap-1.avro": 9_000,
    "dropped/metadata/snap-1.avro": 9_000,
}
PURGES = [{"key": "t/data/purged.bin"}, {"key": "t/data/read-again.bin"}, {"prefix": "dropped/"}]
PURGED = ["dropped/metadata/snap-1.avro", "t/data/purged.bin"]
POOLED_SHARDS = 3
# These are written and purged after the change of the shard count.
POOLED_LENGTHS = {"t/data/pooled.bin": 3_200_000, "t/metadata/snap-2.avro": 9_000}
POOLED_PURGE = "t/data/small.bin"
HEADERS = {
    "last-modified": "Thu, 01 Jan 2026 00:00:00 GMT",
    "content-type": "application/x-test",
    "x-amz-meta-owner": "sales",
}


class Origin(HttpService):
    """Holds `bodies` by key. The ETag depends on the key alone, so only a purge keeps old bytes from being reused."""

    def __init__(self, bodies: dict[str, bytes]) -> None:
        self.bodies = bodies
        self.requested: set[str] = set()
        super().__init__(self._respond)

    def server_bind(self) -> None:
        self.server_address = ORIGIN_ADDRESS
        super().server_bind()

    def _respond(self, request: Request) -> tuple[int, dict[str, str], bytes]:
        key = request.path.removeprefix(f"/{BUCKET}/")
        if request.method == "PUT":
            self.bodies[key] = request.body
            return 200, {}, b""
        if key not in self.bodies:
            return 404, {}, b""
        self.requested.add(key)
        body, headers = self.bodies[key], {**HEADERS, "etag": f'"{hashlib.md5(key.encode()).hexdigest()}"'}
        if "range" not in request.headers:
            return 200, headers, body
        first, last = range_of(request.headers["range"], len(body))
        last = min(last, len(body) - 1)
        return 206, {**headers, "content-range": f"bytes {first}-{last}/{len(body)}"}, body[first : last + 1]


def record(binaries: Binaries, folder: pathlib.Path, release: pathlib.Path) -> None:
    objects = in_namespace(__name__, "write", binaries, folder, release)
    (release / "device.xz").write_bytes(lzma.compress((folder / "nilas.cache").read_bytes()))
    reports = inspect(binaries, folder)
    write_json(release / "device.json", {"settings": SETTINGS, "objects": objects, "purged": PURGED, "reports": reports})


def record_pooled(binaries: Binaries, folder: pathlib.Path, release: pathlib.Path) -> None:
    """Needs the release's `device`."""
    unpack(release, folder)
    recorded = in_namespace(__name__, "pool", binaries, folder, release)
    (release / "pooled_device.xz").write_bytes(lzma.compress((folder / "nilas.cache").read_bytes()))
    write_json(release / "pooled_device.json", recorded | {"reports": inspect(binaries, folder)})


def unpack(release: pathlib.Path, folder: pathlib.Path, part: str = "device") -> None:
    unpack_sparse(release / f"{part}.xz", folder / "nilas.cache")


def unpack_sparse(archive: pathlib.Path, path: pathlib.Path) -> None:
    """Writes a sparse file: nearly all of a device or a store is zeros."""
    with lzma.open(archive) as packed, path.open("wb") as file:
        while chunk := packed.read(1 << 16):
            if chunk == bytes(len(chunk)):
                file.seek(len(chunk), os.SEEK_CUR)
            else:
                file.write(chunk)
        file.truncate()
    path.chmod(0o600)


def inspect(binaries: Binaries, folder: pathlib.Path) -> dict[str, Any]:
    """What `nilas` reports of the device in `folder`, by command."""
    commands = ["cache verify", "inspect", "inspect --area 2 --segments", "inspect --area 2 --segment 0"]
    reports = {command: binaries.json(*command.split(), "nilas.cache", cwd=folder) for command in commands}
    block = reports[commands[-1]]["records"][0]["block"]
    return {**reports, "inspect --block": binaries.json("inspect", "--block", block, "nilas.cache", cwd=folder)}


def read(binaries: Binaries, folder: pathlib.Path, release: pathlib.Path, shards: int = 2, part: str = "device") -> dict[str, Any]:
    """Reads every object through a node on the device in `folder`, while the origin holds only zeros. Its
    subdirectories `added-*` are further devices.

    Returns the `objects` as they were served, and the keys that were `requested` from the origin.
    """
    recorded = read_json(release / f"{part}.json")
    write_json(folder / "recorded.json", recorded | {"settings": recorded["settings"] | _with_shards(shards)})
    return in_namespace(__name__, "read", binaries, folder, release)


def _with_shards(shards: int) -> dict[str, object]:
    mib_per_shard = {"cache.data_bytes": 12, "cache.metadata_bytes": 12, "disk.metadata_bytes": 16, "disk.mapping_bytes": 8}
    return {"server.shards": shards, **{name: f"{mib * shards}MiB" for name, mib in mib_per_shard.items() if shards > 2}}


def in_namespace(module: str, action: str, binaries: Binaries, folder: pathlib.Path, release: pathlib.Path) -> Any:
    """Runs a module in a network namespace of its own, and returns the JSON that it prints."""
    machine.require_namespaces()
    as_root = ["--map-root-user"] if os.geteuid() else []
    enter = ["unshare", *as_root, "--net", "sh", "-ec", '"$0" link set lo up; exec "$@"', programs.debian("ip", "iproute2")]
    command = [*enter, sys.executable, "-m", module, action, binaries.folder, folder, release]
    package = pathlib.Path(__file__).parents[2]
    return json.loads(subprocess.run(command, cwd=package, stdout=subprocess.PIPE, check=True, timeout=4 * SECONDS_MAX).stdout)


def _get(client: Client, key: str) -> dict[str, Any]:
    response = client.get(f"/{BUCKET}/{key}")
    assert response.status == 200 and not response.is_cut, (key, response.status, response.code)
    headers = {name: response.headers.get(name) for name in [*HEADERS, "etag"]}
    return {"length": len(response.body), "sha256": hashlib.sha256(response.body).hexdigest(), **headers}


def _make_table() -> Table:
    """Once it is warm, its Parquet file lies in both stores: the footer as metadata, the rest as data."""
    table = Table(Endpoint(ORIGIN_ADDRESS[1], "any", "any"), f"s3://{BUCKET}/db/orders")
    rows = [(n % 7, "kind" * 50) for n in range(1000)]
    body = parquet(rows, compression="none", use_dictionary=False)
    table.commit([File(table.put(f"{table.location}/data/a.parquet", body), len(body), len(rows))])
    return table


def _write(binaries: Binaries, folder: pathlib.Path) -> dict[str, Any]:
    bodies = {key: content(key, length) for key, length in LENGTHS.items()}
    with Origin(bodies), heat.watching(binaries, folder, vars(_make_table()), {**SETTINGS, "disk.path": folder}) as (server, _):
        client = Client(server.endpoint)
        objects = {key: _get(client, key) for key in bodies}
        for purge in PURGES:
            server.page("/admin/purge", {"bucket": BUCKET, **purge})
        # The device then holds two sets of bytes under one key and ETag.
        key = "t/data/read-again.bin"
        bodies[key] = content("after the purge", LENGTHS[key])
        objects[key] = _get(client, key)
        _wait_for_bytes(binaries, folder, sum(map(len, bodies.values())) + LENGTHS[key])
    return objects


def _stored_bytes(binaries: Binaries, folder: pathlib.Path) -> int:
    return sum(it["bytes"] for it in binaries.json("inspect", folder, "--segments")["segments"])


def _wait_for_bytes(binaries: Binaries, folder: pathlib.Path, total: int) -> None:
    until("the objects are on the device", lambda: _stored_bytes(binaries, folder) >= total, SECONDS_MAX)


def _pool(binaries: Binaries, folder: pathlib.Path, release: pathlib.Path) -> dict[str, Any]:
    """Leaves segments and purges from before and after a change of the shard count."""
    recorded, earlier_bytes = read_json(release / "device.json"), _stored_bytes(binaries, folder)
    settings = recorded["settings"] | _with_shards(POOLED_SHARDS)
    bodies = {key: content(key, length) for key, length in POOLED_LENGTHS.items()}
    with Origin(bodies), binaries.serve(folder, settings | {"disk.path": folder}) as server:
        client = Client(server.endpoint)
        objects = recorded["objects"] | {key: _get(client, key) for key in bodies}
        server.page("/admin/purge", {"bucket": BUCKET, "key": POOLED_PURGE})
        _wait_for_bytes(binaries, folder, earlier_bytes + sum(POOLED_LENGTHS.values()))
    return {"settings": settings, "objects": objects, "purged": sorted([*recorded["purged"], POOLED_PURGE])}


def _read(binaries: Binaries, folder: pathlib.Path) -> dict[str, Any]:
    recorded = read_json(folder / "recorded.json")
    zeros = {key: bytes(it["length"]) for key, it in recorded["objects"].items()}
    added = [str(path) for path in folder.glob("added-*")]
    devices = {"disk.devices": [*added, str(folder)]} if added else {"disk.path": folder}
    with Origin(zeros) as origin, binaries.serve(folder, recorded["settings"] | devices) as server:
        client = Client(server.endpoint)
        objects = {key: _get(client, key) for key in zeros}
    return {"objects": objects, "requested": sorted(origin.requested)}


def main(action: str, *paths: str) -> None:
    binaries, folder, release = map(pathlib.Path, paths)
    if action == "pool":
        result = _pool(Binaries(binaries), folder, release)
    else:
        result = (_write if action == "write" else _read)(Binaries(binaries), folder)
    print(json.dumps(result))


if __name__ == "__main__":
    main(*sys.argv[1:])
