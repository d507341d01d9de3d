"""Measures a warm, repeated query on Iceberg, Delta and plain Parquet: through nodes on default settings, and directly.

Each side has its own proxy before the origin, so a node's background requests count too.
"""

import argparse
import contextlib
import dataclasses
import functools
import itertools
import pathlib
import sys
import tempfile
import time
import types
from collections.abc import Callable, Sequence
from typing import Any

import duckdb
import pyarrow

from . import engine, node, oracle, tables, watch
from .catalog_proxy import ProxyNode, vending_seaweed
from .cluster import NODE_KEYS, Cluster
from .endpoint import Endpoint
from .matrix import install
from .oracle import Row
from .query_speed import rounds
from .query_speed.report import Report, add_output_flags, machine_facts
from .query_speed.sides import Timed
from .recorder import REPOSITORY, Recorder
from .seaweed import OBJECT_BUCKET, TABLE_BUCKET
from .wave.lake import GENERATED
from .wave.report import AIM_LATENCY_MS
from .wave.run import build_recorder

COMMITS = 5
MEMBERS = ("a", "b", "c")
# One for each member. The second also follows the background listing that finds a table's root.
WARM_UP_ROUNDS = len(MEMBERS)
# What counts as no slower.
RATIO_MAX = 1.05
# Pinned nodes would all share the first core.
UNPINNED = {"server.pin": False}
TABLE = f"{tables.NAMESPACE}.lineitem"
DELTA = f"s3://{OBJECT_BUCKET}/delta"
PARQUET = f"s3://{OBJECT_BUCKET}/parquet/*/*.parquet"
# TPC-H's first query, without the products and averages that engines round differently.
QUERY = """SELECT l_returnflag, l_linestatus, sum(l_quantity) AS quantity, sum(l_extendedprice) AS price, count(*) AS items
    FROM {} WHERE l_shipdate <= DATE '1998-09-02' GROUP BY l_returnflag, l_linestatus"""

Query = Callable[[], Sequence[Row]]


@dataclasses.dataclass
class Traffic:
    """What reached the origin."""

    requests: int
    body_bytes: int
    files: int


class Side:
    """One way to run the query. The traffic of a run includes all that reached the origin since the previous run."""

    def __init__(self, origin: Recorder, query: Query) -> None:
        self.origin, self.query = origin, query
        self.traffic: list[Traffic] = []
        self._mark = origin.mark()

    def run(self) -> Timed:
        began = time.perf_counter()
        rows = self.query()
        seconds = time.perf_counter() - began
        records = self.origin.since(self._mark)
        self._mark += len(records)
        reads = [each for each in records if not each["query"] and each["status"] in (200, 206)]
        self.traffic.append(Traffic(len(records), sum(it["bytes_sent"] for it in reads), len({it["path"] for it in reads})))
        return seconds, rows


class FootersOnly(Side):
    """Each run has a new node, through which DuckDB has read only the footers."""

    def __init__(self, lake: "Lake") -> None:
        super().__init__(lake.new_origin(), list)
        self._lake = lake

    def run(self) -> Timed:
        with contextlib.ExitStack() as stack:
            started = node.Node(self.origin.endpoint, self._lake.new_folder(), UNPINNED, shards=1)
            stack.callback(started.stop)
            connection = stack.enter_context(engine.connect_duckdb(started.endpoint))
            connection.execute(f"FROM parquet_file_metadata('{PARQUET}')").fetchall()
            self.query, self._mark = in_duckdb(connection, f"'{PARQUET}'"), self.origin.mark()
            return super().run()


