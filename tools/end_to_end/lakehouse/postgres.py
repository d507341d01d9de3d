"""Real PostgreSQL servers on loopback: new ones, copies that recover from an archive, and a load of counted commits.

Postgres refuses to run as root, so root starts it as `nobody`, in a directory that this user can reach.
"""

import atexit
import collections
import contextlib
import itertools
import os
import pathlib
import pwd
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from typing import Self

from . import programs
from .cli import NILAS, SECONDS_MAX
from .cluster import wait_patiently, wait_until
from .process import Child, free_ports

USER = "postgres"
VERSIONS = range(13, 41)
# The version of the data directories in `released/`.
RECORDED_VERSION = 15
SETTINGS = {
    "listen_addresses": "127.0.0.1",
    "unix_socket_directories": "",
    "shared_buffers": "16MB",
    "max_connections": 40,
    "autovacuum": "off",
    # No test cuts the power. The node's own syncs stay on.
    "fsync": "off",
    "dynamic_shared_memory_type": "mmap",
}
COMMITS_TABLE = "CREATE TABLE IF NOT EXISTS commits (client int, filler text)"

# What initdb made for sites that have ended, by its programs and its segment size.
_spare_templates: dict[tuple[pathlib.Path, int], list[pathlib.Path]] = collections.defaultdict(list)


def installations() -> Iterator[pathlib.Path]:
    """The directories with a server's programs, in the order of `lakehouse/launcher/src/postgres/programs.rs`."""
    packaged = [f"{stem}{major}/bin" for major in reversed(VERSIONS) for stem in ("/usr/lib/postgresql/", "/usr/pgsql-")]
    for directory in map(pathlib.Path, [*os.get_exec_path(), *packaged]):
        if directory.is_absolute() and all(os.path.isfile(directory / name) for name in ("postgres", "initdb")):
            real = (directory / "postgres").resolve().parent
            yield real if (real / "initdb").is_file() else directory


def binaries(version: int | None = None) -> pathlib.Path:
    """The directory of the programs that Nilas finds. A `version` that is not installed comes from conda-forge."""
    if version is None:
        if not any(installations()):
            programs.apt_install("postgresql")
        return next(installations())
    for directory in installations():
        if f") {version}" in subprocess.check_output([directory / "postgres", "--version"], text=True):
            return directory
    if not shutil.which("micromamba"):
        raise programs.Missing(f"needs PostgreSQL {version}: put it on the PATH, or install micromamba, which then fetches it")
    server = programs.conda("postgres", f"postgresql={version}")
    if subprocess.run([*unprivileged(), "test", "-x", server], check=False).returncode:
        raise programs.Missing(f"the user nobody cannot run {server}: move the checkout to a directory that all users can read")
    return pathlib.Path(server).parent


def unprivileged() -> list[str]:
    """The words to put before a command."""
    if os.geteuid() != 0:
        return []
    user = pwd.getpwnam("nobody")
    return ["setpriv", f"--reuid={user.pw_uid}", f"--regid={user.pw_gid}", "--clear-groups", "--pdeathsig=KILL"]


