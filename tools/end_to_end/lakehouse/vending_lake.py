"""A `PolicyBucket` with a scripted catalog that vends its keys, and clients that read with the resulting sessions."""

import contextlib
import dataclasses
import json
import urllib.parse
from collections.abc import Callable, Mapping
from typing import Any, Self

import duckdb

from . import engine, watch
from .endpoint import Endpoint
from .handmade import Table, place
from .node import Node
from .policy_bucket import BUCKET, Key, PolicyBucket
from .scripted_catalog import ScriptedCatalog
from .wire import Question, Told, Wire

DELEGATION = "x-iceberg-access-delegation"


class Lake(ScriptedCatalog):
    """Its tables are in the namespace `db`. `access` takes a table's name and a request's headers, and returns further
    fields for the response to a load, or a status. By default it vends a new key to each client that asks for one."""

    def __init__(self) -> None:
        self.bucket = PolicyBucket()
        self.tables: dict[str, Table] = {}
        self.access: Callable[[str, Mapping[str, str]], dict[str, Any] | int] = self.vend
        super().__init__()

    def add_table(self, name: str, folder: str | None = None, files: int = 1) -> list[str]:
        """Each file has one row, whose `n` is 1. Returns the files' keys."""
        table = self.tables[name] = Table(self.bucket.endpoint, f"s3://{BUCKET}/{folder or name}")
        written = [table.data(f"{number}.parquet", [(1, name)]) for number in range(files)]
        self.put_table("db", name, table.commit(written), table.metadata)
        return [place(file.path)[1] for file in written]

    def vend(self, name: str, headers: Mapping[str, str]) -> dict[str, Any]:
        if "vended-credentials" not in headers.get(DELEGATION, ""):
            return {}
        location = self.tables[name].location
        config = self.bucket.add(Key((place(location)[1] + "/",))).properties()
        return {"config": config, "storage-credentials": [{"prefix": location, "config": config}]}

    def settings(self, **further: object) -> dict[str, object]:
        """An item of `[[catalog]]`, with which a proxy forwards every load."""
        return {"name": "lake", "url": self.url, "poll_interval": "1h", "hint_secret": watch.HINT_SECRET, **further}

    def wait_until_warm(self, node: Node) -> None:
        watch.wait_until_warm(node, {name: table.metadata_location for name, table in self.tables.items()})

    def stop(self) -> None:
        super().stop()
        self.bucket.stop()

    def __enter__(self) -> Self:
        return self

    def _table(self, levels: tuple[str, ...], name: str, headers: Mapping[str, str]) -> tuple[int, bytes, dict[str, str]]:
        status, body, _ = super()._table(levels, name, {})
        fields = self.access(name, headers) if status == 200 else status
        if isinstance(fields, int):
            return fields, json.dumps({"error": {"message": "refused", "type": "Refused", "code": fields}}).encode(), {}
        return 200, json.dumps(json.loads(body) | fields).encode(), {}


def read(endpoint: Endpoint, properties: Mapping[str, str], name: str, method: str = "GET") -> Told:
    """One request with the key in a table's properties. `name` is sent as it is, with any `..`."""
    endpoint = dataclasses.replace(endpoint, access_key=properties["s3.access-key-id"], secret_key=properties["s3.secret-access-key"])
    token = properties.get("s3.session-token")
    question = Question(method, f"/{BUCKET}/{urllib.parse.quote(name)}", headers=(("x-amz-security-token", token),) if token else ())
    with contextlib.closing(Wire(endpoint)) as wire:
        told: Told = wire.ask(question)
    return told


def attach_duckdb(catalog_url: str, endpoint: Endpoint, options: str = "", token: str = "engine") -> duckdb.DuckDBPyConnection:
    """DuckDB with the catalog as `lake`, and the secret `data` for `endpoint`."""
    connection: duckdb.DuckDBPyConnection = engine.connect_duckdb(endpoint)
    connection.execute(f"ATTACH '' AS lake (TYPE iceberg, ENDPOINT '{catalog_url}', TOKEN '{token}'{options})")
    return connection
