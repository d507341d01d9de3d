"""The files in deploy/, checked by their own tools and by starting the node from them; privileges; releases."""

import contextlib
import errno
import json
import os
import pathlib
import pwd
import re
import subprocess
import sys
import tomllib

import pytest

from lakehouse import machine, pki, seccomp
from lakehouse.deployment import (
    CHART,
    CLUSTER_SECRETS,
    DEPLOY,
    SECRETS,
    SMALL,
    Host,
    Pod,
    chart_inputs,
    local_seeds,
    output,
    render_chart,
    tool,
    wait,
    wait_for_cluster,
)
from lakehouse.node import SERVER, Node, quiet_environment, run
from lakehouse.process import Child, accepts
from lakehouse.recorder import REPOSITORY
from lakehouse.user_data import Ec2Host

VALUES = {"existingSecret": "keys", "replicas": 1, "config": {"origin": {"endpoint": "https://s3.example.com"}}}
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason=machine.NEEDS_ROOT)


def test_licences_bans_and_sources_of_dependencies():
    output(tool("cargo-deny"), "--locked", "check", "licenses", "bans", "sources", cwd=REPOSITORY)


def test_the_readme_installs_only_the_server_and_the_command():
    named = re.search(r"cargo install --locked --git \S+ (.*)", (REPOSITORY / "README.md").read_text())[1].split()
    packages = json.loads(output("cargo", "metadata", "--no-deps", "--format-version=1", cwd=REPOSITORY))["packages"]
    targets = [target for package in packages if package["name"] in named for target in package["targets"]]
    assert {target["name"] for target in targets if "bin" in target["kind"]} == {"nilas", "nilas-server"}


def test_the_readme_compiles_each_library_once():
    assert re.search(r"cargo install .*--target-dir", (REPOSITORY / "README.md").read_text())

    def libraries(package):
        options = ["--locked", "--edges=normal,build", "--prefix=none", "--format={p} {f}"]
        return set(output("cargo", "tree", f"--package={package}", *options, cwd=REPOSITORY).replace(" (*)", "").splitlines())

    assert libraries("nilas-engine") - libraries("nilas-tools") == set(), "add the command's features to engine/server/Cargo.toml"


def test_every_artifact_names_the_version_of_the_binary():
    version = re.fullmatch(r"nilas-server (\d+\.\d+\.\d+) \(commit \S+; debug; features \S+\)\n", run(["--version"])[1])[1]
    assert output(sys.executable, DEPLOY / "version.py", "--check").strip() == version
    assert f"\n## {version}" in (REPOSITORY / "CHANGELOG.md").read_text()
    assert f"version: {version}\nappVersion: {version}\n" in (CHART / "Chart.yaml").read_text()
    assert f"image: nilas:{version}\n" in (DEPLOY / "compose" / "compose.yaml").read_text()


def test_only_release_builds_depend_on_git(tmp_path):
    script, crate = tmp_path / "build", tmp_path / "engine" / "server"
    output("rustc", "--edition=2024", REPOSITORY / "engine" / "server" / "build.rs", "-o", script)
    crate.mkdir(parents=True)

    def build(profile, commit="", **variables):
        return output(script, cwd=crate, env={**os.environ, "PROFILE": profile, "BUILD_COMMIT": commit, **variables})

    assert "commit unknown;" in build("release") and "commit abc;" in build("release", "abc")
    git = ["git", "-C", tmp_path, "-c", "user.name=test", "-c", "user.email=test@example.com"]
    output(*git, "init")
    output(*git, "commit", "--allow-empty", "--no-gpg-sign", "--message=first")
    head = output(*git, "rev-parse", "HEAD")[:12]
    assert f"commit {head};" in build("release") and "logs/HEAD" in build("release")
    assert head not in build("debug") and "rerun-if-changed" not in build("debug")
    (crate / "Cargo.toml").touch()
    assert f"commit {head}-dirty; release;" in build("release")
    assert f"commit {head}-dirty; profiling;" in build("release", OUT_DIR="target/profiling/build/nilas-engine-0/out")


@pytest.mark.parametrize("address", ["0.0.0.0:0", "[::]:0"])
@pytest.mark.parametrize(("key", "remedy"), [("listen", "[[credentials]]"), ("admin", "server.admin_token")])
def test_no_port_opens_beyond_loopback_without_authentication(tmp_path, address, key, remedy):
    status, text = run([f"--server.{key}", address], cwd=tmp_path)
    assert status == 1 and "not a loopback address" in text and remedy in text


