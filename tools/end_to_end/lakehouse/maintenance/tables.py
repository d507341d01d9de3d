"""Tables that share a maintained lake with other people's files, each with its seeded changes and a model of its rows.

Every table has the columns `id` and `part`. A model is the sorted list of its IDs, so a row that was hidden from an
upsert shows as a duplicate.
"""

import io
import itertools
import json
import os
import pathlib
import random
import time
import uuid
from collections.abc import Callable, Mapping
from typing import Any

import pyarrow
import pyarrow.parquet
from pyiceberg.catalog.rest import RestCatalog
from pyiceberg.catalog.sql import SqlCatalog

from .. import cli, raw_commits
from ..platform import Lake, file_io
from ..rest import Namespace, succeeded
from . import PROPERTIES, as_sql, engines
from .history import retry

NAMESPACE = "town"
SCHEMA = pyarrow.schema([("id", pyarrow.int64()), ("part", pyarrow.int64())])
COLUMNS = {"type": "struct", "fields": [{"id": number + 1, "name": name, "type": "long", "required": False} for number, name in enumerate(SCHEMA.names)]}
SHORT_PERIODS = PROPERTIES | {"nilas.maintenance.max-snapshots": "2"}
MONTH_SECONDS = 30 * 86_400


def rows_of(ids: list[int]) -> Any:
    return pyarrow.table([ids, [0] * len(ids)], schema=SCHEMA)


def ownership(loaded: Mapping[str, Any]) -> tuple[bool, list[str]]:
    """Whether a loaded table needs adopting, and what its folders held. A copy has other folders, but the same facts."""
    config = loaded["config"]
    return "nilas.registered" in config, sorted(map(str, json.loads(config["nilas.folders"]).values()))


class Site:
    """What the tables share: the lake, its clients, and the files that it must never touch."""

    def __init__(self, lake: Lake, chance: random.Random) -> None:
        self.lake, self.chance, self._ids = lake, chance, itertools.count()
        self.sql = engines.of_nilas(lake).run
        self.sql(f"CREATE SCHEMA {NAMESPACE}")
        self.space = Namespace(lake.platform, NAMESPACE)
        # Vended credentials would not reach the files to import.
        settings = lake.pyiceberg().properties | file_io(lake.endpoint) | {"header.X-Iceberg-Access-Delegation": "none"}
        self.catalog = RestCatalog("lake", **settings)
        self.foreign: dict[pathlib.Path, bytes] = {}

    def new_ids(self) -> list[int]:
        return [next(self._ids) for _ in range(self.chance.randint(1, 3))]

    def path(self, location: str) -> pathlib.Path:
        return self.lake.data / location.partition("://")[2]

    def command(self, *arguments: str) -> Any:
        return cli.nilas_json("catalog", *arguments, env=cli.environment(self.lake.endpoint, NILAS_PLATFORM_ENDPOINT=self.lake.platform.url))

    def export(self, folder: str) -> tuple[str, list[int]]:
        """Another program's file, which looks like an old orphan of a table. Returns its location and its rows."""
        location, ids, content = f"{folder}/data/{uuid.uuid4()}.parquet", self.new_ids(), io.BytesIO()
        pyarrow.parquet.write_table(rows_of(ids), content)
        self.lake.endpoint.boto3().put_object(Bucket="lake", Key=location.removeprefix("s3://lake/"), Body=content.getvalue())
        os.utime(self.path(location), (time.time() - MONTH_SECONDS,) * 2)
        self.foreign[self.path(location)] = content.getvalue()
        return location, ids

    def check_foreign_files(self) -> None:
        for path, content in self.foreign.items():
            assert path.exists() and path.read_bytes() == content, f"a foreign file was touched: {path}"


