"""A scheduled merge that runs an interval again is marked if it leaves an outdated row, and not in the ordinary cases.

Each worker keeps the newest row of each `id`. A negative `n` deletes its key.
"""

import os
import pathlib
import secrets

import pyarrow
import pytest

from lakehouse import marks, sdk
from lakehouse.pipeline import pipelines

PROGRAM = """
def worker(ctx):
    query = f"SELECT id, n FROM {ctx.env['SOURCE']} WHERE placed >= $1 AND placed < $2 ORDER BY placed"
    for row in ctx.client.sql(query, [ctx.interval_start, ctx.interval_end]):
        rows = [row]
        if ctx.env["FORMAT"] == "parquet":
            import pyarrow
            rows = pyarrow.Table.from_pylist(rows)
        (ctx.outputs["rows"].append if row["n"] > 0 else ctx.outputs["rows"].delete)(rows)
"""
PACKAGES = os.pathsep.join(map(str, [sdk.PYTHON, pathlib.Path(pyarrow.__file__).parents[1]]))
DAYS = {"from": "2025-03-01", "to": "2025-03-03"}


@pytest.fixture(scope="module")
def lake(tmp_path_factory):
    with pipelines(tmp_path_factory.mktemp("merges")) as lake:
        yield lake


class Merge:
    def __init__(self, lake, format="jsonl"):
        self.lake, self.name = lake, f"w{secrets.token_hex(4)}"
        self.source = f"shop.{self.name}_in"
        lake.sql(f"CREATE TABLE {self.source} (id bigint, placed timestamptz, n bigint)")
        rows = "(1, '2025-03-01', 1), (2, '2025-03-01', 2), (3, '2025-03-01', 3), (2, '2025-03-02', 4), (3, '2025-03-02', -1)"
        lake.sql(f"INSERT INTO {self.source} VALUES {rows}")
        settings = f"""follow_redo = true
            trigger = [{{cron = "@daily", start = 2100-01-01}}]
            env = {{SOURCE = "{self.source}", FORMAT = "{format}"}}
            grants.read = ["{self.source}"]
            output.rows = {{table = "shop.{self.name}", columns = ["id bigint", "n bigint"], mode = "merge", key = ["id"]}}"""
        sdk.deploy(lake, f"{self.name}.py", f"import sys\nsys.path += {PACKAGES!r}.split(':')\n{PROGRAM}", settings)
        lake.call("POST", f"/v1/deployments/{self.name}/backfill", DAYS)
        assert not marks.require_right(lake, self.differences)

    def differences(self):
        newest = dict(self.lake.sql(f"SELECT id, n FROM {self.source} ORDER BY placed"))
        found, fresh = sorted(self.lake.sql(f"SELECT id, n FROM shop.{self.name}")), sorted([id, n] for id, n in newest.items() if n > 0)
        return {} if found == fresh else {self.name: f"has {found}, not {fresh}"}

    def change(self, statement):
        """Returns the marks that it has followed."""
        self.lake.sql(statement.format(self.source))
        return marks.require_right(self.lake, self.differences)


@pytest.mark.parametrize("format", ["jsonl", pytest.param("parquet", marks=pytest.mark.long)])
def test_only_a_key_that_no_interval_writes_any_more_marks_the_worker(lake, format):
    merge = Merge(lake, format)
    assert not merge.change("INSERT INTO {} VALUES (4, '2025-03-01', 5), (5, '2025-03-02', 6)")
    assert not merge.change("UPDATE {} SET n = 7 WHERE id = 5")
    assert not merge.change("UPDATE {} SET placed = '2025-03-02' WHERE id = 4")
    assert not merge.change("UPDATE {} SET placed = '2025-03-01' WHERE id = 5")
    assert "without some keys" in merge.change("DELETE FROM {} WHERE id = 1")[0]


@pytest.mark.long
@pytest.mark.parametrize("n", [4, -1], ids=["update", "delete"])
def test_the_row_of_an_earlier_interval_returns(lake, n):
    assert "without some keys" in Merge(lake).change(f"DELETE FROM {{}} WHERE n = {n}")[0]


@pytest.mark.long
def test_a_redo_whose_earlier_keys_are_unknown_marks_the_worker_once(lake):
    merge = Merge(lake)
    # As after an upgrade.
    lake.postgres("DELETE FROM merged_keys; UPDATE schedules SET position = position - 'merges'")
    for is_marked in (True, False):
        lake.call("POST", f"/v1/deployments/{merge.name}/backfill", DAYS | {"redo": True})
        mark = marks.wait_until_right_or_marked(lake, merge.differences).get(merge.name, "")
        assert ("cannot tell" in mark) == is_marked
        if is_marked:
            lake.nilas(*marks.commands(mark)[-1])


@pytest.mark.long
def test_the_oldest_keys_are_forgotten_beyond_the_limit(lake):
    merge = Merge(lake)
    lake.postgres(f"""INSERT INTO merged_keys SELECT position_name, table_uuid, generate_series(2, 1000001), times, false
        FROM (SELECT * FROM merged_keys WHERE position_name = '{merge.name}' ORDER BY times LIMIT 1) AS oldest""")
    assert not merge.change("UPDATE {} SET n = 5 WHERE n = 4")
    assert lake.postgres(f"SELECT count(*) FROM merged_keys WHERE position_name = '{merge.name}'") == "2"
    assert "cannot tell" in merge.change("DELETE FROM {} WHERE id = 1")[0]
