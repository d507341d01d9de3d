"""Savings are signed, in total and for each table, and `nilas doctor` names a table on which the cache loses."""

import re
import uuid

import pytest

from lakehouse import watch
from lakehouse.cli import admin, nilas, nilas_json
from lakehouse.client import until
from lakehouse.cluster import Cluster
from lakehouse.handmade import Table
from lakehouse.monitoring import SECONDS_MAX, TOKEN, MonitoredNode
from lakehouse.scripted_catalog import ScriptedCatalog
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.stream_reader import open_stream
from lakehouse.version import MIB
from lakehouse.wire import Question, Wire

pytestmark = pytest.mark.usefixtures("needs_node")

# The lookups are in adjacent sectors, so each fetches its whole sector.
LOOKUPS, LOOKUP_GAP = 400, 64 << 10
FILE_BYTES = LOOKUPS * LOOKUP_GAP
# One GiB costs 1024, so the money is the balance in MiB.
PRICES = {"prices.get_per_1000": 0, "prices.transfer_per_gb": 1024}


def store(folder, key, size):
    path = folder / "origin" / OBJECT_BUCKET / key
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("wb") as file:
        file.truncate(size)
    return f"/{OBJECT_BUCKET}/{key}"


def look_up(wire, path):
    """Reads 100 bytes here and there, never twice."""
    for start in range(0, FILE_BYTES, LOOKUP_GAP):
        assert wire.ask(Question("GET", path, headers=(("range", f"bytes={start}-{start + 99}"),))).status == 206


def status(*nodes):
    report = nilas_json("status", admin(*nodes), f"--token={TOKEN}")
    return report["total"]["savings"], {row["location"].removeprefix(f"s3://{OBJECT_BUCKET}/"): row for row in report["tables"]}


def doctor(config, *flags):
    checks = nilas_json("doctor", "--config", config, *flags, status=None)["checks"]
    return "\n".join("{status}: {message} {fix}".format(**check) for check in checks if check["check"] == "savings")


def test_the_charge_for_the_clients_traffic_is_subtracted(tmp_path):
    with MonitoredNode(tmp_path, PRICES | {"prices.client_transfer_per_gb": 256}) as node:
        path = store(tmp_path, "db/hot/data/f", MIB)
        assert [node.get(path).status for _ in range(3)] == [200] * 3
        assert node.wire.ask(Question("PUT", "/lake/upload", body=bytes(MIB))).status == 200
        # Two MiB were saved at 1 each. Three were read and one was written, at 0.25 each.
        assert node.stats()["savings"] == node.page("live")["savings"]
        assert [node.stats()["savings"][field] for field in ("money", "traffic_cost")] == pytest.approx([1, 1], abs=0.01)
        total, tables = status(node)
        assert (total["money"], tables["db/hot"]["savings"]["money"]) == ({"USD": pytest.approx(1, abs=0.01)}, {"USD": 1.25})
        for flag, ending in {
            "--get-per-1000=0": " USD (after 1.00 USD for the clients' traffic)",
            "--client-transfer-per-gb=1024": " -2.00 USD (after 4.00 USD for the clients' traffic)",
            "--client-transfer-per-gb=0": " 2.00 USD",
        }.items():
            text = nilas("status", admin(node), f"--token={TOKEN}", flag).stdout
            assert re.search(f"^Saved .*{re.escape(ending)}$", text, re.MULTILINE), text


