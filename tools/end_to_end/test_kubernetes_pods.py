"""Workers, containers and databases as Pods on a real kubelet give the same results as locally, also under faults."""

import json
import subprocess

import psycopg
import pytest

from lakehouse import images, packages, postgres, programs, runs
from lakehouse.containers import Container
from lakehouse.databases import Database, streaming, wait_for_leader
from lakehouse.deployment import tool
from lakehouse.kubernetes_cluster import HOST, one_node_cluster
from lakehouse.pods import IN_PODS, platform_with_pods
from lakehouse.runs import output, python, run_once, shell
from test_containers import scale_through_a_revision, start_with_a_burst
from test_gateway_sockets import outlive_replicas

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800)]

# Six replicas must fit on a node with two cores.
SMALL = {"placement": "kubernetes", "cpu": 0.2}
WORKER = IN_PODS + "cpu = 0.5\n"
CLAIMS = "persistentvolumeclaims"


@pytest.fixture(scope="module")
def cluster():
    postgres.binaries()
    for program in ("runc", "skopeo", "docker-registry"):
        programs.debian(program)
    with one_node_cluster() as started:
        yield started


@pytest.fixture(scope="module")
def index(cluster, tmp_path_factory):
    with packages.index(tmp_path_factory.mktemp("index")) as port:
        yield f"http://{HOST}:{port}"


@pytest.fixture(scope="module")
def keys(cluster):
    return {"platform.host": HOST, "platform.kubernetes_image": cluster.nilas_image()}


@pytest.fixture(scope="module")
def pods(cluster, index, keys, tmp_path_factory):
    with packages.only_from(index), platform_with_pods(cluster, tmp_path_factory.mktemp("pods"), keys) as started:
        yield started
        started.wait_until(lambda: not started.call("GET", "pods")["items"] and not started.call("GET", "secrets")["items"])


def kill_and_restart(workers):
    workers.platform.kill()
    workers.restart()
    wait_for_leader(workers.platform)


@pytest.mark.parametrize("language", ["python", "javascript"])
def test_the_examples_give_the_results_of_the_guide(cluster, keys, tmp_path, language):
    with platform_with_pods(cluster, tmp_path / "lake", keys) as pods:
        workers = pods.workers
        workers.secret("WEBHOOK_SECRET", "the-secret-of-the-hook")
        for name, trigger in {"orders": "cron", "copy": "commit", "signups": "queue", "hook": "webhook"}.items():
            workers.nilas("init", tmp_path / name, "--language", language, "--trigger", trigger)
            record = tmp_path / name / "deployment.toml"
            record.write_text(IN_PODS + "attempts = 1\n" + record.read_text())
            workers.nilas("deploy", record.parent)
        workers.nilas("backfill", "orders", "--from=2026-01-01", "--to=2026-01-01T02:00")
        workers.call("POST", "/v1/hooks/hook", {"email": "first@example.com"}, credential="the-secret-of-the-hook")
        for name in ("orders", "hook", "copy", "signups"):
            pods.wait_until(lambda name=name: {it["state"] for it in workers.runs(name)} == {"succeeded"})
            pods.await_none(name)
        assert workers.sql("SELECT city, cups FROM example.orders ORDER BY hour, city LIMIT 4") == [["Lima", 5], ["Oslo", 3]] * 2
        pods.wait_until(lambda: workers.sql("SELECT sum(cups) FROM example.orders_copy WHERE hour < '2026-01-02'") == [[16]])
        assert workers.sql("SELECT email FROM example.signups") == [["first@example.com"]]


def test_a_run_gets_its_text_unchanged_and_prints_what_it_does_locally(pods):
    pods.workers.secret("API_KEY", "swordfish")
    files = python("""
        print(os.environ["TEXT"], os.environ["API_KEY"], os.environ.get("NILAS_BUNDLE"), os.getuid() > 0, end="\\n\\n")
        print(os.path.getsize(os.environ["NILAS_TRIGGER"]) >> 19, os.path.exists("/var/run/secrets"))
        print("é" * 30_000, *range(3000), sep="\\n")
    """)
    for placement in ("", WORKER):
        name = runs.deploy(pods.workers, files, placement + 'secrets = ["API_KEY"]\nenv = {TEXT = "$(HOME) $$"}')
        printed = runs.finished(pods.workers, pods.workers.start_run(name, '"' * 520_000)).printed()
        assert printed == ["$(HOME) $$ *** None True", "", "1 False", "é" * 30_000, *map(str, range(3000))]


