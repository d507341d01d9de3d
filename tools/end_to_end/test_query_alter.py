"""`ALTER TABLE` for columns, properties, partitioning and names. PyIceberg and DuckDB read each result as Nilas does."""

import contextlib
import datetime
import decimal
import http.client
import json

import pyarrow
import pytest
from pyiceberg.transforms import IdentityTransform

from lakehouse import raw_commits
from lakehouse.admin_token import as_owner
from lakehouse.client import until
from lakehouse.platform import HAS_BUILT_IN_CATALOG
from lakehouse.query import CatalogRelay, catalog_item, is_commit
from lakehouse.query_definitions import ChangedTable, refusal, rows_everywhere
from lakehouse.seaweed import OBJECT_BUCKET

VERSIONS = [2, pytest.param(3, marks=pytest.mark.long)]
QUICK_RETRIES = "'commit.retry.min-wait-ms' = 1, 'commit.retry.max-wait-ms' = 20"


def failure(status):
    error = {"error": {"message": "injected", "type": "InjectedException", "code": status}}
    return status, {"content-type": "application/json"}, json.dumps(error).encode()


@pytest.mark.parametrize("version", [2, 3])
def test_columns_and_members_are_added_renamed_widened_and_dropped(query, version):
    columns = "(id INT NOT NULL, price DECIMAL(5, 2), note TEXT, place STRUCT<x REAL, y INT>, parts ARRAY<STRUCT<n INT>>)"
    values = "(1, 1.25, 'old', {'x': 0.5, 'y': 2}, [{'n': 3}])"
    table = ChangedTable(query, f"{columns} WITH ('format-version' = {version})", values)
    table.alter(
        "ALTER COLUMN id TYPE BIGINT",
        "ALTER id DROP NOT NULL",
        "ALTER COLUMN price SET DATA TYPE DECIMAL(20, 2)",
        "ALTER COLUMN place.x TYPE DOUBLE",
        "ALTER COLUMN parts SET DATA TYPE ARRAY(ROW(n BIGINT))",
        'RENAME COLUMN PRICE TO "Net price"',
        "RENAME parts.element.n TO count",
        "DROP COLUMNS (note, place.y)",
        "ADD COLUMNS (note STRING COMMENT 'new' AFTER id, place.y TEXT FIRST)",
        "DROP COLUMN IF EXISTS absent",
        "RENAME COLUMN IF EXISTS absent TO other",
    )
    table.insert("(5000000000, 'new', 123456.75, {'y': 'b', 'x': 1e300}, [{'count': 5000000000}])")
    old = (1, None, decimal.Decimal("1.25"), {"y": None, "x": 0.5}, [{"count": 3}])
    new = (5000000000, "new", decimal.Decimal("123456.75"), {"y": "b", "x": 1e300}, [{"count": 5000000000}])
    assert table.rows() == [old, new]
    assert table.rows("id = 1") == [old]
    schema = table.load().schema()
    assert (schema.find_field("note").doc, schema.find_field("id").required) == ("new", False)


