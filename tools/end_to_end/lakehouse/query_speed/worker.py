"""DuckDB in a process of its own, so that its memory can be told from the harness's.

Reads pickled messages. The first is a job, and gets the interpreter's resident bytes from before DuckDB was loaded. Each
further one is a statement, and gets its seconds and its result. The process ends with its input.
"""

import os
import pathlib
import pickle
import re
import sys
import time
from typing import Any

from .. import engine

# The defaults of `query.memory_bytes` and `query.column_cache_bytes` together.
MEMORY_LIMIT = "3GiB"


def cores() -> int:
    return len(os.sched_getaffinity(0))


def memory_bytes(pid: int, field: str) -> int:
    """`VmRSS` is a process's resident memory, and `VmHWM` its peak."""
    [kibibytes] = re.findall(rf"{field}:\s+(\d+) kB", pathlib.Path(f"/proc/{pid}/status").read_text())
    return int(kibibytes) << 10


def _receive() -> Any:
    try:
        return pickle.load(sys.stdin.buffer)
    except EOFError:
        return None


def _send(message: Any) -> None:
    pickle.dump(message, sys.stdout.buffer)
    sys.stdout.buffer.flush()


def _copy(connection: Any, namespace: str, database: pathlib.Path) -> None:
    """Copies the tables of the selected namespace into `database`, and selects the copies."""
    names = connection.execute("SHOW TABLES").fetchall()
    connection.execute(f"ATTACH IF NOT EXISTS '{database}' AS own")
    connection.execute(f"CREATE SCHEMA IF NOT EXISTS own.{namespace}")
    for (name,) in names:
        connection.execute(f'CREATE TABLE IF NOT EXISTS own.{namespace}."{name}" AS FROM lake.{namespace}."{name}"')
    connection.execute("CHECKPOINT own")
    connection.execute(f"USE own.{namespace}")


def main() -> None:
    job = _receive()
    interpreter_bytes = memory_bytes(os.getpid(), "VmRSS")
    # Without `MAX_TABLE_STALENESS`, DuckDB asks the catalog for each query, as `nilas-query` does.
    connection = engine.attach_duckdb(job["catalog"], job["node"])
    settings = {
        "threads": cores(),
        "memory_limit": MEMORY_LIMIT,
        # As in `nilas-query`, so that the results are equal.
        "integer_division": True,
        "enable_progress_bar": False,
        "enable_external_file_cache": job["caches_files"],
        # Iceberg's files never change.
        "validate_external_file_cache": "NO_VALIDATION",
        "enable_http_metadata_cache": True,
        "parquet_metadata_cache": True,
    }
    for name, value in settings.items():
        connection.execute(f"SET {name} = '{value}'")
    _send(interpreter_bytes)
    selected = None
    for text, namespace in iter(_receive, None):
        if namespace != selected:
            connection.execute(f"USE lake.{namespace}")
            if job["database"]:
                _copy(connection, namespace, job["database"])
            selected = namespace
        began = time.perf_counter()
        rows = connection.execute(text).to_arrow_table()
        _send((time.perf_counter() - began, rows))


if __name__ == "__main__":
    main()
