"""Measures containers beside `runc run` and nginx, and databases beside Postgres and PgBouncer. Each target is a ratio."""

import argparse
import concurrent.futures
import contextlib
import functools
import http.client
import json
import os
import pathlib
import re
import shutil
import statistics
import subprocess
import tempfile
import time
import uuid
from collections.abc import Callable, Iterator, Mapping

import psycopg

from . import images, node, programs
from .cluster import wait_until
from .containers import AUTHORIZATION, Container, response_of
from .databases import Database, streaming
from .postgres import Site, unprivileged
from .process import Child, accepts, free_ports
from .query_speed.report import Report, add_output_flags, machine_facts
from .query_speed.rounds import Case, Run, measure
from .query_speed.sides import Timed
from .recorder import REPOSITORY
from .up import descendants
from .workers import Workers
from .workers_speed import compare_memory, start_peer

# As times for one request: half of nginx's rate is twice its time, and 0.8 of PgBouncer's is 1.25.
START_TIME_MAX, GATEWAY_TIME_MAX, PORT_TIME_MAX, MEMORY_MAX = 2, 2, 1.25, 1
PARTS = ("start", "gateway", "wake", "port", "memory")
PROGRAMS = {
    "server": "release/nilas-server",
    "platform": "release/nilas-platform",
    "query": "release-query/nilas-query",
    "cli": "release/nilas",
}
HTTP_CONNECTIONS, SQL_CONNECTIONS = 32, 8
NGINX = """
daemon off; master_process off; user root; pid {folder}/nginx.pid;
events {{}}
http {{
    access_log off; keepalive_requests 100000000;
    client_body_temp_path {folder}; proxy_temp_path {folder}; fastcgi_temp_path {folder};
    uwsgi_temp_path {folder}; scgi_temp_path {folder};
    upstream backend {{ server 127.0.0.1:{backend}; keepalive 64; keepalive_requests 100000000; }}
    server {{ listen 127.0.0.1:{port}; location / {{ {action} }} }}
}}
"""
PROXY = 'proxy_pass http://backend; proxy_http_version 1.1; proxy_set_header Connection "";'
PGBOUNCER = """
[databases]
postgres = {server}
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = {port}
unix_socket_dir =
auth_type = any
pool_mode = session
"""
# The peer's server gets a database's values of these.
SHARED_SETTINGS = ["shared_buffers", "max_connections", "fsync", "autovacuum", "jit", "dynamic_shared_memory_type"]


class Web:
    """An image in which nginx responds with two bytes, as a container and as a bundle for runc."""

    def __init__(self, workers: Workers) -> None:
        self.nginx, [self.port] = pathlib.Path(programs.debian("nginx", "nginx-light")), free_ports(1)
        configuration = NGINX.format(folder="/tmp", backend=1, port=self.port, action="return 200 ok;")
        files = {**images.with_libraries(self.nginx), "/nginx.conf": configuration}
        files |= {"/etc/passwd": "root:x:0:0::/:\n", "/etc/group": "root:x:0:\n"}
        image = images.build(workers.folder / "image", files, [str(self.nginx), "-e", "stderr", "-c", "/nginx.conf"])
        self.keys = {"image": image, "port": self.port, "idle": "1s", "replicas_max": 1}
        self.container = Container(workers.platform, "web", **self.keys).deploy()
        self.bundle, rootless = workers.folder / "bundle", ["--rootless"] if os.geteuid() else []
        subprocess.run(["umoci", "unpack", *rootless, "--image", image.removeprefix("oci:"), self.bundle], check=True)
        (self.bundle / "rootfs/tmp").mkdir(exist_ok=True)
        config = json.loads((self.bundle / "config.json").read_text())
        config["process"] |= {"terminal": False, "rlimits": []}
        # runc sets up no network, so the peer is spared a namespace for it.
        config["linux"]["namespaces"] = [it for it in config["linux"]["namespaces"] if it["type"] != "network"]
        (self.bundle / "config.json").write_text(json.dumps(config))

    @contextlib.contextmanager
    def in_runc(self) -> Iterator[None]:
        command = ["runc", f"--root={self.bundle}/state", "run", uuid.uuid4().hex]
        with subprocess.Popen(command, cwd=self.bundle, stdin=subprocess.DEVNULL) as process:
            try:
                while not accepts(self.port):
                    assert process.poll() is None, "runc has ended"
                    time.sleep(0.001)
                yield
            finally:
                process.terminate()


def measure_start(web: Web, report: Report, rounds: int) -> None:
    def on_nilas() -> Timed:
        web.container.await_state("asleep")
        began, body = time.perf_counter(), web.container.request().body
        seconds = time.perf_counter() - began
        web.container.await_state("asleep")
        return seconds, [(body,)]

    def on_runc() -> Timed:
        began, connection = time.perf_counter(), http.client.HTTPConnection("127.0.0.1", web.port)
        with web.in_runc():
            connection.request("GET", "/")
            body = response_of(connection).body
            return time.perf_counter() - began, [(body,)]

    compare(report, "start", {"nilas": on_nilas, "runc": on_runc}, rounds, START_TIME_MAX)


