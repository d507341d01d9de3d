"""Flight SQL through the ADBC driver with its default settings, and through PyArrow for single calls."""

import datetime
import decimal
import json
import urllib.parse
import urllib.request

import pyarrow
import pyarrow.flight
import pytest
from adbc_driver_flightsql import dbapi

from lakehouse.client import until
from lakehouse.query_tables import TableCatalog

HEADER = "adbc.flight.sql.rpc.call_header."
READER = {"access_key": "FLIGHTREADER", "secret_key": "secret-of-the-flight-reader", "mode": "read_only"}
STRANGER = {"access_key": "FLIGHTSTRANGER", "secret_key": "secret-of-the-flight-stranger", "buckets": ["elsewhere"]}


def connect(process, client=None, **headers):
    client = client or {"access_key": process.access_key, "secret_key": process.secret_key}
    options = {"username": client["access_key"], "password": client["secret_key"]}
    options |= {HEADER + name: value for name, value in headers.items()}
    return dbapi.connect(f"grpc://127.0.0.1:{process.port}", db_kwargs=options, autocommit=True)


def run(connection, text, parameters=None):
    with connection.cursor() as cursor:
        cursor.execute(text, parameters)
        return cursor.fetchall()


def ingest(connection, table, rows, **options):
    with connection.cursor() as cursor:
        return cursor.adbc_ingest(table, rows, **options)


def field(number, value):
    """A length-delimited Protocol Buffers field of under 128 bytes."""
    value = value.encode() if isinstance(value, str) else value
    assert len(value) < 128
    return bytes([number << 3 | 2, len(value)]) + value


def command(name, *fields):
    packed = field(1, f"type.googleapis.com/arrow.flight.protocol.sql.{name}") + field(2, b"".join(fields))
    return pyarrow.flight.FlightDescriptor.for_command(packed)


def log_in(process):
    client = pyarrow.flight.connect(f"grpc://127.0.0.1:{process.port}")
    return client, client.authenticate_basic_token(process.access_key, process.secret_key)


@pytest.fixture(scope="module")
def limited(query):
    """A second process, with a small upload limit and two further keys."""
    with query.start({"query.upload_bytes": 1 << 20}, clients=[READER, STRANGER]) as process:
        yield process


def test_ingested_rows_come_back_in_plain_types_and_equal_those_over_http(query):
    namespace = query.namespace()
    moment = datetime.datetime(2024, 2, 29, 1, 2, 3, 4, tzinfo=datetime.UTC)
    rows = pyarrow.table({
        "id": [1, 2],
        "name": ["a name of over twelve bytes, ü", None],
        "price": pyarrow.array([decimal.Decimal("12345678901234567.89"), None], pyarrow.decimal128(19, 2)),
        "day": [moment.date(), None],
        "at": [moment, None],
        "bytes": [b"\0\xff", None],
        "tags": [["x", None], None],
        "place": [{"city": "Oulu"}, None],
        "counts": pyarrow.array([[("k", 1)], None], pyarrow.map_(pyarrow.string(), pyarrow.int64())),
    })
    with connect(query, schema=namespace) as connection, connection.cursor() as cursor:
        assert ingest(connection, "t", rows) == 2
        cursor.execute("SELECT * FROM t ORDER BY id")
        assert cursor.fetch_arrow_table().equals(rows)
        assert cursor.adbc_execute_schema("SELECT * FROM t") == rows.schema
        for text in [
            "SELECT * FROM t WHERE false",
            "SELECT id, upper(name), count(*), avg(price), sum(id), array_agg(name) FROM t GROUP BY 1, 2 ORDER BY 1",
            "SELECT id AS n FROM t UNION ALL SELECT 2.5 ORDER BY n",
            "SELECT NULL, coalesce(name, 'none'), price / 3, named_struct('n', name), [name] FROM t ORDER BY id",
            "SELECT arrow_cast(name, 'Dictionary(Int32, Utf8)') FROM t ORDER BY id",
            "DESCRIBE t",
            "SHOW TABLES",
        ]:
            accept = {"Accept": "application/vnd.apache.arrow.stream"}
            response = query.request("POST", "/v1/query", {"sql": text, "schema": namespace}, accept).checked()
            cursor.execute(text)
            table = cursor.fetch_arrow_table()
            assert table.to_pylist() == pyarrow.ipc.open_stream(response.body).read_all().to_pylist(), text
            assert "view" not in str(table.schema.types) and "dictionary" not in str(table.schema.types)
        assert run(connection, "EXPLAIN SELECT id FROM t")


