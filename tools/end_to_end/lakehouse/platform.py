"""A node, `nilas-platform` with its catalog, and `nilas-query` as separate processes that a test can kill and restart."""

import atexit
import base64
import contextlib
import functools
import http.client
import json
import os
import pathlib
import secrets
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Self

from .endpoint import REGION, Endpoint
from .node import NODE_ACCESS_KEY, NODE_SECRET_KEY, Node, quiet_environment
from .process import Child, accepts, free_ports
from .query import RESPONSE_SECONDS_MAX, Credential, Response, Settings
from .recorder import BINARIES
from .seaweed import OBJECT_BUCKET, Seaweed

if TYPE_CHECKING:
    from pyiceberg.catalog.rest import RestCatalog

ADMIN = (NODE_ACCESS_KEY, NODE_SECRET_KEY)
# Whether the tests of other features use the built-in catalog.
HAS_BUILT_IN_CATALOG = os.environ.get("TEST_CATALOG") == "built-in"
SESSION_SECRET = "the session secret of the platform's tests"


@functools.cache
def _folder_with_interpreter(python: str) -> str:
    """It has only a link `python3` to what `python` starts. A version manager's shim would slow each platform's first run."""
    folder = tempfile.mkdtemp(prefix="nilas-python-")
    atexit.register(shutil.rmtree, folder)
    interpreter = subprocess.check_output([python, "-I", "-c", "import sys; print(sys.executable)"], text=True)
    pathlib.Path(folder, "python3").symlink_to(interpreter.strip())
    return folder


class Service:
    """`nilas-platform` or `nilas-query` on a port that it keeps across restarts. `keys` override the file's settings."""

    def __init__(self, program: pathlib.Path, configuration: pathlib.Path, port: int, keys: Settings) -> None:
        self.port, self.url = port, f"http://127.0.0.1:{port}"
        section = program.name.removeprefix("nilas-")
        self._is_platform = section == "platform"
        if self._is_platform:
            self.gateway_port, self.postgres_port = free_ports(2)
            listeners = {"platform.gateway_listen": self.gateway_port, "platform.postgres_listen": self.postgres_port}
            keys = {**{name: f"127.0.0.1:{number}" for name, number in listeners.items()}, **keys}
        flags = [f"--{name}={value}" for name, value in {**keys, f"{section}.listen": f"127.0.0.1:{port}"}.items()]
        self._command = [program, configuration, *flags]
        self._log = configuration.with_name(f"{section}-{port}.log")
        self.start()

    def start(self, *flags: str) -> None:
        """`flags` are added for this start and all later ones."""
        self._command += flags
        environment = quiet_environment()
        if self._is_platform and (python := shutil.which("python3")):
            environment["PATH"] = f"{_folder_with_interpreter(python)}:{environment['PATH']}"
        self.child = Child(self._log.stem, self._command, self._log, environment, lambda: accepts(self.port))

    def kill(self) -> None:
        os.kill(self.child.pid, signal.SIGKILL)
        self.child.process.wait()

    def stop(self) -> int:
        return self.child.stop()

    def request(
        self,
        method: str,
        path: str,
        body: Any = None,
        *,
        credential: Credential = ADMIN,
        headers: Mapping[str, str] | None = None,
    ) -> Response:
        """A `body` that is not bytes is sent as JSON."""
        sent = {}
        if isinstance(credential, tuple):
            sent["Authorization"] = "Basic " + base64.b64encode(":".join(credential).encode()).decode()
        elif credential:
            sent["Authorization"] = f"Bearer {credential}"
        if body is not None and not isinstance(body, bytes):
            body, sent["Content-Type"] = json.dumps(body).encode(), "application/json"
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=RESPONSE_SECONDS_MAX)) as connection:
            connection.request(method, path, body, {**sent, **(headers or {})})
            response = connection.getresponse()
            return Response(response.status, {name.lower(): value for name, value in response.getheaders()}, response.read())


