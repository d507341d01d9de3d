"""The adapter's macros, which dbt loads as a project."""

import os

PACKAGE_PATH = os.path.dirname(__file__)
