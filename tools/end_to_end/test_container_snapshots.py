"""The memory of a stateful container survives on disk, through a real CRIU, and is restored only once."""

import os
import pathlib
import secrets
import socket
from collections.abc import Iterator

import pytest

from lakehouse import criu, images, machine, up
from lakehouse.compatibility.history import binaries_of
from lakehouse.containers import SERVER, Container, response_of
from lakehouse.process import accepts
from lakehouse.workers import Workers

pytestmark = [pytest.mark.long, pytest.mark.skipif(os.geteuid() != 0, reason=machine.NEEDS_ROOT)]


@pytest.fixture(scope="module")
def workers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Workers]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", str(criu.install()), prepend=os.pathsep)
        with Workers(tmp_path_factory.mktemp("snapshots") / "my lake", {"platform.sandbox": "required"}) as started:
            yield started


@pytest.fixture(scope="module")
def image(tmp_path_factory: pytest.TempPathFactory) -> str:
    """With user 0, it can be saved even where root lacks CAP_SYS_RESOURCE."""
    return images.build(tmp_path_factory.mktemp("image"), {"/server.py": SERVER}, ["python3", "server.py"], user="0", python=True)


@pytest.fixture
def counter(workers: Workers, image: str) -> Iterator[Container]:
    keys = {"image": image, "shape": "stateful", "volume": "/data", "idle": "1s", "memory": "64MiB"}
    with Container(workers.platform, f"c{secrets.token_hex(4)}", **keys).deploy() as container:
        yield container


def after(statements: str) -> list[str]:
    """The command of a server that first runs these statements."""
    return ["python3", "-c", f"import os, server, socket\n{statements}\nserver.main()"]


def snapshot_of(workers: Workers, container: Container) -> pathlib.Path:
    container.await_state("snapshot")
    return workers.path / "containers" / container.name / "snapshot"


def restart(workers: Workers, container: Container) -> None:
    workers.restart()
    container.wait_until(lambda: accepts(workers.platform.gateway_port))


def test_a_counter_survives_snapshots_during_which_it_has_no_process(workers: Workers, counter: Container) -> None:
    first = counter.get()
    for count in (2, 3, 4):
        counter.await_state("snapshot")
        assert not {"runc", "python3"} & set(up.descendants(workers.platform.child.pid).values())
        assert not os.listdir(workers.path / "sandboxes")
        assert counter.get() == first | {"count": count}
    assert counter.status()["suspension"] == "snapshot"
    counter.deploy(idle="1h").get()
    counter.deploy(on_idle="stop")
    counter.await_log("got SIGTERM")


def test_a_snapshot_outlives_the_platform_and_gets_the_new_ceilings(workers: Workers, counter: Container) -> None:
    first = counter.get()
    counter.await_state("snapshot")
    workers.platform.kill()
    restart(workers, counter)
    counter.deploy(memory="160MiB")
    assert counter.get("/allocate/100") == first | {"count": 2}
    assert counter.request("/allocate/200").status == 502


def test_a_request_during_a_checkpoint_waits_for_the_restore(workers: Workers, counter: Container) -> None:
    first = counter.deploy(memory="512MiB").get("/allocate/300")
    counter.wait_until(lambda: list(workers.path.glob(f"containers/{counter.name}/snapshot*/pages-*")))
    assert counter.get() == first | {"count": 2}


def test_memory_survives_a_clean_restart_and_a_pause_but_not_new_code(workers: Workers, counter: Container) -> None:
    first = counter.deploy(idle="1h").get()
    restart(workers, counter)
    counter.get()
    counter.change("pause")
    counter.wait_until(lambda: counter.replicas() == [])
    counter.change("resume")
    assert counter.deploy().get() == first | {"count": 3}
    snapshot = snapshot_of(workers, counter)
    counter.deploy("2").wait_until(lambda: not snapshot.exists())
    assert counter.get().items() >= {"count": 1, "starts": ["alone", "alone"]}.items()


def test_a_snapshot_is_not_restored_again_after_a_crash(workers: Workers, counter: Container) -> None:
    counter.get()
    counter.await_state("snapshot")
    assert counter.deploy(idle="1h").get()["count"] == 2
    workers.platform.kill()
    restart(workers, counter)
    assert counter.get().items() >= {"count": 1, "starts": ["alone", "alone"]}.items()
    assert not list(workers.path.glob(f"containers/{counter.name}/snapshot*"))


def test_a_kill_during_a_checkpoint_leaves_all_of_the_memory_or_none(workers: Workers, counter: Container) -> None:
    counter.deploy(memory="512MiB").get("/allocate/300")
    counter.wait_until(lambda: list(workers.path.glob(f"containers/{counter.name}/snapshot*/pages-*")))
    workers.platform.kill()
    restart(workers, counter)
    seen = counter.get()
    assert (seen["count"], seen["starts"]) in [(2, ["alone"]), (1, ["alone", "alone"])]


