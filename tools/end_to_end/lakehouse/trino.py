"""Trino from conda-forge: a coordinator and any number of workers, with an Iceberg REST catalog named `lake`."""

import contextlib
import json
import pathlib
import re
import time
import urllib.request
from collections.abc import Mapping
from typing import Any, Self

from . import programs
from .cli import environment
from .client import LOOK_SECONDS, until
from .endpoint import REGION, Endpoint
from .process import Child, free_ports
from .seaweed import TABLE_BUCKET, Seaweed

VERSION = "434"
# Arguments of `programs.conda`.
PACKAGE = ("java", f"trino-server={VERSION}")
START_SECONDS_MAX = 1200
DISCOVERY_SECONDS_MAX = 120
RESPONSE_SECONDS_MAX = 300
JVM_OPTIONS = ["-Dconfig=etc/config.properties", "-Dfile.encoding=UTF-8", "-Duser.timezone=UTC"]
JVM_OPTIONS += ["-Djdk.attach.allowAttachSelf=true", "-XX:+UseG1GC", "-XX:+ExitOnOutOfMemoryError"]
# The optimizing compiler costs more than it saves on tiny tables.
QUICK_START = ["-Xmx1g", "-XX:TieredStopAtLevel=1"]
FULL_SPEED = ["-Xmx4g", "-XX:ReservedCodeCacheSize=512M", "-XX:PerMethodRecompilationCutoff=10000"]
# Without the second, Trino rounds times to milliseconds.
HEADERS = {"X-Trino-User": "test", "X-Trino-Client-Capabilities": "PARAMETRIC_DATETIME"}


class TrinoFailed(Exception):
    """A statement failed. `name` is Trino's name for the error."""

    def __init__(self, error: Mapping[str, Any]) -> None:
        self.name: str = error["errorName"]
        messages, cause = [], error.get("failureInfo")
        while cause:
            messages.append(cause.get("message", cause["type"]))
            cause = cause.get("cause")
        super().__init__(": ".join([self.name, *messages]))


class Trino:
    """Running servers, to be used in `with`. `catalog` is the text of `lake.properties`, or such texts by name.

    Without `workers`, the coordinator executes the queries itself. `full_speed` is for measurements: it gives the JVMs
    their optimizing compiler and a larger heap.
    """

    def __init__(
        self, folder: pathlib.Path, catalog: str | Mapping[str, str], *, workers: int = 0, full_speed: bool = False
    ) -> None:
        catalogs = {"lake": catalog} if isinstance(catalog, str) else catalog
        ports = free_ports(1 + workers)
        self.url = f"http://127.0.0.1:{ports[0]}"
        self.workers = [f"worker-{number}" for number in range(workers)]
        roles: dict[str, Mapping[str, object]] = {
            "coordinator": {"node-scheduler.include-coordinator": not workers},
            **{name: {"coordinator": False} for name in self.workers},
        }
        with contextlib.ExitStack() as stack:
            self.servers: list[Child] = []
            for (name, role), port in zip(roles.items(), ports, strict=True):
                settings = {"node.id": name, "http-server.http.port": port, "discovery.uri": self.url, **role}
                server = _launch(folder / name, settings, catalogs, FULL_SPEED if full_speed else QUICK_START)
                self.servers.append(stack.enter_context(server))
            until("Trino starts", self._is_ready, START_SECONDS_MAX)
            self._stack = stack.pop_all()

    def sql(self, text: str, schema: str | None = None, catalog: str = "lake") -> list[list[Any]]:
        """The rows of a statement, as Trino's JSON has them: decimals and times are strings, and binary is Base64."""
        headers = HEADERS | {"X-Trino-Catalog": catalog} | ({"X-Trino-Schema": schema} if schema else {})
        deadline = time.monotonic() + DISCOVERY_SECONDS_MAX
        while True:
            try:
                return self._execute(text, headers)
            except TrinoFailed as failure:
                # The coordinator discovers each node, and later its catalogs, some seconds after the start. No query
                # shows the catalogs of a node, and a statement that fails this way has changed nothing.
                if failure.name != "NO_NODES_AVAILABLE" or time.monotonic() > deadline:
                    raise
            time.sleep(LOOK_SECONDS)

    def stop(self) -> None:
        self._stack.close()

    def _execute(self, text: str, headers: dict[str, str]) -> list[list[Any]]:
        rows: list[list[Any]] = []
        page = _fetch(f"{self.url}/v1/statement", text.encode(), headers)
        while "error" not in page:
            rows.extend(page.get("data", []))
            if "nextUri" not in page:
                return rows
            page = _fetch(page["nextUri"], None, headers)
        raise TrinoFailed(page["error"])

    def _is_ready(self) -> bool:
        for server in self.servers:
            assert server.process.poll() is None, server.text()[-4000:]
        if not all("SERVER STARTED" in server.text() for server in self.servers):
            return False
        return self.sql("SELECT count(*) FROM system.runtime.nodes WHERE state = 'active'") == [[len(self.servers)]]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()


