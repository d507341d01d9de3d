"""Both SDKs against real processes: as installed packages, and within workers."""

import json
import math
import os
import random
import shutil
import socket
import subprocess
import sys
from datetime import UTC, date, datetime, time
from decimal import Decimal

import nilas
import polars
import pyarrow
import pytest
from nilas import _keys

from lakehouse import npm, sdk, sdk_values
from lakehouse.recorder import REPOSITORY
from lakehouse.workers import Workers

COLUMNS = """id bigint, amount decimal(38,10), ratio double, at timestamptz, day date, raw varbinary, text varchar,
    nested struct<"my date" bigint[], price decimal(9,2)>, counts map<int, bigint>"""


@pytest.fixture(scope="module")
def lake(tmp_path_factory):
    with Workers(tmp_path_factory.mktemp("sdk")) as lake:
        lake.sql("CREATE SCHEMA shop")
        yield lake


@pytest.fixture
def client(lake):
    return sdk.connect(lake)


def run(*command, **options):
    done = subprocess.run(command, capture_output=True, text=True, check=False, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_python_values_come_back_as_they_were_written(client):
    client.sql(f"CREATE TABLE shop.python ({COLUMNS})")
    row = {
        "id": 2**63 - 1,
        "amount": Decimal("1234567890123456789012345678.0123456789"),
        "ratio": -math.inf,
        "at": datetime(2026, 3, 1, 12, 0, 0, 1, UTC),
        "day": date(2026, 3, 1),
        "raw": b"\0\xff",
        "text": "é 🌍\n\u2028'); --",
        "nested": {"my date": [1, None], "price": Decimal("0.10")},
        "counts": {7: 2**53 + 1},
    }
    table, scalars = client.table("shop.python"), ["id", "amount", "at", "day", "text"]
    assert table.append([])["rows"] == 0 and list(table.rows()) == []
    first = table.append(row, key="first")
    assert table.append([row], key="first") == {**first, "replayed": True}
    assert table.snapshot()["snapshot_id"] == first["snapshot_id"]
    table.append(client.arrow("SELECT * FROM shop.python"))
    condition = " AND ".join(f"{name} = ?" for name in scalars)
    assert client.sql(f"SELECT * FROM shop.python WHERE {condition}", [row[name] for name in scalars]) == [row, row]
    rows = table.rows(columns=["id"], filter="id + 0 > 0")
    table.append(polars.DataFrame({"id": [1]}))
    table.append([{"id": 2, "amount": Decimal("0E-10")}, {"id": 3, "amount": Decimal("1E+3")}])
    assert list(rows) == [{"id": row["id"]}] * 2
    assert [(change["id"], change["amount"]) for change in table.delta(rows.snapshot_id)] == [(1, None), (2, 0), (3, 1000)]
    assert client.sql("SELECT $1 AS a, $2 AS b", [0.1, Decimal("1E-20")]) == [{"a": 0.1, "b": Decimal("1E-20")}]


COPIERS = {
    "py": """
def worker(ctx):
    rows = ctx.client.sql(f"SELECT * FROM {ctx.data}")
    ctx.outputs["out"].append(rows)
    ctx.client.table(f"{ctx.data}_py").append(rows)
""",
    "mjs": """
export async function worker(ctx) {
  const rows = await ctx.client.sql(`SELECT * FROM ${ctx.data}`);
  ctx.outputs.out.append(rows);
  await ctx.client.table(`${ctx.data}_mjs`).append(rows);
}
""",
}


@pytest.mark.long
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 6))])
def test_generated_values_of_every_type_pass_through_both_sdks(lake, client, seed):
    def differences(found, expected):
        pairs = zip(found, expected, strict=True)
        return [(name, row[name], value) for row, wanted in pairs for name, value in wanted.items() if not sdk_values.same(row[name], value)]

    source, rows = f"shop.values{seed}", sdk_values.rows(seed, 150)
    client.sql(f"CREATE TABLE {source} ({', '.join(sdk_values.COLUMNS)})")
    # Arrow bypasses the SDKs' conversions, so that two opposite mistakes cannot cancel out.
    client.table(source).append(pyarrow.Table.from_pylist(rows, sdk_values.SCHEMA))
    assert differences(client.sql(f"SELECT * FROM {source} ORDER BY id"), rows) == []
    for ending, code in COPIERS.items():
        output = f'[output.out]\ntable = "{source}_{ending}"\ncolumns = {json.dumps(sdk_values.COLUMNS)}'
        sdk.deploy(lake, f"copy-{ending}.{ending}", code, f'attempts = 1\ngrants.read = ["{source}"]\n{output}')
        assert lake.finished(lake.start_run(f"copy-{ending}", source))["error"] is None
        copied = client.sql(f"SELECT * FROM {source}_{ending} ORDER BY id")
        assert differences(copied, [row for row in rows for _ in range(2)]) == [], ending
    values = {f"{name}{row['id']}": row[name] for row in rows[:20] for name in sdk_values.SCALARS}
    selected = client.sql("SELECT " + ", ".join(f"? AS {name}" for name in values), list(values.values()))
    assert differences(selected, [values]) == []


