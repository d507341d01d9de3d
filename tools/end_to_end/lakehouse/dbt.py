"""dbt with the adapter of this checkout, apart from the other Python packages and with nothing that contacts another host."""

import os
import pathlib
import subprocess
import sys

from .matrix import install
from .recorder import REPOSITORY

ADAPTER = REPOSITORY / "sdk" / "dbt"
OFFLINE = {"DO_NOT_TRACK": "1", "DBT_SEND_ANONYMOUS_USAGE_STATS": "false", "DBT_VERSION_CHECK": "false"}


def variables(folder: pathlib.Path) -> dict[str, str]:
    """Builds the adapter's wheel and installs it in `folder`. Returns the variables with which `dbt` runs."""
    packages = install.python_path("dbt")
    options = [
        "--quiet",
        "--no-index",
        "--no-deps",
        "--no-build-isolation",
        "--disable-pip-version-check",
        "--target",
        str(folder),
    ]
    subprocess.run([sys.executable, "-m", "pip", "install", *options, ADAPTER], env={"PYTHONPATH": str(packages)}, check=True)
    return OFFLINE | {
        "PYTHONPATH": f"{packages}{os.pathsep}{folder}",
        "PATH": f"{packages / 'bin'}{os.pathsep}{os.environ['PATH']}",
    }
