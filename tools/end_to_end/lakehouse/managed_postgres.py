"""A directory for the platform's managed Postgres, copied from a template because `initdb` takes much longer."""

import atexit
import functools
import pathlib
import re
import shutil
import subprocess
import tempfile

from . import postgres
from .recorder import REPOSITORY

LAUNCHER = REPOSITORY / "lakehouse/launcher/src/postgres.rs"


def prepare(directory: pathlib.Path) -> None:
    """Creates the directory as the platform would, with no schema yet. The platform makes the server's user its owner."""
    directory.mkdir(0o700, parents=True)
    subprocess.run(["cp", "-a", _template(postgres.binaries()), directory], check=True)


@functools.cache
def _template(binaries: pathlib.Path) -> pathlib.Path:
    folder = pathlib.Path(tempfile.mkdtemp(prefix="nilas-managed-postgres-"))
    atexit.register(shutil.rmtree, folder)
    if postgres.unprivileged():
        shutil.chown(folder, "nobody")
    options = [f"--username={postgres.USER}", "--auth=trust", "--locale=C", "--encoding=UTF8", "--no-sync", "--wal-segsize=1"]
    command = [*postgres.unprivileged(), str(binaries / "initdb"), "data", *options]
    subprocess.run(command, cwd=folder, env={"TZ": "UTC"}, stdout=subprocess.DEVNULL, check=True)
    [settings] = re.findall(r'const SETTINGS: &str = "([^"]*)"', LAUNCHER.read_text())
    with (folder / "data/postgresql.conf").open("a") as configuration:
        # No test cuts the power.
        configuration.write(f"{settings}fsync = off\n")
    return folder / "data"
