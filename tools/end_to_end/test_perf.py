"""The performance harness against real servers. No figure is judged by wall-clock time."""

import collections
import contextlib
import csv
import html
import http.server
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import threading
import time
import xml.etree.ElementTree
from pathlib import Path

import pytest

from lakehouse import machine, programs
from lakehouse.day import optimum
from lakehouse.day import trace as day_trace
from lakehouse.node import SERVER, quiet_environment
from lakehouse.recorder import BINARIES, REPOSITORY

NODE = f"--server-binary={SERVER}"
BRIEF = ["--rounds=1", "--duration-ms=50", "--warm-up-ms=0"]
CERTIFICATES = REPOSITORY / "net" / "tests" / "tls"


def needs(program, *packages):
    try:
        return programs.debian(program, *packages)
    except programs.Missing as missing:
        pytest.skip(str(missing))


def perf(*arguments, status=0, **variables):
    environment = {**quiet_environment(), "PATH": os.environ["PATH"] + ":/usr/sbin", **variables}
    done = subprocess.run([BINARIES / "nilas-perf", *arguments], env=environment, capture_output=True, text=True)
    assert done.returncode == status, done.stdout + done.stderr
    return done


def recorded(folder, *arguments, **variables):
    done = perf(*arguments, f"--record={folder}", **variables)
    with open(re.search("^record: (.*)", done.stderr, re.MULTILINE)[1]) as file:
        return json.load(file)


def save(path, text):
    path.write_text(text)
    path.chmod(0o755)
    return path


def test_a_mixed_load_over_tls_counts_what_the_node_counts(origin, start_behind, needs_node, tmp_path):
    origin.boto3().create_bucket(Bucket="perf-mixed")
    keys = {"tls.certificate": CERTIFICATES / "certificate.pem", "tls.private_key": CERTIFICATES / "key.pem"}
    node = start_behind(keys=keys, ca_bundle=str(CERTIFICATES / "authority.pem"))
    endpoint = node.endpoint
    secrets = {"AWS_ACCESS_KEY_ID": endpoint.access_key, "AWS_SECRET_ACCESS_KEY": endpoint.secret_key}
    load = ["load", f"--endpoint=https://localhost:{endpoint.port}", "--bucket=perf-mixed", *BRIEF]
    assert "--ca-bundle" in perf(*load, status=1, **secrets).stderr
    load.append(f"--ca-bundle={endpoint.ca_bundle}")
    assert "set AWS_ACCESS_KEY_ID" in perf(*load, status=1).stderr
    assert re.search("--populate.*NoSuchKey", perf(*load, status=1, **secrets).stderr)
    load += ["--populate", "--mix=get=6,head=2,put=1,multipart=1", "--range=4KiB", "--parts=1", "--part-size=300KiB"]
    load += ["--rate=1000", "--threads=2", "--no-busy-poll", f"--admin=127.0.0.1:{node.admin_port}"]
    record = recorded(tmp_path, *load, f"--server-pid={node.pid}", **secrets)
    (series,) = record["series"]
    counts = {operation: sum(histogram["count"]) for operation, histogram in series["latency"].items()}
    assert set(counts) == {"get", "head", "put", "multipart"} and sum(counts.values()) == 50
    # Each of the 16 objects was uploaded and preloaded; a multipart upload is three requests.
    assert node.served_requests() == 2 * 16 + 50 + 2 * counts["multipart"]
    assert series["rounds"][0]["origin_requests"] >= counts["put"] + 3 * counts["multipart"]
    assert series["rounds"][0]["cpu_us"] > 0
    stored = origin.boto3().list_objects_v2(Bucket="perf-mixed")["Contents"]
    assert {each["Size"] for each in stored} == {64 << 10, 300 << 10}
    assert not any(private in json.dumps(record) for private in [*secrets.values(), "localhost", "perf-mixed"])


