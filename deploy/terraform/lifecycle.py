"""Tells the Auto Scaling group when this instance may enter service, and when it may be destroyed.

Termination erases the instance store, and with it the node's write-back store. The group therefore ignores the load
balancer's health check, and waits for this program in two lifecycle hooks:

- `launch` ends when the node is ready, is in DNS if it should be, and redundancy is complete. An instance refresh waits
  for that before it terminates an old instance, so a package that does not start replaces nothing.
- `terminate` ends only on evidence that the store is not needed. Either the node said so when it stopped, or another
  member reports complete redundancy without this store. An error or a missing response is never evidence.

In between, the program asks for a replacement if the node stays down or its store stays failed, on the same evidence.
Each round looks at the current state and takes one step, so a failed step is simply repeated.
"""

import argparse
import functools
import hmac
import http.client
import json
import pathlib
import subprocess
import time
import tomllib
import urllib.request
from typing import Any

REQUEST_SECONDS_MAX = 10
HEARTBEAT_INTERVAL_SECONDS = 60
# Redundancy may be incomplete for a reason that no new node can fix, and the clients need the capacity.
LAUNCH_REDUNDANCY_SECONDS_MAX = 300
# What the node logs when it starts, and when it stops with nothing left in its store.
STARTED_LINE = " serves S3 on "
RELEASED_LINE = "the write-back store is no longer needed"
ERRORS = (OSError, ValueError, http.client.HTTPException, subprocess.SubprocessError)


def run(*command: str) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, errors="replace").stdout.strip()


def request(method: str, url: str, headers: dict[str, str]) -> str:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(urllib.request.Request(url, headers=headers, method=method), timeout=REQUEST_SECONDS_MAX) as response:
        return response.read().decode()


class Instance:
    """This instance, as the metadata service and the AWS APIs see it."""

    def __init__(self, metadata_url: str, security_group: str) -> None:
        self._metadata_url = metadata_url
        self._security_group = security_group
        self._next_heartbeat = 0.0

    @functools.cached_property
    def id(self) -> str:
        return self._metadata("instance-id")

    def is_terminating(self) -> bool:
        return self._metadata("autoscaling/target-lifecycle-state") == "Terminated"

    def is_launching(self) -> bool:
        return self._describe()["LifecycleState"].startswith("Pending")

    def peer_addresses(self) -> list[str]:
        filters = [f"Name=instance.group-id,Values={self._security_group}", "Name=instance-state-name,Values=running"]
        query = f"--query=Reservations[].Instances[?InstanceId!='{self.id}'][].PrivateIpAddress"
        return json.loads(run("aws", "ec2", "describe-instances", "--output=json", query, "--filters", *filters))

    def extend(self, hook: str) -> None:
        if time.monotonic() >= self._next_heartbeat:
            self._call_hook("record-lifecycle-action-heartbeat", hook)
            self._next_heartbeat = time.monotonic() + HEARTBEAT_INTERVAL_SECONDS
            print(f"the {hook} hook waits for the node; see `nilas write-back status` and `journalctl -u nilas`")

    def complete(self, hook: str) -> None:
        self._call_hook("complete-lifecycle-action", hook, "--lifecycle-action-result=CONTINUE")
        self._next_heartbeat = 0.0
        print(f"completed the {hook} hook")

    def ask_for_replacement(self) -> None:
        run("aws", "autoscaling", "set-instance-health", f"--instance-id={self.id}", "--health-status=Unhealthy")
        print("the node is down or its store has failed; asked the group to replace this instance")

    @functools.cached_property
    def _group(self) -> str:
        return self._describe()["AutoScalingGroupName"]

    def _call_hook(self, action: str, hook: str, *flags: str) -> None:
        names = [f"--auto-scaling-group-name={self._group}", f"--lifecycle-hook-name={hook}", f"--instance-id={self.id}"]
        run("aws", "autoscaling", action, *names, *flags)

    def _describe(self) -> dict[str, Any]:
        text = run("aws", "autoscaling", "describe-auto-scaling-instances", "--output=json", "--instance-ids", self.id)
        for instance in json.loads(text)["AutoScalingInstances"]:
            return instance
        raise ValueError(f"no Auto Scaling group lists {self.id}")

    def _metadata(self, path: str) -> str:
        token = request("PUT", f"{self._metadata_url}/latest/api/token", {"X-aws-ec2-metadata-token-ttl-seconds": "60"})
        return request("GET", f"{self._metadata_url}/latest/meta-data/{path}", {"X-aws-ec2-metadata-token": token})


