"""What is warm: the resident share, hit ratio and balance of tables, partitions and columns, as /admin/residency has them."""

import dataclasses
import json
import urllib.error

import pytest

from lakehouse import device
from lakehouse.client import until
from lakehouse.cluster import Cluster
from lakehouse.handmade import place
from lakehouse.watch import order, wait_for_jobs, wait_until_warm
from test_heat import MIB, SECONDS_MAX, lake, two_columns  # noqa: F401

pytestmark = pytest.mark.usefixtures("needs_node")

SECTOR = 64 << 10


def report(node, limit=10):
    return json.loads(node.admin(f"/admin/residency?table=n.t&limit={limit}"))["tables"][0]


def by_name(rows):
    return {row["name"]: row for row in rows}


def traffic(row):
    return row["served_bytes"], row["missed_bytes"], row["origin_bytes"]


def test_a_read_column_and_a_warmed_partition_are_told_from_the_rest(lake):  # noqa: F811
    body, (first, last) = two_columns()
    read, *_ = files = [lake.file(partition=name, form="PARQUET", body=body) for name in ("read", "cold", "other", "warmed")]
    lake.commit(*files)
    node, column_bytes = lake.start(), last + 1 - first
    lake.read(read, first, last, times=4)
    order(node, "/admin/tables/warm", {"table": "n.t", "partitions": ["kind=warmed"]})
    wait_for_jobs(node)
    table = report(node, limit=3)
    assert (table["files"], table["measured_files"]) == (4, 4) and table["size_bytes"] == pytest.approx(4 * len(body), rel=0.01)
    hot, warmed, cold = table["partitions"]
    assert (hot["name"], warmed["name"]) == ("kind=read", "kind=warmed")
    column, unread = hot["columns"]
    assert column["name"] == "n" and column["memory_bytes"] == column["size_bytes"] == column_bytes
    assert traffic(column) == (4 * column_bytes, column_bytes, column_bytes)
    # The sectors at the end of the column and of the file.
    assert unread["served_bytes"] == 0 and 0 < unread["memory_bytes"] == unread["origin_bytes"] <= 3 * SECTOR
    assert warmed["memory_bytes"] == warmed["size_bytes"] and warmed["served_bytes"] == 0
    # The sector in which the footer's part of the file begins is fetched for both stores.
    assert warmed["origin_bytes"] == pytest.approx(warmed["size_bytes"], abs=SECTOR)
    assert cold["memory_bytes"] <= 2 * SECTOR
    (balance,) = json.loads(node.admin("/admin/savings"))["tables"]
    assert (balance["served_bytes"], balance["missed_bytes"]) == traffic(table)[:2]


def test_memory_and_device_are_told_apart(lake):  # noqa: F811
    files = [lake.file(4 * MIB, f"{number}") for number in range(10)]
    lake.commit(*files)
    node = lake.start(**device.LEAST | {"disk.path": lake.folder, "disk.data_bytes": "128MiB"})
    until("the device is ready", lambda: device.is_recovered(node), SECONDS_MAX)
    for number, file in enumerate(files, 1):
        lake.read(file)
        until("it is on the device", lambda: node.stats()["disk"]["written_bytes"] >= number * 4 * MIB, SECONDS_MAX)  # noqa: B023
    table = report(node)
    assert table["memory_bytes"] + table["disk_bytes"] == table["size_bytes"] == 40 * MIB
    assert 0 < table["memory_bytes"] <= 24 * MIB and table["peer_bytes"] == 0
    oldest, newest = (by_name(table["partitions"])[f"kind={number}"] for number in (0, 9))
    assert oldest["disk_bytes"] == newest["memory_bytes"] == 4 * MIB


def test_a_large_table_is_sampled_but_its_small_hot_partition_is_measured_whole(lake):  # noqa: F811
    hot = lake.file()
    absent = [dataclasses.replace(hot, path=f"{hot.path}.{number}", partition=f"{number % 50}") for number in range(5000)]
    lake.commit(*absent[:2500], hot, *absent[2500:], dataclasses.replace(absent[0], path=f"{hot.path}.absurd", size_bytes=2**63 - 1))
    node = lake.start()
    lake.read(hot)
    mark, table = lake.proxy.mark(), report(node)
    assert (table["files"], table["measured_files"], table["size_bytes"], table["memory_bytes"]) == (5001, 1024, 5001 * MIB, MIB)
    assert [(row["size_bytes"], row["memory_bytes"]) for row in table["partitions"]] == [(MIB, MIB)] + [(100 * MIB, 0)] * 9
    assert lake.proxy.since(mark) == []
    for query, status in {"": 400, "table=n.t&limit=51": 400, "table=n.t&rows=1": 400, "table=n.t&" * 11: 400, "table=none": 404}.items():
        with pytest.raises(urllib.error.HTTPError, match=str(status)):
            node.admin(f"/admin/residency?{query}")


def test_a_member_counts_what_the_owners_of_the_files_hold(lake):  # noqa: F811
    files = [lake.file(SECTOR) for _ in range(30)]
    lake.commit(*files)
    lake.start()
    with Cluster(lake.proxy.endpoint, lake.folder, catalogs=[{"name": "lake", "url": lake.catalog.url}], shards=1) as cluster:
        reader, other = cluster.form("a", "b")
        for member in cluster:
            wait_until_warm(member, {"t": lake.table.metadata_location})
        keys = [place(file.path)[1] for file in files]
        assert all(reader.read(key) == bytes(SECTOR) for key in keys)
        own_bytes = SECTOR * sum(reader.owner(key) == "a" for key in keys)
        here, there = report(reader), report(other)
        assert here["memory_bytes"] == here["origin_bytes"] == there["peer_bytes"] == own_bytes
        assert there["memory_bytes"] == there["origin_bytes"] == here["peer_bytes"] == 30 * SECTOR - own_bytes
