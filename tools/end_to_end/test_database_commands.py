"""`nilas db` after `nilas up`, and how the platform keeps the node's streams in step with its databases."""

import contextlib
import json
import os
import pathlib
import re
import secrets
import shutil
import signal
import socket
from collections.abc import Callable, Iterator

import psycopg
import pytest
import requests

from lakehouse import postgres
from lakehouse.cli import nilas_json
from lakehouse.cluster import Cluster, wait_patiently, wait_until
from lakehouse.databases import Database
from lakehouse.process import free_ports
from lakehouse.up import Up, descendants, processes
from lakehouse.workers import Workers

pytestmark = pytest.mark.usefixtures("needs_node")

TOKEN = secrets.token_hex(16)
WITH_TOKEN = {"NILAS_SERVER_ADMIN_TOKEN": TOKEN}
NO_STREAMS: dict = {"streams": [], "logs": []}


def connect(up: Up, name: str) -> psycopg.Connection:
    return psycopg.connect(up.nilas("db", "url", name).stdout.strip(), autocommit=True, options="-c idle_session_timeout=0")


def rows(up: Up, name: str) -> list[int]:
    with connect(up, name) as session:
        return [number for (number,) in session.execute("SELECT n FROM t ORDER BY n")]


def streams(up: Up) -> dict:
    return requests.get(f"{up.info['admin']}/admin/wal", headers={"Authorization": f"Bearer {TOKEN}"}, timeout=60).json()


def test_a_database_outlives_kills_and_a_move_of_the_lakehouse(tmp_path: pathlib.Path) -> None:
    postgres.binaries()
    with Up(tmp_path / "lake", variables=WITH_TOKEN) as up:
        assert "no databases" in up.nilas("db", "list").stdout
        assert "idle must be" in up.nilas("db", "create", "app", "--idle=soon", status=2).stderr
        assert "[cluster]" in up.nilas("db", "create", "app", "--durability=quorum", status=2).stderr
        assert "offset from UTC" in up.nilas("db", "restore", "app", "--as=x", "--to=2026-03-01 12:00", status=2).stderr
        up.nilas("db", "url", "app", status=5)
        assert "Each commit waits" in up.nilas("db", "create", "app", "--idle=1s", "--retention=36h", "--cpu=1.5").stdout
        assert "[cluster]" in up.nilas("db", "alter", "app", "--durability=quorum", status=2).stderr
        with connect(up, "app") as session:
            session.execute("CREATE TABLE t AS SELECT 1 AS n")
            [(before,)] = session.execute("SELECT now()::text")
            assert "Backed up app at 20" in up.nilas("db", "backup", "app").stdout
            assert re.search(r"app +running +1 +local +streaming \(default\) +20\S+Z +1d12h", up.nilas("db", "list").stdout)
            [database] = nilas_json("db", "list", env=up.variables)["databases"]
            # The commit returns once the restarted node has the stream again.
            os.kill(up.pid_of("nilas-server"), signal.SIGKILL)
            session.execute("INSERT INTO t VALUES (2)")
            assert streams(up)["streams"][0]["unarchived_bytes"] > 0
            started = descendants(up.child.pid)
            up.child.process.kill()
            wait_until(lambda: not started.keys() & processes().keys(), lambda: started)

    moved = up.directory.rename(tmp_path / "moved")
    shutil.rmtree(moved / "platform/databases" / database["id"])
    with Up(moved, variables=WITH_TOKEN) as up:
        # `nilas env` has returned, so clients that know their URL can connect.
        for name in ("gateway", "postgres"):
            socket.create_connection(("127.0.0.1", int(up.info[name].rpartition(":")[2]))).close()
        wait_until(lambda: streams(up) == NO_STREAMS, lambda: streams(up))
        with pytest.raises(psycopg.OperationalError, match="db recover"):
            rows(up, "app")
        assert re.search(r"(?m)^app: .*db recover", up.nilas("db", "list").stdout)
        assert "Recovered app" in up.nilas("db", "recover", "app").stdout
        assert rows(up, "app") == [1, 2]
        assert "`nilas db restore app --as NAME`" in up.nilas("db", "delete", "app").stdout
        assert "Created earlier" in up.nilas("db", "restore", "app", "--to", before, "--as", "earlier").stdout
        assert rows(up, "earlier") == [1]
        wait_until(lambda: streams(up) == NO_STREAMS, lambda: streams(up))


