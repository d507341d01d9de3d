"""Seeded random tables that several engines write, change and read in turn. `history` runs one."""
