"""The ways of reading: directly, with each engine's own cache, through nginx's slice cache, and through a node."""

import contextlib
import dataclasses
import getpass
import os
import pathlib
from collections.abc import Mapping, Sequence
from typing import Any

from .. import device, programs, watch
from ..client import until
from ..endpoint import Endpoint
from ..large_node.testbed import MIB, metric
from ..node import Node
from ..process import Child, accepts, free_ports

DIRECT, OWN, NGINX, MEMORY, DEVICE, IDENTITIES = "direct", "own", "nginx", "memory", "device", "identities"
CACHES = (OWN, NGINX, MEMORY, DEVICE, IDENTITIES)
# The sides that have targets. `IDENTITIES` is `MEMORY` with an origin identity for each engine.
NODES = (MEMORY, DEVICE)
# A node has this memory for metadata and footers beside its data, so the other caches get it on top.
METADATA_BYTES = 16 * MIB
# A device keeps two segments free, and nginx evicts below its limit.
FULL_SHARE_MIN = 0.8
NGINX_EXCESS_MAX = 1.1
WAIT_SECONDS_MAX = 300
ENGINE_SECRET = "engine-secret-4b2e"
# Java's SDK signs the Range header, which slicing changes, so nginx reads anonymously.
NGINX_SETTINGS = """
daemon off; user {user}; worker_processes 1; pid {folder}/pid; error_log stderr;
events {{ worker_connections 1024; }}
http {{
    access_log off; sendfile on; tcp_nodelay on; keepalive_requests 1000000; keepalive_timeout 1h;
    client_body_temp_path {folder}/temporary; proxy_temp_path {folder}/temporary; fastcgi_temp_path {folder}/temporary;
    uwsgi_temp_path {folder}/temporary; scgi_temp_path {folder}/temporary;
    proxy_cache_path {folder}/slices keys_zone=slices:16m max_size={bytes} inactive=1d use_temp_path=off manager_files=10000;
    upstream origin {{ server {origin}; keepalive 64; keepalive_requests 1000000; keepalive_timeout 1h; }}
    server {{
        listen {listen};
        location / {{
            slice 1m; proxy_pass http://origin; proxy_http_version 1.1; proxy_buffers 32 16k; proxy_busy_buffers_size 128k;
            proxy_set_header Connection ""; proxy_set_header Authorization ""; proxy_set_header Range $slice_range;
            proxy_cache slices; proxy_cache_key $uri$slice_range; proxy_cache_valid 200 206 1d;
            proxy_ignore_headers Cache-Control Expires Vary;
        }}
    }}
}}
"""


class Side:
    """Requests go straight to the origin. The shared caches derive from it."""

    def __init__(self, origin: Endpoint) -> None:
        self.endpoint = origin

    def endpoint_of(self, engine: str) -> Endpoint:
        return self.endpoint

    def settle(self) -> None:
        """Waits for the work that the cache does after a query."""

    def check_full(self) -> None:
        """Fails unless the cache is full."""


class SliceCache(Side):
    def __init__(self, origin: Endpoint, folder: pathlib.Path, cache_bytes: int, stack: contextlib.ExitStack) -> None:
        super().__init__(origin)
        self.endpoint = dataclasses.replace(origin, port=free_ports(1)[0])
        self._slices, self._bytes_max = folder / "slices", cache_bytes + METADATA_BYTES
        places = {"folder": folder, "origin": origin.host, "listen": self.endpoint.host}
        folder.mkdir(parents=True, exist_ok=True)
        (folder / "nginx.conf").write_text(NGINX_SETTINGS.format(**places, user=getpass.getuser(), bytes=self._bytes_max))
        command = [programs.debian("nginx", "nginx-light"), "-e", "stderr", "-c", folder / "nginx.conf"]
        stack.enter_context(Child("nginx", command, folder / "nginx.log", ready=lambda: accepts(self.endpoint.port)))

    def settle(self) -> None:
        # nginx evicts only every ten seconds. In so short a day it would hardly have a limit, unless the day waits.
        until("nginx shrinks its cache", lambda: self._held_bytes() <= NGINX_EXCESS_MAX * self._bytes_max, WAIT_SECONDS_MAX)

    def check_full(self) -> None:
        assert self._held_bytes() >= FULL_SHARE_MIN * self._bytes_max, "nginx's cache is not full"

    def _held_bytes(self) -> int:
        held = 0
        for entry in os.scandir(self._slices):
            with contextlib.suppress(FileNotFoundError):
                held += entry.stat().st_size
        return held


class Nilas(Side):
    """A node with one shard. Apart from `settings`, it has the defaults.

    The engines in `identities` read with the key that `origin_identity` gives them, and all others as the node.
    """

    def __init__(
        self,
        origin: Endpoint,
        folder: pathlib.Path,
        settings: Mapping[str, Any],
        catalog: Mapping[str, Any],
        identities: Sequence[str] = (),
    ) -> None:
        secrets = {"secret_key": ENGINE_SECRET, "origin_secret_key": ENGINE_SECRET}
        clients = [{"access_key": engine, "origin_access_key": f"origin-{engine}", **secrets} for engine in identities]
        self.node = Node(origin, folder, settings, shards=1, clients=clients, catalogs=[catalog])
        self.endpoint, self._identities = self.node.endpoint, identities
        self._has_device = "disk.path" in settings
        if self._has_device:
            until("the device is ready", lambda: device.is_recovered(self.node), WAIT_SECONDS_MAX)

    def endpoint_of(self, engine: str) -> Endpoint:
        return Endpoint(self.endpoint.port, engine, ENGINE_SECRET) if engine in self._identities else self.endpoint

    def follow_commit(self, metadata_locations: Mapping[str, str]) -> None:
        """For a replay: gives the node a hint, and waits for its warming."""
        for table in metadata_locations:
            watch.hint_at(self.node, table)
        watch.wait_until_warm(self.node, metadata_locations)
        watch.wait_for_jobs(self.node, WAIT_SECONDS_MAX)

    def check_full(self) -> None:
        label = '{resource="disk_data",shard="0"}' if self._has_device else '{resource="data",shard="0"}'
        used, ceiling = (metric(self.node, f"nilas_{name}_bytes{label}") for name in ("used", "ceiling"))
        assert used >= FULL_SHARE_MIN * ceiling, f"the node's cache is not full: {used:.0f} of {ceiling:.0f} bytes"


def origin_identity(engine: str) -> dict[str, Any]:
    """An engine's key, as SeaweedFS's configuration has it."""
    return {"name": engine, "credentials": [{"accessKey": f"origin-{engine}", "secretKey": ENGINE_SECRET}], "actions": ["Read"]}


def node_settings(side: str, folder: pathlib.Path, cache_bytes: int, eviction: str | None) -> dict[str, Any]:
    """With a device, that has the cache's size. The memory in front of it has a quarter; nginx has the page cache."""
    settings: dict[str, Any] = {"cache.data_bytes": f"{cache_bytes}B", "cache.metadata_bytes": f"{METADATA_BYTES}B"}
    # The engines use all cores, and only an unpinned shard can move away from them, as nginx's worker can.
    settings["server.pin"] = False
    if side == DEVICE:
        settings |= {"cache.data_bytes": f"{cache_bytes // 4}B", "disk.path": folder, "disk.data_bytes": f"{cache_bytes}B"}
        settings |= {"disk.metadata_bytes": "32MiB", "disk.mapping_bytes": "16MiB"}
    return settings | ({"cache.eviction": eviction} if eviction else {})
