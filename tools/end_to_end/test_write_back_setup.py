"""Origins, geometries and stores that write-back refuses, and the smallest setups that it accepts."""

import concurrent.futures
import contextlib
import hashlib
import http.client
import json
import os
import random
import time
import urllib.parse
import uuid

import pytest
import requests

from lakehouse.admin_token import as_owner
from lakehouse.cli import admin, nilas, nilas_json
from lakehouse.client import Client, put, target
from lakehouse.cluster import WAIT_SECONDS_MAX, body_of, concurrently, wait_until
from lakehouse.device import kill
from lakehouse.endpoint import Endpoint
from lakehouse.http_service import HttpService
from lakehouse.node import Node, run
from lakehouse.process import accepts, free_ports
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.wire import Question, Wire
from lakehouse.write_back import WRITE_BACK_KEYS, WriteBackCluster, refused_uploads

pytestmark = pytest.mark.usefixtures("needs_node")

# In the superblock, after the magic number.
VERSION_OFFSET = 8


class Single:
    """The processes, one after another, of a node that has a store and no `[cluster]`."""

    def __init__(self, origin, folder):
        self.origin, self.folder, self.store = origin, folder, folder / "store"
        self.keys = WRITE_BACK_KEYS | {"write_back.path": self.store, "write_back.layout": f"{OBJECT_BUCKET}/{uuid.uuid4()}"}
        self.start()

    def start(self, **options):
        self.node = Node(self.origin, self.folder, self.keys, **options)

    def command(self, *arguments, **options):
        return nilas("write-back", *arguments, admin(self.node), **options)

    def policies(self):
        return json.loads(self.command("status", "--json").stdout)["policies"]

    def close(self):
        assert self.node.stop() == 0, self.node.text()
        self.store.unlink()


@pytest.fixture()
def single(origin, tmp_path):
    with contextlib.closing(Single(origin, tmp_path)) as single:
        yield single


@pytest.fixture(scope="module")
def smallest(origin, proxy, tmp_path_factory):
    """A node that tolerates no loss, the output of its `enable`, and a pair that tolerates one."""
    with (
        contextlib.closing(Single(proxy.endpoint, tmp_path_factory.mktemp("single"))) as single,
        WriteBackCluster(origin, tmp_path_factory.mktemp("pair"), {"write_back.stop_timeout": "2s"}) as pair,
    ):
        pair.form("a", "b")
        done, _ = concurrently(
            lambda: single.command("enable", f"{OBJECT_BUCKET}/single/", "--tolerate", 0),
            lambda: pair.enable(f"{OBJECT_BUCKET}/pair/"),
        )
        yield single, done.stderr, pair


def read(endpoint, key):
    with contextlib.closing(Client(endpoint)) as client:
        return body_of(client.get(target(key)))


def test_a_single_node_without_tolerance_warns_and_keeps_its_writes_across_a_crash(smallest, origin, proxy):
    single, warnings, _ = smallest
    assert "warning" in warnings and "loses acknowledged writes" in warnings, warnings
    objects = {f"single/{length}": random.randbytes(length) for length in (100, 1_000_000)}
    proxy.play(*refused_uploads("single/"))
    for key, body in objects.items():
        put(single.node.endpoint, key, body)
    (store,) = json.loads(single.command("status", "--json").stdout)["stores"]
    kill(single.node)

    digest = digest_of(single.store)
    assert store["store"] in nilas("inspect", single.store).stdout
    assert store["store"] in json.dumps(nilas_json("inspect", single.store))
    assert digest_of(single.store) == digest

    single.start(shards=3)
    assert all(read(single.node.endpoint, key) == body and read(origin, key) is None for key, body in objects.items())
    proxy.lift()
    single.command("drain")
    assert all(read(origin, key) == body for key, body in objects.items()) and single.policies() == []


def test_puts_are_relayed_while_there_are_too_few_nodes(smallest):
    *_, pair = smallest
    objects = {f"pair/{length}": random.randbytes(length) for length in (100, 100_000)}

    def write_all(version):
        relayed = pair["a"].metric("nilas_write_back_puts_total", "relayed")
        for key, body in objects.items():
            pair["a"].write(f"{key}-{version}", body)
        stored = [pair.at_origin(f"{key}-{version}") == body for key, body in objects.items()]
        return stored, pair["a"].metric("nilas_write_back_puts_total", "relayed") - relayed

    with pair.faults(*(rule for key in objects for rule in refused_uploads(f"{key}-dirty"))):
        assert write_all("dirty") == ([False, False], 0)
        assert pair["b"].stop() == 0
        pair.wait_for(lambda report: len(report["stores"]) == 1 and not report["unavailable_partitions"])
        assert write_all("alone") == ([True, True], 2)
        assert all(pair["a"].read(f"{key}-dirty") == body for key, body in objects.items())
        pair.restart("b")
        pair.wait_until_healthy()
        assert write_all("dirty-again") == ([False, False], 0)


def assert_refused(single, scope, *options, reason):
    done = single.command("enable", scope, *options, status=None)
    assert done.returncode != 0 and reason in done.stderr, done
    assert single.policies() == []


