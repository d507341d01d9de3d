"""Programs that tests need: taken from the PATH, or installed from Debian or conda-forge."""

import contextlib
import fcntl
import os
import shutil
import subprocess
from typing import Any

from .recorder import REPOSITORY

ROOT = REPOSITORY / "target" / "programs"
STANDARD_ERROR = 2
# Arguments of `conda`.
MDBOOK = ("mdbook", "mdbook=0.5.2")


class Missing(RuntimeError):
    """A program is not installed, and this process cannot install it."""


def debian(program, *packages):
    """The path of `program`. As root, apt installs `packages` (default: its name) if it is missing."""
    packages = packages or (program,)
    with _lock():
        if not which(program):
            _apt_install(f"{program} is not on the PATH", packages)
    return which(program)


def debian_file(path, package):
    """`path`. As root, apt installs `package` if it is missing."""
    with _lock():
        if not path.exists():
            _apt_install(f"{path} is missing", [package])
    return path


def _apt_install(reason, packages):
    if os.geteuid() != 0 or not shutil.which("apt-get"):
        raise Missing(f"{reason}: sudo apt-get install {' '.join(packages)}")
    apt = ["apt-get", "--quiet=2", "--option=DPkg::Lock::Timeout=300"]
    quiet = {**os.environ, "DEBIAN_FRONTEND": "noninteractive"}
    run_installer([*apt, "update"])
    run_installer([*apt, "install", "--yes", "--no-install-recommends", *packages], env=quiet)


def conda(program, pinned_package):
    """The path of `program` from conda-forge's `name=version`, installed under target/ by micromamba.

    Without micromamba, the program on the PATH is used, whatever its version.
    """
    if not shutil.which("micromamba"):
        if found := which(program):
            return found
        raise Missing(f"{program} is not on the PATH: install it, or micromamba to have it installed")
    folder = ROOT / pinned_package.replace("=", "-")
    with _lock():
        if not (folder / "bin" / program).exists():
            place = ["--root-prefix", ROOT / "mamba", "--prefix", folder]
            source = ["--override-channels", "--channel", "conda-forge", pinned_package]
            run_installer(["micromamba", "create", "--yes", "--quiet", *place, *source])
    return str(folder / "bin" / program)


def run_installer(command: list, **options: Any) -> None:
    """Sends the installer's output to standard error, because the caller's standard output may be JSON."""
    subprocess.run(command, check=True, stdout=STANDARD_ERROR, **options)


def which(program):
    return shutil.which(program) or shutil.which(program, path="/usr/sbin:/sbin")


@contextlib.contextmanager
def _lock():
    ROOT.mkdir(parents=True, exist_ok=True)
    with (ROOT / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield
