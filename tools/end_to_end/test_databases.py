"""Databases sleep, wake for real clients, and admit only their administrator and the deployments with a grant."""

import concurrent.futures
import contextlib
import os
import pathlib
import random
import re
import signal
import socket
import struct
import subprocess
import time
from collections.abc import Iterator

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict
from psycopg_pool import ConnectionPool

from lakehouse import cli, pki, postgres, runs
from lakehouse.cluster import WAIT_SECONDS_MAX, wait_until
from lakehouse.containers import SERVER, Container
from lakehouse.databases import Database, parent_of, streaming, wait_for_leader
from lakehouse.process import accepts, suspend
from lakehouse.recorder import BINARIES, REPOSITORY
from lakehouse.workers import Workers

IDLE_SECONDS = 1
CANCEL, TLS_REQUEST, GSS_REQUEST, PROTOCOL_3 = 80877102, 80877103, 80877104, 3 << 16
ROLE_COMMENTS = "SELECT xmin, description FROM pg_shdescription ORDER BY objoid"
SLEEPERS = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep'"


@pytest.fixture(scope="module")
def workers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Workers]:
    folder = tmp_path_factory.mktemp("databases")
    with Workers(folder, {**streaming(folder), "platform.memory_max": "2GiB"}) as started:
        yield started


@pytest.fixture(scope="module")
def database(workers: Workers) -> Database:
    return Database.create(workers.platform, "my-app", idle=f"{IDLE_SECONDS}s")


@pytest.fixture
def threads() -> Iterator[concurrent.futures.Executor]:
    executor = concurrent.futures.ThreadPoolExecutor(20)
    yield executor
    executor.shutdown(wait=False)


def starts(database: Database, outcome: str = "succeeded") -> int:
    page = database.platform.request("GET", "/metrics", credential=None).body.decode()
    [count] = re.findall(rf'database_starts_total{{database="{database.name}",outcome="{outcome}"}} (\d+)', page)
    return int(count)


def refusal(url: str, **parameters: str) -> str:
    with pytest.raises(psycopg.OperationalError) as raised:
        psycopg.connect(psycopg.conninfo.make_conninfo(url, **parameters))
    return str(raised.value)


def accepts_login(database: Database) -> bool:
    with contextlib.suppress(psycopg.OperationalError):
        return database.sql("SELECT 1") == [(1,)]
    return False


def message(code: int, body: bytes = b"") -> bytes:
    return struct.pack("!II", len(body) + 8, code) + body


def startup(database: Database) -> bytes:
    return message(PROTOCOL_3, f"user\0{conninfo_to_dict(database.url)['user']}\0database\0{database.name}\0\0".encode())


def send(database: Database, data: bytes) -> socket.socket:
    client = socket.create_connection(("127.0.0.1", database.platform.postgres_port), WAIT_SECONDS_MAX)
    client.sendall(data)
    return client


def rest_of(client: socket.socket) -> bytes:
    with client, client.makefile("rb") as reader:
        return reader.read()


def socket_of(session: psycopg.Connection) -> socket.socket:
    client = socket.socket(fileno=os.dup(session.fileno()))
    client.settimeout(WAIT_SECONDS_MAX)
    return client


def query(text: str) -> bytes:
    return b"Q" + struct.pack("!I", len(text) + 5) + text.encode() + b"\0"


def check_cancellation(database: Database, threads: concurrent.futures.Executor) -> None:
    """libpq's old function never uses TLS, and its new one does if the session does."""
    with database.connect() as session:
        for cancel in (session.cancel, session.cancel_safe):
            sleeping = threads.submit(session.execute, "SELECT pg_sleep(600)")
            wait_until(lambda: database.sql(SLEEPERS), database.platform.child.text)
            cancel()
            assert isinstance(sleeping.exception(WAIT_SECONDS_MAX), psycopg.errors.QueryCanceled)


