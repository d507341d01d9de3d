"""Pinned npm packages, installed once under target/ and shared by test processes."""

import fcntl
import os
import shutil
import subprocess

from .recorder import REPOSITORY

ROOT = REPOSITORY / "target" / "npm"


def install(name, *pinned_packages):
    """A folder whose `node_modules` holds the packages, each given as `package@version`."""
    folder = ROOT / name
    folder.mkdir(parents=True, exist_ok=True)
    stamp, wanted = folder / "installed.txt", "\n".join(pinned_packages)
    # One lock for all folders: two runs of apt-get would also collide.
    with (ROOT / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        _install_node()
        if not stamp.exists() or stamp.read_text() != wanted:
            (folder / "package.json").write_text('{"private": true}\n')
            options = ["--save-exact", "--ignore-scripts", "--no-audit", "--no-fund", "--loglevel=error"]
            subprocess.run(["npm", "install", *options, *pinned_packages], cwd=folder, check=True)
            stamp.write_text(wanted)
    return folder


def _install_node():
    if shutil.which("node") and shutil.which("npm"):
        return
    if os.geteuid() != 0 or not shutil.which("apt-get"):
        raise RuntimeError("node or npm is not on the PATH: install Node.js (Debian: nodejs and npm)")
    subprocess.run(["apt-get", "update", "--quiet=2"], check=True)
    command = ["apt-get", "install", "--yes", "--quiet=2", "--no-install-recommends", "nodejs", "npm"]
    subprocess.run(command, check=True)
