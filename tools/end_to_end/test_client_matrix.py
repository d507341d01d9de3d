"""Every documented client, with its documented settings, through a node over HTTP and HTTPS.

Writes are checked at the origin. Reads are made twice: the first must reach the origin, the second
must not. Objects are Parquet files, so that query engines can take part; they are compared by rows.
"""

import base64
import hashlib
import io
import json
import random
import urllib.error
import urllib.request
import uuid

import pyarrow
import pyarrow.parquet
import pytest

from conftest import HAS_NODE
from lakehouse import pki
from lakehouse.client import Client, target
from lakehouse.matrix.driver import ClientError, Driver, nilas_connect
from lakehouse.matrix.install import RUST_CLIENTS
from lakehouse.recorder import REPOSITORY, reads_of_objects
from lakehouse.seaweed import OBJECT_BUCKET

# The first test of a client installs it, and aws-sdk-s3 takes minutes to compile on a busy machine.
pytestmark = [pytest.mark.skipif(not HAS_NODE, reason="a node's clients"), pytest.mark.timeout(1200)]

CLIENTS = [each for each in json.loads(nilas_connect("--json")) if not each["untested"]]
ENGINES = {"DuckDB", "Polars", "chDB"}
ODD_NAMES = ["a b", "a+b", "a%20b", "a%2Fb", "a=b&c", "a@b:c", "a#b", "it's (1),;$!~", "<a>", "größe-日本-🧊"]


def parquet(rows, seed):
    """About 1 KiB a row, which no compression shrinks by more than a quarter."""
    noise = random.Random(seed)
    text = [base64.b64encode(noise.randbytes(768)).decode() for _ in range(rows)]
    file = io.BytesIO()
    pyarrow.parquet.write_table(pyarrow.table({"id": range(rows), "text": text}), file, row_group_size=256)
    return file.getvalue()


# The large one is above the 8 MiB at which AWS's tools begin a multipart upload.
TINY, SMALL, OTHER, LARGE = parquet(1, 0), parquet(150, 1), parquet(100, 2), parquet(8500, 3)


def sha256(body):
    return base64.b64encode(hashlib.sha256(body).digest()).decode()


class Case:
    """One client, one node and a key of their own. The public methods are the matrix's columns."""

    def __init__(self, driver, node, origin, recorder, folder):
        self.driver, self.node, self.origin, self.recorder = driver, node, origin, recorder
        self.prefix = f"matrix/{uuid.uuid4().hex}/"
        self.key = f"{self.prefix}object.parquet"
        self.file = folder / "body.parquet"

    def upload(self):
        # The second upload replaces an object that is cached.
        for body in (SMALL, OTHER):
            self._write("put", body)
            self._read_cold_and_warm("get", self._content(body))

    def multipart(self):
        assert "-" in self._write("put_multipart", LARGE)["ETag"]
        self._read_cold_and_warm("get", self._content(LARGE))

    def ranged_read(self):
        self._seed(LARGE)
        # Both cross the first block boundary.
        start, end = (1900, 2100) if self.driver.name in ENGINES else (2_000_003, 2_200_001)
        before = sum(self._sent_bytes().values())
        self._read_cold_and_warm("get_range", self._content(LARGE)[start:end], start=start, end=end)
        assert 0 < sum(self._sent_bytes().values()) - before < len(LARGE), "it read a range, not the object"

    def list(self):
        keys = sorted(f"{self.prefix}{name}.parquet" for name in ODD_NAMES)
        for key in keys:
            self._seed(TINY, key)
        assert sorted(self.driver.call("list", prefix=self.prefix)) == keys
        # An engine takes URLs and globs, in which some of these characters have a meaning.
        if self.driver.name not in ENGINES:
            self.key = self.prefix + "".join(ODD_NAMES)
            self._write("put", TINY)
            self._read_cold_and_warm("get", TINY)
            assert sorted(self.driver.call("list", prefix=self.prefix)) == sorted([*keys, self.key])

    def copy(self):
        self._seed_and_cache(OTHER)
        self._seed(SMALL, f"{self.prefix}source")
        self.driver.call("copy", key=f"{self.prefix}source", to=self.key)
        self._assert_stored(SMALL)
        self._read_cold_and_warm("get", SMALL)

    def delete(self):
        self._seed_and_cache(SMALL)
        self.driver.call("delete", key=self.key)
        assert self._status_at_node() == 404
        assert not self.origin.list_objects_v2(Bucket=OBJECT_BUCKET, Prefix=self.key).get("Contents")

    def presign(self):
        self._seed(SMALL)
        url = self.driver.call("presign", key=self.key)
        assert url.startswith(self.node.endpoint.url)
        context = self.node.endpoint.tls_context()
        for _ in self._cold_and_warm():
            assert urllib.request.urlopen(url, context=context).read() == SMALL
        with pytest.raises(urllib.error.HTTPError, match="403"):
            urllib.request.urlopen(url.replace("object.parquet", "another"), context=context)

    def conditional_put(self):
        self._write("put_if_absent", SMALL)
        # Refused before the object is cached, and after.
        for _ in range(2):
            with pytest.raises(ClientError, match="PreconditionFailed"):
                self._write("put_if_absent", TINY)
            self._assert_stored(SMALL)
            assert self._status_at_node() == 200

    def checksum_upload(self):
        # boto3 checks it against the body while it reads the object from the origin.
        assert self._write("put_checksum", SMALL).get("ChecksumSHA256")

    def checksum_download(self):
        self._seed(SMALL, ChecksumAlgorithm="SHA256")
        assert self._read_cold_and_warm("get_checksum", SMALL) == [sha256(SMALL)] * 2

    def _content(self, body):
        if self.driver.name not in ENGINES:
            return body
        columns = pyarrow.parquet.read_table(io.BytesIO(body)).to_pydict()
        return sorted(zip(columns["id"], columns["text"]))

    def _seed(self, body, key=None, **options):
        self.origin.put_object(Bucket=OBJECT_BUCKET, Key=key or self.key, Body=body, **options)

    def _seed_and_cache(self, body):
        self._seed(body)
        for _ in self._cold_and_warm():
            assert self._status_at_node() == 200

    def _status_at_node(self):
        return Client(self.node.endpoint).get(target(self.key)).status

    def _sent_bytes(self):
        return self.node.stats()["clients"]["sent_bytes"]

    def _write(self, operation, body):
        self.file.write_bytes(body)
        self.driver.call(operation, key=self.key, file=self.file)
        return self._assert_stored(body)

    def _assert_stored(self, body):
        stored = self.origin.get_object(Bucket=OBJECT_BUCKET, Key=self.key, ChecksumMode="ENABLED")
        is_same = self._content(stored["Body"].read()) == self._content(body)
        assert is_same, "the origin holds other content"
        return stored

    def _read_cold_and_warm(self, operation, expected, **arguments):
        replies = []
        for state in self._cold_and_warm(operation == "get_range" and self.driver.name in ENGINES):
            self.file.unlink(missing_ok=True)
            replies.append(self.driver.call(operation, key=self.key, file=self.file, **arguments))
            is_same = self._content(self.file.read_bytes()) == expected
            assert is_same, f"the {state} read gave other content"
        return replies

    def _cold_and_warm(self, may_read_ahead=False):
        """Adjacent ranges start a read-ahead, which reaches the origin at a time of its own."""
        mark = self.recorder.mark()
        yield "cold"
        cold, missed_bytes = self._origin_reads(mark), self._sent_bytes()["origin"]
        assert cold
        yield "warm"
        if may_read_ahead:
            assert self._sent_bytes()["origin"] == missed_bytes
        else:
            assert self._origin_reads(mark) == cold

    def _origin_reads(self, mark):
        reads = reads_of_objects(self.recorder.since(mark))
        return [(each["method"], each["range"]) for each in reads if self.prefix in each["path"]]


