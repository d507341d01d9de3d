"""Savings, hottest keys, slow requests, the access log and traces; and that none of them discloses a secret."""

import dataclasses
import json
import os
import re
import socket
import time
import uuid

import pytest
import requests

from lakehouse import watch
from lakehouse.catalog_proxy import ANNOUNCEMENT, TABLES
from lakehouse.client import until
from lakehouse.handmade import Table
from lakehouse.monitoring import BODY, SECONDS_MAX, TOKEN, Collector, MonitoredNode
from lakehouse.node import run
from lakehouse.recorder import REPOSITORY
from lakehouse.scripted_catalog import ScriptedCatalog
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.wire import Question, Wire

pytestmark = pytest.mark.usefixtures("needs_node")

TRACE, PARENT = "4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7"
SAMPLED = f"00-{TRACE}-{PARENT}-01"
ALL_SLOW = {"monitoring.slow_request_threshold": "1us"}
NONE_SLOW = {"monitoring.slow_request_threshold": "1h"}


def lines(path):
    return [json.loads(line) for line in path.read_text().splitlines()]


def attributes(message):
    return {it.key: getattr(it.value, it.value.WhichOneof("value")) for it in message.attributes}


def test_savings_are_net_of_fetches_and_priced(tmp_path):
    with MonitoredNode(tmp_path, {"prices.get_per_1000": 0.5, "prices.transfer_per_gb": 2, "prices.currency": "EUR"}) as node:
        for _ in range(11):
            node.get()
        assert node.get(proof="none").status == 403
        money = pytest.approx(10 / 1000 * 0.5 + 10 * len(BODY) / 2**30 * 2)
        saved = {"requests": 10, "bytes": 10 * len(BODY), "balance": [10, 10 * len(BODY)]}
        assert node.stats()["savings"] == {**saved, "money": money, "currency": "EUR"}


def test_top_lists_fifty_keys_hottest_first_and_nothing_else_is_recorded_by_default(tmp_path):
    def is_ranked():
        for _ in range(30):
            node.get("/lake/b")
            node.get(f"/lake/{uuid.uuid4()}")
        keys = node.page("top")["keys"]
        if len(keys) != 50 or (keys[0]["bucket"], keys[0]["key"]) != ("lake", "b"):
            return False
        return keys[0]["bytes_per_second"] / keys[0]["requests_per_second"] == pytest.approx(len(BODY), rel=0.02)

    with MonitoredNode(tmp_path, NONE_SLOW) as node:
        until("the hot key leads", is_ranked, SECONDS_MAX)
        counted = [name for name, value in node.series().items() if "telemetry" in name and value]
        assert counted and all('sink="top"' in name for name in counted)


def test_the_latest_hundred_slow_requests_are_kept(tmp_path):
    with MonitoredNode(tmp_path, {**ALL_SLOW, "monitoring.top_samples_per_second": 0}) as node:
        for total in (60, 120):
            ids = [node.get().header("x-amz-request-id") for _ in range(60)]
            until("they are listed", lambda: node.page("slow") and node.records("slow", "delivered") == total, SECONDS_MAX)
        slow = node.page("slow")["requests"]
        assert len(slow) == 100 and [it["request_id"] for it in slow[:60]] == ids[::-1]
        assert slow[0]["client"].startswith("127.0.0.1:")
        assert node.page("top") == {"keys": [], "tables": []}