def test_psql_and_pgbench_work_through_sleep_and_a_sleeping_database_has_no_process(database: Database) -> None:
    database.run("pgbench", "--initialize", "--init-steps=dt")
    with database.connect() as session:
        session.execute("INSERT INTO pgbench_branches VALUES (1, 0)")
        assert len(database.processes()) > 5
    database.wait_for("asleep")
    assert database.processes() == []
    database.run("pgbench", "--no-vacuum", "--client=4", "--transactions=5", "--connect", "--protocol=prepared")
    used_at = time.monotonic()
    before = database.sql(ROLE_COMMENTS)
    database.wait_for("asleep")
    assert time.monotonic() - used_at >= IDLE_SECONDS
    assert database.run("psql", "-XAtc", "SELECT count(*) FROM pgbench_history") == "20"
    assert database.sql(ROLE_COMMENTS) == before, "a wake leaves unchanged logins alone"


def test_an_open_transaction_keeps_it_awake_but_a_pool_does_not(database: Database) -> None:
    def check(session: psycopg.Connection) -> None:
        # On a busy machine, the session could otherwise expire between the check and its use.
        session.execute("SET idle_session_timeout = 0")

    with ConnectionPool(database.url, min_size=1, check=check, kwargs={"autocommit": True}, timeout=WAIT_SECONDS_MAX) as pool:
        with pool.connection() as session, session.transaction():
            session.execute("RESET idle_session_timeout; CREATE TABLE pooled AS SELECT 7")
            with psycopg.connect(database.url) as idle:
                assert b"idle-session timeout" in rest_of(socket_of(idle))
        database.wait_for("asleep")
        with pool.connection() as session:
            assert session.execute("TABLE pooled").fetchall() == [(7,)]


def test_connections_during_a_stop_wait_until_they_give_up_or_share_one_start(
    workers: Workers, database: Database, threads: concurrent.futures.Executor
) -> None:
    with database.connect() as session:
        session.execute("CREATE TABLE stopped AS SELECT 7")
        before = starts(database)
        suspend(workers.node.pid)
    try:
        database.wait_for("stopping")
        results = [threads.submit(database.sql, "TABLE stopped") for _ in range(10)]
        with send(database, startup(database)):
            wait_until(lambda: database.status()["connections"] == 11, database.status)
        wait_until(lambda: database.status()["connections"] == 10, database.status)
    finally:
        os.kill(workers.node.pid, signal.SIGCONT)
    assert [it.result() for it in results] == [[(7,)]] * 10
    assert starts(database) == before + 1


def test_a_query_can_be_cancelled(database: Database, threads: concurrent.futures.Executor) -> None:
    check_cancellation(database, threads)


def test_a_client_that_closes_its_half_gets_its_results(database: Database) -> None:
    with contextlib.closing(database.connect(max_protocol_version="latest")) as session:
        client = socket_of(session)
        client.sendall(query("SELECT repeat('#!', 1000000)"))
        client.shutdown(socket.SHUT_WR)
        assert b"#!" * 1000000 in rest_of(client)


def test_a_startup_message_may_follow_declined_requests_and_arrive_in_pieces(database: Database) -> None:
    with send(database, b"") as client, client.makefile("rb") as reader:
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for byte in message(GSS_REQUEST) + message(TLS_REQUEST) + startup(database):
            client.sendall(bytes([byte]))
        assert reader.read(26) == b"NNR" + message(10, b"SCRAM-SHA-256\0\0")


def test_strangers_and_bad_messages_get_an_error_and_wake_nothing(database: Database) -> None:
    assert "password authentication failed" in refusal(database.url, password="wrong")
    database.wait_for("asleep")
    before = starts(database)
    for name in ("other", "postgres", "template1"):
        assert f'database "{name}" does not exist' in refusal(database.url, dbname=name)
    for user in ("postgres", "owner", "admin"):
        assert "has no login" in refusal(database.url, user=user)
    assert "is not running" in refusal(database.url, user=f"wal_{database.id}_1", replication="true")
    for sent, expected in [
        (message(PROTOCOL_3, b"x" * 9993), b"not 10001"),
        (b"GET / HTTP/1.1\r\n\r\n", b"connect with a Postgres client"),
        (b"\0\0\0\0", b"not 0"),
        (message(2 << 16), b"protocol 2.0"),
        (message(PROTOCOL_3, b"user\0x"), b"malformed"),
        (message(TLS_REQUEST) * 3, b"malformed"),
    ]:
        assert expected in rest_of(send(database, sent))
    assert rest_of(send(database, message(CANCEL, bytes(36)))) == b""
    assert (database.status()["state"], starts(database)) == ("asleep", before)


