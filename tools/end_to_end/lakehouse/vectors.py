"""An unchanged boto3 client for the S3 Vectors API of `nilas-query`, and one index as its users see it."""

import secrets
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import boto3
import botocore.config

from .query import QueryProcess

# A vector and its metadata.
Content = tuple[Sequence[float], Mapping[str, Any]]


def vectors_client(process: QueryProcess, key: tuple[str, str] | None = None) -> Any:
    """Makes no retries, so that a test sees every error."""
    access_key, secret_key = key or (process.access_key, process.secret_key)
    return boto3.client(
        "s3vectors",
        endpoint_url=process.url,
        region_name="us-east-1",
        aws_access_key_id=access_key,
        aws_secret_access_key=secret_key,
        config=botocore.config.Config(retries={"total_max_attempts": 1}, read_timeout=240, max_pool_connections=16),
    )


class VectorIndex:
    """The requests of one client for one index. `table` is its name in SQL."""

    def __init__(self, client: Any, bucket: str, name: str) -> None:
        self.client, self.bucket, self.name = client, bucket, name
        self.address = {"vectorBucketName": bucket, "indexName": name}
        self.table = ".".join(part.replace("-", "__").replace(".", "_d_") for part in (bucket, name))

    @classmethod
    def create(cls, client: Any, dimension: int, metric: str = "euclidean", **options: Any) -> "VectorIndex":
        """A new index in a new bucket."""
        index = cls(client, f"b-{secrets.token_hex(5)}", "docs.v-1")
        client.create_vector_bucket(vectorBucketName=index.bucket)
        client.create_index(**index.address, dataType="float32", dimension=dimension, distanceMetric=metric, **options)
        return index

    def through(self, client: Any) -> "VectorIndex":
        return VectorIndex(client, self.bucket, self.name)

    def put(self, contents: Mapping[str, Content]) -> None:
        vectors = [{"key": key, "data": {"float32": list(data)}, "metadata": metadata} for key, (data, metadata) in contents.items()]
        self.client.put_vectors(**self.address, vectors=vectors)

    def delete(self, keys: Iterable[str]) -> None:
        self.client.delete_vectors(**self.address, keys=list(keys))

    def get(self, keys: Iterable[str]) -> dict[str, Content]:
        return _contents(self.client.get_vectors(**self.address, keys=list(keys), returnData=True, returnMetadata=True)["vectors"])

    def all(self, **options: Any) -> dict[str, Content]:
        pages = self.client.get_paginator("list_vectors").paginate(**self.address, returnData=True, returnMetadata=True, **options)
        return _contents([vector for page in pages for vector in page["vectors"]])

    def query(self, vector: Sequence[float], k: int, **options: Any) -> list[dict[str, Any]]:
        response = self.client.query_vectors(**self.address, queryVector={"float32": list(vector)}, topK=k, **options)
        return list(response["vectors"])


def _contents(vectors: Sequence[Mapping[str, Any]]) -> dict[str, Content]:
    contents = {vector["key"]: (vector["data"]["float32"], vector["metadata"]) for vector in vectors}
    assert len(contents) == len(vectors), "a key appears twice"
    return contents
