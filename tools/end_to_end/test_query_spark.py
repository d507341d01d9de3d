"""`nilas-query` reads the tables that Spark writes as Spark reads them, now and at every earlier snapshot.

One Spark session writes all tables, and reads each of them after every step.
"""

import datetime
import decimal
import json
import math

import pytest

from lakehouse import oracle, spark
from lakehouse.query import QueryFailed
from lakehouse.seaweed import OBJECT_BUCKET

pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]

MERGE_ON_READ = ", ".join(f"'write.{kind}.mode' = 'merge-on-read'" for kind in ("delete", "update", "merge"))
# SeaweedFS refuses the names of Puffin files in a table bucket.
VERSION_3 = f"'format-version' = '3', 'write.data.path' = 's3://{OBJECT_BUCKET}/{{t}}'"
# Several row groups in a file, so that delete positions must be right after some are skipped.
SMALL_ROW_GROUPS = "'write.parquet.row-group-size-bytes' = '1000'"
COLUMNS = {
    "flag BOOLEAN": "id % 3 = 0",
    "small INT": "int(id % 7 - 3)",
    "single FLOAT": "float(id / 3)",
    "ratio DOUBLE": "if(id % 13 = 0, double('NaN'), id / 7)",
    "price DECIMAL(9, 2)": "CAST((id - 50) * 1.25 AS DECIMAL(9, 2))",
    "wide DECIMAL(38, 4)": "CAST((id - 50) * 1234567890123456.0001 AS DECIMAL(38, 4))",
    "word STRING": "concat('é', id % 2, ' a/b, longer than its bounds')",
    "raw BINARY": "unhex(hex(id))",
    "born DATE": "date_add(DATE '1969-12-30', int(id % 4))",
    "wall TIMESTAMP_NTZ": "CAST(timestamp_micros((id - 60) * 60000000 + 1) AS TIMESTAMP_NTZ)",
    "moment TIMESTAMP": "timestamp_micros((id - 48) * 600000000 + 1)",
    "tags ARRAY<BIGINT>": "array(id, NULL)",
    "point STRUCT<x: BIGINT, y: STRING>": "named_struct('x', id, 'y', 'y')",
    "counts MAP<STRING, BIGINT>": "map('k', id)",
}
# Every eleventh row has only its ID.
ROWS = "SELECT id, " + ", ".join(f"if(id % 11 = 0, NULL, {value}) AS {key.split()[0]}" for key, value in COLUMNS.items())
FILTERS = [
    "id IN (5, 14, 17, 342, 500)",
    "id > 390",
    "ratio > 50e0",
    "price BETWEEN -12.50 AND 0.00",
    "wide < -1.0",
    "word = 'é1 a/b, longer than its bounds'",
    "word IS NULL",
    "born = DATE '1969-12-31'",
    "moment < TIMESTAMP '1970-01-01 00:00:00'",
    "point.x = 9",
]
CHANGES = [
    "DELETE FROM {t} WHERE id % 7 = 0",
    "UPDATE {t} SET word = 'moved', price = -price WHERE id % 5 = 0",
    f"""MERGE INTO {{t}} t USING ({ROWS} FROM VALUES (1L), (10L), (500L) AS v(id)) s ON t.id = s.id
        WHEN MATCHED AND s.id = 1 THEN DELETE WHEN MATCHED THEN UPDATE SET word = 'again' WHEN NOT MATCHED THEN INSERT *""",
]
NESTED = "s STRUCT<a: INT, b: STRING, c: FLOAT>, l ARRAY<STRUCT<a: INT, b: STRING>>, m MAP<STRING, STRUCT<a: INT, b: STRING>>"
PAIR = "named_struct('a', int(id), 'b', string(id))"
EVOLUTION = [
    f"""INSERT INTO {{t}} SELECT int(id), 'old', id / 4, timestamp_seconds(id * 7200),
        named_struct('a', int(id), 'b', 'b', 'c', float(id / 3)), array({PAIR}, NULL), map('k', {PAIR}) FROM range(40)""",
    "DELETE FROM {t} WHERE id % 7 = 0",
    "ALTER TABLE {t} RENAME COLUMN s.a TO renamed",
    "ALTER TABLE {t} ALTER COLUMN s.c FIRST",
    "ALTER TABLE {t} ALTER COLUMN s.c TYPE DOUBLE",
    "ALTER TABLE {t} ALTER COLUMN id TYPE BIGINT",
    "ALTER TABLE {t} ALTER COLUMN price TYPE DECIMAL(20, 2)",
    "ALTER TABLE {t} DROP COLUMNS (note, s.b, l.element.b, m.value.b)",
    "ALTER TABLE {t} ADD COLUMNS (note STRING, s.a INT, s.b STRING, l.element.b STRING, m.value.b STRING)",
    "ALTER TABLE {t} ADD PARTITION FIELD days(moment)",
    "UPDATE {t} SET note = 'new', s.b = 'new', s.a = -1 WHERE id % 5 = 0",
    "ALTER TABLE {t} ALTER COLUMN l.element.a TYPE BIGINT",
    "ALTER TABLE {t} RENAME COLUMN m.value.a TO renamed",
    "ALTER TABLE {t} REPLACE PARTITION FIELD bucket(3, id) WITH truncate(20, id)",
    "INSERT INTO {t} SELECT id + 100, price, moment, s, l, m, note FROM {t} WHERE id < 12",
    "ALTER TABLE {t} DROP PARTITION FIELD days(moment)",
    "DELETE FROM {t} WHERE id IN (2, 10, 103)",
]
EVOLVED_FILTERS = ["id IN (5, 7, 38, 105)", "note IS NULL", "s.a = -1", "s.renamed < 4", "s.b IS NULL", "price > 9.25"]
EVOLVED_FILTERS += ["moment >= TIMESTAMP '1970-01-03 00:00:00'"]


