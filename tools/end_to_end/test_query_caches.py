"""The query process's caches: which requests they save, and that they never serve a table that has changed."""

import concurrent.futures
import json
import threading
import time

import pytest

from lakehouse import handmade, watch
from lakehouse.client import until
from lakehouse.query import CatalogRelay, QueryFailed, catalog_item
from lakehouse.query_tables import NO_CACHE, TableCatalog, values
from lakehouse.recorder import Recorder

FILE_CACHES = ["manifest", "footer", "file"]


@pytest.fixture(scope="module")
def scripted(origin):
    with TableCatalog(origin) as catalog:
        yield catalog


@pytest.fixture(scope="module")
def traffic(query, tmp_path_factory):
    """Records what query processes request from the node."""
    recorder = Recorder(query.node.endpoint, tmp_path_factory.mktemp("recorder"))
    yield recorder
    recorder.stop()


@pytest.fixture(scope="module")
def start(query, scripted, traffic):
    def start(**keys):
        keys = {"node": traffic.endpoint.url, "table_ttl": "1h", "storage_key": query.access_key, **keys}
        return query.start({f"query.{name}": value for name, value in keys.items()}, catalogs=[scripted.item()])

    return start


@pytest.fixture(scope="module")
def process(start):
    with start() as process:
        yield process


@pytest.fixture(scope="module")
def default_process(query, scripted, traffic):
    with query.start({"query.node": traffic.endpoint.url}, catalogs=[scripted.item()]) as process:
        yield process


def hold_first_load(held, released):
    """For a relay: delays the first response for the table `t`, which the catalog has already given."""

    def intercept(request, forward):
        reply = forward()
        if request.path.endswith("/tables/t") and not held.is_set():
            held.set()
            released.wait(60)
        return reply

    return intercept


def metadata_reads(records, *files):
    """The locations of the manifests and manifest lists that were requested, and of those `files` whose footer was."""
    ends = {file.path: f"-{file.size_bytes - 1}" for file in files}
    reads = [(f"s3:/{each['path']}", each["range"] or "") for each in records]
    return sorted(path for path, asked in reads if path.endswith(".avro") or (path in ends and asked.endswith(ends[path])))


def counter(metrics, name, cache):
    return metrics[f'nilas_query_cache_{name}{{cache="{cache}"}}']


def test_a_repeated_query_requests_only_rows_and_after_a_commit_only_new_files(process, scripted, traffic):
    table = scripted.create("repeated", 1)
    old = scripted.append("repeated", table, 2, 3)
    assert values(process, "repeated") == [1, 2, 3]
    asked, mark = len(scripted.requests), traffic.mark()
    assert values(process, "repeated") == [1, 2, 3]
    assert scripted.requests[asked:] == []
    assert len(traffic.since(mark)) == 2 and metadata_reads(traffic.since(mark), old) == []

    new = scripted.append("repeated", table, 4)
    assert values(process, "repeated") == [1, 2, 3]
    mark = traffic.mark()
    assert values(process, "repeated", headers=NO_CACHE) == [1, 2, 3, 4]
    assert scripted.loads(asked) == [200]
    expected = [table.manifest_list, table.manifests[0].path, new.path]
    assert metadata_reads(traffic.since(mark), old, new) == sorted(expected)


def test_after_the_ttl_a_query_costs_one_304_and_sees_external_commits(start, scripted, traffic):
    table = scripted.create("expiring", 1)
    file = scripted.append("expiring", table, 2)
    with start(table_ttl="200ms") as process:
        assert values(process, "expiring") == [1, 2]
        asked, mark = len(scripted.requests), traffic.mark()
        until("a revalidation", lambda: values(process, "expiring") == [1, 2] and scripted.requests[asked:], 30)
        assert [each.status for each in scripted.requests[asked:]] == [304]
        assert metadata_reads(traffic.since(mark), file) == []
        assert counter(process.metrics(), "revalidations_total", "table") == 1
        scripted.append("expiring", table, 3)
        until("the new row", lambda: values(process, "expiring") == [1, 2, 3], 30)


def test_by_default_a_query_sees_every_commit_and_an_unchanged_table_costs_one_304(default_process, scripted, traffic):
    table = scripted.create("current", 1)
    assert values(default_process, "current") == [1]
    file = scripted.append("current", table, 2)
    assert values(default_process, "current") == [1, 2]
    asked, mark = len(scripted.requests), traffic.mark()
    assert default_process.sql("SELECT count(*) FROM db.current a JOIN db.current b USING (n)") == [[2]]
    assert [each.status for each in scripted.requests[asked:]] == [304]
    assert metadata_reads(traffic.since(mark), file) == []


