"""A client for the SQL endpoint of `nilas up`, whose catalog has the views that some files need."""

import base64
import contextlib
import http.client
import json
from collections.abc import Mapping

import pyarrow.ipc

from .. import oracle
from ..query import Response

# Longer than the server's own time limit, which then counts as a refusal.
RESPONSE_SECONDS_MAX = 400


class Client:
    """`variables` are those of `nilas env`."""

    def __init__(self, variables: Mapping[str, str]) -> None:
        self._host = variables["NILAS_SQL_ENDPOINT"].removeprefix("http://")
        key = f"{variables['AWS_ACCESS_KEY_ID']}:{variables['AWS_SECRET_ACCESS_KEY']}"
        self.headers = {"Authorization": f"Basic {base64.b64encode(key.encode()).decode()}"}

    def post(self, path: str, body: bytes, headers: Mapping[str, str] | None = None) -> bytes:
        """Raises `QueryFailed` for an error."""
        with contextlib.closing(http.client.HTTPConnection(self._host, timeout=RESPONSE_SECONDS_MAX)) as connection:
            connection.request("POST", path, body, {**self.headers, **(headers or {})})
            response = connection.getresponse()
            return Response(response.status, {}, response.read()).checked().body

    def rows(self, text: str, namespace: str) -> list[oracle.Row]:
        headers = {"Content-Type": "application/json", "Accept": "application/vnd.apache.arrow.stream"}
        body = self.post("/v1/query", json.dumps({"sql": text, "schema": namespace}).encode(), headers)
        return oracle.rows_of(pyarrow.ipc.open_stream(body).read_all())