def created(columns, properties, partitions):
    """SeaweedFS refuses a new table that Spark has partitioned by its first column."""
    fields = [f"ALTER TABLE {{t}} ADD PARTITION FIELD {field}" for field in partitions]
    return [f"CREATE TABLE {{t}} ({columns}) TBLPROPERTIES ({properties})", *fields]


def changed(properties, partitions, *later):
    create = created(f"id BIGINT, {', '.join(COLUMNS)}", properties, partitions)
    return [*create, f"INSERT INTO {{t}} {ROWS} FROM range(400)", *CHANGES, *later], FILTERS


def evolved(properties):
    columns = f"id INT, note STRING, price DECIMAL(9, 2), moment TIMESTAMP, {NESTED}"
    return [*created(columns, properties, ["bucket(3, id)"]), *EVOLUTION], EVOLVED_FILTERS


# The steps that write each table, and conditions to read it with afterwards.
TABLES = {
    "position_deletes": changed(
        f"{MERGE_ON_READ}, {SMALL_ROW_GROUPS}, 'write.delete.granularity' = 'partition'",
        ["word", "bucket(2, id)"],
        "CALL system.rewrite_manifests('{t}')",
    ),
    "deletion_vectors": changed(f"{MERGE_ON_READ}, {SMALL_ROW_GROUPS}, {VERSION_3}", ["days(moment)"]),
    "upgraded": changed(
        MERGE_ON_READ,
        [],
        f"ALTER TABLE {{t}} SET TBLPROPERTIES ({VERSION_3})",
        "DELETE FROM {t} WHERE id IN (2, 3)",
    ),
    "copy_on_write": changed("'format-version' = '1'", ["born"]),
    "evolved": evolved(MERGE_ON_READ),
    "evolved_in_version_1": evolved("'format-version' = '1'"),
}
# The formats of the delete files that each table ends with.
DELETE_FORMATS = {
    "position_deletes": ["PARQUET"],
    "deletion_vectors": ["PUFFIN"],
    "upgraded": ["PARQUET", "PUFFIN"],
    "evolved": ["PARQUET"],
}
BRANCHES = [
    f"CREATE TABLE {{t}} TBLPROPERTIES ({MERGE_ON_READ}) AS SELECT id, 'old' AS note FROM range(10)",
    "ALTER TABLE {t} CREATE TAG first",
    "ALTER TABLE {t} CREATE BRANCH audit",
    "ALTER TABLE {t} RENAME COLUMN note TO remark",
    "DELETE FROM {t}.branch_audit WHERE id = 3",
    "DELETE FROM {t} WHERE id = 4",
]
REFUSED = {"orc": "'write.format.default' = 'orc'", "avro": f"{MERGE_ON_READ}, 'write.delete.format.default' = 'avro'"}


def select(source):
    return f"SELECT * FROM {source} ORDER BY id"


