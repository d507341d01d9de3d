"""The built-in catalog's API: names, locations, tokens, pages, purges and bad input."""

import concurrent.futures
import gzip
import hashlib
import hmac
import json
import re
import time
import urllib.parse

import pyarrow
import pytest

from lakehouse import watch
from lakehouse.client import until
from lakehouse.platform import ADMIN, Lake
from lakehouse.rest import SCHEMA, Namespace, refusal, set_properties, succeeded

SECRET = "a secret of sufficient length"
CLIENTS = [
    {"access_key": "reader", "secret_key": SECRET, "mode": "read_only"},
    {"access_key": "writer", "secret_key": SECRET, "mode": "read_write"},
    {"access_key": "team", "secret_key": SECRET, "mode": "admin", "prefixes": ["team/"]},
]
READER, WRITER, TEAM = ((client["access_key"], SECRET) for client in CLIENTS)
ROWS = pyarrow.table({"id": [1, 2, 3]})


@pytest.fixture(scope="module")
def lake(tmp_path_factory):
    with Lake(tmp_path_factory.mktemp("lake"), clients=CLIENTS) as started:
        yield started


@pytest.fixture
def space(lake):
    return Namespace(lake.platform)


def on_disk(lake, location):
    return lake.data / location.removeprefix("s3://")


def files_in(lake, location):
    return {path for path in on_disk(lake, location).rglob("*") if path.is_file()}


def token(lake, credential=None, **form):
    body = urllib.parse.urlencode({"grant_type": "client_credentials", **form}).encode()
    return lake.platform.request("POST", "/catalog/v1/oauth/tokens", body, credential=credential)


def test_every_listed_endpoint_exists_and_needs_credentials(lake):
    endpoints = succeeded(lake.platform.request("GET", "/catalog/v1/config?warehouse=any"))["endpoints"]
    assert len(endpoints) == 24
    for endpoint in [*endpoints, "GET /v1/config"]:
        method, path = endpoint.replace("/{prefix}", "").format(namespace="none", table="none", view="none").split()
        assert b'"NotFoundException"' not in lake.platform.request(method, f"/catalog{path}").body, endpoint
        for credential in (None, "made-up", (ADMIN[0], "wrong")):
            assert lake.platform.request(method, f"/catalog{path}", credential=credential).status == 401
    assert refusal(lake.platform.request("GET", "/catalog/v1/namespaces/a/functions")).startswith("404 NotFoundException")


def test_a_token_can_be_exchanged_but_not_altered_or_kept(lake):
    def accepted(text):
        return lake.platform.request("GET", "/catalog/v1/namespaces", credential=text).status == 200

    def signed(expires_at):
        claims = f"{prefix}.{int(expires_at * 1000)}.{key}"
        return f"{claims}.{hmac.new(SECRET.encode(), claims.encode(), hashlib.sha256).hexdigest()}"

    first = succeeded(token(lake, client_id="reader", client_secret=SECRET))["access_token"]
    exchanged = token(lake, first, grant_type="urn:ietf:params:oauth:grant-type:token-exchange", subject_token=first)
    assert all(accepted(succeeded(response)["access_token"]) for response in (exchanged, token(lake, READER)))
    prefix, expiry, key, signature = first.split(".")
    assert not accepted(f"{prefix}.{int(expiry) + 1}.{key}.{signature}")
    assert accepted(signed(time.time() + 3600)) and not accepted(signed(time.time() - 1))
    assert token(lake, client_id="reader", client_secret="wrong").json()["error"] == "invalid_client"
    assert token(lake, READER, grant_type="password").json()["error"] == "unsupported_grant_type"


@pytest.mark.parametrize("name", ["a.b", "../../_nilas", "two words", "a+b", "50%2F?#", "заказы 注文", "tables"])
def test_names_are_data(lake, name):
    catalog, identifier = lake.pyiceberg(), (name, "namespaces", name)
    catalog.create_namespace(identifier[:2])
    catalog.create_table(identifier, ROWS.schema).append(ROWS)
    table = catalog.load_table(identifier)
    assert re.fullmatch(r"s3://lake/nilas/tables/(tables|\w+-[0-9a-f]{16})/namespaces/\w+-[0-9a-f]{12}", table.location(), re.ASCII)
    assert table.scan().to_arrow() == ROWS
    assert (catalog.list_namespaces(identifier[:1]), catalog.list_tables(identifier[:2])) == ([identifier[:2]], [identifier])
    renewed = succeeded(lake.platform.request("GET", f"/catalog/{table.config['client.refresh-credentials-endpoint']}"))
    assert [item["prefix"] for item in renewed["storage-credentials"]] == [table.location()]


