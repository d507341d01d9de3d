"""Tries every route of a lake with every kind of credential, against the table in SECURITY.md.

A caller is admitted unless the response refuses its credentials or rights. The requests are only as valid as they must be to get that far.
"""

import base64
import dataclasses
import fnmatch
import hashlib
import json
import re
import tomllib

import botocore.auth
import botocore.awsrequest
import botocore.credentials
import pytest
import requests
import urllib3

from lakehouse import postgres
from lakehouse.admin_token import generated_token
from lakehouse.cluster import wait_until
from lakehouse.recorder import REPOSITORY
from lakehouse.routes import every_route
from lakehouse.scoped import READ_WRITE, Scoped
from lakehouse.up import Up

pytestmark = pytest.mark.usefixtures("needs_node")

KEYS = {
    "read_only": {"mode": "read_only"},
    "read_write": {"mode": "read_write"},
    "limited": {"mode": "admin", "buckets": ["lake", "other"]},
    "admin": {"mode": "admin"},
}
# The table's columns, each with the callers that it stands for. The weakest come first, as the others delete things.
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


def documented_rows():
    """Each row's port, its patterns, and the columns that it admits."""
    section = (REPOSITORY / "SECURITY.md").read_text().partition("## Who may do what")[2].partition("\n## ")[0]
    header, _, *rows = ([cell.strip() for cell in line.split("|")[1:-1]] for line in section.splitlines() if line.startswith("|"))
    assert header[2:] == list(COLUMNS)
    return [
        (row[0], re.findall(r"`([^`]+)`", row[1]), {name for name, cell in zip(COLUMNS, row[2:], strict=True) if cell})
        for row in rows
    ]


def row_of(route, rows):
    """The index of the first row that names the route. A pattern without a method stands for all methods."""
    names = [route.request, route.request.rpartition(" ")[2]]
    for index, (ports, patterns, _) in enumerate(rows):
        if route.port in ports and any(fnmatch.filter(names, pattern) for pattern in patterns):
            return index
    return None


class Lake:
    """A lake with the table `n.t`, and each caller's credentials: a key, or an `Authorization` header."""

    def __init__(self, up, session_secret):
        self.http = requests.Session()
        # A server may close a connection after a refusal, which would fail the next request on it.
        self.http.headers["Connection"] = "close"
        self.http.trust_env = False
        self.urls = {"S3": up.info["s3"], "Admin": up.info["admin"], "Query": up.info["sql"], "Platform": up.info["platform"]}
        key = ("admin", "admin-secret")
        up.sql("CREATE SCHEMA n")
        up.sql("CREATE TABLE n.t (id BIGINT)")
        wait_until(lambda: self.http.get(f"{up.info['platform']}/v1/runs", auth=key).ok, up.child.text)
        [vended] = self.http.get(f"{up.info['catalog']}/v1/namespaces/n/tables/t/credentials", auth=key).json()[
            "storage-credentials"
        ]
        self.folder = vended["prefix"].removeprefix("s3://lake/").rstrip("/") + "/"
        self.callers = {
            "nobody": "",
            "wrong secret": ("admin", "guess"),
            "wrong token": "Bearer guess",
            "admin token": f"Bearer {generated_token(up.info['admin'])}",
            "session": "Session " + self.http.post(f"{up.info['sql']}/dashboard/session", auth=key).json()["token"],
            "scoped": tuple(vended["config"][f"s3.{name}"] for name in ("access-key-id", "secret-access-key", "session-token")),
        } | {name: (name, f"{name}-secret") for name in KEYS}
        for caller, subject in {"ended run": "run:other:1:1", "removed replica": "replica:other:1"}.items():
            self.callers[caller] = dataclasses.astuple(
                Scoped.issue(("lake", self.folder, READ_WRITE), secret=session_secret, subject=subject)
            )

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
            values = {
                "namespace": "n",
                "table": "t",
                "name": "n.t" if route.port == "Query" else "absent",
                "method": "ListActions",
            }
            target = re.sub(r"{\*?(\w+)}", lambda match: values.get(match[1], "1"), template)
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


@pytest.fixture
def lake(tmp_path):
    postgres.binaries()
    entries = ({"access_key": name, "secret_key": f"{name}-secret"} | rights for name, rights in KEYS.items())
    lines = (
        "[[credentials]]\n" + "".join(f"{name} = {json.dumps(value)}\n" for name, value in entry.items()) for entry in entries
    )
    (tmp_path / "keys.toml").write_text("".join(lines))
    variables = {"NILAS_AUTH_CREDENTIALS_FILE": str(tmp_path / "keys.toml"), "NILAS_MONITORING_ADMIN_IDLE_CPU_PERCENT": "100"}
    with Up(tmp_path / "lake", variables=variables) as up:
        yield Lake(up, tomllib.loads((tmp_path / "lake" / "nilas.toml").read_text())["auth"]["session_secret"])


def test_the_table_has_every_route_and_no_pattern_without_one():
    routes, rows = every_route(), documented_rows()
    assert [route for route in routes if row_of(route, rows) is None] == []
    for index, (ports, patterns, _) in enumerate(rows):
        own = [route for route in routes if row_of(route, rows) == index]
        assert [pattern for pattern in patterns if all(row_of(route, [(ports, [pattern], None)]) is None for route in own)] == []


def test_every_route_admits_the_callers_of_its_row_and_no_others(lake):
    rows, wrong = documented_rows(), []
    # The table must outlast the other requests.
    for route in sorted(every_route(), key=lambda route: route.request.startswith("DELETE /catalog")):
        admitted = rows[row_of(route, rows)][2]
        for column, callers in ({"None": ["nobody"]} if "None" in admitted else COLUMNS).items():
            for caller in callers:
                is_admitted, response = lake.outcome(route, caller)
                if is_admitted != (column in admitted):
                    wrong.append(f"{route.port} {route.request} {'admits' if is_admitted else 'refuses'} {caller}: {response}")
    assert not wrong, "\n".join(wrong)
