"""Warm TPC-H by DuckDB over three nodes and over a single one, for `cargo perf cluster`. Prints one line of JSON.

Queries go to the members in turn. Each round has a new cluster, which is warmed through a fourth member that owns nothing.
So only the owner holds an object, and the other two must get it from there.
"""

import argparse
import contextlib
import json
import pathlib
import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from typing import Any

from .. import node, tables
from ..cluster import NODE_KEYS, Cluster, Member, origin_bytes
from ..recorder import BINARIES, REPOSITORY, Recorder
from ..seaweed import Seaweed
from . import lake, worker

MEMBERS = ["a", "b", "c"]
ORIGIN_LATENCY_MS = 30
# Read-ahead depends on what a node already holds, so a warm pass may still fetch a little.
ORIGIN_SHARE_MAX = 0.01


class _Bench:
    def __init__(self, options: argparse.Namespace, stack: contextlib.ExitStack) -> None:
        self.folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="nilas-wave-")))
        self.options = options
        seaweed = Seaweed(self.folder / "seaweed")
        stack.callback(seaweed.stop)
        catalog = tables.open_catalog(seaweed, seaweed.endpoint)
        rows_a_file = int(lake.ROWS_A_FILE * min(float(options.scale), 1))
        tables.load(catalog, tables.generate(options.scale, lake.GENERATED), rows_a_file=rows_a_file)
        self.tables = {
            name: {"metadata": catalog.load_table(f"{tables.NAMESPACE}.{name}").metadata_location} for name in tables.TABLES
        }
        self.queries = {name: sql for name, sql in lake.queries().items() if name.startswith("tpch/")}
        self.origin = Recorder(seaweed.endpoint, self.folder)
        stack.callback(self.origin.stop)
        budget = f"{max(int(768 * float(options.scale)), 256)}MiB"
        self.keys = {"cache.data_bytes": budget, "server.pin": False}
        single = node.Node(self.origin.endpoint, self.folder / "single", self.keys, shards=1, ring=options.ring)
        stack.callback(single.stop)
        self.warm(single)
        # As many sessions as the cluster has, so that both sides pay the same for DuckDB's first queries.
        self.single = [single] * len(MEMBERS)

    @contextlib.contextmanager
    def warm_cluster(self, number: int) -> Iterator[list[Member]]:
        """The members, without the one that warmed them. Settings that tests change keep their defaults."""
        keys = dict.fromkeys(NODE_KEYS) | self.keys
        with Cluster(self.origin.endpoint, self.folder / f"cluster-{number}", keys, shards=1, ring=self.options.ring) as cluster:
            loader = cluster.start("loader", {"cluster.weight": "0"})
            members = cluster.form(*MEMBERS)
            self.warm(loader)
            loader.stop()
            yield members

    def session(self, cache: node.Node) -> Callable[[str], Any]:
        """Runs SQL through a node, in a DuckDB whose own caches are off."""
        open_table, query = worker.duckdb(cache.endpoint, self.tables)
        for name in self.tables:
            open_table(name)
        return query

    def warm(self, cache: node.Node) -> None:
        self.origin.set_latency(0)
        query = self.session(cache)
        for sql in self.queries.values():
            query(sql)

    def round(self, members: list[Member]) -> dict[str, float]:
        """One pass on each side. They take turns at every query, so a drifting machine slows both alike."""
        self.origin.set_latency(ORIGIN_LATENCY_MS)
        sides = [("cluster", [self.session(it) for it in members]), ("single", [self.session(it) for it in self.single])]
        mark, seconds = self.origin.mark(), {"cluster_seconds": 0.0, "single_seconds": 0.0}
        for number, (name, sql) in enumerate(self.queries.items()):
            digests = set()
            for side, sessions in random.sample(sides, len(sides)):
                began = time.monotonic()
                rows = sessions[number % len(MEMBERS)](sql)
                seconds[f"{side}_seconds"] += time.monotonic() - began
                digests.add(worker.digest(rows))
            if len(digests) > 1:
                sys.exit(f"the cluster and the single node gave different rows for {name}")
        sent, from_peers = (sum(it.metric("nilas_sent_bytes_total", tier) for it in members) for tier in ("", "peer"))
        from_origin = origin_bytes(self.origin, mark)
        if not from_peers or from_origin > sent * ORIGIN_SHARE_MAX:
            sys.exit(f"the pass was not warm: of {sent:.0f} bytes, peers sent {from_peers:.0f} and the origin {from_origin}")
        return {**seconds, "peer_share": from_peers / sent}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--scale", required=True)
    parser.add_argument("--rounds", type=int, required=True)
    parser.add_argument("--ring", required=True)
    parser.add_argument("--server-binary", type=pathlib.Path, required=True)
    options = parser.parse_args()
    node.SERVER = options.server_binary
    if not (BINARIES / "nilas-recorder").exists():
        subprocess.run(["cargo", "build", "--bin", "nilas-recorder"], cwd=REPOSITORY, check=True)
    rounds = []
    with contextlib.ExitStack() as stack:
        bench = _Bench(options, stack)
        for number in range(options.rounds):
            with bench.warm_cluster(number) as members:
                rounds.append(bench.round(members))
    print(json.dumps({name: [each[name] for each in rounds] for name in rounds[0]}))


if __name__ == "__main__":
    main()
