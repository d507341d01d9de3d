"""A node's store on an emulated NVMe drive keeps every acknowledged write when the whole machine is killed under load.

The clients, Postgres and the origin run on the host. The origin refuses all data until the end, so only the store has it.

The store is on the raw drive or on XFS, and keeps objects, device writes and Postgres commits through twenty kills.
"""

import concurrent.futures
import contextlib
import http.client
import json
import os
import random
import secrets
import signal
import subprocess
import threading

import pytest

from lakehouse import nbd
from lakehouse.cli import admin, nilas
from lakehouse.client import Client, target
from lakehouse.cluster import wait_patiently, wait_until
from lakehouse.guest import HOST_ADDRESS, RAW_DRIVE, XFS_FOLDER, SmallGuest
from lakehouse.guest_node import ADMIN_TOKEN, WAIT_SECONDS_MAX, GuestNode, Options
from lakehouse.node import SERVER
from lakehouse.postgres import Site
from lakehouse.process import free_ports, suspend
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.wal import STREAM, Archive, lsn
from lakehouse.write_back import refused_uploads
from test_wal_attach import commits_in_bucket

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("needs_node"), pytest.mark.timeout(3600)]

KILLS = 20
# In a record, in one stripe, and in several.
OBJECT_LENGTHS = [100, 20_000, 40_000, 300_000]
# Unaligned, and in several records.
DEVICE_WRITE_LENGTHS = [512, 4096, 4096, 4096, 5000, 5000, 30_000]
KEYS = {
    "server.shards": 1,
    "cache.data_bytes": "32MiB",
    "cache.metadata_bytes": "24MiB",
    "cache.mapping_bytes": "16MiB",
    # The last flush waits for the uploads that were in flight at the last kill.
    "cache.ambiguous_write_hold": "3s",
    "write_back.bytes": "768MiB",
    "block.dirty_bytes": "128MiB",
}


class Load:
    """Clients of objects and of a device. `objects` and `device` have what was acknowledged."""

    def __init__(self, prefix, nbd_port):
        self.prefix, self.nbd_port = prefix, nbd_port
        self.objects, self.device, self.device_writes = {}, bytearray(), 0
        self._is_killed = threading.Event()

    def write_objects(self, node):
        with contextlib.closing(Client(node.endpoint, WAIT_SECONDS_MAX)) as client:
            while True:
                key, body = f"{self.prefix}{secrets.token_hex(8)}", random.randbytes(random.choice(OBJECT_LENGTHS))
                response = client.ask("PUT", target(key), None, body)
                if response.is_cut:
                    raise ConnectionError("the connection was closed")
                assert response.status == 200, response
                self.objects[key] = body

    def write_device(self, _node):
        with nbd.Connection(self.nbd_port, "disk") as disk:
            while True:
                data = random.randbytes(random.choice(DEVICE_WRITE_LENGTHS))
                disk.write(len(self.device), data)
                self.device += data
                self.device_writes += 1

    def run_until_killed(self, node, count_commits):
        """Kills the machine once each client has had some more writes acknowledged, while all go on writing."""

        def run(client):
            try:
                client(node)
            except (OSError, http.client.HTTPException):
                if not self._is_killed.is_set():
                    raise

        def counts():
            return len(self.objects), self.device_writes, count_commits()

        def is_due():
            return any(it.done() for it in running) or all(count >= least for count, least in zip(counts(), wanted, strict=True))

        wanted = [count + random.randint(3, 8) for count in counts()]
        self._is_killed.clear()
        with concurrent.futures.ThreadPoolExecutor() as pool:
            running = [pool.submit(run, client) for client in (self.write_objects, self.write_objects, self.write_device)]
            try:
                wait_until(is_due, node.text, WAIT_SECONDS_MAX)
            finally:
                self._is_killed.set()
                node.guest.kill()
            for each in running:
                each.result()

    def assert_device_is_intact(self):
        with nbd.Connection(self.nbd_port, "disk") as disk:
            is_intact = disk.read(0, len(self.device)) == self.device
        assert is_intact

    def missing_objects(self, endpoint, keys):
        with contextlib.closing(Client(endpoint, WAIT_SECONDS_MAX)) as client:
            return [key for key in keys if client.get(target(key)).body != self.objects[key]]