def test_a_trace_is_replayed_and_its_read_amplification_measured(tmp_path):
    reads = "".join(f"{number},4000,0,1000\n" for number in range(10))
    trace = save(tmp_path / "trace.csv", "object,length,start,end\n" + reads)
    load = ["load", NODE, f"--trace={trace}", "--no-preload", "--rate=200", *BRIEF[1:]]
    # The second round reads the same bytes again, from the cache.
    for rounds, amplification in [(1, 4), (2, 2)]:
        last = recorded(tmp_path, *load, f"--rounds={rounds}")["series"][0]["rounds"][-1]
        assert (last["requests"], last["origin_requests"], last["read_amplification"]) == (10, 10, amplification)


@pytest.mark.parametrize("stalled_round", [0, 1])
def test_a_stall_at_the_end_of_the_warm_up_or_a_round_delays_the_next_rounds(tmp_path, stalled_round):
    seen = []

    class Handler(http.server.BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_HEAD(self):
            seen.append(self.path)
            if len(seen) == 10 * (stalled_round + 1):
                time.sleep(1)
            self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 65536\r\n\r\n")

    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.handle_request, daemon=True).start()
        load = ["load", f"--endpoint=http://127.0.0.1:{server.server_port}", "--no-sign-request", "--no-preload", "--mix=head"]
        load += ["--connections=1", "--rate=100", "--no-busy-poll", "--warm-up-ms=100", "--duration-ms=100", "--rounds=3"]
        rounds = recorded(tmp_path, *load)["series"][0]["rounds"]
    assert len(seen) == 40 and [figures["requests"] for figures in rounds] == [10] * 3
    # A lower bound: a busy machine can only add to it.
    assert all(figures["p50_us"] > 700_000 for figures in rounds[stalled_round:])


# A shard reads the clock for every request.
COPY_UNDER_A_LOCK = """
#define _GNU_SOURCE
#include <pthread.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>
pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
char from[4 << 20], to[4 << 20];
int clock_gettime(clockid_t clock, struct timespec *time) {
    pthread_mutex_lock(&lock);
    memcpy(to, from, sizeof to);
    pthread_mutex_unlock(&lock);
    return syscall(SYS_clock_gettime, clock, time);
}
"""


@pytest.mark.long
def test_compare_catches_a_server_with_an_extra_copy_under_a_lock(tmp_path):
    library = tmp_path / "slow.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-o", library, "-"], input=COPY_UNDER_A_LOCK, text=True, check=True)
    slowed = save(tmp_path / "slowed", f'#!/bin/sh\nLD_PRELOAD={library} exec {SERVER} "$@"\n')
    compare = ["compare", SERVER, slowed, "--cases=get-4k-c16", "--duration-ms=40", "--warm-up-ms=10", "--no-record"]
    assert "--rounds 9" in perf(*compare, "--rounds=8", status=1).stderr
    assert "regression: get-4k-c16 CPU µs/req +" in perf(*compare, "--rounds=14", status=1).stderr


@pytest.fixture(scope="module")
def baseline(tmp_path_factory):
    needs("nginx", "nginx-light")
    return recorded(tmp_path_factory.mktemp("baseline"), "baseline", NODE, *BRIEF, NILAS_PERF_COMMIT="1111111")


def test_records_are_compared_relative_to_nginx(baseline, tmp_path):
    def variant(name, slower):
        series = []
        for each in baseline["series"]:
            (figures,) = each["rounds"]
            cpu_us = figures["cpu_us"] * (1.2 if slower(each["case"], each["server"]) else 1)
            series.append({**each, "rounds": [{**figures, "cpu_us": cpu_us}] * 8})
        return save(tmp_path / f"{name}.json", json.dumps({**baseline, "series": series}))

    before = variant("before", lambda *_: False)
    perf("compare", before, variant("slower-machine", lambda *_: True))
    after = variant("slower-node", lambda *names: names == ("head-c16", "nilas"))
    assert perf("compare", before, after, status=1).stderr.endswith("regression: head-c16 nilas CPU µs/req × nginx +20.0 %\n")
    assert "better" in perf("compare", after, before).stdout
    empty = save(tmp_path / "empty.json", json.dumps({**baseline, "series": []}))
    assert "B lacks" in perf("compare", before, empty, status=1).stderr


