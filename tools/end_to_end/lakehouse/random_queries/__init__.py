"""Seeded SQL statements, judged by DuckDB, PostgreSQL and Nilas itself. docs/TESTING.md describes the verdicts."""
