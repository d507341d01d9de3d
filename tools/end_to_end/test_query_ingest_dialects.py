"""Uploads as programs other than spreadsheets write them: other quoting, comments, JSON arrays, odd Parquet, very many columns."""

import datetime
import json
import pathlib
import random
import re
from decimal import Decimal

import pyarrow as pa
import pytest

from lakehouse.cli import environment, nilas
from lakehouse.uploads import Table, parquet, types


@pytest.fixture(scope="module")
def namespace(query):
    return query.namespace()


@pytest.fixture
def table(query, namespace):
    return Table(query, namespace)


def notes(result):
    return "\n".join(result["detected"]["notes"])


@pytest.mark.parametrize(
    ("body", "options", "values", "note"),
    [
        ('n\ts\n1\t"Tis\n2\tplain\n3\t12"\n', {}, ['"Tis', "plain", '12"'], "ordinary characters"),
        ('n\ts\n1\t"Hi" again\n2\tb\n', {}, ['"Hi" again', "b"], "ordinary characters"),
        ('n\ts\n1\t"Hi"\n2\t"b\n', {"quote": "none"}, ['"Hi"', '"b'], ""),
        ('n\ts\n1\t"a\n2\tb"\n', {"quote": "double"}, ["a\n2\tb"], ""),
        ('n,s\n1,"a\n2,b"\n', {}, ["a\n2,b"], "quote=none"),
        ("n,s\n1,'a, ''b'''\n", {"quote": "single"}, ["a, 'b'"], ""),
        ('n,s\n1,"50\\" wide"\n2,"a\\",\\"b"\n3,"C:\\\\ \\d"\n', {}, ['50" wide', 'a","b', "C:\\ \\d"], "backslash"),
        ('n,s\n1,"C:\\"\n', {}, ["C:\\"], ""),
        ('# station 7, "hourly\n#in degrees, Celsius\n\nn,s\n1,a\n', {}, ["a"], "3 lines of comments"),
        ('n,s\n1,a\n;x,"y\n2,b\n;end', {"comment": ";"}, ["a", "b"], ""),
        ("n,s\n1,a\0b\n", {"encoding": "utf-8"}, ["a\0b"], ""),
        ("n,s\n1,a\n2\n", {"short_rows": "true"}, ["a", None], ""),
        ("n,s\n1,1.1\n2,1.10\n3,1.2\n", {}, ["1.1", "1.10", "1.2"], "would become one number"),
        ("n;s\n1;2024,1\n2;2024,10\n", {}, ["2024,1", "2024,10"], "would become one number"),
        ("n,s\n1,1.9\n2,1.10\n", {}, [Decimal("1.9"), Decimal("1.1")], "option text"),
        ("n,s\n1,1.9\n2,1.10\n", {"text": "S"}, ["1.9", "1.10"], ""),
        ("n,s\n1,1.5\n2,1.25\n3,2.0\n", {}, [1.5, 1.25, 2], ""),
    ],
)
def test_a_dialect_is_read_exactly(table, body, options, values, note):
    said = notes(table.load(body, **options))
    assert table.rows() == list(enumerate(values, 1))
    assert note in said if note else not said


def test_a_refusal_names_the_cause_and_the_option(table):
    noise = random.Random(1)
    for body, cause in [
        ('n\ts\n1\t"Hi"\n2\t"Hi" again\n3\tc\n', "quote=none"),
        ('n\ts\n1\ta\n2\t"cut off', "never closed"),
        ('n,s\n1,"a\\"b"\n2,"c""d"\n', "escape=backslash"),
        ("n,s\n1,a\n# remark\n", "comment=#"),
        ("# top\nn,s\n1,a\n# one, two\n", "comment=#"),
        ("n,s\n1,a\n2\n", "short_rows=true"),
        (b"n,s\n1,a\n" + bytes(2), "binary"),
        (b"n,s\n" + b"1,a\n" * 20_000 + b"2,\0\n", "zero byte"),
        (b"\x01\x02a\n\x03\x04b\n", "binary"),
        (noise.randbytes(4096), "binary"),
        (b"".join(number.to_bytes(2, "little") for number in range(200)), "binary"),
        ("%PDF-1.4\n1 0 obj\n", "PDF"),
        ('[{"a": 1},\n{"a": 2}', "truncated"),
        ('[{"a": 1}\n{"a": 2}]', "line 2"),
        ('[{"a": 1}]\n[{"a": 2}]', "one array"),
        ('[\n{"a": 1},\n{"a":\nNaN}]', "line 4: JSON has no value NaN"),
        ('[["a", 1],\n["b", 2]]', "not a JSON object"),
        ("[]", "empty"),
    ]:
        assert cause in table.refusal(body).message, body
    assert "not a column" in table.refusal("n\n1\n", text="m").message
    assert not table.exists()


