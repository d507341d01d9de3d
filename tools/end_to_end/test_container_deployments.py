"""What containers share with workers: commands, revisions, grants and logs. And how replicas renew their credentials."""

import json
import os
import pathlib
import re
import ssl
import subprocess
import sys
import time
import urllib.request
from collections.abc import Iterator, Mapping
from typing import Any

import nilas
import pytest

from lakehouse import cli, images, pki, postgres, programs, runs, sdk
from lakehouse.cluster import WAIT_SECONDS_MAX, wait_until
from lakehouse.containers import Container
from lakehouse.databases import Database, wait_for_leader
from lakehouse.node import quiet_environment
from lakehouse.probe import Probe
from lakehouse.process import accepts
from lakehouse.scoped import Scoped
from lakehouse.workers import Workers, archive, wait_for_postgres


@pytest.fixture(scope="module")
def workers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Workers]:
    programs.debian("node", "nodejs")
    keys = {"platform.memory_max": "8GiB", "platform.cpu_max": 16}
    with postgres.Site() as site, Workers(tmp_path_factory.mktemp("records"), keys, server=site.create().start()) as started:
        wait_for_leader(started.platform)
        started.sql("CREATE SCHEMA shop")
        for table in ("granted", "other"):
            started.sql(f"CREATE TABLE shop.{table} AS SELECT 1 AS n")
        yield started


def output_of(command: list[str], variables: Mapping[str, str]) -> str:
    isolated = {"PATH": os.environ["PATH"], "HOME": os.devnull, "AWS_EC2_METADATA_DISABLED": "true"}
    return subprocess.check_output(command, env={**isolated, **variables}, text=True).strip()


def javascript(code: str, variables: Mapping[str, str]) -> str:
    start = f'import {{ connect }} from "{sdk.JAVASCRIPT}/src/index.js"; const client = connect();'
    return output_of(["node", "--input-type=module", "--eval", start + code], variables)


def refusal(workers: Workers, record: str) -> str:
    response = workers.platform.request("POST", "/v1/deployments", archive(f'main = "a.py"\n{record}', {"a.py": ""}))
    assert response.status == 400, response.body
    return response.json()["message"]


@pytest.mark.parametrize("language", ["python", "javascript"])
def test_the_example_of_init_serves_and_the_commands_know_it(workers: Workers, tmp_path: pathlib.Path, language: str) -> None:
    folder, name = tmp_path / f"My_{language}_", f"my-{language}"
    workers.nilas("init", folder, "--container", "--language", language)
    url = f"http://{name}.localhost:{workers.platform.gateway_port}/"
    assert url in workers.nilas("deploy", folder).stdout
    with Container(workers.platform, name) as container:
        assert re.search(rf"{name} +asleep +1 +0/8 +0 +0 +stop +server\.", workers.nilas("deployments").stdout)
        assert container.request("/it's").json() == [{"greeting": "hello", "path": "/it's"}]
        container.await_log("revision 1")
        [replica] = container.status()["replicas"]
        assert f"{name} {replica['id']} start" in workers.nilas("logs", name).stdout
        assert url in workers.nilas("run", name, status=None).stderr
        assert "is a container" in workers.nilas("check", folder, status=None).stderr


def test_a_failed_start_shows_in_the_list_and_in_the_doctor(workers: Workers) -> None:
    workers.secret("LOST", "a value")
    with Probe(workers, "failing", 'secrets = ["LOST"]') as probe:
        (workers.secrets / "LOST").unlink()
        assert probe.request().status == 502
        probe.await_log("the secret LOST")
        assert "failing: the secret LOST" in workers.nilas("deployments").stdout
        assert "failing: the secret LOST" in cli.nilas("doctor", "--config", workers.folder / "nilas.toml", status=None).stdout
        assert "Warning: the secret LOST" in workers.nilas("resume", "failing").stdout


