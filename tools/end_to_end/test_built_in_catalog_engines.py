"""Engines on the built-in catalog, and the way out of it."""

import json
import os
import pathlib
import secrets
import subprocess
import sys

import pyarrow
import pytest
from pyiceberg.catalog.sql import SqlCatalog

from lakehouse import cli, engine, spark
from lakehouse.platform import ADMIN, Lake, file_io
from lakehouse.query import QueryFailed
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.trino import Trino, TrinoFailed, seaweed_catalog

SQL_WRITE_TESTS = ["alter", "changes", "commits", "maintenance", "random_writes"]


@pytest.fixture(scope="module")
def lake(tmp_path_factory):
    with Lake(tmp_path_factory.mktemp("lake")) as started:
        yield started


def sql(lake, text):
    return lake.query.request("POST", "/v1/query", {"sql": text}).checked().json()["rows"]


@pytest.mark.parametrize("version", [2, 3])
def test_duckdb_needs_only_the_address_and_a_key(lake, version):
    duckdb, space = engine.connect_duckdb(lake.node.endpoint), f"duck{version}"
    duckdb.execute(f"""
        DROP SECRET data;
        SET s3_endpoint = '{lake.node.endpoint.host}';
        ATTACH '' AS lake (TYPE iceberg, ENDPOINT '{lake.catalog_url}', CLIENT_ID '{ADMIN[0]}', CLIENT_SECRET '{ADMIN[1]}');
        CREATE SCHEMA lake.{space};
        USE lake.{space};
        CREATE TABLE a (id BIGINT) WITH ('format-version' = {version});
        CREATE TABLE "b c+d" AS SELECT [{{'x': 1}}] AS nested, 7 AS id;
        BEGIN; INSERT INTO a VALUES (1), (2), (3); INSERT INTO "b c+d" VALUES (NULL, 8); COMMIT;
        ALTER TABLE a ADD COLUMN word VARCHAR;
        ALTER TABLE a ADD COLUMN gone INT;
        ALTER TABLE a DROP COLUMN gone;
        UPDATE a SET word = 'two' WHERE id = 2;
        DELETE FROM a WHERE id = 3;
        ALTER TABLE a RENAME TO renamed;
    """)
    assert duckdb.execute("FROM renamed ORDER BY id").fetchall() == [(1, None), (2, "two")]
    assert sql(lake, f"SELECT * FROM {space}.renamed ORDER BY id") == [[1, None], [2, "two"]]
    assert sql(lake, f'SELECT * FROM {space}."b c+d" ORDER BY id') == [[[{"x": 1}], 7], [None, 8]]


