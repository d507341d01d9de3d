"""What `nilas lake` does with each kind of file, with faults and with wrong destinations. No server runs meanwhile."""

import json
import os
import random
import shutil
import sys
import time

import pytest

from lakehouse import backup_buckets, platform, rest, table_reader, views
from lakehouse.backup_speed import PEAK_KIB
from lakehouse.cli import NILAS, SECONDS_MAX, environment, nilas, nilas_json
from lakehouse.client import until
from lakehouse.handmade_lake import ROWS, Lake
from lakehouse.process import Child
from lakehouse.strict_bucket import VARIABLES, StrictBucket
from lakehouse.version import MIB


@pytest.fixture(scope="module")
def bucket(origin):
    return backup_buckets.create(origin)


@pytest.fixture
def lake(origin, bucket):
    return Lake(origin, f"s3://{bucket}/{random.randbytes(6).hex()}")


def as_directory(lake, directory):
    """Copies it, and marks the copy as started, so that its objects can be changed. Returns their folder."""
    lake.run("copy", lake.root, directory)
    identity = directory / "data/lake/nilas/_nilas/lake.json"
    identity.write_text(identity.read_text().replace('"copied"', '"active"'))
    return identity.parents[1]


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
    assert (len(report["incomplete"]), report["files_written"]) == (3, 0)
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
        (f"{lake.copy}/_nilas/lake.json", {"source": {"id": "ab", "location": lake.root}}, "another lake"),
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
        objects = as_directory(source, tmp_path / str(scale))
        for file in range(10, 18):
            os.truncate(objects / f"tables/shop/t0/data/{file}.parquet", 9 * MIB * scale)
        command = (sys.executable, "-c", PEAK_KIB, NILAS)
        done = nilas("lake", "copy", tmp_path / str(scale), source.copy, command=command, env=environment(origin))
        status, peak_kib = map(int, done.stdout.split()[-2:])
        assert status == 0, done.stderr
        peaks_kib.append(peak_kib)
    print("peak memory in KiB:", peaks_kib)
    assert peaks_kib[1] < 1.5 * peaks_kib[0]


@pytest.mark.parametrize("command", ["copy", "adopt"])
def test_dropped_tables_move_with_their_lake_and_name_nothing_of_the_original(lake, command):
    for name in ("dropped", "archived", "purging", "foreign", "emptied"):
        table, _ = lake.table(name)
        lake.drop(name)
    table.remove(table.metadata_location)
    lake.drop("purging", status="purging")
    lake.drop("foreign", lake=f"{lake.base}/another")
    archived = f"_nilas/journal/dropped/{lake.entry('archived')['id']}.json"
    lake.put(f"{lake.root}/{archived}", json.dumps(lake.entry("archived")))
    del lake.tables["archived"]
    lake.put(f"{lake.root}/_nilas/journal/events/1-1-a.jsonl", b"{}")
    lake.table("live")
    if command == "adopt":
        for name in lake.etags(lake.root):
            lake.put(f"{lake.copy}/{name}", lake.get(f"{lake.root}/{name}"))
        report = lake.run("adopt", lake.copy)
    else:
        report = lake.run("copy", lake.root, backup := f"{lake.base}/backup")
        lake.run("copy", backup, lake.copy)
    assert "shop.emptied" in str(report["notes"])
    [dropped] = json.loads(lake.get(f"{lake.copy}/_nilas/catalog.json"))["dropped"]
    for name, record in {"dropped": dropped, "archived": json.loads(lake.get(f"{lake.copy}/{archived}"))}.items():
        assert (record["name"], record["lake"], record["location"]) == (name, lake.copy, f"{lake.copy}/tables/shop/{name}")
        assert sorted(table_reader.duckdb(lake.origin, record["metadata"])) == ROWS
    assert lake.get(f"{lake.copy}/_nilas/journal/events/1-1-a.jsonl") == b"{}"


def test_the_files_that_a_folder_had_before_its_table_are_copied(lake):
    lake.members["t"] = {"registered": True, "prior_content": [{"files_until_ms": 1}]}
    lake.put(f"{lake.root}/shared/notes.txt", b"older")
    lake.table("t", f"{lake.root}/shared")
    lake.run("copy", lake.root, lake.copy)
    copied_ms, entry = time.time() * 1000, lake.copied()["t"]
    assert lake.get(f"{lake.copy}/shared/notes.txt") == b"older" and entry["registered"]
    # The catalog deletes no file up to this time, and the copies have new times.
    assert entry["prior_content"][0]["files_until_ms"] > copied_ms


def test_a_path_with_an_empty_segment_survives_a_store_that_lists_it_without(lake):
    lake.table("t", f"{lake.root}/tables/shop/t/")
    for _ in range(3):
        report = lake.run("copy", lake.root, lake.copy, "--keep=0s")
    assert (report["files_written"], report["files_deleted"], len(report["notes"])) == (0, 0, 1)
    lake.run("copy", lake.copy, f"{lake.base}/restored")
    lake.check("t")


def test_large_objects_keep_their_versions_and_a_file_may_become_a_folder(lake, tmp_path):
    lake.table("t")
    versions = [{"raw/a": random.randbytes(8 * MIB + 1), "raw/b": b"file"}, {"raw/a": random.randbytes(8 * MIB + 1), "raw/b/c": b""}]
    source = as_directory(lake, tmp_path / "lake")
    for objects in [*versions, versions[0]]:
        shutil.rmtree(source / "raw", ignore_errors=True)
        for name, body in objects.items():
            (source / name).parent.mkdir(parents=True, exist_ok=True)
            (source / name).write_bytes(body)
        lake.run("copy", tmp_path / "lake", lake.copy)
    for number, objects in enumerate([*versions, versions[0]], 1):
        lake.run("copy", lake.copy, restored := tmp_path / str(number), f"--backup={number}")
        folder = restored / "data/lake/nilas"
        assert {str(it.relative_to(folder)): it.read_bytes() for it in folder.glob("raw/**/*") if it.is_file()} == objects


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
