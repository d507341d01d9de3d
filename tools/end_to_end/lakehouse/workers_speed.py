"""Measures an empty worker beside `runc run`, and the job queue beside graphile-worker on the same Postgres, with all
syncs on. Each target is a ratio."""

import argparse
import contextlib
import dataclasses
import functools
import json
import os
import pathlib
import re
import subprocess
import tempfile
import time
import uuid

from . import node, npm
from .cluster import wait_until
from .postgres import Postgres, Site
from .process import Child
from .query_speed.report import Report, add_output_flags, machine_facts
from .query_speed.rounds import Case, measure
from .query_speed.sides import Timed
from .recorder import REPOSITORY
from .workers import Workers, wait_for_postgres

PEER, PEER_VERSION = "graphile-worker", "0.16.6"
CONCURRENCY = 4
JOBS_PER_DEPLOYMENT = 100
SETTINGS = {"fsync": "on", "autovacuum": "on", "shared_buffers": "128MB", "max_connections": 100, "max_wal_size": "4GB"}
RUN_TIME_MAX, QUEUE_TIME_MAX, MEMORY_MAX, GROWTH_MAX = 2.5, 2, 0.5, 2
SCRIPT = "def worker(ctx):\n    pass\n"

# The platform ends the jobs of a deployment without a record as soon as it has claimed them.
WITHOUT_PROGRAM = f"INSERT INTO deployments VALUES ('nothing', 1, false, {CONCURRENCY}, 1, NULL, 'null')"
HISTORY = """
SET session_replication_role = replica;
INSERT INTO deployments SELECT 'idle-' || n, 1, false, 1, 1, NULL, 'null' FROM generate_series(1, {deployments}) AS n;
INSERT INTO jobs (deployment, identity, trigger, event, state, generation, finished_at)
    SELECT CASE WHEN n % 2 = 0 THEN 'nothing' ELSE 'idle-' || (n / 2 % {deployments} + 1) END,
        repeat(md5(n::text), 2), 'event', '{{}}', 'succeeded', 1, now()
    FROM generate_series(1, {jobs}) AS n
"""
# Postgres does the timing, so that no client's start counts. Each look ends its transaction, to hold back no cleanup.
STOPWATCH = """
DO $$ DECLARE began timestamptz; seconds float8 := 0; BEGIN
    FOR _ IN 1 .. {repeats} LOOP
        PERFORM pg_sleep(0.01);
        began := clock_timestamp();
        PERFORM {add} FROM generate_series(1, {jobs});
        COMMIT;
        IF {jobs} > 1 THEN began := clock_timestamp(); END IF;
        WHILE EXISTS ({pending}) LOOP PERFORM pg_sleep({pause}); COMMIT; END LOOP;
        seconds := seconds + date_part('epoch', clock_timestamp() - began);
    END LOOP;
    PERFORM set_config('stopwatch.seconds', (seconds / {repeats})::text, false);
END $$
"""


@dataclasses.dataclass
class Queue:
    """A job queue in a database of its own: the SQL that adds a job, and that finds unclaimed and unfinished ones."""

    server: Postgres
    database: str
    add: str = "enqueue('nothing', 'event', ARRAY[repeat(md5(random()::text), 2)], ARRAY['{}'], NULL, NULL, 100000)"
    unclaimed: str = "SELECT FROM jobs WHERE state = 'waiting'"
    unfinished: str = f"{unclaimed} UNION ALL SELECT FROM jobs WHERE state = 'running'"
    unsuccessful: str = "SELECT count(*) FROM (SELECT * FROM jobs ORDER BY id DESC LIMIT {jobs}) AS _ WHERE error IS NOT NULL"

    def sql(self, *statements: str) -> str:
        return self.server.sql(f"\\connect {self.database}", "SET search_path = nilas, graphile_worker", *statements)

    def drain(self, jobs: int) -> Timed:
        """The time from the commit of many jobs until all have ended."""
        return self._time(self.unfinished, jobs=jobs, repeats=1, pause=0.02)

    def start(self, repeats: int) -> Timed:
        """The mean time from adding one job until its claim is committed."""
        return self._time(self.unclaimed, jobs=1, repeats=repeats, pause=0)

    def _time(self, pending: str, jobs: int, repeats: int, pause: float) -> Timed:
        stopwatch = STOPWATCH.format(add=self.add, pending=pending, jobs=jobs, repeats=repeats, pause=pause)
        by_index = "SET enable_seqscan = off; SET enable_bitmapscan = off; SET jit = off"
        output = self.sql(by_index, stopwatch, "SHOW stopwatch.seconds", self.unsuccessful.format(jobs=jobs * repeats))
        seconds, failures = output.split()
        return float(seconds), [(int(failures),)]


