"""Queues and state: order, leases, idempotency, retention, batches as jobs, grants and limits."""

import concurrent.futures
import contextlib
import json
import threading
from decimal import Decimal

import nilas
import pytest

from lakehouse import sdk
from lakehouse.cluster import WAIT_SECONDS_MAX, wait_until
from lakehouse.workers import Gate, Workers, wait_for_postgres

QUEUES = ["order", "lease", "poll", "keys", "exact", "old", "large", "refused", "private"]
KEYS = {"reader": {"mode": "read_only"}, "confined": {"mode": "admin", "prefixes": ["a/"]}, "writer": {"mode": "read_write"}}
MIB = 1 << 20


@pytest.fixture(scope="module")
def lake(tmp_path_factory):
    clients = [{"access_key": name, "secret_key": f"{name}-secret", **scope} for name, scope in KEYS.items()]
    with Workers(tmp_path_factory.mktemp("queues"), clients=clients) as lake:
        lake.deploy_script("owner", settings=f"grants.queues = {json.dumps(QUEUES)}")
        yield lake


@pytest.fixture
def client(lake):
    return sdk.connect(lake, deployment="owner")


@contextlib.contextmanager
def refused(status, phrase):
    with pytest.raises(nilas.NilasError, match=phrase) as caught:
        yield
    assert caught.value.status == status


def bodies(messages):
    return [message["body"] for message in messages]


def listed(lake, name):
    return next(queue for queue in lake.call("GET", "/v1/queues")["queues"] if queue["name"] == name)


def expire(lake, queue, through, kept=0):
    lake.postgres(
        f"""UPDATE queue_messages SET sent_at = now() - interval '1 day' * CASE WHEN "offset" <= {through} THEN 7.1 ELSE 6.9 END
        WHERE queue = '{queue}'; NOTIFY nilas, 'queue-retention'"""
    )
    wait_until(lambda: listed(lake, queue)["first_offset"] == through + 1 - kept, lambda: listed(lake, queue))


