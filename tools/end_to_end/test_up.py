"""`nilas up`, `nilas env` and the commands around them: the first steps, supervision, copies, buckets and refusals."""

import json
import os
import pathlib
import re
import secrets
import shutil
import signal
import socket
import subprocess
import tempfile

import duckdb
import duckdb_extensions
import pytest

from lakehouse import machine, postgres
from lakehouse.cli import NILAS, environment, nilas, nilas_json
from lakehouse.deployment import wait
from lakehouse.process import Child, free_ports
from lakehouse.recorder import BINARIES
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.up import FREE_PORTS, SERVERS, Up, connect_pyiceberg, descendants, first_steps, processes

LOG_BYTES_MAX = 8 << 20
# Saves the creation of a database in tests that use no workers.
NO_POSTGRES = {"NILAS_PLATFORM_POSTGRES": "postgres:///nilas?host=/nonexistent&user=nilas"}


def install(folder, names):
    """Puts programs of the build into a directory of their own, which any user can read."""
    folder.mkdir(exist_ok=True)
    folder.chmod(0o755)
    for name in names:
        try:
            os.link(BINARIES / name, folder / name)
        except OSError:
            shutil.copy(BINARIES / name, folder)
        (folder / name).chmod(0o755)
    return folder / "nilas"


def with_scripts(folder, scripts):
    """A `nilas` whose servers are shell scripts."""
    command = install(folder, ["nilas"])
    for name in SERVERS:
        (folder / name).write_text(f"#!/bin/sh\n{scripts.get(name, 'exec sleep 300')}\n")
        (folder / name).chmod(0o755)
    return command


def create_table(up):
    up.nilas("ingest", "--create", "shop.t", "-", "--format=csv", input="n\n1\n")


def checks(up, *arguments):
    report = json.loads(up.nilas("doctor", "--json", *arguments, status=None).stdout)
    return {it["check"]: it["status"] for it in report["checks"]}


def test_the_readme_works_as_pasted_for_an_ordinary_user_and_engines_share_its_table():
    system_path = f"/usr/bin:/bin:{postgres.binaries()}"
    with tempfile.TemporaryDirectory(prefix="nilas-up-") as temporary:
        programs = pathlib.Path(temporary)
        install(programs, ["nilas", *SERVERS])
        home = programs / "my lakehouse"
        home.mkdir()
        if os.geteuid() == 0:
            shutil.chown(home, "nobody")
        # Nothing listens at the proxy's port, so whatever uses it fails.
        proxy = f"http://127.0.0.1:{free_ports(1)[0]}"
        variables = environment(PATH=f"{programs}:{system_path}", AWS_SESSION_TOKEN="stale", http_proxy=proxy, **FREE_PORTS)
        with first_steps(home, variables, postgres.unprivileged()) as printed:
            assert (home / "lake").stat().st_mode & 0o777 == 0o700
            assert (home / "lake/nilas.toml").stat().st_uid != 0
            shell = variables | nilas_json("env", home / "lake", env=variables) | {"AWS_SESSION_TOKEN": ""}
            assert shell["no_proxy"] == "127.0.0.1"
            settings = nilas("connect", "duckdb", env=shell).stdout
            assert settings in printed

            database = duckdb.connect()
            for extension in ("httpfs", "avro", "iceberg"):
                duckdb_extensions.import_extension(extension, con=database)
            database.execute(settings)
            database.execute("INSERT INTO lake.shop.coffee FROM lake.shop.coffee WHERE city = 'Turku'")
            table = connect_pyiceberg(shell).load_table("shop.coffee")
            table.append(table.scan().to_arrow())
            assert database.execute("SELECT count(*) FROM lake.shop.coffee").fetchall() == [(8,)]
            assert nilas_json("sql", "SELECT count(*) FROM shop.coffee", env=shell)["rows"] == [[8]]
            wait("the node follows the table", lambda: "lake.shop.coffee" in nilas("tables", env=shell).stdout)
            assert nilas("catalog", "export", env=shell).stdout == f"shop.coffee\t{table.metadata_location}\n"
            nilas("deployments", env=shell)


