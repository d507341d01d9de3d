"""Installers leave standard output alone, because commands that install on first use print JSON there."""

import os

import pytest

from lakehouse import npm, programs


@pytest.mark.parametrize(
    "install",
    [lambda: programs.debian("absent"), lambda: programs.conda("absent", "absent=1"), lambda: npm.install("absent", "absent@1")],
    ids=["apt", "micromamba", "npm"],
)
def test_an_installer_reports_on_standard_error(install, tmp_path, monkeypatch, capfd):
    for name in ("apt-get", "micromamba", "npm"):
        (tmp_path / name).write_text("#!/bin/sh\necho unpacking\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    for module in (programs, npm):
        monkeypatch.setattr(module, "ROOT", tmp_path / "installed")
    install()
    output = capfd.readouterr()
    assert output.out == "" and "unpacking" in output.err
