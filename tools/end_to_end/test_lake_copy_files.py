"""What `nilas lake` does with each kind of file, with faults and with wrong destinations. No server runs meanwhile."""

import gzip
import hashlib
import io
import json
import os
import random
import sys

import fastavro
import pyarrow.parquet
import pytest

from lakehouse import backup_buckets, handmade, platform, rest, table_reader, views
from lakehouse.cli import NILAS, SECONDS_MAX, environment, nilas, nilas_json
from lakehouse.client import until
from lakehouse.process import Child
from lakehouse.strict_bucket import VARIABLES, StrictBucket
from lakehouse.version import MIB

ROWS = [(1, "a"), (2, "a"), (3, "a")]
PEAK_KIB = "import os, sys; _, status, use = os.wait4(os.spawnv(os.P_NOWAIT, sys.argv[1], sys.argv[1:]), 0); print(status, use.ru_maxrss)"


class Lake:
    """The objects of a lake without an identity at `root`, and an empty location `copy` in the same bucket."""

    def __init__(self, origin, base):
        self.origin, self.s3, self.base, self.root, self.copy = origin, origin.boto3(), base, f"{base}/team", f"{base}/team-copy"
        self.tables, self.write_ids = {}, []

    def table(self, name, location=None, **options):
        """Returns it and its first data file."""
        table = self.tables[name] = handmade.Table(self.origin, location or f"{self.root}/tables/shop/{name}", **options)
        table.commit([data := table.data("first.parquet", ROWS)])
        self.publish()
        return table, data

    def publish(self):
        self.write_ids.insert(0, random.randbytes(8).hex())
        tables = [
            {"namespace": ["shop"], "name": name, "location": it.location, "metadata": it.metadata_location}
            | {"digest": hashlib.sha256(json.dumps(it.metadata).encode()).hexdigest()[:32]}
            for name, it in self.tables.items()
        ]
        state = {"version": 1, "counter": len(self.write_ids), "write_ids": self.write_ids, "tables": tables}
        self.put(f"{self.root}/_nilas/catalog.json", json.dumps(state | {"namespaces": [{"namespace": ["shop"], "properties": {}}]}))

    def put(self, path, body):
        bucket, key = handmade.place(path)
        self.s3.put_object(Bucket=bucket, Key=key, Body=body)

    def get(self, path):
        bucket, key = handmade.place(path)
        return self.s3.get_object(Bucket=bucket, Key=key)["Body"].read()

    def etags(self, folder):
        bucket, prefix = handmade.place(folder + "/")
        return {it["Key"].removeprefix(prefix): it["ETag"] for it in self.s3.list_objects_v2(Bucket=bucket, Prefix=prefix)["Contents"]}

    def run(self, *arguments, status=0):
        done = nilas("--json", "lake", *arguments, env=environment(self.origin), status=status)
        return done.stderr if status else json.loads(done.stdout)

    def copied(self):
        return {it["name"]: it for it in json.loads(self.get(f"{self.copy}/_nilas/catalog.json"))["tables"]}

    def rows(self, name):
        return sorted(table_reader.duckdb(self.origin, self.copied()[name]["metadata"]))

    def checked(self, path, size=None):
        """The content of a file that must be in the copy."""
        assert path.startswith(self.copy + "/")
        body = self.get(path)
        assert size in (None, len(body)), path
        return gzip.decompress(body) if ".gz." in path else body

    def check(self, name):
        """Follows every path of a copied table, and compares every recorded size."""
        text = self.checked(self.copied()[name]["metadata"])
        assert hashlib.sha256(text).hexdigest()[:32] == self.copied()[name]["digest"]
        metadata = json.loads(text)
        for each in [text, *(self.checked(it["metadata-file"]) for it in metadata["metadata-log"])]:
            assert each.count(b"://") == each.count(self.copy.encode())
        for it in metadata["statistics"]:
            assert self.checked(it["statistics-path"], it["file-size-in-bytes"])[-it["file-footer-size-in-bytes"] :].startswith(b"PFA1")
        for snapshot in metadata["snapshots"]:
            for manifest in records(self.checked(snapshot["manifest-list"])):
                for entry in records(self.checked(manifest["manifest_path"], manifest["manifest_length"])):
                    if entry["status"] != 2:
                        self.check_file(entry["data_file"])
        return metadata

    def check_file(self, file):
        body = self.checked(file["file_path"], file["file_size_in_bytes"])
        if file["file_format"] == "PUFFIN":
            self.checked(file["referenced_data_file"])
            assert file["referenced_data_file"].encode() in body
        elif file.get("content") == handmade.POSITION_DELETES:
            rows = records(body) if file["file_format"] == "AVRO" else pyarrow.parquet.read_table(io.BytesIO(body)).to_pylist()
            paths = [row["file_path"] for row in rows]
            assert len(paths) == file["record_count"] and paths == sorted(paths) and all(map(self.checked, paths))


