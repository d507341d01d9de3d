"""Every route of every port that speaks HTTP, read from the source, so that a test cannot miss a new one."""

import dataclasses
import re
from collections.abc import Iterator

from .recorder import REPOSITORY

# The folders with each port's routers.
SOURCES = {
    "Admin": ["engine/server/src/admin", "engine/dashboard/src"],
    "Query": ["lakehouse/query/src", "engine/dashboard/src"],
    "Platform": ["lakehouse/platform/src", "lakehouse/catalog/src", "engine/dashboard/src"],
}
# For a file that computes its paths: another file beside it if that has the list, a pattern for an item, and the request that it becomes.
COMPUTED = {
    "engine/server/src/admin/block.rs": [("", r'\(\s*"([a-z]+)",\s*"\w+Device"', r"POST /admin/block/\1")],
    "engine/server/src/admin/write_back.rs": [("write_back/command.rs", r'path: "([^"]+)"', r"POST \1")],
    "engine/dashboard/src/lib.rs": [
        ("", r'(?m)^    "(\S+\.\w+)",$', r"GET /dashboard/\1"),
        ("", r'_PATH: &str = "([^"]+)"', r"GET \1"),
        ("", r'\("/", document', "GET /"),
    ],
    "engine/dashboard/src/sign_in.rs": [("", r'PATH: &str = "([^"]+)"', rf"{method} \1") for method in ("POST", "DELETE")],
    "lakehouse/query/src/vectors.rs": [
        ("", r"\(Operation::(\w+), Access::", r"POST /\1"),
        ("", r'(?m)^    "(\w+)",$', r"POST /\1"),
    ],
    "lakehouse/catalog/src/api.rs": [
        ("", r'\(Method::(\w+), "([^"]+)"', r"\1 /catalog/v1/\2"),
        ("", r'Method::(\w+) && path == "([^"]+)"', r"\1 /catalog/\2"),
    ],
}
FLIGHT_METHODS = "lakehouse/query/src/flight/protocol.rs"


@dataclasses.dataclass(frozen=True, order=True)
class Route:
    """`request` is a method and a path with `{parameters}`, or the name of an S3 operation."""

    port: str
    request: str


def every_route() -> list[Route]:
    operations = re.findall(r"(?m)^    (\w+) \w+;$", (REPOSITORY / "net/src/operation.rs").read_text())
    routes = {Route("S3", name) for name in operations}
    for port, folders in SOURCES.items():
        for file in (file for folder in folders for file in (REPOSITORY / folder).rglob("*.rs")):
            if "tests" not in file.relative_to(REPOSITORY).with_suffix("").parts:
                routes.update(Route(port, request) for request in _requests(str(file.relative_to(REPOSITORY))))
    # These two pass on any request: the proxy to the catalog, and the gateway to a container.
    routes |= {Route("Proxy", it.request) for it in routes if it.port == "Platform" and " /catalog/" in it.request}
    return sorted(routes | {Route("Gateway", "GET /{*path}")})


def _requests(name: str) -> Iterator[str]:
    text = (REPOSITORY / name).read_text().partition("#[cfg(test)]\nmod tests {")[0]
    if "Router" not in text:
        return
    assert not re.search(r"\.(nest|nest_service|route_service)\(", text), f"teach {__name__} how {name} adds routes"
    for call in re.finditer(r"\.route\(\s*", text):
        arguments = _arguments(text[call.end() :])
        if not (path := re.match(r'"([^"]+)",', arguments)):
            assert name in COMPUTED, f"{name} computes a path; add it to COMPUTED in {__name__}"
            continue
        # A handler that is made elsewhere gets a POST.
        methods = re.findall(r"\b(get|head|post|put|patch|delete)\(", arguments) or ["post"]
        paths = _flight_paths(path[1]) if path[1].startswith("/arrow.flight.") else [path[1]]
        yield from (f"{method.upper()} {it}" for method in methods for it in paths)
    for other, pattern, request in COMPUTED.get(name, []):
        source = ((REPOSITORY / name).parent / other).read_text() if other else text
        matches = list(re.finditer(pattern, source))
        assert matches, f"{pattern} finds no routes of {name}"
        yield from (match.expand(request) for match in matches)


def _flight_paths(template: str) -> list[str]:
    service = (REPOSITORY / FLIGHT_METHODS).read_text().partition("impl FlightService for")[2].partition("\n}\n")[0]
    names = re.findall(r"async fn (\w+)", service)
    assert names, f"{FLIGHT_METHODS} no longer implements FlightService"
    return [template.format(method=name.title().replace("_", "")) for name in names]


def _arguments(text: str) -> str:
    """The text up to the parenthesis that closes a call."""
    depth = 1
    for index, character in enumerate(text):
        depth += {"(": 1, ")": -1}.get(character, 0)
        if depth == 0:
            return text[:index]
    raise AssertionError(f"a call does not end: {text[:80]}")
