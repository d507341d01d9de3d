"""Tables of vectors, searches of them in SQL, and NumPy's results for the same searches."""

import json
import re
from typing import Any

import numpy
import pyarrow
from pyiceberg.table.statistics import StatisticsFile

from . import wordnet
from .handmade import place, puffin
from .query import QueryProcess
from .query_files import WrittenTable
from .wordnet import Matrix

INDEX, SKETCH = "nilas-vamana-v1", "apache-datasketches-theta-v1"
# External commits are seen at once, and no build starts by itself.
MANUAL = {"search.index_rows_min": 1_000_000_000}
TOLERANCE = 1e-6


def random_vectors(count: int, dimension: int, seed: int = 0) -> Matrix:
    return numpy.random.default_rng(seed).standard_normal((count, dimension), numpy.float32)


def rows_of(vectors: Matrix, first_id: int = 0) -> Any:
    """An Arrow table of `id`, `note` and `embedding`."""
    ids = range(first_id, first_id + len(vectors))
    return pyarrow.table({"id": list(ids), "note": [f"the note of row {id}" for id in ids], "embedding": wordnet.column(vectors)})


def distances(vectors: Matrix, vector: Any, metric: str = "cosine") -> Any:
    """The distance of each row, in double precision."""
    rows, wanted = numpy.asarray(vectors, numpy.float64), numpy.asarray(vector, numpy.float64)
    if metric == "euclidean":
        return numpy.linalg.norm(rows - wanted, axis=1)
    return 1 - rows @ wanted / (numpy.sqrt(numpy.vecdot(rows, rows)) * numpy.linalg.norm(wanted))


def recall(found: list[list[Any]], ids: Any, true_distances: Any, k: int = 10) -> float:
    """The share of `found` that is as near as the true `k`th row. `ids` are the rows that may be returned, in ascending order.

    Fails unless there are as many rows as there can be, each of them once, with exact and ascending distances."""
    found_ids, found_distances = [row[0] for row in found], [row[1] for row in found]
    assert len(set(found_ids)) == len(found) == min(k, len(ids)) and numpy.isin(found_ids, ids).all(), found_ids
    assert found_distances == sorted(found_distances)
    expected = true_distances[numpy.searchsorted(ids, found_ids)]
    numpy.testing.assert_allclose(found_distances, expected, rtol=0, atol=TOLERANCE)
    return float(numpy.mean(expected <= numpy.sort(true_distances)[len(found) - 1] + TOLERANCE)) if found else 1.0


class VectorTable(WrittenTable):
    """A table that PyIceberg writes, with one data file for each of `parts`. Its vectors are in `embedding`."""

    def __init__(self, query: QueryProcess, *parts: Any, properties: dict[str, str] | None = None) -> None:
        super().__init__(query, None)
        table = query.catalog.create_table(self.name, parts[0].schema, properties=properties or {})
        for part in parts:
            table.append(part)

    def create_index(self, options: str = "") -> dict[str, Any]:
        """The row that `CREATE INDEX` returns."""
        result = self.query.result(f"CREATE INDEX ON {self} USING vamana (embedding) {options and f'WITH ({options})'}")
        return dict(zip((column["name"] for column in result["columns"]), *result["rows"], strict=True))

    def search(
        self,
        vector: Any,
        k: int = 10,
        where: str | None = None,
        *,
        select: str = "SELECT id, _distance",
        version: object = None,
        process: QueryProcess | None = None,
        **options: Any,
    ) -> list[list[Any]]:
        name = self.name if version is None else f"{self}@{version}"
        text = f"{select} FROM vector_search($1, 'embedding', $2, $3, $4)"
        return (process or self.query).sql(text, [name, numpy.asarray(vector).tolist(), k, where], **options)

    def explain(self, vector: Any, k: int = 10, where: str | None = None, **options: Any) -> dict[str, str]:
        """What `EXPLAIN ANALYZE` says about a search, such as its `method`."""
        [[_, plan]] = self.search(vector, k, where, select="EXPLAIN ANALYZE SELECT id", **options)
        [line] = re.findall(r"VectorSearch: (.*)", plan)
        return dict(re.findall(r"(\w+)=(\w+)", line))

    def statistics(self) -> dict[int, Any]:
        """The statistics files, by snapshot."""
        return {file.snapshot_id: file for file in self.load().metadata.statistics}

    def stored_statistics(self) -> set[str]:
        """The locations of the statistics files in the bucket."""
        bucket, folder = place(f"{self.load().location()}/metadata/")
        keys = (each["Key"] for each in self.s3.list_objects_v2(Bucket=bucket, Prefix=folder)["Contents"])
        return {f"s3://{bucket}/{key}" for key in keys if key.endswith(".stats")}

    def content(self, file: Any) -> bytes:
        bucket, key = place(file.statistics_path)
        return bytes(self.s3.get_object(Bucket=bucket, Key=key)["Body"].read())

    def blobs(self) -> list[tuple[str, bytes]]:
        """The type and bytes of each blob in the current snapshot's statistics file."""
        file = self.statistics()[self.load().metadata.current_snapshot_id]
        body = self.content(file)
        entries = json.loads(body[4 - file.file_footer_size_in_bytes : -12])["blobs"]
        return [(each["type"], body[each["offset"] :][: each["length"]]) for each in entries]

    def footer(self) -> Any:
        """The footer of the current snapshot's statistics file."""
        file = self.statistics()[self.load().metadata.current_snapshot_id]
        return json.loads(self.content(file)[4 - file.file_footer_size_in_bytes : -12])

    def add_sketch(self, sketch: bytes) -> str:
        """Gives the current snapshot a statistics file as another engine would, and returns its location."""
        table = self.load()
        snapshot = table.current_snapshot()
        body, _ = puffin([(SKETCH, sketch, {"ndv": "4"}, snapshot.snapshot_id, snapshot.sequence_number)])
        location = f"{table.location()}/metadata/{snapshot.snapshot_id}-sketch.stats"
        self.s3.put_object(Bucket=place(location)[0], Key=place(location)[1], Body=body)
        blob = {"type": SKETCH, "snapshot-id": snapshot.snapshot_id, "sequence-number": snapshot.sequence_number, "fields": [1]}
        sizes = {"file-size-in-bytes": len(body), "file-footer-size-in-bytes": len(body) - 4 - len(sketch)}
        file = {"snapshot-id": snapshot.snapshot_id, "statistics-path": location, **sizes, "blob-metadata": [blob]}
        table.update_statistics().set_statistics(StatisticsFile.model_validate(file)).commit()
        return location
