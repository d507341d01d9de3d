"""The cache of decoded columns: what it saves, what stays out of it, and that it never changes a result."""

import decimal
import random

import duckdb
import pyarrow
import pytest

from lakehouse import raw_commits as raw
from lakehouse.client import until
from lakehouse.query_tables import NO_CACHE
from test_query_deletes import create, numbers

ROWS = 20_000


@pytest.fixture(scope="module")
def process(query):
    with query.start() as process:
        yield process


def metric(process, name):
    return process.metrics()[f'nilas_query_cache_{name}{{cache="column"}}']


def bytes_read(process, text, times=1):
    return [process.result(text)["statistics"]["bytes_read"] for _ in range(times)]


def counting(process, **options):
    name, table = create(process, n=pyarrow.int64())
    raw.commit(table, raw.data(table, [{"n": n} for n in range(ROWS)], **options))
    return name


def contents(table, file):
    with table.io.new_input(file.file_path).open() as source:
        return source.read()


def put(process, file, body):
    bucket, key = file.file_path.removeprefix("s3://").split("/", 1)
    process.node.endpoint.boto3().put_object(Bucket=bucket, Key=key, Body=body)


def overwrite(process, table, old, new):
    put(process, old, contents(table, new))


def test_results_are_the_same_with_none_some_or_all_columns_cached(process):
    types = {"price": pyarrow.decimal128(12, 2), "kind": pyarrow.string(), "tags": pyarrow.list_(pyarrow.int32())}
    name, table = create(process, n=pyarrow.int64(), **types, padding=pyarrow.binary())
    chance, kinds = random.Random(0), [None, "", "a", "b", "longer than a string view"]
    rows = [
        {"n": n, "price": decimal.Decimal(n % 700 - 9) if n % 11 else None, "kind": chance.choice(kinds), "tags": [n] * (n % 3)}
        for n in range(ROWS)
    ]
    # The padding makes the file large enough to be divided among the cores.
    padded = [row | {"padding": chance.randbytes(600)} for row in rows]
    file = raw.data(table, padded, row_group_size=17_000, max_rows_per_page=1000, write_page_index=True)
    raw.commit(table, file)
    raw.commit(table, raw.position_deletes(table, {file.file_path: range(0, ROWS, 97)}))
    texts = [
        "SELECT count(*), sum(n) FROM {0}",
        "SELECT count(price), sum(price * n)::bigint FROM {0} WHERE n BETWEEN 7000 AND 15500 OR n = 19000",
        "SELECT sum(n), sum(tags[2]) FROM {0} WHERE kind = 'longer than a string view' AND price < 100",
        "SELECT kind, sum(n) FROM {0} WHERE kind IS NULL GROUP BY 1",
        "SELECT sum(a.n), count(a.kind) FROM {0} a JOIN {0} b ON a.n = b.n WHERE b.price = 5",
        "SELECT n, kind, tags FROM {0} ORDER BY price DESC NULLS LAST, n LIMIT 3",
    ]
    with duckdb.connect() as oracle:
        oracle.register("t", pyarrow.Table.from_pylist([row for row in rows if row["n"] % 97]))
        for text in texts:
            expected = [list(row) for row in oracle.execute(text.format("t")).fetchall()]
            assert [process.sql(text.format(name)) for _ in range(3)] == [expected] * 3, text
    misses = metric(process, "misses_total")
    process.sql(texts[2].format(name))
    assert metric(process, "misses_total") == misses


def test_cached_columns_follow_deletes_and_schema_changes(process):
    name = f"{process.namespace()}.t"
    [[_, first]] = process.sql(f"CREATE TABLE {name} AS SELECT value::int AS n, value * 10 AS m FROM range(3)")
    assert [each > 0 for each in bytes_read(process, f"SELECT * FROM {name}", 3)] == [True, True, False]
    process.sql(f"DELETE FROM {name} WHERE n = 1")
    for change in ["ALTER COLUMN n TYPE BIGINT", "DROP COLUMN m", "RENAME COLUMN n TO m", "ADD COLUMN n INT"]:
        process.sql(f"ALTER TABLE {name} {change}")
    hits = metric(process, "hits_total")
    assert process.sql(f"SELECT m, n FROM {name} ORDER BY m") == [[0, None], [2, None]]
    assert process.sql(f"SELECT n, m FROM {name} VERSION AS OF {first} ORDER BY n") == [[0, 0], [1, 10], [2, 20]]
    assert metric(process, "hits_total") == hits + 3


