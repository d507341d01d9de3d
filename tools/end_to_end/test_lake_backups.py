"""A backup is a series of inventories: each restores the lake of its moment, whatever later runs did or failed to do."""

import itertools
import json
import subprocess
import threading

import pyarrow
import pytest

from lakehouse.backup_buckets import refusal
from lakehouse.cli import NILAS, SECONDS_MAX, environment, nilas
from lakehouse.handmade_lake import ROWS, Lake
from lakehouse.memory_bucket import MemoryBucket

DAY_MS = 86_400_000
DATABASE = "_nilas/databases/1"
WAL = f"{DATABASE}/1/{1:024}.partial"
# Each case of a test takes every sixth step.
SHARES = 6


class Backups(Lake):
    """A lake with a table, a database and other objects, in which each night changes every kind of object."""

    def __init__(self, bucket):
        super().__init__(bucket.endpoint, "s3://lake")
        self.bucket, self.objects, self.night = bucket, bucket.objects, 0
        self.orders, self.file = self.table("orders")
        self.change()

    def change(self):
        self.night += 1
        old, self.file = self.file, self.orders.data(f"{self.night}.parquet", ROWS[: self.night % 3 + 1])
        self.orders.commit(removed=[old])
        self.orders.snapshots.clear()
        self.orders.commit([self.file])
        self.orders.remove(old.path)
        self.publish()
        self.objects.pop(f"{self.root}/inbox/{self.night - 1}.csv", None)
        # A deleted database needs no real backup.
        ledger = {"counter": self.night, "record": {"name": "app"}, "archives": [{"number": 1}], "removed_at": "2026-01-01T00:00:00Z"}
        self.objects[f"{self.root}/{DATABASE}/state.json"] = json.dumps(ledger).encode()
        for name in (f"inbox/{self.night}.csv", "same size", WAL, f"{WAL}.checksum"):
            self.objects[f"{self.root}/{name}"] = f"{name} {self.night:03}".encode()

    def content(self, location, is_started=False):
        """What does not depend on the lake's location. A start ignores the files of tables that no snapshot names."""
        objects = self.bucket.under(location)
        state = json.loads(objects["_nilas/catalog.json"])
        ledger = json.loads(objects.get(f"{DATABASE}/state.json", "{}"))
        assert all(it["metadata"] in self.objects for it in state["tables"])
        tables = {it["name"]: it["metadata"].removeprefix(location) for it in state["tables"]}
        names = (it for it in objects if it.startswith(WAL) or not (it.startswith("_nilas/") or it.endswith((".avro", ".json"))))
        return tables, ledger.get("counter"), {it: objects[it] for it in names if not (is_started and it.startswith("tables/"))}

    def back_up(self, *options):
        """Returns what it must restore."""
        self.report = self.run("copy", self.root, self.copy, *options)
        assert self.content(self.copy, is_started=True) == self.content(self.root, is_started=True)
        return self.content(self.root)

    def restore(self, *options, status=0):
        self.remove("s3://lake/restored/")
        result = self.run("copy", self.copy, "s3://lake/restored", *options, status=status)
        return result if status else self.content("s3://lake/restored")

    def remove(self, prefix):
        for path in [it for it in self.objects if it.startswith(prefix)]:
            del self.objects[path]

    def put_back(self, saved, prefix=""):
        self.remove(prefix)
        self.objects.update({path: body for path, body in saved.items() if path.startswith(prefix)})

    def listed(self, status=0):
        done = nilas("--json", "lake", "backups", self.copy, env=environment(self.origin), status=status)
        return {it["number"]: it for it in json.loads(done.stdout)["backups"]}

    def inventory_path(self, number):
        return f"{self.copy}/_nilas/backups/inventories/{number:010}.json.zst"

    def inventory(self, number):
        return json.loads(pyarrow.CompressedInputStream(pyarrow.BufferReader(self.objects[self.inventory_path(number)]), "zstd").read())

    def edit_inventory(self, number, **members):
        self.objects[self.inventory_path(number)] = pyarrow.compress(json.dumps(self.inventory(number) | members).encode(), "zstd", asbytes=True)

    def start_until_write(self, step, *options):
        """Starts a run, and holds back its writes from the `step`th on. Returns the process and the event that releases them, or
        `None` if it has fewer writes."""
        writes, reached, released = itertools.count(), threading.Event(), threading.Event()

        def hold(request):
            if request.method in ("PUT", "DELETE") and "Credential=held/" in request.headers["authorization"] and next(writes) >= step:
                reached.set()
                assert released.wait(SECONDS_MAX)
                return refusal(500, "Lost") if process.poll() else None

        self.bucket.intercept = hold
        variables = environment(self.origin, AWS_ACCESS_KEY_ID="held")
        process = subprocess.Popen([NILAS, "lake", "copy", self.root, self.copy, *options], env=variables, stdout=subprocess.DEVNULL)
        while not reached.wait(0.01):
            if process.poll() is not None:
                assert process.returncode == 0
                return None
        return process, released


