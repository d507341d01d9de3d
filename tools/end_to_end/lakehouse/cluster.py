"""A cluster of real nodes on free loopback ports, and the means to load it and to measure its origin traffic."""

import concurrent.futures
import contextlib
import itertools
import json
import os
import pathlib
import re
import secrets
import signal
import threading
import time
import urllib.parse
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Self

from .client import Answer, Client, target
from .endpoint import Endpoint
from .node import Node
from .process import free_ports
from .recorder import Recorder
from .seaweed import OBJECT_BUCKET

WAIT_SECONDS_MAX = 60
POLL_SECONDS = 0.05
PATIENT_POLL_SECONDS_MAX = 0.5
NODE_KEYS = {
    # Pinned nodes would all share the first cores.
    "server.pin": False,
    "cache.data_bytes": "128MiB",
    "cache.metadata_bytes": "96MiB",
    "cache.mapping_bytes": "16MiB",
    # A missed invalidation persists, and no origin request is sent twice.
    "cache.mutable_ttl": "1h",
    "cache.immutable_globs": [f"{OBJECT_BUCKET}/**.immutable"],
    "origin.hedge": False,
    # On a busy machine, the default would send reads to the origin and leave writes unacknowledged.
    "cluster.peer_timeout": "5s",
}
# Key suffixes, which `cache.immutable_globs` tells apart.
KINDS = ["mutable", "immutable"]


class Member(Node):
    """A node with a peer port and its own secret file. The constructor does not wait for it."""

    def __init__(self, origin: Endpoint, folder: pathlib.Path, keys: dict, peer_port: int, secret: str, **options: Any) -> None:
        folder.mkdir(parents=True)
        self.folder, self.peer_port, self.address = folder, peer_port, f"127.0.0.1:{peer_port}"
        self.is_killed = False
        own = {"cluster.listen": self.address, "cluster.secret_file": self._write_secrets([secret])}
        super().__init__(origin, folder, own | keys, waits=False, **options)

    def status(self) -> dict:
        return json.loads(self.admin("/admin/cluster"))

    def states(self) -> dict[str, str]:
        """The state of each member that this node knows."""
        return {member["name"]: member["state"] for member in self.status()["members"]}

    def owner(self, key: str, bucket: str = OBJECT_BUCKET) -> str:
        query = urllib.parse.urlencode({"bucket": bucket, "key": key}, quote_via=urllib.parse.quote)
        return json.loads(self.admin(f"/admin/cluster/locate?{query}"))["ranking"][0]["name"]

    def metric(self, name: str, label: str = "") -> float:
        """The sum of the series that have this label value."""
        series = re.findall(rf"^{name}({{.*}})? (\S+)$", self.admin("/metrics"), re.MULTILINE)
        assert series, f"there is no metric {name}"
        return sum(float(value) for labels, value in series if not label or f'"{label}"' in labels)

    def ask(self, method: str, key: str, headers: dict | None = None, body: bytes | None = None) -> Answer:
        """One request on a new connection."""
        with contextlib.closing(Client(self.endpoint)) as client:
            return client.ask(method, target(key), headers, body)

    def read(self, key: str) -> bytes | None:
        return body_of(self.ask("GET", key))

    def write(self, key: str, body: bytes) -> None:
        response = self.ask("PUT", key, body=body)
        assert response.status == 200, response

    def reload_secrets(self, *lines: str) -> None:
        """Replaces the secret file, and waits for a reload."""
        before = self.stats()["reload"]["succeeded"]
        self._write_secrets(lines)
        self.signal(signal.SIGHUP)
        wait_until(lambda: self.stats()["reload"]["succeeded"] > before, self.text)

    def signal(self, number: int) -> None:
        if self.is_running():
            os.kill(self.pid, number)

    def kill(self) -> None:
        self.is_killed = True
        self.signal(signal.SIGKILL)
        self._child.process.wait()

    def _write_secrets(self, lines: Iterable[str]) -> pathlib.Path:
        draft = self.folder / "secret.new"
        draft.touch(0o600)
        draft.write_text("".join(f"{line}\n" for line in lines))
        return draft.replace(self.folder / "secret")


