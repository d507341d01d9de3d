"""Times sequential transfers of a device beside those of plain objects, with a slow origin."""

import concurrent.futures
import contextlib
import pathlib
import random
import secrets
import time
import urllib.request
from collections.abc import Iterator

from .block import command, fio
from .cluster import origin_bytes, wait_until
from .nbd import WRITE, Connection
from .node import Node
from .query_speed.report import Report
from .query_speed.rounds import Case, measure
from .query_speed.sides import Timed
from .recorder import Recorder
from .seaweed import OBJECT_BUCKET
from .version import KIB, MIB

LATENCY_MS = 30
READ_BYTES = 128 * KIB
WRITES_IN_FLIGHT = 8
# The defaults of boto3 and of the AWS CLI.
PART_BYTES, PARTS_IN_FLIGHT = 8 * MIB, 10
OBJECT = {"Bucket": OBJECT_BUCKET, "Key": "image"}


class Transfers:
    """Each transfer returns its time and the bytes that it has moved. The reads use what the last writes have left."""

    def __init__(self, nilas: Node, nbd_port: int, origin: Recorder, image: pathlib.Path, size: int) -> None:
        self.nilas, self.nbd_port, self.origin, self.image, self.size = nilas, nbd_port, origin, image, size
        self.written: str | None = None
        self.part = random.randbytes(PART_BYTES)
        with image.open("wb") as file:
            file.writelines(self.part[: size - offset] for offset in range(0, size, PART_BYTES))

    def write_device(self) -> Timed:
        """Ends with a snapshot, so that the bucket holds every byte, as after an upload."""
        if self.written:
            command(self.nilas, "block/delete", device=self.written)
        self.written = device = secrets.token_hex(8)
        command(self.nilas, "block/create", device=device, size_bytes=self.size)
        pieces = [self.part[offset : offset + MIB] for offset in range(0, PART_BYTES, MIB)]
        # Not with fio: the node would go on uploading, untimed, while fio exits.
        with Connection(self.nbd_port, device) as disk:
            start, writes = time.perf_counter(), self.size // MIB
            for number in range(writes + WRITES_IN_FLIGHT):
                if number >= WRITES_IN_FLIGHT:
                    disk.reply()
                if number < writes:
                    disk.submit(WRITE, number * MIB, MIB, pieces[number % len(pieces)])
            command(self.nilas, "block/snapshot", device=device, snapshot="written")
            return time.perf_counter() - start, [(writes * MIB,)]

    def upload(self) -> Timed:
        s3 = self.origin.endpoint.boto3()
        start = time.perf_counter()
        s3.upload_file(str(self.image), **OBJECT)
        return time.perf_counter() - start, [(s3.head_object(**OBJECT)["ContentLength"],)]

    def put_without_digests(self) -> Timed:
        """The origin's own limit: the client reads no file and hashes nothing."""
        s3, offsets = self.origin.endpoint.boto3(signature_version="s3v4"), range(0, self.size, PART_BYTES)
        urls = [s3.generate_presigned_url("put_object", OBJECT | {"Key": f"part-{offset}"}) for offset in offsets]

        def put(url: str, offset: int) -> int:
            body = self.part[: self.size - offset]
            urllib.request.urlopen(urllib.request.Request(url, body, {"Content-Type": "application/octet-stream"}, method="PUT")).close()
            return len(body)

        start = time.perf_counter()
        with concurrent.futures.ThreadPoolExecutor(PARTS_IN_FLIGHT) as pool:
            sent = sum(pool.map(put, urls, offsets))
        return time.perf_counter() - start, [(sent,)]

    def read_device(self) -> Timed:
        """Reads a new clone, because an open device remembers its packs in spite of a purge."""
        device = secrets.token_hex(8)
        command(self.nilas, "block/clone", device=device, source=f"{self.written}@written")
        with self.cold(), Connection(self.nbd_port, device):
            job = fio(self.nbd_port, device, f"--size={self.size} --rw=read --bs={READ_BYTES} --iodepth=1")
        return job["job_runtime"] / 1000, [(job["read"]["io_bytes"],)]

    def get(self) -> Timed:
        url = self.nilas.endpoint.boto3(signature_version="s3v4").generate_presigned_url("get_object", OBJECT)
        buffer = bytearray(MIB)
        with self.cold():
            start = time.perf_counter()
            with urllib.request.urlopen(url) as response:
                received = sum(iter(lambda: response.readinto(buffer), 0))
            return time.perf_counter() - start, [(received,)]

    @contextlib.contextmanager
    def cold(self) -> Iterator[None]:
        """Empties the cache, and checks that the origin then sends every byte."""
        command(self.nilas, "purge", bucket=OBJECT_BUCKET, prefix="")
        mark = self.origin.mark()
        yield
        wait_until(lambda: origin_bytes(self.origin, mark) >= self.size, lambda: "the read was not cold")

    def measure(self, report: Report, rounds: int) -> None:
        writes = {"device": self.write_device, "upload": self.upload, "bare-puts": self.put_without_digests}
        reads = {"device": self.read_device, "get": self.get}
        for name, runs, aims in [("write-to-bucket", writes, {"upload": 1.25}), ("cold-read", reads, {"get": 1.5})]:
            times = measure(name, {name: Case(runs)}, rounds)
            report.add_times(name, times, aims)
            for side in runs:
                report.add(f"{name}/{side}-mib-per-s", self.size / MIB / times.median(side))
