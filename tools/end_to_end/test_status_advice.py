"""`nilas status` suggests `cache.immutable_globs` where revalidations find no change, and its figures allow for them."""

import pathlib
import re
import tomllib
import urllib.parse
from typing import Any

import pytest

from lakehouse.cli import admin, nilas, nilas_json
from lakehouse.client import until
from lakehouse.cluster import Cluster
from lakehouse.monitoring import SECONDS_MAX, TOKEN, MonitoredNode
from lakehouse.node import Node
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.wire import Wire

pytestmark = pytest.mark.usefixtures("needs_node")

# The fewest revalidations for which a folder is named.
MANY = 100
BODY = bytes(1000)
ALWAYS_REVALIDATE = {"cache.mutable_ttl": "0s"}


def store(folder: pathlib.Path, key: str, body: bytes = BODY) -> pathlib.Path:
    path = folder / "origin" / OBJECT_BUCKET / key
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(body)
    return path


def read(node: MonitoredNode, key: str, times: int = 1, status: int = 200) -> None:
    for _ in range(times):
        assert node.get(urllib.parse.quote(f"/{OBJECT_BUCKET}/{key}")).status == status


def revalidate(node: MonitoredNode, folder: pathlib.Path, key: str, times: int = MANY) -> None:
    store(folder, key)
    read(node, key, 1 + times)


def report(*nodes: Node) -> Any:
    return nilas_json("status", admin(*nodes), f"--token={TOKEN}")


def report_text(*nodes: Node) -> str:
    return nilas("status", admin(*nodes), f"--token={TOKEN}").stdout


def wait_for_folders(expected: dict[str, int], *nodes: Node) -> None:
    def folders() -> list[tuple[str, int]]:
        rows = report(*nodes)["revalidations"]["folders"]
        return [(row["location"].removeprefix(f"s3://{OBJECT_BUCKET}/"), row["unchanged"]) for row in rows]

    until(f"the folders are {expected}", lambda: folders() == list(expected.items()), SECONDS_MAX)


def test_the_suggested_line_keeps_the_configured_globs_and_saves_the_requests(tmp_path: pathlib.Path) -> None:
    odd = 'it\'s "é"\u202e'
    keys = ["sales/day=1/a.parquet", "sales/day=2/a.parquet", f"{odd}/000000_0"]
    with MonitoredNode(tmp_path, ALWAYS_REVALIDATE | {"cache.immutable_globs": ["objects/archive/**"]}) as node:
        assert report(node)["revalidations"] == {"folders": [], "line": None, "withheld_because": None}
        revalidate(node, tmp_path, "archive/a.csv")
        revalidate(node, tmp_path, "few/a.csv", MANY - 1)
        revalidate(node, tmp_path, "sales/day=1/_SUCCESS")
        for key, times in zip(keys, (60, 60, MANY), strict=True):
            revalidate(node, tmp_path, key, times)
        wait_for_folders({"sales/": 120, f"{odd}/": MANY}, node)
        line, text = report(node)["revalidations"]["line"], report_text(node)
        assert f"only right if those files are never overwritten:\n[cache]\n{line}\n" in text
        assert re.search(r"^s3://objects/sales/ +120$", text, re.MULTILINE), text
        assert text.replace("\n", "").isprintable()
        globs = tomllib.loads(line)["immutable_globs"]
        assert globs == ["objects/archive/**", "objects/sales/day=*/*.parquet", f"objects/{odd}/0*"]

        assert node.stop() == 0
        config = tmp_path / "nilas.toml"
        config.write_text(re.sub(r"(?m)^cache\.immutable_globs = .*$", lambda _: f"cache.{line}", config.read_text()))
        node.wire.close()
        node.start_again()
        node.wire = Wire(node.endpoint)
        assert "immutable_globs" not in node.text()
        for key in keys:
            read(node, key, 3)
        assert report(node)["total"]["savings"]["requests"] == 2 * len(keys)


