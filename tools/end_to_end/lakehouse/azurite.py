"""Azurite, Microsoft's emulator of Azure Blob Storage, and direct access to it with an account SAS."""

import base64
import hmac
import os
import ssl
import urllib.parse
import urllib.request

from . import npm
from .process import Child, accepts, free_ports

ACCOUNT = "nilastest"
ACCOUNT_KEY = base64.b64encode(b"the key of an emulated account").decode()
API_VERSION = "2021-12-02"


def account_sas(permissions="rwdlac"):
    fields = {"sp": permissions, "ss": "b", "srt": "sco", "se": "2099-01-01T00:00:00Z", "sv": API_VERSION}
    text = "\n".join([ACCOUNT, permissions, "b", "sco", "", fields["se"], "", "", API_VERSION, "", ""])
    signature = hmac.digest(base64.b64decode(ACCOUNT_KEY), text.encode(), "sha256")
    return urllib.parse.urlencode({**fields, "sig": base64.b64encode(signature)})


class Azurite:
    """With `tls`, the PEM files of a certificate and its key, it also accepts OAuth tokens."""

    def __init__(self, folder, tls=None):
        main = npm.install(*npm.AZURITE) / "node_modules/azurite/dist/src/blob/main.js"
        (port,) = free_ports(1)
        command = ["node", main, "--blobHost", "127.0.0.1", "--blobPort", port, "--inMemoryPersistence"]
        command += ["--disableTelemetry", "--silent"]
        if tls:
            command += ["--oauth", "basic", "--cert", tls[0], "--key", tls[1]]
        self._trust = ssl.create_default_context(cafile=tls[0]) if tls else None
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{port}"
        self.address_keys = {"kind": "azure", "endpoint": self.url, "account": ACCOUNT}
        self.keys = {**self.address_keys, "account_key": ACCOUNT_KEY}
        environment = {**os.environ, "AZURITE_ACCOUNTS": f"{ACCOUNT}:{ACCOUNT_KEY}"}
        self._child = Child("Azurite", command, folder / "azurite.log", environment, lambda: accepts(port))

    def create_bucket(self, bucket, public=False):
        headers = {"x-ms-blob-public-access": "container"} if public else {}
        self._ask("PUT", bucket, b"", headers, "restype=container&")

    def put(self, bucket, key, body):
        self._ask("PUT", f"{bucket}/{key}", body, {"x-ms-blob-type": "BlockBlob"})

    def get(self, bucket, key):
        return self._ask("GET", f"{bucket}/{key}", None, {})

    def stop(self):
        self._child.stop()

    def _ask(self, method, path, body, headers, query=""):
        url = f"{self.url}/{ACCOUNT}/{urllib.parse.quote(path)}?{query}{account_sas()}"
        headers = {"x-ms-version": API_VERSION, "content-type": "application/octet-stream", **headers}
        request = urllib.request.Request(url, body, headers, method=method)
        with urllib.request.urlopen(request, context=self._trust) as response:
            return response.read()
