"""The NBD server with libnbd, QEMU and fio, over TCP, a Unix socket and TLS; and what it refuses."""

import contextlib
import errno
import json
import os
import pathlib
import random
import secrets
import struct
import tempfile

import pytest

from lakehouse import nbd, pki
from lakehouse.block import BlockCluster, run
from lakehouse.cluster import wait_until
from lakehouse.version import KIB, MIB

pytestmark = pytest.mark.usefixtures("needs_node")

SIZE = 64 * MIB
NOBODY = 65534
# Where libnbd looks for certificates, under the home directory of any user but root.
CERTIFICATES = ".pki/libnbd"


@pytest.fixture(scope="module", params=["io_uring", "epoll"])
def cluster(request, origin, tmp_path_factory):
    folder = tmp_path_factory.mktemp("nbd")
    with BlockCluster(origin, folder, {"block.unix_socket": folder / "nbd.sock"}, ring=request.param) as cluster:
        cluster.form("a")
        yield cluster
        cluster.wait_until_uploaded()


def install_client(folder, authority, certificate):
    pki.write(folder / "ca-cert.pem", authority.pem)
    if certificate:
        pki.write(folder / "client-cert.pem", certificate.pem)
        pki.write(folder / "client-key.pem", certificate.key_pem)
    return folder


@pytest.fixture(scope="module")
def secure(origin, tmp_path_factory):
    """A node that requires client certificates. `home` has one that it accepts."""
    folder, authority = tmp_path_factory.mktemp("nbds"), pki.Certificate(is_ca=True)
    keys = pki.Certificate(authority).install(folder) | {"tls.client_auth": "required"}
    keys["tls.client_ca_bundle"] = pki.write(folder / "clients.pem", authority.pem)
    keys["tls.client_crl"] = pki.write(folder / "crl.pem", authority.crl())
    with tempfile.TemporaryDirectory() as home, BlockCluster(origin, folder, keys) as cluster:
        cluster.authority, cluster.home = authority, pathlib.Path(home)
        install_client(cluster.home / CERTIFICATES, authority, pki.Certificate(authority))
        for path in [cluster.home, *cluster.home.rglob("*")]:
            path.chmod(0o755)
        cluster.form("a")
        yield cluster
        cluster.wait_until_uploaded()


def new_device(cluster, size=SIZE):
    name = secrets.token_hex(4)
    cluster.block("create", name, "--size", f"{size // KIB}KiB", "--writers", "many")
    return name


def tls_uri(cluster, name, certificates=None):
    return cluster.uri(name).replace("nbd:", "nbds:") + (f"?tls-certificates={certificates}" if certificates else "")


def copy_in_and_out(uri, folder):
    """Returns the image, which has data between holes."""
    image, copy = folder / "image", folder / "copy"
    with image.open("wb") as file:
        file.truncate(SIZE)
        for offset, length in [(0, 3 * MIB + 5), (20 * MIB - 77, 5 * MIB), (SIZE - 1000, 1000)]:
            os.pwrite(file.fileno(), random.randbytes(length), offset)
    for source, target in [(image, uri), (uri, copy)]:
        run("nbdcopy", "--connections=4", "--threads=4", "--flush", source, target)
    assert copy.read_bytes() == image.read_bytes()
    return image


def verify_with_fio(uri, **options):
    """Four connections, each with a range of its own."""
    job = "--name=verify --ioengine=nbd --rw=randwrite --bsrange=512-128k --iodepth=16 --fsync=16 --numjobs=4 --group_reporting"
    job += " --size=4M --offset_increment=4M --verify=crc32c --verify_fatal=1 --verify_state_save=0 --output-format=json"
    output = run("fio", *job.split(), f"--uri={uri}", **options).stdout
    [result] = json.loads(output[output.index("{") :])["jobs"]
    assert result["error"] == 0 and result["read"]["io_bytes"] == result["write"]["io_bytes"] > 12 * MIB


def test_nbdinfo_shows_the_exports_their_abilities_and_their_holes(cluster):
    name = new_device(cluster)
    with cluster.connect(name) as disk:
        disk.write(MIB, random.randbytes(128 * KIB))
    cluster.block("snapshot", f"{name}@first")
    page = json.loads(run("nbdinfo", "--json", cluster.uri(name)).stdout)
    [export] = page["exports"]
    assert (page["protocol"], page["structured"], export["contexts"]) == ("newstyle-fixed", True, ["base:allocation"])
    assert all(export[f"can_{ability}"] for ability in ("flush", "fua", "trim", "zero", "multi_conn"))
    assert (export["export-size"], export["block_size_minimum"], export["block_size_maximum"]) == (SIZE, 1, 32 * MIB)
    listed = json.loads(run("nbdinfo", "--json", "--list", cluster.uri("")).stdout)["exports"]
    own = {each["export-name"]: each["is_read_only"] for each in listed if each["export-name"].startswith(name)}
    assert own == {name: False, f"{name}@first": True}
    for each in own:
        extents = json.loads(run("nbdinfo", "--json", "--map", cluster.uri(each)).stdout)
        assert [(it["offset"], it["length"]) for it in extents if it["description"] == "data"] == [(MIB, 128 * KIB)]


