"""DuckDB, Polars and PyIceberg over every kind of origin: the same rows direct, cold and warm.

The tables are written to SeaweedFS, where "direct" reads them, and copied to the other origins past the node.
"""

import functools

import pyarrow
import pytest

from lakehouse import engine, origins, tables
from lakehouse.origins import node_before, object_reads
from lakehouse.seaweed import TABLE_BUCKET, Seaweed
from test_engines import ENGINES, RESULTS, assert_same_results

SCALE = "0.01"


@pytest.fixture(scope="module")
def lake(tmp_path_factory):
    lake = Seaweed(tmp_path_factory.mktemp("lake"))
    tables.open_catalog(lake, lake.endpoint).create_namespace(tables.NAMESPACE)
    yield lake
    lake.stop()


@pytest.fixture(scope="module")
def direct(lake, tmp_path_factory):
    """Loads the tables, and gives each engine's results without a node."""
    tables.load(tables.open_catalog(lake, lake.endpoint), tables.generate(SCALE, tmp_path_factory.mktemp("tpch")))
    return functools.cache(lambda name: engine.run(name, lake, lake.endpoint, tmp_path_factory.mktemp("direct")))


@pytest.fixture(scope="module", params=origins.KINDS)
def store(request, lake, tmp_path_factory):
    with origins.running(request.param, tmp_path_factory.mktemp("store"), lake.endpoint) as store:
        if request.param != "s3":
            store.create_bucket(TABLE_BUCKET)
        yield store


@pytest.fixture(scope="module")
def copied_tables(store, lake, direct):
    if store.keys["kind"] != "s3":
        source = lake.endpoint.boto3()
        for each in source.list_objects_v2(Bucket=TABLE_BUCKET)["Contents"]:
            if each["Size"]:
                store.put(TABLE_BUCKET, each["Key"], origins.read(source, TABLE_BUCKET, each["Key"]))


@pytest.mark.long
@pytest.mark.usefixtures("copied_tables")
@pytest.mark.parametrize("name", ENGINES)
def test_rows_are_equal_direct_cold_and_warm_and_warm_fetches_nothing(name, store, lake, direct, tmp_path):
    assert len(direct(name)) == RESULTS[name]
    with node_before(store.keys, tmp_path) as node:
        assert_same_results(engine.run(name, lake, node.endpoint, tmp_path / "cold"), direct(name))
        fetched, served = object_reads(node), node.served_requests()
        assert_same_results(engine.run(name, lake, node.endpoint, tmp_path / "warm"), direct(name))
        assert object_reads(node) == fetched > 0
        assert node.served_requests() > served


@pytest.mark.sample("azure")
def test_pyiceberg_writes_a_table_through_the_node(store, lake, tmp_path):
    rows = pyarrow.table({"id": [1, 2, 3]})
    with node_before(store.keys, tmp_path) as node:
        catalog = tables.open_catalog(lake, node.endpoint)
        table = catalog.create_table(f"{tables.NAMESPACE}.written_{store.keys['kind']}", schema=rows.schema)
        table.append(rows)
        table.delete("id = 2")
        assert table.scan().to_arrow()["id"].to_pylist() == [1, 3]
        (task,) = table.scan().plan_files()
    assert store.get(TABLE_BUCKET, task.file.file_path.removeprefix(f"s3://{TABLE_BUCKET}/")).endswith(b"PAR1")
