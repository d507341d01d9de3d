"""TLS with the shipped program against OpenSSL: on the listener, and towards the origin."""

import concurrent.futures
import contextlib
import http.client
import http.server
import random
import socket
import ssl
import subprocess
import threading

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa

from conftest import HAS_NODE, RINGS
from lakehouse import programs, trust_cases
from lakehouse.client import until
from lakehouse.node import Node, run
from lakehouse.pki import EXPIRED, NOT_YET_VALID, Certificate, write
from lakehouse.recorder import REPOSITORY
from lakehouse.seaweed import OBJECT_BUCKET
from lakehouse.wire import Question, Wire
from test_listeners import BODY, BUCKET, LocalNode, dial_tcp, dial_unix, proxy_header, read

pytestmark = pytest.mark.skipif(not HAS_NODE, reason="the node's own TLS")

SEEN_SECONDS_MAX = 60
VERSIONS = [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3]
GET = Question("GET", f"/{BUCKET}/object")
NOISE = random.Random(0).randbytes(9 << 20)

ROOT = Certificate(is_ca=True)
ISSUER, REVOKED_ISSUER = Certificate(ROOT, is_ca=True), Certificate(ROOT, is_ca=True)
GOOD, REVOKED = Certificate(ISSUER), Certificate(ISSUER)
CRLS = ROOT.crl(REVOKED_ISSUER) + ISSUER.crl(REVOKED)
# A peer's certificate, what the node says about it, and the alert that the peer gets.
BAD = {
    "expired": (Certificate(ISSUER, days=EXPIRED), "has expired; renew it", "CERTIFICATE_EXPIRED"),
    "not yet valid": (Certificate(ISSUER, days=NOT_YET_VALID), "is not valid yet", "CERTIFICATE_EXPIRED"),
    "self-signed": (Certificate(), "is self-signed or from an untrusted CA; add its issuer", "UNKNOWN_CA"),
    "self-signed CA": (Certificate(is_ca=True), "is self-signed as a CA", "CERTIFICATE_UNKNOWN"),
    "revoked": (REVOKED, "is revoked", "CERTIFICATE_REVOKED"),
    "revoked CA": (Certificate(REVOKED_ISSUER), "a CA in its chain is revoked", "CERTIFICATE_REVOKED"),
}
BAD_ORIGINS = {**BAD, "wrong host": (Certificate(ISSUER, host="other.example"), "is for another host", None)}


class TlsNode(LocalNode):
    def __init__(self, folder, ring="auto", keys=None, certificate=GOOD):
        self.folder = folder
        super().__init__(folder, ring, {**certificate.install(folder), "log.level": "debug", **(keys or {})})

    def context(self, version=VERSIONS[1], certificate=None, alpn=("h2", "http/1.1")):
        context = ssl.create_default_context(cadata=ROOT.pem.decode())
        context.options &= ~ssl.OP_IGNORE_UNEXPECTED_EOF
        context.minimum_version = context.maximum_version = version
        context.set_alpn_protocols(alpn)
        if certificate:
            context.load_cert_chain(*certificate.install(self.folder / "client").values())
        return context

    def connect(self, **options):
        tcp = dial_tcp(self, b"")()
        return self.context(**options).wrap_socket(tcp, server_hostname="127.0.0.1", suppress_ragged_eofs=False)

    def request(self, question):
        return Wire(self.endpoint).bytes_of(question)

    def ask(self, connection, question=GET):
        """Status and body, on exactly this connection."""
        connection.sendall(self.request(question))
        response = http.client.HTTPResponse(connection)
        response.begin()
        return response.status, response.read()

    def wait_for_log(self, text):
        until(f"the log says {text!r}", lambda: text in self.text(), SEEN_SECONDS_MAX)


class Records:
    """A client whose records the test sends as it likes; `prefix` shares a segment with the first."""

    def __init__(self, node, prefix=b""):
        self.socket, self._incoming, self._outgoing = dial_tcp(node, b"")(), ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = node.context().wrap_bio(self._incoming, self._outgoing, server_hostname="127.0.0.1")
        self._outgoing.write(prefix)
        self._complete(self._tls.do_handshake)

    def encrypt(self, plaintext, then_close=False):
        self._tls.write(plaintext)
        if then_close:
            with contextlib.suppress(ssl.SSLWantReadError):
                self._tls.unwrap()
        return self._outgoing.read()

    def recv(self, count):
        with contextlib.suppress(ssl.SSLZeroReturnError):
            return self._complete(lambda: self._tls.read(count))
        return b""

    def _complete(self, step):
        while True:
            try:
                return step()
            except ssl.SSLWantReadError:
                if self._outgoing.pending:
                    self.socket.sendall(self._outgoing.read())
                assert self._incoming.write(self.socket.recv(65536)), "closed without close_notify"


