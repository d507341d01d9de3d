"""Forming a cluster with three settings, querying a watched table through it, and the commands that operate it."""

import collections
import contextlib
import email.utils
import functools
import random
import socket

import pyarrow
import pytest

from lakehouse import engine, tables
from lakehouse.cli import admin, nilas, nilas_json
from lakehouse.client import Client
from lakehouse.cluster import Cluster, concurrently, origin_bytes, wait_until
from lakehouse.handmade import place
from lakehouse.private_network import private_network
from lakehouse.process import free_ports
from lakehouse.seaweed import OBJECT_BUCKET, TABLE_BUCKET, Seaweed
from lakehouse.watch import catalog_settings, hint_at, order, wait_for_jobs, wait_until_warm

pytestmark = pytest.mark.usefixtures("needs_node")

UNRESOLVABLE = "no-such-seed.invalid"
FILES, ROWS = 4, 100_000


def form_in_order(steps, origin, folder):
    """Node a is the only seed that resolves. The nodes of one step start together, once the earlier ones serve."""
    ports = dict(zip("abc", free_ports(3)))
    keys = {"cluster.name": None, "cluster.peer_timeout": None, "cluster.seeds": [UNRESOLVABLE, f"localhost:{ports['a']}"]}
    key = f"cluster-setup/{'-'.join(steps)}"
    with Cluster(origin, folder / "-".join(steps), keys) as cluster:
        for step in steps:
            started = [cluster.start(name, peer_port=ports[name]) for name in step]
            wait_until(lambda: all(node.is_ready() for node in cluster), cluster.describe)
            assert all(node.read(key) is None for node in started)
        cluster.form()
        cluster["b"].write(key, b"shared")
        for node in cluster:
            assert node.read(key) == b"shared"
            assert node.status()["name"] == f"{socket.gethostname()}:{node.peer_port}"
            assert f"  cluster: {node.status()['name']} on {node.address}\n" in node.text()
            warnings = [line for line in node.text().splitlines() if "WARN" in line and UNRESOLVABLE in line]
            assert len(warnings) == 1 and "cluster.seeds" in warnings[0], node.text()


def test_three_settings_form_a_cluster_in_any_start_order_despite_a_seed_that_does_not_resolve(tmp_path):
    """The private network keeps the name from reaching a DNS server."""
    with private_network(), contextlib.ExitStack() as stack:
        seaweed = Seaweed(tmp_path / "seaweed")
        stack.callback(seaweed.stop)
        orders = [["abc"], ["a", "b", "c"], ["cb", "a"]]
        concurrently(*(functools.partial(form_in_order, steps, seaweed.endpoint, tmp_path) for steps in orders))


@pytest.fixture(scope="module")
def cluster(seaweed, proxy, tmp_path_factory):
    """It polls the catalog only after a hint."""
    watched = catalog_settings(seaweed, include=[f"{tables.NAMESPACE}.clustered_*"])
    with Cluster(proxy.endpoint, tmp_path_factory.mktemp("cluster"), catalogs=[watched]) as cluster:
        cluster.form("a", "b", "c")
        yield cluster


@pytest.fixture()
def table(seaweed):
    catalog = tables.open_catalog(seaweed, seaweed.endpoint)
    catalog.create_namespace_if_not_exists(tables.NAMESPACE)
    name = f"{tables.NAMESPACE}.clustered_{random.getrandbits(32)}"
    table = catalog.create_table(name, schema=rows(0).schema)
    for number in range(FILES):
        table.append(rows(number))
    yield table
    catalog.drop_table(name)


def rows(seed):
    values = random.Random(seed)
    return pyarrow.table({"n": [values.getrandbits(60) for _ in range(ROWS)]})


def hint_through_one_node(cluster, name, table):
    hint_at(cluster[name], table.name()[-1])
    for node in cluster:
        wait_until_warm(node, {table.name()[-1]: table.metadata_location})


