"""The Terraform module's lifecycle hooks release an instance only when nothing depends on its store."""

import contextlib
import random
import re
import uuid

import pytest

from lakehouse.admin_token import SHARED_TOKEN
from lakehouse.auto_scaling import HOOKS, GroupInstance
from lakehouse.cluster import wait_until
from lakehouse.deployment import DEPLOY, SECRETS, SMALL, Host
from lakehouse.links import Proxy
from lakehouse.node import SERVER, Node, configuration_text
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.write_back import NAMES, WriteBackCluster, refused_uploads

pytestmark = pytest.mark.usefixtures("needs_node")

HEARTBEAT = "RecordLifecycleActionHeartbeat"
KEYS = {"cluster.warm_window": "0s", "write_back.stop_timeout": "5s", "server.admin_token": SHARED_TOKEN}
PEER = "127.0.0.2"


def instance_of(node, folder, state):
    """The program reads the token from a file."""
    (folder / "token").write_text(SHARED_TOKEN)
    config = folder / "lifecycle.toml"
    config.write_text(f'server.admin_token_file = "{folder}/token"\n' + (folder / "nilas.toml").read_text())
    return GroupInstance(node, config, state)


@contextlib.contextmanager
def dirty_objects(cluster):
    """Uploads are refused until the faults are lifted."""
    prefix = f"lifecycle/{uuid.uuid4().hex}/"
    objects = {f"{prefix}{number}": random.randbytes(length) for number, length in enumerate([1_000, 200_000] * 5)}
    cluster.enable(f"{OBJECT_BUCKET}/{prefix}", options=("--tolerate", min(1, len(cluster.members) - 1)))
    with cluster.faults(*refused_uploads(prefix)):
        for key, body in objects.items():
            cluster["a"].write(key, body)
        yield objects


def test_the_group_ignores_readiness_and_has_the_hooks_and_rights_that_the_program_uses():
    module = "".join(path.read_text() for path in (DEPLOY / "terraform").glob("*.tf"))
    assert re.findall(r'health_check_type += "(\w+)"', module) == ["EC2"]
    assert re.findall(r'"aws_autoscaling_lifecycle_hook" "\w+" {\s+name += "(\w+)"', module) == list(HOOKS.values())
    actions = re.findall(r'(?:"autoscaling", |_call_hook\()"([a-z-]+)"', (DEPLOY / "terraform" / "lifecycle.py").read_text())
    assert {it.title().replace("-", "") for it in actions} == set(re.findall(r'"autoscaling:([A-Za-z]+)"', module))


@pytest.mark.long
def test_a_cache_enters_service_when_it_is_ready_and_in_dns_and_is_replaced_when_it_stays_down(tmp_path):
    settings = {"server.listen": "127.0.0.1:9000", "server.admin": "127.0.0.1:9001", "origin.path": tmp_path}
    settings["server.admin_token_file"] = "/etc/nilas/admin-token"
    with Host(tmp_path) as host:
        config = host.mount("/etc/nilas", SECRETS | {"nilas.toml": configuration_text(settings, [])}) / "nilas.toml"
        host.start(["false"], ready=lambda: True)
        with GroupInstance(host, config, "Pending:Wait", f"--registered-file={tmp_path}/registered") as instance:
            instance.assert_stays("Pending:Wait")
            assert HEARTBEAT not in instance.calls
            host.start([SERVER, "--config=/etc/nilas/nilas.toml"], SMALL | {"NILAS_DISK_PATH": str(tmp_path)})
            instance.assert_stays("Pending:Wait")
            (tmp_path / "registered").touch()
            instance.wait_for_state("InService")
            instance.assert_stays("InService")
            host.stop()
            instance.wait_for_state("Terminated")


@pytest.mark.long
@pytest.mark.parametrize("kind", ["member", "single"])
def test_the_last_store_is_kept_until_its_backlog_is_uploaded_even_if_its_node_was_stopped(kind, origin, tmp_path):
    with WriteBackCluster(origin, tmp_path, KEYS) as cluster:
        [node] = cluster.form("a")
        folder = node.folder
        with dirty_objects(cluster) as objects:
            assert node.stop() == 0
            if kind == "single":
                keys = {"path": cluster.store("a"), "bytes": "256MiB", "layout": f"{OBJECT_BUCKET}/{cluster.layout_key}"}
                folder = tmp_path / "single"
                node = Node(cluster.origin, folder, {f"write_back.{key}": value for key, value in keys.items()} | {"server.admin_token": SHARED_TOKEN})
            with instance_of(node, folder, "Terminating:Wait") as instance:
                instance.wait_for_call(HEARTBEAT)
                wait_until(node.is_running, instance.describe)
                instance.assert_stays("Terminating:Wait")
                cluster.proxy.lift()
                instance.wait_for_state("Terminated")
                assert not node.is_running()
        assert {key: cluster.at_origin(key) for key in objects} == objects


@pytest.mark.long
def test_two_members_that_are_terminated_together_hand_over_their_dirty_data(origin, tmp_path):
    with WriteBackCluster(origin, tmp_path, KEYS) as cluster, contextlib.ExitStack() as stack:
        cluster.form(*NAMES)
        objects = stack.enter_context(dirty_objects(cluster))
        cluster.form("e", "f")
        instances = {name: stack.enter_context(instance_of(cluster[name], cluster[name].folder, "Pending:Wait")) for name in "bc"}
        for instance in instances.values():
            instance.wait_for_state("InService")
        for instance in instances.values():
            instance.state = "Terminating:Wait"
        for name, instance in instances.items():
            instance.wait_for_state("Terminated")
            cluster.wipe(name)
        assert {key: cluster["a"].read(key) for key in objects} == objects


@pytest.mark.long
def test_a_dead_member_is_replaced_only_when_another_reports_complete_redundancy(origin, tmp_path):
    with WriteBackCluster(origin, tmp_path, KEYS) as cluster, contextlib.ExitStack() as stack:
        survivor, dead = cluster.form("a", "b")
        objects = stack.enter_context(dirty_objects(cluster))
        stack.callback(Proxy(survivor.admin_port, lambda _: False, (PEER, dead.admin_port)).stop)
        instance = stack.enter_context(instance_of(dead, dead.folder, "InService"))
        instance.peers = [PEER]
        dead.kill()
        (dead.folder / "nilas.toml").write_text("it cannot start again")
        instance.assert_stays("InService")
        wait_until(lambda: survivor.states()["b"] == "dead", cluster.describe)
        instance.assert_stays("InService")
        del cluster.members["b"]
        cluster.form("c")
        instance.wait_for_state("Terminated")
        assert {key: cluster["c"].read(key) for key in objects} == objects
