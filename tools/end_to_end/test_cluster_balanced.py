"""Three nodes behind HAProxy: the client matrix, and a rolling restart under load."""

import functools

import pytest

from conftest import RINGS
from lakehouse import pki
from lakehouse.cluster import KINDS, under_load
from lakehouse.load_balancer import BalancedCluster
from lakehouse.matrix.driver import Driver
from lakehouse.node import NO_PREFETCH
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.version import content
from test_client_matrix import CELLS, Case

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("needs_node"), pytest.mark.timeout(1200)]


@pytest.fixture(scope="module", params=RINGS)
def clusters(request, proxy, tmp_path_factory):
    root, folder = pki.Certificate(is_ca=True), tmp_path_factory.mktemp("clusters")
    tls = pki.Certificate(pki.Certificate(root, is_ca=True)).install(folder)
    bundle = pki.write(folder / "ca.pem", root.pem)
    # The matrix expects the origin to see the first read of an upload, and no request in the background.
    with (
        BalancedCluster(proxy.endpoint, folder / "http", NO_PREFETCH, ring=request.param) as plain,
        BalancedCluster(proxy.endpoint, folder / "https", NO_PREFETCH | tls, ring=request.param, ca_bundle=bundle) as encrypted,
    ):
        yield {"http": plain, "https": encrypted}


@pytest.mark.parametrize(("name", "scheme"), dict.fromkeys(cell[:2] for cell in CELLS))
def test_client(name, scheme, clusters, origin, proxy, tmp_path):
    cluster, direct = clusters[scheme], origin.boto3()
    driver = Driver(name, cluster.endpoint, OBJECT_BUCKET, tmp_path)
    try:
        for operation in (cell[2] for cell in CELLS if cell[:2] == (name, scheme)):
            getattr(Case(driver, cluster, direct, proxy, tmp_path), operation.replace(" ", "_"))()
    finally:
        driver.close()


def overwrite_and_read(clients, key, number):
    """Each client has its own connection, and so usually its own node."""
    body, name = content(number, 70_000), {"Bucket": OBJECT_BUCKET, "Key": key}
    clients[number % len(clients)].put_object(**name, Body=body)
    for client in clients * 2:
        assert client.get_object(**name)["Body"].read() == body, (key, number)


@pytest.mark.parametrize("ring", RINGS)
def test_a_rolling_restart_under_load_fails_no_request_that_is_retried(ring, proxy, tmp_path):
    with BalancedCluster(proxy.endpoint, tmp_path, {"server.drain_delay": "1s"}, ring=ring) as cluster:
        client = functools.partial(cluster.endpoint.boto3, retries={"mode": "standard", "total_max_attempts": 3})
        keys = [f"cluster-restart/{number}.{kind}" for number in range(2) for kind in KINDS]
        load = [functools.partial(overwrite_and_read, [client() for _ in range(3)], key) for key in keys]
        seeds = {"cluster.seeds": [node.address for node in cluster]}
        with under_load(*load) as wait_for_progress:
            for name in list(cluster.members) * 2:
                old = cluster[name]
                assert old.stop() == 0, old.text()
                wait_for_progress()
                cluster.start(name, seeds, old.peer_port, ports=(old.endpoint.port, old.admin_port))
                cluster.form()
                wait_for_progress()
        assert sum(node.served_requests() > 0 for node in cluster) > 1
