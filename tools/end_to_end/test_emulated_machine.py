"""The node on Linux 6.1 and 6.12 with an NVMe drive, a network card and two NUMA nodes, all emulated by QEMU.

Zero-copy sends and polled reads need that hardware. The clients run on the host, so their responses pass through the card.

Counters must show zero-copy sends, and registered and polled reads. Every byte must be right under eviction, with stalled
clients, without root, and after a kill of the machine.
"""

import concurrent.futures
import contextlib
import hashlib
import http.client
import random
import re
import socket
import ssl
import struct
import time

import pytest

from lakehouse import device, guest_packages
from lakehouse.client import Client, presigned, put, target, until
from lakehouse.device import OBJECT_BYTES
from lakehouse.guest import RAW_DRIVE, USER, XFS_FOLDER, Guest
from lakehouse.guest_node import WAIT_SECONDS_MAX, GuestNode, Options
from lakehouse.node import NO_PREFETCH, SERVER
from lakehouse.process import free_ports
from lakehouse.version import KIB, MIB, content

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("needs_node"), pytest.mark.timeout(1800)]

KEYS = {
    **device.LEAST,
    **NO_PREFETCH,
    # With less, a shard has too few leases for zero-copy sends.
    "cache.data_bytes": "64MiB",
    "disk.data_bytes": "112MiB",
    # With these two, one scan replaces what is in memory and on the device.
    "cache.eviction": "lru",
    "disk.admission": "always",
    "cache.immutable_globs": ["**"],
}
# Sets of objects, by number. COLD and WARM together overflow the memory, but fit the device. SCAN overflows the device too.
COLD, WARM, SCAN, KEPT = range(3), range(3, 20), range(20, 48), range(48, 52)
SMALL_TARGET, SMALL_BODY = target("emulated/small"), content(99, MIB)
PATHS = ("send_zc", "send_zc_copied", "splice", "registered_read", "polled_read")
PAGE = 4 * KIB
SMALL_READS = 100
DRIVES = {"raw": RAW_DRIVE, "xfs": XFS_FOLDER}


def key(number):
    return f"emulated/part-{number}.bin"


def body(number):
    return content(number, OBJECT_BYTES)


@pytest.fixture(scope="module")
def objects(origin):
    for number in range(KEPT.stop):
        put(origin, key(number), body(number))
    put(origin, "emulated/small", SMALL_BODY)


@pytest.fixture(scope="module", params=guest_packages.KERNELS)
def guest(request, proxy, objects, tmp_path_factory):
    folder = tmp_path_factory.mktemp("guest")
    with Guest(request.param, folder, [SERVER], free_ports(2), [proxy.endpoint.port]) as guest:
        assert guest.run("uname -r").startswith(f"{request.param}.")
        yield guest


@pytest.fixture()
def start(guest, proxy):
    """Starts nodes, the first of them on empty drives."""

    def start(drive, keys=None, **options):
        guest.run(f"chown {USER} {RAW_DRIVE} {XFS_FOLDER}")
        # The kernel would otherwise soon drop the data of a closed socket whose client has stalled.
        guest.run("sysctl -w net.ipv4.tcp_orphan_retries=100")
        return GuestNode(guest, proxy.endpoint, KEYS | {"disk.path": DRIVES[drive]} | (keys or {}), Options(**options))

    # A test that failed has left its node running.
    guest.run(f"while killall -q -KILL {SERVER.name}; do sleep 0.1; done")
    guest.run(f"dd if=/dev/zero of={RAW_DRIVE} bs=1M count=1 conv=fsync; rm -f {XFS_FOLDER}/*")
    log_start = len(guest.console())
    yield start
    print(guest.console()[log_start:])


