"""The life of a stored vector index: builds, restarts, damage, other statistics, expiry, and what the CLI shows."""

import numpy
import pytest

from lakehouse import spark, watch
from lakehouse.cli import Terminal, admin, environment, nilas
from lakehouse.client import until
from lakehouse.handmade import place
from lakehouse.query import QueryFailed, catalog_item
from lakehouse.search import INDEX, MANUAL, SKETCH, VectorTable, distances, random_vectors, recall, rows_of
from lakehouse.selection import sizes
from lakehouse.trino import Trino, seaweed_catalog

pytestmark = pytest.mark.usefixtures("needs_node")

VECTORS, WANTED = random_vectors(500, 8), random_vectors(1, 8, seed=1)[0]
HEAT = "nilas-heat-v1"
WAIT_SECONDS_MAX = 120


@pytest.fixture(scope="module")
def process(query):
    with query.start(MANUAL) as process:
        yield process


def builds(process):
    metrics = process.metrics()
    return [metrics[f'nilas_search_index_builds_total{{outcome="{name}"}}'] for name in ("full", "extended", "failed")]


def append(table, number):
    table.load().append(rows_of(random_vectors(5, 8, seed=number), 1000 * number))


def test_a_restarted_process_uses_the_stored_index_and_a_warm_search_needs_no_node(query):
    with query.start({"search.index_rows_min": 1, "search.index_delay": "0s"}, node_keys={}) as process:
        table = VectorTable(process, rows_of(VECTORS))
        assert table.create_index()["build"] == "full"
        process.restart()
        assert table.explain(WANTED)["method"] == "index" and table.create_index()["build"] == "none"
        table.search(WANTED, 10, "id > 5", select="SELECT *")
        assert process.node.stop() == 0
        for vector in VECTORS[100:103]:
            found = table.search(vector, 10, "id >= 100", select="SELECT id, _distance, note, embedding")
            assert recall(found, numpy.arange(100, 500), distances(VECTORS[100:], vector)) >= 0.9
        assert builds(process) == [0, 0, 0] and process.metrics()['nilas_search_queries_total{method="index"}'] == 5


def test_other_blobs_survive_and_only_two_index_files_are_kept(process):
    table = VectorTable(process, rows_of(VECTORS), properties={"history.expire.max-snapshot-age-ms": "0"})
    foreign, snapshots = table.add_sketch(b"sketch"), []
    for number in range(1, 5):
        append(table, number)
        snapshots.append(int(table.create_index()["snapshot_id"]))
    assert table.create_index("degree = 16")["build"] == "full" and table.create_index()["build"] == "none"
    files = table.statistics()
    assert [id in files for id in snapshots] == [False, False, True, True]
    assert table.stored_statistics() == {foreign, *(files[id].statistics_path for id in snapshots[2:])}
    sketch, (kind, _) = table.blobs()
    assert (sketch, kind) == ((SKETCH, b"sketch"), INDEX) and [each.type for each in files[snapshots[3]].blob_metadata] == [SKETCH]
    assert (table.footer()["properties"], table.footer()["blobs"][0]["properties"]) == ({"created-by": "by hand"}, {"ndv": "4"})
    assert [table.explain(WANTED, version=id)["method"] for id in snapshots[1:]] == ["exact", "index", "index"]
    assert process.duckdb().sql(f"SELECT count(*) FROM lake.{table}").fetchall() == [(520,)]

    process.sql(f"VACUUM {table}")
    assert table.stored_statistics() == {files[snapshots[3]].statistics_path}
    assert table.explain(WANTED)["method"] == "index"

    process.sql(f"DROP INDEX ON {table} (embedding)")
    assert table.blobs() == [sketch] and len(table.stored_statistics()) == 1 and table.explain(WANTED)["method"] == "exact"
    process.sql(f"DROP INDEX IF EXISTS ON {table}")
    with pytest.raises(QueryFailed, match="404"):
        process.sql(f"DROP INDEX ON {table}")


