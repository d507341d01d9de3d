"""Files in a bucket, read by `read_parquet`, `read_csv` and `read_json` or loaded into a table, under the caller's own access."""

import gzip
import random
import secrets
import urllib.parse

import pyarrow as pa
import pytest

from lakehouse.cli import environment, nilas_json
from lakehouse.client import put, target
from lakehouse.query import QueryFailed
from lakehouse.query_tables import TableCatalog
from lakehouse.uploads import Table, parquet

pytestmark = pytest.mark.usefixtures("needs_node")


@pytest.fixture
def folder(query):
    """Stores files in a new folder, and returns its URL."""

    def store(files):
        name = f"f{secrets.token_hex(5)}"
        for key, body in files.items():
            body = parquet(pa.table(body)) if isinstance(body, dict) else body
            put(query.node.endpoint, urllib.parse.quote(f"{name}/{key}"), body.encode() if isinstance(body, str) else body)
        return f"s3:/{target(name)}"

    return store


def refusal(query, sql, **options):
    with pytest.raises(QueryFailed) as raised:
        query.sql(sql, **options)
    return raised.value


def test_a_path_a_folder_and_a_glob_name_the_files_that_spark_would_read(query, folder):
    files = {key: {"n": [number]} for number, key in enumerate(["a1.parquet", "b2.parquet", "sub/c.parquet", "x[1].parquet"], 1)}
    url = folder(files | {"_SUCCESS": "ok", ".a1.crc": "x", "_temporary/0/d.parquet": {"n": [9]}, "empty.parquet": "", "marker/": ""})
    for path, numbers in {
        "/a1.parquet": [1],
        "/x[1].parquet": [4],
        "": [1, 2, 3, 4],
        "/": [1, 2, 3, 4],
        "/*": [1, 2, 4],
        "/**/*.parquet": [1, 2, 3, 4],
        "/{a,b}[2-9].*": [2],
        "/*/?.parquet": [3],
    }.items():
        assert query.sql("SELECT n FROM read_parquet($1) ORDER BY n", [url + path]) == [[it] for it in numbers], path
    for path in [f"{url}/*.csv", f"{url}/absent", "s3://no-such-bucket/*"]:
        assert refusal(query, f"SELECT * FROM read_parquet('{path}')").status == 404


def test_the_files_of_a_delta_table_are_not_taken_for_its_rows(query, folder):
    url = folder({"t/old.parquet": {"n": [1]}, "t/_delta_log/0.json": '{"remove": "old.parquet"}', "u/a.parquet": {"n": [2]}})
    for path in ["/t", "/t/*.parquet", "/**/*.parquet"]:
        assert "Delta Lake" in refusal(query, f"SELECT * FROM read_parquet('{url}{path}')").message
    assert query.sql(f"SELECT n FROM read_parquet('{url}/*/a.parquet')") == [[2]]
    assert query.sql(f"SELECT * FROM read_json('{url}/t/_delta_log/*.json')") == [["old.parquet"]]


def test_parquet_files_are_united_by_name_or_refused(query, folder):
    url = folder({
        "1.parquet": {"id": pa.array([1], pa.int32()), "s": [{"a": 1}], "x": pa.nulls(1)},
        "2.parquet": {"x": [1.5], "new": ["n"], "ID": [2**40], "s": [{"b": "b", "a": 2}]},
        "3.parquet": {"id": ["three"]},
    })
    both = f"read_parquet('{url}/[12].parquet')"
    assert query.sql(f"SELECT * FROM {both} ORDER BY id") == [[1, {"a": 1, "b": None}, None, None], [2**40, {"a": 2, "b": "b"}, 1.5, "n"]]
    assert query.sql(f"SELECT id FROM {both} WHERE new IS NULL AND id < 5") == [[1]]
    assert query.sql(f"SELECT count(*) FROM {both} a JOIN {both} b USING (id)") == [[2]]
    assert '3.parquet: the column "id" has the type varchar' in refusal(query, f"SELECT * FROM read_parquet('{url}')").message