def test_bad_requests_are_refused_and_change_nothing(space):
    before = succeeded(space.create("t"))["metadata-location"]
    field, harmless = SCHEMA["fields"][0], set_properties({"a": "b"})
    future = {"snapshot-id": 1, "timestamp-ms": time.time_ns(), "manifest-list": "s3://lake/l", "summary": {"operation": "append"}}
    for response, expected in [
        (space.commit("t", harmless, {"action": "enable-magic"}), "unknown variant `enable-magic`"),
        (space.request("POST", "tables/t", {"requirements": [{"type": "assert-magic"}], "updates": [harmless]}), "assert-magic"),
        (space.commit("t", harmless, {"action": "set-current-schema", "schema-id": 7}), "does not exist"),
        (space.commit("t", {"action": "upgrade-format-version", "format-version": 1}), "downgraded"),
        (space.commit("t", {"action": "add-snapshot", "snapshot": future}), "writer's clock"),
        (space.request("POST", "tables/t", b'{"updates": ['), "EOF"),
        (space.request("POST", "tables", b'{"schema": {"fields": [{"type": ' + b'{"element": ' * 100_000), "recursion limit"),
        (space.request("DELETE", "tables/t?purgeRequested=maybe"), "true or false"),
        (space.request("GET", "tables?pageSize=0"), "positive"),
        (space.create("u", schema={"fields": [field, field]}), "two fields"),
        (space.create("u", schema={"fields": [field | {"type": "bigint"}]}), "not an Iceberg type"),
        (space.create("u", schema={"fields": [field | {"type": "variant"}]}), "needs format version 3"),
        (space.create("u", **{"partition-spec": {"fields": [{"name": "d", "source-id": 1, "transform": "day"}]}}), "cannot apply"),
        (space.create("u", properties={"format-version": "4"}), "1 to 3"),
        (space.create("u", location="s3://no-such-bucket/u"), "no bucket"),
        *((space.create(name), "name") for name in ("", "..", "a\x1fb", "x" * 256)),
        (space.request("POST", "properties", {"updates": {"a": "x" * 5000}}), "at most 4096 bytes"),
    ]:
        assert re.match(f"400 BadRequestException: .*{expected}", refusal(response))
    assert refusal(space.commit("t", set_properties({"a": "x" * (16 << 20)}))).startswith("413")
    assert refusal(space.request("POST", "properties", {"updates": {"a": "b"}, "removals": ["a"]})).startswith("422")
    assert space.load("t")["metadata-location"] == before
    assert succeeded(space.request("GET", "tables"))["identifiers"] == [space.identifier("t")]


def test_missing_and_empty_can_be_told_apart(lake, space):
    send, missing = lake.platform.request, Namespace(lake.platform, "missing")
    assert succeeded(space.request("GET", "tables")) == {"identifiers": []}
    assert succeeded(send("GET", f"/catalog/v1/namespaces?parent={space.name}")) == {"namespaces": []}
    for path in (f"{missing.path}/tables", "/catalog/v1/namespaces?parent=missing"):
        assert refusal(send("GET", path)).startswith("404 NoSuchNamespaceException")
    succeeded(space.create("t"))
    paths = [space.path, f"{space.path}/tables/t", missing.path, f"{space.path}/tables/u"]
    assert [send("HEAD", path).status for path in paths] == [204, 204, 404, 404]
    assert refusal(send("DELETE", space.path)).startswith("409 NamespaceNotEmptyException")


def test_a_replacement_with_an_old_sequence_number_does_not_lower_the_tables(space):
    def add(snapshot_id, number):
        ids = {"snapshot-id": snapshot_id, "sequence-number": number, "timestamp-ms": 1}
        snapshot = ids | {"manifest-list": "s3://lake/list", "summary": {"operation": "append"}}
        return space.commit("t", {"action": "add-snapshot", "snapshot": snapshot})

    succeeded(space.create("t"))
    assert [add(*each).status for each in enumerate([2, 2, 1, -1], 1)] == [200, 200, 200, 400]
    assert space.load("t")["metadata"]["last-sequence-number"] == 2