def test_the_catalog_proxy_may_not_send_plain_http_to_the_tls_port():
    flags = "--validate --tls.certificate=c --tls.private_key=k --origin.kind=s3 --origin.endpoint=http://o".split()
    flags += "--catalog.name=c --catalog.url=http://c --catalog.proxy_listen=127.0.0.1:0 --catalog.proxy_s3_endpoint".split()
    status, text = run([*flags, "http://node:9000"])
    assert status == 1 and "change it to https://" in text
    assert [run([*flags, url])[0] for url in ["https://node:9000", "http://sidecar:8080"]] == [0, 0]


def assert_unprivileged(pid, capabilities):
    user = pwd.getpwnam("nobody")
    for path in pathlib.Path(f"/proc/{pid}/task").glob("*/status"):
        status = {name: set(values) for name, *values in map(str.split, path.read_text().splitlines())}
        assert status["Uid:"] == {str(user.pw_uid)} and status["Gid:"] == status["Groups:"] == {str(user.pw_gid)}
        assert status["CapPrm:"] == status["CapEff:"] == {f"{capabilities:016x}"} and status["NoNewPrivs:"] == {"1"}


@needs_root
def test_every_thread_drops_its_privileges(tmp_path, origin):
    node = Node(origin, tmp_path, keys={"server.user": "nobody"})
    try:
        assert node.endpoint.boto3().list_buckets()["Buckets"]
        assert_unprivileged(node.pid, 0)
    finally:
        node.stop()


@needs_root
def test_a_low_port_keeps_only_the_capability_to_bind_it(tmp_path):
    if subprocess.run(["unshare", "--net", "true"]).returncode:
        pytest.skip("needs a network namespace")
    flags = ["--server.user=nobody", "--listen=127.0.0.1:443", "--origin.kind=s3", "--origin.endpoint=http://o"]
    command = ["unshare", "--net", "sh", "-c", f'{tool("ip", "iproute2")} link set lo up && exec "$@"', "-", SERVER, *flags]
    log = tmp_path / "log"
    with Child("the node", command, log, quiet_environment(), lambda: "serves S3" in log.read_text()) as child:
        assert_unprivileged(child.pid, 1 << 10)


def test_an_unknown_user_is_refused(tmp_path):
    status, text = run(["--server.user=no-such-user"], cwd=tmp_path)
    assert status == 1 and "useradd" in text


def confined(profile):
    tool("scmp_sys_resolver", "seccomp")
    return [sys.executable, "-I", seccomp.__file__, profile]


@pytest.mark.sample("*")
@pytest.mark.parametrize("ring", ["io_uring", "epoll"])
def test_the_compose_service_runs_under_its_seccomp_profile(tmp_path, origin, ring):
    folder, variables = DEPLOY / "compose", {**os.environ, "ORIGIN_ENDPOINT": f"http://localhost:{origin.port}"}
    service = json.loads(output(tool("docker-compose"), "config", "--format=json", cwd=folder, env=variables))["services"]["nilas"]
    profile = json.loads((folder / service["security_opt"][-1].removeprefix("seccomp=")).read_text())
    # Stricter than shipped, so that a call that the profile lacks cannot go unnoticed.
    profile["defaultAction"] = "SCMP_ACT_KILL_PROCESS"
    profile["syscalls"].append({"names": ["clone3"], "action": "SCMP_ACT_ERRNO", "errnoRet": errno.ENOSYS})
    if ring == "epoll":
        # EPERM for io_uring, as in Docker's default profile.
        profile["syscalls"][0]["action"] = "SCMP_ACT_ERRNO"
    (tmp_path / "profile.json").write_text(json.dumps(profile))
    secrets = {**SECRETS, "origin-access-key": origin.access_key, "origin-secret-key": origin.secret_key}
    with Host(tmp_path) as host:
        for volume in service["volumes"]:
            host.mount(volume["target"], secrets if volume["type"] == "bind" else None)
        host.mount("/var/lib/nilas")
        local = {"BUCKETS": "local", "KIND": "local", "PATH": "/var/lib/nilas"}
        local = {f"NILAS_BUCKET_GROUP_{name}": value for name, value in local.items()}
        host.start([*confined(tmp_path / "profile.json"), SERVER], service["environment"] | SMALL | local)
        assert host.ring() == ring and ("seccomp" in host.text().replace(str(tmp_path), "")) == (ring == "epoll")
        host.assert_serves()
        s3 = host.endpoint.boto3()
        s3.create_bucket(Bucket="local")
        s3.put_object(Bucket="local", Key="a/b", Body=b"x")
        s3.copy_object(Bucket="local", Key="c", CopySource="local/a/b")
        s3.delete_object(Bucket="local", Key="a/b")
        assert s3.list_objects_v2(Bucket="local")["KeyCount"] == 1
        s3.close()
        host.terminate()
        assert host.exit_status() == 0


