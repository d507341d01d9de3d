"""The engines, each connected to every side. An engine's cache of data files is on only for the side `OWN`.

perf/README.md says what each of those caches does. All other settings are the same on every side.
"""

import contextlib
import dataclasses
import json
import pathlib
import subprocess
import sys
from collections.abc import Callable, Mapping

from .. import engine, spark, tables, trino
from ..endpoint import REGION, Endpoint
from ..matrix import install
from ..node import quiet_environment
from ..process import DIE_WITH_PARENT
from ..spark_session import SparkSession
from . import plan
from .sides import DIRECT, OWN

# The day's column chunks are small. ClickHouse's cache aligns reads to 4 MiB and Trino's to 1 MiB, and ClickHouse reads
# through gaps of 4 MiB. With those defaults, unwanted columns would crowd the dashboard out of the engines' own caches.
BLOCK_BYTES = 128 << 10
CLICKHOUSE_PACKAGES = "chDB"
CLICKHOUSE_CACHE = """<filesystem_caches><files>
<path>{folder}</path><max_size>{bytes}</max_size><max_file_segment_size>{segment_bytes}</max_file_segment_size>
<boundary_alignment>{block_bytes}</boundary_alignment>
</files></filesystem_caches>"""
# Its default. A segment must fit into both of the cache's queues, so only a test's tiny cache gets smaller ones.
CLICKHOUSE_SEGMENT_BYTES_MAX = 32 << 20


@dataclasses.dataclass(frozen=True)
class Place:
    """Where an engine finds the tables on one side."""

    catalog_url: str
    endpoint: Endpoint


@dataclasses.dataclass(frozen=True)
class Setup:
    # By side.
    places: Mapping[str, Place]
    folder: pathlib.Path
    own_cache_bytes: int
    # Ends the engine.
    stack: contextlib.ExitStack


class Engine:
    def rows(self, side: str, query: plan.Query) -> list[list[int]]:
        raise NotImplementedError

    def own_cache_held_bytes(self) -> int:
        return 0


class DuckDb(Engine):
    """A database for each side, in this process."""

    def __init__(self, setup: Setup, has_cache: bool = True) -> None:
        self._connections = {}
        for side, place in setup.places.items():
            connection = self._connections[side] = setup.stack.enter_context(engine.connect_duckdb(place.endpoint))
            connection.execute("SET enable_progress_bar = false")
            options = f"TYPE iceberg, ENDPOINT '{place.catalog_url}', AUTHORIZATION_TYPE 'none', ACCESS_DELEGATION_MODE 'none'"
            connection.execute(f"ATTACH '' AS lake ({options})")
            if side == OWN and has_cache:
                # The cache has no limit of its own. It takes the memory that queries leave free.
                connection.execute(f"SET enable_external_file_cache = true; SET memory_limit = '{setup.own_cache_bytes}B'")
                connection.execute("SET temp_directory = ''")

    def rows(self, side: str, query: plan.Query) -> list[list[int]]:
        return list(map(list, self._connections[side].execute(query.sql(f"lake.{tables.NAMESPACE}.{query.table}")).fetchall()))

    def own_cache_held_bytes(self) -> int:
        text = "SELECT memory_usage_bytes FROM duckdb_memory() WHERE tag = 'EXTERNAL_FILE_CACHE'"
        return int(self._connections[OWN].execute(text).fetchone()[0])