def tpch_text(text: str) -> str:
    """One of DuckDB's TPC-H queries in a form that Trino accepts too. It does not group by an alias."""
    return re.sub(r"GROUP BY\s+supplier_no", "GROUP BY l_suppkey", text.strip().removesuffix(";"))


def seaweed_catalog(seaweed: Seaweed, endpoint: Endpoint) -> str:
    """The properties for SeaweedFS's catalog, with all files going through `endpoint`."""
    return _rest_catalog(seaweed) + _properties({"fs.native-s3.enabled": True, **_s3_settings("s3", endpoint)})


def open_catalog(url: str, endpoint: Endpoint) -> str:
    """The same for a REST catalog without a login."""
    return open_rest_catalog(url) + _properties({"fs.native-s3.enabled": True, **_s3_settings("s3", endpoint)})


def caching_catalog(seaweed: Seaweed, endpoint: Endpoint, folder: pathlib.Path, mebibytes: int) -> str:
    """The properties for SeaweedFS's catalog, with Trino's file cache in `folder`."""
    return _rest_catalog(seaweed) + file_cache(endpoint, folder, mebibytes)


def file_cache(endpoint: Endpoint, folder: pathlib.Path, mebibytes: int, block_bytes: int = 1 << 20) -> str:
    """The properties for reading through the file cache. In this version that is Rubix, which needs the Hadoop S3 client."""
    (folder / "files").mkdir(parents=True)
    limit = f"<property><name>rubix.cache.max.size.mb</name><value>{mebibytes}</value></property>"
    block = f"<property><name>rubix.cache.block.size</name><value>{block_bytes}</value></property>"
    (folder / "rubix.xml").write_text(f"<configuration>{limit}{block}</configuration>")
    bookkeeper_port, data_transfer_port = free_ports(2)
    cache = {
        "hive.config.resources": folder / "rubix.xml",
        "hive.cache.enabled": True,
        "hive.cache.location": folder / "files",
        "hive.cache.read-mode": "read-through",
        "hive.cache.start-server-on-coordinator": True,
        "hive.cache.bookkeeper-port": bookkeeper_port,
        "hive.cache.data-transfer-port": data_transfer_port,
    }
    return _properties({**cache, **_s3_settings("hive.s3", endpoint)})


def open_rest_catalog(url: str) -> str:
    """The properties for a REST catalog without a login, apart from those for its files."""
    return _properties({"connector.name": "iceberg", "iceberg.catalog.type": "rest", "iceberg.rest-catalog.uri": url})


def _rest_catalog(seaweed: Seaweed) -> str:
    return _properties(
        {
            "connector.name": "iceberg",
            "iceberg.catalog.type": "rest",
            "iceberg.rest-catalog.uri": seaweed.catalog_url,
            "iceberg.rest-catalog.warehouse": f"s3://{TABLE_BUCKET}",
            "iceberg.rest-catalog.security": "OAUTH2",
            "iceberg.rest-catalog.oauth2.credential": f"{seaweed.endpoint.access_key}:{seaweed.endpoint.secret_key}",
        }
    )


def _s3_settings(prefix: str, endpoint: Endpoint) -> dict[str, object]:
    return {
        f"{prefix}.endpoint": endpoint.url,
        f"{prefix}.region": REGION,
        f"{prefix}.path-style-access": True,
        f"{prefix}.aws-access-key": endpoint.access_key,
        f"{prefix}.aws-secret-key": endpoint.secret_key,
    }


def _launch(folder: pathlib.Path, settings: Mapping[str, object], catalogs: Mapping[str, str], options: list[str]) -> Child:
    java = pathlib.Path(programs.conda(*PACKAGE))
    home = java.parents[1] / "opt" / "trino-server"
    for name in ("etc/catalog", "plugin"):
        (folder / name).mkdir(parents=True)
    # Loading all plugins would take minutes.
    (folder / "plugin/iceberg").symlink_to(home / "plugin/iceberg")
    for name, text in catalogs.items():
        (folder / f"etc/catalog/{name}.properties").write_text(text)
    local = {"node.environment": "test", "node.bind-ip": "127.0.0.1", "node.internal-address": "127.0.0.1"}
    (folder / "etc/config.properties").write_text(_properties({**local, **settings}))
    command = ["env", "-C", folder, java, *JVM_OPTIONS, *options, "-cp", home / "lib/*", "io.trino.server.TrinoServer"]
    return Child("Trino", command, folder / "log", environment())


def _properties(settings: Mapping[str, object]) -> str:
    return "".join(f"{name}={json.dumps(value) if isinstance(value, bool) else value}\n" for name, value in settings.items())


def _fetch(url: str, body: bytes | None, headers: dict[str, str]) -> Any:
    with urllib.request.urlopen(urllib.request.Request(url, body, headers), timeout=RESPONSE_SECONDS_MAX) as response:
        return json.load(response)