class Table:
    """A table that the catalog owns, and whose history is deleted within seconds."""

    properties: Mapping[str, str] = SHORT_PERIODS

    def __init__(self, site: Site, name: str) -> None:
        self.site, self.name, self.full_name = site, name, f"{NAMESPACE}.{name}"
        self.ids: list[int] = []
        self.is_dropped = False
        # The data files that its snapshots have named.
        self.files: set[str] = set()
        self.create()
        self.check()

    def create(self, **members: Any) -> None:
        succeeded(self.site.space.create(self.name, schema=COLUMNS, properties=self.properties, **members))

    def changes(self) -> list[Callable[[], None]]:
        return [self.insert, self.insert, self.overwrite]

    def run(self, statement: str) -> None:
        def attempt() -> None:
            self.site.sql(statement.format(self.full_name))

        retry(attempt)

    def load(self) -> Any:
        return self.site.catalog.load_table(self.full_name)

    def insert(self) -> None:
        ids = self.site.new_ids()
        self.site.sql(f"INSERT INTO {self.full_name} SELECT unnest({ids}), 0")
        self.ids = self.ids + ids

    def overwrite(self) -> None:
        self.ids = self.site.new_ids()
        self.run(f"INSERT OVERWRITE {{}} SELECT unnest({self.ids}), 0")

    def drop(self, with_sql: bool) -> None:
        if with_sql:
            self.run("DROP TABLE {}")
        else:
            self.site.catalog.drop_table(self.full_name)
        self.is_dropped = True

    def undrop(self) -> None:
        self.run("UNDROP TABLE {}")
        self.is_dropped = False
        assert ownership(self.site.space.load(self.name)) == self.ownership

    def check(self) -> None:
        """It also looks at the disk, since a cache could hide a loss."""
        self.ownership = ownership(self.site.space.load(self.name))
        found: list[Any] = []

        def read() -> None:
            found[:] = [row[0] for row in self.site.sql(f"SELECT id FROM {self.full_name} ORDER BY id")]
            files = {row[0] for row in self.site.sql(f'SELECT file_path FROM {NAMESPACE}."{self.name}$files"')}
            self.files |= files
            assert all(self.site.path(it).exists() for it in files), f"a live file of {self.name} is gone"

        self.unless_overtaken(read)
        assert found == sorted(self.ids), self.name

    def unless_overtaken(self, read: Callable[[], None]) -> None:
        """A read may fail if, and only if, its snapshot has expired meanwhile."""
        while True:
            snapshot = self.site.space.load(self.name)["metadata"].get("current-snapshot-id")
            try:
                return read()
            except Exception:
                kept = [it["snapshot-id"] for it in self.site.space.load(self.name)["metadata"].get("snapshots", [])]
                if snapshot in kept or not kept:
                    raise


class Undoable(Table):
    """It has the default periods, so each of its versions can be brought back for days."""

    properties: Mapping[str, str] = {}

    def create(self, **members: Any) -> None:
        super().create(**members)
        self._versions: dict[int, list[int]] = {}
        self.insert()

    def changes(self) -> list[Callable[[], None]]:
        return [self.insert, self.overwrite, self.undo]

    def undo(self) -> None:
        snapshot, self.ids = self.site.chance.choice(list(self._versions.items()))
        self.run(f"CALL system.set_current_snapshot('{{}}', {snapshot})")

    def check(self) -> None:
        super().check()
        metadata = self.site.space.load(self.name)["metadata"]
        self._versions[metadata["current-snapshot-id"]] = self.ids
        assert set(self._versions) <= {it["snapshot-id"] for it in metadata["snapshots"]}, "a snapshot has expired within its grace"
        assert all(self.site.path(it).exists() for it in self.files), "a file was deleted within its grace"


class Expiring(Table):
    """Its snapshots expire within seconds, but their files wait for a day."""

    properties = SHORT_PERIODS | {"nilas.maintenance.delete-after-ms": "86400000"}

    def check(self) -> None:
        super().check()
        assert all(self.site.path(it).exists() for it in self.files), "a file was deleted within its grace"


class Guest(Table):
    """It is created among another program's files, imports some, is adopted, and moves on to other such folders."""

    def create(self, **members: Any) -> None:
        super().create(location=self._new_folder())

    def _new_folder(self) -> str:
        self._folder = f"s3://lake/exports/{uuid.uuid4()}"
        self._exports = [self.site.export(self._folder) for _ in range(3)]
        return self._folder

    def changes(self) -> list[Callable[[], None]]:
        return [self.insert, self.overwrite, self.add_file, self.adopt, self.adopt, self.get_export, self.vacuum, self.move]

    def add_file(self) -> None:
        if self._exports:
            location, ids = self._exports.pop()
            self.load().add_files([location], check_duplicate_files=False)
            self.ids = self.ids + ids

    def adopt(self) -> None:
        self.site.command("adopt", self.full_name)

    def get_export(self) -> None:
        """This one arrives after the table, and has the time of its arrival."""
        os.utime(self.site.path(self.site.export(self._folder)[0]))

    def vacuum(self) -> None:
        self.run("VACUUM {}")

    def move(self) -> None:
        # Each folder is in the table's credentials, which have a limit.
        if len(self.ownership[1]) < 4:
            succeeded(self.site.space.commit(self.name, {"action": "set-location", "location": self._new_folder()}))
            assert ownership(self.site.space.load(self.name))[0]


