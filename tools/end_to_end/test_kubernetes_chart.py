"""The chart's Pods on a real kubelet, with the Dockerfile's image: once as documented, and once with TLS and a store."""

import concurrent.futures
import json
import os

import pytest

from lakehouse.kubernetes_cluster import one_node_cluster
from lakehouse.kubernetes_release import Release

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800)]

STORE = {"path": "/var/cache/nilas/nilas.store", "bytes": "1GiB", "layout": "lake/layout.json"}
# Tables need the catalog, which is unavailable while the platform's Pod is replaced. So the load runs while the others are.
LOAD = """
while [ ! -e stop ]; do
    nilas sql 'INSERT INTO shop.ticks VALUES (1)' >/dev/null
    echo tick >>ticks
    nilas put ticks s3://lake/ticks >/dev/null
    nilas get s3://lake/ticks | cmp - ticks
    sleep 0.5
done
wc -l <ticks
"""
CONTAINER = """
mkdir api
cat >api/deployment.toml <<END
name = "api"
kind = "container"
placement = "kubernetes"
main = "server.py"
cpu = 0.5
idle = "5s"
grants = { read = ["shop.cups"], databases = ["visits"] }
END
cat >api/server.py <<END
import http.server, os, subprocess, nilas

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        [row] = nilas.connect().sql("SELECT cups FROM shop.cups")
        statement = f"UPDATE total SET cups = cups + {row['cups']} RETURNING cups"
        body = subprocess.check_output(["psql", os.environ["NILAS_DATABASE_VISITS_URL"], "-XAtqc", statement])
        self.send_response(200)
        self.end_headers()
        self.wfile.write(body)

http.server.ThreadingHTTPServer(("", int(os.environ["PORT"])), Handler).serve_forever()
END
nilas sql 'CREATE TABLE shop.cups AS SELECT 3 AS cups'
nilas db create visits --placement kubernetes --idle 20s --cpu 0.5
psql "$(nilas db url visits)" -c 'CREATE TABLE total AS SELECT 0 AS cups'
nilas deploy api
"""


@pytest.fixture(scope="module")
def cluster():
    with one_node_cluster() as started:
        yield started


@pytest.fixture(scope="module", params=["documented", "tls_and_store"])
def release(cluster, request, tmp_path_factory):
    is_full = request.param == "tls_and_store"
    values = {f"config.write_back.{key}": value for key, value in STORE.items()} if is_full else {}
    with Release(cluster, tmp_path_factory.mktemp("release"), values, has_tls=is_full) as installed:
        installed.run("nilas sql 'CREATE SCHEMA shop'")
        yield installed


def value(release, sql):
    return release.run(f'nilas sql --format csv "{sql}"').splitlines()[-1]


def test_the_pods_serve_an_s3_read_and_a_query(release):
    text = os.urandom(100_000).hex()
    release.origin.boto3().put_object(Bucket="lake", Key="object", Body=text.encode())
    assert release.run("nilas get s3://lake/object") == text
    release.run(r"printf 'city,cups\nOslo,4\nTurku,3\nOslo,5\n' >coffee.csv; nilas ingest --create shop.coffee coffee.csv")
    assert value(release, "SELECT sum(cups) FROM shop.coffee WHERE city = 'Oslo'") == "9"
    assert "warning  platform" not in release.kubectl("exec nilas-0 -- nilas doctor")
    statuses = [pod["status"]["containerStatuses"][0] for pod in release.cluster.items(release.home, "pods")]
    assert [it["restartCount"] for it in statuses] == [0] * 5


def test_replacing_the_nodes_and_the_query_process_fails_no_request(release):
    release.run("nilas sql 'CREATE TABLE shop.ticks (tick int)'")
    with concurrent.futures.ThreadPoolExecutor() as pool:
        load = pool.submit(release.run, LOAD)
        try:
            for verb in ("restart", "status"):
                release.kubectl(f"rollout {verb} statefulset/nilas deployment/nilas-query")
        finally:
            release.run("touch stop")
        assert load.result() == value(release, "SELECT count(*) FROM shop.ticks")


def test_the_documented_database_and_worker_run_in_pods(release):
    release.run(release.example)
    [database] = json.loads(release.run("nilas db list --json"))["databases"]
    assert database["wal"] == ("streaming" if release.scheme == "https" else "archiving")
    # The node has two cores, and the worker requests one.
    release.run("nilas db delete app; nilas run orders --wait; nilas undeploy orders")
    assert value(release, "SELECT max(cups) FROM example.orders WHERE city = 'Lima'") == "5"
    release.wait_for_no_pods(release.pods)


def test_the_platform_runs_nothing_in_its_own_pod(release):
    release.run("nilas init local")
    for command in ("nilas deploy local", "nilas db create local"):
        assert "kubernetes" in release.run(f"! {command} 2>&1")


def test_a_container_and_its_database_keep_their_data_through_an_upgrade_and_sleep(release):
    release.run(CONTAINER)
    options = '-sS --fail-with-body --user "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" --connect-to ::nilas-platform:9005'
    request = f"curl {options} {release.scheme}://api.apps.example.com/"
    assert release.run(request) == "3"
    release.upgrade("podAnnotations.upgraded=yes")
    assert release.run(request) == "6"
    release.wait_for_no_pods(release.pods)
    assert release.run(request) == "9"
    release.run("nilas undeploy api; nilas db delete visits")
    release.wait_for_no_pods(release.pods)


def test_a_database_outlives_the_release_and_then_its_claim(release):
    release.run("nilas db create ledger --placement kubernetes --idle 20s --cpu 0.5")
    psql = f"psql '{release.run('nilas db url ledger')}' -XAtqc"
    release.run(f"{psql} 'CREATE TABLE entries AS SELECT 1 AS entry'")
    release.reinstall()
    release.run(f"{psql} 'INSERT INTO entries VALUES (2)'")
    release.wait_for_no_pods(release.pods)
    release.administer(f"kubectl --namespace {release.pods} delete pvc --selector nilas/deployment=ledger")
    assert "nilas db recover" in release.run(f"! {psql} 'TABLE entries' 2>&1")
    release.run("nilas db recover ledger")
    assert release.run(f"{psql} 'TABLE entries ORDER BY 1'").split() == ["1", "2"]
    release.run("nilas db delete ledger")