def test_the_access_log_describes_requests_survives_rotation_and_is_flushed_at_exit(tmp_path):
    log, rotated = tmp_path / "access.log", tmp_path / "access.log.1"
    with MonitoredNode(tmp_path, {"access_log.file": log}) as node:
        node.get()
        response = node.get(range="bytes=0-99", traceparent=SAMPLED)
        until("two lines", lambda: node.records("access_log", "delivered") == 2, SECONDS_MAX)
        log.rename(rotated)
        node.get("/lake/x%0A%22%1B", proof="none")
    (cold, warm), (rejected,) = lines(rotated), lines(log)
    assert (cold["tier"], cold["status"], cold["trace_id"]) == ("origin", 200, None)
    expected = {"operation": "GetObject", "bucket": "lake", "key": "a", "range": "bytes=0-99", "status": 206, "tier": "data"}
    assert warm.items() >= {**expected, "trace_id": TRACE, "access_key": node.endpoint.access_key}.items()
    assert warm["request_id"] == response.header("x-amz-request-id")
    assert 100 < warm["sent_bytes"] < 1000 and 0 < warm["first_byte_seconds"] <= warm["duration_seconds"]
    assert (rejected["key"], rejected["status"], rejected["code"]) == ('x\n"\x1b', 403, "AccessDenied")


def test_the_log_and_traces_are_sampled_at_their_ratios(tmp_path):
    log = tmp_path / "access.log"
    keys = {"access_log.file": log, "access_log.sample_ratio": 0.5, "tracing.sample_ratio": 0.125, "tracing.parent_based": False}
    with Collector() as collector, MonitoredNode(tmp_path, {**keys, **NONE_SLOW, "tracing.endpoint": collector.url}) as node:
        for _ in range(800):
            node.get(traceparent=SAMPLED)
        until("spans arrive", lambda: len(collector.spans()) > 40, SECONDS_MAX)
    # More than six standard deviations each way.
    assert 310 < len(lines(log)) < 490 and len(collector.spans()) < 165
    assert {line["weight"] for line in lines(log)} == {2}


def test_spans_are_valid_otlp_and_follow_a_valid_traceparent_of_an_accepted_caller(tmp_path):
    ignored = [SAMPLED[:-1] + "0", SAMPLED.upper(), SAMPLED + "-x", "ff" + SAMPLED[2:], SAMPLED[1:], "é"]
    ignored += [SAMPLED.replace(TRACE, "0" * 32), SAMPLED.replace(PARENT, "0" * 16)]
    keys = {"tracing.sample_ratio": 0, "tracing.service_name": "cache", "tracing.headers": "Authorization=Basic%20a+b=, x-team=7"}
    with Collector([503]) as collector, MonitoredNode(tmp_path, {**keys, "tracing.endpoint": collector.url}) as node:
        assert node.get(proof="none", traceparent=SAMPLED).status == 403
        assert {node.get(traceparent=header).status for header in ignored} == {200}
        before = time.time_ns() - 10**9
        node.get(traceparent=SAMPLED)
        node.get("/lake/none", traceparent=f"01-{TRACE}-{PARENT}-03-future")
        until("spans arrive after a retry", lambda: len(collector.spans()) >= 2, SECONDS_MAX)
    (hit, missing), request = collector.spans(), collector.accepted[0]
    assert (request.method, request.path) == ("POST", "/v1/traces")
    assert request.headers.items() >= {"content-type": "application/json", "authorization": "Basic a+b=", "x-team": "7"}.items()
    assert attributes(collector.resources()[0].resource)["service.name"] == "cache"
    assert (hit.trace_id.hex(), hit.parent_span_id.hex(), hit.name, hit.kind) == (TRACE, PARENT, "S3.GetObject", hit.SPAN_KIND_SERVER)
    assert len(hit.span_id) == 8 and hit.span_id not in (missing.span_id, hit.parent_span_id)
    assert before < hit.start_time_unix_nano < hit.events[0].time_unix_nano <= hit.end_time_unix_nano < time.time_ns()
    assert attributes(hit).items() >= {"aws.s3.key": "a", "http.response.status_code": 200, "nilas.tier": "data"}.items()
    assert missing.status.code == missing.status.STATUS_CODE_UNSET


