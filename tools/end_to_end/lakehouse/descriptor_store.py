"""A stand-in for the file descriptor store of systemd, as `sd_notify(3)` and `sd_listen_fds(3)` describe it.

A node is started through `launcher`, a script that fetches the stored sockets and then executes the server.
"""

import array
import os
import pathlib
import re
import secrets
import socket
import sys
import threading
from typing import Self

from .deployment import DEPLOY
from .node import SERVER

UNIT = (DEPLOY / "systemd" / "nilas.service").read_text()
# What one message can carry.
DESCRIPTORS_MAX = 253
# It asks through the notification socket, so that all messages of the previous process have taken effect.
LAUNCHER = """#!{python} -IS
import fcntl, os, socket, sys

with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as own:
    own.bind("")
    own.sendto(b"LIST", {address!r})
    names, received, _, _ = socket.recv_fds(own, 65536, {descriptors_max})
moved = [fcntl.fcntl(it, fcntl.F_DUPFD_CLOEXEC, 4 + len(received)) for it in received]
for it in received:
    os.close(it)
for number, it in enumerate(moved, 3):
    os.dup2(it, number)
if moved:
    os.environ.update(LISTEN_PID=str(os.getpid()), LISTEN_FDS=str(len(moved)), LISTEN_FDNAMES=names.decode())
os.execve({server!r}, [{server!r}, *sys.argv[1:]], os.environ | {environment!r})
"""


def unit_values(key: str) -> list[str]:
    return re.findall(rf"^{key}=(.*)$", UNIT, re.MULTILINE)


class DescriptorStore:
    """Has the limit and the variables of the node's unit. Leaving it closes the sockets, as `systemctl stop` does."""

    def __init__(self, folder: pathlib.Path) -> None:
        self._stored: list[tuple[str, int]] = []
        self._stored_max = int(*unit_values("FileDescriptorStoreMax"))
        name = f"nilas-test-notify-{secrets.token_hex(8)}"
        self._address = "\0" + name
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._socket.bind(self._address)
        environment = dict(it.split("=") for it in unit_values("Environment")) | {"NOTIFY_SOCKET": "@" + name}
        self.launcher = folder / "launcher"
        fields = {"python": sys.executable, "address": self._address, "descriptors_max": DESCRIPTORS_MAX}
        self.launcher.write_text(LAUNCHER.format(server=str(SERVER), environment=environment, **fields))
        self.launcher.chmod(0o755)
        self._thread = threading.Thread(target=self._serve, daemon=True)
        self._thread.start()

    def stored_count(self) -> int:
        """The number of stored sockets, once all earlier messages have taken effect."""
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as own:
            own.bind("")
            own.sendto(b"COUNT", self._address)
            return int(own.recv(100))

    def _serve(self) -> None:
        while True:
            message, descriptors, _, sender = socket.recv_fds(self._socket, 4096, DESCRIPTORS_MAX)
            fields = dict(line.partition("=")[::2] for line in message.decode().splitlines())
            if "END" in fields:
                return
            if "COUNT" in fields:
                self._socket.sendto(str(len(self._stored)).encode(), sender)
            elif "LIST" in fields:
                rights = (socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", [it for _, it in self._stored]))
                self._socket.sendmsg([":".join(name for name, _ in self._stored).encode()], [rights], 0, sender)
            elif fields.get("FDSTOREREMOVE") == "1":
                self._remove(fields["FDNAME"])
            for descriptor in descriptors:
                if fields.get("FDSTORE") == "1" and len(self._stored) < self._stored_max:
                    self._stored.insert(0, (fields.get("FDNAME", "stored"), descriptor))
                else:
                    os.close(descriptor)

    def _remove(self, name: str) -> None:
        for entry in [it for it in self._stored if it[0] == name]:
            self._stored.remove(entry)
            os.close(entry[1])

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._socket.sendto(b"END", self._address)
        self._thread.join()
        self._socket.close()
        for _name, descriptor in self._stored:
            os.close(descriptor)
