"""Who may read and change which tables through the query process, also when its caches are warm."""

import pyarrow
import pytest

from lakehouse.client import until
from lakehouse.query import OWN_KEY, QueryFailed
from lakehouse.query_tables import SERVICE_TOKEN, TableCatalog, values
from lakehouse.seaweed import OBJECT_BUCKET

SESSIONS = {"auth.session_secret": "a-session-secret-of-over-32-characters"}


def key(name):
    return name, f"{name}-secret-key"


def client(name, **scope):
    return {"access_key": name, "secret_key": key(name)[1], **scope}


def refusal(call, *arguments, **options):
    with pytest.raises(QueryFailed) as failure:
        call(*arguments, **options)
    return failure.value


def listed(process, namespace, credential):
    return [row[-1] for row in process.sql(f"SHOW TABLES FROM {namespace}", credential=credential)]


@pytest.fixture(scope="module")
def scripted(origin):
    with TableCatalog(origin) as catalog:
        yield catalog


@pytest.fixture(scope="module")
def process(query, scripted):
    """`narrow` covers the tables whose names begin with `mine`, and `sibling` only part of such a table's folder."""
    clients = [
        client("narrow", mode="read_only", prefixes=[f"{scripted.folder}/mine*"]),
        client("sibling", prefixes=[f"{scripted.folder}/mine/data/"]),
        client("elsewhere", buckets=["another"]),
    ]
    keys = {"query.table_ttl": "1h", "query.storage_key": query.access_key}
    catalogs = [scripted.item(**{"headers.X-Api-Key": "of-the-service", "headers.Polaris-Realm": "realm"})]
    with query.start(keys, clients=clients, catalogs=catalogs, node_keys=SESSIONS) as process:
        yield process


def test_a_key_reaches_only_the_tables_that_its_scope_covers(process, scripted):
    scripted.create("mine", 1)
    scripted.create("theirs", 2)
    assert [values(process, "mine"), values(process, "theirs")] == [[1], [2]]
    assert values(process, "mine", credential=key("narrow")) == [1]
    for name, table in [("narrow", "theirs"), ("sibling", "mine"), ("elsewhere", "mine")]:
        for statement in ["SELECT count(*) FROM db.{}", "DESCRIBE db.{}", 'SELECT * FROM db."{}$files"']:
            error = refusal(process.sql, statement.format(table), credential=key(name))
            assert error.status == 403 and scripted.folder not in error.message
        assert process.request("GET", f"/v1/tables/db.{table}/snapshot", credential=key(name)).status == 403
    assert refusal(process.sql, "DROP TABLE db.theirs", credential=key("sibling")).status == 403
    assert [each for each in scripted.requests if each.method == "DELETE"] == []
    visible = listed(process, "db", key("narrow"))
    assert "mine" in visible and all(name.startswith("mine") for name in visible)
    assert listed(process, "db", key("elsewhere")) == []


def test_a_key_sees_only_the_namespaces_in_which_it_may_load_a_table(process, scripted):
    scripted.create("mine", 1)
    hidden = scripted.create("hidden", 1)
    scripted.put_table("private", "t", hidden.metadata_location, hidden.metadata)
    scripted.put_namespace("empty")
    everything = ["db", "empty", "private"]
    for credential, expected in [(OWN_KEY, everything), ("alice", everything), (key("narrow"), ["db"]), (key("elsewhere"), [])]:
        assert [row[-1] for row in process.sql("SHOW SCHEMAS", credential=credential)] == expected


def test_a_table_cannot_lead_its_reader_to_the_files_of_another(process, scripted):
    secret = scripted.append("secret", scripted.create("secret", 1), 42)
    scripted.commit("mine_too", scripted.create("mine_too", 1), secret)
    assert values(process, "mine_too") == [1, 42]
    for credential in (key("narrow"), "alice"):
        # The sort reads both files before the response starts; a later failure would abort it instead.
        error = refusal(process.sql, "SELECT n FROM db.mine_too ORDER BY n", credential=credential)
        assert error.status == 403 and "outside" in error.message


def test_a_token_goes_to_the_catalog_without_the_configured_credentials(process, scripted):
    scripted.create("tokens", 1)
    asked = len(scripted.requests)
    assert values(process, "tokens") == values(process, "tokens", credential="alice") == [1]
    own, alice = scripted.asked("*/tables/tokens", asked)
    assert (own.bearer, alice.bearer) == (SERVICE_TOKEN, "alice")
    assert "x-api-key" in own.headers and "x-iceberg-access-delegation" not in own.headers
    assert alice.headers["polaris-realm"] == "realm"
    assert not [each for each in scripted.requests if each.bearer == "alice" and "x-api-key" in each.headers]
    scripted.play("*/tables/tokens", status=403, times=1)
    assert refusal(values, process, "tokens", credential="bob").status == 403
    for statement in ("SELECT n FROM db.tokens", "SELECT 1"):
        assert refusal(process.sql, statement, credential="unknown").status == 401


def test_files_are_read_with_each_callers_own_vended_credentials(process, scripted, origin, monkeypatch):
    table = scripted.create("vended", 1)

    def vend(secret):
        config = {"s3.access-key-id": origin.access_key, "s3.secret-access-key": secret}
        monkeypatch.setattr(scripted, "lend", lambda *_: [{"prefix": table.location, "config": config}])

    vend(origin.secret_key)
    # The third query finds the column cached.
    assert [values(process, "vended", credential="alice") for _ in range(3)] == [[1]] * 3
    vend("a-wrong-secret")
    error = refusal(values, process, "vended", credential="bob")
    assert error.status == 403
    assert values(process, "vended", credential="alice") == [1]
    shown = error.message + process.text() + str(process.sql("EXPLAIN ANALYZE SELECT n FROM db.vended", credential="alice"))
    assert origin.secret_key not in shown and "a-wrong-secret" not in shown


