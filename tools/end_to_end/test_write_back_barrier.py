"""A reader of the bucket never sees a snapshot with a missing file, although data files reach the origin late."""

import concurrent.futures
import contextlib
import gzip
import json
import time
import uuid

import pyarrow
import pytest
import requests

from lakehouse import compaction, engine, handmade, programs, tables
from lakehouse.catalog_proxy import TABLES, CallerCatalog
from lakehouse.cluster import under_load
from lakehouse.process import free_ports
from lakehouse.seaweed import OBJECT_BUCKET, TABLE_BUCKET
from lakehouse.write_back import NAMES, WriteBackCluster, delayed_uploads, refused_uploads

pytestmark = pytest.mark.usefixtures("needs_node")

# Far longer than a writer needs for its metadata files and its commit, which are not delayed.
DELAY_MS = 1_500
ROWS = 20_000
SCHEMA = pyarrow.schema([("n", pyarrow.int64())])


@pytest.fixture(scope="module")
def upstream():
    with CallerCatalog() as catalog:
        yield catalog


@pytest.fixture(scope="module")
def catalog_proxy_port():
    return free_ports(1)[0]


@pytest.fixture(scope="module")
def cluster(seaweed, origin, upstream, catalog_proxy_port, tmp_path_factory):
    """Node d has a proxy for the scripted catalog."""
    # SeaweedFS cannot create a namespace in the directory that the probe leaves behind.
    tables.open_catalog(seaweed, origin).create_namespace_if_not_exists(tables.NAMESPACE)
    with WriteBackCluster(origin, tmp_path_factory.mktemp("barrier"), {"cache.ambiguous_write_hold": "10s"}) as cluster:
        for name in NAMES:
            proxied = [upstream.settings(proxy_listen=f"127.0.0.1:{catalog_proxy_port}")] if name == "d" else []
            cluster.start(name, catalogs=proxied)
        cluster.form()
        cluster.enable(f"{TABLE_BUCKET}/{tables.NAMESPACE}/", f"{OBJECT_BUCKET}/barrier/")
        yield cluster


@pytest.fixture()
def table(seaweed):
    """An empty table, as a reader without Nilas sees it."""
    catalog, name = tables.open_catalog(seaweed, seaweed.endpoint), f"{tables.NAMESPACE}.barrier_{uuid.uuid4().hex[:8]}"
    yield catalog.create_table(name, SCHEMA)
    catalog.drop_table(name)


def rows(number):
    return pyarrow.table({"n": range(number * ROWS, (number + 1) * ROWS)}, SCHEMA)


def files_at_origin(table):
    """The data files of the current snapshot. Fails unless the bucket has all of them, and its manifests."""
    files = {
        task.file.file_path: task.file.file_size_in_bytes for task in table.catalog.load_table(table.name()).scan().plan_files()
    }
    assert {path: len(table.io.new_input(path)) for path in files} == files
    return set(files)


def with_pyiceberg(seaweed, node, table):
    through = tables.open_catalog(seaweed, node.endpoint).load_table(table.name())
    return lambda number: through.append(rows(number))


def with_duckdb(seaweed, node, table):
    connection = engine.attach_duckdb(seaweed, node.endpoint)
    return lambda number: connection.execute(f"INSERT INTO {table.name()[-1]} FROM range({number * ROWS}, {(number + 1) * ROWS})")


@contextlib.contextmanager
def watched(cluster, table):
    """Delays the table's data files while a direct reader polls it. Each new one must be written back."""
    folder = table.location().removeprefix(f"s3://{TABLE_BUCKET}/") + "/data/"
    before, count, seen = files_at_origin(table), cluster.written_back(), set()

    def read_directly(_):
        seen.update(files_at_origin(table))
        time.sleep(0.1)

    with cluster.faults(*delayed_uploads(folder, DELAY_MS, TABLE_BUCKET)), under_load(read_directly) as wait_for_progress:
        yield
        new = files_at_origin(table) - before
        wait_for_progress()
        assert sum(cluster.proxy.met()) >= len(new) > 0 and new <= seen
    assert cluster.written_back() - count == len(new)


def assert_rows(table, batches):
    assert sorted(table.refresh().scan().to_arrow()["n"].to_pylist()) == list(range(batches * ROWS))


