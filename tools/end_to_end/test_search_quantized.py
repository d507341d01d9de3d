"""Quantised vectors in `nilas-query`: their results, their memory, and their temporary files."""

import contextlib
import os
import pathlib
import shutil
import tempfile

import numpy
import pytest

from lakehouse.client import until
from lakehouse.recorder import REPOSITORY
from lakehouse.search import MANUAL, VectorTable, distances, random_vectors, recall, rows_of
from test_query_table_access import refusal
from test_search import CACHE_BYTES

pytestmark = pytest.mark.usefixtures("needs_node")

# Just over the 1 MiB from which a data file is quantised.
ROWS = 1100
VECTORS = random_vectors(ROWS + 20, 8) @ random_vectors(8, 256, seed=1) + 3
FILE_BYTES = VECTORS[:ROWS].nbytes
SPILL_BYTES = "nilas_query_spill_bytes"
WAIT_SECONDS_MAX = 120


@pytest.fixture
def keys():
    """Settings with a spill directory on a disk. The default one may be a tmpfs."""
    with tempfile.TemporaryDirectory(dir=REPOSITORY / "target") as folder:
        yield {**MANUAL, "query.spill_path": folder}


def check(table, ids=range(ROWS), metric="cosine", where=None):
    ids = numpy.array(ids)
    for wanted in VECTORS[[0, -1]]:
        found = table.search(wanted, 10, where, select="SELECT id, _distance, embedding")
        assert recall(found, ids, distances(VECTORS[ids], wanted, metric)) == 1
        assert all(numpy.array_equal(numpy.float32(vector), VECTORS[id]) for id, _, vector in found)


def test_results_are_exact_and_the_cache_holds_no_floats_even_after_a_build(query, keys):
    with query.start(keys) as process:
        table = VectorTable(process, rows_of(VECTORS[:ROWS]), rows_of(VECTORS[ROWS:], ROWS))
        process.sql(f"DELETE FROM {table} WHERE id % 7 = 0")
        ids = numpy.flatnonzero(numpy.arange(len(VECTORS)) % 7)
        check(table, ids)
        for files, metric in enumerate(["cosine", "euclidean"], 1):
            assert table.create_index(f"metric = '{metric}'").items() >= {"rows": len(ids), "skipped_rows": 0}.items()
            assert int(table.explain(VECTORS[0])["visited_nodes"]) > 0
            check(table, ids, metric)
            check(table, ids[ids < 50], metric, "id < 50")
            metrics = process.metrics()
            assert metrics[SPILL_BYTES] == files * FILE_BYTES > 2 * metrics[CACHE_BYTES]


def test_floats_stay_in_memory_beyond_half_of_the_spill_space(query, keys):
    with query.start({**keys, "query.spill_bytes": "4MiB"}) as process:
        for _ in range(2):
            check(VectorTable(process, rows_of(VECTORS[:ROWS])))
        metrics = process.metrics()
        assert metrics[SPILL_BYTES] == FILE_BYTES < metrics[CACHE_BYTES]


def test_an_eviction_frees_the_file(query, keys):
    with query.start({**keys, "search.cache_bytes": "2MiB"}) as process:
        check(VectorTable(process, rows_of(VECTORS[:ROWS])))
        assert process.metrics()[SPILL_BYTES] == FILE_BYTES
        others = [VectorTable(process, rows_of(VECTORS[:1000])) for _ in range(2)]

        def is_freed():
            return all(table.search(VECTORS[0]) for table in others) and process.metrics()[SPILL_BYTES] == 0

        until("the file is freed", is_freed, WAIT_SECONDS_MAX)


def test_a_damaged_file_fails_one_search(query, keys):
    with query.start(keys) as process:
        table = VectorTable(process, rows_of(VECTORS[:ROWS]))
        check(table)
        # The file has no name.
        for descriptor in pathlib.Path(f"/proc/{process.pid}/fd").iterdir():
            with contextlib.suppress(FileNotFoundError):
                if descriptor.readlink().is_relative_to(os.path.realpath(keys["query.spill_path"])) and descriptor.is_file():
                    descriptor.write_bytes(bytes(FILE_BYTES))
        error = refusal(table.search, VECTORS[0])
        assert error.status == 503 and "checksum" in error.message
        check(table)


def test_a_file_that_cannot_be_created_fails_no_search(query, keys):
    with query.start(keys) as process:
        [directory] = pathlib.Path(keys["query.spill_path"]).iterdir()
        shutil.rmtree(directory)
        # A missing directory would be created again.
        directory.touch()
        check(VectorTable(process, rows_of(VECTORS[:ROWS])))
        until("the failure is logged", lambda: "without quantisation" in process.text(), WAIT_SECONDS_MAX)
