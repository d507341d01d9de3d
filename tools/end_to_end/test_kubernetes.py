"""The chart and the platform's Pods on a real API server, under the chart's Role and the `restricted` standard."""

import base64
import concurrent.futures
import json

import pytest

from lakehouse import images, runs
from lakehouse.containers import Container, response_of
from lakehouse.databases import wait_for_leader
from lakehouse.deployment import CHART
from lakehouse.kubernetes import PLATFORM_VALUES, api_server
from lakehouse.platform import Service
from lakehouse.pods import IN_PODS, path_of, platform_with_pods
from lakehouse.recorder import BINARIES
from lakehouse.runs import shell
from lakehouse.workers import archive

SUCCEEDED = {"terminated": {"exitCode": 0, "message": '{"Finished":{"Ok":null}}'}}
UNSCHEDULABLE = {"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "0/3 nodes are available"}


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
            "image.pullSecrets[0].name=pull",
            "platform.networkPolicy.privateHosts[0].ipBlock.cidr=10.1.2.0/24",
        ]
        api.helm(*install, *(f"--set={it}" for it in everything), values=PLATFORM_VALUES)
        yield home, pods


def cluster_secret(api, namespace):
    """The content of the secret that the nodes mount, or None if they form no cluster."""
    pod = api.call("GET", f"/apis/apps/v1/namespaces/{namespace}/statefulsets/nilas")["spec"]["template"]["spec"]
    names = [it["secret"]["secretName"] for it in pod["volumes"] if it["name"] == "cluster"]
    settings = {it["metadata"]["name"]: it.get("data", {}).get("nilas.toml", "") for it in api.items(namespace, "configmaps")}
    assert [name for name, text in settings.items() if "[cluster]" in text] == ["nilas"] * len(names)
    return api.call("GET", f"/api/v1/namespaces/{namespace}/secrets/{names[0]}")["data"]["cluster-secret"] if names else None


def test_by_default_the_nodes_form_a_cluster_whose_secret_survives_upgrades(api):
    values = {key: value for key, value in PLATFORM_VALUES.items() if key != "replicas"}
    with api.namespace() as home:
        install = ["upgrade", "--install", "nilas", CHART, f"--namespace={home}"]
        api.helm(*install, values=values)
        first = cluster_secret(api, home)
        assert len(base64.b64decode(first)) >= 32
        rotated = base64.b64encode(base64.b64decode(first) + b"\n" + b"new" * 16).decode()
        api.call("PATCH", f"/api/v1/namespaces/{home}/secrets/nilas-generated-cluster-secret", {"data": {"cluster-secret": rotated}})
        for replicas in (3, 1):
            api.helm(*install, f"--set=replicas={replicas}", values=values)
            assert cluster_secret(api, home) == rotated


def test_an_upgrade_makes_a_cluster_only_if_asked_to(api):
    with api.namespace() as home:
        install = ["upgrade", "--install", "nilas", CHART, f"--namespace={home}", "--set=existingSecret=keys"]
        api.helm(*install, "--set=cluster.enabled=false")
        assert cluster_secret(api, home) is None
        with pytest.raises(AssertionError, match=r"set cluster\.enabled=true"):
            api.helm(*install)
        api.helm(*install, "--set=cluster.enabled=true")
        assert cluster_secret(api, home)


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


def test_the_platform_looks_up_images_with_the_pull_secret(api, release):
    spec = api.call("GET", f"/apis/apps/v1/namespaces/{release[0]}/deployments/nilas-platform")["spec"]["template"]["spec"]
    [volume] = [it["name"] for it in spec["volumes"] if it.get("secret", {}).get("secretName") == "pull"]
    [folder] = [it["mountPath"] for it in spec["containers"][0]["volumeMounts"] if it["name"] == volume]
    assert {"name": "REGISTRY_AUTH_FILE", "value": f"{folder}/.dockerconfigjson"} in spec["containers"][0]["env"]


