"""The chart's cache volumes that end with their pod, and its NBD port."""

import json
import uuid

import pytest
import yaml

from lakehouse import block, pki
from lakehouse.cli import environment, nilas
from lakehouse.deployment import CHART, SMALL, TOKEN, Pod, chart_inputs, output, render_chart, tool
from lakehouse.kubernetes import api_server
from lakehouse.node import run
from lakehouse.process import free_ports
from lakehouse.seaweed import OBJECT_BUCKET

VALUES = {"existingSecret": "keys", "replicas": 1}
STORE = {"path": "/var/cache/nilas/nilas.store", "bytes": "256MiB", "layout": f"{OBJECT_BUCKET}/layout.json"}
BLOCK = {"location": f"s3://{OBJECT_BUCKET}/devices", "listen": "0.0.0.0:10809", "client_ca_bundle": "/etc/nilas/secrets/ca.pem"}
NBD_VALUES = VALUES | {"tls": {"existingSecret": "tls"}, "config": {"write_back": STORE, "block": BLOCK}}


def cache_volume(objects):
    spec = objects["StatefulSet"]["spec"]
    assert "volumeClaimTemplates" not in spec
    [volume] = [it for it in spec["template"]["spec"]["volumes"] if it["name"] == "cache"]
    return volume


def test_a_pod_caches_in_an_empty_dir_that_the_scheduler_counts(origin, tmp_path):
    values, secrets = chart_inputs(origin)
    objects = render_chart(values, "--set=persistence.type=emptyDir,persistence.size=800Gi")
    assert cache_volume(objects)["emptyDir"] == {"sizeLimit": "800Gi"}
    with Pod(tmp_path) as pod:
        pod.apply(objects, secrets)
        assert pod.container["resources"]["requests"] == {"cpu": 2, "memory": "7Gi", "ephemeral-storage": "800Gi"}
        pod.run(SMALL)
        pod.assert_serves()
        assert any(pod.mount("/var/cache/nilas").iterdir())


def test_an_ephemeral_claim_is_like_the_lasting_one_which_stays_the_default():
    lasting = render_chart(VALUES)
    assert render_chart(VALUES, "--set=persistence.type=null") == lasting
    volume = cache_volume(render_chart(VALUES, "--set=persistence.type=ephemeral"))
    assert volume["ephemeral"]["volumeClaimTemplate"]["spec"] == lasting["StatefulSet"]["spec"]["volumeClaimTemplates"][0]["spec"]


@pytest.mark.parametrize(("kind", "message"), [("emptyDir", "would erase"), ("ephemeral", "would erase"), ("x", "ephemeral or")])
def test_the_chart_refuses_a_volume_that_would_lose_the_store(kind, message):
    with pytest.raises(AssertionError, match=message):
        render_chart(NBD_VALUES, f"--set=persistence.type={kind}")


def test_the_nbd_port_is_open_to_clients_unless_it_is_on_loopback():
    objects = render_chart(NBD_VALUES, "--set=cluster.existingSecret=keys")
    assert {"name": "nbd", "port": 10809, "targetPort": "nbd"} in objects["Service"]["spec"]["ports"]
    assert {"name": "nbd", "containerPort": 10809} in objects["StatefulSet"]["spec"]["template"]["spec"]["containers"][0]["ports"]
    assert {"port": 10809} in objects["NetworkPolicy"]["spec"]["ingress"][-1]["ports"]
    local = render_chart(NBD_VALUES, "--set=cluster.existingSecret=keys,config.block.listen=127.0.0.1:10809")
    assert [kind for kind, it in local.items() if "10809" in json.dumps(it)] == ["ConfigMap"]


def test_a_query_pod_gets_no_settings_that_need_the_store(tmp_path):
    stream = {"name": "db", "connection": "host=db user=nilas", "location": f"s3://{OBJECT_BUCKET}/wal"}
    config = NBD_VALUES["config"] | {"catalog": [{"name": "lake", "url": "https://c"}], "wal": [stream]}
    values = NBD_VALUES | {"query": {"enabled": True}, "config": config}
    rendered = yaml.safe_load_all(output(tool("helm"), "template", "nilas", CHART, "--values=-", input=json.dumps(values)))
    [files] = [it["data"] for it in rendered if (it["kind"], it["metadata"]["name"]) == ("ConfigMap", "nilas-query")]
    pod = Pod(tmp_path)
    pod.mount("/etc/nilas/secrets", chart_inputs(pod.endpoint)[1]["keys"])
    status, text = run(["--config", pod.mount("/etc/nilas/config", files) / "nilas.toml", "--validate"])
    assert status == 0, text


@pytest.mark.long
def test_a_pod_serves_a_device_to_a_client_with_a_certificate(origin, tmp_path):
    authority = pki.Certificate(is_ca=True)
    server, client = pki.Certificate(authority), pki.Certificate(authority, uris=["urn:nilas:device:disk"])
    values, secrets = chart_inputs(origin)
    prefix, [port] = f"{OBJECT_BUCKET}/chart/{uuid.uuid4().hex}", free_ports(1)
    values["config"] |= {"write_back": STORE | {"layout": f"{prefix}.json"}, "block": BLOCK | {"location": f"s3://{prefix}"}}
    secrets["keys"]["ca.pem"] = authority.pem.decode()
    secrets["tls"] = {"tls.crt": server.pem.decode(), "tls.key": server.key_pem.decode()}
    for name, pem in [("client-cert.pem", client.pem), ("client-key.pem", client.key_pem)]:
        pki.write(tmp_path / name, pem)
    bundle = pki.write(tmp_path / "ca-cert.pem", authority.pem)
    with Pod(tmp_path / "nilas-0", bundle) as pod:
        pod.apply(render_chart(NBD_VALUES | values), secrets)
        pod.run(SMALL | {"NILAS_BLOCK_LISTEN": f"127.0.0.1:{port}"})
        variables = environment(NILAS_SERVER_ADMIN_TOKEN=TOKEN, AWS_CA_BUNDLE=bundle)
        nilas("block", "create", "disk", "--size=1MiB", f"--admin=https://127.0.0.1:{pod.admin_port}", env=variables)
        size = block.run("nbdinfo", "--size", f"nbds://127.0.0.1:{port}/disk?tls-certificates={tmp_path}").stdout
        assert int(size) == 1 << 20


@pytest.mark.long
def test_the_api_server_accepts_the_volumes_and_the_port(tmp_path):
    cases = [VALUES | {"persistence": {"type": kind}} for kind in ("emptyDir", "ephemeral")]
    with api_server(tmp_path) as api:
        for values in [*cases, NBD_VALUES | {"cluster": {"existingSecret": "keys"}}]:
            with api.namespace() as namespace:
                api.helm("install", "nilas", CHART, f"--namespace={namespace}", values=values)
                stored = api.call("GET", f"/apis/apps/v1/namespaces/{namespace}/statefulsets/nilas")["spec"]
                assert ("volumeClaimTemplates" in stored) == ("persistence" not in values)
                if "persistence" in values:
                    pod = {"metadata": {"name": "trial"}, "spec": stored["template"]["spec"]}
                    api.call("POST", f"/api/v1/namespaces/{namespace}/pods?dryRun=All", pod)
