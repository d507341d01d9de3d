"""Branches: writes that `main` does not see, and a fast-forward that maintenance does not block."""

import json

import pytest

from lakehouse import spark
from lakehouse.cluster import wait_until
from lakehouse.query import CatalogRelay, is_commit
from lakehouse.query_changes import all_pages, check_delta
from lakehouse.query_definitions import ChangedTable, refusal
from lakehouse.query_files import EXPIRE_AT_ONCE

WRITES = [
    ("INSERT INTO {b} SELECT id + 2 FROM {t}", [1, 2, 3, 4]),
    ("UPDATE {b} SET id = 30 WHERE id = 3", [1, 2, 4, 30]),
    ("DELETE FROM {b} WHERE id = (SELECT max(id) FROM {t})", [1, 4, 30]),
    ("MERGE INTO {b} b USING {t} t ON b.id = t.id WHEN MATCHED THEN DELETE WHEN NOT MATCHED THEN INSERT *", [2, 4, 30]),
    ("OPTIMIZE TABLE {b}", [2, 4, 30]),
    ("INSERT OVERWRITE {b} SELECT id + 1 FROM {b}", [3, 5, 31]),
    ("TRUNCATE {b}", []),
]


def branch(table, name="audit"):
    return f'{table.namespace}."t@{name}"'


def ids(query, source):
    return [row[0] for row in query.sql(f"SELECT id FROM {source} ORDER BY id", headers={"Cache-Control": "no-cache"})]


def head(table, name="main"):
    return table.load().refs()[name].snapshot_id


def compact(table, process=None):
    body = {"namespace": [table.namespace], "is_idle": True}
    return (process or table.query).request("POST", f"/v1/tables/{table}/maintenance/compact", body).checked().json()["commits"]


def wait_for_compaction(table, process=None):
    """A few files are due only once the table has been idle for longer than the pauses between their commits."""
    wait_until(lambda: compact(table, process) == 1, lambda: f"{table} was not compacted")


def test_every_write_goes_to_the_branch_until_it_is_published(query):
    table = ChangedTable(query, "(id INT)", "(1), (2)")
    table.alter("CREATE BRANCH audit")
    for statement, expected in WRITES:
        query.sql(statement.format(t=table, b=branch(table)))
        assert ids(query, branch(table)) == expected, statement
    query.request("POST", f"/v1/ingest/{table}@audit?create=true", "id\n7\n").checked()
    query.request("POST", f"/v1/tables/{table}@audit/commit", {"rows": [{"id": 8}]}).checked()
    merge = {"table": f"{table}@audit", "files": [{"format": "csv", "bytes": 7}], "merge_key": ["id"]}
    query.request("POST", "/v1/transaction", json.dumps({"writes": [merge]}) + "\nid\n8\n9\n").checked()
    assert sorted(all_pages(query, f"{table}@audit", "rows")) == [[7], [8], [9]]
    assert (table.ids(), table.ids(snapshot_id=head(table, "audit"))) == ([1, 2], [7, 8, 9])
    table.alter("FAST FORWARD TO audit", "FAST FORWARD main TO BRANCH audit", "DROP BRANCH audit", "DROP BRANCH IF EXISTS audit")
    assert table.rows() == [(7,), (8,), (9,)]
    check_delta(query, table.name)
    assert query.request("POST", f"/v1/ingest/{table}@audit?create=true", "id\n7\n").status == 404


@pytest.mark.parametrize("version", [1, 3])
def test_the_first_rows_can_be_checked_and_their_key_is_published_with_them(query, version):
    table = ChangedTable(query, f"(id INT) WITH ('format-version' = {version})")
    table.alter("CREATE BRANCH audit RETAIN 1 DAY")

    def is_replayed(name):
        return query.request("POST", f"/v1/tables/{name}/commit", {"rows": [{"id": 1}]}, {"Idempotency-Key": "a"}).checked().json()["replayed"]

    assert (is_replayed(f"{table}@audit"), is_replayed(f"{table}@audit"), ids(query, table)) == (False, True, [])
    query.sql(f"CALL system.fast_forward('{table}', 'main', 'audit')")
    assert (is_replayed(table), table.ids(), table.load().refs()["audit"].max_ref_age_ms) == (True, [1], 86_400_000)


def test_nothing_is_lost_by_a_fast_forward_or_a_wrong_name(query):
    table = ChangedTable(query, "(id INT)", "(1)")
    table.alter("CREATE BRANCH audit", "CREATE TAG v1")
    query.sql(f"INSERT INTO {branch(table)} VALUES (2)")
    query.sql(f"UPDATE {branch(table, 'main')} SET id = 3")
    table.refuses("FAST FORWARD TO audit", 409, "would lose")
    table.refuses("CREATE BRANCH audit", 409, "already")
    table.refuses("DROP BRANCH main", 400, "the table itself")
    table.refuses("DROP BRANCH v1", 400, "is a tag")
    assert [refusal(query.sql, f"TRUNCATE {branch(table, name)}").status for name in ("v1", "absent")] == [400, 404]
    assert refusal(query.sql, f"CREATE OR REPLACE TABLE {branch(table)} AS SELECT 1 AS id").status == 400
    query.sql(f"CREATE OR REPLACE TABLE {table} AS SELECT 'a' AS id")
    assert "has changed" in refusal(query.sql, f"INSERT INTO {branch(table)} VALUES ('b')").message


