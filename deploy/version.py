#!/usr/bin/env python3
"""Copies the version in Cargo.toml to the SDKs, the chart, the lock files and the examples."""

import argparse
import pathlib
import re
import sys
import tomllib

ROOT = pathlib.Path(__file__).resolve().parents[1]
# The fuzz targets are no member of the workspace, and have no version of their own.
LOCKED_CRATE = r'^name = "nilas-(?!.*fuzz).*"\nversion = "'
# Each file, and what precedes the version in it.
COPIES = {
    "Cargo.lock": LOCKED_CRATE,
    "Dockerfile": "--tag nilas:",
    "deploy/compose/compose.yaml": "image: nilas:",
    "deploy/helm/nilas/Chart.yaml": "^(?:version|appVersion): ",
    "docs/DEPLOYMENT.md": "--tag nilas:",
    "docs/TERRAFORM.md": "nilas_",
    "net/fuzz/Cargo.lock": LOCKED_CRATE,
    "sdk/dbt/dbt/adapters/nilas/__version__.py": '^version = "',
    "sdk/python/pyproject.toml": '^version = "',
    "sdk/typescript/package.json": '^  "version": "',
}
NUMBER = r"\d+\.\d+\.\d+"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="change nothing, and fail if a file has another version")
    options = parser.parse_args()
    version = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    if not re.fullmatch(NUMBER, version):
        sys.exit(f"the version must be three numbers, which all package formats spell alike, but is {version}")
    for name, prefix in COPIES.items():
        old = (ROOT / name).read_text()
        new, count = re.subn(f"(?m)({prefix}){NUMBER}", rf"\g<1>{version}", old)
        if count == 0:
            sys.exit(f"{name} names no version; correct COPIES in deploy/version.py")
        if new != old:
            if options.check:
                sys.exit(f"{name} does not have version {version}; run deploy/version.py")
            (ROOT / name).write_text(new)
    print(version)


if __name__ == "__main__":
    main()
