"""Runs the code blocks of the documentation; see docs/DOCUMENTATION.md."""
