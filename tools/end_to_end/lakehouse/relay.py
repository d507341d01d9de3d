"""A TCP relay that delays or holds what clients send, as a congested or broken network does."""

import contextlib
import queue
import socket
import threading
import time
from typing import Self


class Relay:
    """Passes connections on to a loopback port. What clients send waits for `delay_seconds`, and while `passes` is clear."""

    def __init__(self, target_port: int) -> None:
        self.delay_seconds, self.passes = 0.0, threading.Event()
        self.passes.set()
        self._target_port, self._listener = target_port, socket.create_server(("127.0.0.1", 0))
        self._clients: list[socket.socket] = []
        self.port = self._listener.getsockname()[1]
        threading.Thread(target=self._accept, daemon=True).start()

    def drop_clients(self) -> None:
        """Closes the clients' ends. What they have sent is still delivered."""
        clients, self._clients = self._clients, []
        for client in clients:
            with contextlib.suppress(OSError):
                client.shutdown(socket.SHUT_RDWR)

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                self._clients.append(client)
                threading.Thread(target=self._serve, args=(client,), daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        with contextlib.suppress(OSError), client, socket.create_connection(("127.0.0.1", self._target_port)) as server:
            pending: queue.Queue[tuple[float, bytes]] = queue.Queue()
            threading.Thread(target=self._collect, args=(client, pending), daemon=True).start()
            responses = threading.Thread(target=self._respond, args=(server, client), daemon=True)
            responses.start()
            while (item := pending.get())[1]:
                time.sleep(max(0, item[0] - time.monotonic()))
                self.passes.wait()
                server.sendall(item[1])
            # The server gets a moment to act on the last bytes before it sees the end.
            responses.join(1)
            server.shutdown(socket.SHUT_RDWR)

    def _collect(self, client: socket.socket, pending: queue.Queue[tuple[float, bytes]]) -> None:
        with contextlib.suppress(OSError):
            while data := client.recv(1 << 16):
                pending.put((time.monotonic() + self.delay_seconds, data))
        pending.put((0, b""))

    def _respond(self, server: socket.socket, client: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := server.recv(1 << 16):
                with contextlib.suppress(OSError):
                    client.sendall(data)
            client.shutdown(socket.SHUT_RDWR)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.passes.set()
        self.drop_clients()
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