@pytest.fixture(scope="module")
def namespace(query):
    return query.namespace()


@pytest.fixture(scope="module")
def results(query, seaweed, namespace):
    """What Spark has read, by table and then by step, condition or reference."""
    job = {}
    for name, (steps, conditions) in TABLES.items():
        table = f"{namespace}.{name}"
        for number, step in enumerate(steps):
            job[name, "write", number] = step.format(t=table)
            if not step.startswith(("ALTER", "CREATE")):
                job[name, "rows", number] = select(table)
                job[name, "snapshot", number] = f"SELECT snapshot_id FROM {table}.refs"
        for condition in ["true", *conditions]:
            # `coalesce` keeps Spark from skipping files, which loses the NaNs above a file's upper bound.
            job[name, "where", condition] = select(f"{table} WHERE coalesce({condition}, false)")
    job |= {("branches", "write", step): step.format(t=f"{namespace}.branches") for step in BRANCHES}
    for reference in ("first", "audit", "main"):
        job["branches", "rows", reference] = select(f"{namespace}.branches VERSION AS OF '{reference}'")
    for name, properties in REFUSED.items():
        job[name, "write", 0] = f"CREATE TABLE {namespace}.{name} TBLPROPERTIES ({properties}) AS SELECT id FROM range(9)"
        job[name, "write", 1] = f"DELETE FROM {namespace}.{name} WHERE id = 4"
    rows = spark.run(seaweed.catalog_url, spark.seaweed_properties(seaweed, query.node.endpoint), list(job.values()))
    return dict(zip(job, rows, strict=True))


def as_spark(value):
    """A value of Nilas's result, as `spark.run` returns it."""
    match value:
        case float() if math.isnan(value):
            return "NaN"
        case datetime.datetime():
            return str(value.replace(tzinfo=None))
        case datetime.date() | decimal.Decimal():
            return str(value)
        case bytes():
            return str(bytearray(value))
        case dict() | [tuple(), *_]:
            return {key: as_spark(item) for key, item in dict(value).items()}
        case list():
            return [as_spark(item) for item in value]
    return value


def assert_reads(query, source, expected):
    """Compares JSON text, so that names and the order of fields count."""
    rows = oracle.arrow_result(query, select(source)).to_pylist()
    assert expected, source
    assert [json.dumps(as_spark(row)) for row in rows] == [json.dumps(as_spark(row)) for row in expected], source


@pytest.mark.parametrize("name", TABLES)
def test_a_table_is_read_as_spark_reads_it(query, namespace, results, name):
    text = f'SELECT DISTINCT upper(file_format) FROM {namespace}."{name}$files" WHERE content = 1 ORDER BY 1'
    assert [each for [each] in query.sql(text)] == DELETE_FORMATS.get(name, [])
    for condition in ["true", *TABLES[name][1]]:
        assert_reads(query, f"{namespace}.{name} WHERE {condition}", results[name, "where", condition])


@pytest.mark.parametrize("name", TABLES)
def test_each_snapshot_is_read_as_spark_read_it_when_it_was_current(query, namespace, results, name):
    times = dict(oracle.typed_rows(query, f'SELECT snapshot_id, committed_at FROM {namespace}."{name}$snapshots"'))
    steps = {rows[0]["snapshot_id"]: step for (table, kind, step), rows in results.items() if (table, kind) == (name, "snapshot")}
    assert len(steps) > 3 and steps.keys() == times.keys()
    for snapshot, step in steps.items():
        for clause in (f"VERSION AS OF {snapshot}", f"TIMESTAMP AS OF '{times[snapshot]}'"):
            assert_reads(query, f"{namespace}.{name} {clause}", results[name, "rows", step])


@pytest.mark.parametrize("reference", ["first", "audit", "main"])
def test_a_tag_or_branch_is_read_as_spark_reads_it(query, namespace, results, reference):
    assert_reads(query, f"{namespace}.branches VERSION AS OF '{reference}'", results["branches", "rows", reference])


@pytest.mark.parametrize("name", REFUSED)
def test_orc_data_and_avro_deletes_are_refused_by_name(query, namespace, results, name):
    with pytest.raises(QueryFailed, match=f"(?i)uses .*{name}.*not supported") as refusal:
        query.sql(select(f"{namespace}.{name}"))
    assert refusal.value.status == 400
