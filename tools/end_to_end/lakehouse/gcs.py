"""A stand-in for the XML API of Google Cloud Storage, written for these tests from its documentation.

It is strict where the service differs from S3: writes are conditional on generations only, multipart
uploads take no conditions, deleting a missing object is 404, and gzip is decompressed unless accepted.
"""

import base64
import dataclasses
import email.utils
import gzip
import hashlib
import itertools
import json
import re
import threading
import time
import uuid
from xml.etree import ElementTree
from xml.sax.saxutils import escape

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding, rsa

from .http_service import HttpService

SERVICE_ACCOUNT = "nilas@example.iam.gserviceaccount.com"
WORKLOAD_TOKEN = "token-of-the-metadata-server"
STORED_HEADERS = re.compile("cache-control|content-(disposition|encoding|language|type)|x-goog-meta-.*")
# The service may return fewer entries than asked for; this one does so early.
PAGE_ENTRIES_MAX = 5


def private_key_pem(key):
    encoding, form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
    return key.private_bytes(encoding, form, serialization.NoEncryption()).decode()


def write_service_account(path):
    """Writes a key file with a new key, and returns its public half."""
    key = rsa.generate_private_key(65537, 2048)
    fields = {"private_key": private_key_pem(key), "private_key_id": "1", "client_email": SERVICE_ACCOUNT}
    path.write_text(json.dumps({"type": "service_account", **fields}))
    return key.public_key()


@dataclasses.dataclass
class _Object:
    body: bytes
    headers: dict
    etag: str
    generation: int
    modified: float


class _Refusal(Exception):
    """Its arguments are a status and an error code."""


class Gcs:
    def __init__(self, folder):
        key_file = folder / "service-account.json"
        self._public_key = write_service_account(key_file)
        self._buckets, self._uploads, self._public = {}, {}, set()
        self._generations = itertools.count(1_700_000_000_000_000)
        self._lock = threading.Lock()
        self._service = HttpService(self._respond)
        self.url = self._service.url
        self.address_keys = {"kind": "gcs", "endpoint": self.url}
        self.keys = {**self.address_keys, "service_account_file": str(key_file)}

    def create_bucket(self, bucket, public=False):
        self._buckets[bucket] = {}
        if public:
            self._public.add(bucket)

    def put(self, bucket, key, body, headers=None, etag=None):
        stored = {name: value for name, value in (headers or {}).items() if STORED_HEADERS.fullmatch(name)}
        new = _Object(body, stored, etag or _etag(body), next(self._generations), time.time())
        self._buckets[bucket][key] = new
        return {"etag": new.etag, "x-goog-generation": new.generation}

    def get(self, bucket, key):
        return self._buckets[bucket][key].body

    def stop(self):
        self._service.stop()

    def _respond(self, request):
        try:
            with self._lock:
                return self._route(request)
        except _Refusal as refusal:
            status, code = refusal.args
            return status, {}, _document("Error", _elements(Code=code))

    def _route(self, request):
        bucket, _, key = request.path[1:].partition("/")
        is_read = request.method in ("GET", "HEAD")
        if "authorization" in request.headers:
            self._authenticate(request.headers["authorization"].removeprefix("Bearer "))
        elif not (is_read and bucket in self._public):
            raise _Refusal(403, "AccessDenied")
        if bucket not in self._buckets:
            raise _Refusal(404, "NoSuchBucket")
        if request.method in ("PUT", "POST") and "content-length" not in request.headers:
            raise _Refusal(411, "MissingContentLength")
        if not is_read and any(name.startswith("if-") for name in request.headers):
            raise _Refusal(400, "NotImplemented")
        if not key:
            return _list(bucket, self._buckets[bucket], request.query)
        if request.query.keys() & {"uploads", "uploadId"}:
            return self._multipart(request, bucket, key)
        current = self._buckets[bucket].get(key)
        if request.method == "PUT":
            generation = str(current.generation if current else 0)
            if request.headers.get("x-goog-if-generation-match", generation) != generation:
                raise _Refusal(412, "PreconditionFailed")
            return 200, self.put(bucket, key, request.body, request.headers), b""
        if not current:
            raise _Refusal(404, "NoSuchKey")
        if is_read:
            return _read(current, request.headers)
        del self._buckets[bucket][key]
        return 204, {}, b""

    def _authenticate(self, token):
        if token == WORKLOAD_TOKEN:
            return
        try:
            _, claims, signature = (base64.urlsafe_b64decode(part + "==") for part in token.split("."))
            self._public_key.verify(signature, token.rpartition(".")[0].encode(), padding.PKCS1v15(), hashes.SHA256())
        except (ValueError, InvalidSignature):
            raise _Refusal(401, "AuthenticationRequired") from None
        if json.loads(claims)["iss"] != SERVICE_ACCOUNT:
            raise _Refusal(403, "AccessDenied")

    def _multipart(self, request, bucket, key):
        if "x-goog-if-generation-match" in request.headers:
            raise _Refusal(400, "NotImplemented")
        if "uploads" in request.query:
            upload_id = uuid.uuid4().hex
            self._uploads[bucket, key, upload_id] = (request.headers, {})
            return 200, {}, _document("InitiateMultipartUploadResult", _elements(UploadId=upload_id))
        name = (bucket, key, request.query["uploadId"])
        if name not in self._uploads:
            raise _Refusal(404, "NoSuchUpload")
        headers, parts = self._uploads[name]
        if request.method == "PUT":
            parts[request.query["partNumber"]] = request.body
            return 200, {"etag": _etag(request.body)}, b""
        if request.method == "DELETE":
            del self._uploads[name]
            return 204, {}, b""
        named = [(part.findtext("PartNumber"), part.findtext("ETag")) for part in ElementTree.fromstring(request.body)]
        if any(number not in parts or _etag(parts[number]) != etag for number, etag in named):
            raise _Refusal(400, "InvalidPart")
        del self._uploads[name]
        etag = f'"{uuid.uuid4().hex}-{len(named)}"'
        written = self.put(bucket, key, b"".join(parts[number] for number, _ in named), headers, etag)
        return 200, written, _document("CompleteMultipartUploadResult", _elements(ETag=etag))


