"""`nilas session`: an engine exchanges the temporary key of its role for a session, and the origin still decides."""

import datetime
import json
import os
import subprocess
import sys
import time

import pytest
import requests

from lakehouse.cli import NILAS, environment, nilas
from lakehouse.client import until
from lakehouse.endpoint import REGION
from lakehouse.http_service import HttpService
from lakehouse.node import Node, run
from lakehouse.policy_bucket import BUCKET, Key
from lakehouse.spark_session import SparkSession
from lakehouse.vending_lake import Lake, read

EXCHANGE = {"auth.exchange": True, "auth.session_secret": "5d0c" * 8}
FOLDER = f"s3://{BUCKET}/t/"


@pytest.fixture()
def lake():
    with Lake() as lake:
        lake.access = lambda *_: {}
        lake.add_table("t", files=3)
        lake.add_table("private")
        yield lake


@pytest.fixture()
def start(lake, tmp_path):
    def start(keys=EXCHANGE):
        nodes.append(Node(lake.bucket.endpoint, tmp_path / str(len(nodes)), keys, catalogs=[lake.settings()]))
        lake.wait_until_warm(nodes[-1])
        return nodes[-1]

    nodes = []
    yield start
    for node in nodes:
        node.stop()


def exchange(node, key, *arguments, status=0):
    variables = {"AWS_ACCESS_KEY_ID": key.access, "AWS_SECRET_ACCESS_KEY": key.secret, "AWS_SESSION_TOKEN": key.token}
    done = nilas("session", *(arguments or [FOLDER]), "--endpoint", node.endpoint.url, env=environment(**variables), status=status)
    assert key.secret not in done.stdout + done.stderr + node.text()
    if status:
        return done.stderr
    printed = json.loads(done.stdout)
    return {"s3.access-key-id": printed["AccessKeyId"], "s3.secret-access-key": printed["SecretAccessKey"], "s3.session-token": printed["SessionToken"]}


def test_a_session_may_do_what_its_key_may_do_in_the_named_buckets(lake, start):
    node, key = start(), lake.bucket.add(Key(("t/",)))
    own = exchange(node, key)
    assert [read(node.endpoint, own, f"{table}/data/0.parquet").status for table in ("t", "private")] == [200, 403]
    assert [read(node.endpoint, own, f"{table}/new", "PUT").status for table in ("t", "private")] == [200, 403]
    assert {each.access for each in lake.bucket.of_clients()} == {key.access}
    assert read(start().endpoint, own, "t/data/0.parquet").status == 200
    key.may_list = False
    assert "did not let this key list" in exchange(node, key, status=4)
    assert read(node.endpoint, exchange(node, key, f"{FOLDER}data/0.parquet"), "t/data/1.parquet").status == 200


@pytest.mark.parametrize(("checks", "cost"), [("vended", 3), ("all", 1)])
def test_an_exchanged_key_is_checked_for_each_file_unless_the_operator_chooses_otherwise(lake, start, checks, cost):
    node = start(EXCHANGE | {"cache.table_checks": checks})
    own = exchange(node, lake.bucket.add(Key(("t/",))))
    mark = len(lake.bucket.seen)
    assert {read(node.endpoint, own, f"t/data/{number}.parquet", "HEAD").status for number in range(3)} == {200}
    assert len(lake.bucket.of_clients(mark)) == cost


def test_a_key_that_the_origin_refuses_gets_no_session(lake, start, tmp_path):
    (tmp_path / "files/near").mkdir(parents=True)
    near = {"buckets": ["near"], "kind": "local", "path": str(tmp_path / "files")}
    node, good = start(EXCHANGE | {"buckets.allow": [BUCKET, "near"], "bucket_group": [near]}), lake.bucket.add(Key(("t/",)))
    forged = Key(("t/",), access=good.access, token=good.token)
    for key in (Key(("t/",)), forged, lake.bucket.add(Key(("t/",), expires=0)), lake.bucket.add(Key(("other/",)))):
        for location in (FOLDER, f"{FOLDER}data/0.parquet"):
            assert "did not let this key" in exchange(node, key, location, status=4)
    assert "(404)" in exchange(node, good, f"{FOLDER}missing", status=4)
    assert "did not let this key" in exchange(node, good, FOLDER, "s3://near/", status=4), "a directory checks no key"
    assert "buckets.allow" in exchange(node, good, FOLDER, "s3://other/", status=4)
    assert "invalid bucket name or key" in exchange(node, good, f"{FOLDER}../private/", status=2)
    assert "auth.exchange" in exchange(start({"auth.anonymous": "relay"}), good, status=4)
    assert not [each for each in lake.bucket.seen if each.method == "POST"]


def test_bad_requests_and_settings_are_refused_with_a_reason(lake, start, tmp_path):
    node = start()
    for body, code in [(b"", "InvalidRequest"), (b"[" * 10_000, "InvalidRequest"), (b" " * 40_000, "MaxMessageLengthExceeded")]:
        assert f"<Code>{code}<" in requests.post(f"{node.endpoint.url}/?nilas-session", body).text
    assert "--allow-http" in nilas("session", FOLDER, "--endpoint", "http://nilas.invalid", status=2).stderr
    assert "no credentials" in nilas("session", FOLDER, "--endpoint", node.endpoint.url, status=4).stderr
    command = ["session", FOLDER, "--endpoint", node.endpoint.url, "--profile", "loop"]
    (tmp_path / "config").write_text(f"[profile loop]\ncredential_process = {NILAS} {' '.join(command)}\n")
    assert "runs itself" in nilas(*command, env=environment(AWS_CONFIG_FILE=str(tmp_path / "config")), status=4).stderr
    assert "only an S3 origin" in run(["--validate", "--origin.path", tmp_path, "--auth.exchange=true"])[1]
    assert "auth.session_secret" in run(["--validate", "--origin.kind=s3", f"--origin.endpoint={lake.bucket.url}", "--auth.exchange=true"])[1]


