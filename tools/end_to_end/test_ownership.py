"""Maintenance touches only what the catalog owns: tables that it has created, in folders that were empty then."""

import json
import random
import shutil
import time
import uuid

import pyarrow
import pyarrow.parquet
import pytest

from lakehouse import cli, raw_commits
from lakehouse.maintenance import SETTINGS, status, until
from lakehouse.maintenance.backups import NO_POSTGRES
from lakehouse.mount import tmpfs
from lakehouse.platform import Lake
from lakehouse.query import QueryFailed
from lakehouse.rest import STATE_KEY, refusal, set_properties, succeeded
from lakehouse.up import Up
from lakehouse.vectors import VectorIndex, vectors_client
from test_expiry import ADMIN, AT_ONCE, NO_GRACE, Table, other_catalog

WRITER = {"access_key": "writer", "secret_key": "the secret key of a writer", "mode": "read_write"}
SMALL_FILES = 12
ROW = pyarrow.table({"id": [1]})


@pytest.fixture(scope="module")
def lake(tmp_path_factory):
    # Cached columns would hide a data file that was deleted by mistake.
    with Lake(tmp_path_factory.mktemp("ownership"), {"query.column_cache_bytes": 0}, clients=[WRITER]) as started:
        started.s3, started.catalog = started.endpoint.boto3(), started.pyiceberg()
        yield started


def folder_with_exports(lake):
    """A location, and its two files. Their names have UUIDs, like those that Firehose and DuckDB write."""
    maker = Table(lake, {}, location=f"s3://lake/{uuid.uuid4()}")
    maker.sql("DROP TABLE {} PURGE")
    return maker.location, [maker.plant(days=30) for _ in range(2)]


def move(table, location):
    succeeded(table.space.commit("t", {"action": "set-location", "location": location}))
    table.location, table.folder = location, table.lake.data / location.removeprefix("s3://")


def needs_adoption(table):
    return "nilas.registered" in table.space.load("t")["config"]


def adopt(lake, *names, **options):
    return cli.nilas("catalog", "adopt", *names, env=cli.environment(lake.endpoint, NILAS_PLATFORM_ENDPOINT=lake.platform.url), **options)


def with_small_files(lake):
    """A table with enough files for a compaction."""
    table = Table(lake, {})
    loaded = lake.pyiceberg().load_table(table.name)
    raw_commits.commit(loaded, *(raw_commits.data(loaded, [{"id": value}]) for value in range(SMALL_FILES)))
    return table


def compact(lake, name, **options):
    body = {"namespace": name.split(".")[:1], "is_idle": True, **options}
    return lake.query.request("POST", f"/v1/tables/{name}/maintenance/compact", body).checked().json()


@pytest.mark.sample("created")
@pytest.mark.parametrize("how", ["created", "staged", "moved", "data path"])
def test_files_that_were_in_a_folder_before_its_table_are_never_deleted(lake, how):
    location, exports = folder_with_exports(lake)
    table = Table(lake, AT_ONCE | NO_GRACE, **({"location": location} if how == "created" else {}))
    if how == "staged":
        table.sql("DROP TABLE {} PURGE")
        lake.catalog.create_table_transaction(table.name, ROW.schema, location, properties=AT_ONCE | NO_GRACE).commit_transaction()
        table.location, table.folder = location, lake.data / location.removeprefix("s3://")
    elif how == "moved":
        move(table, location)
    elif how == "data path":
        table.set({"write.data.path": f"{location}/data"})
    table.load().add_files([f"s3://lake/{table.key(exports[0])}"])
    table.overwrite(1)
    [own] = set(exports[0].parent.iterdir()) - set(exports)
    table.overwrite(2)
    assert needs_adoption(table) and table.sweep()["snapshots"] == 3

    adopt(lake, table.name)
    assert table.sweep()["snapshots"] == 1 and not own.exists()
    table.load().add_files([f"s3://lake/{table.key(it)}" for it in exports])
    table.overwrite(3)
    assert not any(it.name in str(table.sql("VACUUM {} ORPHANS DRY RUN")) for it in exports)
    for statement in ("VACUUM {}", "VACUUM {} ORPHANS"):
        table.sql(statement)
    table.load().add_files([f"s3://lake/{table.key(exports[1])}"])
    table.sql("DROP TABLE {} PURGE")
    assert all(it.exists() for it in exports)


def test_an_adopted_table_leaves_files_that_it_never_named_unless_it_is_asked(lake):
    table = Table(lake, NO_GRACE, location=folder_with_exports(lake)[0])
    adopt(lake, table.name)
    later = table.plant()
    assert table.sweep()["problem"] is None and later.exists()
    table.sql("VACUUM {} ORPHANS")
    assert not later.exists()


