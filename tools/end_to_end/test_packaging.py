"""The image under runc, the packages under systemd, `cargo install`, the module against its provider.

Opt-in, as root: NILAS_PACKAGING=1. Downloads about 1 GB and needs cargo-deb. The binaries of target/debug stand in
for the release build, except in `cargo install`, which takes about an hour on two cores.
"""

import glob
import json
import os
import secrets
import shlex
import shutil
import subprocess
import sys

import pytest

from lakehouse import dockerfile, tables
from lakehouse.cli import environment as cli_environment
from lakehouse.deployment import CREDENTIAL, DEPLOY, SMALL, Host, output, tool
from lakehouse.dockerfile import PATH, chroot
from lakehouse.docs import page
from lakehouse.endpoint import Endpoint
from lakehouse.node import configuration_text, s3_origin
from lakehouse.process import Child, free_ports
from lakehouse.query import catalog_item
from lakehouse.recorder import BINARIES, REPOSITORY
from lakehouse.seaweed import OBJECT_BUCKET

pytestmark = [pytest.mark.skipif(not os.environ.get("NILAS_PACKAGING"), reason="set NILAS_PACKAGING=1"), pytest.mark.timeout(1800)]


@pytest.fixture
def root(tmp_path):
    """A fresh minimal Debian 12."""
    return dockerfile.debian(tmp_path / "debian")


def replay_last_stage(root):
    """Runs the Dockerfile's RUN and COPY; returns its instructions by name."""
    for script in dockerfile.scripts():
        chroot(root, script)
    for source, destination in dockerfile.copies(BINARIES):
        (root / destination).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(source, root / destination)
    return dict(dockerfile.instructions())


def test_the_image_runs_under_runc_with_and_without_io_uring(root, tmp_path):
    image, runc = replay_last_stage(root), [tool("runc"), "--root", tmp_path / "state"]
    output(*runc, "spec", cwd=tmp_path)
    spec = json.loads((tmp_path / "config.json").read_text())
    spec["root"] = {"path": str(root), "readonly": True}
    spec["mounts"] += [{"source": f"{root}{it}", "destination": it, "options": ["bind"]} for it in ["/data", "/var/cache/nilas"]]
    spec["linux"]["namespaces"].remove({"type": "network"})
    spec["linux"]["seccomp"] = json.loads((DEPLOY / "seccomp.json").read_text())
    user = dict(zip(["uid", "gid"], map(int, image["USER"].split(":"))))
    for ring, action in [("io_uring", "SCMP_ACT_ALLOW"), ("epoll", "SCMP_ACT_ERRNO")]:
        host = Host(tmp_path)
        name = f"nilas-test-{host.admin_port}"
        variables = {"PATH": PATH, "NILAS_DISK_PATH": "/var/cache/nilas", "NILAS_SERVER_LISTEN": host.endpoint.host, **SMALL}
        variables |= {f"NILAS_CREDENTIALS_{key.upper()}": value for key, value in CREDENTIAL.items()}
        environment = [*map("=".join, variables.items()), *map(host.relocate, [image["ENV"], "NILAS_SERVER_ADMIN=127.0.0.1:9001"])]
        spec["process"] |= {"terminal": False, "capabilities": {}, "user": user, "env": environment}
        spec["process"] |= {"args": json.loads(image["ENTRYPOINT"]), "cwd": image["WORKDIR"]}
        spec["linux"]["seccomp"]["syscalls"][0]["action"] = action
        (tmp_path / "config.json").write_text(json.dumps(spec))
        try:
            host.start([*runc, "run", "--bundle", tmp_path, name])
            # Only a process in the container gets the generated token.
            assert not host.answers("/admin/stats")
            host.token = output(*runc, "exec", name, "nilas", "token", f"--admin=http://127.0.0.1:{host.admin_port}").strip()
            assert host.ring() == ring
            output(*runc, "exec", name, "mkdir", "-p", f"nilas-data/{OBJECT_BUCKET}")
            host.assert_serves()
            output(*runc, "exec", name, "sh", "-c", image["HEALTHCHECK"].partition("CMD ")[2])
            output(*runc, "exec", name, "nilas", "tables", f"--admin=http://127.0.0.1:{host.admin_port}")
            host.terminate()
            assert host.exit_status() == 0
        finally:
            subprocess.run([*runc, "delete", "--force", name])


