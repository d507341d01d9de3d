"""A lakehouse whose platform starts Pods in a namespace of its own, with only the chart's Role."""

import base64
import contextlib
import dataclasses
import os
import pathlib
from collections.abc import Callable, Iterator
from typing import Any
from unittest import mock

from .cluster import wait_until
from .databases import wait_for_leader
from .kubernetes import Kubernetes
from .query import Settings
from .workers import Workers

Pod = dict[str, Any]
IN_PODS = 'placement = "kubernetes"\n'


@dataclasses.dataclass
class Pods:
    api: Kubernetes
    namespace: str
    workers: Workers

    def call(self, method: str, path: str, body: Any = None) -> Any:
        """`path` is relative to the namespace."""
        return self.api.call(method, f"/api/v1/namespaces/{self.namespace}/{path}", body)

    def of(self, deployment: str, resource: str = "pods") -> list[dict[str, Any]]:
        return self.api.items(self.namespace, f"{resource}?labelSelector=nilas/deployment={deployment.rstrip('_-')}")

    def wait_until(self, holds: Callable[[], object]) -> None:
        wait_until(
            holds, lambda: ([it["status"] for it in self.call("GET", "pods")["items"]], self.workers.platform.child.text())
        )

    def one(self, deployment: str, matches: Callable[[Pod], object] = lambda _: True) -> Pod:
        """Waits for a Pod of the deployment."""
        found: list[Pod] = []

        def look() -> list[Pod]:
            found.extend(filter(matches, self.of(deployment)))
            return found

        self.wait_until(look)
        return found[0]

    def await_none(self, deployment: str, resource: str = "pods") -> None:
        self.wait_until(lambda: not self.of(deployment, resource))

    def delete(self, pod: Pod) -> None:
        self.call("DELETE", path_of(pod))

    def secret_value(self, pod: Pod, name: str, key: str) -> str:
        """Waits for a Secret, which the Pod must own."""
        path = f"/api/v1/namespaces/{self.namespace}/secrets/{name}"
        self.wait_until(lambda: self.api.request("GET", path).status == 200)
        secret = self.api.call("GET", path)
        assert [owner["uid"] for owner in secret["metadata"]["ownerReferences"]] == [pod["metadata"]["uid"]]
        return base64.b64decode(secret["data"][key]).decode()

    def variable(self, pod: Pod, name: str) -> str:
        [source] = [it["valueFrom"] for it in pod["spec"]["containers"][0]["env"] if it["name"] == name]
        return self.secret_value(pod, **source["secretKeyRef"])

    def input(self, pod: Pod) -> str:
        parts = [it["secret"] for volume in pod["spec"]["volumes"] for it in volume.get("projected", {}).get("sources", [])]
        return "".join(self.secret_value(pod, it["name"], it["items"][0]["key"]) for it in parts)

    def report(self, pod: Pod, state: dict[str, Any] | None = None, **status: Any) -> None:
        """Sets a Pod's status and its container's `state`, where there is no kubelet to do so."""
        if state:
            status["containerStatuses"] = [
                {"name": "main", "state": state, "resources": pod["spec"]["containers"][0]["resources"]}
            ]
        self.call("PATCH", f"{path_of(pod)}/status", {"status": status})


def path_of(pod: Pod) -> str:
    return f"pods/{pod['metadata']['name']}"


@contextlib.contextmanager
def platform_with_pods(api: Kubernetes, folder: pathlib.Path, keys: Settings, **options: Any) -> Iterator[Pods]:
    """`keys` and `options` are those of `Workers`."""
    with (
        api.namespace() as namespace,
        mock.patch.dict(os.environ, KUBECONFIG=str(api.platform_access(namespace))),
        Workers(folder, {"platform.kubernetes_namespace": namespace, **keys}, **options) as workers,
    ):
        wait_for_leader(workers.platform)
        yield Pods(api, namespace, workers)
