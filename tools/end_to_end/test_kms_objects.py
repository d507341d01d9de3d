"""Objects under SSE-KMS stay off the cache devices of a cluster, unless those are stated to be encrypted."""

import contextlib
import secrets
import urllib.parse

import pytest

from lakehouse import cli
from lakehouse.backup_buckets import SIGNATURE_HEADERS
from lakehouse.client import Client, put, target, until
from lakehouse.cluster import Cluster, wait_until
from lakehouse.device import LEAST, WRITTEN_SECONDS_MAX, Device, faults, is_recovered
from lakehouse.endpoint import Endpoint
from lakehouse.http_service import HttpService
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.wire import Question, Wire

pytestmark = pytest.mark.usefixtures("needs_node")

# An upload of more than a block is staged, and a smaller one is kept whole.
ROWS = {"kms-read": 3000, "kms-small-upload": 3000, "kms-large-upload": 100_000, "plain": 3000}


@pytest.fixture
def bucket(origin):
    """It reports SSE-KMS for the keys that say so."""

    def forward(request):
        sent = tuple(item for item in request.headers.items() if item[0] not in SIGNATURE_HEADERS)
        with contextlib.closing(Wire(origin)) as wire:
            response = wire.ask(Question(request.method, request.path, urllib.parse.urlencode(request.query), sent, request.body))
        headers = {name: value for name, value in response.headers if name != "transfer-encoding"}
        return response.status, headers | ({"x-amz-server-side-encryption": "aws:kms"} if "kms-" in request.path else {}), response.body

    with HttpService(forward) as service:
        yield Endpoint(service.server_port, origin.access_key, origin.secret_key)


@pytest.mark.parametrize("is_encrypted", [None, True])
def test_reads_uploads_and_copies_from_peers(origin, bucket, tmp_path, is_encrypted):
    folder, rows = secrets.token_hex(8), {name: secrets.token_hex(16).encode() for name in ROWS}
    with Cluster(bucket, tmp_path, LEAST | {"cache.write_allocate": "all", "disk.encrypted": is_encrypted}, shards=1) as cluster:
        for name in "ab":
            (tmp_path / name).mkdir()
            cluster.start(name, {"disk.path": tmp_path / name})
        cluster.form()
        wait_until(lambda: all(map(is_recovered, cluster)), cluster.describe)
        for name, row in rows.items():
            key, body = cluster.key_owned_by("a", f"{folder}/{name}", "immutable"), row * ROWS[name]
            if "upload" in name:
                cluster["a"].write(key, body)
            else:
                put(origin, key, body)
            assert [node.read(key) == body for node in [*cluster] * 2] == [True] * 4
        for node in cluster:
            status = cli.nilas("status", f"--admin=http://127.0.0.1:{node.admin_port}").stdout
            assert ("set disk.encrypted = true" in status) == (not is_encrypted)
    devices = b"".join((tmp_path / name / "nilas.cache").read_bytes() for name in "ab")
    assert {name for name, row in rows.items() if row in devices} == (set(ROWS) if is_encrypted else {"plain"})


def test_a_start_without_the_statement_overwrites_what_the_journal_does_not_show_as_plain(origin, bucket, tmp_path):
    """A device from 0.3.0 is in the same state as one that was stated to be encrypted."""
    folder, names = secrets.token_hex(8), ["immutable/kms-file", "immutable/plain", "mutable/kms-file", "mutable/plain"]
    bodies = {name: secrets.token_hex(16).encode() * 3000 for name in names}
    for name, body in bodies.items():
        put(origin, f"{folder}/{name}", body)
    device = Device(None, tmp_path, "auto", LEAST | {"cache.immutable_globs": [f"{OBJECT_BUCKET}/{folder}/immutable/**"]})

    def stored():
        content = device.file.read_bytes()
        return {name for name, body in bodies.items() if body[:32] in content}

    def read_all(node, expected):
        until("the device is read", lambda: is_recovered(node), WRITTEN_SECONDS_MAX)
        with contextlib.closing(Client(node.endpoint)) as client:
            assert [name for name in names if client.get(target(folder, name)).body != bodies[name]] == []
        until("the objects are on the device", lambda: stored() == expected, WRITTEN_SECONDS_MAX)
        assert not any(faults(node).values())

    device.keys["disk.encrypted"] = True
    with device.node(origin=bucket) as node:
        read_all(node, set(names))
    # From now on, only the device has this object.
    with contextlib.closing(Client(origin)) as client:
        assert client.ask("DELETE", target(folder, "immutable/plain")).status == 204
    del device.keys["disk.encrypted"]
    with device.node(origin=bucket) as node:
        assert stored() == {"immutable/plain"}
        read_all(node, {"immutable/plain", "mutable/plain"})
    cli.nilas("cache", "verify", device.file)
    with device.node(origin=bucket):
        assert stored() == {"immutable/plain", "mutable/plain"}