def edited(path, record, figures={}, **fields):
    series = [{**each, "rounds": [{**each["rounds"][0], **figures}] * 8, **fields} for each in record["series"]]
    return save(path, json.dumps({**record, "series": series}))


@pytest.mark.parametrize("kind", ["errors", "unsent"])
def test_a_rising_share_of_failures_is_a_regression_and_is_shown(baseline, tmp_path, kind):
    none, few, similar, many = (edited(tmp_path / f"{n}.json", baseline, {"requests": 1000 - n, kind: n}) for n in [0, 10, 11, 40])
    assert f"{kind} rose from 1 % to 4 %" in perf("compare", few, many, status=1).stderr
    perf("compare", none, few, status=1)
    perf("compare", few, similar)
    perf("compare", many, few)
    for record in [none, few]:
        perf("report", record, f"--output={tmp_path}/page")
        assert (f">{kind}</th>" in (tmp_path / "page").read_text()) == (record == few)


def test_the_report_skips_damaged_records(baseline, tmp_path):
    good = edited(tmp_path / "good.json", baseline)
    damaged = [save(tmp_path / "cut.json", good.read_text()[:200]), edited(tmp_path / "huge.json", baseline, {"cpu_us": 1e308})]
    for number, (steps, counts) in enumerate([([1, 2], [1]), ([], []), ([2**64 - 1], [1]), ([1, 1], [2**64 - 1] * 2)]):
        damaged.append(edited(tmp_path / f"{number}.json", baseline, latency={"get": {"step_ns": steps, "count": counts}}))
    warnings = perf("report", tmp_path, f"--output={tmp_path}/page").stderr
    assert "runs: 1<" in (tmp_path / "page").read_text()
    for record in damaged:
        assert f"{record} is damaged" in warnings and "is damaged" in perf("compare", good, record, status=1).stderr


def test_history_joins_only_runs_of_the_same_workload(tmp_path):
    for size, rounds, has_history in [("4KiB", 1, False), ("8KiB", 1, False), ("8KiB", 2, True)]:
        recorded(tmp_path, "load", NODE, *BRIEF[1:], f"--size={size}", f"--rounds={rounds}")
        perf("report", tmp_path, f"--output={tmp_path}/page")
        assert ("History" in (tmp_path / "page").read_text()) == has_history
    assert sorted(file.suffix for file in tmp_path.iterdir()) == ["", ".json", ".json", ".json"]


PROBE = """<script>
const all = (selector, root = document) => [...root.querySelectorAll(selector)];
const box = element => element.getBoundingClientRect();
const inside = (a, b) => a.left >= b.left && a.right <= b.right && a.top >= b.top && a.bottom <= b.bottom;
const overlap = (a, b) => a.left < b.right && b.left < a.right && a.top < b.bottom && b.top < a.bottom;
const red = colour => Number(colour.match(/\\d+/)[0]);
document.title = JSON.stringify({
  plots: all("svg").map(svg => svg.getAttribute("aria-label")),
  clipped: all("text, polyline, .mark").filter(it => !inside(box(it), box(it.closest("svg")))).map(it => it.outerHTML),
  overlapping: all("text").filter(a => all("text", a.closest("svg")).some(b => a != b && overlap(box(a), box(b)))).map(it => it.outerHTML),
  blank: all("polyline").filter(it => box(it).width == 0 || getComputedStyle(it).stroke == "none").length,
  scrolls: document.documentElement.scrollWidth > innerWidth,
  backgrounds: [getComputedStyle(document.body).backgroundColor, getComputedStyle(all(".paper")[0]).fill].map(red),
  foreign: all("i, [src], link").length,
});
</script>"""


