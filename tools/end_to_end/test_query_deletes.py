"""SQL reads of tables with position deletes, deletion vectors and equality deletes, now and at earlier snapshots."""

import dataclasses
import io
import random
import secrets

import pyarrow
import pyarrow.parquet
import pytest
from pyiceberg.manifest import DataFileContent
from pyiceberg.types import LongType

from lakehouse import handmade
from lakehouse import raw_commits as raw
from lakehouse.query import QueryFailed
from lakehouse.query_tables import NO_CACHE, TableCatalog
from lakehouse.seaweed import OBJECT_BUCKET


def create(query, **columns):
    name = f"{query.namespace()}.t"
    return name, query.catalog.create_table(name, pyarrow.schema(columns))


def numbers(query, name, rest=""):
    return [n for [n] in query.sql(f"SELECT n FROM {name} {rest} ORDER BY n", headers=NO_CACHE)]


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 30))])
def test_random_deletes_match_a_model_at_every_snapshot(query, seed):
    """Commits mix data and deletes, keys have nulls, and the table becomes partitioned midway."""
    chance = random.Random(seed)
    name, table = create(query, n=pyarrow.int64(), key=pyarrow.int32(), text=pyarrow.string(), part=pyarrow.string())
    # Each live row with its sequence number, partition, file and position.
    live, expected = [], {}

    def values(part):
        return {"key": chance.choice([None, *range(7)]), "text": chance.choice([None, "", "a", "b" * 20]), "part": part}

    for sequence in range(8):
        if sequence == 3:
            table.update_spec().add_identity("part").commit()
        part = chance.choice(["x", None])
        partition = (part,) if sequence >= 3 else ()
        rows = [{"n": sequence * 100 + at, **values(part)} for at in range(30)]
        files = [raw.data(table, rows, partition, row_group_size=8)]
        live += [(row, sequence, partition, files[0].file_path, at) for at, row in enumerate(rows)]

        gone = chance.sample([each for each in live if each[2] == partition], 5)
        positions = {each[3]: [other[4] for other in gone if other[3] == each[3]] for each in gone}
        files.append(raw.position_deletes(table, positions, partition))
        live = [each for each in live if each not in gone]

        for keys in (["key"], ["text", "key"]):
            deleted = [{key: value[key] for key in keys} for value in (values(part) for _ in keys)]
            files.append(raw.equality_deletes(table, keys, deleted, partition))
            live = [
                (row, written, own, *rest)
                for row, written, own, *rest in live
                if not (written < sequence and partition in ((), own) and {key: row[key] for key in keys} in deleted)
            ]
        expected[raw.commit(table, *files)] = sorted(row["n"] for row, *_ in live)
        if sequence == 6:
            # Deletes of the unpartitioned spec reach into every partition.
            everywhere = raw.equality_deletes(table, ["key"], [{"key": None}])
            live = [each for each in live if each[0]["key"] is not None]
            expected[raw.commit(table, everywhere, spec_id=0)] = sorted(row["n"] for row, *_ in live)

    for snapshot, rows in expected.items():
        assert numbers(query, name, f"VERSION AS OF {snapshot}") == rows
    assert query.sql(f"SELECT count(*), min(n) FROM {name}") == [[len(live), min(row["n"] for row, *_ in live)]]
    assert len(query.sql(f"SELECT n FROM {name} LIMIT {len(live) - 1}")) == len(live) - 1
    wanted = sorted(row["n"] for row, *_ in live if row["part"] == "x" and row["n"] % 100 >= 17)
    ranges = " OR ".join(f"n BETWEEN {start + 17} AND {start + 99}" for start in range(0, 800, 100))
    assert numbers(query, name, f"WHERE part = 'x' AND ({ranges})") == wanted


