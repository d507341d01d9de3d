"""A worker reaches only what it is granted, under root and under an ordinary user, and never outlives the platform."""

import json
import os
import pathlib
import shutil
import signal
import socket
import subprocess
import tempfile
from collections.abc import Iterator

import pytest

from lakehouse import machine, postgres, programs, runs, up
from lakehouse.cluster import wait_until
from lakehouse.databases import Database
from lakehouse.recorder import BINARIES
from lakehouse.runs import python, run_once, shell
from lakehouse.workers import Workers, wait_for_postgres

NOBODY = 65534


def link_or_copy(source: pathlib.Path, target: pathlib.Path) -> None:
    try:
        os.link(source, target)
    except OSError:
        shutil.copy(source, target)


def install(prefix: pathlib.Path, lake: pathlib.Path, switches_user: bool) -> None:
    """Puts the programs where any user can run them, with a script that starts the platform with a strict umask."""
    (prefix / "bin").mkdir(mode=0o755)
    node = subprocess.check_output([programs.debian("node", "nodejs"), "-p", "process.execPath"], text=True)
    link_or_copy(pathlib.Path(node.strip()), prefix / "bin/node")
    for name in ("nilas-platform", "nilas"):
        link_or_copy(BINARIES / name, prefix / "bin" / name)
    for name in ("nilas-server", "nilas-query"):
        (prefix / name).symlink_to(BINARIES / name)
    start = f'PATH="{prefix}/bin:$PATH" exec'
    if switches_user:
        programs.debian_file(pathlib.Path("/usr/bin/python3"), "python3")
        switch = f"setpriv --reuid={NOBODY} --regid={NOBODY} --clear-groups --pdeathsig=keep"
        start = f'chown -R {NOBODY} "{lake}"; PATH="{prefix}/bin:/usr/bin:/bin:{postgres.binaries()}" exec {switch}'
    (prefix / "nilas-platform").write_text(f'#!/bin/sh\ncd "{lake}"; umask 077; {start} nilas-platform "$@"\n')
    (prefix / "nilas-platform").chmod(0o755)


@pytest.fixture(scope="module", params=["root", "ordinary"])
def user(request: pytest.FixtureRequest) -> str:
    if request.param == "root":
        machine.require_root()
    return request.param


@pytest.fixture(scope="module")
def workers(user: str) -> Iterator[Workers]:
    """The lake lies within Node's installation, which sandboxes can see, as one in `/usr/local/lib` would."""
    with tempfile.TemporaryDirectory(prefix="nilas sandbox ", dir="/tmp") as name:
        prefix = pathlib.Path(name)
        prefix.chmod(0o755)
        lake = prefix / "lib/my lake"
        lake.mkdir(mode=0o700, parents=True)
        install(prefix, lake, switches_user=user == "ordinary" and os.geteuid() == 0)
        with Workers(lake, {"platform.sandbox": "required", "platform.runs_max": 4}, binaries=prefix) as started:
            yield started


def start_sleeper(workers: Workers, script: str = "setsid sleep 600 & echo ready; sleep 600") -> int:
    run = workers.start_run(runs.deploy(workers, shell(script)))
    wait_until(lambda: "ready" in [it["message"] for it in runs.entries(workers, run)], lambda: runs.entries(workers, run))
    return run


def test_only_granted_tables_and_queues_are_reachable(workers: Workers) -> None:
    workers.sql("CREATE SCHEMA shop")
    for table in ("orders", "orders2"):
        workers.sql(f"CREATE TABLE shop.{table} AS SELECT 1 AS id")
    runs.deploy(workers, shell(""), 'grants.queues = ["theirs"]')
    body = """
        client = ctx.client
        for action in (
            lambda: client.sql("SELECT * FROM shop.orders"),
            lambda: client.queue("mine").send([1]),
            lambda: client.sql("DELETE FROM shop.orders"),
            lambda: client.sql("SELECT * FROM shop.orders2"),
            lambda: client.sql("SELECT * FROM nilas_sys.deployments"),
            lambda: client.sql("DROP TABLE shop.totals"),
            lambda: client.queue("theirs").send([1]),
        ):
            try:
                action()
                print("allowed")
            except Exception as error:
                print(error.status)
        ctx.outputs["rows"].append({"id": 1, "name": os.environ["NILAS_TOKEN"]})
    """
    grants = 'grants = {read = ["shop.orders"], queues = ["mine"]}\n'
    assert run_once(workers, python(body), grants + runs.output("shop.totals")).printed() == ["allowed"] * 2 + ["403"] * 5
    [[token]] = workers.sql("SELECT name FROM shop.totals")
    for method, path in [("GET", "logs"), ("POST", "logs/flush"), ("GET", "sandbox"), ("POST", "check")]:
        assert workers.platform.request(method, f"/v1/{path}", credential=token).status == 403


