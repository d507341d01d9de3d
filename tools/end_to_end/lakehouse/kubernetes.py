"""A real Kubernetes API server on loopback, and a client for it. `kubernetes_cluster` adds a node that runs Pods."""

import contextlib
import http.client
import ipaddress
import json
import pathlib
import secrets
import ssl
from collections.abc import Iterator
from typing import Any

import yaml
from cryptography import x509

from . import pki
from .client import until
from .deployment import CHART, output, tool
from .process import Child, accepts, free_ports
from .query import RESPONSE_SECONDS_MAX, Response

SERVICES = ipaddress.ip_network("10.96.0.0/16")
WAIT_SECONDS_MAX = 240
# The least with which the chart lets the platform start Pods.
PLATFORM_VALUES = {
    "existingSecret": "keys",
    "replicas": 1,
    "query": {"enabled": True},
    "platform": {"enabled": True},
    "config": {"catalog": [{"name": "lake"}], "platform": {"access_key": "key", "postgres_file": "/etc/nilas/secrets/postgres"}},
}


class Kubernetes:
    """An administrator of the API server whose files are in `folder`."""

    def __init__(self, folder: pathlib.Path) -> None:
        self.folder, self.kubeconfig = folder, folder / "admin.kubeconfig"
        settings = json.loads(self.kubeconfig.read_text())
        self.url, self._token = settings["clusters"][0]["cluster"]["server"], settings["users"][0]["user"]["token"]
        self._tls = ssl.create_default_context(cafile=folder / "ca.pem")

    def request(self, method: str, path: str, body: Any = None, token: str | None = None) -> Response:
        content_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {token or self._token}", "Content-Type": content_type}
        address = self.url.removeprefix("https://")
        with contextlib.closing(http.client.HTTPSConnection(address, timeout=RESPONSE_SECONDS_MAX, context=self._tls)) as server:
            server.request(method, path, None if body is None else json.dumps(body), headers)
            response = server.getresponse()
            return Response(response.status, {name.lower(): value for name, value in response.getheaders()}, response.read())

    def call(self, method: str, path: str, body: Any = None, token: str | None = None) -> Any:
        """The JSON of a request that must succeed."""
        response = self.request(method, path, body, token)
        assert response.status < 300, response.body.decode()
        return response.json()

    def items(self, namespace: str, resource: str) -> list[dict[str, Any]]:
        """Lists a resource of the core group, such as `pods`."""
        return self.call("GET", f"/api/v1/namespaces/{namespace}/{resource}")["items"]

    @contextlib.contextmanager
    def namespace(self) -> Iterator[str]:
        """A new namespace that enforces the `restricted` Pod Security Standard."""
        name, labels = f"test-{secrets.token_hex(4)}", {"pod-security.kubernetes.io/enforce": "restricted"}
        self.call("POST", "/api/v1/namespaces", {"metadata": {"name": name, "labels": labels}})
        # A controller does this too, if there is one.
        account = self.request("POST", f"/api/v1/namespaces/{name}/serviceaccounts", {"metadata": {"name": "default"}})
        assert account.status in (201, 409), account.body
        try:
            yield name
        finally:
            self.call("DELETE", f"/api/v1/namespaces/{name}")

    def helm(self, *arguments: object, values: object = None) -> str:
        flags = [] if values is None else ["--values=-"]
        variables = {"HOME": str(self.folder), "KUBECONFIG": str(self.kubeconfig)}
        return output(tool("helm"), *arguments, *flags, input=json.dumps(values), env=variables)

    def token(self, namespace: str, account: str) -> str:
        path = f"/api/v1/namespaces/{namespace}/serviceaccounts/{account}/token"
        return self.call("POST", path, {"spec": {"expirationSeconds": 86_400}})["status"]["token"]

    def platform_access(self, namespace: str) -> pathlib.Path:
        """Applies the chart's Role to the namespace, and returns a kubeconfig file that has only that Role."""
        flags = [f"--namespace={namespace}", "--set=platform.networkPolicy.enabled=false", "-s=templates/platform-pods.yaml"]
        for item in yaml.safe_load_all(self.helm("template", "nilas", CHART, *flags, values=PLATFORM_VALUES)):
            group = "api/v1" if item["apiVersion"] == "v1" else f"apis/{item['apiVersion']}"
            self.call("POST", f"/{group}/namespaces/{namespace}/{item['kind'].lower()}s", item)
        token = self.token(namespace, "nilas-platform")
        self.wait_for_access(namespace, token)
        return _write_kubeconfig(self.folder / f"{namespace}.kubeconfig", self.url, token)

    def wait_for_access(self, namespace: str, token: str) -> None:
        """The API server learns of new Roles through a cache."""
        pods = f"/api/v1/namespaces/{namespace}/pods"
        until("the Role applies", lambda: self.request("GET", pods, token=token).status == 200, WAIT_SECONDS_MAX)


