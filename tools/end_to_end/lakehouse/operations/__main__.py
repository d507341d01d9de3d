"""Times every S3 operation through a node, beside direct requests and nginx, and counts what each costs the origin."""

import argparse
import concurrent.futures
import contextlib
import math
import pathlib
import random
import resource
import sys
from collections.abc import Mapping

from .. import node
from ..query_speed.report import Report, add_output_flags, machine_facts, markdown
from ..query_speed.rounds import Times
from ..recorder import REPOSITORY
from . import slow_clients
from .cases import CASES, Case, whole
from .client import PART_BYTES, Client
from .content import MIB, new_path
from .sides import BASELINE, DIRECT, LINKS, NGINX, NILAS, Testbed

# By the first part of a ratio's name.
TARGETS = {
    "small": "Time of a cold operation of up to 8 MiB ÷ direct",
    "large": "Time of a cold operation of up to 32 MiB ÷ direct",
    "download": "Time of a cold GiB at 90 MB/s for each connection ÷ direct",
    "baseline": "Time of a cold operation at 90 MB/s for each connection ÷ --baseline-binary",
    "requests": "Origin requests ÷ (the client's, plus one for each 8 MiB)",
    "slow-clients": "Time of a cached read of 8 MiB beside slow clients ÷ alone",
}
SMALL_RATIO_MAX, LARGE_RATIO_MAX, BASELINE_RATIO_MAX, REQUESTS_RATIO_MAX, SLOW_RATIO_MAX = 1.1, 1.25, 1.1, 1.25, 2
# A tenth above the figure in docs/BENCHMARKS.md.
DOWNLOAD_RATIO_MAX = 0.154
DOWNLOAD_ROUNDS_MAX = 3
# Enough that one more request hardly counts.
COUNTED_OPERATIONS, COUNTED_BYTES_MAX, COUNTING_CLIENTS = 100, 256 * MIB, 10
PARTS = ("times", "download", "requests", "slow-clients")


class TargetsReport(Report):
    """Opens with the verdict on each target, and lists the worst gaps first."""

    def finish(self, suite: str, arguments: argparse.Namespace) -> None:
        # A part that failed comes first.
        self.ratios.sort(key=lambda it: it.value / it.aim if it.value is not None and it.aim else math.inf, reverse=True)
        super().finish(suite, arguments)

    def tables(self) -> str:
        rows = [["target", "worst case", "value", "aim", "result"]]
        worst = {ratio.name.partition("/")[0]: None for ratio in self.ratios}
        for target in worst | dict.fromkeys(TARGETS):
            ratios = [ratio for ratio in self.ratios if ratio.name.partition("/")[0] == target]
            if not ratios:
                rows.append([TARGETS[target], "", "", "", "not measured"])
                continue
            missed = sum(not ratio.met for ratio in ratios)
            result = f"missed in {missed} of {len(ratios)}" if missed else "met"
            rows.append([TARGETS[target], ratios[0].name, f"{ratios[0].value}", f"{ratios[0].aim}", result])
        return f"{markdown(rows)}\n\n{super().tables()}"


def time_cases(clients: Mapping[str, Client], cases: Mapping[str, Case], rounds: range, is_warm: bool) -> Times:
    """The sides take turns at each case, in random order. Rounds with negative numbers do not count."""
    times = Times({name: {side: [] for side in clients} for name in cases})
    for name, case in cases.items():
        path = new_path(case.length)
        for number in rounds:
            for side, client in random.sample(list(clients.items()), len(clients)):
                before = client.seconds
                case.run(client, path if is_warm else new_path(case.length))
                if number >= 0:
                    times.seconds[name][side].append(client.seconds - before)
    return times


def node_clients(testbed: Testbed, arguments: argparse.Namespace, has_baseline: bool) -> dict[str, Client]:
    """Each node first reads a download, because memory is slow when it is touched for the first time."""
    binaries = {NILAS: arguments.server_binary} | ({BASELINE: arguments.baseline_binary} if has_baseline else {})
    clients = {side: testbed.client(testbed.start_node(binary, side).endpoint) for side, binary in binaries.items()}
    for client in clients.values():
        client.get(new_path(arguments.download_mib * MIB), range(arguments.download_mib * MIB))
    return clients | {DIRECT: testbed.client(testbed.origins[DIRECT])}


def measure_times(report: Report, arguments: argparse.Namespace, link: str) -> None:
    cases, rounds = {name: CASES[name] for name in arguments.cases}, range(-1, arguments.rounds)
    has_baseline = bool(arguments.baseline_binary and LINKS[link].bytes_per_second)
    with Testbed(LINKS[link], arguments.shards) as testbed:
        clients = node_clients(testbed, arguments, has_baseline) | {NGINX: testbed.client(testbed.start_nginx())}
        cold = report.times[f"{link}/cold"] = time_cases(clients, cases, rounds, is_warm=False)
        if cached := {name: case for name, case in cases.items() if case.is_cached}:
            report.times[f"{link}/warm"] = time_cases(clients, cached, rounds, is_warm=True)
    for name, case in cases.items():
        target, aim = ("small", SMALL_RATIO_MAX) if case.moved_bytes <= 8 * MIB else ("large", LARGE_RATIO_MAX)
        report.add(f"{target}/{link}/{name}", cold.of([name]).ratio(NILAS, DIRECT), aim)
        if has_baseline:
            report.add(f"baseline/{link}/{name}", cold.of([name]).ratio(NILAS, BASELINE), BASELINE_RATIO_MAX)


