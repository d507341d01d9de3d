"""Tries every route of a lake with every kind of credential, against the tables in SECURITY.md.

A caller is admitted unless the response refuses its credentials or rights. The requests are only as valid as they must be to get that far.
"""

import base64
import contextlib
import dataclasses
import fnmatch
import hashlib
import hmac
import json
import re
import socket
import time
import tomllib

import botocore.auth
import botocore.awsrequest
import botocore.credentials
import pytest
import requests
import urllib3

from lakehouse import postgres
from lakehouse.admin_token import SHARED_TOKEN, generated_token
from lakehouse.cluster import WAIT_SECONDS_MAX, wait_until
from lakehouse.process import free_ports
from lakehouse.recorder import REPOSITORY
from lakehouse.routes import Route, every_route
from lakehouse.scoped import READ_WRITE, Scoped
from lakehouse.up import Up
from lakehouse.workers import archive

pytestmark = pytest.mark.usefixtures("needs_node")

KEYS = {
    "read_only": {"mode": "read_only"},
    "read_write": {"mode": "read_write"},
    "limited": {"mode": "admin", "buckets": ["lake", "other"]},
    "admin": {"mode": "admin"},
}
# The table's columns, each with the callers that it stands for.
COLUMNS = {
    "None": ["nobody", "wrong secret", "wrong token"],
    "Token": ["admin token"],
    "Session": ["session"],
    "Scoped": ["scoped", "ended run", "removed replica"],
    "`read_only`": ["read_only"],
    "`read_write`": ["read_write"],
    "Limited": ["limited"],
    "`admin`": ["admin"],
}
# The callers for the table of further credentials.
FURTHER = {
    "A run in progress": "run",
    "A live replica": "replica",
    "The catalog's OAuth2 token for an `admin` key": "catalog token",
    "The token of a Flight handshake": "flight token",
    "A sign-in with the admin token": "token's session",
    "A signature with the admin token": "token's signature",
    "A signature with `hint_secret`": "hint signature",
}
# Method and target. OBJECT is a key in the table's folder, and FOLDER that folder. The bucket `other` has no system objects.
S3_REQUESTS = {
    "ListBuckets": "GET /",
    "HeadBucket": "HEAD /lake",
    "CreateBucket": "PUT /other",
    "DeleteBucket": "DELETE /other",
    "ListObjects": "GET /lake?prefix=FOLDER",
    "ListObjectsV2": "GET /lake?list-type=2&prefix=FOLDER",
    "ListObjectVersions": "GET /lake?versions&prefix=FOLDER",
    "ListMultipartUploads": "GET /lake?uploads&prefix=FOLDER",
    "GetBucketSubresource": "GET /other?policy",
    "PutBucketSubresource": "PUT /other?policy",
    "DeleteBucketSubresource": "DELETE /other?policy",
    "DeleteObjects": "POST /lake?delete",
    "PostObject": "POST /lake",
    "GetObject": "GET OBJECT",
    "HeadObject": "HEAD OBJECT",
    "GetObjectAcl": "GET OBJECT?acl",
    "GetObjectAttributes": "GET OBJECT?attributes",
    "GetObjectTagging": "GET OBJECT?tagging",
    "GetObjectSubresource": "GET OBJECT?retention",
    "ListParts": "GET OBJECT?uploadId=1",
    "SelectObjectContent": "POST OBJECT?select&select-type=2",
    "PutObject": "PUT OBJECT",
    "CopyObject": "PUT OBJECT",
    "DeleteObject": "DELETE OBJECT",
    "PutObjectAcl": "PUT OBJECT?acl",
    "PutObjectTagging": "PUT OBJECT?tagging",
    "DeleteObjectTagging": "DELETE OBJECT?tagging",
    "PutObjectSubresource": "PUT OBJECT?retention",
    "DeleteObjectSubresource": "DELETE OBJECT?retention",
    "RestoreObject": "POST OBJECT?restore",
    "CreateMultipartUpload": "POST OBJECT?uploads",
    "UploadPart": "PUT OBJECT?partNumber=1&uploadId=1",
    "UploadPartCopy": "PUT OBJECT?partNumber=1&uploadId=1",
    "CompleteMultipartUpload": "POST OBJECT?uploadId=1",
    "AbortMultipartUpload": "DELETE OBJECT?uploadId=1",
    "Preflight": "OPTIONS OBJECT",
    "Unknown": "POST /other/key",
}
# These come with the status 400, from OAuth2 and from S3 Vectors.
OTHER_REFUSALS = ("unauthorized_client", "Nilas does not support")
# A replica sees only the sockets of its container, and gets a 404 for any other.
HIDDEN = ("POST /v1/sockets/{id}", "removed replica", 404)
# For routes that read the body before they check rights.
COMMIT = {"identifier": {"namespace": ["n"], "name": "t"}, "requirements": [], "updates": []}
BODIES = {
    "POST /v1/query": {"sql": "SELECT * FROM n.t"},
    "POST /catalog/v1/namespaces/{namespace}/tables/{table}": COMMIT,
    "POST /catalog/v1/transactions/commit": {"table-changes": [COMMIT]},
    "POST /v1/events": {"specversion": "1.0", "id": "1", "source": "test", "type": "test"},
    "POST /v1/queues/{name}/messages": {"messages": [{"body": 1}]},
    "POST /v1/queues/{name}/receive": {"group": "g"},
    "POST /v1/queues/{name}/ack": {"group": "g", "receipt": "1.a"},
    "POST /v1/queues/{name}/seek": {"group": "g", "to": "earliest"},
}
ADMIN = ("admin", "admin-secret")
GRANTS = 'grants = {write = ["n.t"], queues = ["q"]}'
# It responds with its credentials.
CONTAINER = """
import http.server, os

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        token = os.environ["NILAS_TOKEN"].encode()
        self.send_response_only(200)
        self.send_header("Content-Length", str(len(token)))
        self.end_headers()
        self.wfile.write(token)

http.server.ThreadingHTTPServer((os.environ.get("HOST", "0.0.0.0"), int(os.environ["PORT"])), Handler).serve_forever()
"""


