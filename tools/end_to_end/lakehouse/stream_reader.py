"""Reads as Java's S3 streams do: asks for the rest of a file, takes a part of it, and drops the connection."""

import contextlib
import http.client
import io
import random
import socket
from collections.abc import Iterator

import pyarrow
import pyarrow.parquet

from lakehouse.client import presigned
from lakehouse.node import Node

RECEIVE_BUFFER_BYTES = 128 << 10


@contextlib.contextmanager
def open_stream(
    node: Node, path: str, asked: str | None, buffer_bytes: int = RECEIVE_BUFFER_BYTES
) -> Iterator[http.client.HTTPResponse]:
    """The response to a GET with this Range header. The receive buffer is fixed, so that the kernel's tuning changes no count."""
    link = socket.socket()
    link.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, buffer_bytes)
    link.settimeout(60)
    link.connect(("127.0.0.1", node.endpoint.port))
    connection = http.client.HTTPConnection("127.0.0.1", node.endpoint.port)
    context = node.endpoint.tls_context()
    connection.sock = context.wrap_socket(link, server_hostname="127.0.0.1") if context else link
    with contextlib.closing(connection):
        connection.request("GET", presigned(node.endpoint, "GET", path), headers={"Range": asked} if asked else {})
        with connection.getresponse() as response:
            assert response.status in (200, 206), response.status
            yield response


class ColumnarFile:
    """A Parquet file of random integers, whose columns `c0`, `c1`… have the field IDs 1, 2…"""

    def __init__(self, columns: int, row_groups: int, chunk_bytes: int) -> None:
        rows, chance, sink = chunk_bytes // 8, random.Random(1), io.BytesIO()
        fields = [pyarrow.field(f"c{it}", pyarrow.int64(), metadata={"PARQUET:field_id": str(it + 1)}) for it in range(columns)]
        buffers = [pyarrow.py_buffer(chance.randbytes(chunk_bytes * row_groups)) for _ in fields]
        arrays = [pyarrow.Array.from_buffers(pyarrow.int64(), rows * row_groups, [None, it]) for it in buffers]
        table = pyarrow.table(arrays, pyarrow.schema(fields))
        pyarrow.parquet.write_table(table, sink, row_group_size=rows, use_dictionary=False, compression="none")
        self.body = sink.getvalue()
        self.footer = pyarrow.parquet.read_metadata(io.BytesIO(self.body))

    def span(self, row_group: int, first: int, last: int) -> tuple[int, int]:
        """The start and end of adjacent chunks."""
        group = self.footer.row_group(row_group)
        return group.column(first).data_page_offset, group.column(last).data_page_offset + group.column(last).total_compressed_size

    def read_footer(self, node: Node, path: str) -> None:
        with open_stream(node, path, f"bytes={len(self.body) - self.footer.serialized_size - 8}-") as response:
            assert self.body.endswith(response.read())

    def scan(self, node: Node, path: str, first: int, last: int) -> int:
        """Reads the footer, and then the columns `first` to `last` with one stream for each row group. Returns their bytes."""
        self.read_footer(node, path)
        spans = [self.span(row_group, first, last) for row_group in range(self.footer.num_row_groups)]
        for start, end in spans:
            with open_stream(node, path, f"bytes={start}-") as response:
                assert response.read(end - start) == self.body[start:end]
        return sum(end - start for start, end in spans)
