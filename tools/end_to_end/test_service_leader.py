"""The election of the process that runs containers and databases, and the allocation that they share with runs."""

import pathlib
import signal

import pytest

from lakehouse import postgres
from lakehouse.cluster import wait_until
from lakehouse.containers import Container, response_of
from lakehouse.databases import Database
from lakehouse.process import accepts
from lakehouse.workers import Gate, Workers, wait_for_postgres

HOLDER = "FROM pg_locks WHERE locktype = 'advisory' AND classid = hashtext('nilas services')::oid AND granted"


@pytest.fixture
def server():
    with postgres.Site(program=pathlib.Path("/bin/true")) as site:
        yield site.create().start()


def test_the_leader_outlasts_postgres_and_resigns_only_when_it_is_replaced(tmp_path, server):
    with Workers(tmp_path, server=server) as workers:
        first, api = workers.platform, Container(workers.platform, "api").deploy()
        api.await_state("asleep")
        wait_for_postgres(second := workers.start_platform())
        elsewhere = Container(second, "api")

        written = workers.postgres("SELECT xmin FROM leader")
        server.kill()
        wait_for_postgres(first, "unavailable")
        instance = api.get()["instance"]
        server.start()
        wait_until(lambda: workers.postgres("SELECT xmin FROM leader") != written, first.child.text)
        wait_for_postgres(second)
        assert (api.get()["instance"], elsewhere.replicas(), accepts(second.gateway_port)) == (instance, ["ready"], False)

        first.child.process.send_signal(signal.SIGSTOP)
        workers.postgres(f"SELECT pg_terminate_backend(pid) {HOLDER}")
        wait_until(lambda: accepts(second.gateway_port), second.child.text)
        first.child.process.send_signal(signal.SIGCONT)
        wait_until(lambda: not accepts(first.gateway_port), first.child.text)
        assert elsewhere.get()["instance"] != instance

        second.kill()
        wait_until(lambda: accepts(first.gateway_port), first.child.text)
        assert api.get()["instance"] != instance


def test_the_gateway_listens_when_a_deploy_returns_even_if_the_election_is_slow(tmp_path, server):
    with Workers(tmp_path, server=server) as workers:
        workers.platform.stop()
        wait_until(lambda: not workers.postgres(f"SELECT 1 {HOLDER}"), server.text)
        workers.postgres("CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(3); RETURN NULL; END'")
        workers.postgres("CREATE TRIGGER slow AFTER UPDATE ON leader EXECUTE FUNCTION slow()")
        workers.restart()
        workers.deploy('name = "api"\nkind = "container"\nmain = "server.py"', {"server.py": "pass"})
        assert accepts(workers.platform.gateway_port)


@pytest.mark.sample("{'platform.memory_max': '300MiB'}")
@pytest.mark.parametrize("limit", [{"platform.memory_max": "300MiB"}, {"platform.cpu_max": 1.5}], ids=str)
def test_runs_and_containers_wait_for_each_other(tmp_path, limit):
    with Workers(tmp_path, limit) as workers, Gate(workers) as gate:
        gate.deploy("job", 'memory = "200MiB"\ncpu = 1')
        api = Container(workers.platform, "api", memory="200MiB", cpu=1, idle="1s").deploy()
        workers.start_run("job")
        attempt, request = gate.next(), api.send(method="POST", headers={"Content-Length": "1"})
        api.wait_until(lambda: api.replicas() == ["queued"])
        attempt.end()
        api.await_state("running")
        run = workers.start_run("job")
        Container(workers.platform, "job").await_log("waiting for room")
        assert response_of(request, b".").status == 200
        attempt = gate.next()
        assert "ready" not in api.replicas()
        attempt.end()
        assert (attempt.number, workers.finished(run)["state"]) == (1, "succeeded")


@pytest.mark.long
def test_runs_and_replicas_leave_room_for_their_sleeping_database(tmp_path):
    with Workers(tmp_path, {"platform.cpu_max": 2}) as workers, Gate(workers) as gate:
        database = Database.create(workers.platform, "app", idle="1s", cpu=1)
        gate.deploy("job", 'cpu = 1\ngrants = { databases = ["app"] }')
        api = Container(workers.platform, "api", cpu=1, idle="1s", requests_per_replica=1, grants={"databases": ["app"]}).deploy()
        database.wait_for("asleep")
        requests = [api.send(method="POST", headers={"Content-Length": "1"}) for _ in range(2)]
        api.await_requests(2)
        workers.start_run("job")
        Container(workers.platform, "job").await_log("waiting for room")
        with database.connect():
            assert sorted(api.replicas()) == ["queued", "ready"]
            assert [response_of(it, b".").status for it in requests] == [200, 200]
            # A database that is awake counts only once.
            gate.next().end()
