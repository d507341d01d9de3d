"""A Spark session in a process of its own, for tests that take turns with other engines."""

import multiprocessing
import multiprocessing.connection
import pathlib
import subprocess
import sys
from collections.abc import Mapping
from typing import Any, Self

from . import spark
from .node import quiet_environment

ERROR_CHARACTERS_MAX = 3000


class SparkFailed(Exception):
    """Spark refused a statement, or failed on it."""


class SparkSession:
    """`properties` are those of the catalog at `catalog_url`. Spark's log goes to `folder`."""

    def __init__(
        self, catalog_url: str, properties: Mapping[str, str], folder: pathlib.Path, variables: Mapping[str, str] | None = None
    ) -> None:
        spark.install()
        self._connection, theirs = multiprocessing.Pipe()
        package = str(pathlib.Path(__file__).resolve().parents[1])
        with theirs, (folder / "spark.log").open("w") as log:
            self._process = subprocess.Popen(
                [sys.executable, "-m", "lakehouse.spark_session", str(theirs.fileno())],
                cwd=folder,
                env={**quiet_environment(), "PYTHONPATH": package, "SPARK_LOCAL_IP": "127.0.0.1", "TZ": "UTC", **(variables or {})},
                pass_fds=[theirs.fileno()],
                stdout=log,
                stderr=log,
            )
        # With its cache, Spark would not see the commits of other engines.
        self._connection.send({"uri": catalog_url, "cache-enabled": "false", **properties})

    def sql(self, text: str) -> list[dict[str, Any]]:
        """The rows of a statement."""
        self._connection.send(text)
        result: list[dict[str, Any]] | str = self._connection.recv()
        if isinstance(result, str):
            raise SparkFailed(f"{text}\n{result}")
        return result

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._connection.send(None)
        self._connection.close()
        self._process.wait()


def _serve(connection: multiprocessing.connection.Connection) -> None:
    with spark.session(connection.recv()) as session:
        while text := connection.recv():
            try:
                connection.send([row.asDict(recursive=True) for row in session.sql(text).collect()])
            except Exception as error:  # noqa: BLE001 - every failure belongs to the test that sent the statement
                lines = [line for line in str(error).splitlines() if not line.startswith("\tat ") or "iceberg" in line]
                connection.send("\n".join(lines)[:ERROR_CHARACTERS_MAX])


if __name__ == "__main__":
    _serve(multiprocessing.connection.Connection(int(sys.argv[1])))
