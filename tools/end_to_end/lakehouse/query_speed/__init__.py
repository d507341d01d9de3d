"""`cargo perf query`: the speed of `nilas-query` beside DuckDB and Trino, on the same tables and node.

`stack` starts the servers, `lake` makes the tables, `sides` has the engines, `rounds` times them in turn, `parts` and
`ingest` hold the measurements, and `report` sums up. `worker` is DuckDB's process. `command` has the options and the
run that `cargo perf search` shares.
"""