@pytest.mark.sample("True-500")
@pytest.mark.parametrize("is_dark, width", [(False, 1300), (True, 500)])
def test_the_report_renders_in_a_browser(baseline, tmp_path, is_dark, width):
    chromium = needs("chromium")
    # On a starved machine a round may hold one request, which makes no curve.
    latency = {"get": {"step_ns": [90_000, 60_000, 9_000_000], "count": [9000, 990, 10]}}
    series = [{**each, "latency": {**each["latency"], "put": latency["get"]}} for each in baseline["series"]]
    save(tmp_path / "old.json", json.dumps(baseline))
    save(tmp_path / "new.json", json.dumps({**baseline, "series": series, "date_utc": "3000", "commit": "<i>2222"}))
    page = tmp_path / "report.html"
    perf("report", tmp_path, f"--output={page}", f"--svg={tmp_path}")
    save(page, page.read_text() + PROBE)
    flags = ["--headless", "--no-sandbox", "--disable-gpu", "--disable-background-networking", "--dump-dom"]
    flags += [f"--user-data-dir={tmp_path}/profile", f"--window-size={width},900"]
    flags.append(f"--blink-settings=preferredColorScheme={0 if is_dark else 1}")
    dom = subprocess.run([chromium, *flags, page.as_uri()], capture_output=True, text=True, check=True).stdout
    seen = json.loads(html.unescape(re.search("<title>(.*?)</title>", dom)[1]))
    plots = seen.pop("plots")
    titles = collections.Counter(plot.split(":")[0] for plot in plots)
    assert titles == dict.fromkeys(["History", *baseline["settings"]["cases"]], 4)
    assert all((red < 128) == is_dark for red in seen.pop("backgrounds"))
    assert not any(seen.values()), seen
    files = [xml.etree.ElementTree.parse(file).getroot() for file in tmp_path.glob("*.svg")]
    assert sorted(svg.get("aria-label") for svg in files) == sorted(plots)


@pytest.fixture
def peers():
    needs("nginx", "nginx-light")
    needs("varnishd", "varnish")
    peers = ["direct", "nginx", "nginx-slice", "varnish"]
    if os.access("/dev/fuse", os.W_OK) and needs("s3fs"):
        peers.append("s3fs")
    return peers


def programs_in_session(session):
    found = set()
    for path in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            name, rest = (path / "stat").read_text().split("(", 1)[1].rsplit(") ", 1)
            if rest[0] != "Z" and int(rest.split()[3]) == session:
                found.add(name)
    return found


@pytest.mark.sample("killpg-*")
@pytest.mark.parametrize("send, number", [(os.killpg, signal.SIGINT), (os.kill, signal.SIGTERM), (os.kill, signal.SIGHUP)])
def test_a_signal_leaves_no_process_mount_or_folder(peers, send, number):
    # Not under tmp_path, which the servers' unprivileged workers cannot enter.
    with tempfile.TemporaryDirectory() as folder:
        os.chmod(folder, 0o755)
        command = ["env", "--default-signal", f"TMPDIR={folder}", f"PATH={os.environ['PATH']}:/usr/sbin", BINARIES / "nilas-perf"]
        command += ["peers", NODE, "--cases=get-4k-c16", f"--peers={','.join(peers)}", f"--memory-folder={folder}", "--no-record"]
        with subprocess.Popen(command, env=quiet_environment(), start_new_session=True) as process:
            mounts = Path("/proc/mounts")
            while not (folder in mounts.read_text() if "s3fs" in peers else "varnishd" in programs_in_session(process.pid)):
                assert process.poll() is None
                time.sleep(0.05)
            assert len(programs_in_session(process.pid)) > 1
            send(process.pid, number)
        assert (process.returncode, programs_in_session(process.pid), os.listdir(folder)) == (-number, set(), [])
        assert folder not in mounts.read_text()


def test_a_signal_leaves_nothing_of_the_wave(tmp_path):
    python = save(tmp_path / "python", '#!/bin/sh\ntouch "$TMPDIR/table" && kill $PPID && exec sleep 60\n')
    perf("wave", NODE, status=-signal.SIGTERM, NILAS_PYTHON=python, TMPDIR=tmp_path)
    assert os.listdir(tmp_path) == ["python"]


