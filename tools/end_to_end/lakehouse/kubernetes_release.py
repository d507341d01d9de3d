"""The chart on the one-node cluster, installed with the commands of docs/services/kubernetes.md.

The bucket and the platform's Postgres are outside the cluster. Clients run in a Pod, so they use its DNS and its Services.
"""

import contextlib
import json
import os
import pathlib
import re
import secrets
import subprocess
from typing import Any, Self

from cryptography import x509

from . import pki, postgres
from .client import until
from .deployment import DEPLOY, tool
from .device import LEAST
from .docs import page
from .kubernetes import WAIT_SECONDS_MAX
from .kubernetes_cluster import HOST, Cluster
from .recorder import BINARIES
from .seaweed import Seaweed

COMMAND_SECONDS_MAX = 600
CA_BUNDLE = "/etc/nilas/tls/ca.crt"
SMALL = {
    **{f"config.{key}": value for key, value in LEAST.items()},
    **{f"{process}resources.requests.cpu": "10m" for process in ("", "query.", "platform.")},
    **{f"{process}resources.requests.memory": "64Mi" for process in ("", "query.", "platform.")},
    "config.server.shards": 1,
    "drain.delaySeconds": 5,
}


class Release:
    """The release `nilas` in the namespace `home`, whose platform starts Pods in `pods`. `values` are for `--set`."""

    def __init__(self, cluster: Cluster, folder: pathlib.Path, values: dict[str, object], *, has_tls: bool = False) -> None:
        self.cluster, self.folder, self.scheme = cluster, folder, "https" if has_tls else "http"
        self.home = f"test-{secrets.token_hex(4)}"
        self.pods = f"{self.home}-pods"
        text = page.read("docs/services/kubernetes.md").replace("lakehouse", self.home).replace("http:", f"{self.scheme}:")
        documented_values, installation, self.example = re.findall(r"(?ms)^```\w+\n(.*?)^```", text)
        preparation, _, install = installation.strip().rpartition("\n")
        (folder / "values.yaml").write_text(documented_values)
        (folder / "deploy").symlink_to(DEPLOY)
        with contextlib.ExitStack() as self._stops:
            values = SMALL | self._start_origin() | values
            url = self._start_postgres()
            self._stops.callback(self._remove)
            self.administer(f"POSTGRES_URL={url}\n{preparation}")
            self._patch_keys({"origin": self.origin.secret_key})
            values |= self._issue_certificate() if has_tls else {}
            values["image.repository"], values["image.tag"] = cluster.nilas_image().split(":")
            self._install = install + "".join(f" --set '{name}={value}'" for name, value in values.items())
            self.administer(self._install)
            self._start_client()
            self._wait_for_services()
            started = self._stops.pop_all()
        self._stops = started

    def administer(self, script: str, text: str = "") -> str:
        """Runs a script that has `kubectl` and `helm`, with `text` as its input, and returns its output."""
        path = [str(BINARIES), *(os.path.dirname(tool(name)) for name in ("helm", "kubectl")), os.environ["PATH"]]
        variables = {"PATH": ":".join(path), "HOME": str(self.folder), "KUBECONFIG": str(self.cluster.kubeconfig)}
        options: dict[str, Any] = {"cwd": self.folder, "env": variables, "input": text, "timeout": COMMAND_SECONDS_MAX}
        done = subprocess.run(["bash", "-eo", "pipefail", "-c", script], capture_output=True, text=True, check=False, **options)
        assert done.returncode == 0, f"{done.stdout}{done.stderr}\n{self.describe()}"
        return done.stdout.strip()

    def kubectl(self, arguments: str, text: str = "") -> str:
        return self.administer(f"kubectl --namespace {self.home} {arguments}", text)

    def run(self, script: str) -> str:
        """Runs a script in the client's Pod, whose files stay."""
        return self.kubectl("""exec --stdin client -- sh -c 'bash -eo pipefail -c "$(cat)"'""", script)

    def upgrade(self, values: str) -> None:
        self.administer(f"helm --namespace {self.home} upgrade nilas deploy/helm/nilas --reuse-values --wait --set {values}")
        self._wait_for_services()

    def reinstall(self) -> None:
        self.administer(f"helm --namespace {self.home} uninstall nilas")
        self.kubectl("wait pods --for=delete --selector app.kubernetes.io/instance=nilas --timeout=9m")
        self.administer(self._install)
        self._wait_for_services()

    def describe(self) -> str:
        return "\n".join(self.cluster.describe(namespace) for namespace in (self.home, self.pods))

    def wait_for_no_pods(self, namespace: str) -> None:
        until(f"{namespace} has no Pod", lambda: not self.cluster.items(namespace, "pods"), WAIT_SECONDS_MAX)

    def _wait_for_services(self) -> None:
        """The platform is ready once it serves the catalog, which it needs itself before it opens its other ports."""
        self.run("for port in 9005 9006; do until (: </dev/tcp/nilas-platform/$port) 2>/dev/null; do sleep 0.2; done; done")

    def _remove(self) -> None:
        # A namespace itself stays for half of its Pods' longest grace period.
        for namespace in (self.pods, self.home):
            self.cluster.request("DELETE", f"/api/v1/namespaces/{namespace}")
            self.wait_for_no_pods(namespace)

    def _start_origin(self) -> dict[str, object]:
        seaweed = Seaweed(self.folder / "seaweed")
        self._stops.callback(seaweed.stop)
        self.origin = seaweed.endpoint
        self.origin.boto3().create_bucket(Bucket="lake")
        return {
            "config.origin.endpoint": f"http://{HOST}:{self.origin.port}",
            "config.origin.access_key": self.origin.access_key,
            "config.origin.secret_key_file": "/etc/nilas/secrets/origin",
        }

    def _start_postgres(self) -> str:
        server = self._stops.enter_context(postgres.Site()).create()
        (server.data / "pg_hba.conf").write_text("host all all samenet trust\n")
        return f"postgresql://postgres@{HOST}:{server.start().port}/postgres"

    def _patch_keys(self, files: dict[str, str]) -> None:
        self.cluster.call("PATCH", f"/api/v1/namespaces/{self.home}/secrets/keys", {"stringData": files})

    def _issue_certificate(self) -> dict[str, object]:
        authority = pki.Certificate(is_ca=True)
        leaf = pki.Certificate(authority, host=f"*.{self.home}.svc", names=[x509.DNSName("*.apps.example.com")])
        self._patch_keys({"tls.crt": leaf.pem.decode(), "tls.key": leaf.key_pem.decode(), "ca.crt": authority.pem.decode()})
        return {"tls.existingSecret": "keys", "env[0].name": "AWS_CA_BUNDLE", "env[0].value": CA_BUNDLE}

    def _start_client(self) -> None:
        """It has the image, the volumes and the security settings of the query process."""
        spec = json.loads(self.kubectl("get deployment nilas-query --output=json"))["spec"]["template"]["spec"]
        variables = {
            "AWS_ACCESS_KEY_ID": "admin",
            "AWS_SECRET_ACCESS_KEY": (self.folder / "keys" / "secret-key").read_text(),
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_ENDPOINT_URL": f"{self.scheme}://nilas.{self.home}.svc:9000",
            "NILAS_SQL_ENDPOINT": f"{self.scheme}://nilas-query.{self.home}.svc:9003",
            "NILAS_PLATFORM_ENDPOINT": f"{self.scheme}://nilas-platform.{self.home}.svc:9004",
            **(dict.fromkeys(["AWS_CA_BUNDLE", "CURL_CA_BUNDLE", "PGSSLROOTCERT"], CA_BUNDLE) if self.scheme == "https" else {}),
            **({"NILAS_ALLOW_HTTP": "true"} if self.scheme == "http" else {}),
        }
        container = {key: spec["containers"][0][key] for key in ("name", "image", "securityContext", "volumeMounts")}
        container["env"] = [{"name": name, "value": value} for name, value in variables.items()]
        container |= {"command": ["sleep", "infinity"], "workingDir": "/var/cache/nilas"}
        spec |= {"containers": [container], "terminationGracePeriodSeconds": 1}
        self.cluster.call("POST", f"/api/v1/namespaces/{self.home}/pods", {"metadata": {"name": "client"}, "spec": spec})
        self.kubectl("wait pod/client --for=condition=Ready --timeout=5m")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._stops.close()
