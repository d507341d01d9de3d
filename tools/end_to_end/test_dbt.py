"""dbt builds the manual's project with the printed profile, and its own tests of adapters pass.

A long test runs that suite, with all its basic tests except that of an optional capability.
"""

import json
import random
import re
import runpy
import subprocess
import sys

import pytest

from lakehouse import dbt
from lakehouse.docs import page
from lakehouse.selection import sizes
from lakehouse.up import Up

SUITE_TESTS = 55
# What the manual's project lacks, of all that makes or drops a table.
FURTHER_FILES = {
    "models/log.sql": "{{ config(materialized='incremental') }} select 'a;b' as note -- It's one row for each run;",
    "models/wide.sql": """
        {{ config(materialized='incremental', unique_key='id', on_schema_change='sync_all_columns') }}
        select id, {{ 'state' if is_incremental() else 'city' }} from {{ ref('orders') }}""",
    "models/batches.sql": """
        {{ config(materialized='incremental', incremental_strategy='microbatch', event_time='placed', batch_size='day',
                  begin='2026-01-05', table_properties={'format-version': 3, 'gc.enabled': true}) }}
        select id, placed from {{ ref('orders') }} where state = 'open'""",
    "seeds/orders.yml": "seeds: [{name: orders, config: {event_time: placed, column_types: {amount: 'decimal(9, 2)'}}}]",
    "tests/no_refunds.sql": "{{ config(store_failures=true) }} select * from {{ ref('orders') }} where amount < 0",
}
# This module needs no package of dbt.
CLIENT = runpy.run_path(str(dbt.ADAPTER / "dbt/adapters/nilas/client.py"))
PERIOD = ["--event-time-start=2026-01-05", "--event-time-end=2026-01-07"]


@pytest.fixture(scope="module")
def up(tmp_path_factory):
    installed = dbt.variables(tmp_path_factory.mktemp("adapter"))
    with Up(tmp_path_factory.mktemp("dbt") / "lake") as up:
        up.variables |= installed
        yield up


class Project:
    """The manual's, in a schema of its own."""

    def __init__(self, up, folder, files):
        self.up, self.folder, self.schema = up, folder, folder.name
        blocks = [block for block in page.examples(page.read("docs/query/dbt.md")) if "file" in block.markers]
        profile = up.nilas("connect", "dbt").stdout.replace("analytics", self.schema)
        self.write({block.markers["file"]: block.code for block in blocks} | {"profiles.yml": profile} | files)

    def write(self, files):
        for name, text in files.items():
            (self.folder / name).parent.mkdir(exist_ok=True)
            (self.folder / name).write_text(text)

    def dbt(self, *arguments, status=0):
        done = subprocess.run(
            ["dbt", *arguments], cwd=self.folder, env=self.up.variables, capture_output=True, text=True, check=False
        )
        assert done.returncode == status, done.stdout + done.stderr
        return done.stdout

    def rows(self, text):
        return self.up.sql(text.replace("FROM ", f"FROM {self.schema}."))


@sizes("runs", 2, 10)
def test_repeated_runs_give_the_right_rows_and_leave_no_dropped_tables(up, tmp_path, runs):
    project = Project(up, tmp_path, FURTHER_FILES)
    project.dbt("build", *PERIOD)
    assert project.rows("SELECT id FROM batches") == [[4]]
    seed = (tmp_path / "seeds/orders.csv").read_text()
    project.write({"seeds/orders.csv": seed.replace("open", "paid") + "5,O'Fallon,0.25,2026-01-05,open\n"})
    for run in range(1, runs):
        project.dbt("build", *PERIOD, *["--full-refresh"] * (run == 5))

    assert project.rows("SELECT * FROM revenue ORDER BY city") == [["Oslo", "9.00"], ["Turku", "10.00"]]
    assert project.rows("SELECT * FROM daily_revenue ORDER BY 1") == [["2026-01-05", "7.00"], ["2026-01-06", "12.00"]]
    assert project.rows("SELECT * FROM log") == [["a;b"]] * (runs if runs < 5 else runs - 5)
    assert project.rows("SELECT * FROM wide WHERE id >= 4 ORDER BY id") == [[4, "paid"], [5, "open"]]
    assert project.rows("SELECT id FROM batches") == [[5]]
    history = project.rows(
        "SELECT state, dbt_valid_to IS NULL AS is_current FROM order_history WHERE id = 4 ORDER BY dbt_valid_from"
    )
    assert history == [["open", False], ["paid", True]]
    assert project.rows('SELECT count(*) FROM "revenue$snapshots"') == [[runs]]
    assert tmp_path.name not in up.nilas("--json", "catalog", "dropped").stdout
    assert not up.sql("SELECT table_name FROM information_schema.tables WHERE table_name LIKE '%dbt%'")


