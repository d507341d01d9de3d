"""Streams that are attached and detached through the admin port. After a detach, the bucket has every acknowledged commit."""

import collections
import concurrent.futures
import contextlib
import json
import os
import pathlib
import random
import signal
import socket
import time
from collections.abc import Iterator

import pytest
import requests

from lakehouse.admin_token import as_owner
from lakehouse.cli import environment
from lakehouse.cluster import Cluster, wait_until
from lakehouse.endpoint import Endpoint
from lakehouse.node import Node
from lakehouse.postgres import COMMITS_TABLE, Postgres, Site
from lakehouse.recorder import Recorder
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.wal import STREAM, Archive
from lakehouse.write_back import refused_uploads

pytestmark = pytest.mark.usefixtures("needs_node")

SECONDS_MAX = 120
LAYOUT = f"{OBJECT_BUCKET}/layout"
PASSWORD = "correct-horse"


@pytest.fixture
def site() -> Iterator[Site]:
    with Site() as site:
        yield site


@pytest.fixture
def nowhere() -> Iterator[str]:
    """The connection string of a port on which nothing listens."""
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        yield f"host=127.0.0.1 port={closed.getsockname()[1]} user=nilas"


def local_origin(folder: pathlib.Path) -> dict:
    """The probe of a bucket takes far longer at SeaweedFS."""
    (folder / "data" / OBJECT_BUCKET).mkdir(parents=True)
    return {"origin.kind": "local", "origin.path": folder / "data"}


def store(folder: pathlib.Path, name: str = "store") -> dict:
    return {"write_back.path": folder / name, "write_back.bytes": "256MiB", "write_back.layout": LAYOUT}


@contextlib.contextmanager
def running(folder: pathlib.Path, keys: dict) -> Iterator[Node]:
    node = Node(None, folder, local_origin(folder) | keys)
    try:
        yield node
    finally:
        node.stop()


@contextlib.contextmanager
def three_members(folder: pathlib.Path) -> Iterator[Cluster]:
    with Cluster(None, folder, local_origin(folder)) as cluster:
        members = [cluster.start(name, store(folder, name)) for name in "abc"]
        wait_until(lambda: all(node.is_ready() for node in members), cluster.describe)
        yield cluster


def call(node: Node, method: str, path: str, body: object = None, status: int = 200) -> dict:
    url = f"http://127.0.0.1:{node.admin_port}/admin/wal{path}"
    response = requests.request(method, url, json=body, headers=as_owner(url), timeout=SECONDS_MAX)
    assert response.status_code == status and PASSWORD not in response.text, response.text
    return response.json()


def attach(node: Node, archive: Archive, server: Postgres, **keys: str) -> dict:
    settings = archive.entry(server, **keys)
    return call(node, "PUT", f"/streams/{settings.pop('name')}", settings)


def detach(node: Node, archive: Archive, name: str = STREAM, status: int = 200) -> dict:
    return call(node, "DELETE", f"/streams/{name}?location={archive.location}", status=status)


def is_taken_over(node: Node, archive: Archive, server: Postgres) -> bool:
    """The request fails until the members agree that the owner is dead."""
    with contextlib.suppress(AssertionError):
        attach(node, archive, server, durability="quorum")
    return bool(call(node, "GET", "")["streams"])


def is_empty(node: Node) -> bool:
    return call(node, "GET", "") == {"streams": [], "logs": []}


def commits_in_bucket(site: Site, backup: pathlib.Path, archive: Archive, origin: Endpoint) -> collections.Counter:
    """Recovers without asking a node for its log."""
    command = f"{site.nilas} wal restore {archive.location} %f %p --archive-only"
    return site.copy(backup).start({"restore_command": command}, environment(origin)).commits()


def test_a_detach_uploads_the_log_without_the_server_or_the_stream(origin: Endpoint, tmp_path: pathlib.Path, site: Site) -> None:
    primary, archive = site.create().start(), Archive(origin)
    # An archive that has had a stream needs no probe, for which the first commit would wait.
    system = primary.sql("SELECT system_identifier FROM pg_control_system()")
    marker = {"format": 1, "system_identifier": system, "segment_bytes": 1 << 20, "is_streamed": True}
    archive.write("nilas-wal.json", json.dumps(marker).encode())
    with contextlib.ExitStack() as stack:
        proxy = Recorder(origin, tmp_path)
        stack.callback(proxy.stop)
        node = Node(proxy.endpoint, tmp_path, store(tmp_path) | {"write_back.layout": f"{LAYOUT}s/{archive.prefix}"})
        stack.callback(node.stop)
        mark = proxy.mark()
        attach(node, archive, primary)
        assert "nilas-probe" not in str(proxy.since(mark))
        primary.require_standby(STREAM)
        backup = primary.base_backup()

        proxy.play(*refused_uploads(archive.prefix))
        with primary.load(clients=1) as acknowledged:
            primary.wait_for_commits(50)
            assert "cannot upload" in detach(node, archive, status=503)["error"]
            wait_until(lambda: not primary.sql("SELECT 1 FROM pg_stat_replication"), primary.text)
            assert archive.status(node)["unarchived_bytes"] > 0
            attach(node, archive, primary)
            primary.wait_for_commits(50)
            os.kill(node.pid, signal.SIGKILL)
        primary.destroy()
        node.stop()
        proxy.lift()

        node.start_again()
        assert call(node, "GET", "") == {"streams": [], "logs": [archive.location]}
        assert "?location=" in call(node, "DELETE", f"/streams/{STREAM}", status=404)["error"]
        for _ in range(2):
            detach(node, archive)
            assert is_empty(node)
    assert acknowledged.total() >= 90 and acknowledged <= commits_in_bucket(site, backup, archive, origin)


