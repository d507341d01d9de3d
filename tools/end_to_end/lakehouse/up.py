"""`nilas up` on a directory, and the clients of a shell that has the variables of `nilas env`."""

import contextlib
import itertools
import json
import pathlib
import re
import subprocess
import tempfile
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Self

from . import cli, machine
from .process import Child
from .recorder import REPOSITORY

STOP_SECONDS_MAX = 60
SERVERS = ("nilas-server", "nilas-query", "nilas-platform")
LISTENERS = ("SERVER_LISTEN", "SERVER_ADMIN", "QUERY_LISTEN", "PLATFORM_LISTEN", "PLATFORM_GATEWAY_LISTEN", "PLATFORM_POSTGRES_LISTEN")
# Maintenance would change the snapshots, files and requests that a slow test counts.
NO_MAINTENANCE = {"NILAS_PLATFORM_MAINTENANCE": "false"}
# The same as --port 0, for commands that must run as they are written.
FREE_PORTS = {f"NILAS_{key}": "127.0.0.1:0" for key in LISTENERS}


class Up:
    """Starts on free ports. `variables` are added to its environment, and `prefix` goes before its command.

    `info` is the line of `--json`, and `variables` afterwards is a whole environment for clients.
    Maintenance is off unless `variables` turn it on, or `as_configured` leaves that to the directory.
    Deployments do without a sandbox where there is none, unless `needs_sandbox` leaves that to the directory.
    """

    def __init__(
        self,
        directory: pathlib.Path,
        *flags: str,
        variables: Mapping[str, str] | None = None,
        prefix: Sequence = (),
        program: pathlib.Path = cli.NILAS,
        as_configured: bool = False,
        needs_sandbox: bool = False,
    ):
        self.directory, self._program = directory, program
        self._log = tempfile.NamedTemporaryFile(prefix="nilas-up-")  # noqa: SIM115
        command = [*prefix, program, "up", "--json", directory, *flags, "--port=0"]
        environment = cli.environment() | (NO_MAINTENANCE if program == cli.NILAS and not as_configured else {})
        environment |= ({} if needs_sandbox else {"NILAS_PLATFORM_SANDBOX": machine.sandbox_mode()}) | dict(variables or {})
        self.child = Child("nilas up", command, self._log.name, environment, ready=self._announcement)
        self.info = self._announcement()
        self.variables = cli.environment() | cli.nilas_json("env", directory, command=[program])

    def _announcement(self) -> dict[str, str]:
        lines = pathlib.Path(self._log.name).read_text().splitlines(keepends=True)
        return next((json.loads(line) for line in lines if '"directory":' in line and line.endswith("\n")), {})

    def nilas(self, *arguments: object, **options: Any) -> subprocess.CompletedProcess:
        return cli.nilas(*arguments, env=self.variables, **{"command": [self._program]} | options)

    def sql(self, statement: str) -> list[list[Any]]:
        lines = self.nilas("sql", "--format=jsonl", statement).stdout.splitlines()
        return [list(json.loads(line).values()) for line in lines]

    def catalog(self) -> Any:
        return connect_pyiceberg(self.variables)

    def configures_maintenance(self) -> bool:
        return bool(tomllib.loads((self.directory / "nilas.toml").read_text())["platform"].get("maintenance"))

    def pid_of(self, program: str) -> int | None:
        """The server of that name, if it runs."""
        return next((pid for pid, name in children(self.child.pid).items() if name == program), None)

    def stop(self) -> int:
        """Returns the exit status."""
        return self.child.stop(STOP_SECONDS_MAX)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()
        self._log.close()


def connect_pyiceberg(variables: Mapping[str, str]) -> Any:
    """PyIceberg's catalog, from the code that `nilas connect` prints."""
    names: dict[str, Any] = {}
    exec(cli.nilas("connect", "pyiceberg", env=variables).stdout, names)  # noqa: S102
    return names["catalog"]


def readme_example() -> str:
    blocks = (REPOSITORY / "README.md").read_text().split("```")[1::2]
    return next(block for block in blocks if "nilas up" in block).removeprefix("sh\n")


@contextlib.contextmanager
def first_steps(home: pathlib.Path, variables: Mapping[str, str], prefix: Sequence[str] = ()) -> Iterator[str]:
    """Pastes the README's example of a lakehouse into a shell, and yields its output while the lakehouse still runs."""
    # The shell stops `nilas up` when its input closes, so also if the test is killed.
    script = f"trap 'kill $!; wait $!' EXIT\n{readme_example()}echo END\ncat"
    command = [*prefix, "setpriv", "--pdeathsig=clear", "sh", "-ec", script]
    with subprocess.Popen(command, cwd=home, env=variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as shell:
        printed = "".join(itertools.takewhile(lambda line: line != "END\n", shell.stdout or ()))
        assert re.search(r"(?m)^Oslo +9$", printed), printed
        yield printed
    assert shell.returncode == 0


def processes() -> dict[int, tuple[str, int]]:
    """The name and the parent of every process that has not ended."""
    found = {}
    for folder in pathlib.Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            name, _, rest = (folder / "stat").read_text(errors="replace").partition("(")[2].rpartition(")")
            state, parent = rest.split()[:2]
            if state != "Z":
                found[int(folder.name)] = (name, int(parent))
    return found


def children(parent: int) -> dict[int, str]:
    return {pid: name for pid, (name, its_parent) in processes().items() if its_parent == parent}


def descendants(parent: int) -> dict[int, str]:
    found = children(parent)
    for pid in list(found):
        found |= descendants(pid)
    return found
