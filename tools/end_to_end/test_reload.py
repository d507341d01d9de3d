"""Configuration reload on SIGHUP and on file change, and secrets from files."""

import contextlib
import dataclasses
import os
import signal
import socket
import ssl

import pyarrow
import pytest

from lakehouse import pki, tables, watch
from lakehouse.client import Client, put, target
from lakehouse.deployment import CREDENTIAL, TOKEN, Host, Load, wait
from lakehouse.node import SERVER, configuration_text, run, s3_origin

KEY, BODY = "reload/object", b"reloaded" * 1000
FILE = "/etc/nilas/nilas.toml"


class Reloading(Host):
    def __init__(self, root, origin, ca_bundle=None):
        super().__init__(root, ca_bundle)
        put(origin, KEY, BODY)
        self.keys = {"server.listen": "0.0.0.0:9000", "server.admin": "0.0.0.0:9001", "server.shards": 2}
        self.keys |= {"cache.mutable_ttl": "0s", **s3_origin(origin)}

    def configure(self, keys=None, clients=(CREDENTIAL,), files=None, catalogs=()):
        """Swaps the files in, and starts the node the first time. A key of None is removed."""
        settings = {key: value for key, value in (self.keys | (keys or {})).items() if value is not None}
        self.mount("/etc/nilas", {"nilas.toml": configuration_text(settings, clients, catalogs), **(files or {})})
        if not self._child:
            self.start([SERVER, "--config", FILE])

    def reload(self, *arguments, outcome="succeeded", **options):
        before = self.reloads()[outcome]
        self.configure(*arguments, **options)
        os.kill(self.pid, signal.SIGHUP)
        wait(f"a reload has {outcome}", lambda: self.reloads()[outcome] > before)

    def reloads(self):
        return self.stats()["reload"]

    def status(self, **credential):
        with contextlib.closing(Client(dataclasses.replace(self.endpoint, **credential))) as client:
            return client.get(target(KEY)).status


@pytest.fixture
def host(tmp_path, origin):
    with Reloading(tmp_path, origin) as host:
        yield host


def test_sighup_replaces_credentials_and_their_rates_under_load(host):
    old, new = ({"access_key": name, "secret_key": f"{name}-secret"} for name in ["old", "new"])
    host.configure(clients=[old, CREDENTIAL])
    assert (host.status(**old), host.status(**new)) == (200, 403)
    with Load(host.endpoint, KEY, BODY) as load:
        load.wait_for(10)
        host.reload(clients=[CREDENTIAL, {**new, "bytes_per_second_max": "1KiB"}])
        load.wait_for(10)
    assert (host.status(**old), host.status(**new)) == (403, 200)
    wait("the rate applies", lambda: host.status(**new) == 503)


def test_an_edit_in_place_changes_the_log_level(host):
    host.configure()
    os.kill(host.pid, signal.SIGHUP)
    wait("the signal alone reloads", lambda: host.reloads()["succeeded"] == 1)
    assert "configuration reloaded" not in host.text()
    os.chmod(host.relocate(FILE), 0o600)
    with open(host.relocate(FILE), "a") as file:
        file.write('[log]\nlevel = "info"\n')
    wait("info is logged", lambda: 'configuration reloaded changed="log.level"' in host.text())


def test_a_swapped_secret_volume_rotates_every_secret_without_a_signal(host, origin):
    keys = {"server.admin_token_file": "/run/secrets/token", "log.level": "debug"}
    keys |= {"origin.secret_key": None, "origin.secret_key_file": "/run/secrets/origin"}
    first = {"token": TOKEN, "origin": "expired-origin-secret", "client": "first-client-secret"}
    second = {"token": TOKEN[::-1], "origin": origin.secret_key, "client": CREDENTIAL["secret_key"]}
    host.mount("/run/secrets", first)
    host.configure(keys, [{"access_key": CREDENTIAL["access_key"], "secret_key_file": "/run/secrets/client"}])
    assert host.status(secret_key=first["client"]) != 200
    host.mount("/run/secrets", first | {"origin": origin.secret_key})
    wait("the origin accepts the node", lambda: host.status(secret_key=first["client"]) == 200)
    host.mount("/run/secrets", second)
    wait("the old token is refused", lambda: not host.answers("/admin/stats"))
    host.token = second["token"]
    assert (host.status(), host.status(secret_key=first["client"])) == (200, 403)
    shown = host.text() + host.admin("/admin/config") + host.admin("/admin/stats")
    assert not [secret for secret in [*first.values(), *second.values()] if secret in shown]


