"""Uploads of CSV, JSON Lines and Parquet. A file loads exactly, or is refused with its cause and commits nothing."""

import datetime
import decimal
import gzip
import http.client
import json
import pathlib
import re
import secrets
import socket

import pyarrow as pa
import pytest

from lakehouse.client import until
from lakehouse.query import QueryFailed
from lakehouse.uploads import Table, parquet, types

CLEAN = 'id,name,amount,day,paid\n1,Åsa Öberg,1234.50,2024-01-02,true\n2,"Lee, ""Al""",-17.25,2024-03-25,false\n3,,,,\n'
COLUMNS = {"id": "bigint", "name": "varchar", "amount": "decimal(18,4)", "day": "date", "paid": "boolean"}
ROWS = [
    (1, "Åsa Öberg", decimal.Decimal("1234.50"), datetime.date(2024, 1, 2), True),
    (2, 'Lee, "Al"', decimal.Decimal("-17.25"), datetime.date(2024, 3, 25), False),
    (3, None, None, None, None),
]


def delimited(delimiter):
    return CLEAN.replace(",", delimiter).replace(f"Lee{delimiter}", "Lee,")


def dated(first, second):
    return CLEAN.replace("2024-01-02", first).replace("2024-03-25", second)


GERMAN = delimited(";").replace("1234.50", "1.234,50").replace("17.25", "17,25")
# Each file with part of what the response must say about it.
VARIANTS = {
    "byte order mark": (CLEAN.encode("utf-8-sig"), {"encoding": "utf-8", "delimiter": ",", "notes": []}),
    "Excel's Unicode text": (delimited("\t").encode("utf-16"), {"encoding": "utf-16le", "delimiter": "\t"}),
    "UTF-16 without a mark": (CLEAN.encode("utf-16-be"), {"encoding": "utf-16be"}),
    "German Excel": (GERMAN.replace("\n", "\r\n").encode("cp1252"), {"encoding": "windows-1252", "decimal": ","}),
    "CR, no last line break": (CLEAN.strip().replace("\n", "\r"), {}),
    "sep line": ("sep=|\r\n" + delimited("|"), {"delimiter": "|", "header_line": 2}),
    "empty rows": (CLEAN.replace("\n2", "\n\n  \n2") + ",,,,\n\n", {"empty_rows": 4}),
    "title": ("Sales, first quarter\n\n" + CLEAN, {"header_line": 3}),
    "padded title, empty column": (("Sales,,,,\n" + CLEAN).replace("\n", ",\n"), {"header_line": 2}),
    "header in capitals": (CLEAN.replace("id,name,amount", " ID ,Name , AMOUNT"), {}),
    "space after commas": (CLEAN.replace(",", ", ").replace("Lee, ", "Lee,"), {}),
    "space, but not before quotes": (CLEAN.replace(",", ", ").replace(' "Lee, ', '"Lee,'), {}),
    "thousands": (CLEAN.replace("1234.50", '"1,234.50"'), {"decimal": "."}),
    "day first": (dated("02.01.2024", "25.03.2024"), {}),
    "month first": (dated("1/2/2024", "3/25/2024"), {}),
    "month names": (dated("2 Jan 2024", '"March 25, 2024"'), {}),
    "two gzip members": (gzip.compress(CLEAN[:40].encode()) + gzip.compress(CLEAN[40:].encode()), {"compression": "gzip"}),
}


@pytest.fixture(scope="module")
def namespace(query):
    return query.namespace()


@pytest.fixture
def table(query, namespace):
    return Table(query, namespace)


@pytest.mark.parametrize("variant", VARIANTS)
def test_a_saved_file_gives_the_same_table_as_a_clean_one(table, variant):
    body, detected = VARIANTS[variant]
    result = table.load(body)
    assert (result["created"], result["rows"], types(result)) == (True, 3, COLUMNS)
    assert detected.items() <= result["detected"].items()
    assert table.rows() == ROWS