def test_a_log_continues_without_repeats_after_a_rotation_and_in_a_new_stream(pods):
    files = python("""
        import time
        # Escapes make this 15 MB in the Pod's log. The kubelet rotates it at 10 MiB, and looks every 10 s.
        for line in range(50):
            print(line, chr(1) * 50_000)
        time.sleep(12)
        print("rotated")
        # The platform opens a stream again after a minute of silence.
        time.sleep(65)
        print("last")
    """)
    lines = [line.split()[0] for line in run_once(pods.workers, files, WORKER).printed()]
    assert lines == [*map(str, range(50)), "rotated", "last"]


@pytest.mark.parametrize(
    ("script", "settings", "cause"),
    [
        ("echo no; exit 3", "", "exited with code 3: no"),
        ("sleep 600", 'timeout = "2s"', "killed at its timeout"),
        ("exec tail /dev/zero", 'memory = "64MiB"', "raise `memory`"),
        ("", 'timeout = "2s"\ncpu = 1000', "Insufficient cpu"),
    ],
)
def test_a_failed_run_has_its_cause(pods, script, settings, cause):
    assert cause in run_once(pods.workers, shell(script), IN_PODS + settings).error


def test_packages_are_installed_once_and_without_credentials(pods, index):
    workers = pods.workers
    workers.secret("API_KEY", "private")
    files = shell("greet-py; greet-js; wc -c <large") | {
        "requirements.txt": f"\ufeff--trusted-host {HOST}\r\ngreeting==1\r\n",
        "package.json": json.dumps({"dependencies": {"greeting": f"{index}/greeting.tgz"}}),
        "large": "x" * 9_000_000,
    }
    name = runs.deploy(workers, files, WORKER + 'concurrency = 2\nsecrets = ["API_KEY"]')
    started = [workers.start_run(name) for _ in range(2)]
    cached, other = sorted((runs.finished(workers, run).printed() for run in started), key=len)
    assert cached == other[-3:] == ["hello", "hello", "9000000"]
    assert runs.after_edit(workers, name, files, WORKER) == cached


def test_deleting_pods_and_killing_the_platform_duplicates_no_row(pods):
    workers = pods.workers
    files = python("""
        import time
        run, attempt = int(os.environ["NILAS_RUN_ID"]), int(os.environ["NILAS_ATTEMPT"])
        ctx.client.table("faults.rows").append([{"id": run, "name": "direct"}])
        print("attempt", attempt)
        # The second attempt of every other run commits its output while no platform follows it.
        time.sleep({1: 600, 2: 600 if run % 2 else 10}.get(attempt, 0))
        ctx.outputs["rows"].append({"id": run, "name": "output"})
    """)
    name = runs.deploy(workers, files, WORKER + "concurrency = 2\n" + output("faults.rows"), attempts=5)
    started = [workers.start_run(name) for _ in range(2)]

    def have_logged(text):
        return all(any(text in it["message"] for it in runs.entries(workers, run)) for run in started)

    pods.wait_until(lambda: have_logged("attempt 1"))
    for pod in pods.of(name):
        pods.delete(pod)
    pods.wait_until(lambda: have_logged("it was deleted") and have_logged("attempt 2"))
    kill_and_restart(workers)
    assert [workers.finished(run)["state"] for run in started] == ["succeeded"] * 2
    assert workers.sql("SELECT * FROM faults.rows ORDER BY 1, 2") == [
        [run, how] for run in started for how in ("direct", "output")
    ]
    pods.await_none(name)


@pytest.mark.parametrize("scenario", [scale_through_a_revision, start_with_a_burst])
def test_a_container_scales(pods, scenario):
    with Container(pods.workers.platform, scenario.__name__.replace("_", "-"), **SMALL) as container:
        scenario(container)
    pods.await_none(container.name)


def test_a_node_is_drained_without_force(cluster, pods, tmp_path):
    with Container(pods.workers.platform, "drained", **SMALL).deploy() as container:
        first, node = container.get(), pods.one("drained")["spec"]["nodeName"]
        kubectl = [tool("kubectl"), f"--kubeconfig={cluster.kubeconfig}", f"--cache-dir={tmp_path}"]
        try:
            subprocess.check_call([*kubectl, "drain", node, "--delete-emptydir-data", "--pod-selector=nilas/deployment=drained"])
        finally:
            subprocess.check_call([*kubectl, "uncordon", node])
        assert container.get()["instance"] != first["instance"]
    pods.await_none("drained")