class StalledReader:
    """A client that reads the response headers and leaves the body unread in its socket."""

    def __init__(self, node, number, first=0, length=OBJECT_BYTES, closes=False, is_first=False):
        self.name, self._expected = f"{length} bytes at {first} of {key(number)}", body(number)[first : first + length]
        self._socket = socket.socket()
        self._socket.settimeout(WAIT_SECONDS_MAX)
        # Small buffers on the host keep the response in the guest's socket. QEMU's send buffer follows the segment size.
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 16 * KIB)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1460)
        self._socket.connect(("127.0.0.1", node.endpoint.port))
        if context := node.endpoint.tls_context():
            self._socket = context.wrap_socket(self._socket, server_hostname="127.0.0.1")
        # The node copies until one zero-copy send on the connection has been released, so a short response comes first.
        assert_same(self._request(node, number, 0, 64 * KIB, closes=False).read(), body(number)[: 64 * KIB], self.name)
        if is_first:
            # That release has then been seen, and the node has leases to spare, so the response is not copied.
            settled_counts(node)
            until_no_memory_is_leased(node)
        self._response = self._request(node, number, first, length, closes)

    def _request(self, node, number, first, length, closes):
        lines = [f"GET {presigned(node.endpoint, 'GET', target(key(number)))} HTTP/1.1", f"Host: {node.endpoint.host}"]
        lines += [f"Range: bytes={first}-{first + length - 1}", f"Connection: {'close' if closes else 'keep-alive'}"]
        self._socket.sendall("\r\n".join([*lines, "", ""]).encode())
        response = http.client.HTTPResponse(self._socket)
        response.begin()
        assert response.status == 206, self.name
        return response

    def finish(self, may_be_cut=False):
        received = bytearray()
        # Other TLS errors are failures: changed memory shows as a record that does not authenticate.
        with contextlib.suppress(ConnectionResetError, ssl.SSLEOFError):
            while chunk := self._response.read1(MIB):
                received += chunk
        self._close()
        assert_same(received, self._expected[: len(received)] if may_be_cut else self._expected, self.name)

    def abort(self, after_bytes=0):
        """Reads some more, and resets the connection."""
        assert_same(self._response.read(after_bytes), self._expected[:after_bytes], self.name)
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self._close()

    def _close(self):
        self._response.close()
        self._socket.close()


def assert_same(received, expected, name):
    """Pytest would take minutes to compare megabytes."""
    if received != expected:
        offset = next((at for at, (one, other) in enumerate(zip(received, expected)) if one != other), None)
        pytest.fail(f"{name}: received {len(received)} of {len(expected)} bytes; first wrong byte: {offset}")


def read(node, numbers):
    with contextlib.closing(Client(node.endpoint, WAIT_SECONDS_MAX)) as client:
        for number in numbers:
            response = client.get(target(key(number)))
            assert response.status == 200, response.body
            assert_same(response.body, body(number), key(number))


def read_ranges(node, numbers, count, length):
    rng = random.Random(length)
    with contextlib.closing(Client(node.endpoint, WAIT_SECONDS_MAX)) as client:
        for _ in range(count):
            number, first = rng.choice(numbers), rng.randrange(OBJECT_BYTES - length)
            response = client.get(target(key(number)), first, first + length - 1)
            assert_same(response.body, body(number)[first : first + length], f"{key(number)} at {first}")


def read_over_loopback(node):
    """Reads an object inside the guest, often enough for it to be spliced."""
    url = node.endpoint.url + presigned(node.endpoint, "GET", SMALL_TARGET)
    digests = node.guest.run(f"for _ in $(seq 20); do wget -q -O - '{url}' | md5sum; done")
    assert digests.split() == [hashlib.md5(SMALL_BODY).hexdigest(), "-"] * 20


def settled_counts(node):
    """The operations by path and the bytes by source, once they have stopped changing."""

    def counts():
        stats = node.stats()
        paths = {path: int(node.metric("nilas_io_path_operations_total", path=path)) for path in PATHS}
        sent = {f"sent_from_{tier}": stats["clients"]["sent_bytes"][tier] for tier in ("data", "disk", "origin")}
        return paths | sent | {"written": stats["disk"]["written_bytes"]}

    seen = None
    while seen != (seen := counts()):
        time.sleep(device.SETTLE_SECONDS)
    return seen


class Meter:
    def __init__(self, node):
        self._node, self._counts = node, settled_counts(node)

    def growth(self, step):
        """What has been counted since the previous step."""
        before, self._counts = self._counts, settled_counts(self._node)
        growth = {name: count - before[name] for name, count in self._counts.items()}
        print(f"{step}: {growth}")
        return growth


def drive_interrupts(guest):
    lines = re.findall(r"^ *\d+: +(\d+) +(\d+) .*nvme", guest.run("grep nvme /proc/interrupts"), re.MULTILINE)
    assert lines
    return sum(int(count) for line in lines for count in line)


def processor_share(node):
    """The share of a core that the node uses during one second, which has 100 ticks."""
    lines = node.guest.run(f"cat /proc/{node.pid}/stat; sleep 1; cat /proc/{node.pid}/stat").splitlines()
    before, after = (sum(map(int, line.split()[13:15])) for line in lines)
    return (after - before) / 100


def sockets_with_unsent_data(node):
    rows = [line.split() for line in node.guest.run("cat /proc/net/tcp").splitlines()[1:]]
    queues = [int(row[4].partition(":")[0], 16) for row in rows if row[1].endswith(f":{node.endpoint.port:04X}")]
    return sum(queued >= 16 * KIB for queued in queues)