@pytest.mark.parametrize("writer", [with_pyiceberg, with_duckdb])
def test_a_snapshot_is_committed_only_after_its_data_files_are_at_the_origin(writer, cluster, seaweed, table):
    append = writer(seaweed, cluster["a"], table)
    with watched(cluster, table):
        for number in range(2):
            append(number)
            assert len(files_at_origin(table)) == number + 1
    assert_rows(table, 2)


def test_a_compaction_is_committed_only_after_its_output_is_at_the_origin(cluster, seaweed, table):
    programs.iceberg_compaction()
    append = with_pyiceberg(seaweed, cluster["a"], table)
    for number in range(3):
        append(number)
    with watched(cluster, table):
        compaction.rewrite(seaweed, table.name()[-1], cluster["b"].endpoint)
    assert table.refresh().current_snapshot().summary.operation.value == "replace" and len(files_at_origin(table)) == 1
    assert_rows(table, 3)


def write_dirty(cluster, keys):
    for node, key in zip(list(cluster) * len(keys), keys):
        node.write(key, key.encode() * 1_000)


def are_at_origin(cluster, keys):
    return [cluster.at_origin(key) == key.encode() * 1_000 for key in keys]


@pytest.mark.parametrize("commit", ["metadata/snap-1-0-a.avro", "metadata/00001-a.metadata.json"])
def test_an_unreadable_commit_file_waits_for_all_objects(commit, cluster):
    root = f"barrier/{uuid.uuid4().hex}"
    awaited = [f"{root}/elsewhere/no-suffix", f"{root}/elsewhere/a.parquet"]
    with cluster.faults(*delayed_uploads(f"{root}/elsewhere/", DELAY_MS)):
        write_dirty(cluster, awaited)
        cluster["c"].write(f"{root}/t/{commit}", b"commit")
        assert are_at_origin(cluster, awaited) == [True] * 2 and cluster.at_origin(f"{root}/t/{commit}") == b"commit"
    cluster.flush()


class Staged:
    """A table whose metadata was written past Nilas. Its last transaction has two snapshots, which name `awaited`."""

    def __init__(self, cluster, old_manifests=1, **options):
        self.cluster, self.root = cluster, f"barrier/{uuid.uuid4().hex}"
        self.table = table = handmade.Table(cluster.direct, f"s3://{OBJECT_BUCKET}/{self.root}/t", **options)
        self.awaited = [f"{self.root}/late/no-suffix", f"{self.root}/late/a.parquet"]
        self.unrelated = f"{self.root}/t/data/stuck.parquet"
        table.commit(*([self.file(f"{self.root}/t/data/{number}.parquet")] for number in range(old_manifests)))
        previous = table.metadata_location
        for key in self.awaited:
            table.commit([self.file(key)])
        self.metadata = table.metadata | {"metadata-log": [{"metadata-file": previous, "timestamp-ms": handmade.now_ms()}]}

    @staticmethod
    def file(key):
        return handmade.File(f"s3://{OBJECT_BUCKET}/{key}", 1, 1)

    @contextlib.contextmanager
    def dirty(self, keys):
        """These keys reach the origin late, and an unrelated file of the same table never does."""
        with self.cluster.faults(*refused_uploads(self.unrelated), *delayed_uploads(f"{self.root}/late/", DELAY_MS)):
            write_dirty(self.cluster, [self.unrelated, *keys])
            yield
        self.cluster.flush()


def by_put(clients, name, body):
    clients[0].put_object(**name, Body=body)


def by_parts(clients, name, body):
    name = name | {"UploadId": clients[0].create_multipart_upload(**name)["UploadId"]}
    part = {"PartNumber": 1, "ETag": clients[0].upload_part(**name, PartNumber=1, Body=body)["ETag"]}
    clients[1].complete_multipart_upload(**name, MultipartUpload={"Parts": [part]})


def by_copy(clients, name, body):
    source = name | {"Key": name["Key"] + ".tmp"}
    by_put(clients, source, body)
    clients[1].copy_object(**name, CopySource=source)


@pytest.fixture(scope="module")
def clients(cluster):
    return [cluster[name].endpoint.boto3() for name in "ab"]


