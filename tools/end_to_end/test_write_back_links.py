"""Broken links between members, and members that cannot read the layout."""

import json
import secrets
import time

import pytest
import requests

from lakehouse.cluster import wait_until
from lakehouse.links import ORIGIN, LinkedCluster, both_ways
from lakehouse.process import accepts
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.write_back import INLINE_BYTES_MAX, NAMES, refused_uploads

pytestmark = pytest.mark.usefixtures("needs_node")

PREFIX = "links/"
KEYS = {"cluster.peer_timeout": None}
# How long a layout is relied on without a confirmation.
LAYOUT_SECONDS = 8


@pytest.fixture(scope="module")
def shared_cluster(origin, tmp_path_factory):
    with LinkedCluster(origin, tmp_path_factory.mktemp("links"), KEYS, shards=2) as cluster:
        cluster.form(*NAMES)
        cluster.enable(f"{OBJECT_BUCKET}/{PREFIX}")
        yield cluster


@pytest.fixture()
def cluster(shared_cluster):
    shared_cluster.wait_until_healthy()
    shared_cluster.wait_for(lambda report: not report.get("broken_links"))
    return shared_cluster


def readiness(node):
    return requests.get(f"http://127.0.0.1:{node.admin_port}/readyz", timeout=30).json()


def owners(cluster):
    return {log["active"]["owner"]["node"] for log in cluster.logs().values()}


def assert_serves(cluster, writer, reader):
    """Writes keys of all owners through one node, reads and lists them through another, and commits."""
    folder = f"{PREFIX}{secrets.token_hex(4)}/"
    keys = [keys[0] for keys in cluster.by_owner([f"{folder}{number}" for number in range(200)]).values()]
    for key in keys:
        for body in (b"inline", bytes(INLINE_BYTES_MAX + 1)):
            writer.write(key, body)
            assert reader.read(key) == body
    listing = reader.endpoint.boto3().list_objects_v2(Bucket=OBJECT_BUCKET, Prefix=folder)
    assert [each["Key"] for each in listing["Contents"]] == sorted(keys)
    writer.write(f"{folder}metadata/00001-a.metadata.json", b"{}")
    assert None not in map(cluster.at_origin, keys)


@pytest.mark.sample("one-way")
@pytest.mark.parametrize("links", [[("a", "b")], both_ways("a", "b", "c")], ids=["one-way", "two-links"])
def test_the_ends_of_a_broken_link_talk_through_a_third_member(links, cluster):
    def is_forwarded(report):
        return {(it["from"], it["to"]) for it in report["broken_links"] if it["via"]} == set(links)

    with cluster.broken(*links):
        cluster.wait_for(is_forwarded)
        assert_serves(cluster, cluster["a"], cluster["b"])
        assert_serves(cluster, cluster["b"], cluster["a"])
        assert all(node.is_ready() for node in cluster)
        assert "the link to a member is broken" in cluster["a"].text()
        assert "a reaches b only through" in cluster.command("status", status=None).stdout
    cluster.wait_for(lambda report: not report["broken_links"])


def test_a_member_with_the_wrong_secret_is_not_ready(cluster, tmp_path):
    secret = tmp_path / "secret"
    secret.touch(0o600)
    secret.write_text(secrets.token_hex(32))
    node = cluster.start("stranger", {"cluster.secret_file": secret})
    try:
        wait_until(lambda: accepts(node.admin_port) and readiness(node)["phase"] != "starting", node.text)
        wait_until(lambda: "cluster.secret_file" in readiness(node).get("reason", ""), node.text)
        assert not node.is_ready()
    finally:
        assert cluster.members.pop("stranger").stop() == 0


