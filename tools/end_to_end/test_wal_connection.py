"""Connection strings mean to a stream what they mean to `psql`, and their passwords are never shown."""

import dataclasses
import os
import pathlib
import subprocess
import urllib.parse

import pytest

from lakehouse import pki, programs, trust_cases
from lakehouse.cli import admin, nilas
from lakehouse.cluster import wait_until
from lakehouse.postgres import USER, Postgres, Site
from lakehouse.process import free_ports
from lakehouse.selection import sizes
from lakehouse.wal import Archive
from lakehouse.write_back import WriteBackCluster

pytestmark = pytest.mark.usefixtures("needs_node")

PASSWORD = "hunter2 'a\\b:c@d/e"
QUOTED = "password='hunter2 \\'a\\\\b:c@d/e'"
ENCODED = urllib.parse.quote(PASSWORD, safe="")
RULES = f"""
host all {USER} 127.0.0.1/32 trust
host replication {USER} 127.0.0.1/32 trust
local replication clear password
host replication scram 127.0.0.1/32 scram-sha-256
hostssl replication encrypted 127.0.0.1/32 trust
hostnossl replication unencrypted 127.0.0.1/32 trust
hostssl replication certified 127.0.0.1/32 cert
"""
# A node reserves memory for each stream.
STREAMS_PER_NODE = 8


@dataclasses.dataclass
class Scene:
    """A server with TLS, and certificates as the PostgreSQL manual makes them: of version 1, with only a common name."""

    server: Postgres
    cluster: WriteBackCluster
    folder: pathlib.Path
    streams: int = 0

    def openssl(self, arguments: str) -> None:
        subprocess.run([programs.debian("openssl"), *arguments.split()], cwd=self.folder, check=True, capture_output=True)

    def issue(self, name: str, subject: str, issuer: str | None = None, extensions: str = "", days: int = 2) -> None:
        """Writes NAME.crt and NAME.key."""
        request = f"req -new -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN={subject} -keyout {name}.key"
        if not issuer:
            self.openssl(f"{request} -x509 -days {days} -out {name}.crt")
            return
        self.openssl(f"{request} -out request")
        (self.folder / "extensions").write_text(extensions)
        more = "-extfile extensions" if extensions else ""
        self.openssl(f"x509 -req -in request -days {days} -CA {issuer}.crt -CAkey {issuer}.key -CAcreateserial -out {name}.crt {more}")

    def serve(self, *chain: str) -> None:
        """Restarts the server with these certificates."""
        files = {"server.crt": [f"{name}.crt" for name in chain], "server.key": [f"{chain[0]}.key"], "root.crt": ["root.crt"]}
        for name, parts in files.items():
            pem = b"".join((self.folder / part).read_bytes() for part in parts)
            self.server.site.give(pathlib.Path(pki.write(self.server.data / name, pem))).chmod(0o600)
        self.server.kill()
        sockets = {"unix_socket_directories": self.server.site.folder, "max_wal_senders": 30, "max_replication_slots": 100}
        self.server.start({"ssl": "on", "ssl_ca_file": "root.crt"} | sockets)

    def psql_connects(self, string: str, variables: dict) -> bool:
        separator = ("&" if "?" in string else "?") if "://" in string else " "
        command = [self.server.site.binaries / "psql", "-Xwc", "IDENTIFY_SYSTEM", f"{string}{separator}replication=true"]
        return not subprocess.run(command, env={"HOME": str(self.folder)} | variables, capture_output=True, check=False).returncode

    def compare(self, cases: dict[str, bool], **variables: str) -> None:
        """Checks for each string that both `psql` and a stream connect, or that neither does."""
        fields = {"port": self.server.port, "files": self.folder, "sockets": self.server.site.folder}
        expected = {string.format(**fields): connects for string, connects in cases.items()}
        assert {string: self.psql_connects(string, variables) for string in expected} == expected
        strings = list(expected)
        for first in range(0, len(strings), STREAMS_PER_NODE):
            self._run_streams({string: expected[string] for string in strings[first : first + STREAMS_PER_NODE]}, variables)

    def _run_streams(self, expected: dict[str, bool], variables: dict) -> None:
        archives = {string: Archive(self.cluster.direct) for string in expected}
        entries = []
        for string, archive in archives.items():
            self.streams += 1
            entries.append(archive.entry(self.server, name=f"stream{self.streams}", connection=string))
        node = self.cluster.start("a", {"wal": entries, "cluster.seeds": None}, environment=variables)
        wait_until(node.is_ready, node.text)
        for string, archive in archives.items():
            status = archive.wait_for(node, lambda it: it["state"] == "streaming" or (it["state"] != "waiting" and it["error"]))
            assert (status["state"] == "streaming") == expected[string], (string, status)
        shown = [node.admin(path) for path in ("/admin/config", "/admin/wal", "/admin/stats")]
        shown.append(nilas("doctor", "--config", node.folder / "nilas.toml", status=int(not all(expected.values()))).stdout)
        shown.append(nilas("status", admin(node), status=int(not all(expected.values()))).stdout)
        assert node.stop() == 0
        assert "hunter2" not in "".join(shown) + node.text()


