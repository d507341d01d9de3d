"""Under systemd, the node's listening sockets outlive a restart, so that clients wait instead of failing."""

import concurrent.futures
import contextlib
import http.client
import random
import socket
import uuid

import pytest

from conftest import RINGS
from lakehouse import spark
from lakehouse.cli import admin, nilas
from lakehouse.client import put, target
from lakehouse.cluster import Cluster
from lakehouse.deployment import Load, wait
from lakehouse.descriptor_store import DescriptorStore
from lakehouse.device import kill
from lakehouse.node import Node, run
from lakehouse.process import accepts, free_ports
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.spark_session import SparkSession
from lakehouse.wire import Question, Wire
from lakehouse.write_back import WRITE_BACK_KEYS, WriteBackCluster

pytestmark = pytest.mark.usefixtures("needs_node")

KEY, BODY = "restart/object", random.Random(1).randbytes(200_000)
# A client thread on a busy machine may pause for longer than the default.
PATIENT = {"server.drain_idle_timeout": "30s"}


class Unit:
    """The processes, one after another, of a node under a stand-in for systemd."""

    def __init__(self, systemd, origin, folder):
        self.systemd, self.origin, self.folder, self.ports, self.node = systemd, origin, folder, free_ports(2), None

    def restart(self, keys=None, **options):
        self.stop()
        self.node = Node(self.origin, self.folder, PATIENT | (keys or {}), ports=self.ports, server=self.systemd.launcher, **options)
        return self.node

    def stop(self):
        if self.node and self.node.is_running():
            assert self.node.stop_for_status() == 0, self.node.text()


@pytest.fixture()
def systemd(tmp_path):
    with DescriptorStore(tmp_path) as systemd:
        yield systemd


@pytest.fixture()
def unit(systemd, origin, tmp_path):
    put(origin, KEY, BODY)
    unit = Unit(systemd, origin, tmp_path)
    yield unit
    unit.stop()


def send(port, request):
    """The response, which is not read yet."""
    with socket.create_connection(("127.0.0.1", port), timeout=60) as connection:
        connection.sendall(request)
        return http.client.HTTPResponse(connection)


def read(endpoint, key):
    with contextlib.closing(Wire(endpoint)) as wire:
        return wire.ask(Question("GET", target(key))).body


def has_clients(node):
    return any(shard["resources"]["connections"]["used"] for shard in node.stats()["shards"])


def status_of(response):
    with response:
        response.begin()
        return response.status


def test_no_request_fails_or_is_refused_while_the_shards_and_the_backend_change(unit):
    with Load(unit.restart(shards=2, ring=RINGS[0]).endpoint, KEY, BODY) as load:
        for shards, ring in [(3, "epoll"), (1, RINGS[0]), (2, RINGS[0])]:
            load.wait_for(30)
            unit.restart(shards=shards, ring=ring)
            assert unit.systemd.stored_count() == 3
        load.wait_for(30)
    assert load.refused == 0 and "drain_timeout" not in unit.node.text()


def test_requests_to_both_ports_wait_for_the_process_after_a_crash(unit, seaweed):
    [proxy_port] = free_ports(1)
    catalog = {"name": "lake", "url": seaweed.catalog_url, "proxy_listen": f"127.0.0.1:{proxy_port}"}
    catalogs = [catalog | {"proxy_s3_endpoint": f"http://127.0.0.1:{unit.ports[0]}"}]
    node, configuration = unit.restart(catalogs=catalogs), b"GET /v1/config HTTP/1.1\r\nHost: proxy\r\n\r\n"
    expected = status_of(send(proxy_port, configuration))
    kill(node)
    request = Wire(node.endpoint).bytes_of(Question("HEAD", target(KEY)))
    # Enough to be spread over both sockets, of which one is left over.
    waiting = [send(node.endpoint.port, request) for _ in range(32)]
    at_proxy = send(proxy_port, configuration)
    unit.restart(catalogs=catalogs, shards=1)
    assert {status_of(response) for response in waiting} == {200} and status_of(at_proxy) == expected


def test_a_changed_address_replaces_the_old_one(unit):
    old_port = unit.restart().endpoint.port
    # The admin port also shows that the old sockets are not in the way of a new use of their address.
    unit.ports = [*free_ports(1), old_port]
    node = unit.restart()
    assert unit.systemd.stored_count() == 2
    assert read(node.endpoint, KEY) == BODY


