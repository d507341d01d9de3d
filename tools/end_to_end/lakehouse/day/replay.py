"""Repeats a trace on a real node, without engines, and counts the bytes that the node requests from the origin.

The origin's files hold zeros, and a footer with the recorded layout. Reads come one after another. So that the counts do
not depend on the machine's speed, the node gets a hint after each commit, and the next read waits for its warming.
"""

import contextlib
import os
import pathlib
import socket
import tempfile
from collections.abc import Callable, Mapping
from typing import Any

from .. import handmade, tables, watch
from ..client import Client, presigned
from ..endpoint import Endpoint
from ..large_node.origin import BUCKET, Content, Origin
from ..node import Node
from ..recorder import ANSWER_SECONDS_MAX
from ..scripted_catalog import ScriptedCatalog
from . import footer, plan, sides
from .measures import Cost
from .trace import Kind, Read, Step, Trace

# By the place of a column in a file. The first is the field by which `handmade` partitions a table.
FIELD_IDS = range(2, 3 + len(plan.COLUMNS))
# Fixed, so that the counts do not depend on how the kernel tunes it.
RECEIVE_BUFFER_BYTES = 256 << 10
# As on the real day. An origin without latency outruns the device, which then misses writes.
DEVICE_LATENCY_SECONDS = 0.03


def measure(
    trace: Trace,
    side: str,
    eviction: str | None,
    settings: Mapping[str, Any] | None = None,
    *,
    after_step: Callable[[Step, Node], None] | None = None,
    starts_full: bool = True,
) -> list[Cost]:
    with tempfile.TemporaryDirectory(prefix="nilas-day-") as name, contextlib.ExitStack() as stack:
        origin, catalog, folder = Origin(), stack.enter_context(ScriptedCatalog()), pathlib.Path(name)
        stack.callback(origin.stop)
        origin.latency_seconds = DEVICE_LATENCY_SECONDS if side == sides.DEVICE else 0
        lake = _Lake(trace, origin, catalog)
        for step in trace.steps:
            if step.kind == Kind.LOAD:
                lake.commit(step)
        watched = {"name": "lake", "url": catalog.url, "poll_interval": "1h", "hint_secret": watch.HINT_SECRET}
        settings = sides.node_settings(side, folder, trace.cache_bytes, eviction) | dict(settings or {})
        cache = sides.Nilas(origin.endpoint, folder, settings, watched)
        stack.callback(cache.node.stop)
        cache.follow_commit(lake.metadata_locations)
        reader = stack.enter_context(contextlib.closing(_Reader(cache.endpoint)))
        costs, counted_bytes = [], 0
        for before, step in zip([trace.steps[0], *trace.steps], trace.steps, strict=False):
            if starts_full and step.kind.is_counted and not before.kind.is_counted:
                cache.check_full()
            earlier = {read.file: len(origin.requested[lake.paths[read.file]]) for read in step.reads}
            for read in step.reads:
                reader.take(lake.paths[read.file], read, trace.files[read.file].length)
            if step.added and step.kind != Kind.LOAD:
                lake.commit(step, cache.endpoint if step.kind == Kind.UPLOAD else None)
                cache.follow_commit(lake.metadata_locations)
            cache.settle()
            total_bytes = origin.requested_bytes(list(origin.requested))
            fetched = {file: origin.requested[lake.paths[file]][count:] for file, count in earlier.items()}
            costs.append(Cost(total_bytes - counted_bytes, missed_bytes=sum(_overlap(it, fetched[it.file]) for it in step.reads)))
            counted_bytes = total_bytes
            if after_step:
                after_step(step, cache.node)
        return costs


def _overlap(read: Read, parts: list[range]) -> int:
    return sum(len(range(max(part.start, read.start), min(part.stop, read.start + read.taken_bytes))) for part in parts)


class _WideTable(handmade.Table):
    def _metadata(self) -> dict[str, Any]:
        metadata = super()._metadata()
        for number, name in zip(FIELD_IDS[1:], plan.COLUMNS, strict=True):
            metadata["schemas"][0]["fields"].append({"id": number, "name": name, "required": False, "type": "long"})
        return metadata | {"last-column-id": FIELD_IDS[-1]}


