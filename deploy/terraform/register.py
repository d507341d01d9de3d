"""Keeps this instance in DNS while its node is ready, and removes instances that can no longer remove themselves.

An instance has two multivalue records in a private hosted zone: one under `ZONE.DOMAIN`, and one under `*.DOMAIN`. DNS
uses a wildcard only for names without records, so the clients of a zone without a ready node get the other zones' nodes.

Route 53 cannot check private addresses, so every instance probes `/readyz` of all that are listed. A probe also fails
if the prober is the one that is cut off. Three rules keep such an instance from taking the others out:

- It removes others only while it reaches at least half of the listed instances, itself included, or if EC2 confirms
  that they are not running.
- An instance that finds its own records missing adds them again.
- An instance that comes back in this way is alive, and is not removed again for ten minutes unless it responds first.
"""

import argparse
import collections
import concurrent.futures
import dataclasses
import http.client
import json
import pathlib
import random
import subprocess
import time
from typing import Any

TTL_SECONDS = 10
PROBE_SECONDS_MAX = 2
PROBES_IN_FLIGHT_MAX = 128
COMMAND_SECONDS_MAX = 30
# Probes that must fail in a row. An instance gets the time to remove itself before the others do.
OWN_FAILURES_MIN = 2
PEER_FAILURES_MIN = 5
REMOVAL_PAUSE_SECONDS = 600
RETRY_ROUNDS_MAX = 5
ERRORS = (OSError, ValueError, subprocess.SubprocessError)

Record = dict[str, Any]


def aws(*arguments: str) -> Any:
    command = ["aws", *arguments, "--output=json"]
    return json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE, timeout=COMMAND_SECONDS_MAX).stdout)


@dataclasses.dataclass
class Fleet:
    """The instances, as their admin ports, Route 53 and EC2 show them."""

    hosted_zone: str
    security_group: str
    admin_port: int

    def probe(self, addresses: list[str]) -> dict[str, int | None]:
        """The HTTP status of each node's /readyz, or None without a response."""
        with concurrent.futures.ThreadPoolExecutor(PROBES_IN_FLIGHT_MAX) as pool:
            return dict(zip(addresses, pool.map(self._status, addresses)))

    def records(self) -> dict[str, list[Record]]:
        """By address. Records that no instance has made are left out."""
        found = collections.defaultdict(list)
        for record in aws("route53", "list-resource-record-sets", f"--hosted-zone-id={self.hosted_zone}")["ResourceRecordSets"]:
            if record.get("MultiValueAnswer") and record["ResourceRecords"] == [{"Value": record["SetIdentifier"]}]:
                found[record["SetIdentifier"]].append(record)
        return dict(found)

    def change(self, action: str, records: list[Record]) -> None:
        """Applies to all records or to none. Deleting fails if another instance was faster."""
        batch = json.dumps({"Changes": [{"Action": action, "ResourceRecordSet": record} for record in records]})
        aws("route53", "change-resource-record-sets", f"--hosted-zone-id={self.hosted_zone}", f"--change-batch={batch}")

    def running_addresses(self) -> list[str]:
        filters = [f"Name=instance.group-id,Values={self.security_group}", "Name=instance-state-name,Values=running"]
        return aws("ec2", "describe-instances", "--query=Reservations[].Instances[].PrivateIpAddress", "--filters", *filters)

    def _status(self, address: str) -> int | None:
        connection = http.client.HTTPConnection(address, self.admin_port, timeout=PROBE_SECONDS_MAX)
        try:
            connection.request("GET", "/readyz")
            return connection.getresponse().status
        except (OSError, http.client.HTTPException):
            return None
        finally:
            connection.close()


