"""The files that the query process writes, as PyIceberg and DuckDB read them: types, partitions, bounds and sizes."""

import datetime
import io
import math
import uuid
from decimal import Decimal

import pyarrow
import pyarrow.parquet
import pytest
from pyiceberg.conversions import from_bytes
from pyiceberg.schema import Schema
from pyiceberg.table.update import AddSchemaUpdate, SetCurrentSchemaUpdate
from pyiceberg.transforms import IdentityTransform
from pyiceberg.types import ListType, LongType, MapType, NestedField, StringType, StructType

from lakehouse.client import until
from lakehouse.query import QueryFailed
from lakehouse.query_files import WrittenTable

UUID = uuid.UUID("f79c3e09-677c-4bbd-a479-3f349cb785e7")
# In the last second of a day before 1970, where rounding towards zero gives the wrong day.
EARLY = datetime.datetime.fromisoformat("1969-12-30 23:59:59.5")
# Each column's type, a value in SQL, and the same in Python.
COLUMNS = {
    "flag": ("BOOLEAN", "true", True),
    "small": ("INT", "-7", -7),
    "large": ("BIGINT", "9007199254740993", 9007199254740993),
    "single": ("REAL", "1.5", 1.5),
    # PyIceberg reads a double in a manifest with single precision.
    "wide": ("DOUBLE", "0.25", 0.25),
    "cents": ("DECIMAL(9, 2)", "-12.34", Decimal("-12.34")),
    "exact": ("DECIMAL(30, 2)", "-1234567890123456789012.34", Decimal("-1234567890123456789012.34")),
    "born": ("DATE", "'1969-12-31'", datetime.date(1969, 12, 31)),
    "clock": ("TIME", "'01:02:03'", datetime.time(1, 2, 3)),
    "naive": ("TIMESTAMP", f"'{EARLY}'", EARLY),
    "zoned": ("TIMESTAMPTZ", f"'{EARLY}Z'", EARLY.replace(tzinfo=datetime.UTC)),
    "odd name": ("TEXT", "'ü/../?%'", "ü/../?%"),
    "raw": ("BYTEA", "X'00ff01'", b"\x00\xff\x01"),
    "token": ("UUID", f"'{UUID}'", UUID),
}


@pytest.fixture(scope="module")
def duckdb(query):
    return query.duckdb()


def upload(query, table, rows):
    body = io.BytesIO()
    pyarrow.parquet.write_table(rows, body)
    return query.request("POST", f"/v1/ingest/{table}?format=parquet", body.getvalue()).checked().json()


def series(count):
    return f"FROM generate_series(1, {count}) AS numbers(n)"


@pytest.mark.parametrize(
    "partitioning",
    [
        ", ".join(f'"{name}"' for name in COLUMNS if name != "token"),
        'day(naive), hour(zoned), month(born), truncate(10, small), truncate(2, "odd name"), truncate(2, raw), truncate(50, cents)',
        'year(naive), day(born), bucket(9, large), bucket(9, exact), bucket(9, "odd name"), bucket(9, token), bucket(9, zoned)',
    ],
    ids=["identity", "ordered", "buckets"],
)
def test_values_partitions_and_bounds_of_every_type_agree_with_pyiceberg(query, duckdb, partitioning):
    columns = ", ".join(f'"{name}" {column[0]}' for name, column in COLUMNS.items())
    table = WrittenTable(query, f"(id INT, {columns}) PARTITIONED BY ({partitioning})")
    values = ", ".join(column[1] for column in COLUMNS.values())
    query.sql(f"INSERT INTO {table} VALUES (1, {values}), (2{', NULL' * len(COLUMNS)}), (3, {values})")
    query.sql(f"DELETE FROM {table} WHERE id = 3")
    loaded, expected = table.load(), {name: column[2] for name, column in COLUMNS.items()}
    rows = loaded.scan().to_arrow().sort_by("id").to_pylist()
    assert rows == [{"id": 1, **expected}, {"id": 2, **dict.fromkeys(COLUMNS)}]
    # DuckDB's own transforms are wrong for negative timestamps and decimals, so the filter avoids them.
    found = duckdb.sql(f"SELECT id, token, exact FROM lake.{table} WHERE small = -7 AND large = {expected['large']}").fetchall()
    assert found == [(1, UUID, expected["exact"])]

    [file] = [file for file in table.files() if file.content == 0 and file.record_count == 2]
    schema = loaded.schema()
    bounds = {field.field_id: from_bytes(field.field_type, file.lower_bounds[field.field_id]) for field in schema.fields}
    for index, field in enumerate(loaded.spec().fields):
        transform = field.transform.transform(schema.find_type(field.source_id))
        assert file.partition[index] == transform(bounds[field.source_id]), field
    assert [name for name in COLUMNS if file.upper_bounds[schema.find_field(name).field_id] is None] == []
    assert bounds[schema.find_field("cents").field_id] == expected["cents"]
    assert bounds[schema.find_field("exact").field_id] == expected["exact"]


