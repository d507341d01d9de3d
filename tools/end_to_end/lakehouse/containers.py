"""Deploys `container_server.py` as a container, and calls it through the gateway."""

import base64
import concurrent.futures
import contextlib
import http.client
import json
import pathlib
import threading
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Self

from .cluster import wait_until
from .platform import ADMIN, Service
from .query import Response
from .workers import archive

SERVER = pathlib.Path(__file__).with_name("container_server.py").read_text()
AUTHORIZATION = "Basic " + base64.b64encode(":".join(ADMIN).encode()).decode()
# Twice the time for which the gateway holds a request.
RESPONSE_SECONDS_MAX = 120


def toml_value(value: object) -> str:
    if isinstance(value, Mapping):
        return "{" + ", ".join(f"{name} = {toml_value(item)}" for name, item in value.items()) + "}"
    return json.dumps(value)


def response_of(connection: http.client.HTTPConnection, rest: bytes = b"") -> Response:
    """Sends the `rest` of a request, reads the response and closes the connection."""
    with contextlib.closing(connection):
        connection.send(rest)
        response = connection.getresponse()
        return Response(response.status, {name.lower(): value for name, value in response.getheaders()}, response.read())


class Container:
    """`keys` are in the record of every revision. Leaving a `with` block undeploys it."""

    def __init__(self, platform: Service, name: str, **keys: object) -> None:
        self.platform, self.name, self._keys = platform, name, keys
        self.warnings: list[str] = []

    def deploy(self, version: str = "1", **keys: object) -> Self:
        """The version `broken` exits at its start."""
        keys = self._keys | keys
        program = {} if "image" in keys else {"main": "server.py"}
        record = {"name": self.name, "kind": "container", "env": {"VERSION": version}, **program, **keys}
        text = "".join(f"{name} = {toml_value(value)}\n" for name, value in record.items())
        response = self.platform.request("POST", "/v1/deployments", archive(text, {"server.py": SERVER}))
        self.warnings = response.checked().json().get("warnings", [])
        return self

    def change(self, action: str) -> None:
        """`pause`, `resume` or `rollback`."""
        self.platform.request("POST", f"/v1/deployments/{self.name}/{action}", {}).checked()

    def undeploy(self) -> None:
        self.platform.request("DELETE", f"/v1/deployments/{self.name}").checked()

    def send(
        self, path: str = "/", method: str = "GET", body: bytes | None = None, headers: Mapping[str, str] | None = None
    ) -> http.client.HTTPConnection:
        """Does not wait for the response."""
        connection = http.client.HTTPConnection("127.0.0.1", self.platform.gateway_port, timeout=RESPONSE_SECONDS_MAX)
        connection.request(method, path, body, {"Host": f"{self.name}.localhost", "Authorization": AUTHORIZATION, **(headers or {})})
        return connection

    def request(self, path: str = "/", **options: Any) -> Response:
        return response_of(self.send(path, **options))

    def get(self, path: str = "/") -> dict[str, Any]:
        response = self.request(path)
        assert response.status == 200, (response.body, self.describe())
        return response.json()

    def hold(self) -> Callable[[], Response]:
        """Keeps a request in flight, by withholding its body until the result is called."""
        self.await_requests(0)
        connection = self.send(method="POST", headers={"Content-Length": "1"})
        self.await_requests(1)
        return lambda: response_of(connection, b".")

    @contextlib.contextmanager
    def load(self, clients: int) -> Iterator[list[list[dict[str, Any]]]]:
        """Yields each client's growing list of responses. A failed request raises at the end."""
        done = threading.Event()
        histories: list[list[dict[str, Any]]] = [[] for _ in range(clients)]

        def call(history: list[dict[str, Any]]) -> None:
            while not done.is_set():
                history.append(self.get("/sleep/0.1"))

        with concurrent.futures.ThreadPoolExecutor(clients) as pool:
            results = pool.map(call, histories)
            try:
                yield histories
            finally:
                done.set()
                list(results)

    def status(self) -> dict[str, Any]:
        containers = self.platform.request("GET", "/v1/containers").checked().json()["containers"]
        return next((it for it in containers if it["name"] == self.name), {})

    def replicas(self) -> list[str]:
        """Their states, oldest first."""
        return [it["state"] for it in self.status()["replicas"]]

    def log(self) -> str:
        entries = self.platform.request("GET", f"/v1/logs?deployment={self.name}&limit=1000").checked().json()["entries"]
        return "".join(f"{it['kind']}: {it['message']}\n" for it in entries)

    def metric(self, suffix: str, labels: str = "") -> int:
        prefix = f'nilas_platform_container_{suffix}{{container="{self.name}"{labels and ","}{labels}}} '
        lines = self.platform.request("GET", "/metrics", credential=None).body.decode().splitlines()
        return next(int(line.removeprefix(prefix)) for line in lines if line.startswith(prefix))

    def describe(self) -> str:
        return f"{self.status()}\n{self.log()}\n{self.platform.child.text()[-2000:]}"

    def wait_until(self, holds: Callable[[], object]) -> None:
        wait_until(holds, self.describe)

    def await_state(self, state: str) -> None:
        self.wait_until(lambda: self.status()["state"] == state)

    def await_requests(self, in_flight: int) -> None:
        self.wait_until(lambda: self.status()["in_flight"] == in_flight)

    def await_log(self, text: str) -> None:
        self.wait_until(lambda: text in self.log())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.undeploy()
