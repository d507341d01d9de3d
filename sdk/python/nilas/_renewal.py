"""Keeps a container's credentials valid. Its `NILAS_TOKEN` expires after an hour, but can always fetch new ones."""

import functools
import time

from ._error import NilasError
from ._http import Server, path
from ._json import loads

# Long before the end, so that a slow statement or an outage of the platform finds time left.
RENEW_SECONDS = 600
USABLE_SECONDS = 3000
RETRY_SECONDS = 30
TIMEOUT_SECONDS = 15


class Renewal:
    """Threads may renew at the same time, which does no harm. A lock could stay locked in a forked process."""

    def __init__(self, platform_url: str, token: str) -> None:
        self._platform = Server(platform_url, lambda: f"Bearer {token}", TIMEOUT_SECONDS)
        self._authorization = ""
        # By the wall clock, since the monotonic one may stand still while a container is suspended.
        self._renew_at = 0.0
        self._usable_until = 0.0

    def authorization(self) -> str:
        now = time.time()
        if now < min(self._renew_at, self._usable_until):
            return self._authorization
        self._renew_at = now + RETRY_SECONDS
        try:
            key = loads(self._platform.request("GET", path("credentials"), retry=False).body)
        except NilasError:
            if now >= self._usable_until:
                raise
        else:
            self._authorization = f"Bearer {key['Token']}.{key['SecretAccessKey']}"
            self._renew_at, self._usable_until = now + RENEW_SECONDS, now + USABLE_SECONDS
        return self._authorization


@functools.cache
def shared(platform_url: str, token: str) -> Renewal:
    """A server may call `connect` for each request."""
    return Renewal(platform_url, token)
