"""Query time before, first after and settled after a compaction: DuckDB direct, through nginx's slice cache, and
through a node without and with prefetch, in turns on the same table. Prints a record as CSV.

Run by hand from `tools/end_to_end`: `python -m lakehouse.compaction_run --server ../../target/release/nilas-server`.
"""

import argparse
import collections
import contextlib
import dataclasses
import os
import pathlib
import platform
import statistics
import tempfile
import time

from . import compaction, engine, node, tables, watch
from .process import Child, accepts, free_ports
from .recorder import Recorder
from .seaweed import Seaweed

PHASES = ["before", "first_after", "settled"]
WAVES = 3
# The client's signature is passed on with its Host; it does not cover the range.
NGINX = """
daemon off; master_process off; pid {folder}/pid; error_log stderr;
events {{}}
http {{
    access_log off; sendfile on;
    proxy_cache_path {folder}/slices keys_zone=slices:8m use_temp_path=off;
    upstream origin {{ server {origin}; keepalive 16; }}
    server {{
        listen {listen};
        location / {{
            slice 1m; proxy_pass http://origin; proxy_http_version 1.1;
            proxy_set_header Connection ""; proxy_set_header Host $http_host; proxy_set_header Range $slice_range;
            proxy_cache slices; proxy_cache_convert_head off; proxy_cache_valid 200 206 1h;
            proxy_cache_key $request_method$uri$slice_range;
        }}
    }}
}}
"""


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--latency-ms", type=int, default=30)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--rows-a-file", type=int, default=100_000)
    parser.add_argument("--server", default=node.SERVER, help="the nilas-server to run")
    arguments = parser.parse_args()
    node.SERVER = vars(arguments).pop("server")
    facts = {"cores": os.cpu_count(), "kernel": platform.release(), "load_average": f"{os.getloadavg()[0]:.1f}"}
    for name, value in {**facts, **vars(arguments)}.items():
        print(f"# {name}: {value}")
    print("through,before_ms,first_after_ms,settled_ms,first_by_settled,first_origin_requests")
    for name, seen in measure(arguments).items():
        times = ",".join(f"{statistics.median(ms for ms, _ in seen[phase]):.1f}" for phase in PHASES)
        ratio = statistics.median(first / settled for (first, _), (settled, _) in zip(seen["first_after"], seen["settled"]))
        print(f"{name},{times},{ratio:.2f},{statistics.median(count for _, count in seen['first_after'])}")


def measure(arguments):
    """By way and phase: milliseconds and origin requests of a wave, one pair a round."""
    seen = collections.defaultdict(lambda: collections.defaultdict(list))
    with tempfile.TemporaryDirectory(prefix="nilas-compaction-") as folder, contextlib.ExitStack() as stack:

        def kept(server):
            stack.callback(server.stop)
            return server

        seaweed = kept(Seaweed(f"{folder}/seaweed"))
        catalog = tables.open_catalog(seaweed, seaweed.endpoint)
        recorder = kept(Recorder(seaweed.endpoint, folder, arguments.latency_ms))
        sliced = dataclasses.replace(recorder.endpoint, port=free_ports(1)[0])
        settings = pathlib.Path(folder, "nginx.conf")
        settings.write_text(NGINX.format(folder=folder, origin=recorder.endpoint.host, listen=sliced.host))
        kept(Child("nginx", ["nginx", "-c", settings], settings.with_suffix(".log"), ready=lambda: accepts(sliced.port)))
        watched = [watch.catalog_settings(seaweed)]
        nodes = {
            name: kept(node.Node(recorder.endpoint, f"{folder}/{how}", {"heat.prefetch": how}, 1, catalogs=watched))
            for name, how in [("nilas without prefetch", "off"), ("nilas", "on")]
        }
        ways = {"direct": recorder.endpoint, "nginx-slice": sliced, **{name: it.endpoint for name, it in nodes.items()}}
        connections = {name: engine.attach_duckdb(seaweed, endpoint) for name, endpoint in ways.items()}
        for number in range(arguments.rounds):
            name = f"t{number}"
            table = compaction.make(catalog, name, rows_a_file=arguments.rows_a_file)
            _tell(nodes, table)
            for way, connection in connections.items():
                expected = compaction.wave(connection, name)
                seen[way]["before"].append(_waves(connection, recorder, name, expected, WAVES))
            compaction.rewrite(seaweed, name)
            _tell(nodes, table.refresh())
            for way, connection in connections.items():
                seen[way]["first_after"].append(_waves(connection, recorder, name, expected, 1))
                seen[way]["settled"].append(_waves(connection, recorder, name, expected, WAVES))
    return seen


def _tell(nodes, table):
    """Has the nodes hear of a commit, and do what they do about it."""
    for each in nodes.values():
        watch.hint_at(each, table.name()[-1])
        watch.wait_until_warm(each, {table.name()[-1]: table.metadata_location})
        watch.wait_for_jobs(each)


def _waves(connection, recorder, name, expected, count):
    """The median wave's milliseconds and origin requests."""
    waves = []
    for _ in range(count):
        mark, began = recorder.mark(), time.monotonic()
        assert compaction.wave(connection, name) == expected
        waves.append(((time.monotonic() - began) * 1000, len(recorder.since(mark))))
    return statistics.median_low(waves)


if __name__ == "__main__":
    main()