def test_another_catalog_takes_over_after_an_export(origin, tmp_path):
    tables = {("shop", "orders"): "2", ("shop", "archive", "old orders"): "1"}
    rows = pyarrow.table({"id": [1, 2, 3]})
    with Lake(tmp_path, {"platform.location": f"s3://{OBJECT_BUCKET}/{secrets.token_hex(6)}"}, origin=origin) as lake:
        catalog = lake.pyiceberg()
        for name, version in tables.items():
            catalog.create_namespace(name[:-1])
            catalog.create_table(name, rows.schema, properties={"format-version": version}).append(rows)
        variables = cli.environment(lake.node.endpoint, NILAS_PLATFORM_ENDPOINT=lake.platform.url)
        exported = cli.nilas("catalog", "export", "--json", env=variables).stdout
    other = SqlCatalog("other", uri="sqlite:///:memory:", **file_io(origin))
    read = {}
    for table in map(json.loads, exported.splitlines()):
        name = (*table["namespace"], table["name"])
        other.create_namespace_if_not_exists(name[:-1])
        read[name] = other.register_table(name, table["metadata-location"]).scan().to_arrow()
    assert read == dict.fromkeys(tables, rows)


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_the_sql_write_tests_pass_on_it():
    command = [sys.executable, "-m", "pytest", *(f"test_query_{name}.py" for name in SQL_WRITE_TESTS)]
    subprocess.run(command, cwd=pathlib.Path(__file__).parent, env=os.environ | {"TEST_CATALOG": "built-in"}, check=True)


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_spark_creates_changes_and_compacts_tables(lake):
    statements = ["CREATE NAMESPACE spark"]
    for version in (1, 2, 3):
        table = f"spark.`v {version}+`"
        definition = f"TABLE {table} PARTITIONED BY (part) TBLPROPERTIES ('format-version' = '{version}')"
        statements += [
            f"CREATE {definition} AS SELECT 0L AS id, 0L AS part",
            f"REPLACE {definition} AS SELECT id, id % 2 AS part FROM range(4)",
            f"ALTER TABLE {table} CREATE TAG first",
            f"ALTER TABLE {table} DROP PARTITION FIELD part",
            f"ALTER TABLE {table} ADD COLUMN word STRING",
            f"ALTER TABLE {table} WRITE ORDERED BY id",
            f"INSERT INTO {table} VALUES (4, 0, 'four')",
            f"DELETE FROM {table} WHERE id = 1",
            f"CALL system.rewrite_data_files(table => '{table}', options => map('rewrite-all', 'true'))",
            f"CALL system.expire_snapshots('{table}', TIMESTAMP '2100-01-01 00:00:00')",
            f"ALTER TABLE {table} RENAME TO spark.v{version}",
        ]
    counts = "SELECT count(*) AS tagged, (SELECT count(*) FROM spark.v{0}.files) AS files FROM spark.v{0} VERSION AS OF 'first'"
    properties = {"credential": ":".join(ADMIN), "io-impl": "org.apache.iceberg.aws.s3.S3FileIO"}
    results = spark.run(lake.catalog_url, properties, [*statements, *map(counts.format, (1, 2, 3))])
    assert results[-3:] == [[{"tagged": 4, "files": 1}]] * 3
    for version in (1, 2, 3):
        assert sql(lake, f"SELECT sum(id), max(word) FROM spark.v{version}") == [[9, "four"]]


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_trino_creates_changes_and_compacts_tables(lake, tmp_path):
    with Trino(tmp_path, seaweed_catalog(lake, lake.endpoint)) as trino:
        for statement in [
            "CREATE SCHEMA trino",
            "CREATE TABLE t WITH (partitioning = ARRAY['bucket(id, 1)']) AS SELECT * FROM (VALUES 1, 2, 3) v(id)",
            "ALTER TABLE t ADD COLUMN word VARCHAR",
            "INSERT INTO t VALUES (4, 'four')",
            "DELETE FROM t WHERE id = 1",
            "ALTER TABLE t EXECUTE optimize",
            "ANALYZE t",
            "ALTER TABLE t RENAME TO renamed",
        ]:
            trino.sql(statement, "trino")
        assert trino.sql('SELECT count(*) FROM trino."renamed$files" WHERE content = 0') == [[1]]
        assert sql(lake, "SELECT sum(id), max(word) FROM trino.renamed") == [[9, "four"]]
        # This version has no views on REST catalogs, so it must not be disturbed by ours, or replace one.
        sql(lake, "CREATE VIEW trino.ours AS SELECT id FROM renamed")
        assert trino.sql("SHOW TABLES FROM trino") == [["renamed"]]
        with pytest.raises(TrinoFailed, match="createView is not supported"):
            trino.sql("CREATE VIEW trino.theirs AS SELECT 1 AS id")
        with pytest.raises(TrinoFailed, match="already exists"):
            trino.sql("CREATE TABLE trino.ours AS SELECT 1 AS id")
        sql(lake, "DROP VIEW trino.ours")
        trino.sql("DROP TABLE trino.renamed")
        trino.sql("DROP SCHEMA trino")
    assert not lake.pyiceberg().namespace_exists("trino")


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_spark_creates_lists_and_loads_views(lake):
    for statement in ["SCHEMA viewed", "TABLE viewed.t AS SELECT 7 AS id", "VIEW viewed.ours AS SELECT CAST(id / 2 AS DOUBLE) AS half FROM t"]:
        sql(lake, f"CREATE {statement}")
    statements = [
        "CREATE VIEW viewed.`a +b` (n COMMENT 'number') AS SELECT id FROM viewed.t",
        *["CREATE OR REPLACE VIEW viewed.`a +b` AS SELECT id, array(id) AS ids FROM viewed.t"] * 2,
        "ALTER VIEW viewed.`a +b` SET TBLPROPERTIES ('a' = 'b')",
        "ALTER VIEW viewed.`a +b` RENAME TO viewed.theirs",
        "CREATE VIEW viewed.gone AS SELECT 1 AS id",
        "DROP VIEW viewed.gone",
        "CREATE OR REPLACE TABLE viewed.copied AS SELECT * FROM viewed.theirs",
        "SHOW VIEWS IN viewed",
        "SELECT * FROM viewed.ours",
    ]
    properties = {"credential": ":".join(ADMIN), "io-impl": "org.apache.iceberg.aws.s3.S3FileIO"}
    *_, listed, ours = spark.run(lake.catalog_url, properties, statements)
    assert [it["viewName"] for it in listed] == ["ours", "theirs"]
    assert sql(lake, "SELECT * FROM viewed.copied") == [[7, [7]]]
    # The manual warns that Spark reads our text as its own.
    assert (ours, sql(lake, "SELECT * FROM viewed.ours")) == ([{"half": 3.5}], [[3]])
    assert [row[0] for row in sql(lake, "DESCRIBE viewed.theirs")] == ["id", "ids"]
    with pytest.raises(QueryFailed, match="dialect spark"):
        sql(lake, "SELECT * FROM viewed.theirs")