def create_database(server: Postgres, name: str) -> str:
    server.sql(f"CREATE DATABASE {name}")
    return f"postgresql://postgres@127.0.0.1:{server.port}/{name}"


def start_queue(workers: Workers, server: Postgres, deployments: int) -> Queue:
    """A further platform. Half of its finished jobs belong to the deployment that is measured."""
    queue = Queue(server, f"deployments_{deployments}")
    keys = {"platform.postgres": create_database(server, queue.database), "platform.path": str(workers.folder / queue.database)}
    wait_for_postgres(workers.start_platform(keys))
    queue.sql(WITHOUT_PROGRAM, HISTORY.format(deployments=deployments, jobs=deployments * JOBS_PER_DEPLOYMENT))
    queue.sql("VACUUM ANALYZE", "CHECKPOINT")
    return queue


def start_peer(stack: contextlib.ExitStack, server: Postgres, folder: pathlib.Path) -> tuple[Child, Queue]:
    program = npm.install(PEER, f"{PEER}@{PEER_VERSION}") / "node_modules/.bin" / PEER
    (folder / "tasks").mkdir(parents=True)
    (folder / "tasks/nothing.js").write_text("module.exports = () => {};\n")
    command = ["env", f"--chdir={folder}", program, "--connection", create_database(server, "peer"), f"--jobs={CONCURRENCY}"]
    child = stack.enter_context(Child(PEER, command, folder / "log", {"PATH": os.environ["PATH"], "NO_LOG_SUCCESS": "1"}))
    wait_until(lambda: "looking for jobs" in child.text(), child.text)
    jobs = "FROM _private_jobs"
    failed = f"SELECT count(last_error) {jobs}"
    return child, Queue(server, "peer", "add_job('nothing')", f"SELECT {jobs} WHERE is_available", f"SELECT {jobs}", failed)


def create_bundle(folder: pathlib.Path) -> None:
    """runc's default container, with the system's directories, which runs the script."""
    (folder / "rootfs").mkdir(parents=True)
    (folder / "rootfs/worker.py").write_text(SCRIPT)
    subprocess.run(["runc", "spec", *(["--rootless"] if os.geteuid() else [])], cwd=folder, check=True)
    config = json.loads((folder / "config.json").read_text())
    config["process"] |= {"terminal": False, "args": ["/usr/bin/python3", "/worker.py"], "rlimits": []}
    for path in filter(os.path.exists, ["/usr", "/lib", "/lib64"]):
        config["mounts"].append({"destination": path, "source": path, "type": "bind", "options": ["rbind", "ro"]})
    (folder / "config.json").write_text(json.dumps(config))


def measure_run(workers: Workers, report: Report, rounds: int) -> None:
    workers.deploy('name = "empty"\nkind = "worker"\nmain = "worker.py"\n[[trigger]]\nevent = "go"', {"worker.py": SCRIPT})
    create_bundle(bundle := workers.folder / "bundle")

    def on_nilas() -> Timed:
        event, began = {"specversion": "1.0", "type": "go", "source": "perf", "id": uuid.uuid4().hex}, time.perf_counter()
        run = workers.finished(workers.call("POST", "/v1/events", event)["runs"][0]["id"])
        return time.perf_counter() - began, [(run["state"],)]

    def on_runc() -> Timed:
        command, began = ["runc", f"--root={bundle}/state", "run", uuid.uuid4().hex], time.perf_counter()
        subprocess.run(command, cwd=bundle, stdin=subprocess.DEVNULL, check=True)
        return time.perf_counter() - began, [("succeeded",)]

    report.add_times("run", measure("run", {"run": Case({"nilas": on_nilas, "runc": on_runc})}, rounds), {"runc": RUN_TIME_MAX})


