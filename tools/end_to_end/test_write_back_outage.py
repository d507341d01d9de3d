"""Writes during an origin outage, up to the limit; then cache pressure, a restart of all nodes, and the upload of the backlog."""

import functools
import random
import statistics
import uuid

import pytest

from lakehouse.client import target
from lakehouse.cluster import concurrently, wait_until
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.selection import sizes
from lakehouse.version import KIB, MIB
from lakehouse.write_back import INLINE_BYTES_MAX, NAMES, WriteBackCluster, delayed_uploads, refused_uploads

pytestmark = pytest.mark.usefixtures("needs_node")

CACHE_BYTES = 24 * MIB
KEYS = {"cache.block_bytes": "1MiB", "cache.data_bytes": f"{CACHE_BYTES // MIB}MiB"}
PUTS_MAX = 400
# Several times as many as the nodes upload at once.
QUEUE_KEYS = 240
# How many of them one shard uploads at once.
AT_ONCE = 16


def write_until_refused(cluster, prefix, length, objects):
    """Adds the acknowledged objects to `objects`, and the refused one as absent."""
    for number, node in enumerate(cluster.running() * (PUTS_MAX // len(NAMES))):
        key, body = f"{prefix}{number:03}", random.randbytes(length)
        response = node.ask("PUT", key, body=body)
        if response.status != 200:
            assert response.status == 503 and response.is_proper_error, response
            objects[key] = None
            return number
        objects[key] = body
    pytest.fail(f"{PUTS_MAX} PUTs reached no limit: {cluster.describe()}")


def assert_readable(node, objects):
    assert [key for key, body in objects.items() if node.read(key) != body] == []


def never_sent(keys, proxy, mark):
    sent = {it["path"] for it in proxy.since(mark) if it["method"] == "PUT"}
    return [key for key in keys if target(key) not in sent]


def agreement(keys, ranks):
    """The rank correlation of the keys' order with that of their ranks."""
    by_rank = sorted(keys, key=ranks.get)
    return statistics.correlation(range(len(keys)), [by_rank.index(key) for key in keys])


# Small objects fill the log of a partition, and large ones the stores.
@pytest.mark.long
@sizes("filler_bytes", 30 * KIB, 4 * MIB)
def test_an_outage_loses_nothing_and_the_backlog_drains_oldest_first(filler_bytes, origin, tmp_path):
    prefix = f"outage-{filler_bytes}/"
    deleted = [f"{prefix}deleted/{name}" for name in ("was-clean", "inline", "staged")]
    with WriteBackCluster(origin, tmp_path, KEYS) as cluster:
        cluster.form(*NAMES)
        cluster.enable(f"{OBJECT_BUCKET}/{prefix}")
        cluster["a"].write(deleted[0], b"at the origin")
        cluster.flush()

        cluster.proxy.play({"fault": "refuse"})
        objects = {f"{prefix}large/{number}": random.randbytes(4 * MIB) for number in range(CACHE_BYTES // (4 * MIB) + 2)}
        for key, body in objects.items():
            cluster["a"].write(key, body)
        queue = [f"{prefix}queue/{uuid.uuid4()}" for _ in range(QUEUE_KEYS)]
        for key in queue:
            objects[key] = random.randbytes(INLINE_BYTES_MAX + 1)
            cluster["d"].write(key, objects[key])
        for key, length in zip(deleted, (10, 10, 100_000)):
            cluster["b"].write(key, bytes(length))
            assert cluster["c"].ask("DELETE", key).status == 204
        objects |= dict.fromkeys(deleted)
        assert write_until_refused(cluster, f"{prefix}filler/", filler_bytes, objects) >= 4
        acknowledged = {key: body for key, body in objects.items() if body is not None or key in deleted}
        concurrently(*(functools.partial(assert_readable, cluster[name], acknowledged) for name in "ad"))

        # A takeover needs the layout object, so from here on only the uploads fail.
        for node in cluster:
            node.kill()
        cluster.proxy.play(*refused_uploads(prefix))
        mark = cluster.proxy.mark()
        for name in NAMES:
            cluster.restart(name, shards=1)
        cluster.wait_until_healthy()
        assert_readable(cluster["b"], objects)
        assert cluster.at_origin(deleted[0]) == b"at the origin"
        untried = functools.partial(never_sent, queue, cluster.proxy, mark)
        wait_until(lambda: not untried(), untried)

        mark = cluster.proxy.mark()
        cluster.proxy.play(*delayed_uploads(prefix, 300))
        cluster.wait_until_clean()
        assert [key for key, body in objects.items() if cluster.at_origin(key) != body] == []
        uploads = [it["path"] for it in cluster.proxy.since(mark) if it["method"] == "PUT" and it["status"] == 200]
        assert not set(uploads) & {target(key) for key in deleted}
        # Each node keeps its own order, and resumes when one of its retries is due. A random order gives 0.
        ranks = {key: uploads.index(target(key)) for key in queue}
        shares = cluster.by_owner(queue).values()
        correlation = sum(len(keys) * agreement(keys, ranks) for keys in shares) / QUEUE_KEYS
        print(f"correlation of each node's orders of writes and uploads: {correlation:.2f}")
        assert correlation > 0.6
        # Only the retry that finds the origin working again may overtake the older keys.
        for keys in shares:
            first = sorted(keys, key=ranks.get)[:AT_ONCE]
            assert len(set(first) & set(keys[2 * AT_ONCE :])) <= 1, [keys.index(key) for key in first]
