"""The optional I/O paths, as far as a machine without a network card or poll queues shows them; see also
`test_emulated_machine.py`."""

import http.client
import random
import resource
import socket

import pytest

from lakehouse import device, mount, programs
from lakehouse.cli import nilas
from lakehouse.client import until
from lakehouse.large_node.testbed import MIB, metric
from lakehouse.node import Node
from lakehouse.private_network import private_network
from lakehouse.wire import Question, Wire

pytestmark = pytest.mark.usefixtures("needs_node")

# Of a range for documentation. It exists only in the test's namespace.
CLIENT_ADDRESS = "192.0.2.7"
OBJECTS, OBJECT_BYTES = 12, 4 * MIB


def device_keys(folder):
    (folder / "device").mkdir()
    return {"disk.path": folder / "device", "disk.data_bytes": "128MiB", "disk.metadata_bytes": "32MiB", "disk.mapping_bytes": "16MiB"}


def start(folder, **keys):
    (folder / "origin/lake").mkdir(parents=True)
    for number in range(OBJECTS):
        (folder / f"origin/lake/{number}").write_bytes(body(number))
    keys |= {"origin.path": folder / "origin", "cache.data_bytes": "24MiB", "cache.immutable_globs": ["**"]}
    return Node(None, folder, keys, shards=1, ring="io_uring")


def body(number):
    return random.Random(number).randbytes(OBJECT_BYTES)


def operations(node, path):
    return metric(node, f'nilas_io_path_operations_total{{path="{path}"}}')


def request(node, number, source):
    link = socket.create_connection(("127.0.0.1", node.endpoint.port), timeout=60, source_address=(source, 0))
    link.sendall(Wire(node.endpoint).bytes_of(Question("GET", f"/lake/{number}")))
    assert link.recv(1, socket.MSG_PEEK)
    return link


def rest(link):
    with link:
        response = http.client.HTTPResponse(link)
        response.begin()
        return response.read()


def test_a_connection_stops_zero_copy_sends_once_the_kernel_copies_and_a_stalled_one_gets_its_own_bytes(tmp_path):
    with private_network():
        mount.run(programs.debian("ip", "iproute2"), "address", "add", CLIENT_ADDRESS, "dev", "lo")
        node = start(tmp_path)
        try:
            assert rest(request(node, 0, "127.0.0.1")) == body(0)
            assert operations(node, "send_zc_copied") == 0
            stalled = request(node, 0, CLIENT_ADDRESS)
            request(node, 0, CLIENT_ADDRESS).close()
            for number in range(1, OBJECTS):
                assert rest(request(node, number, CLIENT_ADDRESS)) == body(number)
            assert rest(stalled) == body(0)
            assert 0 < operations(node, "send_zc_copied") <= OBJECTS + 1
        finally:
            assert node.stop() == 0


def test_an_unreleased_send_of_a_killed_node_does_not_keep_the_next_one_from_its_device(tmp_path):
    with private_network():
        mount.run(programs.debian("ip", "iproute2"), "address", "add", CLIENT_ADDRESS, "dev", "lo")
        node = start(tmp_path, **device_keys(tmp_path))
        try:
            assert rest(request(node, 0, "127.0.0.1")) == body(0)
            # Its window takes only a part of the first send.
            with request(node, 0, CLIENT_ADDRESS):
                device.kill(node)
                node.start_again()
                assert rest(request(node, 0, CLIENT_ADDRESS)) == body(0)
        finally:
            assert node.stop() == 0


@pytest.mark.parametrize("registers", [True, False])
def test_small_disk_hits_use_registered_memory_and_the_doctor_says_so(tmp_path, registers):
    node = start(tmp_path, **device_keys(tmp_path), **{"disk.register": registers})
    try:
        until("the device is ready", lambda: device.is_recovered(node), 60)
        for number in range(OBJECTS):
            assert rest(request(node, number, "127.0.0.1")) == body(number)
        wire, chance, bodies = Wire(node.endpoint), random.Random(1), [body(number) for number in range(OBJECTS)]
        for _ in range(400):
            number, at = chance.randrange(OBJECTS), chance.randrange(OBJECT_BYTES - 5000)
            question = Question("GET", f"/lake/{number}").with_headers(("Range", f"bytes={at}-{at + 4095}"))
            assert wire.ask(question).body == bodies[number][at : at + 4096]
        wire.close()
        assert metric(node, "nilas_disk_hits_total") > 0
        if registers and node.stats()["io_paths"]["registered_read"]["shards"]["locked_memory"]:
            pytest.skip(f"{resource.getrlimit(resource.RLIMIT_MEMLOCK)[0]} bytes of locked memory are in use")
        assert (operations(node, "registered_read") > 0) == registers
        report = nilas("doctor", "--config", tmp_path / "nilas.toml", status=None).stdout
        (line,) = [line for line in report.splitlines() if " registration " in line]
        assert ("reads so far" if registers else "set disk.register = true") in line
    finally:
        assert node.stop() == 0