def test_only_granted_servers_are_reachable(workers: Workers, tmp_path: pathlib.Path) -> None:
    (tmp_path / "index.html").write_text("x" * 3_000_000)
    with runs.file_server(tmp_path) as granted, runs.file_server(tmp_path) as other:
        source = f"""export async function worker(ctx) {{
            for (const url of ["http://localhost:{granted}", "http://127.0.0.1:{other}"])
                ctx.log(await fetch(url).then(async (it) => (await it.text()).length, (error) => error.cause.code));
            ctx.log((await fetch(process.env.AWS_ENDPOINT_URL + "/lake/unsigned")).status);
        }}"""
        files = {"worker.mjs": source}
        assert run_once(workers, files, f'grants.hosts = ["localhost:{granted}"]').printed() == ["3000000", "ECONNREFUSED", "403"]
        assert run_once(workers, files, 'network = "host"').printed() == ["3000000", "3000000", "403"]


def test_connections_beyond_the_limit_are_closed(workers: Workers) -> None:
    with socket.create_server(("127.0.0.1", 0), backlog=300) as server:
        body = f"""
            import select, socket
            connections = [socket.create_connection({server.getsockname()}) for _ in range(257)]
            print(len(select.select(connections, [], [])[0]))
        """
        assert run_once(workers, python(body), f'grants.hosts = ["127.0.0.1:{server.getsockname()[1]}"]').printed() == ["1"]


def test_granted_names_and_addresses_have_a_listener_inside(workers: Workers) -> None:
    """It reads the sandbox's own tables, and makes no connection."""
    body = """
        import socket
        for address in socket.gethostbyname("api.example.test"), "192.0.2.7":
            print(f"{socket.inet_aton(address)[::-1].hex().upper()}:01BB" in open("/proc/net/tcp").read())
    """
    listening = run_once(workers, python(body), 'grants.hosts = ["api.example.test:443", "192.0.2.7:443"]').printed()
    assert listening == ["True", "True"]


def test_files_and_privileges_are_confined(workers: Workers, user: str) -> None:
    workers.secret("OTHER", "not for this worker")
    shared, outside = workers.folder.parent / "shared", workers.folder.parent.parent / "outside"
    for path in (shared, outside):
        path.write_text("text")
        path.chmod(0o666)
    private = [outside, workers.folder / "nilas.toml", workers.secrets / "OTHER", workers.path / "postgres/data/PG_VERSION"]
    private.append(workers.data / "lake/nilas/_nilas/catalog.json")
    body = f"""
        import json, multiprocessing
        def content(path):
            try:
                return open(path).read()
            except OSError:
                return ""
        multiprocessing.Lock()
        status = dict(line.split(":", 1) for line in open("/proc/self/status"))
        print(json.dumps(dict(
            readable=[path for path in {[str(it) for it in [shared, *private]]} if content(path)],
            writable=[path for path in ["{shared}", __file__, ".", "/", "/tmp"] if os.access(path, os.W_OK)],
            status=[int(status[name], 16) for name in ("CapEff", "CapBnd", "NoNewPrivs", "Seccomp")],
            processes=sum(name.isdigit() for name in os.listdir("/proc")),
            user=os.getuid(),
        )))
        open("/tmp/left behind", "x")
    """
    name = runs.deploy(workers, python(body))
    assert all(path.read_text() for path in private)
    expected = {"readable": [str(shared)], "writable": ["/tmp"], "status": [0, 0, 1, 2], "processes": 2}
    for _ in range(2):
        [seen] = runs.finished(workers, workers.start_run(name)).printed()
        assert json.loads(seen) == expected | {"user": NOBODY if user == "root" else 0}


