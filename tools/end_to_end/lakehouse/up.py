"""`nilas up` on a directory, and the clients of a shell that has the variables of `nilas env`."""

import contextlib
import json
import pathlib
import subprocess
import tempfile
from collections.abc import Mapping
from typing import Any, Self

from . import cli
from .process import Child

STOP_SECONDS_MAX = 60


class Up:
    """Starts on free ports, unless `port` says otherwise. `variables` are added to the environment of `nilas up`.

    `info` is the line of `--json`, and `variables` afterwards is a whole environment for clients.
    """

    def __init__(self, directory: pathlib.Path, *flags: str, variables: Mapping[str, str] | None = None, port: int | None = 0):
        self.directory = directory
        self._log = tempfile.NamedTemporaryFile(prefix="nilas-up-")
        command = [cli.NILAS, "up", "--json", directory, *flags, *([] if port is None else [f"--port={port}"])]
        environment = cli.environment() | dict(variables or {})
        self.child = Child("nilas up", command, self._log.name, environment, ready=self._announcement)
        self.info = self._announcement()
        self.variables = cli.environment() | cli.nilas_json("env", directory)

    def _announcement(self) -> dict[str, str]:
        lines = pathlib.Path(self._log.name).read_text().splitlines(keepends=True)
        return next((json.loads(line) for line in lines if '"directory":' in line and line.endswith("\n")), {})

    def nilas(self, *arguments: object, **options: Any) -> subprocess.CompletedProcess:
        return cli.nilas(*arguments, env=self.variables, **options)

    def sql(self, statement: str) -> list[list[Any]]:
        lines = self.nilas("sql", "--format=jsonl", statement).stdout.splitlines()
        return [list(json.loads(line).values()) for line in lines]

    def catalog(self) -> Any:
        """PyIceberg's catalog, as `nilas connect` configures it."""
        names: dict[str, Any] = {}
        exec(self.nilas("connect", "pyiceberg").stdout, names)
        return names["catalog"]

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