def test_appends_match_columns_by_name_and_happen_once_for_a_key(query):
    table = Table(query, f"n{secrets.token_hex(5)}")
    first = table.load(CLEAN, {"Idempotency-Key": "first"})
    again = table.load(CLEAN, {"Idempotency-Key": "first"})
    assert (again["replayed"], again["created"], again["snapshot_id"]) == (True, False, first["snapshot_id"])
    with pytest.raises(QueryFailed, match="409"):
        table.load(CLEAN, {"Idempotency-Key": "first"}, null="x")
    table.load('Export\nName ;AMOUNT;Id\n"two\r\nlines";1 000,5;004\n"";;5\n', create="false")
    table.load("6,007,1e2,1/2/24,0\n", header="false", date_format="%d/%m/%y")
    rows = query.catalog.load_table(table.name).scan().to_arrow().sort_by("id").to_pylist()
    assert [tuple(row.values()) for row in rows] == [
        *ROWS,
        (4, "two\r\nlines", decimal.Decimal("1000.5"), None, None),
        (5, "", None, None, None),
        (6, "007", 100, datetime.date(2024, 2, 1), False),
    ]


def test_values_that_a_type_would_change_stay_text_and_the_response_says_why(table):
    result = table.load(
        "zip,day,,big,big,ratio,at,zoned,price\n"
        "00100,01/02/2024,x,9007199254740993,12345678901234567890,1e-3,2024-01-02 3:04 PM,2024-01-02T03:00:00+02:00,$5\n"
        "90210,03/04/2024, y ,1,1,NaN,2024-01-03,2024-01-02T03:00:00.5Z,$6\n"
    )
    assert types(result) == {
        "zip": "varchar",
        "day": "varchar",
        "column_3": "varchar",
        "big": "bigint",
        "big_2": "decimal(38,0)",
        "ratio": "double",
        "at": "timestamp",
        "zoned": "timestamp with time zone",
        "price": "varchar",
    }
    notes = "\n".join(result["detected"]["notes"])
    assert '"00100" in line 2 has a leading zero' in notes
    assert '"01/02/2024" in line 2 is ambiguous' in notes
    assert '"$5" in line 2 has a unit' in notes
    first, second = table.rows()
    times = datetime.datetime.fromisoformat("2024-01-02T15:04"), datetime.datetime.fromisoformat("2024-01-02T01:00Z")
    assert first == ("00100", "01/02/2024", "x", 9007199254740993, 12345678901234567890, 0.001, *times, "$5")
    assert second[2] == " y "


def test_what_may_be_a_code_or_another_kind_of_date_is_not_guessed(table):
    result = table.load(
        "well,mass,org,mixed,german,price\n"
        "12E3,12E3,556 123 456,25.03.2024,2. Januar 2024,12 EUR\n"
        "7,1.5,912 345 678,01/02/2024,3. Mai 2024,13 EUR\n"
    )
    assert table.rows()[0] == ("12E3", 12000.0, 556123456, "25.03.2024", "2. Januar 2024", "12 EUR")
    causes = [
        '"12E3" in line 2 may be a code',
        '"556 123 456" in line 2 was read as a number',
        '"01/02/2024" in line 3 is ambiguous',
        '"2. Januar 2024" in line 2 may be a date',
        '"12 EUR" in line 2 has a unit',
    ]
    for cause, note in zip(causes, result["detected"]["notes"], strict=True):
        assert cause in note


@pytest.mark.parametrize(
    ("body", "rows", "causes"),
    [
        ("Ann,Oslo\nBob,Rome\n", 1, ["pass header=false"]),
        ("Ann,n/a\nBob,1\n", 1, ["pass header=false"]),
        ("Sales, north\nid,name\n1,Ann\n2,Bob\n", 3, ["pass header=2", "stays text"]),
        ("name,n\nAnn,1\nTotal sales,1\n,\nExported by Bob,\n", 3, ["line 3 starts with", "like a footer"]),
    ],
    ids=["only words", "missing value", "title of two fields", "totals and footer"],
)
def test_a_doubtful_header_or_row_gets_a_note(table, body, rows, causes):
    result = table.load(body)
    assert result["rows"] == rows
    for cause, note in zip(causes, result["detected"]["notes"], strict=True):
        assert cause in note