def measure_download(report: Report, arguments: argparse.Namespace) -> None:
    """Without nginx, which would fetch a thousand slices one after another."""
    name, rounds = f"get-{arguments.download_mib}m", range(min(arguments.rounds, DOWNLOAD_ROUNDS_MAX))
    with Testbed(LINKS["90mbps"], arguments.shards) as testbed:
        clients = node_clients(testbed, arguments, bool(arguments.baseline_binary))
        times = report.times["90mbps/download"] = time_cases(clients, {name: whole(arguments.download_mib * MIB)}, rounds, is_warm=False)
    report.add(f"download/90mbps/{name}", times.ratio(NILAS, DIRECT), DOWNLOAD_RATIO_MAX)
    if arguments.baseline_binary:
        report.add(f"baseline/90mbps/{name}", times.ratio(NILAS, BASELINE), BASELINE_RATIO_MAX)


def repeat(case: Case, client: Client, count: int) -> Client:
    with contextlib.closing(client):
        for _ in range(count):
            case.run(client, new_path(case.length))
    return client


def count_requests(report: Report, arguments: argparse.Namespace) -> None:
    """Each case has a new node, so that no other case's savings pay for it."""
    with Testbed(LINKS["30ms"], arguments.shards) as testbed, concurrent.futures.ThreadPoolExecutor(COUNTING_CLIENTS) as pool:
        for name in arguments.cases:
            case, started = CASES[name], testbed.start_node(arguments.server_binary)
            # Like a table in use, this one is recognised and its scans are followed.
            repeat(CASES["range-8m"], Client(started.endpoint, MIB), 1)
            before = testbed.origin_requests()
            count = -(-min(COUNTED_OPERATIONS, COUNTED_BYTES_MAX // max(case.moved_bytes, 1)) // COUNTING_CLIENTS)
            runs = [pool.submit(repeat, case, Client(started.endpoint, MIB), count) for _ in range(COUNTING_CLIENTS)]
            needed = sum(run.result().requests + run.result().object_bytes / PART_BYTES for run in runs)
            total = testbed.origin_requests()
            started.stop()
            report.add(f"requests/{name}", (total - before) / needed, REQUESTS_RATIO_MAX)


def measure_slow_clients(report: Report, arguments: argparse.Namespace) -> None:
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    with Testbed(LINKS["30ms"], arguments.shards) as testbed:
        endpoint = testbed.start_node(arguments.server_binary).endpoint
        alone, beside = slow_clients.measure(endpoint, testbed.client(endpoint), arguments.slow_clients, ramp_seconds=arguments.rounds)
    report.add(f"slow-clients/{arguments.slow_clients}", beside / alone, SLOW_RATIO_MAX)
    report.add("slow-clients/alone-ms", 1000 * alone)
    report.add("slow-clients/beside-ms", 1000 * beside)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m lakehouse.operations", description=__doc__)
    parser.add_argument("--only", nargs="+", choices=PARTS, default=PARTS, help="default: all")
    parser.add_argument("--links", nargs="+", choices=LINKS, default=list(LINKS), help="for the times; default: all")
    parser.add_argument("--cases", nargs="+", choices=CASES, default=list(CASES), metavar="CASE", help="default: all of %(choices)s")
    parser.add_argument("--rounds", type=int, default=5, metavar="N", help="default: %(default)s")
    parser.add_argument("--download-mib", type=int, default=1024, metavar="N", help="default: %(default)s")
    parser.add_argument("--slow-clients", type=int, default=1500, metavar="N", help="default: %(default)s")
    parser.add_argument("--shards", type=int, default=2, metavar="N", help="also nginx's workers; default: %(default)s")
    parser.add_argument("--server-binary", type=pathlib.Path, default=REPOSITORY / "target/release/nilas-server")
    parser.add_argument("--baseline-binary", type=pathlib.Path, help="an earlier build, to compare with at 90 MB/s")
    add_output_flags(parser)
    arguments = parser.parse_args()
    if min(arguments.rounds, arguments.download_mib, arguments.slow_clients, arguments.shards) < 1:
        parser.error("--rounds, --download-mib, --slow-clients and --shards must be at least 1")
    return arguments


def main() -> None:
    arguments = parse_arguments()
    node.SERVER = arguments.server_binary
    report = TargetsReport(machine_facts() | {"rounds": arguments.rounds, "shards": arguments.shards})
    for link in arguments.links if "times" in arguments.only else ():
        print(f"times: {link}", file=sys.stderr)
        measure_times(report, arguments, link)
    for part, measure in {"download": measure_download, "requests": count_requests, "slow-clients": measure_slow_clients}.items():
        if part in arguments.only:
            print(part, file=sys.stderr)
            measure(report, arguments)
    report.finish("operations", arguments)


if __name__ == "__main__":
    main()
