"""Replays the last stage of the Dockerfile without Docker, in a directory made by debootstrap. It needs root."""

import os
import pathlib
import re
import shutil
import tempfile
from collections.abc import Iterator

from . import machine, programs
from .deployment import output
from .recorder import REPOSITORY

PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
# As in Debian's slim image: packages start no service and install no manuals.
SLIM = r"""printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d
chmod +x /usr/sbin/policy-rc.d
printf '%s\n' force-unsafe-io 'path-exclude /usr/share/doc/*' 'path-exclude /usr/share/locale/*' >/etc/dpkg/dpkg.cfg.d/slim"""


def debian(root: pathlib.Path) -> pathlib.Path:
    """Creates `root` as a minimal Debian 12."""
    machine.require_root()
    base, debootstrap = programs.ROOT / "bookworm", programs.debian("debootstrap")
    if not base.exists():
        with tempfile.TemporaryDirectory(dir=programs.ROOT) as folder:
            # debootstrap mounts /proc and /sys, and would leave them mounted if it were killed.
            output("unshare", "--mount", debootstrap, "--variant=minbase", "bookworm", f"{folder}/base")
            os.rename(f"{folder}/base", base)
    output("cp", "--archive", base, root)
    for name in ["hosts", "resolv.conf"]:
        shutil.copy(f"/etc/{name}", root / "etc")
    return root


def chroot(root: pathlib.Path, script: str, **variables: str) -> str:
    # The caller's PATH and TMPDIR name folders outside the root.
    environment = {**os.environ, "PATH": PATH, "TMPDIR": "/tmp", "DEBIAN_FRONTEND": "noninteractive", **variables}
    return output("chroot", root, "sh", "-ec", script, env=environment)


def instructions() -> list[tuple[str, str]]:
    stage = (REPOSITORY / "Dockerfile").read_text().replace("\\\n", "").split("FROM debian:bookworm-slim\n")[1]
    return re.findall(r"^([A-Z]+) (.*)$", stage, re.MULTILINE)


def scripts() -> list[str]:
    """What to run in `debian`'s directory, with the build arguments as variables."""
    return [SLIM, *(arguments for name, arguments in instructions() if name == "RUN"), "apt-get clean"]


def copies(binaries: pathlib.Path) -> Iterator[tuple[pathlib.Path, str]]:
    """Each copied file, and its relative path in the image. `binaries` stands in for the build stage."""
    for name, arguments in instructions():
        if name != "COPY":
            continue
        _, *sources, destination = arguments.split()
        for source in sources:
            folder = binaries if source.startswith("/build/target/") else REPOSITORY
            pattern = re.sub(r"^/build/(target/[^/]+/)?", "", source)
            for path in folder.glob(pattern) if "[" in pattern else [folder / pattern]:
                yield path, destination.lstrip("/") + path.name