@pytest.mark.parametrize("cycles", [3, pytest.param(300, marks=pytest.mark.long)])
def test_cycles_leave_no_gap_and_reuse_one_log(tmp_path: pathlib.Path, site: Site, cycles: int) -> None:
    primary, numbers = site.create().start(), set()
    primary.sql(COMMITS_TABLE)
    with running(tmp_path, store(tmp_path)) as node:
        archive = Archive(node.endpoint)
        attach(node, archive, primary)
        primary.require_standby(STREAM)
        backup = primary.base_backup()
        for cycle in range(cycles):
            attach(node, archive, primary)
            primary.sql("INSERT INTO commits VALUES (1)", *(["SELECT pg_switch_wal()"] if cycle % 50 == 1 else []))
            numbers |= set(json.loads((tmp_path / "data" / LAYOUT).read_text())["logs"])
            call(node, "DELETE", f"/streams/{STREAM}")
        assert is_empty(node) and len(numbers) == 1 and "nilas_wal_" not in node.admin("/metrics")
        assert commits_in_bucket(site, backup, archive, node.endpoint) == {1: cycles}


@pytest.mark.long
def test_any_member_takes_the_requests_and_a_quorum_survives_its_owner(tmp_path: pathlib.Path, site: Site) -> None:
    primary = site.create().start()
    with three_members(tmp_path) as cluster:
        a, b, c = cluster
        archive = Archive(c.endpoint)
        attach(a, archive, primary, durability="quorum")
        primary.require_standby(STREAM)
        backup = primary.base_backup()
        assert attach(b, archive, primary, durability="quorum")["state"] == "streaming" and not call(b, "GET", "")["streams"]
        primary.sql(COMMITS_TABLE)
        before = archive.status(a)["archived"]
        call(b, "POST", "/flush", {"location": archive.location})
        assert archive.status(a)["archived"] != before
        detach(c, archive)
        assert is_empty(a)

        attach(a, archive, primary, durability="quorum")
        with primary.load() as acknowledged:
            primary.wait_for_commits(50)
            a.kill()
            wait_until(lambda: is_taken_over(b, archive, primary), cluster.describe)
            primary.wait_for_commits(50)
        archive.wait_for(b, lambda status: "cannot connect" in (status["error"] or ""))
        detach(c, archive)
        wait_until(lambda: is_empty(b) and is_empty(c), cluster.describe)
        assert acknowledged <= commits_in_bucket(site, backup, archive, c.endpoint)


@pytest.mark.long
@pytest.mark.parametrize("durability", ["local", "quorum"])
def test_racing_requests_to_all_members_lose_no_commit(tmp_path: pathlib.Path, site: Site, durability: str) -> None:
    def churn(node: Node) -> None:
        for _ in range(40):
            # A request that loses a race may fail.
            with contextlib.suppress(AssertionError):
                attach(node, archive, primary, durability=durability)
                time.sleep(random.random() / 2)
                detach(node, archive)

    primary = site.create().start()
    with three_members(tmp_path) as cluster, concurrent.futures.ThreadPoolExecutor() as pool:
        node, archive = cluster["a"], Archive(cluster["a"].endpoint)
        attach(node, archive, primary, durability=durability)
        primary.require_standby(STREAM)
        backup = primary.base_backup()
        with primary.load(clients=1) as acknowledged:
            list(pool.map(churn, cluster))
            detach(node, archive)
        wait_until(lambda: all(map(is_empty, cluster)), cluster.describe)
        assert acknowledged.total() > 100 and acknowledged <= commits_in_bucket(site, backup, archive, node.endpoint)


