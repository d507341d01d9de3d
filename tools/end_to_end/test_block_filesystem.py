"""ext4 on a device while its node is killed. nbdfuse shows the device as a file, which the kernel mounts over a loop device."""

import concurrent.futures
import contextlib
import itertools
import os
import random
import subprocess
import threading

import pytest

from lakehouse import mount
from lakehouse.block import BlockCluster, program, run
from lakehouse.cluster import wait_until
from lakehouse.process import Child

pytestmark = [pytest.mark.usefixtures("needs_node"), pytest.mark.long]

KILLS = int(os.environ.get("NILAS_BLOCK_KILLS", "50"))
FILES_MAX = 200


@contextlib.contextmanager
def as_file(uri, folder):
    """Yields the path of a file with the device's content."""
    folder.mkdir(exist_ok=True)
    path = folder / "disk"
    with Child("nbdfuse", [program("nbdfuse"), path, uri], folder.with_suffix(".log"), ready=path.exists):
        try:
            yield path
        finally:
            mount.unmount(folder)


def write_files(folder, synced, is_killing):
    """Adds files to `synced` once they are durable, and removes old ones. Returns when the device fails."""
    directory = os.open(folder, os.O_RDONLY)
    try:
        for number in itertools.count():
            name, content = random.randbytes(8).hex(), random.randbytes(random.randint(1, random.choice([5000, 500_000])))
            with open(folder / "draft", "wb") as file:
                file.write(content)
                file.flush()
                os.fsync(file.fileno())
            os.rename(folder / "draft", folder / name)
            os.fsync(directory)
            synced[name] = content
            # Writes that no flush covers.
            (folder / f"unsynced-{number % 5}").write_bytes(content)
            if len(synced) > FILES_MAX:
                del synced[oldest := next(iter(synced))]
                os.unlink(folder / oldest)
    except OSError:
        if not is_killing.is_set():
            raise
    finally:
        os.close(directory)


def kill_while_writing(node, folder, synced):
    is_killing, before, wanted = threading.Event(), set(synced), random.randint(1, 60)
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        writing = pool.submit(write_files, folder, synced, is_killing)
        try:
            wait_until(lambda: writing.done() or len(set(synced.copy()) - before) >= wanted, node.text)
        finally:
            is_killing.set()
            node.kill()
        writing.result()


@pytest.mark.timeout(3600)
def test_ext4_stays_consistent_and_keeps_every_synced_file(origin, tmp_path):
    if os.geteuid() or subprocess.run(["losetup", "--find"], capture_output=True, check=False).returncode or not os.path.exists("/dev/fuse"):
        pytest.skip("this needs root, FUSE and loop devices")
    synced = {}
    with BlockCluster(origin, tmp_path) as cluster:
        cluster.form("a")
        cluster.block("create", "disk", "--size", "512MiB")
        for kills in range(KILLS + 1):
            with as_file(cluster.uri("disk"), tmp_path / "fuse") as disk:
                if kills == 0:
                    run("mkfs.ext4", "-q", "-F", disk)
                # Replaying the journal is no repair. The check that follows may change nothing.
                run("e2fsck", "-p", "-E", "journal_only", disk)
                run("e2fsck", "-f", "-n", disk)
                with mount.mounted(tmp_path / "files", "-o", "loop,errors=remount-ro", disk) as folder:
                    assert [name for name, content in synced.items() if (folder / name).read_bytes() != content] == []
                    if kills == KILLS:
                        break
                    kill_while_writing(cluster["a"], folder, synced)
            cluster.restart("a")
            cluster.form()
        cluster.wait_until_uploaded()
    assert len(synced) >= KILLS
