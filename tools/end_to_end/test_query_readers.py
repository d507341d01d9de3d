"""What followers and Flight SQL clients rely on while tables change, other processes work, or columns have odd names."""

import collections
import secrets

import pyarrow
import pyarrow.flight
import pytest
from adbc_driver_flightsql import dbapi
from pyiceberg.types import LongType, StringType

from lakehouse.query import CatalogRelay, is_commit
from lakehouse.query_definitions import ChangedTable
from lakehouse.vectors import VectorIndex, vectors_client
from test_query_flight import command, connect, field, log_in
from test_query_tables import History, failure, fetch, get, read, replay, scripted  # noqa: F401

CACHED = {}


def insert(process, table, key, *ids):
    with connect(process, **{"idempotency-key": key}) as connection, connection.cursor() as cursor:
        cursor.executemany(f"INSERT INTO {table} VALUES (?)", [(id,) for id in ids])


def ids(process, table):
    return [id for [id] in process.sql(f"SELECT id FROM {table} ORDER BY id", headers={"Cache-Control": "no-cache"})]


@pytest.fixture
def table(query):
    name = f"{query.namespace()}.t"
    query.sql(f"CREATE TABLE {name} (id BIGINT)")
    return name


def test_a_key_covers_all_rows_of_parameters_and_meets_no_other_key(query, table):
    for key, rows in [("job", (1, 2)), ("job", (1, 2)), ("job#1", (2,)), ("one", (5,))]:
        insert(query, table, key, *rows)
    for key, rows in [("job", (1, 2, 3)), ("job", (1,)), ("job", (1, 3)), ("one", (5, 6))]:
        with pytest.raises(dbapi.Error, match="different request"):
            insert(query, table, key, *rows)
    assert ids(query, table) == [1, 2, 2, 5]


def test_a_repeat_of_an_interrupted_update_adds_the_missing_rows(query, table):
    with CatalogRelay(query.seaweed) as relay, query.start(catalog_url=relay.url) as process:

        def refuse_second_commit(request, forward):
            is_second = is_commit(request) and any(is_commit(earlier) for earlier, _ in relay.seen)
            return (403, {}, b"{}") if is_second else forward()

        relay.intercept = refuse_second_commit
        with pytest.raises(dbapi.Error, match="row 2"):
            insert(process, table, "job", 1, 1, 2)
    insert(query, table, "job", 1, 1, 2)
    assert ids(query, table) == [1, 1, 2]


def test_rows_with_the_keys_of_an_earlier_release_are_not_added_again(query, table):
    # Such a release stored each row as a single row is still stored.
    insert(query, table, "job", 1)
    insert(query, table, "job#1", 2)
    insert(query, table, "job", 1, 2, 3)
    assert ids(query, table) == [1, 2, 3]


def test_a_ticket_delivers_the_announced_columns_or_fails(query, table):
    def ticket(process, columns):
        client, token = log_in(process)
        descriptor = command("CommandStatementQuery", field(1, f"SELECT {columns} FROM {table}"))
        return client.get_flight_info(descriptor, pyarrow.flight.FlightCallOptions(headers=[token])).endpoints[0].ticket

    def names(process, ticket):
        client, token = log_in(process)
        return client.do_get(ticket, pyarrow.flight.FlightCallOptions(headers=[token])).read_all().schema.names

    with query.start({"query.table_ttl": "1h"}) as other:
        old = ticket(other, "*")
        for added, columns, expected in [("a", "*", ["id", "a"]), ("b", "b", ["b"])]:
            query.sql(f"ALTER TABLE {table} ADD COLUMN {added} INT")
            assert names(other, ticket(query, columns)) == expected
    with pytest.raises(pyarrow.ArrowException, match="announced"):
        names(query, old)


def test_readers_start_again_when_another_process_has_deleted_their_cached_snapshot(query):
    name = f"{query.namespace()}.t"
    table = query.catalog.create_table(name, pyarrow.schema({"id": pyarrow.int64()}), properties={"history.expire.max-snapshot-age-ms": "0"})

    def outdate(reader):
        """Returns a cursor of the snapshot that the reader has cached."""
        query.sql(f"INSERT INTO {name} VALUES (0), (0)")
        query.sql(f"INSERT INTO {name} VALUES (1)")
        cursor = get(reader, name, "rows", limit=1)["next_cursor"]
        query.sql(f"OPTIMIZE TABLE {name}")
        assert query.sql(f"VACUUM {name}")[0][0] > 0
        return cursor

    with query.start({"query.table_ttl": "1h"}) as reader:
        assert failure(fetch, reader, name, "rows", CACHED, cursor=outdate(reader)).status == 410
        outdate(reader)
        assert len(fetch(reader, name, "rows", CACHED).json()["rows"]) == 6
        outdate(reader)
        assert sorted(reader.sql(f"SELECT id FROM {name}")) == [[0]] * 6 + [[1]] * 3
    assert table.refresh().scan().to_arrow().num_rows == 9


