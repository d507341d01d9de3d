"""The commands for workers, what `nilas deploy` uploads, and what it refuses."""

import contextlib
import gzip
import hashlib
import json
import os
import re
import subprocess
import tarfile

import pytest

from lakehouse import cli
from lakehouse.client import Client
from lakehouse.query import QueryFailed
from lakehouse.workers import Workers, archive

WRITER = {"access_key": "writer", "secret_key": "the-secret-of-the-writer", "mode": "read_write"}
ON_COMMIT = '[[trigger]]\nevent = "org.apache.iceberg.snapshot.committed"\n'
ONE_ROW = """echo '{"n": 1}' > "$NILAS_OUTPUT/rows.jsonl" """


@pytest.fixture(scope="module")
def workers(tmp_path_factory):
    with Workers(tmp_path_factory.mktemp("commands"), clients=[WRITER]) as started:
        started.sql("CREATE SCHEMA shop")
        started.sql("CREATE TABLE shop.orders (id bigint)")
        yield started


def write(folder, name, settings="", script=""):
    """A worker's directory. `settings` starts on line 3 of its record."""
    directory = folder / name
    directory.mkdir(exist_ok=True)
    (directory / "deployment.toml").write_text(f'name = "{name}"\nmain = "run"\n{settings}\n')
    (directory / "run").write_text(f"#!/bin/sh\n{script}\n")
    (directory / "run").chmod(0o700)
    return directory


def output(table):
    return f"[output.rows]\ntable = '{table}'\ncolumns = ['n int']\n"


def as_json(workers, *arguments, **options):
    return json.loads(workers.nilas("--json", *arguments, **options).stdout)


def stored(workers, revision):
    return workers.data / "lake/nilas/_nilas/code" / f"{revision['code']}.tar"


def test_a_deployment_is_changed_paused_rolled_back_and_removed(workers, tmp_path):
    directory = write(tmp_path, "life", script="echo first")
    assert "life is active (revision 1" in workers.nilas("deploy", cwd=directory).stdout
    assert "unchanged" in workers.nilas("deploy", "deployment.toml", cwd=directory).stdout
    assert "never had other code" in workers.nilas("rollback", "life", status=1).stderr
    workers.nilas("pause", "life/")
    waiting = workers.nilas("run", "life", "--json")
    assert "nilas resume life" in waiting.stderr
    assert "life is paused" in workers.nilas("deploy", write(tmp_path, "life", script="echo second")).stdout
    assert re.search(r"(?m)^life +paused +3 +1 +0 +0 +- +manual$", workers.nilas("deployments").stdout)
    workers.nilas("resume", "life")
    assert " second\n" in workers.nilas("logs", json.loads(waiting.stdout)["id"], "--follow").stdout
    workers.nilas("rollback", "life")
    assert " first\n" in workers.nilas("run", "life", "--wait").stdout

    workers.nilas("pause", "life")
    cancelled, _ = (as_json(workers, "run", "life")["id"] for _ in range(2))
    assert "is cancelled" in workers.nilas("cancel", cancelled).stdout
    workers.nilas("undeploy", "life")
    assert [run["state"] for run in as_json(workers, "runs", "life")["runs"]] == ["cancelled"] * 2 + ["succeeded"] * 2
    assert [run["state"] for run in as_json(workers, "runs", "life", "--before", cancelled, "--limit=1")["runs"]] == ["succeeded"]
    assert "life" not in [it["name"] for it in as_json(workers, "deployments")["deployments"]]
    workers.nilas("resume", "life", status=5)
    workers.nilas("rollback", "life", "--to=99", status=5)
    workers.nilas("rollback", "life", "--to=3")
    assert " second\n" in workers.nilas("retry", cancelled, "--wait").stdout
    actions = [line.split()[2] for line in workers.nilas("history", "life").stdout.splitlines()[:0:-1]]
    assert actions == ["deploy", "pause", "deploy", "resume", "rollback", "pause", "undeploy", "rollback"]


def test_a_failed_run_shows_its_whole_log_as_text(workers, tmp_path):
    script = r"""seq 1200; cat "$NILAS_TRIGGER"; echo; printf 'bad \033[2J input\n' >&2; exit 65"""
    workers.nilas("deploy", write(tmp_path, "noisy", script=script))
    printed = workers.nilas("run", "noisy", "--wait", "--data", "[123456789012345678901.10]", status=1).stdout
    assert re.findall(r"(?m) log +(\d+)$", printed) == [str(number) for number in range(1, 1201)]
    assert "[123456789012345678901.10]" in printed
    for text in (printed, workers.nilas("runs", "noisy", "--state=failed").stdout, workers.nilas("logs", "noisy").stdout):
        assert r"bad \u{1b}[2J input" in text and "\033" not in text
    assert as_json(workers, "logs", "noisy", "--tail=1")["deployment"] == "noisy"
    assert "--data is not JSON" in workers.nilas("run", "noisy", "--data={id: 1}", status=2).stderr