def test_the_compose_cluster_forms_under_its_seccomp_profile_and_serves_through_haproxy(tmp_path, origin):
    folder, variables = DEPLOY / "compose", {**os.environ, "ORIGIN_ENDPOINT": origin.url}
    command = [tool("docker-compose"), "--file=cluster.yaml", "config", "--format=json"]
    services = json.loads(output(*command, cwd=folder, env=variables))["services"]
    published = {name: [port["target"] for port in service["ports"]] for name, service in services.items()}
    assert published == {"balancer": [9000], "nilas-1": [9001], "nilas-2": [9001], "nilas-3": [9001]}
    del services["balancer"]
    assert len({it["source"] for service in services.values() for it in service["volumes"] if it["type"] == "volume"}) == 3
    secrets = {**CLUSTER_SECRETS, "origin-access-key": origin.access_key, "origin-secret-key": origin.secret_key}
    balancer = Host(tmp_path)
    config = balancer.relocate((folder / "haproxy.cfg").read_text())
    with contextlib.ExitStack() as stack:
        hosts = [stack.enter_context(Host(tmp_path / name)) for name in services]
        for host, (name, service) in zip(hosts, services.items()):
            assert service["environment"]["NILAS_CLUSTER_SEEDS"].split(",") == list(services)
            for volume in service["volumes"]:
                host.mount(volume["target"], secrets if volume["type"] == "bind" else None)
            profile = folder / service["security_opt"][-1].removeprefix("seccomp=")
            host.start([*confined(profile), SERVER], service["environment"] | SMALL | local_seeds(hosts), ready=lambda: True)
            config = config.replace(f"{name}:9000 port 9001", f"{host.endpoint.host} port {host.admin_port}")
        wait_for_cluster(hosts)
        (tmp_path / "haproxy.cfg").write_text(config)
        command = [tool("haproxy"), "-db", "-f", tmp_path / "haproxy.cfg"]
        stack.enter_context(Child("HAProxy", command, tmp_path / "haproxy.log", ready=lambda: accepts(balancer.endpoint.port)))
        balancer.assert_serves()


def test_the_seccomp_profile_denies_what_it_does_not_list():
    with pytest.raises(AssertionError, match="not implemented"):
        output(*confined(DEPLOY / "seccomp.json"), "env", "LC_ALL=C", "unshare", "--user", "true")


def test_systemd_accepts_the_unit_and_rates_it_hardened(tmp_path):
    analyze, unit = tool("systemd-analyze", "systemd"), tmp_path / "nilas.service"
    unit.write_text((DEPLOY / "systemd" / unit.name).read_text().replace("/usr/bin/nilas-server", str(SERVER)))
    output(analyze, "verify", "--recursive-errors=no", unit)
    output(analyze, "security", "--offline=true", "--threshold=15", unit)


def test_the_chart_passes_lint_and_its_selectors_match():
    output(tool("helm"), "lint", "--strict", CHART, "--values=-", input=json.dumps(VALUES))
    objects = render_chart(VALUES, "--set=serviceMonitor.enabled=true")
    pod = objects["StatefulSet"]["spec"]["template"]

    def selects(kind, target):
        selector = objects[kind]["spec"]["selector"]
        return selector.get("matchLabels", selector).items() <= target["metadata"]["labels"].items()

    assert all(selects(kind, pod) for kind in ["StatefulSet", "Service", "Headless", "PodDisruptionBudget"])
    assert selects("ServiceMonitor", objects["Headless"]) and not selects("ServiceMonitor", objects["Service"])


