"""The four kinds of origin behind one interface: `keys` for a node's configuration, and `create_bucket`,
`put` and `get`, which bypass the node."""

import contextlib

import botocore.exceptions

from .azurite import Azurite
from .gcs import Gcs
from .node import Node, s3_origin

KINDS = ["s3", "azure", "gcs", "local"]


class S3:
    def __init__(self, endpoint):
        self.keys = {name.removeprefix("origin."): value for name, value in s3_origin(endpoint).items()}
        self._client = endpoint.boto3()

    def create_bucket(self, bucket):
        self._client.create_bucket(Bucket=bucket)

    def put(self, bucket, key, body):
        self._client.put_object(Bucket=bucket, Key=key, Body=body)

    def get(self, bucket, key):
        return read(self._client, bucket, key)

    def stop(self):
        self._client.close()


class Directory:
    def __init__(self, folder):
        self.keys = {"kind": "local", "path": str(folder)}
        self._folder = folder

    def create_bucket(self, bucket):
        (self._folder / bucket).mkdir(parents=True)

    def put(self, bucket, key, body):
        path = self._folder / bucket / key
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(body)

    def get(self, bucket, key):
        return (self._folder / bucket / key).read_bytes()

    def stop(self):
        pass


@contextlib.contextmanager
def running(kind, folder, s3_endpoint=None):
    store = S3(s3_endpoint) if kind == "s3" else {"azure": Azurite, "gcs": Gcs, "local": Directory}[kind](folder)
    try:
        yield store
    finally:
        store.stop()


@contextlib.contextmanager
def node_before(origin_keys, folder, keys=None, **options):
    """A node with this `[origin]`; it must end well."""
    origin = {f"origin.{name}": value for name, value in origin_keys.items()}
    node = Node(None, folder, {**origin, **(keys or {})}, **options)
    try:
        yield node
    finally:
        status = node.stop()
    assert status == 0 and "panicked" not in node.text(), node.text()[-2000:]


def read(client, bucket, key, **options):
    return client.get_object(Bucket=bucket, Key=key, **options)["Body"].read()


def error_code(operation, *arguments, **options):
    """The S3 error code of a boto3 call; `None` if it succeeds."""
    try:
        operation(*arguments, **options)
    except botocore.exceptions.ClientError as error:
        return error.response["Error"]["Code"]
    return None


def object_reads(node):
    """GETs and HEADs of objects that the node has sent to its origins."""
    operations = node.stats()["origin"]["operations"]
    return sum(operations[name]["requests"] for name in ("get_object", "head_object"))
