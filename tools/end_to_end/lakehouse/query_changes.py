"""Checks that every reader sees the same rows after a write, and that the table's manifests follow the specification."""

import collections
import io
import urllib.parse
from typing import Any

import fastavro

from . import oracle
from .query import QueryProcess

DELETED_STATUS = 2


def read_by_all(query: QueryProcess, duckdb: Any, name: str) -> list[oracle.Row]:
    """The table's sorted rows, on which `nilas-query`, DuckDB and PyIceberg must agree."""
    ours = oracle.in_order(oracle.typed_rows(query, f"SELECT * FROM {name}"))
    assert oracle.in_order(duckdb.execute(f"SELECT * FROM lake.{name}").fetchall()) == ours
    table = query.catalog.load_table(name)
    assert oracle.in_order(oracle.rows_of(table.scan().to_arrow())) == ours
    check_manifests(table)
    return ours


def live_files(table: Any) -> list[dict[str, Any]]:
    """The `data_file` records of the current snapshot, with the fields of version 3 that PyIceberg drops."""
    files = []
    for manifest in table.current_snapshot().manifests(table.io) if table.current_snapshot() else []:
        # The stream has no buffer, so each of fastavro's small reads would be a request.
        with table.io.new_input(manifest.manifest_path).open() as stream:
            entries: list[Any] = list(fastavro.reader(io.BytesIO(stream.read())))
        files += [entry["data_file"] for entry in entries if entry["status"] != DELETED_STATUS]
    return files


def check_manifests(table: Any) -> None:
    """No delete file outlives its data file, none has two deletion vectors, and the summary's totals are right."""
    files = live_files(table)
    data = [file for file in files if not file.get("content")]
    vectors = [file["referenced_data_file"] for file in files if file["file_format"].upper() == "PUFFIN"]
    assert len(vectors) == len(set(vectors))
    assert {file.get("referenced_data_file") for file in files} <= {None, *(file["file_path"] for file in data)}
    totals = {
        "total-data-files": len(data),
        "total-delete-files": len(files) - len(data),
        "total-records": sum(file["record_count"] for file in data),
        "total-position-deletes": sum(file["record_count"] for file in files if file.get("content") == 1),
        "total-files-size": sum(file.get("content_size_in_bytes") or file["file_size_in_bytes"] for file in files),
    }
    summary = table.current_snapshot().summary.additional_properties if table.current_snapshot() else {}
    assert {key: int(summary.get(key, total)) for key, total in totals.items()} == totals


def all_pages(query: QueryProcess, name: str, route: str) -> list[list[Any]]:
    """The JSON rows of `rows` or `delta`."""
    rows: list[list[Any]] = []
    parameters: dict[str, str] = {}
    while True:
        page = query.request("GET", f"/v1/tables/{name}/{route}?{urllib.parse.urlencode(parameters)}").checked().json()
        rows += page["rows"]
        if not page["next_cursor"]:
            return rows
        parameters = {"cursor": page["next_cursor"]}


def check_delta(query: QueryProcess, name: str) -> None:
    """Replaying all of `delta` gives the table."""
    replayed: collections.Counter[tuple[Any, ...]] = collections.Counter()
    for *row, change, _ in all_pages(query, name, "delta"):
        replayed[tuple(row)] += {"insert": 1, "delete": -1}[change]
        assert replayed[tuple(row)] >= 0, f"{row} was deleted without being in the table"
    assert +replayed == collections.Counter(map(tuple, all_pages(query, name, "rows")))
