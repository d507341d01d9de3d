"""Each library in a process of its own, so that its memory can be measured. Run as a module, this is the one of FAISS.

A worker prints `{}` once it has started, and then responds to each line of JSON with one. Matrices are files of
little-endian 32-bit floats. Times include no reading or writing of files.

| `command` | Fields | Response |
|---|---|---|
| `build` | `vectors`, `dimension`, `threads`, and the file `index` to write | `seconds` |
| `load` | `vectors`, `index`, and the file `spill` for what Nilas keeps out of memory | Nothing |
| `search` | `queries`, `k`, `list` | `seconds` on one thread, and each query's `rows` |
"""

import contextlib
import json
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from typing import Any

import numpy

from .. import engine
from ..query_speed.worker import memory_bytes

FAISS_COMMAND = (sys.executable, "-m", "lakehouse.search_speed.workers")
# As Nilas's defaults: up to 64 edges in the lowest layer, chosen from a list of 100.
HNSW_M, HNSW_BUILD_LIST = 32, 100


class Worker:
    def __init__(self, process: "subprocess.Popen[str]") -> None:
        self._process = process
        self._receive()
        self._idle_bytes = memory_bytes(process.pid, "VmRSS")

    def call(self, command: str, **fields: object) -> Any:
        print(json.dumps({"command": command, **fields}, default=str), file=self._process.stdin, flush=True)
        return self._receive()

    def added_bytes(self, field: str) -> int:
        """`VmRSS` or `VmHWM`, less what the process held when it had started."""
        return memory_bytes(self._process.pid, field) - self._idle_bytes

    def _receive(self) -> Any:
        assert self._process.stdout
        if line := self._process.stdout.readline():
            return json.loads(line)
        raise RuntimeError(f"{self._process.args!r} ended with status {self._process.wait()}")


@contextlib.contextmanager
def start(command: Sequence[str]) -> Iterator[Worker]:
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd=engine.FOLDER) as process:
        yield Worker(process)


def main() -> None:
    import faiss

    index: Any = None
    print("{}", flush=True)
    for request in map(json.loads, sys.stdin):
        response: dict[str, Any] = {}
        if request["command"] == "build":
            vectors = numpy.fromfile(request["vectors"], "<f4").reshape(-1, request["dimension"])
            # All vectors have unit length, so the inner product orders them as the cosine does.
            index = faiss.IndexHNSWFlat(request["dimension"], HNSW_M, faiss.METRIC_INNER_PRODUCT)
            index.hnsw.efConstruction = HNSW_BUILD_LIST
            faiss.omp_set_num_threads(request["threads"])
            began = time.perf_counter()
            index.add(vectors)
            response = {"seconds": time.perf_counter() - began}
            faiss.write_index(index, request["index"])
        elif request["command"] == "load":
            index = faiss.read_index(request["index"])
        else:
            queries = numpy.fromfile(request["queries"], "<f4").reshape(-1, index.d)
            index.hnsw.efSearch = request["list"]
            faiss.omp_set_num_threads(1)
            began = time.perf_counter()
            _, rows = index.search(queries, request["k"])
            response = {"seconds": time.perf_counter() - began, "rows": rows.tolist()}
        print(json.dumps(response), flush=True)


if __name__ == "__main__":
    main()