OPERATIONS = [name.replace("_", " ") for name in vars(Case) if not name.startswith("_")]
CELLS = [
    (client["name"], scheme, operation)
    for client in CLIENTS
    for scheme in ("http", "https")
    for operation in OPERATIONS
    if operation not in client["lacks"]
]


@pytest.fixture(scope="module")
def nodes(start_behind, workspace):
    root, folder = pki.Certificate(is_ca=True), workspace / "matrix-pki"
    # A hedged request of a cold read could reach the recorder during the warm one.
    keys = {"origin.hedge": False, "cache.mutable_ttl": "1h", "cache.data_bytes": "256MiB"}
    tls = pki.Certificate(pki.Certificate(root, is_ca=True)).install(folder)
    bundle = pki.write(folder / "ca.pem", root.pem)
    return {"http": start_behind(keys=keys), "https": start_behind(keys=keys | tls, ca_bundle=bundle)}


@pytest.fixture(scope="module")
def direct(origin):
    return origin.boto3()


@pytest.fixture(scope="module")
def driver_of(nodes, tmp_path_factory):
    """Keeps the last client's process for its next operation."""
    running = {}

    def stop():
        while running:
            running.popitem()[1].close()

    def driver_of(name, scheme):
        if (name, scheme) not in running:
            stop()
            home = tmp_path_factory.mktemp("client")
            running[name, scheme] = Driver(name, nodes[scheme].endpoint, OBJECT_BUCKET, home)
        return running[name, scheme]

    yield driver_of
    stop()


# Every operation once, and every client that needs no installation of its own.
@pytest.mark.sample(
    "boto3-https-*",
    "obstore-http-*",
    "DuckDB-https-ranged read",
    "Polars-http-upload",
    "PyIceberg-https-upload",
    "AWS CLI-http-upload",
    "PyArrow-http-multipart",
    "MinIO Python SDK-http-upload",
    "rclone-https-list",
    "s5cmd-http-copy",
)
@pytest.mark.parametrize(("name", "scheme", "operation"), CELLS)
def test_client(name, scheme, operation, driver_of, nodes, direct, proxy, tmp_path):
    case = Case(driver_of(name, scheme), nodes[scheme], direct, proxy, tmp_path)
    getattr(case, operation.replace(" ", "_"))()


def test_the_clients_page_is_generated_from_the_table():
    page = (REPOSITORY / "docs" / "CLIENTS.md").read_text()
    assert page == nilas_connect("--reference"), "run: nilas connect --reference > docs/CLIENTS.md"
    assert f"| client | {' | '.join(OPERATIONS)} |" in page


def test_the_rust_drivers_contain_the_documented_code():
    source = "".join(path.read_text() for path in RUST_CLIENTS.glob("src/*.rs"))
    codes = [each["code"] for each in CLIENTS if each["language"] == "rust"]
    assert ["".join(code.split()) in "".join(source.split()) for code in codes] == [True, True]
