"""Deletion vectors, row lineage, deletes of whole files, `INSERT OVERWRITE` and `TRUNCATE`, as all readers see them."""

import datetime
import secrets
import zlib

import pytest
from pyiceberg.table.puffin import PuffinFile
from pyiceberg.table.update import UpgradeFormatVersionUpdate
from pyiceberg.transforms import DayTransform, IdentityTransform

from lakehouse import raw_commits
from lakehouse.query import QueryFailed
from lakehouse.query_changes import check_delta, check_manifests, live_files, read_by_all
from lakehouse.query_files import EXPIRE_AT_ONCE, WrittenTable
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.vectors import VectorIndex, vectors_client

SIX_ROWS = "INSERT INTO {} VALUES (1, 'a'), (2, 'a'), (3, 'a'), (4, 'b'), (5, 'b'), (6, NULL)"


@pytest.fixture(scope="module")
def duckdb(query):
    return query.duckdb()


class Changed(WrittenTable):
    """A table of `id` and `part`, unless `columns` are given."""

    def __init__(self, query, duckdb, version, partitioning="part", columns="id INT, part VARCHAR"):
        layout = f"PARTITIONED BY ({partitioning})" if partitioning else ""
        super().__init__(query, f"({columns}) {layout} WITH ('format-version' = {version}, {EXPIRE_AT_ONCE})")
        self.duckdb = duckdb

    def run(self, *statements, **options):
        """Runs statements in which `{}` is the table, and returns the row count of the last."""
        return [self.query.sql(text.replace("{}", self.name), **options) for text in statements][-1][0][0]

    def rows(self):
        return read_by_all(self.query, self.duckdb, self.name)

    def agreed_ids(self):
        return [row[0] for row in self.rows()]

    def deletes(self):
        return [file for file in live_files(self.load()) if file["content"]]

    def summary(self, *keys):
        summary = self.load().current_snapshot().summary
        return [summary.operation.value, *(summary[key] for key in keys)]

    def lineage(self):
        """Each `id` with its row ID and the sequence number of its last update, read by DuckDB."""
        rows = self.duckdb.sql(f"SELECT id, _row_id, _last_updated_sequence_number FROM lake.{self}").fetchall()
        assert len({row[1] for row in rows} - {None}) == len(rows)
        assert max(row[1] for row in rows) < self.load().metadata.next_row_id
        return {key: (row_id, sequence) for key, row_id, sequence in rows}

    def upgrade(self):
        table = self.load()
        table.catalog.commit_table(table, (), (UpgradeFormatVersionUpdate(format_version=3),))


@pytest.fixture
def create(query, duckdb):
    return lambda *arguments, **options: Changed(query, duckdb, *arguments, **options)


def test_a_data_file_has_one_deletion_vector_which_includes_the_earlier_ones(create):
    table = create(3)
    table.run(SIX_ROWS, "INSERT INTO {} VALUES (7, 'c'), (8, 'c')", "DELETE FROM {} WHERE id IN (1, 4)")
    assert table.summary("added-dvs", "added-position-deletes", "added-position-delete-files") == ["delete", "2", "2", None]
    loaded, vectors = table.load(), table.deletes()
    [shared] = {vector["file_path"] for vector in vectors}
    content = loaded.io.new_input(shared).open().read()
    for vector, blob in zip(vectors, PuffinFile(content).footer.blobs, strict=True):
        place = vector["content_offset"], vector["content_size_in_bytes"], vector["file_size_in_bytes"]
        assert place == (blob.offset, blob.length, len(content))
        assert (blob.type, blob.snapshot_id, blob.sequence_number) == ("deletion-vector-v1", -1, -1)
        assert blob.properties == {"referenced-data-file": vector["referenced_data_file"], "cardinality": "1"}
        framed = content[blob.offset : blob.offset + blob.length]
        assert (int.from_bytes(framed[:4]), int.from_bytes(framed[-4:])) == (blob.length - 8, zlib.crc32(framed[4:-4]))

    table.run("DELETE FROM {} WHERE id = 2")
    assert table.summary("added-dvs", "removed-dvs", "total-position-deletes") == ["delete", "1", "1", "3"]
    table.run("VACUUM {}")
    assert table.agreed_ids() == [3, 5, 6, 7, 8]
    assert loaded.io.new_input(shared).exists()
    table.run("DELETE FROM {} WHERE id = 5", "VACUUM {}")
    assert table.agreed_ids() == [3, 6, 7, 8]
    assert not loaded.io.new_input(shared).exists()


def test_deletion_vectors_outside_the_location_of_the_table_have_their_extension(create):
    table = create(3)
    table.load().transaction().set_properties({"write.data.path": f"s3://{OBJECT_BUCKET}/{table}"}).commit_transaction()
    table.run(SIX_ROWS, "DELETE FROM {} WHERE id = 1")
    assert [file["file_path"].endswith("-deletes.puffin") for file in table.deletes()] == [True]
    assert table.agreed_ids() == [2, 3, 4, 5, 6]