def test_a_server_error_is_always_logged_and_marks_its_span(tmp_path):
    log = tmp_path / "access.log"
    keys = {"access_log.file": log, "access_log.sample_ratio": 0, "tracing.sample_ratio": 1, **NONE_SLOW}
    with Collector() as collector, MonitoredNode(tmp_path, {**keys, "tracing.endpoint": f"{collector.url}/v1/traces"}) as node:
        node.get()
        assert node.wire.ask(Question("GET", "/lake", "replication")).status == 501
        until("spans arrive", lambda: len(collector.spans()) == 2, SECONDS_MAX)
    (line,), (other, span) = lines(log), collector.spans()
    assert span.status.code == span.status.STATUS_CODE_ERROR and not span.parent_span_id
    assert other.trace_id.hex() != span.trace_id.hex() == line["trace_id"]
    assert collector.accepted[0].path == "/v1/traces"


def test_a_hung_log_file_and_collector_lose_records_but_stop_neither_requests_nor_shutdown(tmp_path):
    os.mkfifo(pipe := tmp_path / "pipe")
    with open(pipe, "r+b", buffering=0), socket.create_server(("127.0.0.1", 0)) as deaf:
        keys = {"access_log.file": pipe, "tracing.endpoint": f"http://127.0.0.1:{deaf.getsockname()[1]}", "tracing.sample_ratio": 1}
        with MonitoredNode(tmp_path, keys) as node:
            assert {node.get(range="bytes=0-0").status for _ in range(4800)} == {206}
            assert node.records("access_log", "dropped") and node.records("traces", "dropped")


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ("prices.get_per_1000 = -0.5", "a number from 0 to"),
        ("prices.get_per_1000 = nan", "a number from 0 to"),
        ("tracing.sample_ratio = 0.5", "there is no tracing.endpoint"),
        ('access_log = {file = "log", sample_ratio = 1.5}', "a number from 0 to 1,"),
        ('access_log.file = "none/log"', "set access_log.file"),
        ('tracing = {endpoint = "http://localhost", headers = "Bearer s3cr3t"}', "name=value"),
        ('tracing = {endpoint = "https://localhost", ca_bundle = "none.pem"}', "tracing.ca_bundle"),
    ],
)
def test_a_bad_setting_is_explained(tmp_path, settings, message):
    (tmp_path / "nilas.toml").write_text(settings)
    status, text = run(["--config=nilas.toml", "--listen=127.0.0.1:0", "--server.admin=127.0.0.1:0"], cwd=tmp_path)
    assert status == 1 and message in text and "s3cr3t" not in text, text


class SignatureWire(Wire):
    """Adds the signatures that it sends to `seen`."""

    def __init__(self, endpoint, seen):
        super().__init__(endpoint, forgives_close=True)
        self.seen = seen

    def bytes_of(self, question):
        request = super().bytes_of(question)
        self.seen.update(re.findall(r"Signature=(\w+)", request.decode()))
        return request


def send_credentials_every_way(endpoint, path, session, secrets):
    """Accepted and rejected requests. Every made-up credential contains SECRET."""
    vended = dataclasses.replace(endpoint, access_key=session["s3.access-key-id"], secret_key=session["s3.secret-access-key"])
    token = (("x-amz-security-token", session["s3.session-token"]),)
    for caller, headers, status in [(endpoint, (), 200), (vended, token, 200), (dataclasses.replace(endpoint, secret_key="SECRET"), (), 403)]:
        wire = SignatureWire(caller, secrets)
        for proof in ("header", "query"):
            assert wire.ask(Question("PUT", path, headers=headers, body=b"SECRET", proof=proof)).status == status
            assert wire.ask(Question("GET", path, headers=headers, proof=proof)).status == status
        for name in ("x-amz-security-token", "x-amz-server-side-encryption-customer-key", "cookie", "traceparent", "range", "referer"):
            wire.ask(Question("GET", path, headers=((name, "SECRET"),)))
        wire.ask(Question("GET", path, "X-Amz-Security-Token=SECRET", proof="query"))
        wire.ask(Question("GET", path, "AWSAccessKeyId=old&Expires=1&Signature=SECRET", proof="none"))
        for value in ("AWS old:SECRET", "Bearer SECRET", "AWS4-HMAC-SHA256 SECRET", "SECRET\r\nmalformed SECRET"):
            wire.ask(Question("GET", path, headers=(("Authorization", value),), proof="none"))
        wire.close()


