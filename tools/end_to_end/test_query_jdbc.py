"""The Flight SQL JDBC driver works with the settings that `nilas connect jdbc` prints.

The driver is published only for Maven, so these tests run if NILAS_JDBC is its class path.
"""

import os
import pathlib
import re
import subprocess

import pytest

from lakehouse import pki, programs
from lakehouse.cli import environment, nilas
from lakehouse.node import Node
from lakehouse.query import QueryProcess, catalog_item

DRIVER = os.environ.get("NILAS_JDBC")
CLIENT = pathlib.Path(__file__).with_name("lakehouse") / "JdbcClient.java"

pytestmark = [pytest.mark.long, pytest.mark.skipif(not DRIVER, reason="set NILAS_JDBC to the jar of flight-sql-jdbc-driver")]


def run(process, folder, calls, *flags):
    """The line that the client prints for each call."""
    text = nilas("connect", "jdbc", "--endpoint", process.url, *flags).stdout
    (folder / "settings").write_text(text.replace("ACCESS_KEY", process.access_key).replace("SECRET_KEY", process.secret_key))
    options = [*re.findall(r"--add-opens=\S+UNNAMED", text), "-XX:TieredStopAtLevel=1", "-Duser.timezone=UTC"]
    java = pathlib.Path(programs.debian("javac", "default-jdk-headless")).with_name("java")
    command = [java, *options, "-cp", DRIVER, CLIENT, folder / "settings"]
    lines = "".join("\t".join(call) + "\n" for call in calls)
    done = subprocess.run(command, input=lines, env=environment(LC_ALL="C.UTF-8"), capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr[-4000:]
    return done.stdout.splitlines()


def test_statements_parameters_and_listings(query, tmp_path):
    namespace = query.namespace()
    table = f"{namespace}.t"
    insert = f"INSERT INTO {table} VALUES (?, ?, ?, ?, ?)"
    types = "SELECT true, 1::INT, 0.5::REAL, 1e-3, 'a'::BYTEA, TIME '01:02:03', '2026-01-31 12:00:00+02'::TIMESTAMPTZ, [1, NULL]"
    row = "(SELECT TIME '01:02:03' AS a, '2026-01-31 12:00:00+02'::TIMESTAMPTZ AS b, 1::INT AS c)"
    expected = {
        ("statement", f"CREATE TABLE {table} (id BIGINT, note VARCHAR, price DECIMAL(9, 2), born DATE, seen TIMESTAMP)"): "0",
        ("statement", f"INSERT INTO {table} (id) VALUES (1), (2)"): "2",
        ("update", insert, "3,it's é,12.50,1969-12-31,2026-01-31 12:00:00.125"): "1",
        ("batch", insert, "4,a,null,null,null", "5,null,0.25,2026-01-31,null"): "2",
        ("execute", f"INSERT INTO {table} (id) VALUES (?)", "6"): "true",
        ("update", f"DELETE FROM {table} WHERE id = ?", "2"): "1",
        ("statement", f"SELECT id FROM {table} ORDER BY id"): "[[1], [3], [4], [5], [6]]",
        ("query", f"SELECT * FROM {table} WHERE note = ?", "it's é"): "[[3, it's é, 12.50, 1969-12-31, 2026-01-31 12:00:00.125]]",
        ("query", f"SELECT id, note FROM {table} WHERE price < ? AND born > ?", "1.00,2026-01-30"): "[[5, null]]",
        ("query", f"SELECT id FROM {table} WHERE id > ?", "6"): "[]",
        ("query", f"SELECT id + ? FROM {table} ORDER BY id LIMIT ?", "10,2"): "[[11], [13]]",
        # The driver does not convert its milliseconds and longs to the announced types of the parameters.
        ("query", f"SELECT a = ?, b = ?, c = ? FROM {row}", "01:02:03,2026-01-31 10:00:00,4294967297"): "[[true, true, false]]",
        ("query", types): "[[true, 1, 0.5, 0.001, [97], 01:02:03, 2026-01-31 10:00:00.0, [1, null]]]",
        ("statement", "SELECT * FROM range(50000) ORDER BY 1"): str([[number] for number in range(50000)]),
        ("product",): "Nilas",
        ("schemas", namespace): f"[[{namespace}, lake]]",
        ("tables", namespace): f"[[lake, {namespace}, t, TABLE]]",
        ("columns", namespace, "t"): "[[id, BIGINT], [note, VARCHAR], [price, DECIMAL], [born, DATE], [seen, TIMESTAMP]]",
    }
    failure, *lines = run(query, tmp_path, [("statement", f"SELECT * FROM {namespace}.absent"), *expected])
    assert failure.startswith("error: ") and "absent does not exist" in failure
    assert dict(zip(expected, lines, strict=True)) == expected


def test_tls(seaweed, tmp_path):
    root = pki.Certificate(is_ca=True)
    bundle, keys = pki.write(tmp_path / "ca.pem", root.pem), pki.Certificate(root).install(tmp_path)
    node = Node(seaweed.endpoint, tmp_path / "node", keys, shards=1, catalogs=[catalog_item(seaweed)], ca_bundle=bundle)
    try:
        with QueryProcess(seaweed, tmp_path, keys, node=node) as process:
            assert run(process, tmp_path, [("statement", "SELECT 8")], "--ca-bundle", bundle) == ["[[8]]"]
    finally:
        node.stop()