@contextlib.contextmanager
def platform_on_a_cluster(folder: pathlib.Path) -> Iterator[Workers]:
    """The platform's node, a, has two peers."""

    def store(name: str) -> dict:
        return {"write_back.path": str(folder / f"{name}.store"), "write_back.bytes": "256MiB", "write_back.layout": "lake/layout"}

    (folder / "data/lake").mkdir(parents=True)
    with Cluster(None, folder, {"origin.kind": "local", "origin.path": folder / "data", "cache.immutable_globs": None}) as cluster:
        peer, _ = (cluster.start(name, store(name)) for name in "bc")
        member = {"name": "a", "listen": f"127.0.0.1:{free_ports(1)[0]}", "seeds": [peer.address], "secret_file": str(peer.folder / "secret")}
        with Workers(folder, store("a") | {f"cluster.{key}": value for key, value in member.items()}) as workers:
            yield workers


def wait_for_status(workers: Workers, holds: Callable[[dict], object]) -> dict:
    """The node's write-back status, once `holds` is true of it."""
    seen: dict = {}

    def has_come() -> object:
        seen.update(json.loads(workers.node.admin("/admin/write-back")))
        return holds(seen)

    wait_patiently(has_come, lambda: seen)
    return seen


def has_a_quorum_log(status: dict) -> bool:
    return status["is_redundancy_complete"] and [log["durability"] for log in status["logs"]] == ["quorum"]


@pytest.mark.long
def test_the_status_names_a_local_database_with_the_command_that_raises_it(tmp_path: pathlib.Path) -> None:
    with platform_on_a_cluster(tmp_path) as workers:
        database = Database.create(workers.platform, "app", durability="local")
        database.sql("CREATE TABLE t AS SELECT 1 AS n")
        status = wait_for_status(workers, lambda it: it["is_repair_complete"] and it["shortfalls"])
        assert not status["is_redundancy_complete"]
        program, *arguments = status["shortfalls"][0]["fix"].split("`")[1].split()
        assert program == "nilas" and "Changed app: durability quorum" in workers.nilas(*arguments).stdout
        assert database.sql("SELECT n FROM t") == [(1,)]
        wait_for_status(workers, has_a_quorum_log)


@pytest.mark.long
@pytest.mark.parametrize("options", [{}, pytest.param({"durability": "quorum"}, marks=pytest.mark.long)], ids=["default", "quorum"])
def test_a_database_on_a_cluster_survives_the_loss_of_its_directory_and_its_nodes_store(tmp_path: pathlib.Path, options: dict) -> None:
    with platform_on_a_cluster(tmp_path) as workers:
        database = Database.create(workers.platform, "app", **options)
        assert database.status()["follows_cluster"] == (not options)
        database.sql("SELECT 1")
        wait_for_status(workers, has_a_quorum_log)
        database.sql("CREATE TABLE t AS SELECT 1 AS n")
        assert json.loads(workers.node.admin("/admin/wal"))["streams"][0]["unarchived_bytes"] > 0
        os.kill(workers.node.pid, signal.SIGKILL)
        workers.platform.kill()
        wait_until(lambda: not database.processes(), database.processes)
        workers.node.stop()
        (tmp_path / "a.store").unlink()
        shutil.rmtree(workers.path / "databases" / database.id)
        workers.node.start_again()
        workers.restart()
        workers.nilas("db", "recover", "app")
        assert database.sql("SELECT n FROM t") == [(1,)]