def test_a_new_file_with_the_path_and_size_of_a_removed_one_has_its_own_rows(process):
    name, table = create(process, n=pyarrow.int64())
    old, new = (raw.data(table, [{"n": n} for n in (1, middle, 9)], compression="none") for middle in (4, 5))
    assert old.file_size_in_bytes == new.file_size_in_bytes
    raw.commit(table, old)
    assert [numbers(process, name) for _ in range(3)] == [[1, 4, 9]] * 3
    process.sql(f"DELETE FROM {name}", headers=NO_CACHE)
    overwrite(process, table, old, new)
    raw.commit(table.refresh(), old)
    assert numbers(process, name) == [1, 5, 9]


@pytest.mark.parametrize("is_recreated", [False, True])
def test_files_that_are_imported_again_have_their_own_bounds_and_deletes(process, is_recreated):
    name, table = create(process, n=pyarrow.int64())
    old, new = (raw.data(table, [{"n": n} for n in (1, middle, 9)], compression="none", row_group_size=1) for middle in (4, 5))
    first, last = (raw.position_deletes(table, {old.file_path: [position]}) for position in (0, 2))
    assert old.file_size_in_bytes == new.file_size_in_bytes
    raw.commit(table, old, first)
    assert [numbers(process, name) for _ in range(3)] == [[4, 9]] * 3
    rows, deletes = contents(table, new), contents(table, last)
    for text in [f"DROP TABLE {name}", f"CREATE TABLE {name} (n BIGINT)"] if is_recreated else [f"TRUNCATE {name}"]:
        process.sql(text, headers=NO_CACHE)
    put(process, old, rows)
    put(process, first, deletes)
    raw.commit(process.catalog.load_table(name), old, first)
    assert process.sql(f"SELECT n FROM {name} WHERE n = 5", headers=NO_CACHE) == [[5]]
    assert numbers(process, name) == [1, 5]


def test_cached_columns_are_not_mixed_with_those_of_an_overwritten_file(process):
    name, table = create(process, n=pyarrow.int64(), m=pyarrow.int64())
    old, new = (raw.data(table, [{"n": n, "m": n} for n in (1, middle, 9)], compression="none") for middle in (4, 5))
    raw.commit(table, old)
    assert bytes_read(process, f"SELECT sum(n) FROM {name}", 3)[-1] == 0
    overwrite(process, table, old, new)
    assert [process.sql(f"SELECT sum(n), sum(m) FROM {name}") for _ in range(3)] == [[[15, 15]]] * 3


def test_single_scans_lookups_and_compaction_cache_nothing(process):
    name = counting(process, max_rows_per_page=500, write_page_index=True, use_dictionary=False)
    size = metric(process, "size_bytes")
    [whole] = bytes_read(process, f"SELECT sum(n) FROM {name}")
    assert all(0 < each < whole / 20 for each in bytes_read(process, f"SELECT n FROM {name} WHERE n = 777", 3))
    process.sql(f"INSERT INTO {name} VALUES (0)")
    assert process.sql(f"OPTIMIZE TABLE {name}")[0][1] is not None
    assert metric(process, "size_bytes") == size


def test_a_table_that_does_not_fit_is_cached_in_part(query):
    text = f"SELECT sum(n) FROM {counting(query, row_group_size=2000)}"
    with query.start({"query.column_cache_bytes": 25_000}) as small:
        first, _, third, fourth = bytes_read(small, text, 4)
        assert 0 < fourth == third < first * 0.7
        assert small.sql(text) == [[sum(range(ROWS))]] and 0 < metric(small, "size_bytes") <= 25_000


def test_columns_expire_with_the_nodes_heat(query):
    text = f"SELECT sum(n) FROM {counting(query)}"
    with query.start({"heat.half_life": "1s"}) as brief:
        bytes_read(brief, text, 2)
        until("the column has expired", lambda: metric(brief, "evictions_total") > 0, 60)
        assert bytes_read(brief, text)[0] > 0
