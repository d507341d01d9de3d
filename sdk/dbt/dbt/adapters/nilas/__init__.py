"""The dbt adapter for Nilas. dbt imports `Plugin` for a profile with `type: nilas`."""

from dbt.adapters.base import AdapterPlugin
from dbt.include.nilas import PACKAGE_PATH

from .adapter import NilasAdapter
from .connections import NilasCredentials

Plugin = AdapterPlugin(adapter=NilasAdapter, credentials=NilasCredentials, include_path=PACKAGE_PATH)
