"""The platform's database: a managed server, connections with TLS, outages, the schema's version, and silence when idle."""

import fcntl
import os
import signal
import subprocess
import time

import pytest

from lakehouse import pki
from lakehouse.cluster import WAIT_SECONDS_MAX, wait_until
from lakehouse.postgres import Site
from lakehouse.workers import Gate, Workers, wait_for_postgres

pytestmark = pytest.mark.usefixtures("needs_node")

KEYS = {"platform.sandbox": "off"}
CONNECTIONS = "pg_stat_activity WHERE application_name = 'nilas-platform'"
EVENT = {"specversion": "1.0", "type": "t", "source": "s", "id": "1"}


@pytest.fixture(scope="module")
def workers(tmp_path_factory):
    with Site() as site, Workers(tmp_path_factory.mktemp("lake"), KEYS, server=site.create().start()) as workers:
        workers.deploy_script("empty", settings='[[trigger]]\ncron = "0 0 1 1 *"\nstart = 2999-01-01T00:00:00Z')
        yield workers


def assert_a_job_runs(workers):
    assert workers.finished(workers.start_run("empty"))["state"] == "succeeded"


def unavailable(platform):
    """The message with which events are refused. The rest of the platform must still serve."""
    wait_for_postgres(platform, "unavailable")
    wait_until(lambda: platform.request("GET", "/catalog/v1/namespaces").status == 200, platform.child.text)
    assert b"nilas_platform_postgres_up 0" in platform.request("GET", "/metrics").body
    response = platform.request("POST", "/v1/events", EVENT)
    assert response.status == 503
    return response.json()["message"]


@pytest.mark.long
def test_a_managed_server_with_a_slow_checkpoint_ends_before_the_platform(tmp_path):
    with Workers(tmp_path, KEYS) as workers:
        workers.deploy_script("empty")
        os.kill(int(workers.postgres("SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'")), signal.SIGSTOP)
        assert workers.platform.child.stop(WAIT_SECONDS_MAX) == 0
        assert not (workers.path / "postgres/data/postmaster.pid").exists()
        workers.restart()
        assert_a_job_runs(workers)


def test_a_managed_server_is_restarted_dies_with_the_platform_and_can_be_copied(tmp_path):
    folder = tmp_path / ("a long name, with 'quotes' " * 5).strip()
    folder.mkdir(0o700)
    with Workers(folder, KEYS, runs_initdb=True) as workers:
        workers.deploy_script("empty")
        assert workers.postgres("SHOW listen_addresses") == ""
        pid_file = workers.path / "postgres/data/postmaster.pid"
        os.kill(int(pid_file.read_text().split()[0]), signal.SIGKILL)
        wait_until(lambda: "is being restarted" in workers.platform.child.text(), workers.platform.child.text)
        wait_for_postgres(workers.platform)
        assert_a_job_runs(workers)

        workers.platform.kill()
        # Each process of the server holds this lock until it ends.
        lock = os.open(workers.path / "postgres", os.O_RDONLY)
        fcntl.flock(lock, fcntl.LOCK_EX)
        os.close(lock)
        subprocess.run(["cp", "-r", "--no-preserve=mode", workers.path / "postgres", tmp_path], check=True)
        workers.restart()
        assert_a_job_runs(workers)

        # The copy names a server that is alive, and at first a version that is not installed.
        (tmp_path / "postgres/data/postmaster.pid").write_text(pid_file.read_text())
        version_file = tmp_path / "postgres/data/PG_VERSION"
        version = version_file.read_text()
        version_file.write_text("39\n")
        copy = workers.start_platform({"platform.path": tmp_path})
        assert "apt-get install postgresql-39" in unavailable(copy)
        version_file.write_text(version)
        wait_for_postgres(copy)
        assert [run["state"] for run in copy.request("GET", "/v1/runs").json()["runs"]] == ["succeeded"]


def test_events_are_refused_while_postgres_is_down_or_a_standby_and_jobs_run_afterwards(workers):
    workers.server.kill()
    assert "cannot connect to Postgres" in unavailable(workers.platform)
    (workers.server.data / "standby.signal").touch()
    workers.server.start()
    wait_until(lambda: "during recovery" in unavailable(workers.platform), workers.platform.child.text)
    workers.server.promote()
    wait_for_postgres(workers.platform)
    assert workers.platform.child.text().count("during recovery") == 1
    assert_a_job_runs(workers)
    # A promoted standby can lack commits, so the worker is marked until an operator confirms its outputs.
    wait_until(lambda: "failed over" in workers.call("GET", "/v1/deployments/empty").get("incomplete", ""), workers.platform.child.text)
    assert workers.call("POST", "/v1/deployments/empty/skip")["dismissed"] == 1


