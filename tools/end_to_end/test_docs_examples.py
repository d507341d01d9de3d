"""Every code block of the documentation works as pasted, or says why it is not run (docs/TESTING.md#documentation)."""

import os
import re

import pytest

from lakehouse import dbt, programs, spark
from lakehouse.docs import page
from lakehouse.docs.runner import TUTORIAL
from lakehouse.docs.sandbox import SEARCH_PATH, sandbox
from lakehouse.matrix import install

# Generated from templates with placeholders, which the client tests fill in and run.
CLIENTS = "docs/CLIENTS.md"
NODE_KEY = {"AWS_ACCESS_KEY_ID": "quickstart", "AWS_SECRET_ACCESS_KEY": "quickstart-secret"}
# The flags change only what two nodes on one small machine cannot share.
TWO_NODES = r"""
```sh
echo origin-secret | tee origin-secret > catalog-secret
cp nilas.toml credentials.toml admin-token *-secret node.crt node.key /etc/nilas
printf '127.0.1.%s nilas.internal\n' 5 6 >> /etc/hosts
echo 'multi on' > /etc/host.conf
for n in 5 6; do
  mkdir disk$n
  flags="--config /etc/nilas/nilas.toml --cluster.name node$n --server.shards 1 --cache.data_bytes 256MiB
    --server.listen 127.0.1.$n:9000 --server.admin 127.0.1.$n:9001 --cluster.listen 127.0.1.$n:9002
    --disk.path disk$n --disk.data_bytes 72MiB --disk.metadata_bytes 72MiB --disk.mapping_bytes 32MiB"
  nilas-server $flags --check
  nilas-server $flags & nodes="${nodes:-} $!"
done
admin() { curl -sS -H "Authorization: Bearer $(cat admin-token)" "http://127.0.1.$1:9001/$2"; }
for n in 5 6; do
  until [ "$(admin $n admin/cluster | grep -o '"active"' | wc -l)" = 2 ]; do sleep 0.2; done
  until admin $n admin/tables | grep '"warm"'; do sleep 0.2; done
  admin $n metrics | grep '^nilas_ready 1'
done
```
"""
THROUGH_BOTH_NODES = r"""
```sh
secret=$(sed -n 's/^secret_key = "\(.*\)"/\1/p' credentials.toml)
s3() {
  curl -sS --fail --cacert ca.pem --aws-sigv4 aws:amz:us-east-1:s3 --user "engines:$secret" --resolve "nilas.internal:9000:127.0.1.$1" \
    -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' "https://nilas.internal:9000/$2"
}
file=$(s3 5 'warehouse?list-type=2&prefix=sales%2Forders%2Fdata%2Fday' | grep -o '[^>]*\.parquet' | sed -n '1s/=/%3D/gp')
for n in 5 6; do s3 $n "warehouse/$file" > read$n; done
cmp read5 read6 && head -c 4 read5
```

<!-- output -->
```text
PAR1
```

```sh
kill $nodes
for pid in $nodes; do while grep -qs 'State:.[^Z]' /proc/$pid/status; do sleep 0.1; done; done
```
"""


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
    if any("nilas up" in block.code for block in blocks):
        # runc need not work within the examples' namespaces.
        variables["NILAS_PLATFORM_SANDBOX"] = "off"
    has_node = not any("nilas up" in block.code or "& node=$!" in block.code for block in blocks)
    result = request.getfixturevalue("run_page")(text=text, variables=variables, has_node=has_node)
    assert not result["errors"], "\n".join([name, *result["errors"]])
    if is_engine:
        assert result["requests"] and all(result["requests"]), "a query bypassed the node"


def test_the_production_configuration_serves_from_two_nodes(run_page):
    """Follows the page on two loopback addresses, with `TWO_NODES` in place of the package and systemd."""
    text = page.read("docs/PRODUCTION.md").replace("10.0.1.", "127.0.1.")
    text, count = re.subn(r"<!-- not run: needs both nodes.*", lambda _: TWO_NODES, text)
    assert count == 1
    errors = run_page(text=text + THROUGH_BOTH_NODES, variables={}, has_node=False)["errors"]
    assert not errors, "\n".join(errors)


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