def test_automatic_compaction_keeps_main_an_ancestor_of_the_branch(query):
    table = ChangedTable(query, "(id INT)")
    for number in range(4):
        table.insert(f"({number})")
    table.alter("CREATE BRANCH audit")
    query.sql(f"INSERT INTO {branch(table)} VALUES (4)")
    assert compact(table) == 0
    table.alter("FAST FORWARD TO audit")
    wait_for_compaction(table)
    assert head(table, "audit") == head(table)


def test_a_forgotten_branch_stops_holding_up_compaction(query, seaweed):
    table = ChangedTable(query, "(id INT)")
    for number in range(4):
        table.insert(f"({number})")
    table.alter("CREATE BRANCH audit")
    [[_, forgotten]] = query.sql(f"INSERT INTO {branch(table)} VALUES (4)")

    def backdate(_, forward):
        status, headers, body = forward()
        if b'"snapshots"' not in body:
            return status, headers, body
        document = json.loads(body)
        [snapshot] = [it for it in document["metadata"]["snapshots"] if it["snapshot-id"] == int(forgotten)]
        snapshot["timestamp-ms"] -= 4 * 86_400_000
        return status, headers, json.dumps(document).encode()

    with CatalogRelay(seaweed) as relay, query.start(catalog_url=relay.url) as relayed:
        relay.intercept = backdate
        wait_for_compaction(table, relayed)
    table.alter("FAST FORWARD TO audit")
    assert ids(query, table) == [0, 1, 2, 3, 4]


def test_a_fast_forward_passes_compaction_and_expiry_and_delta_continues(query):
    table = ChangedTable(query, f"(id INT) WITH ({EXPIRE_AT_ONCE})", "(1)")
    table.insert("(2)")
    table.alter("CREATE BRANCH audit")
    query.sql(f"INSERT INTO {branch(table)} VALUES (3)")
    query.sql(f"DELETE FROM {branch(table)} WHERE id = 1")
    [[_, compacted]] = query.sql(f"OPTIMIZE TABLE {table}")
    query.sql(f"VACUUM {table}")
    table.alter("FAST FORWARD TO audit")
    changes = query.request("GET", f"/v1/tables/{table}/delta?since={compacted}").checked().json()["rows"]
    assert [row[:2] for row in changes] == [[3, "insert"], [1, "delete"]]
    query.sql(f"VACUUM {table}")
    assert (table.ids(), table.stored()) == ([2, 3], table.used())


def test_a_commit_that_comes_between_is_respected(query, seaweed):
    table = ChangedTable(query, "(id INT)", "(1)")
    table.alter("CREATE BRANCH audit")
    increment, rivals = f"UPDATE {branch(table)} SET id = id + 1", []

    def intercept(request, forward):
        if rivals and is_commit(request):
            query.sql(rivals.pop())
        return forward()

    with CatalogRelay(seaweed) as relay, query.start(catalog_url=relay.url) as relayed:
        relay.intercept = intercept
        rivals.append(increment)
        relayed.sql(increment)
        rivals.append(f"INSERT INTO {table} VALUES (8)")
        assert refusal(relayed.sql, f"ALTER TABLE {table} FAST FORWARD TO audit").status == 409
        rivals.append(f"INSERT INTO {table} VALUES (9)")
        relayed.sql(increment)
        assert ids(query, branch(table)) == [4]
        rivals.append(f"ALTER TABLE {table} DROP BRANCH audit")
        assert refusal(relayed.sql, increment).status == 404
    assert (table.ids(), list(table.load().refs())) == ([1, 8, 9], ["main"])


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_spark_reads_and_publishes_our_branch_and_reads_our_defaults(query, seaweed):
    table = ChangedTable(query, "(id INT)", "(1), (2)")
    table.alter("CREATE BRANCH audit")
    for statement, _ in WRITES[:4]:
        query.sql(statement.format(t=table, b=branch(table)))
    added = ChangedTable(query, "(n INT) WITH ('format-version' = 3)", "(1)")
    added.alter("ADD COLUMN id INT NOT NULL DEFAULT 7")
    job = [f"SELECT id FROM {source} ORDER BY id" for source in (table, f"{table}.branch_audit", added)]
    job.append(f"CALL system.fast_forward('{table}', 'main', 'audit')")
    *results, _ = spark.run(seaweed.catalog_url, spark.seaweed_properties(seaweed, query.node.endpoint), job)
    assert [[row["id"] for row in rows] for rows in results] == [[1, 2], [2, 4, 30], [7]]
    assert ids(query, table) == [2, 4, 30]
