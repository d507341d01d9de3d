"""`SHOW CREATE TABLE` and `information_schema`: any name works, and callers see only what they may load."""

import pytest

from lakehouse.query_definitions import ChangedTable, refusal
from lakehouse.query_tables import TableCatalog

NAMES = ["select", 'quo"te', "it's", "a.b c", "Größe $1 ?", "line\nbreak", "back\\", "*/ -- ;", "`"]
NARROW = ("narrow", "narrow-secret-key")
EVERY_TYPE = """a BOOLEAN NOT NULL COMMENT 'it''s', b INT, c LONG, d REAL, e DOUBLE, f DECIMAL(9, 2), g DATE, h TIME, i TIMESTAMP,
    j TIMESTAMPTZ, k TIMESTAMP_NS, l TIMESTAMPTZ_NS, m STRING, n UUID, o FIXED(3), p BINARY,
    q STRUCT<x: INT NOT NULL COMMENT 'inner', y: ARRAY<MAP<UUID, ARRAY<INT NOT NULL>>>>, r ROW(z MAP(TEXT, INT[]))[]"""


def quoted(name):
    return '"' + name.replace('"', '""') + '"'


def definition_of(table):
    properties = {key: value for key, value in table.properties.items() if key != "nilas.creation-id"}
    return table.schema().as_struct(), table.spec().fields, properties, table.format_version


def test_the_shown_statement_creates_the_same_table(query):
    columns = ", ".join(f"{quoted(name)} STRUCT<{quoted(name)} INT>" for name in NAMES)
    partitioning = f'b, day(j), bucket(4, n) AS "it\'s a shard", truncate(2, m), {quoted(NAMES[1])}.{quoted(NAMES[1])}'
    properties = ", ".join("'{0}' = '{0}'".format(name.replace("'", "''")) for name in NAMES)
    table = ChangedTable(
        query, f"({EVERY_TYPE}, {columns}) PARTITIONED BY ({partitioning}) WITH (format_version = 3, {properties})"
    )
    before = definition_of(table.load())
    [inner, nested] = table.load().schema().find_type("q").fields
    assert (inner.required, inner.doc, str(nested.field_type)) == (True, "inner", "list<map<uuid, list<int>>>")
    [[statement]] = query.sql(f"SHOW CREATE TABLE {table}")
    assert [row[0] for row in query.sql(f"DESCRIBE {table}")][-len(NAMES) :] == NAMES
    listed = query.sql("SELECT column_name FROM information_schema.columns WHERE table_schema = $1", [table.namespace])
    assert [row[0] for row in listed][-len(NAMES) :] == NAMES
    query.sql(f"DROP TABLE {table}")
    query.sql(statement)
    assert definition_of(table.load()) == before
    assert query.sql(f"SHOW CREATE TABLE {table}") == [[statement]]
    table.alter(*(f"RENAME COLUMN {quoted(name)}.{quoted(name)} TO {quoted(name * 2)}" for name in NAMES))
    assert refusal(query.sql, f'SHOW CREATE TABLE {table.namespace}."t$files"').status == 400


def test_the_shown_statement_leaves_out_field_ids_and_names_what_it_cannot_declare(query):
    table = ChangedTable(query, "(gone INT, id BIGINT NOT NULL) COMMENT 'orders'")
    table.alter("DROP COLUMN gone", "ADD PARTITION FIELD bucket(8, id)")
    with table.load().update_schema() as update:
        update.set_identifier_fields("id")
    [[statement]] = query.sql(f"SHOW CREATE TABLE {table}")
    assert statement.splitlines() == [
        f'CREATE TABLE "lake"."{table.namespace}"."t" (',
        '  "id" BIGINT NOT NULL',
        ")",
        'PARTITIONED BY (bucket(8, "id") AS "id_bucket_8")',
        "WITH (",
        "  'comment' = 'orders',",
        "  'format-version' = '2'",
        ")",
        "/* The table also has identifier fields. */",
    ]
    query.sql(statement.replace('"t"', "copy") + ";")


