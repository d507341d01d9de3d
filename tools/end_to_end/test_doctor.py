"""`nilas doctor` finds each planted fault, nothing else, and nothing in a healthy setup."""

import contextlib
import os
import pathlib
import re
import resource
import shutil
import socket
import subprocess
import tempfile

import pytest

from lakehouse import machine, mount, pki, programs
from lakehouse.cli import NILAS, environment, nilas, nilas_json
from lakehouse.node import SERVER, configuration_text, s3_origin
from lakehouse.process import Child, free_ports
from lakehouse.scripted_catalog import ScriptedCatalog
from lakehouse.seaweed import OBJECT_BUCKET, TABLE_BUCKET
from lakehouse.version import MIB
from test_startup import refuse_io_uring, small_memlock

TOKEN, WRONG = "catalog-token-5d1e", "wrong-secret-77aa"
as_root = pytest.mark.skipif(os.geteuid() != 0, reason=machine.NEEDS_ROOT)


class Setup:
    """A healthy configuration with an S3 origin, a catalog and a cache device."""

    def __init__(self, folder, origin, catalog):
        self.folder, self.disk = folder, folder / "cache"
        self.disk.mkdir()
        self.catalog = {"name": "lake", "url": catalog.url, "token": TOKEN}
        self.origin = s3_origin(origin)
        self.keys = {
            **{key: f"127.0.0.1:{port}" for key, port in zip(["server.listen", "server.admin"], free_ports(2))},
            **{f"{tier}.{kind}_bytes": "64MiB" for tier in ("cache", "disk") for kind in ("data", "metadata", "mapping")},
            "server.shards": 1,
            "server.admin_token": TOKEN,
            "disk.path": self.disk,
        }

    def write(self, keys=None):
        path = self.folder / "nilas.toml"
        path.write_text(configuration_text(self.origin | self.keys | (keys or {}), [], [self.catalog]))
        return path

    def findings(self, keys=None, flags=(), **options):
        """By check: status, message and fix. `passed` has the checks without one."""
        report = nilas_json("doctor", "-c", self.write(keys), *flags, status=None, cwd=self.folder, **options)
        assert TOKEN not in str(report) and WRONG not in str(report)
        self.passed = {each["check"] for each in report["checks"] if each["status"] == "ok"}
        return {each["check"]: "{status}: {message} Fix: {fix}".format(**each) for each in report["checks"] if each["fix"]}

    def finds(self, check, pattern, keys=None, **options):
        found = self.findings(keys, **options)
        assert list(found) == [check] and re.search(pattern, found[check]), found

    def node(self, *command):
        log = self.folder / "node.log"
        command = [*(command or [SERVER]), "--config", self.write()]
        return Child("the node", command, log, environment(), ready=lambda: "serves S3" in log.read_text())


@pytest.fixture()
def site(origin):
    # Not pytest's folder, which other users cannot enter.
    with tempfile.TemporaryDirectory(prefix="nilas-doctor-") as folder, ScriptedCatalog() as catalog:
        os.chmod(folder, 0o755)
        catalog.tokens = {TOKEN}
        yield Setup(pathlib.Path(folder), origin, catalog)


def changes(folder):
    return {path: path.stat().st_ctime_ns for path in [folder, *folder.rglob("*")] if path.name != "nilas.toml"}


def test_a_healthy_setup_has_no_finding_and_is_not_changed(site, proxy):
    site.origin = s3_origin(proxy.endpoint)
    path, before, mark = site.write(), changes(site.folder), proxy.mark()
    assert site.findings(flags=["--bucket", OBJECT_BUCKET]) == {}
    assert site.passed >= set("kernel io_uring memlock disk filesystem clock origin catalog credentials".split())
    assert "No problems found" in nilas("doctor", "--config", path).stdout
    assert {each["method"] for each in proxy.since(mark)} == {"GET"}
    for site.origin in ({}, {"origin.path": site.disk}):
        assert site.findings() == {}
    assert changes(site.folder) == before


@pytest.mark.parametrize("has_admin_tls", [False, True])
def test_a_running_node_is_no_finding(site, has_admin_tls):
    site.keys["server.unix_socket"] = site.folder / "s3.sock"
    site.catalog["proxy_listen"] = f"127.0.0.1:{free_ports(1)[0]}"
    if has_admin_tls:
        site.keys |= pki.Certificate(pki.Certificate(is_ca=True)).install(site.folder) | {"tls.admin": True}
    with site.node() as node:
        assert site.findings() == {} and "filesystem" in site.passed
        site.finds("disk", "warning: .*reformatted", {"disk.data_bytes": "48MiB"})
        assert node.stop() == 0
    before = changes(site.disk)
    assert site.findings() == {} and changes(site.disk) == before


def test_the_port_and_device_of_another_node(site):
    with site.node():
        found = site.findings({"server.admin": "127.0.0.1:0"})
    assert set(found) == {"listen", "disk"} and all("another process" in each for each in found.values())


