"""Measures a block device beside nbdkit's file plugin on the same disk, and beside plain objects at a slow origin. Each target is a ratio."""

import argparse
import contextlib
import dataclasses
import functools
import pathlib
import re
import tempfile
import time

from . import node
from .block import command, fio, program, run
from .block_transfer import LATENCY_MS, Transfers
from .cluster import wait_until
from .endpoint import Endpoint
from .nbd import Connection
from .process import Child, accepts, free_ports
from .query_speed.report import Report, add_output_flags, machine_facts
from .query_speed.rounds import Case, measure
from .query_speed.sides import Timed
from .recorder import REPOSITORY, Recorder
from .seaweed import OBJECT_BUCKET, Seaweed
from .version import MIB
from .wave.run import build_recorder

DEVICE = "disk"
DIRTY_BYTES = 256 * MIB


@dataclasses.dataclass(frozen=True)
class Workload:
    """fio's options, the bytes that it moves for each byte of the device, and the least share of nbdkit's rate."""

    options: str
    share: float
    aim: float


# In this order, so that the reads find the device as the sequential writes left it.
WORKLOADS = {
    "sequential-write": Workload("--rw=write --bs=1M --iodepth=8", 1, 0.5),
    "read-depth-1": Workload("--rw=randread --bs=4k --iodepth=1", 1 / 8, 0.8),
    "read-depth-32": Workload("--rw=randread --bs=4k --iodepth=32", 1 / 2, 0.8),
    "write-flush": Workload("--rw=randwrite --bs=4k --iodepth=1 --fsync=1", 1 / 128, 0.8),
}


@dataclasses.dataclass
class Servers:
    """The node, and the NBD port of each side."""

    nilas: node.Node
    ports: dict[str, int]
    size: int

    def fio(self, side: str, options: str, share: float) -> Timed:
        """Times a job and a final flush. Its result is the number of bytes moved, which must be equal on both sides."""
        # Otherwise the node's uploads would slow the next job down.
        wait_until(lambda: self.nilas.stats()["block"]["dirty_bytes"] == 0, self.nilas.text)
        with Connection(self.ports[side], DEVICE) as flusher:
            result = fio(self.ports[side], DEVICE, f"--size={self.size} --io_size={int(self.size * share)} {options}")
            start = time.perf_counter()
            flusher.flush()
            flush_seconds = time.perf_counter() - start
        return result["job_runtime"] / 1000 + flush_seconds, [(result["read"]["io_bytes"], result["write"]["io_bytes"])]

    def memory(self, field: str) -> int:
        status = pathlib.Path(f"/proc/{self.nilas.pid}/status").read_text()
        return int(re.findall(rf"{field}:\s+(\d+) kB", status)[0]) << 10


def start_origin(stack: contextlib.ExitStack) -> tuple[Endpoint, pathlib.Path]:
    """SeaweedFS, and a temporary folder."""
    folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="nilas-block-speed-")))
    seaweed = Seaweed(folder / "seaweed")
    stack.callback(seaweed.stop)
    return seaweed.endpoint, folder


def node_keys(folder: pathlib.Path, size: int, nbd_port: int) -> dict[str, object]:
    return {
        "cache.data_bytes": f"{size // MIB * 3 // 2 + 64}MiB",
        "write_back.path": folder / "store",
        "write_back.bytes": f"{max(256, min(size // MIB * 4, 4096))}MiB",
        "write_back.layout": f"{OBJECT_BUCKET}/layout",
        "block.location": f"s3://{OBJECT_BUCKET}/devices",
        "block.listen": f"127.0.0.1:{nbd_port}",
        "block.dirty_bytes": f"{DIRTY_BYTES // MIB}MiB",
        "block.delete_delay": "5s",
    }


