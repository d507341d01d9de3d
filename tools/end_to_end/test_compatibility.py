"""Today's binaries open what each release stored, and still have its names.

The folders in `released/` were written by those releases, through `lakehouse.compatibility.record`. Never edit them to
make a test pass.
"""

import hashlib
import pathlib
import re
import shutil

import pytest

from lakehouse.client import Client, until
from lakehouse.compatibility import (
    configuration,
    device,
    directory,
    heat,
    http_api,
    lake,
    named_logs,
    names,
    services,
    sources,
    write_back,
)
from lakehouse.compatibility.binaries import BUCKET, Binaries, read_json
from lakehouse.endpoint import Endpoint
from lakehouse.http_service import HttpService
from lakehouse.node import s3_origin
from lakehouse.recorder import BINARIES, REPOSITORY
from lakehouse.scoped import Scoped
from lakehouse.up import Up

pytestmark = pytest.mark.usefixtures("needs_node")

CURRENT = Binaries(BINARIES)
RELEASES = sorted(pathlib.Path(__file__).with_name("released").iterdir())
WITH_WRITE_BACK = [folder for folder in RELEASES if (folder / "write_back.json").exists()]
WITH_NAMED_LOGS = [folder for folder in RELEASES if (folder / "named_logs.json").exists()]
WITH_LAKE = [folder for folder in RELEASES if (folder / "lake.json").exists()]
WITH_SERVICES = [folder for folder in RELEASES if (folder / "services.json").exists()]
# The release between these two has the same formats, and is left to the long run.
oldest_and_newest = pytest.mark.sample("*0.1.0*", "*fbc96630*")
# A region that is not set may follow from the endpoint's host name, so no default for it is required.
REGION_DEFAULT = re.compile(r"(default|field) .*\b(origin|catalog|catalog\.0)\.region\b")


@pytest.fixture(params=RELEASES, ids=lambda folder: folder.name)
def release(request):
    return request.param


def without_additions(current, released):
    """`current` without the fields that `released` lacks."""
    if isinstance(current, dict) and isinstance(released, dict):
        return {name: without_additions(value, released[name]) for name, value in current.items() if name in released}
    if isinstance(current, list) and isinstance(released, list) and len(current) == len(released):
        return list(map(without_additions, current, released))
    return current


@pytest.mark.parametrize("release", RELEASES, ids=lambda folder: folder.name)
def test_the_cache_device_is_inspected_and_verified(release, tmp_path):
    reports = read_json(release / "device.json")["reports"]
    device.unpack(release, tmp_path)
    assert without_additions(device.inspect(CURRENT, tmp_path), reports) == reports


@pytest.mark.parametrize(("added_devices", "shards"), [(0, 2), (2, 2), (0, 1), (1, 3)])
@pytest.mark.parametrize("release", RELEASES, ids=lambda folder: folder.name)
def test_the_cache_device_serves_all_but_the_purged_objects_without_the_origin(release, added_devices, shards, tmp_path):
    for number in range(added_devices):
        (tmp_path / f"added-{number}").mkdir()
    recorded = read_json(release / "device.json")
    device.unpack(release, tmp_path)
    served = device.read(CURRENT, tmp_path, release, shards)
    assert served["requested"] == recorded["purged"]
    for key in recorded["purged"]:
        purged = recorded["objects"][key]
        purged["sha256"] = hashlib.sha256(bytes(purged["length"])).hexdigest()
    assert served["objects"] == recorded["objects"]


@pytest.mark.parametrize("release", WITH_WRITE_BACK, ids=lambda folder: folder.name)
def test_a_write_back_store_serves_and_uploads_its_dirty_data(release, tmp_path):
    recorded = read_json(release / "write_back.json")
    found = write_back.read(CURRENT, tmp_path, release)
    assert found == {"served": recorded["objects"], "device": recorded["device"], "uploaded": recorded["objects"]}


@pytest.mark.parametrize("release", WITH_NAMED_LOGS, ids=lambda folder: folder.name)
@pytest.mark.sample("fbc96630")
def test_a_member_restores_its_wal_archive_serves_its_devices_and_has_its_names(release, tmp_path):
    recorded = read_json(release / "named_logs.json")
    found = named_logs.read(CURRENT, tmp_path, release)
    assert found["data"] == recorded["data"]
    assert names.missing(set(recorded["names"]), set(found["names"])) == []


@pytest.mark.parametrize("release", WITH_LAKE, ids=lambda folder: folder.name)
def test_a_moved_lake_has_its_history_indexes_keys_deployments_and_database(release, tmp_path, recorded_postgres):
    recorded = read_json(release / "lake.json")
    with Up(lake.unpack(release, tmp_path), variables={"NILAS_PLATFORM_MAINTENANCE_INTERVAL": "1s"}, as_configured=True) as up:
        # Maintenance would now expire all but the last snapshot within seconds.
        up.sql("ALTER TABLE shop.orders SET TBLPROPERTIES ('history.expire.max-snapshot-age-ms' = '1')")
        assert without_additions(lake.describe(up), recorded) == recorded
        assert lake.psql(up, "INSERT INTO notes VALUES (0)") == "INSERT 0 1"
        up.nilas("resume", "signups")
        up.nilas("queue", "send", "signups", '{"email": "new@example.com"}')
        until("the worker has run", lambda: "new@example.com" in lake.signups(up), lake.SECONDS_MAX)
        # The message that waited in the recording expires after a week.
        assert [it for it in lake.signups(up) if it != "waiting@example.com"] == ["new@example.com", *recorded["signups"]]
        assert "platform.maintenance = true is recommended" in up.nilas("doctor", "--json", up.directory, status=None).stdout
        assert up.sql('SELECT count(*) FROM shop."orders$snapshots"') == [[len(recorded["orders"])]]


