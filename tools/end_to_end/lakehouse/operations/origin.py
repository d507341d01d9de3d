"""An S3 origin with a delay before each response, and optionally with TLS and a rate for each connection.

It runs as its own process, so that it shares no interpreter lock with the client. Each side has its own port, on which
`GET /requests` returns the number of that side's requests. It checks no signature.
"""

import argparse
import contextlib
import functools
import hashlib
import http
import http.client
import socket
import socketserver
import ssl
import threading
import time
import urllib.parse

from .content import BUCKET, KIB, TABLE, length_of, pieces

COUNT_PATH = "/requests"
PIECE_BYTES = 256 * KIB
MODIFIED = "Wed, 01 Jan 2025 00:00:00 GMT"
MODIFIED_XML = "<LastModified>2025-01-01T00:00:00.000Z</LastModified>"


class Listener(socketserver.ThreadingTCPServer):
    daemon_threads = True
    allow_reuse_address = True
    request_queue_size = 4096

    def __init__(self, port: int, arguments: argparse.Namespace) -> None:
        super().__init__(("127.0.0.1", port), Connection)
        self.latency_seconds: float = arguments.latency_ms / 1000
        self.bytes_per_second: int = arguments.bytes_per_second
        self.requests, self.lock = 0, threading.Lock()
        self.tls: ssl.SSLContext | None = None
        if arguments.tls:
            self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            self.tls.load_cert_chain(*arguments.tls)


class Connection(socketserver.BaseRequestHandler):
    server: Listener

    def handle(self) -> None:
        self.request.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        # A cache closes the connections of reads that it no longer needs.
        with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
            if self.server.tls:
                self.request = stack.enter_context(self.server.tls.wrap_socket(self.request, server_side=True))
            self._input = stack.enter_context(self.request.makefile("rb"))
            while line := self._input.readline():
                method, target, _ = line.decode().split()
                self._serve(method, urllib.parse.urlsplit(target), http.client.parse_headers(self._input))

    def _serve(self, method: str, target: urllib.parse.SplitResult, headers: http.client.HTTPMessage) -> None:
        if target.path == COUNT_PATH:
            self._respond(200, body=str(self.server.requests).encode())
            return
        with self.server.lock:
            self.server.requests += 1
        self._receive(headers)
        time.sleep(self.server.latency_seconds)
        query = dict(urllib.parse.parse_qsl(target.query, keep_blank_values=True))
        if method in ("GET", "HEAD") and not query and target.path.startswith(f"/{BUCKET}/{TABLE}"):
            self._read(method, target.path, headers)
        elif method == "DELETE":
            self._respond(204)
        elif method == "PUT" and "x-amz-copy-source" not in headers:
            self._respond(200, f"etag: {etag(target.path + query.get('partNumber', ''))}\r\n")
        elif method == "HEAD":
            self._respond(200)
        else:
            self._respond(200, "content-type: application/xml\r\n", document(method, target.path, query).encode())

    def _receive(self, headers: http.client.HTTPMessage) -> None:
        if "expect" in headers:
            self.request.sendall(b"HTTP/1.1 100 Continue\r\n\r\n")
        began, length = time.monotonic(), int(headers.get("content-length", 0))
        for start in range(0, length, PIECE_BYTES):
            self._pace(began, start + len(self._input.read(min(PIECE_BYTES, length - start))))

    def _read(self, method: str, path: str, headers: http.client.HTTPMessage) -> None:
        length, lines = length_of(path), f"etag: {etag(path)}\r\nlast-modified: {MODIFIED}\r\naccept-ranges: bytes\r\n"
        if length is None:
            self._respond(404, body=b"<Error><Code>NoSuchKey</Code></Error>" if method == "GET" else b"")
            return
        if headers.get("if-none-match") == etag(path):
            self._respond(304, lines)
            return
        status, part = 200, range(length)
        if "range" in headers:
            first, last = headers["range"].removeprefix("bytes=").split("-")
            status, part = 206, part[int(first) : int(last) + 1 if last else None] if first else part[-int(last) :]
            if not part:
                self._respond(416)
                return
            lines += f"content-range: bytes {part.start}-{part.stop - 1}/{length}\r\n"
        self.request.sendall(head(status, lines, len(part)))
        began, sent_bytes = time.monotonic(), 0
        for piece in pieces(part, PIECE_BYTES) if method == "GET" else ():
            sent_bytes += len(piece)
            self._pace(began, sent_bytes)
            self.request.sendall(piece)

    def _pace(self, began: float, moved_bytes: int) -> None:
        if self.server.bytes_per_second:
            time.sleep(max(0, began + moved_bytes / self.server.bytes_per_second - time.monotonic()))

    def _respond(self, status: int, lines: str = "", body: bytes = b"") -> None:
        self.request.sendall(head(status, lines, len(body)) + body)


def head(status: int, lines: str, length: int) -> bytes:
    return f"HTTP/1.1 {status} {http.HTTPStatus(status).phrase}\r\ncontent-length: {length}\r\n{lines}\r\n".encode()


def etag(path: str) -> str:
    return f'"{hashlib.md5(path.encode()).hexdigest()}"'


def document(method: str, path: str, query: dict[str, str]) -> str:
    """The response to any request that has one in XML."""
    if "list-type" in query:
        return listing(query.get("prefix", ""), int(query.get("max-keys", 1000)))
    if method == "PUT":
        root = "CopyPartResult" if "uploadId" in query else "CopyObjectResult"
        return f"<{root}><ETag>{etag(path + query.get('partNumber', ''))}</ETag>{MODIFIED_XML}</{root}>"
    if method == "POST" and "uploads" in query:
        return "<InitiateMultipartUploadResult><UploadId>upload</UploadId></InitiateMultipartUploadResult>"
    if method == "POST" and "uploadId" in query:
        return f"<CompleteMultipartUploadResult><ETag>{etag(path)}</ETag></CompleteMultipartUploadResult>"
    roots = {"delete": "DeleteResult", "uploadId": "ListPartsResult", "uploads": "ListMultipartUploadsResult", "tagging": "Tagging"}
    root = next((root for name, root in roots.items() if name in query), "ListAllMyBucketsResult")
    return f"<{root}></{root}>"


@functools.cache
def listing(prefix: str, count: int) -> str:
    """A metadata folder has one file, by which a node recognises the table. Any other folder is full."""
    names = ["00001-a.metadata.json"] if prefix.endswith("/metadata/") else [f"{number:036}.parquet" for number in range(count)]
    contents = (f"<Contents><Key>{prefix}{name}</Key>{MODIFIED_XML}<ETag>{etag(name)}</ETag><Size>1</Size></Contents>" for name in names)
    return f"<ListBucketResult><IsTruncated>false</IsTruncated>{''.join(contents)}</ListBucketResult>"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ports", type=int, nargs="+")
    parser.add_argument("--latency-ms", type=int, required=True)
    parser.add_argument("--bytes-per-second", type=int, required=True, help="0 for no limit")
    parser.add_argument("--tls", nargs=2, metavar=("CERTIFICATE", "KEY"))
    arguments = parser.parse_args()
    for listener in [Listener(port, arguments) for port in arguments.ports]:
        threading.Thread(target=listener.serve_forever).start()


if __name__ == "__main__":
    main()
