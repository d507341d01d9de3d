"""One pass of one engine, in a process of its own and with its own caches off unless the job turns them on.

Reads lines of JSON: a job, answered when the engine is ready, then queries, answered with seconds and a digest of the rows.
Tables are opened by their metadata files or by a glob, so no catalog is timed.
"""

import hashlib
import json
import os
import pathlib
import re
import sys
import time

from .. import engine
from ..endpoint import REGION, Endpoint

CLICKHOUSE_CACHE = """<clickhouse><filesystem_caches><files>
<path>{folder}/files</path><max_size>{mebibytes}Mi</max_size>
</files></filesystem_caches></clickhouse>"""


def duckdb(endpoint, tables, as_parquet=False, by_glob=False):
    connection = engine.connect_duckdb(endpoint)
    connection.execute("SET enable_progress_bar = false")
    sources = {name: f"iceberg_scan('{table['metadata']}')" for name, table in tables.items()}
    if as_parquet:
        urls = {name: [_url(endpoint, file) for file in table["files"]] for name, table in tables.items()}
        sources = {name: f"read_parquet({files})" for name, files in urls.items()}
    if by_glob:
        sources = {name: f"read_parquet('{table['glob']}')" for name, table in tables.items()}

    def open_table(name):
        connection.execute(f"CREATE VIEW {name} AS FROM {sources[name]}")

    return open_table, lambda sql: connection.execute(sql).to_arrow_table()


def polars(endpoint, tables, by_glob=False):
    import polars
    from pyiceberg.table import StaticTable

    os.environ["POLARS_ICEBERG_PLANNER"] = "pyiceberg"
    context, options = polars.SQLContext(), engine.polars_options(endpoint)
    keys = {"s3.access-key-id": endpoint.access_key, "s3.secret-access-key": endpoint.secret_key}
    properties = {"s3.endpoint": endpoint.url, "s3.region": REGION, **keys}

    def open_table(name):
        if by_glob:
            context.register(name, polars.scan_parquet(tables[name]["glob"], storage_options=options))
            return
        table = StaticTable.from_metadata(tables[name]["metadata"], properties)
        context.register(name, polars.scan_iceberg(table, reader_override="native", storage_options=options))

    return open_table, lambda sql: context.execute(sql).collect().to_arrow()


def chdb(endpoint, tables, caches_metadata=False, file_cache=None, by_glob=False):
    """`file_cache` gives the `folder` and `mebibytes` of ClickHouse's filesystem cache."""
    import chdb.session

    if file_cache:
        settings = pathlib.Path(file_cache["folder"], "clickhouse.xml")
        settings.write_text(CLICKHOUSE_CACHE.format(**file_cache))
        session = chdb.session.Session(f":memory:?config-file={settings}")
        session.query("SET enable_filesystem_cache = 1, filesystem_cache_name = 'files'")
    else:
        session = chdb.session.Session()
    session.query("SET join_use_nulls = 1, use_cache_for_count_from_files = 0, use_query_condition_cache = 0")
    if not caches_metadata:
        session.query("SET use_iceberg_metadata_files_cache = 0, use_parquet_metadata_cache = 0")

    def open_table(name):
        if by_glob:
            url = _url(endpoint, tables[name]["glob"])
            session.query(f"CREATE TABLE {name} ENGINE = S3('{url}', '{endpoint.access_key}', '{endpoint.secret_key}')")
            return
        root, _, file = _url(endpoint, tables[name]["metadata"]).rpartition("/metadata/")
        session.query(
            f"CREATE TABLE {name} ENGINE = IcebergS3('{root}/', '{endpoint.access_key}', '{endpoint.secret_key}')"
            f" SETTINGS iceberg_metadata_file_path = 'metadata/{file}'"
        )

    return open_table, lambda sql: session.query(sql, "ArrowTable")


ENGINES = {each.__name__: each for each in (duckdb, polars, chdb)}


def _url(endpoint, location):
    return location.replace("s3:/", endpoint.url, 1)


def digest(table):
    return digest_of_rows(row.values() for row in table.to_pylist())


def digest_of_rows(rows):
    """Of rows in any order. Sums of floats depend on the order of their terms, so they are rounded."""
    rows = [[f"{it:.7g}" if isinstance(it, float) else str(it) for it in row] for row in rows]
    return hashlib.sha256(repr(sorted(rows)).encode()).hexdigest()


def main():
    lines = map(json.loads, sys.stdin)
    job = next(lines)
    open_table, query = ENGINES[job["engine"]](Endpoint(**job["endpoint"]), job["tables"], **job["options"])
    unopened = set(job["tables"])
    print(json.dumps("ready"), flush=True)
    for sql in lines:
        # Opening a table reads its metadata: done beforehand, it would warm a cold node for free.
        first_used = sorted(unopened & set(re.findall(r"\w+", sql)))
        unopened.difference_update(first_used)
        began = time.monotonic()
        for table in first_used:
            open_table(table)
        rows = query(sql)
        print(json.dumps([time.monotonic() - began, digest(rows)]), flush=True)


if __name__ == "__main__":
    main()