@pytest.mark.long
def test_slow_and_vanished_clients_are_dropped_and_a_full_allocation_is_an_error(
    workers: Workers, database: Database
) -> None:
    """Each takes ten seconds, so they overlap."""
    database.wait_for("asleep")
    # This one leaves no room for the other.
    large = Database.create(workers.platform, "user", idle=f"{IDLE_SECONDS}s", memory="1600MiB")
    with large.connect(), contextlib.closing(large.connect()) as vanishing:
        silent, slow, without_password = (send(large, data) for data in (b"", startup(large)[:-1], startup(large)))
        with socket_of(vanishing) as client:
            client.sendall(query("SELECT pg_sleep(600)"))
            client.shutdown(socket.SHUT_RDWR)
        assert "raise platform.memory_max" in refusal(database.url)
    assert rest_of(silent) == b""
    assert b"took more than 10s" in rest_of(slow)
    assert re.search(b"SCRAM.*the login took more than 10s", rest_of(without_password), re.DOTALL)
    large.wait_for("asleep")
    wait_until(lambda: accepts_login(database), database.status)
    assert "has no login" in refusal(large.url, dbname=database.name)

    large.call("DELETE")
    assert "does not exist" in refusal(large.url)
    assert not (workers.path / "databases" / large.id).exists()


def test_a_deployment_logs_in_only_while_it_has_the_grant(
    workers: Workers, database: Database, threads: concurrent.futures.Executor
) -> None:
    name, grant = "pg_" + "x" * 60, f'attempts = 1\ngrants.databases = ["{database.name}"]'
    script = f"""url=$NILAS_DATABASE_MY_APP_URL; echo "url=$url"; rev <<< "$url"
        [ -z "$url" ] || {postgres.binaries()}/psql "$url" -Xqc 'CREATE TABLE granted AS SELECT 7'"""
    settings = 'env.PGOPTIONS = "-c idle_session_timeout=0"\n'
    with database.connect() as admin:
        workers.deploy_script(name, script, settings + grant)
        logged, backwards = runs.finished(workers, workers.start_run(name)).printed()
        login = conninfo_to_dict(url := backwards[::-1])
        assert str(login["password"]) not in logged
        assert database.status()["granted_to"] == [name]
        refused = workers.platform.request("DELETE", f"/v1/databases/{database.name}")
        assert (refused.status, name in refused.json()["message"]) == (409, True)

        with contextlib.closing(database.connect(**login)) as session:
            # Neither a privilege of the role nor a lock on it prevents the revocation.
            session.execute("GRANT SELECT ON granted TO SESSION_USER")
            session.execute("BEGIN; SET ROLE NONE; ALTER ROLE SESSION_USER PASSWORD 'mine'")
            sleeping = threads.submit(session.execute, "SELECT pg_sleep(600)")
            workers.deploy_script(name, script, settings)
            assert isinstance(sleeping.exception(WAIT_SECONDS_MAX), psycopg.OperationalError)
        assert "has no login" in refusal(url)
        assert runs.finished(workers, workers.start_run(name)).printed()[0] == "url="
        disabled = "SELECT FROM pg_roles WHERE rolname = %s AND NOT rolcanlogin"
        wait_until(lambda: admin.execute(disabled, [login["user"]]).rowcount, workers.platform.child.text)
        admin.execute("ALTER TABLE granted ADD note text")

        workers.deploy_script(name, script, grant)
        assert database.sql("DISCARD ALL", "SELECT *, current_user FROM granted", **login) == [(7, None, "owner")]
        workers.call("DELETE", f"/v1/deployments/{name}")


