"""The first process of the one-node cluster's namespaces. It starts the control plane, containerd, the kubelet and DNS.

The node has no route to other machines, no metrics API, and nothing that enforces network policies.
"""

import ipaddress
import json
import os
import pathlib
import socket
import sys

from . import kubernetes_images, programs
from .client import until
from .deployment import CONDA, output, tool
from .kubernetes import SERVICES, WAIT_SECONDS_MAX, Kubernetes, api_server
from .kubernetes_confinement import cover_machine
from .process import Child

PODS = ipaddress.ip_network("10.88.0.0/16")
# The node's address. All its TCP ports lead to loopback, so Pods reach the servers that a test starts.
HOST = str(PODS[1])
CNI = pathlib.Path("/usr/lib/cni")
SOCKET = "/run/containerd/containerd.sock"
# Each serves one claim.
VOLUMES_MAX = 128

NETWORK = f"""
ip link set lo up
ip link add pods address 02:00:00:00:00:01 type bridge
ip address add {HOST}/{PODS.prefixlen} dev pods
ip link set pods up
ip route add {SERVICES} dev pods
echo 1 >/proc/sys/net/ipv4/conf/pods/route_localnet
nft add table ip loopback
for hook in prerouting output; do
    nft "add chain ip loopback $hook {{ type nat hook $hook priority -100; }}"
    nft add rule ip loopback $hook ip daddr {HOST} ip protocol tcp dnat to 127.0.0.1
done
"""
CONTAINERD = f"""version = 2
disabled_plugins = ["io.containerd.snapshotter.v1.aufs"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{kubernetes_images.PAUSE}"
restrict_oom_score_adj = true
disable_apparmor = true
disable_hugetlb_controller = true
cni = {{ bin_dir = "{CNI}", conf_dir = "/run/network" }}
"""
BRIDGE = {
    "cniVersion": "1.0.0",
    "name": "pods",
    "type": "bridge",
    "bridge": "pods",
    "isDefaultGateway": True,
    "hairpinMode": True,
    "ipam": {"type": "host-local", "subnet": str(PODS)},
}
KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    "containerRuntimeEndpoint": f"unix://{SOCKET}",
    "clusterDNS": [HOST],
    "clusterDomain": "cluster.local",
    "resolvConf": "",
    "cgroupDriver": "cgroupfs",
    # Without this, a resize crashes the kubelet.
    "cgroupsPerQOS": True,
    "enforceNodeAllocatable": [],
    "oomScoreAdj": 0,
    "makeIPTablesUtilChains": False,
    "featureGates": {"KubeletInUserNamespace": True},
    "failSwapOn": False,
    "evictionHard": {"memory.available": "10Mi", "nodefs.available": "100Mi", "imagefs.available": "100Mi"},
    "imageGCHighThresholdPercent": 100,
}
CONTROLLERS = [
    *("deployment", "replicaset", "statefulset", "endpointslice", "disruption", "garbagecollector", "podgc"),
    *("namespace", "serviceaccount", "root-ca-cert-publisher", "nodelifecycle", "persistentvolume-binder", "pvc-protection"),
]


def install() -> None:
    """Fetches what the cluster needs, which is not possible from its network."""
    for name in ("coredns", "etcd", "helm", "kube-apiserver", "kubectl"):
        programs.conda(name, CONDA[name])
    for program, package in [("containerd", "containerd"), ("ip", "iproute2"), ("jq", "jq"), ("nft", "nftables")]:
        programs.debian(program, package)
    programs.debian_file(CNI / "bridge", "containernetworking-plugins")
    programs.debian_file(pathlib.Path("/var/lib/dpkg/info/busybox-static.list"), "busybox-static")
    kubernetes_images.base_layer()


def _write(name: str, text: str) -> pathlib.Path:
    path = pathlib.Path("/run", name)
    path.parent.mkdir(exist_ok=True)
    path.write_text(text)
    return path


