"""Measures commits with a node as the synchronous standby beside `pg_receivewal --synchronous`, and a recovery through
a warm node beside one with `cp`. Everything is on one disk, and each target is a ratio."""

import argparse
import contextlib
import dataclasses
import functools
import pathlib
import re
import time

from . import node
from .cli import environment
from .cluster import wait_until
from .postgres import Postgres, Site
from .process import Child
from .query_speed.report import Report, add_output_flags, machine_facts
from .query_speed.rounds import Case, measure
from .query_speed.sides import Timed
from .recorder import REPOSITORY
from .seaweed import OBJECT_BUCKET, Seaweed
from .wal import STREAM, Archive

PEER = "pg_receivewal"
SEGMENT_MIB = 16
# No checkpoint runs during a round.
SETTINGS = {"shared_buffers": "256MB", "max_wal_size": "8GB", "checkpoint_timeout": "1h"}
COMMIT_RATE_MIN, REPLAY_TIME_MAX = 0.9, 1.3


@dataclasses.dataclass
class Servers:
    """Each side has a primary of its own, so that the other side's receiver is idle."""

    site: Site
    nilas: node.Node
    archive: Archive
    primaries: dict[str, Postgres]

    def pgbench(self, side: str, clients: int, transactions: int, *options: str) -> Timed:
        """The time for pgbench's default transactions, without connecting, and their number."""
        counts = [f"--client={clients}", f"--jobs={min(clients, 2)}", f"--transactions={max(1, transactions // clients)}"]
        output = self.site.run("pgbench", "--no-vacuum", "--protocol=prepared", *counts, " ".join([self.primaries[side].connection, *options]))
        done = int(re.findall(r"actually processed: (\d+)", output)[0])
        return done / float(re.findall(r"tps = ([\d.]+)", output)[0]), [(done,)]

    def replay(self, backup: pathlib.Path, command: str) -> Timed:
        """The time from the start of a server to the end of its redo, and what it has recovered."""
        server, start = self.site.copy(backup), time.perf_counter()
        server.launch(SETTINGS | {"restore_command": command}, environment(self.nilas.endpoint))
        while "redo done" not in server.text():
            assert server.is_running(), server.text()
            time.sleep(0.005)
        seconds = time.perf_counter() - start
        wait_until(lambda: "ready to accept connections" in server.text(), server.text)
        rows = int(server.sql("SELECT count(*) FROM pgbench_history"))
        server.destroy()
        return seconds, [(rows,)]


def start(stack: contextlib.ExitStack, arguments: argparse.Namespace) -> Servers:
    site = stack.enter_context(Site(program=arguments.cli_binary.absolute()))
    seaweed = Seaweed(site.folder / "seaweed")
    stack.callback(seaweed.stop)
    primaries = {side: site.create(SEGMENT_MIB).start(SETTINGS | {"fsync": "on"}) for side in ("nilas", PEER)}
    for primary in primaries.values():
        site.run("pgbench", "--initialize", f"--scale={arguments.scale}", primary.connection)
        primary.sql("CHECKPOINT")
    archive = Archive(seaweed.endpoint)
    keys = {
        "write_back.path": site.folder / "store",
        "write_back.bytes": "1GiB",
        "write_back.layout": f"{OBJECT_BUCKET}/layout",
        "cache.data_bytes": f"{(arguments.segments + 8) * SEGMENT_MIB * 2}MiB",
        "wal": [archive.entry(primaries["nilas"])],
    }
    nilas = node.Node(seaweed.endpoint, site.folder / "node", keys, shards=arguments.shards)
    stack.callback(nilas.stop)
    folder = site.new_path("received")
    folder.mkdir()
    command = site.command(PEER, "--synchronous", "-d", primaries[PEER].connection, "-D", site.give(folder))
    stack.enter_context(Child(PEER, command, f"{folder}.log", {}))
    primaries["nilas"].require_standby(STREAM)
    primaries[PEER].require_standby(PEER)
    return Servers(site, nilas, archive, primaries)


def measure_commits(servers: Servers, report: Report, transactions: int, rounds: int) -> None:
    for clients in (1, 16):
        name = f"commit-{clients}-clients"
        runs = {side: functools.partial(servers.pgbench, side, clients, transactions) for side in servers.primaries}
        times = measure(name, {name: Case(runs)}, rounds)
        report.add_times(name, times, {PEER: round(1 / COMMIT_RATE_MIN, 3)})
        for side in runs:
            report.add(f"{name}/{side}-per-s", max(1, transactions // clients) * clients / times.median(side))


def measure_replay(servers: Servers, report: Report, segments: int, rounds: int) -> None:
    primary, archive = servers.primaries["nilas"], servers.archive
    backup, first = primary.base_backup(), primary.sql("SELECT pg_current_wal_lsn()")
    while float(primary.sql(f"SELECT pg_current_wal_lsn() - '{first}'")) < segments * SEGMENT_MIB << 20:
        servers.pgbench("nilas", 4, 4000, "options=--synchronous_commit=off")
    last = primary.sql("SELECT pg_walfile_name(pg_switch_wal() - 1)")
    wait_until(lambda: last in archive.names(), servers.nilas.text)
    primary.kill()
    folder = servers.site.new_path("archive")
    folder.mkdir()
    for name in archive.names():
        (folder / name).write_bytes(archive.read(name))
    commands = {"nilas": archive.restore_command(servers.site, servers.nilas), "cp": f"cp {folder}/%f %p"}
    runs = {side: functools.partial(servers.replay, backup, command) for side, command in commands.items()}
    report.add_times("replay", measure("replay", {"replay": Case(runs)}, rounds), {"cp": REPLAY_TIME_MAX})


def main() -> None:
    parser = argparse.ArgumentParser(prog="cargo perf wal", description=__doc__)
    add = parser.add_argument
    for name, default, meaning in [
        ("transactions", 8000, "in each round"),
        ("scale", 16, "of pgbench's tables"),
        ("segments", 16, "that are replayed"),
        ("rounds", 5, "after one to warm up"),
        ("shards", 1, "of the node"),
    ]:
        add(f"--{name}", type=int, choices=range(1, 1 << 24), metavar="N", default=default, help=f"{meaning} (default: %(default)s)")
    add("--server-binary", type=pathlib.Path, default=REPOSITORY / "target/release/nilas-server")
    add("--cli-binary", type=pathlib.Path, default=REPOSITORY / "target/release/nilas")
    add_output_flags(parser)
    arguments = parser.parse_args()
    node.SERVER = arguments.server_binary.absolute()
    facts = machine_facts() | {name: getattr(arguments, name) for name in ("transactions", "scale", "segments", "rounds", "shards")}
    with contextlib.ExitStack() as stack:
        servers = start(stack, arguments)
        report = Report(facts | {"postgres": servers.site.run("postgres", "--version")})
        measure_commits(servers, report, arguments.transactions, arguments.rounds)
        measure_replay(servers, report, arguments.segments, arguments.rounds)
    report.finish("wal", arguments)


if __name__ == "__main__":
    main()