def test_a_change_of_columns_that_would_break_the_table_is_refused(query):
    columns = "(id BIGINT NOT NULL, day DATE, n INT, s STRUCT<a INT>, m MAP<INT, INT>, v REAL[], rank INT, gone INT)"
    table = ChangedTable(query, f"{columns} PARTITIONED BY (month(day))")
    with table.load().update_schema() as update:
        update.set_identifier_fields("id")
    with table.load().update_sort_order() as update:
        update.asc("rank", IdentityTransform())
    query.sql(f"INSERT INTO {table} (id, v) VALUES (1, [1, 2])")
    query.sql(f"CREATE INDEX ON {table} USING vamana (v)")
    for action, status, part in [
        ("DROP COLUMN id", 400, "identifier"),
        ("ALTER COLUMN id DROP NOT NULL", 400, "identifier"),
        ("DROP COLUMN day", 400, "DROP PARTITION FIELD"),
        ("DROP COLUMNS gone, rank", 400, "sort order"),
        ("DROP COLUMN v", 400, "DROP INDEX"),
        ("ALTER COLUMN v.element TYPE DOUBLE", 400, "DROP INDEX"),
        ("DROP COLUMN s.a", 400, "at least one"),
        ("DROP COLUMN m.value", 400, "list or map"),
        ("DROP COLUMN s.b", 400, "no member b"),
        ("ALTER COLUMN m.key TYPE BIGINT", 400, "key of a map"),
        ("ALTER COLUMN m TYPE MAP<BIGINT, INT>", 400, "cannot be changed"),
        ("ALTER COLUMN id TYPE INT", 400, "cannot be changed"),
        ("ALTER COLUMN n TYPE DOUBLE", 400, "cannot be changed"),
        ("ALTER COLUMN day TYPE TIMESTAMP", 400, "cannot be changed"),
        ("ALTER COLUMN n SET NOT NULL", 400, "supports only"),
        ("RENAME COLUMN n TO ID", 409, "exists"),
        ("RENAME COLUMN n TO _pos", 400, "reserved"),
        ("RENAME COLUMN n TO day_month", 400, "partition field"),
        ('ADD COLUMN "s.a" INT', 400, "not valid"),
        ("ADD COLUMN n.x INT", 400, "not a struct"),
        ("ADD COLUMN x INT NOT NULL", 400, "NOT NULL"),
        ("ADD COLUMN x TIMESTAMP_NS", 400, "format-version"),
        ("ADD COLUMN x INT" + "[]" * 40, 400, "nested"),
        ("ADD COLUMN x " + "ARRAY<" * 40 + "INT" + ">" * 40, 400, "nested"),
        ("WRITE ORDERED BY id", 400, "not supported"),
    ]:
        table.refuses(action, status, part)


def test_a_column_stays_while_files_are_partitioned_or_deleted_by_it(query):
    table = ChangedTable(query, "(id BIGINT, kind TEXT, key BIGINT) PARTITIONED BY (kind)", "(1, 'a', 1), (2, 'b', 2)")
    table.alter("DROP PARTITION FIELD kind")
    raw_commits.commit(table.load(), raw_commits.equality_deletes(table.load(), ["key"], [{"key": 2}]))
    for column in ("kind", "key"):
        table.refuses(f"DROP COLUMN {column}", 400, "INSERT OVERWRITE")
    partitioned = table.load().snapshots()[0].snapshot_id
    query.sql(f"INSERT OVERWRITE {table} SELECT * FROM {table}")
    table.alter("DROP COLUMNS kind, key")
    assert table.rows() == [(1,)]
    assert query.sql(f"SELECT id FROM {table} VERSION AS OF {partitioned} WHERE kind = 'b'") == [[2]]
    table.refuses(f"ROLLBACK TO VERSION {partitioned}", 400, "CREATE OR REPLACE")
    table.refuses("ADD COLUMN kind TEXT", 400, "partition field")


def test_time_travel_never_loses_a_renamed_column_after_the_table_returns_to_its_schema(query):
    table = ChangedTable(query, "(id BIGINT, v BIGINT)")
    table.import_file({"id": [1], "v": [10]})
    table.alter("RENAME COLUMN v TO w")
    query.sql(f"INSERT INTO {table} VALUES (2, 20)")
    table.alter("CREATE TAG renamed", "ADD COLUMN v BIGINT", "DROP COLUMN v")
    assert table.rows() == [(1, 10), (2, 20)]
    # Whether the schema's ID is used again, and so whether the snapshot is refused, is the catalog's choice.
    sql = f"SELECT w FROM {table} VERSION AS OF 'renamed' ORDER BY id"
    result = query.request("POST", "/v1/query", {"sql": sql}).json()
    assert result.get("rows") == [[10], [20]] or "read a later snapshot" in result["message"]


