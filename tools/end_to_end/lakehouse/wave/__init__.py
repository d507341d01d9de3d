"""The engine wave: TPC-H and three TPC-DS queries over Iceberg, direct and through a node, in one run.

`lake` makes the tables, `worker` is one engine's process, `run` takes the ways of reading in turn, `report` sums up.
`own_cache` compares the node with the engines' own file caches.
`cluster` is a program of its own, which compares three nodes with one.
"""
