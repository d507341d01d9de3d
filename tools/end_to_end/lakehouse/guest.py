"""An emulated machine with the hardware that a test's host may lack: NVMe drives with poll queues, a network card and two
NUMA nodes. It shows behaviour, never speed.

QEMU boots one of Debian's kernels, without KVM. The guest's files are an initramfs with BusyBox and the programs that the
test names, so only its two drives survive a boot. It reaches only the named ports of the host's loopback. Commands and their
results travel over a serial port, and everything else that the guest prints goes to its console.

`kill` loses the guest's memory and the writes in flight. A write that a drive has completed survives, even without a flush.
"""

import base64
import io
import lzma
import os
import pathlib
import re
import select
import shlex
import shutil
import subprocess
import time
from collections.abc import Sequence
from typing import Self

from . import guest_packages
from .process import Child

# The guest's address, and the one at which it reaches the host's ports.
ADDRESS, HOST_ADDRESS = "10.0.2.15", "10.0.2.100"
# A link to the first drive.
RAW_DRIVE = "/dev/drive-1"
# Where the second drive is mounted.
XFS_FOLDER = "/xfs"
# An ordinary user.
USER = "tester"
# The images are sparse. XFS needs 300 MiB.
DRIVE_BYTES = 1 << 30
# A boot takes ten seconds on an idle host, and minutes on a busy one.
BOOT_SECONDS_MAX = 600
COMMAND_SECONDS_MAX = 120
# XFS needs a CRC-32C, but does not name a module for it.
MODULES = ("e1000e", "nvme", "crc32c_generic", "xfs")
XZ_MAGIC = b"\xfd7zXZ\0"
# The first process. It ends at any error, and the kernel's panic then ends QEMU.
INIT = f"""#!/bin/busybox sh
set -e
/bin/busybox --install -s /bin
mkdir -p /proc /sys /dev /etc /tmp {XFS_FOLDER}
mount -t proc proc /proc; mount -t sysfs sys /sys; mount -t devtmpfs dev /dev
chmod 755 /; chmod 1777 /tmp
printf 'root:x:0:0::/:/bin/sh\\n{USER}:x:1000:1000::/tmp:/bin/sh\\n' > /etc/passwd
for module in /modules/*; do
    case $module in *-nvme.ko) insmod $module poll_queues=$(nproc) ;; *) insmod $module ;; esac
done
ip link set lo up; ip link set eth0 up; ip address add {ADDRESS}/24 dev eth0
until [ -e /dev/nvme0n1 ] && [ -e /dev/nvme0n2 ] && [ $(cat /sys/class/net/eth0/carrier) = 1 ]; do sleep 0.1; done
# The kernel numbers the drives in the order in which it finds them.
for name in nvme0n1 nvme0n2; do ln -s $name /dev/drive-$(cat /sys/block/$name/nsid); done
mount -t xfs /dev/drive-2 {XFS_FOLDER}

exec 3<> /dev/ttyS1
stty raw -echo 115200 <&3
echo booted >&3
while read -r script <&3; do
    echo "$script" | base64 -d > /script
    sh -e /script > /output 2>&1 3<&- && status=0 || status=$?
    echo "$status $(base64 -w 0 /output)" >&3
done
"""