def test_parquet_is_read_only_where_the_statement_needs_it(query, folder):
    noise, count = random.Random(1), 4000
    columns = {"id": range(count), "x": [float("nan"), *[1.0] * (count - 1)], "blob": [noise.randbytes(250) for _ in range(count)]}
    body = parquet(pa.table(columns), row_group_size=500)
    source = f"read_parquet('{folder({'big.parquet': body})}')"
    for sql, rows in [
        (f"SELECT sum(id) FROM {source}", [[sum(range(count))]]),
        (f"SELECT count(*) FROM {source}", [[count]]),
        (f"SELECT count(blob) FROM {source} WHERE id BETWEEN 600 AND 609", [[10]]),
        (f"SELECT id FROM {source} WHERE x > 2", [[0]]),
    ]:
        result = query.result(sql)
        assert (result["rows"], result["statistics"]["bytes_read"] < len(body) / 3) == (rows, True), sql


def test_the_names_of_folders_are_columns_that_filters_prune_by(query, folder):
    url = folder({
        "day=2026-01-30/town=S%C3%A3o/part-0": {"n": [1]},
        "day=2026-01-31/town=__HIVE_DEFAULT_PARTITION__/part-0": {"n": [2]},
    })
    assert query.sql(f"SELECT * FROM read_parquet('{url}') ORDER BY n") == [[1, "2026-01-30", "São"], [2, "2026-01-31", None]]
    result = query.result(f"SELECT n FROM read_parquet('{url}') WHERE day > DATE '2026-01-30'")
    assert (result["rows"], result["statistics"]["files_read"]) == ([[2]], 1)
    table = Table(query, query.namespace())
    query.sql(f"CREATE TABLE {table.name} (day VARCHAR, n INT)")
    assert 'no column "town"' in table.load(b"", source=url)["detected"]["notes"][0]
    assert table.rows() == [("2026-01-30", 1), ("2026-01-31", 2)]


def test_each_csv_file_is_detected_by_itself_and_all_decide_the_types(query, folder):
    url = folder({
        "1.csv": "id,price,day,code,due\n1,1.5,03/25/2024,7,25/03/2024\n",
        "2.csv.gz": gzip.compress("Export\n\nCode;Day;Price;ID;Town;Due\nA7;26.03.2024;2,25;2;Tromsø;01/02/2024\n".encode("cp1252")),
        "3.csv": "id\n",
        "4.csv": "\n",
    })
    assert query.sql(f"SELECT * FROM read_csv('{url}/*') ORDER BY id") == [
        [1, "1.5000", "2024-03-25", "7", "25/03/2024", None],
        [2, "2.2500", "2024-03-26", "A7", "01/02/2024", "Tromsø"],
    ]
    assert query.sql(f"SELECT count(*) FROM read_csv('{url}/*')") == [[2]]
    assert "2.csv.gz: the header is line 3" in str(query.sql(f"EXPLAIN SELECT * FROM read_csv('{url}/*')"))


def test_options_are_named_arguments_and_errors_name_the_file(query, folder):
    url = folder({"bare.csv": "1|NA\n2\n", "words/1": "Ann,Oslo\nBob,Rome\n", "words/2": "Eve,Graz\nMax,Bonn\n", "p": {"n": [1]}})
    options = "header => false, delimiter = '|', null => $1, short_rows => true, text => 'column_1'"
    assert query.sql(f"SELECT * FROM read_csv('{url}/bare.csv', {options})", ["NA"]) == [["1", None], ["2", None]]
    for call, cause in {
        f"read_csv('{url}/bare.csv', header => false)": "bare.csv: line 2 has 1 field",
        f"read_csv('{url}/words')": "pass header => 'false' if",
        f"read_csv('{url}/p')": "is Parquet",
        f"read_parquet('{url}/bare.csv')": "not Parquet",
        f"read_parquet('{url}/p', header => true)": "does not apply",
        f"read_csv('{url}/bare.csv', source => 'x')": "has no option source",
        f"read_csv('{url}/[')": "not closed",
        "read_csv(id)": "constants",
        "read_csv('data.csv')": "s3://",
        "read_csv('file:///data.csv')": "s3://",
        f"read_csv('{query.url}/healthz')": "s3://",
    }.items():
        error = refusal(query, f"SELECT * FROM {call}")
        assert (error.status, cause in error.message) == (400, True), error


