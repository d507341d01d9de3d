"""Shutdown and restart under load: by a bare SIGTERM, as systemd does it, and as Kubernetes does it."""

import contextlib
import http.client
import os
import random
import select
import shlex
import signal
import socket
import subprocess
import threading

import pytest

from conftest import RINGS
from lakehouse.client import Client, put, target
from lakehouse.deployment import CREDENTIAL, DEPLOY, SECRETS, SMALL, Host, Load, Pod, chart_inputs, render_chart, wait
from lakehouse.descriptor_store import unit_values
from lakehouse.device import is_recovered
from lakehouse.node import SERVER, configuration_text, quiet_environment
from lakehouse.process import accepts, suspend
from lakehouse.recorder import reads_of_objects
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.wire import Question, Wire

KEY, BODY = "shutdown/object", random.Random(1).randbytes(200_000)
GET = Question("GET", target(KEY))
# A client thread on a busy machine may pause for longer than the default.
PATIENT = {"NILAS_SERVER_DRAIN_IDLE_TIMEOUT": "30s"}


@pytest.fixture(params=RINGS)
def host(tmp_path, request):
    with Host(tmp_path) as host:
        keys = {"server.listen": "0.0.0.0:9000", "server.admin": "0.0.0.0:9001", "server.shards": 2}
        keys |= {"server.ring": request.param, "origin.path": "/var/lib/nilas"}
        host.mount("/etc/nilas", {"nilas.toml": configuration_text(keys, [CREDENTIAL])})
        host.mount(f"/var/lib/nilas/{OBJECT_BUCKET}")
        yield host


def start(host, *flags):
    host.start([SERVER, "--config=/etc/nilas/nilas.toml", *flags], PATIENT)
    put(host.endpoint, KEY, BODY)


@pytest.mark.sample("io_uring-0s")
@pytest.mark.parametrize("delay", ["0s", "100ms"])
def test_sigterm_under_load_drops_no_request(host, delay):
    for _ in range(3):
        start(host, "--server.drain_delay", delay)
        with Load(host.endpoint, KEY, BODY) as load:
            load.wait_for(50)
            host.terminate()
            assert host.exit_status() == 0
    assert "drain_timeout" not in host.text()


def connect(host):
    return socket.create_connection(("127.0.0.1", host.endpoint.port), timeout=60)


def begin_upload(host):
    """A connection that has sent all of a PUT but its last byte, and that byte."""
    request = Wire(host.endpoint).bytes_of(Question("PUT", target(KEY + ".slow"), body=BODY, headers=(("Expect", "100-continue"),)))
    connection = connect(host)
    connection.sendall(request[: -len(BODY)])
    assert connection.recv(4096).startswith(b"HTTP/1.1 100")
    connection.sendall(BODY[:-1])
    return connection, BODY[-1:]


def wait_until_stopping(host):
    with contextlib.closing(Wire(host.endpoint)) as wire:
        wait("keep-alive ends", lambda: wire.ask(GET).header("connection") == "close")


def test_connections_in_the_backlog_are_served(host):
    start(host)
    request = Wire(host.endpoint).bytes_of(Question("HEAD", target(KEY), headers=(("Connection", "close"),)))
    suspend(host.pid)
    queued = [connect(host) for _ in range(400)]
    for connection in queued:
        connection.sendall(request)
    host.terminate()
    os.kill(host.pid, signal.SIGCONT)
    assert host.exit_status() == 0
    for connection in queued:
        with connection:
            assert connection.recv(4096).startswith(b"HTTP/1.1 200")


def test_it_serves_while_earlier_requests_finish_and_then_waits_for_the_later_ones(host):
    start(host)
    earlier, last_byte = begin_upload(host)
    host.terminate()
    wait_until_stopping(host)
    with Load(host.endpoint, KEY, BODY) as load:
        load.wait_for(100)
    assert load.refused == 0
    later, _ = begin_upload(host)
    with earlier, later:
        earlier.sendall(last_byte)
        assert earlier.recv(4096).startswith(b"HTTP/1.1 200")
        earlier.close()
        wait("the port is closed", lambda: not accepts(host.endpoint.port))
        later.sendall(last_byte)
        assert later.recv(4096).startswith(b"HTTP/1.1 200")
    assert host.exit_status() == 0 and "drain_timeout" not in host.text()


def test_a_stuck_client_is_reset_after_the_timeout_and_fails_nobody_else(host):
    start(host, "--server.drain_timeout=2s")
    stuck, _ = begin_upload(host)
    with stuck, Load(host.endpoint, KEY, BODY):
        host.terminate()
        assert host.exit_status() == 0
        with pytest.raises(ConnectionResetError):
            stuck.recv(4096)
    assert "drain_timeout" in host.text()