@pytest.fixture
def scene(origin, tmp_path):
    with Site() as site, WriteBackCluster(origin, tmp_path) as cluster:
        scene = Scene(site.create(), cluster, tmp_path)
        (scene.server.data / "pg_hba.conf").write_text(RULES)
        scene.issue("root", "root")
        scene.issue("other", "root")
        scene.issue("server", "localhost", "root")
        scene.serve("server")
        literal, roles = PASSWORD.replace("'", "''"), ("scram", "clear", "encrypted", "unencrypted", "certified")
        scene.server.sql(*(f"CREATE ROLE {role} LOGIN REPLICATION PASSWORD '{literal}'" for role in roles))
        yield scene


@pytest.mark.long
def test_uris_quotes_sockets_and_password_files(scene):
    escaped = PASSWORD.replace("\\", "\\\\").replace(":", "\\:")
    for name, database, mode in [("right", "replication", 0o600), ("shared", "*", 0o644), ("unrelated", "postgres", 0o600)]:
        (scene.folder / name).write_text(f"# A comment\n*:1:*:*:wrong\n127.0.0.1:{scene.server.port}:{database}:scram:{escaped}\n")
        os.chmod(scene.folder / name, mode)
    tcp, [closed] = "host=127.0.0.1 port={port}", free_ports(1)
    scene.compare({
        f"postgresql://scram:{ENCODED}@127.0.0.1:{closed},localhost:{{port}}/app?connect_timeout=20&channel_binding=require": True,
        f"host = '127.0.0.1' port={{port}} user=scram {QUOTED} keepalives=1 options='-c work_mem=8MB' gssencmode=prefer": True,
        f"postgres:///?host={{sockets}}&port={{port}}&user=clear&sslmode=require&password={ENCODED}": True,
        f"{tcp} user=scram dbname=replication passfile={{files}}/right": True,
        f"{tcp} user=scram passfile={{files}}/shared": False,
        f"{tcp} user=scram passfile={{files}}/unrelated": False,
        f"{tcp} user=scram dbname=postgres passfile={{files}}/unrelated": True,
        f"{tcp} user=scram password=hunter2": False,
    })  # fmt: skip


def test_each_sslmode_and_a_client_certificate(scene):
    scene.issue("client", "certified", "root")
    tcp, root = "host=127.0.0.1 port={port}", "sslrootcert={files}/root.crt"
    scene.compare({
        f"{tcp} user=encrypted sslmode=disable": False,
        f"{tcp} user=encrypted sslmode=allow": True,
        f"{tcp} user=unencrypted sslmode=prefer": True,
        f"{tcp} user=unencrypted sslmode=require": False,
        f"{tcp} user=encrypted sslmode=require sslrootcert={{files}}/other.crt": False,
        f"{tcp} user=encrypted sslmode=verify-ca {root} ssl_max_protocol_version=TLSv1.2": True,
        f"{tcp} user=encrypted sslmode=verify-full {root}": False,
        f"{tcp} host=localhost user=certified sslmode=verify-full {root} sslcert={{files}}/client.crt sslkey={{files}}/client.key": True,
    })  # fmt: skip


@pytest.mark.long
def test_a_self_signed_server_is_trusted_only_by_its_own_certificate(scene):
    scene.issue("own", "localhost")
    scene.issue("namesake", "localhost")
    scene.serve("own")
    verified = "hostaddr=127.0.0.1 port={port} user=encrypted sslmode=verify-full"
    scene.compare({
        f"{verified} host=localhost sslrootcert={{files}}/own.crt": True,
        f"{verified} host=localhost sslrootcert={{files}}/namesake.crt": False,
        f"{verified} host=elsewhere.test sslrootcert={{files}}/own.crt": False,
        f"{verified} host=localhost sslmode=require": True,
        f"{verified} user={USER} sslmode=require channel_binding=require": False,
    })  # fmt: skip