def test_a_start_that_fails_closes_the_port(unit):
    port = unit.restart().endpoint.port
    unit.stop()
    assert accepts(port)
    status, _ = run(["--server.shards=mistake"], server=unit.systemd.launcher)
    assert status != 0 and unit.systemd.stored_count() == 0 and not accepts(port)


@pytest.mark.long
def test_a_single_node_hands_over_its_store_and_fails_no_request(unit, origin):
    keys = WRITE_BACK_KEYS | {"write_back.path": unit.folder / "store", "write_back.layout": f"{OBJECT_BUCKET}/{uuid.uuid4()}"}
    keys["write_back.stop_timeout"] = "50s"
    node, key = unit.restart(keys), f"restart-{uuid.uuid4()}/object"
    nilas("write-back", "enable", f"{OBJECT_BUCKET}/{key.removesuffix('object')}", "--tolerate", 0, admin(node))
    put(node.endpoint, key, BODY)
    with Load(node.endpoint, key, BODY) as load:
        load.wait_for(30)
        unit.stop()
        assert read(origin, key) == BODY
        unit.restart(keys)
        load.wait_for(30)
    assert load.refused == 0


def test_a_member_fails_no_request(systemd, origin, tmp_path):
    put(origin, KEY, BODY)
    with Cluster(origin, tmp_path, PATIENT) as cluster:
        cluster.form("a")
        member = cluster.start("b", server=systemd.launcher)
        wait("the cluster has formed", member.is_ready)
        with Load(member.endpoint, KEY, BODY) as load:
            load.wait_for(30)
            assert member.stop() == 0
            member.start_again()
            load.wait_for(30)
    assert load.refused == 0


def test_a_member_with_a_store_refuses_clients_when_it_stops(systemd, origin, tmp_path):
    with WriteBackCluster(origin, tmp_path, server=systemd.launcher) as cluster:
        [member] = cluster.form("a")
    assert systemd.stored_count() == 0 and not accepts(member.endpoint.port)


@spark.opt_in
@pytest.mark.long
@pytest.mark.timeout(1800)
def test_a_spark_job_without_retries_of_requests_or_tasks_survives_restarts(unit, seaweed, tmp_path):
    # Java's client notices that a pooled connection was closed only if it has been idle for two seconds.
    keys = {"server.drain_idle_timeout": "3s"}
    properties, table = spark.seaweed_properties(seaweed, unit.restart(keys).endpoint), f"restart.t{uuid.uuid4().hex}"
    properties["s3.retry.num-retries"] = "0"
    # Each row takes a millisecond, so the task holds its stream open between row groups, as one with real work does.
    slowly = "reflect('java.util.concurrent.locks.LockSupport', 'parkNanos', 1000000L) IS NOT NULL"
    padding = " || ".join(f"sha2(string(id + {it}), 512)" for it in range(32))
    with SparkSession(seaweed.catalog_url, properties, tmp_path) as session, concurrent.futures.ThreadPoolExecutor(1) as pool:
        session.sql("CREATE NAMESPACE IF NOT EXISTS restart")
        layout = "'write.parquet.row-group-size-bytes' = '2000000', 'write.parquet.compression-codec' = 'uncompressed'"
        session.sql(f"CREATE TABLE {table} TBLPROPERTIES ({layout}) AS SELECT id, {padding} AS padding FROM range(0, 20000, 1, 1)")
        unit.restart(keys)
        job = pool.submit(session.sql, f"CREATE TABLE {table}_copy AS SELECT * FROM {table} WHERE {slowly}")
        restarts = 0
        while not job.done():
            wait("the job reads on", lambda: job.done() or has_clients(unit.node))
            unit.restart(keys)
            restarts += 1
        job.result()
        summary = "SELECT count(*) AS n, sum(hash(id, padding)) AS digest FROM "
        assert session.sql(f"{summary}{table}_copy") == session.sql(f"{summary}{table}")
    log = (tmp_path / "spark.log").read_text()
    assert restarts > 1 and "Retrying read from S3" in log, "no stream was interrupted"
    assert "drain_timeout" not in unit.node.text()
