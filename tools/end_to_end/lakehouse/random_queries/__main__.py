"""Runs seeded statements on a temporary lakehouse. Fails if one is wrong or is refused without advice, or if over 2 % are refused.

lakehouse/random_queries/judge.py describes the verdicts.
"""

import argparse
import pathlib
import sys
import tempfile
import time

from ..cli import NILAS
from . import engines
from .judge import Judge
from .tally import Tally

# A lakehouse keeps the history of replaced tables and views, so a new one keeps the time and the disk space of a seed constant.
SEEDS_PER_LAKEHOUSE = 1000


def run(tally: Tally, seeds: range, program: pathlib.Path, tries_max: int) -> None:
    with (
        tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder,
        engines.start(pathlib.Path(folder), program) as started,
    ):
        for report in tally.run(Judge(started), seeds, tries_max):
            print(report, end="\n\n", flush=True)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m lakehouse.random_queries", description=__doc__)
    parser.add_argument("--first", type=int, default=0, help="the first seed (default: %(default)s)")
    parser.add_argument("--count", type=int, default=1000, help="the number of seeds (default: %(default)s)")
    parser.add_argument(
        "--shrink", type=int, default=200, metavar="N", help="the most smaller cases to try for a failure (default: %(default)s)"
    )
    parser.add_argument("--nilas", type=pathlib.Path, default=NILAS, help="the program, with its servers beside it")
    options, tally = parser.parse_args(), Tally()
    seeds, start = range(options.first, options.first + options.count), time.monotonic()
    try:
        for done in range(0, len(seeds), SEEDS_PER_LAKEHOUSE):
            if done:
                print(f"After {time.monotonic() - start:.0f} s, {tally.totals()}", file=sys.stderr, flush=True)
            run(tally, seeds[done : done + SEEDS_PER_LAKEHOUSE], options.nilas.absolute(), options.shrink)
    finally:
        print(tally.summary())
    return int(not tally.is_passed())


if __name__ == "__main__":
    sys.exit(main())
