"""Manifests and table metadata as different writers leave them, and the repair of what `28b3ed13` wrote."""

import copy
import dataclasses
import datetime
import decimal
import io
import json
import os
import pathlib
import uuid

import fastavro
import pyarrow
import pytest
from pyiceberg.expressions import EqualTo
from pyiceberg.manifest import DataFileContent
from pyiceberg.schema import Schema
from pyiceberg.types import LongType, NestedField, StringType, StructType, UUIDType

from lakehouse import handmade, manifest, oracle, raw_commits
from lakehouse.query import CatalogRelay, QueryFailed, QueryProcess
from lakehouse.query_files import EXPIRE_AT_ONCE, WrittenTable
from lakehouse.query_tables import NO_CACHE, TableCatalog, values
from lakehouse.seaweed import OBJECT_BUCKET


@pytest.fixture(scope="module")
def catalog(origin):
    with TableCatalog(origin) as scripted:
        yield scripted


@pytest.fixture(scope="module")
def reader(query, catalog):
    with query.start(catalogs=[catalog.item()]) as process:
        yield process


def publish(catalog, table, change=lambda metadata: None):
    """Lists a handmade table under a new name, with its metadata changed."""
    name, metadata = f"t{uuid.uuid4().hex}", copy.deepcopy(table.metadata)
    change(metadata)
    catalog.put_table("db", name, table.metadata_location, metadata)
    return name


def partitioned(origin, version=2):
    """Has the rows 1 and 3 of the kind `a`, and 4 of the kind `b`. In version 1, row 2 is not deleted."""
    table = handmade.Table(origin, f"s3://{OBJECT_BUCKET}/{uuid.uuid4()}", version, is_partitioned=True)
    first = table.data("a.parquet", [(1, "a"), (2, "a"), (3, "a")], partition="a")
    table.commit([first, table.data("b.parquet", [(4, "b")], partition="b")])
    if version > 1:
        table.commit([table.equality_deletes("deletes.parquet", [2], partition="a")])
    return table


def rewrite_manifests(monkeypatch, change):
    """`change(schema, entries, header)` edits each handmade manifest before it is encoded."""
    encode = manifest._avro

    def changed(schema, records, header):
        if schema["name"] == "manifest_entry":
            change(schema, records, header)
        return encode(schema, records, header)

    monkeypatch.setattr(manifest, "_avro", changed)


def partition_record(schema):
    [file] = [field["type"] for field in schema["fields"] if field["name"] == "data_file"]
    return next(field["type"] for field in file["fields"] if field["name"] == "partition")


def with_partition_field(replacement, value=lambda kind: kind):
    def change(schema, entries, _):
        partition_record(schema)["fields"] = [replacement]
        for entry in entries:
            entry["data_file"]["partition"] = {replacement["name"]: value(entry["data_file"]["partition"]["kind"])}

    return change


READABLE_MANIFESTS = {
    "no header": lambda _, __, header: header.clear(),
    "no version": lambda _, __, header: header.pop("format-version"),
    "another schema": lambda _, __, header: header.update(schema='{"type": "record"}'),
    "another spec": lambda _, __, header: header.update({"partition-spec": "[]", "partition-spec-id": "7"}),
    "another name": with_partition_field(manifest.optional("earlier_name", 1000, "string")),
    "another ID": with_partition_field(manifest.optional("kind", 1001, "string")),
    "no ID": with_partition_field({"name": "kind", "type": "string"}),
}


@pytest.mark.parametrize("case", READABLE_MANIFESTS)
def test_a_manifest_is_read_by_the_tables_own_spec(reader, catalog, origin, monkeypatch, case):
    rewrite_manifests(monkeypatch, READABLE_MANIFESTS[case])
    name = publish(catalog, partitioned(origin))
    assert values(reader, name) == [1, 3, 4]
    assert values(reader, f"{name} WHERE kind = 'a'") == [1, 3]


@pytest.mark.parametrize(
    ("change", "message"),
    [
        (with_partition_field(manifest.optional("other", 1001, "string")), "lacks the partition field"),
        (with_partition_field(manifest.optional("kind", 1000, "long"), len), "is not a string"),
    ],
)
def test_a_partition_value_that_cannot_be_found_is_an_error(reader, catalog, origin, monkeypatch, change, message):
    rewrite_manifests(monkeypatch, change)
    with pytest.raises(QueryFailed, match=message):
        values(reader, publish(catalog, partitioned(origin)) + " WHERE kind = 'a'")


