"""Today's binaries open what each release stored, and still have the names that the user pages have shown since 0.3.0.

The folders in `released/` were written by those releases, through `lakehouse.compatibility.record`. Never edit them to
make a test pass.
"""

import datetime
import hashlib
import json
import pathlib
import re
import shutil

import pytest
from pyiceberg.exceptions import BadRequestError

from lakehouse import marks
from lakehouse.cli import environment, nilas
from lakehouse.client import Client, until
from lakehouse.compatibility import (
    backfills,
    closed_logs,
    configuration,
    deposits,
    device,
    directory,
    heat,
    http_api,
    lake,
    named_logs,
    names,
    pipeline,
    services,
    sources,
    write_back,
)
from lakehouse.compatibility.binaries import BUCKET, Binaries, read_json, write_json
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
WITH_DEPOSITS = [folder for folder in RELEASES if (folder / "deposits.json").exists()]
WITH_NAMED_LOGS = [folder for folder in RELEASES if (folder / "named_logs.json").exists()]
WITH_LAKE = [folder for folder in RELEASES if (folder / "lake.json").exists()]
WITH_SERVICES = [folder for folder in RELEASES if (folder / "services.json").exists()]
WITH_POOLED_DEVICE = [folder for folder in RELEASES if (folder / "pooled_device.json").exists()]
WITH_CLOSED_LOGS = [folder for folder in RELEASES if (folder / "closed_logs.json").exists()]
WITH_PIPELINE = [folder for folder in RELEASES if (folder / "pipeline.json").exists()]
WITH_BACKFILLS = [folder for folder in RELEASES if (folder / "backfills.json").exists()]
WITH_JOURNAL = [folder for folder in WITH_PIPELINE if "journal" in read_json(folder / "pipeline.json")]
WITH_NAMES = [folder for folder in RELEASES if (folder / "names.txt").exists()]
NEWEST = "cf79242e"
# The newest release of each version of a format runs by default, and the others are left to the long run.
newest = pytest.mark.sample(f"*{NEWEST}*")
oldest_and_newest = pytest.mark.sample("*0.1.0*", f"*{NEWEST}*")
# Saves the start of Postgres.
NO_POSTGRES = {"NILAS_PLATFORM_POSTGRES": "postgres:///nilas?host=/nonexistent&user=nilas"}
EVICTION_POLICIES = ["fifo", "lru", "sieve", "s3-fifo", "w-tinylfu"]
# By setting, the released default and the present one. Each needs its step in docs/UPGRADING.md.
CHANGED_DEFAULTS = {
    "cache.mutable_ttl": ("5s", "0s"),
    "cache.table_checks": ("vended", "none"),
    "catalog.proxy_ttl": ("5s", "0s"),
    "heat.prefetch": ("compactions", "on"),
    "platform.sandbox": ("required", "auto"),
    "query.table_ttl": ("30s", "0s"),
}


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


def check_names(release, part, observed, key="names"):
    """If `observed` is a generator, it does not run for a release without names."""
    if release in WITH_NAMES:
        assert names.missing(set(read_json(release / f"{part}.json")[key]), set(observed)) == []


def check_reports(release, part, folder):
    reports = read_json(release / f"{part}.json")["reports"]
    device.unpack(release, folder, part)
    assert without_additions(device.inspect(CURRENT, folder), reports) == reports


def check_served_objects(release, part, added_devices, shards, folder):
    for number in range(added_devices):
        (folder / f"added-{number}").mkdir()
    recorded = read_json(release / f"{part}.json")
    device.unpack(release, folder, part)
    served = device.read(CURRENT, folder, release, shards, part)
    assert served["requested"] == recorded["purged"]
    for key in recorded["purged"]:
        purged = recorded["objects"][key]
        purged["sha256"] = hashlib.sha256(bytes(purged["length"])).hexdigest()
    assert served["objects"] == recorded["objects"]


@oldest_and_newest
def test_the_cache_device_is_inspected_and_verified(release, tmp_path):
    check_reports(release, "device", tmp_path)


@pytest.mark.parametrize(("added_devices", "shards"), [(0, 2), (2, 2), (0, 1), (1, 3)])
@oldest_and_newest
def test_the_cache_device_serves_all_but_the_purged_objects_without_the_origin(release, added_devices, shards, tmp_path):
    check_served_objects(release, "device", added_devices, shards, tmp_path)


