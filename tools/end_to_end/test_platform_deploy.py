"""`nilas-platform` in the Helm chart and under systemd's checks."""

import json
import re
import tomllib

import pytest
from pyiceberg.catalog import load_catalog

from lakehouse.deployment import CHART, CLUSTER_SECRETS, CREDENTIAL, DEPLOY, Host, chart_inputs, output, tool
from lakehouse.process import accepts, free_ports
from lakehouse.recorder import BINARIES, REPOSITORY
from lakehouse.seaweed import OBJECT_BUCKET
from test_query_deploy import render

PLATFORM = BINARIES / "nilas-platform"
VALUES = {"existingSecret": "keys", "platform": {"enabled": True}, "config": {"platform": {"access_key": "key"}}}


def test_platform_pods_are_optional_and_leave_the_nodes_alone():
    output(tool("helm"), "lint", "--strict", CHART, "--values=-", input=json.dumps(VALUES))
    flags = "--set=cluster.existingSecret=keys,serviceMonitor.enabled=true,query.enabled=true,config.catalog[0].name=lake"
    without = render({"existingSecret": "keys", "platform": None}, flags)
    objects = render(VALUES, flags, "--set=platform.workerSecret=workers")
    assert "nilas-platform" not in json.dumps(without)
    kinds = ("ConfigMap", "Deployment", "Service", "ServiceMonitor")
    assert objects.keys() - without.keys() == {f"{kind}/nilas-platform" for kind in kinds}
    assert objects["StatefulSet/nilas"] == without["StatefulSet/nilas"]
    pod = objects["Deployment/nilas-platform"]["spec"]["template"]
    rule = {"from": [{"podSelector": {"matchLabels": pod["metadata"]["labels"]}}], "ports": [{"port": 9000}]}
    assert rule in objects["NetworkPolicy/nilas"]["spec"]["ingress"]
    settings = tomllib.loads(objects["ConfigMap/nilas-platform"]["data"]["nilas.toml"])
    assert settings["query"]["node"] == "http://nilas.lake.svc:9000"
    assert settings["platform"]["query"] == "http://nilas-query.lake.svc:9003"
    mounts = {it["mountPath"] for it in pod["spec"]["containers"][0]["volumeMounts"]}
    assert {settings["platform"]["path"], settings["platform"]["secrets_path"]} <= mounts


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ("access_key=", "needs a key"),
        ("listen=x", "the chart sets it"),
        ("postgres=postgres://user:password@db", "set postgres_file"),
        ("postgres_file=/x", "set query.enabled"),
    ],
)
def test_the_chart_refuses_bad_platform_values(value, message):
    with pytest.raises(AssertionError, match=message):
        render(VALUES, f"--set=config.platform.{value}")


def test_a_platform_pod_serves_the_catalog_through_the_nodes(start_node, origin, tmp_path):
    values, secrets = chart_inputs(origin)
    [port] = free_ports(1)
    location = f"s3://{OBJECT_BUCKET}/chart-{port}"
    values["config"]["platform"] = {"access_key": CREDENTIAL["access_key"], "catalog": True, "location": location}
    values["config"]["auth"] = {"session_secret_file": "/etc/nilas/secrets/cluster-secret"}
    objects = render(values, "--set=platform.enabled=true")
    [container] = objects["Deployment/nilas-platform"]["spec"]["template"]["spec"]["containers"]
    contents = {"config": objects["ConfigMap/nilas-platform"]["data"], "secrets": secrets["keys"] | CLUSTER_SECRETS}
    with Host(tmp_path) as pod:
        for mount in container["volumeMounts"]:
            pod.mount(mount["mountPath"], contents.get(mount["name"]))
        assert container["command"] == [PLATFORM.name]
        addresses = {"NILAS_PLATFORM_LISTEN": f"127.0.0.1:{port}", "NILAS_QUERY_NODE": start_node().endpoint.url}
        pod.start([PLATFORM, *container["args"]], addresses, lambda: accepts(port))
        auth = {"type": "basic", "basic": dict(zip(["username", "password"], CREDENTIAL.values()))}
        catalog = load_catalog("lake", uri=f"http://127.0.0.1:{port}/catalog", auth=auth)
        catalog.create_namespace("shop")
        assert catalog.list_namespaces() == [("shop",)]


def test_systemd_accepts_the_unit_and_the_package_has_its_files(tmp_path):
    unit = tmp_path / "nilas-platform.service"
    unit.write_text((DEPLOY / "systemd" / unit.name).read_text().replace("/usr/bin/nilas-platform", str(PLATFORM)))
    output(tool("systemd-analyze", "systemd"), "verify", "--recursive-errors=no", unit)
    files = re.findall(r'\["\.\./([^"]+)"', (REPOSITORY / "platform" / "Cargo.toml").read_text())
    assert files and all(any(REPOSITORY.glob(name)) for name in files)
