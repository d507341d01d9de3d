"""Every outbound client honours the proxy and CA variables. The proxy is on loopback and answers for every host."""

import json
import pathlib
import socket

import pytest

from lakehouse import pki
from lakehouse.cli import environment, nilas_json
from lakehouse.client import until
from lakehouse.company_network import Proxy
from lakehouse.http_service import HttpService
from lakehouse.node import Node, run
from lakehouse.regional_s3 import OBJECT, RegionalS3

PORTS = ["--listen=127.0.0.1:0", "--server.admin=127.0.0.1:0"]
ANONYMOUS = ["--origin.kind=s3", "--origin.credentials=anonymous"]
SECONDS_MAX = 30
KEY = {"AccessKeyId": "temporary", "SecretAccessKey": "secret", "Expiration": "2099-01-01T00:00:00Z"}


class Services:
    """S3, STS, a catalog with its token endpoint, and a trace collector."""

    def __init__(self):
        self.s3, self.requests = RegionalS3({}), []

    def __call__(self, request):
        self.requests.append(request)
        if request.headers["host"].startswith("sts."):
            xml = "".join(f"<{name}>{text}</{name}>" for name, text in {**KEY, "SessionToken": "t"}.items())
            for name in ["Credentials", "AssumeRoleWithWebIdentityResult", "AssumeRoleWithWebIdentityResponse"]:
                xml = f"<{name}>{xml}</{name}>"
            return 200, {}, xml.encode()
        if "/v1/" in request.path:
            document = {"defaults": {}, "overrides": {}, "namespaces": [], "access_token": "t", "token_type": "bearer"}
            return 200, {"content-type": "application/json"}, json.dumps(document).encode()
        return self.s3(request)

    def paths(self):
        return {request.path for request in self.requests}


@pytest.fixture()
def proxy(tmp_path):
    with Proxy(Services(), tmp_path) as proxy:
        yield proxy


