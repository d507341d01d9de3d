"""A lakehouse whose Postgres can be lost or restored, with the helpers that tests of subscriptions share."""

import contextlib
import pathlib
import secrets
from collections.abc import Callable, Iterator
from typing import Any

from .cluster import wait_patiently
from .postgres import Site
from .query import Settings
from .workers import RUN_SECONDS_MAX, Workers


def on_commit(table: str, more: str = "") -> str:
    """The grant and the trigger of a table's subscriber. `more` are further keys of the trigger."""
    return f'grants.read = ["{table}"]\n[[trigger]]\nevent = "org.apache.iceberg.snapshot.committed"\nsubject = "{table}"\n{more}\n'


class Pipelines(Workers):
    """`Workers` on a server of the test's own."""

    def change(self, name: str, action: str) -> Any:
        if action == "undeploy":
            return self.call("DELETE", f"/v1/deployments/{name}")
        return self.call("POST", f"/v1/deployments/{name}/{action}")

    def stopped(self, name: str) -> str:
        return self.call("GET", f"/v1/deployments/{name}").get("stopped", "")

    def metadata(self, table: str) -> Any:
        return self.call("GET", "/catalog/v1/namespaces/{}/tables/{}".format(*table.split(".")))["metadata"]

    def expire_history(self, table: str) -> None:
        """Leaves only the current snapshot."""
        self.sql(f"ALTER TABLE {table} SET TBLPROPERTIES ('history.expire.max-snapshot-age-ms' = '1')")
        self.sql(f"VACUUM {table}")
        self.sql(f"ALTER TABLE {table} UNSET TBLPROPERTIES ('history.expire.max-snapshot-age-ms')")
        assert len(self.metadata(table)["snapshots"]) == 1

    def until(self, holds: Callable[[], object]) -> None:
        """It allows for a lost lease, the pauses of retries, and several runs in a row.

        Checks are expensive, so the pauses between them grow. The condition must last once it holds.
        """
        select = "SELECT id, deployment, state, generation, error FROM jobs ORDER BY id DESC LIMIT 20"
        wait_patiently(holds, lambda: f"{self.postgres(select)}\n{self.platform.child.text()[-2000:]}", RUN_SECONDS_MAX)

    def settle(self, name: str, table: str) -> None:
        """Waits until the feed has the table's current snapshot, and the worker has no more to do."""

        def is_idle() -> bool:
            has_no_work = f"""NOT EXISTS (SELECT FROM catch_ups)
                AND NOT EXISTS (SELECT FROM jobs WHERE deployment = '{name}' AND finished_at IS NULL)"""
            # Loading the table costs far more than this.
            if self.postgres(f"SELECT {has_no_work}") != "t":
                return False
            current = self.metadata(table)["current-snapshot-id"]
            select = f"""SELECT EXISTS (SELECT FROM feed_positions WHERE table_name = 'lake.{table}' AND snapshot_id = {current})
                AND {has_no_work}"""
            return self.postgres(select) == "t"

        self.until(is_idle)

    def back_up_postgres(self) -> pathlib.Path:
        assert self.server
        path = self.server.site.new_path("dump")
        self.server.site.run("pg_dump", "--schema=nilas", "--format=custom", f"--file={path}", self.server.connection)
        return path

    def replace_postgres(self, backup: pathlib.Path | None) -> None:
        """Kills the platform, and starts it on the backup, or on an empty database."""
        assert self.server
        self.platform.kill()
        # Unlike DROP, this cannot deadlock with a statement that the killed platform has sent.
        self.postgres(f"ALTER SCHEMA nilas RENAME TO lost_{secrets.token_hex(4)}")
        if backup:
            self.server.site.run("pg_restore", "--single-transaction", f"--dbname={self.server.connection}", backup)
            self.skip_waits()
        self.restart()


@contextlib.contextmanager
def pipelines(folder: pathlib.Path, keys: Settings | None = None) -> Iterator[Pipelines]:
    with Site() as site, Pipelines(folder, {"platform.sandbox": "off", **(keys or {})}, server=site.create().start()) as lake:
        lake.sql("CREATE SCHEMA shop")
        yield lake