def test_the_last_line_of_a_long_file_decides_a_type(query, table):
    # Over 2 MiB, with line breaks in quotes wherever a block could end.
    text = "x\n" * 500
    body = "id,code,text\n" + "".join(f'{number},{number},"{text}"\n' for number in range(2200)) + "2200,A7,\n"
    result = table.load(body)
    assert types(result) == {"id": "bigint", "code": "varchar", "text": "varchar"}
    assert f'"A7" in line {body.count(chr(10))}' in result["detected"]["notes"][0]
    sql = f"SELECT count(*), sum(id), max(code), count(*) FILTER (WHERE text = $1) FROM {table.name}"
    assert query.sql(sql, [text]) == [[2201, sum(range(2201)), "A7", 2200]]


def test_options_settle_what_is_ambiguous(table):
    body = "Отчёт\nимя;n;day\nИван;1.234;01/02/2024\nNA;NA;NA\n".encode("cp1251")
    assert "option encoding" in table.refusal(body).message
    assert '"1.234" is ambiguous' in table.refusal(body, encoding="windows-1251", null="NA", header=2).message
    table.load(body, encoding="windows-1251", null="NA", decimal=",", date_format="%m/%d/%Y", header=2, delimiter=";")
    assert table.rows() == [("Иван", 1234, datetime.date(2024, 1, 2)), (None, None, None)]


def test_a_broken_or_ambiguous_file_creates_nothing(table):
    for body, options, cause in [
        (b"", {}, "empty"),
        (b"\xef\xbb\xbf\r\n \r\n", {}, "empty"),
        (gzip.compress(b""), {}, "empty"),
        ("a,b\n", {}, "no rows"),
        ('a,b\n1,"x\n2,y\n', {}, "line 2, field 2: the quote that opens this field is never closed"),
        ('a,b\n1,"x\n2,"y"\n', {}, "line 2, field 2: the quote that opens this field is not closed"),
        (CLEAN[:-3], {}, "line 4 has 3 fields"),
        ("a,b\n1,2\n3,4,5\n6,7\n", {}, "line 3 has 3 fields"),
        (gzip.compress(CLEAN.encode())[:-4], {}, "truncated"),
        (CLEAN.encode() + b"4,\xe9,,,\n", {}, "line 5 is not valid UTF-8"),
        (CLEAN.encode("utf-16")[:-1], {}, "not valid UTF-16LE"),
        ("1,Ann\n2,Bob\n", {}, "header=false"),
        ('a,b\nx,"1,234"\n', {}, "option decimal"),
        ("a;b\n1,5;2.5\n", {}, "option decimal"),
        (CLEAN + "Total,,1217.25,,\n", {}, "row of totals"),
        (CLEAN + "\ufeff" + CLEAN, {}, "line 5 repeats the header"),
        (b"PK\x03\x04sheet", {}, "Excel"),
        (CLEAN, {"delimeter": ";"}, "delimeter"),
        (CLEAN, {"date_format": "dd/MM/yyyy"}, "date_format"),
        ('{"a":1}\n{"a":', {}, "line 2"),
        ('{"a": -Infinity}', {}, "no value Infinity"),
        ('{"a":1}\n[{"a":1}]', {}, "not a JSON object"),
        ('// rows\n{"a":1}', {}, "not a JSON object"),
        ('{"a":1,"a":2}', {}, "twice"),
        ('{"a":1}', {"decimal": ","}, "does not apply"),
        (parquet(pa.table({"a": [1]}))[:-1], {}, "truncated"),
        (parquet(pa.table({"a": [1]})), {"format": "csv"}, "format=parquet"),
    ]:
        assert cause in table.refusal(body, **options).message, body
    with pytest.raises(QueryFailed, match=r"404.*create=true"):
        table.load(CLEAN, create="false")
    assert not table.exists()


