"""The binaries of an earlier commit, built from the repository's history."""

import os
import pathlib
import subprocess

from ..recorder import REPOSITORY
from .binaries import Binaries

# The releases whose running nodes work beside today's, and with today's `nilas`.
RUNNING_RELEASES = ["cf79242e"]


def binaries_of(commit: str, *further_programs: str) -> Binaries | None:
    """Those in the folder NILAS_RELEASED_BINARIES/COMMIT, or a build under target/. None if the history lacks the commit."""
    if (folder := os.environ.get("NILAS_RELEASED_BINARIES")) and pathlib.Path(folder, commit).is_dir():
        return Binaries(pathlib.Path(folder, commit).resolve())
    archive = subprocess.run(["git", "archive", commit], cwd=REPOSITORY, capture_output=True, check=False)
    if archive.returncode:
        return None
    source = REPOSITORY / "target" / "released" / commit
    source.mkdir(parents=True, exist_ok=True)
    # The files get the commit's time, so a second run builds nothing.
    subprocess.run(["tar", "--extract"], cwd=source, input=archive.stdout, check=True)
    build = ["cargo", "build", "--quiet", "--locked", "--target-dir=target", "--bin=nilas-server", "--bin=nilas"]
    subprocess.run([*build, *(f"--bin={name}" for name in further_programs)], cwd=source, check=True)
    return Binaries(source / "target" / "debug")