@pytest.mark.parametrize("write, suffix", [(by_put, ""), (by_parts, ".gz"), (by_copy, "")])
def test_metadata_waits_for_the_files_of_its_new_snapshots_and_for_no_others(write, suffix, cluster, clients):
    staged = Staged(cluster, old_manifests=20)
    key, body = f"{staged.root}/t/metadata/v9.metadata.json{suffix}", json.dumps(staged.metadata).encode()
    body = gzip.compress(body) if suffix else body
    # Only the older of the two snapshots has added this file.
    with staged.dirty(staged.awaited[:1]):
        write(clients, {"Bucket": OBJECT_BUCKET, "Key": key}, body)
        assert are_at_origin(cluster, staged.awaited[:1]) == [True] and cluster.at_origin(key) == body


@pytest.mark.parametrize("write, version", [(by_put, 1), (by_parts, 2)])
def test_a_manifest_list_waits_for_its_files_and_reads_only_its_new_manifests(write, version, cluster, clients):
    staged = Staged(cluster, old_manifests=20, version=version)
    _, key = handmade.place(staged.table.manifest_list)
    name, body = {"Bucket": OBJECT_BUCKET, "Key": key}, cluster.at_origin(key)
    mark = cluster.proxy.mark()
    write(clients, name, body)
    with staged.dirty(staged.awaited[1:]):
        write(clients, name, body)
        assert are_at_origin(cluster, staged.awaited[1:]) == [True]
    read = [each["path"] for each in cluster.proxy.since(mark) if each["method"] == "GET" and staged.root in each["path"]]
    # A list that was written in parts is itself read back into the cache.
    assert [path for path in read if not path.endswith(key)] == [staged.table.manifests[0].path.removeprefix("s3:/")]


def test_a_manifest_that_the_origin_fails_to_return_does_not_weaken_the_barrier(cluster):
    staged = Staged(cluster)
    _, key = handmade.place(staged.table.manifest_list)
    failing = {"fault": "status", "status": 500, "code": "InternalError", "method": "GET"}
    failing["prefix"] = staged.table.manifests[0].path.removeprefix("s3:/")
    with cluster.faults(failing, *delayed_uploads(f"{staged.root}/late/", 2 * DELAY_MS)):
        write_dirty(cluster, staged.awaited[1:])
        cluster["a"].write(key, cluster.at_origin(key))
        assert are_at_origin(cluster, staged.awaited[1:]) == [True]


def test_an_encrypted_manifest_makes_a_commit_wait_for_files_outside_its_table(cluster):
    staged = Staged(cluster)
    (_, key), (_, manifest) = handmade.place(staged.table.manifest_list), handmade.place(staged.table.manifests[0].path)
    cluster["a"].write(manifest, b"AGS1 and ciphertext")
    with cluster.faults(*delayed_uploads(f"{staged.root}/late/", DELAY_MS)):
        write_dirty(cluster, staged.awaited[1:])
        cluster["a"].write(key, cluster.at_origin(key))
        assert are_at_origin(cluster, staged.awaited[1:]) == [True]


def by_conditional_put(clients, name, body):
    clients[0].put_object(**name, Body=body, IfNoneMatch="*")


def by_rename(clients, name, body):
    source = name | {"Key": f"barrier/{uuid.uuid4().hex}.tmp"}
    by_put(clients, source, body)
    clients[1].copy_object(**name, CopySource=source)
    clients[1].delete_object(**source)


@pytest.mark.parametrize("write", [by_put, by_conditional_put, by_parts, by_rename])
def test_commits_of_other_formats_wait_for_their_files_and_not_for_other_tables(write, cluster, clients):
    root, delta = f"barrier/{uuid.uuid4().hex}", f"_delta_log/{1:020}.json"
    commits = {
        f"{root}/delta/{delta}": f"{root}/delta/a.parquet",
        f"{root}/clone/{delta}": f"{root}/source/a.parquet",
        f"{root}/hudi/.hoodie/timeline/20260101_20260102.deltacommit": f"{root}/hudi/.a.log.1",
        f"{root}/spark/_SUCCESS": f"{root}/spark/part-0.csv",
    }

    def commit(marker, file):
        path = f"s3://{OBJECT_BUCKET}/{file}" if "clone" in marker else "a.parquet"
        body = json.dumps({"add": {"path": path}}).encode()
        write_dirty(cluster, [file])
        write(clients, {"Bucket": OBJECT_BUCKET, "Key": marker}, body)
        assert are_at_origin(cluster, [file]) == [True] and cluster.at_origin(marker) == body, marker

    delays = [rule for file in commits.values() for rule in delayed_uploads(file, DELAY_MS)]
    with cluster.faults(*refused_uploads(f"{root}/delta2/"), *delays), concurrent.futures.ThreadPoolExecutor() as pool:
        write_dirty(cluster, [f"{root}/delta2/a.parquet"])
        list(pool.map(commit, commits, commits.values()))
    cluster.flush()


