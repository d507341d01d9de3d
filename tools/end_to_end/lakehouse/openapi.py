"""Compares an OpenAPI description with a server's source, and with its responses."""

import pathlib
import re
import urllib.parse
from collections.abc import Iterable
from typing import Any

import yaml  # type: ignore[import-untyped]

TYPES = {type(None): "null", bool: "boolean", int: "integer", float: "number", str: "string", list: "array", dict: "object"}


def routes_in(sources: Iterable[pathlib.Path]) -> set[tuple[str, str]]:
    """The methods and paths of axum's routers."""
    source = "".join(path.read_text() for path in sources)
    routes = re.findall(r'\.route\(\s*"([^"]+)",\s*((?:\w+\([\w:]+\)\s*\.)*\w+\()', source)
    called = {(name, path) for path, calls in routes for name in re.findall(r"(\w+)\(", calls)}
    return {(name.upper(), path.replace("*", "")) for name, path in called if name != "layer"}


def error_kinds_in(source: pathlib.Path) -> list[str]:
    variants = source.read_text().partition("enum ErrorKind {")[2].partition("\n}")[0]
    return sorted(re.sub(r"\B([A-Z])", r"_\1", name).lower() for name in re.findall(r"(?m)^    (\w+),$", variants))


class Description:
    def __init__(self, file: pathlib.Path) -> None:
        document = yaml.safe_load(file.read_text())
        self.components, paths = document["components"], document["paths"].items()
        self.operations = {it["operationId"]: (method.upper(), path, it) for path, item in paths for method, it in item.items()}
        self.routes = {(method, path) for method, path, _ in self.operations.values()}
        self.error_kinds = sorted(self.components["schemas"]["Error"]["properties"]["kind"]["enum"])

    def resolve(self, node: dict) -> dict:
        if "$ref" not in node:
            return node
        kind, name = node["$ref"].removeprefix("#/components/").split("/")
        return self.components[kind][name]

    def validate(self, value: Any, schema: dict) -> None:
        """Stricter than JSON Schema: an object has no field that its `properties` leave out."""
        schema = self.resolve(schema)
        kind, kinds = TYPES[type(value)], schema.get("type", list(TYPES.values()))
        assert kind in kinds or (kind == "integer" and "number" in kinds), (value, schema)
        assert value in schema.get("enum", [value]), (value, schema)
        if kind == "array" and "items" in schema:
            for item in value:
                self.validate(item, schema["items"])
        if kind == "object":
            fields = schema.get("properties", dict.fromkeys(value, schema.get("additionalProperties", {})))
            assert set(schema.get("required", [])) <= value.keys() <= fields.keys(), (value, schema)
            for name, item in value.items():
                self.validate(item, fields[name])


class Client:
    """Checks each exchange against the document, and strikes off the parameters and formats that it has seen."""

    def __init__(self, api: Description, server: Any) -> None:
        self.api, self.server = api, server
        self.unseen: set[tuple[str, str]] = set()
        for name, (method, _, operation) in api.operations.items():
            self.unseen |= {(name, api.resolve(it)["name"]) for it in operation.get("parameters", [])}
            success = api.resolve(next(iter(operation["responses"].values())))
            self.unseen |= {(name, it) for it in [method, *success.get("content", []), *success.get("headers", [])]}

    def call(
        self,
        operation_id: str,
        parameters: dict | None = None,
        body: Any = None,
        *,
        accept: str = "*/*",
        status: int = 200,
        **options: Any,
    ) -> Any:
        method, path, operation = self.api.operations[operation_id]
        known = {it["name"]: it for it in map(self.api.resolve, operation.get("parameters", []))}
        places: dict[str, dict] = {"path": {}, "query": {}, "header": {"Accept": accept, **options.pop("headers", {})}}
        for name, value in (parameters or {}).items():
            self.api.validate(value, known[name]["schema"])
            places[known[name]["in"]][name] = str(value).lower() if isinstance(value, bool) else value
        if isinstance(body, dict | list):
            sent_type = places["header"].get("Content-Type", "application/json")
            self.api.validate(body, operation["requestBody"]["content"][sent_type]["schema"])
        url = f"{path.format(**places['path'])}?{urllib.parse.urlencode(places['query'])}".removesuffix("?")
        response = self.server.request(method, url, body, headers=places["header"], **options)
        assert response.status == status, (operation_id, response.body)
        described = self.api.resolve(operation["responses"].get(str(status)) or operation["responses"]["default"])
        headers = described.get("headers", {})
        assert {name for name, it in headers.items() if it.get("required")} <= response.headers.keys()
        media_type = response.headers.get("content-type", "").partition(";")[0]
        if status < 300:
            self.unseen -= {(operation_id, it) for it in [method, *(parameters or {}), media_type, *response.headers]}
        if response.body and (schema := described["content"][media_type].get("schema")):
            self.api.validate(response.json(), schema)
            return response.json()
        return response.body
