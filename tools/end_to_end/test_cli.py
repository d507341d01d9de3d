"""`nilas status`, `top` and `config`, and what holds for every command: JSON, colours, pipes, help."""

import contextlib
import json
import os
import re
import signal
import subprocess
import threading
import tomllib

import pytest
import requests

from lakehouse import pki
from lakehouse.cli import NILAS, SECONDS_MAX, Terminal, admin, environment, nilas, nilas_json
from lakehouse.client import until
from lakehouse.endpoint import Endpoint
from lakehouse.node import SERVER, Node, configuration_text
from lakehouse.process import Child, free_ports, suspend
from lakehouse.recorder import REPOSITORY
from lakehouse.version import MIB

HOSTILE_KEY = "evil\x1b]0;owned\x07\x9b2J"
ESCAPED_KEY = r"evil\u{1b}]0;owned\u{7}\u{9b}2J"
COLOUR = re.compile(rb"\x1b\[\d+m")


@pytest.fixture()
def start(tmp_path):
    """Starts nodes before a directory with the bucket `lake`."""
    bucket, nodes = tmp_path / "origin" / "lake", []
    bucket.mkdir(parents=True)
    (bucket / "large").write_bytes(bytes(MIB))

    def start(keys=None, **options):
        keys = {"origin.path": bucket.parent, "cache.mutable_ttl": "1h", "origin.hedge": False, **(keys or {})}
        nodes.append(Node(None, tmp_path / f"node-{len(nodes)}", keys, **options))
        return nodes[-1]

    yield start
    for node in nodes:
        node.stop()


@pytest.fixture()
def disk(tmp_path):
    return {"disk.path": tmp_path, **{f"disk.{kind}_bytes": "128MiB" for kind in ("data", "metadata", "mapping")}}


def read(node):
    nilas("get", "s3://lake/large", env=environment(node.endpoint))


@contextlib.contextmanager
def traffic(node):
    done, s3 = threading.Event(), node.endpoint.boto3()
    s3.put_object(Bucket="lake", Key=HOSTILE_KEY, Body=b"small")

    def run():
        while not done.wait(0.05):
            for key in [HOSTILE_KEY] * 5 + ["large"]:
                s3.get_object(Bucket="lake", Key=key)["Body"].read()

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


def test_status_adds_up_nodes_and_prices_the_savings(start):
    nodes = [start({"prices.transfer_per_gb": "1024", "prices.currency": "EUR"}) for _ in range(2)]
    for node in [nodes[0]] * 4 + [nodes[1]] * 2:
        read(node)
    status = nilas_json("status", admin(*nodes), admin(nodes[0]))
    total, saved = status["total"], status["total"]["savings"]
    assert [each["hit_ratio"] for each in status["nodes"]] == [0.75, 0.5]
    assert (total["traffic"]["sent_bytes"], saved["bytes"]) == (6 * MIB, 4 * MIB)
    assert total["tiers"][0]["budget_bytes"] == 2 << 30
    assert saved["requests"] > 0 and saved["money"] == {"EUR": pytest.approx(4, abs=0.001)}
    text = nilas("status", admin(*nodes), "--get-per-1000=1000").stdout
    assert "66.7 %" in text and f"4 MiB, {4 + saved['requests']}.00 EUR" in text, text


def test_status_counts_a_read_from_disk_as_a_hit(start, disk):
    keys = disk | {"cache.immutable_globs": ["**"]}
    node = start(keys)
    read(node)
    until("it is on disk", lambda: node.stats()["disk"]["written_bytes"] >= MIB, SECONDS_MAX)
    node.stop()
    node = start(keys)
    until("it has recovered", lambda: node.stats()["node"]["phase"] == "ready", SECONDS_MAX)
    read(node)
    total = nilas_json("status", admin(node))["total"]
    assert total["hit_ratio"] == 1 and total["traffic"]["disk_bytes"] >= MIB
    assert [each["tier"] for each in node.stats()["clients"]["latencies"]] == ["disk"]
    assert "disk data" in nilas("status", admin(node)).stdout