@contextlib.contextmanager
def on_core(index: int) -> Iterator[None]:
    """The processes that start within the block have only this core."""
    cores = sorted(os.sched_getaffinity(0))
    os.sched_setaffinity(0, [cores[index]])
    try:
        yield
    finally:
        os.sched_setaffinity(0, cores)


def measure_gateway(workers: Workers, web: Web, report: Report, arguments: argparse.Namespace) -> None:
    """Each proxy has one core. The client and the container share another, so CPU time is compared too."""
    cpu: dict[str, list[float]] = {"nilas": [], "nginx": []}

    def load(side: str, proxy: Child, port: int) -> Timed:
        command = [programs.debian("wrk"), "-t1", f"-c{HTTP_CONNECTIONS}", f"-d{arguments.seconds}", "-H", "Host: web"]
        before = cpu_seconds(proxy)
        output = subprocess.check_output([*command, "-H", f"Authorization: {AUTHORIZATION}", f"http://127.0.0.1:{port}/"], text=True)
        assert "Non-2xx" not in output and "errors" not in output, output
        cpu[side].append((cpu_seconds(proxy) - before) / int(re.findall(r"(\d+) requests in", output)[0]))
        return 1 / float(re.findall(r"Requests/sec:\s*(\S+)", output)[0]), []

    path, [port] = workers.folder / "proxy.conf", free_ports(1)
    path.write_text(NGINX.format(folder=workers.folder, backend=web.port, port=port, action=PROXY))
    with on_core(0):
        workers.restart()
        nginx = Child("nginx", [web.nginx, "-e", "stderr", "-c", path], path.with_suffix(".log"), {}, lambda: accepts(port))
    platform = workers.platform
    with nginx, on_core(-1), web.in_runc():
        web.container.deploy(idle="1h").await_state("asleep")
        web.container.request().checked()
        for pid in descendants(platform.child.pid):
            os.sched_setaffinity(pid, os.sched_getaffinity(0))
        runs = {"nilas": lambda: load("nilas", platform.child, platform.gateway_port), "nginx": lambda: load("nginx", nginx, port)}
        compare_rates(report, "gateway", runs, arguments.rounds, GATEWAY_TIME_MAX)
    report.add("gateway/cpu-vs-nginx", statistics.median(cpu["nilas"]) / statistics.median(cpu["nginx"]), GATEWAY_TIME_MAX)
    workers.restart()