def test_scripts_are_split_only_at_semicolons_between_statements():
    pieces = [
        "x",
        "'a;''--'",
        '"b;\'"',
        "-- c;'\n",
        "/* d;\n' */",
        "$$e;'$$",
        "$t$ $$; $t$",
        r"E'\';'",
        r"'\'",
        "$1",
        "`;`",
        "-",
        "commit",
    ]
    source = random.Random(1)
    for _ in range(500):
        statements = [" ".join(["select", *source.choices(pieces, k=4)]) for _ in range(source.randrange(4))]
        script = "".join(text + source.choice([";", ";;", "; COMMIT ;", ";/* ; */;"]) for text in statements)
        assert list(CLIENT["split_statements"](script + "-- the end;")) == statements
    assert list(CLIENT["split_statements"]("select 1; select 'open")) == ["select 1", " select 'open"]


@pytest.mark.long
def test_a_run_that_fails_loses_no_rows(up, tmp_path):
    project = Project(up, tmp_path, {})
    project.dbt("build")
    tables = ["orders", "revenue", "daily_revenue"]
    before = [project.rows(f"SELECT * FROM {table} ORDER BY 1") for table in tables]
    project.write(
        {
            "seeds/orders.csv": "id,city,amount,placed,state\n1,Oslo,many,2026-01-05,paid\n",
            "models/revenue.sql": "select missing from {{ ref('orders') }}",
            "models/daily_revenue.sql": "{{ config(materialized='table') }} select 1 / (id - 3) as n from {{ ref('orders') }}",
        }
    )
    assert "many" in project.dbt("seed", status=1)
    assert "ERROR=2" in project.dbt("run", status=1)
    assert [project.rows(f"SELECT * FROM {table} ORDER BY 1") for table in tables] == before


@pytest.mark.long
def test_a_column_that_needs_a_wider_type_is_refused_and_not_rounded(up, tmp_path):
    model = "{{ config(materialized='incremental', %s) }} select id, amount from {{ ref('orders') }}"
    models = {"appended": "unique_key=none", "merged": "unique_key='id'", "staged": "on_schema_change='append_new_columns'"}
    project = Project(up, tmp_path, {f"models/{name}.sql": model % setting for name, setting in models.items()})
    tables = [*models, "order_history"]
    project.dbt("build", "--select", "orders", *tables)
    before = [project.rows(f"SELECT * FROM {table} ORDER BY id") for table in tables]
    seed = (tmp_path / "seeds/orders.csv").read_text()
    project.write({"seeds/orders.csv": seed + "5,Riga,10.5,2026-01-06,paid\n"})
    assert "dbt seed --full-refresh" in project.dbt("seed", status=1)
    project.dbt("seed", "--full-refresh")
    assert project.dbt("build", "--select", *tables, status=1).count('would round 10.5 in the column "amount"') == len(tables)
    assert [project.rows(f"SELECT * FROM {table} ORDER BY id") for table in tables] == before
    assert not up.sql("SELECT table_name FROM information_schema.tables WHERE table_name LIKE '%dbt%'")

    up.sql(f"UPDATE {project.schema}.orders SET amount = 10 WHERE id = 5")
    project.dbt("build", "--select", *tables)
    assert [project.rows(f"SELECT amount FROM {table} WHERE id = 5") for table in tables] == [[[10]]] * len(tables)


CONNECTS = """
import os
from dbt.adapters.nilas.connections import NilasCredentials
NilasCredentials("lake", "db", os.environ["NILAS_SQL_ENDPOINT"].replace("127.0.0.1", "0.0.0.0"), "key", "secret").client()
"""


