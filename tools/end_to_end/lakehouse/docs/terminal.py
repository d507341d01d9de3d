"""A reader's terminal: shell, Python and SQL are pasted into it, and state carries over between pastes."""

import functools
import json
import os
import pathlib
import signal
import subprocess
import sys
import tempfile

from ..cluster import wait_until

SHELL_SECONDS_MAX = 200
INTERPRETER = pathlib.Path(__file__).with_name("interpreter.py")


class Terminal:
    """Starts in `home`, with no environment but `variables`."""

    def __init__(self, home, variables):
        self.variables = {"HOME": str(home), "PWD": str(home), "LANG": "C.UTF-8", **variables}
        self._saved = home / ".environment"
        self._interpreter = None
        (home / ".curlrc").write_text("fail\n")

    def paste(self, language, code, expected_status=0):
        """Runs the code and returns its output."""
        status, output = self._shell(code) if language == "sh" else self._interpret(language, code)
        assert status == expected_status, f"exit status {status}, expected {expected_status}:\n{code}\n{output[-4000:]}"
        return output

    def _start(self, command, **options):
        return subprocess.Popen(command, cwd=self.variables["PWD"], env=self.variables, text=True, **options)

    def _shell(self, code):
        command = ["bash", "-aeuo", "pipefail", "-c", f"trap 'env -0 > \"{self._saved}\"' EXIT\n{code}"]
        # A file, because a background process would keep a pipe open.
        with tempfile.TemporaryFile("a+", errors="replace") as output:
            shell = self._start(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True)
            try:
                shell.wait(SHELL_SECONDS_MAX)
                self.variables = dict(each.split("=", 1) for each in self._saved.read_text().split("\0") if each)
            except subprocess.TimeoutExpired:
                os.killpg(shell.pid, signal.SIGKILL)
            output.seek(0)
            return shell.wait(), output.read()

    def _interpret(self, language, code):
        if not self._interpreter:
            self._interpreter = self._start([sys.executable, INTERPRETER], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        return call(self._interpreter, [language, code])

    def __enter__(self):
        return self

    def __exit__(self, *_):
        if self._interpreter:
            self._interpreter.kill()
            self._interpreter.communicate()


def call(process, request):
    """Sends a line of JSON to a process and returns the one that it replies with."""
    print(json.dumps(request), file=process.stdin, flush=True)
    reply = process.stdout.readline()
    assert reply, f"{process.args} exited with {process.wait()}"
    return json.loads(reply)


def follow(blocks, terminal):
    """Like a reader, it repeats a command until it has the output that the page shows."""
    outputs = []

    def shows(code, expected):
        outputs.append(terminal.paste("sh", code))
        return expected in outputs[-1]

    for block, following in zip(blocks, [*blocks[1:], None], strict=True):
        if following and "output" in following.markers:
            wait_until(functools.partial(shows, block.code, following.code), lambda: terminal.paste("sh", "nilas logs"))
        elif block.language == "sh":
            outputs.append(terminal.paste("sh", block.code, int(block.markers.get("exit", 0))))
    return outputs
