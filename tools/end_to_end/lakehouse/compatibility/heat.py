"""A table, and its heat both as a checkpoint and as a published Puffin blob."""

import contextlib
import json
import pathlib
import time
from collections.abc import Iterator, Mapping
from typing import Any

from ..client import Client, until
from ..handmade import Table
from ..scripted_catalog import ScriptedCatalog
from ..watch import HINT_SECRET
from . import directory
from .binaries import BUCKET, SECONDS_MAX, Binaries, Server, read_json, write_json

TABLE = "lake.db.orders"
# The longest that can be set, so that recorded heat is still measurable after many years.
HALF_LIFE_SECONDS = 365 * 86400
READS = {"a": 30, "b": 10}


def make_table(binaries: Binaries, folder: pathlib.Path) -> Table:
    """Writes a table of two partitions to the origin in `folder`."""
    with binaries.serve(folder, directory.settings(folder)) as server:
        table = Table(server.endpoint, f"s3://{BUCKET}/db/orders", is_partitioned=True)
        table.commit([table.data(f"{kind}.parquet", [(n, kind) for n in range(2000)], partition=kind) for kind in READS])
    return table


@contextlib.contextmanager
def watching(
    binaries: Binaries, folder: pathlib.Path, table: Mapping[str, Any], settings: Mapping[str, object]
) -> Iterator[tuple[Server, ScriptedCatalog]]:
    """A node that has warmed the table, which is given by its `metadata_location` and `metadata`."""
    settings = {"heat.half_life": f"{HALF_LIFE_SECONDS}s", **settings}
    with ScriptedCatalog() as catalog:
        catalog.put_table("db", "orders", table["metadata_location"], table["metadata"])
        item: dict[str, object] = {"name": "lake", "url": catalog.url, "hint_secret": HINT_SECRET, "proxy_listen": "127.0.0.1:0"}
        item["vended_credentials"] = True
        keys = {"s3.access-key-id": "vended", "s3.secret-access-key": "vended-secret"}
        catalog.lend = lambda *_: [{"prefix": f"s3://{BUCKET}/db/orders", "config": keys}]
        with binaries.serve(folder, settings, item) as server:

            def is_warm() -> bool:
                tables = server.page("/admin/tables")["tables"]
                return [(it["state"], it["warmth"]["history_warm"]) for it in tables] == [("warm", True)]

            until("the table is warm", is_warm, SECONDS_MAX)
            yield server, catalog


def read_table(server: Server) -> None:
    """Reads the data files, and waits until every read is counted."""
    client = Client(server.endpoint)
    for kind, count in READS.items():
        for _ in range(count):
            assert client.get(f"/{BUCKET}/db/orders/data/{kind}.parquet").status == 200
    client.close()
    until("the reads are counted", lambda: round(report(server).get("requests", 0)) == sum(READS.values()), SECONDS_MAX)


def report(server: Server) -> dict[str, float]:
    """The table's requests, and the bytes read from each partition and column. Empty without heat."""
    figures = {}
    for table in server.page("/admin/heat")["tables"]:
        figures["requests"] = table["requests"]
        figures |= {f"partition {it['name']}": it["bytes"] for it in table["partitions"]}
        figures |= {f"column {it['name']}": it["bytes"] for it in table["columns"]}
    return figures


def record(binaries: Binaries, folder: pathlib.Path, release: pathlib.Path) -> None:
    table = make_table(binaries, folder)
    settings = {**directory.settings(folder), "heat.checkpoint_file": folder / "checkpoint", "heat.publish": True}
    with watching(binaries, folder, vars(table), settings) as (server, catalog):
        read_table(server)
        recorded = {"time_seconds": time.time(), "report": report(server)}
        server.page("/admin/heat/publish", {"table": TABLE})
    # The scripted catalog applies no commit.
    (commit,) = (json.loads(it.body) for it in catalog.requests if it.method == "POST")
    metadata = {**table.metadata, "statistics": [update["statistics"] for update in commit["updates"]]}
    (release / "heat.checkpoint").write_bytes((folder / "checkpoint").read_bytes())
    directory.pack(folder, release / "heat.tar.xz")
    write_json(release / "heat.json", {**recorded, "metadata_location": table.metadata_location, "metadata": metadata})


def expected_report(release: pathlib.Path) -> dict[str, float]:
    """The recorded report, decayed to the present."""
    recorded = read_json(release / "heat.json")
    age_seconds = max(0, time.time() - recorded["time_seconds"])
    return {name: value * 0.5 ** (age_seconds / HALF_LIFE_SECONDS) for name, value in recorded["report"].items()}
