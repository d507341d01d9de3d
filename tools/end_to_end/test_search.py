"""`vector_search`: its results against NumPy, its arguments, its callers and its memory."""

import concurrent.futures
import functools
import json
import math
import re
import runpy

import numpy
import pyarrow
import pytest

from lakehouse import wordnet
from lakehouse.docs import page
from lakehouse.query_speed.worker import memory_bytes
from lakehouse.query_tables import TableCatalog
from lakehouse.search import MANUAL, VectorTable, distances, random_vectors, recall, rows_of
from lakehouse.selection import sizes
from test_query_table_access import refusal

pytestmark = pytest.mark.usefixtures("needs_node")

CACHE_BYTES = 'nilas_query_cache_size_bytes{cache="search"}'


@pytest.fixture(scope="module")
def process(query):
    with query.start({**MANUAL, "query.timeout": "1h"}) as process:
        yield process


@pytest.fixture(scope="module")
def ancestral(query):
    with query.start({**MANUAL, "search.use_ancestor_index": True}) as process:
        yield process


@pytest.fixture(scope="module")
def tiny(query):
    """Its cache holds 768 KiB of vectors, and 128 KiB of a column."""
    with query.start({**MANUAL, "search.cache_bytes": "1MiB"}) as process:
        yield process


def check_recall(table, rows, queries, shares=(1000,)):
    """A filter matches the given number of rows in a thousand."""
    vectors, ids, lots = wordnet.matrix(rows).astype(numpy.float64), rows["id"].to_numpy(), rows["lot"].to_numpy()
    truths = [distances(vectors, vector) for vector in queries]
    for share in shares:
        where, kept = None if share == 1000 else f"lot < {share}", lots < share
        found = (table.search(vector, 10, where) for vector in queries)
        mean = numpy.mean([recall(each, ids[kept], truth[kept]) for each, truth in zip(found, truths, strict=True)])
        assert mean >= 0.95, (share, mean)
        explained = table.explain(queries[0], 10, where)
        # An index may choose to scan a few matching rows, but a scan of many would prove nothing about the graph.
        assert explained["method"] == "index" and (share < 500 or int(explained["scanned_rows"]) < kept.sum() / 20), explained


def test_recall_holds_with_filters_after_an_extension_and_with_duplicates(process):
    check_recall_of_wordnet(process, wordnet.SAMPLE_ROWS)


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_recall_holds_on_all_of_wordnet(optimized_query):
    with optimized_query.start({**MANUAL, "query.timeout": "1h"}) as process:
        process.response_seconds_max = 3600
        check_recall_of_wordnet(process, None)