def test_a_silent_origin_delays_neither_written_back_puts_nor_cache_hits(cluster):
    node, cached, seconds = cluster["a"], f"outside-{PREFIX}cached", []
    node.write(cached, b"cached")
    cluster.settle()
    assert node.read(cached) == b"cached"
    silence = {"fault": "delay", "ms": 30_000, "method": "GET", "prefix": f"/{OBJECT_BUCKET}/"}
    with cluster.faults(silence):
        stale_at = time.monotonic() + LAYOUT_SECONDS
        while len(seconds) < 5:
            started = time.monotonic()
            node.write(f"{PREFIX}silent", b"small")
            if started > stale_at:
                seconds.append(time.monotonic() - started)
            assert node.read(cached) == b"cached"
            time.sleep(0.2)
        assert min(seconds) < 0.9
        assert all(node.is_ready() for node in cluster)


@pytest.mark.long
def test_a_member_that_cannot_read_the_origin_gets_new_layouts_from_the_others(cluster):
    prefix = f"second-{PREFIX}"
    with cluster.broken(("d", ORIGIN)), cluster.faults(*refused_uploads(f"{prefix}dirty")):
        cluster.command("enable", f"{OBJECT_BUCKET}/{prefix}")
        wait_until(lambda: all(log["active"]["owner"]["node"] != "d" for log in cluster.logs().values()), cluster.describe)
        cluster.wait_for(lambda report: report["is_redundancy_complete"] and {it["state"] for it in report["policies"]} == {"active"})
        cluster["a"].write(f"{prefix}dirty", b"dirty")
        assert cluster["d"].read(f"{prefix}dirty") == b"dirty"
        assert "although other members can" in readiness(cluster["d"])["reason"]
    wait_until(cluster["d"].is_ready, cluster.describe)


@pytest.mark.long
def test_a_member_that_cannot_confirm_its_layout_serves_no_old_version(origin, tmp_path):
    prefix = f"unconfirmed-{PREFIX}"
    with LinkedCluster(origin, tmp_path, KEYS, shards=1) as cluster:
        a, _, c = cluster.form("a", "b", "c")
        key = cluster.key_owned_by("c", prefix)
        c.write(key, b"old")
        assert c.read(key) == b"old"
        with cluster.broken(("c", ORIGIN), *both_ways("c", "a", "b")):
            wait_until(lambda: a.states()["c"] == "dead", cluster.describe)
            cluster.command("enable", f"{OBJECT_BUCKET}/{prefix}")
            a.write(key, b"new")
            response = c.ask("GET", key)
            assert response.status == 503 and b"layout" in response.body, response
            assert "layout" in readiness(c)["reason"] and a.is_ready()
        wait_until(lambda: c.ask("GET", key).body == b"new" and c.is_ready(), cluster.describe)


CHAIN = [*both_ways("a", "c", "d"), *both_ways("b", "d")]


@pytest.mark.long
@pytest.mark.parametrize(
    "links",
    [both_ways("d", "a", "b", "c"), [("d", name) for name in "abc"], [(name, "d") for name in "abc"], CHAIN],
    ids=["cut-off", "dials-nobody", "dialled-by-nobody", "end-of-a-chain"],
)
def test_a_member_without_a_route_loses_its_logs_and_is_not_ready(links, origin, tmp_path):
    with LinkedCluster(origin, tmp_path, KEYS, shards=1) as cluster:
        cluster.form(*NAMES)
        cluster.enable(f"{OBJECT_BUCKET}/{PREFIX}")
        others = [cluster[name] for name in "abc"]
        with cluster.broken(*links):
            wait_until(lambda: "d" not in owners(cluster) and not cluster["d"].is_ready(), cluster.describe)
            wait_until(lambda: not any(cluster.report(node)["unavailable_partitions"] for node in others), cluster.describe)
            # Longer than a member waits before it takes its share back.
            until = time.monotonic() + 35
            while time.monotonic() < until:
                assert "d" not in owners(cluster), json.dumps(cluster.logs())
                assert [node.is_ready() for node in cluster] == [True, True, True, False]
                time.sleep(0.5)
            assert_serves(cluster, others[0], others[2])
        cluster.wait_until_healthy()