@pytest.mark.sample("*")
def test_an_open_ended_read_is_reset_and_other_reads_are_completed(host):
    start(host, "--server.drain_timeout=1h")
    length = 32 << 20
    with (host.mount(f"/var/lib/nilas/{OBJECT_BUCKET}") / "large").open("wb") as file:
        file.truncate(length)

    def begin(*headers):
        with connect(host) as connection:
            connection.sendall(Wire(host.endpoint).bytes_of(Question("GET", target("large"), headers=(("Connection", "close"), *headers))))
            response = http.client.HTTPResponse(connection)
        response.begin()
        return response

    with begin(("Range", "bytes=4-")) as open_ended, begin(("Range", f"bytes=4-{length - 1}")) as bounded, begin() as whole:
        host.terminate()
        wait_until_stopping(host)
        assert (len(bounded.read()), len(whole.read())) == (length - 4, length)
        assert host.exit_status() == 0
        # Java's readers resume after a reset, but not after an orderly close.
        with pytest.raises(ConnectionResetError):
            open_ended.read()


def test_during_the_delay_it_is_unready_but_alive_and_serving(host):
    start(host, "--server.drain_delay=1h")
    host.terminate()
    wait_until_stopping(host)
    assert host.answers("/healthz") and not host.answers("/readyz")
    host.assert_serves()


@pytest.mark.parametrize("is_abstract", [False, True])
def test_the_unit_starts_reloads_and_restarts_the_packaged_configuration(tmp_path, workspace, is_abstract):
    packaged = (DEPLOY / "debian" / "nilas.toml").read_text()
    with Host(tmp_path) as host, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind("\0" * is_abstract + f"{workspace}/notify")
        manager.settimeout(60)
        environment = {"NOTIFY_SOCKET": "@" * is_abstract + f"{workspace}/notify", **SMALL, **PATIENT}
        host.mount("/etc/nilas", {**SECRETS, "nilas.toml": packaged})
        host.mount(f"/var/cache/{unit_values('CacheDirectory')[0]}")
        host.mount(f"/var/lib/{unit_values('StateDirectory')[0]}")

        def start_unit():
            command = ["env", "--chdir", *unit_values("WorkingDirectory"), *shlex.split(*unit_values("ExecStart"))]
            host.start(command, environment, ready=lambda: select.select([manager], [], [], 0)[0])
            assert manager.recv(100) == b"READY=1" and host.is_ready()

        def reload_unit():
            lines = [host.relocate(line).replace("${MAINPID}", str(host.pid)) for line in unit_values("ExecReload")]
            return all(subprocess.run(shlex.split(line), env=quiet_environment()).returncode == 0 for line in lines)

        start_unit()
        host.mount(f"/var/lib/nilas/nilas-data/{OBJECT_BUCKET}")
        put(host.endpoint, KEY, BODY)
        with Load(host.endpoint, KEY, BODY) as load:
            assert reload_unit()
            wait("it has reloaded", lambda: host.stats()["reload"]["succeeded"] == 1)
            load.wait_for(30)
            host.terminate()
            assert (manager.recv(100), host.exit_status()) == (b"STOPPING=1", 0)
            start_unit()
            load.wait_for(30)
        host.mount("/etc/nilas", {**SECRETS, "nilas.toml": packaged + "mistake"})
        assert not reload_unit()
        host.assert_serves()


@pytest.mark.long
def test_a_rolling_update_of_the_chart_fails_no_request_and_keeps_the_disk_warm(tmp_path, origin, proxy):
    put(origin, KEY, BODY)
    untouched = "shutdown/untouched"
    put(origin, untouched, BODY[::-1])
    values, secrets = chart_inputs(proxy.endpoint)
    values["config"]["cache"] = {"immutable_globs": [f"{OBJECT_BUCKET}/{untouched}"]}
    values["drain"] = {"delaySeconds": 4}
    old, new = render_chart(values), render_chart(values, "--set=config.cache.eviction=sieve")
    endpoints, routing = [], threading.Lock()

    def dial():
        with routing:
            return socket.create_connection(("127.0.0.1", random.choice(endpoints).endpoint.port), timeout=60)

    def read_untouched(pod):
        wait("the disk is scanned", lambda: is_recovered(pod))
        mark = proxy.mark()
        with contextlib.closing(Client(pod.endpoint)) as client:
            assert client.get(target(untouched)).body == BODY[::-1]
        return [it for it in reads_of_objects(proxy.since(mark)) if untouched in it["path"]]

    with Pod(tmp_path / "0") as first, Pod(tmp_path / "1") as second:
        for pod in [first, second]:
            pod.apply(old, secrets)
            pod.run(SMALL | PATIENT)
            assert read_untouched(pod)
            endpoints.append(pod)
        with Load(first.endpoint, KEY, BODY, dial) as load:
            for pod in [second, first]:
                load.wait_for(30)
                pod.terminate()
                wait("it is unready", lambda: not pod.passes("readinessProbe"))
                with routing:
                    endpoints.remove(pod)
                assert pod.passes("livenessProbe") and pod.exit_status() == 0
                pod.apply(new, secrets)
                pod.run(SMALL | PATIENT)
                endpoints.append(pod)
        assert load.refused == 0
        for pod in [first, second]:
            assert pod.setting("cache.eviction")["value"] == "sieve"
            assert read_untouched(pod) == []
