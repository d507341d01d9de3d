"""The store of the only member that outlived an origin outage, and its bucket.

Three of four members stopped during the outage, and their stores were erased. They deposited their copies of the logs with
the fourth, so the dirty objects can be recovered only through those deposits. Like `write_back`, this module runs in a
private network namespace.
"""

import json
import pathlib
import sys
import urllib.error
from typing import Any

from ..cli import admin
from ..client import until
from ..cluster import Cluster, Member, concurrently
from ..node import STORE_STILL_NEEDED
from ..seaweed import OBJECT_BUCKET
from ..write_back import WRITE_BACK_KEYS, refused_uploads
from . import write_back
from .binaries import SECONDS_MAX, Binaries, content, read_json, write_json
from .device import in_namespace
from .write_back import PREFIX

LAYOUT_KEY = "layout.json"
SETTINGS = WRITE_BACK_KEYS | {
    "write_back.layout": f"{OBJECT_BUCKET}/{LAYOUT_KEY}",
    "write_back.stop_timeout": "15s",
    "cache.data_bytes": "64MiB",
    "server.shards": 1,
}
SURVIVOR, LEAVERS, NEWCOMER = "a", ["b", "c", "d"], "e"
# The objects travel in the logs, since a deposit has no fragments. They are enough to be in the logs of every member.
OBJECTS, OBJECT_BYTES = 40, 1_000
OUTAGE = {"fault": "status", "status": 503, "code": "ServiceUnavailable", "prefix": "/"}
# Record 0 of term 0 of the log 2⁶⁴ − 1, as `postcard` encodes that key.
DEPOSITS_KEY = b"\x02" + b"\xff" * 9 + b"\x01\x00\x00"


def record(binaries: Binaries, folder: pathlib.Path, release: pathlib.Path) -> None:
    recorded = in_namespace(__name__, "write", binaries, folder, release)
    assert DEPOSITS_KEY in _store(folder, SURVIVOR).read_bytes(), "the store has no deposits"
    write_json(release / "deposits.json", recorded)
    write_back.pack_store(_store(folder, SURVIVOR), release / "deposits.xz")


def read(binaries: Binaries, folder: pathlib.Path, release: pathlib.Path) -> Any:
    """Starts a member on the release's store, and one with an empty store.

    Returns the objects as they are `served` while uploads are refused, and those that are `uploaded` after that.
    """
    write_back.unpack_store(release / "deposits.xz", _store(folder, SURVIVOR))
    return in_namespace(__name__, "read", binaries, folder, release)


def _store(folder: pathlib.Path, name: str) -> pathlib.Path:
    return folder / f"{name}.store"


def _form(cluster: Cluster, names: list[str]) -> None:
    for name in names:
        cluster.start(name, {"write_back.path": _store(cluster.folder, name)})
    cluster.form()


def _has_all_partitions(node: Member) -> bool:
    try:
        status = json.loads(node.admin("/admin/write-back"))
    except urllib.error.HTTPError as error:
        if error.code != 503:
            raise
        return False
    return bool(status["policies"] and status["is_backlog_complete"] and not status["unavailable_partitions"])


def _write(binaries: Binaries, folder: pathlib.Path) -> dict[str, Any]:
    with (
        write_back.start_origin(folder) as (origin, proxy),
        Cluster(proxy.endpoint, folder, SETTINGS, server=binaries.folder / "nilas-server") as cluster,
    ):
        _form(cluster, [SURVIVOR, *LEAVERS])
        survivor = cluster[SURVIVOR]
        binaries.run("nilas", "write-back", "enable", f"{OBJECT_BUCKET}/{PREFIX}", "--tolerate=1", admin(survivor))
        until("the partitions are open", lambda: all(map(_has_all_partitions, cluster)), SECONDS_MAX)
        proxy.play(*refused_uploads(PREFIX))
        s3 = survivor.endpoint.boto3()
        for key in (f"{PREFIX}{number}" for number in range(OBJECTS)):
            s3.put_object(Bucket=OBJECT_BUCKET, Key=key, Body=content(key, OBJECT_BYTES), **write_back.HEADERS)
        objects = write_back.describe(survivor.endpoint)
        proxy.play(OUTAGE)
        statuses = concurrently(*(cluster[name].stop_for_status for name in LEAVERS))
        assert set(statuses) == {STORE_STILL_NEEDED}, cluster.describe()
        survivor.kill()
        bucket = write_back.dump_bucket(origin)
        layout = json.load(origin.boto3().get_object(Bucket=OBJECT_BUCKET, Key=LAYOUT_KEY)["Body"])
    assert len(objects) == OBJECTS and not objects.keys() & bucket.keys()
    replicas = [{it["node"] for it in log["active"]["replicas"]} for log in layout["logs"].values()]
    assert set(LEAVERS) in replicas, "every log has a replica at the survivor"
    return {"settings": SETTINGS, "bucket": bucket, "objects": objects}


def _read(binaries: Binaries, folder: pathlib.Path, release: pathlib.Path) -> dict[str, Any]:
    recorded = read_json(release / "deposits.json")
    with (
        write_back.start_origin(folder) as (origin, proxy),
        Cluster(proxy.endpoint, folder, recorded["settings"], server=binaries.folder / "nilas-server") as cluster,
    ):
        write_back.fill_bucket(origin, recorded["bucket"])
        proxy.play(*refused_uploads(PREFIX))
        _form(cluster, [SURVIVOR, NEWCOMER])
        until("the partitions are recovered", lambda: all(map(_has_all_partitions, cluster)), SECONDS_MAX)
        served = write_back.describe(cluster[NEWCOMER].endpoint)
        proxy.lift()
        binaries.run("nilas", "write-back", "flush", admin(cluster[NEWCOMER]))
        for node in cluster:
            node.kill()
        return {"served": served, "uploaded": write_back.describe(origin)}


def main(action: str, *paths: str) -> None:
    binaries, folder, release = map(pathlib.Path, paths)
    result = _write(Binaries(binaries), folder) if action == "write" else _read(Binaries(binaries), folder, release)
    print(json.dumps(result))


if __name__ == "__main__":
    main(*sys.argv[1:])
