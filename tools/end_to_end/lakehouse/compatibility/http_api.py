"""The routes, parameters and JSON fields of `nilas-query` and `nilas-platform`, one per line as in `names`.

They come from the OpenAPI documents, which other tests check against the running processes.
"""

import pathlib
from collections.abc import Iterator
from typing import Any

import yaml


def collect(checkout: pathlib.Path) -> set[str]:
    names = set()
    for file in checkout.glob("docs/*/openapi.yaml"):
        document = yaml.safe_load(file.read_text())
        for path, item in document["paths"].items():
            for method in item.keys() & {"get", "head", "put", "post", "patch", "delete"}:
                route, operation = f"{file.parent.name} {method.upper()} {path}", item[method]
                request = [item.get("parameters"), operation.get("parameters"), operation.get("requestBody")]
                names.add(route)
                names.update(_fields(document, request, f"{route} request ", ()))
                names.update(_fields(document, operation["responses"], f"{route} response ", ()))
    return names


def _fields(document: dict, node: Any, prefix: str, followed: tuple[str, ...]) -> Iterator[str]:
    """`followed` are the references that led here, which a recursive schema must not follow again."""
    if isinstance(node, list):
        for item in node:
            yield from _fields(document, item, prefix, followed)
    if not isinstance(node, dict):
        return
    for key, value in node.items():
        if key == "$ref" and value not in followed:
            target = document
            for part in value.split("/")[1:]:
                target = target[part]
            yield from _fields(document, target, prefix, (*followed, value))
        elif key == "in":
            yield f"{prefix}{value} {node['name']}"
        elif key == "properties":
            for name, schema in value.items():
                yield f"{prefix}.{name}"
                yield from _fields(document, schema, f"{prefix}.{name}", followed)
        elif key not in ("example", "examples"):
            yield from _fields(document, value, prefix, followed)