def test_a_job_whose_notification_was_lost_starts_after_the_reconnect(workers):
    run = workers.finished(workers.start_run("empty"))["id"]
    without_triggers = "SET session_replication_role = replica"
    workers.postgres(f"{without_triggers}; UPDATE jobs SET state = 'waiting', finished_at = NULL WHERE id = {run}")
    workers.postgres(f"SELECT pg_terminate_backend(pid) FROM {CONNECTIONS}")
    state = f"SELECT state FROM jobs WHERE id = {run}"
    wait_until(lambda: workers.postgres(state) == "succeeded", workers.platform.child.text)


def test_a_newer_schema_is_refused(workers):
    workers.postgres("INSERT INTO migrations VALUES (999); NOTIFY nilas, 'schema'")
    assert "version 999" in unavailable(workers.platform)
    workers.postgres("DELETE FROM migrations WHERE version = 999")
    wait_for_postgres(workers.platform)


def test_a_url_with_tls_verifies_the_server(workers):
    server, authority = workers.server, pki.Certificate(is_ca=True)
    pki.Certificate(authority).install(server.data)
    server.site.give(server.data / "key.pem").chmod(0o600)
    server.sql("CREATE USER app PASSWORD 'p@ss word'", "CREATE DATABASE jobs OWNER app")
    rules = server.data / "pg_hba.conf"
    rules.write_text("hostssl jobs app all scram-sha-256\nhost jobs app all reject\n" + rules.read_text())
    server.configure(ssl="on", ssl_cert_file="certificate.pem", ssl_key_file="key.pem")

    def start(trusted):
        (roots := workers.folder / "roots.pem").write_bytes(trusted.pem)
        options = f"sslmode=verify-full&channel_binding=require&sslrootcert={roots}"
        url = f"postgres://app:p%40ss%20word@127.0.0.1:{server.port}/jobs?{options}"
        return workers.start_platform({"platform.postgres": url, "platform.path": workers.folder / "other"})

    with (platform := start(authority)).child:
        wait_for_postgres(platform)
        assert platform.request("POST", "/v1/events", EVENT).status == 202
    with (platform := start(pki.Certificate(is_ca=True))).child:
        assert "certificate" in unavailable(platform)
        assert "p%40ss" not in platform.child.text() and "p@ss" not in platform.child.text()


@pytest.mark.parametrize("seconds", [3, pytest.param(70, marks=pytest.mark.long)])
def test_an_idle_platform_sends_no_statement_even_when_it_is_scraped(workers, seconds):
    assert_a_job_runs(workers)
    silence = f"SELECT extract(epoch FROM now() - max(query_start)) FROM {CONNECTIONS}"
    # The run's log is exported after a minute.
    deadline = time.monotonic() + seconds + 150
    while float(workers.postgres(silence)) < seconds:
        assert time.monotonic() < deadline, workers.postgres("SELECT query_start, query FROM pg_stat_activity")
        assert b"nilas_platform_postgres_up 1" in workers.platform.request("GET", "/metrics").body
        time.sleep(0.5)


@pytest.mark.long
def test_the_database_can_be_named_in_a_file_and_metrics_show_its_waiting_job(tmp_path):
    (tmp_path / "url").write_text("managed\r\n")
    keys = {"platform.postgres": None, "platform.postgres_file": str(tmp_path / "url")}
    with Workers(tmp_path / "lake", keys) as workers, Gate(workers) as gate:
        gate.deploy("busy")
        workers.start_run("busy")
        running = gate.next()
        workers.start_run("busy")
        workers.postgres("UPDATE jobs SET run_at = now() - interval '1 hour' WHERE state = 'waiting'")
        page = workers.platform.request("GET", "/metrics").body.decode().splitlines()
        [age] = [line.split()[-1] for line in page if line.startswith("nilas_platform_oldest_waiting_job_seconds")]
        assert 3600 <= float(age) < 4000
        running.end()
