"""`nilas sql`, `ingest`, `connect` and `doctor` with a running `nilas-query`, on pipes and on a terminal."""

import csv
import gzip
import io
import json
import os
import re
import runpy
import signal
import subprocess
import sys

import pytest
import requests

from lakehouse import dbt, pki
from lakehouse.cli import NILAS, Terminal, environment, nilas, nilas_json
from lakehouse.client import until
from lakehouse.http_service import HttpService
from lakehouse.node import Node
from lakehouse.process import Child, free_ports
from lakehouse.query import QueryProcess, catalog_item
from lakehouse.recorder import REPOSITORY

pytestmark = pytest.mark.usefixtures("needs_node")

ENDLESS = "SELECT count(*) FROM range(1000000000000000) WHERE value % 7 = 3"
VALUES = "SELECT * FROM (VALUES (1, 'a;\"b', 1.50), (20, '=東京', NULL)) AS t(id, name, price) ORDER BY id"
TOKEN = "admin-token-51d0"


def variables(query, **more):
    return environment(query.node.endpoint, NILAS_SQL_ENDPOINT=query.url) | more


def running(query):
    return [it["sql"] for it in query.request("GET", "/v1/queries").json()["queries"]]


def test_every_format_has_the_rows_of_the_http_api(query):
    def sql(*flags):
        done = nilas("sql", VALUES, *flags, env=variables(query))
        assert not done.stderr
        return done.stdout

    rows = query.sql(VALUES)
    assert json.loads(sql("--json"))["rows"] == json.loads(sql("--format=json"))["rows"] == rows
    assert [list(json.loads(line).values()) for line in sql("--format=jsonl").splitlines()] == rows
    as_text = [["" if cell is None else str(cell) for cell in row] for row in rows]
    assert list(csv.reader(io.StringIO(sql("--format=csv")))) == [["id", "name", "price"], *as_text]
    assert "'=東京" in sql("--format=csv", "--escape-formulas")
    *table, _, summary = sql().splitlines()
    assert table == ["id  name   price", "--  -----  -----", ' 1  a;"b    1.50', "20  =東京   NULL"]
    assert re.fullmatch(r"2 rows in \d+\.\d{3} s", summary)


def test_a_script_stops_at_its_first_error_and_points_at_it(query):
    namespace = query.namespace()
    script = "\ufeffCREATE TABLE t (n BIGINT); -- it's;\nINSERT INTO t VALUES (1);\n\nSELECT n,\n  missing FROM t;\nINSERT INTO t VALUES (2)"
    done = nilas("sql", f"--schema={namespace}", input=script, env=variables(query), status=2)
    assert done.stdout.startswith("done in ")
    assert done.stderr.endswith("  5 |   missing FROM t;\n    |   ^\n"), done.stderr
    assert query.sql(f"SELECT n FROM {namespace}.t") == [[1]]


def test_each_failure_has_its_exit_code(query):
    def fails(status, text="SELECT 1", **more):
        return nilas("sql", text, env=variables(query, **more), status=status).stderr

    assert "no statement" in fails(2, " ; -- nothing")
    assert "absent" in fails(5, "SELECT * FROM absent.absent")
    assert "AWS_SECRET_ACCESS_KEY" in fails(4, AWS_SECRET_ACCESS_KEY="wrong")
    assert "no credentials" in fails(4, AWS_ACCESS_KEY_ID="", AWS_SECRET_ACCESS_KEY="")
    assert "AWS_" not in fails(4, NILAS_SQL_TOKEN="wrong")
    assert "--endpoint" in fails(1, NILAS_SQL_ENDPOINT=query.node.endpoint.url)
    with HttpService(lambda _: (200, {}, b"<html>")) as page:
        assert "--endpoint" in fails(1, NILAS_SQL_ENDPOINT=page.url)
    assert "nilas-query is running" in fails(3, NILAS_SQL_ENDPOINT=page.url)


@pytest.mark.parametrize("form", ["table", "csv"])
def test_a_failure_after_the_first_rows_is_not_a_success(query, form):
    done = nilas("sql", "SELECT 1 / (40000 - value) FROM range(50000)", f"--format={form}", env=variables(query), status=None)
    assert done.returncode in (1, 2) and done.stderr and "rows in" not in done.stdout


def test_a_closed_pipe_ends_the_query_silently(query):
    reader, writer = os.pipe()
    os.close(reader)
    endless = "SELECT * FROM range(1000000000000000)"
    assert nilas("sql", endless, stdout=writer, env=variables(query)).stderr == ""
    os.close(writer)
    until("the query has ended", lambda: endless not in running(query), 30)


