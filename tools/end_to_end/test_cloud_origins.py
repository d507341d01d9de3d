"""What is particular to Azure and GCS origins: credentials, keys, and responses of the real GCS."""

import base64
import datetime
import ipaddress
import json
import os
import pathlib
import time
import tomllib
import urllib.parse

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from lakehouse import origins
from lakehouse.azurite import ACCOUNT_KEY, Azurite, account_sas
from lakehouse.gcs import WORKLOAD_TOKEN, private_key_pem, write_service_account
from lakehouse.http_service import HttpService
from lakehouse.node import run
from lakehouse.origins import error_code, node_before, read

RECORDED = tomllib.loads(pathlib.Path(__file__).with_name("gcs_responses.toml").read_text())


@pytest.fixture(autouse=True)
def no_ambient_credentials(monkeypatch, tmp_path):
    monkeypatch.setenv("HOME", str(tmp_path))
    for name in [name for name in os.environ if name.startswith(("AZURE_", "GOOGLE_", "GCE_", "IDENTITY_"))]:
        monkeypatch.delenv(name)


@pytest.fixture(scope="module")
def azure(tmp_path_factory):
    """Over TLS, without which Azurite takes no tokens."""
    folder = tmp_path_factory.mktemp("azure")
    key, name = ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string("CN=azurite")
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, datetime.datetime(2020, 1, 1), datetime.datetime(2099, 1, 1))
    address = x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address("127.0.0.1"))])
    certificate = builder.add_extension(address, False).sign(key, hashes.SHA256())
    (folder / "certificate.pem").write_bytes(certificate.public_bytes(serialization.Encoding.PEM))
    (folder / "key.pem").write_text(private_key_pem(key))
    store = Azurite(folder, (folder / "certificate.pem", folder / "key.pem"))
    store.keys["ca_bundle"] = store.address_keys["ca_bundle"] = str(folder / "certificate.pem")
    store.create_bucket("lake")
    yield store
    store.stop()


@pytest.fixture(scope="module")
def gcs(tmp_path_factory):
    with origins.running("gcs", tmp_path_factory.mktemp("gcs")) as store:
        store.create_bucket("lake")
        yield store


@pytest.fixture(params=["azure", "gcs"])
def store(request, azure, gcs):
    return {"azure": azure, "gcs": gcs}[request.param]


def assert_full_access(store, credentials, secret, folder):
    """The final slash makes the node amend, and sign again, what the library built."""
    with node_before({**store.address_keys, **credentials}, folder, {"log.level": "trace"}) as node:
        s3 = node.endpoint.boto3()
        for key in (folder.name, f"{folder.name}/"):
            s3.put_object(Bucket="lake", Key=key, Body=b"data")
            assert read(s3, "lake", key) == store.get("lake", key) == b"data"
            s3.delete_object(Bucket="lake", Key=key)
        assert s3.list_objects_v2(Bucket="lake", Prefix=folder.name)["KeyCount"] == 0
        assert secret not in node.text() + node.admin("/admin/config") + node.admin("/readyz")


def token_service(token, requests):
    def respond(request):
        requests.append(request)
        fields = {"access_token": token, "expires_in": 3600, "expires_on": str(int(time.time()) + 3600)}
        return 200, {}, json.dumps(fields).encode()

    return HttpService(respond)


def entra_token():
    """Azurite checks issuer, audience and lifetime, not the signature."""
    claims = {"iss": "https://sts.windows.net/tenant/", "aud": "https://storage.azure.com", "iat": 1, "nbf": 1, "exp": 2**32}
    parts = ({"alg": "RS256", "typ": "JWT"}, claims, "signature")
    return ".".join(base64.urlsafe_b64encode(json.dumps(part).encode()).decode().rstrip("=") for part in parts)


def test_azure_shared_key(azure, tmp_path):
    assert_full_access(azure, {"account_key": ACCOUNT_KEY}, ACCOUNT_KEY, tmp_path)


def test_azure_sas(azure, tmp_path):
    assert_full_access(azure, {"sas_token": account_sas()}, account_sas().split("sig=")[1], tmp_path)


def test_azure_workload_identity(azure, tmp_path, monkeypatch):
    (tmp_path / "token").write_text("federated")
    with token_service(entra_token(), requests := []) as entra:
        variables = {"AUTHORITY_HOST": entra.url, "TENANT_ID": "tenant", "CLIENT_ID": "app", "FEDERATED_TOKEN_FILE": tmp_path / "token"}
        for name, value in variables.items():
            monkeypatch.setenv(f"AZURE_{name}", str(value))
        assert_full_access(azure, {}, entra_token(), tmp_path)
    (request,) = requests
    assert request.path == "/tenant/oauth2/v2.0/token"
    assert urllib.parse.parse_qs(request.body.decode())["client_assertion"] == ["federated"]


