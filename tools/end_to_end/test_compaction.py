"""A real compaction under a real engine: the first wave of queries after it finds its bytes, and does not where
prefetch is off. Recorders before and behind the node say what was asked for and what was fetched."""

import uuid

import polars
import pyarrow
import pytest

from lakehouse import compaction, engine, spark, tables
from lakehouse.recorder import Recorder, reads_of_objects
from lakehouse.watch import Footers, catalog_settings, heat, hint_at, wait_for_jobs, wait_until_warm

pytestmark = pytest.mark.usefixtures("needs_node")


def move_a_hot_column(table):
    with table.refresh().update_schema() as schema:
        schema.move_after("d", "day")


def by_iceberg_compaction(seaweed, table):
    """It reads by the last snapshot's schema, hence the append; and mixes up moved columns, hence the order."""
    table.append(pyarrow.table({column: [0] for column in table.schema().column_names}))
    compaction.rewrite(seaweed, table.name()[-1])
    move_a_hot_column(table)


def by_spark(seaweed, table):
    move_a_hot_column(table)
    call = f"CALL system.rewrite_data_files(table => '{'.'.join(table.name())}', options => map('rewrite-all', 'true'))"
    spark.run(seaweed.catalog_url, spark.seaweed_properties(seaweed, seaweed.endpoint), [call])


@pytest.fixture()
def table(seaweed, origin):
    catalog = tables.open_catalog(seaweed, origin)
    name = f"compacted_{uuid.uuid4().hex[:8]}"
    yield compaction.make(catalog, name)
    catalog.drop_table(f"{tables.NAMESPACE}.{name}")


@pytest.mark.sample("*-on-io_uring")
@pytest.mark.parametrize("prefetch, ring", [("on", "io_uring"), ("on", "epoll"), ("off", "io_uring")])
@pytest.mark.parametrize("rewrite", [by_iceberg_compaction, pytest.param(by_spark, marks=spark.opt_in)])
def test_the_first_wave_after_a_compaction_hits_with_prefetch_and_misses_without(
    rewrite, prefetch, ring, table, seaweed, origin, start_behind, proxy, tmp_path, request
):
    name = table.name()[-1]
    settings = catalog_settings(seaweed, include=[f"{tables.NAMESPACE}.{name}"])
    node = start_behind(ring=ring, catalogs=[settings], keys={"heat.prefetch": prefetch})
    front = Recorder(node.endpoint, tmp_path)
    request.addfinalizer(front.stop)
    wait_until_warm(node, {name: table.metadata_location})
    connection = engine.attach_duckdb(seaweed, front.endpoint)
    expected = compaction.wave(connection, name)
    pinned = f"iceberg_scan('{table.metadata_location}')"

    # One hot column gets a cold one's name, and the other another place.
    with table.update_schema() as schema:
        schema.rename_column("f", "g")
    with table.update_schema() as schema:
        schema.rename_column("b", "f")
    rewrite(seaweed, table)
    assert table.refresh().current_snapshot().summary.operation.value == "replace"
    committed = proxy.mark()
    hint_at(node, name)
    assert compaction.wave(connection, pinned) == expected
    wait_until_warm(node, {name: table.metadata_location})
    wait_for_jobs(node)
    (told,) = heat(node)["tables"]
    assert {each["name"] for each in told["columns"][:2]} == {"f", "d"}
    assert {each["name"] for each in told["partitions"]} == {"day=2", "day=3"}
    prefetched_bytes = sum(each["bytes_sent"] for each in proxy.since(committed))
    assert prefetched_bytes < told["size_bytes"] / 4, "a sixth of the table is hot"

    marks = front.mark(), proxy.mark()
    assert compaction.wave(connection, name, columns=("f", "d")) == expected
    fetched = reads_of_objects(proxy.since(marks[1]))
    hits = compaction.hit_ratio(front.since(marks[0]), fetched, Footers(origin.boto3()))
    print(f"{prefetch}: {hits:.2%} hit, {len(fetched)} origin requests; {prefetched_bytes} of {told['size_bytes']} bytes")
    assert hits <= 0.05 if prefetch == "off" else hits >= 0.99 and fetched == []

    assert compaction.wave(connection, pinned) == expected
    old = table.scan(snapshot_id=table.snapshots()[2].snapshot_id).plan_files()
    names = tuple(task.file.file_path.rpartition("/")[2] for task in old)
    assert len(names) == 12 and [each for each in proxy.since(committed) if each["path"].endswith(names)] == []


def polars_reads(seaweed, endpoint, name):
    table = tables.open_catalog(seaweed, endpoint).load_table(name)
    rows = polars.scan_iceberg(table, reader_override="native", storage_options=engine.polars_options(endpoint))
    return rows.filter(polars.col("day") >= 2).select(polars.col("b", "d").max()).collect().rows()


def pyiceberg_reads(seaweed, endpoint, name):
    table = tables.open_catalog(seaweed, endpoint).load_table(name)
    return table.scan(row_filter="day >= 2", selected_fields=("b", "d")).to_arrow().sort_by("b")


def spark_reads(seaweed, endpoint, name):
    query = f"SELECT bit_xor(b), bit_xor(d) FROM {name} WHERE day >= 2"
    return spark.run(seaweed.catalog_url, spark.seaweed_properties(seaweed, endpoint), [query])


@pytest.mark.sample("polars_reads", "spark_reads")
@pytest.mark.parametrize("read", [polars_reads, pyiceberg_reads, pytest.param(spark_reads, marks=spark.opt_in)])
def test_other_engines_ask_the_origin_for_nothing_after_a_compaction(read, table, seaweed, start_behind, proxy):
    full_name, name = ".".join(table.name()), table.name()[-1]
    node = start_behind(catalogs=[catalog_settings(seaweed, include=[full_name])])
    wait_until_warm(node, {name: table.metadata_location})
    expected = read(seaweed, node.endpoint, full_name)
    compaction.rewrite(seaweed, name)
    hint_at(node, name)
    wait_until_warm(node, {name: table.refresh().metadata_location})
    wait_for_jobs(node)
    mark = proxy.mark()
    assert read(seaweed, node.endpoint, full_name) == expected
    assert reads_of_objects(proxy.since(mark)) == []
