"""What a client has written stays: across its own reconnects, other clients, and crashes and stops of the node."""

import errno
import json
import random
import signal
import time

import pytest
import requests

from lakehouse import nbd, pki
from lakehouse.block import BlockCluster, run
from lakehouse.cluster import wait_until
from lakehouse.relay import Relay
from lakehouse.version import KIB, MIB
from lakehouse.write_back import refused_uploads

pytestmark = pytest.mark.usefixtures("needs_node")

DIRTY_BYTES = 8 * MIB
# How long a client waits before it gives a connection up. Connections that are opened within a second of each other belong together.
APART_SECONDS = 1.1


@pytest.fixture(scope="module")
def cluster(origin, tmp_path_factory):
    folder = tmp_path_factory.mktemp("clients")
    keys = {"block.dirty_bytes": DIRTY_BYTES, "block.unix_socket": folder / "nbd.sock", "server.drain_timeout": "1s"}
    with BlockCluster(origin, folder, keys) as cluster:
        cluster.form("a")
        yield cluster
        cluster.wait_until_uploaded()


def wait_for_waiting_write(cluster, send):
    waits = cluster["a"].metric("nilas_block_write_waits_total")
    send()
    wait_until(lambda: cluster["a"].metric("nilas_block_write_waits_total") > waits, cluster.describe)


@pytest.mark.parametrize(("writers", "ending"), [("many", "close"), ("many", "silence"), ("one", "close"), ("one", "sibling")])
def test_the_backlog_of_an_abandoned_connection_never_lands_over_later_writes(cluster, writers, ending):
    name, blocks = f"backlog-{writers}-{ending}", 400
    cluster.block("create", name, "--size", "64MiB", "--writers", writers)
    old, last = cluster.connect(name), (blocks - 1) * 512
    if ending == "sibling":
        # Linux repeats the requests of a connection that has timed out on one of its others.
        new = cluster.connect(name)
        new.write(0, b"first")
        cluster.block("snapshot", f"{name}@uploaded")
    with cluster.faults(*refused_uploads(cluster.prefix)):
        old.write(32 * MIB, random.randbytes(DIRTY_BYTES))
        wait_for_waiting_write(cluster, lambda: [old.submit(nbd.WRITE, block * 512, 512, b"o" * 512) for block in range(blocks)])
        time.sleep(APART_SECONDS)
        if ending == "close":
            old.close()
        if ending != "sibling":
            new = cluster.connect(name)
        new.submit(nbd.WRITE, last, 512, b"n" * 512)
    with new:
        new.reply()
        if ending != "close":
            for _ in range(blocks):
                old.reply()
            old.close()
        wait_until(lambda: cluster.device(name)["clients"] == 1, cluster.describe)
        assert new.read(last, 512) == b"n" * 512


@pytest.mark.parametrize("which", ["first", "second"])
def test_a_write_that_the_network_delays_is_refused_after_a_later_connection_has_written(cluster, which):
    name = f"delayed-{which}"
    cluster.block("create", name, "--size", "1MiB")
    with Relay(cluster.nbd_ports["a"]) as relay, nbd.Connection(relay.port, name) as old:
        if which == "second":
            old.write(0, b"first")
        relay.passes.clear()
        old.submit(nbd.WRITE, 0, 5, b"stale")
        time.sleep(APART_SECONDS)
        with cluster.connect(name) as new:
            new.write(0, b"fresh")
            relay.passes.set()
            with pytest.raises(nbd.Failed) as failed:
                old.reply()
            assert failed.value.errno == errno.EPERM
            assert old.read(0, 5) == new.read(0, 5) == b"fresh"


def test_a_new_device_admits_one_client_with_all_its_connections(cluster, tmp_path):
    cluster.block("create", "single", "--size", "4MiB")
    port, local = cluster.nbd_ports["a"], f"nbd+unix:///single?socket={cluster.folder / 'nbd.sock'}"
    (tmp_path / "image").write_bytes(content := random.randbytes(4 * MIB))
    run("nbdcopy", "--connections=4", "--threads=4", tmp_path / "image", local)
    with cluster.connect("single") as first, cluster.connect("single") as second:
        assert first.read(0, 4 * MIB) == content
        with pytest.raises(nbd.Refused, match=r"one writer.*127\.0\.0\.1") as refused:
            nbd.Connection(port, "single", source="127.0.0.2")
        assert refused.value.kind == nbd.ERR_POLICY
        run("qemu-io", "-f", "raw", "-c", "write 0 512", local, status=1)
        for connection in (first, second, first):
            connection.write(0, b"own")
        assert "disconnect" in cluster.block("set", "single", "--writers", "many", status=1).stderr
    assert cluster.device("single")["writers"] == "one"
    cluster.block("set", "single", "--writers", "many")
    with cluster.connect("single") as first, nbd.Connection(port, "single", source="127.0.0.2") as second:
        for connection in (first, second, first):
            connection.write(0, b"shared")


