"""Stateless containers: scaling, revisions, health, failures and the allocation."""

import pathlib
import resource
import time
from collections.abc import Iterator

import pytest

from lakehouse import postgres
from lakehouse.containers import Container, response_of
from lakehouse.query import QueryFailed
from lakehouse.workers import Workers, wait_for_postgres

ALLOCATION = "4GiB"
STARTS, FAILED_STARTS = ("starts_total", 'outcome="succeeded"'), ("starts_total", 'outcome="failed"')


@pytest.fixture(scope="module")
def workers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Workers]:
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    with Workers(tmp_path_factory.mktemp("containers"), {"platform.memory_max": ALLOCATION}) as workers:
        yield workers


def scale_through_a_revision(container: Container) -> None:
    """Takes a new container, in any placement, from zero to its maximum, through a revision and back to zero."""
    keys = {"replicas_max": 3, "requests_per_replica": 2, "health": "/healthz", "memory": "256MiB"}
    assert container.deploy("1", **keys).status()["state"] == "asleep"
    with container.load(clients=8) as histories:

        def instances(version: str) -> set[str]:
            return {it["instance"] for history in histories for it in history if it["version"] == version}

        container.wait_until(lambda: len(instances("1")) >= 3)
        container.deploy("2", **keys)
        container.wait_until(lambda: len(instances("2")) >= 3 and container.replicas() == ["ready"] * 3)
    container.deploy("2", **keys, idle="1s").await_state("asleep")
    assert len(instances("1")) == len(instances("2")) == 3
    for history in histories:
        assert history == sorted(history, key=lambda it: it["version"])
    assert (container.metric(*STARTS), container.metric(*FAILED_STARTS), container.metric("replicas")) == (6, 0, 0)


def start_with_a_burst(container: Container) -> None:
    """Sends a new container, in any placement, 500 first requests at once."""
    container.deploy(replicas_max=3, memory="256MiB")
    connections = [container.send(method="POST", headers={"Content-Length": "1"}) for _ in range(500)]
    container.wait_until(lambda: container.metric("requests", 'state="in_flight"') == 500)
    assert {response_of(it, b".").status for it in connections} == {200}
    container.wait_until(lambda: container.replicas() == ["ready"] * 3)
    assert (container.metric(*STARTS), container.metric(*FAILED_STARTS)) == (3, 0)


def test_load_takes_it_to_its_maximum_through_a_revision_and_back_to_zero(workers: Workers) -> None:
    with Container(workers.platform, "scaled") as container:
        scale_through_a_revision(container)
        container.wait_until(lambda: container.log().count("got SIGTERM") == 6)


def test_500_first_requests_start_no_more_than_the_maximum(workers: Workers) -> None:
    with Container(workers.platform, "burst") as container:
        start_with_a_burst(container)


def test_a_request_outlasts_a_revision_a_pause_and_an_undeploy(workers: Workers) -> None:
    container = Container(workers.platform, "draining").deploy("1")
    finish = container.hold()
    container.deploy("2")
    container.wait_until(lambda: container.replicas() == ["draining", "ready"])
    assert container.get()["version"] == "2"
    container.change("pause")
    refused = container.request()
    assert (refused.status, refused.headers["retry-after"]) == (503, "1") and b"nilas resume draining" in refused.body
    container.wait_until(lambda: container.replicas() == ["draining"])
    container.change("resume")
    assert container.get()["version"] == "2"
    container.undeploy()
    assert (container.request().status, container.status()) == (404, {})
    assert finish().json()["version"] == "1"
    container.wait_until(lambda: container.log().count("got SIGTERM") == 3)


def test_a_broken_revision_never_takes_over(workers: Workers) -> None:
    with Container(workers.platform, "mistake", idle="1s").deploy("1") as container:
        with container.load(clients=2) as histories:
            container.await_state("running")
            container.deploy("broken").await_state("failing")
        assert {it["version"] for history in histories for it in history} == {"1"}
        container.wait_until(lambda: container.replicas() == [])
        assert "this version is broken" in container.status()["error"]
        assert container.get()["version"] == "1"
        container.change("rollback")
        assert (container.get()["version"], container.status()["error"]) == ("1", None)