def documented_tables():
    """The rows for default settings, those for `server.admin_token`, and those of the further credentials.

    Each has its ports and its patterns. Then come the callers that it admits, or a further caller and the one that it counts as.
    """
    section = (REPOSITORY / "SECURITY.md").read_text().partition("## Who may do what")[2].partition("\n## ")[0]
    tables = []
    for text in (it for it in section.split("\n\n") if it.startswith("|")):
        header, _, *lines = ([cell.strip() for cell in line.split("|")[1:-1]] for line in text.splitlines())
        tables.append([])
        for ports, patterns, *cells in lines:
            if header[2:] == list(COLUMNS):
                callers = {it for column, cell in zip(COLUMNS.values(), cells, strict=True) if cell for it in column}
            else:
                callers = (FURTHER[cells[0]], COLUMNS[cells[1]][0])
            tables[-1].append((ports, re.findall(r"`([^`]+)`", patterns), callers))
    return tables


def row_of(route, rows):
    """The index of the first row that names the route. A pattern without a method stands for all methods."""
    names = [route.request, route.request.rpartition(" ")[2]]
    for index, (ports, patterns, _) in enumerate(rows):
        if route.port in ports and any(fnmatch.filter(names, pattern) for pattern in patterns):
            return index
    return None


def admitted_callers(route, rows, further):
    callers = set(rows[row_of(route, rows)][2])
    for row in further:
        caller, counts_as = row[2]
        if counts_as in callers or row_of(route, [row]) is not None:
            callers.add(caller)
    return callers


@dataclasses.dataclass(frozen=True)
class Signature:
    """That of a commit hint. It covers the body, or else the path."""

    secret: str

    def header(self, request):
        now, content = int(time.time()), request.data or urllib3.util.parse_url(request.url).path.encode()
        return f"t={now},v1={hmac.digest(self.secret.encode(), b'%d.%s' % (now, content), 'sha256').hex()}"