def test_status_shows_the_other_nodes_when_one_is_down(start):
    up, down = start(), start()
    suspend(down.pid)
    try:
        assert "timed out" in nilas("status", admin(down), "--timeout=100ms", status=3).stderr
    finally:
        os.kill(down.pid, signal.SIGCONT)
    down.stop()
    assert [each["state"] for each in nilas_json("status", admin(down, up), status=3)["nodes"]] == ["unavailable", "ready"]
    assert re.search("(?s)unavailable.*ready.*refused", nilas("status", admin(down, up), status=3).stdout)
    assert json.loads(nilas("top", admin(down), "--json", status=3).stderr)["error"]["kind"] == "unreachable"
    assert "not a Nilas admin port" in nilas("status", "--admin", up.endpoint.url, status=1).stderr
    assert "--endpoint" in nilas("ls", "--no-sign-request", f"--endpoint=http://127.0.0.1:{up.admin_port}", status=1).stderr


def test_status_fails_while_the_origin_does(tmp_path):
    node = Node(Endpoint(free_ports(1)[0], "access", "secret"), tmp_path)

    def is_reported():
        nilas("head", "s3://lake/large", env=environment(node.endpoint), status=1)
        done = nilas("status", admin(node), status=None)
        return done.returncode == 1 and "origin failing" in done.stdout

    try:
        until("the open circuit breaker is reported", is_reported, SECONDS_MAX)
    finally:
        node.stop()


def test_an_admin_port_with_tls_and_a_token(tmp_path):
    root, [port], token = pki.Certificate(is_ca=True), free_ports(1), "admin-token-0123456789"
    keys = {"server.listen": "127.0.0.1:0", "server.admin": f"127.0.0.1:{port}", "server.admin_token": token}
    keys |= {"origin.path": tmp_path, "tls.admin": True, **pki.Certificate(root).install(tmp_path)}
    file, log = tmp_path / "nilas.toml", tmp_path / "log"
    file.write_text(configuration_text(keys, []))
    (tmp_path / "token").write_text(token + "\n")
    status = ["status", f"--admin=https://127.0.0.1:{port}", "--ca-bundle", pki.write(tmp_path / "ca.pem", root.pem)]
    with Child("the node", [SERVER, "--config", file], log, environment(), lambda: "serves S3" in log.read_text()):
        nilas(*status, env=environment(NILAS_ADMIN_TOKEN=token))
        nilas(*status, env=environment(NILAS_SERVER_ADMIN_TOKEN_FILE=tmp_path / "token"))
        nilas(*status, "--token-file", tmp_path / "token", env=environment(NILAS_ADMIN_TOKEN="wrong"))
        assert "needs a token" in nilas(*status, env=environment(NILAS_ADMIN_TOKEN=""), status=4).stderr
        assert "refuses the token" in nilas(*status, "--token=wrong", status=4).stderr
        assert "--ca-bundle" in nilas(*status[:2], status=3).stderr


def test_top_reports_the_interval_not_the_lifetime(start):
    node = start()

    def frame(*flags):
        return nilas_json("top", admin(node), "-n1", "-d300ms", *flags)

    def is_busy():
        now = frame("--sort=bytes")
        keys = [each["name"] for each in now["keys"]]
        has_hits = any(each["source"] == "memory" and 0 < each["p50_us"] <= each["p99_us"] for each in now["latencies"])
        return has_hits and now["hit_ratio"] == 1 and keys == ["lake/large", f"lake/{HOSTILE_KEY}"]

    with traffic(node):
        until("top shows the traffic", is_busy, SECONDS_MAX)
        until("top sorts by requests", lambda: "evil" in str(frame()["keys"][:1]), SECONDS_MAX)
    until("top shows none", lambda: frame()["latencies"] == [], SECONDS_MAX)
    text = nilas("top", admin(node), "-n2", "-d100ms").stdout
    assert text.count("nilas top") == 2 and "\x1b" not in text


def test_control_characters_in_keys_are_escaped(start):
    node = start()
    with traffic(node), Terminal("top", admin(node), "-d100ms") as terminal:
        terminal.expect(ESCAPED_KEY.encode())
        assert b"\x07" not in terminal.output
    for arguments in (["ls", "s3://lake"], ["head", f"s3://lake/{HOSTILE_KEY}"]):
        assert ESCAPED_KEY in nilas(*arguments, env=environment(node.endpoint)).stdout


@pytest.mark.parametrize("how", [b"q", b"\x03", signal.SIGTERM, signal.SIGINT])
def test_top_restores_the_terminal(start, how):
    with Terminal("top", admin(start())) as terminal:
        assert b"\x1b[?1049h" in terminal.expect(b"q quit") and terminal.mode() != terminal.original_mode
        (terminal.type if isinstance(how, bytes) else terminal.process.send_signal)(how)
        assert terminal.wait() == 0 and terminal.mode() == terminal.original_mode
        assert terminal.output.endswith(b"\x1b[?7h\x1b[?25h\x1b[?1049l")


