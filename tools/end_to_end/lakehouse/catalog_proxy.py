"""A node with a catalog proxy, a scripted catalog that tells callers apart and takes commits, and a SeaweedFS
that vends real STS credentials."""

import base64
import json
import re

import requests

from . import watch
from .node import Node
from .process import free_ports
from .scripted_catalog import ScriptedCatalog
from .seaweed import OBJECT_BUCKET, Seaweed

TABLES = "/v1/namespaces/db/tables"
ANNOUNCEMENT = re.compile(r"catalog proxy for lake: (\S+)\n")
ROLE = "arn:aws:iam::role/tables"


class ProxyNode(Node):
    """A node whose one catalog has a proxy at `url`; `catalog` are that item's keys."""

    def __init__(self, origin, folder, catalog, rewrites=True, keys=None, **options):
        ports = free_ports(2)
        endpoint = {"proxy_s3_endpoint": f"http://127.0.0.1:{ports[0]}"} if rewrites else {}
        item = {"proxy_listen": "127.0.0.1:0", **endpoint, **catalog}
        super().__init__(origin, folder, keys, catalogs=[item], ports=ports, **options)
        watch.wait_for(self, lambda _: ANNOUNCEMENT.search(self.text()))
        self.url = ANNOUNCEMENT.search(self.text())[1]

    def ask(self, path, caller="alice", method="GET", headers=None, **options):
        own = {"Authorization": caller and f"Bearer {caller}", "X-Iceberg-Access-Delegation": "vended-credentials"}
        return requests.request(method, self.url + path, headers={**own, **(headers or {})}, **options)

    def metric(self, name, labels=""):
        pattern = rf'^nilas_catalog_proxy_{name}{{catalog="lake"{labels}}} (\d+)$'
        return int(re.search(pattern, self.admin("/metrics"), re.MULTILINE)[1])

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stop()


class CallerCatalog(ScriptedCatalog):
    """Has the table db.t. A POST commits a version. `fields[caller]` are added to that caller's successful
    responses; `before_reply(method, caller)` runs when a response is decided but not yet sent."""

    def __init__(self):
        super().__init__(has_credentials_endpoint=True)
        self.tokens, self.fields = {"watcher", "alice", "bob"}, {}
        self.before_reply, self.version = lambda method, caller: None, 0
        self.commit()

    def settings(self, **further):
        """An item of `[[catalog]]` that watches no table, so that only the test invalidates."""
        own = {"token": "watcher", "poll_interval": "1h", "include": ["none.*"], "hint_secret": watch.HINT_SECRET}
        return {"name": "lake", "url": self.url, **own, **further}

    def commit(self, name="t", location=f"s3://{OBJECT_BUCKET}/t", **metadata):
        self.version += 1
        metadata = {"location": location, "version": self.version, **metadata}
        self.put_table("db", name, f"{location}/metadata/{self.version}.metadata.json", metadata)

    def statuses(self, caller="alice"):
        return [each.status for each in self.requests if each.bearer == caller]

    def _answer(self, method, path, query, headers, body):
        caller = headers.get("authorization", "").removeprefix("Bearer ")
        if method == "POST" and caller in self.tokens:
            self.commit()
            path = f"{TABLES}/t"
        status, told, more = super()._answer(method, path, query, headers, body)
        if status == 200 and caller in self.fields:
            told = json.dumps({**json.loads(told), **self.fields[caller]}).encode()
        self.before_reply(method, caller)
        return status, told, {} if method == "POST" else more


def vending_seaweed(folder, identities=()):
    """A SeaweedFS whose catalog vends credentials that are scoped to one table."""

    def policy(**statement):
        return {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", **statement}]}

    key = base64.b64encode(bytes(range(32))).decode()
    trust = policy(Principal={"Federated": "iceberg-catalog"}, Action=["sts:AssumeRoleWithCredentials"])
    iam = {
        "sts": {"tokenDuration": "1h", "maxSessionLength": "12h", "issuer": "sts", "signingKey": key},
        "policies": [{"name": "all", "document": policy(Action=["s3:*"], Resource=["*"])}],
        "roles": [{"roleName": "tables", "roleArn": ROLE, "attachedPolicies": ["all"], "trustPolicy": trust}],
    }
    (folder / "iam.json").write_text(json.dumps(iam))
    options = [f"-s3.iam.config={folder / 'iam.json'}", f"-s3.iceberg.credentialRole={ROLE}"]
    return Seaweed(folder, identities, options=options)