def test_a_retry_needs_force_only_once_snapshots_have_expired(workers, tmp_path):
    table = '"Odd.Place"."it""s; é/?"'
    settings = output(table) + '[[trigger]]\ncron = "0 0 1 1 *"\nstart = 2999-01-01'
    workers.nilas("deploy", write(tmp_path, "keys", settings, f'grep -q fail "$NILAS_TRIGGER" && exit 65\n{ONE_ROW}'))
    failed = as_json(workers, "run", "keys", '--data="fail"', "--wait", status=1)["id"]
    for expected in ("2 queued, 0 retried, 0 already", "0 queued, 0 retried, 2 already"):
        assert expected in workers.nilas("backfill", "keys", "--from=2020-01-01", "--to=2022-01-01").stdout
    assert [workers.finished(run["id"])["state"] for run in workers.runs("keys")] == ["failed", "succeeded", "succeeded"]
    assert as_json(workers, "retry", failed, "--wait", status=1)["attempt"] == 2
    workers.sql(f"ALTER TABLE {table} SET TBLPROPERTIES ('history.expire.max-snapshot-age-ms' = 1)")
    workers.sql(f"VACUUM {table}")
    for target in (failed, "keys"):
        assert f"nilas retry {failed} --force" in workers.nilas("retry", target, status=1).stderr
    assert as_json(workers, "retry", failed, "--force", "--wait", status=1)["attempt"] == 3


def test_check_reports_its_steps_and_deploys_nothing(workers, tmp_path):
    directory = write(tmp_path, "checked", script='grep -q "a&b" "$NILAS_TRIGGER" || { echo no sample; exit 1; }')
    assert workers.nilas("check", directory, '--data="a&b"').stdout.startswith("ok ")
    assert re.search("(?s)FAILED.*no sample", workers.nilas("check", directory, status=1).stdout)
    workers.nilas("history", "checked", status=5)


def test_messages_pass_through_the_queue_commands_unchanged(workers, tmp_path):
    workers.nilas("deploy", write(tmp_path, "sender", 'grants.queues = ["notes"]'))
    for verb in ("Sent", "Already sent"):
        sent = workers.nilas("queue", "send", "notes", "123456789012345678901.10", '"é"', "--idempotency-key=one")
        assert sent.stdout == f"{verb} as offsets 1 to 2.\n"
    assert "line 2" in workers.nilas("queue", "send", "notes", input="1\n{oops}\n", status=2).stderr
    workers.nilas("queue", "send", "notes", input="\ufeff[3,\r\n4]\r\n\r\nnull")
    receive = ["queue", "receive", "notes", "--group=audit"]
    assert workers.nilas(*receive, "--limit=3", "--wait=5s").stdout == '123456789012345678901.10\n"é"\n[3,4]\n'
    assert re.search(r"(?m)^notes +4 +audit +3 +1$", workers.nilas("queue", "list").stdout)
    assert [workers.nilas(*receive).stdout for _ in range(2)] == ["null\n", ""]
    workers.nilas("queue", "seek", "notes", "--group=audit", "--to=earliest")
    assert as_json(workers, *receive, "--limit=1")["offset"] == 1


def test_wrong_names_keys_and_endpoints_have_their_exit_codes(workers, tmp_path):
    for command in ("history", "pause", "resume", "rollback", "undeploy", "run", "runs", "logs"):
        assert "nilas deployments" in workers.nilas(command, "no/such?", status=5).stderr
    for command in ("retry", "cancel", "logs"):
        assert "nilas runs" in workers.nilas(command, 10**9, status=5).stderr
    writer = cli.environment(AWS_ACCESS_KEY_ID="writer", AWS_SECRET_ACCESS_KEY=WRITER["secret_key"], **workers.endpoints)
    for arguments in (["deploy", write(tmp_path, "denied")], ["deployments"], ["undeploy", "denied"]):
        assert "admin" in cli.nilas(*arguments, env=writer, status=4).stderr
    assert "nilas env" in cli.nilas("deployments", env=cli.environment(**workers.endpoints), status=4).stderr
    assert "platform.listen" in workers.nilas("deployments", "--endpoint", workers.node.endpoint.url, status=1).stderr


