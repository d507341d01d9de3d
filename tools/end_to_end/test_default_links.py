"""The URLs and forms that boto3 presigns by default, with Signature Version 2. Only the node knows their keys."""

import base64
import hashlib
import http.client
import re
import urllib.parse
import uuid

import boto3
import botocore.config
import pytest
import requests

from lakehouse.endpoint import REGION, Endpoint
from lakehouse.http_service import HttpService
from lakehouse.monitoring import SECONDS_MAX, MonitoredNode
from lakehouse.platform import SESSION_SECRET
from lakehouse.scoped import READ_ONLY, Scoped
from lakehouse.seaweed import OBJECT_BUCKET as BUCKET

pytestmark = pytest.mark.usefixtures("needs_node")

SETTINGS = {"auth.session_secret": SESSION_SECRET, "server.domains": ["s3.test"]}
READER = {"access_key": "reader", "secret_key": "reader-secret", "mode": "read_only", "prefixes": ["open/"]}


@pytest.fixture(scope="module")
def server(origin, tmp_path_factory):
    with MonitoredNode(tmp_path_factory.mktemp("links"), SETTINGS, origin, clients=[READER]) as node:
        yield node


def client(node, holder=None, style="path"):
    holder = holder or node.endpoint
    keys = {"aws_access_key_id": holder.access_key, "aws_secret_access_key": holder.secret_key}
    keys["aws_session_token"] = getattr(holder, "token", None)
    url = f"http://s3.test:{node.endpoint.port}" if style == "virtual" else node.endpoint.url
    return boto3.client(
        "s3", endpoint_url=url, region_name=REGION, config=botocore.config.Config(s3={"addressing_style": style}), **keys
    )


def link(s3, operation, key, seconds=600, **parameters):
    url = s3.generate_presigned_url(operation, {"Bucket": BUCKET, "Key": key, **parameters}, seconds)
    assert "AWSAccessKeyId=" in url
    return url


def send(method, url, body=None, headers=None):
    """Sends the URL unchanged, to loopback. Gives the status, the body or the code of an error, and the headers."""
    parts = urllib.parse.urlsplit(url)
    connection = http.client.HTTPConnection("127.0.0.1", parts.port, timeout=SECONDS_MAX)
    connection.request(method, f"{parts.path}?{parts.query}", body, {"Host": parts.netloc, **(headers or {})})
    response = connection.getresponse()
    text = response.read().decode()
    connection.close()
    code = re.search("<Code>(.*?)<", text)
    return response.status, code[1] if code else text, response.headers


@pytest.mark.parametrize("style", ["path", "virtual"])
def test_links_write_and_read_awkward_keys(server, origin, style):
    s3 = client(server, style=style)
    for name in "plain", "a b+c", "100%25 %", "é/日本", "?x=1&acl#y", "~*'():@,;=[]":
        key = f"{uuid.uuid4()}/{name}"
        assert send("PUT", link(s3, "put_object", key), b"content")[0] == 200
        assert origin.boto3().get_object(Bucket=BUCKET, Key=key)["Body"].read() == b"content"
        assert send("GET", link(s3, "get_object", key, seconds=30 * 86400))[:2] == (200, "content")
        assert send("HEAD", link(s3, "head_object", key))[2]["content-length"] == "7"
    fetched = server.stats()["origin"]["received_bytes"]
    url = link(
        s3, "get_object", key, ResponseContentType="text/csv", ResponseContentDisposition='attachment; filename="R&D 1+1.csv"'
    )
    status, body, headers = send("GET", url, headers={"Range": "bytes=1-3"})
    assert (status, body, headers["content-type"]) == (206, "ont", "text/csv")
    assert headers["content-disposition"] == 'attachment; filename="R&D 1+1.csv"'
    assert server.stats()["origin"]["received_bytes"] == fetched


def test_an_upload_gets_what_was_signed_and_nothing_else(server, origin):
    s3, key = client(server), str(uuid.uuid4())
    md5 = base64.b64encode(hashlib.md5(b"content").digest()).decode()
    url = link(s3, "put_object", key, ContentType="text/csv", ContentMD5=md5, Metadata={"owner": "a b"})
    for headers in {"Content-Type": "text/html"}, {"x-amz-acl": "public-read"}, {"x-amz-copy-source": f"{BUCKET}/secret"}:
        assert send("PUT", url, b"content", headers)[:2] == (403, "SignatureDoesNotMatch")
    assert send("PUT", url, b"another")[:2] == (400, "BadDigest")
    for headers in {}, {"Content-Type": "text/csv", "Connection": "x-amz-meta-owner"}:
        assert send("PUT", url, b"content", headers)[0] == 200
        stored = origin.boto3().head_object(Bucket=BUCKET, Key=key)
        assert (stored["ContentType"], {name.lower(): value for name, value in stored["Metadata"].items()}) == (
            "text/csv",
            {"owner": "a b"},
        )


