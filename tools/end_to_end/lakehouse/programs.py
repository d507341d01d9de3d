"""Programs that tests need: taken from the PATH, or installed from Debian or conda-forge."""

import contextlib
import fcntl
import importlib
import os
import shlex
import shutil
import subprocess
import sys
from typing import Any

from .recorder import REPOSITORY

ROOT = REPOSITORY / "target" / "programs"
APT_INSTALL = REPOSITORY / "tools" / "checks" / "apt-install"
NEEDS_PACKAGES = f"needs these Debian packages or their equivalents: sudo {shlex.quote(str(APT_INSTALL))}"
STANDARD_ERROR = 2
# Arguments of `conda`.
MDBOOK = ("mdbook", "mdbook=0.5.2")


class Missing(RuntimeError):
    """The machine lacks something that this process cannot supply. The test is skipped, so the message says how to get it."""


def debian(program, *packages):
    """The path of `program`. As root, apt installs `packages` (default: its name) if it is missing."""
    packages = packages or (program,)
    with _lock():
        is_present = which(program)
    if not is_present:
        apt_install(*packages)
    return which(program)


def debian_file(path, package):
    """`path`. As root, apt installs `package` if it is missing."""
    with _lock():
        is_present = path.exists()
    if not is_present:
        apt_install(package)
    return path


def apt_install(*packages):
    if os.geteuid() != 0 or not shutil.which("apt-get"):
        raise Missing(" ".join([NEEDS_PACKAGES, *packages]))
    with _lock():
        run_installer([APT_INSTALL, *packages])


def conda(program, pinned_package):
    """The path of `program` from conda-forge's `name=version`, installed under target/ by micromamba.

    Without micromamba, the program on the PATH is used, whatever its version.
    """
    if not shutil.which("micromamba"):
        if found := which(program):
            return found
        raise Missing(f"needs {program}: put it on the PATH, or install micromamba, which then fetches it")
    folder = ROOT / pinned_package.replace("=", "-")
    with _lock():
        if not (folder / "bin" / program).exists():
            announce("micromamba", folder, pinned_package)
            place = ["--root-prefix", ROOT / "mamba", "--prefix", folder]
            source = ["--override-channels", "--channel", "conda-forge", pinned_package]
            run_installer(["micromamba", "create", "--yes", "--quiet", *place, *source])
    return str(folder / "bin" / program)


def iceberg_compaction() -> Any:
    """The module. It has a wheel only for Python 3.11, and its source is a large Rust build."""
    try:
        return importlib.import_module("iceberg_compaction")
    except ModuleNotFoundError:
        raise Missing("iceberg-compaction needs Python 3.11: put that on the PATH as python3, and delete target/python-*") from None


def announce(installer: str, folder: object, *packages: str) -> None:
    print(f"installing with {installer} into {folder}: {' '.join(packages)}", file=sys.stderr, flush=True)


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