@pytest.fixture()
def hidden():
    """A host and port that refuse connections, so only the proxy can answer for them."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"localhost:{reserved.getsockname()[1]}"


@pytest.fixture(autouse=True)
def no_inherited_variables(monkeypatch):
    for name in ["http_proxy", "https_proxy", "no_proxy", "ssl_cert_file", "ssl_cert_dir"]:
        monkeypatch.delenv(name, raising=False)
        monkeypatch.delenv(name.upper(), raising=False)


def check(*flags, **variables):
    return run(["--check", *PORTS, *flags], environment={"AWS_EC2_METADATA_DISABLED": "true", **variables})


@pytest.mark.parametrize("scheme", ["http", "https"])
def test_origins_catalogs_and_traces_go_through_the_proxy(tmp_path, proxy, hidden, scheme):
    proxy.credentials, url = "me:p@ss", f"{scheme}://{hidden}"
    variables = {f"{scheme.upper()}_PROXY": f"http://me:p%40ss@{proxy.host}", "AWS_CA_BUNDLE": proxy.ca_bundle}
    store = {"endpoint": url, "credentials": "anonymous"}
    groups = [{**store, "buckets": ["gcs"], "kind": "gcs"}, {**store, "buckets": ["azure"], "kind": "azure", "account": "a"}]
    keys = {"origin.kind": "s3", "origin.endpoint": url, "origin.credentials": "anonymous", "bucket_group": groups}
    keys |= {"tracing.endpoint": url, "tracing.sample_ratio": 1}
    catalog = {"name": "lake", "url": url, "oauth2_client_id": "id", "oauth2_client_secret": "secret"}
    node = Node(None, tmp_path, keys, shards=1, catalogs=[catalog], environment=variables)
    try:
        s3 = node.endpoint.boto3(request_checksum_calculation="when_required")
        for bucket in ["lake", "gcs", "azure"]:
            assert s3.head_object(Bucket=bucket, Key="key")["ContentLength"] == len(OBJECT)
        s3.put_object(Bucket="lake", Key="new", Body=b"x" * 1_000_000)
        assert s3.get_object(Bucket="lake", Key="new")["Body"].read() == b"x" * 1_000_000
        expected = {"/v1/oauth/tokens", "/v1/namespaces", "/v1/traces"}
        until("the catalog and the collector are reached", lambda: expected <= proxy.respond.paths(), SECONDS_MAX)
        assert "p%40ss" not in node.text() and "p@ss" not in node.text()
    finally:
        node.stop()
    assert set(proxy.tunnels) == ({hidden} if scheme == "https" else set())
    # A caching proxy must not answer a read, and the origin must not store that header with a write.
    sent = {(each.method, each.headers.get("cache-control")) for each in proxy.respond.requests}
    assert ("PUT", None) in sent and ("HEAD", "no-cache" if scheme == "http" else None) in sent


def test_no_proxy_is_an_exception(proxy):
    with HttpService(RegionalS3({})) as origin:
        for variables, forwarded in [({"NO_PROXY": "example.com,127.0.0.0/8"}, []), ({}, [f"{origin.url}/"])]:
            status, said = check(*ANONYMOUS, f"--origin.endpoint={origin.url}", http_proxy=proxy.host, **variables)
            assert (status, proxy.forwarded) == (0, forwarded), said


def test_sts_goes_through_the_proxy_and_container_credentials_do_not(tmp_path, proxy, hidden):
    variables = {"HTTPS_PROXY": proxy.url, "HTTP_PROXY": proxy.url, "AWS_CA_BUNDLE": proxy.ca_bundle, "HOME": str(tmp_path)}
    flags = ["--origin.kind=s3", f"--origin.endpoint=https://{hidden}"]
    with HttpService(lambda _: (200, {}, json.dumps({**KEY, "Token": "t"}).encode())) as agent:
        status, said = check(*flags, **variables, AWS_CONTAINER_CREDENTIALS_FULL_URI=f"{agent.url}/credentials")
    assert (status, proxy.forwarded, proxy.tunnels) == (0, [], [hidden]), said
    variables["AWS_WEB_IDENTITY_TOKEN_FILE"] = pki.write(tmp_path / "token", b"t")
    variables["AWS_ROLE_ARN"] = "arn:aws:iam::123456789012:role/r"
    status, said = check(*flags, **variables)
    assert status == 0 and proxy.tunnels[1].startswith("sts."), said


def test_each_source_of_certificates_is_trusted_unless_a_bundle_is_configured(tmp_path, proxy, hidden):
    flags = [*ANONYMOUS, f"--origin.endpoint=https://{hidden}"]
    windows = pki.write(tmp_path / "windows.pem", b"\xef\xbb\xbf" + proxy.authority.pem.replace(b"\n", b"\r\n"))
    other = pki.write(tmp_path / "other.pem", pki.Certificate(is_ca=True).pem)
    for more, variables, expected in [
        ([], {}, "untrusted CA"),
        ([], {"AWS_CA_BUNDLE": windows}, None),
        ([], {"SSL_CERT_FILE": windows}, None),
        ([], {"SSL_CERT_DIR": str(pathlib.Path(proxy.ca_bundle).parent), "AWS_CA_BUNDLE": other}, None),
        ([], {"AWS_CA_BUNDLE": "/nonexistent.pem"}, "warning: AWS_CA_BUNDLE names /nonexistent.pem, which cannot be used"),
        ([f"--origin.ca_bundle={windows}"], {}, None),
        ([f"--origin.ca_bundle={other}"], {"AWS_CA_BUNDLE": windows}, "untrusted CA"),
    ]:
        status, said = check(*flags, *more, HTTPS_PROXY=proxy.url, **variables)
        assert (status == 1 and expected in said) if expected else status == 0, (more, variables, said)


def test_the_proxy_itself_may_have_tls(tmp_path, hidden):
    with Proxy(Services(), tmp_path, is_tls=True) as proxy:
        variables = {"HTTP_PROXY": proxy.url, "SSL_CERT_FILE": proxy.ca_bundle}
        status, said = check(*ANONYMOUS, f"--origin.endpoint=http://{hidden}", **variables)
    assert (status, proxy.forwarded) == (0, [f"http://{hidden}/"]), said


@pytest.mark.parametrize("scheme", ["http", "https"])
def test_a_failing_proxy_is_named_without_its_password(proxy, hidden, scheme):
    proxy.credentials, name = "me:right", f"{scheme.upper()}_PROXY"
    for url, expected in [
        (proxy.url, f"407 Proxy Authentication Required; add user:password@ to {name}"),
        (f"http://me:hunter2@{proxy.host}", f"correct the user and password in {name}"),
        (f"http://me:hunter2@{hidden}", f"the proxy http://{hidden} ({name}) failed"),
        (f"socks5://me:hunter2@{proxy.host}", f"{name} is not the URL of an HTTP proxy"),
    ]:
        status, said = check(*ANONYMOUS, f"--origin.endpoint={scheme}://{hidden}", **{name: url})
        assert status == 1 and expected in said and "hunter2" not in said, said


def test_the_doctor_checks_s3_and_glue_through_the_proxy(proxy):
    flags = [*PORTS, *ANONYMOUS, "--catalog.0.name=glue", "--catalog.0.auth=sigv4", "--catalog.0.access_key=k"]
    flags += ["--catalog.0.secret_key=s", "--catalog.0.url=https://glue.eu-north-1.amazonaws.com/iceberg"]
    proxy.respond.s3.regions["far"] = "us-west-2"
    variables = environment(HTTPS_PROXY=proxy.url, AWS_CA_BUNDLE=proxy.ca_bundle, AWS_REGION="eu-west-1")
    report = nilas_json("doctor", "--bucket=far", "--", *flags, env=variables, status=None)
    assert {"network", "origin", "catalog"} <= {each["check"] for each in report["checks"] if each["status"] == "ok"}, report
    listing = next(each for each in proxy.respond.requests if each.path.endswith("/namespaces"))
    assert "/eu-north-1/glue/aws4_request" in listing.headers["authorization"]
    assert "s3.us-west-2.amazonaws.com:443" in proxy.tunnels
