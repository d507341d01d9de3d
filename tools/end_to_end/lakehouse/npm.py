"""Pinned npm packages, installed once under target/ and shared by test processes."""

import fcntl

from . import programs
from .recorder import REPOSITORY

ROOT = REPOSITORY / "target" / "npm"
# Arguments of `install`.
AZURITE = ("azurite", "azurite@3.37.0")
DASHBOARD = ("dashboard", "playwright-core@1.64.1", "axe-core@4.14.1")


def install(name, *pinned_packages):
    """A folder whose `node_modules` holds the packages, each given as `package@version`."""
    folder = ROOT / name
    folder.mkdir(parents=True, exist_ok=True)
    stamp, wanted = folder / "installed.txt", "\n".join(pinned_packages)
    programs.debian("npm", "nodejs", "npm")
    with (ROOT / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not stamp.exists() or stamp.read_text() != wanted:
            (folder / "package.json").write_text('{"private": true}\n')
            options = ["--save-exact", "--ignore-scripts", "--no-audit", "--no-fund", "--loglevel=error"]
            programs.run_installer(["npm", "install", *options, *pinned_packages], cwd=folder)
            stamp.write_text(wanted)
    return folder
