"""Processes on free ports: started with a log, waited for by a probe, stopped by their pid.

A child dies with its parent even when the parent is killed, so that no test leaves servers behind.
"""

import errno
import os
import pathlib
import secrets
import signal
import socket
import subprocess
import time

# A `preexec_fn` could do the same, but would make Python copy its whole process for each child.
DIE_WITH_PARENT = ["setpriv", "--pdeathsig=KILL", "--"]
START_SECONDS_MAX = 60
STOP_SECONDS_MAX = 10
FIRST_PORT, PORTS_MIN = 11_000, 10_000
CLAIMS_MAX = 64

_claims = []


def free_ports(count):
    """`count` different TCP ports that nobody listens on. They lie below the range that the kernel hands out by
    itself, and each is claimed, so that tests in other processes do not take it before its server does."""
    first_ephemeral = int(pathlib.Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()[0])
    ports = []
    while len(ports) < count:
        port = FIRST_PORT + secrets.randbelow(max(first_ephemeral - FIRST_PORT, PORTS_MIN))
        claim = socket.socket(socket.AF_UNIX)
        try:
            claim.bind(f"\0nilas-test-port-{port}")
            with socket.socket() as probe:
                probe.bind(("", port))
        except OSError as error:
            claim.close()
            if error.errno != errno.EADDRINUSE:
                raise
            continue
        ports.append(port)
        _claims.append(claim)
        if len(_claims) > CLAIMS_MAX:
            _claims.pop(0).close()
    return ports


def accepts(port):
    """Whether something listens on the port."""
    try:
        with socket.create_connection(("127.0.0.1", port), timeout=1):
            return True
    except OSError:
        return False


def suspend(pid: int) -> None:
    """Sends SIGSTOP to a child, and waits for it to take effect: until then its threads still respond."""
    os.kill(pid, signal.SIGSTOP)
    os.waitid(os.P_PID, pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)


class Child:
    """One server process and its log file."""

    def __init__(self, name, command, log, environment=None, ready=lambda: True, ready_seconds=START_SECONDS_MAX):
        self.name = name
        self.log = pathlib.Path(log)
        self.log.parent.mkdir(parents=True, exist_ok=True)
        with self.log.open("ab") as output:
            self.process = subprocess.Popen(
                [*DIE_WITH_PARENT, *map(str, command)],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                env=environment,
                start_new_session=True,
            )
        try:
            self._wait_until(ready, ready_seconds)
        except BaseException:
            self.stop()
            raise

    @property
    def pid(self):
        return self.process.pid

    def text(self):
        """What it has said so far."""
        return self.log.read_text(errors="replace")

    def stop(self, seconds=STOP_SECONDS_MAX):
        """Asks it to end, then insists. The exit status, negative for a signal."""
        if self.process.poll() is None:
            self.process.send_signal(signal.SIGTERM)
            try:
                self.process.wait(seconds)
            except subprocess.TimeoutExpired:
                self.process.kill()
                self.process.wait()
        return self.process.returncode

    def _wait_until(self, ready, seconds):
        deadline = time.monotonic() + seconds
        while not ready():
            if self.process.poll() is not None:
                status = self.process.returncode
                raise RuntimeError(f"{self.name} ended with {status}:\n{self.text()[-4000:]}")
            if time.monotonic() > deadline:
                raise RuntimeError(f"{self.name} was not ready in time:\n{self.text()[-4000:]}")
            time.sleep(0.01)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stop()
