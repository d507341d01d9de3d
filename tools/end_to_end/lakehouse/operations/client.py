"""A client that adds up the time of its requests. It signs before the clock starts, and checks bytes after it has stopped."""

import http.client
import socket
import time

from ..endpoint import Endpoint
from ..wire import UNSIGNED, Question, Wire
from .content import MIB, pieces

# A longer response overwrites its start, and only the last part is checked.
BUFFER_BYTES = 32 * MIB
TIMEOUT_SECONDS = 30
# The bytes that count as one more request.
PART_BYTES = 8 * MIB


class Client:
    """One connection, which is opened by the first request that needs it, and within that request's time."""

    def __init__(self, endpoint: Endpoint, buffer_bytes: int = BUFFER_BYTES) -> None:
        self._port, self._tls, self._wire = endpoint.port, endpoint.tls_context(), Wire(endpoint)
        self._socket: socket.socket | None = None
        self._buffer = bytearray(buffer_bytes)
        self.seconds = 0.0
        self.requests = 0
        self.object_bytes = 0

    def close(self) -> None:
        if self._socket:
            self._socket.close()
            self._socket = None

    def ask(self, method: str, target: str, status: int = 200, headers: dict[str, str] | None = None, body: bytes = b"") -> bytes:
        """Returns the response's document."""
        _, length = self._exchange(method, target, status, headers or {}, [memoryview(body)])
        return bytes(self._buffer[:length])

    def put(self, target: str, part: range) -> str:
        """Returns the ETag."""
        self.object_bytes += len(part)
        return self._exchange("PUT", target, 200, {}, list(pieces(part)))[0].headers["etag"]

    def get(self, path: str, part: range, range_header: str | None = None) -> None:
        headers = {"Range": f"bytes={range_header}"} if range_header else {}
        _, length = self._exchange("GET", path, 206 if range_header else 200, headers, [])
        assert length == len(part), f"{path} has {length} bytes instead of {len(part)}"
        self.object_bytes += length
        position = 0
        for piece in pieces(part[(length - 1) // len(self._buffer) * len(self._buffer) :]):
            assert self._buffer.startswith(piece, position), f"{path} has wrong bytes"
            position += len(piece)

    def _exchange(
        self, method: str, target: str, status: int, headers: dict[str, str], body: list[memoryview]
    ) -> tuple[http.client.HTTPResponse, int]:
        path, _, query = target.partition("?")
        if method in ("PUT", "POST"):
            headers = headers | {"Content-Length": str(sum(map(len, body)))}
        head = self._wire.bytes_of(Question(method, path, query, tuple(headers.items()), payload=UNSIGNED))
        began = time.perf_counter()
        connection = self._socket or self._connect()
        for piece in filter(len, [head, *body]):
            connection.sendall(piece)
        with http.client.HTTPResponse(connection, method=method) as response:
            response.begin()
            length = 0
            while count := response.readinto(memoryview(self._buffer)[length % len(self._buffer) :]):
                length += count
        self.seconds += time.perf_counter() - began
        self.requests += 1
        assert response.status == status, f"{method} {target}: {response.status} {bytes(self._buffer[: min(length, 500)])!r}"
        if response.will_close:
            self.close()
        return response, length

    def _connect(self) -> socket.socket:
        connection = socket.create_connection(("127.0.0.1", self._port), TIMEOUT_SECONDS)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._socket = self._tls.wrap_socket(connection, server_hostname="127.0.0.1") if self._tls else connection
        return self._socket