def test_two_groups_each_get_every_message_in_order_across_a_kill(lake, client):
    senders, batches, is_halfway = 4, 20, threading.Event()
    total, queue, handled = senders * batches * 2, client.queue("order"), {"first": [], "second": []}

    def patiently(call, *arguments, **options):
        for _ in range(20):
            try:
                return call(*arguments, **options)
            except nilas.NilasError as error:
                if error.kind == "conflict" and not error.key_reused:
                    return None
                assert error.is_temporary, error
        raise AssertionError(lake.platform.child.text())

    def send(sender):
        for batch in range(batches):
            if (sender, batch) == (0, batches // 2):
                is_halfway.set()
            patiently(queue.send, [[sender, 2 * batch], [sender, 2 * batch + 1]], key=f"{sender}/{batch}")

    def consume(group):
        while not any(message["offset"] == total for message in handled[group]):
            assert not any(task.done() and task.exception() for task in sending)
            if batch := patiently(queue.receive, group, limit=7, wait=0.2, lease=1):
                known = {message["offset"] for message in handled[group]}
                handled[group] += [it for it in batch.messages if batch.deliveries == 1 or it["offset"] not in known]
                patiently(batch.ack)

    with concurrent.futures.ThreadPoolExecutor(senders + 2) as pool:
        sending = [pool.submit(send, sender) for sender in range(senders)]
        consuming = [pool.submit(consume, group) for group in handled]
        assert is_halfway.wait(WAIT_SECONDS_MAX)
        lake.platform.kill()
        lake.platform.start()
        for task in sending + consuming:
            task.result()
    assert handled["first"] == handled["second"]
    assert [message["offset"] for message in handled["first"]] == list(range(1, total + 1))
    for sender in range(senders):
        assert [number for who, number in bodies(handled["first"]) if who == sender] == list(range(2 * batches))
    assert listed(lake, "order")["last_offset"] == total


def test_one_consumer_has_the_batch_and_an_expired_lease_delivers_it_again(lake, client):
    queue = client.queue("lease")
    queue.send([1, 2])
    with concurrent.futures.ThreadPoolExecutor(6) as pool:
        assert len(list(filter(None, pool.map(lambda _: queue.receive("racing", lease=600), range(6))))) == 1
    late = queue.receive("slow", lease=0.3)
    queue.send([3])
    again = queue.receive("slow", limit=1, wait=60, lease=600)
    assert (again.messages, again.deliveries) == (late.messages, 2)
    with refused(409, "raise lease_seconds"):
        late.ack()
    again.ack()
    assert bodies(queue.receive("slow", lease=600).messages) == [3]
    again.ack()
    lake.call("DELETE", "/v1/queues/lease/groups/racing")
    assert listed(lake, "lease")["groups"] == [{"name": "slow", "position": 2, "waiting": 1, "leased": True}]


def test_long_polls_hold_no_connection_and_end_with_a_message_or_a_stop(lake, client):
    queue = client.queue("poll")
    with concurrent.futures.ThreadPoolExecutor(12) as pool:
        polls = [pool.submit(queue.receive, f"group{number}", wait=60) for number in range(12)]
        wait_until(lambda: len(listed(lake, "poll")["groups"]) == 12, lambda: listed(lake, "poll"))
        queue.send(["hello"])
        assert [bodies(poll.result().messages) for poll in polls] == [["hello"]] * 12
        poll = pool.submit(lake.call, "POST", "/v1/queues/private/receive", {"group": "stopped", "wait_seconds": 60})
        wait_until(lambda: listed(lake, "private")["groups"], lambda: "the poll did not arrive")
        assert lake.platform.stop() == 0
        lake.platform.start()
        wait_for_postgres(lake.platform)
        assert poll.result()["messages"] == []


def test_a_key_appends_once(client):
    queue = client.queue("keys")
    with concurrent.futures.ThreadPoolExecutor(6) as pool:
        results = list(pool.map(lambda _: queue.send([1, 23], key="k"), range(6)))
    assert (
        sorted((it["replayed"], it["first_offset"], it["last_offset"]) for it in results) == [(False, 1, 2)] + [(True, 1, 2)] * 5
    )
    with refused(409, "use a new key"):
        queue.send([12, 3], key="k")
    queue.send([])
    assert bodies(queue.receive("all").messages) == [1, 23]


def test_messages_and_values_come_back_exactly(lake, client):
    values = [2**64 + 1, Decimal("0.12345678901234567890123"), 0.1, "a\0b 🌍 '); --", None, {"": [False]}]
    client.queue("exact").send(values)
    lake.call("POST", "/v1/queues/exact/messages", b'\xef\xbb\xbf{"messages": [\r\n{\r\n"a": "\\ud800"}]}\r\n')
    assert bodies(client.queue("exact").receive("all").messages) == [*values, {"a": "\ud800"}]
    for key, value in zip(["a/b", "..", "é ?#%", "/a", "a/", "'"], values, strict=True):
        client.state.set(key, value)
        assert client.state.get(key, "missing") == value


def test_a_group_behind_retention_gets_410_until_it_seeks(lake, client):
    queue = client.queue("old")
    queue.send([1, 2, 3])
    queue.receive("behind", limit=1).ack()
    queue.receive("level", limit=2).ack()
    expire(lake, "old", 2)
    with refused(410, "seek"):
        queue.receive("behind")
    queue.seek("behind", "earliest")
    assert [bodies(queue.receive(group).messages) for group in ("behind", "level", "new")] == [[3]] * 3
    queue.seek("behind", "earliest")
    expire(lake, "old", 3)
    with refused(410, "seek"):
        queue.receive("behind")
    queue.seek("behind", "latest")
    assert queue.send([4])["first_offset"] == queue.receive("behind").messages[0]["offset"] == 4


def test_a_message_a_batch_and_a_value_have_at_most_one_mib(client):
    queue, largest = client.queue("large"), "x" * (MIB - 2)
    queue.send([largest, 1])
    assert bodies(queue.receive("all").messages) == [largest]
    client.state.set("large", largest)
    for call, phrase in [
        (lambda: queue.send([1, largest + "x"]), "message 2"),
        (lambda: queue.send([largest] * 16), "16 MiB"),
        (lambda: queue.send([0] * 10_001), "several requests"),
        (lambda: client.state.set("large", largest + "x"), "1 MiB"),
    ]:
        with refused(413, phrase):
            call()
    assert queue.send([2])["first_offset"] == 3 and client.state.get("large") == largest


def test_bad_requests_say_what_to_change(lake):
    lake.postgres(
        "INSERT INTO queue_groups SELECT 'refused', 'g' || n, 0 FROM generate_series(1, 1000) AS n;"
        "INSERT INTO state_values (deployment, key, value) SELECT 'full', n, 0 FROM generate_series(1, 10000) AS n"
    )
    for path, body, status, phrase in [
        ("queues/absent/messages", {"messages": [1]}, 404, "grants.queues"),
        ("queues/absent/receive", {"group": "g1"}, 404, "grants.queues"),
        ("queues/refused/messages", {"id": 1}, 400, "messages"),
        ("queues/refused/messages", b'{"messages": [1, ', 400, "JSON"),
        ("queues/refused/receive", {}, 400, "group"),
        ("queues/refused/receive", {"group": "worker:owner"}, 400, "not a valid name"),
        ("queues/refused/receive", {"group": "g1", "wait_seconds": 61}, 400, "0 to 60"),
        ("queues/refused/receive", {"group": "g1", "lease_seconds": -1}, 400, "lease_seconds"),
        ("queues/refused/receive", {"group": "g1", "limit": 0}, 400, "limit"),
        ("queues/refused/receive", {"group": "another"}, 409, "1000 groups"),
        ("queues/refused/ack", {"group": "g1", "receipt": "x"}, 400, "receipt"),
        ("queues/refused/ack", {"group": "g1", "receipt": "9.x"}, 409, "receipt"),
        ("state/k", 1, 400, "deployment=NAME"),
        ("state/k?deployment=owner", b"text", 400, "JSON"),
        ("state/a%00?deployment=owner", 1, 400, "zero byte"),
        (f"state/{'k' * 1025}?deployment=owner", 1, 400, "1024 bytes"),
        ("state/k?deployment=full", 1, 409, "10000 keys"),
    ]:
        response = lake.platform.request("PUT" if path.startswith("state") else "POST", f"/v1/{path}", body)
        assert response.status == status and phrase in response.json()["message"], (path, body, response)
    lake.call("PUT", "/v1/state/1?deployment=full", 1)
    assert listed(lake, "refused")["last_offset"] == 0


def test_conditional_writes_lose_no_update(client):
    state = client.state

    def increment(_):
        while True:
            value, version = state.entry("counter")
            try:
                return state.set("counter", (value or 0) + 1, version=version)
            except nilas.NilasError as error:
                assert error.status == 412

    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        versions = sorted(pool.map(increment, range(12)))
    with refused(412, "read it again"):
        state.delete("counter", version=versions[0])
    assert state.get("counter") == 12
    state.delete("counter", version=versions[-1])
    assert state.set("counter", 0, version=0) not in versions


@pytest.mark.long
def test_batches_run_in_order_and_a_failed_message_is_set_aside_and_can_be_retried(lake, client):
    queue, settings = client.queue("jobs"), 'attempts = 2\nconcurrency = 4\n[[trigger]]\nqueue = "jobs"\nbatch = 2'
    with Gate(lake) as gate:

        def next_batch(command="exit 0"):
            attempt = gate.next()
            data = lake.call("GET", f"/v1/runs/{attempt.run}")["event"]["data"]
            attempt.end(command)
            return bodies(data["messages"]), data["missed"]

        gate.deploy("batches", settings)
        queue.send([1, 2, 3])
        assert [next_batch("exit 1") for _ in range(4)] == [([1, 2], 0)] * 2 + [([1], 0)] * 2
        assert [next_batch(), next_batch()] == [([2], 0), ([3], 0)]
        _, failed, _, _ = sdk.finished_runs(lake, "batches", 4)
        lake.call("DELETE", "/v1/deployments/batches")
        queue.send([4])
        gate.deploy("batches", settings)
        assert next_batch() == ([4], 0)
        lake.call("POST", "/v1/deployments/batches/pause")
        queue.send([5, 6])
        expire(lake, "jobs", 5, kept=1)
        lake.call("POST", "/v1/deployments/batches/resume")
        assert next_batch() == ([5, 6], 0)
        sdk.finished_runs(lake, "batches", 6)
        lake.call("DELETE", "/v1/deployments/batches")
        queue.send(["lost", "young"])
        expire(lake, "jobs", 7)
        gate.deploy("batches", settings)
        assert next_batch() == (["young"], 1)
        assert "expired before batches got them" in lake.call("GET", "/v1/deployments/batches")["incomplete"]
        lake.call("POST", f"/v1/runs/{failed['id']}/retry")
        assert next_batch() == ([1], 0)
        # After Postgres is restored from a backup, other messages get the same offsets.
        lake.postgres(
            "DELETE FROM queue_messages WHERE queue = 'jobs'; UPDATE queues SET last_offset = 0 WHERE name = 'jobs';"
            "UPDATE queue_triggers SET position = 0 WHERE queue = 'jobs'"
        )
        queue.send([7, 8])
        assert next_batch() == ([7, 8], 0)


def test_a_token_reaches_only_its_own_queues_and_state_while_its_attempt_lasts(lake, client):
    client.state.set("mine", "owner's")
    with Gate(lake) as gate:
        gate.deploy("holder", 'grants.queues = ["granted"]')
        lake.start_run("holder")
        attempt = gate.next()
        attempt.connection.sendall(b'echo "$NILAS_TOKEN" >&3; read -r _ <&3\n')
        with attempt.connection.makefile() as lines:
            token = lines.readline().strip()
        run = sdk.connect(lake, token=token)
        run.queue("granted").send([1])
        run.queue("granted").receive("own").ack()
        run.state.set("mine", "holder's", version=0)
        private = run.queue("private")
        for call in (lambda: private.send([1]), lambda: private.receive("own"), lambda: private.seek("own", "latest")):
            with refused(403, "grants.queues"):
                call()
        for method, path in [("GET", "queues"), ("GET", "state/mine?deployment=owner"), ("DELETE", "queues/private/groups/own")]:
            assert lake.platform.request(method, f"/v1/{path}", credential=token).status == 403
        attempt.end()
        lake.finished(attempt.run)
    for call in (lambda: run.queue("granted").send([2]), lambda: run.state.set("mine", "late"), lambda: run.state.get("mine")):
        with refused(403, "has ended"):
            call()
    assert [sdk.connect(lake, deployment=name).state.get("mine") for name in ("owner", "holder")] == ["owner's", "holder's"]


@pytest.mark.parametrize(
    ("key", "statuses"), [(None, (401, 401)), ("reader", (403, 403)), ("confined", (403, 403)), ("writer", (202, 403))]
)
def test_queues_need_a_writing_key_and_state_an_admin_key(lake, key, statuses):
    credential = key and (key, f"{key}-secret")
    sent = lake.platform.request("POST", "/v1/queues/private/messages", {"messages": []}, credential=credential)
    assert (sent.status, lake.platform.request("GET", "/v1/state/k?deployment=owner", credential=credential).status) == statuses
