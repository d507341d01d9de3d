"""DuckDB, Trino and Spark, without caches of their own. Each JVM starts once, and has a catalog for each side."""

import concurrent.futures
import contextlib
import pathlib
from collections.abc import Mapping

from .. import engine, spark, tables, trino
from ..endpoint import Endpoint
from ..seaweed import Seaweed
from ..spark_session import SparkSession
from . import plan


class Engines:
    """`endpoints` are by the name of the side. `stack` ends the engines."""

    def __init__(self, seaweed: Seaweed, endpoints: Mapping[str, Endpoint], folder: pathlib.Path, stack: contextlib.ExitStack):
        catalogs = {side: trino.seaweed_catalog(seaweed, endpoint) for side, endpoint in endpoints.items()}
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            # Spark's default catalog bypasses all sides. It compacts.
            session = SparkSession(seaweed.catalog_url, spark.seaweed_properties(seaweed, seaweed.endpoint), folder)
            self._spark = stack.enter_context(session)
            configured = pool.submit(self._add_spark_catalogs, seaweed, endpoints)
            self._trino = stack.enter_context(trino.Trino(folder / "trino", catalogs))
            configured.result()
        self._duckdb = {side: stack.enter_context(engine.attach_duckdb(seaweed, it)) for side, it in endpoints.items()}
        for connection in self._duckdb.values():
            connection.execute("SET enable_progress_bar = false")

    def rows(self, name: str, side: str, query: plan.Query) -> list[list[int]]:
        text = query.sql.format(schema=f"{'lake' if name == 'duckdb' else side}.{tables.NAMESPACE}")
        if name == "duckdb":
            return [list(row) for row in self._duckdb[side].execute(text).fetchall()]
        if name == "trino":
            return self._trino.sql(text, catalog=side)
        return [list(row.values()) for row in self._spark.sql(text)]

    def compact_today(self) -> None:
        table, where = f"{tables.NAMESPACE}.{plan.EVENTS}", f"day = {plan.TODAY[0]}"
        options = "map('rewrite-all', 'true')"
        self._spark.sql(f"CALL system.rewrite_data_files(table => '{table}', where => '{where}', options => {options})")

    def _add_spark_catalogs(self, seaweed: Seaweed, endpoints: Mapping[str, Endpoint]) -> None:
        factory = spark.installation()[f"spark.sql.catalog.{spark.CATALOG}.s3.client-factory-impl"]
        common = {"type": "rest", "uri": seaweed.catalog_url, "cache-enabled": "false", "s3.client-factory-impl": factory}
        for side, endpoint in endpoints.items():
            self._spark.sql(f"SET spark.sql.catalog.{side} = org.apache.iceberg.spark.SparkCatalog")
            for name, value in (common | spark.seaweed_properties(seaweed, endpoint)).items():
                self._spark.sql(f"SET `spark.sql.catalog.{side}.{name}` = {value}")
