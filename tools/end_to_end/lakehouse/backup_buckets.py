"""The kinds of bucket in which people keep backups: versioned, locked, encrypted, on a disk, and in other clouds.

with running("locked", folder, origin) as bucket:
    Node(None, folder, bucket.keys | {"block.location": f"s3://{bucket.name}/devices"} | ...)
"""

import contextlib
import dataclasses
import pathlib
import re
import secrets
import threading
import time
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterator
from typing import Any

from . import origins, programs
from .endpoint import Endpoint
from .gcs import Gcs
from .http_service import HttpService, Request
from .node import s3_origin
from .process import Child, free_ports
from .wire import Question, Wire

KINDS = ["versioned", "locked", "kms", "local", "azure", "gcs", "minio", "minio_locked", "minio_kms"]
MINIO = ("minio", "minio-server=2025.01.20.14.49.07")
RETENTION = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 1}}}
MINIO_KEY_NAME = "backups"
SIGNATURE_HEADERS = ("host", "authorization", "x-amz-date", "x-amz-content-sha256", "content-length", "expect")

Response = tuple[int, dict, bytes]


@dataclasses.dataclass
class Bucket:
    """`keys` are the node's settings for the origin. `endpoint` is the origin itself, if it speaks S3."""

    name: str
    keys: dict
    endpoint: Endpoint | None = None


def refusal(status: int, code: str, message: str = "") -> Response:
    return status, {}, f"<Error><Code>{code}</Code><Message>{message}</Message></Error>".encode()


class AwsRules(HttpService):
    """Adds to an origin what AWS does in a locked bucket with SSE-KMS: a PUT needs a checksum, and each write gets an
    ETag that looks like a digest but is random. `intercept` may change a request, or return a response of its own."""

    def __init__(self, origin: Endpoint) -> None:
        self.intercept: Callable[[Request], Response | None] = lambda _: None
        self._origin, self._lock = origin, threading.Lock()
        # By path: the ETag at the origin, and the one that clients see.
        self._etags: dict[str, tuple[str, str]] = {}
        super().__init__(self._respond)
        self.endpoint = Endpoint(self.server_port, origin.access_key, origin.secret_key)

    def _respond(self, request: Request) -> Response:
        if response := self.intercept(request):
            return response
        has_checksum = any(re.fullmatch("content-md5|x-amz-checksum-(crc|sha).*", name) for name in request.headers)
        if request.method == "PUT" and not has_checksum:
            return refusal(400, "InvalidRequest", "Content-MD5 OR x-amz-checksum- HTTP header is required")
        with self._lock:
            return self._forward(request)

    def _forward(self, request: Request) -> Response:
        stored, shown = self._etags.get(request.path, ("", ""))
        headers = {name: value for name, value in request.headers.items() if name not in SIGNATURE_HEADERS}
        for name in ("if-match", "if-none-match"):
            if headers.get(name, "*") != "*":
                headers[name] = stored if headers[name] == shown else f'"{"0" * 32}"'
        query = urllib.parse.urlencode(request.query, quote_via=urllib.parse.quote)
        with contextlib.closing(Wire(self._origin)) as wire:
            told = wire.ask(Question(request.method, urllib.parse.quote(request.path), query, tuple(headers.items()), request.body))
        headers = {name: value for name, value in told.headers if name != "transfer-encoding"}
        if "etag" in headers and not request.query:
            if request.method == "PUT":
                self._etags[request.path] = (headers["etag"], f'"{secrets.token_hex(16)}"')
            headers["etag"] = self._etags[request.path][1]
        return told.status, headers, told.body


class RateLimitedGcs(Gcs):
    """Like the service, it accepts one write a second to an object."""

    def __init__(self, folder: pathlib.Path) -> None:
        self._written_at: dict[str, float] = {}
        super().__init__(folder)

    def _route(self, request: Request) -> Any:
        if request.method not in ("PUT", "DELETE") or request.query:
            return super()._route(request)
        if time.monotonic() < self._written_at.get(request.path, 0) + 1:
            return refusal(429, "SlowDown")
        response = super()._route(request)
        self._written_at[request.path] = time.monotonic()
        return response


@contextlib.contextmanager
def minio(folder: pathlib.Path) -> Iterator[Endpoint]:
    """One MinIO server with one drive and a built-in KMS key."""
    (port,) = free_ports(1)
    endpoint = Endpoint(port, "minio-access", "minio-secret-27d1")
    environment = {"MINIO_ROOT_USER": endpoint.access_key, "MINIO_ROOT_PASSWORD": endpoint.secret_key, "HOME": str(folder)}
    environment |= {"MINIO_BROWSER": "off", "MINIO_UPDATE": "off", "MINIO_KMS_SECRET_KEY": f"{MINIO_KEY_NAME}:{'A' * 43}="}

    def is_ready() -> bool:
        try:
            urllib.request.urlopen(f"{endpoint.url}/minio/health/cluster", timeout=5).close()
        except OSError:
            return False
        return True

    command = [programs.conda(*MINIO), "server", "--quiet", "--address", endpoint.host, folder / "data"]
    child = Child("MinIO", command, folder / "minio.log", environment | {"PATH": "/usr/bin:/bin"}, is_ready)
    try:
        yield endpoint
    finally:
        child.stop()


def create(endpoint: Endpoint, kind: str = "plain") -> str:
    """Creates an S3 bucket that is plain, versioned, locked, or encrypted with MinIO's key. Returns its name."""
    name, s3 = f"backups-{secrets.token_hex(6)}", endpoint.boto3()
    s3.create_bucket(Bucket=name, **({"ObjectLockEnabledForBucket": True} if kind == "locked" else {}))
    if kind == "locked":
        s3.put_object_lock_configuration(Bucket=name, ObjectLockConfiguration=RETENTION)
    elif kind == "versioned":
        s3.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})
    elif kind == "kms":
        rule = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "aws:kms", "KMSMasterKeyID": MINIO_KEY_NAME}}
        s3.put_bucket_encryption(Bucket=name, ServerSideEncryptionConfiguration={"Rules": [rule]})
    return name


@contextlib.contextmanager
def running(kind: str, folder: pathlib.Path, seaweed: Endpoint) -> Iterator[Bucket]:
    """A new bucket of one of the `KINDS`. The first three are in SeaweedFS, and `kms` is behind `AwsRules`."""
    folder.mkdir(parents=True)
    with contextlib.ExitStack() as stack:
        if kind in ("local", "azure", "gcs"):
            store = RateLimitedGcs(folder) if kind == "gcs" else stack.enter_context(origins.running(kind, folder))
            if kind == "gcs":
                stack.callback(store.stop)
            store.create_bucket("backups")
            yield Bucket("backups", {f"origin.{name}": value for name, value in store.keys.items()})
            return
        if kind.startswith("minio"):
            endpoint = stack.enter_context(minio(folder))
            name = create(endpoint, kind.removeprefix("minio_"))
        elif kind == "kms":
            endpoint, name = stack.enter_context(AwsRules(seaweed)).endpoint, create(seaweed)
        else:
            endpoint, name = seaweed, create(seaweed, kind)
        yield Bucket(name, s3_origin(endpoint), endpoint)
