"""The clients that are not in requirements.txt, installed under target/ on first use.

`python -m lakehouse.matrix.install` installs all of them ahead of the tests.
"""

import fcntl
import functools
import pathlib
import subprocess
import sys

from .. import npm, programs
from ..recorder import REPOSITORY

TARGET = REPOSITORY / "target"
RUST_CLIENTS = REPOSITORY / "tools" / "end_to_end" / "rust_clients"
CONSTRAINTS = pathlib.Path(__file__).with_name("constraints.txt")
CHDB_VERSION = "4.5.1"
# s3fs needs an older botocore than boto3 does. chDB brings pandas, which PyArrow would then import
# in every other test.
ISOLATED = {
    "s3fs": ["s3fs==2026.9.0", "aiobotocore==3.10.0"],
    "chDB": ["--no-deps", "chdb-core==26.11.1"],
    "DataFusion": ["--no-deps", "datafusion==55.0.0"],
    "pandas": ["pandas==3.1.2"],
    "deltalake": ["--no-deps", "deltalake==1.6.6", "arro3-core==0.9.1", "deprecated==1.3.1", "wrapt==2.5.2"],
    # The wave reads chDB's results as Arrow tables, which needs pandas.
    "chDB-wave": ["--no-deps", f"chdb=={CHDB_VERSION}", "chdb-core==26.11.1", "pandas==3.1.2"],
    # dbt needs an older protobuf than the other tests. From 1.12 on, one of its dependencies has no wheel.
    "dbt": [
        "--only-binary=:all:",
        "dbt-core==1.11.17",
        "dbt-adapters==1.25.0",
        "dbt-common==1.39.0",
        "dbt-tests-adapter==1.20.0",
        "hatchling==1.33.0",
    ],
}


def python_path(name):
    """The folder with an isolated client's packages."""
    folder = TARGET / "python-clients" / name
    folder.mkdir(parents=True, exist_ok=True)
    wanted = " ".join([sys.implementation.cache_tag, *ISOLATED[name], CONSTRAINTS.read_text()])
    with (folder / "installed.txt").open("a+") as stamp:
        fcntl.flock(stamp, fcntl.LOCK_EX)
        stamp.seek(0)
        if stamp.read() != wanted:
            programs.announce("pip", folder, *ISOLATED[name])
            options = ["--quiet", "--upgrade", "--no-compile", "--no-warn-conflicts", "--target", folder]
            options += ["--constraint", CONSTRAINTS]
            subprocess.run([sys.executable, "-m", "pip", "install", *options, *ISOLATED[name]], check=True)
            stamp.truncate(0)
            stamp.write(wanted)
    return folder


def node_path():
    """The `node_modules` with the AWS SDK for JavaScript."""
    packages = [f"@aws-sdk/{name}@3.1184.0" for name in ("client-s3", "lib-storage", "s3-request-presigner")]
    return npm.install("aws-sdk", *packages) / "node_modules"


@functools.cache
def rust_driver():
    """The program that drives `object_store` and `aws-sdk-s3`."""
    folder = TARGET / "rust-clients"
    subprocess.run(["cargo", "build", "--quiet", "--locked", "--target-dir", folder], cwd=RUST_CLIENTS, check=True)
    return folder / "debug" / "nilas-rust-clients"


if __name__ == "__main__":
    for each in ISOLATED:
        python_path(each)
    node_path()
    rust_driver()