@pytest.mark.long
def test_every_peer_serves_the_same_objects_warm(peers, tmp_path):
    record = recorded(tmp_path, "peers", NODE, *BRIEF, "--cases=get-64k-c16", f"--peers={','.join(peers)}")
    assert {series["server"] for series in record["series"] if series["rounds"][0]["requests"]} == {"nilas", *peers}


def with_spare_cores(*aims):
    return aims if len(os.sched_getaffinity(0)) >= 4 else [None] * len(aims)


@pytest.mark.long
def test_bars_prints_one_line_and_goes_on_after_a_group_fails(tmp_path):
    needs("nginx", "nginx-light")
    bars = ["--", "bars", "--json", NODE, *BRIEF, f"--record={tmp_path}", f"--folder={tmp_path}/missing"]
    wave = {"name": "wave/total", "value": 2.0, "aim": 1.0, "met": False}
    python = save(tmp_path / "python", f"#!/bin/sh\necho '{json.dumps({'ratios': [wave]})}'\n")
    done = perf(*bars, "--only=warm,tail,shards,idle,disk,wave", "--mebibytes=64", status=1, NILAS_PYTHON=python)
    (line,) = map(json.loads, done.stdout.splitlines())
    *measured, disk, last = line["ratios"]
    assert (disk, last) == ({"name": "disk", "value": None, "aim": None, "met": False}, wave)
    assert [ratio["aim"] for ratio in measured] == [0.65, 1.3, 1, 1.1, 1, 0.65, 1, *with_spare_cores(5, 1.1, 1.1), 0.01], done.stderr
    assert all(ratio["met"] == (ratio["aim"] is None or ratio["value"] <= ratio["aim"]) for ratio in measured)
    assert 0.2 < line["figures"]["shards/spread-4k-c64/hop-share"] < 0.8
    floors = ["shards/spread-4k-c64/nginx-cpu-two-vs-one", "tail/get-64k-half-load/nginx-p99.9-vs-p50", "tail/machine-stalls/p99.9-us"]
    assert all(line["figures"][name] > 0 for name in floors)
    assert json.loads(next(tmp_path.glob("*-bars.json")).read_text())["ratios"] == line["ratios"]
    perf(*bars, "--only=wave", NILAS_PYTHON=python)
    assert "wave/total" in perf(*bars, "--only=wave", "--gate", status=1, NILAS_PYTHON=python).stderr


@pytest.mark.long
@pytest.mark.timeout(900)
def test_every_data_path_is_measured_on_its_own_tier_beside_its_peer(tmp_path):
    needs("nginx", "nginx-light")
    needs("fio")
    cases = "--cases=tls-4k,miss-1m,miss-https-1m,fills-64k,disk-4k"
    record = recorded(tmp_path, "bars", NODE, cases, "--rounds=1", "--duration-ms=500", f"--folder={tmp_path}")
    assert [ratio["aim"] for ratio in record["ratios"]] == [0.9, 1.2, 1, *with_spare_cores(2), 1.15, 0.45]
    assert record["figures"]["miss/miss-1m/origin-share"] >= 0.95
    assert record["figures"]["miss/miss-https-1m/origin-share"] >= 0.95
    assert record["figures"]["disk/disk-4k/device-bytes-per-byte"] >= 1


def test_a_cluster_is_compared_with_a_single_node(tmp_path):
    record = recorded(tmp_path, "cluster", NODE, *BRIEF, "--only=cold,put")
    assert [ratio["name"] for ratio in record["ratios"]] == ["cold/get-64k-c1/p50-vs-single", "put/put-4k-c1/p50-vs-single"]
    assert len(record["series"]) == 4 and {series["server"] for series in record["series"]} == {"cluster", "single"}
    assert all(series["rounds"][0]["p50_us"] >= 30_000 for series in record["series"]), "the origin's latency is included"


@pytest.mark.long
def test_a_peer_hit_counts_the_cpu_time_of_both_nodes(tmp_path):
    record = recorded(tmp_path, "cluster", NODE, *BRIEF, "--only=peer")
    ratios = {ratio["name"]: ratio["value"] for ratio in record["ratios"]}
    for case in ["peer/get-64k-c1", "peer/get-8m-c4"]:
        member, peers, single = (record["figures"][f"{case}/{side}-cpu-us"] for side in ["member", "peers", "single"])
        assert peers > 0 and ratios[f"{case}/total-cpu-vs-single"] == pytest.approx((member + peers) / single, rel=0.01)


