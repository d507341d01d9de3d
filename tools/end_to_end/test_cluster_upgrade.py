"""In a cluster that still has members of a release, today's nodes share blocks, and keep their own keys fresh."""

import uuid

import pytest

from lakehouse.client import put
from lakehouse.cluster import Cluster, origin_bytes
from lakehouse.compatibility.history import RUNNING_RELEASES, binaries_of
from lakehouse.version import MIB, content

pytestmark = [pytest.mark.usefixtures("needs_node"), pytest.mark.long, pytest.mark.timeout(3600)]

RANGES = [(0, 99), (70_000, 70_999), (3 * MIB + 5, 3 * MIB + 9000), (MIB - 7, 18 * MIB + 7)]


@pytest.fixture(scope="module", params=RUNNING_RELEASES)
def cluster(request, proxy, tmp_path_factory):
    """Each node has the defaults of its version."""
    if not (released := binaries_of(request.param)):
        pytest.skip(f"the git history lacks {request.param}; put its binaries into $NILAS_RELEASED_BINARIES/{request.param}")
    with Cluster(proxy.endpoint, tmp_path_factory.mktemp("cluster"), {"cache.mutable_ttl": None}) as cluster:
        cluster.start("old", server=released.folder / "nilas-server")
        cluster.form("new")
        yield cluster


def test_a_new_owner_shows_each_write_that_bypasses_the_cluster(cluster, origin):
    key = cluster.key_owned_by("new", f"upgrade/{uuid.uuid4().hex}")
    for version in range(10):
        body = content(version, 100_000)
        put(origin, key, body)
        assert [node.read(key) == body for node in cluster] == [True, True], version


@pytest.mark.parametrize("owner", ["old", "new"])
@pytest.mark.parametrize("first", ["old", "new"])
def test_ranges_are_right_and_blocks_are_shared(cluster, origin, proxy, owner, first):
    key, body = cluster.key_owned_by(owner, f"upgrade/{uuid.uuid4().hex}", "immutable"), content(1, 20 * MIB + 321)
    put(origin, key, body)
    mark = proxy.mark()
    for node in sorted(cluster, key=lambda node: node is not cluster[first]):
        for start, last in RANGES:
            assert node.ask("GET", key, {"Range": f"bytes={start}-{last}"}).body == body[start : last + 1]
        assert node.read(key) == body
    assert origin_bytes(proxy, mark) <= 1.05 * len(body), proxy.since(mark)