@pytest.mark.long
def test_a_worker_wakes_a_granted_database_and_cannot_reach_it_otherwise(workers: Workers) -> None:
    database = Database.create(workers.platform, "app", idle="1s")
    with database.connect() as session:
        session.execute("CREATE TABLE kept AS SELECT 7")
        server = pathlib.Path(f"/proc/{database.postmaster()}")
        assert {"Seccomp:\t2", f"CapEff:\t{0:016}"} <= set((server / "status").read_text().splitlines())
        for namespace in ("ns/mnt", "ns/net", "ns/pid"):
            assert (server / namespace).readlink() != pathlib.Path("/proc/self", namespace).readlink()
    database.wait_for("asleep")
    psql = f"PGOPTIONS=--idle_session_timeout=0 {postgres.binaries()}/psql -XAtc 'TABLE kept'"
    assert run_once(workers, shell(f'{psql} "$NILAS_DATABASE_APP_URL"'), 'grants.databases = ["app"]').printed() == ["7"]
    assert "Connection refused" in run_once(workers, shell(f"{psql} '{database.url}'")).messages()[0]
    database.wait_for("asleep")


def test_each_limit_stops_only_its_own_run(workers: Workers, user: str) -> None:
    bystander = start_sleeper(workers)
    assert "timeout of 1s" in run_once(workers, shell("trap '' TERM; sleep 600"), 'timeout = "1s"').error
    full = run_once(workers, shell("exec head -c 65M /dev/zero > /tmp/file"), 'memory = "64MiB"').error
    assert "No space left" in full or "raise `memory`" in full
    report = workers.call("GET", "/v1/sandbox")
    assert report["isolated"] and (report["limits"] or user == "ordinary")
    if report["limits"]:
        assert "raise `memory`" in run_once(workers, python("b'x' * (128 << 20)"), 'memory = "64MiB"').error
        threads = """
            import threading, time
            for _ in range(600):
                threading.Thread(target=time.sleep, args=[60], daemon=True).start()
        """
        assert "can't start new thread" in run_once(workers, python(threads)).error
        busy = """
            import time
            used, end = time.process_time(), time.monotonic() + 1
            while time.monotonic() < end:
                pass
            print(time.process_time() - used)
        """
        assert float(*run_once(workers, python(busy), "cpu = 0.2").printed()) < 0.4
    else:
        [warning] = report["warnings"]
        assert "are not limited" in warning and warning in workers.platform.child.text()
    assert workers.call("GET", f"/v1/runs/{bystander}")["state"] == "running"
    workers.call("POST", f"/v1/runs/{bystander}/cancel")
    assert workers.finished(bystander)["state"] == "cancelled"


@pytest.mark.sample("root-platform")
@pytest.mark.parametrize("victims", ["platform", "runc", "parent", "platform parent runc"])
def test_a_kill_leaves_no_sandbox(workers: Workers, victims: str) -> None:
    platform, directory = workers.platform, workers.path / "sandboxes"

    def wait_for_removal() -> None:
        wait_until(lambda: not os.listdir(directory), lambda: os.listdir(directory))

    wait_for_removal()
    run = start_sleeper(workers)
    [runc] = [pid for pid, name in up.descendants(platform.child.pid).items() if name == "runc"]
    pids = {"platform": platform.child.pid, "parent": up.processes()[runc][1], "runc": runc}
    inside, [container] = up.descendants(runc), os.listdir(directory)
    lines = pathlib.Path(f"/proc/{min(inside)}/cgroup").read_text().splitlines()
    cgroups = [pathlib.Path("/sys/fs/cgroup/" + "".join(line.split(":")[1:])) for line in lines if container in line]
    for number in (signal.SIGSTOP, signal.SIGKILL):
        for victim in reversed(victims.split()):
            os.kill(pids[victim], number)
    wait_until(lambda: not {runc, pids["parent"], *inside} & up.processes().keys(), lambda: inside)
    if "parent" not in victims:
        wait_for_removal()
    if "platform" in victims:
        platform.child.process.wait()
        platform.start()
        wait_for_postgres(platform)
        # A lost lease uses no attempt, so the run starts again.
        workers.skip_waits()
        wait_until(lambda: (2, "ready") in [(it["attempt"], it["message"]) for it in runs.entries(workers, run)], platform.child.text)
        workers.call("POST", f"/v1/runs/{run}/cancel")
    assert workers.finished(run)["state"] == ("cancelled" if "platform" in victims else "failed")
    wait_for_removal()
    assert not [path for path in cgroups if path.exists()]
