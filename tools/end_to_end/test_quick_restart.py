"""A killed node's sockets and locks outlive it for a moment, and whatever runs next waits for them.

That moment is too short to hit reliably, so strace makes the first attempts find them in use.
"""

import pytest

from lakehouse import programs
from lakehouse.cli import NILAS, nilas
from lakehouse.device import LEAST
from lakehouse.node import SERVER, quiet_environment
from lakehouse.process import Child
from lakehouse.up import Up

ATTEMPTS = 3
IN_USE = {"bind": "error=EADDRINUSE", "connect": "retval=0", "flock": "error=EAGAIN"}
SIZES = [f"--{key}={value}" for key, value in {"server.shards": 2, **LEAST}.items()]


def in_use_at_first(call, folder):
    """A prefix for a command, which stays the direct child."""
    injection = f"--inject={call}:{IN_USE[call]}:when=1..{ATTEMPTS}"
    return [programs.debian("strace"), "-D", "-y", f"--trace={call}", injection, f"--output={folder / 'trace'}"]


def failed_attempts(folder, resource):
    return sum(resource in line and "(INJECTED)" in line for line in (folder / "trace").read_text().splitlines())


def start_node(folder, log, prefix=()):
    addresses = ["--server.listen=127.0.0.1:0", "--server.admin=127.0.0.1:0", f"--server.unix_socket={folder / 's3.sock'}"]
    command = [*prefix, SERVER, *SIZES, *addresses, f"--origin.path={folder / 'objects'}", f"--disk.path={folder / 'cache'}"]
    return Child("the node", command, folder / log, quiet_environment(), lambda: "serves S3" in (folder / log).read_text())


@pytest.fixture
def killed(tmp_path):
    """The folder of a node that was killed."""
    for name in ("objects", "cache"):
        (tmp_path / name).mkdir()
    with start_node(tmp_path, "killed.log") as node:
        node.process.kill()
    return tmp_path


@pytest.mark.parametrize(("call", "resource"), [("bind", "127.0.0.1"), ("connect", "s3.sock"), ("flock", "nilas.cache")])
def test_a_node_waits_for_what_its_predecessor_held(killed, call, resource):
    with start_node(killed, "next.log", in_use_at_first(call, killed)) as node:
        assert node.stop() == 0
    assert failed_attempts(killed, resource) == ATTEMPTS


def test_cache_verify_waits_for_the_device(killed):
    nilas("cache", "verify", killed / "cache", command=[*in_use_at_first("flock", killed), NILAS])
    assert failed_attempts(killed, "nilas.cache") == ATTEMPTS


def test_up_waits_for_its_port(tmp_path):
    with Up(tmp_path / "lake", prefix=in_use_at_first("bind", tmp_path)) as up:
        assert up.sql("SELECT 1") == [[1]]
    assert failed_attempts(tmp_path, "127.0.0.1") == ATTEMPTS
