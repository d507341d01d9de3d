"""`nilas-demo --nodes`: a real cluster shares one copy of the sample, and outlives one of its nodes."""

import json
import pathlib
import subprocess

import pytest

from lakehouse.recorder import BINARIES

MATCHING_ROWS = 194


def demo(folder, *flags):
    command = [BINARIES / "nilas-demo", "--once", *flags]
    return subprocess.run(command, env={"TMPDIR": str(folder)}, capture_output=True, text=True, check=False)


def commands_that_mention(folder):
    found = []
    for process in pathlib.Path("/proc").glob("[0-9]*"):
        try:
            found.append((process / "cmdline").read_bytes())
        except OSError:
            continue
    return [command for command in found if bytes(folder) in command]


@pytest.mark.long
def test_three_nodes_fetch_each_byte_once_and_return_the_same_rows_after_a_kill(tmp_path):
    done = demo(tmp_path, "--nodes", "3", "--json")
    assert done.returncode == 0, done.stderr
    report = json.loads(done.stdout)
    cold, warm, cluster = report["cold"], report["warm"], report["cluster"]
    assert cluster["nodes"] == 3
    assert cold["rows"] == warm["rows"] == cluster["after_kill"]["rows"] == MATCHING_ROWS
    assert cluster["distinct_origin_bytes"] >= cold["origin_bytes"] + warm["origin_bytes"] > 1_000_000
    assert warm["origin_bytes"] < cold["origin_bytes"] / 10
    assert cluster["peer_bytes"] > 0
    assert "Killed the node on 127.0.0.1:" in done.stderr
    assert not commands_that_mention(tmp_path)
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("count", ["0", "1", "9", "-3", "three"])
def test_a_bad_node_count_is_refused_with_the_valid_range(tmp_path, count):
    done = demo(tmp_path, "--nodes", count)
    assert done.returncode == 2
    assert "use a number from 2 to 8, or omit --nodes for a single node" in done.stderr
