"""Who gets objects through a peer, which connections a peer port refuses, and the rotation of the cluster secret."""

import contextlib
import dataclasses
import functools
import itertools
import random
import secrets
import socket
import ssl

import pytest
import requests

from lakehouse.catalog_proxy import TABLES, CallerCatalog
from lakehouse.client import put, target
from lakehouse.cluster import KINDS, WAIT_SECONDS_MAX, Cluster, origin_bytes, under_load, wait_until
from lakehouse.process import free_ports
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.wire import Question, Wire
from test_catalog_sessions import vended

pytestmark = pytest.mark.usefixtures("needs_node")

BODY = b"for those whom the origin allows"
REFUSALS = "nilas_peer_refusals_total"
# A client of the nodes, whose origin key the origin refuses.
STRANGER = {"access_key": "stranger", "secret_key": "stranger-secret"}
STRANGER_AT_ORIGIN = {"origin_access_key": "unknown-to-the-origin", "origin_secret_key": "unknown-secret"}


@pytest.fixture(scope="module")
def cluster(proxy, tmp_path_factory):
    """All clients of node a share the node's identity."""
    with Cluster(proxy.endpoint, tmp_path_factory.mktemp("cluster")) as cluster:
        cluster.start("a")
        for name in "bc":
            cluster.start(name, {"auth.anonymous": "relay"}, clients=[STRANGER | STRANGER_AT_ORIGIN])
        cluster.form()
        yield cluster


def overwrite_and_read(cluster, writer, key, number):
    body = b"version %d" % number
    cluster[writer].write(key, body)
    assert [node.read(key) for node in cluster] == [body] * len(cluster.members)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("owner", ["a", "b"])
def test_an_identity_that_the_origin_refuses_gets_nothing_through_any_peer(owner, kind, cluster, origin, proxy):
    key = cluster.key_owned_by(owner, "cluster-access", kind)
    put(origin, key, BODY)
    mark, reads = proxy.mark(), [("GET", ()), ("GET", (("Range", "bytes=0-9"),)), ("HEAD", ())]
    # The object is cached nowhere, then on its owner, then everywhere.
    for allowed in ([], [cluster[owner]], list(cluster)):
        assert all(node.read(key) == BODY for node in allowed)
        for name, proof, (method, headers) in itertools.product("cb", ["header", "none"], reads):
            with contextlib.closing(Wire(dataclasses.replace(cluster[name].endpoint, **STRANGER))) as wire:
                response = wire.ask(Question(method, target(key), headers=headers, proof=proof))
            assert response.status == 403 and BODY[:10] not in response.body, (name, proof, len(allowed), response)
    assert origin_bytes(proxy, mark) == len(BODY)
    assert sum(each["status"] == 403 for each in proxy.since(mark)) >= 3 * 2 * 2 * len(reads), "the origin refused each"


@contextlib.contextmanager
def refusing(cluster, reason, message):
    """Node a must count repeated refusals, log them once, admit nobody and keep serving."""
    node, key = cluster["a"], f"cluster-access/refusing-{reason}"
    with under_load(functools.partial(overwrite_and_read, cluster, "a", key)) as wait_for_progress:
        yield
        wait_until(lambda: node.metric(REFUSALS, reason) >= 2, cluster.describe)
        wait_for_progress()
    assert node.text().count(message) == 1, node.text()
    cluster.form()
    assert [list(each.states()) for each in cluster] == [["a", "b", "c"]] * 3


@pytest.mark.parametrize(
    ("reason", "setting"), [("secret", "cluster.secret_file"), ("origin", "[origin]"), ("duplicate", "cluster.name")]
)
def test_a_misconfigured_node_is_refused_and_both_sides_name_the_setting(reason, setting, cluster, origin, tmp_path):
    with Cluster(origin if reason == "origin" else cluster.origin, tmp_path, {"cluster.seeds": [cluster["a"].address]}) as other:
        if reason != "secret":
            other.secret = cluster.secret
        incarnations = [member["incarnation"] for member in cluster["a"].status()["members"]]
        with refusing(cluster, reason, setting):
            name = "b" if reason == "duplicate" else "d"
            refused = other.start(name)
            # The admin port has no metrics until the node has printed its addresses.
            wait_until(lambda: setting in refused.text() and f"  cluster: {name} on " in refused.text(), other.describe)
            wait_until(lambda: refused.metric(REFUSALS, reason) >= 2, other.describe)
        assert refused.text().count(setting) == 1 and list(refused.states()) == [name], refused.text()
        assert [member["incarnation"] for member in cluster["a"].status()["members"]] == incarnations
        assert cluster.secret not in cluster.describe() + other.describe()


