"""The SQL page and the workers page in Chromium, after `nilas up`. The steps are in lakehouse/dashboard_pages.cjs."""

import csv
import datetime
import decimal
import functools
import json
import shlex

import pyarrow.parquet
import pytest
import requests

from lakehouse import postgres, programs
from lakehouse.browser import HOSTILE, Browser
from lakehouse.cluster import wait_until
from lakehouse.up import Up
from lakehouse.workers import archive

pytestmark = pytest.mark.usefixtures("needs_node")

READER = {"ACCESS_KEY": "reader", "SECRET_KEY": "a-secret:that-only-reads", "MODE": "read_only"}
YEARLY = f"""
attempts = 1
[[trigger]]
cron = "0 12 15 6 *"
start = "2200-01-01T00:00:00Z"
[[trigger]]
event = "order.placed"
subject = {json.dumps(HOSTILE)}
[output.totals]
table = "jobs.totals"
columns = ["n bigint"]
[grants]
read = ["jobs.source"]
queues = ["mail"]
hosts = ["api.example.com:443"]
"""
STUCK = """
trigger = [
    {cron = "@daily", start = 2020-01-01, catchup = "sequential"},
    {event = "org.apache.iceberg.snapshot.committed", subject = "jobs.totals"},
]
output.report = {table = "jobs.report", columns = ["n bigint"]}
"""
PROGRAM = f"""#!/bin/sh
if grep -q broken "$NILAS_TRIGGER"; then echo {shlex.quote(HOSTILE)} >&2; exit 1; fi
echo all is well
"""
DAILY = """
attempts = 1
trigger = [{cron = "@daily"}]
"""
TOTALS = """
grants.read = ["jobs.orders"]
output.totals = {table = "jobs.totals", columns = ["day date"], mode = "replace_interval", interval_column = "day"}
"""
LOADER = 'output.rows = {table = "jobs.loaded", columns = ["n bigint"]}'
HOURLY = 'trigger = [{cron = "@hourly", timezone = "Europe/Oslo", start = 2200-01-01}]'
CRASH = f"#!/bin/sh\necho {shlex.quote(HOSTILE)}; exit 1"


@pytest.fixture(scope="module")
def browser():
    try:
        postgres.binaries()
        return Browser()
    except programs.Missing as missing:
        pytest.skip(str(missing))


@pytest.fixture
def lake(browser, tmp_path):
    with Up(tmp_path / "lake", variables={f"NILAS_CREDENTIALS_1_{key}": value for key, value in READER.items()}) as up:
        yield up


def admin_key(lake):
    return lake.variables["AWS_ACCESS_KEY_ID"], lake.variables["AWS_SECRET_ACCESS_KEY"]


def call_platform(lake, method, path, **options):
    response = requests.request(method, f"{lake.info['platform']}/v1/{path}", auth=admin_key(lake), timeout=120, **options)
    assert response.ok, response.text
    return response.json()


def visit(browser, lake, subject):
    keys = {"admin": admin_key(lake), "reader": [READER["ACCESS_KEY"], READER["SECRET_KEY"]]}
    browser.run("dashboard_pages.cjs", subject=subject, urls=lake.info, folder=str(lake.directory.parent), **keys)


def test_results_are_read_exactly_and_a_cut_one_is_never_complete(browser):
    browser.run("dashboard_result.mjs")


def test_one_sign_in_and_one_sign_out_serve_all_pages(browser, lake):
    visit(browser, lake, "session")


def test_the_sql_page(browser, lake):
    visit(browser, lake, "sql")
    folder, numbers = lake.directory.parent, range(1, 20_001)
    first, *lines = (folder / "all.csv").read_text(encoding="utf-8").splitlines()
    assert first == """\ufeffn,"'-n","'=2+2",city,price,n"""
    assert list(csv.reader(lines)) == [[f"{n}", f"-{n}", f"'=1+{n}", "Tromsø", "-0.50", f"{n}"] for n in numbers]
    price = decimal.Decimal("-0.50")
    rows = [{"n": n, "-n": -n, "=2+2": f"=1+{n}", "city": "Tromsø", "price": price, "n_2": n} for n in numbers]
    assert pyarrow.parquet.read_table(folder / "all.parquet").to_pylist() == rows


