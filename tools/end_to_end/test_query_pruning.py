"""Scans skip manifests, files, row groups and pages that cannot match, and never a row that does."""

import datetime
import random
import struct

import duckdb
import pyarrow
import pytest
from pyiceberg.transforms import BucketTransform, DayTransform, IdentityTransform, MonthTransform, TruncateTransform

from lakehouse import raw_commits as raw
from test_query_deletes import create, numbers
from test_query_evolution import append

NAN = float("nan")
[NEGATIVE_NAN] = struct.unpack(">d", bytes.fromhex("fff8000000000000"))


def check(query, name, rows, conditions):
    """Compares each condition with DuckDB on `rows`, which has no statistics. A number is the most files to read."""
    with duckdb.connect() as oracle:
        oracle.register("source", rows)
        oracle.execute("CREATE TABLE t AS FROM source")
        for condition, files_max in conditions.items():
            result = query.result(f"SELECT n FROM {name} WHERE {condition} ORDER BY n")
            expected = oracle.execute(f"SELECT n FROM t WHERE {condition} ORDER BY n").fetchall()
            assert result["rows"] == [list(row) for row in expected], condition
            assert files_max is None or result["statistics"]["files_read"] <= files_max, condition


def test_nan_zeros_nulls_and_truncated_bounds_hide_no_row(query):
    name, table = create(query, n=pyarrow.int64(), x=pyarrow.float64(), text=pyarrow.string())
    long, highest = "p" * 16, "\U0010ffff" * 17
    files = [
        [(1.0, long + "a"), (NAN, long + "z")],
        [(-0.0, "é" * 20), (NEGATIVE_NAN, highest)],
        [(None, None), (None, None)],
        [(7.0, ""), (9.0, "b%")],
    ]
    rows = [{"n": at, "x": x, "text": text} for at, (x, text) in enumerate(pair for file in files for pair in file)]
    for start in range(0, len(rows), 2):
        append(table, *rows[start : start + 2])
    conditions = {
        "x > 100": 3,
        "x <> 1": 3,
        "x = 'NaN'::double": None,
        "NOT (x <= 9)": 3,
        "x = 0": 1,
        "x >= 0 AND x <= 0": 1,
        "x < -1": 0,
        "x IS NULL": 1,
        "x IS DISTINCT FROM 1": None,
        f"text = '{long}z'": 2,
        f"text > '{long}y'": 2,
        f"text >= '{highest}'": 1,
        f"text LIKE '{long}z%'": 2,
        f"text LIKE '{'é' * 18}%'": 1,
        "text LIKE '_\\%' ESCAPE '\\'": None,
        "text NOT LIKE 'p%'": None,
        "text < 'a' OR n = 5": 2,
        "n NOT IN (0, 1, 2, 7)": None,
    }
    check(query, name, pyarrow.Table.from_pylist(rows), conditions)
    # These push a dynamic filter into the scan.
    assert query.sql(f"SELECT n FROM {name} WHERE x IS NOT NULL ORDER BY x DESC, n LIMIT 2") == [[1], [3]]
    assert query.sql(f"SELECT max(text), min(text), min(x) = 0 FROM {name}") == [[highest, "", True]]


def test_files_of_every_partition_spec_are_pruned_by_their_own_transforms(query):
    name, table = create(query, n=pyarrow.int64(), key=pyarrow.int32(), text=pyarrow.string(), ts=pyarrow.timestamp("us"))
    epoch, tick = datetime.datetime(1970, 1, 1), datetime.timedelta(microseconds=1)
    values = [(-11, "éa", epoch - tick), (0, "éb", epoch), (10, "z", epoch + datetime.timedelta(days=40)), (None, None, None)]
    specs = [
        ("key", BucketTransform(16)),
        ("key", TruncateTransform(10)),
        ("text", TruncateTransform(1)),
        ("text", IdentityTransform()),
        ("ts", DayTransform()),
        ("ts", MonthTransform()),
    ]
    rows = []
    for number, (column, transform) in enumerate(specs):
        with table.update_spec() as update:
            if number:
                update.remove_field(f"p{number - 1}")
            update.add_field(column, transform, f"p{number}")
        files = []
        for key, text, moment in values:
            rows.append({"n": len(rows), "key": key, "text": text, "ts": moment})
            partition = transform.transform(table.schema().find_type(column))(rows[-1][column])
            # Without bounds, so that only the partition can rule a file out.
            files.append(raw.data(table, rows[-1:], [partition]))
        raw.commit(table, *files)
    # Each column is the source of two specs, so 16 files are always read.
    conditions = {
        "key = -11": 18,
        "key IN (0, 10)": 20,
        "key < -10": 20,
        "key IS NULL": 18,
        "text = 'éb'": 19,
        "text LIKE 'é%'": 20,
        "text <> 'z'": None,
        "ts < TIMESTAMP '1970-01-01'": 20,
        "ts >= TIMESTAMP '1970-02-01'": 18,
        "ts::date = DATE '1969-12-31'": None,
    }
    check(query, name, pyarrow.Table.from_pylist(rows), conditions)