def test_killed_servers_restart_and_none_outlives_up(tmp_path):
    postgres.binaries()
    with Up(tmp_path / "lake") as up:
        create_table(up)
        killed = {name: up.pid_of(name) for name in SERVERS}
        for pid in killed.values():
            os.kill(pid, signal.SIGKILL)
        wait("all are restarted", lambda: all(up.pid_of(name) not in (None, pid) for name, pid in killed.items()))
        assert nilas_json("env", up.directory).items() <= up.variables.items()
        up.sql("INSERT INTO shop.t VALUES (2)")
        up.nilas("deployments")
        assert checks(up).items() >= dict.fromkeys(["origin", "catalog", "query", "platform", "workers"], "ok").items()
        assert checks(up, "--config", tmp_path / "missing.toml") == {"config": "error"}
        assert f"already running in {up.directory} as process {up.child.pid}" in nilas("up", up.directory, status=1).stderr

        started = descendants(up.child.pid)
        assert {*SERVERS, "postgres"} <= set(started.values())
        up.child.process.kill()
        wait("no process is left", lambda: not started.keys() & processes().keys())
    assert "is not running" in nilas("env", up.directory, "--timeout=100ms", status=3).stderr
    with Up(up.directory, variables=up.variables) as again:
        assert again.sql("SELECT sum(n) FROM shop.t") == [[3]]
        assert again.stop() == 0


def test_a_copy_has_all_tables_and_runs_beside_its_original(tmp_path):
    postgres.binaries()
    with Up(tmp_path / "lake") as up:
        create_table(up)
        up.catalog().create_namespace(("shop", "a.b"))
        odd = up.catalog().create_table(("shop", "a.b", "c/d é"), up.catalog().load_table("shop.t").schema())
        up.nilas("deployments")
    configuration = (up.directory / "nilas.toml").read_bytes()
    moved = tmp_path / "it's a copy"
    subprocess.run(["cp", "-r", up.directory, moved], check=True)
    with Up(up.directory) as original, Up(moved, variables=original.variables) as copy:
        copy.sql("INSERT INTO shop.t VALUES (2)")
        assert [it.sql("SELECT sum(n) FROM shop.t") for it in (original, copy)] == [[[1]], [[3]]]
        _, last = map(json.loads, copy.nilas("catalog", "export", "--json").stdout.splitlines())
        assert last == {"namespace": ["shop", "a.b"], "name": "c/d é", "metadata-location": odd.metadata_location}
        nilas("catalog", "export", env=copy.variables | {"AWS_SECRET_ACCESS_KEY": "wrong"}, status=4)
        copy.nilas("deployments")
    assert (moved / "nilas.toml").read_bytes() == configuration


def test_a_configuration_from_before_services_still_starts(tmp_path):
    with Up(tmp_path / "lake", variables=NO_POSTGRES) as up:
        create_table(up)
        up.nilas("put", "-", "s3://lake/plain", input="x")
        assert (up.directory / "data/lake/plain").read_text() == "x"
    file, store = up.directory / "nilas.toml", up.directory / "nilas.store"
    file.write_text(re.sub(r"(gateway|postgres)_listen = .*\n|\[write_back]\n(.+\n)+", "", file.read_text()))
    store.unlink()
    with Up(up.directory, variables=NO_POSTGRES) as old:
        assert old.sql("SELECT n FROM shop.t") == [[1]] and not store.exists()
        assert not {old.info[name].rpartition(":")[2] for name in ("gateway", "postgres")} & {"0", "9005", "9006"}


def test_a_deleted_catalog_is_reported_and_can_be_restored(tmp_path):
    with Up(tmp_path / "lake", variables=NO_POSTGRES) as up:
        create_table(up)
    state, log = up.directory / "data/lake/nilas/_nilas/catalog.json", tmp_path / "up.log"
    backup = state.rename(tmp_path / "backup.json")
    command = [NILAS, "up", up.directory, "--port=0"]
    with Child("nilas up", command, log, environment(**NO_POSTGRES), ready=lambda: "catalog.json" in log.read_text()):
        assert "is running" not in log.read_text() and not state.exists()
        backup.rename(state)
        shell = environment(**nilas_json("env", up.directory))
        assert nilas_json("sql", "SELECT n FROM shop.t", env=shell)["rows"] == [[1]]


