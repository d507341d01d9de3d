"""What `nilas connect ENGINE` prints is run as it is, example included, with only its placeholders replaced.

The client matrix covers operations; this covers the pasted text, and the engines that the matrix leaves out.
"""

import json
import os
import pathlib
import re
import subprocess
import sys
import uuid

import pyarrow
import pytest

from conftest import HAS_NODE
from lakehouse import pki, spark, tables
from lakehouse.cli import environment, nilas
from lakehouse.matrix.install import python_path
from lakehouse.scripted_catalog import ScriptedCatalog
from lakehouse.seaweed import TABLE_BUCKET
from lakehouse.trino import Trino

pytestmark = [pytest.mark.skipif(not HAS_NODE, reason="a node's clients"), pytest.mark.timeout(1200)]
WORD = "through-nilas"
# Python that runs the printed `text` and prints its last statement's result, and the isolated packages it needs.
PYTHON = "*lines, last = text.splitlines(); exec('\\n'.join(lines)); print(eval(last))"
DUCKDB = "import duckdb, duckdb_extensions; duckdb_extensions.import_extension('httpfs'); print(duckdb.sql(text))"
ENGINES = {
    "duckdb": (DUCKDB, []),
    "polars": (PYTHON, []),
    "pyiceberg": ("exec(text); print(catalog.load_table('db.words').scan().to_arrow())", []),
    "clickhouse": ("import chdb; print(chdb.connect().query(text))", ["chDB"]),
    "datafusion": (PYTHON, ["DataFusion"]),
    "pandas": (PYTHON, ["pandas", "s3fs"]),
}


@pytest.fixture(scope="module")
def placeholders(seaweed):
    """Of a real table, in a catalog that needs no credentials."""
    lake, namespace = tables.open_catalog(seaweed, seaweed.endpoint), f"connect{uuid.uuid4().hex}"
    rows = pyarrow.table({"word": [WORD]})
    lake.create_namespace(namespace)
    table = lake.create_table(f"{namespace}.words", rows.schema)
    table.append(rows)
    [task] = table.scan().plan_files()
    key = task.file.file_path.removeprefix(f"s3://{TABLE_BUCKET}/").removesuffix(".parquet")
    with ScriptedCatalog() as catalog:
        catalog.put_table("db", "words", table.metadata_location, json.loads(table.metadata.model_dump_json()))
        yield {"BUCKET": TABLE_BUCKET, "KEY": key, "CATALOG": catalog.url.removeprefix("http://")}
    lake.drop_table(table.name())


@pytest.fixture(scope="module")
def nodes(start_behind, tmp_path_factory):
    root, folder = pki.Certificate(is_ca=True), tmp_path_factory.mktemp("pki")
    secure = start_behind(keys=pki.Certificate(root).install(folder), ca_bundle=pki.write(folder / "ca.pem", root.pem))
    return {"http": start_behind(), "https": secure}


def printed(engine, node, placeholders):
    """Only the node accepts these keys, so whatever is read came through it."""
    endpoint = node.endpoint
    trust = ["--ca-bundle", endpoint.ca_bundle] if endpoint.ca_bundle else []
    text = nilas("connect", engine, "--endpoint", endpoint.url, *trust).stdout
    values = placeholders | {"ACCESS_KEY": endpoint.access_key, "SECRET_KEY": endpoint.secret_key}
    return re.sub(r"\w+", lambda word: values.get(word[0], word[0]), text)


def shell(script, folder, *arguments, stdin="", **variables):
    env = environment(HOME=folder, PATH=f"{pathlib.Path(sys.executable).parent}:{os.environ['PATH']}", **variables)
    done = subprocess.run(["sh", "-ec", script, "sh", *arguments], env=env, cwd=folder, input=stdin, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr[-4000:]
    return done.stdout + done.stderr


@pytest.mark.sample("duckdb-https", "polars-http", "pyiceberg-https")
@pytest.mark.parametrize("scheme", ["http", "https"])
@pytest.mark.parametrize("engine", ENGINES)
def test_engine(engine, scheme, nodes, placeholders, tmp_path):
    text, (runner, packages) = printed(engine, nodes[scheme], placeholders), ENGINES[engine]
    script = "".join(re.findall("In the shell first: (.*\n)", text)) + 'python -c "$1"'
    path = ":".join(str(python_path(each)) for each in packages)
    assert WORD in shell(script, tmp_path, f"text = {text!r}; {runner}", PYTHONPATH=path)


def test_aws_cli(nodes, placeholders, tmp_path):
    assert " objects\n" in shell(printed("aws-cli", nodes["https"], placeholders), tmp_path)


@spark.opt_in
def test_spark(nodes, placeholders, tmp_path):
    (tmp_path / "spark-defaults.conf").write_text("".join(f"{name} {value}\n" for name, value in spark.installation().items()))
    text, query = printed("spark", nodes["http"], placeholders), "SELECT * FROM lake.db.words;\n"
    output = shell(text, tmp_path, stdin=query, SPARK_CONF_DIR=tmp_path, SPARK_LOCAL_IP="127.0.0.1")
    assert WORD in output, output[-6000:]


@pytest.mark.long
def test_trino(nodes, placeholders, tmp_path):
    with Trino(tmp_path, printed("trino", nodes["http"], placeholders)) as trino:
        assert trino.sql("SELECT * FROM lake.db.words") == [[WORD]]
