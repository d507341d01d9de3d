"""Commits files that PyIceberg does not write by itself, such as delete files, to a table of format version 2."""

import io
import secrets
import uuid
from collections.abc import Collection, Mapping, Sequence
from typing import Any

import pyarrow
import pyarrow.parquet
from pyiceberg.io.pyarrow import schema_to_pyarrow
from pyiceberg.manifest import (
    DataFile,
    DataFileContent,
    FileFormat,
    ManifestContent,
    ManifestEntry,
    ManifestFile,
    ManifestWriterV2,
    write_manifest_list,
)
from pyiceberg.schema import Schema
from pyiceberg.table.snapshots import Operation, Snapshot, Summary
from pyiceberg.table.update import AddSnapshotUpdate, AssertRefSnapshotId, SetSnapshotRefUpdate
from pyiceberg.typedef import Record
from pyiceberg.types import LongType, NestedField, StringType

POSITIONS = Schema(
    NestedField(2147483546, "file_path", StringType(), required=True),
    NestedField(2147483545, "pos", LongType(), required=True),
)
Rows = Sequence[Mapping[str, Any]]


class _DeleteManifestWriter(ManifestWriterV2):
    def content(self) -> ManifestContent:
        return ManifestContent.DELETES

    @property
    def _meta(self) -> dict[str, str]:
        return {**super()._meta, "content": "deletes"}


def upload(table: Any, rows: Any, **options: Any) -> tuple[str, int]:
    """Writes an Arrow table as Parquet with PyArrow's `options`. Returns its location and size."""
    sink = io.BytesIO()
    pyarrow.parquet.write_table(rows, sink, **options)
    location = f"{table.location()}/data/{uuid.uuid4()}.parquet"
    with table.io.new_output(location).create() as output:
        output.write(sink.getvalue())
    return location, sink.tell()


def parquet_file(table: Any, rows: Any, partition: Sequence[Any] = (), entry: Any = None, **options: Any) -> Any:
    """A file of an Arrow table, without bounds. `entry` overrides fields of its manifest entry."""
    location, size = upload(table, rows, **options)
    fields = {
        "content": DataFileContent.DATA,
        "file_path": location,
        "file_format": FileFormat.PARQUET,
        "partition": Record(*partition),
        "record_count": len(rows),
        "file_size_in_bytes": size,
    }
    return DataFile.from_args(**{**fields, **(entry or {})})


def arrow(schema: Any, rows: Rows) -> Any:
    """The rows with the field IDs of an Iceberg schema."""
    return pyarrow.Table.from_pylist(rows, schema_to_pyarrow(schema))


def data(table: Any, rows: Rows, partition: Sequence[Any] = (), **options: Any) -> Any:
    return parquet_file(table, arrow(table.schema(), rows), partition, **options)


def position_deletes(table: Any, positions: Mapping[str, Sequence[int]], partition: Sequence[Any] = ()) -> Any:
    rows = [{"file_path": location, "pos": at} for location in sorted(positions) for at in sorted(positions[location])]
    return parquet_file(table, arrow(POSITIONS, rows), partition, {"content": DataFileContent.POSITION_DELETES})


def equality_deletes(table: Any, keys: Sequence[str], rows: Rows, partition: Sequence[Any] = ()) -> Any:
    ids = [table.schema().find_field(key).field_id for key in keys]
    entry = {"content": DataFileContent.EQUALITY_DELETES, "equality_ids": ids}
    return parquet_file(table, arrow(table.schema().select(*keys), rows), partition, entry)


def commit(
    table: Any,
    *files: Any,
    removed: Collection[str] = (),
    operation: Operation = Operation.OVERWRITE,
    spec_id: int | None = None,
    files_per_manifest: int | None = None,
    asserts_parent: bool = False,
) -> int:
    """Adds the files in one snapshot, and returns its ID. They belong to the current partition spec, or to `spec_id`.

    The same snapshot removes the files at the locations `removed`.
    """
    snapshot_id, parent = secrets.randbits(62), table.current_snapshot()
    spec = table.spec() if spec_id is None else table.specs()[spec_id]
    manifests: list[ManifestFile] = list(parent.manifests(table.io)) if parent else []
    if removed:
        manifests = [_without(table, it, removed, snapshot_id) for it in manifests if it.has_added_files() or it.has_existing_files()]
    for is_data, writer_type in [(True, ManifestWriterV2), (False, _DeleteManifestWriter)]:
        own = [file for file in files if (file.content == DataFileContent.DATA) == is_data]
        step = files_per_manifest or max(len(own), 1)
        for start in range(0, len(own), step):
            output = table.io.new_output(f"{table.location()}/metadata/{uuid.uuid4()}-m0.avro")
            with writer_type(spec, table.schema(), output, snapshot_id, "deflate") as writer:
                for file in own[start : start + step]:
                    writer.add(ManifestEntry.from_args(data_file=file))
            manifests.append(writer.to_manifest_file())
    parent_id, sequence = parent.snapshot_id if parent else None, table.metadata.next_sequence_number()
    location = f"{table.location()}/metadata/snap-{snapshot_id}-1-{uuid.uuid4()}.avro"
    with write_manifest_list(2, table.io.new_output(location), snapshot_id, parent_id, sequence, "deflate") as listing:
        listing.add_manifests(manifests)
    equality_files = sum(file.content == DataFileContent.EQUALITY_DELETES for file in files)
    counts = {"added-equality-delete-files": str(equality_files)} if equality_files else {}
    fields = {
        "snapshot-id": snapshot_id,
        "parent-snapshot-id": parent_id,
        "sequence-number": sequence,
        "manifest-list": location,
        "summary": Summary(operation, **counts),
        "schema-id": table.schema().schema_id,
    }
    reference = {"ref-name": "main", "type": "branch", "snapshot-id": snapshot_id}
    updates = (AddSnapshotUpdate(snapshot=Snapshot.model_validate(fields)), SetSnapshotRefUpdate.model_validate(reference))
    requirements = (AssertRefSnapshotId.model_validate({"ref": "main", "snapshot-id": parent_id}),) if asserts_parent else ()
    table.catalog.commit_table(table, requirements, updates)
    table.refresh()
    return snapshot_id


def _without(table: Any, manifest: ManifestFile, removed: Collection[str], snapshot_id: int) -> ManifestFile:
    """The manifest itself, or a copy in which the removed files are marked as deleted."""
    entries = manifest.fetch_manifest_entry(table.io)
    if not any(entry.data_file.file_path in removed for entry in entries):
        return manifest
    writer_type = ManifestWriterV2 if manifest.content == ManifestContent.DATA else _DeleteManifestWriter
    output = table.io.new_output(f"{table.location()}/metadata/{uuid.uuid4()}-m0.avro")
    with writer_type(table.specs()[manifest.partition_spec_id], table.schema(), output, snapshot_id, "deflate") as writer:
        for entry in entries:
            if entry.data_file.file_path in removed:
                writer.delete(entry)
            else:
                writer.existing(entry)
    return writer.to_manifest_file()
