"""LIST and DeleteObjects see dirty keys and tombstones as if they were already at the origin."""

import hashlib
import itertools
from urllib.parse import quote

import pytest

from lakehouse.cluster import concurrently
from lakehouse.query_speed.worker import memory_bytes
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.write_back import WriteBackCluster, refused_uploads

pytestmark = pytest.mark.usefixtures("needs_node")

POLICY = "write-back-listing/"
PAGES_MAX = 100


@pytest.fixture(scope="module")
def cluster(origin, tmp_path_factory):
    with WriteBackCluster(origin, tmp_path_factory.mktemp("listing")) as cluster:
        cluster.form("a", "b", "c")
        cluster.enable(f"{OBJECT_BUCKET}/{POLICY}")
        yield cluster


@pytest.fixture(scope="module")
def clients(cluster):
    return [node.endpoint.boto3() for node in cluster]


class Folder:
    """Keys under one prefix, and what a client must see of them."""

    def __init__(self, s3, prefix):
        self.s3, self.prefix, self.bodies, self._versions = s3, prefix, {}, itertools.count()

    def put(self, *names):
        bodies = {self.prefix + name: f"{name} {next(self._versions)}".encode() for name in names}
        concurrently(*(lambda it=it: self.s3.put_object(Bucket=OBJECT_BUCKET, Key=it[0], Body=it[1]) for it in bodies.items()))
        self.bodies |= bodies

    def bury(self, *names):
        """Leaves tombstones, which only dirty keys get."""
        self.put(*names)
        for name in names:
            self.s3.delete_object(Bucket=OBJECT_BUCKET, Key=self.prefix + name)
            del self.bodies[self.prefix + name]

    def expected(self, prefix, delimiter=""):
        """The sorted entries of a listing: (key, ETag, size) for an object, and (prefix,) for a common prefix."""
        entries = set()
        for key, body in self.bodies.items():
            if not key.startswith(prefix):
                continue
            end = key.find(delimiter, len(prefix)) if delimiter else -1
            entries.add((key[: end + len(delimiter)],) if end >= 0 else (key, f'"{hashlib.md5(body).hexdigest()}"', len(body)))
        return sorted(entries)


@pytest.fixture()
def folder(cluster, clients, tmp_path_factory):
    yield Folder(clients[0], f"{POLICY}{tmp_path_factory.mktemp('keys').name}/")
    cluster.flush()


def entries_of(page):
    objects = [(each["Key"], each["ETag"], each["Size"]) for each in page.get("Contents", [])]
    return objects + [(each["Prefix"],) for each in page.get("CommonPrefixes", [])]


def pages(clients, version, size, **options):
    """Yields the entries of each page. Every page comes from another node than the one before."""
    for s3 in itertools.islice(itertools.cycle(clients), PAGES_MAX):
        page = (s3.list_objects_v2 if version == 2 else s3.list_objects)(Bucket=OBJECT_BUCKET, MaxKeys=size, **options)
        entries = entries_of(page)
        assert len(entries) <= size and page.get("KeyCount", len(entries)) == len(entries)
        yield entries
        if not page["IsTruncated"]:
            return
        if version == 2:
            options["ContinuationToken"] = page["NextContinuationToken"]
        else:
            options["Marker"] = page["NextMarker"] if options.get("Delimiter") else entries[-1][0]
    pytest.fail("the listing does not end")


def listed(clients, version, size, **options):
    return sorted(itertools.chain.from_iterable(pages(clients, version, size, **options)))


def test_the_probe_accepts_the_origin_and_leaves_nothing_behind(cluster, origin):
    assert [policy["multipart"] for policy in cluster.report()["policies"]] == [True]
    s3 = origin.boto3()
    objects = s3.list_objects_v2(Bucket=OBJECT_BUCKET, Prefix=POLICY).get("Contents", [])
    uploads = s3.list_multipart_uploads(Bucket=OBJECT_BUCKET, Prefix=POLICY).get("Uploads", [])
    assert [each["Key"] for each in objects + uploads if "nilas-probe" in each["Key"]] == []