@pytest.fixture
def lake():
    with MemoryBucket() as bucket:
        yield Backups(bucket)


def nights(lake, count, *options):
    """By the number of each backup, what it must restore. The lake then changes once more."""
    moments = {}
    for _ in range(count):
        moment = lake.back_up(*options)
        moments[lake.report["backup"]] = moment
        lake.change()
    return moments


def test_each_backup_restores_its_moment_from_a_bucket_that_only_allows_reading(lake):
    moments = nights(lake, 3)
    lake.check("orders")
    lake.bucket.intercept = lambda it: refusal(403, "AccessDenied") if it.method not in ("GET", "HEAD") and "team" in it.path else None
    listed = lake.listed()
    assert list(listed) == [1, 2, 3] and lake.restore() == moments[3]
    for number, moment in moments.items():
        assert lake.restore(f"--backup={number}") == lake.restore(f"--at={listed[number]['time']}") == moment
    assert "no backup" in lake.restore("--at=2020-01-01T00:00Z", status=5) and "no backup" in lake.restore("--backup=4", status=5)
    assert "offset" in lake.restore("--at=2030-01-01", status=2)
    assert nilas("lake", "backups", lake.copy, env=environment(lake.origin)).stdout.count(" complete") == 3


def test_backups_that_were_moved_by_hand_restore_into_one_destination_in_turn(lake):
    moments = nights(lake, 2)
    lake.objects.update({f"s3://lake/moved/{name}": body for name, body in lake.bucket.under(lake.copy).items()})
    lake.remove("s3://lake/team")
    for number in (2, 1, 2):
        lake.run("copy", "s3://lake/moved", lake.root, f"--backup={number}")
        assert lake.content(lake.root, is_started=True)[:2] == moments[number][:2]
        lake.run("copy", lake.root, f"s3://lake/{number}", "--keep=0s")
        assert lake.content(f"s3://lake/{number}") == moments[number]


@pytest.mark.long
@pytest.mark.parametrize("share", range(SHARES))
def test_a_run_that_is_killed_at_any_write_leaves_every_backup_whole(lake, share):
    moments = nights(lake, 2, "--keep=0s") | {3: lake.content(lake.root)}
    saved = dict(lake.objects)
    for step in itertools.count(share, SHARES):
        lake.put_back(saved)
        if not (held := lake.start_until_write(step)):
            break
        process, released = held
        process.kill()
        process.wait()
        released.set()
        numbers = list(lake.listed())
        assert all(lake.restore(f"--backup={number}") == moments[number] for number in numbers[:-1])
        assert numbers in ([1, 2], [1, 2, 3], [2, 3]) and lake.restore() == moments[numbers[-1]]

        interrupted = dict(lake.objects)
        lake.run("adopt", lake.copy)
        assert lake.content(lake.copy, is_started=True) == lake.content("s3://lake/restored", is_started=True)
        lake.put_back(interrupted)
        assert lake.back_up() == lake.restore() and not lake.bucket.under(f"{lake.copy}/_nilas/backups/progress")
    assert step > 25


@pytest.mark.long
@pytest.mark.parametrize("share", range(SHARES))
def test_a_run_that_another_overtakes_at_any_write_harms_no_backup(lake, share):
    moments = nights(lake, 2, "--keep=0s")
    saved, first = dict(lake.objects), lake.content(lake.root)
    lake.change()
    later, second = dict(lake.objects), lake.content(lake.root)
    for step in itertools.count(share, SHARES):
        lake.put_back(saved)
        if not (held := lake.start_until_write(step)):
            break
        process, released = held
        lake.put_back(later, f"{lake.root}/")
        lake.back_up()
        released.set()
        assert process.wait(SECONDS_MAX) == 1
        *earlier, latest = lake.listed()
        assert lake.restore() == second and latest == lake.report["backup"]
        assert earlier and all(lake.restore(f"--backup={number}") == moments.get(number, first) for number in earlier)
    assert step > 25


def test_an_older_or_empty_source_adds_a_backup_and_destroys_none(lake):
    older = dict(lake.objects)
    lake.change()
    good = lake.back_up("--keep=0s")
    lake.put_back(older, f"{lake.root}/")
    assert lake.back_up() == lake.restore() and "the source is older than backup 1" in str(lake.report["notes"])
    assert lake.restore("--backup=1") == good

    lake.back_up("--keep=30d")
    lake.remove(f"{lake.root}/")
    assert "catalog.json is missing" in lake.run("copy", lake.root, lake.copy, status=5)
    lake.tables.clear()
    lake.publish()
    lake.back_up()
    assert "the source has no tables" in str(lake.report["notes"])
    nights_without = [lake.back_up() for _ in range(9)]
    assert lake.restore() == nights_without[-1] == ({}, None, {})
    lake.put_back(older, f"{lake.root}/")
    assert lake.restore("--backup=3") == lake.content(lake.root)


