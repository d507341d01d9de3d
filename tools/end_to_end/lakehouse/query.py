"""`nilas-query` as a process before a node and SeaweedFS, a client for it, and a catalog relay that injects faults."""

import base64
import dataclasses
import functools
import http.client
import json
import pathlib
import re
import secrets
import subprocess
import urllib.parse
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Self

from . import engine, tables, watch
from .http_service import HttpService, Request
from .node import Node, configuration_text, quiet_environment, s3_origin
from .process import Child
from .recorder import BINARIES, REPOSITORY
from .seaweed import Seaweed

QUERY = BINARIES / "nilas-query"
OPTIMIZED_QUERY = REPOSITORY / "target" / "release-query" / "nilas-query"
ANNOUNCEMENT = re.compile(r"listening on (https?://127\.0\.0\.1:(\d+))\n")
RESPONSE_SECONDS_MAX = 240
# The default credential of a request: the node's own key.
OWN_KEY = ("", "")

# An access key and its secret (Basic), a bearer token, or none.
Credential = tuple[str, str] | str | None
Settings = Mapping[str, Any]
Reply = tuple[int, dict[str, str], bytes]


@dataclasses.dataclass
class Response:
    """A complete response. Header names are in lower case."""

    status: int
    headers: dict[str, str]
    body: bytes

    def json(self) -> Any:
        return json.loads(self.body)

    def checked(self) -> Self:
        """Raises `QueryFailed` for an error."""
        if self.status >= 400:
            raise QueryFailed(self)
        return self


class QueryFailed(Exception):
    """An error response. `position` is None or a dictionary with `line` and `column`."""

    def __init__(self, response: Response) -> None:
        error = response.json()
        self.status: int = response.status
        self.kind: str = error["kind"]
        self.message: str = error["message"]
        self.position: dict[str, int] | None = error.get("position")
        super().__init__(f"{self.status} {self.kind}: {self.message}")


class QueryProcess:
    """One `nilas-query` on SeaweedFS's catalog, named `lake`.

    `keys` are further settings, named `section.key`, and `clients` further credentials. `catalogs` replaces the
    `[[catalog]]` items. Without a `node`, it starts one that knows `clients` and has `node_keys`.
    """

    def __init__(
        self,
        seaweed: Seaweed,
        folder: pathlib.Path,
        keys: Settings | None = None,
        *,
        clients: Sequence[Settings] = (),
        catalogs: Sequence[Settings] | None = None,
        node: Node | None = None,
        node_keys: Settings | None = None,
        program: pathlib.Path = QUERY,
    ) -> None:
        self.seaweed, self.folder, self.program = seaweed, folder, program
        self.response_seconds_max = RESPONSE_SECONDS_MAX
        catalogs = catalogs or [catalog_item(seaweed)]
        self._owns_node = node is None
        self.node = node or Node(seaweed.endpoint, folder / "node", node_keys, shards=1, clients=clients, catalogs=catalogs)
        self.access_key, self.secret_key = self.node.endpoint.access_key, self.node.endpoint.secret_key
        settings = {
            "server.listen": self.node.endpoint.host,
            "server.admin": f"127.0.0.1:{self.node.admin_port}",
            "query.listen": "127.0.0.1:0",
            **s3_origin(seaweed.endpoint),
            **(node_keys or {}),
            **(keys or {}),
        }
        own = {"access_key": self.access_key, "secret_key": self.secret_key}
        folder.mkdir(parents=True, exist_ok=True)
        self.configuration = folder / "nilas.toml"
        self.configuration.write_text(configuration_text(settings, [own, *clients], catalogs))
        try:
            self._launch()
        except BaseException:
            self._stop_node()
            raise

    def _launch(self) -> None:
        log = self.folder / f"query-{secrets.token_hex(4)}.log"
        command = [self.program, "--config", self.configuration]
        self._child = Child("nilas-query", command, log, quiet_environment(), lambda: ANNOUNCEMENT.search(log.read_text()))
        [(self.url, port)] = ANNOUNCEMENT.findall(self.text())
        self.port = int(port)

    def start(
        self,
        keys: Settings | None = None,
        *,
        clients: Sequence[Settings] = (),
        catalog_url: str | None = None,
        catalogs: Sequence[Settings] | None = None,
        node_keys: Settings | None = None,
    ) -> "QueryProcess":
        """Another process on the same tables, to be used in `with`. It gets a node of its own if there are `clients` or
        `node_keys` (even empty ones). `catalog_url` is that of a `CatalogRelay`."""
        if catalog_url:
            catalogs = [catalog_item(self.seaweed, url=catalog_url)]
        node = None if clients or node_keys is not None else self.node
        folder = self.folder / secrets.token_hex(4)
        return QueryProcess(
            self.seaweed, folder, keys, clients=clients, catalogs=catalogs, node=node, node_keys=node_keys, program=self.program
        )

    def authorization(self, credential: Credential = OWN_KEY) -> dict[str, str]:
        """The header that presents a credential."""
        if credential is None:
            return {}
        if isinstance(credential, str):
            return {"Authorization": f"Bearer {credential}"}
        pair = (self.access_key, self.secret_key) if credential == OWN_KEY else credential
        return {"Authorization": "Basic " + base64.b64encode(":".join(pair).encode()).decode()}

    def request(
        self, method: str, path: str, body: Any = None, headers: Settings | None = None, credential: Credential = OWN_KEY
    ) -> Response:
        """Sends one request. A dictionary or list goes as JSON. An aborted response raises `http.client.IncompleteRead`."""
        sent = self.authorization(credential)
        if isinstance(body, dict | list):
            body, sent["Content-Type"] = json.dumps(body), "application/json"
        body = body.encode() if isinstance(body, str) else body
        return exchange(self.port, method, path, body, {**sent, **(headers or {})}, self.response_seconds_max)

    def result(
        self,
        text: str,
        params: Iterable[Any] | None = None,
        *,
        headers: Settings | None = None,
        credential: Credential = OWN_KEY,
        **fields: Any,
    ) -> Any:
        """The whole JSON result of a statement. `fields` are further fields of the request."""
        body = {"sql": text, **({} if params is None else {"params": list(params)}), **fields}
        return self.request("POST", "/v1/query", body, headers, credential).checked().json()

    def sql(self, text: str, params: Iterable[Any] | None = None, **options: Any) -> list[list[Any]]:
        """The rows of a statement. The options are those of `result`."""
        rows: list[list[Any]] = self.result(text, params, **options)["rows"]
        return rows

    def metrics(self) -> dict[str, float]:
        """Each sample by its name and labels, as in `nilas_query_cache_hits_total{cache="table"}`."""
        lines = self.request("GET", "/metrics").checked().body.decode().splitlines()
        samples = (line.rsplit(" ", 1) for line in lines if line and not line.startswith("#"))
        return {name: float(value) for name, value in samples}

    @functools.cached_property
    def catalog(self) -> Any:
        """PyIceberg's catalog, which bypasses the node."""
        return tables.open_catalog(self.seaweed, self.seaweed.endpoint)

    def duckdb(self) -> Any:
        """A new DuckDB connection that bypasses the node, with the catalog attached as `lake`."""
        # `attach_duckdb` selects this namespace.
        self.catalog.create_namespace_if_not_exists(tables.NAMESPACE)
        return engine.attach_duckdb(self.seaweed, self.seaweed.endpoint)

    def namespace(self) -> str:
        """Creates an empty namespace and returns its name."""
        name = f"n{secrets.token_hex(5)}"
        self.catalog.create_namespace(name)
        return name

    @property
    def pid(self) -> int:
        return int(self._child.pid)

    def text(self) -> str:
        """The process's output since its last start."""
        return str(self._child.text())

    def kill(self) -> None:
        """Sends SIGKILL to the process, and leaves its node running."""
        self._child.process.kill()
        self._child.process.wait()

    def restart(self) -> None:
        """Kills the process and starts it again, on another port."""
        self.kill()
        self._launch()

    def stop(self) -> int:
        """Stops the process, and the node if it started one. Returns the process's exit status."""
        status = self._child.stop()
        self._stop_node()
        return int(status)

    def _stop_node(self) -> None:
        if self._owns_node:
            self.node.stop()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()