@pytest.mark.long
def test_the_system_store_is_trusted_on_request(scene):
    """libpq knows `sslrootcert=system` only since version 16, so `psql` is not asked."""
    archives = {name: Archive(scene.cluster.direct) for name in ("localhost", "127.0.0.1")}
    entries = [
        archive.entry(scene.server, name=f"stream{number}", connection=f"postgres://encrypted@{host}:{scene.server.port}?sslrootcert=system")
        for number, (host, archive) in enumerate(archives.items())
    ]
    node = scene.cluster.start("a", {"wal": entries}, environment={"SSL_CERT_FILE": str(scene.folder / "root.crt")})
    archives["localhost"].wait_for_state(node, "streaming")
    archives["127.0.0.1"].wait_for(node, lambda status: "is for another host" in (status["error"] or ""))


@pytest.mark.long
@pytest.mark.parametrize(
    ("issuer", "extensions", "days", "hosts"),
    [
        ("basicConstraints=CA:TRUE", "", 2, {"db.test"}),
        ("basicConstraints=CA:FALSE", "", 2, set()),
        ("basicConstraints=CA:TRUE\nkeyUsage=digitalSignature", "", 2, set()),
        ("basicConstraints=CA:TRUE\nnameConstraints=permitted;DNS:.other", "basicConstraints=CA:FALSE", 2, set()),
        ("basicConstraints=CA:TRUE", "", -1, set()),
        ("basicConstraints=CA:TRUE", "basicConstraints=CA:TRUE", 2, {"db.test"}),
        ("basicConstraints=CA:TRUE", "basicConstraints=CA:TRUE\nextendedKeyUsage=clientAuth", 2, set()),
        ("basicConstraints=CA:TRUE", "subjectAltName=DNS:*.wild.test", 2, {"a.wild.test"}),
        ("basicConstraints=CA:TRUE", "subjectAltName=IP:127.0.0.1", 2, {"db.test", "127.0.0.1"}),
    ],
)
def test_chains_and_names_are_verified_as_by_libpq(scene, issuer, extensions, days, hosts):
    scene.issue("middle", "middle", "root", issuer)
    scene.issue("leaf", "db.test", "middle", extensions, days)
    scene.serve("leaf", "middle")
    verified = "hostaddr=127.0.0.1 port={port} user=encrypted sslmode=verify-full sslrootcert={files}/root.crt"
    scene.compare({f"{verified} host={host}": host in hosts for host in ("db.test", "a.wild.test", "a.b.wild.test", "127.0.0.1")})


def compare_trust(scene, leaf, cases):
    pki.write(scene.folder / "leaf.crt", leaf.chain)
    pki.write(scene.folder / "leaf.key", leaf.key_pem)
    scene.serve("leaf")
    strings = {}
    for name, case in cases.items():
        files = f"sslrootcert='{pki.write(scene.folder / name / 'ca', case.bundle)}'"
        files += f" sslcrl='{pki.write(scene.folder / name / 'crl', case.lists)}'" if case.lists else ""
        strings[f"host=127.0.0.1 port={{port}} user=encrypted sslmode=verify-full {files}"] = case.is_accepted
    scene.compare(strings)


@pytest.mark.long
@sizes("count", STREAMS_PER_NODE, 100)
def test_ca_files_and_revocation_lists_are_judged_as_by_libpq(scene, count):
    cases = list((trust_cases.INCOMPLETE | trust_cases.CASES).items())
    compare_trust(scene, trust_cases.LEAF, dict(cases[:count]))


@pytest.mark.long
def test_a_pinned_certificate_is_still_checked(scene):
    own, case = pki.Certificate(is_ca=True), trust_cases.Case
    compare_trust(scene, own, {"revoked": case(False, own.pem, own.crl(own)), "good": case(True, own.pem, own.crl())})
    for unfit in [own.reissued(trust_cases.FOR_MAIL), own.reissued(trust_cases.UNKNOWN)]:
        compare_trust(scene, unfit, {"unfit": case(False, unfit.pem)})