@pytest.mark.sample("fifo")
@pytest.mark.parametrize("policy", EVICTION_POLICIES)
def test_the_cache_device_is_kept_under_every_released_eviction_policy(policy, tmp_path):
    release = tmp_path / "release"
    shutil.copytree(next(it for it in RELEASES if it.name == NEWEST), release)
    recorded = read_json(release / "device.json")
    recorded["settings"]["cache.eviction"] = policy
    write_json(release / "device.json", recorded)
    (tmp_path / "device").mkdir()
    check_served_objects(release, "device", 0, 2, tmp_path / "device")


@oldest_and_newest
def test_the_cache_device_serves_files_with_generated_names_that_are_no_longer_declared(release, tmp_path):
    """The origin has zeros under the recorded ETags, so the recorded bytes can come only from the device."""
    recorded, undeclared = read_json(release / "device.json"), tmp_path / "release"
    del recorded["settings"]["cache.immutable_globs"]
    recorded["objects"] = {key: it for key, it in recorded["objects"].items() if re.search("-[0-9a-f]{12}", key)}
    undeclared.mkdir()
    write_json(undeclared / "device.json", recorded)
    device.unpack(release, tmp_path)
    assert len(recorded["objects"]) >= 3
    assert device.read(CURRENT, tmp_path, undeclared) == {"objects": recorded["objects"], "requested": sorted(recorded["objects"])}


@pytest.mark.parametrize("release", WITH_POOLED_DEVICE, ids=lambda folder: folder.name)
@newest
def test_a_pooled_device_is_inspected_and_verified(release, tmp_path):
    check_reports(release, "pooled_device", tmp_path)


@pytest.mark.parametrize(("added_devices", "shards"), [(0, device.POOLED_SHARDS), (1, 2)])
@pytest.mark.parametrize("release", WITH_POOLED_DEVICE, ids=lambda folder: folder.name)
@newest
def test_a_pooled_device_serves_all_but_the_purged_objects_without_the_origin(release, added_devices, shards, tmp_path):
    check_served_objects(release, "pooled_device", added_devices, shards, tmp_path)


@pytest.mark.parametrize("release", WITH_WRITE_BACK, ids=lambda folder: folder.name)
@pytest.mark.sample("28b3ed13", "f44778d4", NEWEST)
def test_a_write_back_store_serves_and_uploads_its_dirty_data(release, tmp_path):
    recorded = read_json(release / "write_back.json")
    found = write_back.read(CURRENT, tmp_path, release)
    assert found == {"served": recorded["objects"], "device": recorded["device"], "uploaded": recorded["objects"]}


@pytest.mark.parametrize("release", WITH_DEPOSITS, ids=lambda folder: folder.name)
@newest
def test_a_store_with_deposits_recovers_the_dirty_data_of_members_that_are_gone(release, tmp_path):
    objects = read_json(release / "deposits.json")["objects"]
    assert deposits.read(CURRENT, tmp_path, release) == {"served": objects, "uploaded": objects}


@pytest.mark.parametrize("release", WITH_NAMED_LOGS, ids=lambda folder: folder.name)
@newest
def test_a_member_restores_its_wal_archive_serves_its_devices_and_has_its_names(release, tmp_path):
    recorded = read_json(release / "named_logs.json")
    found = named_logs.read(CURRENT, tmp_path, release)
    assert found["data"] == recorded["data"]
    check_names(release, "named_logs", found["names"])


@pytest.mark.parametrize("release", WITH_CLOSED_LOGS, ids=lambda folder: folder.name)
@newest
def test_an_empty_store_continues_closed_logs_with_their_unresolved_upload(release, tmp_path):
    recorded = read_json(release / "closed_logs.json")
    assert closed_logs.read(CURRENT, tmp_path, release, recorded["settings"]) == recorded["data"]


@pytest.mark.parametrize("release", WITH_LAKE, ids=lambda folder: folder.name)
@pytest.mark.sample("fbc96630", NEWEST)
def test_a_moved_lake_has_its_history_indexes_keys_deployments_and_database(release, tmp_path, recorded_postgres):
    recorded = read_json(release / "lake.json")
    # Later releases turn maintenance on in a new lake, and it would expire the recorded history.
    precedes_maintenance = release.name == "fbc96630"
    variables = {"NILAS_PLATFORM_MAINTENANCE_INTERVAL": "1s"}
    with Up(lake.unpack(release, tmp_path), variables=variables, as_configured=precedes_maintenance) as up:
        # Maintenance would now expire all but the last snapshot within seconds.
        up.sql("ALTER TABLE shop.orders SET TBLPROPERTIES ('history.expire.max-snapshot-age-ms' = '1')")
        assert without_additions(lake.describe(up), recorded) == recorded
        assert lake.psql(up, "INSERT INTO notes VALUES (0)") == "INSERT 0 1"
        up.nilas("resume", "signups")
        up.nilas("queue", "send", "signups", '{"email": "new@example.com"}')
        until("the worker has run", lambda: "new@example.com" in lake.signups(up), lake.SECONDS_MAX)
        # The message that waited in the recording expires after a week.
        assert [it for it in lake.signups(up) if it != "waiting@example.com"] == ["new@example.com", *recorded["signups"]]
        if precedes_maintenance:
            assert "platform.maintenance = true is recommended" in up.nilas("doctor", "--json", up.directory, status=None).stdout
        assert up.sql('SELECT count(*) FROM shop."orders$snapshots"') == [[len(recorded["orders"])]]