def test_equality_deletes_follow_their_key_through_schema_changes(query):
    name, table = create(query, n=pyarrow.int64(), key=pyarrow.int32(), place=pyarrow.struct({"zip": pyarrow.string()}))
    places = [{"zip": "a"}, {"zip": "b"}, {"zip": None}, None, {"zip": "c"}, {"zip": "c"}]
    raw.commit(table, raw.data(table, [{"n": n, "key": n, "place": place} for n, place in enumerate(places)]))
    raw.commit(table, raw.equality_deletes(table, ["key"], [{"key": 0}]))
    table.update_schema().update_column("key", LongType()).commit()
    table.update_schema().rename_column("key", "renamed").commit()
    raw.commit(table, raw.equality_deletes(table, ["renamed"], [{"renamed": 4}, {"renamed": 1 << 40}]))
    assert numbers(query, name) == [1, 2, 3, 5]
    raw.commit(table, raw.equality_deletes(table, ["place.zip"], [{"place": {"zip": None}}]))
    assert numbers(query, name) == [1, 5]

    table.update_schema().delete_column("renamed").delete_column("place").commit()
    table.update_schema().add_column("key", LongType()).commit()
    raw.commit(table, raw.data(table, [{"n": 6, "key": 0}]))
    assert numbers(query, name) == [1, 5, 6]
    # Files from before the column was added have null in it.
    raw.commit(table, raw.equality_deletes(table, ["key"], [{"key": None}]))
    assert numbers(query, name) == [6]

    entry = {"content": DataFileContent.EQUALITY_DELETES, "equality_ids": [table.schema().find_field("key").field_id]}
    raw.commit(table, raw.parquet_file(table, raw.arrow(table.schema().select("n"), [{"n": 6}]), (), entry))
    with pytest.raises(QueryFailed, match='it lacks "key"'):
        numbers(query, name)


def test_a_file_that_is_split_among_partitions_loses_exactly_its_deleted_rows(query):
    name, table = create(query, n=pyarrow.int64(), padding=pyarrow.binary())
    chance = random.Random(0)
    rows = [{"n": n, "padding": chance.randbytes(100)} for n in range(20_000)]
    file = raw.data(table, rows, row_group_size=3000, max_rows_per_page=500, write_page_index=True)
    raw.commit(table, file, raw.position_deletes(table, {file.file_path: range(0, 20_000, 3)}))
    plan = str(query.sql(f"EXPLAIN SELECT sum(n) FROM {name}"))
    assert plan.count(file.file_path.rsplit("/", 1)[1]) > 1
    kept = [n for n in range(20_000) if n % 3]
    result = query.result(f"SELECT count(*), sum(n) FROM {name}")
    assert (result["rows"], result["statistics"]["files_read"]) == ([[len(kept), sum(kept)]], 2)
    assert numbers(query, name, "WHERE n IN (700, 702, 2900, 2901, 19999)") == [700, 2900, 19999]


def test_deletes_that_exceed_the_memory_of_a_query_name_the_setting(query):
    name, table = create(query, n=pyarrow.int64())
    raw.commit(table, raw.data(table, [{"n": 0}]))
    raw.commit(table, raw.equality_deletes(table, ["n"], [{"n": n * 1000} for n in range(120_000)]))
    with query.start({"query.query_memory_bytes": "4MiB"}) as small, pytest.raises(QueryFailed) as failure:
        small.sql(f"SELECT n FROM {name}")
    assert failure.value.kind == "limit_exceeded"
    assert "query.query_memory_bytes" in failure.value.message


def test_deletes_and_updates_by_duckdb_are_read(query):
    name, table = create(query, n=pyarrow.int64(), text=pyarrow.string())
    table.append(pyarrow.table({"n": range(10), "text": list("abcdefghij")}))
    with query.duckdb() as duckdb:
        duckdb.execute(f"DELETE FROM lake.{name} WHERE n % 3 = 0")
        duckdb.execute(f"UPDATE lake.{name} SET text = NULL WHERE n > 6")
    assert query.sql(f"SELECT * FROM {name} WHERE text IS NULL ORDER BY n") == [[7, None], [8, None]]
    assert numbers(query, name) == [1, 2, 4, 5, 7, 8]


@pytest.fixture(scope="module")
def scripted(query, seaweed):
    """A process on a scripted catalog, and a function that lists a handmade table there."""
    with TableCatalog(seaweed.endpoint) as catalog, query.start(catalogs=[catalog.item()]) as process:
        yield process, lambda name, table: catalog.put_table("db", name, table.metadata_location, table.metadata)