@pytest.mark.parametrize("size", [lambda _: 0, lambda _: 5, lambda size: size - 1, lambda size: size + 10, lambda _: 1 << 30])
def test_a_wrong_file_size_loses_no_row(reader, catalog, origin, size):
    table = handmade.Table(origin, f"s3://{OBJECT_BUCKET}/{uuid.uuid4()}")
    body = handmade.parquet([(n, "k") for n in range(100)], row_group_size=10)
    file = handmade.File(table.put(f"{table.location}/data/a.parquet", body), size(len(body)), 100)
    # A large neighbour makes the scan split files by their sizes.
    table.commit([file, dataclasses.replace(table.data("b.parquet", [(100, "k")]), size_bytes=1 << 28)])
    assert values(reader, publish(catalog, table)) == list(range(101))


def add_default(metadata):
    metadata["schemas"][0]["fields"].append({"id": 3, "name": "x", "required": False, "type": "int", "initial-default": 7})


def drop_partition_column(metadata):
    """The default spec keeps a void field on a column that is gone."""
    void = {"name": "gone", "transform": "void", "source-id": 9, "field-id": 1001}
    metadata["partition-specs"].append({"spec-id": 1, "fields": [*metadata["partition-specs"][0]["fields"], void]})
    metadata["default-spec-id"] = 1


UNUSUAL_METADATA = {
    "default": add_default,
    "void field without a column": drop_partition_column,
    "unknown transform": lambda metadata: metadata["partition-specs"][0]["fields"][0].update(transform="zorder"),
    "clocks that differ": lambda metadata: metadata.update({"last-updated-ms": 1}),
    "number as a property": lambda metadata: metadata["properties"].update(n=1),
    "snapshot without a summary": lambda metadata: metadata["snapshots"][0].pop("summary"),
}


@pytest.mark.parametrize("case", UNUSUAL_METADATA)
def test_metadata_that_other_engines_accept_is_read(reader, catalog, origin, case):
    for version, expected in [(1, [1, 2, 3]), (2, [1, 3])]:
        name = publish(catalog, partitioned(origin, version), UNUSUAL_METADATA[case])
        assert values(reader, f"{name} WHERE kind = 'a'") == expected
        assert reader.request("GET", f"/v1/tables/db.{name}/snapshot").json()["format_version"] == version


def test_a_table_of_version_2_with_a_default_stays_version_2(query):
    def with_default(request, forward):
        """SeaweedFS refuses such a default, which other catalogs store."""
        status, headers, body = forward()
        if status == 200 and "/tables/" in request.path:
            document = json.loads(body)
            document["metadata"]["schemas"][-1]["fields"][1] |= {"initial-default": 7, "write-default": 8}
            body = json.dumps(document).encode()
        return status, headers, body

    table = WrittenTable(query, "AS SELECT 1 AS id")
    table.load().update_schema().add_column("n", LongType()).commit()
    with CatalogRelay(query.seaweed) as relay, query.start(catalog_url=relay.url) as process:
        relay.intercept = with_default
        process.sql(f"INSERT INTO {table} (id) VALUES (2), (3)")
        process.sql(f"DELETE FROM {table} WHERE id = 2")
        assert process.sql(f"SELECT id, n FROM {table} ORDER BY id") == [[1, 7], [3, 8]]
    assert table.ids() == [1, 3] and table.load().format_version == 2
    assert {file.file_format.name for file in table.files()} == {"PARQUET"}


def events(query, column):
    """PyIceberg's table, partitioned by `column`, with the rows 1 and 2 in the partition `a`, and 3 and 4 in `b`."""
    table = WrittenTable(query, None)
    rows = pyarrow.table({"id": [1, 2, 3, 4], column: ["a", "a", "b", "b"]})
    properties = {"write.data.path": f"s3://{OBJECT_BUCKET}/{table}"}
    created = query.catalog.create_table(table.name, rows.schema, properties=properties)
    created.update_spec().add_identity(column).commit()
    created.append(rows)
    return table


