"""Requests of the S3 Vectors API as LangChain, LlamaIndex and pandas users send them."""

import pytest
from botocore.exceptions import ClientError

from lakehouse.vectors import VectorIndex, vectors_client

pytestmark = pytest.mark.usefixtures("needs_node")


@pytest.fixture(scope="module")
def client(query):
    """Of a process of this module's own, because it goes on maintaining the tables that it has written."""
    with query.start() as process:
        yield vectors_client(process)


@pytest.fixture
def index(client):
    index = VectorIndex.create(client, 1)
    index.put({"a": ([1], {}), "b": ([2], {})})
    return index


def test_keys_may_be_repeated_in_a_get_or_delete(index):
    assert list(index.get(["b", "a", "b"])) == ["b", "a"]
    index.delete(["a", "a"])
    assert list(index.all()) == ["b"]


def test_an_index_arn_may_stand_beside_its_own_bucket(client, index):
    arn = client.get_index(**index.address)["index"]["indexArn"]
    for bucket in [index.bucket, arn.split("/index/")[0]]:
        assert len(client.list_vectors(vectorBucketName=bucket, indexArn=arn)["vectors"]) == 2
    with pytest.raises(ClientError, match="another index"):
        client.list_vectors(vectorBucketName="other", indexArn=arn)


def test_an_empty_filter_matches_everything(index):
    for empty in [{}, {"$and": []}]:
        assert len(index.query([0], 5, filter=empty)) == 2
    with pytest.raises(ClientError, match="at least one"):
        index.query([0], 5, filter={"$or": []})


@pytest.mark.parametrize("word", ["NaN", "-Infinity"])
def test_metadata_that_is_not_finite_is_named(index, word):
    with pytest.raises(ClientError, match=f'"key": "c".*"price": {word}`; send null'):
        index.put({"c": ([3], {"price": float(word)})})