def fill(node):
    """Leaves COLD only on the device, and the end of WARM in a full memory."""
    read(node, COLD)
    device.until_nothing_is_written(node)
    read(node, WARM)


def measure_paths(node):
    """After `fill`: the counts of memory hits, small disk hits and large disk hits."""
    meter = Meter(node)
    read(node, WARM[-2:])
    memory = meter.growth("memory hits")
    assert memory["sent_from_data"] == 2 * OBJECT_BYTES

    interrupts = drive_interrupts(node.guest)
    read_ranges(node, COLD, SMALL_READS, PAGE)
    interrupts = drive_interrupts(node.guest) - interrupts
    small = meter.growth(f"small disk hits, with {interrupts} interrupts") | {"interrupts": interrupts}
    assert small["sent_from_disk"] > SMALL_READS * PAGE / 2

    read_ranges(node, COLD, 10, 100_001)
    read(node, COLD[:1])
    large = meter.growth("large disk hits")
    assert large["sent_from_disk"] > OBJECT_BYTES / 2
    return memory, small, large


def assert_paths_are_taken(node):
    memory, small, large = measure_paths(node)
    for path in ("send_zc", "registered_read", "polled_read"):
        assert node.metric("nilas_io_path_shards", path=path, state="on") == 2, path
    assert memory["send_zc"] > 0 and large["send_zc"] > 0
    # The second read of a sector moves it to memory, and needs no registered buffer.
    assert small["registered_read"] > SMALL_READS / 4
    assert small["polled_read"] > SMALL_READS / 2 and large["polled_read"] > 0
    # The kernel's own evidence: a poll queue raises no interrupts.
    assert small["interrupts"] < SMALL_READS / 4
    until("the node stops polling", lambda: processor_share(node) < 0.3, WAIT_SECONDS_MAX)


def stall_readers(node, memory_hit, disk_hit):
    # The host takes 400 to 800 KiB. If the rest fits into the socket, the node is done long before the kernel is.
    return [
        StalledReader(node, memory_hit, MIB + 1001, 1000 * KIB, is_first=True),
        StalledReader(node, memory_hit, 2 * MIB + 77, 700 * KIB, closes=True),
        StalledReader(node, disk_hit, 2 * MIB + 77, 700 * KIB, closes=True),
        StalledReader(node, disk_hit, MIB + 1001, 1000 * KIB),
    ]


def abort_readers(node):
    rng = random.Random(1)
    for _ in range(24):
        StalledReader(node, rng.choice([*COLD, *WARM]), closes=rng.random() < 0.5).abort(rng.randrange(300 * KIB))


def evict_under_stalled_and_aborting_readers(node, is_memory_limited=False):
    """After `fill`. Under a limit on locked memory, the first stalled readers use up what zero-copy sends may hold."""
    meter = Meter(node)
    # The short responses come first, since the node copies once long ones have leased much memory.
    readers = stall_readers(node, WARM[-1], COLD[-1])
    abandoned = [StalledReader(node, number) for number in (WARM[-2], COLD[-2])]
    readers += [StalledReader(node, number) for number in (WARM[-3], COLD[-1], SCAN[-1])]
    before = node.stats()
    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        work = [pool.submit(read, node, SCAN[half::2]) for half in range(2)]
        work += [pool.submit(abort_readers, node), pool.submit(read_ranges, node, WARM, SMALL_READS, PAGE + 1)]
        for each in work:
            each.result()
    after = node.stats()
    # In blocks of 1 MiB: more than the memory holds.
    assert after["cache"]["evictions"]["data"] - before["cache"]["evictions"]["data"] > 64
    assert after["disk"]["evictions"] > before["disk"]["evictions"]
    meter.growth("eviction")
    assert sockets_with_unsent_data(node) >= len(readers)
    # A zero-copy send is counted at its release, so this shows that the kernel held memory throughout the eviction.
    # With TLS, the abandoned readers have such sends. Without, the node may have copied to them for lack of leases. But the
    # first reader's response is one send from an idle node, and more than the host takes, so it is still held.
    for reader in abandoned:
        reader.abort()
    if not node.endpoint.tls_context():
        readers.pop(0).finish()
    assert meter.growth("ends of stalled readers")["send_zc"] > 0 or is_memory_limited
    for reader in readers:
        reader.finish()


def until_no_memory_is_leased(node):
    def is_released():
        return not any(shard["resources"]["leased_bytes"]["used"] for shard in node.stats()["shards"])

    until("all leases have ended", is_released, WAIT_SECONDS_MAX)


def assert_no_device_faults(node, allowed=()):
    """A failed or wrong read of the device is repeated at the origin, so no client would notice it."""
    assert not {kind: count for kind, count in device.faults(node).items() if count and kind not in allowed}