def test_a_time_parameter_is_a_time_and_still_serves_as_text(lake, client):
    noon, earlier = datetime(2026, 3, 8, 12, tzinfo=UTC), datetime.fromisoformat("2026-03-08T13:00:00+05:00")
    select = "SELECT $1 - INTERVAL '7 days' AS a, $2 < $1 AS b, $2 = ANY($3) AS c, CAST($1 AS date) AS d"
    assert client.sql(select, [noon, earlier, [earlier]]) == [{"a": noon.replace(day=1), "b": True, "c": True, "d": noon.date()}]
    assert client.sql("SELECT substr($1, 1, 7) AS month", [noon]) == [{"month": "2026-03"}]
    code = """
        import { connect } from "./src/index.js";
        for (const value of ["CAST($1 + INTERVAL '7 days' AS date) AS a, -$3 AS c", "substr($1, 1, 7) AS a, $3 AS c"]) {
          const [{ a, b, c }] = await connect().sql(`SELECT ${value}, $2 AS b`, [new Date(0), Buffer.from("x"), Infinity]);
          console.log(`${a} ${b} ${c}`);
        }"""
    printed = run("node", "--input-type=module", "--eval", code, cwd=sdk.JAVASCRIPT, env=sdk.variables(lake))
    assert printed == "1970-01-08 x -Infinity\n1970-01 x Infinity\n"


def test_a_nan_is_a_missing_value_except_in_floating_point_columns(client):
    client.sql("CREATE TABLE shop.missing (a varchar, b bigint, c double, d struct<e varchar[], f real>, g varchar, h date)")
    nan, not_a_time = math.nan, type("NaTType", (datetime,), {})(1, 1, 1)
    client.table("shop.missing").append({"a": nan, "b": nan, "C": nan, "d": {"e": [nan], "f": nan}, "g": "NaN", "h": not_a_time})
    expected = {"a": None, "b": None, "c": nan, "d": {"e": [None], "f": nan}, "g": "NaN", "h": None}
    assert sdk_values.same(client.sql("SELECT * FROM shop.missing"), [expected])


def random_expression(generator, depth):
    """SQL of a random nested type, and its value in Python."""
    if depth and (kind := generator.randrange(4)):
        (first, value), (second, other) = (random_expression(generator, depth - 1) for _ in range(2))
        name = generator.choice(["a", "due date", "x, y", "a > b", "time", "map"])
        return [
            (f"[{first}]", [value]),
            (f"named_struct('{name}', {first}, 'z', {second})", {name: value, "z": other}),
            (f"map([1], [{first}])", {1: value}),
        ][kind - 1]
    scalars = [
        ("1.50", Decimal("1.5")),
        ("'1.5'", "1.5"),
        ("X'ff'", b"\xff"),
        ("TIME '01:02:03'", time(1, 2, 3)),
        ("false", False),
    ]
    return generator.choice([*scalars, ("TIMESTAMPTZ '2026-01-01T00:00:00Z'", datetime(2026, 1, 1, tzinfo=UTC))])


def test_nested_types_are_converted_at_every_depth(client):
    expressions = [random_expression(random.Random(seed), 3) for seed in range(60)]
    [row] = client.sql("SELECT " + ", ".join(f"{text} AS c{index}" for index, (text, _) in enumerate(expressions)))
    assert list(row.values()) == [value for _, value in expressions]


def test_python_rows_number_repeated_names(client):
    assert client.sql("SELECT 1 AS x, 2 AS x, 3 AS x_2, 4 AS x") == [{"x": 1, "x_3": 2, "x_2": 3, "x_4": 4}]


