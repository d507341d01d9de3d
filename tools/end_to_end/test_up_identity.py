"""A lake knows where it lives, and which directory runs its workers: copies made by hand, lost data and second directories."""

import json
import secrets
import shutil
import subprocess

import pyarrow
import pytest

from lakehouse import postgres
from lakehouse.cli import environment, nilas, nilas_json
from lakehouse.cluster import wait_until
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.up import Up

# Saves the creation of a database in tests that use no workers.
NO_POSTGRES = {"NILAS_PLATFORM_POSTGRES": "postgres:///nilas?host=/nonexistent&user=nilas"}
ELSEWHERE = "runs this lake's workers"


def copy(source, target):
    subprocess.run(["cp", "-a", "--sparse=always", source, target], check=True)
    return target


@pytest.fixture(scope="module")
def stopped(tmp_path_factory):
    with Up(tmp_path_factory.mktemp("identity") / "lake", variables=NO_POSTGRES) as up:
        up.nilas("sql", input="CREATE SCHEMA shop; CREATE TABLE shop.t AS SELECT 1 AS n;")
    (up.directory / "nilas.store").unlink()
    return up.directory


@pytest.fixture(params=["current", "from before identities"])
def lake(request, stopped, tmp_path):
    directory = copy(stopped, tmp_path / "lake")
    if request.param != "current":
        (directory / "data/lake/nilas/_nilas/lake.json").unlink()
        (directory / "platform/directory.json").unlink()
    yield directory
    shutil.rmtree(directory)


def refusal(directory):
    return nilas("up", directory, "--port=0", env=environment(**NO_POSTGRES), status=2).stderr


