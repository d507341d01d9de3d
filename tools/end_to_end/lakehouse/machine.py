"""What tests need of the machine and the user. Each `require_` function raises `Missing`, which skips the test."""

import functools
import os
import pathlib
import resource
import subprocess

from .programs import Missing, which

NEEDS_ROOT = "needs root: run the tests as root, for example in a virtual machine"
# With the usual limits, all processes of a user together have rings for 50 shards and pipes for 64.
ORDINARY_SHARDS_MAX = 8
AMPLE_LOCKED_BYTES = 64 << 20


def require_root() -> None:
    if os.geteuid() != 0:
        raise Missing(NEEDS_ROOT)


def require_namespaces() -> None:
    """An ordinary user gets the other kinds inside a user namespace."""
    if os.geteuid() != 0 and not _can_unshare(True):
        settings = "user.max_user_namespaces, and on Ubuntu kernel.apparmor_restrict_unprivileged_userns"
        raise Missing(f"needs user namespaces: allow them with sysctl ({settings})")


def sandbox_mode() -> str:
    """The value of `platform.sandbox` with which deployments run here: in a sandbox if the machine can create one."""
    return "auto" if which("runc") and _can_unshare(os.geteuid() != 0) else "off"


def require_tracing() -> None:
    """For attaching strace to a process that it did not start."""
    if os.geteuid() != 0 and _sysctl("kernel/yama/ptrace_scope") != 0:
        raise Missing("needs to attach to a process: sudo sysctl kernel.yama.ptrace_scope=0")


def require_shards(count: int) -> None:
    """A large node would leave no rings and pipes to the tests that run beside it."""
    if os.geteuid() == 0 or count <= ORDINARY_SHARDS_MAX:
        return
    _, locked_bytes = resource.getrlimit(resource.RLIMIT_MEMLOCK)
    if 0 <= locked_bytes < AMPLE_LOCKED_BYTES or _sysctl("fs/pipe-user-pages-soft") != 0:
        raise Missing("needs higher limits: sudo prlimit --pid $$ --memlock=unlimited; sudo sysctl fs.pipe-user-pages-soft=0")


@functools.cache
def _can_unshare(in_user_namespace: bool) -> bool:
    command = ["unshare", *["--map-root-user"] * in_user_namespace, "--net", "--pid", "--fork", "--mount-proc", "true"]
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


def _sysctl(name: str) -> int:
    """0 if the kernel lacks the setting."""
    path = pathlib.Path("/proc/sys", name)
    return int(path.read_text()) if path.exists() else 0
