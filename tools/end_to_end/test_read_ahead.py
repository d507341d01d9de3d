"""What is read ahead stays until its reader has reached it, also in a full cache."""

import pytest

from lakehouse.node import Node
from lakehouse.version import MIB


@pytest.mark.parametrize("shards", [1, 2])
def test_large_reads_through_a_full_cache_fetch_each_byte_once(tmp_path, shards):
    bucket, length, objects = tmp_path / "origin" / "lake", 128 * MIB, 4
    bucket.mkdir(parents=True)
    node = Node(None, tmp_path, {"origin.path": bucket.parent, "origin.hedge": False, "cache.data_bytes": "256MiB"}, shards)
    try:
        for name in map(str, range(objects)):
            with (bucket / name).open("wb") as file:
                file.truncate(length)
            body = node.endpoint.boto3(response_checksum_validation="when_required").get_object(Bucket="lake", Key=name)["Body"]
            assert sum(map(len, body.iter_chunks(MIB))) == length
        stats = node.stats()
        assert stats["cache"]["evictions"]["data"] > 0
        assert stats["origin"]["received_bytes"] <= 1.15 * objects * length
    finally:
        node.stop()
