"""Each incident in the log table of TROUBLESHOOTING.md is provoked once, and the node logs the phrase that the table gives."""

import contextlib
import json
import os
import re
import shutil

import pytest

from conftest import HAS_NODE
from lakehouse import device, mount
from lakehouse.client import Client, target, until
from lakehouse.cluster import Cluster
from lakehouse.docs import page
from lakehouse.endpoint import Endpoint
from lakehouse.http_service import HttpService
from lakehouse.node import Node
from lakehouse.scripted_catalog import ScriptedCatalog
from lakehouse.version import MIB

pytestmark = pytest.mark.skipif(not HAS_NODE, reason="claims about the node's log")

WAIT_SECONDS_MAX = 20
SECRET = "secret-7d3a"
# More than the memory cache holds, and less than the device does.
OBJECTS = 8
# The default level, so that the table holds for a node that nobody has configured for it.
DEFAULT_LOG = {"log.level": "warn"}


def phrases():
    """The phrase to search for, by incident."""
    section = re.search(r"(?ms)^## What to search the log for$(.*?)^#", page.read("docs/TROUBLESHOOTING.md"))[1]
    return dict(re.findall(r"(?m)^\| ([^|]+) \| `([^`]+)` \|", section))


@contextlib.contextmanager
def running(origin, folder, keys=None, **options):
    node = Node(origin, folder / "node", keys=DEFAULT_LOG | (keys or {}), **options)
    try:
        yield node
    finally:
        node.stop()


def read(node):
    with contextlib.closing(Client(node.endpoint)) as client:
        return client.get(target("incidents", "uncached"))


def until_logged(node, incident, provoke=lambda: None, related=()):
    """Provokes until the incident's phrase is logged. The log must name no unrelated incident, and no secret."""
    table = phrases()

    def is_logged():
        provoke()
        return table[incident] in node.text()

    until(f"the log says {table[incident]!r}", is_logged, WAIT_SECONDS_MAX)
    log = node.text()
    assert [name for name, phrase in table.items() if phrase in log and name not in related] == [incident], log
    assert SECRET not in log


def test_every_incident_in_the_table_has_a_test():
    missing = [name for name in phrases() if f"test_{name.lower().replace(' ', '_')}" not in globals()]
    assert phrases() and not missing


def test_origin_outage(proxy, tmp_path):
    with running(proxy.endpoint, tmp_path) as node:
        proxy.play({"fault": "refuse"})
        try:
            until_logged(node, "Origin outage", lambda: read(node))
        finally:
            proxy.lift()


def test_expired_origin_credentials(tmp_path):
    """SeaweedFS issues no session tokens here, so a mock sends the error that S3 does."""
    expired = 400, {"content-type": "application/xml"}, b"<Error><Code>ExpiredToken</Code></Error>"
    with HttpService(lambda _: expired) as s3:
        origin = Endpoint(s3.server_port, "temporary", SECRET)
        with running(origin, tmp_path, {"origin.session_token": SECRET}) as node:
            assert [read(node).code for _ in range(3)] == ["ExpiredToken"] * 3
            until_logged(node, "Expired origin credentials")
            assert node.text().count(phrases()["Expired origin credentials"]) == 1


def test_a_wrong_origin_secret(origin, tmp_path):
    with running(Endpoint(origin.port, origin.access_key, SECRET), tmp_path) as node:
        assert [read(node).code for _ in range(3)] == ["SignatureDoesNotMatch"] * 3
        until_logged(node, "Expired origin credentials")
        assert node.text().count("check the node's own access key") == 1


def test_origin_credentials_cannot_be_renewed(origin, tmp_path):
    key = {"AccessKeyId": "temporary", "SecretAccessKey": SECRET, "Token": SECRET, "Expiration": "2020-01-01T00:00:00Z"}
    with HttpService(lambda _: (200, {}, json.dumps(key).encode())) as source:
        variables = {
            "HOME": str(tmp_path),
            "AWS_CONTAINER_CREDENTIALS_FULL_URI": source.url,
            "AWS_EC2_METADATA_DISABLED": "true",
        }
        with running(None, tmp_path, {"origin.kind": "s3", "origin.endpoint": origin.url}, environment=variables) as node:
            assert read(node).status == 503
            until_logged(node, "Origin credentials cannot be renewed")


def test_refused_catalog_login(origin, tmp_path):
    with ScriptedCatalog(client=("nilas", "another secret")) as catalog:
        watched = {"name": "lake", "url": catalog.url, "oauth2_client_id": "nilas", "oauth2_client_secret": SECRET}
        with running(origin, tmp_path, catalogs=[watched]) as node:
            # The line quotes the token server's 401.
            until_logged(node, "Refused catalog login", related=["Rejected catalog token or signature"])


def test_rejected_catalog_token_or_signature(origin, tmp_path):
    with ScriptedCatalog() as catalog:
        catalog.tokens = {"another token"}
        with running(origin, tmp_path, catalogs=[{"name": "lake", "url": catalog.url, "token": SECRET}]) as node:
            until_logged(node, "Rejected catalog token or signature")


def test_full_disk(origin, tmp_path):
    """A thinly provisioned volume, because a preallocated cache file cannot run out of space.

    The object stays in memory, so the node never reads back the half-written pages as damage.
    """
    device.fill(origin, "incidents/full", objects=1)
    with (
        mount.tmpfs(tmp_path / "pool", 64 * MIB) as pool,
        mount.block_device(mount.sparse_file(pool / "image", device.LEAST_DEVICE_BYTES)) as path,
        running(origin, tmp_path, {**device.LEAST, "disk.path": path}) as node,
    ):
        with (pool / "filler").open("wb") as filler:
            os.posix_fallocate(filler.fileno(), 0, shutil.disk_usage(pool).free - MIB)
        until_logged(node, "Full disk", lambda: device.read_all(node, "incidents/full", objects=1))


def test_damaged_device(origin, tmp_path):
    device.fill(origin, "incidents/damaged", objects=OBJECTS)
    with running(origin, tmp_path, {**device.LEAST, "disk.path": tmp_path}) as node:

        def read_all():
            device.read_all(node, "incidents/damaged", objects=OBJECTS)

        device.until_written(node, read_all, OBJECTS)
        with (tmp_path / "nilas.cache").open("r+b") as stream:
            # Everything but the superblocks.
            stream.seek(4 * MIB)
            stream.write(b"\xa5" * (device.LEAST_DEVICE_BYTES - 4 * MIB))
        until_logged(node, "Damaged device", read_all)


def test_a_node_cannot_join_its_cluster(origin, tmp_path):
    with Cluster(origin, tmp_path, DEFAULT_LOG, shards=1) as cluster:
        member = cluster.start("a")
        cluster.secret = SECRET * 4
        for node in (cluster.start("b"), member):
            until_logged(node, "A node cannot join its cluster")


def test_lost_member(origin, tmp_path):
    with Cluster(origin, tmp_path, DEFAULT_LOG, shards=1) as cluster:
        survivor, lost = cluster.form("a", "b")
        lost.kill()
        until_logged(survivor, "Lost member")
