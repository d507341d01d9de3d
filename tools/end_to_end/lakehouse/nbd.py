"""A minimal NBD client with simple replies. Unlike libnbd, it can also send what the protocol forbids."""

import itertools
import socket
import struct
from typing import Self

READ, WRITE, DISC, FLUSH, TRIM, WRITE_ZEROES = 0, 1, 2, 3, 4, 6
FUA = 1
OPT_EXPORT_NAME, OPT_LIST, OPT_STARTTLS, OPT_GO = 1, 3, 5, 7
REP_ACK, REP_INFO = 1, 3
ERR_UNSUP, ERR_POLICY, ERR_INVALID, ERR_TLS_REQD, ERR_UNKNOWN = (2**31 + number for number in (1, 2, 3, 5, 6))
REQUEST_MAGIC, REPLY_MAGIC = 0x25609513, 0x67446698
RESPONSE_SECONDS_MAX = 120


class Refused(Exception):
    """An error reply to an option. Its text is the server's message."""

    def __init__(self, kind: int, message: str) -> None:
        super().__init__(message)
        self.kind = kind


class Failed(Exception):
    """An error reply to a request."""

    def __init__(self, errno: int) -> None:
        super().__init__(f"NBD error {errno}")
        self.errno = errno


class Connection:
    """One connection to a loopback port; still negotiating if there is no `export`. A closed one raises ConnectionError."""

    def __init__(self, port: int, export: str | None = None, source: str = "127.0.0.1") -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), RESPONSE_SECONDS_MAX, (source, 0))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.size = 0
        self._cookies = itertools.count(1)
        self._read_lengths: dict[int, int] = {}
        self._is_open = False
        try:
            assert self.receive(18) == b"NBDMAGICIHAVEOPT\0\3"
            self.socket.sendall(struct.pack(">I", 3))
            if export is not None:
                self.go(export)
        except BaseException:
            self.socket.close()
            raise

    def receive(self, length: int) -> bytes:
        data = bytearray()
        while len(data) < length:
            if not (more := self.socket.recv(min(length - len(data), 1 << 20))):
                raise ConnectionError("the server closed the connection")
            data += more
        return bytes(data)

    def option(self, number: int, data: bytes = b"") -> list[bytes]:
        """The data of the replies before the final acknowledgement."""
        self.socket.sendall(b"IHAVEOPT" + struct.pack(">II", number, len(data)) + data)
        replies: list[bytes] = []
        while True:
            _, _, kind, length = struct.unpack(">QIII", self.receive(20))
            reply = self.receive(length)
            if kind == REP_ACK:
                return replies
            if kind >= 2**31:
                raise Refused(kind, reply.decode())
            replies.append(reply)

    def go(self, export: str) -> None:
        name = export.encode()
        replies = self.option(OPT_GO, struct.pack(">I", len(name)) + name + b"\0\0")
        [self.size] = [int.from_bytes(reply[2:10]) for reply in replies if reply.startswith(b"\0\0")]
        self._is_open = True

    def submit(self, command: int, offset: int = 0, length: int = 0, payload: bytes = b"", flags: int = 0) -> int:
        """Sends a request without waiting for its reply. Returns its cookie."""
        cookie = next(self._cookies)
        self._read_lengths[cookie] = length if command == READ else 0
        self.socket.sendall(struct.pack(">IHHQQI", REQUEST_MAGIC, flags, command, cookie, offset, length) + payload)
        return cookie

    def reply(self) -> tuple[int, bytes]:
        """The cookie and the data of the next reply."""
        magic, errno, cookie = struct.unpack(">IIQ", self.receive(16))
        assert magic == REPLY_MAGIC
        length = self._read_lengths.pop(cookie)
        if errno:
            raise Failed(errno)
        return cookie, self.receive(length)

    def request(self, command: int, offset: int = 0, length: int = 0, payload: bytes = b"", flags: int = 0) -> bytes:
        sent = self.submit(command, offset, length, payload, flags)
        cookie, data = self.reply()
        assert cookie == sent
        return data

    def read(self, offset: int, length: int) -> bytes:
        return self.request(READ, offset, length)

    def write(self, offset: int, data: bytes, fua: bool = False) -> None:
        self.request(WRITE, offset, len(data), data, FUA if fua else 0)

    def trim(self, offset: int, length: int) -> None:
        self.request(TRIM, offset, length)

    def flush(self) -> None:
        self.request(FLUSH)

    def close(self) -> None:
        """Disconnects. Unless replies are outstanding, the server no longer counts this client afterwards."""
        with self.socket:
            if self._is_open and not self._read_lengths:
                self._is_open = False
                try:
                    self.submit(DISC)
                    self.socket.recv(1)
                except ConnectionError:
                    pass

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