def assert_stops_in_good_order(node, allowed_faults=()):
    until_no_memory_is_leased(node)
    assert_no_device_faults(node, allowed_faults)
    assert node.stats()["failures"]["internal"] == 0
    assert node.stop() == 0


def assert_shards_are_on_both_numa_nodes(node):
    threads = f"/proc/{node.pid}/task/*"
    cores = node.guest.run(f"grep -l nilas-shard- {threads}/comm | sed s/comm/status/ | xargs grep -h Cpus_allowed_list")
    places = node.guest.run("cat /sys/devices/system/node/node[01]/cpulist")
    assert sorted(re.findall(r":\s+(\S+)", cores)) == places.split() == ["0", "1"]


def kill_while_writing(node):
    """Kills the machine while the node sends to a stalled client and writes to its device, and boots it again."""
    readers = [StalledReader(node, KEPT[0])]
    written = node.stats()["disk"]["written_bytes"]
    readers += [StalledReader(node, number) for number in WARM[:6]]
    until("the node writes", lambda: node.stats()["disk"]["written_bytes"] > written, WAIT_SECONDS_MAX)
    node.guest.kill()
    node.guest.boot()
    for reader in readers:
        reader.finish(may_be_cut=True)


@pytest.mark.parametrize(("drive", "has_tls"), [("raw", False), ("xfs", True)], ids=["raw-http", "xfs-https"])
def test_every_byte_is_right_under_eviction_and_after_a_kill_of_the_machine(start, proxy, drive, has_tls):
    node = start(drive, has_tls=has_tls)
    assert_shards_are_on_both_numa_nodes(node)
    fill(node)
    assert_paths_are_taken(node)
    evict_under_stalled_and_aborting_readers(node)
    until_no_memory_is_leased(node)
    assert_no_device_faults(node)
    read(node, KEPT)
    device.until_nothing_is_written(node)
    # The first write to a preallocated page of XFS survives only once XFS has written its log, as it does every 30 s.
    node.guest.run("sync")
    kill_while_writing(node)

    # The other protocol, so that each drive is read with both.
    node = start(drive, has_tls=not has_tls)
    meter, mark = Meter(node), proxy.mark()
    read(node, KEPT)
    recovered = meter.growth("after the kill")
    assert not device.bodies(proxy, mark)
    assert recovered["polled_read"] > 0 and recovered["send_zc"] > 0
    # What was being written at the kill, and the oldest data on the device, whose place it took. Some records may be torn.
    read(node, [*WARM[:6], *SCAN[:12]])
    assert_stops_in_good_order(node, allowed_faults=("damaged", "damaged_segments"))


def test_everything_works_without_root_and_with_8_mib_of_locked_memory(start):
    node = start("raw", is_root=False)
    process = node.guest.run(f"cat /proc/{node.pid}/status /proc/{node.pid}/limits")
    assert re.search(r"CapEff:\s+0+\n", process) and re.search(rf"Max locked memory +{8 * MIB} +{8 * MIB} ", process)
    fill(node)
    assert_paths_are_taken(node)
    evict_under_stalled_and_aborting_readers(node, is_memory_limited=True)
    assert_stops_in_good_order(node)


def test_a_client_that_times_out_gets_no_wrong_byte_and_keeps_no_memory(start):
    node = start("xfs", {"limits.send_idle_timeout": "5s"})
    read(node, COLD)
    readers = [StalledReader(node, number) for number in COLD]
    until("the node gives up", lambda: node.stats()["failures"]["client_timeout"] >= len(readers), WAIT_SECONDS_MAX)
    until_no_memory_is_leased(node)
    read(node, [*WARM, *KEPT])
    for reader in readers:
        reader.finish(may_be_cut=True)
    assert settled_counts(node)["send_zc"] > 0
    assert_stops_in_good_order(node)


def test_a_client_on_loopback_gets_spliced_responses(start):
    node = start("raw")
    read_over_loopback(node)
    counts = settled_counts(node)
    assert counts["splice"] > 0 and counts["send_zc"] == 0
    assert_stops_in_good_order(node)


def test_the_settings_turn_the_paths_off(start):
    node = start("raw", {"server.zero_copy": False, "disk.register": False, "disk.poll": False})
    fill(node)
    _, small, _ = measure_paths(node)
    read_over_loopback(node)
    counts = settled_counts(node)
    assert not any(counts[path] for path in PATHS), counts
    assert small["interrupts"] > SMALL_READS / 2
    assert node.metric("nilas_io_path_shards", state="on") == 0
    assert_stops_in_good_order(node)