def test_imported_files_are_read_by_the_names_that_columns_have_and_had(query):
    table = ChangedTable(query, "(id BIGINT, s STRUCT<a BIGINT>)")
    # A mapping that SeaweedFS did not generate, and so does not maintain.
    mapping = [
        {"field-id": 1, "names": ["id", "key"]},
        {"field-id": 2, "names": ["s"], "fields": [{"field-id": 3, "names": ["a"]}]},
    ]
    table.load().transaction().set_properties({"schema.name-mapping.default": json.dumps(mapping)}).commit_transaction()
    table.import_file({"id": [1], "s": [{"a": 10}]})
    table.alter("ADD COLUMNS price BIGINT, s.b BIGINT", "RENAME COLUMN s.a TO c")
    table.import_file({"id": [2], "s": [{"c": 20, "b": 21}], "price": [22]})
    assert table.rows() == [(1, {"c": 10, "b": None}, None), (2, {"c": 20, "b": 21}, 22)]
    assert len(table.load().snapshots()) == 2
    table.refuses("UNSET TBLPROPERTIES ('schema.name-mapping.default')", 400, "without field IDs")

    table.alter("CREATE TAG imported", "DROP COLUMN price", "ADD COLUMN price BIGINT", "ADD COLUMN s.a BIGINT")
    table.import_file({"id": [3], "s": [{"c": 30, "b": 31, "a": 32}], "price": [33]})
    assert table.rows() == [
        (1, {"c": 10, "b": None, "a": None}, None),
        (2, {"c": 20, "b": 21, "a": None}, None),
        (3, {"c": 30, "b": 31, "a": 32}, 33),
    ]
    earlier = query.sql(f"SELECT id, s.c, price FROM {table} VERSION AS OF 'imported' ORDER BY id")
    assert earlier == [[1, 10, None], [2, 20, 22]]
    table.refuses("ROLLBACK TO TAG imported", 400, "CREATE OR REPLACE")


def test_properties_are_checked_follow_their_columns_and_upgrade_the_table(query):
    metrics = "write.metadata.metrics.column"
    table = ChangedTable(query, "(id INT, s STRUCT<a INT>, gone INT)", "(1, {'a': 2}, 3)")
    table.alter(
        f"SET TBLPROPERTIES ('{metrics}.s.a' = 'none', '{metrics}.gone' = 'full', 'a' = 'it''s', 'b' = 1, 'c' = true)",
        "SET PROPERTIES \"b\" = DEFAULT, format_version = 3, partitioning = ARRAY['bucket(id, 4)']",
        "UNSET TBLPROPERTIES IF EXISTS ('c', 'absent')",
        "RENAME COLUMN s TO t",
        "DROP COLUMN gone",
    )
    stored = {key: value for key, value in table.load().properties.items() if not key.startswith(("nilas.", "schema.", "format"))}
    by_catalog = {"write.metadata.delete-after-commit.enabled": "true"} if HAS_BUILT_IN_CATALOG else {}
    assert (stored, table.load().format_version) == (by_catalog | {f"{metrics}.t.a": "none", "a": "it's"}, 3)
    assert table.spec() == [(1000, "id_bucket_4", "bucket[4]")]
    assert table.rows() == [(1, {"a": 2})]
    table.insert("(2, {'a': 3})")
    assert table.rows("id = 2") == [(2, {"a": 3})]
    for setting, part in [
        ("'format-version' = 2", "downgraded"),
        ("'format-version' = 4", "1, 2 or 3"),
        ("'commit.retry.num-retries' = 'many'", "whole number"),
        ("'write.target-file-size-bytes' = 0", "whole number"),
        ("'write.parquet.compression-codec' = 'zip'", "codec"),
        ("'write.delete.mode' = 'fast'", "merge-on-read"),
        (f"'{metrics}.absent' = 'none'", "no column"),
        ("'schema.name-mapping.default' = '{'", "not valid"),
        ("'encryption.key-id' = 'k'", "encryption"),
        ("'nilas.index.1' = '{}'", "reserved"),
        ("'write.data.path' = '/etc'", "write.data.path"),
        (f"'write.data.path' = '{table.load().location()}/../other'", "write.data.path"),
        ("'a' = 1, 'a' = 2", "twice"),
    ]:
        table.refuses(f"SET TBLPROPERTIES ({setting})", 400, part)


def test_a_malformed_property_that_another_writer_set_can_be_corrected(query):
    table = ChangedTable(query, "(id INT)")
    table.load().transaction().set_properties({"commit.retry.min-wait-ms": "soon"}).commit_transaction()
    table.alter("RESET ('commit.retry.min-wait-ms')")
    table.insert("(1)")


