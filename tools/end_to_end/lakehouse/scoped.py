"""Scoped credentials, as a catalog vends them or as docs/FORMATS.md describes them, and clients that use them."""

import base64
import dataclasses
import hmac
import json
import time
from collections.abc import Mapping
from typing import Any, Self

import boto3
import botocore.config
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

from .endpoint import REGION
from .platform import SESSION_SECRET

READ_ONLY, READ_WRITE = False, True


@dataclasses.dataclass(frozen=True)
class Scoped:
    access_key: str
    secret_key: str
    token: str

    @classmethod
    def issue(cls, *grants: tuple[str, str, bool], seconds: int = 3600, secret: str = SESSION_SECRET, subject: str = "test") -> Self:
        """Each grant is a bucket, a prefix, and `READ_ONLY` or `READ_WRITE`."""
        key = hmac.digest(secret.encode(), b"scoped:1", "sha256")
        return cls._sealed("nilas2.", key, [subject, int(time.time() + seconds) * 1000, grants])

    @classmethod
    def session(cls, bucket: str) -> Self:
        """Not scoped credentials, but a session of the catalog proxy that wraps a key for a whole bucket."""
        fields = {"vended": ["vended", "secret", None], "prefix": [bucket, ""], "expires_at_ms": int(time.time() + 3600) * 1000}
        return cls._sealed("nilas1.", SESSION_SECRET.encode(), fields)

    @classmethod
    def _sealed(cls, version: str, key: bytes, fields: object) -> Self:
        content = json.dumps(fields, separators=(",", ":")).encode()
        session = hmac.digest(key, b"id:" + content, "sha256")
        sealed = ChaCha20Poly1305(hmac.digest(key, b"cipher:" + session, "sha256")).encrypt(bytes(12), content, None)
        token = version + base64.urlsafe_b64encode(session + sealed).decode().rstrip("=")
        return cls("NILAS" + session[:8].hex().upper(), hmac.digest(key, b"secret:" + session, "sha256").hex(), token)

    @classmethod
    def vended(cls, loaded: Mapping[str, Any]) -> Self:
        """Those in the response to a table load, or of the credentials route."""
        config = loaded["storage-credentials"][0]["config"]
        return cls(config["s3.access-key-id"], config["s3.secret-access-key"], config["s3.session-token"])

    @classmethod
    def of_bearer(cls, bearer: str) -> Self:
        token, _, secret_key = bearer.rpartition(".")
        session = base64.urlsafe_b64decode(token.partition(".")[2][:12])
        return cls("NILAS" + session[:8].hex().upper(), secret_key, token)

    @property
    def bearer(self) -> str:
        return f"{self.token}.{self.secret_key}"

    def altered(self) -> Self:
        """The same with one character of the token's content changed."""
        return dataclasses.replace(self, token=self.token[:60] + ("B" if self.token[60] == "A" else "A") + self.token[61:])

    def boto3(self, url: str, service: str = "s3") -> Any:
        signature = "s3v4" if service == "s3" else "v4"
        config = botocore.config.Config(signature_version=signature, retries={"total_max_attempts": 1}, read_timeout=240)
        keys = {"aws_access_key_id": self.access_key, "aws_secret_access_key": self.secret_key, "aws_session_token": self.token}
        return boto3.client(service, endpoint_url=url, region_name=REGION, config=config, **keys)
