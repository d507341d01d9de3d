"""The files in `$NILAS_OUTPUT`, which the platform commits after the worker has succeeded."""

import json
import os
import threading
from typing import Any

from ._json import lines
from ._values import RowsToWrite, arrow, as_arrow


class Output:
    """The rows for one table."""

    def __init__(self, name: str) -> None:
        self.name = name
        self._path = os.path.join(os.environ["NILAS_OUTPUT"], name)
        self._parquet: Any = None
        self._has_lines = False
        self._lock = threading.RLock()

    def append(self, rows: RowsToWrite) -> None:
        """Adds a dictionary, an iterable of them, or a table of Arrow, pandas or Polars."""
        table = as_arrow(rows)
        with self._lock:
            if (self._parquet is not None) if table is None else self._has_lines:
                raise TypeError(f"the output {self.name} takes either dictionaries or Arrow tables, not both")
            if table is None:
                self._has_lines = True
                with open(f"{self._path}.jsonl", "ab") as file:
                    file.writelines(lines(rows))
            elif table.num_rows:
                if self._parquet is None:
                    self._parquet = arrow().parquet.ParquetWriter(f"{self._path}.parquet", table.schema)
                self._parquet.write_table(table.cast(self._parquet.schema))

    def close(self) -> None:
        if self._parquet is not None:
            self._parquet.close()


class _Outputs(dict[str, Output]):
    def __missing__(self, name: str) -> Output:
        raise KeyError(f"there is no output {name}; add [output.{name}] to deployment.toml")

    def __setitem__(self, name: str, value: Output) -> None:
        raise TypeError("an output cannot be assigned; pass rows to ctx.outputs[NAME].append")


# The lock of the import makes all threads share these.
DECLARED = _Outputs({name: Output(name) for name in json.loads(os.environ.get("NILAS_OUTPUTS", "{}"))})