@pytest.mark.long
def test_backups_expire_by_the_remembered_rule_and_only_their_objects_go(lake):
    moments = nights(lake, 1, "--keep=8d") | nights(lake, 11)
    lake.objects[stranger := f"{lake.copy}/README"] = b"not from a copy"
    now_ms = lake.inventory(12)["time_ms"]
    for number in moments:
        lake.edit_inventory(number, time_ms=now_ms - (13 - number) * DAY_MS)
    report = lake.run("copy", lake.root, lake.copy)
    assert list(lake.listed()) == list(range(5, 14)) and report["files_deleted"] > 0 and "README" in str(report["notes"])
    assert lake.restore("--backup=5") == moments[5] and lake.objects.pop(stranger)
    stored = lake.bucket.under(lake.copy).values()
    assert b"same size 005" in stored and b"same size 004" not in stored

    # With all earlier runs decades in the past, the next one sees a clock that has jumped ahead.
    for number in lake.listed():
        lake.edit_inventory(number, time_ms=number * DAY_MS)
    lake.back_up()
    assert list(lake.listed()) == list(range(6, 15))
    lake.edit_inventory(14, time_ms=now_ms + 9000 * DAY_MS)
    lake.change()
    assert lake.back_up() == lake.restore() and "a clock is wrong" in str(lake.report["notes"])

    for _ in range(2):
        lake.back_up("--keep=0s")
    kept = {name for name in lake.bucket.under(lake.copy) if not name.startswith(("_nilas/backups/inventories", "_nilas/backups/pages"))}
    assert kept <= {*lake.bucket.under(lake.root), "_nilas/lake.json", "_nilas/catalog.created"}


def test_incomplete_runs_never_expire_the_last_complete_backup(lake):
    moments = nights(lake, 1, "--keep=0s")
    for _ in range(3):
        del lake.objects[lake.orders.manifest_list]
        assert len(lake.run("copy", lake.root, lake.copy, "--allow-incomplete")["incomplete"]) == 1
        lake.change()
    assert list(lake.listed()) == [1, 3, 4] and lake.restore("--backup=1") == moments[1]
    assert lake.restore()[0] == moments[1][0]


@pytest.mark.parametrize("harm", ["lost", "altered"])
def test_a_repeat_repairs_every_object_and_a_restore_notices_it(lake, harm):
    table, data = lake.table("deletes")
    table.commit([table.position_deletes("gone.avro", [(data.path, 0)], "AVRO")])
    lake.publish()
    moment, saved = lake.back_up(), dict(lake.objects)
    names = [it for it in lake.bucket.under(lake.copy) if it.startswith(WAL) or not it.startswith("_nilas/")]

    def damage(name):
        body = lake.objects.pop(f"{lake.copy}/{name}")
        if harm == "altered":
            lake.objects[f"{lake.copy}/{name}"] = body[:-1] + bytes([body[-1] ^ 1])

    for name in (lake.file.path, table.manifest_list, f"{lake.root}/same size", f"{lake.root}/{WAL}"):
        damage(name := name.removeprefix(f"{lake.root}/"))
        assert name in lake.restore(status=1)
        assert bool(lake.listed(status=int(harm == "lost"))[1]["damage"]) == (harm == "lost")
        lake.put_back(saved)
    for name in names:
        damage(name)
    lake.back_up()
    assert f"and {len(names) - 1} more" in str(lake.report["notes"]) and lake.restore("--backup=1") == moment
    lake.check("deletes")


def test_a_file_that_the_source_loses_or_changes_stays_in_the_backup(lake):
    moment = lake.back_up()
    body = lake.objects.pop(lake.file.path)
    assert "the source has lost" in str(lake.run("copy", lake.root, lake.copy)["notes"]) and lake.restore() == moment
    lake.objects[lake.file.path] = bytes(len(body))
    assert lake.back_up() == lake.restore() and "have changed at the source" in str(lake.report["notes"])
    assert lake.restore("--backup=2") == moment


def test_a_changed_file_is_reported_although_a_failed_run_has_copied_it(lake):
    moment = lake.back_up()
    _, lost = lake.table("broken")
    lake.publish()
    del lake.objects[lost.path]
    lake.objects[lake.file.path] = bytes(len(lake.objects[lake.file.path]))
    assert lost.path in lake.run("copy", lake.root, lake.copy, status=1)
    notes = lake.run("copy", lake.root, lake.copy, "--allow-incomplete")["notes"]
    assert any("have changed at the source" in note and lake.file.path in note for note in notes), notes
    assert lake.restore("--backup=1") == moment