@pytest.mark.parametrize("with_commands", [pytest.param(False, id="data"), pytest.param(True, id="commands", marks=pytest.mark.long)])
@pytest.mark.parametrize("release", WITH_SERVICES, ids=lambda folder: folder.name)
def test_a_moved_lake_has_its_records_volume_state_logs_and_tokens(release, with_commands, tmp_path, recorded_postgres):
    recorded = read_json(release / "services.json")
    with Up(lake.unpack(release, tmp_path, "services")) as up:
        assert without_additions(services.describe(up, Scoped(**recorded["token"])), recorded["data"]) == recorded["data"]
        if with_commands:
            assert names.missing(set(recorded["names"]), set(services.observe_names(CURRENT, up))) == []


@oldest_and_newest
def test_the_local_directory_keeps_its_objects_and_its_upload_can_be_completed(release, tmp_path):
    recorded = read_json(release / "directory.json")
    objects, upload = recorded["objects"], recorded["upload"]
    directory.unpack(release / "directory.tar.xz", tmp_path)
    with CURRENT.serve(tmp_path, directory.settings(tmp_path)) as server:
        s3 = server.endpoint.boto3()
        found = directory.describe_all(s3)
        assert list(found) == sorted(objects) and without_additions(found, objects) == objects
        uploads = s3.list_multipart_uploads(Bucket=BUCKET)["Uploads"]
        assert [(it["Key"], it["UploadId"]) for it in uploads] == [(upload["Key"], upload["UploadId"])]
        s3.complete_multipart_upload(**upload)
        assert without_additions(directory.describe(s3, upload["Key"]), recorded["completed"]) == recorded["completed"]


@pytest.mark.parametrize("source", ["checkpoint", "puffin"])
@oldest_and_newest
def test_heat_is_restored(release, source, tmp_path):
    directory.unpack(release / "heat.tar.xz", tmp_path)
    checkpoint = shutil.copy(release / "heat.checkpoint", tmp_path)
    settings = {"heat.checkpoint_file": checkpoint} if source == "checkpoint" else {"heat.publish": True}
    settings |= directory.settings(tmp_path)
    with heat.watching(CURRENT, tmp_path, read_json(release / "heat.json"), settings) as (server, _):
        assert heat.report(server) == pytest.approx(heat.expected_report(release), rel=0.001, abs=0.5)


@oldest_and_newest
def test_the_credentials_file_keeps_its_keys_and_their_scopes(release, tmp_path):
    def respond(request):
        if request.method != "DELETE":
            return 200, {"etag": '"1"'}, b""
        signers.append(re.search("Credential=(.*?)/", request.headers["authorization"])[1])
        return 204, {}, b""

    def code(access_key, method, target):
        client = Client(Endpoint(server.endpoint.port, access_key, recorded["secrets"][access_key]))
        response = client.ask(method, target)
        client.close()
        return response.code or response.status

    recorded, signers = read_json(release / "credentials.json"), []
    file = pathlib.Path(shutil.copy(release / "credentials.toml", tmp_path))
    file.chmod(0o600)
    assert without_additions(CURRENT.json("credential", "list", "--file", file), recorded["list"]) == recorded["list"]
    with HttpService(respond) as origin:
        settings = {**s3_origin(Endpoint(origin.server_port, "origin-node", "secret")), "auth.credentials_file": file}
        with CURRENT.serve(tmp_path, settings) as server:
            assert code("reader", "GET", "/lake/open/a") == 200
            assert code("reader", "GET", "/lake/closed/a") == "AccessDenied"
            assert code("reader", "GET", "/other/open/a") == "AccessDenied"
            assert code("reader", "DELETE", "/lake/open/a") == "AccessDenied"
            assert code("writer", "DELETE", "/lake/open/a") == 204
            assert code("writer", "DELETE", "/lake") == "AccessDenied"
            assert code("rotated", "DELETE", "/lake") == 204
            assert code("revoked", "GET", "/lake/open/a") == "InvalidAccessKeyId"
    assert signers == ["origin-writer", "origin-node"]


@pytest.mark.parametrize("source", ["file", "flags", "environment"])
@oldest_and_newest
def test_every_setting_is_read_as_before(release, source, tmp_path):
    recorded, found = read_json(release / "configuration.json"), {}
    for file in configuration.copy(release, tmp_path):
        keys = configuration.keys(file).items()
        arguments = {"file": [f"--config={file.name}"], "flags": [f"--{key}={value}" for key, value in keys]}.get(source, [])
        variables = {} if arguments else {f"NILAS_{key.upper().replace('.', '_')}": value for key, value in keys}
        found[file.name] = configuration.effective(CURRENT, tmp_path, *arguments, **variables)
    assert without_additions(found, recorded) == recorded


def test_every_released_name_still_exists(tmp_path):
    released = {name for release in RELEASES for name in (release / "names.txt").read_text().splitlines()}
    released = {name for name in released if not REGION_DEFAULT.match(name)}
    missing = names.missing(released, names.collect(CURRENT, tmp_path))
    assert not missing, "released names are missing or have changed:\n" + "\n".join(missing)


def test_the_sdks_metrics_alerts_chart_and_module_still_have_every_released_name():
    released = {name for release in RELEASES for name in (release / "sources.txt").read_text().splitlines()}
    assert sorted(released - sources.collect(REPOSITORY)) == []


def test_the_query_and_platform_processes_still_document_every_released_route_and_field():
    released = {name for folder in RELEASES for file in folder.glob("http_api.txt") for name in file.read_text().splitlines()}
    assert released and sorted(released - http_api.collect(REPOSITORY)) == []
