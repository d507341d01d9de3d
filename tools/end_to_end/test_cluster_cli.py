"""`nilas cluster`, `nilas doctor` and `nilas status` on three real nodes that serve a local directory."""

import json
import re

import pytest

from lakehouse.cli import admin, nilas, nilas_json
from lakehouse.cluster import Cluster, wait_until
from lakehouse.node import Node
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.version import MIB

pytestmark = pytest.mark.usefixtures("needs_node")


@pytest.fixture()
def cluster(tmp_path):
    (tmp_path / "origin" / OBJECT_BUCKET).mkdir(parents=True)
    with Cluster(None, tmp_path, {"origin.kind": "local", "origin.path": tmp_path / "origin"}, shards=1) as cluster:
        cluster.form("a", "b", "c")
        yield cluster


def doctor(node):
    """The results of the cluster's checks, one on each line."""
    checks = nilas_json("doctor", "--config", node.folder / "nilas.toml", status=None)["checks"]
    return "\n".join("{check} {status}: {message} {fix}".format(**it) for it in checks if it["check"] in ("cluster", "seeds"))


def until_doctor_says(node, pattern):
    wait_until(lambda: re.search(pattern, doctor(node)), lambda: doctor(node))


def test_status_counts_only_the_second_read_through_an_owner_as_a_hit(cluster):
    key = cluster.key_owned_by("b", "events")
    path = cluster.folder / "origin" / OBJECT_BUCKET / key
    path.parent.mkdir()
    path.write_bytes(bytes(MIB))
    assert re.search(r"1 +b +\S+ +owner", nilas("cluster", "locate", f"s3://{OBJECT_BUCKET}/{key}", admin(cluster["a"])).stdout)
    assert cluster["a"].read(key) == cluster["c"].read(key) == bytes(MIB)
    wait_until(lambda: nilas_json("status", admin(*cluster))["total"]["traffic"]["sent_bytes"] == 2 * MIB, cluster.describe)
    total = nilas_json("status", admin(*cluster))["total"]
    assert (total["traffic"]["peer_bytes"], total["traffic"]["origin_bytes"], total["savings"]["bytes"]) == (MIB, MIB, MIB)
    assert "1 MiB received, 0 B sent" in nilas("cluster", "status", admin(cluster["a"])).stdout


def test_the_doctor_finds_a_wrong_secret_an_unknown_seed_and_a_dead_member(cluster):
    until_doctor_says(cluster["a"], "seeds ok.*\ncluster ok: all 3 members")
    cluster.secret = "another secret of more than 32 bytes"
    stranger = cluster.start("d", {"cluster.seeds": [cluster["a"].address, "seed.invalid"]})
    until_doctor_says(stranger, "(?s)seed.invalid does not resolve.*secrets differ.*found no other member")
    until_doctor_says(cluster["a"], "secrets differ.*cluster.secret_file")
    assert "has no other member, and peer connections were refused" in nilas("status", admin(stranger), status=None).stdout
    assert stranger.stop() == 0
    until_doctor_says(cluster["a"], "cluster ok")
    cluster["c"].kill()
    until_doctor_says(cluster["a"], f'cluster warning: Member "c" at {cluster["c"].address} is dead')
    assert "cluster skipped: no node responds" in doctor(cluster["c"])
    assert re.search(r"\nc +\S+ +dead +0 B +0.0 %", nilas("cluster", "status", admin(cluster["a"])).stdout)


def test_a_drain_can_be_repeated_and_fails_readiness(cluster):
    node = cluster["c"]
    assert re.search(r"(?s)c is draining.*2 other members.*exits in 10m\.", nilas("cluster", "drain", admin(node)).stdout)
    again = nilas_json("cluster", "drain", admin(node))
    assert again["was_draining"] and again["stops_in_ms"] < 600_000
    assert not node.is_ready() and node.metric("nilas_ready") == 0
    assert nilas_json("status", admin(node), status=1)["nodes"][0]["state"] == "draining"


def test_a_single_node_says_how_to_form_a_cluster(tmp_path):
    (tmp_path / "origin").mkdir()
    node = Node(None, tmp_path, {"origin.kind": "local", "origin.path": tmp_path / "origin"})
    try:
        for command in (["status"], ["locate", "lake/a"], ["drain"]):
            error = json.loads(nilas("--json", "cluster", *command, admin(node), status=1).stderr)["error"]
            assert "not a member of a cluster" in error["message"] and "cluster.listen" in error["message"]
        assert "has no key" in nilas("cluster", "locate", "lake", admin(node), status=2).stderr
    finally:
        assert node.stop() == 0
    nilas("cluster", "status", admin(node), status=3)