@pytest.mark.long
def test_a_rollback_returns_to_the_digest_even_if_the_record_is_the_same(workers: Workers, tmp_path: pathlib.Path) -> None:
    record = '\ufeffname = "pinned"\r\nkind = "container"\r\nimage = "oci:./my image:latest"\r\n'
    (tmp_path / "deployment.toml").write_bytes(record.encode())
    with open(tmp_path / "larger than any code", "wb") as file:
        file.truncate(100 << 20)

    def deploy(text: str) -> Any:
        images.build(tmp_path / "my image", {"/www/index.html": text}, ["httpd", "-f", "-p", "8080", "-h", "/www"])
        return json.loads(workers.nilas("deploy", tmp_path, "--json").stdout)

    first, second = deploy("1"), deploy("2")
    with Container(workers.platform, "pinned") as container:
        assert second["changed"] and second["code"] == first["code"]
        assert "unchanged" in workers.nilas("deploy", tmp_path).stdout
        assert workers.call("POST", "/v1/deployments/pinned/rollback", {})["record"] == first["record"]
        assert container.request().body == b"1"

        # Three newer uses push the second image out of the cache, and its source has been overwritten.
        deploy("3")
        cached = list(workers.path.glob("images/*/fetch.lock"))
        for path in cached:
            os.utime(path.parent, (0, 0))
        deploy("4")
        container.wait_until(lambda: sum(not path.exists() for path in cached) == 1)
        assert "cannot roll back to revision 2" in workers.nilas("rollback", "pinned", "--to=2", status=None).stderr


def test_records_that_cannot_run_here_are_refused_at_their_line(workers: Workers) -> None:
    for line, advice in [
        ('memory = "9GiB"', "platform.memory_max"),
        ("cpu = 17", "platform.cpu_max"),
        ('placement = "kubernetes"', "platform.kubernetes_namespace"),
        ('grants.databases = ["absent"]', "nilas db create absent"),
        ('grants.read = ["shop.absent"]', "does not exist"),
    ]:
        for kind in ("worker", "container"):
            message = refusal(workers, f'name = "refused"\nkind = "{kind}"\n{line}')
            assert message.startswith("deployment.toml:4: ") and advice in message


def test_a_refused_image_leaves_no_archive_in_the_bucket(workers: Workers) -> None:
    def stored() -> set[pathlib.Path]:
        return set(workers.data.glob("lake/nilas/_nilas/code/*.tar"))

    before = stored()
    record = archive('name = "image"\nkind = "container"\nimage = "oci:/absent"', {})
    assert b"deployment.toml:3: " in workers.platform.request("POST", "/v1/deployments", record).body
    assert stored() == before


def test_an_image_needs_a_sandbox(workers: Workers) -> None:
    unconfined = workers.start_platform({"platform.sandbox": "off", "platform.path": str(workers.folder / "unconfined")})
    try:
        wait_for_postgres(unconfined)
        record = archive('name = "image"\nkind = "container"\nimage = "oci:/absent"', {})
        assert b"deployment.toml:3: an image needs a sandbox" in unconfined.request("POST", "/v1/deployments", record).body
    finally:
        unconfined.stop()


def test_a_name_changes_its_kind_only_after_an_undeploy(workers: Workers) -> None:
    workers.deploy_script("either")
    assert "nilas undeploy either" in refusal(workers, 'name = "either"\nkind = "container"')
    workers.call("DELETE", "/v1/deployments/either")
    with Probe(workers, "either") as probe:
        assert probe.run("1 + 1") == 2
        assert "never had other code" in workers.nilas("rollback", "either", status=None).stderr
        assert "name of a container" in workers.nilas("rollback", "either", "--to=1", status=None).stderr
    workers.nilas("rollback", "either", "--to=1")
    assert probe.request().status == 404
    assert workers.finished(workers.start_run("either"))["state"] == "succeeded"