@pytest.mark.parametrize("version", VERSIONS)
def test_partition_fields_keep_their_ids_and_never_share_a_name(query, version):
    definition = f"(id INT, made DATE, s STRUCT<kind TEXT>) PARTITIONED BY (year(made)) WITH ('format-version' = {version})"
    table, day = ChangedTable(query, definition), datetime.date(2026, 1, 31)
    year, shard = (1000, "made_year", "year"), (1001, "shard", "bucket[4]")
    steps = [
        ("ADD PARTITION FIELD bucket(4, id) AS shard", [year, shard]),
        ("REPLACE PARTITION FIELD years(made) WITH days(made)", [shard, (1002, "made_day", "day")]),
        ("DROP PARTITION FIELD made_day", [shard]),
        ("SET PARTITIONED BY (truncate(1, s.kind), id)", [(1003, "s.kind_trunc_1", "truncate[1]"), (1004, "id", "identity")]),
        ("ALTER COLUMN id TYPE BIGINT", [(1003, "s.kind_trunc_1", "truncate[1]"), (1004, "id", "identity")]),
        ("RESET PARTITIONED BY", []),
        ("SET PARTITIONED BY (year(made), bucket(id, 4))", [year, shard]),
    ]
    for number, (action, fields) in enumerate(steps):
        table.alter(action)
        assert table.spec() == fields
        table.insert(f"({number}, DATE '{day}', {{'kind': 'k{number}'}})")
    assert table.load().spec().spec_id == 1
    assert len(table.rows(f"made = '{day}'")) == len(steps)
    assert table.rows("id = 3") == [(3, day, {"kind": "k3"})]
    for action, status, part in [
        ("ADD PARTITION FIELD bucket(4, id)", 409, "already has"),
        ("ADD PARTITION FIELD month(made)", 400, "REPLACE PARTITION FIELD"),
        ("REPLACE PARTITION FIELD shard WITH bucket(8, id) AS shard", 409, "choose another"),
        ("ADD PARTITION FIELD bucket(8, id) AS made", 409, "choose another"),
        ("ADD PARTITION FIELD hour(id)", 400, "cannot be applied"),
        ("ADD PARTITION FIELD s", 400, "primitive"),
        ("DROP PARTITION FIELD day(made)", 400, "made_year, shard"),
    ]:
        table.refuses(action, status, part)


def test_a_dropped_partition_field_of_version_1_becomes_void(query):
    table = ChangedTable(query, "(id INT, kind TEXT) PARTITIONED BY (kind) WITH ('format-version' = 1)", "(1, 'a')")
    table.alter("DROP PARTITION FIELD kind", "ADD PARTITION FIELD kind", "SET PARTITIONED BY (bucket(2, id))")
    assert table.spec() == [(1000, "kind_1000", "void"), (1001, "kind_1001", "void"), (1002, "id_bucket_2", "bucket[2]")]
    table.insert("(2, 'a')")
    assert table.rows("kind = 'a'") == [(1, "a"), (2, "a")]
    table.refuses("DROP COLUMN kind", 400, "format-version")
    table.alter("SET ('format-version' = 2)", "SET PARTITIONED BY (bucket(2, id))")
    table.insert("(3, 'b')")
    assert (table.spec(), len(table.rows())) == ([(1002, "id_bucket_2", "bucket[2]")], 3)


def test_a_table_is_renamed_within_its_schema_or_into_another(query):
    table, other = ChangedTable(query, "(id INT)", "(1)"), ChangedTable(query, "(id INT)")
    assert query.sql(f"SELECT id FROM {table}") == [[1]]
    table.refuses(f"RENAME TO {other}", 409, "exists")
    table.refuses("RENAME TO t", 409, "exists")
    table.refuses("RENAME TO absent.t", 404, "absent")
    table.refuses('RENAME TO "u@main"', 400, "branch")
    query.sql(f"ALTER TABLE {table} RENAME TO u", schema=other.namespace)
    assert refusal(query.sql, f"SELECT id FROM {table}").status == 404
    assert query.sql(f"ALTER TABLE IF EXISTS {table} RENAME TO v") == []
    query.sql(f"ALTER TABLE {table.namespace}.u RENAME TO {other.namespace}.u")
    query.sql(f"INSERT INTO {other.namespace}.u VALUES (2)")
    assert rows_everywhere(query, f"{other.namespace}.u") == [(1,), (2,)]


