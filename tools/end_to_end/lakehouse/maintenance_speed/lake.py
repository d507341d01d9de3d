"""A lake of `nilas up` whose maintenance runs every second, with the counters of its processes."""

import base64
import http.client
import json
import pathlib
import re
import urllib.parse
from typing import Any

from .. import engine
from ..admin_token import as_owner
from ..endpoint import Endpoint
from ..standalone_speed import Session
from ..up import SERVERS, Up

NAMESPACE = "bench"
MIB = 1 << 20
SETTINGS = {
    "NILAS_PLATFORM_MAINTENANCE": "true",
    "NILAS_PLATFORM_MAINTENANCE_INTERVAL": "1s",
    # Otherwise every new file is cached as it is uploaded, whatever compaction does.
    "NILAS_CACHE_WRITE_ALLOCATE": "metadata",
}
# The sizes of caches are estimates. These fill early, so that an error in an estimate does not look like growth.
SMALL_CACHES = {
    "NILAS_QUERY_MANIFEST_CACHE_BYTES": "16MiB",
    "NILAS_QUERY_FOOTER_CACHE_BYTES": "4MiB",
    "NILAS_QUERY_COLUMN_CACHE_BYTES": "4MiB",
    "NILAS_CACHE_METADATA_BYTES": "32MiB",
}


class Lake:
    def __init__(self, up: Up) -> None:
        self.up = up
        port = urllib.parse.urlsplit(up.info["s3"]).port or 0
        self._key = Endpoint(port, up.variables["AWS_ACCESS_KEY_ID"], up.variables["AWS_SECRET_ACCESS_KEY"])
        self._pids = {program: up.pid_of(program) for program in SERVERS}
        self.sql(f"CREATE SCHEMA {NAMESPACE}")

    def _request(self, service: str, path: str, authorization: str, body: Any = None) -> str:
        connection = http.client.HTTPConnection(urllib.parse.urlsplit(self.up.info[service]).netloc, timeout=600)
        try:
            headers = {"Authorization": authorization, "Content-Type": "application/json"}
            connection.request("POST" if body else "GET", path, body and json.dumps(body).encode(), headers)
            response = connection.getresponse()
            text = response.read().decode()
        finally:
            connection.close()
        if response.status != 200:
            raise ConnectionError(f"{path}: {response.status} {text}")
        return text

    def post(self, path: str, body: Any) -> Any:
        """A request to `nilas-query`."""
        key = base64.b64encode(f"{self._key.access_key}:{self._key.secret_key}".encode()).decode()
        return json.loads(self._request("sql", path, f"Basic {key}", body))

    def sql(self, text: str) -> Any:
        return self.post("/v1/query", {"sql": text, "schema": NAMESPACE})["rows"]

    def page(self, service: str, path: str) -> str:
        return self._request(service, path, as_owner(self.up.info[service] + path)["Authorization"])

    def metric(self, service: str, pattern: str) -> float:
        """The sum of the samples that begin with `pattern`."""
        values = re.findall(rf"(?m)^{pattern}\S* (\S+)$", self.page(service, "/metrics"))
        assert values, f"there is no metric {pattern}"
        return sum(map(float, values))

    def metadata(self, table: str) -> Any:
        return Session(self.up.info["catalog"], "", self._key).send(f"namespaces/{NAMESPACE}/tables/{table}")["metadata"]

    def memory_mib(self) -> dict[str, float]:
        """Each program's anonymous memory, less what its caches report."""
        cached = {
            "nilas-server": self.metric("admin", r'nilas_used_bytes\S*resource="(?:data|metadata|mapping)"'),
            "nilas-query": self.metric("sql", "nilas_query_cache_size_bytes"),
        }
        statuses = {program: pathlib.Path(f"/proc/{pid}/status").read_text() for program, pid in self._pids.items()}
        resident = {program: int(re.findall(r"RssAnon:\s+(\d+)", text)[0]) << 10 for program, text in statuses.items()}
        return {program: (resident[program] - cached.get(program, 0)) / MIB for program in SERVERS}

    def duckdb(self) -> Any:
        """A connection without caches of its own, which reads through the node."""
        connection = engine.connect_duckdb(self._key)
        connection.execute("DROP SECRET data;" + self.up.nilas("connect", "duckdb").stdout)
        return connection


def rows(start: int, stop: int) -> str:
    """A query for the rows with these IDs."""
    return f"SELECT id, id * 7919 % 100003 AS amount, md5(CAST(id AS VARCHAR)) AS visitor FROM range({start}, {stop}) AS ids(id)"