@pytest.mark.long
def test_the_commands_of_deployments_leave_a_database_alone(workers: Workers) -> None:
    database = Database.create(workers.platform, "data")
    assert "name of a database" in refusal(workers, 'name = "data"')
    for command in ("undeploy", "pause", "resume", "rollback", "run"):
        assert "nilas db" in workers.nilas(command, "data", status=None).stderr
    assert "data" not in [it["name"] for it in workers.call("GET", "/v1/deployments")["deployments"]]
    granted = archive('name = "writer"\nmain = "a.py"\ngrants.databases = ["data"]', {"a.py": ""})
    assert b"real data" in workers.platform.request("POST", "/v1/check", granted).body
    database.call("DELETE")
    assert "nilas db" in workers.nilas("rollback", "data", status=None).stderr


def test_a_replica_has_its_grants_and_no_others(workers: Workers, tmp_path: pathlib.Path) -> None:
    workers.deploy_script("listener", settings='trigger = [{event = "visit"}]\ngrants.queues = ["theirs"]')
    with runs.file_server(tmp_path) as granted, runs.file_server(tmp_path) as other:
        grants = f'grants = {{read = ["shop.granted"], queues = ["ours"], hosts = ["localhost:{granted}"]}}'
        with Probe(workers, "granted", f'command = ["a b", "$HOME"]\nwritable = ["/cache"]\n{grants}') as probe:
            assert probe.run("sys.argv[1:], sorted(os.listdir())") == [["a b", "$HOME"], ["deployment.toml", "probe.py"]]
            assert probe.run("[os.access(it, os.W_OK) for it in ('.', '/cache', os.environ['HOME'])]") == [False, True, True]
            assert probe.run("client.sql('SELECT n FROM shop.granted')") == [{"n": 1}]
            assert probe.run(f"urllib.request.urlopen('http://localhost:{granted}').status") == 200
            assert "refused" in probe.run(f"urllib.request.urlopen('http://localhost:{other}').status")
            assert probe.run("client.state.set('mark', 7)\nclient.state.get('mark')") == 7
            assert probe.run("client.queue('ours').send([1])\nlen(client.queue('ours').receive('group').messages)") == 1
            assert probe.run("client.emit('visit')") == [it["id"] for it in workers.runs("listener")]
            for call in (
                "client.sql('SELECT n FROM shop.other')",
                "client.sql('DELETE FROM shop.granted')",
                "client.queue('theirs').send([1])",
                "nilas.connect(deployment='listener').state.get('mark')",
            ):
                assert probe.run(call) in ("forbidden", "not_found"), call
            token = probe.variables()["NILAS_TOKEN"]
            assert workers.platform.request("GET", "/v1/deployments", credential=token).status == 403
    assert workers.platform.request("GET", "/v1/state/mark", credential=token).status == 403


@pytest.mark.long
def test_sdks_renew_expired_credentials_while_the_replica_lives(workers: Workers) -> None:
    def renewal(token: str) -> int:
        return workers.platform.request("GET", "/v1/credentials", credential=token).status

    with Probe(workers, "renewing", 'grants.read = ["shop.granted"]') as probe:
        variables = probe.variables()
        expired = Scoped.issue(seconds=-86400, subject=f"replica:renewing:{variables['NILAS_REPLICA']}")
        variables = {name: value.replace(variables["NILAS_TOKEN"], expired.bearer) for name, value in variables.items()}
        assert workers.platform.request("GET", "/v1/state/mark", credential=expired.bearer).status == 401
        for wrong in (expired.token, f"{expired.token}.{'0' * 64}", expired.altered().bearer, Scoped.issue().bearer):
            assert renewal(wrong) == 401

        key = next(workers.data.glob("lake/**/granted*/**/*.parquet")).relative_to(workers.data / "lake")
        reader = f"import boto3; print(boto3.client('s3').get_object(Bucket='lake', Key='{key}')['Body'].read(4))"
        assert output_of([sys.executable, "-c", reader], variables) == "b'PAR1'"
        # Where AWS SDKs refuse the platform's address, a replica has this file instead.
        config = next(workers.path.glob("code/*/python/aws-config"))
        by_process = {name: value for name, value in variables.items() if not name.startswith("AWS_CONTAINER_")}
        by_process |= {"AWS_CONFIG_FILE": str(config), "PYTHONPATH": str(config.parent)}
        assert output_of([sys.executable, "-c", reader], by_process) == "b'PAR1'"

        # Each client reads, loses its right to renew, and reads again 20 and 80 minutes later.
        reader = """const start = Date.now();
            for (const minutes of [0, 20, 80]) {
              Date.now = () => start + minutes * 60_000;
              console.log(await client.sql("SELECT n FROM shop.granted").then(() => "read", (error) => error.kind));
              process.env.NILAS_TOKEN = "wrong";
            }"""
        assert javascript(reader, variables).split() == ["read", "read", "unauthenticated"]
        with pytest.MonkeyPatch.context() as patch:
            for name, value in variables.items():
                patch.setenv(name, value)
            client = nilas.connect()
            assert client.sql("SELECT n FROM shop.granted") == [{"n": 1}]
            probe.change("pause")
            probe.wait_until(lambda: renewal(expired.bearer) == 403)
            start = time.time()
            patch.setattr(time, "time", lambda: start + 20 * 60)
            assert client.sql("SELECT n FROM shop.granted") == [{"n": 1}]
            patch.setattr(time, "time", lambda: start + 80 * 60)
            with pytest.raises(nilas.NilasError, match="replica has ended"):
                client.sql("SELECT n FROM shop.granted")