def test_init_derives_a_valid_name_and_overwrites_nothing(tmp_path):
    directory = tmp_path / '2nd "Try" é'
    assert cli.nilas_json("init", directory)["name"] == "worker-2nd-try"
    (directory / "deployment.toml").unlink()
    (directory / "worker.py").write_text("mine")
    assert "worker.py exists" in cli.nilas("init", directory, status=2).stderr
    assert [path.read_text() for path in directory.iterdir()] == ["mine"]


def test_the_digest_depends_only_on_the_code(workers, tmp_path):
    directory = write(tmp_path, "packed")
    long_name = f"lib/{'é ' * 60}.py"

    def add(*names):
        for name in names:
            (directory / name).parent.mkdir(exist_ok=True)
            (directory / name).write_text("{}")

    add(long_name, "package.json")
    (directory / "shared").symlink_to("lib")
    by_tar = workers.call(
        "POST", "/v1/deployments", subprocess.check_output(["tar", "-C", directory, "-ch", "--hard-dereference", "."])
    )
    add(".env", ".git/config", "lib/__pycache__/a.pyc", "node_modules/a.js", "env/pyvenv.cfg")
    (directory / ".#run").symlink_to("missing")
    os.utime(directory / "run", (1, 1))
    assert as_json(workers, "deploy", directory) == by_tar | {"changed": False}
    assert hashlib.sha256(stored(workers, by_tar).read_bytes()).hexdigest() == by_tar["code"]
    listed = subprocess.check_output(["tar", "--quoting-style=literal", "-tf", stored(workers, by_tar)], text=True).splitlines()
    assert listed == ["deployment.toml", long_name, "package.json", "run", long_name.replace("lib", "shared")]


def test_altered_code_is_not_run_and_a_deploy_repairs_it(workers, tmp_path):
    directory = write(tmp_path, "altered", "attempts = 1", "echo right")
    path = stored(workers, as_json(workers, "deploy", directory))
    with contextlib.closing(Client(workers.node.endpoint)) as s3:
        assert (
            s3.ask("PUT", f"/{path.relative_to(workers.data)}", body=path.read_bytes().replace(b"right", b"wrong")).status == 200
        )
    assert "deploy it again" in workers.nilas("run", "altered", "--wait", status=1).stdout
    workers.nilas("deploy", directory)
    assert " right\n" in workers.nilas("run", "altered", "--wait").stdout


@pytest.mark.parametrize(
    ("settings", "line", "advice"),
    [
        ("\nconcurency = 2", 4, "did you mean concurrency?"),
        ('[[trigger]]\ncron = "0 25 * * *"', 4, "is invalid"),
        ('[[trigger]]\ncron = "0 0 30 2 *"', 4, "never matches"),
        ('secrets = [\n"ABSENT"]', 4, "secrets/ABSENT"),
        ('[[trigger]]\nwebhook = "ABSENT"', 4, "secrets/ABSENT"),
        (output("shop.new") + '[grants]\nread = ["shop.orders",\n"shop.absent"]', 8, "shop.absent does not exist"),
        ('grants.write = ["other.shop.orders"]', 3, "no catalog is named other"),
        (ON_COMMIT.replace("committed", "commited"), 4, "did you mean org.apache"),
        (ON_COMMIT + 'subject = "absent.orders"', 5, "does not exist"),
        (ON_COMMIT + 'subject = "shop.orders"\nsource = "spark"', 6, "/catalogs/lake"),
        ('[output.rows]\ntable = "shop.new"', 4, "add columns"),
        (output("shop.orders"), 5, "ADD COLUMN n int"),
        (output("shop.orders").replace("n int", "ID Decimal(9, 2) NOT NULL"), 5, "has the type bigint"),
        (output("shop.new").replace("n int", "n integr"), 5, "integr"),
        (output("shop.new") + '[output.second]\ntable = "shop.second"\ncolumns = ["n intgr"]', 8, "intgr"),
        (output("shop.new") + ON_COMMIT + 'subject = "lake.shop.new"', 6, "refused -> table shop.new -> refused"),
        ('grants.write = ["lake.shop.orders"]\n' + ON_COMMIT, 4, "closes a cycle"),
        ('trigger = [{queue = "a"}]\n' + output("shop.new") + 'mode = "replace_interval"\ninterval_column = "n"', 7, "no interval to replace"),
        ("cpu =\u00a02", 3, "spaces and quotes"),
        ("#" * 70_000, 1, "longer than"),
    ],
    ids=lambda value: str(value)[-20:],
)
def test_a_bad_record_is_refused_with_its_file_and_line(workers, tmp_path, settings, line, advice):
    directory = write(tmp_path, "refused", settings)
    error = workers.nilas("deploy", directory, status=2).stderr
    assert error.startswith(f"nilas: {directory}/deployment.toml:{line}: ") and advice in error
    assert workers.platform.request("GET", "/v1/deployments/refused/history").status == 404
    assert workers.query.request("GET", "/v1/tables/shop.new/snapshot").status == 404