def test_a_bad_row_is_named_and_commits_nothing(query, table):
    query.sql(f"CREATE TABLE {table.name} (id INT NOT NULL, amount DECIMAL(5,2), day DATE, note VARCHAR)")
    for body, line, column, words in [
        ('note,id\n"a\nb",1\nc,x\n', 4, 2, ['"id"', '"x" is not a number']),
        ("id\n2147483648\n", 2, 1, ['"2147483648"']),
        ("id,amount\n1,0.125\n", 2, 2, ['"amount"', '"0.125"', "decimal(5,2)"]),
        ("id,amount\n1,1000\n", 2, 2, ['"1000"']),
        ("id,note\n,x\n", 2, 1, ["requires"]),
        ("id,day\n1,01/02/2024\n", 2, 2, ["ambiguous", "date_format"]),
        ("id,day\n1,2024-01-02 10:00\n", 2, 2, ["time of day"]),
        ("id,colour\n1,red\n", 1, 2, ['"colour" is not in the table']),
        ('{"id":1}\n\n{"id":2,"amount":0.125}\n', 3, 2, ['"amount"', '"0.125"']),
    ]:
        error = table.refusal(body)
        assert error.position == {"line": line, "column": column}, error
        assert all(word in error.message for word in [f"line {line}", *words]), error
    assert "2147483648" in table.refusal(parquet(pa.table({"ID": [2**31]}))).message
    assert query.catalog.load_table(table.name).current_snapshot() is None


@pytest.mark.parametrize("framing", ["Content-Length: 100\r\n\r\n", "Transfer-Encoding: chunked\r\n\r\n8\r\n"])
def test_an_upload_that_ends_early_is_refused(query, table, framing):
    head = f"POST /v1/ingest/{table.name}?create=true HTTP/1.1\r\nHost: nilas\r\n"
    head += f"Authorization: {query.authorization()['Authorization']}\r\n{framing}"
    with socket.create_connection(("127.0.0.1", query.port), timeout=60) as connection:
        connection.sendall(f"{head}a,b\n1,2\n\r\n".encode())
        connection.shutdown(socket.SHUT_WR)
        response = http.client.HTTPResponse(connection)
        response.begin()
        assert (response.status, b"truncated" in response.read()) == (400, True)
    assert not table.exists()


def test_the_upload_limit_also_holds_after_decompression(query, namespace):
    large = b"a,b\n" + b"1,2\n" * 5000
    with query.start({"query.upload_bytes": "16KiB"}) as limited:
        table = Table(limited, namespace)
        for body in [large, iter([large]), gzip.compress(large), parquet(pa.table({"a": ["x" * 20_000]}), compression="zstd")]:
            error = table.refusal(body)
            assert (error.kind, "query.upload_bytes" in error.message) == ("limit_exceeded", True)
        assert table.load(gzip.compress(large[: 16 << 10]))["rows"] == 4095


def test_an_upload_counts_towards_the_limits_of_disk_and_memory(query, namespace):
    keys = {"query.upload_bytes": "8MiB", "query.spill_bytes": "4MiB", "query.query_memory_bytes": "2MiB"}
    with query.start(keys) as limited:
        table = Table(limited, namespace)
        for body, setting in [
            # Refused before it has filled the spill space.
            (gzip.compress(bytes(9 << 20)), "query.upload_bytes"),
            (gzip.compress(bytes(5 << 20)), "query.spill_bytes"),
            (b"a,b\n1,x\n2," + b"x" * (2 << 20), "query.query_memory_bytes"),
            (parquet(pa.table({"a": ["x" * (2 << 20)]})), "query.query_memory_bytes"),
        ]:
            error = table.refusal(body)
            assert (error.kind, setting in error.message) == ("limit_exceeded", True), error
            gauges = ["nilas_query_spill_bytes", "nilas_query_memory_bytes"]
            until("the upload is freed", lambda gauges=gauges: not any(map(limited.metrics().get, gauges)), 60)
        assert table.load(b"a,b\n" + (b"1," + b"x" * 1021 + b"\n") * 3072)["rows"] == 3072


def test_json_lines_keep_every_digit_and_their_nesting(table):
    lines = [
        '{"id": 9007199254740993, "exact": 1234567890123456.78, "ratio": 0.1, "code": "12", "mixed": 1}',
        '{"id": 1, "user": {"name": "\\u00c5sa", "tags": ["a", null]}, "day": "2024-01-02", "mixed": {"a": 1}}',
    ]
    result = table.load(gzip.compress("\r\n".join(lines).encode("utf-8-sig")))
    assert result["detected"]["format"] == "jsonl"
    table.load(json.dumps({"EXACT": "0.10", "id": 2, "user": {"tags": []}}), format="jsonl")
    assert table.rows() == [
        (1, None, None, None, '{"a": 1}', {"name": "Åsa", "tags": ["a", None]}, datetime.date(2024, 1, 2)),
        (2, decimal.Decimal("0.1"), None, None, None, {"name": None, "tags": []}, None),
        (9007199254740993, decimal.Decimal("1234567890123456.78"), 0.1, "12", "1", None, None),
    ]