def test_parts_and_forms_upload(server):
    s3, key = client(server), str(uuid.uuid4())
    upload = re.search("<UploadId>(.*?)<", send("POST", link(s3, "create_multipart_upload", key))[1])[1]
    part = link(s3, "upload_part", key, UploadId=upload, PartNumber=1)
    merged = re.sub(r"\?.*&AWS", "?partNumber=" + urllib.parse.quote(f"1&uploadId={upload}") + "&AWS", part)
    assert send("PUT", merged, b"whole")[:2] == (403, "AccessDenied")
    parts = (
        f"<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{send('PUT', part, b'part')[2]['etag']}</ETag></Part>"
    )
    assert (
        send("POST", link(s3, "complete_multipart_upload", key, UploadId=upload), parts + "</CompleteMultipartUpload>")[0] == 200
    )
    assert send("GET", link(s3, "get_object", key))[1] == "part"

    form = s3.generate_presigned_post(BUCKET, key)
    assert "AWSAccessKeyId" in form["fields"]
    for changes, status in ({"key": "other"}, 403), ({"acl": "public-read"}, 403), ({"signature": "AAAA"}, 403), ({}, 204):
        assert (
            requests.post(form["url"], form["fields"] | changes, files={"file": b"form"}, timeout=SECONDS_MAX).status_code
            == status
        )
    assert send("GET", link(s3, "get_object", key))[1] == "form"


def test_a_link_has_the_scope_and_the_lifetime_of_its_credential(server, origin):
    for key in "open/file", "closed/file":
        origin.boto3().put_object(Bucket=BUCKET, Key=key, Body=b"content")
    grant = (BUCKET, "open/", READ_ONLY)
    session = Scoped.issue(grant)
    for holder in Endpoint(0, READER["access_key"], READER["secret_key"]), session:
        s3 = client(server, holder)
        url = link(s3, "get_object", "open/file")
        assert send("GET", url)[:2] == (200, "content")
        assert send("DELETE", url)[:2] == send("GET", url + "&acl")[:2] == (403, "SignatureDoesNotMatch")
        for method, refused in [
            ("GET", link(s3, "get_object", "closed/file")),
            ("PUT", link(s3, "put_object", "open/file")),
            ("GET", link(s3, "get_object", "open/file", seconds=-1)),
            ("GET", url + "&retention"),
            ("GET", s3.generate_presigned_url("list_objects_v2", {"Bucket": BUCKET, "Prefix": "open/"})),
        ]:
            assert send(method, refused)[:2] == (403, "AccessDenied"), refused
    for holder, code in (Scoped.issue(grant, seconds=-1), "ExpiredToken"), (session.altered(), "InvalidToken"):
        assert send("GET", link(client(server, holder), "get_object", "open/file"))[1] == code


@pytest.mark.parametrize("policy", ["deny", "relay"])
def test_neither_the_origin_nor_a_log_sees_a_signature(policy, tmp_path):
    def respond(request):
        seen.append(request)
        return 200, {"etag": '"1"'}, b"old"

    seen, secrets = [], []
    logs = {"access_log.file": tmp_path / "access", "log.audit_file": tmp_path / "audit", "log.level": "debug"}
    with HttpService(respond) as origin:
        endpoint = Endpoint(origin.server_port, "origin", "origin-secret")
        with MonitoredNode(tmp_path, SETTINGS | logs | {"auth.sigv2": policy}, endpoint) as node:
            for holder in node.endpoint, Scoped.issue((BUCKET, "", READ_ONLY)):
                url = link(client(node, holder), "get_object", "k", VersionId="a+b")
                query = dict(urllib.parse.parse_qsl(urllib.parse.urlsplit(url).query))
                secrets += [query[name] for name in ("Signature", "x-amz-security-token") if name in query]
                assert send("GET", url, headers={"Referer": url})[:2] == (200, "old")
                assert (seen[-1].method, seen[-1].query) == ("GET", {"versionId": "a+b"})
                assert (send("OPTIONS", url)[0], seen[-1].method, seen[-1].query) == (200, "OPTIONS", {"versionId": "a+b"})
                assert send("GET", url.replace("a%2Bb", "other"))[0] == send("GET", url + "&x")[0] == 403
            stranger = link(client(node, Endpoint(0, "stranger", "secret")), "get_object", "k")
            assert send("GET", stranger)[1] == {"deny": "InvalidAccessKeyId", "relay": "old"}[policy]
    text = repr(seen) + node.text() + (tmp_path / "access").read_text() + (tmp_path / "audit").read_text()
    assert "SignatureDoesNotMatch" in text
    assert [secret for secret in secrets if secret in urllib.parse.unquote(text)] == []
