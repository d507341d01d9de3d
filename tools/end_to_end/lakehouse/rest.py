"""Raw requests to the built-in catalog."""

import secrets
import urllib.parse
from typing import Any

from .platform import Service
from .query import Response

SCHEMA = {"type": "struct", "fields": [{"id": 1, "name": "id", "type": "long", "required": False}]}
STATE_KEY = "nilas/_nilas/catalog.json"


class Namespace:
    """One namespace, as one process serves it. Without a `name`, a new one is created."""

    def __init__(self, platform: Service, name: str | None = None) -> None:
        self.platform, self.name = platform, name or f"n{secrets.token_hex(5)}"
        self.path = f"/catalog/v1/namespaces/{urllib.parse.quote(self.name, safe='')}"
        if name is None:
            succeeded(platform.request("POST", "/catalog/v1/namespaces", {"namespace": [self.name]}))

    def identifier(self, table: str) -> dict[str, Any]:
        return {"namespace": [self.name], "name": table}

    def request(self, method: str, rest: str, body: Any = None, **options: Any) -> Response:
        return self.platform.request(method, f"{self.path}/{rest}", body, **options)

    def create(self, table: str, **members: Any) -> Response:
        return self.request("POST", "tables", {"name": table, "schema": SCHEMA, **members})

    def load(self, table: str) -> Any:
        return succeeded(self.request("GET", f"tables/{table}"))

    def commit(self, table: str, *updates: Any, **options: Any) -> Response:
        return self.request("POST", f"tables/{table}", {"requirements": [], "updates": updates}, **options)

    def transaction(self, changes: dict[str, Any]) -> Response:
        named = [{"identifier": self.identifier(table), **change} for table, change in changes.items()]
        return self.platform.request("POST", "/catalog/v1/transactions/commit", {"table-changes": named})


def set_properties(properties: dict[str, str]) -> dict[str, Any]:
    return {"action": "set-properties", "updates": properties}


def succeeded(response: Response) -> Any:
    """The body of a successful response."""
    assert response.status < 300, response.body
    return response.json() if response.body else None


def refusal(response: Response) -> str:
    """Status, type and message of an error, which must have the specification's form."""
    assert response.status >= 400, response.body
    error = response.json()["error"]
    assert error["code"] == response.status
    return f"{response.status} {error['type']}: {error['message']}"
