"""`POST /v1/query`: the request, the result formats, and errors before and after the first byte."""

import csv
import datetime
import decimal
import http.client
import io
import json
import os
import socket

import pyarrow
import pyarrow.parquet
import pytest

ARROW = "application/vnd.apache.arrow.stream"
PARQUET = "application/vnd.apache.parquet"
FORMATS = ["application/json", "application/x-ndjson", "text/csv", ARROW]
TEXT = 'a,"b"\r\né\\'
# Each expression, its type, and its value in JSON and in CSV.
VALUES = [
    ("9007199254740993", "bigint", 9007199254740993, "9007199254740993"),
    ("12345678901234567890.10", "decimal(22,2)", "12345678901234567890.10", "12345678901234567890.10"),
    ("CAST('0.1' AS REAL)", "real", 0.1, "0.1"),
    ("CAST('NaN' AS DOUBLE)", "double", "NaN", "NaN"),
    ("CAST('-inf' AS DOUBLE)", "double", "-Infinity", "-inf"),
    ("true", "boolean", True, "true"),
    (f"'{TEXT}'", "varchar", TEXT, TEXT),
    ("CAST(NULL AS VARCHAR)", "varchar", None, ""),
    ("X'00ff'", "varbinary", "00ff", "00ff"),
    ("DATE '1969-12-31'", "date", "1969-12-31", "1969-12-31"),
    ("TIMESTAMP '2024-02-29 01:02:03.000004'", "timestamp", "2024-02-29T01:02:03.000004", "2024-02-29T01:02:03.000004"),
    ("CAST('2024-01-01 01:00:00+01' AS TIMESTAMPTZ)", "timestamp with time zone", "2024-01-01T00:00:00Z", "2024-01-01T00:00:00Z"),
    ("[1.5, NULL]", "array<decimal(2,1)>", ["1.5", None], '["1.5",null]'),
    ("named_struct('a', CAST(NULL AS INT))", "struct<a integer>", {"a": None}, '{"a":null}'),
    ("MAP {1: 'x'}", "map<bigint, varchar>", {"1": "x"}, '{"1":"x"}'),
]


def post(query, text, accept, path="/v1/query"):
    return query.request("POST", path, {"sql": text}, {"Accept": accept})


def read(query, text, accept):
    """The rows in one format, as lists."""
    response = post(query, text, accept).checked()
    assert response.headers["content-type"].startswith(accept) and response.headers["x-nilas-query-id"]
    if accept == ARROW:
        return [list(row.values()) for row in pyarrow.ipc.open_stream(response.body).read_all().to_pylist()]
    if accept == "text/csv":
        return list(csv.reader(io.StringIO(response.body.decode(), newline="")))[1:]
    if accept == "application/json":
        return response.json()["rows"]
    return [list(json.loads(line).values()) for line in response.body.splitlines()]


def test_no_format_changes_a_value(query):
    expressions, types, in_json, in_csv = map(list, zip(*VALUES, strict=True))
    text = "SELECT " + ", ".join(f"{expression} AS c{index}" for index, expression in enumerate(expressions))
    assert [column["type"] for column in query.result(text)["columns"]] == types
    assert [read(query, text, accept) for accept in FORMATS[:3]] == [[in_json], [in_json], [in_csv]]
    [row] = read(query, text, ARROW)
    assert row[:2] == [in_json[0], decimal.Decimal(in_json[1])]
    assert row[5:11] == [True, TEXT, None, b"\0\xff", datetime.date(1969, 12, 31), datetime.datetime.fromisoformat(in_json[10])]


def test_every_format_has_all_rows_of_many_batches_or_of_none(query):
    for count in [0, 20_000]:
        text = f"SELECT value, 'row ' || value AS label FROM range({count}) ORDER BY value"
        for accept in FORMATS:
            rows = [[int(number), label] for number, label in read(query, text, accept)]
            assert rows == [[number, f"row {number}"] for number in range(count)], accept


def test_json_names_the_snapshot_and_what_was_read(query):
    namespace = query.namespace()
    query.sql("CREATE TABLE t AS SELECT * FROM range(3)", schema=namespace)
    response = query.request("POST", "/v1/query", {"sql": "SELECT value FROM t", "catalog": "lake", "schema": namespace})
    result, snapshot = response.checked().json(), query.catalog.load_table(f"{namespace}.t").current_snapshot()
    assert result["id"] == response.headers["x-nilas-query-id"]
    assert result["snapshots"] == [{"table": f"lake.{namespace}.t", "snapshot_id": str(snapshot.snapshot_id)}]
    statistics = result["statistics"]
    assert (statistics["rows"], statistics["files_read"]) == (3, 1) and statistics["bytes_read"] > 0