class ClickHouse(Engine):
    """A process for each side."""

    def __init__(self, setup: Setup) -> None:
        self._files = setup.folder / "files"
        self._processes = {side: self._start(side, setup) for side in setup.places}
        for side, place in setup.places.items():
            # These two would return parts of an earlier result.
            self._execute(side, "SET use_cache_for_count_from_files = 0, use_query_condition_cache = 0")
            self._execute(side, f"SET allow_database_iceberg = 1, remote_read_min_bytes_for_seek = {BLOCK_BYTES}")
            if side == OWN:
                self._execute(side, "SET enable_filesystem_cache = 1, filesystem_cache_name = 'files'")
            source = f"DataLakeCatalog('{place.catalog_url}/v1', '{place.endpoint.access_key}', '{place.endpoint.secret_key}')"
            storage = f"storage_endpoint = '{place.endpoint.url}/{tables.TABLE_BUCKET}', vended_credentials = false"
            self._execute(side, f"CREATE DATABASE lake ENGINE = {source} SETTINGS catalog_type = 'rest', warehouse = 'lake', {storage}")

    def rows(self, side: str, query: plan.Query) -> list[list[int]]:
        return self._execute(side, query.sql(f"lake.`{tables.NAMESPACE}.{query.table}`"))

    def own_cache_held_bytes(self) -> int:
        return _disk_bytes(self._files)

    def _start(self, side: str, setup: Setup) -> subprocess.Popen[str]:
        segment_bytes = min(CLICKHOUSE_SEGMENT_BYTES_MAX, setup.own_cache_bytes // 3)
        sizes = {"bytes": setup.own_cache_bytes, "segment_bytes": segment_bytes, "block_bytes": BLOCK_BYTES}
        cache = CLICKHOUSE_CACHE.format(folder=self._files, **sizes)
        configuration = setup.folder / f"{side}.xml"
        configuration.write_text(f"<clickhouse>{cache if side == OWN else ''}</clickhouse>")
        command = [*DIE_WITH_PARENT, sys.executable, "-m", "lakehouse.day.clickhouse", str(configuration)]
        variables = {"PYTHONPATH": str(install.python_path(CLICKHOUSE_PACKAGES)), "AWS_EC2_METADATA_DISABLED": "true"}
        environment = quiet_environment() | variables | {"AWS_REGION": REGION}
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd=engine.FOLDER, env=environment)
        return setup.stack.enter_context(process)

    def _execute(self, side: str, statement: str) -> list[list[int]]:
        process = self._processes[side]
        assert process.stdin and process.stdout
        print(json.dumps(statement), file=process.stdin, flush=True)
        rows: list[list[int]] = json.loads(process.stdout.readline() or sys.exit(f"ClickHouse failed on the side {side}: {statement}"))
        return rows


class Trino(Engine):
    """One server, with a catalog for each side."""

    def __init__(self, setup: Setup) -> None:
        self._files = setup.folder / "files"
        catalogs = {side: trino.open_catalog(place.catalog_url, place.endpoint) for side, place in setup.places.items()}
        if own := setup.places.get(OWN):
            cache = trino.file_cache(own.endpoint, setup.folder, setup.own_cache_bytes >> 20, BLOCK_BYTES)
            catalogs[OWN] = trino.open_rest_catalog(own.catalog_url) + cache
        self._server = setup.stack.enter_context(trino.Trino(setup.folder / "server", catalogs))

    def rows(self, side: str, query: plan.Query) -> list[list[int]]:
        return self._server.sql(query.sql(f"{tables.NAMESPACE}.{query.table}"), catalog=side)

    def own_cache_held_bytes(self) -> int:
        return _disk_bytes(self._files)


class Spark(Engine):
    """One session, with a catalog for each side. Spark cannot cache data files, so its own cache is that of manifests."""

    def __init__(self, setup: Setup) -> None:
        direct = setup.places[DIRECT]
        self._session = setup.stack.enter_context(SparkSession(direct.catalog_url, _spark_properties(direct), setup.folder))
        for side, place in setup.places.items():
            self._session.sql(f"SET spark.sql.catalog.{side} = org.apache.iceberg.spark.SparkCatalog")
            for name, value in (_spark_properties(place) | {"io.manifest.cache-enabled": str(side == OWN).lower()}).items():
                self._session.sql(f"SET `spark.sql.catalog.{side}.{name}` = {value}")

    def rows(self, side: str, query: plan.Query) -> list[list[int]]:
        return [list(row.values()) for row in self._session.sql(query.sql(f"{side}.{tables.NAMESPACE}.{query.table}"))]


BY_NAME: dict[str, Callable[[Setup], Engine]] = {
    plan.BATCH: lambda setup: DuckDb(setup, has_cache=False),
    plan.DUCKDB: DuckDb,
    plan.CLICKHOUSE: ClickHouse,
    plan.TRINO: Trino,
    plan.SPARK: Spark,
}


def _spark_properties(place: Place) -> dict[str, str]:
    return {
        "type": "rest",
        "uri": place.catalog_url,
        # With this cache of tables, Spark would not see the commits.
        "cache-enabled": "false",
        "client.region": REGION,
        "s3.client-factory-impl": spark.installation()[f"spark.sql.catalog.{spark.CATALOG}.s3.client-factory-impl"],
        "s3.endpoint": place.endpoint.url,
        "s3.path-style-access": "true",
        "s3.access-key-id": place.endpoint.access_key,
        "s3.secret-access-key": place.endpoint.secret_key,
    }


def _disk_bytes(folder: pathlib.Path) -> int:
    """Without the holes of sparse files."""
    return sum(512 * path.stat().st_blocks for path in folder.rglob("*") if path.is_file())
