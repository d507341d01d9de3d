"""`nilas-demo --nodes 4 --write-back`: a table that is dirty when a node dies reaches the bucket whole."""

import json

import pytest

from test_demo_cluster import MATCHING_ROWS, commands_that_mention, demo

DATA_FILES = 4


@pytest.mark.long
def test_a_dirty_table_survives_a_kill_and_is_read_from_the_bucket(tmp_path):
    done = demo(tmp_path, "--nodes", "4", "--write-back", "--json")
    assert done.returncode == 0, done.stderr
    report = json.loads(done.stdout)
    relayed, write_back, recovery = report["relayed"], report["write_back"], report["recovery"]
    assert report["nodes"] == 4
    assert (relayed["files_written_back"], write_back["files_written_back"]) == (0, DATA_FILES)
    assert relayed["seconds"] > relayed["put_seconds"] >= DATA_FILES * 0.030, "the origin's latency is included"
    assert write_back["seconds"] > write_back["put_seconds"] > 0
    assert recovery["dirty_keys"] == DATA_FILES and recovery["dirty_bytes"] > 3_000_000
    assert recovery["killed_node_dirty_keys"] >= DATA_FILES / 4
    assert recovery["rows_in_bucket"] == MATCHING_ROWS
    assert "30 ms of latency and uploads at 90 MB/s" in done.stderr
    assert not commands_that_mention(tmp_path)
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("flags", [[], ["--nodes", "2"]])
def test_write_back_with_too_few_nodes_is_refused(tmp_path, flags):
    done = demo(tmp_path, "--write-back", *flags)
    assert done.returncode == 2
    assert "needs at least 3 nodes; use --nodes 4 --write-back" in done.stderr
