"""`nilas status`, `nilas doctor` and the commands on a terminal, for one real node with a stuck key."""

import uuid

import pytest

from lakehouse.cli import Terminal, admin, nilas, nilas_json
from lakehouse.client import put, target
from lakehouse.cluster import wait_until
from lakehouse.node import Node
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.write_back import WRITE_BACK_KEYS

pytestmark = pytest.mark.usefixtures("needs_node")


@pytest.fixture()
def node(proxy, tmp_path):
    keys = {"write_back.path": tmp_path / "store", "write_back.layout": f"{OBJECT_BUCKET}/{uuid.uuid4()}"}
    node = Node(proxy.endpoint, tmp_path, WRITE_BACK_KEYS | keys, shards=1)
    yield node
    proxy.lift()
    assert node.stop() == 0, node.text()
    keys["write_back.path"].unlink()


def test_a_stuck_key_is_reported_and_holds_up_a_drain_until_its_loss_is_confirmed(node, proxy, tmp_path):
    def findings():
        checks = nilas_json("doctor", "--config", tmp_path / "nilas.toml", status=None)["checks"]
        return [each["message"] for each in checks if each["check"] == "write_back" and each["status"] != "ok"]

    def state():
        return nilas_json("status", admin(node), status=None)["nodes"][0]["state"]

    def discard(reply):
        with Terminal("write-back", "discard", f"{OBJECT_BUCKET}/{key}", admin(node)) as terminal:
            assert b"AccessDenied" in terminal.expect(b"Type yes to continue")
            terminal.type(reply)
            return terminal.wait()

    prefix = f"{uuid.uuid4()}/"
    key = f"{prefix}rejected"
    nilas("write-back", "enable", f"{OBJECT_BUCKET}/{prefix}", "--tolerate", 0, admin(node))
    assert (findings(), state()) == ([], "ready")
    proxy.play({"fault": "status", "status": 403, "method": "PUT", "path": target(key)})
    put(node.endpoint, key, bytes(1024))
    wait_until(lambda: state() == "keys stuck", node.text)
    assert "1 key, 1 KiB" in nilas("status", admin(node), status=1).stdout
    assert findings() == ["Stuck keys: 1."]

    with Terminal("write-back", "drain", admin(node)) as drain:
        drain.expect(b"Stuck keys: 1.")
        assert discard(b"no\n") == 1 and state() == "keys stuck"
        assert discard(b"yes\n") == 0
        assert drain.wait() == 0
        assert b"0 B of 1.00 KiB" in drain.output and b"Write-back is off" in drain.output, drain.output
