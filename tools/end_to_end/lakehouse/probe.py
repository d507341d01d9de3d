"""A container that runs the Python which a test sends to it."""

import socket
import textwrap
from typing import Any

from websockets.sync.client import ClientConnection, connect

from .cluster import WAIT_SECONDS_MAX
from .containers import AUTHORIZATION, Container
from .workers import Workers

# Runs the Python in each request's body, and responds with the value of its last line or with its error.
PROBE = """
import http.server, json, os, sys, time, urllib.request
import nilas
client = nilas.connect()
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        code = self.rfile.read(int(self.headers["Content-Length"] or 0)).decode()
        statements, _, last = code.rpartition("\\n")
        try:
            exec(statements, globals())
            result = eval(last) if last else self.headers["X-Nilas-Socket"]
        except Exception as error:
            result = getattr(error, "kind", repr(error))
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write(json.dumps(result).encode())
http.server.HTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Handler).serve_forever()
"""


class Probe(Container):
    def __init__(self, workers: Workers, name: str, settings: str = "") -> None:
        super().__init__(workers.platform, name)
        workers.deploy(f'name = "{name}"\nkind = "container"\nmain = "probe.py"\n{settings}', {"probe.py": PROBE})

    def run(self, code: str) -> Any:
        response = self.request(method="POST", body=textwrap.dedent(code).strip().encode())
        assert response.status == 200, (response.body, self.describe())
        return response.json()

    def variables(self) -> dict[str, str]:
        """Those with which a program outside the sandbox acts as the replica."""
        return {name: value for name, value in self.run("dict(os.environ)").items() if name.startswith(("AWS_", "NILAS_"))}

    def open_socket(self) -> ClientConnection:
        """If sockets hibernate, the first message is the socket's ID as JSON."""
        connection = socket.create_connection(("127.0.0.1", self.platform.gateway_port))
        login = {"Authorization": AUTHORIZATION}
        return connect(f"ws://{self.name}.localhost/", sock=connection, additional_headers=login, open_timeout=WAIT_SECONDS_MAX)