@pytest.mark.parametrize("how", ["staged", "moved"])
def test_a_table_owns_a_chosen_folder_that_was_empty(lake, how):
    table, location = Table(lake, NO_GRACE), f"s3://lake/{uuid.uuid4()}"
    lake.s3.put_object(Bucket="lake", Key=f"{location.removeprefix('s3://lake/')}/data/")
    if how == "staged":
        table.sql("DROP TABLE {} PURGE")
        with lake.catalog.create_table_transaction(table.name, ROW.schema, location, properties=NO_GRACE) as creation:
            creation.append(ROW)
        table.folder = lake.data / location.removeprefix("s3://")
    else:
        table.write(1)
        move(table, location)
    orphan = table.plant()
    assert table.sweep()["problem"] is None
    assert (needs_adoption(table), orphan.exists(), table.ids()) == (False, False, [1])


def test_the_proof_of_a_staged_table_holds_only_for_its_own_folder(lake):
    table, (location, _) = Table(lake, {}), folder_with_exports(lake)
    table.sql("DROP TABLE {} PURGE")
    staged = succeeded(table.space.create("t", location=f"s3://lake/{uuid.uuid4()}", **{"stage-create": True}))["metadata"]
    updates = [
        {"action": "assign-uuid", "uuid": staged["table-uuid"]},
        {"action": "add-schema", "schema": staged["schemas"][0]},
        {"action": "set-current-schema", "schema-id": -1},
        {"action": "set-location", "location": location},
    ]
    succeeded(table.space.request("POST", "tables/t", {"requirements": [{"type": "assert-create"}], "updates": updates}))
    assert needs_adoption(table)


def test_tables_of_earlier_releases_own_only_the_folders_that_the_catalog_made(tmp_path):
    with Lake(tmp_path) as lake:
        lake.s3, lake.catalog = lake.endpoint.boto3(), lake.pyiceberg()
        made, chosen = Table(lake, AT_ONCE | NO_GRACE), Table(lake, AT_ONCE | NO_GRACE, location="s3://lake/chosen")
        created_second = int(time.time())
        lake.platform.stop()
        state = json.loads((lake.data / "lake" / STATE_KEY).read_text())
        assert [it["location"] for it in state["tables"] if it.pop("prior_content", None)] == [chosen.location]
        lake.s3.put_object(Bucket="lake", Key=STATE_KEY, Body=json.dumps(state))
        lake.platform.start()
        # A file of the table's first second could be older than the table, and would stay.
        until("that second has ended", lambda: time.time() > created_second + 1.1)
        for table in (made, chosen):
            table.set({"nilas.maintenance.orphan-age-ms": "0"})
            listed, imported, unnamed = table.plant(), table.plant(), table.plant(days=1 / 86_400)
            pending = table.plant("metadata/_maintenance/{}.deletions", f"lake/{table.key(listed)}\t1\n")
            table.load().add_files([f"s3://lake/{table.key(imported)}"])
            table.set({"nilas.deletion-list.0-0-a": f"s3://lake/{table.key(pending)}"})
            table.overwrite(1, 2)
            assert table.sweep()["problem"] is None and table.ids() == [2]
            assert len(table.files()) == (4 if table is chosen else 1)
            assert [it.exists() for it in (listed, imported, unnamed)] == [table is chosen] * 3


def test_a_registered_table_is_left_to_its_catalog_until_it_is_adopted(tmp_path):
    with Lake(tmp_path, SETTINGS, clients=[WRITER]) as lake:
        lake.s3, lake.catalog = lake.endpoint.boto3(), lake.pyiceberg()
        table, other = Table(lake, {}), other_catalog(lake)
        properties = {"write.metadata.delete-after-commit.enabled": "true", "write.metadata.previous-versions-max": "1"}
        theirs = other.create_table("other.t", ROW.schema, "s3://lake/theirs", properties=properties | AT_ONCE | NO_GRACE)
        for _ in range(3):
            theirs.append(ROW)
        raw_commits.commit(theirs, *(raw_commits.data(theirs, [{"id": 1}]) for _ in range(SMALL_FILES)))
        table.name += " s"
        ours = lake.catalog.register_table(table.name, theirs.metadata_location)
        name = table.name.replace(" ", "%20")
        assert compact(lake, name)["commits"] == 0
        until("the status says why", lambda: "nilas catalog adopt" in str(status(lake.platform, name)["held_up_by"]))
        assert ours.refresh().metadata_location == theirs.metadata_location
        findings = cli.nilas("doctor", "--json", f"--config={lake.folder / 'nilas.toml'}", status=None).stdout
        assert f"nilas catalog adopt '{table.name}'" in findings

        # Commits that its users ask for leave the other catalog's metadata files too.
        for number in "123":
            succeeded(table.space.commit("t%20s", set_properties({"number": number})))
        assert len(other.load_table("other.t").scan().to_arrow()) == SMALL_FILES + 3
        theirs.append(ROW)
        assert "another catalog seems to commit" in adopt(lake, table.name, status=1).stderr
        assert "does not exist" in adopt(lake, f"lake.{table.name}", status=None).stderr
        key = (WRITER["access_key"], WRITER["secret_key"])
        assert refusal(table.space.request("POST", "tables/t%20s/nilas-adopt", credential=key)).startswith("403")

        for file in lake.data.glob("lake/theirs/metadata/*.json"):
            if file.name not in str(theirs.metadata) + theirs.metadata_location:
                lake.s3.delete_object(Bucket="lake", Key=table.key(file))
        succeeded(table.space.request("POST", "register", {"name": "t s", "metadata-location": theirs.metadata_location, "overwrite": True}))
        until("a pass has seen it", lambda: status(lake.platform, name)["state"] == "off")
        assert adopt(lake, table.name).stdout == f"Adopted {table.name}.\n"
        until("its files are merged, and the old ones deleted", lambda: len(list(lake.data.glob("lake/theirs/data/*.parquet"))) < SMALL_FILES)
        assert len(ours.refresh().scan().to_arrow()) == SMALL_FILES + 4


