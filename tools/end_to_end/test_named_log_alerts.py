"""The faults of WAL streams and block devices show in the series that the alerts use, and each alert has a runbook entry.
test_metrics.py tests the rules themselves."""

import json

import pytest

from lakehouse.block import BlockCluster
from lakehouse.cluster import wait_until
from lakehouse.postgres import Site
from lakehouse.wal import STREAM, Archive
from lakehouse.write_back import WriteBackCluster, refused_uploads

pytestmark = pytest.mark.usefixtures("needs_node")


def test_failing_uploads_and_a_lost_server_show_in_a_streams_metrics(origin, tmp_path):
    with Site() as site, WriteBackCluster(origin, tmp_path) as cluster:
        primary, archive = site.create().start(), Archive(origin)
        node = cluster.start("a", {"wal": [archive.entry(primary)]})
        archive.wait_for_state(node, "streaming")

        def wait_for(name, value):
            wait_until(lambda: node.metric(f"nilas_wal_{name}", STREAM) == value, cluster.describe)

        wait_for("upload_failing", 0)
        with cluster.faults(*refused_uploads(archive.prefix)):
            primary.sql("CREATE TABLE orders (id int)", "SELECT pg_switch_wal()")
            wait_for("upload_failing", 1)
        wait_for("upload_failing", 0)
        assert node.metric("nilas_write_back_named_logs", "ok") == 1
        primary.kill()
        wait_for("streaming", 0)


@pytest.mark.long
def test_a_device_whose_only_store_is_gone_shows_on_the_other_nodes(origin, tmp_path):
    with BlockCluster(origin, tmp_path) as cluster:
        owner, other = cluster.form("a", "b")
        cluster.block("create", "disk", "--size", "1MiB", "--durability", "local")
        wait_until(lambda: other.metric("nilas_write_back_named_logs", "ok") == 1, cluster.describe)
        owner.kill()
        wait_until(lambda: other.metric("nilas_write_back_named_logs", "unavailable") == 1, cluster.describe)
        counts = json.loads(other.admin("/admin/live"))["write_back"]["named_logs"]
        assert counts == {"ok": 0, "degraded": 0, "waiting": 0, "unavailable": 1}