def test_a_hibernating_socket_outlives_its_pods(pods):
    outlive_replicas(pods.workers, WORKER)
    pods.await_none("room")


def test_an_image_for_root_serves_port_80_with_its_text_unchanged(pods, tmp_path):
    script = 'echo "$1" "$TEXT" "$(id -u)" >/www/index.html; exec httpd -f -h /www'
    keys = {"command": ["sh", "-c", script, "sh", "$(PORT) $$"], "env": {"TEXT": "$(PORT)"}, "port": 80, "writable": ["/www"]}
    with images.registry(tmp_path) as registry:
        image = registry.push(images.build(tmp_path / "image", command=["false"], user="root"), "web:1")
        lost = registry.push(images.build(tmp_path / "lost", command=["true"]), "lost:1")
        with Container(pods.workers.platform, "web", image=image, idle="1s", **SMALL).deploy(**keys) as container:
            assert container.request().body == b"$(PORT) $$ $(PORT) 65534\n", container.describe()
            pods.await_none("web")
        container = Container(pods.workers.platform, "lost", image=lost, **SMALL).deploy()
    with container:
        assert container.request().status == 502
        container.await_log("ErrImagePull")


def test_a_stateful_container_is_resized_in_place_and_never_runs_twice(pods):
    with Container(pods.workers.platform, "counter", shape="stateful", volume="/data", idle="1s", **SMALL) as container:
        assert container.deploy(memory="96MiB").get()["count"] == 1
        container.deploy(memory="256MiB")
        container.wait_until(lambda: container.status()["replicas"][0]["memory_bytes"] == 256 << 20)
        pod = pods.one("counter")
        assert container.get("/allocate/150")["count"] == 2
        pods.delete(pod)
        container.await_log("it was deleted")
        container.wait_until(lambda: container.request().status == 200)
        kill_and_restart(pods.workers)
        assert container.get()["starts"] == ["alone"] * 3
        assert "do not apply" not in container.log() and container.log().count("new, empty claim") == 1


@pytest.fixture(params=["archiving", "streaming"])
def pods_with_wal(request, cluster, keys, tmp_path):
    with platform_with_pods(cluster, tmp_path, keys | (streaming(tmp_path) if request.param == "streaming" else {})) as started:
        yield started


def test_a_database_keeps_its_rows_through_sleep_faults_and_the_loss_of_its_claim(pods_with_wal):
    pods = pods_with_wal
    database = Database.create(pods.workers.platform, "my_app", idle="2s", placement="kubernetes")
    database.sql("CREATE TABLE notes AS SELECT 1 AS id")
    database.call("POST", "/alter", {"memory": "768MiB"})
    assert database.sql("SHOW shared_buffers") == [("192MB",)]
    database.wait_for("asleep")
    assert not pods.of("my_app")
    script = shell('psql "$NILAS_DATABASE_MY_APP_URL" -Atc "SELECT id FROM notes"')
    reader = runs.deploy(pods.workers, script, WORKER + 'grants = {databases = ["my_app"]}')
    assert runs.finished(pods.workers, pods.workers.start_run(reader)).printed() == ["1"]
    with database.connect() as session:
        session.execute("INSERT INTO notes VALUES (2)")
        pods.delete(pod := pods.one("my_app"))
        pods.wait_until(lambda: pod["metadata"]["uid"] not in json.dumps(pods.of("my_app")))
    with database.connect() as session:
        session.execute("INSERT INTO notes VALUES (3)")
        kill_and_restart(pods.workers)
    assert database.sql("TABLE notes") == [(1,), (2,), (3,)]

    database.wait_for("asleep")
    pods.call("DELETE", f"{CLAIMS}/{pod['metadata']['name']}")
    with pytest.raises(psycopg.OperationalError, match="nilas db recover"):
        database.connect()
    database.call("POST", "/recover")
    assert database.sql("TABLE notes") == [(1,), (2,), (3,)]
    pods.workers.call("DELETE", f"/v1/deployments/{reader}")
    database.call("DELETE")
    pods.await_none("my_app", CLAIMS)
