"""`cargo perf search`: vector search beside FAISS and DuckDB, and graph traversal beside DuckDB and NetworkX.

`indexes` compares the two libraries, each in a process of `workers`, and `api` times `QueryVectors`. The servers, rounds
and report are those of `query_speed`.
"""
