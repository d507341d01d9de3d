"""`cargo perf day`: a working day on a full cache. See "A working day" in perf/README.md.

`plan` says what happens, and `run` does it with `lake`, `engines` and `sides`. That gives a `trace`, which `replay` can
repeat on a node without the engines. `measures` judges either run, against the `optimum`.
"""