@pytest.mark.long
@pytest.mark.timeout(900)
def test_a_large_node_is_measured_against_every_target(tmp_path):
    programs.iceberg_compaction()
    done = perf("large-node", NODE, "--json", "--mappings=10000", f"--record={tmp_path}", NILAS_PYTHON=sys.executable)
    ratios = json.loads(done.stdout)["ratios"]
    assert [ratio["aim"] for ratio in ratios] == [550, 2, 0, 0.5, *[0.7, 1.3] * 2, 1.1, 3, *[2] * 4, 280, 5.67]
    assert ratios[0]["met"] == (ratios[0]["value"] >= 550)
    (record,) = tmp_path.glob("*-large-node.csv")
    assert all(f"# {ratio['name']}: {ratio['value']}\n" in record.read_text() for ratio in ratios)


@pytest.mark.long
@pytest.mark.timeout(300)
def test_throttling_is_measured_against_every_target():
    done = perf("throttling", NODE, "--json", "--rounds=1", "--seconds=1", "--no-record", NILAS_PYTHON=sys.executable)
    ratios = json.loads(done.stdout)["ratios"]
    assert [ratio["aim"] for ratio in ratios] == [0.9, 0, 0.9, 0, 0.9, 0]
    assert all(ratio["value"] > 0 for ratio in ratios if ratio["aim"])


@pytest.mark.long
@pytest.mark.timeout(300)
def test_operations_are_measured_against_every_target_with_the_worst_gap_first():
    needs("nginx", "nginx-light")
    flags = ["--rounds=1", "--download-mib=8", "--slow-clients=20", "--links=90mbps-tls", "--json", "--no-record"]
    flags += [f"--baseline-binary={SERVER}", "--cases", "range-4k", "put-4k", "multipart-16m", "delete-1000", "list-10"]
    command = [sys.executable, "-m", "lakehouse.operations", NODE, *flags]
    ratios = json.loads(subprocess.check_output(command, cwd=Path(__file__).parent))["ratios"]
    targets = collections.Counter(ratio["name"].partition("/")[0] for ratio in ratios)
    assert targets == {"small": 4, "large": 1, "download": 1, "baseline": 6, "requests": 5, "slow-clients": 1}
    gaps = [ratio["value"] / ratio["aim"] for ratio in ratios]
    assert gaps == sorted(gaps, reverse=True) and gaps[-1] > 0


@pytest.mark.long
@pytest.mark.timeout(600)
def test_repeated_queries_are_measured_against_every_target_and_fetch_no_body():
    flags = ["--scale=0.01", "--rounds=1", "--wait=0", "--json", "--no-record"]
    ratios = json.loads(perf("repeated", NODE, *flags, NILAS_PYTHON=sys.executable).stdout)["ratios"]
    # The other counts include hedged requests, whose number depends on timing.
    exact = [ratio for ratio in ratios if ratio["aim"] == 0 or ratio["name"] == "delta/requests-vs-direct"]
    assert (len(ratios), len(exact)) == (18, 9)
    assert [ratio for ratio in exact if not ratio["met"]] == []


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_a_working_day_is_measured_against_every_target_and_its_trace_replayed(tmp_path):
    trace, plot = tmp_path / "trace.csv", tmp_path / "day.svg"
    flags = [NODE, "--json", f"--record={tmp_path}"]
    day = json.loads(perf("day", "--scale=1", f"--trace={trace}", f"--plot={plot}", *flags, NILAS_PYTHON=sys.executable).stdout)
    counted = [*[0.02] * 4, 1.3, 1.3, 1.3, 4, *[0.02] * 5]
    assert [ratio["aim"] for ratio in day["ratios"]] == [*counted, 0.02, 1.3, 0.5, 0.6, *[0.8] * 4, *[0.5] * 15] * 2
    fetched = {side: day["figures"][f"{side}/origin-mib"] for side in ("optimum", "memory", "device", "nginx", "direct")}
    assert min(fetched, key=fetched.get) == "optimum" and fetched["nginx"] < fetched["direct"]
    assert len(xml.etree.ElementTree.parse(plot).findall(".//{*}polyline")) == 6
    (record,) = tmp_path.glob("*-day.csv")
    assert all(f"# {ratio['name']}: {ratio['value']}\n" in record.read_text() for ratio in day["ratios"])
    replayed = json.loads(perf("day", f"--replay={trace}", *flags, NILAS_PYTHON=sys.executable).stdout)
    assert [ratio["aim"] for ratio in replayed["ratios"]] == [*counted, 1.3] * 2
    assert replayed["figures"]["optimum/origin-mib"] == fetched["optimum"]


