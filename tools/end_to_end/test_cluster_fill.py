"""Clients of all nodes that read one cold object share one origin fill, and survive the loss of its owner."""

import threading

import pytest
from xxhash import xxh3_64_intdigest

from conftest import RINGS
from lakehouse.client import put
from lakehouse.cluster import Cluster, origin_bytes, wait_until
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.version import MIB, POOL
from test_stampede import LENGTH, SECONDS_MAX, Asker, assert_each_byte_once, start

pytestmark = pytest.mark.usefixtures("needs_node")

KEY = "cluster-fill/object"


@pytest.fixture(scope="module")
def checksum(origin):
    body = (POOL * (LENGTH // len(POOL) + 1))[:LENGTH]
    put(origin, KEY, body)
    return xxh3_64_intdigest(body)


@pytest.fixture(params=RINGS)
def cluster(request, proxy, tmp_path):
    with Cluster(proxy.endpoint, tmp_path, {"cache.data_bytes": "256MiB"}, ring=request.param) as cluster:
        cluster.form("a", "b", "c")
        yield cluster
        proxy.lift()


def start_readers(nodes, clients):
    together = threading.Barrier(len(nodes) * clients)
    readers = [Asker(node.endpoint, KEY, together) for node in nodes for _ in range(clients)]
    return readers, [start(reader) for reader in readers]


def assert_complete(readers, threads, checksum):
    for thread in threads:
        thread.join(SECONDS_MAX)
    assert {(reader.received, reader.checksum) for reader in readers} == {(LENGTH, checksum)}


def test_the_origin_sends_each_byte_once_to_32_clients_on_each_node(cluster, proxy, checksum):
    mark = proxy.mark()
    assert_complete(*start_readers(list(cluster), 32), checksum)
    assert_each_byte_once(proxy.since(mark), KEY)
    owner = cluster[cluster["a"].owner(KEY)]
    wait_until(lambda: owner.metric("nilas_peer_sent_bytes_total") >= 2 * LENGTH, cluster.describe)
    assert owner.metric("nilas_peer_sent_bytes_total") == 2 * LENGTH, "each other node gets each byte once"


def test_narrow_columns_cost_about_their_bytes_at_the_origin_and_between_nodes(cluster, proxy, checksum):
    chunk_bytes, mark = 13_000, proxy.mark()
    body = POOL * (3000 * chunk_bytes // len(POOL) + 1)
    firsts = range(7 * chunk_bytes, 3000 * chunk_bytes, 50 * chunk_bytes)
    for node in cluster:
        assert node.ask("HEAD", KEY).status == 200
        for first in firsts:
            response = node.ask("GET", KEY, {"Range": f"bytes={first}-{first + chunk_bytes - 1}"})
            assert response.body == body[first : first + chunk_bytes]
    read_bytes, owner = len(firsts) * chunk_bytes, cluster[cluster["a"].owner(KEY)]
    assert read_bytes <= origin_bytes(proxy, mark) <= 1.5 * read_bytes, proxy.since(mark)
    wait_until(lambda: owner.metric("nilas_peer_sent_bytes_total") >= 2 * read_bytes, cluster.describe)
    assert owner.metric("nilas_peer_sent_bytes_total") <= 3 * read_bytes


def test_clients_of_the_other_nodes_get_the_right_bytes_when_the_owner_is_killed(cluster, proxy, checksum):
    owner, mark = cluster[cluster["a"].owner(KEY)], proxy.mark()
    proxy.play({"fault": "rate", "bytes_per_second": MIB, "method": "GET", "prefix": f"/{OBJECT_BUCKET}/{KEY}"})
    readers, threads = start_readers([node for node in cluster if node is not owner], 4)
    wait_until(lambda: all(reader.received > MIB // 4 for reader in readers), cluster.describe)
    assert origin_bytes(proxy, mark) < LENGTH, ("the fill is still in progress", proxy.since(mark))
    owner.kill()
    proxy.lift()
    assert_complete(readers, threads, checksum)
    # A shutdown would wait `cluster.peer_timeout` for the owner.
    for node in cluster:
        node.kill()