def test_the_keys_of_a_bucket_group_rotate(host, origin):
    group = {key.removeprefix("origin."): value for key, value in s3_origin(origin).items()} | {"buckets": ["*"]}
    host.keys["origin.secret_key"] = "unused"
    host.configure({"bucket_group": [group | {"secret_key": "expired"}]})
    assert host.status() != 200
    host.reload({"bucket_group": [group]})
    assert host.status() == 200


def test_connection_limits_and_timeouts_change(host):
    host.keys |= {"server.shards": 1, "limits.keep_alive_idle": "1h"}
    host.configure()
    with contextlib.closing(Client(host.endpoint)) as kept:
        assert (kept.get(target(KEY)).status, host.status()) == (200, 200)
        host.reload({"limits.connections_per_shard_max": 1})
        wait("a second connection is refused", lambda: host.status() == 503)
        assert kept.get(target(KEY)).status == 200
    host.reload({"limits.keep_alive_idle": "200ms"})
    wait("connections are accepted", lambda: host.status() == 200)
    with socket.create_connection(("127.0.0.1", host.endpoint.port), timeout=60) as idle:
        assert idle.recv(1) == b""


def test_a_running_warm_job_takes_a_new_rate(host, seaweed):
    catalog = tables.open_catalog(seaweed, seaweed.endpoint)
    catalog.create_namespace("reloaded")
    # Three minutes at the first rate: longer than `wait` waits.
    rows = pyarrow.table({"noise": [os.urandom(4096) for _ in range(3000)]})
    table = catalog.create_table("reloaded.noise", rows.schema)
    table.append(rows)
    catalogs = [watch.catalog_settings(seaweed, include=["reloaded.*"])]
    host.configure({"tables.bytes_per_second": "64KiB"}, catalogs=catalogs)
    watch.wait_for(host, lambda known: [it["state"] for it in known.values()] == ["warm"])
    assert watch.order(host, "/admin/tables/warm", {"table": "reloaded.noise"})[0] == 202
    assert not watch.jobs(host)[0]["ended_at"]
    host.reload({"tables.bytes_per_second": "1GiB"}, catalogs=catalogs)
    wait("the job ends", lambda: watch.jobs(host)[0]["ended_at"])


def test_keys_that_need_a_restart_are_named_and_stay_as_they_were(host):
    host.configure()
    moved = {"origin.endpoint": "http://127.0.0.1:1", "origin.secret_key": "of-another-origin"}
    host.reload({"cache.data_bytes": "2GiB", "server.user": "nobody", "log.level": "info", **moved})
    assert "need a restart: cache.data_bytes, origin.endpoint, origin.secret_key, server.user" in host.text()
    assert host.setting("cache.data_bytes") == {"value": "1GiB", "source": "default", "pending": "2GiB"}
    assert host.setting("server.user") == {"value": None, "source": "default", "pending": "nobody"}
    assert host.setting("origin.secret_key")["pending"] == "(hidden)"
    assert host.setting("log.level")["value"] == "info"
    assert host.status() == 200
    host.reload()
    wait("nothing is pending", lambda: host.reloads()["restart_required"] == {})


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"files": {"nilas.toml": "[server"}}, "invalid TOML"),
        ({"files": {"nilas.toml": ""}}, "lock out"),
        ({"keys": {"log.level": "info", "log.levle": "info"}}, "did you mean log.level"),
        ({"keys": {"log.level": "info", "server.admin_token_file": "/etc/nilas/none"}}, "cannot be read"),
    ],
)
def test_a_bad_file_changes_nothing(host, change, message):
    host.configure()
    before = host.admin("/admin/config")
    host.reload(**change, outcome="failed")
    assert message in host.reloads()["error"] and message in host.text()
    assert (host.admin("/admin/config"), host.status()) == (before, 200)
    host.reload()
    assert host.reloads()["error"] is None