def test_only_the_platform_has_the_role_and_only_in_the_namespace_of_its_pods(api, release):
    home, pods = release
    platform, nodes = api.token(home, "nilas-platform"), api.token(home, "nilas")
    api.wait_for_access(pods, platform)
    refused = [
        (platform, f"{home}/pods"),
        (platform, f"{pods}/secrets"),
        (platform, f"{pods}/secrets/any"),
        (nodes, f"{pods}/pods"),
    ]
    for token, path in refused:
        assert api.request("GET", f"/api/v1/namespaces/{path}", token=token).status == 403, path


@pytest.fixture(scope="module")
def pods(api, tmp_path_factory):
    """The tests play the kubelet. No Pod has a log, as if every stream were broken."""
    api.call("POST", "/apis/node.k8s.io/v1/runtimeclasses", {"metadata": {"name": "gvisor"}, "handler": "runsc"})
    keys = {
        "platform.host": "127.0.0.1",
        "platform.kubernetes_image": "nilas:test",
        "platform.kubernetes_claim_size": "3GiB",
        "platform.kubernetes_runtime_class": "gvisor",
    }
    with platform_with_pods(api, tmp_path_factory.mktemp("pods"), keys) as started:
        yield started


def await_warning(pods, run, text):
    pods.wait_until(lambda: any(text in it["message"] for it in runs.entries(pods.workers, run) if it["kind"] == "warning"))


def test_a_run_is_a_pod_whose_secrets_hold_its_credentials_and_the_largest_event(pods):
    workers, name, data = pods.workers, "long_" * 12 + "an_", '"é' * 131_000
    workers.secret("API_KEY", "swordfish")
    workers.deploy_script(name, settings=IN_PODS + 'secrets = ["API_KEY"]')
    run, pod = workers.start_run(name, data), pods.one(name)
    assignment = json.loads(pods.input(pod))
    assert json.loads(assignment["event"])["data"] == data and assignment["environment"]["API_KEY"] == "swordfish"
    bundle = json.loads(pods.variable(pod, "NILAS_BUNDLE"))
    assert not [it for it in ["kube-api-access", bundle["secret_key"], *assignment["secrets"]] if it in json.dumps(pod)]
    assert (pod["spec"]["runtimeClassName"], pod["metadata"]["labels"]["nilas/egress"]) == ("gvisor", "nilas")
    pods.report(pod, conditions=[UNSCHEDULABLE])
    await_warning(pods, run, "0/3 nodes are available")
    # An injected sidecar keeps the phase from changing.
    pods.report(pod, SUCCEEDED, phase="Running")
    assert workers.finished(run)["state"] == "succeeded"
    pods.await_none(name)


def test_a_run_fails_with_the_reason_of_the_cluster(pods):
    name = runs.deploy(pods.workers, shell(""), IN_PODS)
    for reason, status in {
        "ErrImagePull: not found": {"state": {"waiting": {"reason": "ErrImagePull", "message": "not found"}}},
        "Evicted: low on disk": {"phase": "Failed", "reason": "Evicted", "message": "low on disk"},
        "(OOMKilled); raise `memory`": {"state": {"terminated": {"exitCode": 137, "reason": "OOMKilled"}}},
        "ended early": {"state": {"terminated": {"exitCode": 0}}, "phase": "Succeeded"},
    }.items():
        run = pods.workers.start_run(name)
        pods.report(pods.one(name), **status)
        assert reason in pods.workers.finished(run)["error"]
        pods.await_none(name)


def test_a_run_waits_for_a_quota_or_a_node_until_its_timeout(pods):
    workers, none = pods.workers, {"pods": "0"}
    hasty, patient = (runs.deploy(workers, shell(""), IN_PODS + f'timeout = "{it}"') for it in ("1s", "5m"))
    run = workers.start_run(hasty)
    pods.report(pod := pods.one(hasty), conditions=[UNSCHEDULABLE])
    assert "Unschedulable: 0/3 nodes are available" in workers.finished(run)["error"]
    pods.call("POST", "resourcequotas", {"metadata": {"name": "full"}, "spec": {"hard": none}})
    try:
        pods.call("PATCH", "resourcequotas/full/status", {"status": {"hard": none, "used": none}})
        trial = f"/api/v1/namespaces/{pods.namespace}/pods?dryRun=All", {"metadata": {"name": "trial"}, "spec": pod["spec"]}
        pods.wait_until(lambda: b"exceeded quota" in pods.api.request("POST", *trial).body)
        await_warning(pods, run := workers.start_run(patient), "exceeded quota: full")
        assert "exceeded quota: full" in workers.finished(workers.start_run(hasty))["error"]
    finally:
        pods.call("DELETE", "resourcequotas/full")
    pods.report(pods.one(patient), SUCCEEDED)
    assert workers.finished(run)["state"] == "succeeded"


