"""The `nilas` command as a process: on pipes, and on a pseudo-terminal."""

import fcntl
import json
import os
import select
import struct
import subprocess
import termios
import time

from .admin_token import SHARED_TOKEN
from .recorder import BINARIES

NILAS = BINARIES / "nilas"
SECONDS_MAX = 120


def environment(endpoint=None, **more):
    """Nothing is inherited that could configure the command."""
    variables = {"PATH": os.environ["PATH"], "HOME": "/nonexistent", "TERM": "xterm"}
    if endpoint:
        variables["AWS_ENDPOINT_URL"] = endpoint.url
        variables["AWS_ACCESS_KEY_ID"] = endpoint.access_key
        variables["AWS_SECRET_ACCESS_KEY"] = endpoint.secret_key
        variables["AWS_CA_BUNDLE"] = str(endpoint.ca_bundle or "")
    if not any("ADMIN_TOKEN" in name for name in more):
        variables["NILAS_ADMIN_TOKEN"] = SHARED_TOKEN
    return {**variables, "AWS_EC2_METADATA_DISABLED": "true", **more}


def nilas(*arguments, status=0, command=(NILAS,), **options):
    """Runs it to its end, which must come with `status`, unless that is None."""
    defaults = {"env": environment(), "text": True, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    done = subprocess.run([*command, *map(str, arguments)], timeout=SECONDS_MAX, **defaults | options)
    assert status in (None, done.returncode), (done.returncode, done.stderr, done.stdout and done.stdout[:4000])
    return done


def nilas_json(*arguments, **options):
    return json.loads(nilas("--json", *arguments, **options).stdout)


def admin(*nodes):
    return "--admin=" + ",".join(f"http://127.0.0.1:{node.admin_port}" for node in nodes)


class Terminal:
    """The command with a pseudo-terminal as its controlling terminal. `output` is all that it wrote."""

    def __init__(self, *arguments, env=None):
        self._master, self._slave = os.openpty()
        self.resize(24, 80)
        self.original_mode, self.output = self.mode(), b""
        self.process = subprocess.Popen(
            ["setsid", "--ctty", NILAS, *map(str, arguments)],
            env=env or environment(),
            **dict.fromkeys(["stdin", "stdout", "stderr"], self._slave),
        )

    def mode(self):
        return termios.tcgetattr(self._master)

    def resize(self, rows, columns):
        fcntl.ioctl(self._master, termios.TIOCSWINSZ, struct.pack("4H", rows, columns, 0, 0))

    def type(self, keys):
        os.write(self._master, keys)

    def expect(self, text):
        """Reads until `text` appears in new output, and returns that."""
        start = len(self.output)
        self._read_until(lambda: text in self.output[start:])
        return self.output[start:]

    def wait(self):
        self._read_until(lambda: self.process.poll() is not None and not self._is_readable())
        return self.process.returncode

    def _is_readable(self):
        return select.select([self._master], [], [], 0.02)[0]

    def _read_until(self, is_done):
        deadline = time.monotonic() + SECONDS_MAX / 2
        while not is_done():
            assert time.monotonic() < deadline, self.output[-3000:]
            if self._is_readable():
                self.output += os.read(self._master, 1 << 16)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()
        os.close(self._master)
        os.close(self._slave)