def test_the_workers_page(browser, lake):
    call = functools.partial(call_platform, lake)

    def run(data):
        started = call("POST", "deployments/yearly/runs", json={"data": data})
        wait_until(lambda: call("GET", f"runs/{started['id']}?wait=10")["finished_at"], lake.child.text)

    lake.sql("CREATE SCHEMA jobs")
    lake.sql("CREATE TABLE jobs.source (n BIGINT)")
    wait_until(lambda: call("GET", "workers")["state"] == "ready", lake.child.text)
    for name, settings in {"yearly": YEARLY, "held": ""}.items():
        call("POST", "deployments", data=archive(f'name = "{name}"\nmain = "run"\n{settings}', {"run": PROGRAM}))
    call("POST", "deployments", data=archive(f'name = "stuck"\nmain = "run"\n{STUCK}', {"run": "#!/bin/sh\nexit 65"}))
    wait_until(lambda: call("GET", "schedules?deployment=stuck")["schedules"][0]["blocked_by"], lake.child.text)
    run("fine")
    run("broken")
    call("POST", "deployments/held/pause")
    for _ in range(100):
        call("POST", "deployments/held/runs")
    lake.nilas("db", "create", "app", "--idle=1s")
    for name, settings in {"api": 'grants = { databases = ["app"] }', "broken": ""}.items():
        call("POST", "deployments", data=archive(f'name = "{name}"\nkind = "container"\nmain = "run"\n{settings}', {"run": CRASH}))
    assert requests.get(lake.info["gateway"], headers={"Host": "broken.localhost"}, auth=admin_key(lake), timeout=120).status_code == 502
    wait_until(lambda: call("GET", "databases/app")["state"] == "asleep", lake.child.text)
    wait_until(lambda: "<script>" in lake.nilas("logs", "broken").stdout, lake.child.text)
    visit(browser, lake, "workers")


@pytest.mark.long
def test_the_grid_of_intervals(browser, lake):
    call = functools.partial(call_platform, lake)
    today = datetime.datetime.now(datetime.UTC).date()
    days = {state: today - datetime.timedelta(4 - index) for index, state in enumerate(["done", "missing", "stale", "failed"])}

    def deploy(name, settings, program=PROGRAM):
        call("POST", "deployments", data=archive(f'name = "{name}"\nmain = "run"\n{settings}', {"run": program}))

    def wait_for(name, day, state):
        def states():
            return {it["start"][:10]: it["state"] for it in call("GET", f"deployments/{name}/intervals")["intervals"]}

        wait_until(lambda: states().get(str(day)) == state, states)

    def backfill(name, day, state):
        call("POST", f"deployments/{name}/backfill", json={"from": str(day), "to": str(day + datetime.timedelta(1))})
        wait_for(name, day, state)

    lake.sql("CREATE SCHEMA jobs")
    lake.sql("CREATE TABLE jobs.orders (day DATE)")
    wait_until(lambda: call("GET", "workers")["state"] == "ready", lake.child.text)
    deploy("totals", DAILY + TOTALS, CRASH)
    backfill("totals", days["failed"], "failed")
    for name, settings in {"totals": DAILY + TOTALS, "loader": DAILY + LOADER, "hourly": HOURLY}.items():
        deploy(name, settings)
    for name, state in [("totals", "done"), ("totals", "stale"), ("loader", "done"), ("loader", "stale")]:
        backfill(name, days[state], "done")
    lake.sql(f"INSERT INTO jobs.orders VALUES (DATE '{days['stale']}')")
    wait_for("totals", days["stale"], "stale")
    browser.run("dashboard_intervals.cjs", urls=lake.info, admin=admin_key(lake), days={state: str(day) for state, day in days.items()})