def test_an_installer_has_the_network_but_no_secrets_and_goes_with_a_cancelled_run(pods):
    pods.workers.secret("API_KEY", "swordfish")
    name = runs.deploy(pods.workers, shell("") | {"requirements.txt": "greeting"}, IN_PODS + 'secrets = ["API_KEY"]')
    run, pod = pods.workers.start_run(name), pods.one(name)
    assert [pod["metadata"]["labels"][it] for it in ("nilas/role", "nilas/egress")] == ["install", "public"]
    assert "swordfish" not in pods.input(pod) and "NILAS_TOKEN" not in pods.input(pod)
    pods.workers.call("POST", f"/v1/runs/{run}/cancel")
    assert pods.workers.finished(run)["state"] == "cancelled"
    pods.await_none(name)


def test_an_edit_starts_no_installer_and_its_pod_gets_the_same_packages(pods):
    workers, bundles = pods.workers, []
    for script in ("first", "second"):
        workers.deploy(f'name = "edited"\nmain = "run"\n{IN_PODS}', shell(script) | {"requirements.txt": "greeting"})
        run = workers.start_run("edited")
        if not bundles:
            installer = pods.one("edited")
            upload = json.loads(pods.input(installer).splitlines()[0])["upload"]
            workers.endpoint.boto3().put_object(Bucket=upload["bucket"], Key=upload["key"], Body=b"packages")
            pods.report(installer, SUCCEEDED)
        pod = pods.one("edited", lambda it: it["metadata"]["labels"]["nilas/role"] != "install")
        bundles.append(json.loads(pods.variable(pod, "NILAS_BUNDLE")))
        pods.report(pod, SUCCEEDED)
        assert workers.finished(run)["state"] == "succeeded"
        pods.await_none("edited")
    assert bundles[0]["key"] != bundles[1]["key"] and [it["packages"]["key"] for it in bundles] == [upload["key"]] * 2


def test_deploy_says_what_differs_in_a_pod(pods, tmp_path):
    record = 'name = "moved"\nkind = "container"\nshape = "stateful"\nvolume = "/data"\n'
    record += 'grants.hosts = ["example.test:443"]\n'
    assert "warnings" not in pods.workers.deploy(f'{record}main = "a.py"', {"a.py": ""})
    with images.registry(tmp_path) as registry, Container(pods.workers.platform, "moved"):
        image = registry.push(images.build(tmp_path / "image", command=["httpd"]), "moved:1")
        (tmp_path / "deployment.toml").write_text(f'{record}{IN_PODS}image = "{image}"')
        printed = pods.workers.nilas("deploy", tmp_path).stdout
    for phrase in ("opens all public addresses", "cannot suspend a Pod", "is not copied"):
        assert phrase in printed


def test_an_image_for_root_is_accepted_and_a_failed_pull_gives_502(pods, tmp_path):
    keys = {"placement": "kubernetes", "port": 80, "writable": ["/var/run"], "grants": {"hosts": ["example.test:443"]}}
    with images.registry(tmp_path) as registry:
        image = registry.push(images.build(tmp_path / "image", command=["httpd"], user="0"), "web:1")
        container = Container(pods.workers.platform, "w" * 63, image=image, **keys).deploy()
    with container:
        request, pod = container.send(), pods.one(container.name)
        assert "/web@sha256:" in pod["spec"]["containers"][0]["image"] and pod["metadata"]["labels"]["nilas/egress"] == "public"
        pods.report(pod, {"waiting": {"reason": "ImagePullBackOff", "message": "no such manifest"}})
        assert response_of(request).status == 502
        container.await_log("ImagePullBackOff: no such manifest")
    pods.await_none(container.name)


