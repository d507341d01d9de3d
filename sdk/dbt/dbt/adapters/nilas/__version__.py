"""The adapter's version, where dbt looks for it."""

version = "0.3.0"
