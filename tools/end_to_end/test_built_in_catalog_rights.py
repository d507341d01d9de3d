"""What belongs to a table, a namespace or the platform is neither deleted nor revealed through another."""

import io
import json
import re

import pyarrow
import pyarrow.parquet
import pytest
from pyiceberg.catalog.rest import RestCatalog

from lakehouse import cli
from lakehouse.platform import ADMIN, Lake, file_io
from lakehouse.rest import Namespace, refusal, set_properties, succeeded

SECRET = "a secret of sufficient length"
CLIENTS = [
    {"access_key": "writer", "secret_key": SECRET, "mode": "read_write"},
    {"access_key": "colleague", "secret_key": SECRET, "mode": "admin", "prefixes": ["nilas/tables/shop/", "nilas/tables/sales/"]},
]
WRITER, COLLEAGUE = ((client["access_key"], SECRET) for client in CLIENTS)
ROWS = pyarrow.table({"id": [1, 2, 3]})


@pytest.fixture(scope="module")
def lake(tmp_path_factory):
    with Lake(tmp_path_factory.mktemp("lake"), clients=CLIENTS) as started:
        for name in ("shop", "sales", "nilas_sys"):
            succeeded(started.platform.request("POST", "/catalog/v1/namespaces", {"namespace": [name]}))
        yield started


@pytest.fixture
def space(lake):
    return Namespace(lake.platform)


def sql(lake, text, credential=ADMIN):
    return lake.query.request("POST", "/v1/query", {"sql": text}, credential=credential)


def put(lake, location, content=b"the only copy"):
    lake.endpoint.boto3().put_object(Bucket="lake", Key=location.removeprefix("s3://lake/"), Body=content)


def rename(lake, old, new, credential=ADMIN):
    source, destination = ({"namespace": name.split(".")[:1], "name": name.split(".")[1]} for name in (old, new))
    return lake.platform.request("POST", "/catalog/v1/tables/rename", {"source": source, "destination": destination}, credential=credential)


@pytest.mark.parametrize("is_chosen", [True, False])
def test_a_purge_deletes_all_versions_of_the_table_and_no_other_file(lake, space, is_chosen):
    catalog, name = lake.pyiceberg(), (space.name, "t")
    table = catalog.create_table(name, ROWS.schema, f"s3://lake/{space.name}" if is_chosen else None)
    table.append(ROWS)
    table.overwrite(ROWS)
    for file in ("lease.pdf", "data/stray.parquet", "indexes/a.stats"):
        put(lake, f"{table.location()}/{file}")
    statistics = {"snapshot-id": table.metadata.current_snapshot_id, "statistics-path": f"{table.location()}/indexes/a.stats", "file-size-in-bytes": 1}
    succeeded(space.commit("t", {"action": "set-partition-statistics", "partition-statistics": statistics}))
    catalog.purge_table(name)
    left = {path.name for path in (lake.data / table.location().removeprefix("s3://")).rglob("*") if path.is_file()}
    assert left == ({"lease.pdf", "stray.parquet"} if is_chosen else {"lease.pdf"})


def test_a_namespace_always_has_room_for_further_tables(lake, space):
    own, chosen = f"s3://lake/nilas/tables/{space.name}", f"s3://lake/{space.name}"
    succeeded(space.request("POST", "properties", {"updates": {"location": chosen}}))
    succeeded(space.create("t", location=f"{own}_later"))
    for folder in (own, f"{chosen}/", f"s3://lake/nilas/tables/{Namespace(lake.platform).name}"):
        for response in (space.create("u", location=folder), space.commit("t", set_properties({"write.data.path": folder}))):
            assert re.match("400 .*all tables of the namespace", refusal(response))
    succeeded(lake.platform.request("POST", "/catalog/v1/namespaces", {"namespace": [f"{space.name}_later"]}))
    assert succeeded(Namespace(lake.platform, f"{space.name}_later").create("u"))["metadata"]["location"].startswith(f"{own}_later-u-")