def ids(process, table, condition):
    return [row[0] for row in process.sql(f"SELECT id FROM {table} WHERE {condition} ORDER BY id", headers=NO_CACHE)]


@pytest.mark.parametrize("column", ["event-type", "Order Date", "größe", "1st"])
def test_a_partition_with_an_escaped_name_keeps_its_values(query, column):
    table = events(query, column)
    assert ids(query, table, f"\"{column}\" = 'b'") == [3, 4]
    query.sql(f"DELETE FROM {table} WHERE id = 3")
    for statement in [f"INSERT INTO {table} VALUES (5, 'b')", f"OPTIMIZE TABLE {table}"]:
        query.sql(statement)
        assert {file.partition[0] for file in table.files()} == {"a", "b"}
        assert table.ids(row_filter=EqualTo(column, "b")) == ids(query, table, f"\"{column}\" = 'b'") == [4, 5]


def test_a_partition_on_a_struct_member_is_read(query):
    table = WrittenTable(query, None)
    schema = Schema(NestedField(1, "id", LongType()), NestedField(2, "s", StructType(NestedField(3, "kind", StringType()))))
    created = query.catalog.create_table(table.name, schema)
    created.update_spec().add_identity("s.kind").commit()
    raw_commits.commit(created, raw_commits.data(created, [{"id": 1, "s": {"kind": "a"}}], ["a"]))
    assert ids(query, table, "s.kind = 'a'") == [1]


def test_two_time_transforms_of_one_column_are_read_and_written(query):
    table = WrittenTable(query, "(id BIGINT, ts TIMESTAMP) PARTITIONED BY (day(ts))")
    loaded = table.load()
    hour = {"name": "ts_hour", "transform": "hour", "source-id": 2, "field-id": 1001}
    spec = {"spec-id": 1, "fields": [*json.loads(loaded.spec().model_dump_json())["fields"], hour]}
    updates = [{"action": "add-spec", "spec": spec}, {"action": "set-default-spec", "spec-id": -1}]
    path = f"{query.catalog.url('namespaces')}/{table.name.replace('.', '/tables/')}"
    query.catalog._session.post(path, json={"requirements": [], "updates": updates}).raise_for_status()
    query.sql(f"INSERT INTO {table} VALUES (1, '2024-01-01 10:00:00'), (2, '2024-01-01 11:00:00')")
    assert len(table.files()) == 2 and ids(query, table, "ts >= '2024-01-01 10:30:00'") == [2]
    assert table.ids(row_filter=EqualTo("ts", datetime.datetime.fromisoformat("2024-01-01T10:00"))) == [1]


TWO_DECIMALS = "(id BIGINT, a DECIMAL(9, 2), b DECIMAL(9, 2)) PARTITIONED BY (a, b)"


def partitions_by_avro(table):
    """The partition tuples as a strict Avro reader sees them."""
    loaded = table.load()
    bodies = [loaded.io.new_input(each.manifest_path).open().read() for each in loaded.current_snapshot().manifests(loaded.io)]
    return [entry["data_file"]["partition"] for body in bodies for entry in fastavro.reader(io.BytesIO(body))]


def test_two_partition_fields_of_one_decimal_type_give_valid_avro(query):
    table = WrittenTable(query, TWO_DECIMALS)
    query.sql(f"INSERT INTO {table} VALUES (1, 1.50, -2.25)")
    assert partitions_by_avro(table) == [{"a": decimal.Decimal("1.50"), "b": decimal.Decimal("-2.25")}]
    assert query.duckdb().execute(f"SELECT id FROM lake.{table} WHERE b < 0").fetchall() == [(1,)]


def test_a_uuid_partition_is_written_and_read(query):
    table, keys = WrittenTable(query, None), [uuid.UUID(int=1), uuid.UUID(int=1 << 127)]
    created = query.catalog.create_table(table.name, Schema(NestedField(1, "id", LongType()), NestedField(2, "key", UUIDType())))
    created.update_spec().add_identity("key").commit()
    query.sql(f"INSERT INTO {table} VALUES (0, '{keys[0]}'), (1, '{keys[1]}')")
    for number, key in enumerate(keys):
        assert ids(query, table, f"key = X'{key.hex}'") == [number]
        assert query.duckdb().execute(f"SELECT id FROM lake.{table} WHERE key = '{key}'").fetchall() == [(number,)]


