"""The buckets that WAL streams and block devices accept, those that they refuse, and the stricter rules of policies."""

import contextlib
import json
import pathlib
import random
import shutil
import threading

import pytest
import requests

from lakehouse import backup_buckets, machine, programs
from lakehouse.admin_token import as_owner
from lakehouse.backup_buckets import KINDS, AwsRules, Bucket, refusal
from lakehouse.cli import admin, environment, nilas
from lakehouse.cluster import Cluster, Member, concurrently, wait_until
from lakehouse.http_service import HttpService
from lakehouse.nbd import Connection
from lakehouse.node import Node, s3_origin
from lakehouse.origins import error_code, node_before, read
from lakehouse.postgres import Site, unprivileged
from lakehouse.process import Child, free_ports
from lakehouse.version import MIB
from lakehouse.wal import STREAM
from lakehouse.write_back import WRITE_BACK_KEYS

pytestmark = pytest.mark.usefixtures("needs_node")

POLICY_REFUSALS = {"versioned": "versioning is enabled", "locked": "versioning is enabled", "minio_locked": "versioning is enabled"}
POLICY_REFUSALS |= {"kms": "not the MD5", "minio_kms": "not the MD5", "minio": "a deleted key"}
POLICY_REFUSALS |= dict.fromkeys(["local", "azure", "gcs"], "needs an S3 origin")


class Single(Member):
    """A node without `[cluster]`, which is ready at once, with the methods of a member."""

    def __init__(self, folder, keys):
        self.folder, self.is_killed = folder, False
        Node.__init__(self, None, folder, keys)


class Nodes(Cluster):
    """Nodes whose layout, devices and archive are in one bucket. `start` and `form` are for a cluster."""

    def __init__(self, bucket: Bucket, folder: pathlib.Path, keys: dict | None = None) -> None:
        self.archive, self.nbd_ports = f"s3://{bucket.name}/wal", {}
        own = {"write_back.layout": f"{bucket.name}/layout.json", "block.location": f"s3://{bucket.name}/devices"}
        super().__init__(None, folder, WRITE_BACK_KEYS | bucket.keys | own | (keys or {}))

    def own_keys(self, name):
        [self.nbd_ports[name]] = free_ports(1)
        return {"write_back.path": self.folder / f"{name}.store", "block.listen": f"127.0.0.1:{self.nbd_ports[name]}"}

    def start(self, name):
        return super().start(name, self.own_keys(name))

    def start_single(self):
        """Starts the only node, or starts it again."""
        keys = {key: value for key, value in self._keys.items() if not key.startswith("cluster.")}
        self.members["a"] = Single(self.folder / f"{len(self._started)}-a", keys | self.own_keys("a"))
        self._started.append(self["a"])
        return self["a"]

    def restart(self):
        assert self["a"].stop() == 0, self.describe()
        self.start_single()

    def run(self, *arguments, node="a", **options):
        return nilas(*arguments, admin(self[node]), **options)

    def create(self, *options, **more):
        return self.run("block", "create", "disk", "--size", "64MiB", *options, **more)

    def connect(self, export="disk", node="a"):
        return Connection(self.nbd_ports[node], export)

    def stream(self):
        return json.loads(self["a"].admin("/admin/wal"))["streams"][0]

    def stop(self):
        try:
            super().stop()
        finally:
            for store in self.folder.glob("*.store"):
                store.unlink()


@pytest.fixture(scope="module")
def bucket(request, origin, tmp_path_factory):
    """Each kind serves several tests, which keep to their own prefixes."""
    try:
        with backup_buckets.running(request.param, tmp_path_factory.mktemp(request.param) / "origin", origin) as bucket:
            yield bucket
    except programs.Missing as missing:
        pytest.skip(str(missing))


EACH_KIND = pytest.mark.parametrize("bucket", KINDS, indirect=True)


def layout(bucket, name):
    return {"write_back.layout": f"{bucket.name}/layouts/{name}.json"}


