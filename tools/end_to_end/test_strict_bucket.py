"""Each feature that writes to a bucket, on one that demands encryption and checksums, and throttles."""

import random

import boto3
import psycopg
import pytest

from lakehouse import backup_buckets, postgres
from lakehouse.cli import SECONDS_MAX, admin, environment, nilas
from lakehouse.client import until
from lakehouse.nbd import Connection
from lakehouse.node import s3_origin
from lakehouse.origins import error_code, node_before, read
from lakehouse.process import free_ports
from lakehouse.strict_bucket import KMS_KEY, VARIABLES, StrictBucket
from lakehouse.up import Up
from lakehouse.version import MIB
from lakehouse.write_back import WRITE_BACK_KEYS


@pytest.fixture(scope="module")
def strict(origin):
    with StrictBucket(origin) as strict:
        yield strict


@pytest.fixture(scope="module")
def bucket(origin):
    return backup_buckets.create(origin)


@pytest.fixture(scope="module")
def up(strict, bucket, tmp_path_factory):
    postgres.binaries()
    directory = tmp_path_factory.mktemp("strict") / "lake"
    with Up(directory, f"--bucket=s3://{bucket}/team", variables=environment(strict.endpoint, **VARIABLES)) as up:
        up.sql("CREATE SCHEMA shop")
        yield up


def in_database(up, name, statement):
    with psycopg.connect(up.nilas("db", "url", name).stdout.strip(), autocommit=True, options="-c idle_session_timeout=0") as connection:
        return connection.execute(statement).rowcount


def test_the_first_start_stores_the_encryption(up):
    assert f'encryption = "aws:kms"\nkms_key_id = "{KMS_KEY}"' in (up.directory / "nilas.toml").read_text()


@pytest.mark.parametrize("rows", [40_000, pytest.param(1_200_000, marks=pytest.mark.long)])
def test_sql_writes_small_and_large_files(up, rows):
    table = f"shop.t{rows}"
    up.sql(f"CREATE TABLE {table} AS SELECT n, random() AS x, random() AS y FROM range({rows}) AS numbers(n)")
    up.nilas("ingest", table, "-", "--format=csv", input="n,x,y\n-1,0,0\n")
    up.sql(f"DELETE FROM {table} WHERE n = 7")
    up.sql(f"OPTIMIZE {table}")
    assert up.sql(f"SELECT count(x), min(n) FROM {table}") == [[rows, -1]]


def test_the_node_encrypts_its_clients_uploads_unless_they_choose_otherwise(up, bucket):
    keys = {name.lower(): up.variables[name] for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")}
    s3 = boto3.client("s3", "us-east-1", endpoint_url=up.info["s3"], **keys)
    s3.put_object(Bucket=bucket, Key="a/file", Body=b"rows")
    s3.copy_object(Bucket=bucket, Key="b/file", CopySource=f"{bucket}/a/file")
    assert read(s3, bucket, "b/file") == b"rows"
    assert error_code(s3.put_object, Bucket=bucket, Key="c/file", ServerSideEncryption="AES256") == "AccessDenied"


@pytest.mark.parametrize(("key", "size"), [("empty", 0), ("small", 10), ("parts", 6 * MIB)])
def test_the_command_line_uploads_directly(strict, bucket, origin, key, size):
    put, body = ["put", "-", f"s3://{bucket}/{key}", "--part-size=5MiB"], random.randbytes(size)
    nilas(*put, input=body, text=False, env=environment(strict.endpoint), status=4)
    nilas(*put, input=body, text=False, env=environment(strict.endpoint, **VARIABLES))
    assert read(origin.boto3(), bucket, key) == body and f"{bucket}/{key}" in strict.throttled


@pytest.mark.long
def test_a_database_is_created_although_the_probe_is_throttled(up, strict, bucket):
    up.nilas("db", "create", "app")
    assert in_database(up, "app", "CREATE TABLE t AS SELECT 1") == 1
    assert any(kind.startswith(f"{bucket}/.nilas-pro") for kind in strict.throttled.copy())


@pytest.mark.long
def test_a_worker_is_deployed_and_commits(up, tmp_path):
    up.nilas("init", tmp_path / "orders", "--language=python")
    up.nilas("deploy", tmp_path / "orders")
    until("the worker has committed", lambda: up.sql("SELECT * FROM example.orders"), SECONDS_MAX)


@pytest.mark.long
def test_a_lake_is_copied_with_its_tables_and_databases(up, strict, origin, tmp_path):
    up.sql("CREATE TABLE shop.copied AS SELECT 7 AS n")
    up.nilas("db", "create", "notes")
    in_database(up, "notes", "CREATE TABLE t AS SELECT 1")
    up.nilas("db", "backup", "notes")
    target, variables = f"s3://{backup_buckets.create(origin)}/copy", environment(strict.endpoint, **VARIABLES)
    nilas("lake", "copy", up.directory, target, env=variables)
    with Up(tmp_path / "copy", f"--bucket={target}", variables=variables) as copy:
        assert copy.sql("SELECT n FROM shop.copied") == [[7]]
        until("the registry is restored", lambda: "notes" in copy.nilas("db", "list", status=None).stdout, SECONDS_MAX)
        assert in_database(copy, "notes", "SELECT * FROM t") == 1


def test_a_block_device_lives_in_an_encrypting_bucket_group(strict, origin, tmp_path):
    bucket, [port], data = backup_buckets.create(origin), free_ports(1), random.randbytes(MIB)
    group = {name.removeprefix("origin."): value for name, value in s3_origin(strict.endpoint).items()}
    keys = {name: value for name, value in WRITE_BACK_KEYS.items() if not name.startswith("cluster.")}
    keys |= {"bucket_group": [group | {"buckets": [bucket], "encryption": "aws:kms", "kms_key_id": KMS_KEY}]}
    keys |= {"write_back.path": tmp_path / "store", "write_back.layout": f"{bucket}/layout.json"}
    keys |= {"block.location": f"s3://{bucket}/devices", "block.listen": f"127.0.0.1:{port}"}
    with node_before(group, tmp_path / "node", keys) as node:
        nilas("block", "create", "disk", "--size=1MiB", admin(node))
        with Connection(port, "disk") as disk:
            disk.write(0, data, fua=True)
        nilas("block", "snapshot", "disk@one", admin(node))
        with Connection(port, "disk@one") as snapshot:
            assert snapshot.read(0, MIB) == data
    (tmp_path / "store").unlink()