def test_a_registered_vector_table_keeps_its_snapshots_while_an_owned_one_loses_them(lake):
    indexes = [VectorIndex.create(vectors_client(lake.query, ADMIN), 1) for _ in range(2)]
    registered, owned = (lake.catalog.load_table(it.table) for it in indexes)
    for table in (registered, owned):
        table.transaction().set_properties(AT_ONCE).commit_transaction()
    lake.catalog.drop_table(registered.name())
    lake.catalog.register_table(registered.name(), registered.metadata_location)
    for value in range(3):
        for index in indexes:
            index.put({"a": ([value], {})})
        until("one snapshot is left", lambda: len(owned.refresh().snapshots()) == 1)
    assert len(registered.refresh().snapshots()) == 3


def test_imported_files_stay_for_as_long_as_the_dropped_importer_can_come_back(lake):
    owner, user = Table(lake, AT_ONCE | NO_GRACE), Table(lake, {})
    owner.write(1)
    imported = user.import_from(owner.load())
    lake.catalog.drop_table(user.name)
    owner.overwrite(2)
    assert user.name in owner.sweep()["problem"]
    with pytest.raises(QueryFailed, match=user.name):
        owner.sql("VACUUM {}")
    user.sql("UNDROP TABLE {}")
    assert user.sql("SELECT id FROM {}") == [[1]]
    user.sql("DROP TABLE {} PURGE")
    assert owner.sweep()["problem"] is None and not imported.exists()


@pytest.mark.parametrize("is_full", [False, True])
def test_a_compaction_writes_no_more_than_its_room(lake, is_full):
    table = with_small_files(lake)
    size = sum(it.stat().st_size for it in table.files())
    assert compact(lake, table.name, is_full=is_full, room_bytes=size - 1)["lacks_room"] and len(table.files()) == SMALL_FILES
    assert not compact(lake, table.name, is_full=is_full, room_bytes=size)["lacks_room"] and len(table.files()) == SMALL_FILES + 1


def test_compaction_waits_while_the_origins_disk_is_short(tmp_path):
    with tmpfs(tmp_path / "data", 32 << 20) as disk, Lake(tmp_path, SETTINGS) as lake:
        (disk / "other").write_bytes(random.randbytes(25 << 20))
        lake.query.request("GET", "/healthz")
        table = with_small_files(lake)
        until("the status says why", lambda: "disk would run short" in str(status(lake.platform, table.name)["held_up_by"]))
        assert len(table.files()) == SMALL_FILES and shutil.disk_usage(disk).free > 4 << 20
        (disk / "other").unlink()
        until("it is compacted", lambda: len(table.files()) == SMALL_FILES + 1)


def test_a_copy_of_a_lake_keeps_the_files_that_were_in_a_folder_before_its_table(tmp_path):
    key = "lake/nilas/exports/data/old.parquet"
    with Up(tmp_path / "original", variables=NO_POSTGRES) as up:
        export = tmp_path / "original" / "data" / key
        export.parent.mkdir(parents=True)
        pyarrow.parquet.write_table(ROW, export)
        catalog = up.catalog()
        catalog.create_namespace("shop")
        catalog.create_table("shop.exports", ROW.schema, "s3://lake/nilas/exports").add_files([f"s3://{key}"])
    cli.nilas("lake", "copy", tmp_path / "original", tmp_path / "copy")
    with Up(tmp_path / "copy", variables=NO_POSTGRES) as up:
        up.sql("DROP TABLE shop.exports PURGE")
    assert pyarrow.parquet.read_table(tmp_path / "copy" / "data" / key) == ROW
