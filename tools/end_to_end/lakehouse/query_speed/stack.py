"""What all parts of a run share: its options, the node, and the tables, each of which is made when first needed."""

import dataclasses
import functools
import pathlib
import secrets
from collections.abc import Sequence
from typing import Any, Self

from .. import handmade, tables
from ..node import Node
from ..query import QUERY, QueryProcess, Settings, catalog_item
from ..seaweed import Seaweed
from . import lake, sides


@dataclasses.dataclass(frozen=True)
class Options:
    """The targets are stated for scale 1, all queries and an optimised `program`."""

    scale: float = 1
    rounds: int = 5
    queries: Sequence[int] = range(1, 100)
    peers: Sequence[str] = sides.PEERS
    program: pathlib.Path = QUERY


class Stack:
    """A node before `seaweed`, to be used in `with`. Tables are written past the node."""

    def __init__(self, seaweed: Seaweed, folder: pathlib.Path, options: Options) -> None:
        self.seaweed, self.folder, self.options = seaweed, folder, options
        self.catalog = tables.open_catalog(seaweed, seaweed.endpoint)
        # DuckDB selects this namespace when it attaches the catalog.
        self.catalog.create_namespace_if_not_exists(tables.NAMESPACE)
        self._tpch: dict[float, str] = {}
        keys = {"cache.data_bytes": f"{max(int(1024 * options.scale), 256)}MiB"}
        self.node = Node(seaweed.endpoint, folder / "node", keys, shards=1, catalogs=[catalog_item(seaweed)])

    def namespace(self, purpose: str) -> str:
        """Creates an empty namespace."""
        name = f"{purpose}_{secrets.token_hex(3)}"
        self.catalog.create_namespace(name)
        return name

    def tpch(self, scale: float) -> str:
        """The namespace with the TPC-H tables of this scale."""
        if scale not in self._tpch:
            namespace = self.namespace("tpch")
            for name in tables.TABLES:
                self.load(f"{namespace}.{name}", name, scale)
            self._tpch[scale] = namespace
        return self._tpch[scale]

    @functools.cached_property
    def tpcds(self) -> str:
        """The namespace with the TPC-DS tables."""
        namespace = self.namespace("tpcds")
        for name, paths in lake.tpcds_files(self.options.scale).items():
            lake.load(self.catalog, self.seaweed.endpoint, f"{namespace}.{name}", paths)
        return namespace

    def load(self, identifier: str, name: str, scale: float) -> Any:
        """A new table with the rows of the TPC-H table `name`."""
        return lake.load(self.catalog, self.seaweed.endpoint, identifier, lake.data_files(name, scale))

    @functools.cached_property
    def events(self) -> str:
        """The namespace of the table `events`, which has 1,000 manifests at scale 1."""
        namespace = self.namespace("point")
        lake.load_events(self.catalog, f"{namespace}.events", lake.manifest_count(self.options.scale))
        return namespace

    def warm_node(self, namespace: str) -> None:
        """Reads all data files through the node, so that the first engine to run does not pay for the misses."""
        s3 = self.node.endpoint.boto3()
        for identifier in self.catalog.list_tables(namespace):
            for task in self.catalog.load_table(identifier).scan().plan_files():
                bucket, key = handmade.place(task.file.file_path)
                s3.get_object(Bucket=bucket, Key=key)["Body"].read()

    def query_process(self, keys: Settings | None = None) -> QueryProcess:
        """A new `nilas-query` on the node, with default settings except for `keys`."""
        return QueryProcess(self.seaweed, self.folder / secrets.token_hex(4), keys, node=self.node, program=self.options.program)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.node.stop()
