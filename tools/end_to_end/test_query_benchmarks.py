"""The queries of TPC-H and TPC-DS return DuckDB's results, value by value."""

import duckdb
import duckdb_extensions
import pytest

from conftest import REPOSITORY
from lakehouse import oracle, tables
from lakehouse.query import QueryFailed

GENERATED = REPOSITORY / "target" / "lakehouse"


def connect(extension):
    connection = duckdb.connect()
    duckdb_extensions.import_extension(extension, con=connection)
    connection.load_extension(extension)
    connection.execute("SET integer_division = true")
    return connection


def tpch(scale):
    connection, folder = connect("tpch"), tables.generate(scale, GENERATED)
    for name in tables.TABLES:
        connection.read_parquet(str(folder / f"{name}.parquet")).create_view(name)
    return connection


def tpcds(scale):
    connection, folder = connect("tpcds"), GENERATED / f"tpcds-export-{scale}"
    if not (folder / "load.sql").exists():
        folder.mkdir(parents=True, exist_ok=True)
        connection.execute(f"CALL dsdgen(sf = {scale})")
        # The export writes load.sql last.
        connection.execute(f"EXPORT DATABASE '{folder}' (FORMAT parquet)")
    else:
        connection.execute(f"IMPORT DATABASE '{folder}'")
    return connection


def copy_tables(connection, query):
    """Writes DuckDB's tables to a new namespace with PyIceberg."""
    namespace = query.namespace()
    for (name,) in connection.execute("SHOW TABLES").fetchall():
        rows = connection.table(name).to_arrow_table()
        query.catalog.create_table(f"{namespace}.{name}", schema=rows.schema).append(rows)
    return namespace


def differences(query, namespace, connection, benchmark, arrange=list):
    """For each query of the benchmark, how its result differs from DuckDB's, or None."""
    found = {}
    for number, text in connection.execute(f"SELECT query_nr, query FROM {benchmark}_queries()").fetchall():
        expected = connection.execute(text).fetchall()
        try:
            found[number] = oracle.difference(arrange(oracle.typed_rows(query, text, schema=namespace)), arrange(expected))
        except QueryFailed as failure:
            found[number] = str(failure)
    return found


def test_tpch_equals_duckdb(query):
    connection = tpch(0.01)
    namespace = copy_tables(connection, query)
    assert differences(query, namespace, connection, "tpch") == dict.fromkeys(range(1, 23))
    # The boundary rows of query 6: as doubles, 0.06 + 0.01 is less than 0.07.
    text = "SELECT DISTINCT l_discount FROM lineitem WHERE l_discount BETWEEN 0.06 - 0.01 AND 0.06 + 0.01 ORDER BY 1"
    assert query.sql(text, schema=namespace) == [["0.05"], ["0.06"], ["0.07"]]


@pytest.mark.long
@pytest.mark.timeout(14400)
def test_tpch_at_scale_1_equals_duckdb(optimized_query):
    connection = tpch(1)
    assert differences(optimized_query, copy_tables(connection, optimized_query), connection, "tpch") == dict.fromkeys(range(1, 23))


@pytest.mark.long
@pytest.mark.timeout(14400)
def test_tpcds_at_scale_1_equals_duckdb(optimized_query):
    connection = tpcds(1)
    # Several of these queries leave the order of some rows open.
    found = differences(optimized_query, copy_tables(connection, optimized_query), connection, "tpcds", oracle.in_order)
    assert found == dict.fromkeys(range(1, 100))
