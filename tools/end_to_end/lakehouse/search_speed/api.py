"""A warm `QueryVectors`, sent by boto3, beside DuckDB's exact search of the same Iceberg table."""

import time

import pyarrow

from .. import wordnet
from ..query_speed import sides
from ..query_speed.report import Report
from ..query_speed.rounds import Case, WrongResult, measure
from ..query_speed.sides import DUCKDB, NILAS, Timed
from ..query_speed.stack import Stack
from ..vectors import VectorIndex, vectors_client
from .indexes import K, Truth, definitions

QUERIES = 20
RECALL_MIN = 0.95


def query_vectors(stack: Stack, report: Report) -> None:
    rows, queries = definitions(stack.options.scale), wordnet.queries(QUERIES)
    truth = Truth(wordnet.matrix(rows), queries)
    with (
        stack.query_process({"search.catalog": "lake", "search.index_rows_min": 1}) as process,
        sides.duckdb(stack.seaweed, stack.node.endpoint, caches_files=True) as duckdb,
    ):
        index = VectorIndex.create(vectors_client(process), wordnet.DIMENSION, "cosine")
        # Much faster than PutVectors. A key is the row's number.
        table = stack.catalog.load_table(index.table)
        columns = [[str(row) for row in range(len(rows))], rows["embedding"], ["{}"] * len(rows)]
        schema = table.schema().as_arrow()
        table.append(pyarrow.table(columns, names=schema.names).cast(schema))
        process.restart()
        process.sql(f"CREATE INDEX ON {index.table} USING vamana (vector) WITH (metric = 'cosine')")
        index = index.through(vectors_client(process))
        namespace, name = index.table.split(".")

        def checked(side: str, seconds: float, keys: list[list[str]]) -> Timed:
            recall = truth.recall([[int(key) for key in each] for each in keys])
            if recall < RECALL_MIN:
                raise WrongResult(f"api, {side}: the recall is {recall}")
            report.add(f"api/{side}-recall", recall)
            return seconds / QUERIES, []

        def through_api() -> Timed:
            vectors, began = queries.tolist(), time.perf_counter()
            found = [index.query(vector, K, returnDistance=True) for vector in vectors]
            return checked(NILAS, time.perf_counter() - began, [[hit["key"] for hit in each] for each in found])

        def through_duckdb() -> Timed:
            distances = (f"list_cosine_distance(vector, '{vector}'::FLOAT[])" for vector in queries.tolist())
            found = [duckdb.run(f"SELECT key, {each} AS d FROM {name} ORDER BY d LIMIT {K}", namespace) for each in distances]
            return checked(DUCKDB, sum(seconds for seconds, _ in found), [[row[0] for row in each] for _, each in found])

        times = measure("api", {"query": Case({NILAS: through_api, DUCKDB: through_duckdb})}, stack.options.rounds)
        metrics = process.metrics()
        report.add(f"api/{NILAS}-cache-MiB", metrics['nilas_query_cache_size_bytes{cache="search"}'] / 2**20)
        report.add(f"api/{NILAS}-file-MiB", metrics["nilas_query_spill_bytes"] / 2**20)
    report.add_times("api", times, {DUCKDB: 0.1})