class Lake(contextlib.ExitStack):
    """The origin with the same rows in all three formats, and the report on them."""

    def __init__(self, arguments: argparse.Namespace) -> None:
        super().__init__()
        self.arguments = arguments
        self.report = Report(machine_facts() | {name: getattr(arguments, name) for name in ("scale", "rounds", "wait")})
        self._folder = self.enter_context(tempfile.TemporaryDirectory(prefix="nilas-repeated-"))
        self.seaweed = self.own(vending_seaweed(self.new_folder()))
        self.metadata_location = ""
        self.expected: Sequence[Row] = []

    def own(self, server: Any) -> Any:
        self.callback(server.stop)
        return server

    def new_folder(self) -> pathlib.Path:
        return pathlib.Path(tempfile.mkdtemp(dir=self._folder))

    def new_origin(self) -> Recorder:
        return self.own(Recorder(self.seaweed.endpoint, self.new_folder(), AIM_LATENCY_MS))

    def load(self) -> None:
        """Writes `lineitem`, partitioned by year, in several commits. The plain files are copies of Iceberg's."""
        source, endpoint = tables.generate(self.arguments.scale, GENERATED) / "lineitem.parquet", self.seaweed.endpoint
        with duckdb.connect() as local:
            self.expected = in_duckdb(local, f"'{source}'")()
            rows = local.execute(f"SELECT *, year(l_shipdate) AS year FROM '{source}'").to_arrow_table()
        catalog = tables.open_catalog(self.seaweed, endpoint)
        catalog.create_namespace(tables.NAMESPACE)
        iceberg = catalog.create_table(TABLE, rows.schema)
        iceberg.update_spec().add_identity("year").commit()
        rows_a_commit = -(-len(rows) // COMMITS)
        for number in range(COMMITS):
            batch = rows.slice(number * rows_a_commit, rows_a_commit)
            iceberg.append(batch)
            options = engine.polars_options(endpoint)
            deltalake().write_deltalake(DELTA, batch, mode="append", partition_by=["year"], storage_options=options)
        s3 = endpoint.boto3()
        for number, file in enumerate(task.file for task in iceberg.scan().plan_files()):
            key = f"parquet/year={file.partition[0]}/part-{number}.parquet"
            s3.copy_object(Bucket=OBJECT_BUCKET, Key=key, CopySource=file.file_path.removeprefix("s3://"))
        self.metadata_location = iceberg.metadata_location

    def on_iceberg(self, endpoint: Endpoint) -> Query:
        return in_duckdb(self.enter_context(engine.attach_duckdb(self.seaweed, endpoint)), TABLE)

    def on_parquet(self, endpoint: Endpoint) -> Query:
        return in_duckdb(self.enter_context(engine.connect_duckdb(endpoint)), f"'{PARQUET}'")

    def direct(self, query_on: Callable[[Endpoint], Query]) -> Side:
        origin = self.new_origin()
        return Side(origin, query_on(origin.endpoint))

    def through_node(self, query_on: Callable[[Endpoint], Query], **options: Any) -> Side:
        origin = self.new_origin()
        started = self.own(node.Node(origin.endpoint, self.new_folder(), UNPINNED, shards=1, **options))
        if "catalogs" in options:
            watch.wait_until_warm(started, {"lineitem": self.metadata_location})
        return Side(origin, query_on(started.endpoint))

    def catalog(self) -> dict[str, object]:
        """An item of `[[catalog]]` that polls at the default interval."""
        return {name: value for name, value in watch.catalog_settings(self.seaweed).items() if name != "poll_interval"}

    def measure(self, name: str, sides: dict[str, Side], aims: dict[str, float], is_once: bool = False) -> None:
        """Compares the side `node` with the others. Counts are those of the worst round."""
        count, warm_up = (1, 0) if is_once else (self.arguments.rounds, WARM_UP_ROUNDS)
        case = rounds.Case({label: side.run for label, side in sides.items()}, dict.fromkeys(sides, self.expected))
        times = rounds.measure(name, {"query": case}, count, warm_up)
        self.report.add_times(name, times, {side: aims[f"time-vs-{side}"] for side in sides if f"time-vs-{side}" in aims})
        ours, direct = sides["node"].traffic[-count:], sides["direct"].traffic[-1]
        requests, body_bytes = max(it.requests for it in ours), max(it.body_bytes for it in ours)
        figures = {
            "requests": requests,
            "body-bytes": body_bytes,
            "requests-per-file": requests / direct.files,
            "requests-vs-direct": requests / direct.requests,
            "body-bytes-vs-direct": body_bytes / direct.body_bytes,
            "direct-requests": direct.requests,
            "direct-body-bytes": direct.body_bytes,
            "files": direct.files,
        }
        for figure, value in figures.items():
            self.report.add(f"{name}/{figure}", value, aims.get(figure))


@functools.cache
def deltalake() -> types.ModuleType:
    sys.path.append(str(install.python_path("deltalake")))
    import deltalake

    return deltalake


def in_duckdb(connection: duckdb.DuckDBPyConnection, table: str) -> Query:
    return lambda: connection.execute(QUERY.format(table)).fetchall()


def on_delta(endpoint: Endpoint) -> Query:
    """Each query opens the table, and so reads its log."""

    def query() -> Sequence[Row]:
        table = deltalake().DeltaTable(DELTA, storage_options=engine.polars_options(endpoint))
        reader = deltalake().QueryBuilder().register("lineitem", table).execute(QUERY.format("lineitem"))
        return oracle.rows_of(pyarrow.table(reader.read_all()))

    return query


def watched(lake: Lake, direct: Side) -> dict[str, Side]:
    sides = {"node": lake.through_node(lake.on_iceberg, catalogs=[lake.catalog()]), "direct": direct}
    if baseline := lake.arguments.baseline_binary:
        sides["baseline"] = lake.through_node(lake.on_iceberg, catalogs=[lake.catalog()], server=baseline)
    lake.measure("watched", sides, {"requests": 0, "time-vs-baseline": RATIO_MAX})
    return sides


def vended(lake: Lake, direct: Side) -> dict[str, Side]:
    origin, own = lake.new_origin(), lake.seaweed.endpoint
    proxy = lake.own(ProxyNode(origin.endpoint, lake.new_folder(), lake.catalog(), keys=UNPINNED, shards=1))
    watch.wait_until_warm(proxy, {"lineitem": lake.metadata_location})
    catalog = tables.open_catalog(lake.seaweed, own)
    keys = {catalog.load_table(TABLE).config["s3.session-token"] for _ in range(2)}
    assert len(keys) == 2, "the catalog does not vend a new key for each load"

    def new_caller() -> dict[str, Side]:
        """It has its own OAuth2 token, and no key but the vended ones."""
        connection = lake.enter_context(engine.connect_duckdb(own))
        connection.execute("DROP SECRET data")
        login = f"CLIENT_ID '{own.access_key}', CLIENT_SECRET '{own.secret_key}'"
        connection.execute(f"ATTACH 's3://{TABLE_BUCKET}' AS lake (TYPE iceberg, ENDPOINT '{proxy.url}', {login})")
        return {"node": Side(origin, in_duckdb(connection, f"lake.{TABLE}")), "direct": direct}

    lake.measure("vended", new_caller(), {"requests": 0})
    sides = new_caller()
    lake.measure("vended-new-caller", sides, {"requests-per-file": 1, "body-bytes": 0}, is_once=True)
    return sides


def unwatched(lake: Lake, direct: Side) -> dict[str, Side]:
    """The members get the queries in turn."""
    origin = lake.new_origin()
    cluster = lake.enter_context(Cluster(origin.endpoint, lake.new_folder(), dict.fromkeys(NODE_KEYS) | UNPINNED, shards=1))
    queries = itertools.cycle([lake.on_iceberg(member.endpoint) for member in cluster.form(*MEMBERS)])
    sides = {"node": Side(origin, lambda: next(queries)()), "direct": direct}
    lake.measure("cluster", sides, {})
    return sides


def measure_all(lake: Lake) -> None:
    direct = lake.direct(lake.on_iceberg)
    one_for_each_file: dict[str, float] = {"requests-per-file": 1, "body-bytes": 0}
    waiting: list[tuple[str, dict[str, Side], dict[str, float]]] = [
        ("watched-later", watched(lake, direct), {"requests": 0}),
        ("vended-later", vended(lake, direct), one_for_each_file),
        ("cluster-later", unwatched(lake, direct), one_for_each_file),
    ]
    end = time.monotonic() + lake.arguments.wait
    sides = {"node": lake.through_node(on_delta), "direct": lake.direct(on_delta)}
    lake.measure("delta", sides, {"requests-vs-direct": 0.3, "time-vs-direct": 0.5})
    direct, no_worse = lake.direct(lake.on_parquet), {"requests-vs-direct": RATIO_MAX, "time-vs-direct": RATIO_MAX}
    lake.measure("parquet", {"node": lake.through_node(lake.on_parquet), "direct": direct}, no_worse | {"body-bytes": 0})
    lake.measure("parquet-footers", {"node": FootersOnly(lake), "direct": direct}, no_worse)
    time.sleep(max(0, end - time.monotonic()))
    for name, sides, aims in waiting:
        lake.measure(name, sides, aims, is_once=True)
    lake.measure("cluster-later-next-member", waiting[-1][1], one_for_each_file, is_once=True)


def main() -> None:
    parser = argparse.ArgumentParser(prog="cargo perf repeated", description=__doc__)
    parser.add_argument("--scale", default="0.5", help="of TPC-H; default: %(default)s")
    parser.add_argument("--rounds", type=int, default=7, metavar="N", help="default: %(default)s")
    parser.add_argument("--wait", type=int, default=600, metavar="SECONDS", help="before the later queries; default: %(default)s")
    parser.add_argument("--server-binary", type=pathlib.Path, default=REPOSITORY / "target/release/nilas-server")
    parser.add_argument("--baseline-binary", type=pathlib.Path, help="another nilas-server to time on the watched table")
    add_output_flags(parser)
    arguments = parser.parse_args()
    if not 1 <= arguments.rounds <= 15 or arguments.wait < 0:
        parser.error("--rounds must be 1 to 15, so that they end before a vended key is replaced, and --wait at least 0")
    node.SERVER = arguments.server_binary
    build_recorder()
    with Lake(arguments) as lake:
        lake.load()
        measure_all(lake)
        lake.report.finish("repeated", arguments)


if __name__ == "__main__":
    main()
