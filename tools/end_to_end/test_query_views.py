"""Views in SQL: what their names mean, whose rights apply, and what happens when their tables change."""

import functools

import pytest
from adbc_driver_flightsql import dbapi

from lakehouse import views
from lakehouse.platform import ADMIN, Lake
from lakehouse.query import CatalogRelay
from lakehouse.query_definitions import refusal
from lakehouse.rest import Namespace, succeeded

SECRET = "a secret of sufficient length"
CLIENTS = [
    {"access_key": "writer", "secret_key": SECRET, "mode": "read_write"},
    {"access_key": "team", "secret_key": SECRET, "mode": "admin", "prefixes": ["nilas/tables/team/"]},
]
WRITER, TEAM = ((client["access_key"], SECRET) for client in CLIENTS)


@pytest.fixture(scope="module")
def lake(tmp_path_factory):
    with Lake(tmp_path_factory.mktemp("lake"), clients=CLIENTS) as started:
        yield started


@pytest.fixture
def space(lake):
    return Namespace(lake.platform)


@pytest.fixture
def sql(lake, space):
    """Runs statements in a new namespace with the table `t`."""

    def run(text, credential=ADMIN, **fields):
        body = {"sql": text, "schema": space.name, **fields}
        return lake.query.request("POST", "/v1/query", body, credential=credential).checked().json()["rows"]

    run("CREATE TABLE t AS SELECT * FROM (VALUES (1, 10), (2, 20), (3, 30)) v(id, n)")
    return run


def test_a_view_is_created_shown_replaced_renamed_and_dropped(sql, space):
    text = "select id, sum(n) * 1.5, [{'Ä': id}] -- größe;\r\nfrom t group by 1"
    sql(f"""CREATE VIEW v ("I.d" COMMENT 'it''s', Total, list) COMMENT 'sums' AS {text};""")
    sql("CREATE VIEW IF NOT EXISTS v AS SELECT 1")
    assert sql('SELECT v.TOTAL::INT, list FROM v WHERE "I.d" = $1', params=[2]) == [[30, [{"Ä": 2}]]]
    [[shown]] = sql("SHOW CREATE VIEW v")
    assert shown.endswith(f"AS {text}") and "'sums'" in shown and "'it''s'" in shown
    sql("ALTER VIEW v RENAME TO w")
    sql('CREATE VIEW "ä +/%" AS SELECT 1')
    sql(shown, schema=None)
    assert sql("SHOW CREATE VIEW v") == [[shown]]
    sql("CREATE OR REPLACE VIEW w AS SELECT id FROM t ORDER BY id DESC")
    assert sql("SELECT * FROM w LIMIT 2") == [[3], [2]]
    for statement in ['DROP VIEW "ä +/%"', "DROP VIEW v", "DROP VIEW IF EXISTS v", "ALTER VIEW IF EXISTS v RENAME TO x"]:
        sql(statement)
    assert sql("SHOW VIEWS") == [["lake", space.name, "w"]]


def test_the_statement_around_a_view_does_not_change_its_meaning(lake, sql, space):
    other = Namespace(lake.platform).name
    sql(f"CREATE TABLE {other}.t AS SELECT 100 AS id")
    sql("ALTER TABLE t CREATE TAG first")
    totals = "WITH s AS (SELECT sum(id) AS id FROM t {}) SELECT id FROM s"
    sql(f"CREATE VIEW {other}.live AS {totals.format('')}")
    sql(f"CREATE VIEW {other}.tagged AS " + totals.format("FOR VERSION AS OF 'first'"))
    sql(f"INSERT INTO t SELECT id, 0 FROM {other}.live")
    assert sql("WITH t AS (SELECT 0 AS id) SELECT a.id, b.id + 0, (SELECT id FROM t) FROM live a, tagged b", schema=other) == [[12, 6, 0]]
    assert space.name in sql(f"SHOW CREATE VIEW {other}.live")[0][0]
    sql("CREATE VIEW large AS SELECT * FROM t WHERE n > 10")
    sql("MERGE INTO t USING large l ON t.id = l.id - 1 WHEN MATCHED THEN UPDATE SET n = l.n")
    sql("DELETE FROM t WHERE NOT EXISTS (SELECT 1 FROM large l WHERE l.id = t.id + 1)")
    assert sql("SELECT * FROM large ORDER BY id") == [[1, 20], [2, 30]]


