"""Tables that `nilas-query` writes, as PyIceberg and the origin see them."""

import functools
from typing import Any

from .query import QueryProcess

EXPIRE_AT_ONCE = "'history.expire.max-snapshot-age-ms' = 0"


class WrittenTable:
    """Creates a table in a new namespace. `definition` follows the name in `CREATE TABLE`."""

    def __init__(self, query: QueryProcess, definition: str | None) -> None:
        self.query, self.name = query, f"{query.namespace()}.t"
        if definition:
            query.sql(f"CREATE TABLE {self} {definition}")

    def __str__(self) -> str:
        return self.name

    @functools.cached_property
    def s3(self) -> Any:
        return self.query.seaweed.endpoint.boto3()

    def load(self) -> Any:
        return self.query.catalog.load_table(self.name)

    def ids(self, **scan: Any) -> list[int]:
        """The sorted column `id`, read by PyIceberg."""
        return sorted(self.load().scan(selected_fields=("id",), **scan).to_arrow()["id"].to_pylist())

    def files(self) -> list[Any]:
        """The current snapshot's data files and delete files."""
        table = self.load()
        manifests = table.current_snapshot().manifests(table.io)
        return [entry.data_file for manifest in manifests for entry in manifest.fetch_manifest_entry(table.io)]

    def used(self) -> set[str]:
        """The locations of the files that any snapshot needs."""
        table, locations = self.load(), set()
        for snapshot in table.snapshots():
            locations.add(snapshot.manifest_list)
            for manifest in snapshot.manifests(table.io):
                if manifest.manifest_path not in locations:
                    locations.add(manifest.manifest_path)
                    locations.update(entry.data_file.file_path for entry in manifest.fetch_manifest_entry(table.io))
        return locations

    def stored(self, location: str | None = None) -> set[str]:
        """The locations of the Parquet and Avro files under `location`, by default the table's."""
        bucket, prefix = (location or self.load().location()).removeprefix("s3://").split("/", 1)
        pages = self.s3.get_paginator("list_objects_v2").paginate(Bucket=bucket, Prefix=f"{prefix}/")
        keys = (each["Key"] for page in pages for each in page.get("Contents", []))
        return {f"s3://{bucket}/{key}" for key in keys if key.endswith((".parquet", ".avro"))}
