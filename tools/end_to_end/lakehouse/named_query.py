"""One query of a real engine, whose S3 endpoint is a name with several loopback addresses.

The engine runs with its default retries and time-outs, in a mount namespace that has a hosts file of its own.
"""

import concurrent.futures
import dataclasses
import json
import multiprocessing
import pathlib
import sys
import types
import urllib.parse
import uuid

import numpy
import pyarrow

from . import engine, machine, spark, tables
from .endpoint import Endpoint
from .node import quiet_environment
from .process import Child
from .seaweed import Seaweed

NAME = "zone-a.nilas.test"
RESULT = "the sum is "
ROWS = 1_000_000


@dataclasses.dataclass(frozen=True)
class NamedEndpoint(Endpoint):
    name: str = NAME

    @property
    def host(self) -> str:
        return f"{self.name}:{self.port}"


@dataclasses.dataclass
class Query:
    """Sums the column `n` of `table`. `addresses` are those of the name, in the order in which it resolves."""

    engine: str
    table: str
    endpoint: NamedEndpoint
    addresses: list[str]

    def start(self, seaweed: Seaweed, folder: pathlib.Path) -> Child:
        """The process prints RESULT and the sum."""
        machine.require_namespaces()
        hosts = folder / "hosts"
        hosts.write_text(pathlib.Path("/etc/hosts").read_text() + "".join(f"\n{it} {NAME}\n" for it in self.addresses))
        job = [dataclasses.asdict(self), seaweed.catalog_url, dataclasses.asdict(seaweed.endpoint)]
        command = ["unshare", "--map-root-user", "--mount", "sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"', hosts]
        command += ["env", f"--chdir={folder}", sys.executable, "-m", __name__, json.dumps(job)]
        variables = {name: value for name, value in quiet_environment().items() if not name.lower().endswith("_proxy")}
        variables |= {"PYTHONPATH": str(engine.FOLDER), "RESOLV_MULTI": "on", "AWS_EC2_METADATA_DISABLED": "true"}
        variables["SPARK_LOCAL_IP"] = "127.0.0.1"
        return Child(self.engine, command, folder / "engine.log", variables)


def create_table(seaweed: Seaweed) -> tuple[str, str, str, int]:
    """One data file of about 6 MiB. Returns the table's name, the file's bucket and key, and the sum of the rows."""
    # PyIceberg's threads stay in the network namespace in which they started, so it gets a process of its own.
    place = types.SimpleNamespace(catalog_url=seaweed.catalog_url, endpoint=seaweed.endpoint)
    with concurrent.futures.ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        return pool.submit(_create_table, place).result()


def _create_table(place: types.SimpleNamespace) -> tuple[str, str, str, int]:
    values = numpy.random.default_rng(1).integers(1 << 42, size=ROWS)
    rows, name = pyarrow.table({"n": values}), f"{tables.NAMESPACE}.failover_{uuid.uuid4().hex}"
    catalog = tables.open_catalog(place, place.endpoint)
    catalog.create_namespace_if_not_exists(tables.NAMESPACE)
    table = catalog.create_table(name, schema=rows.schema)
    table.append(rows)
    [task] = table.scan().plan_files()
    url = urllib.parse.urlsplit(task.file.file_path)
    return name, url.netloc, url.path[1:], int(values.sum())


def _main(query: dict, catalog_url: str, origin: dict) -> None:
    place = types.SimpleNamespace(catalog_url=catalog_url, endpoint=Endpoint(**origin))
    endpoint, statement = NamedEndpoint(**query["endpoint"]), f"SELECT sum(n) FROM {query['table']}"
    if query["engine"] == "duckdb":
        [total] = engine.attach_duckdb(place, endpoint).execute(statement).fetchone()
    elif query["engine"] == "pyiceberg":
        total = tables.open_catalog(place, endpoint).load_table(query["table"]).scan().to_arrow()["n"].to_numpy().sum()
    else:
        # Iceberg's reader does not resume a response that ends without a reset, so the task fails. A cluster gives each
        # task four attempts, and a local Spark only one unless its master says otherwise.
        properties = {"uri": catalog_url, **spark.seaweed_properties(place, endpoint)}
        with spark.session(properties, {"spark.master": "local[1,4]"}) as session:
            [[total]] = session.sql(statement).collect()
    print(f"{RESULT}{total}")


if __name__ == "__main__":
    _main(*json.loads(sys.argv[1]))
