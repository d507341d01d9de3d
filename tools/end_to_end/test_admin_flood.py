"""A flooded admin port stays within its CPU budget, and still answers probes and scrapes.

The bounds are upper limits of work for the time that has passed, so a slow machine cannot break them.
"""

import contextlib
import selectors
import socket
import time

import pytest

from lakehouse.client import until
from lakehouse.monitoring import SECONDS_MAX, TOKEN, MonitoredNode, repeating

pytestmark = pytest.mark.usefixtures("needs_node")

CONNECTIONS = 16


def connect(node):
    return socket.create_connection(("127.0.0.1", node.admin_port), SECONDS_MAX)


class Flood(selectors.DefaultSelector):
    """Connections that send `request` again when a response begins, and reconnect when they are closed."""

    def __init__(self, node, request):
        super().__init__()
        self.node, self.request, self.responses = node, request.encode(), 0
        for _ in range(CONNECTIONS):
            self.open()

    def open(self):
        self.register(connect(self.node), selectors.EVENT_READ).fileobj.sendall(self.request)

    def step(self):
        for key, _ in self.select(0.1):
            with contextlib.suppress(ConnectionError):
                if received := key.fileobj.recv(1 << 20):
                    self.responses += (count := received.count(b"HTTP/1.1 "))
                    key.fileobj.sendall(self.request * count)
                    continue
            self.unregister(key.fileobj).fileobj.close()
            self.open()

    def close(self):
        for key in self.get_map().values():
            key.fileobj.close()
        super().close()


def get(path, token=TOKEN, connection="keep-alive"):
    return f"GET {path} HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {token}\r\nconnection: {connection}\r\n\r\n"


FLOODS = {
    "metrics": (get("/metrics"), "bulk"),
    "metrics, reconnecting": (get("/metrics", connection="close"), "scrape"),
    "probes, reconnecting": (get("/healthz", connection="close"), "probe"),
    "wrong token": (get("/metrics", token="guess"), "bulk"),
    "reports": (get("/admin/heat", connection="close"), "report"),
    "not HTTP": ("\x01\r\n\r\n", "accept"),
}


@pytest.mark.parametrize("kind", FLOODS)
def test_a_flood_is_paced_and_probes_and_scrapes_are_answered(tmp_path, kind):
    request, lane = FLOODS[kind]
    with MonitoredNode(tmp_path, {"monitoring.admin_idle_cpu_percent": 0.01}) as node:
        start = time.monotonic()
        with Flood(node, request) as flood, repeating(flood.step, 0):
            assert [node.response(path).status_code for path in ("/healthz", "/metrics")] == [200, 200]
            assert node.get().status == 200
            throttled = f'nilas_admin_throttled_total{{lane="{lane}"}}'
            until("the flood waits in its lane", lambda: node.series()[throttled] >= CONNECTIONS / 2, SECONDS_MAX)
        # The accept rate is the highest guarantee; the budget itself pays for a handful more.
        assert 0 < flood.responses < 50 + 60 * (time.monotonic() - start)


def test_the_busy_budget_does_not_apply_to_an_idle_node(tmp_path):
    with MonitoredNode(tmp_path, {"monitoring.admin_busy_cpu_percent": 0}) as node:
        with Flood(node, get("/healthz")) as flood:
            while flood.responses < 500:
                flood.step()
        assert {value for name, value in node.series().items() if "admin_throttled" in name} == {0}


def test_idle_connections_make_room_for_a_probe(tmp_path):
    with MonitoredNode(tmp_path) as node, contextlib.ExitStack() as stack:
        idle = [stack.enter_context(connect(node)) for _ in range(300)]
        assert node.admin("/healthz") == "ok\n" and idle[0].recv(1) == b""
        idle[100].sendall(get("/healthz").encode())
        assert idle[100].recv(12) == b"HTTP/1.1 200", "the oldest was evicted; it did not merely time out"


def test_a_request_sent_byte_by_byte_is_cut_off(tmp_path):
    with MonitoredNode(tmp_path) as node, connect(node) as connection, pytest.raises(ConnectionError):
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for byte in get("/" + "x" * 10_000).encode():
            connection.send(bytes([byte]))
            time.sleep(0.002)