def test_csv_tells_null_from_empty_and_escapes_formulas_on_request(query):
    text = """SELECT NULL AS a, '' AS b, '=1+1' AS "@c", -1 AS d, '-1' AS e"""
    assert post(query, text, "text/csv").body == b'a,b,@c,d,e\n,"",=1+1,-1,-1\n'
    escaped = post(query, text, "text/csv", "/v1/query?escape_formulas=true")
    assert escaped.body == b"""a,b,"'@c",d,e\n,"","'=1+1",-1,"'-1"\n"""


def test_parquet_has_the_values_of_arrow(query):
    def read(text):
        return pyarrow.parquet.read_table(io.BytesIO(post(query, text, PARQUET).checked().body))

    values = "9007199254740993 AS a, 12345678901234567890.10 AS b, DATE '2026-01-31' AS c, [1, NULL] AS d, named_struct('x', '=1') AS e"
    for text in (f"SELECT {values}, NULL AS f", "SELECT value FROM range(100000) ORDER BY value DESC", "SELECT 1 AS a WHERE false", "SHOW CATALOGS"):
        expected = pyarrow.ipc.open_stream(post(query, text, ARROW).checked().body).read_all()
        assert read(text).to_pydict() == expected.to_pydict()
    assert read("SELECT 1 AS id, 2 AS id").to_pylist() == [{"id": 1, "id_2": 2}]
    assert "cast it" in post(query, "SELECT INTERVAL '1' DAY AS a", PARQUET).json()["message"]


def test_a_read_only_request_and_one_for_parquet_change_nothing(query):
    table = f"{query.namespace()}.t"
    assert post(query, f"CREATE TABLE {table} AS SELECT 1 AS n", "*/*").headers["x-nilas-read-only"] == "false"
    writes = [f"INSERT INTO {table} VALUES (2)", f"DELETE FROM {table}", f"DROP TABLE {table}", f"COPY {table} TO 's3://none/t.csv'"]
    for text in writes:
        for response in (query.request("POST", "/v1/query", {"sql": text, "read_only": True}), post(query, text, PARQUET)):
            assert response.status == 400 and "was not run" in response.json()["message"]
    response = query.request("POST", "/v1/query", {"sql": f"SELECT n FROM {table}", "read_only": True})
    assert (response.json()["rows"], response.headers["x-nilas-read-only"]) == ([[1]], "true")


def test_parameters_are_exact_values(query):
    body = '{"sql": "SELECT $1, $2, $3, $4, $5, $6", "params": [0.10, 18446744073709551616, 1e-3, "\'); --$1", true, null]}'
    rows = query.request("POST", "/v1/query", "\ufeff" + body).checked().json()["rows"]
    assert rows == [["0.10", "18446744073709551616", 0.001, "'); --$1", True, None]]


def test_each_bad_request_gets_its_status_and_a_json_error(query):
    for body, headers, status, part in [
        ("SELECT 1", {}, 400, "must be JSON"),
        ({"query": "SELECT 1"}, {}, 400, "unknown field `query`"),
        ({"sql": "SELECT $1", "params": [[1, "a"]]}, {}, 400, "parameter $1"),
        ({"sql": "SELECT 1" + " " * (4 << 20)}, {}, 400, "4MiB"),
        ({"sql": "SELECT 1"}, {"Accept": "text/html"}, 400, "text/csv"),
        ({"sql": "SELECT 1"}, {"Idempotency-Key": "k" * 256}, 400, "Idempotency-Key"),
        ({"sql": "SELECT 1 / value FROM range(1)"}, {}, 400, "zero"),
        ({"sql": "SELECT * FROM missing.t"}, {}, 404, "missing.t"),
    ]:
        response = query.request("POST", "/v1/query", body, headers)
        assert response.status == status and part in response.json()["message"], (part, response.body)
    assert post(query, "SELECT 1,\n  nope", "*/*").json()["position"] == {"line": 2, "column": 3}
    for path, status in [("/v1/query", 405), ("/v1/nothing", 404)]:
        response = query.request("GET", path)
        assert response.status == status and path in response.json()["message"]
    with socket.create_connection(("127.0.0.1", query.port)) as client:
        client.sendall(f"GET /v1/queries HTTP/1.0\r\nAuthorization: {query.authorization()['Authorization']}\r\n\r\n".encode())
        assert b"use HTTP/1.1" in client.makefile("rb").read()


def test_a_write_with_an_unknown_format_commits_nothing(query):
    table = f"{query.namespace()}.t"
    assert post(query, f"CREATE TABLE {table} AS SELECT 1 AS id", "text/html").status == 400
    assert not query.catalog.table_exists(table)


@pytest.mark.parametrize("accept", FORMATS)
def test_a_failure_after_the_first_batch_aborts_the_response(query, accept):
    # Each partition, of which there is one for each core, yields a batch before the one that fails.
    last = 8192 * (os.cpu_count() + 2)
    with pytest.raises(http.client.IncompleteRead):
        post(query, f"SELECT 1 % ({last} - value) FROM range({last + 1})", accept)
