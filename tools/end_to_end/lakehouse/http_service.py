"""A function as an HTTP/1.1 server on loopback, in a thread of the test's process."""

import dataclasses
import http.server
import threading
import urllib.parse


@dataclasses.dataclass
class Request:
    """Path and query are decoded; header names are in lower case."""

    method: str
    path: str
    query: dict
    headers: dict
    body: bytes


class HttpService(http.server.ThreadingHTTPServer):
    """`respond` takes a `Request` and returns status, headers and body. It never sees half a body.
    A body that is a list is sent in these chunks."""

    request_queue_size = 128

    def __init__(self, respond):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.respond = respond
        self.host = f"127.0.0.1:{self.server_port}"
        self.url = f"http://{self.host}"
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def stop(self):
        self.shutdown()
        self.server_close()

    def __exit__(self, *_):
        self.stop()


class _Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self):
        try:
            super().handle()
        except ConnectionError:
            pass

    def do_GET(self):
        length = int(self.headers.get("content-length", 0))
        body = self.rfile.read(length)
        if len(body) < length:
            raise ConnectionError
        path, _, query = self.path.partition("?")
        query = dict(urllib.parse.parse_qsl(query, keep_blank_values=True))
        headers = {name.lower(): value for name, value in self.headers.items()}
        status, headers, body = self.server.respond(Request(self.command, urllib.parse.unquote(path), query, headers, body))
        self.send_response_only(status)
        framing = {"content-length": len(body)}
        if isinstance(body, list):
            framing = {"transfer-encoding": "chunked"}
            body = b"".join(b"%x\r\n%b\r\n" % (len(chunk), chunk) for chunk in [*body, b""])
        for name, value in {**framing, **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    do_HEAD = do_PUT = do_POST = do_DELETE = do_OPTIONS = do_GET