class Registrar:
    """The decisions of one instance. Each round starts from what Route 53 lists, so a failed step is simply repeated."""

    def __init__(self, fleet: Fleet, address: str, names: list[str], listing_seconds_min: float) -> None:
        self._fleet, self._address, self._listing_seconds_min = fleet, address, listing_seconds_min
        common = {"Type": "A", "SetIdentifier": address, "MultiValueAnswer": True, "TTL": TTL_SECONDS}
        self._own = [{"Name": name, **common, "ResourceRecords": [{"Value": address}]} for name in names]
        self._listed: dict[str, list[Record]] = {}
        self._next_listing = 0.0
        self._failures: dict[str, int] = {}
        self._spared_until: dict[str, float] = {}

    @property
    def is_registered(self) -> bool:
        return len(self._listed.get(self._address, [])) >= len(self._own)

    def step(self, now: float) -> None:
        if now >= self._next_listing:
            self._listed = self._fleet.records()
            # Route 53 allows an account five requests a second. The fleet takes at most one.
            self._next_listing = now + max(self._listing_seconds_min, len(self._listed))
        statuses = self._fleet.probe(sorted({self._address, *self._listed}))
        self._failures = {it: 0 if status == 200 else self._failures.get(it, 0) + 1 for it, status in statuses.items()}
        self._spared_until = {it: end for it, end in self._spared_until.items() if end > now and statuses.get(it) is None}
        if statuses[self._address] == 200:
            if not self.is_registered:
                self._change("UPSERT", self._address, self._own)
                self._listed[self._address] = self._own
            self._remove_peers(statuses, now)
        elif self._address in self._listed and self._failures[self._address] >= OWN_FAILURES_MIN:
            self._remove(self._address)

    def _remove_peers(self, statuses: dict[str, int | None], now: float) -> None:
        failed = [it for it, count in self._failures.items() if count >= PEER_FAILURES_MIN and it not in self._spared_until]
        responses = sum(status is not None for status in statuses.values())
        if failed and 2 * responses < len(statuses):
            running = self._fleet.running_addresses()
            failed = [it for it in failed if it not in running]
        for address in failed:
            # If the change fails, the next attempt needs new evidence.
            self._failures[address] = 0
            self._remove(address)
            self._spared_until[address] = now + REMOVAL_PAUSE_SECONDS

    def _remove(self, address: str) -> None:
        self._change("DELETE", address, self._listed[address])
        del self._listed[address]

    def _change(self, action: str, address: str, records: list[Record]) -> None:
        try:
            self._fleet.change(action, records)
        except ERRORS:
            self._next_listing = 0.0
            raise
        print(f"{address} is ready; added it to DNS" if action == "UPSERT" else f"{address} is not ready; removed it from DNS")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--hosted-zone", required=True, help="the ID of the private hosted zone")
    parser.add_argument("--domain", required=True, help="the name of that zone")
    parser.add_argument("--zone", required=True, help="this instance's availability zone")
    parser.add_argument("--address", required=True, help="this instance's private address")
    parser.add_argument("--security-group", required=True, help="the ID of the nodes' security group")
    parser.add_argument("--registered-file", type=pathlib.Path, required=True, help="created once the instance is in DNS")
    parser.add_argument("--admin-port", type=int, default=9001, help="the admin port of all nodes")
    parser.add_argument("--interval-seconds", type=float, default=2, help="the pause between rounds")
    parser.add_argument("--listing-seconds-min", type=float, default=15, help="the least time between routine listings")
    arguments = parser.parse_args()
    fleet = Fleet(arguments.hosted_zone, arguments.security_group, arguments.admin_port)
    names = [f"{label}.{arguments.domain}." for label in (arguments.zone, "*")]
    registrar = Registrar(fleet, arguments.address, names, arguments.listing_seconds_min)
    while True:
        try:
            registrar.step(time.monotonic())
        except ERRORS as error:
            print(f"a step failed and will be repeated: {error}")
            # Route 53 may be throttling all instances, which must not return together.
            time.sleep(random.uniform(0, RETRY_ROUNDS_MAX * arguments.interval_seconds))
        if registrar.is_registered:
            arguments.registered_file.touch()
        time.sleep(arguments.interval_seconds)


if __name__ == "__main__":
    main()
