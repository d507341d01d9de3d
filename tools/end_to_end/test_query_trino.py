"""Trino with two workers and `nilas-query` read each other's tables, through a cluster of three nodes."""

import base64
import datetime
import decimal
import math
import uuid

import pytest

from lakehouse import oracle
from lakehouse.load_balancer import BalancedCluster
from lakehouse.query import QueryProcess, catalog_item
from lakehouse.trino import Trino, seaweed_catalog

pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]

# Each name has its type and its value in Trino, and then in Nilas. Times lie on both sides of 1970.
COLUMNS = {
    "flag": ("BOOLEAN", "id % 3 = 0", "BOOLEAN", "id % 3 = 0"),
    "small": ("INTEGER", "CAST(id % 7 - 3 AS INTEGER)", "INT", "id % 7 - 3"),
    "single": ("REAL", "CAST(id / 4e0 AS REAL)", "REAL", "CAST(id / 4e0 AS REAL)"),
    "ratio": ("DOUBLE", "IF(id % 13 = 0, nan(), id / 7e0)", "DOUBLE", "CASE id % 13 WHEN 0 THEN 'NaN'::DOUBLE ELSE id / 7e0 END"),
    "price": ("DECIMAL(9, 2)", "CAST((id - 50) * 1.25 AS DECIMAL(9, 2))", "DECIMAL(9, 2)", "(id - 50) * 1.25"),
    "wide": ("DECIMAL(38, 4)", "(id - 50) * 1234567890123456.0001", "DECIMAL(38, 4)", "(id - 50) * 1234567890123456.0001"),
    "word": ("VARCHAR", "'é' || CAST(id % 4 AS VARCHAR) || ' a/b'", "VARCHAR", "'é' || CAST(id % 4 AS VARCHAR) || ' a/b'"),
    "raw": ("VARBINARY", "to_big_endian_64(id)", "BYTEA", "CAST(CAST(id AS VARCHAR) AS BYTEA)"),
    "born": ("DATE", "date_add('day', id % 4, DATE '1969-12-30')", "DATE", "CAST(CAST(id % 4 - 2 AS INT) AS DATE)"),
    "clock": ("TIME(6)", "TIME '23:59:58.123456'", "TIME", "TIME '23:59:58.123456'"),
    "wall": (
        "TIMESTAMP(6)",
        "date_add('minute', id, TIMESTAMP '1969-12-31 23:00:00.000001')",
        "TIMESTAMP",
        "to_timestamp_micros((id - 60) * 60000000 + 1)",
    ),
    "moment": (
        "TIMESTAMP(6) WITH TIME ZONE",
        "date_add('hour', id, TIMESTAMP '1969-12-30 02:00:00.000001 +02:00')",
        "TIMESTAMPTZ",
        "to_timestamp_micros((id - 48) * 3600000000 + 1)",
    ),
    "token": ("UUID", "CAST(md5(to_big_endian_64(id)) AS UUID)", "UUID", "X'f0112233445566778899aabbccddee01'"),
    "tags": ("ARRAY(BIGINT)", "ARRAY[id, NULL]", "BIGINT[]", "[id, NULL]"),
    "point": ("ROW(x BIGINT, y VARCHAR)", "ROW(id, 'y')", "STRUCT<x BIGINT, y VARCHAR>", "named_struct('x', id, 'y', 'y')"),
    "counts": ("MAP(VARCHAR, BIGINT)", "MAP(ARRAY['k'], ARRAY[id])", "MAP<VARCHAR, BIGINT>", "map(['k'], [id])"),
}
# The reader prunes by the writer's partition values and column bounds.
FILTERS = [
    "id IN (5, 17, 42, 101)",
    "small < 0",
    "single > 20e0",
    "ratio < 3e0",
    "price BETWEEN -12.50 AND 0.00",
    "wide < -1.0",
    "word = 'é1 a/b'",
    "word IS NULL",
    "born = DATE '1969-12-31'",
    "wall < TIMESTAMP '1970-01-01 00:00:00'",
    "moment >= TIMESTAMP '1969-12-31 23:00:00'",
]
# Each layout as Trino and as Nilas spell it.
LAYOUTS = {
    "plain": ([], []),
    "identity": (["word", "born"], ["word", "born"]),
    "bucket": (["bucket(id, 3)", "bucket(word, 2)"], ["bucket(3, id)", "bucket(2, word)"]),
    "time": (["day(moment)", "hour(wall)"], ["day(moment)", "hour(wall)"]),
    "truncate": (["truncate(word, 2)", "truncate(price, 5000)"], ["truncate(2, word)", "truncate(5000, price)"]),
}
# Statements that both engines accept.
CHANGES = [
    "DELETE FROM {table} WHERE id % 7 = 0",
    "UPDATE {table} SET word = 'moved', price = -price WHERE id % 5 = 0",
    """MERGE INTO {table} t USING (VALUES (1, 'gone'), (10, 'again'), (500, 'new')) AS s(id, word) ON t.id = s.id
       WHEN MATCHED AND s.word = 'gone' THEN DELETE WHEN MATCHED THEN UPDATE SET word = s.word
       WHEN NOT MATCHED THEN INSERT (id, word) VALUES (s.id, s.word)""",
]
# Of the IDs 0 to 119, the deletes take 18 multiples of seven and the ID 1, and one is inserted.
ROWS_LEFT = 102