class Lake:
    """A lake with the table `n.t`, and each caller's credentials: a key, an `Authorization` header or a `Signature`."""

    def __init__(self, up, proxy_url, stack):
        self.up, self.http = up, requests.Session()
        # A server may close a connection after a refusal, which would fail the next request on it.
        self.http.headers["Connection"] = "close"
        self.http.trust_env = False
        ports = {"S3": "s3", "Admin": "admin", "Query": "sql", "Platform": "platform", "Gateway": "gateway"}
        self.urls = {port: up.info[name] for port, name in ports.items()} | {"Proxy": proxy_url}
        settings = tomllib.loads((up.directory / "nilas.toml").read_text())
        up.sql("CREATE SCHEMA n")
        up.sql("CREATE TABLE n.t (id BIGINT)")
        wait_until(lambda: self.http.get(f"{up.info['platform']}/v1/runs", auth=ADMIN).ok, up.child.text)
        # The proxy passes on no commit before the node's store is ready.
        commit = f"{proxy_url}/v1/transactions/commit"
        wait_until(lambda: self.http.post(commit, json={"table-changes": [COMMIT]}).status_code == 401, up.child.text)
        loaded = self.http.get(f"{up.info['catalog']}/v1/namespaces/n/tables/t/credentials", auth=ADMIN).json()
        self.folder = loaded["storage-credentials"][0]["prefix"].removeprefix("s3://lake/").rstrip("/") + "/"
        scoped = {"scoped": Scoped.vended(loaded), "run": self.start_run(stack), "replica": self.start_replica()}
        for caller, subject in {"ended run": "run:other:1:1", "removed replica": "replica:other:1"}.items():
            grant = ("lake", self.folder, READ_WRITE)
            scoped[caller] = Scoped.issue(grant, secret=settings["auth"]["session_secret"], subject=subject)
        oauth2 = self.post("Platform", "/catalog/v1/oauth/tokens", data={"grant_type": "client_credentials"})
        with self.post("Query", "/arrow.flight.protocol.FlightService/Handshake", stream=True) as handshake:
            flight_token = handshake.headers["authorization"]
        self.callers = {
            "nobody": "",
            "wrong secret": ("admin", "guess"),
            "wrong token": "Bearer guess",
            "session": "Session " + self.post("Query", "/dashboard/session").json()["token"],
            "catalog token": "Bearer " + oauth2.json()["access_token"],
            "flight token": flight_token,
            "hint signature": Signature(settings["catalog"][0]["hint_secret"]),
        }
        self.callers |= {name: dataclasses.astuple(it) for name, it in scoped.items()}
        self.callers |= {name: (name, f"{name}-secret") for name in KEYS}
        self.use_token(generated_token(up.info["admin"]))

    def post(self, port, path, **options):
        response = self.http.post(self.urls[port] + path, **{"auth": ADMIN, "timeout": 60} | options)
        assert response.ok, response.text
        return response

    def start_run(self, stack):
        """The run reports its credentials, and lasts until `stack` closes its connection."""
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        listener.settimeout(WAIT_SECONDS_MAX)
        record = f'name = "job"\nkind = "worker"\nmain = "run"\nnetwork = "host"\n{GRANTS}'
        script = f'exec 3<>/dev/tcp/127.0.0.1/{listener.getsockname()[1]}; echo "$NILAS_TOKEN" >&3; read -r _ <&3 || true'
        self.post("Platform", "/v1/deployments", data=archive(record, {"run": f"#!/bin/bash\n{script}\n"}))
        self.post("Platform", "/v1/deployments/job/runs", json={"data": None})
        connection = stack.enter_context(listener.accept()[0])
        with connection.makefile() as lines:
            return Scoped.of_bearer(lines.readline().strip())

    def start_replica(self):
        def call():
            return self.http.get(self.urls["Gateway"], auth=ADMIN, headers={"Host": "app.localhost"})

        record = f'name = "app"\nkind = "container"\nmain = "server.py"\n{GRANTS}'
        self.post("Platform", "/v1/deployments", data=archive(record, {"server.py": CONTAINER}))
        wait_until(lambda: call().ok, self.up.child.text)
        return Scoped.of_bearer(call().text)

    def use_token(self, token):
        header = f"Bearer {token}"
        session = self.post("Admin", "/dashboard/session", auth=None, headers={"Authorization": header}).json()["token"]
        self.callers |= {"admin token": header, "token's session": f"Session {session}", "token's signature": Signature(token)}

    def configure_token(self):
        """Sets `server.admin_token`, after which the generated token is a wrong one."""
        file = self.up.directory / "nilas.toml"
        file.write_text(file.read_text().replace("[server]\n", f'[server]\nadmin_token = "{SHARED_TOKEN}"\n'))
        metrics = [Route(port, "GET /metrics") for port in ("Admin", "Query", "Platform")]
        wait_until(lambda: not any(self.outcome(route, "nobody")[0] for route in metrics), self.up.child.text)
        self.callers["wrong token"] = self.callers["admin token"]
        self.use_token(SHARED_TOKEN)

    def build(self, route):
        """The request, and the service for which keys sign it, if they do."""
        headers, body = {"Content-Type": "application/json"}, json.dumps(BODIES.get(route.request, {}))
        if route.port == "S3":
            key = f"{self.folder}object"
            method, target = (
                S3_REQUESTS[route.request]
                .replace("OBJECT", f"/lake/{key}")
                .replace("FOLDER", self.folder.replace("/", "%2F"))
                .split()
            )
            headers |= {"x-amz-copy-source": f"lake/{key}"} if "Copy" in route.request else {}
            body = f"<Delete><Object><Key>{key}</Key></Object></Delete>" if route.request == "DeleteObjects" else ""
            headers["Content-MD5"] = base64.b64encode(hashlib.md5(body.encode()).digest()).decode()
            service = "s3"
        else:
            method, template = route.request.split()
            # The run and the replica must outlast the requests, so none names them or deletes their queue.
            name = "n.t" if route.port == "Query" else "q" if template.startswith("/v1/queues/{name}/") else "absent"
            values = {"namespace": "n", "table": "t", "name": name, "id": "999999"}
            target = re.sub(r"{\*?(\w+)}", lambda match: values.get(match[1], "1"), template)
            target = target.removeprefix("/catalog") if route.port == "Proxy" else target
            headers |= {"Host": "app.localhost"} if route.port == "Gateway" else {}
            service = "s3vectors" if re.fullmatch(r"/[A-Z]\w+", target) else None
        if target.endswith("/oauth/tokens"):
            headers, body = {"Content-Type": "application/x-www-form-urlencoded"}, "grant_type=client_credentials"
        body = body if method in ("POST", "PUT") else ""
        return botocore.awsrequest.AWSRequest(method, self.urls[route.port] + target, headers, body.encode()), service

    def outcome(self, route, caller):
        """Whether the caller is admitted, and the response's status."""
        request, service = self.build(route)
        form = {"key": f"{self.folder}object"}
        match self.callers[caller]:
            case "":
                pass
            case str(header):
                request.headers["Authorization"] = header
            case Signature() as signature:
                request.headers["X-Nilas-Signature"] = signature.header(request)
            case key if route.request == "PostObject":
                policy = {"expiration": "2999-01-01T00:00:00Z", "conditions": [{"bucket": "lake"}, dict(form)]}
                request.context |= {"s3-presign-post-fields": form, "s3-presign-post-policy": policy}
                botocore.auth.S3SigV4PostAuth(botocore.credentials.Credentials(*key), "s3", "us-east-1").add_auth(request)
            case key if service:
                signer = botocore.auth.S3SigV4Auth if service == "s3" else botocore.auth.SigV4Auth
                signer(botocore.credentials.Credentials(*key), service, "us-east-1").add_auth(request)
            case (_, secret, token):
                request.headers["Authorization"] = f"Bearer {token}.{secret}"
            case key:
                request.headers["Authorization"] = "Basic " + base64.b64encode(":".join(key).encode()).decode()
        headers, body = dict(request.headers), request.data
        if route.request == "PostObject":
            body, headers["Content-Type"] = urllib3.encode_multipart_formdata(form | {"file": ("object", b"")})
            del headers["Content-MD5"]
        with self.http.request(request.method, request.url, headers=headers, data=body, stream=True, timeout=60) as response:
            # The body of a feed never ends.
            status, text = response.status_code, response.text if "Content-Length" in response.headers else ""
        is_refused = (
            status in (401, 403) or response.headers.get("grpc-status") in ("7", "16") or any(it in text for it in OTHER_REFUSALS)
        )
        # Like S3, the node takes another scheme of authorisation for a malformed request.
        is_foreign = route.port == "S3" and status == 400 and isinstance(self.callers[caller], str)
        return not (is_refused or is_foreign or (route.request, caller, status) == HIDDEN), f"{status} {text[:150]}"

    def wrong_outcomes(self, cases):
        """Each case is a route, a caller, and whether that should be admitted."""
        wrong = []
        for route, caller, expected in cases:
            is_admitted, response = self.outcome(route, caller)
            if is_admitted != expected:
                wrong.append(f"{route.port} {route.request} {'admits' if is_admitted else 'refuses'} {caller}: {response}")
        return wrong


