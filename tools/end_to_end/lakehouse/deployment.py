"""Runs what the files in deploy/ configure: their paths are moved below a directory, their ports to free loopback
ports, and their budgets are cut down. Everything else is used as written."""

import concurrent.futures
import contextlib
import json
import os
import pathlib
import re
import shutil
import signal
import subprocess
import tempfile
import threading
import urllib.request

import pytest
import yaml

from . import programs
from .admin_token import as_owner
from .client import ANSWER_SECONDS_MAX, Client, put, target, until
from .device import LEAST
from .endpoint import Endpoint
from .node import NODE_ACCESS_KEY, NODE_SECRET_KEY, SERVER, Node, configuration_text, quiet_environment
from .process import Child, free_ports
from .recorder import REPOSITORY
from .wire import Question, Wire

DEPLOY = REPOSITORY / "deploy"
CHART = DEPLOY / "helm" / "nilas"
TOKEN = "admin-token-77e1"
CREDENTIAL = {"access_key": NODE_ACCESS_KEY, "secret_key": NODE_SECRET_KEY}
SECRETS = {"admin-token": TOKEN + "\n", "credentials.toml": configuration_text({}, [CREDENTIAL])}
CLUSTER_SECRETS = {**SECRETS, "cluster-secret": "0123456789abcdef" * 4 + "\n"}
WAIT_SECONDS_MAX = 60
SMALL = {f"NILAS_{key.replace('.', '_').upper()}": value for key, value in {**LEAST, "server.shards": "2"}.items()}
CONDA = {
    "actionlint": "actionlint=1.7.12",
    "cargo-deny": "cargo-deny=0.19.0",
    "coredns": "coredns=1.8.4",
    "docker-compose": "docker-compose=5.5.1",
    "etcd": "etcd=3.4.16",
    "helm": "kubernetes-helm=4.2.0",
    "kube-apiserver": "kubernetes-server=1.34.3",
    "kubectl": "kubernetes-client=1.34.3",
    "tofu": "opentofu=1.11.5",
}


def tool(name, *debian_packages):
    try:
        return programs.conda(name, CONDA[name]) if name in CONDA else programs.debian(name, *debian_packages)
    except programs.Missing as missing:
        pytest.skip(str(missing))


def output(*command, **options):
    """The standard output of a command that must succeed."""
    done = subprocess.run(list(map(str, command)), capture_output=True, text=True, **options)
    assert done.returncode == 0, done.stdout[-3000:] + done.stderr[-3000:]
    return done.stdout


def wait(what, holds):
    until(what, holds, WAIT_SECONDS_MAX)


def render_chart(values, *flags):
    """The chart's objects by kind; of the two Services, the headless one is `Headless`."""
    text = output(tool("helm"), "template", "nilas", CHART, "--values=-", *flags, input=json.dumps(values))
    return {"Headless" if "clusterIP" in it.get("spec", {}) else it["kind"]: it for it in yaml.safe_load_all(text)}


def project(folder, files):
    """Writes a ConfigMap or Secret volume as the kubelet does: a new directory, then a swap of the `..data` link."""
    folder.mkdir(parents=True, exist_ok=True)
    data, new = folder / "..data", pathlib.Path(tempfile.mkdtemp(prefix="..", dir=folder))
    old = data.exists() and data.resolve()
    for name, text in files.items():
        (new / name).write_text(text)
        (new / name).chmod(0o440)
        os.utime(new / name, (0, 0))
    (folder / "..data_tmp").symlink_to(new.name)
    (folder / "..data_tmp").replace(data)
    for name in files:
        if not (folder / name).is_symlink():
            (folder / name).symlink_to(f"..data/{name}")
    if old:
        shutil.rmtree(old)


class Host(Node):
    """A machine or container, and the node that runs on it from time to time."""

    def __init__(self, root, ca_bundle=None):
        self.root, self.token, self._child = root, TOKEN, None
        port, self.admin_port, self.peer_port = free_ports(3)
        self.endpoint = Endpoint(port, NODE_ACCESS_KEY, NODE_SECRET_KEY, ca_bundle)

    def relocate(self, text):
        text = re.sub(r"/(etc/nilas|etc/fstab|etc/systemd|etc/sysctl\.d|var/(?!tmp/)\w+/nilas|run/secrets)", rf"{self.root}\g<0>", text)
        for fixed, free in [(9000, self.endpoint.port), (9001, self.admin_port)]:
            text = re.sub(rf"(0\.0\.0\.0|127\.0\.0\.1):{fixed}\b", f"127.0.0.1:{free}", text)
        text = re.sub(r":9002\b", f":{self.peer_port}", text.replace("0.0.0.0:9002", "127.0.0.1:9002"))
        return text.replace("/usr/bin/nilas-server", str(SERVER))

    def mount(self, path, files=None):
        folder = self.root / path.lstrip("/")
        folder.mkdir(parents=True, exist_ok=True)
        if files:
            project(folder, {name: self.relocate(text) for name, text in files.items()})
        return folder

    def start(self, command, environment=None, ready=None):
        variables = {**quiet_environment(), **{name: self.relocate(it) for name, it in (environment or {}).items()}}
        command = [self.relocate(str(part)) for part in command]
        self._child = Child("the node", command, self.root / "node.log", variables, ready or self.is_ready)

    def admin(self, path):
        url = f"{self.endpoint.url.rpartition(':')[0]}:{self.admin_port}{path}"
        request = urllib.request.Request(url, headers=as_owner(url, self.token))
        with urllib.request.urlopen(request, timeout=ANSWER_SECONDS_MAX, context=self.endpoint.tls_context()) as answer:
            return answer.read().decode()

    def answers(self, path):
        with contextlib.suppress(OSError):
            return bool(self.admin(path))
        return False

    def setting(self, key):
        return json.loads(self.admin("/admin/config"))[key]

    def members(self):
        """The addresses of the active members that it is connected to, by name."""
        members = json.loads(self.admin("/admin/cluster"))["members"]
        return {it["name"]: it["address"] for it in members if it["state"] == "active" and it["is_connected"]}

    def terminate(self):
        os.kill(self.pid, signal.SIGTERM)

    def exit_status(self):
        return self._child.process.wait(WAIT_SECONDS_MAX)

    def assert_serves(self):
        key, body = f"deployed/{self.admin_port}", os.urandom(100_000)
        put(self.endpoint, key, body)
        with contextlib.closing(Client(self.endpoint)) as client:
            assert client.get(target(key)).body == body

    def __enter__(self):
        return self

    def __exit__(self, *_):
        if self._child:
            self._child.process.kill()
            self._child.process.wait()


