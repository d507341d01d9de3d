"""The node's own AWS credentials, against mocks of S3, STS, the container endpoint and instance metadata."""

import contextlib
import datetime
import itertools
import json
import re
import urllib.parse

import botocore.auth
import botocore.awsrequest
import botocore.credentials
import pytest

from lakehouse.cli import environment, nilas
from lakehouse.client import Client, until
from lakehouse.endpoint import Endpoint
from lakehouse.http_service import HttpService
from lakehouse.node import SERVER, configuration_text, run
from lakehouse.process import Child, free_ports
from lakehouse.scripted_catalog import ScriptedCatalog

SECRET, TOKEN = "secret-4f1c", "token-9b2e"
SECONDS_MAX = 20


def signer(headers):
    return re.search(r"Credential=([^/]+)/", headers["authorization"])[1]


def profile(name, access_key):
    return f"[{name}]\naws_access_key_id = {access_key}\naws_secret_access_key = {SECRET}\n"


class Aws:
    """S3 responds with the access key that signed the request. The other services number the keys that they issue."""

    def __init__(self, folder, stack):
        self.folder, self.stack = folder, stack
        self.life_seconds, self.is_down, self.rejected = 3600, False, {}
        self.fetches, self.machine_requests, self.numbers = 0, 0, itertools.count(1)
        self.s3, self.sts, self.container, self.machine = (
            stack.enter_context(HttpService(each)) for each in (self._s3, self._sts, self._container, self._machine)
        )
        (folder / ".aws").mkdir()
        self.variables = environment(
            HOME=str(folder),
            AWS_EC2_METADATA_DISABLED="false",
            AWS_EC2_METADATA_SERVICE_ENDPOINT=self.machine.url,
            AWS_ENDPOINT_URL_STS=self.sts.url,
        )

    def _s3(self, request):
        key = signer(request.headers) if "authorization" in request.headers else ""
        if key in self.rejected:
            return 400, {"content-type": "application/xml"}, f"<Error><Code>{self.rejected[key]}</Code></Error>".encode()
        return 200, {"etag": '"1"'}, key.encode()

    def _issue(self, access_key):
        self.fetches += 1
        end = datetime.datetime.now(datetime.UTC) + datetime.timedelta(seconds=self.life_seconds)
        return {"AccessKeyId": access_key, "SecretAccessKey": SECRET, "Expiration": end.isoformat()}

    def _container(self, _):
        if self.is_down:
            return 500, {}, b"agent restarts"
        return 200, {}, json.dumps(self._issue(f"key-{next(self.numbers)}") | {"Token": TOKEN}).encode()

    def _machine(self, _):
        self.machine_requests += 1
        return 200, {}, json.dumps(self._issue("machine") | {"Token": TOKEN, "Code": "Success"}).encode()

    def _sts(self, request):
        form = dict(urllib.parse.parse_qsl(request.body.decode()))
        caller = form.get("WebIdentityToken") or self._verified_signer(request)
        if caller in (None, "denied"):
            return 403, {}, b"<ErrorResponse><Error><Code>AccessDenied</Code><Message>no trust</Message></Error></ErrorResponse>"
        fields = self._issue(f"{caller}.{form['RoleArn'].rpartition('/')[2]}") | {"SessionToken": TOKEN}
        xml = "".join(f"<{name}>{value}</{name}>" for name, value in fields.items())
        result = f"<{form['Action']}Result><Credentials>{xml}</Credentials></{form['Action']}Result>"
        return 200, {}, f'<Response xmlns="https://sts.amazonaws.com/doc/2011-06-15/">{result}</Response>'.encode()

    def _verified_signer(self, request):
        """The access key, if botocore computes the same signature."""
        key, authorization = signer(request.headers), request.headers["authorization"]
        names = re.search(r"SignedHeaders=([^,]+)", authorization)[1].split(";")
        same = botocore.awsrequest.AWSRequest("POST", self.sts.url, {it: request.headers[it] for it in names}, request.body)
        same.context["timestamp"] = request.headers["x-amz-date"]
        auth = botocore.auth.SigV4Auth(botocore.credentials.Credentials(key, SECRET), "sts", "eu-west-1")
        signature = auth.signature(auth.string_to_sign(same, auth.canonical_request(same)), same)
        has_token = request.headers.get("x-amz-security-token") == TOKEN
        return key if authorization.endswith(signature) and has_token == ("." in key) else None

    def write(self, name, text):
        (self.folder / "draft").write_text(text)
        return str((self.folder / "draft").rename(self.folder / ".aws" / name))

    def configure(self, keys=None, catalogs=()):
        port, admin_port = free_ports(2)
        self.endpoint = Endpoint(port, "client", "client-secret")
        settings = {
            "server.listen": self.endpoint.host,
            "server.admin": f"127.0.0.1:{admin_port}",
            "server.shards": 1,
            "server.drain_idle_timeout": "10ms",
            "cache.data_bytes": "64MiB",
            "origin.kind": "s3",
            "origin.endpoint": self.s3.url,
            "origin.region": "eu-west-1",
        }
        clients = [{"access_key": "client", "secret_key": "client-secret"}]
        (self.folder / "nilas.toml").write_text(configuration_text(settings | (keys or {}), clients, catalogs))
        return self.folder / "nilas.toml"

    def start(self, keys=None, catalogs=(), **variables):
        log, command = self.folder / "node.log", [SERVER, "--config", self.configure(keys, catalogs)]
        node = Child("the node", command, log, self.variables | variables, ready=lambda: "serves S3" in log.read_text())
        self.node, self.objects = self.stack.enter_context(node), itertools.count()
        self.client = self.stack.enter_context(contextlib.closing(Client(self.endpoint)))

    def ask(self, method="GET", bucket="lake", body=None):
        """A request for an object that is not cached."""
        return self.client.ask(method, f"/{bucket}/{next(self.objects)}", body=body)