def test_declared_types_fit_the_table_that_they_created_also_after_widening(workers):
    types = ["int", "real", "decimal(9, 2)", "numeric(9)", "decimal", "smallint NOT NULL", "float", "double precision", "text"]
    types += ["varchar(9)", "bool", "date", "time", "timestamp", "timestamptz", "timestamp(6) with time zone", "int[]", "uuid"]
    columns = [f"c{number} {name}" for number, name in enumerate(types)]
    settings = f"output.rows = {{table = 'shop.typed', columns = {columns}}}"
    workers.deploy_script("typed", settings=settings)
    for number, wider in enumerate(["bigint", "double", "decimal(12,2)"]):
        workers.sql(f"ALTER TABLE shop.typed ALTER COLUMN c{number} TYPE {wider}")
    assert not workers.deploy_script("typed", settings=settings)["changed"]
    for old, new in [("(9, 2)", "(9, 4)"), ("(9, 2)", "(18, 2)"), ("timestamptz", "timestamp"), ("smallint", "bigint")]:
        with pytest.raises(QueryFailed, match="has the type"):
            workers.deploy_script("typed", settings=settings.replace(old, new))


def test_neither_a_pause_nor_a_rollback_hides_a_cycle(workers, tmp_path):
    workers.deploy_script("head", settings=output("ring.rows") + '[[trigger]]\nqueue = "ring"')
    workers.nilas("pause", "head")
    closing = write(tmp_path, "tail", 'grants.queues = ["ring"]\n' + ON_COMMIT + 'subject = "ring.rows"')
    assert "tail -> queue ring -> head -> table ring.rows -> tail" in workers.nilas("deploy", closing, status=2).stderr
    workers.nilas("undeploy", "head")
    workers.nilas("deploy", closing)
    assert "closes a cycle" in workers.nilas("rollback", "head", status=2).stderr


@pytest.mark.parametrize(
    ("command", "advice"),
    [
        ("rm deployment.toml", "nilas init"),
        ("rm run", 'deployment.toml:2: the code has no file "run"'),
        ("chmod -x run", "chmod +x"),
        (r"sed -i 's/$/\r/' run", "LF line ends"),
        ("touch ../outside; ln -s ../outside link", "link: this link leaves the directory"),
        ("mkdir a b; ln -s ../b a/link; ln -s ../a b/link", "a directory that contains it"),
        ("ln -s missing link", "link: No such file"),
        ("mkfifo pipe", "pipe: this is not a regular file"),
        ("truncate -s 100G data", "data: with this, the code has more than 64 MiB"),
        ("mkdir lake; touch lake/nilas.toml", "keys must not be uploaded"),
    ],
)
def test_a_bad_directory_is_refused(workers, tmp_path, command, advice):
    directory = write(tmp_path, "refused")
    subprocess.run(["sh", "-ec", command], cwd=directory, check=True)
    assert advice in workers.nilas("deploy", directory, status=2).stderr


def test_a_bad_archive_is_refused(workers, tmp_path):
    good = archive('name = "refused"\nmain = "a.py"', {"a.py": "pass"})

    def with_entry(name, kind=tarfile.REGTYPE, size=0):
        entry = tarfile.TarInfo(name)
        entry.type, entry.size, entry.linkname = kind, size, str(tmp_path)
        return entry.tobuf() + bytes(size) + good

    many = b"".join(tarfile.TarInfo(str(number)).tobuf() for number in range(9_999)) + good
    for body, advice in [
        (with_entry("lib/../../outside"), "leaves the deployment's directory"),
        (with_entry(str(tmp_path / "outside")), "leaves the deployment's directory"),
        *[(with_entry("link", kind), "link or special file") for kind in (tarfile.SYMTYPE, tarfile.LNKTYPE, tarfile.FIFOTYPE)],
        (with_entry("./a.py"), "twice"),
        (with_entry("a.py/b"), "as a file and as a directory"),
        (with_entry("n" * 256), "too long"),
        (with_entry("data", size=64 << 20), "more than 64 MiB"),
        (many, "10000 files"),
        (good[1024:], "no deployment.toml"),
        *[(damaged, "not a complete") for damaged in (b"", good[:1024], good[:1538], gzip.compress(good))],
    ]:
        response = workers.platform.request("POST", "/v1/deployments", body)
        assert response.status == 400 and advice in response.json()["message"], advice
    assert workers.platform.request("POST", "/v1/deployments", headers={"Content-Length": str(1 << 40)}).status == 413
    assert list(tmp_path.iterdir()) == []
