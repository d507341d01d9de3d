"""A deployment's JSON values. A change takes effect at once, even if the run then fails."""

from typing import Any, NamedTuple

from ._error import NilasError
from ._http import Response, Server, path
from ._json import dumps, loads


class Entry(NamedTuple):
    """A missing key has the value `None` and the version 0."""

    value: Any
    version: int


class State:
    def __init__(self, server: Server, deployment: str | None) -> None:
        self._server = server
        self._deployment = deployment

    def get(self, key: str, default: Any = None) -> Any:
        entry = self.entry(key)
        return entry.value if entry.version else default

    def entry(self, key: str) -> Entry:
        try:
            response = self._request("GET", key, None, None)
        except NilasError as error:
            if error.kind == "not_found":
                return Entry(None, 0)
            raise
        return Entry(loads(response.body), _version(response))

    def set(self, key: str, value: object, *, version: int | None = None) -> int:
        """Returns the new version. With `version`, fails with the status 412 unless the key still has that one."""
        return _version(self._request("PUT", key, dumps(value).encode(), version))

    def delete(self, key: str, *, version: int | None = None) -> None:
        self._request("DELETE", key, None, version)

    def _request(self, method: str, key: str, body: bytes | None, version: int | None) -> Response:
        target = path("state", key, deployment=self._deployment)
        if version is None:
            return self._server.request(method, target, body)
        # After a lost response, a repeat would report the caller's own change as another's.
        condition = {"If-Match": f'"{version}"'} if version else {"If-None-Match": "*"}
        return self._server.request(method, target, body, condition, retry=False)


def _version(response: Response) -> int:
    return int(response.headers["ETag"].removeprefix("W/").strip('"'))