@pytest.mark.parametrize(
    ("value", "follows_cpu", "data_bytes"),
    [
        ("resources.requests.cpu=120,resources.limits.memory=900Gi", True, "57%"),
        ("config.server.shards=4,config.cache.data_bytes=1GiB", False, "1GiB"),
        ("resources=null,config.cache=null", False, "4GiB"),
    ],
)
def test_the_chart_sizes_the_node_by_its_resources_unless_told_otherwise(value, follows_cpu, data_bytes):
    objects = render_chart(VALUES, "--set", value)
    assert ("requests.cpu" in json.dumps(objects["StatefulSet"])) == follows_cpu
    assert tomllib.loads(objects["ConfigMap"]["data"]["nilas.toml"])["cache"]["data_bytes"] == data_bytes


def test_the_chart_needs_no_endpoint_on_aws():
    objects = render_chart({**VALUES, "config": {"origin": {"region": "eu-central-1"}}})
    assert 'region = "eu-central-1"' in objects["ConfigMap"]["data"]["nilas.toml"]


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ("existingSecret=", "set existingSecret"),
        ("config.origin.endpoint=", "set config.origin.endpoint"),
        ("config.origin.secret_key=x", "set secret_key_file"),
        ("config.server.listen=x", "the chart sets it"),
        ("cluster.enabled=true", "set cluster.existingSecret"),
        ("replicas=2", "set cluster.existingSecret"),
        ("replicas=2,cluster=null", "set cluster.existingSecret"),
        ("cluster.enabled=maybe", "auto, true or false"),
        ("cluster.enabled=false,cluster.existingSecret=keys", "not both"),
        ("config.cluster.warm_window=1m", "set cluster.existingSecret"),
        ("cluster.existingSecret=keys,cluster.zoneLabel=rack,config.cluster.zone=x", "not both"),
        ("cluster.existingSecret=keys,config.cluster.name=x", "the chart sets it"),
    ],
)
def test_the_chart_refuses_bad_values(value, message):
    with pytest.raises(AssertionError, match=message):
        render_chart(VALUES, "--set", value)


def test_the_chart_takes_null_for_an_absent_setting_and_a_number_for_a_tag():
    objects = render_chart(VALUES | {"image": {"tag": 20260301}}, "--set=config.cache.mutable_ttl=null,config.catalog=null")
    assert objects["ConfigMap"] == render_chart(VALUES)["ConfigMap"]
    assert objects["StatefulSet"]["spec"]["template"]["spec"]["containers"][0]["image"] == "nilas:20260301"


def test_the_chart_opens_the_peer_port_to_members_only_and_only_in_a_cluster():
    assert not re.search("9002|cluster[]/]|NetworkPolicy", json.dumps(render_chart(VALUES)))
    assert not re.search("9002|cluster[]/]|NetworkPolicy", json.dumps(render_chart(VALUES, "--set=replicas=2,cluster.enabled=false")))
    assert render_chart(VALUES, "--set=cluster=null") == render_chart(VALUES)
    objects = render_chart(VALUES, "--set=cluster.existingSecret=keys,config.catalog[0].proxy_listen=0.0.0.0:8181")
    members = {"podSelector": objects["StatefulSet"]["spec"]["selector"]}
    sources = {port["port"]: rule["from"] for rule in objects["NetworkPolicy"]["spec"]["ingress"] for port in rule["ports"]}
    assert sources == {9000: [], 9001: [], 8181: [], 9002: [members]}
    assert "9002" not in json.dumps(objects["Service"])


def test_the_pods_form_a_cluster_and_reload_its_secret(tmp_path, origin):
    values, secrets = chart_inputs(origin)
    secrets["keys"] |= CLUSTER_SECRETS
    values["config"]["cluster"] = {"warm_window": "1h"}
    objects = render_chart(values, "--namespace=lake", "--set=cluster.existingSecret=keys")
    seed = objects["Headless"]
    assert tomllib.loads(objects["ConfigMap"]["data"]["nilas.toml"])["cluster"]["seeds"] == [f"{seed['metadata']['name']}.lake.svc"]
    assert seed["spec"]["publishNotReadyAddresses"]
    with Pod(tmp_path / "nilas-0") as first, Pod(tmp_path / "nilas-1") as second:
        pods, first.zone = [first, second], "eu-central-1a"
        for pod in pods:
            pod.apply(objects, secrets)
            pod.run(SMALL | local_seeds(pods), ready=lambda: True)
        wait_for_cluster(pods)
        assert first.setting("cluster.zone")["value"] == first.zone
        secrets["keys"]["cluster-secret"] += "fedcba9876543210" * 4
        first.apply(objects, secrets)
        wait("the Secret is reloaded", lambda: first.stats()["reload"]["succeeded"])
        assert first.stats()["reload"]["restart_required"] == {}
        first.assert_serves()