def test_information_schema_can_be_used_in_any_query(query):
    table = ChangedTable(query, "(id BIGINT NOT NULL COMMENT 'the key', price DECIMAL(9, 2))")
    text = """SELECT c.*, t.table_type FROM INFORMATION_SCHEMA.TABLES t
        JOIN lake.information_schema.columns c ON c.table_schema = t.table_schema
        WHERE t.table_schema = $1 AND c.table_schema IN (SELECT schema_name FROM information_schema.schemata)
        ORDER BY ordinal_position"""
    start = ["lake", table.namespace, "t"]
    assert query.sql(text, [table.namespace]) == [
        [*start, "id", 1, None, "NO", "bigint", None, None, "the key", "BASE TABLE"],
        [*start, "price", 2, None, "YES", "decimal(9,2)", 9, 2, None, "BASE TABLE"],
    ]
    own = f"information_schema.tables WHERE table_schema = '{table.namespace}'"
    assert query.sql(f"CREATE TABLE {table}_copy AS SELECT tables.table_name FROM {own}")[0][0] == 1
    assert query.sql(f"SELECT count(*) FROM {own}") == [[2]]
    assert query.sql("DESCRIBE schemata", schema="information_schema")[0][0] == "catalog_name"
    assert refusal(query.sql, "DELETE FROM information_schema.tables").status == 400
    assert refusal(query.sql, "SELECT * FROM absent.information_schema.tables").status == 404


@pytest.fixture(scope="module")
def scripted(origin):
    """`mine_broken` fails to load, and `mine_odd` has metadata that cannot be parsed."""
    with TableCatalog(origin) as catalog:
        for name in ("mine", "mine_broken", "theirs"):
            table = catalog.create(name, 1)
        catalog.put_table("private", "secret", table.metadata_location, table.metadata)
        odd = catalog.create("mine_odd", 1)
        catalog.put_table("db", "mine_odd", odd.metadata_location, {**odd.metadata, "format-version": 9})
        catalog.play("*/tables/mine_broken", status=500)
        yield catalog


@pytest.fixture(scope="module")
def process(query, scripted):
    clients = [{"access_key": NARROW[0], "secret_key": NARROW[1], "prefixes": [f"{scripted.folder}/mine*"]}]
    keys = {"query.storage_key": query.access_key}
    with query.start(keys, clients=clients, catalogs=[scripted.item()]) as process:
        yield process


def test_listings_show_what_the_caller_may_load_and_outlast_unreadable_tables(process):
    def names(text, **options):
        return sorted({row[-1] for row in process.sql(text, **options)})

    everything = ["mine", "mine_broken", "mine_odd", "secret", "theirs"]
    for options, schemas, tables, readable in [
        ({}, ["db", "private"], everything, ["mine", "secret", "theirs"]),
        ({"credential": "alice"}, ["db", "private"], everything, ["mine", "secret", "theirs"]),
        ({"credential": NARROW}, ["db"], ["mine", "mine_odd"], ["mine"]),
    ]:
        assert names("SHOW SCHEMAS", **options) == names("SELECT * FROM information_schema.schemata", **options) == schemas
        assert names("SHOW TABLES", **options) == names("SELECT table_name FROM information_schema.tables", **options) == tables
        assert names("SELECT table_name FROM information_schema.columns", **options) == readable
    assert refusal(process.sql, "SHOW CREATE TABLE db.theirs", credential=NARROW).status == 403
    hidden = "SELECT * FROM information_schema.tables WHERE table_schema = 'private' AND CAST(table_name AS INT) = 1"
    assert process.sql(hidden, credential=NARROW) == []


@pytest.mark.parametrize(
    "condition",
    ["table_schema = 'db' AND table_name = 'mine'", "upper(table_name) LIKE 'MIN_' AND table_schema IN ('db', 'other')"],
)
def test_a_filter_on_names_spares_the_other_schemas_and_tables(process, scripted, condition):
    since = len(scripted.requests)
    assert process.sql(f"SELECT count(*) FROM information_schema.columns c WHERE {condition}", credential=NARROW) == [[2]]
    assert {each.path.rsplit("/", 1)[1] for each in scripted.asked("*/tables/*", since)} == {"mine"}
    assert scripted.asked("*/private/tables", since) == []