@pytest.mark.parametrize("transport", ["tcp", "unix"])
def test_nbdcopy_qemu_and_fio_get_back_what_they_wrote(cluster, transport, tmp_path):
    name = new_device(cluster)
    uri = cluster.uri(name) if transport == "tcp" else f"nbd+unix:///{name}?socket={cluster.folder / 'nbd.sock'}"
    run("qemu-img", "compare", "-f", "raw", "-F", "raw", copy_in_and_out(uri, tmp_path), uri)
    verify_with_fio(uri)


@pytest.mark.long
def test_the_same_clients_work_with_tls(secure, tmp_path):
    name, certificates = new_device(secure), secure.home / CERTIFICATES
    assert json.loads(run("nbdinfo", "--json", tls_uri(secure, name, certificates)).stdout)["TLS"]
    image = copy_in_and_out(tls_uri(secure, name, certificates), tmp_path)
    # QEMU's check of its own certificate wants a key usage that only RSA keys have.
    credentials = f"tls-creds-x509,id=tls,endpoint=client,dir={certificates},sanity-check=off"
    device = f"driver=nbd,host=127.0.0.1,port={secure.nbd_ports['a']},export={name},tls-creds=tls"
    run("qemu-img", "compare", "--object", credentials, "--image-opts", f"driver=file,filename={image}", device)
    # fio cannot name certificates in its address.
    verify_with_fio(tls_uri(secure, name), home=secure.home, cwd=secure.home, user=None if os.geteuid() else NOBODY)


def test_a_client_without_a_valid_certificate_gets_nothing(secure, tmp_path):
    name = new_device(secure)
    with secure.connect(None) as plain:
        for attempt in (lambda: plain.option(nbd.OPT_LIST), lambda: plain.go(name)):
            with pytest.raises(nbd.Refused, match="nbds://") as refused:
                attempt()
            assert refused.value.kind == nbd.ERR_TLS_REQD
        with pytest.raises(ConnectionError):
            plain.option(nbd.OPT_EXPORT_NAME, name.encode())
    stranger, expired = pki.Certificate(pki.Certificate(is_ca=True)), pki.Certificate(secure.authority, days=pki.EXPIRED)
    for number, (certificate, status) in enumerate([(None, 1), (stranger, 1), (expired, 1), (pki.Certificate(secure.authority), 0)]):
        certificates = install_client(tmp_path / str(number), secure.authority, certificate)
        run("nbdinfo", "--size", tls_uri(secure, name, certificates), status=status)


def test_revoking_a_certificate_ends_its_open_connection(secure, tmp_path):
    name, certificate = new_device(secure), pki.Certificate(secure.authority)
    certificates = install_client(tmp_path, secure.authority, certificate)
    revoked = pki.write(tmp_path / "revoked.pem", secure.authority.crl(certificate))
    script = f"""
import shutil, time
h.pread(1, 0)
shutil.copy({revoked!r}, {str(secure.folder / "crl.pem")!r})
try:
    while h.pread(1, 0):
        time.sleep(0.05)
except nbd.Error:
    print("closed" if h.aio_is_dead() or h.aio_is_closed() else "open")
"""
    done = run("nbdsh", "-c", "h.set_uri_allow_local_file(True)", "-c", f"h.connect_uri({tls_uri(secure, name, certificates)!r})", "-c", script)
    assert done.stdout.strip() == "closed"


def test_nbdsh_reads_writes_and_trims_at_any_alignment_and_size(cluster):
    script = f"""
import errno, random
model = bytearray({SIZE})
for round in range(200):
    length = 32 << 20 if round == 100 else random.randint(1, random.choice([10, 5000, 200_000]))
    offset, flags = random.randint(0, len(model) - length) if round >= 100 else random.randrange(1 << 20), random.choice([0, nbd.CMD_FLAG_FUA])
    if round == 100 or random.random() < 0.6:
        model[offset : offset + length] = data = random.randbytes(length)
        h.pwrite(data, offset, flags)
    else:
        model[offset : offset + length] = bytes(length)
        random.choice([h.trim, h.zero])(length, offset, flags)
    start = max(0, offset - 100)
    assert h.pread(length, start) == model[start : start + length], round
assert h.pread(32 << 20, 0) + h.pread(32 << 20, 32 << 20) == model
h.set_strict_mode(0)
for call, expected in [(lambda: h.pread(2, {SIZE - 1}), errno.EINVAL), (lambda: h.pwrite(b"ab", {SIZE - 1}), errno.ENOSPC)]:
    try:
        call()
    except nbd.Error as error:
        assert error.errnum == expected, error
        print("refused", h.pread(10, 0) == model[:10])
"""
    assert run("nbdsh", "--uri", cluster.uri(new_device(cluster)), "-c", script).stdout == "refused True\n" * 2