def test_the_owner_is_no_superuser_and_a_wake_undoes_a_lockout(database: Database) -> None:
    with database.connect() as session:
        session.execute("CREATE SCHEMA own; CREATE EXTENSION pgcrypto")
        for statement in (b"ALTER SYSTEM SET fsync = off", b"CREATE ROLE other", b"CREATE DATABASE other", b"ALTER ROLE owner LOGIN"):
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                session.execute(statement)
        session.execute("""ALTER DATABASE "my-app" CONNECTION LIMIT 0; ALTER DATABASE "my-app" SET default_transaction_read_only = on;
            SET ROLE NONE; ALTER ROLE SESSION_USER PASSWORD 'forgotten'""")
    database.wait_for("asleep")
    database.sql("SET default_transaction_read_only = off", 'ALTER DATABASE "my-app" RESET ALL')


def test_a_lockout_is_undone_after_a_crash_that_follows_a_sleep(database: Database) -> None:
    database.sql("SELECT 1")
    database.wait_for("asleep")
    with contextlib.closing(database.connect()) as session:
        session.execute("SET ROLE NONE; ALTER ROLE SESSION_USER PASSWORD 'forgotten'")
        os.kill(database.postmaster(), signal.SIGKILL)
        database.wait_for("failed")
    assert database.sql("SELECT 1") == [(1,)]


def test_a_connection_waits_while_a_crashed_server_ends_its_processes(database: Database) -> None:
    with contextlib.closing(database.connect()) as session:
        pids = {}
        for pid in database.processes():
            with contextlib.suppress(OSError):
                pids[pathlib.Path(f"/proc/{pid}/cmdline").read_text().strip("\0 ")] = pid
        # Postgres kills it after five seconds.
        os.kill(pids["postgres: background writer"], signal.SIGSTOP)
        os.kill(pids["postgres: checkpointer"], signal.SIGKILL)
        with pytest.raises(psycopg.OperationalError):
            session.execute("SELECT pg_sleep(600)")
    assert database.sql("SELECT 1") == [(1,)]


def test_commits_survive_a_crash_and_a_failed_start_is_an_error(workers: Workers, database: Database) -> None:
    with contextlib.closing(database.connect()) as session:
        session.execute("CREATE TABLE crashed AS SELECT 7")
        for pid in database.processes():
            with contextlib.suppress(OSError):
                if pathlib.Path(f"/proc/{pid}/comm").read_text() == "postgres\n":
                    os.kill(pid, signal.SIGKILL)
        database.wait_for("failed")
    before, directory = starts(database, "failed"), workers.path / "databases" / database.id / "volume/1"
    moved = directory.rename(workers.folder / "moved")
    assert "nilas db recover" in refusal(database.url)
    database.wait_for("failed")
    assert starts(database, "failed") > before
    moved.rename(directory)
    wait_until(lambda: accepts_login(database), database.status)
    assert (database.sql("TABLE crashed"), database.status()["error"]) == ([(7,)], None)


def test_a_killed_session_ends_the_server_and_the_next_client_waits_for_its_recovery(database: Database) -> None:
    with contextlib.closing(database.connect()) as session:
        session.execute("CREATE TABLE outlived AS SELECT 7")
        for pid in database.processes():
            with contextlib.suppress(OSError):
                if session.info.user in pathlib.Path(f"/proc/{pid}/cmdline").read_text():
                    os.kill(pid, signal.SIGKILL)
        database.wait_for("failed")
    assert "--memory" in database.status()["error"]
    assert database.sql("TABLE outlived") == [(7,)]


def signal_and_await_state(pid: int, number: int, state: str) -> None:
    os.kill(pid, number)
    stat = pathlib.Path(f"/proc/{pid}/stat")
    wait_until(lambda: f") {state} " in stat.read_text(), stat.read_text)