def test_a_with_query_on_a_random_view_has_one_result(sql):
    sql("CREATE VIEW drawn AS SELECT random() AS r FROM t")
    sql("CREATE VIEW nested AS SELECT r FROM drawn")
    assert sql("WITH w AS (SELECT r FROM nested) SELECT count(*) FROM w a JOIN w b USING (r)") == [[3]]


def test_a_view_keeps_its_columns_when_its_table_gains_or_moves_one(sql):
    sql("CREATE VIEW star AS SELECT DISTINCT * FROM t")
    sql("CREATE VIEW pairs AS SELECT count(*) FROM t a NATURAL JOIN t b")
    sql("ALTER TABLE t ADD COLUMN word VARCHAR FIRST")
    sql("ALTER TABLE t ALTER COLUMN n FIRST")
    sql("INSERT INTO t (id, n, word) VALUES (1, 10, 'a')")
    assert sql("SELECT * FROM star ORDER BY id") == [[1, 10], [2, 20], [3, 30]]
    assert sql("SELECT * FROM pairs") == [[6]]


def test_a_view_follows_its_columns_by_field_id(sql):
    sql("CREATE TABLE consents AS SELECT 2 AS id, 3 AS other, 4 AS unused, {'a': 5, 'b': 6} AS pair")
    sql("CREATE VIEW recipients AS SELECT id FROM t WHERE id IN (SELECT id FROM consents)")
    sql("CREATE VIEW member AS SELECT pair.a FROM consents")
    for change in ["RENAME COLUMN id TO code", "RENAME COLUMN other TO id", "DROP COLUMN unused", "RENAME COLUMN pair TO two"]:
        sql(f"ALTER TABLE consents {change}")
        assert (sql("SELECT * FROM recipients"), sql("SELECT * FROM member")) == ([[2]], [[5]]), change
    for change in ["RENAME COLUMN two.a TO c", "RENAME COLUMN two.b TO a", "DROP COLUMN code"]:
        sql(f"ALTER TABLE consents {change}")
    assert "id that it reads is gone" in str(refusal(sql, "SELECT * FROM recipients"))
    refusal(sql, "SELECT * FROM member")
    # Another table has other IDs, so its columns are found by name.
    sql("DROP TABLE consents")
    sql("CREATE TABLE consents AS SELECT 1 AS other, 3 AS id")
    assert sql("SELECT * FROM recipients") == [[3]]
    sql("CREATE OR REPLACE TABLE consents AS SELECT 1 AS id")
    assert sql("SELECT * FROM recipients") == [[1]]


def test_a_view_without_field_ids_finds_its_columns_by_name(sql, space):
    """As release 0.2.0 stored it, in which the sum of a rank and an integer was a decimal."""
    text = "SELECT rank() OVER (ORDER BY id) + 1 AS id FROM t WHERE id IN (SELECT id FROM u)"
    sql("CREATE TABLE u AS SELECT 2 AS id")
    request = views.creation("old", nilas=text)
    request["schema"] = {"type": "struct", "fields": [{"id": 1, "name": "id", "type": "decimal(21, 0)", "required": False}]}
    request["view-version"] |= {"summary": {"nilas.source-columns": '[["id","n"],["id"]]'}, "default-namespace": [space.name]}
    succeeded(space.request("POST", "views", request))
    assert sql("SELECT * FROM old") == [["2"]]
    sql("ALTER TABLE u RENAME COLUMN id TO code")
    assert "id that it reads is gone" in str(refusal(sql, "SELECT * FROM old"))


