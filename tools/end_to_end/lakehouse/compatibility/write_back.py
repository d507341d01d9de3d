"""A write-back store with dirty keys of every kind and a block device's log, as a killed node left it, and its bucket.

A store is valid only for the origin address that it was formatted with. So this module runs itself in a private network
namespace, where that address is always free.
"""

import base64
import contextlib
import hashlib
import json
import lzma
import pathlib
import sys
from collections.abc import Iterator
from typing import Any

from ..cli import admin
from ..client import until
from ..device import kill
from ..endpoint import Endpoint
from ..nbd import Connection
from ..node import Node
from ..process import free_ports
from ..recorder import Recorder
from ..seaweed import OBJECT_BUCKET, Seaweed
from ..write_back import WRITE_BACK_KEYS, refused_uploads
from .binaries import SECONDS_MAX, Binaries, Server, content, read_json, write_json
from .device import ORIGIN_ADDRESS, in_namespace, unpack_sparse

PREFIX = "dirty/"
SETTINGS = WRITE_BACK_KEYS | {
    "write_back.layout": f"{OBJECT_BUCKET}/layout.json",
    "block.location": f"s3://{OBJECT_BUCKET}/block/",
    "cache.data_bytes": "64MiB",
}
LENGTHS = {"empty": 0, "inline": 5_000, "staged": 700_000}
PART_LENGTHS = [5 << 20, 1_000]
HEADERS = {"ContentType": "application/x-test", "Metadata": {"owner": "sales"}}
DEVICE, DEVICE_OFFSET, DEVICE_LENGTH = "disk", 8192, 65_536
# Where the superblock's page has the digest of the store's inode and disk.
PLACE_OFFSET, PLACE_BYTES = 512, 16


def record(binaries: Binaries, folder: pathlib.Path, release: pathlib.Path) -> None:
    write_json(release / "write_back.json", in_namespace(__name__, "write", binaries, folder, release))
    pack_store(folder / "store", release / "write_back.xz")


def read(binaries: Binaries, folder: pathlib.Path, release: pathlib.Path) -> Any:
    """Starts a node on the release's store and bucket.

    Returns the objects and the `device` as they are `served` while uploads are refused, and the objects that are `uploaded`
    after that.
    """
    unpack_store(release / "write_back.xz", folder / "store")
    return in_namespace(__name__, "read", binaries, folder, release)


def pack_store(store: pathlib.Path, archive: pathlib.Path) -> None:
    stored = store.read_bytes()
    assert any(stored[PLACE_OFFSET : PLACE_OFFSET + PLACE_BYTES]), "the store has no digest of its place"
    archive.write_bytes(lzma.compress(stored))


def unpack_store(archive: pathlib.Path, store: pathlib.Path) -> None:
    """No archive preserves an inode, so the digest of the store's place is cleared. Otherwise it would count as a stale copy."""
    unpack_sparse(archive, store)
    with store.open("r+b") as file:
        file.seek(PLACE_OFFSET)
        file.write(bytes(PLACE_BYTES))


def dump_bucket(origin: Endpoint) -> dict[str, str]:
    """Each object in Base64."""
    s3 = origin.boto3()
    keys = [entry["Key"] for entry in s3.list_objects_v2(Bucket=OBJECT_BUCKET)["Contents"]]
    return {key: base64.b64encode(s3.get_object(Bucket=OBJECT_BUCKET, Key=key)["Body"].read()).decode() for key in keys}


def fill_bucket(origin: Endpoint, dump: dict[str, str]) -> None:
    s3 = origin.boto3()
    for key, body in dump.items():
        s3.put_object(Bucket=OBJECT_BUCKET, Key=key, Body=base64.b64decode(body))


@contextlib.contextmanager
def start_origin(folder: pathlib.Path) -> Iterator[tuple[Endpoint, Recorder]]:
    with contextlib.ExitStack() as stack:
        seaweed = Seaweed(folder / "seaweed")
        stack.callback(seaweed.stop)
        proxy = Recorder(seaweed.endpoint, folder, port=ORIGIN_ADDRESS[1])
        stack.callback(proxy.stop)
        yield seaweed.endpoint, proxy


@contextlib.contextmanager
def start_node(binaries: Binaries, folder: pathlib.Path, origin: Recorder | Server, settings: dict) -> Iterator[tuple[Node, int]]:
    """A node and its NBD port. It is killed at the end."""
    [nbd_port] = free_ports(1)
    own = {"write_back.path": folder / "store", "block.listen": f"127.0.0.1:{nbd_port}"}
    node = Node(origin.endpoint, folder, settings | own, server=binaries.folder / "nilas-server")
    try:
        yield node, nbd_port
    finally:
        if node.is_running():
            kill(node)