def files(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def test_a_copy_at_another_prefix_is_refused_until_it_is_adopted(lake):
    original, configuration = lake / "data/lake/nilas", lake / "nilas.toml"
    before = files(original)
    copy(original, original.with_name("trial"))
    configuration.write_text(configuration.read_text().replace("s3://lake/nilas", "s3://lake/trial"))
    message = refusal(lake)
    assert "written for s3://lake/nilas" in message and "nilas lake adopt" in message
    nilas("lake", "adopt", lake)
    with Up(lake, variables=NO_POSTGRES) as up:
        up.sql("INSERT INTO shop.t VALUES (2)")
        assert up.sql("SELECT sum(n) FROM shop.t") == [[3]]
        up.catalog().purge_table("shop.t")
    assert files(original) == before


def test_a_disk_that_is_not_mounted_starts_no_new_catalog(lake):
    mount = lake / "data/lake"
    disk = mount.rename(lake / "disk")
    mount.mkdir()
    for _ in range(2):
        assert "mount or restore" in refusal(lake)
    assert not list(mount.rglob("catalog.*"))
    shutil.rmtree(mount)
    disk.rename(mount)
    with Up(lake, variables=NO_POSTGRES) as up:
        assert up.sql("SELECT n FROM shop.t") == [[1]]


@pytest.mark.parametrize("folder", ["data", "data/lake"])
def test_a_lost_folder_is_named_with_the_way_to_restore_it(stopped, tmp_path, folder):
    lake = copy(stopped, tmp_path / "lake")
    shutil.rmtree(lake / folder)
    message = refusal(lake)
    assert f"{lake}/data/lake," in message and "nilas lake copy" in message
    assert not (lake / folder).exists()


@pytest.fixture
def prefix():
    return f"up-{secrets.token_hex(4)}"


@pytest.fixture
def start(origin, prefix, tmp_path):
    postgres.binaries()
    yield lambda name, *flags: Up(tmp_path / name, f"--bucket=s3://{OBJECT_BUCKET}/{prefix}", *flags, variables=environment(origin))
    for store in tmp_path.glob("*/nilas.store"):
        store.unlink()


def deploy(up, name):
    (folder := up.directory.with_name(name)).mkdir()
    (folder / "deployment.toml").write_text(f'name = "{name}"\nmain = "worker.py"\n')
    (folder / "worker.py").write_text("def worker(ctx):\n    pass\n")
    up.nilas("deploy", folder)


def states(up):
    return {it["name"]: it["state"] for it in nilas_json("deployments", env=up.variables)["deployments"]}


def wait_until_displaced(up):
    log = up.directory / "logs/nilas-platform.log"
    wait_until(lambda: log.exists() and ELSEWHERE in log.read_text(), up.child.text)


@pytest.mark.long
def test_a_second_directory_serves_tables_and_leaves_the_workers_alone_until_it_takes_over(start):
    with start("server") as server:
        deploy(server, "hourly")
        with start("laptop") as laptop:
            wait_until(lambda: "--take-over" in laptop.child.text(), laptop.child.text)
            assert str(server.directory) in laptop.child.text()
            assert laptop.sql("SELECT state FROM nilas_sys.deployments") == [["active"]]
        deploy(server, "other")
        assert states(server) == {"hourly": "active", "other": "active"}
        with start("laptop", "--take-over") as laptop:
            assert states(laptop) == {"hourly": "paused", "other": "paused"}
            laptop.nilas("resume", "hourly")
            # The status is 3 if the server's periodic check has come first.
            refused = server.nilas("pause", "hourly", status=None)
            assert refused.returncode in (1, 3) and ELSEWHERE in refused.stderr
            assert server.sql("SELECT state FROM nilas_sys.deployments ORDER BY sequence DESC LIMIT 1") == [["active"]]
        assert server.stop() == 0


@pytest.mark.long
def test_the_workers_follow_a_move_but_neither_a_copy_nor_a_stranger_to_an_unclaimed_lake(start, origin, prefix, tmp_path):
    with start("server") as server:
        deploy(server, "hourly")
    # As an earlier release leaves it.
    origin.boto3().delete_object(Bucket=OBJECT_BUCKET, Key=f"{prefix}/_nilas/owner.json")
    with start("stranger") as stranger:
        wait_until_displaced(stranger)
    with start("server") as server:
        wait_until(lambda: origin.boto3().list_objects_v2(Bucket=OBJECT_BUCKET, Prefix=f"{prefix}/_nilas/owner").get("Contents"), server.child.text)
    copy(server.directory, tmp_path / "twin")
    with start("twin") as twin:
        wait_until_displaced(twin)
    server.directory.rename(tmp_path / "moved")
    with start("moved") as moved:
        deploy(moved, "other")
        assert states(moved) == {"hourly": "active", "other": "active"}


@pytest.mark.long
def test_a_copy_of_a_running_directory_on_another_machine_leaves_the_workers_alone(start, origin, prefix, tmp_path):
    bucket, address = origin.boto3(), {"Bucket": OBJECT_BUCKET, "Key": f"{prefix}/_nilas/owner.json"}

    def claim():
        return json.load(bucket.get_object(**address)["Body"])

    with start("server") as server:
        deploy(server, "hourly")
    assert not json.loads((server.directory / "platform/directory.json").read_text())["is_running"]
    copy(server.directory, tmp_path / "twin")
    with start("server") as server:
        deploy(server, "second")
        shutil.copy(server.directory / "platform/directory.json", tmp_path / "twin/platform")
        bucket.put_object(**address, Body=json.dumps(claim() | {"machine": "another"}))
        with start("twin") as twin:
            wait_until(lambda: claim()["machine"] != "another", server.child.text)
            assert claim()["path"] == str(server.directory / "platform")
            wait_until_displaced(twin)
        assert states(server) == {"hourly": "active", "second": "active"}


@pytest.mark.long
def test_an_earlier_copy_whose_tables_all_have_their_own_locations_is_refused(tmp_path):
    with Up(tmp_path / "lake", variables=NO_POSTGRES) as up:
        up.sql("CREATE SCHEMA shop")
        up.catalog().create_table("shop.t", pyarrow.schema([("n", pyarrow.int64())]), location="s3://lake/nilas/own/t")
    original, configuration = up.directory / "data/lake/nilas", up.directory / "nilas.toml"
    (original / "_nilas/lake.json").unlink()
    copy(original, original.with_name("trial"))
    configuration.write_text(configuration.read_text().replace("s3://lake/nilas", "s3://lake/trial"))
    assert "written for s3://lake/nilas," in refusal(up.directory)
    nilas("lake", "adopt", up.directory)
    with Up(up.directory, variables=NO_POSTGRES) as trial:
        assert trial.catalog().load_table("shop.t").location() == "s3://lake/trial/own/t"