def block_keys(site, bucket=OBJECT_BUCKET):
    return {
        "write_back.path": site.folder / "store",
        "write_back.bytes": "256MiB",
        "write_back.layout": f"{bucket}/doctor/{site.folder.name}.json",
        "block.location": f"s3://{bucket}/doctor/{site.folder.name}",
        "block.listen": f"127.0.0.1:{free_ports(1)[0]}",
        "block.unix_socket": site.folder / "nbd.sock",
    }


@pytest.mark.parametrize("key", ["block.listen", "block.unix_socket", "catalog.0.proxy_listen"])
def test_the_doctor_and_the_check_find_every_taken_listener(site, key):
    site.keys |= block_keys(site)
    with socket.create_server(("127.0.0.1", 0)) as port, socket.create_server(str(site.folder / "taken"), family=socket.AF_UNIX):
        taken = site.folder / "taken" if key.endswith("socket") else f"127.0.0.1:{port.getsockname()[1]}"
        (site.catalog if key.startswith("catalog") else site.keys)[key.removeprefix("catalog.0.")] = taken
        site.finds("listen", f"{key}.*another process.*Fix: .*set {key}")
        check = subprocess.run([SERVER, "--config", site.write(), "--check"], env=environment(), capture_output=True, text=True)
    assert check.returncode == 1 and re.search(f"error: .*{key}.*another process", check.stdout), check.stdout


def test_the_nbd_listeners_of_a_running_node_are_no_finding(site):
    site.keys |= block_keys(site)
    with site.node():
        assert "listen" not in site.findings()


@pytest.mark.parametrize("key", ["write_back.layout", "block.location", "wal"])
def test_a_missing_bucket_that_the_node_writes_to(site, key):
    site.keys |= block_keys(site)
    stream = {"name": "orders", "connection": f"host=127.0.0.1 port={free_ports(1)[0]} user=nilas", "location": "s3://absent/wal"}
    absent = block_keys(site, "absent") | {"wal": [stream]}
    assert "origin" not in site.findings()
    assert re.search(f"no bucket .absent. .{key}.*Fix: Create", site.findings({key: absent[key]})["origin"])


@pytest.mark.parametrize("key, buckets", [("buckets.allow", [TABLE_BUCKET]), ("buckets.read_only", [OBJECT_BUCKET])])
def test_a_location_that_the_configuration_forbids(site, key, buckets):
    site.finds("config", f"block.location.*{key}.*Fix: .*{key}", block_keys(site) | {key: buckets})


@pytest.mark.parametrize("other", ["server.listen", "server.admin", "catalog.1.proxy_listen"])
def test_a_catalog_proxy_on_the_port_of_another_listener(site, other):
    site.catalog["proxy_listen"] = site.keys.get(other, f"127.0.0.1:{free_ports(1)[0]}")
    catalogs = [site.catalog] if other in site.keys else [site.catalog, site.catalog | {"name": "second"}]
    (path := site.write()).write_text(configuration_text(site.origin | site.keys, [], catalogs))
    report = nilas("doctor", "--config", path, status=1).stdout
    assert report.count("share a port") == 1 and other in report, report


def test_a_suggestion_ends_with_its_question_mark(site):
    site.finds("config", r"did you mean server.shards\? Fix", {"server.shard": 1})


def test_small_memlock(site):
    found = site.findings(preexec_fn=small_memlock)
    assert re.search("16 KiB.*Fix: .*ulimit -l.*LimitMEMLOCK", found.pop("memlock"))
    # Without CAP_IPC_LOCK the trial ring fails as well.
    assert all("LimitMEMLOCK" in each for each in found.values()), found
    assert site.findings({"server.ring": "epoll"}, preexec_fn=small_memlock) == {}


@as_root
def test_the_advised_memlock_is_enough_for_an_unprivileged_node(site):
    site.keys |= {"server.shards": 4, "server.ring": "io_uring", "server.pin": False}
    del site.keys["disk.path"], site.keys["disk.data_bytes"], site.keys["disk.metadata_bytes"], site.keys["disk.mapping_bytes"]
    fix = re.search("`(ulimit.*?)`", site.findings(preexec_fn=small_memlock)["memlock"])[1]
    # The kernel counts locked memory by user, so this one is nobody else's.
    script = f'{fix}; exec setpriv --reuid={1_000_000 + os.getpid()} "$@"'
    with site.node("bash", "-ec", script, "-", shutil.copy(SERVER, site.folder)) as node:
        assert "4 shards on io_uring" in node.text()


@pytest.mark.parametrize(("ring", "status"), [("auto", "warning"), ("io_uring", "error")])
def test_io_uring_denied(site, ring, status):
    pattern = f"{status}: .*seccomp.*Fix: Allow io_uring_setup"
    site.finds("io_uring", pattern, {"server.ring": ring}, preexec_fn=refuse_io_uring)
    assert "fix: Allow" in nilas("doctor", "-c", site.write(), preexec_fn=refuse_io_uring, status=1).stdout


