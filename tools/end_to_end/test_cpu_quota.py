"""A node in a control group with a CPU quota: its shard count, its pinning and what it logs."""

import contextlib
import os
import pathlib
import uuid

import pytest

from lakehouse import machine
from lakehouse import node as nodes
from lakehouse.process import Child, free_ports

CGROUPS = pathlib.Path("/sys/fs/cgroup")
PERIOD_US = 100_000
CORES = os.sched_getaffinity(0)
pytestmark = pytest.mark.skipif(len(CORES) < 2, reason="a quota cannot be below one core")


def hierarchy():
    """The root of the hierarchy that has the CPU controller."""
    if (CGROUPS / "cpu/cpu.cfs_quota_us").exists():
        return CGROUPS / "cpu"
    controllers = CGROUPS / "cgroup.subtree_control"
    if not controllers.exists() or "cpu" not in controllers.read_text().split():
        pytest.skip("the CPU controller is not enabled")
    return CGROUPS


@contextlib.contextmanager
def quota(cores):
    """A command prefix that runs a program in a new group, whose parent has the quota."""
    machine.require_root()
    parent = hierarchy() / f"nilas-test-{uuid.uuid4()}"
    try:
        parent.mkdir()
    except OSError as error:
        pytest.skip(f"a control group cannot be created: {error}")
    with contextlib.ExitStack() as groups:
        groups.callback(parent.rmdir)
        if (parent / "cpu.max").exists():
            (parent / "cpu.max").write_text(f"{int(cores * PERIOD_US)} {PERIOD_US}")
        else:
            (parent / "cpu.cfs_period_us").write_text(str(PERIOD_US))
            (parent / "cpu.cfs_quota_us").write_text(str(int(cores * PERIOD_US)))
        (parent / "node").mkdir()
        groups.callback((parent / "node").rmdir)
        yield ["sh", "-ec", 'echo $$ > "$0"; exec "$@"', parent / "node/cgroup.procs"]


def run(folder, cores, *flags):
    """Starts and stops a node under a quota; returns the cores of each shard, and the log."""
    port, admin = free_ports(2)
    (folder / "origin").mkdir()
    log = folder / "node.log"
    flags = [f"--listen=127.0.0.1:{port}", f"--server.admin=127.0.0.1:{admin}", f"--origin.path={folder}/origin", *flags]
    with quota(cores) as prefix:
        command = [*prefix, nodes.SERVER, "--log.level=info", *flags]
        node = Child("the node", command, log, nodes.quiet_environment(), ready=lambda: "serves S3" in log.read_text())
        try:
            threads = pathlib.Path(f"/proc/{node.pid}/task").glob("*/comm")
            shards = [int(each.parent.name) for each in threads if each.read_text().startswith("nilas-shard-")]
            return [os.sched_getaffinity(shard) for shard in shards], node.text()
        finally:
            node.stop()


@pytest.mark.parametrize("cores", [0.5, 1, 1.5])
def test_auto_runs_one_unpinned_shard_for_each_whole_core_of_the_quota(tmp_path, cores):
    shards, log = run(tmp_path, cores)
    assert shards == [CORES]
    assert "cores within the CPU quota: 1" in log
    assert "a CPU quota limits the cores" in log and "pauses all shards" not in log


def test_explicit_settings_win_over_the_quota_with_a_warning(tmp_path):
    shards, log = run(tmp_path, 1, "--shards=2", "--server.pin=true")
    assert [len(cores & CORES) for cores in shards] == [1, 1] and shards[0] != shards[1]
    assert "2 shards are configured, but the cgroup CPU quota is enough for 1" in log


def test_a_quota_that_covers_all_cores_leaves_shards_pinned(tmp_path):
    shards, log = run(tmp_path, len(CORES))
    assert len(shards) > 1 and all(len(cores) == 1 for cores in shards)
    assert "CPU quota" not in log