def test_a_backup_says_how_to_restore_it_and_a_restore_how_to_start_it(lake):
    def advice(source, destination):
        return nilas("lake", "copy", source, destination, env=environment(lake.origin)).stdout

    assert f"To restore it: nilas lake copy {lake.copy} NEW_DIRECTORY" in advice(lake.root, lake.copy)
    restored = advice(lake.copy, "s3://lake/restored")
    assert "To use it: nilas up" in restored and "To restore it" not in restored


@pytest.mark.sample("lost-inventory")
@pytest.mark.parametrize("part", ["inventory", "page"])
@pytest.mark.parametrize("harm", ["lost", "truncated"])
def test_a_damaged_inventory_is_reported_and_its_backup_is_saved(lake, part, harm):
    moments = nights(lake, 2)
    page = f"{lake.copy}/_nilas/backups/pages/{lake.inventory(2)['groups']['objects'][0]}.json.zst"
    body = lake.objects.pop(path := page if part == "page" else lake.inventory_path(2))
    if harm == "truncated":
        lake.objects[path] = body[:-3]
    assert path in lake.listed(status=1)[2]["damage"] and "backup 2 is damaged" in lake.restore(status=1)
    assert lake.restore("--allow-incomplete") == moments[2] and lake.restore("--backup=1") == moments[1]
    assert lake.back_up() == lake.restore() and "the existing copy is now backup 3" in str(lake.report["notes"])
    assert lake.restore("--backup=3") == moments[2] and lake.restore("--backup=1") == moments[1]


def test_an_inventory_of_a_later_release_is_left_alone(lake):
    nights(lake, 1)
    lake.edit_inventory(1, version=2)
    before = lake.bucket.under(lake.copy) | {"_nilas/lake.json": b""}
    assert "upgrade" in lake.run("copy", lake.root, lake.copy, status=1) and "upgrade" in lake.restore(status=1)
    assert lake.bucket.under(lake.copy) | {"_nilas/lake.json": b""} == before


def test_a_copy_without_an_inventory_gets_one_before_it_is_changed(lake):
    moments = nights(lake, 1)
    lake.remove(f"{lake.copy}/_nilas/backups/")
    identity = json.loads(lake.objects[f"{lake.copy}/_nilas/lake.json"])
    lake.objects[f"{lake.copy}/_nilas/lake.json"] = json.dumps(identity | {"inventory": None, "status": "copying"}).encode()
    lake.objects[f"{lake.copy}/_nilas/databases/half-copied/1/nilas-wal.json"] = b"{}"
    assert lake.listed() == {} and lake.restore() == moments[1]
    assert lake.back_up() == lake.restore() and lake.restore("--backup=1") == moments[1]


def test_a_key_that_may_not_delete_still_makes_backups(lake):
    lake.bucket.intercept = lambda it: refusal(403, "AccessDenied") if it.method == "DELETE" and "team-copy" in it.path else None
    for _ in range(3):
        lake.change()
        report = lake.run("copy", lake.root, lake.copy, "--keep=0s")
    assert "no longer needed stay" in str(report["notes"]) and lake.restore() == lake.content(lake.root)


def test_a_shorter_retention_frees_a_full_destination(lake):
    nights(lake, 5)
    count = len(lake.objects)

    def refuse_when_full(request):
        is_new = request.method == "PUT" and f"s3:/{request.path}" not in lake.objects
        return refusal(400, "QuotaExceeded") if is_new and len(lake.objects) >= count else None

    lake.bucket.intercept = refuse_when_full
    assert "QuotaExceeded" in lake.run("copy", lake.root, lake.copy, status=1)
    lake.back_up("--keep=0s")

    # Objects that the source has deleted move among the earlier versions without needing twice their space.
    count += 1000
    lake.objects.update({f"{lake.root}/many/{number}": b"%d" % number for number in range(100)})
    lake.back_up()
    lake.remove(f"{lake.root}/many/")
    count = len(lake.objects) + 20
    moment = lake.back_up()
    lake.bucket.intercept = lambda _: None
    assert lake.restore() == moment


def test_a_repeat_reads_no_file_of_an_unchanged_lake_and_an_interrupted_one_resumes(lake):
    del lake.objects[f"{lake.root}/{DATABASE}/state.json"]
    lake.run("copy", lake.root, lake.copy, status=1)
    lake.remove(f"{lake.root}/{DATABASE}/")
    read = []
    lake.bucket.intercept = lambda it: read.append(it.path) if it.method == "GET" and not it.query else None
    lake.back_up()
    assert lake.report["files_written"] == 0 and not [it for it in read if it.endswith((".parquet", ".csv"))]
    read.clear()
    lake.back_up()
    assert all("/_nilas/" in path for path in read)
