"""Views in the built-in catalog: the REST endpoints, their rights, and the ways in which a lake is restored or moved."""

import concurrent.futures
import gzip
import json

import pyarrow
import pytest
from pyiceberg.exceptions import NoSuchViewError
from pyiceberg.view.metadata import ViewVersion

from lakehouse import views
from lakehouse.cli import environment, nilas
from lakehouse.platform import ADMIN, Lake
from lakehouse.rest import STATE_KEY, Namespace, refusal, set_properties, succeeded

SECRET = "a secret of sufficient length"
CLIENTS = [
    {"access_key": "writer", "secret_key": SECRET, "mode": "read_write", "prefixes": ["nilas/tables/team/"]},
    {"access_key": "owner", "secret_key": SECRET, "mode": "admin", "prefixes": ["nilas/tables/team/"]},
]
WRITER, OWNER = ((client["access_key"], SECRET) for client in CLIENTS)


@pytest.fixture(scope="module")
def lake(tmp_path_factory):
    with Lake(tmp_path_factory.mktemp("lake"), clients=CLIENTS) as started:
        yield started


@pytest.fixture
def space(lake):
    return Namespace(lake.platform)


def rename(lake, kind, source, destination, credential=ADMIN):
    return lake.platform.request("POST", f"/catalog/v1/{kind}/rename", {"source": source, "destination": destination}, credential=credential)


def catalog_command(lake, *arguments):
    return nilas("catalog", *arguments, env=environment(lake.endpoint, NILAS_PLATFORM_ENDPOINT=lake.platform.url)).stdout


def test_pyiceberg_creates_lists_loads_and_registers_an_exported_view(lake, space):
    catalog, name = lake.pyiceberg(), (space.name, "report")
    version = ViewVersion(**views.version(spark="SELECT 1", trino="SELECT 2"))
    created = catalog.create_view(name, pyarrow.schema([("ids", pyarrow.list_(pyarrow.int64()))]), version, properties={"a": "b"})
    assert (catalog.list_views(space.name), catalog.list_tables(space.name)) == ([name], [])
    assert catalog.view_exists(name) and catalog.load_view(name).metadata == created.metadata
    assert created.metadata.versions[0].representations == version.representations
    [line] = [json.loads(it) for it in catalog_command(lake, "export", "--json").splitlines() if space.name in it]
    assert (line["name"], line["type"]) == (name[1], "view")
    catalog.drop_view(name)
    with pytest.raises(NoSuchViewError):
        catalog.load_view(name)
    # Java compresses the files of views.
    s3, place = lake.endpoint.boto3(), {"Bucket": "lake", "Key": line["metadata-location"].removeprefix("s3://lake/")}
    text = s3.get_object(**place)["Body"].read()
    s3.put_object(**place, Body=gzip.compress(text))
    assert catalog.register_view(name, line["metadata-location"]).metadata == created.metadata
    s3.put_object(**place, Body=text.replace(b"SELECT 1", b"SELECT 3"))
    with pytest.raises(Exception, match="altered"):
        catalog.load_view(name)
    catalog.drop_view(name)


def test_views_and_tables_share_no_name_and_no_folder(lake, space):
    table, view = (succeeded(it)["metadata"]["location"] for it in (space.create("t"), views.create(space, "v")))
    t, v = space.identifier("t"), space.identifier("v")
    for response in [space.create("v"), views.create(space, "t"), views.create(space, "v"), rename(lake, "views", v, t), rename(lake, "tables", t, v)]:
        assert refusal(response).startswith("409 AlreadyExistsException")
    assert "NoSuchViewException" in refusal(space.request("DELETE", "views/t"))
    assert "NoSuchTableException" in refusal(space.request("DELETE", "tables/v"))

    # Maintenance and purges delete within the folders of tables.
    assert "a view's location" in refusal(space.create("u", location=view))
    assert "a view's location" in refusal(space.commit("t", set_properties({"write.data.path": f"{view}/metadata"})))
    for location in (table, f"{view}/w", view.rsplit("/", 1)[0], "s3://lake/nilas/_nilas/w"):
        assert space.request("POST", "views", views.creation("w") | {"location": location}).status == 400
    succeeded(space.request("DELETE", "tables/t"))
    assert "dropped table" in refusal(views.replace(space, "v", {"action": "set-location", "location": table}, nilas="SELECT 2"))

    assert "NamespaceNotEmptyException" in refusal(lake.platform.request("DELETE", space.path))
    succeeded(rename(lake, "views", v, t))
    succeeded(space.request("DELETE", "views/t"))
    succeeded(lake.platform.request("DELETE", space.path))