def test_python_mistakes_are_explained(client):
    for call, kind, phrase in [
        (lambda: client.sql("SELECT * FROM shop.absent"), nilas.NilasError, "absent"),
        (lambda: client.sql("SELECT $1", "a"), TypeError, "must be a list"),
        (lambda: client.table("shop.absent").append([(1, 2)]), TypeError, "must be a dictionary"),
        (lambda: client.queue("absent").send({"id": 1}), TypeError, "list of messages"),
    ]:
        with pytest.raises(kind, match=phrase):
            call()


def test_both_sdks_tell_reads_from_writes_alike():
    cases = {
        "-- insert into t\n (SELECT 'delete from t')": [None, True],
        "WITH a AS (SELECT 'update t') SELECT * FROM a": [None, True],
        'WITH a AS (SELECT updated_at, "delete", merge_id FROM t) SELECT * FROM a': [None, True],
        "WITH a AS (SELECT 1) INSERT INTO s.t SELECT * FROM a": ["sql s.t", True],
        "/* select */ Insert\r\n Into s.T(id) VALUES (1)": ["sql s.t", True],
        "DELETE FROM s.\"it's\" WHERE a = 'x'": ['sql s."it\'s"', True],
        "UPDATE tables.t SET a = 1": ["sql tables.t", True],
        "CREATE TABLE IF NOT EXISTS s.t (id int)": ["create s.t", False],
        "ALTER TABLE s.t DROP COLUMN updated_at": ["sql", False],
    }
    assert {sql: list(_keys.classify(sql)) for sql in cases} == cases
    script = f"import {{ classify }} from './src/keys.js'; console.log(JSON.stringify({json.dumps(list(cases))}.map(classify)))"
    found = json.loads(run("node", "--input-type=module", "--eval", script, cwd=sdk.JAVASCRIPT))
    assert [list(each.values()) for each in found] == list(cases.values())


@pytest.mark.long
def test_the_wheel_installs_and_needs_no_other_package(lake, tmp_path):
    pip = [sys.executable, "-m", "pip", "--disable-pip-version-check"]
    run(*pip, "wheel", "--no-build-isolation", "--no-index", sdk.PYTHON, cwd=tmp_path)
    run(*pip, "install", "--no-index", "--target", tmp_path / "site", *tmp_path.glob("nilas-*.whl"))
    script = "from nilas import *; print(connect().sql('SELECT 9007199254740993 AS n'))"
    assert run(sys.executable, "-Sc", script, cwd=tmp_path / "site", env=sdk.variables(lake)) == "[{'n': 9007199254740993}]\n"
    assert (tmp_path / "site/nilas/py.typed").exists()


def random_json(generator, depth):
    if depth and generator.random() < 0.6:
        values = [random_json(generator, depth - 1) for _ in range(generator.randrange(4))]
        return generator.choice([values, dict(zip(["__proto__", '"', "12345678901234567890"], values))])
    text = "".join(generator.choices(['"', "\\", "\0", "🌍", "\u2028", "bigint", "-12345678901234567890", "1e999"], k=4))
    integer = generator.choice([1, -1]) * (2 ** generator.choice([0, 52, 53, 63, 80]) + generator.randrange(-1, 2))
    return generator.choice([text, integer, generator.random() * 10.0 ** generator.choice([-300, -7, 0, 9, 300]), None, True])


def test_the_npm_package_installs_with_types_and_passes_its_checks(lake, client, tmp_path):
    tools = npm.install(*npm.SDK) / "node_modules"
    source, project = (
        shutil.copytree(sdk.JAVASCRIPT, tmp_path / "source", ignore=lambda *_: ["node_modules"]),
        tmp_path / "project",
    )
    (source / "node_modules").symlink_to(tools)
    run("npm", "pack", "--offline", "--ignore-scripts=false", cwd=source)
    project.mkdir()
    (project / "package.json").write_text('{"type": "module"}')
    run("npm", "install", "--offline", "--legacy-peer-deps", "--no-audit", *source.glob("*.tgz"), cwd=project)
    (project / "worker.ts").write_text("""import type { Context, Row } from "nilas";
        export const worker = (ctx: Context): Promise<Row[]> => ctx.client.sql("SELECT $1", [ctx.intervalStart.getTime()]);
        // @ts-expect-error
        export const wrong = (ctx: Context) => ctx.client.queue("q").seek("g", "middle");""")
    run(tools / ".bin/tsc", "--strict", "--noEmit", "--skipDefaultLibCheck", "--module", "nodenext", "worker.ts", cwd=project)

    (project / "node_modules/apache-arrow").symlink_to(tools / "apache-arrow")
    client.sql(f"CREATE TABLE shop.javascript ({COLUMNS})")
    lake.deploy_script("owner", settings='grants.queues = ["there", "back"]')
    values, long = [random_json(random.Random(seed), 3) for seed in range(500)], "0.12345678901234567890123"
    client.queue("there").send([*values, Decimal(long)])
    run("node", shutil.copy(REPOSITORY / "tools/end_to_end/lakehouse/sdk_checks.mjs", project), env=sdk.variables(lake))
    assert [message["body"] for message in client.queue("back").receive("python", limit=1000).messages] == [*values, long]


