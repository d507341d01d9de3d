"""How the tests prove themselves to an admin port, of this release or of an older one."""

import socket
import urllib.parse

# A node has this token if other users need its admin port, as Postgres does for `nilas wal`.
SHARED_TOKEN = "admin-token-of-the-tests-4c1f"
SECONDS_MAX = 60


def generated_token(url: str) -> str:
    """What the node at `url` gives its owner. Empty if it has a configured token, or is of an older release."""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(SECONDS_MAX)
        try:
            connection.connect(f"\0nilas-admin-{urllib.parse.urlsplit(url).netloc}")
            return connection.recv(1024).decode()
        except ConnectionError:
            return ""


def as_owner(url: str, configured: str = SHARED_TOKEN) -> dict[str, str]:
    """The headers for a request to `url`. `configured` is the node's server.admin_token, if it has one."""
    generated = generated_token(url) if urllib.parse.urlsplit(url).path.startswith("/admin/") else ""
    return {"Authorization": f"Bearer {generated or configured}"}