def records(body):
    return list(fastavro.reader(io.BytesIO(body)))


@pytest.fixture(scope="module")
def bucket(origin):
    return backup_buckets.create(origin)


@pytest.fixture
def lake(origin, bucket):
    return Lake(origin, f"s3://{bucket}/{random.randbytes(6).hex()}")


@pytest.mark.parametrize("command", ["copy", "adopt"])
def test_every_path_and_size_is_rewritten_and_the_original_is_untouched(lake, command):
    _, outside = lake.table("outside", f"{lake.base}/warehouse".replace("s3:", "s3a:"), version=1, is_gzip=True)
    table, inside = lake.table("positions", properties={"write.data.path": f"{lake.root}/more"})
    table.commit([outside])
    table.commit([table.position_deletes("both.parquet", [(inside.path, 0), (outside.path, 1)])], [table.equality_deletes("e.parquet", [3])])
    table.add_statistics("sketch.stats")
    table.write_metadata()
    table, data = lake.table("vectors", version=3)
    table.commit([second := table.data("second.parquet", ROWS)])
    table.commit(table.deletion_vectors("shared.puffin", {data.path: [0, 1], second.path: [1, 2]}))
    # A manifest still names a delete file that has expired.
    table, data = lake.table("expired")
    table.commit([gone := table.position_deletes("gone.parquet", [(data.path, 0)])])
    table.commit([table.position_deletes("kept.avro", [(data.path, 0)], "AVRO")], removed=[gone])
    table.expire(table.snapshots[1]["snapshot-id"])
    table.remove(gone.path)
    lake.publish()
    lake.put(f"{lake.root}/raw/a +%é.csv", b"n\n")
    lake.put(f"{lake.root}/_nilas/code/1.tar", b"code")
    before = lake.etags(lake.base)

    if command == "adopt":
        for name in lake.etags(lake.root):
            lake.put(f"{lake.copy}/{name}", lake.get(f"{lake.root}/{name}"))
        table.remove(forgotten := second.path.replace(lake.root, lake.copy))
        assert f"shop.vectors: {forgotten} is missing" in lake.run("adopt", lake.copy, status=1)
        lake.put(forgotten, lake.get(second.path))
    arguments = [command, lake.copy] if command == "adopt" else [command, lake.root, lake.copy]
    assert lake.run(*arguments)["tables"] == 4
    assert lake.run(*arguments)["files_written"] == 0

    for name, table in lake.tables.items():
        copied = lake.check(name)
        assert all(len(copied[member]) == len(table.metadata[member]) for member in ("snapshots", "statistics", "metadata-log"))
    assert (lake.rows("positions"), lake.rows("vectors")) == (ROWS[:2], ROWS[::2])
    assert (lake.get(f"{lake.copy}/raw/a +%é.csv"), lake.get(f"{lake.copy}/_nilas/code/1.tar")) == (b"n\n", b"code")
    assert before.items() <= lake.etags(lake.base).items()


def test_a_copy_has_the_expired_idempotency_keys_and_no_deletion_list(lake):
    folder = "tables/shop/t/metadata/_maintenance"
    lake.put(keys := f"{lake.root}/{folder}/a.keys", b"records")
    lists = {"nilas.deletion-list.0-0-a": f"{lake.root}/{folder}/a.deletions"}
    lake.table("t", properties={"nilas.expired-keys.a": json.dumps({"file": keys}), **lists})
    lake.run("copy", lake.root, lake.copy)
    [segment] = json.loads(lake.get(lake.copied()["t"]["metadata"]))["properties"].values()
    assert lake.checked(json.loads(segment)["file"]) == b"records"


