"""SeaweedFS and the Iceberg writers of `cargo perf write-back`. Each line of input is JSON and gets one line of JSON.

The first line is the key pair of the nodes and their clients, and gets SeaweedFS's address. Each further line names a
method of `Writers` as its `job`, and has its arguments. The process ends with its input.
"""

import json
import pathlib
import random
import sys
import tempfile
import time
from typing import Any

import pyarrow
import pyarrow.compute

from .. import programs, tables
from ..endpoint import REGION, Endpoint
from ..seaweed import TABLE_BUCKET, Seaweed

# The folders of the two sides.
NAMESPACES = ["written_back", "relayed"]
COLUMNS = ["a", "b", "c", "d", "e", "f"]
SCHEMA = pyarrow.schema([(column, pyarrow.int64()) for column in ["day", *COLUMNS]])
# Partitions: an append writes one data file to each.
DAYS = 4


class Writers:
    """PyIceberg and iceberg-compaction with their default settings. Only their files go through a node."""

    def __init__(self, seaweed: Seaweed, access_key: str, secret_key: str) -> None:
        self.seaweed, self.keys = seaweed, (access_key, secret_key)
        self.tables: dict[str, Any] = {}

    def create(self, node: Endpoint, name: str) -> Any:
        table = tables.open_catalog(self.seaweed, node).create_table(name, schema=SCHEMA)
        with table.update_spec() as spec:
            spec.add_identity("day")
        return table

    def append(self, port: int, name: str, files: int, file_rows: int) -> dict[str, float]:
        """Times one append. The first call creates the table."""
        if name not in self.tables:
            self.tables[name] = self.create(Endpoint(port, *self.keys), name)
        table = self.tables[name]
        rows = random_rows(file_rows, seed=len(table.snapshots()), files=files)
        began, cpu_began = time.monotonic(), time.process_time()
        table.append(rows)
        times = {"seconds": time.monotonic() - began, "cpu_seconds": time.process_time() - cpu_began}
        if len(self.files_at_origin(name)) != files * len(table.snapshots()):
            sys.exit(f"an append to {name} did not add {files} files")
        return times

    def append_and_compact(self, port: int, name: str, file_rows: int) -> dict[str, float]:
        """Creates a table with one append, then times a second append and a compaction of both."""
        node = Endpoint(port, *self.keys)
        table = self.create(node, name)
        first, second = random_rows(file_rows, seed=1), random_rows(file_rows, seed=2)
        table.append(first)
        compaction = self.compaction(node, name)

        began = time.monotonic()
        table.append(second)
        append_seconds = time.monotonic() - began
        appended = self.files_at_origin(name)

        began = time.monotonic()
        compaction.run()
        compaction_seconds = time.monotonic() - began
        compacted = self.files_at_origin(name)

        if appended & compacted:
            sys.exit(f"the compaction of {name} did not rewrite every file")
        if sums(self.at_origin(name).scan().to_arrow()) != sums(pyarrow.concat_tables([first, second])):
            sys.exit(f"the origin has other rows in {name} than were written")
        files = len(appended | compacted)
        return {"append_seconds": append_seconds, "compaction_seconds": compaction_seconds, "data_files": files}

    def compaction(self, node: Endpoint, name: str) -> Any:
        origin = self.seaweed.endpoint
        properties = {
            "credential": f"{origin.access_key}:{origin.secret_key}",
            "prefix": TABLE_BUCKET,
            "s3.endpoint": node.url,
            "s3.access-key-id": node.access_key,
            "s3.secret-access-key": node.secret_key,
            "s3.region": REGION,
            "s3.path-style-access": "true",
        }
        iceberg_compaction = programs.iceberg_compaction()
        catalog = iceberg_compaction.RestCatalog("lake", self.seaweed.catalog_url, f"s3://{TABLE_BUCKET}", properties)
        return iceberg_compaction.Compaction(catalog, name, iceberg_compaction.CompactionConfig(strategy="full"))

    def at_origin(self, name: str) -> Any:
        return tables.open_catalog(self.seaweed, self.seaweed.endpoint).load_table(name)

    def files_at_origin(self, name: str) -> set[str]:
        """The data files of the current snapshot. After a commit, the barrier guarantees that the origin has them."""
        table = self.at_origin(name)
        paths = {task.file.file_path for task in table.scan().plan_files()}
        if missing := [path for path in paths if not table.io.new_input(path).exists()]:
            sys.exit(f"{name} was committed before the origin had {missing}")
        return paths


def random_rows(file_rows: int, seed: int, files: int = DAYS) -> pyarrow.Table:
    """Random numbers, which take as many bytes whoever writes them."""
    days, chance = [day for day in range(files) for _ in range(file_rows)], random.Random(seed)
    buffers = [pyarrow.py_buffer(chance.randbytes(8 * len(days))) for _ in COLUMNS]
    columns = [pyarrow.Array.from_buffers(pyarrow.int64(), len(days), [None, each]) for each in buffers]
    return pyarrow.table([days, *columns], schema=SCHEMA)


def sums(rows: pyarrow.Table) -> list[int]:
    """The row count and each column's wrapping sum."""
    return [len(rows), *(pyarrow.compute.sum(rows[column]).as_py() for column in SCHEMA.names)]


def main() -> None:
    access_key, secret_key = json.loads(sys.stdin.readline())
    credentials = [{"accessKey": access_key, "secretKey": secret_key}]
    identity = {"name": "nodes", "credentials": credentials, "actions": ["Admin", "Read", "Write", "List"]}
    with tempfile.TemporaryDirectory() as folder:
        seaweed = Seaweed(pathlib.Path(folder), [identity])
        try:
            # Before a policy is enabled: its probe leaves a directory, of which SeaweedFS cannot make a namespace.
            for namespace in NAMESPACES:
                tables.open_catalog(seaweed, seaweed.endpoint).create_namespace(namespace)
            print(json.dumps(seaweed.endpoint.host), flush=True)
            writers = Writers(seaweed, access_key, secret_key)
            for line in sys.stdin:
                arguments = json.loads(line)
                print(json.dumps(getattr(writers, arguments.pop("job"))(**arguments)), flush=True)
        finally:
            seaweed.stop()


if __name__ == "__main__":
    main()