def test_azure_managed_identity(azure, tmp_path, monkeypatch):
    with token_service(entra_token(), requests := []) as metadata:
        monkeypatch.setenv("IDENTITY_ENDPOINT", f"{metadata.url}/token")
        assert_full_access(azure, {}, entra_token(), tmp_path)
    assert [request.query["resource"] for request in requests] == ["https://storage.azure.com"]


def test_gcs_application_default_credentials(gcs, tmp_path, monkeypatch):
    monkeypatch.setenv("GOOGLE_APPLICATION_CREDENTIALS", gcs.keys["service_account_file"])
    assert_full_access(gcs, {}, "PRIVATE KEY", tmp_path)


def test_gcs_workload_identity(gcs, tmp_path, monkeypatch):
    with token_service(WORKLOAD_TOKEN, requests := []) as metadata:
        monkeypatch.setenv("GCE_METADATA_HOST", metadata.host)
        monkeypatch.setenv("GCE_METADATA_IP", metadata.host)
        assert_full_access(gcs, {}, WORKLOAD_TOKEN, tmp_path)
    assert [request.headers["metadata-flavor"] for request in requests] == ["Google"]


def test_a_public_bucket_is_read_without_credentials(store, tmp_path):
    store.create_bucket("open", public=True)
    store.put("open", "key", b"data")
    with node_before({**store.address_keys, "credentials": "anonymous"}, tmp_path) as node:
        s3 = node.endpoint.boto3()
        assert read(s3, "open", "key") == b"data"
        assert s3.list_objects_v2(Bucket="open")["KeyCount"] == 1
        assert error_code(s3.list_objects_v2, Bucket="lake") == "AccessDenied"
        assert error_code(s3.put_object, Bucket="open", Key="key") == "AccessDenied"


def test_check_tells_right_from_wrong_and_malformed_credentials(store, tmp_path):
    def check(**changed):
        flags = [f"--origin.{name}={value}" for name, value in {**store.keys, **changed}.items()]
        return run(["--check", "--listen=127.0.0.1:0", "--server.admin=127.0.0.1:0", "--buckets.allow=lake", *flags])

    write_service_account(tmp_path / "other.json")
    name, wrong = ("account_key", "b3RoZXI=") if "account" in store.keys else ("service_account_file", tmp_path / "other.json")
    assert check()[0] == 0
    for value, expected in [(wrong, "Check the node's origin credentials"), ("!", f"error: {name} ")]:
        status, text = check(**{name: value})
        assert status != 0 and expected in text, text


def test_keys_that_are_no_paths_never_name_another_object(store, tmp_path):
    keys = ["alias/a", "alias/a/", "alias/a//b", "alias/a/b"]
    with node_before(store.keys, tmp_path) as node:
        s3 = node.endpoint.boto3()
        for key in keys:
            s3.put_object(Bucket="lake", Key=key, Body=key.encode())
        refused = s3.delete_objects(Bucket="lake", Delete={"Objects": [{"Key": "alias/x/../a"}, {"Key": "/"}]})
        assert [each["Code"] for each in refused["Errors"]] == ["NotImplemented"] * 2
        assert [store.get("lake", key).decode() for key in keys] == keys
        assert [each["Key"] for each in s3.list_objects_v2(Bucket="lake", Prefix="alias/")["Contents"]] == keys


@pytest.mark.parametrize("recorded", RECORDED["head"])
def test_object_headers_of_the_real_gcs_are_translated(recorded, tmp_path):
    with HttpService(lambda _: (200, recorded, b"")) as service:
        with node_before({"kind": "gcs", "endpoint": service.url, "credentials": "anonymous"}, tmp_path) as node:
            headers = node.endpoint.boto3().head_object(Bucket="lake", Key="key")["ResponseMetadata"]["HTTPHeaders"]
    kept = ["etag", "last-modified", "content-length", "content-type", "cache-control"]
    assert {name: headers[name] for name in recorded if name in headers} == {name: recorded[name] for name in kept}


def test_a_listing_of_the_real_gcs_is_translated(tmp_path):
    with HttpService(lambda _: (200, {}, RECORDED["listing"]["body"].encode())) as service:
        with node_before({"kind": "gcs", "endpoint": service.url, "credentials": "anonymous"}, tmp_path) as node:
            (entry,) = node.endpoint.boto3().list_objects_v2(Bucket="selenium-release")["Contents"]
    assert (entry["Key"], entry["Size"]) == ("2.39/IEDriverServer_Win32_2.39.0.zip", 836478)
    assert entry["ETag"] == '"bd4bc2b77a04999148e7fab974336e99"'
    assert entry["LastModified"].isoformat() == "2014-01-13T22:17:40.327000+00:00"
