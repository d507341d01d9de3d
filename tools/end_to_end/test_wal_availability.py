"""A stream never holds Postgres up for longer than it must: not its shutdown, not a switchover, and not during a partition."""

import contextlib
import json
import signal
from collections.abc import Iterator

import pytest

from lakehouse.cluster import wait_until
from lakehouse.links import ORIGIN, LinkedCluster, both_ways
from lakehouse.postgres import COMMITS_TABLE, USER, Postgres, Site
from lakehouse.wal import STREAM, Archive, lsn
from lakehouse.write_back import WriteBackCluster

pytestmark = pytest.mark.usefixtures("needs_node")

NAMES = ("a", "b", "c")
POSTGRES = "postgres"
# Without a timeout, nothing but the node itself can end its connection.
PATIENT = {"wal_sender_timeout": 0, "wal_keep_size": "1GB"}


@pytest.fixture
def site():
    with Site() as site:
        yield site


def write_wal(server: Postgres, mib: int) -> None:
    """Waits for no standby."""
    message = f"SELECT count(pg_logical_emit_message(true, 'test', repeat('x', 1 << 20))) FROM generate_series(1, {mib})"
    server.sql("SET synchronous_commit = local", message)


def shut_down(server: Postgres) -> None:
    """In fast mode, which waits until each connected receiver has all WAL."""
    server.send_signal(signal.SIGINT)
    wait_until(lambda: not server.is_running(), server.text)


def demote(server: Postgres, primary: Postgres) -> None:
    (server.data / "standby.signal").touch()
    server.start({"primary_conninfo": primary.connection} | PATIENT)


def pair(site: Site) -> tuple[Postgres, Postgres]:
    primary = site.create().start(PATIENT)
    return primary, site.copy(primary.base_backup(), "standby.signal").start({"primary_conninfo": primary.connection} | PATIENT)


@pytest.mark.long
def test_postgres_shuts_down_while_the_log_is_full(origin, tmp_path, site):
    primary, archive = site.create().start(PATIENT), Archive(origin)
    with WriteBackCluster(origin, tmp_path) as cluster:
        node = cluster.start("a", {"wal": [archive.entry(primary)]})
        limit = archive.wait_for_state(node, "streaming")["log_bytes_max"]
        with cluster.faults({"fault": "status", "status": 503, "code": "SlowDown"}):
            write_wal(primary, (limit >> 20) + 4)
            archive.wait_for_state(node, "full")
            shut_down(primary)
            assert archive.status(node)["state"] == "full"
        end = lsn(primary.start(PATIENT).sql("SELECT pg_current_wal_flush_lsn()"))
        archive.wait_for(node, lambda status: status["state"] == "streaming" and lsn(status["durable"]) >= end)


def test_a_stream_follows_the_primary_through_switchovers(origin, tmp_path, site):
    (primary, standby), archive = pair(site), Archive(origin)
    hosts = f"host=127.0.0.1,127.0.0.1 port={standby.port},{primary.port} user={USER}"
    with WriteBackCluster(origin, tmp_path) as cluster:
        node = cluster.start("a", {"wal": [archive.entry(primary, connection=hosts)]})
        for timeline in (2, 3):
            assert archive.wait_for_state(node, "streaming")["server"] == f"127.0.0.1:{primary.port}"
            primary.wait_for_standby()
            shut_down(primary)
            demote(primary, standby)
            archive.wait_for(node, lambda status: (status["error"] or "").count("is a standby") == 2)
            standby.promote()
            primary, standby = standby, primary
            primary.require_standby(STREAM)
            primary.sql(COMMITS_TABLE, "INSERT INTO commits VALUES (1)")
            status = archive.status(node)
            assert (status["timeline"], status["server_role"], status["warning"]) == (timeline, "primary", None)

        # The slot on the former primary must not retain WAL for ever.
        write_wal(primary, 3)
        end = lsn(primary.sql("SELECT pg_current_wal_flush_lsn()"))
        wait_until(lambda: lsn(standby.sql("SELECT restart_lsn FROM pg_replication_slots")) >> 20 == end >> 20, standby.text)
        assert json.loads(archive.command(node, "status", "--json").stdout)["archives"][0]["gaps"] == []