def test_a_bad_configuration_does_not_delay_a_revocation(host):
    host.mount("/run/secrets", {"clients": configuration_text({}, [CREDENTIAL])})
    host.configure({"auth.credentials_file": "/run/secrets/clients"}, clients=[])
    host.reload(files={"nilas.toml": "["}, outcome="failed")
    assert host.status() == 200
    host.mount("/run/secrets", {"clients": ""})
    wait("the key is revoked", lambda: host.status() == 403)


def test_a_generated_credential_lasts_until_one_is_configured(host):
    host.configure(clients=[])
    wait("it is printed", lambda: "secret key: " in host.text())
    generated = {f"{half}_key": host.text().split(f"{half} key: ")[1].split()[0] for half in ["access", "secret"]}
    host.reload(clients=[])
    assert host.status(**generated) == 200
    host.reload()
    wait("it is replaced", lambda: (host.status(**generated), host.status()) == (403, 200))


def test_both_ports_switch_to_a_certificate_at_another_path(tmp_path, origin):
    authority = pki.Certificate(is_ca=True)
    first, second = pki.Certificate(authority), pki.Certificate(authority)
    first_keys, second_keys = first.install(tmp_path / "1"), second.install(tmp_path / "2")
    with Reloading(tmp_path, origin, pki.write(tmp_path / "ca.pem", authority.pem)) as host:

        def presented():
            return {ssl.get_server_certificate(("127.0.0.1", port)).encode() for port in [host.endpoint.port, host.admin_port]}

        # The S3 port requires client certificates; the admin port must not.
        host.keys |= {"tls.admin": True, "tls.client_ca_bundle": host.endpoint.ca_bundle}
        host.configure(first_keys)
        with socket.create_connection(("127.0.0.1", host.admin_port)) as plain:
            assert presented() == {first.pem}, "a silent client blocks no other"
            plain.sendall(b"GET /healthz HTTP/1.1\r\nHost: x\r\n\r\n")
            assert b"HTTP" not in plain.recv(100)
        mismatched = second_keys | {"tls.private_key": first_keys["tls.private_key"], "log.level": "info"}
        host.reload(mismatched, outcome="failed")
        assert (presented(), host.setting("log.level")["value"]) == ({first.pem}, "warn")
        host.reload(second_keys)
        assert presented() == {second.pem}


def test_a_secret_given_twice_or_by_an_empty_file_is_refused(tmp_path):
    (tmp_path / "token").write_text("\n")
    flags = ["--validate", "--server.admin_token_file", tmp_path / "token"]
    for environment, message in [({}, "empty"), ({"NILAS_SERVER_ADMIN_TOKEN": TOKEN}, "both set")]:
        status, text = run(flags, environment=environment)
        assert status == 1 and message in text and TOKEN not in text


def test_an_emptied_file_does_not_open_the_admin_port(host):
    host.mount("/run/secrets", {"clients": configuration_text({}, [CREDENTIAL]), "token": TOKEN})
    host.configure({"auth.credentials_file": "/run/secrets/clients", "server.admin_token_file": "/run/secrets/token"}, clients=[])
    host.reload(files={"nilas.toml": ""})
    assert "server.admin_token" in host.reloads()["restart_required"]
    host.token = "wrong"
    assert not host.answers("/admin/config")


def test_the_server_accepts_the_variables_of_the_command_line():
    status, text = run(["--validate"], environment={"NILAS_ADMIN_TOKEN": TOKEN, "NILAS_CREDENTIALS_FILE": "none"})
    assert status == 0, text


def test_a_rejected_reload_shows_in_the_metrics_until_it_is_mended(host):
    keys = {"server.admin_token_file": "/etc/nilas/token"}
    host.configure(keys, files={"token": f"{TOKEN} \n"})
    host.reload(keys, files={"token": " \n"}, outcome="failed")
    assert "\nnilas_config_last_reload_successful 0\n" in host.admin("/metrics")
    host.reload(keys, files={"token": TOKEN})
    assert "\nnilas_config_last_reload_successful 1\n" in host.admin("/metrics")
