"""`cargo perf wal` and `cargo perf block` at tiny sizes. No figure is judged by time."""

import json
import sys

import pytest

from lakehouse.cli import NILAS
from lakehouse.node import SERVER
from test_perf import perf

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]


def measured_aims(folder, suite, *arguments):
    options = [f"--server-binary={SERVER}", "--json", f"--record={folder}", "--rounds=1"]
    ratios = json.loads(perf(suite, *options, *arguments, NILAS_PYTHON=sys.executable).stdout)["ratios"]
    assert len(list(folder.glob(f"*-{suite}.csv"))) == 1
    return {each["name"]: each["aim"] for each in ratios}


def test_every_target_of_wal_is_measured_and_recorded(tmp_path):
    assert measured_aims(tmp_path, "wal", f"--cli-binary={NILAS}", "--transactions=160", "--scale=1", "--segments=1") == {
        "commit-1-clients/time-vs-pg_receivewal": 1.111,
        "commit-16-clients/time-vs-pg_receivewal": 1.111,
        "replay/time-vs-cp": 1.3,
    }


def test_every_target_of_block_devices_is_measured_and_recorded(tmp_path):
    assert measured_aims(tmp_path, "block", "--size-mib=16") == {
        "memory/peak-vs-limit": 1,
        "sequential-write/time-vs-nbdkit": 2,
        "read-depth-1/time-vs-nbdkit": 1.25,
        "read-depth-32/time-vs-nbdkit": 1.25,
        "write-flush/time-vs-nbdkit": 1.25,
        "write-to-bucket/time-vs-upload": 1.25,
        "cold-read/time-vs-get": 1.5,
    }