def wait_until_the_document_is_old(seaweed, table):
    """It has no ETag, so an owner that revalidates it within two seconds of the commit has to fetch it again."""
    s3, (bucket, key) = seaweed.endpoint.boto3(), place(table.metadata_location)

    def age_seconds():
        head = s3.head_object(Bucket=bucket, Key=key)
        now = email.utils.parsedate_to_datetime(head["ResponseMetadata"]["HTTPHeaders"]["date"])
        return (now - head["LastModified"]).total_seconds()

    wait_until(lambda: age_seconds() >= 2, age_seconds)


@pytest.mark.long
def test_duckdb_gets_the_same_rows_through_each_node_and_each_metadata_file_is_fetched_once(cluster, table, seaweed, proxy):
    query = f"SELECT count(*), sum(n), min(n) FROM {table.name()[-1]}"
    direct, *through = [engine.attach_duckdb(seaweed, each.endpoint) for each in (seaweed, *cluster)]
    mark = proxy.mark()
    wait_until_the_document_is_old(seaweed, table)
    hint_through_one_node(cluster, "a", table)
    table.append(rows(FILES))
    wait_until_the_document_is_old(seaweed, table)
    hint_through_one_node(cluster, "b", table)
    expected = direct.execute(query).fetchone()
    assert expected[0] == (FILES + 1) * ROWS
    assert [connection.execute(query).fetchone() for connection in through] == [expected] * 3
    # A node that warms a file before its owner has seen the commit causes a 304 or a HEAD, which have no body.
    fetches = collections.Counter(it["path"] for it in proxy.since(mark) if it["bytes_sent"] and "/metadata/" in it["path"])
    assert len(fetches) > FILES + 1 and set(fetches.values()) == {1}, fetches


def test_a_warm_job_on_one_node_loads_the_data_on_the_owners(cluster, table, proxy):
    hint_through_one_node(cluster, "a", table)
    sizes = {it.file.file_path.removeprefix(f"s3://{TABLE_BUCKET}/"): it.file.file_size_in_bytes for it in table.scan().plan_files()}
    owners = {key: cluster["a"].owner(key, TABLE_BUCKET) for key in sizes}
    # It owns one file at most.
    starter = cluster[min(cluster.members, key=list(owners.values()).count)]
    received = starter.metric("nilas_peer_received_bytes_total")
    status, job = order(starter, "/admin/tables/warm", {"table": ".".join(table.name())})
    assert status == 202, job
    [job] = wait_for_jobs(starter)
    assert (job["files_done"], job["failed"]) == (FILES, 0), job
    mark = proxy.mark()
    for key, size in sizes.items():
        with contextlib.closing(Client(cluster[owners[key]].endpoint)) as client:
            assert len(client.get(f"/{TABLE_BUCKET}/{key}", 4, size - 1).body) == size - 4
    assert origin_bytes(proxy, mark) == 0, proxy.since(mark)
    assert starter.metric("nilas_peer_received_bytes_total") - received < min(sizes.values()), "no data passed through it"


def test_the_commands_show_the_members_and_the_owner_of_a_key(cluster):
    node, key = cluster["a"], cluster.key_owned_by("c", "cluster setup/größe+1")
    status = nilas_json("cluster", "status", admin(node))
    assert [(it["name"], it["address"]) for it in status["members"]] == [(name, cluster[name].address) for name in "abc"]
    assert [it["share"] for it in status["members"]] == pytest.approx([1 / 3] * 3)
    listed = nilas("cluster", "status", admin(node)).stdout
    assert all(each.address in listed for each in cluster), listed
    ranking = nilas("cluster", "locate", f"{OBJECT_BUCKET}/{key}", admin(node)).stdout
    assert min(cluster, key=lambda each: ranking.index(each.address)) is cluster["c"], ranking


def test_the_doctor_passes_a_healthy_cluster_and_names_a_lost_member(proxy, tmp_path):
    def findings():
        report = nilas_json("doctor", "-c", node.folder / "nilas.toml", status=None)
        return [it for it in report["checks"] if "cluster" in it["check"]]

    with Cluster(proxy.endpoint, tmp_path, {"cluster.peer_timeout": "1s"}) as cluster:
        node, lost = cluster.form("kept-node", "lost-node")
        assert {it["status"] for it in findings()} == {"ok"}
        lost.kill()
        wait_until(lambda: [it for it in findings() if it["status"] != "ok" and "lost-node" in it["message"]], findings)
