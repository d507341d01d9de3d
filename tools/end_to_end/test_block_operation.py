"""Block devices as an operator sees them: the manual's commands, restarts, exports, damage and monitoring."""

import errno
import json
import random
import re
import signal
import tomllib
import urllib.error
import urllib.request

import pytest

from lakehouse import nbd
from lakehouse.admin_token import as_owner
from lakehouse.block import BlockCluster, program
from lakehouse.cli import NILAS, admin, environment, nilas, nilas_json
from lakehouse.cluster import wait_until
from lakehouse.docs import page
from lakehouse.docs.terminal import Terminal
from lakehouse.node import Node
from lakehouse.process import free_ports
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.version import KIB, MIB

pytestmark = pytest.mark.usefixtures("needs_node")


@pytest.fixture(scope="module")
def cluster(origin, tmp_path_factory):
    folder = tmp_path_factory.mktemp("block")
    with BlockCluster(origin, folder, {"log.audit_file": folder / "audit", "server.drain_timeout": "60s"}) as cluster:
        cluster.form("a")
        yield cluster
        cluster.wait_until_uploaded()


def restart(cluster):
    cluster.restart("a")
    cluster.form()


def test_the_commands_of_the_manual_work(origin, tmp_path):
    [port] = free_ports(1)
    text = re.sub("<!-- not run below: .*", "", page.read("docs/BLOCK.md"))
    for written, real in [
        ("lake/", f"{OBJECT_BUCKET}/manual-{port}/"),
        ("127.0.0.1:10809", f"127.0.0.1:{port}"),
        ('"/var/lib/nilas"', f'"{tmp_path}"'),
        ('"8GiB"', '"256MiB"'),
        ("https://s3.us-east-1.amazonaws.com", origin.url),
    ]:
        assert written in text
        text = text.replace(written, real)
    settings, *blocks = page.examples(text)
    keys = {f"{name}.{key}": value for name, section in tomllib.loads(settings.code).items() for key, value in section.items()}
    (tmp_path / "bin").mkdir()
    for name in ("nbdinfo", "qemu-io", "qemu-img"):
        (tmp_path / "bin" / name).symlink_to(program(name))
    node = Node(origin, tmp_path / "node", keys | {"cache.data_bytes": "128MiB"})
    try:
        wrapper = tmp_path / "bin" / "nilas"
        wrapper.write_text(f'#!/bin/sh\n[ "$2" = export ] || set -- "$@" {admin(node)}\nexec "{NILAS}" "$@"\n')
        wrapper.chmod(0o755)
        with Terminal(tmp_path, environment(origin, PATH=f"{tmp_path / 'bin'}:/usr/bin:/bin", HOME=str(tmp_path))) as terminal:
            output = "".join(terminal.paste(block.language, block.code) for block in blocks)
        assert "Rolled back to disk@monday." in output and "Images are identical." in output
        assert nilas_json("block", "list", admin(node)) == {"devices": [], "damaged": []}
    finally:
        assert node.stop() == 0, node.text()


def test_a_flush_covers_other_connections_and_survives_a_kill(cluster):
    cluster.block("create", "killed", "--size", "16MiB")
    flushed, forced = random.randbytes(3 * MIB), random.randbytes(5000)
    with cluster.connect("killed") as first, cluster.connect("killed") as second:
        first.write(1, flushed)
        second.flush()
        second.write(8 * MIB, forced, fua=True)
        cluster["a"].kill()
    restart(cluster)
    with cluster.connect("killed") as disk:
        assert (disk.read(1, len(flushed)), disk.read(8 * MIB, len(forced))) == (flushed, forced)