def test_a_killed_copy_leaves_the_previous_one_whole_and_resumes(lake, proxy, tmp_path):
    table, _ = lake.table("t")
    lake.run("copy", lake.root, lake.copy)
    table.commit([table.data("second.parquet", [(4, "a")])])
    lake.publish()
    proxy.play({"fault": "stall", "method": "GET", "path": table.manifest_list.removeprefix("s3:/")})
    with Child("the copy", [NILAS, "lake", "copy", lake.root, lake.copy], tmp_path / "log", environment(proxy.endpoint)) as child:
        until("the copy stalls", lambda: proxy.met()[0], SECONDS_MAX)
        child.process.kill()
    assert lake.rows("t") == ROWS
    assert lake.run("copy", lake.copy, tmp_path / "restored")["tables"] == 1
    assert "given up" in lake.run("adopt", lake.copy)["notes"][0]

    lost = {"fault": "cut", "method": "PUT", "times": 1}
    proxy.play(*(lost | {"prefix": f"{lake.copy[4:]}/{name}"} for name in ("tables", "_nilas/lake.json", "_nilas/catalog.json")))
    assert nilas_json("lake", "copy", lake.root, lake.copy, env=environment(proxy.endpoint))["files_written"] == 4
    assert lake.rows("t") == [*ROWS, (4, "a")]


def test_a_copy_to_a_strict_bucket_follows_a_transaction_that_expires_its_files(lake, origin):
    (first, old), (second, _) = lake.table("first"), lake.table("second")
    lake.put(f"{lake.root}/large", large := random.randbytes(8 * MIB + 1))

    class Racing(StrictBucket):
        def _forward(self, request):
            if request.path == old.path[4:] and first.sequence == 1:
                first.commit([first.data("new.parquet", ROWS[:2])], removed=[old])
                first.expire(first.snapshots[0]["snapshot-id"])
                second.commit([second.data("new.parquet", ROWS[2:])])
                lake.publish()
                first.remove(old.path)
            return super()._forward(request)

    with Racing(origin) as strict:
        nilas("lake", "copy", lake.root, lake.copy, env=environment(strict.endpoint, **VARIABLES))
    assert (lake.rows("first"), lake.rows("second")) == (ROWS[:2], ROWS + ROWS[2:])
    assert lake.get(f"{lake.copy}/large") == large


def test_a_damaged_table_is_named_and_keeps_its_previous_copy(lake):
    table, _ = lake.table("old")
    lake.run("copy", lake.root, lake.copy)
    table.commit([table.data("second.parquet", ROWS)])
    table.put(table.manifest_list, b"damaged")
    table, data = lake.table("orc")
    table.commit([table.position_deletes("deletes.orc", [(data.path, 0)], "ORC")])
    lake.table("sound")
    lake.put(f"{lake.root}/_nilas/databases/lost/1/nilas-wal.json", b"{}")
    error = lake.run("copy", lake.root, lake.copy, status=1)
    assert all(word in error for word in ("shop.old", "shop.orc", "state.json", "--allow-incomplete")) and list(lake.copied()) == ["old"]
    report = lake.run("copy", lake.root, lake.copy, "--allow-incomplete")
    assert (len(report["incomplete"]), report["files_written"]) == (3, 1)
    assert list(lake.copied()) == ["old", "sound"] and lake.rows("old") == ROWS


def test_a_truncated_data_file_is_damage(lake):
    _, data = lake.table("t")
    lake.put(data.path, (whole := lake.get(data.path))[:10])
    assert f"only 10 of its {len(whole)} bytes" in lake.run("copy", lake.root, lake.copy, status=1)
    lake.put(data.path, whole)
    lake.run("copy", lake.root, lake.copy)
    assert lake.rows("t") == ROWS