class Role(HttpService):
    """The credentials endpoint of a container. It has one key at a time, which lasts for `seconds`."""

    def __init__(self, bucket, seconds):
        self.keys, self._bucket, self.seconds = [], bucket, seconds
        super().__init__(self._respond)

    def wait_for_expiry(self):
        """Later keys last long, so that no query is overtaken by an expiry."""
        last, self.seconds = self.keys[-1], 3600
        until("the key has expired", lambda: time.time() > last.expires, 600)

    def _respond(self, _):
        if not self.keys or self.keys[-1].expires < time.time() + 1:
            self.keys.append(self._bucket.add(Key(("t/",), expires=int(time.time() + self.seconds))))
        key = self.keys[-1]
        end = datetime.datetime.fromtimestamp(key.expires, datetime.UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        return 200, {}, json.dumps({"AccessKeyId": key.access, "SecretAccessKey": key.secret, "Token": key.token, "Expiration": end}).encode()


@pytest.fixture()
def machine(lake, start, tmp_path):
    """A node, a role, and the variables of a machine that has that role and the manual's profile."""
    node = start()
    (tmp_path / "config").write_text(f"[profile nilas]\ncredential_process = {NILAS} session {FOLDER} --endpoint {node.endpoint.url}\n")
    with Role(lake.bucket, 6) as role:
        variables = {"AWS_CONFIG_FILE": str(tmp_path / "config"), "AWS_PROFILE": "nilas", "AWS_REGION": REGION}
        yield node, role, variables | {"AWS_CONTAINER_CREDENTIALS_FULL_URI": role.url, "AWS_EC2_METADATA_DISABLED": "true"}


def check_across_expiry(lake, role, count_rows):
    assert count_rows("t") == 3
    role.wait_for_expiry()
    mark = len(lake.bucket.seen)
    assert count_rows("t") == 3
    assert {each.access for each in lake.bucket.of_clients(mark)} == {role.keys[-1].access} != {role.keys[0].access}
    with pytest.raises(Exception, match="(?i)403|denied|forbidden"):
        count_rows("private")
    assert lake.bucket.seen[-1].status == 403


DUCKDB = """
import duckdb, duckdb_extensions
connection = duckdb.connect()
for extension in ("httpfs", "avro", "iceberg", "aws"):
    duckdb_extensions.import_extension(extension, con=connection)
    connection.load_extension(extension)
connection.execute(f"ATTACH '' AS lake (TYPE iceberg, ENDPOINT '{catalog}', TOKEN 'engine', ACCESS_DELEGATION_MODE 'none')")
connection.execute("SET enable_external_file_cache = false")
# On a busy machine, it would be printed between the results.
connection.execute("SET enable_progress_bar = false")

def count_rows(name):
    # With REFRESH auto instead, DuckDB 1.5.5 deadlocks when it retries the read of a manifest.
    connection.execute(
        f'''CREATE OR REPLACE SECRET (TYPE s3, PROVIDER credential_chain, CHAIN 'process', PROFILE 'nilas',
            ENDPOINT '{endpoint.removeprefix("http://")}', URL_STYLE 'path', USE_SSL false)'''
    )
    return connection.execute(f"SELECT sum(n) FROM lake.db.{name}").fetchone()[0]
"""
PYICEBERG = """
import pyiceberg.catalog
lake = pyiceberg.catalog.load_catalog("lake", uri=catalog, **{"s3.endpoint": endpoint, "s3.region": "us-east-1"})
tables = {name: lake.load_table(f"db.{name}") for name in ("t", "private")}
count_rows = lambda name: tables[name].scan().to_arrow().num_rows
"""
SERVE = """
for line in sys.stdin:
    try:
        print(count_rows(line.strip()), flush=True)
    except Exception as error:
        print(repr(error), flush=True)
"""


@pytest.mark.parametrize("engine", [DUCKDB, PYICEBERG], ids=["duckdb", "pyiceberg"])
def test_an_engine_reads_across_an_expiry(lake, machine, engine, tmp_path):
    node, role, variables = machine
    command = [sys.executable, "-c", f"import sys\ncatalog, endpoint = sys.argv[1:]{engine}{SERVE}", lake.url, node.endpoint.url]
    variables = environment(**variables, HOME=str(tmp_path), PYTHONPATH=os.environ.get("PYTHONPATH", ""))
    # In a process of its own, because the AWS SDK reads its configuration once.
    with subprocess.Popen(command, env=variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:

        def count_rows(table):
            print(table, file=process.stdin, flush=True)
            line = process.stdout.readline()
            assert line.strip().isdigit(), line
            return int(line)

        try:
            check_across_expiry(lake, role, count_rows)
        finally:
            process.kill()


@pytest.mark.long
def test_spark_reads_across_an_expiry(lake, machine, tmp_path):
    node, role, variables = machine
    role.seconds = 60
    properties = {
        "s3.endpoint": node.endpoint.url,
        "s3.path-style-access": "true",
        "client.credentials-provider": "software.amazon.awssdk.auth.credentials.ProfileCredentialsProvider",
        # So that the same S3 client has to renew its key.
        "cache-enabled": "true",
        "cache.expiration-interval-ms": "-1",
    }
    with SparkSession(lake.url, properties, tmp_path, variables) as spark:
        check_across_expiry(lake, role, lambda table: spark.sql(f"SELECT sum(n) AS n FROM db.{table}")[0]["n"])