def describe(endpoint: Endpoint) -> dict[str, Any]:
    s3, objects = endpoint.boto3(), {}
    for entry in s3.list_objects_v2(Bucket=OBJECT_BUCKET, Prefix=PREFIX)["Contents"]:
        response = s3.get_object(Bucket=OBJECT_BUCKET, Key=entry["Key"])
        digest = hashlib.sha256(response["Body"].read()).hexdigest()
        metadata = {name.lower(): value for name, value in response["Metadata"].items()}
        objects[entry["Key"]] = {"sha256": digest, "etag": response["ETag"], "type": response["ContentType"], "metadata": metadata}
    return objects


def _device_digest(nbd_port: int) -> str:
    with Connection(nbd_port, DEVICE) as disk:
        return hashlib.sha256(disk.read(0, 2 * DEVICE_LENGTH)).hexdigest()


def _write_objects(endpoint: Endpoint) -> None:
    s3 = endpoint.boto3()
    for key, length in LENGTHS.items():
        s3.put_object(Bucket=OBJECT_BUCKET, Key=PREFIX + key, Body=content(key, length), **HEADERS)
    s3.put_object(Bucket=OBJECT_BUCKET, Key=f"{PREFIX}deleted", Body=b"newer")
    s3.delete_object(Bucket=OBJECT_BUCKET, Key=f"{PREFIX}deleted")
    upload = {"Bucket": OBJECT_BUCKET, "Key": f"{PREFIX}multipart"}
    upload["UploadId"] = s3.create_multipart_upload(**upload, **HEADERS)["UploadId"]
    parts = []
    for number, length in enumerate(PART_LENGTHS, 1):
        etag = s3.upload_part(**upload, PartNumber=number, Body=content(f"part {number}", length))["ETag"]
        parts.append({"PartNumber": number, "ETag": etag})
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})


def _write(binaries: Binaries, folder: pathlib.Path) -> dict[str, Any]:
    with start_origin(folder) as (origin, proxy):
        direct = origin.boto3()
        for key in ("deleted", "staged"):
            direct.put_object(Bucket=OBJECT_BUCKET, Key=PREFIX + key, Body=b"older")
        with start_node(binaries, folder, proxy, SETTINGS) as (node, nbd_port):
            binaries.run("nilas", "write-back", "enable", f"{OBJECT_BUCKET}/{PREFIX}", "--tolerate", 0, admin(node))
            binaries.run("nilas", "block", "create", DEVICE, "--size", "16MiB", admin(node))
            with Connection(nbd_port, DEVICE) as disk:
                proxy.play(*refused_uploads(PREFIX), *refused_uploads("block/"))
                _write_objects(node.endpoint)
                disk.write(DEVICE_OFFSET, content(DEVICE, DEVICE_LENGTH))
                disk.flush()
                device = hashlib.sha256(disk.read(0, 2 * DEVICE_LENGTH)).hexdigest()
                objects = describe(node.endpoint)
                assert json.loads(node.admin("/admin/write-back"))["backlog"]["dirty_keys"] == len(LENGTHS) + 2
                kill(node)
        bucket = dump_bucket(origin)
    return {"settings": SETTINGS, "bucket": bucket, "objects": objects, "device": device}


def _read(binaries: Binaries, folder: pathlib.Path, release: pathlib.Path) -> dict[str, Any]:
    recorded = read_json(release / "write_back.json")
    with start_origin(folder) as (origin, proxy):
        fill_bucket(origin, recorded["bucket"])
        proxy.play(*refused_uploads(PREFIX))
        with start_node(binaries, folder, proxy, recorded["settings"]) as (node, nbd_port):

            def is_available() -> bool:
                return not json.loads(node.admin("/admin/write-back"))["unavailable_partitions"]

            until("the partitions are recovered", is_available, SECONDS_MAX)
            served, device = describe(node.endpoint), _device_digest(nbd_port)
            proxy.lift()
            binaries.run("nilas", "write-back", "flush", admin(node))
            return {"served": served, "device": device, "uploaded": describe(origin)}


def main(action: str, *paths: str) -> None:
    binaries, folder, release = map(pathlib.Path, paths)
    result = _write(Binaries(binaries), folder) if action == "write" else _read(Binaries(binaries), folder, release)
    print(json.dumps(result))


if __name__ == "__main__":
    main(*sys.argv[1:])
