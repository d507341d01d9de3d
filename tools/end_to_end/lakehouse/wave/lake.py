"""The wave's tables and queries, and a copy of its files for nginx."""

import pathlib
import tempfile

import duckdb
import duckdb_extensions

from .. import programs, tables
from ..endpoint import Endpoint
from ..process import Child, accepts, free_ports
from ..recorder import REPOSITORY
from ..seaweed import TABLE_BUCKET

GENERATED = REPOSITORY / "target" / "lakehouse"
TPCDS_TABLES = ["store_sales", "date_dim", "item"]
TABLES = [*tables.TABLES, *TPCDS_TABLES]
# At scale 1 and above: lineitem is seven files, six of them about 30 MB.
ROWS_A_FILE = 1_000_000
TPCDS_QUERIES = {
    "tpcds/fact_count": "SELECT count(*) FROM store_sales",
    "tpcds/monthly_sales": """SELECT d_year, d_moy, sum(ss_ext_sales_price) AS sales FROM store_sales
        JOIN date_dim ON ss_sold_date_sk = d_date_sk GROUP BY d_year, d_moy ORDER BY d_year, d_moy""",
    "tpcds/item_revenue": """SELECT i_item_id, sum(ss_ext_sales_price) AS revenue FROM store_sales
        JOIN item ON ss_item_sk = i_item_sk GROUP BY i_item_id ORDER BY revenue DESC, i_item_id LIMIT 100""",
}
NGINX = """
daemon off; master_process off; pid {folder}/pid; error_log stderr;
events {{}}
http {{
    access_log off; sendfile on; open_file_cache max=1000; keepalive_requests 1000000;
    server {{ listen {listen}; root {folder}; }}
}}
"""


def queries(prefixes=("",)):
    """SQL by `suite/name`, of the names that begin with one of `prefixes`; every engine gets the same text."""
    rows = _duckdb("tpch").execute("SELECT query_nr, query FROM tpch_queries()").fetchall()
    every = {**{f"tpch/q{number:02}": text for number, text in rows}, **TPCDS_QUERIES}
    return {name: text for name, text in every.items() if name.startswith(tuple(prefixes))}


def load(catalog, scale):
    load_tpch(catalog, scale)
    tables.load(catalog, _generate_tpcds(scale), TPCDS_TABLES, _rows_a_file(scale))


def load_tpch(catalog: object, scale: str) -> None:
    tables.load(catalog, tables.generate(scale, GENERATED), rows_a_file=_rows_a_file(scale))


def _rows_a_file(scale: str) -> int:
    return int(ROWS_A_FILE * min(float(scale), 1))


def describe(catalog, names=TABLES):
    """Each table's current metadata file and data files."""
    described = {}
    for name in names:
        table = catalog.load_table(f"{tables.NAMESPACE}.{name}")
        files = [task.file.file_path for task in table.scan().plan_files()]
        described[name] = {"metadata": table.metadata_location, "files": files}
    return described


def serve_copy(origin, folder):
    """nginx on a copy of the tables, and its endpoint. It ignores signatures."""
    s3 = origin.boto3()
    for key in s3.get_paginator("list_objects_v2").paginate(Bucket=TABLE_BUCKET).search("Contents[?Size > `0`].Key"):
        path = folder / TABLE_BUCKET / key
        path.parent.mkdir(parents=True, exist_ok=True)
        s3.download_file(TABLE_BUCKET, key, path)
    endpoint, settings = Endpoint(free_ports(1)[0], "any", "any"), folder / "nginx.conf"
    settings.write_text(NGINX.format(folder=folder, listen=endpoint.host))
    command = [programs.debian("nginx", "nginx-light"), "-c", settings]
    return Child("nginx", command, folder / "log", ready=lambda: accepts(endpoint.port)), endpoint


def _generate_tpcds(scale):
    folder = GENERATED / f"tpcds-{scale}"
    if folder.exists():
        return folder
    # The generator makes all 24 tables, which at larger scales do not fit into memory.
    with tempfile.TemporaryDirectory(dir=GENERATED) as scratch, _duckdb("tpcds", f"{scratch}/all.db") as connection:
        connection.execute(f"CALL dsdgen(sf = {float(scale)})")
        unfinished = pathlib.Path(tempfile.mkdtemp(dir=scratch))
        for name in TPCDS_TABLES:
            connection.table(name).write_parquet(str(unfinished / f"{name}.parquet"))
        unfinished.rename(folder)
    return folder


def _duckdb(extension, database=":memory:"):
    connection = duckdb.connect(database)
    duckdb_extensions.import_extension(extension, con=connection)
    connection.load_extension(extension)
    connection.execute("SET enable_progress_bar = false")
    return connection
