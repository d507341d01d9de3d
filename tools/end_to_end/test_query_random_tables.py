"""Random tables that PyIceberg or Spark and Nilas change in turn are the same to every reader, also through filters."""

import pytest

from lakehouse import spark
from lakehouse.random_tables.history import History
from lakehouse.random_tables.pyiceberg_engine import PyIceberg
from lakehouse.random_tables.sql_engines import DuckDb, Nilas, Spark
from lakehouse.spark_session import SparkSession


@pytest.fixture(scope="module")
def nilas(query):
    with query.start({"query.table_ttl": "0s"}) as process:
        yield Nilas(process)


@pytest.fixture(scope="module")
def spark_engine(query, seaweed, tmp_path_factory):
    properties = spark.seaweed_properties(seaweed, query.node.endpoint)
    with SparkSession(seaweed.catalog_url, properties, tmp_path_factory.mktemp("spark")) as session:
        yield Spark(session)


@pytest.mark.sample("1")
@pytest.mark.parametrize("seed", range(1, 61))
def test_with_pyiceberg_and_duckdb(query, nilas, seed):
    python, name = PyIceberg(query.catalog), f"{query.namespace()}.t"
    History(name, seed, [python, nilas], [nilas, python, DuckDb(query.duckdb())], query.catalog).run(steps=8)


@pytest.mark.long
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("seed", range(1, 25))
def test_with_spark(query, nilas, spark_engine, seed):
    python, name = PyIceberg(query.catalog), f"{query.namespace()}.t"
    History(name, seed, [spark_engine, nilas, nilas], [nilas, spark_engine, python], query.catalog).run(steps=12)


def life(version):
    """Statements that use each feature once. The table has the default location, and ends under another name."""
    return [
        f"CREATE TABLE t (id INT, kind VARCHAR, n INT) PARTITIONED BY (kind) WITH ('format-version' = {version})",
        "INSERT INTO t SELECT value, 'k' || (value % 3), value FROM range(30)",
        "ALTER TABLE t CREATE TAG first",
        "DELETE FROM t WHERE id % 7 = 0",
        "UPDATE t SET n = -n WHERE id % 5 = 0",
        """MERGE INTO t USING (VALUES (1), (99)) s(id) ON t.id = s.id
           WHEN MATCHED THEN DELETE WHEN NOT MATCHED THEN INSERT VALUES (s.id, 'new', 0)""",
        "DELETE FROM t WHERE kind = 'k2'",
        "INSERT OVERWRITE t PARTITION (kind = 'new') VALUES (100, 1)",
        "ALTER TABLE t RENAME COLUMN n TO amount",
        "ALTER TABLE t ALTER COLUMN id TYPE BIGINT",
        "ALTER TABLE t SET TBLPROPERTIES ('owner-team' = 'sales')",
        "ALTER TABLE t REPLACE PARTITION FIELD kind WITH bucket(2, id)",
        "INSERT OVERWRITE t PARTITION (id) VALUES (3, 'z', 3)",
        "OPTIMIZE TABLE t",
        "ALTER TABLE t ROLLBACK TO TAG first",
        "INSERT OVERWRITE t SELECT * FROM t WHERE id > 4",
        "ALTER TABLE t DROP COLUMN kind",
        "DELETE FROM t WHERE id = 9",
        "TRUNCATE t",
        "CREATE OR REPLACE TABLE t PARTITIONED BY (id) AS SELECT 'a' AS id, 1.5 AS price",
        "ALTER TABLE t RENAME TO u",
    ]


@pytest.mark.long
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("version", [2, 3])
def test_spark_and_pyiceberg_read_the_result_of_every_statement(query, spark_engine, version):
    namespace = query.namespace()
    for text in life(version):
        query.sql(text, schema=namespace)
        name = f"{namespace}.{'u' if 'RENAME TO' in text else 't'}"
        select = f"SELECT * FROM {name} ORDER BY id"
        ours = Nilas(query).run(select)
        assert spark_engine.run(select) == ours, text
        assert query.catalog.load_table(name).scan().to_arrow().sort_by("id").to_pylist() == ours, text


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_spark_sees_the_row_ids_that_changes_keep(query, nilas, spark_engine):
    name = f"{query.namespace()}.t"
    nilas.run(f"CREATE TABLE {name} WITH ('format-version' = 3) AS SELECT value AS id, 0 AS n FROM range(4)")
    select = f"SELECT id, _row_id, _last_updated_sequence_number FROM {name} ORDER BY id"
    for text in [f"UPDATE {name} SET n = 1 WHERE id = 1", f"DELETE FROM {name} WHERE id = 2", f"OPTIMIZE TABLE {name}"]:
        nilas.run(text)
    assert [list(row.values()) for row in spark_engine.run(select)] == [[0, 0, 1], [1, 1, 2], [3, 3, 1]]
