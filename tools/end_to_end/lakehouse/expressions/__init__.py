"""Seeded random expressions over every type, evaluated by `nilas-query` and by DuckDB.

`values` and `forms` say what is generated, `generator` combines them, and `comparison` runs the result on both.
"""