def test_the_prompt_continues_lines_shows_progress_cancels_and_remembers(query, tmp_path):
    def enter(keys, expected):
        terminal.type(keys.encode())
        start = len(terminal.output)
        terminal.expect(expected.encode())
        # The editor has the terminal again once it has drawn a prompt after that.
        if b"sql> " not in terminal.output[start:].rpartition(expected.encode())[2]:
            terminal.expect(b"sql> ")

    env = variables(query, HOME=str(tmp_path), NO_COLOR="1")
    with Terminal("sql", env=env) as terminal:
        terminal.expect(b"sql> ")
        enter("SELECT nothing;\r", "|        ^")
        for _ in range(2):
            terminal.type(f"{ENDLESS};\r".encode())
            shown = terminal.expect(b"read; Ctrl-C cancels")
            assert float(re.findall(rb"([\d.]+) s, running", shown)[0]) >= 0.5
            enter("\x03", "cancelled")
            until("the query has ended", lambda: ENDLESS not in running(query), 30)
        enter("SELECT 'a;\rb' AS text, 6 *\r7 AS product;\r", "a;↵        42")
        terminal.type(b"\x04")
        assert terminal.wait() == 0 and terminal.mode() == terminal.original_mode
    assert (tmp_path / ".local/state/nilas/sql_history").stat().st_mode & 0o077 == 0
    with Terminal("sql", env=env) as terminal:
        terminal.expect(b"sql> ")
        enter("\x1b[A\r", "a;↵        42")
        terminal.type(b"quit\r")
        assert terminal.wait() == 0


def test_ingest_creates_appends_and_replays(query, tmp_path):
    name, env = f"{query.namespace()}.sales", variables(query)
    (tmp_path / "a b.CSV.gz").write_bytes(gzip.compress(b"id;day;price\n1;03/04/2026;1,5\n2;n/a &;2,25\n"))
    (tmp_path / "bad.csv").write_text("id\n3\nfour\n")
    flags = ["--create", "--date-format=%d/%m/%Y", "--null=n/a &"]
    with Terminal("ingest", name, tmp_path / "a b.CSV.gz", *flags, env=env) as terminal:
        assert terminal.wait() == 0
        assert f"created lake.{name} with 2 rows".encode() in terminal.output and b"writing the table" in terminal.output
    keyed = ["ingest", name, "-", "--format=jsonl", "--idempotency-key=one"]
    added = re.match(r"added 1 row to \S+ in (\S+) s\n", nilas(*keyed, input='{"id": 3}\n', env=env).stdout)
    assert float(added[1]) > 0
    assert nilas_json(*keyed, input='{"id": 3}\n', env=env)["replayed"]
    (tmp_path / "title.csv").write_text("Sales in March\n\nid,price\n1,2\n")
    assert "\nnote: " in nilas("ingest", "--create", f"{name}_titled", tmp_path / "title.csv", env=env).stdout
    assert "four" in nilas("ingest", name, tmp_path / "bad.csv", env=env, status=2).stderr
    for unreadable in (tmp_path, tmp_path / "absent.csv"):
        assert "cannot read" in nilas("ingest", name, unreadable, env=env, status=2).stderr
    assert query.sql(f"SELECT id, day FROM {name} ORDER BY id") == [[1, "2026-04-03"], [2, None], [3, None]]


def test_ingest_reports_a_refusal_that_comes_before_the_end_of_the_upload(query, tmp_path):
    (tmp_path / "large.csv").write_bytes(b"1234567\n" * (4 << 20))
    assert "absent" in nilas("ingest", "absent.absent", tmp_path / "large.csv", env=variables(query), status=5).stderr


def test_an_interrupted_ingest_commits_nothing(query):
    name = f"{query.namespace()}.t"
    query.sql(f"CREATE TABLE {name} (n BIGINT)")
    with subprocess.Popen([NILAS, "ingest", name, "-", "--format=csv"], stdin=subprocess.PIPE, env=variables(query)) as command:
        command.stdin.write(b"n\n1\n2\n")
        command.stdin.flush()
        until("the upload has begun", lambda: any(name in it for it in running(query)), 30)
        command.send_signal(signal.SIGINT)
    assert command.returncode == 130
    until("the upload has ended", lambda: not any(name in it for it in running(query)), 30)
    assert query.sql(f"SELECT count(*) FROM {name}") == [[0]]