def test_a_pod_with_tls_reloads_what_does_not_roll_it(tmp_path, origin):
    authority = pki.Certificate(is_ca=True)
    leaf = pki.Certificate(authority)
    values, secrets = chart_inputs(origin)
    secrets["tls"] = {"tls.crt": leaf.pem.decode(), "tls.key": leaf.key_pem.decode()}
    values |= {"tls": {"existingSecret": "tls"}, "persistence": {"enabled": False}}
    values["config"]["catalog"] = [{"name": "lake", "url": "http://127.0.0.1:1", "tables_max": 1_000_000}]
    first, resized = render_chart(values), render_chart(values, "--set=config.limits.buffer_bytes=1GiB")
    tuned = render_chart(values, "--set=config.log.level=debug,config.limits.connections_per_shard_max=5000")
    assert first["StatefulSet"] == tuned["StatefulSet"] != resized["StatefulSet"]
    with Pod(tmp_path, pki.write(tmp_path / "ca.pem", authority.pem)) as pod:
        pod.apply(first, secrets)
        pod.run({"NILAS_CACHE_DATA_BYTES": "64MiB"})
        pod.assert_serves()
        pod.apply(tuned, secrets)
        wait("the ConfigMap is reloaded", lambda: pod.setting("log.level")["value"] == "debug")
        assert pod.stats()["reload"]["restart_required"] == {}


@pytest.mark.parametrize(("disks", "data_bytes", "is_cluster"), [("/dev/a", "796GB", False), ("/dev/a /dev/b", "398GB", True)])
def test_terraform_user_data_configures_a_working_node(tmp_path, origin, disks, data_bytes, is_cluster):
    secrets = CLUSTER_SECRETS if is_cluster else SECRETS
    output(tool("tofu"), "fmt", "-check", "-recursive", DEPLOY / "terraform")
    program = (DEPLOY / "terraform" / "lifecycle.py").read_bytes()
    with Ec2Host(tmp_path) as host:
        host.render(secrets, endpoint=origin.url, extra_config='[limits]\nheader_timeout = "9s"')
        config = host.config
        with pytest.raises(AssertionError, match="sha256sum"):
            host.boot(disks, package="tampered")
        commands = host.boot(disks)
        assert re.findall(r"mkfs.xfs -K -L \S+ (\S+)", commands) == disks.split() and "/dev/ebs" not in commands
        assert run(["--config", config, "--validate"])[0] == 0
        assert config.with_name("lifecycle.py").read_bytes() == program and "enable --now nilas-lifecycle nilas\n" in commands
        host.verify_units()
        settings = host.settings()
        assert settings["disk"]["encrypted"]
        assert settings["disk"]["data_bytes"] == data_bytes and len(settings["disk"]["devices"]) == len(disks.split())
        assert settings.get("cluster", {}).get("seeds") == (["127.0.0.2", "127.0.0.1"] if is_cluster else None)
        role = {"AWS_ACCESS_KEY_ID": origin.access_key, "AWS_SECRET_ACCESS_KEY": origin.secret_key}
        host.start([SERVER, "--config=/etc/nilas/nilas.toml"], SMALL | role | (local_seeds([host]) if is_cluster else {}))
        host.assert_serves()
        if is_cluster:
            wait("it is a member", lambda: host.members() == {"i-1": f"127.0.0.1:{host.peer_port}"})
            assert host.setting("cluster.zone")["value"] == "us-east-1b"
        assert host.setting("limits.header_timeout")["value"] == "9s"


def test_doctor_in_a_pod_reads_the_nodes_configuration():
    [container] = render_chart(VALUES)["StatefulSet"]["spec"]["template"]["spec"]["containers"]
    assert {"name": "NILAS_CONFIG", "value": container["args"][1]} in container["env"]


def test_the_catalog_proxy_listens_beyond_loopback_only_with_tls_or_if_plain_http_is_stated():
    flags = ["--validate", "--catalog.name=c", "--catalog.url=http://c", "--catalog.token=t", "--catalog.proxy_listen=0.0.0.0:8181"]
    status, text = run(flags)
    assert status == 1 and "proxy_plain_http = true" in text
    assert run([*flags, "--catalog.proxy_plain_http=true"])[0] == 0
    assert run([*flags, "--tls.certificate=c", "--tls.private_key=k"])[0] == 0