def test_top_follows_resizes_and_keys_without_waiting_for_an_update(start):
    with Terminal("top", admin(start()), "-d1h", "--color=never") as terminal:
        terminal.expect(b"p pause")
        for rows, columns in [(10, 30), (1, 1), (50, 200)]:
            terminal.resize(rows, columns)
            lines = re.findall(rb"\x1b\[\d+;1H\x1b\[K([^\x1b]*)", terminal.expect(b"[%d;1H\x1b[Kq" % rows))
            assert len(lines) == rows and max(map(len, lines)) <= columns
        terminal.type(b"sp")
        terminal.expect(b"s sort by requests   p resume")


def test_top_outlives_a_restart_of_the_node(start):
    node = start()
    with Terminal("top", admin(node), "-d100ms") as terminal:
        terminal.expect(b"q quit")
        node.stop()
        terminal.expect(b"does not respond")
        start({"cache.data_bytes": "768MiB"}, ports=(node.endpoint.port, node.admin_port))
        terminal.expect(b"768 MiB")


@pytest.mark.parametrize("name", ["server.pin", "cache.write_allocate", "wal.durability"])
def test_no_default_is_shown_that_would_act_differently_if_it_were_set(name):
    text = nilas("config", "explain", name).stdout
    assert "default    none" in text and "effective  not set" in text
    assert f"\n{name.split('.')[1]} = " not in nilas("config", "check", "--show").stdout


def test_config_check_and_explain(tmp_path):
    file = tmp_path / "nilas.toml"
    file.write_text('cache.data_bytes = "2GiB"\nserver.admin_token = "very-secret-0123456789"\n')
    env = environment(NILAS_CONFIG=file, NILAS_LOG_LEVEL="info", NILAS_ADMIN_TOKEN="for the command")
    shown = tomllib.loads(nilas("config", "check", "--show", "--", "--server.shards", 1, env=env).stdout)
    assert (shown["cache"]["data_bytes"], shown["log"]["level"], shown["server"]["shards"]) == ("2GiB", "info", 1)
    for name in ("cache.data_bytes", "NILAS_CACHE_DATA_BYTES"):
        [entry] = nilas_json("config", "explain", name, env=env)
        assert entry["effective"] == {"value": "2GiB", "source": f"{file}:1"}
    everything = nilas("config", "explain", env=env).stdout + str(nilas_json("config", "check", file))
    assert "server.admin_token" in everything and "very-secret" not in everything
    assert "did you mean disk.path" in nilas("config", "explain", "disk.pth", status=2).stderr
    file.write_text('cache.data_bytes = "much"\nserver.shard = 1\n')
    errors = nilas_json("config", "check", file, status=1)["errors"]
    assert [each.split(": ")[0] for each in errors] == [f"{file}:1", f"{file}:2"]
    assert "unknown" in nilas("config", "explain", "cache", env=env).stdout


@pytest.mark.parametrize(
    ("flags", "variables", "is_coloured"),
    [
        ([], {}, True),
        ([], {"NO_COLOR": "1"}, False),
        ([], {"TERM": "dumb"}, False),
        (["--color=never"], {}, False),
        (["--color=always"], {"NO_COLOR": "1"}, True),
        (["--json"], {}, False),
    ],
)
def test_colours_on_a_terminal(flags, variables, is_coloured):
    with Terminal("config", "check", *flags, env=environment(**variables)) as terminal:
        assert terminal.wait() == 0 and bool(COLOUR.search(terminal.output)) == is_coloured