@pytest.mark.parametrize("version", [1, 2, 3])
def test_appends_work_in_every_format_version_and_changes_from_version_2(query, duckdb, version):
    table = WrittenTable(query, f"(id INT) PARTITIONED BY (bucket(2, id)) WITH ('format-version' = {version})")
    query.sql(f"INSERT INTO {table} VALUES (1), (2), (3)")
    query.sql(f"ALTER TABLE {table} ADD COLUMN note TEXT")
    query.sql(f"INSERT INTO {table} VALUES (4, 'new')")
    metadata = table.load().metadata
    assert (metadata.format_version, table.ids()) == (version, [1, 2, 3, 4])
    assert metadata.current_snapshot().summary["total-records"] == "4"
    assert duckdb.sql(f"SELECT sum(id), max(note) FROM lake.{table}").fetchall() == [(10, "new")]
    if version == 3:
        assert [(each.first_row_id, each.added_rows) for each in metadata.snapshots] == [(0, 3), (3, 1)]
    for statement in [f"DELETE FROM {table}", f"OPTIMIZE TABLE {table}"] if version == 1 else []:
        with pytest.raises(QueryFailed, match=f"400 unsupported.*format version {version}"):
            query.sql(statement)


def test_nested_fields_are_matched_by_name_and_can_partition(query):
    place = StructType(NestedField(5, "city", StringType()), NestedField(6, "zip", LongType(), required=True))
    schema = Schema(
        NestedField(1, "id", LongType()),
        NestedField(2, "place", place),
        NestedField(3, "tags", ListType(7, LongType(), element_required=False)),
        NestedField(4, "sizes", MapType(8, StringType(), 9, LongType(), value_required=False)),
    )
    table = WrittenTable(query, None)
    with query.catalog.create_table(table.name, schema).update_spec() as update:
        update.add_field("place.city", IdentityTransform(), "city")
    rows = {"id": [1, 2], "place": [{"zip": 7, "city": "Oslo"}, None], "tags": [[1, None], None]}
    sizes = pyarrow.array([[("a", 1)], []], pyarrow.map_(pyarrow.string(), pyarrow.int8()))
    upload(query, table, pyarrow.table({"sizes": sizes, **rows}))
    assert table.load().scan().to_arrow().sort_by("id").to_pydict() == {**rows, "sizes": sizes.to_pylist()}
    assert {file.partition[0] for file in table.files()} == {"Oslo", None}
    for place, message in [({"city": "Rome"}, "place.zip.* NOT NULL"), ({"zip": 1.5}, "1.5.*place.zip"), ({"x": 1}, '"x"')]:
        with pytest.raises(QueryFailed, match=f"400.*{message}"):
            upload(query, table, pyarrow.table({"place": [place]}))


def test_bounds_cover_long_strings_in_every_row_group_and_leave_out_nan(query):
    properties = "'write.parquet.row-group-size-bytes' = 1, 'write.metadata.metrics.column.id' = 'counts'"
    table = WrittenTable(query, f"(id BIGINT, text TEXT, number DOUBLE) WITH ({properties})")
    texts = ["m"] * 1024 + ["a" * 500, "z" * 500]
    upload(query, table, pyarrow.table({"id": range(1026), "text": texts, "number": [1.0] * 1024 + [math.nan, -2.0]}))
    [file] = table.files()
    assert len(file.split_offsets) > 1
    assert file.lower_bounds[2].decode() <= min(texts) and max(texts) <= file.upper_bounds[2].decode()
    assert len(file.upper_bounds[2]) <= 64
    assert 1 not in file.lower_bounds
    assert file.nan_value_counts[3] == 1
    assert table.ids(row_filter="number < 0") == [1025]


def test_files_end_near_the_target_size_and_a_late_bad_value_removes_them(query):
    table = WrittenTable(query, "(id INT, noise DOUBLE) WITH ('write.target-file-size-bytes' = 40000)")
    with pytest.raises(QueryFailed, match="400.*2147483648"):
        upload(query, table, pyarrow.table({"id": [*range(20_000), 2**31], "noise": [n**0.5 for n in range(20_001)]}))
    until("abandoned files are deleted", lambda: not table.stored(), 30)
    query.sql(f"INSERT INTO {table} SELECT n, random() {series(20_000)}")
    sizes = sorted(file.file_size_in_bytes for file in table.files())
    assert 30_000 < sizes[1] <= sizes[-1] < 60_000
    assert table.ids() == list(range(1, 20_001))