def test_with_a_private_ca_code_renews_through_a_process(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with Workers(tmp_path) as workers:
        Probe(workers, "secure", "public = true")
        workers.platform.stop()
        authority, bundle = pki.Certificate(is_ca=True), tmp_path / "authority.pem"
        bundle.write_bytes(authority.pem)
        monkeypatch.setattr("lakehouse.platform.quiet_environment", lambda: quiet_environment() | {"AWS_CA_BUNDLE": str(bundle)})
        keys = pki.Certificate(authority).install(tmp_path)
        platform = workers.start_platform({**keys, "query.node": workers.endpoint.url, "platform.query": workers.query.url})
        wait_until(lambda: accepts(platform.gateway_port), platform.child.text)
        code = b"os.popen(open(os.environ['AWS_CONFIG_FILE']).read().partition('credential_process =')[2]).read()"
        request = urllib.request.Request(f"https://127.0.0.1:{platform.gateway_port}/", code, {"Host": "secure"})
        with urllib.request.urlopen(request, context=ssl.create_default_context(cafile=bundle)) as response:
            assert '"SessionToken": "nilas2.' in json.load(response)


def test_a_dropped_table_leaves_the_other_grants(workers: Workers) -> None:
    workers.sql("CREATE TABLE shop.dropped (n int)")
    with Probe(workers, "partial", 'grants.read = ["shop.dropped", "shop.granted"]') as probe:
        workers.sql("DROP TABLE shop.dropped")
        assert probe.run("client.sql('SELECT n FROM shop.granted')") == [{"n": 1}]


def test_sdks_send_to_a_hibernating_socket(workers: Workers) -> None:
    with Probe(workers, "chat", 'websockets = "hibernate"') as probe, probe.open_socket() as client:
        quoted_id = str(client.recv(WAIT_SECONDS_MAX))
        probe.run(f"[client.send_to_socket({quoted_id}, it) for it in ('é', b'a')]")
        javascript(f"for (const it of ['é', Buffer.from('a')]) await client.sendToSocket({quoted_id}, it);", probe.variables())
        assert [client.recv(WAIT_SECONDS_MAX) for _ in range(4)] == ["é", b"a"] * 2


def test_a_log_is_masked_limited_and_exported_to_a_table_of_version_1(workers: Workers) -> None:
    workers.secret("API_KEY", "sword fish")
    workers.call("POST", "/v1/logs/flush")
    workers.sql("CREATE SCHEMA IF NOT EXISTS nilas_sys")
    columns = "seq bigint, time timestamptz, deployment varchar, run bigint, attempt bigint, kind varchar, message varchar"
    workers.sql("DROP TABLE IF EXISTS nilas_sys.logs")
    workers.sql(f"CREATE TABLE IF NOT EXISTS nilas_sys.logs ({columns}) WITH ('nilas.logs-version' = '1')")
    with Probe(workers, "chatty", 'secrets = ["API_KEY"]') as probe:
        probe.run(f'print(os.environ["API_KEY"], os.environ["NILAS_TOKEN"], "{Scoped.issue().bearer}", "nilas2.example.com")')
        # runc copies standard output and standard error independently, so one can overtake the other.
        probe.await_log("nilas2.example.com")
        replica = probe.run("""
            os.write(2, b"\\xff\\0 \\\\u0000\\n" + b"x" * 70_000 + b"\\n" + b"line\\n" * 20_000)
            os.environ["NILAS_REPLICA"]""")
        probe.await_log("the rest of this minute is dropped")
    workers.call("POST", "/v1/logs/flush")
    rows = workers.sql(f"SELECT message FROM nilas_sys.logs WHERE instance = '{replica}' AND kind = 'log' ORDER BY seq")
    printed = [message for [message] in rows]
    assert printed == ["*** *** *** nilas2.example.com", "\ufffd\ufffd \\u0000", "x" * 65536 + " [truncated]"] + ["line"] * 4997


def test_standard_error_does_not_split_a_secret_on_standard_output(workers: Workers) -> None:
    workers.secret("API_KEY", "sword fish")
    with Probe(workers, "interleaved", 'secrets = ["API_KEY"]') as probe:
        probe.run('os.write(1, b"started\\nthe key is sword")')
        probe.await_log("started")
        probe.run('os.write(2, b"a warning\\n")')
        probe.await_log("a warning")
        probe.run('os.write(1, b" fish, and no other\\n")')
        probe.await_log("and no other")
        assert "the key is ***, and no other" in probe.log()


def test_the_end_of_a_huge_line_is_dropped_with_its_part_of_a_secret(workers: Workers) -> None:
    workers.secret("API_KEY", "sword fish")
    with Probe(workers, "endless", 'secrets = ["API_KEY"]') as probe:
        probe.run('print("x" * ((1 << 20) - 3) + "sword fish", "y" * (3 << 20), "the next line", sep="\\n")')
        probe.await_log("log: the next line")
        assert ("fish" in probe.log(), probe.log().count("[truncated]")) == (False, 2)


def test_a_replica_starts_renews_and_logs_while_postgres_is_down(workers: Workers) -> None:
    assert workers.server
    with Probe(workers, "patient", 'grants.read = ["shop.granted"]') as probe:
        workers.server.kill()
        try:
            assert probe.run("print('in the outage')\nclient.sql('SELECT n FROM shop.granted')") == [{"n": 1}]
        finally:
            workers.server.start()
            workers.wait_until_ready()
        probe.await_log("in the outage")
        assert probe.log().count("in the outage") == 1


def test_a_container_is_not_paused_when_postgres_is_lost(workers: Workers) -> None:
    with Probe(workers, "survivor", 'grants.queues = ["kept"]') as probe:
        workers.platform.kill()
        workers.postgres("ALTER SCHEMA nilas RENAME TO lost")
        workers.restart()
        probe.wait_until(lambda: accepts(workers.platform.gateway_port))
        assert probe.run("client.queue('kept').send([1])\nTrue") is True
        assert workers.call("GET", "/v1/deployments/survivor")["revision"] == 1


def test_the_code_of_a_live_replica_stays_in_the_cache(workers: Workers) -> None:
    runs.run_once(workers, runs.shell("echo unused"))
    with Probe(workers, "lasting") as probe:
        assert "probe.py" in probe.run("os.listdir()")
        entries = [path for path in (workers.path / "code").glob("v1-*") if path.is_dir()]
        for path in entries:
            os.utime(path, (0, 0))
        runs.run_once(workers, runs.shell("echo new"))
        probe.wait_until(lambda: not all(it.exists() for it in entries) and not list(workers.path.glob("code/.tmp*")))
        assert "probe.py" in probe.run("os.listdir()")
