"""A partitioned table of small files with a hot working set, those who rewrite it, and what a query wave finds."""

import random
import urllib.parse

import pyarrow

from . import programs, tables
from .endpoint import REGION
from .seaweed import TABLE_BUCKET
from .watch import range_of

COLUMNS = ["a", "b", "c", "d", "e", "f"]
DAYS, HOT_DAYS = range(4), (2, 3)


def make(catalog, name, files_a_day=3, rows_a_file=50_000):
    """The table: random numbers, which take as many bytes whoever writes them."""
    catalog.create_namespace_if_not_exists(tables.NAMESPACE)
    schema = pyarrow.schema([(column, pyarrow.int64()) for column in ["day", *COLUMNS]])
    table = catalog.create_table(f"{tables.NAMESPACE}.{name}", schema=schema)
    with table.update_spec() as spec:
        spec.add_identity("day")
    days, chance = [day for day in DAYS for _ in range(rows_a_file)], random.Random(1)
    for _ in range(files_a_day):
        buffers = [pyarrow.py_buffer(chance.randbytes(8 * len(days))) for _ in COLUMNS]
        columns = [pyarrow.Array.from_buffers(pyarrow.int64(), len(days), [None, each]) for each in buffers]
        table.append(pyarrow.table([days, *columns], schema=schema))
    return table


def wave(connection, table, columns=("b", "d")):
    """What a dashboard asks DuckDB: two of six columns, of two of four days."""
    sums = ", ".join(f"sum({column})" for column in columns)
    return [connection.execute(f"SELECT {sums} FROM {table} WHERE day = {day}").fetchall() for day in HOT_DAYS]


def rewrite(seaweed, name, endpoint=None):
    """Compacts a table with `iceberg-compaction`, through `endpoint` or else past any node."""
    origin = seaweed.endpoint
    endpoint = endpoint or origin
    properties = {
        "credential": f"{origin.access_key}:{origin.secret_key}",
        "prefix": TABLE_BUCKET,
        "s3.endpoint": endpoint.url,
        "s3.access-key-id": endpoint.access_key,
        "s3.secret-access-key": endpoint.secret_key,
        "s3.region": REGION,
        "s3.path-style-access": "true",
    }
    iceberg_compaction = programs.iceberg_compaction()
    catalog = iceberg_compaction.RestCatalog("lake", seaweed.catalog_url, f"s3://{TABLE_BUCKET}", properties)
    how = iceberg_compaction.CompactionConfig(strategy="full")
    iceberg_compaction.Compaction(catalog, f"{tables.NAMESPACE}.{name}", how).run()


def hit_ratio(asked, fetched, footers):
    """Of the data bytes that a wave `asked` a node for, the share that was resident before it began: that the node has
    not `fetched` since. Both are a recorder's records; the node's own word counts for nothing."""
    missed, wanted = list(_data_ranges(fetched, footers)), list(_data_ranges(asked, footers))
    missed_bytes = 0
    for key, start, end in wanted:
        overlaps = (min(end, to) - max(start, since) for of, since, to in missed if of == key)
        missed_bytes += min(end - start, sum(max(0, each) for each in overlaps))
    return 1 - missed_bytes / sum(end - start for _, start, end in wanted)


def _data_ranges(records, footers):
    for record in records:
        bucket, _, key = urllib.parse.unquote(record["path"]).lstrip("/").partition("/")
        if record["method"] == "GET" and key.endswith(".parquet"):
            footer_start, size = footers.start(bucket, key)
            first, last = range_of(record["range"], size)
            if first < footer_start:
                yield key, first, min(last + 1, footer_start)