def command(node, *arguments):
    nilas(*arguments, admin(node), f"--token={ADMIN_TOKEN}")


def stream_status(node):
    return json.loads(node.admin("/admin/wal"))["streams"][0]


def refused_data(folder, archive):
    """A device's head and an archive's marker get through, because their logs cannot be opened otherwise."""
    packs = [f"{folder}/devices/disk/{digit:x}" for digit in range(16)]
    return [rule for prefix in (f"{folder}/objects/", f"{archive.prefix}/0", *packs) for rule in refused_uploads(prefix)]


def restart_without_postgres(start, primary):
    """Postgres would send lost WAL again, so it accepts no connection until the node has shown what its store has."""
    slot = f"FROM pg_replication_slots WHERE slot_name = '{STREAM}'"
    acknowledged = lsn(primary.sql(f"SELECT restart_lsn {slot}"))
    # It has not noticed that the machine is gone.
    primary.sql(f"SELECT pg_terminate_backend(active_pid) {slot}")
    postmaster = int((primary.data / "postmaster.pid").read_text().split()[0])
    suspend(postmaster)
    try:
        node = start()
        wait_patiently(lambda: stream_status(node)["timeline"], node.text, WAIT_SECONDS_MAX)
        assert lsn(stream_status(node)["durable"]) >= acknowledged
    finally:
        os.kill(postmaster, signal.SIGCONT)
    return node


# XFS shows a missing sync, because it forgets the first write to a preallocated page until its log is written.
@pytest.mark.parametrize("path", [RAW_DRIVE, XFS_FOLDER], ids=["raw", "xfs"])
def test_the_store_keeps_every_acknowledged_write_through_twenty_kills_of_the_machine(origin, proxy, tmp_path, path):
    folder, archive, ports = f"emulated/{secrets.token_hex(8)}", Archive(origin), free_ports(3)
    load, server = Load(f"{folder}/objects/", ports[2]), tmp_path / SERVER.name
    # Each boot copies the program.
    subprocess.run(["strip", "-o", server, SERVER], check=True)
    with Site() as site, contextlib.ExitStack() as stack:
        primary = site.create().start()
        guest = stack.enter_context(SmallGuest("6.1", tmp_path / "guest", [server], ports, [proxy.endpoint.port, primary.port]))
        stack.callback(proxy.lift)
        entry = archive.entry(primary)
        keys = KEYS | {
            "write_back.path": path,
            "write_back.layout": f"{OBJECT_BUCKET}/{folder}/layout",
            "block.location": f"s3://{OBJECT_BUCKET}/{folder}/devices",
            "block.listen": "127.0.0.1:10809",
            "wal": [entry | {"connection": entry["connection"].replace("127.0.0.1", HOST_ADDRESS)}],
        }

        def start():
            # Beyond loopback, the node would require certificates.
            guest.run(f"nc -ll -p {load.nbd_port} -e nc 127.0.0.1 10809 > /dev/console 2>&1 &")
            return GuestNode(guest, proxy.endpoint, keys, Options())

        node = start()
        command(node, "write-back", "enable", f"{OBJECT_BUCKET}/{load.prefix}", "--tolerate=0")
        command(node, "block", "create", "disk", "--size=1GiB")
        primary.require_standby(STREAM)
        backup = primary.base_backup()
        proxy.play(*refused_data(folder, archive))
        uploaded = archive.objects()
        with primary.load(clients=2) as commits:
            for _ in range(KILLS):
                checked = len(load.objects)
                load.run_until_killed(node, lambda: primary.commits().total())
                guest.boot()
                node = restart_without_postgres(start, primary)
                load.assert_device_is_intact()
                assert load.missing_objects(node.endpoint, list(load.objects)[checked:]) == []
        print(f"acknowledged: {len(load.objects)} objects, {load.device_writes} writes to the device, {commits.total()} commits")

        stored = origin.boto3().list_objects_v2(Bucket=OBJECT_BUCKET, Prefix=f"{folder}/")["Contents"]
        assert [it["Key"].removeprefix(folder) for it in stored] == ["/devices/disk/head", "/layout"]
        assert archive.objects() == uploaded
        proxy.lift()
        command(node, "write-back", "flush")
        assert node.stop() == 0, node.text()
        assert load.missing_objects(origin, load.objects) == []
        assert commits <= commits_in_bucket(site, backup, archive, origin)
