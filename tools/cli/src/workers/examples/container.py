"""Responds to each GET with the result of a query. The platform starts as many of these as the requests need."""

import json
import os
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import nilas

client = nilas.connect()


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        # To read a table, name it in deployment.toml: grants = { read = ["example.orders"] }.
        rows = client.sql("SELECT 'hello' AS greeting, $1 AS path", [self.path])
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(rows, default=str).encode())


# The default of 5 would delay a burst of requests.
ThreadingHTTPServer.request_queue_size = 1024
ThreadingHTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Handler).serve_forever()