def to_end(connection):
    return b"".join(iter(lambda: connection.recv(65536), b""))


def serial_of(connection):
    return int(connection.getpeercert()["serialNumber"], 16)


def client_auth(folder, crls=CRLS):
    return {
        "tls.client_ca_bundle": write(folder / "ca.pem", ROOT.pem),
        "tls.client_crl": write(folder / "crl.pem", crls),
    }


@pytest.fixture(params=RINGS)
def served(request, tmp_path):
    with TlsNode(tmp_path, request.param) as node:
        yield node
        assert node.stop() == 0 and "panicked" not in node.text()


@pytest.mark.sample("*")
@pytest.mark.parametrize("version", VERSIONS)
def test_bodies_around_record_and_slab_boundaries_arrive_intact(served, version):
    assert f"serves S3 on https://{served.endpoint.host}" in served.text()
    connection = served.connect(version=version)
    assert connection.selected_alpn_protocol() == "http/1.1"
    for size in [0, 1, 16383, 16384, 16385, 1 << 17, 17 << 14, (17 << 14) + 1, (3 << 20) + 5]:
        assert served.ask(connection, Question("PUT", GET.path, body=NOISE[:size]))[0] == 200
        for _ in ("cold", "warm"):
            assert served.ask(connection) == (200, NOISE[:size])
    assert served.ask(connection, GET.with_headers(("Connection", "close")))[0] == 200
    assert connection.recv(1) == b"", "close_notify ends the connection"


@pytest.mark.parametrize("step", [7, 5000, 1 << 20])
def test_pipelined_requests_are_answered_however_records_are_cut(served, step):
    body = NOISE[: 10_000 + 40 * min(step, 5000)]
    chunks = lambda _: b"%x\r\n%b\r\n0\r\n\r\n" % (len(body), body)
    put = Question("PUT", GET.path, body=body)
    chunked = Question("PUT", GET.path, headers=(("Transfer-Encoding", "chunked"),), body=body, chunked=chunks)
    client = Records(served)
    records = client.encrypt(b"".join(map(served.request, [GET, put, chunked, GET])), then_close=True)
    for at in range(0, len(records), step):
        client.socket.sendall(records[at : at + step])
    responses = to_end(client)
    assert responses.count(b"HTTP/1.1 200") == 4 and BODY in responses and responses.endswith(body)


@pytest.mark.parametrize(
    "options",
    [
        "-tls1_3 -record_padding 512",
        "-tls1_3 -ciphersuites TLS_AES_256_GCM_SHA384",
        "-tls1_3 -ciphersuites TLS_CHACHA20_POLY1305_SHA256",
        "-tls1_2 -cipher ECDHE+AES256+AESGCM",
        "-tls1_2 -cipher ECDHE+CHACHA20",
    ],
)
def test_openssl_reads_with_every_cipher_and_across_key_updates(options, tmp_path):
    with TlsNode(tmp_path) as node:
        trace, authority = tmp_path / "trace", write(tmp_path / "root.pem", ROOT.pem)
        command = ["openssl", "s_client", "-connect", node.endpoint.host, "-CAfile", authority, "-verify_return_error"]
        command += ["-quiet", "-no_ign_eof", "-msg", "-msgfile", trace, *options.split()]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        # The command "k" updates the client's key, and "K" also asks the node to update its own.
        updates = [b"K\n", b"k\n", b"K\n"] if "-tls1_3" in options else []
        with subprocess.Popen(["timeout", str(SEEN_SECONDS_MAX), *command], **pipes) as client:
            for update in [None, *updates]:
                if update:
                    client.stdin.write(update)
                    client.stdin.flush()
                    assert any(b"KEYUPDATE" in line for line in client.stderr)
                client.stdin.write(node.request(GET))
                client.stdin.flush()
                assert client.stdout.readline().startswith(b"HTTP/1.1 200")
                assert b"\r\n" in client.stdout and client.stdout.read(len(BODY)) == BODY
            client.communicate()
        received = [line for line in trace.read_text().splitlines() if line.startswith("<<<")]
        assert sum("KeyUpdate" in line for line in received) == updates.count(b"K\n")
        assert node.failures("tls") == 0


