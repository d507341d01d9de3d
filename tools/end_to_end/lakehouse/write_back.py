"""A cluster with write-back: a store file for each node, the operator's commands, and faults on the way to the origin."""

import concurrent.futures
import contextlib
import functools
import json
import pathlib
import secrets
import subprocess
import urllib.error
from collections.abc import Callable, Iterator
from typing import Any

from xxhash import xxh3_64_intdigest

from .cli import admin, nilas
from .client import Client, target
from .cluster import Cluster, Member, body_of, concurrently, wait_patiently, wait_until
from .endpoint import Endpoint
from .load_balancer import BalancedCluster
from .recorder import Recorder
from .seaweed import OBJECT_BUCKET

NAMES = ("a", "b", "c", "d")
WRITE_BACK_KEYS = {"write_back.bytes": "256MiB", "cache.ambiguous_write_hold": "3s"}
# Larger bodies are erasure-coded; smaller ones travel in the log.
INLINE_BYTES_MAX = 32 << 10
PARTITIONS = 64


def refused_uploads(prefix: str, bucket: str = OBJECT_BUCKET) -> list[dict]:
    """Rules for the proxy: no write under `prefix` reaches the origin, except the start of a multipart upload.

    The error is throttling, which is not ambiguous, so no attempt stays unresolved.
    """
    rule = {"fault": "status", "status": 503, "code": "SlowDown", "prefix": f"/{bucket}/{prefix}"}
    return [rule | {"method": "PUT"}, rule | {"method": "POST", "query": "uploadId"}, rule | {"method": "DELETE"}]


def delayed_uploads(prefix: str, ms: int, bucket: str = OBJECT_BUCKET) -> list[dict]:
    """Rules for the proxy: objects and parts under `prefix` arrive late. `ms` must be well below the hold."""
    return [{"fault": "delay", "ms": ms, "method": "PUT", "prefix": f"/{bucket}/{prefix}"}]


