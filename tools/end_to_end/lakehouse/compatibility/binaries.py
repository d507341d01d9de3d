"""`nilas` and `nilas-server` from any folder, so that the same code drives released and current binaries."""

import contextlib
import dataclasses
import json
import pathlib
import subprocess
from collections.abc import Iterator, Mapping
from typing import Any

import requests

from .. import cli
from ..admin_token import as_owner
from ..endpoint import Endpoint
from ..node import NODE_ACCESS_KEY, NODE_SECRET_KEY, configuration_text
from ..process import Child, accepts, free_ports

SECONDS_MAX = 60
BUCKET = "lake"


@dataclasses.dataclass(frozen=True)
class Server:
    """A running node."""

    endpoint: Endpoint
    admin_url: str
    configuration: pathlib.Path

    def request(self, method: str, path: str, body: Any = None) -> requests.Response:
        url = self.admin_url + path
        return requests.request(method, url, json=body, headers=as_owner(url), timeout=SECONDS_MAX)

    def page(self, path: str, body: Any = None) -> Any:
        """The JSON response to a GET, or to a POST of `body`."""
        response = self.request("GET" if body is None else "POST", path, body)
        assert response.ok, (path, response.status_code, response.text)
        return response.json()


@dataclasses.dataclass(frozen=True)
class Binaries:
    folder: pathlib.Path

    def run(self, program: str, *arguments: object, **options: Any) -> subprocess.CompletedProcess[str]:
        """The options are those of `cli.nilas`. By default the exit code must be 0."""
        return cli.nilas(*arguments, command=[self.folder / program], **options)

    def json(self, *arguments: object, **options: Any) -> Any:
        return json.loads(self.run("nilas", "--json", *arguments, **options).stdout)

    @contextlib.contextmanager
    def serve(self, folder: pathlib.Path, settings: Mapping[str, object], *catalogs: Mapping[str, object]) -> Iterator[Server]:
        """A node of two shards on free ports, ready and recovered. It must stop cleanly."""
        port, admin_port = free_ports(2)
        endpoint = Endpoint(port, NODE_ACCESS_KEY, NODE_SECRET_KEY)
        server = Server(endpoint, f"http://127.0.0.1:{admin_port}", folder / "nilas.toml")
        defaults = {
            "server.listen": endpoint.host,
            "server.admin": f"127.0.0.1:{admin_port}",
            "server.shards": 2,
            "server.drain_idle_timeout": "10ms",
            "cache.block_bytes": "1MiB",
            "cache.data_bytes": "24MiB",
            "cache.metadata_bytes": "24MiB",
            "monitoring.admin_idle_cpu_percent": 100,
        }
        client = {"access_key": NODE_ACCESS_KEY, "secret_key": NODE_SECRET_KEY}
        server.configuration.write_text(configuration_text({**defaults, **settings}, [client], catalogs))

        def is_ready() -> bool:
            return accepts(admin_port) and server.request("GET", "/readyz").json()["phase"] == "ready"

        command = [self.folder / "nilas-server", "--config", server.configuration]
        with Child("the node", command, folder / "node.log", cli.environment(), is_ready) as child:
            yield server
            assert child.stop() == 0, child.text()


def write_json(path: pathlib.Path, value: object) -> None:
    path.write_text(json.dumps(value, indent=1, sort_keys=True) + "\n")


def read_json(path: pathlib.Path) -> Any:
    return json.loads(path.read_text())


def content(label: str, length: int) -> bytes:
    """Bytes that compress well, although no two pages are alike."""
    pages = (f"{label} {offset}\n".encode().ljust(4096, b".") for offset in range(0, length, 4096))
    return b"".join(pages)[:length]
