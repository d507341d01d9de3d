"""Boots a Debian directory under QEMU, so that a test has systemd and cgroup v2 whatever its own machine uses.

The processor is emulated, which needs no KVM. The guest has no network.
"""

import pathlib
import subprocess

from . import guest_packages
from .deployment import output, tool

PACKAGES = "linux-image-cloud-amd64 systemd"
PASSED = "The script has passed."
UNIT = f"""[Unit]
SuccessAction=poweroff-immediate
FailureAction=poweroff-immediate
[Service]
Type=oneshot
TimeoutStartSec=50min
StandardOutput=tty
ExecStart=/bin/sh -ex /script.sh
ExecStart=/bin/echo {PASSED}
"""
KERNEL_ARGUMENTS = "root=/dev/vda rw console=ttyS0 quiet panic=-1 init=/lib/systemd/systemd systemd.unit=script.service"


def run(root: pathlib.Path, script: str) -> None:
    """Runs a script that must succeed, as root on a copy of `root`. That must have `PACKAGES` installed."""
    (root / "script.sh").write_text(script)
    (root / "etc/systemd/system/script.service").write_text(UNIT)
    disk = root.with_suffix(".ext4")
    command: list[object] = [*guest_packages.tools().qemu(), "-accel", "tcg", "-smp", 2, "-m", "4G", "-nodefaults", "-no-reboot"]
    command += ["-display", "none", "-serial", "stdio", "-drive", f"file={disk},format=raw,if=virtio,cache=unsafe"]
    command += ["-kernel", root / "vmlinuz", "-initrd", root / "initrd.img", "-append", KERNEL_ARGUMENTS]
    try:
        output(tool("mkfs.ext4", "e2fsprogs"), "-d", root, disk, "32G")
        console = output(*command, stdin=subprocess.DEVNULL, errors="replace")
    finally:
        disk.unlink(missing_ok=True)
    print(console)
    assert PASSED in console