def test_a_key_cannot_reach_beyond_its_mode_and_prefixes(query):
    table, outside = ChangedTable(query, "(id INT)"), ChangedTable(query, "(id INT)")
    folder = table.load().location().split("/", 3)[3].rpartition("/")[0]
    clients = [
        {"access_key": mode, "secret_key": f"{mode}-secret", "mode": mode, "prefixes": [f"{folder}/"]}
        for mode in ("read_only", "read_write", "admin")
    ]
    with query.start(clients=clients) as process:

        def run(mode, statement):
            return process.sql(statement, credential=(mode, f"{mode}-secret"))

        elsewhere = outside.load().location()
        for mode, statement in [
            ("read_only", f"ALTER TABLE {table} ADD COLUMN a INT"),
            ("read_write", f"ALTER TABLE {table} RENAME TO u"),
            ("read_write", f"CREATE OR REPLACE TABLE {table} (a INT)"),
            ("admin", f"ALTER TABLE {outside} ADD COLUMN a INT"),
            ("admin", f"CREATE OR REPLACE TABLE {outside} (a INT)"),
            ("admin", f"ALTER TABLE {outside} RENAME TO {table.namespace}.u"),
            ("admin", f"ALTER TABLE {table} RENAME TO {outside.namespace}.u"),
            ("admin", f"ALTER TABLE {table} SET TBLPROPERTIES ('write.metadata.path' = '{elsewhere}')"),
            ("admin", f"CREATE TABLE {table.namespace}.u (a INT) WITH ('write.data.path' = '{elsewhere}')"),
        ]:
            assert refusal(run, mode, statement).status == 403, statement
        own = f"s3://{OBJECT_BUCKET}/{folder}/files"
        run("read_write", f"ALTER TABLE {table} SET TBLPROPERTIES ('write.data.path' = '{own}')")
        run("admin", f"ALTER TABLE {table} RENAME TO u")
        run("read_write", f"INSERT INTO {table.namespace}.u VALUES (1)")
    assert len(table.stored(own)) == 1
    assert query.catalog.list_tables(outside.namespace) == [(outside.namespace, "t")]


def test_the_table_of_a_vector_index_keeps_what_its_api_needs(query):
    table = ChangedTable(query, "(key TEXT, vector REAL[], metadata TEXT) WITH ('nilas.vectors.version' = '1')")
    for action in ["RENAME TO u", "DROP COLUMN metadata", "RENAME key TO k", "ADD a INT FIRST", "ADD PARTITION FIELD key"]:
        table.refuses(action, 400, "S3 Vectors")
    assert "S3 Vectors" in refusal(query.sql, f"CREATE OR REPLACE TABLE {table} (a INT)").message
    table.alter("ADD COLUMN a INT", "DROP COLUMN a", "SET TBLPROPERTIES ('owner' = 'search')")


class Faults:
    """A second process, whose next changes of tables each meet one handler, which gets the function that forwards it."""

    def __init__(self, relay, process):
        self.relay, self.process = relay, process

    def run(self, statement, *handlers, **options):
        remaining = iter(handlers)

        def intercept(request, forward):
            return next(remaining, lambda call: call())(forward) if is_commit(request) else forward()

        self.relay.intercept = intercept
        return self.process.sql(statement, **options)


@pytest.fixture(scope="module")
def faults(query, seaweed):
    with CatalogRelay(seaweed) as relay, query.start(catalog_url=relay.url) as process:
        yield Faults(relay, process)