class Registered(Table):
    """Another catalog writes it, and deletes its own old metadata files. All its files are foreign."""

    def create(self, **members: Any) -> None:
        other = SqlCatalog("other", uri="sqlite:///:memory:", **file_io(self.site.lake.endpoint))
        other.create_namespace("other")
        properties = {"write.metadata.delete-after-commit.enabled": "true", "write.metadata.previous-versions-max": "1"}
        self._theirs = other.create_table("other.t", SCHEMA, "s3://lake/other/t", properties={**self.properties, **properties})
        self.insert()

    def changes(self) -> list[Callable[[], None]]:
        return [self.insert]

    def insert(self) -> None:
        ids, folder = self.site.new_ids(), self.site.path(self._theirs.location())
        self.site.check_foreign_files()
        self._theirs.append(rows_of(ids))
        self.ids = self.ids + ids
        others = {path: content for path, content in self.site.foreign.items() if folder not in path.parents}
        self.site.foreign = others | {path: path.read_bytes() for path in folder.rglob("*.*") if path.is_file()}
        registration = {"name": self.name, "metadata-location": self._theirs.metadata_location, "overwrite": True}
        succeeded(self.site.space.request("POST", "register", registration))

    def check(self) -> None:
        super().check()
        assert self.site.space.load(self.name)["metadata-location"] == self._theirs.metadata_location, "maintenance has committed"


class Importer(Table):
    """It uses the files that its source had at some time, also while it is dropped."""

    properties: Mapping[str, str] = {}

    def __init__(self, site: Site, name: str, source: Table) -> None:
        self._source = source
        super().__init__(site, name)

    def changes(self) -> list[Callable[[], None]]:
        return [self.import_source]

    def release(self) -> None:
        """Its source may delete files again."""
        self.run("DROP TABLE {} PURGE")
        self.ids, self.files = [], set()
        self.create()

    def import_source(self) -> None:
        self.release()
        if self._source.is_dropped or not self._source.ids:
            return
        # Without the tag, the files could go while they are imported, as the manual says.
        self._source.run("ALTER TABLE {} CREATE TAG imported")
        source = self._source.load()
        tasks = list(source.scan(snapshot_id=source.snapshot_by_name("imported").snapshot_id).plan_files())
        with self.load().transaction() as change, change.update_snapshot().fast_append() as append:
            for task in tasks:
                append.append_data_file(task.file)
        self.ids = self._source.ids
        self._source.run("ALTER TABLE {} DROP TAG imported")


class Upserted(Table):
    """A streaming job keeps the partitioning with which it started, while the owner changes the table's."""

    def create(self, **members: Any) -> None:
        self.site.sql(f"CREATE TABLE {self.full_name} (id BIGINT, part BIGINT) PARTITIONED BY (part) WITH ({as_sql(self.properties)})")
        self._has_buckets = False
        self.repartition()

    def changes(self) -> list[Callable[[], None]]:
        return [self.upsert, self.upsert, self.upsert, self.repartition]

    def repartition(self) -> None:
        self.run(f"ALTER TABLE {{}} {'DROP' if self._has_buckets else 'ADD'} PARTITION FIELD bucket(2, id)")
        self._has_buckets = not self._has_buckets

    def upsert(self) -> None:
        """Sets half of the rows again, and adds some."""
        new = self.site.new_ids()
        rows = [{"id": it, "part": 0} for it in self.ids[self.site.chance.randrange(2) :: 2] + new]

        def commit() -> None:
            table = self.load()
            files = [raw_commits.equality_deletes(table, SCHEMA.names, rows, [0]), raw_commits.data(table, rows, [0])]
            raw_commits.commit(table, *files, spec_id=0, asserts_parent=True)

        self.unless_overtaken(lambda: retry(commit))
        self.ids = self.ids + new
