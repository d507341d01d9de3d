"""The runner for SQLite's sqllogictest reads, samples and compares as its files expect."""

import collections
import hashlib
import random

from lakehouse.sqllogictest.records import Record, parse, sample


def test_written_records_are_read_back_and_reject_other_rows():
    chance = random.Random(1)
    for _ in range(100):
        rows = [[chance.randrange(20)] for _ in range(chance.randrange(4))]
        values = "".join(sorted(f"{value}\n" for [value] in rows))
        result = chance.choice([values, f"{len(rows)} values hashing to {hashlib.md5(values.encode()).hexdigest()}\n"])
        prefix = chance.choice(["", "# note\n", "skipif mysql\n", "onlyif mysql\nhalt\n\n", "statement error\nX\n\n\n"])
        [record] = parse(f"{prefix}query I rowsort label-1\nSELECT a\nFROM t\n----\n{result}\nhalt\n\nstatement ok\nY\n")
        assert record.text == "SELECT a\nFROM t" and record.accepts(rows) and not record.accepts([*rows, [None]])


def test_values_are_shown_by_the_declared_types():
    assert Record(1, "", "IRTI").values([[-1.9, 2, "", None]]) == ["-1", "2.000", "(empty)", "NULL"]


def test_larger_suites_make_up_for_a_small_one(tmp_path):
    for name, count in {"few": 2, "some": 50, "many": 500}.items():
        (tmp_path / f"{name}.test").write_text("query I\nSELECT 1\n----\n1\n\n" * count)
    suites = collections.Counter(suite for suite, _, records in sample(tmp_path, 30) for _ in records)
    assert suites == {"few": 2, "some": 14, "many": 14}