def check_recall_of_wordnet(process, count):
    rows, queries = wordnet.embedded(count), wordnet.queries(20 if count else 200)
    random = numpy.random.default_rng(0)
    rows = rows.append_column("lot", pyarrow.array(random.permutation(len(rows)) % 1000))
    split = len(rows) * 4 // 5
    table = VectorTable(process, rows[: split // 2], rows[split // 2 : split])
    assert table.create_index().items() >= {"rows": split, "skipped_rows": 0, "build": "full"}.items()
    check_recall(table, rows[:split], queries, (1000, 500, 50, 5))
    table.load().append(rows[split:])
    assert table.create_index().items() >= {"rows": len(rows), "build": "extended"}.items()
    check_recall(table, rows, queries, (1000, 500, 50, 5))

    vectors = wordnet.matrix(rows).copy()
    vectors[random.permutation(len(rows))[: len(rows) // 4]] = vectors[0]
    rows = rows.drop_columns("embedding").append_column("embedding", wordnet.column(vectors))
    table = VectorTable(process, rows)
    table.create_index()
    check_recall(table, rows, [*queries, vectors[0]], (1000, 500))


class History:
    """Changes a table, and remembers the vectors of each of its snapshots by ID."""

    def __init__(self, process, seed):
        self.random, self.next_id = numpy.random.default_rng(seed), 1000
        vectors = random_vectors(self.next_id, 8, seed)
        self.table = VectorTable(process, rows_of(vectors[:850]), rows_of(vectors[850:], 850))
        self.rows, self.snapshots, self.removed = dict(enumerate(vectors)), {}, []
        self.record()

    def record(self):
        self.snapshot_id = self.table.load().metadata.current_snapshot_id
        self.snapshots[self.snapshot_id] = dict(self.rows)

    def new_rows(self):
        first, self.next_id = self.next_id, self.next_id + 2
        vectors = self.random.standard_normal((2, 8), numpy.float32)
        self.rows.update(enumerate(vectors, first))
        return rows_of(vectors, first)

    def remove(self):
        """Some of the latest rows, so that a rewrite of their file leaves most of the graph in use."""
        ids = self.random.choice(sorted(self.rows)[-100:], 5, replace=False).tolist()
        self.removed = [self.rows.pop(id) for id in ids]
        return f"id IN ({', '.join(map(str, ids))})"

    def insert(self):
        values = [value for row in self.new_rows().to_pylist() for value in row.values()]
        self.table.query.sql(f"INSERT INTO {self.table} VALUES (?, ?, ?), (?, ?, ?)", values)

    def delete(self):
        self.table.query.sql(f"DELETE FROM {self.table} WHERE {self.remove()}")

    def update(self):
        id = int(self.random.choice(sorted(self.rows)))
        self.removed, self.rows[id] = [self.rows[id]], -self.rows[id]
        self.table.query.sql(f"UPDATE {self.table} SET embedding = $1 WHERE id = $2", [self.rows[id].tolist(), id])

    def optimize(self):
        self.table.query.sql(f"OPTIMIZE TABLE {self.table}")

    def build(self):
        assert self.table.create_index()["rows"] == len(self.rows)

    def external_append(self):
        self.table.load().append(self.new_rows())

    def external_delete(self):
        self.table.load().delete(self.remove())

    def external_compaction(self):
        table = self.table.load()
        table.overwrite(table.scan().to_arrow())

    def rollback(self):
        earlier = [id for id in self.snapshots if id != self.snapshot_id][-3:]
        if earlier:
            self.table.load().manage_snapshots().set_current_snapshot(earlier[0]).commit()
            rows = dict(self.snapshots[earlier[0]])
            self.removed, self.rows = [vector for id, vector in self.rows.items() if id not in rows], rows

    def check(self, process, snapshot_id=None):
        rows = self.snapshots[snapshot_id or self.snapshot_id]
        ids = numpy.array(sorted(rows))
        vectors = numpy.array([rows[id] for id in ids])
        added = [rows[id] for id in ids[ids >= 1000]]
        for vector, is_present in [*((each, False) for each in self.removed[:2]), *((each, True) for each in added)]:
            found = self.table.search(vector, select="SELECT id, _distance, note", version=snapshot_id, process=process)
            assert recall(found, ids, distances(vectors, vector)) >= 0.8
            assert all(note == f"the note of row {id}" for id, _, note in found)
            assert not is_present or found[0][1] < 1e-6


STEPS = "build insert delete external_append external_delete update rollback build optimize delete external_compaction rollback"


@pytest.mark.long
@pytest.mark.timeout(3600)
@sizes("random_steps", 0, 60)
def test_no_result_has_a_row_outside_its_snapshot_and_new_rows_find_themselves(process, ancestral, random_steps):
    history, methods = History(process, seed=random_steps), []
    first = history.snapshot_id
    for step in [*STEPS.split(), *history.random.choice(STEPS.split(), random_steps)]:
        getattr(history, step)()
        history.record()
        history.check(process)
        history.check(ancestral)
        if len(methods) < 5:
            methods.append([history.table.explain(history.rows[0], process=each) for each in (process, ancestral)])
    assert [strict["method"] for strict, _ in methods] == ["index", *4 * ["exact"]]
    assert all(used["index_snapshot"] == str(first) and int(used["visited_nodes"]) for _, used in methods), methods
    for snapshot_id in list(history.snapshots)[:: len(history.snapshots) // 3]:
        history.check(process, snapshot_id)
        history.check(ancestral, snapshot_id)


@pytest.mark.parametrize("metric", ["cosine", "euclidean"])
def test_exact_indexed_and_streaming_searches_agree_and_skip_invalid_vectors(process, tiny, metric):
    vectors, wanted = random_vectors(2000, 128), random_vectors(1, 128, seed=1)[0]
    invalid = [None, [], [1.0], [math.nan] * 128, [math.inf] * 128, [None, *wanted.tolist()[1:]], [0.0] * 128]
    rows = rows_of(vectors)
    odd = pyarrow.table({"id": range(2000, 2007), "note": 7 * [None], "embedding": invalid}, rows.schema)
    table = VectorTable(process, rows[:1500], odd, rows[1500:])
    process.sql(f"DELETE FROM {table} WHERE id < 2000 AND id % 7 = 0")
    ids = numpy.flatnonzero(numpy.arange(2000) % 7)
    if metric == "euclidean":
        vectors, ids = numpy.vstack([vectors, numpy.zeros((7, 128), numpy.float32)]), numpy.append(ids, 2006)

    def check(method, **options):
        assert table.explain(wanted, **options)["method"] == method
        # A deleted row would fail the division, and the last filter has fewer matches than k.
        for where, kept in [(None, ids), ("1 / (id - 1603) > -2 AND id > 1600", ids[ids > 1600]), ("id < 4", ids[ids < 4])]:
            found = table.search(wanted, 10, where, select="SELECT id, _distance, embedding", **options)
            assert recall(found, kept, distances(vectors[kept], wanted, metric)) >= (0.8 if method == "index" else 1)
            assert all(numpy.array_equal(numpy.float32(vector), vectors[id]) for id, _, vector in found)
        assert table.search(wanted, 10_000, select="SELECT count(*)", **options) == [[len(ids)]]
        assert table.search(wanted, 10, "cardinality(embedding) = 1 OR NULL", **options) == []
        for vector, reason in [([1.0], "dimension"), ([0.0] * 128, "zero")][: 2 if metric == "cosine" else 1]:
            error = refusal(table.search, vector, **options)
            assert error.status == 400 and reason in error.message

    if metric == "cosine":
        check("exact")
        check("streaming", process=tiny)
    summary = table.create_index(f"metric = '{metric}'")
    assert (summary["rows"], summary["skipped_rows"]) == (len(ids), 7 if metric == "cosine" else 6)
    check("index")
    check("streaming", process=tiny)
    assert "search.cache_bytes" in refusal(tiny.sql, f"CREATE INDEX ON {table} USING vamana (embedding)").message


def test_a_column_that_is_too_large_for_the_cache_is_filtered_and_returned(tiny):
    vectors = random_vectors(3000, 4)
    notes = [f"{id % 3} {id:0300}" for id in range(3000)]
    rows = rows_of(vectors).set_column(1, "note", pyarrow.array(notes))
    table = VectorTable(tiny, rows[:2500], rows[2500:], properties={"write.parquet.page-row-limit": "100"})
    tiny.sql(f"DELETE FROM {table} WHERE id % 2 = 0")
    found = table.search(vectors[0], 50, "note LIKE '1 %'", select="SELECT id, _distance, note")
    ids = numpy.arange(1, 3000, 6)
    assert recall(found, ids, distances(vectors[ids], vectors[0]), 50) == 1
    assert all(note == notes[id] for id, _, note in found)
    assert tiny.metrics()[CACHE_BYTES] <= 1 << 20


def test_a_search_is_a_table_like_any_other_and_follows_schema_changes(process):
    table = VectorTable(process, rows_of(numpy.float32([[1, 0], [1, 1], [0, 1], [-1, 0]])))
    table.load().manage_snapshots().create_tag(table.load().metadata.current_snapshot_id, "v1").commit()
    call = f"vector_search('{table}', 'EMBEDDING', [1, 0.25], 1 + 1)"
    assert process.sql(f"SELECT * EXCLUDE (_distance) FROM {call}") == [[0, "the note of row 0", [1, 0]], [1, "the note of row 1", [1, 1]]]
    assert process.sql(f"SELECT t.ID FROM {call} AS near JOIN {table} t ON t.id = near.id + 2 ORDER BY near._distance") == [[2], [3]]
    assert process.sql(f"SELECT id FROM vector_search('{table}', 'embedding', '[-1, 0]', 1)") == [[3]]
    assert "method" not in str(process.sql(f"EXPLAIN SELECT * FROM {call}"))
    process.sql(f"DELETE FROM {table} WHERE id IN (SELECT id FROM {call})")
    assert table.search([1, 0], select="SELECT id") == [[2], [3]]
    assert table.search([1, 0], 2, select="SELECT id", version="v1") == [[0], [1]]

    assert table.search([1, 0], 1, "note IS NOT NULL", select="SELECT note") == [["the note of row 2"]]
    with table.load().update_schema() as update:
        update.delete_column("note")
    process.sql(f"ALTER TABLE {table} ADD COLUMN note VARCHAR")
    assert table.search([1, 0], 1, select="SELECT note") == [[None]] and table.search([1, 0], 1, "note IS NOT NULL") == []

    process.sql(f"CREATE TABLE {table}_empty (embedding FLOAT[])")
    assert process.sql(f"SELECT * FROM vector_search('{table}_empty', 'embedding', [1], 5)") == []
    assert "dimension" in refusal(process.sql, f"CREATE INDEX ON {table}_empty USING vamana (embedding)").message
    assert process.sql(f"CREATE INDEX ON {table}_empty USING vamana (embedding) WITH (dimension = 2)") == [[0, 0, None, "none"]]


def test_wrong_arguments_and_statements_say_what_to_change(process):
    table = VectorTable(process, rows_of(random_vectors(3, 2)))
    calls = {
        "'embedding', [1, 0]": "takes a table, a column",
        "'embedding', [1, 0], k => 1": "takes a table, a column",
        "'missing', [1, 0], 1": "no column",
        "'note', [1, 0], 1": "list<float>",
        "'embedding', [1, NULL], 1": "list of numbers",
        "'embedding', ['a', 'b'], 1": "list of numbers",
        "'embedding', [], 1": "dimension",
        "'embedding', [1, 0, 0], 1": "dimension",
        "'embedding', ['NaN'::FLOAT, 1::FLOAT], 1": "NaN",
        "'embedding', [1e300, 1e0], 1": "finite",
        "'embedding', (SELECT [1, 0]), 1": "constants",
        "'embedding', [1, 0], 0": "from 1 to 10000",
        "'embedding', [1, 0], 1.5": "whole number",
        "'embedding', [1, 0], 1, 5": "condition",
        "'embedding', [1, 0], 1, 'id'": "condition",
        "'embedding', [1, 0], 1, 'absent = 1'": "in the filter",
        "'embedding', [1, 0], 1, 'random() < 0.5'": "varies",
        "'embedding', [1, 0], 1, 'true; DROP TABLE t'": "in the filter",
    }
    create = f"CREATE INDEX ON {table} USING vamana"
    statements = {f"SELECT * FROM vector_search('{table}', {arguments})": reason for arguments, reason in calls.items()} | {
        f"CREATE INDEX named ON {table} USING vamana (embedding)": "without a name",
        f"CREATE INDEX ON {table} USING hnsw (embedding)": "USING vamana",
        f"{create} (note)": "list<float>",
        f"{create} (embedding) WITH (metric = 'dot')": "cosine",
        f"{create} (embedding) WITH (degree = 0)": "degree",
        f"{create} (embedding) WITH (dimension = 0)": "dimension",
        f"{create} (embedding) WITH (lists = 5)": "no option lists",
        "DROP INDEX named": "no name",
    }
    for statement, reason in statements.items():
        error = refusal(process.sql, statement)
        assert error.status == 400 and reason in error.message, (statement, error)
    assert not any(key.startswith("nilas.index") for key in table.load().properties)
    for name in (f"{table}_absent", f"{table}@absent", f"{table}@1"):
        assert refusal(process.sql, f"SELECT * FROM vector_search('{name}', 'embedding', [1, 0], 1)").status == 404


def test_a_caller_cannot_search_cached_rows_that_it_cannot_read(query):
    mine, mixed, theirs = (VectorTable(query, rows_of(random_vectors(200, 4, seed))) for seed in range(3))
    with mixed.load().transaction() as transaction, transaction.update_snapshot().fast_append() as append:
        append.append_data_file(theirs.files()[0])
    folders = [table.load().location().split("/", 3)[3] + "/" for table in (mine, mixed)]
    key = ("narrow", "secret-of-the-narrow-key")
    client = {"access_key": key[0], "secret_key": key[1], "mode": "read_only", "prefixes": folders}
    with query.start({"query.table_ttl": "1h"}, clients=[client]) as process:
        wanted = [1, 0, 0, 0]
        for table in (mine, mixed, theirs):
            process.sql(f"CREATE INDEX ON {table} USING vamana (embedding)")
            assert len(table.search(wanted, process=process)) == 10
        assert mine.search(wanted, process=process, credential=key) == mine.search(wanted, process=process)
        for table in (mixed, theirs):
            for select in ("SELECT id", "SELECT count(*)", "EXPLAIN ANALYZE SELECT id"):
                assert refusal(table.search, wanted, select=select, process=process, credential=key).status == 403
        for credential in (None, "an-unknown-token"):
            assert refusal(mine.search, wanted, process=process, credential=credential).status == 401
        for statement in (f"CREATE INDEX ON {mine} USING vamana (embedding)", f"DROP INDEX ON {mine}"):
            assert refusal(process.sql, statement, credential=key).status == 403


def test_a_token_cannot_search_cached_rows_if_the_origin_refuses_its_credentials(query, origin):
    table = VectorTable(query, rows_of(random_vectors(20, 4)))
    loaded, sessions = table.load(), {"auth.session_secret": "a-session-secret-of-over-32-characters"}
    with TableCatalog(origin) as catalog, query.start(MANUAL, catalogs=[catalog.item()], node_keys=sessions) as process:
        catalog.put_table(*table.name.split("."), loaded.metadata_location, json.loads(loaded.metadata.model_dump_json()))
        config = {"s3.access-key-id": origin.access_key, "s3.secret-access-key": origin.secret_key}
        catalog.lend = lambda *_: [{"prefix": loaded.location(), "config": config}]
        assert len(table.search([1, 0, 0, 0], process=process, credential="alice")) == 10
        config["s3.secret-access-key"] = "a-wrong-secret"
        for token in ("bob", "alice"):
            assert refusal(table.search, [1, 0, 0, 0], process=process, credential=token).status == 403


@pytest.mark.long
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("cache_mib", [1, 96])
def test_tables_of_four_times_the_cache_are_searched_within_its_size(query, cache_mib):
    """Eight tables of half the cache each, and one that is streamed, are searched at the same time."""
    counts = [*8 * [cache_mib * 512], cache_mib * 1024]
    all_vectors = [random_vectors(count, 256, seed) for seed, count in enumerate(counts)]
    parts = ([rows[at : at + 4096] for at in range(0, len(rows), 4096)] for rows in map(rows_of, all_vectors))
    tables, wanted = [VectorTable(query, *each) for each in parts], random_vectors(1, 256, seed=9)[0]
    truths = [distances(vectors, wanted) for vectors in all_vectors]
    small = VectorTable(query, rows_of(random_vectors(10, 256)))
    with query.start({"search.cache_bytes": f"{cache_mib}MiB", "query.timeout": "1h"}) as process:
        small.search(wanted, process=process)
        before = memory_bytes(process.pid, "VmHWM")

        def search(number):
            found = tables[number].search(wanted, process=process)
            assert recall(found, numpy.arange(counts[number]), truths[number]) == 1
            assert process.metrics()[CACHE_BYTES] <= cache_mib << 20

        with concurrent.futures.ThreadPoolExecutor(8) as pool:
            list(pool.map(search, 2 * list(range(9))))
        metrics, growth = process.metrics(), memory_bytes(process.pid, "VmHWM") - before
    assert metrics['nilas_query_cache_evictions_total{cache="search"}'] > 0
    assert [metrics[f'nilas_search_queries_total{{method="{name}"}}'] for name in ("exact", "streaming")] == [17, 2]
    # The cache, as much again for loads, and the batches in transit.
    assert growth <= (2 * cache_mib + 128) << 20


@pytest.mark.long
def test_the_semantic_search_example_finds_what_numpy_finds(process, monkeypatch, capsys, tmp_path):
    [example] = re.findall(r"(?s)```python\n(.*?)```", page.read("docs/SEARCH.md"))
    # This installs WordNet and the model, and turns telemetry off before the libraries are imported.
    wordnet.embed(wordnet.synsets()["definition"][:1].to_pylist())
    import huggingface_hub

    download = functools.partial(huggingface_hub.hf_hub_download, cache_dir=wordnet.CACHE / "model")
    monkeypatch.setattr(huggingface_hub, "hf_hub_download", download)
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", process.access_key)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", process.secret_key)
    example = example.replace(":9003", f":{process.port}").replace("lexicon", f"{process.namespace()}_lexicon")
    (script := tmp_path / "example.py").write_text(example)
    names = runpy.run_path(script)
    rows = [row for row in names["nouns"] if row["topic"] in (5, 20)]
    truth = distances(numpy.array([row["embedding"] for row in rows]), names["wanted"])
    printed = capsys.readouterr().out
    assert [line.split(": ")[0] for line in printed.splitlines()] == [rows[at]["word"] for at in truth.argsort()[:3]]
    assert f"```text\n{printed}```" in page.read("docs/SEARCH.md"), printed
