"""Images as people build and publish them, under root and under an ordinary user."""

import contextlib
import os
import pathlib
import secrets
import shutil
import signal
import tempfile
from collections.abc import Iterator

import pytest

from lakehouse import images, machine, programs, runs, up
from lakehouse.cluster import wait_until
from lakehouse.containers import Container
from lakehouse.images import Link
from lakehouse.process import accepts
from lakehouse.query import QueryFailed
from lakehouse.workers import Workers
from test_worker_sandbox import install

# The user `ci` with the password `password`.
HTPASSWD = "ci:$2b$04$f6t3BGQ7DIlDl1KPoY8lredp.4FwopYxXT/HbU.Dv931iZjmIS.9u"
# A server that runs the body of each request as a script.
SHELL = {"/www/cgi-bin/sh": '#!/bin/sh\nprintf "Content-Type: text/plain\\r\\n\\r\\n"; eval "$(head -c "$CONTENT_LENGTH")" 2>&1'}
SERVE = 'httpd -f -h /www -p "$PORT"'
COMMAND = ["sh", "-c", f"exec {SERVE}"]
# A server that notes its starts, beside a process in a session of its own.
COUNT_STARTS = """#!/bin/sh
cd "$NILAS_VOLUME"; echo started >> starts
setsid sleep 600 &
until grep -qx sleep /proc/$!/comm; do :; done
busybox httpd -f -p "127.0.0.1:$PORT"; exit"""
VICTIMS = ["child", "parent", "platform", "platform parent", "platform parent child"]


@pytest.fixture(scope="module", params=["root", "ordinary"])
def user(request: pytest.FixtureRequest) -> str:
    if request.param == "root":
        machine.require_root()
    return request.param


@pytest.fixture(scope="module")
def workers(user: str) -> Iterator[Workers]:
    with tempfile.TemporaryDirectory(prefix="nilas images ", dir="/tmp") as name, pytest.MonkeyPatch.context() as patch:
        prefix, lake = pathlib.Path(name), pathlib.Path(name, "my: lake")
        prefix.chmod(0o755)
        lake.mkdir()
        install(prefix, lake, switches_user=user == "ordinary" and os.geteuid() == 0)
        patch.setenv("HOME", str(lake))
        patch.setenv("REGISTRY_AUTH_FILE", str(lake / "auth.json"))
        with Workers(lake, {"platform.sandbox": "required"}, binaries=prefix) as started:
            wait_until(lambda: accepts(started.platform.gateway_port), started.platform.child.text)
            yield started


@pytest.fixture
def folder(workers: Workers) -> pathlib.Path:
    """A place for an image that the platform's user can read. The replicas of earlier tests are gone."""
    sandboxes = workers.path / "sandboxes"
    wait_until(lambda: not os.listdir(sandboxes), lambda: os.listdir(sandboxes))
    return workers.folder.parent / secrets.token_hex(4)


def deploy(workers: Workers, image: str, **keys: object) -> Container:
    return Container(workers.platform, f"c{secrets.token_hex(4)}", image=image, **keys).deploy()


def files_under(root: pathlib.Path) -> Iterator[tuple[pathlib.Path, bytes]]:
    """Regular files and their contents. An earlier test's sandbox may be removed meanwhile."""
    for path in (pathlib.Path(folder, name) for folder, _, names in os.walk(root) for name in names):
        with contextlib.suppress(FileNotFoundError):
            if not path.is_symlink() and path.is_file():
                yield path, path.read_bytes()


def shell(container: Container, script: str) -> str:
    response = container.request("/cgi-bin/sh", method="POST", body=script.encode())
    assert response.status == 200, container.describe()
    return response.body.decode().strip()


def stop_replicas(container: Container) -> None:
    container.change("pause")
    container.wait_until(lambda: not container.replicas())
    container.change("resume")