def test_two_directories_share_the_tables_of_a_bucket(origin, tmp_path):
    prefix, aws = f"up-{secrets.token_hex(4)}", environment(origin, **NO_POSTGRES)
    bucket, lake = f"--bucket=s3://{OBJECT_BUCKET}/{prefix}/", tmp_path / "one"
    assert "403" in nilas("up", lake, bucket, "--port=0", env=aws | {"AWS_SECRET_ACCESS_KEY": "wrong"}, status=4).stderr
    assert "create the bucket" in nilas("up", lake, "--bucket=s3://no-such-bucket/x", "--port=0", env=aws, status=5).stderr
    with Up(lake, bucket, variables=aws) as one, Up(tmp_path / "two", bucket, variables=aws) as two:
        assert one.configures_maintenance() and not two.configures_maintenance()
        create_table(one)
        two.sql("INSERT INTO shop.t VALUES (2)")
        assert one.sql("SELECT sum(n) FROM shop.t") == [[3]]
        assert one.catalog().load_table("shop.t").scan().to_arrow().num_rows == 2
        assert "new shell" in one.nilas("up", tmp_path / "three", bucket, "--port=0", status=2).stderr
    nilas("head", f"s3://{OBJECT_BUCKET}/{prefix}/_nilas/catalog.json", env=aws)
    assert origin.secret_key not in (lake / "nilas.toml").read_text() and not (lake / "data").exists()
    assert "leave out --bucket" in nilas("up", lake, bucket + "other", "--port=0", env=aws, status=2).stderr

    # The variables of `nilas env` have replaced the bucket's keys, so only a profile can supply them.
    assert "new shell" in one.nilas("up", lake, "--port=0", status=4).stderr
    profiles = tmp_path / "credentials"
    profiles.write_text(f"[default]\naws_access_key_id={origin.access_key}\naws_secret_access_key={origin.secret_key}\n")
    with Up(lake, variables=one.variables | NO_POSTGRES | {"AWS_SHARED_CREDENTIALS_FILE": str(profiles)}) as again:
        assert again.sql("SELECT sum(n) FROM shop.t") == [[3]]


def test_without_postgres_the_rest_starts_and_up_says_how_to_install_it(tmp_path):
    machine.require_namespaces()
    hide = 'for it in /usr/lib/postgresql /usr/pgsql-*; do [ ! -d $it ] || mount -t tmpfs none $it; done; PATH=/none exec "$@"'
    enter = ["unshare", "--mount", *(["--map-root-user"] if os.geteuid() else []), "sh", "-ec", hide, "hide"]
    with Up(tmp_path / "lake", prefix=enter) as up:
        create_table(up)
        wait("up names the package", lambda: "install postgresql" in up.child.text())
        assert up.configures_maintenance()
        assert checks(up, up.directory)["workers"] == "warning"


def test_ctrl_c_stops_the_platform_then_sql_then_the_node(tmp_path):
    script = """trap 'echo "${0##*/}" >>order; sleep 0.1; echo done >>order; exit' TERM INT
        touch "${0##*/}.started"; while :; do sleep 0.05; done"""
    lake = tmp_path / "lake"
    command = [with_scripts(tmp_path / "bin", dict.fromkeys(SERVERS, script)), "up", lake, "--port=0"]
    with Child("nilas up", command, tmp_path / "log", environment(), lambda: len(list(lake.glob("*.started"))) == 3) as up:
        # No script listens, so only the reservation can keep another `nilas up` from this port.
        port = json.loads((lake / "up.json").read_text())["urls"]["s3"].rpartition(":")[2]
        assert "(server.listen): Address already in use" in nilas("up", tmp_path / "other", "--port", port, status=1).stderr
        os.killpg(up.pid, signal.SIGINT)
        assert up.process.wait(60) == 0
    assert (lake / "order").read_text().split() == ["nilas-platform", "done", "nilas-query", "done", "nilas-server", "done"]


@pytest.mark.parametrize("start", ["{} &", "(flock platform/postgres {} &)"], ids=["child", "postgres"])
def test_up_exits_only_after_the_processes_that_outlive_the_platform(tmp_path, start):
    slow = "sh -c 'touch started; while kill -0 $0; do sleep 0.05; done; sleep 0.5; touch ended' $$ >/dev/null 2>&1"
    script, lake = f"mkdir -p platform/postgres\n{start.format(slow)}\nexec sleep 300", tmp_path / "lake"
    command = [with_scripts(tmp_path / "bin", {"nilas-platform": script}), "up", lake, "--port=0"]
    with Child("nilas up", command, tmp_path / "log", environment(), (lake / "started").exists) as up:
        up.process.terminate()
        assert up.process.wait(60) == 0
        assert (lake / "ended").exists()


