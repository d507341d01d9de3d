"""`nilas ls`, `head`, `get` and `put` through a node, checked at the origin."""

import json
import os
import random
import signal
import subprocess
import uuid

import pytest

from conftest import HAS_NODE
from lakehouse import pki
from lakehouse.cli import NILAS, SECONDS_MAX, Terminal, environment, nilas, nilas_json
from lakehouse.client import until
from lakehouse.process import free_ports
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.version import MIB

pytestmark = pytest.mark.skipif(not HAS_NODE, reason="a node's clients")
BODY = random.Random(1).randbytes(26 * MIB)


@pytest.fixture(scope="module")
def env(start_behind, tmp_path_factory):
    """For a node that serves HTTPS."""
    root, folder = pki.Certificate(is_ca=True), tmp_path_factory.mktemp("pki")
    node = start_behind(keys=pki.Certificate(root).install(folder), ca_bundle=pki.write(folder / "ca.pem", root.pem))
    return environment(node.endpoint)


@pytest.fixture()
def faulty(proxy):
    """For the recorder itself: a node would hide its faults."""
    yield environment(proxy.endpoint)
    proxy.lift()


@pytest.fixture(scope="module")
def s3(origin):
    return origin.boto3()


@pytest.fixture()
def key():
    return f"cli/{uuid.uuid4().hex}/object"


def url(key):
    return f"s3://{OBJECT_BUCKET}/{key}"


def uploads(s3, key):
    return s3.list_multipart_uploads(Bucket=OBJECT_BUCKET, Prefix=key).get("Uploads")


@pytest.mark.parametrize(("size", "parts"), [(0, ""), (1000, ""), (10 * MIB, "2"), (26 * MIB, "6")])
def test_a_file_goes_up_and_comes_back(env, s3, key, tmp_path, size, parts):
    file = tmp_path / "object"
    file.write_bytes(BODY[:size])
    put = nilas_json("put", file, url(key).removesuffix("object"), "--part-size=5MiB", "--content-type=a/b", env=env)
    stored = s3.get_object(Bucket=OBJECT_BUCKET, Key=key)
    assert stored["Body"].read() == BODY[:size] and stored["ETag"].strip('"').partition("-")[2] == parts
    head = nilas_json("head", url(key), env=env)
    assert (put["bytes"], put["etag"]) == (head["size"], head["etag"]) == (size, stored["ETag"])
    assert head["headers"]["content-type"] == "a/b"
    file.write_text("old")
    assert nilas_json("get", url(key), ".", env=env, cwd=tmp_path)["bytes"] == size
    assert file.read_bytes() == BODY[:size] and os.listdir(tmp_path) == ["object"]


@pytest.mark.long
def test_an_object_larger_than_the_commands_memory_is_streamed(origin, s3, key):
    limited = f"prlimit --data={128 * MIB} {NILAS}"
    data = f"head -c {200 * MIB} /dev/zero"
    script = f"{data} | {limited} put - {url(key)} --part-size 5MiB; {limited} get {url(key)} | cmp - <({data})"
    nilas(command=["bash", "-eo", "pipefail", "-c", script], env=environment(origin))
    s3.delete_object(Bucket=OBJECT_BUCKET, Key=key)


def test_ranges(env, key, tmp_path):
    nilas("put", "-", url(key), input="0123456789", env=env)
    for wanted, expected in {"2-4": "234", "7-": "789", "-2": "89", "8-99": "89"}.items():
        assert nilas("get", url(key), "--range", wanted, env=env).stdout == expected
    nilas("get", url(key), "new", "--range=0-0", env=env, cwd=tmp_path)
    assert (tmp_path / "new").read_text() == "0"
    assert "416" in nilas("get", url(key), "--range=10-", env=env, status=1).stderr
    nilas("get", url(key), "--range=4-2", env=env, status=2)


def test_listings_are_paged_and_keys_are_literal(env, key):
    keys = sorted(f"{key}/{name}" for name in ["a b ", "a+b", "a%20b", "<&>?#", "日本", "d/1", "d/2"])
    for each in keys:
        nilas("put", "-", url(each), input="x", env=env)

    def listed(*arguments):
        lines = nilas("ls", "--json", *arguments, env=env).stdout.splitlines()
        return [(each["type"], each["name"]) for each in map(json.loads, lines)]

    assert listed(url(key), "-r", "--page-size=2") == [("object", each) for each in keys]
    assert listed(url(key + "/")) == [("prefix", f"{key}/d/")] + [("object", each) for each in keys if "/d/" not in each]
    assert listed(url(key + "/none")) == [] and ("bucket", OBJECT_BUCKET) in listed()


