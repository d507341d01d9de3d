"""Each recipe of docs/CATALOGS.md, as it stands there, makes a node warm the tables of a mock of that catalog."""

import tomllib
import urllib.parse

import pyiceberg.catalog
import pytest

from lakehouse import watch
from lakehouse.catalog_proxy import ProxyNode
from lakehouse.cli import environment, nilas_json
from lakehouse.docs import page
from lakehouse.vendor_catalogs import AWS_KEY, SECRET, VENDORS, VendorCatalog

BLOCK = page.examples(page.read("docs/CATALOGS.md").partition("## Recipes")[2])[0]
RECIPES = {recipe["name"]: recipe for recipe in tomllib.loads(BLOCK.code)["catalog"]}
AWS_VARIABLES = {"AWS_ACCESS_KEY_ID": AWS_KEY, "AWS_SECRET_ACCESS_KEY": SECRET, "AWS_EC2_METADATA_DISABLED": "true"}


def on_loopback(recipe, catalog, secret_file):
    """The recipe with the mock's host and a file of the test."""
    item = {f"headers.{name}": value for name, value in recipe.get("headers", {}).items()}
    for name, value in recipe.items():
        if name.endswith("url"):
            item[name] = catalog.url + urllib.parse.urlsplit(value).path
        elif name != "headers":
            item[name] = str(secret_file) if name.endswith("_file") else value
    if recipe.get("auth") == "sigv4":
        # The node takes these from the real host's name, as unit tests show.
        item["signing_name"], item["region"], *_ = urllib.parse.urlsplit(recipe["url"]).hostname.split(".")
    return item


@pytest.mark.parametrize("name", RECIPES)
def test_a_recipe_works(name, tmp_path):
    (tmp_path / "secret").write_text(SECRET + "\n")
    vendor, recipe = VENDORS[name], RECIPES[name]
    with VendorCatalog(vendor) as catalog:
        catalog.add_table("first")
        catalog.add_table("second")
        item = on_loopback(recipe, catalog, tmp_path / "secret") | {"name": "lake", "hint_secret": watch.HINT_SECRET}
        # Where the recipe has keys vended, the node has no other way to read.
        keys = {"origin.secret_key": "useless"} if recipe.get("vended_credentials") else {}
        with ProxyNode(catalog.bucket.endpoint, tmp_path, item, keys=keys, environment=AWS_VARIABLES) as node:
            catalog.wait_until_warm(node)
            catalog.add_table("first", "again")
            watch.hint_at(node, "first", namespace=["db"])
            catalog.wait_until_warm(node)
            assert {request.status for request in catalog.requests} == {200}
            report = nilas_json("doctor", "-c", tmp_path / "nilas.toml", env=environment(**AWS_VARIABLES), status=None)
            assert [check["status"] for check in report["checks"] if check["check"] == "catalog"] == ["ok"]
            if vendor.key_fields:
                catalog.tokens.add("engine")
                engine = pyiceberg.catalog.load_catalog("proxied", uri=node.url, warehouse=vendor.warehouse, token="engine")
                table = engine.load_table("db.second")
                assert (table.config["s3.endpoint"], table.scan().to_arrow().num_rows) == (node.endpoint.url, 1)
