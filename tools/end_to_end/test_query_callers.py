"""Who may use the query process: credentials, roles, `/metrics`, TLS, reloads, and its start and end."""

import hashlib
import http.client
import json
import os
import signal
import socket
import ssl

import botocore.auth
import botocore.awsrequest
import botocore.credentials
import pytest

from lakehouse import node, pki
from lakehouse.client import until
from lakehouse.process import accepts
from lakehouse.query import QUERY, QueryFailed
from lakehouse.query_tables import TableCatalog

SELECT = {"sql": "SELECT 1"}
WAIT_SECONDS_MAX = 60
ROUTES = [
    ("POST", "/v1/query"),
    ("GET", "/v1/queries"),
    ("DELETE", "/v1/queries/1"),
    ("POST", "/v1/ingest/a.b"),
    ("POST", "/v1/tables/a.b/commit"),
    *[("GET", f"/v1/tables/a.b/{name}") for name in ("snapshot", "rows", "delta")],
]


def status(process, **options):
    return process.request("POST", "/v1/query", SELECT, **options).status


def signature(process, path, body, secret_key=None):
    request = botocore.awsrequest.AWSRequest("POST", process.url + path, data=body)
    credentials = botocore.credentials.Credentials(process.access_key, secret_key or process.secret_key)
    botocore.auth.S3SigV4Auth(credentials, "s3", "eu-west-1").add_auth(request)
    assert request.headers["X-Amz-Content-SHA256"] == hashlib.sha256(body).hexdigest()
    return dict(request.headers)


def test_every_route_needs_credentials(query):
    for credential in [None, (query.access_key, "wrong"), ("nobody", query.secret_key), (query.access_key, "")]:
        for method, path in ROUTES:
            response = query.request(method, path, credential=credential)
            assert (response.status, response.json()["kind"]) == (401, "unauthenticated"), path
            assert "www-authenticate" in response.headers and query.secret_key.encode() not in response.body
    for path in ["/healthz", "/metrics"]:
        assert query.request("GET", path, credential=None).status == 200


def test_a_refusal_reaches_a_client_that_is_still_sending(query):
    assert query.request("POST", "/v1/ingest/a.b", bytes(16 << 20), credential=None).status == 401


def test_a_signature_covers_the_path_and_the_body(query):
    def send(path, body, headers):
        return query.request("POST", path, body, headers, credential=None)

    body = json.dumps(SELECT).encode()
    signed = signature(query, "/v1/query", body)
    assert send("/v1/query", body, signed).json()["rows"] == [[1]]
    assert send("/v1/query", body.replace(b"1", b"2"), signed).status == 401
    assert send("/v1/query?escape_formulas=true", body, signed).status == 401
    assert send("/v1/query", body, signature(query, "/v1/query", body, "wrong")).status == 401

    table = f"{query.namespace()}.t"
    path = f"/v1/ingest/{table}?create=true&format=csv"
    assert send(path, b"id\n2\n", signature(query, path, b"id\n1\n")).status == 401
    assert not query.catalog.table_exists(table)


def test_only_tokens_that_the_catalog_accepts_run_queries(query, origin):
    with TableCatalog(origin) as catalog, query.start(catalogs=[catalog.item()]) as process:
        catalog.tokens = {*catalog.tokens, "good"}
        assert status(process, credential="good") == 200
        assert status(process, credential="bad") == 401
        for method, path in ROUTES[1:3]:
            assert process.request(method, path, credential="bad").status == 401


def test_each_role_refuses_the_work_of_the_other(query):
    table = f"{query.namespace()}.t"
    with query.start({"query.role": "query"}) as reader, query.start({"query.role": "write"}) as writer:
        writer.sql(f"CREATE TABLE {table} AS SELECT 1 AS id")
        refused = [
            reader.request("POST", "/v1/query", {"sql": f"DELETE FROM {table}"}),
            reader.request("POST", "/v1/query", {"sql": f"DROP TABLE {table}"}),
            reader.request("POST", f"/v1/ingest/{table}?format=csv", "id\n2\n"),
            reader.request("POST", f"/v1/tables/{table}/commit", {"rows": [{"id": 3}]}),
            writer.request("POST", "/v1/query", {"sql": f"SELECT * FROM {table}"}),
            writer.request("GET", f"/v1/tables/{table}/rows"),
        ]
        assert [(it.status, b"query.role" in it.body) for it in refused] == [(403, True)] * 6
        assert reader.sql(f"SELECT * FROM {table}") == [[1]]


