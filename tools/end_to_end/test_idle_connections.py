"""An origin connection that died silently while it was idle, as behind a NAT, causes no client error."""

import select
import socket
import socketserver
import struct
import threading
import time
import uuid
from dataclasses import replace

import pytest

from conftest import RINGS
from lakehouse.node import Node
from lakehouse.seaweed import OBJECT_BUCKET

# A write may reuse a connection for half a second. Sleeping longer, as on a busy machine, is harmless.
IDLE_SECONDS = 1
ATTEMPTS_MAX = 5
REPLIES = {
    "reset": None,
    "close": b"",
    "400": b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\nContent-Length: 0\r\n\r\n",
    "408": b"HTTP/1.1 408 Request Timeout\r\nContent-Length: 0\r\n\r\n",
}


class Middlebox(socketserver.ThreadingTCPServer):
    """A TCP proxy. After `expire`, the connections that were open look alive but fail on their next use."""

    daemon_threads = True

    def __init__(self, origin):
        super().__init__(("127.0.0.1", 0), None)
        self.origin, self.endpoint = origin, replace(origin, port=self.server_address[1])
        self.generation, self.reply, self.failed = 0, None, []
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def expire(self, reply):
        self.generation, self.reply, self.failed = self.generation + 1, reply, []

    def finish_request(self, node, _):
        generation = self.generation
        with node, socket.create_connection(("127.0.0.1", self.origin.port)) as origin:
            while True:
                source = select.select([node, origin], [], [])[0][0]
                if not (data := source.recv(1 << 16)):
                    return
                if source is node and generation != self.generation:
                    break
                (origin if source is node else node).sendall(data)
            self.failed.append(data)
            if self.reply is None:
                node.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            else:
                node.sendall(self.reply)


@pytest.fixture()
def middlebox(origin):
    with Middlebox(origin) as proxy:
        yield proxy
        proxy.shutdown()


@pytest.fixture(params=RINGS)
def s3(request, middlebox, tmp_path):
    """A client that does not retry. The node does not hedge, which could hide a failed request."""
    node = Node(middlebox.endpoint, tmp_path, {"origin.hedge": False}, ring=request.param)
    yield node.endpoint.boto3()
    assert node.stop() == 0


def new_object(s3):
    place = {"Bucket": OBJECT_BUCKET, "Key": f"idle/{uuid.uuid4()}"}
    s3.put_object(**place, Body=b"old")
    return place


def test_a_read_on_a_dead_idle_connection_is_resent(s3, middlebox, origin):
    direct = origin.boto3()
    lengths = {
        "GET": lambda place: len(s3.get_object(**place)["Body"].read()),
        "HEAD": lambda place: s3.head_object(**place)["ContentLength"],
        "LIST": lambda place: s3.list_objects_v2(Bucket=OBJECT_BUCKET, Prefix=place["Key"])["Contents"][0]["Size"],
    }
    for failure, reply in REPLIES.items():
        for operation, length in lengths.items():
            # A read that finds the pool empty shows nothing, but leaves a connection for the next.
            for _ in range(ATTEMPTS_MAX):
                place = new_object(direct)
                middlebox.expire(reply)
                assert length(place) == len(b"old"), (failure, operation)
                if middlebox.failed:
                    break
            assert middlebox.failed, f"{operation} never reused a connection"


def test_a_write_is_not_sent_on_a_connection_that_has_been_idle(s3, middlebox, origin):
    place = new_object(s3)
    time.sleep(IDLE_SECONDS)
    middlebox.expire(REPLIES["reset"])
    s3.put_object(**place, Body=b"new")
    assert not middlebox.failed
    assert origin.boto3().get_object(**place)["Body"].read() == b"new"