def test_a_program_that_exits_gives_502_and_is_retried_with_backoff(workers: Workers) -> None:
    with Container(workers.platform, "exits").deploy("broken") as container:
        began = time.monotonic()
        assert {container.request().status for _ in range(20)} == {502}
        container.wait_until(lambda: container.metric(*FAILED_STARTS) >= 2)
        assert container.metric(*FAILED_STARTS) <= 1 + time.monotonic() - began
        assert container.metric("refusals_total") == 20
        container.await_log("it exited with code 1; its last output was: this version is broken")
        assert container.deploy("2", health="/status/302").get()["version"] == "2"


def test_the_cause_of_a_crash_is_quoted_after_an_unfinished_line(workers: Workers) -> None:
    program = "print('loading...', end='', flush=True)\nraise ValueError('no model')"
    workers.deploy('name = "loader"\nkind = "container"\nmain = "server.py"', {"server.py": program})
    with Container(workers.platform, "loader") as container:
        assert container.request().status == 502
        container.await_log("its last output was")
        assert "ValueError: no model" in container.log().split("its last output was")[1].splitlines()[0]
        assert "log: loading..." in container.log()


def test_requests_go_to_the_least_busy_replica_that_listens(workers: Workers) -> None:
    with Container(workers.platform, "deaf", requests_per_replica=1, replicas_max=2).deploy() as container:
        finish = container.hold()
        container.get()
        container.wait_until(lambda: container.replicas() == ["ready", "ready"])
        container.await_requests(1)
        deaf = container.get("/deafen")["instance"]
        container.await_requests(1)
        busy = container.get()["instance"]
        assert deaf != busy == finish().json()["instance"]
        assert container.replicas() == ["ready", "unhealthy"]


@pytest.mark.long
def test_a_revision_replaces_one_that_fills_the_allocation(workers: Workers) -> None:
    with Container(workers.platform, "large", memory=ALLOCATION).deploy("1") as container, container.load(clients=2):
        container.await_state("running")
        container.deploy("broken").await_state("failing")
        assert container.get()["version"] == "1"
        container.deploy("2")
        container.wait_until(lambda: container.get()["version"] == "2")
        assert container.replicas() == ["ready"]


def test_1000_requests_wait_for_room_and_those_that_leave_are_forgotten(workers: Workers) -> None:
    with Container(workers.platform, "waiting", replicas_max=1).deploy() as container:
        with Container(workers.platform, "filler", memory=ALLOCATION).deploy() as filler:
            filler.get()
            patient, *others = [container.send() for _ in range(1000)]
            container.wait_until(lambda: container.status()["waiting"] == 1000 and container.replicas() == ["queued"])
            refused = container.request()
            assert (refused.status, refused.headers["retry-after"]) == (503, "1")
            for connection in others:
                connection.close()
            container.wait_until(lambda: container.status()["waiting"] == 1)
        assert response_of(patient).json()["count"] == 1


@pytest.mark.long
def test_a_minute_without_health_gives_502_and_one_without_room_503(workers: Workers) -> None:
    with (
        Container(workers.platform, "never", health="/status/404").deploy() as never,
        Container(workers.platform, "sick", health="/healthz").deploy() as sick,
        Container(workers.platform, "crowded", memory=ALLOCATION).deploy() as crowded,
    ):
        first = sick.get("/sicken")["instance"]
        unhealthy, queued = map(response_of, [never.send(), crowded.send()])
        assert (unhealthy.status, queued.status) == (502, 503) and b"platform.memory_max" in queued.body
        never.await_log("it is not healthy: GET /status/404 returned 404 Not Found")
        sick.await_log("it was not healthy for 30s: GET /healthz returned 500")
        assert sick.get()["instance"] != first


@pytest.mark.long
def test_short_requests_keep_it_awake_and_none_fails_while_it_goes_to_sleep(workers: Workers) -> None:
    def instances(pauses: list[float]) -> set[str]:
        found = set()
        for pause in pauses:
            time.sleep(pause)
            found.add(container.get()["instance"])
        return found

    with Container(workers.platform, "sparse").deploy(idle="5s") as container:
        assert len(instances([1.0] * 8)) == 1
        container.deploy(idle="1s")
        assert len(instances([1 + step / 100 for step in range(30)] + [3])) > 1