def test_each_kind_of_error_has_its_exit_code(env, key):
    for arguments, variables, status, expected in [
        (["get", url(key)], {}, 5, "NoSuchKey"),
        (["head", url(key)], {}, 5, "404"),
        (["ls", "s3://no-such-bucket"], {}, 5, "NoSuchBucket"),
        (["ls"], {"AWS_SECRET_ACCESS_KEY": "wrong"}, 4, "SignatureDoesNotMatch"),
        (["ls", "--no-sign-request"], {}, 4, "403"),
        (["ls"], {"AWS_CA_BUNDLE": ""}, 3, "--ca-bundle"),
        (["ls", f"--endpoint=http://127.0.0.1:{free_ports(1)[0]}"], {}, 3, "--endpoint"),
        (["put", "no-such-file", url(key)], {}, 2, "no-such-file"),
        (["put", "-", url("")], {}, 2, "whole key"),
        (["get", url(key), "--json"], {}, 2, '"kind":"invalid_input"'),
    ]:
        done = nilas(*arguments, env=env | variables, status=status)
        assert expected in done.stderr and not done.stdout, done
    assert "AWS_ACCESS_KEY_ID" in nilas("ls", status=4).stderr


def test_a_profile_supplies_credentials(origin, tmp_path):
    file = tmp_path / "credentials"
    file.write_text(f"[lake]\naws_access_key_id={origin.access_key}\naws_secret_access_key={origin.secret_key}\n")
    ls, env = ["ls", url("none"), "--profile=lake", "--endpoint", origin.url], environment(AWS_SHARED_CREDENTIALS_FILE=file)
    nilas(*ls, env=env)
    nilas(*ls, env=env | {"AWS_ACCESS_KEY_ID": "ignored", "AWS_SECRET_ACCESS_KEY": "wrong"})
    assert "no [profile laek]" in nilas("ls", "--profile=laek", env=environment(origin), status=4).stderr


def test_a_broken_or_interrupted_download_keeps_the_old_file(faulty, proxy, s3, key, tmp_path):
    s3.put_object(Bucket=OBJECT_BUCKET, Key=key, Body=BODY[:MIB])
    (tmp_path / "object").write_text("old")
    proxy.play({"fault": "cut", "after_bytes": 300_000})
    nilas("get", url(key), tmp_path, env=faulty, status=1)
    proxy.play({"fault": "stall", "after_bytes": 300_000})
    with Terminal("get", url(key), tmp_path, env=faulty) as terminal:
        terminal.expect(b"of 1.00 MiB")
        terminal.type(b"\x03")
        assert terminal.wait() == 130
    assert [path.read_text() for path in tmp_path.iterdir()] == ["old"]


def test_a_failed_part_is_retried_and_a_failed_upload_is_aborted(faulty, proxy, s3, key):
    rule = {"fault": "status", "status": 503, "method": "PUT"}
    for times, status in [(2, 0), (100, 1)]:
        proxy.play(rule | {"times": times})
        nilas("put", "-", url(key), "--part-size=5MiB", input=BODY[: 6 * MIB], text=False, env=faulty, status=status)
        assert proxy.met()[0] >= 2 and not uploads(s3, key)


def test_an_expired_token_exits_like_any_denied_request(faulty, proxy, key):
    proxy.play({"fault": "status", "status": 400, "code": "ExpiredToken"})
    assert "AWS_SESSION_TOKEN" in nilas("get", url(key), "-", env=faulty, status=4).stderr


def test_an_interrupted_upload_is_aborted(env, s3, key):
    with subprocess.Popen([NILAS, "put", "-", url(key), "--part-size=5MiB"], stdin=subprocess.PIPE, env=env) as put:
        put.stdin.write(BODY[: 7 * MIB])
        put.stdin.flush()
        until("the upload exists", lambda: uploads(s3, key), SECONDS_MAX)
        put.send_signal(signal.SIGINT)
        # As Ctrl-C does to the writer of a pipeline: the truncated input must not become an object.
        put.stdin.close()
        assert put.wait(SECONDS_MAX) == 130
    assert not uploads(s3, key)
    nilas("head", url(key), env=env, status=5)


def test_binary_data_is_kept_off_a_terminal(env, key):
    nilas("put", "-", url(key), input="\x1b]0;title\x07", env=env)
    with Terminal("get", url(key), env=env) as terminal:
        assert terminal.wait() == 2 and b"\x1b" not in terminal.output


def test_dev_stdout_is_appended_to_and_not_replaced(env, key, tmp_path):
    nilas("put", "-", url(key), input="new", env=env)
    (tmp_path / "all").write_text("old")
    with open(tmp_path / "all", "a") as file:
        nilas("get", url(key), "/dev/stdout", env=env, stdout=file)
    assert (tmp_path / "all").read_text() == "oldnew"


def test_a_replaced_file_keeps_its_mode_and_owner(env, key, tmp_path):
    nilas("put", "-", url(key), input="new", env=env)
    file, owner = tmp_path / "shared", os.geteuid() or 1234
    file.write_text("old")
    file.chmod(0o664)
    os.chown(file, owner, -1)
    nilas("get", url(key), file, env=env, umask=0o077)
    assert (file.read_text(), file.stat().st_mode & 0o777, file.stat().st_uid) == ("new", 0o664, owner)
