"""A directory of `nilas up` with tables, a vector index, a vector table, a worker, a queue and a database.

It is archived while it is stopped and unpacked elsewhere, which is how the manual says to move it.
"""

import json
import pathlib
import subprocess
from typing import Any

import boto3

from .. import postgres, programs
from ..client import until
from ..up import Up
from .binaries import Binaries, write_json

SECONDS_MAX = 120
TABLES = """
CREATE SCHEMA shop;
CREATE TABLE shop.orders (id BIGINT, city VARCHAR);
INSERT INTO shop.orders VALUES (1, 'Oslo'), (2, 'Lima'), (3, 'Pune');
DELETE FROM shop.orders WHERE id = 2;
CREATE TABLE shop.points (id BIGINT, place FLOAT[]);
INSERT INTO shop.points SELECT value, [value % 50, value / 50] FROM generate_series(0, 2499);
CREATE INDEX ON shop.points USING vamana (place) WITH (metric = 'euclidean');
"""
NEAREST = "SELECT id FROM vector_search('shop.points', 'place', [7.1, 7.3], 2) ORDER BY _distance"
VECTOR_INDEX = {"vectorBucketName": "media", "indexName": "films"}
# The store is empty after an orderly stop, and is created again.
EXCLUDED = ["logs", "nilas.store"]


def record(binaries: Binaries, folder: pathlib.Path, release: pathlib.Path) -> None:
    with Up(folder / "lake", program=binaries.folder / "nilas") as up:
        up.nilas("sql", input=TABLES)
        vectors = _vectors(up)
        vectors.create_vector_bucket(vectorBucketName=VECTOR_INDEX["vectorBucketName"])
        vectors.create_index(**VECTOR_INDEX, dataType="float32", dimension=2, distanceMetric="euclidean")
        vectors.put_vectors(**VECTOR_INDEX, vectors=[{"key": "harbour", "data": {"float32": [3, 4]}, "metadata": {"year": 1998}}])
        up.nilas("init", folder / "signups", "--language=python", "--trigger=queue")
        up.nilas("deploy", folder / "signups")
        up.nilas("queue", "send", "signups", '{"email": "stored@example.com"}')
        until("the worker has run", lambda: "succeeded" in up.nilas("runs", "signups").stdout, SECONDS_MAX)
        up.nilas("pause", "signups")
        up.nilas("queue", "send", "signups", '{"email": "waiting@example.com"}')
        up.nilas("db", "create", "notes")
        psql(up, "CREATE TABLE notes AS SELECT generate_series(1, 100) AS n")
        write_json(release / "lake.json", describe(up))
        assert up.stop() == 0
    pack(folder, release / "lake.tar.xz")


def pack(folder: pathlib.Path, file: pathlib.Path) -> None:
    excluded = [f"--exclude=lake/{name}" for name in EXCLUDED]
    archive = ["tar", "--create", "--sparse", "--use-compress-program=xz --lzma2=preset=1,dict=128MiB", *excluded]
    subprocess.run([*archive, "--file", file, "lake"], cwd=folder, check=True)


def unpack(release: pathlib.Path, folder: pathlib.Path, part: str = "lake") -> pathlib.Path:
    programs.debian("xz", "xz-utils")
    subprocess.run(["tar", "--extract", "--no-same-owner", "--file", release / f"{part}.tar.xz"], cwd=folder, check=True)
    return folder / "lake"


def describe(up: Up) -> dict[str, Any]:
    """What the lake holds, after a write whose idempotency key must make it count once."""
    up.nilas("ingest", "shop.orders", "-", "--format=csv", "--idempotency-key=once", input="id,city\n4,Kyiv\n")
    snapshots = up.sql('SELECT snapshot_id FROM shop."orders$snapshots" ORDER BY sequence_number')
    return {
        "orders": [up.sql(f"SELECT * FROM shop.orders VERSION AS OF {snapshot} ORDER BY id") for [snapshot] in snapshots],
        "nearest": up.sql(NEAREST),
        "uses_index": "method=index" in str(up.sql(f"EXPLAIN ANALYZE {NEAREST}")),
        "vectors": _vectors(up).list_vectors(**VECTOR_INDEX, returnData=True, returnMetadata=True)["vectors"],
        "signups": signups(up),
        "history": json.loads(up.nilas("history", "signups", "--json").stdout),
        "notes": psql(up, "SELECT sum(n) FROM notes"),
    }


def signups(up: Up) -> list[str]:
    return [email for [email] in up.sql("SELECT email FROM example.signups ORDER BY email")]


def psql(up: Up, statement: str) -> str:
    command = [str(postgres.binaries() / "psql"), "-XAtc", statement, up.nilas("db", "url", "notes").stdout.strip()]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True, timeout=SECONDS_MAX).stdout.strip()


def _vectors(up: Up) -> Any:
    keys = {name.lower(): up.variables[name] for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")}
    return boto3.client("s3vectors", endpoint_url=up.variables["NILAS_SQL_ENDPOINT"], region_name="us-east-1", **keys)
