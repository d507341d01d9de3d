"""Samples SQLite's sqllogictest on a temporary lakehouse. Fails if a query is wrong, or if over 0.5 % are refused.

docs/TESTING.md describes the sample, and lakehouse/sqllogictest/runner.py the verdicts.
"""

import argparse
import collections
import pathlib
import sys
import tempfile
import time

from ..cli import NILAS
from ..up import NO_MAINTENANCE, Up
from .client import Client
from .records import sample
from .runner import VERDICTS, Runner

REFUSED_SHARE_MAX = 0.005


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m lakehouse.sqllogictest", description=__doc__)
    parser.add_argument("folder", type=pathlib.Path, help="the folder `test` of sqllogictest, or one within it")
    parser.add_argument("--queries", type=int, default=20_000, help="the size of the sample (default: %(default)s)")
    parser.add_argument("--nilas", type=pathlib.Path, default=NILAS, help="the program, with its servers beside it")
    options = parser.parse_args()
    if not any(options.folder.rglob("*.test")):
        parser.error(f"there is no file *.test in {options.folder}")
    counts: dict[str, collections.Counter[str]] = collections.defaultdict(collections.Counter)
    with (
        tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder,
        Up(pathlib.Path(folder) / "lake", variables=NO_MAINTENANCE, program=options.nilas.absolute()) as up,
    ):
        runner = Runner(Client(up.variables))
        for suite, path, records in sample(options.folder, options.queries):
            start = time.monotonic()
            for record, verdict, reason in runner.run(records):
                counts[suite][verdict] += 1
                if verdict != "right":
                    print(f"{verdict} {path}:{record.line}: {reason}\n    {' '.join(record.text.split())}", flush=True)
            print(f"{path} took {time.monotonic() - start:.1f} s", file=sys.stderr)
    total = sum(counts.values(), collections.Counter[str]())
    print(" " * 24 + "".join(f"{verdict:>9}" for verdict in VERDICTS))
    for suite, count in [*sorted(counts.items()), (f"all {total.total()}", total)]:
        print(f"{suite:24}" + "".join(f"{count[verdict]:9}" for verdict in VERDICTS))
    return int(not total or total["wrong"] > 0 or total["refused"] > REFUSED_SHARE_MAX * total.total())


if __name__ == "__main__":
    sys.exit(main())
