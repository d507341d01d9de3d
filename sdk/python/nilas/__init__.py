"""A client for Nilas, and the context of its workers.

    import nilas
    print(nilas.connect().sql("SELECT count(*) AS n FROM shop.orders"))

Modules are imported on first use, because each run of a worker starts a new interpreter.
"""

# Importing `typing` for this constant would take longer than the rest of an empty run.
TYPE_CHECKING = False
__all__ = ["Batch", "Client", "Commit", "Context", "Entry", "Message", "NilasError", "Rows", "Table", "connect"]

if TYPE_CHECKING:
    from ._client import Client, connect
    from ._context import Context
    from ._error import NilasError
    from ._feed import Commit
    from ._queue import Batch, Message
    from ._state import Entry
    from ._table import Rows, Table
else:
    _MODULES = {
        "Batch": "_queue",
        "Client": "_client",
        "Commit": "_feed",
        "Context": "_context",
        "Entry": "_state",
        "Message": "_queue",
        "NilasError": "_error",
        "Rows": "_table",
        "Table": "_table",
        "connect": "_client",
    }

    def __getattr__(name: str) -> object:
        if name not in _MODULES:
            raise AttributeError(f"module 'nilas' has no attribute {name!r}")
        return getattr(__import__(f"nilas.{_MODULES[name]}", fromlist=[name]), name)