WORKERS = {
    "py": """
async def worker(ctx):
    client, attempt = ctx.client, int(ctx.env["NILAS_ATTEMPT"])
    if ctx.trigger["type"] == "nilas.manual":
        client.table("shop.py").append({"id": -attempt})
        raise RuntimeError("again")
    if attempt == 1:
        client.sql("SELECT 1")
    rows = [{"id": row["id"]} for row in ctx.changes()]
    for key in [None, None, "named", "named"]:
        client.table("shop.py").append(rows, key=key)
    client.sql("INSERT INTO shop.py VALUES ($1)", [rows[0]["id"]])
    client.queue("py").send(rows)
    client.emit("py.done", rows)
    client.state.set("attempt", attempt)
    ctx.outputs["out"].append(rows)
    assert attempt > 1
""",
    "mjs": """
import { connect } from "nilas";
export async function worker(ctx) {
  const [client, attempt] = [connect(), Number(ctx.env.NILAS_ATTEMPT)];
  if (ctx.trigger.type === "nilas.manual") {
    await client.table("shop.mjs").append({ id: -attempt });
    throw new Error("again");
  }
  if (attempt === 1) await client.sql("SELECT 1");
  const rows = (await ctx.changes()).map(({ id }) => ({ id }));
  for (const key of [undefined, undefined, "named", "named"]) await ctx.client.table("shop.mjs").append(rows, { key });
  await client.sql("INSERT INTO shop.mjs VALUES ($1)", [rows[0].id]);
  await client.queue("mjs").send(rows);
  await client.emit("mjs.done", rows);
  await client.state.set("attempt", attempt);
  ctx.outputs.out.append(rows);
  if (attempt === 1) throw new Error("again");
}
""",
}


@pytest.mark.sample("py")
@pytest.mark.parametrize("name", WORKERS)
def test_a_retried_worker_writes_once_and_other_content_ends_it(lake, client, name):
    client.sql(f"CREATE TABLE shop.{name}_source (id bigint)")
    lake.deploy_script(f"{name}-listener", settings=f'[[trigger]]\nevent = "{name}.done"')
    settings = f"""
        trigger = [{{ event = "org.apache.iceberg.snapshot.committed", subject = "shop.{name}_source" }}]
        output.out = {{ table = "shop.{name}", columns = ["id bigint"] }}
        grants = {{ read = ["shop.{name}_source"], queues = ["{name}"] }}"""
    sdk.deploy(lake, f"{name}.{name}", WORKERS[name], settings)
    row = {"id": 2**53 + 1}
    unstable = lake.start_run(name)
    client.table(f"shop.{name}_source").append(row)
    runs = sdk.finished_runs(lake, name, 2)
    assert [(it["state"], it["attempt"]) for it in runs] == [("failed", 2), ("succeeded", 2)], runs
    assert "Idempotency-Key" in lake.finished(unstable)["error"]
    assert client.sql(f"SELECT id FROM shop.{name} ORDER BY id") == [{"id": -1}] + [row] * 5
    assert [message["body"] for message in client.queue(name).receive("test").messages] == [row]
    assert [it["event"]["data"] for it in sdk.finished_runs(lake, f"{name}-listener", 1)] == [[row]]
    assert sdk.connect(lake, deployment=name).state.get("attempt") == 2


SLOW_MODULES = "{'json', 'typing', 're', 'ssl', 'decimal'}"


