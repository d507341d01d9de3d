"""The origin behind one kind of link, and the ways to reach it: through a node, directly, and through nginx."""

import contextlib
import dataclasses
import getpass
import itertools
import pathlib
import sys
import tempfile
import time

from .. import pki, programs
from ..endpoint import Endpoint
from ..node import Node
from ..process import Child, accepts, free_ports
from . import origin
from .client import Client
from .content import KIB

NILAS, DIRECT, NGINX, BASELINE = "nilas", "direct", "nginx", "baseline"
LATENCY_MS = 30
# A node's own requests follow a client's within a few round trips.
QUIET_SECONDS = 0.3
NGINX_SETTINGS = """
daemon off; user {user}; worker_processes {workers}; pid {folder}/pid; error_log stderr;
events {{ worker_connections 1024; }}
http {{
    access_log off; sendfile on; tcp_nodelay on; keepalive_requests 1000000; keepalive_timeout 1h; open_file_cache max=1000;
    client_body_temp_path {folder}/temporary; proxy_temp_path {folder}/temporary; fastcgi_temp_path {folder}/temporary;
    uwsgi_temp_path {folder}/temporary; scgi_temp_path {folder}/temporary;
    client_max_body_size 0; client_body_buffer_size 256k; proxy_request_buffering off; proxy_http_version 1.1;
    proxy_buffers 32 16k; proxy_busy_buffers_size 128k; ssl_protocols TLSv1.3; proxy_ssl_protocols TLSv1.3; {certificate}
    proxy_cache_path {folder}/slices keys_zone=slices:16m max_size=1g inactive=1d use_temp_path=off;
    upstream origin {{ server {origin}; keepalive 64; keepalive_requests 1000000; keepalive_timeout 1h; }}
    server {{
        listen {listen};
        location / {{ proxy_pass {scheme}://origin; proxy_set_header Connection ""; }}
        location ~ [.]parquet$ {{
            proxy_pass {scheme}://origin; proxy_set_header Connection ""; slice 1m; proxy_set_header Range $slice_range;
            proxy_cache slices; proxy_cache_key $uri$slice_range; proxy_cache_valid 200 206 1d;
            proxy_no_cache $args; proxy_cache_bypass $args;
        }}
    }}
}}
"""


@dataclasses.dataclass(frozen=True)
class Link:
    """With TLS, both the client's connections and those to the origin have it."""

    has_tls: bool = False
    # Of each connection to the origin; 0 for no limit.
    bytes_per_second: int = 0


S3_BYTES_PER_SECOND = 90_000_000
LINKS = {
    "30ms": Link(),
    "30ms-tls": Link(has_tls=True),
    "90mbps": Link(bytes_per_second=S3_BYTES_PER_SECOND),
    "90mbps-tls": Link(has_tls=True, bytes_per_second=S3_BYTES_PER_SECOND),
}


class Testbed(contextlib.ExitStack):
    def __init__(self, link: Link, shards: int) -> None:
        super().__init__()
        self._shards, self._numbers = shards, itertools.count()
        self._folder = pathlib.Path(self.enter_context(tempfile.TemporaryDirectory(prefix="nilas-operations-")))
        self._tls: dict[str, str] = {}
        self._authority = None
        if link.has_tls:
            authority = pki.Certificate(is_ca=True)
            self._tls = pki.Certificate(authority).install(self._folder)
            self._authority = pki.write(self._folder / "authority.pem", authority.pem)
        ports = free_ports(4)
        self.origins = {
            side: Endpoint(port, "origin-access", "origin-secret", self._authority)
            for side, port in zip([NILAS, DIRECT, NGINX, BASELINE], ports, strict=True)
        }
        command = [sys.executable, "-m", origin.__name__, *ports, f"--latency-ms={LATENCY_MS}", f"--bytes-per-second={link.bytes_per_second}"]
        command += ["--tls", *self._tls.values()] if self._tls else []
        self.enter_context(Child("the origin", command, self._folder / "origin.log", ready=lambda: accepts(ports[-1])))

    def start_node(self, binary: pathlib.Path, side: str = NILAS) -> Node:
        """With default settings. The caller may stop it early."""
        keys = self._tls | ({"origin.ca_bundle": self._authority} if self._tls else {})
        folder = self._folder / f"node-{next(self._numbers)}"
        node = Node(self.origins[side], folder, keys, self._shards, ca_bundle=self._authority, server=binary)
        self.callback(node.stop)
        return node

    def start_nginx(self) -> Endpoint:
        """A slice cache for objects, which relays all other requests."""
        endpoint, settings = Endpoint(free_ports(1)[0], "any", "any", self._authority), self._folder / "nginx.conf"
        settings.write_text(
            NGINX_SETTINGS.format(
                user=getpass.getuser(),
                workers=self._shards,
                folder=self._folder,
                certificate="ssl_certificate {}; ssl_certificate_key {};".format(*self._tls.values()) if self._tls else "",
                origin=self.origins[NGINX].host,
                listen=endpoint.host + (" ssl" if self._tls else ""),
                scheme="https" if self._tls else "http",
            )
        )
        command = [programs.debian("nginx", "nginx-light"), "-e", "stderr", "-c", settings]
        self.enter_context(Child("nginx", command, self._folder / "nginx.log", ready=lambda: accepts(endpoint.port)))
        return endpoint

    def client(self, endpoint: Endpoint) -> Client:
        return self.enter_context(contextlib.closing(Client(endpoint)))

    def origin_requests(self) -> int:
        """The total of the nodes' requests, once they have stopped."""
        with contextlib.closing(Client(self.origins[NILAS], KIB)) as client:
            before = None
            while (count := int(client.ask("GET", origin.COUNT_PATH))) != before:
                before = count
                time.sleep(QUIET_SECONDS)
        return count
