"""The node finds each bucket's region. AWS's host names end at a proxy on loopback, which answers for them."""

import contextlib
import os

import botocore.exceptions
import pytest

from lakehouse.company_network import Proxy
from lakehouse.http_service import HttpService
from lakehouse.node import Node, run
from lakehouse.regional_s3 import OBJECT, RegionalS3, error, malformed, permanent_redirect
from lakehouse.version import MIB

S3 = {"kind": "s3", "access_key": "origin-key", "secret_key": "origin-secret"}
FAR_HOST = "s3.us-west-2.amazonaws.com"


@pytest.fixture()
def start(tmp_path):
    """Starts a node before a mock, which is AWS unless `is_aws` is false, and gives its client."""
    with contextlib.ExitStack() as stack:

        def start(mock, origin=None, is_aws=True, groups=(), **variables):
            if is_aws:
                proxy = stack.enter_context(Proxy(mock, tmp_path))
                variables |= {"https_proxy": proxy.url, "no_proxy": "none.test", "AWS_CA_BUNDLE": proxy.ca_bundle}
            else:
                origin = {"endpoint": stack.enter_context(HttpService(mock)).url}
            keys = {f"origin.{name}": value for name, value in (S3 | (origin or {})).items()}
            node = Node(None, tmp_path, keys | {"origin.hedge": False, "bucket_group": groups}, shards=1, environment=variables)
            stack.callback(node.stop)
            return node.endpoint.boto3(request_checksum_calculation="when_required")

        yield start


def read(s3, bucket, key="key"):
    return s3.get_object(Bucket=bucket, Key=key)["Body"].read()


def each_kind_of_first_request(s3, mock):
    """Each goes to a bucket of its own name, and a second request is not refused."""
    assert read(s3, "get") == OBJECT
    assert s3.head_object(Bucket="head", Key="key")["ContentLength"] == len(OBJECT)
    s3.list_objects_v2(Bucket="list")
    # This succeeds in any region, and so must not be taken as proof of one.
    s3.get_bucket_location(Bucket="small")
    for bucket, body in [("empty", b""), ("small", os.urandom(MIB)), ("large", os.urandom(17 * MIB))]:
        s3.put_object(Bucket=bucket, Key="key", Body=body)
        assert mock.objects[f"/{bucket}/key"] == body
    mock.refused.clear()
    for bucket in BUCKETS:
        assert read(s3, bucket, "other") == OBJECT
    assert mock.refused == []


BUCKETS = ["get", "head", "list", "empty", "small", "large"]


def test_the_endpoint_is_optional_and_each_group_has_its_region(start):
    mock = RegionalS3({"home": "eu-west-1", "named": "eu-central-1", "far": "us-west-2"})
    groups = [
        {**S3, "buckets": ["named"], "endpoint": "https://s3.eu-central-1.amazonaws.com"},
        {**S3, "buckets": ["far"], "region": "us-west-2"},
    ]
    s3 = start(mock, groups=groups, AWS_REGION="eu-west-1")
    assert [read(s3, bucket) for bucket in mock.regions] == [OBJECT] * 3
    assert mock.served == [("GET", f"s3.{region}.amazonaws.com", region) for region in mock.regions.values()]
    assert mock.refused == []


def temporary_redirect(request, region):
    return error(307, "TemporaryRedirect", {"location": f"https://s3-{region}.amazonaws.com{request.path}"})


def named_only_by_head_bucket(request, region):
    is_head_bucket = request.method == "HEAD" and request.path.count("/") == 1
    return permanent_redirect(request, region) if is_head_bucket else error(301, "PermanentRedirect")


@pytest.mark.parametrize("refuse", [permanent_redirect, temporary_redirect, named_only_by_head_bucket])
def test_aws_buckets_in_another_region_are_followed_and_remembered(start, refuse):
    mock = RegionalS3(dict.fromkeys(BUCKETS, "us-west-2"), refuse)
    each_kind_of_first_request(start(mock, AWS_DEFAULT_REGION="eu-west-1"), mock)
    assert mock.served[-1] == ("GET", FAR_HOST, "us-west-2")


def test_an_unsigned_virtual_host_is_followed_and_its_address_is_not_shown(start):
    mock = RegionalS3({"far": "us-west-2"})
    group = {"kind": "s3", "buckets": ["far"], "credentials": "anonymous", "addressing": "virtual_host"}
    s3 = start(mock, groups=[group])
    assert read(s3, "far") == OBJECT
    assert mock.served == [("GET", f"far.{FAR_HOST}", None)]
    parts = {"Parts": [{"ETag": "e", "PartNumber": 1}]}
    done = s3.complete_multipart_upload(Bucket="far", Key="key", UploadId="u", MultipartUpload=parts)
    assert done["Location"] == f"{s3.meta.endpoint_url}/far/key"


def test_an_endpoint_that_contradicts_the_region_is_corrected_in_two_steps(start):
    def refuse(request, region):
        is_signed_for_host = "/eu-west-1/" in request.headers["authorization"]
        return permanent_redirect(request, region) if is_signed_for_host else malformed(request, "eu-west-1")

    mock = RegionalS3({"far": "us-west-2"}, refuse)
    s3 = start(mock, {"endpoint": "https://s3.eu-west-1.amazonaws.com", "region": "us-east-1"})
    assert read(s3, "far") == OBJECT
    assert mock.served == [("GET", FAR_HOST, "us-west-2")]


def test_a_write_to_a_bucket_that_moved_can_be_retried(start):
    mock = RegionalS3({"lake": "us-east-1"})
    s3 = start(mock)
    read(s3, "lake")
    mock.regions["lake"] = "us-west-2"
    with pytest.raises(botocore.exceptions.ClientError, match="SlowDown"):
        s3.put_object(Bucket="lake", Key="key", Body=b"new")
    s3.put_object(Bucket="lake", Key="key", Body=b"new")
    assert read(s3, "lake") == b"new"


def test_another_store_keeps_its_host_whatever_it_names(start):
    strays = []
    with HttpService(lambda request: strays.append(request) or (200, {}, b"")) as other:

        def refuse(request, region):
            headers = {"x-amz-bucket-region": region, "location": other.url + request.path}
            return error(307, "TemporaryRedirect", headers, Endpoint=other.host)

        mock = RegionalS3(dict.fromkeys(BUCKETS, "garage"), refuse)
        each_kind_of_first_request(start(mock, is_aws=False), mock)
    assert strays == []


def bad_signature(_request, _region):
    return error(403, "SignatureDoesNotMatch")


def invalid_name(_request, _region):
    return error(400, "InvalidRegionName")


@pytest.mark.parametrize("refuse", [malformed, bad_signature, invalid_name])
def test_an_unrelated_aws_region_does_not_break_another_store(start, refuse):
    mock = RegionalS3(dict.fromkeys(BUCKETS, "us-east-1"), refuse)
    each_kind_of_first_request(start(mock, is_aws=False, AWS_REGION="eu-west-1"), mock)


def test_endless_redirects_are_given_up(tmp_path):
    requests = []

    def respond(request):
        requests.append(request)
        return permanent_redirect(request, f"region-{len(requests)}")

    with HttpService(respond) as service:
        flags = [f"--origin.{name}={value}" for name, value in S3.items()]
        flags += ["--listen=127.0.0.1:0", "--server.admin=127.0.0.1:0"]
        status, said = run(["--check", *flags], environment={"AWS_ENDPOINT_URL": service.url}, cwd=tmp_path)
    assert status == 1 and "301 PermanentRedirect" in said, said
    assert len(requests) == 3