def _read(stored, asked):
    body, modified = stored.body, email.utils.formatdate(stored.modified, usegmt=True)
    headers = {**stored.headers, "etag": stored.etag, "last-modified": modified, "x-goog-generation": stored.generation}
    if asked.get("if-none-match") == stored.etag:
        return 304, {}, b""
    if headers.get("content-encoding") == "gzip" and "gzip" not in asked.get("accept-encoding", ""):
        del headers["content-encoding"]
        return 200, {**headers, "etag": f"W/{stored.etag}"}, gzip.decompress(body)
    if "range" not in asked:
        return 200, headers, body
    first, last = asked["range"].removeprefix("bytes=").split("-")
    start = int(first) if first else max(len(body) - int(last), 0)
    end = min(int(last) + 1, len(body)) if first and last else len(body)
    if start >= end:
        raise _Refusal(416, "InvalidRange")
    return 206, {**headers, "content-range": f"bytes {start}-{end - 1}/{len(body)}"}, body[start:end]


def _list(bucket, objects, query):
    prefix, delimiter = query.get("prefix", ""), query.get("delimiter")
    entries = {}
    for key, stored in objects.items():
        if key.startswith(prefix) and key > query.get("start-after", ""):
            at = key.find(delimiter, len(prefix)) if delimiter else -1
            entries.update({key: stored} if at < 0 else {key[: at + len(delimiter)]: None})
    resumed = base64.b64decode(query.get("continuation-token", "")).decode()
    names = sorted(name for name in entries if name > resumed)
    page = names[: min(int(query.get("max-keys", 1000)), PAGE_ENTRIES_MAX)]
    xml = _elements(Name=bucket, Prefix=prefix, KeyCount=len(page), IsTruncated=str(page != names).lower())
    if page != names:
        xml += _elements(NextContinuationToken=base64.b64encode(page[-1].encode()).decode())
    for name in filter(entries.get, page):
        stored = entries[name]
        modified = time.strftime("%Y-%m-%dT%H:%M:%S.000Z", time.gmtime(stored.modified))
        xml += f"<Contents>{_elements(Key=name, LastModified=modified, ETag=stored.etag, Size=len(stored.body))}</Contents>"
    xml += "".join(f"<CommonPrefixes>{_elements(Prefix=name)}</CommonPrefixes>" for name in page if not entries[name])
    return 200, {}, _document("ListBucketResult", xml)


def _etag(body):
    return f'"{hashlib.md5(body).hexdigest()}"'


def _elements(**values):
    return "".join(f"<{name}>{escape(str(value))}</{name}>" for name, value in values.items())


def _document(root, content):
    return f"<?xml version='1.0' encoding='UTF-8'?><{root}>{content}</{root}>".encode()
