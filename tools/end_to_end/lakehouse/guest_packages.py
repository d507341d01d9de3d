"""QEMU, Debian's kernels and the tools of an emulated machine, downloaded by apt and unpacked under target/programs.

Nothing is installed on the system, so this needs no root. An installed kernel would change how the host boots, and
Debian's QEMU conflicts with the backport of `qemu-utils`.
"""

import contextlib
import dataclasses
import fcntl
import pathlib
import platform
import re
import subprocess
import tempfile
from collections.abc import Iterator

from . import programs

ROOT = programs.ROOT / "guest"
# The packages of each series. The cloud kernels lack the drivers of the emulated machine.
KERNELS = {"6.1": r"^linux-image-6\.1\.0-[0-9]+-amd64$", "6.12": r"^linux-image-6\.12\.[0-9]+\+deb[0-9]+-amd64$"}
TOOLS = ("qemu-system-x86", "qemu-system-common", "qemu-system-data", "seabios", "busybox-static", "xfsprogs")
LIBRARY_FOLDERS = ("usr/lib/x86_64-linux-gnu", "lib/x86_64-linux-gnu")


@dataclasses.dataclass(frozen=True)
class Tools:
    """The files of `TOOLS`, and of those of their dependencies that the host lacks."""

    root: pathlib.Path

    def program(self, name: str) -> pathlib.Path:
        paths = (self.root / folder / name for folder in ("usr/bin", "usr/sbin", "bin", "sbin"))
        return next(path for path in paths if path.exists())

    def command(self, name: str) -> list[str]:
        """The beginning of a command line that runs the program on the host."""
        libraries = ":".join(str(self.root / folder) for folder in LIBRARY_FOLDERS)
        modules = self.root / LIBRARY_FOLDERS[0] / "qemu"
        return ["env", f"LD_LIBRARY_PATH={libraries}", f"QEMU_MODULE_DIR={modules}", str(self.program(name))]

    def qemu(self) -> list[str]:
        """The same for QEMU, with its firmware."""
        firmware = self.root / "usr/share"
        return [*self.command("qemu-system-x86_64"), "-L", str(firmware / "qemu"), "-L", str(firmware / "seabios")]


def tools() -> Tools:
    folder = ROOT / "tools"
    with _lock():
        if not folder.exists():
            programs.announce("apt", folder, *TOOLS)
            with _unpacking_into(folder) as (apt, downloads):
                archives = f"--option=Dir::Cache::Archives={downloads}"
                install = ["install", "--download-only", "--no-install-recommends", "--yes"]
                programs.run_installer(["apt-get", *apt, archives, *install, *TOOLS])
                # `install` leaves out the packages that the host has.
                programs.run_installer(["apt-get", *apt, "download", *TOOLS], cwd=downloads)
    return Tools(folder)


def kernel(series: str) -> pathlib.Path:
    """The files of a kernel of one of `KERNELS`: the newest that apt offers at the first use."""
    folder = ROOT / f"linux-{series}"
    with _lock():
        if not folder.exists():
            with _unpacking_into(folder) as (apt, downloads):
                found = subprocess.check_output(["apt-cache", *apt, "search", "--names-only", KERNELS[series]], text=True)
                names = [line.split()[0] for line in found.splitlines() if re.match(KERNELS[series], line.split()[0])]
                if not names:
                    raise programs.Missing(f"needs Linux {series} from apt, as Debian 12 has it with its security updates")
                newest = max(names, key=lambda name: [int(number) for number in re.findall(r"\d+", name)])
                programs.announce("apt", folder, newest)
                programs.run_installer(["apt-get", *apt, "download", newest], cwd=downloads)
    return folder


@contextlib.contextmanager
def _unpacking_into(folder: pathlib.Path) -> Iterator[tuple[list[str], pathlib.Path]]:
    """Yields apt's options for package lists of its own, and a folder for downloads. `folder` appears only when complete."""
    if platform.machine() != "x86_64" or not programs.which("apt-get"):
        raise programs.Missing("needs Debian on x86-64, for the packages of an emulated machine")
    with tempfile.TemporaryDirectory(dir=ROOT) as temporary:
        lists, downloads, unpacked = (pathlib.Path(temporary, name) for name in ("lists", "downloads", "unpacked"))
        (lists / "partial").mkdir(parents=True)
        (downloads / "partial").mkdir(parents=True)
        settings = {"Dir::State::Lists": lists, "Dir::Cache": temporary, "Debug::NoLocking": 1, "APT::Sandbox::User": "root"}
        apt = ["--quiet=2", *(f"--option={name}={value}" for name, value in settings.items())]
        programs.run_installer(["apt-get", *apt, "update"])
        yield apt, downloads
        for package in downloads.glob("*.deb"):
            programs.run_installer(["dpkg-deb", "--extract", package, unpacked])
        unpacked.rename(folder)


@contextlib.contextmanager
def _lock() -> Iterator[None]:
    ROOT.mkdir(parents=True, exist_ok=True)
    with (ROOT / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield
