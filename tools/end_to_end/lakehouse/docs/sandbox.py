"""Private network, mount and PID namespaces, in which examples can use default ports and system paths.

This guards against accidents, such as an unmarked `systemctl`. It is not a security boundary.
"""

import contextlib
import os
import pathlib
import shutil
import subprocess
import sys

from .. import machine, mount, programs
from ..recorder import BINARIES
from .terminal import call

PROGRAMS = """
    nilas nilas-server nilas-query nilas-platform nilas-demo weed aws python python3 curl jq openssl
    awk bash cat chmod cmp cp cut date diff env grep head ls mkdir sed sh sleep sort tail tee timeout tr wc
""".split()
SEARCH_PATH = os.pathsep.join([str(BINARIES), str(pathlib.Path(sys.executable).parent), os.environ["PATH"]])
# Arguments: a scratch directory, the `ip` program, and the command to run.
SETUP = """
"$2" link set lo up
mount -n -t tmpfs tmpfs /run
mkdir /run/upper /run/overlay
mount -n -t overlay overlay -o lowerdir=/etc,upperdir=/run/upper,workdir=/run/overlay /etc
for name in cache log; do mkdir -p "$1/$name"; mount -n --bind "$1/$name" "/var/$name"; done
hostname localhost
shift 2
exec "$@"
"""


@contextlib.contextmanager
def sandbox(folder):
    """Yields a function that calls `runner.run_page` inside. Every process in there ends with the context."""
    for program in ("curl", "jq", "openssl"):
        programs.debian(program)
    (folder / "bin").mkdir()
    for program in PROGRAMS:
        # Not a link: Python finds its virtual environment by the path that it was started with.
        wrapper = folder / "bin" / program
        wrapper.write_text(f'#!/bin/sh\nexec "{shutil.which(program, path=SEARCH_PATH)}" "$@"\n')
        wrapper.chmod(0o755)
    machine.require_namespaces()
    as_root = ["--map-root-user"] if os.geteuid() else []
    enter = ["unshare", *as_root, "--net", "--uts", "--pid", "--mount-proc", "--kill-child"]
    enter += ["sh", "-ec", SETUP, "setup", folder, programs.debian("ip", "iproute2")]
    mount.run(*enter, "true")
    command = [*enter, sys.executable, "-m", "lakehouse.docs.runner", folder]
    package = pathlib.Path(__file__).parents[2]
    with subprocess.Popen(command, cwd=package, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as runner:
        try:
            yield lambda **arguments: call(runner, arguments)
        finally:
            runner.kill()