@pytest.mark.sample("root")
def test_it_runs_as_its_configuration_says(workers: Workers, folder: pathlib.Path, user: str) -> None:
    files = {
        **SHELL,
        "/etc/passwd": "app:x:1234:2345::/srv/app:/bin/sh\n",
        "/usr/local/etc/app.conf": "settings",
        "/start": '#!/bin/sh\nexport STARTED="$PWD|$1|$#"; echo "to the log" > /dev/stderr; exec httpd -f -h /www -p 80',
    }
    variables = {"VERSION": "of the image", "OPTIONS": "a=b c"}
    image = images.build(folder, files, ["$two words"], entrypoint=["/start"], environment=variables, workdir="/new", user="app")
    secret = secrets.token_hex()
    workers.secret("KEY", secret)
    with deploy(workers, image, port=80, secrets=["KEY"]) as container:
        assert shell(container, 'echo "$STARTED|$VERSION|$OPTIONS|$HOME|$KEY"') == f"/new|$two words|1|1|a=b c|/srv/app|{secret}"
        assert shell(container, "echo $(id -u):$(id -g)") == ("1234:2345" if user == "root" else "0:0")
        assert shell(container, "cat /usr/local/etc/app.conf") == "settings"
        assert "Read-only file system" in shell(container, "touch /www/new")
        container.await_log("to the log")
        stored = dict(files_under(workers.path / "sandboxes"))
        assert stored and not [path for path, content in stored.items() if secret.encode() in content]


@pytest.mark.sample("root")
def test_user_0_has_no_privileges(workers: Workers, folder: pathlib.Path, user: str) -> None:
    with deploy(workers, images.build(folder, SHELL, COMMAND, user="0")) as container:
        status = shell(container, "id -u; grep -E '^(CapEff|CapBnd|NoNewPrivs|Seccomp):' /proc/self/status | cut -f2")
        assert [int(it, 16) for it in status.split()] == [0, 0, 0, 1, 2]
        assert user == "ordinary" or " /proc/sys proc ro," in shell(container, "cat /proc/mounts")


@pytest.mark.sample("root")
def test_links_at_mount_points_stay_within_the_image(workers: Workers, folder: pathlib.Path) -> None:
    outside = folder / "outside"
    files = {**SHELL, "/run/app/seed": "a", "/var/run": Link("/run"), "/data": Link("/srv"), "/etc/hosts": Link(str(outside))}
    keys = {"shape": "stateful", "on_idle": "stop", "volume": "/data", "writable": ["/var/run", "/new/cache"]}
    with deploy(workers, images.build(folder, files, COMMAND), **keys) as container:
        append = "for it in /var/run/app/seed /new/cache/f /tmp/f /data/f; do echo -n b >> $it; cat $it; echo; done"
        assert shell(container, append).split() == ["ab", "b", "b", "b"]
        assert "localhost" in shell(container, "cat /etc/hosts") and not outside.exists()
        stop_replicas(container)
        container.deploy(image=images.build(folder, files, COMMAND, user="4321"))
        assert shell(container, append).split() == ["ab", "b", "b", "bb"]


@pytest.mark.sample("root")
def test_orphans_are_reaped_and_a_terminal_can_be_opened(workers: Workers, folder: pathlib.Path) -> None:
    # Unlike a shell or httpd, `sleep` waits for no child.
    with deploy(workers, images.build(folder, SHELL, ["sh", "-c", f"{SERVE} & exec sleep 600"])) as container:
        orphan = int(shell(container, "sleep 600 >/dev/null 2>&1 & echo $!"))
        container.wait_until(lambda: shell(container, f"grep PPid /proc/{orphan}/status") == "PPid:\t1")
        shell(container, f"kill -9 {orphan}")
        container.wait_until(lambda: str(orphan) not in shell(container, "ls /proc").split())
        assert shell(container, "ls /dev/pts 3<>/dev/ptmx").split() == ["0", "ptmx"]
        assert shell(container, "cat /sys/devices/system/cpu/possible").startswith("0")


@pytest.mark.sample("root")
def test_an_image_with_its_own_init_keeps_it_as_process_1(workers: Workers, folder: pathlib.Path) -> None:
    with deploy(workers, images.build(folder, {**SHELL, "/init": f"#!/bin/sh\nINIT=$$ exec {SERVE}"}, ["/init"])) as container:
        assert shell(container, "echo $INIT") == "1"