def test_vended_credentials_that_have_expired_are_named_as_the_cause(process, scripted, origin, monkeypatch):
    table = scripted.create("expired", 1)
    config = {"s3.access-key-id": origin.access_key, "s3.secret-access-key": origin.secret_key}
    config["s3.session-token-expires-at-ms"] = "1000"
    monkeypatch.setattr(scripted, "lend", lambda *_: [{"prefix": table.location, "config": config}])
    error = refusal(values, process, "expired", credential="alice")
    assert error.status == 403 and "expired during the statement" in error.message


def test_a_token_without_usable_storage_credentials_is_told_the_setting(query, scripted, origin, monkeypatch):
    scripted.create("keyless", 1)
    catalogs = [scripted.item(), {"name": "open", "url": scripted.url}]
    with query.start(catalogs=catalogs) as process:
        error = refusal(values, process, "keyless", credential="alice", catalog="lake")
        assert error.status == 403 and "query.storage_key" in error.message
        config = {"s3.access-key-id": origin.access_key, "s3.secret-access-key": origin.secret_key}
        monkeypatch.setattr(scripted, "lend", lambda *_: [{"prefix": f"s3://{OBJECT_BUCKET}/", "config": config}])
        error = refusal(values, process, "keyless", credential="bob", catalog="lake")
        assert error.status == 403 and "auth.session_secret" in error.message
        error = refusal(values, process, "keyless", credential="alice", catalog="open")
        assert error.status == 401 and "without authentication" in error.message


def test_revocation_takes_effect_within_the_ttl(query, scripted, tmp_path):
    scripted.create("revoked", 1)
    scripted.tokens.add("carol")
    file = tmp_path / "credentials.toml"

    def write_key(prefix):
        new = tmp_path / "new.toml"
        new.touch(0o600)
        new.write_text(f'[[credentials]]\naccess_key = "dave"\nsecret_key = "{key("dave")[1]}"\nprefixes = ["{prefix}"]\n')
        new.rename(file)

    def status(credential):
        return process.request("POST", "/v1/query", {"sql": "SELECT count(*) FROM db.revoked"}, credential=credential).status

    write_key(scripted.folder)
    keys = {"query.table_ttl": "300ms", "query.storage_key": query.access_key}
    with query.start(keys, catalogs=[scripted.item()], node_keys={"auth.credentials_file": file}) as process:
        assert [status("carol"), status(key("dave"))] == [200, 200]
        scripted.tokens.remove("carol")
        write_key("another/")
        until("both refusals", lambda: [status("carol"), status(key("dave"))] == [401, 403], 20)
        assert status("alice") == 200


def test_changes_need_the_mode_and_a_scope_that_covers_the_table(query):
    namespace = query.namespace()
    theirs = query.catalog.create_table(f"{namespace}.theirs", pyarrow.schema([("n", pyarrow.int64())]))
    clients = [
        client("reader", mode="read_only"),
        client("writer", mode="read_write"),
        client("owner", prefixes=[f"{namespace}/mine*"]),
    ]
    with query.start(clients=clients) as process:

        def run(name, statement):
            return process.sql(statement, credential=key(name), schema=namespace)

        run("owner", "CREATE TABLE mine (n BIGINT)")
        run("owner", "INSERT INTO mine VALUES (1)")
        run("writer", "INSERT INTO mine VALUES (2)")
        for name, statement, status in [
            ("reader", "INSERT INTO mine VALUES (3)", 403),
            ("reader", "DELETE FROM mine", 403),
            ("writer", "CREATE TABLE other (n BIGINT)", 403),
            ("writer", "DROP TABLE mine", 403),
            ("writer", f"CREATE SCHEMA {namespace}x", 403),
            ("owner", "INSERT INTO theirs VALUES (3)", 403),
            ("owner", "CREATE TABLE other (n BIGINT)", 403),
            ("owner", "CREATE TABLE mine (n BIGINT)", 409),
        ]:
            assert refusal(run, name, statement).status == status, (name, statement)
        # SeaweedFS responds to this with the existing table, which must not be dropped for being out of scope.
        assert refusal(run, "owner", "CREATE TABLE theirs (n BIGINT)").status in (403, 409)
        assert run("reader", "SELECT n FROM mine ORDER BY n") == [[1], [2]]
    assert sorted(query.catalog.list_tables(namespace)) == [(namespace, "mine"), (namespace, "theirs")]
    assert query.catalog.load_table(f"{namespace}.theirs").metadata == theirs.metadata


def test_listings_follow_pages_and_nested_namespaces(query, origin):
    with TableCatalog(origin) as catalog:
        catalog.page_size = 2
        table = catalog.create("t", 7)
        for name in "abcde":
            catalog.put_table(("outer", "in ner"), name, table.metadata_location, table.metadata)
            catalog.put_namespace(name)
        with query.start(catalogs=[catalog.item()]) as process:
            schemas = [row[-1] for row in process.sql("SHOW SCHEMAS")]
            assert schemas == ["a", "b", "c", "d", "db", "e", "outer", "outer.in ner"]
            assert listed(process, '"outer.in ner"', "alice") == list("abcde")
            assert process.sql('SELECT n FROM "outer.in ner".e') == [[7]]