def test_five_failures_stop_up_with_the_end_of_a_bounded_log(tmp_path):
    script = f"echo >>starts; yes noise | head -c {LOG_BYTES_MAX // 2}; echo 'the last words' >&2; exit 7"
    command, lake = with_scripts(tmp_path / "bin", {"nilas-query": script}), tmp_path / "lake"
    message = nilas("up", lake, "--port=0", command=[command], status=1).stderr
    assert "nilas-query failed 5 times in a row (exit status: 7)" in message and message.endswith("the last words\n")
    assert (lake / "starts").read_text() == "\n" * 5
    sizes = [log.stat().st_size for log in (lake / "logs").iterdir()]
    assert len(sizes) == 2 and max(sizes) <= LOG_BYTES_MAX


def test_a_port_in_use_is_refused_and_the_first_start_can_be_repeated(tmp_path):
    with socket.create_server(("127.0.0.1", free_ports(1)[0]), reuse_port=True) as listener:
        port = listener.getsockname()[1]
        message = nilas("up", tmp_path, "--port", port, status=1).stderr
        assert f"127.0.0.1:{port}" in message and "--port 0" in message
    # This is what a start leaves behind that is killed just before its last step.
    [draft] = tmp_path.iterdir()
    draft.write_text("[orig")
    (tmp_path / "data/lake").mkdir(parents=True)
    with Up(tmp_path, variables=NO_POSTGRES) as up:
        assert "lake" in up.nilas("ls").stdout


def test_credentials_are_managed_in_the_shell_of_nilas_env(tmp_path):
    with Up(tmp_path, variables=NO_POSTGRES) as up:
        key = nilas_json("credential", "create", env=up.variables)
        assert key["access_key"] in up.nilas("credential", "list").stdout
        shell = up.variables | {"AWS_ACCESS_KEY_ID": key["access_key"], "AWS_SECRET_ACCESS_KEY": key["secret_key"]}
        wait("the key works", lambda: nilas("ls", env=shell, status=None).returncode == 0)
        up.nilas("credential", "revoke", key["access_key"])
        wait("the key is refused", lambda: nilas("ls", env=shell, status=None).returncode == 4)


def test_a_missing_program_is_refused_before_anything_is_created(tmp_path):
    command = with_scripts(tmp_path / "bin", {})
    (tmp_path / "bin/nilas-query").unlink()
    message = nilas("up", tmp_path / "lake", "--port=0", command=[command], env=environment(PATH="/none"), status=1).stderr
    assert "nilas-query is neither beside" in message and "docs/INSTALL.md" in message and not (tmp_path / "lake").exists()


def test_under_cargo_the_servers_are_built_first(tmp_path):
    variables = environment(CARGO="echo", CARGO_PKG_NAME="nilas-tools", PATH="/usr/bin:/bin")
    (tmp_path / "notes.txt").touch()
    assert nilas("up", tmp_path, env=variables, status=2).stdout.split() == ["build", *(f"--bin={name}" for name in SERVERS)]
    assert "this is a debug build" in nilas("up", tmp_path, env=variables, status=2).stderr
    assert "did not build" in nilas("up", tmp_path, env=variables | {"CARGO": "false"}, status=1).stderr


def test_connect_prints_only_the_key_of_nilas_env_and_only_for_its_own_addresses():
    shell = environment(AWS_ACCESS_KEY_ID="NILASUP1", AWS_SECRET_ACCESS_KEY="hush", NILAS_SQL_ENDPOINT="http://127.0.0.1:7")
    assert all(part in nilas("connect", "jdbc", env=shell).stdout for part in ("hush", "127.0.0.1:7"))
    assert "hush" not in nilas("connect", env=shell | {"AWS_ACCESS_KEY_ID": "AKIA1"}).stdout
    assert "hush" not in nilas("connect", "--endpoint=https://other.example", env=shell).stdout
    text = nilas("connect", "trino", "--platform=https://other.example/", env=shell).stdout
    assert "uri=https://other.example/catalog\n" in text and "=ACCESS_KEY:SECRET_KEY\n" in text


@pytest.mark.parametrize(
    ("name", "text", "expected"),
    [
        ("notes.txt", "mine", "is not empty and has no nilas.toml"),
        ("nilas.toml", "[cache]\ndata_byte = 1", "data_bytes"),
        ("nilas.toml", "", "set platform.access_key"),
        ("nilas.toml", "[server]\nuser = 'nobody'", "remove server.user"),
    ],
)
def test_an_unusable_directory_is_refused_and_left_alone(tmp_path, name, text, expected):
    (tmp_path / name).write_text(text)
    assert expected in nilas("up", tmp_path, "--port=0", status=2).stderr
    assert "name a directory" in nilas("up", tmp_path / name, "--port=0", status=2).stderr
    assert {path.name: path.read_text() for path in tmp_path.iterdir()} == {name: text}
