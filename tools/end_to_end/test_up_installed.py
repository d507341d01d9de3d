"""`nilas up` outside the checkout, installed from the wheel and from a git URL. See also test_platform_package.py."""

import os
import pathlib
import re
import shutil
import sys

import pytest

from lakehouse.cli import environment
from lakehouse.deployment import DEPLOY, output, tool
from lakehouse.docs import page
from lakehouse.recorder import BINARIES, REPOSITORY
from lakehouse.up import FREE_PORTS, SERVERS, first_steps

pytestmark = pytest.mark.long


def assert_loads_and_queries_a_table(programs, home):
    assert {path.name for path in programs.glob("nilas*")} == {"nilas", *SERVERS}
    home.mkdir()
    with first_steps(home, environment(PATH=f"{programs}:/usr/bin:/bin", **FREE_PORTS)):
        assert list(home.glob("lake/data/lake/nilas/tables/**/*.parquet"))


@pytest.mark.timeout(1800)
def test_up_works_from_the_wheel_in_an_empty_environment(tmp_path):
    readelf, venv = tool("readelf", "binutils"), tmp_path / "empty environment"
    wheel = output(sys.executable, DEPLOY / "packages.py", "--only=wheel", "--programs", BINARIES, "--output", tmp_path).strip()
    output(sys.executable, "-m", "venv", venv)
    output(venv / "bin/python", "-m", "pip", "install", "--no-index", wheel)
    contents = output(readelf, "--wide", "--sections", "--dyn-syms", *venv.glob("bin/nilas*"))
    newest_glibc = max(map(int, re.findall(r"@GLIBC_2\.(\d+)", contents)))
    assert ".symtab" not in contents and int(re.search(r"-manylinux_2_(\d+)_", wheel)[1]) >= newest_glibc
    assert_loads_and_queries_a_table(venv / "bin", tmp_path / "home")
    output(venv / "bin/python", "-m", "pip", "uninstall", "--yes", "nilas-bin")
    assert not list(venv.glob("bin/nilas*"))


@pytest.mark.timeout(14400)
def test_up_works_from_a_git_url(tmp_path):
    """Installs the last commit with the manual's commands, but unoptimised, and reuses the dependencies in CARGO_TARGET_DIR.

    If that directory has a release build of `nilas-query`, its profile is kept, so that DataFusion is not compiled again.
    """
    target = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", REPOSITORY / "target" / "install")).resolve()
    # Cargo would take the crates of an earlier commit for up to date.
    for fingerprint in target.glob("*/.fingerprint/nilas-*"):
        shutil.rmtree(fingerprint)
    clone = tmp_path / "nilas.git"
    output("git", "clone", "--bare", REPOSITORY, clone)
    variables = {"REPOSITORY_URL": clone.as_uri(), "CARGO_TARGET_DIR": str(target), "CARGO_INSTALL_ROOT": str(tmp_path)}
    variables |= {f"CARGO_PROFILE_DEV_{name}": value for name, value in {"OPT_LEVEL": "0", "DEBUG": "0", "INCREMENTAL": "false"}.items()}
    for command in reversed(page.install_commands()):
        if "release-query" not in command or not (target / "release-query").is_dir():
            command = command.replace("--profile release-query", "") + " --debug"
        output("sh", "-c", command, cwd=tmp_path, env=os.environ | variables)
    assert_loads_and_queries_a_table(tmp_path / "bin", tmp_path / "home")