def test_few_open_files(site):
    site.finds("limits", "LimitNOFILE", preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_NOFILE, (256, 256)))


def test_cache_on_tmpfs_with_and_without_a_running_node(site):
    with mount.tmpfs(site.disk, 256 * MIB):
        for running in (contextlib.nullcontext, site.node):
            with running():
                site.finds("filesystem", "O_DIRECT.*tmpfs.*Fix: Set disk.path to a directory on ext4")


def test_missing_directories(site):
    gone = site.folder / "gone"
    site.finds("disk", f"error: .*does not exist.*mkdir -p {gone}", {"disk.path": gone})
    site.origin = {"origin.path": gone}
    site.finds("origin", f"error: .*does not exist.*mkdir -p {gone}")


@as_root
def test_directories_that_the_servers_user_cannot_write(site):
    site.keys["server.user"] = "nobody"
    site.finds("disk", "Permission denied.*Fix: Give this user permission")
    site.disk.chmod(0o777)
    site.origin = {"origin.path": "/usr"}
    site.finds("origin", "Permission denied.*Fix: Give this user write permission")


def test_read_only_filesystem(site):
    with mount.mounted(site.disk, "--bind", "-o", "ro", site.disk):
        site.finds("disk", "Read-only.*Fix: Remount")


def test_devices_smaller_than_the_budget(site):
    site.finds("disk", "MiB free.*Fix: Free some space.*disk.data_bytes", {"disk.data_bytes": "900TiB"})
    with mount.block_device(mount.sparse_file(site.folder / "image", 32 * MIB)) as device:
        site.finds("disk", f"has {32 * MIB} bytes.*Fix: Lower the disk budgets.*disk.data_bytes", {"disk.path": device})


@pytest.mark.parametrize("flags", [[], ["--bucket", OBJECT_BUCKET]])
@pytest.mark.parametrize("key", ["origin.secret_key", "origin.access_key"])
def test_wrong_origin_credentials(site, key, flags):
    site.finds("origin", f"error: .*403.*Fix: Correct .*{key}", {key: WRONG}, flags=flags)


def test_missing_origin_credentials_and_bucket(site):
    site.finds("origin", "NoSuchBucket.*create it", {"buckets.allow": ["absent"]})
    del site.origin["origin.access_key"], site.origin["origin.secret_key"]
    site.finds("origin", "no credentials.*AWS_ACCESS_KEY_ID")


def test_unreachable_origins(site):
    closed = f"http://127.0.0.1:{free_ports(1)[0]}"
    site.finds("origin", "refused.*Fix: Check origin.endpoint", {"origin.endpoint": closed})
    for kind in ("s3", "gcs"):
        group = {"buckets": ["far"], "kind": kind, "endpoint": closed, "credentials": "anonymous"}
        site.finds("origin", "Fix: .*bucket_group.0", {"bucket_group": [group]})
    with socket.create_server(("127.0.0.1", 0)) as silent:
        keys = {"origin.endpoint": f"http://127.0.0.1:{silent.getsockname()[1]}"}
        assert "No response" in site.findings(keys, ["--timeout", "200ms"])["origin"]


@pytest.mark.parametrize(
    ("offset", "expected"),
    [("+20m", "error: .* 20 min ahead"), ("-20m", "error: .* 20 min behind"), ("+5m", "warning: .* 5 min ahead")],
)
def test_clock_off(site, offset, expected):
    try:
        faketime = programs.debian("faketime")
    except programs.Missing as missing:
        pytest.skip(str(missing))
    found = site.findings(command=[faketime, "-m", "--exclude-monotonic", "-f", offset, NILAS])
    assert re.search(expected, found["clock"])
    assert all("NTP" in each for each in found.values()), "the origin's refusal is blamed on the clock, too"


def test_wrong_catalog_token(site):
    site.catalog["token"] = WRONG
    site.finds("catalog", "error: .*401.*Fix: Set catalog.token")
    site.catalog["url"] = f"http://127.0.0.1:{free_ports(1)[0]}"
    site.finds("catalog", "Fix: Check catalog.url")


def test_a_real_catalog_with_right_and_wrong_credentials(site, seaweed, origin):
    lake = {"name": "lake", "url": seaweed.catalog_url, "warehouse": f"s3://{TABLE_BUCKET}"}
    site.catalog = lake | {"oauth2_client_id": origin.access_key, "oauth2_client_secret": origin.secret_key}
    assert site.findings() == {}
    site.catalog["oauth2_client_secret"] = WRONG
    site.finds("catalog", "Fix: .*oauth2_client_secret")
    site.catalog = lake | {"token": WRONG}
    site.finds("catalog", "Fix: Set catalog.token")


def test_invalid_configuration(site):
    site.finds("config", "did you mean .*data_bytes", {"cache.data_byte": "1GiB"})
    site.finds("memory", "Fix: Lower cache.data_bytes", {"cache.data_bytes": "100TiB"})