@pytest.fixture(scope="module")
def secure(seaweed, tmp_path_factory):
    """A node and a query process with TLS and an admin token, and the options that trust them."""
    folder, root = tmp_path_factory.mktemp("secure"), pki.Certificate(is_ca=True)
    bundle, [port] = pki.write(folder / "ca.pem", root.pem), free_ports(1)
    keys = {**pki.Certificate(root).install(folder), "query.listen": f"127.0.0.1:{port}", "server.admin_token": TOKEN}
    node = Node(seaweed.endpoint, folder / "node", keys, shards=1, catalogs=[catalog_item(seaweed)], ca_bundle=bundle)
    try:
        with QueryProcess(seaweed, folder, keys, node=node) as process:
            yield process
    finally:
        node.stop()


def test_the_client_of_the_dbt_adapter_trusts_only_the_printed_ca(secure, monkeypatch):
    module = runpy.run_path(str(dbt.ADAPTER / "dbt/adapters/nilas/client.py"))
    client = module["Client"](secure.url, secure.authorization()["Authorization"], "lake", "none")
    with pytest.raises(module["NilasError"], match="CERTIFICATE_VERIFY_FAILED"):
        client.run("SELECT 1")
    text = nilas("connect", "dbt", "--endpoint", secure.url, "--ca-bundle", secure.node.endpoint.ca_bundle).stdout
    monkeypatch.setenv(*re.search(r"export (\w+)=(.*)", text).groups())
    assert client.run("SELECT 1")["rows"] == [[1]]


def run_printed_adbc(process, statement, *flags):
    text = nilas("connect", "adbc", "--endpoint", process.url, *flags).stdout
    text = text.replace("ACCESS_KEY", process.access_key).replace("SECRET_KEY", process.secret_key)
    settings, _, example = text.replace("NAMESPACE.TABLE", statement).strip().rpartition("\n")
    script = f"{settings}\nprint({example}.to_pylist())"
    return subprocess.check_output([sys.executable, "-c", script], env=environment(), text=True).strip()


def test_the_printed_adbc_settings_work_with_and_without_tls(query, secure):
    assert run_printed_adbc(query, "(SELECT 7 AS n)") == "[{'n': 7}]"
    assert run_printed_adbc(secure, "(SELECT 8 AS n)", "--ca-bundle", secure.node.endpoint.ca_bundle) == "[{'n': 8}]"


def test_the_jdbc_settings_always_name_a_port():
    assert "url=jdbc:arrow-flight-sql://127.0.0.1:9003\n" in nilas("connect", "jdbc").stdout
    text = nilas("connect", "jdbc", "--endpoint=https://sql.example").stdout
    assert "//sql.example:443\n" in text and "useEncryption=true" in text


def test_the_node_and_the_doctor_read_the_counters_over_tls(secure, tmp_path):
    def counters():
        url = f"http://127.0.0.1:{secure.node.admin_port}/admin/query"
        return requests.get(url, headers={"Authorization": f"Bearer {TOKEN}"}, timeout=30).json()

    def doctor(*flags):
        report = nilas_json("doctor", f"--config={secure.configuration}", "--", *flags, status=None)
        return [(it["status"], it["message"]) for it in report["checks"] if it["check"] == "query"]

    before = counters()
    assert before["caches"].keys() == {"table", "manifest", "footer", "file", "search", "column"}
    nilas("sql", "SELECT 1", env=variables(secure))
    until("the query is counted", lambda: counters()["queries"] == before["queries"] + 1, 30)
    [(status, message)] = doctor()
    assert status == "ok" and secure.url in message
    other = pki.Certificate(pki.Certificate(is_ca=True)).install(tmp_path)
    [(status, message)] = doctor(*(f"--{key}={path}" for key, path in other.items()))
    assert status == "warning" and "not tls.certificate" in message
    clash, spill = doctor(f"--query.listen={secure.node.endpoint.host}", f"--query.spill_path={tmp_path}/absent")
    assert clash[0] == spill[0] == "error" and "server.listen" in clash[1] and "absent" in spill[1]


@pytest.mark.long
def test_the_lab_prints_sql_that_works(tmp_path):
    command = ["env", "-C", REPOSITORY / "tools" / "end_to_end", sys.executable, "-m", "lakehouse.lab", "--scale=0.01"]
    with Child("the lab", command, tmp_path / "log") as lab:
        until("the lab is up", lambda: "Ctrl-C ends it" in lab.text() or lab.process.poll() is not None, 300)
        script = re.search(r"(?s)in another terminal:\n(.*?)\n\n", lab.text())
        assert script, lab.text()
        assert " 60175\n" in subprocess.check_output(["sh", "-ec", script[1]], env=environment(), text=True)