@pytest.mark.parametrize("version", VERSIONS)
def test_a_session_is_resumed_with_the_fastest_cipher(version, tmp_path):
    with TlsNode(tmp_path) as node:
        context, session = node.context(version), None
        for is_resumed in (False, True):
            connection = context.wrap_socket(dial_tcp(node, b"")(), server_hostname="127.0.0.1", session=session)
            assert node.ask(connection) == (200, BODY)
            assert connection.session_reused == is_resumed
            assert "AES128GCM" in connection.cipher()[0].replace("_", "").replace("-", "")
            session = connection.session


def test_a_tampered_or_truncated_upload_writes_nothing(served):
    request = served.request(Question("PUT", GET.path, body=NOISE[:100_000], payload="UNSIGNED-PAYLOAD"))
    client = Records(served)
    records = bytearray(client.encrypt(request))
    records[-100] ^= 1
    client.socket.sendall(records)
    with pytest.raises(ssl.SSLError, match="BAD_RECORD_MAC"):
        to_end(client)
    client = Records(served)
    client.socket.sendall(client.encrypt(request[:-1], then_close=True))
    assert b"IncompleteBody" in to_end(client)
    assert served.ask(served.connect()) == (200, BODY)


@pytest.mark.long
def test_a_reload_under_load_drops_no_request(served):
    body, is_done = NOISE[:300_000], threading.Event()
    assert served.ask(served.connect(), Question("PUT", GET.path, body=body))[0] == 200
    seen = set()

    def load(kept, version):
        count = 0
        while not is_done.is_set():
            connection = kept or served.connect(version=version)
            assert served.ask(connection) == (200, body)
            assert served.ask(connection, Question("PUT", f"/{BUCKET}/other", body=BODY))[0] == 200
            seen.add(serial_of(connection))
            count += 1
        return count

    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        loads = [pool.submit(load, kept, each) for each in VERSIONS for kept in (None, served.connect(version=each))]
        try:
            renewed = Certificate(ISSUER, key=rsa.generate_private_key(65537, 2048))
            write(served.folder / "certificate.pem", renewed.chain)
            served.wait_for_log("does not match the first certificate")
            assert serial_of(served.connect()) == GOOD.serial
            for each in (renewed, Certificate(ISSUER)):
                each.install(served.folder)
                until("the new certificate is served", lambda: each.serial in seen, SEEN_SECONDS_MAX)
        finally:
            is_done.set()
            assert all(each.result() > 0 for each in loads)
    assert served.failures("tls") == 0


def test_other_protocols_are_told_what_is_wrong(served):
    told = read(served, dial_tcp(served, b""))
    assert told.status == 400 and "from http:// to https://" in told.element("Message")
    with pytest.raises(ssl.SSLError, match="no application protocol"):
        served.connect(alpn=["h2"])
    served.wait_for_log("does not offer HTTP/1.1")
    assert served.failures("tls") == 2


def test_the_fuzz_corpus_leaves_the_node_serving(served):
    for path in (REPOSITORY / "net" / "fuzz" / "corpus" / "tls").iterdir():
        established = Records(served)
        established.socket.sendall(established.encrypt(b"GET"))
        for connection in (dial_tcp(served, b"")(), established.socket):
            connection.sendall(path.read_bytes()[2:])
            # The node may have reset it already.
            with connection, contextlib.suppress(OSError):
                connection.shutdown(socket.SHUT_WR)
                to_end(connection)
    assert served.failures("tls") > 10
    assert served.ask(served.connect()) == (200, BODY)


@pytest.mark.parametrize("ring", RINGS)
def test_a_silent_or_trickling_handshake_times_out(ring, tmp_path):
    with TlsNode(tmp_path, ring, {"tls.handshake_timeout": "300ms", "limits.header_timeout": "1h"}) as node:
        silent, trickling = dial_tcp(node, b"")(), dial_tcp(node, b"\x16\x03\x01\x3f\xff")()
        with pytest.raises(ConnectionError):
            until("it is closed", lambda: trickling.sendall(b"\x01"), SEEN_SECONDS_MAX)
        assert silent.recv(1) == b""
        assert node.failures("client_timeout") == 2


@pytest.mark.parametrize("ring", RINGS)
def test_tls_follows_the_proxy_header_and_the_unix_socket_stays_plain(ring, tmp_path):
    with TlsNode(tmp_path, ring, {"server.proxy_protocol": "v2", "server.unix_socket": tmp_path / "s"}) as node:
        header = proxy_header(("203.0.113.7", 41000))
        together = Records(node, prefix=header)
        together.socket.sendall(together.encrypt(node.request(GET), then_close=True))
        assert to_end(together).endswith(BODY)
        apart = node.context().wrap_socket(dial_tcp(node, header, pieces=9)(), server_hostname="127.0.0.1")
        assert node.ask(apart, Question("GET", GET.path, proof="none"))[0] == 403
        until("it is audited", lambda: node.recorded_clients() == ["203.0.113.7:41000"], SEEN_SECONDS_MAX)
        assert read(node, dial_unix(tmp_path / "s")).body == BODY


