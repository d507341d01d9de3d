"""Which tables automatic maintenance covers, what holds it up, and how the owner learns of that."""

import json
import pathlib
import re
import secrets

import pyarrow
import pytest

from lakehouse import cli, postgres, runs
from lakehouse.maintenance import PROPERTIES, SETTINGS, as_sql, status, until
from lakehouse.platform import Lake
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.workers import Gate, Workers, wait_for_postgres

OUTSIDER = {"access_key": "outsider", "secret_key": "the outsider's secret key", "buckets": ["other"]}
COMMITS = 7


@pytest.fixture(scope="module")
def lake(tmp_path_factory):
    # Cached columns would hide a data file that was deleted by mistake.
    keys = SETTINGS | {"platform.sandbox": "off", "query.column_cache_bytes": 0}
    with Workers(tmp_path_factory.mktemp("maintenance"), keys, clients=[OUTSIDER]) as started:
        yield started


def create(lake, table, **more):
    lake.sql("CREATE SCHEMA IF NOT EXISTS shop")
    properties = PROPERTIES | {f"nilas.maintenance.{name}": value for name, value in more.items()}
    lake.sql(f"CREATE TABLE {table} (id BIGINT) WITH ({as_sql(properties)})")


def fill(lake, table):
    for number in range(COMMITS):
        lake.sql(f"INSERT INTO {table} VALUES ({number})")


def enable(lake, table):
    lake.sql(f"ALTER TABLE {table} SET TBLPROPERTIES ('nilas.maintenance.enabled' = 'true')")


def appends(lake, table):
    return sum(it.summary.operation.value == "append" for it in lake.pyiceberg().load_table(table).snapshots())


def wait_for_expiry(lake, table):
    until(f"{table} loses snapshots", lambda: appends(lake, table) < COMMITS)


def wait_for_cause(lake, table, text):
    until(f"{table} is held up by {text}", lambda: text in str(status(lake.platform, table)["held_up_by"]))


def overdue_seconds(lake):
    page = lake.platform.request("GET", "/metrics", credential=None).body.decode()
    return int(re.search(r"(?m)^nilas_platform_maintenance_overdue_seconds (\d+)", page)[1])


def subscribe_and_pause(lake, table):
    settings = f'trigger = [{{event = "org.apache.iceberg.snapshot.committed", subject = "{table}"}}]\ngrants.read = ["{table}"]'
    name = runs.deploy(lake, runs.python("print([row['id'] for row in ctx.changes()])"), settings)
    lake.call("POST", f"/v1/deployments/{name}/pause")
    return name


def test_a_broken_table_is_reported_and_holds_up_no_other(lake):
    for table in ("shop.broken", "shop.healthy", "shop.exempt"):
        create(lake, table, enabled="false")
        fill(lake, table)
    bucket, key = lake.pyiceberg().load_table("shop.broken").current_snapshot().manifest_list.removeprefix("s3://").split("/", 1)
    lake.endpoint.boto3().delete_object(Bucket=bucket, Key=key)
    enable(lake, "shop.broken")
    enable(lake, "shop.healthy")
    wait_for_expiry(lake, "shop.healthy")
    wait_for_cause(lake, "shop.broken", key.rpartition("/")[2])
    wait_for_cause(lake, "shop.exempt", "nilas.maintenance.enabled")
    until("the alert's metric rises", lambda: overdue_seconds(lake) > 0)

    variables = cli.environment(lake.endpoint, NILAS_ADMIN_ENDPOINT=f"http://127.0.0.1:{lake.node.admin_port}", **lake.endpoints)
    line = rf"(?m)^lake.shop.exempt +{COMMITS} +{COMMITS} +{COMMITS} +20\S+Z +0 B +off"
    until("the files are counted", lambda: re.search(line, cli.nilas("tables", "shop.exempt", env=variables).stdout))
    assert "lake.shop.broken: " in cli.nilas("tables", env=variables).stdout.partition("MAINTENANCE")[2]

    route, outsider = "/v1/tables/shop.exempt/maintenance", (OUTSIDER["access_key"], OUTSIDER["secret_key"])
    assert lake.query.request("GET", route).json()["state"] == "off"
    assert lake.query.request("GET", route, credential=outsider).status == 403
    assert lake.query.request("POST", f"{route}/compact", {"namespace": ["shop"], "is_idle": True}, credential=outsider).status == 403
    assert lake.call("GET", "/v1/maintenance", credential=outsider)["tables"] == []
    assert lake.platform.request("GET", "/catalog/v1/nilas/maintenance", credential=None).status == 401
    lake.sql("DROP TABLE shop.broken")