def test_the_next_file_may_have_more_decimal_places(query, table):
    for price in ["4.5", "4.25", "1234.1255"]:
        table.load(f"price\n{price}\n")
    assert table.rows() == [(Decimal(price),) for price in ["4.25", "4.5", "1234.1255"]]
    assert "CREATE OR REPLACE" in table.refusal("price\n0.12345\n").message
    query.sql(f"CREATE OR REPLACE TABLE {table.name} AS SELECT * REPLACE (CAST(price AS DECIMAL(38,9)) AS price) FROM {table.name}")
    table.load("price\n0.12345\n")
    assert table.rows()[:2] == [(Decimal("0.12345"),), (Decimal("4.25"),)]


def test_json_rows_may_be_an_array_or_indented(query, table):
    rows = [{"id": number, "text": '"},\\' * 200, "tags": [{"n": number}]} for number in range(1200)]
    bodies = [json.dumps(rows[:2]), json.dumps(rows, indent=2), "\n".join(json.dumps(row, indent=1) for row in rows[:3])]
    assert [table.load(body)["rows"] for body in bodies] == [2, 1200, 3]
    assert query.sql(f"SELECT sum(tags[1]['n']) FROM {table.name} WHERE text = $1", [rows[0]["text"]]) == [[sum(range(1200)) + 4]]
    assert table.refusal('[{"id": 1},\n\n {"id": "x"}]', format="json").position["line"] == 3


def test_the_rows_of_parquet_are_counted_in_its_row_groups(table):
    body = parquet(pa.table({"id": range(5)}))
    # In Thrift, the total is the number before the list of row groups.
    head, total, tail = body.rpartition(b"\x16\x0a\x19\x1c")
    assert total
    assert table.load(head + b"\x16\x00\x19\x1c" + tail)["rows"] == 5
    assert len(table.rows()) == 5


def test_parquet_types_that_a_table_lacks_are_loaded_without_loss(table):
    columns = [
        ("id", pa.array([1], pa.uint64()), 1),
        ("ID", pa.array([2**64 - 1], pa.uint64()), 2**64 - 1),
        ("", pa.nulls(1), None),
        ("_pos", pa.array([True]).dictionary_encode(), True),
        ("wait", pa.array([1500], pa.duration("ms")), Decimal("1.5")),
        ("huge", pa.array([Decimal(10**50)], pa.decimal256(60, 0)), str(10**50)),
        ("fine", pa.array([1], pa.timestamp("ns")), "1970-01-01T00:00:00.000000001"),
        ("coarse", pa.array([1000], pa.timestamp("ns")), datetime.datetime.fromisoformat("1970-01-01T00:00:00.000001")),
        ("nested", pa.array([{"a": [None], "A": 1}]), {"a": [None], "A_2": 1}),
    ]
    names, arrays, values = zip(*columns, strict=True)
    body = parquet(pa.table(list(arrays), names=list(names)))
    assert list(types(table.load(body)))[:4] == ["id", "ID_2", "column_3", "_pos_2"]
    table.load(body)
    assert table.rows() == [values] * 2


def wide_files(columns, rows):
    records = [{f"c{column}": column + row for column in range(columns)} for row in range(rows)]
    lines = [records[0].keys(), *(map(str, record.values()) for record in records)]
    return {
        "csv": "\n".join(map(",".join, lines)),
        "json": json.dumps(records),
        "nested json": json.dumps([{"all": record} for record in records]),
        "parquet": parquet(pa.Table.from_pylist(records), compression="zstd"),
    }


