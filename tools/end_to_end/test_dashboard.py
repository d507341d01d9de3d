"""The dashboard in Chromium, on a node that watches up to 10,000 tables. The steps are in lakehouse/dashboard.cjs;
with NILAS_SCREENSHOTS=FOLDER they leave screenshots there."""

import copy
import io
import random
import re
import time
import urllib.parse
import uuid

import pyarrow.parquet
import pytest

from lakehouse import programs, watch
from lakehouse.browser import HOSTILE, Browser
from lakehouse.client import until
from lakehouse.handmade import File, Table, parquet
from lakehouse.monitoring import SECONDS_MAX, TOKEN, MonitoredNode, repeating
from lakehouse.process import free_ports
from lakehouse.query import QueryProcess
from lakehouse.scripted_catalog import ScriptedCatalog
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.selection import sizes

pytestmark = [pytest.mark.usefixtures("needs_node"), sizes("tables", small=200, full=10_000, scope="module")]


def fill(catalog, origin, tables):
    """Adds db.orders, a hostile name, a broken table and empty ones. Returns reads that take column `n` of the
    partition `hot` and all of a small, hostile one."""
    orders, empty = (Table(origin, f"s3://{OBJECT_BUCKET}/{uuid.uuid4()}", is_partitioned=True) for _ in range(2))
    body = parquet([(random.getrandbits(62), random.randbytes(16).hex()) for _ in range(20_000)], use_dictionary=False)
    hot = File(orders.put(f"{orders.location}/data/hot.parquet", body), len(body), 20_000, partition="hot")
    small = orders.data("small.parquet", [(1, "a")], partition=HOSTILE)
    orders.commit([hot, small])
    metadata = copy.deepcopy(orders.metadata)
    metadata["schemas"][0]["fields"][1]["name"] = HOSTILE
    catalog.put_table("db", "orders", orders.metadata_location, metadata)
    empty.write_metadata()
    for name in [HOSTILE, *(f"t{number:04}" for number in range(tables - 3))]:
        catalog.put_table("db", name, empty.metadata_location, empty.metadata)
    catalog.put_table("db", "broken", f"{empty.location}/metadata/none.metadata.json", {"format-version": HOSTILE})
    column = pyarrow.parquet.read_metadata(io.BytesIO(body)).row_group(0).column(0)
    extent = f"bytes={column.data_page_offset}-{column.data_page_offset + column.total_compressed_size - 1}"
    paths = [it.removeprefix("s3:/") for it in (hot.path, small.path, f"{orders.location}/{urllib.parse.quote(HOSTILE)}")]
    return list(zip(paths, [extent, "bytes=0-", "bytes=0-"])), empty


@pytest.fixture(scope="module")
def busy(tables, origin, tmp_path_factory):
    def summary():
        time.sleep(1)
        return node.page("overview")["catalogs"][0]

    keys = {"monitoring.slow_request_threshold": "1us", "log.level": "warn", "write_back.bytes": "256MiB"}
    keys |= {"write_back.path": tmp_path_factory.mktemp("store"), "write_back.layout": f"{OBJECT_BUCKET}/{uuid.uuid4()}"}
    keys["block.location"] = f"s3://{OBJECT_BUCKET}/{uuid.uuid4()}"
    keys["query.listen"] = f"127.0.0.1:{free_ports(1)[0]}"
    with ScriptedCatalog() as catalog:
        reads, empty = fill(catalog, origin, tables)
        lake = {"name": "lake", "url": catalog.url, "poll_interval": "1h", "hint_secret": watch.HINT_SECRET}
        with MonitoredNode(tmp_path_factory.mktemp("dashboard"), keys, origin, catalogs=[lake]) as node:
            until("all tables are warm", lambda: summary()["tables_warm"] == tables - 1, 2 * SECONDS_MAX)
            catalog.put_table("db", "t0007", empty.write_metadata(), empty.metadata)
            watch.hint_at(node, "t0007", namespace=["db"])
            with repeating(lambda: [node.get(path, range=extent) for path, extent in reads], 0.1):
                until("the commit is seen", lambda: summary()["last_commit"]["lag_seconds"] is not None, SECONDS_MAX)
                until("there is heat", lambda: len(node.page("heat?table=db.orders")["tables"][0]["partitions"]) == 2, SECONDS_MAX)
                yield node


def test_answers_and_metrics_do_not_grow_with_tables(busy, tables):
    assert len(busy.admin("/admin/overview")) < 4000
    assert len(busy.admin(f"/admin/live?since={busy.page('live')['time_ms']}")) < 12_000
    assert sum("catalog=" in name for name in busy.series()) <= 30
    assert busy.page("overview?offset=99999")["offset"] == tables - 10
    assert [it["table"] for it in busy.page("top")["tables"]] == ["lake.db.orders"]


def test_the_matrix_separates_columns_within_a_partition(busy):
    read, unread = busy.page("heat?table=db.orders&matrix=true")["tables"][0]["partitions"][0]["columns"][:2]
    assert read["name"] == "n" and read["bytes"] > 0 and read["resident_bytes"] == read["size_bytes"] > 0
    assert unread["bytes"] == 0 and unread["resident_bytes"] < unread["size_bytes"] / 2
    assert busy.response("/admin/heat?matrix=true").status_code == 400


def test_only_the_files_are_served_without_the_token(busy):
    assert busy.response("/", "wrong").ok
    assert {busy.response(f"/admin/{page}", "wrong").status_code for page in ("live", "overview", "top", "slow", "query")} == {401}


@pytest.fixture
def busy_query(busy, seaweed, tmp_path):
    keys = {"query.listen": busy.page("config")["query.listen"]["value"], "server.admin_token": TOKEN, "query.table_ttl": "1h"}
    assert "error" in busy.page("query")
    with QueryProcess(seaweed, tmp_path / "query", keys, node=busy) as query:
        name = f"{query.namespace()}.empty"
        query.sql(f"CREATE TABLE {name} (n BIGINT)")
        with repeating(lambda: query.sql(f"SELECT * FROM {name}"), 0.5):
            yield


@pytest.mark.usefixtures("busy_query")
def test_the_dashboard_in_a_browser(busy, tables, tmp_path):
    try:
        browser = Browser()
    except programs.Missing as missing:
        pytest.skip(str(missing))
    with MonitoredNode(tmp_path) as bare:
        until("the URL is printed", lambda: "dashboard: " in bare.text(), SECONDS_MAX)
        url, bare_url = (re.search(r"dashboard: (\S+)", node.text())[1] for node in (busy, bare))
        browser.run("dashboard.cjs", url=url, bareUrl=bare_url, token=TOKEN, tables=tables)