def test_a_database_is_accepted_and_a_failed_creation_leaves_no_claim(pods):
    with concurrent.futures.ThreadPoolExecutor() as pool:
        creation = pool.submit(
            pods.workers.platform.request, "POST", "/v1/databases", {"name": "my_app", "placement": "kubernetes"}
        )
        pod, [claim] = pods.one("my_app"), pods.of("my_app", "persistentvolumeclaims")
        pods.report(pod, {"waiting": {"reason": "InvalidImageName"}})
        assert "InvalidImageName" in creation.result().json()["message"]
    assert "/dev/shm" in [it["mountPath"] for it in pod["spec"]["containers"][0]["volumeMounts"]]
    assert claim["spec"]["resources"]["requests"] == {"storage": str(3 << 30)}
    pods.await_none("my_app")
    pods.wait_until(lambda: all("deletionTimestamp" in it["metadata"] for it in pods.of("my_app", "persistentvolumeclaims")))


def test_a_pod_has_a_controller_and_is_replaced_as_soon_as_it_is_evicted(pods, tmp_path):
    with (
        runs.file_server(tmp_path) as port,
        Container(pods.workers.platform, "drained", placement="kubernetes", replicas_max=1, port=port).deploy() as container,
    ):
        request, pod = container.send(), pods.one("drained")
        [owner], named = pod["metadata"]["ownerReferences"], {"metadata": {"name": pod["metadata"]["name"]}}
        assert owner["controller"] and pods.call("GET", f"configmaps/{owner['name']}")["metadata"]["uid"] == owner["uid"]
        pods.call("POST", f"{path_of(pod)}/binding", named | {"target": {"name": "drained"}})
        pods.report(pod, {"running": {}}, phase="Running", podIP="127.0.0.1")
        assert response_of(request).status == 200
        pods.call("POST", f"{path_of(pod)}/eviction", named | {"apiVersion": "policy/v1", "kind": "Eviction"})
        container.await_log("gets no more requests: EvictionByEvictionAPI")
        replacement, request = pods.one("drained", lambda it: path_of(it) != path_of(pod)), container.send()
        container.wait_until(lambda: container.status()["waiting"] == 1)
        pods.report(replacement, {"running": {}}, phase="Running", podIP="127.0.0.1")
        assert response_of(request).status == 200
        pods.call("DELETE", path_of(pod), {"gracePeriodSeconds": 0})


def publish_usage(pods, pod, usage):
    """A custom resource stands in for the metrics server."""
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    versions = [{"name": "v1beta1", "served": True, "storage": True, "schema": schema}]
    definition = {
        "metadata": {"name": "pods.metrics.k8s.io", "annotations": {"api-approved.kubernetes.io": "unapproved"}},
        "spec": {
            "group": "metrics.k8s.io",
            "scope": "Namespaced",
            "names": {"plural": "pods", "kind": "PodMetrics"},
            "versions": versions,
        },
    }
    pods.api.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
    sample = {"apiVersion": "metrics.k8s.io/v1beta1", "kind": "PodMetrics", "metadata": {"name": pod["metadata"]["name"]}}
    sample["containers"] = [{"name": "sidecar", "usage": {"cpu": "1", "memory": "1Gi"}}, {"name": "main", "usage": usage}]
    path = f"/apis/metrics.k8s.io/v1beta1/namespaces/{pods.namespace}/pods"
    pods.wait_until(lambda: pods.api.request("POST", path, sample).status == 201)


def test_the_requests_of_a_stateful_pod_follow_its_use_and_its_limits_the_record(pods, tmp_path):
    with (
        runs.file_server(tmp_path) as port,
        Container(pods.workers.platform, "sized", placement="kubernetes", shape="stateful", port=port).deploy() as container,
    ):
        request, pod = container.send(), pods.one("sized")
        publish_usage(pods, pod, {"cpu": "70000000n", "memory": "51200Ki"})
        pods.report(pod, {"running": {}}, phase="Running", podIP="127.0.0.1")
        assert response_of(request).status == 200
        container.deploy(cpu=2, memory="1GiB")
        resized = pods.one("sized", lambda it: it["spec"]["containers"][0]["resources"]["limits"]["cpu"] == "2")
        pods.report(resized, {"running": {}})
        expected = {"limits": {"cpu": "2", "memory": str(1 << 30)}, "requests": {"cpu": "100m", "memory": str(64 << 20)}}
        resized = pods.one("sized", lambda it: it["spec"]["containers"][0]["resources"] == expected)
        assert resized["metadata"]["uid"] == pod["metadata"]["uid"]


