"""The sign-in of the web pages, on a lake with an admin token: what a session may do, and when it ends.
The steps in Chromium are in lakehouse/dashboard_sessions.cjs."""

import os
import signal

import pytest
import requests

from lakehouse import postgres, programs
from lakehouse.browser import Browser
from lakehouse.cluster import wait_until
from lakehouse.up import Up

pytestmark = pytest.mark.usefixtures("needs_node")

TOKEN = "the-admin-token-of-the-lake"
READER, LEAVER = ("reader", "a-secret:that-only-reads"), ("leaver", "the-secret-of-the-leaver")


def write_credentials(path, *keys):
    entries = (f'[[credentials]]\naccess_key = "{key}"\nsecret_key = "{secret}"\nmode = "read_only"\n' for key, secret in keys)
    draft = path.with_suffix(".new")
    draft.write_text("".join(entries))
    draft.replace(path)


@pytest.fixture(scope="module")
def lake(tmp_path_factory):
    try:
        postgres.binaries()
    except programs.Missing as missing:
        pytest.skip(str(missing))
    folder = tmp_path_factory.mktemp("sessions")
    write_credentials(folder / "keys.toml", READER, LEAVER)
    variables = {"NILAS_SERVER_ADMIN_TOKEN": TOKEN, "NILAS_AUTH_CREDENTIALS_FILE": str(folder / "keys.toml")}
    with Up(folder / "lake", variables=variables) as up:
        yield up


def admin_key(lake):
    return lake.variables["AWS_ACCESS_KEY_ID"], lake.variables["AWS_SECRET_ACCESS_KEY"]


def call(lake, server, request, authorization=None, **options):
    method, path = request.split()
    headers = {"Authorization": authorization} if authorization else {}
    return requests.request(method, lake.info[server] + path, headers=headers, timeout=120, **options)


def sign_in(lake, server, authorization=None, **options):
    response = call(lake, server, "POST /dashboard/session", authorization, **options)
    assert response.ok and "set-cookie" not in response.headers and response.headers["cache-control"] == "no-store"
    return f"Session {response.json()['token']}"


@pytest.mark.long
def test_one_sign_in_in_a_browser(lake):
    try:
        browser = Browser()
    except programs.Missing as missing:
        pytest.skip(str(missing))
    browser.run("dashboard_sessions.cjs", urls=lake.info, admin=admin_key(lake), reader=READER, token=TOKEN)


def test_a_session_has_no_more_rights_than_its_secret(lake):
    reader, admin = sign_in(lake, "admin", auth=READER), sign_in(lake, "platform", auth=admin_key(lake))
    node = sign_in(lake, "sql", f"Bearer {TOKEN}")
    for server, request, body, statuses in [
        ("sql", "POST /v1/query", {"sql": "SELECT 1"}, [200, 200, 401]),
        ("sql", "POST /v1/query", {"sql": "CREATE SCHEMA rights"}, [403, 200, 401]),
        ("platform", "GET /v1/workers", None, [403, 200, 401]),
        ("platform", "POST /v1/deployments/none/backfill", {}, [403, 400, 401]),
        ("admin", "GET /admin/live", None, [401, 401, 200]),
        ("admin", "POST /admin/purge", {"bucket": "lake", "prefix": ""}, [403, 403, 403]),
    ]:
        assert [call(lake, server, request, it, json=body).status_code for it in (reader, admin, node)] == statuses, request


def test_a_session_cannot_be_exchanged_for_anything_that_lasts(lake):
    session = sign_in(lake, "sql", auth=admin_key(lake))
    for server, request, status in [
        ("sql", "POST /dashboard/session", 401),
        ("sql", "POST /arrow.flight.protocol.FlightService/Handshake", 403),
        ("platform", "POST /catalog/v1/oauth/tokens", 401),
        ("platform", "GET /catalog/v1/namespaces", 401),
        ("platform", "GET /v1/databases/app/url", 403),
        ("platform", "POST /v1/deployments", 403),
    ]:
        assert call(lake, server, request, session, data={"grant_type": "client_credentials"}).status_code == status, request
    assert call(lake, "platform", "GET /v1/workers", session.replace("Session", "Bearer")).status_code == 401


def test_a_session_ends_when_its_key_is_removed(lake):
    leaver, reader = (sign_in(lake, "sql", auth=key) for key in (LEAVER, READER))
    assert call(lake, "sql", "GET /v1/queries", leaver).ok
    write_credentials(lake.directory.parent / "keys.toml", READER)
    wait_until(lambda: "removed" in call(lake, "sql", "GET /v1/queries", leaver).text, lake.child.text)
    wait_until(lambda: call(lake, "admin", "POST /dashboard/session", auth=LEAVER).status_code == 401, lake.child.text)
    assert call(lake, "sql", "GET /v1/queries", reader).ok


def test_a_restart_does_not_undo_a_sign_out(lake):
    session = sign_in(lake, "sql", auth=READER)
    assert call(lake, "sql", "DELETE /dashboard/session", session).status_code == 204
    assert "signed out" in call(lake, "sql", "GET /v1/queries", session).text
    os.kill(lake.pid_of("nilas-query"), signal.SIGKILL)

    def is_refused_by_the_new_process():
        try:
            return "restarted" in call(lake, "sql", "GET /v1/queries", session).text
        except requests.ConnectionError:
            return False

    wait_until(is_refused_by_the_new_process, lake.child.text)
    assert call(lake, "sql", "GET /v1/queries", sign_in(lake, "sql", auth=READER)).ok