def test_an_unsuitable_geometry_or_bucket_is_refused_with_the_reason(single, origin):
    scope, direct, versioned = f"{OBJECT_BUCKET}/refused/", origin.boto3(), f"versioned-{uuid.uuid4().hex[:8]}"
    assert_refused(single, scope, "--geometry", "2,2", reason="K,M,W")
    assert_refused(single, scope, reason="--tolerate 0")
    # The quorum must be at least K, at most K + M, and at most the number of nodes.
    for geometry in ("2,2,1", "2,2,5", "0,2,1", "2,2,3"):
        assert_refused(single, scope, "--tolerate", 0, "--geometry", geometry, reason="geometry")
    assert_refused(single, "no-such-bucket/", "--tolerate", 0, reason="NoSuchBucket")
    direct.create_bucket(Bucket=versioned)
    direct.put_bucket_versioning(Bucket=versioned, VersioningConfiguration={"Status": "Enabled"})
    assert_refused(single, f"{versioned}/", "--tolerate", 0, reason="versioning is enabled")
    assert "Versions" not in direct.list_object_versions(Bucket=versioned)
    direct.delete_bucket(Bucket=versioned)


def test_enable_counts_a_node_as_soon_as_it_has_joined(origin, tmp_path):
    policy = json.dumps({"bucket": OBJECT_BUCKET, "prefix": "joined/", "geometry": "4,2,6"}).encode()

    def refusal_after_join(node, name):
        # The request must follow the join within milliseconds, so there is no pause.
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        while node.states().get(name) != "active":
            assert time.monotonic() < deadline, node.text()
        headers = {"Content-Type": "application/json"} | as_owner(f"http://127.0.0.1:{node.admin_port}/admin/")
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", node.admin_port)) as connection:
            connection.request("POST", "/admin/write-back/enable", policy, headers)
            return connection.getresponse().read().decode()

    with WriteBackCluster(origin, tmp_path) as cluster, concurrent.futures.ThreadPoolExecutor(1) as pool:
        (first,) = cluster.form("a")
        cluster.wait_for(lambda report: not report["problem"])
        for count, name in enumerate("bcd", 2):
            refusal = pool.submit(refusal_after_join, first, name)
            cluster.form(name)
            assert f"the cluster has {count};" in refusal.result()


def forward_without(ignored, origin, request):
    """The origin's response to the request, signed again without the `ignored` header."""
    dropped = (ignored, "host", "authorization", "x-amz-date", "x-amz-content-sha256", "content-length")
    headers = tuple(each for each in request.headers.items() if each[0] not in dropped)
    query = urllib.parse.urlencode(request.query, quote_via=urllib.parse.quote)
    with contextlib.closing(Wire(origin)) as wire:
        response = wire.ask(Question(request.method, urllib.parse.quote(request.path), query, headers, request.body))
    return response.status, {name: value for name, value in response.headers if name != "transfer-encoding"}, response.body


@pytest.mark.parametrize("ignored", ["If-None-Match", "If-Match"])
def test_an_origin_that_ignores_a_condition_is_refused(ignored, origin, tmp_path):
    with HttpService(lambda request: forward_without(ignored.lower(), origin, request)) as lax:
        endpoint = Endpoint(lax.server_port, origin.access_key, origin.secret_key)
        with contextlib.closing(Single(endpoint, tmp_path)) as single:
            assert_refused(single, f"{OBJECT_BUCKET}/lax/", "--tolerate", 0, reason=ignored)
    assert "Contents" not in origin.boto3().list_objects_v2(Bucket=OBJECT_BUCKET, Prefix="lax/")


def digest_of(path):
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").digest()


def assert_start_fails(single, reason, environment=None):
    digest = digest_of(single.store)
    status, output = run(["--config", single.folder / "nilas.toml"], environment=environment)
    assert status > 0 and reason in output and str(single.store) in output, output
    assert digest_of(single.store) == digest


def test_a_store_that_never_held_data_follows_corrected_settings(single):
    closed = Endpoint(free_ports(1)[0], "", "")
    for typo in ({"write_back.layout": f"{OBJECT_BUCKET}/typo"}, {"write_back.bytes": "300MiB"}, {"origin.endpoint": closed.url}):
        assert single.node.stop() == 0
        single.store.unlink()
        mistyped = Node(single.origin, single.folder / uuid.uuid4().hex, single.keys | typo, waits=False)
        wait_until(lambda node=mistyped: accepts(node.endpoint.port), mistyped.text)
        assert mistyped.stop() == 0
        single.start()
        assert single.store.stat().st_size == 256 << 20


@pytest.mark.long
def test_a_store_of_another_cluster_or_format_stops_the_start_and_stays_as_it_is(single):
    policy = {"bucket": OBJECT_BUCKET, "prefix": "used/", "tolerate": 0}
    url = f"http://127.0.0.1:{single.node.admin_port}/admin/write-back/enable"
    requests.post(url, json=policy, headers=as_owner(url), timeout=30).raise_for_status()
    wait_until(lambda: not json.loads(single.node.admin("/admin/write-back"))["unavailable_partitions"], single.node.text)
    (before,) = json.loads(single.command("status", "--json").stdout)["stores"]
    assert single.node.stop() == 0
    assert_start_fails(single, "another cluster", {"NILAS_WRITE_BACK_LAYOUT": f"{OBJECT_BUCKET}/another-layout"})
    with single.store.open("r+b", buffering=0) as file:
        page = file.read(4096)
        for offset, change, reason in [
            (VERSION_OFFSET, b"\x63", "version 99"),
            (40, b"damage", "damaged"),
            (0, b"foreign!", "other data"),
        ]:
            os.pwrite(file.fileno(), change, offset)
            assert_start_fails(single, reason)
            os.pwrite(file.fileno(), page, 0)
    single.start()
    assert json.loads(single.command("status", "--json").stdout)["stores"][0]["store"] == before["store"]
