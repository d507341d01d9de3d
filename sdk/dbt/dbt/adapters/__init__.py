"""Lets a checkout share this package with dbt. The wheel leaves the file out, since dbt has its own."""

import pkgutil

__path__ = pkgutil.extend_path(__path__, __name__)