# Runs in a booted container with a network of its own.
PACKAGE_LIFE = r"""
dpkg --install /nilas.deb
test "$(systemctl is-active nilas)" = inactive
test -s /usr/share/man/man1/nilas.1.gz -a -s /usr/share/bash-completion/completions/nilas
sed -i s/10GiB/256MiB/ /etc/nilas/nilas.toml
user=$(nilas credential create --mode admin --file /etc/nilas/credentials.toml --json | jq -r '.access_key + ":" + .secret_key')
s3() { curl -sS --fail-with-body --aws-sigv4 aws:amz:us-east-1:s3 -u "$user" -H x-amz-content-sha256:UNSIGNED-PAYLOAD "$@"; }
stats() { curl -sS -H "Authorization: Bearer $(nilas token)" 127.0.0.1:9001/admin/stats | jq -e "$1"; }
systemctl enable --now nilas
stats '.node.ring == "io_uring"'
nilas tables
if runuser -u nobody -- nilas tables; then exit 1; fi
pid=$(systemctl show --value -p MainPID nilas)
test "$(stat -c %U /proc/$pid)" = nilas
s3 -X PUT 127.0.0.1:9000/bucket
s3 -T /etc/passwd 127.0.0.1:9000/bucket/key
systemctl reload nilas
until stats '.reload.succeeded == 1'; do sleep 0.1; done
echo mistake >>/etc/nilas/nilas.toml
if systemctl reload nilas; then exit 1; fi
sed -i /mistake/d /etc/nilas/nilas.toml
test "$(systemctl show --value -p MainPID nilas)" = $pid
dpkg --install /nilas.deb
test "$(systemctl show --value -p MainPID nilas)" != $pid
grep 256MiB /etc/nilas/nilas.toml
s3 127.0.0.1:9000/bucket/key | cmp - /etc/passwd
sockets() { ss -Hlnte 'sport = :9000' | grep -o 'ino:[0-9]*' | sort; }
before=$(sockets)
systemctl restart nilas
test -n "$before" -a "$(sockets)" = "$before"
s3 127.0.0.1:9000/bucket/key | cmp - /etc/passwd
dpkg --purge nilas
test "$(systemctl is-active nilas)" = inactive
test ! -e /var/cache/nilas/nilas.cache -a -e /var/lib/nilas/nilas-data/bucket
touch /passed
"""
DRIVER = """[Unit]
SuccessAction=exit
FailureAction=exit
[Service]
RuntimeMaxSec=300
ExecStart=/bin/sh -c 'sh -ex /life.sh >/life.log 2>&1; journalctl -u nilas >>/life.log'
"""


def build_package(path, *options):
    output(DEPLOY / "debian" / "build.sh", "--prebuilt-debug", *options, "--fast", "-Zgzip", "--compress-system", "--output", path)


def boot(root, script, *options):
    """Runs a script under the container's own systemd. It must end by creating /passed."""
    chroot(root, "apt-get update; apt-get install --yes --no-install-recommends systemd curl jq iproute2")
    (root / "life.sh").write_text(script)
    (root / "etc/systemd/system/life.service").write_text(DRIVER)
    nspawn = [tool("systemd-nspawn", "systemd-container"), "--register=no", "--keep-unit", *options]
    output(*nspawn, "--directory", root, "--boot", "systemd.unit=life.service", stdin=subprocess.DEVNULL)
    log = (root / "life.log").read_text()
    sys.stdout.write(log)
    assert (root / "passed").exists() and "Failed with result" not in log


def test_the_package_installs_reloads_upgrades_and_purges_under_systemd(root):
    build_package(root / "nilas.deb")
    boot(root, PACKAGE_LIFE, "--private-network")