def test_each_use_checks_columns_and_cycles(sql):
    sql("CREATE VIEW star (a, b) AS SELECT * FROM t")
    sql("CREATE VIEW named AS SELECT n FROM t")
    for change, view, problem in [
        ("DROP COLUMN n", "star", "n that it reads is gone"),
        ("ADD COLUMN n BIGINT", "named", "n that it reads is gone"),
        ("RENAME TO u", "named", ".t does not exist"),
    ]:
        sql(f"ALTER TABLE t {change}")
        assert problem in str(refusal(sql, f"SELECT (SELECT count(*) FROM {view}) FROM (SELECT 1 AS n)"))
    sql("CREATE TABLE t AS SELECT 'ten' AS n")
    assert "varchar instead of bigint" in str(refusal(sql, "SELECT * FROM named"))
    sql("CREATE VIEW a AS SELECT 1 AS id")
    sql("CREATE VIEW b AS SELECT id FROM a")
    sql("CREATE VIEW c AS SELECT id FROM b")
    assert "refers to itself" in str(refusal(sql, "CREATE OR REPLACE VIEW a AS SELECT id FROM c"))
    sql("DROP VIEW a")
    sql("ALTER VIEW c RENAME TO a")
    assert "refers to itself" in str(refusal(sql, "SELECT * FROM b"))


def test_what_a_view_cannot_do_is_refused(sql, space):
    sql("CREATE VIEW v AS " + " UNION ALL ".join(["SELECT id FROM t"] * 20))
    doubling = ", ".join(f"w{n + 1} AS (SELECT * FROM w{n} UNION ALL SELECT * FROM w{n})" for n in range(8))
    for statement, problem in {
        "INSERT INTO v VALUES (1)": "is a view",
        "DROP TABLE v": "is a view",
        "SELECT * FROM v VERSION AS OF 1": "is a view",
        'SELECT * FROM "v$files"': "is a view",
        "CREATE OR REPLACE TABLE v AS SELECT 1 AS id": "view",
        "CREATE OR REPLACE VIEW t AS SELECT 1": "already exists",
        "CREATE VIEW v AS SELECT 1": "already exists",
        "DROP VIEW t": "does not exist",
        "ALTER VIEW IF EXISTS v RENAME TO absent.v": "does not exist",
        "CREATE VIEW w (a) AS SELECT * FROM t": "has 2",
        "CREATE VIEW w (a, A) AS SELECT * FROM t": "repeated",
        f"WITH w0 AS (SELECT * FROM v), {doubling} SELECT * FROM w8": "10000 steps",
    }.items():
        assert problem in str(refusal(sql, statement)), statement
    assert "parameters" in str(refusal(sql, "CREATE VIEW w AS SELECT $1", params=[1]))
    for number in range(33):
        succeeded(views.create(space, f"v{number}", nilas=f"SELECT id FROM {space.name}.v{number + 1}"))
    assert "32 deep" in str(refusal(sql, "SELECT * FROM v0"))


def test_another_dialect_is_listed_but_never_run(lake, sql, space):
    succeeded(views.create(space, "theirs", spark="SELECT 7 / 2"))
    succeeded(views.create(space, "shared", spark="SELECT 0", Nilas="SELECT 7 / 2"))
    assert sql("SELECT id FROM shared") == [[3]]
    for statement in ["SELECT * FROM theirs", "SHOW CREATE VIEW theirs", "CREATE OR REPLACE VIEW shared AS SELECT 1"]:
        assert "dialect spark" in str(refusal(sql, statement))
    sql("CREATE OR REPLACE VIEW shared WITH ('replace.drop-dialect.allowed' = true) AS SELECT 1 AS one")
    assert sql("DESCRIBE theirs") == [["id", "bigint", True]]

    def listed(columns, table):
        return sql(f"SELECT {columns} FROM information_schema.{table} WHERE table_schema = '{space.name}' ORDER BY table_name, 1")

    assert listed("table_type", "tables") == [["VIEW"], ["BASE TABLE"], ["VIEW"]]
    assert listed("column_name", "columns") == [["one"], ["id"], ["n"], ["id"]]
    assert listed("dialect, view_definition", "views") == [["nilas", "SELECT 1 AS one"], ["spark", "SELECT 7 / 2"]]
    with dbapi.connect(f"grpc://127.0.0.1:{lake.query.port}", db_kwargs={"username": ADMIN[0], "password": ADMIN[1]}, autocommit=True) as flight:
        [catalog] = flight.adbc_get_objects(db_schema_filter=space.name, table_types_filter=["VIEW"]).read_all().to_pylist()
    found = {it["table_name"]: it["table_columns"][0]["column_name"] for it in catalog["catalog_db_schemas"][0]["db_schema_tables"]}
    assert found == {"shared": "one", "theirs": "id"}


