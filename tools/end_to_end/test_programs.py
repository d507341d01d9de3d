"""The set-up of the tests: installers, the search for Postgres, and the list of skipped tests."""

import importlib.metadata
import os
import pathlib
import subprocess
import sys

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from lakehouse import npm, postgres, programs
from lakehouse.matrix import install as clients


def script(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)


@pytest.fixture
def installers(tmp_path, monkeypatch):
    """A folder of stand-ins at the start of the PATH."""
    for name in ("apt-get", "micromamba", "npm"):
        script(tmp_path / name, "echo unpacking")
    script(tmp_path / "node", "echo v20.1.0")
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    for module in (programs, npm):
        monkeypatch.setattr(module, "ROOT", tmp_path / "installed")
    return tmp_path


@pytest.mark.parametrize(
    "install",
    [lambda: programs.debian("absent"), lambda: programs.conda("absent", "absent=1"), lambda: npm.install("absent", "absent@1")],
    ids=["apt", "micromamba", "npm"],
)
def test_an_installer_reports_on_standard_error(install, installers, capfd):
    """Commands that install on first use print JSON on standard output."""
    install()
    output = capfd.readouterr()
    assert output.out == "" and "unpacking" in output.err
    assert output.err.startswith("installing with ") and ": absent" in output.err.splitlines()[0]


def pinned_names(lines):
    return {canonicalize_name(line.partition("==")[0]) for line in lines if "==" in line}


def test_every_dependency_of_the_requirements_is_pinned():
    pinned = pinned_names(pathlib.Path(__file__).with_name("requirements.txt").read_text().splitlines())
    installed = [it for it in importlib.metadata.distributions() if canonicalize_name(it.name) in pinned]
    needs = [Requirement(need) for package in installed for need in package.requires or []]
    needed = {canonicalize_name(it.name) for it in needs if not it.marker or it.marker.evaluate({"extra": ""})}
    assert "botocore" in needed and needed - pinned == set()


@pytest.mark.detailed
def test_every_dependency_of_dbt_is_pinned():
    pinned = pinned_names([*clients.ISOLATED["dbt"], *clients.CONSTRAINTS.read_text().splitlines()])
    installed = {canonicalize_name(it.name) for it in importlib.metadata.distributions(path=[str(clients.python_path("dbt"))])}
    assert "jinja2" in installed and installed - pinned == set()


def test_a_package_neither_starts_nor_enables_its_service(installers, capfd):
    calls = ["update-rc.d web defaults", "deb-systemd-helper --user enable web", "deb-systemd-helper unmask web"]
    calls += ["invoke-rc.d web start", "deb-systemd-invoke start web", "pg_createcluster 17 main"]
    for call in calls:
        script(installers / call.split()[0], 'echo "${0##*/}" "$@"')
    path = 'for it; do case $it in update) exit;; *DPkg::Path=*) it=${it##*=}; PATH=${it%%:*}:$PATH;; esac; done'
    script(installers / "apt-get", "\n".join(["set -e", path, *calls]))
    programs.debian("absent")
    expected = ["update-rc.d web defaults-disabled", "deb-systemd-helper --user update-state web", calls[2]]
    assert capfd.readouterr().err.splitlines()[1:] == expected


def test_postgres_is_the_first_whole_one_on_the_path_unless_a_version_is_named(tmp_path, monkeypatch):
    script(tmp_path / "partial/postgres", "")
    (tmp_path / "links").mkdir()
    for name in ("postgres", "initdb"):
        for version in (37, 38):
            script(tmp_path / str(version) / name, f"echo 'postgres (PostgreSQL) {version}.1'")
        (tmp_path / "links" / name).symlink_to(tmp_path / "37" / name)
    monkeypatch.setenv("PATH", f"{tmp_path}/partial:{tmp_path}/links:{tmp_path}/38")
    assert (postgres.binaries(), postgres.binaries(38)) == (tmp_path / "37", tmp_path / "38")
    with pytest.raises(programs.Missing, match="PostgreSQL 39"):
        postgres.binaries(39)


SAMPLE = """
import subprocess, pytest
from lakehouse import programs

@pytest.fixture(scope="module")
def server():
    programs.debian("absent", "absent-server")

def test_first(server): pass
def test_second(server): pass
def test_by_name(): subprocess.run(["node"])
def test_other_reason(): raise programs.Missing("two\\nlines")
def test_other_file(): open("absent")
"""


def test_tests_without_their_programs_are_skipped_and_listed_with_one_command(tmp_path):
    (tmp_path / "test_sample.py").write_text(SAMPLE)
    variables = {"PATH": str(tmp_path), "PYTHONPATH": str(pathlib.Path(__file__).parent), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-p", "lakehouse.skips", "--rootdir=."]
    printed = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True, check=False).stdout
    assert "1 failed, 4 skipped" in printed, printed
    packages, other = [line for line in printed.splitlines() if line.startswith("skipped: ")]
    assert packages.startswith(f"skipped: 3 in test_sample.py: {programs.NEEDS_PACKAGES} ")
    assert {"absent-server", "nodejs", "jq"} <= set(packages.split())
    assert other == "skipped: 1 in test_sample.py: two lines"