@EACH_KIND
@pytest.mark.sample("local", "kms")
def test_a_device_lives_in_the_bucket_and_a_policy_is_still_refused(bucket, tmp_path, request):
    first, second = random.randbytes(MIB), random.randbytes(MIB // 2)
    with Nodes(bucket, tmp_path, layout(bucket, "device") | {"block.delete_delay": "1s"}) as nodes:
        nodes.start_single()
        nodes.create()
        with nodes.connect() as disk:
            disk.write(0, first)
            nodes.run("block", "snapshot", "disk@old")
            disk.write(4096, second, fua=True)
        # The new process has nothing in its cache, and a clean stop has emptied the log.
        nodes.restart()
        with nodes.connect() as disk, nodes.connect("disk@old") as snapshot:
            assert disk.read(0, MIB) == first[:4096] + second + first[4096 + len(second) :]
            assert snapshot.read(0, MIB) == first
            disk.trim(0, 64 * MIB)
        # A snapshot takes a checkpoint at once.
        nodes.run("block", "snapshot", "disk@empty")
        nodes.run("block", "delete", "disk@old", "--yes")
        wait_until(lambda: nodes["a"].metric("nilas_block_deleted_objects_total"), nodes.describe)
        nodes.run("block", "delete", "disk", "--yes")
        nodes.create()
        with nodes.connect() as disk:
            assert disk.read(0, MIB) == bytes(MIB)

        done = nodes.run("write-back", "enable", f"{bucket.name}/devices-not/", "--tolerate", 0, status=None)
        assert done.returncode and POLICY_REFUSALS[request.node.callspec.params["bucket"]] in done.stderr, done
        listed = nodes["a"].endpoint.boto3().list_objects_v2(Bucket=bucket.name)["Contents"]
        assert [each["Key"] for each in listed if "nilas-probe" in each["Key"]] == []


@pytest.mark.long
@EACH_KIND
def test_a_recovery_from_the_bucket_has_every_commit(bucket, tmp_path):
    with Site() as site:
        primary = site.create().start()
        entry = {"name": STREAM, "connection": f"{primary.connection} sslmode=disable", "location": f"s3://{bucket.name}/wal"}
        with Nodes(bucket, tmp_path, layout(bucket, "wal") | {"wal": [entry]}) as nodes:
            nodes.start_single()
            primary.require_standby(STREAM)

            def wal(verb, *arguments, **options):
                return nilas("wal", verb, nodes.archive, *arguments, env=environment(nodes["a"].endpoint), **options)

            primary.sql("CREATE TABLE pruned (id int)", "SELECT pg_switch_wal()")
            wal("backup", "-d", primary.connection, f"--pg-basebackup={site.binaries / 'pg_basebackup'}", admin(nodes["a"]))
            wal("prune", "--retain", "1s")
            primary.sql("CREATE TABLE orders (id int)")
            # The partial file is created and replaced, deleted when its segment ends, and created for the next one.
            for number in range(4):
                primary.sql(f"INSERT INTO orders VALUES ({number})", *["SELECT pg_switch_wal()"] * (number == 2))
                url = f"http://127.0.0.1:{nodes['a'].admin_port}/admin/wal/flush"
                response = requests.post(url, json={"location": nodes.archive}, headers=as_owner(url), timeout=60)
                assert response.ok, response.text
            primary.sql("INSERT INTO orders VALUES (4)")
            primary.destroy()
            nodes["a"].kill()
            nodes.start_single()
            wait_until(lambda: nodes.stream()["timeline"], nodes.describe)

            wal("verify")
            recovered = site.open(site.new_path("recovered"))
            wal("recover", recovered.data, admin(nodes["a"]), command=[*unprivileged(), site.nilas], cwd=site.folder)
            recovered.start({"synchronous_standby_names": ""}, environment(nodes["a"].endpoint))
            assert recovered.sql("SELECT count(*) FROM orders") == "5"


@EACH_KIND
@pytest.mark.sample("local")
def test_the_s3_port_serves_what_the_archive_commands_need(bucket, tmp_path):
    with Nodes(bucket, tmp_path, layout(bucket, "port")) as nodes:
        node = nodes.start_single()
        s3, where = node.endpoint.boto3(), {"Bucket": bucket.name, "Key": "port/file"}
        metadata = {"nilas_sum": "00ff"}

        def outcome(operation, **options):
            """The error code, if any. Cloud Storage refuses a write that follows another within a second."""
            codes = []
            wait_until(lambda: codes.append(error_code(operation, **where, **options)) or codes[-1] != "SlowDown", node.text)
            return codes[-1]

        for body in (b"first", b"after a delete"):
            assert outcome(s3.head_object) == "404"
            assert outcome(s3.put_object, Body=body, IfNoneMatch="*", Metadata=metadata) is None
            assert outcome(s3.put_object, Body=b"other", IfNoneMatch="*") == "PreconditionFailed"
            for _ in ("from the origin", "from the cache"):
                assert read(s3, bucket.name, "port/file") == body
                assert s3.get_object(**where, Range="bytes=0-1")["Metadata"] == s3.head_object(**where)["Metadata"] == metadata
            assert [each["Size"] for each in s3.list_objects_v2(Bucket=bucket.name, Prefix="port/")["Contents"]] == [len(body)]
            assert outcome(s3.delete_object) is None
            assert "Contents" not in s3.list_objects_v2(Bucket=bucket.name, Prefix="port/")


@pytest.fixture
def aws(origin):
    with AwsRules(origin) as rules:
        yield rules


def test_the_command_line_sends_the_checksum_that_a_locked_bucket_requires(aws, origin, tmp_path):
    name = backup_buckets.create(origin)
    for size in (0, 100):
        (tmp_path / "file").write_bytes(bytes(size))
        nilas("put", tmp_path / "file", f"s3://{name}/{size}", env=environment(aws.endpoint))
        assert read(origin.boto3(), name, str(size)) == bytes(size)


def test_a_connection_is_not_used_for_a_write_after_a_failed_condition(tmp_path):
    """MinIO closes it a moment later."""
    refused = threading.local()

    def respond(request):
        if getattr(refused, "was", False):
            raise ConnectionError
        refused.was = "if-none-match" in request.headers
        return refusal(412, "PreconditionFailed") if refused.was else (200, {"etag": '"1"'}, b"")

    # The service has a thread for each connection.
    with HttpService(respond) as service:
        keys = {"kind": "s3", "endpoint": service.url, "access_key": "key", "secret_key": "secret"}
        with node_before(keys, tmp_path) as node:
            s3, where = node.endpoint.boto3(), {"Bucket": "backups", "Key": "file", "Body": b"data"}
            for _ in range(5):
                assert error_code(s3.put_object, **where, IfNoneMatch="*") == "PreconditionFailed"
                s3.put_object(**where)


def without(header):
    return lambda request: request.headers.pop(header, None) and None


def forbid_replacing(request):
    is_change = request.method == "DELETE" or "if-match" in request.headers
    return refusal(403, "AccessDenied", "The object is under retention.") if is_change else None


def forbid_decrypting(request):
    is_read = request.method == "GET" and "nilas-probe" in request.path
    return refusal(403, "AccessDenied", "Not authorized to perform kms:Decrypt.") if is_read else None


def test_an_unsuitable_bucket_is_refused_with_the_reason_until_it_is_fixed(aws, origin, tmp_path):
    name = backup_buckets.create(origin)

    def leftovers():
        return origin.boto3().list_objects_v2(Bucket=name, Prefix="devices/").get("Contents", [])

    with Nodes(Bucket(name, s3_origin(aws.endpoint)), tmp_path) as nodes:
        nodes.start_single()
        for aws.intercept, reason in [
            (without("if-none-match"), "ignores If-None-Match"),
            (without("if-match"), "ignores If-Match"),
            (forbid_decrypting, "kms:Decrypt"),
            *[(forbid_replacing, "under retention")] * 2,
        ]:
            done = nodes.create(status=None)
            assert done.returncode and "not suitable for WAL streams and block devices" in done.stderr and reason in done.stderr, done
        assert len(leftovers()) == 1, "repeated probes must not fill a bucket that forbids deletes"

        # Deletes are not required.
        aws.intercept = lambda request: refusal(403, "AccessDenied") if request.method == "DELETE" else None
        nodes.create()
        with nodes.connect() as disk:
            disk.write(0, b"data", fua=True)


@pytest.mark.long
def test_a_bucket_that_throttles_each_new_write_passes_the_probe(aws, origin, tmp_path):
    seen = set()

    def throttle(request):
        write = (request.path, request.body)
        if request.method != "PUT" or "nilas-probe" not in request.path or write in seen:
            return None
        seen.add(write)
        return refusal(503, "SlowDown")

    aws.intercept = throttle
    with Nodes(Bucket(backup_buckets.create(origin), s3_origin(aws.endpoint)), tmp_path) as nodes:
        nodes.start_single()
        nodes.create()
    assert len(seen) > 1


def test_the_layouts_own_bucket_is_probed_if_the_node_may_write_there(aws, origin, tmp_path):
    name, other = backup_buckets.create(origin), backup_buckets.create(origin)
    with Nodes(Bucket(name, s3_origin(aws.endpoint)), tmp_path, {"write_back.layout": f"{other}/layout.json"}) as nodes:
        nodes.start_single()
        aws.intercept = lambda request: without("if-match")(request) if other in request.path else None
        assert f"bucket {other} is not suitable for write_back.layout" in nodes.create(status=None).stderr
        aws.intercept = lambda request: refusal(403, "AccessDenied") if f"{other}/layout.json." in request.path else None
        nodes.create()


@pytest.fixture
def directory(tmp_path):
    with backup_buckets.running("local", tmp_path / "origin", None) as bucket:
        yield bucket


def test_a_missing_bucket_is_not_taken_for_a_missing_device(directory, tmp_path):
    with Nodes(directory, tmp_path, {"block.location": "s3://unmounted/devices"}) as nodes:
        nodes.start_single()
        assert "NoSuchBucket" in nodes.create(status=None).stderr
        assert "NoSuchBucket" in nodes.run("block", "snapshot", "disk@old", status=None).stderr


def test_processes_that_share_a_directory_have_one_winner_and_survive_the_owner(directory, tmp_path):
    with Nodes(directory, tmp_path) as nodes:
        clients = [node.endpoint.boto3() for node in nodes.form("a", "b", "c")]
        condition = {"IfNoneMatch": "*"}
        for turn in range(10):

            def put(number, turn=turn, condition=condition):
                with contextlib.suppress(clients[number % 3].exceptions.ClientError):
                    return clients[number % 3].put_object(Bucket=directory.name, Key="race", Body=f"{turn} {number}", **condition)["ETag"]

            (winner,) = filter(None, concurrently(*(lambda number=number: put(number) for number in range(9))))
            condition = {"IfMatch": winner}

        nodes.create("--durability", "quorum")
        with nodes.connect() as disk:
            disk.write(0, b"flushed", fua=True)
        nodes["a"].kill()
        wait_until(lambda: nodes["b"].states()["a"] == "dead", nodes.describe)
        with nodes.connect(node="b") as disk:
            assert disk.read(0, 7) == b"flushed"


def test_a_device_opens_from_a_copy_of_the_directory_without_its_sidecars(directory, tmp_path):
    with Nodes(directory, tmp_path) as nodes:
        nodes.start_single()
        nodes.create()
        with nodes.connect() as disk:
            disk.write(0, b"old", fua=True)
        assert nodes["a"].stop() == 0
        shutil.rmtree(tmp_path / "origin" / directory.name / ".nilas")
        nodes.restart()
        with nodes.connect() as disk:
            disk.write(3, b"new", fua=True)
        nodes.restart()
        with nodes.connect() as disk:
            assert disk.read(0, 6) == b"oldnew"


def test_a_directory_syncs_a_delete_and_a_name_that_a_log_relies_on(directory, tmp_path):
    machine.require_tracing()
    root = tmp_path / "origin" / directory.name
    with Nodes(directory, tmp_path, {"write_back.layout": f"{directory.name}/nilas/layout.json"}) as nodes:
        node = nodes.start_single()
        nodes.create()
        (root / "other").mkdir()
        (root / "other" / "file").write_bytes(b"data")
        command = [programs.debian("strace"), "-f", "-y", "-e", "trace=fsync", "-p", node.pid]
        strace = Child("strace", command, tmp_path / "strace.log")
        try:
            # The node reads the layout every few seconds, and does not write it now.
            wait_until(lambda: f"<{root}/nilas>" in strace.text(), strace.text)
            node.endpoint.boto3().delete_object(Bucket=directory.name, Key="other/file")
            wait_until(lambda: f"<{root}/other>" in strace.text(), strace.text)
        finally:
            strace.stop()


@pytest.mark.long
@pytest.mark.parametrize("bucket", ["locked"], indirect=True)
def test_a_locked_bucket_keeps_the_versions_that_the_node_replaces(bucket, tmp_path):
    with Nodes(bucket, tmp_path, layout(bucket, "versions") | {"block.location": f"s3://{bucket.name}/versions"}) as nodes:
        nodes.start_single()
        nodes.create()
    s3 = bucket.endpoint.boto3()
    versions = s3.list_object_versions(Bucket=bucket.name, Prefix="layouts/versions.json")["Versions"]
    assert len(versions) > 1
    assert error_code(s3.delete_object, Bucket=bucket.name, Key=versions[-1]["Key"], VersionId=versions[-1]["VersionId"]) == "AccessDenied"