def test_prepared_statements_bind_values_and_write(query):
    with connect(query, schema=query.namespace()) as connection, connection.cursor() as cursor:
        cursor.execute("CREATE TABLE t (id BIGINT NOT NULL, name VARCHAR)")
        cursor.executemany("INSERT INTO t VALUES (?, ?)", [(1, "'); DROP TABLE t; --"), (2, None)])
        assert cursor.rowcount == 2
        # Nothing fetches the result of this write.
        cursor.execute("INSERT INTO t VALUES ($1, $2)", (3, "c"))
        for number, name in [(1, "'); DROP TABLE t; --"), (3, "c")]:
            cursor.execute("SELECT name, $2 AS echo FROM t WHERE id = $1", (number, 1.5))
            assert cursor.fetchall() == [(name, 1.5)]
        noon = pyarrow.record_batch({"at": pyarrow.array([datetime.time(12)], pyarrow.time32("ms"))})
        assert run(connection, "SELECT at = $1 FROM (SELECT TIME '12:00:00' AS at)", noon) == [(True,)]
        assert cursor.adbc_prepare("SELECT name FROM t WHERE id = $1").types == [pyarrow.int64()]
        with pytest.raises(dbapi.Error, match="row 2 of the parameters failed, and the rows before it are committed"):
            cursor.executemany("INSERT INTO t VALUES (?, 'd')", [(4,), (None,), (5,)])
        with pytest.raises(dbapi.Error, match="bulk ingest"):
            cursor.executemany("INSERT INTO t VALUES (?, 'e')", [(n,) for n in range(1001)])
        with pytest.raises(dbapi.Error, match="one row of parameters"):
            cursor.execute("SELECT $1", pyarrow.record_batch({"n": [1, 2]}))
        cursor.executescript("DELETE FROM t WHERE id = 2")
        assert run(connection, "SELECT id FROM t ORDER BY id") == [(1,), (3,), (4,)]


def test_tokens_and_tickets_work_in_another_process_and_a_write_runs_once(query):
    table = f"{query.namespace()}.t"
    query.sql(f"CREATE TABLE {table} (id BIGINT)")
    client, token = log_in(query)
    assert query.secret_key.encode() not in token[1]
    options = pyarrow.flight.FlightCallOptions(headers=[token])
    write = command("CommandStatementQuery", field(1, f"INSERT INTO {table} VALUES (7)"))
    read = command("CommandStatementQuery", field(1, f"SELECT * FROM {table}"))
    assert client.get_schema(read, options).schema == pyarrow.schema({"id": pyarrow.int64()})
    written, rows = (client.get_flight_info(each, options).endpoints[0].ticket for each in (write, read))
    with query.start() as other, pyarrow.flight.connect(f"grpc://127.0.0.1:{other.port}") as elsewhere:
        for each in (client, elsewhere):
            assert each.do_get(written, options).read_all()["rows"].to_pylist() == [1]
            assert each.do_get(rows, options).read_all().to_pylist() == [{"id": 7}]

    for wrong in [[], [(token[0], token[1][:-2])], [(token[0], b"Bearer nilas-flight.")], [(token[0], b"Bearer unknown")]]:
        with pytest.raises(pyarrow.flight.FlightUnauthenticatedError):
            client.do_get(written, pyarrow.flight.FlightCallOptions(headers=wrong)).read_all()
    with pytest.raises(pyarrow.ArrowInvalid, match="not valid"):
        client.do_get(pyarrow.flight.Ticket(b"\xff\xff"), options).read_all()