def test_the_same_metadata_without_an_etag_is_not_parsed_again(default_process, scripted):
    table = scripted.create("untagged", 1)

    def parses(metadata, expected):
        body = {"metadata-location": table.metadata_location, "metadata": metadata}
        scripted.play("*/tables/untagged", body=json.dumps(body).encode(), times=1)
        before = counter(default_process.metrics(), "misses_total", "manifest")
        assert values(default_process, "untagged") == expected
        return counter(default_process.metrics(), "misses_total", "manifest") > before

    assert parses(table.metadata, [1])
    assert not parses(dict(reversed(table.metadata.items())), [1])
    scripted.append("untagged", table, 2)
    assert parses(table.metadata, [1, 2])


def test_a_query_does_not_share_a_load_that_began_before_it(query):
    table = f"{query.namespace()}.t"
    query.sql(f"CREATE TABLE {table} (n BIGINT)")
    held, released = threading.Event(), threading.Event()
    with (
        CatalogRelay(query.seaweed) as relay,
        query.start(catalog_url=relay.url) as process,
        concurrent.futures.ThreadPoolExecutor() as pool,
    ):
        relay.intercept = hold_first_load(held, released)
        early = pool.submit(process.sql, f"SELECT n FROM {table}")
        assert held.wait(60)
        query.sql(f"INSERT INTO {table} VALUES (1)")
        late = pool.submit(process.sql, f"SELECT n FROM {table}")
        until("both queries run", lambda: len(process.request("GET", "/v1/queries").json()["queries"]) == 2, 60)
        released.set()
        assert (early.result(), late.result()) == ([], [[1]])


def test_concurrent_misses_share_one_load(process, scripted, traffic):
    table = scripted.create("shared", 1)
    file = scripted.append("shared", table, 2)
    scripted.play("*/tables/shared", delay=0.3)
    asked, mark = len(scripted.requests), traffic.mark()
    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        assert list(pool.map(lambda _: values(process, "shared"), range(4))) == [[1, 2]] * 4
    assert scripted.loads(asked) == [200]
    assert values(process, "shared", credential="alice") == [1, 2]
    expected = [table.manifest_list, *(each.path for each in table.manifests), file.path]
    assert metadata_reads(traffic.since(mark), file) == sorted(expected)


def test_a_table_that_is_created_again_at_a_numbered_location_is_not_revalidated(process, scripted):
    for value in (1, 2):
        table = scripted.create("numbered", value)
        # The scripted catalog derives its ETag from this location.
        scripted.put_table("db", "numbered", f"{table.location}/metadata/v1.metadata.json", table.metadata)
        assert values(process, "numbered", headers=NO_CACHE) == [value]


def test_a_stale_table_is_not_used_when_the_catalog_fails(process, scripted):
    scripted.create("outage", 1)
    assert values(process, "outage") == [1]
    scripted.play("*/tables/outage", status=500, times=1)
    with pytest.raises(QueryFailed) as failure:
        values(process, "outage", headers=NO_CACHE)
    assert failure.value.status == 503
    scripted.drop_table("db", "outage")
    for headers in (NO_CACHE, None):
        with pytest.raises(QueryFailed) as failure:
            values(process, "outage", headers=headers)
        assert failure.value.status == 404


def test_an_entry_is_not_used_past_its_credentials(process, scripted, monkeypatch):
    scripted.create("vended", 1)
    key = {"s3.access-key-id": process.access_key, "s3.secret-access-key": process.secret_key}
    for seconds, statuses in [(0, [200, 200]), (3600, [200])]:
        config = {**key, "s3.session-token-expires-at-ms": str(int(time.time() + seconds) * 1000)}
        monkeypatch.setattr(scripted, "lend", lambda *_, config=config: [{"prefix": "s3://", "config": config}])
        asked = len(scripted.requests)
        assert [values(process, "vended", credential="bob") for _ in range(2)] == [[1], [1]]
        assert scripted.loads(asked) == statuses


def test_every_metric_moves_and_sizes_are_bounded(start, scripted):
    names = [f"small{number}" for number in range(5)]
    for name in names:
        table = scripted.create(name, 1, version=3)
        # Each query reads a deletion vector through the file cache.
        file = scripted.append(name, table, 2)
        scripted.commit(name, table, *table.deletion_vectors("deletes.puffin", {file.path: [0]}))
    sizes = {"manifest": 30_000, "footer": 12_000, "file": 20_000}
    with start(table_cache_entries=2, **{f"{cache}_cache_bytes": size for cache, size in sizes.items()}) as process:
        for name in [names[0], *names, names[0]]:
            assert values(process, name) == [1]
        assert values(process, names[0], headers=NO_CACHE) == [1]
        metrics = process.metrics()
    for cache in ["table", *FILE_CACHES]:
        for name in ("hits_total", "misses_total", "evictions_total", "size_bytes"):
            assert counter(metrics, name, cache) > 0, (name, cache)
    assert counter(metrics, "revalidations_total", "table") == 1
    assert all(counter(metrics, "size_bytes", cache) <= size for cache, size in sizes.items())


