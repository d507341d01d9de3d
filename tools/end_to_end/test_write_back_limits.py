"""Bursts beyond the stores' room, other spellings of protected keys, and what the status says of keys that are held up."""

import collections
import contextlib
import functools
import json
import random
import re
import urllib.parse
import uuid

import pytest
import requests

from lakehouse.cli import admin, nilas
from lakehouse.client import Client, target
from lakehouse.cluster import concurrently, wait_until
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.write_back import WriteBackCluster, delayed_uploads, refused_uploads

pytestmark = pytest.mark.usefixtures("needs_node")

PREFIX = "limits/"
HOLD_MS = 15 * 60 * 1000


@pytest.fixture(scope="module")
def cluster(origin, tmp_path_factory):
    """Two nodes, so each store gets all of each object. The last test kills one."""
    with WriteBackCluster(origin, tmp_path_factory.mktemp("limits"), {"cache.ambiguous_write_hold": None}) as cluster:
        cluster.form("a", "b")
        cluster.enable(f"{OBJECT_BUCKET}/{PREFIX}")
        yield cluster


@pytest.fixture()
def folder():
    return f"{PREFIX}{uuid.uuid4().hex}/"


def wait_for_empty_stores(cluster):
    cluster.flush()
    cluster.wait_for(lambda report: all(store["used_bytes"] < 1 << 20 for store in report["stores"]))


@pytest.mark.sample("objects")
@pytest.mark.parametrize("kind", ["objects", "parts", "short"])
def test_a_burst_beyond_the_stores_room_is_relayed(kind, cluster, folder):
    count, length = (180, 1 << 20) if kind == "short" else (8, 22 << 20)
    body, nodes, s3 = random.randbytes(length), cluster.running() * count, cluster["a"].endpoint.boto3()
    keys = [f"{folder}{number}" for number in range(count)]
    if kind == "parts":
        upload = {"Bucket": OBJECT_BUCKET, "Key": keys[0]}
        upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
        keys = [f"{keys[0]}?partNumber={number + 1}&uploadId={upload['UploadId']}" for number in range(count)]
    metric = "parts_total" if kind == "parts" else "puts_total"
    before = {path: cluster.total(metric, path) for path in ("staged", "relayed")}
    with cluster.faults(*delayed_uploads(folder, 1000)):
        responses = concurrently(*(functools.partial(node.ask, "PUT", key, body=body) for node, key in zip(nodes, keys)))
    assert collections.Counter(response.status for response in responses) == {200: count}
    if kind == "parts":
        parts = [{"PartNumber": number, "ETag": response.headers["etag"]} for number, response in enumerate(responses, 1)]
        s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
    elif kind == "objects":
        assert all(cluster.total(metric, path) > before[path] for path in before)
    wait_for_empty_stores(cluster)
    listed = cluster.direct.boto3().list_objects_v2(Bucket=OBJECT_BUCKET, Prefix=folder)["Contents"]
    assert sum(entry["Size"] for entry in listed) == count * length
    assert kind == "parts" or {entry["ETag"] for entry in listed} == {responses[0].headers["etag"]}


def test_the_room_of_an_upload_that_breaks_off_is_released(cluster, folder):
    def is_written_back():
        staged = cluster.total("puts_total", "staged")
        cluster["b"].write(f"{folder}whole", bytes(20 << 20))
        return cluster.total("puts_total", "staged") > staged

    with contextlib.closing(Client(cluster["a"].endpoint, timeout=1)) as client:
        with pytest.raises(TimeoutError):
            client.ask("PUT", target(f"{folder}cut"), {"Content-Length": str(105 << 20)}, b"only the start")
        wait_until(lambda: not is_written_back(), cluster.describe)
    wait_until(is_written_back, cluster.describe)
    wait_for_empty_stores(cluster)


def spellings(key):
    directory, _, name = key.rpartition("/")
    return [f"{directory}//{name}", f"/{key}", f"{directory}\\{name}"]


def send(node, method, key, headers=None, query=""):
    return node.ask(method, urllib.parse.quote(key) + query, headers, None if method in ("GET", "DELETE") else b"")


