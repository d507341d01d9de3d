"""A one-node Kubernetes cluster with a real kubelet, for long tests.

`python -m lakehouse.kubernetes_cluster DIR` runs one in a new directory until it is interrupted. With TEST_CLUSTER=DIR, tests
use that one instead of starting their own.
"""

import contextlib
import os
import pathlib
import signal
import sys
import tempfile
from collections.abc import Iterator

import pytest

from . import kubernetes_confinement, kubernetes_images, programs
from .deployment import output
from .kubernetes import WAIT_SECONDS_MAX, Kubernetes
from .kubernetes_node import HOST, install
from .private_network import network_of
from .process import Child
from .recorder import BINARIES

__all__ = ["HOST", "Cluster", "one_node_cluster"]


class Cluster(Kubernetes):
    """`pid` is a process in the node's mount and network namespaces."""

    def __init__(self, folder: pathlib.Path) -> None:
        super().__init__(folder)
        self.pid = int((folder / "pid").read_text())

    def nilas_image(self, binaries: pathlib.Path = BINARIES) -> str:
        """Gives the node the Dockerfile's image with these programs, and returns its name."""
        ctr = ["nsenter", f"--target={self.pid}", "--mount", "ctr", "--namespace=k8s.io"]
        with tempfile.TemporaryDirectory(dir=self.folder) as folder:
            archive = kubernetes_images.Archive(pathlib.Path(folder, "image.tar"), output(*ctr, "content", "ls", "-q").split())
            name = archive.write_nilas(binaries)
            output(*ctr, "images", "import", archive.path)
        return name

    def logs(self, namespace: str, pod: str) -> str:
        return self.request("GET", f"/api/v1/namespaces/{namespace}/pods/{pod}/log").body.decode(errors="replace")

    def describe(self, namespace: str) -> str:
        """Warnings and the end of each Pod's log, for the message of a failure."""
        warnings = [event for event in self.items(namespace, "events") if event["type"] == "Warning"]
        lines = [f"{event['involvedObject']['name']}: {event['message']}" for event in warnings]
        for pod in self.items(namespace, "pods"):
            name = pod["metadata"]["name"]
            lines += [f"--- {name} is {pod['status']['phase']}", self.logs(namespace, name)[-3000:]]
        return "\n".join(lines)


@contextlib.contextmanager
def one_node_cluster() -> Iterator[Cluster]:
    """Moves this thread, and what it starts, into the cluster's network, from which nothing can be installed."""
    shared = os.environ.get("TEST_CLUSTER")
    with contextlib.nullcontext(pathlib.Path(shared)) if shared else _started() as folder:
        cluster = Cluster(folder)
        with network_of(cluster.pid):
            yield cluster


@contextlib.contextmanager
def _started() -> Iterator[pathlib.Path]:
    if not kubernetes_confinement.is_possible():
        pytest.skip("the kubelet can be confined only by root, with cgroup v1")
    try:
        install()
    except programs.Missing as missing:
        pytest.skip(str(missing))
    with tempfile.TemporaryDirectory(prefix="nilas-kubernetes-") as parent:
        folder = pathlib.Path(parent, "cluster")
        # SIGTERM lets it remove its cgroups even if the test is killed.
        command = ["setpriv", "--pdeathsig=TERM", sys.executable, "-m", __name__, folder]
        variables = {**os.environ, "PYTHONPATH": str(pathlib.Path(__file__).parents[1])}
        child = Child("the cluster", command, folder.with_name("log"), variables, (folder / "ready").exists, 3 * WAIT_SECONDS_MAX)
        try:
            yield folder
        finally:
            assert child.stop(WAIT_SECONDS_MAX) == 0, child.text()


def main(folder: pathlib.Path) -> None:
    install()
    folder.mkdir(mode=0o700)
    with kubernetes_confinement.confined([sys.executable, "-m", "lakehouse.kubernetes_node", str(folder)]) as node:
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            signal.signal(number, lambda *_: node.kill())
        (folder / "pid").write_text(str(node.pid))
        node.wait()
        (folder / "pid").unlink()
    sys.exit(0 if node.returncode == -signal.SIGKILL else "the cluster has failed")


if __name__ == "__main__":
    main(pathlib.Path(sys.argv[1]).resolve())
