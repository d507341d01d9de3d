"""The suite's own use of the disk."""

import os
import pathlib
import subprocess
import sys

import pytest

MODULE = """
def test_it(tmp_path_factory):
    (tmp_path_factory.mktemp(__name__) / "log").write_text("text")
    (tmp_path_factory.getbasetemp() / f"{__name__}.log").touch()
    assert "fails" not in __name__
"""
DISK = "import shutil, types; shutil.disk_usage = lambda _: types.SimpleNamespace(total=100e9, free={free})"


@pytest.mark.parametrize("free", [0.5e9, 50e9])
def test_only_failed_modules_keep_their_files_and_a_full_disk_is_named(tmp_path, free):
    (tmp_path / "conftest.py").write_text(DISK.format(free=free))
    for name in ["test_a_passes", "test_b_fails", "test_c_passes"]:
        (tmp_path / f"{name}.py").write_text(MODULE)
    command = [sys.executable, "-m", "pytest", "-p", "lakehouse.disk_space", "--basetemp=base", "--numprocesses=1"]
    variables = os.environ | {"PYTHONPATH": str(pathlib.Path(__file__).parent)}
    output = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True, check=False).stdout
    assert {log.resolve().parent.name for log in tmp_path.glob("base/*/*/log")} == {"test_b_fails0"}, output
    assert "1 failed, 2 passed in" in output
    assert ("GB free when a test failed" in output) == (free < 1e9)