@newest
@pytest.mark.parametrize("release", WITH_SERVICES, ids=lambda folder: folder.name)
def test_a_moved_lake_has_its_records_volume_state_logs_and_tokens(release, tmp_path, recorded_postgres):
    recorded = read_json(release / "services.json")
    with Up(lake.unpack(release, tmp_path, "services")) as up:
        assert without_additions(services.describe(up, Scoped(**recorded["token"])), recorded["data"]) == recorded["data"]


@pytest.mark.long
@pytest.mark.parametrize("release", WITH_NAMES, ids=lambda folder: folder.name)
def test_the_commands_for_workers_and_services_have_their_fields(release, tmp_path, recorded_postgres):
    with Up(lake.unpack(release, tmp_path, "services")) as up:
        # The commands were recorded in the state that this leaves.
        services.describe(up, Scoped(**read_json(release / "services.json")["token"]))
        check_names(release, "services", services.observe_names(CURRENT, up))


@pytest.mark.long
@pytest.mark.parametrize("release", WITH_PIPELINE, ids=lambda folder: folder.name)
def test_a_directory_refuses_the_data_of_another_lake(release, tmp_path):
    own = lake.unpack(release, tmp_path, "services")
    shutil.rmtree(own / "data")
    (tmp_path / "other").mkdir()
    (lake.unpack(release, tmp_path / "other") / "data").rename(own / "data")
    refused = nilas("up", own, "--port=0", env=environment(**NO_POSTGRES), status=2)
    assert "has another lake than at the last start" in refused.stderr


@pytest.mark.parametrize("release", WITH_PIPELINE, ids=lambda folder: folder.name)
@newest
def test_a_new_directory_leaves_the_workers_to_the_owner(release, tmp_path, recorded_postgres):
    with pipeline.unpack(CURRENT, release, tmp_path) as unpacked, unpacked.start("new", f"--bucket={pipeline.LOCATION}") as up:
        until("it names the owner", lambda: f"on {pipeline.HOST} runs this lake's workers" in up.child.text(), lake.SECONDS_MAX)


@pytest.mark.parametrize("release", WITH_JOURNAL, ids=lambda folder: folder.name)
@newest
def test_the_trusted_time_continues_where_the_release_stopped(release, tmp_path, recorded_postgres):
    def trusted_ms():
        return read_json(unpacked.path(pipeline.CLOCK))["trusted_ms"]

    recorded_ms = read_json(release / "pipeline.json")["trusted_ms"]
    with pipeline.unpack(CURRENT, release, tmp_path) as unpacked:
        # A lake that cannot read its trusted time continues from the last write of its state, so that write is made now.
        state = shutil.copy(unpacked.path(pipeline.STATE), tmp_path)
        CURRENT.run("nilas", "put", state, f"s3://{BUCKET}/{pipeline.STATE}", env=unpacked.variables)
        with unpacked.start("lake"):
            until("the time is stored", lambda: trusted_ms() != recorded_ms, lake.SECONDS_MAX)
            # It follows the system's clock at once only if the recording is at most ten minutes old.
            assert 0 < trusted_ms() - recorded_ms < 15 * 60_000


