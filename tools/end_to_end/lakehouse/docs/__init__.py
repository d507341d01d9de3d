"""Runs the code blocks of the documentation; see docs/TESTING.md#documentation."""
