"""Objects under SSE-KMS stay off the cache devices of a cluster, unless those are stated to be encrypted."""

import contextlib
import secrets
import urllib.parse

import pytest

from lakehouse import cli
from lakehouse.backup_buckets import SIGNATURE_HEADERS
from lakehouse.client import put
from lakehouse.cluster import Cluster, wait_until
from lakehouse.device import LEAST, is_recovered
from lakehouse.endpoint import Endpoint
from lakehouse.http_service import HttpService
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
