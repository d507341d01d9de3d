"""Unpacks CRIU 4.2 or later from Debian 14 under target/, with its own libraries. Older ones fail on recent kernels."""

import os
import pathlib
import subprocess
import tempfile

from . import programs

SUITE = "forky"
FOLDER = programs.ROOT / f"criu-{SUITE}"
SCRIPT = f"""#!/bin/sh
root="${{0%/*}}/../root"
libraries="$root/usr/lib/{os.uname().machine}-linux-gnu"
exec "$libraries"/ld-linux* --library-path "$libraries" "$root/usr/sbin/criu" "$@"
"""


def install() -> pathlib.Path:
    """The directory to put on the PATH."""
    script = FOLDER / "bin/criu"
    if not script.exists():
        root = FOLDER / "root"
        root.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory() as state:
            for package in _download(pathlib.Path(state)):
                programs.run_installer(["dpkg-deb", "--extract", package, root])
        script.parent.mkdir(exist_ok=True)
        script.touch(0o755)
        script.write_text(SCRIPT)
    return script.parent


def _download(state: pathlib.Path) -> list[pathlib.Path]:
    """Uses the machine's mirror, but none of its package lists or installed packages."""
    if not programs.which("apt-get"):
        raise programs.Missing("CRIU for the tests can be installed only on Debian")
    query = ["apt-get", "indextargets", "--format=$(REPO_URI)", "Label: Debian"]
    mirrors = subprocess.check_output(query, text=True).split()
    if not mirrors:
        raise programs.Missing("apt knows no Debian mirror: sudo apt-get update")
    (state / "sources.list").write_text(f"deb {mirrors[0]} {SUITE} main\n")
    paths = {"State": state, "State::status": os.devnull, "Cache": state, "Etc::SourceList": state / "sources.list"}
    apt = ["apt-get", "--quiet=2", "--option=Dir::Etc::SourceParts=-", "--option=Debug::NoLocking=true"]
    apt += [f"--option=Dir::{name}={path}" for name, path in paths.items()]
    programs.run_installer([*apt, "update"])
    programs.run_installer([*apt, "install", "--download-only", "--no-install-recommends", "criu"])
    return sorted(state.glob("archives/*.deb"))
