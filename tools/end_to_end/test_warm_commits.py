"""With default settings, the new files of every kind of commit are warm, and a table that nobody reads costs little."""

import dataclasses
import uuid

import pytest

from lakehouse.client import until
from lakehouse.cluster import Cluster
from lakehouse.handmade import EQUALITY_DELETES, POSITION_DELETES, Table
from lakehouse.scripted_catalog import ScriptedCatalog
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.stream_reader import ColumnarFile
from lakehouse.watch import HINT_SECRET, heat, hint_at, known, wait_for_jobs, wait_until_warm
from test_heat import MIB, SECONDS_MAX, Lake, two_columns

pytestmark = pytest.mark.usefixtures("needs_node")


@pytest.fixture
def lake(origin, proxy, tmp_path):
    with ScriptedCatalog() as catalog:
        lake = Lake(origin, proxy, catalog, tmp_path)
        yield lake
        assert lake.node.stop() == 0


def fetched(lake, files, mark):
    wait_for_jobs(lake.node)
    return [sum(each["bytes_sent"] for each in lake.fetches(file, mark)) for file in files]


def test_a_new_partition_is_warm_for_all_its_commits_until_it_is_read(lake):
    old, yesterday = lake.file(partition="2027-01-01"), lake.file(2 * MIB, "2027-01-02")
    lake.commit(old, yesterday)
    lake.start()
    lake.read(yesterday)
    mark = lake.proxy.mark()
    today = [lake.commit(lake.file(partition="2027-01-03")) for _ in range(2)]
    compacted = lake.commit(lake.file(partition="2027-01-01"), removed=[old])
    assert fetched(lake, [*today, compacted], mark) == [MIB, MIB, 0]


def test_the_delete_files_of_an_upsert_are_warm_for_a_reader_of_one_narrow_column(lake):
    body, extent = two_columns()
    old = lake.file(form="PARQUET", body=body)
    lake.commit(old, lake.file(partition="cold"))
    lake.start(heat__hot_percent=30)
    lake.read(old, *extent)
    until("it is counted", lambda: lake.heat()["columns"], SECONDS_MAX)
    deletes = [
        dataclasses.replace(lake.file(1000), content=POSITION_DELETES),
        dataclasses.replace(lake.file(1000), content=EQUALITY_DELETES, equality_ids=(1,)),
        dataclasses.replace(lake.file(1000, "cold"), content=POSITION_DELETES),
    ]
    mark = lake.proxy.mark()
    lake.table.commit(deletes, operation="overwrite")
    lake.tell()
    assert fetched(lake, deletes, mark) == [1000, 1000, 0]


def test_clickhouses_search_for_a_footer_is_prefetched_and_is_no_heat(lake):
    columnar = ColumnarFile(columns=32, row_groups=1, chunk_bytes=MIB)
    size_bytes, (start, end) = len(columnar.body), columnar.span(0, 0, 0)
    old = lake.commit(lake.file(form="PARQUET", body=columnar.body))
    lake.start()
    # As for a file of 150 MiB.
    lake.read(old, size_bytes - 3 * MIB // 2, size_bytes - 1)
    lake.read(old, start, end - 1)
    until("it is counted", lambda: lake.heat()["columns"], SECONDS_MAX)
    assert [it["field_id"] for it in lake.heat()["columns"]] == [1]
    new = lake.commit(lake.file(form="PARQUET", body=columnar.body))
    wait_for_jobs(lake.node)
    assert lake.read(new, size_bytes - size_bytes // 100, size_bytes - 1) == 0


@pytest.mark.parametrize("is_drop_seen", [False, True])
def test_a_table_that_replaces_another_of_its_name_is_warm(is_drop_seen, lake, origin):
    body, extent = two_columns()
    old = lake.commit(lake.file(form="PARQUET", body=body))
    node = lake.start()
    lake.read(old, *extent)
    until("it is counted", lambda: lake.heat()["columns"], SECONDS_MAX)
    if is_drop_seen:
        lake.catalog.drop_table("n", "t")
        hint_at(node, "t", namespace=["n"])
        until("it is gone", lambda: not known(node), SECONDS_MAX)
    lake.table = Table(origin, f"s3://{OBJECT_BUCKET}/heat/{uuid.uuid4()}", is_partitioned=True)
    mark = lake.proxy.mark()
    new = lake.commit(lake.file(form="PARQUET", body=body))
    assert fetched(lake, [new], mark)[0] < len(body) and lake.read(new, *extent) == 0


def test_what_was_committed_while_the_node_was_down_is_warm(lake, tmp_path):
    old = lake.commit(lake.file())
    lake.start(heat__checkpoint_file=tmp_path / "heat")
    lake.read(old)
    assert lake.node.stop() == 0
    lake.node = None
    new, mark = lake.commit(lake.file()), lake.proxy.mark()
    lake.start(heat__checkpoint_file=tmp_path / "heat")
    assert fetched(lake, [old, new], mark) == [0, MIB]


def test_unread_commits_cost_less_than_three_queries_and_a_query_starts_the_prefetch_again(lake):
    def overwrite():
        files = [lake.file(MIB // 4) for _ in range(4)]
        lake.commit(*files, removed=versions[-1] if versions else (), operation="overwrite")
        versions.append(files)

    versions = []
    overwrite()
    lake.start()
    for file in versions[-1]:
        lake.read(file)
    mark = lake.proxy.mark()
    for _ in range(6):
        overwrite()
        wait_for_jobs(lake.node)
    assert [sum(fetched(lake, files, mark)) / MIB for files in versions[1:]] == [1, 1, 0.75, 0, 0, 0]
    for file in versions[-1]:
        lake.read(file)
    overwrite()
    assert sum(fetched(lake, versions[-1], mark)) == MIB


def test_three_members_prefetch_each_file_once(lake, proxy, tmp_path):
    old = [lake.file(3 * MIB) for _ in range(3)]
    lake.commit(*old)
    settings = {"name": "lake", "url": lake.catalog.url, "poll_interval": "1h", "hint_secret": HINT_SECRET}
    with Cluster(proxy.endpoint, tmp_path / "cluster", catalogs=[settings]) as cluster:
        members = cluster.form("a", "b", "c")
        for lake.node, file in zip(members, old, strict=True):
            wait_until_warm(lake.node, {"t": lake.table.metadata_location})
            lake.read(file)
            until("it is counted", lambda: heat(lake.node)["tables"], SECONDS_MAX)
        new, mark = [lake.file(3 * MIB) for _ in range(2)], proxy.mark()
        lake.commit(*new, removed=old, operation="overwrite")
        for member in members:
            wait_until_warm(member, {"t": lake.table.metadata_location})
            assert [job["files_done"] for job in wait_for_jobs(member)] == [2]
        assert fetched(lake, new, mark) == [3 * MIB] * 2
        for lake.node in members:
            assert [lake.read(file) for file in new] == [0, 0]
    lake.node = None
    lake.start()
