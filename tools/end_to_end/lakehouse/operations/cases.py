"""The operations. Each works on one path: a new one if it is cold, and the same one again if it is warm."""

import base64
import dataclasses
import hashlib
from collections.abc import Callable

from .client import PART_BYTES, Client
from .content import BUCKET, KIB, MIB, TABLE, new_path
from .origin import etag

FILE_BYTES = 64 * MIB
# Within a block and a sector, as a column chunk's start is.
RANGE_START = 3 * MIB + 12_345


@dataclasses.dataclass(frozen=True)
class Case:
    run: Callable[[Client, str], object]
    # Of the object; `None` if it does not exist.
    length: int | None = 4 * KIB
    moved_bytes: int = 0
    is_cached: bool = False


def whole(length: int) -> Case:
    return Case(lambda client, path: client.get(path, range(length)), length, length, is_cached=True)


def ranged(count: int) -> Case:
    part = range(RANGE_START, RANGE_START + count)
    return Case(lambda client, path: client.get(path, part, f"{part.start}-{part.stop - 1}"), FILE_BYTES, count, is_cached=True)


def suffix(count: int) -> Case:
    return Case(lambda client, path: client.get(path, range(FILE_BYTES)[-count:], f"-{count}"), FILE_BYTES, count, is_cached=True)


def put(length: int) -> Case:
    return Case(lambda client, path: client.put(path, range(length)), length, length)


def ask(method: str, target: str, status: int = 200) -> Case:
    """`target` may contain `{path}`."""
    return Case(lambda client, path: client.ask(method, target.format(path=path), status))


def multipart(length: int, is_copy: bool = False) -> Case:
    def upload_part(client: Client, target: str, part: range) -> str:
        if not is_copy:
            return client.put(target, part)
        source = {"x-amz-copy-source": new_path(length), "x-amz-copy-source-range": f"bytes={part.start}-{part.stop - 1}"}
        return client.ask("PUT", target, headers=source).decode().partition("<ETag>")[2].partition("<")[0]

    def run(client: Client, path: str) -> None:
        client.ask("POST", f"{path}?uploads")
        listed = ""
        for number, start in enumerate(range(0, length, PART_BYTES), 1):
            tag = upload_part(client, f"{path}?partNumber={number}&uploadId=upload", range(length)[start : start + PART_BYTES])
            listed += f"<Part><PartNumber>{number}</PartNumber><ETag>{tag}</ETag></Part>"
        client.ask("POST", f"{path}?uploadId=upload", body=f"<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>".encode())

    return Case(run, length, 0 if is_copy else length)


def abort_upload(client: Client, path: str) -> None:
    client.ask("POST", f"{path}?uploads")
    client.ask("GET", f"{path}?uploadId=upload")
    client.ask("DELETE", f"{path}?uploadId=upload", 204)


def delete_many(client: Client, path: str) -> None:
    objects = "".join(f"<Object><Key>{path.removeprefix(f'/{BUCKET}/')}.{number}</Key></Object>" for number in range(1000))
    body = f"<Delete><Quiet>true</Quiet>{objects}</Delete>".encode()
    client.ask("POST", f"/{BUCKET}?delete", headers={"Content-MD5": base64.b64encode(hashlib.md5(body).digest()).decode()}, body=body)


def on_new_connection(client: Client, path: str) -> None:
    client.close()
    client.get(path, range(4 * KIB))


LISTING = f"/{BUCKET}?list-type=2&prefix={TABLE.replace('/', '%2F')}data%2F&max-keys="
CASES = {
    "head": dataclasses.replace(ask("HEAD", "{path}"), is_cached=True),
    "get-4k": whole(4 * KIB),
    "get-4k-new-connection": Case(on_new_connection, moved_bytes=4 * KIB, is_cached=True),
    "get-1m": whole(MIB),
    "get-20m": whole(20 * MIB),
    "get-unchanged": Case(lambda client, path: client.ask("GET", path, 304, {"If-None-Match": etag(path)}), is_cached=True),
    "get-missing": dataclasses.replace(ask("GET", "{path}", 404), length=None),
    "range-4k": ranged(4 * KIB),
    "range-3m": ranged(3 * MIB),
    "range-8m": ranged(8 * MIB),
    "range-32m": ranged(32 * MIB),
    "last-64k": suffix(64 * KIB),
    "last-16m": suffix(16 * MIB),
    "put-4k": put(4 * KIB),
    "put-1m": put(MIB),
    "put-8m": put(8 * MIB),
    "put-32m": put(32 * MIB),
    "multipart-16m": multipart(16 * MIB),
    "multipart-copy": multipart(16 * MIB, is_copy=True),
    "multipart-abort": Case(abort_upload),
    "copy": Case(lambda client, path: client.ask("PUT", path, headers={"x-amz-copy-source": new_path(4 * KIB)})),
    "delete": ask("DELETE", "{path}", 204),
    "delete-1000": Case(delete_many),
    "list-10": ask("GET", f"{LISTING}10"),
    "list-1000": ask("GET", f"{LISTING}1000"),
    "list-uploads": ask("GET", f"/{BUCKET}?uploads"),
    "list-buckets": ask("GET", "/"),
    "head-bucket": ask("HEAD", f"/{BUCKET}"),
    "get-tagging": ask("GET", "{path}?tagging"),
}