class FirstTable:
    """A configuration for both processes, and a script that loads a table through them and queries it."""

    def __init__(self, seaweed):
        port, admin_port, query_port = free_ports(3)
        self.seaweed, self.name = seaweed, f"n{secrets.token_hex(5)}.coffee"
        listeners = {"server.listen": port, "server.admin": admin_port, "query.listen": query_port}
        settings = {key: f"127.0.0.1:{it}" for key, it in listeners.items()} | s3_origin(seaweed.endpoint)
        self.configuration = configuration_text(settings, [CREDENTIAL], [catalog_item(seaweed)])
        variables = cli_environment(Endpoint(port, **CREDENTIAL), NILAS_SQL_ENDPOINT=f"http://127.0.0.1:{query_port}")
        self.script = "".join(f"export {name}={shlex.quote(it)}\n" for name, it in variables.items() if name != "PATH")
        self.script += rf"""
for url in 127.0.0.1:{admin_port}/readyz 127.0.0.1:{query_port}/healthz; do
    timeout 60 sh -c "until curl -fso /dev/null $url; do sleep 0.1; done"
done
printf 'city,amount\nOslo,4\nTurku,3\nOslo,5\n' >coffee.csv
nilas ingest --create {self.name} coffee.csv
nilas sql "SELECT city, sum(amount) AS total FROM {self.name} GROUP BY city" | grep -E '^Oslo +9$'
curl -sS 127.0.0.1:{admin_port}/metrics | grep -E '^nilas_requests_total.*get_object.*2xx.* [1-9]'
"""

    def assert_stored(self):
        table = tables.open_catalog(self.seaweed, self.seaweed.endpoint).load_table(self.name)
        assert sorted(table.scan().to_arrow()["amount"].to_pylist()) == [3, 4, 5]


def test_both_packages_serve_and_query_a_table_under_systemd(root, seaweed):
    table = FirstTable(seaweed)
    build_package(root / "nilas.deb")
    build_package(root / "nilas-query.deb", "--query")
    (root / "nilas.toml").write_text(table.configuration)
    start = "dpkg --install /nilas.deb /nilas-query.deb\ncat /nilas.toml >/etc/nilas/nilas.toml\nsystemctl enable --now nilas nilas-query\n"
    boot(root, f"{start}{table.script}touch /passed\n")
    table.assert_stored()


@pytest.mark.timeout(14400)
def test_the_binaries_from_a_git_url_serve_and_query_a_table(seaweed, tmp_path):
    """Installs the last commit, or that of REPOSITORY_URL, with the manual's commands."""
    commands = page.install_commands()
    defaults = {"REPOSITORY_URL": REPOSITORY.as_uri(), "CARGO_TARGET_DIR": str(REPOSITORY / "target" / "install")}
    environment = {**defaults, **os.environ, "CARGO_INSTALL_ROOT": str(tmp_path)}
    # Cargo does not notice a new commit of an installed repository, and would reuse the crates of the previous one.
    for fingerprint in glob.glob("*/.fingerprint/nilas-*", root_dir=environment["CARGO_TARGET_DIR"]):
        shutil.rmtree(os.path.join(environment["CARGO_TARGET_DIR"], fingerprint))
    output("sh", "-ec", "\n".join(commands), cwd=tmp_path, env=environment)
    assert sorted(os.listdir(tmp_path / "bin")) == ["nilas", "nilas-platform", "nilas-query", "nilas-server"]
    table, variables = FirstTable(seaweed), {"PATH": f"{tmp_path / 'bin'}:{PATH}"}
    (tmp_path / "nilas.toml").write_text(table.configuration)

    def start(name):
        return Child(name, [tmp_path / "bin" / name, "--config", tmp_path / "nilas.toml"], tmp_path / f"{name}.log", variables)

    with start("nilas-server"), start("nilas-query"):
        output("sh", "-exc", table.script, cwd=tmp_path, env=variables)
    table.assert_stored()


def test_the_module_validates_and_plans_with_the_schema_of_the_aws_provider(tmp_path):
    provider = REPOSITORY / "target" / "programs" / "terraform-provider-aws-6.46.0"
    if not provider.exists():
        source = ["--override-channels", "--channel=conda-forge", "terraform-provider-aws=6.46.0"]
        output("micromamba", "create", "--yes", "--root-prefix", provider.with_name("mamba"), "--prefix", provider, *source)
    for registry in ["registry.terraform.io", "registry.opentofu.org"]:
        output("mkdir", "-p", tmp_path / "plugins" / registry)
        output("cp", "-rs", provider / "plugins/registry.terraform.io/hashicorp", tmp_path / "plugins" / registry)
    for program in filter(None, [tool("tofu"), shutil.which("terraform")]):
        module = shutil.copytree(DEPLOY / "terraform", tmp_path / os.path.basename(program))
        for arguments in [["init", f"-plugin-dir={tmp_path}/plugins"], ["validate"], ["test"]]:
            output(program, *arguments, "-no-color", cwd=module, env={**os.environ, "CHECKPOINT_DISABLE": "1"})
