"""A local-directory origin with plain and multipart objects, odd keys and an unfinished upload."""

import hashlib
import os
import pathlib
import tarfile
from typing import Any, Literal

from .binaries import BUCKET, Binaries, content, write_json

PART_BYTES_MIN = 5 << 20
ODD_KEYS = ["a", "a/b", "a//b", "folder/", "a^b", "a/../c", ".nilas/x", "p=a%2Fb ü+?", "tab\there", "x" * 300]
CHECKSUMS = ["CRC32", "SHA1", "SHA256"]
DESCRIPTION = {"ContentType": "text/csv", "CacheControl": "max-age=60", "Metadata": {"owner": "sales", "note": "a, b"}}
# The archive's header for the name of a file's sidecar.
SIDECAR = "NILAS.sidecar"


def record(binaries: Binaries, folder: pathlib.Path, release: pathlib.Path) -> None:
    with binaries.serve(folder, settings(folder)) as server:
        s3 = server.endpoint.boto3()
        for key in ODD_KEYS:
            s3.put_object(Bucket=BUCKET, Key=key, Body=content(key, 400))
        s3.put_object(Bucket=BUCKET, Key="empty", Body=b"")
        for algorithm in CHECKSUMS:
            body = content(algorithm, 9000)
            s3.put_object(Bucket=BUCKET, Key=f"plain/{algorithm}", Body=body, ChecksumAlgorithm=algorithm, **DESCRIPTION)
        s3.complete_multipart_upload(**_upload(s3, "multipart/composite", ChecksumAlgorithm="SHA256"))
        s3.complete_multipart_upload(**_upload(s3, "multipart/full", ChecksumAlgorithm="CRC32", ChecksumType="FULL_OBJECT"))
        upload = _upload(s3, "multipart/unfinished", ChecksumAlgorithm="SHA256")
        pack(folder, release / "directory.tar.xz")
        objects = describe_all(s3)
        s3.complete_multipart_upload(**upload)
        completed = describe(s3, upload["Key"])
    del completed["LastModified"]
    write_json(release / "directory.json", {"objects": objects, "upload": upload, "completed": completed})


def settings(folder: pathlib.Path) -> dict[str, object]:
    """Creates the origin in `folder` if it is missing."""
    (folder / "origin" / BUCKET).mkdir(parents=True, exist_ok=True)
    return {"origin.kind": "local", "origin.path": folder / "origin"}


def _upload(s3: Any, key: str, **checksum: str) -> dict[str, Any]:
    """Uploads two parts, and returns the arguments that complete the upload."""
    upload = {"Bucket": BUCKET, "Key": key}
    upload["UploadId"] = s3.create_multipart_upload(**upload, **checksum, **DESCRIPTION)["UploadId"]
    algorithm, parts = checksum["ChecksumAlgorithm"], []
    for number, length in enumerate([PART_BYTES_MIN, 1000], 1):
        part = s3.upload_part(**upload, PartNumber=number, Body=content(str(number), length), ChecksumAlgorithm=algorithm)
        parts.append({"PartNumber": number, **{name: part[name] for name in ("ETag", f"Checksum{algorithm}")}})
    return {**upload, "MultipartUpload": {"Parts": parts}}


def describe(s3: Any, key: str) -> dict[str, Any]:
    """An object's headers as boto3 names them, and a digest of its bytes."""
    response = s3.get_object(Bucket=BUCKET, Key=key, ChecksumMode="ENABLED")
    del response["ResponseMetadata"]
    digest = hashlib.sha256(response["Body"].read()).hexdigest()
    return {**response, "Body": digest, "LastModified": response["LastModified"].isoformat()}


def describe_all(s3: Any) -> dict[str, Any]:
    return {it["Key"]: describe(s3, it["Key"]) for it in s3.list_objects_v2(Bucket=BUCKET)["Contents"]}


def _sidecar(bucket: pathlib.Path, name: str) -> pathlib.Path:
    inode = int(name.partition("-")[0])
    return bucket / ".nilas" / "metadata" / f"{inode % 256:02x}" / name


def _sidecar_name(file: pathlib.Path) -> str:
    status = file.stat()
    return f"{status.st_ino}-{status.st_mtime_ns}-{status.st_size}"


def pack(folder: pathlib.Path, archive: pathlib.Path, preset: Literal[6, 9] = 6) -> None:
    bucket = folder / "origin" / BUCKET

    def annotate(member: tarfile.TarInfo) -> tarfile.TarInfo:
        name = _sidecar_name(bucket.parent / member.name)
        member.pax_headers = {SIDECAR: name} if _sidecar(bucket, name).exists() else {}
        member.uid, member.gid, member.uname, member.gname = 0, 0, "", ""
        return member

    with tarfile.open(archive, "w:xz", preset=preset) as tar:
        tar.add(bucket, BUCKET, filter=annotate)


def unpack(archive: pathlib.Path, folder: pathlib.Path) -> None:
    """A sidecar is named for its file's inode, which no archive preserves, so it is renamed. Its content stays as it is."""
    bucket = folder / "origin" / BUCKET
    with tarfile.open(archive) as tar:
        tar.extraction_filter = getattr(tarfile, "data_filter", None)
        tar.extractall(bucket.parent)
        names = {bucket.parent / it.name: it.pax_headers[SIDECAR] for it in tar if SIDECAR in it.pax_headers}
    # All are removed first, because a new name can equal another file's old one.
    sidecars = {file: _sidecar(bucket, name).read_bytes() for file, name in names.items()}
    for name in names.values():
        _sidecar(bucket, name).unlink()
    for file, name in names.items():
        modified_ns = int(name.split("-")[1])
        os.utime(file, ns=(modified_ns, modified_ns))
        sidecar = _sidecar(bucket, _sidecar_name(file))
        sidecar.parent.mkdir(exist_ok=True)
        sidecar.write_bytes(sidecars[file])