class Pod(Host):
    """Does for the rendered chart what the kubelet would. `zone` is the pod's label, which may be missing."""

    zone = ""

    def apply(self, objects, secrets):
        spec = objects["StatefulSet"]["spec"]["template"]["spec"]
        [self.container] = spec["containers"]
        contents = {it["metadata"]["name"]: None for it in objects["StatefulSet"]["spec"].get("volumeClaimTemplates", [])}
        for volume in spec["volumes"]:
            secret = volume.get("secret")
            files = objects["ConfigMap"]["data"] if "configMap" in volume else None
            contents[volume["name"]] = secrets[secret["secretName"]] if secret else files
        for mount in self.container["volumeMounts"]:
            self.mount(mount["mountPath"], contents[mount["name"]])

    def run(self, environment, ready=None):
        fields, variables = {"metadata.name": self.root.name, "status.podIP": "127.0.0.1"}, {}
        fields["metadata.labels['topology.kubernetes.io/zone']"] = self.zone
        for entry in self.container["env"]:
            if reference := entry.get("valueFrom", {}).get("resourceFieldRef"):
                kind, resource = reference["resource"].split(".")
                variables[entry["name"]] = str(self.container["resources"][kind][resource])
                continue
            value = entry["value"] if "value" in entry else fields[entry["valueFrom"]["fieldRef"]["fieldPath"]]
            variables[entry["name"]] = re.sub(r"\$\((\w+)\)", lambda reference: variables[reference[1]], value)
        command = [*self.container.get("command", [SERVER]), *self.container["args"]]
        self.start(command, variables | environment, ready or (lambda: self.passes("startupProbe") and self.passes("readinessProbe")))

    def passes(self, probe):
        if "exec" in self.container[probe]:
            command = [self.relocate(word) for word in self.container[probe]["exec"]["command"]]
            return subprocess.run(command, capture_output=True, check=False).returncode == 0
        request = self.container[probe]["httpGet"]
        assert {"name": request["port"], "containerPort": 9001} in self.container["ports"]
        assert self.endpoint.url.startswith(request["scheme"].lower() + ":")
        return self.answers(request["path"])


def local_seeds(hosts):
    """Stands in for the DNS names or the addresses that a deployment has as its seeds."""
    return {"NILAS_CLUSTER_SEEDS": ",".join(f"127.0.0.1:{host.peer_port}" for host in hosts)}


def wait_for_cluster(hosts):
    """Each host's member is named after its directory."""
    expected = {host.root.name: f"127.0.0.1:{host.peer_port}" for host in hosts}
    wait("the cluster has formed", lambda: all(host.answers("/readyz") and host.members() == expected for host in hosts))


def chart_inputs(origin):
    """Values for this origin, and the Secrets that they name."""
    keys = {"endpoint": origin.url, "access_key": origin.access_key, "secret_key_file": "/etc/nilas/secrets/origin"}
    return {"existingSecret": "keys", "replicas": 1, "config": {"origin": keys}}, {"keys": {**SECRETS, "origin": origin.secret_key}}


class Load:
    """Keep-alive clients that read and write without retries. Any request that is sent must succeed; connections
    that `dial` finds refused are counted."""

    CLIENTS = 6

    def __init__(self, endpoint, key, body, dial=None):
        self.served, self.refused, self._is_over = 0, 0, threading.Event()
        self._pool = concurrent.futures.ThreadPoolExecutor(self.CLIENTS)
        work = [(Question("GET", target(key)), body)] * (self.CLIENTS - 1)
        work.append((Question("PUT", target(key + ".written"), body=body), b""))
        self._clients = [self._pool.submit(self._run, Wire(endpoint, dial=dial), *each) for each in work]

    def _run(self, wire, question, expected):
        with contextlib.closing(wire):
            while not self._is_over.is_set():
                try:
                    response = wire.ask(question)
                except ConnectionRefusedError:
                    self.refused += 1
                    self._is_over.wait(0.02)
                    continue
                assert response.status == 200 and response.body == expected, (response.status, response.body[:300])
                self.served += 1

    def wait_for(self, requests):
        goal = self.served + requests
        wait("the load is served", lambda: self.served >= goal or any(each.done() for each in self._clients))

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._is_over.set()
        self._pool.shutdown()
        for client in self._clients:
            client.result()
