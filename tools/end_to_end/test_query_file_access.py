"""What the query process has cached of a file reaches only the callers whom the origin lets read that very file."""

import json
import secrets

import pytest

from lakehouse import handmade, policy_bucket
from lakehouse.client import until
from lakehouse.handmade import FILE_ID, place
from lakehouse.policy_bucket import Key
from lakehouse.query import OWN_KEY, QueryFailed, QueryProcess
from lakehouse.query_tables import TableCatalog, values
from lakehouse.recorder import Recorder
from lakehouse.search import VectorTable, random_vectors, rows_of
from lakehouse.tables import TABLE_BUCKET
from lakehouse.vending_lake import Lake
from test_query_table_access import SESSIONS, client, key, refusal

pytestmark = pytest.mark.usefixtures("needs_node")

# An access key with its own identity at the origin, and a token for which the catalog vends a new key with each load.
callers = pytest.mark.parametrize("caller", [key("analyst"), "analyst"], ids=["key", "token"])
SEARCH = "SELECT id FROM vector_search('{}', 'embedding', [1, 0, 0, 0], 30)"
TRAVERSAL = "SELECT node FROM graph_hops('{}', 'id', 'id', [15], 1)"
SCAN = "SELECT id FROM {} ORDER BY id"


class RestrictedLake(Lake):
    """Its bucket refuses the files in `analyst.denied` to that key, and to those that are vended from then on."""

    def __init__(self):
        super().__init__()
        self.tokens = {"service", "analyst"}
        self.analyst = self.bucket.add(Key(("",), token=None))

    def vend(self, name, headers):
        if headers.get("authorization") != "Bearer analyst":
            return {}
        config = self.bucket.add(Key(("",), self.analyst.denied)).properties()
        return {"storage-credentials": [{"prefix": "s3://", "config": config}]}

    def deny(self, location):
        self.analyst.denied += (place(location)[1],)

    def new_table(self):
        return handmade.Table(self.bucket.endpoint, f"s3://{TABLE_BUCKET}/{secrets.token_hex(6)}")

    def publish(self, location, metadata):
        name = f"t{secrets.token_hex(6)}"
        self.put_table("db", name, location, metadata)
        return f"db.{name}"

    def copy(self, table):
        """Takes over a table that PyIceberg has written, and returns its name here."""
        loaded = table.load()
        bucket, folder = place(loaded.location())
        for each in table.s3.list_objects_v2(Bucket=bucket, Prefix=f"{folder}/")["Contents"]:
            self.bucket.objects[each["Key"]] = table.s3.get_object(Bucket=bucket, Key=each["Key"])["Body"].read()
        return self.publish(loaded.metadata_location, json.loads(loaded.metadata.model_dump_json()))

    def start(self, folder, keys=None, node_keys=None, node=None):
        analyst = client("analyst", origin_access_key=self.analyst.access, origin_secret_key=self.analyst.secret)
        catalogs = [self.settings(token="service", include=["none.*"])]
        node_keys = SESSIONS | (node_keys or {})
        return QueryProcess(self.bucket, folder, keys, clients=[analyst], catalogs=catalogs, node=node, node_keys=node_keys)


@pytest.fixture(scope="module")
def lake():
    with pytest.MonkeyPatch.context() as patch, RestrictedLake() as lake:
        patch.setattr(policy_bucket, "BUCKET", TABLE_BUCKET)
        yield lake


@pytest.fixture(scope="module")
def process(lake, tmp_path_factory):
    with lake.start(tmp_path_factory.mktemp("query")) as process:
        yield process


def three_files(query):
    rows = rows_of(random_vectors(30, 4))
    return VectorTable(query, rows[:10], rows[10:20], rows[20:])


def warm(process, statement, credential=OWN_KEY):
    """The third run finds the columns cached."""
    return [process.sql(statement, credential=credential) for _ in range(3)][-1]


@callers
@pytest.mark.parametrize("statement", [SEARCH, TRAVERSAL, SCAN], ids=["vectors", "graph", "columns"])
def test_cached_rows_of_a_denied_file_are_refused(query, lake, process, caller, statement):
    table = three_files(query)
    statement = statement.format(lake.copy(table))
    lake.deny(max(file.file_path for file in table.files()))
    warm(process, statement)
    assert refusal(process.sql, statement, credential=caller).status == 403


@callers
def test_a_denied_index_is_refused(query, lake, process, caller):
    table = three_files(query)
    table.create_index()
    statement = SEARCH.format(lake.copy(table))
    [index] = table.statistics().values()
    lake.deny(index.statistics_path)
    assert refusal(process.sql, statement, credential=caller).status == 403
    warm(process, statement)
    assert refusal(process.sql, statement, credential=caller).status == 403


@callers
@pytest.mark.parametrize("denied", ["footer", "manifest", "manifest list"])
def test_other_cached_files_are_refused_and_the_rest_is_served(lake, process, caller, denied):
    table = lake.new_table()
    own = table.data(f"own-{FILE_ID}.parquet", [(1, "eu"), (2, "eu")])
    other = table.data(f"other-{FILE_ID}.parquet", [(7, "us")])
    table.commit([own])
    earlier = table.current
    name = lake.publish(table.commit([other]), table.metadata)
    location, statement = {
        # The footer's bounds show that no row matches, so no column is read.
        "footer": (other.path, f"SELECT n FROM {name} WHERE n > 7"),
        "manifest": (table.manifests[0].path, f'SELECT * FROM db."{name[3:]}$files"'),
        "manifest list": (table.manifest_list, f'SELECT * FROM db."{name[3:]}$files"'),
    }[denied]
    lake.deny(location)
    warm(process, statement)
    assert refusal(process.sql, statement, credential=caller).status == 403
    assert warm(process, f'SELECT n FROM db."{name[3:]}@{earlier}" ORDER BY n', caller) == [[1], [2]]


