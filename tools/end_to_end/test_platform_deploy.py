"""`nilas-platform` in the Helm chart and under systemd's checks."""

import ipaddress
import json
import re
import tomllib

import pytest
from pyiceberg.catalog import load_catalog

from lakehouse.deployment import CHART, CLUSTER_SECRETS, CREDENTIAL, DEPLOY, Host, chart_inputs, output, tool
from lakehouse.kubernetes import PLATFORM_VALUES
from lakehouse.process import accepts, free_ports
from lakehouse.recorder import BINARIES, REPOSITORY
from lakehouse.seaweed import OBJECT_BUCKET
from test_query_deploy import render

PLATFORM = BINARIES / "nilas-platform"
VALUES = {"existingSecret": "keys", "replicas": 1, "platform": {"enabled": True}, "config": {"platform": {"access_key": "key"}}}


def test_platform_pods_are_optional_and_leave_the_nodes_alone():
    output(tool("helm"), "lint", "--strict", CHART, "--values=-", input=json.dumps(VALUES))
    flags = "--set=cluster.existingSecret=keys,serviceMonitor.enabled=true,query.enabled=true,config.catalog[0].name=lake"
    without = render(VALUES | {"platform": None}, flags)
    objects = render(VALUES, flags, "--set=platform.workerSecret=workers")
    assert "nilas-platform" not in json.dumps(without)
    kinds = ("ConfigMap", "Deployment", "Service", "ServiceMonitor")
    assert objects.keys() - without.keys() == {f"{kind}/nilas-platform" for kind in kinds}
    for name in ("StatefulSet/nilas", "ConfigMap/nilas", "Deployment/nilas-query"):
        assert objects[name] == without[name]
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


def test_the_chart_refuses_a_standby_platform_behind_the_same_service():
    render(VALUES, "--set=platform.replicas=2")
    with pytest.raises(AssertionError, match="set platform.replicas to 1"):
        render(PLATFORM_VALUES, "--set=platform.replicas=2")


def is_peer(peer, namespace, end):
    """Whether a peer of a policy in `namespace` matches `end`, which is an address or a Pod's namespace and labels."""
    if isinstance(end, str):
        block, address = peer.get("ipBlock"), ipaddress.ip_address(end)
        matches = [address in ipaddress.ip_network(it) for it in [block["cidr"], *block.get("except", [])]] if block else [False]
        return matches[0] and not any(matches[1:])
    if "namespaceSelector" in peer:
        namespace = peer["namespaceSelector"]["matchLabels"]["kubernetes.io/metadata.name"]
    return "podSelector" in peer and end[0] == namespace and selects(peer["podSelector"], end[1])


def selects(selector, labels):
    exclusions = selector.get("matchExpressions", [])
    assert all(it["operator"] == "NotIn" for it in exclusions)
    return selector["matchLabels"].items() <= labels.items() and all(labels.get(it["key"]) not in it["values"] for it in exclusions)


def is_allowed(policies, source, target, port):
    """A model of NetworkPolicy, which no program of the tests enforces."""
    for direction, key, near, far in [("Egress", "to", source, target), ("Ingress", "from", target, source)]:
        verdicts = []
        for policy in policies:
            namespace, spec = policy["metadata"]["namespace"], policy["spec"]
            if direction in spec["policyTypes"] and is_peer(spec, namespace, near):
                for rule in spec[direction.lower()]:
                    has_peer = not rule.get(key) or any(is_peer(peer, namespace, far) for peer in rule[key])
                    verdicts.append(has_peer and ("ports" not in rule or any(it["port"] == port for it in rule["ports"])))
        if verdicts and not any(verdicts):
            return False
    return True


def test_the_network_policies_let_pods_reach_only_nilas_and_what_they_are_granted():
    objects = render(
        PLATFORM_VALUES,
        "--set=config.platform.kubernetes_namespace=pods,config.write_back.bytes=1GiB,cluster.existingSecret=keys",
        "--set=cluster.networkPolicy.clients[0].ipBlock.cidr=10.9.0.0/16",
        "--set=platform.networkPolicy.privateHosts[0].ipBlock.cidr=10.1.2.0/24",
    )
    # The platform sends the admin token to port 9001, and this release has no TLS.
    [container] = objects["Deployment/nilas-platform"]["spec"]["template"]["spec"]["containers"]
    assert {"name": "NILAS_ALLOW_HTTP", "value": "true"} in container["env"]
    policies = [it for it in objects.values() if it["kind"] == "NetworkPolicy"]
    workloads = ["StatefulSet/nilas", "Deployment/nilas-query", "Deployment/nilas-platform"]
    node, query, platform = [("lake", objects[name]["spec"]["template"]["metadata"]["labels"]) for name in workloads]
    label = {"app.kubernetes.io/managed-by": "nilas-platform", "nilas/role": "run"}
    plain, granted, unconfined = [("pods", label | {"nilas/egress": it}) for it in ("nilas", "public", "all")]
    installer = ("pods", granted[1] | {"nilas/role": "install"})
    basic = [(node, 9000), ("10.96.0.10", 53)]
    nilas = [*basic, (query, 9003), (platform, 9004), (platform, 9006)]
    hosts = [("203.0.113.7", 443), ("2001:db8::1", 443), ("10.1.2.3", 5432)]
    private = [("10.0.0.1", 443), ("169.254.0.1", 80), ("fd00::1", 80), (("other", query[1]), 9003)]
    targets = [*nilas, *hosts, *private, (node, 9001), (node, 9002), (plain, 8080)]
    cases = [(plain, nilas), (granted, nilas + hosts), (installer, basic + hosts), (unconfined, nilas + hosts + private)]
    for pod, expected in cases:
        assert [it for it in targets if is_allowed(policies, pod, *it)] == expected
    for target in [(plain, 8080), (node, 9001)]:
        assert [it for it in (platform, query, ("other", platform[1])) if is_allowed(policies, it, *target)] == [platform]


def test_a_platform_pod_serves_the_catalog_through_the_nodes(start_node, origin, tmp_path):
    values, secrets = chart_inputs(origin)
    [port] = free_ports(1)
    location = f"s3://{OBJECT_BUCKET}/chart-{port}"
    values["config"]["platform"] = {"access_key": CREDENTIAL["access_key"], "catalog": True, "location": location}
    values["config"]["auth"] = {"session_secret_file": "/etc/nilas/secrets/cluster-secret"}
    objects = render(values, "--set=platform.enabled=true")
    assert tomllib.loads(objects["ConfigMap/nilas"]["data"]["nilas.toml"])["platform"] == {"location": location, "access_key": CREDENTIAL["access_key"]}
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
    files = re.findall(r'\["\.\./\.\./([^"]+)"', (REPOSITORY / "lakehouse/platform/Cargo.toml").read_text())
    assert files and all(any(REPOSITORY.glob(name)) for name in files)


def test_the_package_depends_on_the_root_certificates_that_skopeo_needs():
    package = tomllib.loads((REPOSITORY / "lakehouse/platform/Cargo.toml").read_text())["package"]["metadata"]["deb"]
    assert {"skopeo", "ca-certificates"} <= set(package["depends"].split(", "))
