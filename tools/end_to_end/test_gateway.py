"""The gateway as a proxy. The container relays its connections to the test, which so sees and chooses every byte."""

import concurrent.futures
import contextlib
import http.client
import os
import signal
import socket
import ssl
import threading

import pytest
import websockets.sync.client
import websockets.sync.server

from lakehouse import pki
from lakehouse.cluster import WAIT_SECONDS_MAX, wait_until
from lakehouse.containers import AUTHORIZATION, Container, response_of
from lakehouse.process import accepts
from lakehouse.workers import Workers

RELAY = """
import asyncio, os

async def copy(reader, writer):
    try:
        while data := await reader.read(1 << 16):
            writer.write(data)
            await writer.drain()
    finally:
        writer.close()

async def relay(outer, to_outer):
    if first := await outer.read(1):  # A health check sends nothing.
        inner, to_inner = await asyncio.open_connection("127.0.0.1", int(os.environ["TARGET"]))
        to_inner.write(first)
        await asyncio.gather(copy(outer, to_inner), copy(inner, to_outer), return_exceptions=True)

async def main():
    await (await asyncio.start_server(relay, "127.0.0.1", int(os.environ["PORT"]))).serve_forever()

asyncio.run(main())
"""
REFUSER = """
import os, socket

listener = socket.create_server(("127.0.0.1", int(os.environ["PORT"])))
while True:
    with listener.accept()[0] as connection:
        if connection.recv(1):
            connection.sendall(RESPONSE)
"""
DONE = b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\nConnection: close\r\n\r\ndone"
CHUNKED = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nConnection: close\r\n\r\n"
HANDSHAKE = ["Connection: Upgrade", "Upgrade: websocket", "Sec-WebSocket-Version: 13", f"Sec-WebSocket-Key: {'A' * 22}=="]


class Wire:
    def __init__(self, connection):
        connection.settimeout(WAIT_SECONDS_MAX)
        self.connection, self.send, self.file = connection, connection.sendall, connection.makefile("rb")

    def head(self):
        return self.file.readline().decode().strip(), http.client.parse_headers(self.file)

    def chunk(self):
        return self.file.read(int(self.file.readline(), 16) + 2)[:-2]

    def close(self):
        self.file.close()
        self.connection.close()


class Relayed(Container):
    def __init__(self, workers, name, settings=""):
        super().__init__(workers.platform, name)
        self.workers, self.listener = workers, socket.create_server(("127.0.0.1", 0))
        self.listener.settimeout(WAIT_SECONDS_MAX)
        self.configure(settings)

    def configure(self, settings, program=RELAY):
        record = f'name = "{self.name}"\nkind = "container"\nmain = "relay.py"\nnetwork = "host"\n{settings}\n'
        self.workers.deploy(f'{record}env = {{ TARGET = "{self.listener.getsockname()[1]}" }}', {"relay.py": program})

    def open(self, line="GET / HTTP/1.1", *headers, host=None, authorization=AUTHORIZATION):
        wire = Wire(socket.create_connection(("127.0.0.1", self.platform.gateway_port)))
        credential = [f"Authorization: {authorization}"] if authorization else []
        wire.send("\r\n".join([line, f"Host: {host or self.name}", *credential, *headers, "", ""]).encode())
        return wire

    def accept(self):
        return Wire(self.listener.accept()[0])

    def respond(self, response=DONE):
        """Returns the head of the next request."""
        with contextlib.closing(self.accept()) as server:
            head = server.head()
            server.send(response)
            return head


@pytest.fixture(scope="module")
def workers(tmp_path_factory):
    with Workers(tmp_path_factory.mktemp("gateway"), {"limits.keep_alive_idle": "5s"}) as started:
        yield started


@pytest.fixture(scope="module")
def api(workers):
    return Relayed(workers, "api")


def status_of(wire):
    with contextlib.closing(wire):
        return int(wire.head()[0].split()[1])


def test_the_target_and_headers_arrive_unchanged_without_the_credential(api):
    line = "PURGE //a%2Fb/../c;d?e=%20&e=+ HTTP/1.1"
    dropped = ["Connection: upgrade, X-Hop", "Upgrade: h2c", "X-Hop: 1", "X-Nilas-Socket: 1", "X_Nilas_Event: close"]
    client = api.open(line, "Cookie: a=1", "Cookie: b=2", *dropped, host="API.example.com:8443")
    received, headers = api.respond(b"HTTP/1.1 299 Fine\r\nSet-Cookie: a\r\nSet-Cookie: b\r\nConnection: close\r\n\r\n")
    added = [("x-forwarded-for", "127.0.0.1"), ("x-forwarded-proto", "http")]
    assert received == line
    assert sorted(headers.items()) == [("cookie", "a=1"), ("cookie", "b=2"), ("host", "API.example.com:8443"), *added]
    status, headers = client.head()
    assert (status, headers.get_all("set-cookie"), headers["connection"]) == ("HTTP/1.1 299 Fine", ["a", "b"], None)


