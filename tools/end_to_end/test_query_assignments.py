"""What a column gets from a write: defaults, rounded numbers, values by name, and UUIDs as text."""

import json

import pytest
from pyiceberg.schema import Schema
from pyiceberg.table.update import AddSchemaUpdate, SetCurrentSchemaUpdate
from pyiceberg.types import IntegerType, NestedField, StructType

from lakehouse.query import QueryFailed
from lakehouse.query_definitions import ChangedTable, refusal

KEY = "f79c3e09-677c-4bbd-a479-3f349cb785e7"
AS_TEXT = {"Accept": "application/json; uuids=text"}
DEFAULTS = {
    "BOOLEAN": "true",
    "BIGINT": "-9007199254740991",
    "REAL": "0.1",
    "DOUBLE": "1e-9",
    "DECIMAL(20, 10)": "-0.00000001",
    "VARCHAR": "'it''s' || ' Z'",
    "DATE": "DATE '1969-12-31'",
    "TIME": "'01:02:03.5'",
    "TIMESTAMP": "'1969-01-31 12:00:00.25'",
    "TIMESTAMPTZ": "'2026-01-31 12:00:00+02'",
    "UUID": f"'{KEY}'",
    "VARBINARY": "X'00ff'",
}


def test_every_write_stores_the_default_of_a_column_that_it_leaves_out(query):
    table = ChangedTable(query, "(id INT DEFAULT 0 NOT NULL, status VARCHAR DEFAULT 'new')", "(1, DEFAULT), (2, 'old')")
    query.sql(f"INSERT INTO {table} DEFAULT VALUES")
    query.sql(f"UPDATE {table} SET status = DEFAULT WHERE id = 2")
    query.sql(f"INSERT INTO {table} BY NAME SELECT 3 AS id")
    query.sql(f"MERGE INTO {table} t USING (SELECT 4 AS id) s ON t.id = s.id WHEN NOT MATCHED THEN INSERT (id) VALUES (s.id)")
    query.request("POST", f"/v1/tables/{table}/commit", {"rows": [{"id": 5}, {"id": 10, "status": None}]}).checked()
    query.request("POST", f"/v1/ingest/{table}", '{"id": 6}\n{"id": 11, "status": null}\n').checked()
    query.request("POST", f"/v1/ingest/{table}", "id\n7\n").checked()
    rows = '{"id": 8}\n{"id": 9, "status": "new"}\n'
    merge = {"table": table.name, "files": [{"format": "jsonl", "bytes": len(rows)}], "merge_key": ["id"]}
    query.request("POST", "/v1/transaction", f"{json.dumps({'writes': [merge]})}\n{rows}").checked()
    table.alter("ALTER COLUMN status DROP DEFAULT")
    table.insert("(12, DEFAULT)")
    assert table.rows() == [(number, "new" if number < 10 else None) for number in range(13)]


def test_every_write_stores_the_default_that_another_engine_gave_to_a_member(query):
    members = StructType(NestedField(3, "a", IntegerType()), NestedField(4, "b", IntegerType(), initial_default=6, write_default=7))
    table = f"{query.namespace()}.t"
    created = query.catalog.create_table(table, Schema(NestedField(1, "id", IntegerType())), properties={"format-version": "3"})
    schema = Schema(*created.schema().fields, NestedField(2, "s", members), schema_id=1)
    query.catalog.commit_table(created, (), (AddSchemaUpdate(schema=schema), SetCurrentSchemaUpdate(schema_id=-1)))
    query.sql(f"INSERT INTO {table} VALUES (0, {{'a': 0, 'b': NULL}}), (1, {{'a': 1}}), (2, NULL)")
    query.sql(f"UPDATE {table} SET s = {{'a': id}} WHERE id = 2")
    query.sql(f"MERGE INTO {table} t USING (SELECT 3 AS id, {{'a': 3}} AS s) n ON t.id = n.id WHEN NOT MATCHED THEN INSERT *")
    query.sql(f"INSERT INTO {table} SELECT 4, {{'a': 4}}")
    for text in ['{"id": 5, "s": {"a": 5}}\n', 'id,s\n6,"{""a"": 6}"\n']:
        query.request("POST", f"/v1/ingest/{table}", text).checked()
    assert query.sql(f"SELECT s FROM {table} ORDER BY id") == [[{"a": n, "b": 7 if n else None}] for n in range(7)]


def test_old_rows_keep_the_default_with_which_their_column_was_added(query):
    table = ChangedTable(query, "(id INT, x DOUBLE, at TIMESTAMPTZ)", "(1, NULL, NULL)")
    table.refuses("ADD COLUMN n INT DEFAULT 7", 400, "'format-version' = 3")
    table.refuses("ALTER COLUMN id SET DEFAULT 7", 400, "'format-version' = 3")
    table.refuses(f"ADD COLUMN n BIGINT DEFAULT {2**53 + 1}", 400, "cannot store")
    for column, value, part in [("at", "now()", "constant"), ("id", "'a'", "fit"), ("x", "'NaN'", "cannot store")]:
        table.refuses(f"ALTER COLUMN {column} SET DEFAULT {value}", 400, part)
    table.alter("SET TBLPROPERTIES ('format-version' = 3)", "ADD COLUMN n INT NOT NULL DEFAULT 7", "ALTER COLUMN n SET DEFAULT 8")
    query.sql(f"INSERT INTO {table} (id) VALUES (2)")
    assert table.rows() == [(1, None, None, 7), (2, None, None, 8)]
    query.sql(f"OPTIMIZE TABLE {table}")
    assert query.sql(f"SELECT id FROM {table} WHERE n = 7") == [[1]]