def admin_answers(node):
    """Of every route in the source, so that a new page is covered too."""
    paths = re.findall(r'\.route\(\s*"([^"]+)"', (REPOSITORY / "engine/server/src/admin/route.rs").read_text())
    assert {"/admin/config", "/admin/slow"} < set(paths)
    paths += ["/", "/admin/trace?recorder=1", "/none?token=SECRET", "/admin/stats?token=SECRET"]
    return {path: node.response(path).text + node.response(path, "SECRET").text for path in paths}


def test_no_secret_token_or_signature_reaches_a_log_a_trace_or_the_admin_port(origin, tmp_path):
    table = Table(origin, f"s3://{OBJECT_BUCKET}/{uuid.uuid4()}")
    table.commit([table.data("f.parquet", [(1, "a")])])
    with ScriptedCatalog(client=("node", "oauth-SECRET")) as catalog, Collector([401]) as collector:
        catalog.put_table("db", "t", table.metadata_location, table.metadata)
        catalog.tokens.add("caller-SECRET")
        lent = {"s3.access-key-id": origin.access_key, "s3.secret-access-key": origin.secret_key}
        unused = {**lent, "s3.session-token": "vended-SECRET"}
        catalog.lend = lambda *_: [{"prefix": table.location, "config": lent}, {"prefix": "s3://other/", "config": unused}]
        good = {"name": "lake", "url": catalog.url, "oauth2_client_id": "node", "oauth2_client_secret": "oauth-SECRET"}
        good |= {"vended_credentials": True, "hint_secret": "hint-SECRET", "proxy_listen": "127.0.0.1:0", "proxy_s3_endpoint": "http://localhost"}
        bad = {"name": "denied", "url": catalog.url, "token": "token-SECRET"}
        logs = {"access_log.file": tmp_path / "access", "log.audit_file": tmp_path / "audit"}
        keys = {**logs, **ALL_SLOW, "log.level": "trace", "auth.session_secret": "session-SECRET" * 4}
        keys |= {"tracing.endpoint": collector.url, "tracing.sample_ratio": 1, "tracing.headers": "x-key=otlp-SECRET"}
        with MonitoredNode(tmp_path, keys, origin, catalogs=[good, bad]) as node:
            watch.wait_until_warm(node, {"t": table.metadata_location})
            node.get()
            until("an export is rejected", lambda: "spans cannot be exported" in node.text(), SECONDS_MAX)
            headers = {"Authorization": "Bearer caller-SECRET", "X-Iceberg-Access-Delegation": "vended-credentials"}
            loaded = requests.get(f"{ANNOUNCEMENT.search(node.text())[1]}{TABLES}/t", headers=headers).json()
            session = loaded["storage-credentials"][0]["config"]
            secrets = {"SECRET", TOKEN, origin.secret_key, node.endpoint.secret_key, session["s3.secret-access-key"], session["s3.session-token"]}
            node.admin("/admin/trace?recorder=1")
            send_credentials_every_way(node.endpoint, f"{table.location[4:]}/marker", session, secrets)
            outputs = admin_answers(node)
            until("spans arrive", lambda: len(collector.spans()) > 40, SECONDS_MAX)
    secrets |= {asked.bearer for asked in catalog.requests if asked.bearer}
    outputs |= {name: path.read_text() for name, path in logs.items()}
    outputs |= {"log": node.text(), "traces": "".join(request.body.decode() for request in collector.accepted)}
    assert len(secrets) > 25 and all("marker" in outputs[name] for name in (*logs, "traces", "/admin/slow"))
    assert [(name, secret) for name, text in outputs.items() for secret in secrets if secret in text] == []
