"""Web analytics on skewed rows: windows over many partitions, JSON, many distinct strings and distinct counts."""

import contextlib
import json
import pathlib
import shlex
import signal
import sys
import tempfile
import zlib

import duckdb

from . import lake, parts, web_workload
from .report import Report
from .stack import Stack


def web(stack: Stack, report: Report) -> None:
    texts = dict(each for number, each in enumerate(web_workload.QUERIES.items(), 1) if number in stack.options.queries)
    if not texts:
        raise ValueError("--queries selects no query of web; leave out that part with --only")
    parts.compare(stack, report, "web", _load(stack), texts, aims=(0.8, 2))


def serve(stack: Stack, _: Report) -> None:
    """Keeps the table and a query process for a profiler, until SIGINT or SIGTERM."""
    namespace = _load(stack)
    for name, text in web_workload.QUERIES.items():
        for suffix, prefix in {"": "", "-explain": "EXPLAIN ANALYZE "}.items():
            (stack.folder / f"{name}{suffix}.json").write_text(json.dumps({"sql": prefix + text, "schema": namespace}))
    with stack.query_process() as process, contextlib.suppress(KeyboardInterrupt):
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        login, body = f"{process.access_key}:{process.secret_key}", f"@{stack.folder}/NAME.json"
        request = ["curl", "-u", login, "-H", "Content-Type: application/json", "-d", body, f"{process.url}/v1/query"]
        print(f"nilas-query is process {process.pid}. Run a query with\n  {shlex.join(request)}", file=sys.stderr)
        print(f"NAME is one of {', '.join(web_workload.QUERIES)}. Append -explain for its plan. Ctrl-C stops.", file=sys.stderr)
        signal.pause()


def _load(stack: Stack) -> str:
    """A new namespace with the table `events`."""
    text, namespace = web_workload.events(round(web_workload.ROWS * stack.options.scale)), stack.namespace("web")
    with lake.kept(f"web-{zlib.crc32(text.encode()):08x}") as (folder, is_new):
        if is_new:
            with tempfile.TemporaryDirectory(dir=folder) as scratch, duckdb.connect() as connection:
                exported = pathlib.Path(scratch) / "events.parquet"
                connection.execute("SET enable_progress_bar = false")
                connection.sql(text).write_parquet(str(exported))
                lake.write_data_files(exported, folder)
    lake.load(stack.catalog, stack.seaweed.endpoint, f"{namespace}.events", sorted(folder.glob("*.parquet")))
    return namespace