def test_rows_keep_their_ids_through_updates_merges_and_compaction(create):
    table = create(3)
    table.run(SIX_ROWS)
    expected = table.lineage()
    table.run("UPDATE {} SET part = 'b' WHERE id IN (2, 6)")
    expected |= {key: (expected[key][0], 2) for key in (2, 6)}
    assert table.lineage() == expected
    table.run(
        "MERGE INTO {} t USING (VALUES (2), (4), (7)) s (id) ON t.id = s.id WHEN MATCHED AND s.id = 4 THEN DELETE "
        "WHEN MATCHED THEN UPDATE SET part = 'a' WHEN NOT MATCHED THEN INSERT VALUES (s.id, 'a')"
    )
    del expected[4]
    expected |= {2: (expected[2][0], 3), 7: (table.lineage()[7][0], 3)}
    assert table.lineage() == expected and expected[7][0] >= 6
    for _ in range(2):
        assert table.run("OPTIMIZE TABLE {}") > 0
        assert table.lineage() == expected and not table.deletes()
        table.run("DELETE FROM {} WHERE id = (SELECT min(id) FROM {})")
        del expected[min(expected)]
    assert table.agreed_ids() == [3, 5, 6, 7]
    check_delta(table.query, table.name)


def test_after_an_upgrade_vectors_replace_position_delete_files(create):
    table = create(2, "")
    table.run("INSERT INTO {} (id) VALUES (1), (2), (3), (4)")
    [first] = [file.file_path for file in table.files()]
    table.run("INSERT INTO {} (id) VALUES (5), (6), (7)")
    [second] = {file.file_path for file in table.files()} - {first}
    loaded = table.load()
    raw_commits.commit(loaded, raw_commits.position_deletes(loaded, {first: [0], second: [0]}))
    table.run("DELETE FROM {} WHERE id = 2")
    table.upgrade()
    table.run("UPDATE {} SET id = 30 WHERE id = 3")
    # The second data file still needs the shared delete file.
    assert sorted((file["file_format"].upper(), file["record_count"]) for file in table.deletes()) == [
        ("PARQUET", 2),
        ("PUFFIN", 3),
    ]
    assert table.agreed_ids() == [4, 6, 7, 30]
    lineage = table.lineage()
    table.run("DELETE FROM {} WHERE id = 6")
    assert {file["file_format"].upper() for file in table.deletes()} == {"PUFFIN"}
    table.run("OPTIMIZE TABLE {}")
    assert table.lineage() == {key: lineage[key] for key in table.agreed_ids()}
    check_delta(table.query, table.name)


@pytest.mark.parametrize("version", [2, 3])
def test_a_file_that_loses_its_last_row_leaves_with_its_deletes(create, version):
    table = create(version)
    assert table.run(SIX_ROWS, "DELETE FROM {} WHERE part = 'b'") == 2
    assert table.summary("deleted-data-files", "added-delete-files") == ["delete", "1", None]
    assert table.run("DELETE FROM {} WHERE id = 1", "DELETE FROM {} WHERE part = 'a'") == 2
    assert table.summary("deleted-data-files", "removed-delete-files", "added-delete-files") == ["delete", "1", "1", None]
    table.run("UPDATE {} SET id = 7")
    assert (table.rows(), table.deletes()) == ([(7, None)], [])
    check_delta(table.query, table.name)


def test_an_equality_delete_file_leaves_with_the_last_file_that_it_applies_to(create):
    table = create(2, "")
    table.run("INSERT INTO {} (id) VALUES (1), (2)", "INSERT INTO {} (id) VALUES (1), (3)")
    loaded = table.load()
    raw_commits.commit(loaded, raw_commits.equality_deletes(loaded, ["id"], [{"id": 1}]))
    table.run("INSERT INTO {} (id) VALUES (1)", "DELETE FROM {} WHERE id = 2")
    assert [file["content"] for file in table.deletes()] == [2]
    assert table.query.sql(f"SELECT id FROM {table} ORDER BY id") == [[1], [3]]
    table.run("DELETE FROM {} WHERE id = 3")
    assert (table.agreed_ids(), table.deletes()) == ([1], [])


@pytest.mark.sample("1")
@pytest.mark.parametrize("version", [1, 2, 3])
def test_an_overwrite_replaces_the_table_or_the_partitions_that_it_names(create, version):
    table = create(version)
    table.run(SIX_ROWS)
    for statement, count, expected in [
        ("INSERT OVERWRITE {} PARTITION (part = 'a') VALUES (10), (11)", 2, [4, 5, 6, 10, 11]),
        ("INSERT OVERWRITE TABLE {} PARTITION (part) VALUES (12, NULL), (13, 'c')", 2, [4, 5, 10, 11, 12, 13]),
        ("INSERT OVERWRITE {} PARTITION (part) SELECT * FROM {} WHERE false", 0, [4, 5, 10, 11, 12, 13]),
        ("INSERT OVERWRITE {} (id) PARTITION (PART = NULL) SELECT 1 WHERE false", 0, [4, 5, 10, 11, 13]),
        ("INSERT OVERWRITE {} SELECT id + 10, part FROM {} WHERE part = 'b'", 2, [14, 15]),
        ("TRUNCATE TABLE {}", 2, []),
    ]:
        assert (table.run(statement), table.agreed_ids()) == (count, expected), statement
    assert table.query.sql(f"TRUNCATE {table}") == [[0, None]]
    check_delta(table.query, table.name)
    table.run("VACUUM {}")
    assert table.stored() == table.used()


