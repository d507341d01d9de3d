"""A client for the HTTP API of `nilas-query`, with as much of Python's database API as dbt uses."""

import base64
import contextlib
import datetime
import decimal
import http.client
import json
import os
import re
import socket
import ssl
import urllib.parse
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

# Far beyond `query.timeout`, so that only a dead server reaches it.
SILENCE_SECONDS_MAX = 6 * 3600
# Comments, quoted text, and any other character.
TOKEN = re.compile(
    r"""(?P<blank>\s+|--[^\n]*|/\*.*?\*/)|[eE]'(?:[^'\\]|\\.)*'|'[^']*'|"[^"]*"|`[^`]*`|(?P<tag>\$(?:[^\W\d]\w*)?\$).*?(?P=tag)|\w+|.""",
    re.DOTALL,
)
# The types that JSON lacks.
CONVERSIONS: dict[str, Callable[[Any], Any]] = {
    "real": float,
    "double": float,
    "decimal": decimal.Decimal,
    "date": datetime.date.fromisoformat,
    "timestamp": datetime.datetime.fromisoformat,
    "timestamp with time zone": datetime.datetime.fromisoformat,
}


class NilasError(Exception):
    """`kind` is the server's, such as `not_found`."""

    def __init__(self, message: str, kind: str = "unavailable") -> None:
        super().__init__(message)
        self.kind = kind


def split_statements(script: str) -> Iterator[str]:
    """The statements between semicolons. dbt sends `commit` before some hooks; it is left out, as each write commits by itself."""
    start = 0
    words: list[str] = []
    for token in TOKEN.finditer(f"{script}\n;"):
        if token[0] == ";":
            if words not in ([], ["commit"]):
                yield script[start : token.start()]
            start, words = token.end(), []
        elif token["blank"] is None:
            words.append(token[0].lower())
    if words:
        # A quote or comment is not closed, which the server will say.
        yield script[start:]


class Client:
    """One request runs at a time. None is repeated, because a write whose response was lost may have been committed."""

    def __init__(self, endpoint: str, authorization: str, catalog: str, schema: str) -> None:
        self._url = urllib.parse.urlsplit(endpoint)
        # Another process may have written the table that a model reads.
        self._headers = {"Authorization": authorization, "Cache-Control": "no-cache"}
        self._defaults = {"catalog": catalog, "schema": schema}
        self._connection: http.client.HTTPConnection | None = None

    @staticmethod
    def basic(access_key: str, secret_key: str) -> str:
        return "Basic " + base64.b64encode(f"{access_key}:{secret_key}".encode()).decode()

    def cursor(self) -> "Cursor":
        return Cursor(self)

    def run(self, statement: str, parameters: Sequence[Any] = ()) -> Any:
        body = {"sql": statement, "params": list(parameters), **self._defaults}
        return self._post("/v1/query", json.dumps(body, default=str).encode(), "application/json", statement)

    def replace_rows(self, table: str, rows: Iterable[Mapping[str, Any]]) -> None:
        """Replaces all rows of `CATALOG.NAMESPACE.TABLE` in one commit."""
        lines = "".join(json.dumps(row, default=str) + "\n" for row in rows).encode()
        write = {"table": table, "replace": True, "files": [{"format": "jsonl", "bytes": len(lines)}]}
        self._post("/v1/transaction", json.dumps({"writes": [write]}).encode() + b"\n" + lines, "application/octet-stream")

    def cancel(self) -> None:
        """The server cancels a statement when its connection closes. Any thread may call this."""
        if (connection := self._connection) and (open_socket := connection.sock):
            with contextlib.suppress(OSError):
                open_socket.shutdown(socket.SHUT_RDWR)

    def _connect(self) -> http.client.HTTPConnection:
        if self._url.scheme == "http":
            return http.client.HTTPConnection(self._url.netloc, timeout=SILENCE_SECONDS_MAX)
        context = ssl.create_default_context(cafile=os.environ.get("AWS_CA_BUNDLE") or None)
        return http.client.HTTPSConnection(self._url.netloc, timeout=SILENCE_SECONDS_MAX, context=context)

    def _post(self, path: str, body: bytes, content_type: str, statement: str = "") -> Any:
        try:
            with contextlib.closing(self._connect()) as self._connection:
                # A server that refuses a large body closes the connection, but its response says why.
                with contextlib.suppress(BrokenPipeError, ConnectionResetError):
                    self._connection.request(
                        "POST", self._url.path.rstrip("/") + path, body, self._headers | {"Content-Type": content_type}
                    )
                response = self._connection.getresponse()
                text = response.read().decode(errors="replace")
        except (OSError, http.client.HTTPException) as error:
            raise NilasError(
                f"the request to {self._url.geturl()} failed: {error!r}; check that nilas-query runs there, and its log"
            ) from error
        try:
            result = json.loads(text)
            if response.status == 200:
                return result
            raise NilasError(result["message"] + _marked_line(statement, result.get("position")), result["kind"])
        except (ValueError, KeyError) as error:
            raise NilasError(
                f"{self._url.geturl()} responded with {response.status}: {text[:200]}; is it nilas-query?"
            ) from error


class Cursor:
    """Has the result of the last statement. In `description`, a column's type is its name in SQL."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._rows: list[tuple[Any, ...]] = []
        self.description: list[tuple[str, str]] | None = None
        self.query_id: str | None = None
        self.rows_written: int | None = None

    def execute(self, script: str, parameters: Sequence[Any] | None = None) -> None:
        for statement in split_statements(script):
            result = self._client.run(statement, parameters or ())
            self.description = [(column["name"], column["type"]) for column in result["columns"]]
            kinds = [kind.partition("(")[0] for _, kind in self.description]
            self._rows = [tuple(map(_converted, row, kinds)) for row in result["rows"]]
            self.query_id = result["id"]
            is_write = [name for name, _ in self.description[:2]] == ["rows", "snapshot_id"] and len(self._rows) == 1
            self.rows_written = self._rows[0][0] if is_write else None

    def fetchone(self) -> tuple[Any, ...] | None:
        return next(iter(self.fetchmany(1)), None)

    def fetchmany(self, count: int) -> list[tuple[Any, ...]]:
        rows, self._rows = self._rows[:count], self._rows[count:]
        return rows

    def fetchall(self) -> list[tuple[Any, ...]]:
        return self.fetchmany(len(self._rows))


def _marked_line(statement: str, position: Mapping[str, int] | None) -> str:
    """A line's number would match no file, since dbt puts a comment before the statement."""
    lines = statement.split("\n")
    if not statement or not position or position["line"] > len(lines):
        return ""
    line = lines[position["line"] - 1].rstrip().replace("\t", " ")
    return f"\n{line}\n{'^':>{position['column']}}"


def _converted(value: Any, kind: str) -> Any:
    try:
        return CONVERSIONS[kind](value) if value is not None and kind in CONVERSIONS else value
    except ValueError:
        # Python has no years outside 1 to 9999, so those stay text.
        return value