def _start_containerd(folder: pathlib.Path) -> Child:
    _write("network/pods.conf", json.dumps(BRIDGE))
    command = [tool("containerd"), "--config", _write("containerd.toml", CONTAINERD)]
    child = Child("containerd", command, folder / "containerd.log", ready=pathlib.Path(SOCKET).exists)
    archive = kubernetes_images.Archive(pathlib.Path("/run/pause.tar"))
    archive.write_pause()
    output("ctr", "--namespace=k8s.io", "images", "import", archive.path)
    return child


def _start_components(api: Kubernetes) -> list[Child]:
    alone = ["--leader-elect=false", "--secure-port=0"]
    # Zero leaves a kernel setting as it is.
    untouched = [f"--conntrack-{name}=0" for name in ("max-per-core", "tcp-timeout-established", "tcp-timeout-close-wait")]
    flags = {
        "kube-controller-manager": [*alone, f"--controllers={','.join(CONTROLLERS)}", f"--root-ca-file={api.folder}/ca.pem"],
        "kube-scheduler": alone,
        "kubelet": [f"--config={_write('kubelet.json', json.dumps(KUBELET))}", f"--node-ip={HOST}"],
        "kube-proxy": ["--proxy-mode=nftables", f"--cluster-cidr={PODS}", "--oom-score-adj=0", *untouched],
    }
    package = CONDA["kube-apiserver"]
    commands = {name: [programs.conda(name, package), f"--kubeconfig={api.kubeconfig}", *flags[name]] for name in flags}
    zone = f". {{\nkubernetes cluster.local {{\nkubeconfig {api.kubeconfig} test\n}}\n}}\n"
    commands["coredns"] = [tool("coredns"), f"-conf={_write('Corefile', zone)}"]
    return [Child(name, command, api.folder / f"{name}.log") for name, command in commands.items()]


def _create_volumes(api: Kubernetes) -> None:
    """They look like a cloud's new disks: owned by root, and not empty."""
    storage_class = {
        "metadata": {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
        "provisioner": "kubernetes.io/no-provisioner",
        "volumeBindingMode": "WaitForFirstConsumer",
    }
    api.call("POST", "/apis/storage.k8s.io/v1/storageclasses", storage_class)
    any_node = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
    for number in range(VOLUMES_MAX):
        path = api.folder / "volumes" / f"volume-{number}"
        (path / "lost+found").mkdir(mode=0o700, parents=True)
        spec = {
            "storageClassName": "local",
            "capacity": {"storage": "1Ti"},
            "accessModes": ["ReadWriteOnce"],
            "local": {"path": str(path)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [any_node]}},
        }
        api.call("POST", "/api/v1/persistentvolumes", {"metadata": {"name": path.name}, "spec": spec})


def _is_ready(api: Kubernetes, children: list[Child]) -> bool:
    for child in children:
        assert child.process.poll() is None, f"{child.name} has ended:\n{child.text()[-4000:]}"
    return any(not node["spec"].get("taints") for node in api.call("GET", "/api/v1/nodes")["items"])


def main(folder: pathlib.Path) -> None:
    cover_machine()
    socket.sethostname("node")
    # Images and emptyDir volumes should not take memory.
    for name in ("containerd", "kubelet"):
        (folder / name).mkdir()
        output("mount", "--bind", "--mkdir", folder / name, f"/var/lib/{name}")
    output("sh", "-ec", NETWORK)
    flags = ["--bind-address=0.0.0.0", f"--advertise-address={HOST}", "--endpoint-reconciler-type=lease"]
    with api_server(folder, *flags, "--kubelet-preferred-address-types=InternalIP") as api:
        children = [_start_containerd(folder), *_start_components(api)]
        _create_volumes(api)
        until("the node is ready", lambda: _is_ready(api, children), WAIT_SECONDS_MAX)
        (folder / "ready").touch()
        # The first process inherits containerd's shims, and must reap them.
        names = {child.pid: child.name for child in children}
        while (pid := os.wait()[0]) not in names:
            pass
        sys.exit(f"{names[pid]} has ended; see its log in {folder}")


if __name__ == "__main__":
    main(pathlib.Path(sys.argv[1]))
