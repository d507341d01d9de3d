"""Every code block of the documentation works as pasted, or says why it is not run (docs/TESTING.md#documentation)."""

import os

import pytest

from lakehouse import dbt, programs, spark
from lakehouse.docs import page
from lakehouse.docs.runner import TUTORIAL
from lakehouse.docs.sandbox import SEARCH_PATH, sandbox
from lakehouse.matrix import install

# Generated from templates with placeholders, which the client tests fill in and run.
CLIENTS = "docs/CLIENTS.md"
NODE_KEY = {"AWS_ACCESS_KEY_ID": "quickstart", "AWS_SECRET_ACCESS_KEY": "quickstart-secret"}


@pytest.fixture(scope="module")
def run_page(tmp_path_factory):
    """A sandbox in which the cache tutorial has been followed, and its origin is still running."""
    try:
        with sandbox(tmp_path_factory.mktemp("docs")) as run:
            errors = run(text=page.read(TUTORIAL), variables={}, has_node=False)["errors"]
            assert not errors, "\n".join([TUTORIAL, *errors])
            yield run
    except programs.Missing as missing:
        pytest.skip(str(missing))


def variables_for(need, folder):
    if need == "dbt":
        variables = dbt.variables(folder)
        return variables | {"PATH": os.pathsep.join([SEARCH_PATH, variables["PATH"]])}
    if need != "spark":
        return {"PYTHONPATH": os.pathsep.join(str(install.python_path(name)) for name in need.split())}
    if os.environ.get("NILAS_SPARK") != "1":
        pytest.skip("Spark is slow: set NILAS_SPARK=1")
    (folder / "spark-defaults.conf").write_text("".join(f"{name} {value}\n" for name, value in spark.installation().items()))
    return {"PATH": SEARCH_PATH, "SPARK_CONF_DIR": str(folder), "SPARK_LOCAL_IP": "127.0.0.1"}


def case(name):
    """A page that needs a client installed is left to the long run."""
    return pytest.param(name, marks=[pytest.mark.long] if "\n<!-- needs: " in page.read(name) else [])


@pytest.mark.parametrize("name", [case(name) for name in page.PAGES if name not in (TUTORIAL, CLIENTS)])
def test_the_examples_work_as_pasted(name, request, tmp_path):
    text = page.read(name)
    if not (blocks := page.examples(text)):
        return
    is_engine = name.startswith("docs/quickstart/")
    variables = {} if is_engine else dict(NODE_KEY)
    for need in {block.markers["needs"] for block in blocks if "needs" in block.markers}:
        variables |= variables_for(need, tmp_path)
    has_node = not any("nilas up" in block.code or "& node=$!" in block.code for block in blocks)
    result = request.getfixturevalue("run_page")(text=text, variables=variables, has_node=has_node)
    assert not result["errors"], "\n".join([name, *result["errors"]])
    if is_engine:
        assert result["requests"] and all(result["requests"]), "a query bypassed the node"


def test_broken_examples_are_reported(run_page):
    broken = {
        "```sh\nnilas tables --no-such-flag | cat\ntrue\n```": "--no-such-flag",
        "```sh\ncurl http://127.0.0.1:9001/no-such-page\n```": "404",
        "```sh\nmount\n```": "command not found",
        "<!-- exit: 1 -->\n```sh\ntrue\n```": "expected 1",
        "```python\nundefined\n```": "NameError",
        "```sql\nFROM missing; SELECT 1;\n```": "does not exist",
        "```toml\n[cache]\ndata_byte = '1GiB'\n```": "data_bytes",
        "```sh\necho 10\n```\n<!-- output -->\n```text\n1\n```": "expected the output",
    }
    errors = run_page(text="\n".join(broken), variables={})["errors"]
    for expected, error in zip(broken.values(), errors, strict=True):
        assert expected in error


@pytest.mark.parametrize(
    "text", ["```\nls\n```", "    ls", "- ```bash\n  ls\n  ```", "<!-- not run: -->\n```yaml\n```", "<!-- not run: why -->\n\nProse."]
)
def test_a_block_that_is_neither_run_nor_marked_is_rejected(text):
    with pytest.raises(ValueError):
        page.examples(text)
