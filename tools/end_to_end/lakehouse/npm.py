"""Pinned npm packages, installed once under target/ and shared by test processes."""

import fcntl
import json
import subprocess

from . import programs
from .recorder import REPOSITORY

ROOT = REPOSITORY / "target" / "npm"
NODE_VERSION_MIN = 20
# Nothing newer is installed, which pins the dependencies too. Advance it with the versions below.
RELEASED_BEFORE = "2027-01-04"
# Arguments of `install`.
AZURITE = ("azurite", "azurite@3.37.0")
DASHBOARD = ("dashboard", "playwright-core@1.64.1", "axe-core@4.14.1")
SDK = ("sdk", "typescript@7.1.2", "@types/node@20.19.43", "eslint@10.17.0", "@eslint/js@10.0.1", "apache-arrow@21.2.0")
# Azurite loads this telemetry client even with telemetry off. Its current version adds 200 packages.
OVERRIDES = {"azurite": {"applicationinsights": "1.8.10"}}


def install(name, *pinned_packages):
    """A folder whose `node_modules` holds the packages, each given as `package@version`."""
    folder = ROOT / name
    folder.mkdir(parents=True, exist_ok=True)
    stamp, wanted = folder / "installed.txt", "\n".join([*pinned_packages, RELEASED_BEFORE])
    programs.debian("npm", "nodejs", "npm")
    version = subprocess.check_output([programs.debian("node", "nodejs"), "--version"], text=True)
    if int(version.removeprefix("v").partition(".")[0]) < NODE_VERSION_MIN:
        raise programs.Missing(f"needs Node.js {NODE_VERSION_MIN} or newer: put it on the PATH")
    with (ROOT / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not stamp.exists() or stamp.read_text() != wanted:
            (folder / "package.json").write_text(json.dumps({"private": True, "overrides": OVERRIDES.get(name, {})}))
            programs.announce("npm", folder, *pinned_packages)
            options = ["--save-exact", "--ignore-scripts", "--no-audit", "--no-fund", "--loglevel=error"]
            options.append(f"--before={RELEASED_BEFORE}")
            programs.run_installer(["npm", "install", *options, *pinned_packages], cwd=folder)
            stamp.write_text(wanted)
    return folder
