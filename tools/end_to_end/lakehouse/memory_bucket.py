"""An S3 endpoint whose objects are a dictionary, so that a test can save them, damage them and watch every request."""

import bisect
import collections
import email.utils
import hashlib
import threading
import urllib.parse
from collections.abc import Callable

from .backup_buckets import Response, refusal
from .endpoint import Endpoint
from .http_service import HttpService, Request

PAGE_KEYS = 1000


class MemoryBucket(HttpService):
    """`objects` are by `s3://` path, in any bucket. `intercept` may wait, or return a response of its own. `traffic` counts the
    bytes of bodies: `written`, `read` and `listed`. It checks no signature, and has no multipart uploads."""

    def __init__(self) -> None:
        self.objects: dict[str, bytes] = {}
        self.intercept: Callable[[Request], Response | None] = lambda _: None
        self.traffic: collections.Counter[str] = collections.Counter()
        self._lock = threading.Lock()
        # By the path of a listing's first page.
        self._listings: dict[str, list[str]] = {}
        super().__init__(self._respond)
        self.endpoint = Endpoint(self.server_port, "access", "secret")

    def under(self, folder: str) -> dict[str, bytes]:
        """By the name within the folder."""
        with self._lock:
            return {path.removeprefix(f"{folder}/"): body for path, body in self.objects.items() if path.startswith(f"{folder}/")}

    def _respond(self, request: Request) -> Response:
        if response := self.intercept(request):
            return response
        is_listing = "list-type" in request.query
        with self._lock:
            status, headers, body = self._list(request) if is_listing else self._serve(request, f"s3:/{request.path}")
            self.traffic["written"] += len(request.body)
            self.traffic["listed" if is_listing else "read"] += len(body) * (request.method == "GET")
        return status, headers, body

    def _serve(self, request: Request, path: str) -> Response:
        body = self.objects.get(path)
        current = None if body is None else _etag(body)
        if request.method == "PUT":
            if request.headers.get("if-match", current) != current or (current and "if-none-match" in request.headers):
                return refusal(412, "PreconditionFailed")
            self.objects[path] = request.body
            return 200, {"etag": _etag(request.body)}, b""
        if request.method == "DELETE":
            self.objects.pop(path, None)
            return 204, {}, b""
        if body is None:
            return 404, {"content-type": "application/xml"}, refusal(404, "NoSuchKey")[2]
        headers = {"etag": current, "last-modified": email.utils.formatdate(usegmt=True)}
        if "range" not in request.headers:
            return 200, headers, body
        first, last = map(int, request.headers["range"].removeprefix("bytes=").split("-"))
        return 206, headers | {"content-range": f"bytes {first}-{last}/{len(body)}"}, body[first : last + 1]

    def _list(self, request: Request) -> Response:
        bucket = f"s3://{request.path.strip('/')}/"
        prefix, after = bucket + request.query.get("prefix", ""), request.query.get("continuation-token", "")
        if after:
            paths = self._listings[prefix]
        else:
            paths = sorted(path for path in self.objects if path.startswith(prefix))
            if "delimiter" in request.query:
                paths = sorted({prefix + "".join(path[len(prefix) :].partition("/")[:2]) for path in paths})
            self._listings[prefix] = paths
        start = bisect.bisect_right(paths, urllib.parse.unquote(after))
        page, xml = paths[start : start + PAGE_KEYS], ["<ListBucketResult><EncodingType>url</EncodingType>"]
        for path in page:
            key = urllib.parse.quote(path.removeprefix(bucket))
            if (body := self.objects.get(path)) is not None:
                details = f"<LastModified>2026-01-01T00:00:00.000Z</LastModified><ETag>{_etag(body)}</ETag><Size>{len(body)}</Size>"
                xml.append(f"<Contents><Key>{key}</Key>{details}<StorageClass>STANDARD</StorageClass></Contents>")
        folders = (urllib.parse.quote(path.removeprefix(bucket)) for path in page if path.endswith("/"))
        xml += (f"<CommonPrefixes><Prefix>{folder}</Prefix></CommonPrefixes>" for folder in folders)
        if is_truncated := start + PAGE_KEYS < len(paths):
            xml.append(f"<NextContinuationToken>{urllib.parse.quote(page[-1])}</NextContinuationToken>")
        return 200, {}, "".join([*xml, f"<IsTruncated>{str(is_truncated).lower()}</IsTruncated></ListBucketResult>"]).encode()


def _etag(body: bytes) -> str:
    return f'"{hashlib.md5(body).hexdigest()}"'
