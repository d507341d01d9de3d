"""Random writes and reads of a few keys through a cluster, recorded as a history per key. Values are ETags."""

import collections
import contextlib
import hashlib
import random
import re
import threading
import time
import urllib.parse
from collections.abc import Iterator

from .client import Answer, Client, target
from .cluster import Cluster
from .linearizability import INDETERMINATE, Operation
from .seaweed import OBJECT_BUCKET

WEIGHTS = {"put": 28, "multipart": 6, "relayed_put": 3, "delete": 10, "get": 35, "head": 10, "list": 8}
# In the log, in one stripe, and in several.
LENGTHS = [100, 5_000, 70_000, 600_000]


class NoResult(Exception):
    """The node was away, or answered with a server error."""


def etag_of(body: bytes) -> str:
    return hashlib.md5(body).hexdigest()


class MixedLoad:
    """`step` may run in many threads. `acknowledged` and `failed` count the operations by kind."""

    def __init__(self, cluster: Cluster, prefix: str, keys: int, pause_seconds: float) -> None:
        self.histories: dict[str, list[Operation]] = {f"{prefix}/{number}.mutable": [] for number in range(keys)}
        self.acknowledged: collections.Counter[str] = collections.Counter()
        self.failed: collections.Counter[str] = collections.Counter()
        self._cluster, self._pause_seconds, self._lock = cluster, pause_seconds, threading.Lock()
        # The ETag of every body that was ever sent, by the body's MD5.
        self._etags: dict[str, str] = {}

    def step(self, name: str, _round: int = 0) -> None:
        """One operation through this node, unless it has been killed. A stopped node keeps the caller waiting."""
        time.sleep(random.uniform(0, 2 * self._pause_seconds))
        if not self._cluster[name].is_killed:
            (kind,) = random.choices(list(WEIGHTS), list(WEIGHTS.values()))
            self.run(kind, name, random.choice(list(self.histories)))

    def run(self, kind: str, name: str, key: str) -> bool:
        """Whether the operation had a definite result."""
        with contextlib.closing(Client(self._cluster[name].endpoint)) as client:
            try:
                getattr(self, f"_{kind}")(client, key, f"{kind} through {name}")
                counter = self.acknowledged
            except NoResult:
                counter = self.failed
        with self._lock:
            counter[kind] += 1
        return counter is self.acknowledged

    def observe(self, key: str, body: bytes | None, start: float, note: str) -> None:
        """Records a read that has just returned `body`."""
        value = None if body is None else self._etags.get(etag_of(body), f"{len(body)} bytes that nobody wrote")
        self.histories[key].append(Operation(False, value, start, time.monotonic(), note))

    def _put(self, client: Client, key: str, note: str, headers: dict | None = None) -> None:
        body = random.randbytes(random.choice(LENGTHS))
        etag = self._etags[etag_of(body)] = etag_of(body)
        with self._writing(key, etag, note):
            assert _ask(client, "PUT", target(key), headers, body).headers["etag"] == f'"{etag}"'

    def _relayed_put(self, client: Client, key: str, note: str) -> None:
        self._put(client, key, note, {"x-amz-tagging": "path=relayed"})

    def _multipart(self, client: Client, key: str, note: str) -> None:
        body = random.randbytes(random.choice(LENGTHS))
        etag = self._etags[etag_of(body)] = f"{etag_of(hashlib.md5(body).digest())}-1"
        upload_id = _element("UploadId", _ask(client, "POST", f"{target(key)}?uploads", body=b""))
        upload = f"{target(key)}?uploadId={urllib.parse.quote(upload_id or '', safe='')}"
        part = _ask(client, "PUT", f"{upload}&partNumber=1", body=body).headers["etag"]
        parts = f"<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{part}</ETag></Part></CompleteMultipartUpload>"
        with self._writing(key, etag, note):
            response = _ask(client, "POST", upload, body=parts.encode())
            assert etag.encode() in response.body, response

    def _delete(self, client: Client, key: str, note: str) -> None:
        with self._writing(key, None, note):
            _ask(client, "DELETE", target(key))

    def _get(self, client: Client, key: str, note: str) -> None:
        start = time.monotonic()
        response = _ask(client, "GET", target(key))
        if response.status == 200:
            assert self._etags.get(etag_of(response.body)) == response.headers["etag"].strip('"'), (key, note, response.headers)
        self.observe(key, response.body if response.status == 200 else None, start, note)

    def _head(self, client: Client, key: str, note: str) -> None:
        start = time.monotonic()
        response = _ask(client, "HEAD", target(key))
        value = response.headers["etag"].strip('"') if response.status == 200 else None
        self.histories[key].append(Operation(False, value, start, time.monotonic(), note))

    def _list(self, client: Client, key: str, note: str) -> None:
        start = time.monotonic()
        response = _ask(client, "GET", f"/{OBJECT_BUCKET}?list-type=2&prefix={urllib.parse.quote(key, safe='')}")
        value = _element("ETag", response)
        value = value and re.sub(r'"|&quot;|&#34;', "", value)
        self.histories[key].append(Operation(False, value, start, time.monotonic(), note))

    @contextlib.contextmanager
    def _writing(self, key: str, value: str | None, note: str) -> Iterator[None]:
        start, end = time.monotonic(), INDETERMINATE
        try:
            yield
            end = time.monotonic()
        finally:
            self.histories[key].append(Operation(True, value, start, end, note))


def _ask(client: Client, method: str, path: str, headers: dict | None = None, body: bytes | None = None) -> Answer:
    response = client.ask(method, path, headers, body)
    if response.is_cut or response.status >= 500:
        raise NoResult
    may_be_absent = method in ("GET", "HEAD") and "?" not in path
    assert response.status in (200, 404 if may_be_absent else 204), (method, path, response)
    return response


def _element(name: str, response: Answer) -> str | None:
    found = re.search(f"<{name}>(.*?)</{name}>", response.body.decode())
    return found[1] if found else None