class _Lake:
    def __init__(self, trace: Trace, origin: Origin, catalog: ScriptedCatalog) -> None:
        self._files, self._origin, self._catalog = trace.files, origin, catalog
        self._tables = {
            name: _WideTable(origin.endpoint, f"s3://{BUCKET}/{name}", is_partitioned=True)
            for name in {file.table for file in trace.files}
        }
        self.paths = [f"/{BUCKET}/{file.table}/data/{number:05}.parquet" for number, file in enumerate(trace.files)]
        self.metadata_locations: dict[str, str] = {}

    def commit(self, step: Step, upload_endpoint: Endpoint | None = None) -> None:
        for number in step.added:
            self._write(number, upload_endpoint)
        name = self._files[step.added[0]].table
        added, removed = ([self._entry(number) for number in numbers] for numbers in (step.added, step.removed))
        table = self._tables[name]
        # A manifest lists either data files or delete files.
        groups = [[it for it in added if it.content == content] for content in sorted({it.content for it in added})]
        self.metadata_locations[name] = table.commit(*groups, removed=removed, operation=plan.OPERATIONS[step.kind])
        self._catalog.put_table(tables.NAMESPACE, name, table.metadata_location, table.metadata)

    def _write(self, number: int, upload_endpoint: Endpoint | None) -> None:
        file, path = self._files[number], self.paths[number]
        tail = footer.encode(file, FIELD_IDS)
        if upload_endpoint:
            with contextlib.closing(Client(upload_endpoint)) as client:
                response = client.ask("PUT", path, body=tail.rjust(file.length, b"\0"))
            assert response.status == 200, response
        else:
            # A sparse file.
            self._origin.objects[path] = Content(os.memfd_create("object"), file.length)
            os.pwrite(self._origin.objects[path].descriptor, tail, file.footer_start)

    def _entry(self, number: int) -> handmade.File:
        file = self._files[number]
        # A trace has no row counts. With equal ones, a compaction adds no rows, or the node would take it for an overwrite.
        location, content = f"s3:/{self.paths[number]}", handmade.POSITION_DELETES if file.is_deletes else handmade.DATA
        return handmade.File(location, file.length, plan.GROUP_ROWS, content=content, partition=str(file.partition))


class _Reader:
    """Keeps its connection, unless it stops before the end of a response. The kernel discards the bodies."""

    def __init__(self, endpoint: Endpoint) -> None:
        self._endpoint, self._buffer = endpoint, bytearray(RECEIVE_BUFFER_BYTES)
        self._socket: socket.socket | None = None

    def take(self, path: str, read: Read, file_bytes: int) -> None:
        link = self._socket = self._socket or self._connect()
        target, last = presigned(self._endpoint, "GET", path), read.end - 1 if read.end else ""
        link.sendall(f"GET {target} HTTP/1.1\r\nHost: {self._endpoint.host}\r\nRange: bytes={read.start}-{last}\r\n\r\n".encode())
        # The node sends a head in one piece.
        head, separator, _ = link.recv(4096, socket.MSG_PEEK).partition(b"\r\n\r\n")
        assert separator and head.startswith(b"HTTP/1.1 206"), f"{path}, {read}: {head!r}"
        left = len(head) + len(separator) + read.taken_bytes
        while left:
            received = link.recv_into(self._buffer, min(left, len(self._buffer)), socket.MSG_TRUNC)
            assert received, f"{path}, {read}: the response ended early"
            left -= received
        if read.start + read.taken_bytes < (read.end or file_bytes):
            self.close()

    def close(self) -> None:
        if self._socket:
            self._socket.close()
        self._socket = None

    def _connect(self) -> socket.socket:
        link = socket.socket()
        link.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER_BYTES)
        link.settimeout(ANSWER_SECONDS_MAX)
        link.connect(("127.0.0.1", self._endpoint.port))
        return link
