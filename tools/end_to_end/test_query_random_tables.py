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


@pytest.mark.sample("[1-5]")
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
