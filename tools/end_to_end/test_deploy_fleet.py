"""The chart in a fleet: pods learn their zone, clients stay in theirs, and Kubernetes waits for the stores."""

import os
import signal
import tomllib
import uuid

import pytest

from lakehouse.cli import admin, environment, nilas
from lakehouse.deployment import CHART, CLUSTER_SECRETS, SMALL, TOKEN, Pod, chart_inputs, local_seeds, output, render_chart, wait
from lakehouse.kubernetes import api_server
from lakehouse.node import SERVER
from lakehouse.seaweed import OBJECT_BUCKET

ZONE_LABEL = "topology.kubernetes.io/zone"
VALUES = {"existingSecret": "keys", "cluster": {"existingSecret": "keys"}}


def pod_spec(objects):
    return objects["StatefulSet"]["spec"]["template"]["spec"]


def cluster_inputs(origin):
    values, secrets = chart_inputs(origin)
    return values | VALUES, {"keys": secrets["keys"] | CLUSTER_SECRETS}


@pytest.mark.parametrize(
    ("flag", "distribution", "mode"),
    [
        ("--kube-version=1.30.2", None, "Auto"),
        ("--kube-version=1.31.0-eks-1", "PreferClose", None),
        ("--kube-version=1.35.0", "PreferSameZone", None),
        ("--set=service.preferSameZone=false", None, None),
    ],
)
def test_the_service_keeps_clients_in_their_zone(flag, distribution, mode):
    objects = render_chart(VALUES, flag)
    assert objects["Service"]["spec"].get("trafficDistribution") == distribution
    assert objects["Service"]["metadata"]["annotations"].get("service.kubernetes.io/topology-mode") == mode
    assert ZONE_LABEL in [it["topologyKey"] for it in pod_spec(objects)["topologySpreadConstraints"]]


@pytest.mark.parametrize(("store_seconds", "stop_timeout", "grace"), [(None, "300s", 330), (0, "0s", 70)])
def test_a_pod_with_a_store_gets_time_to_hand_over_and_is_not_evicted_for_being_unready(store_seconds, stop_timeout, grace):
    values = {"existingSecret": "keys", "cluster": {"enabled": False}, "drain": {"storeSeconds": store_seconds}}
    objects = render_chart(values, "--set=config.write_back.bytes=1GiB")
    assert tomllib.loads(objects["ConfigMap"]["data"]["nilas.toml"])["write_back"]["stop_timeout"] == stop_timeout
    assert pod_spec(objects)["terminationGracePeriodSeconds"] == grace
    assert objects["PodDisruptionBudget"]["spec"]["unhealthyPodEvictionPolicy"] == "IfHealthyBudget"
    [container] = pod_spec(objects)["containers"]
    assert {container[probe]["httpGet"]["path"] for probe in ("startupProbe", "livenessProbe")} == {"/healthz"}


@pytest.mark.long
def test_a_pod_counts_as_started_when_redundancy_is_complete_or_its_wait_is_over(origin, tmp_path):
    values, secrets = cluster_inputs(origin)
    prefix = f"{OBJECT_BUCKET}/fleet/{uuid.uuid4().hex}"
    values["config"]["write_back"] = {"path": "/var/cache/nilas/nilas.store", "bytes": "256MiB", "layout": f"{prefix}.json"}
    objects = render_chart(values, "--set=cluster.redundancyWaitSeconds=3600")
    with Pod(tmp_path / "nilas-0") as first, Pod(tmp_path / "nilas-1") as second:
        pods = [first, second]
        for pod in pods:
            pod.apply(objects, secrets)
            assert not pod.passes("startupProbe")
            pod.run(SMALL | local_seeds(pods))
        wait("they are members", lambda: len(first.members()) == 2)
        nilas("write-back", "enable", f"{prefix}/", admin(first), env=environment(NILAS_SERVER_ADMIN_TOKEN=TOKEN))
        wait("redundancy is complete", lambda: first.passes("startupProbe"))
        os.kill(second.pid, signal.SIGKILL)
        wait("the member is missed", lambda: len(first.members()) == 1 and not first.passes("startupProbe"))
        first.apply(render_chart(values, "--set=cluster.redundancyWaitSeconds=1"), secrets)
        wait("the wait is over", lambda: first.passes("startupProbe"))


@pytest.mark.long
def test_the_init_container_reads_the_zone_of_its_host_from_the_api_server(origin, tmp_path):
    values, secrets = cluster_inputs(origin)
    with api_server(tmp_path) as api, api.namespace() as namespace, Pod(tmp_path / "nilas-0") as pod:
        flags = [f"--namespace={namespace}", f"--set=cluster.zoneLabel={ZONE_LABEL}"]
        api.helm("install", "nilas", CHART, *flags, values=values)
        decoys = {"annotations": {ZONE_LABEL: "wrong"}, "labels": {f"old.{ZONE_LABEL}": "wrong"}}
        api.call("POST", "/api/v1/nodes", {"metadata": {"name": "host", **decoys}})
        token, objects = api.token(namespace, "nilas"), render_chart(values, *flags)
        wait("the role applies", lambda: api.request("GET", "/api/v1/nodes/host", token=token).status == 200)
        spec = pod_spec(objects)
        spec["volumes"].append({"name": "cache", "emptyDir": {}})
        api.call("POST", f"/api/v1/namespaces/{namespace}/pods?dryRun=All", {"metadata": {"name": "trial"}, "spec": spec})
        pod.apply(objects, secrets)
        pod.mount("/run/secrets/zone-access", {"token": token, "ca.crt": (tmp_path / "ca.pem").read_text()})
        variables = {"PATH": f"{SERVER.parent}:{os.environ['PATH']}", "HOST_NAME": "host"}
        variables |= {"KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": api.url.rpartition(":")[2]}
        command = [pod.relocate(word) for word in spec["initContainers"][0]["command"]]
        with pytest.raises(AssertionError, match="has no label"):
            output(*command, env=variables)
        api.call("PATCH", "/api/v1/nodes/host", {"metadata": {"labels": {ZONE_LABEL: "eu-central-1b"}}})
        output(*command, env=variables)
        pod.run(SMALL | local_seeds([pod]) | variables)
        assert pod.setting("cluster.zone")["value"] == "eu-central-1b"