@pytest.mark.long
@pytest.mark.parametrize("crash", ["noticed", "unnoticed"])
def test_a_client_that_arrives_just_after_a_crash_waits_for_the_next_server(
    workers: Workers, threads: concurrent.futures.Executor, crash: str
) -> None:
    database = Database.create(workers.platform, crash)
    database.sql("CREATE TABLE kept AS SELECT 7")
    wait_until(lambda: database.status()["connections"] == 0, database.status)
    server = database.postmaster()
    supervisor = parent_of(server)
    try:
        signal_and_await_state(supervisor, signal.SIGSTOP, "T")
        signal_and_await_state(server, signal.SIGKILL, "Z")
        result = threads.submit(database.sql, "TABLE kept")
        wait_until(lambda: result.done() or database.status()["connections"] == 1, database.status)
        if crash == "unnoticed":
            assert "cannot be reached" in str(result.exception())
            result = threads.submit(database.sql, "TABLE kept")
    finally:
        os.kill(supervisor, signal.SIGCONT)
    assert result.result() == [(7,)]
    database.call("DELETE")


def test_bad_options_are_refused(workers: Workers, database: Database) -> None:
    for options, status, expected in [
        ({"name": database.name}, 409, "choose another"),
        ({"name": "postgres"}, 400, "reserves"),
        ({"name": 'a"; DROP'}, 400, "not a valid name"),
        ({"idle": "0"}, 400, "from 1s"),
        ({"idle": "25d"}, 400, "to 24d"),
        ({"retention": "7"}, 400, "such as 7d"),
        ({"retention": "6M"}, 400, "minutes or months"),
        ({"memory": "1MiB"}, 400, "memory must be"),
        ({"memory": "3GiB"}, 400, "platform.memory_max"),
        ({"cpu": 0}, 400, "cpu must be"),
        ({"durability": "quorum"}, 400, "cluster"),
        ({"placement": "kubernetes"}, 400, "platform.kubernetes_namespace"),
        ({"idel": "5m"}, 400, "unknown field"),
    ]:
        response = workers.platform.request("POST", "/v1/databases", {"name": "bad", **options})
        assert response.status == status and expected in response.json()["message"], response.body
    assert workers.platform.request("GET", "/v1/databases/bad").status == 404


@pytest.mark.long
def test_an_idle_session_stays_open_while_another_is_busy(database: Database) -> None:
    with database.connect() as working, database.connect() as waiting:
        waiting.execute("CREATE TEMPORARY TABLE copied (n int)")
        # In the extended protocol, one Sync of a copy gets no response.
        waiting.pgconn.exec_params(b"COPY copied FROM STDIN", [])
        waiting.pgconn.put_copy_data(b"7\n")
        waiting.pgconn.put_copy_end()
        list(iter(waiting.pgconn.get_result, None))
        # Postgres restarts a session's timer whenever it reports it as idle. One statement waits for two such reports.
        idle_since = f"(SELECT state_change FROM pg_stat_activity WHERE pid = {waiting.info.backend_pid})"
        working.execute(f"SET statement_timeout = '{WAIT_SECONDS_MAX}s'")
        working.execute(f"""DO $$ DECLARE seen timestamptz; BEGIN FOR _ IN 1 .. 2 LOOP
            seen := {idle_since};
            WHILE seen IS NOT DISTINCT FROM {idle_since} LOOP PERFORM pg_sleep(0.05), pg_stat_clear_snapshot(); END LOOP;
        END LOOP; END $$""")
        assert waiting.execute("TABLE copied").fetchall() == [(7,)]
        # The driver could read the final error together with this response.
        (client := socket_of(waiting)).sendall(query("SET idle_session_timeout = '500ms'"))
        working.execute("SELECT 1")
        assert re.match(b"C.{4}SET\0Z.{4}IE.*idle-session timeout", rest_of(client), re.DOTALL)


def test_all_time_zones_can_be_listed(database: Database) -> None:
    assert ("Europe/Oslo",) in database.sql("SELECT name FROM pg_timezone_names")