def test_a_catalogs_bearer_token_is_accepted(query):
    form = {"grant_type": "client_credentials", "client_id": query.seaweed.endpoint.access_key}
    body = urllib.parse.urlencode({**form, "client_secret": query.seaweed.endpoint.secret_key}).encode()
    with urllib.request.urlopen(f"{query.seaweed.catalog_url}/v1/oauth/tokens", body) as response:
        options = {"adbc.flight.sql.authorization_header": f"Bearer {json.load(response)['access_token']}"}
    with dbapi.connect(f"grpc://127.0.0.1:{query.port}", db_kwargs=options, autocommit=True) as connection:
        assert run(connection, "SELECT 1") == [(1,)]


def test_a_call_verifies_its_bearer_token_once(query, origin):
    options = pyarrow.flight.FlightCallOptions(headers=[(b"authorization", b"Bearer alice")])
    statement = command("CommandStatementQuery", field(1, "SELECT 1"))
    with (
        TableCatalog(origin) as catalog,
        query.start(catalogs=[catalog.item()]) as process,
        pyarrow.flight.connect(f"grpc://127.0.0.1:{process.port}") as client,
    ):
        client.get_flight_info(statement, options)
        assert [each.bearer for each in catalog.asked("*/namespaces")].count("alice") == 1
        catalog.tokens.remove("alice")
        with pytest.raises(pyarrow.flight.FlightUnauthenticatedError):
            client.get_flight_info(statement, options)


def test_cancelling_a_call_ends_its_query(query):
    client, token = log_in(query)
    options = pyarrow.flight.FlightCallOptions(headers=[token])
    text = "SELECT value AS endless FROM range(1000000000000)"

    def listed():
        return [each for each in query.request("GET", "/v1/queries").json()["queries"] if each["sql"] == text]

    ticket = client.get_flight_info(command("CommandStatementQuery", field(1, text)), options).endpoints[0].ticket
    reader = client.do_get(ticket, options)
    assert reader.read_chunk().data.num_rows
    [running] = listed()
    assert running["rows"] > 0
    reader.cancel()
    until("the query has ended", lambda: not listed(), 60)


def test_messages_stay_under_4_mib_when_the_large_rows_lie_together(query):
    client, token = log_in(query)
    text = "SELECT repeat('x', CASE WHEN value < 9 THEN 1000000 ELSE 1 END) AS s FROM range(1000)"
    options = pyarrow.flight.FlightCallOptions(headers=[token])
    ticket = client.get_flight_info(command("CommandStatementQuery", field(1, text)), options).endpoints[0].ticket
    limit = [("grpc.max_receive_message_length", 4 << 20)]
    with pyarrow.flight.connect(f"grpc://127.0.0.1:{query.port}", generic_options=limit) as strict:
        batches = [chunk.data for chunk in strict.do_get(ticket, options)]
    assert max(batch.nbytes for batch in batches) < 4 << 20
    assert [len(each) for batch in batches for each in batch["s"].to_pylist()] == [1000000] * 9 + [1] * 991