def test_plaintext_and_foreign_tls_are_refused(cluster):
    node = cluster["a"]
    dial = functools.partial(socket.create_connection, ("127.0.0.1", node.peer_port), WAIT_SECONDS_MAX)
    payloads = [
        b"GET / HTTP/1.1\r\nHost: nilas\r\n\r\n",
        # The peer protocol's preamble and a frame header, without TLS.
        b"NILASP\x02\x00" + b"\xff" * 9,
        # A TLS record that is too long, and one that holds no handshake.
        b"\x16\x03\x03\xff\xff" + bytes(100),
        b"\x16\x03\x03\x00\x08\x01\x00\x00\x04" + bytes(4),
        random.Random(1).randbytes(2000),
    ]
    with refusing(cluster, "malformed", "only Nilas nodes should reach cluster.listen"):
        for payload in payloads:
            with dial() as connection, contextlib.suppress(ConnectionError):
                connection.sendall(payload)
                assert b"NILASP" not in connection.makefile("rb").read()
        with dial() as connection, pytest.raises((ssl.SSLError, ConnectionError)):
            ssl.create_default_context().wrap_socket(connection, server_hostname="nilas")
        wait_until(lambda: node.metric(REFUSALS, "malformed") == len(payloads) + 1, cluster.describe)


def test_two_clusters_do_not_merge_when_one_reuses_an_address_of_the_other(proxy, tmp_path):
    with Cluster(proxy.endpoint, tmp_path / "one") as one, Cluster(proxy.endpoint, tmp_path / "other") as other:
        other.secret = one.secret
        other.start("y")
        left, gone = one.form("a", "b")
        gone.kill()
        successor = other.start("z", peer_port=gone.peer_port)
        other.form()
        # The address is dialled as a live member's first, and then as a dead member's.
        wait_until(lambda: left.states()["b"] == "dead", one.describe)
        before = successor.metric(REFUSALS, "name")
        wait_until(lambda: successor.metric(REFUSALS, "name") > before > 0, other.describe)
        assert left.states() == {"a": "active", "b": "dead"}
        assert [list(node.states()) for node in other] == [["y", "z"]] * 2
        assert [node.text().count("cluster.advertise") for node in (left, successor)] == [1, 1]


def start_with_catalog_proxy(cluster, name, catalog):
    """Returns a function that has the node issue session credentials."""
    *ports, proxy_port = free_ports(3)
    item = catalog.settings(proxy_listen=f"127.0.0.1:{proxy_port}", proxy_s3_endpoint=f"http://127.0.0.1:{ports[0]}")
    cluster.start(name, catalogs=[item], ports=ports)

    def issue():
        caller, key = secrets.token_hex(8), vended(cluster.origin.access_key, cluster.origin.secret_key)
        catalog.tokens.add(caller)
        catalog.fields[caller] = {"storage-credentials": [{"prefix": f"s3://{OBJECT_BUCKET}/t/", "config": key}]}
        headers = {"Authorization": f"Bearer {caller}", "X-Iceberg-Access-Delegation": "vended-credentials"}
        table = requests.get(f"http://127.0.0.1:{proxy_port}{TABLES}/t", headers=headers, timeout=WAIT_SECONDS_MAX)
        return table.json()["storage-credentials"][0]["config"]

    return issue


def read_in_session(node, session, key):
    keys = {"access_key": session["s3.access-key-id"], "secret_key": session["s3.secret-access-key"]}
    with contextlib.closing(Wire(dataclasses.replace(node.endpoint, **keys))) as wire:
        response = wire.ask(Question("GET", target(key), headers=(("x-amz-security-token", session["s3.session-token"]),)))
    return response.code or response.body


@pytest.mark.long
def test_rotating_the_secret_under_load_fails_no_request_and_no_session(origin, proxy, tmp_path):
    key = "t/cluster-rotation"
    put(origin, key, BODY)
    with CallerCatalog() as catalog, Cluster(proxy.endpoint, tmp_path) as cluster:
        issuers = [start_with_catalog_proxy(cluster, name, catalog) for name in "abc"]
        cluster.form()
        old, new, first_session = cluster.secret, secrets.token_hex(32), issuers[0]()
        load = [functools.partial(overwrite_and_read, cluster, name, f"cluster-access/rotation-{name}") for name in "ac"]
        with under_load(*load) as wait_for_progress:
            for lines in [(old, new), (new, old), (new,)]:
                for changed in cluster:
                    changed.reload_secrets(*lines)
                    sessions = [issue() for issue in issuers] + ([first_session] if old in lines else [])
                    assert {read_in_session(node, session, key) for node in cluster for session in sessions} == {BODY}, lines
                    wait_for_progress()
        assert {read_in_session(node, first_session, key) for node in cluster} == {"InvalidToken"}
        cluster.secret = new
        cluster.form("d")
        for metric in (REFUSALS, "nilas_cluster_unacknowledged_invalidations_total"):
            assert [node.metric(metric) for node in cluster] == [0] * 4, metric