def test_after_a_clean_shutdown_an_export_has_everything_and_damage_is_never_zeros(cluster, tmp_path):
    old, new, size = random.randbytes(MIB + 3), random.randbytes(200 * KIB), 1 << 30
    for name in ("whole", "missing", "corrupt"):
        cluster.block("create", name, "--size", "1GiB")
        with cluster.connect(name) as disk:
            disk.write(7, old)
    cluster.block("snapshot", "whole@old")
    with cluster.connect("whole") as disk, cluster.connect(None):
        disk.trim(7, 100)
        disk.write(size - len(new), new)
        # Neither the idle client nor the one that still negotiates holds the shutdown up.
        cluster["a"].signal(signal.SIGTERM)
        wait_until(lambda: not cluster["a"].is_running(), cluster.describe)
        assert cluster["a"].stop() == 0 and "drain_timeout" not in cluster["a"].text()

    for export, start, end in [("whole", bytes(107) + old[100:], new), ("whole@old", bytes(7) + old, bytes(len(new)))]:
        cluster.export(export, tmp_path / export)
        facts = (tmp_path / export).stat()
        assert facts.st_size == size and facts.st_blocks * 512 < 8 * MIB
        with (tmp_path / export).open("rb") as image:
            assert image.read(2 * MIB) == start.ljust(2 * MIB, b"\0")
            image.seek(size - len(end))
            assert image.read() == end
    assert "exists" in cluster.export("whole@old", tmp_path / "whole", status=2).stderr
    for export in ("none", "whole@none"):
        cluster.export(export, tmp_path / "image", status=5)

    s3 = cluster.direct.boto3()
    for name in ("missing", "corrupt"):
        [key] = [key for key in cluster.objects(name) if key.endswith(".pack")]
        pack = bytearray(s3.get_object(Bucket=OBJECT_BUCKET, Key=key)["Body"].read())
        pack[pack.index(old[500_000:500_016])] ^= 1
        s3.put_object(Bucket=OBJECT_BUCKET, Key=key, Body=pack)
        if name == "missing":
            s3.delete_object(Bucket=OBJECT_BUCKET, Key=key)
        assert key.rpartition("/")[2] in cluster.export(name, tmp_path / "image", status=1).stderr
    assert sorted(path.name for path in tmp_path.iterdir()) == ["whole", "whole@old"]

    restart(cluster)
    for name in ("missing", "corrupt"):
        with cluster.connect(name) as disk:
            with pytest.raises(nbd.Failed) as failed:
                disk.read(500_000, 100)
            assert failed.value.errno == errno.EIO
            assert disk.read(size - 10, 10) == bytes(10)
    assert cluster["a"].metric("nilas_block_damaged_reads_total") >= 2

    head = f"{cluster.prefix}garbled/head"
    s3.put_object(Bucket=OBJECT_BUCKET, Key=head, Body=b"not a head")
    listed = cluster.block("list").stdout
    assert f"Damaged: the object {head}" in listed and "missing" in listed
    s3.delete_object(Bucket=OBJECT_BUCKET, Key=head)


def test_commands_refuse_what_would_lose_data_and_say_why(cluster):
    cluster.block("create", "kept", "--size", "1MiB")
    with cluster.connect("kept") as disk:
        disk.write(0, b"old")
        cluster.block("snapshot", "kept@first")
        disk.write(0, b"new")
        for command, status, cause in [
            ("create kept --size 2MiB", 1, "exists"),
            ("create a/b --size 1MiB", 1, "name"),
            ("create odd --size 1000B", 1, "512"),
            ("create odd --size big", 2, "10GiB"),
            ("grow kept --size 512KiB", 1, "shrink"),
            ("grow none --size 2MiB", 1, "none"),
            ("snapshot kept@first", 1, "exists"),
            ("snapshot kept", 2, "DEVICE@SNAPSHOT"),
            ("rollback kept@first", 2, "--yes"),
            ("rollback kept@first --yes", 1, "client"),
            ("delete kept", 2, "--yes"),
            ("delete kept@ --yes", 2, "DEVICE@SNAPSHOT"),
        ]:
            assert cause in cluster.block(*command.split(), status=status).stderr, command
        assert disk.read(0, 3) == b"new"
    misspelled = json.dumps({"device": "kept", "snapshots": "first"}).encode()
    url = f"http://127.0.0.1:{cluster['a'].admin_port}/admin/block/delete"
    with pytest.raises(urllib.error.HTTPError, match="400"):
        urllib.request.urlopen(urllib.request.Request(url, misspelled, {"Content-Type": "application/json"} | as_owner(url)))
    assert re.search(r"kept +1 MiB .* local +a\nkept@first +1 MiB", cluster.block("list").stdout)

    def rollbacks():
        records = [json.loads(line) for line in (cluster.folder / "audit").read_text().split("\n")[:-1]]
        return [(each["key"], each["status"]) for each in records if each["operation"] == "RollbackDevice"]

    wait_until(lambda: rollbacks() == [("kept@first", 409)], rollbacks)


def test_status_and_metrics_show_flushes_and_dirty_and_stored_bytes(cluster):
    node = cluster["a"]
    cluster.block("create", "watched", "--size", "16MiB")
    with cluster.connect("watched") as disk:
        flushes = node.metric("nilas_block_flush_seconds_count")
        with cluster.faults({"fault": "status", "status": 503, "code": "SlowDown", "method": "PUT", "prefix": f"/{OBJECT_BUCKET}/{cluster.prefix}"}):
            disk.write(0, random.randbytes(MIB))
            disk.flush()
            assert node.metric("nilas_block_flush_seconds_count") == flushes + 1
            assert node.metric("nilas_block_dirty_bytes") >= MIB
            line = r"Block +\d+ open devices?, 1 connection; [\d.]+ MiB dirty, .* stored; mean flush [\d.]+ ms"
            assert re.search(line, nilas("status", admin(node)).stdout)
        cluster.wait_until_uploaded()
        wait_until(lambda: node.metric("nilas_block_stored_bytes") >= cluster.device("watched")["stored_bytes"] >= MIB, cluster.describe)