class Site:
    """A temporary directory with any number of servers, which end with it.

    with Site() as site:
        primary = site.create().start()
        backup = primary.base_backup()
    """

    def __init__(self, version: int | None = None, program: pathlib.Path = NILAS) -> None:
        self.binaries = binaries(version)
        self.folder = self.give(pathlib.Path(tempfile.mkdtemp(prefix="nilas-postgres-")))
        self._servers: list[Postgres] = []
        self._templates: list[tuple[int, pathlib.Path]] = []
        self._numbers = itertools.count()
        is_hidden = subprocess.run([*unprivileged(), "test", "-x", program], check=False).returncode
        # The `nilas` command, where the servers' user can run it.
        self.nilas = pathlib.Path(shutil.copy(program, self.folder)) if is_hidden else program

    def give(self, path: pathlib.Path) -> pathlib.Path:
        """Makes the servers' user the owner of a file."""
        if os.geteuid() == 0:
            shutil.chown(path, "nobody")
        return path

    def new_path(self, name: str) -> pathlib.Path:
        return self.folder / f"{name}-{next(self._numbers)}"

    def command(self, program: str, *arguments: object) -> list[str]:
        return [*unprivileged(), str(self.binaries / program), *map(str, arguments)]

    def run(self, program: str, *arguments: object) -> str:
        """Runs a program of Postgres, which must succeed, and returns its output."""
        command = self.command(program, *arguments)
        done = subprocess.run(command, cwd=self.folder, env={}, capture_output=True, text=True, timeout=SECONDS_MAX, check=False)
        if done.returncode:
            raise PostgresError(f"{program} {arguments}: {done.stderr}")
        return done.stdout.strip()

    def create(self, segment_mib: int = 1) -> "Postgres":
        """A new database system, not yet started. Small segments make tests cross many of them.

        It is a copy of a template that nothing else uses until this site ends, so its system identifier is unique until then.
        """
        spare, data = _spare_templates[self.binaries, segment_mib], self.new_path("data")
        template = spare.pop() if spare else self._new_template(segment_mib)
        self._templates.append((segment_mib, template))
        subprocess.run(["cp", "-a", template, data], check=True)
        return self.open(data)

    def _new_template(self, segment_mib: int) -> pathlib.Path:
        data = self.give(pathlib.Path(tempfile.mkdtemp(prefix="nilas-postgres-template-")))
        atexit.register(shutil.rmtree, data)
        self.run("initdb", data, "--no-sync", "--auth=trust", "--locale=C", f"--username={USER}", f"--wal-segsize={segment_mib}")
        with (data / "postgresql.conf").open("a") as configuration:
            configuration.writelines(f"{name} = '{value}'\n" for name, value in SETTINGS.items())
        return data

    def copy(self, backup: pathlib.Path, signal_file: str = "recovery.signal") -> "Postgres":
        """A server from a base backup, not yet started."""
        data = self.new_path("data")
        subprocess.run(["cp", "-a", backup, data], check=True)
        self.give(_touched(data / signal_file))
        return self.open(data)

    def open(self, data: pathlib.Path) -> "Postgres":
        """A server on an existing data directory, not yet started."""
        self._servers.append(Postgres(self, data))
        return self._servers[-1]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for server in self._servers:
            server.kill()
        shutil.rmtree(self.folder)
        for segment_mib, template in self._templates:
            _spare_templates[self.binaries, segment_mib].append(template)


class PostgresError(RuntimeError):
    """A program of Postgres has failed."""