def test_a_proxy_in_front_keeps_its_headers_and_may_send_an_absolute_target(api):
    client = api.open("GET http://api:1/a?b HTTP/1.1", "X-Forwarded-For: 192.0.2.1", "X-Forwarded-Proto: https", host="other")
    line, headers = api.respond()
    assert (line, headers["host"], status_of(client)) == ("GET /a?b HTTP/1.1", "api:1", 200)
    assert (headers["x-forwarded-for"], headers["x-forwarded-proto"]) == ("192.0.2.1, 127.0.0.1", "https")


def test_bad_requests_are_refused_without_waking_the_container(workers):
    asleep = Relayed(workers, "asleep")
    workers.deploy_script("worker")
    assert [status_of(asleep.open(authorization=it)) for it in (None, "Basic YTpi", "Bearer any")] == [401] * 3
    assert [status_of(asleep.open(host=it)) for it in ("nothing.localhost", "worker", "127.0.0.1:9005", "[::1]")] == [404] * 4
    assert status_of(asleep.open("GET / HTTP/1.1", "Host: api")) == status_of(asleep.open("CONNECT asleep:1 HTTP/1.1")) == 400
    assert status_of(asleep.open("POST / HTTP/1.1", "Content-Length: 1", "Content-Length: 2")) == 400
    assert status_of(asleep.open("GET / HTTP/1.1", *(f"A{number}: b" for number in range(101)))) == 431
    assert status_of(asleep.open("PUT / HTTP/1.1", "Content-Length: 1", "Expect: 100-continue", authorization=None)) == 401
    refused = asleep.request(method="PUT", body=bytes(8 << 20), headers={"Authorization": "Basic YTpi"})
    assert (refused.status, "secret key is wrong" in refused.json()["message"]) == (401, True)
    assert asleep.status()["state"] == "asleep"


def test_a_public_container_gets_its_own_credentials_and_never_those_of_nilas(workers):
    site = Relayed(workers, "site", "public = true")
    for sent, received in [(None, None), ("Bearer own", "Bearer own"), (AUTHORIZATION, None), ("Bearer nilas2.expired", None)]:
        client = site.open(authorization=sent)
        assert (site.respond()[1]["authorization"], status_of(client)) == (received, 200)
    site.configure("")
    assert status_of(site.open(authorization=None)) == 401
    # The private revision keeps serving, because the public one does not start.
    site.configure("public = true", "raise SystemExit(1)")
    assert status_of(site.open(authorization=None)) == 401
    site.configure("public = true")
    site.wait_until(lambda: [it["revision"] for it in site.status()["replicas"]] == [4])
    client = site.open(authorization=None)
    site.respond()
    assert status_of(client) == 200


def test_both_bodies_stream_at_the_same_time(api):
    client = api.open("GET / HTTP/1.1", "Content-Length: 2", "Transfer-Encoding: chunked", "Expect: 100-continue")
    server = api.accept()
    assert (server.head()[1]["content-length"], client.head()[0]) == (None, "HTTP/1.1 100 Continue")
    server.send(CHUNKED)
    assert client.head()[0] == "HTTP/1.1 200 OK"
    for chunk in (b"1", b"2", b""):
        for sender, receiver in [(client, server), (server, client)]:
            sender.send(b"%x\r\n%s\r\n" % (len(chunk), chunk))
            assert receiver.chunk() == chunk


def test_large_bodies_arrive_whole_from_a_server_of_http_1_0(api):
    body = os.urandom(20 << 20)
    with concurrent.futures.ThreadPoolExecutor() as pool, contextlib.ExitStack() as stack:
        response = pool.submit(api.request, method="PUT", body=body)
        server = stack.enter_context(contextlib.closing(api.accept()))
        server.send(b"HTTP/1.0 200 OK\r\n\r\n" + server.file.read(int(server.head()[1]["content-length"])))
    assert response.result().body == body


@pytest.mark.parametrize("response", [DONE, DONE.replace(b"Connection: close\r\n", b"")], ids=["closing", "silent"])
def test_the_response_to_an_unread_upload_arrives(workers, response):
    workers.deploy('name = "refuser"\nkind = "container"\nmain = "main.py"', {"main.py": REFUSER.replace("RESPONSE", repr(response))})
    with Container(workers.platform, "refuser") as container:
        for _ in range(30):
            assert container.request(method="POST", body=bytes(16 << 20)).body == b"done"


def test_head_keeps_its_length_and_a_client_of_http_1_0_gets_no_chunks(api):
    client = api.open("HEAD / HTTP/1.1")
    api.respond(DONE.removesuffix(b"done"))
    assert client.head()[1]["content-length"] == "4"
    client = api.open("GET / HTTP/1.0")
    api.respond(CHUNKED + b"2\r\nok\r\n0\r\n\r\n")
    assert (client.head()[1]["transfer-encoding"], client.file.read()) == (None, b"ok")