def test_folders_with_a_change_a_log_or_a_wildcard_get_no_advice(tmp_path: pathlib.Path) -> None:
    with MonitoredNode(tmp_path, ALWAYS_REVALIDATE) as node:
        for key in (
            "changed/day=1/a.csv",
            "deleted/a.csv",
            "delta/day=1/a.parquet",
            "delta/_delta_log/00000000000000000000.json",
            "hadoop/metadata/version-hint.text",
            "hinted/a.text",
            "numbered/a.json",
            "wild*card/a.csv",
            "wild?card/a.csv",
        ):
            revalidate(node, tmp_path, key)
        for key in "changed/day=2/b.json", "hinted/version-hint.text", "numbered/v3.metadata.json":
            revalidate(node, tmp_path, key, 0)
        store(tmp_path, "changed/day=2/b.json", b"other")
        read(node, "changed/day=2/b.json")
        store(tmp_path, "deleted/a.csv").unlink()
        read(node, "deleted/a.csv", status=404)
        # The glob of the folder above them all must not reach into them.
        revalidate(node, tmp_path, "top.csv")
        wait_for_folders({"": MANY}, node)
        assert report(node)["revalidations"]["line"] == 'immutable_globs = ["objects/*.csv"]'


def test_a_cluster_is_summed_and_a_change_on_one_member_ends_the_advice(tmp_path: pathlib.Path) -> None:
    store(tmp_path, "events/first")
    origin = {"origin.kind": "local", "origin.path": tmp_path / "origin"}
    with Cluster(None, tmp_path, ALWAYS_REVALIDATE | origin, shards=1) as cluster:
        a, b = cluster.form("a", "b")
        keys = [cluster.key_owned_by(name, "events", "csv") for name in "ab"]
        for key in keys:
            store(tmp_path, key)
            assert all(a.read(key) == BODY for _ in range(1 + MANY))
        wait_for_folders({"events/": 2 * MANY}, a, b)
        assert report(a, b)["revalidations"]["line"] == 'immutable_globs = ["objects/**.immutable", "objects/events/*.csv"]'
        assert "No cache.immutable_globs are suggested: a node that did not report" in report_text(a)
        store(tmp_path, keys[1], b"other")
        assert b.read(keys[1]) == b"other"
        wait_for_folders({}, a, b)
        assert "immutable_globs" not in report_text(a, b)


def test_a_revalidated_read_saves_its_bytes_but_not_its_request(tmp_path: pathlib.Path) -> None:
    with MonitoredNode(tmp_path, ALWAYS_REVALIDATE) as node:
        revalidate(node, tmp_path, "t/data/a.csv", 3)
        until("all is counted", lambda: report(node)["tables"][0]["served_requests"] == 4, SECONDS_MAX)
        status = report(node)
        assert status["total"]["hit_ratio"] == 0.75
        assert status["tables"][0]["missed_bytes"] == len(BODY)
        for savings in status["total"]["savings"], status["tables"][0]["savings"], node.page("live")["savings"]:
            assert (savings["requests"], savings["bytes"]) == (0, 3 * len(BODY))


def test_the_doctor_does_not_blame_eviction_for_a_loss_on_revalidated_hits(tmp_path: pathlib.Path) -> None:
    # A miss at the start of a block takes a whole sector, which makes the loss large enough.
    lookups, gap_bytes = 400, 2 << 20
    with MonitoredNode(tmp_path, ALWAYS_REVALIDATE) as node:
        with store(tmp_path, "t/data/a.bin").open("wb") as file:
            file.truncate(lookups * gap_bytes)
        for start in [*range(0, lookups * gap_bytes, gap_bytes)] * 3:
            assert node.get("/objects/t/data/a.bin", range=f"bytes={start}-{start + 99}").status == 206
        checks = nilas_json("doctor", "--config", tmp_path / "nilas.toml", status=None)["checks"]
        (fix,) = (check["fix"] for check in checks if check["check"] == "savings")
        assert "cache.immutable_globs" in fix and "evicted" not in fix