@pytest.mark.parametrize("login", ["granted", "other"])
def test_a_frozen_container_holds_no_lock(workers: Workers, database: Database, login: str) -> None:
    """The port ends the sessions of a granted login on any network. The sandbox ends all others, unless it has the machine's."""
    if not workers.call("GET", "/v1/sandbox")["limits"]:
        pytest.skip("needs cgroups: run the tests as root")
    url, network = ("$NILAS_DATABASE_MY_APP_URL", 'network = "host"') if login == "granted" else (database.url, "")
    script = f"""#!/bin/sh
        {{ echo "BEGIN; SELECT 'locked', pg_advisory_xact_lock(7);"; sleep 600; }} |
        PGOPTIONS=--idle_session_timeout=0 {postgres.binaries()}/psql "{url}" -XAtq | {{ grep -m1 locked && exec python3 server.py; }}"""
    record = f'name = "{login}"\nkind = "container"\nmain = "run"\nshape = "stateful"\nidle = "1s"\n{network}\n'
    workers.deploy(f'{record}grants.databases = ["{database.name}"]', {"run": script, "server.py": SERVER})
    with Container(workers.platform, login) as container:
        assert container.get()["count"] == 1
        database.sql(f"SET lock_timeout = '{WAIT_SECONDS_MAX}s'", "SELECT pg_advisory_xact_lock(7)")
        assert container.get()["count"] == 2


def test_a_server_competes_for_processors_in_proportion_to_its_cpu(workers: Workers, database: Database) -> None:
    if not workers.call("GET", "/v1/sandbox")["limits"]:
        pytest.skip("needs cgroups: run the tests as root")
    root = pathlib.Path("/sys/fs/cgroup")
    file, per_core = ("cpu.weight", 100) if (root / "cgroup.controllers").exists() else ("cpu.shares", 1024)
    for cpu in (1.5, 1):
        database.call("POST", "/alter", {"cpu": cpu})
        with database.connect():
            sandbox = (workers.path / "databases" / database.id / "lock").read_text()
            weights = [pathlib.Path(folder, file) for folder, _, files in os.walk(root) if folder.endswith(sandbox) and file in files]
            assert [int(it.read_text()) for it in weights] == [cpu * per_core]


def test_options_can_be_changed_whether_it_runs_or_sleeps(workers: Workers, database: Database) -> None:
    settings = "SELECT current_setting('shared_buffers'), current_setting('idle_session_timeout')"
    with contextlib.closing(database.connect()) as session:
        assert "retention 30d" in workers.nilas("db", "alter", database.name, "--retention=30d").stdout
        for options in ({"memory": "3GiB"}, {"idle": "0"}, {"placement": "kubernetes"}):
            assert workers.platform.request("POST", f"/v1/databases/{database.name}/alter", options).status == 400
        session.execute("CREATE TABLE altered AS SELECT 7")
        workers.nilas("db", "alter", database.name, "--memory=256MiB", "--cpu=2", "--idle=1h")
    assert database.sql("TABLE altered", settings, options="") == [("64MB", "1h")]
    early = workers.platform.request("POST", f"/v1/databases/{database.name}/restore", {"name": "early", "to": "2020-01-01T00:00Z"})
    assert "retention of 30d" in early.json()["message"]
    assert database.call("POST", "/alter", {"idle": f"{IDLE_SECONDS}s"})["cpu"] == 2
    database.wait_for("asleep")
    assert database.call("POST", "/alter", {"memory": "512MiB", "cpu": 1})["state"] == "asleep"
    assert database.sql("SHOW shared_buffers") == [("128MB",)]


