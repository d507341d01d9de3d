"""WebSockets that the gateway holds while their container sleeps."""

import contextlib
import socket

import pytest
import websockets
import websockets.sync.client

from lakehouse.cluster import WAIT_SECONDS_MAX
from lakehouse.containers import AUTHORIZATION, Container
from lakehouse.workers import Workers, wait_for_postgres

SERVER = """
import http.server, os, threading, urllib.error, urllib.request

def push(socket, text):
    url = f"{os.environ['NILAS_PLATFORM_ENDPOINT']}/v1/sockets/{socket}"
    try:
        return urllib.request.urlopen(urllib.request.Request(url, text, {"Authorization": f"Bearer {os.environ['NILAS_TOKEN']}"})).status
    except urllib.error.HTTPError as error:
        return error.code

active, unanswered, pair = set(), set(), threading.Barrier(2)

class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        socket, event = self.headers["X-Nilas-Socket"], self.headers["X-Nilas-Event"]
        body = self.rfile.read(int(self.headers["Content-Length"]))
        if self.path == "/logged":
            os.write(1, f"{socket} {event}:{body.decode()}\\n".encode())
        if (self.path, event) == ("/drops-close", "close"):
            if socket not in unanswered:
                return unanswered.add(socket)
            os.write(1, f"{socket} close was repeated\\n".encode())
        if body == b"exit":
            os._exit(1)
        self.send_response_only(403 if self.path == "/refused" or body == b"fail" else 200)
        if event == "open":
            body = socket.encode()
            if self.headers["Sec-WebSocket-Protocol"]:
                self.send_header("Sec-WebSocket-Protocol", "v2")
        elif body.startswith(b"push "):
            body = b"%d" % push(body[5:].decode(), b"pushed")
        elif body == b"count":
            active.add(socket)
            pair.wait()
            body = b"%d" % len(active)
            active.remove(socket)
        self.send_header("Content-Type", self.headers["Content-Type"])
        self.end_headers()
        self.wfile.write(bytes(2 << 20) if body == b"grow" else body)

http.server.ThreadingHTTPServer.request_queue_size = 128
http.server.ThreadingHTTPServer(("0.0.0.0", int(os.environ["PORT"])), Handler).serve_forever()
"""
READER = {"access_key": "reader", "secret_key": "the secret key of the reader", "mode": "read_only"}


@pytest.fixture(scope="module")
def workers(tmp_path_factory):
    with Workers(tmp_path_factory.mktemp("sockets"), clients=[READER]) as started:
        yield started


def deploy(workers, name, settings=""):
    record = f'name = "{name}"\nkind = "container"\nmain = "server.py"\nwebsockets = "hibernate"\nidle = "1s"\n{settings}'
    workers.deploy(record, {"server.py": SERVER})
    return Container(workers.platform, name)


@pytest.fixture(scope="module")
def chat(workers):
    return deploy(workers, "chat")


@contextlib.contextmanager
def connect(container, path="/", authorization=AUTHORIZATION, **options):
    """Yields a socket and its ID."""
    connection = socket.create_connection(("127.0.0.1", container.platform.gateway_port))
    options |= {"additional_headers": {"Authorization": authorization}, "open_timeout": WAIT_SECONDS_MAX}
    with websockets.sync.client.connect(f"ws://{container.name}.localhost{path}", sock=connection, **options) as client:
        yield client, receive(client)


def receive(client):
    return client.recv(WAIT_SECONDS_MAX)


def closing_of(client):
    with pytest.raises(websockets.ConnectionClosed) as closed:
        receive(client)
    return closed.value.rcvd


def events_of(container, identity):
    container.await_log(f"{identity} close")
    return [line.split()[-1] for line in container.log().splitlines() if line.split()[1:2] == [identity]]


def test_a_socket_outlives_its_replicas_and_a_revision_without_losing_a_message(workers):
    outlive_replicas(workers)


def outlive_replicas(workers, placement=""):
    room = deploy(workers, "room", placement)
    with connect(room, subprotocols=["v1", "v2"]) as (client, identity):
        room.await_state("asleep")
        assert client.ping().wait(WAIT_SECONDS_MAX)
        workers.call("POST", f"/v1/sockets/{identity}", "é".encode())
        assert (receive(client), client.subprotocol, room.replicas()) == ("é", "v2", [])
        messages = [str(number) for number in range(200)] + [b"text as binary", b"\xff" * (1 << 20)]
        for message in ["", *messages]:
            client.send(message)
        deploy(workers, "room", placement + 'env = { VERSION = "2" }')
        assert [receive(client) for _ in messages] == messages
        room.await_state("asleep")
        client.send(["in ", "fragments"])
        assert receive(client) == "in fragments"