@pytest.mark.parametrize(
    ("main", "code", "status", "last_line", "files"),
    [
        ("w.py", f"import sys\ndef worker(ctx): assert not {SLOW_MODULES} & set(sys.modules)", 0, "", []),
        ("w.py", "\ufeffdef worker(ctx):\r\n ctx.log(ctx.messages, ctx.interval_end.year)\r\n", 0, "[1] 2026", []),
        ("w.py", "if __name__ == '__main__': open('o/out.csv', 'w')", 0, "ran as a script", ["out.csv"]),
        ("w.py", "def worker(ctx): ctx.outputs['typo']", 1, "add [output.typo]", []),
        ("w.py", "def worker(ctx): ctx.interval_start", 1, "cron trigger", []),
        ("w.py", "def worker(ctx): ctx.changes()", 1, "read the whole table", []),
        ("w.py", "def worker(ctx): yield {}", 1, "must not yield", []),
        ("w.py", "def worker(ctx)", 78, "SyntaxError", []),
        ("w.py", "1 / 0\ndef worker(ctx): pass", 78, "ZeroDivisionError", []),
        ("w.py", "def worker(ctx): import absent", 78, "absent", []),
        ("w.py", "int('a bad message in a script')", 1, "ValueError", []),
        ("w.mjs", "import 'absent'", 78, "absent", []),
        ("w.mjs", "missing(); export function worker() {}", 78, "missing", []),
        ("w.cjs", "JSON.parse('a bad message in a script')", 1, "SyntaxError", []),
        (
            "w.mjs",
            "\ufeffexport default (ctx) =>\r\n ctx.log(ctx.messages, ctx.intervalEnd.getUTCFullYear())",
            0,
            "[ 1 ] 2026",
            [],
        ),
        ("w.cjs", "module.exports = { worker(ctx) { setTimeout(() => ctx.outputs.out.append({})) } }", 0, "", ["out.jsonl"]),
        ("w.mjs", "export function worker(ctx) { ctx.outputs.typo }", 1, "add [output.typo]", []),
        ("w.mjs", "export function worker(ctx) { setInterval(() => {}, 9); ctx.changes() }", 1, "read the whole table", []),
    ],
)
def test_the_entry_points_run_files_as_people_write_them(tmp_path, main, code, status, last_line, files):
    done = run_entry_point(tmp_path, main, code, "-S")
    assert done.returncode == status and last_line in done.stdout.strip().rpartition("\n")[2], done.stdout
    assert [path.name for path in tmp_path.glob("o/*")] == files


@pytest.mark.parametrize(
    ("main", "code", "advice"),
    [
        ("w.py", "def main(ctx): ctx.outputs['out'].append({})", "def worker(ctx)"),
        ("w.py", "def worker(ctx): return [{'id': 1}]", "returned rows"),
        ("w.py", "async def worker(ctx): return [{'id': 1}]", "returned rows"),
        ("w.py", "import pyarrow\ndef worker(ctx): return pyarrow.table({'id': [1]})", "returned rows"),
        ("w.py", "def worker(ctx): ctx.outputs['out'] = [{}]", "cannot be assigned"),
        ("w.py", "def worker(ctx): ctx.outputs['out'].delete({'id': 1})", 'mode = "merge"'),
        ("w.cjs", "exports.worker = (ctx) => ctx.outputs.out.delete({ id: 1 })", 'mode = "merge"'),
        ("w.mjs", "function worker(ctx) { ctx.outputs.out.append({}) }", "export function worker(ctx)"),
        ("w.cjs", "exports.handler = (context) => context.messages", "export function worker(ctx)"),
        ("w.cjs", "exports.worker = async () => [{ id: 1 }]", "returned rows"),
        ("w.cjs", "exports.worker = (ctx) => { ctx.outputs.out = [{}] }", "cannot be assigned"),
        ("w.cjs", "exports.worker = (ctx) => { ctx.outputs = { out: [{}] } }", "cannot be assigned"),
        ("w.cjs", "exports.worker = (ctx) => ctx.outputs.out.append({}, {})", "one array"),
        ("w.cjs", "exports.worker = (ctx) => ctx.outputs.out.append({ text: new RangeError('x') })", "Error cannot be sent"),
        ("w.cjs", "exports.worker = (ctx) => ctx.outputs.out.append(new Response('{}'))", "Response cannot be sent"),
    ],
)
def test_a_mistake_that_would_lose_rows_fails_the_run(tmp_path, main, code, advice):
    done = run_entry_point(tmp_path, main, code)
    status = 78 if advice.endswith("worker(ctx)") else 1
    assert done.returncode == status and advice in done.stdout.splitlines()[-1], done.stdout