def test_every_kind_of_listing_merges_dirty_keys_without_uploading_them(cluster, clients, folder):
    folder.put("clean", "changed", "deleted", "emptied/1", "emptied/deep/2", "mixed/1", "mixed/2", "z_1", "z_2")
    cluster.flush()
    with cluster.faults(*refused_uploads(POLICY)):
        folder.put("changed", "mixed/3", "new/1", "new/deep/2", "odd é+&<%41", "y_1")
        folder.bury("deleted", "emptied/1", "emptied/deep/2", "mixed/1", "never", "z_2")
        kinds = [("", ""), ("", "/"), ("", "_"), ("mixed/", "/"), ("m", ""), ("new/", "/"), ("emptied/", "/")]
        for (version, size), (inner, delimiter) in itertools.product([(1, 3), (2, 1), (2, 1000)], kinds):
            prefix = folder.prefix + inner
            found = listed(clients, version, size, Prefix=prefix, Delimiter=delimiter)
            assert found == folder.expected(prefix, delimiter), (version, size, inner, delimiter)

        everything = folder.expected(folder.prefix)
        assert next(pages(clients, 2, 1000, Prefix=folder.prefix)) == everything
        for after in (folder.prefix + name for name in ("", "deleted", "mixed", "mixed/", "mixed/2", "zz")):
            found = listed(clients, 2, 2, Prefix=folder.prefix, StartAfter=after)
            assert found == [entry for entry in everything if entry[0] > after], after
        assert list(pages(clients, 2, 0, Prefix=folder.prefix)) == [[]]
        assert (folder.prefix,) in listed(clients, 2, 1000, Prefix=POLICY, Delimiter="/")
        assert cluster.at_origin(folder.prefix + "new/1") is None and cluster.at_origin(folder.prefix + "deleted")


@pytest.mark.parametrize("version, size, delimiter", [(1, 1, ""), (2, 2, ""), (2, 1, "/")])
def test_paging_is_exact_where_the_origin_does_not_list_in_byte_order(cluster, clients, folder, version, size, delimiter):
    """SeaweedFS lists a/1 before a.1. Such pages may need a flush, so uploads resume at some point of the listing."""
    folder.put("0", "a/1", "a/3", "a-b/1", "a.1", "a.3", "b/1", "b.2")
    cluster.flush()
    with cluster.faults(*refused_uploads(POLICY)):
        folder.put("a/2", "a.2", "a-b/2", "a+c/1", "b.1", "c")
        folder.bury("a/3", "a.1")
        found = cluster.while_refused(lambda: listed(clients, version, size, Prefix=folder.prefix, Delimiter=delimiter))
    assert found == folder.expected(folder.prefix, delimiter)


@pytest.mark.parametrize("version, delimiter", [(1, ""), (2, "/")])
def test_a_page_may_end_at_a_key_that_is_also_a_directory(cluster, clients, folder, version, delimiter):
    """After the marker `a`, SeaweedFS skips a/1."""
    folder.put("b0")
    cluster.flush()
    folder.put("a/1", "b0/1", "c")
    cluster.flush()
    with cluster.faults(*refused_uploads(POLICY)):
        folder.put("a")
        assert listed(clients, version, 1, Prefix=folder.prefix, Delimiter=delimiter) == folder.expected(folder.prefix, delimiter)


@pytest.mark.long
def test_pages_are_exact_behind_many_tombstones_and_across_many_common_prefixes(cluster, clients, folder):
    buried = [f"b/{number:02}" for number in range(40)]
    folder.put(*buried, "c")
    cluster.flush()
    with cluster.faults(*refused_uploads(POLICY)):
        folder.bury(*buried, *(f"a{number:02}" for number in range(20)))
        folder.put(*(f"d{number % 20:02}/{number}" for number in range(100)))
        for size, delimiter in [(2, ""), (1, "/"), (1000, "/")]:
            assert listed(clients, 2, size, Prefix=folder.prefix, Delimiter=delimiter) == folder.expected(
                folder.prefix, delimiter
            )


