"""Runs pages inside the sandbox: one line of JSON in for each page, and one out."""

import json
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
import time
import urllib.request

from ..admin_token import as_owner
from ..node import SERVER
from ..process import Child, accepts
from ..up import NO_MAINTENANCE
from . import page
from .terminal import Terminal

TUTORIAL = "docs/TUTORIAL.md"
ADMIN_PORT = 9001
SQL_PORT = 9003
SECRET = "0123456789abcdef" * 4
DIRECTORIES = ["/etc/nilas", "/run/nilas", "/run/secrets", "/var/cache/nilas", "/var/log/nilas"]
NODE_FLAGS = f"""
    --config=/etc/nilas/nilas.toml --server.shards=2 --server.unix_socket=/run/nilas/s3.sock --catalog.hint_secret={SECRET}
    --server.drain_idle_timeout=10ms
    --disk.path=/var/cache/nilas --disk.data_bytes=72MiB --disk.metadata_bytes=72MiB --disk.mapping_bytes=32MiB
""".split()


class TutorialNode:
    """The cache tutorial's node, with the optional features that other pages use. It starts on demand."""

    def __init__(self, home):
        for directory in DIRECTORIES:
            shutil.rmtree(directory, ignore_errors=True)
            os.mkdir(directory)
        [configuration] = [block.code for block in page.examples(page.read(TUTORIAL)) if block.language == "toml"]
        for folder in (home, "/etc/nilas"):
            pathlib.Path(folder, "nilas.toml").write_text(configuration)
        self._log, self._child = home / "node.log", None

    def start(self):
        self._child = self._child or Child("the node", [SERVER, *NODE_FLAGS], self._log, {}, ready=_is_warm)

    def stop(self):
        if self._child:
            self._child.stop()
        self._child = None

    def requests(self):
        """How many requests it has answered successfully."""
        counts = _admin("stats")["clients"]["requests"].values() if self._child else []
        return sum(by_status.get("2xx", 0) for by_status in counts)


def _admin(name):
    url = f"http://127.0.0.1:{ADMIN_PORT}/admin/{name}"
    with urllib.request.urlopen(urllib.request.Request(url, headers=as_owner(url))) as response:
        return json.load(response)


def _is_warm():
    try:
        return {table["state"] for table in _admin("tables")["tables"]} == {"warm"}
    except OSError:
        return False


def check_configuration(text, home):
    """The server prints a configuration once it has accepted it. Its later probes are not waited for."""
    for path in map(pathlib.Path, re.findall(r'"((?:/run/secrets|/etc/nilas)/[^"]+)"', text)):
        if not path.exists():
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text("" if path.suffix == ".toml" else SECRET)
    (home / "example.toml").write_text(text)
    command = [SERVER, "--config", "example.toml", "--check"]
    with subprocess.Popen(command, cwd=home, env={}, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as server:
        first_line = server.stdout.readline()
        server.kill()
        assert first_line.startswith("# Configuration"), server.stderr.read()


def run_block(block, terminal, node, previous_output):
    """Returns the block's output."""
    directory = pathlib.Path(terminal.variables["PWD"])
    if "output" in block.markers:
        expected, found = (f" {' '.join(text.split())} " for text in (block.code, previous_output))
        assert expected in found, f"expected the output\n{block.code}but got\n{previous_output}"
    if "file" in block.markers:
        (directory / block.markers["file"]).write_text(block.code)
    if block.language == "toml":
        check_configuration(block.code, directory)
    elif block.language in page.RUNNABLE:
        if node:
            node.start()
            if "node" in block.markers:
                node.stop()
        return terminal.paste(block.language, block.code, int(block.markers.get("exit", 0)))
    return ""


def run_page(folder, text, variables, has_node=True):
    """Returns the page's errors, and for each block with an expected output the requests that it sent to the node."""
    home = pathlib.Path(tempfile.mkdtemp(dir=folder))
    node = TutorialNode(home) if has_node else None
    errors, requests, output, counts = [], [], "", [0, 0]
    with Terminal(home, {"PATH": f"{folder}/bin", "HINT_SECRET": SECRET, **NO_MAINTENANCE, **variables}) as terminal:
        for block in page.examples(text):
            try:
                output = run_block(block, terminal, node, output)
                if "output" in block.markers:
                    requests.append(counts[-1] - counts[-2])
                counts.append(node.requests() if node else 0)
            except (AssertionError, OSError, RuntimeError) as error:
                errors.append(f"line {block.line}: {error}")
    if node:
        node.stop()
    # A server that the page itself started and signalled may still be draining.
    while not errors and (accepts(ADMIN_PORT) or accepts(SQL_PORT)):
        time.sleep(0.05)
    return {"errors": errors, "requests": requests}


if __name__ == "__main__":
    if os.getpid() != 1:
        sys.exit("this replaces /etc/nilas, so it runs only in the sandbox: use test_docs_examples.py")
    for line in sys.stdin:
        print(json.dumps(run_page(sys.argv[1], **json.loads(line))), flush=True)