class Lake:
    """The three processes with one configuration file, in which the catalog is named `lake`.

    Without an `origin`, the bucket `lake` is the directory `data/lake` in `folder`. `keys` are further settings, and
    `clients` further credentials. `nilas-query` starts when `query` is first used.
    """

    def __init__(
        self,
        folder: pathlib.Path,
        keys: Settings | None = None,
        *,
        clients: Sequence[Settings] = (),
        catalog_keys: Settings | None = None,
        origin: Endpoint | None = None,
        binaries: pathlib.Path = BINARIES,
    ) -> None:
        self.folder, self.data, self._binaries = folder, folder / "data", binaries
        (self.data / "lake").mkdir(parents=True, exist_ok=True)
        platform_port, self._query_port = free_ports(2)
        self.catalog_url = f"http://127.0.0.1:{platform_port}/catalog"
        settings = {
            **({} if origin else {"origin.kind": "local", "origin.path": str(self.data)}),
            "auth.session_secret": SESSION_SECRET,
            "cache.write_allocate": "all",
            "query.listen": f"127.0.0.1:{self._query_port}",
            "platform.listen": f"127.0.0.1:{platform_port}",
            "platform.access_key": NODE_ACCESS_KEY,
            "platform.catalog": True,
            **(keys or {}),
        }
        settings = {name: value for name, value in settings.items() if value is not None}
        catalog = {"name": "lake", "url": self.catalog_url, "oauth2_client_id": ADMIN[0], "oauth2_client_secret": ADMIN[1], "hint_secret": secrets.token_hex(16)}
        catalog |= catalog_keys or {}
        self._query: Service | None = None
        with contextlib.ExitStack() as self._stops:
            self.node = Node(origin, folder, settings, shards=1, clients=clients, catalogs=[catalog], server=binaries / "nilas-server")
            self._stops.callback(self.node.stop)
            self.endpoint = self.node.endpoint
            self.platform = self._start("nilas-platform", platform_port, {})
            started = self._stops.pop_all()
        self._stops = started

    @property
    def query(self) -> Service:
        self._query = self._query or self._start("nilas-query", self._query_port, {})
        return self._query

    def start_platform(self, keys: Settings | None = None) -> Service:
        """A further process on the same state."""
        return self._start("nilas-platform", free_ports(1)[0], keys or {})

    def pyiceberg(self, credential: tuple[str, str] = ADMIN) -> "RestCatalog":
        """A client that knows only the catalog's address and one key."""
        from pyiceberg.catalog.rest import RestCatalog

        tokens = {"oauth2-server-uri": f"{self.catalog_url}/v1/oauth/tokens"}
        return RestCatalog("lake", uri=self.catalog_url, credential=":".join(credential), **tokens)

    def _start(self, program: str, port: int, keys: Settings) -> Service:
        service = Service(self._binaries / program, self.folder / "nilas.toml", port, keys)
        self._stops.callback(service.stop)
        return service

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._stops.close()


def file_io(endpoint: Endpoint) -> dict[str, str]:
    """PyIceberg's properties for reading files at `endpoint`."""
    keys = {"s3.access-key-id": endpoint.access_key, "s3.secret-access-key": endpoint.secret_key}
    return {"s3.endpoint": endpoint.url, "s3.region": REGION, **keys}


def in_place_of_its_catalog(seaweed: Seaweed, folder: pathlib.Path) -> Lake:
    """Makes `seaweed.catalog_url` that of a built-in catalog. It vends nothing, so clients keep their own endpoints."""
    origin = seaweed.endpoint
    client = {"access_key": origin.access_key, "secret_key": origin.secret_key}
    keys = {"platform.location": f"s3://{OBJECT_BUCKET}/built-in", "auth.session_secret": None}
    lake = Lake(folder, keys, clients=[client], catalog_keys={"include": ["none.*"]}, origin=origin)
    seaweed.catalog_url = lake.catalog_url
    return lake