@pytest.mark.parametrize("fault", ["a truncated snapshot", "an open file with another mode"])
def test_only_the_volume_survives_a_failed_restore(workers: Workers, counter: Container, fault: str) -> None:
    counter.get()
    snapshot = snapshot_of(workers, counter)
    if "truncated" in fault:
        os.truncate(next(snapshot.glob("pages-*")), 4096)
    else:
        (snapshot.parent / "volume/starts").chmod(0o600)
    assert counter.get().items() >= {"count": 1, "starts": ["alone", "alone"]}.items()
    counter.await_log("the snapshot could not be restored")


def test_a_restore_that_hangs_gets_no_request_and_leaves_no_mount_or_cgroup(workers: Workers, counter: Container) -> None:
    counter.get()
    snapshot = snapshot_of(workers, counter)
    pages = next(snapshot.glob("pages-*"))
    pages.rename(snapshot / "padding.img")
    pages.touch()
    waiting = counter.send()
    log = snapshot.with_suffix(".used") / "restore.log"
    counter.wait_until(lambda: log.exists() and "Forking task" in log.read_text())
    assert not list(log.parent.glob(".criu.cgyard.*")), "CRIU manages cgroups"
    [sandbox] = os.listdir(workers.path / "sandboxes")
    assert counter.name not in pathlib.Path("/proc/self/mounts").read_text()
    assert counter.replicas() == ["starting"]
    counter.deploy("2")
    assert response_of(waiting).json()["starts"] == ["alone", "alone"]
    assert not [path for path, _, _ in os.walk("/sys/fs/cgroup") if sandbox in path]


@pytest.mark.timeout(7200)
@pytest.mark.parametrize("release", ["fbc96630", "f44778d4", "cf79242e"])
def test_a_snapshot_of_a_release_is_restored(release: str, image: str, tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> None:
    if not (released := binaries_of(release, "nilas-query", "nilas-platform")):
        pytest.skip(f"the git history lacks {release}; put its binaries into $NILAS_RELEASED_BINARIES/{release}")
    monkeypatch.setenv("PATH", str(criu.install()), prepend=os.pathsep)
    settings = {"platform.sandbox": "required"}
    with Workers(tmp_path, settings, binaries=released.folder) as old:
        counter = Container(old.platform, "counter", image=image, shape="stateful", volume="/data", idle="1s").deploy()
        first = counter.get()
        counter.await_state("snapshot")
    with Workers(tmp_path, settings) as new:
        counter = Container(new.platform, "counter")
        counter.wait_until(lambda: accepts(new.platform.gateway_port))
        # The second request finds a snapshot that this version has made of the old process.
        for count in (2, 3):
            counter.await_state("snapshot")
            assert counter.get() == first | {"count": count}, counter.describe()


def test_temporary_files_survive_and_connections_are_closed(counter: Container) -> None:
    with socket.create_server(("127.0.0.1", 0)) as peer:
        peer.settimeout(60)
        statements = f"""held = socket.create_connection({peer.getsockname()})
file = open("/tmp/deleted", "w+"); file.write("kept" * 500_000); file.flush(); os.unlink(file.name)
def report(handler):
    socket.create_connection({peer.getsockname()}).sendall(os.pread(file.fileno(), 4, 0))
    handler.do_GET()
server.Handler.do_PUT = report"""
        counter.deploy(command=after(statements), grants={"hosts": [f"127.0.0.1:{peer.getsockname()[1]}"]}).get()
        with peer.accept()[0] as held:
            counter.await_state("snapshot")
            assert held.recv(1) == b""
        assert counter.request(method="PUT").json()["count"] == 2
        with peer.accept()[0] as new:
            assert new.recv(4) == b"kept"


def test_an_instance_that_cannot_be_saved_is_frozen(counter: Container) -> None:
    """CRIU refuses a socket with UDP_CORK."""
    corked = "udp = socket.socket(type=socket.SOCK_DGRAM); udp.setsockopt(socket.IPPROTO_UDP, 1, 1)"
    first = counter.deploy(command=after(corked)).get()
    counter.await_state("frozen")
    counter.await_log("CRIU: ")
    assert counter.get() == first | {"count": 2}


def test_code_keeps_its_memory_whether_or_not_root_can_save_another_user(workers: Workers) -> None:
    with Container(workers.platform, "code", shape="stateful", idle="1s").deploy() as container:
        first = container.get()
        container.wait_until(lambda: container.status()["state"] in ("snapshot", "frozen"))
        assert container.get() == first | {"count": 2}