@pytest.mark.parametrize("status", [503, 409, pytest.param(429, marks=pytest.mark.long), pytest.param(403, marks=pytest.mark.long)])
def test_a_change_that_was_applied_succeeds_whatever_the_response_says(query, faults, status):
    table = ChangedTable(query, f"(id INT, a INT, b INT) WITH ({QUICK_RETRIES})")
    first, _ = table.insert("(1, 2, 3)"), table.insert("(4, 5, 6)")
    for action in [
        "RENAME COLUMN a TO c",
        "RENAME COLUMN c TO a",
        "DROP COLUMN b",
        "ADD PARTITION FIELD a",
        "DROP PARTITION FIELD a",
        "SET TBLPROPERTIES ('format-version' = 3, 'k' = 'v')",
        "CREATE TAG late",
        f"ROLLBACK TO VERSION {first}",
        "DROP TAG late",
        "RENAME TO u",
    ]:
        faults.relay.seen.clear()
        faults.run(f"ALTER TABLE {table} {action}", lambda forward: (forward(), failure(status))[1])
        assert sum(is_commit(request) for request, _ in faults.relay.seen) == 1, action
    faults.run(
        f"CREATE OR REPLACE TABLE {table.namespace}.u AS SELECT id, a + 1 AS a FROM {table.namespace}.u",
        lambda forward: (forward(), failure(status))[1],
    )
    assert rows_everywhere(query, f"{table.namespace}.u") == [(1, 3)]


def test_a_change_is_checked_again_after_a_conflict_and_never_guessed_after_a_lost_response(query, faults):
    table = ChangedTable(query, f"(id INT, a INT) WITH ({QUICK_RETRIES})", "(1, 2)")

    def after(*actions):
        return lambda forward: (table.alter(*actions), forward())[1]

    faults.run(f"ALTER TABLE {table} ADD COLUMN b INT", lambda _: failure(500))
    faults.run(f"ALTER TABLE {table} ADD PARTITION FIELD id", after("ADD PARTITION FIELD bucket(2, id)"))
    assert [field[:2] for field in table.spec()] == [(1000, "id_bucket_2"), (1001, "id")]
    assert "partition field" in refusal(faults.run, f"ALTER TABLE {table} DROP COLUMN a", after("ADD PARTITION FIELD a")).message

    def applied_and_undone(forward):
        forward()
        table.alter("ADD COLUMN b TEXT")
        return failure(503)

    error = refusal(faults.run, f"ALTER TABLE {table} DROP COLUMN b", applied_and_undone)
    assert error.status == 503 and "unknown whether" in error.message
    assert table.load().schema().column_names == ["id", "a", "b"]


def test_a_replacement_and_a_concurrent_append_lose_no_row(query, faults):
    table = ChangedTable(query, f"(id BIGINT) WITH ({QUICK_RETRIES})", "(1)")

    def append(forward):
        table.load().append(pyarrow.table({"id": [2]}))
        return forward()

    def replace(forward):
        query.sql(f"CREATE OR REPLACE TABLE {table} AS SELECT 'a' AS name")
        return forward()

    faults.run(f"CREATE OR REPLACE TABLE {table} AS SELECT id * 10 AS id FROM {table}", append)
    assert table.rows() == [(10,), (20,)]
    assert refusal(faults.run, f"INSERT INTO {table} VALUES (3)", replace).status == 409
    assert table.rows() == [("a",)]


@pytest.mark.parametrize("token", [None, "an-admin-token"])
def test_the_node_follows_created_renamed_and_dropped_tables_without_a_hint_secret(query, token):
    namespace = query.namespace()
    catalog = catalog_item(query.seaweed, include=[f"{namespace}.*"], listing_interval="1h")
    del catalog["hint_secret"]
    with query.start(catalogs=[catalog], node_keys={"server.admin_token": token} if token else {}) as process:
        node = process.node
        for statement, names in [
            ("CREATE TABLE t AS SELECT 1 AS id", ["t"]),
            ("ALTER TABLE t RENAME TO u", ["u"]),
            ("DROP TABLE u", []),
        ]:
            process.sql(statement, schema=namespace)
            until(f"the node lists {names}", lambda names=names: listed_at(node, token) == names, 30)
        unsigned = json.dumps({"catalog": "lake", "namespace": [namespace], "table": "t"})
        assert admin(node, "POST", "/admin/catalog/refresh", unsigned, {"Content-Type": "application/json"})[0] == 401
        assert admin(node, "POST", "/admin/catalog/refresh", unsigned, {"Content-Type": "text/plain"})[0] == 415