def test_registering_replaces_a_table_only_on_request(space):
    first = {"name": "t", "metadata-location": succeeded(space.create("t"))["metadata-location"]}
    succeeded(space.commit("t", set_properties({"a": "b"})))
    assert refusal(space.request("POST", "register", first)).startswith("409 AlreadyExistsException")
    succeeded(space.request("POST", "register", first | {"overwrite": True}))
    assert space.load("t")["metadata-location"] == first["metadata-location"]


def test_no_two_tables_share_a_folder(lake, space):
    root = f"s3://lake/{space.name}"
    for name in ("orders", "orders2"):
        succeeded(space.create(name, location=f"{root}/{name}/"))
    succeeded(space.commit("orders", {"action": "set-location", "location": f"{root}/moved"}))
    before = files_in(lake, "s3://lake")
    taken = [root, f"{root}/orders", f"{root}/moved/data", f"{root}/moved".replace("s3:", "s3a:")]
    reserved = ["s3://lake", "s3://lake/nilas", "s3://lake/nilas/tables", "s3://lake/nilas/_nilas/x", "s3://lake/_nilas"]
    for location in [*taken, *reserved, f"{root}/x/../moved", f"{root}//moved", "file:///tmp/t"]:
        for response in (
            space.create("new", location=location),
            space.create("new", location=location, **{"stage-create": True}),
            space.commit("orders2", {"action": "set-location", "location": location}),
            space.commit("orders2", set_properties({"write.data.path": location})),
        ):
            assert refusal(response).startswith("400"), location
    move = {"updates": [{"action": "set-location", "location": f"{root}/both"}]}
    assert refusal(space.transaction({"orders": move, "orders2": move})).startswith("400")
    assert files_in(lake, "s3://lake") == before


def test_a_moved_table_stays_readable_with_its_vended_credentials(lake, space):
    catalog, name = lake.pyiceberg(), (space.name, "t")
    catalog.create_table(name, ROWS.schema).append(ROWS)
    succeeded(space.commit("t", {"action": "set-location", "location": f"s3://lake/{space.name}"}))
    catalog.load_table(name).append(ROWS)
    assert catalog.load_table(name).scan().to_arrow().num_rows == 6


def test_modes_and_prefixes_decide_what_a_key_may_do(space):
    succeeded(space.create("t"))
    own = {"name": "own", "schema": SCHEMA, "location": f"s3://lake/team/{space.name}"}
    elsewhere = f"s3://lake/elsewhere/{space.name}"
    for request, expected in [
        (("GET", "tables/t"), [200, 200, 403]),
        (("POST", "tables/t", {"updates": [set_properties({"a": "b"})]}), [403, 200, 403]),
        (("POST", "properties", {"updates": {"location": own["location"]}}), [403, 403, 403]),
        (("DELETE", "tables/t"), [403, 403, 403]),
        (("POST", "tables", own | {"location": None}), [403, 403, 403]),
        (("POST", "tables", own), [403, 403, 200]),
        (("POST", "tables/own", {"updates": [{"action": "set-location", "location": elsewhere}]}), [403, 403, 403]),
        (("POST", "tables/own", {"updates": [set_properties({"write.data.path": elsewhere})]}), [403, 403, 403]),
        (("POST", "register", {"name": "copy", "metadata-location": space.load("t")["metadata-location"]}), [403, 403, 403]),
    ]:
        assert [space.request(*request, credential=key).status for key in (READER, WRITER, TEAM)] == expected, request
    assert succeeded(space.request("GET", "tables", credential=TEAM))["identifiers"] == [space.identifier("own")]


def test_pages_survive_changes_between_them(space):
    for name in "abcde":
        succeeded(space.create(name))
    pages, page_token = [], ""
    while page_token is not None:
        page = succeeded(space.request("GET", f"tables?pageSize=2&pageToken={page_token}"))
        pages.append("".join(each["name"] for each in page["identifiers"]))
        succeeded(space.request("DELETE", f"tables/{pages[-1][-1]}"))
        page_token = page.get("next-page-token")
    assert pages == ["ab", "cd", "e"]


def test_the_etag_changes_with_the_table_and_with_the_credentials(space):
    def revalidate(between=lambda: None, credential=ADMIN):
        etag = space.request("GET", "tables/t").headers["etag"]
        between()
        return space.request("GET", "tables/t", headers={"If-None-Match": etag}, credential=credential).status

    succeeded(space.create("t"))
    # The credentials are renewed every few minutes, which can fall into one of the two.
    assert 304 in (revalidate(), revalidate(lambda: succeeded(space.commit("t"))))
    assert revalidate(credential=READER) == 200
    assert revalidate(lambda: succeeded(space.commit("t", set_properties({"a": "b"})))) == 200


