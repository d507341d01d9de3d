"""A cluster behind HAProxy, which spreads TCP connections over the nodes whose /readyz passes."""

import collections
import dataclasses
import pathlib
from typing import Any

from . import programs
from .cluster import Cluster
from .endpoint import Endpoint
from .process import Child, accepts, free_ports

CONFIGURATION = """
global
    maxconn 400
    nbthread 1
listen s3
    bind {address}
    mode tcp
    balance roundrobin
    timeout connect 5s
    timeout client 5m
    timeout server 5m
    timeout check 10s
    option httpchk GET /readyz
    default-server check inter 200ms fall 1 rise 1
"""


class BalancedCluster(Cluster):
    """A formed cluster that can take the place of one `Node`: `endpoint` is the load balancer's."""

    def __init__(self, origin: Endpoint, folder: pathlib.Path, keys: dict | None = None, nodes: int = 3, **options: Any) -> None:
        haproxy = programs.debian("haproxy")
        super().__init__(origin, folder, keys, **options)
        first, *_ = self.form(*(f"node-{number}" for number in range(nodes)))
        self.endpoint = dataclasses.replace(first.endpoint, port=free_ports(1)[0])
        servers = [f"    server {name} {it.endpoint.host} port {it.admin_port}\n" for name, it in self.members.items()]
        (folder / "haproxy.cfg").write_text(CONFIGURATION.format(address=self.endpoint.host) + "".join(servers))
        command = [haproxy, "-db", "-f", folder / "haproxy.cfg"]
        self._balancer = Child("HAProxy", command, folder / "haproxy.log", ready=lambda: accepts(self.endpoint.port))

    def stats(self) -> dict:
        """The part of `Node.stats` that the client matrix reads, summed over the nodes."""
        sent: collections.Counter = collections.Counter()
        for node in self:
            sent.update(node.stats()["clients"]["sent_bytes"])
        return {"clients": {"sent_bytes": sent}}

    def is_running(self) -> bool:
        return all(node.is_running() for node in self)

    def text(self) -> str:
        return self.describe()

    def stop(self) -> None:
        self._balancer.stop()
        super().stop()
