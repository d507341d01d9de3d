"""Files that the engines read are warmed, also by column. Files that the node cannot use are reported on their table
until they are repaired."""

import dataclasses
import io
import json
import random
import uuid

import duckdb
import fastavro
import polars
import pyarrow
import pyarrow.parquet
import pytest

from lakehouse import table_reader
from lakehouse.cli import admin, nilas
from lakehouse.handmade import File, Table, parquet, place
from lakehouse.node import Node
from lakehouse.scripted_catalog import ScriptedCatalog
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.watch import HINT_SECRET, hint_at, order, wait_for, wait_for_jobs

pytestmark = pytest.mark.usefixtures("needs_node")

CHANCE = random.Random(1)
ROWS = [(CHANCE.getrandbits(62), CHANCE.randbytes(24).hex()) for _ in range(5000)]
BODY = parquet(ROWS)
ARROW = pyarrow.parquet.read_table(io.BytesIO(BODY))
SMALL = parquet(ROWS[:3])


class Lake:
    """A catalog, and a node that watches it."""

    def __init__(self, origin, catalog, node):
        self.origin, self.catalog, self.node = origin, catalog, node

    def table(self, body=SMALL, files=1, **entry):
        """A committed table, and its first data file. `entry` overrides what the manifest says about each file."""
        table = Table(self.origin, f"s3://{OBJECT_BUCKET}/faults/t{uuid.uuid4().hex}")
        paths = [table.put(f"{table.location}/data/{number}", body) for number in range(files)]
        table.commit([dataclasses.replace(File(path, len(body), len(ROWS)), **entry) for path in paths])
        return table, paths[0]

    def publish(self, table):
        self.catalog.put_table("n", name(table), table.metadata_location, table.metadata)
        hint_at(self.node, name(table), namespace=["n"])
        return self.wait(table, "warm", "partly warm")

    def wait(self, table, *states):
        def is_there(tables):
            status = tables.get(name(table), {})
            return status.get("state") in states and status["metadata_location"] == table.metadata_location

        return wait_for(self.node, is_there)[name(table)]

    def warm(self, table, **what):
        status, job = order(self.node, "/admin/tables/warm", {"table": f"n.{name(table)}", **what})
        assert status == 202, job
        return next(each for each in wait_for_jobs(self.node) if each["job"] == job["job"])

    def body(self, path):
        bucket, key = place(path)
        return self.origin.boto3().get_object(Bucket=bucket, Key=key)["Body"].read()


def name(table):
    return table.location.rsplit("/", 1)[1]


@pytest.fixture(scope="module")
def lake(origin, tmp_path_factory):
    with ScriptedCatalog() as catalog:
        settings = {"name": "lake", "url": catalog.url, "poll_interval": "1h", "hint_secret": HINT_SECRET}
        node = Node(origin, tmp_path_factory.mktemp("faults") / "node", catalogs=[settings])
        yield Lake(origin, catalog, node)
        assert node.stop() == 0 and "panicked" not in node.text()


def by_pyarrow(*parts, **options):
    sink = io.BytesIO()
    with pyarrow.parquet.ParquetWriter(sink, parts[0].schema, **options) as writer:
        for part in parts:
            writer.write_table(part)
    return sink.getvalue()


def by_polars(_):
    sink = io.BytesIO()
    polars.DataFrame(ARROW.to_pydict()).write_parquet(sink, row_group_size=4000)
    return sink.getvalue()


def by_duckdb(folder, column="n"):
    with duckdb.connect() as connection:
        connection.register("source", ARROW)
        connection.execute(f"COPY (SELECT {column} AS n, kind FROM source) TO '{folder}/x.parquet' (FIELD_IDS {{n: 1, kind: 2}})")
    return (folder / "x.parquet").read_bytes()


WRITERS = {
    "empty last row group": lambda _: by_pyarrow(ARROW, ARROW[:0]),
    "empty first row groups": lambda _: by_pyarrow(ARROW[:0], ARROW[:0], ARROW, write_page_index=True),
    "polars, without field ids": by_polars,
    "duckdb": by_duckdb,
    "duckdb, variant": lambda folder: by_duckdb(folder, "n::VARIANT"),
}


def assert_warm_by_column(lake, table, size):
    status = lake.publish(table)
    assert (status["state"], status["faults"]) == ("warm", [])
    job = lake.warm(table, columns=["n"])
    assert job["failed"] == 0 and 8 * len(ROWS) <= job["bytes_done"] < size / 2, job


@pytest.mark.parametrize("writer", WRITERS)
def test_parquet_files_that_pyarrow_reads_are_warmed_by_column(writer, lake, tmp_path):
    body = WRITERS[writer](tmp_path)
    assert pyarrow.parquet.read_table(io.BytesIO(body)).num_rows == len(ROWS)
    assert_warm_by_column(lake, lake.table(body)[0], len(body))


@pytest.mark.parametrize("entry", [{"size_bytes": 0}, {"form": "parquet"}], ids=str)
def test_an_unknown_size_or_a_lower_case_format_does_not_prevent_warming(entry, lake):
    assert_warm_by_column(lake, lake.table(BODY, **entry)[0], len(BODY))


