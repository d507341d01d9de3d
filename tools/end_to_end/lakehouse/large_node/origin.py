"""An S3 origin that delays its responses and notes which bytes were requested. Bodies are sent by `sendfile`."""

import collections
import contextlib
import dataclasses
import hashlib
import os
import socketserver
import threading
import time
import urllib.parse
from collections.abc import Iterable

from ..endpoint import Endpoint

BUCKET = "perf"
# Uploads under this path are counted, but not stored.
DISCARDED = f"/{BUCKET}/discarded/"
MODIFIED_FIRST = 1_700_000_000


@dataclasses.dataclass(frozen=True)
class Content:
    descriptor: int
    size_bytes: int


class Origin(socketserver.ThreadingTCPServer):
    """Objects are named by their path, `/bucket/key`. A read waits for `responding`, and then for `latency_seconds`."""

    daemon_threads = True
    request_queue_size = 4096

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Connection)
        self.endpoint = Endpoint(self.server_address[1], "origin-access", "origin-secret")
        self.objects: dict[str, Content] = {}
        self.latency_seconds = 0.0
        self.responding = threading.Event()
        self.responding.set()
        # The range of each GET that gets a body, from the moment that it arrives.
        self.requested: dict[str, list[range]] = collections.defaultdict(list)
        self.discarded_sizes: list[int] = []
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def add(self, paths: Iterable[str], body: bytes) -> None:
        """All these objects share one copy of the body."""
        content = Content(os.memfd_create("object"), len(body))
        assert os.write(content.descriptor, body) == len(body)
        self.objects.update(dict.fromkeys(paths, content))

    def requested_bytes(self, paths: Iterable[str]) -> int:
        return sum(len(part) for path in paths for part in self.requested[path])

    def was_requested(self, path: str, wanted: range) -> bool:
        """Whether the GETs so far cover every byte of `wanted`."""
        position = wanted.start
        for part in sorted(self.requested[path], key=lambda part: part.start):
            if position in part:
                position = part.stop
        return position >= wanted.stop

    def stop(self) -> None:
        self.responding.set()
        self.shutdown()
        self.server_close()
        for content in set(self.objects.values()):
            os.close(content.descriptor)


class Connection(socketserver.StreamRequestHandler):
    server: Origin
    disable_nagle_algorithm = True

    def handle(self) -> None:
        # A node closes the connections of reads that it no longer needs.
        with contextlib.suppress(OSError):
            while line := self.rfile.readline():
                method, target, _ = line.decode().split()
                path, _, query = target.partition("?")
                path, headers = urllib.parse.unquote(path), self._headers()
                if method == "PUT":
                    self._put(path, headers)
                elif path in self.server.objects and headers.get("if-none-match") == f'"{etag(path)}"':
                    self._wait()
                    self._respond("304 Not Modified", 0, object_headers(path))
                elif path in self.server.objects:
                    self._read(method, path, headers.get("range"))
                elif "list-type" in query:
                    self._list(dict(urllib.parse.parse_qsl(query)))
                else:
                    self._respond("404 Not Found", 0)

    def _headers(self) -> dict[str, str]:
        headers = {}
        while line := self.rfile.readline().strip():
            name, _, value = line.decode().partition(":")
            headers[name.lower()] = value.strip()
        return headers

    def _put(self, path: str, headers: dict[str, str]) -> None:
        if "expect" in headers:
            self.connection.sendall(b"HTTP/1.1 100 Continue\r\n\r\n")
        body = self.rfile.read(int(headers["content-length"]))
        if path.startswith(DISCARDED):
            self.server.discarded_sizes.append(len(body))
        else:
            self.server.add([path], body)
        self._respond("200 OK", 0, f'etag: "{etag(path)}"\r\n')

    def _read(self, method: str, path: str, range_header: str | None) -> None:
        content = self.server.objects[path]
        status, part, headers = "200 OK", range(content.size_bytes), object_headers(path)
        if range_header:
            first, last = range_header.removeprefix("bytes=").split("-")
            part = part[int(first) : int(last) + 1 if last else None] if first else part[-int(last) :]
            status = "206 Partial Content"
            headers += f"content-range: bytes {part.start}-{part.stop - 1}/{content.size_bytes}\r\n"
        if method == "GET":
            self.server.requested[path].append(part)
        self._wait()
        self._respond(status, len(part), headers)
        while part and method == "GET":
            sent_bytes = os.sendfile(self.connection.fileno(), content.descriptor, part.start, len(part))
            if not sent_bytes:
                raise ConnectionAbortedError("the origin has stopped")
            part = part[sent_bytes:]

    def _list(self, query: dict[str, str]) -> None:
        body = "<ListBucketResult><IsTruncated>false</IsTruncated>"
        for path, content in sorted(self.server.objects.items()):
            key = path.removeprefix(f"/{BUCKET}/")
            if key.startswith(query.get("prefix", "")) and key > query.get("start-after", ""):
                body += f'<Contents><Key>{key}</Key><Size>{content.size_bytes}</Size><ETag>"{etag(path)}"</ETag>'
                body += f"<LastModified>{time.strftime('%Y-%m-%dT%H:%M:%S.000Z', modified(path))}</LastModified></Contents>"
        body += "</ListBucketResult>"
        self._wait()
        self._respond("200 OK", len(body))
        self.connection.sendall(body.encode())

    def _wait(self) -> None:
        self.server.responding.wait()
        if self.server.latency_seconds:
            time.sleep(self.server.latency_seconds)

    def _respond(self, status: str, length: int, headers: str = "") -> None:
        self.connection.sendall(f"HTTP/1.1 {status}\r\ncontent-length: {length}\r\n{headers}\r\n".encode())


def etag(path: str) -> str:
    return hashlib.md5(path.encode()).hexdigest()


def modified(path: str) -> time.struct_time:
    return time.gmtime(MODIFIED_FIRST + int(etag(path)[:6], 16))


def object_headers(path: str) -> str:
    """Those that S3 sends. Each object has its own ETag and date, so mappings can share no more than real ones."""
    return (
        f'etag: "{etag(path)}"\r\nlast-modified: {time.strftime("%a, %d %b %Y %H:%M:%S GMT", modified(path))}\r\n'
        "accept-ranges: bytes\r\ncontent-type: application/octet-stream\r\nx-amz-server-side-encryption: AES256\r\n"
    )