@pytest.fixture()
def aws(tmp_path):
    with contextlib.ExitStack() as stack:
        aws = Aws(tmp_path, stack)
        yield aws
    assert aws.machine_requests == 0
    logs = "".join(each.read_text() for each in tmp_path.glob("*.log"))
    assert SECRET not in logs and TOKEN not in logs


def test_a_failure_is_logged_and_ends_while_traffic_continues(aws):
    aws.is_down, aws.life_seconds = True, 200
    aws.start(AWS_CONTAINER_CREDENTIALS_FULL_URI=aws.container.url)
    assert aws.ask().status == 503
    aws.is_down = False
    until("reads succeed", lambda: aws.ask().status == 200, SECONDS_MAX)
    assert {aws.ask().body for _ in range(10)} == {b"key-1"} and aws.fetches == 1
    assert len(re.findall("WARN.*the container endpoint.*agent restarts", aws.node.text())) == 1


def test_the_container_endpoint_is_reached_without_a_proxy_under_any_name(aws):
    # `127.1` is loopback to the resolver, but an ordinary host name to the proxy rules.
    container = f"http://127.1:{aws.container.server_port}"
    aws.start(AWS_CONTAINER_CREDENTIALS_FULL_URI=container, HTTP_PROXY=aws.machine.url, NO_PROXY=aws.s3.host)
    assert aws.ask().body == b"key-1"


def test_a_key_is_renewed_without_traffic(aws):
    aws.life_seconds = 3
    aws.start(AWS_CONTAINER_CREDENTIALS_FULL_URI=aws.container.url)
    assert aws.ask().status == 200
    fetches = aws.fetches
    until("the key is renewed", lambda: aws.fetches > fetches, SECONDS_MAX)


