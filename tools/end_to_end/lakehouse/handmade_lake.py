"""A lake whose tables and catalog are written by hand, for `nilas lake`. No server runs on it."""

import gzip
import hashlib
import io
import json
import random
from typing import Any

import fastavro
import pyarrow.parquet

from . import handmade, table_reader
from .cli import environment, nilas
from .endpoint import Endpoint

ROWS = [(1, "a"), (2, "a"), (3, "a")]


class Lake:
    """The objects of a lake without an identity at `root`, and an empty location `copy` in the same bucket."""

    def __init__(self, origin: Endpoint, base: str) -> None:
        self.origin, self.s3, self.base, self.root, self.copy = origin, origin.boto3(), base, f"{base}/team", f"{base}/team-copy"
        self.tables: dict[str, handmade.Table] = {}
        # Further members of each table's entry. One with a `status` is a dropped table.
        self.members: dict[str, dict[str, Any]] = {}
        self.write_ids: list[str] = []

    def table(self, name: str, location: str | None = None, **options: Any) -> tuple[handmade.Table, handmade.File]:
        """Returns it and its first data file."""
        table = self.tables[name] = handmade.Table(self.origin, location or f"{self.root}/tables/shop/{name}", **options)
        table.commit([data := table.data("first.parquet", ROWS)])
        self.publish()
        return table, data

    def drop(self, name: str, **members: Any) -> None:
        self.members[name] = {"id": name.encode().hex(), "dropped_at_ms": 1, "status": "recoverable", "lake": self.root} | members
        self.publish()

    def entry(self, name: str) -> dict[str, Any]:
        table = self.tables[name]
        entry = {"namespace": ["shop"], "name": name, "location": table.location, "metadata": table.metadata_location}
        return entry | {"digest": hashlib.sha256(json.dumps(table.metadata).encode()).hexdigest()[:32]} | self.members.get(name, {})

    def publish(self) -> None:
        self.write_ids.insert(0, random.randbytes(8).hex())
        entries = list(map(self.entry, self.tables))
        state = {"version": 1, "counter": len(self.write_ids), "write_ids": self.write_ids}
        state |= {"tables": [it for it in entries if "status" not in it], "dropped": [it for it in entries if "status" in it]}
        self.put(f"{self.root}/_nilas/catalog.json", json.dumps(state | {"namespaces": [{"namespace": ["shop"], "properties": {}}]}))

    def put(self, path: str, body: str | bytes) -> None:
        bucket, key = handmade.place(path)
        self.s3.put_object(Bucket=bucket, Key=key, Body=body)

    def get(self, path: str) -> bytes:
        bucket, key = handmade.place(path)
        return self.s3.get_object(Bucket=bucket, Key=key)["Body"].read()

    def etags(self, folder: str) -> dict[str, str]:
        bucket, prefix = handmade.place(folder + "/")
        return {it["Key"].removeprefix(prefix): it["ETag"] for it in self.s3.list_objects_v2(Bucket=bucket, Prefix=prefix)["Contents"]}

    def run(self, *arguments: Any, status: int = 0) -> Any:
        done = nilas("--json", "lake", *arguments, env=environment(self.origin), status=status)
        return done.stderr if status else json.loads(done.stdout)

    def copied(self) -> dict[str, Any]:
        return {it["name"]: it for it in json.loads(self.get(f"{self.copy}/_nilas/catalog.json"))["tables"]}

    def rows(self, name: str) -> list[Any]:
        return sorted(table_reader.duckdb(self.origin, self.copied()[name]["metadata"]))

    def checked(self, path: str, size: int | None = None) -> bytes:
        """The content of a file that must be in the copy."""
        assert path.startswith(self.copy + "/")
        body = self.get(path)
        assert size in (None, len(body)), path
        return gzip.decompress(body) if ".gz." in path else body

    def check(self, name: str) -> Any:
        """Follows every path of a copied table, and compares every recorded size."""
        text = self.checked(self.copied()[name]["metadata"])
        assert hashlib.sha256(text).hexdigest()[:32] == self.copied()[name]["digest"]
        metadata = json.loads(text)
        for each in [text, *(self.checked(it["metadata-file"]) for it in metadata["metadata-log"])]:
            assert each.count(b"://") == each.count(self.copy.encode())
        for it in metadata["statistics"]:
            assert self.checked(it["statistics-path"], it["file-size-in-bytes"])[-it["file-footer-size-in-bytes"] :].startswith(b"PFA1")
        for snapshot in metadata["snapshots"]:
            for manifest in records(self.checked(snapshot["manifest-list"])):
                for entry in records(self.checked(manifest["manifest_path"], manifest["manifest_length"])):
                    if entry["status"] != 2:
                        self.check_file(entry["data_file"])
        return metadata

    def check_file(self, file: Any) -> None:
        body = self.checked(file["file_path"], file["file_size_in_bytes"])
        if file["file_format"] == "PUFFIN":
            self.checked(file["referenced_data_file"])
            assert file["referenced_data_file"].encode() in body
        elif file.get("content") == handmade.POSITION_DELETES:
            rows = records(body) if file["file_format"] == "AVRO" else pyarrow.parquet.read_table(io.BytesIO(body)).to_pylist()
            paths = [row["file_path"] for row in rows]
            assert len(paths) == file["record_count"] and paths == sorted(paths) and all(map(self.checked, paths))


def records(body: bytes) -> list[Any]:
    return list(fastavro.reader(io.BytesIO(body)))
