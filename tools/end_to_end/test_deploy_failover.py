"""A query survives the death of its node, if the endpoint's name has the address of a second one.

The name keeps the dead address in first place throughout, as it does until DNS has caught up.
"""

import contextlib
import dataclasses
import re
import time

import pytest

from lakehouse import mount, programs, spark
from lakehouse.cluster import Cluster, wait_until
from lakehouse.deployment import output, tool
from lakehouse.named_query import RESULT, NamedEndpoint, Query, create_table
from lakehouse.node import NO_PREFETCH
from lakehouse.private_network import dropped_packets, private_network
from lakehouse.process import free_ports
from lakehouse.recorder import Recorder
from lakehouse.seaweed import Seaweed
from lakehouse.version import MIB

pytestmark = pytest.mark.usefixtures("needs_node")

ENGINES = ["duckdb", "pyiceberg", "spark"]
ADDRESSES = {"a": "127.0.0.2", "b": "127.0.0.3"}
START_SECONDS_MAX = 240


@contextlib.contextmanager
def crashed(node, address):
    """The kernel closes the node's connections, and refuses new ones."""
    node.kill()
    yield


@contextlib.contextmanager
def powered_off(node, address):
    """Nothing tells the clients: all packets are lost."""
    rules = ["add table ip off", "add chain ip off input { type filter hook input priority 0; }"]
    rules += [f"add rule ip off input ip {end} {address} drop" for end in ("saddr", "daddr")]
    with dropped_packets([node.peer_port]):
        mount.run(programs.which("nft"), "; ".join(rules))
        node.kill()
        yield


def has_formed(node):
    with contextlib.suppress(OSError):
        return node.admin("/readyz") and list(node.states().values()) == ["active"] * len(ADDRESSES)
    return False


def delivered_bytes(address, port):
    """The most that an open connection of this listener has delivered. The node counts only whole responses."""
    sockets = output(tool("ss", "iproute2"), "--tcp", "--info", "--numeric", "state", "established", "src", f"{address}:{port}")
    return max(map(int, re.findall(r"bytes_acked:(\d+)", sockets)), default=0)


def assert_query_survives(engine, death, seaweed, folder):
    table, bucket, key, total = create_table(seaweed)
    [port] = free_ports(1)
    with contextlib.ExitStack() as stack:
        recorder = Recorder(seaweed.endpoint, folder)
        stack.callback(recorder.stop)
        cluster = stack.enter_context(Cluster(recorder.endpoint, folder, NO_PREFETCH | {"cluster.peer_timeout": None}))
        for name, address in ADDRESSES.items():
            cluster.start(name, {"server.listen": f"{address}:{port}"})
        wait_until(lambda: all(has_formed(node) for node in cluster), cluster.describe)
        # The engine's node also owns the file, so the survivor loses its peer in the same moment.
        first, second = sorted(ADDRESSES, key=lambda name: name != cluster["a"].owner(key, bucket))
        victim, survivor, address = cluster[first], cluster[second], ADDRESSES[first]
        endpoint = NamedEndpoint(port, victim.endpoint.access_key, victim.endpoint.secret_key)

        # With both ends of the file cached, the response with the column stops in the middle of its body.
        with contextlib.closing(dataclasses.replace(endpoint, name=address).boto3()) as s3:
            for part in (f"0-{2 * MIB - 1}", f"-{MIB}"):
                s3.get_object(Bucket=bucket, Key=key, Range=f"bytes={part}")["Body"].read()
        recorder.play({"fault": "stall", "method": "GET", "path": f"/{bucket}/{key}", "times": 1})
        query = stack.enter_context(Query(engine, table, endpoint, [address, ADDRESSES[second]]).start(seaweed, folder))
        wait_until(lambda: any(recorder.met()) or query.process.poll() is not None, query.text, START_SECONDS_MAX)
        wait_until(lambda: delivered_bytes(address, port) > MIB, query.text)
        assert query.process.poll() is None and survivor.served_requests() == 0, query.text()

        with death(victim, address):
            started = time.monotonic()
            assert query.process.wait() == 0, query.text()[-5000:] + survivor.text()[-2000:]
            print(f"{engine} ended {time.monotonic() - started:.0f} s after the death of its node")
        assert f"{RESULT}{total}\n" in query.text() and survivor.served_requests() > 0


@pytest.mark.sample("duckdb")
@pytest.mark.parametrize("engine", ENGINES)
def test_a_query_survives_the_crash_of_its_node_in_the_middle_of_a_response(engine, seaweed, tmp_path):
    if engine == "spark":
        spark.install()
    assert_query_survives(engine, crashed, seaweed, tmp_path)


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.parametrize("engine", ENGINES)
def test_a_query_survives_the_silent_loss_of_its_host_in_the_middle_of_a_response(engine, tmp_path):
    if engine == "spark":
        spark.install()
    with private_network(), contextlib.ExitStack() as stack:
        seaweed = Seaweed(tmp_path / "seaweed")
        stack.callback(seaweed.stop)
        assert_query_survives(engine, powered_off, seaweed, tmp_path)