def test_metrics_are_protected_and_secrets_follow_their_files(query, tmp_path):
    assert query.request("GET", "/metrics", headers={"Host": "example.com"}, credential=None).status == 403
    keys = tmp_path / "keys.toml"
    keys.write_text('[[credentials]]\naccess_key = "first"\nsecret_key = "secret"\n')
    with query.start({"server.admin_token": "old-token", "auth.credentials_file": keys}) as process:

        def metrics(credential):
            return process.request("GET", "/metrics", credential=credential).status

        assert [metrics(None), metrics((query.access_key, query.secret_key)), metrics("old-token")] == [401, 401, 200]
        assert status(process, credential=("first", "secret")) == 200
        keys.write_text(keys.read_text().replace("first", "second"))
        text = process.configuration.read_text()
        process.configuration.write_text(text.replace("old-token", "new-token").replace(query.secret_key, "rotated"))
        until("the token has changed", lambda: metrics("new-token") == 200, WAIT_SECONDS_MAX)
        until("the key is revoked", lambda: status(process, credential=("first", "secret")) == 401, WAIT_SECONDS_MAX)
        assert [metrics("old-token"), status(process)] == [401, 401]
        process.configuration.write_text("[truncated")
        until("the reload is rejected", lambda: "reload rejected" in process.text(), WAIT_SECONDS_MAX)
        assert [status(process, credential=it) for it in [("second", "secret"), (query.access_key, "rotated")]] == [200, 200]


def test_tls_asks_for_the_client_certificate_that_the_node_does(query, tmp_path):
    authority = pki.Certificate(is_ca=True)
    bundle = pki.write(tmp_path / "ca.pem", authority.pem)
    keys = {**pki.Certificate(authority).install(tmp_path / "server"), "tls.client_ca_bundle": bundle}
    with query.start(keys) as process:

        def health(context):
            connection = http.client.HTTPSConnection("127.0.0.1", process.port, context=context, timeout=WAIT_SECONDS_MAX)
            connection.request("GET", "/healthz")
            return connection.getresponse().read()

        assert process.url.startswith("https://")
        context = ssl.create_default_context(cafile=bundle)
        with pytest.raises(OSError):
            health(context)
        context.load_cert_chain(*pki.Certificate(authority).install(tmp_path / "client").values())
        assert health(context) == b"ok\n"


def test_a_start_that_cannot_work_names_the_setting(query, tmp_path):
    def run(*arguments):
        return node.run([query.configuration, *arguments], server=QUERY)

    for flag, value in [
        ("query.listen", f"127.0.0.1:{query.port}"),
        ("query.spill_path", tmp_path / "none"),
        ("query.role", "x"),
    ]:
        code, text = run(f"--{flag}", value)
        assert code == 1 and flag in text, text
    for flag, expected in [("--check", "ok: "), ("--help", "--query.memory_bytes"), ("--version", "nilas-query ")]:
        code, text = run(flag)
        assert code == 0 and expected in text, text


def test_sigterm_lets_a_request_finish(query):
    with query.start() as process, socket.create_connection(("127.0.0.1", process.port), WAIT_SECONDS_MAX) as client:
        body = json.dumps(SELECT).encode()
        headers = {"Host": "localhost", "Content-Length": len(body), "Expect": "100-continue", **process.authorization()}
        client.sendall("".join(["POST /v1/query HTTP/1.1\r\n", *(f"{k}: {v}\r\n" for k, v in headers.items()), "\r\n"]).encode())
        assert client.recv(100) == b"HTTP/1.1 100 Continue\r\n\r\n"
        os.kill(process.pid, signal.SIGTERM)
        until("the port is closed", lambda: not accepts(process.port), WAIT_SECONDS_MAX)
        client.sendall(body)
        response = http.client.HTTPResponse(client)
        response.begin()
        assert json.load(response)["rows"] == [[1]]
        assert process.stop() == 0


def test_an_unreachable_node_is_a_503_and_a_killed_process_leaves_the_node_serving(query):
    table = f"{query.namespace()}.t"
    query.sql(f"CREATE TABLE {table} AS SELECT 7 AS id")
    with query.start(node_keys={}) as process:
        assert process.sql(f"SELECT * FROM {table}") == [[7]]
        process.restart()
        assert process.node.is_ready() and process.sql(f"SELECT * FROM {table}") == [[7]]
        process.node.stop()
        with pytest.raises(QueryFailed) as failure:
            process.sql(f"SELECT id + 1 FROM {table}")
        assert (failure.value.status, failure.value.kind) == (503, "unavailable")
