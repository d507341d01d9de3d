"""`COPY ... TO`: one whole file in a bucket, under the caller's own access, and never in place of another."""

import io
import json
import secrets
import uuid

import pyarrow.parquet
import pytest

from lakehouse.query_definitions import ChangedTable, refusal
from lakehouse.seaweed import OBJECT_BUCKET

KEY = uuid.UUID(int=1 << 127)


@pytest.fixture
def folder():
    return f"s3://{OBJECT_BUCKET}/f{secrets.token_hex(5)}"


@pytest.fixture(scope="module")
def stored(seaweed):
    """The content of each file in a folder, by its name."""
    s3 = seaweed.endpoint.boto3()

    def read(folder):
        listed = s3.list_objects_v2(Bucket=OBJECT_BUCKET, Prefix=folder.rsplit("/", 1)[1] + "/").get("Contents", [])
        return {it["Key"].split("/", 1)[1]: s3.get_object(Bucket=OBJECT_BUCKET, Key=it["Key"])["Body"].read() for it in listed}

    return read


def test_each_format_has_the_rows(query, folder, stored):
    table = ChangedTable(query, "(id INT, tags VARCHAR[], key UUID, sizes MAP<VARCHAR, INT>)", f"(1, ['a'], '{KEY}', MAP {{'s': 2}})")
    [result] = query.sql(f"COPY {table} TO $1", [f"{folder}/a.parquet"])
    query.sql(f"COPY {table} (key, id) TO '{folder}/a.csv'")
    query.sql(f"COPY (SELECT '' AS a, NULL AS b, 'x,y' AS c) TO '{folder}/bare' WITH (FORMAT 'CSV', HEADER false)")
    query.sql(f"COPY {table} TO '{folder}/a.jsonl'")
    query.sql(f"COPY (SELECT id FROM {table} WHERE false) TO '{folder}/empty.parquet'")
    files, row = stored(folder), {"id": 1, "tags": ["a"]}
    assert result == [1, len(files["a.parquet"])]
    assert pyarrow.parquet.read_table(io.BytesIO(files["a.parquet"])).to_pylist() == [row | {"key": KEY, "sizes": [("s", 2)]}]
    assert pyarrow.parquet.read_table(io.BytesIO(files["empty.parquet"])).to_pydict() == {"id": []}
    assert json.loads(files["a.jsonl"]) == row | {"key": str(KEY), "sizes": {"s": 2}}
    assert (files["a.csv"].decode(), files["bare"]) == (f"key,id\n{KEY},1\n", b'"",,"x,y"\n')


def test_a_large_file_appears_whole_or_not_at_all(query, folder, stored):
    select = "SELECT repeat('x', 700) AS text, 1 / (9000 - value) AS n FROM range($1)"
    assert refusal(query.sql, f"COPY ({select}) TO '{folder}/failed.jsonl'", [9001]).status == 400
    [result] = query.sql(f"COPY ({select}) TO '{folder}/whole.jsonl'", [9000])
    [(name, content)] = stored(folder).items()
    assert (name, content.count(b"\n"), result) == ("whole.jsonl", 9000, [9000, len(content)])


def test_no_file_is_replaced_and_none_is_put_among_those_of_the_lake(query, folder, stored):
    table = ChangedTable(query, "(id INT)", "(1)")
    query.sql(f"COPY {table} TO '{folder}/a.csv'")
    for rest, status in {
        f"'{folder}/a.csv'": 409,
        f"'{table.files()[0].file_path}'": 403,
        f"'{table.load().location()}/data/new.parquet'": 403,
        f"'{folder}/_nilas/catalog.json'": 403,
        f"'{folder}/x/../b.csv'": 400,
        f"'{folder}/' (FORMAT csv)": 400,
        f"'{folder}/b.csv.gz' (FORMAT csv)": 400,
        f"'{folder}/b.csv' (PARTITION_BY (id))": 400,
    }.items():
        assert refusal(query.sql, f"COPY (SELECT 2 AS id) TO {rest}").status == status, rest
    assert (stored(folder), table.stored()) == ({"a.csv": b"id\n1\n"}, table.used())


def test_a_key_writes_only_where_it_may(query, folder, stored):
    secret, prefix = "confined-secret-key", folder.rsplit("/", 1)[1] + "/mine/"
    clients = [{"access_key": mode, "secret_key": secret, "mode": mode, "prefixes": [prefix]} for mode in ("read_only", "read_write")]
    with query.start(clients=clients) as process:
        for mode, name in [("read_only", "mine/a.csv"), ("read_write", "other/a.csv")]:
            assert refusal(process.sql, f"COPY (SELECT 1) TO '{folder}/{name}'", credential=(mode, secret)).status == 403
        process.sql(f"COPY (SELECT 1) TO '{folder}/mine/b.csv'", credential=("read_write", secret))
    assert list(stored(folder)) == ["mine/b.csv"]