@pytest.fixture
def lake(tmp_path):
    postgres.binaries()
    entries = ({"access_key": name, "secret_key": f"{name}-secret"} | rights for name, rights in KEYS.items())
    lines = (
        "[[credentials]]\n" + "".join(f"{name} = {json.dumps(value)}\n" for name, value in entry.items()) for entry in entries
    )
    (tmp_path / "keys.toml").write_text("".join(lines))
    variables = {"NILAS_AUTH_CREDENTIALS_FILE": str(tmp_path / "keys.toml"), "NILAS_MONITORING_ADMIN_IDLE_CPU_PERCENT": "100"}
    proxy = f"127.0.0.1:{free_ports(1)[0]}"
    with Up(tmp_path / "lake", variables=variables | {"NILAS_CATALOG_PROXY_LISTEN": proxy}) as up, contextlib.ExitStack() as stack:
        yield Lake(up, f"http://{proxy}", stack)


def cases(routes, rows, further, callers):
    """What is open to nobody in particular is tried only once, since it may end a session."""
    for route in routes:
        admitted = admitted_callers(route, rows, further)
        yield from ((route, caller, caller in admitted) for caller in (["nobody"] if "nobody" in admitted else callers))


def harmless_first(case):
    """The table must outlast all other requests to the catalog, and the admin port can stop the node's store."""
    route, _, is_admitted = case
    is_drop = route.request.startswith("DELETE /catalog")
    return route.port == "Admin", is_drop, is_drop and is_admitted, route.request if is_drop else ""