def test_an_administrator_enables_an_extension_that_needs_a_superuser(workers: Workers, database: Database) -> None:
    with database.connect() as session:
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            session.execute("CREATE EXTENSION earthdistance CASCADE")
        for body, status in [({"name": 'a"; --'}, 404), ({"name": ""}, 400), ({"name": "earthdistance", "schema": "absent"}, 409)]:
            assert workers.platform.request("POST", f"/v1/databases/{database.name}/extensions", body).status == status
        session.execute('ALTER DATABASE "my-app" SET default_transaction_read_only = on; ALTER DATABASE "my-app" SET role = owner')
        for _ in range(2):
            assert "Enabled earthdistance 1." in workers.nilas("db", "extension", database.name, "earthdistance").stdout
        session.execute('ALTER DATABASE "my-app" RESET ALL')
        session.execute("CREATE EXTENSION IF NOT EXISTS earthdistance; COMMENT ON EXTENSION earthdistance IS 'as in a dump'")
        assert session.execute("SELECT earth()").fetchall() == [(6378168,)]
        session.execute("DROP EXTENSION earthdistance, cube")


@pytest.mark.long
def test_it_wakes_with_its_own_version_from_further_along_the_path(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(postgres.binaries(18)), prepend=os.pathsep)
    with Workers(tmp_path) as workers:
        Database.create(workers.platform, "app")
    monkeypatch.setenv("PATH", str(postgres.binaries()), prepend=os.pathsep)
    with Workers(tmp_path) as workers:
        wait_for_leader(workers.platform)
        Database(workers.platform, "app").call("POST", "/restore", {"name": "copy"})
        for each in ("app", "copy"):
            assert Database(workers.platform, each).sql("SHOW server_version")[0][0].startswith("18")


def run_example(workers: Workers) -> str:
    [script] = re.findall(r"```sh\n(.*?)```", (REPOSITORY / "docs/services/databases.md").read_text(), re.DOTALL)
    environment = cli.environment(workers.endpoint, **workers.endpoints) | {"PATH": f"{BINARIES}:{postgres.binaries()}"}
    wait_for_leader(workers.platform)
    return subprocess.check_output(["/bin/sh", "-ec", script], env=environment, text=True)


@pytest.mark.long
def test_it_survives_a_killed_platform_and_a_new_secret_and_then_serves_tls(
    tmp_path: pathlib.Path, threads: concurrent.futures.Executor
) -> None:
    with Workers(tmp_path, streaming(tmp_path)) as workers:
        assert "streaming" in run_example(workers)
        old = Database(workers.platform, "notes")
        workers.platform.kill()
        wait_until(lambda: not old.processes(), old.processes)
    with Workers(tmp_path, {**streaming(tmp_path), "auth.session_secret": "another secret, of 32 characters or more"}) as workers:
        wait_for_leader(workers.platform)
        database = Database(workers.platform, "notes")
        workers.platform.stop()
        authority = pki.Certificate(is_ca=True)
        keys = pki.Certificate(authority).install(tmp_path)
        database.platform = workers.start_platform({**keys, "query.node": workers.endpoint.url, "platform.query": workers.query.url})
        port, roots = database.platform.postgres_port, pki.write(tmp_path / "roots.pem", authority.pem)
        database.url = psycopg.conninfo.make_conninfo(database.url, port=port, sslmode="verify-full", sslrootcert=str(roots))
        wait_until(lambda: accepts(port), database.platform.child.text)

        assert database.run("psql", "-XAtqc", "INSERT INTO notes VALUES ('again'); TABLE notes") == "hello\nagain"
        with database.connect(sslnegotiation="direct") as session:
            large = os.urandom(4 << 20)
            assert session.execute("SELECT %b", [large], binary=True).fetchall() == [(large,)]
        check_cancellation(database, threads)
        assert "password authentication failed" in refusal(database.url, password=str(conninfo_to_dict(old.url)["password"]))
        assert "needs TLS" in refusal(database.url, sslmode="disable")
        assert "channel binding" in refusal(database.url, channel_binding="require")
        # What is sent before the handshake gets a TLS alert.
        assert rest_of(send(database, message(TLS_REQUEST) + startup(database))).startswith(b"S\x15")
        assert (database.platform.stop(), database.processes()) == (0, [])