def rewrite(lake, table, path, codec, change):
    """Rewrites an Avro file, and returns its new size. `change` gets the fields of its schema and its one record."""
    reader = fastavro.reader(io.BytesIO(lake.body(path)))
    schema, [record], sink = json.loads(reader.metadata["avro.schema"]), list(reader), io.BytesIO()
    change(schema["fields"], record)
    header = {key: value for key, value in reader.metadata.items() if not key.startswith("avro.")}
    fastavro.writer(sink, schema, [record], codec, metadata=header)
    table.put(path, sink.getvalue())
    return sink.tell()


@pytest.mark.parametrize(("codec", "key"), [("deflate", b""), ("bzip2", None)])
def test_manifests_that_pyiceberg_reads_are_warmed_by_column(codec, key, lake):
    def add_key(fields, record, number):
        fields.append({"name": "key_metadata", "field-id": number, "type": ["null", "bytes"], "default": None})
        record["key_metadata"] = key

    def in_entry(fields, record):
        add_key(fields[-1]["type"]["fields"], record["data_file"], 131)

    def in_list(fields, record):
        add_key(fields, record, 519)
        record["manifest_length"] = rewrite(lake, table, record["manifest_path"], codec, in_entry)

    table, _ = lake.table(BODY)
    rewrite(lake, table, table.manifest_list, codec, in_list)
    assert table_reader.read("pyiceberg", lake.origin, table.metadata_location).rows == sorted(ROWS)
    assert_warm_by_column(lake, table, len(BODY))


def test_other_formats_and_files_without_rows_are_no_faults(lake):
    table, data = lake.table(by_pyarrow(ARROW[:0]))
    others = [table.data(form, ROWS[:3], form) for form in ("ORC", "AVRO")]
    table.version = 3
    table.commit(others, table.deletion_vectors("vectors", {data: [0]}))
    assert lake.publish(table)["state"] == "warm"
    assert lake.warm(table, columns=["n"])["failures"] == []
    assert lake.wait(table, "warm")["faults"] == []


UNUSABLE = {
    "garbage": (b"x" * 5000, {}, "no Parquet footer"),
    "damaged": (SMALL[:-200] + b"\xff" * 192 + (192).to_bytes(4, "little") + b"PAR1", {}, "damaged: Parquet footer"),
    "encrypted": (SMALL[:-4] + b"PARE", {}, "encrypted"),
    "truncated": (SMALL[:100], {"size_bytes": 1 << 20}, "it has 100 bytes"),
    "empty": (b"", {"size_bytes": len(SMALL)}, "no Parquet footer"),
}


@pytest.mark.parametrize("kind", UNUSABLE)
def test_an_unusable_footer_is_reported_with_file_and_cause(kind, lake):
    body, entry, cause = UNUSABLE[kind]
    table, path = lake.table(body, **entry)
    status = lake.publish(table)
    assert (status["state"], status["fault_count"]) == ("partly warm", 1)
    [fault] = status["faults"]
    assert fault.startswith(path) and cause in fault
    assert fault in nilas("tables", admin(lake.node)).stdout
    assert json.loads(lake.node.admin(f"/admin/overview?faulty=true&search={name(table)}"))["tables"][0]["fault"] == fault
    job = lake.warm(table, columns=["n"])
    assert (job["failed"], job["bytes_done"]) == (1, len(body)) and job["failures"][0].startswith(path)
    assert lake.warm(table)["failed"] == 0, "whole files need no footer"
    assert lake.wait(table, "partly warm")["faults"] == [fault]


@pytest.mark.parametrize("listed", [100, 1 << 20])
def test_a_file_of_another_size_is_reported_and_still_warmed_by_column(listed, lake):
    table, path = lake.table(BODY, size_bytes=listed)
    assert lake.publish(table)["faults"] == [f"{path}: inconsistent: it has {len(BODY)} bytes, but its manifest says {listed}"]
    assert 8 * len(ROWS) <= lake.warm(table, columns=["n"])["bytes_done"] < len(BODY) / 2


def test_many_faults_are_counted_and_end_with_the_snapshots_that_have_them(lake):
    table, _ = lake.table(b"x" * 100, files=20)
    status = lake.publish(table)
    assert (len(status["faults"]), status["fault_count"]) == (16, 20)
    assert "and 4 more" in nilas("tables", f"n.{name(table)}", admin(lake.node)).stdout
    before, removed = table.current, [file for _, _, file in table.manifests[0].entries]
    table.commit([table.data("good", ROWS[:3])], removed=removed, operation="overwrite")
    table.expire(before)
    status = lake.publish(table)
    assert (status["state"], status["faults"], status["fault_count"]) == ("warm", [], 0)


def test_faults_clear_without_a_commit_once_the_files_are_restored(lake):
    broken = []
    for kind in ("data", "manifest", "list", "orc"):
        for is_missing in (True,) if kind == "orc" else (True, False):
            table, data = lake.table(form="ORC" if kind == "orc" else "PARQUET")
            path = {"manifest": table.manifests[0].path, "list": table.manifest_list}.get(kind, data)
            body = lake.body(path)
            broken.append((table, path, body))
            if is_missing:
                table.remove(path)
            else:
                table.put(path, b"x" * len(body))
            lake.publish(table)
            job = lake.warm(table, columns=["n"])
            assert job["failed"] == 1 and job["failures"][0].startswith(path), (kind, job)
            [fault] = lake.wait(table, "partly warm")["faults"]
            assert fault.startswith(path) and ("404" if is_missing else "damaged") in fault
    for table, path, body in broken:
        table.put(path, body)
    for table, *_ in broken:
        assert lake.wait(table, "warm")["faults"] == []