def test_no_spelling_of_the_layouts_key_can_be_written(cluster, folder):
    node, key, s3 = cluster["a"], cluster.layout_key, cluster["a"].endpoint.boto3(signature_version="s3v4")
    directory, _, name = key.partition("/")
    node.write(f"{folder}source", b"{}")
    others = [f"{key}/", f"{directory}/./{name}", f"{directory}/x/../{name}", f"x/../../{OBJECT_BUCKET}/{key}"]
    for spelling in spellings(key) + others:
        responses = [
            send(node, "PUT", spelling),
            send(node, "PUT", spelling, {"x-amz-copy-source": target(f"{folder}source")}),
            send(node, "POST", spelling, query="?uploads"),
            send(node, "POST", spelling, query="?uploadId=1"),
        ]
        assert [(it.status, b"write_back.layout" in it.body) for it in responses] == [(403, True)] * 4, spelling
        form = s3.generate_presigned_post(OBJECT_BUCKET, spelling)
        posted = requests.post(form["url"], data=form["fields"], files={"file": b"{}"}, timeout=30)
        assert (posted.status_code, "write_back.layout" in posted.text) == (403, True), spelling
    for spelling in [*spellings(key), *others, directory, f"{directory}/", "/"]:
        assert b"write_back.layout" in send(node, "DELETE", spelling).body, spelling
        for source in (spelling, target(spelling)):
            renamed = send(node, "PUT", "renamed", {"x-amz-rename-source": urllib.parse.quote(source)}, "?renameObject")
            assert b"write_back.layout" in renamed.body, source
        result = s3.delete_objects(Bucket=OBJECT_BUCKET, Delete={"Objects": [{"Key": spelling}]})
        assert [error["Code"] for error in result["Errors"]] == ["AccessDenied"], spelling
    assert send(node, "PUT", f"{key}.bak").status == 200 and send(node, "DELETE", f"/{key}.bak").status == 204
    assert json.loads(cluster.at_origin(key))["policies"]


@pytest.mark.parametrize("spelling", range(3), ids=["doubled", "leading", "backslash"])
def test_another_spelling_of_a_dirty_key_is_ordered_after_its_upload(spelling, cluster, folder):
    """SeaweedFS takes all of them for the key, except for a backslash in DeleteObjects."""
    node, s3 = cluster["b"], cluster["b"].endpoint.boto3()
    operations = {
        "get": (lambda name: s3.get_object(Bucket=OBJECT_BUCKET, Key=name), b"dirty"),
        "put": (lambda name: s3.put_object(Bucket=OBJECT_BUCKET, Key=name, Body=b"later"), b"later"),
        "delete": (lambda name: s3.delete_object(Bucket=OBJECT_BUCKET, Key=name), None),
        "bulk": (lambda name: s3.delete_objects(Bucket=OBJECT_BUCKET, Delete={"Objects": [{"Key": name}]}), None),
    }
    if "\\" in spellings(folder)[spelling]:
        del operations["bulk"]
    for name, (operation, expected) in operations.items():
        key = folder + name
        with cluster.faults({"fault": "status", "status": 503, "code": "SlowDown", "method": "PUT", "path": target(key)}):
            node.write(key, b"dirty")
            cluster.while_refused(functools.partial(operation, spellings(key)[spelling]))
        cluster.flush()
        assert (node.read(key), cluster.at_origin(key)) == (expected, expected), name


def test_the_status_names_the_keys_that_hold_something_up(cluster, folder):
    def holds():
        return {(hold["key"].removeprefix(folder), hold["kind"]): hold for hold in cluster.report()["holds"]}

    node, failing = cluster["a"], {"fault": "status", "status": 500, "method": "PUT", "times": 1}
    rules = [failing | {"path": target(folder + name)} for name in ("deleted", "uploaded", "tagged")]
    with cluster.faults(*rules, *refused_uploads(f"{folder}throttled")):
        for name in ("deleted", "uploaded", "throttled"):
            node.write(folder + name, b"dirty")
        assert node.ask("PUT", f"{folder}tagged", {"x-amz-tagging": "path=relayed"}, b"relayed").status >= 500
        wait_until(lambda: ("deleted", "unresolved") in holds(), cluster.describe)
        assert node.ask("DELETE", f"{folder}deleted").status == 204
        expected = {("deleted", "delayed"), ("uploaded", "unresolved"), ("tagged", "relayed"), ("throttled", "retrying")}
        wait_until(lambda: set(holds()) == expected, holds)
        for (_, kind), hold in holds().items():
            assert hold["until_ms"] is None if kind == "retrying" else HOLD_MS / 2 < hold["remaining_ms"] <= HOLD_MS, hold
        text = cluster.command("status").stdout
        assert re.search(rf"{folder}deleted +in 1[45]m.* an earlier upload may still reach the origin", text), text
    with cluster.faults(*refused_uploads(f"{folder}many/")):
        for number in range(40):
            node.write(f"{folder}many/{number}", b"dirty")
        cluster.wait_for(lambda report: len(report["holds"]) == 32 and report["holds_omitted"])


def test_a_backlog_that_cannot_be_known_is_not_called_empty(cluster):
    node = cluster["a"]
    assert cluster.report()["is_backlog_complete"]
    wait_until(lambda: node.stats()["write_back"]["is_backlog_complete"], cluster.describe)
    # Without the origin, the other node's partitions cannot be taken over.
    with cluster.faults({"fault": "status", "status": 503, "code": "SlowDown", "method": "PUT"}):
        cluster["b"].kill()
        cluster.wait_for(lambda report: len(report["stores"]) == 1)
        assert not cluster.report()["is_backlog_complete"] and not node.stats()["write_back"]["is_backlog_complete"]
        text = cluster.command("status").stdout
        assert re.search(r"Backlog +unknown", text) and text.index("check its network") < text.index("accept-loss"), text
        assert re.search(r"Backlog +unknown", nilas("status", admin(node), status=None).stdout)
        node.kill()