@pytest.mark.parametrize("is_polite", [True, False])
def test_what_a_client_sends_before_it_leaves_arrives_before_the_close(workers, chat, is_polite):
    with connect(chat, "/logged", max_queue=None) as (client, identity):
        chat.await_state("asleep")
        for number in range(20):
            client.send(str(number))
        if not is_polite:
            client.socket.shutdown(socket.SHUT_WR)
    assert events_of(chat, identity) == ["open:", *(f"message:{number}" for number in range(20)), "close:"]
    assert workers.platform.request("POST", f"/v1/sockets/{identity}", b"late").status == 404


@pytest.mark.parametrize(("message", "reason"), [("fail", "403"), ("exit", "no valid response"), ("grow", "exceeds")])
def test_a_message_that_fails_closes_the_socket_and_none_is_skipped_or_repeated(chat, message, reason):
    with connect(chat, "/logged") as (client, identity):
        with contextlib.suppress(websockets.ConnectionClosed):
            for each in ("before", message, "after"):
                client.send(each)
        assert receive(client) == "before"
        closing = closing_of(client)
    assert (closing.code, reason in closing.reason) == (1011, True), closing
    assert events_of(chat, identity) == ["open:", "message:before", f"message:{message}", "close:"]


def test_a_close_without_a_response_is_repeated(chat):
    with connect(chat, "/drops-close") as (_, identity):
        pass
    chat.await_log(f"{identity} close was repeated")


def test_a_message_waits_while_the_container_is_paused(workers):
    paused = deploy(workers, "paused")
    with connect(paused) as (client, _):
        paused.change("pause")
        paused.await_state("paused")
        client.send("kept")
        assert client.ping().wait(WAIT_SECONDS_MAX)
        paused.change("resume")
        assert receive(client) == "kept"


def test_a_burst_of_messages_is_posted_no_faster_than_the_replicas_take_it(workers):
    small = deploy(workers, "small", "replicas_max = 1\nrequests_per_replica = 2")
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(connect(small))[0] for _ in range(40)]
        small.await_state("asleep")
        for client in clients:
            client.send("count")
        status = small.status()
        assert status["in_flight"] + status["waiting"] <= 2
        assert max(int(receive(client)) for client in clients) == 2


def test_the_container_or_a_wrong_credential_can_refuse_a_socket(chat):
    for options, status in [({"path": "/refused"}, 403), ({"authorization": "Bearer wrong"}, 401)]:
        with pytest.raises(websockets.InvalidStatus) as refused, connect(chat, **options):
            pass
        assert refused.value.response.status_code == status
    assert chat.request(headers={"Connection": "Upgrade", "Upgrade": "websocket"}).status == 400


def test_only_its_container_and_administrators_send_to_a_socket_through_any_process(workers, chat):
    wait_for_postgres(second := workers.start_platform())
    with connect(chat) as (client, identity), connect(deploy(workers, "other")) as (stranger, _):
        stranger.send(f"push {identity}")
        assert receive(stranger) == "404"
        client.send(f"push {identity}")
        assert [receive(client), receive(client)] == ["pushed", "202"]
        path, reader = f"/v1/sockets/{identity}", (READER["access_key"], READER["secret_key"])
        assert [second.request("POST", path, b"no", credential=it).status for it in (None, reader)] == [401, 403]
        assert second.request("POST", path, b"yes", headers={"Content-Type": "application/octet-stream"}).status == 202
        assert receive(client) == b"yes"
    second.stop()


def test_messages_and_queues_are_bounded(workers, chat):
    with connect(chat, max_queue=1) as (client, identity):
        path = f"/v1/sockets/{identity}"
        assert workers.platform.request("POST", path, bytes((1 << 20) + 1)).status == 413
        statuses = (workers.platform.request("POST", path, bytes([number]) * (1 << 20)).status for number in range(100))
        accepted = list(iter(statuses.__next__, 429))
        assert set(accepted) == {202} and len(accepted) < 100
        assert [ord(receive(client)[0]) for _ in accepted] == list(range(len(accepted)))
        # Only the header of a frame of 1 GiB.
        client.socket.sendall(b"\x82\xff" + (1 << 30).to_bytes(8) + bytes(4))
        assert "too long" in closing_of(client).reason


@pytest.mark.long
def test_sockets_close_when_their_access_or_the_platform_ends(tmp_path):
    with Workers(tmp_path) as workers:
        site, kept = deploy(workers, "site", "public = true"), deploy(workers, "kept")
        with connect(site, authorization="none") as (anonymous, _), connect(site) as (known, _), connect(kept) as (last, _):
            deploy(workers, "site")
            assert closing_of(anonymous).code == 1001
            known.send("still here")
            assert receive(known) == "still here"
            site.undeploy()
            assert closing_of(known).code == 1001
            assert workers.platform.stop() == 0
            assert closing_of(last).code == 1012
