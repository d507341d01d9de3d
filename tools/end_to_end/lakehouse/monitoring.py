"""What the monitoring tests share: a node with an admin token, an OTLP collector, and background traffic."""

import base64
import contextlib
import json
import re
import threading

import requests
from google.protobuf import json_format
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from .http_service import HttpService
from .node import Node
from .wire import Question, Wire

TOKEN = "admin-token-3e9b"
SECONDS_MAX = 120
BODY = bytes(65536)


class MonitoredNode(Node):
    """Without an `origin` it serves a local directory in which /lake/a and /lake/b are `BODY`."""

    def __init__(self, folder, keys=None, origin=None, **options):
        own = {"server.admin_token": TOKEN, "cache.mutable_ttl": "1h"}
        if not origin:
            (folder / "origin" / "lake").mkdir(parents=True)
            for name in "ab":
                (folder / "origin" / "lake" / name).write_bytes(BODY)
            own |= {"origin.kind": "local", "origin.path": folder / "origin"}
        super().__init__(origin, folder, {**own, **(keys or {})}, **options)
        self.wire = Wire(self.endpoint, forgives_close=True)

    def response(self, path, token=TOKEN):
        url = f"http://127.0.0.1:{self.admin_port}{path}"
        return requests.get(url, headers={"Authorization": f"Bearer {token}"}, timeout=SECONDS_MAX)

    def admin(self, path):
        response = self.response(path)
        response.raise_for_status()
        return response.text

    def page(self, name):
        return json.loads(self.admin(f"/admin/{name}"))

    def series(self):
        return {name: float(value) for name, value in re.findall(r"^(\w.*) (\S+)$", self.admin("/metrics"), re.M)}

    def records(self, sink, outcome):
        return self.series()[f'nilas_telemetry_records_total{{sink="{sink}",outcome="{outcome}"}}']

    def get(self, path="/lake/a", proof="header", **headers):
        return self.wire.ask(Question("GET", path, headers=tuple(headers.items()), proof=proof))

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.wire.close()
        assert self.stop() == 0 and "panicked" not in self.text(), self.text()[-2000:]


class Collector(HttpService):
    """Answers with the `statuses` first, echoing the request's headers, and then accepts."""

    def __init__(self, statuses=()):
        self.statuses, self.accepted = list(statuses), []
        super().__init__(self._respond)

    def _respond(self, request):
        if self.statuses:
            return self.statuses.pop(0), {}, json.dumps(request.headers).encode()
        self.accepted.append(request)
        return 200, {"content-type": "application/json"}, b"{}"

    def resources(self):
        """Parsed by the official schema, which rejects unknown fields and wrong types."""
        bodies = [json.loads(request.body, object_hook=_ids_as_base64) for request in self.accepted]
        return [it for body in bodies for it in json_format.ParseDict(body, ExportTraceServiceRequest()).resource_spans]

    def spans(self):
        return [span for resource in self.resources() for scope in resource.scope_spans for span in scope.spans]


def _ids_as_base64(fields):
    """OTLP writes ids in hex, where protobuf's JSON mapping has base64."""
    ids = fields.keys() & {"traceId", "spanId", "parentSpanId"}
    return fields | {name: base64.b64encode(bytes.fromhex(fields[name])).decode() for name in ids}


@contextlib.contextmanager
def repeating(action, pause_seconds):
    """Repeats `action` in a thread."""
    done = threading.Event()

    def repeat():
        while not done.wait(pause_seconds):
            action()

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()
