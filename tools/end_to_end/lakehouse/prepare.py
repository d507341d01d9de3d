"""Installs and generates what the tests of `cargo verify` would otherwise fetch on first use.

`python -m lakehouse.prepare` needs no Nilas binary, so it can run during the build. With `--long`, it also installs
Spark, Trino, CRIU and a Kubernetes node, embeds all of WordNet, and builds the release binary of `nilas-query`.
"""

import contextlib
import subprocess
import sys
from collections.abc import Iterator

from . import criu, deployment, kubernetes_confinement, kubernetes_node, npm, programs, query, spark, tables, trino, wordnet
from .wave import lake

# Debian's packages, by the program that shows them to be installed.
DEBIAN = {
    "/usr/lib/postgresql/15/bin/postgres": ["postgresql-15"],
    "busybox": ["busybox-static"],
    "chromium": ["chromium"],
    "curl": ["curl"],
    "docker-registry": ["docker-registry"],
    "faketime": ["faketime"],
    "ip": ["iproute2"],
    "jq": ["jq"],
    "nft": ["nftables"],
    "nginx": ["nginx-light"],
    "npm": ["nodejs", "npm"],
    "openssl": ["openssl"],
    "perf": ["linux-perf"],
    "promtool": ["prometheus"],
    "runc": ["runc"],
    "s3fs": ["s3fs"],
    "scmp_sys_resolver": ["seccomp"],
    "skopeo": ["skopeo"],
    "strace": ["strace"],
    "systemd-analyze": ["systemd"],
    "umoci": ["umoci"],
    "valgrind": ["valgrind"],
    "varnishd": ["varnish"],
}
CONDA = ["cargo-deny", "docker-compose", "etcd", "helm", "kube-apiserver", "tofu"]


@contextlib.contextmanager
def _unless_missing() -> Iterator[None]:
    """A program that cannot be installed is left to the tests that need it."""
    try:
        yield
    except programs.Missing as missing:
        print(missing, file=sys.stderr)


def main() -> None:
    if absent := [program for program in DEBIAN if not programs.which(program)]:
        with _unless_missing():
            programs.debian(absent[0], *(package for program in absent for package in DEBIAN[program]))
    for packages in (npm.AZURITE, npm.DASHBOARD, npm.SDK):
        with _unless_missing():
            npm.install(*packages)
    for program, package in [programs.MDBOOK, *((name, deployment.CONDA[name]) for name in CONDA)]:
        with _unless_missing():
            programs.conda(program, package)
    for scale in ("0.1", "0.01"):
        tables.generate(scale, lake.GENERATED)
    with _unless_missing():
        wordnet.embedded()
    # This leaves the modules compiled. Otherwise all test workers compile them at the same time. Errors are left to them.
    subprocess.run([sys.executable, "-m", "pytest", "--collect-only"], stdout=subprocess.DEVNULL, check=False)
    if "--long" in sys.argv:
        with _unless_missing():
            wordnet.embedded(None)
        with _unless_missing():
            spark.install()
        with _unless_missing():
            criu.install()
        with _unless_missing():
            programs.conda(*trino.PACKAGE)
        if kubernetes_confinement.is_possible():
            with _unless_missing():
                kubernetes_node.install()
        query.optimized_program()


if __name__ == "__main__":
    main()