@pytest.fixture(scope="module")
def cluster(seaweed, tmp_path_factory):
    with BalancedCluster(seaweed.endpoint, tmp_path_factory.mktemp("cluster"), catalogs=[catalog_item(seaweed)]) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def nilas(seaweed, cluster, tmp_path_factory):
    with QueryProcess(seaweed, tmp_path_factory.mktemp("query"), {"query.table_cache_entries": 0}, node=cluster["node-0"]) as it:
        yield it


@pytest.fixture(scope="module")
def trino(seaweed, cluster, tmp_path_factory):
    """Only the nodes accept its key, so every file comes through the cluster."""
    with Trino(tmp_path_factory.mktemp("trino"), seaweed_catalog(seaweed, cluster.endpoint), workers=2) as trino:
        yield trino


def as_trino(value):
    """A value of Nilas's result, as Trino's JSON has it."""
    match value:
        case float() if math.isnan(value):
            return "NaN"
        case decimal.Decimal():
            return str(value)
        # Only the UUIDs have this length.
        case bytes() if len(value) == 16:
            return str(uuid.UUID(bytes=value))
        case bytes():
            return base64.b64encode(value).decode()
        case datetime.datetime():
            return value.strftime("%Y-%m-%d %H:%M:%S.%f %Z").strip()
        case datetime.date() | datetime.time():
            return value.isoformat()
        case dict():
            return as_trino(list(value.values()))
        case [tuple(), *_]:
            return {key: as_trino(item) for key, item in value}
        case list() | tuple():
            return [as_trino(item) for item in value]
    return value


def read_by_both(nilas, trino, source):
    """The rows of `source`, which must be the same in both engines."""
    text = f"SELECT * FROM {source} ORDER BY id"
    expected = trino.sql(text)
    assert [as_trino(row) for row in oracle.typed_rows(nilas, text)] == expected, text
    return expected


def compare_filters_and_snapshots(nilas, trino, table):
    for condition in FILTERS:
        assert read_by_both(nilas, trino, f"{table} WHERE {condition}"), condition
    compare_snapshots(nilas, trino, table)


def compare_snapshots(nilas, trino, table):
    namespace, name = table.split(".")
    text = f'SELECT CAST(snapshot_id AS VARCHAR) FROM {namespace}."{name}$snapshots" ORDER BY 1'
    snapshots = trino.sql(text)
    assert len(snapshots) > 1 and nilas.sql(text) == snapshots
    for [snapshot] in snapshots:
        read_by_both(nilas, trino, f"{table} FOR VERSION AS OF {snapshot}")


def has_delete_files(nilas, table):
    namespace, name = table.split(".")
    return nilas.sql(f'SELECT count(*) > 0 FROM {namespace}."{name}$files" WHERE content = 1') == [[True]]


def values(index):
    """Every eleventh row has only its ID."""
    return ", ".join(f"CASE WHEN id % 11 <> 0 THEN {column[index]} END AS {name}" for name, column in COLUMNS.items())


@pytest.mark.parametrize("layout", LAYOUTS)
def test_trino_reads_what_nilas_wrote(nilas, trino, layout):
    table, fields = f"{nilas.namespace()}.t", ", ".join(LAYOUTS[layout][1])
    columns = ", ".join(f"{name} {column[2]}" for name, column in COLUMNS.items())
    nilas.sql(f"CREATE TABLE {table} (id BIGINT NOT NULL, {columns}) {f'PARTITIONED BY ({fields})' if fields else ''}")
    for first in (0, 60):
        nilas.sql(f"INSERT INTO {table} SELECT id, {values(3)} FROM range({first}, {first + 60}) AS r(id)")
    for change in CHANGES:
        nilas.sql(change.format(table=table))
    assert has_delete_files(nilas, table)
    compare_filters_and_snapshots(nilas, trino, table)
    before = read_by_both(nilas, trino, table)
    assert len(before) == ROWS_LEFT
    nilas.sql(f"ALTER TABLE {table} ADD COLUMN added BIGINT")
    nilas.sql(f"OPTIMIZE TABLE {table}")
    assert not has_delete_files(nilas, table)
    assert read_by_both(nilas, trino, table) == [[*row, None] for row in before]