def optimized_program() -> pathlib.Path:
    """Builds the release binary. In the dev profile, DataFusion is too slow for large tables."""
    subprocess.run(["cargo", "build", "--quiet", "--profile=release-query", "--package=nilas-query"], cwd=REPOSITORY, check=True)
    return OPTIMIZED_QUERY


def catalog_item(seaweed: Seaweed, **further: Any) -> dict[str, Any]:
    """A `[[catalog]]` item under which the node watches no table, and so makes no request of its own."""
    return dict(watch.catalog_settings(seaweed, **{"include": ["none.*"], **further}))


class CatalogRelay(HttpService):
    """Forwards to SeaweedFS's catalog, and lists each request with its status in `seen`.

    `intercept(request, forward)` returns status, headers and body; `forward()` gets them from the catalog. If it raises
    `ConnectionError`, the connection is closed without a response.
    """

    def __init__(self, seaweed: Seaweed) -> None:
        url = urllib.parse.urlsplit(seaweed.catalog_url)
        self._port, self._path = url.port or 80, url.path
        self.seen: list[tuple[Request, int]] = []
        self.intercept: Callable[[Request, Callable[[], Reply]], Reply] = lambda _, forward: forward()
        super().__init__(self._respond)

    def _respond(self, request: Request) -> Reply:
        reply = self.intercept(request, lambda: self._forward(request))
        self.seen.append((request, reply[0]))
        return reply

    def _forward(self, request: Request) -> Reply:
        target = f"{self._path}{urllib.parse.quote(request.path)}?{urllib.parse.urlencode(request.query)}".removesuffix("?")
        response = exchange(self._port, request.method, target, request.body, request.headers)
        headers = {name: value for name, value in response.headers.items() if name in ("content-type", "etag")}
        return response.status, headers, response.body


def is_commit(request: Request) -> bool:
    """Whether a catalog request updates a table."""
    return request.method == "POST" and "/tables/" in request.path


def exchange(port: int, method: str, target: str, body: Any, headers: Settings, seconds: int = RESPONSE_SECONDS_MAX) -> Response:
    """Sends one request to a local port."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=seconds)
    try:
        connection.request(method, target, body, dict(headers))
        response = connection.getresponse()
        return Response(response.status, {name.lower(): value for name, value in response.getheaders()}, response.read())
    finally:
        connection.close()
