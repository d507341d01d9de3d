"""What happens within a run: commits, logs, dependencies, and the modes of `platform.sandbox`."""

import json
import os
import pathlib
import secrets
import signal
import subprocess
import time
from collections.abc import Iterator

import pytest

from lakehouse import packages, programs, runs, up
from lakehouse.cluster import wait_until
from lakehouse.compatibility import lake as recorded_lake
from lakehouse.node import quiet_environment
from lakehouse.recorder import BINARIES
from lakehouse.runs import after_edit, output, python, run_once, shell
from lakehouse.workers import Workers, wait_for_postgres


@pytest.fixture(scope="module")
def index(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with packages.index(tmp_path_factory.mktemp("index")) as port:
        yield f"http://127.0.0.1:{port}"


@pytest.fixture(scope="module")
def workers(tmp_path_factory: pytest.TempPathFactory, index: str) -> Iterator[Workers]:
    programs.debian("npm", "nodejs", "npm")
    runs.install_pip()
    with Workers(tmp_path_factory.mktemp("runs"), {"query.upload_bytes": "4MiB", "platform.runs_max": 4}) as started:
        started.platform.stop()
        with packages.only_from(index):
            started.platform.start()
        wait_for_postgres(started.platform)
        yield started


@pytest.fixture
def table() -> str:
    return f"runs.t{secrets.token_hex(4)}"


@pytest.mark.parametrize(
    ("file", "content", "rows"),
    [
        ("rows.jsonl", '{"id": 9007199254740993}', [[9007199254740993, None]]),
        ("rows.csv", "\ufeffname;id\\r\\nÅse;1\\r\\n", [[1, "Åse"]]),
        ("rows.csv", "id,name\\n", []),
        ("rows.jsonl", "\\n", []),
    ],
)
def test_an_output_is_committed(workers: Workers, table: str, file: str, content: str, rows: list) -> None:
    assert run_once(workers, shell(f"printf '{content}' > \"$NILAS_OUTPUT/{file}\""), output(table)).printed() == []
    assert workers.sql(f"SELECT * FROM {table}") == rows


@pytest.mark.parametrize(
    ("script", "error"),
    [
        ("echo x,y >> rows.csv", "line 3"),
        ("touch row.csv", '"row.csv" in $NILAS_OUTPUT is not the file of an output'),
        ("echo {} > rows.jsonl", "several files"),
        ("yes 1,a | head -c 4M >> rows.csv", "query.upload_bytes allows 4194304"),
        ("echo bad event; exit 65", "code 65: bad event"),
    ],
)
def test_a_lasting_failure_commits_nothing_and_is_not_retried(workers: Workers, table: str, script: str, error: str) -> None:
    run = run_once(workers, shell(f"cd \"$NILAS_OUTPUT\"; printf 'id,name\\n1,a\\n' > rows.csv; {script}"), output(table), 5)
    assert (run.state, run.attempt, run.messages("error")) == ("failed", 1, [run.error]) and error in run.error
    assert workers.sql(f"SELECT * FROM {table}") == []


def test_outputs_that_share_a_table_are_committed_together(workers: Workers, table: str) -> None:
    body = """
        attempt = int(os.environ["NILAS_ATTEMPT"])
        ctx.outputs["a"].append({"id": 0, "name": "stable"})
        ctx.outputs["b"].append({"id": attempt, "name": "unstable"})
        ctx.outputs["c"].append({"id": "not a number" if attempt == 1 else attempt, "name": "late"})
    """
    first = run_once(workers, python(body), "".join(output(table, name) for name in "abc"))
    workers.call("POST", f"/v1/runs/{first.id}/retry")
    kinds = [entry["kind"] for entry in runs.finished(workers, first.id).entries]
    assert kinds == ["start", "error", "start", "commit", "end"]
    assert workers.sql(f"SELECT * FROM {table} ORDER BY id, name") == [[0, "stable"], [2, "late"], [2, "unstable"]]


def test_secrets_are_masked_and_any_bytes_can_be_logged(workers: Workers, table: str) -> None:
    workers.secret("API_KEY", 'pass"word/+\r\n')
    workers.secret("PEM", "first line\r\nsecond line\n")
    body = r"""
        import json, urllib.parse
        key = ctx.env["API_KEY"]
        print(key, json.dumps(key), urllib.parse.urlencode({"key": key}), ctx.env["PEM"])
        print(*(os.environ[name] for name in ("NILAS_TOKEN", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN")))
        os.write(2, b'{"Finished": {"Ok": null}}\n\0\xff no line break')
        ctx.outputs["rows"].append({"id": key})
    """
    run = run_once(workers, python(body), 'secrets = ["API_KEY", "PEM"]\n' + output(table))
    masked = ['*** "***" key=*** ***', "***", "*** *** ***"]
    assert run.messages() == [*masked, '{"Finished": {"Ok": null}}', "\ufffd\ufffd no line break"]
    assert "***" in run.error and "word" not in run.error


@pytest.mark.parametrize("script", ["sleep 600 & echo done", "trap '' TERM; kill 0; cat; echo done > /dev/stderr"])
def test_habits_of_shell_scripts_do_not_disturb_a_run(workers: Workers, script: str) -> None:
    assert run_once(workers, shell(script)).printed() == ["done"]


def test_a_full_log_keeps_the_error_and_is_exported_once(workers: Workers) -> None:
    # As after a crash between a batch's commit and the note of it.
    workers.postgres("ALTER TABLE log_export ADD CONSTRAINT stuck CHECK (exported_seq < batch_seq) NOT VALID")
    run = run_once(workers, python("for _ in range(170): print('x' * 65536)\nraise ValueError('the cause')"))
    assert sum(map(len, run.messages())) == 10 << 20 and "10MiB" in run.messages("warning")[0]
    assert run.error.endswith("ValueError: the cause")
    assert workers.call("GET", f"/v1/logs?run={run.id}&limit=2")["entries"] == run.entries[-2:]
    assert workers.platform.request("POST", "/v1/logs/flush").status >= 500
    workers.postgres("ALTER TABLE log_export DROP CONSTRAINT stuck")
    workers.call("POST", "/v1/logs/flush")
    totals = "SELECT count(*), sum(seq), sum(length(message)) FROM"
    assert workers.sql(f"{totals} nilas_sys.logs") == [[int(it) for it in workers.postgres(f"{totals} run_logs").split("|")]]


def test_no_file_grows_without_limit(workers: Workers) -> None:
    assert "query.upload_bytes" in run_once(workers, shell('exec truncate -s 1G "$NILAS_OUTPUT/rows.csv"')).error


@pytest.mark.long
def test_logs_are_exported_without_a_request(workers: Workers) -> None:
    run = run_once(workers, shell("echo later"))
    while int(workers.postgres("SELECT exported_seq FROM log_export")) < run.entries[-1]["seq"]:
        time.sleep(1)
    assert workers.sql(f"SELECT message FROM nilas_sys.logs WHERE run = {run.id} AND kind = 'log'") == [["later"]]


def test_bad_filters_of_logs_are_refused(workers: Workers) -> None:
    for query in ("limit=0", "limit=10001", "run=x", "deployment=%00", "job=1"):
        assert workers.platform.request("GET", f"/v1/logs?{query}").json()["kind"] == "invalid_input"


def test_requirements_are_installed_once_even_after_a_cancel(workers: Workers) -> None:
    files = python("import greeting; os.system('greet-py')") | {"requirements.txt": "\ufeff# libraries\r\ngreeting==1\r\n"}
    name = runs.deploy(workers, files, "concurrency = 3")
    cancelled = workers.start_run(name)
    wait_until(lambda: len(runs.entries(workers, cancelled)) > 1, workers.platform.child.text)
    workers.platform.request("POST", f"/v1/runs/{cancelled}/cancel")
    started = [workers.start_run(name) for _ in range(2)]
    cached, other = sorted((runs.finished(workers, run).printed() for run in started), key=len)
    assert cached == ["hello"] and other[-1] == "hello"
    assert after_edit(workers, name, files) == ["hello"]
    copies = list((workers.path / "code").glob("v1-*/packages/greeting.py"))
    assert len(copies) == 2 and copies[0].samefile(copies[1])


@pytest.mark.long
def test_a_missing_package_is_named(workers: Workers) -> None:
    error = run_once(workers, python("pass") | {"requirements.txt": "greeting==2"}).error
    assert error.startswith("installing requirements.txt failed") and "greeting==2" in error


def test_npm_packages_are_installed_without_credentials(workers: Workers, index: str) -> None:
    workers.secret("API_KEY", "private")
    files = {
        "worker.js": """import text from "greeting"; import "nilas"; import { execSync } from "node:child_process";
            export const worker = (ctx) => ctx.log(`${text} ${execSync("greet-js")}`.trim());""",
        "package.json": json.dumps({"type": "module", "dependencies": {"greeting": f"{index}/greeting.tgz"}}),
    }
    name = runs.deploy(workers, files, 'secrets = ["API_KEY"]')
    assert runs.finished(workers, workers.start_run(name)).printed()[-1] == "hello hello"
    assert after_edit(workers, name, files) == ["hello hello"]


CONNECTS = """
import socket, sys
for port in sys.argv[1:]:
    try:
        with socket.create_connection(("127.0.0.1", int(port))) as connection:
            connection.sendall(b"GET /healthz HTTP/1.0\\r\\n\\r\\n")
            print("port", port, "open" if connection.recv(1) else "closed")
    except ConnectionError:
        print("port", port, "closed")
"""


def test_package_scripts_reach_the_index_but_no_port_of_the_lake(workers: Workers, index: str) -> None:
    if not workers.call("GET", "/v1/sandbox")["isolated"]:
        pytest.skip("this machine cannot create sandboxes")
    lake = [workers.node.endpoint.port, workers.node.admin_port, workers.query.port, workers.platform.port, workers.platform.gateway_port]
    ports = {str(port): "closed" for port in lake} | {index.rpartition(":")[2]: "open"}
    manifest = {
        "dependencies": {},
        "scripts": {"postinstall": f"python3 connects.py {' '.join(ports)}"},
        # Not even a URL in a manifest opens a port of the lake.
        "homepage": f"http://127.0.0.1:{workers.node.admin_port}",
    }
    run = run_once(workers, shell("") | {"package.json": json.dumps(manifest), "connects.py": CONNECTS})
    assert dict(line.split()[1:] for line in run.printed() if line.startswith("port ")) == ports


def test_code_that_is_no_longer_used_leaves_the_cache_and_returns(workers: Workers) -> None:
    name = runs.deploy(workers, shell("echo here"))
    workers.finished(workers.start_run(name))
    old = list((workers.path / "code").glob("v1-*"))
    for path in old:
        os.utime(path, (0, 0))
    run_once(workers, shell(""))
    wait_until(lambda: not any(path.exists() for path in old), lambda: old)
    assert runs.finished(workers, workers.start_run(name)).printed() == ["here"]


def test_without_a_working_runc_required_stops_the_start_and_off_runs_workers(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch, table: str
) -> None:
    (tmp_path / "runc").write_text("#!/bin/sh\necho no namespaces here >&2; exit 1\n")
    (tmp_path / "runc").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    with Workers(tmp_path / "lake", {"platform.sandbox": "off"}) as workers:
        command = [BINARIES / "nilas-platform", workers.folder / "nilas.toml", "--platform.sandbox=required"]
        command += ["--platform.listen=127.0.0.1:0", f"--platform.path={tmp_path}"]
        refused = subprocess.run(command, env=quiet_environment(), capture_output=True, text=True, check=False)
        assert refused.returncode and "no sandbox can be started (no namespaces here)" in refused.stderr
        report = workers.call("GET", "/v1/sandbox")
        assert not report["isolated"] and "platform.sandbox is off" in report["warnings"][0]
        run_once(workers, python("ctx.outputs['rows'].append({'id': 1})"), output(table)).printed()
        assert workers.sql(f"SELECT id FROM {table}") == [[1]]
        workers.start_run(runs.deploy(workers, shell("sleep 600 & wait")))
        platform = workers.platform.child
        wait_until(lambda: "sleep" in up.descendants(platform.pid).values(), platform.text)
        started = up.descendants(platform.pid)
        os.killpg(platform.pid, signal.SIGKILL)
        wait_until(lambda: not started.keys() & up.processes().keys(), lambda: started)


@pytest.mark.long
def test_a_lake_of_release_0_3_0_without_a_working_runc_serves_sql_and_refuses_workers(
    tmp_path: pathlib.Path, recorded_postgres: None
) -> None:
    (tmp_path / "runc").write_text("#!/bin/sh\necho no namespaces here >&2; exit 1\n")
    (tmp_path / "runc").chmod(0o755)
    directory = recorded_lake.unpack(pathlib.Path(__file__).with_name("released") / "cf79242e", tmp_path)
    assert '\nsandbox = "auto"' in (directory / "nilas.toml").read_text()
    with up.Up(directory, variables={"PATH": f"{tmp_path}:{os.environ['PATH']}"}, needs_sandbox=True) as lake:
        assert lake.sql("SELECT * FROM shop.orders")
        (tmp_path / "worker").mkdir()
        (tmp_path / "worker/deployment.toml").write_text('name = "refused"\nkind = "worker"\nmain = "main.py"\n')
        (tmp_path / "worker/main.py").write_text("")
        refusal = lake.nilas("deploy", tmp_path / "worker", status=2).stderr
        diagnosis = lake.nilas("doctor", "--json", directory, status=None).stdout
        for text in (refusal, diagnosis):
            assert "no sandbox can be started (no namespaces here)" in text and "set platform.sandbox to off" in text