def test_a_destination_within_the_source_or_with_a_mistyped_scheme_is_not_created(lake, tmp_path):
    lake.table("t")
    lake.run("copy", lake.root, tmp_path / "lake")
    (tmp_path / "link").symlink_to("lake")
    (tmp_path / "lake/data").symlink_to((tmp_path / "lake/data").rename(tmp_path / "disk"))
    for destination in ("lake/new", "link/secrets/new", "disk/lake/nilas/new", "new/../lake/new"):
        assert "overlaps" in nilas("lake", "copy", "lake", destination, cwd=tmp_path, status=2).stderr
    assert "s3://BUCKET" in nilas("lake", "copy", "lake", "s3:/new", cwd=tmp_path, status=2).stderr
    assert not list(tmp_path.rglob("new"))
    nilas("lake", "copy", ".", "../lake2", cwd=tmp_path / "lake")


def test_a_restore_refuses_the_remains_of_an_earlier_lake(lake, tmp_path):
    lake.table("t")
    lake.run("copy", lake.root, directory := tmp_path / "lake")
    (directory / "data/lake/nilas").rename(tmp_path / "lost")
    (directory / "nilas.store").touch()
    assert "nilas.store" in lake.run("copy", lake.root, directory, status=2)
    (directory / "nilas.store").unlink()
    assert lake.run("copy", lake.root, directory)["tables"] == 1


def test_an_older_database_does_not_overwrite_its_copy(lake):
    lake.table("t")
    folder, segment = "_nilas/databases/1", f"1/{1:024}.partial"
    lake.put(f"{lake.root}/{folder}/1/backups/1/manifest.json", b"{}")
    for counter, wal, status in [(5, b"two commits", 0), (3, b"one", 1)]:
        ledger = {"counter": counter, "record": {"name": "app"}, "archives": [{"number": 1, "is_complete": True}]}
        # A deleted database needs no real backup.
        ledger["removed_at"] = "2026-01-01T00:00:00Z"
        for name, content in {"state.json": json.dumps(ledger), segment: wal, f"{segment}.checksum": wal}.items():
            lake.put(f"{lake.root}/{folder}/{name}", content)
        result = lake.run("copy", lake.root, lake.copy, status=status)
    assert "app is older" in result and lake.get(f"{lake.copy}/{folder}/{segment}") == b"two commits"


def test_a_lake_is_adopted_in_the_folder_above_its_original(lake):
    lake.table("t")
    lake.copy = lake.base
    for name in lake.etags(lake.root):
        lake.put(f"{lake.copy}/{name}", lake.get(f"{lake.root}/{name}"))
    lake.run("adopt", lake.copy)
    assert lake.check("t")["location"] == f"{lake.copy}/tables/shop/t"


def test_only_an_unused_copy_of_the_same_lake_is_overwritten(lake, origin, tmp_path):
    other = Lake(origin, f"{lake.base}/other")
    other.table("t")
    lake.table("t")
    lake.run("copy", lake.root, lake.copy)
    (tmp_path / "file").touch()

    def refusal(source, destination):
        before = lake.etags(lake.base)
        error = lake.run("copy", source, destination, status=2)
        assert lake.etags(lake.base) == before
        return error

    assert "overlaps" in refusal(lake.root, f"{lake.root}/backup")
    assert "not empty" in refusal(lake.root, other.root) and "not empty" in refusal(lake.root, tmp_path)
    assert "another lake" in refusal(other.root, lake.copy)
    assert "nilas.toml" in refusal(tmp_path, lake.copy)
    for path, change, phrase in [
        (f"{lake.copy}/_nilas/lake.json", {"status": "active"}, "has been started"),
        (f"{lake.copy}/_nilas/catalog.json", {"counter": 2}, "has been started"),
        (f"{lake.root}/_nilas/catalog.json", {"counter": 0}, "the source lacks"),
        (f"{lake.root}/_nilas/catalog.json", {"write_ids": ["diverged"]}, "the source lacks"),
        (f"{lake.root}/_nilas/catalog.json", {"counter": 999, "tables": []}, "another lake"),
    ]:
        lake.put(path, json.dumps(json.loads(saved := lake.get(path)) | change))
        assert phrase in refusal(lake.root, lake.copy)
        lake.put(path, saved)


