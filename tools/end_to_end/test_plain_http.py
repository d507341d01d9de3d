"""The command line and the SDKs send no secret key or token over plain HTTP beyond loopback."""

import subprocess
import sys

import pytest

from lakehouse import cli, programs
from lakehouse.http_service import HttpService
from lakehouse.recorder import REPOSITORY

JAVASCRIPT = f"import {{ connect }} from '{REPOSITORY}/sdk/typescript/src/index.js'; await connect().sql('SELECT 1');"
CLIENTS = {
    "workers": ([cli.NILAS, "runs", "orders"], {}),
    "catalog": ([cli.NILAS, "catalog", "dropped"], {}),
    "share": ([cli.NILAS, "share", "alice", "shop", "--host=127.0.0.2", "--file=credentials.toml"], {}),
    "sql with a token": ([cli.NILAS, "sql", "SELECT 1"], {"NILAS_SQL_TOKEN": "token"}),
    "admin": ([cli.NILAS, "purge", "--bucket=lake"], {"NILAS_ADMIN_TOKEN": "token"}),
    "python": ([sys.executable, "-c", "import nilas; nilas.connect().sql('SELECT 1')"], {"PYTHONPATH": str(REPOSITORY / "sdk/python")}),
    "javascript": (["node", "--input-type=module", "-e", JAVASCRIPT], {}),
}


def attempt(command, variables, folder):
    """What the client prints, and the requests that arrive. 0.0.0.0 is no loopback address, but Linux connects it to one."""
    received = []
    with HttpService(lambda request: received.append(request) or (400, {}, b"{}")) as server:
        names = ["NILAS_ADMIN_ENDPOINT", "NILAS_SQL_ENDPOINT", "NILAS_PLATFORM_ENDPOINT"]
        endpoints = dict.fromkeys(names, f"http://0.0.0.0:{server.server_port}")
        environment = cli.environment(AWS_ACCESS_KEY_ID="key", AWS_SECRET_ACCESS_KEY="secret") | endpoints | variables
        done = subprocess.run(command, env=environment, cwd=folder, capture_output=True, text=True, check=False, timeout=cli.SECONDS_MAX)
    return done.stderr, received


@pytest.mark.parametrize("name", CLIENTS)
def test_a_secret_is_sent_in_plain_only_if_that_is_allowed(name, tmp_path):
    command, variables = CLIENTS[name]
    if name == "javascript":
        programs.debian("node", "nodejs")
    printed, received = attempt(command, variables, tmp_path)
    assert "set NILAS_ALLOW_HTTP=true" in printed and not received
    printed, received = attempt(command, variables | {"NILAS_ALLOW_HTTP": "maybe"}, tmp_path)
    assert 'NILAS_ALLOW_HTTP is "maybe"; set it to true or false' in printed and not received
    printed, received = attempt(command, variables | {"NILAS_ALLOW_HTTP": "true"}, tmp_path)
    assert received, printed


def test_a_signed_request_needs_no_tls(tmp_path):
    _, [request] = attempt([cli.NILAS, "sql", "SELECT 1"], {}, tmp_path)
    assert request.headers["authorization"].startswith("AWS4-HMAC-SHA256")