def test_a_default_of_any_type_equals_the_inserted_value_and_is_shown(query):
    columns = ", ".join(f"c{index} {kind} DEFAULT {value}" for index, (kind, value) in enumerate(DEFAULTS.items()))
    table = ChangedTable(query, f"({columns})")
    [[statement]] = query.sql(f"SHOW CREATE TABLE {table}")
    query.sql(statement.replace("CREATE", "CREATE OR REPLACE", 1))
    table.insert(f"({', '.join(DEFAULTS.values())})")
    [row] = query.sql(f"SELECT * FROM {table}")
    query.sql(f"INSERT INTO {table} DEFAULT VALUES")
    full = {f"c{index}": value for index, value in enumerate(row)}
    query.request("POST", f"/v1/tables/{table}/commit", {"rows": [full, {}]}).checked()
    assert query.sql(f"SELECT * FROM {table}") == [row] * 4
    assert None not in [field.write_default for field in table.load().schema().fields]


def test_sql_rounds_numbers_and_uploads_do_not(query):
    table = ChangedTable(query, "(id INT, total DECIMAL(4, 2), x REAL)", "(0.5, 19.99, 0.123456789012e0), (-2.5, '-1.005', 16777217)")
    query.sql(f"UPDATE {table} SET total = total * 1.1 WHERE id = 1")
    query.sql(f"INSERT INTO {table} (id, total) SELECT 2.5::DOUBLE, 0.3015 / 0.3 UNION ALL SELECT 3.5::DOUBLE, 1e-300")
    rows = [[-3, "-1.01", 16777216], [1, "21.99", 0.12345679], [2, "1.01", None], [4, "0.00", None]]
    assert query.sql(f"SELECT * FROM {table} ORDER BY id") == rows
    for change in ["total = 99.995", "total = 'NaN'::DOUBLE", "total = ''", "total = 1e300", "id = 2147483647.5", "x = 1e300"]:
        assert "does not fit" in refusal(query.sql, f"UPDATE {table} SET {change}").message, change
    assert query.request("POST", f"/v1/tables/{table}/commit", {"rows": [{"total": 1.005}]}).status == 400


def test_insert_by_name_matches_the_names_of_the_query(query):
    table = ChangedTable(query, "(id INT, name VARCHAR, part INT) PARTITIONED BY (part)")
    query.sql(f"INSERT INTO {table} BY NAME (SELECT 'a' AS NAME, $1 AS id UNION ALL BY NAME SELECT 2 AS id ORDER BY name)", [1])
    query.sql(f"INSERT OVERWRITE {table} PARTITION (part = 7) BY NAME SELECT name, 3 AS id FROM {table} WHERE id = 1")
    assert query.sql(f"SELECT * FROM {table} ORDER BY id") == [[1, "a", None], [2, None, None], [3, "a", 7]]
    for rest in ["BY NAME SELECT 1 AS other", "BY NAME SELECT 1 AS id, 2 AS id", "(id) BY NAME SELECT 1 AS id", "BY NAME VALUES (1)"]:
        assert refusal(query.sql, f"INSERT INTO {table} {rest}").status == 400, rest


def test_comments_are_set_and_removed(query):
    table = ChangedTable(query, "(id INT)")
    for text, expected in [("'it''s'", "it's"), ("NULL", None)]:
        query.sql(f"COMMENT ON TABLE {table} IS {text}")
        query.sql(f"COMMENT ON COLUMN {table}.id IS {text}")
        loaded = table.load()
        assert (loaded.properties.get("comment"), loaded.schema().fields[0].doc) == (expected, expected)


def test_uuids_become_text_in_sql_and_on_request(query):
    table, digits = ChangedTable(query, "(id UUID, others UUID[], note VARCHAR)", f"('{KEY}', ['{KEY}', NULL], NULL)"), KEY.replace("-", "")
    query.sql(f"UPDATE {table} SET note = id")
    texts = f"SELECT note, id::VARCHAR, id || '', concat('', id), TRY_CAST(note AS UUID)::TEXT, TRY_CAST('x' AS UUID) FROM {table}"
    assert query.sql(texts) == [[KEY] * 5 + [None]]
    assert query.sql(f"SELECT id FROM {table}") == [[digits]]
    calls = "length(id), octet_length(id), upper(others[1]), substring(id, 1, 9), position('-' IN id), id LIKE '%-%'"
    assert query.sql(f"SELECT {calls} FROM {table}") == [[36, 16, KEY.upper(), KEY[:9], 9, True]]
    assert query.sql(f"SELECT string_agg(id, ',') FROM {table} WHERE id IN (SELECT note FROM {table})") == [[KEY]]
    assert query.sql(f"SELECT coalesce(id, NULL), {{'a': others}} FROM {table}", headers=AS_TEXT) == [[KEY, {"a": [KEY, None]}]]
    query.sql(f"CREATE TABLE {table}2 AS SELECT id AS copied FROM {table}")
    assert str(query.catalog.load_table(f"{table}2").schema().fields[0].field_type) == "uuid"
    table.alter("ADD COLUMN digest FIXED(16)")
    query.sql(f"UPDATE {table} SET digest = id WHERE length(id) = 36")
    with pytest.raises(QueryFailed, match="FIXED cannot be used as text"):
        query.sql(f"SELECT length(digest) FROM {table}")
    assert query.sql(f"SELECT id, digest FROM {table}", headers=AS_TEXT) == [[KEY, digits]]
    for select in [
        f"SELECT id AS digest, digest AS id FROM {table}",
        f"WITH w AS MATERIALIZED (SELECT id AS a, digest AS b FROM {table}) SELECT first_value(a), b FROM w GROUP BY b",
        f"SELECT (SELECT others[1] FROM {table}), digest FROM {table} UNION SELECT note::UUID, digest FROM {table}",
    ]:
        assert query.sql(select, headers=AS_TEXT) == [[KEY, digits]], select