@pytest.mark.parametrize("release", WITH_PIPELINE, ids=lambda folder: folder.name)
@newest
def test_an_owner_on_another_machine_continues_its_subscriptions_and_maintenance(release, tmp_path, recorded_postgres):
    recorded = read_json(release / "pipeline.json")
    with pipeline.unpack(CURRENT, release, tmp_path) as unpacked, unpacked.start("lake") as up:
        assert without_additions(pipeline.maintenance(up), recorded["maintenance"]) == recorded["maintenance"]
        assert without_additions(pipeline.describe(up), recorded["data"]) == recorded["data"]
        assert pipeline.resume(up) == {"follower": ["got [3]", "got [4]"], "consumer": ["got [3]", "got [4]"]}
        assert up.sql(pipeline.QUERIES["followed"]) == up.sql(pipeline.QUERIES["consumed"]) == [[1], [3], [4]]
        check_deletion_list(up, recorded["listed_files"])
        check_names(release, "pipeline", pipeline.observe_names(CURRENT, up))
        up.nilas("sql", input="UNDROP TABLE shop.dropped; ALTER TABLE shop.cities FAST FORWARD TO audit;")
        assert up.sql("SELECT id FROM shop.dropped") == [[7]]
        assert up.sql(pipeline.QUERIES["main"]) == recorded["data"]["rows"]["branch"]
        if release in WITH_JOURNAL:
            check_catalog(up, recorded)


def check_catalog(up, recorded):
    journal = up.sql(pipeline.JOURNAL)
    assert [entry for entry in recorded["journal"] if entry not in journal] == []
    assert without_additions(pipeline.folders(up), recorded["folders"]) == recorded["folders"]
    up.nilas("catalog", "undrop", pipeline.dropped_id(up, "dropped_view"))
    assert up.sql("SELECT id FROM shop.dropped_view") == [[8]]
    # Only the stored field IDs tell the view which column is meant.
    up.nilas("sql", input="ALTER TABLE shop.cities RENAME COLUMN name TO title; ALTER TABLE shop.cities ADD COLUMN name VARCHAR;")
    assert up.sql(pipeline.QUERIES["view_with_columns"]) == recorded["data"]["rows"]["view_with_columns"]


def check_deletion_list(up, files):
    assert pipeline.listed_files(up) == files
    data_file = next(file for file in files if file.endswith(".parquet"))
    with pytest.raises(BadRequestError, match=data_file.rpartition("/")[2]):
        up.catalog().load_table("shop.events").add_files([data_file])
    up.sql("VACUUM shop.events")
    left = up.nilas("ls", "--recursive", data_file.partition("/data/")[0] + "/").stdout
    assert [file for file in files if file.rpartition("/")[2] in left] == []
    assert up.sql(pipeline.QUERIES["events"]) == [[3]]


@pytest.mark.parametrize("use", ["restored", "started"])
@pytest.mark.parametrize("release", WITH_PIPELINE, ids=lambda folder: folder.name)
@pytest.mark.sample(f"{NEWEST}-restored")
def test_a_backup_has_the_whole_lake_and_its_subscriber_catches_up(release, use, tmp_path, recorded_postgres):
    recorded = read_json(release / "pipeline.json")
    with pipeline.unpack(CURRENT, release, tmp_path) as unpacked:
        shutil.rmtree(tmp_path / "origin" / BUCKET / "nilas")
        if use == "restored":
            unpacked.lake_command("copy", pipeline.BACKUP, "new")
        with unpacked.start("new", *([f"--bucket={pipeline.BACKUP}"] if use == "started" else [])) as up:
            assert without_additions(pipeline.describe(up), recorded["data"]) == recorded["data"]
            # A copy has no queued messages.
            assert pipeline.resume(up) == {"follower": ["got [3]", "got [4]"], "consumer": ["got [4]"]}
            assert [up.sql(pipeline.QUERIES[name]) for name in ("followed", "consumed")] == [[[1], [3], [4]], [[1], [4]]]