def test_replacements_keep_dialects_and_a_bounded_history(space):
    first = succeeded(views.create(space, "v", trino="0"))
    assert succeeded(views.replace(space, "v", trino="0")) == first
    # Trino asks for another location each time.
    for number in range(20):
        move = {"action": "set-location", "location": f"{first['metadata']['location']}{number}"}
        metadata = succeeded(views.replace(space, "v", move, trino=str(number)))["metadata"]
    assert [it["version-id"] for it in metadata["versions"]] == [it["version-id"] for it in metadata["version-log"]] == list(range(11, 21))
    assert "dialect trino" in refusal(views.replace(space, "v", spark="1"))
    assert "only one query" in refusal(views.replace(space, "v", trino="1", TRINO="2"))
    stranger = {"type": "assert-view-uuid", "uuid": "0" * 32}
    assert "CommitFailedException" in refusal(space.request("POST", "views/v", {"requirements": [stranger], "updates": []}))
    for update in [
        {"action": "set-current-view-version", "view-version-id": 1},
        {"action": "add-view-version", "view-version": views.version(trino="1")},
        {"action": "upgrade-format-version", "format-version": 2},
        {"action": "add-snapshot"},
        set_properties({"version.history.num-entries": "0"}),
    ]:
        assert space.request("POST", "views/v", {"updates": [update]}).status == 400
    succeeded(views.replace(space, "v", set_properties({"replace.drop-dialect.allowed": "true"}), spark="1"))


def test_two_processes_give_a_name_once_and_lose_no_replacement(lake, space):
    spaces = [space, Namespace(lake.start_platform(), space.name)]
    succeeded(views.create(space, "v"))
    with concurrent.futures.ThreadPoolExecutor(6) as pool:
        rivals = [pool.submit(spaces[0].create, "x"), pool.submit(views.create, spaces[1], "x")]
        assert sorted(it.result().status for it in rivals) == [200, 409]
        list(pool.map(lambda number: succeeded(views.replace(spaces[number % 2], "v", nilas=str(number))), range(6)))
    assert len(succeeded(space.request("GET", "views/v"))["metadata"]["versions"]) == 7
    spaces[1].platform.stop()


def test_a_key_sees_the_views_that_it_covers_and_changes_them_as_an_admin(lake, space):
    lake.pyiceberg().create_namespace("team")
    team = Namespace(lake.platform, "team")
    succeeded(team.request("POST", "views", views.creation("v"), credential=OWNER))
    succeeded(views.create(space, "v"))
    assert lake.pyiceberg(WRITER).list_views("team") == [("team", "v")]
    assert lake.pyiceberg(OWNER).list_views(space.name) == []
    assert [it.request("GET", "views/v", credential=WRITER).status for it in (team, space)] == [200, 403]
    for place, key in [(team, WRITER), (space, OWNER)]:
        for request in [("POST", "views", views.creation("w")), ("POST", "views/v", {"updates": []}), ("DELETE", "views/v")]:
            assert place.request(*request, credential=key).status == 403
        assert rename(lake, "views", place.identifier("v"), team.identifier("w"), key).status == 403
    assert "would still reach it" in refusal(rename(lake, "views", team.identifier("v"), space.identifier("w")))


def test_a_state_with_views_has_a_version_of_its_own_and_is_restored(lake, space):
    created, s3 = succeeded(views.create(space, "v")), lake.endpoint.boto3()
    assert json.load(s3.get_object(Bucket="lake", Key=STATE_KEY)["Body"])["version"] == 2
    lake.platform.kill()
    s3.delete_object(Bucket="lake", Key=STATE_KEY)
    lake.platform.start()
    assert "Restored" in catalog_command(lake, "restore")
    assert succeeded(space.request("GET", "views/v")) == created
