"""A network namespace with only a loopback interface, in which a test may drop packets. It needs root."""

import contextlib
import ctypes
import os
from collections.abc import Iterator

import pytest

from . import machine, mount, programs

CLONE_NEWNET = 0x40000000


@contextlib.contextmanager
def private_network() -> Iterator[None]:
    """Moves this thread into a new namespace. The threads and processes that it starts there inherit it."""
    libc = ctypes.CDLL(None, use_errno=True)
    machine.require_root()
    # Installed while the package mirror is still reachable.
    ip = programs.debian("ip", "iproute2")
    programs.debian("nft", "nftables")
    with open("/proc/thread-self/ns/net", "rb") as outside:
        if libc.unshare(CLONE_NEWNET):
            pytest.skip(f"no network namespace can be created: {os.strerror(ctypes.get_errno())}")
        try:
            mount.run(ip, "link", "set", "lo", "up")
            yield
        finally:
            assert libc.setns(outside.fileno(), CLONE_NEWNET) == 0, os.strerror(ctypes.get_errno())


@contextlib.contextmanager
def network_of(pid: int) -> Iterator[None]:
    """Moves this thread into the namespace of another process."""
    libc = ctypes.CDLL(None, use_errno=True)
    with open("/proc/thread-self/ns/net", "rb") as outside, open(f"/proc/{pid}/ns/net", "rb") as inside:
        assert libc.setns(inside.fileno(), CLONE_NEWNET) == 0, os.strerror(ctypes.get_errno())
        try:
            yield
        finally:
            assert libc.setns(outside.fileno(), CLONE_NEWNET) == 0, os.strerror(ctypes.get_errno())


@contextlib.contextmanager
def dropped_packets(ports: list[int]) -> Iterator[None]:
    """Silently drops all TCP packets to and from these ports."""
    assert os.readlink("/proc/thread-self/ns/net") != os.readlink(f"/proc/{os.getppid()}/ns/net"), "not in a private network"
    nft, table, listed = programs.which("nft"), f"ip drop_{ports[0]}", ", ".join(map(str, ports))
    commands = [f"add table {table}", f"add chain {table} input {{ type filter hook input priority 0; }}"]
    commands += [f"add rule {table} input tcp {end} {{ {listed} }} drop" for end in ("sport", "dport")]
    mount.run(nft, "; ".join(commands))
    try:
        yield
    finally:
        mount.run(nft, f"delete table {table}")
