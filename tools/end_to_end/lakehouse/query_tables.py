"""Hand-made tables in a scripted catalog, for tests of what `nilas-query` caches and whom it lets in."""

import secrets
import uuid
from typing import Any

from . import handmade
from .endpoint import Endpoint
from .scripted_catalog import ScriptedCatalog
from .seaweed import OBJECT_BUCKET

# The token of the configured identity.
SERVICE_TOKEN = "service"
NO_CACHE = {"Cache-Control": "no-cache"}


class TableCatalog(ScriptedCatalog):
    """Has the namespace `db`, whose tables are in folders of their own below `folder`."""

    def __init__(self, origin: Endpoint) -> None:
        super().__init__()
        self.origin, self.folder = origin, secrets.token_hex(6)
        self.tokens = {SERVICE_TOKEN, "alice", "bob"}

    def item(self, **further: Any) -> dict[str, Any]:
        """Its `[[catalog]]` item, under which a node loads no table."""
        own = {"token": SERVICE_TOKEN, "poll_interval": "1h", "include": ["none.*"]}
        return {"name": "lake", "url": self.url, **own, **further}

    def create(self, name: str, *values: int, version: int = 2) -> handmade.Table:
        """A table whose column `n` has these values."""
        table = handmade.Table(self.origin, f"s3://{OBJECT_BUCKET}/{self.folder}/{name}", version)
        self.append(name, table, *values)
        return table

    def append(self, name: str, table: handmade.Table, *values: int) -> handmade.File:
        file: handmade.File = table.data(f"{uuid.uuid4()}.parquet", [(value, "k") for value in values])
        self.commit(name, table, file)
        return file

    def commit(self, name: str, table: handmade.Table, *files: handmade.File) -> None:
        table.commit(files)
        self.put_table("db", name, table.metadata_location, table.metadata)

    def loads(self, since: int = 0) -> list[int]:
        """The statuses of the requests for tables, from the `since`th request of any kind."""
        return [each.status for each in self.asked("*/tables/*", since)]


def values(process: Any, table: str, **options: Any) -> list[int]:
    """The column `n` of `db.table`, sorted."""
    return sorted(row[0] for row in process.sql(f"SELECT n FROM db.{table}", **options))
