"""SQL reads of tables whose schema has changed, of imported files, of earlier versions and of metadata tables."""

import datetime
import decimal
import uuid

import pyarrow
import pytest
from pyiceberg.table.name_mapping import create_mapping_from_schema
from pyiceberg.types import DecimalType, DoubleType, LongType, StringType

from lakehouse import raw_commits as raw
from lakehouse.query import QueryFailed
from lakehouse.query_tables import NO_CACHE
from test_query_deletes import create, numbers

PAIR = pyarrow.struct({"a": pyarrow.int32(), "b": pyarrow.string()})


def append(table, *rows, **options):
    table.append(pyarrow.Table.from_pylist(rows, table.schema().as_arrow()), **options)
    return table.current_snapshot().snapshot_id


def test_columns_keep_their_values_when_renamed_promoted_or_dropped_and_added_again(query):
    columns = {"a": pyarrow.string(), "b": pyarrow.string(), "again": pyarrow.int64()}
    name, table = create(query, n=pyarrow.int32(), **columns, real=pyarrow.float32(), price=pyarrow.decimal128(5, 2))
    first = append(table, {"n": 1, "a": "a1", "b": "b1", "again": 7, "real": 0.5, "price": decimal.Decimal("1.25")})
    table.update_schema().rename_column("a", "swap").delete_column("again").commit()
    table.update_schema().rename_column("b", "a").add_column("again", LongType()).commit()
    with table.update_schema() as update:
        update.rename_column("swap", "b").update_column("n", LongType()).update_column("real", DoubleType())
        update.update_column("price", DecimalType(20, 2))
    append(table, {"n": 1 << 40, "a": "a2", "b": "b2", "again": 7, "real": 0.1, "price": decimal.Decimal(10**10)})

    old, new = [1, "a1", "b1", 0.5, "1.25", None], [1 << 40, "b2", "a2", 0.1, "10000000000.00", 7]
    assert query.sql(f"SELECT * FROM {name} ORDER BY n") == [old, new]
    for condition in ["a = 'b1'", "again IS NULL", "n < 5000000000", "price = 1.25", '"real" > 0.25']:
        assert numbers(query, name, f"WHERE {condition}") == [1], condition
    assert numbers(query, name, "WHERE again = 7") == [1 << 40]
    assert query.sql(f"SELECT * FROM {name} VERSION AS OF {first} WHERE a = 'a1'") == [[1, "a1", "b1", 7, 0.5, "1.25"]]


def test_fields_are_matched_by_id_inside_structs_lists_and_maps(query):
    nested = {"s": pyarrow.struct({"inner": PAIR}), "l": pyarrow.list_(PAIR), "m": pyarrow.map_(pyarrow.string(), PAIR)}
    name, table = create(query, n=pyarrow.int64(), **nested)

    def row(n, pair):
        return {"n": n, "s": {"inner": pair}, "l": [pair, None], "m": {"k": pair}}

    # PyIceberg's own writer would turn the null list and map into empty ones.
    raw.commit(table, raw.data(table, [row(1, {"a": 1, "b": "old"}), {"n": 2}, row(3, None)]))
    parents = [("s", "inner"), ("l", "element"), ("m", "value")]
    with table.update_schema() as update:
        for parent in parents:
            update.update_column((*parent, "a"), LongType()).delete_column((*parent, "b"))
    with table.update_schema() as update:
        for parent in parents:
            update.rename_column((*parent, "a"), "c").add_column((*parent, "b"), StringType())
    with table.update_schema() as update:
        for parent in parents:
            update.add_column((*parent, "a"), StringType()).move_first((*parent, "b"))
    new = row(4, {"b": "new", "c": 1 << 40, "a": "added"})
    append(table, new)

    expected = [row(1, {"b": None, "c": 1, "a": None}), {"n": 2, "s": None, "l": None, "m": None}, row(3, None), new]
    assert query.sql(f"SELECT * FROM {name} ORDER BY n") == [list(each.values()) for each in expected]
    assert numbers(query, name, "WHERE s['inner']['c'] = 1") == [1]
    assert numbers(query, name, "WHERE s['inner']['b'] IS NULL") == [1, 2, 3]
    assert query.sql(f"SELECT l[1]['c'] FROM {name} ORDER BY n") == [[1], [None], [None], [1 << 40]]


def test_imported_files_are_read_by_name_mapping_with_their_partition_values(query):
    name, table = create(query, n=pyarrow.int64(), at=pyarrow.timestamp("us"), l=pyarrow.list_(PAIR), part=pyarrow.date32())
    table.update_spec().add_identity("part").commit()
    # As Hive writes it: no field IDs, no partition column, narrow integers and INT96 timestamps.
    far = datetime.datetime(9999, 12, 31)
    columns = {"l": pyarrow.array([[{"a": 1, "b": "x"}]], pyarrow.list_(PAIR)), "at": [far], "n": pyarrow.array([1], "int16")}
    files = [raw.parquet_file(table, pyarrow.table(columns), [day], use_deprecated_int96_timestamps=True) for day in (1, None)]
    # The partition value also takes precedence over a column that only has the same name.
    files.append(raw.parquet_file(table, pyarrow.table({**columns, "part": [far.date()]}), [2]))
    raw.commit(table, *files)
    mapping = create_mapping_from_schema(table.schema()).model_dump_json()
    table.transaction().set_properties({"schema.name-mapping.default": mapping}).commit_transaction()
    table.update_schema().rename_column("n", "m").rename_column(("l", "element", "a"), "z").commit()
    rows = query.sql(f"SELECT m, \"at\"::date, l, part FROM {name} ORDER BY part", headers=NO_CACHE)
    assert rows == [[1, "9999-12-31", [{"z": 1, "b": "x"}], day] for day in ("1970-01-02", "1970-01-03", None)]
    assert query.sql(f"SELECT m FROM {name} WHERE part = DATE '1970-01-02' AND m = 1") == [[1]]