@pytest.mark.long
@pytest.mark.parametrize("rounds", [30])
def test_no_client_fails_around_the_moment_of_a_stop(database: Database, rounds: int) -> None:
    database.sql("CREATE TABLE rounds (number int)")
    before, pauses = starts(database), random.Random(rounds)
    for number in range(rounds):
        time.sleep(IDLE_SECONDS + pauses.uniform(-0.02, 0.02))
        assert database.sql(f"INSERT INTO rounds VALUES ({number})", "SELECT count(*) FROM rounds") == [(number + 1,)]
    assert starts(database) > before


@pytest.mark.long
def test_a_name_has_one_database_at_a_time(workers: Workers, database: Database, threads: concurrent.futures.Executor) -> None:
    body = {"name": "twice", "memory": "64MiB"}
    responses = threads.map(lambda _: workers.platform.request("POST", "/v1/databases", body), range(2))
    assert sorted(it.status for it in responses) == [200, 409]
    first = Database(workers.platform, "twice")
    assert {it.name for it in (workers.path / "databases").iterdir()} == {database.id, first.id}
    with contextlib.closing(first.connect()) as session:
        session.execute("CREATE TABLE old AS SELECT 7")
        first.call("DELETE")
        assert b"terminating connection" in rest_of(socket_of(session))
    second = Database.create(workers.platform, "twice")
    assert "has no login" in refusal(first.url)
    assert second.sql("SELECT to_regclass('old')") == [(None,)]
    second.call("DELETE")


@pytest.mark.long
def test_a_standby_platform_takes_over_and_wakes_it_while_its_own_postgres_is_down(tmp_path: pathlib.Path) -> None:
    with postgres.Site() as site, Workers(tmp_path, server=(server := site.create().start())) as workers:
        wait_for_leader(workers.platform)
        standby = workers.start_platform({"platform.postgres_listen": f"127.0.0.1:{workers.platform.postgres_port}"})
        database = Database.create(standby, "app", idle=f"{IDLE_SECONDS}s")
        with contextlib.closing(database.connect()) as session:
            session.execute("CREATE TABLE kept AS SELECT 7")
            assert workers.platform.stop() == 0
        wait_for_leader(standby)
        wait_until(lambda: accepts(workers.platform.postgres_port), standby.child.text)
        server.kill()
        for _ in range(2):
            assert database.sql("TABLE kept") == [(7,)]
            database.wait_for("asleep")
        assert standby.request("DELETE", "/v1/databases/app").status == 503
        assert database.sql("TABLE kept") == [(7,)]


@pytest.mark.long
def test_a_standby_platform_waits_for_a_slow_backup_but_not_for_a_silent_leader(
    tmp_path: pathlib.Path, threads: concurrent.futures.Executor
) -> None:
    with postgres.Site() as site, Workers(tmp_path, server=site.create().start()) as workers:
        wait_for_leader(workers.platform)
        standby = workers.start_platform()
        database = Database.create(standby, "app")
        [checkpointer] = [it for it in database.processes() if "checkpointer" in pathlib.Path(f"/proc/{it}/cmdline").read_text()]
        os.kill(checkpointer, signal.SIGSTOP)
        backup = threads.submit(database.call, "POST", "/backup", {})
        # Longer than the platform waits for a response of the node.
        concurrent.futures.wait([backup], 130)
        was_waiting = not backup.done()
        os.kill(checkpointer, signal.SIGCONT)
        assert backup.result()["name"] == "app" and was_waiting

        suspend(workers.platform.child.process.pid)
        response = standby.request("GET", "/v1/databases")
        workers.platform.child.process.send_signal(signal.SIGCONT)
        assert response.status == 503 and b"did not respond" in response.body


def test_a_copied_directory_passes_no_request_to_its_original(tmp_path: pathlib.Path) -> None:
    with Workers(tmp_path) as copy, socket.create_server(("127.0.0.1", 0)) as original:
        wait_for_leader(copy.platform)
        copy.postgres(f"UPDATE leader SET url = 'http://127.0.0.1:{original.getsockname()[1]}'")
        copy.restart()
        wait_for_leader(copy.platform)
        original.setblocking(False)
        with pytest.raises(BlockingIOError):
            original.accept()
