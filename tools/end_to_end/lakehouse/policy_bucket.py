"""An S3 origin in memory whose keys have policies, expire within seconds and can be revoked, which SeaweedFS's cannot."""

import dataclasses
import hashlib
import math
import posixpath
import re
import secrets
import time
import urllib.parse
from collections.abc import Iterable, Mapping
from xml.sax.saxutils import escape

from .backup_buckets import Response, refusal
from .endpoint import Endpoint
from .http_service import HttpService, Request
from .wire import sign_text

BUCKET = "lake"
AUTHORIZATION = re.compile(r"AWS4-HMAC-SHA256 Credential=([^/]+)/([^,]+), ?SignedHeaders=([^,]+), ?Signature=(\w+)")


@dataclasses.dataclass
class Key:
    """It may use the objects that begin with one of `allowed` and with none of `denied`."""

    allowed: tuple[str, ...]
    denied: tuple[str, ...] = ()
    expires: float = math.inf
    may_list: bool = True
    access: str = dataclasses.field(default_factory=lambda: "ASIA" + secrets.token_hex(8).upper())
    secret: str = dataclasses.field(default_factory=lambda: secrets.token_hex(20))
    token: str | None = dataclasses.field(default_factory=lambda: secrets.token_hex(40))

    def covers(self, name: str) -> bool:
        return name.startswith(self.allowed) and not name.startswith(self.denied)

    def properties(self) -> dict[str, str]:
        """As a catalog vends it."""
        end = min(self.expires, time.time() + 3600)
        values = {"access-key-id": self.access, "secret-access-key": self.secret, "session-token": self.token or ""}
        return {f"s3.{name}": value for name, value in values.items()} | {"s3.session-token-expires-at-ms": str(int(end * 1000))}


@dataclasses.dataclass(frozen=True)
class Seen:
    """A request, with the access key that it claimed. `time` is when its response was decided."""

    access: str | None
    method: str
    name: str
    status: int
    time: float


class PolicyBucket(HttpService):
    """The bucket `lake`. `endpoint` has a permanent key for all of it, and anyone may read the objects in `public`.
    Like some real stores, it resolves `..` in a name before it applies a policy."""

    def __init__(self) -> None:
        self.objects: dict[str, bytes] = {}
        self.keys: dict[str, Key] = {}
        self.public: set[str] = set()
        self.seen: list[Seen] = []
        super().__init__(self._record)
        root = self.add(Key(("",), token=None))
        self.endpoint = Endpoint(self.server_port, root.access, root.secret)

    def add(self, key: Key) -> Key:
        self.keys[key.access] = key
        return key

    def revoke(self, key: Key) -> None:
        self.keys.pop(key.access, None)

    def of_clients(self, since: int = 0) -> list[Seen]:
        """The requests from the `since`th on that were not signed with the permanent key."""
        return [each for each in self.seen[since:] if each.access != self.endpoint.access_key]

    def read(self, key: Key | None, name: str) -> Response:
        """The response to a GET that is correctly signed with `key`, or unsigned."""
        name = posixpath.normpath(name)
        if key and (refused := self._refusal(key)):
            return refused
        if not (name in self.public or (key and key.covers(name))):
            return refusal(403, "AccessDenied")
        if name not in self.objects:
            return refusal(404, "NoSuchKey") if key and key.may_list else refusal(403, "AccessDenied")
        return 200, {"etag": _etag(self.objects[name]), "last-modified": "Thu, 01 Jan 2026 00:00:00 GMT"}, self.objects[name]

    def _refusal(self, key: Key) -> Response | None:
        if self.keys.get(key.access) is not key:
            return refusal(403, "InvalidAccessKeyId")
        return refusal(400, "ExpiredToken", "The provided token has expired.") if key.expires <= time.time() else None

    def _record(self, request: Request) -> Response:
        claim = AUTHORIZATION.match(request.headers.get("authorization", ""))
        name = request.path.removeprefix(f"/{BUCKET}").removeprefix("/")
        status, headers, body = self._authenticate(request, claim[1], name) if claim else self._serve(request, None, name)
        self.seen.append(Seen(claim and claim[1], request.method, name, status, time.time()))
        return status, {"content-type": "application/xml", **headers}, body

    def _authenticate(self, request: Request, access: str, name: str) -> Response:
        key = self.keys.get(access)
        if not key or request.headers.get("x-amz-security-token") != key.token:
            return refusal(403, "InvalidAccessKeyId")
        if not is_signed(request.method, urllib.parse.quote(request.path), request.query.items(), request.headers, key.secret):
            return refusal(403, "SignatureDoesNotMatch")
        return self._refusal(key) or self._serve(request, key, name)

    def _serve(self, request: Request, key: Key | None, name: str) -> Response:
        if request.path.split("/")[1] != BUCKET:
            return refusal(404, "NoSuchBucket")
        if name and request.method in ("GET", "HEAD"):
            return _conditional(request, self.read(key, name))
        if not key or not key.covers(name or request.query.get("prefix", "")):
            return refusal(403, "AccessDenied")
        if request.method != "PUT":
            return self._list(request.query.get("prefix", "")) if key.may_list else refusal(403, "AccessDenied")
        if name:
            self.objects[name] = request.body
        return 200, {"etag": _etag(request.body)}, b""

    def _list(self, prefix: str) -> Response:
        names = sorted(name for name in list(self.objects) if name.startswith(prefix))
        items = "".join(f"<Contents><Key>{escape(name)}</Key><Size>{len(self.objects[name])}</Size></Contents>" for name in names)
        return 200, {}, f"<ListBucketResult><IsTruncated>false</IsTruncated>{items}</ListBucketResult>".encode()


def is_signed(method: str, path: str, query: Iterable[tuple[str, str]], headers: Mapping[str, str], secret: str) -> bool:
    """Whether a request has the SigV4 signature of `secret`. `path` is canonical, and `query` is decoded."""
    claim = AUTHORIZATION.match(headers.get("authorization", ""))
    if not claim:
        return False
    _, scope, names, signature = claim.groups()
    pairs = sorted((urllib.parse.quote(name, safe=""), urllib.parse.quote(value, safe="")) for name, value in query)
    lines = "".join(f"{name}:{' '.join(headers.get(name, '').split())}\n" for name in names.split(";"))
    canonical = [method, path, "&".join(map("=".join, pairs)), lines, names, headers.get("x-amz-content-sha256", "")]
    digest = hashlib.sha256("\n".join(canonical).encode()).hexdigest()
    return signature == sign_text(secret, scope, f"AWS4-HMAC-SHA256\n{headers['x-amz-date']}\n{scope}\n{digest}")


def _conditional(request: Request, response: Response) -> Response:
    status, headers, body = response
    if status != 200:
        return response
    if request.headers.get("if-none-match") == headers["etag"]:
        return 304, headers, b""
    if not (asked := re.fullmatch(r"bytes=(\d*)-(\d*)", request.headers.get("range", ""))):
        return response
    start = int(asked[1]) if asked[1] else max(0, len(body) - int(asked[2]))
    end = min(len(body), int(asked[2]) + 1) if asked[1] and asked[2] else len(body)
    return 206, {**headers, "content-range": f"bytes {start}-{end - 1}/{len(body)}"}, body[start:end]


def _etag(body: bytes) -> str:
    return f'"{hashlib.md5(body).hexdigest()}"'