def test_a_view_without_its_file_is_listed_and_can_be_dropped(lake, sql, space):
    file = succeeded(views.create(space, "lost"))["metadata-location"]
    lake.endpoint.boto3().delete_object(Bucket="lake", Key=file.removeprefix("s3://lake/"))
    assert sql("SELECT dialect FROM information_schema.views WHERE table_name = 'lost'") == [[None]]
    sql("DROP VIEW lost")


def test_the_callers_rights_apply(sql):
    sql("CREATE SCHEMA team")
    sql("CREATE VIEW team.report AS SELECT * FROM t")
    sql("CREATE VIEW private AS SELECT 1")
    sql("CREATE VIEW team.own AS SELECT 1", TEAM)
    assert sql("SELECT * FROM team.own", TEAM) == [[1]]
    assert sql("SELECT count(*) FROM team.report", WRITER) == [[3]]
    assert sql("SHOW SCHEMAS", TEAM) == [["lake", "team"]] and sql("SHOW VIEWS", TEAM) == []
    changes = ["CREATE VIEW v AS SELECT 1", "CREATE OR REPLACE VIEW private AS SELECT 2", "DROP VIEW private", "ALTER VIEW private RENAME TO v"]
    reads = ["SELECT * FROM team.report", "SELECT * FROM private", "SHOW CREATE VIEW private", "CREATE VIEW team.v AS SELECT * FROM t"]
    for key, statements in [(WRITER, changes), (TEAM, changes + reads)]:
        assert [refusal(sql, it, key).status for it in statements] == [403] * len(statements)


def test_an_outside_catalog_is_asked_once_for_each_table(query):
    with CatalogRelay(query.seaweed) as relay, query.start(catalog_url=relay.url) as process:
        sql = functools.partial(process.sql, schema=process.namespace())

        def requests(statement):
            relay.seen.clear()
            assert sql(statement) == [[1]]
            return sorted("/".join(it.path.split("/")[-2:]) for it, _ in relay.seen if "/namespaces/" in it.path)

        sql("CREATE TABLE t AS SELECT 1 AS id")
        sql("CREATE VIEW v AS SELECT 'a' AS word")
        sql("CREATE OR REPLACE VIEW v AS SELECT id FROM t")
        assert requests("SELECT * FROM t") == ["tables/t"]
        assert requests("SELECT count(*) FROM t, v a, v b") == ["tables/t", "tables/v", "views/v"]
        assert "exists" in str(refusal(sql, "CREATE TABLE v (id INT)"))
        sql("ALTER VIEW v RENAME TO w")
        assert [row[2] for row in sql("SHOW VIEWS")] == ["w"]
        sql("DROP VIEW w")
        # The ways in which a catalog without views responds.
        for status in (400, 403, 404, 406, 501):
            relay.intercept = lambda request, forward, status=status: (status, {}, b"") if "/views" in request.path else forward()
            assert sql("SHOW VIEWS") == [] and refusal(sql, "SELECT * FROM absent").status == 404
            assert "no endpoints for views" in str(refusal(sql, "CREATE VIEW v AS SELECT 1"))
