"""Requests to one server. Each has its own connection, so threads and forked processes can share a client."""

import contextlib
import functools
import http.client
import ipaddress
import json
import os
import ssl
import time
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode, urlsplit

from ._error import NilasError
from ._json import dumps, loads

RETRY_DELAYS_SECONDS = (0.1, 0.4, 1.5, 3.0)
HEADERS = {"Cache-Control": "no-cache", "Content-Type": "application/json"}


class Response(NamedTuple):
    body: bytes
    headers: http.client.HTTPMessage


def path(*segments: str, **parameters: object) -> str:
    """A path under `/v1`. Parameters that are `None` are left out."""
    query = urlencode({name: value for name, value in parameters.items() if value is not None})
    return "/v1/" + "/".join(quote(segment, safe="") for segment in segments) + (f"?{query}" if query else "")


class Server:
    def __init__(self, url: str, authorization: Callable[[], str], timeout: float) -> None:
        self._url = urlsplit(url)
        if self._url.scheme not in ("http", "https"):
            raise ValueError(f"the endpoint {url} must start with http:// or https://")
        self._is_exposed = self._url.scheme == "http" and not _is_loopback(self._url.hostname or "")
        self._authorization = authorization
        self._timeout = timeout

    def get(self, target: str) -> Any:
        return loads(self.request("GET", target).body)

    def post(self, target: str, value: object, headers: dict[str, str] | None = None) -> Any:
        return loads(self.request("POST", target, dumps(value).encode(), headers).body)

    def request(
        self, method: str, target: str, body: bytes | None = None, headers: dict[str, str] | None = None, retry: bool = True
    ) -> Response:
        """With `retry`, the request must be safe to repeat."""
        delays = list(RETRY_DELAYS_SECONDS if retry else ())
        while True:
            try:
                with self.open(method, target, body, headers) as response:
                    return Response(response.read(), response.headers)
            except NilasError as error:
                if not error.is_temporary or not delays:
                    raise
            time.sleep(delays.pop(0))

    @contextlib.contextmanager
    def open(
        self, method: str, target: str, body: bytes | None = None, headers: dict[str, str] | None = None, timeout: float = 0
    ) -> Iterator[http.client.HTTPResponse]:
        """A successful response, whose body has not been read."""
        if (allow := os.environ.get("NILAS_ALLOW_HTTP", "")) not in ("", "false", "0", "true", "1"):
            raise NilasError(f'NILAS_ALLOW_HTTP is "{allow}"; set it to true or false', "invalid_input")
        if self._is_exposed and allow not in ("true", "1"):
            problem = f"the secret key or token would reach {self._url.hostname} in plain text"
            raise NilasError(f"{problem}; use an https:// endpoint, or set NILAS_ALLOW_HTTP=true", "invalid_input")
        headers = {**HEADERS, "Authorization": self._authorization(), **(headers or {})}
        try:
            with contextlib.closing(self._connection(timeout or self._timeout)) as connection:
                # A server that refuses a large body closes the connection, but its response says why.
                with contextlib.suppress(BrokenPipeError, ConnectionResetError):
                    connection.request(method, self._url.path.rstrip("/") + target, body, headers)
                response = connection.getresponse()
                if response.status >= 300:
                    raise _refusal(response)
                yield response
        except http.client.IncompleteRead as error:
            raise NilasError(f"{self._url.geturl()} broke off its response; its log has the cause") from error
        except (OSError, http.client.HTTPException) as error:
            raise NilasError(f"the request to {self._url.geturl()} failed: {error}") from error

    def _connection(self, timeout: float) -> http.client.HTTPConnection:
        if self._url.scheme == "https":
            return http.client.HTTPSConnection(self._url.netloc, timeout=timeout, context=_tls(os.environ.get("AWS_CA_BUNDLE")))
        return http.client.HTTPConnection(self._url.netloc, timeout=timeout)


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


@functools.cache
def _tls(bundle: str | None) -> ssl.SSLContext:
    return ssl.create_default_context(cafile=bundle)


def _refusal(response: http.client.HTTPResponse) -> NilasError:
    body = response.read()
    try:
        error = json.loads(body)
        # The response to a reused key names the earlier write.
        key_reused = response.status == 409 and ("snapshot_id" in error or "first_offset" in error)
        return NilasError(error["message"], error["kind"], response.status, key_reused)
    except (ValueError, KeyError, TypeError):
        return NilasError(f"HTTP {response.status}: {body[:200].decode(errors='replace')}", "unknown", response.status)