def assert_repaired(query, table, column):
    """Nilas reads the rows 1, 2 and 4 at once, and other engines do after `OPTIMIZE`."""
    assert ids(query, table, f"\"{column}\" = 'a'") == [1, 2] and ids(query, table, f"\"{column}\" = 'b'") == [4]
    assert None in {file.partition[0] for file in table.files()}
    query.sql(f"OPTIMIZE TABLE {table}")
    assert {file.partition[0] for file in table.files()} == {"a", "b"}
    assert table.ids(row_filter=EqualTo(column, "a")) == [1, 2] and table.ids(row_filter=EqualTo(column, "b")) == [4]
    assert query.sql(f"OPTIMIZE TABLE {table}") == [[0, None]]


def test_optimize_repairs_partition_values_that_were_written_as_null(query):
    table = WrittenTable(query, '(id BIGINT, "event-type" VARCHAR) PARTITIONED BY ("event-type")')
    loaded = table.load()
    first = raw_commits.data(loaded, [{"id": 1, "event-type": "a"}, {"id": 2, "event-type": "a"}], [None])
    second = raw_commits.data(loaded, [{"id": 3, "event-type": "b"}, {"id": 4, "event-type": "b"}], ["b"])
    raw_commits.commit(loaded, first, second)
    positions = raw_commits.arrow(raw_commits.POSITIONS, [{"file_path": second.file_path, "pos": 0}])
    bounds = {raw_commits.POSITIONS.fields[0].field_id: second.file_path.encode()}
    entry = {"content": DataFileContent.POSITION_DELETES, "lower_bounds": bounds, "upper_bounds": bounds}
    raw_commits.commit(loaded, raw_commits.parquet_file(loaded, positions, [None], entry))
    assert_repaired(query, table, "event-type")


def test_a_rollback_repairs_a_table_whose_last_commit_lost_its_files(query):
    table = WrittenTable(query, "AS SELECT 1 AS id")
    parent, before = table.load().current_snapshot().snapshot_id, table.stored()
    query.sql(f"INSERT INTO {table} VALUES (2)")
    for location in table.stored() - before:
        bucket, key = handmade.place(location)
        table.s3.delete_object(Bucket=bucket, Key=key)
    query.sql(f"ALTER TABLE {table} ROLLBACK TO VERSION {parent}")
    query.sql(f"INSERT INTO {table} VALUES (2)")
    query.sql(f"ALTER TABLE {table} SET TBLPROPERTIES ({EXPIRE_AT_ONCE})")
    query.sql(f"VACUUM {table}")
    assert table.ids() == [1, 2] and len(table.load().snapshots()) == 1


@pytest.mark.long
def test_optimize_repairs_the_tables_that_the_released_program_damages(query, tmp_path):
    program = pathlib.Path(os.environ.get("NILAS_RELEASED_BINARIES", "."), "nilas-query")
    if not program.exists():
        pytest.skip("set NILAS_RELEASED_BINARIES to a folder with the nilas-query of 28b3ed13")
    deleted, optimized, decimals = events(query, "event-type"), events(query, "Order Date"), WrittenTable(query, TWO_DECIMALS)
    # No file is small, so the one without deletes stays, in a new manifest.
    optimized.load().transaction().set_properties({"write.target-file-size-bytes": "100"}).commit_transaction()
    with QueryProcess(query.seaweed, tmp_path, node=query.node, program=program) as released:
        for table in (deleted, optimized):
            released.sql(f"DELETE FROM {table} WHERE id = 3")
        released.sql(f"OPTIMIZE TABLE {optimized}")
        released.sql(f"INSERT INTO {decimals} VALUES (1, 1.50, -2.25)")
        assert_repaired(query, deleted, "event-type")
        assert_repaired(query, optimized, "Order Date")
        with pytest.raises(fastavro.schema.SchemaParseException):
            partitions_by_avro(decimals)
        query.sql(f"OPTIMIZE TABLE {decimals}")
        assert len(partitions_by_avro(decimals)) == 1
        # During an upgrade, the released program reads the new manifests.
        assert ids(released, optimized, "\"Order Date\" = 'b'") == [4]
        assert oracle.typed_rows(released, f"SELECT id FROM {decimals} WHERE b < 0") == [(1,)]