def test_the_status_names_the_branch_that_compaction_waits_for(lake):
    create(lake, "shop.branched")
    for statement in ("INSERT INTO shop.branched VALUES (1)", "ALTER TABLE shop.branched CREATE BRANCH audit"):
        lake.sql(statement)
    lake.sql('INSERT INTO shop."branched@audit" VALUES (2)')
    wait_for_cause(lake, "shop.branched", "the branch audit is published")
    lake.sql("ALTER TABLE shop.branched DROP BRANCH audit")
    until("the wait ends", lambda: not status(lake.platform, "shop.branched")["held_up_by"])


@pytest.mark.long
def test_a_subscriber_holds_history_back_by_name_and_misses_no_row(lake):
    create(lake, "shop.followed")
    name = subscribe_and_pause(lake, "shop.followed")
    fill(lake, "shop.followed")
    wait_for_cause(lake, "shop.followed", f"the subscriber {name}")
    assert appends(lake, "shop.followed") == COMMITS
    lake.call("POST", f"/v1/deployments/{name}/resume")
    until("every commit has a run", lambda: len(lake.runs(name)) == COMMITS)
    assert [runs.finished(lake, run["id"]).printed() for run in lake.runs(name)] == [[f"[{it}]"] for it in range(COMMITS)]
    wait_for_expiry(lake, "shop.followed")


def test_a_subscriber_blocks_its_table_only_once_it_is_far_behind(lake):
    create(lake, "shop.busy")
    with Gate(lake) as gate:
        gate.deploy("busy", 'trigger = [{event = "org.apache.iceberg.snapshot.committed", subject = "shop.busy"}]')
        fill(lake, "shop.busy")
        with gate.next().connection:
            wait_for_cause(lake, "shop.busy", "the subscriber busy")
            until("it is pending", lambda: status(lake.platform, "shop.busy")["state"] == "pending")
            lake.postgres("UPDATE jobs SET created_at = now() - interval '1 hour' WHERE deployment = 'busy'")
            until("it is blocked", lambda: status(lake.platform, "shop.busy")["state"] == "blocked")
            lake.call("DELETE", "/v1/deployments/busy")
    lake.sql("DROP TABLE shop.busy")


@pytest.mark.long
def test_an_adopted_table_of_any_name_is_maintained(lake):
    create(lake, "shop.moved", enabled="false")
    fill(lake, "shop.moved")
    catalog = lake.pyiceberg()
    table = catalog.load_table("shop.moved")
    catalog.drop_table("shop.moved")
    catalog.create_namespace(("a.b",))
    moved = catalog.register_table(("a.b", "C$files@d"), table.metadata_location)
    moved.transaction().set_properties({"nilas.maintenance.enabled": "true"}).commit_transaction()
    wait_for_cause(lake, "a.b.C$files@d", "nilas catalog adopt")
    cli.nilas("catalog", "adopt", "a.b.C$files@d", env=cli.environment(lake.endpoint, **lake.endpoints))
    wait_for_expiry(lake, moved.name())
    until("it settles", lambda: status(lake.platform, "a.b.C$files@d")["state"] == "idle")


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_a_subscriber_is_stopped_before_its_table_refuses_writes(lake):
    create(lake, "shop.swollen")
    name = subscribe_and_pause(lake, "shop.swollen")
    fill(lake, "shop.swollen")
    table = lake.pyiceberg().load_table("shop.swollen")
    for number in range(9):
        table.append(pyarrow.table({"id": [number]}), snapshot_properties={"padding": "x" * 4_000_000})

    def cause():
        return next(it["stopped"] for it in lake.call("GET", "/v1/subscriptions")["subscriptions"] if it["deployment"] == name)

    until("the subscriber is stopped", lambda: "refused all writes" in str(cause()))
    wait_for_expiry(lake, "shop.swollen")
    lake.sql("DROP TABLE shop.swollen")