@pytest.mark.sample("root-nobody")
@pytest.mark.parametrize("image_user", ["", "root"], ids=["nobody", "root"])
def test_nginx_runs_as_in_its_usual_image(workers: Workers, folder: pathlib.Path, image_user: str) -> None:
    settings = """user nginx; daemon off; error_log /var/log/nginx/error.log notice; events {}
        http { server { listen 80; root /www; } }"""
    logs = {"/var/log/nginx/access.log": Link("/dev/stdout"), "/var/log/nginx/error.log": Link("/dev/stderr")}
    accounts = {"/etc/passwd": "root:x:0:0::/:\nnginx:x:101:101::/:\n", "/etc/group": "nginx:x:101:\n"}
    program = images.with_libraries(pathlib.Path(programs.debian("nginx", "nginx-light")))
    files = {**program, **logs, **accounts, "/etc/nginx/nginx.conf": settings, "/www/index.html": "welcome"}
    image = images.build(folder, files, ["nginx"], stop_signal="SIGQUIT", user=image_user)
    with deploy(workers, image, port=80, writable=["/run", "/var/lib/nginx"]) as container:
        assert container.request().body == b"welcome", container.describe()
        container.await_log('"GET / HTTP/1.1" 200')
        stop_replicas(container)
        container.await_log("(SIGQUIT) received")


@pytest.mark.sample("root")
def test_a_server_behind_a_shell_gets_sigterm_and_time_to_finish(workers: Workers, folder: pathlib.Path) -> None:
    server = f"#!/bin/sh\ntrap 'sleep 0.2; echo finished cleanly; exit' TERM; {SERVE} & wait"
    with deploy(workers, images.build(folder, {**SHELL, "/server": server}, ["sh", "-c", "/server; sleep 600"])) as container:
        shell(container, "true")
        stop_replicas(container)
        container.await_log("finished cleanly")


@pytest.mark.long
def test_a_server_that_ignores_sigterm_is_killed(workers: Workers, folder: pathlib.Path) -> None:
    with deploy(workers, images.build(folder, SHELL, ["sh", "-c", f"trap '' TERM; exec {SERVE}"])) as container:
        shell(container, "true")
        stop_replicas(container)
        assert "httpd" not in up.descendants(workers.platform.child.pid).values()


@pytest.mark.sample("root")
def test_a_port_that_is_taken_is_replaced(workers: Workers, folder: pathlib.Path) -> None:
    image = images.build(folder, SHELL, COMMAND)
    (folder / "index.html").write_text("from outside")
    with runs.file_server(folder) as port:
        for keys in ({"grants": {"hosts": [f"127.0.0.1:{port}"]}}, {"network": "host"}):
            with deploy(workers, image, port=port, **keys) as container:
                assert shell(container, f"wget -qO- http://127.0.0.1:{port}/") == "from outside"
                container.await_log("listen on $PORT")


@pytest.mark.sample("root")
def test_a_revision_keeps_its_image_when_the_tag_moves_and_the_cache_is_lost(workers: Workers, folder: pathlib.Path) -> None:
    def version(text: str) -> str:
        return images.build(folder, {**SHELL, "/version": text}, COMMAND, architectures=["s390x", images.ARCHITECTURE])

    with images.registry(folder) as registry:
        container = deploy(workers, registry.push(version("first"), "team/api:1"))
        registry.push(version("second"), "team/api:1", "--format=v2s2")
        shutil.rmtree(workers.path / "images")
        assert shell(container, "cat /version") == "first"
        stop_replicas(container)
        container.deploy()
    with container:
        assert shell(container, "cat /version") == "second"
        container.change("rollback")
        container.wait_until(lambda: shell(container, "cat /version") == "first")


@pytest.mark.long
def test_a_private_registry_zstandard_and_a_tag_with_a_digest(workers: Workers, folder: pathlib.Path) -> None:
    with images.registry(folder, HTPASSWD) as registry:
        options = ["--dest-creds=ci:password", "--dest-compress-format=zstd", f"--digestfile={folder}/digest"]
        tagged = registry.push(images.build(folder, SHELL, COMMAND), "api:1", *options)
        with pytest.raises(QueryFailed, match="skopeo login"):
            deploy(workers, tagged)
        images.skopeo("login", "--tls-verify=false", "--username=ci", "--password=password", registry.address)
        os.chmod(os.environ["REGISTRY_AUTH_FILE"], 0o644)
        with deploy(workers, f"{tagged}@{(folder / 'digest').read_text()}") as container:
            assert shell(container, "echo runs") == "runs"