def test_the_recorded_day_has_the_same_optimum_in_both_replays(tmp_path):
    # `replay` counts every read, and knows nothing of uploads.
    day = day_trace.load(REPOSITORY / "perf" / "trace" / "day.csv")
    day.steps = [step for step in day.steps if step.kind.is_counted and step.reads]
    sectors = {
        (read.file, index)
        for step in day.steps
        for read in step.reads
        for index in range(read.start >> 16, ((read.start + read.taken_bytes - 1) >> 16) + 1)
    }
    day.cache_bytes = (len(sectors) << 16) * 5 // 100
    path = save(tmp_path / "day.csv", day.text())
    perf("replay", f"--trace={path}", "--shares=5", "--policies=lru", f"--record={tmp_path}")
    (record,) = tmp_path.glob("*-replay.csv")
    best, lru = csv.DictReader(line for line in record.read_text().splitlines() if not line.startswith("#"))
    assert int(best["origin_bytes"]) == sum(optimum.origin_bytes(day)) < int(lru["origin_bytes"])


@pytest.mark.long
@pytest.mark.timeout(600)
def test_write_back_is_measured_against_every_target(tmp_path):
    programs.iceberg_compaction()
    record = recorded(tmp_path, "write-back", NODE, "--quick", f"--folder={tmp_path}")
    assert sorted(ratio["aim"] for ratio in record["ratios"]) == [0.1, 0.35, 0.5, 0.5, 0.5, 0.55, 0.8, 1, 1.05, 4]
    figures = record["figures"]
    assert figures["small/put-4k/relayed-p50-us"] >= 30_000, "the origin's latency is included"
    assert figures["large/put-64m/relayed-p50-us"] >= (64 << 20) / 90, "the origin's rate is included"
    assert figures["dirty/put-64m/stored-MiB"] >= 96 and figures["encode/4+2/MBps-per-core"] > 0


def test_write_back_is_not_measured_on_stores_in_memory():
    with tempfile.TemporaryDirectory(dir="/dev/shm") as folder:
        refused = perf("write-back", NODE, "--no-record", f"--folder={folder}", status=1)
    assert "name a folder on a disk with --folder" in refused.stderr


@pytest.mark.alone
def test_a_warm_get_takes_at_most_three_tenths_of_a_system_call(tmp_path):
    probe = [needs("perf", "linux-perf"), "stat", "-e", "raw_syscalls:sys_enter", "true"]
    if subprocess.run(probe, capture_output=True).returncode:
        machine.require_root()
        pytest.skip("this kernel cannot count system calls: perf needs the tracepoint raw_syscalls:sys_enter")

    def calls(ring, rounds):
        load = ["load", NODE, "--size=4KiB", "--connections=16", "--counters", "--duration-ms=200", "--warm-up-ms=20"]
        (series,) = recorded(tmp_path, *load, f"--ring={ring}", f"--rounds={rounds}")["series"]
        return [figures["system_calls"] for figures in series["rounds"]]

    # The best round: a client that is descheduled makes the node sleep, which is a call.
    assert 0 < min(calls("io_uring", 5)) <= 0.3
    # The counter counts: with epoll, each request is a receive and a send.
    assert min(calls("epoll", 1)) >= 2