@pytest.mark.parametrize(
    ("main", "code"),
    [
        ("w.py", "import nilas\nctx = nilas.Context()\nctx.outputs['out'].append({})"),
        ("w.py", "def worker(ctx): return {'status': 200}"),
        ("w.py", "def worker(ctx):\n ctx.outputs['out'].append({})\n return [{}]"),
        ("w.cjs", "console.log('a script')"),
        ("w.cjs", "exports.worker = () => ({ status: 200 })"),
        ("w.cjs", "exports.worker = (ctx) => { setTimeout(() => ctx.outputs.out.append({})); return [{}] }"),
    ],
)
def test_scripts_and_harmless_return_values_succeed(tmp_path, main, code):
    done = run_entry_point(tmp_path, main, code, "-S")
    assert done.returncode == 0, done.stdout


def test_javascript_refuses_options_that_it_would_ignore():
    code = """
        import assert from "node:assert";
        import { Client, connect } from "./src/index.js";
        const client = new Client();
        for (const call of [
          () => connect({ sql_endpoint: "" }),
          () => client.sql("DELETE FROM a.b", [], "key"),
          () => client.arrow("DELETE FROM a.b", [], "key"),
          () => client.emit("type", {}, { key: "a" }),
          () => client.follow("a.b", 7).next(),
          () => client.followRows("a.b", { after: 7 }),
          () => client.table("a.b").rows({ where: "id = 1" }),
          () => client.table("a.b").append({ id: 1 }, { id: 2 }),
          () => client.queue("q").send([1], { idempotencyKey: "a" }),
          () => client.queue("q").receive("group", { leaseSeconds: 600 }),
          () => client.state.set("key", 1, 0),
          () => client.state.delete("key", 3),
        ]) await assert.rejects(async () => call(), /the options are/, String(call));"""
    run("node", "--input-type=module", "--eval", code, cwd=sdk.JAVASCRIPT)


@pytest.mark.parametrize(
    ("main", "code"),
    [
        ("ungranted-py.py", "def worker(ctx): ctx.client.sql('DELETE FROM shop.ungranted')"),
        ("ungranted-js.mjs", "export const worker = (ctx) => ctx.client.sql('DELETE FROM shop.ungranted')"),
    ],
)
def test_a_refused_worker_is_told_about_grants(lake, client, main, code):
    client.sql("CREATE TABLE IF NOT EXISTS shop.ungranted (id bigint)")
    sdk.deploy(lake, main, code, 'attempts = 1\ngrants = { read = ["shop.ungranted"] }')
    assert "[grants]" in lake.finished(lake.start_run(main.partition(".")[0]))["error"]


def test_arrow_outputs_are_complete_after_an_early_exit(tmp_path):
    code = "import pyarrow\ndef worker(ctx):\n for n in 1, 2: ctx.outputs['out'].append(pyarrow.table({'id': [n]}))\n exit()"
    assert run_entry_point(tmp_path, "w.py", code).returncode == 0
    assert polars.read_parquet(tmp_path / "o/out.parquet").rows() == [(1,), (2,)]


@pytest.mark.parametrize(("request_text", "timeout_ms", "status"), [("", 120_000, 0), pytest.param("ping", 20_000, 1, marks=pytest.mark.long)])
def test_only_a_connection_that_awaits_a_response_keeps_a_run_open(tmp_path, monkeypatch, request_text, timeout_ms, status):
    monkeypatch.setenv("NILAS_TIMEOUT_MS", str(timeout_ms))
    with socket.create_server(("127.0.0.1", 0)) as server:
        code = f"""const connection = require("net").connect({server.getsockname()[1]}, "127.0.0.1");
            exports.worker = () => "{request_text}" && connection.write("{request_text}");"""
        done = run_entry_point(tmp_path, "w.cjs", code)
    assert done.returncode == status and (not status or "connection" in done.stdout.splitlines()[-1]), done.stdout


def run_entry_point(folder, main, code, *python_flags):
    data = {"messages": [{"body": 1}], "interval_end": "2026-01-01T00:00:00Z", "table": "a.b", "snapshot_id": "1", "reset": True}
    (folder / "event").write_text(json.dumps({"data": data}))
    (folder / "o").mkdir()
    (folder / main).write_bytes(code.encode())
    variables = {"NILAS_TRIGGER": "event", "NILAS_OUTPUT": "o", "NILAS_OUTPUTS": '{"out": "a.b"}', "PYTHONPATH": str(sdk.PYTHON)}
    entry = [sys.executable, *python_flags, "-m", "nilas"] if main.endswith(".py") else ["node", sdk.JAVASCRIPT / "src/run.js"]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    return subprocess.run([*entry, main], cwd=folder, env=os.environ | variables, check=False, **pipes)