def test_callers_that_do_not_return_keep_no_old_version_of_a_table_in_memory(start, scripted):
    table = scripted.create("visited", 0)
    with start() as process:
        for number in range(1, 6):
            scripted.append("visited", table, number)
            assert values(process, "visited", credential=["alice", "bob"][number % 2], headers=NO_CACHE)[-1] == number
        assert counter(process.metrics(), "size_bytes", "table") <= len(json.dumps(table.metadata))


def test_the_size_zero_disables_a_cache(start, scripted, traffic):
    table = scripted.create("uncached", 1)
    file = scripted.append("uncached", table, 2)
    with start(table_cache_entries=0, manifest_cache_bytes=0, footer_cache_bytes=0) as process:
        for _ in range(2):
            asked, mark = len(scripted.requests), traffic.mark()
            assert values(process, "uncached") == [1, 2]
            assert scripted.loads(asked) == [200]
            assert {table.manifest_list, file.path} <= set(metadata_reads(traffic.since(mark), file))
        metrics = process.metrics()
    assert [counter(metrics, "size_bytes", cache) for cache in ["table", *FILE_CACHES]] == [0] * 4


def test_a_commit_is_seen_at_once_by_other_callers_and_by_the_node(query):
    namespace, other = query.namespace(), ("other", "other-secret-key")
    clients = [{"access_key": other[0], "secret_key": other[1]}]
    catalogs = [catalog_item(query.seaweed, include=[f"{namespace}.*"])]
    with query.start({"query.table_ttl": "1h"}, clients=clients, catalogs=catalogs) as process:
        process.sql(f"CREATE TABLE {namespace}.t (n BIGINT)")
        assert process.sql(f"SELECT n FROM {namespace}.t", credential=other) == []
        process.sql(f"INSERT INTO {namespace}.t VALUES (1)")
        assert process.sql(f"SELECT n FROM {namespace}.t", credential=other) == [[1]]
        # The node polls once an hour, so only the hint tells it.
        location = query.catalog.load_table(f"{namespace}.t").metadata_location
        watch.wait_for(process.node, lambda known: location in [each["metadata_location"] for each in known.values()])
        process.sql(f"DROP TABLE {namespace}.t")
        with pytest.raises(QueryFailed, match="does not exist"):
            process.sql(f"SELECT n FROM {namespace}.t", credential=other)


def test_a_load_that_a_commit_overtakes_is_not_used_again(query):
    table, other = f"{query.namespace()}.t", ("other", "other-secret-key")
    query.sql(f"CREATE TABLE {table} (n BIGINT)")
    held, released = threading.Event(), threading.Event()
    clients = [{"access_key": other[0], "secret_key": other[1]}]
    with (
        CatalogRelay(query.seaweed) as relay,
        query.start({"query.table_ttl": "1h"}, clients=clients, catalog_url=relay.url) as process,
        concurrent.futures.ThreadPoolExecutor() as pool,
    ):
        relay.intercept = hold_first_load(held, released)
        slow = pool.submit(process.sql, f"SELECT n FROM {table}", credential=other)
        assert held.wait(60)
        process.sql(f"INSERT INTO {table} VALUES (1)")
        released.set()
        assert slow.result() == []
        assert process.sql(f"SELECT n FROM {table}", credential=other) == [[1]]


def test_an_unsupported_or_damaged_table_is_refused_and_not_remembered(process, scripted):
    table = scripted.create("odd", 1)
    scripted.put_table("db", "odd", f"{table.metadata_location}.4", {**table.metadata, "format-version": 4})
    with pytest.raises(QueryFailed, match="400 unsupported.*format version 4"):
        values(process, "odd")
    lost = f"{table.location}/metadata/snap-lost.avro"
    moved = json.loads(json.dumps(table.metadata).replace(table.manifest_list, lost))
    scripted.put_table("db", "odd", table.metadata_location, moved)
    with pytest.raises(QueryFailed, match="snap-lost.avro does not exist"):
        values(process, "odd", headers=NO_CACHE)
    bucket, key = handmade.place(table.manifest_list)
    table.put(lost, scripted.origin.boto3().get_object(Bucket=bucket, Key=key)["Body"].read())
    until("the restored file", lambda: process.request("POST", "/v1/query", {"sql": "SELECT n FROM db.odd"}).status == 200, 60)
