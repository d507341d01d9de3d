"""A node in an emulated machine, with one shard on each NUMA node. Its clients and its origin run on the host."""

import dataclasses
import http.client
import json
import re
import urllib.request
from typing import Any

from .client import until
from .endpoint import Endpoint
from .guest import ADDRESS, HOST_ADDRESS, USER, Guest
from .node import NODE_ACCESS_KEY, NODE_SECRET_KEY, SERVER, configuration_text, s3_origin
from .pki import Certificate, write

ADMIN_TOKEN = "admin-token-5d20"
WAIT_SECONDS_MAX = 180
# What systemd and the kernel allow an ordinary user.
ORDINARY_LOCKED_KIB = 8 << 10
# An emulated processor on a busy host can stand still for longer than the defaults allow.
PATIENT = dict.fromkeys(
    [
        "limits.header_timeout",
        "limits.send_idle_timeout",
        "origin.first_byte_timeout",
        "origin.body_idle_timeout",
        "server.drain_timeout",
    ],
    "10m",
)


@dataclasses.dataclass(frozen=True)
class Options:
    has_tls: bool = False
    # Otherwise the node runs as the guest's ordinary user, with `ORDINARY_LOCKED_KIB` of locked memory.
    is_root: bool = True


class GuestNode:
    """Starts the node and waits until it has recovered its devices. `keys` are further settings, as for `Node`.

    The guest needs `SERVER` among its programs, at least two ports, and the origin's port among its host ports.
    """

    def __init__(self, guest: Guest, origin: Endpoint, keys: dict[str, object], options: Options) -> None:
        self.guest = guest
        port, self.admin_port, *_ = guest.ports
        settings = {
            "server.listen": f"0.0.0.0:{port}",
            "server.admin": f"{ADDRESS}:{self.admin_port}",
            "server.admin_token": ADMIN_TOKEN,
            "server.shards": 2,
            "server.numa_nodes": "all",
            "server.ring": "io_uring",
            "server.drain_idle_timeout": "10ms",
            "log.level": "info",
            **PATIENT,
            **s3_origin(origin),
            "origin.endpoint": f"http://{HOST_ADDRESS}:{origin.port}",
        }
        ca_bundle = None
        if options.has_tls:
            authority = Certificate(is_ca=True)
            leaf, ca_bundle = Certificate(authority), write(guest.folder / "ca.pem", authority.pem)
            guest.write("/tmp/chain.pem", leaf.chain.decode())
            guest.write("/tmp/key.pem", leaf.key_pem.decode())
            settings |= {"tls.certificate": "/tmp/chain.pem", "tls.private_key": "/tmp/key.pem"}
            settings |= {"tls.handshake_timeout": "10m"}
        self.endpoint = Endpoint(port, NODE_ACCESS_KEY, NODE_SECRET_KEY, ca_bundle)
        credentials = [{"access_key": NODE_ACCESS_KEY, "secret_key": NODE_SECRET_KEY}]
        guest.write("/tmp/nilas.toml", configuration_text(settings | keys, credentials))

        self._log_start = len(guest.console())
        user, locked_kib = ("root", "unlimited") if options.is_root else (USER, ORDINARY_LOCKED_KIB)
        guest.run(f"""rm -f /tmp/status; ulimit -n 65536; ulimit -l {locked_kib}
            (set +e; su {user} -c 'exec {SERVER.name} /tmp/nilas.toml'; echo $? > /tmp/status) > /dev/console 2>&1 &""")
        until("the node has recovered", self._is_ready, WAIT_SECONDS_MAX)
        self.pid = int(guest.run(f"pidof {SERVER.name}"))

    def text(self) -> str:
        """The console since the node's start: its log, and the kernel's errors."""
        return self.guest.console()[self._log_start :]

    def admin(self, path: str) -> str:
        headers = {"Authorization": f"Bearer {ADMIN_TOKEN}"}
        request = urllib.request.Request(f"http://127.0.0.1:{self.admin_port}{path}", headers=headers)
        with urllib.request.urlopen(request, timeout=WAIT_SECONDS_MAX) as response:
            return response.read().decode()

    def stats(self) -> Any:
        return json.loads(self.admin("/admin/stats"))

    def metric(self, name: str, **labels: str) -> float:
        """The sum of the series that have these labels."""
        series = re.findall(rf"^{name}({{.*}})? (\S+)$", self.admin("/metrics"), re.MULTILINE)
        wanted = [f'{label}="{value}"' for label, value in labels.items()]
        return sum(float(value) for found, value in series if all(label in found for label in wanted))

    def stop(self) -> int:
        """Sends SIGTERM, and returns the exit status."""
        return int(self.guest.run(f"kill {self.pid}; until [ -s /tmp/status ]; do sleep 0.1; done; cat /tmp/status"))

    def _is_ready(self) -> bool:
        # QEMU accepts a connection to a forwarded port even if nothing listens in the guest.
        try:
            return self.stats()["node"]["phase"] == "ready"
        except (OSError, http.client.HTTPException):
            if self.guest.run("[ ! -s /tmp/status ] || cat /tmp/status"):
                raise RuntimeError(f"the node has ended:\n{self.text()[-4000:]}") from None
            return False