def test_a_table_with_a_variant_is_read_in_its_other_columns_and_never_loses_it(lake):
    duckdb = engine.connect_duckdb(lake.node.endpoint)
    duckdb.execute(f"""
        ATTACH '' AS lake (TYPE iceberg, ENDPOINT '{lake.catalog_url}', CLIENT_ID '{ADMIN[0]}', CLIENT_SECRET '{ADMIN[1]}');
        CREATE SCHEMA lake.semi;
        CREATE TABLE lake.semi.t (id INT, payload VARIANT, name VARCHAR) WITH ('format-version' = 3);
        INSERT INTO lake.semi.t VALUES (1, {{'a': 1}}::VARIANT, 'one'), (2, 'text'::VARIANT, 'two');
        INSERT INTO lake.semi.t VALUES (3, [7]::VARIANT, 'three'), (4, NULL, 'four');
    """)
    kept = duckdb.execute("SELECT id, payload FROM lake.semi.t WHERE id <> 2 ORDER BY id").fetchall()
    assert sql(lake, "SELECT * EXCLUDE (payload) FROM semi.t WHERE name > 's' ORDER BY id") == [[2, "two"], [3, "three"]]
    assert sql(lake, "WITH w AS (SELECT * FROM semi.t) SELECT count(*) FROM w JOIN w v USING (id)") == [[4]]
    assert sql(lake, "DESCRIBE semi.t")[1][:2] == ["payload", "variant"]
    assert len(lake.query.request("GET", "/v1/tables/semi.t/rows?columns=name").checked().json()["rows"]) == 4
    for text in [
        "SELECT * FROM semi.t",
        "SELECT count(payload) FROM semi.t",
        "DELETE FROM semi.t WHERE payload IS NULL",
        "INSERT INTO semi.t (id) VALUES (5)",
        "INSERT OVERWRITE semi.t (id) SELECT id FROM semi.t",
        "UPDATE semi.t SET name = 'x'",
        "MERGE INTO semi.t USING (VALUES (1)) s (id) ON t.id = s.id WHEN MATCHED THEN UPDATE SET name = 'x'",
        "CREATE OR REPLACE TABLE semi.t AS SELECT * FROM semi.t",
        "CREATE TABLE semi.u AS SELECT * FROM semi.t LIMIT 0",
        "OPTIMIZE TABLE semi.t",
    ]:
        response = lake.query.request("POST", "/v1/query", {"sql": text})
        assert response.status == 400 and "variant" in response.json()["message"], (text, response.body)
    sql(lake, "DELETE FROM semi.t WHERE id = 2")
    sql(lake, "ALTER TABLE semi.t ADD COLUMN note VARCHAR")
    sql(lake, "ALTER TABLE semi.t SET TBLPROPERTIES ('history.expire.max-snapshot-age-ms' = '1')")
    sql(lake, "VACUUM semi.t")
    assert duckdb.execute("SELECT id, payload FROM lake.semi.t ORDER BY id").fetchall() == kept