def compare_memory(report: Report, part: str, ours: Child, peer: Child, aim: float | None) -> None:
    statuses = [pathlib.Path(f"/proc/{child.pid}/status").read_text() for child in (ours, peer)]
    ours_mib, peer_mib = (int(re.findall(r"VmRSS:\s*(\d+)", status)[0]) / 1024 for status in statuses)
    report.add(f"{part}/memory-vs-{PEER}", ours_mib / peer_mib, aim)
    report.add(f"{part}/nilas-mib", ours_mib)


def measure_all(stack: contextlib.ExitStack, arguments: argparse.Namespace, report: Report) -> None:
    def compare(part: str, queues: dict[str, Queue], aim: float) -> None:
        work, count = (Queue.drain, arguments.jobs) if part == "drain" else (Queue.start, arguments.starts)
        case = Case({side: functools.partial(work, queue, count) for side, queue in queues.items()})
        report.add_times(part, measure(part, {part: case}, arguments.rounds), dict.fromkeys(queues, aim))

    folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="nilas-workers-")))
    for name in ("server", "query", "platform"):
        (folder / f"nilas-{name}").symlink_to(getattr(arguments, f"{name}_binary").absolute())
    server = stack.enter_context(Site(program=pathlib.Path("/bin/true"))).create(16).start(SETTINGS)
    peer_process, peer = start_peer(stack, server, folder / "peer")
    # The platform then finds the interpreter that the bundle names.
    os.environ["PATH"] = f"/usr/bin:{os.environ['PATH']}"
    keys = {"platform.sandbox": "required", "platform.runs_max": CONCURRENCY}
    workers = stack.enter_context(Workers(folder / "lake", keys, server=server, binaries=folder))
    measure_run(workers, report, arguments.rounds * 6)
    compare_memory(report, "idle", workers.platform.child, peer_process, MEMORY_MAX)
    workers.postgres(WITHOUT_PROGRAM)
    for part in ("start", "drain"):
        compare(part, {"nilas": Queue(server, "postgres"), PEER: peer}, QUEUE_TIME_MAX)
    report.add("drain/nilas-per-s", arguments.jobs / report.times["drain"].median("nilas"))
    compare_memory(report, "after-load", workers.platform.child, peer_process, None)
    sizes = {"large": arguments.deployments, "tenth": arguments.deployments // 10}
    compare("growth", {side: start_queue(workers, server, size) for side, size in sizes.items()}, GROWTH_MAX)


def main() -> None:
    parser = argparse.ArgumentParser(prog="cargo perf workers", description=__doc__)
    sizes = {
        "jobs": (3000, "that are drained in each round"),
        "starts": (100, "of single jobs in each round"),
        "deployments": (10_000, f"in the large database, with {JOBS_PER_DEPLOYMENT} finished jobs for each"),
        "rounds": (5, "after one to warm up"),
    }
    for name, (default, meaning) in sizes.items():
        parser.add_argument(f"--{name}", type=int, choices=range(1, 100_001), metavar="N", default=default, help=meaning)
    for name, profile in {"server": "release", "platform": "release", "query": "release-query"}.items():
        parser.add_argument(f"--{name}-binary", type=pathlib.Path, default=REPOSITORY / f"target/{profile}/nilas-{name}")
    add_output_flags(parser)
    arguments = parser.parse_args()
    node.SERVER = arguments.server_binary.absolute()
    report = Report(machine_facts() | {name: getattr(arguments, name) for name in sizes} | {PEER: PEER_VERSION})
    with contextlib.ExitStack() as stack:
        measure_all(stack, arguments, report)
    report.finish("workers", arguments)


if __name__ == "__main__":
    main()