def test_extents_meet_only_between_sectors(cluster, tmp_path):
    cluster.block("create", "odd", "--size", "1MiB")
    content = bytearray(MIB)
    with cluster.connect("odd") as disk, cluster.faults(*refused_uploads(cluster.prefix)):
        for offset, length in [(1, 1), (64 * KIB + 511, 2), (128 * KIB + 7, 5000), (MIB - 1, 1)]:
            content[offset : offset + length] = b"x" * length
            disk.write(offset, b"x" * length)
        content[129 * KIB + 3 : 131 * KIB + 3] = bytes(2 * KIB)
        disk.trim(129 * KIB + 3, 2 * KIB)
        extents = json.loads(run("nbdinfo", "--json", "--map", cluster.uri("odd")).stdout)
        run("qemu-img", "convert", "-f", "raw", "-O", "raw", cluster.uri("odd"), tmp_path / "copy")
    assert len(extents) == 9 and all(extent["length"] % 512 == 0 for extent in extents)
    assert (tmp_path / "copy").read_bytes() == content


def test_an_acknowledged_write_survives_a_kill_without_a_flush(cluster):
    cluster.block("create", "unflushed", "--size", "16MiB")
    content = random.randbytes(4 * MIB)
    with cluster.connect("unflushed") as disk:
        disk.write(0, content)
        disk.trim(0, 100)
        cluster["a"].kill()
    cluster.restart("a")
    cluster.form()
    with cluster.connect("unflushed") as disk:
        assert disk.read(0, len(content)) == bytes(100) + content[100:]


def test_a_stopping_node_closes_the_connection_of_a_waiting_write_instead_of_failing_it(cluster):
    cluster.block("create", "stopped", "--size", "64MiB")
    with cluster.connect("stopped") as disk, cluster.faults(*refused_uploads(cluster.prefix)):
        disk.write(0, random.randbytes(DIRTY_BYTES))
        wait_for_waiting_write(cluster, lambda: disk.submit(nbd.WRITE, 32 * MIB, 4, b"late"))
        cluster["a"].signal(signal.SIGTERM)
        with pytest.raises(ConnectionError):
            disk.reply()
    wait_until(lambda: not cluster["a"].is_running(), cluster.describe)
    cluster.restart("a")
    cluster.form()


def test_a_certificate_grants_only_the_devices_that_it_names_and_s3_needs_none(origin, tmp_path):
    authority = pki.Certificate(is_ca=True)
    keys = pki.Certificate(authority).install(tmp_path)
    keys["block.client_ca_bundle"] = pki.write(tmp_path / "clients.pem", authority.pem)
    revoked = pki.Certificate(authority, uris=["urn:nilas:device:*"])
    keys["block.client_crl"] = pki.write(tmp_path / "crl.pem", authority.crl(revoked))

    def info(certificate, export, *options):
        folder = tmp_path / f"client-{certificate and certificate.serial}"
        pki.write(folder / "ca-cert.pem", authority.pem)
        if certificate:
            pki.write(folder / "client-cert.pem", certificate.pem)
            pki.write(folder / "client-key.pem", certificate.key_pem)
        uri = f"nbds://127.0.0.1:{cluster.nbd_ports['a']}/{export}?tls-certificates={folder}"
        return run("nbdinfo", *options, uri, status=None)

    with BlockCluster(origin, tmp_path, keys) as cluster:
        cluster.form("a")
        for name in ("vm", "vm2"):
            cluster.block("create", name, "--size", "1MiB")
            cluster.block("snapshot", f"{name}@s")
        exports = ["vm", "vm@s", "vm2", "vm2@s"]
        for grants, granted in [([], []), (["vm"], exports[:2]), (["vm@*", "vm2@s"], ["vm@s", "vm2@s"]), (["v*"], exports)]:
            certificate = pki.Certificate(authority, uris=[f"urn:nilas:device:{grant}" for grant in grants])
            assert [export for export in exports if info(certificate, export, "--size").returncode == 0] == granted
            listed = json.loads(info(certificate, "", "--list", "--json").stdout)["exports"]
            assert [each["export-name"] for each in listed] == granted
        for certificate in (None, revoked, pki.Certificate(pki.Certificate(is_ca=True), uris=["urn:nilas:device:*"])):
            assert info(certificate, "vm", "--size").returncode == 1
        s3 = f"https://127.0.0.1:{cluster['a'].endpoint.port}/"
        assert requests.get(s3, verify=keys["block.client_ca_bundle"], timeout=30).status_code == 403