SAVES_AT_SIGTERM = """
import http.server, os, signal, urllib.request

def call(method, path, body=None):
    headers = {"Authorization": f"Bearer {os.environ['NILAS_TOKEN']}"}
    return urllib.request.urlopen(urllib.request.Request(os.environ["NILAS_PLATFORM_ENDPOINT"] + path, body, headers, method=method))

def save(*_):
    try:
        call("GET", "/v1/credentials")
        call("PUT", "/v1/state/last", b"1")
        print("it has saved")
    finally:
        os._exit(0)

signal.signal(signal.SIGTERM, save)
http.server.HTTPServer((os.environ["HOST"], int(os.environ["PORT"])), http.server.SimpleHTTPRequestHandler).serve_forever()
"""


def test_a_stopping_platform_serves_its_api_until_the_replicas_have_ended(tmp_path: pathlib.Path) -> None:
    with Workers(tmp_path) as workers:
        workers.deploy('name = "saver"\nkind = "container"\nmain = "server.py"', {"server.py": SAVES_AT_SIGTERM})
        assert Container(workers.platform, "saver").request().status == 200
        assert workers.platform.stop() == 0
        platform = workers.start_platform()
        wait_for_postgres(platform)
        assert "it has saved" in Container(platform, "saver").log()


@pytest.mark.long
def test_replicas_start_without_a_sandbox_and_without_postgres(tmp_path: pathlib.Path) -> None:
    with postgres.Site() as site:
        server = site.create().start()
        with Workers(tmp_path, {"platform.sandbox": "off"}, server=server) as workers:
            scale_through_a_revision(Container(workers.platform, "plain"))
            counter = Container(workers.platform, "counter", shape="stateful", volume="/data", idle="1s").deploy()
            server.kill()
            wait_for_postgres(workers.platform, "unavailable")
            assert counter.get()["count"] == 1
            counter.wait_until(lambda: counter.replicas() == ["idle"])
            assert (counter.get()["count"], counter.status()["suspension"]) == (2, "none")


def test_a_server_that_closes_a_reused_connection_fails_no_get_and_after_an_error_no_post(workers: Workers) -> None:
    with Container(workers.platform, "closing").deploy() as container:
        for _ in range(3):
            assert container.request("/status/500").status == 500
        assert container.request("/fresh", method="POST", body=b".").status == 200
        assert [container.get("/fresh")["count"] for _ in range(3)] == [2, 3, 4]
        # A POST is never repeated. It succeeds whenever the earlier connection has expired.
        container.wait_until(lambda: [container.request("/fresh", method="POST").status for _ in range(2)].count(502))


def test_a_cookie_keeps_a_client_with_its_replica_until_that_is_replaced(workers: Workers) -> None:
    keys = {"replicas_max": 2, "requests_per_replica": 1, "session_affinity": True}
    with Container(workers.platform, "sticky", **keys).deploy() as container:
        first = container.request()
        cookie = {"Cookie": "a=b; " + first.headers["set-cookie"].partition(";")[0]}
        finish = container.hold()
        container.wait_until(lambda: container.get()["instance"] != first.json()["instance"])
        again = container.request(headers=cookie)
        assert again.json()["instance"] == finish().json()["instance"] == first.json()["instance"]
        assert "set-cookie" not in again.headers
        container.deploy("2").wait_until(lambda: container.request(headers=cookie).json()["version"] == "2")
        assert "SameSite=None; Secure" in container.request(headers=cookie | {"X-Forwarded-Proto": "https"}).headers["set-cookie"]
        container.deploy("2", session_affinity=False)
        container.wait_until(lambda: "set-cookie" not in container.request().checked().headers)


@pytest.mark.long
def test_health_checks_name_a_host_that_the_server_allows(workers: Workers) -> None:
    for host, keys in [("localhost", {}), ("site.localhost", {}), ("shop.example.test", {"health_host": "shop.example.test"})]:
        with Container(workers.platform, "site", health=f"/host/{host}").deploy(**keys) as container:
            assert container.get()["count"] == 1
    for keys, cause in [({"health_host": "a"}, "needs a path"), ({"health": "/", "health_host": "http://a/"}, "a host name")]:
        with pytest.raises(QueryFailed, match=cause):
            Container(workers.platform, "site").deploy(**keys)