def test_a_denied_delete_file_is_refused_if_the_file_cache_is_on(lake, process, tmp_path):
    table = lake.new_table()
    table.commit([table.data(f"rows-{FILE_ID}.parquet", [(1, "k"), (2, "k")])])
    deletes = table.equality_deletes(f"deletes-{FILE_ID}.parquet", [2])
    statement = f"SELECT n FROM {lake.publish(table.commit([deletes]), table.metadata)} ORDER BY n"
    lake.deny(deletes.path)
    with lake.start(tmp_path, {"query.file_cache_bytes": "16MiB"}, node=process.node) as caching:
        assert warm(caching, statement) == [[1]]
        for caller in (key("analyst"), "analyst"):
            assert refusal(caching.sql, statement, credential=caller).status == 403


@callers
def test_a_cached_comparison_with_a_denied_file_is_refused(lake, process, caller):
    table = lake.new_table()
    old = table.data(f"old-{FILE_ID}.parquet", [(1, "k")])
    table.commit([old])
    since = table.current
    table.commit([table.data(f"new-{FILE_ID}.parquet", [(1, "k"), (2, "k")])], removed=[old], operation="overwrite")
    path = f"/v1/tables/{lake.publish(table.metadata_location, table.metadata)}/delta?since={since}"
    lake.deny(old.path)
    assert [row[0] for row in process.request("GET", path).checked().json()["rows"]] == [2]
    assert process.request("GET", path, credential=caller).status == 403


@pytest.mark.parametrize(
    ("caller", "requests"), [(OWN_KEY, 0), (key("analyst"), 0), ("analyst", 1)], ids=["node", "key", "token"]
)
def test_a_warm_repetition_checks_only_a_newly_vended_key(query, lake, process, tmp_path, caller, requests):
    name, traffic = lake.copy(three_files(query)), Recorder(process.node.endpoint, tmp_path)
    try:
        with lake.start(tmp_path / "query", {"query.node": traffic.endpoint.url}, node=process.node) as recorded:
            for statement in (each.format(name) for each in (SEARCH, TRAVERSAL, SCAN)):
                expected = warm(recorded, statement)
                assert warm(recorded, statement, caller) == expected
                mark = traffic.mark()
                assert recorded.sql(statement, credential=caller) == expected
                assert [each["range"] for each in traffic.since(mark)] == ["bytes=0-0"] * requests
    finally:
        traffic.stop()


@callers
def test_a_withdrawn_permission_ends_with_the_authorisation_ttl(query, lake, tmp_path, caller):
    table = three_files(query)
    statements = [each.format(lake.copy(table)) for each in (SEARCH, SCAN)]
    with lake.start(tmp_path, node_keys={"cache.authorisation_ttl": "300ms"}) as process:

        def statuses():
            return [process.request("POST", "/v1/query", {"sql": each}, credential=caller).status for each in statements]

        assert [statuses() for _ in range(3)] == [[200, 200]] * 3
        lake.deny(max(file.file_path for file in table.files()))
        until("both refusals", lambda: statuses() == [403, 403], 20)


MASK = {"required-column-projections": [{"field-id": 1, "action": "replace-with-null"}]}
RESTRICTIONS = {
    "mask": ({"read-restrictions": MASK}, "read-restrictions"),
    "filter": ({"read-restrictions": {"required-row-filter": False}}, "read-restrictions"),
    "unknown kind": ({"read-restrictions": {"required-delay": 5}}, "read-restrictions"),
    "server-side planning": ({"config": {"scan-planning-mode": "server"}}, "scan-planning-mode=server"),
    "empty": ({"read-restrictions": {"required-column-projections": [], "required-row-filter": None}}, None),
    "client-side planning": ({"read-restrictions": {}, "config": {"scan-planning-mode": "client"}}, None),
}


def test_a_table_that_its_catalog_restricts_is_refused_although_it_is_cached(query, origin):
    with TableCatalog(origin) as catalog, query.start(catalogs=[catalog.item()]) as process:
        table = catalog.create("people", 1, 2)
        for name, (members, reason) in RESTRICTIONS.items():
            assert values(process, "people") == [1, 2]
            body = {"metadata-location": table.metadata_location, "metadata": table.metadata} | members
            catalog.play("*/tables/people", 200, json.dumps(body).encode())
            if reason:
                for statement in ("SELECT n FROM db.people", "SELECT count(*) FROM db.people", 'SELECT * FROM db."people$files"'):
                    with pytest.raises(QueryFailed, match=reason):
                        process.sql(statement)
            else:
                assert values(process, "people") == [1, 2], name
            catalog.lift()


def test_a_catalog_can_demand_server_side_planning_for_all_its_tables(query, origin):
    with TableCatalog(origin) as catalog:
        table = catalog.create("people", 1, 2)
        catalog.play("/v1/config", 200, json.dumps({"defaults": {"scan-planning-mode": "server"}}).encode())
        with query.start(catalogs=[catalog.item()]) as process:
            with pytest.raises(QueryFailed, match="scan-planning-mode=server"):
                values(process, "people")
            body = {"metadata-location": table.metadata_location, "metadata": table.metadata, "config": {"scan-planning-mode": "client"}}
            catalog.play("*/tables/people", 200, json.dumps(body).encode())
            assert values(process, "people") == [1, 2]