@pytest.mark.long
def test_without_postgres_snapshots_expire_only_if_nothing_was_ever_deployed(tmp_path):
    with postgres.Site(program=pathlib.Path("/bin/true")) as site, Workers(tmp_path, SETTINGS, server=site.create().start()) as lake:
        for table in ("shop.before", "shop.after"):
            lake.server.kill()
            wait_for_postgres(lake.platform, "unavailable")
            create(lake, table)
            fill(lake, table)
            if table == "shop.before":
                wait_for_expiry(lake, table)
            else:
                wait_for_cause(lake, table, "unknown")
                until("it is compacted", lambda: lake.sql('SELECT count(*) FROM shop."after$files"') < [[COMMITS]])
                assert appends(lake, table) == COMMITS
            lake.server.start()
            wait_for_postgres(lake.platform)
            lake.deploy_script("any")
        wait_for_expiry(lake, "shop.after")


@pytest.mark.long
def test_a_restart_opens_no_settled_table_and_a_damaged_ledger_is_replaced(tmp_path):
    ledger = "nilas/_nilas/maintenance.json"
    with Lake(tmp_path, SETTINGS) as lake:
        lake.endpoint.boto3().put_object(Bucket="lake", Key=ledger, Body=b"{}")

        def records():
            return json.load(lake.endpoint.boto3().get_object(Bucket="lake", Key=ledger)["Body"]).get("tables", {})

        def settle(table):
            for statement in ("CREATE SCHEMA IF NOT EXISTS shop", f"CREATE TABLE {table} AS SELECT 1 AS id"):
                lake.query.request("POST", "/v1/query", {"sql": statement}).checked()
            location = lake.pyiceberg().load_table(table).location()
            until("it settles", lambda: status(lake.platform, table)["state"] == "idle")
            until("that is stored", lambda: b'"is_unsettled":false' in (lake.data / "lake" / ledger).read_bytes())
            return location

        first = settle("shop.first")
        before = records()[first]
        lake.platform.kill()
        lake.platform.start()
        settle("shop.second")
        assert records()[first] == before


@pytest.mark.long
def test_the_outputs_of_workers_are_maintained_daily_on_another_catalog(seaweed, tmp_path):
    origin, table = seaweed.endpoint, f"daily_{secrets.token_hex(4)}.rows"
    keys = SETTINGS | {"platform.catalog": False, "platform.location": f"s3://{OBJECT_BUCKET}/{secrets.token_hex(4)}"}
    with (
        Lake(tmp_path / "other", {"platform.location": f"{keys['platform.location']}-other"}, origin=origin) as other,
        Workers(tmp_path / "own", keys, origin=origin, catalog_keys={"url": other.catalog_url}) as lake,
    ):
        lake.deploy_script("writer", settings=runs.output(table))
        lake.sql(f"ALTER TABLE {table} SET TBLPROPERTIES ('history.expire.max-snapshot-age-ms' = '1')")
        for number in range(3):
            lake.sql(f"INSERT INTO {table} (id) VALUES ({number})")
        lake.postgres("UPDATE upkeep SET due_at = now(); NOTIFY nilas, 'upkeep'")
        until("the daily pass ends", lambda: lake.postgres("SELECT due_at > now() + '2h' FROM upkeep") == "t")
        [row] = [it for it in lake.call("GET", "/v1/maintenance")["tables"] if it["name"] == "rows"]
        assert (row["state"], row["held_up_by"], row["data_files"], appends(other, table)) == ("daily", [], 1, 1)
