"""A Python and DuckDB session as a process: reads `[language, code]` lines, writes `[status, output]` lines."""

import contextlib
import functools
import io
import json
import sys
import traceback


@functools.cache
def connection():
    """DuckDB with default settings. Its extensions come from their Python packages instead of the internet."""
    import duckdb
    import duckdb_extensions

    database = duckdb.connect()
    database.execute("SET enable_progress_bar = false")
    for extension in ("httpfs", "avro", "iceberg"):
        duckdb_extensions.import_extension(extension, con=database)
    return database


def main():
    variables = {}
    for line in sys.stdin:
        language, code = json.loads(line)
        with contextlib.redirect_stdout(io.StringIO()) as output:
            try:
                if language == "sql":
                    for row in connection().execute(code).fetchall():
                        print(*row)
                else:
                    if "import duckdb" in code:
                        connection()  # Installs the extensions.
                    exec(code, variables)
                status = 0
            except Exception:
                traceback.print_exc(file=output)
                status = 1
        print(json.dumps([status, output.getvalue()]), flush=True)


if __name__ == "__main__":
    main()
