"""An HTTP proxy that opens no connection: it answers for every host itself, with certificates of its own CA."""

import base64
import http.server
import io
import pathlib
import ssl
import tempfile
import threading
import urllib.parse
from collections.abc import Callable

from . import pki
from .http_service import Request

Response = tuple[int, dict, bytes]


class Proxy(http.server.ThreadingHTTPServer):
    """`respond` is as for `HttpService`. `tunnels` has the target of each CONNECT, and `forwarded` each plain URL."""

    request_queue_size = 128

    def __init__(self, respond: Callable[[Request], Response], folder: pathlib.Path, is_tls: bool = False) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.respond, self.folder = respond, folder
        self.authority = pki.Certificate(is_ca=True)
        self.ca_bundle = pki.write(folder / "authorities" / "company.pem", self.authority.pem)
        self.credentials: str | None = None
        self.tunnels: list[str] = []
        self.forwarded: list[str] = []
        self.host = f"127.0.0.1:{self.server_port}"
        self.url = f"{'https' if is_tls else 'http'}://{self.host}"
        if is_tls:
            self.socket = self.context(None).wrap_socket(self.socket, server_side=True)
        threading.Thread(target=self.serve_forever, args=[0.02], daemon=True).start()

    def context(self, host: str | None) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        folder = pathlib.Path(tempfile.mkdtemp(dir=self.folder))
        context.load_cert_chain(*pki.Certificate(self.authority, host=host).install(folder).values())
        return context

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()


class _Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Proxy
    is_tunnel = False

    def handle(self) -> None:
        try:
            super().handle()
        except OSError:
            pass

    def finish(self) -> None:
        super().finish()
        self.connection.close()

    def is_authorised(self) -> bool:
        credentials = self.server.credentials
        expected = f"Basic {base64.b64encode(credentials.encode()).decode()}" if credentials else None
        return self.headers.get("proxy-authorization") == (None if self.is_tunnel else expected)

    def do_CONNECT(self) -> None:
        if not self.is_authorised():
            return self.reply((407, {}, b""))
        self.server.tunnels.append(self.path)
        self.wfile.write(b"HTTP/1.1 200 Connection established\r\n\r\n")
        context = self.server.context(self.path.rpartition(":")[0])
        self.connection = context.wrap_socket(self.connection, server_side=True)
        self.rfile = self.connection.makefile("rb")
        self.wfile = io.BufferedWriter(self.connection.makefile("wb", 0))
        self.is_tunnel = True

    def do_GET(self) -> None:
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        if not self.is_authorised():
            return self.reply((407, {}, b""))
        url = urllib.parse.urlsplit(self.path)
        if bool(url.netloc) == self.is_tunnel:
            return self.reply((400, {}, b"only a proxy gets absolute URLs"))
        if url.netloc:
            self.server.forwarded.append(self.path)
        query = dict(urllib.parse.parse_qsl(url.query, keep_blank_values=True))
        headers = {name.lower(): value for name, value in self.headers.items()}
        self.reply(self.server.respond(Request(self.command, urllib.parse.unquote(url.path), query, headers, body)))

    do_HEAD = do_PUT = do_POST = do_DELETE = do_GET

    def reply(self, response: Response) -> None:
        status, headers, body = response
        self.send_response_only(status)
        for name, value in {"content-length": len(body), **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)
