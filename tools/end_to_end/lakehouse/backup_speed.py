"""Measures what a repeated `nilas lake copy` transfers after one small commit, and the memory of a backup and a restore."""

import argparse
import pathlib
import random
import subprocess
import sys
import time
import uuid

from . import handmade, node
from .cli import environment
from .handmade_lake import ROWS, Lake
from .memory_bucket import MemoryBucket
from .query_speed.report import Report, add_output_flags, machine_facts
from .recorder import REPOSITORY

REPEAT_MAX, MEMORY_MIB_MAX = 0.01, 256
MANIFEST_FILES = 1000
# A child's peak includes the memory of the process that starts it, so that one must be small.
PEAK_KIB = "import os, sys; _, status, use = os.wait4(os.spawnv(os.P_NOWAIT, sys.argv[1], sys.argv[1:]), 0); print(status, use.ru_maxrss)"


def fill(bucket: MemoryBucket, table: handmade.Table, files: int, file_bytes: int) -> None:
    """A copy does not parse data files, so they have random bytes."""
    added = [handmade.File(f"{table.location}/data/00000-0-{uuid.uuid4()}.parquet", file_bytes, 1) for _ in range(files)]
    bucket.objects.update((file.path, random.randbytes(file_bytes)) for file in added)
    table.commit(*(added[start : start + MANIFEST_FILES] for start in range(0, files, MANIFEST_FILES)))


def measure(bucket: MemoryBucket, report: Report, arguments: argparse.Namespace) -> None:
    def copy(part: str, source: str, destination: str) -> dict[str, int]:
        bucket.traffic.clear()
        command, started = [sys.executable, "-c", PEAK_KIB, arguments.cli_binary, "lake", "copy", source, destination], time.monotonic()
        output = subprocess.run(command, env=environment(bucket.endpoint), stdout=subprocess.PIPE, text=True, check=True).stdout
        status, peak_kib = map(int, output.split()[-2:])
        if status != 0:
            sys.exit(f"nilas lake copy {source} {destination} has failed")
        report.add(f"{part}/peak-mib", peak_kib / 1024, MEMORY_MIB_MAX)
        report.add(f"{part}/seconds", time.monotonic() - started)
        for kind, count in bucket.traffic.items():
            report.add(f"{part}/{kind}-bytes", count)
        return dict(bucket.traffic)

    lake = Lake(bucket.endpoint, "s3://lake")
    table, _ = lake.table("events")
    fill(bucket, table, arguments.files, arguments.file_bytes)
    lake.publish()
    first = copy("first", lake.root, lake.copy)
    table.commit([table.data(f"00000-0-{uuid.uuid4()}.parquet", ROWS)])
    lake.publish()
    repeat = copy("repeat", lake.root, lake.copy)
    report.add("repeat/written-percent-of-first", 100 * repeat["written"] / first["written"], 100 * REPEAT_MAX)
    report.add("repeat/all-traffic-percent-of-first", 100 * sum(repeat.values()) / sum(first.values()))
    copy("restore", lake.copy, restored := "s3://lake/restored")
    if bucket.under(f"{restored}/tables/shop/events/data") != bucket.under(f"{table.location}/data"):
        sys.exit("the restored files differ from the lake's")


def main() -> None:
    parser = argparse.ArgumentParser(prog="cargo perf backup", description=__doc__)
    parser.add_argument("--files", type=int, choices=range(1, 10**7), metavar="N", default=100_000, help="default: %(default)s")
    parser.add_argument("--file-bytes", type=int, choices=range(1, 2**23), metavar="N", default=4096, help="default: %(default)s")
    parser.add_argument("--cli-binary", type=pathlib.Path, default=REPOSITORY / "target/release/nilas")
    add_output_flags(parser)
    arguments = parser.parse_args()
    node.SERVER = arguments.cli_binary
    report = Report(machine_facts() | {"files": arguments.files, "file_bytes": arguments.file_bytes})
    with MemoryBucket() as bucket:
        measure(bucket, report, arguments)
    report.finish("backup", arguments)


if __name__ == "__main__":
    main()