@pytest.mark.parametrize("version", [2, 3])
def test_an_overwrite_finds_its_rows_in_files_of_earlier_partition_specs(create, version):
    table = create(version, "month(at)", "id INT, part VARCHAR, at TIMESTAMP")
    table.run(
        "INSERT INTO {} VALUES (1, 'a', '2024-02-28 23:59:59.999999'), (2, 'a', '2024-02-29'), (3, 'b', '2024-02-29 23:59:59'), "
        "(4, 'a', '2024-02-29 12:00:00'), (5, 'b', '2024-03-01'), (6, 'b', '2024-02-01')",
        "DELETE FROM {} WHERE id = 6",
    )
    with table.load().update_spec() as update:
        update.remove_field("at_month").add_field("at", DayTransform(), "at_day").add_field("part", IdentityTransform(), "part")
    table.run("INSERT OVERWRITE {} PARTITION (part = $1, at) VALUES (7, $2)", params=["a", "2024-02-29 06:00:00"])
    assert table.agreed_ids() == [1, 3, 5, 7]
    table.run("INSERT OVERWRITE {} PARTITION (part = 'b') VALUES (8, '1969-12-31')")
    assert table.rows()[1:] == [(7, "a", datetime.datetime(2024, 2, 29, 6)), (8, "b", datetime.datetime(1969, 12, 31))]
    assert table.agreed_ids() == [1, 7, 8]
    check_delta(table.query, table.name)


def test_a_repeated_overwrite_or_truncate_spares_later_rows(create):
    table = create(3)
    table.run(SIX_ROWS, "DELETE FROM {} WHERE id = 1")
    for _ in range(2):
        assert table.run("TRUNCATE {}", headers={"Idempotency-Key": "empty"}) == 5
        assert table.run("INSERT OVERWRITE {} VALUES (1, 'a')", headers={"Idempotency-Key": "fill"}) == 1
        table.run("INSERT INTO {} VALUES (2, 'a')")
    assert table.agreed_ids() == [1, 2, 2]


def test_an_overwrite_that_is_unclear_or_fails_changes_nothing(create):
    table = create(2, "part, bucket(2, id)", "id INT, part INT, other INT")
    table.run("INSERT INTO {} VALUES (1, 1, 1)")
    for statement, message in [
        ("INSERT OVERWRITE {} PARTITION (other = 1) VALUES (2, 2)", "not partitioned by other"),
        ("INSERT OVERWRITE {} PARTITION (id = 1) VALUES (2, 2)", r"write PARTITION \(id\)"),
        ("INSERT OVERWRITE {} PARTITION (part > 1) VALUES (2, 2)", "column = constant"),
        ("INSERT OVERWRITE {} PARTITION (part = other) VALUES (2, 2)", "column = constant"),
        ("INSERT OVERWRITE {} PARTITION (part = 1, part = 2) VALUES (2, 2)", "twice"),
        ("INSERT OVERWRITE {} PARTITION (part = 1.5) VALUES (2, 2)", "1.5"),
        ("INSERT OVERWRITE {} (id, part) PARTITION (part = 1) VALUES (2, 2)", "leave it out"),
        ("INSERT OVERWRITE {} PARTITION (part = 1) VALUES (2, 2, 2)", "3 values for 2 columns"),
        ("INSERT OVERWRITE {} SELECT id, part, 1 / (other - 1) FROM {}", "zero"),
        ("INSERT INTO {} PARTITION (part = 1) VALUES (2, 2)", "give the values as columns"),
        ("TRUNCATE TABLE {} PARTITION (part = 2)", "end of the statement"),
        ("TRUNCATE {}, other", "end of the statement"),
    ]:
        with pytest.raises(QueryFailed, match=f"400.*{message}"):
            table.run(statement)
    assert table.rows() == [(1, 1, 1)]


@pytest.mark.long
def test_a_vector_table_of_version_3_is_written_and_compacted_with_deletion_vectors(query):
    # The process goes on maintaining the tables that it has written.
    with query.start() as process:
        index = VectorIndex.create(vectors_client(process), 1)
        query.catalog.commit_table(query.catalog.load_table(index.table), (), (UpgradeFormatVersionUpdate(format_version=3),))
        # This file is too large to be merged with the later ones, so the compaction must keep its deletes.
        model = {f"k{number}": ([number], {"text": secrets.token_hex(500)}) for number in range(300)}
        index.put(model)
        for number in range(34):
            index.put(changed := {f"k{number}": ([-number], {})})
            model |= changed
        assert index.all() == model
    table = query.catalog.load_table(index.table)
    assert any(it.summary.operation.value == "replace" and it.summary["added-dvs"] for it in table.snapshots())
    assert sorted(table.scan(selected_fields=("key",)).to_arrow()["key"].to_pylist()) == sorted(model)
    check_manifests(table)