@pytest.mark.parametrize("change", ["drop_and_add", "swap", "nested"])
def test_delta_tells_a_follower_that_a_name_means_another_column(query, change):
    name = f"{query.namespace()}.t"
    query.sql(f"CREATE TABLE {name} AS SELECT 1 AS id, 'a' AS a, 'b' AS b, named_struct('x', 'x', 'y', 'y') AS s")
    first, table = get(query, name, "rows"), query.catalog.load_table(name)
    if change == "swap":
        for old, new in ["ac", "ba", "cb"]:
            table.update_schema().rename_column(old, new).commit()
    else:
        path = ("s", "x") if change == "nested" else "a"
        table.update_schema().delete_column(path).commit()
        table.update_schema().add_column(path, StringType()).commit()
    quiet = get(query, name, "delta", since=first["snapshot_id"])
    assert quiet["rows"] == [] and first["schema_id"] != quiet["schema_id"] == get(query, name, "snapshot")["schema_id"]
    query.sql(f"INSERT INTO {name} (id) VALUES (2)")
    gone = failure(get, query, name, "delta", since=first["snapshot_id"])
    assert gone.status == 410 and "replaced" in gone.message
    since = get(query, name, "rows")["snapshot_id"]
    query.sql(f"INSERT INTO {name} (id) VALUES (3)")
    assert [row[0] for row in read(query, name, "delta", since=since)] == [3]


@pytest.mark.parametrize("release", ["DROP COLUMN v", "RENAME COLUMN v TO w"])
def test_pages_never_give_the_values_of_imported_files_to_another_column(query, release):
    table = ChangedTable(query, "(id BIGINT)")
    name, since = table.name, table.insert("(0)")
    table.alter("ADD COLUMN v BIGINT")
    table.import_file({"id": [1, 2], "v": [10, 20]})
    first = get(query, name, "rows", limit=1)
    table.alter(release, "ADD COLUMN v BIGINT")
    for start in [None, since]:
        gone = failure(read, query, name, "delta", since=start)
        assert gone.status == 410 and "imported" in gone.message
    earlier = [(0, None), (1, 10), (2, 20)]
    assert sorted([*map(tuple, first["rows"]), *read(query, name, "rows", cursor=first["next_cursor"])]) == earlier
    assert sorted(replay(read(query, name, "delta", until=first["snapshot_id"]))) == earlier

    since = table.insert(f"(3, {'' if 'DROP' in release else 'NULL, '}30)")
    table.import_file({"id": [4], "v": [40]})
    table.alter("RENAME COLUMN v TO z")
    assert [(row[0], row[-3]) for row in read(query, name, "delta", since=since)] == [(4, 40)]


def test_delta_and_cursors_follow_overwrites_new_types_and_a_rollback(query):
    name = f"{query.namespace()}.t"
    schema = pyarrow.schema({"id": pyarrow.int32(), "old": pyarrow.string()})
    table = query.catalog.create_table(name, schema)
    for rows in [[1, 2], [3]]:
        table.append(pyarrow.table([rows, ["x"] * len(rows)], schema=schema))
    first = get(query, name, "rows", limit=1)
    table.delete("id = 3")
    table.update_schema().update_column("id", LongType()).rename_column("id", "key").delete_column("old").commit()
    table.overwrite(pyarrow.table({"key": [2, 1 << 40]}))
    latest = table.current_snapshot().snapshot_id
    changes = read(query, name, "delta", since=first["snapshot_id"], limit=1)
    assert replay(changes, [(1,), (2,), (3,)]) == collections.Counter([(2,), (1 << 40,)])
    table.manage_snapshots().rollback_to_snapshot(int(first["snapshot_id"])).commit()
    assert failure(get, query, name, "delta", since=latest).status == 410
    rest = read(query, name, "rows", cursor=first["next_cursor"])
    assert sorted([*map(tuple, first["rows"]), *rest]) == [(1, "x"), (2, "x"), (3, "x")]