def test_a_loss_is_shown_and_only_its_table_is_named(tmp_path):
    with MonitoredNode(tmp_path, PRICES) as node:
        hot, once = (store(tmp_path, f"db/{name}/data/day=1/f", MIB) for name in ("hot", "once"))
        for path in hot, hot, hot, once, "/lake/a":
            assert node.get(path).status == 200
        assert node.get(f"/{OBJECT_BUCKET}/db/missing/data/f").status == 404
        assert doctor(tmp_path / "nilas.toml").startswith("ok: no lasting loss in 2 tables")

        look_up(node.wire, store(tmp_path, 'db/"ids"/data/f', FILE_BYTES).replace('"', "%22"))
        until("all is counted", lambda: status(node)[1]['db/"ids"']["served_requests"] == LOOKUPS, SECONDS_MAX)
        total, tables = status(node)
        assert [(name, row["is_losing"]) for name, row in tables.items()] == [
            ('db/"ids"', True),
            ("db/once", False),
            ("db/hot", False),
        ]
        assert [tables[name]["savings"]["bytes"] for name in ("db/once", "db/hot")] == [0, 2 * MIB]
        ids = tables['db/"ids"']
        assert ids["served_bytes"] == 100 * LOOKUPS and ids["savings"]["bytes"] < -20 * MIB
        assert ids["savings"]["money"] == {"USD": pytest.approx(ids["savings"]["bytes"] / MIB)}
        # The total also has the listings with which the node recognises tables.
        assert total["bytes"] == pytest.approx(ids["savings"]["bytes"] + 2 * MIB, abs=10_000)
        assert total["money"] == {"USD": pytest.approx(total["bytes"] / MIB)}
        assert node.stats()["savings"]["bytes"] == node.page("live")["savings"]["bytes"] == total["bytes"]
        assert node.series()[rf'nilas_table_origin_bytes_total{{table="s3://{OBJECT_BUCKET}/db/\"ids\""}}'] == ids["origin_bytes"]

        text = nilas("status", admin(node), f"--token={TOKEN}", "--transfer-per-gb=2048").stdout
        assert re.search(rf"^Saved .* -[\d.]+ MiB, {2 * total['bytes'] / MIB:.2f} USD$", text, re.MULTILINE), text
        assert re.search(r"/db/hot +3 MiB +1 MiB +0 B +2 MiB +2 +4.00 USD", text), text
        assert re.fullmatch(
            r'warning: The cache loses on \S+/db/"ids": .* 400 requests.*raise cache.data_bytes.*',
            doctor(tmp_path / "nilas.toml", admin(node).replace("--admin", "--members")),
        )


def test_an_unfinished_download_counts_as_far_as_the_client_took_it(tmp_path):
    def table():
        return status(node)[1]["t"]

    with MonitoredNode(tmp_path) as node:
        with open_stream(node, store(tmp_path, "t/data/f", 200 * MIB), None) as body:
            assert len(body.read(40 * MIB)) == 40 * MIB
            assert table()["served_requests"] == 0 and 20 * MIB < table()["served_bytes"] <= 40 * MIB
        until("the response has ended", lambda: table()["served_requests"] == 1, SECONDS_MAX)
        assert table()["served_bytes"] == sum(node.stats()["clients"]["sent_bytes"].values()) < table()["origin_bytes"]


def test_warming_is_a_negative_balance_under_the_catalogs_name_but_no_alarm(origin, tmp_path):
    table = Table(origin, f"s3://{OBJECT_BUCKET}/{uuid.uuid4()}")
    table.commit([table.data("f.parquet", [(1, "a")])])
    with ScriptedCatalog() as catalog:
        catalog.put_table("db", "t", table.metadata_location, table.metadata)
        with MonitoredNode(tmp_path, {}, origin, catalogs=[{"name": "lake", "url": catalog.url}]) as node:
            watch.wait_until_warm(node, {"t": table.metadata_location})
            (row,) = status(node)[1].values()
            assert (row["table"], row["served_bytes"], row["is_losing"]) == ("lake.db.t", 0, False)
            assert -row["savings"]["bytes"] == row["origin_bytes"] == row["warming_bytes"] > 0


def test_a_cluster_is_judged_only_by_the_sum_of_its_members(tmp_path):
    (tmp_path / "origin" / OBJECT_BUCKET).mkdir(parents=True)
    with Cluster(None, tmp_path, {"origin.kind": "local", "origin.path": tmp_path / "origin"}, shards=1) as cluster:
        cluster.form("a", "b")
        reader, owner = cluster["a"], cluster["b"]
        hot, ids = (cluster.key_owned_by("b", f"{name}/data/f") for name in ("hot", "ids"))
        store(tmp_path, hot, MIB)
        assert reader.read(hot) == reader.read(hot) == bytes(MIB)
        wire = Wire(reader.endpoint)
        look_up(wire, store(tmp_path, ids, FILE_BYTES))
        wire.close()

        assert (status(owner)[1]["hot"]["savings"]["bytes"], status(owner)[1]["hot"]["is_losing"]) == (-MIB, None)
        assert "Give --admin the admin ports of these members too: a." in nilas("status", admin(owner)).stdout
        _, tables = status(reader, owner)
        assert (tables["hot"]["savings"]["bytes"], tables["hot"]["is_losing"], tables["ids"]["is_losing"]) == (MIB, False, True)
        config = owner.folder / "nilas.toml"
        assert re.match("skipped: .*--members the admin ports of a", doctor(config))
        members = ",".join(f"http://127.0.0.1:{node.admin_port}" for node in (reader, owner))
        fetched = f"{tables['ids']['origin_bytes'] / MIB:.1f}".removesuffix(".0")
        assert re.fullmatch(
            rf"warning: The cache loses on \S+/ids: .* sent {fetched} MiB.*", doctor(config, f"--members={members}")
        )
