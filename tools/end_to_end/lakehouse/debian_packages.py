"""The Debian packages that the default tests use. They have the same names in Debian 12 and 13."""

import os

from . import postgres, programs

# By the program or file that shows a package to be installed.
PACKAGES = {
    "/usr/bin/pip3": "python3-pip",
    "/usr/share/wordnet/data.noun": "wordnet-base",
    "busybox": "busybox-static",
    "chromium": "chromium",
    "curl": "curl",
    "docker-registry": "docker-registry",
    "faketime": "faketime",
    "fio": "fio",
    "haproxy": "haproxy",
    "ip": "iproute2",
    "jq": "jq",
    "mkfs.ext4": "e2fsprogs",
    "nbdinfo": "libnbd-bin",
    "nbdsh": "python3-libnbd",
    "nft": "nftables",
    "nginx": "nginx-light",
    "node": "nodejs",
    "npm": "npm",
    "openssl": "openssl",
    "perf": "linux-perf",
    "promtool": "prometheus",
    "qemu-img": "qemu-utils",
    "runc": "runc",
    "s3fs": "s3fs",
    "scmp_sys_resolver": "seccomp",
    "skopeo": "skopeo",
    "strace": "strace",
    "systemd-analyze": "systemd",
    "umoci": "umoci",
    "valgrind": "valgrind",
    "varnishd": "varnish",
    "xz": "xz-utils",
}


def absent() -> list[str]:
    packages = [package for sign, package in PACKAGES.items() if not _is_present(sign)]
    return packages if any(postgres.installations()) else [*packages, "postgresql"]


def _is_present(sign: str) -> bool:
    return os.path.exists(sign) if os.path.isabs(sign) else bool(programs.which(sign))
