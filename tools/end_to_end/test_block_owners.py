"""Who may take a device: no node with another layout, none that was cut off, and no command whose caller has given up."""

import concurrent.futures
import contextlib
import json
import time

import pytest
import requests

from lakehouse import nbd
from lakehouse.admin_token import as_owner
from lakehouse.block import BlockCluster
from lakehouse.cluster import wait_until
from lakehouse.links import LinkedCluster, both_ways
from lakehouse.postgres import Site
from lakehouse.process import free_ports
from lakehouse.relay import Relay
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.wal import Archive
from lakehouse.write_back import refused_uploads

pytestmark = pytest.mark.usefixtures("needs_node")


class LinkedBlockCluster(BlockCluster, LinkedCluster):
    pass


def crc32c(data):
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return crc ^ 0xFFFFFFFF


def head(cluster, name):
    return cluster.at_origin(f"{cluster.prefix}{name}/head")


def create_in_format_1(cluster, name):
    """Removes from a new head what version 2 adds: the layout's ID, the writers and two empty lists."""
    cluster.block("create", name, "--size", "1MiB")
    layout_bytes = -(-json.loads(cluster.at_origin(cluster.layout_key))["id"].bit_length() // 7)
    frame = b"NILASBHD\1" + head(cluster, name)[9 : -(layout_bytes + 3 + 4)]
    body = frame + crc32c(frame).to_bytes(4, "little")
    cluster.direct.boto3().put_object(Bucket=OBJECT_BUCKET, Key=f"{cluster.prefix}{name}/head", Body=body)


@pytest.mark.long
def test_a_device_changes_its_layout_only_by_adoption(origin, tmp_path):
    for name in ("first", "second"):
        (tmp_path / name).mkdir()
    with (
        BlockCluster(origin, tmp_path / "first") as first,
        BlockCluster(origin, tmp_path / "second", {"block.location": first.location}) as second,
    ):
        first.form("a")
        second.form("a")
        first.block("create", "new", "--size", "1MiB")
        create_in_format_1(first, "old")
        for name in ("new", "old"):
            with first.connect(name) as disk:
                disk.write(0, b"first")
                first.block("snapshot", f"{name}@s")
                with pytest.raises(nbd.Refused, match=f"nilas block adopt {name}"):
                    second.connect(name)
                for command in (f"snapshot {name}@t", f"delete {name} --yes", f"clone {name}@s copy"):
                    assert "another write-back layout" in second.block(*command.split(), status=1).stderr
                with second.connect(f"{name}@s") as snapshot:
                    assert snapshot.read(0, 5) == b"first"
        # The previous release can still open a device that it has created.
        assert (head(first, "old")[8], first.device("old")["writers"], head(first, "new")[8]) == (1, "many", 2)

        # The first layout's log keeps a write that the adoption loses. It must not come back later.
        with first.faults(*refused_uploads(first.prefix)), first.connect("new") as disk:
            disk.write(0, b"lost!")
            first["a"].kill()
        second.block("adopt", "new", status=2)
        second.block("adopt", "new", "--yes")
        first.restart("a")
        first.form()
        second.block("adopt", "old", "--yes")
        for name in ("new", "old"):
            with pytest.raises(nbd.Refused, match="another write-back layout"):
                first.connect(name)
            assert "another write-back layout" in first.block("delete", name, "--yes", status=1).stderr
            with second.connect(name) as disk:
                disk.write(5, b" second")
            second.block("snapshot", f"{name}@uploaded")
            first.block("adopt", name, "--yes")
            with first.connect(name) as disk:
                assert disk.read(0, 12) == b"first second"


def test_an_adoption_is_refused_while_the_former_node_has_a_client(origin, tmp_path):
    for name in ("first", "second"):
        (tmp_path / name).mkdir()
    with (
        BlockCluster(origin, tmp_path / "first") as first,
        BlockCluster(origin, tmp_path / "second", {"block.location": first.location}) as second,
        concurrent.futures.ThreadPoolExecutor(1) as pool,
    ):
        first.form("a")
        second.form("a")
        first.block("create", "disk", "--size", "1MiB")
        # An idle client causes no checkpoint that would give it away.
        with first.connect("disk") as disk:
            assert "is in use" in second.block("adopt", "disk", "--yes", status=1).stderr
            disk.write(0, b"idle")
        first.wait_until_uploaded()

        adoption = pool.submit(second.block, "adopt", "disk", "--yes", status=1)
        wait_until(lambda: f"{first.prefix}disk/adoption" in first.objects("disk"), second.describe)
        with first.connect("disk") as disk:
            disk.write(4, b" late")
        assert "is in use" in adoption.result().stderr

        assert first["a"].stop_for_status() == 0
        second.block("adopt", "disk", "--yes")
        with second.connect("disk") as disk:
            assert disk.read(0, 9) == b"idle late"
        assert f"{first.prefix}disk/adoption" not in first.objects("disk")


@pytest.mark.long
def test_a_node_that_was_cut_off_does_not_take_a_device_from_its_working_owner(origin, tmp_path):
    with LinkedBlockCluster(origin, tmp_path, {"cluster.peer_timeout": None}) as cluster:
        cluster.form("a", "b", "c")
        cluster.block("create", "disk", "--size", "1MiB", "--durability", "quorum")
        with cluster.connect("disk") as disk:
            wait_until(lambda: [len(log["active"]["replicas"]) for log in cluster.logs().values()] == [3], cluster.describe)
            # When the links return, b may find c alive while it still takes the owner for dead.
            with cluster.broken(*both_ways("b", "a", "c")):
                wait_until(lambda: list(cluster["b"].states().values()).count("dead") == 2, cluster.describe)
                intruder = cluster.connect(None, "b")
                opening = concurrent.futures.ThreadPoolExecutor().submit(intruder.go, "disk")
                disk.write(0, b"during")
            with intruder, pytest.raises(nbd.Refused):
                opening.result()
            cluster.form()
            disk.write(0, b"after")
            assert cluster.device("disk")["owner"] == "a"


def test_a_forwarded_command_that_is_held_up_until_its_caller_has_given_up_has_no_effect(origin, tmp_path):
    [peer_port] = free_ports(1)
    with Relay(peer_port) as relay, BlockCluster(origin, tmp_path) as cluster, concurrent.futures.ThreadPoolExecutor() as pool:
        address = f"127.0.0.1:{relay.port}"
        cluster.start("a", {"cluster.advertise": address, "cluster.seeds": [address]}, peer_port)
        cluster.start("b", {"cluster.seeds": [address]})
        cluster.form()
        cluster.block("create", "disk", "--size", "1MiB")
        url = f"http://127.0.0.1:{cluster['b'].admin_port}/admin/block/snapshot"

        def snapshots():
            return {snapshot["name"] for snapshot in cluster.device("disk")["snapshots"]}

        with cluster.connect("disk"):
            cluster.block("snapshot", "disk@forwarded", node="b")
            # A command takes up to three requests. Each round holds up another one, and then breaks its connection.
            for request in (1, 2):
                relay.delay_seconds, name = 0.5, f"held-{request}"
                command = pool.submit(requests.post, url, json={"device": "disk", "snapshot": name}, headers=as_owner(url), timeout=100)
                time.sleep((request + 0.5) * relay.delay_seconds)
                relay.passes.clear()
                relay.drop_clients()
                command.result()
                had_effect = name in snapshots()
                relay.delay_seconds = 0
                relay.passes.set()
                cluster.form()
                wait_until(lambda name=name: not cluster.block("snapshot", f"disk@after-{name}", node="b", status=None).returncode, str)
                assert (name in snapshots()) == had_effect


@pytest.mark.long
def test_devices_without_clients_leave_a_wal_stream_its_whole_log(origin, tmp_path):
    with contextlib.ExitStack() as stack:
        primary, archive = stack.enter_context(Site()).create().start(), Archive(origin)
        cluster = stack.enter_context(BlockCluster(origin, tmp_path, {"wal": [archive.entry(primary)]}, shards=1))
        [node] = cluster.form("a")
        archive.wait_for_state(node, "streaming")

        def limit():
            primary.sql("SELECT pg_logical_emit_message(true, 'tick', '')")
            return archive.status(node)["log_bytes_max"]

        wait_until(limit, cluster.describe)
        whole, names = limit(), [f"idle-{number}" for number in range(6)]
        for name in names:
            cluster.block("create", name, "--size", "1MiB")
        with contextlib.ExitStack() as clients:
            for name in names:
                clients.enter_context(cluster.connect(name))
            wait_until(lambda: limit() == whole // 2, limit)
        wait_until(lambda: limit() == whole, limit)


@pytest.mark.long
def test_a_snapshot_that_is_read_through_another_member_is_not_deleted(origin, tmp_path):
    with BlockCluster(origin, tmp_path) as cluster:
        cluster.form("a", "b")
        cluster.block("create", "disk", "--size", "1MiB")
        with cluster.connect("disk") as disk:
            disk.write(0, b"kept")
        for name in ("read", "unread"):
            cluster.block("snapshot", f"disk@{name}")
        with cluster.connect("disk@read", "b") as reader:
            for export in ("disk", "disk@read"):
                assert "being read on node b" in cluster.block("delete", export, "--yes", status=1).stderr
            cluster.block("delete", "disk@unread", "--yes")
            assert reader.read(0, 4) == b"kept"
        cluster.block("delete", "disk", "--yes")