def admin(node, method, path, body, headers):
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", node.admin_port, timeout=30)) as connection:
        connection.request(method, path, body, headers)
        response = connection.getresponse()
        return response.status, json.loads(response.read())


def listed_at(node, token):
    _, page = admin(node, "GET", "/admin/tables", None, as_owner(f"http://127.0.0.1:{node.admin_port}/admin/tables", token))
    return [table["name"] for table in page["tables"] if table["snapshot_id"]]


@pytest.mark.parametrize("release", ["DROP COLUMN v", "RENAME COLUMN v TO w"])
def test_a_name_in_another_letter_case_counts_as_reused(query, release):
    table = ChangedTable(query, "(id BIGINT, v BIGINT)")
    table.import_file({"id": [1], "v": [10]})
    table.alter("CREATE TAG imported", release, 'ADD COLUMN "V" BIGINT')
    table.import_file({"id": [2], "V": [20]})
    assert table.rows() == ([(1, None), (2, 20)] if "DROP" in release else [(1, 10, None), (2, None, 20)])
    assert query.sql(f"SELECT * FROM {table} VERSION AS OF 'imported'") == [[1, 10]]
    table.alter('RENAME COLUMN "V" TO z')
    table.refuses("ROLLBACK TO TAG imported", 400, "CREATE OR REPLACE")


def test_add_and_drop_can_be_repeated_but_not_mixed(query):
    table = ChangedTable(query, "(id INT)")
    table.refuses("ADD COLUMN x INT, ADD text", 400, "")
    table.refuses("ADD COLUMN x INT, DROP text", 400, "several statements")
    table.refuses("ADD IF NOT EXISTS x INT, ADD id INT", 409, "id")
    table.alter('ADD COLUMN x INT, ADD COLUMN y INT, ADD IF NOT EXISTS id INT, ADD z INT, "add" TEXT')
    table.alter("DROP COLUMN x, DROP COLUMN IF EXISTS absent, DROP z")
    assert table.load().schema().column_names == ["id", "y", "add"]


def test_a_tag_whose_snapshot_is_gone_is_ignored(query, seaweed):
    table = ChangedTable(query, "(id INT)", "(1)")

    def add_tag(_, forward):
        status, headers, body = forward()
        if b'"metadata"' in body:
            document = json.loads(body)
            document["metadata"]["refs"]["gone"] = {"type": "tag", "snapshot-id": 1}
            body = json.dumps(document).encode()
        return status, headers, body

    with CatalogRelay(seaweed) as relay, query.start(catalog_url=relay.url) as process:
        relay.intercept = add_tag
        process.sql(f"INSERT INTO {table} VALUES (2)")
        assert process.sql(f"SELECT count(*) FROM {table}") == [[2]]
        assert process.sql(f'SELECT name FROM {table.namespace}."t$refs"') == [["main"]]


def test_an_append_does_not_commit_files_that_are_partitioned_by_a_dropped_column(query, faults):
    table = ChangedTable(query, f"(id INT, v INT) PARTITIONED BY (v) WITH ({QUICK_RETRIES})")

    def drop(forward):
        table.alter("DROP PARTITION FIELD v", "DROP COLUMN v")
        return forward()

    assert refusal(faults.run, f"INSERT INTO {table} VALUES (3, 30)", drop).status == 409
    assert table.load().current_snapshot() is None


def test_a_rollback_to_imported_files_needs_a_name_mapping(query, faults):
    table = ChangedTable(query, "(id BIGINT)")
    table.import_file({"id": [1]})
    table.alter("CREATE TAG imported")
    query.sql(f"INSERT OVERWRITE {table} SELECT * FROM {table}")

    # SeaweedFS generates a mapping for a table that has none.
    def hide_mapping(_, forward):
        status, headers, body = forward()
        return status, headers, body.replace(b"schema.name-mapping.default", b"hidden")

    faults.relay.intercept = hide_mapping
    error = refusal(faults.process.sql, f"ALTER TABLE {table} ROLLBACK TO TAG imported")
    assert error.status == 400 and "schema.name-mapping.default" in error.message