def test_a_wide_table_is_written_one_column_at_a_time(query, table):
    def row(number):
        inner = {f"n{column}": number * column for column in range(150)}
        return {"id": number, "inner": inner if number else None, "list": [{"s": "x"}] * number, **{f"s{it}": str(it) for it in range(150)}}

    rows = [row(number) for number in range(3)]
    table.load(json.dumps(rows))
    assert query.catalog.load_table(table.name).scan().to_arrow().to_pylist() == rows


def test_wide_parquet_is_read_in_bands_of_columns(query, namespace):
    source = pa.table({f"c{column}": range(column, column + 1500) for column in range(60)})
    with query.start({"query.query_memory_bytes": "16MiB"}) as small:
        table = Table(small, namespace)
        table.load(parquet(source, compression="zstd"))
    assert query.catalog.load_table(table.name).scan().to_arrow().to_pydict() == source.to_pydict()


@pytest.mark.parametrize("kind", ["csv", *(pytest.param(it, marks=pytest.mark.long) for it in ["json", "nested json", "parquet"])])
def test_thousands_of_columns_stay_within_memory(query, namespace, kind):
    def peak_mib(process):
        return int(re.search(r"VmHWM:\s*(\d+)", pathlib.Path(f"/proc/{process.pid}/status").read_text())[1]) >> 10

    with query.start({"query.query_memory_bytes": "128MiB"}) as fresh:
        Table(fresh, namespace).load("a\n1\n")
        before = peak_mib(fresh)
        assert Table(fresh, namespace).load(wide_files(4000, 5)[kind])["rows"] == 5
        assert peak_mib(fresh) - before < 200


def test_more_columns_than_the_memory_can_describe_are_refused(query, namespace):
    with query.start({"query.query_memory_bytes": "16MiB"}) as small:
        table = Table(small, namespace)
        assert "writing 1500 columns" in table.refusal(wide_files(1500, 1)["csv"]).message
    assert not table.exists()


@pytest.mark.parametrize("embedding", [[0.1, 0.9], [1, 9]])
def test_loaded_embeddings_are_searched_and_keep_their_digits(query, table, embedding):
    table.load(json.dumps([{"id": 1, "e": embedding}, {"id": 2, "e": embedding[::-1]}]))
    search = f"SELECT id, e FROM vector_search('{table.name}', 'e', [0, 1], 1)"
    assert query.sql(search) == [[1, embedding]]
    query.sql(f"CREATE INDEX ON {table.name} USING vamana (e)")
    assert query.sql(search) == [[1, embedding]]


@pytest.mark.usefixtures("needs_node")
def test_the_command_gives_advice_in_its_own_flags_and_reads_names_as_sql_does(query, namespace):
    def ingest(*arguments, text="n\n1\n", status=0):
        env = environment(query.node.endpoint, NILAS_SQL_ENDPOINT=query.url)
        done = nilas("ingest", *arguments, "-", input=text, env=env, status=status)
        return done.stdout + done.stderr

    name = f"{namespace}.coffee"
    assert "; --create creates" in ingest(name, status=5)
    assert "--header=false" in ingest("--create", name, text="1,2\n3,4\n", status=2)
    message = ingest("--create", name, text="n,s,t\n1,a header=1\n", status=2)
    assert '"a header=1"' in message and "pass --short-rows to" in message
    assert "option --date-format" in ingest("--create", "--short-rows", name.upper(), text="n,day\n1,01/02/2024\n2\n")
    ingest(name.title())
    assert query.sql(f"SELECT count(*) FROM {name.upper()}") == [[3]]


@pytest.mark.parametrize("code", ["01234", "+4912345", "12E3"])
def test_a_code_that_a_numeric_column_changes_gets_a_note(query, code):
    path = f"/v1/ingest/{query.namespace()}.t?create=true"
    assert query.request("POST", path, "id,zip\n1,12345\n").checked().json()["detected"]["notes"] == []
    [note] = query.request("POST", path, f"id,zip\n2,{code}\n").checked().json()["detected"]["notes"]
    assert code in note and "stored as a number" in note
