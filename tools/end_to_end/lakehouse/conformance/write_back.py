"""The suite through a write-back cluster.

A policy names one bucket, and each test makes new ones. So policies are enabled beforehand for the first buckets of a few
fixed prefixes, and `outcome_plugin` gives each test a prefix whose buckets do not exist.
"""

import dataclasses
import pathlib
from typing import Any

from ..endpoint import Endpoint
from ..write_back import BalancedWriteBackCluster
from .user import USERS, node_credentials

# A test that cannot delete its buckets uses up a prefix.
PREFIXES = [f"suite-write-back-{letter}-" for letter in "abcdefghijklmnopqrst"]
BUCKETS = [f"{prefix}{number}" for prefix in PREFIXES for number in (1, 2)]
# See "Differences from S3" in WRITE_BACK.md.
DOCUMENTED_DIFFERENCES = {
    # The origin checks a bucket policy only at the upload.
    "test_s3.py::test_bucket_policy_put_obj_kms_noenc",
    "test_s3.py::test_bucket_policy_put_obj_s3_noenc",
    "test_s3.py::test_encryption_sse_c_enforced_with_bucket_policy",
    # Responses for a dirty object lack the bucket's default encryption.
    *(f"test_s3.py::test_sse_{kind}_default_upload_{size}" for kind in ("s3", "kms") for size in ("1b", "1kb", "1mb", "8mb")),
    "test_s3.py::test_sse_s3_default_multipart_upload",
}
# Keeps an object dirty for the requests that follow its PUT.
UPLOAD_DELAY = {"fault": "delay", "ms": 50, "method": "PUT", "prefix": "/suite-write-back-"}


def start_cluster(origin: Endpoint, folder: pathlib.Path, keys: dict, nodes: int, **options: Any) -> BalancedWriteBackCluster:
    """Only the nodes' own origin identity is written back, so the nodes take that of the suite's main user."""
    main, *others = node_credentials()
    own = dataclasses.replace(origin, access_key=USERS[0].access_key, secret_key=USERS[0].secret_key)
    clients = [{field: main[field] for field in ("access_key", "secret_key")}, *others]
    cluster = BalancedWriteBackCluster(own, folder, keys, nodes=nodes, clients=clients, **options)
    try:
        s3 = cluster.endpoint.boto3()
        for bucket in BUCKETS:
            s3.create_bucket(Bucket=bucket)
        cluster.enable(*BUCKETS)
        for bucket in BUCKETS:
            s3.delete_bucket(Bucket=bucket)
        cluster.proxy.play(UPLOAD_DELAY)
    except BaseException:
        cluster.stop()
        raise
    return cluster