def cpu_seconds(child: Child) -> float:
    user, system = pathlib.Path(f"/proc/{child.pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def settings_of(database: Database) -> dict[str, str]:
    with psycopg.connect(database.url) as connection:
        return dict(connection.execute("SELECT name, setting FROM pg_settings WHERE name = ANY(%s)", [SHARED_SETTINGS]).fetchall())


def measure_wake(workers: Workers, site: Site, report: Report, rounds: int) -> None:
    database, peer = Database.create(workers.platform, "waking", idle="1s"), site.create(16)
    url = database.url
    options = [f"--{name}={value}" for name, value in {**settings_of(database), "port": peer.port}.items()]

    def query(target: str, began: float) -> Timed:
        with psycopg.connect(target, autocommit=True) as connection:
            rows = connection.execute("SELECT 1").fetchall()
            return time.perf_counter() - began, rows

    def on_nilas() -> Timed:
        timed = query(url, time.perf_counter())
        database.wait_for("asleep")
        return timed

    def on_postgres() -> Timed:
        """Follows the server's log, because `pg_ctl start` would round the time up to a tenth of a second."""
        command, began = site.command("postgres", "-D", peer.data, *options), time.perf_counter()
        with subprocess.Popen(command, cwd=site.folder, env={}, stderr=subprocess.PIPE, text=True) as server:
            try:
                assert server.stderr and any("ready to accept connections" in line for line in server.stderr), "Postgres has ended"
                return query(peer.connection, began)
            finally:
                server.terminate()
                server.communicate()

    def on_pg_ctl() -> Timed:
        """Its figures are a released part of `--json`."""
        began = time.perf_counter()
        site.run("pg_ctl", "start", "-D", peer.data, "-o", " ".join(options), "-l", peer.data.with_suffix(".log"))
        try:
            return query(peer.connection, began)
        finally:
            site.run("pg_ctl", "stop", "-D", peer.data)

    database.wait_for("asleep")
    compare(report, "wake", {"nilas": on_nilas, "postgres": on_postgres, "pg_ctl": on_pg_ctl}, rounds, START_TIME_MAX)


def measure_port(workers: Workers, site: Site, report: Report, arguments: argparse.Namespace) -> None:
    """Reads show the cost of the port best. Writes also depend on the disk, which both sides share."""
    database = Database.create(workers.platform, "busy", cpu=len(os.sched_getaffinity(0)))
    peer, path, [port] = site.create(16).start(settings_of(database)), site.new_path("pgbouncer"), free_ports(1)
    path.write_text(PGBOUNCER.format(server=peer.connection, port=port))
    urls = {"nilas": database.url, "pgbouncer": f"postgresql://postgres@127.0.0.1:{port}/postgres"}

    def load(script: str, url: str) -> Timed:
        output = site.run("pgbench", f"--builtin={script}", f"--client={SQL_CONNECTIONS}", f"--time={arguments.seconds}", url)
        return 1 / float(re.findall(r"tps = (\S+)", output)[0]), []

    command = [*unprivileged(), programs.debian("pgbouncer"), site.give(path)]
    with Child("PgBouncer", command, path.with_suffix(".log"), {}, lambda: accepts(port)):
        for url in urls.values():
            site.run("pgbench", "--initialize", f"--scale={SQL_CONNECTIONS}", url)
        for script in ("select-only", "tpcb-like"):
            runs = {side: functools.partial(load, script, url) for side, url in urls.items()}
            compare_rates(report, script, runs, arguments.rounds, PORT_TIME_MAX)
    workers.call("DELETE", "/v1/databases/busy")


def measure_memory(workers: Workers, web: Web, peer: Child, report: Report, services: int) -> None:
    """Half are containers and half are databases. Each has run in the process that is measured."""

    def add_pair(number: int) -> None:
        Container(workers.platform, f"container-{number}", **web.keys).deploy().request().checked()
        Database.create(workers.platform, f"database-{number}", idle="1s")

    def states() -> set[str]:
        return {it["state"] for kind in ("containers", "databases") for it in workers.call("GET", f"/v1/{kind}")[kind]}

    with concurrent.futures.ThreadPoolExecutor(2) as pool:
        list(pool.map(add_pair, range(services // 2)))
    wait_until(lambda: states() == {"asleep"}, states)
    compare_memory(report, "asleep", workers.platform.child, peer, MEMORY_MAX)


def compare(report: Report, part: str, runs: Mapping[str, Run], rounds: int, aim: float) -> None:
    report.add_times(part, measure(part, {part: Case(runs)}, rounds), dict.fromkeys(runs, aim))


def compare_rates(report: Report, part: str, runs: Mapping[str, Run], rounds: int, aim: float) -> None:
    compare(report, part, runs, rounds, aim)
    report.add(f"{part}/nilas-per-s", 1 / report.times[part].median("nilas"))


def measure_all(stack: contextlib.ExitStack, arguments: argparse.Namespace, report: Report) -> None:
    folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="nilas-services-")))
    # The platform runs the `nilas` that lies beside it, so links would not do.
    for flag, program in PROGRAMS.items():
        shutil.copy(getattr(arguments, f"{flag}_binary"), folder / pathlib.Path(program).name)
    site = stack.enter_context(Site(program=pathlib.Path("/bin/true")))
    server, keys = site.create().start(), {"platform.sandbox": "required"}
    workers = stack.enter_context(Workers(folder / "lake", keys, server=server, binaries=folder))
    web = Web(workers)

    def measure_wake_with_streaming() -> None:
        with Workers(folder / "streaming", keys | dict(streaming(folder)), binaries=folder) as second:
            measure_wake(second, site, report, arguments.rounds * 2)

    parts: dict[str, Callable[[], None]] = {
        "start": lambda: measure_start(web, report, arguments.rounds * 4),
        "gateway": lambda: measure_gateway(workers, web, report, arguments),
        "wake": measure_wake_with_streaming,
        "port": lambda: measure_port(workers, site, report, arguments),
        "memory": lambda: measure_memory(workers, web, start_peer(stack, server, folder / "peer")[0], report, arguments.services),
    }
    for name in arguments.only:
        parts[name]()


def main() -> None:
    parser = argparse.ArgumentParser(prog="cargo perf services", description=__doc__)
    sizes = {"seconds": (3, "of load in each round"), "services": (100, "that sleep"), "rounds": (5, "after one to warm up")}
    for name, (default, meaning) in sizes.items():
        parser.add_argument(f"--{name}", type=int, choices=range(1, 1001), metavar="N", default=default, help=meaning)
    parser.add_argument("--only", nargs="+", choices=PARTS, default=PARTS, help="the parts to measure")
    for flag, program in PROGRAMS.items():
        parser.add_argument(f"--{flag}-binary", type=pathlib.Path, default=REPOSITORY / "target" / program)
    add_output_flags(parser)
    arguments = parser.parse_args()
    node.SERVER = arguments.server_binary.absolute()
    report = Report(machine_facts() | {name: getattr(arguments, name) for name in sizes})
    with contextlib.ExitStack() as stack:
        measure_all(stack, arguments, report)
    report.finish("services", arguments)


if __name__ == "__main__":
    main()
