"""Runs a sample of the queries in SQLite's sqllogictest on Iceberg tables."""
