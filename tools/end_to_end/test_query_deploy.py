"""`nilas-query` in the Helm chart and under systemd's checks, and that nothing else is built with DataFusion."""

import json
import re
import tomllib
import urllib.request

import pytest
import yaml

from lakehouse.cli import environment, nilas
from lakehouse.deployment import CHART, CLUSTER_SECRETS, DEPLOY, Host, chart_inputs, output, tool
from lakehouse.query import ANNOUNCEMENT, QUERY
from lakehouse.recorder import REPOSITORY

VALUES = {"existingSecret": "keys", "replicas": 1, "query": {"enabled": True}, "config": {"catalog": [{"name": "lake", "url": "https://c"}]}}


def render(values, *flags):
    text = output(tool("helm"), "template", "nilas", CHART, "--namespace=lake", "--values=-", *flags, input=json.dumps(values))
    return {f"{it['kind']}/{it['metadata']['name']}": it for it in yaml.safe_load_all(text)}


def test_only_the_query_process_depends_on_datafusion():
    packages = tomllib.loads((REPOSITORY / "Cargo.lock").read_text())["package"]
    users = {it["name"] for it in packages if it["name"].startswith("datafusion")}
    assert users
    while more := {it["name"] for it in packages if users & {name.split()[0] for name in it.get("dependencies", [])}} - users:
        users |= more
    assert {name for name in users if name.startswith("nilas")} == {"nilas-query"}


def test_query_pods_are_optional_and_leave_the_nodes_alone():
    output(tool("helm"), "lint", "--strict", CHART, "--values=-", input=json.dumps(VALUES))
    flags = "--set=cluster.existingSecret=keys,serviceMonitor.enabled=true,tls.existingSecret=tls"
    without, objects = render(VALUES | {"query": None}, flags), render(VALUES, flags, "--set=config.query.role=query")
    assert "nilas-query" not in json.dumps(without)
    assert objects["StatefulSet/nilas"] == without["StatefulSet/nilas"]
    labels = objects["Deployment/nilas-query"]["spec"]["template"]["metadata"]["labels"]
    selectors = {name: it["spec"]["selector"] for name, it in objects.items() if "selector" in it.get("spec", {})}
    selecting = {name for name, it in selectors.items() if it.get("matchLabels", it).items() <= labels.items()}
    assert selecting == {f"{kind}/nilas-query" for kind in ("Deployment", "Service", "ServiceMonitor")}
    assert {"from": [{"podSelector": {"matchLabels": labels}}], "ports": [{"port": 9000}]} in objects["NetworkPolicy/nilas"]["spec"]["ingress"]
    settings = tomllib.loads(objects["ConfigMap/nilas-query"]["data"]["nilas.toml"])
    assert settings["query"].items() >= {"role": "query", "node": "https://nilas.lake.svc:9000"}.items()


@pytest.mark.parametrize(("value", "message"), [("config.catalog=null", "needs a catalog"), ("config.query.node=x", "the chart sets it")])
def test_the_chart_refuses_bad_query_values(value, message):
    with pytest.raises(AssertionError, match=message):
        render(VALUES, "--set", value)


def test_a_query_pod_runs_sql_through_the_nodes(query, seaweed, tmp_path):
    values, secrets = chart_inputs(seaweed.endpoint)
    secrets["keys"] |= CLUSTER_SECRETS
    lake = {"name": "lake", "url": seaweed.catalog_url, "warehouse": query.catalog.properties["warehouse"]}
    lake |= {"oauth2_client_id": seaweed.endpoint.access_key, "oauth2_client_secret_file": "/etc/nilas/secrets/origin"}
    values["config"]["catalog"] = [lake]
    objects = render(values, "--set=query.enabled=true,cluster.existingSecret=keys")
    [container] = objects["Deployment/nilas-query"]["spec"]["template"]["spec"]["containers"]
    contents = {"config": objects["ConfigMap/nilas-query"]["data"], "secrets": secrets["keys"], "spill": None}
    with Host(tmp_path) as pod:
        for mount in container["volumeMounts"]:
            pod.mount(mount["mountPath"], contents[mount["name"]])
        assert container["command"] == [QUERY.name]
        addresses = {"NILAS_QUERY_LISTEN": "127.0.0.1:0", "NILAS_QUERY_NODE": query.node.endpoint.url}
        pod.start([QUERY, *container["args"]], addresses, lambda: ANNOUNCEMENT.search((tmp_path / "node.log").read_text()))
        url, name = ANNOUNCEMENT.search((tmp_path / "node.log").read_text())[1], f"{query.namespace()}.t"
        assert urllib.request.urlopen(url + container["readinessProbe"]["httpGet"]["path"]).status == 200
        nilas("sql", f"CREATE TABLE {name} AS SELECT 5 AS n", "--endpoint", url, env=environment(query.node.endpoint))
        assert query.sql(f"SELECT n FROM {name}") == [[5]]


def test_systemd_accepts_the_unit_and_the_package_has_its_files(tmp_path):
    analyze, unit = tool("systemd-analyze", "systemd"), tmp_path / "nilas-query.service"
    unit.write_text((DEPLOY / "systemd" / unit.name).read_text().replace("/usr/bin/nilas-query", str(QUERY)))
    output(analyze, "verify", "--recursive-errors=no", unit)
    output(analyze, "security", "--offline=true", "--threshold=15", unit)
    files = re.findall(r'\["\.\./\.\./([^"]+)"', (REPOSITORY / "lakehouse/query/Cargo.toml").read_text())
    assert files and all(any(REPOSITORY.glob(name)) for name in files)