class Cluster:
    """Nodes that share a secret. Unless they are given seeds, they find each other through the first one.

    `keys` and `options` apply to all nodes, as in `Node`; a key whose value is None keeps its default.
    """

    def __init__(self, origin: Endpoint, folder: pathlib.Path, keys: dict | None = None, **options: Any) -> None:
        self.origin, self.folder, self.secret = origin, folder, secrets.token_hex(32)
        self._keys, self._options = NODE_KEYS | (keys or {}), options
        self._started: list[Member] = []
        self.members: dict[str, Member] = {}

    def __getitem__(self, name: str) -> Member:
        return self.members[name]

    def __iter__(self) -> Iterator[Member]:
        return iter(self.members.values())

    def start(self, name: str, keys: dict | None = None, peer_port: int | None = None, **options: Any) -> Member:
        """Starts a node without waiting for it. It replaces an earlier one of that name in `members`."""
        peer_port = peer_port or free_ports(1)[0]
        seed = self._started[0].peer_port if self._started else peer_port
        keys = {"cluster.name": name, "cluster.seeds": [f"127.0.0.1:{seed}"]} | self._keys | (keys or {})
        keys = {key: value for key, value in keys.items() if value is not None}
        folder = self.folder / f"{len(self._started)}-{name}"
        self.members[name] = Member(self.origin, folder, keys, peer_port, self.secret, **self._options | options)
        self._started.append(self.members[name])
        return self.members[name]

    def form(self, *names: str) -> list[Member]:
        """Starts these nodes together, and waits until all `members` agree. Returns the new nodes."""
        started = [self.start(name) for name in names]
        wait_patiently(self._has_formed, self.describe)
        return started

    def key_owned_by(self, name: str, prefix: str, kind: str = "mutable") -> str:
        keys = (f"{prefix}/{name}-{number}.{kind}" for number in itertools.count())
        return next(key for key in keys if self[name].owner(key) == name)

    def settle(self) -> None:
        """Waits until every node has applied all invalidations, and no write holds a key."""

        def is_settled(status: dict) -> bool:
            return not status["open_writes"] and not any(member["lag_events"] for member in status["members"])

        wait_until(lambda: all(is_settled(node.status()) for node in self), self.describe)

    def describe(self) -> str:
        """The end of each node's log."""
        return "".join(f"\n--- {node.folder}\n{node.text()[-2000:]}" for node in self._started)

    def stop(self) -> None:
        """Stops all nodes. Those that the test did not kill must exit with 0 and without a panic."""
        for node in self._started:
            node.signal(signal.SIGCONT)
        statuses = concurrently(*(node.stop for node in self._started))
        assert all(node.is_killed or status == 0 for node, status in zip(self._started, statuses)), (statuses, self.describe())
        assert not any("panicked" in node.text() for node in self._started), self.describe()

    def _has_formed(self) -> bool:
        assert all(node.is_running() for node in self), self.describe()
        if not all(node.is_ready() for node in self):
            return False
        statuses = [node.status() for node in self]
        names = {status["name"] for status in statuses}
        return len({status["placement"] for status in statuses}) == 1 and all(
            status["is_caught_up"] and {it["name"] for it in status["members"] if _is_active(it)} == names for status in statuses
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()


def _is_active(member: dict) -> bool:
    return member["state"] == "active" and member["is_connected"]


def wait_until(holds: Callable[[], object], describe: Callable[[], object], seconds_max: float = WAIT_SECONDS_MAX) -> None:
    """`describe` gives the message of a failure."""
    deadline = time.monotonic() + seconds_max
    while not holds():
        assert time.monotonic() < deadline, describe()
        time.sleep(POLL_SECONDS)


def wait_patiently(holds: Callable[[], object], describe: Callable[[], object], seconds_max: float = WAIT_SECONDS_MAX) -> None:
    """For a condition that is expensive to check, and lasts once it holds. The pauses grow with the time waited."""
    start = time.monotonic()
    while not holds():
        waited = time.monotonic() - start
        assert waited < seconds_max, describe()
        time.sleep(min(max(POLL_SECONDS, waited / 8), PATIENT_POLL_SECONDS_MAX))


def body_of(response: Answer) -> bytes | None:
    """The object, or None if there is none. Any other response fails the test."""
    assert response.status in (200, 404) and not response.is_cut, (response.status, response.is_cut, response.body[:500])
    return response.body if response.status == 200 else None


def origin_bytes(recorder: Recorder, mark: int, path: str = "") -> int:
    """The object bytes that the origin has sent since `mark`, for paths that contain `path`."""
    reads = [each for each in recorder.since(mark) if each["method"] == "GET" and each["status"] in (200, 206)]
    return sum(each["bytes_sent"] for each in reads if path in each["path"])


def concurrently(*jobs: Callable[[], Any]) -> list:
    """The results of the jobs, each run in its own thread. A process that a job starts ends with that thread."""
    with concurrent.futures.ThreadPoolExecutor(max(1, len(jobs))) as pool:
        return [future.result() for future in [pool.submit(job) for job in jobs]]


@contextlib.contextmanager
def under_load(*steps: Callable[[int], None]) -> Iterator[Callable[[], None]]:
    """Repeats each step in its own thread, with the number of the round, and raises their failures.

    Yields a function that waits until every step has run at least once more from start to end.
    """
    is_over, rounds = threading.Event(), [0] * len(steps)

    def repeat(index: int) -> None:
        while not is_over.is_set():
            steps[index](rounds[index])
            rounds[index] += 1

    def wait_for_progress() -> None:
        before = list(rounds)
        wait_until(lambda: all(it.done() or now > then + 1 for it, now, then in zip(running, rounds, before)), lambda: rounds)

    with concurrent.futures.ThreadPoolExecutor(len(steps)) as pool:
        running = [pool.submit(repeat, index) for index in range(len(steps))]
        try:
            yield wait_for_progress
        finally:
            is_over.set()
        for future in running:
            future.result()
