"""Measures a table of `nilas up` that gets many small commits, under maintenance with periods of seconds."""

import argparse
import pathlib
import shutil
import tempfile

from .. import cli, node
from ..query_speed.report import Report, add_output_flags, machine_facts
from ..recorder import REPOSITORY
from ..standalone_speed import PROGRAMS
from ..up import Up
from . import ageing, compaction, plot
from .lake import SETTINGS, SMALL_CACHES, Lake


def main() -> None:
    parser = argparse.ArgumentParser(prog="cargo perf maintenance", description=__doc__)
    parser.add_argument("--commits", type=int, metavar="N", default=20_000, help="at least 20; default: %(default)s")
    parser.add_argument("--snapshots", type=int, metavar="N", help="that the table keeps; default: a twentieth of the commits")
    parser.add_argument("--file-rows", type=int, metavar="N", default=300_000, help="in each file of the large compactions")
    parser.add_argument("--rounds", type=int, choices=range(1, 100), metavar="N", default=15, help="of DuckDB's queries")
    parser.add_argument("--only", choices=["compaction", "ageing"])
    for name, path in PROGRAMS.items():
        parser.add_argument(f"--{name}-binary", type=pathlib.Path, default=REPOSITORY / "target" / path)
    add_output_flags(parser)
    arguments = parser.parse_args()
    if arguments.commits < 20:
        parser.error("--commits must be at least 20")
    # With 20,000 commits, this is maintenance's default of 1,000 snapshots.
    snapshots = arguments.commits // 20 if arguments.snapshots is None else arguments.snapshots
    if not arguments.commits // 100 <= snapshots <= arguments.commits / 20:
        parser.error("--snapshots must be from a hundredth to a twentieth of --commits")
    with tempfile.TemporaryDirectory(prefix="nilas-maintenance-") as temporary:
        folder = pathlib.Path(temporary)
        # `nilas up` starts the programs beside it.
        for name, path in PROGRAMS.items():
            shutil.copy(getattr(arguments, f"{name}_binary"), folder / pathlib.Path(path).name)
        cli.NILAS, node.SERVER = folder / "nilas", folder / "nilas-server"
        report = Report(machine_facts() | {"commits": arguments.commits, "snapshots": snapshots, "file_rows": arguments.file_rows})
        if arguments.only != "ageing":
            # These parts request their compactions. The scheduler's reads of its ledger would count as the first query's.
            with Up(folder / "compaction", variables=SETTINGS | {"NILAS_PLATFORM_MAINTENANCE": "false"}, program=cli.NILAS) as up:
                lake = Lake(up)
                compaction.measure_first_query(lake, report, arguments.file_rows)
                compaction.measure_beside(lake, report, arguments.file_rows)
        if arguments.only != "compaction":
            with Up(folder / "ageing", variables=SETTINGS | SMALL_CACHES, program=cli.NILAS) as up:
                series = ageing.measure_ageing(Lake(up), report, arguments.commits, snapshots, arguments.rounds)
            if not arguments.no_record:
                arguments.record.mkdir(parents=True, exist_ok=True)
                (arguments.record / f"{report.facts['date']}-maintenance.svg").write_text(plot.draw(series))
    report.finish("maintenance", arguments)


if __name__ == "__main__":
    main()
