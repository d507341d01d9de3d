"""Keeps a kubelet from changing the machine that runs the tests. It needs root and cgroup v1.

A kubelet assumes that it owns its machine: it changes kernel settings, and creates cgroups, mounts and network rules. So
the whole cluster runs in new namespaces and cgroups, where the kernel's settings are read-only and appear to have the
values that the kubelet wants. When the first process ends, the kernel removes everything except the cgroups.
"""

import contextlib
import os
import pathlib
import subprocess
from collections.abc import Iterator

from .deployment import output, wait
from .process import DIE_WITH_PARENT

CGROUPS = pathlib.Path("/sys/fs/cgroup")
SETTINGS = pathlib.Path("/proc/sys")
KUBELET_SETTINGS = {
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1_000_000,
    "kernel/keys/root_maxbytes": 25_000_000,
}
# What kube-proxy and the network plugin would change.
NETWORK_SETTINGS = ["net/ipv4/ip_forward", "net/netfilter/nf_conntrack_max", "net/netfilter/nf_conntrack_buckets"]
UNSHARE = ["unshare", "--mount", "--net", "--pid", "--cgroup", "--uts", "--ipc", "--fork", "--kill-child", "--mount-proc"]


def is_possible() -> bool:
    return os.geteuid() == 0 and (CGROUPS / "memory" / "tasks").exists()


def machine_settings() -> dict[str, str]:
    return {name: (SETTINGS / name).read_text() for name in [*KUBELET_SETTINGS, *NETWORK_SETTINGS] if (SETTINGS / name).exists()}


def cover_machine() -> None:
    """Hides or protects what the new namespaces still share with the machine."""
    if os.getpid() != 1:
        raise RuntimeError("this process is not confined; run lakehouse.kubernetes_cluster instead")
    hierarchies = _hierarchies()
    output("mount", "--types=sysfs", "--read-only", "sysfs", "/sys")
    for path in [CGROUPS, "/run", "/var/lib", "/var/log", "/opt", "/usr/libexec"]:
        output("mount", "--types=tmpfs", "--options=mode=755", "tmpfs", path)
    for controllers, mount, _ in hierarchies:
        mount.mkdir()
        options = ["--types=cgroup", f"--options={controllers}"] if controllers else ["--types=cgroup2"]
        output("mount", *options, "cgroup", mount)
    output("mount", "--bind", "/dev/null", "/dev/kmsg")
    for section in SETTINGS.iterdir():
        if section.name != "net":
            output("mount", "--bind", "--read-only", section, section)
    for name, value in KUBELET_SETTINGS.items():
        substitute = pathlib.Path("/run", name.replace("/", "."))
        substitute.write_text(f"{value}\n")
        output("mount", "--bind", substitute, SETTINGS / name)
    output("mount", "--make-rshared", "/")


def _hierarchies() -> list[tuple[str, pathlib.Path, pathlib.Path]]:
    """The controllers and the mount point of each cgroup hierarchy, and this process's cgroup in it."""
    found = []
    for line in pathlib.Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        mount = CGROUPS / (controllers.removeprefix("name=") or "unified")
        if mount.exists():
            found.append((controllers, mount, mount / path.lstrip("/")))
    return found


@contextlib.contextmanager
def _new_cgroups() -> Iterator[None]:
    """Moves this process into a new cgroup below each of its own."""
    with contextlib.ExitStack() as cleanup:
        for controllers, _, parent in _hierarchies():
            cgroup = parent / f"nilas-kubernetes-{os.getpid()}"
            cgroup.mkdir()
            cleanup.callback(_leave, cgroup)
            if controllers == "cpuset":
                for name in ("cpuset.cpus", "cpuset.mems"):
                    (cgroup / name).write_text((parent / name).read_text())
            (cgroup / "cgroup.procs").write_text("0")
        yield


def _leave(cgroup: pathlib.Path) -> None:
    """A cgroup can be removed only when it is empty, so this also proves that no process is left."""

    def is_removed() -> bool:
        for folder, _, _ in os.walk(cgroup, topdown=False):
            with contextlib.suppress(OSError):
                os.rmdir(folder)
        return not cgroup.exists()

    (cgroup.parent / "cgroup.procs").write_text("0")
    wait(f"{cgroup} is empty", is_removed)


@contextlib.contextmanager
def confined(command: list[str]) -> Iterator["subprocess.Popen[bytes]"]:
    """Runs a command that begins with `cover_machine`, and checks afterwards that the machine's settings are the same."""
    before = machine_settings()
    with _new_cgroups(), subprocess.Popen([*DIE_WITH_PARENT, *UNSHARE, *command], start_new_session=True) as process:
        try:
            yield process
        finally:
            process.kill()
    assert machine_settings() == before, f"the machine's settings have changed from {before} to {machine_settings()}"
