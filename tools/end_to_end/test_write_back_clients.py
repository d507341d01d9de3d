"""The client matrix through four write-back nodes behind HAProxy, and the memory that a large PUT takes."""

import contextlib
import hashlib
import pathlib
import random
import re

import pytest

from lakehouse import pki
from lakehouse.client import Client, target
from lakehouse.cluster import concurrently
from lakehouse.matrix.driver import Driver
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.version import KIB, MIB
from lakehouse.write_back import NAMES, BalancedWriteBackCluster, WriteBackCluster, delayed_uploads
from test_client_matrix import CELLS, Case

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("needs_node"), pytest.mark.timeout(1200)]

GROWTH_BYTES_MAX = 64 * MIB


@pytest.fixture(scope="module")
def clusters(origin, tmp_path_factory):
    root, folder = pki.Certificate(is_ca=True), tmp_path_factory.mktemp("clusters")
    tls = pki.Certificate(pki.Certificate(root, is_ca=True)).install(folder)
    bundle, keys = pki.write(folder / "ca.pem", root.pem), {"cache.ambiguous_write_hold": "10s"}
    with (
        BalancedWriteBackCluster(origin, folder / "http", keys, nodes=4) as plain,
        BalancedWriteBackCluster(origin, folder / "https", keys | tls, nodes=4, ca_bundle=bundle) as encrypted,
    ):
        # Only one cluster at a time writes under this prefix, and never the same key.
        concurrently(*(lambda it=it: it.enable(f"{OBJECT_BUCKET}/matrix/") for it in (plain, encrypted)))
        yield {"http": plain, "https": encrypted}


class DirtyCase(Case):
    """Seeds and checks objects through the cluster, so that the client meets them dirty. They are never read from the origin."""

    def _cold_and_warm(self, may_read_ahead=False):
        yield from ("cold", "warm")


def contents(s3, prefix):
    listed = s3.list_objects_v2(Bucket=OBJECT_BUCKET, Prefix=prefix).get("Contents", [])
    bodies = (s3.get_object(Bucket=OBJECT_BUCKET, Key=each["Key"])["Body"].read() for each in listed)
    return [(each["Key"], each["ETag"], hashlib.sha256(body).digest()) for each, body in zip(listed, bodies)]


@pytest.mark.parametrize(("name", "scheme"), dict.fromkeys(cell[:2] for cell in CELLS))
def test_client(name, scheme, clusters, origin, tmp_path):
    cluster, direct = clusters[scheme], origin.boto3()
    through, relayed = cluster.endpoint.boto3(), []
    with contextlib.closing(Driver(name, cluster.endpoint, OBJECT_BUCKET, tmp_path)) as driver:
        for operation in (cell[2] for cell in CELLS if cell[:2] == (name, scheme)):
            case, before = DirtyCase(driver, cluster, through, cluster.proxy, tmp_path), cluster.written_back()
            with cluster.faults(*delayed_uploads(case.prefix, 1_000)):
                getattr(case, operation.replace(" ", "_"))()
                seen = contents(through, case.prefix)
            cluster.flush()
            assert contents(direct, case.prefix) == seen, operation
            if cluster.written_back() == before:
                relayed.append(operation)
    assert set(relayed) <= {"conditional put"}


def memory_bytes(node, field):
    return int(re.search(rf"{field}:\s*(\d+)", pathlib.Path(f"/proc/{node.pid}/status").read_text())[1]) * KIB


def test_a_put_of_a_gibibyte_and_its_upload_raise_no_nodes_memory_by_64_mib(origin, tmp_path):
    key, block, blocks, digest = "large/gibibyte", random.randbytes(MIB - 8), 1024, hashlib.md5()

    def body():
        for number in range(blocks):
            digest.update(chunk := number.to_bytes(8) + block)
            yield chunk

    with WriteBackCluster(origin, tmp_path, {"write_back.bytes": "1536MiB"}) as cluster:
        cluster.form(*NAMES)
        cluster.enable(f"{OBJECT_BUCKET}/large/")
        before = [memory_bytes(node, "VmRSS") for node in cluster]
        with contextlib.closing(Client(cluster["a"].endpoint, timeout=600)) as client:
            response = client.ask("PUT", target(key), {"Content-Length": str(blocks * MIB)}, body())
        assert response.status == 200 and cluster.total("puts_total", "staged") == 1, response
        cluster.flush()
        growth = [memory_bytes(node, "VmHWM") - each for node, each in zip(cluster, before)]
    direct, name = origin.boto3(), {"Bucket": OBJECT_BUCKET, "Key": key}
    assert direct.head_object(**name)["ETag"] == response.headers["etag"] == f'"{digest.hexdigest()}"'
    direct.delete_object(**name)
    print("growth of the nodes' peak memory:", ", ".join(f"{each / MIB:.1f} MiB" for each in growth))
    assert max(growth) < GROWTH_BYTES_MAX
