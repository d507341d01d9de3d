"""Who may call a private container: whoever covers its grants, or is named in its `callers`."""

import base64

import pytest

from lakehouse.containers import Container
from lakehouse.scoped import Scoped
from lakehouse.workers import Workers

SCOPES = {
    "reader": {"mode": "read_only"},
    "writer": {"mode": "read_write"},
    "outsider": {"mode": "admin", "prefixes": ["elsewhere/"]},
}
CREDENTIALS = {name: "Basic " + base64.b64encode(f"{name}:the secret of {name}".encode()).decode() for name in SCOPES}
CREDENTIALS["run"] = f"Bearer {Scoped.issue(subject='run:orders:1:1').bearer}"
CREDENTIALS["vended"] = f"Bearer {Scoped.issue(subject='outsider').bearer}"


@pytest.fixture(scope="module")
def workers(tmp_path_factory):
    clients = [{"access_key": name, "secret_key": f"the secret of {name}", **scope} for name, scope in SCOPES.items()]
    with Workers(tmp_path_factory.mktemp("callers"), clients=clients) as started:
        started.sql("CREATE SCHEMA hr")
        started.sql("CREATE TABLE hr.salaries AS SELECT 1 AS salary")
        started.secret("BANK_TOKEN", "private")
        yield started


def admitted(container, credentials=CREDENTIALS):
    assert container.request().status == 200
    statuses = {name: container.request(headers={"Authorization": value}).status for name, value in credentials.items()}
    assert set(statuses.values()) <= {200, 403}, statuses
    return {name for name, status in statuses.items() if status == 200}


@pytest.mark.parametrize(
    ("name", "keys", "expected"),
    [
        ("bare", {}, set(CREDENTIALS)),
        ("reads", {"grants": {"read": ["hr.salaries"]}}, {"reader", "writer"}),
        ("writes", {"grants": {"write": ["hr.salaries"]}}, {"writer"}),
        ("pays", {"secrets": ["BANK_TOKEN"]}, set()),
    ],
)
def test_a_caller_must_cover_the_grants(workers, name, keys, expected):
    with Container(workers.platform, name, **keys).deploy() as container:
        assert admitted(container) == expected


def test_scoped_credentials_cover_only_their_own_tables(workers):
    location = workers.call("GET", "/catalog/v1/namespaces/hr/tables/salaries")["metadata"]["location"]
    bucket, _, folder = location.removeprefix("s3://").partition("/")
    prefixes = {"table": f"{folder}/", "part": f"{folder}/data/"}
    scoped = {name: f"Bearer {Scoped.issue((bucket, prefix, False)).bearer}" for name, prefix in prefixes.items()}
    with Container(workers.platform, "scoped", grants={"read": ["hr.salaries"]}).deploy() as container:
        assert admitted(container, scoped) == {"table"}


def test_callers_are_admitted_while_they_are_named(workers):
    with Container(workers.platform, "named", grants={"write": ["hr.salaries"]}) as container:
        assert admitted(container.deploy(callers=["outsider", "deployment/orders"])) == {"writer", "outsider", "run"}
        assert admitted(container.deploy()) == {"writer"}
        refused = container.request(headers={"Authorization": CREDENTIALS["run"]})
        assert 'add "deployment/orders" to `callers`' in refused.json()["message"]


def test_a_deploy_warns_about_callers_that_do_not_exist(workers):
    callers = ["reader", "raeder", "deployment/typos", "deployment/tpyos"]
    with Container(workers.platform, "typos", callers=callers).deploy() as container:
        assert {it.split('"')[1] for it in container.warnings if "`callers`" in it} == {"raeder", "deployment/tpyos"}
