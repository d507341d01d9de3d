"""A time of day that a test can make jump, for all processes that are started with `variables`.

The monotonic clock and the times of files stay true. Signed requests fail between processes with different clocks, so
while it is wrong, a test uses SQL and the catalog's routes, and no S3 client of its own.

With a maintenance interval of 1 s, a jump counts after 30 s, or after a second for each of its days.
"""

import json
import pathlib
import subprocess

from . import programs

DAY_SECONDS = 86_400
CLOCK_KEY = "nilas/_nilas/journal/clock.json"


class WrongClock:
    def __init__(self, folder: pathlib.Path) -> None:
        self._file = folder / "faketime"
        self.set(0)
        library = subprocess.check_output([programs.debian("faketime"), "-m", "-f", "+0", "printenv", "LD_PRELOAD"], text=True)
        self.variables = {
            "LD_PRELOAD": library.strip(),
            "FAKETIME_TIMESTAMP_FILE": str(self._file),
            "FAKETIME_NO_CACHE": "1",
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
            "NO_FAKE_STAT": "1",
        }

    def set(self, offset_seconds: int) -> None:
        """Running processes follow at once."""
        draft = self._file.with_suffix(".new")
        draft.write_text(f"{offset_seconds:+d}\n")
        draft.replace(self._file)


def probation_seconds(data: pathlib.Path) -> float:
    """For how long the lake in this local origin has seen its clock's jump last."""
    return float((json.loads((data / "lake" / CLOCK_KEY).read_text())["jump"] or {}).get("seen_ms", 0)) / 1000
