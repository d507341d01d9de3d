"""Seeded changes to a maintained table, and a model of the rows in each of its snapshots.

Any snapshot without a tag may expire at any time, so a failure is excused if, and only if, its snapshot has expired.
"""

import contextlib
import functools
import itertools
import pathlib
import random
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import fastavro

from ..platform import Lake
from . import PROPERTIES, as_sql, engines
from .engines import TABLE, PyIceberg, Sql

ATTEMPTS_MAX = 20
DELETED_ENTRY = 2
# How a local origin stores the empty object that PyArrow puts in a folder after deleting from it.
FOLDER_MARKER = "^"


class History:
    def __init__(self, lake: Lake, seed: int, more_engines: Sequence[Sql] = ()) -> None:
        self._lake, self._chance, self._ids = lake, random.Random(seed), itertools.count()
        self.nilas, self.pyiceberg = engines.of_nilas(lake), PyIceberg(lake)
        properties = PROPERTIES | {"commit.retry.num-retries": "0", "commit.manifest.min-count-to-merge": "5"}
        self.nilas.run("CREATE SCHEMA shop")
        self.nilas.run(f"CREATE TABLE {TABLE} (id BIGINT) WITH ({as_sql(properties | {'write.metadata.previous-versions-max': '10'})})")
        self.duckdb = engines.of_duckdb(lake)
        self._engines: list[Sql | PyIceberg] = [self.nilas, self.pyiceberg, self.duckdb, *more_engines]
        self.rows: list[int] = []
        self.rows_of: dict[int, list[int]] = {}
        self.was_compacted = False
        self._tags: dict[str, int] = {}

    def metadata(self) -> dict[str, Any]:
        loaded = self._lake.platform.request("GET", "/catalog/v1/namespaces/shop/tables/events").checked().json()
        return {**loaded["metadata"], "file": loaded["metadata-location"]}

    def step(self) -> None:
        kind = self._chance.choices(["append", "delete", "tag", "roll back"], [6, 1, 1, 1])[0] if self.rows else "append"
        engine = self._chance.choice([it for it in self._engines if it.has_refs or kind in ("append", "delete")])
        print(engine.name, kind)
        if kind == "append":
            self.append(engine.append)
        elif kind == "delete":
            row = self._pick(self.rows)
            retry(lambda: engine.delete(row))
            self._observe([it for it in self.rows if it != row])
        else:
            self._move_ref(engine, self._chance.choice(["one", "two"]) if kind == "tag" else None)
        self.check_files()
        self._check_rows(self._chance.choice(self._engines), self._pick(self._observe(self.rows)))

    def append(self, write: Callable[[list[int]], None]) -> None:
        """It is never retried."""
        ids = [next(self._ids) for _ in range(self._chance.randint(1, 4))]
        write(ids)
        self._observe(self.rows + ids)

    def _move_ref(self, engine: Sql | PyIceberg, tag: str | None) -> None:
        snapshot, rows = self._pick(self._observe(self.rows)), self.rows
        with self._unless_expired(snapshot):
            if tag:
                retry(functools.partial(engine.tag, tag, snapshot))
                self._tags[tag] = snapshot
            else:
                retry(lambda: engine.roll_back(snapshot))
                rows = self.rows_of[snapshot]
        self._observe(rows)

    def _pick(self, items: list[int]) -> int:
        """Draws one number however many items there are, so that timing does not change the later steps."""
        return items[int(self._chance.random() * len(items))]

    def _observe(self, rows: list[int]) -> list[int]:
        """Notes that the table now has `rows`, and returns the kept snapshots."""
        metadata = self.metadata()
        snapshots = sorted(metadata["snapshots"], key=lambda it: it["sequence-number"])
        for snapshot in snapshots:
            # A compaction whose parent came and went unseen preceded the last change.
            inherited = self.rows_of.get(snapshot.get("parent-snapshot-id"), self.rows)
            self.rows_of.setdefault(snapshot["snapshot-id"], inherited if snapshot["summary"]["operation"] == "replace" else rows)
        self.was_compacted |= any(it["summary"]["operation"] == "replace" for it in snapshots)
        self.rows, kept = rows, [it["snapshot-id"] for it in snapshots]
        assert self.rows_of[metadata["current-snapshot-id"]] == rows
        assert {name: it["snapshot-id"] for name, it in metadata["refs"].items() if name != "main"} == self._tags
        assert set(self._tags.values()) <= set(kept)
        return kept

    @contextlib.contextmanager
    def _unless_expired(self, snapshot: int) -> Iterator[None]:
        try:
            yield
        except Exception:
            if any(it["snapshot-id"] == snapshot for it in self.metadata()["snapshots"]):
                raise

    def _check_rows(self, engine: Sql | PyIceberg, snapshot: int) -> None:
        found = None
        with self._unless_expired(snapshot):
            found = engine.read(snapshot)
        assert found in (None, self.rows_of[snapshot]), (engine.name, snapshot, found, self.rows_of[snapshot])

    def check_all_rows(self) -> None:
        for snapshot, engine in itertools.product(self._observe(self.rows), self._engines):
            self._check_rows(engine, snapshot)

    def check_files(self) -> set[pathlib.Path]:
        """Returns the live files. It reads the disk, since a cache could hide a loss."""
        metadata = self.metadata()
        live = {self._path(it) for it in [metadata["file"], *(entry["metadata-file"] for entry in metadata["metadata-log"])]}
        for snapshot in metadata["snapshots"]:
            with self._unless_expired(snapshot["snapshot-id"]):
                manifests = [it["manifest_path"] for it in self._avro(snapshot["manifest-list"])]
                entries = [entry for it in manifests for entry in self._avro(it) if entry["status"] != DELETED_ENTRY]
                for path in map(self._path, [snapshot["manifest-list"], *manifests, *(it["data_file"]["file_path"] for it in entries)]):
                    assert path.exists(), f"a live file is gone: {path}"
                    live.add(path)
        return live

    def garbage(self) -> set[pathlib.Path]:
        folder = self._path(self.metadata()["location"])
        stored = {it for kind in ("data", "metadata") for it in (folder / kind).iterdir() if it.is_file() and it.name != FOLDER_MARKER}
        return stored - self.check_files()

    def _path(self, location: str) -> pathlib.Path:
        return self._lake.data / location.partition("://")[2]

    def _avro(self, location: str) -> list[Any]:
        with self._path(location).open("rb") as file:
            return list(fastavro.reader(file))


def retry(change: Callable[[], None]) -> None:
    """Changes other than appends may lose against a compaction."""
    for remaining in reversed(range(ATTEMPTS_MAX)):
        try:
            change()
        except Exception as error:
            if not remaining or not engines.is_conflict(error):
                raise
        else:
            return