def test_each_column_has_its_own_index_which_follows_a_rename(process):
    rows = rows_of(VECTORS)
    table = VectorTable(process, rows.append_column("other", rows_of(VECTORS[::-1].copy())["embedding"]))
    table.create_index()
    process.sql(f"CREATE INDEX ON {table} USING vamana (other) WITH (metric = 'euclidean')")
    assert [kind for kind, _ in table.blobs()] == [INDEX, INDEX] and table.explain(WANTED)["method"] == "index"
    process.sql(f"DROP INDEX ON {table} (embedding)")
    with table.load().update_schema() as update:
        update.rename_column("embedding", "first").rename_column("other", "embedding")
    assert table.explain(WANTED)["method"] == "index"
    assert recall(table.search(WANTED), numpy.arange(500), distances(VECTORS[::-1], WANTED, "euclidean")) >= 0.9
    process.sql(f"DROP INDEX ON {table}")
    assert not table.statistics() and not table.stored_statistics()


@pytest.mark.parametrize("damage", ["flipped", "truncated", "missing"])
def test_a_damaged_index_gives_exact_results_is_reported_once_and_can_be_rebuilt(process, damage):
    table = VectorTable(process, rows_of(VECTORS))
    table.create_index()
    [file] = table.statistics().values()
    body, (bucket, key) = bytearray(table.content(file)), place(file.statistics_path)
    body[len(body) // 2] ^= 1
    # Through the node, which may have cached the upload.
    s3 = process.node.endpoint.boto3()
    if damage == "missing":
        s3.delete_object(Bucket=bucket, Key=key)
    else:
        s3.put_object(Bucket=bucket, Key=key, Body=body if damage == "flipped" else body[:-100])
    before = process.metrics()["nilas_search_damaged_indexes_total"]
    assert recall(table.search(WANTED), numpy.arange(500), distances(VECTORS, WANTED)) == 1
    assert table.explain(WANTED)["method"] == "exact"
    assert table.create_index()["build"] == "full" and table.explain(WANTED)["method"] == "index"
    assert process.metrics()["nilas_search_damaged_indexes_total"] == before + 1
    until("the damage is logged", lambda: file.statistics_path in process.text(), WAIT_SECONDS_MAX)
    assert process.text().count(file.statistics_path) == 1


@sizes("sketch_bytes", 100, 70 << 20)
def test_an_index_and_published_heat_preserve_each_other_and_tables_shows_the_index(query, seaweed, sketch_bytes):
    """The full size exceeds what the node reads at once."""
    table, sketch = VectorTable(query, rows_of(VECTORS)), numpy.random.default_rng(0).bytes(sketch_bytes)
    foreign = table.add_sketch(sketch)
    with query.start(MANUAL, catalogs=[catalog_item(seaweed, include=[table.name])], node_keys={"heat.publish": True}) as process:
        table.query, node = process, process.node

        def shown():
            location = table.load().metadata_location
            watch.hint_at(node, "t", namespace=table.name.split(".")[:1])
            watch.wait_until_warm(node, {"t": location})
            return nilas("tables", admin(node)).stdout

        def publish():
            process.sql(f"SELECT max(note) FROM {table}")
            done = nilas("heat", table, "--publish", admin(node), status=None)
            assert done.returncode == 0 or "no heat yet" in done.stderr, done.stderr
            return done.returncode == 0

        assert "vector index" not in shown()
        snapshot_id = table.create_index()["snapshot_id"]
        assert f"{table}: vector index on embedding" in (text := shown()) and "built from the current snapshot" in text
        before = table.blobs()
        until("heat is published", publish, WAIT_SECONDS_MAX)
        *kept, heat = table.blobs()
        assert kept == before and before[0] == (SKETCH, sketch) and heat[0] == HEAT
        assert table.footer()["properties"] == {"created-by": "by hand"}
        assert table.explain(WANTED)["method"] == "index" and len(table.stored_statistics() - {foreign}) == 1

        append(table, 1)
        assert f"built from the earlier snapshot {snapshot_id}" in shown()
        until("heat is published", publish, WAIT_SECONDS_MAX)
        assert table.explain(WANTED)["method"] == "exact" and table.create_index()["build"] == "extended"
        assert [kind for kind, _ in table.blobs()] == [SKETCH, HEAT, INDEX]
        shown()
        assert "index      embedding" in nilas("tables", table, admin(node)).stdout
    with query.start(catalogs=[catalog_item(seaweed, include=[table.name])], node_keys={"heat.publish": True}) as other:
        until("a new node has the heat", lambda: watch.heat(other.node)["tables"], WAIT_SECONDS_MAX)


def test_commits_and_searches_of_writers_schedule_builds(query):
    reader = ("reader", "secret-of-the-reading-key")
    keys = {"search.index_rows_min": 100, "search.index_delay": "0s"}
    with query.start(keys, clients=[{"access_key": reader[0], "secret_key": reader[1], "mode": "read_only"}]) as process:
        small, external, own = (VectorTable(process, rows_of(VECTORS[:count])) for count in (50, 500, 500))
        for table in (small, external, own):
            table.create_index()

        def is_indexed(table):
            return table.load().metadata.current_snapshot_id in table.statistics()

        append(external, 1)
        assert external.explain(WANTED, credential=reader)["method"] == "exact"
        # Builds run in the order of their causes, so the first two would precede the third.
        for table in (small, own):
            process.sql(f"INSERT INTO {table} VALUES (-1, 'new', $1)", [WANTED.tolist()])
        until("the commit has caused a build", lambda: builds(process)[1], WAIT_SECONDS_MAX)
        assert [is_indexed(table) for table in (small, external, own)] == [False, False, True]
        assert own.search(WANTED, 1, select="SELECT id") == [[-1]]

        assert external.explain(WANTED)["method"] == "exact"
        until("the search has caused a build", lambda: builds(process) == [3, 2, 0], WAIT_SECONDS_MAX)
        assert external.explain(WANTED)["method"] == "index"


def test_a_build_shows_its_progress_and_can_be_cancelled(process):
    table = VectorTable(process, rows_of(random_vectors(30_000, 16)))
    variables = environment(process.node.endpoint, NILAS_SQL_ENDPOINT=process.url)
    # These parameters make the build take minutes.
    with Terminal("sql", f"CREATE INDEX ON {table} USING vamana (embedding) WITH (degree = 256, build_list = 4096)", env=variables) as terminal:
        assert b"indexing: " in terminal.expect(b"of 30000 vectors (")
        terminal.type(b"\x03")
        assert terminal.wait() != 0
    assert VectorTable(process, rows_of(VECTORS)).create_index()["build"] == "full" and not table.statistics()


def test_a_build_that_exceeds_memory_names_the_setting(query):
    with query.start({**MANUAL, "query.query_memory_bytes": "1MiB"}) as process:
        table = VectorTable(process, rows_of(random_vectors(5000, 2)))
        with pytest.raises(QueryFailed, match=r"400.*query\.query_memory_bytes"):
            table.create_index()
        assert table.explain([1, 0])["method"] == "exact"


@pytest.mark.long
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("engine", ["spark", "trino"])
def test_other_engines_read_and_analyse_an_indexed_table(process, seaweed, tmp_path, engine):
    table = VectorTable(process, rows_of(VECTORS))
    table.create_index()
    count = f"SELECT count(DISTINCT id) AS n FROM {table} WHERE cardinality(embedding) = 8"
    if engine == "spark":
        statements = [count, f"CALL system.compute_table_stats('{table}')", count]
        results = spark.run(seaweed.catalog_url, spark.seaweed_properties(seaweed, seaweed.endpoint), statements)
        assert results[0] == results[2] == [{"n": 500}]
    else:
        with Trino(tmp_path, seaweed_catalog(seaweed, seaweed.endpoint)) as trino:
            results = [trino.sql(statement) for statement in (count, f"SHOW STATS FOR {table}", f"ANALYZE {table}", count)]
        assert results[0] == results[3] == [[500]]
    sketches = [blob for blob in table.blobs() if blob[0] == SKETCH]
    assert recall(table.search(WANTED), numpy.arange(500), distances(VECTORS, WANTED)) >= 0.9
    table.create_index()
    assert sketches and [blob for blob in table.blobs() if blob[0] == SKETCH] == sketches
    assert table.explain(WANTED)["method"] == "index"