class Node:
    """The node of this instance. All members have the same admin port and token."""

    def __init__(self, config: pathlib.Path) -> None:
        settings = tomllib.loads(config.read_text())
        self.has_store = "write_back" in settings
        self.member_name = settings.get("cluster", {}).get("name")
        self._port = settings["server"]["admin"].rpartition(":")[2]
        self._token = pathlib.Path(settings["server"]["admin_token_file"]).read_text().strip()

    def admin(self, method: str, path: str) -> str | None:
        """The body of a successful response."""
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": "application/json"}
        return self._request(method, "127.0.0.1", path, headers)

    def status(self, address: str = "127.0.0.1") -> dict[str, Any]:
        """The write-back status as a member sees it. Empty if the member does not respond."""
        # The connection is not encrypted, so it gets a signature instead of the token.
        path, now = "/admin/write-back", int(time.time())
        signature = hmac.digest(self._token.encode(), f"{now}.{path}".encode(), "sha256").hex()
        return json.loads(self._request("GET", address, path, {"X-Nilas-Signature": f"t={now},v1={signature}"}) or "{}")

    def _request(self, method: str, address: str, path: str, headers: dict[str, str]) -> str | None:
        try:
            return request(method, f"http://{address}:{self._port}{path}", headers)
        except ERRORS:
            return None

    def store_state(self, status: dict[str, Any]) -> str | None:
        """None if the status does not count this node among the live members."""
        return next((store["state"] for store in status.get("stores", []) if store["node"] == self.member_name), None)

    def is_broken(self) -> bool:
        if not self.admin("GET", "/healthz"):
            return True
        # Unlike the status, the metrics cost no requests to the other members or the origin.
        return self.has_store and "\nnilas_write_back_store_failed 1\n" in (self.admin("GET", "/metrics") or "")

    def is_stopped(self) -> bool:
        return run("systemctl", "show", "--property=ActiveState", "--value", "nilas") in ("inactive", "failed")

    def has_released_store(self) -> bool:
        """Whether its last run ended so. Releases up to 0.2.0 also exit with 0 after `write_back.stop_timeout`."""
        run("journalctl", "--sync")
        log = run("journalctl", "--unit=nilas", "--lines=1000", "--output=cat")
        return log.rfind(RELEASED_LINE) > log.rfind(STARTED_LINE)


class Lifecycle:
    """The decisions. Times are those of the monotonic clock."""

    def __init__(self, instance: Instance, broken_seconds_max: float, registered_file: pathlib.Path | None) -> None:
        self._instance = instance
        self._registered_file = registered_file
        self._broken_seconds_max = broken_seconds_max
        self._has_launched = False
        self._last_unready = time.monotonic()
        self._last_working = time.monotonic()
        self.has_ended = False

    def step(self, node: Node) -> None:
        if self._instance.is_terminating():
            self._terminate(node)
        elif not self._has_launched and self._instance.is_launching():
            self._launch(node)
        else:
            self._has_launched = True
            self._watch(node)

    def _launch(self, node: Node) -> None:
        if not node.admin("GET", "/readyz"):
            self._last_unready = time.monotonic()
        elif self._registered_file and not self._registered_file.exists():
            print("the node is ready, but not in DNS yet; see `journalctl -u nilas-dns`")
        else:
            is_overdue = time.monotonic() - self._last_unready > LAUNCH_REDUNDANCY_SECONDS_MAX
            if not node.has_store or is_overdue or is_repaired(node.status()):
                self._instance.complete("launch")
                return
        # A node that runs may already hold data. One that does not start is left to the hook's timeout.
        if node.admin("GET", "/healthz"):
            self._instance.extend("launch")

    def _watch(self, node: Node) -> None:
        if not node.is_broken():
            self._last_working = time.monotonic()
        elif time.monotonic() - self._last_working > self._broken_seconds_max and self._may_erase(node):
            self._instance.ask_for_replacement()
            self._last_working = time.monotonic()

    def _terminate(self, node: Node) -> None:
        try:
            self._hand_over(node)
            if self._may_erase(node):
                run("systemctl", "stop", "nilas")
                self._instance.complete("terminate")
                self.has_ended = True
        finally:
            if not self.has_ended:
                self._instance.extend("terminate")

    def _hand_over(self, node: Node) -> None:
        if not node.has_store:
            return
        if node.is_stopped():
            if not node.has_released_store():
                run("systemctl", "start", "--no-block", "nilas")
        elif node.member_name:
            # Unlike a stop, a drain has no time limit.
            node.admin("POST", "/admin/cluster/drain")
        else:
            status = node.status()
            if status.get("is_backlog_complete") and not status["backlog"]["dirty_keys"]:
                run("systemctl", "stop", "nilas")

    def _may_erase(self, node: Node) -> bool:
        if not node.has_store or (node.is_stopped() and node.has_released_store()):
            return True
        if not node.member_name:
            return False
        for address in self._instance.peer_addresses():
            status = node.status(address)
            # A member that has not noticed the failure yet reports complete redundancy too, but still lists the store.
            if node.store_state(status) not in (None, "failed"):
                return False
            if is_repaired(status):
                return True
        return False


def is_repaired(status: dict[str, Any]) -> bool:
    """A `local` log keeps the redundancy incomplete for good. Nodes up to 0.2.0 ignore that, and have only the second field."""
    return bool(status.get("is_repair_complete") or status.get("is_redundancy_complete"))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--config", type=pathlib.Path, required=True, help="the node's configuration file")
    parser.add_argument("--metadata-url", required=True, help="the instance metadata service")
    parser.add_argument("--security-group", required=True, help="the ID of the nodes' security group")
    parser.add_argument("--interval-seconds", type=float, default=10, help="the pause between rounds")
    parser.add_argument("--broken-seconds-max", type=float, default=600, help="how long a broken node has to recover")
    parser.add_argument("--registered-file", type=pathlib.Path, help="exists once register.py has put the instance into DNS")
    arguments = parser.parse_args()
    instance = Instance(arguments.metadata_url, arguments.security_group)
    lifecycle = Lifecycle(instance, arguments.broken_seconds_max, arguments.registered_file)
    while not lifecycle.has_ended:
        try:
            # The files are read again, because the token may have been rotated.
            lifecycle.step(Node(arguments.config))
        except ERRORS as error:
            print(f"a step failed and will be repeated: {error}")
        time.sleep(arguments.interval_seconds)


if __name__ == "__main__":
    main()