def test_a_connection_over_the_limit_gets_slow_down_over_tls(tmp_path):
    with TlsNode(tmp_path, keys={"server.shards": 1, "limits.connections_per_shard_max": 1}) as node:
        first = node.connect()
        assert b"<Code>SlowDown</Code>" in to_end(node.connect())
        assert node.ask(first) == (200, BODY)


@pytest.mark.sample("*")
@pytest.mark.parametrize("ring", RINGS)
def test_stalled_readers_leave_half_of_the_slabs_to_others(ring, tmp_path):
    keys = {"server.shards": 1, "tls.buffer_bytes_per_shard": "1MiB", "cache.data_bytes": "128MiB"}
    with TlsNode(tmp_path, ring, keys | {"limits.send_idle_timeout": "1h"}) as node:
        gauge = lambda name: node.metric(f'nilas_{name}_bytes{{resource="tls",shard="0"}}')
        (tmp_path / "objects" / BUCKET / "object").write_bytes(NOISE)
        stalled = [node.connect() for _ in range(6)]
        for each in stalled:
            each.sendall(node.request(GET) * 8)
        until("a slab is taken", lambda: gauge("used") > 0, SEEN_SECONDS_MAX)
        assert node.ask(node.connect()) == (200, NOISE)
        until("half of the slabs are free", lambda: 0 < 2 * gauge("used") <= gauge("ceiling") <= 1 << 20, SEEN_SECONDS_MAX)
        for each in stalled:
            each.close()
        until("the slabs are returned", lambda: gauge("used") == 0, SEEN_SECONDS_MAX)


def test_a_stalled_reader_times_out(tmp_path):
    with TlsNode(tmp_path, keys={"limits.send_idle_timeout": "300ms"}) as node:
        (tmp_path / "objects" / BUCKET / "object").write_bytes(NOISE)
        stalled = node.connect()
        stalled.sendall(node.request(GET) * 8)
        until("it is closed", lambda: node.failures("client_timeout") == 1, SEEN_SECONDS_MAX)


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.parametrize("mode", ["required", "optional"])
def test_client_certificates_are_verified(mode, version, tmp_path):
    with TlsNode(tmp_path, keys={**client_auth(tmp_path), "tls.client_auth": mode}) as node:
        refused = list(BAD.values())
        if mode == "required":
            refused.append((None, "it sent no certificate", "CERTIFICATE_REQUIRED|HANDSHAKE_FAILURE"))
        else:
            assert node.ask(node.connect(version=version)) == (200, BODY)
        for certificate, message, alert in refused:
            with pytest.raises(ssl.SSLError, match=alert):
                node.connect(version=version, certificate=certificate).recv(1)
            node.wait_for_log(message)
        assert node.failures("tls") == len(refused)
        trusted = node.connect(version=version, certificate=GOOD)
        assert node.ask(trusted) == (200, BODY)
        assert node.ask(trusted, Question("GET", GET.path, proof="none"))[0] == 403


def test_a_new_crl_also_ends_open_connections(tmp_path):
    with TlsNode(tmp_path, keys=client_auth(tmp_path, ROOT.crl())) as node:
        good, revoked = node.connect(certificate=GOOD), node.connect(certificate=Certificate(REVOKED_ISSUER))
        assert node.ask(revoked) == (200, BODY)
        write(tmp_path / "crl.pem", CRLS)
        node.wait_for_log("the TLS files were reloaded")
        with pytest.raises(ConnectionError):
            node.ask(revoked)
        node.wait_for_log("is revoked")
        assert node.ask(good) == (200, BODY)


UNUSABLE = {
    "it has expired; renew it": ("tls.certificate", Certificate(ISSUER, days=EXPIRED, key=GOOD.key).pem),
    "it is not valid yet": ("tls.certificate", Certificate(ISSUER, days=NOT_YET_VALID, key=GOOD.key).pem),
    "it is truncated": ("tls.certificate", GOOD.key_pem[:-30]),
    "it does not match": ("tls.private_key", REVOKED.key_pem),
    "it holds no unencrypted private key": ("tls.private_key", GOOD.pem),
    "it holds no certificate": ("tls.client_ca_bundle", b""),
    "it holds no CRL": ("tls.client_crl", ROOT.pem),
}