@pytest.mark.long
def test_commands_print_json_and_plain_text_and_survive_a_closed_pipe(start, disk, tmp_path):
    node = start(disk)
    options = {"env": environment(node.endpoint), "cwd": tmp_path}
    nilas("credential", "create", "--file=keys.toml", **options)
    reader, closed = os.pipe()
    os.close(reader)

    def check(line, status=0):
        def run(*flags, **more):
            return nilas(*line.split(), *flags, status=status, **options, **more)

        assert json.loads(run("--json").stdout), line
        plain = run()
        assert plain.stdout and "\x1b" not in plain.stdout and not plain.stderr, line
        assert run(stdout=closed).stderr == "", line

    for line in ["status", "top -n1 -d100ms", "tables", "heat", "purge --bucket lake"]:
        check(f"{line} {admin(node)}")
    for line in ["ls", "head lake/large", "get lake/large copy", "put copy lake", "inspect ."]:
        check(line)
    assert nilas_json("trace", "record", "trace.csv", "--seconds=0", admin(node), **options)["reads"] == 0
    for line in ["get lake/large", f"top -d100ms {admin(node)}", "--help"]:
        assert nilas(*line.split(), stdout=closed, **options).stderr == ""
    node.stop()
    for line in ["cache verify .", "config check", "config explain", "connect", "completions zsh", "man pages"]:
        check(line)
    check("credential list --file=keys.toml")
    check("doctor --config=absent.toml", status=1)
    nilas("status", admin(node), stderr=closed, status=3)
    assert "rotate" in nilas("credential", "create", "--file=keys.toml", stdout=closed, status=1, **options).stderr
    os.close(closed)
    with open("/dev/full", "w") as full:
        assert "No space" in nilas("connect", stdout=full, status=1).stderr


def test_bash_completes_commands_flags_and_engines():
    for line, expected in {"doc": "doctor", "get --ran": "--range", "connect duc": "duckdb"}.items():
        words = ["nilas", *line.split()]
        script = f"""source <({NILAS} completions bash); COMP_WORDS=(nilas {line}); COMP_CWORD={len(words) - 1}
            _nilas nilas {words[-1]} {words[-2]}; echo $COMPREPLY"""
        assert subprocess.check_output(["bash", "-c", script], text=True).strip() == expected


def test_every_command_has_a_man_page_and_is_documented(tmp_path):
    manual = (REPOSITORY / "docs" / "CLI.md").read_text()
    pages = nilas_json("man", tmp_path)["files"]
    assert "nilas-config-explain.1" in pages and '.SH "EXIT CODES"' in (tmp_path / "nilas.1").read_text()
    assert ".SH EXAMPLES" in (tmp_path / "nilas-get.1").read_text()
    assert [page for page in pages if page.removesuffix(".1") not in manual.replace(" ", "-")] == []
    for code, meaning in re.findall(r"(?m)^  (\d+) +(.*)", nilas("--help").stdout):
        assert f"| {code} | {meaning} |" in manual


def test_the_reference_is_current():
    reference = REPOSITORY / "docs" / "CLI.md"
    marker = "<!-- Generated by tools/end_to_end/test_cli.py with NILAS_UPDATE_DOCS=1. -->\n\n"
    text = reference.read_text().partition(marker)[0] + marker + nilas("man", "--reference").stdout
    if os.environ.get("NILAS_UPDATE_DOCS"):
        reference.write_text(text)
    assert reference.read_text() == text, "run this test with NILAS_UPDATE_DOCS=1"


def test_help_lists_every_command_once_in_a_small_group(tmp_path):
    groups = [re.findall(r"(?m)^  (\S+)", group) for group in re.findall(r"Commands:\n((?:.+\n)+)", nilas("--help").stdout)]
    assert max(map(len, groups)) <= 6
    listed = [name for group in groups for name in group]
    assert len(set(listed)) == len(listed)
    for name in set(nilas_json("man", tmp_path)["files"]) - {"nilas.1"}:
        assert name.startswith(tuple(f"nilas-{command}" for command in listed))
    assert nilas("help").stdout == nilas("--help").stdout


@pytest.mark.long
def test_demo_prints_only_json_with_json():
    report = nilas_json("demo", "--once")
    assert report["cold"]["origin_requests"] > 0 == report["warm"]["origin_requests"]


def test_repricing_counts_bytes_that_were_fetched_in_vain(start):
    node = start({"prices.get_per_1000": 1, "prices.transfer_per_gb": 100, "cache.immutable_globs": ["**"]})
    s3 = node.endpoint.boto3()
    for _ in range(10):
        s3.get_object(Bucket="lake", Key="large", Range="bytes=0-9")["Body"].read()
    for flags in [], ["--get-per-1000=1"]:
        (money,) = nilas_json("status", admin(node), *flags)["total"]["savings"]["money"].values()
        assert 0 < money < 0.003


def test_metrics_without_a_token_refuse_a_rebound_domain(start):
    url = f"http://127.0.0.1:{start().admin_port}/metrics"
    for host, status in {"evil.example:9001": 403, "127.0.0.1.evil.example": 403, "localhost:1": 200, "[::1]:1": 200}.items():
        assert requests.get(url, headers={"Host": host}).status_code == status, host