@newest
@pytest.mark.parametrize("release", WITH_PIPELINE, ids=lambda folder: folder.name)
def test_a_backup_is_updated_without_transferring_its_files_again(release, tmp_path):
    recorded = read_json(release / "pipeline.json")
    # A copy without inventories becomes the first backup.
    backups = recorded.get("backups", [{"number": 1, "damage": None}])
    with pipeline.unpack(CURRENT, release, tmp_path) as unpacked:
        files = (tmp_path / "origin" / BUCKET / "backup/tables").glob
        before, written = set(files("**/*.*")), unpacked.lake_command("copy", "lake", pipeline.BACKUP)["files_written"]
        # Release f44778d4 left out dropped tables.
        added = set(files("**/*.*")) - before
        assert written == len(added) and all("/shop/dropped-" in str(it) for it in added)
        expected = [*backups, {"number": len(backups) + 1, "damage": None}]
        assert without_additions(unpacked.lake_command("backups", pipeline.BACKUP)["backups"], expected) == expected
        restored = unpacked.lake_command("copy", pipeline.BACKUP, "earlier", "--backup=1")
        assert restored["tables"] > 0 and restored["incomplete"] == []
        check_names(release, "pipeline", pipeline.lake_names(unpacked), "backup_names")


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.parametrize("release", WITH_BACKFILLS, ids=lambda folder: folder.name)
def test_interrupted_backfills_and_redos_continue_without_losing_or_repeating_a_row(release, tmp_path, recorded_postgres):
    def wait_for(**expected):
        for name, rows in expected.items():
            backfills.wait(up, lambda name=name, rows=rows: backfills.rows(up, name) == rows)

    def command_of(name):
        backfills.wait(up, lambda: "`nilas " in backfills.mark(up, name))
        return marks.repair_command(backfills.mark(up, name))

    recorded, corrected = read_json(release / "backfills.json"), [10, 20, 30, 40]
    with Up(lake.unpack(release, tmp_path, "backfills"), variables=backfills.VARIABLES) as up:
        years = list(range(2020, datetime.datetime.now(datetime.UTC).year))
        wait_for(report=corrected, latest=corrected, load=[1, 3, 4, 9], consumer=[1, 2, 3], years=years)
        assert without_additions(backfills.records(up), recorded["records"]) == recorded["records"]
        up.nilas(*command_of("load"))
        up.nilas("rollback", "away")
        redo = command_of("ledger")
        assert backfills.rows(up, "ledger") == recorded["interrupted"]["ledger"]
        up.sql("DELETE FROM shop.ledger")
        up.nilas(*redo)
        wait_for(load=[1, 2, 3, 4, 9], copy=[1, 2, 3, 4, 9], away=corrected, ledger=corrected)
        if release.name == "f44778d4":
            # That release has not recorded the keys that it merged.
            backfills.wait(up, lambda: "cannot tell" in backfills.mark(up, "latest"))
            up.nilas("skip", "latest")
        backfills.wait(up, lambda: not any(backfills.mark(up, name) for name in backfills.WORKERS))
        positions = backfills.positions(up)
        for name, ranges in recorded.get("positions", {}).items():
            assert all(any(first <= start and end <= last for first, last in positions[name]) for start, end in ranges), name
        check_positions(up)
        wait_for(consumer=[1, 2, 3, 4], copy=[1, 2, 3, 4, 8, 9], daily=[20, 30, 40, 50], load=[1, 2, 3, 4, 8, 9], years=years)
        check_names(release, "backfills", backfills.observe_names(CURRENT, up))


def check_positions(up):
    """What the release has run counts as done, also under a new name, and becomes stale like any other interval."""
    for name in ("load", "consumer"):
        up.nilas("undeploy", name)
        backfills.deploy(up, f"new_{name}", backfills.WORKERS[name], table=name)
    for name in ("new_load", "daily", "latest"):
        assert json.loads(up.nilas("backfill", name, *backfills.DAYS, "--json").stdout) == {"created": 0, "retried": 0, "skipped": 4}
    up.nilas("queue", "send", "orders", '{"n": 4}')
    up.nilas("sql", input="INSERT INTO shop.load VALUES ('2025-02-02', 8); UPDATE shop.orders SET n = 5 WHERE n = 1;")
    backfills.wait(up, lambda: "--from 2025-03-01T00:00:00Z --to 2025-03-02T00:00:00Z" in backfills.mark(up, "new_load"))
    up.nilas("undeploy", "new_load")
    up.nilas("rollback", "load")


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


def released_names(file_name):
    found = {name for release in WITH_NAMES for name in (release / file_name).read_text().splitlines()}
    assert found
    return found


def test_every_released_name_still_exists(tmp_path):
    changes = {f'default {key} "{old}"': f'default {key} "{new}"' for key, (old, new) in CHANGED_DEFAULTS.items()}
    expected = {changes.get(name, name) for name in released_names("names.txt")}
    missing = names.missing(expected, names.collect(CURRENT, tmp_path))
    assert not missing, "released names are missing or have changed:\n" + "\n".join(missing)


def test_every_changed_default_has_an_upgrade_step():
    steps = (REPOSITORY / "docs/UPGRADING.md").read_text()
    assert [key for key in CHANGED_DEFAULTS if not re.search(rf"`{key}` is \S+ instead of", steps)] == []


def test_the_sdks_metrics_alerts_chart_and_module_still_have_every_released_name():
    assert sorted(released_names("sources.txt") - sources.collect(REPOSITORY)) == []


def test_the_query_and_platform_processes_still_document_every_released_route_and_field():
    assert sorted(released_names("http_api.txt") - http_api.collect(REPOSITORY)) == []
