"""Embedded ClickHouse, which allows one configuration for each process. Its argument is the path of that configuration.

Each line of the input is a statement in JSON, and each line of the output its rows.
"""

import importlib
import json
import sys


def main() -> None:
    session = importlib.import_module("chdb.session").Session(f":memory:?config-file={sys.argv[1]}")
    for statement in map(json.loads, sys.stdin):
        lines = session.query(statement, "CSV").bytes().decode().splitlines()
        print(json.dumps([[int(cell) for cell in line.split(",")] for line in lines]), flush=True)


if __name__ == "__main__":
    main()
