"""Seeded SQL statements, judged by DuckDB, PostgreSQL and Nilas itself. `judge` describes the verdicts."""