@pytest.mark.parametrize("layout", LAYOUTS)
def test_nilas_reads_what_trino_wrote(nilas, trino, layout):
    table, fields = f"{nilas.namespace()}.t", LAYOUTS[layout][0]
    columns = ", ".join(f"{name} {column[0]}" for name, column in COLUMNS.items())
    trino.sql(f"CREATE TABLE {table} (id BIGINT NOT NULL, {columns}) WITH (partitioning = ARRAY{fields})")
    for first in (0, 60):
        trino.sql(f"INSERT INTO {table} SELECT id, {values(1)} FROM UNNEST(sequence({first}, {first + 59})) AS r(id)")
    for change in CHANGES:
        trino.sql(change.format(table=table))
    assert has_delete_files(nilas, table)
    compare_filters_and_snapshots(nilas, trino, table)
    assert len(read_by_both(nilas, trino, table)) == ROWS_LEFT


def test_both_engines_write_a_table_whose_schema_and_partitions_change(nilas, trino):
    table = f"{nilas.namespace()}.t"
    steps = [
        (trino, "CREATE TABLE {} (id INTEGER, note VARCHAR, point ROW(x INTEGER, y VARCHAR))"),
        (trino, "INSERT INTO {} SELECT n, 'old', ROW(n, 'y') FROM UNNEST(sequence(1, 30)) AS r(n)"),
        (nilas, "DELETE FROM {} WHERE id % 4 = 0"),
        (trino, "ALTER TABLE {} SET PROPERTIES partitioning = ARRAY['bucket(id, 3)']"),
        (trino, "ALTER TABLE {} ALTER COLUMN id SET DATA TYPE BIGINT"),
        (trino, "ALTER TABLE {} DROP COLUMN note"),
        (nilas, "ALTER TABLE {} ADD COLUMN note VARCHAR"),
        (trino, "ALTER TABLE {} ADD COLUMN point.z BIGINT"),
        (trino, "ALTER TABLE {} DROP COLUMN point.y"),
        (trino, "UPDATE {} SET note = 'trino', point = ROW(0, id) WHERE id % 3 = 0"),
        (trino, "ALTER TABLE {} RENAME COLUMN point TO place"),
        (trino, "ALTER TABLE {} SET PROPERTIES partitioning = ARRAY['note']"),
        (nilas, "UPDATE {} SET note = 'nilas' WHERE id % 5 = 0"),
        (trino, "DELETE FROM {} WHERE id IN (1, 3, 5)"),
        (trino, "ALTER TABLE {} EXECUTE optimize"),
    ]
    for engine, statement in steps:
        engine.sql(statement.format(table))
        rows = read_by_both(nilas, trino, table)
    assert len(rows) == 20 and rows[:2] == [[2, [2, None], None], [6, [0, 6], "trino"]]
    assert read_by_both(nilas, trino, f"{table} WHERE id = 15 AND note = 'nilas'") == [[15, [0, 15], "nilas"]]
    compare_snapshots(nilas, trino, table)


def test_both_workers_scan_a_table_of_nilas_through_the_cluster(nilas, trino, cluster):
    table = f"{nilas.namespace()}.t"
    rows = "SELECT id, id % 10 AS kind, CAST(id * 0.01 AS DECIMAL(12, 2)) AS price FROM range(100000) AS r(id)"
    nilas.sql(f"CREATE TABLE {table} PARTITIONED BY (bucket(32, id)) AS {rows}")
    nilas.sql(f"DELETE FROM {table} WHERE id % 97 = 0")
    nilas.sql(f"UPDATE {table} SET price = 0 WHERE id % 89 = 0")
    join = f"SELECT a.kind AS id, count(*), sum(b.price) FROM {table} a JOIN {table} b ON a.id = b.id + 1 GROUP BY a.kind"
    text = f"{join} ORDER BY 1"
    expected = nilas.sql(text)
    served = [node.served_requests() for node in cluster]
    assert len(expected) == 10 and trino.sql(text) == expected
    scanners = f"""SELECT DISTINCT node_id FROM system.runtime.tasks JOIN system.runtime.queries USING (query_id)
                   WHERE query = '{text}' AND physical_input_bytes > 0 ORDER BY 1"""
    assert trino.sql(scanners) == [[name] for name in trino.workers]
    assert sum(node.served_requests() > before for node, before in zip(cluster, served, strict=True)) > 1
