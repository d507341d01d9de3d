"""A node on several cache devices: losing one costs its share, and adding one or growing a budget costs nothing."""

import json
import shutil
import urllib.request

import pytest

from conftest import HAS_NODE, RINGS
from lakehouse.admin_token import as_owner
from lakehouse.client import Client, put, target, until
from lakehouse.device import LEAST, Device, is_recovered, kill, told
from lakehouse.mount import filesystem
from lakehouse.node import run
from lakehouse.process import free_ports
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.version import MIB, content

pytestmark = pytest.mark.skipif(not HAS_NODE, reason="claims about the node")

SECONDS_MAX = 60
OBJECTS = 12
OBJECT_BYTES = 4 * MIB
ALL_BYTES = OBJECTS * OBJECT_BYTES
SETTINGS = {
    **LEAST,
    # Everything can wait in memory for a slow disk.
    "cache.data_bytes": "128MiB",
    "disk.data_bytes": "128MiB",
    "cache.immutable_globs": ["**"],
    "origin.hedge": False,
    "monitoring.admin_idle_cpu_percent": 100,
}


class Site:
    """Objects at the origin, three directories, and one node after another on some of them."""

    def __init__(self, proxy, origin, folder, ring=RINGS[0]):
        self.paths = [folder / name for name in "abc"]
        for path in self.paths:
            path.mkdir()
        self.keys = [f"several/{folder.name}/{number}" for number in range(OBJECTS)]
        self.bodies = {key: content(number, OBJECT_BYTES) for number, key in enumerate(self.keys)}
        for key, body in self.bodies.items():
            put(origin, key, body)
        self.device = Device(proxy, folder, ring, SETTINGS)
        del self.device.keys["disk.path"]

    def node(self, devices):
        self.device.keys["disk.devices"] = [str(device) for device in devices]
        return self.device.node()

    def fetched_bytes(self, node):
        """Reads and checks every object; returns the bytes that came from the origin."""
        until("it has recovered", lambda: is_recovered(node), SECONDS_MAX)
        before = origin_bytes(node)
        client = Client(node.endpoint)
        for key, body in self.bodies.items():
            response = client.get(target(key))
            assert response.status == 200 and response.body == body, key
        client.close()
        return origin_bytes(node) - before

    def fill(self, devices):
        """Returns once a node that has just started finds every byte on the devices."""

        def is_filled():
            with self.node(devices) as node:
                return self.fetched_bytes(node) == 0

        until("everything is on the devices", is_filled, SECONDS_MAX)


def origin_bytes(node):
    return node.stats()["origin"]["received_bytes"]


def states(node):
    return [device["state"] for device in node.stats()["disk_devices"]]


def purge(node, key):
    body = json.dumps({"bucket": OBJECT_BUCKET, "key": key}).encode()
    url = f"http://127.0.0.1:{node.admin_port}/admin/purge"
    headers = {"content-type": "application/json"} | as_owner(url)
    urllib.request.urlopen(urllib.request.Request(url, body, headers), timeout=SECONDS_MAX).close()


def check(folder, devices, *flags):
    """The exit status and output of `--check`."""
    port, admin = free_ports(2)
    (folder / "origin").mkdir(exist_ok=True)
    node = [f"--listen=127.0.0.1:{port}", f"--server.admin=127.0.0.1:{admin}", "--shards=2", f"--origin.path={folder}/origin"]
    budgets = [f"--{name}={value}" for name, value in LEAST.items()]
    return run([*node, *budgets, f"--disk.devices={','.join(map(str, devices))}", *flags, "--check"])


@pytest.mark.sample("0-missing")
@pytest.mark.parametrize("loss", ["missing", "unlisted", "overwritten"])
@pytest.mark.parametrize("lost", range(3))
def test_a_lost_device_costs_its_share_and_brings_nothing_stale_back(lost, loss, proxy, origin, tmp_path):
    site = Site(proxy, origin, tmp_path)
    site.fill(site.paths)
    path = site.paths[lost]
    path.rename(tmp_path / "away")
    if loss == "overwritten":
        path.mkdir()
        (path / "nilas.cache").write_bytes(content(99, MIB))
    with site.node([it for it in site.paths if it != path or loss != "unlisted"]) as node:
        assert 0.25 * ALL_BYTES <= site.fetched_bytes(node) <= 0.4 * ALL_BYTES
        if loss != "unlisted":
            assert states(node) == ["unavailable" if it == path else "ok" for it in site.paths]
            assert f'nilas_disk_device_failing{{device="{path}"}} 1' in node.admin("/metrics")
            assert node.stats()["disk_failing"] and any(str(path) in line for line in told(node))
        overwritten, purged, *_ = site.keys
        site.bodies[overwritten] = b"new"
        put(node.endpoint, overwritten, b"new")
        purge(node, purged)
        kill(node)
    shutil.rmtree(path, ignore_errors=True)
    (tmp_path / "away").rename(path)
    with site.node(site.paths) as node:
        assert site.fetched_bytes(node) == OBJECT_BYTES + len(b"new")
        assert states(node) == ["ok"] * 3