def test_a_success_marker_waits_for_the_deletes_in_its_folder(cluster):
    root = f"barrier/{uuid.uuid4().hex}"
    key = f"{root}/part-0.csv"
    cluster["a"].write(key, b"first run")
    cluster.flush()
    with cluster.faults(*refused_uploads(key)):
        cluster["a"].write(key, b"failed task")
        assert cluster["a"].ask("DELETE", key).status == 204
        assert cluster.while_refused(lambda: (cluster["b"].write(f"{root}/_SUCCESS", b""), cluster.at_origin(key))[1]) is None


def commit_through_proxy(port, body=None):
    headers = {"Authorization": "Bearer alice"}
    return requests.post(f"http://127.0.0.1:{port}{TABLES}/t", json=body or {}, headers=headers, timeout=60)


def test_a_commit_through_the_catalog_proxy_waits_for_its_files_and_for_no_others(cluster, upstream, catalog_proxy_port):
    staged, seen = Staged(cluster), []
    upstream.before_reply = lambda method, _: method == "POST" and seen.append(are_at_origin(cluster, staged.awaited))
    snapshots = [{"action": "add-snapshot", "snapshot": each} for each in staged.table.snapshots[1:]]
    with staged.dirty(staged.awaited):
        for updates in (snapshots, [{"action": "set-properties", "updates": {"owner": "alice"}}]):
            assert commit_through_proxy(catalog_proxy_port, {"updates": updates}).status_code == 200
    assert seen == [[True] * 2] * 2


def test_an_unreadable_commit_through_the_catalog_proxy_waits_for_the_data_path(cluster, upstream, catalog_proxy_port):
    staged, seen = Staged(cluster), []
    location = f"s3://{OBJECT_BUCKET}/{staged.root}"
    upstream.commit(location=f"{location}/u", properties={"write.data.path": f"{location}/late"})
    upstream.before_reply = lambda method, _: method == "POST" and seen.append(are_at_origin(cluster, staged.awaited))
    update = {"action": "add-snapshot", "snapshot": {"manifest-list": f"{location}/u/metadata/snap-1.avro"}}
    with cluster.faults(*delayed_uploads(f"{staged.root}/late/", DELAY_MS)):
        write_dirty(cluster, staged.awaited)
        assert commit_through_proxy(catalog_proxy_port, {"updates": [update]}).status_code == 200
    assert seen == [[True] * 2]


def test_the_catalog_proxy_forwards_a_commit_only_after_the_data_is_at_the_origin(cluster, upstream, catalog_proxy_port):
    root, seen = f"barrier/{uuid.uuid4().hex}", []
    upstream.commit(location=f"s3://{OBJECT_BUCKET}/{root}")
    keys = [f"{root}/data/{name}" for name in ("a.parquet", "b.parquet", "c.parquet", "no-suffix")]
    upstream.before_reply = lambda method, _: method == "POST" and seen.append(are_at_origin(cluster, keys))
    with cluster.faults(*refused_uploads(root)):
        write_dirty(cluster, keys)
        assert cluster.while_refused(lambda: commit_through_proxy(catalog_proxy_port)).status_code == 200
    assert seen == [[True] * 4]


@pytest.mark.long
def test_a_commit_fails_and_changes_nothing_while_the_origin_refuses_its_data(cluster, upstream, catalog_proxy_port):
    root = f"barrier/{uuid.uuid4().hex}"
    upstream.commit(location=f"s3://{OBJECT_BUCKET}/{root}")
    version, snapshot = upstream.version, f"{root}/metadata/snap-1-0-a.avro"
    with cluster.faults(*refused_uploads(f"{root}/data/")), concurrent.futures.ThreadPoolExecutor() as pool:
        write_dirty(cluster, [f"{root}/data/a.parquet"])
        proxied = pool.submit(commit_through_proxy, catalog_proxy_port)
        response = cluster["a"].ask("PUT", snapshot, body=b"commit")
        assert (response.status, response.code, proxied.result().status_code) == (503, "SlowDown", 409)
    cluster.flush()
    assert upstream.version == version and cluster.at_origin(snapshot) is None