def test_parquet_creates_a_table_that_text_can_append_to(table):
    far = datetime.datetime.fromisoformat("9999-12-31T00:00:00.000001")
    columns = {
        "id": pa.array([1], pa.int16()),
        "word": pa.array(["a"]).dictionary_encode(),
        "at": [far],
        "time": [datetime.time(1, 2)],
        "bytes": [b"\0\xff"],
        "pairs": pa.array([[("k", 1.5)]], pa.map_(pa.string(), pa.float32())),
    }
    table.load(gzip.compress(parquet(pa.table(columns), use_deprecated_int96_timestamps=True)))
    table.load('id,word,at,time,bytes,pairs\n2,a,9999-12-31 00:00:00.000001,1:02,00ff,"{""k"": 1.5}"\n')
    assert table.rows() == [(number, "a", far, datetime.time(1, 2), b"\0\xff", [("k", 1.5)]) for number in (1, 2)]


def test_int96_timestamps_are_not_cut_to_microseconds(table):
    def int96(**columns):
        return parquet(pa.table(columns), use_deprecated_int96_timestamps=True, store_schema=False)

    far = datetime.datetime.fromisoformat("9999-12-31T00:00:00")
    table.load(int96(far=[far], at=pa.array([[1_000_000_001]], pa.list_(pa.timestamp("ns")))))
    assert table.rows() == [(far, ["1970-01-01T00:00:01.000000001"])]
    assert "00:00:01.000000001" in table.refusal(int96(far=pa.array([1_000_000_001], pa.timestamp("ns")))).message


@pytest.mark.long
def test_a_large_csv_file_equals_what_duckdb_wrote(query, table, tmp_path):
    duckdb = query.duckdb()
    duckdb.execute("""CREATE TEMP TABLE source AS SELECT range AS id, (hash(range) % 1000000 / 100)::DECIMAL(18, 2) AS price,
        sin(range) AS wave, DATE '1960-01-01' + (range % 40000)::INT AS day,
        nullif(repeat('a, "é"' || chr(10), range % 4), '') AS note FROM range(200000)""")
    duckdb.execute(f"COPY source TO '{tmp_path / 'source.csv'}'")
    assert table.load((tmp_path / "source.csv").read_bytes())["rows"] == 200_000
    assert duckdb.execute(f"FROM source EXCEPT ALL FROM lake.{table.name}").fetchall() == []


@pytest.mark.long
def test_memory_does_not_grow_with_the_file(query, namespace):
    def peak_mib(process):
        return int(re.search(r"VmHWM:\s*(\d+)", pathlib.Path(f"/proc/{process.pid}/status").read_text())[1]) >> 10

    mebibyte = (b"1," + b"x" * 4093 + b"\n") * 256
    with query.start() as fresh:
        table = Table(fresh, namespace)
        # The first file fills every buffer, and the allocator's reserve for each thread.
        table.load(iter([b"id,text\n", *[mebibyte] * 128]))
        before = peak_mib(fresh)
        assert table.load(iter([b"id,text\n", *[mebibyte] * 768]))["rows"] == 768 * 256
        assert peak_mib(fresh) - before < 100


def test_json_keys_that_differ_only_in_case_keep_their_values_in_every_load(table):
    result = table.load('{"id": 1, "e": "trade", "E": 17, "w": {"the": 1, "The": 2}}\n{"ID": 2, "E": 18}')
    assert list(types(result)) == ["id", "e", "E__2", "w"] and "letter case" in str(result["detected"]["notes"])
    table.load('{"id": 3, "E": 19, "w": {"The": 3}}')
    assert table.rows() == [(1, "trade", 17, {"the": 1, "The__2": 2}), (2, None, 18, None), (3, None, 19, {"the": None, "The__2": 3})]
    assert 'letter case; add a column or field "ID__2"' in table.refusal('{"ID": 4, "id": 5}').message