def start(stack: contextlib.ExitStack, size: int, shards: int, more_keys: dict[str, str]) -> Servers:
    (origin, folder), ports = start_origin(stack), dict(zip(["nilas", "nbdkit"], free_ports(2), strict=True))
    nilas = node.Node(origin, folder / "node", node_keys(folder, size, ports["nilas"]) | more_keys, shards=shards)
    stack.callback(nilas.stop)
    command(nilas, "block/create", device=DEVICE, size_bytes=size)
    with (folder / "image").open("wb") as image:
        image.truncate(size)
    nbdkit = [program("nbdkit"), "--foreground", "--ipaddr=127.0.0.1", f"--port={ports['nbdkit']}", "file", folder / "image"]
    stack.enter_context(Child("nbdkit", nbdkit, folder / "nbdkit.log", ready=lambda: accepts(ports["nbdkit"])))
    return Servers(nilas, ports, size)


def start_transfers(stack: contextlib.ExitStack, size: int, shards: int) -> Transfers:
    build_recorder()
    (origin, folder), [port] = start_origin(stack), free_ports(1)
    slow = Recorder(origin, folder, LATENCY_MS)
    stack.callback(slow.stop)
    nilas = node.Node(slow.endpoint, folder / "node", node_keys(folder, size, port), shards=shards)
    stack.callback(nilas.stop)
    return Transfers(nilas, port, slow, folder / "image", size)


def measure_memory(servers: Servers, report: Report) -> None:
    idle = servers.memory("VmRSS")
    servers.fio("nilas", WORKLOADS["sequential-write"].options, 1)
    grown = servers.memory("VmHWM") - idle
    report.add("memory/peak-mib", grown / MIB)
    report.add("memory/peak-vs-limit", grown / (DIRTY_BYTES + servers.size / 2000), 1)


def measure_times(servers: Servers, report: Report, rounds: int) -> None:
    for name, workload in WORKLOADS.items():
        runs = {side: functools.partial(servers.fio, side, workload.options, workload.share) for side in servers.ports}
        if name == "read-depth-1":
            for side in servers.ports:
                servers.fio(side, "--rw=read --bs=1M --iodepth=8", 1)
        times = measure(name, {name: Case(runs)}, rounds)
        report.add_times(name, times, {"nbdkit": 1 / workload.aim})
        for side in servers.ports:
            report.add(f"{name}/{side}-mib-per-s", servers.size * workload.share / MIB / times.median(side))


def main() -> None:
    parser = argparse.ArgumentParser(prog="cargo perf block", description=__doc__)
    add = parser.add_argument
    add("--size-mib", type=int, choices=range(16, 1 << 20), metavar="N", default=1024, help="of the device (default: %(default)s)")
    add("--rounds", type=int, choices=range(1, 100), metavar="N", default=3, help="default: %(default)s")
    add("--shards", type=int, choices=range(1, 65), metavar="N", default=1, help="default: %(default)s")
    add("--only", choices=["nbdkit", "objects"], help="run one of the two comparisons")
    add("--server-binary", type=pathlib.Path, default=REPOSITORY / "target/release/nilas-server")
    add_output_flags(parser)
    arguments = parser.parse_args()
    node.SERVER = arguments.server_binary.absolute()
    versions = {name: run(name, "--version").stdout.strip() for name in ("nbdkit", "fio")}
    report = Report(machine_facts() | versions | {name: getattr(arguments, name) for name in ("size_mib", "shards", "rounds")})
    size, shards = arguments.size_mib * MIB, arguments.shards
    if arguments.only != "objects":
        with contextlib.ExitStack() as stack:
            # Uploaded packs would otherwise enter the cache, which has a budget of its own.
            measure_memory(start(stack, size, shards, {"cache.write_allocate": "off"}), report)
        with contextlib.ExitStack() as stack:
            measure_times(start(stack, size, shards, {}), report, arguments.rounds)
    if arguments.only != "nbdkit":
        with contextlib.ExitStack() as stack:
            start_transfers(stack, size, shards).measure(report, arguments.rounds)
    report.finish("block", arguments)


if __name__ == "__main__":
    main()