@pytest.fixture
def version_3(seaweed):
    return handmade.Table(seaweed.endpoint, f"s3://{OBJECT_BUCKET}/{secrets.token_hex(6)}", version=3)


def test_a_deletion_vector_replaces_position_deletes_and_a_damaged_one_is_refused(scripted, version_3):
    (process, publish), table = scripted, version_3
    first, second = (table.data(f"{at}.parquet", [(at + n, "k") for n in range(4)]) for at in (0, 10))
    table.commit([first, second])
    table.commit([table.position_deletes("old.parquet", [(first.path, 0), (second.path, 0)])])
    before = table.current
    vectors = table.deletion_vectors("vectors.puffin", {first.path: [1, 3], "s3://elsewhere/gone.parquet": [2]})
    table.commit(vectors, [table.equality_deletes("keys.parquet", [13])])
    publish("vectors", table)
    assert numbers(process, "db.vectors") == [0, 2, 11, 12]
    assert numbers(process, "db.vectors", f"VERSION AS OF {before}") == [1, 2, 3, 11, 12, 13]

    table.commit([dataclasses.replace(vectors[1], referenced=second.path, offset=vectors[1].offset - 1)])
    publish("vectors", table)
    with pytest.raises(QueryFailed, match="deletion vector at byte"):
        numbers(process, "db.vectors")


def test_old_files_have_the_initial_default_also_as_a_key_and_inside_structs(scripted, version_3):
    (process, publish), table = scripted, version_3
    table.commit([table.data("old.parquet", [(1, "k")])])

    def field(number, name, kind, default):
        return {"id": number, "name": name, "required": True, "type": kind, "initial-default": default}

    members = {"type": "struct", "fields": [field(7, "x", "int", 5)]}
    items = {"type": "list", "element-id": 9, "element": "string", "element-required": False}
    added = [
        {**field(3, "label", "string", "old"), "write-default": "new"},
        field(4, "price", "decimal(9, 2)", "1.50"),
        field(5, "day", "date", "2020-02-29"),
        field(6, "point", members, {}),
        field(8, "tags", items, ["a", None]),
    ]

    def publish_with_defaults():
        table.metadata["schemas"][0]["fields"] += added
        table.metadata["last-column-id"] = 9
        publish("defaults", table)

    publish_with_defaults()
    rows = process.sql("SELECT * FROM db.defaults WHERE label = 'old' AND price > 1")
    assert rows == [[1, "k", "old", "1.50", "2020-02-29", {"x": 5}, ["a", None]]]
    assert numbers(process, "db.defaults", "WHERE label IS NULL OR label = 'new'") == []

    body = handmade.parquet([("old",)], [(3, "label", "string")])
    location = table.put(f"{table.location}/data/keys.parquet", body)
    table.commit([handmade.File(location, len(body), 1, content=handmade.EQUALITY_DELETES, equality_ids=(3,))])
    publish_with_defaults()
    assert numbers(process, "db.defaults") == []


def test_other_formats_and_missing_field_ids_are_refused_by_name(scripted, version_3):
    (process, publish), table = scripted, version_3

    def refusal():
        publish("refused", table)
        with pytest.raises(QueryFailed) as failure:
            numbers(process, "db.refused")
        assert (failure.value.status, failure.value.kind) == (400, "unsupported")
        return failure.value.message

    file = table.data("rows.parquet", [(1, "k")])
    table.commit([file], [table.position_deletes("deletes.avro", [(file.path, 0)], "AVRO")])
    assert "format Avro" in refusal()
    table.roll_back(None)
    table.commit([table.data("rows.orc", [(1, "k")], "ORC")])
    assert "format ORC" in refusal()
    table.roll_back(None)
    location, body = f"{table.location}/data/plain.parquet", io.BytesIO()
    pyarrow.parquet.write_table(pyarrow.table({"n": [1]}), body)
    table.commit([handmade.File(table.put(location, body.getvalue()), body.tell(), 1)])
    assert "schema.name-mapping.default" in refusal()