class Guest:
    """A machine that runs Linux `series`, with `programs` in /bin. Its drives and its console's log are in `folder`.

    The host reaches the guest's `ports` under the same numbers on its own loopback, through the network card. The guest
    reaches the `host_ports` of the host's loopback at `HOST_ADDRESS`.
    """

    # On a busy host, the kernel's test of the timer's interrupt can fail.
    KERNEL_ARGUMENTS = "console=ttyS0 quiet panic=-1 oops=panic no_timer_check"

    def __init__(
        self,
        series: str,
        folder: pathlib.Path,
        programs: Sequence[pathlib.Path],
        ports: Sequence[int] = (),
        host_ports: Sequence[int] = (),
    ) -> None:
        self.folder, self.ports = folder, ports
        self._host_ports = host_ports
        self._tools, self._kernel = guest_packages.tools(), guest_packages.kernel(series)
        folder.mkdir(parents=True, exist_ok=True)
        self._write_initramfs(programs)
        for name in ("raw.img", "xfs.img"):
            with (folder / name).open("wb") as image:
                image.truncate(DRIVE_BYTES)
        subprocess.run([*self._tools.command("mkfs.xfs"), "-q", folder / "xfs.img"], check=True)
        self.boot()

    def boot(self) -> None:
        """Starts the machine, which must not be running, and waits until it accepts commands."""
        # New pipes, because the old ones may hold half a line.
        self._commands, self._results = (_open_new_pipe(self.folder / name) for name in ("control.in", "control.out"))
        self._qemu = Child("QEMU", self._command_line(), self.folder / "console.log")
        try:
            assert self._read_line(BOOT_SECONDS_MAX) == "booted"
        except BaseException:
            self.kill()
            raise

    def kill(self) -> None:
        """Ends the machine at once, as a crash would. Does nothing if it has been killed already."""
        self._qemu.process.kill()
        self._qemu.process.wait()
        self._commands.close()
        self._results.close()

    def run(self, script: str) -> str:
        """The output of a shell script that must succeed. It runs as root. Only one thread may call this at a time."""
        self._commands.write(base64.b64encode(script.encode()) + b"\n")
        status, _, encoded = self._read_line(COMMAND_SECONDS_MAX).partition(" ")
        output = base64.b64decode(encoded).decode(errors="replace")
        if status != "0":
            raise RuntimeError(f"`{script}` ended with {status} in the guest:\n{output}\n{self.console()[-4000:]}")
        return output

    def write(self, path: str, text: str) -> None:
        """For small files: the serial port is slow."""
        self.run(f"printf %s {shlex.quote(text)} > {shlex.quote(path)}")

    def console(self) -> str:
        """What QEMU, the kernel and the writers of /dev/console have printed, in all boots."""
        return self._qemu.text()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def _read_line(self, seconds_max: float) -> str:
        line, deadline = b"", time.monotonic() + seconds_max
        while not line.endswith(b"\n"):
            if select.select([self._results], [], [], 1)[0]:
                line += self._results.read(1 << 16)
            elif self._qemu.process.poll() is not None:
                raise RuntimeError(f"the guest has stopped:\n{self.console()[-4000:]}")
            elif time.monotonic() > deadline:
                raise RuntimeError(f"the guest did not respond in {seconds_max} s:\n{self.console()[-4000:]}")
        return line.decode().strip()

    def _processors_and_memory(self) -> list[str]:
        options = ["-cpu", "max", "-smp", "2,sockets=2", "-m", "2G"]
        for node in range(2):
            options += ["-object", f"memory-backend-ram,id=memory{node},size=1G"]
            options += ["-numa", f"node,cpus={node},memdev=memory{node}"]
        return options

    def _kernel_image(self) -> pathlib.Path:
        (image,) = self._kernel.glob("boot/vmlinuz-*")
        return image

    def _command_line(self) -> list[object]:
        command: list[object] = ["nice", "-n", 10, *self._tools.qemu(), "-nodefaults", "-no-reboot", "-display", "none"]
        command += ["-accel", "tcg", "-machine", "q35", *self._processors_and_memory()]
        command += ["-kernel", self._kernel_image(), "-initrd", self.folder / "initramfs.cpio"]
        command += ["-append", self.KERNEL_ARGUMENTS]
        command += ["-serial", "stdio", "-serial", f"pipe:{self.folder / 'control'}"]
        command += ["-device", "nvme,serial=1"]
        for namespace, name in enumerate(("raw", "xfs"), start=1):
            command += ["-drive", f"file={self.folder / name}.img,if=none,id={name},format=raw,cache=unsafe"]
            command += ["-device", f"nvme-ns,drive={name},nsid={namespace}"]
        network = ["user", "id=network", "restrict=on", "ipv6=off"]
        network += [f"hostfwd=tcp:127.0.0.1:{port}-{ADDRESS}:{port}" for port in self.ports]
        # Without a command for each connection, QEMU would forward only one.
        relay = f"{shlex.quote(str(self._tools.program('busybox')))} nc 127.0.0.1"
        network += [f"guestfwd=tcp:{HOST_ADDRESS}:{port}-cmd:{relay} {port}" for port in self._host_ports]
        # Through virtio-net, the kernel would copy what SEND_ZC sends.
        return [*command, "-netdev", ",".join(network), "-device", "e1000e,netdev=network,romfile="]

    def _write_initramfs(self, programs: Sequence[pathlib.Path]) -> None:
        root, busybox = self.folder / "root", self._tools.program("busybox")
        files = {f"bin/{program.name}": program for program in (busybox, *programs)}
        for program in programs:
            # For a static program, ldd fails and lists nothing.
            libraries = subprocess.run(["ldd", program], capture_output=True, text=True, check=False).stdout
            files |= {path[1:]: pathlib.Path(path) for path in re.findall(r"(/\S+) \(0x", libraries)}
        for name, source in files.items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(source, root / name)
        (root / "modules").mkdir()
        for position, (name, module) in enumerate(_modules(self._kernel).items()):
            (root / f"modules/{position:02}-{name}.ko").write_bytes(module)
        (root / "init").write_text(INIT)
        paths = sorted(root.rglob("*"))
        for path in paths:
            path.chmod(0o755)
        names = "\n".join(str(path.relative_to(root)) for path in paths)
        with (self.folder / "initramfs.cpio").open("wb") as archive:
            command = [str(busybox), "cpio", "-o", "-H", "newc", "-R", "0:0"]
            subprocess.run(command, input=names, text=True, stdout=archive, cwd=root, check=True)
        shutil.rmtree(root)


class SmallGuest(Guest):
    """For tests that boot often: one processor, and a kernel that the host has unpacked. Its series must be 6.1."""

    KERNEL_ARGUMENTS = f"{Guest.KERNEL_ARGUMENTS} mitigations=off cryptomgr.notests init_on_alloc=0"

    def _processors_and_memory(self) -> list[str]:
        return ["-cpu", "max,la57=off", "-m", "2G"]

    def _kernel_image(self) -> pathlib.Path:
        image = self.folder / "vmlinux"
        if not image.exists():
            packed = super()._kernel_image().read_bytes()
            image.write_bytes(lzma.LZMADecompressor().decompress(packed[packed.index(XZ_MAGIC) :]))
        return image


def _modules(kernel: pathlib.Path) -> dict[str, bytes]:
    """The code of `MODULES` and their dependencies by name, in an order in which they can be loaded."""
    paths = {path.name.partition(".")[0].replace("-", "_"): path for path in kernel.rglob("*.ko*")}
    ordered: dict[str, bytes] = {}

    def add(name: str) -> None:
        # A module without a file is built into the kernel.
        if name in ordered or name not in paths:
            return
        code = paths[name].read_bytes()
        if paths[name].suffix == ".xz":
            code = lzma.decompress(code)
        for dependencies in re.findall(rb"\0depends=([\w,-]+)\0", code):
            for dependency in dependencies.decode().replace("-", "_").split(","):
                add(dependency)
        ordered[name] = code

    for name in MODULES:
        add(name)
    return ordered


def _open_new_pipe(path: pathlib.Path) -> io.FileIO:
    """Opened for reading and writing, so that it does not wait for QEMU."""
    path.unlink(missing_ok=True)
    os.mkfifo(path)
    return io.FileIO(path, "r+")