@pytest.mark.long
def test_small_pages_do_not_hold_the_backlog_in_memory(cluster, folder):
    node, deep = cluster["a"], "/".join(["x" * 230] * 4)
    slow_listings = {"fault": "delay", "ms": 1_000, "method": "GET", "query": "list-type"}
    s3 = node.endpoint.boto3(max_pool_connections=64)
    with cluster.faults(*refused_uploads(POLICY), slow_listings):
        for batch in range(20):
            folder.put(*(f"{deep}/{batch}-{number}" for number in range(30)))
        before = memory_bytes(node.pid, "VmHWM")
        concurrently(*[lambda: s3.list_objects_v2(Bucket=OBJECT_BUCKET, Prefix=folder.prefix, MaxKeys=1)] * 64)
        assert memory_bytes(node.pid, "VmHWM") - before < 28 << 20


def test_a_token_of_the_origin_flushes_the_prefix(cluster, clients, folder, origin):
    folder.put("1", "2")
    cluster.flush()
    options = {"Bucket": OBJECT_BUCKET, "Prefix": folder.prefix}
    token = origin.boto3().list_objects_v2(MaxKeys=1, **options)["NextContinuationToken"]
    with cluster.faults(*refused_uploads(POLICY)):
        folder.put("3")
        page = cluster.while_refused(lambda: clients[1].list_objects_v2(ContinuationToken=token, **options))
    assert entries_of(page) == folder.expected(folder.prefix)[1:]


@pytest.mark.parametrize("is_quiet", [False, True])
def test_delete_objects_is_split_between_owners_and_origin(cluster, clients, folder, is_quiet):
    outside = f"unmanaged-{folder.prefix}key"
    cluster["a"].write(outside, b"outside")
    folder.put("clean", "changed", "kept")
    cluster.flush()
    # The proxy lets DeleteObjects through, because its path is the bucket's.
    with cluster.faults(*refused_uploads(POLICY)):
        folder.put("changed", "new <&>")
        keys = [folder.prefix + name for name in ("clean", "changed", "new <&>", "absent")] + [outside]
        delete = {"Objects": [{"Key": key} for key in [*keys, cluster.layout_key]], "Quiet": is_quiet}
        result = clients[1].delete_objects(Bucket=OBJECT_BUCKET, Delete=delete)
        assert sorted(each["Key"] for each in result.get("Deleted", [])) == ([] if is_quiet else sorted(keys))
        assert [(each["Key"], each["Code"]) for each in result["Errors"]] == [(cluster.layout_key, "AccessDenied")]
        assert all(node.read(quote(key)) is None for node in cluster for key in keys)
        assert listed(clients, 2, 1000, Prefix=folder.prefix) == folder.expected(folder.prefix + "kept")
        assert [key for key in keys if cluster.at_origin(quote(key))] == [folder.prefix + "changed"]
    cluster.flush()
    assert not any(cluster.at_origin(quote(key)) for key in keys) and cluster.at_origin(cluster.layout_key)


def test_a_versioned_delete_flushes_its_keys_first(cluster, clients, folder):
    key = folder.prefix + "dirty"
    with cluster.faults(*refused_uploads(POLICY)):
        folder.put("dirty")
        delete = {"Objects": [{"Key": key, "VersionId": "null"}]}
        result = cluster.while_refused(lambda: clients[2].delete_objects(Bucket=OBJECT_BUCKET, Delete=delete))
    assert [each["Key"] for each in result["Deleted"]] == [key]
    cluster.flush()
    assert cluster.at_origin(key) is None and cluster["a"].read(key) is None


def test_a_listing_continues_after_its_policy_is_gone(cluster, clients, folder):
    """It removes the module's policy, so it comes last."""
    with cluster.faults(*refused_uploads(POLICY)):
        folder.put("1", "2", "3", "4", "5")
        listing = pages(clients, 2, 2, Prefix=folder.prefix)
        first = next(listing)
    cluster.command("drain")
    cluster.wait_for(lambda report: not report["policies"])
    assert first + list(itertools.chain.from_iterable(listing)) == folder.expected(folder.prefix)
