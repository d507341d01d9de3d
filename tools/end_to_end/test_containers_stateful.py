"""Stateful containers: what survives sleep, a resize and a crash, and that there is never a second instance."""

import contextlib
import os
import pathlib
import shutil
import signal
from collections.abc import Iterator

import pytest

from lakehouse import postgres
from lakehouse.containers import Container
from lakehouse.platform import Service
from lakehouse.process import accepts
from lakehouse.workers import Workers

# The states of an idle container's replicas, for each kind of suspension.
SUSPENDED = {"snapshot": [], "freeze": ["frozen"], "none": ["idle"]}


@pytest.fixture(scope="module")
def workers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Workers]:
    """Postgres is separate, so that it outlives each platform."""
    with postgres.Site() as site:
        server = site.create().start()
        with Workers(tmp_path_factory.mktemp("stateful"), {"platform.memory_max": "1GiB"}, server=server) as workers:
            yield workers


def stateful(workers: Workers, name: str, **keys: object) -> Container:
    return Container(workers.platform, name, shape="stateful", volume="/data", **keys)


def await_suspension(container: Container) -> None:
    container.wait_until(lambda: container.replicas() == SUSPENDED[container.status()["suspension"]])


def follow(container: Container, leader: Service) -> None:
    """Waits until `leader` has taken over, and sends the container's requests there."""
    container.platform = leader
    container.wait_until(lambda: accepts(leader.gateway_port))


def kill_with_children(platform: Service) -> None:
    """Also kills the parents of the sandboxes, so that nothing is left to remove them."""
    os.kill(platform.child.pid, signal.SIGSTOP)
    for children in pathlib.Path(f"/proc/{platform.child.pid}/task").glob("*/children"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            for child in children.read_text().split():
                os.kill(int(child), signal.SIGKILL)
    platform.kill()


def test_a_counter_survives_freezing_a_resize_and_a_pause(workers: Workers) -> None:
    if not workers.call("GET", "/v1/sandbox")["limits"]:
        pytest.skip("needs cgroups: run the tests as root")
    with stateful(workers, "counter", idle="1s").deploy(memory="64MiB") as container:
        assert container.get()["count"] == 1 and container.status()["suspension"] != "none"
        await_suspension(container)
        assert container.deploy(memory="128MiB").get("/allocate/70")["count"] == 2

        finish = container.hold()
        container.deploy(memory="1GiB", cpu=2)
        assert container.get("/allocate/140")["count"] == 3
        container.wait_until(lambda: 140 << 20 < container.status()["replicas"][0]["memory_bytes"] < 512 << 20)
        with Container(workers.platform, "neighbor", memory="512MiB").deploy() as neighbor:
            assert neighbor.get()["count"] == 1
        container.deploy(memory="64MiB").await_log("the new `memory` and `cpu` do not apply yet")
        assert container.get("/allocate/0")["count"] == 4
        container.wait_until(lambda: container.status()["replicas"][0]["memory_bytes"] <= 64 << 20)
        assert finish().json()["count"] == 5

        container.change("pause")
        await_suspension(container)
        container.change("resume")
        assert container.get()["count"] == 6
        assert container.request("/allocate/70").status == 502
        container.await_log("it was killed, perhaps for exceeding `memory`")


def test_only_the_volume_survives_a_crash_new_code_a_stop_and_an_undeploy(workers: Workers) -> None:
    def assert_new_instance(number: int) -> None:
        response = container.get()
        assert (response["count"], response["starts"]) == (1, ["alone"] * number)

    with stateful(workers, "volume").deploy() as container:
        assert container.request("/exit").status == 502
        container.await_log("it exited with code 7")
        assert_new_instance(2)
        finish = container.hold()
        container.deploy("2").wait_until(lambda: container.replicas() == ["draining"])
        assert finish().json()["count"] == 2
        assert_new_instance(3)
        container.deploy("2", on_idle="stop", idle="1s").await_state("asleep")
        assert_new_instance(4)
        container.undeploy()
        container.deploy("2")
        assert_new_instance(5)


@pytest.mark.parametrize("rounds", [2, pytest.param(20, marks=pytest.mark.long)])
def test_it_never_runs_twice_with_two_platforms_and_kills(workers: Workers, rounds: int) -> None:
    leader, standby = workers.platform, workers.start_platform()
    with stateful(workers, f"single-{rounds}", idle="1s").deploy() as container:
        assert container.get()["starts"] == ["alone"]
        for number in range(rounds):
            if number % 3 == 1 and container.status()["suspension"] == "freeze":
                await_suspension(container)
            (Service.kill if number % 2 else kill_with_children)(leader)
            leader, standby = standby, leader
            follow(container, leader)
            container.wait_until(lambda: container.request().status == 200)
            assert container.get()["starts"] == ["alone"] * (number + 2)
            standby.start()
        standby.stop()


@pytest.mark.long
def test_it_does_not_start_beside_the_instance_of_a_leader_that_hangs(workers: Workers) -> None:
    other = workers.start_platform()
    with stateful(workers, "split", on_idle="stop").deploy() as container:
        container.get()
        os.kill(workers.platform.child.pid, signal.SIGSTOP)
        try:
            workers.postgres("SELECT pg_terminate_backend(pid) FROM pg_locks WHERE locktype = 'advisory'")
            follow(container, other)
            assert container.request().status == 502
            assert "another instance still uses" in container.status()["error"]
        finally:
            os.kill(workers.platform.child.pid, signal.SIGCONT)
        container.wait_until(lambda: container.request().status == 200)
        other.stop()
        follow(container, workers.platform)
        assert container.get()["starts"] == ["alone"] * 3


@pytest.mark.long
def test_it_starts_only_where_its_directory_is(workers: Workers, tmp_path: pathlib.Path) -> None:
    def assert_refused() -> None:
        assert container.request().status == 502
        assert "its directory is lost or on another machine" in container.status()["error"]

    other = workers.start_platform({"platform.path": tmp_path})
    with stateful(workers, "homed", on_idle="stop").deploy() as container:
        assert container.get()["starts"] == ["alone"]
        workers.platform.stop()
        follow(container, other)
        workers.platform.start()
        assert_refused()
        (tmp_path / "containers").mkdir()
        shutil.move(workers.path / "containers/homed", tmp_path / "containers")
        container.await_state("running")
        assert container.get()["starts"] == ["alone"] * 2

        other.stop()
        follow(container, workers.platform)
        assert_refused()
        container.undeploy()
        assert container.deploy().get()["starts"] == ["alone"]