@pytest.mark.parametrize("message", UNUSABLE)
def test_an_unusable_file_refuses_the_start_by_name(message, tmp_path):
    key, pem = UNUSABLE[message]
    keys = {**GOOD.install(tmp_path), **client_auth(tmp_path), key: write(tmp_path / "bad.pem", pem)}
    status, said = run(flags(keys), cwd=tmp_path)
    assert status == 1 and f"{key} {keys[key]} cannot be used: {message}" in said
    assert GOOD.key_pem.decode().splitlines()[1] not in said


def test_half_a_tls_section_refuses_the_start(tmp_path):
    for key, needed in [("certificate", "private_key"), ("client_ca_bundle", "certificate")]:
        status, said = run(flags({f"tls.{key}": "file.pem"}), cwd=tmp_path)
        assert status == 1 and f"set tls.{needed}" in said


def flags(keys):
    return ["--listen=127.0.0.1:0", "--server.admin=127.0.0.1:0", *(f"--{key}={value}" for key, value in keys.items())]


def test_a_node_reads_and_writes_through_a_tls_origin(origin, tmp_path):
    bundle = write(tmp_path / "ca.pem", ROOT.pem + CRLS)
    with contextlib.ExitStack() as stack:
        back = Node(origin, tmp_path / "back", GOOD.install(tmp_path), ca_bundle=bundle)
        stack.callback(back.stop)
        keys = {**GOOD.install(tmp_path / "front"), "origin.ca_bundle": bundle}
        front = Node(back.endpoint, tmp_path / "front", keys, ca_bundle=bundle)
        stack.callback(front.stop)
        s3, name = front.endpoint.boto3(), {"Bucket": OBJECT_BUCKET, "Key": "tls-chain"}
        upload = {**name, "UploadId": s3.create_multipart_upload(**name)["UploadId"]}
        part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=NOISE)["ETag"]}
        done = s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
        assert done["Location"] == f"https://{front.endpoint.host}/{OBJECT_BUCKET}/tls-chain"
        assert s3.get_object(**name)["Body"].read() == NOISE


@contextlib.contextmanager
def https_server(certificate, folder):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*certificate.install(folder).values())
    with http.server.HTTPServer(("127.0.0.1", 0), http.server.BaseHTTPRequestHandler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=[0.02], daemon=True).start()
        try:
            yield f"https://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


@pytest.mark.parametrize("case", BAD_ORIGINS)
def test_an_origins_bad_certificate_is_explained_to_operator_and_client(case, tmp_path):
    certificate, message, _ = BAD_ORIGINS[case]
    with https_server(certificate, tmp_path) as url, contextlib.ExitStack() as stack:
        keys = {"origin.kind": "s3", "origin.endpoint": url, "origin.credentials": "anonymous"}
        keys["origin.ca_bundle"] = write(tmp_path / "ca.pem", ROOT.pem + CRLS)
        status, said = run(["--check", *flags(keys)])
        assert status == 1 and message in said
        node = Node(None, tmp_path, keys)
        stack.callback(node.stop)
        told = Wire(node.endpoint).ask(GET)
        assert told.status == 503 and message in told.element("Message")


@pytest.mark.sample("*in the file*", "*expired list*", "*renewed list*", "*no root*")
@pytest.mark.parametrize("name", trust_cases.CASES | trust_cases.INCOMPLETE)
def test_origins_and_clients_are_judged_as_by_openssl(name, tmp_path):
    case, leaf = (trust_cases.CASES | trust_cases.INCOMPLETE)[name], trust_cases.LEAF
    bundle, chain = write(tmp_path / "ca.pem", case.bundle + case.lists), write(tmp_path / "chain.pem", leaf.chain)
    verify = [programs.debian("openssl"), "verify", "-CAfile", bundle, "-untrusted", chain, *["-crl_check_all"] * bool(case.lists)]
    for purpose in ("sslserver", "sslclient"):
        assert (subprocess.run([*verify, "-purpose", purpose, chain], check=False).returncode == 0) == case.is_accepted
    is_accepted = case.is_accepted or name in trust_cases.INCOMPLETE
    with https_server(leaf, tmp_path / "origin") as url:
        keys = {"origin.kind": "s3", "origin.endpoint": url, "origin.credentials": "anonymous", "origin.ca_bundle": bundle}
        _, said = run(["--check", *flags(keys)])
        assert ("invalid peer certificate" not in said) == is_accepted, said
    outcome = contextlib.nullcontext() if is_accepted else pytest.raises((ssl.SSLError, ConnectionError))
    with TlsNode(tmp_path, keys={"tls.client_ca_bundle": bundle}) as node, outcome:
        assert node.ask(node.connect(certificate=leaf)) == (200, BODY)