class ApiServer(Kubernetes):
    """The process `kube-apiserver`. `flags` override its defaults."""

    def __init__(self, folder: pathlib.Path, *flags: str) -> None:
        [self._port], token = free_ports(1), secrets.token_hex(16)
        authority = pki.Certificate(is_ca=True)
        pki.write(folder / "ca.pem", authority.pem)
        certificate, key = pki.Certificate(authority, names=[x509.IPAddress(SERVICES[1])]).install(folder).values()
        (folder / "tokens").write_text(f"{token},admin,1,system:masters\n")
        _write_kubeconfig(folder / "admin.kubeconfig", f"https://127.0.0.1:{self._port}", token)
        super().__init__(folder)
        self._command = [
            tool("kube-apiserver"),
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            f"--secure-port={self._port}",
            f"--tls-cert-file={certificate}",
            f"--tls-private-key-file={key}",
            f"--token-auth-file={folder}/tokens",
            "--authorization-mode=RBAC",
            # As on OpenShift, where an owner reference can need further permissions.
            "--enable-admission-plugins=OwnerReferencesPermissionEnforcement",
            "--enable-priority-and-fairness=false",
            f"--service-account-issuer={self.url}",
            f"--service-account-key-file={certificate}",
            f"--service-account-signing-key-file={key}",
            f"--service-cluster-ip-range={SERVICES}",
            *flags,
        ]
        self._start()

    def kill(self) -> None:
        self._child.stop(seconds=0)

    @contextlib.contextmanager
    def outage(self) -> Iterator[None]:
        self.kill()
        try:
            yield
        finally:
            self._start()

    def _start(self) -> None:
        self._child = Child("the API server", self._command, self.folder / "api.log", None, self._is_ready, WAIT_SECONDS_MAX)

    def _is_ready(self) -> bool:
        with contextlib.suppress(OSError):
            return self.request("GET", "/readyz").status == 200
        return False


@contextlib.contextmanager
def api_server(folder: pathlib.Path, *flags: str) -> Iterator[ApiServer]:
    """It validates, authorises and stores objects. Nothing acts on them, so Pods stay pending."""
    port, peer_port = free_ports(2)
    url, peer_url = f"http://127.0.0.1:{port}", f"http://127.0.0.1:{peer_port}"
    etcd = [tool("etcd"), f"--data-dir={folder}/etcd", "--unsafe-no-fsync", f"--listen-peer-urls={peer_url}"]
    etcd += [f"--listen-client-urls={url}", f"--advertise-client-urls={url}"]
    with Child("etcd", etcd, folder / "etcd.log", ready=lambda: accepts(port)):
        server = ApiServer(folder, f"--etcd-servers={url}", *flags)
        try:
            yield server
        finally:
            server.kill()


def _write_kubeconfig(path: pathlib.Path, url: str, token: str) -> pathlib.Path:
    settings = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "test", "cluster": {"server": url, "certificate-authority": str(path.with_name("ca.pem"))}}],
        "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    path.touch(mode=0o600)
    path.write_text(json.dumps(settings))
    return path
