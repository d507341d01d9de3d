"""Records a release for test_compatibility.py. Run it in tools/end_to_end of a checkout with that release's pages and SDKs:

    python -m lakehouse.compatibility.record FOLDER_WITH_RELEASED_BINARIES released/COMMIT

First copy the previous release's `configuration` folder there, and add the new settings to its files.
A part that is already recorded stays as it is.
"""

import argparse
import pathlib
import tempfile

from ..recorder import REPOSITORY
from . import (
    backfills,
    closed_logs,
    configuration,
    deposits,
    device,
    directory,
    heat,
    http_api,
    lake,
    named_logs,
    names,
    pipeline,
    services,
    sources,
    user_pages,
    write_back,
)
from .binaries import Binaries


def _record_names(binaries: Binaries, folder: pathlib.Path, release: pathlib.Path) -> None:
    lists = {
        "names": names.collect(binaries, folder),
        "sources": sources.collect(REPOSITORY),
        "http_api": http_api.collect(REPOSITORY),
    }
    for stem, found in lists.items():
        (release / f"{stem}.txt").write_text("".join(f"{name}\n" for name in user_pages.shown(found)))


PARTS = {
    "configuration": configuration.record,
    "device": device.record,
    "pooled_device": device.record_pooled,
    "directory": directory.record,
    "heat": heat.record,
    "write_back": write_back.record,
    "deposits": deposits.record,
    "named_logs": named_logs.record,
    "closed_logs": closed_logs.record,
    "lake": lake.record,
    "services": services.record,
    "pipeline": pipeline.record,
    "backfills": backfills.record,
    "names": _record_names,
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binaries", type=pathlib.Path, help="the folder with the four programs")
    parser.add_argument("release", type=pathlib.Path, help="the folder to write to")
    parser.add_argument("--only", nargs="+", choices=PARTS, default=list(PARTS), help="the parts to record")
    arguments = parser.parse_args()
    binaries, release = Binaries(arguments.binaries.resolve()), arguments.release.resolve()
    for part in arguments.only:
        if any(release.glob(f"{part}.*")):
            print(f"{part} is already recorded; if that failed, delete {release / part}.* and try again")
            continue
        with tempfile.TemporaryDirectory() as folder:
            PARTS[part](binaries, pathlib.Path(folder), release)


if __name__ == "__main__":
    main()