def test_trimming_an_empty_device_of_2_tib_uploads_no_data(cluster):
    name = new_device(cluster, 2 << 40)
    with cluster.connect(name) as disk:
        for offset in range(0, disk.size, 1 << 31):
            disk.trim(offset, 1 << 31)
        disk.flush()
        assert disk.read(disk.size - 10, 10) == bytes(10)
    cluster.block("snapshot", f"{name}@trimmed")
    assert 0 < sum(cluster.objects(name).values()) < 16 * KIB
    assert cluster.device(name)["allocated_bytes"] == 0


def test_refused_options_leave_the_connection_usable(cluster):
    name = new_device(cluster)
    with cluster.connect(None) as disk:
        unknown = [(lambda export=export: disk.go(export), nbd.ERR_UNKNOWN) for export in ("none", f"{name}@none", "", "../x")]
        options = [(lambda: disk.option(99, b"data"), nbd.ERR_UNSUP), (lambda: disk.option(nbd.OPT_STARTTLS), nbd.ERR_POLICY)]
        for attempt, kind in [*unknown, *options]:
            with pytest.raises(nbd.Refused) as refused:
                attempt()
            assert refused.value.kind == kind, refused.value
        disk.socket.sendall(b"IHAVEOPT" + struct.pack(">II", nbd.OPT_EXPORT_NAME, len(name)) + name.encode())
        assert struct.unpack(">QH", disk.receive(10))[0] == SIZE
        assert disk.read(0, 3) == bytes(3)


def test_refused_requests_change_nothing_and_leave_the_connection_usable(cluster):
    name = new_device(cluster)
    with cluster.connect(name) as disk:
        disk.write(SIZE - 4, b"last")
        cluster.block("snapshot", f"{name}@first")
        with cluster.connect(f"{name}@first") as snapshot:
            for connection, command, offset, flags, expected in [
                (disk, nbd.READ, SIZE - 3, 0, errno.EINVAL),
                (disk, nbd.TRIM, SIZE - 3, 0, errno.EINVAL),
                (disk, nbd.WRITE, SIZE - 3, 0, errno.ENOSPC),
                (disk, nbd.WRITE, 2**64 - 1, 0, errno.ENOSPC),
                (disk, nbd.WRITE_ZEROES, SIZE - 3, 0, errno.ENOSPC),
                (disk, nbd.WRITE, SIZE - 4, 1 << 15, errno.EINVAL),
                (disk, 99, SIZE - 4, 0, errno.EINVAL),
                *[(snapshot, each, SIZE - 4, 0, errno.EPERM) for each in (nbd.WRITE, nbd.TRIM, nbd.WRITE_ZEROES)],
            ]:
                with pytest.raises(nbd.Failed) as failed:
                    connection.request(command, offset, 4, b"lost" if command == nbd.WRITE else b"", flags)
                assert failed.value.errno == expected, (command, offset)
                assert connection.read(SIZE - 4, 4) == b"last"


def test_a_wrong_magic_number_or_an_oversized_request_closes_only_its_connection(cluster):
    name = new_device(cluster)
    oversized = [struct.pack(">IHHQQI", nbd.REQUEST_MAGIC, 0, command, 1, 0, 32 * MIB + 1) for command in (nbd.READ, nbd.WRITE)]
    with cluster.connect(name) as bystander:
        bad_options = [(None, bytes(16)), (None, b"IHAVEOPT" + struct.pack(">II", nbd.OPT_GO, 2**32 - 1))]
        for export, message in [*bad_options, *[(name, each) for each in [bytes(28), *oversized]]]:
            with cluster.connect(export) as client:
                client.socket.sendall(message)
                with pytest.raises(ConnectionError):
                    client.receive(1)
        with contextlib.closing(cluster.connect(name)) as cut:
            cut.submit(nbd.WRITE, 0, 100, b"half")
        wait_until(lambda: cluster.device(name)["clients"] == 1, cluster.describe)
        assert bystander.read(0, 100) == bytes(100)


def test_an_idle_connection_is_probed_so_that_a_vanished_client_frees_its_device(cluster):
    keepalive = "02"
    with cluster.connect(None) as connection:
        ports = [f":{end[1]:04X}" for end in (connection.socket.getpeername(), connection.socket.getsockname())]

        def timers():
            rows = map(str.split, pathlib.Path("/proc/net/tcp").read_text().splitlines())
            return {row[5][:2] for row in rows if [row[1][-5:], row[2][-5:]] == ports}

        wait_until(lambda: timers() == {keepalive}, timers)


def test_a_client_that_takes_no_replies_holds_bounded_memory_and_delays_nobody(cluster):
    name, requests = new_device(cluster), 24
    before = cluster["a"].metric("nilas_block_read_bytes_total")

    def read_bytes():
        return cluster["a"].metric("nilas_block_read_bytes_total") - before

    with cluster.connect(name) as greedy, cluster.connect(name) as other:
        cookies = {greedy.submit(nbd.READ, 0, 8 * MIB) for _ in range(requests)}
        wait_until(lambda: read_bytes() >= 24 * MIB, read_bytes)
        assert other.read(0, 32 * MIB) == bytes(32 * MIB)
        # The other client's read, the connection's limit, and what the kernel's buffers have taken.
        assert read_bytes() <= (32 + 32 + 16) * MIB
        assert {greedy.reply()[0] for _ in range(requests)} == cookies
