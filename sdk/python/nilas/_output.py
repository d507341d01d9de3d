"""The files in `$NILAS_OUTPUT`, which the platform commits after the worker has succeeded."""

import contextlib
import json
import os
import threading
from typing import Any

from ._json import each_row, lines
from ._values import Convert, RowsToWrite, arrow, as_arrow, missing_to_null

# The platform remembers no more keys of a run.
_KEYS_MAX = 100_000


class Output:
    """The rows for one table. Each schema has a file of its own, which the server fits to the table's columns."""

    def __init__(self, name: str) -> None:
        self.name = name
        self._path = os.path.join(os.environ["NILAS_OUTPUT"], name)
        self._is_merge = json.loads(os.environ.get("NILAS_OUTPUT_MODES", "{}")).get(name) == "merge"
        self._key = {it.lower() for it in json.loads(os.environ.get("NILAS_OUTPUT_KEYS", "{}")).get(name, [])}
        self._listed_keys = 0
        self._files: list[str] = []
        self._lines_path: str | None = None
        self._writers: list[Any] = []
        self._types: dict[str, Any] = {}
        self._with_nulls: Convert = missing_to_null(self._columns)
        self._lock = threading.RLock()

    def append(self, rows: RowsToWrite) -> None:
        """Adds a dictionary, an iterable of them, or a table of Arrow, pandas or Polars. In a merge, the last row of a key wins."""
        table = as_arrow(rows)
        with self._lock:
            if table is None:
                self._lines_path = self._lines_path or self._next_file("jsonl")
                with open(self._lines_path, "ab") as file:
                    file.writelines(lines(rows, self._with_nulls))
            elif table.num_rows:
                self._write(table)

    def delete(self, rows: RowsToWrite) -> None:
        """In a merge, deletes the table's rows that have the keys of these."""
        if not self._is_merge:
            raise TypeError(f'delete needs mode = "merge" and a key under [output.{self.name}] in deployment.toml')
        table = as_arrow(rows)
        if table is None:
            self.append({**row, "_change_type": "delete"} for row in each_row(rows))
        else:
            table = table.select([name for name in table.column_names if name != "_change_type"])
            self.append(table.append_column("_change_type", arrow().repeat("delete", table.num_rows)))

    def clear(self) -> None:
        """Removes all rows, in the table and in this output so far. The table changes only with the run's commit."""
        with self._lock:
            self.close()
            while self._files:
                with contextlib.suppress(FileNotFoundError):
                    os.remove(self._keys_path())
                os.remove(self._files.pop())
            with open(f"{self._path}.clear", "wb"):
                pass

    def close(self) -> None:
        self._lines_path = None
        while self._writers:
            self._writers.pop().close()

    def _write(self, table: Any) -> None:
        # A column without values takes its earlier type, so that sparse pages share a file.
        for index, field in enumerate(table.schema):
            if field.type != arrow().null():
                self._types[field.name] = field.type
            elif field.name in self._types:
                table = table.set_column(index, field.name, arrow().nulls(table.num_rows, self._types[field.name]))
        writer = next((it for it in self._writers if it.schema.equals(table.schema)), None)
        if writer is None:
            writer = arrow().parquet.ParquetWriter(self._next_file("parquet"), table.schema)
            self._writers.append(writer)
            if self._key:
                open(self._keys_path(), "wb").close()
        writer.write_table(table)
        if self._key:
            self._list_keys(table)

    def _keys_path(self) -> str:
        directory, name = os.path.split(self._files[-1])
        return os.path.join(directory, f".{name}.keys")

    def _list_keys(self, table: Any) -> None:
        """The platform compares the keys of an interval's runs, and cannot read Parquet. Without this list, they count as unknown."""
        self._listed_keys += table.num_rows
        if self._listed_keys <= _KEYS_MAX:
            with contextlib.suppress(TypeError, ValueError, OverflowError), open(self._keys_path(), "ab") as file:
                keys = table.select([name for name in table.column_names if name.lower() in self._key])
                file.writelines(lines(keys.to_pylist(), dict))
                return
        os.remove(self._keys_path())
        self._key = set()

    def _next_file(self, ending: str) -> str:
        # The order of the rows decides a merge, so earlier files get no more.
        if self._is_merge:
            self.close()
        self._files.append(f"{self._path}.{len(self._files) + 1}.{ending}" if self._files else f"{self._path}.{ending}")
        return self._files[-1]

    def _columns(self) -> Any:
        from ._client import connect

        return connect().table(json.loads(os.environ["NILAS_OUTPUTS"])[self.name]).snapshot()["columns"]


class _Outputs(dict[str, Output]):
    def __missing__(self, name: str) -> Output:
        raise KeyError(f"there is no output {name}; add [output.{name}] to deployment.toml")

    def __setitem__(self, name: str, value: Output) -> None:
        raise TypeError("an output cannot be assigned; pass rows to ctx.outputs[NAME].append")


# The lock of the import makes all threads share these.
DECLARED = _Outputs({name: Output(name) for name in json.loads(os.environ.get("NILAS_OUTPUTS", "{}"))})
