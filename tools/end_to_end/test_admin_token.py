"""The token that a node without server.admin_token generates: its owner needs no step, and nobody else gets it."""

import os
import shutil
import subprocess
import tempfile

import pytest
import requests

from lakehouse.cli import NILAS, admin, environment, nilas, nilas_json
from lakehouse.node import Node
from lakehouse.postgres import unprivileged

pytestmark = pytest.mark.usefixtures("needs_node")

NO_TOKEN = environment(NILAS_ADMIN_TOKEN="")
SANDBOX = ["unshare", *["--map-current-user"] * (os.geteuid() != 0), "--pid", "--fork", "--kill-child"]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    folder = tmp_path_factory.mktemp("generated")
    node = Node(None, folder, {"origin.kind": "local", "origin.path": tmp_path_factory.mktemp("origin")}, shards=1)
    yield node
    node.stop()


def status_with(node, token):
    url = f"http://127.0.0.1:{node.admin_port}/admin/stats"
    return requests.get(url, headers={"Authorization": f"Bearer {token}"}, timeout=60).status_code


def assert_refused(node, command):
    for arguments in (["purge", "--bucket=lake"], ["token"]):
        done = nilas(*arguments, admin(node), command=command, env=NO_TOKEN, cwd="/", status=4)
        assert "server.admin_token" in done.stderr and not done.stdout


def test_the_owner_finds_the_token_of_each_start(node):
    token = nilas("token", admin(node), env=NO_TOKEN).stdout.strip()
    assert [status_with(node, it) for it in (token, "", token[:-1])] == [200, 401, 401]
    assert token not in node.text()
    node.stop()
    node.start_again()
    assert status_with(node, token) == 401
    assert status_with(node, nilas_json("token", admin(node))["token"]) == 200
    for host, variables in [("127.0.0.1", NO_TOKEN), ("localhost", environment(NILAS_ADMIN_TOKEN="that of another node"))]:
        nilas("status", f"--admin=http://{host}:{node.admin_port}", env=variables)


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root to act as another user")
def test_another_user_is_refused(node):
    with tempfile.TemporaryDirectory() as folder:
        os.chmod(folder, 0o755)
        assert_refused(node, [*unprivileged(), shutil.copy(NILAS, folder)])


def test_the_same_user_is_refused_in_a_sandbox_on_the_hosts_network(node):
    if subprocess.run([*SANDBOX, "true"], check=False).returncode:
        pytest.skip("needs user namespaces")
    assert_refused(node, [*SANDBOX, NILAS])
