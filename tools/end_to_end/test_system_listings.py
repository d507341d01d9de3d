"""A listing around system objects has the same pages as that of a bucket without them, on every kind of origin."""

import base64
import contextlib
import html
import itertools

import pytest
from botocore.exceptions import ClientError

from lakehouse import origins
from lakehouse.endpoint import Endpoint
from lakehouse.http_service import HttpService
from lakehouse.node import s3_origin
from lakehouse.scoped import Scoped

BUCKET, TWIN = "with-system-objects", "without-system-objects"
READER = {"access_key": "reader", "secret_key": "a secret of sufficient length", "mode": "read_only"}
ORDINARY = ["a", "b/c", "team/_nilas.txt", "team/a b&c", "team/tables/nilas_system/a", "team/tables/shop/a", "z"]
SYSTEM = [f"team/{folder}/secret{number}" for folder in ("_nilas/code", "_nilas/x", "tables/nilas_sys/logs") for number in range(3)]
STARTS = ["", "b/c", "team/_nilas/code/secret0", "team/_nilas/x/secret2", "team/tables/nilas_sys/a"]


@contextlib.contextmanager
def reader_of(origin_keys, folder):
    with origins.node_before(origin_keys, folder, {"platform.location": f"s3://{BUCKET}/team"}, clients=[READER]) as node:
        yield Scoped(READER["access_key"], READER["secret_key"], None).boto3(node.endpoint.url)


@pytest.fixture(scope="module", params=["local", "s3", "azure"])
def reader(request, tmp_path_factory):
    folder = tmp_path_factory.mktemp(request.param)
    endpoint = request.getfixturevalue("origin") if request.param == "s3" else None
    (folder / "origin").mkdir()
    with origins.running(request.param, folder / "origin", endpoint) as store:
        for bucket, keys in {BUCKET: ORDINARY + SYSTEM, TWIN: ORDINARY}.items():
            store.create_bucket(bucket)
            for key in keys:
                store.put(bucket, key, b"x")
        with reader_of(store.keys, folder / "node") as s3:
            yield s3


def pages(s3, operation, bucket, size, **options):
    """The names on each page. No marker may have that of a system object."""
    found = []
    for page in s3.get_paginator(operation).paginate(Bucket=bucket, PaginationConfig={"PageSize": size}, **options):
        marker = page.get("NextContinuationToken") or page.get("NextMarker") or ""
        assert "secret" not in marker and b"secret".hex() not in marker
        with contextlib.suppress(ValueError):
            assert b"secret" not in base64.urlsafe_b64decode(marker + "==")
        found.append([it["Key"] for it in page.get("Contents", [])] + [it["Prefix"] for it in page.get("CommonPrefixes", [])])
        assert page.get("KeyCount", len(found[-1])) == len(found[-1])
    return found


@pytest.mark.parametrize(("operation", "parameter"), [("list_objects", "Marker"), ("list_objects_v2", "StartAfter")])
def test_pages_do_not_depend_on_system_objects(reader, operation, parameter):
    listings = [{parameter: start} for start in STARTS] + [{"Prefix": prefix, "Delimiter": "/"} for prefix in ("team/", "team/tables/")]
    for options, size in itertools.product(listings, (1, 2, 3, 1000)):
        assert pages(reader, operation, BUCKET, size, **options) == pages(reader, operation, TWIN, size, **options), (options, size)


def test_only_tokens_of_the_same_listing_are_accepted(reader):
    """A directory's tokens are keys in base64, and SeaweedFS's are plain keys."""
    token = reader.list_objects_v2(Bucket=BUCKET, MaxKeys=1)["NextContinuationToken"]
    page = reader.list_objects_v2(Bucket=BUCKET, MaxKeys=1, ContinuationToken=token)
    assert ([it["Key"] for it in page["Contents"]], page["ContinuationToken"]) == (["b/c"], token)
    of_twin = reader.list_objects_v2(Bucket=TWIN, MaxKeys=1)["NextContinuationToken"]
    forged = [SYSTEM[0], base64.urlsafe_b64encode(SYSTEM[0].encode()).decode().rstrip("="), of_twin, token[:-8]]
    for options in [{"ContinuationToken": it} for it in forged] + [{"ContinuationToken": token, "Prefix": "team/"}]:
        with pytest.raises(ClientError, match="InvalidArgument.*Start the listing again"):
            reader.list_objects_v2(Bucket=BUCKET, **options)


@pytest.mark.parametrize("can_start_after", [True, False])
def test_a_token_that_names_the_next_object_is_replaced(can_start_after, tmp_path):
    """Azure's tokens are such. An origin that refuses `start-after` has opaque ones, as S3's directory buckets do."""
    keys = sorted(ORDINARY + SYSTEM)
    tokens = {key: key.replace("&", "-") if can_start_after else str(number) for number, key in enumerate(keys)}

    def respond(request):
        if "start-after" in request.query and not can_start_after:
            return 501, {}, b""
        first = next((key for key in keys if tokens[key] == request.query.get("continuation-token")), "")
        rest = [key for key in keys if key >= first and key > request.query.get("start-after", "")]
        size = int(request.query.get("max-keys", 1000))
        fields = "".join(f"<Contents><Key>{html.escape(key)}</Key></Contents>" for key in rest[:size])
        if rest[size:]:
            fields += f"<NextContinuationToken>{tokens[rest[size]]}</NextContinuationToken>"
        return 200, {}, f"<ListBucketResult><IsTruncated>{str(len(rest) > size).lower()}</IsTruncated>{fields}</ListBucketResult>".encode()

    with HttpService(respond) as origin:
        settings = s3_origin(Endpoint(origin.server_port, "key", "secret"))
        with reader_of({name.removeprefix("origin."): value for name, value in settings.items()}, tmp_path) as s3:
            for size in (1, 2, 3):
                assert pages(s3, "list_objects_v2", BUCKET, size) == [ORDINARY[at : at + size] for at in range(0, len(ORDINARY), size)]