def test_listings_and_writes_follow_the_callers_key(limited):
    namespace = limited.namespace()
    for name in ("orders", "parts"):
        limited.sql(f"CREATE TABLE {namespace}.{name} (id BIGINT NOT NULL, name VARCHAR)")

    def tables(connection, **filters):
        [catalog] = connection.adbc_get_objects(db_schema_filter=namespace, **filters).read_all().to_pylist()
        [schema] = catalog["catalog_db_schemas"]
        assert (catalog["catalog_name"], schema["db_schema_name"]) == ("lake", namespace)
        return {each["table_name"]: [it["column_name"] for it in each["table_columns"]] for each in schema["db_schema_tables"]}

    with connect(limited, READER, schema=namespace) as reader, connect(limited, STRANGER, schema=namespace) as stranger:
        assert tables(reader) == {"orders": ["id", "name"], "parts": ["id", "name"]}
        assert list(tables(reader, table_name_filter="o%")) == ["orders"]
        seen = stranger.adbc_get_objects(db_schema_filter=namespace).read_all().to_pylist()
        assert [schema for catalog in seen for schema in catalog["catalog_db_schemas"]] == []
        columns = reader.adbc_get_table_schema("parts", db_schema_filter=namespace)
        assert columns == pyarrow.schema([pyarrow.field("id", pyarrow.int64(), False), ("name", pyarrow.string())])
        assert reader.adbc_get_table_types() == ["TABLE", "VIEW"]
        assert reader.adbc_get_info()["vendor_name"] == "Nilas"
        for refused in [
            lambda: run(stranger, "SELECT * FROM orders"),
            lambda: run(reader, "INSERT INTO orders VALUES (1, 'a')"),
            lambda: ingest(reader, "orders", pyarrow.table({"id": [1]}), mode="append"),
        ]:
            with pytest.raises(dbapi.Error, match="UNAUTHORIZED"):
                refused()
        with pytest.raises(dbapi.Error, match=r"(?s)INVALID_ARGUMENT.*line 2, column 3"):
            run(reader, "SELECT\n  nope FROM orders")
        with pytest.raises(dbapi.Error, match="NOT_FOUND"):
            run(reader, "SELECT * FROM missing")
        with pytest.raises((dbapi.Error, pyarrow.ArrowException, OSError), match="(?i)divide by zero"):
            run(reader, "SELECT 1 % (9000 - value) FROM range(10000)")
    with pytest.raises(dbapi.Error, match="UNAUTHENTICATED"):
        connect(limited, {**READER, "secret_key": "wrong"})


def test_ingest_commits_all_rows_or_none(limited):
    namespace, rows = limited.namespace(), pyarrow.table({"id": [1, 2], "name": pyarrow.array(["a", "a"]).dictionary_encode()})
    with connect(limited) as connection, connect(limited, **{"idempotency-key": "k"}) as keyed:
        for _ in range(2):
            assert ingest(keyed, "t", rows, db_schema_name=namespace) == 2
        assert ingest(connection, f"{namespace}.t", pyarrow.table({"id": pyarrow.array([3], "int8")}), mode="create_append") == 1
        assert ingest(connection, f"{namespace}.empty", rows.to_batches()[0].slice(0, 0), mode="create_append") == 0
        for table, data, mode, message in [
            ("t", rows, "create", "already exists"),
            ("t", rows, "replace", "replace"),
            ("missing", rows, "append", "NOT_FOUND"),
            ("t", pyarrow.table({"id": ["4", "five"]}), "append", "five"),
            ("t", pyarrow.table({"other": [1]}), "append", "other"),
            ("t", pyarrow.table({"id": range(140_000)}), "append", "query.upload_bytes"),
        ]:
            with pytest.raises(dbapi.Error, match=message):
                ingest(connection, table, data, mode=mode, db_schema_name=namespace)
        with pytest.raises(dbapi.Error, match="(?i)key"):
            ingest(keyed, f"{namespace}.t", rows.slice(1), mode="append")

        def failing():
            yield from rows.to_batches()
            raise OSError("the source is gone")

        with pytest.raises(dbapi.Error, match="the source is gone"):
            ingest(connection, f"{namespace}.t", pyarrow.RecordBatchReader.from_batches(rows.schema, failing()), mode="append")

    client, token = log_in(limited)
    append = command("CommandStatementIngest", field(1, b"\x08\x02\x10\x02"), field(2, "t"), field(3, namespace))
    # The client cancels the call at its deadline, before it has ended the upload.
    with pytest.raises(pyarrow.flight.FlightTimedOutError):
        writer, results = client.do_put(append, rows.schema, pyarrow.flight.FlightCallOptions(headers=[token], timeout=0.5))
        writer.write_table(rows)
        results.read()
        writer.close()
    until("the upload has ended", lambda: not limited.request("GET", "/v1/queries").json()["queries"], 60)
    assert limited.sql(f"SELECT * FROM {namespace}.t ORDER BY id") == [[1, "a"], [2, "a"], [3, None]]
    assert limited.sql(f"SELECT count(*) FROM {namespace}.empty") == [[0]]
