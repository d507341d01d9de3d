"""The record of each test file's times."""

import csv
import os
import pathlib
import subprocess
import sys

BURN = "import time\\nwhile time.process_time() < 1: pass\\nprint(flush=True)\\ninput()"
MODULES = {
    # The child outlives the test, as a server that files share does.
    "test_computes.py": f"""import subprocess, sys
def test_it():
    global child
    child = subprocess.Popen([sys.executable, "-c", "{BURN}"], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    child.stdout.readline()
""",
    "test_idles.py": "def test_it(): pass",
}


def test_a_file_is_charged_for_its_running_children_and_the_next_file_is_not(tmp_path):
    for name, text in MODULES.items():
        (tmp_path / name).write_text(text)
    command = [sys.executable, "-m", "pytest", "-p", "lakehouse.file_times", "--file-times=times.csv", "--numprocesses=1"]
    variables = os.environ | {"PYTHONPATH": str(pathlib.Path(__file__).parent)}
    done = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    computes, idles = csv.DictReader((tmp_path / "times.csv").read_text().splitlines())
    assert (computes["file"], computes["cpu_seconds"]) == ("test_computes.py", "1") and int(computes["wall_seconds"]) >= 1
    assert (idles["file"], idles["cpu_seconds"]) == ("test_idles.py", "0")