def test_a_file_that_contradicts_its_table_is_refused(query):
    name, table = create(query, n=pyarrow.int64())
    text = pyarrow.schema([pyarrow.field("n", pyarrow.string(), metadata={"PARQUET:field_id": "1"})])
    first = raw.commit(table, raw.parquet_file(table, pyarrow.table({"n": ["1"]}, text)))
    with pytest.raises(QueryFailed, match="type promotion"):
        numbers(query, name, f"VERSION AS OF {first}")
    name, table = create(query, n=pyarrow.int64())
    raw.commit(table, raw.parquet_file(table, raw.arrow(table.schema(), [{"n": 1}]), (), {"record_count": 2}))
    with pytest.raises(QueryFailed, match="it has 1 rows, but its manifest says 2"):
        numbers(query, name)


def test_every_primitive_type_is_read(query):
    moment = datetime.datetime(1969, 12, 31, 23, 59, 59, 5)
    columns = {
        "flag": (pyarrow.bool_(), True, "true"),
        "wide": (pyarrow.decimal128(38, 10), decimal.Decimal("-1.5"), "-1.5"),
        "day": (pyarrow.date32(), moment.date(), "DATE '1969-12-31'"),
        "clock": (pyarrow.time64("us"), moment.time(), "TIME '23:59:59.000005'"),
        "naive": (pyarrow.timestamp("us"), moment, "TIMESTAMP '1969-12-31 23:59:59.000005'"),
        "zoned": (pyarrow.timestamp("us", "UTC"), moment, "TIMESTAMPTZ '1970-01-01 00:59:59.000005+01:00'"),
        "bytes": (pyarrow.binary(), b"\xff\x00", "X'ff00'"),
        "fixed": (pyarrow.binary(2), b"\xff\x00", "X'ff00'"),
        "id": (pyarrow.uuid(), uuid.UUID(int=1 << 127).bytes, f"X'80{'00' * 15}'"),
    }
    name, table = create(query, n=pyarrow.int64(), **{column: kind for column, (kind, _, _) in columns.items()})
    append(table, {"n": 1, **{column: value for column, (_, value, _) in columns.items()}}, {"n": 2})
    condition = " AND ".join(f'"{column}" = {literal}' for column, (_, _, literal) in columns.items())
    assert numbers(query, name, f"WHERE {condition}") == [1]
    assert query.sql(f"SELECT * FROM {name} WHERE n = 2") == [[2] + [None] * len(columns)]


def test_earlier_versions_are_read_by_id_time_tag_and_branch_and_listed_in_metadata_tables(query):
    namespace = query.namespace()
    name = f"{namespace}.t"
    table = query.catalog.create_table(name, pyarrow.schema({"n": pyarrow.int64()}), properties={"format-version": "1"})
    assert query.sql(f"SELECT count(*) FROM {name}") == query.sql(f'SELECT count(*) FROM {namespace}."t$files"') == [[0]]
    first = append(table, {"n": 1})
    table.transaction().upgrade_table_version(2).commit_transaction()
    table.manage_snapshots().create_tag(first, "tag").create_branch(first, "branch").commit()
    append(table, {"n": 5}, branch="branch")
    table.update_schema().add_column("part", StringType()).commit()
    table.update_spec().add_identity("part").commit()
    second = append(table, {"n": 2, "part": "a/b %"})

    assert numbers(query, name) == [1, 2]
    assert query.sql(f'SELECT * FROM {namespace}."t@tag"') == [[1]]
    assert query.sql(f'SELECT * FROM {namespace}."t@branch" ORDER BY n') == [[1, None], [5, None]]

    def as_of(snapshot, milliseconds):
        [logged] = [entry.timestamp_ms for entry in table.history() if entry.snapshot_id == snapshot][:1]
        moment = datetime.datetime(1970, 1, 1) + datetime.timedelta(milliseconds=logged + milliseconds)
        return f"TIMESTAMP AS OF '{moment}'"

    assert numbers(query, name, as_of(second, -1)) == [1]
    assert numbers(query, name, as_of(second, 0)) == [1, 2]
    for missing in [f"{name} {as_of(first, -1)}", f"{name} VERSION AS OF 1", f'{namespace}."t@no"']:
        with pytest.raises(QueryFailed) as failure:
            query.sql(f"SELECT * FROM {missing}")
        assert failure.value.status == 404

    columns = "snapshot_id::varchar, parent_id::varchar, operation, summary['added-records']"
    snapshots = query.sql(f'SELECT {columns} FROM {namespace}."t$snapshots" ORDER BY committed_at')
    assert snapshots[::2] == [[str(first), None, "append", "1"], [str(second), str(first), "append", "1"]]
    files = query.sql(f'SELECT content, file_path, spec_id, "partition", record_count FROM {namespace}."t$files" ORDER BY 3')
    paths = {task.file.spec_id: task.file.file_path for task in table.scan().plan_files()}
    assert files == [[0, paths[0], 0, {}, 1], [0, paths[1], 1, {"part": "a/b %"}, 1]]
