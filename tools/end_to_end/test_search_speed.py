"""`cargo perf search` at tiny sizes, and the WordNet fixture. No figure is judged by time."""

import json
import os
import sys
from xml.etree import ElementTree

import numpy
import pytest

from lakehouse import wordnet
from lakehouse.node import SERVER
from lakehouse.query import QUERY
from lakehouse.search_speed import indexes
from test_perf import perf


def measure(folder, *arguments):
    """The ratios' aims by name, and the figures."""
    binaries = [f"--server-binary={SERVER}", f"--query-binary={QUERY}"]
    done = perf("search", *binaries, "--json", f"--record={folder}", "--rounds=1", *arguments, NILAS_PYTHON=sys.executable)
    line = json.loads(done.stdout)
    return {each["name"]: each["aim"] for each in line["ratios"]}, line["figures"]


@pytest.fixture
def one_core():
    """Indexes are built with a thread per core. With several, FAISS builds a different graph each time, and its recall varies."""
    cores = os.sched_getaffinity(0)
    os.sched_setaffinity(0, {min(cores)})
    yield
    os.sched_setaffinity(0, cores)


def test_a_rate_is_interpolated_at_a_recall_and_never_extrapolated():
    curve = [(0.9, 400), (0.98, 100)]
    assert [indexes.rate_at(curve, recall) for recall in (0.5, 0.94, 0.98, 0.99)] == [400, pytest.approx(200), 100, None]


def test_recall_counts_each_of_the_nearest_rows_once():
    vectors, queries = indexes.generate(200, 1), indexes.generate(2, 2)
    truth, order = indexes.Truth(vectors, queries), numpy.argsort(-queries @ vectors.T).tolist()
    assert [truth.recall([each[first : first + 10] for each in order]) for first in (0, 3, 10)] == [1, 0.7, 0]
    assert truth.recall([each[:1] * 10 for each in order]) == 0.1


@pytest.mark.long
def test_wordnet_is_read_whole_and_a_text_finds_its_meaning():
    synsets, relations, sample = wordnet.synsets(), wordnet.relations(), wordnet.embedded()
    assert len(set(synsets["id"].to_pylist())) == 117_659
    assert set(relations["target"].to_pylist()) <= set(synsets["id"].to_pylist())
    nearest = numpy.argmax(wordnet.matrix(sample) @ wordnet.embed(["something that you play music on"])[0])
    assert "music" in sample["definition"][nearest].as_py()


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_every_part_is_measured_recorded_and_plotted(tmp_path, one_core):
    aims, figures = measure(tmp_path, "--scale=0.005")
    assert aims == {
        "index/query-time-at-0.95-vs-faiss": 0.833,
        "index/build-time-vs-faiss": 2,
        "index/memory-vs-faiss": 0.5,
        "api/time-vs-duckdb": 0.1,
        "graph/time-vs-duckdb": 0.2,
        "graph/memory-vs-networkx": 0.2,
    }
    assert all(figures[f"{part}/{side}-recall-at-list-400"] > 0.99 for part in ("index", "generated") for side in ("nilas", "faiss"))
    assert figures["generated/nilas-file-MiB"] > figures["generated/nilas-loaded-MiB"]
    plots = [ElementTree.parse(path) for path in tmp_path.glob("*-search-*.svg")]
    assert [len(plot.findall(".//{*}polyline")) for plot in plots] == [2, 2]
    assert len(list(tmp_path.glob("*-search.csv"))) == 1
