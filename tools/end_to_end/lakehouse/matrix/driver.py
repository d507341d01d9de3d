"""A client in its own process, configured only by what `nilas connect` prints.

The process gets the client's name, the bucket and the settings' code as arguments. It reads calls,
`{"operation": ..., "key": ..., ...}`, and replies `{"value": ...}` or `{"error": ...}`, one a line.
Bodies travel in files. Ranges exclude their end.
"""

import json
import os
import pathlib
import re
import signal
import subprocess
import sys

from ..recorder import BINARIES
from . import install

HERE = pathlib.Path(__file__).parent


class ClientError(Exception):
    """What the client reported."""


def nilas_connect(*arguments):
    return subprocess.check_output([BINARIES / "nilas", "connect", *arguments], text=True)


class Driver:
    def __init__(self, name, endpoint, bucket, folder):
        trust = ["--ca-bundle", endpoint.ca_bundle] if endpoint.ca_bundle else []
        [settings] = json.loads(nilas_connect(name, "--json", "--endpoint", endpoint.url, *trust))
        self.name = name
        command, variables = _program(name, settings["language"])
        # Nothing is inherited: a variable that names a CA bundle could hide a wrong setting.
        path = f"{pathlib.Path(sys.executable).parent}:{os.environ['PATH']}"
        variables |= {"PATH": path, "HOME": folder, "LANG": "C.UTF-8", "AWS_EC2_METADATA_DISABLED": "true"}
        script, code = (_with_keys(settings[part], endpoint) for part in ("environment", "code"))
        self._process = subprocess.Popen(
            ["sh", "-ec", f'{script}exec "$@"', "sh", *command, name, bucket, code],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env=variables,
            cwd=folder,
            text=True,
            start_new_session=True,
        )

    def call(self, operation, **arguments):
        print(json.dumps({"operation": operation, **arguments}, default=str), file=self._process.stdin, flush=True)
        line = self._process.stdout.readline()
        assert line, f"{self.name} exited with {self._process.wait()}"
        reply = json.loads(line)
        if "error" in reply:
            raise ClientError(reply["error"])
        return reply["value"]

    def close(self):
        # With its children: rclone and s5cmd may be retrying.
        if self._process.poll() is None:
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.communicate()


def _with_keys(text, endpoint):
    text = re.sub(r"\bACCESS_KEY\b", endpoint.access_key, text)
    return re.sub(r"\bSECRET_KEY\b", endpoint.secret_key, text)


def _program(name, language):
    if language == "rust":
        return [install.rust_driver()], {}
    if language == "js":
        return ["node", HERE / "javascript.cjs"], {"NODE_PATH": install.node_path()}
    isolated = {"PYTHONPATH": install.python_path(name)} if name in install.ISOLATED else {}
    return [sys.executable, HERE / "python_clients.py"], isolated