class Postgres:
    """One server. Its `port` may be changed before it starts."""

    def __init__(self, site: Site, data: pathlib.Path) -> None:
        self.site, self.data, [self.port] = site, data, free_ports(1)
        self._child: Child | None = None

    @property
    def connection(self) -> str:
        return f"host=127.0.0.1 port={self.port} user={USER}"

    def launch(self, settings: dict | None = None, environment: dict | None = None) -> Self:
        """Starts it without waiting. `environment` is that of its restore and archive commands."""
        options = [f"--{name}={value}" for name, value in ({"port": self.port} | (settings or {})).items()]
        command = self.site.command("postgres", "-D", self.data, *options)
        self._child = Child("Postgres", command, self.data.with_suffix(".log"), environment or {})
        return self

    def start(self, settings: dict | None = None, environment: dict | None = None) -> Self:
        """Starts it, and waits until it accepts writes or, if it is a standby, reads."""
        self.launch(settings, environment)
        is_standby = (self.data / "standby.signal").exists()

        def is_ready() -> bool:
            assert self.is_running(), self.text()
            with contextlib.suppress(PostgresError):
                return self.sql("SELECT pg_is_in_recovery()") == "f" or is_standby
            return False

        wait_patiently(is_ready, self.text)
        return self

    def is_running(self) -> bool:
        return self._child is not None and self._child.process.poll() is None

    def text(self) -> str:
        """Its log."""
        return self._child.text() if self._child else ""

    def sql(self, *statements: str) -> str:
        """Runs each in its own transaction. Columns are separated by `|`."""
        commands = [f"--command={each}" for each in statements]
        return self.site.run("psql", self.connection, "-XAtq", "--set=ON_ERROR_STOP=1", *commands)

    def configure(self, **settings: object) -> None:
        """Changes settings of the running server, which applies them soon afterwards."""
        self.sql(*(f"ALTER SYSTEM SET {name} = '{value}'" for name, value in settings.items()), "SELECT pg_reload_conf()")

    def require_standby(self, name: str) -> None:
        """Makes `name` the only synchronous standby, and waits until commits depend on it."""
        self.configure(synchronous_standby_names=f'"{name}"')
        query = f"SELECT 1 FROM pg_stat_replication WHERE application_name = '{name}' AND sync_state = 'sync'"
        wait_patiently(lambda: self.sql(query), self.text)
        # The checkpointer tells the backends that there is a standby. It has reloaded by the end of the second checkpoint.
        self.sql("CHECKPOINT", "CHECKPOINT")

    def wait_for_standby(self, name: str = "walreceiver") -> None:
        """Waits until a standby streams from this server. It accepts reads before it has connected."""
        query = f"SELECT 1 FROM pg_stat_replication WHERE application_name = '{name}' AND state = 'streaming'"
        wait_patiently(lambda: self.sql(query), self.text)

    def base_backup(self) -> pathlib.Path:
        """A backup that is consistent by itself. Servers that start from it have no synchronous standby."""
        backup = self.site.new_path("backup")
        self.site.run("pg_basebackup", "-d", self.connection, "-D", backup, "--checkpoint=fast", "--no-sync", "--no-manifest")
        (backup / "postgresql.auto.conf").write_text("")
        return backup

    def promote(self) -> None:
        self.site.run("pg_ctl", "promote", "--wait", "-D", self.data)

    def send_signal(self, number: int) -> None:
        assert self._child
        self._child.process.send_signal(number)

    def kill(self) -> None:
        """Ends it as a crash would: no waiting commit is acknowledged."""
        if self._child and self.is_running():
            self._child.process.send_signal(signal.SIGQUIT)
            self._child.process.wait()

    def destroy(self) -> None:
        self.kill()
        shutil.rmtree(self.data)

    def commits(self) -> collections.Counter:
        """The rows of each client of `load`."""
        rows = self.sql("SELECT client, count(*) FROM commits GROUP BY client").split()
        return collections.Counter({int(client): int(count) for client, count in (row.split("|") for row in rows)})

    def wait_for_commits(self, count: int) -> None:
        """Waits until `load` has committed so many more rows. It fails if the commits stall, but not if they are slow."""

        def wait_for_total(wanted: int) -> None:
            wait_until(lambda: self.commits().total() >= wanted, self.text)

        start = self.commits().total()
        for wanted in [*range(start + 500, start + count, 500), start + count]:
            wait_for_total(wanted)

    @contextlib.contextmanager
    def load(self, clients: int = 4, commits_per_second: int | None = None) -> Iterator[collections.Counter]:
        """Runs pgbench, one row of 1 KB for each commit. The server is killed at the end of the block.

        The counter then has the commits that were acknowledged to each client: `acknowledged <= recovered.commits()`.
        """
        self.sql(COMMITS_TABLE)
        script, log = self.site.new_path("script"), self.site.new_path("transactions")
        script.write_text("INSERT INTO commits VALUES (:client_id, repeat(md5(random()::text), 32));\n")
        script.chmod(0o644)
        options = ["--no-vacuum", f"--client={clients}", "--time=3600", f"--file={script}", "--log", f"--log-prefix={log}"]
        options += [f"--rate={commits_per_second}"] if commits_per_second else []
        acknowledged: collections.Counter = collections.Counter()
        with Child("pgbench", self.site.command("pgbench", *options, self.connection), f"{script}.log", {}) as pgbench:
            yield acknowledged
            self.kill()
            pgbench.process.wait(SECONDS_MAX)
        lines = pathlib.Path(f"{log}.{pgbench.pid}").read_text().splitlines()
        acknowledged.update(int(line.split()[0]) for line in lines)


def _touched(path: pathlib.Path) -> pathlib.Path:
    path.touch()
    return path