class WriteBackCluster(Cluster):
    """Nodes with a layout object of their own. They reach `origin` through `proxy`; `direct` bypasses both.

    with WriteBackCluster(origin, folder) as cluster:
        cluster.form(*NAMES)
        cluster.enable("objects/prefix/")
        with cluster.faults(*refused_uploads("prefix/")):
            cluster["a"].write("prefix/key", b"dirty")
        cluster.flush()
    """

    def __init__(self, origin: Endpoint, folder: pathlib.Path, keys: dict | None = None, **options: Any) -> None:
        self.direct, self.proxy = origin, Recorder(origin, folder)
        self.layout_key = f"layouts/{secrets.token_hex(8)}"
        own = WRITE_BACK_KEYS | {"write_back.layout": f"{OBJECT_BUCKET}/{self.layout_key}"}
        super().__init__(self.proxy.endpoint, folder, own | (keys or {}), **options)

    def store(self, name: str) -> pathlib.Path:
        """The store file of a node, which outlives its processes."""
        return self.folder / f"{name}.store"

    def start(self, name: str, keys: dict | None = None, peer_port: int | None = None, **options: Any) -> Member:
        return super().start(name, {"write_back.path": self.store(name)} | (keys or {}), peer_port, **options)

    def restart(self, name: str, **options: Any) -> Member:
        """Starts a node that has ended on its old ports, without waiting for it."""
        old, seeds = self[name], {"cluster.seeds": [node.address for node in self]}
        assert not old.is_running()
        return self.start(name, seeds, old.peer_port, ports=(old.endpoint.port, old.admin_port), **options)

    def wipe(self, name: str) -> None:
        """Kills a node and deletes its store."""
        self[name].kill()
        self.store(name).unlink()

    def running(self) -> list[Member]:
        return [node for node in self if node.is_running()]

    def command(self, *arguments: object, **options: Any) -> subprocess.CompletedProcess:
        """Runs `nilas write-back` at the first running node. The options are those of `cli.nilas`."""
        return nilas("write-back", *arguments, admin(self.running()[0]), **options)

    def enable(self, *scopes: str, options: tuple = ()) -> str:
        """Enables each BUCKET/PREFIX, all within one activation delay. Returns the commands' output."""
        done = concurrently(*(functools.partial(self.command, "enable", scope, *options) for scope in scopes))
        self.wait_until_healthy()
        return "".join(each.stdout + each.stderr for each in done)

    def flush(self, *scope: str) -> None:
        self.command("flush", *scope)

    def report(self, node: Member | None = None) -> dict:
        """The write-back status of the whole cluster, as one node sees it."""
        return json.loads((node or self.running()[0]).admin("/admin/write-back"))

    def wait_for(self, holds: Callable[[dict], object]) -> None:
        """Waits until `holds` is true of the report of every running node. It may miss a state that passes by itself."""

        def holds_everywhere() -> bool:
            try:
                return all(holds(self.report(node)) for node in self.running())
            except urllib.error.HTTPError as error:
                if error.code != 503:
                    raise
                return False

        wait_patiently(holds_everywhere, self.describe)

    def wait_until_healthy(self) -> None:
        """Waits until all members are up and the cluster tolerates the next loss.

        A node that was dead gets its partitions back only 30 s later. Until then they are reported as degraded.
        """

        def is_healthy(report: dict) -> bool:
            damage = [report["problem"], report["unavailable_partitions"], report["backlog"]["degraded_blobs"]]
            is_active = all(policy["state"] != "announced" for policy in report["policies"])
            return is_active and not any(damage) and (not report["degraded_partitions"] or self._has_all_replicas(report))

        self.form()
        self.wait_for(is_healthy)

    def wait_until_clean(self) -> None:
        """Waits until the background uploads have left nothing dirty or unresolved."""
        # The backlog leaves out partitions that are moving.
        self.wait_for(lambda it: not (it["unavailable_partitions"] or it["backlog"]["dirty_keys"] or it["backlog"]["unresolved"]))

    def total(self, metric: str, label: str = "") -> float:
        """The metric `nilas_write_back_{metric}`, summed over the running nodes."""
        return sum(node.metric(f"nilas_write_back_{metric}", label) for node in self.running())

    def written_back(self) -> float:
        """The PUTs and multipart uploads that were acknowledged without the origin."""
        return self.total("puts_total", "inline") + self.total("puts_total", "staged") + self.total("completions_total")

    def at_origin(self, key: str) -> bytes | None:
        """What a reader without Nilas gets."""
        with contextlib.closing(Client(self.direct)) as client:
            return body_of(client.get(target(key)))

    def issues_upload_id(self, node: Member, prefix: str) -> bool:
        """Whether a node starts the multipart upload of a data file without the origin."""
        s3, name = node.endpoint.boto3(), {"Bucket": OBJECT_BUCKET, "Key": f"{prefix}data/{secrets.token_hex(8)}.parquet"}
        upload_id: str = s3.create_multipart_upload(**name)["UploadId"]
        s3.abort_multipart_upload(**name, UploadId=upload_id)
        return upload_id.startswith("nilas-")

    def logs(self) -> dict[int, dict]:
        """Each partition's entry in the layout object."""
        return {int(number): log for number, log in json.loads(self.at_origin(self.layout_key) or "")["logs"].items()}

    def partition(self, key: str) -> int:
        """The hash is that of `Layout::partition`."""
        return xxh3_64_intdigest(key.encode(), xxh3_64_intdigest(OBJECT_BUCKET.encode())) % PARTITIONS

    def by_owner(self, keys: list[str]) -> dict[str, list[str]]:
        """The keys that each node uploads, in the given order."""
        logs = self.logs()
        owned: dict[str, list[str]] = {}
        for key in keys:
            owned.setdefault(logs[self.partition(key)]["active"]["owner"]["node"], []).append(key)
        return owned

    @contextlib.contextmanager
    def faults(self, *rules: dict) -> Iterator[None]:
        """The proxy plays these rules inside the block."""
        self.proxy.play(*rules)
        try:
            yield
        finally:
            self.proxy.lift()

    def while_refused(self, operation: Callable[[], Any]) -> Any:
        """Starts an operation that needs a flush while uploads are refused, and lifts the faults once it has had to wait."""
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            refused, running = sum(self.proxy.met()), pool.submit(operation)
            try:
                wait_until(lambda: running.done() or sum(self.proxy.met()) > refused + 1, self.describe)
            finally:
                self.proxy.lift()
            return running.result()

    def describe(self) -> str:
        """The status, and the end of each current member's log."""
        logs = "".join(f"\n--- {node.folder}\n{node.text()[-3000:]}" for node in self)
        try:
            return f"{self.report()}{logs}"
        except (OSError, IndexError) as error:
            return f"no status: {error}{logs}"

    def _has_all_replicas(self, report: dict) -> bool:
        stores = {int(each["store"], 16) for each in report["stores"] if each["state"] == "ok"}
        logs = self.logs().values()
        counts = [sum(each["store"] in stores for each in log["active"]["replicas"]) for log in logs if not log["claim"]]
        return len(stores) == len(self.members) and counts == [min(report["tolerate"] + 2, len(stores))] * len(logs)

    def stop(self) -> None:
        try:
            super().stop()
        finally:
            self.proxy.stop()
            for store in self.folder.glob("*.store"):
                store.unlink()


class BalancedWriteBackCluster(WriteBackCluster, BalancedCluster):
    """`nodes` of them, already formed, behind HAProxy."""