def test_of_simultaneous_creations_one_wins(lake, space):
    def create(_):
        namespace = lake.platform.request("POST", "/catalog/v1/namespaces", {"namespace": [space.name, "child"]})
        return namespace.status, space.create("t").status

    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        for statuses in zip(*pool.map(create, range(8)), strict=True):
            assert sorted(statuses) == [200] + [409] * 7


def test_only_a_purge_deletes_files_and_only_in_the_location(lake, space):
    catalog, root, name = lake.pyiceberg(), f"s3://lake/{space.name}", (space.name, "orders")
    catalog.create_table((space.name, "orders2"), ROWS.schema, f"{root}/orders2").append(ROWS)
    table = catalog.create_table(name, ROWS.schema, f"{root}/orders", properties={"write.data.path": f"{root}/orders-data"})
    table.append(ROWS)
    succeeded(space.commit("orders2", set_properties({"gc.enabled": "false"})))
    everything, own = files_in(lake, root), files_in(lake, table.location())
    catalog.drop_table(name)
    assert catalog.register_table(name, table.metadata_location).scan().to_arrow() == ROWS
    assert "gc.enabled" in refusal(space.request("DELETE", "tables/orders2?purgeRequested=true"))
    catalog.purge_table(name)
    assert own and files_in(lake, root) == everything - own


def test_a_name_that_is_used_again_gets_another_location(space):
    first = succeeded(space.create("t"))["metadata"]["location"]
    succeeded(space.request("DELETE", "tables/t"))
    assert succeeded(space.create("t"))["metadata"]["location"] != first


def test_a_namespace_suggests_a_usable_location(lake, space):
    folder = succeeded(lake.platform.request("GET", space.path))["properties"]["location"]
    assert folder == f"s3://lake/nilas/tables/{space.name}"
    succeeded(space.create("t", location=f"{folder}/t"))


def test_registering_checks_the_file_and_trusts_no_path_in_it(lake, space):
    other = succeeded(space.create("other"))
    log = [{"timestamp-ms": 1, "metadata-file": other["metadata-location"]}]
    metadata = other["metadata"] | {"location": f"s3://lake/{space.name}", "metadata-log": log}

    def register(file, content):
        if content is not None:
            lake.node.endpoint.boto3().put_object(Bucket="lake", Key=f"{space.name}/{file}", Body=content)
        return space.request("POST", "register", {"name": "t", "metadata-location": f"s3://lake/{space.name}/{file}"})

    for file, content, expected in [
        ("missing", None, "does not exist"),
        ("empty", b"", "is empty"),
        ("text", b"id,name", "is invalid"),
        ("copy", json.dumps(other["metadata"]), "outside its table's location"),
    ]:
        assert re.match(f"400 .*{expected}", refusal(register(file, content)))
    succeeded(register("v7.gz.metadata.json", gzip.compress(json.dumps(metadata).encode())))
    committed = succeeded(space.commit("t", set_properties({"write.metadata.previous-versions-max": "1"})))
    assert "/metadata/00008-" in committed["metadata-location"] and len(committed["metadata"]["metadata-log"]) == 1
    assert on_disk(lake, other["metadata-location"]).exists()


@pytest.mark.long
def test_old_metadata_files_are_deleted(lake, space):
    succeeded(space.create("t"))
    # Together these are more commits than the 256 whose IDs the catalog's state keeps.
    for commits, limit, files in [(105, {}, 101), (155, {"write.metadata.previous-versions-max": "2"}, 3)]:
        for number in range(commits):
            table = succeeded(space.commit("t", set_properties({"number": str(number), **limit})))
        kept = [table["metadata-location"], *(entry["metadata-file"] for entry in table["metadata"]["metadata-log"])]
        assert len(kept) == files
        assert files_in(lake, table["metadata"]["location"]) == {on_disk(lake, file) for file in kept}


def test_the_node_hears_of_each_commit(tmp_path):
    with Lake(tmp_path, catalog_keys={"poll_interval": "1h", "listing_interval": "1h"}) as lake:
        space = Namespace(lake.platform)
        succeeded(space.create("t"))
        for value in "ab":
            location = succeeded(space.commit("t", set_properties({"a": value})))["metadata-location"]
            until("the node knows the commit", lambda file=location: file in json.dumps(watch.page(lake.node)), 60)