@pytest.mark.long
@pytest.mark.parametrize("ring", RINGS)
@pytest.mark.parametrize("lost", range(3))
def test_a_device_that_dies_under_a_running_node_costs_its_share(lost, ring, proxy, origin, tmp_path):
    site = Site(proxy, origin, tmp_path, ring)
    with filesystem(tmp_path) as disk:
        site.paths[lost] = disk.path
        site.fill(site.paths)
        site.device.keys["cache.data_bytes"] = LEAST["cache.data_bytes"]
        with site.node(site.paths) as node:
            until("it has recovered", lambda: is_recovered(node), SECONDS_MAX)
            disk.shut_down()
            assert 0.25 * ALL_BYTES <= site.fetched_bytes(node) <= 0.4 * ALL_BYTES
            site.bodies[site.keys[0]] = b"new"
            put(node.endpoint, site.keys[0], b"new")
            expected = ["failing" if number == lost else "ok" for number in range(3)]
            until("it is reported", lambda: states(node) == expected, SECONDS_MAX)
            assert any(f"{disk.path}/nilas.cache" in line and "Input/output error" in line for line in told(node))
            until("the others hold its share", lambda: site.fetched_bytes(node) == 0, SECONDS_MAX)
        disk.unmount()
        disk.mount()
        with site.node(site.paths) as node:
            assert site.fetched_bytes(node) <= len(b"new")


@pytest.mark.long
def test_adding_reordering_and_growing_keep_the_cache(proxy, origin, tmp_path):
    site = Site(proxy, origin, tmp_path)
    first, second, third = site.paths
    site.fill([first])
    with site.node([second, first]) as node:
        assert site.fetched_bytes(node) == 0
    size = (first / "nilas.cache").stat().st_size
    site.device.keys |= {"disk.metadata_bytes": "48MiB", "disk.mapping_bytes": "32MiB", "cache.data_bytes": "160MiB"}
    with site.node([f"{first}=160MiB", third, second]) as node:
        assert site.fetched_bytes(node) == 0
    assert (first / "nilas.cache").stat().st_size == size + (32 + 16) * MIB


@pytest.mark.long
def test_a_device_that_has_grown_holds_more(proxy, origin, tmp_path):
    site = Site(proxy, origin, tmp_path)
    with site.node([f"{site.paths[0]}=36MiB"]) as node:
        assert site.fetched_bytes(node) == ALL_BYTES
    site.fill([f"{site.paths[0]}=128MiB"])


@pytest.mark.long
def test_one_of_two_devices_keeps_its_half(proxy, origin, tmp_path):
    site = Site(proxy, origin, tmp_path)
    site.fill(site.paths[:2])
    with site.node(site.paths[1:2]) as node:
        assert 0.4 * ALL_BYTES <= site.fetched_bytes(node) <= 0.6 * ALL_BYTES


@pytest.mark.long
def test_shares_follow_the_sizes_and_tables_stay_within_their_memory(proxy, origin, tmp_path):
    site = Site(proxy, origin, tmp_path)
    with site.node([f"{site.paths[0]}=66MiB", f"{site.paths[1]}=194MiB"]) as node:
        site.fetched_bytes(node)

        def written():
            return [device["written_bytes"] for device in node.stats()["disk_devices"]]

        until("it is written", lambda: site.fetched_bytes(node) == 0 and sum(written()) >= ALL_BYTES, SECONDS_MAX)
        assert written()[0] / sum(written()) == pytest.approx(0.25, abs=0.05)
        for shard in node.stats()["shards"]:
            tables = shard["resources"]["disk_table_bytes"]
            assert 0 < tables["used"] <= tables["ceiling"] < 16 * MIB


def test_a_check_names_a_lost_device_and_refuses_one_that_is_named_twice(tmp_path):
    first, second, link = (tmp_path / name for name in ["first", "second", "link"])
    first.mkdir()
    link.symlink_to(first)
    status, said = check(tmp_path, [first, second])
    assert status == 0 and f"warning: The cache device {second} does not exist. The node starts without it" in said, said
    assert f"ok: it would format the cache device {first}/nilas.cache" in said
    for devices, flags, words in [
        ([second, tmp_path / "third"], [], f"error: The cache device {second} does not exist"),
        ([first, link], [], f"{first} and {link} are the same cache device"),
        ([link], [f"--disk.path={first}"], "are the same cache device"),
        ([second, first], [f"--write_back.path={link}/nilas.cache"], "is the cache device of disk.devices"),
        ([f"{first}=large"], [], "each with an optional size"),
        ([tmp_path / str(number) for number in range(17)], [], "at most 16"),
    ]:
        status, said = check(tmp_path, devices, *flags)
        assert status > 0 and words in said, said


@pytest.mark.long
def test_a_copy_of_a_device_is_refused(proxy, origin, tmp_path):
    site = Site(proxy, origin, tmp_path)
    first, second, _ = site.paths
    site.device.keys["disk.data_bytes"] = LEAST["disk.data_bytes"]
    with site.node([first]):
        pass
    shutil.copy(first / "nilas.cache", second)
    status, said = check(tmp_path, [first, second])
    assert status > 0 and f"is a copy of the cache device {first}/nilas.cache" in said, said