@pytest.mark.long
@pytest.mark.parametrize(("scheme", "kind"), [("gs", "gcs"), ("az", "azure")])
def test_a_lake_returns_from_another_cloud(lake, tmp_path, scheme, kind):
    lake.table("t")
    lake.put(f"{lake.root}/large", large := random.randbytes(8 * MIB + 1))
    lake.run("copy", lake.root, tmp_path / "before")
    with backup_buckets.running(kind, tmp_path / "origin", None) as cloud:
        variables = {"NILAS_" + key.upper().replace(".", "_"): value for key, value in cloud.keys.items() if key.startswith("origin.")}
        env, url = environment(**variables), f"{scheme}://{cloud.name}/backup"
        assert [nilas_json("lake", "copy", tmp_path / "before", url, env=env)["files_written"] for _ in range(2)] == [5, 0]
        nilas("lake", "copy", url, tmp_path / "after", env=env)
    lake.run("copy", tmp_path / "after", lake.copy)
    assert lake.rows("t") == ROWS and lake.get(f"{lake.copy}/large") == large


@pytest.mark.long
def test_memory_stays_flat_at_ten_times_the_size(origin, lake, tmp_path):
    """Tables, files and bytes all grow tenfold. The small lake already uses every transfer at once."""
    peaks_kib = []
    for scale in (1, 10):
        source = Lake(origin, f"{lake.base}/{scale}")
        for number in range(2 * scale):
            table, _ = source.table(f"t{number}")
            table.commit([table.data(f"{file}.parquet", ROWS) for file in range(30)])
        source.publish()
        source.run("copy", source.root, tmp_path / str(scale))
        for file in range(10, 18):
            os.truncate(tmp_path / f"{scale}/data/lake/nilas/tables/shop/t0/data/{file}.parquet", 9 * MIB * scale)
        command = (sys.executable, "-c", PEAK_KIB, NILAS)
        done = nilas("lake", "copy", tmp_path / str(scale), source.copy, command=command, env=environment(origin))
        status, peak_kib = map(int, done.stdout.split()[-2:])
        assert status == 0, done.stderr
        peaks_kib.append(peak_kib)
    print("peak memory in KiB:", peaks_kib)
    assert peaks_kib[1] < 1.5 * peaks_kib[0]


def test_a_copy_inherits_nothing_that_would_delete_files_of_the_original(lake):
    lake.table("t", properties={"nilas.deletion-list.1": f"{lake.root}/tables/shop/t/metadata/1.deletions"})
    state = json.loads(lake.get(f"{lake.root}/_nilas/catalog.json"))
    lake.put(f"{lake.root}/_nilas/catalog.json", json.dumps(state | {"dropped": [{"location": f"{lake.root}/tables/shop/old"}]}))
    lake.run("copy", lake.root, lake.copy)
    assert "nilas.deletion-list.1" not in lake.check("t")["properties"]
    assert "dropped" not in json.loads(lake.get(f"{lake.copy}/_nilas/catalog.json"))


@pytest.mark.parametrize("command", ["copy", pytest.param("adopt", marks=pytest.mark.long)])
def test_views_move_with_their_lake(lake, command, tmp_path):
    with platform.Lake(tmp_path / "original", {"platform.location": lake.root}, origin=lake.origin) as original:
        space = rest.Namespace(original.platform)
        outside = views.creation("outside") | {"location": f"{lake.base}/elsewhere"}
        created = {it["name"]: rest.succeeded(space.request("POST", "views", it)) for it in (views.creation("inside"), outside)}
    if command == "adopt":
        for name in lake.etags(lake.root):
            lake.put(f"{lake.copy}/{name}", lake.get(f"{lake.root}/{name}"))
    arguments = [command, lake.copy] if command == "adopt" else [command, lake.root, lake.copy]
    lake.run(*arguments)
    assert lake.run(*arguments)["files_written"] == 0
    with platform.Lake(tmp_path / "copy", {"platform.location": lake.copy}, origin=lake.origin) as copy:
        for name, before in created.items():
            after = rest.succeeded(rest.Namespace(copy.platform, space.name).request("GET", f"views/{name}"))
            assert after["metadata"]["versions"] == before["metadata"]["versions"]
            assert json.dumps(after).count(f"{lake.copy}/") == json.dumps(after).count("://") == 2
