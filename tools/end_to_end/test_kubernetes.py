"""The chart and the platform's Pods on a real API server, under the chart's Role and the `restricted` standard."""

import pytest

from lakehouse.deployment import CHART
from lakehouse.kubernetes import PLATFORM_VALUES, api_server


@pytest.fixture(scope="module")
def api(tmp_path_factory):
    with api_server(tmp_path_factory.mktemp("kubernetes")) as server:
        yield server


@pytest.fixture(scope="module")
def release(api):
    """The namespace of a release that was upgraded from a catalog to everything, and the namespace for its Pods."""
    with api.namespace() as home, api.namespace() as pods:
        install = ["upgrade", "--install", "nilas", CHART, f"--namespace={home}"]
        api.helm(*install, "--set=config.platform.postgres_file=", values=PLATFORM_VALUES)
        everything = [
            f"config.platform.kubernetes_namespace={pods},config.write_back.path=/var/cache/nilas/nilas.store",
            "cluster.existingSecret=keys,tls.existingSecret=tls,platform.workerSecret=workers,platform.service.port=443",
            "seccompProfile.type=Localhost,seccompProfile.localhostProfile=nilas.json",
            "platform.networkPolicy.privateHosts[0].ipBlock.cidr=10.1.2.0/24",
        ]
        api.helm(*install, *(f"--set={it}" for it in everything), values=PLATFORM_VALUES)
        yield home, pods


@pytest.mark.parametrize("workload", ["statefulsets/nilas", "deployments/nilas-query", "deployments/nilas-platform"])
def test_the_pods_of_the_chart_meet_the_restricted_standard(api, release, workload):
    home, _ = release
    spec = api.call("GET", f"/apis/apps/v1/namespaces/{home}/{workload}")["spec"]["template"]["spec"]
    spec["volumes"].append({"name": "cache", "persistentVolumeClaim": {"claimName": "cache-nilas-0"}})
    path = f"/api/v1/namespaces/{home}/pods?dryRun=All"
    admitted = api.call("POST", path, {"metadata": {"name": "trial"}, "spec": spec})
    has_token = any(volume["name"].startswith("kube-api-access") for volume in admitted["spec"]["volumes"])
    assert has_token == workload.endswith("platform")
    refused = api.request("POST", path, {"metadata": {"name": "trial"}, "spec": spec | {"securityContext": {}}})
    assert "violates PodSecurity" in refused.json()["message"]


def test_only_the_platform_has_the_role_and_only_in_the_namespace_of_its_pods(api, release):
    home, pods = release
    platform, nodes = api.token(home, "nilas-platform"), api.token(home, "nilas")
    api.wait_for_access(pods, platform)
    refused = [(platform, f"{home}/pods"), (platform, f"{pods}/secrets"), (platform, f"{pods}/secrets/any"), (nodes, f"{pods}/pods")]
    for token, path in refused:
        assert api.request("GET", f"/api/v1/namespaces/{path}", token=token).status == 403, path