@pytest.mark.long
def test_a_stream_leaves_a_draining_member_and_a_missing_store_fails_the_detach(tmp_path: pathlib.Path, site: Site) -> None:
    primary = site.create().start()
    with three_members(tmp_path) as cluster:
        a, b, c = cluster
        archive = Archive(c.endpoint)
        attach(a, archive, primary, durability="local")
        primary.require_standby(STREAM)
        url = f"http://127.0.0.1:{a.admin_port}/admin/cluster/drain"
        requests.post(url, json={}, headers=as_owner(url), timeout=SECONDS_MAX).raise_for_status()
        wait_until(lambda: attach(b, archive, primary, durability="local") and call(b, "GET", "")["streams"], cluster.describe)
        primary.sql(COMMITS_TABLE)
        b.kill()
        assert "accept-loss" in detach(c, archive, status=503)["error"]
        assert call(c, "GET", "") == {"streams": [], "logs": [archive.location]}


@pytest.mark.parametrize("count", [4, pytest.param(100, marks=pytest.mark.long)])
def test_many_streams_are_attached_and_detached_at_once(tmp_path: pathlib.Path, site: Site, count: int) -> None:
    primary = site.create().start({"max_wal_senders": 2 * count, "max_replication_slots": count})
    with running(tmp_path, store(tmp_path)) as node, concurrent.futures.ThreadPoolExecutor(32) as pool:
        archives = {f"stream_{number}": Archive(node.endpoint) for number in range(count)}
        twice = sorted([*archives, *archives])
        list(pool.map(lambda name: attach(node, archives[name], primary, name=name), twice))
        for archive in archives.values():
            archive.wait_for_state(node, "streaming")
        list(pool.map(lambda name: detach(node, archives[name], name), twice))
        assert is_empty(node)
        assert all(any(name.startswith("00000001") for name in archive.names()) for archive in archives.values())


def test_bad_requests_are_refused_and_the_password_is_never_shown(origin: Endpoint, tmp_path: pathlib.Path, nowhere: str) -> None:
    fixed, taken, free, audit = Archive(origin), Archive(origin), Archive(origin), tmp_path / "audit"
    keys = {"wal": [{"name": "fixed", "connection": nowhere, "location": fixed.location}], "log.audit_file": audit, "log.level": "debug"}
    keys |= {"block.location": f"{free.location}.devices", "buckets.allow": [OBJECT_BUCKET]}
    valid = {"location": free.location, "connection": nowhere, "password": PASSWORD}
    files = [f"{key}={tmp_path}" for key in ("passfile", "sslrootcert", "sslcrl", "host", f"sslkey={tmp_path} sslcert")]
    cases: list[tuple[str, dict, int, str]] = [
        *(("new", {"connection": f"{nowhere} {each}"}, 400, "names a file") for each in files),
        ("New", {}, 400, "invalid name"),
        ("new", {"slot": 'a"b'}, 400, "invalid slot"),
        ("new", {"durability": PASSWORD}, 400, "local or quorum"),
        ("new", {"password_file": str(audit)}, 400, "invalid request body"),
        ("new", {"connection": f"{nowhere} password='{PASSWORD}"}, 400, "the connection has"),
        ("new", {"connection": f"{nowhere} password={PASSWORD}"}, 400, "only one"),
        ("new", {"connection": "x" * 20_000}, 413, "longer than"),
        ("new", {"location": f"{free.location}/../x"}, 400, "s3://BUCKET/PREFIX"),
        ("new", {"location": free.location + "x" * 800}, 400, "at most 800"),
        ("new", {"location": f"{free.location}.devices/x"}, 400, "block.location"),
        ("new", {"location": "s3://other/x"}, 409, "buckets.allow"),
        ("new", {"location": fixed.location}, 409, "[[wal]]"),
        ("new", {"location": taken.location}, 409, "is attached for"),
        ("fixed", {}, 409, "[[wal]]"),
        ("taken", {}, 409, "is attached for"),
        ("taken", {"location": taken.location, "durability": "quorum"}, 409, "needs a cluster"),
    ]
    with running(tmp_path, store(tmp_path) | keys) as node, running(tmp_path / "plain", {}) as plain:
        assert "[write_back]" in call(plain, "PUT", "/streams/new", valid, 409)["error"]
        assert "[write_back]" in detach(plain, free, status=409)["error"]
        call(node, "PUT", "/streams/taken", valid | {"location": taken.location})
        for name, change, status, phrase in cases:
            assert phrase in call(node, "PUT", f"/streams/{name}", valid | change, status)["error"], change
        for name, archive in [("fixed", fixed), ("new", fixed), ("new", taken), ("taken", free)]:
            detach(node, archive, name, status=409)
        assert [each["name"] for each in call(node, "GET", "")["streams"]] == ["fixed", "taken"]
        taken.wait_for(node, lambda status: status["error"])
        pages = [node.admin(path) for path in ("/admin/config", "/admin/stats", "/metrics")]
        detach(node, taken, "taken")
    assert {"AttachWal", "DetachWal"} <= {json.loads(line)["operation"] for line in audit.read_text().splitlines()}
    assert PASSWORD not in "".join([*pages, node.text(), audit.read_text()])