@pytest.mark.sample("root")
def test_an_archive_runs_but_never_a_changed_one(workers: Workers, folder: pathlib.Path) -> None:
    archive = f"docker-archive:{folder}/api.tar"
    images.skopeo("copy", images.build(folder, SHELL, COMMAND), archive)
    with deploy(workers, archive) as container:
        (folder / "api.tar").unlink()
        assert shell(container, "echo runs") == "runs"
        stop_replicas(container)
        images.skopeo("copy", images.build(folder, {**SHELL, "/new": ""}, COMMAND), archive)
        shutil.rmtree(workers.path / "images")
        assert container.request().status == 502
        container.await_log("changed since it was deployed")


@pytest.mark.sample("root")
def test_unusable_images_are_refused(workers: Workers, folder: pathlib.Path) -> None:
    damaged = images.build(folder / "damaged", {"/damaged": ""}, COMMAND)
    os.truncate(max((folder / "damaged").glob("blobs/*/*"), key=os.path.getsize), 1000)
    before = workers.call("GET", "/v1/deployments")
    with images.registry(folder) as registry:
        causes = {
            f"{registry.address}/missing:1": "check its name and tag",
            f"{registry.address}/Capital": "must be lowercase",
            f"http://{registry.address}/api": "REGISTRY/NAME:TAG",
            f"oci:{folder}/missing": "must exist on the platform's machine",
            images.build(folder / "one", {}, COMMAND, architectures=["s390x"]): r"another architecture \(linux/s390x\)",
            images.build(folder / "two", {}, COMMAND, architectures=["s390x", "riscv64"]): "build it for that architecture",
            images.build(folder / "user", {"/etc/passwd": ""}, COMMAND, user="absent"): "user absent",
            damaged: "(?i)digest did not match",
        }
        for image, cause in causes.items():
            with pytest.raises(QueryFailed, match=cause):
                deploy(workers, image)
    assert workers.call("GET", "/v1/deployments") == before


@pytest.mark.sample("root")
def test_a_missing_command_is_named_in_the_log(workers: Workers, folder: pathlib.Path) -> None:
    image = images.build(folder)
    for keys, cause in [({}, "no ENTRYPOINT or CMD"), ({"command": ["absent"]}, "executable file not found")]:
        with deploy(workers, image, **keys) as container:
            assert container.request().status == 502
            container.await_log(cause)


def kill_and_start_again(workers: Workers, container: Container, victims: str) -> None:
    """Nothing of the old instance may be left when a new one responds."""
    platform = workers.platform.child.pid
    [parent] = [pid for pid in up.children(platform) if "sleep" in up.descendants(pid).values()]
    [child] = up.children(parent)
    pids, old = {"platform": platform, "parent": parent, "child": child}, up.descendants(parent)
    for number in (signal.SIGSTOP, signal.SIGKILL):
        for victim in reversed(victims.split()):
            os.kill(pids[victim], number)
    if "platform" in victims:
        workers.restart()

    def is_new() -> bool:
        with contextlib.suppress(ConnectionError):
            return container.request("/starts").body.split() == [b"started"] * 2
        return False

    container.wait_until(is_new)
    assert not old.keys() & up.processes().keys()


@pytest.mark.parametrize("victims", VICTIMS)
@pytest.mark.sample("root-platform parent child", "ordinary-parent")
def test_no_process_outlives_its_instance_even_if_frozen(workers: Workers, folder: pathlib.Path, user: str, victims: str) -> None:
    image = images.build(folder, {}, ["sh", "-c", COUNT_STARTS])
    # On the machine's network, it is frozen even if snapshots work.
    with deploy(workers, image, shape="stateful", volume="/data", idle="1s", network="host") as container:
        assert container.request("/starts").status == 200
        if user == "root":
            container.await_state("frozen")
        kill_and_start_again(workers, container, victims)


@pytest.mark.long
@pytest.mark.parametrize("victims", VICTIMS)
def test_no_process_outlives_its_instance_without_a_sandbox(tmp_path: pathlib.Path, victims: str) -> None:
    programs.debian("busybox", "busybox-static")
    with Workers(tmp_path, {"platform.sandbox": "off"}) as workers:
        workers.deploy('name = "plain"\nkind = "container"\nmain = "run"\nshape = "stateful"\nvolume = "/data"', {"run": COUNT_STARTS})
        container = Container(workers.platform, "plain")
        assert container.request("/starts").status == 200
        kill_and_start_again(workers, container, victims)