def test_a_write_that_times_out_removes_its_files(query):
    table = WrittenTable(query, "(id BIGINT) WITH ('write.target-file-size-bytes' = 100000)")
    with query.start({"query.timeout": "1s"}) as hasty:
        with pytest.raises(QueryFailed, match="query.timeout"):
            hasty.sql(f"INSERT INTO {table} SELECT n {series(10**12)}")
        until("abandoned files are deleted", lambda: not table.stored(), 30)
    assert table.load().snapshots() == []


def test_an_absent_column_gets_its_write_default(query):
    note = NestedField(2, "note", StringType(), required=True, initial_default="old", write_default="new")
    table = WrittenTable(query, None)
    query.catalog.create_table(table.name, Schema(NestedField(1, "id", LongType())), properties={"format-version": "3"})
    loaded = table.load()
    schema = Schema(*loaded.schema().fields, note, schema_id=1)
    query.catalog.commit_table(loaded, (), (AddSchemaUpdate(schema=schema), SetCurrentSchemaUpdate(schema_id=-1)))
    upload(query, table, pyarrow.table({"id": [1]}))
    query.sql(f"INSERT INTO {table} (id) VALUES (2)")
    assert query.sql(f"SELECT id, note FROM {table} ORDER BY id") == [[1, "new"], [2, "new"]]


def test_a_failed_create_table_as_leaves_no_table(query):
    table = WrittenTable(query, None)
    with pytest.raises(QueryFailed, match="400"):
        query.sql(f"CREATE TABLE {table} AS SELECT 1 / (n - 2) AS id {series(3)}")
    assert not query.catalog.table_exists(table.name)
    query.sql(f"CREATE TABLE {table} AS SELECT n AS id {series(3)} WHERE false")
    assert table.ids() == []


@pytest.mark.parametrize(
    ("definition", "message"),
    [
        ("(id INT) WITH ('format-version' = 9)", "format-version"),
        ("(id INT) WITH ('commit.retry.num-retries' = 'many')", "commit.retry.num-retries"),
        ("(id INT) WITH ('write.parquet.compression-codec' = 'lzo')", "compression-codec"),
        ("(id INT) WITH ('encryption.key-id' = 'k')", "encryption"),
        ("(id INT) PARTITIONED BY (day(id))", "transform"),
        ("(_pos INT)", "reserved"),
    ],
)
def test_a_table_that_could_not_be_written_to_is_not_created(query, definition, message):
    with pytest.raises(QueryFailed, match=f"400.*{message}"):
        WrittenTable(query, definition)


@pytest.mark.parametrize(("rows", "partitions"), [(110_000, 40), pytest.param(600_000, 3000, marks=pytest.mark.long)])
def test_more_rows_than_fit_in_memory_give_one_file_for_each_partition(query, rows, partitions):
    table = WrittenTable(query, "(id BIGINT, part BIGINT, filler TEXT) PARTITIONED BY (part)")
    with query.start({"query.query_memory_bytes": 40 << 20}) as small:
        small.sql(f"INSERT INTO {table} SELECT n, n % {partitions}, repeat('x', 400) {series(rows)}")
    assert sorted(file.partition[0] for file in table.files()) == list(range(partitions))
    assert table.ids(row_filter="part = 7") == list(range(7, rows, partitions))


def test_columns_that_are_encoded_in_parallel_keep_their_rows(query):
    ids = range(5000)
    rows = {"tags": [[n] * (n % 3) for n in ids], "place": [{"x": n, "y": str(n)} if n % 7 else None for n in ids], "id": list(ids)}
    table = WrittenTable(query, None)
    query.catalog.create_table(table.name, pyarrow.table(rows).schema)
    upload(query, table, pyarrow.table(rows))
    assert table.load().scan().to_arrow().to_pydict() == rows


@pytest.mark.parametrize(("memory", "row_group"), [(48 << 20, 128 << 20), (1 << 30, 6 << 20)], ids=["waiting", "in-background"])
def test_a_file_of_several_row_groups_is_uploaded_in_parts(query, duckdb, memory, row_group):
    properties = f"'write.parquet.compression-codec' = 'uncompressed', 'write.parquet.row-group-size-bytes' = {row_group}"
    table = WrittenTable(query, f"(id BIGINT, filler TEXT) WITH ({properties})")
    with query.start({"query.query_memory_bytes": memory}) as process:
        process.sql(f"INSERT INTO {table} SELECT n, n || repeat('x', 1000) {series(16_000)}")
    [file] = table.files()
    assert file.file_size_in_bytes > 15 << 20 and len(file.split_offsets) > 1
    matching = duckdb.sql(f"SELECT count(DISTINCT id) FROM lake.{table} WHERE filler = id || repeat('x', 1000)")
    assert matching.fetchall() == [(16_000,)]