def test_the_tables_have_every_route_and_no_pattern_without_one():
    routes, (rows, with_token, further) = every_route(), documented_tables()
    assert [route for route in routes if row_of(route, rows) is None] == []
    assert {row[2][0] for row in further} == set(FURTHER.values())
    for table in (rows, with_token, *([row] for row in further)):
        for index, (ports, patterns, _) in enumerate(table):
            own = [route for route in routes if row_of(route, table) == index]
            assert [it for it in patterns if all(row_of(route, [(ports, [it], None)]) is None for route in own)] == []


def test_every_route_admits_the_callers_of_its_row_and_no_others(lake):
    routes, (rows, with_token, further) = every_route(), documented_tables()
    callers = [*(it for column in COLUMNS.values() for it in column), *FURTHER.values()]
    assert set(callers) == set(lake.callers)
    wrong = lake.wrong_outcomes(sorted(cases(routes, rows, further, callers), key=harmless_first))
    assert not wrong, "\n".join(wrong)

    lake.configure_token()
    changed = [route for route in routes if row_of(route, with_token) is not None]
    others = [route for route in routes if route.port == "Admin" and route not in changed]
    wrong = lake.wrong_outcomes(cases(changed, with_token, further, callers))
    wrong += lake.wrong_outcomes(cases(others, rows, further, ["wrong token", "admin token", "token's signature"]))
    assert not wrong, "with server.admin_token:\n" + "\n".join(wrong)
