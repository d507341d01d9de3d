"""`nilas-search` beside FAISS's HNSW of the same degree: build time, memory, and query rate against recall.

Memory is what a process holds after its searches. Nilas also reads floats from a temporary file, which is in the page
cache while the rates are measured. So the report adds the memory with that file, and the rate without the page cache.
"""

import contextlib
import dataclasses
import functools
import json
import math
import os
import pathlib
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from typing import Any

import numpy

from .. import wordnet
from ..query_speed.report import Report
from ..query_speed.rounds import Case, Times, measure
from ..query_speed.sides import NILAS, Timed
from ..query_speed.stack import Stack
from ..query_speed.worker import cores
from ..wordnet import Matrix
from . import workers

FAISS = "faiss"
K = 10
QUERIES = 1000
UNCACHED_QUERIES = 100
LISTS = (10, 14, 20, 28, 40, 56, 80, 100, 140, 200, 280, 400)
RECALLS = (0.9, 0.95, 0.99)
# Upper bounds of Nilas's figure divided by FAISS's. The first is a query rate of at least 1.2 times.
AIMS = {"query-time-at-0.95": round(1 / 1.2, 3), "build-time": 2, "memory": 0.5}
GENERATED_ROWS = 1_176_590
TOPICS = 1000
LATENT_DIMENSION = 32

# Pairs of recall and queries per second, by ascending size of the search list.
Curve = Sequence[tuple[float, float]]


@dataclasses.dataclass(frozen=True)
class Setup:
    """`nilas-perf`, and the folder for plots, if any."""

    program: pathlib.Path
    plots: pathlib.Path | None


def definitions(scale: float) -> Any:
    """This share of WordNet, with embeddings."""
    return wordnet.embedded(None if scale >= 1 else round(scale * len(wordnet.synsets())))


def real(stack: Stack, report: Report, setup: Setup) -> None:
    vectors, queries = wordnet.matrix(definitions(stack.options.scale)), wordnet.queries(_query_count(stack))
    curves = _compare("index", (vectors, queries), stack, report, setup)
    _plot("index", f"{len(vectors):,} WordNet definitions", curves, report, setup)


def generated(stack: Stack, report: Report, setup: Setup) -> None:
    vectors, queries = generate(round(stack.options.scale * GENERATED_ROWS), 1), generate(_query_count(stack), 2)
    curves = _compare("generated", (vectors, queries), stack, report, setup)
    _plot("generated", f"{len(vectors):,} generated vectors", curves, report, setup)


def _query_count(stack: Stack) -> int:
    return min(max(round(10 * stack.options.scale * QUERIES), 20), QUERIES)


