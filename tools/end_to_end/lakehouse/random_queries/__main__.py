"""Runs seeded statements on a temporary lakehouse. Fails if one is wrong, or if over 2 % of those that both oracles accept are refused.

docs/TESTING.md describes the verdicts.
"""

import argparse
import pathlib
import sys
import tempfile

from ..cli import NILAS
from . import engines
from .judge import Judge
from .tally import Tally


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m lakehouse.random_queries", description=__doc__)
    parser.add_argument("--first", type=int, default=0, help="the first seed (default: %(default)s)")
    parser.add_argument("--count", type=int, default=1000, help="the number of seeds (default: %(default)s)")
    parser.add_argument(
        "--shrink", type=int, default=200, metavar="N", help="the most smaller cases to try for a failure (default: %(default)s)"
    )
    parser.add_argument("--nilas", type=pathlib.Path, default=NILAS, help="the program, with its servers beside it")
    options, tally = parser.parse_args(), Tally()
    with (
        tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder,
        engines.start(pathlib.Path(folder), options.nilas.absolute()) as started,
    ):
        try:
            for report in tally.run(Judge(started), range(options.first, options.first + options.count), options.shrink):
                print(report, end="\n\n", flush=True)
        finally:
            print(tally.summary())
    return int(not tally.is_passed())


if __name__ == "__main__":
    sys.exit(main())