def test_filters_on_a_rounded_or_shifted_time_skip_the_other_days(query):
    name = f"{query.namespace()}.t"
    times = "SELECT n, TIMESTAMP '1969-12-29' + INTERVAL (n // 2 * 12) HOUR - INTERVAL (n % 2) MICROSECOND AS seen FROM range(2, 36) r(n)"
    with duckdb.connect() as oracle:
        rows = oracle.execute(f"SELECT *, seen::date AS d FROM ({times})").to_arrow_table()
    listed = ", ".join("({n}, TIMESTAMP '{seen}', DATE '{d}')".format(**row) for row in rows.to_pylist())
    query.sql(f"CREATE TABLE {name} PARTITIONED BY (day(seen)) AS SELECT * FROM (VALUES {listed}) v(n, seen, d)")
    conditions = {
        "CAST(seen AS DATE) = DATE '1970-01-03'": 1,
        "date(seen) BETWEEN '1970-01-03' AND '1970-01-04'": 2,
        "seen::date IN ('1969-12-31', '1970-01-05')": 3,
        "DATE '1969-12-31' > seen::date": 2,
        "seen::date <> '1970-01-03'": 8,
        "seen > now() - INTERVAL '1 day'": 0,
        "seen + INTERVAL '36 hours' >= TIMESTAMP '1970-01-07'": 2,
        "seen - INTERVAL '1 month' <= TIMESTAMP '1969-11-30'": 3,
        "date_trunc('week', seen)::date = '1969-12-29'": 8,
        "((seen AT TIME ZONE 'UTC') AT TIME ZONE 'Asia/Tokyo')::date = '1970-01-03'": 5,
        "d > TIMESTAMP '1970-01-04 10:00:00'": 2,
        "date_trunc('month', d) = '1969-12-01'": 3,
    }
    check(query, name, rows, conditions)


def test_a_bloom_filter_skips_a_row_group_whose_bounds_match(query, tmp_path):
    name, table = create(query, n=pyarrow.int64(), padding=pyarrow.string())
    path, location = tmp_path / "rows.parquet", f"{table.location()}/data/bloom.parquet"
    with duckdb.connect() as writer:
        writer.execute(f"COPY (SELECT i % 2 * 10 AS n, md5(i::text) AS padding FROM range(2000) r(i)) TO '{path}'")
    with table.io.new_output(location).create() as output:
        output.write(path.read_bytes())
    table.add_files([location])
    absent, present = (query.result(f"SELECT padding FROM {name} WHERE n = {n}") for n in (5, 10))
    assert (len(absent["rows"]), len(present["rows"])) == (0, 1000)
    assert 0 < absent["statistics"]["bytes_read"] < 1000


def test_a_point_query_loads_only_the_manifests_of_its_partition(query):
    name, table = create(query, n=pyarrow.int64())
    table.update_spec().add_identity("n").commit()
    for n in range(5):
        raw.commit(table, raw.data(table, [{"n": n}], [n]))
    misses = 'nilas_query_cache_misses_total{cache="manifest"}'
    assert numbers(query, name, "WHERE n = 9") == []
    before = query.metrics()[misses]
    assert numbers(query, name, "WHERE n = 3") == [3]
    assert query.metrics()[misses] == before + 1


@pytest.fixture(scope="module")
def large(query):
    """A table whose column `n` was written under another name, with 4 row groups of 10 pages."""
    name, table = create(query, old=pyarrow.int64(), padding=pyarrow.binary())
    chance = random.Random(0)
    rows = [{"old": n, "padding": chance.randbytes(100)} for n in range(4000)]
    options = {"row_group_size": 1000, "max_rows_per_page": 100, "write_page_index": True, "use_dictionary": False}
    file = raw.data(table, rows, **options)
    raw.commit(table, file)
    table.update_schema().rename_column("old", "n").commit()
    return name, file.file_size_in_bytes


def test_row_groups_and_pages_are_skipped_by_filters_and_by_the_other_side_of_a_join(query, large):
    name, size = large
    small, table = create(query, n=pyarrow.int64())
    append(table, {"n": 2345})
    for source in [f"{name} t WHERE n = 2345", f"{name} t JOIN {small} s ON t.n = s.n"]:
        result = query.result(f"SELECT t.n, t.padding FROM {source}")
        assert [row[0] for row in result["rows"]] == [2345]
        assert result["statistics"]["bytes_read"] < size / 20, source


def test_a_join_reads_only_the_files_that_its_small_side_can_match(query):
    name, table = create(query, n=pyarrow.int64())
    for start in (0, 100, 200):
        append(table, *({"n": n} for n in range(start, start + 100)))
    small, table = create(query, n=pyarrow.int64())
    append(table, {"n": 150})
    result = query.result(f"SELECT t.n FROM {name} t JOIN {small} s ON t.n = s.n")
    assert (result["rows"], result["statistics"]["files_read"]) == ([[150]], 2)


def test_a_sort_or_join_key_that_contains_another_key_hides_no_row(query):
    name, table = create(query, unread=pyarrow.int64(), b=pyarrow.int64(), c=pyarrow.int64())
    for start in range(0, 800, 100):
        append(table, *({"unread": -1, "b": n % 3, "c": n} for n in range(start, start + 100)))
    small, table = create(query, k=pyarrow.int64(), j=pyarrow.int64())
    append(table, {"k": 700 + 1, "j": 1})
    assert query.sql(f"SELECT c FROM {name} JOIN {small} ON c + b = k AND b = j") == [[700]]
    assert query.sql(f"SELECT c FROM {name} ORDER BY c + b DESC, b LIMIT 1") == [[799]]


def test_the_bounds_of_some_files_say_nothing_about_a_file_without_bounds(query):
    name, table = create(query, n=pyarrow.int64(), m=pyarrow.int64())
    append(table, {"n": 1, "m": 7}, {"n": 2, "m": 8})
    raw.commit(table, raw.data(table, [{"n": 100, "m": 7}, {"n": 102, "m": 8}, {"n": 101, "m": 8}]))
    assert numbers(query, name, "WHERE n >= 2") == [2, 100, 101, 102]
    assert query.sql(f"SELECT count(DISTINCT n), count(DISTINCT m) FROM {name} WHERE n > m") == [[3, 2]]


def test_rows_are_counted_from_manifests(query, large):
    result = query.result(f"SELECT count(*) FROM {large[0]}")
    assert (result["rows"], result["statistics"]["files_read"]) == ([[4000]], 0)