def test_the_pods_of_a_killed_platform_are_deleted_but_never_by_force(pods):
    workers = pods.workers
    name = runs.deploy(workers, shell(""), IN_PODS, attempts=2)
    with Container(workers.platform, "single", placement="kubernetes", shape="stateful", volume="/data").deploy() as container:
        run, request = workers.start_run(name), container.send()
        first, single = pods.one(name), pods.one("single")
        pods.call(
            "POST", f"{path_of(single)}/binding", {"metadata": {"name": single["metadata"]["name"]}, "target": {"name": "lost"}}
        )
        labels = single["metadata"]["labels"] | {"nilas/installation": "another", "nilas/deployment": "foreign"}
        pods.call("POST", "pods", {"metadata": {"name": "foreign", "labels": labels}, "spec": single["spec"]})
        workers.platform.kill()
        request.close()
        workers.restart()
        assert (
            pods.one("single", lambda it: "deletionTimestamp" in it["metadata"])["metadata"]["deletionGracePeriodSeconds"] == 30
        )
        workers.postgres(f"UPDATE jobs SET lease_until = now() WHERE id = {run} AND generation = 1; NOTIFY nilas, 'jobs'")
        second = pods.one(name, lambda it: path_of(it) != path_of(first))
        assert len(pods.of(name)) == len(pods.of("foreign")) == 1
        pods.report(second, SUCCEEDED)
        assert workers.finished(run)["state"] == "succeeded"

        request = container.send()
        container.await_log("an earlier Pod with its name has not stopped yet")
        # This is how the kubelet confirms the end.
        assert pods.call("DELETE", path_of(single), {"gracePeriodSeconds": 0})["metadata"]["uid"] == single["metadata"]["uid"]
        assert path_of(pods.one("single")) == path_of(single) and len(pods.of("single", "persistentvolumeclaims")) == 1
        request.close()


def test_a_platform_without_its_required_sandbox_runs_nothing_itself(pods, tmp_path, monkeypatch):
    (tmp_path / "runc").write_text("#!/bin/sh\nexit 1\n")
    (tmp_path / "runc").chmod(0o755)
    files, workers = shell(""), pods.workers
    earlier = runs.deploy(workers, files)
    workers.platform.stop()
    with monkeypatch.context() as patch:
        patch.setenv("PATH", str(tmp_path), prepend=":")
        platform = Service(
            BINARIES / "nilas-platform", workers.folder / "nilas.toml", workers.platform.port, {"platform.sandbox": "required"}
        )
    try:
        workers.wait_until_ready()
        assert "no sandbox can be started" in workers.finished(workers.start_run(earlier))["error"]
        for route, settings, cause in [("deployments", "", "use the placement kubernetes"), ("check", IN_PODS, "has no sandbox")]:
            assert (
                cause in platform.request("POST", f"/v1/{route}", archive(runs.record(files, settings), files)).json()["message"]
            )
    finally:
        platform.stop()
        workers.restart()
        wait_for_leader(workers.platform)


@pytest.mark.long
def test_runs_outlast_an_outage_of_the_api_server(api, pods):
    workers = pods.workers
    earlier, cancelled, later = (runs.deploy(workers, shell(""), IN_PODS) for _ in range(3))
    started = {name: workers.start_run(name) for name in (earlier, cancelled)}
    pods.report(pods.one(earlier), {"running": {}}, podIP="127.0.0.1")
    pods.one(cancelled)
    with api.outage():
        started[later] = workers.start_run(later)
        await_warning(pods, started[later], "the Kubernetes API server did not respond")
        workers.call("POST", f"/v1/runs/{started[cancelled]}/cancel")
        assert workers.finished(started[cancelled])["state"] == "cancelled"
    for name in (earlier, later):
        pods.report(pods.one(name), SUCCEEDED)
        assert workers.finished(started[name])["state"] == "succeeded"
    pods.await_none(cancelled)
