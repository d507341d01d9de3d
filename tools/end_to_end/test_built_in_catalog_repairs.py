"""The ways out of a lost state, a lost table and a full disk."""

import concurrent.futures
import json
import random
import shutil

import pytest

from lakehouse.cli import NILAS, environment, nilas, nilas_json
from lakehouse.client import until
from lakehouse.mount import fill, tmpfs
from lakehouse.platform import Lake
from lakehouse.process import Child
from lakehouse.rest import STATE_KEY, Namespace, set_properties, succeeded
from lakehouse.up import Up

NO_POSTGRES = {"NILAS_PLATFORM_POSTGRES": "postgres:///nilas?host=/nonexistent&user=nilas"}
STATE = {"Bucket": "lake", "Key": STATE_KEY}


@pytest.fixture
def lake(tmp_path):
    with Lake(tmp_path) as started:
        yield started


def catalog_command(lake, verb, status=0):
    return nilas("catalog", verb, env=environment(lake.endpoint, NILAS_PLATFORM_ENDPOINT=lake.platform.url), status=status)


def test_a_lost_state_is_restored_with_its_last_commit(lake):
    space, s3 = Namespace(lake.platform), lake.endpoint.boto3()
    older = s3.get_object(**STATE)["Body"].read()
    succeeded(space.create("t"))
    # The first commit below then has its copy where that of `older` was.
    for _ in range(6):
        Namespace(lake.platform)
    for number, content in enumerate([older, None, older[:-9], b'{"version": 1, "counter": 0, "namespaces": [], "tables": []}']):
        last = succeeded(space.commit("t", set_properties({"number": str(number)})))["metadata-location"]
        lake.platform.kill()
        s3.delete_object(**STATE)
        if content:
            s3.put_object(**STATE, Body=content)
        lake.platform.start()
        assert "Restored" in catalog_command(lake, "restore").stdout
        assert space.load("t")["metadata-location"] == last
    assert "intact" in catalog_command(lake, "restore").stdout
    s3.put_object(**STATE, Body=b'{"version": 3}')
    assert "upgrade" in catalog_command(lake, "restore", status=1).stderr


def test_a_burst_of_commits_is_copied_at_its_end(lake):
    space = Namespace(lake.platform)
    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda number: succeeded(space.create(f"t{number}")), range(40)))
    counter = json.loads((lake.data / "lake" / STATE_KEY).read_text())["counter"]
    copy = lake.data / f"lake/nilas/_nilas/catalog.history/{counter % 8}.json"
    until("the last state has a copy", lambda: copy.exists() and json.loads(copy.read_text())["counter"] == counter, 60)


def test_a_restoration_names_the_commits_that_it_may_lack(lake):
    space, s3 = Namespace(lake.platform), lake.endpoint.boto3()
    succeeded(space.create("t"))
    last = succeeded(space.commit("t", set_properties({"a": "b"})))["metadata-location"]
    lake.platform.kill()
    counter = json.load(s3.get_object(**STATE)["Body"])["counter"]
    s3.put_object(Bucket="lake", Key=f"nilas/_nilas/catalog.history/{counter}.json", Body=b"{")
    s3.delete_object(**STATE)
    lake.platform.start()
    warnings = catalog_command(lake, "restore", status=1).stderr
    assert "is damaged" in warnings and last in warnings
    succeeded(space.request("POST", "register", {"name": "t", "metadata-location": last, "overwrite": True}))


def test_tables_without_metadata_are_left_out_of_an_export_and_can_be_dropped(lake):
    space = Namespace(lake.platform)
    files = {name: succeeded(space.create(name))["metadata-location"] for name in ("dropped", "kept", "purged")}
    lake.platform.kill()
    for name in ("dropped", "purged"):
        lake.endpoint.boto3().delete_object(Bucket="lake", Key=files[name].removeprefix("s3://lake/"))
    lake.platform.start()
    exported = catalog_command(lake, "export", status=1)
    assert exported.stdout == f"{space.name}.kept\t{files['kept']}\n" and "dropped is left out" in exported.stderr
    lake.query.request("POST", "/v1/query", {"sql": f"DROP TABLE {space.name}.dropped"}).checked()
    succeeded(space.request("DELETE", "tables/purged?purgeRequested=true"))
    assert catalog_command(lake, "export").stdout == exported.stdout


def test_a_directory_that_waits_for_its_catalog_is_restored(tmp_path):
    with Up(tmp_path / "lake", variables=NO_POSTGRES) as up:
        up.sql("CREATE SCHEMA shop")
        up.sql("CREATE TABLE shop.t AS SELECT 1 AS n")
    (up.directory / "data/lake" / STATE_KEY).unlink()
    with Child("nilas up", [NILAS, "up", up.directory, "--port=0"], tmp_path / "up.log", environment(**NO_POSTGRES), ready=lambda: True):
        assert nilas_json("catalog", "restore", up.directory) == {"restored": True, "tables": 1, "warnings": []}
        assert nilas_json("sql", "SELECT n FROM shop.t", env=environment(**nilas_json("env", up.directory)))["rows"] == [[1]]


def test_a_lake_on_a_full_disk_starts_and_purges_a_table(tmp_path):
    variables = NO_POSTGRES | {"NILAS_WRITE_BACK_PATH": str(tmp_path / "nilas.store")}
    with tmpfs(tmp_path / "disk", 16 << 20) as disk:
        with Up(disk / "lake", variables=variables) as up:
            up.sql("CREATE SCHEMA shop")
            for name in ("kept", "large"):
                up.sql(f"CREATE TABLE shop.{name} AS SELECT 1 AS n")
        [data] = up.directory.glob("data/lake/nilas/tables/shop/large-*/data")
        (data / "unused.parquet").write_bytes(random.randbytes(6 << 20))
        fill(disk / "other")
        with Up(up.directory, variables=variables) as up:
            assert "is full" in up.nilas("doctor", "--json", up.directory, status=1).stdout
            up.catalog().purge_table("shop.large")
            assert shutil.disk_usage(disk).free > 4 << 20
            up.sql("INSERT INTO shop.kept VALUES (2)")
            assert up.sql("SELECT sum(n) FROM shop.kept") == [[3]]
