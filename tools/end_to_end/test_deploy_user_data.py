"""The Terraform module's user data merges `extra_config` into the node's configuration, and adds the proxy and NBD."""

import json
import runpy
import tomllib

import pytest
import requests

from lakehouse import pki
from lakehouse.catalog_proxy import TABLES, CallerCatalog
from lakehouse.deployment import CLUSTER_SECRETS, DEPLOY, SECRETS, SMALL
from lakehouse.node import SERVER, run
from lakehouse.process import free_ports
from lakehouse.user_data import Ec2Host

CONFIGURE = runpy.run_path(str(DEPLOY / "terraform" / "configure.py"))
DNS = {"domain": "nilas.test", "hosted_zone": "Z1"}
# One key for each table that the module writes itself.
EXTRA = {
    "server": ("drain_delay", "45s"),
    "auth": ("anonymous", "relay"),
    "origin": ("addressing", "path"),
    "buckets": ("read_only", ["logs"]),
    "cache": ("data_bytes", "1GiB"),
    "log": ("format", "json"),
    "disk": ("carry_over", "never"),
    "cluster": ("warm_window", "1h"),
}


@pytest.fixture
def host(tmp_path):
    with Ec2Host(tmp_path) as host:
        yield host


def configured(host, secrets=SECRETS, **variables):
    """The settings after the first boot, which the node must accept."""
    host.render(secrets, **variables)
    host.boot()
    status, text = run(["--config", host.config, "--validate"])
    assert status == 0, text
    return host.settings()


@pytest.mark.sample("headers")
@pytest.mark.parametrize("form", ["[{}]\n{} = {}\n", "{}.{} = {}\n", "{} = {{ {} = {} }}\n"], ids=["headers", "dotted", "inline"])
def test_extra_config_may_add_to_every_table_of_the_module(host, form):
    expected = configured(host, CLUSTER_SECRETS)
    assert expected.keys() == EXTRA.keys()
    for table, (key, value) in EXTRA.items():
        expected[table][key] = value
    extra = "".join(form.format(table, key, json.dumps(value)) for table, (key, value) in EXTRA.items())
    assert configured(host, CLUSTER_SECRETS, extra_config=extra) == expected


def test_extra_config_means_what_it_meant_when_it_was_appended_and_the_shell_leaves_it_alone(host):
    extra = """format = "json"
[[catalog]]
name = "one"
url = "https://catalog.test"
warehouse = '''$(echo no) `echo no` ${x} \\n "\u00e9\U0001f9ca"'''
headers = { "X-A.b" = "c" }
# END_OF_INPUTS
[[catalog]]
name = "two"
url = "https://catalog.test/two"
"""
    settings, appended = configured(host, extra_config=extra), tomllib.loads(f'[log]\nlevel = "info"\n{extra}')
    assert {name: settings[name] for name in appended} == appended


def test_every_kind_of_value_is_written_as_it_was_read():
    values = {"text": "".join(map(chr, range(0x200))) + "\U0001f9ca", "a.b": [1, -2.5e-9, True, [], {"": {"x y": False}}]}
    settings = {"table": values, "empty": {}, "repeated": [values, {}]}
    assert tomllib.loads(CONFIGURE["document_text"](settings)) == settings


@pytest.mark.sample("fixed")
@pytest.mark.parametrize(
    ("extra", "message"),
    [
        pytest.param('[server]\nadmin = "127.0.0.1:1"', "remove server.admin: the module sets it", id="fixed"),
        pytest.param("[tls]\n[tls]", "extra_config is invalid.*line 2", id="syntax"),
        pytest.param("[[cache]]", r"write cache as the table \[cache\]", id="repeated"),
        pytest.param("", 'add a ..catalog.. with name = "lake"', id="no_catalog"),
        pytest.param('[[catalog]]\nname = "lake"\nproxy_listen = "0.0.0.0:1"', "remove proxy_listen", id="other_port"),
    ],
)
def test_extra_config_that_cannot_work_ends_the_boot_with_its_reason(host, extra, message):
    with pytest.raises(AssertionError, match=message):
        configured(host, extra_config=extra, catalog_proxy_ports={"lake": 8181})


@pytest.mark.sample("dns")
@pytest.mark.parametrize(("dns", "name"), [(DNS, "us-east-1b.nilas.test"), (None, "balancer.test")], ids=["dns", "balancer"])
def test_the_catalog_proxy_sends_engines_to_the_name_of_its_zone(origin, host, dns, name):
    catalog, [port] = CallerCatalog(), free_ports(1)
    catalog.fields["alice"] = {"config": {"s3.access-key-id": "vended", "s3.secret-access-key": "secret"}}
    extra = "[[catalog]]\n" + "".join(f"{key} = {json.dumps(value)}\n" for key, value in catalog.settings(proxy_plain_http=True).items())
    with catalog:
        secrets = SECRETS | {"session-secret": "0123456789abcdef" * 4}
        host.render(secrets, endpoint=origin.url, dns=dns, extra_config=extra, catalog_proxy_ports={"lake": port})
        host.boot()
        assert host.settings()["catalog"][0]["proxy_listen"] == f"0.0.0.0:{port}"
        assert host.settings()["auth"]["session_secret_file"] == str(host.config.with_name("session-secret"))
        role = {"AWS_ACCESS_KEY_ID": origin.access_key, "AWS_SECRET_ACCESS_KEY": origin.secret_key}
        host.start([SERVER, "--config", "/etc/nilas/nilas.toml", f"--catalog.proxy_listen=127.0.0.1:{port}"], SMALL | role)
        headers = {"Authorization": "Bearer alice", "X-Iceberg-Access-Delegation": "vended-credentials"}
        table = requests.get(f"http://127.0.0.1:{port}{TABLES}/t", headers=headers, timeout=30).json()
        assert table["config"]["s3.endpoint"] == f"http://{name}:9000"


def test_nbd_and_a_proxy_with_tls_are_configured_from_secrets(host):
    authority = pki.Certificate(is_ca=True)
    leaf = pki.Certificate(authority)
    files = {"tls.crt": leaf.pem, "tls.key": leaf.key_pem, "clients.pem": authority.pem}
    extra = """
tls = { certificate = "/etc/nilas/tls.crt", private_key = "/etc/nilas/tls.key" }
write_back = { path = "/var/cache/nilas/nilas.store", bytes = "8GiB", layout = "objects/layout.json" }
block = { location = "s3://objects/devices", client_ca_bundle = "/etc/nilas/clients.pem" }
catalog = [{ name = "lake", url = "https://catalog.test", token = "watcher" }]
"""
    secrets = CLUSTER_SECRETS | {name: pem.decode() for name, pem in files.items()}
    settings = configured(host, secrets, dns=DNS, extra_config=extra, nbd_port=10809, catalog_proxy_ports={"lake": 8181})
    assert settings["block"]["listen"] == "0.0.0.0:10809"
    assert (settings["server"]["drain_delay"], settings["write_back"]["stop_timeout"]) == ("120s", "180s")
    assert settings["catalog"][0]["proxy_s3_endpoint"] == "https://us-east-1b.nilas.test:9000"
