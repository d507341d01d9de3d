"""An S3 mock whose buckets have regions. It checks a signature's region, but not the signature."""

import hashlib
import re
from collections.abc import Callable

from .company_network import Response
from .http_service import Request

OBJECT = b"the object"


def error(status: int, code: str, headers: dict | None = None, **elements: str) -> Response:
    xml = "".join(f"<{name}>{text}</{name}>" for name, text in {"Code": code, **elements}.items())
    return status, {"content-type": "application/xml", **(headers or {})}, f"<Error>{xml}</Error>".encode()


def malformed(_request: Request, region: str) -> Response:
    return error(400, "AuthorizationHeaderMalformed", Region=region)


def permanent_redirect(_request: Request, region: str) -> Response:
    return error(301, "PermanentRedirect", {"x-amz-bucket-region": region})


class RegionalS3:
    """`refuse` makes the response to a misdirected request. Every key that was not written holds `OBJECT`."""

    def __init__(self, regions: dict[str, str], refuse: Callable[[Request, str], Response] = permanent_redirect) -> None:
        self.regions, self.refuse = regions, refuse
        self.objects: dict[str, bytes] = {}
        # Method, host and signed region of each request for an object.
        self.served: list[tuple[str, str, str | None]] = []
        self.refused: list[Request] = []

    def __call__(self, request: Request) -> Response:
        host, path = request.headers["host"], request.path
        if host.split(".")[0] in self.regions:
            path = f"/{host.split('.')[0]}{path}"
        bucket, _, key = path[1:].partition("/")
        scope = re.search(r"Credential=[^/]*/\d+/([^/]*)/", request.headers.get("authorization", ""))
        signed = scope[1] if scope else None
        region = self.regions.get(bucket)
        is_elsewhere = host.endswith(".amazonaws.com") and f".{region}." not in host
        if region and "location" not in request.query and (is_elsewhere or signed not in (None, region)):
            self.refused.append(request)
            return self.refuse(request, region)
        if key:
            self.served.append((request.method, host, signed))
        if "location" in request.query:
            return 200, {}, f"<LocationConstraint>{region}</LocationConstraint>".encode()
        if not key:
            return 200, {}, b"<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>"
        if request.method == "POST":
            return 200, {}, f"<Result><Location>https://{host}{request.path}</Location></Result>".encode()
        if request.method == "PUT":
            self.objects[path] = request.body
        body = self.objects.get(path, OBJECT)
        headers = {"etag": f'"{hashlib.md5(body).hexdigest()}"', "last-modified": "Thu, 01 Jan 2026 00:00:00 GMT"}
        return 200, headers, b"" if request.method == "PUT" else body