def test_a_cursor_survives_the_renaming_of_its_table(scripted):  # noqa: F811
    history = History(scripted)
    history.commit([history.data(1, 2, 3)])
    cursor = get(history.process, history.name, "rows", limit=1)["next_cursor"]
    history.catalog.drop_table(*history.name.split("."))
    history.name += "_renamed"
    history.publish()
    assert read(history.process, history.name, "rows", cursor=cursor) == [(2, "x"), (3, "x")]


def test_pages_return_columns_of_any_name(query):
    name, names = f"{query.namespace()}.t", ["_file", "_pos", "__pos", "_change_type", "id", "ID", "a.b", "a,b", 'q"', " x"]
    rows = [tuple(range(at, at + len(names))) for at in (30, 20, 10)]
    data = pyarrow.table(list(map(list, zip(*rows))), names=names)
    table = query.catalog.create_table(name, data.schema)
    table.append(data)
    assert read(query, name, "rows", limit=1) == rows
    assert read(query, name, "rows", limit=1, columns='"a,b",_pos, "q""",ID', filter="_pos >= 20") == [(37, 31, 38, 35), (27, 21, 28, 25)]
    assert [row[:-2] for row in read(query, name, "delta", limit=2)] == rows
    assert [each["name"] for each in get(query, name, "delta")["columns"]] == [*names, "__change_type", "_commit_snapshot_id"]
    with connect(query) as connection:
        assert connection.adbc_get_table_schema("t", db_schema_filter=name.split(".")[0]).names == names


@pytest.mark.long
def test_pages_are_charged_only_for_their_own_rows(query):
    name, texts = f"{query.namespace()}.t", [f"{at:05}" * 400 for at in range(1500)] + ["x" * (5 << 20)]
    data = pyarrow.table({"text": texts, "list": [[text] for text in texts]})
    query.catalog.create_table(name, data.schema).append(data)
    with query.start({"query.query_memory_bytes": "4MiB"}) as process:
        for route in ["rows", "delta"]:
            assert len(get(process, name, route, limit=1)["rows"]) == 1
            assert [row[0] for row in read(process, name, route)] == texts

        index = VectorIndex.create(vectors_client(query), 2)
        index.put({str(at): ([at, 1], {"text": secrets.token_hex(1000)}) for at in range(500)})
        with query.start({"query.query_memory_bytes": "1MiB"}) as smaller:
            pages = vectors_client(smaller).get_paginator("list_vectors").paginate(**index.address, returnMetadata=True)
            assert sorted(int(each["key"]) for page in pages for each in page["vectors"]) == list(range(500))


@pytest.mark.parametrize("fault", [(500, b"{}"), (200, b'{"metadata": {"location": "s3://b/t", "format-version": 9}}')])
def test_one_unreadable_table_fails_no_listing(query, fault):
    index = VectorIndex.create(vectors_client(query), 2)
    namespace = index.table.split(".")[0]
    query.sql(f"CREATE TABLE {namespace}.broken (id BIGINT)")
    with CatalogRelay(query.seaweed) as relay, query.start(catalog_url=relay.url) as process, connect(process) as connection:
        relay.intercept = lambda request, forward: (fault[0], {}, fault[1]) if request.path.endswith("/broken") else forward()
        listed = vectors_client(process).list_indexes(vectorBucketName=index.bucket)["indexes"]
        assert [each["indexName"] for each in listed] == [index.name]
        [catalog] = connection.adbc_get_objects(db_schema_filter=namespace).read_all().to_pylist()
        tables = catalog["catalog_db_schemas"][0]["db_schema_tables"]
        assert [len(each["table_columns"]) for each in sorted(tables, key=lambda each: each["table_name"])] == [0, 3]


@pytest.mark.parametrize("version", [2, 3])
def test_delta_replays_truncation_overwrites_and_repeated_deletes(query, version):
    name = f"{query.namespace()}.t"
    query.sql(f"CREATE TABLE {name} (id BIGINT) TBLPROPERTIES ('format-version' = '{version}')")
    copy, since = collections.Counter(), None
    for statement in [
        "INSERT INTO {} SELECT value FROM range(5)",
        "DELETE FROM {} WHERE id = 1",
        "UPDATE {} SET id = 9 WHERE id = 2",
        "DELETE FROM {} WHERE id = 9",
        "INSERT OVERWRITE {} VALUES (3), (7)",
        "TRUNCATE TABLE {}",
    ]:
        query.sql(statement.format(name))
        copy = replay(read(query, name, "delta", since=since, limit=2), copy.elements())
        since = get(query, name, "snapshot")["snapshot_id"]
        assert copy == collections.Counter(read(query, name, "rows")), statement
