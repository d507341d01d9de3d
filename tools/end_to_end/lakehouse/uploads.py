"""A table that tests load files into through `POST /v1/ingest`."""

import io
import secrets
import urllib.parse
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from .query import QueryFailed, QueryProcess, Settings


class Table:
    """The name of a table that does not exist yet."""

    def __init__(self, query: QueryProcess, namespace: str) -> None:
        self.query, self.name = query, f"{namespace}.t{secrets.token_hex(4)}"

    def load(self, body: Any, headers: Settings | None = None, **options: Any) -> Any:
        path = f"/v1/ingest/{self.name}?{urllib.parse.urlencode({'create': 'true', **options})}"
        return self.query.request("POST", path, body, headers).checked().json()

    def refusal(self, body: Any, **options: Any) -> QueryFailed:
        with pytest.raises(QueryFailed) as raised:
            self.load(body, **options)
        assert raised.value.status == 400, raised.value
        return raised.value

    def arrow(self) -> pa.Table:
        body = {"sql": f"SELECT * FROM {self.name} ORDER BY 1"}
        response = self.query.request("POST", "/v1/query", body, {"Accept": "application/vnd.apache.arrow.stream"})
        return pa.ipc.open_stream(response.checked().body).read_all()

    def rows(self) -> list[tuple[Any, ...]]:
        return [tuple(row.values()) for row in self.arrow().to_pylist()]

    def exists(self) -> bool:
        return bool(self.query.catalog.table_exists(self.name))


def types(result: Any) -> dict[str, str]:
    """The columns in the response to a load."""
    return {column["name"]: column["type"] for column in result["columns"]}


def parquet(table: pa.Table, **options: Any) -> bytes:
    sink = io.BytesIO()
    pq.write_table(table, sink, **options)
    return sink.getvalue()