@pytest.mark.long
def test_the_key_is_sent_in_plain_beyond_loopback_only_if_that_is_allowed(up):
    refused = subprocess.run([sys.executable, "-c", CONNECTS], env=up.variables, capture_output=True, text=True, check=False)
    assert refused.returncode and "set NILAS_ALLOW_HTTP=true" in refused.stderr
    subprocess.run([sys.executable, "-c", CONNECTS], env=up.variables | {"NILAS_ALLOW_HTTP": "true"}, check=True)


def test_an_error_shows_its_line(up):
    profile = dict(re.findall(r'(\w+): "?([^"\n]+)', up.nilas("connect", "dbt").stdout))
    authorization = CLIENT["Client"].basic(profile["access_key"], profile["secret_key"])
    client = CLIENT["Client"](profile["endpoint"], authorization, profile["database"], profile["schema"])
    with pytest.raises(CLIENT["NilasError"], match=r"\n'é', amont\n {5}\^$"):
        client.run("/* dbt's comment */\nselect\n'é', amont\nfrom (select 1 as amount)")


@pytest.mark.long
def test_descriptions_hooks_and_contracts(up, tmp_path):
    text = "It's; a -- \\ note"
    columns = [{"name": "city", "data_type": "varchar", "description": text}, {"name": "total", "data_type": "bigint"}]
    configuration = {"persist_docs": {"relation": True, "columns": True}}
    hook = {"sql": "insert into {{ this }} values ('a;', 1); delete from {{ this }} where total > 1;", "transaction": False}
    table = {"name": "revenue", "config": configuration | {"contract": {"enforced": True}, "post_hook": hook}}
    view = {"name": "paid_orders", "config": configuration}
    properties = json.dumps({"models": [model | {"description": text, "columns": columns} for model in (table, view)]})
    project = Project(up, tmp_path, {"models/revenue.yml": properties})
    project.dbt("build")
    assert project.rows("SELECT * FROM revenue") == [["a;", 1]]
    project.dbt("docs", "generate")
    nodes = json.loads((tmp_path / "target/catalog.json").read_text())["nodes"]
    for kind, name in [("TABLE", "revenue"), ("VIEW", "paid_orders")]:
        assert nodes[f"model.shop.{name}"]["columns"]["city"]["comment"] == text
        assert up.sql(f"SHOW CREATE {kind} {project.schema}.{name}")[0][0].count(text.replace("'", "''")) == 2
    project.write({"models/revenue.yml": properties.replace("bigint", "date")})
    assert "data type mismatch" in project.dbt("run", "--select=revenue", status=1)


@pytest.mark.long
def test_new_columns_and_seeds_keep_their_types(up, tmp_path):
    model = """
        {{ config(materialized='incremental', on_schema_change='append_new_columns') }}
        select 1 as id {% if is_incremental() %}, cast(uuid() as uuid) as "Key", {'a b': 1} as pair {% endif %}"""
    project = Project(
        up, tmp_path, {"models/grown.sql": model, "seeds/zoned.csv": 'note,seen\n"é,""",2026-01-01T10:00:00+02:00\n'}
    )
    for _ in range(2):
        project.dbt("build", "--select", "grown", "zoned")
    assert '"Key" UUID,\n  "pair" STRUCT<"a b" BIGINT>' in up.sql(f"SHOW CREATE TABLE {project.schema}.grown")[0][0]
    assert project.rows("SELECT * FROM zoned") == [['é,"', "2026-01-01T08:00:00Z"]]


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_dbts_own_tests_of_adapters_pass(up, tmp_path):
    options = ["-q", "--tb=short", "--disable-warnings", "-p", "no:cacheprovider", "-p", "dbt.tests.fixtures.project"]
    command = [
        sys.executable,
        "-m",
        "pytest",
        *options,
        f"--rootdir={tmp_path}",
        f"--basetemp={tmp_path}/projects",
        dbt.ADAPTER / "tests",
    ]
    done = subprocess.run(command, cwd=tmp_path, env=up.variables, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout[-20_000:] + done.stderr
    assert re.search(rf"\b{SUITE_TESTS} passed", done.stdout), done.stdout[-500:]