def generate(count: int, seed: int) -> Matrix:
    """Unit vectors in overlapping clusters near a subspace, as embeddings are. In uniform noise no row is near another."""
    shape, rng = numpy.random.default_rng(0), numpy.random.default_rng(seed)
    topics = shape.standard_normal((TOPICS, LATENT_DIMENSION), numpy.float32)
    basis = shape.standard_normal((LATENT_DIMENSION, wordnet.DIMENSION), numpy.float32)
    vectors = numpy.empty((count, wordnet.DIMENSION), numpy.float32)
    for part in numpy.array_split(vectors, count // 10_000 + 1):
        latent = topics[rng.integers(TOPICS, size=len(part))] + rng.standard_normal((len(part), LATENT_DIMENSION), numpy.float32)
        part[:] = latent @ basis + 2 * rng.standard_normal(part.shape, numpy.float32)
        part /= numpy.linalg.norm(part, axis=1, keepdims=True)
    return vectors


class Truth:
    """The exact search, by NumPy, of unit vectors."""

    def __init__(self, vectors: Matrix, queries: Matrix) -> None:
        self._vectors, self._queries = vectors, queries
        blocks = (block @ vectors.T for block in numpy.array_split(queries, len(queries) // 50 + 1))
        self._least = numpy.concatenate([numpy.partition(block, -K, axis=1)[:, -K].copy() for block in blocks])

    def recall(self, rows: Sequence[Sequence[int]]) -> float:
        """The share of each query's K nearest rows that were found. A row that ties with the last of them counts."""
        found = zip(rows, self._queries, self._least, strict=True)
        correct = sum(int((self._vectors[list(set(each))] @ query >= least - 1e-6).sum()) for each, query, least in found)
        return correct / (K * len(rows))


def rate_at(curve: Curve, recall: float) -> float | None:
    """The query rate at which `recall` is first reached, interpolated geometrically. None if it never is."""
    for at, (reached, rate) in enumerate(curve):
        if reached >= recall:
            if at == 0:
                return rate
            below, faster = curve[at - 1]
            return faster * math.pow(rate / faster, (recall - below) / (reached - below))
    return None


def _compare(part: str, data: tuple[Matrix, Matrix], stack: Stack, report: Report, setup: Setup) -> dict[str, Curve]:
    vectors, queries = data
    commands = {NILAS: (str(setup.program), "search-worker"), FAISS: workers.FAISS_COMMAND}
    figures: dict[str, dict[str, float]] = {side: {} for side in commands}
    truth, recalls = Truth(vectors, queries), {}
    with tempfile.TemporaryDirectory(dir=stack.folder) as name, contextlib.ExitStack() as running:
        folder = pathlib.Path(name)
        vectors.astype("<f4", copy=False).tofile(folder / "vectors")
        queries.astype("<f4", copy=False).tofile(folder / "queries")
        for side, command in commands.items():
            print(f"{part}: {side} builds an index of {len(vectors):,} vectors", file=sys.stderr)
            with workers.start(command) as worker:
                shape = {"dimension": vectors.shape[1], "threads": cores()}
                built = worker.call("build", vectors=folder / "vectors", index=folder / side, **shape)
                figures[side] = {"build-time": built["seconds"], "build-peak-MiB": worker.added_bytes("VmHWM") / 2**20}
        loaded = {side: running.enter_context(workers.start(command)) for side, command in commands.items()}
        for side, worker in loaded.items():
            worker.call("load", vectors=folder / "vectors", index=folder / side, spill=folder / "spill")

        def search(side: str, size: int) -> Timed:
            found = loaded[side].call("search", queries=folder / "queries", k=K, list=size)
            recalls[side, size] = truth.recall(found["rows"])
            return found["seconds"], []

        cases = {f"list-{size}": Case({side: functools.partial(search, side, size) for side in loaded}) for size in LISTS}
        report.times[part] = times = measure(part, cases, stack.options.rounds)
        for side, worker in loaded.items():
            figures[side]["memory"] = worker.added_bytes("VmRSS") / 2**20
        figures[NILAS]["file"] = (folder / "spill").stat().st_size / 2**20
        size = next((size for size in LISTS if recalls[NILAS, size] >= 0.95), LISTS[-1])
        rate = _uncached_rate(loaded[NILAS], folder, queries[:UNCACHED_QUERIES], size)
        report.add(f"{part}/{NILAS}-queries-per-second-without-page-cache", rate)
    curves: dict[str, Curve] = {
        side: [(recalls[side, size], len(queries) / _seconds(times, side, size)) for size in LISTS] for side in commands
    }
    _add_figures(part, figures, curves, report)
    return curves


def _uncached_rate(worker: workers.Worker, folder: pathlib.Path, queries: Matrix, size: int) -> float:
    """Queries per second if the temporary file is dropped from the page cache before each."""
    seconds = 0.0
    with (folder / "spill").open("rb") as spill:
        os.fsync(spill)
        for query in queries:
            query.astype("<f4").tofile(folder / "query")
            os.posix_fadvise(spill.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            seconds += worker.call("search", queries=folder / "query", k=K, list=size)["seconds"]
    return len(queries) / seconds


def _seconds(times: Times, side: str, size: int) -> float:
    return times.of([f"list-{size}"]).median(side)


def _add_figures(part: str, figures: Mapping[str, Mapping[str, float]], curves: Mapping[str, Curve], report: Report) -> None:
    aims: Mapping[str, float] = AIMS if part == "index" else {}
    for side, curve in curves.items():
        report.add(f"{part}/{side}-build-seconds", figures[side]["build-time"])
        report.add(f"{part}/{side}-build-peak-MiB", figures[side]["build-peak-MiB"])
        report.add(f"{part}/{side}-loaded-MiB", figures[side]["memory"])
        for size, (recall, _) in zip(LISTS, curve, strict=True):
            report.add(f"{part}/{side}-recall-at-list-{size}", recall)
    for name in ("build-time", "memory"):
        report.add(f"{part}/{name}-vs-{FAISS}", figures[NILAS][name] / figures[FAISS][name], aims.get(name))
    report.add(f"{part}/{NILAS}-file-MiB", figures[NILAS]["file"])
    report.add(f"{part}/memory-and-file-vs-{FAISS}", (figures[NILAS]["memory"] + figures[NILAS]["file"]) / figures[FAISS]["memory"])
    for recall in RECALLS:
        rates = {side: rate for side, curve in curves.items() if (rate := rate_at(curve, recall))}
        for side, rate in rates.items():
            report.add(f"{part}/{side}-queries-per-second-at-{recall}", rate)
        name = f"query-time-at-{recall}"
        if len(rates) == len(curves):
            report.add(f"{part}/{name}-vs-{FAISS}", rates[FAISS] / rates[NILAS], aims.get(name))
            report.add(f"{part}/query-rate-at-{recall}-vs-{FAISS}", rates[NILAS] / rates[FAISS])
        elif name in aims:
            report.add_failure(f"{part}/{name}-vs-{FAISS}")


def _plot(part: str, subject: str, curves: Mapping[str, Curve], report: Report, setup: Setup) -> None:
    if setup.plots:
        title = f"Queries per second by recall@{K}: {subject}"
        drawn = subprocess.run([setup.program, "search-plot", title, json.dumps(curves)], stdout=subprocess.PIPE, check=True)
        setup.plots.mkdir(parents=True, exist_ok=True)
        (setup.plots / f"{report.facts['date']}-search-{part}.svg").write_bytes(drawn.stdout)