def test_only_the_lakes_admin_names_a_system_table_or_restores_the_catalog(lake):
    succeeded(Namespace(lake.platform, "shop").create("logs"))
    assert rename(lake, "shop.logs", "nilas_sys.logs", COLLEAGUE).status == 403
    assert {lake.platform.request("POST", "/catalog/v1/nilas/restore", credential=key).status for key in (WRITER, COLLEAGUE)} == {403}


def test_a_rename_is_refused_if_a_keys_rights_would_not_follow(lake, space):
    succeeded(Namespace(lake.platform, "shop").create("pay"))
    succeeded(space.create("prices"))
    succeeded(rename(lake, "shop.pay", "sales.pay"))
    assert re.match("400 .*colleague would still reach it", refusal(rename(lake, "sales.pay", f"{space.name}.pay")))
    assert re.match("400 .*colleague would not reach it", refusal(rename(lake, f"{space.name}.prices", "shop.prices")))
    succeeded(rename(lake, f"{space.name}.prices", f"{Namespace(lake.platform).name}.prices"))


def test_the_doctor_names_a_table_that_another_namespaces_key_reaches(lake, space):
    succeeded(space.create("pay", location="s3://lake/nilas/tables/shop/earlier"))
    report = json.loads(cli.nilas("doctor", "--json", "--config", lake.folder / "nilas.toml", status=1).stdout)
    [finding] = [check for check in report["checks"] if check["check"] == "rights"]
    assert f"{space.name}.pay" in finding["message"] and "colleague" in finding["impact"]


@pytest.mark.parametrize("is_chosen", [True, False])
def test_no_write_copies_the_rows_of_another_tables_file(lake, space, is_chosen):
    catalog, name = lake.pyiceberg(), f"{space.name}.orders"
    orders = catalog.create_table(name, ROWS.schema)
    pay = catalog.create_table((space.name, "pay"), ROWS.schema, f"s3://lake/{space.name}" if is_chosen else None)
    for table in (orders, pay):
        table.append(ROWS)
    before, [task] = orders.metadata.current_snapshot_id, pay.scan().plan_files()
    with orders.transaction() as change, change.update_snapshot().fast_append() as append:
        append.append_data_file(task.file)
    for text in (f"OPTIMIZE TABLE {name}", f"UPDATE {name} SET id = id + 1", f"CREATE TABLE {name}2 AS SELECT * FROM {name}"):
        response = sql(lake, text)
        assert response.status == 403 and b"another table's folder" in response.body, (text, response.body)
    sql(lake, f"ALTER TABLE {name} EXECUTE rollback_to_snapshot({before})").checked()
    sql(lake, f"UPDATE {name} SET id = id + 1").checked()


def test_a_client_with_its_own_key_imports_files_that_can_then_be_compacted(lake, space):
    name, file = f"{space.name}.t", f"s3://lake/exports/{space.name}.parquet"
    pyarrow.parquet.write_table(ROWS, content := io.BytesIO())
    put(lake, file, content.getvalue())
    settings = lake.pyiceberg().properties | file_io(lake.endpoint) | {"header.X-Iceberg-Access-Delegation": ""}
    table = RestCatalog("lake", **settings).create_table(name, ROWS.schema)
    table.append(ROWS)
    table.add_files([file])
    succeeded(space.commit("t", {"action": "set-location", "location": f"s3://lake/{space.name}"}))
    sql(lake, f"OPTIMIZE TABLE {name}").checked()
    assert lake.pyiceberg().load_table(name).scan().to_arrow().num_rows == 6
    for value, is_vended in [("none", False), ("remote-signing", False), ("remote-signing, vended-credentials", True)]:
        loaded = succeeded(space.request("GET", "tables/t", headers={"X-Iceberg-Access-Delegation": value}))
        assert ("storage-credentials" in loaded) == ("s3.endpoint" in loaded["config"]) == is_vended