@pytest.mark.parametrize("response", [b"", b"not HTTP\r\n\r\n", b"HTTP/1.1 101 Switching Protocols\r\n\r\n"])
def test_a_request_that_was_sent_is_not_repeated(api, response):
    client = api.open("GET /first HTTP/1.1")
    api.respond(response)
    assert status_of(client) == 502
    client = api.open("GET /second HTTP/1.1")
    assert (api.respond()[0], status_of(client)) == ("GET /second HTTP/1.1", 200)


@pytest.mark.parametrize("response", [DONE[:-1], CHUNKED + b"2\r\nok\r\n"])
def test_a_truncated_response_does_not_look_complete(api, response):
    client = api.send()
    api.respond(response)
    with pytest.raises((http.client.IncompleteRead, ConnectionError)):
        response_of(client)


@pytest.mark.parametrize("stage", ["uploading", "waiting", "downloading"])
def test_a_client_that_leaves_ends_its_request(api, stage):
    client = api.open("POST / HTTP/1.1", "Transfer-Encoding: chunked" if stage == "uploading" else "Content-Length: 0")
    server = api.accept()
    server.head()
    if stage == "downloading":
        server.send(CHUNKED)
        client.head()
    client.close()
    assert server.file.read() == b""
    api.wait_until(lambda: api.status()["in_flight"] == 0)


def test_the_gateway_closes_an_idle_connection_before_the_server_has_to(api):
    client, server = api.open(), api.accept()
    server.head()
    server.send(b"HTTP/1.1 204 No Content\r\n\r\n")
    assert (status_of(client), server.file.read()) == (204, b"")


def test_a_websocket_is_in_flight_and_outlasts_the_idle_times(workers):
    def echo(connection):
        for message in connection:
            connection.send(message)

    chat, address = Relayed(workers, "chat", 'idle = "1s"'), ("127.0.0.1", workers.platform.gateway_port)
    with websockets.sync.server.serve(echo, sock=chat.listener, subprotocols=["v1"]) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        options = {"additional_headers": {"Authorization": AUTHORIZATION}, "subprotocols": ["v1"], "open_timeout": 60}
        with websockets.sync.client.connect("ws://chat.localhost/", sock=socket.create_connection(address), **options) as client:
            assert Wire(socket.create_connection(address)).file.read() == b"", "a silent connection is closed"
            client.send("é" * 100_000)
            assert (client.recv(60), client.subprotocol, chat.status()["in_flight"]) == ("é" * 100_000, "v1", 1)
        chat.await_state("asleep")


def test_a_websocket_ends_with_its_client_even_if_the_server_keeps_it_open(workers):
    feed = Relayed(workers, "feed")
    feed.configure("", RELAY.replace("writer.close()", "await asyncio.sleep(3600)"))
    client = feed.open("GET / HTTP/1.1", *HANDSHAKE)
    feed.respond(b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
    assert status_of(client) == 101
    feed.await_requests(0)


def test_a_hibernating_socket_gets_its_close_if_the_client_leaves_during_the_open(workers):
    room = Relayed(workers, "room", 'websockets = "hibernate"')
    client, server = room.open("GET / HTTP/1.1", *HANDSHAKE), room.accept()
    opened = server.head()[1]
    client.connection.shutdown(socket.SHUT_WR)
    assert client.file.read() == b""
    server.send(DONE)
    closed = room.respond()[1]
    assert (closed["x-nilas-event"], closed["x-nilas-socket"]) == ("close", opened["x-nilas-socket"])


@pytest.mark.long
def test_with_tls_a_stopping_platform_finishes_its_requests(tmp_path):
    with Workers(tmp_path) as workers:
        api = Relayed(workers, "api")
        workers.platform.stop()
        authority = pki.Certificate(is_ca=True)
        keys = pki.Certificate(authority).install(tmp_path)
        platform = workers.start_platform({**keys, "query.node": workers.endpoint.url, "platform.query": workers.query.url})
        wait_until(lambda: accepts(platform.gateway_port), platform.child.text)
        context = ssl.create_default_context(cadata=authority.pem.decode())
        context.set_alpn_protocols(["h2", "http/1.1"])
        client = Wire(context.wrap_socket(socket.create_connection(("127.0.0.1", platform.gateway_port)), server_hostname="127.0.0.1"))
        client.send(f"GET / HTTP/1.1\r\nHost: api\r\nAuthorization: {AUTHORIZATION}\r\n\r\n".encode())
        server = api.accept()
        assert (client.connection.selected_alpn_protocol(), server.head()[1]["x-forwarded-proto"]) == ("http/1.1", "https")
        os.kill(platform.child.pid, signal.SIGTERM)
        wait_until(lambda: not accepts(platform.gateway_port), platform.child.text)
        server.send(DONE)
        assert (status_of(client), platform.child.process.wait(WAIT_SECONDS_MAX)) == (200, 0)
