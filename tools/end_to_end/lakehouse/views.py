"""Views as other engines send them to a REST catalog."""

from typing import Any

from .query import Response
from .rest import SCHEMA, Namespace


def version(**texts: str) -> dict[str, Any]:
    """A version of the schema that was added last, with a query for each dialect."""
    representations = [{"type": "sql", "dialect": dialect, "sql": text} for dialect, text in texts.items()]
    return {"version-id": 1, "schema-id": -1, "timestamp-ms": 1, "summary": {}, "default-namespace": [], "representations": representations}


def creation(name: str, **texts: str) -> dict[str, Any]:
    """The request for a view with the one column `id`."""
    return {"name": name, "schema": SCHEMA, "view-version": version(**(texts or {"nilas": "SELECT 1 AS id"})), "properties": {}}


def create(space: Namespace, name: str, **texts: str) -> Response:
    return space.request("POST", "views", creation(name, **texts))


def replace(space: Namespace, name: str, *updates: Any, **texts: str) -> Response:
    replacement = [
        {"action": "add-schema", "schema": SCHEMA},
        {"action": "add-view-version", "view-version": version(**texts)},
        {"action": "set-current-view-version", "view-version-id": -1},
    ]
    return space.request("POST", f"views/{name}", {"updates": [*updates, *replacement]})
