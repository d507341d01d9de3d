"""Installs and generates what the tests of `cargo verify` would otherwise fetch on first use.

`python -m lakehouse.prepare` needs no Nilas binary, so it can run during the build. With `--long`, it also installs
dbt, Spark, Trino, CRIU and Kubernetes, embeds WordNet, and builds the release binary of `nilas-query`.
"""

import contextlib
import subprocess
import sys
from collections.abc import Iterator

from . import (
    criu,
    debian_packages,
    deployment,
    kubernetes_confinement,
    kubernetes_node,
    npm,
    postgres,
    programs,
    query,
    spark,
    tables,
    trino,
    wordnet,
)
from .matrix import install
from .wave import lake

CONDA = ["cargo-deny", "docker-compose", "helm", "tofu"]
LONG_CONDA = ["etcd", "kube-apiserver"]


@contextlib.contextmanager
def _unless_missing() -> Iterator[None]:
    """A program that cannot be installed is left to the tests that need it."""
    try:
        yield
    except programs.Missing as missing:
        print(missing, file=sys.stderr)


def main() -> None:
    is_long = "--long" in sys.argv
    if absent := debian_packages.absent():
        with _unless_missing():
            programs.apt_install(*absent)
    with _unless_missing():
        postgres.binaries(postgres.RECORDED_VERSION)
    for packages in (npm.AZURITE, npm.DASHBOARD, npm.SDK):
        with _unless_missing():
            npm.install(*packages)
    names = CONDA + LONG_CONDA if is_long else CONDA
    for program, package in [programs.MDBOOK, *((name, deployment.CONDA[name]) for name in names)]:
        with _unless_missing():
            programs.conda(program, package)
    for scale in ("0.1", "0.01"):
        tables.generate(scale, lake.GENERATED)
    # This leaves the modules compiled. Otherwise all test workers compile them at the same time. Errors are left to them.
    subprocess.run([sys.executable, "-m", "pytest", "--collect-only"], stdout=subprocess.DEVNULL, check=False)
    if is_long:
        install.python_path("dbt")
        with _unless_missing():
            wordnet.embedded()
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