@pytest.mark.parametrize(
    ("method", "code"), [("GET", "ExpiredToken"), ("DELETE", "InvalidToken"), ("HEAD", "TokenRefreshRequired")]
)
def test_a_token_that_the_origin_rejects_is_replaced(aws, method, code):
    aws.rejected["key-1"] = code
    aws.start(AWS_CONTAINER_CREDENTIALS_FULL_URI=aws.container.url)
    assert aws.ask(method).status == 200 and aws.fetches == 2


def test_an_upload_with_a_rejected_token_can_be_repeated_and_other_errors_pass(aws):
    aws.rejected["key-1"] = "InvalidArgument"
    aws.start(AWS_CONTAINER_CREDENTIALS_FULL_URI=aws.container.url)
    assert aws.ask().code == "InvalidArgument" and aws.fetches == 1
    aws.rejected["key-1"] = "ExpiredToken"
    assert [aws.ask("PUT", body=b"data").status for _ in range(2)] == [503, 200]


def test_origin_group_and_catalog_each_sign_as_their_own_profile(aws):
    role = "[profile {0}]\nrole_arn = arn:aws:iam::123456789012:role/{0}\n{1}\n".format
    token = aws.write("token", "pod\n")
    aws.write("credentials", profile("base", "old"))
    roles = [role("hop", "source_profile = base"), role("reader", "source_profile = hop")]
    aws.write("config", "".join([*roles, role("glue", f"web_identity_token_file = {token}")]))
    catalog = aws.stack.enter_context(ScriptedCatalog())
    aws.start(
        {
            "origin.profile": "reader",
            "bucket_group": [{"buckets": ["far"], "kind": "s3", "endpoint": aws.s3.url, "profile": "base"}],
        },
        [{"name": "lake", "url": catalog.url, "auth": "sigv4", "profile": "glue"}],
        AWS_ACCESS_KEY_ID="environment",
        AWS_SECRET_ACCESS_KEY=SECRET,
    )
    assert (aws.ask().body, aws.ask(bucket="far").body) == (b"old.hop.reader", b"old")
    until("the catalog is polled", lambda: catalog.requests, SECONDS_MAX)
    assert signer(catalog.requests[0].headers) == "pod.glue"

    aws.write("credentials", profile("base", "new"))
    until(
        "the file is read again", lambda: (aws.ask().body, aws.ask(bucket="far").body) == (b"new.hop.reader", b"new"), SECONDS_MAX
    )


def test_a_token_that_the_catalog_rejects_is_replaced(aws):
    catalog = aws.stack.enter_context(ScriptedCatalog())
    catalog.play("*", 403, b'{"message":"The security token included in the request is expired"}', times=1)
    aws.start(None, [{"name": "lake", "url": catalog.url, "auth": "sigv4"}], AWS_CONTAINER_CREDENTIALS_FULL_URI=aws.container.url)
    until("the request is repeated", lambda: len(catalog.requests) > 1, SECONDS_MAX)
    assert [signer(each.headers) for each in catalog.requests[:2]] == ["key-1", "key-2"]


def test_check_and_doctor_show_the_error_of_each_source(aws):
    aws.write("credentials", profile("base", "denied"))
    aws.write("config", "[profile reader]\nrole_arn = arn:aws:iam::123456789012:role/reader\nsource_profile = base\n")
    group = {"buckets": ["far"], "kind": "s3", "endpoint": aws.s3.url, "profile": "misspelt"}
    catalog = {"name": "lake", "url": aws.s3.url, "auth": "sigv4", "profile": "absent"}
    path = aws.configure({"origin.profile": "reader", "bucket_group": [group]}, [catalog])
    status, checked = run(["--config", path, "--check"], environment=aws.variables)
    diagnosed = nilas("doctor", "-c", path, env=aws.variables, status=None).stdout
    assert status != 0 and "no [profile absent]" in " ".join(diagnosed.split())
    for report in (checked, " ".join(diagnosed.split())):
        assert "403 AccessDenied: no trust" in report and "no [profile misspelt]" in report, report