def test_statements_write_what_they_read_from_files(query, folder):
    url = folder({"1.json": '[{"id": 1, "user": {"name": "Ann"}}]', "2.json": '{"user": {"age": 3}, "id": 2.5}\n', "3.json": "[]"})
    table = Table(query, query.namespace())
    query.sql(f"CREATE TABLE {table.name} AS SELECT * FROM read_json('{url}/*.json')")
    query.sql(f"INSERT INTO {table.name} (id) SELECT id + 10 FROM read_json('{url}/1.json')")
    assert table.rows() == [(1, {"name": "Ann", "age": None}), (2.5, {"name": None, "age": 3}), (11, None)]
    query.sql(f"MERGE INTO {table.name} t USING read_json('{url}') f ON t.id = f.id WHEN MATCHED THEN DELETE")
    assert table.rows() == [(11, None)]


def test_the_command_loads_a_glob_in_one_commit_or_not_at_all(query, folder):
    url = folder({"1.csv": "id,s\n1,a\n", "2.csv": "s,id\nb,2\n", "3.txt": "id\nthree\n", "4.json": '{"id": 4}', "5.parquet": {"ID": [5]}})
    table, env = Table(query, query.namespace()), environment(query.node.endpoint, NILAS_SQL_ENDPOINT=query.url)
    command = ["ingest", "--create", "--idempotency-key=one", table.name, f"{url}/*.csv"]
    first = nilas_json(*command, env=env)
    assert (first["rows"], first["detected"]["files"], nilas_json(*command, env=env)["replayed"]) == (2, 2, True)
    for glob, cause in [("[1-3]*", "3.txt: line 2"), ("[14]*", "4.json: the file is JSON"), ("[15]*", "5.parquet: the file is Parquet")]:
        assert cause in table.refusal(b"", source=f"{url}/{glob}").message
    assert "both" in table.refusal("id\n1\n", source=f"{url}/1.csv").message
    table.load(b"", source=f"{url}/*.parquet")
    assert (table.rows(), len(query.catalog.load_table(table.name).snapshots())) == ([(1, "a"), (2, "b"), (5, None)], 2)


def test_a_key_reads_only_what_it_covers_and_text_has_a_limit(query, folder):
    mine, other = folder({"a.csv": "n\n1\n", "large.csv": "n\n" + "1\n" * 600}), folder({"a.csv": "n\n2\n"})
    key = ("confined", "confined-secret-key")
    client = {"access_key": key[0], "secret_key": key[1], "mode": "read_only", "prefixes": [mine.rsplit("/", 1)[1] + "/"]}
    with query.start({"query.upload_bytes": "1KiB"}, clients=[client]) as process:
        assert process.sql(f"SELECT * FROM read_csv('{other}/a.csv')") == [[2]]
        assert process.sql(f"SELECT * FROM read_csv('{mine}/a*')", credential=key) == [[1]]
        for path in [f"{other}/a.csv", f"{other}/absent", f"{other}/*", f"{mine.rsplit('/', 1)[0]}/*/a.csv"]:
            assert refusal(process, f"SELECT * FROM read_csv('{path}')", credential=key).status == 403, path
        assert "query.upload_bytes" in refusal(process, f"SELECT * FROM read_csv('{mine}/*')").message


def test_a_bearer_token_reads_no_files_even_with_a_storage_key(query, origin, folder):
    url = folder({"a.csv": "n\n1\n"})
    with TableCatalog(origin) as catalog, query.start({"query.storage_key": query.access_key}, catalogs=[catalog.item()]) as process:
        catalog.tokens = {*catalog.tokens, "good"}
        error = refusal(process, f"SELECT * FROM read_csv('{url}/a.csv')", credential="good")
        assert (error.status, "bearer token" in error.message) == (403, True)


@pytest.mark.long
def test_a_glob_of_too_many_files_is_refused(query, folder):
    error = refusal(query, f"SELECT * FROM read_csv('{folder({f'{number}.csv': 'n' for number in range(10_001)})}/*')")
    assert (error.kind, "10000 files" in error.message) == ("limit_exceeded", True)