@pytest.mark.long
def test_the_status_says_that_the_server_is_a_standby(origin, tmp_path, site):
    primary, standby = pair(site)
    both = f"host=127.0.0.1,127.0.0.1 port={primary.port},{standby.port} user={USER}"
    strings = {
        "unaware": standby.connection,
        "intended": f"{both} target_session_attrs=prefer-standby",
        "refusing": f"{standby.connection} target_session_attrs=read-write",
    }
    archives = {name: Archive(origin) for name in strings}
    with WriteBackCluster(origin, tmp_path) as cluster:
        node = cluster.start("a", {"wal": [archives[name].entry(standby, name=name, connection=strings[name]) for name in strings]})
        unaware, intended = (archives[name].wait_for_state(node, "streaming") for name in ("unaware", "intended"))
        assert unaware["server_role"] == intended["server_role"] == "standby" and intended["warning"] is None
        assert [node.metric("nilas_wal_following_standby", name) for name in ("unaware", "intended")] == [1, 0]
        assert "is a standby" in unaware["warning"] and "is a standby" in archives["unaware"].command(node, "status").stdout
        archives["refusing"].wait_for(node, lambda status: "not the primary" in (status["error"] or ""))
        standby.promote()
        archives["unaware"].wait_for(node, lambda status: (status["server_role"], status["warning"]) == ("primary", None))
        archives["refusing"].wait_for_state(node, "streaming")


@contextlib.contextmanager
def quorum(origin, folder, primary: Postgres) -> Iterator[tuple[LinkedCluster, str]]:
    """Three members with a stream that is the synchronous standby, and the name of its owner."""
    archive = Archive(origin)
    with LinkedCluster(origin, folder) as cluster:
        connection = f"host=127.0.0.1 port={cluster.front(POSTGRES, primary.port)} user={USER}"
        for name in NAMES:
            cluster.start(name, {"wal": [archive.entry(primary, connection=connection, durability="quorum")]})
        cluster.form()
        primary.sql(COMMITS_TABLE)
        primary.require_standby(STREAM)
        wait_until(lambda: [len(log["active"]["replicas"]) for log in cluster.logs().values()] == [3], cluster.describe)
        [log] = cluster.logs().values()
        yield cluster, log["active"]["owner"]["node"]


def test_another_member_takes_over_from_an_owner_that_cannot_reach_postgres(origin, tmp_path, site):
    primary = site.create().start(PATIENT)
    with quorum(origin, tmp_path, primary) as (cluster, owner), cluster.broken((owner, POSTGRES)):
        primary.sql("INSERT INTO commits VALUES (1)")


@pytest.mark.long
def test_a_deposed_owner_frees_the_slot(origin, tmp_path, site):
    primary = site.create().start(PATIENT)
    with quorum(origin, tmp_path, primary) as (cluster, owner), cluster.broken((owner, ORIGIN), *both_ways(owner, *set(NAMES) - {owner})):
        primary.sql("INSERT INTO commits VALUES (1)")


@pytest.mark.long
def test_postgres_shuts_down_while_the_stream_has_no_quorum(origin, tmp_path, site):
    primary = site.create().start(PATIENT)
    with quorum(origin, tmp_path, primary) as (cluster, owner), cluster.broken((owner, ORIGIN), *both_ways(owner, *set(NAMES) - {owner})):
        shut_down(primary)


@pytest.mark.long
@pytest.mark.parametrize("durability", [pytest.param("local", marks=pytest.mark.long), "quorum"])
def test_a_restart_is_not_reported_as_a_lost_store(origin, tmp_path, site, durability):
    primary, archive = site.create().start(PATIENT), Archive(origin)
    with WriteBackCluster(origin, tmp_path, {"wal": [archive.entry(primary, durability=durability)]}) as cluster:

        def wait_for_stream():
            cluster.form()
            wait_until(lambda: any(archive.status(node).get("state") == "streaming" for node in cluster), cluster.describe)

        cluster.form(*NAMES)
        wait_for_stream()
        standby = next(name for name in NAMES if archive.status(cluster[name])["state"] == "waiting")
        cluster[standby].kill()
        restarted = cluster.restart(standby)
        wait_for_stream()
        assert "accept-loss" not in restarted.text()
